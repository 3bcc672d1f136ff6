//! Tests of checkpoint transfers that are overtaken by the log, by the end of the transfer, or by a full
//! disk.

use std::io;

use quorate_protocol::health::ProblemKind;
use quorate_protocol::peer::Append;

use super::super::disks::take_checkpoint;
use super::super::failover::{leader_of, lose, run_briefly};
use super::*;
use crate::support::mutant::{Mutant, shows};

/// A cluster whose node 3 was isolated for three checkpoints of about 20 large entries each. So node 3 lacks
/// more entries than it can apply in one iteration of the event loop.
fn with_a_long_log_missing() -> World {
    with_a_long_log_missing_and_memory(u64::MAX)
}

fn with_a_long_log_missing_and_memory(bytes: u64) -> World {
    let mut world = with_memory(Leadership::Configured(node_id(1)), bytes);
    leave_behind(&mut world, 1, 3);
    assert!(log_first(&mut world) > last(&mut world, 3) + 1, "it cannot be fed from the log");
    world
}

fn with_memory(leadership: Leadership, bytes: u64) -> World {
    World::led(3, 2, leadership, |settings| {
        settings.memory_bytes_max = bytes;
        settings.checkpoint_interval_bytes = 200_000;
        settings.tail_bytes_max = 0;
        settings.log_retention_bytes = 0;
    })
    .form()
}

fn leave_behind(world: &mut World, leader: u8, follower: u8) {
    world.ask(leader, set("old", &"v".repeat(10_000))).receipt();
    catch_up(world);
    world.isolate(follower);
    for _ in 0..3 {
        while world.machine(leader).checkpoints.is_empty() {
            world.ask(leader, set("key", &"v".repeat(10_000))).receipt();
        }
        let header = world.machine(leader).checkpoints.remove(0);
        take_checkpoint(world, leader, &header);
        world.settle();
    }
}

/// Runs until node 3 has received a whole checkpoint. Returns its next command to the disk, and the
/// checkpoint's index.
fn receive_all(world: &mut World) -> (TransferCommand, Index) {
    world.meet_all();
    for _ in 0..1000 {
        for id in world.ids() {
            world.deliver(id);
            world.work_log(id);
            let Some(command) = world.machine(id).effects.transfers.pop_front() else { continue };
            if let TransferCommand::InstallPart { index, .. } = command {
                return (command, index);
            }
            world.transfer(id, command);
        }
        world.advance(HEARTBEAT / 10);
    }
    panic!("nothing is received");
}

/// Gives node 3 the whole log that it lacks, as if the leader's log still held it, and then the commit index.
/// Returns the last entry.
fn feed_from_the_log(world: &mut World) -> Index {
    let (mut previous_index, commit) = (last(world, 3), last(world, 2));
    let reader = world.machine(2).log.reader();
    let append = |previous_index, commit, entries: &[u8], world: &mut World| {
        let append = Append { term: 1, previous_index, previous_term: 1, commit, round: 0, entries };
        world.event(
            3,
            Event::Message { from: member(1), message: PeerMessage::Append(append), postscript: None },
        );
    };
    while previous_index < commit {
        let entries = reader.read_through(previous_index + 1, commit, 100_000).unwrap();
        append(previous_index, 0, &entries, world);
        previous_index = entry::iterate(&entries).last().unwrap().unwrap().index;
    }
    append(commit, commit, &[], world);
    assert!(world.machine(3).node.replica().unwrap().applied() < commit);
    commit
}

fn apply_all(world: &mut World) {
    while world.machine(3).node.has_more_to_do() {
        world.finish(3);
    }
}

#[test]
fn a_follower_without_room_for_two_stores_frees_its_keys_first_and_answers_no_read_without_them() {
    for is_overtaken in [false, true] {
        let mut world = with_a_long_log_missing_and_memory(100_000);
        let (install, _) = receive_all(&mut world);
        let read = |world: &mut World| world.ask_without_rest(3, get(Consistency::Local, "old"));
        assert!(value(&read(&mut world)).1.is_some());
        world.transfer(3, install);
        if is_overtaken {
            feed_from_the_log(&mut world);
            apply_all(&mut world);
        }
        assert_eq!(world.status_without_rest(3).status().keys, 0);
        assert!(matches!(read(&mut world).refusal(), Refusal::NotReady(_)));
        assert!(matches!(world.ask_without_rest(3, set("a", "")).refusal(), Refusal::NotLeader { .. }));
        catch_up(&mut world);
        assert_intact(&mut world);
        assert!(value(&read(&mut world)).1.is_some());
    }
}

#[test]
fn a_follower_without_its_keys_says_so_and_leads_only_if_no_other_can() {
    for next in [2, 1] {
        let mut world = with_memory(Leadership::Elected, 100_000);
        let first = world.wait_for_leader();
        world.ask(first, Operation::HandOver { to: Some(node_id(2)) });
        leave_behind(&mut world, 2, 1);
        let (install, _) = receive_all(&mut world);
        world.transfer(1, install);
        let load = world.machine(1).effects.transfers.pop_back().unwrap();
        // Node 3 still has the whole log, so node 1 gets all entries while it loads.
        world.ask(2, Operation::HandOver { to: Some(node_id(3)) });
        catch_up(&mut world);
        if next == 1 {
            world.isolate(2);
        }
        world.ask(3, set("key", "last")).receipt();
        assert_eq!(last(&mut world, 1), last(&mut world, 3));
        lose(&mut world, 3, LinkFault::NotListening);
        world.meet(1, 2).and(world.meet(2, 1)).unwrap();
        let won = |world: &mut World| world.machine(1).node.replica().unwrap().elections().won;
        let before = won(&mut world);
        (0..25).for_each(|_| run_briefly(&mut world));
        // Node 1 leads only until node 2 has its entries.
        assert_eq!((won(&mut world), leader_of(&mut world, 1)), (before + u64::from(next == 1), Some(2)));

        let is_loading =
            |world: &mut World| world.machine(1).node.health().problem(ProblemKind::Loading).is_some();
        assert!(is_loading(&mut world));
        world.transfer(1, load);
        catch_up(&mut world);
        assert!(!is_loading(&mut world));
        world.ask(2, set("key", "new")).receipt();
        catch_up(&mut world);
        assert_eq!(state(&mut world, 1), state(&mut world, 2));
        assert!(
            world
                .machines
                .iter()
                .all(|machine| machine.error.is_none() && machine.node.divergence().is_none())
        );
    }
}

#[test]
fn a_follower_keeps_its_keys_if_it_has_applied_all_of_a_checkpoint_meanwhile() {
    let mut world = with_a_long_log_missing_and_memory(100_000);
    let (install, _) = receive_all(&mut world);
    feed_from_the_log(&mut world);
    apply_all(&mut world);
    world.transfer(3, install);
    assert_eq!(world.status_without_rest(3).status().keys, 2);
    catch_up(&mut world);
    assert_intact(&mut world);
}

#[test]
fn a_follower_acknowledges_no_more_entries_while_too_many_wait_to_be_applied() {
    let mut world = with_a_long_log_missing_and_memory(100_000);
    let (install, _) = receive_all(&mut world);
    world.machine(3).node.base.settings.window_bytes_max = 100_000;
    world.transfer(3, install);
    let before = last(&mut world, 3);
    feed_from_the_log(&mut world);
    world.work_log(3);
    assert_eq!(world.status_without_rest(3).status().durable, before);
    catch_up(&mut world);
    assert_intact(&mut world);
}

#[test]
fn no_older_checkpoint_is_taken_beside_one_that_was_installed_and_not_needed() {
    shows(Mutant::CheckpointBelowNewest, || {
        let mut world = with_a_long_log_missing();
        let (install, index) = receive_all(&mut world);
        assert!(feed_from_the_log(&mut world) >= index);
        let installed = world.machine(3).transfer(install).unwrap();
        assert!(matches!(installed, TransferEvent::Installed(_)));
        world.event(3, Event::Transfer(installed));
        apply_all(&mut world);
        let begun: Vec<_> = world.machine(3).checkpoints.iter().map(|header| header.index).collect();
        assert!(begun.iter().all(|begun| *begun > index), "{begun:?} beside {index}");
        world.isolate(3);
        world.advance(HEARTBEAT);
        world.settle();
        world.restart(3);
        catch_up(&mut world);
        assert_intact(&mut world);
    });
}

#[test]
fn a_leader_begins_no_older_checkpoint_than_one_that_was_just_installed() {
    let (mut world, leader) = World::elected(3, 2);
    let other = world.ids().find(|id| *id != leader).unwrap();
    let replica = world.machine(leader).node.replica().unwrap();
    let (index, term) = (replica.applied() + 100, replica.term());
    let (cluster, terms) = (checkpoint::NO_CLUSTER, vec![(1, term)]);
    let header = CheckpointHeader {
        index,
        term,
        cluster,
        terms,
        members: Vec::new(),
        configuration: None,
        is_extended: false,
        is_shard: false,
    };
    let info = checkpoint::CheckpointInfo { index, term, sessions: 0, keys: 0, bytes: 0, hash: [0; 32] };
    let mut store = Store::default();
    store.restored(index);
    let to = ReadFor { node: node_id(other), leadership: 1 };
    let append =
        Append { term: term + 1, previous_index: 0, previous_term: 0, commit: 0, round: 1, entries: &[] };
    // The leader handles three events in one iteration of the event loop. It has loaded a checkpoint that it had
    // received while it was a follower. It finds no checkpoint to send to a follower, which would make it
    // write one of its present store. And it steps down, so that the loaded checkpoint replaces this store.
    let now = world.now;
    let machine = world.machine(leader);
    for event in [
        Event::Transfer(TransferEvent::Installed(Box::new(Installed { header, info, store }))),
        Event::Transfer(TransferEvent::Opened { to, checkpoint: None }),
        Event::Message { from: member(other), message: PeerMessage::Append(append), postscript: None },
    ] {
        machine.handle(now, event);
    }
    world.finish(leader);
    assert_eq!(world.machine(leader).node.replica().unwrap().applied(), index);
    world.event(leader, Event::Checkpoint(CheckpointEvent::WantsBlock));
    assert!(world.machine(leader).checkpoints.is_empty() && world.machine(leader).error.is_none());
}

#[test]
fn a_follower_without_room_for_a_received_checkpoint_takes_its_own_again() {
    let mut world = with_a_long_log_missing();
    let (_, index) = receive_all(&mut world);
    feed_from_the_log(&mut world);
    let source = io::ErrorKind::StorageFull.into();
    let error = CheckpointError::Io { doing: "rename", path: "checkpoint".into(), source };
    world.event(3, Event::Transfer(TransferEvent::NoRoom { index, error }));
    apply_all(&mut world);
    assert!(world.machine(3).error.is_none());
    assert!(!world.machine(3).checkpoints.is_empty(), "none was begun");
}

#[test]
fn a_checkpoint_that_is_opened_after_its_transfer_has_ended_is_closed() {
    let mut world = World::formed(3, 2);
    let to = ReadFor { node: node_id(3), leadership: 1 };
    let checkpoint = Some(crate::replica::Checkpoint { index: 1, bytes: 100 });
    world.event(1, Event::Transfer(TransferEvent::Opened { to, checkpoint }));
    world.advance(HEARTBEAT);
    let asked = world.machine(1).effects.transfers.pop_front();
    assert!(matches!(asked, Some(TransferCommand::Close(node)) if node == node_id(3)), "{asked:?}");
}

#[test]
fn what_a_checkpoint_has_put_aside_is_not_freed_in_an_iteration_when_it_ends() {
    let mut world = with_a_long_log_missing();
    while world.machine(1).checkpoints.is_empty() {
        world.ask(1, set("key", &"v".repeat(10_000))).receipt();
    }
    let before = world.machine(1).effects.snapshots_discarded;
    let source = io::ErrorKind::StorageFull.into();
    let full = CheckpointError::Io { doing: "write", path: "checkpoint".into(), source };
    world.event(1, Event::Checkpoint(CheckpointEvent::Failed(full)));
    assert_eq!(world.machine(1).effects.snapshots_discarded, before + 1, "it has failed");
    receive_all(&mut world);
    assert_eq!(world.machine(3).effects.snapshots_discarded, 1, "it was given up for one that was received");
}
