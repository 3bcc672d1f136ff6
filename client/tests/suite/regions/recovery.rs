//! Regions recover by themselves, or say what keeps them from it.

use std::fs;
use std::process::Command;

use quorate_client::blocking::Wait;
use quorate_server::testing::TestCluster;
use serde_json::Value as Json;

use super::*;
use crate::programs::{Program, quorate, servers};

fn small() -> TestCluster {
    builder(1).settings(|settings| settings.memory_bytes_max = 2 << 20).start().unwrap()
}

/// Writes batches until one is refused.
fn fill(mut write: impl FnMut(Vec<String>) -> Result<(), Error>, name: &str) {
    let keys = |batch| (0..50).map(|number| format!("shared/{name}/{batch}/{number:0>400}")).collect();
    let error = (0..).find_map(|batch| write(keys(batch)).err()).unwrap();
    assert!(error.to_string().contains("memory"), "{error}");
}

fn shown(cluster: &TestCluster, command: &str) -> Json {
    let output = quorate(&servers(cluster), &[command, "--format", "json"]).output().unwrap();
    serde_json::from_slice(&output.stdout).unwrap()
}

/// Waits until the status has a problem of this kind, and returns its text.
fn problem(cluster: &TestCluster, kind: &str) -> String {
    let text = wait_for(kind, || {
        let status = shown(cluster, "status");
        let found = status["problems"].as_array()?.iter().find(|problem| problem["kind"] == kind)?;
        found["text"].as_str().map(String::from)
    });
    assert!(!quorate(&servers(cluster), &["status"]).output().unwrap().stdout.starts_with(b"well"));
    text
}

/// Runs the commands that `status` and `regions` both name for a problem.
fn mend(cluster: &TestCluster, kind: &str) {
    let text = problem(cluster, kind);
    assert!(shown(cluster, "regions")["problems"].as_array().unwrap().contains(&text.clone().into()));
    for line in text.split('`').filter_map(|part| part.strip_prefix("quorate ")) {
        let words: Vec<_> = line.split(' ').map(|word| word.trim_matches('\'')).collect();
        quorate(&servers(cluster), &words).printed();
    }
}

fn become_well(cluster: &TestCluster) {
    wait_for("the regions are well", || shown(cluster, "regions")["problems"][0].is_null().then_some(()));
}

/// Copies the directory of a region, lets something happen, and puts the copy back.
fn undo(cluster: &mut TestCluster, happens: impl FnOnce()) {
    let [data, copy] = ["node-1", "copy"].map(|name| cluster.directory().join(name));
    cluster.stop(node()).unwrap();
    assert!(Command::new("cp").arg("-R").args([&data, &copy]).status().unwrap().success());
    cluster.restart(node()).unwrap();
    happens();
    cluster.stop(node()).unwrap();
    fs::remove_dir_all(&data).unwrap();
    fs::rename(copy, data).unwrap();
    cluster.restart(node()).unwrap();
}

#[test]
#[ignore = "slow: fills a limit"]
fn three_regions_that_have_each_filled_with_tombstones_recover_without_waiting_for_their_time() {
    let clusters = [(); 3].map(|()| small());
    let clients = clusters.each_ref().map(connect);
    let named = NAMES.iter().zip(&clusters).map(|(name, cluster)| (name.to_string(), cluster.addresses()));
    block_on(clients[0].regions().add(named.collect(), Some(b"shared/"))).unwrap();
    let value = "x".repeat(200 << 10);
    for (name, client) in NAMES.iter().zip(&clients) {
        set(client, &format!("shared/{name}"), &value);
        fill(|keys| client.batch_of(keys.iter().map(|key| client.delete(key))).wait().map(drop), name);
    }
    assert!(problem(&clusters[0], "region-fills").contains("raise --memory-mib"));
    assert!(shown(&clusters[0], "regions")["problems"].to_string().contains("us refuses writes"));
    let _replicators = clients.each_ref().map(replicate);
    for client in &clients {
        NAMES.iter().for_each(|name| arrives(client, &format!("shared/{name}"), Some(&value)));
        wait_for("there is room", || client.set("local", &value).wait().ok());
    }
    become_well(&clusters[0]);
}

#[test]
fn tombstones_that_all_regions_have_go_before_a_write_is_refused() {
    let cluster = small();
    let client = connect(&cluster);
    block_on(client.regions().add(vec![("eu".into(), cluster.addresses())], Some(b"shared/"))).unwrap();
    let other = small();
    block_on(client.regions().add(vec![("us".into(), other.addresses())], None)).unwrap();
    for batch in 0..24 {
        let keys = (0..100).map(|number| format!("shared/{batch}/{number:0>400}"));
        client.batch_of(keys.map(|key| client.delete(key))).wait().unwrap();
    }
    let _replicators = [&client, &connect(&other)].map(replicate);
    wait_for("tombstones go", || (states(&client)[0].tombstones < 2000).then_some(()));
}

#[test]
fn an_earlier_copy_takes_no_writes_until_it_is_mended_as_it_says() {
    let (mut clusters, clients) = regions::<2>();
    let [eu, us] = &clients;
    set(us, "shared/gone", "1");
    undo(&mut clusters[1], || {
        let _replicators = clients.each_ref().map(replicate);
        set(us, "shared/kept", "1");
        arrives(eu, "shared/kept", Some("1"));
        eu.delete("shared/gone").wait().unwrap();
        tombstones_go(eu);
    });
    (0..10).for_each(|number| set(us, &format!("shared/{number}"), "1"));
    let _from_eu = replicate(eu);
    problem(&clusters[1], "region-earlier-copy");
    is_refused(us.set("shared/new", "1").wait(), "earlier copy");
    is_refused(us.get("shared/gone").wait(), "earlier copy");
    assert!(quorate(&servers(&clusters[1]), &["export"]).printed().contains("shared/9"));
    mend(&clusters[1], "region-earlier-copy");
    let _from_us = replicate(us);
    become_well(&clusters[0]);
    assert_eq!(["shared/kept", "shared/gone"].map(|key| text_of(us, key)), [Some("1".into()), None]);
}

#[test]
fn a_difference_that_no_position_shows_is_named_with_the_commands_that_mend_it() {
    let (mut clusters, [eu, us]) = regions();
    undo(&mut clusters[1], || {
        let _from_us = replicate(&us);
        set(&us, "shared/kept", "1");
        arrives(&eu, "shared/kept", Some("1"));
    });
    set(&us, "shared/unsent", "1");
    let _replicators = [&eu, &us].map(replicate);
    mend(&clusters[0], "region-differs");
    let _from_us = replicate(&us);
    become_well(&clusters[0]);
    assert_eq!(["shared/kept", "shared/unsent"].map(|key| text_of(&us, key)), [Some("1".into()), None]);
}

#[test]
#[ignore = "slow: waits for real timeouts"]
fn a_region_that_was_removed_by_force_serves_only_exports_once_its_replicator_knows() {
    let (mut clusters, [eu, us]) = regions();
    clusters[1].stop(node()).unwrap();
    block_on(eu.regions().remove("us", true)).unwrap();
    clusters[1].restart(node()).unwrap();
    let _from_us = replicate(&us);
    assert!(problem(&clusters[1], "region-waits").contains("regions remove us"));
    is_refused(us.set("shared/key", "1").wait(), "being removed");
    is_refused(us.get("shared/key").wait(), "being removed");
    assert_eq!(block_on(us.scan("shared/"..).next()), None);
}

#[test]
fn the_deadline_of_a_key_that_has_not_arrived_cannot_be_kept() {
    let (_clusters, [eu, us]) = regions();
    eu.set("shared/key", "1").ttl(Duration::from_secs(3600)).wait().unwrap();
    is_refused(us.set("shared/key", "2").keep_ttl().wait(), "cannot be kept");
    eu.set("shared/key", "2").keep_ttl().wait().unwrap();
}
