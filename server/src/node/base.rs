//! What a node has both before and after its cluster has formed, and the events that mean the same in both.

use quorate_protocol::entry::Payload;
use quorate_protocol::extension::Timestamp;
use quorate_protocol::handshake::ReplicaIdentity;
use quorate_protocol::peer::PeerMessage;
use quorate_protocol::response::{Obstacle, Outcome, Refusal};
use quorate_protocol::shard::ShardId;
use quorate_protocol::{Index, Member, NodeId, NodeSet};

use super::access::Access;
use super::effects::{ClientId, Effects};
use super::events::{Event, NodeError};
use super::members::Members;
use super::metrics::Metrics;
use super::operation::Operation;
use super::requester::Requester;
use super::settings::NodeSettings;
use super::storage::Storage;
use crate::replica::{Progress, ProposeError, Replica, Time};
use crate::storage::log::{Durable, LogEvent};

/// The parts of a node that need no replica.
pub(super) struct Base {
    pub(super) settings: NodeSettings,
    /// The shard that this node was started for. Once its cluster has joined, the log says which it is.
    pub(super) shard: ShardId,
    /// Whether this node serves no key until its cluster has joined as a shard.
    pub(super) waits_to_join: bool,
    pub(super) members: Members,
    pub(super) access: Access,
    pub(super) storage: Storage,
    pub(super) metrics: Metrics,
    /// When the work of each heartbeat interval was last done.
    pub(super) swept: Time,
    pub(super) is_stopping: bool,
    /// The first error since the last iteration of the event loop has ended.
    pub(super) error: Option<NodeError>,
    /// An iteration of the event loop has failed. Requests are refused, because the state in memory may be wrong.
    pub(super) has_failed: bool,
}

impl Base {
    pub(super) fn new(settings: NodeSettings, members: Members, storage: Storage) -> Self {
        Self {
            settings,
            shard: 1,
            waits_to_join: false,
            members,
            access: Access::new(&storage.store),
            storage,
            metrics: Metrics::new(),
            swept: Time::ZERO,
            is_stopping: false,
            error: None,
            has_failed: false,
        }
    }

    /// Learns what an event says about links, clients, the disk and the forming of the cluster. Returns whether
    /// this node's identity has changed.
    #[inline]
    pub(super) fn observe(&mut self, now: Time, event: &Event<'_>, effects: &mut impl Effects) -> bool {
        let Members { links, formation, .. } = &mut self.members;
        match event {
            Event::Tick => {
                let watched = self.storage.watch_disk(now, &self.settings);
                self.or_fail(watched);
            }
            Event::Connected(Member { node, incarnation }) => {
                links.connected.insert(*node, *incarnation);
                links.attempts.remove(node);
                self.send_stored(*node, effects);
            }
            Event::Disconnected(node) => _ = links.connected.remove(node),
            Event::Accepted(Member { node, incarnation }) => _ = links.accepted.insert(*node, *incarnation),
            Event::Closed(node) => _ = links.accepted.remove(node),
            Event::ClientClosed(client) => self.access.forget(*client),
            Event::Message { from, message: PeerMessage::Stored(cluster), .. } => {
                return formation.stored_by(from.node, *cluster);
            }
            Event::Message { from, message, .. } => {
                self.metrics.received.count(message);
                return formation.learn_formed_from_message(from.node);
            }
            _ => {}
        }
        false
    }

    /// Handles an event of the log. Returns the batch that the event reports as durable, if any.
    pub(super) fn log_event(&mut self, event: LogEvent) -> Option<Durable> {
        let answer = self.storage.log_event(event);
        let durable = self.or_fail(answer)??;
        self.metrics.batches.written(&durable);
        Some(durable)
    }

    /// Whether a heartbeat interval has passed since this method last returned true.
    pub(super) fn is_sweep_due(&mut self, now: Time) -> bool {
        let is_due = now.saturating_sub(self.swept) >= self.settings.heartbeat;
        if is_due {
            self.swept = now;
        }
        is_due
    }

    /// Does the work of each heartbeat interval. `nodes` are the members.
    pub(super) fn sweep(&mut self, now: Time, nodes: NodeSet, leads: bool) {
        self.access.tick(now);
        self.members.split_brain.watch(now, self.members.formation.is_formed());
        self.members.links.watch(now, self.members.others(nodes));
        self.storage.memory.watch(now, &self.storage.store, leads);
    }

    /// Stores this node's identity, and tells the other replicas. Returns whether it is on disk.
    pub(super) fn store_identity(&mut self, effects: &mut impl Effects) -> bool {
        let stored = effects.store_identity(self.members.identity());
        let is_stored = self.or_fail(stored).is_some();
        for node in self.members.links.connected.keys() {
            self.send_stored(*node, effects);
        }
        is_stored
    }

    fn send_stored(&self, to: NodeId, effects: &mut impl Effects) {
        if let Some(cluster) = self.introduction().stored {
            effects.send(to, &PeerMessage::Stored(cluster), None);
        }
    }

    /// How this node introduces itself to replicas. After an error its identity may not be on disk, so it does not
    /// say that it has stored it.
    pub(super) fn introduction(&self) -> ReplicaIdentity {
        let introduction = self.members.formation.introduction();
        ReplicaIdentity { stored: introduction.stored.filter(|_| !self.is_failing()), ..introduction }
    }

    pub(super) fn tell_warnings(
        &self,
        requester: Requester,
        of_links: Option<String>,
        effects: &mut impl Effects,
    ) {
        let certificates = effects.certificate_problem();
        let of_machine = self.settings.warnings.lines();
        let all: Vec<&str> = of_machine.chain(certificates.as_deref()).chain(of_links.as_deref()).collect();
        requester.tell(Outcome::Warnings(&all.join("\n")), effects);
    }

    /// Refuses a request if this node is about to stop. After a failed turn of the event loop, connections are
    /// still served for a moment.
    pub(super) fn check_serving(&self) -> Result<(), Refusal> {
        if self.is_stopping || self.has_failed { Err(Refusal::Stopping) } else { Ok(()) }
    }

    /// Refuses a request if the disk of this leader cannot take entries. The refusal is temporary if another
    /// replica is about to take over the leadership.
    #[inline]
    pub(super) fn check_disk(&self, now: Time, replica: &Replica) -> Result<(), Refusal> {
        let Some(obstacle) = self.storage.disk.obstacle().filter(|_| replica.is_leader()) else {
            return Ok(());
        };
        if let Some(why) = self.storage.disk.lack_of_process() {
            return Err(Refusal::NotReady(why.into()));
        }
        Err(match replica.can_be_done_without(now) {
            true => Refusal::NotReady(format!("{obstacle}; another node is about to lead, so try again")),
            false => obstacle.into(),
        })
    }

    /// The refusal of a request whose entry the replica has not taken.
    pub(super) fn refusal(&self, replica: &Replica, error: ProposeError) -> Refusal {
        match error {
            ProposeError::NotLeader => self.members.not_leader(replica),
            ProposeError::NoQuorum { have, .. } if are_others_full(replica, have) => {
                Obstacle::DiskFull.into()
            }
            ProposeError::NoQuorum { have, need } => Refusal::NoQuorum { have, need },
            ProposeError::Overloaded => Refusal::Overloaded(error.to_string()),
            ProposeError::HandingOver | ProposeError::JustElected => Refusal::NotReady(error.to_string()),
        }
    }

    /// Returns the value, or keeps the error, with which this iteration of the event loop then ends.
    pub(super) fn or_fail<T>(&mut self, result: Result<T, impl Into<NodeError>>) -> Option<T> {
        result.map_err(|error| _ = self.error.get_or_insert(error.into())).ok()
    }

    /// Whether an error has occurred, so that the node is about to stop.
    pub(super) fn is_failing(&self) -> bool {
        self.error.is_some() || self.has_failed
    }
}

/// Whether all voters but the `reachable` ones are connected, and take no entries because their disks are full.
fn are_others_full(replica: &Replica, reachable: u8) -> bool {
    let is_full = |progress: &Progress| progress.connected && progress.obstacle == Some(Obstacle::DiskFull);
    let full = replica.followers().filter(|(_, progress)| progress.voting && is_full(progress)).count();
    full > 0 && usize::from(reachable) + full >= replica.voting_nodes().len()
}

/// What writes, reads and administration borrow from a running node, for one step of an iteration.
pub(super) struct Context<'a> {
    pub(super) now: Time,
    pub(super) replica: &'a mut Replica,
    pub(super) base: &'a mut Base,
}

impl Context<'_> {
    /// Appends an entry to the log of this leader.
    #[inline]
    pub(super) fn propose(&mut self, payload: &Payload<'_>) -> Result<Index, Refusal> {
        self.replica.propose(self.now, payload).map_err(|error| self.base.refusal(self.replica, error))
    }

    /// The time for an entry of this leader (R40).
    #[inline]
    pub(super) fn time(&self, effects: &impl Effects) -> Result<Timestamp, Refusal> {
        self.base.members.clocks.time_for_entry(self.now, self.replica, effects)
    }

    pub(super) fn not_leader(&self) -> Refusal {
        self.base.members.not_leader(self.replica)
    }

    /// Whether this node will learn which further entries its followers hold: it leads, and is not stopping.
    pub(super) fn goes_on_leading(&self) -> bool {
        self.replica.is_leader() && !self.base.is_stopping
    }

    /// Refuses an operation for which the client's user currently lacks the permission.
    pub(super) fn check_permissions(
        &mut self,
        client: ClientId,
        operation: &Operation<'_>,
    ) -> Result<(), Refusal> {
        self.base.access.check_permissions(client, operation, self.replica, &self.base.members)
    }
}
