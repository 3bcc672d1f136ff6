//! Logins, and the permissions of users.

use redis::Commands;

use super::{Proxy, kinds};
use crate::programs::users::{add, ended, quorate_as};
use crate::programs::{servers, wait_for};
use crate::shards::builder;

#[test]
fn a_connection_has_the_permissions_of_the_user_that_it_has_logged_in_as() {
    let cluster = builder(1).start().unwrap();
    let servers = servers(&cluster);
    let root = add("", &servers, &["root", "--admin"]);
    let app = add(&root, &servers, &["app", "--read", "app:", "--write", "app:"]);
    let administer = |words: &[&str]| assert_eq!(ended(quorate_as(&root, &servers, words)).0, Some(0));
    let (proxy, secret) = (Proxy::start(&cluster, &[]), app.strip_prefix("app.").unwrap());

    let mut raw = proxy.connect();
    assert_eq!(kinds(&raw.ask("PING ; GET app:a ; HELLO 3 ; EVAL 'return 1' 0 ; MULTI")), ["-NOAUTH"; 5]);
    assert_eq!(kinds(&raw.call(&["AUTH", &"x".repeat(20_000)])), ["-NOAUTH"]);
    let wrong = raw.ask(&format!("AUTH x ; AUTH root {secret} ; AUTH root {app} ; AUTH nobody.{secret}"));
    assert_eq!(kinds(&wrong), ["-WRONGPASS"; 4]);
    for login in [format!("AUTH {app}"), format!("AUTH app {secret}"), format!("HELLO 2 AUTH default {app}")]
    {
        assert!(proxy.connect().ask(&format!("{login} ; SET app:a 1")).ends_with(" ; +OK"));
    }
    let early = proxy.connect().ask(&format!("PING ; AUTH {app} ; GET app:a"));
    assert_eq!(kinds(&early), ["-NOAUTH", "+OK", "$1"]);
    let url = format!("redis://app:{secret}@{}", proxy.address);
    assert_eq!(redis::Client::open(url).unwrap().get_connection().unwrap().get("app:a"), Ok(1));

    // One command without its right does not take the others of its group with it.
    let replies = raw.ask(&format!(
        "AUTH {app} ; INCR app:a ; SET other 1 ; INCR app:a ; GET other ; KEYS * ; KEYS app:*"
    ));
    assert_eq!(kinds(&replies), ["+OK", ":2", "-NOPERM", ":3", "-NOPERM", "-NOPERM", "*[$app:a]"]);
    assert!(replies.contains("quorate users allow app --write other"));
    let replies = raw.ask(r#"MULTI ; DEL app:a ; DEL other ; SET other 1 ; EXEC ; EVAL "return redis.pcall('GET', 'other')" 0 ; GET app:a"#);
    assert_eq!(kinds(&replies)[4..], ["-NOPERM", "-NOPERM", "$3"]);
    let page = proxy.connect().ask(&format!("AUTH {root} ; MSET x 1 y 1 ; SCAN 0 COUNT 1"));
    let cursor = page.split(['$', ' ']).find(|word| word.parse::<u64>().is_ok()).unwrap();
    assert!(raw.ask(&format!("SCAN {cursor} MATCH app:*")).starts_with("-ERR invalid cursor"));
    let digest = raw.ask("SCRIPT LOAD 'return 1'");
    assert_eq!(proxy.connect().ask(&format!("AUTH {root} ; SCRIPT EXISTS {}", &digest[1..])), "+OK ; *[:0]");
    assert_eq!(kinds(&raw.ask(&format!("RESET ; GET app:a ; AUTH {app}"))), ["+RESET", "-NOAUTH", "+OK"]);

    administer(&["users", "remove", "app"]);
    raw.send("GET app:a\r\n");
    raw.assert_ends();
    assert_eq!(kinds(&proxy.connect().ask(&format!("AUTH {app} ; GET app:a"))), ["-WRONGPASS", "-NOAUTH"]);
    administer(&["users", "add", "anonymous", "--read", "app:"]);
    let mut raw = proxy.connect();
    wait_for("the proxy notices that the cluster is open", || (raw.ask("GET app:a") == "$3").then_some(()));
}

#[test]
fn a_local_connection_that_does_not_log_in_has_the_permissions_of_the_proxy() {
    let cluster = builder(1).start().unwrap();
    let servers = servers(&cluster);
    let root = add("", &servers, &["root", "--admin"]);
    let writer = add(&root, &servers, &["writer", "--write", "app:"]);
    let proxy = Proxy::lending(&cluster, &writer);
    let replies =
        proxy.connect().ask("SET app:a 1 EX 900 ; MSET app:b 1 ; GET app:a ; DEL app:a ; SET other 1");
    assert_eq!(kinds(&replies), ["+OK", "+OK", "-NOPERM", ":1", "-NOPERM"]);
}

#[test]
fn a_permission_can_be_for_one_database_and_no_guess_of_a_script_needs_one() {
    let cluster = builder(1).start().unwrap();
    let servers = servers(&cluster);
    let root = add("", &servers, &["root", "--admin"]);
    let app = add(&root, &servers, &["app", "--database", "1", "--read", "app:", "--write", "app:"]);
    let proxy = Proxy::lending(&cluster, &app);
    let mut raw = proxy.connect();
    let replies = raw.ask(
        "GET app:a ; SELECT 11 ; GET app:a ; SELECT 1 ; MSET app:a app:b app:b end ; GET other ; KEYS app:a*",
    );
    assert_eq!(kinds(&replies), ["-NOPERM", "+OK", "-NOPERM", "+OK", "+OK", "-NOPERM", "*[$app:a]"]);
    assert_eq!(
        raw.call(&["EVAL", "return redis.call('GET', redis.call('GET', 'app:a') or 'other')", "0"]),
        "$end"
    );
}

#[test]
fn a_hello_that_is_refused_changes_neither_the_protocol_nor_the_name() {
    let (_cluster, proxy) = super::small(&[]);
    let mut raw = proxy.connect();
    let refused =
        "HELLO 4 ; HELLO x ; HELLO 3 SETNAME a AUTH b ; HELLO 3 OTHER a ; HELLO 3 OTHER a b ; AUTH a b c";
    assert_eq!(kinds(&raw.ask(refused)), ["-NOPROTO", "-ERR", "-ERR", "-ERR", "-ERR", "-ERR"]);
    assert_eq!(kinds(&raw.ask("HELLO 3 SETNAME a AUTH b wrong")), ["-WRONGPASS"]);
    assert_eq!(raw.ask("CLIENT GETNAME"), "$-1");
}

#[test]
fn a_login_without_a_verdict_does_not_leave_the_connection_with_the_permissions_of_the_proxy() {
    // A shard that waits to be added gives no verdict.
    let cluster = builder(1).shard(2).start().unwrap();
    let proxy = Proxy::start(&cluster, &[]);
    let replies = proxy.connect().ask(&format!("PING ; AUTH {} ; PING ; HELLO 3", "x".repeat(43)));
    assert_eq!(kinds(&replies), ["+PONG", "-UNAVAILABLE", "-NOAUTH", "-NOAUTH"]);
}
