//! Runs in which disks are destroyed: which repair follows, and how many writes are lost.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use bench_harness::model::report::{Run, State};
use quorate_client::Client;
use quorate_client::load::{KeyPrefix, key, key_number};
use quorate_server::disk::RealDisk;
use quorate_server::tools::offline::backup;

use crate::support::{
    answer, harness, listen_address, nodes_of, said, sample_or_all, saved, side_by_side, wait_for,
    wait_for_progress,
};

/// Each write has a key of its own, unless there are few keys.
const LOAD: &str =
    "--clients 1 --in-flight 2000 --key-distribution sequential --arrivals constant --warmup 0s --timeout 1s";

/// With an emulated link, the harness makes node 1 the leader.
const NODE_1_LEADS: &str = "--link 3=0s";

/// Counts the writes of the load in the bytes of a node's log, without any code of the harness.
fn writes_in_log(data: &Path) -> u64 {
    let copy = tempfile::tempdir().unwrap();
    backup(&RealDisk, data, copy.path()).unwrap();
    let key_bytes = key(&KeyPrefix::DEFAULT, 0).len();
    // A write that was sent again is in the log twice. The start of the value, after the key, tells writes apart.
    let mut writes = BTreeSet::new();
    for segment in fs::read_dir(copy.path().join("log")).unwrap() {
        let bytes = fs::read(segment.unwrap().path()).unwrap();
        let has_key = |bytes: &&[u8]| key_number(&KeyPrefix::DEFAULT, &bytes[..key_bytes]).is_some();
        writes.extend(bytes.windows(key_bytes + 16).filter(has_key).map(<[u8]>::to_vec));
    }
    writes.len() as u64
}

/// Measures until the end. Returns the run, and the most writes that a node held when the first disk was destroyed.
fn with_fullest_of(survivors: &[u8], directory: &Path, arguments: &str) -> (Run, u64) {
    let mut child = harness(directory, arguments).spawn().unwrap();
    wait_for_progress(&mut child, "measuring");
    let work = fs::read_dir(directory.join("data")).unwrap().next().unwrap().unwrap().path();
    let data = |node: &u8| work.join(format!("node-{node}"));
    wait_for("a disk is destroyed", || [1, 2, 3].into_iter().find(|node| !data(node).join("log").exists()));
    let held = survivors.iter().map(|node| writes_in_log(&data(node))).max().unwrap();

    let output = child.wait_with_output().unwrap();
    assert!(output.status.success(), "{}", said(&output));
    assert!(said(&output).contains("cut off from all others"), "{}", said(&output));
    (saved(directory).runs.remove(0), held)
}

#[test]
#[ignore = "slow: measures real nodes"]
fn one_copy_loses_exactly_the_acknowledged_writes_that_no_follower_holds() {
    // With few keys, each of them loses many writes.
    for keys in [100_000, 10] {
        // The count includes a write that has timed out and still reached a follower, so a stall must not cause one.
        let load = LOAD.replace("--timeout 1s", "--timeout 4s");
        let directory = tempfile::tempdir().unwrap();
        let arguments = format!(
            "--quorum 1 --scenario leader-disk-loss --rate 1k --duration 6s --keys {keys} {NODE_1_LEADS} {load}"
        );
        let (run, held) = with_fullest_of(&[2, 3], directory.path(), &arguments);
        let lost = run.disk_loss().unwrap().lost_writes;
        assert!(lost > 0);
        assert_eq!(lost, run.writes.acknowledged - held, "{keys} keys");
        assert_eq!(answer(directory.path())["quorums"][0]["lost_writes"], lost);
    }
}

#[test]
#[ignore = "slow: measures real nodes"]
fn a_write_that_a_former_leader_holds_at_another_index_is_not_lost() {
    let directory = tempfile::tempdir().unwrap();
    let arguments = format!(
        "--quorum 2 --fault 500ms_isolate_1 --fault 4s_destroy-disk_2 --fault 4s_destroy-disk_3 {NODE_1_LEADS} \
         --rate 300 --clients 4 --in-flight 500 --key-distribution sequential --duration 4010ms --warmup 0s --timeout 5s"
    );
    let (run, held) = with_fullest_of(&[1], directory.path(), &arguments);
    // Some of the writes that node 1 holds may never have been acknowledged.
    let absent = run.writes.acknowledged.saturating_sub(held);
    let lost = run.disk_loss().unwrap().lost_writes;
    assert!((absent..=absent + run.failed()).contains(&lost), "{lost}, {absent}, {}", run.failed());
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
        ("--quorum 2 --leader 1 --fault 1s_destroy-disk_2 --fault 1s_destroy-disk_3", true),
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
