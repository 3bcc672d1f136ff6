//! Tests of the order of disk operations, and of their failures.

use std::io;
use std::sync::Arc;

use quorate_protocol::entry::Payload;
use quorate_protocol::peer::Append;

use crate::storage::checkpoint::{BLOCK_BYTES, CheckpointWriter};

use super::*;
use crate::storage::log::Durable;

/// Lets a node handle one event in an iteration of the event loop. Returns the node's actions, before any of them
/// takes effect.
fn acts(world: &mut World, id: u8, event: Event<'_>) -> Vec<Effect> {
    let now = world.now;
    let machine = world.machine(id);
    machine.handle(now, event);
    machine.finish_iteration(now).unwrap();
    machine.effects.take()
}

fn failed_sync() -> LogError {
    LogError::Io { operation: "sync", file: "log".into(), source: io::Error::other("the disk is gone") }
}

#[test]
fn a_hard_state_is_stored_before_anything_is_sent() {
    let mut world = World::formed(3, 2);
    world.restart(1);
    let mut hard_states = 0;
    world.meet(1, 2).unwrap();
    for (from, bytes) in std::mem::take(&mut world.machine(2).inbox) {
        let acts = acts(&mut world, 2, Event::message(member(from.get()), &bytes).unwrap());
        let hard_state =
            acts.iter().position(|act| matches!(act, Effect::Store { what: Stored::HardState(_), .. }));
        let send = acts.iter().position(|act| matches!(act, Effect::Send { .. }));
        hard_states += usize::from(hard_state.is_some());
        assert!(hard_state.is_none() || send.is_none() || hard_state < send, "R5");
        acts.into_iter().for_each(|act| world.perform(2, act));
    }
    assert_eq!(hard_states, 1);
}

#[test]
fn an_identity_is_stored_before_anybody_is_told() {
    let mut world = World::new(2, 2);
    let introduction = world.machine(2).node.introduction();
    acts(&mut world, 1, Event::Connected(member(2)));
    let machine = world.machine(1);
    machine.meet(&introduction).unwrap();
    let acts = machine.effects.take();
    let mut acts = acts.iter().filter(|act| matches!(act, Effect::Store { .. } | Effect::Send { .. }));
    assert!(
        matches!(acts.next(), Some(Effect::Store { what: Stored::Identity(identity), .. }) if !identity.formed)
    );
    assert!(matches!((acts.next(), acts.next()), (Some(Effect::Send { .. }), None)));
}

#[test]
fn a_node_that_cannot_store_its_hard_state_stops_and_says_nothing() {
    let mut world = World::formed(3, 2);
    world.restart(1);
    world.machine(2).effects.torn_after = Some(0);
    world.meet(1, 2).unwrap();
    world.machine(1).inbox.clear();
    let (from, bytes) = world.machine(2).inbox.pop_back().unwrap();
    world.event(2, Event::message(member(from.get()), &bytes).unwrap());
    assert!(matches!(world.machine(2).error, Some(NodeError::Directory(_))));
    assert!(world.machine(1).inbox.is_empty() && world.machine(2).commands.is_empty());
}

#[test]
fn a_node_that_cannot_store_its_hard_state_answers_no_read_with_what_it_has_not_applied() {
    let mut world = World::formed(3, 2);
    let session = Consistency::Session(Token { term: 1, index: 2 });
    world.request(2, 1, 1, Operation::Get { consistency: session, key: b"a" });
    world.machine(2).effects.torn_after = Some(0);
    let mut entries = Vec::new();
    let write = Write::One(Mutation::Set { key: b"a", value: b"1" });
    entry::encode(1, 2, &Payload::Write { session: None, write }, &mut entries);
    // This message begins a new term, which the node cannot store, and commits entry 2. The node must then
    // not apply this entry.
    let append =
        Append { term: 2, previous_index: 1, previous_term: 1, commit: 2, round: 1, entries: &entries };
    let from = member(1);
    world.event(2, Event::Message { from, message: PeerMessage::Append(append), postscript: None });
    assert!(matches!(world.machine(2).error, Some(NodeError::Directory(_))));
    assert!(world.answers(2).is_empty());
}

#[test]
fn a_node_that_has_failed_answers_no_read_that_comes_before_it_has_ended() {
    let mut world = World::formed(3, 2);
    world.machine(2).effects.torn_after = Some(0);
    let mut entries = Vec::new();
    let write = Write::One(Mutation::Set { key: b"a", value: b"1" });
    entry::encode(1, 2, &Payload::Write { session: None, write }, &mut entries);
    let append =
        Append { term: 2, previous_index: 1, previous_term: 1, commit: 2, round: 1, entries: &entries };
    world
        .event(2, Event::Message { from: member(1), message: PeerMessage::Append(append), postscript: None });
    assert!(matches!(world.machine(2).error, Some(NodeError::Directory(_))));
    // The node has failed, but still serves its connections for a moment. It must refuse this read, because
    // the store lacks an entry that the replica counts as applied.
    let session = Consistency::Session(Token { term: 1, index: 2 });
    let now = world.now;
    let machine = world.machine(2);
    let request = Request { id: 1, deadline_ms: 0, operation: get(session, "a") };
    machine.handle(now, Event::Request { client: 1, request: request.into() });
    let Some(Effect::Respond { client, message }) = machine.effects.take().pop() else { panic!("no answer") };
    assert_eq!(Answer { client, bytes: message }.refusal(), Refusal::Stopping);
    assert_eq!(machine.node.introduction().stored, None);
}

#[test]
fn a_node_that_cannot_store_its_identity_stops_and_tells_nobody() {
    let mut world = World::new(2, 2);
    world.machine(1).effects.torn_after = Some(0);
    assert_eq!(world.meet(1, 2), Ok(()));
    assert!(matches!(world.machine(1).error, Some(NodeError::Directory(_))));
    assert!(world.machine(2).inbox.is_empty());
}

#[test]
fn a_node_that_could_not_store_its_identity_does_not_introduce_itself_with_it() {
    let mut world = World::new(2, 2);
    let introduction = world.machine(2).node.introduction();
    let machine = world.machine(1);
    machine.effects.torn_after = Some(0);
    machine.meet(&introduction).unwrap();
    assert_eq!(machine.node.introduction().stored, None);
    assert_eq!(machine.node.welcome(true).replica.unwrap().stored, None);
}

#[test]
fn a_failed_sync_stops_the_node_before_anything_more_is_answered() {
    let mut world = World::formed(3, 2);
    world.request(1, 1, 1, set("a", "1"));
    world.deliver(2);
    world.work_log(2);
    let (from, bytes) = world.machine(1).inbox.pop_back().unwrap();
    let now = world.now;
    let machine = world.machine(1);
    let durable = LogEvent::Durable(Durable {
        generation: 0,
        index: 2,
        disk: Duration::ZERO,
        sync: Duration::ZERO,
        entries: 1,
        bytes: 1,
    });
    // The node handles all these events in one iteration of the event loop. Without the failed sync, this iteration
    // would commit the write.
    for event in [
        Event::Log(LogEvent::Failed(failed_sync())),
        Event::Log(durable),
        Event::message(member(from.get()), &bytes).unwrap(),
    ] {
        machine.handle(now, event);
    }
    world.finish(1);
    assert!(matches!(world.machine(1).error, Some(NodeError::Log(_))));
    assert!(world.answers(1).is_empty());
}

/// A cluster with a checkpoint about every `interval` bytes of entries.
pub(super) fn checkpointing(interval: u64) -> World {
    checkpointing_at(2, interval)
}

fn checkpointing_at(quorum: u8, interval: u64) -> World {
    World::with(3, quorum, |settings| {
        settings.checkpoint_interval_bytes = interval;
        settings.tail_bytes_max = 0;
    })
    .form()
}

pub(super) fn write_some(world: &mut World, count: usize) {
    for _ in 0..count {
        world.ask(1, set("key", &"v".repeat(1000)));
    }
}

/// Completes a checkpoint that a node has begun: takes its blocks, writes the file and reports it.
pub(super) fn take_checkpoint(world: &mut World, id: u8, header: &CheckpointHeader) -> Vec<Block> {
    while world.machine(id).blocks.last().is_none_or(|(_, is_last)| !is_last) {
        world.event(id, Event::Checkpoint(CheckpointEvent::WantsBlock));
    }
    let blocks = std::mem::take(&mut world.machine(id).blocks);
    let (disk, directory) = (world.disk(id), Path::new(CHECKPOINTS));
    let mut writer = CheckpointWriter::create(Arc::new(disk.clone()), directory, header).unwrap();
    let blocks: Vec<_> =
        blocks.into_iter().map(|(block, _)| block).filter(|block| !block.is_empty()).collect();
    blocks.iter().for_each(|block| writer.block(block).unwrap());
    let info = writer.finish().unwrap();
    checkpoint::remove_older(&disk, directory, checkpoint::KEPT).unwrap();
    world.event(id, Event::Checkpoint(CheckpointEvent::Written(info)));
    blocks
}

#[test]
fn leader_and_follower_take_the_same_checkpoint_at_the_same_index() {
    let mut world = checkpointing_at(3, 5000);
    write_some(&mut world, 7);
    let headers: Vec<_> = world.ids().map(|id| world.machine(id).checkpoints.clone()).collect();
    assert_eq!((headers[0].len(), headers[0][0].terms.as_slice()), (1, &[(1, 1)][..]));
    assert!(headers.iter().all(|header| *header == headers[0]), "{headers:?}");
    let header = headers[0][0].clone();
    assert!(header.index < 8, "more was written since");
    let blocks: Vec<_> = world.ids().map(|id| take_checkpoint(&mut world, id, &header)).collect();
    assert!(!blocks[0].is_empty() && blocks.iter().all(|taken| *taken == blocks[0]));
}

/// Begins a checkpoint of 100 blocks, and writes a number of entries that are a little smaller than a block.
/// Returns how many blocks the node then adds in each of two iterations.
fn blocks_of_two_iterations(keeps_up: bool, entries: usize) -> [usize; 2] {
    let mut world = World::with(1, 1, |settings| {
        settings.checkpoint_interval_bytes = 100 * BLOCK_BYTES as u64;
        settings.checkpoint_keeps_up = keeps_up;
    });
    world.settle();
    let value = "v".repeat(BLOCK_BYTES);
    for key in 0..100 {
        world.ask(1, set(&key.to_string(), &value));
    }
    assert_eq!(world.machine(1).checkpoints.len(), 1);
    for _ in 0..entries {
        world.ask(1, set("new", &value[100..]));
    }
    [(); 2].map(|()| {
        world.event(1, Event::Checkpoint(CheckpointEvent::WantsBlock));
        world.machine(1).blocks.drain(..).count()
    })
}

#[test]
fn a_checkpoint_grows_twice_as_fast_as_the_log_but_by_at_most_4_mib_in_an_iteration() {
    assert_eq!(blocks_of_two_iterations(true, 0), [1, 1]);
    assert_eq!(blocks_of_two_iterations(true, 10), [20, 1]);
    assert_eq!(blocks_of_two_iterations(true, 50), [64, 1]);
}

#[test]
fn a_checkpoint_with_a_fixed_rate_gets_no_extra_blocks() {
    assert_eq!(blocks_of_two_iterations(false, 10), [1, 1]);
}

#[test]
fn replicas_of_a_growing_store_take_the_same_checkpoints_although_one_starts_from_a_checkpoint() {
    let mut world = checkpointing_at(3, 5000);
    let mut taken = [Vec::new(), Vec::new()];
    for key in 0..50 {
        world.ask(1, set(&key.to_string(), &"v".repeat(1000)));
        for (id, taken) in (1..).zip(&mut taken) {
            let Some(header) = world.machine(id).checkpoints.pop() else { continue };
            take_checkpoint(&mut world, id, &header);
            taken.push(header.index);
        }
        if key == 25 {
            world.restart(2);
            world.meet_all();
            world.settle();
        }
    }
    assert_eq!((taken[0].len(), &taken[0]), (4, &taken[1]));
}

#[test]
fn a_restart_does_not_move_the_next_checkpoint() {
    let mut world = checkpointing_at(3, 5000);
    write_some(&mut world, 3);
    world.restart(2);
    assert!(world.machine(2).node.store().keys() > 0, "it has replayed entries");
    world.meet_all();
    world.settle();
    write_some(&mut world, 3);
    let headers: Vec<_> = [1, 2].into_iter().map(|id| world.machine(id).checkpoints.clone()).collect();
    assert_eq!((headers[0].len(), &headers[0]), (1, &headers[1]));
}

/// A leader that has taken three checkpoints, and keeps its log for an isolated follower. Also returns the
/// indexes of the checkpoints.
fn with_log_held() -> (World, Vec<Index>) {
    let mut world = checkpointing(20_000);
    world.isolate(3);
    let mut indexes = Vec::new();
    for _ in 0..3 {
        while world.machine(1).checkpoints.is_empty() {
            write_some(&mut world, 1);
        }
        let header = world.machine(1).checkpoints.remove(0);
        take_checkpoint(&mut world, 1, &header);
        indexes.push(header.index);
    }
    world.settle();
    (world, indexes)
}

pub(super) fn log_is_full() -> Event<'static> {
    log_is_blocked(io::ErrorKind::StorageFull)
}

pub(super) fn log_is_blocked(why: io::ErrorKind) -> Event<'static> {
    let source = why.into();
    Event::Log(LogEvent::Blocked(LogError::NoRoom { operation: "write", file: "log".into(), source }))
}

fn no_room_for_a_checkpoint() -> CheckpointError {
    let source = io::ErrorKind::StorageFull.into();
    CheckpointError::Io { doing: "write", path: "checkpoint".into(), source }
}

/// The checkpoints in a node's directory, oldest first.
fn checkpoints_on_disk(world: &mut World, id: u8) -> Vec<Index> {
    checkpoint::list(&world.disk(id), Path::new(CHECKPOINTS)).unwrap()
}

#[test]
fn a_disk_that_stays_full_keeps_only_the_newest_checkpoint_and_the_log_after_it() {
    let (mut world, indexes) = with_log_held();
    world.event(1, log_is_full());
    world.advance(HEARTBEAT);
    world.settle();
    assert_eq!(checkpoints_on_disk(&mut world, 1), indexes[1..], "less log may be enough");
    for _ in 0..50 {
        world.advance(HEARTBEAT);
        world.settle();
    }
    assert_eq!(checkpoints_on_disk(&mut world, 1), indexes[2..]);
    let first = world.status(1).status().log_first;
    assert!(first > indexes[1] && first <= indexes[2] + 1, "{first} {indexes:?}");
    world.event(1, Event::Log(LogEvent::Resumed));
    write_some(&mut world, 1);
    let applied = world.machine(1).node.replica().unwrap().applied();
    world.restart(1);
    world.meet_all();
    world.settle();
    write_some(&mut world, 1);
    assert!(world.machine(1).node.replica().unwrap().applied() > applied);
}

#[test]
fn a_disk_that_stays_full_keeps_nothing_of_a_received_checkpoint_that_is_not_needed() {
    for mut world in [with_log_held().0, checkpointing(1 << 20)] {
        // In each pass, the node has a received checkpoint that it does not need. In the first of the two
        // clusters, the first pass also has an older checkpoint to remove.
        for _ in 0..2 {
            let applied = world.machine(1).node.replica().unwrap().applied();
            let directory = Path::new(CHECKPOINTS);
            let [needless, needed] =
                [applied, applied + 1].map(|index| directory.join(format!("{index:020}.part")));
            [&needless, &needed].into_iter().for_each(|part| drop(world.disk(1).create(part))); // One may exist.
            let newest = checkpoints_on_disk(&mut world, 1).pop();
            world.event(1, log_is_full());
            for _ in 0..50 {
                world.advance(HEARTBEAT);
                world.settle();
            }
            let files = world.files(1, "checkpoint");
            assert!(!files.contains(&needless) && files.contains(&needed));
            assert_eq!(checkpoints_on_disk(&mut world, 1), Vec::from_iter(newest));
            world.event(1, Event::Log(LogEvent::Resumed));
            write_some(&mut world, 1);
        }
    }
}

#[test]
fn a_checkpoint_that_finds_no_room_makes_room_for_the_next_one() {
    let (mut world, indexes) = with_log_held();
    for is_received in [false, true] {
        let newest = checkpoints_on_disk(&mut world, 1).pop().unwrap();
        while world.machine(1).checkpoints.is_empty() {
            write_some(&mut world, 1);
        }
        let mut header = world.machine(1).checkpoints.remove(0);
        if is_received {
            take_checkpoint(&mut world, 1, &header);
            let error = no_room_for_a_checkpoint();
            world.event(1, Event::Transfer(TransferEvent::NoRoom { index: header.index + 1, error }));
        } else {
            world.event(1, Event::Checkpoint(CheckpointEvent::Failed(no_room_for_a_checkpoint())));
            header.index = newest;
        }
        world.advance(HEARTBEAT);
        world.settle();
        assert_eq!(checkpoints_on_disk(&mut world, 1), [header.index], "{indexes:?}");
    }
}

#[test]
fn a_full_disk_keeps_no_log_for_a_follower_that_is_away() {
    let (mut world, indexes) = with_log_held();
    world.event(1, log_is_full());
    world.event(1, Event::Connected(member(3)));
    world.advance(HEARTBEAT);
    world.work_log(1);
    assert_eq!(world.status_without_rest(1).status().log_first, 1, "one that is back may still catch up");
    world.event(1, Event::Disconnected(node_id(3)));
    world.advance(HEARTBEAT);
    world.settle();
    let answer = world.status(1);
    let first = answer.status().log_first;
    assert!(first > indexes[0] && first <= indexes[1] + 1, "{first} {indexes:?}");
    world.event(1, Event::Log(LogEvent::Resumed));
    world.meet_all();
    world.settle();
    world.advance(HEARTBEAT);
    world.settle();
    let applied = |id: u8| world.machines[usize::from(id) - 1].node.replica().unwrap().applied();
    assert_eq!(applied(3), applied(1), "it catches up by a checkpoint");
}

#[test]
fn the_log_is_dropped_below_the_older_checkpoint_and_not_what_a_follower_lacks() {
    let (mut world, indexes) = with_log_held();
    let answer = world.status(1);
    assert_eq!(
        (answer.status().checkpoint, answer.status().log_first),
        (indexes[2], 1),
        "node 3 lacks it all"
    );
    assert!(answer.status().log_bytes_held > 20_000, "{}", answer.status().log_bytes_held);
    world.meet_all();
    world.settle();
    world.advance(HEARTBEAT);
    world.settle();
    let answer = world.status(1);
    let first = answer.status().log_first;
    assert!(first > indexes[0] / 2 && first <= indexes[1] + 1, "{first} {indexes:?}");
    assert_eq!(answer.status().log_bytes_held, 0);
}

#[test]
fn a_checkpoint_that_fails_keeps_the_log_and_the_node() {
    let mut world = checkpointing(5000);
    write_some(&mut world, 7);
    world.event(1, Event::Checkpoint(CheckpointEvent::Failed(no_room_for_a_checkpoint())));
    world.event(1, Event::Checkpoint(CheckpointEvent::WantsBlock)); // This event was under way.
    assert!(world.machine(1).error.is_none() && world.machine(1).blocks.is_empty());
    assert_eq!(world.status(1).status().log_first, 1);
    write_some(&mut world, 7);
    assert_eq!(world.machine(1).checkpoints.len(), 2, "the next one is taken");
}

#[test]
fn a_checkpoint_whose_sync_fails_stops_the_node() {
    let mut world = checkpointing(5000);
    write_some(&mut world, 7);
    let error = CheckpointError::Sync { path: "checkpoint".into(), source: io::Error::other("gone") };
    world.event(1, Event::Checkpoint(CheckpointEvent::Failed(error)));
    assert!(matches!(world.machine(1).error, Some(NodeError::Checkpoint(_))));
}

#[test]
fn want_of_threads_or_descriptors_costs_no_checkpoint() {
    let (mut world, indexes) = with_log_held();
    let kept = checkpoints_on_disk(&mut world, 1);
    assert_eq!(kept, indexes[1..]);
    while world.machine(1).checkpoints.is_empty() {
        write_some(&mut world, 1);
    }
    world.machine(1).checkpoints.clear();
    // `begin_checkpoint` reports this error if no thread can be started (EAGAIN), although the disk has room.
    let source = io::ErrorKind::WouldBlock.into();
    let error = CheckpointError::Io { doing: "start a thread for", path: "checkpoint".into(), source };
    world.event(1, Event::Checkpoint(CheckpointEvent::Failed(error)));
    world.settle();
    assert_eq!(checkpoints_on_disk(&mut world, 1), kept);

    let source = io::ErrorKind::WouldBlock.into();
    let error = CheckpointError::Io { doing: "open", path: "checkpoint".into(), source };
    world.event(1, Event::Transfer(TransferEvent::NoRoom { index: kept[1] + 1, error }));
    world.settle();
    assert_eq!(checkpoints_on_disk(&mut world, 1), kept);

    world.event(1, log_is_blocked(io::ErrorKind::WouldBlock));
    for _ in 0..50 {
        world.advance(HEARTBEAT);
        world.settle();
    }
    assert_eq!(checkpoints_on_disk(&mut world, 1), kept);
    assert_eq!(world.status(1).status().obstacle, Some(Obstacle::DiskFull), "it takes no writes");
}

#[test]
fn after_a_large_delete_few_writes_cause_a_checkpoint_of_the_remaining_data() {
    let value = "v".repeat(1_000_000);
    let mut world = World::with(3, 2, |settings| settings.checkpoint_interval_bytes = 1_000_000).form();
    // The data doubles between checkpoints, so the last key causes one.
    for key in 0..16 {
        world.ask(1, set(&key.to_string(), &value)).receipt();
        super::files::pass(&mut world);
    }
    let before = checkpoints_on_disk(&mut world, 1);
    for key in 0..16 {
        world.ask(1, write(Mutation::Delete { key: key.to_string().as_bytes() })).receipt();
        super::files::pass(&mut world);
    }
    assert_eq!(checkpoints_on_disk(&mut world, 1), before, "the delete alone causes none");
    (0..2).for_each(|_| _ = world.ask(1, set("key", &value)).receipt());
    super::files::pass(&mut world);
    assert_ne!(checkpoints_on_disk(&mut world, 1), before);
}
