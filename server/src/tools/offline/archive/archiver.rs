//! Keeps the archive of a directory of backups growing: during a full backup, after it, and on a full disk.

use std::path::Path;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use super::copier::{Clock, Copier, Pass, PassError, not_before_now};
use super::later::{Later, Progress};
use crate::storage::directory::{create_durably, failed};
use crate::tools::offline::backups::Unnamed;
use crate::tools::offline::room::Share;
use crate::tools::offline::{Backup, Backups, OfflineError, Room};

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
        let room = Room::new(self.backups, self.from);
        // An error may come after the copier's files were removed.
        let share = room.share_after_giving_back().inspect_err(|_| self.copier = None)?;
        loop {
            match self.try_pass(&share) {
                Err(PassError::Failed(error)) if error.is_disk_full() && room.remove_oldest(&share)? => {}
                result => return result,
            }
        }
    }

    fn try_pass(&mut self, disk: &Share) -> Result<Pass, PassError> {
        let (from, clock) = (self.from, self.clock);
        let result = self.copier(disk).and_then(|copier| copier.pass(disk, from, clock));
        // The files may differ from what the copier knows, or an operator may have removed the backup.
        if matches!(result, Err(PassError::Failed(_))) {
            self.copier = None;
        }
        result
    }

    fn copier(&mut self, disk: &Share) -> Result<&mut Copier, PassError> {
        let backups = self.backups;
        // Without any room, the cause must not seem to be a gap, and the copier's files may be gone.
        let check_room =
            || disk.take(0).map_err(failed("write to", backups.directory())).map_err(OfflineError::from);
        match &mut self.copier {
            Some(copier) => Ok(check_room().map(|()| copier)?),
            absent @ None => {
                let newest = backups.good(self.from).pop().ok_or(PassError::NoBackup)?;
                check_room()?;
                let copier = Copier::open(disk, &backups.path(&newest.name), self.clock);
                Ok(absent.insert(copier.map_err(|error| PassError::Gap(error.to_string()))?))
            }
        }
    }

    /// Like [`Backups::add`], but the passes go on meanwhile.
    pub(crate) fn add_backup(
        &mut self,
        keep: usize,
        now: u64,
        is_extra: bool,
    ) -> Result<(String, Backup), OfflineError> {
        let had_entries = self.newest_later().is_some();
        let mut is_first_attempt = true;
        Room::new(self.backups, self.from).make_backup(|| {
            // If the newest backup has lost its entries to make room, passes would take that room again.
            let makes_passes = self.newest_later().is_some() || is_first_attempt && !had_entries;
            is_first_attempt = false;
            let unnamed =
                self.copy_between_passes(now, makes_passes).and_then(|copied| self.hand_over(copied));
            self.copier = None;
            self.backups.finish(unnamed.map(|unnamed| Unnamed { is_extra, ..unnamed }), keep)
        })
    }

    /// A large backup may take longer than the node keeps its log.
    fn copy_between_passes(&mut self, now: u64, makes_passes: bool) -> Result<Copied, OfflineError> {
        let (backups, from, clock) = (self.backups, self.from, self.clock);
        let mut has_passed = false;
        // The next pass after the backup reports a failure that lasts.
        let mut pass =
            || has_passed |= makes_passes && self.try_pass(&Room::new(backups, from).share()).is_ok();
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
        if has_passed && let Some(previous) = self.newest_later() {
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
        let newest = self.backups.good(self.from).pop()?;
        Later::list(&self.backups.stoppable_disk(), &self.backups.path(&newest.name), &newest.manifest)
            .ok()?
    }
}
