//! What `--fail-if` says about the runs of a stored report.

use std::path::Path;
use std::time::Duration;

use bench_harness::analysis::fail_if::{check, check_plan};
use bench_harness::model::figures::{LAG_P99, WRITE_P99};
use bench_harness::model::plan::{Arrivals, Spacing};
use bench_harness::model::report::{LagSample, LeaderSeen, Report};

/// Three equal runs of one second at this rate, each with so many writes. No write or lag takes over 10 ms.
fn report(per_second: f64, writes: u64) -> Report {
    let mut report = Report::load(&Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/stored/0.1.4")).unwrap();
    let mut run = report.repeats_of(0).next().unwrap().clone();
    run.case.load.arrivals = Arrivals::Open { per_second, spacing: Spacing::Poisson };
    run.case.load.duration = Duration::from_secs(1);
    run.writes.acknowledged = writes;
    let lags = run.followers.iter_mut().flat_map(|follower| &mut follower.lag_us);
    for times in lags.chain([&mut run.writes.latency_us]) {
        times.count = writes;
        times.p99 = 10_000.0;
        times.max = 10_000.0;
    }
    report.plan.cases = vec![run.case.clone()];
    report.runs = vec![run; 3];
    report
}

/// What is said about a condition that passes. None if it does not pass.
fn notes(condition: &str, report: &Report) -> Option<String> {
    check(&[condition.parse().unwrap()], &mut report.clone()).ok().map(|notes| notes.join("\n"))
}

#[test]
fn a_limit_that_only_one_run_breaks_passes_and_says_why() {
    let mut report = report(1_000.0, 1_000);
    report.runs[1].writes.latency_us.max = 2_130_000.0;
    assert_eq!(
        notes("max>1s", &report).unwrap(),
        "max>1s passes at 10.0 ms with quorum 1 of 3, fsync: one run had 2.13 s, but the median of 3 runs counts"
    );
    assert_eq!(notes("max>3s", &report).unwrap(), "");
    report.runs[2].writes.latency_us.max = 1_500_000.0;
    assert_eq!(notes("max>1s", &report), None);
}

#[test]
fn a_limit_that_the_lag_breaks_before_an_election_passes_and_says_why() {
    let mut report = report(1_000.0, 1_000);
    report.runs[0].followers[0].samples =
        vec![LagSample { t_s: 0.5, entries: 1, bytes: 160, lag_us: 4_500_000 }];
    assert_eq!(notes("lag>3s", &report).unwrap(), "");
    report.runs[0].leaders = vec![LeaderSeen { t_s: 0.6, node: 2, term: 2 }];
    let said = notes("lag>3s", &report).unwrap();
    assert!(said.ends_with("the lag reached 4.50 s, but counts only since the last election"), "{said}");
    assert_eq!(["lag>5s", "p99>3s"].map(|condition| notes(condition, &report).unwrap()), ["", ""]);
}

#[test]
fn the_planned_calls_decide_on_a_percentile_before_and_after_the_run() {
    for (per_second, is_enough) in [(1_000.0, true), (990.0, false)] {
        let report = report(per_second, 972);
        assert_eq!(check_plan(&["p99>5s".parse().unwrap()], &report.plan).is_ok(), is_enough);
        assert_eq!(notes("p99>5s", &report).is_some(), is_enough);
        assert_eq!(
            [WRITE_P99, LAG_P99].map(|figure| figure.known(&report.runs[0]).is_some()),
            [is_enough; 2]
        );
    }
}

#[test]
fn a_run_that_was_interrupted_or_lacks_most_planned_values_has_no_percentile() {
    assert_eq!(WRITE_P99.known(&report(1_000.0, 499).runs[0]), None);
    let mut run = report(1_000.0, 972).runs.remove(0);
    run.interrupted = true;
    assert_eq!(WRITE_P99.known(&run), None);
}
