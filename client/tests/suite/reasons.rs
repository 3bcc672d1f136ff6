//! `Error::reason` tells the refusals of a real cluster apart.

use std::time::Duration;

use quorate_client::blocking::Wait;
use quorate_client::{Client, Error, Reason, limits};
use quorate_server::testing::{TestCluster, TestClusterBuilder};

use crate::programs::{PATIENCE, servers, users, wait_for};

fn one_node() -> TestClusterBuilder {
    TestCluster::builder(1, 1).patience(PATIENCE)
}

fn client_of(cluster: &TestCluster) -> Client {
    Client::connect(cluster.addresses()).unwrap().with_deadline(PATIENCE)
}

fn reason<T>(call: impl Future<Output = Result<T, Error>>) -> Option<Reason> {
    smol::block_on(call).err().map(|error| error.reason())
}

#[test]
fn a_missing_permission_differs_from_a_missing_user_whatever_the_key_says() {
    let cluster = one_node().start().unwrap();
    let servers = servers(&cluster);
    let root = users::add("", &servers, &["root", "--admin"]);
    let app = users::add(&root, &servers, &["app", "--write", "a/"]);
    let with = |token: &str| Client::builder().servers([&servers]).deadline(PATIENCE).token(token).connect();
    let (known, unknown) = (with(&app).unwrap(), with(&app.replacen("app", "other", 1)).unwrap());
    for key in ["b/1", "moved: ", "the token of user "] {
        assert_eq!(reason(known.set(key, "")), Some(Reason::NotAllowed));
        assert_eq!(reason(known.get(key)), Some(Reason::NotAllowed));
    }
    assert_eq!(reason(known.hand_over(None)), Some(Reason::NotAllowed));
    assert_eq!(reason(unknown.set("a/1", "")), Some(Reason::Unauthenticated));
    assert_eq!(reason(client_of(&cluster).get("a/1")), Some(Reason::Unauthenticated));
    assert_eq!(with("no token").unwrap_err().reason(), Reason::Unauthenticated);
}

#[test]
fn a_call_is_too_large_whether_the_client_or_the_node_finds_that() {
    let cluster = one_node().start().unwrap();
    let (client, value) = (client_of(&cluster), vec![0; limits::VALUE_BYTES_MAX]);
    let keys = Vec::from_iter((0..=limits::READ_BYTES_MAX / value.len()).map(|key| key.to_string()));
    keys.iter().for_each(|key| assert_eq!(reason(client.set(key, &value)), None));
    let reasons = [
        reason(client.set(&value, "")),
        reason(client.batch_of(keys.iter().map(|key| client.set(key, &value)))),
        reason(client.get_many(vec!["a"; limits::BATCH_MUTATIONS_MAX + 1])),
        reason(client.get_many(&keys)),
        reason(client.batch_of(keys.iter().map(|key| client.expire(key, PATIENCE)))),
    ];
    assert_eq!(reasons, [Some(Reason::TooLarge); 5]);
    assert_eq!(reason(client.set("", "")), Some(Reason::Other));
}

#[test]
fn a_node_at_its_memory_limit_is_full() {
    let cluster = one_node().settings(|node| node.memory_bytes_max = 1 << 20).start().unwrap();
    let client = client_of(&cluster);
    let refused = (0..100).find_map(|key| reason(client.set([key], vec![0; 100_000])));
    assert_eq!(refused, Some(Reason::MemoryFull));
}

#[test]
fn a_node_without_room_has_too_many_connections() {
    let cluster = one_node().start_with(|server| server.connections_max = 2).unwrap();
    let connected = [client_of(&cluster), client_of(&cluster)];
    connected.iter().for_each(|client| client.ping().wait().unwrap());
    let third = client_of(&cluster).with_deadline(Duration::from_millis(200));
    wait_for("the node refuses", || {
        reason(third.get("a")).filter(|reason| *reason == Reason::TooManyConnections)
    });
}
