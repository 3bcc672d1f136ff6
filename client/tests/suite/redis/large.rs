//! Commands that take several requests are atomic, or fail, unless they may be split.

use std::thread;

use quorate_client::limits::{BATCH_MUTATIONS_MAX, KEY_BYTES_MAX, SCAN_PAGE_BYTES_MAX, VALUE_BYTES_MAX};
use quorate_server::testing::{TestCluster, TestClusterBuilder};

use super::{Proxy, Raw, kinds, small};
use crate::programs::users::add;
use crate::programs::{quorate, servers, wait_for};
use crate::proxy::{self, Network};
use crate::shards::builder;

/// `first` and `last`, with so many absent keys between them that no request takes both.
fn far_apart(first: &str, last: &str) -> String {
    let between = String::from_iter((0..5000).map(|at| format!("{first}{at} ")));
    format!("{first} {between}{last}")
}

/// Sends a command as a library does, as an inline command cannot be so long.
fn call(raw: &mut Raw, command: &str) -> String {
    raw.call(&Vec::from_iter(command.split(' ')))
}

/// The first and the last item of an array.
fn ends(reply: &str) -> [&str; 2] {
    let items = reply.strip_prefix("*[").unwrap_or_else(|| panic!("{reply}")).trim_end_matches(']');
    [items.split(' ').next().unwrap(), items.rsplit(' ').next().unwrap()]
}

/// Fills database 1 with the longest keys, which have about this many bytes together.
fn fill_with_long_keys(raw: &mut Raw, bytes: usize) {
    raw.ask("SELECT 1");
    let keys = Vec::from_iter((0..bytes / KEY_BYTES_MAX + 8).map(|at| format!("{at:04080} 1")));
    for some in keys.chunks(200) {
        assert_eq!(call(raw, &format!("MSET {}", some.join(" "))), "+OK");
    }
    raw.ask("SELECT 0");
}

fn without_history() -> TestClusterBuilder {
    builder(1).settings(|node| node.watch_history_bytes = 0)
}

/// Calls `action` while another connection repeats `write`.
fn beside(mut writer: Raw, write: &str, action: impl FnOnce() + Send) {
    writer.ask(write);
    thread::scope(|scope| {
        let action = scope.spawn(action);
        while !action.is_finished() {
            writer.ask(write);
        }
    });
}

/// A proxy whose requests can be held back, and a connection to another one.
struct Race {
    network: proxy::Proxy,
    held: Proxy,
    writer: Raw,
    _other: Proxy,
    _cluster: TestCluster,
}

impl Race {
    fn start() -> Self {
        Self::on(builder(1))
    }

    fn on(nodes: TestClusterBuilder) -> Self {
        let cluster = nodes.start().unwrap();
        let other = Proxy::start(&cluster, &[]);
        let network = proxy::Proxy::to(&cluster);
        let arguments = ["redis", "--listen", "127.0.0.1:0", "--allow-flush"];
        let held = Proxy::of(quorate(&network.addresses().join(","), &arguments));
        Self { network, held, writer: other.connect(), _other: other, _cluster: cluster }
    }

    /// Database 0 has keys on both sides of the others. If those fill a page, it takes a second request.
    fn widen_gap(&mut self) {
        fill_with_long_keys(&mut self.writer, SCAN_PAGE_BYTES_MAX);
    }

    /// Runs `command`, and does `write` once its first request for the keys of database 0 is answered.
    fn run_across_gap(&mut self, command: &str, write: &str) -> String {
        self.run(command, "redis0", write)
    }

    /// Runs `command`, and does `write` while its first request with this text waits.
    fn run(&mut self, command: &str, text: &'static str, write: &str) -> String {
        self.network.set(Network::Holding(text));
        let mut raw = self.held.connect();
        thread::scope(|scope| {
            let reply = scope.spawn(|| call(&mut raw, command));
            wait_for("the request is held", || self.network.is_holding().then_some(()));
            assert!(!kinds(&self.writer.ask(write)).iter().any(|kind| kind.starts_with('-')));
            self.network.set(Network::Whole);
            reply.join().unwrap()
        })
    }
}

#[test]
fn a_read_of_many_keys_shows_all_of_a_write_that_comes_between_its_requests() {
    let mut race = Race::start();
    let keys = far_apart("one", "two");
    let mut run = |name, write| race.run(&format!("{name} {keys}"), "two", write);
    assert_eq!(ends(&run("MGET", "MSET one 1 two 1")), ["$1"; 2]);
    assert_eq!(ends(&run("MGET", "MSET one 2 two 2")), ["$2"; 2]);
    assert_eq!(run("EXISTS", "DEL one two"), ":0");
    assert_eq!(run("EXISTS", "MSET one 1 two 1"), ":2");
}

#[test]
fn a_usual_mget_is_one_request() {
    let mut race = Race::start();
    assert_eq!(race.writer.ask("MSET one 1 two 2"), "+OK");
    let before = race.network.requests_with("one");
    assert_eq!(race.held.connect().ask("MGET one two three"), "*[$1 $2 $-1]");
    assert_eq!(race.network.requests_with("one"), before + 1);
}

#[test]
fn keys_and_dbsize_see_a_key_once_that_is_renamed_between_their_requests() {
    for nodes in [builder(1), without_history()] {
        let mut race = Race::on(nodes);
        race.widen_gap();
        race.writer.ask("MSET a 1 b 1");
        assert_eq!(race.run_across_gap("KEYS *", r#"RENAME a "\xffz""#), r"*[$b $\xffz]");
        assert_eq!(race.run_across_gap("DBSIZE", r#"RENAME "\xffz" a"#), ":2");
        assert_eq!(race.run_across_gap("DBSIZE", r#"RENAME a "\xffz""#), ":2");
    }
}

#[test]
fn a_small_keys_or_dbsize_needs_no_history_beside_a_writer() {
    let cluster = without_history().start().unwrap();
    let proxy = Proxy::start(&cluster, &[]);
    let mut raw = proxy.connect();
    raw.ask(r#"SELECT 1 ; SET other 1 ; SELECT 0 ; SET "\xffz" 1"#);
    beside(proxy.connect(), "INCR a", || {
        (0..20).for_each(|_| assert_eq!(raw.ask("DBSIZE ; KEYS *"), r":2 ; *[$a $\xffz]"));
    });
}

#[test]
fn without_a_history_a_large_mget_reads_again_after_a_write() {
    let mut race = Race::on(without_history());
    let command = format!("MGET {}", far_apart("one", "two"));
    assert_eq!(ends(&race.run(&command, "two", "MSET one 1 two 1")), ["$1"; 2]);
}

#[test]
fn a_flush_leaves_no_half_of_a_write_that_comes_between_its_read_and_its_write() {
    let mut race = Race::start();
    race.writer.ask("SET known 1");
    assert_eq!(race.run("FLUSHDB", "known", "MSET known 2 new 2 ; APPEND new +"), "+OK");
    assert_eq!(race.writer.ask("DBSIZE"), ":0");
    // This write comes after the flush, as it does not depend on a deleted key.
    race.writer.ask("SET known 1");
    assert_eq!(race.run("FLUSHDB", "known", "MSET new 3 newer 3"), "+OK");
    assert_eq!(race.writer.ask("KEYS *"), "*[$new $newer]");
}

#[test]
fn a_flush_leaves_no_half_of_a_write_that_comes_between_its_pages() {
    let mut race = Race::start();
    race.widen_gap();
    assert_eq!(race.run_across_gap("FLUSHDB", r#"MSET a 1 "\xffz" 1"#), "+OK");
    assert_eq!(race.writer.ask("DBSIZE"), ":0");
}

/// Flushes database 1 a few times, while `writer` changes one of its keys all the time.
fn assert_flushes_beside(mut writer: Raw, mut raw: Raw) {
    assert_eq!([writer.ask("SELECT 1"), raw.ask("SELECT 1")], ["+OK"; 2]);
    beside(writer, "INCR hot", || {
        (0..5).for_each(|_| assert_eq!(raw.ask("SET cold 1 ; FLUSHDB ; EXISTS cold"), "+OK ; +OK ; :0"));
    });
}

#[test]
fn a_flush_succeeds_beside_a_writer_at_another_proxy_that_never_pauses() {
    let (cluster, proxy) = small(&[]);
    let other = Proxy::start(&cluster, &[]);
    assert_flushes_beside(other.connect(), proxy.connect());
}

#[test]
fn a_flush_needs_no_tickets_to_get_past_a_writer_at_its_own_proxy() {
    let cluster = builder(1).start().unwrap();
    let root = add("", &servers(&cluster), &["root", "--admin"]);
    let app = add(&root, &servers(&cluster), &["app", "--database", "1", "--read", "", "--write", ""]);
    let proxy = Proxy::lending(&cluster, &app);
    assert_flushes_beside(proxy.connect(), proxy.connect());
}

#[test]
fn a_flush_of_few_but_long_keys_says_that_it_is_too_large() {
    let (_cluster, proxy) = small(&[]);
    let mut raw = proxy.connect();
    fill_with_long_keys(&mut raw, 2 << 20);
    let replies = raw.ask("SELECT 1 ; FLUSHDB ; DBSIZE");
    assert!(replies.contains("-ERR the flush is too large") && replies.ends_with(":520"), "{replies}");
}

#[test]
fn a_delete_or_flush_that_is_too_large_for_one_write_deletes_nothing_unless_it_may_be_split() {
    let (cluster, proxy) = small(&["--allow-flush"]);
    let splitting = Proxy::start(&cluster, &["--allow-flush", "--split-across-slots"]);
    let mut raw = proxy.connect();
    let each =
        |form: &str| String::from_iter((0..BATCH_MUTATIONS_MAX).map(|at| form.replace('#', &at.to_string())));
    for delete in [format!("DEL more{}", each(" k#")), "FLUSHDB".into(), "FLUSHALL".into()] {
        let fill = |raw: &mut Raw| assert_eq!(call(raw, &format!("MSET{}", each(" k# 1"))), "+OK");
        fill(&mut raw);
        raw.ask("SET more 1");
        assert_eq!(kinds(&call(&mut raw, &delete)), ["-ERR"]);
        assert_eq!(raw.ask("DBSIZE"), ":4097");
        call(&mut splitting.connect(), &delete);
        assert_eq!(raw.ask("DBSIZE"), ":0");
        fill(&mut raw);
        call(&mut raw, &delete.replace(" more", ""));
        assert_eq!(raw.ask("DBSIZE"), ":0");
    }
}

/// Reads two keys among many, while they are set and deleted together all the time.
fn assert_whole_beside_a_writer(proxy: &Proxy, first: &str, last: &str) {
    let keys = far_apart(first, last);
    thread::scope(|scope| {
        let reads = scope.spawn(|| {
            let mut raw = proxy.connect();
            for _ in 0..5 {
                let reply = call(&mut raw, &format!("MGET {keys}"));
                let [one, other] = ends(&reply);
                assert_eq!(one, other);
            }
        });
        let mut raw = proxy.connect();
        for count in (0..).take_while(|_| !reads.is_finished()) {
            assert_eq!(raw.ask(&format!("MSET {first} {count} {last} {count}")), "+OK");
            if count % 3 == 0 {
                assert_eq!(raw.ask(&format!("DEL {first} {last}")), ":2");
            }
        }
    });
}

#[test]
fn a_large_mget_succeeds_beside_a_writer_that_never_pauses() {
    let cluster = builder(3).start().unwrap();
    assert_whole_beside_a_writer(&Proxy::start(&cluster, &[]), "a", "b");
}

#[test]
fn a_large_mget_needs_no_permission_but_for_its_keys() {
    let cluster = builder(1).start().unwrap();
    let root = add("", &servers(&cluster), &["root", "--admin"]);
    let app = add(&root, &servers(&cluster), &["app", "--read", "k:a", "--read", "k:b", "--write", "k:"]);
    assert_whole_beside_a_writer(&Proxy::lending(&cluster, &app), "k:a", "k:b");
}

#[test]
fn a_large_mget_of_one_slot_is_atomic_with_shards_even_if_it_may_be_split() {
    let shards = builder(1).start_shards(2).unwrap();
    for options in [&[][..], &["--split-across-slots"]] {
        let proxy = Proxy::start(&shards[0], options);
        // These tags are at different shards.
        assert_whole_beside_a_writer(&proxy, "{a}a", "{a}b");
        assert_whole_beside_a_writer(&proxy, "{b}a", "{b}b");
    }
}

#[test]
#[ignore = "slow: fills a limit"]
fn large_values_are_read_at_one_moment_by_mget_and_by_a_transaction() {
    let (_cluster, proxy) = small(&[]);
    let mut raw = proxy.connect();
    assert_eq!(raw.ask("MSET first 0 last 0"), "+OK");
    for key in ["a", "b", "c", "d"] {
        assert_eq!(raw.call(&["SET", key, &"v".repeat(VALUE_BYTES_MAX)]), "+OK");
    }
    let reads = thread::spawn(move || {
        let transaction = "MULTI ; GET first ; MGET a b c d ; GET last ; EXEC";
        for commands in ["MGET first a b c d last", transaction].repeat(5) {
            let replies = raw.ask(commands);
            let [first, last] = ends(replies.rsplit(" ; ").next().unwrap());
            assert_eq!(first, last);
        }
    });
    let mut writer = proxy.connect();
    for count in (1..).take_while(|_| !reads.is_finished()) {
        assert_eq!(writer.ask(&format!("MSET first {count} last {count}")), "+OK");
    }
    reads.join().unwrap();
}

#[test]
#[ignore = "slow: fills a limit"]
fn the_parts_of_an_mget_share_the_limit_of_a_reply() {
    let (_cluster, proxy) = small(&["--split-across-slots"]);
    let mut raw = proxy.connect();
    let keys = Vec::from_iter((0..100).map(|at| format!("k{at}")));
    for key in &keys {
        assert!(raw.ask(&format!("SETRANGE {key} 1000000 x")).starts_with(':'));
    }
    assert!(raw.ask(&format!("MGET {}", keys.join(" "))).starts_with("-ERR the reply is too large"));
}
