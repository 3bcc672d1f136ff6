//! Clients whose first shard fails. Of two shards with equal parts, the first has the key `b`, and the second `a`.

use std::time::Duration;

use quorate_client::Client;
use quorate_client::blocking::Wait;
use quorate_server::testing::TestCluster;

use crate::programs::users::add;
use crate::programs::{servers, wait_for};
use crate::redis::Proxy;
use crate::shards::{builder, connect};

const SHORT: Duration = Duration::from_millis(300);

fn two_shards() -> [TestCluster; 2] {
    builder(1).start_shards(2).unwrap().try_into().unwrap()
}

/// A client with these addresses that has met the first of them, and asks for the map by itself after `pause`.
fn client_of(clusters: &[&TestCluster], pause: Duration) -> Client {
    let addresses = clusters.iter().flat_map(|cluster| cluster.addresses());
    let client = Client::builder().servers(addresses).nodes_pause(pause).connect().unwrap();
    let client = client.with_deadline(Duration::from_secs(60));
    client.status(false).wait().unwrap();
    client
}

#[test]
fn a_client_learns_the_map_without_a_refusal_and_outlives_its_only_address() {
    let [first, _second] = two_shards();
    let [get, set, get_many] = [(); 3].map(|()| client_of(&[&first], Duration::from_secs(3600)));
    let idle = client_of(&[&first], SHORT);
    let clients = [&get, &set, &get_many, &idle];
    wait_for("all clients have the map", || {
        get.get("b").wait().unwrap();
        set.set("b", "").wait().unwrap();
        get_many.get_many(["b"]).wait().unwrap();
        clients.iter().all(|client| client.is_sharded()).then_some(())
    });
    drop(first);
    assert_eq!(clients.map(|client| client.increment("a", 1).wait().unwrap()), [1, 2, 3, 4]);
}

#[test]
fn a_client_without_a_map_gets_it_from_another_named_shard_and_not_from_a_stranger() {
    let ([first, second], strangers) = (two_shards(), two_shards());
    connect(&second).set("a", "own").wait().unwrap();
    let client = client_of(&[&first, &strangers[1], &second], Duration::from_secs(3600));
    drop(first);
    let found = wait_for("the healthy shard is used", || client.get("a").deadline(SHORT).wait().ok());
    assert!(found.value.is_some());
}

#[test]
fn the_proxy_checks_logins_while_the_shard_at_its_address_is_down() {
    let [first, _second] = two_shards();
    let root = add("", &servers(&first), &["root", "--admin"]);
    let app = add(&root, &servers(&first), &["app", "--read", ""]);
    let proxy = Proxy::start(&first, &[]);
    assert_eq!(proxy.connect().ask(&format!("AUTH {root} ; SET a 1")), "+OK ; +OK");
    drop(first);
    assert_eq!(proxy.connect().ask(&format!("AUTH {app} ; GET a")), "+OK ; $1");
    assert_eq!(proxy.connect().ask(&format!("AUTH {app} ; CLUSTER KEYSLOT a")), "+OK ; :15495");
    let refused = proxy.connect().ask(&format!("AUTH {}", app.replacen("app", "eve", 1)));
    assert!(refused.starts_with("-WRONGPASS"), "{refused}");
}
