//! Counts the answers to clients, and measures how long writes and reads take.
//!
//! Each answer raises a counter, and the answer to a write or a read also adds a value to a histogram.
//! Neither is a part of the [status](quorate_protocol::response::Status), because the protocol fixes which
//! fields a status has.

use hdrhistogram::Histogram;
use quorate_protocol::response::{Outcome, Refusal, WriteResult};
use quorate_protocol::{Index, extension};

use super::histograms::{self, EqualTimes};
use super::slow_calls::{Call, CallKind, SlowCalls};
use crate::replica::Time;

/// Kinds of requests that are counted together.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum CallGroup {
    Writes,
    Reads,
    Others,
}

/// How a request has ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Ending {
    Ok,
    ConditionFailed,
    Unknown,
    NotLeader,
    NoQuorum,
    NotReady,
    Overloaded,
    Blocked,
    Behind,
    Stopping,
    /// Refused for any other reason.
    Refused,
}

/// The number of answers and the latency of writes and reads since the node started.
#[derive(Clone, Debug)]
pub(crate) struct CallMetrics {
    /// The number of answers, by [`CallGroup`] and [`Ending`].
    pub(crate) answers: [[u64; Ending::ALL.len()]; 3],
    /// The microseconds from the arrival of a write to its answer. Writes that were refused do not count.
    pub(crate) write_us: Histogram<u64>,
    /// The same for reads of a key and for the pages of scans. A read that is answered at once counts as 0,
    /// because the clock is read only once for each event.
    pub(crate) read_us: Histogram<u64>,
    /// Two kinds of the answers that count as refused: those for another shard, and batches across slots.
    pub(crate) moved: u64,
    pub(crate) across_slots: u64,
}

/// The counters and latencies of requests, and the log of slow ones.
#[derive(Debug)]
pub struct Calls {
    /// The time of the current event.
    now: Time,
    metrics: CallMetrics,
    /// The last latency of writes and of reads, which `metrics` does not have yet.
    last_writes: EqualTimes,
    last_reads: EqualTimes,
    /// `None` if slow calls are not logged.
    slow: Option<SlowCalls>,
}

impl CallKind {
    fn group(self) -> CallGroup {
        match self {
            Self::Write => CallGroup::Writes,
            Self::LinearizableRead | Self::SessionRead | Self::LocalRead => CallGroup::Reads,
            Self::Session | Self::Watch | Self::Cluster | Self::Other => CallGroup::Others,
        }
    }
}

impl CallMetrics {
    fn new() -> Self {
        Self {
            answers: Default::default(),
            write_us: histograms::of_micros(),
            read_us: histograms::of_micros(),
            moved: 0,
            across_slots: 0,
        }
    }

    /// How many requests of a group have ended in each way.
    pub(crate) fn by_outcome(&self, group: CallGroup) -> impl Iterator<Item = (&'static str, u64)> {
        Ending::ALL.into_iter().map(Ending::name).zip(self.answers[group as usize])
    }
}

impl Calls {
    /// Begins to count at zero. Requests that take at least `slow` are logged, unless `slow` is zero.
    pub(crate) fn new(slow: Time) -> Self {
        Self {
            now: Time::ZERO,
            metrics: CallMetrics::new(),
            last_writes: EqualTimes::default(),
            last_reads: EqualTimes::default(),
            slow: (!slow.is_zero()).then(|| SlowCalls::new(slow)),
        }
    }

    pub(crate) fn metrics(&self) -> CallMetrics {
        let mut metrics = self.metrics.clone();
        self.last_writes.add_to(&mut metrics.write_us);
        self.last_reads.add_to(&mut metrics.read_us);
        metrics
    }

    /// Sets the current time. The node calls this before it handles an event.
    pub(crate) fn begin_event(&mut self, now: Time) {
        self.now = now;
    }

    /// Called in each iteration of the event loop, before this node answers requests. `durable` is the last
    /// durable entry of this node's log, and `committed` is the last committed one.
    pub(crate) fn begin_answers(&mut self, now: Time, durable: Index, committed: Index) {
        self.now = now;
        if let Some(slow) = &mut self.slow {
            slow.note_progress(now, durable, committed);
        }
    }

    /// Records an answer. Only the last answer to a request counts. `entry` is the index of the request's log entry.
    /// A receipt does not tell it, as a shard adds an offset there.
    pub(crate) fn answered(&mut self, call: &Call, mut entry: Option<Index>, outcome: &Outcome<'_>) {
        match outcome {
            Outcome::Unknown { index, .. } => entry = Some(*index),
            Outcome::Refused(refusal) => {
                self.metrics.moved += u64::from(refusal.is_moved());
                self.metrics.across_slots += u64::from(refusal.is_across_slots());
            }
            _ => {}
        }
        if outcome.is_last() {
            self.record(call, Ending::of(outcome), !matches!(outcome, Outcome::Refused(_)), entry);
        }
    }

    /// Like [`answered`](Self::answered), for the result of an extension.
    pub(crate) fn answered_extension(
        &mut self,
        call: &Call,
        entry: Option<Index>,
        outcome: &extension::Outcome<'_>,
    ) {
        use extension::WriteResult::{Applied, ConditionFailed, Counted};
        let ending = match outcome {
            extension::Outcome::Written { result, .. } => match result {
                Applied { .. } | Counted(_) => Ending::Ok,
                ConditionFailed { .. } => Ending::ConditionFailed,
                _ => Ending::Refused,
            },
            _ => Ending::Ok,
        };
        if outcome.is_last() {
            self.record(call, ending, true, entry);
        }
    }

    #[inline]
    fn record(&mut self, call: &Call, ending: Ending, was_tried: bool, entry: Option<Index>) {
        self.metrics.answers[call.kind.group() as usize][ending as usize] += 1;
        let took = self.now.saturating_sub(call.arrived);
        match call.kind.group() {
            CallGroup::Writes if was_tried => self.last_writes.record(took, &mut self.metrics.write_us),
            CallGroup::Reads if was_tried => self.last_reads.record(took, &mut self.metrics.read_us),
            _ => {}
        }
        if let Some(slow) = &mut self.slow
            && call.kind != CallKind::Watch
        {
            // A watch is left out, because it lasts as long as its client wants.
            slow.answered(call, took, entry, ending.name());
        }
    }
}

impl Ending {
    /// All endings, in the order in which they are declared.
    const ALL: [Self; 11] = [
        Self::Ok,
        Self::ConditionFailed,
        Self::Unknown,
        Self::NotLeader,
        Self::NoQuorum,
        Self::NotReady,
        Self::Overloaded,
        Self::Blocked,
        Self::Behind,
        Self::Stopping,
        Self::Refused,
    ];

    fn of(outcome: &Outcome<'_>) -> Self {
        match outcome {
            Outcome::Written { result: WriteResult::ConditionFailed { .. }, .. } => Self::ConditionFailed,
            Outcome::Unknown { .. } => Self::Unknown,
            Outcome::Refused(refusal) => match refusal {
                Refusal::NotLeader { .. } => Self::NotLeader,
                Refusal::NoQuorum { .. } => Self::NoQuorum,
                Refusal::NotReady(_) => Self::NotReady,
                Refusal::Overloaded(_) => Self::Overloaded,
                Refusal::Blocked(_) => Self::Blocked,
                Refusal::Behind { .. } => Self::Behind,
                Refusal::Stopping => Self::Stopping,
                _ => Self::Refused,
            },
            _ => Self::Ok,
        }
    }

    /// The name in metrics and log lines.
    fn name(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::ConditionFailed => "condition_failed",
            Self::Unknown => "unknown",
            Self::NotLeader => "not_leader",
            Self::NoQuorum => "no_quorum",
            Self::NotReady => "not_ready",
            Self::Overloaded => "overloaded",
            Self::Blocked => "blocked",
            Self::Behind => "behind",
            Self::Stopping => "stopping",
            Self::Refused => "refused",
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::node::operation::{Operation, Query};
    use quorate_protocol::request::{Consistency, Mutation, WriteOptions};

    use super::*;

    fn ms(millis: u64) -> Time {
        Time::from_millis(millis)
    }

    fn write(arrived: Time) -> Call {
        let write = extension::Write::One(Mutation::Delete { key: b"a" });
        Call::new(&Operation::Write { options: WriteOptions::default(), write }, arrived)
    }

    fn read(consistency: Consistency) -> Call {
        Call::new(&Operation::Read { consistency, query: Query::Key(b"a") }, Time::ZERO)
    }

    #[test]
    fn each_answer_is_counted_by_its_outcome_and_only_calls_that_were_tried_are_measured() {
        let mut calls = Calls::new(Time::ZERO);
        calls.begin_event(ms(30));
        calls.answered(&write(ms(10)), None, &Outcome::Unknown { index: 1, copies: 1 });
        calls.answered(&write(ms(20)), None, &Outcome::Refused(Refusal::Stopping));
        calls.answered(&read(Consistency::Local), None, &Outcome::Refused(Refusal::TokenLost));
        calls.answered(&read(Consistency::Linearizable), None, &Outcome::Pong);
        let metrics = calls.metrics();
        let counted = |group| metrics.by_outcome(group).filter(|(_, count)| *count > 0).collect::<Vec<_>>();
        assert_eq!(counted(CallGroup::Writes), [("unknown", 1), ("stopping", 1)]);
        assert_eq!(counted(CallGroup::Reads), [("ok", 1), ("refused", 1)]);
        assert!(counted(CallGroup::Others).is_empty());
        assert_eq!(metrics.write_us.len(), 1);
        assert!((metrics.write_us.min()..=metrics.write_us.max()).contains(&20_000));
        assert_eq!(metrics.read_us.len(), 1);
        assert!((metrics.read_us.min()..=metrics.read_us.max()).contains(&30_000));
    }

    #[test]
    fn calls_of_equal_latency_are_all_measured_once() {
        let mut calls = Calls::new(Time::ZERO);
        for (count, micros) in (1..).zip([7, 7, 7, 9, 7]) {
            calls.begin_event(Time::from_micros(micros));
            calls.answered(&read(Consistency::Local), None, &Outcome::Pong);
            calls.answered(&write(Time::from_micros(2)), None, &Outcome::Pong);
            let CallMetrics { read_us, write_us, .. } = calls.metrics();
            assert_eq!((read_us.len(), read_us.min()), (count, 7));
            assert_eq!((write_us.len(), write_us.min()), (count, 5));
        }
        assert_eq!(calls.metrics().read_us.count_at(7), 4);
        assert_eq!(calls.metrics().write_us.count_at(5), 4);
    }
}
