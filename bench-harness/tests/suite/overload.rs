//! What the harness reports of stops and slowness. No test here depends on how well a cluster bears them.

use bench_harness::model::figures::{GOODPUT, LAG_P50, RECOVERY};

use crate::calibration::measure;
use crate::support::side_by_side;

#[test]
#[ignore = "slow: measures real nodes"]
fn a_stop_is_longer_than_the_calls_that_fail_in_it() {
    side_by_side(["0%", "100%"], |reads| {
        let (code, said, runs) = measure(&format!(
            "--replicas 1 --durability os --reads {reads} --rate 50 --clients 2 --timeout 1s --duration 6s \
             --fault 1s_pause_1 --fault 5s_resume_1 --fail-if stopped>2s"
        ));
        assert!(code == 3 && runs[0].stop_max_s() > Some(2.0), "{said}");
    });
}

#[test]
#[ignore = "slow: measures real nodes"]
fn the_lag_of_a_stuck_follower_grows() {
    let (_, said, runs) = measure("--rate 100 --clients 2 --duration 4s --timeout 60s --fault 500ms_pause_3");
    assert!(LAG_P50.known(&runs[0]) > Some(500_000.0) && said.to_lowercase().contains("node 3"), "{said}");
}

#[test]
#[ignore = "slow: measures real nodes"]
fn the_calls_of_a_surge_count_and_the_report_ends_with_their_goodput() {
    let (code, said, runs) = measure(
        "--scenario overload --rate 20 --arrivals constant --duration 8s --timeout 10s --fail-if goodput<1000",
    );
    let run = &runs[0];
    assert!(code == 3 && !run.has_lost() && run.generator.scheduled > 8 * 20, "{said}");
    assert_eq!(run.writes.acknowledged + run.failed(), run.generator.scheduled);
    assert_eq!(run.seconds.iter().map(|second| second.writes).sum::<u64>(), run.writes.acknowledged);
    assert_eq!(run.seconds.iter().map(|second| second.writes).max(), Some(100), "{said}");
    assert!(RECOVERY.known(run).is_some_and(f64::is_finite), "{said}");
    let places = ["load at 5 times its rate", "write latency", "Goodput during the fault"]
        .map(|words| said.find(words));
    assert!(places[0].is_some() && places.is_sorted(), "{said}");
}

#[test]
#[ignore = "slow: measures real nodes"]
fn goodput_is_no_more_than_a_slowed_link_or_disk_carries() {
    let faults = ["0s_link_2_100kB/s --fault 3s_heal", "0s_volume_2_100kB/s --fault 3s_volume_2_restore"];
    side_by_side(faults, |faults| {
        let (code, said, runs) = measure(&format!(
            "--replicas 2 --rate 50 --clients 2 --value-size 10kB --duration 5s --timeout 60s --fault {faults}"
        ));
        // Ten fit, and a few pass before the fault has reached the node.
        assert!(code == 0 && GOODPUT.known(&runs[0]).is_some_and(|goodput| goodput < 20.0), "{said}");
    });
}

#[test]
#[ignore = "slow: measures real nodes"]
fn ten_times_the_capacity_reaches_the_cluster_and_is_no_loss() {
    let (_, said, runs) = measure(
        "--link 2=200kB/s --link 3=200kB/s --value-size 16KiB --rate 120 --clients 1 --timeout 2s --duration 2s",
    );
    assert_eq!(runs[0].generator.waited_for_slot, 0, "{said}");
    assert!(runs[0].failed() > 0 && runs[0].verified.is_some() && !runs[0].has_lost(), "{said}");
}
