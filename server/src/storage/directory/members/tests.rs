use std::fs;

use quorate_protocol::entry::MembershipChange;
use quorate_protocol::{
    Configuration, ConfiguredMember, Incarnation, Index, Member, MemberRole, NodeId, Quorums,
};

use super::*;
use crate::storage::directory::trace_disk::TraceDisk;
use crate::storage::disk::RealDisk;

fn member(node: u8, incarnation: u64) -> Member {
    Member { node: NodeId::try_from(node).unwrap(), incarnation: Incarnation(incarnation) }
}

/// The members after this many log entries that each admit a replica with a new disk. Each entry makes the
/// stored files larger.
fn note(admissions: u64) -> Membership {
    let mut members = Membership::new((1..=7).map(|node| member(node, u64::MAX)));
    for index in 1..=admissions {
        members.set(index, Some(MembershipChange::Admit(member(7, u64::MAX - index))));
        members.commit(index);
    }
    members
}

/// A configuration with this many voting members, all of which must hold a write.
fn configuration(voters: u8, address_bytes: usize) -> Configuration {
    let member = |node: u8| ConfiguredMember {
        node: NodeId::try_from(node).unwrap(),
        role: MemberRole::Voter(Incarnation(u64::MAX)),
        address: "a".repeat(address_bytes),
    };
    Configuration::new(voters, (1..=voters).map(member).collect()).unwrap()
}

/// The members after these configurations, which the entries 1001, 1002 and so on have set. All of them but
/// the last are committed.
fn configured(configurations: impl IntoIterator<Item = Configuration>) -> Membership {
    let mut members = note(2);
    for (index, configuration) in (1001..).zip(configurations) {
        members.commit(index - 1);
        members.set(index, Some(MembershipChange::Configure(configuration)));
    }
    members
}

fn read(directory: &Path) -> [Vec<u8>; 2] {
    COPIES.each_ref().map(|copy| fs::read(directory.join(copy.name)).unwrap())
}

fn quorums_at(members: &Membership, index: Index) -> Option<Quorums> {
    members.configuration_at(index).map(|configuration| configuration.quorums())
}

#[test]
fn what_is_stored_is_found() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    assert_eq!(load_members(&RealDisk, path).unwrap(), None);
    let mut settled = configured([configuration(3, 20), configuration(5, 30)]);
    settled.set(1003, Some(MembershipChange::Settle));
    settled.set(1004, Some(MembershipChange::Admit(member(2, 99))));
    let grown = configured([configuration(1, 20)]);
    for members in [note(100), note(3), grown, settled, note(0), note(20)] {
        store_members(&RealDisk, path, &members).unwrap();
        assert_eq!(load_members(&RealDisk, path).unwrap(), Some(members));
        let [first, second] = read(path);
        assert_eq!(first, second);
    }
}

#[test]
fn until_the_first_configuration_the_files_are_as_in_older_releases() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    let mut members = Membership::new([member(1, 11), member(2, 300)]);
    members.set(5, Some(MembershipChange::Admit(member(2, 99))));
    members.commit(5);
    let payload: [u8; 11] = [2, 1, 11, 2, 172, 2, 1, 5, 2, 99, 5];
    let header = b"QRMMEMB\n\x01\0\0\0\x0b\0\0\0";
    let checksum = crc32c::crc32c(&[&header[..], &payload].concat());
    let expected = [&header[..], &checksum.to_le_bytes(), &payload].concat();
    store_members(&RealDisk, path, &members).unwrap();
    assert_eq!(read(path), [expected.clone(), expected.clone()]);
    let before = members.clone();
    // The leader that appended this configuration is replaced, and the entry is truncated.
    members.set(9, Some(MembershipChange::Configure(configuration(3, 20))));
    store_members(&RealDisk, path, &members).unwrap();
    assert_eq!(read(path).map(|bytes| bytes[8]), [2, 2], "older releases refuse it by its version");
    members.truncate(8);
    store_members(&RealDisk, path, &members).unwrap();
    assert_eq!(read(path), [expected.clone(), expected]);
    assert_eq!(load_members(&RealDisk, path).unwrap(), Some(before));
}

#[test]
fn a_newer_version_is_refused_by_name() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    copy(MEMBERS, VERSION + 1).store(&RealDisk, path, &[1, 2, 3]).unwrap();
    let error = load_members(&RealDisk, path).unwrap_err();
    assert_eq!(error.kind(), DirectoryErrorKind::NotForUs);
    assert!(error.to_string().contains("members has version 3 of its format, but this program"), "{error}");
}

#[test]
fn a_note_without_a_second_copy_is_found_and_gets_one_before_it_is_written() {
    let directory = tempfile::tempdir().unwrap();
    let (path, disk) = (directory.path(), TraceDisk::default());
    let (version, payload) = encode(&note(3));
    copy(MEMBERS, version).store(&disk, path, &payload).unwrap(); // As the first release did.
    assert_eq!(load_members(&disk, path).unwrap(), Some(note(3)));
    disk.take_operations();
    store_members(&disk, path, &note(4)).unwrap();
    let operations = disk.take_operations();
    let at = |operation: &str| operations.iter().position(|done| done == operation).unwrap();
    assert!(at("rename members.tmp") < at("write members"), "{operations:?}");
    assert_eq!(load_members(&disk, path).unwrap(), Some(note(4)));
}

#[test]
fn every_torn_rewrite_leaves_the_last_note_or_the_new_one() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    let bytes = |members: &Membership| {
        store_members(&RealDisk, path, members).unwrap();
        read(path)[0].clone()
    };
    let three = || configured([configuration(3, 20)]);
    let five = || configured([configuration(3, 20), configuration(5, 30)]);
    for (old, new) in
        [(note(2), note(30)), (note(30), note(2)), (note(2), three()), (three(), five()), (five(), three())]
    {
        let (before, after) = (bytes(&old), bytes(&new));
        for length in 0..=after.len() {
            let torn = [&after[..length], before.get(length..).unwrap_or_default()].concat();
            for (copies, second_is_written) in [([&torn, &before], false), ([&after, &torn], true)] {
                COPIES
                    .iter()
                    .zip(copies)
                    .for_each(|(copy, bytes)| fs::write(path.join(copy.name), bytes).unwrap());
                let found = load_members(&RealDisk, path).unwrap();
                let is_new = second_is_written || torn == after;
                assert_eq!(found.as_ref(), Some(if is_new { &new } else { &old }), "{length} bytes");
            }
        }
    }
}

#[test]
fn replaced_configurations_are_left_out_so_that_the_files_stay_small() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    let mut members = configured((1..=30).map(|voters| configuration(1 + voters % 7, 40)));
    members.set(1031, Some(MembershipChange::Settle));
    for index in 1032..1042 {
        members.set(index, Some(MembershipChange::Admit(member(1, index))));
        members.commit(index);
    }
    store_members(&RealDisk, path, &members).unwrap();
    let [first, second] = read(path).map(|bytes| bytes.len());
    assert!(first == second && first <= 4096, "{first} bytes");
    let found = load_members(&RealDisk, path).unwrap().unwrap();
    for index in [1030, 1036, Index::MAX] {
        assert_eq!(found.configuration_at(index), members.configuration_at(index), "entry {index}");
    }
    // A node that starts from an older checkpoint takes the last configuration, and the admissions after this
    // configuration, from these files.
    let started = Membership::of_checkpoint(Membership::new([member(1, 1)]), 5, Some(&found));
    assert_eq!(started.configuration_at(Index::MAX), members.configuration_at(Index::MAX));
}

#[test]
fn as_many_members_as_there_may_be_with_the_longest_addresses_are_stored() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    let largest = || configuration(limits::REPLICAS_MAX, limits::ADDRESS_BYTES_MAX);
    let members = configured((0..40).map(|_| largest()).chain([configuration(14, 200), largest()]));
    store_members(&RealDisk, path, &members).unwrap();
    let [first, _] = read(path).map(|bytes| bytes.len());
    assert!(first > 2 * CONFIGURATION_BYTES_MAX && first < HEADER_BYTES + PAYLOAD_BYTES_MAX, "{first} bytes");
    let found = load_members(&RealDisk, path).unwrap().unwrap();
    for index in [1041, 1042] {
        assert_eq!(quorums_at(&found, index), quorums_at(&members, index), "entry {index}");
    }
    assert_eq!(quorums_at(&found, 1041), Some(Quorums::new(14, 14).unwrap()));
    assert_eq!(found.change_after(0), Some(1042), "it is not known to be committed");
}

#[test]
fn as_many_uncommitted_configurations_as_there_may_be_are_stored() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    let largest = || configuration(limits::REPLICAS_MAX, limits::ADDRESS_BYTES_MAX);
    let mut members = configured((0..3).map(|_| largest())); // The last one is uncommitted.
    for index in (1004..).take(2 * UNCOMMITTED_CHANGES_MAX - 1) {
        members.set(index, Some(MembershipChange::Configure(largest())));
    }
    store_members(&RealDisk, path, &members).unwrap();
    let found = load_members(&RealDisk, path).unwrap().unwrap();
    assert!(
        found.former_roster_indexes(0).eq(members.former_roster_indexes(0)),
        "every uncommitted change is there"
    );
}

#[test]
fn a_full_disk_during_a_change_leaves_the_last_members() {
    for name in [MEMBERS, MEMBERS_COPY] {
        let directory = tempfile::tempdir().unwrap();
        let (path, disk) = (directory.path(), TraceDisk::default());
        store_members(&disk, path, &note(3)).unwrap();
        disk.fail(&format!("write {name}"), std::io::ErrorKind::StorageFull);
        let larger = configured([configuration(15, 200)]);
        assert!(store_members(&disk, path, &larger).unwrap_err().is_shortage());
        let found = load_members(&RealDisk, path).unwrap();
        assert!(found == Some(note(3)) || name == MEMBERS_COPY && found == Some(larger));
    }
}
