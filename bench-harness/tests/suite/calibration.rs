//! The harness on systems whose truth is known. It reports no rate above what fits, names the trouble first, and
//! fails where the calls of a user would have. Pauses and dead replicas are in `connected.rs`.

use bench_harness::model::report::Run;

use crate::support::{harness, said, saved, side_by_side};

/// The exit code, the words and the runs of a measurement.
pub(crate) fn measure(arguments: &str) -> (i32, String, Vec<Run>) {
    let directory = tempfile::tempdir().unwrap();
    let arguments = format!("--leader 1 --warmup 0s --probes 0 --keys 100 {arguments}");
    let output = harness(directory.path(), &arguments).output().unwrap();
    assert_ne!(output.status.code(), Some(2), "{}", said(&output));
    (output.status.code().unwrap(), said(&output), saved(directory.path()).runs)
}

/// Writes of 1,000 bytes that fit 50 kB a second.
const FIT: f64 = 50.0;

#[test]
#[ignore = "slow: measures real nodes"]
fn an_open_loop_over_a_narrow_link_has_a_backlog() {
    let (code, said, runs) = measure(
        "--quorum 2,3 --link 3=50kB/s --rate 120 --clients 4 --value-size 1000B --duration 2s --fail-if p90>1s",
    );
    let [two, three] = &runs[..] else { panic!("{said}") };
    assert!(code == 3 && said.contains("A backlog grows") && said.contains("node 3 (network)"), "{said}");
    assert!(three.writes.per_second <= FIT && three.call_backlog().is_some(), "{said}");
    assert!(two.backlog_of(&two.followers[1]).is_some(), "{said}");
}

#[test]
#[ignore = "slow: measures real nodes"]
fn many_calls_in_flight_get_no_more_through_a_narrow_link_or_a_capacity() {
    side_by_side(["--link 2=50kB/s", "--capacity 50kB/s"], |limit| {
        let (code, said, runs) = measure(&format!(
            "--replicas 2 {limit} --clients 2 --in-flight 40 --value-size 1000B --duration 500ms --timeout 60s"
        ));
        assert!(code == 0 && runs[0].writes.per_second <= FIT, "{limit}: {said}");
    });
}

#[test]
#[ignore = "slow: measures real nodes"]
fn the_data_at_risk_is_all_that_the_link_has_not_carried() {
    let (code, said, runs) = measure(
        "--replicas 2 --quorum 1 --link 2=20kB/s --rate 100 --clients 4 --value-size 1000B --duration 2s --fail-if lag>1s --verbose",
    );
    let at_risk = runs[0].followers[0].entries_behind_max;
    assert!(at_risk >= runs[0].writes.acknowledged / 2, "{said}");
    assert!(
        code == 3
            && said.contains("A backlog grows")
            && said.contains(&format!("up to {at_risk} acknowledged writes")),
        "{said}"
    );
}

#[test]
#[ignore = "slow: measures real nodes"]
fn a_volume_carries_no_more_than_its_bytes_and_its_syncs() {
    let one = "--replicas 1 --duration 2s --timeout 60s";
    let (_, said, runs) = measure(&format!("{one} --volume 4MB/s --rate 80 --clients 4 --value-size 100kB"));
    assert!(runs[0].writes.per_second <= 40.0, "{said}");
    assert!(said.contains("A backlog grows") && said.contains("node 1 (disk)"), "{said}");
    let (_, said, runs) = measure(&format!("{one} --volume 20ms --clients 1"));
    assert!(runs[0].writes.per_second <= 50.0 && runs[0].nodes[0].syncs_per_write > Some(0.9), "{said}");
}

#[test]
fn a_load_without_writes_has_no_stall() {
    let (_, said, runs) = measure("--replicas 1 --reads 100% --clients 2 --duration 500ms --timeout 60s");
    assert_eq!(runs[0].stall_max_us, Some(0), "{said}");
}

#[test]
#[ignore = "slow: measures real nodes"]
fn calls_that_were_never_sent_are_counted_and_infinitely_slow() {
    let (code, said, runs) = measure(
        "--replicas 2 --link 2=50ms --rate 100 --arrivals constant --clients 1 --in-flight 1 --duration 1s --timeout 2s --fail-if p50>1m",
    );
    assert_eq!((code, runs[0].writes.acknowledged + runs[0].failed()), (3, 100), "{said}");
    assert!(said.contains("of 100 due calls were not acknowledged") && said.contains("never sent"), "{said}");
}

#[test]
#[ignore = "slow: measures real nodes"]
fn calls_that_were_refused_are_counted_and_infinitely_slow() {
    let (code, said, runs) = measure(
        "--replicas 2 --rate 50 --clients 2 --duration 4s --timeout 500ms --fault 1s_kill_2 --fail-if p50>1m",
    );
    assert!(code == 3 && runs[0].writes.refused > 0 && said.contains("calls failed (main reason"), "{said}");
}

#[test]
#[ignore = "slow: measures real nodes"]
fn a_long_link_lowers_the_rate_only_if_the_clients_wait_for_its_answers() {
    let load =
        "--replicas 2 --link 2=300ms --rate 100 --arrivals constant --clients 1 --duration 1s --timeout 60s";
    let (_, said, runs) = measure(&format!("{load} --in-flight 100"));
    let counted_s = runs[0].writes.acknowledged as f64 / runs[0].writes.per_second;
    // No answer comes sooner than after a round trip of 600 ms, however fast the machine is.
    assert!(counted_s < runs[0].duration_s - 0.4, "{said}");
    let (_, said, runs) = measure(&format!("{load} --in-flight 25"));
    assert!(runs[0].writes.per_second <= 25.0 / 0.6 + 0.1, "{said}");
}
