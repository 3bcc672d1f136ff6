//! The figures that a comparison covers, such as writes per second, and whether higher or lower is better.

use serde::Serialize;

use crate::report::{Distribution, Follower, Node, Run};
use crate::units::{show_bytes, show_count, show_us};

/// A figure: a value that is measured in each run, such as writes per second.
#[derive(Debug)]
pub struct Figure {
    /// Name of the figure in JSON and on the command line. The name ends with the unit.
    pub key: &'static str,
    /// Name of the figure in a table.
    pub name: &'static str,
    /// The unit.
    pub unit: Unit,
    /// Whether a higher or a lower value is better.
    pub better: Better,
    /// Reads the figure's value from a run. Returns None if the run did not measure it.
    pub of: fn(&Run) -> Option<f64>,
}

/// The unit of a figure.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Unit {
    /// Calls per second.
    PerSecond,
    /// Microseconds.
    Microseconds,
    /// Seconds.
    Seconds,
    /// Bytes.
    Bytes,
}

/// Whether a higher or a lower value is better.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Better {
    /// A higher value is better.
    Higher,
    /// A lower value is better.
    Lower,
}

/// All figures, in the order in which they are shown.
///
/// A run has several nodes, but only one value of each figure. Processor time and disk use are those of the
/// leader. Memory is that of the node that used most. Lag is that of the slowest follower. If any follower
/// acknowledged nothing, the run has no lag value, as leaving that follower out would make the run look too
/// good.
pub const FIGURES: [Figure; 19] = [
    Figure::rate("writes_per_s", "writes/s", |run| Some(run.writes.per_second)),
    Figure::time("write_p50_us", "write p50", |run| of_writes(run, |latency| latency.p50)),
    Figure::time("write_p90_us", "write p90", |run| of_writes(run, |latency| latency.p90)),
    Figure::time("write_p99_us", "write p99", |run| of_writes(run, |latency| latency.p99)),
    Figure::time("write_p99_9_us", "write p99.9", |run| of_writes(run, |latency| latency.p99_9)),
    Figure::time("write_max_us", "write max", |run| of_writes(run, |latency| latency.max)),
    Figure::rate("reads_per_s", "reads/s", |run| Some(run.reads.as_ref()?.per_second)),
    Figure::time("read_p50_us", "read p50", |run| of_reads(run, |latency| latency.p50)),
    Figure::time("read_p90_us", "read p90", |run| of_reads(run, |latency| latency.p90)),
    Figure::time("read_p99_us", "read p99", |run| of_reads(run, |latency| latency.p99)),
    Figure::time("read_p99_9_us", "read p99.9", |run| of_reads(run, |latency| latency.p99_9)),
    Figure::time("read_max_us", "read max", |run| of_reads(run, |latency| latency.max)),
    Figure::time("lag_p50_us", "lag p50", |run| worst(run, |node| some(node.lag_us.as_ref(), |lag| lag.p50))),
    Figure::time("lag_p99_us", "lag p99", |run| worst(run, |node| some(node.lag_us.as_ref(), |lag| lag.p99))),
    Figure::time("visible_p99_us", "seen on followers p99", |run| {
        worst(run, |node| some(node.visible_us.as_ref(), |times| times.p99))
    }),
    Figure {
        key: "catch_up_s",
        name: "catch-up",
        unit: Unit::Seconds,
        better: Better::Lower,
        of: |run| greatest(run.catch_ups.iter().map(|catch_up| catch_up.drained_s)),
    },
    Figure::time("leader_cpu_us_per_write", "CPU time per write", |run| leader(run)?.cpu_us_per_write),
    Figure::size("leader_disk_bytes_per_write", "disk bytes per write", |run| {
        leader(run)?.disk_bytes_per_write
    }),
    Figure::size("memory_peak_bytes", "memory peak", |run| {
        greatest(run.nodes.iter().map(|node| Some(node.usage.as_ref()?.rss_peak_bytes as f64)))
    }),
];

impl Figure {
    const fn rate(key: &'static str, name: &'static str, of: fn(&Run) -> Option<f64>) -> Self {
        Self { key, name, unit: Unit::PerSecond, better: Better::Higher, of }
    }

    const fn time(key: &'static str, name: &'static str, of: fn(&Run) -> Option<f64>) -> Self {
        Self { key, name, unit: Unit::Microseconds, better: Better::Lower, of }
    }

    const fn size(key: &'static str, name: &'static str, of: fn(&Run) -> Option<f64>) -> Self {
        Self { key, name, unit: Unit::Bytes, better: Better::Lower, of }
    }

    /// Returns the figure's value in each run. Runs that did not measure the figure are left out.
    pub fn of_runs(&self, runs: &[&Run]) -> Vec<f64> {
        runs.iter().filter_map(|run| (self.of)(run)).collect()
    }

    /// Formats a value with its unit. The text has enough digits to show a change of 1 %.
    pub fn show(&self, number: f64) -> String {
        match self.unit {
            Unit::PerSecond if number < 100.0 => tenths(number),
            Unit::PerSecond => show_count(number.round() as u64),
            Unit::Microseconds if number < 100.0 => format!("{number:.1} µs"),
            Unit::Microseconds => show_us(number.round() as u64),
            Unit::Seconds => show_us((number * 1e6).round() as u64),
            Unit::Bytes if number < 100.0 => format!("{} B", tenths(number)),
            Unit::Bytes if number < 10_240.0 => format!("{} B", show_count(number.round() as u64)),
            Unit::Bytes => show_bytes(number.round() as u64),
        }
    }
}

/// Formats a number with at most one decimal place.
fn tenths(number: f64) -> String {
    ((number * 10.0).round() / 10.0).to_string()
}

/// Finds a figure by its key from the command line, such as `writes_per_s`. The error is a message for the
/// user.
pub fn parse(key: &str) -> Result<&'static Figure, String> {
    FIGURES.iter().find(|figure| figure.key == key).ok_or_else(|| {
        let keys: Vec<_> = FIGURES.iter().map(|figure| figure.key).collect();
        format!("{key:?} is not measured: choose from {}", keys.join(", "))
    })
}

/// Two figures are equal if their keys are.
impl PartialEq for Figure {
    fn eq(&self, other: &Self) -> bool {
        self.key == other.key
    }
}

fn of_writes(run: &Run, number: fn(&Distribution) -> f64) -> Option<f64> {
    some(Some(&run.writes.latency_us), number)
}

fn of_reads(run: &Run, number: fn(&Distribution) -> f64) -> Option<f64> {
    some(run.reads.as_ref().map(|reads| &reads.latency_us), number)
}

/// Reads a value, such as the median, from a distribution. Returns None if the distribution is empty, because
/// its fields are then 0 without having been measured.
fn some(distribution: Option<&Distribution>, number: fn(&Distribution) -> f64) -> Option<f64> {
    distribution.filter(|distribution| distribution.count > 0).map(number)
}

fn worst(run: &Run, number: fn(&Follower) -> Option<f64>) -> Option<f64> {
    greatest(run.followers.iter().map(number))
}

fn leader(run: &Run) -> Option<&Node> {
    run.nodes.iter().find(|node| node.leader)
}

/// Returns the highest number. Returns None if any number is missing or if there are no numbers.
fn greatest(numbers: impl Iterator<Item = Option<f64>>) -> Option<f64> {
    let numbers: Option<Vec<f64>> = numbers.collect();
    numbers?.into_iter().max_by(f64::total_cmp)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::CatchUp;
    use crate::report::sample::run;

    fn number(key: &str, run: &Run) -> Option<f64> {
        (parse(key).unwrap().of)(run)
    }

    #[test]
    fn every_figure_is_found_by_its_key_alone() {
        for figure in &FIGURES {
            assert_eq!(parse(figure.key).unwrap().name, figure.name);
        }
        assert!(parse("speed").unwrap_err().contains("choose from writes_per_s, write_p50_us"));
    }

    #[test]
    fn what_was_not_measured_is_no_number() {
        let mut run = run(2);
        assert_eq!((number("reads_per_s", &run), number("read_p50_us", &run)), (None, None));
        run.writes.latency_us = Distribution::default();
        assert_eq!(number("write_p99_us", &run), None);
        run.nodes.clear();
        assert_eq!(
            (number("leader_cpu_us_per_write", &run), number("memory_peak_bytes", &run)),
            (None, None)
        );
    }

    #[test]
    fn lag_is_that_of_the_worst_follower_and_unknown_if_one_acknowledged_nothing() {
        let mut run = run(2);
        run.followers[1].lag_us.as_mut().unwrap().p99 = 1e6;
        assert_eq!(number("lag_p99_us", &run), Some(1e6));
        run.followers[0].lag_us = None;
        assert_eq!(number("lag_p99_us", &run), None);
        run.followers.clear();
        assert_eq!(number("lag_p99_us", &run), None);
    }

    #[test]
    fn a_follower_that_never_caught_up_is_no_quick_one() {
        let mut run = run(2);
        assert_eq!(number("catch_up_s", &run), None);
        let catch_up = |drained_s| CatchUp { node: 3, t_s: 5.0, entries: 1, bytes: 160, drained_s };
        run.catch_ups = vec![catch_up(Some(0.4)), catch_up(Some(0.9))];
        assert_eq!(number("catch_up_s", &run), Some(0.9));
        run.catch_ups[0].drained_s = None;
        assert_eq!(number("catch_up_s", &run), None);
    }

    #[test]
    fn numbers_are_shown_in_their_unit() {
        let shown = |key, number| parse(key).unwrap().show(number);
        assert_eq!(shown("writes_per_s", 39_000.4), "39,000");
        assert_eq!(shown("leader_cpu_us_per_write", 12.5), "12.5 µs");
        assert_eq!(shown("write_p50_us", 1_234.0), "1.23 ms");
        assert_eq!(shown("catch_up_s", 0.4), "400 ms");
        assert_eq!(shown("memory_peak_bytes", 131_072.0), "128 KiB");
        assert_eq!(shown("leader_disk_bytes_per_write", 1_060.0), "1,060 B");
        assert_eq!([0.0, 9.64, 10.0].map(|number| shown("writes_per_s", number)), ["0", "9.6", "10"]);
    }
}
