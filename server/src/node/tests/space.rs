//! Tests of a leader whose disk is small.

use quorate_protocol::health::ProblemKind;
use quorate_protocol::room::{Lack, Room};
use quorate_protocol::vitals::{DiskSpace, Rank};

use super::*;
use crate::sim::is_exhaustive;

const MIB: u64 = 1 << 20;
const VALUE_BYTES: usize = 32 << 10;
const FULL: Refusal = Refusal::Blocked(Obstacle::DiskFull);

/// What a checkpoint needs beyond its size.
const TWO_BLOCKS: u64 = 8 << 10;

fn used_bytes(world: &World) -> u64 {
    let files = ["log", "checkpoint"].into_iter().flat_map(|folder| world.files(1, folder));
    files.map(|file| world.disk(1).open(&file).unwrap().length().unwrap()).sum()
}

fn space(world: &mut World) -> DiskSpace {
    world.machine(1).node.timings(Time::ZERO).space
}

/// Lets a heartbeat pass, in which a checkpoint advances a little. The files must fit a disk of this size.
fn pass(world: &mut World, size: u64) {
    let free = size.checked_sub(used_bytes(world)).expect("the disk has overflowed");
    world.event(1, Event::FreeSpace(Some(free)));
    world.advance(HEARTBEAT);
    for _ in 0..8 {
        world
            .machine(1)
            .work_checkpoint()
            .into_iter()
            .for_each(|event| world.event(1, Event::Checkpoint(event)));
    }
    world.machine(1).blocks.clear();
    world.settle();
}

fn put(world: &mut World, key: u64) -> Answer {
    world.ask(1, set(&key.to_string(), &"v".repeat(VALUE_BYTES)))
}

#[test]
#[ignore = "slow: fills a limit"]
fn the_disk_that_the_manual_plans_takes_any_amount_of_writes_also_while_a_follower_is_away() {
    const SCALE: u64 = 128;
    for (is_lone, replicas) in [(true, 1), (false, 1), (false, 2)] {
        let mut world = World::formed(replicas, 1);
        world.ids().skip(1).for_each(|id| world.isolate(id));
        (0..32).for_each(|key| _ = put(&mut world, key).receipt());
        let data = world.machine(1).node.store().bytes() + 32 * 23;
        assert_eq!(space(&mut world).needed_bytes, 4 * data + 512 * MIB);
        let size = 4 * data + 512 * MIB / SCALE;
        for step in 0..size * if is_exhaustive() { 10 } else { 2 } / (2 * VALUE_BYTES as u64) {
            match is_lone {
                true => (0..16).for_each(|_| _ = world.ask(1, set("lone", "1")).receipt()),
                false => (0..2).for_each(|half| _ = put(&mut world, (2 * step + half) % 32).receipt()),
            }
            pass(&mut world, size);
        }
    }
}

#[test]
fn a_node_that_starts_on_a_disk_full_of_log_frees_it_without_any_write_and_does_not_fill_it_again() {
    let mut world = World::formed(1, 1);
    (0..200).for_each(|_| _ = put(&mut world, 0).receipt());
    world.restart(1);
    let blocked = std::mem::take(&mut world.machine(1).commands);
    let size = used_bytes(&world) + 2 * VALUE_BYTES as u64;
    (0..5).for_each(|_| pass(&mut world, size));
    assert!(used_bytes(&world) < MIB);
    world.machine(1).commands.extend(blocked);
    for _ in 0..200 {
        pass(&mut world, size);
        put(&mut world, 0).receipt();
    }
}

#[test]
fn data_stops_growing_while_its_checkpoint_still_fits_and_deletes_make_room() {
    let (mut world, size) = (World::formed(1, 1), 8 * MIB);
    let is_refused = |key: &u64| {
        pass(&mut world, size);
        put(&mut world, *key).outcome() == Outcome::Refused(FULL)
    };
    let keys = (0..200).find(is_refused).unwrap();
    let node = &world.machine(1).node;
    assert!(node.health().problem(ProblemKind::DiskLow).unwrap().text.contains("refuses new data"));
    for key in 0..keys {
        put(&mut world, key).receipt();
        pass(&mut world, size);
    }
    let now = world.now;
    assert_eq!(world.machine(1).node.timings(now).rank, Rank::Handicapped);
    world.ask(1, write(Mutation::Delete { key: b"0" })).receipt();
    pass(&mut world, size);
    put(&mut world, keys).receipt();
}

#[test]
fn if_no_checkpoint_fits_the_rest_of_the_disk_is_kept_for_deletes() {
    let mut world = World::formed(1, 1);
    (0..32).for_each(|key| _ = put(&mut world, key).receipt());
    world.event(1, Event::FreeSpace(Some(MIB / 2)));
    world.advance(HEARTBEAT);
    assert_eq!(put(&mut world, 0).refusal(), FULL);
    world.ask(1, write(Mutation::Delete { key: b"0" })).receipt();
}

#[test]
fn a_checkpoint_that_has_failed_is_reported_and_repeated_without_any_write() {
    let mut world = World::with(1, 1, |settings| settings.checkpoint_interval_bytes = 1000).form();
    put(&mut world, 0).receipt();
    world.disk(1).fill(crate::storage::disk::simulated::Room::None);
    pass(&mut world, 1 << 40);
    assert!(world.machine(1).node.health().problem(ProblemKind::CheckpointFails).is_some());
    world.disk(1).fill(crate::storage::disk::simulated::Room::Any);
    (0..25).for_each(|_| pass(&mut world, 1 << 40));
    assert_eq!(world.machine(1).node.health().problems, []);
    assert_eq!((space(&mut world).failed_checkpoints, world.status(1).status().checkpoint), (1, 2));
}

#[test]
fn a_leader_with_a_large_disk_takes_only_the_data_for_which_a_quorum_has_room() {
    for (small, is_refused) in [(&[2][..], false), (&[2, 3], true)] {
        let mut world = World::formed(3, 2);
        small.iter().for_each(|id| world.event(*id, Event::FreeSpace(Some(5 * MIB))));
        (0..20).for_each(|_| pass(&mut world, 1 << 40));
        assert_eq!((0..20).any(|key| put(&mut world, key).outcome() == Outcome::Refused(FULL)), is_refused);
    }
}

#[test]
fn the_rest_of_a_needed_followers_disk_is_kept_for_deletes_too() {
    let mut world = World::formed(3, 2);
    (0..160).for_each(|key| _ = put(&mut world, key % 32).receipt());
    world.event(2, Event::FreeSpace(Some(MIB / 2)));
    world.event(3, super::disks::log_is_full());
    (0..20).for_each(|_| pass(&mut world, 1 << 40));
    assert_eq!(put(&mut world, 0).refusal(), FULL);
    world.ask(1, write(Mutation::Delete { key: b"0" })).receipt();
}

/// Lets some seconds pass, in which these nodes measure this much free space. No checkpoint advances.
fn idle(world: &mut World, nodes: &[u8], free: u64) {
    for _ in 0..60 {
        nodes.iter().for_each(|id| world.event(*id, Event::FreeSpace(Some(free))));
        world.advance(HEARTBEAT);
        world.settle();
    }
}

fn delete(world: &mut World, leader: u8, key: u64) {
    world.ask(leader, write(Mutation::Delete { key: key.to_string().as_bytes() })).receipt();
}

#[test]
fn a_leader_reports_a_lack_exactly_while_it_refuses_and_names_the_follower() {
    for (free, lack) in [(MIB / 2, Lack::Checkpoint), (4 * MIB, Lack::Growth)] {
        let mut world = World::formed(3, 2);
        (0..32).for_each(|key| _ = put(&mut world, key).receipt());
        let reported = |world: &mut World| {
            let room = Room::of(&world.machine(1).node.health());
            (world.status(1).status().obstacle, room.lack(), Vec::from_iter(room.blockers(node_id(1)).iter()))
        };
        idle(&mut world, &[3], free);
        assert_eq!(reported(&mut world), (None, Lack::Nothing, vec![]));
        let follower = world.machine(3).node.health();
        assert_eq!(Room::of(&follower).own, lack);
        assert!(!follower.problem(ProblemKind::DiskLow).unwrap().text.contains("delete keys"));

        world.isolate(2);
        idle(&mut world, &[3], free);
        assert_eq!(put(&mut world, 32).refusal(), FULL);
        assert_eq!(
            reported(&mut world),
            ((lack == Lack::Checkpoint).then_some(Obstacle::DiskFull), lack, vec![node_id(3)])
        );
        delete(&mut world, 1, 0);

        idle(&mut world, &[3], 1024 * MIB);
        assert_eq!(reported(&mut world), (None, Lack::Nothing, vec![]));
        put(&mut world, 32).receipt();
    }
}

#[test]
fn a_shortage_names_the_threshold_that_was_crossed_and_the_planned_size() {
    for (free, threshold) in
        [(40 * MIB, "less than 68 MiB"), (4 * MIB, "less than 7 MiB"), (MIB / 2, "too little")]
    {
        let mut world = World::formed(3, 2);
        (0..32).for_each(|key| _ = put(&mut world, key).receipt());
        idle(&mut world, &[3], free);
        let health = world.machine(3).node.health();
        let text = &health.problem(ProblemKind::DiskLow).unwrap().text;
        assert!(
            text.contains(&format!("for 1 MiB of data is {threshold}")) && text.contains("give it 516 MiB"),
            "{text}"
        );
    }
}

#[test]
fn a_leader_stays_and_deletes_if_its_followers_or_all_nodes_lack_room() {
    let (mut world, leader) = World::elected(3, 2);
    world.ask(leader, set("0", &"v".repeat(VALUE_BYTES))).receipt();
    let term = world.status(leader).status().term;
    for full in [Vec::from_iter(world.ids().filter(|id| *id != leader)), vec![1, 2, 3]] {
        (0..3).for_each(|_| idle(&mut world, &full, 1000));
        assert_eq!(world.ask(leader, set("new", "1")).refusal(), FULL);
        delete(&mut world, leader, 1);
        assert_eq!(world.status(leader).status().term, term);
    }
}

#[test]
fn a_checkpoint_that_cannot_fit_waits_for_deletes_or_a_larger_disk() {
    for (deletes, free) in [(17, MIB / 2), (0, MIB + 1000 + TWO_BLOCKS)] {
        let mut world = World::formed(1, 1);
        (0..32).for_each(|key| _ = put(&mut world, key).receipt());
        idle(&mut world, &[1], MIB / 2);
        assert_eq!(world.machine(1).checkpoints.len(), 0);
        (0..deletes).for_each(|key| delete(&mut world, 1, key));
        idle(&mut world, &[1], free);
        assert_eq!(world.machine(1).checkpoints.len(), 1);
    }
}

#[test]
fn a_checkpoint_begins_if_it_fits_only_because_its_keys_have_no_ttl() {
    let mut world = World::formed(1, 1);
    (0..32).for_each(|key| _ = put(&mut world, key).receipt());
    let with_ttls = checkpoint::expected_bytes(world.machine(1).node.store());
    idle(&mut world, &[1], with_ttls - 1 + TWO_BLOCKS);
    assert_eq!(world.machine(1).checkpoints.len(), 1);
}

#[test]
fn a_regular_or_repeated_checkpoint_waits_for_room() {
    let mut world = World::with(1, 1, |settings| settings.checkpoint_interval_bytes = 1000).form();
    put(&mut world, 0).receipt();
    world.disk(1).fill(crate::storage::disk::simulated::Room::None);
    pass(&mut world, 1 << 40);
    world.disk(1).fill(crate::storage::disk::simulated::Room::Any);
    idle(&mut world, &[1], 1000);
    (0..10).for_each(|_| _ = world.ask(1, write(Mutation::Delete { key: &[b'k'; 4000] })).receipt());
    assert_eq!(world.machine(1).checkpoints.len(), 1);
    idle(&mut world, &[1], 1024 * MIB);
    assert_eq!(world.machine(1).checkpoints.len(), 2);
}

#[test]
fn a_regular_checkpoint_does_not_begin_if_the_log_has_just_taken_its_room() {
    for (free, begun) in [(2 * TWO_BLOCKS, 0), (1024 * MIB, 1)] {
        let mut world = World::with(1, 1, |settings| settings.checkpoint_interval_bytes = 20_000).form();
        idle(&mut world, &[1], free);
        (0..6).for_each(|_| _ = world.ask(1, write(Mutation::Delete { key: &[b'k'; 4000] })).receipt());
        assert_eq!(world.machine(1).checkpoints.len(), begun);
    }
}

#[test]
fn a_checkpoint_for_a_follower_waits_for_room() {
    for (free, begun) in [(1000, 0), (1024 * MIB, 1)] {
        let mut world = World::formed(3, 2);
        put(&mut world, 0).receipt();
        idle(&mut world, &[1], free);
        let to = ReadFor { node: node_id(3), leadership: 0 };
        world.event(1, Event::Transfer(TransferEvent::Opened { to, checkpoint: None }));
        assert_eq!(world.machine(1).checkpoints.len(), begun);
    }
}

#[test]
fn a_node_that_starts_with_a_long_log_measures_its_disk_before_it_begins_a_checkpoint() {
    let mut world = World::formed(1, 1);
    (0..300).for_each(|_| _ = put(&mut world, 0).receipt());
    world.settings.checkpoint_interval_bytes = 2 * MIB;
    world.restart(1);
    world.advance(HEARTBEAT);
    for (free, begun) in [(1000, 0), (1024 * MIB, 1)] {
        idle(&mut world, &[1], free);
        assert_eq!(world.machine(1).checkpoints.len(), begun);
    }
}

fn log_is_at_quota() -> Event<'static> {
    Event::Log(LogEvent::Blocked(LogError::AtQuota { bytes: 8 * MIB }))
}

/// A cluster in which the leader and node 2 are short of space, and have begun a checkpoint to free some.
fn freeing_space(replicas: u8, quorum: u8) -> World {
    let mut world = World::formed(replicas, quorum);
    (0..200).for_each(|_| _ = put(&mut world, 0).receipt());
    idle(&mut world, &[1, 2][..usize::from(quorum)], 2 * MIB);
    assert_eq!(world.machine(1).checkpoints.len(), 1);
    world
}

fn obstacle(world: &mut World, id: u8) -> Option<Obstacle> {
    world.status(id).status().obstacle
}

#[test]
fn writes_wait_while_a_leader_or_a_needed_follower_frees_space_for_its_log() {
    for waiting in [1, 2] {
        let mut world = freeing_space(2, 2);
        world.event(waiting, log_is_at_quota());
        (0..3).for_each(|_| idle(&mut world, &[1, 2], 2 * MIB));
        assert_eq!(obstacle(&mut world, waiting), None);
        let health = world.machine(waiting).node.health();
        let text = &health.problem(ProblemKind::SlowDisk).unwrap().text;
        assert!(
            text.contains("while this node frees disk space") && text.contains("should have 512 MiB"),
            "{text}"
        );
        world.request(1, 1, 1, set("0", &"v".repeat(VALUE_BYTES)));
        world.settle();
        assert!(world.answers(1).is_empty(), "it is neither written nor refused");
    }
}

#[test]
fn a_log_that_has_waited_for_its_quota_for_30_seconds_counts_as_full_until_it_resumes() {
    let mut world = freeing_space(1, 1);
    world.event(1, log_is_at_quota());
    (0..9).for_each(|_| idle(&mut world, &[1], 2 * MIB));
    assert_eq!(obstacle(&mut world, 1), None);
    idle(&mut world, &[1], 2 * MIB);
    assert_eq!(put(&mut world, 0).refusal(), FULL);
    idle(&mut world, &[1], 1024 * MIB);
    world.event(1, Event::Log(LogEvent::Resumed));
    put(&mut world, 0).receipt();
}

#[test]
fn no_write_is_refused_between_the_freeing_of_space_and_the_moment_when_the_log_notices_it() {
    let mut world = freeing_space(1, 1);
    world.event(1, log_is_at_quota());
    for _ in 0..10 {
        pass(&mut world, 9 * MIB);
        assert_eq!(obstacle(&mut world, 1), None);
    }
    assert!(used_bytes(&world) < MIB);
}

#[test]
fn a_disk_that_is_really_full_is_refused_at_once_also_while_the_node_frees_space() {
    let mut world = freeing_space(1, 1);
    world.event(1, log_is_at_quota());
    world.event(1, super::disks::log_is_full());
    assert_eq!(put(&mut world, 0).refusal(), FULL);
}

#[test]
fn a_checkpoint_that_was_just_removed_does_not_count_both_as_a_file_and_as_free_space() {
    let mut world = World::with(1, 1, |settings| settings.checkpoint_interval_bytes = MIB).form();
    for key in 0..80 {
        put(&mut world, key % 32).receipt();
        pass(&mut world, 1 << 40);
    }
    assert_eq!(world.files(1, "checkpoint").len(), 2);
    let size = used_bytes(&world) + 3 * MIB;
    // The node learns nothing of the removal before the next measurement.
    while world.files(1, "checkpoint").len() == 2 {
        world.event(1, Event::FreeSpace(Some(size - used_bytes(&world))));
        world.advance(HEARTBEAT);
        let machine = world.machine(1);
        std::mem::take(&mut machine.effects.transfers)
            .into_iter()
            .for_each(|command| _ = machine.transfer(command));
    }
    let usable_bytes = space(&mut world).usable_bytes;
    world.event(1, Event::FreeSpace(Some(size - used_bytes(&world))));
    assert_eq!(space(&mut world).usable_bytes, usable_bytes);
}

#[test]
fn no_write_waits_for_a_checkpoint_that_has_failed() {
    let mut world = freeing_space(1, 1);
    world.event(1, log_is_at_quota());
    world.disk(1).fill(crate::storage::disk::simulated::Room::None);
    (0..2).for_each(|_| pass(&mut world, 9 * MIB));
    world.advance(HEARTBEAT);
    assert_eq!(put(&mut world, 0).refusal(), FULL);
}

#[test]
fn a_follower_whose_disk_is_too_small_drops_out_at_once_and_is_the_cause_of_a_refusal_if_no_node_is_down() {
    let mut world = World::formed(3, 2);
    (0..32).for_each(|key| _ = put(&mut world, key).receipt());
    idle(&mut world, &[3], MIB / 2);
    world.event(3, log_is_at_quota());
    assert_eq!(obstacle(&mut world, 3), Some(Obstacle::DiskFull));
    put(&mut world, 0).receipt();

    world.event(2, super::disks::log_is_full());
    world.advance(HEARTBEAT);
    world.request(1, 2, 1, set("0", "lost"));
    world.settle();
    world.answers(1);
    assert_eq!(put(&mut world, 0).refusal(), FULL);
    world.isolate(2);
    assert_eq!(put(&mut world, 0).refusal(), Refusal::NoQuorum { have: 1, need: 2 });
}

#[test]
fn only_nodes_that_a_quorum_can_do_without_begin_their_checkpoints_at_different_entries() {
    for (quorum, expected_count) in [(2, 3), (3, 1)] {
        let mut world = World::with(3, quorum, |settings| settings.checkpoint_interval_bytes = MIB).form();
        (0..33).for_each(|_| _ = put(&mut world, 0).receipt());
        world.advance(HEARTBEAT);
        world.settle();
        let indexes: BTreeSet<_> = world.ids().map(|id| world.machine(id).checkpoints[0].index).collect();
        assert_eq!(indexes.len(), expected_count);
    }
}
