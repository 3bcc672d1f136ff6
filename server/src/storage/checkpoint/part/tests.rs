//! Tests of partly received checkpoints: another thread removes their files, or a sync fails.

use std::sync::Arc;

use quorate_protocol::ClusterId;

use super::*;
use crate::storage::checkpoint::{CheckpointWriter, verify};
use crate::storage::disk::simulated::{Call, Failure, Fault, Kept, SimDisk};
use crate::storage::disk::{self, Hook};

const DIRECTORY: &str = "/checkpoint";

/// A disk on which each call of `remove` finds that another thread has just removed the file.
#[derive(Clone, Debug, Default)]
struct RacingRemoval(SimDisk);

impl Hook for RacingRemoval {
    fn inner(&self) -> &dyn Disk {
        &self.0
    }

    fn around<T>(
        &self,
        call: disk::Call<'_>,
        _: &Path,
        mut pass: impl FnMut() -> io::Result<T>,
    ) -> io::Result<T> {
        if matches!(call, disk::Call::Remove) {
            pass()?;
        }
        pass()
    }
}

#[test]
fn what_is_written_to_a_part_that_a_newer_checkpoint_has_removed_is_no_error() {
    let (disk, directory) = (SimDisk::default(), Path::new(DIRECTORY));
    disk.create_directory(directory).unwrap();
    open(&disk, directory, 5, 100).unwrap();
    remove_parts(&disk, directory, |index| index <= 7).unwrap();
    store(&disk, directory, 5, 0, b"late").unwrap();
    assert!(disk.list(directory).unwrap().is_empty());
}

#[test]
fn a_part_that_another_thread_has_removed_meanwhile_is_gone_and_no_error() {
    let (disk, directory) = (RacingRemoval::default(), Path::new(DIRECTORY));
    disk.create_directory(directory).unwrap();
    assert_eq!(open(&disk, directory, 5, 100).unwrap(), 0);
    assert_eq!(open(&disk, directory, 9, 100).unwrap(), 0, "the older part is not needed");
    assert_eq!(disk.list(directory).unwrap(), ["00000000000000000009.part"]);
    store(&disk, directory, 9, 0, &[1; 100]).unwrap();
    assert_eq!(open(&disk, directory, 9, 50).unwrap(), 0, "it is too long");
}

#[test]
fn a_checkpoint_that_another_thread_has_removed_meanwhile_is_gone_and_no_error() {
    let (disk, directory) = (RacingRemoval::default(), Path::new(DIRECTORY));
    disk.create_directory(directory).unwrap();
    [5, 9].into_iter().for_each(|index| drop(disk.create(&path(directory, index)).unwrap()));
    remove_before(&disk, directory, 9).unwrap();
    assert_eq!(list(&disk, directory).unwrap(), [9]);
}

/// The bytes of a checkpoint at `index`.
fn checkpoint(index: Index) -> Vec<u8> {
    let (disk, directory) = (Arc::new(SimDisk::default()), Path::new("/other"));
    disk.create_directory(directory).unwrap();
    let cluster = ClusterId([7; 16]);
    let header = CheckpointHeader {
        index,
        term: 1,
        cluster,
        terms: vec![(1, 1)],
        members: Vec::new(),
        configuration: None,
        is_extended: false,
        is_shard: false,
    };
    CheckpointWriter::create(disk.clone(), directory, &header).unwrap().finish().unwrap();
    disk.open(&path(directory, index)).unwrap().read_all(1 << 20).unwrap()
}

const FAILED_SYNC: Fault = Fault { call: Call::Sync, number: 1, failure: Failure::Broken, for_ever: false };

#[test]
fn a_part_whose_sync_failed_is_received_again_after_a_restart() {
    let (disk, directory) = (SimDisk::default(), Path::new(DIRECTORY));
    disk.create_directory(directory).unwrap();
    disk.sync_directory(Path::new("/")).unwrap();
    let (bytes, owner) = (checkpoint(5), Owner::default());
    let total = bytes.len() as u64;
    open(&disk, directory, 5, total).unwrap();
    store(&disk, directory, 5, 0, &bytes).unwrap();
    disk.fail(Some(FAILED_SYNC));
    assert!(matches!(
        Checked::open(&disk, directory, 5, owner),
        Err(InstallError::Checkpoint(CheckpointError::Sync { .. }))
    ));
    // Only the node has stopped, not the machine. So the page cache still has the bytes that the disk lacks.
    let stored = open(&disk, directory, 5, total).unwrap();
    store(&disk, directory, 5, stored, &bytes[stored as usize..]).unwrap();
    Checked::open(&disk, directory, 5, owner).unwrap();
    install(&disk, directory, 5).unwrap();
    let disk = SimDisk::with(disk.images().crashed(Kept::Nothing));
    verify(&disk, &path(directory, 5), 5).expect("it was installed durably");
}

#[test]
fn a_piece_whose_sync_failed_is_received_again_after_a_restart() {
    let (disk, directory) = (SimDisk::default(), Path::new(DIRECTORY));
    disk.create_directory(directory).unwrap();
    open(&disk, directory, 5, 2 * SYNC_BYTES).unwrap();
    disk.fail(Some(FAILED_SYNC));
    let stored = store(&disk, directory, 5, 0, &vec![1; SYNC_BYTES as usize]);
    assert!(matches!(stored, Err(CheckpointError::Sync { .. })));
    assert_eq!(open(&disk, directory, 5, 2 * SYNC_BYTES).unwrap(), 0);
}

#[test]
fn a_part_that_cannot_be_opened_does_not_keep_a_node_from_starting() {
    let (disk, directory) = (SimDisk::default(), Path::new(DIRECTORY));
    disk.create_directory(directory).unwrap();
    open(&disk, directory, 5, 100).unwrap();
    disk.fail(Some(Fault { call: Call::Open, number: 1, failure: Failure::Broken, for_ever: false }));
    assert_eq!(install_if_intact(&disk, directory, Owner::default()).unwrap(), None);
    assert_eq!(disk.faults_met(), 1);
    assert_eq!(open(&disk, directory, 5, 100).unwrap(), 0, "the leader sends it again");
}

#[test]
fn a_part_whose_end_the_disk_cannot_read_is_received_again() {
    let (disk, directory) = (SimDisk::default(), Path::new(DIRECTORY));
    disk.create_directory(directory).unwrap();
    open(&disk, directory, 5, 9000).unwrap();
    store(&disk, directory, 5, 0, &[1; 5000]).unwrap();
    assert_eq!(open(&disk, directory, 5, 9000).unwrap(), 5000);
    disk.lose_sector(&part_path(directory, 5), 4096);
    let stored = open(&disk, directory, 5, 9000).unwrap();
    store(&disk, directory, 5, stored, &[1; 100]).unwrap();
    assert_eq!(stored, 0);
}

#[test]
fn a_checkpoint_that_cannot_fit_is_refused_before_it_fills_the_disk() {
    let directory = tempfile::tempdir().unwrap();
    assert!(open(&crate::storage::disk::RealDisk, directory.path(), 1, 1 << 60).unwrap_err().is_disk_full());
}
