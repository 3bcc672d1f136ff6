//! Tests the log lines that name who has changed a cluster.

use crate::support::{Cluster, PATIENCE, PROGRAM, Server, command, wait_for};
use quorate_client::Client;
use quorate_protocol::user::{Right, User, key_of};
use quorate_protocol::{ConfigurationChange, NodeId};
use smol::block_on;

#[test]
fn the_leader_logs_who_has_begun_a_change_of_the_cluster_but_no_change_that_it_has_refused() {
    let mut cluster = Cluster::start(0);
    for node in 1..=3 {
        // Only a cluster that elects its leader can be changed.
        let mut arguments = cluster.arguments(node);
        let at = arguments.iter().position(|argument| argument == "--leader").unwrap();
        arguments.drain(at..at + 2);
        let mut command = command(PROGRAM);
        command.args(arguments);
        let log = cluster.directory.path().join(format!("node-{node}.log"));
        cluster.servers.push(Server::start(command, &log));
    }
    let token = format!("root.{}", "R".repeat(43));
    let servers = (1..=3).map(|node| cluster.addresses.client(node).to_string());
    let root = Client::builder().servers(servers).deadline(PATIENCE).token(&token).connect().unwrap();
    let tokens = vec![*blake3::hash(token.as_bytes()).as_bytes()];
    let user = User { tokens, rights: vec![Right::Administer] }.to_value();
    wait_for("the first user", || block_on(root.set(key_of("root"), &user)).ok());

    block_on(root.admit(NodeId::try_from(2).unwrap())).expect_err("it is a member already");
    block_on(root.configure(ConfigurationChange::SetQuorum(3))).unwrap();
    wait_for("another leader", || block_on(root.hand_over(None)).ok());

    let logs = || cluster.servers.iter().map(Server::log).collect::<String>();
    for operation in ["configure", "hand-over"] {
        let fields = format!("user=\"root\" operation=\"{operation}\" remote=\"127.");
        wait_for(&fields, || logs().contains(&fields).then_some(()));
    }
    assert!(!logs().contains("operation=\"admit\""));
}
