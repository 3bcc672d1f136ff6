//! Logins while users, tokens and nodes change.

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::iter;
use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::process::{Command, Stdio};

use quorate_client::Client;
use quorate_server::testing::TestCluster;
use quorate_server::tools::certificates::{Authority, Validity, save};
use quorate_tls::Identity;
use socket2::{Domain, Socket, Type};

use super::process::{metric, request, with_http};
use super::tls::{Encrypted, Host};
use super::{Proxy, Raw, kinds};
use crate::command_line_shards::waits;
use crate::programs::users::{add, quorate_as};
use crate::programs::{PATIENCE, Program, quorate, servers, wait_for};
use crate::proxy;
use crate::shards::builder;

/// A cluster with an administrator. Clients without a token still have all permissions.
pub(super) struct Site {
    pub(super) cluster: TestCluster,
    pub(super) root: String,
}

impl Site {
    pub(super) fn start(replicas: u8) -> Self {
        let cluster = builder(replicas).start().unwrap();
        add("", &servers(&cluster), &["anonymous", "--admin"]);
        Self { root: add("", &servers(&cluster), &["root", "--admin"]), cluster }
    }

    pub(super) fn administer(&self, line: &str) -> String {
        let words: Vec<_> = line.split(' ').collect();
        quorate_as(&self.root, &servers(&self.cluster), &words).printed().trim().into()
    }
}

/// Connects from an address of this machine that is no loopback address, so the proxy does not trust the client.
fn connect_as_remote(proxy: &Proxy, host: &Host) -> BufReader<Encrypted> {
    let addresses = String::from_utf8(Command::new("hostname").arg("-I").output().unwrap().stdout).unwrap();
    let own = addresses.split(' ').find_map(|ip| format!("{ip}:0").parse::<SocketAddr>().ok());
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    socket.bind(&own.expect("the machine has an IPv4 address").into()).unwrap();
    socket.connect(&proxy.address.parse::<SocketAddr>().unwrap().into()).unwrap();
    BufReader::new(host.encrypt(socket.into()).unwrap())
}

pub(super) fn log_in_as_remote(proxy: &Proxy, host: &Host, token: &str) -> String {
    ask(&mut connect_as_remote(proxy, host), &format!("AUTH {}", token.trim()))
}

/// The command for a proxy that clients on other machines can log in to.
fn with_logins(servers: &str, host: &Host) -> Command {
    quorate(servers, &[&["redis", "--listen", "127.0.0.1:0"][..], &host.options()].concat())
}

fn ask(client: &mut BufReader<Encrypted>, command: &str) -> String {
    write!(client.get_mut(), "{command}\r\n").unwrap();
    client.lines().next().unwrap().unwrap()
}

#[test]
#[ignore = "slow: needs an address beyond loopback"]
fn a_proxy_beside_a_cluster_without_users_opens_it_to_other_machines_only_if_it_trusts_the_network() {
    let (cluster, host) = (builder(1).start().unwrap(), Host::new());
    let proxy = Proxy::start(&cluster, &host.options());
    assert!(ask(&mut connect_as_remote(&proxy, &host), "SET a 1").starts_with("-NOAUTH"));
    assert!(log_in_as_remote(&proxy, &host, &"x".repeat(43)).contains("has no users"));
    let trusting = Proxy::start(&cluster, &[&host.options()[..], &["--trust-network"]].concat());
    assert_eq!(ask(&mut connect_as_remote(&trusting, &host), "SET a 1"), "+OK");
}

#[test]
#[ignore = "slow: waits for real timeouts"]
fn no_other_machine_has_access_while_the_cluster_has_lost_its_users() {
    let (site, host) = (Site::start(1), Host::new());
    site.administer("users remove anonymous");
    let proxy = Proxy::start(&site.cluster, &host.options());
    let log_in = |token: &str| ask(&mut connect_as_remote(&proxy, &host), &format!("AUTH {token}"));
    let mut open = connect_as_remote(&proxy, &host);
    assert_eq!(ask(&mut open, &format!("AUTH {}", site.root)), "+OK");
    site.administer("users remove root --open-cluster");
    assert_eq!(open.read(&mut [0]).unwrap(), 0, "the connection ends");
    assert!(log_in(&site.root).contains("has no users"));

    // New logins notice both changes at once.
    let site = Site { root: add("", &servers(&site.cluster), &["root", "--admin"]), ..site };
    site.administer("users remove anonymous");
    assert_eq!(log_in(&site.root), "+OK");
    site.administer("users remove root --open-cluster");
    assert!(log_in(&"x".repeat(43)).contains("has no users"));
}

#[test]
#[ignore = "slow: waits for real timeouts"]
fn the_proxy_takes_a_new_token_from_its_file_only_if_the_cluster_accepts_it() {
    let (site, file) = (Site::start(1), tempfile::NamedTempFile::new().unwrap());
    fs::write(&file, site.administer("users add app --read a --write a")).unwrap();
    let mut command = quorate(&servers(&site.cluster), &["redis", "--listen", "127.0.0.1:0"]);
    command.arg("--token-file").arg(file.path()).stderr(Stdio::piped());
    let (mut proxy, http) = with_http(command);
    let mut raw = proxy.connect();
    let script = format!("EVALSHA {} 0", &raw.ask("SCRIPT LOAD 'return 7'")[1..]);
    for wrong in [String::new(), format!("app.{}", "x".repeat(43))] {
        fs::write(&file, wrong).unwrap();
        assert!(!proxy.wait_logged("stays in use").contains("xxx"));
        assert_eq!(raw.ask("SET a 0"), "+OK");
    }
    fs::write(&file, site.administer("users new-token app")).unwrap();
    proxy.wait_logged("commands use the new token");
    site.administer("users new-token app --drop-old");
    assert_eq!(raw.ask(&format!("INCR a ; {script}")), ":1 ; :7");

    let late = site.administer("users new-token app");
    site.administer("users new-token app --drop-old");
    assert_eq!(request(&http, "GET /readyz").0, 503);
    proxy.wait_logged("the cluster refuses the token");
    fs::write(&file, late).unwrap();
    proxy.wait_logged("the proxy is ready");
    assert_eq!((request(&http, "GET /readyz").0, &*raw.ask("INCR a")), (200, ":2"));
}

#[test]
fn a_removed_node_that_lacks_a_new_user_has_no_say() {
    let site = Site::start(3);
    site.administer("members remove 1");
    let removed = Client::builder().servers(&site.cluster.addresses()[..1]).discover(false);
    let removed = removed.deadline(PATIENCE).connect().unwrap();
    wait_for("the removed node knows no leader", || {
        smol::block_on(removed.status(false)).unwrap().view().leader.is_none().then_some(())
    });
    let app = site.administer("users add app --write a");
    let proxy = Proxy::start(&site.cluster, &[]);
    assert_eq!(proxy.connect().ask(&format!("AUTH {app} ; SET a 1")), "+OK ; +OK");
    let client = Client::builder().servers(site.cluster.addresses()).token(app).deadline(PATIENCE);
    smol::block_on(client.connect().unwrap().status(false)).unwrap();
}

#[test]
#[ignore = "slow: waits for real timeouts"]
fn the_idle_connection_of_a_removed_user_ends() {
    let site = Site::start(1);
    let app = site.administer("users add app");
    let proxy = Proxy::start(&site.cluster, &[]);
    let mut raw = proxy.connect();
    assert_eq!(raw.ask(&format!("AUTH {app} ; EVAL 'return 1' 0")), "+OK ; :1");
    site.administer("users remove app");
    raw.assert_ends();
}

#[test]
fn a_revoked_token_ends_its_connections_without_a_reply_and_no_others() {
    let site = Site::start(1);
    let old = site.administer("users add app --read a --write a");
    let new = site.administer("users new-token app");
    let proxy = Proxy::start(&site.cluster, &[]);
    let [mut busy, mut idle, mut renewed] = [&old, &old, &new].map(|token| {
        let mut raw = proxy.connect();
        assert_eq!(raw.ask(&format!("AUTH {token} ; SET a 1")), "+OK ; +OK");
        raw
    });
    site.administer("users new-token app --drop-old");
    busy.send("INCR a\r\nGET a\r\nMULTI\r\nINCR a\r\nEXEC\r\n");
    busy.assert_ends();
    // This is more than the sockets hold. A reset would make Node drop the replies that it has not read.
    busy.send("INCR a\r\n".repeat(2 << 20));
    idle.assert_ends();
    assert_eq!(kinds(&proxy.connect().ask(&format!("AUTH {old}"))), ["-WRONGPASS"]);
    assert_eq!(renewed.ask("INCR a"), ":2");
}

#[test]
#[ignore = "slow: waits for real timeouts"]
fn an_outage_makes_the_proxy_unready_and_logs_no_user_out() {
    let (mut site, host) = (Site::start(3), Host::new());
    site.administer("users remove anonymous");
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
    command.args(["--servers", &servers(&site.cluster), "redis", "--listen", "127.0.0.1:0"]);
    command.args(host.options()).stderr(Stdio::piped());
    let (mut proxy, http) = with_http(command);
    let (mut open, login) = (connect_as_remote(&proxy, &host), format!("AUTH {}", site.root));
    wait_for("the login", || (ask(&mut open, &login) == "+OK").then_some(()));
    let killed = [(); 2].map(|()| site.cluster.kill_leader().unwrap());
    proxy.wait_logged("commands fail until a leader answers");
    assert_eq!(request(&http, "GET /readyz").0, 503);
    assert_eq!(ask(&mut connect_as_remote(&proxy, &host), &login), "+OK");
    site.cluster.restart(killed[1]).unwrap();
    proxy.wait_logged("the proxy is ready");
    wait_for("a write", || (ask(&mut open, "SET a 1") == "+OK").then_some(()));
}

/// Starts a node with TLS. The directory also has a certificate for the client `web`.
fn with_certificates(path: &Path) -> TestCluster {
    let authority = Authority::new("test", Validity::days(30)).unwrap();
    for (name, identity) in [("node-1", Identity::Node(1)), ("web", Identity::Client("web".into()))] {
        save(&authority.issue(&identity, Validity::days(30)).unwrap(), &path.join(name)).unwrap();
    }
    builder(1).tls(path).start().unwrap()
}

fn as_web(path: &Path, cluster: &TestCluster, token: &str, line: &str) -> Command {
    let mut command = quorate_as(token, &servers(cluster), &line.split(' ').collect::<Vec<_>>());
    command.arg("--tls").arg(path.join("web"));
    command
}

#[test]
fn a_proxy_is_unready_while_the_user_of_its_certificate_is_removed() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = with_certificates(directory.path());
    let command = |token: &str, line: &str| as_web(directory.path(), &cluster, token, line);
    command("", "users add anonymous --admin").printed();
    let root = command("", "users add root --admin").printed();
    // These three are meant for logins. The first two have been accepted, but only as `anonymous`.
    let host = Host::new();
    let mut with_certificate = command("", "redis --listen 127.0.0.1:0");
    with_certificate.args(host.options());
    let (_unused, unused_http) = with_http(with_certificate);
    let (early, early_http) = with_http(command("", "redis --listen 127.0.0.1:0"));
    assert_eq!(early.connect().ask(&format!("AUTH {}", root.trim())), "+OK");
    command(&root, "users remove anonymous").printed();
    let (_late, late_http) = with_http(command("", "redis --listen 127.0.0.1:0"));
    for http in [&unused_http, &early_http, &late_http, &early_http] {
        assert_eq!(request(http, "GET /readyz").0, 200);
    }

    command(&root, "users add web --no-token").printed();
    let (_proxy, http) = with_http(command("", "redis --listen 127.0.0.1:0"));
    command(&root, "users remove web").printed();
    let (status, reason) = request(&http, "GET /readyz");
    assert!(status == 503 && reason.contains("client certificate"), "{reason}");
    command(&root, "users add web --no-token").printed();
    assert_eq!(request(&http, "GET /readyz").0, 200);
}

#[test]
fn a_forbidden_command_logs_no_connection_out_if_the_certificate_of_the_proxy_names_no_user() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = with_certificates(directory.path());
    let command = |token: &str, line: &str| as_web(directory.path(), &cluster, token, line);
    let root = command("", "users add root --admin").printed();
    command(&root, "users add anonymous --read k").printed();
    let proxy = Proxy::of(command("", "redis --listen 127.0.0.1:0"));
    let mut raw = proxy.connect();
    assert!(raw.ask("GET other").starts_with("-NOAUTH"));
    assert_eq!(raw.ask("GET k"), "$-1");
}

#[test]
#[ignore = "slow: waits for real timeouts"]
fn a_token_that_was_revoked_while_it_had_no_connection_does_not_log_in_during_an_outage() {
    let mut site = Site::start(1);
    let [idle, first, second] =
        ["idle", "first", "second"].map(|name| site.administer(&format!("users add {name}")));
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
    command.args(["--servers", &servers(&site.cluster), "redis", "--listen", "127.0.0.1:0"]);
    let proxy = Proxy::of(command);
    let log_in = |token: &str| {
        let mut raw = proxy.connect();
        wait_for("the login", || (raw.ask(&format!("AUTH {token}")) == "+OK").then_some(()));
        raw
    };
    log_in(&idle);
    site.administer("users remove idle");
    // The second logout shows that a whole round of checks has passed.
    for (name, token) in [("first", first), ("second", second)] {
        let mut raw = log_in(&token);
        site.administer(&format!("users remove {name}"));
        raw.assert_ends();
    }
    site.cluster.kill_leader().unwrap();
    assert!(proxy.connect().ask(&format!("AUTH {idle}")).starts_with("-UNAVAILABLE"));
}

#[test]
#[ignore = "slow: waits for real timeouts"]
fn a_shard_that_has_missed_the_first_user_admits_no_other_machine_and_logs_no_user_out() {
    let (mut shards, host) = (builder(1).start_shards(2).unwrap(), Host::new());
    let node = shards[1].kill_leader().unwrap();
    let root = waits("", &servers(&shards[0]), "users add root --admin", 5, &[]);
    let proxy = Proxy::start(&shards[0], &host.options());
    let mut open = connect_as_remote(&proxy, &host);
    assert_eq!(ask(&mut open, &format!("AUTH {}", root.trim())), "+OK");
    shards[1].restart(node).unwrap();
    shards[0].pause(node).unwrap();
    let made_up = format!("AUTH {}", "x".repeat(43));
    assert!(ask(&mut connect_as_remote(&proxy, &host), &made_up).contains("has no users"));
    assert_eq!(ask(&mut open, "PING"), "+PONG");
    shards[0].resume(node).unwrap();
}

#[test]
#[ignore = "slow: waits for real timeouts"]
fn a_shard_that_has_missed_a_user_does_not_refuse_its_known_token_while_the_lowest_shard_stalls() {
    let mut shards = builder(1).start_shards(2).unwrap();
    let root = add("", &servers(&shards[0]), &["root", "--admin"]);
    let node = shards[1].kill_leader().unwrap();
    let login = format!("AUTH {}", waits(&root, &servers(&shards[0]), "users add app", 5, &[]).trim());
    let proxy = Proxy::start(&shards[0], &[]);
    let mut raw = proxy.connect();
    assert_eq!(raw.ask(&login), "+OK");
    shards[1].restart(node).unwrap();
    assert!(raw.ask("GET a").starts_with("-NOAUTH the token"));
    shards[0].pause(node).unwrap();
    assert_eq!(raw.ask(&format!("PING ; {login}")), "+PONG ; +OK");
    shards[0].resume(node).unwrap();
}

#[test]
#[ignore = "slow: needs an address beyond loopback"]
fn a_known_token_logs_in_without_a_request_to_the_cluster() {
    const LOGINS: usize = 200;
    let (site, host) = (Site::start(1), Host::new());
    let network = proxy::Proxy::to(&site.cluster);
    let proxy = Proxy::of(with_logins(&network.addresses().join(","), &host));
    let login = format!("AUTH {}", site.root);
    let mut client = connect_as_remote(&proxy, &host);
    for _ in 0..LOGINS {
        assert_eq!(ask(&mut client, &login), "+OK");
    }
    // The first login and the checks in the background read this key.
    let checks = network.requests_with("\0quorate\0");
    assert!((1..LOGINS / 2).contains(&checks), "{checks}");
}

#[test]
#[ignore = "slow: needs an address beyond loopback"]
fn new_tokens_log_in_after_the_only_named_node_has_died() {
    let (mut site, host) = (Site::start(3), Host::new());
    let app = site.administer("users add app");
    site.administer("users remove anonymous");
    let leader = site.cluster.leader().unwrap();
    let follower = site.cluster.nodes().find(|node| *node != leader).unwrap();
    let proxy = Proxy::of(with_logins(&site.cluster.address(follower).unwrap(), &host));
    site.cluster.kill(follower).unwrap();
    // The first login begins with what the proxy's refused client knows, and the second with the first's knowledge.
    for token in [&site.root, &app] {
        assert_eq!(log_in_as_remote(&proxy, &host, token), "+OK");
    }
}

#[test]
#[ignore = "slow: waits for real timeouts"]
fn logins_do_not_dial_a_silent_address_again() {
    let (site, host) = (Site::start(1), Host::new());
    let tokens = ["a", "b", "c", "d"].map(|name| site.administer(&format!("users add {name}")));
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    silent.set_nonblocking(true).unwrap();
    let servers = format!("{},{}", silent.local_addr().unwrap(), servers(&site.cluster));
    let proxy = Proxy::of(with_logins(&servers, &host));
    for token in &tokens {
        assert_eq!(log_in_as_remote(&proxy, &host, token), "+OK");
    }
    let hellos = iter::from_fn(|| silent.accept().ok()).map(|(mut socket, _)| {
        let mut hello = vec![0; 1024];
        let bytes = socket.read(&mut hello).unwrap();
        String::from_utf8_lossy(&hello[..bytes]).into_owned()
    });
    for hello in hellos {
        assert!(!tokens.iter().any(|token| hello.contains(token)) && !hello.contains("probe"), "{hello}");
    }
}

#[test]
#[ignore = "slow: runs many real commands"]
fn a_new_shard_among_the_addresses_neither_refuses_a_user_nor_admits_a_stranger() {
    let (site, host) = (Site::start(1), Host::new());
    let app = site.administer("users add app");
    site.administer("users remove anonymous");
    let mut new = builder(1).shard(2).start().unwrap();
    let node = new.kill_leader().unwrap();
    let servers = format!("{},{}", servers(&site.cluster), servers(&new));
    let early = Proxy::of(with_logins(&servers, &host));
    let mut open = connect_as_remote(&early, &host);
    assert_eq!(ask(&mut open, &format!("AUTH {}", site.root)), "+OK");
    new.restart(node).unwrap();
    new.leader().unwrap();
    let (late, http) = with_http(with_logins(&servers, &host));
    assert_eq!(request(&http, "GET /readyz").0, 200);
    for proxy in [&early, &late] {
        assert!(log_in_as_remote(proxy, &host, &"x".repeat(43)).starts_with("-WRONGPASS"));
        assert_eq!(log_in_as_remote(proxy, &host, &app), "+OK");
    }
    assert_eq!(ask(&mut open, "SET a 1"), "+OK");
}

#[test]
fn a_shard_that_waits_to_be_added_admits_nobody() {
    let new = builder(1).shard(2).start().unwrap();
    let reply = Proxy::start(&new, &[]).connect().ask(&format!("AUTH {}", "x".repeat(43)));
    assert!(reply.starts_with("-UNAVAILABLE") && reply.contains("shards add"), "{reply}");
}

#[test]
#[ignore = "slow: runs many real commands"]
fn a_removed_shard_has_no_say_about_later_changes_of_the_users() {
    let shards = builder(1).start_shards(2).unwrap();
    let root = add("", &servers(&shards[1]), &["root", "--admin"]);
    let administer = |line: &str| {
        quorate_as(&root, &servers(&shards[1]), &line.split(' ').collect::<Vec<_>>())
            .printed()
            .trim()
            .to_owned()
    };
    let old = administer("users add old");
    let both = format!("{},{}", servers(&shards[0]), servers(&shards[1]));
    let proxies = [(); 2].map(|()| Proxy::of(quorate(&both, &["redis", "--listen", "127.0.0.1:0"])));
    administer("shards remove 1");
    administer("users remove old");
    let new = administer("users add new");
    for (proxy, order) in proxies.iter().zip([[&old, &new], [&new, &old]]) {
        for token in order {
            let expected = if *token == old { "-WRONGPASS" } else { "+OK" };
            assert_eq!(kinds(&proxy.connect().ask(&format!("AUTH {token}"))), [expected]);
        }
    }
}

#[test]
#[ignore = "slow: waits for real timeouts"]
fn readiness_waits_longer_than_a_short_timeout() {
    let mut cluster = builder(1).start().unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
    command.args(["--servers", &servers(&cluster), "--timeout", "50ms", "redis", "--listen", "127.0.0.1:0"]);
    let (proxy, http) = with_http(command);
    let node = cluster.leader().unwrap();
    cluster.pause(node).unwrap();
    let mut probe = Raw::connect(&http);
    probe.send("GET /readyz HTTP/1.1\r\n\r\n");
    for _ in 0..2 {
        assert!(proxy.connect().ask("GET a").starts_with("-UNAVAILABLE"));
    }
    cluster.resume(node).unwrap();
    assert_eq!(probe.reply(), "HTTP/1.1 200 OK");
}

#[test]
fn each_refused_login_is_counted() {
    let cluster = builder(1).start().unwrap();
    let (proxy, http) = with_http(quorate(&servers(&cluster), &["redis", "--listen", "127.0.0.1:0"]));
    let replies = proxy.connect().ask(&format!("AUTH short ; AUTH app short ; AUTH {}", "x".repeat(43)));
    assert_eq!(kinds(&replies), ["-WRONGPASS", "-WRONGPASS", "+OK"]);
    assert_eq!(metric(&http, "failed_logins_total"), 2);
}

#[test]
fn a_login_without_a_verdict_leaves_the_earlier_login_of_its_connection() {
    let mut cluster = builder(1).start().unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
    command.args(["--servers", &servers(&cluster), "--timeout", "200ms", "redis", "--listen", "127.0.0.1:0"]);
    let (proxy, secret) = (Proxy::of(command), "x".repeat(43));
    let mut raw = proxy.connect();
    wait_for("the login", || (raw.ask(&format!("AUTH first {secret}")) == "+OK").then_some(()));
    let node = cluster.leader().unwrap();
    cluster.pause(node).unwrap();
    assert_eq!(kinds(&raw.ask(&format!("AUTH second {secret} ; PING"))), ["-UNAVAILABLE", "+PONG"]);
    cluster.resume(node).unwrap();
}
