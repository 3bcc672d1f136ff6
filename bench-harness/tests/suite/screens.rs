//! What a terminal shows of stored reports. `QUORATE_GOLDEN=write` writes the files in `tests/screens`.

use std::path::Path;

use bench_harness::model::figures::{RECOVERED, RECOVERY};
use bench_harness::model::report::{Report, Run};
use bench_harness::views::{brief, terminal};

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

/// The report with all the doubts of a busy machine, and a failed call.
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
        run.writes.latency_us.p50 *= 1e3;
        run.writes.latency_us.p99 *= 1e3;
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
    assert!(text.ends_with("n = 3 adds 320 µs to n = 2.\n"), "{text}");
}

#[test]
fn an_interval_that_includes_zero_is_no_difference() {
    let text = screen(&compared([2, 2], [-1_194.0, -40.0, 20.0, 50.0, 90.0]));
    assert!(text.contains("2.11 ms (0.90–2.18)  within noise"), "{text}");
    assert!(
        text.ends_with("n = 2 differs from n = 2 by 20 µs, but its runs scatter too much to tell.\n"),
        "{text}"
    );
}

#[test]
fn steps_within_noise_can_add_up_to_a_difference() {
    let mut report = stored("quorum-all");
    for run in &mut report.runs {
        run.writes.latency_us.p50 = [700.0, 500.0 + 100.0 * f64::from(run.repeat), 900.0][run.case_number];
    }
    let text = words(&report, false);
    assert!(
        text.ends_with("by 100 µs, but its runs scatter too much to tell; n = 3 adds 200 µs to n = 1.\n"),
        "{text}"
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
        assert_eq!(screen(&report).contains("tails unclear"), is_unclear, "{steal_share}, {p99_us}");
    }
}
