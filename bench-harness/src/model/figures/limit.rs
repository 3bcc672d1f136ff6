//! A limit on a figure, as `--fail-if` and `--slo` set it: to which cases it applies, and which value it judges.
//!
//! Percentiles are those of all calls that were due. One that failed, or was never sent, is infinitely slow.

use quorate_protocol::Durability;

use super::{
    CATCH_UP, ENDLESS, FAILOVER, Figure, GOODPUT, LOST_WRITES, READS_PER_S, RECOVERY, STALE_SHARE, STOPPED,
    SYNCS, Series, Source, Unit, greatest,
};
use crate::model::plan::{Arrivals, Case, Fault, Load, Plan, System};
use crate::model::report::{Calls, Follower, Percentile, Run};
use crate::model::units::{format_duration, parse_bytes, parse_duration, parse_number, parse_percent};

/// A limit on a figure.
#[derive(Clone, PartialEq, Debug)]
pub struct Limit {
    pub figure: Figure,
    /// The limit, in the unit of the figure.
    pub value: f64,
    /// The name of the figure and the value, as text that can be parsed again.
    pub words: [String; 2],
}

impl Limit {
    /// Parses the two sides of `p99>5ms`. A limit on failed calls may be a percentage.
    pub fn parse(name: &str, text: &str) -> Result<Self, String> {
        let (mut figure, mut text) = (name.parse::<Figure>()?, text.trim().to_owned());
        if figure.counts_failures() && text.ends_with('%') {
            figure = figure.as_share();
        }
        let value = match figure.unit {
            Unit::Seconds | Unit::Microseconds => {
                let time = parse_duration(&text)?;
                text = format_duration(time);
                if figure.unit == Unit::Seconds { time.as_secs_f64() } else { time.as_micros() as f64 }
            }
            Unit::Bytes => parse_bytes(&text)? as f64,
            Unit::Share => parse_percent(&text)?,
            Unit::PerSecond | Unit::FailedCalls | Unit::Ratio => parse_number(&text)?,
        };
        if !value.is_finite() || value < 0.0 {
            return Err(format!("{text:?} is no limit: choose a number from 0 on"));
        }
        Ok(Self { figure, value, words: [name.trim().to_owned(), text] })
    }

    /// Whether probes measure the figure.
    pub fn needs_probes(&self) -> bool {
        matches!(self.figure.source, Source::Percentile(Series::Visible, _))
    }

    /// Whether the figure says what a fault has done.
    pub fn is_of_faults(&self) -> bool {
        [STOPPED, FAILOVER, GOODPUT, RECOVERY, CATCH_UP].contains(&self.figure)
    }

    /// Whether this case of the plan is judged. As in the table of `quorums`, an emulated topology has one case for
    /// times, one at full load for rates, and others for faults.
    pub fn applies_to(&self, case: &Case, plan: &Plan) -> bool {
        if self.figure == LOST_WRITES {
            return true;
        }
        if case.outage.is_some() {
            return false;
        }
        if self.is_of_faults() {
            return self.has_its_fault(case) || !plan.cases.iter().any(|case| self.has_its_fault(case));
        }
        let is_emulated = !case.place.is_empty() && !case.receipts;
        let suits_load = (self.figure.unit == Unit::PerSecond) == (case.load.arrivals == Arrivals::Closed);
        self.figure.counts_failures() || (!case.is_only_for_its_fault() && (!is_emulated || suits_load))
    }

    /// How many calls a run of this load needs for the figure. Infinite if it has no calls of the right kind.
    pub fn calls_needed(&self, load: &Load) -> f64 {
        match self.figure.source {
            Source::Percentile(Series::Writes, at) => at.values_needed() as f64 / (1.0 - load.reads),
            Source::Percentile(Series::Reads, at) => at.values_needed() as f64 / load.reads,
            _ if self.figure == READS_PER_S => load.reads.recip(),
            _ => 0.0,
        }
    }

    /// Whether a run of this case may measure the figure, if it is long enough.
    pub fn is_measured_in(&self, case: &Case) -> bool {
        let has_followers = case.replicas != 1 && case.shards.is_none();
        match self.figure.source {
            Source::Percentile(Series::Lag, _) => has_followers,
            Source::Percentile(Series::Visible, _) => has_followers && case.probes_per_second > 0,
            _ if self.figure == STALE_SHARE => case.counts_stale_reads(),
            _ if self.figure == SYNCS => case.durability == Durability::Fsync,
            _ if self.figure == LOST_WRITES => {
                !matches!(case.system, System::Peer(_) | System::ReplicationModel(_))
            }
            _ if self.is_of_faults() => self.figure == STOPPED || self.has_its_fault(case),
            _ => self.calls_needed(&case.load).is_finite(),
        }
    }

    fn has_its_fault(&self, case: &Case) -> bool {
        case.faults.iter().any(|Fault { action, .. }| match self.figure {
            figure if [RECOVERY, CATCH_UP].contains(&figure) => action.is_end(),
            figure if figure == FAILOVER => case.can_fail_over(),
            _ => true,
        })
    }

    /// Why a run has no value for the figure, and what to do.
    pub fn why_unmeasured(&self, case: &Case) -> &'static str {
        const FEW_READS: &str = "there are too few reads: choose --reads, or a longer --duration";
        match self.figure.source {
            Source::Percentile(Series::Writes, _) => {
                "there are too few writes: choose a longer --duration, or for reads a metric such as read-p99"
            }
            Source::Percentile(Series::Reads, _) => FEW_READS,
            Source::Percentile(Series::Visible, _) => "no probes reach a follower",
            Source::Percentile(..) => "nothing was written, or no follower was measured",
            _ if self.figure == READS_PER_S => FEW_READS,
            _ if self.figure == STALE_SHARE => "it needs --reads, a cluster of Quorate, and no surge",
            _ if [STOPPED, FAILOVER].contains(&self.figure) => {
                "no leader fails: choose --scenario leader-kill"
            }
            _ if self.figure == GOODPUT => "no fault lasts 100ms: choose --scenario overload or a --fault",
            _ if self.figure == RECOVERY => {
                "no fault ends: choose --scenario overload, or a --fault such as heal"
            }
            _ if self.figure == CATCH_UP && self.has_its_fault(case) => {
                "no follower had to catch up within the run: choose a longer fault or --duration"
            }
            _ if self.figure == CATCH_UP => "no follower catches up: choose --scenario catch-up",
            _ if self.figure == SYNCS => "the nodes do not sync",
            _ if self.figure == LOST_WRITES => {
                "the harness counts them only where it reads the replicas of Quorate"
            }
            _ => "no complete run has measured it",
        }
    }

    /// The figure of a run, with what has failed or still waits. None if it was not measured.
    pub fn measured(&self, run: &Run) -> Option<f64> {
        match self.figure.source {
            Source::Percentile(Series::Writes | Series::Reads, at) => {
                Some(run.latency_of_due(self.calls(run)?, at))
            }
            Source::Percentile(Series::Lag, at) => {
                greatest(run.followers.iter().filter_map(|follower| lag_us(follower, at)).map(Some))
            }
            _ => self.figure.of_at_least(1, run),
        }
    }

    /// Whether the figure of a case exceeds every limit. As in the table, a tail is that of the calls of all runs.
    pub fn is_endless_in(&self, runs: &[&Run]) -> bool {
        match self.figure.source {
            Source::Percentile(Series::Writes | Series::Reads, at) if at.is_tail() => {
                let calls = || runs.iter().filter_map(|run| Some((run, self.calls(run)?)));
                let due = calls().map(|(run, calls)| run.due(calls)).sum();
                at.rank(due) > calls().map(|(_, calls)| calls.acknowledged).sum()
            }
            _ => runs.iter().any(|run| self.measured(run) == Some(ENDLESS)),
        }
    }

    /// Whether a run has so few calls that its percentile depends on chance.
    pub fn lacks_calls(&self, run: &Run) -> bool {
        let needed =
            self.figure.percentile().map_or(0, Percentile::values_needed).max(Percentile::BEYOND_MIN);
        let needed = if self.figure.has_planned_calls(run) { 1 } else { needed };
        self.calls(run).is_some_and(|calls| run.due(calls) < needed)
    }

    /// The greatest lag that was sampled before the last election, which [`measured`](Self::measured) leaves out.
    /// None if the figure is no lag.
    pub fn lag_before_election(&self, run: &Run) -> Option<f64> {
        let Source::Percentile(Series::Lag, _) = self.figure.source else { return None };
        let elected_s = run.leaders.last()?.t_s;
        let samples = run.followers.iter().flat_map(|follower| &follower.samples);
        samples.filter(|sample| sample.t_s < elected_s).map(|sample| sample.lag_us as f64).reduce(f64::max)
    }

    /// Formats a value of [`measured`](Self::measured).
    pub fn show(&self, value: f64) -> String {
        match self.figure.source {
            Source::Percentile(Series::Lag, _) if value == ENDLESS => {
                "a follower is down or silent".to_owned()
            }
            Source::Percentile(..) if value == ENDLESS => "too many calls failed".to_owned(),
            _ if value == ENDLESS && self.figure == CATCH_UP => "unfinished".to_owned(),
            _ => self.figure.show(value),
        }
    }

    fn calls<'a>(&self, run: &'a Run) -> Option<&'a Calls> {
        match self.figure.source {
            Source::Percentile(Series::Writes, _) => Some(&run.writes),
            Source::Percentile(Series::Reads, _) => run.reads.as_ref(),
            _ => None,
        }
    }
}

impl Figure {
    /// Whether the rate and duration of a complete run give enough calls for this percentile. Random arrivals bring
    /// slightly fewer in half of all runs, which must not decide whether the percentile is known.
    pub(super) fn has_planned_calls(&self, run: &Run) -> bool {
        let load = &run.case.load;
        let Arrivals::Open { per_second, .. } = load.arrivals else { return false };
        let (share, at) = match self.source {
            Source::Percentile(Series::Writes | Series::Lag, at) => (1.0 - load.reads, at),
            Source::Percentile(Series::Reads, at) => (load.reads, at),
            _ => return false,
        };
        let planned = share * per_second * load.duration.as_secs_f64();
        !run.interrupted && planned.round() as u64 >= at.values_needed()
    }
}

/// A follower that is down, or has acknowledged none of its entries, exceeds every limit.
fn lag_us(follower: &Follower, at: Percentile) -> Option<f64> {
    let is_silent = follower.stages.is_none() && follower.samples.last().is_some_and(|last| last.entries > 0);
    if follower.down || is_silent { Some(ENDLESS) } else { Some(follower.lag_us.as_ref()?.at(at)) }
}
