//! Tests of `--read-from`, and of reports on reads.

use std::path::Path;

use bench_harness::analysis::compare::Comparison;
use bench_harness::model::figures::{COMPARED, STALE_SHARE};
use bench_harness::model::plan::{Plan, ReadFrom};
use bench_harness::model::report::{Distribution, Report, Run};
use bench_harness::views::{brief, page, report_json, terminal};
use hdrhistogram::Histogram;
use serde_json::Value;

use crate::support::{harness, saved, text};

/// The plan of these options, or why there is none.
fn plan_of(options: &str) -> Result<Plan, String> {
    let directory = tempfile::tempdir().unwrap();
    let output = harness(directory.path(), &format!("{options} --dry-run")).output().unwrap();
    match output.status.success() {
        true => Ok(serde_json::from_slice(&output.stdout).unwrap()),
        false => Err(text(&output.stderr)),
    }
}

/// What a case measures in a made-up report.
#[derive(Clone, Copy)]
struct Reads {
    per_second: f64,
    median_us: u64,
    stale: u64,
}

const FRESH: Reads = Reads { per_second: 475.0, median_us: 200, stale: 0 };

fn times(us: u64) -> Distribution {
    let mut histogram = Histogram::new(3).unwrap();
    histogram.record_n(us, 2_000).unwrap();
    Distribution::of(&histogram)
}

/// A report with one run of 2,000 reads for each case of these options. Followers return a write after 50 ms.
fn report_of(options: &str, results: &[Reads]) -> Report {
    let stored = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/stored/kinds/single.json");
    let mut report = Report::load(&stored).unwrap();
    let stored = report.runs.remove(0);
    report.plan = plan_of(&format!("{options} --duration 4s")).unwrap();
    assert_eq!(report.plan.cases.len(), results.len());
    for (case_number, (case, result)) in report.plan.cases.iter().zip(results).enumerate() {
        let mut reads = stored.writes.clone();
        reads.acknowledged = 2_000;
        reads.per_second = result.per_second;
        reads.latency_us = times(result.median_us);
        let mut run = Run { case_number, case: case.clone(), reads: Some(reads), ..stored.clone() };
        run.reads_stale = Some(result.stale);
        run.followers.iter_mut().for_each(|follower| follower.visible_us = Some(times(50_000)));
        report.runs.push(run);
    }
    report
}

fn screen(report: &Report) -> String {
    terminal::render(&brief(report, false), 200)
}

fn answer(report: &Report) -> Value {
    serde_json::from_str::<Value>(&report_json(report)).unwrap()["answer"].take()
}

fn cells<'a>(screen: &'a str, name: &str) -> Vec<&'a str> {
    let line = screen.lines().find(|line| line.starts_with(name)).expect(screen);
    line.split("  ").map(str::trim).filter(|cell| !cell.is_empty()).skip(1).collect()
}

/// Checks the title of the page, and those of the charts before its first fold.
fn assert_opens_with(report: &Report, title: &str, charts: &[&str]) {
    let page = page(report).replace('\u{a0}', " ");
    assert!(page.contains(&format!("<h1>{title}</h1>")), "{:?}", page.split("h1>").nth(1));
    let opening = page.split("<details").next().unwrap();
    let figures: Vec<_> = opening.split("<figure").skip(1).collect();
    assert_eq!(figures.len(), charts.len());
    for (figure, title) in figures.iter().zip(charts) {
        assert!(figure.contains(&format!(">{title}<")), "{title}: {figure}");
    }
}

#[test]
fn a_list_has_a_case_for_each_place_and_is_refused_where_it_means_nothing() {
    let places =
        |options| Vec::from_iter(plan_of(options).unwrap().cases.iter().map(|case| case.load.read_from));
    assert_eq!(places("--reads 95% --read-from spread,leader"), [ReadFrom::Spread, ReadFrom::Leader]);
    assert_eq!(places("--reads 95%"), [ReadFrom::Leader]);
    assert_eq!(places("--read-from leader,spread"), [ReadFrom::Leader], "there are no reads");
    for (options, why) in [
        ("--reads 95% --read-from leader,leader", "name each value once"),
        ("--reads 95% --read-from leader,far", "possible values"),
        ("--reads 95% --read-from spread --target proxy", "leave --read-from out"),
    ] {
        assert!(plan_of(options).unwrap_err().contains(why), "{options}");
    }
}

#[test]
fn probes_keep_their_rate_only_if_reads_may_be_stale() {
    for (places, is_limited) in [("leader,spread", true), ("leader,nearest", false), ("followers", false)] {
        let plan = plan_of(&format!("--reads 95% --read-from {places}")).unwrap();
        assert_eq!(plan.calls_per_probe.is_some(), is_limited, "{places}");
    }
}

#[test]
fn each_place_has_its_rate_and_latency_beside_its_staleness() {
    let results = [FRESH, Reads { median_us: 900, ..FRESH }, Reads { median_us: 90, stale: 50, ..FRESH }];
    let report = report_of("--reads 95% --rate 500 --read-from leader,spread,followers", &results);
    let screen = screen(&report);
    assert_eq!(cells(&screen, "leader (linearizable)")[..5], ["475", "200 µs", "200 µs", "0 %", "–"]);
    assert_eq!(cells(&screen, "followers (local)")[..5], ["475", "90.0 µs", "90.0 µs", "2.5 %", "50.0 ms"]);
    assert!(
        screen.contains("Among linearizable reads, leader was best, with a median of 200 µs."),
        "{screen}"
    );
    assert!(screen.contains("95 % reads") && !screen.contains("chance"), "{screen}");
    let title =
        "The fastest were local reads from followers, with a median of 90.0 µs, but 2.5 % were stale.";
    assert_opens_with(&report, title, &["Read latency", "Stale reads"]);
    let answer = answer(&report);
    assert_eq!(answer["question"], "reads");
    assert_eq!([0, 2].map(|row| answer["quorums"][row]["stale_share"].as_f64()), [Some(0.0), Some(0.025)]);
}

#[test]
fn a_small_lead_of_weaker_reads_is_a_tie_and_only_a_long_tail_is_named() {
    let screen_with = |median_us| {
        let results = [FRESH, Reads { median_us: 180, ..FRESH }, Reads { median_us, ..FRESH }];
        screen(&report_of("--reads 95% --rate 500 --read-from leader,followers,spread", &results))
    };
    let tie = "No other reads were clearly faster than reads from the leader, with a median of 200 µs.";
    assert!(screen_with(400).contains(tie) && !screen_with(400).contains("The p99 was"));
    assert!(screen_with(1000).contains("The p99 was 1.00 ms with spread, and 180 µs with followers."));
}

#[test]
fn a_closed_loop_ranks_places_by_their_rate_and_admits_a_small_lead() {
    let results = [FRESH, Reads { per_second: 500.0, median_us: 900, stale: 0 }];
    let report = report_of("--reads 95% --read-from leader,spread --capacity 1MB/s", &results);
    let title =
        "The fastest were linearizable reads from all replicas, with 500 a second, and none was stale.";
    assert_opens_with(&report, title, &["Read latency", "Reads per second"]);
    let screen = screen(&report);
    assert!(screen.contains("Their lead over leader may be chance."), "{screen}");
    assert!(!screen.contains("Among linearizable") && !screen.contains("To see reads scale"), "{screen}");
}

#[test]
fn a_load_is_reported_as_reads_only_if_they_are_most_calls_or_go_to_followers() {
    let ycsb_b = report_of("--reads 95% --key-distribution zipfian", &[FRESH]);
    let title = "At 475 reads a second, the median read takes 200 µs.";
    assert_opens_with(&ycsb_b, title, &["Read latency", "Reads per second"]);
    for (options, question) in [("--reads 50%", "speed"), ("--reads 50% --read-from spread", "reads")] {
        assert_eq!(answer(&report_of(options, &[FRESH]))["question"], question, "{options}");
    }
}

#[test]
fn a_single_node_makes_no_comparison_of_quorums_and_shared_cpus_get_a_hint() {
    let results = [44_707.0, 30_000.0, 14_228.0].map(|per_second| Reads { per_second, ..FRESH });
    let report = report_of("--replicas 1,3,7 --reads 100% --read-from replicas", &results);
    let title =
        "On shared CPUs, the cluster serves from 14,228 (7 replicas) to 44,707 (1 replica) reads a second.";
    assert_opens_with(&report, title, &["Read latency", "Reads per second"]);
    assert!(screen(&report).contains("run bench-harness scale, or add --capacity"));
    assert!(!screen(&report).contains("stale reads"), "nothing is written");
    let at_leader = report_of("--replicas 1,3,7 --reads 100% --capacity 1MB/s", &results);
    assert!(screen(&at_leader).contains("To use all replicas, add --read-from spread."));
    for (options, question) in [("--replicas 1,3", "speed"), ("--quorum 1,2", "quorums")] {
        assert_eq!(answer(&report_of(options, &[FRESH; 2]))["question"], question, "{options}");
    }
}

#[test]
fn a_report_on_quorums_shows_staleness_only_if_followers_serve_reads() {
    for (place, is_shown) in [("followers", true), ("leader", false)] {
        let report = report_of(&format!("--quorum 1,2 --reads 95% --read-from {place}"), &[FRESH; 2]);
        assert_eq!(answer(&report)["question"], "quorums");
        assert_eq!(screen(&report).contains("stale reads"), is_shown, "{place}");
    }
}

#[test]
fn a_stale_read_is_an_alarm_only_if_it_was_linearizable() {
    for (place, stale, is_alarm) in [("spread", 1, true), ("spread", 0, false), ("nearest", 1, false)] {
        let report = report_of(&format!("--reads 95% --read-from {place}"), &[Reads { stale, ..FRESH }]);
        assert_eq!(screen(&report).contains("LINEARIZABLE READS WERE STALE"), is_alarm, "{place}");
    }
}

#[test]
fn reports_that_read_from_two_places_are_compared_unless_one_has_a_list() {
    let compared = |before: &Report, after: &Report| {
        Comparison::of(["a", "b"].map(String::from), [before, after], &COMPARED, 0.01, 0.0).unwrap()
    };
    let leader = report_of("--reads 95%", &[FRESH]);
    let followers = report_of("--reads 95% --read-from followers", &[Reads { stale: 50, ..FRESH }]);
    let case = compared(&leader, &followers).cases.remove(0);
    assert_eq!(case.remarks[0].text, "A has reads from the leader, and B has local reads from followers");
    assert_eq!(case.figures.iter().find(|figure| figure.of == STALE_SHARE).unwrap().median, [0.0, 0.025]);

    let both = report_of("--reads 95% --read-from followers,leader", &[FRESH; 2]);
    let comparison = compared(&leader, &both);
    assert!(comparison.only_after[0].contains("from followers"), "{comparison:?}");
}

/// Node 3 learns of each write 200 ms late, as a fault delays no client, and the only key is written about 50 times a second.
#[test]
#[ignore = "slow: measures real nodes"]
fn reads_at_a_lagging_follower_are_stale_unless_they_are_linearizable() {
    let directory = tempfile::tempdir().unwrap();
    let arguments = "--leader 1 --fault 0s_link_3_200ms --reads 75% --rate 200 --keys 1 --clients 4 --duration 2s --warmup 0s \
                     --timeout 60s --read-from leader,spread,followers";
    let output = harness(directory.path(), arguments).output().unwrap();
    assert!(output.status.success(), "{}", text(&output.stderr));
    let report = saved(directory.path());
    assert_eq!(report.runs.len(), 3);
    for run in &report.runs {
        let place = run.case.load.read_from;
        assert!(run.reads.as_ref().unwrap().acknowledged > 0 && run.failed() == 0, "{place:?}");
        assert_eq!(run.reads_stale.unwrap() == 0, place.is_linearizable(), "{place:?}");
        assert!(run.followers.iter().all(|follower| follower.visible_us.is_some()), "{place:?}");
    }
}
