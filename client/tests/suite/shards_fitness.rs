//! What is checked before slots move, and how sharding is taken back. The careless operator has wrong clocks, addresses
//! and disks.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate_client::blocking::Wait;
use quorate_client::shard::{Request, Slots, Step};
use quorate_client::{Client, ConfigurationChange, Durability, Error, MoveStage, NodeId, Reason};
use quorate_server::testing::{TestCluster, TestClusterBuilder};
use smol::block_on;

use crate::programs::users::{add, quorate_as};
use crate::programs::{PATIENCE, Program, servers, text_of};
use crate::shards::{builder, connect};
use crate::shards_late::ask;

/// Two shards, of which the first has all slots.
fn added(first: TestClusterBuilder, second: TestClusterBuilder) -> (TestCluster, TestCluster, Client) {
    let (first, second) = (first.start().unwrap(), second.shard(2).start().unwrap());
    let client = connect(&first);
    block_on(client.shards().add(second.addresses())).unwrap();
    (first, second, client)
}

fn across_slots(client: &Client) -> Result<(), Error> {
    client.batch_of([client.set("a", "1"), client.set("b", "2")]).wait().map(drop)
}

fn refusal(client: &Client) -> String {
    block_on(client.shards().rebalance()).unwrap_err().to_string()
}

fn add_standby(cluster: &mut TestCluster) -> NodeId {
    let node = 2.try_into().unwrap();
    cluster.join(node).unwrap();
    let address = cluster.peer_address(node).unwrap();
    block_on(connect(cluster).configure(ConfigurationChange::SetAddress { node, address })).unwrap();
    cluster.wait_until_ready().unwrap();
    node
}

#[test]
fn a_refusal_names_all_that_force_would_override_also_batches_under_an_earlier_leader() {
    let first = builder(3).durability(Durability::Fsync).start().unwrap();
    let (second, client) = (builder(1).shard(2).start().unwrap(), connect(&first));
    across_slots(&client).unwrap();
    block_on(client.hand_over(None)).unwrap();
    block_on(client.shards().add(second.addresses())).unwrap();
    let said = refusal(&client);
    assert!(
        ["n = 2 instead of 1", "--durability fsync", "batches across slots"]
            .iter()
            .all(|phrase| said.contains(phrase)),
        "{said}"
    );
    block_on(client.shards().force(true).rebalance()).unwrap();
}

#[test]
fn the_last_shard_takes_batches_across_slots_again() {
    for leaving in [1, 2] {
        let (first, second, client) = added(builder(1), builder(1));
        ["k1", "k2"].into_iter().for_each(|key| _ = client.set(key, "").wait().unwrap());
        assert_eq!(
            block_on(connect(&first).delete_prefix("k")),
            Ok(2),
            "this survives a move, and does not prevent one"
        );
        block_on(client.shards().rebalance()).unwrap();
        assert!(across_slots(&client).unwrap_err().is_across_slots());
        block_on(client.shards().remove(leaving)).unwrap();
        [client, connect(&first), connect(&second)].iter().for_each(|client| across_slots(client).unwrap());
    }
}

#[test]
fn a_repair_and_a_removal_call_off_an_interrupted_first_move() {
    for repairs in [true, false] {
        let (first, _second, client) = added(builder(1), builder(1));
        ask(
            &first,
            Request::Step(Step::Begin { slots: Slots::from(0..100), to: 2, secret: [7; 16], after: 0 }),
        );
        across_slots(&client).unwrap();
        match repairs {
            true => _ = block_on(client.shards().repair(&[], false)).unwrap(),
            false => block_on(client.shards().remove(2)).unwrap(),
        }
        let state = ask(&first, Request::Report).state.unwrap();
        assert_eq!((state.is_divided, state.moving), (false, None));
    }
}

#[test]
#[ignore = "slow: waits for real timeouts"]
fn the_source_keeps_its_keys_until_the_standby_of_the_target_has_them() {
    let (mut first, mut second, client) = added(builder(1), builder(1));
    client.set("b", "1").wait().unwrap();
    add_standby(&mut first);
    assert!(refusal(&client).contains("a learner as its standby"));
    let (standby, second) = (add_standby(&mut second), Arc::new(Mutex::new(second)));
    let failing = second.clone();
    let shards = client.with_deadline(Duration::from_secs(5)).shards().on_progress(move |progress| {
        if progress.stage == MoveStage::Copying {
            _ = failing.lock().unwrap().kill(standby);
        }
    });
    let error = block_on(shards.move_slots(&Slots::from(0..4000), 2)).unwrap_err();
    assert!(error.to_string().contains("node 2 of shard 2 lacks them"), "{error}");
    assert_eq!((ask(&first, Request::Report).keys, text_of(&client, "b")), (1, Some("1".into())));
    assert!(refusal(&client).contains("shard 2 is not healthy"));
    second.lock().unwrap().restart(standby).unwrap();
    block_on(client.shards().repair(&[], false)).unwrap();
    assert_eq!(ask(&first, Request::Report).keys, 0);
}

#[test]
fn keys_with_a_ttl_count_with_all_their_memory() {
    let shards = builder(1).settings(|node| node.memory_bytes_max = 2 << 20).start_shards(2).unwrap();
    let client = connect(&shards[0]);
    for (tag, batch) in ["a", "b"].into_iter().flat_map(|tag| (0..12).map(move |batch| (tag, batch))) {
        let set = |at| client.set(format!("{{{tag}}}{batch}/{at}"), "0123456789").ttl(100 * PATIENCE);
        client.batch_of((0..1000).map(set)).wait().unwrap();
    }
    let error = block_on(client.shards().remove(2)).unwrap_err();
    assert!(error.reason() == Reason::MemoryFull && error.to_string().contains("would get"), "{error}");
}

#[test]
fn a_shard_that_is_not_added_or_is_removed_is_passed_over() {
    let (waiting, (first, second, client)) =
        (builder(1).shard(3).start().unwrap(), added(builder(1), builder(1)));
    add("", &servers(&first), &["anonymous", "--admin"]);
    let root = add("", &servers(&first), &["root", "--admin"]);
    block_on(client.shards().remove(2)).unwrap();
    let late = add(&root, &servers(&first), &["late", "--admin"]);
    for idle in [&waiting, &second] {
        quorate_as(&late, &[idle, &first].map(servers).join(","), &["increment", "count"]).printed();
    }
    assert_eq!(text_of(&client, "count").unwrap(), "2");
}
