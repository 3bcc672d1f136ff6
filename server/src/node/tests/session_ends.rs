//! Tests of writes that are answered before they are committed, while their sessions may be ending (R25).

use quorate_protocol::response::SessionError;

use crate::storage::store::Session;
use crate::support::mutant::{Mutant, shows};

use super::sessions::{open_session, session_error, with_acks, write_in};
use super::*;

/// A write in a session that is answered once a single replica holds it.
fn at_one_copy(session: Index, sequence: u64) -> Operation<'static> {
    with_acks(Acks::Copies(1), write_in(session, sequence, "value"))
}

/// Adds `count` sessions to every store. They count as used after the last entry of the log, so all other
/// sessions end before them.
fn fill_sessions(world: &mut World, count: usize) {
    for id in world.ids() {
        let ids = (0..count as Index).map(|other| (1 << 40) + other);
        let store = &mut world.machine(id).node.base.storage.store;
        ids.for_each(|other| store.restore_session(other, Session::new(other, 0, [])));
    }
}

/// Sends several requests in one iteration of the event loop, with the ids 1, 2 and so on.
fn request_together(world: &mut World, node: u8, operations: impl IntoIterator<Item = Operation<'static>>) {
    let now = world.now;
    let machine = world.machine(node);
    for (id, operation) in (1..).zip(operations) {
        let request = Request { id, deadline_ms: 1000, operation };
        machine.handle(now, Event::Request { client: 1, request: request.into() });
    }
    world.finish(node);
}

/// Asks for a new session, and directly after that for a write in `session` that needs only one copy. Returns
/// the answer to the write.
fn write_behind_an_opening(world: &mut World, session: Index) -> Answer {
    request_together(world, 1, [Operation::OpenSession, at_one_copy(session, 1)]);
    world.work_log(1);
    world.settle();
    world.answers(1).into_iter().find(|answer| answer.id() == 2).unwrap()
}

#[test]
fn a_write_is_not_called_stored_when_a_session_that_is_opened_before_it_ends_its_own() {
    shows(Mutant::OpenedSessionForgotten, || {
        let mut world = World::formed(3, 2);
        let oldest = open_session(&mut world, 1);
        fill_sessions(&mut world, limits::SESSIONS_MAX - 1);
        let answer = write_behind_an_opening(&mut world, oldest);
        assert!(matches!(answer.outcome(), Outcome::Refused(Refusal::NotReady(_))), "{:?}", answer.outcome());
        assert_eq!(session_error(&world.ask(1, at_one_copy(oldest, 1))), SessionError::Expired);
    });
}

#[test]
fn a_session_that_is_opened_keeps_no_write_waiting_while_there_is_room_for_it() {
    let mut world = World::formed(3, 2);
    let oldest = open_session(&mut world, 1);
    fill_sessions(&mut world, limits::SESSIONS_MAX - 2);
    let answer = write_behind_an_opening(&mut world, oldest);
    assert!(matches!(answer.outcome(), Outcome::Stored { .. }), "{:?}", answer.outcome());
}

#[test]
fn the_end_of_a_session_keeps_only_its_own_writes_waiting() {
    let mut world = World::formed(3, 2);
    let (ending, other) = (open_session(&mut world, 1), open_session(&mut world, 1));
    let close = Operation::CloseSession { session: ending };
    request_together(&mut world, 1, [close, at_one_copy(ending, 1), at_one_copy(other, 1)]);
    world.work_log(1);
    let answers = world.answers(1);
    assert_eq!(answers.iter().map(Answer::id).collect::<Vec<_>>(), [2, 3]);
    assert!(matches!(answers[0].outcome(), Outcome::Refused(Refusal::NotReady(_))));
    assert!(matches!(answers[1].outcome(), Outcome::Stored { .. }), "{:?}", answers[1].outcome());
}

#[test]
fn what_was_cut_from_the_log_keeps_no_session_waiting() {
    shows(Mutant::EndOfSessionsKept, || {
        let (mut world, leader) = World::elected(3, 2);
        let session = open_session(&mut world, leader);
        for id in 0..50 {
            world.request(leader, 1, id, set("a", "1"));
        }
        world.request(leader, 1, 50, Operation::CloseSession { session });
        let others: Vec<_> = world.ids().filter(|id| *id != leader).collect();
        others.iter().for_each(|id| world.machine(*id).inbox.clear());
        world.isolate(leader);
        for _ in 0..20 {
            world.advance(HEARTBEAT);
            world.settle();
        }
        world.meet_all();
        let heir = world.wait_for_leader();
        world.settle();
        if heir != leader {
            world.ask(heir, Operation::HandOver { to: Some(node_id(leader)) });
        }
        assert_eq!(world.wait_for_leader(), leader);
        world.settle();
        world.answers(leader);
        assert!(world.status(leader).status().last < 50, "its entries were cut");
        world.request(leader, 1, 1, at_one_copy(session, 1));
        world.work_log(leader);
        let answers = world.answers(leader);
        assert!(matches!(answers[0].outcome(), Outcome::Stored { .. }), "{:?}", answers[0].outcome());
    });
}

#[test]
fn a_write_that_its_session_will_not_let_be_done_is_not_called_stored() {
    let mut world = World::formed(3, 2);
    let session = open_session(&mut world, 1);
    let beyond = 1 + limits::SESSION_WINDOW; // The lowest open number is 1.
    world.request(1, 1, 1, at_one_copy(session, beyond));
    world.work_log(1);
    world.settle();
    let answers = world.answers(1);
    assert_eq!(answers.len(), 1);
    assert_eq!(session_error(&answers[0]), SessionError::SequenceBeyondWindow);
}

#[test]
fn a_write_of_a_session_that_there_never_was_is_not_called_stored() {
    let mut world = World::formed(3, 2);
    // The client's session is newer than the log. This happens if the cluster was restored from an old
    // backup.
    world.request(1, 1, 1, at_one_copy(1000, 1));
    world.work_log(1);
    world.settle();
    let answers = world.answers(1);
    // The refusal is only for now, because another leader, of which this one has not heard, may have opened
    // the session.
    assert_eq!(answers.len(), 1);
    let outcome = answers[0].outcome();
    assert!(matches!(outcome, Outcome::Refused(Refusal::NotReady(_))), "{outcome:?}");
}
