//! Tests with real server processes: a follower gets a checkpoint if it was away for so long that the leader
//! no longer has the log entries that it lacks.
//!
//! The link to the follower is slow, so that the follower can be killed during the transfer. No test depends
//! on the speed of the machine: each waits for the condition that it needs, and fails after [`WAIT_MAX`].

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::support::{WAIT_MAX, wait_for};
use bench_harness::model::plan::LinkSettings;
use bench_harness::systems::quorate::cluster::{Cluster, Links, Program, Settings};
use quorate_client::{Client, Consistency, Durability, NodeStatus};
use quorate_protocol::Quorums;
use quorate_protocol::response::CheckpointTransfer;
use tempfile::TempDir;

const LEADER: u8 = 1;

/// The follower that is away for a while.
const AWAY: u8 = 3;

const KEYS: usize = 60;
const VALUE_BYTES: usize = 256 << 10;

/// A link on which a checkpoint takes long enough to be interrupted.
const NARROW: LinkSettings =
    LinkSettings { delay: Duration::ZERO, jitter: Duration::ZERO, bytes_per_second: Some(4 << 20) };

/// Options that keep little log and make checkpoints frequent.
const OPTIONS: [&str; 8] = [
    "--segment-mib",
    "1",
    "--checkpoint-mib",
    "8",
    "--checkpoint-mib-per-second",
    "0",
    "--log-retention-mib",
    "4",
];

fn start() -> (Cluster, TempDir) {
    let directory = tempfile::tempdir().unwrap();
    let settings = Settings {
        program: Program::harness(env!("CARGO_BIN_EXE_bench-harness")).with_options(OPTIONS),
        quorums: Quorums::new(3, 2).unwrap(),
        durability: Durability::Fsync,
        leader: Some(LEADER),
        name: "catch-up".to_owned(),
        directory: directory.path().to_owned(),
        links: Links::Proxied { seed: 2026 },
    };
    let mut cluster = Cluster::start(settings).unwrap();
    smol::block_on(cluster.wait_ready(WAIT_MAX)).unwrap();
    (cluster, directory)
}

fn client(cluster: &Cluster, node: u8) -> Client {
    cluster.client(node).unwrap().with_deadline(WAIT_MAX)
}

fn status(cluster: &Cluster, node: u8) -> Option<NodeStatus> {
    smol::block_on(cluster.client(node).unwrap().with_deadline(Duration::from_secs(1)).status(false)).ok()
}

fn key(number: usize) -> String {
    format!("key {number:03}")
}

/// Writes all keys. The values depend on `time`.
fn write_all(cluster: &Cluster, time: u8) {
    let client = client(cluster, LEADER);
    for number in 0..KEYS {
        let mut value = vec![time; VALUE_BYTES];
        value[0] = number as u8;
        wait_for("a write", || smol::block_on(client.set(key(number), value.clone())).ok());
    }
}

/// Kills a follower, and writes until the leader's log no longer has the entries that the follower lacks.
fn leave_behind(cluster: &mut Cluster) {
    let had = wait_for("a status", || status(cluster, AWAY)).view().last;
    cluster.kill(AWAY).unwrap();
    let mut time = 0;
    wait_for("a log that no longer holds what the follower lacks", || {
        time += 1;
        write_all(cluster, time);
        (status(cluster, LEADER)?.view().log_first > had + 1).then_some(())
    });
}

/// The state of the checkpoint transfer to the follower, as the leader reports it.
fn transfer(cluster: &Cluster) -> Option<CheckpointTransfer> {
    let status = status(cluster, LEADER)?;
    let view = status.view();
    view.followers.iter().find(|follower| follower.node.get() == AWAY)?.checkpoint
}

/// Waits until a part of the checkpoint has arrived, but not all of it.
fn wait_half_way(cluster: &Cluster) -> CheckpointTransfer {
    wait_for("a checkpoint on its way", || {
        transfer(cluster)
            .filter(|sent| (sent.bytes_total / 4..sent.bytes_total).contains(&sent.bytes_received))
    })
}

/// Waits until the follower has caught up, and compares every key.
fn assert_whole(cluster: &mut Cluster) {
    wait_for("a follower that has caught up", || {
        let status = status(cluster, LEADER)?;
        let view = status.view();
        let follower = view.followers.iter().find(|follower| follower.node.get() == AWAY)?;
        (follower.reachable && follower.applied == view.last && follower.checkpoint.is_none()).then_some(())
    });
    let (leader, follower) =
        (client(cluster, LEADER), client(cluster, AWAY).with_consistency(Consistency::Local));
    for number in 0..KEYS {
        let expected = smol::block_on(leader.get(key(number))).unwrap().value.unwrap();
        let found = smol::block_on(follower.get(key(number))).unwrap().value.unwrap();
        assert_eq!((found.revision, found.value), (expected.revision, expected.value), "key {number}");
    }
    cluster.check_running().unwrap();
}

/// The file with the received part of an incomplete checkpoint.
fn part(cluster: &Cluster) -> Option<PathBuf> {
    let directory = cluster.data_directory(AWAY).join("checkpoint");
    let files = fs::read_dir(directory).unwrap().map(|file| file.unwrap().path());
    files.into_iter().find(|file| file.extension().is_some_and(|extension| extension == "part"))
}

/// Waits until a node has logged these words. Another thread of the node writes its log.
fn wait_logged(log: &Path, words: &str) {
    wait_for(words, || fs::read_to_string(log).unwrap().contains(words).then_some(()));
}

#[test]
#[ignore = "slow: writes enough for checkpoints"]
fn a_follower_that_lacks_more_than_the_log_holds_catches_up_by_a_checkpoint_and_counts_again() {
    let (mut cluster, _directory) = start();
    leave_behind(&mut cluster);
    cluster.restart(AWAY).unwrap();
    assert_whole(&mut cluster);
    wait_logged(&cluster.log(AWAY), "caught up by loading a checkpoint");
    wait_logged(&cluster.log(LEADER), "sending it a checkpoint");

    // The follower that has caught up counts for the quorum, so writes go on without the other follower.
    cluster.kill(2).unwrap();
    let client = client(&cluster, LEADER);
    let holders = wait_for("a write", || smol::block_on(client.set("a", "1")).ok()).receipt.holders;
    assert_eq!(holders.iter().map(|node| node.get()).collect::<Vec<_>>(), [LEADER, AWAY]);

    // The follower still has all data after a restart.
    cluster.restart(2).unwrap();
    cluster.kill(AWAY).unwrap();
    cluster.restart(AWAY).unwrap();
    assert_whole(&mut cluster);
}

#[test]
#[ignore = "slow: restarts real nodes under load"]
fn a_transfer_goes_on_where_it_was_when_the_follower_is_killed_half_way() {
    let (mut cluster, _directory) = start();
    leave_behind(&mut cluster);
    cluster.proxy().unwrap().set(LEADER, AWAY, NARROW).unwrap();
    let before = cluster.proxy().unwrap().traffic(LEADER, AWAY).unwrap().forwarded_bytes;
    cluster.restart(AWAY).unwrap();
    let sent = wait_half_way(&cluster);
    cluster.kill(AWAY).unwrap();
    let part = part(&cluster).expect("what was received stays");
    assert!(fs::metadata(part).unwrap().len() >= sent.bytes_received);
    cluster.restart(AWAY).unwrap();
    let again = wait_half_way(&cluster);
    assert_eq!(again.index, sent.index);
    assert!(again.bytes_received >= sent.bytes_received, "{again:?} after {sent:?}");
    cluster.proxy().unwrap().set(LEADER, AWAY, LinkSettings::default()).unwrap();
    assert_whole(&mut cluster);
    let forwarded = cluster.proxy().unwrap().traffic(LEADER, AWAY).unwrap().forwarded_bytes - before;
    let log_bytes = (KEYS * VALUE_BYTES) as u64; // The log after the checkpoint is at most this long.
    assert!(forwarded < sent.bytes_total + sent.bytes_total / 2 + log_bytes, "{forwarded} bytes");
}

#[test]
#[ignore = "slow: restarts real nodes under load"]
fn what_the_disk_has_spoilt_of_a_checkpoint_is_never_used_and_asked_for_again() {
    let (mut cluster, _directory) = start();
    leave_behind(&mut cluster);
    cluster.proxy().unwrap().set(LEADER, AWAY, NARROW).unwrap();
    cluster.restart(AWAY).unwrap();
    wait_half_way(&cluster);
    cluster.kill(AWAY).unwrap();
    let part = part(&cluster).expect("what was received stays");
    let mut bytes = fs::read(&part).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(&part, bytes).unwrap();
    cluster.proxy().unwrap().set(LEADER, AWAY, LinkSettings::default()).unwrap();
    cluster.restart(AWAY).unwrap();
    assert_whole(&mut cluster);
    wait_logged(&cluster.log(AWAY), "this node asks the leader for the checkpoint again");
}
