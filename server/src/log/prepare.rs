//! Prepares a new file for the next segment, for a log that has no [spare](super::spare). A separate thread fills
//! it with zeros, as far as they [pay](super::pace). The zeros are written and synced in small pieces, because large
//! pieces would delay the log's own syncs.
//!
//! The preparer never changes a segment that is in use. The file that it fills is called [`FILE_NAME`] until
//! the log takes it. The preparer creates another file only after the log has renamed or removed the previous
//! one.
//!
//! With durability `os`, the same thread also syncs each segment that is full. Otherwise half a minute of
//! writes might still be unsynced when the log is closed. Syncing all of them could exceed the time limit for
//! closing.

use std::collections::VecDeque;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::thread::{self, JoinHandle};

use quorate_protocol::Durability;

use super::LogSettings;
use super::direct::{Aligned, is_declined};
use super::error::{Failure, LogError};
use super::pace::Pace;
use super::segment::{Shared, Tail};
use crate::disk::{Disk, DiskFile};
use crate::mutant::{Mutant, is_on};

/// The name of the next segment's file until the log uses it.
pub(super) const FILE_NAME: &str = "next.tmp";

/// The size in bytes of one write of zeros to the page cache. The system caches each write as one unit. When the log later
/// overwrites a part of a unit, the system visits all blocks of that unit. With units of 1 MiB, each batch of
/// the log took 6 µs more processor time.
const WRITE_BYTES: usize = 32 << 10;

const UNPOISONED: &str = "nothing panics while it holds this lock";

/// A file of zeros that can become a segment.
pub(super) struct Prepared {
    pub(super) file: Arc<dyn DiskFile>,
    /// The planned length of the file in bytes.
    pub(super) bytes: u64,
    /// The number of zeros that the file has so far.
    pub(super) zeros: u64,
}

/// The state of the next segment's file.
enum NextFile {
    /// There is no file, or a thread is working on the file.
    Absent,
    Begun(Prepared),
    /// The log has taken the file, or the file could not be created. No other file is prepared until the log
    /// begins another segment.
    Gone,
}

struct State {
    next: NextFile,
    pace: Pace,
    /// Full segments that the thread must still sync.
    full: VecDeque<(PathBuf, Arc<dyn DiskFile>)>,
    is_working: bool,
    /// Whether the next segment's file must be removed, because the log needs its space.
    is_given_up: bool,
    is_stopped: bool,
}

/// A task for the thread that prepares segments. The thread does not hold the lock on the [`State`] during a
/// task.
enum Work {
    Sync(PathBuf, Arc<dyn DiskFile>),
    /// Create the next segment's file, which will have this many bytes.
    Begin(u64),
    Fill {
        file: Prepared,
        to: u64,
    },
}

struct Job {
    disk: Arc<dyn Disk>,
    directory: PathBuf,
    settings: LogSettings,
    segments: Arc<Shared>,
    /// Receives the errors of the thread that prepares segments. The log must stop after such an error,
    /// because no later sync would report it again.
    failure: Arc<Failure>,
    state: Mutex<State>,
    changed: Condvar,
}

/// Prepares the files of future segments, one at a time. Its thread ends when this is dropped.
pub(super) struct Preparer {
    job: Arc<Job>,
    thread: Option<JoinHandle<()>>,
}

impl Preparer {
    /// Creates a preparer for the log in `directory`, whose last batch ends at `tail`. The preparer does
    /// nothing until it is [started](Self::start).
    pub(super) fn new(
        disk: Arc<dyn Disk>,
        directory: PathBuf,
        settings: LogSettings,
        segments: Arc<Shared>,
        tail: &Tail,
        failure: Arc<Failure>,
    ) -> Self {
        let state = State {
            next: NextFile::Absent,
            pace: Pace::new(tail, settings.segment_bytes),
            full: VecDeque::new(),
            is_working: false,
            is_given_up: false,
            is_stopped: false,
        };
        let (state, changed) = (Mutex::new(state), Condvar::new());
        Self {
            job: Arc::new(Job { disk, directory, settings, segments, failure, state, changed }),
            thread: None,
        }
    }

    /// Starts the thread.
    pub(super) fn start(&mut self) -> io::Result<()> {
        let job = Arc::clone(&self.job);
        let thread = thread::Builder::new().name("log-prepare".to_owned()).spawn(move || job.run())?;
        self.thread = Some(thread);
        Ok(())
    }

    /// Whether the preparer has its own thread.
    pub(super) fn has_thread(&self) -> bool {
        self.thread.is_some()
    }

    /// Takes the file with the zeros that it has, unless the thread is working on it.
    pub(super) fn take(&self) -> Option<Prepared> {
        let mut state = self.job.lock();
        match std::mem::replace(&mut state.next, NextFile::Gone) {
            NextFile::Begun(file) => {
                if is_on(Mutant::PreparedFilledInUse) {
                    state.next = NextFile::Begun(Prepared { file: Arc::clone(&file.file), zeros: 0, ..file });
                }
                Some(file)
            }
            unready => {
                state.next = unready;
                None
            }
        }
    }

    /// Prepares another file, because the log has begun another segment. `tail` is the position of that
    /// segment's next batch. If the log has [taken](Self::take) a prepared file, it must have renamed or
    /// removed that file before this call.
    pub(super) fn go_on(&self, tail: &Tail) {
        let mut state = self.job.lock();
        state.pace = Pace::new(tail, self.job.settings.segment_bytes);
        state.is_given_up = false;
        let bytes = state.pace.bytes;
        match &mut state.next {
            NextFile::Absent => {}
            // The log may now need a larger segment than when this file was created.
            NextFile::Begun(file) => file.bytes = file.bytes.max(bytes),
            NextFile::Gone => state.next = NextFile::Absent,
        }
        self.wake(&state);
    }

    /// Removes the next segment's file to free its space, at once or after the current task. No other file is
    /// prepared until the log begins another segment.
    pub(super) fn give_up(&self) {
        let mut state = self.job.lock();
        state.is_given_up = true;
        if !state.is_working {
            self.job.remove(&mut state);
        }
    }

    /// Records that the log has written a batch with this many entries and bytes.
    pub(super) fn count(&self, entries: u32, bytes: u64) {
        let mut state = self.job.lock();
        state.pace.count(entries, bytes);
        self.wake(&state);
    }

    /// Lets the thread that prepares segments sync a full segment, before it does anything else.
    pub(super) fn sync(&self, path: PathBuf, file: Arc<dyn DiskFile>) {
        let mut state = self.job.lock();
        state.full.push_back((path, file));
        self.wake(&state);
    }

    fn wake(&self, state: &State) {
        if state.has_work() {
            self.job.changed.notify_all();
        }
    }

    /// Does the next task of the thread that prepares segments, but in the calling thread. Returns false if
    /// there is nothing to do.
    #[cfg(test)]
    pub(super) fn step(&self) -> bool {
        let work = self.job.lock().take_work();
        work.map(|work| self.job.carry_out(work)).is_some()
    }

    /// Waits until the thread that prepares segments has nothing to do. Returns whether the next segment's
    /// file is ready.
    #[cfg(test)]
    pub(super) fn settle(&self) -> bool {
        let mut state = self.job.lock();
        while state.is_working || state.has_work() {
            state = self.job.changed.wait(state).unwrap();
        }
        matches!(&state.next, NextFile::Begun(file) if file.zeros == file.bytes)
    }
}

impl Drop for Preparer {
    fn drop(&mut self) {
        self.job.lock().is_stopped = true;
        self.job.changed.notify_all();
        if let Some(thread) = self.thread.take() {
            // The result does not matter. If the thread has panicked, it has reported that, and only the
            // prepared file is lost.
            let _ = thread.join();
        }
    }
}

impl State {
    fn has_work(&self) -> bool {
        !self.is_working && (!self.full.is_empty() || self.piece_end().is_some())
    }

    /// The offset up to which the next segment's file should now be filled with zeros; `None` if the file has
    /// enough zeros for now. If there is no file yet, the offset is 0, because the first task only creates
    /// the file.
    fn piece_end(&self) -> Option<u64> {
        match &self.next {
            NextFile::Absent => Some(0),
            NextFile::Begun(file) => self.pace.piece_end(file.bytes, file.zeros),
            NextFile::Gone => None,
        }
    }

    /// Returns the next task for the thread that prepares segments; `None` if there is nothing to do, or if
    /// another task is running.
    fn take_work(&mut self) -> Option<Work> {
        if !self.has_work() {
            return None;
        }
        self.is_working = true;
        if let Some((path, file)) = self.full.pop_front() {
            return Some(Work::Sync(path, file));
        }
        let to = self.piece_end()?;
        Some(match std::mem::replace(&mut self.next, NextFile::Absent) {
            NextFile::Begun(file) => Work::Fill { file, to },
            _ => Work::Begin(self.pace.bytes),
        })
    }
}

impl Job {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect(UNPOISONED)
    }

    fn run(&self) {
        while let Some(work) = self.wait() {
            self.carry_out(work);
        }
    }

    fn wait(&self) -> Option<Work> {
        let mut state = self.lock();
        loop {
            if state.is_stopped {
                return None; // The log itself syncs the remaining segments.
            }
            match state.take_work() {
                None => state = self.changed.wait(state).expect(UNPOISONED),
                work => return work,
            }
        }
    }

    fn carry_out(&self, work: Work) {
        let done = match work {
            Work::Sync(path, file) => {
                if let Err(error) = file.sync_data() {
                    self.failure.set(LogError::io("sync", &path)(error));
                }
                None
            }
            Work::Begin(bytes) => Some(self.begin(bytes)),
            Work::Fill { file, to } => {
                let filled = self.fill(&*file.file, file.zeros, to);
                let zeros = if is_on(Mutant::PreparedTakenEarly) { file.bytes } else { to };
                Some(filled.map(|()| NextFile::Begun(Prepared { zeros, ..file })))
            }
        };
        let next = done.map(|next| {
            next.unwrap_or_else(|error| {
                // The log can create the next segment without a prepared file. If the disk still has a
                // problem then, the log reports it.
                let path = self.directory.join(FILE_NAME);
                tracing::warn!(
                    file = %path.display(), %error,
                    "cannot prepare the next log segment in advance, so the node creates it when it is needed, and \
                     some writes take longer"
                );
                let _ = self.disk.remove(&path);
                NextFile::Gone
            })
        });
        let mut state = self.lock();
        state.is_working = false;
        if let Some(next) = next {
            state.next = next;
        }
        if state.is_given_up {
            self.remove(&mut state);
        }
        self.changed.notify_all();
    }

    /// Removes the next segment's file, whether it is complete or not.
    fn remove(&self, state: &mut State) {
        // This closes the file. Otherwise the disk would keep the file's space after the removal.
        state.next = NextFile::Gone;
        // If this fails, the file is removed before the next one is created.
        let _ = self.disk.remove(&self.directory.join(FILE_NAME));
    }

    /// Creates the next segment's file, without any zeros yet.
    fn begin(&self, bytes: u64) -> io::Result<NextFile> {
        let path = self.directory.join(FILE_NAME);
        // An earlier attempt may have left a file with this name.
        match self.disk.remove(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        let file = self.disk.create(&path)?;
        // This sync fails if the disk accepts no new files. So the problem is found before the log's current
        // segment is nearly full.
        file.sync_data()?;
        Ok(NextFile::Begun(Prepared { file, bytes, zeros: 0 }))
    }

    /// Durably writes zeros from the offset `from` to the offset `to`.
    fn fill(&self, file: &dyn DiskFile, from: u64, to: u64) -> io::Result<()> {
        // A log that writes through the page cache needs the zeros there, or it would have to read them first.
        if self.settings.durability == Durability::Fsync
            && !self.segments.lock().stays_packed
            && let Ok(direct) = self.disk.open_direct(&self.directory.join(FILE_NAME))
        {
            match direct.write_all_at(Aligned::default().bytes((to - from) as usize), from) {
                Err(error) if is_declined(&error) => {}
                done => return done,
            }
        }
        for offset in (from..to).step_by(WRITE_BYTES) {
            let bytes = WRITE_BYTES.min((to - offset) as usize);
            file.write_all_at(&[0; WRITE_BYTES][..bytes], offset)?;
        }
        file.sync_data()
    }
}
