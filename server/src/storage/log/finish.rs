//! Closes the log cleanly: syncs everything, and records in the log that everything is durable.

use super::{Log, LogError};

impl Log {
    /// Makes the complete log durable, and records this in the log if there is space for another batch.
    pub fn finish(&mut self) -> Result<(), LogError> {
        self.sync()?;
        self.durable = self.last;
        self.adopt_noted_commit();
        match self.write_durable_mark() {
            // The entries are durable even without the mark. The next start only has more to rewrite (R18).
            Err(error) if error.is_no_room() => Ok(()),
            result => result,
        }
    }

    /// Syncs everything that was written, including what [`Durability::Os`] has left to the operating system.
    /// This adds nothing to the log. So it also works if the disk is full and the last batch is incomplete.
    ///
    /// [`Durability::Os`]: quorate_protocol::Durability::Os
    pub fn sync(&mut self) -> Result<(), LogError> {
        self.check_usable()?;
        // This drop waits for the jobs in the background, which may store an error.
        drop(std::mem::take(&mut self.background));
        self.check_usable()?;
        let result = self.sync_pending_segments();
        self.stop_on_failure(result)
    }

    /// Syncs every segment that has entries not known to be durable, oldest first. It is not enough to sync
    /// the newest segment, because the next batch records all earlier entries as durable.
    fn sync_pending_segments(&self) -> Result<(), LogError> {
        if self.durable == self.last {
            return Ok(());
        }
        // The handles are copied, so that readers do not wait for the lock during the syncs.
        let files: Vec<_> = {
            let segments = self.shared.lock();
            let durable_count = segments.count_below(self.durable + 1);
            segments
                .list
                .iter()
                .skip(durable_count)
                .map(|segment| (segment.path.clone(), segment.file.clone()))
                .collect()
        };
        files.iter().try_for_each(|(path, file)| file.sync_data().map_err(LogError::io("sync", path)))
    }
}
