//! Tests of a node and its backups on one disk, and of a full disk after a restore.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use std::{fs, io};

use quorate_protocol::Incarnation;
use quorate_protocol::entry::{self, Payload};
use quorate_protocol::request::{Mutation, Write};
use tempfile::TempDir;

use super::*;
use crate::node::DiskNeeds;
use crate::storage::directory::{BACKUP, DIVERGED, DirectoryLock};
use crate::storage::disk::{Cut, DiskFile, RealDisk};
use crate::storage::log::{Log, LogSettings};
use crate::tools::offline::archive::{Archiver, Clock, PassError};
use crate::tools::offline::tests::{batch_of, five, node_of};
use crate::tools::offline::{check, log_of};

const MIB: u64 = 1 << 20;

struct StoppedClock;

impl Clock for StoppedClock {
    fn now(&self) -> Duration {
        Duration::from_secs(1_798_082_100)
    }

    fn uptime(&self) -> Duration {
        self.now()
    }

    fn sleep(&self, _: Duration) {}
}

/// The real disk, with the free space that a test has set. Only a full backup heeds that by itself.
#[derive(Debug)]
struct SmallDisk {
    backups: PathBuf,
    /// The free bytes plus those of the backups.
    size: AtomicU64,
    is_shared: AtomicBool,
}

fn bytes_in(path: &Path) -> u64 {
    match fs::read_dir(path) {
        Ok(entries) => entries.map(|entry| bytes_in(&entry.unwrap().path())).sum(),
        Err(_) => path.metadata().map_or(0, |metadata| metadata.len().next_multiple_of(BLOCK_BYTES)),
    }
}

impl Disk for SmallDisk {
    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        RealDisk.create(path)
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        RealDisk.open(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        RealDisk.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        RealDisk.remove(path)
    }

    fn remove_directory(&self, path: &Path) -> io::Result<()> {
        RealDisk.remove_directory(path)
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<String>> {
        RealDisk.list(directory)
    }

    fn create_directory(&self, path: &Path) -> io::Result<()> {
        RealDisk.create_directory(path)
    }

    fn sync_directory(&self, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn lock(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        RealDisk.lock(path)
    }

    fn free_bytes(&self, _: &Path) -> io::Result<u64> {
        Ok(self.size.load(Relaxed).saturating_sub(bytes_in(&self.backups)))
    }

    fn shares_space(&self, _: &Path, _: &Path) -> bool {
        self.is_shared.load(Relaxed)
    }
}

struct Node {
    _directory: TempDir,
    data: PathBuf,
    log: Log,
    /// The node runs as long as it has this.
    lock: Option<DirectoryLock>,
}

impl Node {
    fn new(cluster: u64) -> Self {
        let directory = node_of(Incarnation(cluster), five);
        let data = directory.path().join("data");
        let settings = LogSettings { segment_bytes: 64 << 10, ..LogSettings::default() };
        let (log, _) = Log::open(Arc::new(RealDisk), log_of(&data), settings, 0).unwrap();
        let lock = Some(DirectoryLock::take_for(&RealDisk, &data, "node 1").unwrap());
        Self { _directory: directory, data, log, lock }
    }

    fn damage_log(&self) {
        let batch = batch_of(&self.data, 3);
        let segment = RealDisk.open(&log_of(&self.data).join("00000000000000000001.log")).unwrap();
        segment.write_all_at(&vec![0; (batch.end - batch.start) as usize], batch.start).unwrap();
    }

    fn diverge(&self) {
        fs::write(self.data.join(DIVERGED), "").unwrap();
    }

    /// Commits a value of 256 KiB for each of these keys.
    fn write(&mut self, keys: impl IntoIterator<Item = u8>) {
        let value = vec![b'v'; 256 << 10];
        for key in keys {
            let key = [b'k', key];
            let write = Write::One(Mutation::Set { key: &key, value: &value });
            let index = self.log.last() + 1;
            let mut bytes = Vec::new();
            entry::encode(1, index, &Payload::Write { session: None, write }, &mut bytes);
            self.log.append([bytes], index, index, index - 1).unwrap();
        }
        self.log.mark(self.log.last()).unwrap();
    }

    fn bytes(&self) -> u64 {
        file_sizes(&RealDisk, &log_of(&self.data)).iter().map(|(_, bytes)| bytes).sum()
    }
}

struct Site {
    _directory: TempDir,
    disk: Arc<SmallDisk>,
    backups: Backups,
    node: Node,
}

impl Site {
    fn new(is_shared: bool) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("backups");
        let disk = Arc::new(SmallDisk {
            backups: path.clone(),
            size: AtomicU64::new(1 << 40),
            is_shared: is_shared.into(),
        });
        let node = Node::new(11);
        let backups =
            Backups::open(&(disk.clone() as Arc<dyn Disk>), &node.data, &path, Cut::default()).unwrap();
        Self { _directory: directory, disk, backups, node }
    }

    fn room(&self) -> Room<'_> {
        Room::new(&self.backups, &self.node.data)
    }

    fn archiver(&self) -> Archiver<'_> {
        Archiver::new(&self.backups, &self.node.data, &StoppedClock)
    }

    fn back_up(&self) -> Result<String, OfflineError> {
        Ok(self.archiver().add_backup(9, StoppedClock.now().as_secs(), false)?.0)
    }

    /// Makes a backup, and gives it 1 MiB of later entries.
    fn back_up_with_entries(&mut self) -> String {
        let name = self.back_up().unwrap();
        self.node.write(0..4);
        self.archiver().pass().unwrap();
        name
    }

    /// Makes the later entries of a backup seem this much larger.
    fn inflate(&self, name: &str, bytes: u64) {
        fs::File::create(self.backups.path(name).join(LATER).join("more")).unwrap().set_len(bytes).unwrap();
    }

    fn leave_free(&self, bytes: u64) {
        self.disk.size.store(bytes_in(&self.disk.backups) + bytes, Relaxed);
    }

    fn leave_usable(&self, bytes: u64) {
        self.leave_free(bytes - self.node.bytes());
    }

    fn usable(&self) -> u64 {
        self.disk.free_bytes(&self.node.data).unwrap() + self.node.bytes()
    }

    fn have_entries<const N: usize>(&self, names: [&String; N]) -> [bool; N] {
        names.map(|name| has_later_entries(&RealDisk, &self.backups.path(name)))
    }

    fn finds_disk_full(&self) -> bool {
        matches!(self.archiver().pass(), Err(PassError::Failed(error)) if error.is_disk_full())
    }
}

/// These nodes have no checkpoint.
fn needs() -> DiskNeeds {
    DiskNeeds::of(0, 0)
}

#[test]
fn one_pass_stops_at_the_planned_space_of_the_node() {
    let mut site = Site::new(true);
    let backup = site.back_up_with_entries();
    site.inflate(&backup, 100 * MIB);
    site.node.write(0..70);
    site.leave_usable(needs().planned + 10 * MIB);
    assert!(site.finds_disk_full());
    assert!(
        (needs().planned..needs().planned + 2 * MIB).contains(&site.usable()),
        "one file of two is written"
    );
    assert!(check(&RealDisk, &site.backups.path(&backup)).unwrap().ok);
}

#[test]
fn an_idle_archive_gives_its_oldest_entries_back_when_the_node_needs_the_space() {
    let mut site = Site::new(true);
    let [first, second, third] = [(); 3].map(|()| site.back_up_with_entries());
    let names = [&first, &second, &third];
    names.iter().for_each(|name| site.inflate(name, 100 * MIB));
    let mut archiver = site.archiver();

    site.leave_usable(needs().planned + MIB);
    archiver.pass().unwrap();
    assert_eq!(site.have_entries(names), [true; 3]);

    site.leave_usable(needs().planned - MIB);
    archiver.pass().unwrap();
    assert_eq!(site.have_entries(names), [false, true, true]);

    site.leave_usable(needs().not_low + MIB);
    assert!(archiver.pass().is_err());
    assert_eq!(site.have_entries(names), [false, false, true]);

    site.leave_usable(needs().not_low - MIB);
    assert!(archiver.pass().is_err());
    assert_eq!(site.have_entries(names), [false; 3]);

    // Neither a pass nor an extra backup takes the space again.
    site.leave_usable(needs().not_low - MIB);
    assert!(site.finds_disk_full() && !site.room().has_room_for_extra_backup(1).unwrap());
    assert_eq!(site.have_entries(names), [false; 3]);
}

#[test]
fn entries_stay_if_they_are_little_of_what_the_node_lacks() {
    let mut site = Site::new(true);
    let former = site.back_up_with_entries();
    site.node = Node::new(12);
    let newest = site.back_up_with_entries();
    site.leave_usable(needs().not_low - 30 * MIB);
    assert!(site.finds_disk_full());
    assert_eq!(site.have_entries([&former, &newest]), [true; 2]);

    site.leave_usable(needs().not_low - MIB / 2);
    site.room().give_back().unwrap();
    assert_eq!(site.have_entries([&former, &newest]), [false, true]);

    site.leave_usable(needs().not_low - 3 * MIB);
    site.room().give_back().unwrap();
    assert_eq!(site.have_entries([&newest]), [false]);
}

#[test]
fn entries_go_if_the_node_then_accepts_writes_although_it_stays_low_on_disk() {
    let mut site = Site::new(true);
    let backup = site.back_up_with_entries();
    let bytes = site.node.bytes();
    site.leave_usable(DiskNeeds::of(bytes, bytes).writable - MIB / 2);
    site.room().give_back().unwrap();
    assert_eq!(site.have_entries([&backup]), [false]);
}

#[test]
fn a_node_that_does_not_run_costs_no_entries_and_its_last_ones_are_copied() {
    let mut site = Site::new(true);
    let [first, second] = [(); 2].map(|()| site.back_up_with_entries());
    site.inflate(&first, 100 * MIB);
    site.node.write(0..1);
    site.node.lock = None;
    site.leave_usable(needs().not_low - MIB);
    let before = site.room().entry_bytes_of(&second);
    site.archiver().pass().unwrap();
    assert!(site.room().entry_bytes_of(&second) > before);

    site.leave_free(0);
    assert!(site.finds_disk_full() && site.back_up().unwrap_err().is_disk_full());
    let _restore = DirectoryLock::take_for(&RealDisk, &site.node.data, "restore or recover").unwrap();
    site.room().give_back().unwrap();
    assert_eq!(site.have_entries([&first, &second]), [true; 2]);
}

#[test]
fn the_newest_entries_stay_if_the_node_no_longer_has_their_writes() {
    for harm in [Node::damage_log, Node::diverge] {
        let mut site = Site::new(true);
        let [first, second] = [(); 2].map(|()| site.back_up_with_entries());
        harm(&site.node);
        site.leave_usable(needs().not_low - 3 * MIB);
        site.room().give_back().unwrap();
        assert_eq!(site.have_entries([&first, &second]), [false, true]);
    }
}

#[test]
fn no_entries_go_for_a_full_backup_that_would_fail_or_be_doubtful() {
    for harm in [Node::damage_log, Node::diverge] {
        for is_shared in [true, false] {
            let mut site = Site::new(is_shared);
            let backup = site.back_up_with_entries();
            site.inflate(&backup, 20 * MIB);
            harm(&site.node);
            site.leave_free(0);
            site.back_up().unwrap_err();
            assert_eq!(site.have_entries([&backup]), [true]);
        }
    }
}

#[test]
fn a_node_that_is_short_of_space_on_another_disk_costs_no_entries() {
    let mut site = Site::new(false);
    let [first, second] = [(); 2].map(|()| site.back_up_with_entries());
    site.leave_free(MIB);
    site.archiver().pass().unwrap();
    assert_eq!(site.have_entries([&first, &second]), [true; 2]);
}

#[test]
fn a_disk_below_the_plan_still_has_a_small_archive() {
    let mut site = Site::new(true);
    site.leave_usable(300 * MIB);
    let [first, second] = [(); 2].map(|()| site.back_up_with_entries());
    assert_eq!(site.have_entries([&first, &second]), [true; 2]);
    site.inflate(&first, 63 * MIB);
    site.archiver().pass().unwrap();
    assert_eq!(site.have_entries([&first, &second]), [false, true]);
}

#[test]
fn a_full_backup_fails_only_if_the_node_would_then_refuse_writes() {
    // The log has 10 MiB. As new keys, they need 26.5 MiB of the disk, and as one key about 13.
    for (keys, fits) in [(Vec::from_iter(0..40), false), (vec![0; 40], true)] {
        let mut site = Site::new(true);
        site.node.write(keys);
        site.leave_usable(32 * MIB);
        match site.backups.add(&site.node.data, 1, 0) {
            Ok(_) => assert!(fits),
            Err(error) => {
                assert!(!fits && error.is_disk_full() && error.to_string().contains("accept writes"))
            }
        }
    }
}

#[test]
fn entries_give_way_so_that_a_full_backup_does_not_stop_the_node() {
    let mut site = Site::new(true);
    let [first, second] = [(); 2].map(|()| site.back_up_with_entries());
    site.leave_free(0);
    assert!(site.back_up().unwrap_err().is_disk_full());
    assert_eq!(site.have_entries([&first, &second]), [true; 2], "all entries would not be enough");
    site.inflate(&first, 20 * MIB);
    site.leave_free(3 * MIB);
    site.back_up().unwrap();
    assert_eq!(site.have_entries([&first, &second]), [false, true]);
}

#[test]
fn after_a_restore_the_entries_of_the_former_cluster_give_way_but_not_its_backups() {
    for follows in [true, false] {
        let mut site = Site::new(false);
        let [first, second] = [(); 2].map(|()| site.back_up_with_entries());
        assert_eq!(site.room().describe_former(), None);
        site.node = Node::new(12);
        site.leave_free(0);
        let add = || {
            if follows { site.back_up() } else { site.backups.add(&site.node.data, 1, 0).map(|made| made.0) }
        };
        let new = add().unwrap();
        assert_eq!(site.have_entries([&first, &second]), [false, true]);

        site.node.write(0..20);
        site.leave_free(0);
        assert!(site.back_up().unwrap_err().is_disk_full());
        let advice = site.room().advice();
        assert!(
            advice.contains(&format!(
                "former cluster, which are never removed automatically ({first}, {second})"
            ))
        );
        for name in [first, second, new] {
            assert!(check(&RealDisk, &site.backups.path(&name)).unwrap().ok);
        }
    }
}

#[test]
fn the_entries_of_a_backup_that_lacks_files_give_way_too() {
    let mut site = Site::new(false);
    let [first, second, third] = [(); 3].map(|()| site.back_up_with_entries());
    fs::remove_file(site.backups.path(&first).join(BACKUP)).unwrap();
    fs::remove_dir_all(log_of(&site.backups.path(&second))).unwrap();
    let share = site.room().share();
    while site.room().remove_oldest(&share).unwrap() {}
    assert_eq!(site.have_entries([&first, &second, &third]), [false, false, true]);
}

#[test]
fn an_extra_backup_is_made_only_if_it_leaves_the_room_for_the_schedule() {
    let mut site = Site::new(false);
    site.back_up_with_entries();
    // The entries are as large as one backup. With --keep 3, the schedule needs room for three more.
    let allows = |free_quarters: u64, keep| {
        site.leave_free(free_quarters * MIB / 4);
        site.room().has_room_for_extra_backup(keep).unwrap()
    };
    assert_eq!([2, 6].map(|free| allows(free, 1)), [false, true]);
    assert_eq!([2, 6, 10, 14].map(|free| allows(free, 3)), [false, true, false, true]);
}

#[test]
fn an_extra_backup_lets_a_full_archive_go_on_beside_the_node() {
    let mut site = Site::new(true);
    let old = site.back_up_with_entries();
    site.inflate(&old, 100 * MIB);
    site.leave_usable(needs().planned - 80 * MIB);
    assert!(site.finds_disk_full());
    // The archive's 64 MiB would hold the schedule's backups, but no other. They need not fit into that.
    assert!((55..65).all(|keep| site.room().has_room_for_extra_backup(keep).unwrap()));
    let (new, _) = site.archiver().add_backup(9, StoppedClock.now().as_secs(), true).unwrap();
    assert_eq!(site.have_entries([&old]), [true], "the entries stay until the new backup has their writes");
    site.archiver().pass().unwrap();
    assert_eq!(site.have_entries([&old, &new]), [false, true]);
    assert!(site.usable() >= needs().planned);
}
