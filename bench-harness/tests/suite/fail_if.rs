//! What `--fail-if` says about the runs of a stored report.

use std::path::Path;
use std::time::Duration;

use bench_harness::analysis::fail_if::{check, check_plan, verdicts};
use bench_harness::model::figures::{LAG_P99, WRITE_P99};
use bench_harness::model::plan::{Arrivals, Spacing};
use bench_harness::model::report::{
    ConditionVerdict, Distribution, LagSample, LeaderSeen, Report, Run, Stop,
};
use bench_harness::model::slo::Slo;
use bench_harness::views::{brief, page, report_json, terminal};
use hdrhistogram::Histogram;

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
fn a_maximum_that_only_one_run_breaks_fails() {
    let mut report = report(1_000.0, 1_000);
    report.runs[1].writes.latency_us.max = 2_130_000.0;
    assert_eq!(notes("max>1s", &report), None);
    assert_eq!(notes("max>3s", &report).unwrap(), "");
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
    report.runs[0].sampled_lag_max_us = Some(4_500_000);
    assert_eq!(notes("lag-max>3s", &report), None);
    assert_eq!(["lag>5s", "p99>3s"].map(|condition| notes(condition, &report).unwrap()), ["", ""]);
}

#[test]
fn the_planned_calls_decide_on_a_percentile_before_and_after_the_run() {
    for (per_second, is_enough) in [(1_000.0, true), (990.0, false)] {
        let report = report(per_second, 972);
        assert_eq!(check_plan(&["p99>5s".parse().unwrap()], &report.plan).is_ok(), is_enough);
        let single = Report { runs: report.runs[..1].to_vec(), ..report.clone() };
        assert_eq!(notes("p99>5s", &single).is_some(), is_enough);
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

fn stored(name: &str) -> Report {
    Report::load(format!("{}/tests/stored/kinds/{name}.json", env!("CARGO_MANIFEST_DIR")).as_ref()).unwrap()
}

/// The last line of standard output, after the condition. The page must have it, too.
fn verdict(condition: &str, report: &Report) -> String {
    let (conditions, mut report) = ([condition.parse().unwrap()], report.clone());
    check_plan(&conditions, &report.plan).unwrap();
    let has_failed = check(&conditions, &mut report).is_err();
    let screen = terminal::render(&brief(&report, false), usize::MAX);
    let verdict = screen.rsplit_once(&format!("--fail-if '{condition}' ")).expect(&screen).1.trim_end();
    assert_eq!(has_failed, verdict.starts_with("FAILED"), "{verdict}");
    let page = page(&report).replace('\u{a0}', " ").replace("&#39;", "'").replace("&gt;", ">");
    assert!(page.contains(verdict), "{verdict}");
    verdict.to_owned()
}

/// All writes take 1 ms at n = 1, and 2 ms at n = 2. But in one of five runs of n = 1, a tenth of them take 1.2 s.
fn with_one_stall() -> Report {
    let mut report = stored("quorum-all");
    for run in &mut report.runs {
        let mut times_us = Histogram::new(3).unwrap();
        times_us.record_n(if run.case.quorum == 2 { 2_000 } else { 1_000 }, 1_800).unwrap();
        if (run.case.quorum, run.repeat) == (1, 1) {
            times_us.record_n(1_200_000, 200).unwrap();
        }
        run.writes.latency_us = Distribution::of(&times_us);
    }
    report
}

#[test]
#[ignore = "slow: analyses several reports"]
fn a_condition_judges_the_tail_of_all_runs() {
    let report = with_one_stall();
    for metric in ["p99", "max"] {
        assert_eq!(verdict(&format!("{metric}>700ms"), &report), "FAILED: 1.20 s (worst: n = 1).");
        assert_eq!(verdict(&format!("{metric}>2s"), &report), "passed: 1.20 s (worst: n = 1).");
    }
    assert_eq!(verdict("median>700ms", &report), "passed: 2.00 ms (worst: n = 2).");
}

#[test]
fn a_goal_judges_the_tail_of_all_runs() {
    let mut report = with_one_stall();
    for (goal, is_met) in [("p99=700ms", false), ("p99=2s", true)] {
        report.plan.slo = Some(goal.parse().unwrap());
        let json: serde_json::Value = serde_json::from_str(&report_json(&report)).unwrap();
        assert_eq!(json["answer"]["quorums"][0]["keeps_goal"], is_met, "{goal}");
    }
}

#[test]
fn failed_calls_are_infinitely_slow_among_the_calls_of_all_runs() {
    let mut report = with_one_stall();
    let in_one_run = report.runs[0].writes.acknowledged;
    report.runs[0].writes.refused = in_one_run / 50;
    assert!(verdict("p99>2s", &report).starts_with("passed: 1.20 s"));
    report.runs[0].writes.refused = in_one_run / 2;
    assert!(verdict("p99>2s", &report).starts_with("FAILED: too many calls failed"));
}

#[test]
fn a_run_that_a_stall_has_left_with_few_calls_is_judged_with_the_others() {
    let mut report = with_one_stall();
    report.plan.cases.iter_mut().for_each(|case| case.load.arrivals = Arrivals::Closed);
    report.runs.iter_mut().for_each(|run| run.case.load.arrivals = Arrivals::Closed);
    report.runs[0].writes.acknowledged = 500;
    assert!(verdict("p99>700ms", &report).starts_with("FAILED: 1.20 s"));
}

#[test]
fn the_share_of_failed_calls_is_that_of_all_runs() {
    let mut report = report(1_000.0, 100);
    report.runs[0].writes.acknowledged = 900;
    report.runs[0].writes.refused = 900;
    assert_eq!(verdict("failed>20%", &report), "FAILED: 45 %.");
}

#[test]
#[ignore = "slow: analyses several reports"]
fn a_condition_judges_the_downtime_and_the_catch_up_of_the_worst_run() {
    let mut report = stored("catch-up");
    report.runs = [1, 2, 3].map(|repeat| Run { repeat, ..report.runs[0].clone() }).into();
    report.runs[1].stops = Some(vec![Stop { t_s: 2.0, duration_s: 1.2, ended: true }]);
    report.runs[2].catch_ups[0].drained_s = Some(1.2);
    for metric in ["downtime", "catch-up"] {
        assert_eq!(verdict(&format!("{metric}>1s"), &report), "FAILED: 1.20 s.");
        assert_eq!(verdict(&format!("{metric}>2s"), &report), "passed: 1.20 s.");
    }
    report.runs[0].catch_ups.clear();
    assert_eq!(verdict("catch-up>1s", &report), "FAILED: 1.20 s.");
    report.runs[1].catch_ups[0].drained_s = None;
    assert_eq!(verdict("catch-up>1h", &report), "FAILED: unfinished.");
}

#[test]
fn a_limit_on_the_downtime_judges_the_table_of_failures() {
    let said = verdict("downtime>1m", &stored("outages"));
    assert!(said.starts_with("FAILED: no writes until the run ended"), "{said}");
}

#[test]
fn the_tail_of_a_topology_is_never_taken_from_another_load() {
    let refusal = check_plan(&["p99.9>1s".parse().unwrap()], &stored("quorums").plan).unwrap_err();
    assert!(refusal.to_string().contains("a longer --duration"), "{refusal}");
}

#[test]
fn the_median_of_a_replication_model_is_that_of_its_slowest_site() {
    let mut report = stored("styles");
    report.runs.iter_mut().for_each(|run| run.style.as_mut().unwrap().places[2].write_us.p50 = 5e6);
    assert!(verdict("median>4s", &report).starts_with("FAILED: 5.00 s"));
}

#[test]
fn a_running_cluster_is_judged_by_the_line_of_its_own_quorum() {
    let mut report = stored("connect");
    for receipts in report.runs.iter_mut().flat_map(|run| run.receipts.iter_mut().flatten()) {
        receipts.latency_us.p50 = f64::from(receipts.copies) * 1e6;
    }
    assert_eq!(verdict("median>1s", &report), "FAILED: 2.00 s at the cluster's n = 2.");
}

#[test]
fn stored_verdicts_are_shown_and_one_that_the_table_contradicts_says_so() {
    let mut report = with_one_stall();
    let stored = |condition: &str, value, failed| ConditionVerdict {
        condition: condition.to_owned(),
        case_number: 0,
        value: Some(value),
        failed,
    };
    report.conditions = vec![stored("table:p99>1s", 1.2e6, true), stored("p99>1s", 1e3, false)];
    assert_eq!(
        verdicts(&report),
        [
            "--fail-if 'table:p99>1s' FAILED: 1.20 s.",
            "--fail-if 'p99>1s' passed: 1.00 ms. But the table has: 1.20 s."
        ]
    );
}

#[test]
fn lost_writes_are_those_of_the_worst_run_with_a_lost_disk() {
    let mut report = stored("outages");
    let lossy = report.runs.iter().find(|run| run.disk_loss().is_some_and(|loss| loss.lost_writes > 0));
    let mut lucky = lossy.unwrap().clone();
    lucky.verified.as_mut().unwrap().disk_loss.as_mut().unwrap().lost_writes = 1;
    report.runs.extend([2, 3].map(|repeat| Run { repeat, ..lucky.clone() }));
    assert_eq!(verdict("lost-writes>0", &report), "FAILED: 972 (worst: n = 1, leader's disk lost).");
    assert!(verdict("lost_writes>972", &report).starts_with("passed"));
    assert_eq!(verdict("lost-writes>0", &stored("catch-up")), "passed: 0.");
}

#[test]
fn a_limit_on_lost_writes_is_refused_where_it_would_judge_nothing() {
    for name in ["versus", "styles"] {
        assert!(check_plan(&["lost-writes>0".parse().unwrap()], &stored(name).plan).is_err(), "{name}");
    }
    let goal: Slo = "lost-writes=0".parse().unwrap();
    assert!(goal.check(&stored("outages").plan).unwrap_err().contains("--fail-if"));
}
