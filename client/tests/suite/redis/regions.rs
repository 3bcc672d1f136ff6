//! Commands on keys that regions share.

use quorate_client::Client;
use quorate_client::blocking::Wait;
use quorate_server::testing::TestCluster;

use super::{Face, kinds};
use crate::programs::{text_of, wait_for};
use crate::shards::{builder, connect};

/// Two regions that share `s/`, and whose exchanges do not run yet.
fn regions() -> ([TestCluster; 2], [Client; 2]) {
    let clusters = [(); 2].map(|()| builder(1).start().unwrap());
    let clients = clusters.each_ref().map(connect);
    let named = ["eu", "us"].iter().zip(&clusters).map(|(name, its)| (name.to_string(), its.addresses()));
    smol::block_on(clients[0].regions().add(named.collect(), Some(b"s/"))).unwrap();
    (clusters, clients)
}

#[test]
fn the_delete_of_a_key_that_has_not_arrived_is_written_whatever_is_sent_with_it() {
    let (clusters, [eu, us]) = regions();
    let keys = ["s/a", "s/b", "s/c", "s/d"];
    keys.iter().for_each(|key| _ = eu.set(*key, "in").wait().unwrap());
    let face = Face::start(&clusters[1], &[]);
    let mut raw = face.connect();
    assert_eq!(raw.ask("DEL s/a"), ":0");
    assert_eq!(raw.ask("DEL s/b ; GET s/a ; UNLINK s/c ; SET s/e 1"), ":0 ; $-1 ; :0 ; +OK");
    assert!(raw.ask("MULTI ; DEL s/d s/e ; SET s/f 1 ; EXEC").ends_with("*[:1 +OK]"));
    // What depends on a read keeps its condition, which the region refuses.
    assert_eq!(kinds(&raw.ask("WATCH s/f ; MULTI ; DEL s/f ; EXEC"))[3], "-ERR");
    assert_eq!(kinds(&raw.ask("GETDEL s/f ; GET s/f")), ["-ERR", "$1"]);

    let _exchange = smol::spawn(async move { us.regions().exchange().await });
    wait_for("all are gone", || keys.iter().all(|key| text_of(&eu, key).is_none()).then_some(()));
}

#[test]
fn the_delete_of_an_absent_key_is_no_change_for_a_watch() {
    let (_cluster, face) = super::small(&[]);
    assert!(face.connect().ask("WATCH a ; DEL a ; MULTI ; INCR a ; EXEC").ends_with("*[:1]"));
}
