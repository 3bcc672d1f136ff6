//! Tests the log lines that name who has changed a cluster.

use std::fs;

use crate::support::{self, Addresses, Cluster, PATIENCE, PROGRAM, Server, command, node, wait_for};
use quorate_client::Client;
use quorate_protocol::ConfigurationChange;
use quorate_protocol::user::{Right, User, key_of};
use smol::block_on;

/// Starts a node without a fixed leader, because only a cluster that elects its leader can be changed.
fn start(cluster: &Cluster, node: u8, more: &[&str]) -> Server {
    let mut arguments = cluster.arguments(node);
    let at = arguments.iter().position(|argument| argument == "--leader").unwrap();
    arguments.drain(at..at + 2);
    let mut command = command(PROGRAM);
    command.args(arguments).arg("--trust-network").args(more);
    Server::start(command, &cluster.directory.path().join(format!("node-{node}.log")))
}

fn logs(cluster: &Cluster) -> String {
    cluster.servers.iter().map(Server::log).collect()
}

fn wait_for_line(cluster: &Cluster, operation: &str, change: &str) {
    let fields = format!("user=\"root\" operation=\"{operation}\" change=\"{change}\" remote=\"127.");
    wait_for(&fields, || logs(cluster).contains(&fields).then_some(()));
}

#[test]
fn the_leader_logs_who_has_begun_a_change_of_the_cluster_but_no_change_that_it_has_refused() {
    let mut cluster = Cluster::start(0);
    for node in 1..=3 {
        cluster.servers.push(start(&cluster, node, &[]));
    }
    let token = format!("root.{}", "R".repeat(43));
    let servers = (1..=3).map(|node| cluster.addresses.client(node).to_string());
    let root = Client::builder().servers(servers).deadline(PATIENCE).token(&token).connect().unwrap();
    let tokens = vec![*blake3::hash(token.as_bytes()).as_bytes()];
    let user = User { tokens, rights: vec![Right::Administer] }.to_value();
    wait_for("the first user", || block_on(root.set(key_of("root"), &user)).ok());
    let added =
        "a user was added user=\"root\" change=\"gains admin, gains a token\" by=\"root\" remote=\"127.";
    wait_for(added, || logs(&cluster).contains(added).then_some(()));

    block_on(root.admit(node(2))).expect_err("it is a member already");
    wait_for("another leader", || block_on(root.hand_over(None)).ok());
    wait_for_line(&cluster, "hand-over", "let another node lead");
    wait_for("another quorum", || block_on(root.configure(ConfigurationChange::SetQuorum(3))).ok());
    wait_for("the first quorum", || block_on(root.configure(ConfigurationChange::SetQuorum(2))).ok());
    wait_for_line(&cluster, "configure", "set n to 2");
    assert!(!logs(&cluster).contains("operation=\"admit\""));

    drop(cluster.servers.pop());
    fs::remove_dir_all(cluster.directory.path().join("node-3")).unwrap();
    cluster.servers.push(start(&cluster, 3, &[]));
    wait_for("the admission", || block_on(root.admit(node(3))).ok());
    wait_for_line(&cluster, "admit", "admit node 3");
}

#[test]
#[ignore = "slow: waits for real timeouts"]
fn a_follower_passes_a_transfer_on_and_logs_it_if_the_client_cannot_reach_the_leader() {
    let (mut cluster, unused) = (Cluster::start(0), Addresses::take());
    for node in 1..=3 {
        cluster.servers.push(start(&cluster, node, &["--advertise", &unused.client(node).to_string()]));
    }
    let token = format!("root.{}", "R".repeat(43));
    let client = |nodes: &[u8]| {
        let servers = nodes.iter().map(|node| cluster.addresses.client(*node).to_string());
        Client::builder().servers(servers).deadline(PATIENCE).token(&token).connect().unwrap()
    };
    let tokens = vec![*blake3::hash(token.as_bytes()).as_bytes()];
    let (all, user) = (client(&[1, 2, 3]), User { tokens, rights: vec![Right::Administer] }.to_value());
    wait_for("the first user", || block_on(all.set(key_of("root"), &user)).ok());
    let follower = wait_for("a transfer through a follower", || {
        let leader = block_on(all.status(false)).ok()?.view().node;
        let follower = (1..=3).find(|id| node(*id) != leader)?;
        // It has applied the user once it refuses a stranger.
        block_on(support::client(cluster.addresses.client(follower)).status(false)).err()?;
        block_on(client(&[follower]).hand_over(None)).ok().map(|_| follower)
    });
    wait_for_line(&cluster, "hand-over", "let another node lead");
    assert!(cluster.server(follower).log().contains("let another node lead"));
}
