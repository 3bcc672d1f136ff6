//! Tests of metrics and health checks over HTTP, with real nodes.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::time::{Duration, SystemTime};

use crate::support::http::{answer, exchange, get};
use crate::support::{Cluster, PROGRAM, Server, client, command, wait_for};
use quorate_server::tools::certificates::{self, Authority, Validity};
use quorate_tls::Identity;
use rustix::process::Signal;

/// Waits until a page has this status.
fn wait_for_status(address: SocketAddr, path: &str, status: u16) -> String {
    wait_for(&format!("{status} at {path}"), || {
        let (found, body) = get(address, path);
        (found == status).then_some(body)
    })
}

/// Starts a cluster of one that serves HTTP at a free port. Returns that address, too.
fn alone(directory: &Path, more: &[&str]) -> (Server, SocketAddr) {
    let mut command = command(PROGRAM);
    command.args(["--listen", "127.0.0.1:0", "--http", "127.0.0.1:0"]).args(more).current_dir(directory);
    let mut server = Server::start(command, &directory.join("log"));
    let address = wait_for("the address in the log", || {
        server.assert_running();
        let log = server.log();
        let (_, rest) = log.split_once("at http://")?;
        rest.split_once('/')?.0.parse().ok()
    });
    (server, address)
}

#[test]
fn each_page_shows_what_the_first_one_says() {
    let directory = tempfile::tempdir().unwrap();
    let (mut server, address) = alone(directory.path(), &[]);
    smol::block_on(client(server.announced_address()).set("secret", "x")).unwrap();
    let (status, index) = get(address, "/");
    assert_eq!((status, index.lines().count()), (200, 5));
    for (path, status) in [("/livez", 200), ("/readyz", 200), ("/leader", 200), ("/replica", 503)] {
        assert!(index.contains(path));
        assert_eq!(get(address, path).0, status, "{path}");
    }
    let (_, metrics) = get(address, "/metrics?x=1");
    for line in ["quorate_leader 1", "quorate_keys 1", "quorate_writes_total{outcome=\"ok\"} 1"] {
        assert!(metrics.lines().any(|rendered| rendered == line), "{line} in {metrics}");
    }
    for name in ["process_cpu_seconds_total", "process_resident_memory_bytes", "process_start_time_seconds"] {
        let value = metrics.lines().find_map(|line| line.strip_prefix(name)?.trim().parse::<f64>().ok());
        assert!(value.is_some_and(|value| value > 0.0), "{name} in {metrics}");
    }
    assert!(!metrics.contains("secret"));
    server.signal(Signal::TERM);
    assert_eq!(server.wait_end().code(), Some(0), "{}", server.log());
}

#[test]
fn a_request_that_is_not_served_gets_an_answer_and_harms_no_other() {
    let directory = tempfile::tempdir().unwrap();
    let (_server, address) = alone(directory.path(), &[]);
    let long = format!("GET /{} HTTP/1.1\r\n\r\n", "a".repeat(8 << 10));
    let body = format!("POST /metrics HTTP/1.1\r\nContent-Length: 100000\r\n\r\n{}", "a".repeat(100_000));
    for (request, status) in [
        ("GET /nothing HTTP/1.1\r\n\r\n", 404),
        ("DELETE /metrics HTTP/1.1\r\n\r\n", 405),
        (body.as_str(), 405),
        ("hello\r\n\r\n", 400),
        (long.as_str(), 431),
    ] {
        assert_eq!(answer(&exchange(address, request.as_bytes())).0, status);
    }
    assert_eq!(answer(&exchange(address, b"HEAD /livez HTTP/1.1\r\n\r\n")), (200, String::new()));
    let half = TcpStream::connect(address).unwrap();
    (&half).write_all(b"GET /livez HT").unwrap();
    half.shutdown(Shutdown::Write).unwrap();
    assert_eq!((&half).read(&mut [0]).unwrap(), 0, "half a request has no answer");
    assert_eq!(get(address, "/livez").0, 200);
}

#[test]
fn a_node_whose_certificate_is_valid_from_tomorrow_starts_and_warns() {
    let day = Duration::from_secs(24 * 60 * 60);
    let directory = tempfile::tempdir().unwrap();
    let authority = Authority::new("quorate", Validity::days(10)).unwrap();
    let validity = Validity { from: SystemTime::now() + day, days: 10 };
    let files = authority.issue(&Identity::Node(1), validity).unwrap();
    certificates::save(&files, &directory.path().join("tls")).unwrap();
    let (server, address) = alone(directory.path(), &["--tls", "tls"]);
    server.wait_logged("certificate.pem is not valid yet");
    wait_for_status(address, "/metrics", 200);
    assert_eq!(get(address, "/readyz").0, 503, "no client accepts this certificate");
    let expiry = (validity.from + 10 * day).duration_since(SystemTime::UNIX_EPOCH).unwrap().as_secs();
    let (_, metrics) = get(address, "/metrics");
    let line = format!("quorate_certificate_expiry_timestamp_seconds {expiry}");
    assert!(metrics.lines().any(|rendered| rendered == line), "{line} in {metrics}");
}

#[test]
fn a_node_lives_although_its_cluster_has_no_quorum() {
    let mut cluster = Cluster::start(0);
    let http = |node: u8| SocketAddr::new(cluster.addresses.client(node).ip(), 7600 + u16::from(node));
    let addresses = [1, 2, 3].map(http);
    for node in 1..=3 {
        let mut command = command(PROGRAM);
        command.args(cluster.arguments(node));
        command.args(["--http", &addresses[usize::from(node) - 1].to_string()]);
        let log = cluster.directory.path().join(format!("node-{node}.log"));
        cluster.servers.push(Server::start(command, &log));
    }
    cluster.wait_ready();
    let [first, second, _] = addresses;
    wait_for_status(first, "/leader", 200);
    wait_for_status(second, "/replica", 200);
    wait_for_status(second, "/readyz", 200);
    assert_eq!(get(second, "/leader"), (503, "node 1 leads\n".into()));
    assert_eq!(get(first, "/replica"), (503, "this node leads\n".into()));
    cluster.servers.truncate(2);
    cluster.servers.remove(0);
    let reasons = wait_for_status(second, "/readyz", 503);
    assert!(reasons.contains(" s behind its leader"), "{reasons}");
    assert_eq!(get(second, "/livez").0, 200);
}

#[test]
fn a_node_that_the_others_refuse_says_why_and_they_stay_ready() {
    let mut cluster = Cluster::start(0);
    let http = [1, 2, 3]
        .map(|node: u8| SocketAddr::new(cluster.addresses.client(node).ip(), 7600 + u16::from(node)));
    let start = |cluster: &Cluster, node: u8, more: &[&str]| {
        let mut command = command(PROGRAM);
        command.args(cluster.arguments(node)).args(more);
        command.args(["--http", &http[usize::from(node) - 1].to_string()]);
        Server::start(command, &cluster.directory.path().join(format!("node-{node}.log")))
    };
    cluster.servers = (1..=3).map(|node| start(&cluster, node, &[])).collect();
    cluster.wait_ready();
    cluster.servers.pop();
    std::fs::remove_dir_all(cluster.directory.path().join("node-3")).unwrap();
    let _other = start(&cluster, 3, &["--durability", "os"]);
    wait_for("the port", || std::net::TcpStream::connect(http[2]).ok());
    let has = |node: usize, path, words| get(http[node - 1], path).1.contains(words).then_some(());
    wait_for("the cause", || has(3, "/readyz", "durability is"));
    wait_for("the metric", || {
        has(2, "/metrics", "quorate_linked{node=\"1\"} 1\nquorate_linked{node=\"3\"} 0")
    });
    assert!(has(3, "/readyz", "start all nodes\n").is_none());
    wait_for_status(http[0], "/readyz", 200);
    wait_for_status(http[1], "/readyz", 200);
}

#[test]
fn a_node_that_refuses_large_values_for_lack_of_memory_says_so_in_its_metrics_and_its_log() {
    let directory = tempfile::tempdir().unwrap();
    let (mut server, address) = alone(directory.path(), &["--memory-mib", "1"]);
    let client = client(server.announced_address());
    let refused = (0..).find_map(|key| smol::block_on(client.set(format!("{key}"), vec![0; 100_000])).err());
    assert!(refused.unwrap().to_string().contains("the memory is at its limit"));
    assert!(get(address, "/metrics").1.contains("quorate_obstacle{kind=\"memory-full\"} 1"));
    server.wait_logged("writes are refused, because the memory is at its limit");
}

#[test]
fn a_taken_address_ends_the_start_with_code_2_and_is_named() {
    let directory = tempfile::tempdir().unwrap();
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap().to_string();
    let mut command = command(PROGRAM);
    command.args(["--listen", "127.0.0.1:0", "--http", &address]).current_dir(directory.path());
    let mut server = Server::start(command, &directory.path().join("log"));
    assert_eq!(server.wait_end().code(), Some(2));
    assert!(server.log().contains(&format!("cannot listen on {address}")), "{}", server.log());
}

#[test]
fn a_slow_request_is_logged_with_where_its_time_went() {
    let directory = tempfile::tempdir().unwrap();
    // A millisecond is the shortest time that counts as slow. Some write takes that long, on any disk.
    let (mut server, _) = alone(directory.path(), &["--slow-ms", "1"]);
    let client = client(server.announced_address());
    let value = vec![7; 1 << 20];
    let line = wait_for("a slow write", || {
        smol::block_on(client.set("key", value.clone())).unwrap();
        server.log().lines().find(|line| line.contains("slow write: ")).map(str::to_owned)
    });
    let words = ["answered after ", "on this node's disk: after ", "committed: after ", "outcome=\"ok\""];
    assert!(words.iter().all(|word| line.contains(word)), "{line}");
}
