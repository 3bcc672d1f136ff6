//! Tests of `quorate` with a real cluster: each command finds what earlier ones have written, also after a
//! change of leader.

use std::io::{self, BufRead, BufReader, Write};
use std::process::{Child, Command, Stdio};

use crate::programs::{PATIENCE, Program, cluster, quorate, servers, wait_for};
use quorate_client::{Client, SessionToken, internal};
use quorate_server::testing::TestCluster;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value as Json;

fn json(command: Command) -> Json {
    serde_json::from_str(&command.printed()).unwrap()
}

/// Returns the next change from a watch. If a write was repeated because its outcome was unknown, the watch
/// may report it twice.
fn next_change(lines: &mut impl Iterator<Item = io::Result<String>>, last: &Json) -> Json {
    let is_same = |change: &Json| ["change", "key", "value"].iter().all(|field| change[field] == last[field]);
    let mut changes = lines.map(|line| serde_json::from_str(&line.unwrap()).unwrap());
    changes.find(|change| !is_same(change)).expect("the watch goes on")
}

#[test]
fn a_watch_tells_every_change_across_a_failover_and_goes_on_in_another_process() {
    let mut cluster = cluster();
    let servers = servers(&cluster);
    let begin = json(quorate(&servers, &["set", "other", "", "--format", "json"]));
    let arguments = ["watch", "k", "--after", begin["token"].as_str().unwrap(), "--format", "json"];
    let mut watch = quorate(&servers, &arguments).start();
    let mut lines = BufReader::new(watch.stdout.take().unwrap()).lines();
    quorate(&servers, &["set", "k1", "1"]).printed();
    let first = next_change(&mut lines, &Json::Null);
    assert_eq!((&first["key"], &first["value"]), (&"k1".into(), &"1".into()));

    let killed = cluster.kill_leader().unwrap();
    quorate(&servers, &["delete", "k1"]).printed();
    assert!(quorate(&servers, &["delete", "k1"]).printed().starts_with("the key was absent; committed"));
    quorate(&servers, &["set", "k2", "2"]).printed();
    let second = next_change(&mut lines, &first);
    assert_eq!(second["change"], "delete");
    let last = next_change(&mut lines, &second);
    let expected = (&"k2".into(), &"set".into());
    assert_eq!((&last["key"], &last["change"]), expected, "what changed nothing is no change");
    kill_process(Pid::from_child(&watch), Signal::INT).unwrap();
    let ended = watch.wait_with_output().unwrap();
    let said = String::from_utf8(ended.stderr).unwrap();
    assert!(ended.status.success(), "{said}");
    let (_, token) = said.trim_end().rsplit_once("--after ").expect("it says where it was");
    assert_ne!(cluster.leader().unwrap(), killed);

    quorate(&servers, &["set", "k3", "3"]).printed();
    let found = quorate(&servers, &["watch", "--key", "k3", "--after", token, "--count", "1"]).printed();
    assert!(found.starts_with("set\t") && found.ends_with("\tk3\t3\n"), "{found}");
}

#[test]
fn commands_work_with_each_replica_of_a_cluster() {
    let mut cluster = cluster();
    status_shows_sessions_and_watches(&cluster);
    a_watch_behind_what_no_replica_has_yet_says_so(&cluster);
    a_token_goes_from_a_write_to_a_session_read_at_each_replica(&cluster);
    a_hand_over_names_the_new_leader(&cluster);
    copies_beyond_the_quorum_are_waited_for_and_said_to_be_missing(&mut cluster);
}

fn a_watch_behind_what_no_replica_has_yet_says_so(cluster: &TestCluster) {
    let servers = servers(cluster);
    let written = json(quorate(&servers, &["set", "a", "1", "--format", "json"]));
    let future = format!("{}0", written["token"].as_str().unwrap());
    let watch = ["--servers", &servers, "--timeout", "2s", "watch", "--after", &future];
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
    command.args(watch);
    let ended = command.ended();
    assert_eq!((ended.status.code(), ended.stdout.len()), (Some(4), 0));
    let said = String::from_utf8(ended.stderr).unwrap();
    assert!(said.contains("the given position needs a later one"), "{said}");
    assert!(
        said.contains("the position is from another cluster") && !said.contains("continue with"),
        "{said}"
    );
}

fn import(servers: &str) -> Child {
    let mut import = quorate(servers, &["import"]);
    import.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
}

#[test]
#[ignore = "slow: works through failovers"]
fn lines_are_imported_while_the_leader_is_killed_and_exported_the_same() {
    const LINES: u32 = 60_000;
    let mut cluster = cluster();
    let servers = servers(&cluster);
    let lines: String = (0..LINES).map(|line| format!("key{line:06}\tvalue {line}\\n\n")).collect();
    let (before, after) = lines.split_at(lines.len() / 2);
    let mut import = self::import(&servers);
    let mut input = import.stdin.take().unwrap();
    input.write_all(before.as_bytes()).unwrap();
    wait_for("lines are written", || {
        quorate(&servers, &["get", "key000300"]).ended().status.success().then_some(())
    });
    let killed = cluster.kill_leader().unwrap();
    // An import that has failed reads no further input.
    let _ = input.write_all(after.as_bytes());
    drop(input);
    let ended = import.wait_with_output().unwrap();
    assert!(ended.status.success(), "{ended:?}");
    assert_ne!(cluster.leader().unwrap(), killed, "it went on with another leader");
    assert!(quorate(&servers, &["export"]).printed() == lines, "every line is there once, as it was");
}

fn a_token_goes_from_a_write_to_a_session_read_at_each_replica(cluster: &TestCluster) {
    let written = json(quorate(&servers(cluster), &["set", "a", "1", "--format", "json"]));
    let token = written["token"].as_str().unwrap();
    let index = |token: &str| token.parse::<SessionToken>().unwrap().index();
    for node in cluster.nodes() {
        let address = cluster.address(node).unwrap();
        let read = ["--read", "session", "--position", token];
        for command in [["get", "a"].as_slice(), &["scan"], &["export"]] {
            let found = quorate(&address, &[command, &read].concat()).printed();
            assert!(found.trim_end().ends_with('1'), "{found}");
        }
        for command in ["get", "scan"] {
            let read = json(quorate(&address, &[command, "a", "--read", "local", "--format", "json"]));
            let seen = read["token"].as_str().unwrap();
            assert!(index(seen) >= index(token), "what a read has seen goes on to the next one: {seen}");
        }
    }
}

fn copies_beyond_the_quorum_are_waited_for_and_said_to_be_missing(cluster: &mut TestCluster) {
    let servers = servers(cluster);
    let all = json(quorate(&servers, &["set", "a", "1", "--acks", "all", "--format", "json"]));
    assert_eq!(all["holders"], Json::from(vec![1, 2, 3]));
    let progress = quorate(&servers, &["set", "a", "2", "--progress"]).printed();
    let lines: Vec<_> = progress.lines().collect();
    let [.., last, done] = lines.as_slice() else { panic!("{progress}") };
    assert!(last.starts_with("3 copies after ") && done.starts_with("committed"), "{progress}");

    let leader = cluster.leader().unwrap();
    let follower = cluster.nodes().find(|node| *node != leader).unwrap();
    cluster.kill(follower).unwrap();
    let mut short = Command::new(env!("CARGO_BIN_EXE_quorate"));
    short.args(["--servers", &servers, "--timeout", "2s", "set", "a", "3", "--acks", "all"]);
    let ended = short.ended();
    let said = String::from_utf8(ended.stderr).unwrap();
    assert!(ended.status.code() == Some(6) && said.contains("known on 2 of the 3 nodes"), "{said}");
    let code = quorate(&servers, &["cas", "a", "4", "--revision", "1", "--acks", "1"]).ended().status.code();
    assert_eq!(code, Some(1), "a condition is known only when it is committed");
}

fn status_shows_sessions_and_watches(cluster: &TestCluster) {
    let servers = servers(cluster);
    let leader = cluster.address(cluster.leader().unwrap()).unwrap();
    let client = quorate_client::Client::connect(cluster.addresses()).unwrap();
    futures_lite::future::block_on(client.set("a", "1")).unwrap();
    let mut watch = quorate(&leader, &["watch"]).start();
    wait_for("a node serves the watch", || {
        let nodes = json(quorate(&servers, &["status", "--format", "json"]));
        let watches = |node: &Json| node["clients"]["watches"].as_u64().unwrap();
        assert!(nodes.as_array().unwrap().iter().all(|node| node["reached"] == true), "{nodes}");
        let sum: u64 = nodes.as_array().unwrap().iter().map(watches).sum();
        (sum == 1 && nodes[0]["clients"]["sessions"] == 1).then_some(())
    });
    watch.kill().unwrap();
    watch.wait().unwrap();
}

#[test]
fn the_handshakes_alone_tell_whether_addresses_lead_to_one_cluster() {
    let clusters = [(); 2].map(|()| TestCluster::builder(1, 1).patience(PATIENCE).start().unwrap());
    for other in [0, 1] {
        let client = Client::connect([0, other].map(|at| servers(&clusters[at]))).unwrap();
        assert_eq!(smol::block_on(internal::is_one_cluster(&client.with_deadline(PATIENCE))), other == 0);
    }
}

fn a_hand_over_names_the_new_leader(cluster: &TestCluster) {
    let servers = servers(cluster);
    // If another election follows at once, the command cannot name the leader.
    wait_for("the text names the leader", || {
        quorate(&servers, &["transfer-leader"])
            .printed()
            .starts_with("leadership transferred: node ")
            .then_some(())
    });
    wait_for("the leader that is named leads in that term", || {
        let told = json(quorate(&servers, &["transfer-leader", "--format", "json"]));
        let nodes = json(quorate(&servers, &["status", "--format", "json"]));
        let leads = |node: &&Json| node["role"] == "leader" && node["term"] == told["term"];
        let leader = nodes.as_array().unwrap().iter().find(leads)?;
        assert_eq!(leader["node"], told["leader"].as_u64()?);
        Some(())
    });
}

#[test]
fn status_of_two_clusters_says_so_and_fails() {
    let clusters = [(); 2].map(|()| TestCluster::builder(1, 1).patience(PATIENCE).start().unwrap());
    let both = clusters.each_ref().map(servers).join(",");
    for format in ["text", "json"] {
        let ended = quorate(&both, &["status", "--format", format]).ended();
        let said = String::from_utf8(ended.stderr).unwrap();
        assert_eq!(ended.status.code(), Some(2), "{said}");
        assert!(said.contains("2 different clusters") && !ended.stdout.is_empty(), "{said}");
    }
}
