//! Waits until a node has caught up: until it stores every new write.
//!
//! A node may have to copy all data first. So the wait has no deadline as long as the node makes progress.

use std::time::{Duration, Instant};

use quorate_client::{Client, ErrorKind, NodeId, Role};
use quorate_protocol::Index;
use quorate_protocol::response::{FollowerStatus, Status};
use smol::Timer;

use super::super::arguments::MemberAddress;
use super::super::exit::{Exit, Failure, say};
use super::super::status::{checkpoint_words, entries_words, time};
use super::{RUN_AGAIN, failure};

/// How long a node may make no progress before the command gives up, as a multiple of `--timeout`. A new node
/// needs some time to connect and to load a checkpoint.
pub(super) const PATIENCE: u32 = 5;

/// The pause between two status requests to the leader, which show how far the node is.
const STATUS_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The shortest time between two printed lines about the node's progress.
const PROGRESS_PRINT_INTERVAL: Duration = Duration::from_secs(2);

/// Waits until a node has caught up, and prints its progress. Returns whether the node is a voting member.
pub(super) async fn caught_up(client: &Client, node: &MemberAddress) -> Result<bool, Failure> {
    let mut progress = Progress::new(node.clone(), Instant::now());
    loop {
        let lost = match client.status(false).await {
            Ok(status) => {
                let status = status.view();
                progress.has_leader = status.role == Role::Leader;
                match leader_report_on(&status, node.node) {
                    Some(Seen::Leads) => return Ok(true),
                    Some(Seen::Follows(follower)) if follower.reachable => return Ok(follower.voting),
                    Some(Seen::Follows(follower)) => {
                        progress.look(Instant::now(), follower).iter().for_each(say);
                    }
                    None => {}
                }
                None
            }
            // There may be no leader now. Ask again, because a node may soon be elected.
            Err(error) if error.kind() == ErrorKind::Retryable => Some(error),
            Err(error) => return Err(failure(error)),
        };
        let patience = client.deadline() * PATIENCE;
        if progress.idle(Instant::now()) >= patience {
            let stopped = || Failure::new(Exit::Later, progress.no_progress_message(patience));
            return Err(lost.map_or_else(stopped, failure));
        }
        Timer::after(STATUS_POLL_INTERVAL).await;
    }
}

/// What the leader reports about a node.
enum Seen<'a> {
    Leads,
    Follows(&'a FollowerStatus<'a>),
}

/// Returns what a status says about a node; none if the status is not the leader's.
fn leader_report_on<'a>(status: &'a Status<'a>, node: NodeId) -> Option<Seen<'a>> {
    match status.role {
        Role::Leader if status.node == node => Some(Seen::Leads),
        Role::Leader => status.followers.iter().find(|follower| follower.node == node).map(Seen::Follows),
        _ => None,
    }
}

/// How far a node has caught up: its last durable entry, and while it receives a checkpoint, the index of the
/// checkpoint and the bytes received so far.
type Position = (Index, Index, u64);

struct Progress {
    node: MemberAddress,
    /// Whether a leader has answered the latest status request. Only a leader knows how far the node is.
    has_leader: bool,
    /// The furthest position that was seen, and whether the node was a voting member at that time. If the
    /// node no longer votes, its data directory was replaced by an empty one, so its position starts again.
    furthest: Option<(bool, Position)>,
    /// What the node lacked when it was last seen.
    lacks: String,
    /// When the node last made progress.
    moved: Instant,
    /// When a line was last printed.
    said: Option<Instant>,
}

impl Progress {
    fn new(node: MemberAddress, now: Instant) -> Self {
        let lacks = "is not known to the leader".into();
        Self { node, has_leader: true, furthest: None, lacks, moved: now, said: None }
    }

    /// Notes what the leader reports. Returns a line to print if there is news.
    fn look(&mut self, now: Instant, follower: &FollowerStatus<'_>) -> Option<String> {
        let checkpoint = follower.checkpoint.map_or((0, 0), |sent| (sent.index, sent.bytes_received));
        let position = (follower.durable, checkpoint.0, checkpoint.1);
        let has_moved = match self.furthest {
            Some((voting, furthest)) => voting != follower.voting || position > furthest,
            None => true,
        };
        self.lacks = match (follower.checkpoint, follower.obstacle) {
            (Some(checkpoint), _) => checkpoint_words(&checkpoint),
            (None, Some(obstacle)) => format!("takes no entries ({obstacle})"),
            (None, None) if follower.entries_behind == 0 => "does not answer the leader".into(),
            (None, None) if follower.durable == 0 => "has reported no data yet".into(),
            (None, None) => format!("lacks {}", entries_words(follower.entries_behind)),
        };
        if !has_moved {
            return None;
        }
        self.furthest = Some((follower.voting, position));
        self.moved = now;
        if self.said.is_some_and(|said| now.saturating_duration_since(said) < PROGRESS_PRINT_INTERVAL) {
            return None;
        }
        self.said = Some(now);
        Some(format!("waiting for node {} to catch up: it {}", self.node.node, self.lacks))
    }

    /// How long the node has made no progress.
    fn idle(&self, now: Instant) -> Duration {
        now.saturating_duration_since(self.moved)
    }

    /// Returns the message for a node that has made no progress for too long.
    fn no_progress_message(&self, idle: Duration) -> String {
        let Self { node: MemberAddress { node, address }, lacks, .. } = self;
        if !self.has_leader {
            return format!(
                "no node leads, so node {node} cannot catch up: `quorate status` says why; then {RUN_AGAIN}"
            );
        }
        format!(
            "node {node} has made no progress for {}, and {lacks}: check that it runs (`quorate-server --id \
             {node} --listen-peers {address} --join HOST:PORT`), and that the other nodes reach it at {address}; then {RUN_AGAIN}",
            time(idle)
        )
    }
}

#[cfg(test)]
mod tests {
    use quorate_protocol::response::CheckpointTransfer;

    use super::*;
    use crate::cli::status::tests as status;

    /// What a leader reports about node 4.
    fn follower(voting: bool, durable: Index, entries_behind: u64) -> FollowerStatus<'static> {
        FollowerStatus { voting, reachable: false, durable, entries_behind, ..status::follower(4) }
    }

    /// A node that is watched from the second 0 on.
    struct Watched(Instant, Progress);

    impl Watched {
        fn new() -> Self {
            let now = Instant::now();
            let node = MemberAddress { node: NodeId::try_from(4).unwrap(), address: "db4:7501".into() };
            Self(now, Progress::new(node, now))
        }

        /// Returns the line that is printed, and for how many seconds the node has made no progress.
        fn look(&mut self, second: u64, follower: &FollowerStatus<'_>) -> (Option<String>, u64) {
            let now = self.0 + Duration::from_secs(second);
            let line = self.1.look(now, follower);
            (line, self.1.idle(now).as_secs())
        }
    }

    fn waiting(lacks: &str) -> Option<String> {
        Some(format!("waiting for node 4 to catch up: it {lacks}"))
    }

    #[test]
    fn a_node_that_comes_nearer_is_waited_for_and_reported_now_and_then() {
        let mut node = Watched::new();
        assert_eq!(node.look(0, &follower(false, 0, 90)), (waiting("has reported no data yet"), 0));
        assert_eq!(node.look(1, &follower(false, 30, 60)), (None, 0), "the last line is too new");
        assert_eq!(node.look(3, &follower(false, 89, 1)), (waiting("lacks 1 entry"), 0));
        assert_eq!(node.look(9, &follower(false, 89, 500)), (None, 6), "only the others have moved");
    }

    #[test]
    fn a_node_that_makes_no_progress_is_reported_with_its_address_unless_the_leader_is_missing() {
        let mut node = Watched::new();
        node.look(0, &follower(false, 89, 500));
        let stopped = node.1.no_progress_message(Duration::from_secs(6));
        assert!(stopped.contains("no progress for 6 s, and lacks 500 entries"), "{stopped}");
        assert!(stopped.contains("reach it at db4:7501"), "{stopped}");
        node.1.has_leader = false;
        let stopped = node.1.no_progress_message(Duration::from_secs(6));
        assert!(stopped.starts_with("no node leads") && !stopped.contains("db4"), "{stopped}");
    }

    #[test]
    fn a_checkpoint_is_progress_and_so_is_a_new_data_directory() {
        let mut node = Watched::new();
        assert_eq!(node.look(0, &follower(true, 70, 20)).1, 0);
        assert_eq!(node.look(5, &follower(false, 0, 90)), (waiting("has reported no data yet"), 0));
        let sent = CheckpointTransfer { index: 80, bytes_received: 3 << 20, bytes_total: 9 << 20 };
        let gets = |sent| FollowerStatus { checkpoint: Some(sent), ..follower(false, 0, 90) };
        assert_eq!(node.look(9, &gets(sent)), (waiting("gets a checkpoint: 3 of 9 MiB"), 0));
        assert_eq!(node.look(12, &gets(sent)), (None, 3));
        assert_eq!(node.look(13, &gets(CheckpointTransfer { bytes_received: 4 << 20, ..sent })).1, 0);
    }
}
