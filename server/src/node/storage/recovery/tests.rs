//! Tests of a follower's start, after crashes and damage to its checkpoints and its log.

mod alone;
mod last_leader;
mod set_aside;
mod unreadable;

use std::path::PathBuf;

use quorate_protocol::entry::{self, MembershipChange, Payload};
use quorate_protocol::{
    ClusterId, Configuration, ConfiguredMember, Leadership, Member, MemberRole, NodeId, Quorums,
};

use super::*;
use crate::replica::HardState;
use crate::storage::checkpoint::{self, CheckpointHeader, CheckpointWriter};
use crate::storage::directory::DirectoryErrorKind;
use crate::storage::disk::simulated::{Call, Failure, Fault, Kept, Replay, SimDisk};
use crate::tools::offline::{self, Severity};

const CHECKPOINTS: &str = "/data/checkpoint";

/// A follower's disk and open data directory, with `count` entries of term 1 in the log.
fn follower_with_entries(count: Index) -> (SimDisk, Opened) {
    let disk = SimDisk::default();
    let mut opened = open_follower(&disk).unwrap();
    opened.vote.store(HardState { term: 2, voted_for: None }).unwrap();
    (1..=count).for_each(|index| append(&mut opened.log, index));
    (disk, opened)
}

fn open_follower(disk: &SimDisk) -> Result<Opened, RecoveryError> {
    open_led(disk, Leadership::Configured(NodeId::try_from(2).unwrap()))
}

fn open_led(disk: &SimDisk, leadership: Leadership) -> Result<Opened, RecoveryError> {
    open_with(disk, &settings(leadership), None)
}

/// The settings of node 1 in a cluster of three.
fn settings(leadership: Leadership) -> DirectorySettings {
    DirectorySettings {
        cluster: "test".into(),
        node: NodeId::try_from(1).unwrap(),
        quorums: Quorums::new(3, 2).unwrap(),
        leadership,
        durability: Durability::Fsync,
    }
}

fn open_with(
    disk: &SimDisk,
    settings: &DirectorySettings,
    boot: Option<BootId>,
) -> Result<Opened, RecoveryError> {
    let disk: Arc<dyn Disk> = Arc::new(disk.clone());
    let log = LogSettings { segment_bytes: 100 << 10, salt_seed: Some(1), ..LogSettings::default() };
    let node = NodeSettings::new((1..=3u8).map(|id| NodeId::try_from(id).unwrap()).collect());
    open(&disk, Path::new("/data"), settings, Incarnation(1), log, &node, boot)
}

/// Opens the directory, and returns the last applied entry and the last one in the log.
fn ends_after_opening(disk: &SimDisk) -> (Index, Index) {
    let opened = open_follower(disk).unwrap_or_else(|error| panic!("{error}"));
    (opened.state.recovered.applied, opened.state.reader.last())
}

fn append(log: &mut Log, index: Index) {
    append_entry(log, index, &Payload::Noop);
}

fn append_entry(log: &mut Log, index: Index, payload: &Payload<'_>) {
    let mut bytes = Vec::new();
    entry::encode(1, index, payload, &mut bytes);
    log.append([bytes], index, index, 0).unwrap();
}

/// A configuration of three voting members, of which `quorum` must hold a write.
fn configuration(quorum: u8) -> Configuration {
    let member = |id: u8| ConfiguredMember {
        node: NodeId::try_from(id).unwrap(),
        role: MemberRole::Voter(Incarnation(id.into())),
        address: format!("host-{id}:7501"),
    };
    Configuration::new(quorum, (1..=3).map(member).collect()).unwrap()
}

fn write_checkpoint(disk: &SimDisk, index: Index) {
    write_checkpoint_of(disk, index, vec![(1, 1)]);
}

fn write_checkpoint_of(disk: &SimDisk, index: Index, terms: Vec<(Index, Term)>) {
    write_configured_checkpoint(disk, index, terms, None);
}

fn write_configured_checkpoint(
    disk: &SimDisk,
    index: Index,
    terms: Vec<(Index, Term)>,
    configuration: Option<Configuration>,
) {
    let (_, term) = *terms.last().unwrap();
    let voters = configuration.iter().flat_map(Configuration::voters);
    let members = voters.map(|(node, incarnation)| Member { node, incarnation }).collect();
    let identity = Identity::load(disk, Path::new("/data")).unwrap().into_formed();
    let cluster = identity.cluster_id().unwrap_or(ClusterId([1; 16]));
    let header = CheckpointHeader {
        index,
        term,
        cluster,
        terms,
        members,
        configuration,
        is_extended: false,
        is_shard: false,
    };
    let directory = Path::new(CHECKPOINTS);
    CheckpointWriter::create(Arc::new(disk.clone()), directory, &header).unwrap().finish().unwrap();
}

/// Turns a checkpoint into one that was received from the leader and not installed. Returns its path.
fn make_part(disk: &SimDisk, index: Index) -> PathBuf {
    let directory = Path::new(CHECKPOINTS);
    let part = directory.join(format!("{index:020}.part"));
    disk.rename(&checkpoint::path(directory, index), &part).unwrap();
    disk.sync_directory(directory).unwrap();
    part
}

fn damage_checkpoint(disk: &SimDisk, index: Index) {
    damage(disk, &checkpoint::path(Path::new(CHECKPOINTS), index), 50);
}

fn damage(disk: &SimDisk, file: &Path, offset: usize) {
    let mut bytes = disk.images().contents(file).unwrap().to_vec();
    bytes[offset] ^= 1;
    disk.replace(file, bytes);
}

#[test]
fn a_log_that_went_on_behind_the_newest_checkpoint_is_found_again_without_the_older_one() {
    let (disk, opened) = follower_with_entries(4);
    drop(opened);
    // Another leader has replaced entries 5 and 6.
    [2, 6].into_iter().for_each(|index| write_checkpoint(&disk, index));
    let mut opened = open_follower(&disk).unwrap();
    assert_eq!(opened.state.recovered.applied, 6);
    append(&mut opened.log, 7);
    drop(opened);
    let again = open_follower(&disk).unwrap_or_else(|error| panic!("{error}"));
    assert_eq!((again.state.reader.first(), again.state.reader.last()), (7, 7));
}

#[test]
fn a_log_that_begins_anew_at_a_start_takes_the_room_of_the_old_one() {
    let (disk, opened) = follower_with_entries(100);
    drop(opened);
    // The node was stopped after it had installed a checkpoint from its leader, but before its log had
    // dropped all entries and begun again after entry 60.
    write_checkpoint_of(&disk, 60, vec![(1, 1), (50, 2)]);
    // The new segment fits only after two old ones are removed.
    let fault = Fault { call: Call::Allocate, number: 1, failure: Failure::Full, for_ever: false };
    disk.fail(Some(fault));
    let opened = open_follower(&disk).unwrap_or_else(|error| panic!("{error}"));
    assert_eq!((opened.state.reader.first(), opened.state.recovered.applied), (61, 60));
}

#[test]
fn a_log_that_finds_no_room_to_begin_again_keeps_the_entry_that_differs() {
    let (disk, mut opened) = follower_with_entries(100);
    assert!(disk.list(Path::new("/data/log")).unwrap().contains(&format!("{:020}.log", 25)));
    write_checkpoint_of(&disk, 24, vec![(1, 1), (20, 2)]);
    disk.fail(Some(Fault { call: Call::Rename, number: 1, failure: Failure::Full, for_ever: false }));
    assert!(opened.log.restart(24).unwrap_err().is_no_room());
    drop(opened);
    assert_eq!(ends_after_opening(&disk), (24, 24));
}

#[test]
fn a_damaged_checkpoint_is_passed_over_although_a_crash_left_one_older_than_the_log_is_kept_for() {
    let (disk, opened) = follower_with_entries(100);
    drop(opened);
    // The process was killed after the third checkpoint was complete, and before the first was removed.
    [10, 50, 90].into_iter().for_each(|index| write_checkpoint(&disk, index));
    let mut opened = open_follower(&disk).unwrap();
    opened.log.drop_before(opened.state.checkpoints.covered()).unwrap();
    assert!(opened.state.reader.first() > 11);
    drop(opened);
    damage_checkpoint(&disk, 90);
    assert_eq!(ends_after_opening(&disk), (50, 100));
}

#[test]
fn a_damaged_checkpoint_is_passed_over_although_one_that_nobody_needs_could_not_be_removed() {
    let (disk, mut opened) = follower_with_entries(100);
    // After the third checkpoint was complete, there was no file descriptor left to remove the first one.
    [10, 50, 90].into_iter().for_each(|index| write_checkpoint(&disk, index));
    opened.log.drop_before(51).unwrap();
    assert!(opened.state.reader.first() > 11);
    drop(opened);
    damage_checkpoint(&disk, 90);
    // The check requires the same entries as the start.
    let checked = offline::check(&disk, Path::new("/data")).unwrap();
    let wrong = checked.findings.iter().filter(|finding| finding.severity == Severity::Wrong);
    let wrong: Vec<_> = wrong.map(|finding| finding.file.as_str()).collect();
    assert_eq!(wrong, ["checkpoint/00000000000000000090.ckpt"]);
    for _ in 0..2 {
        assert_eq!(ends_after_opening(&disk), (50, 100));
    }
}

#[test]
fn damage_that_only_the_older_checkpoint_needs_costs_only_the_entries_up_to_it() {
    // The header, the fourth batch, and the whole file.
    let damages: [fn(&mut Vec<u8>); 3] = [|bytes| bytes[20] ^= 1, |bytes| bytes[5700] ^= 1, Vec::clear];
    // A header can be reconstructed.
    for (harm, first) in damages.into_iter().zip([1, 73, 73]) {
        let (disk, opened) = follower_with_entries(100);
        drop(opened);
        [10, 90].into_iter().for_each(|index| write_checkpoint(&disk, index));
        let log = Path::new("/data/log");
        let mut segments = disk.list(log).unwrap();
        segments.retain(|name| name.ends_with(".log"));
        // All entries of this segment come after entry 10 and before entry 90.
        let segment = log.join(&segments[segments.len() / 2]);
        let mut bytes = disk.images().contents(&segment).unwrap().to_vec();
        harm(&mut bytes);
        disk.replace(&segment, bytes);
        let findings = offline::check(&disk, Path::new("/data")).unwrap().findings;
        assert!(
            findings.iter().any(|finding| finding.act.contains("a node starts without it")),
            "{findings:?}"
        );
        for _ in 0..2 {
            assert_eq!(ends_after_opening(&disk), (90, 100));
            let reader = open_follower(&disk).unwrap().state.reader;
            assert_eq!(reader.read(11, 1).is_ok(), first == 1);
            assert_eq!(reader.first(), first);
            reader.read(first, 1).unwrap();
        }
    }
}

#[test]
fn a_checkpoint_that_a_killed_node_had_received_outlives_a_power_cut_during_the_next_start() {
    let directory = Path::new(CHECKPOINTS);
    for (older, was_named) in [(None, false), (None, true), (Some(50), false), (Some(50), true)] {
        let (disk, mut opened) = follower_with_entries(100);
        if let Some(older) = older {
            write_checkpoint(&disk, older);
            opened.log.drop_before(older + 1).unwrap();
        }
        drop(opened);
        write_checkpoint(&disk, 150);
        let part = make_part(&disk, 150);
        if was_named {
            // The node was killed after it had renamed the received file, but before the new name was
            // durable.
            disk.rename(&part, &checkpoint::path(directory, 150)).unwrap();
        }
        let killed = disk.images();
        disk.record();
        assert_eq!(open_follower(&disk).unwrap().state.recovered.applied, 150);
        let changes = disk.take_recorded();
        let mut replay = Replay::new(killed, &changes);
        for done in 0..=changes.len() {
            for kept in [Kept::Nothing, Kept::Everything, Kept::Random(done as u64)] {
                let opened = open_follower(&SimDisk::with(replay.after(done).crashed(kept)));
                opened.unwrap_or_else(|error| {
                    panic!("{older:?}, {was_named}, {done} changes, {kept:?}: {error}")
                });
            }
        }
    }
}

#[test]
fn a_start_loads_a_checkpoint_that_was_received_in_full_and_no_older_one() {
    let (disk, opened) = follower_with_entries(100);
    drop(opened);
    [50, 150].into_iter().for_each(|index| write_checkpoint(&disk, index));
    make_part(&disk, 150);
    assert_eq!(ends_after_opening(&disk), (150, 150));
    assert_eq!(disk.list(Path::new(CHECKPOINTS)).unwrap(), ["00000000000000000150.ckpt"]);
}

#[test]
fn a_start_keeps_a_checkpoint_that_was_received_in_part_and_loads_an_older_one() {
    let (disk, opened) = follower_with_entries(100);
    drop(opened);
    [50, 150].into_iter().for_each(|index| write_checkpoint(&disk, index));
    let part = make_part(&disk, 150);
    let bytes = disk.images().contents(&part).unwrap().to_vec();
    let received = &bytes[..bytes.len() - 1];
    disk.replace(&part, received.to_vec());
    assert_eq!(ends_after_opening(&disk), (50, 100));
    assert_eq!(disk.images().contents(&part), Some(received), "the leader sends only the rest");
}

#[test]
fn a_start_without_room_to_install_a_received_checkpoint_loads_an_older_one() {
    let (disk, opened) = follower_with_entries(100);
    drop(opened);
    [50, 150].into_iter().for_each(|index| write_checkpoint(&disk, index));
    let part = make_part(&disk, 150);
    disk.fail(Some(Fault { call: Call::Rename, number: 1, failure: Failure::Full, for_ever: false }));
    assert_eq!(ends_after_opening(&disk), (50, 100));
    assert!(disk.images().contents(&part).is_some());
}

/// The disk of a node in a formed cluster with an elected leader. Its log holds ten entries.
fn elected_with_entries() -> SimDisk {
    formed_with_entries(&settings(Leadership::Elected))
}

/// The disk of a node in a formed cluster with these settings. Its log holds ten entries.
fn formed_with_entries(settings: &DirectorySettings) -> SimDisk {
    let disk = SimDisk::default();
    let mut opened = open_with(&disk, settings, None).unwrap();
    opened.vote.store(HardState { term: 1, voted_for: None }).unwrap();
    (1..=10).for_each(|index| append(&mut opened.log, index));
    let members = (1..=3).map(|id| (NodeId::try_from(id).unwrap(), Incarnation(id.into()))).collect();
    let formed = Identity { formed: true, members, ..opened.state.identity.clone() };
    formed.store(&disk, Path::new("/data")).unwrap();
    disk
}

#[test]
fn a_configuration_is_found_again_in_the_log_and_in_a_checkpoint() {
    let (disk, mut opened) = follower_with_entries(4);
    append_entry(&mut opened.log, 5, &Payload::Configure(configuration(1)));
    drop(opened);
    let found = || {
        let opened = open_follower(&disk).unwrap_or_else(|error| panic!("{error}"));
        opened.state.recovered.members.configuration_at(Index::MAX)
    };
    assert_eq!(found(), Some(configuration(1)));
    write_configured_checkpoint(&disk, 9, vec![(1, 1)], Some(configuration(3)));
    assert_eq!(found(), Some(configuration(3)), "the log ends before the checkpoint");
}

#[test]
fn the_check_of_a_backup_shows_the_configuration_after_its_last_entry() {
    let disk = elected_with_entries();
    let mut opened = open_led(&disk, Leadership::Elected).unwrap();
    append_entry(&mut opened.log, 11, &Payload::Configure(configuration(3)));
    append_entry(&mut opened.log, 12, &Payload::Configure(configuration(1)));
    opened.log.truncate(11).unwrap();
    drop(opened);
    let quorum_of_backup = |to: &str| {
        offline::backup(&disk, Path::new("/data"), Path::new(to)).unwrap();
        offline::check(&disk, Path::new(to)).unwrap().membership.unwrap().quorum
    };
    assert_eq!(quorum_of_backup("/from-log"), 3);
    write_configured_checkpoint(&disk, 20, vec![(1, 1)], Some(configuration(1)));
    assert_eq!(quorum_of_backup("/from-checkpoint"), 1);
}

#[test]
fn a_configuration_counts_also_if_the_checkpoint_after_it_is_damaged_later() {
    let (disk, mut opened) = follower_with_entries(4);
    append_entry(&mut opened.log, 5, &Payload::Configure(configuration(3)));
    (6..=9).for_each(|index| append(&mut opened.log, index));
    drop(opened);
    let mut members = Membership::new([]);
    members.set(5, Some(MembershipChange::Configure(configuration(3))));
    members.commit(5);
    directory::store_members(&disk, Path::new("/data"), &members).unwrap();
    write_checkpoint(&disk, 2);
    write_configured_checkpoint(&disk, 8, vec![(1, 1)], Some(configuration(3)));
    let found = || {
        let opened = open_follower(&disk).unwrap_or_else(|error| panic!("{error}"));
        opened.state.recovered.members.configuration_at(Index::MAX)
    };
    assert_eq!(found(), Some(configuration(3)));
    damage_checkpoint(&disk, 8);
    assert_eq!(found(), Some(configuration(3)), "entry 5 is in the log after the older checkpoint");
}

#[test]
fn an_admission_counts_also_if_the_files_for_the_members_have_only_its_result() {
    let (disk, mut opened) = follower_with_entries(4);
    let admitted = Member { node: NodeId::try_from(3).unwrap(), incarnation: Incarnation(33) };
    append_entry(&mut opened.log, 5, &Payload::Admit(admitted));
    (6..=9).for_each(|index| append(&mut opened.log, index));
    drop(opened);
    // A node that has started from a checkpoint after entry 5 stores its members like this: with the admitted
    // replica, but without the entry that admitted it.
    let members = Membership::from_admissions([(admitted.node, admitted.incarnation)].into(), Vec::new(), 5);
    directory::store_members(&disk, Path::new("/data"), &members).unwrap();
    [2, 8].into_iter().for_each(|index| write_checkpoint(&disk, index));
    damage_checkpoint(&disk, 8);
    let opened = open_follower(&disk).unwrap_or_else(|error| panic!("{error}"));
    assert!(opened.state.recovered.members.has(admitted));
}

#[test]
fn a_damaged_log_is_repaired_only_if_the_quorum_of_today_keeps_its_entries_elsewhere() {
    for (quorum, is_repaired) in [(1, false), (2, true)] {
        let disk = elected_with_entries();
        let mut members = Membership::new([]);
        members.set(5, Some(MembershipChange::Configure(configuration(quorum))));
        members.commit(5);
        directory::store_members(&disk, Path::new("/data"), &members).unwrap();
        disk.lose_sector(Path::new("/data/log/00000000000000000001.log"), 5120);
        match open_led(&disk, Leadership::Elected) {
            Ok(Opened { state: State { recovered, .. }, .. }) => {
                assert!(is_repaired && recovered.held.is_some());
                assert_eq!(recovered.members.configuration_at(Index::MAX), Some(configuration(quorum)));
            }
            Err(error) => assert!(!is_repaired && error.is_damage(), "{error}"),
        }
    }
}

#[test]
fn a_damaged_log_is_kept_if_a_received_checkpoint_says_that_it_may_be_the_only_copy() {
    let disk = elected_with_entries();
    write_configured_checkpoint(&disk, 20, vec![(1, 1)], Some(configuration(1)));
    // The node was killed while it loaded this checkpoint from its leader.
    make_part(&disk, 20);
    let mut opened = open_led(&disk, Leadership::Elected).unwrap_or_else(|error| panic!("{error}"));
    // With a quorum of 1, this node may have acknowledged these entries although no other node has them.
    (21..=30).for_each(|index| append(&mut opened.log, index));
    drop(opened);
    disk.lose_sector(Path::new("/data/log/00000000000000000021.log"), 5120);
    let Err(error) = open_led(&disk, Leadership::Elected) else { panic!("the only copy was set aside") };
    assert!(error.is_damage(), "{error}");
}

#[test]
fn a_configuration_is_known_after_the_newest_checkpoint_was_damaged() {
    let disk = elected_with_entries();
    let start = || open_led(&disk, Leadership::Elected).unwrap_or_else(|error| panic!("{error}"));
    let mut opened = start();
    append_entry(&mut opened.log, 11, &Payload::Configure(configuration(3)));
    append(&mut opened.log, 12);
    drop(opened);
    let mut members = Membership::new([]);
    members.set(11, Some(MembershipChange::Configure(configuration(3))));
    members.commit(11);
    directory::store_members(&disk, Path::new("/data"), &members).unwrap();
    write_checkpoint(&disk, 5);
    write_configured_checkpoint(&disk, 12, vec![(1, 1)], Some(configuration(3)));
    drop(start()); // This start takes the members from the newest checkpoint, and stores them.
    damage_checkpoint(&disk, 12);
    let opened = start();
    assert_eq!(opened.state.recovered.applied, 5);
    assert_eq!(opened.state.recovered.members.configuration_at(Index::MAX), Some(configuration(3)));
}

#[test]
fn an_earlier_configuration_that_arrives_again_after_damage_does_not_replace_the_present_one() {
    let disk = elected_with_entries();
    let start = || open_led(&disk, Leadership::Elected).unwrap_or_else(|error| panic!("{error}"));
    let (mut opened, mut members) = (start(), Membership::new([]));
    for (index, quorum) in [(11, 3), (12, 2)] {
        append_entry(&mut opened.log, index, &Payload::Configure(configuration(quorum)));
        members.set(index, Some(MembershipChange::Configure(configuration(quorum))));
    }
    append(&mut opened.log, 13);
    drop(opened);
    members.commit(12);
    directory::store_members(&disk, Path::new("/data"), &members).unwrap();
    write_checkpoint(&disk, 5);
    write_configured_checkpoint(&disk, 13, vec![(1, 1)], Some(configuration(2)));
    drop(start()); // This start stores the members without the indexes of the changes.
    damage_checkpoint(&disk, 13);
    disk.lose_sector(Path::new("/data/log/00000000000000000001.log"), 5120);
    let Recovered { mut members, held, applied, .. } = start().state.recovered;
    assert!(held.is_some() && applied == 5);
    // The leader sends the lost entries again.
    members.set(11, Some(MembershipChange::Configure(configuration(3))));
    assert_eq!(members.configuration_at(Index::MAX), Some(configuration(2)));
}

#[test]
fn a_log_with_a_sector_that_the_disk_cannot_read_is_set_aside_like_any_damaged_log() {
    let disk = elected_with_entries();
    disk.lose_sector(Path::new("/data/log/00000000000000000001.log"), 5120);
    let opened = open_led(&disk, Leadership::Elected).unwrap_or_else(|error| panic!("{error}"));
    assert_eq!((opened.state.reader.last(), opened.state.recovered.held), (0, Some((1, Index::MAX))));
}

#[test]
fn a_read_error_that_passes_costs_no_log_and_no_checkpoint() {
    let (with_checkpoint, opened) = follower_with_entries(10);
    drop(opened);
    write_checkpoint(&with_checkpoint, 5);
    let follower = Leadership::Configured(NodeId::try_from(2).unwrap());
    for (kept, leadership) in [(elected_with_entries(), Leadership::Elected), (with_checkpoint, follower)] {
        for number in 1.. {
            let disk = SimDisk::with(kept.images());
            disk.fail(Some(Fault { call: Call::Read, number, failure: Failure::Broken, for_ever: false }));
            match open_led(&disk, leadership) {
                Ok(Opened { state, .. }) => {
                    assert_eq!((state.reader.last(), state.recovered.held), (10, None), "read {number}");
                }
                // This start fails, but the read error does not count as damage, so the next start may
                // succeed.
                Err(error) => assert_eq!(error.kind(), DirectoryErrorKind::Failed, "read {number}: {error}"),
            }
            if disk.faults_met() == 0 {
                assert!(number > 5, "{number}");
                break;
            }
        }
    }
}

#[test]
fn a_read_error_that_passes_after_two_reads_costs_no_older_checkpoint() {
    let (kept, opened) = follower_with_entries(100);
    drop(opened);
    [10, 90].into_iter().for_each(|index| write_checkpoint(&kept, index));
    for number in 1.. {
        let disk = SimDisk::with(kept.images());
        disk.fail(Some(Fault { call: Call::Read, number, failure: Failure::BrokenTwice, for_ever: false }));
        // This start may fail because of the read errors. It must not remove a checkpoint.
        drop(open_follower(&disk));
        let checkpoints = checkpoint::list(&disk, Path::new(CHECKPOINTS)).unwrap();
        assert_eq!(checkpoints, [10, 90], "read {number}");
        if disk.faults_met() == 0 {
            assert!(number > 10, "{number}");
            return;
        }
    }
}

#[test]
fn a_checkpoint_that_the_disk_cannot_read_does_not_take_the_place_of_an_intact_one() {
    let (disk, opened) = follower_with_entries(100);
    drop(opened);
    [10, 50].into_iter().for_each(|index| write_checkpoint(&disk, index));
    let directory = Path::new(CHECKPOINTS);
    disk.lose_sector(&checkpoint::path(directory, 50), 0);
    let backup = offline::backup(&disk, Path::new("/data"), Path::new("/backup")).unwrap();
    assert_eq!((backup.passed_over[0].index, backup.manifest.last), (50, 100));
    assert_eq!(ends_after_opening(&disk), (10, 100));
    write_checkpoint(&disk, 90);
    checkpoint::remove_older(&disk, directory, checkpoint::KEPT).unwrap();
    assert_eq!(checkpoint::list(&disk, directory).unwrap(), [10, 90]);
}

#[test]
fn the_only_checkpoint_may_be_damaged_if_the_log_has_all_its_entries_as_committed() {
    for (committed, starts) in [(5, true), (4, false)] {
        let (disk, mut opened) = follower_with_entries(10);
        opened.log.mark(committed).unwrap();
        drop(opened);
        write_checkpoint(&disk, 5);
        damage_checkpoint(&disk, 5);
        assert_eq!(offline::backup(&disk, Path::new("/data"), Path::new("/backup")).is_ok(), starts);
        match open_follower(&disk) {
            Ok(Opened { state, .. }) => assert_eq!((state.recovered.applied, state.reader.last()), (5, 10)),
            Err(error) => assert!(!starts && error.is_damage(), "{error}"),
        }
        assert_eq!(checkpoint::list(&disk, Path::new(CHECKPOINTS)).unwrap().is_empty(), starts);
    }
}

#[test]
fn damage_counts_only_if_a_second_attempt_finds_it_in_the_same_place() {
    let (kept, opened) = follower_with_entries(10);
    drop(opened);
    write_checkpoint(&kept, 5);
    let open_with = |fault| {
        let disk = SimDisk::with(kept.images());
        disk.lose_sector(Path::new("/data/log/00000000000000000001.log"), 5120);
        disk.fail(fault);
        let Err(error) = open_follower(&disk) else { panic!("opened a damaged log") };
        error
    };
    assert_eq!(open_with(None).kind(), DirectoryErrorKind::Damaged);
    // One of these faults hits the only checkpoint. The first attempt then finds a damaged checkpoint, and
    // the second one a damaged log. Such a difference does not count as damage.
    let mut errors = (1..=20).map(|number| {
        open_with(Some(Fault { call: Call::Read, number, failure: Failure::Broken, for_ever: false }))
    });
    let error = errors.find(|error| error.to_string().contains(".ckpt: the file cannot be read"));
    assert_eq!(error.map(|error| error.kind()), Some(DirectoryErrorKind::Failed));
}

#[test]
fn an_error_about_damaged_data_says_what_can_be_done() {
    let disk = SimDisk::default();
    drop(open_follower(&disk).unwrap());
    for index in [2, 4] {
        write_checkpoint(&disk, index);
        damage_checkpoint(&disk, index);
    }
    let Err(error) = open_follower(&disk) else { panic!("opened without a whole checkpoint") };
    assert_eq!(error.kind(), DirectoryErrorKind::Damaged);
    let words =
        ["every checkpoint is damaged", "another node leads", "'quorate admit 1'", "restore a backup"];
    assert!(words.iter().all(|word| error.to_string().contains(word)), "{error}");
}
