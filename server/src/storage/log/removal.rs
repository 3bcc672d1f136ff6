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

use super::error::BackgroundError;
use super::segment::{Segment, Verification};
use super::{ActiveSegment, Log, LogError};
use crate::storage::disk::Disk;
use crate::support::mutant::{Mutant, is_on};

/// Removes segments, oldest first. Ends early if the log is closed. Segments may remain, or reappear after a
/// crash. This does no harm: checkpoints contain their entries, and the node removes them later.
pub(super) fn remove(
    disk: &dyn Disk,
    directory: &Path,
    segments: Vec<Segment>,
    is_closing: &AtomicBool,
    background_error: &BackgroundError,
) {
    let segments = segments.into_iter().take_while(|_| !is_closing.load(Ordering::Relaxed));
    // Each segment's file is closed before the next segment is removed. Closing a removed file takes long,
    // because the disk frees its blocks only then. So a log that is being closed waits for one file at most.
    let mut result = Ok(());
    for segment in segments {
        // A file that cannot be removed must not keep the others from freeing their space.
        result = result.and(remove_if_exists(disk, &segment.path));
    }
    if let Err(error) = result.and_then(|()| background_error.sync_directory(disk, directory)) {
        tracing::warn!(
            "cannot remove old log segments in {}, so they use disk space until the next start: {error}",
            directory.display()
        );
    }
}

/// Removes a file, unless [`Log::restart`] or an operator has done so.
fn remove_if_exists(disk: &dyn Disk, path: &Path) -> io::Result<()> {
    match disk.remove(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

impl Log {
    /// Removes the segments that contain only entries before `index`, but never the newest segment. Those
    /// that damage has cut off go, too. Some of the files are kept for future segments.
    pub fn drop_before(&mut self, index: Index) -> Result<(), LogError> {
        self.check_usable()?;
        let dropped_segments = {
            let mut segments = self.shared.lock();
            let count = segments.count_below(index);
            segments.list.drain(..count).collect()
        };
        let surplus_segments = self.keep_spares(dropped_segments);
        self.remove_in_background(surplus_segments);
        Ok(())
    }

    /// Removes the files of segments in another thread, because this takes tens of milliseconds in which the
    /// log could not sync. The segments must no longer be part of the log, and no new segment may get one of
    /// their names.
    pub(super) fn remove_in_background(&mut self, segments: Vec<Segment>) {
        if segments.is_empty() {
            return;
        }
        let disk = Arc::clone(&self.disk);
        let directory = self.directory.clone();
        let is_closing = Arc::clone(&self.background.is_closing);
        let background_error = Arc::clone(&self.background_error);
        self.background.run(move || remove(&*disk, &directory, segments, &is_closing, &background_error));
    }

    /// Durably replaces the log with an empty one, whose first entry will be the one after `after`. This is
    /// for a log that does not contain `after`, the last entry of a durable checkpoint. If a crash interrupts
    /// this, the next start of the node completes it. After [`LogError::NoRoom`], the caller must repeat the
    /// call. Each attempt removes one more segment to free space. Removing all segments of a long log at once
    /// could take so long that the node would consider the disk stalled.
    pub fn restart(&mut self, after: Index) -> Result<(), LogError> {
        self.check_usable()?;
        // The old entries may contradict the checkpoint, so readers must stop seeing them at once, even if a later
        // step has to wait for space.
        {
            let mut segments = self.shared.lock();
            segments.first_index_min = after + 1;
            segments.last = after;
        }
        let result = self.remove_unverified_segments();
        self.stop_on_failure(result)?;

        // The file `newest` must name no segment before the newest one is removed. Otherwise recovery would report
        // that segment as lost after a crash.
        if !is_on(Mutant::NewestNotLowered) {
            let result = self.record_newest(0);
            // If the disk has no space to rewrite the file `newest`, the oldest segment is removed to free
            // some. But the segment with the entry `after` must stay until `newest` is rewritten: after a
            // crash, that entry shows that the log differs from the checkpoint.
            if result.as_ref().is_err_and(LogError::is_no_room) && self.shared.lock().count_below(after) > 0 {
                self.remove_segment(0)?;
            }
            result?;
        }

        // Recovery could take the newest segment, and any that begins after `after`, for a part of the new log. So
        // these are removed before the new log begins. The removal of the older segments can wait.
        let conflicting_positions = {
            let list = &self.shared.lock().list;
            let older_count = list.iter().filter(|segment| segment.first <= after).count();
            older_count.min(list.len().saturating_sub(1))..list.len()
        };
        // The newest is removed first, so that a crash leaves no gap.
        for position in conflicting_positions.rev() {
            self.remove_segment(position)?;
        }

        let segment = self.begin_segment(after + 1, 0, 0)?;
        self.active = ActiveSegment::new(&segment);
        self.last = after;
        // A durable checkpoint has all entries up to `after`, so they are committed (R16), and need no mark.
        self.commit = after;
        self.durable = after;
        self.recorded_mark = after;
        let old_segments = mem::replace(&mut self.shared.lock().list, VecDeque::from([segment]));
        self.remove_in_background(old_segments.into());
        Ok(())
    }

    /// Durably removes the segments that are unread or cut off. [`restart`](Self::restart) cannot continue before
    /// this has succeeded: a crash could leave a damaged segment as the newest one, and the next start would refuse
    /// the log.
    ///
    /// This thread removes only the names of the files. Another thread closes the files, which takes long and
    /// frees their space.
    fn remove_unverified_segments(&mut self) -> Result<(), LogError> {
        let paths: Vec<_> = {
            let segments = self.shared.lock();
            let unverified_segments =
                segments.list.iter().take_while(|segment| segment.verification != Verification::Verified);
            unverified_segments.map(|segment| segment.path.clone()).collect()
        };
        if paths.is_empty() {
            return Ok(());
        }
        for path in &paths {
            remove_if_exists(&*self.disk, path).map_err(LogError::io_or_shortage("remove", path))?;
        }
        if let Err(error) = self.background_error.sync_directory(&*self.disk, &self.directory) {
            self.check_usable()?; // A failed sync stops the log.
            // There was no free file descriptor, so the sync was not even tried.
            return Err(LogError::io_or_shortage("sync", &self.directory)(error));
        }
        // The segments leave the table only now, so that a retry after a shortage repeats the sync.
        let removed_segments = self.shared.lock().list.drain(..paths.len()).collect();
        self.remove_in_background(removed_segments);
        Ok(())
    }

    /// Durably removes a segment. Also truncates its file, because the disk keeps the space of a file that is
    /// still open.
    fn remove_segment(&mut self, position: usize) -> Result<(), LogError> {
        let segment = self.shared.lock().list.remove(position).expect("the table has this segment");
        let Segment { path, file, .. } = &segment;
        let result = self.disk.remove(path).map_err(LogError::io("remove", path));
        self.stop_on_failure(result)?;
        // The name must be durably gone first, or a crash could leave an empty segment, which is damage.
        self.sync_directory()?;
        let result = file.set_length(0).map_err(LogError::io_or_shortage("truncate", path));
        self.stop_on_failure(result)
    }

    /// Removes the segments that contain only entries after `after`, newest first. Each removal is durable
    /// before the next, so that a crash leaves no gap. The first segment always remains. The newest remaining
    /// segment becomes the active one. `Log::last` stays the same until a batch has recorded the truncation.
    /// If there is no space for this batch, the caller repeats the truncation, and `Log::last` then shows
    /// that it is not complete.
    pub(super) fn remove_segments_after(&mut self, after: Index) -> Result<(), LogError> {
        loop {
            let mut segments = self.shared.lock();
            let newest = segments.list.back().expect("an open log has a segment");
            if segments.list.len() == 1 || newest.first <= after {
                return Ok(());
            }
            let segment = segments.list.pop_back().expect("an open log has a segment");
            segments.last = segment.first - 1;
            let previous = ActiveSegment::new(segments.list.back().expect("the first segment stays"));
            // Readers must not wait for the lock while files are closed and removed.
            drop(segments);
            self.active = previous;
            let result = self.disk.remove(&segment.path).map_err(LogError::io("remove", &segment.path));
            self.stop_on_failure(result)?;
            self.sync_directory()?;
        }
    }
}
