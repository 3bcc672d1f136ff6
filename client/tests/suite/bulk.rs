//! Bulk work goes on for longer than its timeout while it progresses, and ends when it does not.

use std::io::Write;
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use quorate_client::blocking::Wait;
use quorate_client::shard::slot_of;
use quorate_client::shards::Mover;
use quorate_client::{Client, internal};
use quorate_protocol::parse_prefix;
use quorate_protocol::response::{Outcome, Refusal};

use crate::commands::end;
use crate::fake::{Fake, Peer, written};
use crate::programs::wait_for;
use crate::proxy::{Network, Proxy};
use crate::redis;
use crate::shards::{builder, connect, key_in};

/// A megabyte takes longer than the default timeout.
const THIN: Network = Network::Thin(400_000);

/// Returns a command that has the default timeout.
fn quorate(server: &str, arguments: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
    command.args(["--servers", server]).args(arguments);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

fn start(server: &str, arguments: &[&str], input: &str) -> Child {
    let mut child = quorate(server, arguments).spawn().unwrap();
    child.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
    child
}

fn printed(child: Child) -> String {
    let (code, stdout, stderr) = end(child);
    assert_eq!(code, Some(0), "{stderr}");
    stdout
}

#[test]
fn an_import_of_many_lines_or_a_long_one_gets_through_a_thin_link_and_sends_each_once() {
    let cluster = builder(1).start().unwrap();
    let import = |lines: usize, arguments: &[&str], proxy: Proxy| {
        proxy.set(THIN);
        let value = "v".repeat(1_000_000 / lines);
        let input = String::from_iter((1..=lines).map(|line| format!("{lines}/{line}\t{value}\n")));
        let said = printed(start(&proxy.addresses()[0], arguments, &input));
        assert!(said.starts_with(&format!("{lines} line")), "{said}");
        assert_eq!(proxy.requests_with(&format!("{lines}/{lines}")), 1);
    };
    thread::scope(|scope| {
        for (lines, arguments) in [(1000, &["import"][..]), (1, &["import"]), (2, &["import", "--if-absent"])]
        {
            let proxy = Proxy::to(&cluster);
            scope.spawn(move || import(lines, arguments, proxy));
        }
    });
}

#[test]
#[ignore = "slow: sends through a thin link"]
fn an_export_and_a_delete_of_a_prefix_get_through_a_thin_link() {
    let cluster = builder(1).start().unwrap();
    let lines = String::from_iter((0..250).map(|key| format!("k{key:04000}\tv\n")));
    printed(start(&cluster.addresses()[0], &["import"], &lines));
    let proxy = Proxy::to(&cluster);
    proxy.set(THIN);
    assert!(printed(start(&proxy.addresses()[0], &["export"], "")) == lines);
    assert!(printed(start(&proxy.addresses()[0], &["delete", "--prefix", "k"], "")).contains("250"));
}

#[test]
#[ignore = "slow: sends through a thin link"]
fn the_pages_of_a_move_get_through_a_thin_link_in_both_directions() {
    let shards = builder(1).start_shards(2).unwrap();
    let client = connect(&shards[0]);
    client.set("b", vec![0; 1_000_000]).wait().unwrap();
    let proxy = Proxy::to(&shards[0]);
    proxy.set(THIN);
    // `Shards::move_slots` would connect to the addresses in the map, and so avoid the thin link.
    let far = Client::connect(proxy.addresses()).unwrap();
    smol::block_on(internal::own_report(&far)).unwrap();
    let mover = Mover {
        router: internal::router(&far),
        patience: far.deadline(),
        secret: &|| [7; 16],
        progress: &|_| {},
        copies: None,
    };
    let slot = slot_of(b"b").into_iter().collect();
    for to in [2, 1] {
        smol::block_on(mover.move_slots(&slot, to)).unwrap();
    }
    assert_eq!(proxy.requests_with(&"\0".repeat(1000)), 1);
}

/// Starts an import of one line with a short timeout, and opens its session.
fn start_import(server: &Fake) -> (Child, Peer) {
    let import = start(&server.address, &["import", "--timeout", "700ms"], "a\t1\n");
    let mut peer = server.peer();
    peer.open_session(1);
    (import, peer)
}

fn overloaded() -> Outcome<'static> {
    Outcome::Refused(Refusal::Overloaded("the cluster is overloaded".into()))
}

#[test]
fn a_batch_outlasts_an_overload_and_keeps_its_number_in_the_session() {
    let server = Fake::start();
    let (import, mut peer) = start_import(&server);
    // The pauses after these refusals add up to more than the timeout.
    for _ in 0..10 {
        assert_eq!(peer.answer_write(overloaded()).unwrap().sequence, 1);
    }
    assert_eq!(peer.answer_write(written(2)).unwrap().sequence, 1);
    peer.answer_next(written(3));
    assert_eq!(printed(import), "1 line written, 0 skipped\n");
}

#[test]
#[ignore = "slow: waits for real timeouts"]
fn an_import_that_is_only_ever_refused_ends_and_names_the_overload() {
    let server = Fake::start();
    let (import, mut peer) = start_import(&server);
    let mut tries = 0;
    while let Some(body) = peer.frame() {
        peer.answer(parse_prefix(&body).unwrap(), overloaded());
        tries += 1;
    }
    let (code, _, stderr) = end(import);
    assert!(code == Some(4) && stderr.contains("overloaded"), "{stderr}");
    assert!(tries < 60, "the pauses between {tries} tries have not grown");
}

#[test]
fn the_opening_of_an_imports_session_waits_for_an_overload_as_a_batch_does() {
    let server = Fake::start();
    let import = start(&server.address, &["import", "--timeout", "700ms"], "a\t1\n");
    let mut peer = server.peer();
    let overload_ends = Instant::now() + Duration::from_millis(1400);
    while Instant::now() < overload_ends {
        peer.answer_next(overloaded());
    }
    peer.open_session(1);
    peer.answer_write(written(2));
    peer.answer_next(written(3));
    assert_eq!(printed(import), "1 line written, 0 skipped\n");
}

#[test]
fn a_batch_goes_on_if_a_queue_delays_the_refusal_at_the_servers_deadline() {
    let server = Fake::start();
    let import = start(&server.address, &["import"], "a\t1\n");
    let mut peer = server.peer();
    peer.open_session(1);
    let (id, number) = peer.write();
    // This is the default timeout and a short queue.
    thread::sleep(Duration::from_millis(2200));
    peer.answer(id, overloaded());
    assert_eq!(peer.answer_write(written(2)), number);
    peer.answer_next(written(3));
    assert_eq!(printed(import), "1 line written, 0 skipped\n");
}

#[test]
#[ignore = "slow: sends through a thin link"]
fn a_long_line_goes_on_to_its_shard_after_a_thin_link_to_another() {
    let shards = builder(1).start_shards(2).unwrap();
    let proxy = Proxy::to(&shards[0]);
    proxy.set(THIN);
    let client = Client::connect(proxy.addresses()).unwrap();
    internal::begin_bulk_work(&client);
    let key = key_in(&shards, 2);
    client.set(&key, vec![0; 1_000_000]).wait().unwrap();
    let line = format!("{key}\t{}\n", "v".repeat(1_000_000));
    assert_eq!(printed(start(&proxy.addresses()[0], &["import"], &line)), "1 line written, 0 skipped\n");
}

#[test]
fn an_import_whose_batch_gets_no_answer_ends_with_an_unknown_outcome() {
    let server = Fake::start();
    let (import, _peer) = start_import(&server);
    let (code, _, stderr) = end(import);
    assert!(code == Some(5) && stderr.contains("continue with line 1"), "{stderr}");
}

#[test]
#[ignore = "slow: sends through a thin link"]
fn a_pipeline_that_outlasts_the_timeout_loses_no_command_to_a_later_ping() {
    const SETS: usize = 1600;
    let cluster = builder(1).start().unwrap();
    let network = Proxy::to(&cluster);
    network.set(THIN);
    let proxy = redis::Proxy::of(quorate(&network.addresses()[0], &["redis", "--listen", "127.0.0.1:0"]));
    let mut raw = proxy.connect();
    let value = "v".repeat(1000);
    raw.send(String::from_iter((0..SETS).map(|key| format!("SET key/{key} {value}\r\n"))));
    let client = connect(&cluster);
    wait_for("a megabyte is written", || client.get("key/1000").wait().unwrap().value);
    raw.send("PING\r\n");
    (0..SETS).for_each(|_| assert_eq!(raw.reply(), "+OK"));
    assert_eq!(raw.reply(), "+PONG");
}
