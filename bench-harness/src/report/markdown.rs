//! The report as a section in GitHub's Markdown: a summary, findings, context, a table and remarks.

use std::fmt::{self, Write as _};

use super::answer::{self, AnswerRow};
use super::rows::{FollowerRow, NOT_MEASURED, OF_REPEATS, Row, count, rate, rows, us};
use super::{Report, headline, remarks, table};

const HEADER: [&str; 13] = [
    "case",
    "writes/s",
    "p50",
    "p90",
    "p99",
    "p99.9",
    "max",
    "× floor",
    "node",
    "lag p50",
    "lag p99",
    "entries behind",
    "verified",
];

/// Renders the report, with a newline at the end.
pub fn render(report: &Report) -> String {
    let rows = rows(report);
    let mut text = String::from("## What a quorum costs\n\n");
    write_answer(&mut text, report);
    if !rows.is_empty() {
        write_list(&mut text, headline::findings(report));
        text.push('\n');
    }
    let context: Vec<_> = table::context(report).iter().map(|line| Plain(line).to_string()).collect();
    text.push_str(&context.join("  \n"));
    text.push('\n');
    if rows.is_empty() {
        return text;
    }
    text.push('\n');
    write_table(&mut text, &HEADER, rows.iter().map(|row| Vec::from(cells(row))));
    text.push_str(
        "\nn of m: n of the m replicas, the leader included, hold a write durably before it is acknowledged. Latency is \
         from when a write was due to its answer. × floor: the median latency as a multiple of the lowest that this \
         machine allows. Lag: from a write's append at the leader until it knows of the follower's copy.\n",
    );
    if rows.iter().any(|row| row.runs.len() > 1) {
        let _ = writeln!(text, "{OF_REPEATS}");
    }
    let remarks: Vec<_> = remarks::of_rows(&rows);
    if !remarks.is_empty() {
        text.push('\n');
    }
    write_list(&mut text, remarks);
    text
}

/// Writes the warnings, and then the summary table with its sentence.
fn write_answer(text: &mut String, report: &Report) {
    write_paragraphs(text, headline::warnings(report).into_iter().chain(answer::found(report)));
    let rows = answer::rows(report);
    let columns = answer::shown(&rows);
    let titles: Vec<_> = columns.iter().map(|column| column.title).collect();
    let cells = |row: &AnswerRow| {
        let mut cells: Vec<_> = columns.iter().map(|column| (column.cell)(row)).collect();
        if !row.section.is_empty() {
            cells[0] = format!("{}, {}", cells[0], Plain(&row.section));
        }
        cells
    };
    if !rows.is_empty() {
        write_table(text, &titles, rows.iter().map(cells));
        text.push('\n');
    }
    write_paragraphs(text, [answer::sentence(report)]);
    write_paragraphs(text, answer::acknowledgements(report));
    write_paragraphs(text, answer::notes(report));
}

fn write_paragraphs(text: &mut String, paragraphs: impl IntoIterator<Item = String>) {
    for paragraph in paragraphs {
        let _ = writeln!(text, "{}\n", Plain(&paragraph)); // writing to a String cannot fail
    }
}

fn write_list(text: &mut String, items: impl IntoIterator<Item = String>) {
    for item in items {
        let _ = writeln!(text, "- {}", Plain(&item));
    }
}

/// Writes a table whose first column has text, and whose other columns have numbers.
fn write_table(text: &mut String, titles: &[&str], rows: impl Iterator<Item = Vec<String>>) {
    let mut line = |cells: &[String]| {
        let _ = writeln!(text, "| {} |", cells.join(" | "));
    };
    line(&titles.iter().map(|title| (*title).to_owned()).collect::<Vec<_>>());
    let sides = (0..titles.len()).map(|column| if column == 0 { ":--" } else { "--:" }.to_owned());
    line(&sides.collect::<Vec<_>>());
    rows.for_each(|cells| line(&cells));
}

fn cells(row: &Row<'_>) -> [String; HEADER.len()] {
    let followers = row.followers();
    let each = |shown: &dyn Fn(&FollowerRow) -> String| match followers.is_empty() {
        true => NOT_MEASURED.to_owned(),
        false => followers.iter().map(shown).collect::<Vec<_>>().join("<br>"),
    };
    [
        Plain(&row.name).to_string(),
        rate(row),
        us(row.latency_us(|latency| latency.p50)),
        us(row.latency_us(|latency| latency.p90)),
        us(row.latency_us(|latency| latency.p99)),
        us(row.latency_us(|latency| latency.p99_9)),
        us(row.latency_max_us()),
        count(row.times_floor()),
        each(&|follower| follower.name("")),
        each(&|follower| us(follower.lag_p50_us)),
        each(&|follower| us(follower.lag_p99_us)),
        each(&|follower| count(follower.entries_behind_max)),
        row.verified(),
    ]
}

/// Text whose special characters are escaped for Markdown when it is written.
struct Plain<'a>(&'a str);

impl fmt::Display for Plain<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for character in self.0.chars() {
            match character {
                '\\' | '`' | '*' | '_' | '[' | ']' | '<' | '>' | '|' | '#' | '~' | '&' => {
                    write!(f, "\\{character}")?
                }
                '\n' | '\r' => f.write_char(' ')?,
                _ => f.write_char(character)?,
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::sample::{report, run, run_with_a_pause, whole};
    use super::*;

    #[test]
    fn every_line_of_the_table_has_a_cell_for_each_column() {
        let text = render(&whole());
        let lines: Vec<_> = text.lines().filter(|line| line.starts_with('|')).collect();
        let (answer, cases) = lines.split_at(2 + 3);
        assert_eq!(cases.len(), 2 + 3, "{text}");
        assert!(cases.iter().all(|line| line.matches('|').count() == HEADER.len() + 1), "{text}");
        assert_eq!(
            answer[0],
            "| n of m | writes/s | median | p99 | follower lag p99 | nodes may fail | disks may be lost |"
        );
        assert!(answer.iter().all(|line| line.matches('|').count() == 8), "{text}");
        assert!(text.contains("at n = 2, writes go on after any 1 node fails"), "{text}");
    }

    #[test]
    fn what_others_wrote_is_no_markup() {
        assert_eq!(Plain("a|b <i>*\nc").to_string(), "a\\|b \\<i\\>\\* c");
        let mut report = whole();
        report.environment.cpu = "Fast | <b>CPU".to_owned();
        assert!(render(&report).contains("Fast \\| \\<b\\>CPU"));
    }

    #[test]
    fn remarks_are_a_list_and_nothing_measured_is_said() {
        let mut report = report();
        assert!(render(&report).contains("Nothing was measured."));
        report.runs = vec![run(1), run_with_a_pause()];
        assert!(
            render(&report)
                .contains("\n- quorum 2: injected faults: node 3 paused at 2.5 s, node 3 resumed at 5 s")
        );
    }
}
