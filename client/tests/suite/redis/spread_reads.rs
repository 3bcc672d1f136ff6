//! `--spread-reads`: who answers which command, and the order of a connection while a node lags behind.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use quorate_protocol::{Leadership, NodeId};
use quorate_server::server::ServerSettings;
use quorate_server::testing::TestCluster;
use smol::block_on;

use super::{Proxy, Raw, kinds};
use crate::programs::{quorate, wait_for};
use crate::proxy;
use crate::shards::{builder, connect};

const SPREAD: &[&str] = &["--spread-reads"];

/// How long each message between node 3 and the others takes, if it lags.
const LAG: Duration = Duration::from_millis(10);

/// Three nodes, of which the first leads, and a proxy whose requests are counted.
struct Observed {
    proxy: Proxy,
    network: proxy::Proxy,
    cluster: TestCluster,
}

fn node(number: u8) -> NodeId {
    number.try_into().unwrap()
}

fn fix_leader(server: &mut ServerSettings) {
    server.identity.leadership = Leadership::Configured(node(1));
}

impl Observed {
    fn start(options: &[&str]) -> Self {
        Self::of(builder(3).start_with(fix_leader).unwrap(), options)
    }

    /// Node 3 is as near to the proxy as the others, but learns of each write long after its acknowledgement.
    fn with_lagging_node() -> Self {
        let mut links = BTreeMap::new();
        let delay_links = |server: &mut ServerSettings| {
            fix_leader(server);
            // The addresses of the log would take precedence.
            server.node.replica_addresses.clear();
            for (peer, address) in &mut server.peers {
                if *peer == node(3) || server.identity.node == node(3) {
                    *address = links.entry(*peer).or_insert_with(|| delayed(address.clone())).clone();
                }
            }
        };
        Self::of(builder(3).start_with(delay_links).unwrap(), SPREAD)
    }

    fn of(cluster: TestCluster, options: &[&str]) -> Self {
        let network = proxy::Proxy::to(&cluster);
        let arguments = [&["redis", "--listen", "127.0.0.1:0"], options].concat();
        let proxy = Proxy::of(quorate(&network.addresses().join(","), &arguments));
        Self { proxy, network, cluster }
    }

    /// Which nodes have got a request with this text.
    fn asked(&self, text: &str) -> Vec<bool> {
        self.network.requests_by_node_with(text).iter().map(|count| *count > 0).collect()
    }

    /// Repeats `step` on twelve connections at once, until `is_done`. It also gets the number of its connection.
    fn repeat(&self, step: impl Fn(&mut Raw, usize) + Sync, is_done: impl Fn() -> bool) {
        wait_for("the nodes have been asked", || {
            thread::scope(|scope| {
                for number in 0..12 {
                    let step = &step;
                    scope.spawn(move || {
                        let mut raw = self.proxy.connect();
                        (0..5).for_each(|_| step(&mut raw, number));
                    });
                }
            });
            is_done().then_some(())
        });
    }
}

/// Returns an address that leads to `target` with the [`LAG`].
fn delayed(target: String) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    thread::spawn(move || {
        for caller in listener.incoming().flatten() {
            let Ok(called) = TcpStream::connect(&target) else { continue };
            for (from, to) in [(&caller, &called), (&called, &caller)] {
                let mut from = from.try_clone().unwrap();
                let mut to = to.try_clone().unwrap();
                thread::spawn(move || {
                    let mut bytes = vec![0; 1 << 16];
                    while let Ok(count @ 1..) = from.read(&mut bytes) {
                        thread::sleep(LAG);
                        _ = to.write_all(&bytes[..count]);
                    }
                    _ = to.shutdown(Shutdown::Both);
                });
            }
        }
    });
    address
}

fn numbers(replies: &str) -> Vec<u64> {
    replies.split(" ; ").map(|reply| reply[1..].parse().expect(replies)).collect()
}

#[test]
fn all_nodes_answer_reads_but_only_the_leader_those_of_writes_scripts_and_times() {
    let observed = Observed::start(SPREAD);
    assert_eq!(
        observed.proxy.connect().ask("SET spread 1 ; HSET hash field 2 ; SET kept 3 EX 900"),
        "+OK ; :1 ; +OK"
    );
    let step = |raw: &mut Raw, _| {
        assert_eq!(raw.ask("GET spread ; HGET hash field ; EXISTS other"), "$1 ; $2 ; :0");
        for (commands, last_reply) in [
            ("GET kept ; SET written 1", "+OK"),
            ("SETNX kept 4", ":0"),
            ("EVAL_RO \"return redis.call('GET', KEYS[1])\" 1 kept", "$3"),
            ("WATCH kept ; MULTI ; GET kept ; EXEC", "*[$3]"),
            ("SCAN 0 MATCH kept*", "*[$0 *[$kept]]"),
        ] {
            assert_eq!(raw.ask(commands).rsplit(" ; ").next(), Some(last_reply));
        }
        assert!((1..=900).contains(&numbers(&raw.ask("TTL kept"))[0]));
    };
    observed.repeat(step, || observed.asked("spread") == [true; 3]);
    assert_eq!(observed.asked("kept"), [true, false, false]);
}

#[test]
fn without_the_option_only_the_leader_answers() {
    let observed = Observed::start(&[]);
    observed.repeat(|raw, _| assert_eq!(raw.ask("GET plain"), "$-1"), || true);
    assert_eq!(observed.asked("plain"), [true, false, false]);
}

#[test]
fn a_connection_keeps_its_order_although_a_node_lags() {
    let observed = &Observed::with_lagging_node();
    let next = AtomicU64::new(1);
    let step = |raw: &mut Raw, number: usize| {
        let key = format!("own{number}");
        let [old, new] = [(); 2].map(|()| next.fetch_add(1, Ordering::Relaxed));
        assert_eq!(raw.ask(&format!("SET {key} {old}")), "+OK");
        assert_eq!(raw.ask(&format!("GET {key}")), format!("${old}"));
        // `SCAN` runs alone, so the commands around it are in different requests.
        let commands = format!("GET {key} ; SCAN 0 MATCH x ; SET {key} {new} ; SCAN 0 MATCH x ; GET {key}");
        assert_eq!(raw.ask(&commands), format!("${old} ; *[$0 *[]] ; +OK ; *[$0 *[]] ; ${new}"));
        let commands = format!("GET {key} ; SET {key} {old} ; GET {key}");
        assert_eq!(raw.ask(&commands), format!("${new} ; +OK ; ${old}"));
    };
    observed.repeat(step, || observed.network.requests_by_node_with("own")[2] >= 10);
}

#[test]
fn reads_see_the_writes_of_other_clients_and_never_go_back_although_a_node_lags() {
    let observed = &Observed::with_lagging_node();
    let other = Proxy::start(&observed.cluster, &[]);
    let mut writer = other.connect();
    let acknowledged = AtomicU64::new(numbers(&writer.ask("INCR counter"))[0]);
    let step = |raw: &mut Raw, _| {
        let before = acknowledged.load(Ordering::SeqCst);
        // Sent one by one, the commands of the pipeline arrive in several rounds.
        (0..8).for_each(|_| raw.send("GET counter\r\n"));
        let seen = Vec::from_iter([before].into_iter().chain((0..8).flat_map(|_| numbers(&raw.reply()))));
        assert!(seen.is_sorted(), "{seen:?}");
    };
    thread::scope(|scope| {
        let is_done = || observed.network.requests_by_node_with("counter")[2] >= 10;
        let readers = scope.spawn(move || observed.repeat(step, is_done));
        while !readers.is_finished() {
            acknowledged.store(numbers(&writer.ask("INCR counter"))[0], Ordering::SeqCst);
        }
    });
}

#[test]
fn a_read_that_is_too_large_for_one_request_is_answered_by_the_leader() {
    let observed = Observed::start(SPREAD);
    let mut raw = observed.proxy.connect();
    let value = "x".repeat(900_000);
    for key in ["a", "b", "c", "d"] {
        assert_eq!(raw.call(&["SET", key, &value]), "+OK");
    }
    assert!(raw.ask("MGET a b c d") == format!("*[${value} ${value} ${value} ${value}]"));
    let absent = Vec::from_iter((0..5000).map(|at| format!("absent{at}")));
    assert_eq!(
        raw.call(&Vec::from_iter(["EXISTS", "a"].into_iter().chain(absent.iter().map(|key| &key[..])))),
        ":1"
    );
    assert_eq!(observed.asked("absent"), [true, false, false]);
}

#[test]
fn reads_go_on_when_a_follower_is_killed() {
    let mut observed = Observed::start(SPREAD);
    assert_eq!(observed.proxy.connect().ask("SET spread 1"), "+OK");
    let step = |raw: &mut Raw, _| assert_eq!(raw.ask("GET spread"), "$1");
    observed.repeat(step, || observed.asked("spread") == [true; 3]);
    observed.cluster.kill(node(3)).unwrap();
    observed.repeat(step, || true);
}

#[test]
fn reads_follow_their_slots_to_another_shard() {
    let shards = builder(3).start_shards(2).unwrap();
    let proxy = Proxy::start(&shards[0], SPREAD);
    let mut raw = proxy.connect();
    assert_eq!(raw.ask("SET a 1 ; SET b 2"), "+OK ; +OK");
    assert_eq!(kinds(&raw.ask("MSET a 1 b 2")), ["-CROSSSLOT"], "the keys are in different slots");
    assert_eq!(raw.ask("GET a ; GET b ; MGET a b"), "$1 ; $2 ; *[$1 $2]");
    block_on(connect(&shards[0]).shards().remove(2)).unwrap();
    assert_eq!(raw.ask("GET a ; GET b ; MGET a b"), "$1 ; $2 ; *[$1 $2]");
}
