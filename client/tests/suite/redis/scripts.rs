//! Lua scripts against a cluster. The interpreter has tests of its own.

use super::{kinds, small};

#[test]
fn writes_stay_after_an_error_and_are_discarded_at_a_limit() {
    let (_cluster, proxy) = small(&[]);
    let mut raw = proxy.connect();
    let endings = [
        ("error('mine')", "mine", "$1"),
        ("pcall(function() while true do end end)", "nothing was written", "$-1"),
        ("pcall(string.rep, 'a', 2^30)", "nothing was written", "$-1"),
    ];
    for (ending, error, value) in endings {
        let reply = raw.call(&["EVAL", &format!("redis.call('INCR', KEYS[1]) {ending}"), "1", ending]);
        assert!(reply.starts_with("-ERR ") && reply.contains(error), "{reply}");
        assert_eq!(raw.call(&["GET", ending]), value);
    }
}

#[test]
fn a_script_that_finds_its_keys_on_the_way_writes_once() {
    let (_cluster, proxy) = small(&[]);
    let mut raw = proxy.connect();
    raw.ask("MSET first second second third third end");
    let script = "redis.call('INCR', KEYS[1]) local key = 'first' \
                  for _ = 1, 3 do key = select(2, pcall(redis.call, 'GET', key)) end return key";
    assert_eq!(raw.call(&["EVAL", script, "1", "runs"]), "$end");
    assert_eq!(raw.ask("GET runs"), "$1");
}

#[test]
fn a_script_cannot_wait_for_copies_of_writes_that_are_not_yet_committed() {
    let (_cluster, proxy) = small(&[]);
    let reply = proxy.connect().call(&["EVAL", "return redis.call('WAIT', 1, 0)", "0"]);
    assert!(reply.starts_with("-ERR This Redis command is not allowed from script"), "{reply}");
}

#[test]
fn a_loaded_script_runs_by_its_digest_until_it_is_flushed() {
    let (_cluster, proxy) = small(&[]);
    let mut raw = proxy.connect();
    let digest = raw.call(&["SCRIPT", "LOAD", "return redis.call('INCRBY', KEYS[1], ARGV[1] * 1000)"]);
    let run = format!("{} 1 count 60", &digest[1..]);
    assert_eq!(raw.ask(&format!("EVALSHA {run} ; EVALSHA {run}")), ":60000 ; :120000");
    let replies = raw.ask(&format!("EVALSHA_RO {run} ; SCRIPT FLUSH ; EVALSHA {run} ; GET count"));
    assert_eq!(kinds(&replies), ["-ERR", "+OK", "-NOSCRIPT", "$120000"]);
}
