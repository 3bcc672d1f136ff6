//! Tests of a shard's leader during a move. The test is the mover, and the other shard.

use quorate_protocol::ClusterId;
use quorate_protocol::extension::{Expiry, Record, ValueKind};
use quorate_protocol::response::SessionError;
use quorate_protocol::shard::{
    self, Copied, Location, Map, MoveId, Page, Slots, Stage, State, Step, slot_of,
};

use super::sessions::{open_session, session_error, with_acks, write_in};
use super::steps::{put, steps};
use super::*;
use crate::support::logged::logged;

const MOVER: ClientId = 9;

/// Makes the cluster shard 1 of two. It has all slots, or the lower half.
pub(super) fn join(has_all: bool) -> Step {
    let location = |id| Location::new(ClusterId([id; 16]), vec!["host:1".into()]);
    let mut map = Map::new((1..=if has_all { 1 } else { 2 }).map(location).collect());
    map.locate(2, &location(2));
    Step::Join { shard: 1, map, replaces: false }
}

fn slots(key: &str) -> Slots {
    slot_of(key.as_bytes()).into_iter().collect()
}

fn request(step: Step) -> extension::Operation<'static> {
    extension::Operation::Shard(shard::Request::Step(step))
}

fn state(answer: &Answer) -> State {
    let extension::Outcome::Shard(shard::Answer::Report(report)) = answer.result() else { panic!() };
    report.state.unwrap()
}

pub(super) fn step(world: &mut World, step: Step) -> State {
    state(&world.ask_extension(1, MOVER, request(step)))
}

/// Begins to move the slot of "key", and reads pages until the hold is complete. Returns the step that releases it.
fn hold(world: &mut World) -> Step {
    step(world, join(true));
    let begin = Step::Begin { slots: slots("key"), to: 2, secret: [7; 16], after: 0 };
    let id = step(world, begin).moving.unwrap().id;
    let is_complete = |pages: &u64| {
        let read = extension::Operation::Shard(shard::Request::Read { id, pages: pages - 1 });
        let answer = world.ask_extension(1, MOVER, read);
        matches!(
            answer.result(),
            extension::Outcome::Shard(shard::Answer::Page { stage: Stage::Complete, .. })
        )
    };
    Step::Release { id, pages: (1..1000).find(is_complete).unwrap(), target: Token::default() }
}

/// Takes these slots from shard 2, which has reached this revision.
fn take(world: &mut World, slots: Slots, revision: Index) {
    let (id, secret) = (MoveId { from: 2, number: revision }, [7; 16]);
    step(world, Step::Expect { id, slots, secret });
    let mut seal = [0; 16];
    blake3::Hasher::new().update(&secret).update(&revision.to_le_bytes()).finalize_xof().fill(&mut seal);
    step(world, Step::Take(shard::Ticket { id, revision, seal }));
}

fn pass(world: &mut World, ticks: usize) {
    for _ in 0..ticks {
        world.advance(HEARTBEAT);
        world.settle();
    }
}

#[test]
fn a_hold_ends_by_itself_and_its_writes_keep_their_order() {
    let mut world = World::formed(3, 2);
    let release = hold(&mut world);
    (1..=3).for_each(|id| world.request(1, 2, id, set("key", &id.to_string())));
    world.ask(1, set("other", "does not wait")).receipt();
    assert_eq!(value(&world.ask(1, get(Consistency::Linearizable, "key"))).1, None);
    pass(&mut world, 11);
    let answers = world.answers(1);
    assert_eq!(answers.iter().map(Answer::id).collect::<Vec<_>>(), [1, 2, 3]);
    assert!(answers.is_sorted_by_key(|answer| answer.receipt().index));
    assert_eq!(step(&mut world, release).moving.unwrap().ticket, None, "the target lacks these writes");
    let found = value(&world.ask(1, get(Consistency::Linearizable, "key"))).1;
    assert_eq!(found, Some((answers[2].receipt().index, "3".into())));
}

/// Copies 20 keys that fill a page each. After each page outside a hold, `changes` of them are written. Returns
/// whether the copy became complete, and the most pages of one hold.
fn copy_busy_keys(slots: Slots, changes: usize, ticks_per_page: usize) -> (bool, u64) {
    let (mut world, mut keys) = (World::formed(1, 1), (0..20).cycle().map(|at| format!("{{key}}{at:02}")));
    let mut write = |world: &mut World, count| {
        keys.by_ref().take(count).for_each(|key| _ = world.ask(1, set(&key, &"v".repeat(256))).receipt());
    };
    step(&mut world, join(true));
    let id = step(&mut world, Step::Begin { slots, to: 2, secret: [7; 16], after: 0 }).moving.unwrap().id;
    write(&mut world, 20);
    let (mut held, mut held_max) = (0, 0);
    for pages in 0..1000 {
        let read = extension::Operation::Shard(shard::Request::Read { id, pages });
        let answer = world.ask_extension(1, MOVER, read);
        let extension::Outcome::Shard(shard::Answer::Page { stage, .. }) = answer.result() else {
            return (false, held_max);
        };
        held = if world.machine(1).node.store().copy_progress().unwrap().is_held { held + 1 } else { 0 };
        held_max = held_max.max(held);
        if stage == Stage::Complete {
            return (true, held_max);
        }
        write(&mut world, if held == 0 { changes } else { 0 });
        pass(&mut world, ticks_per_page);
    }
    panic!("the copy does not end")
}

#[test]
fn short_holds_let_a_copy_catch_up_with_faster_writes() {
    assert_eq!(copy_busy_keys(Slots::all(), 3, 0), (true, 4));
}

#[test]
fn a_hold_has_only_one_page_if_pages_are_slow() {
    assert_eq!(copy_busy_keys(Slots::all(), 1, 1), (true, 1));
}

#[test]
fn a_copy_that_cannot_catch_up_is_given_up_unless_no_move_is_smaller() {
    assert_eq!(copy_busy_keys(Slots::all(), 20, 0), (false, 4));
    assert_eq!(copy_busy_keys(slots("key"), 20, 0), (true, 20));
}

#[test]
fn a_write_that_waits_for_a_release_is_sent_on_and_its_session_remembers_that() {
    let mut world = World::formed(3, 2);
    let session = open_session(&mut world, 1);
    let release = hold(&mut world);
    world.request(1, 2, 1, write_in(session, 1, "late"));
    world.request_extension(1, MOVER, request(release));
    world.settle();
    let answers = world.answers(1);
    assert!(state(&answers[0]).moving.unwrap().ticket.is_some() && answers[1].refusal().is_moved());
    assert!(world.ask_without_rest(1, write_in(session, 1, "late")).refusal().is_moved());
}

#[test]
fn a_write_that_was_sent_on_is_not_appended_again_for_the_copies_that_it_asks_for() {
    let mut world = World::formed(3, 2);
    let session = open_session(&mut world, 1);
    let release = hold(&mut world);
    step(&mut world, release);
    world.isolate(3);
    let write = || with_acks(Acks::All, write_in(session, 1, "late"));
    assert!(world.ask(1, write()).refusal().is_moved());
    assert!(world.ask_without_rest(1, write()).refusal().is_moved());
}

#[test]
fn a_full_source_releases_its_slots_and_says_that_they_have_moved() {
    let mut world = bounds::with_memory(3, 2, 100 << 10);
    let session = open_session(&mut world, 1);
    bounds::fill(&mut world);
    let large = "v".repeat(2048);
    assert_eq!(world.ask(1, write_in(session, 1, &large)).refusal(), Obstacle::MemoryFull.into());
    let release = hold(&mut world);
    assert!(step(&mut world, release).moving.unwrap().ticket.is_some());
    let new_session = open_session(&mut world, 1);
    for write in [set("key", &large), write_in(session, 2, &large), write_in(new_session, 1, &large)] {
        let refusal = world.ask(1, write).refusal();
        assert!(refusal.is_moved(), "{refusal}");
    }
}

#[test]
fn the_due_keys_of_a_move_without_a_mover_do_not_keep_others_from_expiring() {
    let mut world = World::formed(1, 1);
    step(&mut world, join(false));
    let id = MoveId { from: 2, number: 1 };
    step(&mut world, Step::Expect { id, slots: slots("a"), secret: [7; 16] });
    // One tick examines fewer keys.
    let (mut page, hidden) = (Page { id, number: 0, bytes: Vec::new() }, 20_000);
    let record = Some(Record { revision: 1, kind: ValueKind::STRING, deadline: Some(1), value: b"" });
    (0..hidden).for_each(|at| page.push(&Copied { key: format!("{{a}}{at}").as_bytes(), record }));
    step(&mut world, Step::Load(page));
    world.ask_extension(1, 1, steps([put(b"b", Expiry::After(1000))])).result();
    assert_eq!(world.machine(1).node.store().expiring_keys(), hidden + 1);
    world.machine(1).effects.wall_clock += 1001;
    pass(&mut world, 4);
    let store = world.machine(1).node.store();
    assert!(store.get(b"b").is_none() && store.expiring_keys() == hidden);
}

#[test]
fn the_line_of_a_slow_write_has_its_times_after_a_move_has_raised_the_revisions() {
    let mut world = World::formed(3, 2);
    step(&mut world, join(false));
    let revision = 1_000_000;
    take(&mut world, slots("a"), revision);
    assert!(world.ask(1, set("a", "1")).receipt().index > revision);

    world.machine(1).effects.calls = Some(Calls::new(Duration::from_millis(10)));
    world.request(1, 1, 1, set("a", "2"));
    world.request(1, 2, 1, with_acks(Acks::All, set("a", "3")));
    world.request_extension(1, 3, steps([put(b"a", Expiry::Never)]));
    let lines = logged(|| pass(&mut world, 1));
    let line = "slow write: answered after 50 ms; on this node's disk: after 50 ms; committed: after 50 ms";
    assert_eq!(lines.matches(line).count(), 3, "{lines}");
}

#[test]
#[ignore = "slow: a shard forgets revisions only after a thousand moves"]
fn a_repeated_write_gets_its_first_receipt_until_the_shard_has_forgotten_its_revision() {
    let mut world = World::formed(1, 1);
    let owned = step(&mut world, join(false)).owned;
    take(&mut world, slots("key"), 1000);
    let session = open_session(&mut world, 1);
    let write = || write_in(session, 1, "once");
    let first = world.ask(1, write()).receipt().index;

    let foreign = Slots::all().without(&owned).without(&slots("key"));
    for (slot, moves) in foreign.iter().zip(1..=1024) {
        assert_eq!(world.ask(1, write()).receipt().index, first, "before move {moves}");
        take(&mut world, [slot].into_iter().collect(), 1000 * (moves + 1));
    }
    assert_eq!(session_error(&world.ask(1, write())), SessionError::SequencePassed);
}
