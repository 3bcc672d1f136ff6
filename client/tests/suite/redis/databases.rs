//! The databases 0 to 15.

use redis::Commands;

use super::{Proxy, kinds, small};
use crate::commands::quorate_fed;
use crate::programs::users::add;
use crate::programs::{Program, quorate, servers};
use crate::shards::builder;

#[test]
fn each_database_sees_and_clears_only_its_own_keys() {
    let shards = builder(1).start_shards(2).unwrap();
    let proxy = Proxy::start(&shards[0], &["--split-across-slots"]);
    let mut raw = proxy.connect();
    // Database 0 has keys on both sides of the others.
    raw.ask(r#"SET a 0 ; SET "\xff" 0 ; SET "\xffz" 0 ; SET "\xff\xff" 0 ; SELECT 11 ; SET a 11 EX 9000"#);
    assert_eq!(
        raw.ask("SELECT 1 ; GET a ; MSET a 1 {a}b 1 ; RENAME {a}b {a}c ; KEYS * ; SCAN 0 MATCH a ; DBSIZE"),
        "+OK ; $-1 ; +OK ; +OK ; *[$a ${a}c] ; *[$0 *[$a]] ; :2"
    );
    let counts = r"# Keyspace\r\ndb0:keys=4,expires=0,avg_ttl=0\r\ndb1:keys=2,expires=0,avg_ttl=0\r\ndb11:keys=1,expires=1,";
    assert!(raw.ask("INFO keyspace").contains(counts) && raw.ask("INFO").contains(counts));
    let (mut library, options) = (proxy.library(), redis::ScanOptions::default().with_count(1));
    let scanned: Result<Vec<Vec<u8>>, _> = library.scan_options(options).unwrap().collect();
    assert_eq!(scanned.unwrap(), [&b"a"[..], b"\xff", b"\xffz", b"\xff\xff"]);
    assert_eq!(
        kinds(&raw.ask(
            r#"FLUSHALL ; FLUSHDB ; DBSIZE ; RESET ; FLUSHDB ; DBSIZE ; KEYS "\xffr*" ; GET "\xffredis/1/""#
        )),
        ["-ERR", "+OK", ":0", "+RESET", "-ERR", ":4", "*[]", "-ERR"]
    );
    assert_eq!(
        Proxy::start(&shards[0], &["--allow-flush", "--split-across-slots"])
            .connect()
            .ask("FLUSHDB ; DBSIZE ; SELECT 11 ; GET a ; SELECT 2 ; FLUSHALL ; SELECT 11 ; DBSIZE"),
        "+OK ; :0 ; +OK ; $11 ; +OK ; +OK ; +OK ; :0"
    );
}

#[test]
fn scripts_and_transactions_work_in_the_database_of_their_connection_and_leave_it_there() {
    let (_cluster, proxy) = small(&[]);
    let mut raw = proxy.connect();
    raw.ask("SET a 0 ; SELECT 2 ; SET a 2 ; WATCH a");
    let script =
        "return {KEYS[1], redis.call('GET', KEYS[1]), redis.call('SELECT', 0), redis.call('INCR', 'a')}";
    assert_eq!(raw.call(&["EVAL", script, "1", "a"]), "*[$a $2 +OK :1]");
    assert_eq!(raw.ask("MULTI ; INCR a ; EXEC"), "+OK ; +QUEUED ; *[:3]");
    assert_eq!(
        kinds(&raw.ask("MULTI ; SELECT 0 ; EXEC ; SELECT 16 ; GET a")),
        ["+OK", "-ERR", "-EXECABORT", "-ERR", "$3"]
    );
}

#[test]
fn an_export_of_all_databases_or_of_one_goes_back_into_them() {
    let (cluster, proxy) = small(&["--allow-flush"]);
    let mut raw = proxy.connect();
    raw.ask("SET a 0 ; SELECT 3 ; HSET a f 3");
    for (export, first) in [(&["export"][..], "$0"), (&["export", "--database", "3", "a"], "$-1")] {
        let lines = quorate(&servers(&cluster), export).printed();
        assert_eq!(raw.ask("FLUSHALL"), "+OK");
        quorate_fed(&servers(&cluster), &["import"], lines).success();
        assert_eq!(kinds(&raw.ask("SELECT 0 ; GET a ; SELECT 3 ; HGET a f")), ["+OK", first, "+OK", "$3"]);
    }
}

#[test]
fn each_command_with_a_key_takes_a_database_and_messages_name_it() {
    let (cluster, proxy) = small(&[]);
    let command =
        |line: &str| quorate(&servers(&cluster), &Vec::from_iter(line.split(' ').chain(["--database", "1"])));
    for line in ["set a 1", "increment a", "cas b 1 --revision absent", "ttl b 1h", "delete b"] {
        command(line).printed();
    }
    assert_eq!(["get a", "scan"].map(|line| command(line).printed()), ["2\n", "a\t2\n"]);
    assert!(command("watch --with-current --count 1").printed().contains("\ta\t2"));
    let lines = command("export").printed() + "\nplain\t3\n";
    quorate_fed(&servers(&cluster), &["import", "--database", "2"], lines).code(2);
    assert_eq!(proxy.connect().ask("DBSIZE ; SELECT 2 ; MGET a plain"), ":0 ; +OK ; *[$2 $-1]");
    for wrong in ["status", "delete --prefix=", "users add root --admin --read="] {
        assert_eq!(command(wrong).ended().status.code(), Some(2), "{wrong}");
    }

    let root = add("", &servers(&cluster), &["root", "--admin"]);
    let shop = add(&root, &servers(&cluster), &["shop", "--database", "2", "--read", ""]);
    assert!(
        crate::programs::users::quorate_as(&root, &servers(&cluster), &["users"])
            .printed()
            .contains("read all keys in database 2")
    );
    let said = proxy.connect().ask(&format!("AUTH {shop} ; SELECT 1 ; GET cart/7"));
    assert!(
        said.contains("\"cart/\" in database 1") && said.contains("shop --database 1 --read cart/'"),
        "{said}"
    );
}

#[test]
fn a_scan_and_an_export_of_database_0_leave_out_the_other_databases() {
    let (cluster, proxy) = small(&[]);
    proxy.connect().ask(r#"MSET a 1 "\xff\xff" 1 ; SELECT 1 ; MSET b 1 c 1"#);
    let printed = |line: &str| quorate(&servers(&cluster), &line.split(' ').collect::<Vec<_>>()).printed();
    assert_eq!(printed("scan --database 0 --keys-only"), "a\n\\xff\\xff\n");
    assert_eq!(printed("scan --database 0 --keys-only --limit 2").lines().count(), 2);
    assert_eq!(printed("export --database 0").lines().count(), 2);
    assert_eq!(printed("export").lines().count(), 4);
}
