//! Writes that wait to be appended, because the log is too slow to take them.
//!
//! An entry cannot be taken back, so the log takes only as much as its [`LogWindow`] allows. Further writes wait here
//! for their [`Turns`], and are refused once they can no longer commit in time.
//!
//! A retry whose entry is in the log waits here, too. Once that entry is applied, its session has the answer.
//!
//! Without an overload, a write only passes [`WriteQueue::admit_at_once`]. Otherwise it enters by [`WriteQueue::keep`],
//! and leaves by [`WriteQueue::next`] at the end of an iteration, or by [`WriteQueue::take_too_late_writes`]. It
//! then passes the checks in `node/running/requests.rs` again, on its way to
//! [`Writes::write`](super::Writes::write).

use std::collections::BTreeMap;

use quorate_protocol::Index;
use quorate_protocol::response::{LOG_OVERLOADED, Refusal};
use quorate_protocol::window::LogWindow;

use super::HeldWrite;
use super::turns::Turns;
use crate::node::base::Context;
use crate::node::effects::{ClientId, Effects};
use crate::node::requester::Requester;
use crate::replica::{Replica, Time, time_limit};

/// The first batch of waiting writes ends at the window's size divided by this number. One batch of the whole window
/// would leave the links idle while its acknowledgement travels. The next batch may fill the window, because
/// iterations can be slow in an overload.
const FIRST_BATCH_PARTS: usize = 4;

/// A write that waits behind no other write may take this many times the log's recent latency. Without a
/// margin, the jitter of a long route would count as a queue, and lower this leader's rank.
const SINGLE_WRITE_MARGIN: f64 = 4.0 / 3.0;

/// The deadline of a write that its client has given up. Its refusal is no sign of overload.
const CANCELLED_DEADLINE: Time = Time::ZERO;

/// Why a write leaves the queue.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Verdict {
    /// The write need not wait any longer.
    Proceed,
    /// The write cannot commit before its deadline, or its client has cancelled it.
    TooLate,
}

/// The delays and refusals of writes since the last measurement.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Delays {
    /// The longest time in the queue plus the longest in the log.
    pub(crate) longest: Time,
    /// How long a write may take if it waits behind no other write.
    pub(crate) single_write: Time,
    /// Whether a write was refused for overload.
    pub(crate) has_refused: bool,
}

/// The leader's admission control: the window of its log, and the writes that wait before it.
#[derive(Debug, Default)]
pub(crate) struct WriteQueue {
    log: LogWindow,
    waiting: Turns,
    /// The retries, by the entry that they wait for.
    retries: BTreeMap<Index, Vec<HeldWrite>>,
    /// The memory of the writes in `waiting` and `retries`.
    memory_bytes: usize,
    /// The window's limit for the new writes of this iteration.
    limit: Option<usize>,
    /// The last index of the newest batch with a write that the window has admitted. It is [`Index::MAX`] while
    /// that batch is still growing.
    last_admitted: Index,
    /// Whether this iteration's batch has a write from the queue.
    batch_has_waited: bool,
    previous_batch_has_waited: bool,
    /// Whether the last iteration has left work for the next.
    has_more_to_do: bool,
    delays: Delays,
}

impl WriteQueue {
    pub(crate) fn is_empty(&self) -> bool {
        self.memory_bytes == 0
    }

    /// Admits a new write if it may be appended at once, and returns whether it may. The write counts as one byte,
    /// because its entry is not encoded yet. So the last admitted write may overfill the window.
    #[inline]
    pub(super) fn admit_at_once(&mut self, context: &Context<'_>, requester: &Requester) -> bool {
        // A new write must not overtake those that wait for their turn.
        if !self.waiting.is_empty() {
            return false;
        }

        // The limit is computed only once in an iteration, because every write comes through here. So the window
        // learns the timeout of only the first write in each iteration.
        let limit = *self.limit.get_or_insert_with(|| {
            self.log.note_timeout(requester.timeout());
            self.log.limit(context.now, false)
        });
        self.try_admit(context, 1, limit)
    }

    /// Admits a write of this size to this iteration's batch if it fits into the window. Returns whether it does.
    #[inline]
    fn try_admit(&mut self, context: &Context<'_>, bytes: usize, limit: usize) -> bool {
        let load = self.log.window.load() + context.replica.batch_bytes();
        // A write of any size fits once all admitted writes are applied. If it waited for an empty window, it
        // could starve: entries with priority bypass the queue, and may keep the log busy for ever.
        let fits = load + bytes <= limit || self.last_admitted <= context.replica.applied();
        if fits {
            self.last_admitted = Index::MAX;
        }
        fits
    }

    /// Lets a new write wait until the window admits it.
    pub(crate) fn keep(&mut self, context: &Context<'_>, write: HeldWrite) -> Result<(), Refusal> {
        if !self.reserve_memory(context, &write) {
            return Err(self.refuse(context, &write.requester));
        }

        // The window shrinks to suit the shortest timeout. It ignores a *flood*, a connection that has recently
        // had a write refused. Its retries have little time left, and would shrink the batches just when large
        // ones are needed.
        if !self.waiting.is_flood(context.now, write.requester.client) {
            self.log.note_timeout(write.requester.timeout());
        }
        self.waiting.push(context.now, write);
        Ok(())
    }

    /// Lets a retry wait for its entry. It is never refused, as that would say that the write does not happen.
    pub(super) fn keep_retry(
        &mut self,
        context: &Context<'_>,
        index: Index,
        write: HeldWrite,
        effects: &mut impl Effects,
    ) {
        match self.reserve_memory(context, &write) {
            true => self.retries.entry(index).or_default().push(write),
            false => tell_unknown(&write, index, context.replica, effects),
        }
    }

    /// Reserves memory for a write that has to wait. Returns false if there is none.
    fn reserve_memory(&mut self, context: &Context<'_>, write: &HeldWrite) -> bool {
        // Waiting writes and uncommitted entries share one limit.
        let has_memory =
            self.memory_bytes + context.replica.pending_bytes() < self.memory_limit(context, write);
        if has_memory {
            self.memory_bytes += write.memory_bytes();
        }
        has_memory
    }

    /// The memory in use from which this write may not wait.
    ///
    /// ```text
    /// the connection uses at most half of an equal share   uncommitted_bytes_max
    /// otherwise                                            7/8 × uncommitted_bytes_max
    /// ```
    ///
    /// Without the reserve, busy connections could take all memory, and the others would never get a turn.
    fn memory_limit(&self, context: &Context<'_>, write: &HeldWrite) -> usize {
        let bytes_max = context.base.settings.uncommitted_bytes_max;
        let equal_share = bytes_max / (self.waiting.connections() + 1);
        let connection_bytes = self.waiting.memory_bytes_of(write.requester.client) + write.memory_bytes();
        if connection_bytes > equal_share / 2 { bytes_max - bytes_max / 8 } else { bytes_max }
    }

    fn release_memory(&mut self, write: &HeldWrite) {
        self.memory_bytes -= write.memory_bytes();
    }

    /// Takes the next write that need not wait any longer. It must be served before this is called again.
    pub(crate) fn next(&mut self, context: &Context<'_>) -> Option<(HeldWrite, Verdict)> {
        let first = self.waiting.firsts().next()?;
        let requester = first.requester;
        let limit = self.log.limit(context.now, true);
        // A large write needs only half of the window, as small ones that pass it may never leave more.
        let bytes = first.bytes.len().min(limit / 2);
        let is_batch_full =
            !self.previous_batch_has_waited && context.replica.batch_bytes() > limit / FIRST_BATCH_PARTS;
        let is_flood = self.waiting.is_flood(context.now, requester.client);

        let verdict = if !takes_writes(context) {
            // Waiting would not help. The write goes on to the check that refuses it with the real cause.
            Verdict::Proceed
        } else if would_miss_deadline(&mut self.log, context.now, &requester, is_flood) {
            Verdict::TooLate
        } else if !is_batch_full && self.try_admit(context, bytes, limit) {
            self.batch_has_waited = true;
            Verdict::Proceed
        } else {
            return None;
        };

        let write = self.waiting.pop(verdict == Verdict::Proceed)?;
        self.release_memory(&write);
        Some((write, verdict))
    }

    /// Whether another iteration could take a write, even if no event comes.
    pub(crate) fn has_more_to_do(&self) -> bool {
        self.has_more_to_do
    }

    /// Takes the writes that can no longer commit in time, wherever they are in the queue.
    pub(crate) fn take_too_late_writes(&mut self, now: Time) -> Vec<HeldWrite> {
        let too_late = self.waiting.take_all(now, |write, is_flood| {
            would_miss_deadline(&mut self.log, now, &write.requester, is_flood)
        });
        too_late.iter().for_each(|write| self.release_memory(write));
        too_late
    }

    /// Takes the retries of the next entry that is applied.
    pub(super) fn next_retries(&mut self, applied: Index) -> Option<(Index, Vec<HeldWrite>)> {
        let (index, retries) =
            self.retries.first_entry().filter(|first| *first.key() <= applied)?.remove_entry();
        retries.iter().for_each(|write| self.release_memory(write));
        Some((index, retries))
    }

    /// Answers the retries that cannot wait for their entries any longer.
    pub(super) fn end_retries(
        &mut self,
        replica: &Replica,
        is_over: impl Fn(&Requester) -> bool,
        effects: &mut impl Effects,
    ) {
        for (index, write) in self.take_retries(is_over) {
            tell_unknown(&write, index, replica, effects);
        }
    }

    fn take_retries(&mut self, is_wanted: impl Fn(&Requester) -> bool) -> Vec<(Index, HeldWrite)> {
        let mut taken = Vec::new();
        self.retries.retain(|index, retries| {
            let wanted = retries.extract_if(.., |retry| is_wanted(&retry.requester));
            taken.extend(wanted.map(|retry| (*index, retry)));
            !retries.is_empty()
        });
        taken.iter().for_each(|(_, write)| self.release_memory(write));
        taken
    }

    /// Ends the wait of a write that its client has given up.
    pub(crate) fn cancel(
        &mut self,
        replica: &Replica,
        client: ClientId,
        request: u64,
        effects: &mut impl Effects,
    ) {
        if let Some(write) = self.waiting.find(client, request) {
            // The write then leaves the queue, and is answered, like any other that is too late.
            write.requester.deadline = Some(CANCELLED_DEADLINE);
        }
        self.end_retries(replica, |retry| (retry.client, retry.request) == (client, request), effects);
    }

    /// Drops the writes of a client that has disconnected.
    pub(crate) fn forget(&mut self, client: ClientId) {
        self.waiting.remove(client).iter().for_each(|write| self.release_memory(write));
        self.take_retries(|requester| requester.client == client);
    }

    /// Tells the window which entries are applied.
    pub(crate) fn note_applied(&mut self, now: Time, replica: &Replica) {
        if let Some(delay) = self.log.finish(now, replica.applied()) {
            self.delays.longest = self.delays.longest.max(delay);
            // The applied entries have left the window, so a waiting write may fit now.
            self.has_more_to_do |= !self.waiting.is_empty();
        }
        self.has_more_to_do |=
            self.retries.first_key_value().is_some_and(|(index, _)| *index <= replica.applied());
    }

    /// Tells the window of the entries of this iteration, before the replica passes them on.
    pub(crate) fn note_batch(&mut self, now: Time, replica: &Replica) {
        self.limit = None;
        let size = replica.batch_bytes();
        let has_waited = std::mem::take(&mut self.batch_has_waited);
        self.previous_batch_has_waited = has_waited;
        self.has_more_to_do = has_waited && !self.waiting.is_empty();

        // The batch is complete, so its last index takes the place of `Index::MAX`.
        self.last_admitted = self.last_admitted.min(replica.last());
        if size > 0 && replica.is_leader() {
            let is_single_entry = replica.batch_entries() == 1;
            self.log.enter(now, replica.last(), size, is_single_entry, has_waited);
        }
    }

    /// The refusal of a write that the window cannot admit in time.
    pub(crate) fn refuse(&mut self, context: &Context<'_>, requester: &Requester) -> Refusal {
        if requester.deadline != Some(CANCELLED_DEADLINE) {
            self.delays.has_refused |= requester.timeout() > self.usual_delay(context);
            self.waiting.note_refusal(context.now, requester.client);
        }
        Refusal::Overloaded(LOG_OVERLOADED.into())
    }

    /// How long a write may take without an overload.
    ///
    /// ```text
    /// usual_delay = min(2 × recent_latency, the time limit of a leader)
    /// ```
    ///
    /// Under any load, a write may wait for one commit before its own. If its timeout is too short for that, the
    /// refusal is no sign of overload, and must not lower this leader's rank (R44).
    fn usual_delay(&self, context: &Context<'_>) -> Time {
        (2 * self.log.window.recent_latency()).min(time_limit(context.base.settings.election_timeout))
    }

    /// The delays since the last call, with those of the writes that are under way.
    pub(crate) fn take_delays(&mut self, now: Time) -> Delays {
        let Delays { longest, has_refused, .. } = std::mem::take(&mut self.delays);
        let waits = self.waiting.firsts().map(|write| write.requester.age(now));
        Delays {
            longest: longest.max(self.log.window.age(now)) + waits.max().unwrap_or_default(),
            single_write: self.log.window.recent_latency().mul_f64(SINGLE_WRITE_MARGIN),
            has_refused,
        }
    }

    /// Tells the window how long a sync takes now.
    pub(crate) fn tick(&mut self, now: Time, sync: Time) {
        self.log.tick(now, sync);
    }

    /// Allows only a small burst of writes for a while, or none if the log is known to be slow.
    pub(crate) fn expect_backlog(&mut self, now: Time, is_slow: bool) {
        match is_slow {
            true => self.log.window.note_full(now),
            false => self.log.expect_backlog(now),
        }
    }

    /// Resets the congestion window and its measurements when this node stops leading.
    pub(crate) fn reset_window(&mut self) {
        self.log = LogWindow::default();
        self.last_admitted = 0;
    }
}

/// Whether a waiting write is cancelled, or has too little time left to commit.
fn would_miss_deadline(log: &mut LogWindow, now: Time, requester: &Requester, is_flood: bool) -> bool {
    requester.deadline.is_some_and(|deadline| {
        deadline == CANCELLED_DEADLINE
            || log.refuses(now, deadline.saturating_sub(now), requester.timeout(), is_flood)
    })
}

/// Whether this node would append a write if the window admitted it.
pub(super) fn takes_writes(context: &Context<'_>) -> bool {
    context.goes_on_leading()
        && context.replica.leads_quorum(context.now)
        && !context.replica.is_handing_over()
        && context.base.storage.disk.obstacle().is_none()
}

/// Tells a client that the outcome of its write is unknown (R20), and how many replicas hold the entry.
pub(super) fn tell_unknown(write: &HeldWrite, index: Index, replica: &Replica, effects: &mut impl Effects) {
    write.requester.tell_unknown(index, replica.holders(index).len() as u8, effects);
}
