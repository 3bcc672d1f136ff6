//! Tests of cases that are compared, with real processes: quorums in places, two builds, and a running cluster.

use std::path::Path;
use std::process::{Command, Output, Stdio};

use bench_harness::model::report::State;
use quorate_client::Client;
use quorate_server::testing::TestCluster;
use rustix::process::Signal;

use crate::support::{PROGRAM, WAIT_MAX, answer, harness, nodes_of, saved, signal, text, wait_for_progress};

/// A subcommand, with its directories in `directory`.
fn subcommand(directory: &Path, arguments: &str) -> Output {
    let mut command = Command::new(PROGRAM);
    command.current_dir(directory).args(arguments.split_whitespace()).args([
        "--output",
        "out",
        "--data-dir",
        "data",
    ]);
    command.output().unwrap()
}

#[test]
#[ignore = "slow: measures real nodes"]
fn in_a_place_each_quorum_waits_for_its_own_followers_on_one_cluster() {
    let directory = tempfile::tempdir().unwrap();
    let arguments = "quorums --topology far=10ms/40ms --duration 1500ms --repeats 1 --rate 60 --keys 100 --durability os --slo p50=79ms";
    let output = subcommand(directory.path(), arguments);
    assert!(output.status.success(), "{}", text(&output.stderr));
    let report = saved(directory.path());
    assert!(report.runs.iter().all(|run| run.verified.as_ref().unwrap().is_clean()));
    let [one, two, three] = [0, 1, 2].map(|case| &report.runs[case]);
    // No write is faster than the round trip that it waits for.
    let least_us = [one, two, three].map(|run| run.writes.latency_us.min);
    assert!(least_us[1] >= 20_000.0 && least_us[2] >= 80_000.0, "{least_us:?}");
    for run in [one, two, three] {
        assert_eq!(run.verified, one.verified);
        assert_eq!(run.seconds.iter().map(|second| second.writes).sum::<u64>(), run.writes.acknowledged);
    }
    let rows = answer(directory.path())["quorums"].take();
    assert!(
        ["writes_stopped_s", "silent_leader_s", "highest_per_second"].iter().all(|key| rows[1][key].is_f64()),
        "{rows}"
    );
    assert!(text(&output.stdout).contains("far (emulated 10ms and 40ms each way; round trip "));
    assert!(rows[2]["keeps_goal"] == false, "{rows}");
    let loses = [0, 1, 2].map(|row| rows[row]["two_disks_lost_writes"].as_u64().unwrap() > 0);
    assert_eq!(loses, [true, true, false], "{rows}");
}

#[test]
#[ignore = "slow: measures real nodes"]
fn each_repeat_has_its_own_arrivals_which_are_the_same_for_all_cases() {
    let directory = tempfile::tempdir().unwrap();
    let arguments = "--replicas 2 --quorum all --rate 200 --clients 2 --duration 500ms --repeats 3 --warmup 0s --timeout 60s";
    let output = subcommand(directory.path(), arguments);
    assert!(output.status.success(), "{}", text(&output.stderr));
    let calls: Vec<_> = saved(directory.path()).runs.iter().map(|run| run.generator.scheduled).collect();
    assert!(calls.chunks(2).all(|repeat| repeat[0] == repeat[1]), "{calls:?}");
    assert!(calls[0] != calls[2] && calls[2] != calls[4], "{calls:?}");
    let rows = answer(directory.path())["quorums"].take();
    assert!(rows[0]["adds_us"].is_null() && rows[1]["adds_high_us"].is_f64(), "{rows}");
}

#[test]
#[ignore = "slow: measures real nodes"]
fn an_interrupt_saves_what_was_measured_and_all_cases_are_measured_again_together() {
    let directory = tempfile::tempdir().unwrap();
    let arguments = "--quorum 2,3 --durability os --duration 2s --warmup 0s --clients 2 --keys 100";
    let mut child = harness(directory.path(), arguments).spawn().unwrap();
    wait_for_progress(&mut child, ": measuring");
    assert_eq!(nodes_of(directory.path()).len(), 3, "both cases share a cluster");
    signal(&child, Signal::INT);
    assert_eq!(child.wait_with_output().unwrap().status.code(), Some(130));
    let runs = saved(directory.path()).runs;
    assert!(!runs.is_empty() && runs.iter().all(|run| run.interrupted));
    assert!(nodes_of(directory.path()).is_empty());

    let resumed = Command::new(PROGRAM).current_dir(&directory).args(["--resume", "out"]).output().unwrap();
    assert!(resumed.status.success(), "{}", text(&resumed.stderr));
    let report = saved(directory.path());
    assert_eq!(
        (report.state, report.runs.iter().map(|run| run.verified.is_some()).collect()),
        (State::Complete, vec![true, true])
    );
}

#[test]
#[ignore = "slow: measures real nodes"]
fn another_build_is_measured_in_continuous_runs_but_no_plan_starts_it() {
    let directory = tempfile::tempdir().unwrap();
    let short = "--repeats 3 --replicas 1 --quorum 1 --duration 300ms --warmup 0s --clients 32 --keys 100 --durability os --tolerance 100% --metric p95,failed";
    let output = subcommand(directory.path(), &format!("compare --against {PROGRAM} {short}"));
    let table = text(&output.stdout);
    assert!(
        table.contains(" other ") && table.contains(" this ") && table.contains("\nwrite p95 "),
        "{table}{}",
        text(&output.stderr)
    );
    let order: Vec<_> = saved(directory.path()).runs.iter().map(|run| run.case_number).collect();
    assert_eq!(order, [0, 1, 1, 0, 0, 1]);
    assert_eq!(answer(directory.path())["costs"][0]["baseline"], 0);
    for (arguments, advice) in [
        ("--plan out/plan.json", "a plan cannot start the build"),
        ("compare --against /bin/true", "this is no build of Quorate"),
        ("compare --against nowhere", "name the program bench-harness or quorate-server"),
    ] {
        let output = subcommand(directory.path(), arguments);
        assert!(output.status.code() == Some(2) && text(&output.stderr).contains(advice), "{output:?}");
    }
}

#[test]
#[ignore = "slow: measures real nodes"]
fn the_quorum_of_a_running_cluster_is_changed_only_on_request_and_restored_after_an_interrupt() {
    let cluster = TestCluster::builder(3, 2).patience(WAIT_MAX).start().unwrap();
    let client = Client::builder().servers(cluster.addresses()).deadline(WAIT_MAX).connect().unwrap();
    let quorum = || smol::block_on(client.status(false)).unwrap().view().quorums.quorum();
    let directory = tempfile::tempdir().unwrap();
    let start = |arguments: &str| {
        let mut command = Command::new(PROGRAM);
        command.current_dir(&directory).args(arguments.split_whitespace()).args(["--output", "out"]);
        command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
    };
    let connect = format!("--connect {} --clients 2 --keys 50 --warmup 0s", cluster.addresses().join(","));
    let output = start(&format!("{connect} --quorum all --change-quorum --duration 300ms"))
        .wait_with_output()
        .unwrap();
    assert!(output.status.success(), "{}", text(&output.stderr));
    let quorums: Vec<_> = saved(directory.path()).runs.iter().map(|run| run.case.quorum).collect();
    assert_eq!((quorums, quorum()), (vec![1, 2, 3], 2));

    let refused = start("--plan out/plan.json").wait_with_output().unwrap();
    assert!(
        refused.status.code() == Some(2) && text(&refused.stderr).contains("--change-quorum"),
        "{refused:?}"
    );

    let mut child = start(&format!("{connect} --quorum 3 --change-quorum --duration 60s"));
    wait_for_progress(&mut child, "measuring");
    assert_eq!(quorum(), 3);
    signal(&child, Signal::INT);
    assert_eq!((child.wait_with_output().unwrap().status.code(), quorum()), (Some(130), 2));
}
