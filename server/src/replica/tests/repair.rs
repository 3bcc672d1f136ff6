//! The actions of a replica with a damaged log while there is no leader.

use std::time::Duration;

use quorate_protocol::entry::{self, MembershipChange, Payload};
use quorate_protocol::peer::{Append, Inquire, PeerMessage, Position, RequestVote};
use quorate_protocol::{Incarnation, Index, Leadership, Member, Term};

use super::super::{HardState, Input, Message, Output, Recovered, Replica, Settings, Time};
use super::cluster::Cluster;
use super::{ELECTION_TIMEOUT, durable, entries, founders, fresh, iterate, member, settings};
use crate::support::mutant::{Mutant, shows};

const TICK: Duration = Duration::from_millis(5);

/// Node 2 of three with a damaged log. One other node can tell it how far its lost entries may have been
/// committed.
struct Damaged {
    replica: Replica,
    now: Time,
}

impl Damaged {
    fn holding(held: (Term, Index)) -> Self {
        let settings = Settings { leadership: Leadership::Elected, ..settings(2, 3, 3) };
        let recovered = Recovered { members: founders(3), held: Some(held), ..Recovered::default() };
        Self { replica: Replica::new(settings, recovered), now: Time::ZERO }
    }

    /// Advances the time until the node asks the others where their logs end. Returns how long that took, and
    /// the question.
    fn until_it_asks(&mut self) -> (Time, Inquire) {
        let since = self.now;
        loop {
            self.now += TICK;
            let asked = iterate(&mut self.replica, self.now, Input::Tick).into_iter().find_map(inquired);
            if let Some(inquire) = asked {
                return (self.now - since, inquire);
            }
            assert!(self.now - since < 60 * ELECTION_TIMEOUT, "it never asks again");
        }
    }

    /// Node 1 answers two questions about the end of its log, which is `last`. The first one, `asked`, only
    /// asks whether node 1 would answer. Then the damaged node asks the second one.
    fn hears(&mut self, asked: Inquire, last: (Term, Index)) {
        let would = self.position(asked, last);
        let asks = would.into_iter().find_map(inquired).expect("it asks those who would answer");
        assert!(!asks.pre_vote && asks.term == self.replica.term());
        self.position(asks, last);
    }

    fn position(&mut self, asked: Inquire, (last_term, last_index): (Term, Index)) -> Vec<Output> {
        let Inquire { pre_vote, question, .. } = asked;
        let position = Position { term: self.replica.term(), pre_vote, question, last_index, last_term };
        self.message(PeerMessage::Position(position))
    }

    fn message(&mut self, message: PeerMessage<'_>) -> Vec<Output> {
        iterate(&mut self.replica, self.now, Input::Message { from: member(1), message: &message })
    }
}

fn inquired(output: Output) -> Option<Inquire> {
    match output {
        Output::Send { message: Message::Small(PeerMessage::Inquire(inquire)), .. } => Some(inquire),
        _ => None,
    }
}

#[test]
fn a_damaged_node_waits_for_a_slow_voter_only_in_a_term_after_the_damage() {
    for (term, waits) in [(1, false), (2, true)] {
        let Damaged { mut replica, now } = Damaged::holding((1, 9));
        replica.hard_state = HardState { term, voted_for: Some(member(1).node) };
        for other in [1, 3] {
            replica.step(now, Input::Connected(member(other)));
        }
        replica.survey().busy.insert(member(3).node);
        assert_eq!(replica.awaits_slow_votes(now), waits, "in term {term}");
    }
}

#[test]
fn who_asks_in_vain_asks_ever_less_often_so_that_others_can_be_elected() {
    let mut node = Damaged::holding((1, 9));
    for times in [1, 2, 4, 8, 8] {
        let (waited, asked) = node.until_it_asks();
        let expected = times * ELECTION_TIMEOUT..=2 * times * ELECTION_TIMEOUT + TICK;
        assert!(expected.contains(&waited), "{times}: {waited:?}");
        node.hears(asked, (1, 9));
        assert_eq!(node.replica.held(), Some((1, 9)));
    }
    let term = node.replica.term();
    node.message(PeerMessage::Append(Append {
        term,
        previous_index: 0,
        previous_term: 0,
        commit: 0,
        round: 1,
        entries: &[],
    }));
    node.now += 2 * ELECTION_TIMEOUT;
    let (waited, _) = node.until_it_asks();
    assert!(waited <= 2 * ELECTION_TIMEOUT, "a leader was heard: {waited:?}");
}

#[test]
fn what_nobody_has_is_given_up_and_then_it_asks_as_often_as_before() {
    let mut node = Damaged::holding((1, 9));
    for _ in 0..3 {
        let (_, asked) = node.until_it_asks();
        node.hears(asked, (2, 10));
    }
    let (_, asked) = node.until_it_asks();
    node.hears(asked, (1, 5));
    assert_eq!(node.replica.held(), Some((1, 5)));
    let (waited, _) = node.until_it_asks();
    assert!(waited <= 2 * ELECTION_TIMEOUT + TICK, "{waited:?}");
}

/// The newcomer's answer does not count for the earlier directory here (R27). But only a leader of a later term
/// can have committed an entry that contradicts the damaged log, and such a leader ends the repair.
#[test]
fn a_damaged_log_that_contradicts_a_newcomer_is_repaired_by_electing_it() {
    let newcomer = Member { incarnation: Incarnation(103), ..member(3) };
    let mut log = Vec::new();
    entry::encode(1, 1, &Payload::Admit(newcomer), &mut log);
    log.extend(entries(1, [2]));
    let mut recovered = Recovered { held: Some((1, Index::MAX)), ..fresh(3) };
    recovered.hard_state.term = 1;
    recovered.members.set(1, Some(MembershipChange::Admit(newcomer)));
    (1..=2).for_each(|index| recovered.terms.push(index, 1));
    recovered.tail.push(1, 2, log.into());
    let settings = Settings { leadership: Leadership::Elected, ..settings(2, 3, 2) };
    let mut replica = Replica::new(settings, recovered);
    assert_eq!(replica.uncontradicted_index((2, 2)), 0);

    let request = RequestVote { term: 3, pre_vote: false, hand_over: false, last_index: 2, last_term: 2 };
    iterate(
        &mut replica,
        TICK,
        Input::Message { from: newcomer, message: &PeerMessage::RequestVote(request) },
    );
    assert_eq!(replica.hard_state().voted_for, Some(newcomer.node));
    let entries = &entries(2, [2]);
    let append = Append { term: 3, previous_index: 1, previous_term: 1, commit: 2, round: 1, entries };
    iterate(&mut replica, TICK, Input::Message { from: newcomer, message: &PeerMessage::Append(append) });
    iterate(&mut replica, TICK, durable(1, 2, TICK, TICK));
    assert_eq!(replica.held(), None);
}

#[test]
fn a_replica_with_a_damaged_log_does_not_tell_where_its_log_ends() {
    shows(Mutant::CorruptCountedAsAbsent, || {
        let mut node = Damaged::holding((1, 9));
        node.until_it_asks(); // By now it has not heard a leader for a long time.
        let inquire = Inquire { term: node.replica.term() + 1, pre_vote: true, question: 1 };
        let outputs = node.message(PeerMessage::Inquire(inquire));
        assert!(!outputs.iter().any(|output| matches!(output, Output::Send { .. })), "R19");
    });
}

/// A leader may commit entries that its own disk lacks. After a restart it follows in the same term without them.
#[test]
fn the_log_end_of_a_leader_that_has_restarted_ends_no_repair() {
    let mut node = Damaged::holding((1, 9));
    let append = Append { term: 1, previous_index: 0, previous_term: 0, commit: 0, round: 0, entries: &[] };
    let inquire = node.message(PeerMessage::Append(append)).into_iter().find_map(inquired);
    let message = &PeerMessage::Inquire(inquire.expect("it asks its leader"));

    let mut recovered = fresh(3);
    recovered.hard_state.term = 1;
    let settings = Settings { leadership: Leadership::Elected, ..settings(1, 3, 2) };
    let mut former = Replica::new(settings, recovered);
    let outputs = iterate(&mut former, 2 * ELECTION_TIMEOUT, Input::Message { from: member(2), message });
    let answer = outputs.into_iter().find_map(|output| match output {
        Output::Send {
            message: Message::Ballot { message: PeerMessage::Position(position), .. }, ..
        } => Some(position),
        _ => None,
    });
    node.message(PeerMessage::Position(answer.expect("it tells its term")));
    assert_eq!(node.replica.held(), Some((1, 9)));
}

#[test]
fn a_handicapped_node_campaigns_although_damaged_nodes_keep_raising_its_term() {
    let mut cluster = Cluster::elected(3, 3, |_| {});
    cluster.iterate(2, |replica, _| replica.survey().wrong_clocks = member(2).node.into());
    let (first, before) = (cluster.replica(2).term(), cluster.replica(2).elections.pre_votes);
    for term in first + 1..first + 20 {
        cluster.now += 2 * cluster.replica(2).shortest_timeout();
        cluster.tick(2);
        let inquire = Inquire { term, pre_vote: false, question: term };
        cluster.receive(3, 2, &Message::Small(PeerMessage::Inquire(inquire)));
    }
    assert!(cluster.replica(2).term() > first && cluster.replica(2).elections.pre_votes > before);
}
