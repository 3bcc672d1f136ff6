//! Chooses the replica for a read that any replica may answer, in four steps:
//!
//! 1. **Current.** Stale replicas drop out, unless all are stale. So do those without a recent ping, unless the read
//!    should [wait](worth_waiting_for) for that.
//! 2. **Near.** With [`ReadFrom::Nearest`], replicas drop out whose shortest ping is [much longer](limit) than the best
//!    of the latest pings. A queue lengthens only the latest ones, so a busy replica never looks far.
//! 3. **Fast.** Replicas drop out at which the read would wait much longer than at the best. This finds those that are
//!    slow or lag behind, although they answer pings at once.
//! 4. **Least busy.** The replica with the fewest open calls gets the read. Among equals, [`ReadFrom::Nearest`] takes
//!    the fastest, and [`ReadFrom::Spread`] the next in turn.
//!
//! Reads cause the pings, so an idle client sends none.

use std::time::{Duration, Instant};

use super::{Route, Server};
use crate::model::settings::ReadFrom;

/// The time from the end of a ping to the next, while the client reads.
const PING_PAUSE: Duration = Duration::from_millis(500);

/// The time limit of a ping.
pub(crate) const PING_TIMEOUT: Duration = Duration::from_secs(2);

/// How long the result of a ping counts.
const PING_AGE_MAX: Duration = Duration::from_secs(5);

/// A difference of this size never counts. It is more than that between the zones of a region.
const SLACK_NS: u64 = 2_000_000;

/// How busy the link to a server is.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Load {
    pub(crate) open_calls: u32,
    /// The time that the server has recently needed for each open call.
    pub(crate) pace_ns: u64,
}

impl Load {
    /// Whether the server could get no reads at all because of its pace, and so no chance to show a better one.
    pub(crate) fn may_count_as_slow(self) -> bool {
        self.pace_ns > SLACK_NS
    }
}

/// What the pings of a server have found.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pinged {
    shortest_ns: u64,
    latest_ns: u64,
    /// Whether the server lacks changes, or has not answered.
    is_stale: bool,
    valid_until: Option<Instant>,
}

/// The server for a read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct ReadChoice {
    pub(crate) index: usize,
    pub(crate) confidence: Confidence,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Confidence {
    Sure,
    /// The server has no valid ping, and may be far or stale. So the read should wait for a moment.
    Guessed,
    /// The client avoids all servers. If this one answers, it is available again.
    LastResort,
}

/// How much a server is wanted for reads, the best first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Standing {
    Current,
    Unknown,
    Stale,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Candidate {
    index: usize,
    standing: Standing,
    shortest_ping_ns: u64,
    latest_ping_ns: u64,
    open_calls: u32,
    /// How long a read would take there.
    wait_ns: u64,
}

impl Server {
    fn candidate(&self, index: usize, now: Instant, load: Load) -> Candidate {
        let standing = match self.valid_ping(now) {
            Some(Pinged { is_stale: false, .. }) => Standing::Current,
            Some(Pinged { is_stale: true, .. }) => Standing::Stale,
            None => Standing::Unknown,
        };
        let shortest_ping_ns = self.pinged.map_or(u64::MAX, |pinged| pinged.shortest_ns);
        Candidate {
            index,
            standing,
            shortest_ping_ns,
            latest_ping_ns: self.pinged.map_or(u64::MAX, |pinged| pinged.latest_ns),
            open_calls: load.open_calls,
            wait_ns: shortest_ping_ns.max(load.pace_ns.saturating_mul(u64::from(load.open_calls) + 1)),
        }
    }

    fn valid_ping(&self, now: Instant) -> Option<Pinged> {
        self.pinged.filter(|pinged| pinged.valid_until.is_some_and(|until| now < until))
    }

    /// Asks for a new ping, because a new connection may take another path, or lead to another node.
    pub(super) fn outdate_pings(&mut self) {
        if let Some(pinged) = &mut self.pinged {
            pinged.valid_until = None;
            self.next_ping_at = None;
        }
    }
}

impl Route {
    /// Chooses the server for a read that any replica may answer. `load` describes the link at a position.
    pub(crate) fn server_for_read(
        &mut self,
        policy: ReadFrom,
        now: Instant,
        load: impl Fn(usize) -> Load,
    ) -> ReadChoice {
        let mut candidates = std::mem::take(&mut self.candidates);
        let candidate = |index: usize| self.servers[index].candidate(index, now, load(index));
        candidates.extend(self.available_readers().map(candidate));
        let choice = self.choose(policy, &mut candidates);
        candidates.clear();
        self.candidates = candidates;
        choice
    }

    fn choose(&mut self, policy: ReadFrom, candidates: &mut Vec<Candidate>) -> ReadChoice {
        let sure = |index| ReadChoice { index, confidence: Confidence::Sure };
        let best_standing = match candidates[..] {
            [] => {
                return ReadChoice {
                    index: self.longest_avoided_server(),
                    confidence: Confidence::LastResort,
                };
            }
            [only] => return sure(only.index),
            _ => candidates.iter().map(|candidate| candidate.standing).fold(Standing::Stale, Ord::min),
        };
        if let Some(index) = worth_waiting_for(candidates) {
            return ReadChoice { index, confidence: Confidence::Guessed };
        }
        candidates.retain(|candidate| candidate.standing == best_standing);
        if policy == ReadFrom::Nearest {
            let ping_max = limit(candidates.iter().map(|candidate| candidate.latest_ping_ns));
            candidates.retain(|candidate| candidate.shortest_ping_ns <= ping_max);
        }
        let wait_max = limit(candidates.iter().map(|candidate| candidate.wait_ns));
        let fast = candidates.iter().filter(|candidate| candidate.wait_ns <= wait_max);
        let least_busy = fast.min_by_key(|candidate| match policy {
            ReadFrom::Nearest => (candidate.open_calls, candidate.wait_ns),
            ReadFrom::Spread => {
                (candidate.open_calls, candidate.index.wrapping_sub(self.spread_cursor) as u64)
            }
        });
        let index = least_busy.expect("the best is within its own limit").index;
        self.spread_cursor = index + 1;
        sure(index)
    }

    /// Returns the servers to ping now. There are none if the client has no choice.
    pub(crate) fn take_due_pings(&mut self, now: Instant) -> Vec<usize> {
        let is_due = |index: &usize| self.servers[*index].next_ping_at.is_none_or(|at| now >= at);
        let due_readers = (0..self.servers.len()).filter(is_due).filter(|index| self.is_readable(*index));
        let mut due_readers = due_readers.peekable();
        if due_readers.peek().is_none() || self.available_readers().nth(1).is_none() {
            return Vec::new();
        }
        let due_readers: Vec<_> = due_readers.collect();
        for index in &due_readers {
            self.servers[*index].next_ping_at = Some(now + PING_TIMEOUT + PING_PAUSE);
        }
        due_readers
    }

    /// Notes that a ping has ended after this time.
    pub(crate) fn note_ping(&mut self, index: usize, took: Duration, is_stale: bool, now: Instant) {
        let server = &mut self.servers[index];
        let latest_ns = took.as_nanos() as u64;
        let shortest_ns =
            server.valid_ping(now).map_or(latest_ns, |pinged| pinged.shortest_ns.min(latest_ns));
        server.pinged =
            Some(Pinged { shortest_ns, latest_ns, is_stale, valid_until: Some(now + PING_AGE_MAX) });
        server.next_ping_at = Some(now + PING_PAUSE);
    }

    /// Notes that a ping has got no answer, so that the server comes last.
    pub(crate) fn note_failed_ping(&mut self, index: usize, now: Instant) {
        self.servers[index].pinged = None;
        self.note_ping(index, PING_TIMEOUT, true, now);
    }
}

/// The server without a valid ping that was nearest, if no current one is about as near.
fn worth_waiting_for(candidates: &[Candidate]) -> Option<usize> {
    let with = |standing| candidates.iter().filter(move |candidate| candidate.standing == standing);
    let unknown = with(Standing::Unknown).min_by_key(|candidate| candidate.shortest_ping_ns)?;
    let ping_max = limit([unknown.shortest_ping_ns]);
    with(Standing::Current).all(|current| current.shortest_ping_ns > ping_max).then_some(unknown.index)
}

/// The longest time that is about as good as the shortest of these.
fn limit(times_ns: impl IntoIterator<Item = u64>) -> u64 {
    times_ns.into_iter().fold(u64::MAX, u64::min).saturating_mul(2).saturating_add(SLACK_NS)
}

#[cfg(test)]
mod tests;
