//! Tests of checkpoint transfers to a follower that lacks entries which the leader's log no longer holds.

mod overtaken;

use quorate_protocol::peer::RequestVote;

use super::bounds::{log_first, retaining, write_checkpoints, write_checkpoints_with};
use super::disks::{take_checkpoint, write_some};
use super::*;

/// A cluster whose node 3 was isolated while the leader dropped entries that node 3 lacks.
pub(super) fn with_a_follower_far_behind() -> World {
    let mut world = retaining(0);
    world.isolate(3);
    write_checkpoints(&mut world, 3);
    assert!(log_first(&mut world) > last(&mut world, 3) + 1, "it cannot be fed from the log");
    world
}

fn last(world: &mut World, id: u8) -> Index {
    world.machine(id).node.replica().unwrap().last()
}

pub(super) fn catch_up(world: &mut World) {
    world.meet_all();
    for _ in 0..30 {
        world.settle();
        world.advance(HEARTBEAT);
    }
    world.settle();
}

/// All keys of a store, each with its revision and value.
fn state(world: &mut World, id: u8) -> Vec<(Vec<u8>, Index, Vec<u8>)> {
    let range = Range { start: b"", end: RangeEnd::Open };
    let items = world.machine(id).node.store().scan(&range);
    items.map(|item| (item.key.to_vec(), item.record.revision, item.record.value.to_vec())).collect()
}

fn assert_intact(world: &mut World) {
    assert!(world.machines.iter().all(|machine| machine.error.is_none()));
    assert_eq!(state(world, 3), state(world, 1));
    assert_eq!(last(world, 3), last(world, 1));
    let answer = world.status(1);
    let follower = answer.status().followers[1];
    assert_eq!((follower.checkpoint, follower.reachable, follower.entries_behind), (None, true, 0));
}

/// Runs step by step until node 3 has received a part of the checkpoint. Returns the size of that part.
pub(super) fn receive_some(world: &mut World) -> u64 {
    world.meet_all();
    for _ in 0..1000 {
        for id in world.ids() {
            world.deliver(id);
            world.work_log(id);
            if let Some(command) = world.machine(id).effects.transfers.pop_front() {
                world.transfer(id, command);
            }
        }
        let answer = world.status_without_rest(1);
        if let Some(transfer) = answer.status().followers[1].checkpoint
            && (1..transfer.bytes_total).contains(&transfer.bytes_received)
        {
            return transfer.bytes_received;
        }
        world.now += HEARTBEAT / 10;
        world.ids().for_each(|id| world.event(id, Event::Tick));
    }
    panic!("nothing is sent");
}

/// A cluster whose checkpoints take several pieces to send. Node 3 is isolated, and lacks one.
fn with_a_large_checkpoint() -> World {
    with_a_large_checkpoint_after(|_| {})
}

/// The same, but node 3 has what `begin` writes.
pub(super) fn with_a_large_checkpoint_after(begin: impl FnOnce(&mut World)) -> World {
    let mut world = World::with(3, 2, |settings| {
        settings.checkpoint_interval_bytes = 2 << 20;
        settings.tail_bytes_max = 0;
        settings.log_retention_bytes = 0;
    })
    .form();
    begin(&mut world);
    world.isolate(3);
    for key in 0..20 {
        world.ask(1, set(&format!("key {key}"), &"v".repeat(100_000))).receipt();
    }
    write_checkpoints_with(&mut world, 2, &"v".repeat(100_000));
    assert!(log_first(&mut world) > last(&mut world, 3) + 1);
    world
}

#[test]
fn a_follower_that_lacks_what_was_dropped_gets_a_checkpoint_and_then_the_log() {
    let mut world = with_a_follower_far_behind();
    write_some(&mut world, 3);
    catch_up(&mut world);
    assert_intact(&mut world);
    let newest = world.status(1).status().checkpoint;
    assert_eq!((world.status(3).status().checkpoint, log_first_of(&mut world, 3)), (newest, newest + 1));
    world.isolate(2);
    world.ask(1, set("a", "it counts again")).receipt();
    assert_eq!(world.files(3, "checkpoint").len(), 1, "of its own it has none any more, and no part");
}

fn log_first_of(world: &mut World, id: u8) -> Index {
    world.status(id).status().log_first
}

#[test]
fn a_follower_gets_a_checkpoint_instead_of_an_entry_that_the_leader_cannot_read() {
    let mut world = retaining(1 << 30);
    world.isolate(3);
    write_some(&mut world, 10);
    let damaged = last(&mut world, 3) + 5;
    damage_entry(&mut world, 1, damaged);
    catch_up(&mut world);
    assert_eq!(last(&mut world, 3), damaged - 1, "no checkpoint contains the damaged entry yet");
    write_checkpoints(&mut world, 1);
    catch_up(&mut world);
    assert_intact(&mut world);
}

#[test]
fn a_damaged_entry_after_the_newest_checkpoint_does_not_end_all_writes() {
    let mut world = retaining(1 << 30);
    world.isolate(3);
    write_some(&mut world, 10);
    let damaged = last(&mut world, 3) + 5;
    damage_entry(&mut world, 1, damaged);
    world.isolate(2); // For ever: its disk is gone. The damaged entry is applied at node 1.
    world.meet(1, 3).unwrap();
    world.meet(3, 1).unwrap();
    catch_up_with_new_checkpoints(&mut world);
    let answer = world.ask(1, set("a", "1"));
    assert!(matches!(answer.outcome(), Outcome::Written { .. }), "{:?}", answer.outcome());
}

#[test]
fn a_damaged_checkpoint_and_a_damaged_entry_below_it_do_not_keep_a_follower_away() {
    let mut world = retaining(1 << 30);
    world.isolate(3);
    let newest = write_checkpoints(&mut world, 2)[1];
    damage_entry(&mut world, 1, newest);
    let file = world.files(1, "checkpoint").pop().unwrap();
    world.flip(1, &file, |bytes| Some(bytes.len() / 2));
    world.meet_all();
    catch_up_with_new_checkpoints(&mut world);
    world.settle();
    assert_intact(&mut world);
}

/// Lets time pass while the leader writes the checkpoints that it begins.
fn catch_up_with_new_checkpoints(world: &mut World) {
    for _ in 0..100 {
        for id in world.ids() {
            world.deliver(id);
            world.work_log(id);
            world.work_transfers(id);
        }
        if let Some(header) = world.machine(1).checkpoints.pop() {
            take_checkpoint(world, 1, &header);
        }
        world.advance(HEARTBEAT);
    }
}

/// Flips a bit in an entry of a node's log.
fn damage_entry(world: &mut World, id: u8, index: Index) {
    let entry = world.machine(id).log.reader().read(index, 1).unwrap();
    // Stamps interrupt a long entry in the file, so only its header is looked for.
    let header = &entry[..quorate_protocol::entry::HEADER_BYTES];
    let payload =
        |bytes: &[u8]| Some(bytes.windows(header.len()).position(|window| window == header)? + header.len());
    assert!(world.files(id, "log").iter().any(|file| world.flip(id, file, payload)), "it is in no file");
}

#[test]
fn what_was_caught_up_by_a_checkpoint_is_there_after_a_restart() {
    let mut world = with_a_follower_far_behind();
    catch_up(&mut world);
    world.isolate(3);
    write_some(&mut world, 2);
    world.restart(3);
    let newest = world.status(3).status().checkpoint;
    assert!(newest > 0 && last(&mut world, 3) >= newest);
    assert!(!state(&mut world, 3).is_empty());
    catch_up(&mut world);
    assert_intact(&mut world);
}

#[test]
fn a_follower_that_gets_a_checkpoint_answers_heartbeats_and_does_not_count() {
    let mut world = with_a_large_checkpoint();
    receive_some(&mut world);
    world.isolate(2);
    for _ in 0..20 {
        world.now += HEARTBEAT;
        world.event(1, Event::Tick);
        world.deliver(3);
        world.deliver(1);
    }
    assert_eq!(world.ask_without_rest(1, set("a", "1")).refusal(), Refusal::NoQuorum { have: 1, need: 2 });
    catch_up(&mut world);
    assert_intact(&mut world);
}

#[test]
fn a_transfer_goes_on_after_a_broken_link_and_after_a_restart_of_the_follower() {
    for restarts in [false, true] {
        let mut world = with_a_large_checkpoint();
        let received = receive_some(&mut world);
        match restarts {
            true => world.restart(3),
            false => world.isolate(3),
        }
        let received_again = receive_some(&mut world);
        assert!(received_again >= received, "it was not started again");
        catch_up(&mut world);
        assert_intact(&mut world);
    }
}

#[test]
fn a_checkpoint_that_arrives_damaged_is_never_used_and_asked_for_again() {
    let mut world = with_a_large_checkpoint();
    receive_some(&mut world);
    let before = state(&mut world, 3);
    let part = world.files(3, "checkpoint").pop().unwrap();
    assert_eq!(part.extension().unwrap(), "part");
    world.flip(3, &part, |_| Some(1000));
    while world.files(3, "checkpoint").contains(&part) {
        assert_eq!(state(&mut world, 3), before);
        for id in world.ids() {
            world.deliver(id);
            world.work_transfers(id);
        }
        world.advance(HEARTBEAT);
    }
    assert_eq!(state(&mut world, 3), before, "it is gone, and nothing came of it");
    catch_up(&mut world);
    assert_intact(&mut world);
}

#[test]
fn a_leader_whose_newest_checkpoint_is_damaged_sends_the_one_before() {
    let mut world = with_a_follower_far_behind();
    let [previous, newest] = &world.files(1, "checkpoint")[..] else { panic!() };
    let (previous, newest) = (previous.clone(), newest.clone());
    world.flip(1, &newest, |bytes| Some(bytes.len() / 2));
    catch_up(&mut world);
    assert_intact(&mut world);
    assert_eq!(world.files(3, "checkpoint")[0].file_name(), previous.file_name());
}

#[test]
fn after_a_transfer_has_found_damage_only_an_intact_checkpoint_replaces_the_older() {
    for is_damaged in [false, true] {
        let mut world = with_a_follower_far_behind();
        let [older, newest] = world.files(1, "checkpoint").try_into().unwrap();
        world.flip(1, &newest, |bytes| Some(bytes.len() / 2));
        world.ask(1, set("later", &"v".repeat(500))).receipt();
        catch_up(&mut world);
        assert!(world.machine(1).node.base.storage.checkpoints.is_taking());
        super::files::write_third_checkpoint(&mut world, is_damaged);
        assert_eq!(world.files(1, "checkpoint").contains(&older), is_damaged);
    }
}

#[test]
fn the_bound_of_the_log_beats_a_transfer_which_begins_anew_with_a_newer_checkpoint() {
    let mut world = with_a_large_checkpoint();
    receive_some(&mut world);
    let index = |world: &mut World| {
        let answer = world.status_without_rest(1);
        answer.status().followers[1].checkpoint.map(|transfer| transfer.index)
    };
    let first = index(&mut world).unwrap();
    let under_way = std::mem::take(&mut world.machine(3).inbox);
    world.isolate(3);
    write_checkpoints_with(&mut world, 3, &"v".repeat(100_000));
    world.advance(HEARTBEAT);
    assert!(log_first(&mut world) > first + 1, "the log is not kept for it");
    world.machine(3).inbox = under_way; // The messages under way arrive late.
    world.meet_all();
    receive_some(&mut world);
    assert!(index(&mut world).unwrap() > first);
    catch_up(&mut world);
    assert_intact(&mut world);
}

#[test]
fn the_log_behind_a_checkpoint_that_is_sent_is_kept_within_the_bound() {
    assert!(resumes_a_transfer_after(3, 600 * HEARTBEAT, 1 << 30));
}

#[test]
fn by_default_a_transfer_is_resumed_after_a_break_that_is_short_or_has_few_writes() {
    let resumes = |checkpoints, seconds| {
        resumes_a_transfer_after(
            checkpoints,
            Duration::from_secs(seconds),
            NodeSettings::LOG_RETENTION_AUTOMATIC,
        )
    };
    assert_eq!([resumes(6, 1), resumes(1, 600), resumes(6, 600)], [true, true, false]);
}

/// Whether node 3 needs a checkpoint after it has missed so many single writes of this size. The store has 100 kB.
fn needs_checkpoint_after(writes: usize, value_bytes: usize, is_connected: bool) -> bool {
    let mut world = retaining(NodeSettings::LOG_RETENTION_AUTOMATIC);
    world.ask(1, set("large", &"v".repeat(100_000)));
    write_checkpoints(&mut world, 1);
    if is_connected {
        world.mute(3)
    } else {
        world.isolate(3)
    }
    for _ in 0..writes {
        world.ask(1, set("key", &"v".repeat(value_bytes)));
        for header in std::mem::take(&mut world.machine(1).checkpoints) {
            take_checkpoint(&mut world, 1, &header);
        }
    }
    write_checkpoints_with(&mut world, 2, &"v".repeat(20_000));
    world.advance(HEARTBEAT);
    world.settle();
    log_first(&mut world) > last(&mut world, 3) + 1
}

#[test]
fn by_default_a_follower_catches_up_by_the_cheaper_way_whether_it_is_connected_or_not() {
    for is_connected in [false, true] {
        assert!(!needs_checkpoint_after(600, 1, is_connected), "small entries in large files");
        assert!(needs_checkpoint_after(50, 20_000, is_connected));
    }
}

#[test]
fn by_default_a_connected_follower_keeps_its_log_while_writes_overtake_its_transfer() {
    let mut world = with_a_large_checkpoint();
    world.machine(1).node.base.storage.retention_bytes = NodeSettings::LOG_RETENTION_AUTOMATIC;
    receive_some(&mut world);
    let index = world.status_without_rest(1).status().followers[1].checkpoint.unwrap().index;
    world.mute(3);
    write_checkpoints_with(&mut world, 6, &"v".repeat(100_000));
    world.advance(HEARTBEAT);
    world.settle();
    assert!(log_first(&mut world) <= index + 1);
}

/// Whether a follower catches up by the checkpoint that it was receiving before it missed so many more.
fn resumes_a_transfer_after(checkpoints: usize, absence: Duration, retention_bytes: u64) -> bool {
    let mut world = with_a_large_checkpoint();
    world.machine(1).node.base.storage.retention_bytes = retention_bytes;
    receive_some(&mut world);
    let answer = world.status_without_rest(1);
    let index = answer.status().followers[1].checkpoint.unwrap().index;
    world.isolate(3);
    write_checkpoints_with(&mut world, checkpoints, &"v".repeat(100_000));
    for time in [absence, HEARTBEAT] {
        world.advance(time);
        world.settle();
    }
    let is_kept = log_first(&mut world) <= index + 1;
    catch_up(&mut world);
    assert_eq!(world.files(3, "checkpoint").first().and_then(|file| index_of(file)) == Some(index), is_kept);
    assert_intact(&mut world);
    is_kept
}

fn index_of(file: &std::path::Path) -> Option<Index> {
    file.file_stem()?.to_str()?.parse().ok()
}

/// Lets a heartbeat pass while each message is on its way.
fn pass_with_long_lines(world: &mut World) {
    let under_way: Vec<_> = world.ids().map(|id| std::mem::take(&mut world.machine(id).inbox)).collect();
    for (id, messages) in world.ids().zip(under_way) {
        for (from, bytes) in messages {
            let from = world.identity(from.get());
            world.event(id, Event::message(from, &bytes).unwrap());
        }
    }
    for id in world.ids() {
        world.work_log(id);
        world.work_transfers(id);
    }
    world.advance(HEARTBEAT);
}

#[test]
fn the_log_after_a_checkpoint_is_kept_until_the_follower_has_said_what_it_holds() {
    let mut world = with_a_follower_far_behind();
    world.machine(1).node.base.storage.retention_bytes = 1 << 30;
    world.meet_all();
    let sent = (0..100).find_map(|_| {
        pass_with_long_lines(&mut world);
        let answer = world.status_without_rest(1);
        answer.status().followers[1].checkpoint.map(|transfer| transfer.index)
    });
    world.isolate(3);
    write_checkpoints(&mut world, 4);
    world.meet_all();
    for _ in 0..50 {
        pass_with_long_lines(&mut world);
    }
    assert_eq!(world.files(3, "checkpoint").first().and_then(|file| index_of(file)), sent, "one is enough");
    catch_up(&mut world);
    assert_intact(&mut world);
}

#[test]
fn a_checkpoint_of_its_own_is_given_up_when_one_is_loaded() {
    let mut world = with_a_follower_far_behind();
    let header = CheckpointHeader {
        index: 1,
        term: 1,
        cluster: checkpoint::NO_CLUSTER,
        terms: vec![(1, 1)],
        members: Vec::new(),
        configuration: None,
        is_extended: false,
        is_shard: false,
    };
    let node = &mut world.machine(3).node;
    node.base.storage.checkpoints = storage::Checkpoints::new(1, 0, 0);
    assert!(node.base.storage.checkpoints.applied(header.index, 1, 0, 0));
    node.base.storage.store.begin_snapshot();
    catch_up(&mut world);
    assert!(
        !world.machine(3).node.base.storage.checkpoints.is_taking()
            || !world.machine(3).checkpoints.is_empty()
    );
    world.event(3, Event::Checkpoint(CheckpointEvent::WantsBlock));
    assert_intact(&mut world);
}

/// Candidates check no vote that names term 0 (R27).
#[test]
fn a_vote_names_a_term_also_if_a_checkpoint_has_replaced_the_entry() {
    let mut world = with_a_follower_far_behind();
    catch_up(&mut world);
    for restarts in [false, true] {
        if restarts {
            world.restart(3);
            world.meet(3, 2).unwrap();
        }
        let request = RequestVote { term: 9, pre_vote: true, hand_over: false, last_index: 0, last_term: 0 };
        let message = PeerMessage::RequestVote(request);
        world.event(3, Event::Message { from: member(2), message, postscript: None });
        let (_, vote) = world.machine(2).inbox.pop_back().unwrap();
        let Ok(Event::Message { postscript, .. }) = Event::message(member(3), &vote) else { panic!() };
        assert!(matches!(postscript, Some(Postscript::Committed(1.., 1))), "{postscript:?}");
    }
}
