//! Tests of `quorate shards repair` after shards were restored from backups, or were lost.

use std::time::Duration;

use futures_lite::future;
use quorate_client::blocking::Wait;
use quorate_client::shard::{Slots, slot_of};
use quorate_client::{ErrorKind, Incarnation, MoveStage, starting_with};
use quorate_server::disk::RealDisk;
use quorate_server::testing::TestCluster;
use quorate_server::tools::offline;
use tempfile::TempDir;

use crate::command_line_shards::waits;
use crate::programs::users::{add, quorate_as, refused};
use crate::programs::{Program, quorate, servers};
use crate::shards::{builder, connect};
use crate::shards_interrupted::interrupt_add;

/// The slots that move from shard 1 to shard 2.
const MOVED: &str = "0-3999";

fn keys() -> impl Iterator<Item = String> {
    (0..40).map(|at| format!("key/{at:02}"))
}

pub(crate) fn fill(shard: &TestCluster, value: &str) {
    let client = connect(shard);
    keys().for_each(|key| _ = client.set(key, value).wait().unwrap());
}

/// Two shards whose keys all have the value `old`.
pub(crate) fn two_shards() -> [TestCluster; 2] {
    let shards: [_; 2] = builder(1).start_shards(2).unwrap().try_into().unwrap();
    fill(&shards[0], "old");
    shards
}

/// Moves some slots to shard 2, and gives all keys the value `new`.
fn move_and_write(shard: &TestCluster) {
    quorate(&servers(shard), &["shards", "move", MOVED, "--to", "2"]).printed();
    fill(shard, "new");
}

pub(crate) fn backup(shard: &TestCluster) -> TempDir {
    let directory = tempfile::tempdir().unwrap();
    offline::backup(&RealDisk, &shard.directory().join("node-1"), directory.path()).unwrap();
    directory
}

pub(crate) fn restore(backup: &TempDir, shard: u16) -> TestCluster {
    let started = builder(1).shard(shard).start_with(|settings| {
        let fresh = Incarnation(fastrand::u64(1..));
        offline::restore(
            &settings.disk,
            backup.path(),
            &settings.data,
            &settings.identity,
            fresh,
            settings.segment_bytes,
        )
        .unwrap();
    });
    started.unwrap()
}

/// Checks through each shard that the keys of some slots have these values, and that no other key exists. Then
/// checks that all keys can be written, with rising revisions, and that slots can move.
pub(crate) fn check(shards: [&TestCluster; 2], expected: &[(&str, &str)]) {
    let value = |key: &str| {
        let has = |slots: &str| slots.parse::<Slots>().unwrap().contains(slot_of(key.as_bytes()).unwrap());
        expected.iter().find(|(slots, _)| has(slots)).map(|(_, value)| format!("{key}\t{value}\n"))
    };
    let lines: String = keys().filter_map(|key| value(&key)).collect();
    for servers in shards.map(servers) {
        assert_eq!(quorate(&servers, &["scan"]).printed(), lines);
        assert!(quorate(&servers, &["shards"]).printed().starts_with("well"));
    }
    let (client, mut scan) = (connect(shards[0]), Vec::new());
    let mut found = client.scan(starting_with("key/"));
    scan.extend(std::iter::from_fn(|| found.next().wait()).map(Result::unwrap));
    for item in scan {
        assert!(client.set(item.key, item.value).wait().unwrap().revision() > item.revision);
    }
    quorate(&servers(shards[1]), &["shards", "move", "0-16383", "--to", "1"]).printed();
    assert_eq!(quorate(&servers(shards[1]), &["scan"]).printed(), lines);
}

#[test]
#[ignore = "slow: waits for real timeouts"]
fn one_restored_shard_serves_after_the_repair_with_the_users_of_the_other() {
    let [first, second] = two_shards();
    add("", &servers(&first), &["anonymous", "--admin"]);
    let root = &add("", &servers(&first), &["root", "--admin"]);
    let app = &add(root, &servers(&first), &["app", "--read", ""]);
    let saved = backup(&first);
    fill(&second, "new");
    quorate_as(root, &servers(&first), &["users", "remove", "app"]).printed();
    drop(first);
    let first = restore(&saved, 1);
    waits("", &servers(&first), "get b", 4, &["quorate shards repair"]);
    waits("", &servers(&first), "status", 0, &["┆ serves no key"]);
    waits(
        "",
        &servers(&first),
        "shards",
        0,
        &["some keys cannot be written, and maybe not read: see shard 1", "it was restored"],
    );
    let said = quorate(&servers(&second), &["shards", "repair", &servers(&first)]).printed();
    assert!(said.contains("copied to shard 1") && said.contains("serving again: shard 1"), "{said}");
    refused(app, &servers(&first), &["get", "b"]);
    check([&first, &second], &[("0-8191", "old"), ("8192-16383", "new")]);
}

#[test]
fn slots_that_are_in_two_backups_get_the_keys_of_the_later_one() {
    let shards = two_shards();
    let before = backup(&shards[0]);
    move_and_write(&shards[0]);
    let after = backup(&shards[1]);
    drop(shards);
    let (first, second) = (restore(&before, 1), restore(&after, 2));
    quorate(&servers(&first), &["shards", "repair", &servers(&second)]).printed();
    check([&first, &second], &[("4000-8191", "old"), ("0-16383", "new")]);
}

#[test]
fn slots_that_are_in_no_backup_are_given_up_only_on_request() {
    let shards = two_shards();
    let before = backup(&shards[1]);
    move_and_write(&shards[0]);
    let after = backup(&shards[0]);
    drop(shards);
    let (first, second) = (restore(&after, 1), restore(&before, 2));
    let repair = ["shards", "repair", &servers(&first), &servers(&second)];
    let said = refused("", &servers(&second), &repair);
    assert!(said.contains(MOVED) && said.contains("--accept-empty"), "{said}");
    let said = quorate(&servers(&second), &[&repair[..], &["--accept-empty"]].concat()).printed();
    assert!(said.contains(&format!("are lost: {MOVED}")), "{said}");
    check([&first, &second], &[("4000-8191", "new"), ("8192-16383", "old")]);
}

#[test]
fn a_backup_from_before_a_move_does_not_take_slots_from_a_shard_that_has_run_on() {
    let [first, second] = two_shards();
    let before = backup(&first);
    move_and_write(&first);
    drop(first);
    let first = restore(&before, 1);
    quorate(&servers(&first), &["shards", "repair", &servers(&second)]).printed();
    check([&first, &second], &[("4000-8191", "old"), ("0-16383", "new")]);
}

#[test]
fn a_shard_that_still_runs_is_not_replaced() {
    let [first, second] = two_shards();
    let (copy, empty) = (restore(&backup(&second), 2), builder(1).start().unwrap());
    assert!(
        refused("", &servers(&copy), &["shards", "repair", &servers(&first)]).contains("shard 2 still runs")
    );
    let repair = ["shards", "repair", &servers(&empty), "--accept-empty"];
    assert!(refused("", &servers(&second), &repair).contains("shard 1 still runs"));
    check([&first, &second], &[("0-16383", "old")]);
}

#[test]
fn an_empty_cluster_replaces_a_lost_shard() {
    for lost in [1, 2] {
        let mut shards = Vec::from(two_shards());
        drop(shards.remove(lost - 1));
        let (left, empty) = (&shards[0], builder(1).shard(lost as u16).start().unwrap());
        add("", &servers(&empty), &["anonymous", "--admin"]);
        let root = &add("", &servers(&empty), &["stranger", "--admin"]);
        let repair = ["shards", "repair", &servers(&empty)];
        assert!(refused("", &servers(left), &repair).contains("--accept-empty"));
        waits("", &servers(left), "shards", 4, &["start its nodes"]);
        quorate(&servers(left), &[&repair[..], &["--accept-empty"]].concat()).printed();
        assert!(quorate_as(root, &servers(&empty), &["users"]).printed().starts_with("there are no users"));
        check([left, &empty], &[(["8192-16383", "0-8191"][lost - 1], "old")]);
    }
}

#[test]
#[ignore = "slow: waits for real timeouts"]
fn a_repair_that_is_dropped_after_more_and_more_polls_goes_on_when_it_is_run_again() {
    let shards = two_shards();
    let before = backup(&shards[0]);
    move_and_write(&shards[0]);
    let after = backup(&shards[1]);
    drop(shards);
    let (first, second) = (restore(&before, 1), restore(&after, 2));
    let restored = [servers(&first), servers(&second)];
    for round in 1.. {
        // The short timeout ends the wait for the old shards. A busy machine may need the later, longer ones.
        let (polls, deadline) = (round + round * round / 8, Duration::from_millis(10 * round as u64));
        let shards = connect([&first, &second][round % 2]).with_deadline(deadline).shards();
        let (mut repair, mut left) = (Box::pin(shards.repair(&restored, false)), polls);
        let is_done = future::poll_fn(|cx| {
            left -= 1;
            if left == 0 {
                false.into()
            } else {
                repair.as_mut().poll(cx).map(|done| match done {
                    Err(error) if error.kind() == ErrorKind::Refused => panic!("{error}"),
                    done => done.is_ok(),
                })
            }
        });
        if is_done.wait() {
            break;
        }
    }
    check([&first, &second], &[("4000-8191", "old"), ("0-16383", "new")]);
}

#[test]
fn a_client_that_knows_of_a_move_that_no_backup_has_finds_the_owner_after_the_repair() {
    let [first, second, third]: [_; 3] = builder(1).start_shards(3).unwrap().try_into().unwrap();
    let client = connect(&third);
    client.set("b", "old").wait().unwrap();
    let saved = [&first, &second].map(backup);
    let lost = (0..200).map(|_| client.set("b", "lost").wait().unwrap().revision()).max().unwrap();
    // The command ends before it tells shard 3.
    let (mover, slots) = (connect(&first).shards(), slot_of(b"b").into_iter().collect());
    let (stages, seen) = smol::channel::unbounded();
    let mover = mover.on_progress(move |progress| _ = stages.try_send(progress.stage));
    let is_moved = async { while seen.recv().await != Ok(MoveStage::Moved) {} };
    future::or(is_moved, async { mover.move_slots(&slots, 2).await.unwrap() }).wait();
    client.get("b").wait().unwrap();
    drop((first, second));
    let (first, second) = (restore(&saved[0], 1), restore(&saved[1], 2));
    connect(&third).shards().repair(&[servers(&first), servers(&second)], false).wait().unwrap();
    let map = client.shards().map().wait().unwrap().unwrap();
    assert!(map.slots_of(1).covers(&slots), "{map:?}");
    assert_eq!(client.get("b").wait().unwrap().value.unwrap().value, b"old");
    assert!(client.set("b", "new").wait().unwrap().revision() > lost);
}

#[test]
fn the_users_of_a_backup_are_not_replaced_by_those_of_an_empty_cluster() {
    let shards = two_shards();
    add("", &servers(&shards[0]), &["anonymous", "--admin"]);
    let root = &add("", &servers(&shards[0]), &["root", "--admin"]);
    let saved = backup(&shards[1]);
    drop(shards);
    let (empty, second) = (builder(1).start().unwrap(), restore(&saved, 2));
    quorate(&servers(&second), &["shards", "repair", &servers(&empty), "--accept-empty"]).printed();
    for shard in [&empty, &second] {
        let users = quorate_as(root, &servers(shard), &["users"]).printed();
        assert!(users.contains("root"), "{users}");
    }
    check([&empty, &second], &[("8192-16383", "old")]);
}

#[test]
fn a_shard_that_is_lost_during_an_add_is_repaired_and_the_add_goes_on() {
    let [first, second] = [1, 2].map(|shard| builder(1).shard(shard).start().unwrap());
    fill(&first, "old");
    interrupt_add(&first, &second, 2).wait();
    let saved = backup(&first);
    drop(first);
    let first = restore(&saved, 1);
    let shards = connect(&first).shards();
    assert_eq!(shards.repair(&second.addresses(), false).wait().unwrap().resumed, [1]);
    assert_eq!(shards.add(second.addresses()).wait(), Ok(2));
    check([&first, &second], &[("0-16383", "old")]);
}

#[test]
fn a_repair_learns_from_a_running_shard_what_was_added_after_the_backups() {
    let [first, second] = two_shards();
    let saved = [&first, &second].map(backup);
    let third = builder(1).shard(3).start().unwrap();
    connect(&first).shards().add(third.addresses()).wait().unwrap();
    quorate(&servers(&first), &["shards", "move", MOVED, "--to", "3"]).printed();
    fill(&first, "new");
    drop((first, second));
    let (first, second) = (restore(&saved[0], 1), restore(&saved[1], 2));
    quorate(&servers(&third), &["shards", "repair", &servers(&first), &servers(&second)]).printed();
    check([&first, &third], &[(MOVED, "new"), ("0-16383", "old")]);
}
