//! Tests that a restored cluster repeats no index, and that its nodes agree on the first one.

use std::fs;
use std::path::Path;

use quorate_client::blocking::Wait;
use quorate_client::{Client, Consistency};
use quorate_protocol::{Durability, Incarnation};
use quorate_server::disk::RealDisk;
use quorate_server::testing::TestCluster;
use quorate_server::tools::offline;
use tempfile::TempDir;

use crate::command_line::run;
use crate::support::{Addresses, Cluster, PATIENCE, PROGRAM, Server, command, wait_for};

fn connect(cluster: &TestCluster) -> Client {
    Client::builder().servers(cluster.addresses()).deadline(PATIENCE).connect().unwrap()
}

fn set(client: &Client, value: &str) -> u64 {
    client.set("key", value).wait().unwrap().revision()
}

/// A running cluster, and its backup, in which `key` is `saved`.
fn backed_up() -> (TestCluster, TempDir) {
    let (cluster, saved) = (TestCluster::start(1, 1).unwrap(), tempfile::tempdir().unwrap());
    set(&connect(&cluster), "saved");
    offline::backup(&RealDisk, &cluster.directory().join("node-1"), saved.path()).unwrap();
    (cluster, saved)
}

/// Restores all nodes into new directories.
fn restore(saved: &Path, replicas: u8, durability: Durability) -> TestCluster {
    let builder = TestCluster::builder(replicas, replicas / 2 + 1).durability(durability);
    let started = builder.start_with(|node| {
        let fresh = Incarnation(fastrand::u64(1..));
        offline::restore(&node.disk, saved, &node.data, &node.identity, fresh, node.segment_bytes).unwrap();
    });
    started.unwrap()
}

#[test]
fn each_restore_of_one_backup_has_higher_revisions_and_nothing_from_an_earlier_cluster_matches() {
    let (mut cluster, saved) = backed_up();
    for (replicas, durability) in [(1, Durability::Fsync), (3, Durability::Fsync), (3, Durability::Os)] {
        let old = connect(&cluster);
        let (lost, token) = (set(&old, "lost"), old.session_token());
        cluster = restore(saved.path(), replicas, durability);
        let new = connect(&cluster);
        assert_eq!(new.get("key").wait().unwrap().value.unwrap().value, b"saved");
        assert!(set(&new, "new") > lost);
        assert!(new.set("key", "stale").if_revision(lost).wait().unwrap().is_err());

        let mut watch = new.watch_key(b"key").after(token);
        let refusal = watch.next().wait().unwrap().unwrap_err();
        assert!(refusal.to_string().contains("lost"), "{refusal}");
        let session = connect(&cluster).with_consistency(Consistency::Session);
        session.see(token);
        let refusal = session.get("key").wait().unwrap_err();
        assert!(refusal.to_string().contains("lost"), "{refusal}");
    }
}

fn three_machines() -> Cluster {
    Cluster { servers: Vec::new(), addresses: Addresses::take(), directory: tempfile::tempdir().unwrap() }
}

fn restore_in_place(cluster: &Cluster, node: u8, saved: &Path, options: &str) {
    let line =
        format!("restore {} --in-place {} {options}", saved.display(), cluster.arguments(node).join(" "));
    let output = run(line.trim_end(), cluster.directory.path());
    assert!(output.status.success(), "{output:?}");
}

fn start(cluster: &mut Cluster) {
    cluster.servers.clear();
    for node in 1..=3 {
        let log = cluster.directory.path().join(format!("node-{node}.log"));
        _ = fs::remove_file(&log);
        let mut command = command(PROGRAM);
        command.args(cluster.arguments(node));
        cluster.servers.push(Server::start(command, &log));
    }
}

#[test]
fn three_nodes_that_are_restored_again_agree_without_a_refusal_whichever_disks_are_lost() {
    let ((old, saved), mut cluster) = (backed_up(), three_machines());
    let mut highest = set(&connect(&old), "lost");
    for lost_disks in [0, 0, 2, 3] {
        cluster.servers.clear();
        for node in 1..=3 {
            if node <= lost_disks {
                fs::remove_dir_all(cluster.directory.path().join(format!("node-{node}"))).unwrap();
            }
            restore_in_place(&cluster, node, saved.path(), "");
        }
        start(&mut cluster);
        cluster.wait_ready();
        let client = cluster.client();
        assert_eq!(client.get("key").wait().unwrap().value.unwrap().value, b"saved");
        let revision = set(&client, "lost");
        assert!(revision > highest, "{revision} after {highest}");
        highest = revision;
        for log in cluster.servers.iter().map(Server::log) {
            assert!(
                !log.contains("refuses") && !log.contains("refused this") && !log.contains("ERROR"),
                "{log}"
            );
            assert!(!log.contains("lost the link") && !log.contains("the log ends before"), "{log}");
            assert!(log.matches("agreed on their first index").count() <= 1, "{log}");
        }
    }
}

#[test]
fn nodes_that_are_restored_to_different_entries_refuse_each_other_until_all_have_the_same() {
    let ((_old, saved), mut cluster) = (backed_up(), three_machines());
    let last = offline::Manifest::load(&RealDisk, saved.path()).unwrap().last;
    for (node, before) in [(1, last + 1), (2, last), (3, last + 1)] {
        restore_in_place(&cluster, node, saved.path(), &format!("--before {before}"));
    }
    start(&mut cluster);
    let advice = "restore all nodes again, from the same backup";
    wait_for("a refusal", || cluster.servers[1].log().contains(advice).then_some(()));
    cluster.servers.clear();
    restore_in_place(&cluster, 2, saved.path(), "");
    start(&mut cluster);
    cluster.wait_ready();
}

#[test]
fn a_node_that_alone_is_restored_again_stays_out_of_the_running_cluster() {
    let ((_old, saved), mut cluster) = (backed_up(), three_machines());
    (1..=3).for_each(|node| restore_in_place(&cluster, node, saved.path(), ""));
    start(&mut cluster);
    cluster.wait_ready();
    cluster.servers.iter().for_each(|server| server.wait_logged("begins to replicate"));
    cluster.servers.clear();
    restore_in_place(&cluster, 3, saved.path(), "");
    start(&mut cluster);
    cluster.servers[2].wait_logged("may have writes that no backup has");
    cluster.wait_ready();
}
