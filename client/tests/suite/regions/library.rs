//! Applications that write in their own region.

use std::time::{Duration, UNIX_EPOCH};

use quorate_client::blocking::{Wait, iter};
use quorate_client::{Client, Incarnation, Ttl, limits};
use quorate_server::disk::RealDisk;
use quorate_server::tools::offline;
use smol::block_on;

use super::{add, arrives, clusters, is_refused, node, regions, replicate, set, states, tombstones_go};
use crate::programs::{text_of, wait_for};
use crate::shards::{builder, connect};

fn keys(client: &Client) -> Vec<String> {
    iter(client.scan(..)).map(|item| String::from_utf8(item.unwrap().key).unwrap()).collect()
}

#[test]
fn shared_keys_reach_all_regions_and_other_keys_stay() {
    let (_clusters, [eu, us]) = regions();
    let _replicators = [&eu, &us].map(replicate);
    let (late, large) =
        (UNIX_EPOCH + Duration::from_secs(4_000_000_000), "x".repeat(limits::VALUE_BYTES_MAX));
    set(&eu, "local", "eu");
    set(&eu, "shared/large", &large);
    eu.set("shared/a", "1").expires_at(late).wait().unwrap();
    set(&us, "shared/b", "2");
    arrives(&us, "shared/a", Some("1"));
    arrives(&eu, "shared/b", Some("2"));

    assert_eq!(text_of(&us, "shared/large"), Some(large));
    assert_eq!(us.get_many(["shared/a"]).wait().unwrap().entries[0].as_ref().unwrap().expires_at, Some(late));
    assert_eq!(keys(&us), ["shared/a", "shared/b", "shared/large"]);
    assert_eq!(iter(eu.scan(..).reverse()).count(), 4);
    assert_eq!(block_on(us.status(false)).unwrap().view().keys, 3);

    set(&us, "shared/a", "3");
    arrives(&eu, "shared/a", Some("3"));
    assert_eq!(eu.ttl("shared/a").wait(), Ok(Ttl::Forever));
    assert!(states(&eu).iter().all(|state| state.conflicts == 0), "each write has known the one before it");
}

#[test]
fn of_two_writes_during_a_cut_one_wins_everywhere_and_the_other_can_be_looked_at() {
    let (_clusters, [eu, us]) = regions();
    set(&eu, "shared/a", "eu");
    set(&us, "shared/a", "us");
    let _replicators = [&eu, &us].map(replicate);
    let winner = wait_for("they agree", || {
        text_of(&eu, "shared/a").filter(|text| text_of(&us, "shared/a").as_ref() == Some(text))
    });

    let conflicts: Vec<_> =
        [&eu, &us].iter().flat_map(|client| block_on(client.regions().conflicts()).unwrap()).collect();
    assert!(!conflicts.is_empty() && states(&eu).iter().any(|state| state.conflicts == 1));
    for conflict in conflicts {
        assert_eq!(conflict.lost.key, b"shared/a");
        assert_eq!(conflict.lost.content.unwrap().value, if winner == "eu" { b"us" } else { b"eu" });
    }
}

#[test]
fn a_tombstone_stays_while_a_region_is_away_and_goes_once_all_have_it() {
    let (mut clusters, [eu, us, asia]) = regions();
    let _replicators = [&eu, &us, &asia].map(replicate);
    set(&eu, "shared/a", "1");
    arrives(&asia, "shared/a", Some("1"));
    clusters[2].stop(node()).unwrap();
    eu.delete("shared/a").wait().unwrap();
    eu.set("shared/brief", "1").ttl(Duration::from_millis(1)).wait().unwrap();
    arrives(&us, "shared/a", None);

    clusters[2].restart(node()).unwrap();
    arrives(&asia, "shared/a", None);
    arrives(&eu, "shared/brief", None);
    tombstones_go(&eu);
    assert!([&eu, &us, &asia].iter().all(|client| keys(client).is_empty()));
    set(&asia, "shared/a", "2");
    arrives(&eu, "shared/a", Some("2"));
}

#[test]
fn the_writes_of_a_dead_region_are_passed_on() {
    let (_clusters, [eu, us, asia]) = regions();
    set(&eu, "shared/a", "1");
    let only_us = eu
        .regions()
        .connect_with(|name, _| if name == "us" { Ok(None) } else { Err(quorate_client::Error::Deadline) });
    let _replicators = (smol::spawn(async move { only_us.exchange().await }), replicate(&us));
    arrives(&asia, "shared/a", Some("1"));
}

#[test]
fn a_watch_tells_the_changes_from_other_regions() {
    let (_clusters, [eu, us]) = regions();
    let mut watch = us.watch(..);
    block_on(watch.begin()).unwrap();
    let _replicator = replicate(&eu);
    set(&eu, "shared/a", "1");
    let change = block_on(watch.next()).unwrap().unwrap();
    assert_eq!((&change.key[..], change.value.as_deref()), (&b"shared/a"[..], Some(&b"1"[..])));
    eu.delete("shared/a").wait().unwrap();
    assert_eq!(block_on(watch.next()).unwrap().unwrap().value, None);
}

#[test]
fn what_cannot_be_merged_is_refused_on_shared_keys_only() {
    let (_clusters, [eu, _us]) = regions();
    let why = "are shared with other regions";
    is_refused(eu.set("shared/a", "1").if_absent().wait(), why);
    is_refused(eu.delete("shared/a").if_present().wait(), why);
    assert!(eu.increment("shared/a", 1).wait().unwrap_err().to_string().contains(why));
    is_refused(eu.expire("shared/a", Duration::from_secs(1)).wait(), why);
    assert!(eu.set("local", "1").if_absent().wait().unwrap().is_ok());
    eu.batch_of([eu.set("local", "2"), eu.set("shared/a", "1")]).wait().unwrap();
    assert_eq!(keys(&eu), ["local", "shared/a"]);
}

#[test]
#[ignore = "slow: makes many writes"]
fn a_new_region_gets_all_keys_and_only_the_first_may_bring_some() {
    let ([first, second, third], [eu, us, asia]) = clusters();
    for at in 0..1500 {
        set(&eu, &format!("shared/{at:04}"), "old");
    }
    set(&us, "shared/own", "1");
    is_refused(add(&[&first, &second]), "only the first region may have");
    assert_eq!(block_on(eu.regions().roster()), Ok(None), "nothing changes unless all can join");

    us.delete("shared/own").wait().unwrap();
    add(&[&first, &second]).unwrap();
    assert_eq!(keys(&us), keys(&eu));
    set(&us, "shared/0000", "new");
    block_on(eu.regions().add(vec![("asia".into(), third.addresses())], None)).unwrap();
    assert_eq!((keys(&asia).len(), text_of(&asia, "shared/0000").as_deref()), (1500, Some("new")));
    assert!(states(&asia).iter().all(|state| state.conflicts == 0));
}

#[test]
fn a_removed_region_hands_over_its_writes_and_is_an_ordinary_cluster() {
    let (_clusters, [eu, us, asia]) = regions();
    set(&asia, "shared/a", "1");
    block_on(eu.regions().remove("asia", false)).unwrap();
    assert_eq!([&eu, &us, &asia].map(|client| text_of(client, "shared/a").unwrap()), ["1"; 3]);
    assert_eq!(states(&us).len(), 2);
    assert_eq!(asia.increment("shared/a", 1).wait().unwrap(), 2);
    is_refused(block_on(asia.regions().exchange()), "is not a region");
    is_refused(block_on(eu.regions().remove("asia", false)), "there is no region \"asia\"");
}

#[test]
fn a_restored_region_is_an_ordinary_cluster() {
    let ([first, _second], [eu, _us]) = regions();
    set(&eu, "shared/a", "1");
    let backup = tempfile::tempdir().unwrap();
    offline::backup(&RealDisk, &first.directory().join("node-1"), backup.path()).unwrap();
    let restored = builder(1).start_with(|settings| {
        offline::restore(
            &settings.disk,
            backup.path(),
            &settings.data,
            &settings.identity,
            Incarnation(7),
            settings.segment_bytes,
        )
        .unwrap();
    });
    let restored = restored.unwrap();
    let client = connect(&restored);
    assert_eq!(block_on(client.regions().roster()), Ok(None));
    assert_eq!(
        (keys(&client), block_on(client.status(false)).unwrap().view().keys),
        (vec!["shared/a".into()], 1)
    );
}

#[test]
fn a_cluster_has_shards_or_is_a_region_but_not_both() {
    let (_clusters, [eu, _us]) = regions();
    let shards = builder(1).start_shards(2).unwrap();
    is_refused(
        block_on(eu.regions().add(vec![("asia".into(), shards[0].addresses())], None)),
        "the cluster has shards",
    );
    let empty = builder(1).shard(2).start().unwrap();
    is_refused(block_on(eu.shards().add(empty.addresses())), "region");
}

#[test]
fn a_replicator_goes_on_when_the_leaders_of_both_regions_die() {
    let mut clusters = [(); 2].map(|()| builder(3).start().unwrap());
    let [eu, us] = clusters.each_ref().map(connect);
    add(&clusters.each_ref()).unwrap();
    let _replicators = [&eu, &us].map(replicate);
    for (at, cluster) in clusters.iter_mut().enumerate() {
        set(&eu, &format!("shared/eu{at}"), "1");
        cluster.kill_leader().unwrap();
        set(&us, &format!("shared/us{at}"), "1");
    }
    wait_for("both have all keys", || (keys(&eu).len() == 4 && keys(&us).len() == 4).then_some(()));
}

#[test]
#[ignore = "slow: waits for real timeouts"]
fn a_region_that_has_missed_its_removal_can_leave_whatever_answers_at_the_old_addresses() {
    let (mut clusters, [eu, ..]) = regions::<2>();
    clusters[1].stop(node()).unwrap();
    block_on(eu.with_deadline(Duration::from_secs(5)).regions().remove("us", true)).unwrap();
    block_on(eu.regions().remove("eu", false)).unwrap();
    let successor = builder(1).start().unwrap();
    add(&[&clusters[0], &successor]).unwrap();
    clusters[1].restart(node()).unwrap();
    let old = connect(&clusters[1]).regions();
    let successor_addresses = successor.addresses();
    let old = old.connect_with(move |name, _| {
        (name == "us").then(|| Client::builder().servers(&successor_addresses).connect()).transpose()
    });
    ["eu", "us"].into_iter().for_each(|name| block_on(old.remove(name, false)).unwrap());
    assert_eq!(block_on(old.roster()).unwrap(), None);
    assert_eq!(states(&connect(&successor)).len(), 2);
}

#[test]
fn regions_can_be_changed_from_a_task_on_another_thread() {
    let ([cluster], [eu]) = clusters();
    let (regions, named) = (eu.regions(), vec![("eu".into(), cluster.addresses())]);
    let task = smol::spawn(async move {
        regions.add(named, Some(b"shared/")).await?;
        regions.remove("eu", false).await
    });
    assert_eq!(block_on(task), Ok(()));
}
