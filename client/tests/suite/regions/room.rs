//! Changes of the regions for which a cluster lacks the memory.

use quorate_client::blocking::Wait;
use quorate_client::internal::RegionsChange;
use quorate_client::{Client, ErrorKind, Reason};
use quorate_server::testing::TestCluster;
use smol::block_on;

use super::{add, is_refused, set, states};
use crate::programs::wait_for;
use crate::shards::{builder, connect};

fn cluster(memory_mib: u64) -> (TestCluster, Client) {
    let cluster =
        builder(1).settings(move |settings| settings.memory_bytes_max = memory_mib << 20).start().unwrap();
    let client = connect(&cluster);
    (cluster, client)
}

/// Writes keys that take less than 1 MiB without their stamps, and less than 2 MiB with them.
fn fill(client: &Client, prefix: &str) {
    for batch in 0..14 {
        client.batch_of((0..500).map(|at| client.set(format!("{prefix}{batch}/{at}"), ""))).wait().unwrap();
    }
}

#[test]
fn a_cluster_without_room_for_the_stamps_or_the_copy_is_refused_before_anything_changes() {
    for (limits, name) in [([1, 16], "eu"), ([16, 1], "us")] {
        let [(first, eu), (second, us)] = limits.map(cluster);
        fill(&eu, "shared/");
        let error = add(&[&first, &second]).unwrap_err();
        assert!(
            error.reason() == Reason::MemoryFull && error.to_string().contains(&format!("region {name}")),
            "{error}"
        );
        is_refused(Err::<(), _>(error), "needs about 2 MiB");
        assert_eq!([eu, us].map(|client| block_on(client.regions().roster()).unwrap()), [None, None]);
    }
}

#[test]
fn the_memory_that_a_refusal_names_is_enough_and_local_keys_need_none() {
    for (limit, prefix) in [(2, "shared/"), (1, "local/")] {
        let [(first, _), (second, us)] = [limit; 2].map(cluster);
        fill(&us, prefix);
        // The cluster with the keys need not be named first.
        add(&[&first, &second]).unwrap();
    }
}

#[test]
#[ignore = "slow: fills a limit"]
fn an_addition_that_runs_out_of_memory_after_its_check_can_be_taken_back() {
    let [(first, eu), (second, _)] = [1, 16].map(cluster);
    let (regions, named) =
        (eu.regions(), vec![("eu".into(), first.addresses()), ("us".into(), second.addresses())]);
    let change = block_on(RegionsChange::to_add(&regions, named, Some(b"shared/"))).unwrap();
    fill(&eu, "shared/");
    assert_eq!(block_on(change.make()).unwrap_err().kind(), ErrorKind::OutcomeUnknown);
    assert!(block_on(eu.status(false)).unwrap().view().memory_bytes <= 1 << 20);

    is_refused(block_on(regions.remove("eu", false)), "remove us first");
    ["us", "eu"].into_iter().for_each(|name| block_on(regions.remove(name, false)).unwrap());
    wait_for("the stamps are gone", || eu.set("large", vec![0; 256 << 10]).wait().ok());
}

#[test]
fn force_does_not_excuse_a_receiver_that_is_full_and_the_region_goes_on() {
    let [(first, eu), (second, us)] = [1, 16].map(cluster);
    add(&[&first, &second]).unwrap();
    fill(&us, "shared/");
    is_refused(block_on(eu.regions().remove("us", true)), "memory");
    set(&us, "shared/later", "1");
    assert_eq!(states(&eu).len(), 2);
}

#[test]
#[ignore = "slow: fills a limit"]
fn a_new_region_needs_no_room_for_all_tombstones() {
    let [(first, eu), (second, us), (third, asia)] = [32, 32, 2].map(cluster);
    let named = vec![("eu".into(), first.addresses()), ("us".into(), second.addresses())];
    block_on(eu.regions().add(named, Some(b"shared/"))).unwrap();
    for batch in 0..15 {
        eu.batch_of((0..1000).map(|at| eu.delete(format!("shared/{batch}/{at}")))).wait().unwrap();
    }
    set(&eu, "shared/last", "1");
    let _replicators = [&eu, &us].map(super::replicate);
    super::arrives(&us, "shared/last", Some("1"));
    block_on(eu.regions().add(vec![("asia".into(), third.addresses())], None)).unwrap();
    super::arrives(&asia, "shared/last", Some("1"));
}
