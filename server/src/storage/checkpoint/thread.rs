//! Writes one checkpoint in a separate thread while the node continues to work.
//!
//! The event loop owns the store and encodes its content as blocks. This thread writes the blocks to the
//! file. A queue between them holds up to [`BLOCKS_WAITING_MAX`] blocks. The event loop produces a block only
//! if [`wants_block`](CheckpointThread::wants_block) returns true, and asks again after each
//! [`WantsBlock`](CheckpointEvent::WantsBlock) event. So the event loop never waits for the disk.
//!
//! The thread writes at a limited rate, and syncs after every [`SYNC_BYTES`]. Otherwise the checkpoint would
//! slow down the syncs of the log. A checkpoint that falls behind the log gets [extra](BlockPace::Extra)
//! blocks, to which neither the rate nor the length of the queue applies. The node bounds their number.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};
use std::{fmt, io};

use tracing::warn;

use crate::storage::disk::Disk;
use crate::support::thread_group;

use super::{
    Block, CheckpointError, CheckpointHeader, CheckpointInfo, CheckpointWriter, KEPT, remove_older,
    remove_parts,
};

/// The default rate at which a checkpoint is written, in bytes per second.
pub(crate) const DEFAULT_BYTES_PER_SECOND: u64 = 16 << 20;

/// The thread wants another block while fewer than this many wait to be written.
const BLOCKS_WAITING_MAX: usize = 2;

/// The checkpoint's file is synced each time this many bytes have been written.
const SYNC_BYTES: usize = 1 << 20;

/// Whether the limits of the checkpoint thread apply to a block.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BlockPace {
    /// The block needs room in the queue, and counts towards the rate.
    Limited,
    /// The block is written at once, because the checkpoint is behind the log or short of memory.
    Extra,
}

/// An event that the checkpoint thread reports.
#[derive(Debug)]
pub enum CheckpointEvent {
    /// The queue may have room for another block. Check `CheckpointThread::wants_block` first.
    WantsBlock,
    /// The checkpoint is complete and durable. All other checkpoints except the previous one have been
    /// removed. This is the thread's last event.
    Written(CheckpointInfo),
    /// The checkpoint could not be written. This is the thread's last event.
    Failed(CheckpointError),
    /// The checkpoint was abandoned. This is the thread's last event.
    GivenUp,
}

/// A thread that writes one checkpoint. If this is dropped before the last event, the checkpoint is
/// cancelled, and its temporary file is removed. The drop waits for the current disk operation, but not for
/// the rate limit. If all blocks are already written, it waits until the checkpoint is finished. No event is
/// reported after the drop.
pub(crate) struct CheckpointThread {
    shared: Arc<Shared>,
    handle: Option<JoinHandle<()>>,
}

struct Shared {
    queue: Mutex<BlockQueue>,
    changed: Condvar,
}

#[derive(Default)]
struct BlockQueue {
    blocks: VecDeque<(Block, BlockPace)>,
    /// Whether the event loop has added all blocks of the checkpoint.
    complete: bool,
    /// Whether the checkpoint is finished, cancelled or failed. The thread then takes no more blocks.
    ended: bool,
    /// Whether the event loop waits for [`CheckpointEvent::GivenUp`].
    is_abandoned: bool,
    /// Whether the checkpoint is read from the device before it counts.
    verifies: bool,
    /// Whether the checkpoint thread has finished all its disk operations.
    left: bool,
}

/// A guard that reports that the checkpoint thread has finished all its disk operations. The guard reports
/// when it is dropped, so it works even if the thread panics.
struct EndNotifier<'a>(&'a Shared);

impl Drop for EndNotifier<'_> {
    fn drop(&mut self) {
        self.0.lock().left = true;
        self.0.changed.notify_all();
    }
}

impl CheckpointThread {
    /// Starts the checkpoint thread. It writes limited blocks at `bytes_per_second`, or at once if that is 0.
    /// The thread calls `on_event`, which must not block.
    pub(crate) fn start(
        disk: Arc<dyn Disk>,
        directory: PathBuf,
        header: CheckpointHeader,
        bytes_per_second: u64,
        on_event: impl Fn(CheckpointEvent) + Send + 'static,
    ) -> io::Result<Self> {
        let shared = Arc::new(Shared { queue: Mutex::default(), changed: Condvar::new() });
        let task = Task { disk, directory, header, bytes_per_second, on_event, shared: Arc::clone(&shared) };
        let handle = thread::Builder::new()
            .name("checkpoint".into())
            .spawn(thread_group::reporting(move || task.run()))?;
        Ok(Self { shared, handle: Some(handle) })
    }

    /// Whether the queue has room, so that [`block`](Self::block) may be called now.
    pub(crate) fn wants_block(&self) -> bool {
        self.shared.lock().wants_block()
    }

    /// Adds the next block to the queue. If the checkpoint has failed, the block is discarded, and
    /// [`CheckpointEvent::Failed`] contains the reason.
    ///
    /// # Panics
    ///
    /// Panics after [`complete`](Self::complete), or if the queue is full and the block is limited. Check
    /// [`wants_block`](Self::wants_block) first.
    pub(crate) fn block(&self, block: Block, pace: BlockPace) {
        let mut queue = self.shared.lock();
        if queue.ended {
            return;
        }
        assert!(!queue.complete, "the checkpoint is complete");
        assert!(pace == BlockPace::Extra || queue.wants_block(), "the queue is full");
        queue.blocks.push_back((block, pace));
        self.shared.changed.notify_one();
    }

    /// Tells the thread that no more blocks follow. The thread then writes the remaining blocks and finishes
    /// the checkpoint.
    pub(crate) fn complete(&self) {
        self.shared.lock().complete = true;
        self.shared.changed.notify_one();
    }

    /// Lets the checkpoint fail at its end unless it is intact on the device.
    pub(crate) fn verify(&self) {
        self.shared.lock().verifies = true;
    }

    /// Cancels a checkpoint that is not complete. The thread removes its file, and still reports a last event.
    pub(crate) fn abandon(&self) {
        self.shared.lock().is_abandoned = true;
        self.shared.end();
    }

    /// Cancels the checkpoint, and returns at once. The caller must then let another thread drop this
    /// [`CheckpointThread`], because the drop waits for the disk without a time limit. With the returned
    /// value, the caller itself can wait for a limited time.
    pub(crate) fn begin_to_give_up(&self) -> CancelledCheckpoint {
        self.shared.end();
        CancelledCheckpoint(Arc::clone(&self.shared))
    }

    /// Cancels the checkpoint, and waits at most `patience` for the thread to end. Returns false if the
    /// thread is still running, because the disk does not respond. This process must then not use the
    /// directory again, because the thread may still write to it.
    pub(crate) fn give_up(mut self, patience: Duration) -> bool {
        self.shared.end();
        let has_left = self.shared.wait_left(patience);
        if !has_left {
            drop(self.handle.take());
        }
        has_left
    }
}

/// A cancelled checkpoint whose thread may still be running. It allows a thread to wait for the end of the
/// checkpoint while another thread drops the [`CheckpointThread`].
pub(crate) struct CancelledCheckpoint(Arc<Shared>);

impl CancelledCheckpoint {
    /// Waits at most `patience` until the checkpoint thread has finished all its disk operations. Returns
    /// whether it has finished them.
    pub(crate) fn wait(&self, patience: Duration) -> bool {
        self.0.wait_left(patience)
    }
}

impl Drop for CheckpointThread {
    fn drop(&mut self) {
        self.shared.end();
        if let Some(handle) = self.handle.take() {
            // This waits for the end of the thread, so that the thread changes no files after the drop. An
            // error means that the thread has panicked. It has reported the panic, and the checkpoint is
            // cancelled anyway.
            let _ = handle.join();
        }
    }
}

impl fmt::Debug for CheckpointThread {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CheckpointThread").finish_non_exhaustive()
    }
}

impl BlockQueue {
    fn wants_block(&self) -> bool {
        !self.complete && !self.ended && self.blocks.len() < BLOCKS_WAITING_MAX
    }
}

/// The next step of the thread that writes the checkpoint.
enum NextStep {
    Block(Block, BlockPace),
    Finish,
    GiveUp,
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, BlockQueue> {
        // The queue remains usable after a panic, because no panic can leave it half changed.
        self.queue.lock().unwrap_or_else(|poisoned| poisoned.into_inner())
    }

    fn end(&self) {
        self.lock().ended = true;
        self.changed.notify_one();
    }

    fn next(&self) -> NextStep {
        let idle = |queue: &mut BlockQueue| queue.blocks.is_empty() && !queue.complete && !queue.ended;
        let mut queue = match self.changed.wait_while(self.lock(), idle) {
            Ok(queue) => queue,
            Err(poisoned) => poisoned.into_inner(),
        };
        if queue.ended {
            return NextStep::GiveUp;
        }
        queue.blocks.pop_front().map_or(NextStep::Finish, |(block, pace)| NextStep::Block(block, pace))
    }

    /// Waits at most `patience` until the checkpoint thread has finished all its disk operations. Returns
    /// whether it has finished them.
    fn wait_left(&self, patience: Duration) -> bool {
        match self.changed.wait_timeout_while(self.lock(), patience, |queue| !queue.left) {
            Ok((queue, _)) => queue.left,
            Err(poisoned) => poisoned.into_inner().0.left,
        }
    }

    /// Waits until `due`, or until the checkpoint is cancelled.
    fn wait_until(&self, due: Instant) {
        let wait = due.saturating_duration_since(Instant::now());
        if !wait.is_zero() {
            // The result does not matter: the caller then calls `next`, which checks whether the checkpoint
            // was cancelled.
            let _ = self.changed.wait_timeout_while(self.lock(), wait, |queue| !queue.ended);
        }
    }
}

/// Limits the rate at which a checkpoint is written. `due` is the time at which the next block may be
/// written.
struct Pace {
    bytes_per_second: u64,
    due: Instant,
}

impl Pace {
    /// Records that `bytes` were written at `now`, and returns when the next write may begin. Idle time does
    /// not allow faster writes later: such a burst would slow down the log.
    fn after(&mut self, bytes: usize, now: Instant) -> Instant {
        if self.bytes_per_second > 0 {
            let seconds = bytes as f64 / self.bytes_per_second as f64;
            self.due = self.due.max(now) + Duration::from_secs_f64(seconds);
        }
        self.due
    }
}

struct Task<F> {
    disk: Arc<dyn Disk>,
    directory: PathBuf,
    header: CheckpointHeader,
    bytes_per_second: u64,
    on_event: F,
    shared: Arc<Shared>,
}

impl<F: Fn(CheckpointEvent)> Task<F> {
    fn run(&self) {
        let outcome = self.write_and_leave();
        match outcome {
            Ok(Some(info)) => (self.on_event)(CheckpointEvent::Written(info)),
            Ok(None) if self.shared.lock().is_abandoned => (self.on_event)(CheckpointEvent::GivenUp),
            Ok(None) => {}
            Err(error) => (self.on_event)(CheckpointEvent::Failed(error)),
        }
    }

    fn write_and_leave(&self) -> Result<Option<CheckpointInfo>, CheckpointError> {
        let _leaving = EndNotifier(&self.shared);
        let outcome = self.write();
        self.shared.end();
        outcome
    }

    /// Writes the checkpoint. Returns `None` if it was cancelled.
    fn write(&self) -> Result<Option<CheckpointInfo>, CheckpointError> {
        // The node may have received a part of an older checkpoint from the leader. It no longer needs that
        // file, and removing the file frees space for this checkpoint.
        if let Err(error) = remove_parts(&*self.disk, &self.directory, |index| index <= self.header.index) {
            warn!(
                "cannot remove an unfinished checkpoint, so it uses disk space until the next one is \
                 written: {error}"
            );
        }
        let mut writer = CheckpointWriter::create(Arc::clone(&self.disk), &self.directory, &self.header)?;
        let filled = self.write_queued_blocks(&mut writer);
        if !matches!(filled, Ok(true)) {
            if let Err(error) = writer.discard() {
                warn!(
                    "cannot remove an unfinished checkpoint, so it uses disk space until the next start: {error}"
                );
            }
            return filled.map(|_| None);
        }
        let verifies = self.shared.lock().verifies;
        let info = if verifies { writer.finish_verified()? } else { writer.finish()? };
        if let Err(error) = remove_older(&*self.disk, &self.directory, KEPT) {
            warn!(
                "cannot remove an old checkpoint, so it uses disk space until the next one is written: {error}"
            );
        }
        Ok(Some(info))
    }

    /// Writes the blocks from the queue as they arrive. Returns false if the checkpoint was cancelled.
    fn write_queued_blocks(&self, writer: &mut CheckpointWriter) -> Result<bool, CheckpointError> {
        let mut pace = Pace { bytes_per_second: self.bytes_per_second, due: Instant::now() };
        let mut unsynced_bytes = 0;
        loop {
            let (block, block_pace) = match self.shared.next() {
                NextStep::Block(block, pace) => (block, pace),
                NextStep::Finish => return Ok(true),
                NextStep::GiveUp => return Ok(false),
            };
            (self.on_event)(CheckpointEvent::WantsBlock);
            writer.block(&block)?;
            unsynced_bytes += block.bytes();
            if unsynced_bytes >= SYNC_BYTES {
                writer.sync()?;
                unsynced_bytes = 0;
            }
            if block_pace == BlockPace::Limited {
                self.shared.wait_until(pace.after(block.bytes(), Instant::now()));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pace_keeps_to_its_rate_and_gives_no_credit_for_idle_time() {
        let start = Instant::now();
        let mut pace = Pace { bytes_per_second: 1000, due: start };
        assert_eq!(pace.after(500, start), start + Duration::from_millis(500));
        assert_eq!(pace.after(500, start), start + Duration::from_secs(1));
        let late = start + Duration::from_secs(60);
        assert_eq!(pace.after(1000, late), late + Duration::from_secs(1));
    }

    #[test]
    fn a_rate_of_zero_is_no_bound() {
        let start = Instant::now();
        let mut pace = Pace { bytes_per_second: 0, due: start };
        assert_eq!(pace.after(usize::MAX, start), start);
    }
}
