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
    assert!(json["timings"]["rank"].is_string() && text.contains("┆ rank"), "{json}\n{text}");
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

#[test]
fn a_script_can_wait_until_a_node_may_be_stopped_and_until_it_is_back() {
    let mut cluster = cluster();
    let (all, stopped) = (servers(&cluster), follower(&cluster));
    let (id, other) = (stopped.to_string(), (stopped.get() % 3 + 1).to_string());
    assert!(quorate(&all, &["wait", "--may-stop", &id]).printed().contains("may be stopped"));
    cluster.kill(stopped).unwrap();
    for (goal, node) in [("--may-stop", &other), ("--up", &id)] {
        assert!(error(&ends_with(4, &all, &["wait", goal, node, "--within", "1ms"])).contains("gave up"));
    }
    cluster.restart(stopped).unwrap();
    assert_eq!(
        quorate(&servers(&cluster), &["wait"]).printed().trim(),
        "all nodes are up, and have caught up"
    );
}
