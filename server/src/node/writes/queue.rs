//! Writes that wait to be appended, because the log is too slow to take them.
//!
//! An entry cannot be taken back, so the log takes only as much as its [`Window`] allows. Further writes wait here, and
//! are refused once they can no longer commit in time. Connections take turns, so a flood from one delays the others
//! little. The writes of one connection keep their order.
//!
//! A retry whose entry is in the log waits here, too. Once that entry is applied, its session has the answer.

use std::collections::{BTreeMap, VecDeque};

use quorate_protocol::Index;
use quorate_protocol::response::Refusal;
use quorate_protocol::window::{Allowance, Window, Work};

use super::HeldWrite;
use crate::node::base::Context;
use crate::node::effects::{ClientId, Effects};
use crate::node::requester::Requester;
use crate::replica::{Replica, Time};

const WINDOW_ALLOWANCE: Allowance = Allowance { floor: 4 << 10, burst: 256 << 10, is_shared: false };

/// Writes that have waited fill the window in this many batches. One batch would leave the links idle while its
/// acknowledgement travels.
const BATCHES_PER_WINDOW: usize = 4;

/// A connection with this many waiting writes cannot take the last of the memory.
const FLOOD_WRITES_MIN: usize = 8;

/// The deadline of a write that its client has given up. Its refusal is no sign of overload.
const CANCELLED_DEADLINE: Time = Time::ZERO;

/// Why a write leaves the queue.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Verdict {
    Proceed,
    TooLate,
}

/// The delays and refusals of writes since the last measurement.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Delays {
    /// The longest time in the queue plus the longest in the log.
    pub(crate) longest: Time,
    /// How long a write may take if it waits behind no other write.
    pub(crate) lone: Time,
    /// Whether a write was refused for overload.
    pub(crate) has_refused: bool,
}

#[derive(Debug)]
pub(crate) struct WriteQueue {
    window: Window,
    /// A connection without waiting writes has no queue.
    waiting: BTreeMap<ClientId, VecDeque<HeldWrite>>,
    /// The first connection whose turn it may be.
    next: ClientId,
    /// The retries, by the entry that they wait for.
    retries: BTreeMap<Index, Vec<HeldWrite>>,
    /// The number of writes in `waiting` and `retries`, and their encoded size.
    count: usize,
    bytes: usize,
    /// The timeout of the first write of this iteration, and the window's limit for it.
    limit: Option<(Time, usize)>,
    /// The end of the last batch for which a write has needed room, or [`Index::MAX`] if that is the batch of this iteration.
    admitted: Index,
    /// Whether this iteration has taken a write from the queue.
    has_waited: bool,
    /// Whether the last iteration has left work for the next.
    has_more_to_do: bool,
    delays: Delays,
}

impl WriteQueue {
    pub(super) fn new() -> Self {
        let (waiting, next, retries, count, bytes, limit, admitted, has_waited, has_more_to_do, delays) =
            Default::default();
        let window = Window::new(WINDOW_ALLOWANCE, Time::ZERO);
        Self {
            window,
            waiting,
            next,
            retries,
            count,
            bytes,
            limit,
            admitted,
            has_waited,
            has_more_to_do,
            delays,
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Whether a new write may be appended at once. It may overfill the window, which saves counting its bytes.
    #[inline]
    pub(super) fn has_room(&mut self, context: &Context<'_>, requester: &Requester) -> bool {
        self.waiting.is_empty() && self.try_admit(context, requester, 1)
    }

    #[inline]
    fn try_admit(&mut self, context: &Context<'_>, requester: &Requester, bytes: usize) -> bool {
        let measure = || (requester.timeout(), self.window.limit(context.now, requester.timeout()));
        let (_, limit) = *self.limit.get_or_insert_with(measure);
        let load = self.window.load() + context.replica.batch_bytes();
        // Entries with priority may never leave the log idle. A large write must get in all the same.
        let fits = load + bytes <= limit || self.admitted <= context.replica.applied();
        if fits {
            self.admitted = Index::MAX;
        }
        fits
    }

    /// Lets a new write wait for room in the log.
    pub(crate) fn keep(&mut self, context: &Context<'_>, write: HeldWrite) -> Result<(), Refusal> {
        if !self.reserve_memory(context, &write) {
            return Err(self.refuse(&write.requester));
        }
        self.window.note_waiting(context.now);
        self.waiting.entry(write.requester.client).or_default().push_back(write);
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

    /// Counts a write if there is memory for it. Waiting writes share the limit of uncommitted entries. Its last
    /// eighth is for connections with few of them, so that one flood does not shut out the others.
    fn reserve_memory(&mut self, context: &Context<'_>, write: &HeldWrite) -> bool {
        let memory = self.count * size_of::<HeldWrite>() + self.bytes + context.replica.pending_bytes();
        let is_flood =
            self.waiting.get(&write.requester.client).is_some_and(|writes| writes.len() >= FLOOD_WRITES_MIN);
        let bytes_max = context.base.settings.uncommitted_bytes_max;
        let has_memory = memory < bytes_max - if is_flood { bytes_max / 8 } else { 0 };
        if has_memory {
            (self.count, self.bytes) = (self.count + 1, self.bytes + write.bytes.len());
        }
        has_memory
    }

    fn release_memory(&mut self, write: &HeldWrite) {
        (self.count, self.bytes) = (self.count - 1, self.bytes - write.bytes.len());
    }

    /// Takes the next write that need not wait any longer. It must be served before this is called again.
    pub(crate) fn next(&mut self, context: &Context<'_>) -> Option<(HeldWrite, Verdict)> {
        let (&client, writes) = self.waiting.range(self.next..).chain(&self.waiting).next()?;
        let (requester, bytes) = (writes[0].requester, writes[0].bytes.len());
        let (now, timeout, batch) = (context.now, requester.timeout(), context.replica.batch_bytes());
        self.window.note_waiting(now);
        let is_batch_full = batch > 0
            && (self.window.wants_probe() || batch >= self.window.limit(now, timeout) / BATCHES_PER_WINDOW);
        let verdict = if !takes_writes(context) {
            Verdict::Proceed // It gets the refusal that names the cause.
        } else if would_miss_deadline(&mut self.window, now, &requester) {
            Verdict::TooLate
        } else if !is_batch_full && self.try_admit(context, &requester, bytes) {
            (self.next, self.has_waited) = (client + 1, true);
            Verdict::Proceed
        } else {
            return None;
        };
        let writes = self.waiting.get_mut(&client)?;
        let write = writes.pop_front()?;
        if writes.is_empty() {
            self.waiting.remove(&client);
        }
        self.release_memory(&write);
        Some((write, verdict))
    }

    /// Whether another iteration could take a write, even if no event comes.
    pub(crate) fn has_more_to_do(&self) -> bool {
        self.has_more_to_do
    }

    /// Takes the writes that can no longer commit in time, wherever they are in the queue.
    pub(crate) fn take_too_late_writes(&mut self, now: Time) -> Vec<HeldWrite> {
        let mut hopeless = Vec::new();
        self.waiting.retain(|_, writes| {
            for write in std::mem::take(writes) {
                match would_miss_deadline(&mut self.window, now, &write.requester) {
                    true => hopeless.push(write),
                    false => writes.push_back(write),
                }
            }
            !writes.is_empty()
        });
        hopeless.iter().for_each(|write| self.release_memory(write));
        hopeless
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
            taken
                .extend(retries.extract_if(.., |its| is_wanted(&its.requester)).map(|write| (*index, write)));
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
        let is_its = |its: &Requester| (its.client, its.request) == (client, request);
        if let Some(write) =
            self.waiting.get_mut(&client).into_iter().flatten().find(|write| is_its(&write.requester))
        {
            write.requester.deadline = Some(CANCELLED_DEADLINE);
        }
        self.end_retries(replica, is_its, effects);
    }

    /// Drops the writes of a client that has disconnected.
    pub(crate) fn forget(&mut self, client: ClientId) {
        self.waiting.remove(&client).iter().flatten().for_each(|write| self.release_memory(write));
        self.take_retries(|requester| requester.client == client);
    }

    /// Tells the window which entries are applied.
    pub(crate) fn note_applied(&mut self, now: Time, replica: &Replica) {
        while self.window.ids().next().is_some_and(|last| last <= replica.applied()) {
            self.delays.longest = self.delays.longest.max(self.window.age(now));
            self.window.finish(now);
            self.has_more_to_do |= !self.waiting.is_empty();
        }
        self.has_more_to_do |=
            self.retries.first_key_value().is_some_and(|(index, _)| *index <= replica.applied());
    }

    /// Tells the window of the entries of this iteration, before the replica passes them on.
    pub(crate) fn note_batch(&mut self, now: Time, replica: &Replica) {
        let (size, timeout) =
            (replica.batch_bytes(), self.limit.take().map_or(Time::MAX, |(timeout, _)| timeout));
        let has_waited = std::mem::take(&mut self.has_waited);
        self.has_more_to_do = has_waited && !self.waiting.is_empty();
        self.admitted = self.admitted.min(replica.last());
        if size > 0 && replica.is_leader() {
            let work = Work { size, timeout, is_single: replica.batch_entries() == 1, has_waited };
            self.window.enter(now, replica.last(), work);
        }
    }

    /// The refusal of a write for which there is no room in time.
    pub(crate) fn refuse(&mut self, requester: &Requester) -> Refusal {
        self.delays.has_refused |= requester.deadline != Some(CANCELLED_DEADLINE);
        let why = "the cluster is overloaded, and could not commit the write within its timeout: write less, or try again later";
        Refusal::Overloaded(why.into())
    }

    /// The delays since the last call, with those of the writes that are under way.
    pub(crate) fn take_delays(&mut self, now: Time) -> Delays {
        let Delays { longest, has_refused, .. } = std::mem::take(&mut self.delays);
        let waits = self.waiting.values().map(|writes| writes[0].requester.age(now));
        Delays {
            longest: longest.max(self.window.age(now)) + waits.max().unwrap_or_default(),
            lone: self.window.delay_without_queue(),
            has_refused,
        }
    }

    pub(crate) fn expect_congestion(&mut self, now: Time) {
        self.window.expect_congestion(now);
    }

    /// Resets the congestion window and its measurements when this node stops leading.
    pub(crate) fn reset_window(&mut self) {
        (self.window, self.admitted) = (Window::new(WINDOW_ALLOWANCE, Time::ZERO), 0);
    }
}

fn would_miss_deadline(window: &mut Window, now: Time, requester: &Requester) -> bool {
    requester.deadline.is_some_and(|at| {
        at == CANCELLED_DEADLINE || window.refuses(now, at.saturating_sub(now), requester.timeout())
    })
}

/// Whether this node would append a write if its log had room.
pub(super) fn takes_writes(context: &Context<'_>) -> bool {
    context.goes_on_leading()
        && context.replica.leads_quorum(context.now)
        && !context.replica.is_handing_over()
        && context.base.storage.disk.obstacle().is_none()
}

pub(super) fn tell_unknown(write: &HeldWrite, index: Index, replica: &Replica, effects: &mut impl Effects) {
    write.requester.tell_unknown(index, replica.holders(index).len() as u8, effects);
}
