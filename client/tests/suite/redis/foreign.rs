//! `--servers` has an address of another cluster.

use std::fs;
use std::process::Command;

use quorate_server::testing::TestCluster;

use super::logins::{Site, log_in_as_remote};
use super::process::{request, with_http};
use super::tls::Host;
use super::{Proxy, kinds};
use crate::programs::users::{add, quorate_as, refused};
use crate::programs::{Program, quorate, servers, wait_for};
use crate::proxy::{self, Network};
use crate::restored_shards::{backup, restore};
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

fn made_up_token() -> String {
    format!("root.{}", "x".repeat(43))
}

#[test]
fn a_command_does_not_leave_a_cluster_that_refuses_its_token_for_one_without_users() {
    let (real, other) = (closed(), builder(1).start().unwrap());
    let [servers, _] = both_orders(&real.cluster, &other);
    refused(&made_up_token(), &servers, &["set", "a", "0"]);
    assert_empty("", &other);
}

#[test]
fn a_command_whose_token_is_accepted_sends_no_probe() {
    for site in [closed(), Site { cluster: builder(1).start().unwrap(), root: made_up_token() }] {
        let [first, second] = [(); 2].map(|()| proxy::Proxy::to(&site.cluster));
        let servers = [first.addresses(), second.addresses()].concat().join(",");
        quorate_as(&site.root, &servers, &["set", "a", "1"]).printed();
        assert_eq!([&first, &second].map(|network| network.requests_with("probe")), [0, 0]);
    }
}

#[test]
#[ignore = "slow: waits for real timeouts"]
fn a_command_keeps_its_connection_if_the_probe_gets_no_answer() {
    let (real, foreign) = (closed(), closed());
    let network = proxy::Proxy::to(&real.cluster);
    network.set(Network::Holding("probe"));
    let addresses = format!("{},{}", servers(&foreign.cluster), network.addresses()[0]);
    quorate_as(&real.root, &addresses, &["set", "a", "1"]).printed();
    assert!(network.is_holding());
}

#[test]
fn a_proxy_without_a_token_uses_a_cluster_without_users_beside_one_that_refuses_it() {
    let (open, foreign) = (builder(1).start().unwrap(), closed());
    for servers in both_orders(&open, &foreign.cluster) {
        let (proxy, _) = start(&servers, "", &[]);
        wait_until_served(&proxy, "SET a 1");
        wait_until_served(&proxy, &format!("AUTH {}", foreign.root));
        wait_until_served(&proxy, "SET a 1");
    }
    assert_empty(&foreign.root, &foreign.cluster);
}

#[test]
#[ignore = "slow: needs an address beyond loopback"]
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
    let replies = proxy.connect().ask(&format!("GET a ; {login} ; SET a 1"));
    assert_eq!(kinds(&replies)[1..], ["-UNAVAILABLE", "-NOAUTH"]);
    assert_eq!(kinds(&lending.connect().ask("SET a 1")), ["-UNAVAILABLE"]);
    assert_eq!(request(&lending_http, "GET /readyz").0, 503);
    assert!(log_in_as_remote(&encrypted, &host, &real.root).starts_with("-UNAVAILABLE"));
    // This could be an ordinary cluster without users, one of whose nodes is gone.
    assert_eq!(proxy.connect().ask("GET a"), "$-1");

    real.cluster.restart(node).unwrap();
    wait_until_served(&proxy, &format!("{login} ; SET a 1"));
    wait_until_served(&lending, "SET a 1");
    assert_empty("", &other);

    other.kill_leader().unwrap();
    wait_for("the readiness", || (request(&idle_http, "GET /readyz").0 == 200).then_some(()));
    wait_until_served(&idle, &format!("{login} ; SET a 1"));
    real.cluster.kill_leader().unwrap();
    assert_eq!(request(&idle_http, "GET /readyz").0, 503);
}

#[test]
#[ignore = "slow: waits for real timeouts"]
fn a_node_with_a_new_disk_does_not_count_as_a_cluster_without_users() {
    let (mut real, other) = (Site::start(3), builder(1).start().unwrap());
    let nodes: Vec<_> = real.cluster.nodes().collect();
    nodes.iter().for_each(|node| real.cluster.kill(*node).unwrap());
    fs::remove_dir_all(real.cluster.directory().join("node-1")).unwrap();
    real.cluster.restart(nodes[0]).unwrap();
    let addresses = format!("{},{}", real.cluster.address(nodes[0]).unwrap(), servers(&other));
    let login = format!("AUTH {}", real.root);
    let [(proxy, _), (lending, _)] = ["", &real.root].map(|token| start(&addresses, token, &[]));
    assert_eq!(kinds(&proxy.connect().ask(&login)), ["-UNAVAILABLE"]);
    assert_eq!(kinds(&lending.connect().ask("SET a 1")), ["-UNAVAILABLE"]);

    nodes[1..].iter().for_each(|node| real.cluster.restart(*node).unwrap());
    wait_until_served(&proxy, &format!("{login} ; SET a 1"));
    wait_until_served(&lending, "SET a 1");
    assert_empty("", &other);
}

#[test]
#[ignore = "slow: waits for real timeouts"]
fn a_token_that_only_a_cluster_without_users_has_accepted_chooses_again_when_that_is_gone() {
    let mut clusters = [(); 2].map(|()| builder(1).start().unwrap());
    let (proxy, _) = start(&both_orders(&clusters[0], &clusters[1])[0], "", &[]);
    let login = format!("AUTH {}", made_up_token());
    let mut open = proxy.connect();
    wait_for("a write", || (open.ask(&format!("{login} ; SET a 1")) == "+OK ; +OK").then_some(()));
    clusters.sort_by_key(|cluster| quorate(&servers(cluster), &["scan"]).printed());
    let [real, mut chosen] = clusters;
    add("", &servers(&real), &["root", "--admin"]);
    chosen.kill_leader().unwrap();
    open.assert_ends();
    wait_for("the verdict", || proxy.connect().ask(&login).starts_with("-WRONGPASS").then_some(()));
}

#[test]
#[ignore = "slow: waits for real timeouts"]
fn logins_leave_a_cluster_with_other_users_when_it_is_gone() {
    let (real, mut other) = (closed(), closed());
    let (proxy, _) = start(&both_orders(&other.cluster, &real.cluster)[0], "", &[]);
    wait_until_served(&proxy, &format!("AUTH {}", other.root));
    other.cluster.kill_leader().unwrap();
    wait_until_served(&proxy, &format!("AUTH {} ; SET a 1", real.root));
}

#[test]
#[ignore = "slow: waits for real timeouts"]
fn a_restored_copy_gets_no_command_and_no_login_during_an_outage() {
    let mut real = Site::start(1);
    let late = format!("AUTH {}", real.administer("users add late --admin"));
    let copy = restore(&backup(&real.cluster), 1);
    let retired = proxy::Proxy::to(&copy);
    retired.set(Network::Cut);
    let addresses = format!("{},{}", servers(&real.cluster), retired.addresses()[0]);
    let [(anonymous, _), (lending, http)] = ["", &real.root].map(|token| start(&addresses, token, &[]));
    [&anonymous, &lending].iter().for_each(|proxy| wait_until_served(proxy, "SET a 1"));
    let node = real.cluster.kill_leader().unwrap();
    retired.set(Network::Whole);
    wait_for("the copy is found", || {
        let reply = lending.connect().ask(&late);
        assert!(reply.starts_with("-UNAVAILABLE"), "{reply}");
        reply.contains("a copy").then_some(())
    });
    assert_eq!(request(&http, "GET /readyz").0, 503);
    assert_eq!(kinds(&anonymous.connect().ask("SET a 2")), ["-UNAVAILABLE"]);

    real.cluster.restart(node).unwrap();
    wait_until_served(&anonymous, "SET a 3");
    wait_until_served(&lending, &format!("SET a 3 ; {late} ; SET a 3"));
    assert_empty(&real.root, &copy);
}

#[test]
#[ignore = "slow: waits for real timeouts"]
fn a_restored_copy_at_a_former_address_of_the_cluster_gets_no_login_during_an_outage() {
    let mut real = Site::start(3);
    let late = format!("AUTH {}", real.administer("users add late --admin"));
    let network = proxy::Proxy::to(&real.cluster);
    let proxies = ["", &real.root].map(|token| start(&network.addresses().join(","), token, &[]).0);
    proxies.iter().for_each(|proxy| wait_until_served(proxy, &format!("AUTH {} ; EXISTS a", real.root)));
    let copy = restore(&backup(&real.cluster), 1);
    let nodes: Vec<_> = real.cluster.nodes().collect();
    nodes.iter().for_each(|node| real.cluster.kill(*node).unwrap());
    network.redirect(&copy);
    for proxy in &proxies {
        wait_for("the copy is found", || {
            let reply = proxy.connect().ask(&late);
            assert!(reply.starts_with("-UNAVAILABLE"), "{reply}");
            reply.contains("a copy").then_some(())
        });
    }

    nodes[1..].iter().for_each(|node| real.cluster.restart(*node).unwrap());
    proxies.iter().for_each(|proxy| wait_until_served(proxy, &format!("{late} ; SET a 1")));
    assert_empty(&real.root, &copy);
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
fn a_cluster_without_users_takes_any_token_if_no_address_may_lead_to_another() {
    let shards = builder(1).start_shards(2).unwrap();
    let alias = servers(&shards[0]).replace("127.0.0.1", "[::ffff:127.0.0.1]");
    let token = made_up_token();
    // The port for replicas refuses clients for good.
    let refusing = shards[0].peer_address(shards[0].leader().unwrap()).unwrap();
    let addresses = [servers(&shards[0]), alias, servers(&shards[1]), refusing].join(",");
    for own_token in ["", &token] {
        let (proxy, _) = start(&addresses, own_token, &[]);
        wait_until_served(&proxy, &format!("SET a 1 ; AUTH {token} ; SET a 1"));
    }
}
