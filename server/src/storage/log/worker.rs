//! Executes commands for the log in order, with as few syncs as possible.
//!
//! Each call of [`LogWorker::step`] does one task and returns its result. Appends that wait in the queue are
//! written as one batch, with one write, one sync and one event (group commit).
//! [`LogThread`](super::LogThread) runs a worker in a thread; simulations call it directly.
//!
//! # When there is no space
//!
//! If there is no space for a batch, the next step writes the same batch again. The batch's entries are
//! acknowledged only after a write has succeeded. Until then, the worker executes no later commands. It only
//! removes old segments, which may free space. On a full disk, it begins with damaged segments and those
//! before them, which the log no longer uses.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use quorate_protocol::Index;

use super::{Durable, Log, LogCommand, LogError, Shortage};

/// An event that the log reports.
#[derive(Debug)]
pub enum LogEvent {
    /// A batch of entries is durable.
    Durable(Durable),
    /// The log was truncated durably, and now ends at `after`.
    Truncated {
        /// The `generation` in the command that has truncated or replaced the log.
        generation: u64,
        /// The index of the last remaining entry.
        after: Index,
    },
    /// Segments were removed.
    Dropped {
        /// The first remaining entry.
        first: Index,
    },
    /// There is no space for the next write. The error tells the cause. The log tries again until there is
    /// space.
    Blocked(LogError),
    /// There is space again, and the command that was waiting for it has been executed.
    Resumed,
    /// The log has failed, and accepts no more commands. This is its last event.
    Failed(LogError),
}

/// Counters of the log since it was opened. Each counter is exact, but they are not all updated at the same
/// moment.
#[derive(Debug, Default)]
pub struct LogCounters {
    syncs: AtomicU64,
    entries: AtomicU64,
    bytes: AtomicU64,
    busy_ns: AtomicU64,
    is_working: AtomicBool,
}

impl LogCounters {
    /// The number of batches of entries that were written. Each batch needs one sync.
    pub fn syncs(&self) -> u64 {
        self.syncs.load(Ordering::Relaxed)
    }

    /// The number of written entries.
    pub fn entries(&self) -> u64 {
        self.entries.load(Ordering::Relaxed)
    }

    /// The size of the written entries in bytes.
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Whether the log uses the disk now. If the disk hangs, this stays true.
    pub(crate) fn is_working(&self) -> bool {
        self.is_working.load(Ordering::Relaxed)
    }

    /// The total time of writes and syncs.
    pub fn busy(&self) -> Duration {
        Duration::from_nanos(self.busy_ns.load(Ordering::Relaxed))
    }
}

/// Appends that are written to the log as one batch.
struct Batch {
    generation: u64,
    first: Index,
    last: Index,
    commit: Index,
    bytes: usize,
    /// When the oldest of the appends was submitted.
    submitted_at: Instant,
    entry_chunks: Vec<Bytes>,
}

/// A log and its queue of commands.
pub(crate) struct LogWorker {
    log: Log,
    /// The maximum size of a batch's entries in bytes. A single append may be larger.
    batch_bytes_max: usize,
    counters: Arc<LogCounters>,
    queue: VecDeque<(Instant, LogCommand)>,
    pending_drop_index: Option<Index>,
    /// The index that was last passed to [`Log::drop_before`]. While a queued truncation delays the rest of a
    /// drop, this keeps the worker from repeating the part that is done. A new command may repeat the index,
    /// because a segment with only earlier entries outlasts a drop if it is the newest, or is written later.
    last_drop_index: Index,
    is_mark_pending: bool,
    /// The batch that is waiting for space. It is written next, unchanged.
    blocked_batch: Option<Batch>,
    /// What the last write has lacked, if anything.
    shortage: Option<Shortage>,
    /// The event that the next step returns.
    deferred_event: Option<LogEvent>,
    /// The buffer of an earlier batch, kept to reuse its memory.
    chunk_buffer: Vec<Bytes>,
}

impl LogWorker {
    /// Creates a worker for an open log. The entries of a batch have at most `batch_bytes_max` bytes, unless
    /// a single append is larger.
    pub(crate) fn new(log: Log, batch_bytes_max: usize) -> Self {
        Self {
            // If there was no space, recovery could not record that all entries are durable. The worker then
            // does this.
            is_mark_pending: log.needs_mark(),
            log,
            batch_bytes_max,
            counters: Arc::default(),
            queue: VecDeque::new(),
            pending_drop_index: None,
            last_drop_index: 0,
            blocked_batch: None,
            shortage: None,
            deferred_event: None,
            chunk_buffer: Vec::new(),
        }
    }

    /// Adds a command to the queue. `at` is the time at which it was submitted.
    pub(crate) fn push(&mut self, at: Instant, command: LogCommand) {
        match command {
            // A drop bypasses the queue, because the command at the front may be waiting for the space that it frees.
            LogCommand::DropBefore(index) => {
                self.pending_drop_index = self.pending_drop_index.max(Some(index))
            }
            LogCommand::Restart { .. } => {
                // All pending writes are for the log that is being replaced, and on a full disk they would block the
                // restart.
                self.queue.clear();
                self.blocked_batch = None;
                self.is_mark_pending = false;
                self.queue.push_back((at, command));
            }
            command => self.queue.push_back((at, command)),
        }
    }

    /// Does the next task and returns its event. Returns `None` if there is nothing to do, or if there is
    /// still no space. `clock` returns the current time, to measure how long writes take.
    pub(crate) fn step(&mut self, clock: impl Fn() -> Instant) -> Result<Option<LogEvent>, LogError> {
        if let Some(event) = self.deferred_event.take() {
            return Ok(Some(event));
        }
        self.counters.is_working.store(true, Ordering::Relaxed);
        let result = match self.take_drop_index() {
            Some(index) => {
                let result = self.log.drop_before(index);
                result.map(|()| Some(LogEvent::Dropped { first: self.log.reader().first() }))
            }
            None => match self.write_next(&clock) {
                Ok(event) if self.shortage.take().is_some() => {
                    // A step returns only one event, so the command's own event follows with the next step.
                    self.deferred_event = event;
                    Ok(Some(LogEvent::Resumed))
                }
                Err(error) if error.is_no_room() => {
                    // Retries are not reported, but a new cause is, because each has its own remedy.
                    let has_changed =
                        std::mem::replace(&mut self.shortage, error.shortage()) != self.shortage;
                    Ok(has_changed.then_some(LogEvent::Blocked(error)))
                }
                other => other,
            },
        };
        self.counters.is_working.store(false, Ordering::Relaxed);
        result
    }

    /// The index before which old entries can be removed now; `None` if nothing is to be removed. If a
    /// truncation is queued, the index is at most that of the first entry to be truncated, because the log
    /// cannot be truncated at a point before its first segment.
    fn take_drop_index(&mut self) -> Option<Index> {
        let requested_index = self.pending_drop_index?;
        let truncation_starts = self.queue.iter().filter_map(|(_, command)| match command {
            LogCommand::Truncate { after, .. } => Some(after + 1),
            _ => None,
        });
        let allowed_index = truncation_starts.min().unwrap_or(requested_index).min(requested_index);
        // If a truncation limits the drop, the request stays pending, and the rest follows after the truncation.
        if allowed_index == requested_index {
            self.pending_drop_index = None;
        } else if allowed_index <= self.last_drop_index {
            return None;
        }
        self.last_drop_index = allowed_index;
        Some(allowed_index)
    }

    /// Writes the next appends in the queue as one batch. If a batch is waiting for space, it comes first,
    /// unchanged. If the next command is no append, executes that command.
    fn write_next(&mut self, clock: &impl Fn() -> Instant) -> Result<Option<LogEvent>, LogError> {
        // A truncation at the front of the queue runs before `mark` records which entries are durable. The
        // truncation records that, too, and may free the space that `mark` needs.
        let is_truncation_next = matches!(self.queue.front(), Some((_, LogCommand::Truncate { .. })));
        if self.is_mark_pending && !is_truncation_next {
            // With 0, the log keeps its own commit index.
            self.log.mark(0)?;
            self.is_mark_pending = false;
        }
        let Some(mut batch) = self.blocked_batch.take().or_else(|| self.take_next_batch()) else {
            return self.truncate_or_restart();
        };
        let Batch { generation, first, last, commit, bytes, submitted_at, .. } = batch;
        let start = clock();
        if let Err(error) = self.log.append(&batch.entry_chunks, first, last, commit) {
            // A part of the batch may be in the file. The retry must write the same bytes, so no later append may
            // join.
            self.blocked_batch = Some(batch);
            return Err(error);
        }
        batch.entry_chunks.clear();
        self.chunk_buffer = batch.entry_chunks;
        let now = clock();
        let sync_time = now - start;
        let entries = last - first + 1;
        self.log.zero_fill.record(entries, bytes, sync_time);
        let bytes = bytes as u64;
        let counters = &self.counters;
        counters.syncs.fetch_add(1, Ordering::Relaxed);
        counters.entries.fetch_add(entries, Ordering::Relaxed);
        counters.bytes.fetch_add(bytes, Ordering::Relaxed);
        counters.busy_ns.fetch_add(sync_time.as_nanos() as u64, Ordering::Relaxed);
        Ok(Some(LogEvent::Durable(Durable {
            generation,
            index: last,
            disk: now - submitted_at,
            sync: sync_time,
            entries,
            bytes,
        })))
    }

    /// Executes the next command in the queue, if it truncates or replaces the log.
    fn truncate_or_restart(&mut self) -> Result<Option<LogEvent>, LogError> {
        let event = match self.queue.front() {
            Some(&(_, LogCommand::Truncate { generation, after })) => {
                self.log.truncate(after)?;
                LogEvent::Truncated { generation, after }
            }
            Some(&(_, LogCommand::Restart { generation, after })) => {
                self.log.restart(after)?;
                LogEvent::Truncated { generation, after }
            }
            _ => return Ok(None),
        };
        // The command leaves the queue only after a success, so that the next step retries it after a shortage.
        self.queue.pop_front();
        Ok(Some(event))
    }

    /// Makes all written entries durable before the log is closed. Commands that wait for space are not
    /// executed.
    pub(crate) fn finish(&mut self) -> Result<(), LogError> {
        // A blocked write may have left a part of its batch, which a mark must not overwrite.
        if self.is_blocked() { self.log.sync() } else { self.log.finish() }
    }

    /// How long to wait before this batch is reported, because the log [nears its quota](super::throttle).
    pub(super) fn pause_after(&self, batch: &Durable) -> Duration {
        self.log.pause_after(batch)
    }

    /// Whether the next command is waiting for space.
    pub(crate) fn is_blocked(&self) -> bool {
        self.shortage.is_some()
    }

    /// Whether a step would do nothing.
    #[cfg(test)]
    pub(crate) fn is_idle(&self) -> bool {
        let has_writes = !self.queue.is_empty()
            || self.blocked_batch.is_some()
            || self.is_mark_pending
            || self.is_blocked();
        !has_writes && self.pending_drop_index.is_none() && self.deferred_event.is_none()
    }

    /// Whether segments wait to be dropped, which comes before the next write.
    #[cfg(test)]
    pub(crate) fn has_segments_to_drop(&self) -> bool {
        self.pending_drop_index.is_some()
    }

    /// Whether more entries are durable than the log records.
    /// [`request_durable_mark`](Self::request_durable_mark) lets the next step record them.
    pub(crate) fn needs_mark(&self) -> bool {
        !self.is_blocked() && self.log.needs_mark()
    }

    /// Whether a later [`request_durable_mark`](Self::request_durable_mark) may record more entries as committed.
    pub(crate) fn awaits_commit(&self) -> bool {
        !self.is_blocked() && self.log.awaits_commit()
    }

    /// Lets the next step record in the log which entries are durable.
    pub(crate) fn request_durable_mark(&mut self) {
        self.log.adopt_noted_commit();
        self.is_mark_pending = true;
    }

    /// Returns a reader that any thread can use.
    #[cfg(test)]
    pub(crate) fn reader(&self) -> super::LogReader {
        self.log.reader()
    }

    /// The log's counters.
    pub(crate) fn counters(&self) -> &Arc<LogCounters> {
        &self.counters
    }

    /// Takes the appends at the front of the queue that can be written as one batch.
    fn take_next_batch(&mut self) -> Option<Batch> {
        let mut next_batch: Option<Batch> = None;
        while let Some((_, LogCommand::Append { generation, first, entries, .. })) = self.queue.front() {
            // One event reports the whole batch, so its appends must have the same generation (R12). The first append
            // is always taken, or one above the size limit would never be written.
            if next_batch.as_ref().is_some_and(|batch| {
                batch.generation != *generation
                    || batch.last + 1 != *first
                    || batch.bytes + entries.len() > self.batch_bytes_max
            }) {
                break;
            }
            let Some((submitted_at, LogCommand::Append { generation, first, last, commit, entries })) =
                self.queue.pop_front()
            else {
                break;
            };
            let batch = next_batch.get_or_insert_with(|| Batch {
                generation,
                first,
                last,
                commit,
                bytes: 0,
                submitted_at,
                entry_chunks: std::mem::take(&mut self.chunk_buffer),
            });
            batch.last = last;
            batch.commit = batch.commit.max(commit);
            batch.bytes += entries.len();
            batch.entry_chunks.push(entries);
        }
        next_batch
    }
}
