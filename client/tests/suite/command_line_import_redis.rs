//! Tests of `quorate import --from-redis`, with a source whose answers the tests decide.

use std::io::{Read, Write};
use std::net::TcpListener;
use std::process::Command;
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, SystemTime};
use std::{fs, thread};

use crate::commands::{end_by_itself, ended, quorate_fed, start};
use crate::programs::users::{add, quorate_as};
use crate::programs::{PATIENCE, Program, quorate, servers};
use crate::redis::small;
use crate::shards::{builder, connect};
use quorate_client::ValueKind;
use quorate_client::blocking::Wait;
use quorate_client::redis::hash;
use quorate_client::redis::resp::{Bytes, Parser, Reply, Request, Version};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value as Json, json};

const MIB: usize = 1 << 20;
const HOUR_MS: i64 = 3_600_000;
const FIELDS: [(&[u8], &[u8]); 2] = [(b"a", b""), (b"b\xff", b"\0\t\n")];

/// Makes the source close the connection, or never answer.
const CLOSE: Reply = Reply::Boolean(false);
const STALL: Reply = Reply::Boolean(true);

/// A source for one connection. It has these keys, two on a page. A key that begins with `h` is a hash with
/// [`FIELDS`], and any other is a string whose value is its name. `script` overrides the answers: it gets each
/// command as a line. Returns the address, and the lines.
fn source(
    keys: &[&[u8]],
    mut script: impl FnMut(&str) -> Option<Reply> + Send + 'static,
) -> (String, Receiver<String>) {
    let keys: Vec<_> = keys.iter().map(|key| Reply::bulk(key.to_vec())).collect();
    let (listener, (log, lines)) = (TcpListener::bind("127.0.0.1:0").unwrap(), channel());
    let address = listener.local_addr().unwrap().to_string();
    thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        let mut parser = Parser::default();
        let mut buffer = Vec::new();
        let mut piece = [0; 4096];
        while let Ok(bytes @ 1..) = stream.read(&mut piece) {
            buffer.extend_from_slice(&piece[..bytes]);
            let (mut input, mut out) = (&buffer[..], Vec::new());
            while let Some(Request::Command(words)) = parser.next(&mut input, MIB).unwrap() {
                let line = words.join(&b' ').escape_ascii().to_string();
                match script(&line).unwrap_or_else(|| usual(&keys, &words)) {
                    reply if reply == CLOSE => return,
                    reply if reply == STALL => {}
                    reply => reply.encode(Version::Two, &mut out),
                }
                _ = log.send(line);
            }
            buffer.drain(..buffer.len() - input.len());
            _ = stream.write_all(&out);
        }
    });
    (address, lines)
}

/// Answers as Redis 7.2 does. A command that writes is unknown.
fn usual(keys: &[Reply], words: &[Bytes]) -> Reply {
    match &words[0][..] {
        b"PING" => Reply::Status("PONG".into()),
        b"INFO" => {
            Reply::bulk("# Cluster\r\ncluster_enabled:0\r\n\r\n# Keyspace\r\ndb0:keys=1,expires=0\r\n")
        }
        b"SCAN" => {
            let page: usize = str::from_utf8(&words[1]).unwrap().parse().unwrap();
            let next = if 2 * page + 2 < keys.len() { page + 1 } else { 0 };
            Reply::Array(vec![
                Reply::bulk(next.to_string()),
                keys.iter().skip(2 * page).take(2).cloned().collect(),
            ])
        }
        b"TYPE" => Reply::Status(if words[1].starts_with(b"h") { "hash" } else { "string" }.into()),
        b"STRLEN" | b"HLEN" | b"MEMORY" => Reply::Integer(2),
        b"PTTL" => Reply::Integer(-1),
        b"GET" => Reply::Bulk(words[1].clone()),
        b"HGETALL" => FIELDS.into_iter().flat_map(<[_; 2]>::from).map(Reply::bulk).collect(),
        b"HPTTL" => Reply::error("ERR unknown command 'HPTTL'"),
        other => panic!("{}", other.escape_ascii()),
    }
}

/// A script that answers the lines that begin with these words.
fn answers(pairs: Vec<(&'static str, Reply)>) -> impl FnMut(&str) -> Option<Reply> + Send {
    move |line| pairs.iter().find(|(start, _)| line.starts_with(start)).map(|(_, reply)| reply.clone())
}

/// Returns the exit code, standard output and standard error.
fn import(servers: &str, from: &str, password: &str, more: &[&str]) -> (Option<i32>, String, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
    command
        .args(["--servers", servers, "import", "--from-redis", from])
        .args(more)
        .env("REDISCLI_AUTH", password);
    if !more.contains(&"--timeout") {
        command.args(["--timeout", "30s"]);
    }
    ended(command.ended())
}

#[test]
fn strings_hashes_and_deadlines_reach_all_shards_and_survive_an_export() {
    let (shards, plain) = (builder(1).start_shards(2).unwrap(), builder(1).start().unwrap());
    // The key `shortened` gets a deadline while it is read, and `hour` loses its own.
    let (mut shortened, mut hour) = ([-1, HOUR_MS].into_iter(), [HOUR_MS, -1].into_iter());
    let script = move |line: &str| match line {
        "PTTL shortened" => shortened.next().map(Reply::Integer),
        "PTTL hour" => hour.next().map(Reply::Integer),
        "PTTL far" => Some(Reply::Integer(i64::MAX)),
        "GET empty" => Some(Reply::bulk("")),
        "GET full" => Some(Reply::bulk(vec![b'x'; MIB])),
        _ => None,
    };
    let keys: [&[u8]; 9] =
        [b"a", b"b", b"\xff\0\r\n", b"hash", b"hour", b"shortened", b"far", b"empty", b"full"];
    let ((from, lines), began) = (source(&keys, script), SystemTime::now());
    let imported = import(&servers(&shards[0]), &from, "", &[]);
    assert_eq!(imported, (Some(0), "9 keys written, 0 skipped\n".into(), String::new()));
    assert_eq!(lines.try_iter().filter(|line| line.starts_with("HPTTL")).count(), 1, "it is asked once");

    let (hour, ended) = (Duration::from_millis(HOUR_MS as u64), SystemTime::now());
    let in_an_hour = began + hour - Duration::from_millis(1)..=ended + hour;
    for format in ["text", "json"] {
        let export = quorate(&servers(&shards[1]), &["export", "--format", format]).printed();
        quorate_fed(&servers(&plain), &["import", "--format", format], export).success();
        for client in [connect(&shards[0]), connect(&plain)] {
            let entry = |key: &[u8]| client.get_many([key]).wait().unwrap().entries.remove(0).unwrap();
            for key in keys {
                let expected = match key {
                    b"hash" | b"hour" => (hash::encode(FIELDS.into_iter()), ValueKind::HASH),
                    b"empty" => (Vec::new(), ValueKind::STRING),
                    b"full" => (vec![b'x'; MIB], ValueKind::STRING),
                    _ => (key.to_vec(), ValueKind::STRING),
                };
                let entry = entry(key);
                assert!((entry.value, entry.kind) == expected, "{}", key.escape_ascii());
                match key {
                    b"hour" | b"shortened" => assert!(in_an_hour.contains(&entry.expires_at.unwrap())),
                    _ => assert_eq!(entry.expires_at.is_some(), key == b"far"),
                }
            }
        }
        quorate(&servers(&plain), &["delete", "--prefix", "h"]).printed();
    }
}

#[test]
fn what_cannot_be_copied_is_counted_by_reason_and_what_is_too_large_is_not_fetched() {
    let (cluster, long) = (builder(1).start().unwrap(), vec![b'k'; 2 * MIB]);
    let keys: [&[u8]; 19] = [
        b"",
        &long,
        b"\0quorate\0user\0x",
        b"list\x1b",
        b"none",
        b"large",
        b"hmany",
        b"hheavy",
        b"grown",
        b"hgrown",
        b"hhuge",
        b"deleted",
        b"hdeleted",
        b"expired",
        b"retyped",
        b"hretyped",
        b"hfields",
        b"hash",
        b"string",
    ];
    let wrong_type = Reply::error("WRONGTYPE Operation against a key holding the wrong kind of value");
    let large = Reply::bulk(vec![b'x'; MIB + 9]);
    let script = answers(vec![
        ("TYPE list", Reply::Status("list".into())),
        ("TYPE none", Reply::Status("none".into())),
        ("STRLEN large", Reply::from(MIB + 1)),
        ("HLEN hmany", Reply::from(MIB)),
        ("MEMORY USAGE hheavy", Reply::from(500 * MIB)),
        ("MEMORY", Reply::error("ERR unknown command")),
        ("GET grown", large.clone()),
        ("HGETALL hgrown", Reply::Array(vec![large.clone(); 2])),
        ("HGETALL hhuge", Reply::Array(vec![large; 34])),
        ("GET deleted", Reply::Null),
        ("HGETALL hdeleted", Reply::Array(vec![])),
        ("PTTL expired", Reply::Integer(-2)),
        ("STRLEN retyped", wrong_type.clone()),
        ("HGETALL hretyped", wrong_type),
        ("HPTTL hfields FIELDS 2 a b\\xff", [-1, HOUR_MS].into_iter().map(Reply::Integer).collect()),
        ("HPTTL", [-1, -1].into_iter().map(Reply::Integer).collect()),
    ]);
    let (from, lines) = source(&keys, script);
    let (code, stdout, stderr) = import(&servers(&cluster), &from, "", &[]);
    let expected = format!(
        r#"2 keys written, 17 skipped
  changed type: 2 keys ("retyped", "hretyped")
  empty key: 1 key ("")
  expired or deleted: 4 keys ("none", "deleted", "hdeleted", …)
  fields with TTLs: 1 key ("hfields")
  key over 4 KiB: 1 key ("{}…")
  reserved key: 1 key ("\x00quorate\x00user\x00x")
  type list: 1 key ("list\x1b")
  value over 1 MiB: 6 keys ("large", "hmany", "hheavy", …)
"#,
        "k".repeat(60)
    );
    assert_eq!((code, stdout), (Some(2), expected), "{stderr}");
    assert!(stderr.starts_with("quorate: 13 keys cannot be copied"), "{stderr}");
    assert_eq!(quorate(&servers(&cluster), &["scan", "--keys-only"]).printed(), "hash\nstring\n");
    let costly = ["GET large", "MEMORY USAGE hmany SAMPLES 0", "HGETALL hmany", "HGETALL hheavy"];
    assert_eq!(lines.try_iter().find(|line| costly.contains(&line.as_str())), None);

    let (from, _) = source(&[b"a", b"b"], answers(vec![("GET b", Reply::Null)]));
    let printed: Json =
        serde_json::from_str(&import(&servers(&cluster), &from, "", &["--format", "json"]).1).unwrap();
    let (reasons, token) =
        (json!([{"reason": "expired or deleted", "count": 1, "keys": ["b"]}]), &printed["token"]);
    assert_eq!(
        printed,
        json!({"written": 1, "skipped": 1, "expired": 1, "reasons": reasons, "token": token})
    );
}

#[test]
fn the_import_logs_in_selects_its_database_and_names_the_others() {
    let (cluster, file) = (builder(1).start().unwrap(), tempfile::NamedTempFile::new().unwrap());
    fs::write(&file, "from a file\r\n").unwrap();
    let by_file = ["--redis-user", "ann", "--redis-password-file", file.path().to_str().unwrap()];
    for (more, expected) in [(&[][..], "AUTH secret"), (&by_file[..], "AUTH ann from a file")] {
        let script = answers(vec![
            ("PING", Reply::error("NOAUTH Authentication required.")),
            ("AUTH", Reply::OK),
            ("SELECT", Reply::OK),
            ("INFO", Reply::bulk("db0:keys=1\r\ndb3:keys=1\r\n")),
        ]);
        let (from, lines) = source(&[b"a"], script);
        let (code, _, stderr) = import(&servers(&cluster), &format!("redis://{from}/3"), "secret", more);
        let notice =
            format!("quorate: database 0 has keys, which are not copied: redis://{from}/0 names it\n");
        assert_eq!((code, stderr), (Some(0), notice));
        assert_eq!(lines.iter().take(4).collect::<Vec<_>>(), ["PING", expected, "INFO", "SELECT 3"]);
    }
    let (from, _) = source(&[b"a"], answers(vec![("INFO", Reply::bulk("cluster_enabled:1\r\n"))]));
    assert_eq!(
        import(&servers(&cluster), &from, "", &["--redis-cluster-node"]).1,
        "1 key written, 0 skipped\n"
    );
}

#[test]
fn a_source_that_cannot_be_read_is_explained_without_the_password() {
    let cluster = builder(1).start().unwrap();
    let fails = |from: &str, password, more: &[&str], expected, words: &str| {
        let (code, _, stderr) = import(&servers(&cluster), from, password, more);
        assert!(
            code == Some(expected) && stderr.contains(words) && !stderr.contains("secret"),
            "{code:?} {stderr}"
        );
    };
    for (command, reply, password, code, words) in [
        ("PING", Reply::error("NOAUTH Authentication required."), "", 1, "needs a password: put"),
        ("PING", Reply::error("DENIED protected mode"), "secret", 1, "refuses PING: DENIED"),
        ("PING", CLOSE, "secret", 4, "a Redis without TLS"),
        (
            "AUTH",
            Reply::error("ERR unknown command 'AUTH', with 'secret'"),
            "secret",
            1,
            "refuses the user or",
        ),
        ("INFO", Reply::bulk("cluster_enabled:1\r\n"), "", 1, "holds only the keys of its own slots"),
        ("INFO", Reply::error("NOPERM no"), "", 1, "refuses INFO"),
        ("SCAN", Reply::error("LOADING the dataset"), "", 4, "refuses SCAN: LOADING"),
        ("SCAN", Reply::OK, "", 1, "does not answer SCAN as Redis does"),
        ("TYPE", Reply::error("NOPERM no"), "", 1, "refuses TYPE a: NOPERM"),
    ] {
        fails(&source(&[b"a"], answers(vec![(command, reply)])).0, password, &[], code, words);
    }
    fails(&source(&[], |_| Some(STALL)).0, "", &["--timeout", "50ms"], 4, "no answer within 50ms");

    let web = TcpListener::bind("127.0.0.1:0").unwrap();
    let from = web.local_addr().unwrap().to_string();
    fails(&format!("rediss://:secret@{from}"), "", &[], 2, "cannot use TLS");
    fails(&format!("redis://ann:secret@{from}"), "", &[], 2, "REDISCLI_AUTH");
    fails(&from, "", &["--redis-password-file", "secret"], 2, "cannot be read");
    let web = thread::spawn(move || {
        let (mut stream, mut received) = (web.accept().unwrap().0, Vec::new());
        stream.write_all(b"HTTP/1.1 400").unwrap();
        _ = stream.read_to_end(&mut received);
        received
    });
    fails(&from, "secret", &[], 1, "does not speak the protocol of Redis");
    assert_eq!(web.join().unwrap(), b"*1\r\n$4\r\nPING\r\n");
}

#[test]
fn an_import_that_ends_half_way_writes_what_it_has_and_says_that_keys_are_missing() {
    let cluster = builder(1).start().unwrap();
    let (from, _) = source(&[b"a", b"b", b"c"], answers(vec![("GET c", CLOSE)]));
    let (code, stdout, stderr) = import(&servers(&cluster), &from, "", &[]);
    assert_eq!((code, stdout.as_str()), (Some(4), "2 keys written, 0 skipped\n"), "{stderr}");
    assert!(stderr.ends_with("; not all keys are copied: run the import again\n"), "{stderr}");

    let (from, lines) = source(&[b"a", b"b", b"c"], answers(vec![("SCAN 1", STALL)]));
    let mut import = start(&servers(&cluster), &["import", "--from-redis", &from]);
    while !lines.recv_timeout(PATIENCE).unwrap().starts_with("SCAN 1") {}
    kill_process(Pid::from_child(&import), Signal::INT).unwrap();
    let (code, _, stderr) = end_by_itself(&mut import);
    assert_eq!(code, Some(130));
    assert_eq!(stderr, "quorate: stopped by a signal; not all keys are copied: run the import again\n");
}

#[test]
fn a_key_that_the_cluster_refuses_is_named() {
    let cluster = builder(1).start().unwrap();
    let (servers, (from, _)) = (&servers(&cluster), source(&[b"a/1", b"b\n", b"a/2"], |_| None));
    let root = &add("", servers, &["root", "--admin"]);
    quorate_as(root, servers, &["users", "add", "anonymous", "--write", "a/"]).printed();
    let (code, stdout, stderr) = import(servers, &from, "", &[]);
    assert_eq!((code, stdout.as_str()), (Some(1), "1 key written, 0 skipped\n"), "{stderr}");
    assert!(stderr.starts_with("quorate: the cluster refuses the key b\\n: "), "{stderr}");
}

#[test]
fn a_proxy_serves_what_was_imported_from_another() {
    let ((_old, from), (new, to)) = (small(&[]), small(&[]));
    let pairs: Vec<_> = (0..2000).map(|number| format!("key{number} {number}")).collect();
    from.connect().ask(&format!("MSET {} ; HSET h b 1 a \"\\xff\" ; EXPIRE h 3600", pairs.join(" ")));
    assert_eq!(import(&servers(&new), &from.address, "", &[]).1, "2001 keys written, 0 skipped\n");
    let mut to = to.connect();
    assert_eq!(to.ask("DBSIZE ; GET key1999 ; HGETALL h"), r":2001 ; $1999 ; *[$b $1 $a $\xff]");
    assert_eq!(to.ask("PERSIST h ; PERSIST key1"), ":1 ; :0");
}

#[test]
fn keys_go_into_the_database_that_they_come_from_unless_another_is_chosen() {
    let (cluster, proxy) = small(&[]);
    for (key, number, more, code) in [
        (b"a", 16, &["--database", "3"][..], 0),
        (b"b", 3, &[], 0),
        (b"c", 3, &["--database", "0"], 0),
        (b"d", 16, &[], 2),
        (b"e", 16, &["--database", "16"], 2),
    ] {
        let (from, _) = source(&[key], answers(vec![("SELECT", Reply::OK)]));
        assert_eq!(import(&servers(&cluster), &format!("redis://{from}/{number}"), "", more).0, Some(code));
    }
    assert_eq!(proxy.connect().ask("KEYS * ; SELECT 3 ; KEYS *"), "*[$c] ; +OK ; *[$a $b]");
}

#[test]
fn an_import_that_leaves_keys_behind_fails_unless_that_was_asked_for() {
    let cluster = builder(1).start().unwrap();
    let list = ("TYPE b", Reply::Status("list".into()));
    let two_databases = ("INFO", Reply::bulk("db0:keys=2\r\ndb5:keys=1\r\n"));
    let no_info = ("INFO", Reply::error("NOPERM no"));
    for (answer, database, more, expected) in [
        (("GET b", Reply::Null), "", &[][..], 0),
        (list.clone(), "", &[], 2),
        (list, "", &["--skip-bad"], 0),
        (two_databases.clone(), "", &["--skip-bad"], 1),
        (two_databases, "/0", &[], 0),
        (no_info.clone(), "/0", &[], 1),
        (no_info, "/0", &["--skip-bad"], 0),
    ] {
        let (from, _) = source(&[b"a", b"b"], answers(vec![answer]));
        let (code, _, said) = import(&servers(&cluster), &format!("redis://{from}{database}"), "", more);
        assert_eq!(code, Some(expected), "{said}");
    }
}

#[test]
fn a_dry_run_fails_unless_applications_can_switch() {
    for (command, kind, more, expected) in [
        ("get", "string", &[][..], 0),
        ("get", "list", &[], 1),
        ("get", "list", &["--format", "json"], 1),
        ("get", "list", &["--skip-bad"], 0),
        ("lpush", "string", &["--skip-bad"], 1),
    ] {
        let statistics = Reply::bulk(format!("cmdstat_{command}:calls=1\r\n"));
        let script = vec![("INFO commandstats", statistics), ("TYPE", Reply::Status(kind.into()))];
        let (from, _) = source(&[b"a"], answers(script));
        let (code, report, said) = import(&from, &from, "", &[&["--dry-run"], more].concat());
        assert_eq!(code, Some(expected), "{report}{said}");
    }
}

#[test]
fn a_replica_is_a_source_only_while_it_has_its_link() {
    let cluster = builder(1).start().unwrap();
    for (link, expected) in [("down", 4), ("up", 0)] {
        let info = Reply::bulk(format!("role:slave\r\nmaster_link_status:{link}\r\n"));
        let (code, _, said) =
            import(&servers(&cluster), &source(&[b"a"], answers(vec![("INFO", info)])).0, "", &[]);
        assert_eq!((code, said.contains("without a link")), (Some(expected), link == "down"), "{said}");
    }
}

#[test]
fn a_dry_run_needs_no_cluster_and_says_what_keeps_applications_from_switching() {
    let usual = "cmdstat_get:calls=9,usec=1\r\ncmdstat_client|list:calls=1\r\ncmdstat_psync:calls=1\r\n";
    let judged = |script| {
        let (from, _) = source(&[b"a", b"large", b"queue"], answers(script));
        import(&from, &from, "", &["--dry-run"]).1
    };
    let unlimited = ("INFO memory", Reply::bulk("maxmemory:0\r\nmaxmemory_policy:allkeys-lru\r\n"));
    assert!(judged(vec![("INFO commandstats", Reply::bulk(usual)), unlimited]).starts_with("you can switch"));
    assert!(judged(vec![("INFO commandstats", Reply::error("NOPERM"))]).contains("in use are unknown"));
    let said = judged(vec![
        ("INFO commandstats", Reply::bulk(format!("{usual}cmdstat_lpush:calls=7,usec=1\r\n"))),
        ("INFO memory", Reply::bulk("maxmemory_policy:allkeys-lru\r\n")),
        ("TYPE queue", Reply::Status("list".into())),
        ("STRLEN large", Reply::Integer(2_000_000)),
    ]);
    let expected = [
        "do not switch",
        "lacks these",
        "LPUSH: 7 calls",
        "allkeys-lru",
        "write 1 key",
        "type list",
        "over 1 MiB",
    ];
    assert!(
        said.lines().count() == 7 && said.lines().zip(expected).all(|(line, phrase)| line.contains(phrase)),
        "{said}"
    );
}

#[test]
fn a_dry_run_ignores_the_greetings_of_sentinel_but_no_other_channel() {
    let statistics =
        "cmdstat_publish:calls=9\r\ncmdstat_subscribe:calls=1\r\ncmdstat_pubsub|channels:calls=1\r\n";
    let fits = |channels: &[&'static str]| {
        let channels = channels.iter().copied().map(Reply::bulk).collect();
        let script = vec![("INFO commandstats", Reply::bulk(statistics)), ("PUBSUB CHANNELS", channels)];
        let (from, _) = source(&[b"a"], answers(script));
        import(&from, &from, "", &["--dry-run"]).1.starts_with("you can switch")
    };
    assert!(fits(&["__sentinel__:hello"]));
    assert!(!fits(&["__sentinel__:hello", "news"]));
    assert!(!fits(&[]));
}
