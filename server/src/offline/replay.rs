//! Applies the checkpoint and the log of a backup to an empty store.

use std::path::Path;

use quorate_protocol::{Index, entry, limits};

use super::manifest::Manifest;
use super::{OfflineError, list_existing, log_of, wrong_use};
use crate::checkpoint;
use crate::directory::{BACKUP, BACKUP_TEMPORARY, IDENTITY};
use crate::disk::Disk;
use crate::log::inspect::{check_order, open_read_only};
use crate::replica::Terms;
use crate::store::Store;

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
        let (base, made) = (manifest.checkpoint_index(), (manifest.last, manifest.last_term));
        let end = before.map_or(Ok(Index::MAX), |before| last_before(before, &manifest))?;
        let log = open_read_only(disk, &log_of(from), base)?;
        let mut replayed = Self { manifest, store: Store::default(), terms: Terms::default(), last: base };
        replayed.load_checkpoint(disk, from)?;
        replayed.store.restored(base);
        while replayed.last < log.last.min(end) {
            let entries = log.reader.read(replayed.last + 1, READ_BYTES)?;
            replayed.apply(from, &entries, end)?;
        }
        let found = (replayed.last, replayed.terms.last_term());
        if found == made || replayed.last == end {
            return Ok(replayed);
        }
        Err(OfflineError::Damaged(format!(
            "the backup {} ends at entry {} of term {}, but was made with entries up to {} of term {}: files \
             are missing or damaged; use another copy of the backup",
            from.display(),
            found.0,
            found.1,
            made.0,
            made.1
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

    fn apply(&mut self, from: &Path, entries: &[u8], end: Index) -> Result<(), OfflineError> {
        for found in entry::iterate(entries).take(usize::try_from(end - self.last).unwrap_or(usize::MAX)) {
            let index = self.last + 1;
            let wrong = |reason: String| {
                OfflineError::Damaged(format!(
                    "entry {index} in {} cannot be read: {reason}; use another backup",
                    from.display()
                ))
            };
            let found = found.map_err(|error| wrong(error.to_string()))?;
            check_order(&found, index, self.terms.last_term()).map_err(wrong)?;
            self.store.apply_entry(&found).map_err(|error| wrong(error.to_string()))?;
            self.terms.push(found.index, found.term);
            self.last = found.index;
        }
        Ok(())
    }
}

fn last_before(entry: Index, manifest: &Manifest) -> Result<Index, OfflineError> {
    let (first, last) = (manifest.checkpoint_index() + 1, manifest.last);
    if entry < first {
        wrong_use(format!(
            "this backup reaches back only to --before {first}: use an older one. A new one with --history reaches as far back as its node's log"
        ))
    } else if entry > last + 1 {
        wrong_use(format!("this backup ends at entry {last}: use a newer one, or leave out --before"))
    } else {
        Ok(entry - 1)
    }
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
