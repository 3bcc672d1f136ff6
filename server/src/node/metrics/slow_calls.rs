//! Logs the requests that were slow, and where their time went.
//!
//! For a write, the line says how long after its arrival its entry was durable on this node, and when it was
//! committed. To know this, the module records in each iteration of the event loop up to which entry the log is
//! durable and committed. So it need not record anything for each request.

use quorate_protocol::Index;
use quorate_protocol::request::Consistency;

use super::times::Times;
use crate::node::operation::Operation;
use crate::replica::Time;

/// The greatest number of lines within [`PERIOD`]. Further slow requests are only counted.
const LINES_MAX: u32 = 10;

const PERIOD: Time = Time::from_secs(1);

/// What must be known about a request to count it in the metrics, and to log it if it is slow.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Call {
    pub(super) kind: CallKind,
    pub(crate) arrived: Time,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum CallKind {
    Write,
    LinearizableRead,
    SessionRead,
    LocalRead,
    Session,
    Watch,
    Cluster,
    Other,
}

/// Writes log messages about slow requests.
#[derive(Debug)]
pub(super) struct SlowCalls {
    /// Requests that take at least this long are logged.
    from: Time,
    durable: Reached,
    committed: Reached,
    lines: Lines,
}

/// When each entry of this node's log reached a state, for example when it became durable.
#[derive(Debug, Default)]
struct Reached {
    last: Index,
    times: Times,
}

/// How many lines were written and left out since `began`.
#[derive(Clone, Copy, Debug, Default)]
struct Lines {
    began: Time,
    written: u32,
    left_out: u64,
}

impl Call {
    /// Describes a request that arrives now.
    pub(in crate::node) fn new(operation: &Operation<'_>, now: Time) -> Self {
        let kind = match operation {
            Operation::Write { .. } => CallKind::Write,
            Operation::Read { consistency, .. } => match consistency {
                Consistency::Linearizable | Consistency::LinearizableAtMember => CallKind::LinearizableRead,
                Consistency::Session(_) => CallKind::SessionRead,
                Consistency::Local => CallKind::LocalRead,
            },
            Operation::OpenSession | Operation::CloseSession { .. } => CallKind::Session,
            Operation::Watch { .. } => CallKind::Watch,
            Operation::Admit { .. } | Operation::Configure(_) | Operation::HandOver { .. } => {
                CallKind::Cluster
            }
            _ => CallKind::Other,
        };
        Self { kind, arrived: now }
    }

    /// What the request is, for a log line.
    fn name(&self) -> &'static str {
        match self.kind {
            CallKind::Write => "write",
            CallKind::LinearizableRead => "linearizable read",
            CallKind::SessionRead => "session read",
            CallKind::LocalRead => "local read",
            CallKind::Session => "opening or end of a session",
            CallKind::Watch => "watch",
            CallKind::Cluster => "change of the leader or the members",
            CallKind::Other => "request",
        }
    }

    /// What the request has waited for, if it has no entry in the log.
    fn wait(&self) -> &'static str {
        match self.kind {
            CallKind::LinearizableRead => "it waited for other nodes to confirm the leader",
            CallKind::SessionRead => "it waited until this node had applied what the client has seen",
            CallKind::LocalRead => "it waited until earlier reads were answered",
            _ => "it waited for other nodes",
        }
    }
}

impl SlowCalls {
    pub(super) fn new(from: Time) -> Self {
        Self { from, durable: Reached::default(), committed: Reached::default(), lines: Lines::default() }
    }

    /// Called in each iteration of the event loop, before requests are answered. Records up to which entry the log
    /// is durable and committed.
    pub(super) fn note_progress(&mut self, now: Time, durable: Index, committed: Index) {
        self.durable.reach(durable, now);
        self.committed.reach(committed, now);
        let left_out = self.lines.renew(now);
        if left_out > 0 {
            tracing::warn!("{left_out} more slow requests were not logged");
        }
    }

    /// Logs a request if it was slow. `ending` is the name of `outcome` in log lines and metrics.
    pub(super) fn answered(&mut self, call: &Call, took: Time, entry: Option<Index>, ending: &'static str) {
        if took >= self.from && self.lines.take() {
            tracing::warn!(outcome = ending, "{}", self.describe(call, took, entry));
        }
    }

    fn describe(&self, call: &Call, took: Time, entry: Option<Index>) -> String {
        let text = format!("slow {}: answered after {} ms; ", call.name(), took.as_millis());
        let Some(index) = entry else { return text + call.wait() };
        let when = |reached: &Reached| match reached.at(index) {
            Some(at) => format!("after {} ms", at.saturating_sub(call.arrived).as_millis()),
            None => "not yet".to_owned(),
        };
        text + &format!("on this node's disk: {}; committed: {}", when(&self.durable), when(&self.committed))
    }
}

impl Reached {
    /// Records that the entries up to `last` have reached the state. `last` is lower than before if the log
    /// was truncated.
    fn reach(&mut self, last: Index, now: Time) {
        if last > self.last {
            self.times.push(self.last + 1, now);
        }
        self.last = last;
    }

    /// When the entry at `index` reached the state; `None` if it has not.
    fn at(&self, index: Index) -> Option<Time> {
        self.times.of(index).filter(|_| index <= self.last).map(|(time, _)| time)
    }
}

impl Lines {
    /// Begins a new period if the last one is over. Returns how many log lines were left out in the period
    /// that ended, or 0 if none ended.
    fn renew(&mut self, now: Time) -> u64 {
        match now.saturating_sub(self.began) >= PERIOD {
            true => std::mem::replace(self, Self { began: now, ..Self::default() }).left_out,
            false => 0,
        }
    }

    /// Whether another line may be written in this period.
    fn take(&mut self) -> bool {
        let may_write = self.written < LINES_MAX;
        match may_write {
            true => self.written += 1,
            false => self.left_out += 1,
        }
        may_write
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::operation::Query;

    fn ms(millis: u64) -> Time {
        Time::from_millis(millis)
    }

    #[test]
    fn a_line_says_where_the_time_went() {
        let mut slow = SlowCalls::new(ms(10));
        slow.note_progress(ms(90), 6, 6);
        slow.note_progress(ms(103), 7, 6);
        slow.note_progress(ms(900), 8, 7);
        let opening = Call::new(&Operation::OpenSession, ms(100));
        let describe = |index| slow.describe(&opening, ms(800), Some(index));
        let answered = "slow opening or end of a session: answered after 800 ms; on this node's disk: ";
        assert_eq!(describe(7), format!("{answered}after 3 ms; committed: after 800 ms"));
        assert_eq!(describe(8), format!("{answered}after 800 ms; committed: not yet"));
        assert_eq!(describe(9), format!("{answered}not yet; committed: not yet"));
        let read = Operation::Read { consistency: Consistency::Linearizable, query: Query::Key(b"a") };
        let line = slow.describe(&Call::new(&read, ms(0)), ms(20), None);
        assert!(line.ends_with("after 20 ms; it waited for other nodes to confirm the leader"), "{line}");
    }

    #[test]
    fn an_entry_that_replaces_a_truncated_one_has_a_time_of_its_own() {
        let mut durable = Reached::default();
        durable.reach(5, ms(1));
        durable.reach(3, ms(2));
        assert_eq!((durable.at(3), durable.at(4)), (Some(ms(1)), None));
        durable.reach(4, ms(3));
        assert_eq!((durable.at(3), durable.at(4), durable.at(5)), (Some(ms(1)), Some(ms(3)), None));
    }

    #[test]
    fn ten_lines_a_second_are_written_and_the_others_are_counted() {
        let mut lines = Lines::default();
        assert_eq!((0..15).filter(|_| lines.take()).count(), 10);
        assert_eq!([lines.renew(ms(999)), lines.renew(ms(1000)), lines.renew(ms(2000))], [0, 5, 0]);
        assert!(lines.take());
    }
}
