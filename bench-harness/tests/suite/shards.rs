//! Tests of cases with shards, with real processes.

use std::path::Path;
use std::process::Command;
use std::thread;
use std::time::Duration;

use bench_harness::model::report::{Report, Run, Verified};
use bench_harness::systems::quorate::members::Members;
use bench_harness::systems::quorate::verify::verify_shard;
use quorate_client::Client;
use quorate_client::load::{self, Control, QuorateTarget, Reads, Workload};
use quorate_protocol::shard::Slots;
use quorate_server::testing::TestCluster;

use crate::support::{PROGRAM, WAIT_MAX, harness, saved, text, wait_for};

/// Runs the harness, and returns its report and what it has printed, in one line.
fn measure(directory: &Path, arguments: &str) -> (Report, String) {
    let mut command = Command::new(PROGRAM);
    command.current_dir(directory).args(arguments.split(' ').map(|argument| argument.replace('_', " ")));
    let output = command.args(["--output", "out", "--data-dir", "data"]).output().unwrap();
    assert!(output.status.success(), "{}", text(&output.stderr));
    (saved(directory), text(&output.stdout).split_whitespace().collect::<Vec<_>>().join(" "))
}

fn assert_all_keys_were_found(run: &Run) {
    let keys = run.case.load.keys;
    assert_eq!(run.verified, Some(Verified { keys, ..Verified::default() }));
    assert_eq!(run.shards.iter().map(|shard| shard.keys).sum::<u64>(), keys);
    for shard in &run.shards {
        let leaders = run.nodes.iter().filter(|node| node.leader && shard.nodes.contains(&node.node));
        assert_eq!((leaders.count(), shard.slots), (1, 16_384 / run.shards.len()), "{shard:?}");
    }
    assert!(run.followers.is_empty() && run.receipts.is_none(), "lag is not measured");
}

#[test]
#[ignore = "slow: measures real nodes"]
fn scale_divides_the_keys_among_shards_and_no_node_exceeds_its_capacity() {
    let directory = tempfile::tempdir().unwrap();
    let (report, printed) = measure(
        directory.path(),
        "scale --shards 1,2 --replicas 1,2 --keys 100 --duration 250ms --capacity 1MB/s",
    );
    let nodes: Vec<_> = report.runs.iter().map(|run| (run.shards.len(), run.nodes.len())).collect();
    assert_eq!(nodes, [(1, 3), (2, 6), (1, 1), (1, 2), (1, 1), (1, 2)]);
    for (run, serving) in report.runs.iter().zip([1.0, 2.0, 1.0, 2.0, 1.0, 2.0]) {
        assert_all_keys_were_found(run);
        assert_eq!(run.case.load.clients, 1, "as in an application");
        assert!(run.calls().per_second * 4096.0 <= serving * 1e6, "{}: {}", run.case, run.calls().per_second);
    }
    let [one, two] = [0, 1].map(|case| report.runs[case].shards[0].store_memory_bytes);
    assert!(two < one * 3 / 4, "{two} of {one}");
    for words in [
        "With 2 shards, the rate of writes",
        "With 2 replicas, the rate of linearizable reads",
        "With 2 replicas, the rate of session reads",
        "capacity is emulated",
    ] {
        assert!(printed.contains(words), "{words}: {printed}");
    }
    let page = std::fs::read_to_string(directory.path().join("out/report.html")).unwrap();
    assert!(page.contains("<h1>With 2 shards") && page.contains("2 replicas: linearizable reads"));
}

#[test]
#[ignore = "slow: measures real nodes"]
fn a_shard_that_is_added_under_load_gets_its_keys_and_the_rebalance_is_reported() {
    let directory = tempfile::tempdir().unwrap();
    let (report, printed) = measure(
        directory.path(),
        "--replicas 2 --durability os --keys 300 --clients 4 --timeout 60s --warmup 0s --duration 2s --fault 0s_add-shard",
    );
    let run = &report.runs[0];
    assert_all_keys_were_found(run);
    assert_eq!((run.shards.len(), &*run.events[0].what), (2, "add-shard"));
    assert!(run.rebalance.unwrap().duration_s > 0.0);
    assert!(printed.contains("The rebalance of 300 keys to 2 shards took"), "{printed}");
}

#[test]
fn a_key_that_a_shard_should_not_have_is_found() {
    let cluster = TestCluster::start(1, 1).unwrap();
    let servers = cluster.addresses();
    let members = Members::new(String::new(), [(1, servers[0].clone())].into());
    let target = QuorateTarget {
        servers,
        deadline: WAIT_MAX,
        cluster: None,
        reads: Reads::Leader,
        exactly_once: true,
    };
    let workload = Workload { keys: 1, warmup: Duration::ZERO, duration: WAIT_MAX, ..Workload::default() };
    let control = Control::default();
    let record = thread::scope(|scope| {
        scope.spawn(|| wait_for("a write", || (control.acknowledged() > 0).then(|| control.stop())));
        load::run(&workload, &target, &control, None).unwrap().record
    });
    let verify =
        |owned| smol::block_on(verify_shard(&members, &record, &owned, 0, 100, &mut || Ok(()))).unwrap();
    assert_eq!(verify(Slots::all()), Verified { keys: 1, ..Verified::default() });
    let first = Some("node 1 keeps 1 key that its shard should not have".to_owned());
    assert_eq!(verify(Slots::default()), Verified { lost: 1, first, ..Verified::default() });
}

#[test]
fn what_cannot_work_with_shards_is_refused_with_a_sentence() {
    let directory = tempfile::tempdir().unwrap();
    let [first, second] = [1, 2].map(|shard| TestCluster::builder(1, 1).shard(shard).start().unwrap());
    let [address, new] = [&first, &second].map(|cluster| cluster.addresses().remove(0));
    smol::block_on(Client::connect([&address]).unwrap().shards().add([new])).unwrap();
    for (arguments, words) in [
        ("--shards 17", "choose a number from 1 to 16"),
        ("--shards 2 --link 2=5ms", "do not work with slow links"),
        ("--shards 2 --scenario leader-kill", "do not work with faults but one add-shard"),
        ("--fault 1s_add-shard --fault 2s_add-shard", "do not work with faults but one add-shard"),
        ("--shards 2 --probes 5", "do not work with --probes"),
        ("--shards 2 --tls", "do not work with --tls"),
        ("--shards 2 --target redis", "do not work with --connect or --target"),
        ("--shards 2 --reads 50% --read-from followers", "do not work with --read-from followers"),
        ("--capacity 5ms", "is not a rate"),
        ("--capacity 2MB/s --target redis", "--capacity needs Quorate nodes"),
    ] {
        let output = harness(directory.path(), arguments).output().unwrap();
        assert!(
            output.status.code() == Some(2) && text(&output.stderr).contains(words),
            "{arguments}: {output:?}"
        );
    }
    let output =
        Command::new(PROGRAM).current_dir(directory.path()).args(["--connect", &address]).output().unwrap();
    assert!(output.status.code() == Some(2) && text(&output.stderr).contains("has shards"), "{output:?}");
}
