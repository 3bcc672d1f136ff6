//! Tests of reports as people read them as text.

use std::collections::BTreeSet;

use super::terminal::WIDTH;
use super::*;
use crate::model::plan::{Arrivals, PeerKind, Spacing, System};
use crate::model::report::sample::{
    environment_with_disks, in_rotation, large, report, run, run_with_a_backlog, run_with_a_kill, whole,
};
use crate::model::report::{Distribution, Follower, Run, Verified};

/// A report as `quorums` makes it.
fn places() -> Report {
    let mut report = report();
    for (place, medians_us) in [
        ("machine", [400.0, 430.0, 430.0]),
        ("zones", [400.0, 1_500.0, 1_560.0]),
        ("regions", [400.0, 10_500.0, 70_500.0]),
        ("slow-disk", [400.0, 430.0, 15_000.0]),
    ] {
        for mut run in in_rotation(place, medians_us).runs {
            let mut highest = run.clone();
            (highest.case.load.in_flight, highest.writes.per_second) = (64, 250_000.0);
            run.case.load.arrivals = Arrivals::Open { per_second: 1_000.0, spacing: Spacing::Poisson };
            run.writes.per_second = 1_000.0;
            report.runs.extend([run, highest]);
        }
    }
    let mut killed = run_with_a_kill(2, 0.5);
    killed.case.place = "one machine".to_owned();
    killed.writes.refused = 100_000;
    let mut paused = killed.clone();
    paused.case.faults = vec!["1s pause leader".parse().unwrap()];
    (paused.effects[0].what, paused.effects[0].without_writes_s) = ("pause 1".to_owned(), Some(0.8));
    report.runs.extend([killed, paused]);
    of_runs(report.runs)
}

fn of_runs(runs: Vec<Run>) -> Report {
    let mut report = report();
    report.plan.cases = runs.iter().map(|run| run.case.clone()).collect();
    report.runs = runs.into_iter().enumerate().map(|(case_number, run)| Run { case_number, ..run }).collect();
    report.close(Ok(()));
    report
}

fn printed(report: &Report) -> String {
    terminal::render(&brief(report, false), WIDTH)
}

fn verbose(report: &Report) -> String {
    terminal::render(&brief(report, true), usize::MAX)
}

/// What is printed, with single spaces between all words.
fn words(report: &Report) -> String {
    printed(report).split_whitespace().collect::<Vec<_>>().join(" ")
}

#[test]
fn a_load_without_writes_waits_for_no_replica() {
    let mut run = run(2);
    run.followers.iter_mut().for_each(|follower| follower.stages = None);
    assert!(verbose(&of_runs(vec![run.clone()])).contains("(silent)"));
    run.case.load.reads = 1.0;
    assert!(!verbose(&of_runs(vec![run])).contains("n = 2 waits for"));
}

#[test]
fn without_its_fastest_follower_a_quorum_costs_what_the_next_one_does() {
    let mut report = in_rotation("regions", [400.0, 10_500.0, 70_500.0]);
    report.plan.cases.iter_mut().chain(report.runs.iter_mut().map(|run| &mut run.case)).for_each(|case| {
        case.load.arrivals = Arrivals::Open { per_second: 39_000.0, spacing: Spacing::Poisson };
    });
    report.plan.slo = "p50=60ms".parse().ok();
    let (rows, text) = (answer::rows(&report), verbose(&report));
    let degraded: Vec<_> = rows.iter().map(|row| (row.degraded_p50_us, row.degraded_keeps_goal)).collect();
    assert_eq!(degraded, [(rows[0].p50_us, Some(true)), (rows[2].p50_us, Some(false)), (None, None)]);
    assert!(
        text.contains("Without its fastest follower, it may miss the goal.")
            && text.contains("ms  no writes"),
        "{text}"
    );
}

#[test]
fn a_node_or_a_stage_is_named_only_if_it_clearly_leads() {
    let said = |has_link: bool, change: fn(&mut Follower)| {
        let mut run = run(3);
        run.case.links.extend(has_link.then(|| "3=5ms".parse().unwrap()));
        run.followers[1].lag_us.as_mut().unwrap().p50 += 50.0;
        change(&mut run.followers[1]);
        let row = answer::rows(&of_runs(vec![run])).remove(0);
        (row.waits_for_node, row.waits_for_stage.map(|stage| stage.name()))
    };
    let far = |follower: &mut Follower| {
        let slow = Distribution { count: 100, p50: 1e4, p90: 2e4, ..Distribution::default() };
        (follower.lag_us, follower.stages.as_mut().unwrap().network_us) = (Some(slow.clone()), slow);
    };
    assert_eq!([said(true, far), said(false, far)], [(Some(3), Some("network")), (Some(3), None)]);
    assert_eq!(said(true, |_| ()), (None, Some("disk")));
    assert_eq!(said(true, |follower| follower.stages.as_mut().unwrap().queue_us.p50 = 900.0), (None, None));
}

#[test]
fn each_percentile_of_a_goal_has_one_column() {
    let mut report = whole();
    report.plan.slo = Some("p50=2ms,p95=5ms,p99=9ms,lag=1s".parse().unwrap());
    let text = markdown::render(&brief(&report, false));
    assert!(text.contains("| p99 | max | median lag | write p95 | lag p99 |"), "{text}");
}

#[test]
fn a_goal_decides_which_quorum_to_take() {
    for (goal, sentence, recommended) in [
        ("p50=2ms", "Use n = 2: n = 1, 2 and 3 meet p50=2ms, and n = 2 tolerates failures best.", Some(2)),
        ("p50=1220us", "Use n = 1 only if you can lose writes: no other n meets", Some(1)),
        ("p50=1ms", "No n meets p50=1ms.", None),
    ] {
        let mut report = whole();
        report.plan.slo = goal.parse().ok();
        assert!(headline::sentence(&report).starts_with(sentence), "{}", printed(&report));
        assert_eq!(
            answer::rows(&report).iter().find(|row| row.recommended).map(|row| row.quorum),
            recommended
        );
    }
}

#[test]
fn a_backlog_comes_first_and_rules_out_the_quorums_that_need_its_follower() {
    let report = of_runs([1, 2, 3].map(run_with_a_backlog).into());
    let text = headline::with_trouble(&report);
    assert!(text.starts_with("A backlog grows: node 3 (disk) cannot sustain 39,000 writes/s"), "{text}");
    assert!(text.contains("Use n = 2: n = 1 and 2 sustain this load, and"), "{text}");
    let (without_figures, _) = text.split_once(" At n = 2, the median write").unwrap();
    assert!(words(&report).ends_with(without_figures), "{}", printed(&report));
}

#[test]
fn no_line_is_too_long_for_a_terminal() {
    for report in [places(), large(), whole(), report()] {
        let text = terminal::render(&brief(&report, true), WIDTH);
        assert!(text.lines().all(|line| line.chars().count() <= WIDTH), "{text}");
    }
}

#[test]
fn lost_writes_stand_between_the_caveats_and_the_answer() {
    let mut report = whole();
    assert!(words(&report).contains("No replica lost a write"));
    report.runs[0].verified = Some(Verified { lost: 1, ..Verified::default() });
    (report.runs[1].others_share, report.runs[2].generator.fell_behind) = (Some(0.4), true);
    let text = words(&report);
    assert!(text.contains("use more cores. ACKNOWLEDGED WRITES WERE LOST"), "{text}");
    assert!(text.contains("(quorum 1). Use n = 2") && !text.contains("No replica lost"), "{text}");
    let text = verbose(&report);
    assert!(
        text.contains("Other programs used up to 40 %") && text.contains("late in 1 of 3 runs"),
        "{text}"
    );
}

#[test]
fn failed_calls_and_stops_are_in_the_answer_if_there_were_any() {
    let mut killed = run_with_a_kill(2, 0.66);
    killed.writes.unknown = 4_711;
    let text = words(&of_runs(vec![killed]));
    assert!(text.contains("660 ms") && text.contains("4,711") && !text.contains("refused"), "{text}");
}

#[test]
fn another_build_or_store_is_a_line_of_the_table_and_no_quorum_of_the_answer() {
    for (factor, verdict) in [
        (1.1, "This build is worse in write p50 (+"),
        (0.9, "This build is better in write p50 (-"),
        (1.0, "No difference"),
    ] {
        let report = crate::analysis::builds::tests::report(1, 16, |run| run.writes.latency_us.p50 *= factor);
        assert!(
            headline::sentence(&report).starts_with(verdict) && answer::rows(&report).len() == 1,
            "{}",
            printed(&report)
        );
    }
    let mut runs = vec![run(2); 2];
    runs[0].case.system = System::Peer(PeerKind::Redis);
    let text = printed(&of_runs(runs));
    assert!(text.contains("\nredis ") && text.contains("\nquorate "), "{text}");
}

#[test]
fn the_proxy_is_compared_with_redis_and_not_with_quorate() {
    let mut runs = vec![run(2); 3];
    let systems = [System::Quorate, System::Peer(PeerKind::Redis), System::Peer(PeerKind::Proxy)];
    for ((run, system), per_second) in runs.iter_mut().zip(systems).zip([4_000.0, 2_000.0, 3_000.0]) {
        run.case.system = system;
        run.writes.per_second = per_second;
    }
    let text = headline::sentence(&of_runs(runs));
    let expected =
        "Quorate's throughput is 2.00 × that of redis. The Redis proxy's throughput is 1.50 × that of redis.";
    assert_eq!(text, expected, "the first sentence is the title of the page");
}

#[test]
fn a_comparison_of_stores_says_if_their_disks_differ() {
    let says_so = |system, first_sync_us| {
        let mut other = run(2);
        other.case.system = system;
        let mut report = of_runs(vec![run(2), other]);
        report.environment = environment_with_disks(&[("ext4", first_sync_us), ("ext4", 200), ("ext4", 200)]);
        words(&report)
            .contains(&format!("The disks differ, with {first_sync_us} µs, 200 µs and 200 µs per sync"))
    };
    let redis = || System::Peer(PeerKind::Redis);
    assert_eq!(
        [says_so(redis(), 301), says_so(redis(), 300), says_so(System::Quorate, 301)],
        [true, false, false]
    );
}

#[test]
fn a_report_of_a_connected_cluster_leaves_out_this_machines_disk() {
    let mut report = whole();
    assert!(page(&report).contains("µs per sync"));
    let connected = System::Connected(vec!["10.0.0.1:7401".to_owned()]);
    report.plan.cases.iter_mut().for_each(|case| case.system = connected.clone());
    assert!(!page(&report).contains("µs per sync") && !page(&report).contains("disk at rest"));
}

#[test]
fn every_line_of_a_markdown_table_has_a_cell_for_each_column() {
    let text = markdown::render(&article(&places()));
    for table in text.split("\n\n").filter(|block| block.starts_with('|')) {
        let cells: BTreeSet<_> = table.lines().map(|line| line.matches('|').count()).collect();
        assert_eq!(cells.len(), 1, "{table}");
    }
    assert!(text.contains("| **three zones "), "{text}");
}

#[test]
fn a_backlog_in_one_of_many_runs_is_no_overload() {
    for (runs, with_backlog, is_named) in [(5, 1, true), (12, 1, false), (12, 3, true)] {
        let mut report = report();
        let overloaded = run_with_a_backlog(2);
        report.runs = vec![Run { case: overloaded.case.clone(), ..run(2) }; runs];
        report.runs[..with_backlog].fill(overloaded);
        assert_eq!(words(&report).contains("A backlog grows"), is_named, "{with_backlog} of {runs}");
    }
}
