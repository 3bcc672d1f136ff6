//! Tests of client sessions in a node (R24, R25).

use quorate_protocol::ConfigurationChange;
use quorate_protocol::response::SessionError;

use super::*;
use crate::support::mutant::{Mutant, shows};

const TIMEOUT: Duration = Duration::from_secs(16);

pub(super) fn open_session(world: &mut World, node: u8) -> Index {
    world.ask(node, Operation::OpenSession).receipt().index
}

/// A write in a session whose client still waits for all answers since the first write.
pub(super) fn write_in<'a>(session: Index, sequence: u64, value: &'a str) -> Operation<'a> {
    let options = WriteOptions {
        session: Some(SessionSequence { session, sequence, lowest_open: 1 }),
        ..WriteOptions::default()
    };
    Operation::Write { options, write: Write::One(Mutation::Set { key: b"key", value: value.as_bytes() }) }
}

/// The same write, for which the client asks for this number of copies.
pub(super) fn with_acks(acks: Acks, write: Operation<'_>) -> Operation<'_> {
    let Operation::Write { options, write } = write else { unreachable!() };
    Operation::Write { options: WriteOptions { acks, ..options }, write }
}

fn written(answer: &Answer) -> (Token, WriteResult) {
    match answer.outcome() {
        Outcome::Written { receipt, result } => (Token { term: receipt.term, index: receipt.index }, result),
        other => panic!("{other:?}"),
    }
}

pub(super) fn session_error(answer: &Answer) -> SessionError {
    match answer.refusal() {
        Refusal::Session(error) => error,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_write_that_is_sent_again_is_answered_at_once_with_its_first_result() {
    let mut world = World::formed(3, 2);
    let session = open_session(&mut world, 1);
    let first = written(&world.ask(1, write_in(session, 1, "one")));
    let last = world.status(1).status().last;
    assert_eq!(written(&world.ask_without_rest(1, write_in(session, 1, "one"))), first);
    let reused = world.ask_without_rest(1, write_in(session, 1, "other"));
    assert_eq!(session_error(&reused), SessionError::SequenceReused);
    let expired = world.ask_without_rest(1, write_in(session - 1, 1, "one"));
    assert_eq!(session_error(&expired), SessionError::Expired);
    assert_eq!(world.status(1).status().last, last, "nothing is appended");
    let status = world.status(1);
    assert_eq!((status.status().sessions, status.status().session_results), (1, 1));
}

#[test]
fn a_write_that_is_sent_again_before_the_first_is_committed_is_done_once_and_both_are_answered() {
    let mut world = World::formed(3, 2);
    let session = open_session(&mut world, 1);
    for (id, value) in [(1, "one"), (2, "one"), (3, "other"), (4, "one")] {
        world.request(1, 7, id, write_in(session, 1, value));
    }
    world.settle();
    world.finish(1);
    let answers = world.answers(1);
    assert_eq!(answers.iter().map(Answer::id).collect::<Vec<_>>(), [1, 2, 3, 4]);
    let first = written(&answers[0]);
    assert_eq!((written(&answers[1]), written(&answers[3])), (first, first));
    assert_eq!(session_error(&answers[2]), SessionError::SequenceReused);
    let (_, value) = value(&world.ask(1, get(Consistency::Linearizable, "key")));
    assert_eq!(value, Some((first.0.index, "one".to_owned())));
}

#[test]
fn a_write_that_is_in_the_log_twice_is_done_once() {
    shows(Mutant::DoneAgain, || {
        let mut world = World::formed(3, 2);
        let session = open_session(&mut world, 1);
        world.isolate(3);
        let first = world.ask(1, write_in(session, 1, "one")).receipt().index;
        world.request(1, 7, 1, with_acks(Acks::All, write_in(session, 1, "one")));
        world.settle();
        let (seen, value) = value(&world.ask(1, get(Consistency::Linearizable, "key")));
        assert_eq!((seen.index, value), (first + 1, Some((first, "one".to_owned()))));
    });
}

#[test]
fn a_write_below_n_that_is_sent_again_is_answered_with_the_entry_that_has_done_it() {
    let mut world = World::formed(3, 2);
    let session = open_session(&mut world, 1);
    let at_one_copy = || with_acks(Acks::Copies(1), write_in(session, 1, "one"));
    world.request(1, 7, 1, at_one_copy());
    world.work_log(1);
    let stored = world.answers(1);
    let Outcome::Stored { receipt: first } = stored[0].outcome() else { panic!("{:?}", stored[0].outcome()) };
    world.event(1, Event::ClientClosed(7));
    world.request(1, 8, 1, at_one_copy());
    world.work_log(1);
    assert!(world.answers(1).is_empty(), "this entry may do nothing");
    world.settle();
    assert_eq!(world.answers(1)[0].receipt().index, first.index);
    world.request(1, 8, 2, with_acks(Acks::Copies(1), write_in(session, 2, "two")));
    world.work_log(1);
    assert!(matches!(world.answers(1)[0].outcome(), Outcome::Stored { .. }), "this one is new");
}

#[test]
fn a_write_that_is_sent_again_and_wants_more_copies_waits_for_them() {
    let mut world = World::formed(3, 2);
    let session = open_session(&mut world, 1);
    world.isolate(3);
    let first = written(&world.ask(1, write_in(session, 1, "one")));
    let all = |value| with_acks(Acks::All, write_in(session, 1, value));
    world.request(1, 7, 1, all("one"));
    world.request(1, 7, 2, all("other"));
    world.settle();
    let refused = world.answers(1);
    assert_eq!(refused.iter().map(session_error).collect::<Vec<_>>(), [SessionError::SequenceReused]);
    world.meet(1, 3).unwrap();
    world.meet(3, 1).unwrap();
    world.advance(HEARTBEAT);
    world.settle();
    let answers = world.answers(1);
    assert_eq!(answers.iter().map(written).collect::<Vec<_>>(), [first]);
    assert_eq!(answers[0].receipt().holders.len(), 3);
    let at_once = world.ask_without_rest(1, all("one"));
    assert_eq!((written(&at_once), at_once.receipt().holders.len()), (first, 3));
}

#[test]
fn a_write_that_is_sent_again_waits_for_its_copies_also_if_n_was_raised_to_their_number() {
    let (mut world, leader) = super::configuring::cluster(3, 1);
    let session = open_session(&mut world, leader);
    let at_two = || with_acks(Acks::Copies(2), write_in(session, 1, "one"));
    world.request(leader, 7, 1, at_two());
    world.work_log(leader); // This commits the write, because n is 1.
    world.request(leader, 8, 1, Operation::Configure(ConfigurationChange::SetQuorum(2)));
    world.request(leader, 7, 2, at_two());
    assert!(world.answers(leader).is_empty(), "only the leader has stored the write");
    world.settle();
    let mut answers = world.answers(leader);
    answers.retain(|answer| answer.client == 7);
    answers.sort_by_key(Answer::id);
    let copies = answers.iter().map(|answer| (answer.id(), answer.receipt().holders.len() >= 2));
    assert_eq!(copies.collect::<Vec<_>>(), [(1, true), (2, true)]);
}

#[test]
fn a_write_that_is_sent_again_is_answered_also_if_its_copies_are_no_longer_possible() {
    let (mut world, leader) = super::configuring::cluster(3, 2);
    let session = open_session(&mut world, leader);
    let at_three = || with_acks(Acks::Copies(3), write_in(session, 1, "one"));
    let first = written(&world.ask(leader, at_three()));
    let remove = ConfigurationChange::Remove { node: node_id(super::configuring::follower(leader)) };
    super::configuring::members(&super::configuring::configure(&mut world, leader, remove));
    assert_eq!(written(&world.ask_without_rest(leader, at_three())), first);
}

#[test]
fn another_leader_knows_what_was_done_and_answers_with_the_term_of_then() {
    let (mut world, leader) = World::elected(3, 2);
    let session = open_session(&mut world, leader);
    let first = written(&world.ask(leader, write_in(session, 1, "one")));
    world.isolate(leader);
    for _ in 0..100 {
        world.advance(HEARTBEAT);
        world.settle();
    }
    let heir = world.wait_for_leader();
    assert_ne!(heir, leader);
    assert_eq!(written(&world.ask(heir, write_in(session, 1, "one"))), first);
    let other = written(&world.ask(heir, write_in(session, 2, "two")));
    assert!(other.0.term > first.0.term && other.0.index > first.0.index, "{other:?} after {first:?}");
}

#[test]
fn a_restart_knows_sessions_and_results_from_the_log_and_from_the_checkpoint() {
    let mut world = super::disks::checkpointing(5000);
    let session = open_session(&mut world, 1);
    let first = written(&world.ask(1, write_in(session, 1, "one")));
    world.restart(2);
    world.meet_all();
    world.settle();
    let known = |world: &mut World, id: u8| {
        let status = world.status(id);
        (status.status().sessions, status.status().session_results)
    };
    super::disks::write_some(&mut world, 7);
    assert_eq!(known(&mut world, 2), (1, 1));
    for id in world.ids() {
        let header = world.machine(id).checkpoints.pop().expect("a checkpoint was due");
        super::disks::take_checkpoint(&mut world, id, &header);
        world.restart(id);
    }
    world.meet_all();
    world.settle();
    world.advance(HEARTBEAT);
    world.settle();
    assert_eq!(known(&mut world, 1), (1, 1));
    assert_eq!(written(&world.ask(1, write_in(session, 1, "one"))), first);
}

#[test]
fn a_closed_session_is_gone_and_closing_it_again_is_no_error() {
    let mut world = World::formed(3, 2);
    let session = open_session(&mut world, 1);
    world.ask(1, write_in(session, 1, "one"));
    for existed in [1, 0] {
        let closed = world.ask(1, Operation::CloseSession { session });
        assert_eq!(written(&closed).1, WriteResult::Applied { existed });
    }
    let again = world.ask(1, write_in(session, 1, "one"));
    assert_eq!(session_error(&again), SessionError::Expired);
    assert_eq!(world.status(2).status().sessions, 0);
}

#[test]
fn only_the_leader_opens_closes_and_answers_for_sessions() {
    let mut world = World::formed(3, 2);
    let session = open_session(&mut world, 1);
    world.ask(1, write_in(session, 1, "one"));
    for operation in
        [Operation::OpenSession, Operation::CloseSession { session }, write_in(session, 1, "one")]
    {
        assert!(matches!(world.ask(2, operation).refusal(), Refusal::NotLeader { .. }));
    }
}

fn with_timeout() -> World {
    World::with(3, 2, |settings| settings.session_timeout = TIMEOUT).form()
}

/// Lets time pass, tick by tick.
fn wait(world: &mut World, time: Duration) {
    let until = world.now + time;
    while world.now < until {
        world.advance(HEARTBEAT);
        world.settle();
    }
}

#[test]
fn a_session_that_is_not_used_ends_on_all_replicas_and_one_that_is_used_stays() {
    let mut world = with_timeout();
    let (idle, used) = (open_session(&mut world, 1), open_session(&mut world, 1));
    for sequence in 1..=3 {
        wait(&mut world, TIMEOUT / 2);
        world.ask(1, write_in(used, sequence, "value"));
    }
    assert_eq!(session_error(&world.ask(1, write_in(idle, 1, "one"))), SessionError::Expired);
    wait(&mut world, HEARTBEAT);
    for id in world.ids() {
        let known: Vec<_> = world.machine(id).node.store().all_sessions().into_keys().collect();
        assert_eq!(known, [used]);
    }
    let last = world.status(1).status().last;
    wait(&mut world, TIMEOUT / 2);
    assert_eq!(world.status(1).status().last, last, "nothing is appended while nothing has expired");
}

#[test]
fn a_use_that_is_under_way_keeps_a_session_that_is_about_to_end() {
    let mut world = World::with(3, 2, |settings| settings.session_timeout = 16 * HEARTBEAT).form();
    let session = open_session(&mut world, 1);
    wait(&mut world, 15 * HEARTBEAT);
    let last = world.status(1).status().last;
    world.request(1, 7, 2, write_in(session, 1, "value"));
    for _ in 0..4 {
        world.now += HEARTBEAT;
        world.event(1, Event::Tick);
    }
    assert_eq!(world.status_without_rest(1).status().last, last + 2, "the write, and the end");
    world.settle();
    assert_eq!(written(&world.answers(1)[0]).0.index, last + 1);
    assert_eq!(world.status(1).status().commit, last + 2);
    assert_eq!(world.status(1).status().sessions, 1, "it was used before its end was applied");
    wait(&mut world, 18 * HEARTBEAT);
    assert_eq!(world.status(1).status().sessions, 0);
}

#[test]
fn a_write_that_is_answered_before_it_is_committed_waits_while_its_session_may_be_ending() {
    let mut world = World::with(3, 2, |settings| settings.session_timeout = 16 * HEARTBEAT).form();
    let session = open_session(&mut world, 1);
    wait(&mut world, 15 * HEARTBEAT);
    let last = world.status(1).status().last;
    while world.status_without_rest(1).status().last == last {
        world.now += HEARTBEAT;
        world.event(1, Event::Tick);
    }
    let at_one_copy = || with_acks(Acks::Copies(1), write_in(session, 1, "one"));
    let refused = world.ask_without_rest(1, at_one_copy());
    assert!(matches!(refused.refusal(), Refusal::NotReady(_)), "its end is in the log, and not applied");
    world.settle();
    assert_eq!(session_error(&world.ask(1, at_one_copy())), SessionError::Expired);
}

#[test]
fn while_nothing_can_be_written_nothing_expires() {
    let mut world = with_timeout();
    let session = open_session(&mut world, 1);
    world.isolate(2);
    world.isolate(3);
    wait(&mut world, 2 * TIMEOUT);
    world.meet_all();
    wait(&mut world, TIMEOUT / 2);
    written(&world.ask(1, write_in(session, 1, "one")));
}

#[test]
fn while_the_leaders_disk_is_full_nothing_expires() {
    let mut world = with_timeout();
    let session = open_session(&mut world, 1);
    let source = std::io::ErrorKind::StorageFull.into();
    let full = LogError::NoRoom { operation: "write", file: "log".into(), source };
    world.event(1, Event::Log(LogEvent::Blocked(full)));
    wait(&mut world, 2 * TIMEOUT);
    world.event(1, Event::Log(LogEvent::Resumed));
    wait(&mut world, TIMEOUT / 2);
    written(&world.ask(1, write_in(session, 1, "one")));
}

#[test]
fn while_the_leaders_disk_does_not_answer_nothing_expires() {
    let mut world = with_timeout();
    let session = open_session(&mut world, 1);
    world.request(1, 7, 1, set("a", "1"));
    let held_up = std::mem::take(&mut world.machine(1).commands);
    wait(&mut world, TIMEOUT + TIMEOUT / 2);
    assert_eq!(world.answers(1).len(), 1, "it is not known what becomes of the write");
    assert_eq!(world.status(1).status().obstacle, Some(Obstacle::DiskStalled));
    world.machine(1).commands = held_up;
    wait(&mut world, TIMEOUT / 2);
    written(&world.ask(1, write_in(session, 1, "one")));
}
