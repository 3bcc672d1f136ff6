//! The proxy as a process: how it starts and stops, how many clients it takes, and what it tells Prometheus.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Read};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::process::{Command, Stdio};
use std::time::Instant;

use quorate_server::testing::TestCluster;
use rustix::process::{Pid, Signal, kill_process};
use socket2::{Domain, Socket, Type};

use super::tls::Host;
use super::{Proxy, Raw, cuts_since, small};
use crate::programs::{Program, quorate, servers, wait_for};

/// A proxy for a node that never answers, which does not wait long for it.
fn without_node(node: &TcpListener, options: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
    command.args(["--timeout", "50ms", "--servers", &address(node), "redis"]).args(options);
    command.env("QUORATE_REDIS_LISTEN", "127.0.0.1:0").stderr(Stdio::piped());
    command
}

fn socket() -> TcpListener {
    TcpListener::bind("127.0.0.1:0").unwrap()
}

fn address(socket: &TcpListener) -> String {
    socket.local_addr().unwrap().to_string()
}

/// Starts a proxy that serves HTTP, and returns it with that address.
pub(super) fn with_http(mut command: Command) -> (Proxy, String) {
    let mut process = command.args(["--http", "127.0.0.1:0"]).stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(process.stdout.take().unwrap()).lines();
    let mut next = || lines.next().unwrap().unwrap().rsplit(' ').next().unwrap().to_owned();
    (Proxy { process, address: next() }, next())
}

/// Starts a proxy with metrics, whose log is kept.
pub(super) fn observed(cluster: &TestCluster, options: &[&str]) -> (Proxy, String) {
    let mut command = quorate(&servers(cluster), &["redis", "--listen", "127.0.0.1:0"]);
    command.args(options).stderr(Stdio::piped());
    with_http(command)
}

/// Runs `send` while the proxy stands still, so that it finds everything at once.
fn at_once(proxy: &Proxy, send: impl FnOnce()) {
    kill_process(Pid::from_child(&proxy.process), Signal::STOP).unwrap();
    send();
    kill_process(Pid::from_child(&proxy.process), Signal::CONT).unwrap();
}

/// Returns the status of the answer, and its body.
pub(super) fn request(http: &str, line: &str) -> (u16, String) {
    let (mut connection, mut answer) = (Raw::connect(http), String::new());
    connection.send(format!("{line} HTTP/1.1\r\nHost: face\r\n\r\n"));
    connection.0.read_to_string(&mut answer).unwrap();
    (answer[9..12].parse().unwrap(), answer.split_once("\r\n\r\n").unwrap().1.into())
}

pub(super) fn metric(http: &str, name: &str) -> u64 {
    let (page, start) = (request(http, "GET /metrics").1, format!("quorate_redis_{name} "));
    page.lines().find_map(|line| line.strip_prefix(&start)).unwrap().parse().unwrap()
}

/// Sends a signal, and returns the exit code and what the proxy has said.
fn stop(proxy: &mut Proxy, signal: Signal) -> (Option<i32>, String) {
    kill_process(Pid::from_child(&proxy.process), signal).unwrap();
    let said = proxy.process.stderr.take().map(|errors| io::read_to_string(errors).unwrap());
    (proxy.process.wait().unwrap().code(), said.unwrap_or_default())
}

#[test]
fn a_signal_closes_the_connections_and_ends_the_proxy_with_code_0() {
    for signal in [Signal::TERM, Signal::INT] {
        let (_cluster, mut proxy) = small(&[]);
        let mut client = proxy.connect();
        assert_eq!(client.ask("INCR a"), ":1");
        assert_eq!(stop(&mut proxy, signal).0, Some(0));
        assert_eq!(client.reply(), "");
    }
}

#[test]
fn commands_that_wait_in_the_socket_at_a_signal_are_answered() {
    let (mut cluster, proxy) = small(&[]);
    let mut busy = proxy.connect();
    let mut idle = proxy.connect();
    let node = cluster.leader().unwrap();
    assert_eq!([idle.ask("INCR a"), busy.ask("INCR a")], [":1", ":2"]);
    cluster.pause(node).unwrap();
    // The first reply leaves when the proxy begins to wait for the second, and reads no further.
    busy.send("CLIENT GETNAME\r\nINCR a\r\n");
    assert_eq!(busy.reply(), "$-1");
    busy.send("INCR a\r\n");
    kill_process(Pid::from_child(&proxy.process), Signal::TERM).unwrap();
    assert_eq!(idle.reply(), "");
    cluster.resume(node).unwrap();
    assert_eq!([(); 3].map(|()| busy.reply()), [":3", ":4", ""]);
}

#[test]
#[ignore = "slow: waits until the proxy gives up"]
fn a_stop_does_not_wait_for_the_timeout_of_a_command() {
    let (mut cluster, mut proxy) = small(&["--timeout", "1h"]);
    let mut client = proxy.connect();
    assert_eq!(client.ask("INCR a"), ":1");
    cluster.pause(cluster.leader().unwrap()).unwrap();
    client.send("CLIENT GETNAME\r\nINCR a\r\n");
    assert_eq!(client.reply(), "$-1");
    kill_process(Pid::from_child(&proxy.process), Signal::TERM).unwrap();
    assert_eq!(client.reply(), "");
    assert_eq!(proxy.process.wait().unwrap().code(), Some(0));
}

#[test]
fn a_port_that_is_in_use_is_named_with_its_option() {
    let (node, taken) = (socket(), socket());
    for option in ["--listen", "--http"] {
        let output = without_node(&node, &[option, &address(&taken)]).ended();
        let said = String::from_utf8(output.stderr).unwrap();
        assert_eq!(output.status.code(), Some(1), "{said}");
        assert!(
            said.contains(&address(&taken)) && said.contains(&format!("or give {option} another")),
            "{said}"
        );
    }
}

#[test]
fn a_proxy_without_a_node_warns_and_is_alive_but_not_ready() {
    let node = socket();
    let (mut proxy, http) = with_http(without_node(&node, &[]));
    assert!(proxy.connect().ask("GET a").starts_with("-UNAVAILABLE"));
    assert_eq!(metric(&http, "unavailable_total"), 1);
    assert_eq!([request(&http, "GET /livez").0, request(&http, "GET /readyz").0], [200, 503]);
    let (code, said) = stop(&mut proxy, Signal::TERM);
    assert!(code == Some(0) && said.contains("commands fail until a leader answers"), "{said}");
}

#[test]
fn a_transaction_counts_as_held_memory_until_it_is_answered() {
    let mut cluster = crate::shards::builder(1).start().unwrap();
    let (proxy, http) = with_http(quorate(&servers(&cluster), &["redis", "--listen", "127.0.0.1:0"]));
    let (mut raw, node) = (proxy.connect(), cluster.leader().unwrap());
    assert_eq!([raw.ask("MULTI"), raw.call(&["SET", "a", &"v".repeat(500_000)])], ["+OK", "+QUEUED"]);
    cluster.pause(node).unwrap();
    raw.send("EXEC\r\n");
    wait_for("the proxy has taken it", || (metric(&http, "commands_total") == 3).then_some(()));
    assert!(metric(&http, "held_bytes") > 500_000);
    cluster.resume(node).unwrap();
    assert_eq!(raw.reply(), "*[+OK]");
    assert_eq!(metric(&http, "held_bytes"), 0);
}

#[test]
fn a_proxy_says_so_if_the_cluster_refuses_its_token() {
    let cluster = crate::shards::builder(1).start().unwrap();
    let run = |arguments: &[&str]| quorate(&servers(&cluster), arguments);
    let root = run(&["users", "add", "root", "--admin"]).printed();
    for (token, is_refused) in [(root.trim(), false), (&format!("root.{}", "A".repeat(43)), true)] {
        let mut command = run(&["redis", "--listen", "127.0.0.1:0"]);
        command.env("QUORATE_REDIS_TOKEN", token).stderr(Stdio::piped());
        let said = stop(&mut Proxy::of(command), Signal::TERM).1;
        assert_eq!(said.contains("the cluster refuses the token"), is_refused, "{said}");
    }
}

#[test]
fn output_that_cannot_be_written_does_no_harm() {
    // This keeps the port from other tests, but not from a proxy that names it.
    let reserved = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    reserved.set_reuse_address(true).unwrap();
    reserved.bind(&SocketAddr::from(([127, 0, 0, 1], 0)).into()).unwrap();
    let (node, place) = (socket(), reserved.local_addr().unwrap().as_socket().unwrap().to_string());
    let full = File::options().write(true).open("/dev/full").unwrap();
    for output in [Stdio::from(full), io::pipe().unwrap().1.into()] {
        let mut command = without_node(&node, &["--listen", &place]);
        let process = command.stdout(output).stderr(io::pipe().unwrap().1).spawn().unwrap();
        let mut proxy = Proxy { process, address: place.clone() };
        wait_for("the proxy listens", || TcpStream::connect(&proxy.address).ok());
        assert_eq!(proxy.connect().ask("PING"), "+PONG");
        assert_eq!(stop(&mut proxy, Signal::TERM).0, Some(0));
    }
}

#[test]
fn a_client_beyond_the_limit_gets_the_error_of_redis_until_another_has_left() {
    let node = socket();
    let mut command = Command::new("sh");
    command.args(["-c", r#"ulimit -Sn 64 && ulimit -Hn 128 && exec "$@""#, "sh"]);
    let plain = without_node(&node, &["--listen", "127.0.0.1:0"]);
    command.arg(plain.get_program()).args(plain.get_args()).stderr(Stdio::piped());
    let (mut proxy, http) = with_http(command);
    let mut clients: Vec<_> = (0..96).map(|_| proxy.connect()).collect();
    clients.iter_mut().for_each(|client| assert_eq!(client.ask("PING"), "+PONG"));
    assert_eq!(proxy.connect().reply(), "-ERR max number of clients reached");
    assert_eq!(
        ["connections", "connections_limit", "refused_total"].map(|name| metric(&http, name)),
        [96, 96, 1]
    );
    clients.pop();
    wait_for("the proxy notices it", || (metric(&http, "connections") == 95).then_some(()));
    assert_eq!(proxy.connect().ask("PING"), "+PONG");
    assert!(stop(&mut proxy, Signal::TERM).1.contains("only 96 clients can connect"));
}

#[test]
fn http_counts_commands_and_outlasts_idle_and_wrong_requests() {
    let cluster = crate::shards::builder(1).start().unwrap();
    let (proxy, http) = with_http(quorate(&servers(&cluster), &["redis", "--listen", "127.0.0.1:0"]));
    let _idle: Vec<_> = (0..40).map(|_| Raw::connect(&http)).collect();
    assert_eq!(proxy.connect().ask("SET a 1 ; PING"), "+OK ; +PONG");
    assert_eq!(["accepted_total", "commands_total"].map(|name| metric(&http, name)), [1, 2]);
    wait_for("the proxy is ready", || {
        (request(&http, "GET /readyz?a") == (200, "ok\n".into())).then_some(())
    });
    assert_eq!(request(&http, "HEAD /livez"), (200, String::new()));
    assert_eq!(
        ["GET /keys", "POST /metrics", "no such line"].map(|line| request(&http, line).0),
        [404, 405, 400]
    );
    let mut endless = Raw::connect(&http);
    endless.send([b"GET /", &[b'a'; (8 << 10) - 5][..]].concat());
    assert_eq!(endless.reply(), "HTTP/1.1 431 Request Header Fields Too Large");
}

/// CI gives `metrics.txt` to Prometheus's own checker.
#[test]
fn the_metrics_are_those_that_are_checked_explained_and_used_by_alerts() {
    let (node, host) = (socket(), Host::new());
    let (_proxy, http) = with_http(without_node(&node, &host.options()));
    let page = request(&http, "GET /metrics").1;
    let without_value = |line: &str| match line.rsplit_once(' ').unwrap() {
        (name, value) if value.parse::<u64>().is_ok() => format!("{name} 0\n"),
        _ => format!("{line}\n"),
    };
    assert_eq!(page.lines().map(without_value).collect::<String>(), include_str!("metrics.txt"));
    let names = |text: &str| -> BTreeSet<String> {
        let words = text.split(|letter: char| !letter.is_ascii_lowercase() && letter != '_');
        words.filter(|word| word.starts_with("quorate_redis_")).map(Into::into).collect()
    };
    let names_in =
        |file| names(&fs::read_to_string(format!("{}/../{file}", env!("CARGO_MANIFEST_DIR"))).unwrap());
    assert!(names_in("docs/monitoring.md").is_subset(&names(&page)));
    assert!(names_in("server/packaging/monitoring/redis-alerts.yml").is_subset(&names(&page)));
}

#[test]
fn commands_are_carried_out_although_their_client_has_closed_without_reading() {
    let (_cluster, proxy) = small(&[]);
    at_once(&proxy, || {
        proxy.connect().send("HELLO 3\r\nCLIENT SETINFO lib-name x\r\nINCR n\r\nWAIT 9 0\r\n".repeat(20))
    });
    wait_for("all are done", || (proxy.connect().ask("GET n") == "$20").then_some(()));
}

#[test]
fn the_commands_of_many_connections_share_a_request_and_get_their_own_answers() {
    let cluster = crate::shards::builder(1).start().unwrap();
    let (proxy, http) = observed(&cluster, &[]);
    let mut clients: Vec<_> = (0..32).map(|_| proxy.connect()).collect();
    let mut all = |command: &str, reply: &str| {
        let own = |text: &str, at: usize| text.replace('#', &at.to_string());
        at_once(&proxy, || {
            clients.iter_mut().zip(0..).for_each(|(raw, at)| raw.send(own(command, at) + "\r\n"))
        });
        clients.iter_mut().zip(0..).for_each(|(raw, at)| assert_eq!(raw.reply(), own(reply, at)));
    };
    all("PING", "+PONG");
    let (before, began) = (metric(&http, "commits_total"), Instant::now());
    all("SET k# #", "+OK");
    assert!(metric(&http, "commits_total") - before <= 4 + cuts_since(began));
    all("GET k#", "$#");
    // Together, these values are too much for one read.
    all("SETRANGE k# 199999 x", ":200000");
    all("STRLEN k#", ":200000");
}

#[test]
fn refusals_are_counted_by_their_reason_and_logged_once_with_the_remedy() {
    let shards = crate::shards::builder(1).start_shards(2).unwrap();
    let (mut proxy, http) = observed(&shards[0], &["--no-scripts"]);
    let mut log = BufReader::new(proxy.process.stderr.take().unwrap()).lines().map(Result::unwrap);
    assert!(log.next().unwrap().contains("add --order slot"));
    for (command, reason, remedy) in [
        ("LPUSH secret 1", "unknown_command", "LPUSH was refused"),
        ("CLIENT TRACKING on", "unknown_subcommand", "TRACKING"),
        ("MSET secret 1 b 2", "cross_slot", "--split-across-slots"),
        ("FLUSHDB", "flush", "--allow-flush"),
        ("SELECT 16", "database", "0 to 15"),
        ("MULTI ; KEYS * ; EXEC", "not_atomic", "outside transactions"),
        ("MULTI ; EVAL x 0 ; EXEC", "no_scripts", "--no-scripts"),
        ("SETRANGE secret 2000000 x", "limit", "1 MiB"),
        ("AUTH secret", "login", "token"),
    ] {
        proxy.connect().ask(&[command; 2].join(" ; "));
        assert_eq!(metric(&http, &format!("refusals_total{{reason=\"{reason}\"}}")), 2, "{reason}");
        let line = log.next().unwrap();
        assert!(line.contains(remedy) && !line.contains("secret"), "{line}");
    }
}

#[test]
fn the_log_names_each_refused_command_once_also_if_a_script_swallows_the_error() {
    let cluster = crate::shards::builder(1).start().unwrap();
    let (mut proxy, _) = observed(&cluster, &[]);
    let log = BufReader::new(proxy.process.stderr.take().unwrap()).lines().map(Result::unwrap);
    let scripts = r#"EVAL "redis.pcall('zadd')" 0, EVAL "return cmsgpack" 0"#;
    for command in
        format!("PUBLISH a b, publish a c, LPUSH a b, CLIENT LIST, CLIENT KILL, {scripts}").split(", ")
    {
        proxy.connect().ask(command);
    }
    for (name, line) in
        ["PUBLISH", "LPUSH", "CLIENT LIST", "CLIENT KILL", "ZADD", "EVAL"].into_iter().zip(log)
    {
        assert!(line.contains(&format!(" {name} was refused")), "{line}");
    }
}

#[test]
fn info_has_the_memory_of_all_shards() {
    let shards =
        crate::shards::builder(1).settings(|node| node.memory_bytes_max = 4_000_000).start_shards(2).unwrap();
    let info = Proxy::start(&shards[0], &[]).connect().ask("INFO memory");
    assert!(info.contains("used_memory:") && info.contains("maxmemory:8000000"), "{info}");
}

#[test]
fn a_flush_logs_its_first_entry_once_for_each_shard_in_which_it_deletes() {
    let shards = crate::shards::builder(1).start_shards(2).unwrap();
    let (mut proxy, _) = observed(&shards[0], &["--allow-flush", "--split-across-slots", "--order", "slot"]);
    let mut log = BufReader::new(proxy.process.stderr.take().unwrap()).lines().map(Result::unwrap);
    let client = quorate_client::Client::connect([servers(&shards[0])])
        .unwrap()
        .with_deadline(crate::programs::PATIENCE);
    let mut raw = proxy.connect();
    for (command, name) in [("FLUSHDB", "FLUSHDB of database 0"), ("FLUSHALL", "FLUSHALL")] {
        // This opens the proxy's sessions. The last key is in the second range of database 0.
        raw.ask(r#"FLUSHDB ; SET a 0 ; SET b 0 ; SET "\xffz" 0"#);
        let mut before = ["a", "b"].map(|key| smol::block_on(client.set(key, "1")).unwrap().token());
        before.sort_by_key(|token| token.shard());
        assert_eq!(raw.ask(command), "+OK");
        for (shard, token) in (1..).zip(before) {
            let entry = token.index() + 1;
            let expected =
                format!("quorate: {name}: the deletes in shard {shard} begin at log entry {entry}");
            assert_eq!(log.next().unwrap(), expected);
        }
    }
}
