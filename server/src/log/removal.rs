//! Removes segments that are no longer needed.
//!
//! An operator may move a damaged segment away while the node runs, if only older checkpoints needed it.

use std::collections::VecDeque;
use std::io;
use std::mem;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use quorate_protocol::Index;

use super::error::Failure;
use super::segment::{Segment, Standing};
use super::{Active, Log, LogError};
use crate::disk::Disk;
use crate::mutant::{Mutant, is_on};

/// Removes segments, oldest first. Ends early if the log is closed. Segments may remain, or reappear after a
/// crash. This does no harm: checkpoints contain their entries, and the node removes them later.
pub(super) fn remove(
    disk: &dyn Disk,
    directory: &Path,
    segments: Vec<Segment>,
    is_ending: &AtomicBool,
    failure: &Failure,
) {
    let segments = segments.into_iter().take_while(|_| !is_ending.load(Ordering::Relaxed));
    // Each segment's file is closed before the next segment is removed. Closing a removed file takes long,
    // because the disk frees its blocks only then. So a log that is being closed waits for one file at most.
    let mut removed = Ok(());
    for segment in segments {
        removed = removed.and(remove_if_there(disk, &segment.path));
    }
    if let Err(error) = removed.and_then(|()| failure.sync_directory(disk, directory)) {
        tracing::warn!(
            "cannot remove old log segments in {}, so they use disk space until the next start: {error}",
            directory.display()
        );
    }
}

/// Removes a file, unless [`Log::restart`] or an operator has done so.
fn remove_if_there(disk: &dyn Disk, path: &Path) -> io::Result<()> {
    match disk.remove(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

impl Log {
    /// Removes the segments that contain only entries before `index`, but never the newest segment. Those
    /// that damage has cut off go, too. Some of the files are kept for future segments.
    pub fn drop_before(&mut self, index: Index) -> Result<(), LogError> {
        self.check_usable()?;
        let removed = {
            let mut segments = self.shared.lock();
            let count = segments.below(index);
            segments.list.drain(..count).collect()
        };
        let needless = self.keep_spares(removed);
        self.remove_later(needless);
        Ok(())
    }

    /// Removes the files of segments in another thread, because this takes tens of milliseconds in which the
    /// log could not sync. The segments must no longer be part of the log, and no new segment may get one of
    /// their names.
    pub(super) fn remove_later(&mut self, removed: Vec<Segment>) {
        if removed.is_empty() {
            return;
        }
        let (disk, directory) = (Arc::clone(&self.disk), self.directory.clone());
        let (is_ending, failure) = (Arc::clone(&self.background.is_ending), Arc::clone(&self.failure));
        self.background.run(move || remove(&*disk, &directory, removed, &is_ending, &failure));
    }

    /// Durably replaces the log with an empty one, whose first entry will be the one after `after`. This is
    /// for a log that does not contain `after`, the last entry of a durable checkpoint. If a crash interrupts
    /// this, the next start of the node completes it. After [`LogError::NoRoom`], the caller must repeat the
    /// call. Each attempt removes one more segment to free space. Removing all segments of a long log at once
    /// could take so long that the node would consider the disk stalled.
    pub fn restart(&mut self, after: Index) -> Result<(), LogError> {
        self.check_usable()?;
        {
            let mut segments = self.shared.lock();
            (segments.begins, segments.last) = (after + 1, after);
        }
        let removed = self.remove_unverified();
        self.or_stop(removed)?;
        if !is_on(Mutant::NewestNotLowered) {
            let noted = self.note(0);
            // If the disk has no space to rewrite the file `newest`, the oldest segment is removed to free
            // some. But the segment with the entry `after` must stay until `newest` is rewritten: after a
            // crash, that entry shows that the log differs from the checkpoint.
            if noted.as_ref().is_err_and(LogError::is_no_room) && self.shared.lock().below(after) > 0 {
                self.remove_segment(0)?;
            }
            noted?;
        }
        // `older` counts the oldest segments, whose removal can wait. The remaining segments must be removed
        // before the new log begins, because recovery could take them for a part of the new log.
        let (older, count) = {
            let list = &self.shared.lock().list;
            let below = list.iter().filter(|segment| segment.first <= after).count();
            (below.min(list.len().saturating_sub(1)), list.len())
        };
        for place in (older..count).rev() {
            self.remove_segment(place)?;
        }
        let segment = self.begin_segment(after + 1, 0, 0)?;
        self.active = Active::new(&segment);
        self.last = after;
        self.commit = after;
        self.mark = after;
        self.mark_written = after;
        let needless = mem::replace(&mut self.shared.lock().list, VecDeque::from([segment]));
        self.remove_later(needless.into());
        Ok(())
    }

    /// Durably removes the segments that are unread or cut off. [`restart`](Self::restart) cannot continue before
    /// this has succeeded: a crash could leave a damaged segment as the newest one, and the next start would refuse
    /// the log.
    ///
    /// This thread removes only the names of the files. Another thread closes the files, which takes long and
    /// frees their space.
    fn remove_unverified(&mut self) -> Result<(), LogError> {
        let paths: Vec<_> = {
            let segments = self.shared.lock();
            let unverified =
                segments.list.iter().take_while(|segment| segment.standing != Standing::Verified);
            unverified.map(|segment| segment.path.clone()).collect()
        };
        if paths.is_empty() {
            return Ok(());
        }
        for path in &paths {
            remove_if_there(&*self.disk, path).map_err(LogError::room("remove", path))?;
        }
        if let Err(error) = self.failure.sync_directory(&*self.disk, &self.directory) {
            self.check_usable()?; // A failed sync stops the log.
            // There was no free file descriptor, so the sync was not even tried.
            return Err(LogError::room("sync", &self.directory)(error));
        }
        let removed = self.shared.lock().list.drain(..paths.len()).collect();
        self.remove_later(removed);
        Ok(())
    }

    /// Durably removes a segment. Also truncates its file, because the disk keeps the space of a file that is
    /// still open.
    fn remove_segment(&mut self, place: usize) -> Result<(), LogError> {
        let removed = self.shared.lock().list.remove(place).expect("the table has this segment");
        let Segment { path, file, .. } = &removed;
        let done = self.disk.remove(path).map_err(LogError::io("remove", path));
        self.or_stop(done)?;
        self.sync_directory()?;
        let cut = file.set_length(0).map_err(LogError::room("truncate", path));
        self.or_stop(cut)
    }

    /// Removes the segments that contain only entries after `after`, newest first. Each removal is durable
    /// before the next, so that a crash leaves no gap. The first segment always remains. The newest remaining
    /// segment becomes the active one. `Log::last` stays the same until a batch has recorded the truncation.
    /// If there is no space for this batch, the caller repeats the truncation, and `Log::last` then shows
    /// that it is not complete.
    pub(super) fn remove_segments_after(&mut self, after: Index) -> Result<(), LogError> {
        loop {
            let (removed, left) = {
                let mut segments = self.shared.lock();
                let newest = segments.list.back().expect("an open log has a segment");
                if segments.list.len() == 1 || newest.first <= after {
                    return Ok(());
                }
                let removed = segments.list.pop_back().expect("an open log has a segment");
                segments.last = removed.first - 1;
                (removed, Active::new(segments.list.back().expect("the first segment stays")))
            };
            self.active = left;
            let done = self.disk.remove(&removed.path).map_err(LogError::io("remove", &removed.path));
            self.or_stop(done)?;
            self.sync_directory()?;
        }
    }
}
