//! Tests of the archive after kills, power cuts, damage and a full disk.

mod choices;
mod clock;
mod copies;
mod later;
mod passes;

use std::cell::Cell;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use std::{fs, io};

use quorate_protocol::request::{Range, RangeEnd};
use quorate_protocol::{Index, Term};
use tempfile::TempDir;

use super::copier::Copier;
use super::*;
use crate::storage::disk::simulated::{Kept, Mounted, Replay, SimDisk};
use crate::storage::disk::{Call, Cut, Disk, Hook, RealDisk};
use crate::storage::log::{Log, LogSettings};
use crate::tools::offline::tests::{append, five, node};
use crate::tools::offline::{
    Backups, Manifest, OfflineError, Replayed, backup, check, existing_backup, pack, scheduled_backups,
};

/// 2026-12-24 03:15:00 UTC.
const START: u64 = 1_798_082_100;

/// A clock that only tests move.
impl Clock for Cell<u64> {
    fn now(&self) -> Duration {
        Duration::from_secs(self.get())
    }

    fn uptime(&self) -> Duration {
        self.now()
    }

    fn sleep(&self, _: Duration) {}
}

/// The disk of the backups. It has room for `bytes_max` in `directory`, and its process is killed after `changes_left`.
#[derive(Clone, Debug)]
struct BackupDisk {
    directory: PathBuf,
    bytes_max: Arc<AtomicU64>,
    changes_left: Arc<AtomicU64>,
}

fn bytes_in(path: &Path) -> u64 {
    match fs::read_dir(path) {
        Ok(entries) => entries.map(|entry| bytes_in(&entry.unwrap().path())).sum(),
        Err(_) => path.metadata().map_or(0, |metadata| metadata.len()),
    }
}

impl Hook for BackupDisk {
    const SYNCS: bool = false;

    fn inner(&self) -> &dyn Disk {
        &RealDisk
    }

    fn around<T>(&self, call: Call<'_>, _: &Path, mut pass: impl FnMut() -> io::Result<T>) -> io::Result<T> {
        let is_change = !matches!(call, Call::Read | Call::Lock);
        if is_change && self.changes_left.try_update(Relaxed, Relaxed, |left| left.checked_sub(1)).is_err() {
            return Err(io::Error::other("killed"));
        }
        match call {
            Call::Write(_, end) | Call::Allocate(_, end)
                if bytes_in(&self.directory) + end > self.bytes_max.load(Relaxed) =>
            {
                Err(io::ErrorKind::StorageFull.into())
            }
            _ => pass(),
        }
    }
}

/// A node with five entries, of which the last is not known to be committed, and a directory for its backups.
pub(crate) struct Site {
    _directory: TempDir,
    pub(crate) data: PathBuf,
    pub(crate) log: Log,
    clock: Cell<u64>,
    backup_disk: BackupDisk,
    disk: Arc<dyn Disk>,
}

impl Site {
    pub(crate) fn new() -> Self {
        let directory = node(five);
        let data = directory.path().join("data");
        let unlimited = || Arc::new(AtomicU64::new(u64::MAX));
        let backup_disk = BackupDisk {
            directory: directory.path().join("backups"),
            bytes_max: unlimited(),
            changes_left: unlimited(),
        };
        let disk = Arc::new(Mounted {
            data: data.clone(),
            node: Arc::new(RealDisk),
            other: Arc::new(backup_disk.clone()),
        });
        let settings = LogSettings { segment_bytes: 64 << 10, ..LogSettings::default() };
        let log_disk =
            BackupDisk { directory: PathBuf::new(), bytes_max: unlimited(), changes_left: unlimited() };
        let (log, _) = Log::open(Arc::new(log_disk), data.join("log"), settings, 0).unwrap();
        Self { _directory: directory, data, log, clock: Cell::new(START), backup_disk, disk }
    }

    pub(crate) fn path(&self) -> &Path {
        &self.backup_disk.directory
    }

    /// Appends entries 10 s later, each of which commits the one before.
    pub(crate) fn write(&mut self, term: Term, count: u64, value: &str) {
        self.clock.update(|time| time + 10);
        for _ in 0..count {
            let index = self.log.last() + 1;
            append(&mut self.log, term, index, value);
        }
    }

    /// Replaces the node's log with one that has other entries.
    pub(crate) fn replace_history(&self, last: Index) {
        let other = node(|log| {
            (1..=last).for_each(|index| append(log, 1, index, "another history"));
            log.mark(last).unwrap();
        });
        fs::remove_dir_all(self.data.join("log")).unwrap();
        fs::rename(other.path().join("data/log"), self.data.join("log")).unwrap();
    }

    pub(crate) fn leave_free(&self, bytes: u64) {
        self.backup_disk.bytes_max.store(bytes_in(self.path()) + bytes, Relaxed);
    }

    pub(crate) fn backups(&self) -> Backups {
        Backups::open(&self.disk, &self.data, self.path(), Cut::default()).unwrap()
    }

    /// Runs a new process.
    fn run<T>(&self, work: impl FnOnce(&mut Archiver<'_>) -> T) -> T {
        work(&mut Archiver::new(&self.backups(), &self.data, &self.clock))
    }

    fn pass(&self) -> Result<Pass, PassError> {
        self.run(|archiver| archiver.pass())
    }

    fn back_up(&self, keep: usize, is_extra: bool) -> Result<PathBuf, OfflineError> {
        Ok(self.path().join(self.run(|archiver| archiver.add_backup(keep, self.clock.get(), is_extra))?.0))
    }

    /// A backup whose later entries are 5 to 7, 8 to 10, and 11 to 13.
    fn with_three_files() -> (Self, PathBuf) {
        let mut site = Self::new();
        let backup = site.back_up(1, false).unwrap();
        for _ in 0..3 {
            site.write(1, 3, "value");
            site.pass().unwrap();
        }
        (site, backup)
    }
}

/// The last entry of a restore.
fn restored(disk: &dyn Disk, backup: &Path, before: Option<Index>) -> Result<Index, OfflineError> {
    let Replayed { store, last, .. } = Replayed::read(disk, backup, before)?;
    assert_eq!(store.keys(), last, "each entry adds a key");
    Ok(last)
}

fn listed(backup: &Path) -> Later {
    Later::list(&RealDisk, backup, &Manifest::load(&RealDisk, backup).unwrap()).unwrap().unwrap()
}

fn later_files(backup: &Path) -> Vec<PathBuf> {
    RealDisk.list(&backup.join(LATER)).unwrap().iter().map(|name| backup.join(LATER).join(name)).collect()
}

#[test]
fn a_time_restores_the_passes_up_to_it_and_a_time_outside_is_refused() {
    let (site, backup) = Site::with_three_files();
    let choose = |seconds| choose_backup(&RealDisk, site.path(), Before::Time(START - 1 + seconds));
    assert_eq!([1, 10, 11, 30, 31].map(|seconds| choose(seconds).unwrap().1), [5, 5, 8, 11, 14]);
    assert!(choose(0).unwrap_err().to_string().contains("before the start of the archive"));
    assert!(choose(32).unwrap_err().to_string().contains("after the end of the archive"));
    assert_eq!(restored(&RealDisk, &backup, None).unwrap(), 13);
}

#[test]
fn the_uncommitted_end_of_a_backup_is_restored_unless_later_entries_have_replaced_it() {
    for is_replaced in [false, true] {
        let mut site = Site::new();
        // Entries 6 to 8 do not commit entry 5.
        let mut bytes = Vec::new();
        for index in 6..=8 {
            quorate_protocol::entry::encode(1, index, &quorate_protocol::entry::Payload::Noop, &mut bytes);
        }
        site.log.append([bytes], 6, 8, 4).unwrap();
        let backup = site.back_up(1, false).unwrap();
        if is_replaced {
            site.log.truncate(4).unwrap();
            site.write(2, 2, "new");
        } else {
            site.log.mark(5).unwrap();
        }
        site.pass().unwrap();
        let Replayed { store, last, .. } = Replayed::read(&RealDisk, &backup, None).unwrap();
        let fifth = store.scan(&Range { start: b"key-5", end: RangeEnd::Open }).next().unwrap().record.value;
        assert_eq!((last, fifth), if is_replaced { (5, &b"new"[..]) } else { (8, &b"value"[..]) });
    }
}

#[test]
fn a_damaged_or_missing_file_is_named_and_what_comes_before_it_is_restored() {
    let (site, backup) = Site::with_three_files();
    for (path, first_lost) in later_files(&backup).into_iter().zip([5, 8, 11, 14]) {
        let intact = fs::read(&path).unwrap();
        let flipped = (0..intact.len()).step_by(7).map(|at| {
            let mut bytes = intact.clone();
            bytes[at] ^= 1;
            Some(bytes)
        });
        // Without its last file of entries, a backup only ends earlier.
        let missing = (first_lost != 11).then_some(None);
        for bytes in
            flipped.chain(missing).chain([Some(Vec::new()), Some(intact[..intact.len() - 1].to_vec())])
        {
            bytes.map_or_else(|| fs::remove_file(&path), |bytes| fs::write(&path, bytes)).unwrap();
            let name = path.file_name().unwrap().to_str().unwrap();
            let name = &name[..name.len().min(20)];
            let error = restored(&RealDisk, &backup, None).unwrap_err().to_string();
            assert!(error.contains(name), "{error}");
            assert_eq!(restored(&RealDisk, &backup, Some(first_lost)).unwrap(), first_lost - 1);
            let checked = check(&RealDisk, &backup).unwrap();
            assert!(!checked.ok && checked.findings[0].file.contains(name), "{checked:?}");
            assert!(pack(&RealDisk, &backup, &mut io::sink()).unwrap_err().to_string().contains(name));
        }
        fs::write(&path, intact).unwrap();
    }
    fs::remove_file(&later_files(&backup)[1]).unwrap();
    assert!(matches!(site.pass(), Err(PassError::Gap(why)) if why.contains("entries 8 to 10 are missing")));
}

#[test]
fn a_log_that_was_rolled_back_does_not_continue_the_archive() {
    let (site, _) = Site::with_three_files();
    site.replace_history(20);
    assert!(matches!(site.pass(), Err(PassError::Gap(why)) if why.contains("entry 13 is not the one")));
}

#[test]
fn a_rollback_is_noticed_by_a_process_that_has_run_all_the_time() {
    let mut site = Site::new();
    let backup = site.back_up(1, false).unwrap();
    let segment = site.data.join("log/00000000000000000001.log");
    let snapshot = fs::read(&segment).unwrap();
    let mut copier = Copier::open(&RealDisk, &backup, &site.clock).unwrap();
    site.write(1, 3, "value");
    copier.pass(&*site.disk, &site.data, &site.clock).unwrap();
    fs::write(&segment, snapshot).unwrap();
    assert!(matches!(copier.pass(&*site.disk, &site.data, &site.clock), Err(PassError::Gap(_))));
}

#[test]
fn a_power_cut_at_any_moment_leaves_all_finished_passes_and_the_next_one_goes_on() {
    let mut site = Site::new();
    let (backup_disk, path) = (SimDisk::default(), Path::new("/backup"));
    let data = site.data.clone();
    let mounted = |disk: &SimDisk| Mounted {
        data: data.clone(),
        node: Arc::new(RealDisk),
        other: Arc::new(disk.clone()),
    };
    backup(&mounted(&backup_disk), &data, path).unwrap();
    let images = backup_disk.images();
    let mut copier = Copier::open(&backup_disk, path, &site.clock).unwrap();
    backup_disk.record();
    let mut finished = vec![(0, 5)];
    for _ in 0..2 {
        site.write(1, 3, &"v".repeat(300));
        copier.pass(&mounted(&backup_disk), &data, &site.clock).unwrap();
        finished.push((backup_disk.recorded(), site.log.last() - 1));
    }
    let changes = backup_disk.take_recorded();
    let mut replay = Replay::new(images, &changes);
    for moment in 0..=changes.len() {
        let (_, promised) = *finished.iter().rfind(|(changes, _)| *changes <= moment).unwrap();
        for kept in [Kept::Nothing, Kept::Everything].into_iter().chain((0..6).map(Kept::Random)) {
            let disk = SimDisk::with(replay.after(moment).crashed(kept));
            assert!(restored(&disk, path, None).unwrap() >= promised, "change {moment}, {kept:?}");
            Copier::open(&disk, path, &site.clock)
                .unwrap()
                .pass(&mounted(&disk), &data, &site.clock)
                .unwrap();
            assert_eq!(restored(&disk, path, None).unwrap(), 10);
        }
    }
}

#[test]
#[ignore = "slow: tries every moment"]
fn a_kill_at_any_moment_of_a_new_backup_loses_no_archived_entry() {
    for changes in 0.. {
        let (mut site, _) = Site::with_three_files();
        site.write(1, 3, "value");
        let is_finished = site.run(|archiver| {
            site.backup_disk.changes_left.store(changes, Relaxed);
            archiver.add_backup(1, site.clock.get(), false).is_ok()
                && site.backup_disk.changes_left.load(Relaxed) > 0
        });
        site.backup_disk.changes_left.store(u64::MAX, Relaxed);
        let newest = || existing_backup(&RealDisk, site.path()).unwrap().unwrap();
        assert!(restored(&RealDisk, &newest(), None).unwrap() >= 13, "after {changes} changes");
        site.pass().unwrap();
        assert!(restored(&RealDisk, &newest(), None).unwrap() >= 16);
        if is_finished {
            return assert_eq!(scheduled_backups(&RealDisk, site.path()).unwrap().len(), 1);
        }
    }
}

#[test]
fn a_series_of_gaps_removes_only_the_extra_backups_with_the_shortest_times() {
    let mut site = Site::new();
    let mut back_up = |(seconds, is_extra)| {
        site.clock.update(|time| time + seconds);
        site.write(1, 1, "value");
        (site.back_up(2, is_extra).unwrap(), scheduled_backups(&RealDisk, site.path()).unwrap())
    };
    let made = [(0, false), (0, false), (0, true), (3600, true), (0, true), (0, false), (0, false)]
        .map(&mut back_up);
    let paths = |numbers: &[usize]| Vec::from_iter(numbers.iter().map(|number| made[*number].0.clone()));
    assert_eq!(made[4].1, paths(&[0, 1, 2, 4]));
    assert_eq!(made[6].1, paths(&[5, 6]));
}

#[test]
fn entries_that_follow_an_interruption_may_be_as_old_as_that() {
    let (mut site, backup) = Site::with_three_files();
    let complete_at = || {
        let manifest = Manifest::load(&RealDisk, &backup).unwrap();
        Later::list(&RealDisk, &backup, &manifest).unwrap().unwrap().state_time(14).complete_at
    };
    site.log.mark(14).unwrap();
    site.clock.set(START + 60);
    site.pass().unwrap();
    assert_eq!(complete_at(), Some(START + 60));
    // The first pass after a reboot comes before the node has caught up.
    site.clock.set(START + 3600);
    site.pass().unwrap();
    site.write(1, 3, "value");
    site.pass().unwrap();
    assert_eq!(complete_at(), Some(START + 60));
}

#[test]
fn on_a_full_disk_the_oldest_entries_make_room_but_only_if_that_helps() {
    let mut site = Site::new();
    let backups = [(); 2].map(|()| {
        let backup = site.back_up(9, false).unwrap();
        site.write(1, 5, &"v".repeat(20_000));
        site.pass().unwrap();
        backup
    });
    let have_entries = || backups.clone().map(|backup| has_later_entries(&RealDisk, &backup));

    site.write(1, 2, &"v".repeat(20_000));
    site.leave_free(0);
    assert!(site.back_up(9, false).unwrap_err().is_disk_full());
    assert_eq!(have_entries(), [true, true], "all entries together are smaller than a backup");
    site.pass().unwrap();
    assert_eq!(have_entries(), [false, true]);

    site.write(1, 5, &"v".repeat(20_000));
    site.leave_free(0);
    assert!(matches!(site.pass(), Err(PassError::Failed(error)) if error.is_disk_full()));
    assert_eq!(restored(&RealDisk, &backups[1], None).unwrap(), 16, "a pass leaves the newest entries");
}

#[test]
fn entries_that_have_filled_the_disk_do_not_prevent_the_next_full_backup() {
    let mut site = Site::new();
    let old = site.back_up(1, false).unwrap();
    site.write(1, 5, &"v".repeat(20_000));
    site.pass().unwrap();
    // A backup needs the 100 kB of entries, and the headers of its segments.
    site.leave_free(60_000);
    let new = site.back_up(1, false).unwrap();
    assert!(!old.exists());
    assert_eq!(restored(&RealDisk, &new, None).unwrap(), 10);
}
