//! Tests of the index at which a new cluster begins, and of its rise on a disk that fails.

use std::path::PathBuf;
use std::sync::Arc;

use quorate_protocol::{Durability, Incarnation, Leadership, NodeId, Quorums};

use super::*;
use crate::node::{self, NodeSettings, RecoveryError};
use crate::storage::directory::DirectorySettings;
use crate::storage::disk::RealDisk;
use crate::storage::disk::simulated::{Kept, Replay, SimDisk};
use crate::storage::log::{Log, LogSettings};
use crate::tools::offline::tests::{append, five, node as stopped_node};
use crate::tools::offline::{Changes, NewCluster, Restored, backup, check};

const MINUTE: Duration = Duration::from_secs(60);
const DAY: Duration = Duration::from_secs(24 * 60 * 60);
const SEGMENT_BYTES: u64 = 16 << 10;

fn used(origin: Index, entries: Index) -> UsedIndexes {
    UsedIndexes { origin, last: origin + entries }
}

#[test]
fn the_later_of_two_takeovers_is_above_the_earlier_and_the_old_cluster_however_many_went_before() {
    let (mut origin, mut now) = (0, EPOCH + 50 * 365 * DAY);
    for _ in 0..120 {
        let earlier = next_origin(used(origin, 1_000_000), &[], now);
        let later = next_origin(used(origin, 8), &[], now + MINUTE);
        assert!(earlier > origin + 1_000_000 + LEAD && later >= earlier + 60 * 100_000);
        (origin, now) = (later, now + 2 * MINUTE);
    }
    assert!(origin < 1 << 48);
}

#[test]
fn a_clock_in_the_past_still_leaves_the_lead_over_the_old_cluster() {
    assert!(next_origin(used(5 * LEAD + 1, 29), &[], Duration::ZERO) > 6 * LEAD + 30);
}

#[test]
fn a_restore_every_night_rises_only_with_the_clock() {
    let mut staging = used(0, 0);
    for night in 1..1000 {
        let now = EPOCH + night * DAY;
        let origin = next_origin(used(0, 500), &[staging], now);
        assert!(origin > staging.last);
        assert_eq!(origin, next_origin(used(0, 500), &[], now));
        staging = used(origin, 1_000_000_000);
    }
}

#[test]
fn a_restore_stays_above_a_known_cluster_of_a_later_generation_whatever_the_clock_says() {
    let then = EPOCH + 400 * DAY;
    let first = next_origin(used(0, 80), &[], then);
    let second = used(next_origin(used(first, 80), &[], then + DAY), 80);
    for now in [Duration::ZERO, then, then + DAY] {
        assert!(next_origin(used(0, 20), &[second], now) > second.last + LEAD);
    }
    let with_right_clock = next_origin(used(0, 20), &[second], then + DAY + MINUTE);
    assert!((second.last + 1..second.last + LEAD).contains(&with_right_clock));
}

fn settings(replicas: u8) -> DirectorySettings {
    DirectorySettings {
        cluster: "test".into(),
        node: NodeId::try_from(1).unwrap(),
        quorums: Quorums::new(replicas, 1).unwrap(),
        leadership: Leadership::Elected,
        durability: Durability::Fsync,
    }
}

/// A directory whose `backup` has the entries that `fill` writes.
fn backed_up(fill: impl FnOnce(&mut Log)) -> (tempfile::TempDir, PathBuf) {
    let directory = stopped_node(fill);
    let saved = directory.path().join("backup");
    backup(&RealDisk, &directory.path().join("data"), &saved).unwrap();
    (directory, saved)
}

fn restore(from: &Path, changes: Changes, disk: &Arc<dyn Disk>, to: &Path, replicas: u8) -> Restored {
    let cluster = NewCluster::read(&RealDisk, from, changes).unwrap();
    cluster.write(disk, to, &settings(replicas), Incarnation(12), SEGMENT_BYTES).unwrap()
}

fn raise(disk: &Arc<dyn Disk>, data: &Path, index: Index) -> Result<(), RecoveryError> {
    node::raise_origin(disk, data, &settings(3), Incarnation(13), None, index)
}

/// Starts a node of three, and returns the identity that it finds.
fn start(disk: &Arc<dyn Disk>, data: &Path, keys: u64) -> Identity {
    let nodes = (1..=3).map(|id| NodeId::try_from(id).unwrap()).collect();
    let log = LogSettings { segment_bytes: SEGMENT_BYTES, ..LogSettings::default() };
    let opened =
        node::open(disk, data, &settings(3), Incarnation(13), log, &NodeSettings::new(nodes), None).unwrap();
    let node::State { identity, store, reader, .. } = opened.state;
    let index = identity.origin.unwrap().index;
    assert_eq!((store.keys(), reader.first(), reader.last()), (keys, index + 1, index));
    assert_eq!(checkpoint::list(&**disk, &checkpoints_of(data)).unwrap(), [index]);
    identity
}

#[test]
fn a_restore_stays_above_the_replaced_directory_and_the_other_backups_although_the_clock_is_behind() {
    let (directory, saved) = backed_up(five);
    let (path, real) = (directory.path(), Arc::new(RealDisk) as Arc<dyn Disk>);
    let origin = |name: &str, changes| restore(&saved, changes, &real, &path.join(name), 3).checkpoint.index;
    let ahead = origin("ahead", Changes::default()) + 50 * LEAD;
    raise(&real, &path.join("ahead"), ahead).unwrap();
    start(&real, &path.join("ahead"), 5);
    backup(&RealDisk, &path.join("ahead"), &path.join("newer")).unwrap();

    let replacing = |name: &str| Changes { replaced: Some(path.join(name)), ..Changes::default() };
    assert!(origin("a", replacing("ahead")) > ahead);
    std::fs::write(path.join("ahead/identity"), "damaged").unwrap();
    assert!(origin("b", replacing("ahead")) > ahead);
    assert!(origin("c", replacing("absent")) < ahead);
    let other_backups = ["newer", "absent", "backup"].map(|name| path.join(name)).into();
    assert!(origin("d", Changes { other_backups, ..Changes::default() }) > ahead);
}

#[test]
fn a_directory_knows_the_state_from_which_it_was_restored() {
    let (directory, saved) = backed_up(five);
    let (data, real) = (directory.path().join("new"), Arc::new(RealDisk) as Arc<dyn Disk>);
    let mut identity =
        restore(&saved, Changes { before: Some(5), ..Changes::default() }, &real, &data, 1).identity;
    let known = || Vec::from_iter((0..7).filter(|last| was_restored_from(&RealDisk, &data, *last)));
    assert_eq!(known(), [4]);
    // Release 0.1.7 began at the last entry.
    identity.origin.as_mut().unwrap().index = 3;
    identity.store(&RealDisk, &data).unwrap();
    assert_eq!(known(), [3]);
}

/// The keys of [`restored_on_simulated_disk`], which fill two blocks of a checkpoint.
const KEYS: u64 = 8;
const DATA: &str = "/data";

fn restored_on_simulated_disk() -> (SimDisk, Restored) {
    let (_directory, saved) =
        backed_up(|log| (1..=KEYS).for_each(|index| append(log, 1, index, &"v".repeat(10_000))));
    let disk = SimDisk::default();
    let restored = restore(&saved, Changes::default(), &shared(&disk), DATA.as_ref(), 3);
    (disk, restored)
}

fn shared(disk: &SimDisk) -> Arc<dyn Disk> {
    Arc::new(disk.clone())
}

#[test]
#[ignore = "slow: interrupts each step"]
fn a_node_starts_with_its_old_or_its_new_origin_after_a_power_cut_or_a_kill_at_any_step_of_the_rise() {
    let ((disk, restored), data) = (restored_on_simulated_disk(), Path::new(DATA));
    let (before, higher) = (disk.images(), restored.checkpoint.index + 7000);
    disk.record();
    raise(&shared(&disk), data, higher).unwrap();
    let raised = start(&shared(&disk), data, KEYS);
    assert_eq!(raised.origin.unwrap().index, higher);
    let changes = disk.take_recorded();
    let mut replay = Replay::new(before, &changes);
    for step in 0..=changes.len() {
        let killed = replay.after(step);
        let kept = [Kept::Nothing, Kept::Everything].into_iter().chain((0..2).map(Kept::Random));
        for images in kept.map(|kept| killed.crashed(kept)).chain([killed.clone()]) {
            let disk = SimDisk::with(images);
            let checked = check(&disk, data).unwrap();
            assert!(checked.ok, "step {step}: {:?}", checked.findings);
            let found = start(&shared(&disk), data, KEYS);
            assert!(found == restored.identity || found == raised, "step {step}: {found:?}");
            // The cluster may form now, so a power cut must not change the origin any more.
            let disk = shared(&SimDisk::with(disk.images().crashed(Kept::Nothing)));
            assert_eq!(start(&disk, data, KEYS), found, "step {step}");
            raise(&disk, data, higher).unwrap();
            assert_eq!(start(&disk, data, KEYS), raised, "step {step}");
        }
    }
    assert!(check(&disk, data).unwrap().ok);
}

#[test]
fn a_rise_on_a_full_disk_says_how_much_space_it_needs_and_changes_nothing() {
    let ((disk, restored), data) = (restored_on_simulated_disk(), Path::new(DATA));
    start(&shared(&disk), data, KEYS);
    let used_bytes = disk.used_bytes();
    disk.resize(used_bytes + restored.checkpoint.bytes / 2);
    let error = raise(&shared(&disk), data, restored.checkpoint.index + 1000).unwrap_err().to_string();
    assert!(error.contains("free at least 1 MiB, and start the node again"), "{error}");
    assert_eq!(disk.used_bytes(), used_bytes);
    assert_eq!(start(&shared(&disk), data, KEYS), restored.identity);
}
