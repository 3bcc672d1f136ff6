//! Regions whose members have changed, and whose old addresses other clusters have taken.

use std::{fs, thread};

use quorate_client::{ConfigurationChange, Regions};
use serde_json::Value as Json;
use smol::Timer;
use smol::future::or;

use super::*;
use crate::commands::ended;
use crate::programs::{Program, quorate};

fn configure(client: &Client, change: &ConfigurationChange) {
    wait_for("the members change", || client.configure(change.clone()).wait().ok());
}

/// Adds a second node to a cluster, without a vote.
fn add_learner(cluster: &mut TestCluster) -> NodeId {
    let (client, new) = (connect(cluster), 2.try_into().unwrap());
    cluster.join(new).unwrap();
    let address = cluster.peer_address(new).unwrap();
    configure(&client, &ConfigurationChange::SetAddress { node: new, address });
    new
}

/// Replaces the only node of a cluster through the library. Returns the address of the new one, and a client of it.
fn move_to_new_node(cluster: &mut TestCluster) -> (String, Client) {
    let new = add_learner(cluster);
    move_to(cluster, new)
}

fn move_to(cluster: &mut TestCluster, new: NodeId) -> (String, Client) {
    let client = connect(cluster);
    configure(&client, &ConfigurationChange::Promote { node: new });
    wait_for("the new node leads", || {
        _ = client.hand_over(Some(new)).wait();
        cluster.leader().ok().filter(|leader| *leader == new)
    });
    configure(&client, &ConfigurationChange::Remove { node: node() });
    cluster.stop(node()).unwrap();
    let address = cluster.address(new).unwrap();
    (address.clone(), Client::connect([address]).unwrap().with_deadline(client.deadline()))
}

/// Starts an unrelated cluster at the address of the first node, which is stopped.
fn take_old_address(cluster: &mut TestCluster) {
    fs::remove_dir_all(cluster.directory().join("node-1")).unwrap();
    cluster.restart(node()).unwrap();
    let foreign = Client::connect([cluster.address(node()).unwrap()]).unwrap();
    wait_for("the other cluster serves", || foreign.get("key").wait().ok());
}

fn comes_to_list_us_at(client: &Client, addresses: &[String]) {
    wait_for(&format!("us is listed at {addresses:?}"), || {
        let roster = block_on(client.regions().roster()).ok()??;
        roster.regions().any(|(_, region)| region.name == "us" && region.addresses == addresses).then_some(())
    });
}

fn run(servers: &str, line: &str) -> (Option<i32>, String, String) {
    ended(quorate(servers, &line.split(' ').collect::<Vec<_>>()).ended())
}

fn shown(servers: &str) -> Json {
    serde_json::from_str(&run(servers, "regions --format json").1).unwrap()
}

#[test]
fn a_region_that_was_away_learns_the_new_members_of_another() {
    let (mut clusters, [eu, us]) = regions();
    let _from_us = replicate(&us);
    set(&us, "shared/first", "1");
    arrives(&eu, "shared/first", Some("1"));
    clusters[0].stop(node()).unwrap();
    let (address, us) = move_to_new_node(&mut clusters[1]);
    clusters[0].restart(node()).unwrap();
    comes_to_list_us_at(&eu, &[address]);
    let _from_eu = replicate(&eu);
    set(&eu, "shared/key", "1");
    arrives(&us, "shared/key", Some("1"));
}

#[test]
fn another_cluster_at_an_outdated_address_gets_no_link_and_no_region_removed() {
    let (mut clusters, [eu, _]) = regions();
    let at_eu = clusters[0].address(node()).unwrap();
    let (new, _) = move_to_new_node(&mut clusters[1]);
    take_old_address(&mut clusters[1]);

    // Without its replicator, nothing tells eu that us runs. It could have been restored.
    let repair = "`quorate regions add us=HOST:PORT,…`";
    let from_eu = shown(&at_eu);
    assert_eq!(from_eu["regions"][1]["state"], "replaced");
    assert!(from_eu["problems"].to_string().contains(repair), "{from_eu}");
    for line in ["regions remove us", &format!("regions add eu={at_eu}")] {
        let (code, _, said) = run(&at_eu, line);
        assert!(code == Some(1) && said.contains(repair) && said.contains("--force"), "{said}");
    }
    assert!(run(&at_eu, "regions remove us --force --dry-run").1.contains("give up"));
    let from_us = shown(&new)["problems"].to_string();
    assert!(from_us.contains(repair) && !from_us.contains("remove"), "{from_us}");

    assert_eq!(run(&at_eu, &format!("regions add us={new}")).0, Some(0));
    comes_to_list_us_at(&eu, &[new]);
}

#[test]
fn a_replicator_that_restarts_while_machines_are_replaced_keeps_its_region_within_reach() {
    let (mut clusters, [eu, us]) = regions();
    let [at_eu, old] = clusters.each_ref().map(|cluster| cluster.address(node()).unwrap());
    let second = add_learner(&mut clusters[1]);
    let both = [old, clusters[1].address(second).unwrap()];
    let from_us = replicate(&us);
    comes_to_list_us_at(&eu, &both);
    block_on(from_us.cancel());
    let (new, us) = move_to(&mut clusters[1], second);
    take_old_address(&mut clusters[1]);

    let _replicators = [&eu, &us].map(replicate);
    set(&eu, "shared/key", "1");
    arrives(&us, "shared/key", Some("1"));
    assert_eq!(shown(&at_eu)["regions"][1]["state"], "serving");
    assert_eq!(run(&at_eu, "set shared/key 2 --leaderless 2,1").1, "acknowledged by 2 members\n");
    assert!(run(&at_eu, "regions remove us --dry-run").1.starts_with("would send the last writes of us"));

    assert_eq!(run(&at_eu, &format!("regions add us={new}")).0, Some(0));
    comes_to_list_us_at(&eu, &[new]);
}

#[test]
fn an_addition_at_a_lagging_region_keeps_the_newer_addresses_of_another() {
    let (mut clusters, [eu, us]) = regions();
    clusters[0].stop(node()).unwrap();
    add_learner(&mut clusters[1]);
    let both = clusters[1].addresses();
    let from_us = replicate(&us);
    comes_to_list_us_at(&us, &both);
    block_on(from_us.cancel());
    clusters[0].restart(node()).unwrap();
    let third = builder(1).start().unwrap();
    block_on(eu.regions().add(vec![("asia".into(), third.addresses())], None)).unwrap();
    let roster = block_on(us.regions().roster()).unwrap().unwrap();
    assert_eq!(roster.regions().find(|(_, region)| region.name == "us").unwrap().1.addresses, both);
}

/// The regions as a command sees them that reaches only another cluster in the place of each other region.
fn misled(home: &Client) -> (TestCluster, Regions) {
    let foreign = builder(1).name("other").start().unwrap();
    let client = Client::builder().servers(foreign.addresses()).cluster("other").connect().unwrap();
    (foreign, home.regions().connect_with(move |_, _| Ok(Some(client.clone()))))
}

#[test]
#[ignore = "slow: waits for real timeouts"]
fn force_does_not_give_up_a_region_that_still_sends_its_backlog() {
    let (_clusters, [eu, us]) = regions();
    let (_foreign, misled) = misled(&eu);
    for key in 0..40 {
        set(&us, &format!("shared/{key}"), &"x".repeat(256 << 10));
    }
    // As over a slow link, the last page comes long after the first.
    let slow = us.regions().on_progress(|_| thread::sleep(Duration::from_millis(500)));
    thread::scope(|scope| {
        let removal = scope.spawn(|| {
            wait_for("a page arrives", || (states(&eu)[0].others().next()?.1.merged > 0).then_some(()));
            block_on(misled.remove("us", true))
        });
        let has_ended = async {
            while !removal.is_finished() {
                Timer::after(Duration::from_millis(10)).await;
            }
        };
        block_on(or(has_ended, async { _ = slow.exchange().await }));
        is_refused(removal.join().unwrap(), "still sends changes");
    });
}

#[test]
#[ignore = "slow: waits for real timeouts"]
fn force_gives_up_a_region_that_is_not_at_its_addresses_only_once_it_sends_nothing() {
    let (_clusters, [eu, us]) = regions();
    let (_foreign, misled) = misled(&eu);
    let from_us = replicate(&us);
    wait_for("eu has heard of us", || states(&eu)[0].others().next()?.1.caught_up_at);
    is_refused(block_on(misled.remove("us", true)), "still sends changes");
    block_on(from_us.cancel());
    block_on(misled.remove("us", true)).unwrap();
}
