//! Tests of the thread that writes a checkpoint.

use std::sync::mpsc::{self, Receiver};
use std::time::Duration;

use super::*;
use crate::storage::disk::bounded::BoundedDisk;

/// Ends a test that would otherwise hang. The limit is generous, because correct code never reaches it.
const TIMEOUT: Duration = Duration::from_secs(60);

fn start(
    disk: impl Disk,
    directory: &Path,
    bytes_per_second: u64,
) -> (CheckpointThread, Receiver<CheckpointEvent>) {
    let (sender, events) = mpsc::channel();
    let on_event = move |event| sender.send(event).unwrap_or_default();
    let directory = directory.to_owned();
    let thread =
        CheckpointThread::start(Arc::new(disk), directory, header(10), bytes_per_second, on_event).unwrap();
    (thread, events)
}

/// Acts as the event loop: adds a block each time the checkpoint thread wants one, and returns the last
/// event.
fn feed(thread: &CheckpointThread, events: &Receiver<CheckpointEvent>, state: &State) -> CheckpointEvent {
    let mut blocks = blocks(state).into_iter();
    let mut complete = false;
    loop {
        while !complete && thread.wants_block() {
            match blocks.next() {
                Some(block) => thread.block(block, BlockPace::Limited),
                None => {
                    thread.complete();
                    complete = true;
                }
            }
        }
        match events.recv_timeout(TIMEOUT).unwrap() {
            CheckpointEvent::WantsBlock => {}
            last => return last,
        }
    }
}

#[test]
fn the_thread_writes_what_the_writer_writes_and_removes_older_ones() {
    let (by_thread, by_hand) = (TempDir::new().unwrap(), TempDir::new().unwrap());
    let state = large_state(50_000);
    for index in [6, 7, 8] {
        write(by_thread.path(), index, &small_state(5));
    }
    let (thread, events) = start(RealDisk, by_thread.path(), 0);
    let CheckpointEvent::Written(info) = feed(&thread, &events, &state) else { panic!("not written") };
    assert_eq!(info, write(by_hand.path(), 10, &state));
    assert!(info.bytes > 5 << 20);
    assert_eq!(list(&RealDisk, by_thread.path()).unwrap(), [8, 10]);
    assert_eq!(load(by_thread.path()).unwrap().unwrap().1, state);
}

#[test]
fn an_empty_state_is_written_by_the_thread() {
    let directory = TempDir::new().unwrap();
    let (thread, events) = start(RealDisk, directory.path(), DEFAULT_BYTES_PER_SECOND);
    assert!(matches!(feed(&thread, &events, &State::new()), CheckpointEvent::Written(_)));
}

#[test]
fn the_thread_syncs_at_every_mebibyte() {
    let directory = TempDir::new().unwrap();
    let disk = TraceDisk::default();
    let (thread, events) = start(disk.clone(), directory.path(), 0);
    let state = large_state(50_000);
    let CheckpointEvent::Written(info) = feed(&thread, &events, &state) else { panic!("not written") };
    let operations = disk.take_operations();
    let syncs = operations.iter().filter(|operation| *operation == "sync 00000000000000000010.tmp").count();
    // Each sync covers at most one block more than a mebibyte, and there is one sync at the end.
    let fewest = info.bytes as usize / ((1 << 20) + 2 * BLOCK_BYTES);
    assert!((fewest + 1..=info.bytes as usize / (1 << 20) + 1).contains(&syncs), "{syncs} syncs");
}

#[test]
fn a_dropped_thread_neither_waits_for_its_rate_nor_leaves_a_file() {
    let directory = TempDir::new().unwrap();
    // At one byte per second, the first block alone takes 18 hours. So this test ends only if the drop does
    // not wait for the rate limit.
    let (thread, events) = start(RealDisk, directory.path(), 1);
    let mut blocks = blocks(&large_state(5000)).into_iter();
    thread.block(blocks.next().unwrap(), BlockPace::Limited);
    assert!(matches!(events.recv_timeout(TIMEOUT).unwrap(), CheckpointEvent::WantsBlock));
    thread.block(blocks.next().unwrap(), BlockPace::Limited);
    thread.block(blocks.next().unwrap(), BlockPace::Limited);
    assert!(!thread.wants_block());

    drop(thread);
    assert!(events.recv_timeout(TIMEOUT).is_err(), "a checkpoint that was given up reports nothing");
    assert_eq!(names(directory.path()), [""; 0]);
}

#[test]
fn extra_blocks_wait_neither_for_room_nor_for_the_rate() {
    let directory = TempDir::new().unwrap();
    let state = large_state(5000);
    let (thread, events) = start(RealDisk, directory.path(), 1);
    blocks(&state).into_iter().for_each(|block| thread.block(block, BlockPace::Extra));
    thread.complete();
    while matches!(events.recv_timeout(TIMEOUT).unwrap(), CheckpointEvent::WantsBlock) {}
    assert_eq!(load(directory.path()).unwrap().unwrap().1, state);
}

#[test]
fn a_full_disk_ends_the_thread_and_gives_the_space_back() {
    let directory = TempDir::new().unwrap();
    let disk = TraceDisk::default();
    let (thread, events) = start(disk.clone(), directory.path(), 0);
    // The thread creates the checkpoint's file before it takes the first block. So when it wants the next
    // block, only a write to this file can still find the disk full.
    thread.block(blocks(&large_state(5000))[0].clone(), BlockPace::Limited);
    assert!(matches!(events.recv_timeout(TIMEOUT).unwrap(), CheckpointEvent::WantsBlock));
    disk.fail("write 00000000000000000010.tmp", io::ErrorKind::StorageFull);
    thread.complete();
    let event = events.recv_timeout(TIMEOUT).unwrap();
    let CheckpointEvent::Failed(CheckpointError::Io { source, .. }) = event else { panic!("{event:?}") };
    assert_eq!(source.kind(), io::ErrorKind::StorageFull);
    assert!(!thread.wants_block());
    thread.block(Block::Records(Vec::new()), BlockPace::Limited);
    assert_eq!(names(directory.path()), [""; 0]);
}

#[test]
fn a_failed_sync_is_told_apart_from_a_full_disk() {
    let directory = TempDir::new().unwrap();
    let disk = TraceDisk::default();
    disk.fail("sync 00000000000000000010.tmp", io::ErrorKind::Other);
    let (thread, events) = start(disk, directory.path(), 0);
    let event = feed(&thread, &events, &large_state(5000));
    assert!(matches!(event, CheckpointEvent::Failed(CheckpointError::Sync { .. })), "{event:?}");
    drop(thread);
}

#[test]
fn a_checkpoint_takes_the_room_of_a_part_that_it_makes_needless() {
    for has_part in [false, true] {
        let directory = TempDir::new().unwrap();
        let (path, mut state) = (directory.path(), large_state(5000));
        state.values_mut().for_each(|(revision, _)| *revision = 5);
        let [first, _] = [6, 7].map(|index| write(path, index, &state));
        // The directory has two checkpoints, and the disk has room for one more.
        let disk = BoundedDisk::with_room(path, first.bytes);
        if has_part {
            // A previous leader has sent half of this checkpoint. The next leader has sent the entries
            // themselves, so the node never needed the rest of the checkpoint.
            part::open(&disk, path, 9, first.bytes).unwrap();
            part::store(&disk, path, 9, 0, &vec![1; first.bytes as usize / 2]).unwrap();
        }
        for _ in 0..3 {
            let (thread, events) = start(disk.clone(), path, 0);
            let event = feed(&thread, &events, &state);
            assert!(matches!(event, CheckpointEvent::Written(_)), "with a part: {has_part}, {event:?}");
        }
    }
}
