//! Tests of how a node's files follow its data, and of what a start reads of them.

use super::*;
use crate::storage::disk::simulated::Kept;
use crate::storage::log::segment_first;
use crate::support::mutant::{Mutant, shows};

const MIB: u64 = 1 << 20;

/// Lets a heartbeat pass, in which any checkpoint is finished.
pub(super) fn pass(world: &mut World) {
    world.advance(HEARTBEAT);
    finish_checkpoint(world, 1);
    world.settle();
}

fn finish_checkpoint(world: &mut World, id: u8) {
    while world.machine(id).node.base.storage.checkpoints.is_taking() {
        if let Some(event) = world.machine(id).work_checkpoint() {
            world.event(id, Event::Checkpoint(event));
        }
    }
}

pub(super) fn checkpoints(world: &World) -> Vec<Index> {
    checkpoint::list(&world.disk(1), Path::new(CHECKPOINTS)).unwrap()
}

/// The segments with their first entries.
pub(super) fn segments(world: &World) -> Vec<(Index, PathBuf)> {
    let files = world.files(1, "log").into_iter();
    files.filter_map(|file| Some((segment_first(file.file_name()?.to_str()?)?, file))).collect()
}

/// A node with two checkpoints, and log after each.
pub(super) fn with_two_checkpoints() -> World {
    let mut world = World::with(1, 1, |settings| settings.checkpoint_interval_bytes = 200_000).form();
    for key in 0..58 {
        world.ask(1, set(&(key % 15).to_string(), &"v".repeat(10_000))).receipt();
        pass(&mut world);
    }
    assert_eq!(checkpoints(&world).len(), 2);
    world
}

#[test]
fn a_start_reads_the_newest_checkpoint_and_the_later_log_once_and_nothing_older() {
    let mut world = with_two_checkpoints();
    let disk = world.disk(1);
    let newest = checkpoints(&world)[1];
    let later = segments(&world).into_iter().filter(|(first, _)| *first >= newest).map(|(_, file)| file);
    let needed = later.chain(world.files(1, "checkpoint").pop());
    let needed: u64 = needed.map(|file| disk.open(&file).unwrap().length().unwrap()).sum();
    let before = disk.read_bytes();
    world.restart(1);
    let headers = 4096 * segments(&world).len() as u64;
    let read = disk.read_bytes() - before - headers;
    assert!((needed..needed * 5 / 4).contains(&read), "{read} bytes for {needed}");
}

#[test]
fn only_damage_after_the_older_checkpoint_calls_for_a_new_one_which_frees_the_damaged_file() {
    for is_damaged in [false, true] {
        let mut world = with_two_checkpoints();
        let before = checkpoints(&world);
        let (first, segment) = segments(&world).swap_remove(5);
        world.flip(1, &segment, |_| is_damaged.then_some(5000));
        world.restart(1);
        world.settle();
        assert_eq!(world.machine(1).log.reader().read(first, 1).is_err(), is_damaged);
        (0..3).for_each(|_| pass(&mut world));
        assert_eq!(checkpoints(&world)[0], before[usize::from(is_damaged)]);
        assert_eq!(world.files(1, "log").contains(&segment), !is_damaged);
    }
}

#[test]
fn a_regular_checkpoint_does_not_follow_closely_on_one_that_the_files_have_called_for() {
    let mut world = World::with(1, 1, |settings| settings.checkpoint_interval_bytes = 2 * MIB).form();
    // Each write takes a block, so that the files reach their limit shortly before the entries do.
    for _ in 0..20 {
        (0..100).for_each(|_| _ = world.ask(1, set("key", &"v".repeat(1150))).receipt());
        pass(&mut world);
    }
    assert_eq!(checkpoints(&world), [1601]);
}

#[test]
fn a_checkpoint_hurries_only_when_lone_writes_have_overtaken_it_and_no_rate_is_set() {
    for (keeps_up, writes, hurries) in [(true, 1, false), (true, 20, true), (false, 20, false)] {
        let mut world = World::with(1, 1, |settings| {
            settings.checkpoint_interval_bytes = 10 * checkpoint::BLOCK_BYTES as u64;
            settings.checkpoint_keeps_up = keeps_up;
        })
        .form();
        let value = "v".repeat(checkpoint::BLOCK_BYTES);
        (0..10).for_each(|key| _ = world.ask(1, set(&key.to_string(), &value)).receipt());
        (0..writes).for_each(|_| _ = world.ask(1, set("lone", "1")).receipt());
        world.event(1, Event::Checkpoint(CheckpointEvent::WantsBlock));
        assert_eq!(world.machine(1).blocks.len() > 1, hurries);
    }
}

/// Tells the node how much space its disk has, and lets it act on that.
fn report_free(world: &mut World, bytes: u64) {
    (0..3).for_each(|_| world.event(1, Event::FreeSpace(Some(bytes))));
    world.advance(HEARTBEAT);
}

#[test]
fn a_node_that_needs_room_keeps_its_older_checkpoint_if_the_newest_is_damaged_below_the_cache() {
    shows(Mutant::VerifiedInCache, || {
        let mut world = with_two_checkpoints();
        let before = value(&world.ask(1, get(Consistency::Linearizable, "0"))).1;
        world.disk(1).damage_below_cache(&world.files(1, "checkpoint")[1], 5000);
        report_free(&mut world, 0);
        world.settle();
        let rebooted = SimDisk::with(world.disk(1).images().crashed(Kept::Nothing));
        world.restart_on(1, &rebooted, Incarnation(1));
        world.settle();
        assert_eq!(value(&world.ask(1, get(Consistency::Linearizable, "0"))).1, before);
    });
}

/// Finishes the checkpoint that node 1 has begun beside two others.
pub(super) fn write_third_checkpoint(world: &mut World, mut must_damage: bool) {
    while let event @ (None | Some(CheckpointEvent::WantsBlock)) = world.machine(1).work_checkpoint() {
        event.into_iter().for_each(|event| world.event(1, Event::Checkpoint(event)));
        if let Some(file) = world.files(1, "checkpoint").get(2)
            && world.disk(1).open(file).unwrap().length().unwrap() > 500
            && std::mem::take(&mut must_damage)
        {
            world.disk(1).damage_below_cache(file, 500);
        }
    }
}

#[test]
fn after_a_damaged_checkpoint_only_an_intact_one_replaces_the_older() {
    for is_damaged in [false, true] {
        let mut world = with_two_checkpoints();
        let older = checkpoints(&world)[0];
        world.disk(1).damage_below_cache(&world.files(1, "checkpoint")[1], 5000);
        report_free(&mut world, 0);
        world.settle();
        // The leader learns of the space of its quorum one heartbeat later.
        report_free(&mut world, 1024 * MIB);
        report_free(&mut world, 1024 * MIB);
        while !world.machine(1).node.base.storage.checkpoints.is_taking() {
            world.ask(1, set("0", &"v".repeat(10_000))).receipt();
        }
        write_third_checkpoint(&mut world, is_damaged);
        assert_eq!(checkpoints(&world).contains(&older), is_damaged);
    }
}

#[test]
fn a_verification_speeds_up_as_the_files_grow_and_has_no_limit_on_a_full_disk() {
    let mut world = with_two_checkpoints();
    let mut free = 4 * MIB;
    while world.machine(1).effects.transfers.pop_front().is_none() {
        free -= MIB / 16;
        report_free(&mut world, free);
    }
    assert_eq!(world.machine(1).effects.urgent_verification_bytes, 0);
    (0..16).for_each(|_| _ = world.ask(1, write(Mutation::Delete { key: b"0" })).receipt());
    report_free(&mut world, free);
    assert!((1..MIB).contains(&world.machine(1).effects.urgent_verification_bytes));
    report_free(&mut world, 0);
    assert_eq!(world.machine(1).effects.urgent_verification_bytes, u64::MAX);
}

#[test]
fn a_start_with_a_short_log_keeps_the_older_checkpoint_if_the_newest_is_damaged_below_the_cache() {
    shows(Mutant::VerifiedInCache, || {
        let mut world = World::with(3, 2, |settings| settings.checkpoint_interval_bytes = 10_000).form();
        // Node 3 applies the second write, but its log does not get to store it.
        for logs in [1..=3, 1..=2] {
            world.request(1, 7, 1, set("key", &"v".repeat(20_000)));
            for _ in 0..4 {
                world.advance(HEARTBEAT);
                (1..=3).for_each(|id| world.deliver(id));
                logs.clone().for_each(|id| world.work_log(id));
            }
            finish_checkpoint(&mut world, 3);
        }
        let files = world.files(3, "checkpoint");
        world.disk(3).damage_below_cache(&files[1], 5000);
        world.restart(3);
        assert_eq!(world.files(3, "checkpoint"), files[..1]);
    });
}
