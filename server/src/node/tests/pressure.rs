//! Tests of checkpoints in a store that is almost full, and of entries that cost far more than their size.

use quorate_protocol::extension::{Action, Expiry, ValueKind};

use super::disks::take_checkpoint;
use super::steps::{step, steps};
use super::*;

const KEYS: usize = 400;
const VALUE_BYTES: usize = 20_000;
const LIMIT: u64 = 9 << 20;

fn key(number: usize) -> String {
    format!("{number:03}")
}

fn renew(key: &str) -> extension::Operation<'_> {
    steps([step(key.as_bytes(), Action::Retime(Expiry::After(60_000)))])
}

fn overwrite(world: &mut World, number: usize) {
    world.request(1, 1, 1, set(&key(number), &"v".repeat(VALUE_BYTES)));
    world.settle();
}

/// A node that is 87 % full, and has just begun a checkpoint at a fixed rate.
fn checkpointing() -> World {
    let mut world = World::with(1, 1, |settings| {
        settings.memory_bytes_max = LIMIT;
        settings.checkpoint_interval_bytes = (KEYS * VALUE_BYTES) as u64;
        settings.checkpoint_keeps_up = false;
    })
    .form();
    (0..KEYS).for_each(|number| overwrite(&mut world, number));
    assert_eq!((written(&mut world), world.machine(1).checkpoints.len()), (KEYS, 1));
    world
}

/// The number of writes that were answered since the last call. None was refused, and the memory is within its bound.
fn written(world: &mut World) -> usize {
    let store = world.machine(1).node.store();
    assert!(store.memory_bytes() + store.saved_bytes() <= LIMIT + LIMIT / 10);
    world.answers(1).iter().inspect(|answer| _ = answer.receipt()).count()
}

fn blocks_of_an_iteration(world: &mut World) -> usize {
    let before = world.machine(1).blocks.len();
    world.event(1, Event::Checkpoint(CheckpointEvent::WantsBlock));
    world.machine(1).blocks.len() - before
}

fn finish_checkpoint(world: &mut World) -> Vec<Block> {
    let header = world.machine(1).checkpoints.pop().unwrap();
    take_checkpoint(world, 1, &header)
}

#[test]
fn renewals_and_deletes_during_a_checkpoint_take_almost_no_memory_and_do_not_change_it() {
    let mut world = checkpointing();
    for number in (0..KEYS).chain(0..KEYS) {
        world.ask_extension(1, 1, renew(&key(number))).result();
    }
    assert!(world.machine(1).node.store().saved_bytes() < 100 * KEYS as u64);
    for number in 0..KEYS / 2 {
        world.ask(1, write(Mutation::Delete { key: key(2 * number).as_bytes() })).receipt();
    }
    overwrite(&mut world, 1);
    assert_eq!(written(&mut world), 1);
    assert!(world.status(1).status().memory_bytes < LIMIT / 2);
    assert!(finish_checkpoint(&mut world) == finish_checkpoint(&mut checkpointing()));
}

#[test]
fn a_checkpoint_that_is_short_of_memory_hurries_and_is_given_up_before_a_write_is_refused() {
    let mut world = checkpointing();
    assert_eq!(blocks_of_an_iteration(&mut world), 1);
    (380..KEYS).for_each(|number| overwrite(&mut world, number));
    assert!(blocks_of_an_iteration(&mut world) > 10);
    assert_eq!(written(&mut world), 20);
    for number in 100..380 {
        overwrite(&mut world, number);
        assert_eq!(written(&mut world), 1);
    }
    assert_eq!((blocks_of_an_iteration(&mut world), world.machine(1).node.store().saved_bytes()), (0, 0));
    assert!(matches!(world.machine(1).work_checkpoint(), Some(CheckpointEvent::GivenUp)));
}

#[test]
fn the_checkpoint_after_one_that_was_given_up_slows_writes_down_and_succeeds() {
    let mut world = checkpointing();
    (0..200).for_each(|number| overwrite(&mut world, number));
    let given_up = world.machine(1).work_checkpoint().unwrap();
    world.event(1, Event::Checkpoint(given_up));
    while world.machine(1).checkpoints.len() < 2 {
        overwrite(&mut world, 0);
    }
    written(&mut world);
    (300..KEYS).for_each(|number| overwrite(&mut world, number));
    let at_once = written(&mut world);
    assert!(at_once < 80 && !world.machine(1).node.has_more_to_do(), "{at_once}");
    blocks_of_an_iteration(&mut world);
    let meanwhile = written(&mut world);
    assert!(meanwhile > 0, "writes go on before the checkpoint reaches their keys");
    finish_checkpoint(&mut world);
    assert_eq!(at_once + meanwhile + written(&mut world), 100);
}

#[test]
fn overwrites_under_way_keep_no_new_key_out_of_a_store_with_room() {
    let mut world = super::bounds::with_memory(1, 1, 500_000);
    let value = "v".repeat(4000);
    (0..100).for_each(|number| _ = world.ask(1, set(&key(number), &value)).receipt());
    (0..100).for_each(|number| world.request(1, 1, 1, set(&key(number), &value)));
    assert!(world.answers(1).iter().all(|answer| matches!(answer.refusal(), Refusal::NotReady(_))));
    world.request(1, 1, 2, set("new", ""));
    world.settle();
    world.answers(1).iter().find(|answer| answer.id() == 2).unwrap().receipt();
}

#[test]
fn no_mix_of_writes_under_way_takes_a_full_store_past_its_margin() {
    let (mut world, mut random) = (super::bounds::with_memory(1, 1, 4000), fastrand::Rng::with_seed(1));
    let later = Expiry::After(60_000);
    for _ in 0..4000 {
        let key = [random.u8(1..30)];
        let bytes = world.machine(1).node.store().get(&key).map_or(100, |old| old.value.len());
        let value = &vec![0; bytes + random.usize(..32)];
        let put = |expiry| Action::Put { value, kind: ValueKind::STRING, expiry };
        let actions = match random.u8(..30) {
            0 => vec![Action::Delete],
            1 => vec![Action::Retime(Expiry::Never)],
            2..6 => vec![put(Expiry::Keep)],
            _ => vec![put(Expiry::Never), Action::Retime(later)],
        };
        world.request_extension(1, 1, steps(actions.into_iter().map(|action| step(&key, action))));
        let applied = random.usize(..=world.machine(1).commands.len());
        let delayed = world.machine(1).commands.split_off(applied);
        world.settle();
        world.machine(1).commands = delayed;
        assert!(world.machine(1).node.store().memory_bytes() <= 4000 + 4000 / 16);
    }
}

/// Appends renewals of one key in a single iteration.
fn renew_at_once(world: &mut World, count: u64) {
    for id in 0..count {
        let (now, mut request) = (world.now, extension::Request::new(renew("large")));
        (request.id, request.deadline_ms) = (id, 1000);
        world.machine(1).handle(now, Event::Request { client: 1, request: request.into() });
    }
    world.finish(1);
    world.settle();
}

#[test]
fn renewals_of_a_large_value_are_spread_over_iterations_and_count_towards_a_checkpoint() {
    let mut world = World::with(1, 1, |settings| settings.checkpoint_interval_bytes = 4 << 20).form();
    world.ask(1, set("large", &"v".repeat(1 << 20))).receipt();
    renew_at_once(&mut world, 60);
    let mut iterations = vec![world.answers(1)];
    while world.machine(1).node.has_more_to_do() {
        world.finish(1);
        iterations.push(world.answers(1));
    }
    assert!(iterations.iter().all(|answers| answers.len() <= 8));
    assert!(iterations.iter().flatten().map(Answer::id).eq(0..60));
    world.ask(1, set("small", "")).receipt();
    assert!(world.machine(1).checkpoints.is_empty());

    world.restart(1);
    world.settle();
    (0..40).for_each(|_| renew_at_once(&mut world, 1));
    assert_eq!(world.machine(1).checkpoints.len(), 1, "a start counts them, too");
}
