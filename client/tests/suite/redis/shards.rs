//! A sharded cluster behind one address.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Instant;

use quorate_client::blocking::Wait;
use quorate_client::shard::{Slots, slot_of};

use super::atomic::STEP;
use super::{Proxy, cuts_since, kinds};
use crate::shards::{builder, connect};

#[test]
fn pipelines_and_commands_on_many_keys_span_shards_only_if_they_need_not_be_atomic() {
    let shards = builder(1).start_shards(3).unwrap();
    let keys: Vec<_> = (0..30).map(|at| format!("k{at:02}")).collect();
    let each = |form: &str| keys.iter().map(|key| form.replace('#', key)).collect::<Vec<_>>();
    let all = |name| format!("{name} {}", keys.join(" "));
    for commands in [
        "MSET a 1 b 2",
        "MSETNX a 1 b 2",
        "RENAME a b",
        "DEL a b",
        "SELECT 1 ; FLUSHDB",
        "MULTI ; GET a ; GET b ; EXEC",
        "MULTI ; SET a 1 ; INCR b ; EXEC",
    ] {
        let replies = Proxy::start(&shards[0], &[]).connect().ask(commands);
        assert_eq!(kinds(&replies).last(), Some(&"-CROSSSLOT"), "{commands}: {replies}");
    }
    let replies = Proxy::start(&shards[0], &[])
        .connect()
        .ask("MSET {u}a 1 {u}b 2 ; MGET {u}a {u}b ; KEYS {u}* ; DEL {u}a {u}b");
    assert_eq!(replies, "+OK ; *[$1 $2] ; *[${u}a ${u}b] ; :2");
    let reads = "SET a 1 ; SET b 2 ; MGET a b ; EXISTS a b ; KEYS * ; DBSIZE ; DEL a ; DEL b";
    let proxy = Proxy::start(&shards[0], &[]);
    let mut raw = proxy.connect();
    assert_eq!(raw.ask(reads), "+OK ; +OK ; *[$1 $2] ; :2 ; *[$a $b] ; :2 ; :1 ; :1");
    let many = Vec::from_iter((0..20_000).map(|at| format!("absent-{at}")));
    assert_eq!(
        raw.call(&Vec::from_iter(["EXISTS"].into_iter().chain(many.iter().map(String::as_str)))),
        ":0"
    );
    let proxy = Proxy::start(&shards[0], &["--split-across-slots"]);
    let mut several: Vec<_> = (0..8).map(|_| proxy.connect()).collect();
    several.iter_mut().zip(0..).for_each(|(raw, at)| raw.send(format!("DEL a{at} b{at} c{at}\r\n")));
    several.iter_mut().for_each(|raw| assert_eq!(raw.reply(), ":0"));
    let proxy = Proxy::start(&shards[1], &["--allow-flush", "--split-across-slots"]);
    let mut raw = proxy.connect();
    assert_eq!(raw.ask(&each("SET # # ; APPEND # x").join(" ; ")), each("+OK ; :4").join(" ; "));
    assert_eq!(raw.ask(&all("MGET")), format!("*[{}]", each("$#x").join(" ")));
    assert_eq!(raw.ask("KEYS *"), format!("*[{}]", each("$#").join(" ")));
    assert_eq!(
        raw.ask(&[all("EXISTS"), "DBSIZE".into(), all("DEL"), "WAIT 0 0".into()].join(" ; ")),
        ":30 ; :30 ; :30 ; :0"
    );
    assert_eq!(
        raw.ask("MSET {u}a 1 {u}b 2 ; RENAME {u}a {u}c ; SET a 1 ; FLUSHDB ; DBSIZE"),
        "+OK ; +OK ; +OK ; +OK ; :0"
    );
    assert_eq!(kinds(&raw.ask(r#"EVAL "return redis.call('GET', 'b')" 1 a"#)), ["-CROSSSLOT"]);
    let port = proxy.address.rsplit(':').next().unwrap();
    assert_eq!(
        raw.ask("CLUSTER KEYSLOT a ; CLUSTER SLOTS"),
        format!(":15495 ; *[*[:0 :16383 *[$127.0.0.1 :{port} ${}]]]", "0".repeat(40))
    );
    assert!(raw.ask("CLUSTER INFO").starts_with(r"$cluster_state:ok\r\ncluster_slots_assigned:16384\r\n"));
    assert_eq!(
        raw.ask("CLUSTER NODES"),
        format!(r"${} 127.0.0.1:{port}@0 myself,master - 0 0 0 connected 0-16383\n", "0".repeat(40))
    );
}

#[test]
fn a_script_counts_every_step_once_while_its_slot_moves() {
    let shards = builder(1).start_shards(2).unwrap();
    let proxy = Proxy::start(&shards[0], &[]);
    let mover = connect(&shards[0]);
    let ends = AtomicBool::new(false);
    let (mut raw, script) = (proxy.connect(), format!(r#"EVAL "{STEP}" 1 n"#));
    thread::scope(|scope| {
        scope.spawn(|| {
            let slot = slot_of(b"n").into_iter().collect();
            let moved =
                [1, 2, 1, 2, 1].iter().try_for_each(|to| mover.shards().move_slots(&slot, *to).wait());
            ends.store(true, Ordering::Relaxed);
            moved.unwrap();
        });
        for count in (1..).take_while(|count| *count < 10 || !ends.load(Ordering::Relaxed)) {
            assert_eq!(raw.ask(&script), format!(":{count}"));
        }
    });
}

#[test]
#[ignore = "slow: works through failovers"]
fn a_long_pipeline_counts_each_key_once_while_leaders_are_killed_and_slots_move() {
    let mut shards = builder(3).start_shards(3).unwrap();
    let (proxy, mover) = (Proxy::start(&shards[0], &["--order", "slot"]), connect(&shards[0]));
    let mut raw = proxy.connect();
    // The steps of `order` show that a slot keeps its order.
    let step =
        |at| if at % 100 == 0 { format!("INCR c:{at} ; INCR {{b}}order") } else { format!("INCR c:{at}") };
    let pipeline = (0..5000).map(step).collect::<Vec<_>>().join(" ; ");
    thread::scope(|scope| {
        let faults = scope.spawn(|| {
            for (shard, to) in shards.iter_mut().zip([2, 3, 1]) {
                shard.kill_leader().unwrap();
                mover.shards().force(true).move_slots(&Slots::from(3000..4000), to).wait().unwrap();
            }
        });
        for round in 1.. {
            let is_last = faults.is_finished();
            let reply = |at| match at % 100 {
                0 => format!(":{round} ; :{}", 50 * (round - 1) + at / 100 + 1),
                _ => format!(":{round}"),
            };
            assert_eq!(raw.ask(&pipeline), (0..5000).map(reply).collect::<Vec<_>>().join(" ; "));
            if is_last {
                break;
            }
        }
    });
}

#[test]
fn a_pipeline_in_the_order_of_slots_takes_few_writes_for_each_shard() {
    let shards = builder(1).start_shards(3).unwrap();
    let (proxy, client) =
        (Proxy::start(&shards[0], &["--order", "slot", "--split-across-slots"]), connect(&shards[0]));
    let pipeline = (0..60).map(|at| format!("INCR {at}")).collect::<Vec<_>>().join(" ; ");
    let began = Instant::now();
    // In the order of the connection, this takes about 40 writes.
    proxy.connect().ask(&pipeline);
    let entries = client.get_many((0..60).map(|at| at.to_string())).wait().unwrap().entries;
    let revisions: std::collections::BTreeSet<_> =
        entries.into_iter().map(|entry| entry.unwrap().revision).collect();
    assert!(revisions.len() as u64 <= 3 + cuts_since(began));
    let barrier =
        r#"SET b 1 ; SET a 1 ; EVAL "return redis.call('INCR', 'a')" 0 ; INCR a ; DEL a b ; INCR a"#;
    assert_eq!(proxy.connect().ask(barrier), "+OK ; +OK ; :2 ; :3 ; :2 ; :1");
}

#[test]
fn batches_may_be_split_across_slots_unless_their_keys_depend_on_each_other() {
    let shards = builder(1).start_shards(3).unwrap();
    for order in ["connection", "slot"] {
        let proxy = Proxy::start(&shards[0], &["--split-across-slots", "--order", order]);
        let mut raw = proxy.connect();
        assert_eq!(raw.ask("MSET a 0 b 2 c x a 1 ; MGET c a d b a"), "+OK ; *[$x $1 $-1 $2 $1]");
        let replies = raw.ask(&format!(r#"MULTI ; PING ; INCR a ; MSET b 5 d 6 ; EVAL "{STEP}" 1 b ; MGET d b a ; DEL a b d ; INCR c ; EXEC"#));
        assert!(replies.contains("*[+PONG :2 +OK :6 *[$6 $6 $2] :3 -ERR value is not"), "{replies}");
        // `b` and `f` are in two slots of one shard.
        for whole in [
            "MSETNX b 1 f 2",
            "WATCH b ; MULTI ; SET f 1 ; EXEC",
            "MULTI ; SET b 1 ; RENAME c a ; EXEC",
            r#"EVAL "redis.call('MSET', 'b', 1, 'f', 1)" 1 b"#,
        ] {
            assert_eq!(kinds(&raw.ask(whole)).last(), Some(&"-CROSSSLOT"), "{whole}");
            assert_eq!(raw.ask("EXISTS a b f"), ":0");
        }
    }
}

#[test]
fn joined_writes_do_not_hold_up_the_first_move_and_a_proxy_learns_of_it() {
    let (first, second) = (builder(1).start().unwrap(), builder(1).shard(2).start().unwrap());
    let (proxies, admin) = ([(); 3].map(|()| Proxy::start(&first, &[])), connect(&first));
    admin.shards().add(second.addresses()).wait().unwrap();
    assert_eq!(proxies[0].connect().ask("SET a 1 ; SET b 1"), "+OK ; +OK");
    admin.shards().rebalance().wait().unwrap();
    assert_eq!(proxies[0].connect().ask("SET a 2 ; SET b 2"), "+OK ; +OK");
    assert_eq!(kinds(&proxies[1].connect().ask("MSET a 3 b 3 ; GET a ; GET b")), ["-CROSSSLOT", "$2", "$2"]);
    assert_eq!(kinds(&proxies[2].connect().ask("MULTI ; GET a ; GET b ; EXEC"))[3], "-CROSSSLOT");
}

#[test]
fn a_script_may_name_its_key_after_the_time_or_a_random_number() {
    let shards = builder(1).start_shards(3).unwrap();
    let proxy = Proxy::start(&shards[0], &[]);
    for name in ["math.random(1e9)", "redis.call('TIME')[1]", "table.concat(redis.call('TIME'))"] {
        let script = format!("return redis.call('INCR', 'rate:' .. {name})");
        assert_eq!(proxy.connect().call(&["EVAL", &script, "0"]), ":1", "{name}");
    }
}
