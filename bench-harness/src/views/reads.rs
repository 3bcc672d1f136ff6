//! The summary of a report on reads: how fast they were, beside how stale.

use super::document::{Block, Document, Paragraph};
use super::headline::title_suffix;
use super::overview::{Column, cell, median_cell, range_title, several_cases};
use crate::analysis::answer::{self, Group, Line};
use crate::analysis::reads::Ranking;
use crate::analysis::rows::Row;
use crate::model::figures::{
    Figure, READ_P50, READ_P99, READS_PER_S, STALE_SHARE, Series, VISIBLE_P50, WRITE_P50,
};
use crate::model::plan::ReadFrom;
use crate::model::units::listed;

/// A p99 varies much from run to run, so only one that is this many times as long as another is worth a sentence.
const TAIL_FACTOR: f64 = 5.0;

pub(super) fn table(document: &mut Document, groups: &[Group<'_>]) {
    several_cases(document, groups, |_, line| columns(&line.row));
    if answer::lines(groups).any(|line| stale_for(&line.row).is_some()) {
        let legend = "Stale for: the median time until the slowest follower returns a write.";
        document.add(Block::Legend(legend.to_owned()));
    }
}

/// The most important column comes first.
fn columns(row: &Row<'_>) -> Vec<Column> {
    let known =
        |title: &str, figure: Figure| (title.to_owned(), row.figure(&figure).map(|value| figure.show(value)));
    vec![
        known("reads/s", READS_PER_S),
        (range_title("median read", row), median_cell(row, Series::Reads)),
        ("read p99".to_owned(), cell(row, &READ_P99)),
        ("stale reads".to_owned(), stale_share(row).map(|share| STALE_SHARE.show(share))),
        ("stale for".to_owned(), stale_for(row)),
        known("median write", WRITE_P50),
    ]
}

/// None if stale reads were not counted, or if the load writes nothing that they could miss.
fn stale_share(row: &Row<'_>) -> Option<f64> {
    if row.case.load.reads < 1.0 { row.figure(&STALE_SHARE) } else { None }
}

/// How long a follower goes on returning an old value. Linearizable reads wait instead.
fn stale_for(row: &Row<'_>) -> Option<String> {
    if !row.case.load.allows_stale_reads() || row.case.load.reads >= 1.0 {
        return None;
    }
    // A probe waits for its follower, so the farther that is, the fewer there are. Even a few tell its distance.
    row.median(|run| VISIBLE_P50.of_at_least(1, run)).map(|us| VISIBLE_P50.show(us))
}

/// The answer. Its first sentence is about the first group.
pub(super) fn conclusion(groups: &[Group<'_>]) -> Vec<Paragraph> {
    let of_group = |group: &Group<'_>| {
        let ranking = Ranking::of(group)?;
        Some(match &group.lines[..] {
            [only] => vec![one_case(group, &only.row)?],
            _ if group.compares_reads() => fastest_place(&ranking).into_iter().chain(tail(group)).collect(),
            _ => vec![range(group, &ranking)],
        })
    };
    let rows: Vec<_> = answer::lines(groups).map(|line| &line.row).collect();
    let remarks = [staleness(&rows), limit(&rows)].into_iter().flatten().map(|sentence| vec![sentence]);
    groups.iter().filter_map(of_group).chain(remarks).collect()
}

fn one_case(group: &Group<'_>, row: &Row<'_>) -> Option<String> {
    let median = READ_P50.show(row.figure(&READ_P50)?);
    Some(format!(
        "At {} reads a second{}, the median read takes {median}.",
        row.shown(&READS_PER_S),
        title_suffix(group)
    ))
}

fn range(group: &Group<'_>, Ranking { figure, lines }: &Ranking<'_, '_>) -> String {
    let named = |(line, value): (&Line<'_>, f64)| format!("{} ({})", figure.show(value), line.name);
    let [fastest, slowest] = [lines[0], lines[lines.len() - 1]].map(named);
    let load = title_suffix(group);
    match *figure == READS_PER_S {
        true if lines.iter().all(|(line, _)| shares_cpus(&line.row)) => {
            format!("On shared CPUs, the cluster serves from {slowest} to {fastest} reads a second{load}.")
        }
        true => format!("The cluster serves from {slowest} to {fastest} reads a second{load}."),
        false => format!("The median read takes from {fastest} to {slowest}{load}."),
    }
}

/// Names the fastest reads, and the fastest linearizable ones if these are others.
fn fastest_place(ranking: &Ranking<'_, '_>) -> Paragraph {
    let place = |line: &Line<'_>| line.row.case.load.read_from;
    let speed = |value: f64| match ranking.figure == READS_PER_S {
        true => format!("{} a second", READS_PER_S.show(value)),
        false => format!("a median of {}", READ_P50.show(value)),
    };
    let close = ranking.close_to_first();
    let is_close = |line: &Line<'_>| close.iter().any(|other| std::ptr::eq(*other, line));
    let linearizable = ranking.lines.iter().find(|(line, _)| place(line).is_linearizable());
    // A lead that may be chance is not worth a weaker guarantee.
    if let Some((line, value)) = linearizable
        && is_close(line)
    {
        let reads = place(line).in_words();
        return vec![format!("No other reads were clearly faster than {reads}, with {}.", speed(*value))];
    }
    let (fastest, value) = ranking.lines[0];
    let stale = match stale_share(&fastest.row) {
        None => String::new(),
        Some(0.0) => ", and none was stale".to_owned(),
        Some(share) => format!(", but {} were stale", STALE_SHARE.show(share)),
    };
    let mut sentences =
        vec![format!("The fastest were {}, with {}{stale}.", place(fastest).in_words(), speed(value))];
    let close: Vec<_> = close.iter().map(|line| place(line).name()).collect();
    if !close.is_empty() {
        sentences.push(format!("Their lead over {} may be chance.", listed(&close)));
    }
    if !place(fastest).is_linearizable()
        && let Some((line, value)) = linearizable
    {
        sentences.push(format!(
            "Among linearizable reads, {} was best, with {}.",
            place(line).name(),
            speed(*value)
        ));
    }
    sentences
}

/// Says if the slow reads of one place are much slower than those of another, which the medians hide.
fn tail(group: &Group<'_>) -> Option<String> {
    let p99s = group
        .lines
        .iter()
        .filter_map(|line| Some((line.row.figure(&READ_P99)?, line.row.case.load.read_from)));
    let (shortest, best) = p99s.clone().min_by(|(one, _), (other, _)| one.total_cmp(other))?;
    let (longest, worst) = p99s.max_by(|(one, _), (other, _)| one.total_cmp(other))?;
    (longest > TAIL_FACTOR * shortest).then(|| {
        let [longest, shortest] = [longest, shortest].map(|us| READ_P99.show(us));
        format!("The p99 was {longest} with {}, and {shortest} with {}.", worst.name(), best.name())
    })
}

/// Says how stale the stalest reads were.
fn staleness(rows: &[&Row<'_>]) -> Option<String> {
    let shares = rows.iter().filter_map(|row| Some((row, stale_share(row)?)));
    let (row, share) = shares.max_by(|(_, one), (_, other)| one.total_cmp(other))?;
    if share == 0.0 {
        return Some("No read missed an acknowledged write.".to_owned());
    }
    let alike = rows.iter().filter(|other| other.case.load.read_from == row.case.load.read_from);
    let most = if alike.count() > 1 { "Up to " } else { "" };
    let reads = row.case.load.read_from.in_words();
    let time = stale_for(row)
        .map_or(String::new(), |time| format!(", which the slowest follower returned after {time}"));
    Some(format!("{most}{} of the {reads} missed an acknowledged write{time}.", STALE_SHARE.show(share)))
}

/// Whether the processors of this machine limit the rate.
fn shares_cpus(row: &Row<'_>) -> bool {
    row.is_closed() && row.case.capacity.is_none() && row.case.started_nodes() > 0
}

/// Says why more nodes serve no more reads, if the cases were chosen to show that they do.
fn limit(rows: &[&Row<'_>]) -> Option<String> {
    let first = rows.first()?.case;
    let has_sizes = rows.iter().any(|row| row.case.replicas != first.replicas);
    let has_places =
        rows.iter().any(|row| row.case.load.read_from != first.load.read_from && row.case.replicas > 1);
    let shares_cpus = rows.iter().all(|row| shares_cpus(row));
    let only_leader = has_sizes && !has_places && first.load.read_from == ReadFrom::Leader;
    let advice = match (only_leader, shares_cpus && (has_sizes || has_places)) {
        (false, false) => return None,
        (true, false) => "Only the leader serves these reads. To use all replicas, add --read-from spread.",
        (true, true) => {
            "Only the leader serves these reads, and all nodes share this machine's CPUs. To see reads scale, run \
             bench-harness scale, or add --read-from spread --capacity 2MB/s --value-size 4KiB."
        }
        (false, true) => {
            "All nodes share this machine's CPUs, so more of them serve no more reads. To see reads scale, run \
             bench-harness scale, or add --capacity 2MB/s --value-size 4KiB."
        }
    };
    Some(advice.to_owned())
}
