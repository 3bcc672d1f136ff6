//! Tests of writes that are made of steps: when a leader takes them, and from whom.

use quorate_protocol::extension::{Action, Condition, Expiry, Keys, Step, ValueKind, WriteResult};
use quorate_protocol::limits;
use quorate_protocol::response::Obstacle;
use quorate_protocol::user::{Right, key_of};

use super::users::{APP, ROOT, refused};
use super::*;

pub(super) fn steps<'a>(steps: impl IntoIterator<Item = Step<'a>>) -> extension::Operation<'a> {
    let write = extension::Write::Steps(steps.into_iter().collect());
    extension::Operation::Write { options: WriteOptions::default(), write }
}

pub(super) fn put(key: &[u8], expiry: Expiry) -> Step<'_> {
    step(key, Action::Put { value: b"v", kind: ValueKind::STRING, expiry })
}

pub(super) fn step<'a>(key: &'a [u8], action: Action<'a>) -> Step<'a> {
    Step { key, condition: None, action }
}

fn add(key: &[u8]) -> Step<'_> {
    step(key, Action::Add { amount: 1, expiry: Expiry::Never })
}

fn check(key: &[u8]) -> Step<'_> {
    Step { key, condition: Some(Condition::Absent), action: Action::Check }
}

pub(super) fn written(answer: &Answer) -> WriteResult {
    let extension::Outcome::Written { result, .. } = answer.result() else { panic!("{:?}", answer.result()) };
    result
}

#[test]
fn the_first_steps_need_no_member_that_is_down() {
    let mut world = World::formed(3, 2);
    world.ids().for_each(|id| world.restart(id));
    world.meet(1, 2).and(world.meet(2, 1)).unwrap();
    world.advance(HEARTBEAT);
    world.settle();
    assert_eq!(written(&world.ask_extension(1, 1, steps([add(b"n")]))), WriteResult::Counted(1));
}

#[test]
fn a_write_of_an_older_client_is_recognised_although_its_second_entry_has_a_time() {
    let mut world = World::formed(3, 2);
    let session = sessions::open_session(&mut world, 1);
    let write = || sessions::write_in(session, 1, "once");
    world.isolate(3);
    let first = world.ask(1, write()).receipt().index;
    world.ask_extension(1, 2, steps([add(b"n")])).result();
    world.request(1, 1, 2, sessions::with_acks(Acks::All, write()));
    world.meet_all();
    assert_eq!((world.only_answer(1).receipt().index, world.status(1).status().last), (first, first + 2));
}

#[test]
fn a_failed_condition_tells_the_value_unless_it_is_large() {
    let mut world = World::formed(1, 1);
    for (bytes, is_told) in [(limits::FOUND_BYTES_MAX, true), (limits::FOUND_BYTES_MAX + 1, false)] {
        let value = "v".repeat(bytes);
        let revision = Some(world.ask(1, set("k", &value)).receipt().index);
        let answer = world.ask_extension(1, 1, steps([check(b"other"), check(b"k")]));
        let extension::Outcome::Written { result, found, .. } = answer.result() else { panic!() };
        assert_eq!(result, WriteResult::ConditionFailed { step: 1, revision });
        assert_eq!(found, is_told.then_some(value.as_bytes()));
    }
}

#[test]
fn absurd_steps_and_reads_are_refused_with_their_reason_and_take_no_entry() {
    let mut world = World::formed(1, 1);
    world.ask(1, set("large", &"v".repeat(limits::VALUE_BYTES_MAX)));
    let read = |keys| extension::Operation::GetMany {
        consistency: Consistency::Local,
        keys: Keys(keys),
        values: true,
    };
    for (operation, reason) in [
        (steps([put(b"k", Expiry::After(0))]), "from 1 ms to 100 years"),
        (steps([step(b"k", Action::Retime(Expiry::After(u64::MAX)))]), "from 1 ms to 100 years"),
        (steps([put(b"k", Expiry::At(limits::DEADLINE_MAX + 1))]), "1970 to 9999"),
        (steps([add(b"a"), add(b"b")]), "send it alone"),
        (steps([]), "at least one"),
        (read(vec![b""]), "at least one byte"),
        (read(vec![b"large"; 4]), "read fewer keys"),
    ] {
        let why = refused(&world.ask_extension(1, 1, operation));
        assert!(why.contains(reason), "{why}");
    }
    assert_eq!(world.machine(1).node.replica().unwrap().last(), 2);
}

#[test]
fn conditions_and_increments_need_the_right_to_read_and_every_write_a_right_to_write() {
    let mut world = users::with_users(1, 1);
    let ask = |world: &mut World, operation| world.ask_extension(1, APP, operation);
    assert!(refused(&ask(&mut world, steps([check(b"a/1")]))).contains("may not write any key"));
    users::set_users(&mut world, ROOT, &[("app", &[users::read("a/"), Right::Write("w/".into())])]).receipt();
    let renew = |key| step(key, Action::Retime(Expiry::After(5)));
    let read = extension::Operation::GetMany {
        consistency: Consistency::Local,
        keys: Keys(vec![b"a/1", b"w/1"]),
        values: false,
    };
    for (operation, missing) in [
        (steps([add(b"w/1")]), "--read w/"),
        (steps([add(b"a/1")]), "--write a/"),
        (steps([check(b"w/1")]), "--read w/"),
        (steps([renew(b"a/1")]), "--write a/"),
        (read, "--read w/"),
    ] {
        let why = refused(&ask(&mut world, operation));
        assert!(why.contains(missing), "{why}");
    }
    let allowed = steps([check(b"a/1"), put(b"w/1", Expiry::Never), renew(b"w/1")]);
    assert_eq!(written(&ask(&mut world, allowed)), WriteResult::Applied { existed: 1 });
}

#[test]
fn a_user_cannot_expire_and_is_still_changed_once_entries_have_a_time() {
    let mut world = users::with_users(1, 1);
    let root = key_of("root");
    for step in [step(&root, Action::Retime(Expiry::After(5))), put(&root, Expiry::At(5)), add(&root)] {
        assert!(refused(&world.ask_extension(1, ROOT, steps([step]))).contains("cannot expire"));
    }
    world.ask_extension(1, ROOT, steps([add(b"n")])).result();
    users::set_users(&mut world, ROOT, &[("app", &[])]).receipt();
    refused(&users::ask(&mut world, 1, APP, get(Consistency::Local, "a/1")));
}

#[test]
fn at_the_limit_of_memory_a_lock_is_renewed_and_released_and_keys_expire() {
    let mut world = bounds::with_memory(3, 2, 100_000);
    world
        .ask_extension(1, 1, steps([put(b"lock", Expiry::After(1000)), put(b"k", Expiry::After(500))]))
        .result();
    bounds::fill(&mut world);
    for count in 0.. {
        if matches!(world.ask(1, set(&count.to_string(), "")).outcome(), Outcome::Refused(_)) {
            break;
        }
    }
    let renew = Action::Retime(Expiry::After(5000));
    for step in [add(b"new"), put(b"new", Expiry::After(5)), step(b"key 0", renew)] {
        assert_eq!(world.ask_extension(1, 1, steps([step])).refusal(), Obstacle::MemoryFull.into());
    }
    for action in [renew, Action::Delete] {
        let step = Step { key: b"lock", condition: Some(Condition::Value(b"v")), action };
        assert_eq!(written(&world.ask_extension(1, 1, steps([step]))), WriteResult::Applied { existed: 1 });
    }
    world.machine(1).effects.wall_clock += 501;
    assert_eq!(value(&world.ask(1, get(Consistency::Linearizable, "k"))).1, None);
}

#[test]
fn a_write_that_renews_more_than_watches_can_be_told_is_refused() {
    let mut world = World::formed(1, 1);
    let keys = ["a", "b", "c"];
    keys.iter().for_each(|key| _ = world.ask(1, set(key, &"v".repeat(limits::VALUE_BYTES_MAX))).receipt());
    let renew = keys.map(|key| step(key.as_bytes(), Action::Retime(Expiry::After(5000))));
    let why = refused(&world.ask_extension(1, 1, steps(renew)));
    assert!(why.contains("change fewer at once"), "{why}");
    let answer = world.ask_extension(1, 1, steps(renew.into_iter().take(2)));
    assert_eq!(written(&answer), WriteResult::Applied { existed: 2 });
    assert_eq!(world.machine(1).node.store().history().oldest(), 0);
}
