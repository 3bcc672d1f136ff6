//! `--servers` has an address of another cluster.

use std::process::Command;

use quorate_server::testing::TestCluster;

use super::logins::{Site, log_in_as_remote};
use super::process::{request, with_http};
use super::tls::Host;
use super::{Proxy, kinds};
use crate::programs::users::{add, quorate_as, refused};
use crate::programs::{Program, quorate, servers, wait_for};
use crate::shards::builder;

/// A cluster with the administrator `root`, which refuses clients without a token.
fn closed() -> Site {
    let cluster = builder(1).start().unwrap();
    Site { root: add("", &servers(&cluster), &["root", "--admin"]), cluster }
}

fn both_orders(one: &TestCluster, other: &TestCluster) -> [String; 2] {
    [[one, other], [other, one]].map(|clusters| clusters.map(servers).join(","))
}

/// Starts a proxy with the default timeout. `own_token` may be empty.
fn start(servers: &str, own_token: &str, options: &[&str]) -> (Proxy, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
    command.args(["--servers", servers, "redis", "--listen", "127.0.0.1:0"]).args(options);
    command.env("QUORATE_REDIS_TOKEN", own_token);
    with_http(command)
}

/// Sends commands on new connections, until all of them succeed.
fn wait_until_served(proxy: &Proxy, commands: &str) {
    wait_for(commands, || (!proxy.connect().ask(commands).contains('-')).then_some(()));
}

fn assert_empty(token: &str, cluster: &TestCluster) {
    assert_eq!(quorate_as(token, &servers(cluster), &["scan"]).printed(), "");
}

#[test]
fn a_command_prefers_the_cluster_with_users_whatever_its_token() {
    let (real, other) = (closed(), builder(1).start().unwrap());
    let wrong = format!("root.{}", "x".repeat(43));
    let [real_first, other_first] = both_orders(&real.cluster, &other);
    for servers in [&real_first, &other_first] {
        quorate_as(&real.root, servers, &["increment", "a"]).printed();
        refused(&wrong, servers, &["set", "a", "0"]);
    }
    refused("", &real_first, &["set", "a", "0"]);
    assert_eq!(real.administer("get a"), "2");
    assert_empty("", &other);
}

#[test]
fn among_clusters_without_users_a_command_with_a_token_takes_the_first_that_answers() {
    let [first, mut second] = [(); 2].map(|()| builder(1).start().unwrap());
    let token = format!("root.{}", "x".repeat(43));
    let [in_order, reversed] = both_orders(&first, &second);
    quorate_as(&token, &in_order, &["increment", "a"]).printed();
    second.kill_leader().unwrap();
    quorate_as(&token, &reversed, &["increment", "a"]).printed();
    assert_eq!(quorate(&servers(&first), &["get", "a"]).printed().trim(), "2");
}

#[test]
fn logins_go_to_the_cluster_that_knows_the_user_and_outlast_the_other() {
    let (real, host) = (closed(), Host::new());
    let late = real.administer("users add late");
    let with_anonymous = Site::start(1);
    let with_others = closed();
    let others = [
        (builder(1).start().unwrap(), String::new()),
        (with_others.cluster, with_others.root),
        (with_anonymous.cluster, with_anonymous.root),
    ];
    for (mut other, other_root) in others {
        let mut proxies = Vec::new();
        for servers in both_orders(&real.cluster, &other) {
            let (proxy, _) = start(&servers, "", &[]);
            wait_until_served(&proxy, &format!("AUTH {} ; SET a 1", real.root));
            let (lending, _) = start(&servers, &real.root, &[]);
            wait_until_served(&lending, "SET a 1");
            let (encrypted, _) = start(&servers, "", &host.options());
            assert!(log_in_as_remote(&encrypted, &host, &"x".repeat(43)).starts_with("-WRONGPASS"));
            assert_eq!(log_in_as_remote(&encrypted, &host, &real.root), "+OK");
            proxies.extend([proxy, lending]);
        }
        assert_empty(&other_root, &other);
        other.kill_leader().unwrap();
        for proxy in &proxies {
            wait_until_served(proxy, &format!("AUTH {late}"));
        }
    }
}

#[test]
#[ignore = "slow: waits for real timeouts"]
fn no_token_counts_in_a_cluster_without_users_while_another_address_is_silent() {
    let (mut real, mut other, host) = (closed(), builder(1).start().unwrap(), Host::new());
    let [servers, _] = both_orders(&other, &real.cluster);
    let node = real.cluster.kill_leader().unwrap();
    let login = format!("AUTH {}", real.root);
    let [(proxy, _), (idle, idle_http)] = [(); 2].map(|()| start(&servers, "", &[]));
    let (lending, lending_http) = start(&servers, &real.root, &[]);
    let (encrypted, _) = start(&servers, "", &host.options());
    assert_eq!(kinds(&proxy.connect().ask(&login)), ["-UNAVAILABLE"]);
    assert_eq!(kinds(&lending.connect().ask("SET a 1")), ["-UNAVAILABLE"]);
    assert_eq!(request(&lending_http, "GET /readyz").0, 503);
    assert!(log_in_as_remote(&encrypted, &host, &real.root).starts_with("-UNAVAILABLE"));
    // This could be an ordinary cluster without users, one of whose nodes is gone.
    assert_eq!(proxy.connect().ask("GET a"), "$-1");

    real.cluster.restart(node).unwrap();
    wait_until_served(&proxy, &format!("{login} ; SET a 1"));
    wait_until_served(&lending, "SET a 1");
    wait_for("the own user follows", || proxy.connect().ask("GET a").starts_with("-NOAUTH").then_some(()));
    assert_empty("", &other);

    other.kill_leader().unwrap();
    wait_for("the readiness", || (request(&idle_http, "GET /readyz").0 == 200).then_some(()));
    wait_until_served(&idle, &format!("{login} ; SET a 1"));
    real.cluster.kill_leader().unwrap();
    assert_eq!(request(&idle_http, "GET /readyz").0, 503);
}

#[test]
#[ignore = "slow: waits for real timeouts"]
fn the_proxy_leaves_a_cluster_with_other_users_that_was_up_first() {
    let (mut real, mut other) = (Site::start(1), closed());
    let [servers, _] = both_orders(&other.cluster, &real.cluster);
    let node = real.cluster.kill_leader().unwrap();
    let [(anonymous, _), (captured, _)] = [(); 2].map(|()| start(&servers, "", &[]));
    let (lending, http) = start(&servers, &real.root, &[]);
    assert_eq!(request(&http, "GET /readyz").0, 503);
    wait_until_served(&captured, &format!("AUTH {}", other.root));

    real.cluster.restart(node).unwrap();
    wait_until_served(&anonymous, "SET a 1");
    wait_until_served(&lending, "SET a 1");
    assert_empty(&other.root, &other.cluster);
    other.cluster.kill_leader().unwrap();
    wait_until_served(&captured, &format!("AUTH {} ; SET a 1", real.root));
}

#[test]
#[ignore = "slow: waits for real timeouts"]
fn a_cluster_without_users_takes_no_login_and_logs_nobody_out_during_an_outage_of_the_right_one() {
    let (mut real, other, host) = (closed(), builder(1).start().unwrap(), Host::new());
    let late = real.administer("users add late");
    let [servers, _] = both_orders(&real.cluster, &other);
    let (proxy, http) = start(&servers, "", &host.options());
    assert_eq!(log_in_as_remote(&proxy, &host, &real.root), "+OK");
    real.cluster.kill_leader().unwrap();
    // Each of these takes a timeout, so the checks in the background have noticed the outage before the last.
    for _ in 0..3 {
        assert!(log_in_as_remote(&proxy, &host, &late).starts_with("-UNAVAILABLE"));
    }
    assert_eq!(request(&http, "GET /readyz").0, 503);
    assert_eq!(log_in_as_remote(&proxy, &host, &real.root), "+OK");
}

#[test]
fn a_cluster_without_users_takes_any_token_if_it_has_all_the_addresses() {
    let shards = builder(1).start_shards(2).unwrap();
    let alias = servers(&shards[0]).replace("127.0.0.1", "[::ffff:127.0.0.1]");
    let token = format!("root.{}", "x".repeat(43));
    let (proxy, _) = start(&format!("{},{alias},{}", servers(&shards[0]), servers(&shards[1])), &token, &[]);
    wait_until_served(&proxy, &format!("SET a 1 ; AUTH {token} ; SET a 1"));
}
