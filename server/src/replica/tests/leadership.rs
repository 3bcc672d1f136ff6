//! The actions of an elected leader at the beginning of its leadership, and when it steps down by itself.

use quorate_protocol::peer::{Ack, PeerMessage, Vote};
use quorate_protocol::{Incarnation, Index, Leadership, Member, NodeId};

use super::super::{HandOverError, Input, Message, Output, ProposeError, Replica, Settings, Time};
use super::{ELECTION_TIMEOUT, fresh, iterate, member, node, set, settings};

/// Node 1 of three as leader, and the messages that it sent last.
struct Leader {
    replica: Replica,
    now: Time,
    sent: Vec<Output>,
}

impl Leader {
    /// A leader that was just elected with the vote of node 2.
    fn elected(n: u8) -> Self {
        let settings = Settings { leadership: Leadership::Elected, ..settings(1, 3, n) };
        let replica = Replica::new(settings, fresh(3));
        let mut leader = Self { replica, now: Time::ZERO, sent: Vec::new() };
        leader.iterate(Input::Tick);
        leader.iterate(Input::Connected(member(2)));
        leader.iterate(Input::Connected(member(3)));
        leader.now += 2 * ELECTION_TIMEOUT;
        leader.iterate(Input::Tick);
        leader.message(2, PeerMessage::Vote(Vote { term: 0, pre_vote: true, granted: true }));
        leader.message(2, PeerMessage::Vote(Vote { term: 1, pre_vote: false, granted: true }));
        assert!(leader.replica.is_leader());
        leader
    }

    fn iterate(&mut self, input: Input<'_>) {
        self.sent = iterate(&mut self.replica, self.now, input);
    }

    fn message(&mut self, from: u8, message: PeerMessage<'static>) {
        self.iterate(Input::Message { from: member(from), message: &message });
    }

    /// An acknowledgement from a follower that answers every round and holds everything up to an index.
    fn ack(&mut self, from: u8, durable: Index) {
        self.ack_of(member(from), durable);
    }

    fn ack_of(&mut self, from: Member, durable: Index) {
        let applied = 0;
        let applied_ago_us = 0;
        let disk_us = 0;
        let sync_us = 0;
        let round = self.replica.follower(from.node).map_or(0, |progress| progress.round_sent);
        let ack = Ack { term: 1, durable, applied, applied_ago_us, round, disk_us, sync_us };
        self.iterate(Input::Message { from, message: &PeerMessage::Ack(ack) });
    }

    /// The nodes that were asked to campaign.
    fn asked(&self) -> Vec<NodeId> {
        let asked = |output: &Output| match output {
            Output::Send { to, message: Message::Small(PeerMessage::TimeoutNow(_)) } => Some(*to),
            _ => None,
        };
        self.sent.iter().filter_map(asked).collect()
    }
}

#[test]
fn writes_at_the_very_beginning_are_to_be_tried_again_and_later_ones_are_told_the_numbers() {
    let mut leader = Leader::elected(3);
    let now = leader.now;
    assert_eq!(leader.replica.propose(now, &set(b"value")), Err(ProposeError::JustElected));
    leader.iterate(Input::Tick);
    leader.now += ELECTION_TIMEOUT;
    leader.ack(2, 0);
    leader.iterate(Input::Tick);
    let now = leader.now;
    assert_eq!(leader.replica.propose(now, &set(b"value")), Err(ProposeError::NoQuorum { have: 2, need: 3 }));
}

#[test]
fn a_leader_that_hears_no_member_gives_up_whatever_a_learner_says() {
    let learner = Member { incarnation: Incarnation(99), ..member(2) };
    for (heard, stays) in [(member(2), true), (learner, false)] {
        let mut leader = Leader::elected(2);
        leader.iterate(Input::Tick);
        leader.iterate(Input::Connected(heard));
        leader.now += 2 * ELECTION_TIMEOUT;
        leader.ack_of(heard, 0);
        leader.iterate(Input::Tick);
        assert_eq!(leader.replica.is_leader(), stays, "R10, R28: {heard:?}");
    }
}

#[test]
fn one_follower_is_asked_to_stand_and_another_only_after_an_election_timeout() {
    let mut leader = Leader::elected(2);
    leader.ack(3, 0);
    leader.ack(3, 1);
    leader.ack(2, 0);
    leader.replica.hand_over(leader.now, None).unwrap();
    leader.iterate(Input::Tick);
    assert_eq!(leader.asked(), [node(3)], "it holds everything");
    leader.ack(2, 1);
    assert_eq!(leader.asked(), [], "node 2 would be chosen now, but both would take votes from each other");
    leader.now += ELECTION_TIMEOUT;
    leader.ack(2, 1);
    assert_eq!(leader.asked(), [node(2)]);
}

#[test]
fn a_target_is_judged_by_the_leader_alone() {
    let mut leader = Leader::elected(2);
    let now = leader.now;
    assert_eq!(leader.replica.hand_over(now, Some(node(1))), Err(HandOverError::LeadsAlready(node(1))));
    assert_eq!(leader.replica.hand_over(now, Some(node(9))), Err(HandOverError::Unknown(node(9))));
    assert_eq!(leader.replica.hand_over(now, Some(node(2))), Err(HandOverError::Unreachable));
    let follower = Settings { leadership: Leadership::Elected, ..settings(2, 3, 2) };
    let mut follower = Replica::new(follower, fresh(3));
    for target in [2, 9] {
        let refused = follower.hand_over(Time::ZERO, Some(node(target)));
        assert_eq!(refused, Err(HandOverError::NotLeader), "the leader says what is wrong with it");
    }
}
