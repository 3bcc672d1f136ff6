//! Keeps the archive of a directory of backups growing: during a full backup, after it, and on a full disk.

use std::io::Read;
use std::path::Path;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use tracing::warn;

use super::copier::{Clock, Copier, Pass, PassError, not_before_now};
use super::later::{LATER, Later, Progress};
use crate::directory::create_durably;
use crate::disk::Disk;
use crate::offline::backup::target::Target;
use crate::offline::backups::{Finished, Unnamed};
use crate::offline::{Backup, Backups, Manifest, OfflineError, Original};

/// The time from one pass to the next.
pub(crate) const PASS_INTERVAL: Duration = Duration::from_secs(5);

/// Adds a node's committed entries to the newest of its backups.
pub(crate) struct Archiver<'a> {
    backups: &'a Backups,
    /// The node's data directory.
    from: &'a Path,
    clock: &'a dyn Clock,
    copier: Option<Copier>,
}

/// A full backup that is copied and checked.
struct Copied {
    unnamed: Unnamed,
    /// The backup has no write after this time.
    ended_at: u64,
    /// Whether a pass has succeeded meanwhile. Only that shows that the previous backup is of the same history.
    has_passed: bool,
}

impl<'a> Archiver<'a> {
    pub(crate) fn new(backups: &'a Backups, from: &'a Path, clock: &'a dyn Clock) -> Self {
        Self { backups, from, clock, copier: None }
    }

    /// Copies what the node has committed since the last pass. On a full disk, the entries of old backups make room.
    pub(crate) fn pass(&mut self) -> Result<Pass, PassError> {
        loop {
            match self.try_pass() {
                Err(PassError::Failed(error)) if error.is_disk_full() => {
                    let newest = self.backups.good(self.from).pop().map(|newest| newest.name);
                    let mut names = self.backups_with_entries().into_iter().map(|(name, _)| name);
                    self.remove_entries(&names.find(|name| Some(name) != newest.as_ref()).ok_or(error)?)?;
                }
                result => return result,
            }
        }
    }

    fn try_pass(&mut self) -> Result<Pass, PassError> {
        let disk = &self.backups.stoppable_disk();
        let copier = match &mut self.copier {
            Some(copier) => copier,
            None => {
                let newest = self.backups.good(self.from).pop().ok_or(PassError::NoBackup)?;
                let copier = Copier::open(disk, &self.backups.path(&newest.name), self.clock);
                self.copier.insert(copier.map_err(|error| PassError::Gap(error.to_string()))?)
            }
        };
        let result = copier.pass(disk, self.from, self.clock);
        // The files may differ from what the copier knows, or an operator may have removed the backup.
        if matches!(result, Err(PassError::Failed(_))) {
            self.copier = None;
        }
        result
    }

    /// Like [`Backups::add`], but the passes go on meanwhile. On a full disk, later entries make room, oldest first.
    pub(crate) fn add_backup(
        &mut self,
        keep: usize,
        now: u64,
        is_extra: bool,
    ) -> Result<(String, Backup), OfflineError> {
        let mut makes_passes = true;
        loop {
            let unnamed =
                self.copy_between_passes(now, makes_passes).and_then(|copied| self.hand_over(copied));
            self.copier = None;
            match self.backups.finish(unnamed.map(|unnamed| Unnamed { is_extra, ..unnamed }), keep) {
                Err(error) if error.is_disk_full() && self.make_room_for_backup()? => {}
                result => return result,
            }
            // If the newest backup has lost its entries, too, passes would take that room again.
            makes_passes = self.newest_later().is_some();
        }
    }

    /// A large backup may take longer than the node keeps its log.
    fn copy_between_passes(&mut self, now: u64, makes_passes: bool) -> Result<Copied, OfflineError> {
        let (backups, from, clock) = (self.backups, self.from, self.clock);
        let mut has_passed = false;
        // The next pass after the backup reports a failure that lasts.
        let mut pass = || has_passed |= makes_passes && self.try_pass().is_ok();
        let (sender, receiver) = mpsc::channel();
        let unnamed = thread::scope(|scope| {
            let copy = move || _ = sender.send(backups.copy_and_check(from, now));
            let spawned = thread::Builder::new().name("backup".into()).spawn_scoped(scope, copy);
            spawned.map_err(|error| OfflineError::Damaged(format!("cannot start a thread: {error}")))?;
            loop {
                match receiver.recv_timeout(PASS_INTERVAL) {
                    Err(RecvTimeoutError::Timeout) => pass(),
                    result => return result.expect("the backup has not panicked"),
                }
            }
        })?;
        let ended_at = not_before_now(clock);
        pass();
        Ok(Copied { unnamed, ended_at, has_passed })
    }

    /// Gives the new backup the entries that the previous one has got meanwhile, so that no time lies between the two.
    fn hand_over(&self, Copied { unnamed, ended_at, has_passed }: Copied) -> Result<Unnamed, OfflineError> {
        if unnamed.is_doubtful {
            return Ok(unnamed);
        }
        let disk = &self.backups.stoppable_disk();
        let mut later = Later::new(&unnamed.path, &unnamed.backup.manifest, ended_at);
        create_durably(disk, &later.directory)?;
        if let Some(previous) = self.newest_later().filter(|_| has_passed) {
            later.progress =
                Progress { begins_at: ended_at, ends_at: ended_at, last: later.base, ..previous.progress };
            for file in &previous.files {
                if (file.first..=file.last).contains(&(later.progress.last + 1)) {
                    let unreadable =
                        |what| OfflineError::Damaged(format!("{}: {what}", previous.path(file).display()));
                    later.add_file(disk, *file, &previous.entry_bytes(disk, file).map_err(unreadable)?)?;
                    later.extend_to(file.until);
                }
            }
        }
        later.store_progress(disk)?;
        Ok(unnamed)
    }

    fn newest_later(&self) -> Option<Later> {
        self.later_of(&self.backups.good(self.from).pop()?)
    }

    fn later_of(&self, backup: &Finished) -> Option<Later> {
        Later::list(&self.backups.stoppable_disk(), &self.backups.path(&backup.name), &backup.manifest)
            .ok()?
    }

    /// Removes the later entries of the oldest backups until a full backup fits. Returns false, and removes nothing, if
    /// all of them would not be enough.
    fn make_room_for_backup(&self) -> Result<bool, OfflineError> {
        let mut needed = Size(0);
        Original::find(&self.backups.stoppable_disk(), self.from)?.copy(&mut needed)?;
        let candidates = self.backups_with_entries();
        let removable_bytes = candidates.iter().map(|(_, bytes)| bytes).sum();
        if candidates.is_empty() || !self.backups.has_room_for(needed.0.saturating_sub(removable_bytes)) {
            return Ok(false);
        }
        for (name, _) in candidates {
            self.remove_entries(&name)?;
            if self.backups.has_room_for(needed.0) {
                break;
            }
        }
        Ok(true)
    }

    /// The names of the backups of the node's cluster that have later entries, oldest first, and the size of those.
    fn backups_with_entries(&self) -> Vec<(String, u64)> {
        let disk = &self.backups.stoppable_disk();
        let with_size = |backup: Finished| {
            let later = self.later_of(&backup)?;
            let bytes = later.files.iter().map(|file| allocated_bytes(disk, &later.path(file))).sum();
            Some((backup.name, bytes))
        };
        self.backups.good(self.from).into_iter().filter_map(with_size).collect()
    }

    fn remove_entries(&self, name: &str) -> Result<(), OfflineError> {
        warn!("the disk of the backups is full, so backup {name} loses its later entries: enlarge the disk");
        self.backups.remove_part(name, LATER)
    }
}

/// The space that a file takes, in whole blocks.
fn allocated_bytes(disk: &dyn Disk, path: &Path) -> u64 {
    disk.open_read(path).and_then(|file| file.length()).map_or(0, |length| length.next_multiple_of(4096))
}

/// Adds up the bytes of a backup, and writes nothing.
struct Size(u64);

impl Target for Size {
    fn put(&mut self, _: &Path, length: u64, _: &mut dyn Read) -> Result<(), OfflineError> {
        self.0 += length;
        Ok(())
    }

    fn clear(&mut self) -> Result<bool, OfflineError> {
        self.0 = 0;
        Ok(true)
    }

    fn finish(&mut self, _: &Manifest) -> Result<(), OfflineError> {
        Ok(())
    }
}
