//! Tests of users with a real cluster and the command line: tokens, permissions, and what a refusal says.

use std::fs;

use crate::alone::alone;
use crate::programs::users::{add, ended, quorate_as, refused};
use crate::programs::{PATIENCE, Program, cluster, quorate, servers};
use quorate_client::blocking::Wait;
use quorate_client::{Client, Error, NodeId, Refusal};
use quorate_server::testing::TestCluster;
use quorate_server::tools::certificates::{self, Authority, Validity};
use quorate_tls::Identity;
use serde_json::{Value as Json, json};

#[test]
fn the_first_user_closes_all_shards() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("token");
    for out in [&[][..], &["--out", file.to_str().unwrap()]] {
        let shards = TestCluster::builder(1, 1).patience(PATIENCE).start_shards(2).unwrap();
        let printed = add("", &servers(&shards[1]), &[&["root", "--admin"], out].concat());
        let root = &fs::read_to_string(&file).unwrap_or(printed);
        for (shard, key) in shards.iter().zip(["b", "a"]) {
            assert!(refused("", &servers(shard), &["get", key]).contains("takes only clients with a token"));
            quorate_as(root, &servers(shard), &["set", key, "1"]).printed();
        }
        let servers = servers(&shards[0]);
        assert_eq!(quorate_as(root, &servers, &["users", "--format", "json"]).printed().lines().count(), 1);
        quorate_as(root, &servers, &["users", "remove", "anonymous"]).printed();
    }
}

#[test]
fn no_first_user_is_added_that_would_lock_the_operator_out() {
    let cluster = TestCluster::builder(1, 1).patience(PATIENCE).start().unwrap();
    let servers = servers(&cluster);
    assert!(refused("", &servers, &["users", "add", "app", "--read", "a/"]).contains("add --admin"));
    assert!(
        refused("", &servers, &["users", "add", "ann", "--admin", "--no-token"]).contains("needs a token")
    );
    for sink in ["/dev/null", "/dev/full"] {
        let mut command = quorate(&servers, &["users", "add", "root", "--admin"]);
        command.stdout(fs::File::create(sink).unwrap());
        let (code, _, said) = ended(command);
        assert!(code == Some(1) && said.contains("its token would be lost"), "{said}");
    }
    assert!(quorate(&servers, &["users"]).printed().starts_with("there are no users"));
}

#[test]
fn a_cluster_gets_users_without_a_pause() {
    let Some(()) = alone() else { return };
    let mut cluster = cluster();
    let servers = servers(&cluster);
    quorate(&servers, &["set", "orders/1", "tea"]).printed();
    assert!(quorate(&servers, &["users"]).printed().starts_with("there are no users"));

    let (code, _, said) = ended(quorate(&servers, &["users", "add", "anonymous", "--admin"]));
    assert!(code == Some(0) && said.contains("'quorate users remove anonymous'"), "{said}");
    let root = &add("", &servers, &["root", "--admin"]);
    quorate(&servers, &["set", "orders/2", "milk"]).printed();
    let app = &add(root, &servers, &["app", "--read", "orders/", "--write", "orders/new/"]);
    let without_token = refused("", &servers, &["users", "remove", "anonymous"]);
    assert!(without_token.contains("'quorate --token-file FILE'"), "{without_token}");
    quorate_as(root, &servers, &["users", "remove", "anonymous"]).printed();
    assert!(refused("", &servers, &["get", "orders/1"]).contains("takes only clients with a token"));

    let shown = quorate_as(root, &servers, &["users"]).printed();
    assert!(shown.contains("read orders/, write orders/new/") && !shown.contains("anonymous"), "{shown}");
    assert_eq!(quorate_as(app, &servers, &["scan", "orders/"]).printed(), "orders/1\ttea\norders/2\tmilk\n");
    quorate_as(app, &servers, &["set", "orders/new/3", "bread"]).printed();

    let killed = cluster.kill_leader().unwrap();
    let users = quorate_as(root, &servers, &["users", "--format", "json"]).printed();
    let first: Json = serde_json::from_str(users.lines().next().unwrap()).unwrap();
    let rights = json!([{"right": "read", "prefix": "orders/"}, {"right": "write", "prefix": "orders/new/"}]);
    assert_eq!(first, json!({"user": "app", "tokens": 1, "rights": rights}));
    cluster.restart(killed).unwrap();
    cluster.wait_until_ready().unwrap();
}

#[test]
fn a_client_with_the_certificate_of_a_user_needs_no_token() {
    let directory = tempfile::tempdir().unwrap();
    let authority = Authority::new("test", Validity::days(1)).unwrap();
    let client = |name: &str| Identity::Client(name.into());
    for (name, identity) in [("node-1", Identity::Node(1)), ("app", client("app")), ("ann", client("ann"))] {
        let files = authority.issue(&identity, Validity::days(1)).unwrap();
        certificates::save(&files, &directory.path().join(name)).unwrap();
    }
    let cluster = TestCluster::builder(1, 1).tls(directory.path()).patience(PATIENCE).start().unwrap();
    let servers = servers(&cluster);
    let quorate_of = |name: &str, token: &str, arguments: &[&str]| {
        let mut command = quorate_as(token, &servers, arguments);
        command.env("QUORATE_TLS", directory.path().join(name));
        command
    };
    let root = quorate_of("ann", "", &["users", "add", "root", "--admin"]).printed();
    quorate_of("ann", &root, &["set", "a/1", "still"]).printed();
    let add = ["users", "add", "app", "--no-token", "--read", "a/"];
    assert_eq!(quorate_of("ann", &root, &add).printed(), "user app is added\n");

    assert_eq!(quorate_of("app", "", &["get", "a/1"]).printed(), "still\n");
    for (name, key, advice) in
        [("app", "b", "--read b'"), ("ann", "a/1", "'quorate users add ann --no-token'")]
    {
        let (code, _, said) = ended(quorate_of(name, "", &["get", key]));
        assert!(code == Some(1) && said.contains(advice), "{said}");
    }
}

#[test]
fn an_application_shows_its_token_and_learns_at_once_that_it_has_lost_a_right() {
    let cluster = cluster();
    let servers = servers(&cluster);
    let root = &add("", &servers, &["root", "--admin"]);
    let app = add(root, &servers, &["app", "--read", "a/", "--write", "a/"]);
    let builder = Client::builder().servers(cluster.addresses()).deadline(PATIENCE).token(&app);
    assert!(!format!("{builder:?}").contains(&app[4..]), "its `Debug` output has no secret");
    let client = builder.connect().unwrap();
    client.set("a/1", "1").wait().unwrap();
    quorate_as(root, &servers, &["users", "deny", "app", "--write", "a/"]).printed();
    let refused = client.set("a/1", "2").wait().unwrap_err();
    assert!(
        matches!(&refused, Error::Refused(Refusal::BadRequest(why)) if why.contains("--write a/")),
        "{refused}"
    );
    assert_eq!(client.get("a/1").wait().unwrap().value.unwrap().value, b"1");
}

#[test]
fn a_new_node_joins_a_cluster_that_takes_only_clients_with_a_token() {
    let mut cluster = TestCluster::builder(1, 1).patience(PATIENCE).start().unwrap();
    let servers = servers(&cluster);
    let root = &add("", &servers, &["root", "--admin"]);
    let node = NodeId::try_from(2).unwrap();
    cluster.join(node).unwrap();
    let member = format!("2={}", cluster.peer_address(node).unwrap());
    quorate_as(root, &servers, &["members", "add", &member, "--learner"]).printed();
    cluster.wait_until_ready().unwrap();
}
