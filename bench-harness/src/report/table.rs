//! The report for a terminal: the conditions of the measurement, a table with one row per case, and the
//! summary. The summary comes last, where it can be read without scrolling.
//!
//! Both tables fit the width of the terminal. In the table of the cases, reads and followers have lines of
//! their own.

use std::fmt::Write as _;

use comfy_table::{Cell, CellAlignment, ContentArrangement, Table, presets};

use super::answer::{self, AnswerRow, Column};
use super::rows::{FollowerRow, OF_REPEATS, Row, count, rate, rows, us};
use super::{Distribution, Report, headline, remarks};
use crate::plan::Case;
use crate::terminal::{OptionalColumn, fitting, glossary, kept, wrapped};
use crate::units::{counted, format_duration, show_bytes, show_us};

/// Columns that are left out if the terminal is too narrow, in this order, each with its position and name.
const SPARE: [OptionalColumn; 5] =
    [(3, "p90"), (5, "p99.9"), (8, "lag p50"), (12, "keys verified"), (10, "lag max")];

const HEADER: [&str; 13] = [
    "n",
    "writes\nper s",
    "latency\np50",
    "\np90",
    "\np99",
    "\np99.9",
    "\nmax",
    "node",
    "lag\np50",
    "lag\np99",
    "\nmax",
    "entries\nbehind",
    "keys\nverified",
];

const EXPLANATION: [(&str, &str); 4] = [
    ("n", "replicas, the leader included, that hold a write durably before it is acknowledged"),
    ("latency", "from when a write was due to its answer"),
    ("lag", "from a write's append at the leader until it knows of the follower's copy"),
    ("behind", "the most entries that the follower lacked"),
];

const SPREAD: (&str, &str) = ("±", "the run that is furthest from the median of all runs");

/// Layouts of the summary table: the width of its titles, and the space between its columns. The first one
/// that fits the terminal is used.
const LAYOUTS: [(usize, &str); 5] = [(16, "  "), (11, "  "), (9, "  "), (9, " "), (8, " ")];

const READS: (&str, &str) = ("reads", "answered reads per second, and their latency");

/// Renders the report in lines of at most `width` characters. Lines are longer only if the numbers do not fit
/// otherwise.
pub fn render(report: &Report, width: usize) -> String {
    let rows = rows(report);
    let context: String = context(report).iter().map(|line| wrapped(line, width, 2)).collect();
    if rows.is_empty() {
        return context + "\nNothing was measured.\n";
    }
    let (table, left_out) = fitting(&SPARE, width, |left_out| table(&rows, left_out));
    let mut text = format!("{context}\n{}\n", with_sections(&table, &rows));
    let remarks: String = remarks::of_rows(&rows).iter().map(|remark| wrapped(remark, width, 2)).collect();
    if !remarks.is_empty() {
        text.push_str(&(remarks + "\n"));
    }
    let left_out = left_out.map(|names| format!("report.html also has {names}"));
    let has_repeats = rows.iter().any(|row| row.runs.len() > 1);
    let has_reads = rows.iter().any(|row| row.typical().reads.is_some());
    let more = [
        has_repeats.then_some(("repeats", OF_REPEATS)),
        rows.iter().any(|row| row.shown_spread().is_some()).then_some(SPREAD),
        has_reads.then_some(READS),
        left_out.as_deref().map(|text| ("…", text)),
    ];
    let glossary = glossary(EXPLANATION.into_iter().chain(more.into_iter().flatten()), width);
    text + &glossary + "\n" + &render_answer(report, width)
}

/// Renders the warnings, and then the summary table with its sentence.
fn render_answer(report: &Report, width: usize) -> String {
    let line = |line: &String| wrapped(line, width, 0);
    let before = headline::warnings(report).into_iter().chain(answer::found(report));
    let mut text: String = before.map(|text| line(&text)).collect();
    let rows = answer::rows(report);
    if !rows.is_empty() {
        if !text.is_empty() {
            text.push('\n');
        }
        text.push_str(&fitting_answer(&rows, width));
        text.push('\n');
    }
    text.push_str(&line(&answer::sentence(report)));
    text.extend(headline::other_sections(report).iter().map(line));
    text.extend(answer::acknowledgements(report).iter().map(line));
    text.extend(answer::notes(report).iter().map(line));
    text
}

fn fitting_answer(rows: &[AnswerRow], width: usize) -> String {
    let columns = answer::shown(rows);
    let mut drawn =
        LAYOUTS.iter().map(|(title_width, space)| draw_answer(rows, &columns, *title_width, space));
    let fits = |text: &String| text.lines().all(|line| line.chars().count() <= width);
    let narrowest = drawn.next_back().expect("there are layouts");
    drawn.find(fits).unwrap_or(narrowest)
}

/// Draws the summary table. Long titles take several lines. All titles end in the line directly above the
/// numbers.
fn draw_answer(rows: &[AnswerRow], columns: &[&Column], title_width: usize, space: &str) -> String {
    let titles: Vec<_> = columns.iter().map(|column| wrapped(column.title, title_width, 0)).collect();
    let height = titles.iter().map(|title| title.lines().count()).max().unwrap_or_default();
    let mut lines = vec![Vec::new(); height + rows.len()];
    for (column, title) in columns.iter().zip(&titles) {
        let above = height - title.lines().count();
        let title = std::iter::repeat_n("", above).chain(title.lines()).map(str::to_owned);
        let cells: Vec<String> = title.chain(rows.iter().map(column.cell)).collect();
        let width = cells.iter().map(|cell| cell.chars().count()).max().unwrap_or_default();
        for (line, cell) in lines.iter_mut().zip(cells) {
            line.push(format!("{cell:>width$}"));
        }
    }
    let lines: Vec<String> = lines.iter().map(|cells| cells.join(space)).collect();
    let mut text = String::new();
    for line in &lines[..height] {
        let _ = writeln!(text, "{}", line.trim_end()); // writing to a String cannot fail
    }
    let _ = writeln!(text, "{}", "─".repeat(lines[0].chars().count()));
    for (position, (row, line)) in rows.iter().zip(&lines[height..]).enumerate() {
        if !row.section.is_empty() && (position == 0 || rows[position - 1].section != row.section) {
            let _ = writeln!(text, "{}:", row.section);
        }
        let _ = writeln!(text, "{line}");
    }
    text
}

/// Returns lines about the code, the machine and the load, and remarks on the whole report.
pub(super) fn context(report: &Report) -> Vec<String> {
    let environment = &report.environment;
    let machine = format!(
        "quorate {} ({}), {} {}, {} ({}), {}",
        environment.version,
        environment.profile,
        environment.os,
        environment.kernel,
        counted(environment.cores as u64, "core"),
        environment.cpu,
        show_bytes(environment.memory_bytes),
    );
    let mut lines = vec![match report.plan.replicas_max() {
        0 => format!("load by {machine}; the nodes may have other machines"),
        _ => format!(
            "{machine}, {} (a sync took {} before the runs)",
            environment.file_system,
            show_us(environment.fsync.p50_us)
        ),
    }];
    let mut common = common_settings(&report.plan.cases);
    if report.plan.repeats > 1 {
        common.push(format!("measured {}", report.plan.times()));
    }
    common.push(format!("seed {}", report.plan.seed));
    lines.push(common.join(", "));
    lines.extend(remarks::of_report(report));
    lines
}

/// The settings that all cases have in common. The others are in the tables.
fn common_settings(cases: &[Case]) -> Vec<String> {
    let settings = |case: &Case| -> Vec<String> {
        let (duration, warmup) = (format_duration(case.load.duration), format_duration(case.load.warmup));
        let replicas = counted(case.replicas.into(), "replica");
        let Case { durability, leadership, load, .. } = case;
        let all =
            format!("{replicas}, {durability}, {leadership}, {load}, {duration} after {warmup} of warm-up");
        all.split(", ").map(str::to_owned).collect()
    };
    let of_cases: Vec<_> = cases.iter().map(settings).collect();
    let mut common = of_cases.first().cloned().unwrap_or_default();
    common.retain(|setting| of_cases.iter().all(|settings| settings.contains(setting)));
    common
}

fn table(rows: &[Row<'_>], left_out: &[OptionalColumn]) -> Table {
    let mut table = Table::new();
    table.load_style(presets::UTF8_HORIZONTAL_ONLY).set_content_arrangement(ContentArrangement::Disabled);
    let right = |cell: String| Cell::new(cell).set_alignment(CellAlignment::Right);
    table.set_header(kept(HEADER.map(str::to_owned), left_out).map(right));
    for row in rows {
        table.add_row(kept(cells(row), left_out).map(right));
    }
    for column in table.column_iter_mut() {
        column.set_padding((0, 1));
    }
    table
}

/// Inserts a heading with the shared settings above the first row of each section. `table` has all sections
/// in one drawn table, so that their columns are aligned. A row can take several lines, so the beginnings of
/// rows are found by the lines of dashes in `table`.
fn with_sections(table: &str, rows: &[Row<'_>]) -> String {
    let mut text = String::new();
    let mut row = None;
    for line in table.lines() {
        text.push_str(line);
        text.push('\n');
        row = match line.chars().next() {
            Some('═') => Some(0),
            Some('─') => row.map(|row| row + 1),
            _ => continue,
        };
        let Some(begins) = row.and_then(|row: usize| rows.get(row)) else { continue };
        let before = row.and_then(|row| row.checked_sub(1)).and_then(|row| rows.get(row));
        if before.is_none_or(|before| before.section != begins.section) && !begins.section.is_empty() {
            text.push_str(&begins.section);
            text.push_str(":\n");
        }
    }
    text
}

fn cells(row: &Row<'_>) -> [String; 13] {
    let followers = row.followers();
    let each =
        |shown: &dyn Fn(&FollowerRow) -> String| followers.iter().map(shown).collect::<Vec<_>>().join("\n");
    // If there were reads, the cell has two lines: the value for writes, and below it the value for reads.
    let calls = |writes: String, reads: &dyn Fn() -> String| match row.typical().reads {
        None => writes,
        Some(_) => format!("{writes}\n{}", reads()),
    };
    let latency = |figure: fn(&Distribution) -> f64| {
        calls(us(row.latency_us(figure)), &|| us(row.reads(|reads| figure(&reads.latency_us))))
    };
    [
        calls(row.case.quorum.to_string(), &|| "reads".to_owned()),
        calls(rate(row), &|| count(row.reads(|reads| reads.per_second))),
        latency(|latency| latency.p50),
        latency(|latency| latency.p90),
        latency(|latency| latency.p99),
        latency(|latency| latency.p99_9),
        calls(us(row.latency_max_us()), &|| us(row.read_max_us())),
        each(&|follower| follower.name("")),
        each(&|follower| us(follower.lag_p50_us)),
        each(&|follower| us(follower.lag_p99_us)),
        each(&|follower| us(follower.lag_max_us)),
        each(&|follower| count(follower.entries_behind_max)),
        row.verified(),
    ]
}

#[cfg(test)]
mod tests {
    use super::super::Run;
    use quorate_protocol::Durability;

    use super::super::sample::{large, report, run, run_with_a_kill, whole};
    use super::*;
    use crate::failure::Failure;
    use crate::peers::PeerKind;
    use crate::plan::System;
    use crate::terminal::{WIDTH, WIDTH_MAX};

    fn rendered(runs: Vec<Run>) -> String {
        let mut report = report();
        report.runs = runs;
        report.close(Ok(()));
        let text = render(&report, WIDTH_MAX);
        assert!(text.lines().all(|line| line.chars().count() <= WIDTH_MAX), "{text}");
        text
    }

    #[test]
    fn a_report_is_a_table_with_its_context_and_its_explanation() {
        let text = render(&whole(), WIDTH_MAX);
        for line in [
            "quorate 0.1.0 (release), Linux 6.1.0, 2 cores (Fast CPU), 8 GiB, ext4 (a sync took 120 µs before the runs)",
            "3 replicas, fsync, leader elected, 64 clients × 1 in flight, 100 B values, 100000 keys, 10s after 2s of warm-up, seed 1",
        ] {
            assert!(text.lines().any(|shown| shown == line), "{line}: {text}");
        }
        assert!(text.contains("that the follower lacked\n"), "{text}");
        let details = &text[..text.find("n of m").unwrap()];
        let begins = |n: &str| details.lines().filter(|line| line.starts_with(n)).count();
        assert_eq!(
            ["1 ", "2 ", "3 "].map(begins),
            [1, 1, 2],
            "a row for each quorum, and the line of the load"
        );
        assert_eq!(text.matches("99,512").count(), 3);
        assert!(text.lines().all(|line| line.chars().count() <= WIDTH_MAX), "{text}");
    }

    #[test]
    fn settings_in_which_cases_differ_are_not_told_for_all() {
        let mut report = report();
        report.plan.cases[1].durability = Durability::Os;
        report.plan.cases[2].load.in_flight = 64;
        assert_eq!(
            context(&report)[1],
            "3 replicas, leader elected, 100 B values, 100000 keys, 10s after 2s of warm-up, seed 1"
        );
    }

    #[test]
    fn a_cluster_that_ran_already_is_not_described_by_this_machine() {
        let mut report = whole();
        let connected = System::Connected(vec!["10.0.0.1:7401".to_owned()]);
        report.plan.cases.iter_mut().for_each(|case| case.system = connected.clone());
        assert_eq!(
            context(&report)[0],
            "load by quorate 0.1.0 (release), Linux 6.1.0, 2 cores (Fast CPU), 8 GiB; the nodes may have other machines"
        );
    }

    #[test]
    fn the_answer_ends_the_report_and_comes_after_a_warning() {
        let mut report = report();
        for (quorum, stopped_s) in [(1, 2.1), (2, 0.66), (3, 2.2)] {
            let mut highest = run(quorum);
            highest.case.load.in_flight = 64;
            highest.writes.per_second = 119_000.0;
            report.runs.extend([run(quorum), highest, run_with_a_kill(quorum, stopped_s)]);
        }
        let case_numbers = report.runs.iter_mut().enumerate();
        case_numbers.for_each(|(number, run)| run.case_number = number);
        let text = render(&report, WIDTH);
        let title = text.find("                                                   no writes").unwrap();
        let text = &text[title..];
        assert_eq!(
            text.lines().take(4).collect::<Vec<_>>(),
            [
                "                                                   no writes",
                "                                 highest follower  if leader nodes may disks may",
                "n of m writes/s  median     p99 writes/s  lag p99      fails      fail   be lost",
                "────────────────────────────────────────────────────────────────────────────────",
            ]
        );
        let row = text.lines().nth(5).unwrap();
        assert!(
            row.starts_with("2 of 3   39,000 ") && row.ends_with("     660 ms         1         1"),
            "{text}"
        );
        assert!(!text.contains("Not measured"), "{text}");
        report.runs[0].others_share = Some(0.5);
        let text = render(&report, WIDTH);
        assert!(text[..text.find("n of m").unwrap()].contains("\n\nThe machine was busy: "), "{text}");
    }

    #[test]
    fn settings_are_sections_of_the_answer() {
        let (fsync, mut os) = (run(2), run(2));
        (os.case.durability, os.case_number) = (Durability::Os, 7);
        let text = rendered(vec![fsync, os]);
        let text = &text[text.find("n of m").unwrap()..];
        let lines: Vec<_> =
            text.lines().skip(2).take(4).map(|line| line.split("  ").next().unwrap()).collect();
        assert_eq!(lines, ["fsync:", "2 of 3", "os:", "2 of 3"], "{text}");
        assert!(["\nWith fsync: at n = 2", "\nWith os: at n = 2"].iter().all(|begin| text.contains(begin)));
    }

    #[test]
    fn what_differs_between_cases_is_a_section_of_the_table() {
        let mut redis = run(2);
        (redis.case.system, redis.case_number, redis.verified) = (System::Peer(PeerKind::Redis), 1, None);
        redis.followers.clear();
        let text = rendered(vec![run(1), redis]);
        let at =
            |line: &str| text.lines().position(|shown| shown == line).unwrap_or_else(|| panic!("{text}"));
        assert!(at("quorate:") < at("redis:"), "{text}");
        assert!(text.lines().any(|line| line.starts_with("2 ") && line.trim_end().ends_with('–')), "{text}");
    }

    #[test]
    fn repeats_are_one_row_with_their_spread_and_reads_its_second_line() {
        let mut repeats = [1, 2, 3].map(|repeat| {
            let mut run = run(2);
            (run.repeat, run.writes.per_second) = (repeat, 1_000_000.0 + 100_000.0 * f64::from(repeat));
            run.reads = Some(run.writes.clone());
            run
        });
        repeats[0].reads.as_mut().unwrap().per_second = 7.0;
        let text = rendered(repeats.into());
        assert!(
            text.contains("1,200,000 ±8.3 %") && text.contains(SPREAD.1) && text.contains(READS.1),
            "{text}"
        );
        assert!(
            text.lines().any(|line| line.trim_start().starts_with("reads  ") && line.contains("1,200,000")),
            "{text}"
        );
    }

    #[test]
    fn no_line_of_a_large_report_is_too_long() {
        let text = render(&large(), WIDTH_MAX);
        assert!(text.lines().all(|line| line.chars().count() <= WIDTH_MAX), "{text}");
        assert!(text.contains("\n  "), "something was wrapped: {text}");
    }

    #[test]
    fn a_terminal_of_80_columns_is_enough() {
        for report in [whole(), large()] {
            let text = render(&report, WIDTH);
            assert!(text.lines().all(|line| line.trim_end().chars().count() <= WIDTH), "{text}");
            assert!(text.contains("report.html also has p90"), "{text}");
        }
    }

    #[test]
    fn what_went_wrong_stands_below_the_table() {
        let mut report = report();
        let (mut wrong, mut cut) = (run(3), run(1));
        wrong.writes.refused = 1200;
        (cut.interrupted, cut.duration_s, cut.verified) = (true, 3.21, None);
        report.runs = vec![wrong, cut];
        report.close(Err(&Failure::Interrupted));
        let text = render(&report, WIDTH_MAX);
        for line in [
            "Not all that was asked for was measured.",
            "quorum 3: 1,200 writes refused",
            "quorum 1: interrupted after 3.2 s, and not verified",
        ] {
            assert!(text.lines().any(|shown| shown == line), "{line}: {text}");
        }
    }

    #[test]
    fn a_follower_that_acknowledged_nothing_has_entries_behind_and_no_lag() {
        let mut silent = run(2);
        (silent.followers[1].lag_us, silent.followers[1].entries_behind_max) = (None, 4_711);
        let mut report = report();
        report.runs = vec![silent];
        let cells = cells(&rows(&report)[0]);
        assert!(cells[8..11].iter().all(|lag| lag.ends_with("\n–")), "{cells:?}");
        assert_eq!(cells[11], "512\n4,711");
    }

    #[test]
    fn a_report_without_runs_says_so() {
        assert!(render(&report(), WIDTH).ends_with("\nNothing was measured.\n"));
    }
}
