//! What single commands answer.

use std::collections::{BTreeSet, HashMap};
use std::time::{Duration, SystemTime};

use quorate_client::ValueKind;
use quorate_client::blocking::Wait;
use redis::Commands;

use super::{Proxy, kinds, small};
use crate::programs::{cluster, text_of, wait_for};
use crate::shards::connect;

/// A command that comes alone may take another way to the store than one in a group.
#[test]
fn commands_answer_as_redis_does_whether_they_come_alone_or_in_a_pipeline() {
    let (_cluster, proxy) = small(&["--allow-flush"]);
    let mut raw = proxy.connect();
    for block in include_str!("../../transcripts/redis").split("\n\n").skip(1) {
        let (commands, expected): (Vec<_>, Vec<_>) =
            block.lines().filter_map(|line| line.split_once(" → ")).unzip();
        assert_eq!(raw.ask("FLUSHALL"), "+OK");
        for (command, expected) in commands.iter().zip(&expected) {
            assert_eq!(raw.ask(command).trim_end(), *expected, "{command} in\n{block}");
        }
        assert_eq!(raw.ask("FLUSHALL"), "+OK");
        let together = raw.ask(&commands.join(" ; "));
        assert_eq!(together.split(" ; ").map(str::trim_end).collect::<Vec<_>>(), expected, "{block}");
    }
}

#[test]
fn hello_changes_the_form_of_the_replies_after_it_and_of_no_earlier_one() {
    let (_cluster, proxy) = small(&[]);
    let replies = proxy.connect().ask("HSET h f 1 ; HGETALL h ; GET a ; HELLO 3 SETNAME shop ; HGETALL h ; GET a ; INFO persistence ; CLIENT GETNAME");
    let hello =
        "%[$server $redis $version $7.2.0 $proto :3 $id :1 $mode $standalone $role $master $modules *[]]";
    assert_eq!(
        replies,
        format!(
            r":1 ; *[$f $1] ; $-1 ; {hello} ; %[$f $1] ; _ ; =txt:# Persistence\r\nloading:0\r\n ; $shop"
        )
    );
}

#[test]
fn each_command_that_the_proxy_lists_is_answered_and_is_in_the_manual() {
    let (_cluster, proxy) = small(&[]);
    let all: Vec<Vec<redis::Value>> = redis::cmd("COMMAND").query(&mut proxy.library()).unwrap();
    let manual = include_str!("../../../../docs/redis.md");
    let words: BTreeSet<_> =
        manual.split(|letter: char| !letter.is_ascii_uppercase() && letter != '_').collect();
    assert!(all.len() > 70);
    for command in all {
        let name: String = redis::from_redis_value_ref(&command[0]).unwrap();
        let arity: i64 = redis::from_redis_value_ref(&command[1]).unwrap();
        let reply = proxy.connect().ask(&(name.clone() + &" 1".repeat(arity.unsigned_abs() as usize - 1)));
        assert!(
            !reply.is_empty() && !reply.contains("unknown command") && !reply.contains("wrong number"),
            "{name}: {reply}"
        );
        assert!(words.contains(&*name.to_uppercase()), "the manual lacks {name}");
    }
}

#[test]
fn a_real_library_keeps_a_session_a_counter_and_a_lock_in_both_versions_of_the_protocol() {
    let (_cluster, proxy) = small(&[]);
    for version in ["resp2", "resp3"] {
        let client = redis::Client::open(format!("redis://{}/?protocol={version}", proxy.address)).unwrap();
        let (mut library, key) = (client.get_connection().unwrap(), |name| format!("{version}:{name}"));
        let (): () = library.hset_multiple(key("session"), &[("user", "ann"), ("theme", "dark")]).unwrap();
        let session: HashMap<String, String> = library.hgetall(key("session")).unwrap();
        assert_eq!((session.len(), &*session["user"]), (2, "ann"));
        let counted = redis::pipe()
            .atomic()
            .incr(key("hits"), 2)
            .expire(key("hits"), 900)
            .ttl(key("hits"))
            .query(&mut library);
        assert_eq!(counted, Ok((2, true, 900)));
        assert_eq!(
            [library.set_nx(key("lock"), "me"), library.set_nx(key("lock"), "you")],
            [Ok(true), Ok(false)]
        );
        let release = redis::Script::new(
            "return redis.call('GET', KEYS[1]) == ARGV[1] and redis.call('DEL', KEYS[1]) or 0",
        );
        assert_eq!(
            ["you", "me"].map(|holder| release.key(key("lock")).arg(holder).invoke(&mut library)),
            [Ok(0), Ok(1)]
        );
    }
}

#[test]
fn native_clients_share_strings_and_deadlines_with_the_proxy_and_keep_their_own_kinds() {
    let (cluster, proxy) = small(&[]);
    let (client, mut raw) = (connect(&cluster), proxy.connect());
    client
        .set("native", "1")
        .expires_at(SystemTime::UNIX_EPOCH + Duration::from_secs(4_102_444_800))
        .wait()
        .unwrap();
    client.set("own", "x").kind(ValueKind(9)).wait().unwrap();
    client.set("broken", "x").kind(ValueKind::HASH).wait().unwrap();
    assert_eq!(
        raw.ask("APPEND native 2 ; EXPIRETIME native ; TYPE own ; RENAME own moved ; HSET h f v"),
        ":2 ; :4102444800 ; +unknown ; +OK ; :1"
    );
    assert_eq!(kinds(&raw.ask("GET moved ; HGETALL broken ; HSET broken f v")), ["-WRONGTYPE"; 3]);
    assert_eq!(text_of(&client, "native").unwrap(), "12");
    let found = client.get_many(["moved", "h"]).wait().unwrap().entries.into_iter().flatten();
    assert!(
        found
            .map(|entry| (entry.kind, entry.value))
            .eq([(ValueKind(9), b"x".into()), (ValueKind::HASH, b"\x01\x01f\x01v".to_vec())])
    );
}

#[test]
fn a_counter_that_is_written_all_the_time_expires() {
    let (_cluster, proxy) = small(&[]);
    let mut raw = proxy.connect();
    for (count, again) in [("INCR a", ":1"), ("INCR a ; EXISTS b", ":1 ; :0")] {
        assert_eq!(raw.ask("SET a 5 PX 30"), "+OK");
        wait_for("it begins again", || (raw.ask(count) == again).then_some(()));
    }
}

#[test]
fn a_scan_finds_each_key_once_and_a_page_can_be_asked_for_again() {
    let (_cluster, proxy) = small(&[]);
    let (mut library, keys): (_, Vec<_>) =
        (proxy.library(), (0..250).map(|at| format!("item:{at:03}")).collect());
    let (): () = library
        .mset(&keys.iter().map(String::as_str).chain(["a", "z"]).map(|key| (key, 1)).collect::<Vec<_>>())
        .unwrap();
    assert_eq!(library.scan_match("item:*").unwrap().collect::<Result<Vec<String>, _>>().unwrap(), keys);
    let mut page = |cursor: u64| redis::cmd("SCAN").arg(cursor).query::<(u64, Vec<String>)>(&mut library);
    let (cursor, _) = page(0).unwrap();
    assert!(cursor < 1 << 53);
    assert_eq!([page(cursor).unwrap().1, page(cursor).unwrap().1], [&keys[9..19]; 2]);
    assert!(page(7).unwrap_err().to_string().contains("begin again with 0"));
}

#[test]
fn what_differs_from_redis_on_purpose_is_refused_with_the_reason() {
    let (_cluster, proxy) = small(&["--no-scripts"]);
    let mut raw = proxy.connect();
    assert_eq!(raw.ask("SET a 1"), "+OK");
    for (command, reason) in [
        ("FLUSHDB", "--allow-flush"),
        ("EVAL 'return 1' 0", "--no-scripts"),
        ("SCRIPT LOAD 'return 1'", "--no-scripts"),
        ("SELECT 16", "out of range"),
        ("LPUSH a 1", "unknown command 'LPUSH'"),
        ("SET '' 1", "key"),
        (r#"DEL a "\x00quorate\x00user\x00root""#, "belongs to the cluster"),
        ("WAITAOF 1 0 0", "--durability fsync"),
        ("COMMAND DOCS", "unknown subcommand"),
        (&format!("CONFIG GET{}", " *".repeat(65)), "at most 64 patterns"),
    ] {
        let reply = raw.ask(command);
        assert!(reply.starts_with("-ERR") && reply.contains(reason), "{command}: {reply}");
    }
    assert_eq!(
        kinds(&raw.ask("MULTI ; DEL a ; KEYS * ; EXEC ; GET a")),
        ["+OK", "+QUEUED", "-ERR", "-EXECABORT", "$1"]
    );
}

#[test]
fn wait_counts_the_followers_that_hold_the_writes_of_the_connection() {
    let mut cluster = cluster();
    let proxy = Proxy::start(&cluster, &[]);
    let mut raw = proxy.connect();
    assert_eq!(
        raw.ask("WAIT 1 0 ; SET a 1 ; WAIT 2 0 ; INCR b ; WAITAOF 1 2 0 ; DEL a ; WAIT 7 0"),
        ":2 ; +OK ; :2 ; :1 ; *[:1 :2] ; :1 ; :2"
    );
    let leader = cluster.leader().unwrap();
    let follower = cluster.nodes().find(|node| *node != leader).unwrap();
    cluster.kill(follower).unwrap();
    assert_eq!(raw.ask("SET a 2 ; WAIT 1 0 ; WAIT 2 50"), "+OK ; :1 ; :1");
    raw.send("WAIT 2 0\r\n");
    cluster.restart(follower).unwrap();
    assert_eq!(raw.reply(), ":2");
}

/// The first fields of a group are searched, and later ones are looked up in the decoded hash.
#[test]
fn the_fields_of_a_hash_in_the_released_format_are_found_with_and_without_decoding_it() {
    let (cluster, proxy) = small(&[]);
    let client = connect(&cluster);
    let mut raw = proxy.connect();
    let stored = b"\x01\x01a\x01b\x01b\x00";
    client.set("h", &stored[..]).kind(ValueKind::HASH).wait().unwrap();
    client.set("cut", &stored[..7]).kind(ValueKind::HASH).wait().unwrap();
    assert_eq!(
        raw.ask(&format!("HMGET h{}", " a b c".repeat(10))),
        format!("*[{}]", ["$b $ $-1"; 10].join(" "))
    );
    assert_eq!(
        kinds(&raw.ask("HGET h a ; HSET h a 1 ; HGET h a ; HGET cut a")),
        ["$b", ":0", "$1", "-WRONGTYPE"]
    );
}
