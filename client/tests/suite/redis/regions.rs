//! Commands on keys that regions share.

use quorate_client::Client;
use quorate_client::blocking::Wait;
use quorate_server::testing::TestCluster;

use super::{Proxy, kinds};
use crate::programs::{quorate, text_of, wait_for};
use crate::shards::{builder, connect};

/// Two regions that share `s/`, and whose replicators do not run yet.
fn regions() -> ([TestCluster; 2], [Client; 2]) {
    let clusters = [(); 2].map(|()| builder(1).start().unwrap());
    let clients = clusters.each_ref().map(connect);
    let named =
        ["eu", "us"].iter().zip(&clusters).map(|(name, cluster)| (name.to_string(), cluster.addresses()));
    smol::block_on(clients[0].regions().add(named.collect(), Some(b"s/"))).unwrap();
    (clusters, clients)
}

#[test]
fn the_delete_of_a_key_that_has_not_arrived_is_written_whatever_is_sent_with_it() {
    let (clusters, [eu, us]) = regions();
    let keys = ["s/a", "s/b", "s/c", "s/d"];
    keys.iter().for_each(|key| _ = eu.set(*key, "in").wait().unwrap());
    let proxy = Proxy::start(&clusters[1], &[]);
    let mut raw = proxy.connect();
    assert_eq!(raw.ask("DEL s/a"), ":0");
    assert_eq!(raw.ask("DEL s/b ; GET s/a ; UNLINK s/c ; SET s/e 1"), ":0 ; $-1 ; :0 ; +OK");
    assert!(raw.ask("MULTI ; DEL s/d s/e ; SET s/f 1 ; EXEC").ends_with("*[:1 +OK]"));
    // What depends on a read keeps its condition, which the region refuses.
    assert_eq!(kinds(&raw.ask("WATCH s/f ; MULTI ; DEL s/f ; EXEC"))[3], "-ERR");
    assert_eq!(kinds(&raw.ask("GETDEL s/f ; GET s/f")), ["-ERR", "$1"]);

    let _replicator = smol::spawn(async move { us.regions().exchange().await });
    wait_for("all are gone", || keys.iter().all(|key| text_of(&eu, key).is_none()).then_some(()));
}

#[test]
fn a_flush_deletes_shared_keys_although_they_take_no_condition() {
    let (clusters, _) = regions();
    let proxy = Proxy::start(&clusters[1], &["--allow-flush"]);
    assert_eq!(proxy.connect().ask("SET s/a 1 ; SET b 1 ; FLUSHDB ; DBSIZE"), "+OK ; +OK ; +OK ; :0");
}

#[test]
fn the_delete_of_an_absent_key_is_no_change_for_a_watch() {
    let (_cluster, proxy) = super::small(&[]);
    assert!(proxy.connect().ask("WATCH a ; DEL a ; MULTI ; INCR a ; EXEC").ends_with("*[:1]"));
}

#[test]
fn a_shared_key_takes_a_new_value_under_its_old_deadline() {
    let (clusters, _) = regions();
    let proxy = Proxy::start(&clusters[0], &[]);
    assert_eq!(proxy.connect().ask("SET s/a 1 EXAT 4000000000"), "+OK");
    assert_eq!(proxy.connect().ask("SET s/a 2 KEEPTTL ; GET s/a ; EXPIRETIME s/a"), "+OK ; $2 ; :4000000000");
}

/// A value that was written again would win against a logout in another region.
#[test]
fn a_renewal_does_not_send_the_value_again() {
    let cluster = builder(1).start().unwrap();
    let network = crate::proxy::Proxy::to(&cluster);
    let proxy = Proxy::of(quorate(&network.addresses().join(","), &["redis", "--listen", "127.0.0.1:0"]));
    let mut raw = proxy.connect();
    assert_eq!(raw.ask("SET a logged-in"), "+OK");
    let sent = network.requests_with("logged-in");
    for (commands, replies) in [
        ("EXPIRE a 900", ":1"),
        ("GET a ; EXPIRE a 900 ; SET b 1", "$logged-in ; :1 ; +OK"),
        ("GETEX a EX 900 ; PERSIST a", "$logged-in ; :1"),
        ("MULTI ; STRLEN a ; PEXPIRE a 900000 NX ; EXEC", "+OK ; +QUEUED ; +QUEUED ; *[:9 :1]"),
    ] {
        assert_eq!(raw.ask(commands), replies);
    }
    assert!(sent > 0 && network.requests_with("logged-in") == sent);
}

#[test]
fn a_counter_holds_only_if_one_region_alone_writes_it_and_the_help_says_so() {
    use crate::programs::{Program, quorate, servers, wait_for};
    let [(eu, at_eu), (us, at_us)] = [(); 2].map(|()| super::small(&[]));
    let run = |line: &str| quorate(&servers(&eu), &Vec::from_iter(line.split(' '))).printed();
    run(&format!(
        "regions add eu={} us={} --database 1 --prefix s/ --conditions local",
        servers(&eu),
        servers(&us)
    ));
    assert!(run("regions").contains("keys in database 1 that begin with \"s/\""));
    at_eu.connect().ask("SELECT 1 ; INCRBY s/both 1000");
    at_us.connect().ask("SELECT 1 ; INCRBY s/own 7 ; INCR s/both");
    let regions = crate::shards::connect(&us).regions();
    let _from_us = smol::spawn(async move { regions.exchange().await });
    wait_for("the counts arrive", || {
        (at_eu.connect().ask("SELECT 1 ; GET s/own") == "+OK ; $7").then_some(())
    });
    assert_ne!(at_eu.connect().ask("SELECT 1 ; GET s/both"), "+OK ; $1001");
    let help = Vec::from_iter(run("regions add --help").split_whitespace()).join(" ");
    assert!(help.contains("only if one region alone writes its key"), "{help}");
}
