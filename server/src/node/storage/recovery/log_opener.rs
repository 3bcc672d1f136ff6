//! Opens the log so that it continues the newest checkpoint.
//!
//! The older checkpoint stays as long as the log reaches back to it. The node can then start from the older one if the
//! newest is damaged.

use std::sync::Arc;

use quorate_protocol::entry::Entry;
use quorate_protocol::{Index, Term};

use super::base::Base;
use super::error::RecoveryError;
use super::expected_log::{Evidence, must_have_log, must_reach_checkpoint};
use crate::storage::checkpoint::{self, CheckpointError, CheckpointHeader, Skipped};
use crate::storage::directory::{DataDirectory, Identity};
use crate::storage::disk::Disk;
use crate::storage::log::{Log, LogError, LogReader, LogSettings, ReadError, Recovery, Survey, recover};

/// Opens the log. Removes old checkpoints if the log lacks the entries after them.
pub(super) struct LogOpener<'a> {
    disk: &'a Arc<dyn Disk>,
    directory: &'a DataDirectory,
    settings: LogSettings,
    base: &'a Base,
    /// The last entry of the older checkpoint, as long as the node can start from it.
    older: Option<Index>,
}

impl<'a> LogOpener<'a> {
    /// Decides what the log must contain. `identity` is the result of [`Identity::into_formed`]. If a damaged
    /// log is not repaired yet, `held` is the term and the index of its last entry.
    pub(super) fn new(
        disk: &'a Arc<dyn Disk>,
        directory: &'a DataDirectory,
        identity: &Identity,
        base: &'a Base,
        held: Option<(Term, Index)>,
        log: LogSettings,
    ) -> Result<Self, CheckpointError> {
        let older = base.older(&**disk, directory)?;
        let evidence = Evidence {
            newest: base.header.as_ref(),
            has_older: older.is_some(),
            vote: Some(directory.vote.stored()),
            held,
        };
        let settings = LogSettings {
            durability: identity.durability,
            may_lag_base: !must_reach_checkpoint(identity, &evidence),
            may_be_absent: log.may_be_absent
                || !must_have_log(&directory.identity, directory.vote.hard_state().term),
            ..log
        };
        Ok(Self { disk, directory, settings, base, older })
    }

    /// Opens the log, and passes its committed entries to `on_committed`. Also returns the last entry of the older
    /// checkpoint, if that is still usable.
    pub(super) fn open(
        mut self,
        on_committed: impl FnMut(&[u8]) -> Result<(), RecoveryError>,
    ) -> Result<(Log, Recovery, Option<Index>), RecoveryError> {
        let base = self.base.index();
        // Only the newest two checkpoints are useful. A crash or a failed removal may have left older ones,
        // but the log may lack the entries after them.
        let reach = self.older.unwrap_or(base);
        checkpoint::remove_before(&**self.disk, &self.directory.checkpoint(), reach)?;
        let survey =
            Survey::read(self.disk.clone(), self.directory.log(), self.settings, base, on_committed)?;
        let is_short = survey.last() < base;
        if is_short {
            tracing::warn!(
                last = survey.last(),
                checkpoint = base,
                "the log ends before the newest checkpoint, so this node continues from the checkpoint with a \
                 new log. This is normal after a crash. No acknowledged write is lost, unless the quorum is 1 \
                 and this node was the last leader"
            );
        }
        // The older checkpoint goes before a short log does, so that no start finds it without its entries.
        if survey.first() > reach + 1 {
            self.give_up_older()?;
        } else if is_short {
            self.give_up_usable_older()?;
        }
        let (mut log, mut recovery) = recover(survey)?;
        if let Some(header) = &self.base.header
            && differs_at(&log.reader(), header)?
        {
            self.replace_differing(&mut log, &mut recovery)?;
        }
        Ok((log, recovery, self.older))
    }

    /// Empties a log that [differs](differs_at) from the newest checkpoint. Returns an error instead if a
    /// crash cannot explain the difference, so that the log must be damaged.
    fn replace_differing(&mut self, log: &mut Log, recovery: &mut Recovery) -> Result<(), RecoveryError> {
        let base = self.base.index();
        if !self.settings.may_lag_base || recovery.committed > base {
            let what = format!("entry {base} differs from the last entry of the checkpoint");
            return Err(LogError::Damaged { file: self.directory.log(), offset: 0, what }.into());
        }
        tracing::warn!(
            last = recovery.last,
            checkpoint = base,
            "the log has uncommitted entries that the newest checkpoint replaces, so this node continues \
             from the checkpoint with a new log. This is normal after a crash while the node was catching up"
        );
        self.give_up_usable_older()?;
        restart_at(log, base)?;
        recovery.first = base + 1;
        recovery.last = base;
        recovery.committed = base;
        Ok(())
    }

    /// The newest checkpoint may have been loaded from the page cache. If it is damaged on the device, this attempt to
    /// start fails, and the second one loads the older checkpoint.
    fn give_up_usable_older(&mut self) -> Result<(), CheckpointError> {
        if self.older.is_some() {
            let index = self.base.index();
            let path = checkpoint::path(&self.directory.checkpoint(), index);
            let not_opened = |source| CheckpointError::Io { doing: "open", path: path.clone(), source };
            let file = self.disk.open_read(&path).map_err(not_opened)?;
            checkpoint::verify_on_device(&*file, index, |_| {})
                .map_err(|why| CheckpointError::AllDamaged(vec![Skipped { file: path, index, why }]))?;
        }
        self.give_up_older()
    }

    fn give_up_older(&mut self) -> Result<(), CheckpointError> {
        checkpoint::remove_before(&**self.disk, &self.directory.checkpoint(), self.base.index())?;
        self.older = None;
        Ok(())
    }
}

/// Whether the checkpoint's last entry differs from the log's entry at the same index. The log's entry was
/// then never committed: it comes from an earlier leader, and a later leader has replaced it.
fn differs_at(reader: &LogReader, header: &CheckpointHeader) -> Result<bool, RecoveryError> {
    let index = header.index;
    let entries = match reader.read(index, 1) {
        Err(ReadError::Gone { .. }) => return Ok(false),
        read => read?,
    };
    let entry =
        Entry::parse(&entries).map_err(|error| RecoveryError::Entry { index, reason: error.to_string() })?;
    Ok(entry.term != header.term)
}

/// Removes all entries from the log, so that it continues after `base`. On a full disk, an attempt may fail
/// but still remove a file. The next attempt then has more room.
fn restart_at(log: &mut Log, base: Index) -> Result<(), LogError> {
    loop {
        let bytes = log.reader().bytes();
        match log.restart(base) {
            Err(error) if error.is_no_room() && log.reader().bytes() < bytes => {}
            done => return done,
        }
    }
}
