//! Runs "Replace a dead disk" for each node of clusters that have changed, with settings of all ages.

use std::fs;

use crate::support::site::{Settings, Site};

/// Three nodes at n = 2, with their settings.
fn found_three(site: &mut Site) -> Settings {
    let founding = site.listing(&[1, 2, 3], 2);
    for id in 1..=3 {
        site.start(id, &founding);
    }
    site.run("increment count");
    founding
}

fn replace_disks(site: &mut Site, nodes: &[(u8, &Settings)]) {
    assert_eq!(Vec::from_iter(nodes.iter().map(|node| node.0)), site.running());
    for (id, settings) in nodes {
        site.replace_disk(*id, settings);
    }
}

#[test]
fn each_disk_is_replaced_after_growth_from_one_to_three() {
    let (mut site, _) = Site::grown_from_one();
    let (between, today, join) = (site.listing(&[1, 2], 2), site.listing(&[1, 2, 3], 2), site.joining(1));
    replace_disks(&mut site, &[(1, &today), (2, &between), (3, &join)]);
}

#[test]
#[ignore = "slow: replaces ten disks"]
fn each_disk_is_replaced_after_growth_from_three_to_five_and_after_a_new_n_with_users_and_tls() {
    let mut site = Site::with_tls(5);
    let founding = found_three(&mut site);
    site.token = site.run("users add root --admin").split(' ').next().map(String::from);
    site.add(&[4, 5], 1, "");
    let (four, five, join) =
        (site.listing(&[1, 2, 3, 4], 3), site.listing(&[1, 2, 3, 4, 5], 3), site.joining(1));
    replace_disks(&mut site, &[(1, &founding), (2, &four), (3, &five), (4, &four), (5, &join)]);

    site.run("quorum 4");
    let today = site.listing(&[1, 2, 3, 4, 5], 4);
    replace_disks(&mut site, &[(1, &today), (2, &founding), (3, &four), (4, &join), (5, &five)]);
    assert_eq!(site.run("quorum"), "4");
}

#[test]
#[ignore = "slow: replaces nine disks"]
fn each_disk_is_replaced_after_a_replaced_machine_after_a_restore_and_when_writes_need_all_nodes() {
    let mut site = Site::new();
    let founding = found_three(&mut site);
    site.lose_disk(3);
    site.moved.insert(3, 4);
    let join = site.joining(1);
    site.start(3, &join);
    site.run(&format!("members replace {}", site.member(3)));
    let moved = site.listing(&[1, 2, 3], 2);
    replace_disks(&mut site, &[(1, &founding), (2, &moved), (3, &founding)]);

    site.tool("backup data-1 backup").expect(0, "");
    for id in 1..=3 {
        site.lose_disk(id);
    }
    for id in 1..=3 {
        site.tool(&format!("restore backup --id {id} --data data-{id} {moved}")).expect(0, "");
        site.start(id, &moved);
    }
    replace_disks(&mut site, &[(1, &moved), (2, &founding), (3, &join)]);

    site.run("quorum 3");
    let today = site.listing(&[1, 2, 3], 3);
    replace_disks(&mut site, &[(1, &founding), (2, &today), (3, &moved)]);
    assert_eq!(site.run("increment count"), "11");
}

#[test]
#[ignore = "slow: replaces five disks"]
fn each_disk_is_replaced_after_a_standby_has_taken_over_and_the_cluster_has_returned() {
    let mut site = Site::new();
    let founding = found_three(&mut site);
    site.add(&[4], 1, "--learner");
    site.run("wait --up 4");
    site.stop(4);
    site.tool("recover data-4 --as-single --in-place --confirm quorate").expect(0, "");
    let standby = site.joining(1);
    site.start(4, &standby);
    site.wait_for_status(&[4], "split brain");
    site.ask(&[4], "increment count").expect(0, "2");

    for id in 1..=3 {
        site.lose_disk(id);
    }
    site.add(&[1, 2, 3], 4, "");
    let (four, join) = (site.listing(&[1, 2, 3, 4], 3), site.joining(4));
    site.run("members remove 4");
    site.run(&format!("members add {} --learner", site.member(4)));
    for (id, settings) in [(1, &founding), (2, &four), (3, &join)] {
        site.replace_disk(id, settings);
    }
    // A learner needs no admission.
    for settings in [&standby, &four] {
        let count = site.run("increment count");
        site.lose_disk(4);
        site.start(4, settings);
        site.check_caught_up(4, &count);
        site.wait_for_status(&[1], "learner ┆ up");
    }
}

#[test]
#[ignore = "slow: waits for real timeouts"]
fn a_disk_is_replaced_although_all_other_nodes_in_the_settings_are_gone() {
    let mut site = Site::new();
    let founding = found_three(&mut site);
    site.add(&[4, 5], 3, "");
    site.run("members remove 1 2");
    for id in [1, 2] {
        site.stop(id);
    }
    site.replace_disk(3, &founding);
}

#[test]
fn a_majority_of_empty_nodes_that_know_only_the_founder_is_told_to_restore_from_the_survivor() {
    let (mut site, _) = Site::grown_from_one();
    // The survivor must not lead, so it stops first.
    site.stop(3);
    let today = site.listing(&[1, 2, 3], 2);
    for id in [1, 2] {
        site.lose_disk(id);
    }
    for id in 1..=3 {
        site.start(id, &today);
    }
    for asked in [[1, 2, 3], [3, 2, 1]] {
        let status = site.wait_for_status(&asked, "nodes 1 and 2 have lost their data");
        assert!(status.contains("restore from node 3,") && !status.contains("not a member"), "{status}");
    }
    assert!(!fs::exists(site.path("data-1/second-cluster")).unwrap());
    site.stop(3);
    site.wait_for_status(&[1], "no node with data has answered");
}
