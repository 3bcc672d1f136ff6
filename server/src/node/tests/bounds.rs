//! Tests of two limits: the store's memory, and the log that is kept for followers.

use quorate_protocol::extension::{Action, Expiry};
use quorate_protocol::request::Expected;
use quorate_protocol::response::Obstacle;
use quorate_protocol::user::{Right, key_of};

use super::disks::{take_checkpoint, write_some};
use super::steps::{step, steps, written};
use super::users::{ROOT, ask, connect, record, token};
use super::*;

const FULL: Refusal = Refusal::Blocked(Obstacle::MemoryFull);

/// A cluster whose stores may take `bytes` of memory.
pub(super) fn with_memory(m: u8, n: u8, bytes: u64) -> World {
    World::with(m, n, |settings| settings.memory_bytes_max = bytes).form()
}

/// Writes values of 1 KiB until a write is refused. Returns the number of accepted writes.
pub(super) fn fill(world: &mut World) -> usize {
    for count in 0..10_000 {
        let answer = world.ask(1, set(&format!("key {count}"), &"v".repeat(1024)));
        if matches!(answer.outcome(), Outcome::Refused(_)) {
            assert_eq!(answer.refusal(), FULL);
            return count;
        }
    }
    panic!("the store is never full");
}

fn delete(key: &str) -> Operation<'_> {
    write(Mutation::Delete { key: key.as_bytes() })
}

#[test]
fn at_the_limit_of_memory_sets_are_refused_and_everything_else_goes_on() {
    let mut world = with_memory(3, 2, 100 << 10);
    let taken = fill(&mut world);
    assert!((50..100).contains(&taken), "{taken} keys of 1 KiB in 100 KiB");
    let last = world.machine(1).node.replica().unwrap().last();

    let (key, value) = (b"key 0", &[7; 2000]);
    let cas = Mutation::CompareAndSet { key, expected: Expected::Absent, value };
    let batch = Write::Batch(vec![Mutation::Delete { key: b"key 1" }, Mutation::Set { key, value }]);
    let batch = Operation::Write { options: WriteOptions::default(), write: batch };
    for refused in [set("key 0", &"v".repeat(2000)), write(cas), batch] {
        assert_eq!(world.ask(1, refused).refusal(), FULL);
    }
    assert_eq!(world.machine(1).node.replica().unwrap().last(), last, "nothing was appended");
    let answer = world.ask(1, get(Consistency::Linearizable, "key 0"));
    assert!(matches!(answer.outcome(), Outcome::Value { value: Some(_), .. }));

    for key in 0..5 {
        world.ask(1, delete(&format!("key {key}"))).receipt();
    }
    world.ask(1, set("key 0", "there is room again")).receipt();
}

#[test]
fn at_the_limit_of_memory_sessions_are_opened_and_their_deletes_taken_up_to_a_bound_beyond_it() {
    let mut world = with_memory(1, 1, 100 << 10);
    fill(&mut world);
    let session = world.ask(1, Operation::OpenSession).receipt().index;
    let mut write = |sequence, mutation| {
        let session = Some(SessionSequence { session, sequence, lowest_open: 1 });
        let options = WriteOptions { session, ..WriteOptions::default() };
        world.ask(1, Operation::Write { options, write: Write::One(mutation) })
    };
    let absent = Mutation::Delete { key: b"absent" };
    write(1, absent).receipt();
    assert_eq!(write(2, Mutation::Set { key: b"new", value: &[7; 2000] }).refusal(), FULL);
    let taken =
        (3..10_000).take_while(|sequence| !matches!(write(*sequence, absent).outcome(), Outcome::Refused(_)));
    let taken = taken.count();
    assert!((10..1000).contains(&taken), "{taken} results take room");
    let memory = world.machine(1).node.store().memory_bytes();
    assert!(memory <= (100 << 10) * 9 / 8, "{memory}: a follower goes on");
}

#[test]
fn at_the_limit_of_memory_deletes_are_taken_however_many_sessions_are_opened() {
    let mut world = with_memory(3, 2, 100 << 10);
    fill(&mut world);
    let sessions: Vec<Index> = (0..300).map(|_| super::sessions::open_session(&mut world, 1)).collect();
    let memory = world.machine(2).node.store().memory_bytes();
    assert!(memory > (100 << 10) * 9 / 8, "{memory}: the sessions take the store far beyond its limit");
    world.ask(1, delete("key 0")).receipt();
    let session = Some(SessionSequence { session: sessions[0], sequence: 1, lowest_open: 1 });
    let options = WriteOptions { session, ..WriteOptions::default() };
    let write = Write::One(Mutation::Delete { key: b"key 1" });
    world.ask(1, Operation::Write { options, write }).receipt();
    assert_eq!(world.status(2).status().obstacle, None);
}

#[test]
fn at_the_limit_of_memory_a_value_is_replaced_by_one_that_is_not_larger() {
    let mut world = with_memory(3, 2, 100 << 10);
    fill(&mut world);
    for bytes in [1024, 1023, 900] {
        world.ask(1, set("key 0", &"w".repeat(bytes))).receipt();
    }
    assert_eq!(world.ask(1, set("key 1", &"w".repeat(2000))).refusal(), FULL);
}

#[test]
fn the_room_of_a_deleted_key_is_kept_for_a_write_that_was_taken_as_its_replacement() {
    let (mut world, value) = (with_memory(1, 1, 100 << 10), "v".repeat(60 << 10));
    world.ask(1, set("a", &value)).receipt();
    world.request(1, 1, 1, delete("a"));
    world.request(1, 1, 2, set("a", &value));
    let replacement = world.machine(1).commands.pop_back().unwrap();
    world.settle();
    assert_eq!(world.answers(1).len(), 1);
    assert!(matches!(world.ask_without_rest(1, set("b", &value)).refusal(), Refusal::NotReady(_)));
    world.machine(1).commands.push_back(replacement);
    world.only_answer(1).receipt();
    assert_eq!(world.ask(1, set("b", &value)).refusal(), FULL);
}

#[test]
fn a_status_tells_the_memory_that_is_taken_its_limit_and_that_it_is_reached() {
    let mut world = with_memory(1, 1, 100 << 10);
    let told = |world: &mut World| {
        let answer = world.status(1);
        let status = answer.status();
        assert_eq!(status.memory_bytes_max, 100 << 10);
        (status.memory_bytes, status.obstacle)
    };
    assert_eq!(told(&mut world), (0, None));
    fill(&mut world);
    for count in 0.. {
        let key = format!("small {count}");
        if matches!(world.ask(1, set(&key, "")).outcome(), Outcome::Refused(_)) {
            break;
        }
    }
    let (bytes, obstacle) = told(&mut world);
    assert!((80 << 10..=100 << 10).contains(&bytes), "{bytes}");
    assert_eq!(obstacle, Some(Obstacle::MemoryFull));
    world.ask(1, delete("key 0")).receipt();
    assert_eq!(told(&mut world).1, None);
}

#[test]
fn what_is_appended_and_not_applied_counts_as_well() {
    let mut world = with_memory(3, 2, 100 << 10);
    for id in 0..200 {
        world.request(1, 1, id, set(&format!("key {id}"), &"v".repeat(1024)));
    }
    assert_eq!(world.machine(1).node.store().keys(), 0, "nothing is applied");
    let refused =
        world.answers(1).iter().filter(|answer| matches!(answer.refusal(), Refusal::NotReady(_))).count();
    assert!((100..150).contains(&refused), "{refused} of 200 refused");
    world.settle();
    world.advance(HEARTBEAT);
    world.settle();
    assert_eq!(world.answers(1).len(), 200 - refused);
    for id in world.ids() {
        let store = world.machine(id).node.store();
        assert_eq!(store.keys() as usize, 200 - refused);
        assert!(store.memory_bytes() <= 100 << 10);
    }
    world.ask(1, delete("key 0")).receipt();
    world.ask(1, set("key 0", "what was under way does not count any more")).receipt();
}

#[test]
fn what_an_earlier_leader_has_appended_counts_as_well() {
    let small = |settings: &mut NodeSettings| settings.memory_bytes_max = 100 << 10;
    let mut world = World::led(3, 2, Leadership::Elected, small).form();
    let old = world.wait_for_leader();
    let value = "v".repeat(1024);
    for id in 0..200 {
        world.request(old, 1, id, set(&format!("old {id}"), &value));
    }
    let others: Vec<u8> = world.ids().filter(|id| *id != old).collect();
    for id in &others {
        world.deliver(*id);
        world.work_log(*id);
    }
    world.isolate(old); // It never learns that the others hold its writes.
    let new = (0..200).find_map(|_| {
        world.advance(HEARTBEAT);
        others.iter().for_each(|id| world.deliver(*id));
        others.iter().copied().find(|id| world.machine(*id).node.replica().unwrap().is_leader())
    });
    let new = new.expect("a new leader");
    for _ in 0..2 {
        others.iter().for_each(|id| world.deliver(*id)); // The new leader finds out who is reachable.
    }
    assert_eq!(world.machine(new).node.store().keys(), 0, "nothing is applied");
    for id in 0..200 {
        world.request(new, 1, id, set(&format!("new {id}"), &value));
    }
    assert_eq!(
        world.answers(new).iter().filter(|answer| matches!(answer.refusal(), Refusal::NotReady(_))).count(),
        200
    );
    world.settle();
    assert!(world.machine(new).node.store().keys() > 50, "the writes of the earlier leader are applied");
    world.ask(new, delete("old 0")).receipt();
}

#[test]
fn writes_that_came_to_nothing_do_not_count_for_ever() {
    let mut world = with_memory(1, 1, 100 << 10);
    for _ in 0..500 {
        let cas = Mutation::CompareAndSet { key: b"a", expected: Expected::Revision(9), value: &[7; 1024] };
        let answer = world.ask(1, write(cas));
        let Outcome::Written { result: WriteResult::ConditionFailed { .. }, .. } = answer.outcome() else {
            panic!("{:?}", answer.outcome())
        };
        world.ask(1, set("b", &"v".repeat(1024))).receipt();
    }
}

#[test]
fn a_follower_with_a_lower_limit_refuses_entries_and_the_others_go_on() {
    let mut world = World::formed(3, 2);
    world.settings.memory_bytes_max = 10 << 10;
    world.restart(3);
    world.meet_all();
    world.settle();
    for count in 0..30 {
        world.ask(1, set(&format!("key {count}"), &"v".repeat(1024))).receipt();
    }
    let held = world.machine(3).node.store().memory_bytes();
    assert!((10 << 10..14 << 10).contains(&held), "it takes what is somewhat beyond its limit: {held}");
    assert_eq!(world.status(3).status().obstacle, Some(Obstacle::MemoryFull));
    let answer = world.status(1);
    let follower = answer.status().followers[1];
    assert_eq!((follower.node, follower.reachable), (node_id(3), false));
    assert_eq!((follower.obstacle, follower.checkpoint), (Some(Obstacle::MemoryFull), None));
    world.isolate(2);
    assert_eq!(world.ask(1, set("a", "1")).refusal(), Refusal::NoQuorum { have: 1, need: 2 });

    world.settings.memory_bytes_max = 100 << 10;
    world.restart(3);
    world.meet_all();
    for _ in 0..3 {
        world.advance(HEARTBEAT);
        world.settle();
    }
    assert_eq!(world.machine(3).node.store().keys(), 30);
    assert_eq!(world.status(1).status().followers[1].obstacle, None);
}

#[test]
fn followers_with_room_for_keys_that_were_deleted_take_all_that_a_restarted_leader_takes() {
    let mut world = World::with(3, 2, |settings| {
        settings.memory_bytes_max = 70 << 10;
        settings.checkpoint_interval_bytes = 60_000;
    })
    .form();
    // The store's hash table doubles its size for the last of these keys. It does not shrink when they are
    // deleted.
    let keys: Vec<_> = (0..1800_u16).map(u16::to_be_bytes).collect();
    let sets = keys.iter().map(|key| Mutation::Set { key, value: b"" });
    let deletes = keys[200..].iter().map(|key| Mutation::Delete { key });
    for batch in sets.chain(deletes).collect::<Vec<_>>().chunks(100) {
        let write = Write::Batch(batch.to_vec());
        world.ask(1, Operation::Write { options: WriteOptions::default(), write }).receipt();
    }
    while world.machine(1).checkpoints.is_empty() {
        write_some(&mut world, 1);
    }
    for id in world.ids() {
        let header = world.machine(id).checkpoints.remove(0);
        take_checkpoint(&mut world, id, &header);
    }
    world.restart(1);
    world.meet_all();
    world.settle();
    let [leader, follower] = [1, 2].map(|id| world.machine(id).node.store().memory_bytes());
    assert!(follower > leader + (10 << 10), "{leader} and {follower}");
    fill(&mut world);
    world.ask(1, delete("key 0")).receipt();
}

/// A cluster with a checkpoint about every 20,000 bytes of entries, which keeps `bytes` of log for followers.
pub(super) fn retaining(bytes: u64) -> World {
    World::with(3, 2, |settings| {
        settings.checkpoint_interval_bytes = 20_000;
        settings.tail_bytes_max = 0;
        settings.log_retention_bytes = bytes;
    })
    .form()
}

/// Writes until the leader has taken `count` checkpoints. Returns their indexes.
pub(super) fn write_checkpoints(world: &mut World, count: usize) -> Vec<Index> {
    write_checkpoints_with(world, count, &"v".repeat(1000))
}

/// Like [`write_checkpoints`]. A large value fills a long interval with few writes.
pub(super) fn write_checkpoints_with(world: &mut World, count: usize, value: &str) -> Vec<Index> {
    let mut indexes = Vec::new();
    while indexes.len() < count {
        while world.machine(1).checkpoints.is_empty() {
            world.ask(1, set("key", value));
        }
        let header = world.machine(1).checkpoints.remove(0);
        take_checkpoint(world, 1, &header);
        world.settle();
        indexes.push(header.index);
    }
    indexes
}

pub(super) fn log_first(world: &mut World) -> Index {
    world.status(1).status().log_first
}

#[test]
fn log_is_kept_for_an_absent_follower_up_to_the_setting_and_always_what_the_checkpoints_need() {
    let retention = 16 * SEGMENT_BYTES_MIN;
    let mut world = retaining(retention);
    world.isolate(3);
    let mut previous = 0;
    let mut waited = 0;
    for _ in 0..10 {
        let newest = write_checkpoints(&mut world, 1)[0];
        let first = log_first(&mut world);
        let held = world.status(1).status().log_bytes_held;
        assert!(first <= previous + 1, "{first}, but the older checkpoint ends at {previous}");
        assert!(held <= retention, "{held} bytes");
        match first {
            1 => waited += 1, // The whole log is kept.
            _ => assert_eq!(held, 0, "nothing is kept for one that needs a checkpoint"),
        }
        previous = newest;
    }
    assert!((2..10).contains(&waited), "it is dropped in the end, but not at once: {waited}");
}

#[test]
fn by_default_an_absent_follower_is_left_to_a_checkpoint_once_its_log_is_twice_as_large() {
    let value = "v".repeat(40_000);
    let default = NodeSettings::new(Default::default()).log_retention_bytes;
    // Each checkpoint follows about as much log as it has data.
    for (retention, checkpoints_missed, is_kept) in
        [(default, 2, true), (default, 4, false), (4 << 30, 4, true)]
    {
        let mut world = retaining(retention);
        (0..10).for_each(|number| drop(world.ask(1, set(&format!("key {number}"), &value))));
        write_checkpoints_with(&mut world, 3, &value);
        (0..6).for_each(|_| drop(world.ask(1, set("key", &value))));
        let held = world.status(3).status().last;
        world.isolate(3);
        write_checkpoints_with(&mut world, checkpoints_missed, &value);
        assert_eq!(log_first(&mut world) <= held + 1, is_kept, "{retention}, {checkpoints_missed}");
    }
}

#[test]
fn the_log_and_a_checkpoint_from_before_a_delete_of_all_keys_outlast_it() {
    let mut world = World::with(1, 1, |settings| settings.checkpoint_interval_bytes = 2_000).form();
    let keys: Vec<_> = (0..200).map(|number| format!("{number:0200}")).collect();
    let write = |world: &mut World, operation| {
        let index = world.ask(1, operation).receipt().index;
        if let Some(header) = world.machine(1).checkpoints.pop() {
            take_checkpoint(world, 1, &header);
        }
        index
    };
    keys.iter().for_each(|key| _ = write(&mut world, set(key, "")));
    let first_delete = keys.iter().map(|key| write(&mut world, delete(key))).min().unwrap();
    world.advance(HEARTBEAT);
    world.settle();
    let oldest = crate::storage::checkpoint::list(&world.disk(1), Path::new(CHECKPOINTS)).unwrap()[0];
    assert!(oldest < first_delete && log_first(&mut world) <= oldest + 1, "{oldest}, {first_delete}");
}

#[test]
fn a_follower_that_is_back_in_time_is_fed_from_the_log() {
    let mut world = retaining(1 << 20);
    world.isolate(3);
    write_checkpoints(&mut world, 3);
    assert_eq!(log_first(&mut world), 1);
    assert!(world.status(1).status().log_bytes_held > 0);
    world.meet_all();
    for _ in 0..3 {
        world.settle();
        world.advance(HEARTBEAT);
        assert_eq!(world.status(1).status().followers[1].checkpoint, None);
    }
    assert!(world.status(1).status().followers[1].reachable);
    assert!(log_first(&mut world) > 1);
}

#[test]
fn a_node_that_has_stopped_leaves_its_keys_to_be_dropped_elsewhere_and_answers_nobody_without_them() {
    let mut world = World::formed(1, 1);
    world.ask(1, set("a", "1")).receipt();
    world.ask(1, set("b", "2")).receipt();
    let Process { node, effects, .. } = &mut world.machine(1).process;
    node.discard_store(effects);
    assert!(effects.take().iter().any(|effect| matches!(effect, Effect::Discard { keys: 2 })));
    assert_eq!(world.ask(1, get(Consistency::Local, "a")).refusal(), Refusal::Stopping);
}

#[test]
fn at_the_limit_of_memory_counters_count_on_and_users_change_within_a_bound() {
    let mut world = with_memory(1, 1, 100 << 10);
    let add = |key, amount| steps([step(key, Action::Add { amount, expiry: Expiry::Never })]);
    world.ask_extension(1, 1, add(b"hits", 1)).result();
    fill(&mut world);
    (0..100).for_each(|key| _ = world.ask(1, set(&key.to_string(), "")));
    assert_eq!(world.ask_extension(1, 1, add(b"new", 1)).refusal(), FULL);
    world.ask_extension(1, 1, add(b"hits", 1 << 60)).result();

    connect(&mut world, 1, ROOT, &token("u0"));
    let version = Mutation::Set { key: quorate_protocol::shard::USERS_VERSION_KEY, value: &[0; 8] };
    ask(&mut world, 1, ROOT, write(version)).receipt();
    let is_added = |number: &u32| {
        let name = format!("u{number}");
        let (key, value) = (
            &key_of(&name),
            &record(&name, &[Right::Administer, Right::Write(Vec::new()), Right::Read(Vec::new())])
                .to_value(),
        );
        ask(&mut world, 1, ROOT, write(Mutation::Set { key, value })).outcome() != Outcome::Refused(FULL)
    };
    assert!((10..200).contains(&(0..200).take_while(is_added).count()));
    let counted = written(&world.ask_extension(1, ROOT, add(b"hits", 1)));
    assert_eq!(counted, extension::WriteResult::Counted((1 << 60) + 2));
}
