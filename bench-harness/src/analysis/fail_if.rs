//! Conditions under which a measurement counts as failed, such as `p99>5ms`, so that scripts need not read
//! the report.
//!
//! Each case is checked by itself, with the figure that the table shows for it.
//!
//! A search for the highest rate (--slo) also tries rates that are too high. So only the rate that the search
//! finds is checked.

use std::cmp::Ordering;
use std::fmt;
use std::str::FromStr;

use super::rows::Row;
use super::{judged, names};
use crate::model::failure::Failure;
use crate::model::figures::{LOST_WRITES, Limit, STOPPED};
use crate::model::grouping::group_by;
use crate::model::plan::{Arrivals, Case, Outage, Plan};
use crate::model::report::{ConditionVerdict, Report, Run};

/// Conditions in the reports of release 0.1.7 may begin with this.
const TABLE_PREFIX: &str = "table:";

/// A condition under which a measurement counts as failed.
#[derive(Clone, Debug)]
pub struct Condition {
    /// The figure and its limit.
    pub limit: Limit,
    bound: Bound,
    /// The condition as it was typed.
    text: String,
}

/// Whether values above or below the limit are a failure.
#[derive(Clone, Copy, Debug)]
enum Bound {
    Above,
    Below,
}

/// Fails if the plan cannot measure what a condition limits.
pub fn check_plan(conditions: &[Condition], plan: &Plan) -> Result<(), Failure> {
    for (condition, case) in
        conditions.iter().flat_map(|condition| plan.cases.iter().map(move |case| (condition, case)))
    {
        let limit = &condition.limit;
        if condition.applies_to(case, plan)
            && !(limit.is_measured_in(case) && condition.has_enough_calls(case))
        {
            return Err(Failure::WrongUse(format!(
                "--fail-if {condition}: {} cannot be measured, as {}",
                limit.words[0],
                limit.why_unmeasured(case)
            )));
        }
    }
    Ok(())
}

/// Checks every case. Fails if a condition is true, or if what it limits was not measured. The error names
/// the cases. Otherwise returns a line for each limit on the lag that was broken only before an election.
/// The report gets the verdicts.
pub fn check(conditions: &[Condition], report: &mut Report) -> Result<Vec<String>, Failure> {
    if conditions.is_empty() {
        return Ok(Vec::new());
    }
    let mut failures = Vec::new();
    let mut notes = Vec::new();
    let mut verdicts = Vec::new();
    for (number, case) in cases(report)? {
        let name = name(case, &report.plan.cases);
        let runs: Vec<_> = report.repeats_of(number).collect();
        for condition in conditions.iter().filter(|condition| condition.applies_to(case, &report.plan)) {
            let limit = &condition.limit;
            let Some(value) = condition.value(&runs) else {
                return Err(Failure::WrongUse(format!(
                    "--fail-if {condition}: {} is not known for \"{name}\", as {}",
                    limit.words[0],
                    limit.why_unmeasured(case)
                )));
            };
            verdicts.push(ConditionVerdict {
                condition: condition.to_string(),
                case_number: number,
                value: value.is_finite().then_some(value),
                failed: condition.is_true(value),
            });
            if condition.is_true(value) {
                failures.push(format!("{condition}: {} with {name}", limit.show(value)));
            } else if let Some(lag) = condition.broken_before_election(&runs) {
                let [value, lag] = [value, lag].map(|us| limit.show(us));
                notes.push(format!(
                    "{condition} passes at {value} with {name}: the lag reached {lag}, but counts only since the \
                     last election"
                ));
            }
        }
    }
    report.conditions = verdicts;
    if failures.is_empty() { Ok(notes) } else { Err(Failure::Condition(failures.join("; "))) }
}

/// A sentence for each condition of a report, with its verdict and the value of its worst case.
pub fn verdicts(report: &Report) -> Vec<String> {
    let sentence = |verdicts: Vec<&ConditionVerdict>| {
        let text = &verdicts[0].condition;
        let condition: Condition = text.strip_prefix(TABLE_PREFIX).unwrap_or(text).parse().ok()?;
        let value = |verdict: &ConditionVerdict| verdict.value.unwrap_or(f64::INFINITY);
        let worst = verdicts.iter().max_by(|one, other| condition.compare(value(one), value(other)))?;
        let mut details = vec![condition.limit.show(value(worst))];
        // The table has a line for every n.
        if let Some(case) = report.plan.cases.get(worst.case_number).filter(|case| case.receipts) {
            details.push(format!("at the cluster's n = {}", case.quorum));
        }
        if verdicts.len() > 1 {
            details.push(format!("(worst: {})", names::of_cases(&report.plan).get(worst.case_number)?));
        }
        let verdict = if worst.failed { "FAILED" } else { "passed" };
        let remark = condition.correction(worst.failed, report).unwrap_or_default();
        Some(format!("--fail-if '{text}' {verdict}: {}.{remark}", details.join(" ")))
    };
    let by_condition = group_by(&report.conditions, |one, other| one.condition == other.condition);
    by_condition.into_iter().filter_map(sentence).collect()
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
    /// The value that is judged in the runs of one case. None if it is not known.
    fn value(&self, runs: &[&Run]) -> Option<f64> {
        let is_unchecked = self.limit.figure == LOST_WRITES && runs.iter().any(|run| run.verified.is_none());
        if runs.is_empty() || is_unchecked {
            return None;
        }
        let row = Row::of(runs.to_vec());
        let value = judged::value(&row, &self.limit)?;
        (value.is_infinite() || !judged::lacks_calls(&row, &self.limit)).then_some(value)
    }

    /// Orders values from the best to the worst.
    fn compare(&self, one: f64, other: f64) -> Ordering {
        match self.bound {
            Bound::Above => one.total_cmp(&other),
            Bound::Below => other.total_cmp(&one),
        }
    }

    /// A sentence for a stored verdict that the table contradicts. Releases up to 0.1.7 judged the median run.
    fn correction(&self, has_failed: bool, report: &Report) -> Option<String> {
        let cases = cases(report).ok()?.into_iter().filter(|(_, case)| self.applies_to(case, &report.plan));
        let values = cases.filter_map(|(number, _)| self.value(&Vec::from_iter(report.repeats_of(number))));
        let worst = values.max_by(|one, other| self.compare(*one, *other))?;
        (self.is_true(worst) != has_failed)
            .then(|| format!(" But the table has: {}.", self.limit.show(worst)))
    }

    fn applies_to(&self, case: &Case, plan: &Plan) -> bool {
        // The table of failures has the downtime of these runs.
        let is_leader_down = self.limit.figure == STOPPED && case.outage == Some(Outage::LeaderDown);
        is_leader_down || self.limit.applies_to(case, plan)
    }

    /// False if the case's rate and duration give too few calls for the percentile.
    fn has_enough_calls(&self, Case { load, faults, .. }: &Case) -> bool {
        let (Arrivals::Open { per_second, .. }, []) = (load.arrivals, &faults[..]) else { return true };
        per_second * load.duration.as_secs_f64() >= self.limit.calls_needed(load).round()
    }

    /// The greatest lag before an election, if it is beyond the limit. The percentiles of the lag begin anew with each
    /// leader.
    fn broken_before_election(&self, runs: &[&Run]) -> Option<f64> {
        let lags = runs.iter().filter_map(|run| self.limit.lag_before_election(run));
        lags.reduce(f64::max).filter(|lag| self.is_true(*lag))
    }

    fn is_true(&self, value: f64) -> bool {
        match self.bound {
            Bound::Above => value > self.limit.value,
            Bound::Below => value < self.limit.value,
        }
    }
}

impl FromStr for Condition {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if let Some(plain) = text.trim().strip_prefix(TABLE_PREFIX) {
            return Err(format!("every condition tests the figure of the table: write '{}'", plain.trim()));
        }
        let bound = if text.contains('>') { Bound::Above } else { Bound::Below };
        let (name, limit) = text.split_once(['>', '<']).filter(|_| !text.contains('=')).ok_or_else(|| {
            format!("{text:?} is not a condition: write a metric, > or <, and a limit in quotes, such as 'p99>5ms'")
        })?;
        Ok(Self { limit: Limit::parse(name, limit)?, bound, text: text.trim().to_owned() })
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
    use crate::model::figures;
    use crate::model::plan::Spacing;
    use crate::model::report::{FaultEffect, Goal, sample};

    fn check(conditions: &[Condition], report: &Report) -> Result<Vec<String>, Failure> {
        super::check(conditions, &mut report.clone())
    }

    /// Checks the conditions against a report of three quorums, after `change` was made to its second run.
    fn checked(conditions: &[&str], change: impl Fn(&mut Run)) -> Result<Vec<String>, Failure> {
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
    fn in_a_topology_rates_are_judged_at_full_load_and_latency_at_the_given_rate() {
        let mut report = sample::whole();
        report.plan.cases.iter_mut().for_each(|case| case.place = "one machine".to_owned());
        report.plan.cases[1].load.arrivals = Arrivals::Open { per_second: 1e3, spacing: Spacing::Poisson };
        report.runs[1].writes.per_second = 1e3;
        report.runs[0].writes.latency_us.p50 = 2e6;
        let checked = |condition: &str| check(&[condition.parse().unwrap()], &report);
        checked("writes/s<10k").unwrap();
        checked("p50>500ms").unwrap();
        assert!(matches!(checked("p50>1ms"), Err(Failure::Condition(_))));
        assert!(matches!(checked("writes/s<1000000"), Err(Failure::Condition(_))));
    }

    #[test]
    fn a_condition_is_a_figure_and_a_limit() {
        for text in ["p99>5ms", "p99.9 > 20ms", "writes/s<10000", "unknown>0", "stopped>1s", "read-p99>1.5ms"]
        {
            assert_eq!(text.parse::<Condition>().unwrap().to_string(), text);
        }
        for (text, advice) in [
            ("p99", "'p99>5ms'"),
            ("p99>=5ms", "'p99>5ms'"),
            ("table:p99>5ms", "the figure of the table: write 'p99>5ms'"),
            ("p999>5ms", "unsent and failed"),
            ("p99>5", "a number and a unit"),
            ("writes/s<many", "not a number"),
            ("unknown<-1", "from 0 on"),
            ("refused>nan", "from 0 on"),
            ("failed>101%", "not a percentage"),
        ] {
            assert!(text.parse::<Condition>().unwrap_err().contains(advice), "{text}");
        }
    }

    #[test]
    fn any_percentile_and_the_share_of_failures_can_be_limited() {
        let fails = |text| checked(&[text], |run| run.writes.refused = 10_000).is_err();
        assert_eq!(
            ["failed>2.4%", "failed>2.5%", "unknown>0%", "p97>1h", "p98>1h"].map(fails),
            [true, false, false, false, true]
        );
    }

    #[test]
    fn what_a_plan_cannot_measure_is_refused_before_the_run() {
        let mut plan = sample::report().plan;
        plan.cases[0].load.arrivals = Arrivals::Open { per_second: 100.0, spacing: Spacing::Constant };
        let passes = |text: &str| check_plan(&[text.parse().unwrap()], &plan).is_ok();
        assert_eq!(
            ["p99>1s", "p99.5>1s", "read-p50>1s", "failover>1s"].map(passes),
            [true, false, false, false]
        );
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
        let few = |run: &mut Run| {
            run.writes.acknowledged = 999;
            run.writes.latency_us.count = 999;
        };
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
            report.plan.cases[1].faults =
                ["1s surge 5x", "2s surge 1x"].map(|fault| fault.parse().unwrap()).into();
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

    #[test]
    fn each_condition_has_a_verdict_with_the_value_of_its_worst_case() {
        let mut report = sample::whole();
        report.runs[1].writes.latency_us.p99 = 1_500_000.0;
        report.runs[2].writes.per_second = 500.0;
        super::check(&["p99>1s", "writes/s<100"].map(|text| text.parse().unwrap()), &mut report).unwrap_err();
        assert_eq!(report.conditions.len(), 6);
        assert_eq!(
            verdicts(&report),
            [
                "--fail-if 'p99>1s' FAILED: 1.50 s (worst: n = 2).",
                "--fail-if 'writes/s<100' passed: 500 (worst: n = 3)."
            ]
        );
    }
}
