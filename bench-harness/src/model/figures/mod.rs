//! The figures of a run, such as writes per second. Tables, charts, `compare`, `--fail-if` and `--slo` all take
//! them from here. The manual calls them metrics.
//!
//! A run has several nodes, but only one value of each figure. Processor time and disk use are those of the
//! leader. Memory is that of the node that used most. Lag is that of the slowest follower. If any follower
//! has no lag, the run has none, as leaving that follower out would make the run look too good.

#![allow(missing_docs, reason = "the definition of a figure says what it is")]

mod limit;
mod names;
mod tails;

use serde::Serialize;

pub use limit::Limit;
pub use tails::Tails;

use super::report::Percentile::{self, Max, P50, P90, P99, P99_9};
use super::report::{Distribution, Node, Run};
use super::shown::Shown;
use super::statistics::median;
use super::units::{NOT_MEASURED, show_count, shown_bytes, shown_share, shown_us, shown_without_writes};

pub const WRITES_PER_S: Figure =
    Figure::new("writes_per_s", "writes/s", Unit::PerSecond, |run| Some(run.writes.per_second));
pub const WRITE_P50: Figure = Figure::time(Series::Writes, P50);
pub const WRITE_P90: Figure = Figure::time(Series::Writes, P90);
pub const WRITE_P99: Figure = Figure::time(Series::Writes, P99);
pub const WRITE_P99_9: Figure = Figure::time(Series::Writes, P99_9);
pub const WRITE_MAX: Figure = Figure::time(Series::Writes, Max);
pub const READS_PER_S: Figure =
    Figure::new("reads_per_s", "reads/s", Unit::PerSecond, |run| Some(run.reads.as_ref()?.per_second));
pub const READ_P50: Figure = Figure::time(Series::Reads, P50);
pub const READ_P99: Figure = Figure::time(Series::Reads, P99);
pub const READ_P99_9: Figure = Figure::time(Series::Reads, P99_9);
pub const READ_MAX: Figure = Figure::time(Series::Reads, Max);
pub const STALE_SHARE: Figure = Figure::new("stale", "stale reads", Unit::Share, |run| {
    let reads = run.reads.as_ref().filter(|reads| reads.acknowledged > 0)?;
    Some(run.reads_stale? as f64 / reads.acknowledged as f64)
});
pub const VISIBLE_P50: Figure = Figure::time(Series::Visible, P50);
pub const LAG_P50: Figure = Figure::time(Series::Lag, P50);
pub const LAG_P99: Figure = Figure::time(Series::Lag, P99);
pub const LAG_MAX: Figure = Figure::time(Series::Lag, Max);
pub const CATCH_UP: Figure = Figure::new("catch_up_s", "catch-up", Unit::Seconds, |run| {
    greatest(run.catch_ups.iter().map(|catch_up| catch_up.drained_s))
});
pub const STOPPED: Figure = Figure::new("stopped_s", "downtime", Unit::Seconds, |run| {
    if run.ends_stopped() { Some(ENDLESS) } else { run.stop_max_s() }
});
pub const FAILOVER: Figure = Figure::new("failover_s", "failover", Unit::Seconds, |run| {
    let failures = run.effects.iter().filter(|effect| effect.hit_leader || effect.failover_s.is_some());
    greatest(
        failures.map(|effect| effect.failover_s.or(effect.without_writes_s.is_none().then_some(ENDLESS))),
    )
});
pub const OFFERED: Figure =
    Figure::new("fault_offered_per_second", "offered/s in fault", Unit::PerSecond, |run| {
        run.worst_fault()?.offered_per_second
    });
pub const GOODPUT: Figure =
    Figure::new("fault_goodput_per_second", "goodput/s in fault", Unit::PerSecond, |run| {
        run.worst_fault()?.goodput_per_second
    });
pub const RECOVERY: Figure =
    Figure::new("recovery_s", "calls failed until", Unit::Seconds, Run::recovery_max_s);
pub const RECOVERED: Figure = Figure::new("recovered_s", "recovered within", Unit::Seconds, Run::recovered_s);
pub const REFUSED: Figure =
    Figure::failures("refused", "refused", |run| run.all_calls().map(|calls| calls.refused).sum());
pub const UNKNOWN: Figure =
    Figure::failures("unknown", "outcome unknown", |run| run.all_calls().map(|calls| calls.unknown).sum());
pub const UNSENT: Figure = Figure::failures("unsent", "not sent", Run::unsent);
pub const FAILED: Figure = Figure::failures("failed", "failed", Run::failed);
pub const FAILED_SHARE: Figure = FAILED.as_share();
/// A key that has lost writes against the promise of its quorum counts once, so the figure is then a lower bound.
pub const LOST_WRITES: Figure = Figure::new("lost_writes", "lost writes", Unit::FailedCalls, |run| {
    Some((run.verified.as_ref()?.lost + run.disk_loss().map_or(0, |loss| loss.lost_writes)) as f64)
});
pub const DISK_BYTES: Figure =
    Figure::new("leader_disk_bytes_per_write", "disk bytes per write", Unit::Bytes, |run| {
        working_leader(run)?.disk_bytes_per_write
    });
pub const SYNCS: Figure = Figure::new("leader_syncs_per_write", "syncs per write", Unit::Ratio, |run| {
    run.leader()?.syncs_per_write
});
const CPU_TIME: Figure =
    Figure::new("leader_cpu_us_per_write", "CPU time per write", Unit::Microseconds, |run| {
        working_leader(run)?.cpu_us_per_write
    });
pub const MEMORY_PEAK: Figure = Figure::new("memory_peak_bytes", "memory peak", Unit::Bytes, |run| {
    greatest(run.nodes.iter().map(|node| Some(node.usage.as_ref()?.rss_peak_bytes as f64)))
});
pub const MEMORY_PER_KEY: Figure =
    Figure::new("memory_per_key_bytes", "memory per key", Unit::Bytes, |run| {
        let added = run.restart?.rss_filled_bytes.saturating_sub(run.restart?.rss_empty_bytes);
        Some(added as f64 / run.case.load.keys as f64)
    });
pub const RESTART: Figure =
    Figure::new("restart_us", "restart", Unit::Microseconds, |run| Some(run.restart?.restart_us as f64));

/// The figures that `compare` judges by default, in the order in which they are shown.
pub const COMPARED: [Figure; 22] = [
    WRITES_PER_S,
    WRITE_P50,
    WRITE_P90,
    WRITE_P99,
    WRITE_P99_9,
    WRITE_MAX,
    READS_PER_S,
    READ_P50,
    Figure::time(Series::Reads, P90),
    READ_P99,
    READ_P99_9,
    READ_MAX,
    STALE_SHARE,
    FAILED_SHARE,
    LAG_P50,
    LAG_P99,
    Figure::time(Series::Visible, P99),
    CATCH_UP,
    CPU_TIME,
    DISK_BYTES,
    SYNCS,
    MEMORY_PEAK,
];

/// A wait that did not end. It exceeds every limit.
const ENDLESS: f64 = f64::INFINITY;

/// A host that steals more than this share of the time can delay all calls beyond the 99th percentile.
const STEAL_SHARE_MAX: f64 = 0.01;

/// A value that is measured in each run.
#[derive(Clone, Copy, Debug)]
pub struct Figure {
    /// The beginnings of [`key`](Self::key) and [`name`](Self::name), without a percentile or the word "share".
    stems: (&'static str, &'static str),
    pub unit: Unit,
    source: Source,
}

#[derive(Clone, Copy, Debug)]
enum Source {
    Value(fn(&Run) -> Option<f64>),
    Failures(fn(&Run) -> u64),
    /// The highest value that any distribution of the series has at the percentile.
    Percentile(Series, Percentile),
}

/// Times of which a run has distributions.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Series {
    Writes,
    Reads,
    Lag,
    /// The time until a follower returns an acknowledged write.
    Visible,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Unit {
    PerSecond,
    Microseconds,
    Seconds,
    Bytes,
    Ratio,
    FailedCalls,
    /// A part of all due calls, or of all reads, from 0 to 1.
    Share,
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

impl Figure {
    const fn new(key: &'static str, name: &'static str, unit: Unit, of: fn(&Run) -> Option<f64>) -> Self {
        Self { stems: (key, name), unit, source: Source::Value(of) }
    }

    const fn failures(key: &'static str, name: &'static str, of: fn(&Run) -> u64) -> Self {
        Self { stems: (key, name), unit: Unit::FailedCalls, source: Source::Failures(of) }
    }

    /// For a number of failed calls, their share of all due calls.
    const fn as_share(self) -> Self {
        Self { unit: Unit::Share, ..self }
    }

    pub const fn time(series: Series, percentile: Percentile) -> Self {
        let stems = match series {
            Series::Writes => ("write", "write"),
            Series::Reads => ("read", "read"),
            Series::Lag => ("lag", "lag"),
            Series::Visible => ("visible", "seen on followers"),
        };
        Self { stems, unit: Unit::Microseconds, source: Source::Percentile(series, percentile) }
    }

    pub fn counts_failures(&self) -> bool {
        matches!(self.source, Source::Failures(_))
    }

    /// The percentile, if the figure is the latency of writes.
    pub fn write_percentile(&self) -> Option<Percentile> {
        self.percentile().filter(|at| *self == Self::time(Series::Writes, *at))
    }

    pub fn better(&self) -> Better {
        if self.unit == Unit::PerSecond { Better::Higher } else { Better::Lower }
    }

    /// The percentile, if the figure is one.
    pub fn percentile(&self) -> Option<Percentile> {
        let Source::Percentile(_, percentile) = self.source else { return None };
        Some(percentile)
    }

    /// The times of which the figure is a percentile.
    pub fn series(&self) -> Option<Series> {
        let Source::Percentile(series, _) = self.source else { return None };
        Some(series)
    }

    /// Whether the figure is a percentile beyond the median.
    pub fn is_tail(&self) -> bool {
        self.percentile().is_some_and(Percentile::is_tail)
    }

    /// The value in a run. None if it was not measured, or if it is a percentile of fewer than `values`.
    pub fn of_at_least(&self, values: u64, run: &Run) -> Option<f64> {
        match self.source {
            Source::Value(of) => of(run),
            Source::Failures(_) if self.unit == Unit::Share => self.share_of(&[run]),
            Source::Failures(of) => Some(of(run) as f64),
            Source::Percentile(series, percentile) => {
                greatest(series.distributions(run).into_iter().map(|times| {
                    Some(times.filter(|distribution| distribution.count >= values)?.at(percentile))
                }))
            }
        }
    }

    /// The part of the due calls of all runs that these failures are. None if the figure counts no failures.
    pub fn share_of(&self, runs: &[&Run]) -> Option<f64> {
        let Source::Failures(of) = self.source else { return None };
        let counted: u64 = runs.iter().map(|run| of(run)).sum();
        let failed: u64 = runs.iter().map(|run| run.failed()).sum();
        let succeeded: u64 =
            runs.iter().flat_map(|run| run.all_calls()).map(|calls| calls.acknowledged).sum();
        Some(counted as f64 / (succeeded + failed).max(1) as f64)
    }

    /// The value in a run. None if it was not measured, or if it is a percentile that depends on chance.
    pub fn known(&self, run: &Run) -> Option<f64> {
        let needed = self.percentile().map_or(1, Percentile::values_needed);
        // Chance hardly takes half of the planned values, but refused calls or a late election can.
        self.of_at_least(if self.has_planned_calls(run) { needed.div_ceil(2) } else { needed }, run)
    }

    /// Whether the figure is a tail, and in most runs the host of this virtual machine stole enough time to explain it.
    pub fn may_be_steal(&self, runs: &[&Run]) -> bool {
        let tails = runs.iter().filter_map(|run| run.machine.zip(self.of_at_least(1, run)));
        let explained = tails.filter(|(machine, tail_us)| {
            machine.steal_share > STEAL_SHARE_MAX && machine.steal_share * machine.core_s * 1e6 >= *tail_us
        });
        matches!(self.percentile(), Some(P99 | P99_9 | Max)) && 2 * explained.count() > runs.len()
    }

    /// The value in each run that has measured it.
    pub fn of_runs(&self, runs: &[&Run]) -> Vec<f64> {
        runs.iter().filter_map(|run| self.of_at_least(1, run)).collect()
    }

    /// The value of a case, from those of its repeats: their median, unless that would hide one bad run.
    pub fn of_repeats(&self, values: &[f64]) -> Option<f64> {
        match self.unit {
            _ if *self == LOST_WRITES => values.iter().copied().reduce(f64::max),
            Unit::FailedCalls if !values.is_empty() => Some(values.iter().sum()),
            Unit::Share if !values.is_empty() => Some(values.iter().sum::<f64>() / values.len() as f64),
            _ if values.contains(&ENDLESS) => Some(ENDLESS),
            _ => median(values),
        }
    }

    /// Formats a value with its unit. The text has enough digits to show a change of 1 %.
    pub fn show(&self, number: impl Into<Option<f64>>) -> String {
        number.into().map_or(NOT_MEASURED.to_owned(), |number| self.shown(number).to_string())
    }

    pub(crate) fn shown(&self, number: f64) -> Shown {
        match self.unit {
            Unit::Seconds if number == ENDLESS && *self == STOPPED => {
                Shown::text("no writes until the run ended", "")
            }
            _ if number == ENDLESS => Shown::text("never", ""),
            Unit::Share => shown_share(number),
            Unit::Ratio => Shown::rounded(number, if number < 0.01 { 4 } else { 3 }, ""),
            Unit::PerSecond if number < 100.0 => tenths(number).into(),
            Unit::PerSecond | Unit::FailedCalls => show_count(number.round() as u64).into(),
            Unit::Microseconds if number < 100.0 => Shown::rounded(number, 1, "µs"),
            Unit::Microseconds => shown_us(number),
            Unit::Seconds => shown_without_writes(number),
            Unit::Bytes if number < 100.0 => Shown::text(tenths(number), "B"),
            Unit::Bytes if number < 10_240.0 => Shown::text(show_count(number.round() as u64), "B"),
            Unit::Bytes => shown_bytes(number.round() as u64),
        }
    }
}

/// The leader, if its work was measured. Before release 0.1.6, that of PostgreSQL was only the idle parent process.
fn working_leader(run: &Run) -> Option<&Node> {
    run.leader().filter(|leader| run.is_quorate() || leader.cpu_us_per_write != Some(0.0))
}

/// Formats a number with at most one decimal place.
fn tenths(number: f64) -> String {
    ((number * 10.0).round() / 10.0).to_string()
}

/// Two figures are equal if their keys are.
impl PartialEq for Figure {
    fn eq(&self, other: &Self) -> bool {
        (self.stems, self.unit, self.percentile()) == (other.stems, other.unit, other.percentile())
    }
}

impl Series {
    fn distributions(self, run: &Run) -> Vec<Option<&Distribution>> {
        let followers = run.followers.iter();
        match self {
            Self::Writes => vec![Some(&run.writes.latency_us)],
            Self::Reads => vec![run.reads.as_ref().map(|reads| &reads.latency_us)],
            Self::Lag => followers.map(|follower| follower.lag_us.as_ref()).collect(),
            // If more than 1 % of the probes have failed, the others say nothing about the 99th percentile.
            Self::Visible => followers
                .map(|follower| {
                    follower.visible_us.as_ref().filter(|seen| follower.probes_failed <= seen.count / 100)
                })
                .collect(),
        }
    }
}

/// Returns the highest number. Returns None if any number is missing or if there are no numbers.
fn greatest(numbers: impl Iterator<Item = Option<f64>>) -> Option<f64> {
    let numbers: Option<Vec<f64>> = numbers.collect();
    numbers?.into_iter().max_by(f64::total_cmp)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::report::CatchUp;
    use crate::model::report::sample::run;

    fn number(key: &str, run: &Run) -> Option<f64> {
        str::parse::<Figure>(key).unwrap().of_at_least(1, run)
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
        let shown = |key, number| str::parse::<Figure>(key).unwrap().show(number);
        assert_eq!(shown("writes_per_s", 39_000.4), "39,000");
        assert_eq!(shown("leader_cpu_us_per_write", 12.5), "12.5 µs");
        assert_eq!(shown("write_p50_us", 1_234.0), "1.23 ms");
        assert_eq!(shown("catch_up_s", 0.4), "400 ms");
        assert_eq!(shown("memory_peak_bytes", 131_072.0), "128 KiB");
        assert_eq!(shown("leader_disk_bytes_per_write", 1_060.0), "1,060 B");
        assert_eq!([0.0, 9.64, 10.0].map(|number| shown("writes_per_s", number)), ["0", "9.6", "10"]);
    }
}
