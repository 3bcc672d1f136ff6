//! Writes to the data directory for the event loop, and notices when the disk does not answer.

use std::io;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use quorate_protocol::Durability;

use super::{Pulse, StopRequest};
use crate::storage::directory::{DirectoryError, DirectoryLock, VoteFile};
use crate::storage::disk::Disk;
use crate::storage::log::{LogReader, LogThread};
use crate::support::thread_group;

/// While the loop waits for the disk, it checks at this interval whether the node was told to stop.
const STOP_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// The files of the data directory that the event loop writes, the directory's lock, and the deadlines for
/// the disk.
pub(crate) struct DirectoryWriter {
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) directory: PathBuf,
    pub(crate) durability: Durability,
    /// The file with this node's term and vote. `None` while another thread writes the file, and for ever if
    /// the disk never answers.
    pub(crate) vote: Option<VoteFile>,
    pub(crate) log: LogThread,
    /// The lock that keeps other processes out of the directory. It is released only after the log thread has
    /// ended.
    pub(crate) lock: Option<DirectoryLock>,
    pub(crate) reader: LogReader,
    pub(crate) checkpoint_bytes_per_second: u64,
    /// Longest time that one operation of a running node may take on the disk.
    pub(crate) disk_timeout: Duration,
    /// Longest time that the disk may take while the node stops.
    pub(crate) stop_timeout: Duration,
    /// The request to stop this node. Once it has come, its deadline limits every wait for the disk.
    pub(crate) stop: Rc<StopRequest>,
    /// A sign of life for other threads. The event loop renews it even while it waits for the disk.
    pub(crate) pulse: Arc<Pulse>,
}

impl DirectoryWriter {
    /// Stops waiting for a disk that may never answer. The directory stays locked until the node's last thread ends,
    /// because that thread may still write to it.
    pub(super) fn abandon(&mut self) {
        self.log.abandon();
        thread_group::keep_until_end(self.lock.take());
    }

    pub(super) fn store_vote(
        &mut self,
        what: &'static str,
        store: impl FnOnce(&mut VoteFile) -> Result<(), DirectoryError> + Send + 'static,
    ) -> Result<(), DirectoryError> {
        let mut vote = self.vote.take().expect("nothing is stored once the disk has failed to answer");
        let (vote, stored) = self.store(what, move || {
            let stored = store(&mut vote);
            (vote, stored)
        })?;
        self.vote = Some(vote);
        stored
    }

    /// Runs `store` in another thread and waits for its result. `what` names the operation in the error if
    /// the disk does not answer in time.
    pub(super) fn store<T: Send + 'static>(
        &mut self,
        what: &'static str,
        store: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, DirectoryError> {
        let result = Arc::new(Mutex::new(None));
        let of_thread = result.clone();
        // The closure is boxed, so that `run` is compiled only once and not for each kind of file.
        self.run(
            what,
            Box::new(move || {
                *of_thread.lock().expect("the waiting thread only takes the result") = Some(store())
            }),
        )?;
        let stored = result.lock().expect("the thread has ended its work").take();
        Ok(stored.expect("the work leaves a result"))
    }

    /// Runs `work` in another thread, and waits for it up to a deadline. In the event loop's own thread, a
    /// disk that hangs would block the node for ever. The event loop does the work itself only if no thread
    /// can be started.
    fn run(&mut self, what: &'static str, work: Box<dyn FnOnce() + Send>) -> Result<(), DirectoryError> {
        let (done, is_done) = mpsc::sync_channel(1);
        let (give, given) = mpsc::sync_channel::<Box<dyn FnOnce() + Send>>(1);
        let thread = move || {
            if let Ok(work) = given.recv() {
                work();
                let _ = done.send(()); // If the disk took too long, the receiver is gone.
            }
        };
        let thread = match thread::Builder::new()
            .name("store".to_owned())
            .spawn(thread_group::reporting(thread))
        {
            Ok(thread) => thread,
            Err(error) => {
                tracing::warn!(
                    "cannot start a thread for a write to the data directory: {error}. The node writes in its \
                     main thread instead, so it hangs if the disk does"
                );
                work();
                return Ok(());
            }
        };
        let _ = give.send(work); // This fails only if the thread has ended, which the loop below notices.
        // The loop waits in short steps of `STOP_CHECK_INTERVAL`. A step adds at most twice that time to `waited`,
        // even if it took longer. Otherwise a pause of the whole process would look like a disk that hangs.
        let mut waited = Duration::ZERO;
        loop {
            self.pulse.beat();
            let begun = Instant::now();
            let left = self.time_left_until(begun + self.disk_timeout.saturating_sub(waited));
            match is_done.recv_timeout(left.min(STOP_CHECK_INTERVAL)) {
                Ok(()) => return Ok(()),
                Err(RecvTimeoutError::Timeout) if !left.is_zero() => {
                    waited += begun.elapsed().min(2 * STOP_CHECK_INTERVAL);
                }
                Err(RecvTimeoutError::Timeout) => break,
                Err(RecvTimeoutError::Disconnected) => {
                    // The thread has panicked. Once it has ended, it has reported that as the cause.
                    drop(thread.join());
                    break;
                }
            }
        }
        self.abandon();
        let source = io::Error::other(format!("the disk has not answered for {:.1} s", waited.as_secs_f32()));
        Err(DirectoryError::Io { doing: what, path: self.directory.clone(), source })
    }

    /// Time left until `deadline`, or until the node must have stopped if that comes first.
    pub(super) fn time_left_until(&self, deadline: Instant) -> Duration {
        let deadline = self.stop.deadline().map_or(deadline, |stop| stop.min(deadline));
        deadline.saturating_duration_since(Instant::now())
    }
}
