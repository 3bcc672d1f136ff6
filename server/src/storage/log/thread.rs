//! Runs the log in its own thread.
//!
//! The event loop [submits](LogThread::submit) commands, and never waits for the disk. The thread takes all
//! queued commands at once, and passes them to the [worker](LogWorker). So each batch contains the appends
//! that arrived during the previous sync, and they share one write and one sync (group commit).
//!
//! The thread's loop is `LogLoop::work`, and [`Log::append`] does the write and the sync. Each
//! [`LogEvent::Durable`] goes through the event loop's inbox and `Running::handle` to `Replica::synced`. Only then
//! does this node's copy of an entry count (R12, R13). With the durability `os`, a batch is reported without a sync
//! (R30).
//!
//! After a failure, the thread reports the error once and accepts no more commands, and the node stops. A
//! lack of space is no failure: the thread tries again every [`NO_SPACE_RETRY_PAUSE`] until there is space.

use std::ops::ControlFlow;
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use super::worker::{LogCounters, LogEvent, LogWorker};
use super::{Durable, Log, LogCommand, LogError};
use crate::support::thread_group;

/// The maximum time for which a drop of [`LogThread`] waits for the thread to end.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);

/// The pause between two attempts to write when there is no space.
const NO_SPACE_RETRY_PAUSE: Duration = Duration::from_millis(100);

/// How often an idle log checks whether its last entries have been committed.
const COMMIT_CHECK_PAUSE: Duration = Duration::from_secs(1);

/// The settings of the log thread.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LogThreadSettings {
    /// The idle time after which the thread records in the log that the last batch is durable. This helps
    /// recovery to tell a damaged batch from a torn one.
    pub mark_after: Duration,
    /// The maximum size of a batch's entries in bytes. A single append may be larger.
    pub batch_bytes_max: usize,
}

impl Default for LogThreadSettings {
    fn default() -> Self {
        Self { mark_after: Duration::from_millis(10), batch_bytes_max: 8 << 20 }
    }
}

/// A handle to the running log thread. Dropping the handle stops the thread.
pub(crate) struct LogThread {
    queue: Arc<Queue>,
    counters: Arc<LogCounters>,
    thread: Option<JoinHandle<()>>,
}

impl LogThread {
    /// Starts the log thread, and a second thread for old segments. The log thread calls
    /// `report` once per event, in the order of the commands. `report` must not block.
    pub(crate) fn start(
        mut log: Log,
        settings: LogThreadSettings,
        report: impl Fn(LogEvent) + Send + 'static,
    ) -> Result<Self, LogError> {
        log.start_background()?;
        let queue = Arc::new(Queue::default());
        let spawn_error = LogError::io("start a thread for", &log.directory);
        let worker = LogWorker::new(log, settings.batch_bytes_max);
        let counters = Arc::clone(worker.counters());
        let mark_after = settings.mark_after;
        let log_loop =
            LogLoop { worker, mark_after, report, queue: Arc::clone(&queue), command_buffer: Vec::new() };

        let end_notifier = EndNotifier(Arc::clone(&queue));
        let thread =
            thread::Builder::new().name("log".to_owned()).spawn(thread_group::reporting(move || {
                let _end_notifier = end_notifier;
                // When this variable is dropped, it waits for the thread for old segments. `_end_notifier` is
                // dropped later, and reports the end of both threads.
                let mut log_loop = log_loop;
                log_loop.run();
            }));
        Ok(Self { queue, counters, thread: Some(thread.map_err(spawn_error)?) })
    }

    #[cfg(test)]
    pub(crate) fn submit(&self, command: LogCommand) {
        self.submit_all([command]);
    }

    /// Queues commands together, so that the log thread does not begin before it has all of them, and returns
    /// at once. The queue has no limit, so the caller must limit the number of entries that are not durable
    /// yet. After [`LogEvent::Failed`], commands are discarded.
    pub(crate) fn submit_all(&self, commands: impl IntoIterator<Item = LogCommand>) {
        let mut state = self.queue.lock();
        if state.is_stopping {
            return;
        }

        let now = Instant::now();
        state.commands.extend(commands.into_iter().map(|command| (now, command)));

        // Waking a thread costs a system call. So the log thread is woken only if it sleeps, and not again
        // for further commands before it runs.
        if std::mem::take(&mut state.is_asleep) {
            // The lock is released first, or the thread would wake up only to wait for it.
            drop(state);
            self.queue.work_available.notify_one();
        }
    }

    /// The log's counters.
    pub(crate) fn counters(&self) -> &Arc<LogCounters> {
        &self.counters
    }

    /// Executes all queued commands, makes everything durable, and ends the log thread. Waits at most
    /// `timeout` for the end.
    pub(crate) fn stop(&mut self, timeout: Duration) -> Stopped {
        let mut state = self.queue.lock();
        state.is_stopping = true;
        self.queue.work_available.notify_one();
        // Without a handle, the thread has already been joined or abandoned, so there is nothing to wait for.
        if self.thread.is_some() {
            let result = self.queue.thread_ended.wait_timeout_while(state, timeout, |state| !state.has_ended);
            state = result.expect("nothing panics while it holds this lock").0;
        }
        let has_ended = state.has_ended;
        let is_synced = state.is_synced;
        drop(state);

        if let Some(thread) = self.thread.take() {
            // Joining a thread that hangs in a disk operation could block for ever.
            if !has_ended {
                return Stopped::Hung;
            }
            if thread.join().is_err() {
                tracing::error!(
                    "the thread that writes the log has panicked: please report this bug. The last writes \
                     may be missing on this node's disk"
                );
            }
        }
        if is_synced { Stopped::Finished } else { Stopped::Unfinished }
    }

    /// Stops waiting for the thread, because its disk operation may never end. This process must then not use
    /// the directory again.
    pub(crate) fn abandon(&mut self) {
        drop(self.thread.take());
    }
}

/// How a log thread has ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Stopped {
    /// Everything that was written is on the disk.
    Finished,
    /// The log has failed, and has reported the error.
    Unfinished,
    /// The disk does not respond, and the thread was abandoned.
    Hung,
}

impl Drop for LogThread {
    fn drop(&mut self) {
        if self.thread.is_some() && self.stop(STOP_TIMEOUT) == Stopped::Hung {
            tracing::error!(
                "the disk does not answer, so this node stops before its last writes to the log are done: \
                 check the disk"
            );
        }
    }
}

/// When this is dropped, it reports that the thread has ended. So the end is reported even after a panic.
struct EndNotifier(Arc<Queue>);

impl Drop for EndNotifier {
    fn drop(&mut self) {
        self.0.lock().has_ended = true;
        self.0.thread_ended.notify_all();
    }
}

/// The state that the event loop and the log thread share.
#[derive(Default)]
struct Queue {
    state: Mutex<QueueState>,
    work_available: Condvar,
    thread_ended: Condvar,
}

#[derive(Default)]
struct QueueState {
    commands: Vec<(Instant, LogCommand)>,
    /// Whether the thread sleeps, and must be woken for the next command.
    is_asleep: bool,
    /// Whether new commands are refused.
    is_stopping: bool,
    /// Whether everything that was written is on the disk.
    is_synced: bool,
    /// Whether the thread has ended, successfully or not.
    has_ended: bool,
}

impl Queue {
    fn lock(&self) -> MutexGuard<'_, QueueState> {
        self.state.lock().expect("nothing panics while it holds this lock")
    }
}

/// The state that the log thread owns.
struct LogLoop<R> {
    worker: LogWorker,
    mark_after: Duration,
    report: R,
    queue: Arc<Queue>,
    /// The commands that the thread has taken from the queue. The buffer is kept to reuse its memory.
    command_buffer: Vec<(Instant, LogCommand)>,
}

impl<R: Fn(LogEvent)> LogLoop<R> {
    fn run(&mut self) {
        let result = self.work();
        let mut state = self.queue.lock();
        match result {
            Ok(()) => state.is_synced = true,
            Err(error) => {
                // After a failed write or sync, the file's content is unknown. A later sync could succeed although
                // entries are lost, so nothing more is written.
                state.is_stopping = true;
                state.commands.clear();
                drop(state);
                (self.report)(LogEvent::Failed(error));
            }
        }
    }

    /// Executes commands until the log is closed or has failed.
    fn work(&mut self) -> Result<(), LogError> {
        while self.take_commands().is_continue() {
            while let Some(mut event) = self.worker.step(Instant::now)? {
                if let LogEvent::Durable(batch) = &mut event {
                    self.throttle(batch);
                }
                (self.report)(event);
            }
        }
        self.worker.finish()
    }

    /// Makes the batch's sync take longer while the log [nears its quota](super::throttle). A stop ends the pause.
    fn throttle(&mut self, batch: &mut Durable) {
        let pause = self.worker.pause_after(batch);
        if !pause.is_zero() {
            let condvar = &self.queue.work_available;
            let result = condvar.wait_timeout_while(self.queue.lock(), pause, |state| !state.is_stopping);
            let commands =
                std::mem::take(&mut result.expect("nothing panics while it holds this lock").0.commands);
            // One of these may free the space, and must not wait for the pauses of all queued batches.
            for (submitted_at, command) in commands {
                self.worker.push(submitted_at, command);
            }
            batch.sync += pause;
            batch.disk += pause;
        }
    }

    /// Waits until there is something to do, and passes all queued commands to the worker. Without commands,
    /// the thread continues for two other reasons: a write that found no space must be repeated, or the log
    /// has been idle for a while and must record which entries are durable or committed. Returns `Break` if the log is
    /// being closed and no commands are left.
    fn take_commands(&mut self) -> ControlFlow<()> {
        let mut state = self.queue.lock();
        let should_sleep = |state: &mut QueueState| {
            // The flag is set under the lock before each wait, so no submitter can miss that the thread sleeps.
            state.is_asleep = state.commands.is_empty() && !state.is_stopping;
            state.is_asleep
        };
        let poison_message = "nothing panics while it holds this lock";
        let timeout = if self.worker.is_blocked() {
            Some(NO_SPACE_RETRY_PAUSE)
        } else if self.worker.needs_mark() {
            Some(self.mark_after)
        } else if self.worker.awaits_commit() {
            Some(COMMIT_CHECK_PAUSE)
        } else {
            None
        };
        let condvar = &self.queue.work_available;
        state = match timeout {
            Some(timeout) => {
                condvar.wait_timeout_while(state, timeout, should_sleep).expect(poison_message).0
            }
            None => condvar.wait_while(state, should_sleep).expect(poison_message),
        };
        // After a timeout, the flag is still set.
        state.is_asleep = false;
        let is_stopping = state.is_stopping;

        // Swapping the buffers keeps the lock only for a moment, so the event loop hardly ever waits for it.
        std::mem::swap(&mut state.commands, &mut self.command_buffer);
        drop(state);
        let has_commands = !self.command_buffer.is_empty();
        for (submitted_at, command) in self.command_buffer.drain(..) {
            self.worker.push(submitted_at, command);
        }

        // Commands that were submitted before the stop are still executed.
        if is_stopping && !has_commands {
            return ControlFlow::Break(());
        }
        // An idle log has no next batch to record that the last one is durable, so it writes a mark.
        if !has_commands && !self.worker.is_blocked() {
            self.worker.request_durable_mark();
        }
        ControlFlow::Continue(())
    }
}
