//! What a terminal shows of stored reports. `QUORATE_GOLDEN=write` writes the files in `tests/screens`.

use std::path::Path;

use bench_harness::model::figures::{RECOVERED, RECOVERY};
use bench_harness::model::plan::Outage;
use bench_harness::model::report::{Distribution, Report, Run, State, Stop};
use bench_harness::views::{brief, csv, page, report_json, terminal};
use hdrhistogram::Histogram;

const TESTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests");

fn stored(name: &str) -> Report {
    Report::load(&Path::new(TESTS).join(format!("stored/kinds/{name}.json"))).unwrap()
}

fn screen(report: &Report) -> String {
    terminal::render(&brief(report, false), terminal::WIDTH)
}

fn words(report: &Report, verbose: bool) -> String {
    terminal::render(&brief(report, verbose), usize::MAX)
}

/// The cells of the first line of a table that has this name.
fn cells<'a>(screen: &'a str, name: &str) -> Vec<&'a str> {
    let line = screen.lines().find(|line| line.starts_with(&format!("{name}  "))).expect(screen);
    line.split("  ").map(str::trim).filter(|cell| !cell.is_empty()).collect()
}

/// The rows of the answer in the JSON file.
fn answer(report: &Report) -> serde_json::Value {
    serde_json::from_str::<serde_json::Value>(&report_json(report)).unwrap()["answer"]["quorums"].take()
}

/// The report with all the caveats of a busy machine, and a failed call.
fn busy(mut report: Report) -> Report {
    report.environment.fsync.settled = false;
    for run in &mut report.runs {
        run.others_share = Some(0.9);
        run.generator.fell_behind = true;
        run.machine.as_mut().unwrap().steal_share = 0.2;
    }
    report.runs[0].writes.unknown = 1;
    report.runs[0].writes.reasons.insert("not answered in time".to_owned(), 1);
    report
}

/// The report with a latency that grows each second at n = 3.
fn overloaded(mut report: Report) -> Report {
    for run in report.runs.iter_mut().filter(|run| run.case.quorum == 3) {
        run.duration_s += 1.4;
        run.writes.per_second = 600.0;
        run.writes.latency_us = Distribution::of(&run.writes.latency_us.histogram().unwrap());
        run.writes.service_us.p90 = 1e6;
        run.seconds.iter_mut().zip([400_000, 1_400_000]).for_each(|(second, us)| second.p50_us = us);
    }
    report
}

/// Two quorums in five repeats. In each, the second quorum adds one of these times to a median of 2.094 ms.
fn compared(quorums: [u8; 2], added_us: [f64; 5]) -> Report {
    let mut report = stored("single");
    let mut run = report.runs.remove(0);
    report.plan.cases.clear();
    for (case_number, added_us) in [[0.0; 5], added_us].into_iter().enumerate() {
        run.case.quorum = quorums[case_number];
        report.plan.cases.push(run.case.clone());
        for (repeat, added_us) in (1..).zip(added_us) {
            run.writes.latency_us.p50 = 2_094.0 + added_us;
            report.runs.push(Run { case_number, repeat, ..run.clone() });
        }
    }
    report
}

#[test]
fn each_kind_of_report_fits_its_screen() {
    for (name, report, lines_max) in [
        ("single", stored("single"), 20),
        ("single-busy", busy(stored("single")), 20),
        ("quorum-all", stored("quorum-all"), 20),
        ("quorum-all-busy", busy(stored("quorum-all")), 20),
        ("quorum-all-overloaded", overloaded(stored("quorum-all")), 20),
        ("quorums", stored("quorums"), 30),
        ("quorums-busy", busy(stored("quorums")), 30),
        ("connect", stored("connect"), 20),
        ("catch-up", stored("catch-up"), 20),
        ("overload", stored("overload"), 20),
        ("versus", stored("versus"), 20),
        ("models", stored("styles"), 24),
        ("scale", stored("scale"), 24),
    ] {
        let text = screen(&report) + "Report: results/…/report.html\n";
        let golden = Path::new(TESTS).join(format!("screens/{name}.txt"));
        if std::env::var("QUORATE_GOLDEN").as_deref() == Ok("write") {
            std::fs::write(&golden, &text).unwrap();
        }
        assert_eq!(text, std::fs::read_to_string(golden).unwrap(), "{name}");
        assert!(text.lines().count() <= lines_max, "{text}");
        assert!(text.lines().all(|line| line.chars().count() <= terminal::WIDTH), "{text}");
    }
}

/// The stored outages of release 0.1.6, and runs in which two disks are lost.
fn outages() -> Report {
    let mut report = stored("outages");
    for mut run in report.runs.clone() {
        if run.case.outage == Some(Outage::LeaderDiskLost) {
            run.case.faults.push("1100ms destroy-disk 2".parse().unwrap());
            let loss = run.verified.as_mut().unwrap().disk_loss.as_mut().unwrap();
            loss.lost_writes = if run.case.quorum < 3 { 1_010 } else { 0 };
            report.plan.cases.push(run.case.clone());
            report.runs.push(Run { case_number: report.plan.cases.len() - 1, ..run });
        }
    }
    report
}

/// The cells of a quorum in the table of failures, after its name and its usual write.
fn failures(report: &Report, name: &str) -> Vec<String> {
    let text = screen(report);
    let table = text.split_once("Failures with three regions").expect(&text).1;
    cells(table, name)[2..].iter().map(|cell| (*cell).to_owned()).collect()
}

/// The run in which n = 2 fails over.
fn failover(report: &mut Report) -> &mut Run {
    let is_it = |run: &&mut Run| run.case.outage == Some(Outage::LeaderDown) && run.case.quorum == 2;
    report.runs.iter_mut().find(is_it).unwrap()
}

/// A column of quorums.csv.
fn column(report: &Report, name: &str) -> Vec<String> {
    let text = csv::quorums(report);
    let mut lines = text.lines().map(|line| line.split(','));
    let position = lines.next().unwrap().position(|title| title == name).expect(name);
    lines.map(|mut fields| fields.nth(position).unwrap().to_owned()).collect()
}

/// Three quorums, in each of which another node led until it was cut off and lost its disk.
fn leader_disk_loss() -> Report {
    let mut report = stored("outages");
    report.runs.retain(|run| run.case.outage == Some(Outage::LeaderDiskLost));
    for (number, run) in report.runs.iter_mut().enumerate() {
        (run.case_number, run.case.outage, run.case.place) = (number, None, String::new());
        let texts = run.events.iter_mut().map(|event| &mut event.what);
        for what in texts.chain(run.effects.iter_mut().map(|effect| &mut effect.what)) {
            *what = what.replace('1', &run.case.quorum.to_string());
        }
    }
    report.plan.cases = report.runs.iter().map(|run| run.case.clone()).collect();
    report
}

#[test]
fn quorums_ends_with_the_same_table_of_failures_as_the_page() {
    let report = outages();
    let page = page(&report).replace('\u{a0}', " ");
    for name in ["n = 1", "n = 2", "n = 3"] {
        let row = failures(&report, name);
        assert!(row.iter().all(|cell| page.contains(&format!(">{cell}<"))), "{row:?}");
    }
    assert_eq!(failures(&report, "n = 1")[1], "writes stop");
    assert_eq!(failures(&report, "n = 3")[..3], ["writes stop", "writes stop", "0"]);
}

#[test]
fn a_failover_shows_its_pause_and_the_latency_that_lasts() {
    let mut report = stored("outages");
    assert_eq!(failures(&report, "n = 2")[1], "653 ms, then 142 ms");
    assert_eq!(column(&report, "leader_down_p50_us"), ["", "142191", ""]);
    failover(&mut report).seconds[1].p50_us = 300_000;
    assert_eq!(failures(&report, "n = 2")[1], "653 ms, then 142 ms", "a backlog does not last");
    failover(&mut report).stops.as_mut().unwrap()[0].duration_s = 4.5;
    assert_eq!(failures(&report, "n = 2")[1], "pause of 4.50 s", "no whole second followed");
}

#[test]
fn the_latency_after_a_failover_is_that_of_the_worst_run() {
    let mut report = stored("outages");
    let mut near = failover(&mut report).clone();
    near.seconds.iter_mut().for_each(|second| second.p50_us = 11_000);
    report.runs.extend([2, 3].map(|repeat| Run { repeat, ..near.clone() }));
    assert_eq!(failures(&report, "n = 2")[1], "653 ms, then 142 ms");
}

/// Gives all cases these delays, as a plan of this release has them.
fn with_delays(mut report: Report, delays: [&str; 2]) -> Report {
    let links =
        Vec::from_iter((2..).zip(delays).map(|(node, delay)| format!("{node}={delay}").parse().unwrap()));
    let cases = report.plan.cases.iter_mut().chain(report.runs.iter_mut().map(|run| &mut run.case));
    cases.for_each(|case| case.links.clone_from(&links));
    report
}

#[test]
fn the_latency_after_a_failover_is_that_under_the_worst_node_whichever_is_elected() {
    for (delays, elected, measured_us) in [
        (["5ms", "35ms"], 2, 83_000),
        (["5ms", "35ms"], 3, 143_000),
        (["35ms", "5ms"], 2, 143_000),
        (["35ms", "5ms"], 3, 83_000),
    ] {
        let mut report = with_delays(stored("outages"), delays);
        let run = failover(&mut report);
        run.leaders.last_mut().unwrap().node = elected;
        run.seconds.iter_mut().for_each(|second| second.p50_us = measured_us);
        assert_eq!(failures(&report, "n = 2")[1], "653 ms, then 143 ms", "{delays:?}, node {elected}");
    }
}

#[test]
fn a_report_shows_the_delays_with_which_it_was_measured() {
    let delays = |report: &Report| {
        let text = words(report, true);
        let table = text.split_once("Emulated links").expect(&text).1;
        ["clients", "node 2"].map(|name| cells(table, name)[1..].join(" "))
    };
    assert_eq!(delays(&stored("links")), ["0s 0s 0s", "60ms 0s 20ms"]);
    assert_eq!(delays(&with_delays(stored("links"), ["60ms", "20ms"])), ["0s 60ms 20ms", "60ms 0s 60ms"]);
    assert!(!words(&stored("single"), true).contains("Emulated links"));
}

const PROMISE: &str = "writes go on when any node fails";

/// The outages, with no write after the failure of this one at n = 2.
fn stalled(outage: Outage, far: &str) -> Report {
    let mut report = with_delays(stored("outages"), ["5ms", far]);
    let is_it = |run: &&mut Run| run.case.outage == Some(outage) && run.case.quorum == 2;
    let run = report.runs.iter_mut().find(is_it).unwrap();
    run.effects[0].without_writes_s = None;
    run.stops = Some(vec![Stop { t_s: 0.1, duration_s: 4.9, ended: false }]);
    report
}

#[test]
#[ignore = "slow: analyses several reports"]
fn the_advice_promises_no_failover_that_has_failed_and_names_the_cause() {
    let timeout = "round trip of 1.20 s, so raise the nodes' --election-timeout-ms";
    for (outage, node, far, cause) in [
        (Outage::LeaderDown, 1, "600ms", timeout),
        (Outage::FollowerDown, 2, "600ms", timeout),
        (Outage::LeaderDown, 1, "450ms", "No emulated delay explains that"),
    ] {
        let report = stalled(outage, far);
        let measured = format!("no write succeeded for 4.90 s after node {node} had failed");
        let page = page(&report).replace('\u{a0}', " ").replace("&#39;", "'");
        for text in [words(&report, false), words(&report, true), report_json(&report), page] {
            assert!(!text.contains(PROMISE) && text.contains(&measured) && text.contains(cause), "{text}");
        }
    }
}

#[test]
fn a_report_with_one_quorum_names_a_failed_failover_too() {
    let mut report = stalled(Outage::LeaderDown, "600ms");
    report.plan.cases.retain(|case| case.quorum == 2);
    report.runs.retain(|run| run.case.quorum == 2);
    assert!(words(&report, false).contains("so raise the nodes' --election-timeout-ms"));
}

#[test]
fn writes_that_stop_as_they_may_leave_the_promise_alone() {
    // In both, writes also stop at n = 1 and n = 3.
    for report in [stored("outages"), stalled(Outage::LeaderDiskLost, "600ms")] {
        let text = words(&report, true);
        assert!(text.contains(PROMISE) && !text.contains("no write succeeded for"), "{text}");
    }
}

#[test]
fn quick_reads_do_not_hide_the_latency_of_writes_after_a_failover() {
    let mut report = stored("outages");
    let run = failover(&mut report);
    run.case.load.reads = 0.9;
    run.seconds.iter_mut().for_each(|second| second.p50_us = 300);
    run.writes.latency_us.p50 = 73_000.0;
    assert_eq!(failures(&report, "n = 2")[1], "653 ms, then 143 ms");
}

#[test]
fn two_lost_disks_have_a_column_if_they_were_measured() {
    let report = outages();
    let lost = ["n = 1", "n = 2", "n = 3"].map(|name| failures(&report, name).split_off(2));
    assert_eq!(lost, [["972", "1,010"], ["0", "1,010"], ["0", "0"]]);
    assert_eq!(column(&report, "lost_writes"), ["972", "0", "0"]);
    assert_eq!(column(&report, "two_disks_lost_writes"), ["1010", "1010", "0"]);
    assert_eq!(failures(&stored("outages"), "n = 1")[2..], ["972"]);
}

#[test]
fn four_topologies_and_the_failures_fit_32_lines_with_the_command_on_a_busy_machine() {
    let mut report = stored("quorums");
    for run in outages().runs.into_iter().filter(|run| run.case.outage.is_some()) {
        report.plan.cases.push(run.case.clone());
        report.runs.push(Run { case_number: report.plan.cases.len() - 1, ..run });
    }
    let text = format!("$ bench-harness quorums\n{}Report: results/…/report.html\n", screen(&busy(report)));
    assert!(text.contains("two disks") && text.lines().count() <= 32, "{text}");
    assert!(text.lines().all(|line| line.chars().count() <= terminal::WIDTH), "{text}");
}

#[test]
fn the_csv_file_tells_writes_that_stop_from_what_was_not_measured() {
    let report = stored("outages");
    assert_eq!(column(&report, "follower_down_writes_stop"), ["false", "false", "true"]);
    assert_eq!(column(&report, "leader_down_writes_stop"), ["true", "false", "true"]);
    assert_eq!(column(&stored("quorum-all"), "leader_down_writes_stop"), [""; 3]);
}

#[test]
fn the_csv_file_has_the_downtime_and_the_catch_up_of_the_table() {
    let report = leader_disk_loss();
    assert_eq!(cells(&screen(&report), "n = 2")[1], "811 ms");
    assert_eq!(column(&report, "downtime_s"), ["0.199", "0.811", "1.2"]);
    assert_eq!(column(&report, "downtime_ended"), ["false", "true", "false"]);
    assert_eq!(column(&stored("quorum-all"), "downtime_s"), [""; 3]);

    let mut report = stored("catch-up");
    let catch_up = |report: &Report| ["catch_up_s", "caught_up"].map(|name| column(report, name).remove(0));
    assert_eq!(catch_up(&report), ["0.4", "true"]);
    report.runs[0].catch_ups[0].drained_s = None;
    assert_eq!(catch_up(&report), ["", "false"]);
}

#[test]
fn a_loss_that_fails_the_run_does_not_hide_the_permitted_one() {
    let mut report = leader_disk_loss();
    report.runs[0].verified.as_mut().unwrap().lost = 2;
    assert!(cells(&screen(&report), "n = 1").contains(&"974 LOST"));
}

#[test]
#[ignore = "slow: analyses several reports"]
fn only_a_complete_report_gives_advice() {
    for (name, advice) in [("quorum-all", "Use n ="), ("connect", "Use n ="), ("styles", "For the fastest")] {
        let mut report = stored(name);
        assert!(screen(&report).contains(advice));
        for state in [State::Running, State::Interrupted, State::Failed] {
            report.state = state;
            for text in [screen(&report), page(&report), report_json(&report)] {
                assert!(
                    !text.contains(advice) && !text.contains("\"recommended\": true"),
                    "{name}, {state:?}"
                );
            }
        }
    }
}

#[test]
fn a_page_of_faults_opens_with_its_table_and_its_title_favours_no_row() {
    let page = page(&leader_disk_loss());
    let (title, rest) = page.split_once("<h1>").unwrap().1.split_once("</h1>").unwrap();
    assert!(title.starts_with("Use n = 2") && !title.contains("n = 1"), "{title}");
    let before_table = rest.split_once("<table>").unwrap().0;
    assert!(!before_table.contains("class=\"lead\"") && !before_table.contains("<svg"), "{before_table}");
    assert!(!page.contains("With the fault at"));
}

#[test]
fn a_chart_has_one_label_for_each_planned_fault_whichever_nodes_it_hit() {
    let page = page(&leader_disk_loss());
    let chart = page.split_once("<svg").unwrap().1.split_once("</svg>").unwrap().0;
    assert_eq!(chart.matches("class=\"fault\"").count(), 2, "{chart}");
    assert!(
        chart.contains(">leader cut off from all others<") && chart.contains(">disk of leader destroyed<")
    );
}

#[test]
fn verbose_has_what_the_summary_leaves_out_and_ends_with_the_summary() {
    for (name, phrases) in [
        ("single", &["disk bytes per write", "syncs per write", "What each node used", "in flight  "][..]),
        ("overload", &["calls failed until", "Calls per second", "refused", "σ", "The main reason"]),
        ("versus", &["adds (99 % interval)", "write p99.9", "A failover may lose it"]),
        ("styles", &["read in site 3", "The clock of the client in site 3 is"]),
        (
            "quorums",
            &[
                "With one machine, writes go on after",
                "With three regions, n = 2 waits for node 2 (network)",
                "At n = 3, writes stop while any node is down, and 2 lost disks lose no data.",
                "losing the leader's disk would have lost up to",
                "Without the fastest follower",
                "late in 3 of 12 runs",
            ],
        ),
    ] {
        let report = stored(name);
        let verbose = words(&report, true);
        assert!(verbose.ends_with(&words(&report, false)), "{verbose}");
        for phrase in phrases {
            assert!(verbose.contains(phrase), "{phrase}: {verbose}");
        }
    }
}

#[test]
fn a_quorum_adds_the_difference_of_the_printed_medians() {
    let text = screen(&compared([2, 3], [310.0, 311.0, 312.0, 313.0, 314.0]));
    assert!(text.contains("2.09 ms") && text.contains("2.41 ms (2.40–2.41)"), "{text}");
    assert_eq!(cells(&text, "n = 3")[2], "320 µs");
}

#[test]
fn a_difference_of_overlapping_ranges_is_a_number_with_a_mark() {
    let text = screen(&compared([2, 3], [-1_194.0, -40.0, 20.0, 50.0, 90.0]));
    assert_eq!(cells(&text, "n = 3")[1..3], ["2.11 ms (0.90–2.18)", "20 µs?"]);
    assert!(text.contains("\n? The ranges overlap"), "{text}");
}

#[test]
fn ranges_that_do_not_overlap_differ_although_three_repeats_give_a_wide_interval() {
    let medians_ms = [[7.18, 13.5, 5.05], [27.3, 24.4, 28.5], [78.7, 93.2, 89.6]];
    let mut report = stored("quorum-all");
    report.runs.retain(|run| run.repeat <= 3);
    for run in &mut report.runs {
        run.writes.latency_us.p50 = 1e3 * medians_ms[run.case_number][run.repeat as usize - 1];
    }
    let text = screen(&report);
    assert_eq!(["n = 2", "n = 3"].map(|name| cells(&text, name)[2]), ["20.1 ms", "62.3 ms"]);
    let saved = &answer(&report)[2];
    assert!(saved["adds_low_us"].as_f64().unwrap() < 0.0 && saved["adds_certain"] == true, "{saved}");
}

#[test]
fn a_baseline_that_is_not_the_line_above_is_named() {
    let mut report = stored("quorum-all");
    for case in report.plan.cases.iter_mut().chain(report.runs.iter_mut().map(|run| &mut run.case)) {
        case.replicas = 2 * case.quorum + 1;
        case.quorum = 2;
    }
    let text = screen(&report);
    assert_eq!(
        ["5 replicas", "7 replicas"].map(|name| cells(&text, name)[2].ends_with(" to row 1")),
        [false, true]
    );
}

/// Each of five runs has `quick` writes of 1 ms. In two of them, `stalled` more take 300 ms, and one takes 400 ms.
fn with_stalls(quick: u64, stalled: u64) -> Report {
    let mut report = stored("quorum-all");
    for run in &mut report.runs {
        let mut times_us = Histogram::new(3).unwrap();
        times_us.record_n(1_000, quick).unwrap();
        if run.repeat <= 2 {
            times_us.record_n(300_000, stalled).unwrap();
            times_us.record(400_000).unwrap();
        }
        run.writes.latency_us = Distribution::of(&times_us);
    }
    report
}

#[test]
fn stalls_in_a_minority_of_the_runs_are_in_the_tails_of_the_table_and_the_chart() {
    let report = with_stalls(2_000, 100);
    assert_eq!(cells(&screen(&report), "n = 1")[3..5], ["300 ms", "400 ms"]);
    assert!(page(&report).contains("n = 1: median 1.00 ms, p99 300 ms"));
    let saved = &answer(&report)[0];
    assert_eq!(
        [&saved["p99_us"], &saved["merged_p99_us"]],
        [1_000.0, 300_031.0],
        "the released field is a median"
    );
    assert_eq!(
        cells(&screen(&with_stalls(2_000, 40)), "n = 1")[3],
        "1.00 ms",
        "under 1 % of all writes stalled"
    );
}

#[test]
fn a_tail_needs_enough_calls_in_all_runs_together_and_says_so() {
    for (writes, p99) in [(300, "1.00 ms"), (190, "too few")] {
        let text = screen(&with_stalls(writes, 1));
        assert_eq!(cells(&text, "n = 1")[3], p99);
        assert_eq!(text.contains("Raise --duration"), p99 == "too few", "{text}");
    }
}

#[test]
fn with_a_fault_each_quorum_has_its_downtime_failures_lag_and_catch_up() {
    let mut report = stored("catch-up");
    let mut failing = Run { case_number: 1, ..report.runs[0].clone() };
    failing.case.quorum = 3;
    failing.generator.scheduled = 1_000;
    failing.writes.acknowledged = 720;
    failing.writes.refused = 280;
    failing.stops = Some(vec![Stop { t_s: 2.0, duration_s: 2.33, ended: true }]);
    failing.catch_ups[0].drained_s = None;
    report.plan.cases.push(failing.case.clone());
    report.runs.push(failing);
    let text = screen(&report);
    assert_eq!(cells(&text, "n = 2")[1..], ["14.0 ms", "0 %", "4.42 s", "400 ms", "0", "12.7 ms"]);
    assert_eq!(cells(&text, "n = 3")[1..], ["2.33 s", "28 %", "4.42 s", "unfinished", "0", "calls fail"]);
}

#[test]
fn the_greatest_lag_includes_the_time_before_an_election_and_is_in_the_title() {
    let mut report = stored("catch-up");
    report.runs[0].sampled_lag_max_us = Some(5_730_000);
    let page = page(&report);
    assert!(page.split_once("</title>").unwrap().0.contains("max lag 5.73\u{a0}s"));
}

#[test]
fn a_figure_that_was_not_measured_is_no_zero() {
    let versus = words(&stored("versus"), true);
    for figure in ["CPU time per write", "disk bytes per write"] {
        let stores = versus.lines().filter(|line| line.starts_with(figure)).count();
        assert_eq!(stores, 3, "this report has only the idle parent process of PostgreSQL");
    }
    let scale = words(&stored("scale"), true);
    assert!(
        scale.lines().all(|line| !(line.starts_with("× lower bound") && line.ends_with(" 0"))),
        "{scale}"
    );
}

#[test]
fn a_larger_quorum_that_is_faster_has_another_cause() {
    let text = words(&compared([2, 3], [-100.0; 5]), false);
    assert!(text.contains("-100 µs") && text.contains("how the nodes share this machine"), "{text}");
}

#[test]
fn a_cluster_has_recovered_only_when_its_latency_is_back() {
    let mut report = stored("overload");
    let run = &mut report.runs[0];
    assert!(RECOVERY.known(run).unwrap() < 0.1);
    assert_eq!(RECOVERED.known(run), Some(4.0));
    run.seconds[6].p50_us = run.seconds[0].p50_us;
    assert_eq!(RECOVERED.known(run), Some(4.0), "one quick second is no recovery");
    run.seconds[7].p50_us = run.seconds[0].p50_us;
    assert_eq!(RECOVERED.known(run), Some(1.0));
    run.effects[1].recovery_s = Some(2.5);
    assert_eq!(RECOVERED.known(run), Some(3.0), "calls still failed");
    run.seconds[6..].iter_mut().for_each(|second| second.p50_us = 500_000);
    assert!(words(&report, false).contains("did not recover"));
}

#[test]
fn a_tail_is_unclear_only_if_the_host_stole_enough_to_explain_it() {
    let mut report = stored("single");
    for (steal_share, p99_us, is_unclear) in [(0.036, 1e4, true), (0.009, 1e4, false), (0.036, 2e6, false)] {
        report.runs[0].machine.as_mut().unwrap().steal_share = steal_share;
        report.runs[0].writes.latency_us.p99 = p99_us;
        assert_eq!(screen(&report).contains("which raises p99"), is_unclear, "{steal_share}, {p99_us}");
    }
}
