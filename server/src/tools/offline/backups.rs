//! A directory of backups: a new one is added by schedule, and the oldest ones are removed.
//!
//! ```text
//! DIR/LOCK                  locked while a process adds backups
//! DIR/2026-12-24T031500Z    a backup, named by the time at which it was begun, UTC
//! DIR/.2026-12-24T041500Z   a backup that is not finished, or that is being removed
//! DIR/…Z-doubtful           a backup of a node that was no good copy of its cluster
//! ```
//!
//! # Invariants
//!
//! - A backup gets its final name when [`check()`] has found nothing wrong with it on the device. Only then are
//!   older ones removed.
//! - An old backup is removed only if enough newer ones of the same cluster hold at least as much. So if a
//!   node has lost its data, or begins another cluster, the backups from before remain.
//! - A doubtful backup replaces only other doubtful ones. Its name does not end with `Z`, so scripts that look
//!   for the newest backup, or raise an alarm at its age, do not take it for a good one.
//! - An extra backup, which ends a gap in the later entries, does not count among those to keep. Otherwise a series of
//!   gaps would soon leave no backup of yesterday. Of too many extra ones, that with the shortest time is removed.
//! - The names sort in the order in which the backups were made, even if the machine's clock was set back.
//! - Only directories with such names are removed. If the name does not begin with a dot, the directory must
//!   also have the manifest of a backup.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_protocol::{Index, Term};
use tracing::warn;

use super::text::{named_time, time_name};
use super::{
    Backup, Doubt, Manifest, OfflineError, Original, Room, check, checkpoints_of, list_existing, log_of,
    refuse_inside, wrong_use,
};
use crate::storage::checkpoint;
use crate::storage::directory::{
    BACKUP, BACKUP_TEMPORARY, DirectoryLock, IDENTITY, Identity, create_durably, failed,
};
use crate::storage::disk::{Cut, CutDisk, Disk};
use crate::storage::log::copy::is_complete;

/// The end of the name of a backup whose [`Doubt`] is a fault.
const DOUBTFUL_SUFFIX: &str = "-doubtful";

/// The empty file that marks an extra backup.
pub(super) const EXTRA: &str = "extra";

/// The file that shows whether there is room for a backup.
const TRIAL: &str = "trial.tmp";

/// A directory of backups. No other process adds backups to it as long as this value exists.
#[derive(Debug)]
pub(crate) struct Backups {
    disk: Arc<dyn Disk>,
    directory: PathBuf,
    /// A switch that cancels the running backup by making its disk operations fail.
    stop: Cut,
    _lock: DirectoryLock,
}

/// A backup with its final name.
pub(super) struct Finished {
    pub(super) name: String,
    pub(super) manifest: Manifest,
    /// Whether all its files exist in full length. This may not be so if the backup was copied here from
    /// another place.
    is_complete: bool,
    pub(super) is_extra: bool,
}

/// A backup that is checked, but does not have its final name yet.
pub(super) struct Unnamed {
    pub(super) name: String,
    pub(super) path: PathBuf,
    pub(super) backup: Backup,
    pub(super) is_doubtful: bool,
    pub(super) is_extra: bool,
}

impl Finished {
    /// The size without the later entries.
    pub(super) fn bytes(&self) -> u64 {
        self.manifest.log_bytes + self.manifest.checkpoint.map_or(0, |checkpoint| checkpoint.bytes)
    }

    fn is_doubtful(&self) -> bool {
        self.name.ends_with(DOUBTFUL_SUFFIX)
    }

    /// Whether this backup can take the place of an older one.
    fn replaces(&self, old: &Self) -> bool {
        self.is_complete && self.position() >= old.position() && (old.is_doubtful() || !self.is_doubtful())
    }

    /// The term and index of the last entry that the backup holds. As in an election, the higher term counts
    /// first.
    fn position(&self) -> (Term, Index) {
        (self.manifest.last_term, self.manifest.last)
    }

    /// Whether the backup is of the cluster that `node` belongs to. A cluster that has not formed has no id.
    /// Then only backups of the same data directory count.
    fn is_of_cluster(&self, node: &Identity) -> bool {
        let (source, id) = (&self.manifest.source, node.cluster_id());
        source.incarnation == node.incarnation || (id.is_some() && source.cluster_id() == id)
    }
}

impl Backups {
    /// Opens or creates the directory for backups of the data directory `from`, and removes what a killed
    /// process has left there. `stop` cancels backups: once it is triggered, [`add`](Self::add) soon fails.
    pub(crate) fn open(
        disk: &Arc<dyn Disk>,
        from: &Path,
        directory: &Path,
        stop: Cut,
    ) -> Result<Self, OfflineError> {
        refuse_inside(from, directory)?;
        create_durably(&**disk, directory)?;
        let names = list_existing(&**disk, directory)?;
        if names.iter().any(|name| [IDENTITY, BACKUP, BACKUP_TEMPORARY].contains(&name.as_str())) {
            return wrong_use(format!(
                "{} is a data directory or a single backup: with --every, give a directory that is to hold all \
                 backups",
                directory.display()
            ));
        }
        let lock = DirectoryLock::take_for(&**disk, directory, "backup --every")?;
        let backups = Self { disk: disk.clone(), directory: directory.to_owned(), stop, _lock: lock };
        backups.remove_hidden();
        for Finished { name, .. } in backups.finished()?.iter().filter(|backup| !backup.is_complete) {
            warn!("backup {name} lacks files or parts of them, so it cannot be restored: you can remove it");
        }
        Ok(backups)
    }

    /// Makes a backup of the data directory `from` at the time `now`, in seconds since 1970. Then removes the
    /// oldest ones, so that `keep` remain. Returns the name of the new backup. After an error, nothing of the
    /// new backup is left.
    pub(crate) fn add(&self, from: &Path, keep: usize, now: u64) -> Result<(String, Backup), OfflineError> {
        Room::new(self, from).make_backup(|| self.finish(self.copy_and_check(from, now), keep))
    }

    /// The second half of [`add`](Self::add), which also cleans up after a failure of the first.
    pub(super) fn finish(
        &self,
        unnamed: Result<Unnamed, OfflineError>,
        keep: usize,
    ) -> Result<(String, Backup), OfflineError> {
        let made = unnamed.and_then(|unnamed| self.give_name(unnamed));
        if let Ok((_, Backup { manifest, .. })) = &made {
            self.hide_oldest(&manifest.source, keep);
        }
        self.remove_hidden();
        made
    }

    /// The doubt that the backup with this name has recorded.
    pub(crate) fn doubt(&self, name: &str) -> Option<Doubt> {
        Doubt::load(&*self.disk, &self.directory.join(name))
    }

    /// The newest good backup that the schedule has made of the cluster that the data directory `from` belongs to: its
    /// name, and when it was begun, in seconds since 1970.
    pub(crate) fn newest(&self, from: &Path) -> Option<(String, u64)> {
        let newest = self.good(from).into_iter().rfind(|backup| !backup.is_extra)?;
        Some((newest.name, newest.manifest.unix_seconds))
    }

    /// Says which backup [`newest`](Self::newest) finds.
    pub(crate) fn describe_newest(&self, from: &Path) -> String {
        match self.newest(from) {
            Some((name, _)) => format!("The newest good one is {name}"),
            None => "There is no good one of this cluster yet".to_owned(),
        }
    }

    /// The good backups of the cluster that the data directory `from` belongs to, oldest first. If `from` cannot be
    /// read, the backups of all clusters count.
    pub(super) fn good(&self, from: &Path) -> Vec<Finished> {
        let node = Identity::load(&*self.disk, from).ok();
        let mut backups = self.finished().unwrap_or_default();
        backups.retain(|backup| {
            backup.is_complete
                && !backup.is_doubtful()
                && node.as_ref().is_none_or(|node| backup.is_of_cluster(node))
        });
        backups
    }

    /// The backups of other clusters than the one that `from` belongs to. A node that has not joined its cluster yet
    /// cannot tell which those are.
    pub(super) fn former(&self, from: &Path) -> Vec<Finished> {
        let Ok(node) = Identity::load(&*self.disk, from).map(Identity::into_formed) else {
            return Vec::new();
        };
        let mut backups = self.finished().unwrap_or_default();
        backups.retain(|backup| node.cluster_id().is_some() && !backup.is_of_cluster(&node));
        backups
    }

    /// The names of all backups, oldest first, even of those without a manifest.
    pub(super) fn names(&self) -> Vec<String> {
        let mut names = self.disk.list(&self.directory).unwrap_or_default();
        names.retain(|name| time_of(name).is_some());
        names
    }

    pub(super) fn directory(&self) -> &Path {
        &self.directory
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }

    /// The disk, whose operations fail once the program is told to stop.
    pub(super) fn stoppable_disk(&self) -> CutDisk {
        CutDisk::new(self.disk.clone(), self.stop.clone())
    }

    /// Whether this many bytes fit into the directory. A quota may not show in the free space, so they are reserved for a
    /// moment.
    pub(super) fn has_room_for(&self, bytes: u64) -> bool {
        let path = self.directory.join(TRIAL);
        let file = self.disk.create(&path).or_else(|_| self.disk.open(&path));
        // Without a name, the file cannot keep its space after a kill.
        let _ = self.disk.remove(&path);
        let is_too_small = self.disk.free_bytes(&self.directory).is_ok_and(|free| free < bytes);
        bytes == 0 || !is_too_small && file.is_ok_and(|file| file.allocate(bytes).is_ok())
    }

    /// Removes a subdirectory of a backup. It is hidden first, so that an interruption leaves all of it or nothing.
    pub(super) fn remove_part(&self, name: &str, part: &str) -> Result<(), OfflineError> {
        let (backup, hidden) = (self.path(name), self.hidden_path(name));
        let path = backup.join(part);
        self.disk.rename(&path, &hidden).map_err(failed("rename", &path))?;
        self.disk.sync_directory(&backup).map_err(failed("sync", &backup))?;
        Ok(self.disk.remove_directory(&hidden).map_err(failed("remove", &hidden))?)
    }

    /// The name of the last backup if it is doubtful, was begun after `since`, and a new one would be no better.
    pub(crate) fn still_doubtful(&self, from: &Path, since: u64) -> Option<(String, Doubt)> {
        let last = self
            .finished()
            .ok()?
            .pop()
            .filter(|backup| backup.is_doubtful() && backup.manifest.unix_seconds > since)?;
        Some((last.name, Original::find(&*self.disk, from).ok()?.doubt.filter(|doubt| doubt.is_fault())?))
    }

    /// The first half of [`add`](Self::add).
    pub(super) fn copy_and_check(&self, from: &Path, now: u64) -> Result<Unnamed, OfflineError> {
        let disk = self.stoppable_disk();
        // Directories without a manifest count, too, because the new backup cannot have the name of an
        // existing directory.
        let names = list_existing(&*self.disk, &self.directory)?;
        let last = names.iter().filter(|name| time_of(name).is_some()).max();
        let name = next_name(now, last.map(String::as_str));
        let unfinished = self.hidden_path(&name);
        let mut original = Original::find(&disk, from)?;
        // It has nothing that its own backup lacks, and no later backup may be of the same directory to replace this one.
        if original.identity.origin.is_some() && !original.identity.formed {
            return Err(OfflineError::Damaged(format!(
                "{} is restored, but its new cluster has not formed yet: start all its nodes",
                from.display()
            )));
        }
        original.unix_seconds = now;
        let made = original.copy_to(&unfinished)?;
        let checked = check(&disk, &unfinished)?;
        if let Some(wrong) = checked.first_wrong() {
            return Err(OfflineError::Damaged(format!(
                "the new backup is damaged, so it is removed ({}: {}): check the disks, and try again",
                wrong.file, wrong.what
            )));
        }
        let is_doubtful = Doubt::load(&disk, &unfinished).is_some_and(Doubt::is_fault);
        Ok(Unnamed { name, path: unfinished, backup: made, is_doubtful, is_extra: false })
    }

    fn give_name(&self, unnamed: Unnamed) -> Result<(String, Backup), OfflineError> {
        let Unnamed { mut name, path, backup, is_doubtful, is_extra } = unnamed;
        if is_doubtful {
            name += DOUBTFUL_SUFFIX;
        }
        let disk = self.stoppable_disk();
        if is_extra {
            let marker = path.join(EXTRA);
            disk.create(&marker)
                .and_then(|_| disk.sync_directory(&path))
                .map_err(failed("create", &marker))?;
        }
        disk.rename(&path, &self.path(&name)).map_err(failed("rename", &path))?;
        disk.sync_directory(&self.directory).map_err(failed("sync", &self.directory))?;
        Ok((name, backup))
    }

    /// All finished backups, oldest first.
    fn finished(&self) -> Result<Vec<Finished>, OfflineError> {
        let load = |name: String| {
            time_of(&name)?;
            let directory = self.directory.join(&name);
            let manifest = Manifest::load(&*self.disk, &directory).ok()?;
            let is_complete = has_all_files(&*self.disk, &directory, &manifest);
            let is_extra = self.disk.open_read(&directory.join(EXTRA)).is_ok();
            Some(Finished { name, manifest, is_complete, is_extra })
        };
        Ok(list_existing(&*self.disk, &self.directory)?.into_iter().filter_map(load).collect())
    }

    fn hidden_path(&self, name: &str) -> PathBuf {
        self.directory.join(format!(".{name}"))
    }

    /// Hides the oldest backups of the cluster that `node` belongs to, so that `keep` remain. To hide a
    /// backup, a dot is put before its name. If its removal is then interrupted, the rest is not mistaken for
    /// a complete backup.
    fn hide_oldest(&self, node: &Identity, keep: usize) {
        let mut backups = self.finished().unwrap_or_default();
        backups.retain(|backup| backup.is_of_cluster(node));
        for Finished { name, .. } in backups_to_remove(&backups, keep) {
            let path = self.directory.join(name);
            let hidden = self.disk.rename(&path, &self.hidden_path(name));
            if let Err(error) = hidden.and_then(|()| self.disk.sync_directory(&self.directory)) {
                warn!("cannot remove the old backup {}: {error}", path.display());
            }
        }
    }

    /// Removes the backups whose names begin with a dot: unfinished ones, and old ones that are no longer
    /// needed. A failure is only logged, because it must not prevent new backups.
    fn remove_hidden(&self) {
        for name in self.disk.list(&self.directory).unwrap_or_default() {
            if name.strip_prefix('.').and_then(time_of).is_none() {
                continue;
            }
            let path = self.directory.join(name);
            if let Err(error) = self.disk.remove_directory(&path) {
                warn!("cannot remove {}, an old or unfinished backup: {error}", path.display());
            }
        }
    }
}

/// The backups in a directory of a schedule, oldest first, without the doubtful ones. They may lack files.
pub(crate) fn scheduled_backups(disk: &dyn Disk, path: &Path) -> Result<Vec<PathBuf>, OfflineError> {
    let names = list_existing(disk, path)?;
    Ok(names.iter().filter(|name| named_time(name).is_some()).map(|name| path.join(name)).collect())
}

/// The backup that `path` stands for: itself, or the newest good one in a directory of backups.
pub(crate) fn existing_backup(disk: &dyn Disk, path: &Path) -> Result<Option<PathBuf>, OfflineError> {
    let names = list_existing(disk, path)?;
    if names.iter().any(|name| name == IDENTITY) {
        return Ok(None);
    }
    let inside = scheduled_backups(disk, path)?.into_iter().rev();
    let complete = |backup: PathBuf| {
        Some((
            Manifest::load(disk, &backup).ok().filter(|made| has_all_files(disk, &backup, made))?.source,
            backup,
        ))
    };
    let mut backups = inside.chain([path.into()]).filter_map(complete);
    let Some((source, newest)) = backups.next() else { return Ok(None) };
    // After the loss of all disks, a supervisor may have started an empty cluster.
    match backups.find(|(other, _)| source.origin.is_none() && other.cluster_id() != source.cluster_id()) {
        Some((_, before)) => wrong_use(format!(
            "{} is of a cluster that has begun empty, and {} is the last backup from before: name the one that you want",
            newest.display(),
            before.display()
        )),
        None => Ok(Some(newest)),
    }
}

/// The time in the name of a backup; `None` for all other names.
pub(super) fn time_of(name: &str) -> Option<u64> {
    named_time(name.strip_suffix(DOUBTFUL_SUFFIX).unwrap_or(name))
}

/// The name of a backup that is begun at the time `now`, after the backup `last`.
fn next_name(now: u64, last: Option<&str>) -> String {
    let earliest = last.and_then(time_of).map_or(0, |last| last + 1);
    time_name(now.max(earliest))
}

/// Whether a backup has all files that its manifest describes, in full length. Their content is not checked:
/// that would read everything.
fn has_all_files(disk: &dyn Disk, directory: &Path, manifest: &Manifest) -> bool {
    let has_checkpoint = manifest.checkpoint.is_none_or(|checkpoint| {
        let path = checkpoint::path(&checkpoints_of(directory), checkpoint.index);
        disk.open_read(&path).and_then(|file| file.length()).is_ok_and(|length| length == checkpoint.bytes)
    });
    has_checkpoint && is_complete(disk, &log_of(directory), manifest.segments)
}

/// The backups to remove so that `keep` remain. `backups` are all of one cluster, oldest first. A backup is
/// needed until `keep` newer ones can take its place.
fn backups_to_remove(backups: &[Finished], keep: usize) -> Vec<&Finished> {
    let is_superfluous = |(place, old): &(usize, &Finished)| {
        backups[place + 1..].iter().filter(|new| !new.is_extra && new.replaces(old)).count() >= keep
    };
    let (removed, kept): (Vec<_>, Vec<_>) = backups.iter().enumerate().partition(is_superfluous);
    let has_too_many_extra = kept.iter().filter(|(_, backup)| backup.is_extra).count() > keep;
    let shortest_extra = kept
        .iter()
        .filter_map(|(place, old)| Some((*old, backups.get(place + 1)?)))
        .filter(|(old, next)| has_too_many_extra && old.is_extra && next.replaces(old))
        .min_by_key(|(old, next)| next.manifest.unix_seconds.saturating_sub(old.manifest.unix_seconds));
    removed.into_iter().map(|(_, old)| old).chain(shortest_extra.map(|(old, _)| old)).collect()
}

#[cfg(test)]
mod tests {
    use std::fs::{self, OpenOptions};
    use std::os::unix::fs::FileExt;

    use quorate_protocol::Incarnation;
    use quorate_protocol::handshake::Origin;
    use tempfile::TempDir;

    use super::super::tests::{append, batch_of, five, node, node_of};
    use super::*;
    use crate::storage::directory::{DIVERGED, DirectoryError};
    use crate::storage::disk::RealDisk;

    /// 2026-12-24 03:15:00 UTC.
    const NOW: u64 = 1_798_082_100;

    fn open(directory: &TempDir, stop: Cut) -> Result<Backups, OfflineError> {
        let disk: Arc<dyn Disk> = Arc::new(RealDisk);
        Backups::open(&disk, &directory.path().join("data"), &directory.path().join("backups"), stop)
    }

    /// All names in the directory of backups but that of the lock.
    fn listed(directory: &TempDir) -> Vec<String> {
        let mut names = RealDisk.list(&directory.path().join("backups")).unwrap();
        names.retain(|name| name != "LOCK");
        names
    }

    #[test]
    fn a_name_is_the_time_and_comes_after_the_last_one_even_if_the_clock_was_set_back() {
        let last = "2026-12-24T031500Z";
        assert_eq!(next_name(NOW, None), last);
        assert_eq!(next_name(NOW + 60, Some(last)), "2026-12-24T031600Z");
        assert_eq!(next_name(NOW, Some(last)), "2026-12-24T031501Z");
        assert_eq!(next_name(0, Some(last)), "2026-12-24T031501Z");
    }

    #[test]
    fn new_backups_replace_the_oldest_ones_and_nothing_else() {
        let directory = node(five);
        let path = directory.path().join("backups");
        // The second directory has the name of a backup, but is none.
        let foreign = ["2000-01-01T000000Z", "photos"];
        for name in [".2026-12-24T031500Z/log", foreign[0], foreign[1]] {
            fs::create_dir_all(path.join(name)).unwrap();
        }
        let backups = open(&directory, Cut::default()).unwrap();
        assert_eq!(listed(&directory), foreign, "what a killed process has left is removed");

        let data = directory.path().join("data");
        let added: Vec<String> = (0..4).map(|_| backups.add(&data, 2, NOW).unwrap().0).collect();
        assert!(added.is_sorted());
        assert_eq!(backups.newest(&data), Some((added[3].clone(), NOW)), "the name is later than the time");
        assert_eq!(listed(&directory), [foreign[0], &added[2], &added[3], foreign[1]]);
        assert!(check(&RealDisk, &path.join(&added[3])).unwrap().ok);
    }

    #[test]
    fn backups_of_a_node_that_has_lost_its_data_replace_none_from_before() {
        let directory = node(five);
        let data = directory.path().join("data");
        let emptied = node(|log| append(log, 1, 1, "first"));
        let emptied = emptied.path().join("data");
        let backups = open(&directory, Cut::default()).unwrap();
        let add = |from: &Path| backups.add(from, 1, NOW).unwrap().0;
        let whole = add(&data);
        add(&emptied);
        let newest = add(&emptied);
        assert_eq!(listed(&directory), [whole, newest]);
        let caught_up = add(&data);
        assert_eq!(listed(&directory), [caught_up]);
    }

    #[test]
    fn doubtful_backups_have_other_names_and_replace_only_each_other() {
        let directory = node(five);
        let data = directory.path().join("data");
        let backups = open(&directory, Cut::default()).unwrap();
        let add = || backups.add(&data, 1, NOW).unwrap().0;
        let good = add();
        fs::write(data.join(DIVERGED), "").unwrap();
        add();
        assert_eq!(backups.doubt(&add()), Some(Doubt::Diverged));
        assert_eq!(listed(&directory), [&good, "2026-12-24T031502Z-doubtful"]);
        assert_eq!(backups.newest(&data), Some((good, NOW)));
        fs::remove_file(data.join(DIVERGED)).unwrap();
        add();
        assert_eq!(listed(&directory), ["2026-12-24T031503Z"]);
    }

    #[test]
    fn backups_of_another_cluster_neither_count_nor_are_removed() {
        let directory = node(five);
        let data = directory.path().join("data");
        let other = node_of(Incarnation(12), five);
        let other = other.path().join("data");
        let backups = open(&directory, Cut::default()).unwrap();
        let (first, _) = backups.add(&data, 1, NOW).unwrap();
        assert_eq!(backups.newest(&other), None);
        backups.add(&other, 1, NOW + 60).unwrap();
        let (second, _) = backups.add(&other, 1, NOW + 120).unwrap();
        assert_eq!(listed(&directory), [first.as_str(), &second]);
        assert_eq!(backups.newest(&data), Some((first, NOW)));
        assert_eq!(backups.newest(&other), Some((second.clone(), NOW + 120)));
        assert_eq!(backups.newest(Path::new("absent")), Some((second, NOW + 120)));
    }

    #[test]
    fn a_restored_directory_gets_no_backup_before_its_cluster_has_formed() {
        let directory = node(five);
        let backups = open(&directory, Cut::default()).unwrap();
        let (former, _) = backups.add(&directory.path().join("data"), 1, NOW).unwrap();
        let restored = node_of(Incarnation(12), five);
        let restored = restored.path().join("data");
        let mut identity = Identity::load(&RealDisk, &restored).unwrap().into_formed();
        identity.origin = Some(Origin { index: 0, hash: [1; 32] });
        Identity { formed: false, ..identity.clone() }.store(&RealDisk, &restored).unwrap();
        let error = backups.add(&restored, 1, NOW).unwrap_err().to_string();
        assert!(error.contains("has not formed yet"), "{error}");
        assert_eq!(listed(&directory), [former]);
        assert_eq!(backups.describe_newest(&restored), "There is no good one of this cluster yet");

        identity.store(&RealDisk, &restored).unwrap();
        let (name, _) = backups.add(&restored, 1, NOW).unwrap();
        assert!(backups.describe_newest(&restored).ends_with(&name));
    }

    #[test]
    fn a_restore_that_may_still_run_is_not_said_to_have_failed() {
        let said = DirectoryError::RestoreUnfinished { path: "data".into() }.to_string();
        assert!(said.contains("is still running: if the directory is incomplete after its end"), "{said}");
    }

    #[test]
    fn a_backup_that_lacks_a_part_does_not_count_and_is_removed_in_its_turn() {
        let directory = node(five);
        let data = directory.path().join("data");
        let backups = open(&directory, Cut::default()).unwrap();
        let add = |keep| backups.add(&data, keep, NOW).unwrap().0;
        let (whole, cut, without_log) = (add(3), add(3), add(3));
        let segment =
            |name: &str| directory.path().join("backups").join(name).join("log/00000000000000000001.log");
        let file = OpenOptions::new().write(true).open(segment(&cut)).unwrap();
        file.set_len(file.metadata().unwrap().len() - 1).unwrap();
        fs::remove_file(segment(&without_log)).unwrap();
        assert_eq!(backups.newest(&data), Some((whole.clone(), NOW)));

        let newest = add(2);
        assert_eq!(listed(&directory), [whole, cut, without_log, newest.clone()]);
        let last = add(2);
        assert_eq!(listed(&directory), [newest, last]);
    }

    #[test]
    fn a_backup_without_its_manifest_does_not_prevent_the_next_one() {
        let directory = node(five);
        let data = directory.path().join("data");
        let backups = open(&directory, Cut::default()).unwrap();
        let add = || backups.add(&data, 3, NOW).unwrap().0;
        let (first, second) = (add(), add());
        fs::remove_file(directory.path().join("backups").join(&second).join(BACKUP)).unwrap();
        let third = add();
        assert_eq!(listed(&directory), [first, second, third]);
    }

    #[test]
    fn a_backup_that_fails_or_is_stopped_leaves_nothing_and_removes_no_other() {
        let directory = node(five);
        let data = directory.path().join("data");
        let stop = Cut::default();
        let backups = open(&directory, stop.clone()).unwrap();
        let (name, _) = backups.add(&data, 1, NOW).unwrap();

        let segment = OpenOptions::new().write(true).open(data.join("log/00000000000000000001.log")).unwrap();
        let batch = batch_of(&data, 3);
        segment.write_all_at(&vec![0; (batch.end - batch.start) as usize], batch.start).unwrap();
        let error = backups.add(&data, 1, NOW).unwrap_err().to_string();
        assert!(error.contains("is damaged at offset"), "{error}");
        assert_eq!(listed(&directory), [name.as_str()]);

        stop.cut();
        assert!(backups.add(&data, 1, NOW).unwrap_err().to_string().contains("told to stop"));
        assert_eq!(listed(&directory), [name.as_str()]);
    }

    #[test]
    fn a_directory_has_only_one_process_that_adds_backups_and_is_no_backup_itself() {
        let directory = node(five);
        let data = directory.path().join("data");
        let first = open(&directory, Cut::default()).unwrap();
        let Err(OfflineError::Directory(error @ DirectoryError::InUse { .. })) =
            open(&directory, Cut::default())
        else {
            panic!("two processes use the directory");
        };
        assert!(error.to_string().contains(", backup --every: stop that process"), "{error}");
        let (name, _) = first.add(&data, 1, NOW).unwrap();
        let disk: Arc<dyn Disk> = Arc::new(RealDisk);
        for wrong in [data.join("backups"), directory.path().join("backups").join(name)] {
            let opened = Backups::open(&disk, &data, &wrong, Cut::default());
            assert!(matches!(opened, Err(OfflineError::WrongUse(_))), "{}", wrong.display());
        }
    }
}
