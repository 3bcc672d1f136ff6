//! Tests of what the tools say about the backup of a node that has lost its leader.

use std::fs;
use std::path::Path;

use crate::alone::alone;
use crate::support::{Cluster, PATIENCE, PROGRAM, Server, command, wait_for};
use quorate_server::testing::TestCluster;
use rustix::process::Signal;

const CUT_OFF: &str = "the node has not been up to date with a leader";

/// Whether the tool has succeeded, and all that it has printed.
fn tool(line: &str, path: &Path) -> (bool, String) {
    let output = command(PROGRAM).args(line.split(' ')).current_dir(path).output().unwrap();
    (output.status.success(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

/// Backs a node up to the directory `copy`, and returns whether that warns.
fn is_cut_off(node: u8, path: &Path) -> bool {
    let _ = fs::remove_dir_all(path.join("copy"));
    let (is_made, said) = tool(&format!("backup node-{node} copy"), path);
    assert!(is_made, "{said}");
    said.contains(CUT_OFF)
}

fn restart(cluster: &mut Cluster, node: u8) {
    let mut command = command(PROGRAM);
    command.args(cluster.arguments(node));
    let log = cluster.directory.path().join(format!("node-{node}.log"));
    *cluster.server(node) = Server::start(command, &log);
    cluster.server(node).wait_logged("this node begins to replicate");
}

fn kill(cluster: &mut Cluster, node: u8) {
    cluster.server(node).signal(Signal::KILL);
    cluster.server(node).wait_end();
}

#[test]
#[ignore = "slow: waits until a node counts as cut off"]
fn the_backup_of_a_follower_that_is_cut_off_or_frozen_is_doubtful_until_it_has_caught_up() {
    let mut cluster = Cluster::ready();
    let path = &cluster.directory.path().to_owned();
    for node in [2, 3] {
        let contact = path.join(format!("node-{node}/contact"));
        wait_for("a first record", || (fs::metadata(&contact).ok()?.len() > 0).then_some(()));
    }
    assert!(!path.join("node-1/contact").exists(), "a fixed leader is always current");
    assert!(!is_cut_off(3, path));
    fs::create_dir(path.join("backups")).unwrap();
    fs::rename(path.join("copy"), path.join("backups/2020-01-01T000000Z")).unwrap();

    let archive_is_current = || {
        let (has_passed, said) = tool("backup node-3 archive --every 1d --follow --once", path);
        assert!(has_passed, "{said}");
        tool("check archive --max-lag 9s", path).0
    };
    wait_for("a current archive", || archive_is_current().then_some(()));

    cluster.server(2).pause();
    kill(&mut cluster, 1);
    for node in [2, 3] {
        wait_for("a warning", || is_cut_off(node, path).then_some(()));
    }
    assert!(tool("check copy --format json", path).1.contains("\"cut-off\""));
    let (has_passed, said) = tool("restore copy --data new --dry-run", path);
    assert!(!has_passed && said.contains(CUT_OFF), "{said}");
    assert!(!archive_is_current());
    let (has_passed, said) = tool("restore archive --data new --dry-run", path);
    assert!(!has_passed && said.contains(CUT_OFF), "{said}");
    let (_, said) = tool("backup node-3 backups --every 1s --keep 1 --once", path);
    let names = fs::read_dir(path.join("backups")).unwrap().map(|entry| entry.unwrap().file_name());
    assert_eq!(names.filter(|name| name.to_str().unwrap().ends_with("-doubtful")).count(), 1, "{said}");
    assert!(path.join("backups/2020-01-01T000000Z").exists());

    kill(&mut cluster, 3);
    assert!(is_cut_off(3, path), "a stop ends no doubt");
    let (is_recovered, said) = tool("recover node-3 --as-single --confirm hostile", path);
    assert!(is_recovered && !said.contains("Warning"), "every survivor is cut off: {said}");
    restart(&mut cluster, 3);
    assert!(is_cut_off(3, path), "nor does a restart");

    cluster.server(2).signal(Signal::CONT);
    restart(&mut cluster, 1);
    for node in [2, 3] {
        wait_for("a backup without a warning", || (!is_cut_off(node, path)).then_some(()));
    }
    wait_for("a current archive", || archive_is_current().then_some(()));
    assert!(!tool("check archive", path).1.contains(CUT_OFF));
}

#[test]
#[ignore = "slow: waits until a node counts as cut off"]
fn an_election_causes_no_doubt_but_a_leader_that_is_left_alone_is_cut_off() {
    let Some(()) = alone() else { return };
    let mut cluster = TestCluster::builder(3, 2).patience(PATIENCE).start().unwrap();
    let path = &cluster.directory().to_owned();
    let first = cluster.kill_leader().unwrap();
    let leader = cluster.leader().unwrap();
    assert!(cluster.nodes().all(|node| !is_cut_off(node.get(), path)));

    let follower = cluster.nodes().find(|node| ![first, leader].contains(node)).unwrap();
    cluster.stop(follower).unwrap();
    wait_for("a warning", || is_cut_off(leader.get(), path).then_some(()));
    assert!(!is_cut_off(follower.get(), path), "it was current when it stopped");
}
