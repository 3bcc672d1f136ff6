//! Tests that kill, pause and empty real server processes while real clients write.
//!
//! After the last restart, every acknowledged write must be on every replica, and all replicas must hold the
//! same data. No test depends on the speed of the machine: each waits for the condition that it needs, and
//! fails after [`WAIT_MAX`].

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use crate::support::{WAIT_MAX, wait_for};
use bench_harness::systems::quorate::cluster::{Cluster, Links, Program, Settings};
use bench_harness::systems::quorate::lag;
use bench_harness::systems::quorate::verify::verify;
use quorate_client::load::{self, Control, QuorateTarget, Reads, Report, Workload};
use quorate_client::{Client, Consistency, Durability, Error, ErrorKind, NodeStatus, Receipt, Refusal};
use quorate_protocol::{NodeId, Quorums};
use tempfile::TempDir;

/// Deadline of a call. It is longer than the time in which a missing replica is noticed.
const CALL: Duration = Duration::from_secs(1);

const LEADER: u8 = 1;

fn start_with(quorum: u8, options: &[&str]) -> (Cluster, TempDir) {
    let directory = tempfile::tempdir().unwrap();
    let program = Program::harness(env!("CARGO_BIN_EXE_bench-harness")).with_options(options);
    let settings = Settings {
        program,
        quorums: Quorums::new(3, quorum).unwrap(),
        durability: Durability::Fsync,
        leader: Some(LEADER),
        name: "failures".to_owned(),
        directory: directory.path().to_owned(),
        links: Links::Direct,
    };
    let mut cluster = Cluster::start(settings).unwrap();
    wait_ready(&mut cluster);
    (cluster, directory)
}

fn start(quorum: u8) -> (Cluster, TempDir) {
    start_with(quorum, &[])
}

fn wait_ready(cluster: &mut Cluster) {
    smol::block_on(cluster.wait_ready(WAIT_MAX)).unwrap();
}

/// Clients that write without pauses, in a separate thread.
struct Load {
    control: Arc<Control>,
    thread: JoinHandle<Report>,
}

impl Load {
    /// Starts clients with a short deadline, which notice when no write is acknowledged.
    fn start(cluster: &Cluster, value_bytes: usize) -> Self {
        Self::with_deadline(cluster, value_bytes, CALL)
    }

    /// Starts clients with a long deadline. All their calls succeed even on a slow machine, unless the
    /// cluster stops for good.
    fn patient(cluster: &Cluster) -> Self {
        Self::with_deadline(cluster, 100, WAIT_MAX)
    }

    fn with_deadline(cluster: &Cluster, value_bytes: usize, deadline: Duration) -> Self {
        let target = QuorateTarget {
            servers: cluster.addresses().iter().map(ToString::to_string).collect(),
            deadline,
            cluster: None,
            reads: Reads::Leader,
            exactly_once: true,
        };
        let workload = Workload {
            clients: 8,
            in_flight: 4,
            value_bytes: value_bytes..=value_bytes,
            keys: 500,
            seed: 2026,
            warmup: Duration::ZERO,
            duration: Duration::from_secs(600),
            ..Workload::default()
        };
        let control = Arc::new(Control::default());
        let watched = control.clone();
        Self {
            control,
            thread: thread::spawn(move || load::run(&workload, &target, &watched, None).unwrap()),
        }
    }

    /// Waits until this many more writes have been acknowledged.
    fn wait_for_more(&self, writes: u64) {
        let wanted = self.control.acknowledged() + writes;
        wait_for("acknowledged writes", || (self.control.acknowledged() >= wanted).then_some(()));
    }

    fn stop(self) -> Report {
        self.control.stop();
        self.thread.join().unwrap()
    }
}

/// Checks that every replica has every acknowledged write, and that all replicas are equal.
fn assert_nothing_is_lost(cluster: &mut Cluster, report: &Report) {
    let verified =
        smol::block_on(verify(&cluster.members(), &report.record, true, &mut || cluster.check_running()))
            .unwrap();
    assert!(verified.is_clean(), "{verified:?}");
    assert!(verified.keys > 0 && report.writes.acknowledged > 0, "nothing was written");
}

fn client(cluster: &Cluster) -> Client {
    cluster.client(LEADER).unwrap().with_deadline(CALL).with_consistency(Consistency::Linearizable)
}

/// Repeats a write until it succeeds. On a machine that stalls, the leader may lose contact with a replica
/// for a while.
fn write(client: &Client, key: &str) -> Receipt {
    wait_for("a write", || smol::block_on(client.set(key, "value")).ok()).receipt
}

fn delete(client: &Client, key: &str) {
    wait_for("a delete", || smol::block_on(client.delete(key)).ok());
}

/// The status of a node. None if it does not answer in time.
fn answer(cluster: &Cluster, node: u8) -> Option<NodeStatus> {
    smol::block_on(cluster.client(node).unwrap().with_deadline(CALL).status(false)).ok()
}

/// The status of a running node. Waits until it answers.
fn status(cluster: &Cluster, node: u8) -> NodeStatus {
    wait_for("a status", || answer(cluster, node))
}

fn wait_reachable(cluster: &Cluster, follower: u8, reachable: bool) {
    wait_for("the leader's view of a follower", || {
        let status = answer(cluster, LEADER)?;
        let known = status.view().followers.iter().find(|known| known.node.get() == follower)?.reachable;
        (known == reachable).then_some(())
    });
}

/// Writes until the leader refuses because it has only `so_many.0` of the `so_many.1` replicas that it needs.
/// Until the leader has noticed the missing replicas, outcomes are unknown. No write may be acknowledged.
fn wait_for_no_quorum(client: &Client, so_many: (u8, u8)) {
    wait_for("a refusal for want of replicas", || match smol::block_on(client.set("refused", "x")) {
        Err(Error::Refused(Refusal::NoQuorum { have, need })) => ((have, need) == so_many).then_some(()),
        Err(error) if error.kind() != ErrorKind::Refused => None,
        other => panic!("neither refused nor unknown: {other:?}"),
    });
}

/// Waits until the kernel has stopped a process, which may happen some time after the signal.
fn wait_paused(cluster: &Cluster, node: u8) {
    let file = format!("/proc/{}/stat", cluster.process_id(node).unwrap());
    wait_for("a stopped process", || fs::read_to_string(&file).unwrap().contains(") T ").then_some(()));
}

#[test]
fn a_killed_follower_stops_nothing_and_catches_up_after_its_restart() {
    let (mut cluster, _directory) = start(2);
    let load = Load::patient(&cluster);
    load.wait_for_more(500);
    cluster.kill(3).unwrap();
    load.wait_for_more(500);
    wait_reachable(&cluster, 3, false);
    load.wait_for_more(500);
    cluster.restart(3).unwrap();
    wait_reachable(&cluster, 3, true);
    load.wait_for_more(100);
    let report = load.stop();
    assert_eq!((report.writes.refused, report.writes.unknown), (0, 0), "{:?}", report.last_error);
    assert_nothing_is_lost(&mut cluster, &report);
}

#[test]
fn a_follower_that_is_down_has_no_lag_but_the_entries_that_it_lacks() {
    let (mut cluster, _directory) = start(2);
    cluster.kill(3).unwrap();
    wait_reachable(&cluster, 3, false);
    let leader = client(&cluster);
    let state = || wait_for("a status", || smol::block_on(leader.status(true)).ok());
    let before = state();
    for _ in 0..10 {
        write(&leader, "key");
    }
    let lags = lag::between(Some(&before), &state()).unwrap();
    let [running, down] = lags.as_slice() else { panic!("{lags:?}") };
    assert!(running.node == 2 && running.lag_us.is_some(), "{lags:?}");
    assert!(down.node == 3 && down.lag_us.is_none() && down.entries_behind_max >= 10, "{lags:?}");
}

#[test]
fn a_cluster_is_not_ready_while_a_replica_is_missing_that_every_write_needs() {
    let (mut cluster, _directory) = start(3);
    cluster.kill(3).unwrap();
    wait_reachable(&cluster, 3, false);
    let refused = smol::block_on(cluster.wait_ready(Duration::from_millis(100))).unwrap_err().to_string();
    assert!(refused.starts_with("the cluster was not ready within 100ms: "), "{refused}");
    cluster.restart(3).unwrap();
    wait_ready(&mut cluster);
    write(&client(&cluster), "key");
}

#[test]
fn two_killed_followers_stop_writes_with_the_reason_but_not_reads() {
    let (mut cluster, _directory) = start(2);
    let client = client(&cluster);
    write(&client, "read me");
    let load = Load::start(&cluster, 100);
    load.wait_for_more(500);
    cluster.kill(2).unwrap();
    cluster.kill(3).unwrap();
    wait_for_no_quorum(&client, (1, 2));
    let lookup = wait_for("a read", || smol::block_on(client.get("read me")).ok());
    assert_eq!(lookup.value.unwrap().value, b"value");
    let last = status(&cluster, LEADER).view().last;
    for _ in 0..10 {
        wait_for_no_quorum(&client, (1, 2));
    }
    assert_eq!(status(&cluster, LEADER).view().last, last, "a refused write was appended");
    let report = load.stop();
    assert!(report.writes.unknown + report.writes.refused > 0, "the load never noticed");
    cluster.restart(2).unwrap();
    cluster.restart(3).unwrap();
    wait_ready(&mut cluster);
    delete(&client, "read me");
    delete(&client, "refused");
    assert_nothing_is_lost(&mut cluster, &report);
}

/// Kills nodes at random while clients write. The leader is killed first.
fn kill_at_random(quorum: u8) {
    let (mut cluster, _directory) = start(quorum);
    let mut random = fastrand::Rng::with_seed(0x7e57 + u64::from(quorum));
    let load = Load::start(&cluster, 100);
    let mut leader_kills = 0;
    for round in 0..6 {
        load.wait_for_more(random.u64(50..300));
        let victim = if round % 2 == 0 { LEADER } else { random.u8(1..=3) };
        cluster.kill(victim).unwrap();
        leader_kills += u64::from(victim == LEADER);
        cluster.restart(victim).unwrap();
    }
    load.wait_for_more(100);
    let report = load.stop();
    wait_ready(&mut cluster);
    assert_nothing_is_lost(&mut cluster, &report);
    let term = status(&cluster, LEADER).view().term;
    assert!(term > leader_kills && leader_kills >= 3, "R11: term {term} after {leader_kills} kills");
    println!("{} writes refused, {} of unknown outcome", report.writes.refused, report.writes.unknown);
}

#[test]
#[ignore = "slow: restarts real nodes under load"]
fn kills_of_any_node_lose_nothing_with_a_quorum_of_1() {
    kill_at_random(1);
}

#[test]
#[ignore = "slow: restarts real nodes under load"]
fn kills_of_any_node_lose_nothing_with_a_quorum_of_2() {
    kill_at_random(2);
}

#[test]
#[ignore = "slow: restarts real nodes under load"]
fn kills_of_any_node_lose_nothing_with_a_quorum_of_3() {
    kill_at_random(3);
}

#[test]
fn killing_all_at_once_loses_nothing_and_receipts_name_the_disks_that_hold_the_write() {
    let (mut cluster, _directory) = start(2);
    let load = Load::start(&cluster, 100);
    load.wait_for_more(500);
    let receipt = write(&client(&cluster), "receipt");
    (1..=3).for_each(|node| cluster.kill(node).unwrap());
    let followers: Vec<_> = receipt.holders.iter().map(|node| node.get()).filter(|node| *node != 1).collect();
    assert!(receipt.holders.len() >= 2 && !followers.is_empty(), "{receipt:?}");
    // The leader does not run yet, so the followers report what they themselves have stored.
    cluster.restart(2).unwrap();
    cluster.restart(3).unwrap();
    for follower in followers {
        let durable = status(&cluster, follower).view().durable;
        assert!(durable >= receipt.index, "node {follower} has {durable} of {}", receipt.index);
    }
    cluster.restart(LEADER).unwrap();
    load.wait_for_more(100);
    let report = load.stop();
    wait_ready(&mut cluster);
    delete(&client(&cluster), "receipt");
    assert_nothing_is_lost(&mut cluster, &report);
}

#[test]
fn a_paused_follower_costs_nothing_when_two_of_three_are_enough() {
    let (mut cluster, _directory) = start(2);
    let load = Load::patient(&cluster);
    cluster.pause(3).unwrap();
    wait_paused(&cluster, 3);
    load.wait_for_more(500);
    wait_reachable(&cluster, 3, false);
    load.wait_for_more(500);
    cluster.resume(3).unwrap();
    wait_reachable(&cluster, 3, true);
    let report = load.stop();
    assert_eq!((report.writes.refused, report.writes.unknown), (0, 0), "{:?}", report.last_error);
    assert_nothing_is_lost(&mut cluster, &report);
}

#[test]
#[ignore = "slow: waits for timeouts of real nodes"]
fn a_paused_follower_stops_writes_when_all_three_are_needed() {
    let (mut cluster, _directory) = start(3);
    let load = Load::start(&cluster, 100);
    load.wait_for_more(100);
    cluster.pause(3).unwrap();
    wait_paused(&cluster, 3);
    wait_for_no_quorum(&client(&cluster), (2, 3));
    let report = load.stop();
    assert!(report.writes.unknown + report.writes.refused > 0, "the load never noticed");
    cluster.resume(3).unwrap();
    wait_reachable(&cluster, 3, true);
    delete(&client(&cluster), "refused");
    assert_nothing_is_lost(&mut cluster, &report);
}

#[test]
fn an_emptied_follower_catches_up_and_counts_once_it_is_admitted() {
    let (mut cluster, _directory) = start(2);
    let load = Load::patient(&cluster);
    load.wait_for_more(100);
    cluster.kill(3).unwrap();
    fs::remove_dir_all(cluster.data_directory(3)).unwrap();
    cluster.restart(3).unwrap();
    let log = cluster.log(3);
    wait_for("a word of it in the log", || {
        let said = fs::read_to_string(&log).unwrap();
        said.contains("node 3 had another data directory before").then_some(())
    });
    load.wait_for_more(500);
    let report = load.stop();
    assert_eq!((report.writes.refused, report.writes.unknown), (0, 0), "{:?}", report.last_error);
    wait_reachable(&cluster, 3, true);
    assert!(!status(&cluster, 3).view().voting);
    // Until the cluster has admitted the node with the new disk, that node does not count for the quorum.
    cluster.kill(2).unwrap();
    wait_for_no_quorum(&client(&cluster), (1, 2));
    cluster.restart(2).unwrap();
    wait_reachable(&cluster, 2, true);
    smol::block_on(client(&cluster).with_deadline(WAIT_MAX).admit(NodeId::try_from(3).unwrap())).unwrap();
    wait_for("a voting member", || status(&cluster, 3).view().voting.then_some(()));
    cluster.kill(2).unwrap();
    write(&client(&cluster), "after");
}

/// The checkpoint files of a node, by name.
fn checkpoints(cluster: &Cluster, node: u8) -> BTreeMap<String, Vec<u8>> {
    let directory = cluster.data_directory(node).join("checkpoint");
    let names =
        fs::read_dir(&directory).unwrap().map(|file| file.unwrap().file_name().into_string().unwrap());
    names
        .filter(|name| name.ends_with(".ckpt"))
        // The node may have replaced the file meanwhile.
        .filter_map(|name| Some((name.clone(), fs::read(Path::new(&directory).join(&name)).ok()?)))
        .collect()
}

/// Waits until every node has a checkpoint after this index.
fn wait_for_checkpoints(cluster: &Cluster, after: u64) {
    for node in 1..=3 {
        wait_for("a checkpoint", || (answer(cluster, node)?.view().checkpoint > after).then_some(()));
    }
}

/// Checks that checkpoints of the same index are equal byte by byte. At n = m, all replicas make checkpoints at the
/// same indexes, but skip those that are due while they still write one. So two replicas have a common index
/// after some time.
fn assert_checkpoints_agree(cluster: &Cluster) {
    wait_for("two replicas with a checkpoint of the same index", || {
        let [first, second, third] = [1, 2, 3].map(|node| checkpoints(cluster, node));
        let mut compared = 0;
        for (one, other) in [(&first, &second), (&first, &third), (&second, &third)] {
            for (name, bytes) in one {
                if let Some(others) = other.get(name) {
                    assert!(bytes == others, "{name} differs between replicas");
                    compared += 1;
                }
            }
        }
        if compared == 0 {
            // These writes lead to the next checkpoint.
            let value = vec![0; 64 << 10];
            (0..16).for_each(|_| drop(smol::block_on(client(cluster).set("more", value.clone()))));
        }
        (compared > 0).then_some(())
    });
}

#[test]
#[ignore = "slow: writes enough for checkpoints"]
fn killed_nodes_recover_from_checkpoint_and_log_and_their_checkpoints_are_alike() {
    let (mut cluster, _directory) = start_with(3, &["--segment-mib", "4", "--checkpoint-mib", "1"]);
    let load = Load::start(&cluster, 4000);
    for _ in 0..3 {
        let newest = (1..=3).map(|node| status(&cluster, node).view().checkpoint);
        wait_for_checkpoints(&cluster, newest.max().unwrap());
        load.wait_for_more(50);
        (1..=3).for_each(|node| cluster.kill(node).unwrap());
        (1..=3).for_each(|node| cluster.restart(node).unwrap());
        load.wait_for_more(50);
    }
    let report = load.stop();
    wait_ready(&mut cluster);
    assert_nothing_is_lost(&mut cluster, &report);
    for node in 1..=3 {
        let first = status(&cluster, node).view().log_first;
        assert!(first > 1, "node {node} has its whole log, and needed no checkpoint");
    }
    assert_checkpoints_agree(&cluster);
}

#[test]
#[ignore = "slow: restarts real nodes under load"]
fn a_restarted_leader_keeps_the_log_that_an_absent_follower_lacks() {
    let flags = ["--segment-mib", "4", "--checkpoint-mib", "1", "--log-retention-mib", "4096"];
    let (mut cluster, _directory) = start_with(2, &flags);
    let load = Load::start(&cluster, 4000);
    load.wait_for_more(50);
    cluster.kill(3).unwrap();
    // Waits until node 1 keeps more than one segment of its log only because node 3 still needs it.
    let held = || Some(answer(&cluster, 1)?.view().log_bytes_held).filter(|held| *held > 4 << 20);
    wait_for("log that is held for node 3", held);
    cluster.kill(1).unwrap();
    cluster.restart(1).unwrap();
    load.wait_for_more(50);
    let report = load.stop();
    let checkpoint = status(&cluster, 1).view().checkpoint;
    assert!(answer(&cluster, 3).is_none());
    cluster.restart(3).unwrap();
    wait_ready(&mut cluster);
    assert_nothing_is_lost(&mut cluster, &report);
    assert!(checkpoint > 0);
}
