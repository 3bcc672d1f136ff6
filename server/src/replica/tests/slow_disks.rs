//! Disks that are slower than the others, or slower than an election timeout.

use quorate_protocol::peer::{Append, PeerMessage, Position, RequestVote, Vote};
use quorate_protocol::response::Obstacle;

use super::super::{HardState, LogCommand, Message, ProposeError};
use super::cluster::{Cluster, LONG};
use super::*;
use crate::support::mutant::{Mutant, shows};

/// The time that a message takes between two replicas.
const DELAY: Duration = Duration::from_millis(1);

const TICK: Duration = Duration::from_millis(5);

#[test]
fn what_only_the_leaders_own_disk_lacks_has_a_bound() {
    shows(Mutant::OwnDiskWithoutBound, || {
        let mut cluster = Cluster::elected(3, 2, |settings| settings.uncommitted_bytes_max = 1000);
        let refused = (0..100).find_map(|_| {
            let proposed = cluster.propose(&[7; 50]);
            for id in [2, 3] {
                cluster.deliver(1, id);
                cluster.sync(id);
                cluster.deliver(id, 1);
            }
            proposed.err()
        });
        assert_eq!(refused, Some(ProposeError::Overloaded));
        assert!(cluster.replica(1).commit() > cluster.replica(1).durable(), "the others have more");
        cluster.settle();
        cluster.propose(b"afterwards").unwrap();
    });
}

/// Writes for ten heartbeats. The disk of node 3 does nothing.
fn write_without_disk_3(cluster: &mut Cluster) {
    for _ in 0..10 {
        for _ in 0..5 {
            cluster.propose_to(1, &[7; 50]).unwrap();
        }
        cluster.now += HEARTBEAT;
        cluster.tick(1);
        [2, 3].into_iter().for_each(|id| cluster.deliver(1, id));
        [1, 2].into_iter().for_each(|id| cluster.sync(id));
        [2, 3].into_iter().for_each(|id| cluster.deliver(id, 1));
    }
}

#[test]
fn what_a_follower_has_and_its_disk_lacks_has_a_bound_however_often_it_is_asked_what_it_has() {
    const WINDOW: usize = 1000;
    for breaks_links in [true, false] {
        let mut cluster = Cluster::elected(3, 2, |settings| settings.window_bytes_max = WINDOW);
        for _ in 0..20 {
            write_without_disk_3(&mut cluster);
            if breaks_links {
                cluster.disconnect(1, 3);
                cluster.connect(1, 3);
                continue;
            }
            // The disk counts as stalled until it has finished one write.
            cluster.set_obstacle(3, Some(Obstacle::DiskStalled));
            write_without_disk_3(&mut cluster);
            cluster.member(3).disk.sync(1);
            cluster.tell_synced(3);
            cluster.set_obstacle(3, None);
        }
        let follower = cluster.replica(3);
        let waiting = follower.bytes_above(follower.durable());
        assert!(waiting <= 2 * WINDOW, "{waiting} bytes wait for its disk; links break: {breaks_links}");
    }
}

#[test]
fn a_new_leader_takes_writes_with_a_follower_that_lacks_an_entry_and_whose_disk_is_behind() {
    let mut cluster = Cluster::elected(3, 2, |_| {});
    let write = |cluster: &mut Cluster| {
        cluster.propose_to(1, b"value").unwrap();
        cluster.deliver(1, 2);
        [1, 2].into_iter().for_each(|id| cluster.sync(id));
        cluster.deliver(2, 1);
        cluster.deliver(1, 2);
    };
    write(&mut cluster);
    cluster.deliver(1, 3); // Its disk does nothing from now on.
    write(&mut cluster);
    cluster.isolate(1); // Node 3 never gets the second entry.
    assert_eq!((cluster.replica(2).applied(), cluster.replica(3).last()), (3, 2));

    cluster.now += LONG;
    cluster.campaign(2);
    for _ in 0..20 {
        cluster.deliver(2, 3);
        cluster.deliver(3, 2);
        cluster.sync(2);
        cluster.answer_read(2, usize::MAX);
        cluster.now += HEARTBEAT;
        cluster.tick(2);
    }
    assert_eq!((cluster.leader(), cluster.replica(3).durable()), (Some(2), 1));
    let index = cluster.propose_to(2, b"afterwards").unwrap();
    cluster.settle();
    assert_eq!(cluster.replica(2).commit(), index);
}

/// Replicas whose event loops wait while their disks store a hard state: a new term or vote.
struct Waiting {
    now: Time,
    nodes: Vec<Node>,
    /// The time that a disk needs for one sync. A node stores two copies of each new term or vote, one after
    /// the other.
    sync: Duration,
}

struct Node {
    replica: Replica,
    busy_until: Time,
    /// The messages to this node: (time of arrival, sender, message).
    inbox: Vec<(Time, u8, Message)>,
    /// The pending syncs: (time of completion, generation, index).
    syncing: Vec<(Time, u64, Index)>,
}

impl Waiting {
    /// Creates m replicas, each with the given content of its disk.
    fn new(seed: u64, sync: Duration, disks: &[Recovered]) -> Self {
        let m = disks.len() as u8;
        let nodes = (1..).zip(disks).map(|(id, recovered)| {
            let election_timeout = Duration::from_millis(300);
            let leadership = Leadership::Elected;
            let settings =
                Settings { leadership, election_timeout, election_seed: seed, ..settings(id, m, 2) };
            let mut replica = Replica::new(settings, recovered.clone());
            (1..=m).filter(|other| *other != id).for_each(|other| {
                replica.step(Time::ZERO, Input::Connected(member(other)));
            });
            Node { replica, busy_until: Time::ZERO, inbox: Vec::new(), syncing: Vec::new() }
        });
        Self { now: Time::ZERO, nodes: nodes.collect(), sync }
    }

    /// Runs an iteration of a node, unless it waits for its disk.
    fn iterate(&mut self, id: u8) {
        let now = self.now;
        let node = &mut self.nodes[usize::from(id) - 1];
        if node.busy_until > now {
            return;
        }
        node.replica.step(now, Input::Tick);
        for (_, from, message) in node.inbox.extract_if(.., |(at, ..)| *at <= now) {
            let message: PeerMessage<'_> = message.to_wire();
            node.replica.step(now, Input::Message { from: member(from), message: &message });
        }
        for (_, generation, index) in node.syncing.extract_if(.., |(at, ..)| *at <= now) {
            node.replica.step(now, durable(generation, index, self.sync, self.sync));
        }
        let mut outputs = Vec::new();
        node.replica.finish_iteration(now, &mut outputs);
        let mut at = now;
        for output in outputs {
            match output {
                Output::HardState(_) => at += 2 * self.sync,
                Output::Log(LogCommand::Append { generation, last, .. }) => {
                    self.nodes[usize::from(id) - 1].syncing.push((at + self.sync, generation, last));
                }
                Output::Send { to, message } => {
                    self.nodes[usize::from(to.get()) - 1].inbox.push((at + DELAY, id, message));
                }
                _ => {}
            }
        }
        self.nodes[usize::from(id) - 1].busy_until = at;
    }

    /// Whether a leader commits its first entry within a simulated minute.
    fn elects(mut self) -> bool {
        while self.now < Duration::from_secs(60) {
            self.now += TICK;
            (1..=self.nodes.len() as u8).for_each(|id| self.iterate(id));
            if self.nodes.iter().any(|node| node.replica.is_leader() && node.replica.commit() > 0) {
                return true;
            }
        }
        false
    }
}

/// The runs without a leader although the disks are healthy: (milliseconds for each sync, seed).
fn without_a_leader(disks: &[Recovered]) -> Vec<(u64, u64)> {
    let tried = [1, 100, 150, 200, 300].into_iter().flat_map(|sync| (0..10).map(move |seed| (sync, seed)));
    let elects = |sync, seed| Waiting::new(seed, Duration::from_millis(sync), disks).elects();
    tried.filter(|(sync, seed)| !elects(*sync, *seed)).collect()
}

#[test]
fn a_leader_is_elected_however_long_a_healthy_disk_takes_for_a_hard_state() {
    shows(Mutant::ElectionsWithoutPatience, || {
        assert_eq!(without_a_leader(&[fresh(3), fresh(3), fresh(3)]), []);
    });
}

#[test]
fn a_damaged_log_is_repaired_however_long_a_healthy_disk_takes_for_a_hard_state() {
    let hard_state = HardState { term: 1, voted_for: None };
    let damaged = Recovered { hard_state, held: Some((1, Index::MAX)), ..fresh(2) };
    let mut whole = Recovered { hard_state, ..fresh(2) };
    whole.terms.push(1, 1);
    whole.tail.push(1, 1, entry(1, 1, b"value").into());
    shows(Mutant::ElectionsWithoutPatience, || {
        assert_eq!(without_a_leader(&[damaged.clone(), whole.clone()]), []);
    });
}

/// Returns a replica that campaigns for term 1 and has just needed the time `disk` to store its vote. Also
/// returns the current time.
fn candidate_with_disk(disk: Duration) -> (Replica, Time) {
    let settings = Settings { leadership: Leadership::Elected, ..settings(1, 3, 2) };
    let mut replica = Replica::new(settings, fresh(3));
    iterate(&mut replica, Time::ZERO, Input::Tick);
    let now = 2 * ELECTION_TIMEOUT;
    iterate(&mut replica, now, Input::Tick);
    let would_vote = PeerMessage::Vote(Vote { term: 0, pre_vote: true, granted: true });
    iterate(&mut replica, now, Input::Message { from: member(2), message: &would_vote });
    assert_eq!(replica.term(), 1);
    replica.was_held_up(disk);
    (replica, now + disk)
}

#[test]
fn a_candidate_gives_the_voters_as_long_as_its_own_disk_took() {
    let disk = 10 * ELECTION_TIMEOUT;
    shows(Mutant::ElectionsWithoutPatience, || {
        let (mut replica, now) = candidate_with_disk(disk);
        iterate(&mut replica, now + disk, Input::Tick);
        let vote = PeerMessage::Vote(Vote { term: 1, pre_vote: false, granted: true });
        iterate(&mut replica, now + disk, Input::Message { from: member(2), message: &vote });
        assert!(replica.is_leader());
    });
}

#[test]
fn a_failed_campaign_lengthens_the_election_timeout_only_until_a_leader_is_heard() {
    for hears_leader in [false, true] {
        let (mut replica, mut now) = candidate_with_disk(Duration::ZERO);
        now += 2 * ELECTION_TIMEOUT;
        iterate(&mut replica, now, Input::Tick);
        assert_eq!(replica.elections().pre_votes, 2);
        if hears_leader {
            let append =
                Append { term: 2, previous_index: 0, previous_term: 0, commit: 0, round: 0, entries: &[] };
            iterate(
                &mut replica,
                now,
                Input::Message { from: member(2), message: &PeerMessage::Append(append) },
            );
        }
        let longest_timeout = now + 2 * ELECTION_TIMEOUT;
        while now < longest_timeout {
            now += TICK;
            iterate(&mut replica, now, Input::Tick);
        }
        assert_eq!(replica.elections().pre_votes > 2, hears_leader);
    }
}

#[test]
fn a_candidate_whose_machine_slept_while_it_stored_its_vote_soon_asks_again() {
    let (mut replica, now) = candidate_with_disk(Duration::from_secs(3600));
    iterate(&mut replica, now + Duration::from_secs(20), Input::Tick);
    assert_eq!(replica.elections().pre_votes, 2);
}

#[test]
fn a_disk_that_hangs_is_given_no_vote_to_store() {
    for pre_vote in [false, true] {
        let settings = Settings { leadership: Leadership::Elected, ..settings(1, 3, 2) };
        let hard_state = HardState { term: 5, voted_for: None };
        let mut replica = Replica::new(settings, Recovered { hard_state, ..fresh(3) });
        replica.set_obstacle(Some(Obstacle::DiskStalled));
        let term = if pre_vote { 6 } else { 5 };
        let request = RequestVote { term, pre_vote, hand_over: false, last_index: 9, last_term: 4 };
        let message = PeerMessage::RequestVote(request);
        let said = iterate(&mut replica, Time::ZERO, Input::Message { from: member(2), message: &message });
        let refusal = PeerMessage::Vote(Vote { term: 5, pre_vote, granted: false });
        assert_eq!(
            said,
            [Output::Send { to: node(2), message: Message::Ballot { message: refusal, committed: (0, 0) } }]
        );
    }
}

#[test]
fn a_disk_that_hangs_is_given_no_hard_state_to_store_for_a_question_about_logs() {
    for obstacle in [None, Some(Obstacle::DiskStalled)] {
        let settings = Settings { leadership: Leadership::Elected, ..settings(1, 3, 2) };
        let mut replica = Replica::new(settings, Recovered { held: Some((4, 9)), ..fresh(3) });
        iterate(&mut replica, Time::ZERO, Input::Tick);
        let now = 2 * ELECTION_TIMEOUT;
        iterate(&mut replica, now, Input::Tick);
        // The disk stalls after the node has asked whether the others would tell where their logs end.
        replica.set_obstacle(obstacle);
        let position = Position { term: 0, pre_vote: true, question: 0, last_index: 0, last_term: 0 };
        let hard_states = [2, 3].into_iter().flat_map(|id| {
            let message = PeerMessage::Position(position);
            iterate(&mut replica, now, Input::Message { from: member(id), message: &message })
        });
        let hard_states = hard_states.filter(|output| matches!(output, Output::HardState(_))).count();
        assert_eq!(hard_states, usize::from(obstacle.is_none()), "{obstacle:?}");
    }
}
