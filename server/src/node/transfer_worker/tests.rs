//! Tests of a received checkpoint whose last step finds no room on the disk, and of the removal of older
//! checkpoints to make room.

use std::path::Path;

use quorate_protocol::ClusterId;
use quorate_protocol::extension;

use super::*;
use crate::storage::checkpoint::{Block, CheckpointWriter};
use crate::storage::disk::simulated::{Call, Failure, Fault, SimDisk};
use crate::support::mutant::{Mutant, shows};

const DIRECTORY: &str = "/checkpoint";
const CLUSTER: ClusterId = ClusterId([7; 16]);
const INDEX: Index = 9;

/// Writes a checkpoint with one key.
fn write_checkpoint(disk: &SimDisk, directory: &str, index: Index) {
    let (cluster, terms) = (CLUSTER, vec![(1, 1)]);
    let header = CheckpointHeader {
        index,
        term: 1,
        cluster,
        terms,
        members: Vec::new(),
        configuration: None,
        is_extended: false,
        is_shard: false,
    };
    let mut writer = CheckpointWriter::create(Arc::new(disk.clone()), directory.as_ref(), &header).unwrap();
    let mut records = Vec::new();
    checkpoint::encode_record(extension::Item::plain(b"key", 3, b"value"), &mut records);
    writer.block(&Block::Records(records)).unwrap();
    writer.finish().unwrap();
}

/// The file of a checkpoint from another replica.
fn file_of_another() -> Bytes {
    let (disk, directory) = (SimDisk::default(), "/other");
    disk.create_directory(directory.as_ref()).unwrap();
    write_checkpoint(&disk, directory, INDEX);
    let file = disk.open(&checkpoint::path(directory.as_ref(), INDEX)).unwrap();
    file.read_all(usize::MAX / 2).unwrap().into()
}

/// Receives the checkpoint as a replica does: bytes that are on the disk already are not sent again.
fn receive(worker: &TransferWorker, file: &Bytes) {
    let open =
        TransferCommand::Piece(PieceCommand::OpenPart { index: INDEX, total_bytes: file.len() as u64 });
    let Some(TransferEvent::Piece(PieceEvent::Stored { bytes, .. })) = worker.carry_out(open) else {
        panic!("it is not opened")
    };
    let bytes = file.slice(bytes as usize..);
    let offset = (file.len() - bytes.len()) as u64;
    let stored =
        worker.carry_out(TransferCommand::Piece(PieceCommand::StorePart { index: INDEX, offset, bytes }));
    assert!(matches!(stored, Some(TransferEvent::Piece(PieceEvent::Stored { .. }))), "{stored:?}");
}

#[test]
fn want_of_descriptors_or_room_while_a_checkpoint_is_installed_is_no_failure_of_the_disk() {
    let file = file_of_another();
    for (call, number, failure) in [
        (Call::Open, 1, Failure::NoDescriptor),
        (Call::Rename, 1, Failure::Full),
        (Call::List, 1, Failure::NoDescriptor),
    ] {
        let disk = SimDisk::default();
        disk.create_directory(DIRECTORY.as_ref()).unwrap();
        let worker = TransferWorker::new(Arc::new(disk.clone()), DIRECTORY.into());
        let install = || {
            let owner = Owner { cluster: Some(CLUSTER), origin: None };
            worker.carry_out(TransferCommand::InstallPart { index: INDEX, owner, has_room: true })
        };
        receive(&worker, &file);
        disk.fail(Some(Fault { call, number, failure, for_ever: false }));
        let blocked = install();
        assert!(matches!(blocked, Some(TransferEvent::NoRoom { index: INDEX, .. })), "{call:?}: {blocked:?}");
        assert_eq!(disk.faults_met(), 1);
        receive(&worker, &file);
        let installed = install();
        let Some(TransferEvent::Installed(installed)) = installed else { panic!("{call:?}: {installed:?}") };
        assert_eq!(installed.store.keys(), 1);
        assert_eq!(checkpoint::list(&disk, DIRECTORY.as_ref()).unwrap(), [INDEX]);
    }
}

#[test]
fn an_older_checkpoint_is_removed_only_if_the_newest_is_whole() {
    let disk = SimDisk::default();
    disk.create_directory(DIRECTORY.as_ref()).unwrap();
    [5, INDEX].into_iter().for_each(|index| write_checkpoint(&disk, DIRECTORY, index));
    let worker = TransferWorker::new(Arc::new(disk.clone()), DIRECTORY.into());
    let applied = INDEX + 2;
    for part in [applied, applied + 1] {
        disk.create(&Path::new(DIRECTORY).join(format!("{part:020}.part"))).unwrap();
    }
    let remove = || worker.carry_out(TransferCommand::RemoveOlder { newest: INDEX, applied });
    let kept = || checkpoint::list(&disk, DIRECTORY.as_ref()).unwrap();
    let newest = checkpoint::path(DIRECTORY.as_ref(), INDEX);
    let whole = disk.images().contents(&newest).unwrap().to_vec();
    let mut damaged = whole.clone();
    damaged[100] ^= 1;
    disk.replace(&newest, damaged);
    assert!(matches!(remove(), Some(TransferEvent::OlderNeeded)));
    let parts = disk.list(DIRECTORY.as_ref()).unwrap().into_iter().filter(|name| part::is_part(name));
    assert_eq!(parts.collect::<Vec<_>>(), [format!("{:020}.part", applied + 1)], "one may still be needed");
    disk.replace(&newest, whole);
    disk.fail(Some(Fault { call: Call::Open, number: 1, failure: Failure::NoDescriptor, for_ever: false }));
    assert!(matches!(remove(), Some(TransferEvent::OlderKept)));
    assert_eq!(kept(), [5, INDEX]);
    disk.fail(Some(Fault { call: Call::Read, number: 1, failure: Failure::Broken, for_ever: false }));
    assert!(matches!(remove(), Some(TransferEvent::OlderRemoved { newest: INDEX })));
    assert_eq!((kept(), disk.faults_met()), (vec![INDEX], 1), "a read error that passes is no damage");
}

#[test]
fn a_received_checkpoint_that_is_damaged_below_the_cache_replaces_no_other() {
    shows(Mutant::VerifiedInCache, || {
        let disk = SimDisk::default();
        disk.create_directory(DIRECTORY.as_ref()).unwrap();
        write_checkpoint(&disk, DIRECTORY, 5);
        let worker = TransferWorker::new(Arc::new(disk.clone()), DIRECTORY.into());
        receive(&worker, &file_of_another());
        let part = Path::new(DIRECTORY).join(format!("{INDEX:020}.part"));
        disk.open(&part).unwrap().sync_data().unwrap();
        disk.damage_below_cache(&part, 100);
        let owner = Owner { cluster: Some(CLUSTER), origin: None };
        let event = worker.carry_out(TransferCommand::InstallPart { index: INDEX, owner, has_room: true });
        assert!(matches!(event, Some(TransferEvent::Damaged { index: INDEX, .. })), "{event:?}");
        assert_eq!(checkpoint::list(&disk, DIRECTORY.as_ref()).unwrap(), [5]);
    });
}
