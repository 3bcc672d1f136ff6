//! Transactions on many keys: across shards, over the limits of size, and among rivals.

use std::thread;

use smol::block_on;

use super::{Proxy, Raw, kinds, small};
use crate::shards::{builder, connect};

/// Sends a command for each number, which takes the place of `#`. Returns the reply to `EXEC`.
fn transaction(raw: &mut Raw, command: &str, count: usize) -> String {
    let commands = String::from_iter((0..count).map(|at| command.replace('#', &at.to_string()) + " ; "));
    raw.ask(&format!("MULTI ; {commands}EXEC")).rsplit(" ; ").next().unwrap().into()
}

fn list(item: &str, count: usize) -> String {
    format!("*[{}]", vec![item; count].join(" "))
}

#[test]
fn scripts_come_and_go_in_the_order_of_the_connection_at_all_shards() {
    let shards = builder(1).start_shards(2).unwrap();
    let proxy = Proxy::start(&shards[0], &["--order", "slot", "--split-across-slots"]);
    let (mut raw, digest) = (proxy.connect(), sha1_smol::Sha1::from("return 1").digest());
    let (known, unknown) =
        (format!("EVALSHA {digest} 1 b"), "-NOSCRIPT No matching script. Please use EVAL.");
    let replies =
        raw.ask(&format!("MULTI ; {known} ; EVAL 'return 1' 1 a ; {known} ; SCRIPT FLUSH ; EXEC ; {known}"));
    assert!(replies.ends_with(&format!("*[{unknown} :1 :1 +OK] ; {unknown}")), "{replies}");
}

#[test]
fn a_running_proxy_takes_batches_again_as_soon_as_one_shard_is_left() {
    for leaving in [1, 2] {
        let shards = builder(1).start_shards(2).unwrap();
        let proxy = Proxy::start(&shards[0], &[]);
        assert_eq!(kinds(&proxy.connect().ask("MSET a 1 b 2")), ["-CROSSSLOT"]);
        block_on(connect(&shards[0]).shards().remove(leaving)).unwrap();
        assert_eq!(proxy.connect().ask("MSET a 1 b 2 ; RENAME a c ; DEL b c"), "+OK ; +OK ; :2");
    }
}

#[test]
fn a_batch_that_may_be_split_is_split_by_size_but_never_within_a_slot() {
    let ((cluster, proxy), value) = (small(&["--split-across-slots"]), "x".repeat(30_000));
    let (mut raw, strict) = (proxy.connect(), Proxy::start(&cluster, &[]));
    let keys = Vec::from_iter((0..100).map(|at| format!("k{at}")));
    let mset = Vec::from_iter(["MSET"].into_iter().chain(keys.iter().flat_map(|key| [&key[..], &value])));
    assert!(strict.connect().call(&mset).contains("2 MiB"));
    assert_eq!(raw.call(&mset), "+OK");
    assert_eq!(transaction(&mut raw, "APPEND k# y", 100), list(":30001", 100));
    assert!(transaction(&mut raw, "SETRANGE {tag}# 30000 y", 100).contains("2 MiB"));
    assert_eq!(transaction(&mut raw, "DEL k#", 5000), list(":0", 5000).replacen(":0", ":1", 100));
}

#[test]
fn a_transaction_on_many_keys_gets_past_other_proxies_that_write_them_all_the_time() {
    let (cluster, proxy) = small(&[]);
    let (rival, mut raw) = (Proxy::start(&cluster, &[]), proxy.connect());
    let transactions = thread::spawn(move || {
        for command in ["INCRBY k# 2", "DEL k#"].repeat(4) {
            let reply = transaction(&mut raw, command, 500);
            assert!(reply.starts_with("*[:"), "{reply}");
        }
    });
    let write = |seed| {
        let (mut raw, mut random) = (rival.connect(), fastrand::Rng::with_seed(seed));
        while !transactions.is_finished() {
            assert!(raw.ask(&format!("INCR k{}", random.usize(..500))).starts_with(':'));
        }
    };
    thread::scope(|scope| (0..4).for_each(|seed| _ = scope.spawn(move || write(seed))));
    transactions.join().unwrap();
}

#[test]
fn a_flush_also_removes_the_keys_that_are_being_renewed() {
    let (_cluster, proxy) = small(&[]);
    let [mut flusher, mut renewer] = [(); 2].map(|()| proxy.connect());
    assert_eq!([flusher.ask("SELECT 2"), renewer.ask("SELECT 2")], ["+OK"; 2]);
    transaction(&mut flusher, "SET k# 1", 4000);
    let flush = thread::spawn(move || flusher.ask("FLUSHDB ; DBSIZE"));
    while !flush.is_finished() {
        renewer.ask("EXPIRE k999 9000");
    }
    assert_eq!(flush.join().unwrap(), "+OK ; :0");
}
