//! What a client may send beyond the limits, or instead of RESP.

use std::net::Shutdown;

use quorate_client::limits::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
use redis::Commands;

use super::{kinds, small};

#[test]
fn bytes_that_are_no_command_end_the_connection_after_the_commands_before_them() {
    let (_cluster, proxy) = small(&[]);
    let (long, deep) = ("x".repeat(64 << 10), "*1\r\n".repeat(1000));
    let wrong = [
        "*x\r\n",
        "*1\r\n$-1\r\n",
        "*1\r\n$1\r\nabc\r\n",
        "*1\r\n$9999999999\r\n",
        "GET 'a\r\n",
        &long,
        &deep,
    ];
    for (count, wrong) in (1..).zip(wrong.into_iter().chain(["POST / HTTP/1.1\r\n\r\nDEL n\r\n"])) {
        let mut raw = proxy.connect();
        raw.send(format!("INCR n\r\n{wrong}"));
        assert_eq!(raw.reply(), format!(":{count}"));
        assert!(raw.reply().starts_with("-ERR Protocol error: "), "{wrong}");
        assert_eq!(raw.reply(), "");
    }
}

#[test]
fn a_command_that_is_too_large_is_refused_before_its_bytes_come_and_the_connection_goes_on() {
    let (_cluster, proxy) = small(&[]);
    let mut raw = proxy.connect();
    raw.send(format!("MULTI\r\nSET a 1\r\n*3\r\n$3\r\nSET\r\n${}\r\n", VALUE_BYTES_MAX + 1));
    assert_eq!([raw.reply(), raw.reply()], ["+OK", "+QUEUED"]);
    assert!(raw.reply().starts_with("-ERR the command is too large"));
    raw.send("x".repeat(VALUE_BYTES_MAX + 1) + "\r\n$1\r\nv\r\n");
    assert_eq!(kinds(&raw.ask("EXEC ; EXISTS a")), ["-EXECABORT", ":0"]);
    raw.send("*2000000000\r\n");
    assert!(raw.reply().starts_with("-ERR the command is too large"));
}

#[test]
fn keys_values_and_hashes_reach_the_limits_of_the_store_and_no_more() {
    let (_cluster, proxy) = small(&[]);
    let mut raw = proxy.connect();
    let (key, value) = ("k".repeat(KEY_BYTES_MAX), "v".repeat(VALUE_BYTES_MAX));
    assert_eq!([raw.call(&["SET", &key, &value]), raw.call(&["HSET", "h", "f", &value[6..]])], ["+OK", ":1"]);
    let longer = key.clone() + "k";
    for over in [
        &["APPEND", &key, "v"][..],
        &["GET", &longer],
        &["HSET", "h", "", ""],
        &["MSET", "a", &value, "b", &value],
    ] {
        assert!(raw.call(over).starts_with("-ERR "), "{}", over[0]);
    }
    assert_eq!(raw.ask("HLEN h ; EXISTS a b ; HSET h f short g 1"), ":1 ; :0 ; :1");
    let many = raw.call(&[&["MGET"][..], &[&*key; 100]].concat());
    assert!(many.starts_with("-ERR the reply is too large"));
}

#[test]
#[ignore = "slow: fills a limit"]
fn mget_exists_and_del_take_more_than_one_request_of_the_store_does() {
    let (cluster, proxy) = small(&[]);
    let splitting = super::Proxy::start(&cluster, &["--split-across-slots"]);
    let mut library = proxy.library();
    for (count, key_bytes, value_bytes) in [(5000, 8, 1), (5, 8, VALUE_BYTES_MAX), (600, KEY_BYTES_MAX, 1)] {
        let keys: Vec<_> = (0..count).map(|at| format!("{at:0key_bytes$}")).collect();
        let mut all = redis::pipe();
        keys.iter().for_each(|key| _ = all.set(key, vec![7u8; value_bytes]).ignore());
        all.exec(&mut library).unwrap();
        for proxy in [&proxy, &splitting] {
            let values: Vec<Vec<u8>> = proxy.library().mget(&keys).unwrap();
            assert!(values.len() == count && values.iter().all(|value| value.len() == value_bytes));
        }
        assert_eq!(
            [library.exists(&keys), splitting.library().del(&keys), library.exists(&keys)],
            [Ok(count), Ok(count), Ok(0)]
        );
    }
}

#[test]
fn a_pattern_that_takes_too_many_steps_is_refused_by_each_scan() {
    let (_cluster, proxy) = small(&[]);
    let (mut raw, pattern) = (proxy.connect(), format!("*{}b", "a".repeat(1000)));
    for name in (0..3).map(|at| format!("{at:a>KEY_BYTES_MAX$}")) {
        assert_eq!(raw.ask(&format!("SET {name} 1 ; HSET h {name} 1")), "+OK ; :1");
    }
    for scan in ["KEYS", "SCAN 0 MATCH", "HSCAN h 0 MATCH"] {
        assert!(
            raw.ask(&format!("{scan} {pattern}")).starts_with("-ERR the pattern takes too long"),
            "{scan}"
        );
    }
}

#[test]
fn a_transaction_that_loads_too_many_scripts_writes_nothing() {
    let (_cluster, proxy) = small(&[]);
    let (mut raw, load) = (proxy.connect(), format!(" ; SCRIPT LOAD --{}", "x".repeat(50_000)));
    for (count, outcome, exists) in [(21, "-ERR", ":0"), (20, "*[+OK", ":1")] {
        let replies = raw.ask(&format!("MULTI ; SET a 1{} ; EXEC ; EXISTS a", load.repeat(count)));
        assert_eq!(kinds(&replies)[count + 2..], [outcome, exists]);
    }
}

/// Libraries write a whole pipeline before they read the first reply.
#[test]
#[ignore = "slow: fills a limit"]
fn a_long_pipeline_is_answered_in_order_although_its_client_reads_only_at_the_end() {
    let (_cluster, proxy) = small(&[]);
    let (mut raw, text) = (proxy.connect(), "x".repeat(1000));
    let step = redis::pipe().incr("n", 1).cmd("ECHO").arg(&text).get_packed_pipeline();
    raw.send(step.repeat(20_000));
    raw.0.get_ref().shutdown(Shutdown::Write).unwrap();
    for count in 1..=20_000 {
        assert_eq!((raw.reply(), raw.reply().len()), (format!(":{count}"), 1001));
    }
    assert_eq!(raw.reply(), "");
}

#[test]
fn a_client_that_reads_no_reply_is_not_served_further_and_others_are() {
    let (_cluster, proxy) = small(&[]);
    let (mut stalled, mut other) = (proxy.connect(), proxy.connect());
    assert_eq!(other.ask("SETRANGE large 1048575 x"), ":1048576");
    stalled.send("INCR n\r\nGET large\r\n".repeat(1000));
    let mut served = || other.ask("INCRBY n 0")[1..].parse::<u32>().unwrap();
    crate::programs::wait_for("its room is full", || (served() >= 64).then_some(()));
    // Each call lets the other connection have a turn. Its room, one more group, and the sockets hold less than this.
    assert!((0..200).all(|_| served() < 200));
    assert_eq!(stalled.reply(), ":1");
}
