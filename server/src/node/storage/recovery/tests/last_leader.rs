//! Tests of the start of the last leader in a cluster of three with a quorum of 1. Its log may have been the
//! only one with some acknowledged entries.

use super::*;

const DATA: &str = "/data";

fn settings_of_leader() -> DirectorySettings {
    DirectorySettings { quorums: Quorums::new(3, 1).unwrap(), ..settings(Leadership::Elected) }
}

fn vote(disk: &SimDisk) -> VoteFile {
    let identity = Identity::load(disk, Path::new(DATA)).unwrap();
    VoteFile::open(disk, Path::new(DATA), &identity).unwrap().0
}

/// The disk of a node that led in term 1. Its log had ten entries, but those from entry 5 on have become
/// zeros.
fn with_lost_entries() -> SimDisk {
    let disk = formed_with_entries(&settings_of_leader());
    vote(&disk).store_led(HardState { term: 1, voted_for: NodeId::try_from(1).ok() }).unwrap();
    let log = Path::new("/data/log/00000000000000000001.log");
    let mut bytes = disk.images().contents(log).unwrap().to_vec();
    bytes[4096 + 4 * 4096..].fill(0); // Each entry has its own batch of one block.
    disk.replace(log, bytes);
    disk
}

#[test]
fn the_last_leader_is_refused_if_its_log_ends_before_a_checkpoint_that_it_took_itself() {
    let disk = with_lost_entries();
    [2, 8].into_iter().for_each(|index| write_checkpoint(&disk, index));
    assert!(!offline::check(&disk, Path::new(DATA)).unwrap().ok);
    let Err(error) = open_with(&disk, &settings_of_leader(), None) else {
        panic!("acknowledged entries are lost")
    };
    assert!(error.is_damage() && error.to_string().contains("the log ends at entry 4"), "{error}");
}

/// Release 0.1.0 left zeros in place of the first term that the node has led.
fn vote_as_first_release(disk: &SimDisk) {
    for path in ["vote-a", "vote-b"].map(|name| Path::new(DATA).join(name)) {
        let mut bytes = disk.images().contents(&path).unwrap().to_vec();
        bytes[45..53].fill(0);
        let checksum = crc32c::crc32c(&bytes[..508]);
        bytes[508..].copy_from_slice(&checksum.to_le_bytes());
        disk.replace(&path, bytes);
    }
}

#[test]
fn a_node_continues_after_a_checkpoint_that_may_have_been_ahead_of_its_disk() {
    type Case = (&'static str, fn(&SimDisk));
    let cases: [Case; 4] = [
        ("the leader before may have sent the only checkpoint", |disk| write_checkpoint(disk, 8)),
        ("another node may have led since", |disk| {
            [2, 8].into_iter().for_each(|index| write_checkpoint(disk, index));
            vote(disk).store(HardState { term: 2, voted_for: None }).unwrap();
        }),
        ("two other nodes may have committed the entries", |disk| {
            write_checkpoint(disk, 2);
            write_configured_checkpoint(disk, 8, vec![(1, 1)], Some(configuration(2)));
        }),
        ("release 0.1.0 did not wait for the disk", |disk| {
            [2, 8].into_iter().for_each(|index| write_checkpoint(disk, index));
            vote_as_first_release(disk);
        }),
    ];
    for (why, prepare) in cases {
        let disk = with_lost_entries();
        prepare(&disk);
        assert!(offline::check(&disk, Path::new(DATA)).unwrap().ok, "{why}");
        let opened = open_with(&disk, &settings_of_leader(), None);
        let opened = opened.unwrap_or_else(|error| panic!("{why}: {error}"));
        assert_eq!((opened.state.recovered.applied, opened.state.reader.first()), (8, 9), "{why}");
    }
}
