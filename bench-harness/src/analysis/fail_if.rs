//! Conditions under which a measurement counts as failed, such as `p99>5ms`, so that scripts need not read
//! the report.
//!
//! Each case is checked by itself: the median of its repeats is compared with the limit. There are two
//! exceptions, in which a median would hide one bad run. Failed calls are added up over all repeats. And if
//! calls never resumed or recovered in one run, the case exceeds every limit on that time.
//!
//! Percentiles are those of all calls that were due. One that failed, or was never sent, is infinitely slow.
//!
//! A search for the highest rate (--slo) also tries rates that are too high. So only the rate that the search
//! finds is checked.

use std::fmt;
use std::str::FromStr;

use crate::model::failure::Failure;
use crate::model::figures::{self, Figure, Unit};
use crate::model::plan::{Arrivals, Case};
use crate::model::report::{Follower, Percentile, Report, Run};
use crate::model::units::{listed, parse_duration};

/// A condition under which a measurement counts as failed.
#[derive(Clone, Debug)]
pub struct Condition {
    figure: Named,
    bound: Bound,
    /// The limit, in the unit of the figure.
    limit: f64,
    /// The condition as it was typed.
    text: String,
}

/// Whether values above or below the limit are a failure.
#[derive(Clone, Copy, Debug)]
enum Bound {
    Above,
    Below,
}

const FEW_WRITES: &str = "too few writes were made: choose a longer --duration";
const FEW_READS: &str = "too few reads were made: choose --reads, or a longer --duration";
const NO_RUN: &str = "no run of it is complete: measure again";

/// The figures that conditions can limit: the name, the figure, and why a run may not have measured it.
const NAMED: [Named; 18] = [
    ("p50", &figures::WRITE_P50, FEW_WRITES),
    ("p90", &figures::WRITE_P90, FEW_WRITES),
    ("p99", &figures::WRITE_P99, FEW_WRITES),
    ("p99.9", &figures::WRITE_P99_9, FEW_WRITES),
    ("max", &figures::WRITE_MAX, FEW_WRITES),
    ("read-p50", &figures::READ_P50, FEW_READS),
    ("read-p99", &figures::READ_P99, FEW_READS),
    ("lag", &figures::LAG_P99, "nothing was written, or no follower was measured"),
    ("stopped", &figures::STOPPED, "no fault was injected: choose --scenario leader-kill or a --fault"),
    ("failover", &figures::FAILOVER, "no leader failed: choose --scenario leader-kill"),
    ("goodput", &figures::GOODPUT, "no fault lasted 100ms: choose --scenario overload or a --fault"),
    ("recovery", &figures::RECOVERY, "no fault ended: choose --scenario overload, or a --fault such as heal"),
    ("writes/s", &figures::WRITES_PER_S, NO_RUN),
    ("reads/s", &figures::READS_PER_S, FEW_READS),
    ("refused", &figures::REFUSED, NO_RUN),
    ("unknown", &figures::UNKNOWN, NO_RUN),
    ("unsent", &figures::UNSENT, NO_RUN),
    ("failed", &figures::FAILED, NO_RUN),
];

type Named = (&'static str, &'static Figure, &'static str);

/// Checks every case. Fails if a condition is true, or if what it limits was not measured. The error names
/// the cases.
pub fn check(conditions: &[Condition], report: &Report) -> Result<(), Failure> {
    if conditions.is_empty() {
        return Ok(());
    }
    let mut failures = Vec::new();
    let cases = cases(report)?;
    let has_faults = cases.iter().any(|(_, case)| !case.faults.is_empty());
    for (number, case) in cases {
        let name = name(case, &report.plan.cases);
        for condition in conditions {
            let (short, figure, missing) = condition.figure;
            // If the plan has cases with and without faults, these conditions apply only to those with faults.
            let is_of_faults =
                [figures::STOPPED, figures::FAILOVER, figures::GOODPUT, figures::RECOVERY].contains(figure);
            if is_of_faults && has_faults && case.faults.is_empty() {
                continue;
            }
            if figure.percentile().is_some() && case.is_only_for_its_fault() {
                continue;
            }
            // An emulated topology has a separate case at full load. Rates and p99.9 are checked only in that case.
            let is_slow = !case.place.is_empty() && !case.receipts && case.load.arrivals != Arrivals::Closed;
            if is_slow && !is_of_faults && (figure.unit == Unit::PerSecond || *figure == figures::WRITE_P99_9)
            {
                continue;
            }
            let values: Option<Vec<_>> = report.repeats_of(number).map(|run| of_due(figure, run)).collect();
            let Some(value) = values.and_then(|values| figure.of_repeats(&values)) else {
                return Err(Failure::WrongUse(format!(
                    "--fail-if {condition}: {short} is not known for \"{name}\", as {missing}"
                )));
            };
            if condition.is_true(value) {
                let shown = match figure.percentile().filter(|_| value.is_infinite()) {
                    None => figure.show(value),
                    Some(_) if *figure == figures::LAG_P99 => "a follower is down or silent".to_owned(),
                    Some(_) => "too many calls failed".to_owned(),
                };
                failures.push(format!("{condition}: {shown} with {name}"));
            }
        }
    }
    if failures.is_empty() { Ok(()) } else { Err(Failure::Condition(failures.join("; "))) }
}

/// The figure of a run, with what has failed or still waits. None if it was not measured, or depends on chance.
fn of_due(figure: &Figure, run: &Run) -> Option<f64> {
    let Some(percentile) = figure.percentile() else { return figure.known(run) };
    if *figure == figures::LAG_P99 {
        return run.followers.iter().filter_map(lag_p99_us).reduce(f64::max);
    }
    let calls = if [figures::READ_P50, figures::READ_P99].contains(figure) {
        run.reads.as_ref()?
    } else {
        &run.writes
    };
    let latency_us = run.latency_of_due(calls, percentile);
    (latency_us.is_infinite() || run.due(calls) >= percentile.values_needed().max(Percentile::BEYOND_MIN))
        .then_some(latency_us)
}

/// A follower that is down, or has acknowledged none of its entries, exceeds every limit.
fn lag_p99_us(follower: &Follower) -> Option<f64> {
    let is_silent = follower.stages.is_none() && follower.samples.last().is_some_and(|last| last.entries > 0);
    if follower.down || is_silent { Some(f64::INFINITY) } else { Some(follower.lag_us.as_ref()?.p99) }
}

/// The cases to check, with their positions in the plan. After a search for the highest rate (--slo), these
/// are only the cases with the rate that was found. Fails if the search has found none.
fn cases(report: &Report) -> Result<Vec<(usize, &Case)>, Failure> {
    let cases = report.plan.cases.iter().enumerate();
    let Some(goal) = &report.goal else { return Ok(cases.collect()) };
    let is_answer = |case: &Case| match case.load.arrivals {
        Arrivals::Open { per_second, .. } => Some(per_second) == goal.per_second,
        Arrivals::Closed => false,
    };
    let found: Vec<_> = cases.filter(|(_, case)| is_answer(case)).collect();
    if found.is_empty() {
        let goal = &goal.goal;
        return Err(Failure::WrongUse(format!(
            "--fail-if has nothing to check, as --slo has found no rate that meets {goal}: the report says why"
        )));
    }
    Ok(found)
}

/// The name of a case, with its load and its faults if other cases have the same name.
fn name(case: &Case, cases: &[Case]) -> String {
    let name = case.to_string();
    if cases.iter().filter(|other| other.to_string() == name).count() < 2 {
        return name;
    }
    let faults: String = case.faults.iter().map(|fault| format!(", {}", fault.in_words())).collect();
    format!("{name}, {}{faults}", case.load)
}

impl Condition {
    fn is_true(&self, value: f64) -> bool {
        match self.bound {
            Bound::Above => value > self.limit,
            Bound::Below => value < self.limit,
        }
    }

    fn parse(text: &str) -> Option<Self> {
        let bound = if text.contains('>') { Bound::Above } else { Bound::Below };
        let (name, limit) = text.split_once(['>', '<'])?;
        let figure = NAMED.into_iter().find(|(known, ..)| *known == name.trim())?;
        let limit = match figure.1.unit {
            Unit::Seconds => parse_duration(limit).ok()?.as_secs_f64(),
            Unit::Microseconds => parse_duration(limit).ok()?.as_secs_f64() * 1e6,
            Unit::PerSecond | Unit::FailedCalls | Unit::Bytes | Unit::Ratio => limit.trim().parse().ok()?,
        };
        let is_possible = limit.is_finite() && limit >= 0.0;
        is_possible.then(|| Self { figure, bound, limit, text: text.to_owned() })
    }
}

impl FromStr for Condition {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        Self::parse(text.trim()).ok_or_else(|| {
            let names = NAMED.map(|(name, ..)| name);
            format!(
                "{text:?} is not a condition: write a metric, > or <, and a limit, such as p99>5ms; \
                 the metrics are {}",
                listed(&names)
            )
        })
    }
}

impl fmt::Display for Condition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::plan::Spacing;
    use crate::model::report::Run;
    use crate::model::report::{FaultEffect, Goal, sample};

    /// Checks the conditions against a report of three quorums, after `change` was made to its second run.
    fn checked(conditions: &[&str], change: impl Fn(&mut Run)) -> Result<(), Failure> {
        let mut report = sample::whole();
        change(&mut report.runs[1]);
        let conditions: Vec<Condition> = conditions.iter().map(|text| text.parse().unwrap()).collect();
        check(&conditions, &report)
    }

    fn effect(without_writes_s: Option<f64>) -> FaultEffect {
        FaultEffect {
            t_s: 3.0,
            what: "kill 1".to_owned(),
            hit_leader: true,
            without_writes_s,
            refused: 0,
            unknown: 0,
            new_leader: Some(2),
            ..FaultEffect::default()
        }
    }

    #[test]
    fn in_a_place_a_condition_on_the_rate_is_about_the_highest_rate() {
        let mut report = sample::whole();
        report.plan.cases.iter_mut().for_each(|case| case.place = "one machine".to_owned());
        report.plan.cases[1].load.arrivals = Arrivals::Open { per_second: 1e3, spacing: Spacing::Poisson };
        report.runs[1].writes.per_second = 1e3;
        let checked = |condition: &str| check(&[condition.parse().unwrap()], &report);
        checked("writes/s<10000").unwrap();
        assert!(matches!(checked("writes/s<1000000"), Err(Failure::Condition(_))));
    }

    #[test]
    fn a_condition_is_a_figure_and_a_limit() {
        for text in ["p99>5ms", "p99.9 > 20ms", "writes/s<10000", "unknown>0", "stopped>1s", "read-p99>1.5ms"]
        {
            assert_eq!(text.parse::<Condition>().unwrap().to_string(), text);
        }
        for text in ["", "p99", "p98>5ms", "p99>=5ms", "p99>5", "writes/s<many", "unknown<-1", "refused>nan"]
        {
            let refused = text.parse::<Condition>().unwrap_err();
            assert!(refused.contains("p99>5ms") && refused.contains("unsent and failed"), "{refused}");
            assert_eq!(refused.lines().count(), 1, "{refused}");
        }
    }

    #[test]
    fn a_condition_that_is_true_names_the_case_and_its_value() {
        checked(&["p99>1s", "writes/s<100", "unknown>0", "refused>0", "lag>1s"], |_| ()).unwrap();
        let slow = |run: &mut Run| run.writes.latency_us.p99 = 1_500_000.0;
        let Err(Failure::Condition(what)) = checked(&["max<1us", "p99>1s"], slow) else {
            panic!("it passed")
        };
        assert_eq!(what, "p99>1s: 1.50 s with quorum 2 of 3, fsync");
    }

    #[test]
    fn the_median_of_the_repeats_counts_and_every_call_that_failed() {
        let mut report = sample::whole();
        let (mut slow, fast) = (sample::run(2), sample::run(2));
        slow.writes.per_second = 10.0;
        slow.writes.unknown = 1;
        report.runs.extend([slow, fast]);
        let check = |text: &str| check(&[text.parse().unwrap()], &report);
        check("writes/s<1000").unwrap();
        assert!(matches!(check("unknown>0"), Err(Failure::Condition(_))));
    }

    #[test]
    fn after_a_search_the_rate_that_it_found_is_checked_alone() {
        let mut report = sample::whole();
        let tried = [(1_000.0, 4_000.0), (2_000.0, 4_500.0), (4_000.0, 9_000.0)];
        for (number, (per_second, p99)) in tried.into_iter().enumerate() {
            let arrivals = Arrivals::Open { per_second, spacing: Spacing::Poisson };
            report.plan.cases[number].load.arrivals = arrivals;
            report.runs[number].writes.latency_us.p99 = p99;
        }
        let mut check = |text: &str, per_second| {
            report.goal = Some(Goal { goal: "p99=5ms".to_owned(), per_second, trials: Vec::new() });
            check(&[text.parse().unwrap()], &report)
        };
        check("p99>5ms", Some(2_000.0)).unwrap();
        assert!(matches!(check("p99>4200us", Some(2_000.0)), Err(Failure::Condition(_))));
        let Err(Failure::WrongUse(what)) = check("p99>5ms", None) else { panic!("it passed") };
        assert!(what.contains("no rate that meets p99=5ms"), "{what}");
    }

    #[test]
    fn the_longest_stop_counts() {
        let stopped = |times: &[Option<f64>]| {
            let effects = times.iter().copied().map(effect).collect();
            figures::STOPPED.known(&Run { effects, ..sample::run(2) })
        };
        assert_eq!(stopped(&[]), None);
        assert_eq!(stopped(&[Some(0.5), Some(0.25)]), Some(0.5));
        assert_eq!(stopped(&[Some(0.5), None]), Some(f64::INFINITY));
    }

    #[test]
    fn how_long_writes_stopped_is_checked_where_there_were_faults() {
        let mut report = sample::whole();
        report.plan.cases[1].faults = vec!["3s kill leader".parse().unwrap()];
        report.runs[1].effects = vec![effect(Some(0.66))];
        let check = |text: &str| check(&[text.parse().unwrap()], &report);
        check("stopped>1s").unwrap();
        assert!(matches!(check("stopped>500ms"), Err(Failure::Condition(_))));
    }

    #[test]
    fn what_was_not_measured_is_wrong_use_and_no_pass() {
        let few = |run: &mut Run| run.writes.acknowledged = 999;
        for (condition, advice) in [
            ("stopped>1s", "choose --scenario leader-kill"),
            ("reads/s<1", "choose --reads"),
            ("read-p99>1s", "choose --reads"),
            ("p99>1s", "choose a longer --duration"),
        ] {
            let Err(Failure::WrongUse(what)) = checked(&[condition], few) else {
                panic!("{condition} passed")
            };
            assert!(what.contains(condition) && what.contains(advice), "{what}");
        }
        checked(&["p90>1s"], few).unwrap();
    }

    #[test]
    fn a_stop_without_an_end_in_one_repeat_exceeds_every_limit() {
        let mut report = sample::whole();
        report.plan.cases[1].faults = vec!["3s kill leader".parse().unwrap()];
        report.runs = [Some(0.4), None, Some(0.4)]
            .map(|stop| Run { effects: vec![effect(stop)], ..sample::run(2) })
            .into();
        let check = |text: &str| check(&[text.parse().unwrap()], &report);
        check("stopped<100s").unwrap();
        let Err(Failure::Condition(what)) = check("stopped>100s") else { panic!("it passed") };
        assert!(what.starts_with("stopped>100s: no writes until the run ended with quorum 2"), "{what}");
    }

    #[test]
    fn goodput_is_that_of_the_worst_fault_and_recovery_counts_from_the_last_end() {
        let failure = |condition: &str, recovery_s| {
            let mut report = sample::whole();
            report.plan.cases[1].faults = vec!["1s surge 5x".parse().unwrap()];
            report.runs[1].effects = [
                ("surge 5x", 200.0, None),
                ("link 1 1MB/s", 150.0, None),
                ("heal", 180.0, None),
                ("surge 1x", 90.0, recovery_s),
            ]
            .map(|(what, goodput, recovery_s)| FaultEffect {
                what: what.to_owned(),
                goodput_per_second: Some(goodput),
                recovery_s,
                ..FaultEffect::default()
            })
            .into();
            check(&[condition.parse().unwrap()], &report).err().map(|failure| failure.to_string())
        };
        assert_eq!([failure("goodput<150", None), failure("recovery>2s", Some(2.0))], [None, None]);
        assert!(failure("goodput<151", None).unwrap().contains(": 150 with"));
        assert!(failure("recovery>1s", Some(2.0)).unwrap().contains(": 2.00 s with"));
        assert!(failure("recovery>1h", None).unwrap().contains(": never with"));
    }
}
