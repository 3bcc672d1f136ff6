//! Tests of keys that expire: who removes them, and what reads see (R32).

use quorate_protocol::extension::{Action, Expiry, Keys, Timestamp, ValueKind};

use super::steps::{put, step, steps};
use super::transfers::catch_up;
use super::*;
use crate::support::mutant::{Mutant, finds};

const HOUR: Timestamp = 3_600_000;

/// Lets time pass, without a tick.
fn skip(world: &mut World, ms: Timestamp) {
    world.now += Duration::from_millis(ms);
    world.ids().for_each(|id| jump(world, id, ms));
}

/// Moves a node's wall clock forward, without a tick. Among several nodes, it is believed for up to a second (R40).
pub(super) fn jump(world: &mut World, node: u8, by: Timestamp) {
    world.machine(node).effects.wall_clock += by;
}

pub(super) fn set_expiring(world: &mut World, node: u8, keys: &[impl AsRef<[u8]>]) {
    let write = steps(keys.iter().map(|key| put(key.as_ref(), Expiry::After(500))));
    world.ask_extension(node, 1, write).result();
}

fn keys(world: &mut World) -> Vec<u64> {
    world.ids().map(|id| world.machine(id).node.store().keys()).collect()
}

#[test]
fn only_the_clock_of_the_leader_lets_a_key_expire() {
    let mut world = World::formed(3, 2);
    jump(&mut world, 2, HOUR);
    world.ask_extension(1, 1, steps([put(b"k", Expiry::After(HOUR / 2))])).result();
    catch_up(&mut world);
    assert_eq!(keys(&mut world), [1, 1, 1]);
    assert!(value(&world.ask(2, get(Consistency::Local, "k"))).1.is_some());
    let expiries = [1, 2].map(|id| world.machine(id).node.store().get(b"k").unwrap().deadline);
    assert_eq!(expiries[0], expiries[1]);
    skip(&mut world, HOUR / 2);
    catch_up(&mut world);
    assert_eq!(keys(&mut world), [0, 0, 0]);
}

#[test]
fn a_read_that_meets_a_due_key_answers_when_its_removal_is_committed() {
    let (mut world, leader) = World::elected(3, 2);
    set_expiring(&mut world, leader, &["k"]);
    jump(&mut world, leader, 501);
    let last = world.machine(leader).node.replica().unwrap().last();
    world.request(leader, 1, 1, get(Consistency::Linearizable, "k"));
    for _ in 0..3 {
        world.ids().for_each(|id| world.deliver(id)); // The leader is confirmed, but no log is written.
        world.finish(leader);
    }
    assert_eq!(
        (world.answers(leader).len(), world.machine(leader).node.replica().unwrap().last()),
        (0, last + 1)
    );
    world.settle();
    let (token, found) = value(&world.answers(leader)[0]);
    assert_eq!((token.index, found), (last + 1, None));

    world.isolate(leader);
    for _ in 0..100 {
        world.advance(HEARTBEAT);
        world.settle();
    }
    let heir = world.wait_for_leader();
    assert_eq!(value(&world.ask(heir, get(Consistency::Linearizable, "k"))).1, None);
}

#[test]
fn a_read_that_waits_spares_a_key_that_is_written_after_the_clock_has_jumped_back() {
    let mut world = World::formed(3, 2);
    set_expiring(&mut world, 1, &["k"]);
    jump(&mut world, 1, 900);
    world.request(1, 1, 1, get(Consistency::Linearizable, "k"));
    for _ in 0..3 {
        world.ids().for_each(|id| world.deliver(id)); // The removal is appended, but no log is written.
        world.finish(1);
    }
    world.machine(1).effects.wall_clock -= 900;
    world.request_extension(1, 2, steps([put(b"k", Expiry::After(500))]));
    world.work_log(1);
    world.deliver(2);
    world.work_log(2);
    // The leader gets only the last acknowledgement, so it applies both entries in one iteration.
    let inbox = &mut world.machine(1).inbox;
    inbox.drain(..inbox.len() - 1);
    world.deliver(1);
    world.advance(HEARTBEAT);
    world.settle();
    assert_eq!(keys(&mut world), [1, 1, 1]);
}

#[test]
fn without_n_replicas_only_reads_of_due_keys_are_refused() {
    let mut world = World::formed(3, 3);
    set_expiring(&mut world, 1, &["k"]);
    world.ask(1, set("plain", "v"));
    world.isolate(3);
    jump(&mut world, 1, 501);
    assert_eq!(
        world.ask(1, get(Consistency::Linearizable, "k")).refusal(),
        Refusal::NoQuorum { have: 2, need: 3 }
    );
    assert!(value(&world.ask(1, get(Consistency::Linearizable, "plain"))).1.is_some());
}

#[test]
fn reads_that_are_refused_after_their_search_count_towards_the_work_of_an_iteration() {
    let mut world = World::formed(3, 3);
    set_expiring(&mut world, 1, &["k"]);
    world.isolate(3);
    jump(&mut world, 1, 501);
    let (now, range) = (world.now, Range { start: b"", end: RangeEnd::Open });
    for id in 0..100 {
        let operation = Operation::Scan { consistency: Consistency::Linearizable, range, items_max: 10_000 };
        let request = Request { id, deadline_ms: 1000, operation };
        world.machine(1).handle(now, Event::Request { client: 1, request: request.into() });
    }
    world.finish(1);
    assert!(world.machine(1).answers.len() < 50);
    while world.machine(1).node.has_more_to_do() {
        world.finish(1);
    }
    assert_eq!(world.answers(1).len(), 100);
}

#[test]
fn a_scan_passes_more_due_keys_than_one_entry_removes_and_leaves_those_after_its_page() {
    let mut world = World::formed(1, 1);
    let due: Vec<_> = (0..2500).map(|number| format!("a{number}")).chain(["c".into()]).collect();
    set_expiring(&mut world, 1, &due);
    world.ask(1, set("b", "v"));
    jump(&mut world, 1, 501);
    let range = Range { start: b"", end: RangeEnd::Open };
    world.request(1, 1, 1, Operation::Scan { consistency: Consistency::Linearizable, range, items_max: 1 });
    while world.machine(1).answers.is_empty() {
        world.settle();
        assert!(world.machine(1).node.has_more_to_do() || !world.machine(1).answers.is_empty());
        world.finish(1);
    }
    let answers = world.answers(1);
    assert!(
        matches!(answers[0].outcome(), Outcome::Page { items, .. } if items.len() == 1 && items[0].key == b"b")
    );
    assert_eq!(keys(&mut world), [2]);
}

#[test]
fn one_entry_frees_only_a_few_large_values() {
    let (mut world, value) = (World::formed(1, 1), vec![0; 1 << 20]);
    for key in 0..10 {
        let action = Action::Put { value: &value, kind: ValueKind::STRING, expiry: Expiry::After(500) };
        world.ask_extension(1, 1, steps([step(&[b'k', key], action)])).result();
    }
    jump(&mut world, 1, 501);
    for left in [2, 0] {
        world.advance(HEARTBEAT);
        world.settle();
        assert_eq!(keys(&mut world), [left]);
    }
}

#[test]
fn several_keys_are_read_at_one_index_with_their_expiries_and_the_time() {
    let mut world = World::formed(1, 1);
    set_expiring(&mut world, 1, &["due"]);
    jump(&mut world, 1, 300);
    set_expiring(&mut world, 1, &["left"]);
    jump(&mut world, 1, 300);
    let keys = Keys(vec![b"left", b"due", b"absent"]);
    let read = extension::Operation::GetMany { consistency: Consistency::Linearizable, keys, values: false };
    let answer = world.ask_extension(1, 1, read);
    let extension::Outcome::Records { now, records, .. } = answer.result() else { panic!() };
    let left = |record: &Option<extension::Record<'_>>| {
        record.map(|record| (record.deadline.unwrap() - now, record.value.len()))
    };
    assert_eq!(records.iter().map(left).collect::<Vec<_>>(), [Some((200, 0)), None, None]);
}

#[test]
fn the_leader_names_each_due_key_once_and_makes_up_for_the_ticks_that_it_has_waited() {
    let mut world = World::formed(3, 2);
    set_expiring(&mut world, 1, &(0..4096_u16).map(u16::to_be_bytes).collect::<Vec<_>>());
    jump(&mut world, 1, 501);
    let last = |world: &mut World| world.machine(1).node.replica().unwrap().last();
    let before = last(&mut world);
    (0..3).for_each(|_| world.event(1, Event::Tick));
    assert_eq!(last(&mut world), before + 1);
    world.settle();
    assert_eq!(keys(&mut world)[0], 3072);
    world.event(1, Event::Tick);
    world.settle();
    assert_eq!((last(&mut world), keys(&mut world)[0]), (before + 4, 0));
}

#[test]
fn expiries_and_sums_come_back_from_a_checkpoint() {
    let mut world = super::disks::checkpointing(5000);
    let session =
        Some(SessionSequence { session: sessions::open_session(&mut world, 1), sequence: 1, lowest_open: 1 });
    let action = Action::Add { amount: -7, expiry: Expiry::After(HOUR) };
    let write = extension::Write::Steps(vec![extension::Step { key: b"n", condition: None, action }]);
    let add =
        extension::Operation::Write { options: WriteOptions { session, ..WriteOptions::default() }, write };
    let sum = |world: &mut World| steps::written(&world.ask_extension(1, 1, add.clone()));
    assert_eq!(sum(&mut world), extension::WriteResult::Counted(-7));
    super::disks::write_some(&mut world, 7);
    for id in world.ids() {
        let header = world.machine(id).checkpoints.pop().expect("a checkpoint was due");
        super::disks::take_checkpoint(&mut world, id, &header);
        world.restart(id);
        assert!(world.machine(id).node.store().is_extended());
    }
    catch_up(&mut world);
    assert_eq!(sum(&mut world), extension::WriteResult::Counted(-7));
    skip(&mut world, HOUR);
    catch_up(&mut world);
    assert_eq!(value(&world.ask(1, get(Consistency::Linearizable, "n"))).1, None);
}

#[test]
fn known_bugs_of_expiry_are_found() {
    finds(Mutant::AppliedWithOwnClock, only_the_clock_of_the_leader_lets_a_key_expire);
    finds(Mutant::DueKeyShown, a_read_that_meets_a_due_key_answers_when_its_removal_is_committed);
    finds(Mutant::DueKeyOnlyHidden, a_read_that_meets_a_due_key_answers_when_its_removal_is_committed);
    finds(Mutant::ExpiriesNotInCheckpoint, expiries_and_sums_come_back_from_a_checkpoint);
    finds(Mutant::IncrementNotRemembered, expiries_and_sums_come_back_from_a_checkpoint);
}
