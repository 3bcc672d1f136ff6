//! Tests of what `quorate status` and the client's errors say about real clusters that are not well.

use crate::commands::{ends_with, error};
use crate::programs::{Program, cluster, quorate, servers, wait_for};
use quorate_client::NodeId;
use quorate_server::testing::TestCluster;

/// Waits until the status has these words. Returns it as one line.
fn status_with(servers: &str, words: &str) -> String {
    wait_for(words, || {
        let text = quorate(servers, &["status"]).printed().replace('\n', " ");
        text.contains(words).then_some(text)
    })
}

fn follower(cluster: &TestCluster) -> NodeId {
    let leader = cluster.leader().unwrap();
    cluster.nodes().find(|node| *node != leader).unwrap()
}

#[test]
fn status_asks_the_members_that_were_not_named_and_its_json_only_the_others() {
    let cluster = cluster();
    let named = cluster.address(follower(&cluster)).unwrap();
    let text = status_with(&named, "well: ");
    assert!(cluster.addresses().iter().all(|address| text.contains(address)), "{text}");
    let json = quorate(&named, &["status", "--format", "json"]).printed();
    let json: serde_json::Value = serde_json::from_str(&json).unwrap();
    assert!(json["incarnation"].is_string() && json["problems"].is_array(), "{json}");
}

#[test]
fn a_node_that_was_removed_while_it_was_down_says_so() {
    let mut cluster = cluster();
    let removed = follower(&cluster);
    cluster.kill(removed).unwrap();
    quorate(&servers(&cluster), &["members", "remove", &removed.to_string()]).printed();
    cluster.restart(removed).unwrap();
    let alone = cluster.address(removed).unwrap();
    let text = status_with(&alone, "this node was removed");
    assert!(text.starts_with("no member was reached"), "{text}");
    wait_for("the cause", || {
        error(&ends_with(4, &alone, &["get", "a"])).contains("was removed").then_some(())
    });
}
