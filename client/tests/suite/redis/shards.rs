//! A sharded cluster behind one address.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use quorate_client::blocking::Wait;
use quorate_client::shard::slot_of;

use super::atomic::STEP;
use super::{Face, kinds};
use crate::shards::{builder, connect};

#[test]
fn pipelines_and_commands_on_many_keys_span_shards_unless_they_must_be_atomic() {
    let shards = builder(1).start_shards(3).unwrap();
    let keys: Vec<_> = (0..30).map(|at| format!("k{at:02}")).collect();
    let each = |form: &str| keys.iter().map(|key| form.replace('#', key)).collect::<Vec<_>>();
    let all = |name| format!("{name} {}", keys.join(" "));
    for commands in [
        "MSET a 1 b 2",
        "MSETNX a 1 b 2",
        "RENAME a b",
        "MULTI ; GET a ; GET b ; EXEC",
        "MULTI ; SET a 1 ; INCR b ; EXEC",
    ] {
        // A new face does not know yet that there are shards.
        let replies = Face::start(&shards[0], &[]).connect().ask(commands);
        assert_eq!(kinds(&replies).last(), Some(&"-CROSSSLOT"), "{commands}: {replies}");
    }
    // Nor does it when several connections begin at once.
    let face = Face::start(&shards[0], &[]);
    let mut several: Vec<_> = (0..8).map(|_| face.connect()).collect();
    several.iter_mut().zip(0..).for_each(|(raw, at)| raw.send(format!("DEL a{at} b{at} c{at}\r\n")));
    several.iter_mut().for_each(|raw| assert_eq!(raw.reply(), ":0"));
    let face = Face::start(&shards[1], &["--allow-flush"]);
    let mut raw = face.connect();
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
    let port = face.address.rsplit(':').next().unwrap();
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
    let (face, mover, ends) = (Face::start(&shards[0], &[]), connect(&shards[0]), AtomicBool::new(false));
    let (mut raw, script) = (face.connect(), format!(r#"EVAL "{STEP}" 1 n"#));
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
