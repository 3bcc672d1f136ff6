//! Runs in which disks are destroyed: which repair follows, and how many writes are lost.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use bench_harness::model::report::State;
use quorate_client::Client;
use quorate_client::load::{KeyPrefix, key, key_number};
use quorate_server::disk::RealDisk;
use quorate_server::offline::backup;

use crate::support::{
    answer, harness, listen_address, nodes_of, said, sample_or_all, saved, side_by_side, wait_for,
    wait_for_progress,
};

/// Each write has a key of its own.
const LOAD: &str =
    "--clients 1 --in-flight 2000 --key-distribution sequential --arrivals constant --warmup 0s --timeout 1s";

/// Counts the keys of the load in the bytes of a node's log, without any code of the harness.
fn keys_in_log(data: &Path) -> usize {
    let copy = tempfile::tempdir().unwrap();
    backup(&RealDisk, data, copy.path()).unwrap();
    let mut keys = BTreeSet::new();
    for segment in fs::read_dir(copy.path().join("log")).unwrap() {
        let bytes = fs::read(segment.unwrap().path()).unwrap();
        let candidates = bytes.windows(key(&KeyPrefix::DEFAULT, 0).len());
        keys.extend(candidates.filter_map(|candidate| key_number(&KeyPrefix::DEFAULT, candidate)));
    }
    keys.len()
}

#[test]
#[ignore = "slow: measures real nodes"]
fn one_copy_loses_exactly_the_acknowledged_writes_that_no_follower_holds() {
    let directory = tempfile::tempdir().unwrap();
    let arguments = format!("--quorum 1 --scenario leader-disk-loss --rate 1k --duration 6s {LOAD}");
    let mut child = harness(directory.path(), &arguments).spawn().unwrap();
    wait_for_progress(&mut child, "measuring");
    let work = fs::read_dir(directory.path().join("data")).unwrap().next().unwrap().unwrap().path();
    let nodes = [1, 2, 3].map(|node| work.join(format!("node-{node}")));
    let lost_disk = wait_for("a disk is destroyed", || nodes.iter().find(|data| !data.join("log").exists()));
    let survivors = nodes.iter().filter(|data| *data != lost_disk);
    let held = survivors.map(|data| keys_in_log(data)).max().unwrap() as u64;

    let output = child.wait_with_output().unwrap();
    assert!(output.status.success(), "{}", said(&output));
    let run = saved(directory.path()).runs.remove(0);
    let lost = run.disk_loss().unwrap().lost_writes;
    println!(
        "{} writes were acknowledged, a follower held {held}, and {lost} are lost",
        run.writes.acknowledged
    );
    assert!(lost > 0 && lost == run.writes.acknowledged - held);
    assert_eq!(answer(directory.path())["quorums"][0]["lost_writes"], lost);
    assert!(said(&output).contains("leader cut off from all others"), "{}", said(&output));
}

#[test]
#[ignore = "slow: measures real nodes"]
fn no_write_is_lost_while_one_of_its_copies_is_left() {
    let repeats = sample_or_all(1, 20);
    let cases = [
        ("--quorum 2 --scenario leader-disk-loss", false),
        ("--quorum 3 --scenario leader-disk-loss", false),
        ("--quorum 1 --fault 1s_destroy-disk_follower", false),
        ("--quorum 2 --leader 1 --link 2=200ms --fault 1s_destroy-disk_leader", true),
        ("--quorum 3 --fault 1s_destroy-disk_1 --fault 1s_destroy-disk_2", true),
    ];
    side_by_side(cases, |(faults, needs_restore)| {
        let directory = tempfile::tempdir().unwrap();
        let arguments = format!("{faults} --rate 100 --duration 3s --repeats {repeats} {LOAD}");
        let output = harness(directory.path(), &arguments).output().unwrap();
        assert!(output.status.success(), "{faults}: {}", said(&output));
        for run in saved(directory.path()).runs {
            let loss = run.disk_loss().unwrap();
            assert_eq!((loss.lost_writes, loss.restored_from.is_some()), (0, needs_restore), "{faults}");
        }
    });
}

#[test]
#[ignore = "slow: measures real nodes"]
fn a_loss_that_the_destroyed_disk_does_not_explain_fails_the_run() {
    side_by_side([1, 2], |quorum| {
        let directory = tempfile::tempdir().unwrap();
        let faults = "--fault 4s_isolate_leader --fault 5s_destroy-disk_leader";
        let arguments = format!("--quorum {quorum} {faults} --rate 100 --duration 5500ms {LOAD}");
        let mut child = harness(directory.path(), &arguments).spawn().unwrap();
        wait_for_progress(&mut child, "measuring");
        let servers = nodes_of(directory.path()).into_iter().filter_map(listen_address);
        let client = Client::builder().servers(servers).connect().unwrap();
        let first = key(&KeyPrefix::DEFAULT, 0).to_vec();
        wait_for("the first write", || smol::block_on(client.get(&first)).ok()?.value);
        smol::block_on(client.delete(&first)).unwrap();

        let output = child.wait_with_output().unwrap();
        assert_eq!(output.status.code(), Some(1), "{}", said(&output));
        let report = saved(directory.path());
        assert_eq!((report.state, report.runs[0].verified.as_ref().unwrap().lost), (State::Failed, 1));
    });
}
