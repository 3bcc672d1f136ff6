//! Searches for the highest rate that meets a latency goal, and gives no answer if the results contradict
//! each other.
//!
//! The search begins with the rate `FIRST_RATE`. It doubles the rate until one misses the goal, or halves it until
//! one meets the goal. Then it narrows the gap between the highest rate that kept the goal and the lowest one
//! that missed it. A rate that misses the goal is tried again, and counts as missed only if it misses the
//! goal twice.
//!
//! All this assumes that latency grows with the rate. So at the end the search tries the answer again, and
//! also a rate well below it and one well above. If a rate meets the goal although a much lower one missed
//! it, something else decided: chance, or another program on the machine. Then the search begins again. If
//! that ends in the same way, there is no answer.

use std::time::Duration;

use crate::model::figures::Limit;
use crate::model::plan::Load;
use crate::model::report::{Goal, Trial};
use crate::model::slo::Slo;
use crate::model::units::{show_count, show_us};

/// The first rate that is tried, in calls per second.
const FIRST_RATE: f64 = 1_000.0;

/// The search ends when the lowest rate that missed the goal is at most this many times the highest rate that
/// met it.
const CONVERGED_RATIO: f64 = 1.05;

/// The search treats it as a contradiction if a rate meets the latency goal although a much lower rate missed
/// it. "Much lower" means by at least this factor. Between closer rates, such a result may be chance.
const CONTRADICTION_RATIO: f64 = 1.5;

/// A rate is not tried again once it has met the latency goal this often, or missed the goal this often.
const TRIES_FOR_VERDICT: u32 = 2;

/// If the runs of a search contradict each other, the search begins again. After this many searches, it gives
/// up.
const SEARCHES_MAX: u32 = 2;

/// Highest number of runs. Without contradictions, a search takes about 20.
const TRIALS_MAX: u32 = 60;

/// Lowest and highest rate that are tried.
const RATE_RANGE: (f64, f64) = (1.0, 5_000_000.0);

/// Safety factor for the number of calls that a run is planned to make. Calls are scheduled at random times,
/// so a run can get fewer than planned.
const CALLS_SAFETY_FACTOR: f64 = 1.1;

/// Longest run of a search, unless the user asked for longer ones. At low rates, runs are made longer so that
/// they have enough calls.
const RUN_MAX: Duration = Duration::from_secs(60);

/// A search, with its results so far.
#[derive(Clone, PartialEq, Debug)]
pub struct Search {
    lowest: f64,
    first: f64,
    tallies: Vec<Tally>,
    /// The rates that were tried at the end of the search, only to check the highest rate that kept the goal.
    checked: Vec<f64>,
    trials: u32,
    contradictions: u32,
}

/// How often a rate kept the goal, and how often it missed it.
#[derive(Clone, Copy, PartialEq, Debug)]
struct Tally {
    rate: f64,
    kept: u32,
    missed: u32,
}

impl Default for Search {
    fn default() -> Self {
        Self::new(RATE_RANGE.0)
    }
}

impl Search {
    /// A search that tries no rate below `lowest`.
    pub fn new(lowest: f64) -> Self {
        let lowest = three_digits(lowest.clamp(RATE_RANGE.0, RATE_RANGE.1));
        let first = FIRST_RATE.max(lowest);
        Self { lowest, first, tallies: Vec::new(), checked: Vec::new(), trials: 0, contradictions: 0 }
    }

    /// The next rate to try, with three significant digits. None when the search is over.
    pub fn next(&self) -> Option<f64> {
        if self.has_given_up() {
            return None;
        }
        let open = self.tallies.iter().find(|tally| tally.verdict().is_none());
        open.map(|tally| tally.rate).or_else(|| self.next_search_rate()).or_else(|| self.next_check_rate())
    }

    /// Records whether a rate kept the goal.
    pub fn tried(&mut self, rate: f64, kept: bool) {
        match self.next_search_rate() {
            Some(_) => self.checked.clear(),
            None => self.checked.push(rate),
        }
        self.trials += 1;
        count_trial(&mut self.tallies, rate, kept);
        if contradiction(&self.tallies).is_some() {
            *self = Self {
                first: self.highest_kept().map_or(self.first, |best| best.rate),
                trials: self.trials,
                contradictions: self.contradictions + 1,
                ..Self::new(self.lowest)
            };
        }
    }

    /// The highest rate that kept the goal. None if no rate did, or if the runs contradict each other.
    pub fn best(&self) -> Option<f64> {
        self.highest_kept().map(|best| best.rate).filter(|_| !self.has_given_up())
    }

    fn has_given_up(&self) -> bool {
        self.contradictions >= SEARCHES_MAX || self.trials >= TRIALS_MAX
    }

    /// The next rate to try: between the highest rate that kept the goal and the lowest rate that missed it.
    /// If all rates so far kept the goal, a higher rate is tried, and if all missed it, a lower one. None if
    /// the two rates are close enough, or if the lowest or highest possible rate was tried.
    fn next_search_rate(&self) -> Option<f64> {
        let rate = match (self.highest_kept().map(|best| best.rate), self.lowest_missed()) {
            (None, None) => self.first,
            (Some(kept), None) => kept * 2.0,
            (None, Some(missed)) => missed / 2.0,
            (Some(kept), Some(missed)) if missed / kept <= CONVERGED_RATIO => return None,
            (Some(kept), Some(missed)) => (kept * missed).sqrt(),
        };
        let rate = three_digits(rate.clamp(self.lowest, RATE_RANGE.1));
        self.tallies.iter().all(|tally| tally.rate != rate).then_some(rate)
    }

    /// The next rate to try in order to check the result of the search: the found rate itself, a lower and a
    /// higher one.
    fn next_check_rate(&self) -> Option<f64> {
        let best = self.highest_kept()?;
        if best.kept < TRIES_FOR_VERDICT {
            return Some(best.rate);
        }
        let others = [
            Some(best.rate / CONTRADICTION_RATIO),
            self.lowest_missed().map(|missed| missed * CONTRADICTION_RATIO),
        ];
        let mut others = others.into_iter().flatten().map(three_digits);
        others.find(|rate| (self.lowest..=RATE_RANGE.1).contains(rate) && !self.checked.contains(rate))
    }

    /// The highest of the rates that have kept the goal so far.
    fn highest_kept(&self) -> Option<Tally> {
        let kept = self.tallies.iter().filter(|tally| tally.verdict() == Some(true)).copied();
        kept.max_by(|one, other| one.rate.total_cmp(&other.rate))
    }

    /// The lowest of the rates that have missed the goal so far.
    fn lowest_missed(&self) -> Option<f64> {
        let missed = self.tallies.iter().filter(|tally| tally.verdict() == Some(false));
        missed.map(|tally| tally.rate).reduce(f64::min)
    }
}

impl Tally {
    /// Whether the rate meets the goal. None if it must be tried again.
    fn verdict(&self) -> Option<bool> {
        match (self.kept, self.missed) {
            (_, 0) | (TRIES_FOR_VERDICT.., _) => Some(true),
            (_, TRIES_FOR_VERDICT..) => Some(false),
            _ => None,
        }
    }
}

fn count_trial(tallies: &mut Vec<Tally>, rate: f64, kept: bool) {
    let position = tallies.iter().position(|tally| tally.rate == rate).unwrap_or_else(|| {
        tallies.push(Tally { rate, kept: 0, missed: 0 });
        tallies.len() - 1
    });
    match kept {
        true => tallies[position].kept += 1,
        false => tallies[position].missed += 1,
    }
}

/// The lowest rate that missed the goal and the highest one that met it, if they contradict each other.
fn contradiction(tallies: &[Tally]) -> Option<(f64, f64)> {
    let rates = |is_so: fn(&&Tally) -> bool| tallies.iter().filter(is_so).map(|tally| tally.rate);
    let missed = rates(|tally| tally.missed >= TRIES_FOR_VERDICT).reduce(f64::min)?;
    let kept = rates(|tally| tally.kept > 0).reduce(f64::max)?;
    // The rates are rounded, so two rates that contradict each other may be slightly closer than `CONTRADICTION_RATIO`.
    (kept * CONVERGED_RATIO >= missed * CONTRADICTION_RATIO).then_some((missed, kept))
}

/// The result of a search in one sentence.
pub fn sentence(goal: &Goal) -> String {
    let Goal { goal, per_second, trials } = goal;
    let mut tallies = Vec::new();
    trials.iter().for_each(|trial| count_trial(&mut tallies, trial.asked_per_second, trial.kept));
    tallies.sort_by(|one, other| one.rate.total_cmp(&other.rate));
    let met_in = |tally: &Tally| format!("{} of {}", tally.kept, tally.kept + tally.missed);
    if let Some(best) = per_second {
        let answer = tallies.iter().find(|tally| tally.rate == *best);
        let next = tallies.iter().find(|tally| tally.rate > *best && tally.missed > tally.kept);
        let runs = answer.map(|tally| format!(", which met it in {} runs", met_in(tally)));
        let next = next.map(|tally| format!("; {} met it in {}", show_rate(tally.rate), met_in(tally)));
        let [runs, next] = [runs, next].map(Option::unwrap_or_default);
        return format!("The maximum throughput that meets {goal} is {}{runs}{next}.", show_rate(*best));
    }
    if let Some((missed, kept)) = contradiction(&tallies) {
        return format!(
            "There is no answer for {goal}, as {} met it and {} missed it: search again on a quiet machine, or \
             with a longer --duration.",
            show_rate(kept),
            show_rate(missed)
        );
    }
    let lowest = trials.iter().min_by(|one, other| one.asked_per_second.total_cmp(&other.asked_per_second));
    match (lowest, tallies.iter().rfind(|tally| tally.kept > 0)) {
        (Some(trial), None) => format!(
            "No rate that was tried meets {goal}: the lowest was {}, with {}.",
            show_rate(trial.asked_per_second),
            outcome(goal, trial)
        ),
        (_, Some(best)) => {
            format!(
                "There is no answer for {goal} yet: {} met it in {} runs, and more runs are needed.",
                show_rate(best.rate),
                met_in(best)
            )
        }
        (None, None) => format!("No rate was tried yet for {goal}."),
    }
}

/// The latency of a trial in words. A trial with a low latency still misses the goal if calls failed, or if
/// a backlog grew. The text then says so.
pub fn outcome(goal: &str, trial: &Trial) -> String {
    let latency = show_us(trial.latency_us.round() as u64);
    let goal = goal.parse().unwrap_or(Slo(Vec::new()));
    match goal.latency() {
        _ if trial.kept => latency,
        Some(limit) if trial.latency_us > limit.value => latency,
        Some(_) if goal.0.len() == 1 => format!("{latency} and a backlog or failed calls"),
        _ => format!("{latency} and another limit missed, or a backlog"),
    }
}

fn show_rate(rate: f64) -> String {
    if rate < 100.0 {
        format!("{rate} calls/s")
    } else {
        format!("{} calls/s", show_count(rate.round() as u64))
    }
}

/// How long a search measures each rate: as long as the user asked for, or longer if a low rate would give
/// too few calls for the percentile of the goal.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct RunLength {
    asked: Duration,
    calls: f64,
}

impl RunLength {
    /// The length of the runs of this load, if these limits are judged.
    pub fn new<'a>(limits: impl IntoIterator<Item = &'a Limit>, load: &Load) -> Self {
        let needed =
            limits.into_iter().map(|limit| limit.calls_needed(load)).filter(|calls| calls.is_finite());
        Self { asked: load.duration, calls: needed.fold(0.0, f64::max) * CALLS_SAFETY_FACTOR }
    }

    /// How long to measure this rate.
    pub fn at(&self, rate: f64) -> Duration {
        self.asked.max(Duration::from_secs_f64((self.calls / rate).ceil()))
    }

    /// The lowest rate that has enough calls in the longest run.
    pub fn lowest_rate(&self) -> f64 {
        self.calls / self.asked.max(RUN_MAX).as_secs_f64()
    }
}

fn three_digits(rate: f64) -> f64 {
    let unit = 10_f64.powi(rate.log10().floor() as i32 - 2);
    // `unit` is the value of the third digit, such as 10 for a rate of 1230. `powi` is not exact. Either
    // `unit` or its inverse is a whole number, so rounding that one removes the error.
    if unit < 1.0 {
        (rate / unit).round() / (1.0 / unit).round()
    } else {
        (rate / unit).round() * unit.round()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Searches on a cluster that meets the goal if `keeps` says so for a rate and the number of the run.
    fn search(keeps: impl Fn(f64, u32) -> bool) -> (Search, Goal) {
        let mut search = Search::default();
        let mut goal = Goal { goal: "p99=5ms".to_owned(), per_second: None, trials: Vec::new() };
        while let Some(rate) = search.next() {
            let kept = keeps(rate, search.trials);
            search.tried(rate, kept);
            let latency_us = if kept { 4_000.0 } else { 6_000.0 };
            goal.trials.push(Trial { asked_per_second: rate, per_second: rate, latency_us, kept });
        }
        goal.per_second = search.best();
        (search, goal)
    }

    #[test]
    fn the_edge_is_found_wherever_it_is() {
        for limit in [1.0, 1.5, 17.0, 999.0, 1_000.0, 1_001.0, 37_123.0, 900_000.0, 9e6] {
            let (search, _) = search(|rate, _| rate <= limit);
            let best = search.best().expect("some rate keeps it");
            assert!(best <= limit && best * 1.06 >= limit.min(RATE_RANGE.1), "{best} of {limit}");
            assert!(search.trials <= TRIALS_MAX / 2 + 2, "{}", search.trials);
        }
    }

    #[test]
    fn a_goal_that_no_rate_keeps_is_given_up() {
        let (search, goal) = search(|_, _| false);
        assert!(search.best().is_none() && search.trials < TRIALS_MAX / 2);
        let said = sentence(&goal);
        assert_eq!(said, "No rate that was tried meets p99=5ms: the lowest was 1 calls/s, with 6.00 ms.");
    }

    #[test]
    fn a_rate_can_miss_the_goal_by_unacknowledged_calls_alone() {
        let trial = |latency_us, kept| Trial { asked_per_second: 20.0, per_second: 19.0, latency_us, kept };
        let shown = [(3_000.0, true), (3_000.0, false), (6_000.0, false)]
            .map(|(latency_us, kept)| outcome("p99=5ms", &trial(latency_us, kept)));
        assert_eq!(shown, ["3.00 ms", "3.00 ms and a backlog or failed calls", "6.00 ms"]);
    }

    #[test]
    fn a_rate_that_misses_the_goal_once_is_tried_again() {
        let seen = std::cell::RefCell::new(Vec::new());
        let (search, _) = search(|rate, _| {
            let is_first = !seen.borrow().contains(&rate);
            seen.borrow_mut().push(rate);
            !is_first && rate <= 37_123.0
        });
        assert_eq!(search.best(), Some(36_500.0));
    }

    #[test]
    fn a_busy_machine_makes_the_search_begin_again() {
        let (search, goal) = search(|rate, run| !(2..6).contains(&run) && rate <= 37_123.0);
        assert_eq!((search.best(), search.contradictions), (Some(37_100.0), 1));
        assert!(sentence(&goal).starts_with("The maximum throughput that meets p99=5ms is 37,100 calls/s"));
    }

    #[test]
    fn runs_that_contradict_each_other_give_no_answer() {
        let (search, goal) = search(|_, run| run % 2 == 0);
        assert!(search.has_given_up() && search.best().is_none());
        let said = sentence(&goal);
        for phrase in ["There is no answer for p99=5ms", "met it and", "missed it", "a longer --duration"] {
            assert!(said.contains(phrase), "{phrase}: {said}");
        }
    }

    #[test]
    fn an_answer_is_told_with_its_evidence_and_an_unfinished_search_as_one() {
        let (_, mut goal) = search(|rate, _| rate <= 37_123.0);
        assert_eq!(
            sentence(&goal),
            "The maximum throughput that meets p99=5ms is 36,500 calls/s, which met it in 2 of 2 runs; 38,100 calls/s \
             met it in 0 of 2."
        );
        goal.per_second = None;
        goal.trials.truncate(2);
        let said = sentence(&goal);
        assert!(
            said.starts_with("There is no answer for p99=5ms yet: 2,000 calls/s met it in 1 of 1"),
            "{said}"
        );
        goal.trials.clear();
        assert_eq!(sentence(&goal), "No rate was tried yet for p99=5ms.");
    }

    #[test]
    fn low_rates_are_measured_until_ten_calls_are_slower_than_the_percentile() {
        let length = |goal: &str, reads| {
            let load = Load { reads, ..crate::model::plan::tests::case(2).load };
            RunLength::new(&goal.parse::<Slo>().unwrap().for_load(&load).0, &load)
        };
        let seconds = |goal, rate| length(goal, 0.0).at(rate).as_secs();
        assert_eq!([seconds("p99=5ms", 1_000.0), seconds("p99=5ms", 50.0)], [10, 22]);
        assert_eq!([seconds("p99.9=5ms", 1_000.0), seconds("max=5ms", 1.0)], [11, 10]);
        // With half of the calls, it takes twice as long.
        assert_eq!(length("p99=5ms", 0.5).at(50.0).as_secs(), 44);
        assert_eq!(Search::new(length("p99=5ms", 0.0).lowest_rate()).lowest, 18.3);
        assert_eq!(Search::new(length("max=5ms", 0.0).lowest_rate()).lowest, 1.0);
    }

    #[test]
    fn rates_are_round() {
        assert_eq!([1234.0, 37_123.0, 12.0, 16.66].map(three_digits), [1230.0, 37_100.0, 12.0, 16.7]);
    }
}
