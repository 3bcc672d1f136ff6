//! The rows of a report's table: one for each case, with the medians over its repeated runs. The terminal,
//! Markdown and HTML formats are made from them.
//!
//! A row is named after its quorum and the settings in which it differs from other rows. Interrupted runs
//! count only if a case has no complete run.

use std::collections::BTreeMap;
use std::fmt;

use quorate_client::load::GAP_MIN;

use super::{Calls, Distribution, Follower, Report, Run, evidence};
use crate::plan::{Arrivals, Case, Fault, LeaderSettings, ReadFrom, System};
use crate::units::{counted, format_duration, show_count, show_us};

/// Shown in place of a value that was not measured.
pub(super) const NOT_MEASURED: &str = "–";

/// Says how the tables combine the repeats of a case.
pub(super) const OF_REPEATS: &str = "\
Figures are medians over the repeats, but max and entries behind are the greatest in any repeat, and verified keys are \
those of the first. As nodes change their roles, the followers of each repeat are ranked by their lag p99, and a line \
combines those of one rank. It names a node only if this node had that rank in all repeats.";

/// Lowest number of runs for which a table shows the spread of a rate, after a ±. Two runs say too little
/// about how much runs differ.
const SPREAD_RUNS_MIN: usize = 3;

/// A row: a case with the runs that measured it. There is at least one run.
pub(super) struct Row<'a> {
    /// The case that was measured.
    pub(super) case: &'a Case,
    /// The runs, in the order in which they were made.
    pub(super) runs: Vec<&'a Run>,
    /// The settings, apart from the quorum, in which this row differs from other rows. Rows with the same
    /// settings form a section of the table. Empty if there are no such settings.
    pub(super) section: String,
    /// Name of the row: its quorum, and the settings in which it differs from other rows.
    pub(super) name: String,
    /// Name of the row's curve in the chart of latency against throughput. Rows that differ only in the
    /// amount of load share a curve.
    pub(super) curve: String,
    case_number: usize,
}

/// Results of one follower from each repeated run of a case. The followers of each run are ranked by their
/// lag, and a `FollowerRow` combines those of one rank, such as the slowest follower of each run.
pub(super) struct FollowerRow {
    /// Number of the follower. None if different nodes had this rank.
    node: Option<u8>,
    /// The rank in words.
    rank: &'static str,
    /// Median, 99th percentile and maximum of the lag, in microseconds. None if the follower acknowledged
    /// nothing.
    pub(super) lag_p50_us: Option<f64>,
    pub(super) lag_p99_us: Option<f64>,
    pub(super) lag_max_us: Option<f64>,
    /// Highest number of log entries that the follower was behind.
    pub(super) entries_behind_max: Option<f64>,
}

impl FollowerRow {
    /// Returns the follower's name in a table: `prefix` and the node's number. If the row combines different
    /// nodes from repeated runs, returns their rank by lag instead, such as "slowest".
    pub(super) fn name(&self, prefix: &str) -> String {
        self.node.map_or(self.rank.to_owned(), |node| format!("{prefix}{node}"))
    }

    fn of(followers: &[&Follower], rank: &'static str) -> Self {
        let lags = |figure: fn(&Distribution) -> f64| {
            followers.iter().filter_map(move |follower| evidence::value(follower.lag_us.as_ref()?, figure))
        };
        let mut nodes = followers.iter().map(|follower| follower.node);
        Self {
            node: nodes.next().filter(|first| nodes.all(|node| node == *first)),
            rank,
            lag_p50_us: median(lags(|lag| lag.p50).collect()),
            lag_p99_us: median(lags(|lag| lag.p99).collect()),
            lag_max_us: lags(|lag| lag.max).reduce(f64::max),
            entries_behind_max: followers
                .iter()
                .map(|follower| follower.entries_behind_max as f64)
                .reduce(f64::max),
        }
    }
}

/// Returns the followers of a run by falling p99 of their lag. One that acknowledged nothing is the slowest.
fn slowest_first(run: &Run) -> Vec<&Follower> {
    let lag = |follower: &Follower| follower.lag_us.as_ref().map_or(f64::INFINITY, |lag| lag.p99);
    let mut followers: Vec<_> = run.followers.iter().collect();
    followers.sort_by(|one, other| lag(other).total_cmp(&lag(one)));
    followers
}

/// Returns all rows in the order of the plan, but keeps rows together that differ only in their quorum.
pub(super) fn rows(report: &Report) -> Vec<Row<'_>> {
    let mut rows: Vec<Row<'_>> = Vec::new();
    for run in &report.runs {
        // Runs with the same case number can have different settings, because a cluster that was already
        // running may have been changed between two runs.
        match rows.iter_mut().find(|row| row.case_number == run.case_number && *row.case == run.case) {
            Some(row) => row.runs.push(run),
            None => rows.push(Row::of(run)),
        }
    }
    rows.sort_by_key(|row| row.case_number);
    for row in &mut rows {
        if row.runs.iter().any(|run| !run.interrupted) {
            row.runs.retain(|run| !run.interrupted);
        }
    }
    name(&mut rows);
    by_section(rows)
}

/// Divides the rows into sections. The rows of a section differ only in their quorum.
pub(super) fn sections<'r, 'a>(rows: &'r [Row<'a>]) -> impl Iterator<Item = &'r [Row<'a>]> {
    rows.chunk_by(|one, next| one.section == next.section)
}

/// Sets the `section` and a unique `name` of each row.
fn name(rows: &mut [Row<'_>]) {
    let aspects: Vec<_> = rows.iter().map(|row| aspects(row.case)).collect();
    let telling = telling(&aspects);
    let (load, setting): (Vec<_>, Vec<_>) = telling
        .into_iter()
        .partition(|number| aspects.iter().any(|aspects| aspects[*number].kind == AspectKind::Load));
    let of_each = |numbers: &[usize]| -> Vec<_> {
        aspects.iter().map(|aspects| words(aspects, numbers.iter())).collect()
    };
    let (settings, loads) = (of_each(&setting), of_each(&load));
    let all = of_each(&[setting, load].concat());
    for (number, row) in rows.iter_mut().enumerate() {
        let named = |section: &str| match section {
            "" => format!("quorum {}", row.case.quorum),
            section => format!("quorum {}, {section}", row.case.quorum),
        };
        // The load need not be named if all rows with the same settings have the same load.
        let mut alike = settings.iter().zip(&loads).filter(|(other, _)| **other == settings[number]);
        let is_named = alike.any(|(_, load)| *load != loads[number]);
        row.curve = named(&settings[number]);
        row.section = if is_named { all[number].clone() } else { settings[number].clone() };
        row.name = named(&row.section);
    }
    let names: Vec<_> = rows.iter().map(|row| row.name.clone()).collect();
    for row in rows {
        if names.iter().filter(|name| **name == row.name).count() > 1 {
            row.name = format!("{} (case {})", row.name, row.case_number + 1);
        }
    }
}

/// Returns for each case the settings, apart from the quorum, in which it differs from the other cases. The
/// text is empty if there are none.
pub(super) fn settings_of(cases: &[&Case]) -> Vec<String> {
    let aspects: Vec<_> = cases.iter().map(|case| aspects(case)).collect();
    let telling = telling(&aspects);
    aspects.iter().map(|aspects| words(aspects, telling.iter())).collect()
}

/// Returns the positions of the properties (aspects), such as the number of clients, that are needed to tell
/// the cases apart. Goes through the properties in order, and picks each one that separates two cases which
/// the properties picked so far do not. So if two properties always change together, only the first is
/// picked.
fn telling(cases: &[Vec<Aspect>]) -> Vec<usize> {
    let mut telling: Vec<usize> = Vec::new();
    for number in 0..cases.first().map_or(0, Vec::len) {
        let text = |case: &[Aspect], number: usize| case[number].text.clone();
        let mut seen: BTreeMap<Vec<String>, String> = BTreeMap::new();
        let differs = cases.iter().any(|case| {
            let alike: Vec<_> = telling.iter().map(|told| text(case, *told)).collect();
            *seen.entry(alike).or_insert_with(|| text(case, number)) != text(case, number)
        });
        if differs {
            telling.push(number);
        }
    }
    telling
}

/// Describes a case by its properties (`aspects`) at the positions `numbers`. Properties that have their
/// usual value, such as `no faults`, are left out, unless nothing else would remain.
fn words<'n>(aspects: &[Aspect], numbers: impl Iterator<Item = &'n usize>) -> String {
    let (usual, special): (Vec<_>, Vec<_>) =
        numbers.map(|number| &aspects[*number]).partition(|aspect| aspect.is_usual);
    let told = if special.is_empty() { usual } else { special };
    told.iter().map(|aspect| &*aspect.text).collect::<Vec<_>>().join(", ")
}

/// Moves rows with the same `section` next to each other. The sections keep the order of their first rows.
fn by_section(rows: Vec<Row<'_>>) -> Vec<Row<'_>> {
    let mut order: Vec<String> = Vec::new();
    for row in &rows {
        if !order.contains(&row.section) {
            order.push(row.section.clone());
        }
    }
    let mut rows = rows;
    rows.sort_by_key(|row| order.iter().position(|section| *section == row.section));
    rows
}

/// The two kinds of properties in which cases can differ.
#[derive(Clone, Copy, PartialEq, Eq)]
enum AspectKind {
    /// A property of the cluster, or of the kind of load.
    Setting,
    /// The amount of load: rate or number of clients.
    Load,
}

/// A property in which cases can differ, in words, such as the number of clients. The quorum is not among
/// these properties, as it has its own place in the name of a row.
struct Aspect {
    kind: AspectKind,
    text: String,
    is_usual: bool,
}

/// Returns all properties of a case in which it can differ from others. Each property has the same position
/// for every case.
fn aspects(case: &Case) -> Vec<Aspect> {
    let load = &case.load;
    let aspect = |kind, is_usual, text: String| Aspect { kind, text, is_usual };
    let setting = |is_usual, text| aspect(AspectKind::Setting, is_usual, text);
    let listed = |words: Vec<String>, none: &str| {
        setting(words.is_empty(), if words.is_empty() { none.to_owned() } else { words.join("; ") })
    };
    // A row's name shows only the properties in which the cases differ. Actions that end a fault, such as a
    // restart, are a separate property, so that the name leaves them out if all cases have the same.
    let faults = |is_end| -> Vec<String> {
        let faults = case.faults.iter().filter(|fault| fault.action.is_end() == is_end);
        faults.map(Fault::in_words).collect()
    };
    let reads = match (load.reads, load.read_from) {
        (reads, _) if reads <= 0.0 => "no reads".to_owned(),
        (reads, ReadFrom::Leader) => format!("{} % reads from the leader", percent(reads)),
        (reads, ReadFrom::Followers) => format!("{} % reads from followers", percent(reads)),
    };
    let arrivals = match load.arrivals {
        Arrivals::Closed => "closed loop".to_owned(),
        Arrivals::Open { per_second, .. } => format!("{} calls/s", count(Some(per_second))),
    };
    let busy_poll = match case.busy_poll {
        None => "busy poll as the server has it".to_owned(),
        Some(time) => format!("busy poll {}", format_duration(time)),
    };
    let tls = if case.tls { "TLS" } else { "no TLS" };
    let clients = format!("{} × {} in flight", counted(load.clients.into(), "client"), load.in_flight);
    vec![
        setting(false, system(&case.system)),
        setting(false, counted(case.replicas.into(), "replica")),
        setting(false, case.durability.to_string()),
        setting(case.leadership == LeaderSettings::default(), case.leadership.to_string()),
        setting(case.busy_poll.is_none(), busy_poll),
        setting(!case.tls, tls.to_owned()),
        aspect(AspectKind::Load, false, arrivals),
        aspect(AspectKind::Load, false, clients),
        setting(load.reads <= 0.0, reads),
        setting(false, format!("{} values", load.value_bytes)),
        setting(false, format!("{} ({})", counted(load.keys, "key"), load.distribution)),
        listed(case.links.iter().map(ToString::to_string).collect(), "no slow links"),
        listed(faults(false), "no faults"),
        listed(faults(true), "nothing undone"),
        setting(false, format!("measured for {}", format_duration(load.duration))),
    ]
}

/// Returns the name of a system as reports show it.
pub(super) fn system(system: &System) -> String {
    match system {
        System::Quorate => "quorate".to_owned(),
        System::Connected(servers) => format!("the cluster at {}", servers.join(", ")),
        System::Peer(peer) => peer.to_string(),
    }
}

impl<'a> Row<'a> {
    fn of(run: &'a Run) -> Self {
        Self {
            case: &run.case,
            runs: vec![run],
            section: String::new(),
            name: String::new(),
            curve: String::new(),
            case_number: run.case_number,
        }
    }

    /// Returns the median of a value over the runs that have it.
    pub(super) fn median(&self, figure: impl Fn(&Run) -> Option<f64>) -> Option<f64> {
        median(self.runs.iter().filter_map(|run| figure(run)).collect())
    }

    /// Median number of acknowledged writes per second.
    pub(super) fn writes_per_second(&self) -> Option<f64> {
        self.median(|run| Some(run.writes.per_second))
    }

    /// Returns one value of the write latency in microseconds, such as the p99: its median over all runs.
    /// None if there were too few writes for it.
    pub(super) fn latency_us(&self, figure: impl Fn(&Distribution) -> f64) -> Option<f64> {
        self.median(|run| evidence::value(&run.writes.latency_us, &figure))
    }

    /// Returns one value of the reads, such as their rate: its median over all runs. None if there were too
    /// few reads for it.
    pub(super) fn reads(&self, figure: impl Fn(&Calls) -> f64) -> Option<f64> {
        self.median(|run| evidence::value_of_calls(run.reads.as_ref()?, &figure))
    }

    /// The longest latency of a write in any run, in microseconds.
    pub(super) fn latency_max_us(&self) -> Option<f64> {
        self.longest_us(|run| Some(&run.writes))
    }

    /// The longest latency of a read in any run, in microseconds.
    pub(super) fn read_max_us(&self) -> Option<f64> {
        self.longest_us(|run| run.reads.as_ref())
    }

    fn longest_us(&self, calls: fn(&Run) -> Option<&Calls>) -> Option<f64> {
        let longest = |run: &&Run| evidence::value(&calls(run)?.latency_us, |latency| latency.max);
        self.runs.iter().filter_map(longest).reduce(f64::max)
    }

    /// The [spread](Self::spread) that tables show after a ±. None if there are too few runs for it.
    pub(super) fn shown_spread(&self) -> Option<f64> {
        self.spread().filter(|_| self.runs.len() >= SPREAD_RUNS_MIN)
    }

    /// Largest difference between the throughput of a run and the median, as a fraction of the median. None
    /// for a single run.
    pub(super) fn spread(&self) -> Option<f64> {
        let median = self.writes_per_second().filter(|median| self.runs.len() > 1 && *median > 0.0)?;
        let distances = self.runs.iter().map(|run| (run.writes.per_second - median).abs() / median);
        distances.reduce(f64::max)
    }

    /// Returns the run with the median throughput. Charts show this run.
    pub(super) fn typical(&self) -> &'a Run {
        let mut by_rate = self.runs.clone();
        by_rate.sort_by(|one, other| one.writes.per_second.total_cmp(&other.writes.per_second));
        by_rate[(by_rate.len() - 1) / 2]
    }

    /// Median latency of writes, as a multiple of the lowest latency that is possible on this machine (the
    /// floor).
    pub(super) fn times_floor(&self) -> Option<f64> {
        self.median(|run| run.floor.as_ref()?.multiple(run.writes.latency_us.p50 as u64))
    }

    /// Returns the results of the followers, from the fastest to the slowest. Repeated runs are combined by
    /// the followers' order of lag, not by node number, as a follower of one run may lead in the next.
    pub(super) fn followers(&self) -> Vec<FollowerRow> {
        let runs: Vec<_> = self.runs.iter().map(|run| slowest_first(run)).collect();
        let ranks = runs.iter().map(Vec::len).max().unwrap_or(0);
        let of_rank = |rank: usize| {
            let followers: Vec<_> = runs.iter().filter_map(|run| run.get(rank).copied()).collect();
            let name = match rank {
                0 => "slowest",
                _ if rank + 1 == ranks => "fastest",
                _ => "next",
            };
            FollowerRow::of(&followers, name)
        };
        (0..ranks).rev().map(of_rank).collect()
    }

    /// Whether the load was a closed loop: clients waited for answers instead of calling at a given rate.
    pub(super) fn is_closed(&self) -> bool {
        self.case.load.arrivals == Arrivals::Closed
    }

    /// Returns the result of the search for lost writes: the number of checked keys, or what is wrong.
    pub(super) fn verified(&self) -> String {
        let found: Vec<_> = self.runs.iter().filter_map(|run| run.verified.as_ref()).collect();
        let lost: u64 = found.iter().map(|verified| verified.lost).sum();
        if lost > 0 {
            return format!("{} LOST", show_count(lost));
        }
        if found.iter().any(|verified| !verified.is_clean()) {
            return "DIFFER".to_owned();
        }
        match found.first() {
            Some(_) if found.len() < self.runs.len() => "in part".to_owned(),
            Some(verified) => show_count(verified.keys),
            None if self.runs[0].is_quorate() => "no".to_owned(),
            None => NOT_MEASURED.to_owned(),
        }
    }
}

/// The median. For an even count this is the mean of the two middle numbers. None if there are no numbers.
pub(super) fn median(mut numbers: Vec<f64>) -> Option<f64> {
    numbers.sort_by(f64::total_cmp);
    let middle = numbers.len() / 2;
    match numbers.len() {
        0 => None,
        odd if odd % 2 == 1 => Some(numbers[middle]),
        _ => Some((numbers[middle - 1] + numbers[middle]) / 2.0),
    }
}

/// Removes the error that sums of decimals have in their last digits, as in 1.2665000000000002.
pub(super) fn rounded(number: f64) -> f64 {
    (number * 1e6).round() / 1e6
}

/// Formats microseconds, or returns [`NOT_MEASURED`].
pub(super) fn us(micros: Option<f64>) -> String {
    micros.map_or(NOT_MEASURED.to_owned(), |micros| show_us(micros.round() as u64))
}

/// Formats a time without acknowledged writes. Times under [`GAP_MIN`] are not measured, and are 0 in a report.
pub(super) fn without_writes(seconds: f64) -> String {
    match seconds > 0.0 {
        true => us(Some(seconds * 1e6)),
        false => format!("under {}", show_us(GAP_MIN.as_micros() as u64)),
    }
}

/// Formats a count or a rate. Numbers below 10 have one decimal unless they are whole.
pub(super) fn count(number: Option<f64>) -> String {
    match number {
        None => NOT_MEASURED.to_owned(),
        Some(number) if number < 10.0 && number.fract() != 0.0 => format!("{number:.1}"),
        Some(number) => show_count(number.round() as u64),
    }
}

/// Converts a fraction to percent. Values of 10 % or more are shown without decimals.
pub(super) fn percent(part: f64) -> Percent {
    Percent(part * 100.0)
}

/// A percentage, shown without the percent sign.
pub(super) struct Percent(f64);

impl fmt::Display for Percent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let decimals = usize::from(self.0.abs() < 10.0 && (self.0 - self.0.round()).abs() >= 0.05);
        write!(f, "{:.decimals$}", self.0)
    }
}

/// Formats the throughput of a row. If there are enough runs, the text also says how far they differ.
pub(super) fn rate(row: &Row<'_>) -> String {
    let rate = count(row.writes_per_second());
    match row.shown_spread() {
        Some(spread) => format!("{rate} ±{} %", percent(spread)),
        None => rate,
    }
}

#[cfg(test)]
mod tests {
    use super::super::sample::{report, run, run_with_a_kill, whole};
    use super::*;
    use crate::plan::NodeLink;

    fn names(report: &Report) -> Vec<String> {
        rows(report).into_iter().map(|row| row.name).collect()
    }

    #[test]
    fn rows_are_named_after_what_tells_them_apart() {
        let mut report = whole();
        assert_eq!(names(&report), ["quorum 1", "quorum 2", "quorum 3"]);
        report.runs[1].case.links.push(NodeLink { node: 2, link: "5ms".parse().unwrap() });
        assert_eq!(
            names(&report),
            ["quorum 1, no slow links", "quorum 3, no slow links", "quorum 2, link 2 = 5ms"],
            "rows of one section stand together"
        );
        report.runs[1].case.system = System::Peer(crate::peers::PeerKind::Redis);
        assert_eq!(
            names(&report),
            ["quorum 1, quorate", "quorum 3, quorate", "quorum 2, redis"],
            "what goes with the system needs no word"
        );
        report.runs[1] = report.runs[0].clone();
        report.runs[1].case_number = 1;
        assert_eq!(names(&report), ["quorum 1 (case 1)", "quorum 1 (case 2)", "quorum 3"]);
    }

    #[test]
    fn repeats_are_one_row_of_medians() {
        let mut report = report();
        report.runs = [30_000.0, 50_000.0, 40_000.0]
            .map(|rate| {
                let mut run = run(2);
                run.writes.per_second = rate;
                run
            })
            .into();
        let rows = rows(&report);
        assert_eq!(rows.len(), 1);
        assert_eq!((rows[0].writes_per_second(), rows[0].spread()), (Some(40_000.0), Some(0.25)));
        assert_eq!(rate(&rows[0]), "40,000 ±25 %");
        assert_eq!(rows[0].typical().writes.per_second, 40_000.0);
    }

    #[test]
    fn the_load_is_named_only_where_it_differs_and_a_fault_without_its_end() {
        let names = |restart: &str| {
            let mut report = report();
            let (mut highest, killed, mut other) = (run(2), run_with_a_kill(2, 0.5), run_with_a_kill(2, 0.5));
            highest.case.load.in_flight = 64;
            other.case.faults[1] = restart.parse().unwrap();
            report.runs = vec![run(2), highest, killed, other];
            report.runs.iter_mut().zip(0..).for_each(|(run, number)| run.case_number = number);
            rows(&report).into_iter().map(|row| row.section).collect::<Vec<_>>()
        };
        let loads = ["64 clients × 1 in flight", "64 clients × 64 in flight"];
        let killed = "leader killed after 2.5 s";
        assert_eq!(names("5s restart leader"), [loads[0], loads[1], killed, killed]);
        let ends = [5, 6].map(|end| format!("{killed}, leader restarted after {end} s"));
        assert_eq!(names("6s restart leader")[2..], ends);
    }

    #[test]
    fn a_run_that_was_cut_short_counts_only_if_there_is_no_other() {
        let mut report = report();
        report.runs = vec![run(2), run(2)];
        (report.runs[1].interrupted, report.runs[1].writes.per_second) = (true, 1.0);
        assert_eq!(rows(&report)[0].runs.len(), 1);
        assert_eq!(rows(&report)[0].writes_per_second(), Some(39_000.0));
        report.runs.remove(0);
        assert_eq!(rows(&report)[0].writes_per_second(), Some(1.0));
    }

    #[test]
    fn what_is_missing_is_a_dash() {
        let mut report = report();
        report.runs = vec![run(2)];
        report.runs[0].writes.latency_us = Distribution::default();
        let rows = rows(&report);
        assert_eq!(us(rows[0].latency_us(|latency| latency.p50)), NOT_MEASURED);
        assert_eq!((median(vec![]), median(vec![4.0, 1.0, 2.0, 3.0])), (None, Some(2.5)));
        assert_eq!([0.0, 1.25, 12.3].map(|n| count(Some(n))), ["0", "1.2", "12"]);
        assert_eq!([0.0, 0.66].map(without_writes), ["under 10.0 ms", "660 ms"]);
    }

    #[test]
    fn followers_are_combined_by_rank_and_named_only_if_a_rank_has_one_node() {
        let of_lags = |lags: [(u8, f64); 2]| {
            let mut run = run(2);
            for (follower, (node, p99)) in run.followers.iter_mut().zip(lags) {
                (follower.node, follower.lag_us.as_mut().unwrap().p99) = (node, p99);
            }
            run
        };
        let followers = |runs: &[[(u8, f64); 2]]| -> Vec<String> {
            let report = Report { runs: runs.iter().copied().map(of_lags).collect(), ..report() };
            let followers = rows(&report)[0].followers();
            followers.iter().map(|row| format!("{} {}", row.name("node "), us(row.lag_p99_us))).collect()
        };
        let runs = [[(2, 900.0), (3, 100.0)], [(1, 200.0), (3, 700.0)], [(1, 300.0), (2, 800.0)]];
        assert_eq!(followers(&runs), ["fastest 200 µs", "slowest 800 µs"]);
        assert_eq!(followers(&[runs[0], runs[2]]), ["fastest 200 µs", "node 2 850 µs"]);
    }

    #[test]
    fn a_maximum_is_the_greatest_of_all_repeats() {
        let mut report = report();
        report.runs = vec![run(2); 3];
        let worst = &mut report.runs[0];
        worst.writes.latency_us.max = 9e6;
        worst.reads = Some(worst.writes.clone());
        for follower in &mut worst.followers {
            (follower.entries_behind_max, follower.lag_us.as_mut().unwrap().max) = (4_711, 8e6);
        }
        let row = &rows(&report)[0];
        assert_eq!([row.latency_max_us(), row.read_max_us()], [Some(9e6); 2]);
        let follower = &row.followers()[0];
        assert_eq!((follower.lag_max_us, follower.entries_behind_max), (Some(8e6), Some(4_711.0)));
    }

    #[test]
    fn the_rate_of_two_runs_has_no_spread() {
        let mut report = report();
        report.runs = vec![run(2); 2];
        report.runs[0].writes.per_second = 41_000.0;
        assert_eq!(rate(&rows(&report)[0]), "40,000");
    }
}
