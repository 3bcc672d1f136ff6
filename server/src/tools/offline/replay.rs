//! Applies the checkpoint, the log and the later entries of a backup to an empty store.
//!
//! The log may end with entries that were not known to be committed. The later entries begin before those, and take their
//! place.

use std::fmt::Display;
use std::path::Path;

use quorate_protocol::entry::{self, Entry};
use quorate_protocol::{Index, limits};

use super::archive::Later;
use super::manifest::Manifest;
use super::{OfflineError, list_existing, log_of, wrong_use};
use crate::replica::Terms;
use crate::storage::checkpoint;
use crate::storage::directory::{BACKUP, BACKUP_TEMPORARY, IDENTITY};
use crate::storage::disk::Disk;
use crate::storage::log::inspect::{ReadOnlyLog, check_order, open_read_only};
use crate::storage::store::Store;

/// The maximum number of bytes that are read from the log at once.
const READ_BYTES: usize = 4 << 20;

const _: () = assert!(READ_BYTES >= limits::ENTRY_BYTES_MAX);

/// The state of the store after an entry of a backup.
pub(crate) struct Replayed {
    pub(crate) manifest: Manifest,
    pub(crate) store: Store,
    pub(super) terms: Terms,
    pub(crate) last: Index,
}

impl Replayed {
    /// Applies all entries, or those `before` one.
    pub(crate) fn read(disk: &dyn Disk, from: &Path, before: Option<Index>) -> Result<Self, OfflineError> {
        refuse_unless_backup(disk, from)?;
        let manifest = Manifest::load(disk, from)?;
        let later = Later::list(disk, from, &manifest)?;
        let (base, committed) = (manifest.checkpoint_index(), manifest.committed);
        let last_later = later.as_ref().map_or(committed, |later| later.progress.last);
        let end = before
            .map_or(Ok(Index::MAX), |before| last_before(before, base, manifest.last.max(last_later)))?;
        let log = open_read_only(disk, &log_of(from), base)?;
        let mut replayed = Self { manifest, store: Store::default(), terms: Terms::default(), last: base };
        replayed.load_checkpoint(disk, from)?;
        replayed.store.restored(base);
        replayed.apply_log(from, &log, committed.min(end))?;
        if let Some(later) = later {
            later.read(disk, 0..=end, |item| replayed.apply(from, &item?.1))?;
        }
        // Writes may have been acknowledged before the log recorded that, so its last entries count while they can.
        if replayed.last < replayed.manifest.last.min(end)
            && (last_later == committed || replayed.is_continued_by(&log)?)
        {
            replayed.apply_log(from, &log, replayed.manifest.last.min(end))?;
        }
        match before {
            Some(_) if replayed.last < end => Err(beyond_end(replayed.last)),
            _ => Ok(replayed),
        }
    }

    /// Whether the log has the last applied entry, too. Its following entries are then of the same history.
    fn is_continued_by(&self, log: &ReadOnlyLog) -> Result<bool, OfflineError> {
        let bytes = log.reader.read_through(self.last, self.last, 0)?;
        Ok(Entry::parse(&bytes).is_ok_and(|entry| entry.term == self.terms.last_term()))
    }

    /// Applies the entries of the backup's own log up to `end`, which the manifest says that it has.
    fn apply_log(&mut self, from: &Path, log: &ReadOnlyLog, end: Index) -> Result<(), OfflineError> {
        while self.last < log.last.min(end) {
            let entries = log.reader.read_through(self.last + 1, end, READ_BYTES)?;
            for found in entry::iterate(&entries) {
                self.apply(from, &found.map_err(|error| unreadable(from, self.last + 1, error))?)?;
            }
        }
        let Manifest { last, last_term, .. } = self.manifest;
        if self.last >= end && (self.last < last || self.terms.last_term() == last_term) {
            return Ok(());
        }
        Err(OfflineError::Damaged(format!(
            "the backup {} ends at entry {} of term {}, but was made with entries up to {last} of term {last_term}: \
             files are missing or damaged; use another copy of the backup",
            from.display(),
            self.last,
            self.terms.last_term(),
        )))
    }

    fn load_checkpoint(&mut self, disk: &dyn Disk, from: &Path) -> Result<(), OfflineError> {
        let Some((path, header)) = self.manifest.verify_checkpoint(disk, from)? else { return Ok(()) };
        let mut loaded = Ok(());
        checkpoint::read_intact(disk, &path, header.index, |item| match item {
            Ok(item) => item.restore(&mut self.store),
            Err(damage) => loaded = Err(format!("{} changed while it was read: {damage}", path.display())),
        });
        self.terms = Terms::from_starts(header.terms, header.index);
        loaded.map_err(OfflineError::Damaged)
    }

    fn apply(&mut self, from: &Path, entry: &Entry<'_>) -> Result<(), OfflineError> {
        let index = self.last + 1;
        check_order(entry, index, self.terms.last_term()).map_err(|why| unreadable(from, index, why))?;
        self.store.apply_entry(entry).map_err(|error| unreadable(from, index, error))?;
        self.terms.push(entry.index, entry.term);
        self.last = index;
        Ok(())
    }
}

fn unreadable(from: &Path, index: Index, why: impl Display) -> OfflineError {
    OfflineError::Damaged(format!(
        "entry {index} in {} cannot be read: {why}; use another backup",
        from.display()
    ))
}

/// The last entry before `entry`, in a backup that has those from `base` to `last`.
pub(crate) fn last_before(entry: Index, base: Index, last: Index) -> Result<Index, OfflineError> {
    let first = base + 1;
    if entry < first {
        wrong_use(format!(
            "this backup reaches back only to --before {first}: use an older one. A new one with --history reaches as far back as its node's log, but not across a restore"
        ))
    } else if entry > last + 1 {
        Err(beyond_end(last))
    } else {
        Ok(entry - 1)
    }
}

fn beyond_end(last: Index) -> OfflineError {
    OfflineError::WrongUse(format!(
        "this backup ends at entry {last}: use a newer one, or the directory of all scheduled backups"
    ))
}

pub(crate) fn refuse_unless_backup(disk: &dyn Disk, from: &Path) -> Result<(), OfflineError> {
    let names = list_existing(disk, from)?;
    let has = |wanted: &str| names.iter().any(|name| name == wanted);
    let path = from.display();
    if has(IDENTITY) {
        wrong_use(format!(
            "{path} is a data directory, not a backup: make one with 'quorate-server backup {path} TO'"
        ))
    } else if has(BACKUP) {
        Ok(())
    } else if has(BACKUP_TEMPORARY) {
        wrong_use(format!("{path} is a backup that was not finished: make it again, into another directory"))
    } else {
        wrong_use(format!("{path} is not a backup: 'quorate-server backup DIR TO' makes one"))
    }
}
