//! What linearizable reads at followers and learners cost, and when they are given up (R46). The scripts
//! `a_follower_asks_its_leader_before_a_read` and `a_replaced_leader_answers_no_question` show the messages.

use quorate_protocol::peer::PeerMessage;

use super::super::Message;
use super::cluster::{Cluster, LONG};
use super::*;
use crate::support::mutant::{Mutant, shows};
use ReadState::{Lost, Ready, Waiting};

const MILLISECOND: Duration = Duration::from_millis(1);

fn read(cluster: &mut Cluster, id: u8) -> QuestionTicket {
    cluster.iterate(id, |replica, _| replica.request_follower_read()).expect("the node has a leader")
}

fn state(cluster: &Cluster, id: u8, ticket: QuestionTicket) -> ReadState {
    cluster.replica(id).follower_read_state(ticket)
}

/// The number of questions that are on their way to node 1.
fn questions(cluster: &mut Cluster, id: u8) -> usize {
    let is_question = |message: &&Message| matches!(message, Message::Small(PeerMessage::ReadQuestion(_)));
    cluster.link(id, 1).queue.iter().filter(is_question).count()
}

fn round_trip(cluster: &mut Cluster, id: u8) {
    cluster.deliver(id, 1);
    cluster.deliver(1, id);
}

/// Node 3 has a new disk, which is not admitted.
fn with_learner() -> Cluster {
    let mut cluster = Cluster::elected(3, 2, |_| {});
    cluster.wipe(3);
    cluster.connect_all();
    cluster.settle();
    assert!(!cluster.replica(3).is_voting());
    cluster
}

#[test]
fn one_question_serves_all_reads_that_have_arrived_before_it() {
    shows(Mutant::FollowerReusesAnswer, || {
        let mut cluster = Cluster::elected(3, 2, |_| {});
        let first = read(&mut cluster, 2);
        let later: Vec<_> = (0..100).map(|_| read(&mut cluster, 2)).collect();
        assert_eq!(questions(&mut cluster, 2), 1);

        round_trip(&mut cluster, 2);
        assert_eq!(state(&cluster, 2, first), Ready);
        assert!(later.iter().all(|ticket| state(&cluster, 2, *ticket) == Waiting));
        assert_eq!(questions(&mut cluster, 2), 1);

        round_trip(&mut cluster, 2);
        assert!(later.iter().all(|ticket| state(&cluster, 2, *ticket) == Ready));
        assert_eq!(questions(&mut cluster, 2), 0);
    });
}

#[test]
fn a_leader_needs_no_round_if_it_and_the_asker_are_a_read_quorum() {
    for (m, n) in [(3, 1), (3, 2), (3, 3), (4, 3), (5, 2)] {
        let mut cluster = Cluster::elected(m, n, |_| {});
        let ticket = read(&mut cluster, 2);
        assert_eq!(state(&cluster, 2, ticket), Waiting);
        round_trip(&mut cluster, 2);
        assert_eq!(state(&cluster, 2, ticket), Ready, "{n} of {m}");
        assert_eq!(cluster.replica(1).elections().confirmations, 0, "{n} of {m}");
    }
}

#[test]
fn the_question_of_a_learner_or_at_3_of_5_waits_for_a_round() {
    let waits_for_node_2 = |mut cluster: Cluster| {
        let ticket = read(&mut cluster, 3);
        round_trip(&mut cluster, 3);
        round_trip(&mut cluster, 3);
        assert_eq!(state(&cluster, 3, ticket), Waiting);
        cluster.deliver(1, 2);
        cluster.deliver(2, 1);
        cluster.deliver(1, 3);
        assert_eq!(state(&cluster, 3, ticket), Ready);
        assert_eq!(cluster.replica(1).elections().confirmations, 1);
    };
    shows(Mutant::AnyAskerConfirms, || waits_for_node_2(with_learner()));
    shows(Mutant::AnyAskerConfirms, || waits_for_node_2(Cluster::elected(5, 3, |_| {})));
}

#[test]
fn questions_overlap_on_a_long_link_and_become_rarer_while_none_is_answered() {
    let mut cluster = Cluster::elected(3, 2, |_| {});
    let mut questions_in_100_ms = || {
        let before = questions(&mut cluster, 2);
        for _ in 0..100 {
            cluster.now += MILLISECOND;
            read(&mut cluster, 2);
        }
        questions(&mut cluster, 2) - before
    };
    assert!((25..=50).contains(&questions_in_100_ms()));
    assert!((5..=16).contains(&questions_in_100_ms()));
}

#[test]
fn an_answer_serves_the_reads_of_earlier_questions_and_not_those_of_later_ones() {
    let mut cluster = Cluster::elected(3, 2, |_| {});
    let tickets = [(); 3].map(|()| {
        cluster.now += 2 * MILLISECOND;
        read(&mut cluster, 2)
    });
    let second = cluster.link(2, 1).queue.remove(1).unwrap();
    cluster.receive(2, 1, &second);
    cluster.deliver(1, 2);
    assert_eq!(tickets.map(|ticket| state(&cluster, 2, ticket)), [Ready, Ready, Waiting]);
}

#[test]
fn an_answer_for_an_earlier_process_serves_no_read() {
    shows(Mutant::AnswerOfEarlierProcess, || {
        let mut cluster = Cluster::elected(3, 2, |_| {});
        read(&mut cluster, 2);
        cluster.deliver(2, 1);
        let answer = cluster.link(1, 2).queue.pop_back().unwrap();
        cluster.crash(2);
        cluster.member(2).replica.settings.election_seed += 1;
        cluster.connect_all();
        cluster.settle();

        let ticket = read(&mut cluster, 2);
        cluster.receive(1, 2, &answer);
        assert_eq!(state(&cluster, 2, ticket), Waiting);
        round_trip(&mut cluster, 2);
        assert_eq!(state(&cluster, 2, ticket), Ready);
    });
}

#[test]
fn reads_are_given_up_with_the_link_to_the_leader_and_not_with_another_link() {
    let mut cluster = Cluster::elected(3, 2, |_| {});
    // The first read has a question, and the second one waits for the next.
    let tickets = [(); 2].map(|()| read(&mut cluster, 2));
    cluster.disconnect(2, 3);
    assert_eq!(tickets.map(|ticket| state(&cluster, 2, ticket)), [Waiting; 2]);
    cluster.disconnect(2, 1);
    assert_eq!(tickets.map(|ticket| state(&cluster, 2, ticket)), [Lost; 2]);
    assert_eq!(cluster.iterate(2, |replica, _| replica.request_follower_read()), None);

    cluster.connect(2, 1);
    let ticket = read(&mut cluster, 2);
    round_trip(&mut cluster, 2);
    assert_eq!(state(&cluster, 2, ticket), Ready);
}

#[test]
fn a_leader_answers_no_question_from_before_a_lost_link() {
    let mut cluster = Cluster::elected(5, 3, |_| {});
    read(&mut cluster, 2);
    cluster.deliver(2, 1);
    cluster.disconnect(1, 2);
    cluster.connect(1, 2);
    for id in [3, 4] {
        cluster.deliver(1, id);
        cluster.deliver(id, 1);
    }
    let is_answer = |message: &Message| matches!(message, Message::Small(PeerMessage::ReadIndex(_)));
    assert!(!cluster.link(1, 2).queue.iter().any(is_answer));
}

#[test]
fn a_follower_or_learner_gives_its_reads_up_when_it_has_heard_no_leader_for_too_long() {
    for mut cluster in [Cluster::elected(3, 2, |_| {}), with_learner()] {
        cluster.tick(3);
        cluster.now += LONG;
        // The reads are new, so only the loss of the leader can end them.
        let tickets = [(); 2].map(|()| read(&mut cluster, 3));
        cluster.tick(3);
        assert_eq!(cluster.replica(3).leader(), None);
        assert_eq!(tickets.map(|ticket| state(&cluster, 3, ticket)), [Lost; 2]);
    }
}

#[test]
fn reads_are_given_up_when_their_question_is_two_election_timeouts_old() {
    let mut cluster = Cluster::elected(3, 2, |_| {});
    let (ticket, asked_at) = (read(&mut cluster, 2), cluster.now);
    cluster.link(2, 1).queue.clear();
    while cluster.now < asked_at + 2 * ELECTION_TIMEOUT {
        assert_eq!(state(&cluster, 2, ticket), Waiting);
        cluster.advance(HEARTBEAT);
        cluster.settle();
    }
    assert_eq!(state(&cluster, 2, ticket), Lost);
    assert_eq!(cluster.replica(2).leader(), Some(node(1)));
}

#[test]
fn a_read_that_is_ready_stays_so_when_the_link_to_the_leader_is_lost() {
    let mut cluster = Cluster::elected(3, 2, |_| {});
    let ticket = read(&mut cluster, 2);
    round_trip(&mut cluster, 2);
    cluster.isolate(2);
    assert_eq!(state(&cluster, 2, ticket), Ready);
}

#[test]
fn an_answered_read_is_ready_as_soon_as_the_entry_of_the_answer_is_applied() {
    let mut cluster = Cluster::elected(3, 2, |_| {});
    let index = cluster.replica(2).applied();
    let ticket = read(&mut cluster, 2);
    let questions = &mut cluster.member(2).replica.questions;
    questions.open[0].index = Some(index + 1);
    assert_eq!(state(&cluster, 2, ticket), Waiting);
    cluster.member(2).replica.questions.open[0].index = Some(index);
    assert_eq!(state(&cluster, 2, ticket), Ready);
}

#[test]
fn an_answer_names_the_commit_index_whether_or_not_it_has_needed_a_round() {
    for (m, n) in [(3, 2), (5, 3)] {
        let mut cluster = Cluster::elected(m, n, |_| {});
        let index = cluster.propose(b"value").unwrap();
        cluster.settle();
        read(&mut cluster, 3);
        cluster.deliver(3, 1);
        for other in (2..=m).filter(|id| *id != 3) {
            cluster.deliver(1, other);
            cluster.deliver(other, 1);
        }
        let answer = cluster.link(1, 3).queue.iter().find_map(|message| match message {
            Message::Small(PeerMessage::ReadIndex(answer)) => Some(answer.index),
            _ => None,
        });
        assert_eq!(answer, Some(index), "{n} of {m}");
    }
}
