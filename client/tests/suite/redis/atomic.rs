//! Transactions and scripts are atomic, and commands keep their order, also with several proxies and hot keys.

use std::thread;

use quorate_client::blocking::Wait;
use quorate_client::limits::VALUE_BYTES_MAX;

use super::{Proxy, kinds, small};
use crate::shards::{builder, connect};

/// Adds one to a key without `INCR`, and returns the sum.
pub(super) const STEP: &str =
    "local n = (redis.call('GET', KEYS[1]) or 0) + 1 redis.call('SET', KEYS[1], n) return n";

#[test]
fn each_way_to_count_gives_every_number_once_through_two_proxies() {
    let (cluster, first) = small(&[]);
    let proxies = [first, Proxy::start(&cluster, &[])];
    let script = format!(r#"EVAL "{STEP}" 1 n"#);
    let ways = ["INCR n", "INCR n ; INCR n", "MULTI ; INCR n ; EXEC", &script];
    let mut numbers: Vec<u32> = thread::scope(|scope| {
        let count = |client: usize| {
            let (mut raw, way) = (proxies[client % 2].connect(), ways[client / 2 % 4]);
            scope.spawn(move || (0..25).map(|_| raw.ask(way)).collect::<Vec<_>>().join(" "))
        };
        let replies: Vec<_> = (0..16).map(count).collect();
        let replies: Vec<_> = replies.into_iter().map(|thread| thread.join().unwrap()).collect();
        replies
            .iter()
            .flat_map(|text| text.split([' ', ':', '[', ']']).filter_map(|word| word.parse().ok()))
            .collect()
    });
    numbers.sort_unstable();
    assert_eq!(numbers, (1..=500).collect::<Vec<_>>());
}

#[test]
fn transfers_between_hot_keys_keep_the_sum_that_any_reader_sees() {
    let (_cluster, proxy) = small(&[]);
    let keys = ["a", "b", "c", "d"];
    assert_eq!(proxy.connect().ask("MSET a 1000 b 1000 c 1000 d 1000"), "+OK");
    thread::scope(|scope| {
        for client in 0..12 {
            let (mut raw, mut random) = (proxy.connect(), fastrand::Rng::with_seed(client));
            scope.spawn(move || {
                for _ in 0..40 {
                    let (from, to) = (keys[random.usize(..4)], keys[random.usize(..4)]);
                    assert!(!raw.ask(&format!("MULTI ; DECR {from} ; INCR {to} ; EXEC")).contains(" ; -"));
                    let seen = raw.ask("MGET a b c d");
                    let numbers = seen.split(['$', ' ', ']']).filter_map(|word| word.parse::<i64>().ok());
                    assert_eq!(numbers.sum::<i64>(), 4000, "{seen}");
                }
            });
        }
    });
}

#[test]
fn exec_is_aborted_by_each_change_of_a_watched_key_and_by_nothing_else() {
    let (cluster, proxy) = small(&[]);
    let (mut own, mut other) = (proxy.connect(), proxy.connect());
    for (change, aborts) in [
        ("SET a 1", true),
        ("DEL a", true),
        ("EXPIRE a 900", true),
        ("SET absent 1", true),
        ("SETNX a 2", false),
        ("PERSIST a", false),
        ("SET b 1", false),
    ] {
        assert_eq!(kinds(&own.ask("DEL absent done ; SET a 1 ; WATCH a absent"))[1..], ["+OK"; 2]);
        other.ask(change);
        let expected = if aborts { "+OK ; +QUEUED ; *-1 ; :0" } else { "+OK ; +QUEUED ; *[+OK] ; :1" };
        assert_eq!(own.ask("MULTI ; SET done 1 ; EXEC ; EXISTS done"), expected, "{change}");
    }
    assert_eq!(own.ask("WATCH a"), "+OK");
    connect(&cluster).set("a", "native").wait().unwrap();
    assert_eq!(own.ask("WATCH a ; MULTI ; EXEC"), "+OK ; +OK ; *-1");
}

/// A library sends the transaction without waiting for the answer to `WATCH`.
#[test]
fn exec_is_aborted_after_a_watch_that_has_failed() {
    let (_cluster, proxy) = small(&[]);
    let replies = proxy.connect().ask("WATCH a '' ; MULTI ; SET a 1 ; EXEC ; MULTI ; EXISTS a ; EXEC");
    assert_eq!(kinds(&replies), ["-ERR", "+OK", "+QUEUED", "-EXECABORT", "+OK", "+QUEUED", "*[:0]"]);
    // The second has too many words, which is known before its name.
    let (mut raw, long) = (proxy.connect(), "k".repeat(VALUE_BYTES_MAX + 1));
    for (name, keys, outcome) in [
        ("WATCH", vec![&*long], "-EXECABORT"),
        ("WATCH", vec![""; 1 << 19], "-EXECABORT"),
        ("GET", vec![&long], "*[+OK]"),
    ] {
        assert!(raw.call(&[vec![name], keys].concat()).starts_with("-ERR the command is too large"));
        assert_eq!(kinds(&raw.ask("MULTI ; SET a 1 ; EXEC")), ["+OK", "+QUEUED", outcome]);
    }
    assert_eq!(kinds(&raw.ask("WATCH '' ; WATCH a ; MULTI ; EXEC")), ["-ERR", "+OK", "+OK", "*-1"]);
}

#[test]
fn a_failed_watch_is_forgotten_when_its_connection_has_been_idle() {
    let (_cluster, proxy) = small(&[]);
    let (mut pooled, mut slow) = (proxy.connect(), proxy.connect());
    assert_eq!(kinds(&pooled.ask("WATCH ''")), ["-ERR"]);
    assert_eq!(kinds(&slow.ask("WATCH '' ; MULTI")), ["-ERR", "+OK"]);
    thread::sleep(std::time::Duration::from_secs(2)); // The silence is what is tested.
    assert_eq!(pooled.ask("MULTI ; SET order paid ; EXEC"), "+OK ; +QUEUED ; *[+OK]");
    assert_eq!(kinds(&slow.ask("DEL order ; EXEC ; GET order")), ["+QUEUED", "-EXECABORT", "$paid"]);
}

#[test]
fn a_script_may_follow_keys_that_it_has_not_declared() {
    let (_cluster, proxy) = small(&[]);
    let mut raw = proxy.connect();
    assert_eq!(raw.ask("MSET a b b c c d"), "+OK");
    let follow = "local key = 'a' while redis.call('EXISTS', key) == 1 do key = redis.call('GETDEL', key) end return key";
    assert_eq!(
        raw.ask(&format!(r#"INCR n ; EVAL "{follow}" 0 ; INCR n ; EXISTS a b c"#)),
        ":1 ; $d ; :2 ; :0"
    );
}

#[test]
#[ignore = "slow: fills a limit"]
fn a_unit_over_a_limit_writes_nothing_and_those_around_it_are_done() {
    let (_cluster, proxy) = small(&[]);
    let mut raw = proxy.connect();
    for over in [
        "while true do end",
        "for i = 1, 5000 do redis.pcall('SETRANGE', 'k' .. i, 1000000, 'x') end",
        "for i = 1, 4100 do redis.pcall('SET', 'k' .. i, 'x') end",
    ] {
        let replies = raw
            .ask(&format!(r#"SET n 0 ; INCR n ; EVAL "redis.call('INCR', 'n') {over}" 0 ; INCR n ; DBSIZE"#));
        assert_eq!(kinds(&replies), ["+OK", ":1", "-ERR", ":2", ":1"], "{replies}");
    }
}

#[test]
fn at_the_memory_limit_writes_are_refused_and_a_lock_can_still_be_released() {
    let cluster = builder(1).settings(|node| node.memory_bytes_max = 2 << 20).start().unwrap();
    let proxy = Proxy::start(&cluster, &[]);
    let mut raw = proxy.connect();
    assert_eq!(raw.ask("SET lock me"), "+OK");
    for bytes in [500_000, 20_000, 1000, 0] {
        let full = (0..1000)
            .map(|at| raw.ask(&format!("SETRANGE {at}/{bytes} {bytes} x")))
            .find(|reply| reply.starts_with('-'));
        assert!(full.as_ref().is_some_and(|reply| reply.starts_with("-OOM ")), "{full:?}");
    }
    let release = "return redis.call('GET', KEYS[1]) == 'me' and redis.call('DEL', KEYS[1])";
    let replies =
        raw.ask(&format!(r#"SETRANGE a 999 x ; GET lock ; EVAL "{release}" 1 lock ; EXISTS a lock"#));
    assert_eq!(kinds(&replies), ["-OOM", "$me", ":1", ":0"]);
}

/// One read cannot hold these values, and a transaction cannot be split. So it would fail if it fetched them.
#[test]
fn commands_that_need_no_value_fetch_none_and_leave_it_whole() {
    let (_cluster, proxy) = small(&[]);
    let mut raw = proxy.connect();
    let keys = ["a", "b", "c", "d"];
    let value = "v".repeat(900_000);
    keys.iter().for_each(|key| assert_eq!(raw.call(&["HSET", key, "f", &value]), ":1"));
    assert_eq!(raw.ask("SET small 1 ; WATCH a b c d"), "+OK ; +OK");
    let mut transaction = |commands: &str, replies: &str| {
        let said = raw.ask(&format!("MULTI ; {commands} ; EXEC"));
        assert!(said.ends_with(&format!("*[{replies}]")), "{commands}: {said}");
    };
    for (command, reply) in [
        ("EXISTS _", ":1"),
        ("TYPE _", "+hash"),
        ("TTL _", ":-1"),
        ("PERSIST _", ":0"),
        ("EXPIRE _ 9000 XX", ":0"),
        ("SETNX _ v", ":0"),
        ("SET _ v NX", "$-1"),
        ("EXISTS _ ; GET small", ":1 $1"),
    ] {
        transaction(&keys.map(|key| command.replace('_', key)).join(" ; "), &[reply; 4].join(" "));
    }
    let script = "return {redis.call('EXISTS', 'a', 'b', 'c', 'd'), redis.call('HSTRLEN', 'b', 'f')}";
    transaction(&format!(r#"EVAL "{script}" 4 a b c d"#), "*[:4 :900000]");
    transaction(&format!(r#"EVAL "{script}" 0"#), "*[:4 :900000]");
    transaction("EXPIREAT a 4000000000 ; EXPIRE b 9000 ; EXISTS c d ; RENAME b e", ":1 :1 :2 +OK");
    transaction("EXPIRETIME a ; HSTRLEN a f ; HSTRLEN e f", ":4000000000 :900000 :900000");
    transaction(r#"TTL c ; EVAL "return redis.call('HSTRLEN', 'c', 'f')" 0"#, ":-1 :900000");
    transaction("DEL a c ; UNLINK d e", ":2 :2");
}

#[test]
fn keys_with_and_without_their_values_are_read_at_one_moment() {
    let (_cluster, proxy) = small(&[]);
    let (mut writer, mut reader) = (proxy.connect(), proxy.connect());
    let writing = thread::spawn(move || {
        for (command, reply) in [("MSET a 1 b 1", "+OK"), ("DEL a b", ":2")].repeat(200) {
            assert_eq!(writer.ask(command), reply);
        }
    });
    while !writing.is_finished() {
        let seen = reader.ask("MULTI ; GET a ; EXISTS b ; EXEC");
        assert!(seen.ends_with("*[$1 :1]") || seen.ends_with("*[$-1 :0]"), "{seen}");
    }
    writing.join().unwrap();
}
