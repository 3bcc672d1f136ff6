//! Closes the log cleanly: syncs everything, and records in the log that everything is durable.

use super::{Log, LogError};

impl Log {
    /// Makes the complete log durable, and records this in the log if there is space for another batch.
    pub fn finish(&mut self) -> Result<(), LogError> {
        self.sync()?;
        self.mark = self.last;
        match self.write_durable_mark() {
            Err(error) if error.is_no_room() => Ok(()),
            done => done,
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
        let done = self.sync_beyond_mark();
        self.or_stop(done)
    }

    /// Syncs every segment that has entries not known to be durable, oldest first. It is not enough to sync
    /// the newest segment, because the next batch records all earlier entries as durable.
    fn sync_beyond_mark(&self) -> Result<(), LogError> {
        if self.mark == self.last {
            return Ok(());
        }
        let files: Vec<_> = {
            let segments = self.shared.lock();
            let first = segments.below(self.mark + 1);
            segments
                .list
                .iter()
                .skip(first)
                .map(|segment| (segment.path.clone(), segment.file.clone()))
                .collect()
        };
        files.iter().try_for_each(|(path, file)| file.sync_data().map_err(LogError::io("sync", path)))
    }
}
