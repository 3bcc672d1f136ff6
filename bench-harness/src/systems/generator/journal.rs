//! What the callers get in a run with faults: when their calls stop, how many succeed, and when the last one fails.
//!
//! All loads of a run share one journal. It reads no clock.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use quorate_client::load::{Failed, GAP_MIN, GAPS_MAX, Gap};

use crate::model::plan::Case;

/// A system counts as recovered only if calls have succeeded for this long after the last failed call.
const RECOVERED_TIME_MIN: Duration = Duration::from_secs(1);

/// The shortest phase for which call rates are reported. The rates of a shorter phase would be mostly noise.
const PHASE_MIN: Duration = Duration::from_millis(100);

#[derive(Debug)]
pub(crate) struct Journal {
    start: Instant,
    timeout: Duration,
    /// Whether the load has writes. If so, only writes count for outages, which reads at a follower would hide.
    has_writes: bool,
    open: u64,
    has_surge: bool,
    /// Since when calls have waited or failed, and none has succeeded.
    stopped: Option<Instant>,
    stops: Vec<Range<Instant>>,
    /// The writes that were acknowledged in each second.
    pub(crate) answered: Vec<u64>,
    /// The latencies of the calls that were due in each second, if the run has a surge. It then has several loads,
    /// whose percentiles cannot be added.
    pub(crate) latencies_us_by_second: BTreeMap<u64, Histogram<u32>>,
    pub(crate) phases: Vec<Phase>,
}

/// The time from a fault to the next one, or to the end of the run.
#[derive(Debug)]
pub(crate) struct Phase {
    begin: Instant,
    end: Option<Instant>,
    made: u64,
    /// Calls that succeeded in this phase, within the timeout of when they were due.
    good: u64,
    /// When the latest call that succeeded in time was due.
    last_good: Option<Instant>,
    /// When the latest call that failed or succeeded too late was due.
    last_bad: Option<Instant>,
}

impl Journal {
    pub(crate) fn new(case: &Case, start: Instant) -> Self {
        let load = &case.load;
        Self {
            start,
            timeout: load.deadline,
            has_writes: load.reads < 1.0,
            open: 0,
            has_surge: case.has_surge(),
            stopped: None,
            stops: Vec::new(),
            answered: Vec::new(),
            latencies_us_by_second: BTreeMap::new(),
            phases: Vec::new(),
        }
    }

    pub(crate) fn begin_phase(&mut self, now: Instant) {
        self.end_phase(now);
        self.phases.push(Phase { begin: now, end: None, made: 0, good: 0, last_good: None, last_bad: None });
    }

    /// Calls that end after the last phase still count for its recovery, but not for its rates.
    pub(crate) fn end_phase(&mut self, now: Instant) {
        if let Some(phase) = self.phases.last_mut() {
            phase.end = Some(now);
        }
    }

    pub(super) fn begin_call(&mut self, is_write: bool, now: Instant) {
        if is_write == self.has_writes {
            self.open += 1;
            self.stopped.get_or_insert(now);
        }
        if let Some(phase) = self.phases.last_mut() {
            phase.made += u64::from(phase.end.is_none());
        }
    }

    pub(super) fn end_call(&mut self, is_write: bool, due: Instant, failure: Option<Failed>, now: Instant) {
        let has_succeeded = failure.is_none();
        let due_second = (due - self.start).as_secs();
        if failure != Some(Failed::Refused) && self.has_surge {
            let empty = || Histogram::new(2).expect("a histogram can have two digits");
            *self.latencies_us_by_second.entry(due_second).or_insert_with(empty) +=
                (now - due).as_micros() as u64;
        }
        if is_write == self.has_writes {
            self.open -= 1;
            if has_succeeded {
                self.end_stop(now);
            }
        }
        if is_write && has_succeeded {
            let second = (now - self.start).as_secs() as usize;
            self.answered.resize(self.answered.len().max(second + 1), 0);
            self.answered[second] += 1;
        }
        let Some(phase) = self.phases.last_mut() else { return };
        if has_succeeded && now - due <= self.timeout {
            phase.good += u64::from(phase.end.is_none());
            phase.last_good = phase.last_good.max(Some(due));
        } else {
            phase.last_bad = phase.last_bad.max(Some(due));
        }
    }

    fn end_stop(&mut self, now: Instant) {
        self.stops.extend(self.stopped.filter(|begin| now - *begin >= GAP_MIN).map(|begin| begin..now));
        self.stopped = (self.open > 0).then_some(now);
        if self.stops.len() == 2 * GAPS_MAX {
            self.stops.sort_by_key(|stop| Reverse(stop.end - stop.start));
            self.stops.truncate(GAPS_MAX);
            self.stops.sort_by_key(|stop| stop.start);
        }
    }

    /// The stops of a run that began at `since`, in their order.
    pub(crate) fn stops(&self, since: Instant, length: Duration) -> Vec<Gap> {
        let stops = self.stops.iter().cloned().chain(self.stopped.map(|begin| begin..since + length));
        stops
            .map(|stop| Gap {
                begin: stop.start - since,
                end: Some(stop.end - since).filter(|end| *end < length),
            })
            .filter(|stop| stop.begin + GAP_MIN <= length)
            .collect()
    }

    /// The time from the beginning of a phase until calls went on, and no new one failed. None if it ended first.
    pub(crate) fn recovery(&self, phase: &Phase) -> Option<Duration> {
        let last_good = phase.last_good.filter(|due| *due >= phase.begin)?;
        let last_bad = phase.last_bad.filter(|due| *due >= phase.begin);
        let went_on = self
            .stops
            .iter()
            .find(|stop| stop.start <= phase.begin && stop.end >= phase.begin + GAP_MIN)
            .map(|stop| stop.end);
        last_bad
            .is_none_or(|last_bad| last_good >= last_bad + RECOVERED_TIME_MIN)
            .then(|| last_bad.max(went_on).unwrap_or(phase.begin) - phase.begin)
    }
}

impl Phase {
    pub(crate) fn offered_per_second(&self) -> Option<f64> {
        self.per_second(self.made)
    }

    pub(crate) fn goodput_per_second(&self) -> Option<f64> {
        self.per_second(self.good)
    }

    fn per_second(&self, calls: u64) -> Option<f64> {
        let length = self.end? - self.begin;
        (length >= PHASE_MIN).then(|| calls as f64 / length.as_secs_f64())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::plan::tests::case;

    const MS: Duration = Duration::from_millis(1);

    /// A run of 20 s with a timeout of 5 s, a fault from 4 s to 8 s, and ten calls a second. `call` says for a due time
    /// when the call ends, and whether it succeeds.
    fn run(is_write: bool, call: impl Fn(u32) -> (u32, bool)) -> Journal {
        let start = Instant::now();
        let mut case = case(2);
        case.load.reads = f64::from(!is_write);
        case.faults = ["4s surge 5x", "8s surge 1x"].map(|fault| fault.parse().unwrap()).into();
        let mut journal = Journal::new(&case, start);
        let calls: Vec<_> = (0..20_000).step_by(100).map(|due| (due, call(due))).collect();
        for ms in 0..30_000 {
            let now = start + ms * MS;
            match ms {
                4_000 | 8_000 => journal.begin_phase(now),
                20_000 => journal.end_phase(now),
                _ => {}
            }
            for &(due, (end, has_succeeded)) in &calls {
                if ms == due {
                    journal.begin_call(is_write, now);
                } else if ms == end {
                    journal.end_call(
                        is_write,
                        start + due * MS,
                        (!has_succeeded).then_some(Failed::Refused),
                        now,
                    );
                }
            }
        }
        journal
    }

    fn stops(journal: &Journal) -> Vec<(u128, Option<u128>)> {
        let stops = journal.stops(journal.start, 20_000 * MS);
        stops.iter().map(|stop| (stop.begin.as_millis(), stop.end.map(|end| end.as_millis()))).collect()
    }

    fn recovery_ms(journal: &Journal) -> Option<u128> {
        journal.recovery(&journal.phases[1]).map(|time| time.as_millis())
    }

    #[test]
    fn a_second_has_the_latency_of_each_call_that_was_due_in_it_and_not_refused() {
        let journal = run(true, |due| (due + if due == 5_900 { 1_600 } else { 10 }, due != 5_000));
        let second = &journal.latencies_us_by_second[&5];
        assert!(second.len() == 9 && second.equivalent(second.value_at_quantile(0.99), 1_600_000));
    }

    #[test]
    fn the_time_between_two_calls_is_no_stop() {
        let journal = run(true, |due| (due + 1, true));
        assert_eq!((stops(&journal), recovery_ms(&journal)), (vec![], Some(0)));
    }

    #[test]
    fn a_stop_outlasts_the_calls_that_time_out_or_are_refused_in_it() {
        for (is_write, failure_ms) in [(true, 1), (true, 50), (false, 50)] {
            let fails = |due| (4_000..15_000).contains(&due);
            let journal =
                run(is_write, |due| if fails(due) { (due + failure_ms, false) } else { (due + 1, true) });
            assert_eq!((stops(&journal), recovery_ms(&journal)), (vec![(4_000, Some(15_001))], Some(7_001)));
        }
    }

    #[test]
    fn a_collapse_has_no_end_and_no_recovery() {
        let journal = run(true, |due| if due < 6_000 { (due + 1, true) } else { (due + 5_000, false) });
        assert_eq!((stops(&journal), recovery_ms(&journal)), (vec![(6_000, None)], None));
    }

    #[test]
    fn recovery_lasts_until_the_last_failure_although_other_calls_succeed() {
        let journal = run(true, |due| (due + 1, due % 200 == 0 || due > 10_000));
        let fault = &journal.phases[0];
        assert_eq!((fault.offered_per_second(), fault.goodput_per_second()), (Some(10.0), Some(5.0)));
        assert_eq!(recovery_ms(&journal), Some(1_900));
        assert_eq!(recovery_ms(&run(true, |due| (due + 1, due % 500 > 0))), None);
    }

    #[test]
    fn an_answer_that_comes_after_the_timeout_is_no_goodput() {
        let journal = run(true, |due| (due + 5_001, true));
        assert_eq!((journal.phases[0].goodput_per_second(), recovery_ms(&journal)), (Some(0.0), None));
    }
}
