//! The results on the HTML page: findings in words, tables for each group of cases that differ only in their
//! quorum, and remarks.

use super::super::rows::{NOT_MEASURED, OF_REPEATS, Row, count, rate, sections, us};
use super::super::{Report, headline, remarks};
use super::Page;
use crate::floor;

pub(super) fn write(page: &mut Page, report: &Report, rows: &[Row<'_>]) {
    page.html("<section>\n<h2>Results</h2>\n");
    page.list("findings", headline::findings(report));
    for section in sections(rows) {
        tables(page, section);
    }
    if rows.iter().any(|row| row.typical().reads.is_some()) {
        let lines = rows.iter().filter(|row| row.typical().reads.is_some()).map(read_cells);
        page.table("Reads", ["case", "reads/s", "p50", "p99", "max"], lines);
    }
    page.text(
        "p",
        "p50 is the median, p99 what 99 of 100 writes did not exceed; latency is from when a write was due to its \
         answer. Lag is from a write's append at the leader to when that follower's durable copy was known there. Entries \
         behind are the most that the follower lacked at a time. \
         Verified keys were read back from every replica after the load.",
    );
    if rows.iter().any(|row| row.runs.len() > 1) {
        page.text("p", OF_REPEATS);
    }
    if rows.iter().any(|row| row.times_floor().is_some()) {
        page.text("p", floor::EXPLANATION);
    }
    let remarks = remarks::of_rows(rows);
    if !remarks.is_empty() {
        page.html("<h3>Remarks on single cases</h3>\n");
        page.list("findings", remarks);
    }
    page.html("</section>\n");
}

fn tables(page: &mut Page, section: &[Row<'_>]) {
    let of = |what: &str| match section[0].section.as_str() {
        "" => what.to_owned(),
        section => format!("{what}, {section}"),
    };
    let header = [
        "n of m",
        "writes/s",
        "p50",
        "p90",
        "p99",
        "p99.9",
        "max",
        "× floor",
        "led by node",
        "keys verified",
    ];
    page.table(&of("Write latency"), header, section.iter().map(cells));
    let followers: Vec<_> = section.iter().flat_map(follower_cells).collect();
    if !followers.is_empty() {
        let header = ["n of m, follower", "lag p50", "lag p99", "lag max", "entries behind"];
        page.table(&of("Lag of each follower"), header, followers);
    }
}

fn quorum(row: &Row<'_>) -> String {
    format!("{} of {}", row.case.quorum, row.case.replicas)
}

fn cells(row: &Row<'_>) -> [String; 10] {
    [
        quorum(row),
        rate(row),
        us(row.latency_us(|latency| latency.p50)),
        us(row.latency_us(|latency| latency.p90)),
        us(row.latency_us(|latency| latency.p99)),
        us(row.latency_us(|latency| latency.p99_9)),
        us(row.latency_max_us()),
        count(row.times_floor()),
        leaders(row),
        row.verified(),
    ]
}

/// Returns the numbers of all nodes that led in a run of this row.
fn leaders(row: &Row<'_>) -> String {
    let mut nodes: Vec<u8> = Vec::new();
    for run in &row.runs {
        nodes.extend(run.nodes.iter().filter(|node| node.leader).map(|node| node.node));
        nodes.extend(run.leaders.iter().map(|seen| seen.node));
        // `run.nodes` has the leader at the end of the run, and `run.leaders` the nodes that became leader
        // during it. A leader that was killed can be absent from both. So its number is read from the text of
        // the fault, such as `kill 3`.
        let failed = run.effects.iter().filter(|effect| effect.hit_leader);
        nodes.extend(failed.filter_map(|effect| effect.what.split(' ').nth(1)?.parse::<u8>().ok()));
    }
    nodes.sort_unstable();
    nodes.dedup();
    match nodes.is_empty() {
        true => NOT_MEASURED.to_owned(),
        false => nodes.iter().map(u8::to_string).collect::<Vec<_>>().join(", "),
    }
}

fn follower_cells(row: &Row<'_>) -> Vec<[String; 5]> {
    let followers = row.followers().into_iter().map(|follower| {
        [
            format!("{}, {}", quorum(row), follower.name("node ")),
            us(follower.lag_p50_us),
            us(follower.lag_p99_us),
            us(follower.lag_max_us),
            count(follower.entries_behind_max),
        ]
    });
    followers.collect()
}

fn read_cells(row: &Row<'_>) -> [String; 5] {
    [
        row.name.clone(),
        count(row.reads(|reads| reads.per_second)),
        us(row.reads(|reads| reads.latency_us.p50)),
        us(row.reads(|reads| reads.latency_us.p99)),
        us(row.read_max_us()),
    ]
}
