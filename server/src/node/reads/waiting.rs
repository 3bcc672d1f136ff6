//! Reads that wait for a condition. A linearizable read waits until other replicas have confirmed the leader
//! (ReadIndex, R21), and at a follower for the leader's answer (R46). A session read waits until this node has applied
//! the last entry that the client knows of (R23). A linearizable read that meets keys past their deadline also waits
//! until they are removed (R32).
//!
//! Many reads may become ready at once. To bound the memory for answers, a client with a full output buffer
//! gets no further answers until it has received earlier ones. Its ready reads are held back in a queue of
//! their own. So an iteration of the event loop checks each such client once, not each of its reads. While the
//! buffers of all clients together are full, reads with large answers are held back in the same way.
//!
//! Answers also take time: a scan of many keys needs some milliseconds. After [`ITERATION_BYTES`] of answers, all
//! further reads wait for the next iteration, which begins with the next client. Otherwise a hundred scans at once
//! could keep the leader from sending heartbeats for longer than an election timeout.

use std::collections::{BTreeMap, VecDeque};

use quorate_protocol::request::Consistency;
use quorate_protocol::response::Refusal;

use super::freshness::Freshness;
use super::query::{self, OwnedQuery};
use super::source::{Condition, Source};
use crate::node::base::Context;
use crate::node::effects::{ClientId, Effects};
use crate::node::operation::{Operation, Query};
use crate::node::requester::Requester;
use crate::replica::{ReadState, Time};
use crate::storage::store::AHEAD;
use crate::support::mutant::{Mutant, is_on};

/// Limit of memory for waiting reads. Further reads that would have to wait are refused as overloaded.
const WAITING_BYTES_MAX: usize = 256 << 20;

/// After this number of bytes of answers, further reads wait for the next iteration of the event loop. Reads that
/// are answered as soon as they arrive have the same limit, counted separately.
const ITERATION_BYTES: usize = 4 << 20;

/// What the search for due keys counts as towards [`ITERATION_BYTES`], if it finds some. It may walk a whole page.
const REMOVAL_BYTES: usize = 256 << 10;

/// The waiting reads of all clients.
#[derive(Debug, Default)]
pub(crate) struct WaitingReads {
    /// Reads that are not ready yet.
    batches: Vec<Batch>,
    /// Reads that are ready but held back, because their client has not received earlier answers, or because
    /// this iteration of the event loop has answered enough. A client without such reads has no queue.
    held: BTreeMap<ClientId, VecDeque<WaitingRead>>,
    /// Memory of all waiting reads, in bytes.
    bytes: usize,
    /// Whether the next iteration of the event loop can answer more reads, even if no event comes.
    go_on: bool,
    /// The bytes of answers so far in this iteration of the event loop, which [`ITERATION_BYTES`] limits.
    answered: usize,
    /// The client whose reads the next iteration of the event loop answers first, if reads were held back. If this
    /// client has none, the iteration begins with the client that has the next higher number.
    first: ClientId,
}

impl WaitingReads {
    pub(crate) fn is_empty(&self) -> bool {
        self.batches.is_empty() && self.held.is_empty()
    }

    /// Whether the next iteration of the event loop can answer more reads, even if no event comes.
    pub(crate) fn go_on(&self) -> bool {
        self.go_on
    }

    /// Whether this iteration may answer another read.
    fn may_answer_more(&self) -> bool {
        self.answered < ITERATION_BYTES
    }

    /// The clients with reads that are held back, in the order in which they are answered.
    fn held_clients(&self) -> Vec<ClientId> {
        let later = self.held.range(self.first..).chain(self.held.range(..self.first));
        later.map(|(client, _)| *client).collect()
    }

    /// Drops the reads of a client that has disconnected.
    pub(crate) fn forget(&mut self, client: ClientId) {
        let is_gone = |read: &mut WaitingRead| read.requester.client == client;
        let gone = self.batches.iter_mut().flat_map(|batch| batch.take_if(is_gone));
        let gone = gone.chain(self.held.remove(&client).unwrap_or_default());
        self.bytes -= gone.map(|read| read.bytes()).sum::<usize>();
        self.batches.retain(|batch| !batch.reads.is_empty());
    }

    #[inline(always)]
    fn push(&mut self, read: WaitingRead) -> Result<(), Refusal> {
        let bytes = self.bytes + read.bytes();
        if bytes > WAITING_BYTES_MAX {
            return Err(Refusal::Overloaded("too many reads are waiting: try again later".into()));
        }
        self.bytes = bytes;
        let deadline = read.requester.deadline.unwrap_or(Time::MAX);
        match self.batches.last_mut() {
            Some(batch) if batch.condition == read.condition => {
                batch.deadline = batch.deadline.min(deadline);
                batch.reads.push(read);
            }
            _ => self.batches.push(Batch { condition: read.condition, deadline, reads: vec![read] }),
        }
        Ok(())
    }

    /// Removes and returns the first of a client's held reads for whose answer there is memory now.
    fn take_held(
        &mut self,
        client: ClientId,
        context: &Context<'_>,
        effects: &impl Effects,
    ) -> Option<WaitingRead> {
        let held = self.held.get_mut(&client).filter(|_| has_room(client, effects))?;
        let place = held.iter_mut().position(|read| read.fits(context, effects))?;
        let read = held.remove(place);
        if held.is_empty() {
            self.held.remove(&client);
        }
        read
    }

    /// Answers a read now, or keeps it until it can be answered.
    pub(super) fn read(
        &mut self,
        context: &mut Context<'_>,
        freshness: &Freshness,
        requester: Requester,
        condition: Condition,
        query: &Query<'_>,
        effects: &mut impl Effects,
    ) -> Result<(), Refusal> {
        let source = Source { context, freshness };
        // The end of the iteration checks once for all reads that wait for the same confirmation.
        let joins_others = matches!(condition, Condition::Confirmed(_) | Condition::Asked(_))
            && self.batches.last().is_some_and(|last| last.condition == condition);
        let state = if joins_others { ReadState::Waiting } else { source.check(&condition) };
        let fits = |bytes_max| {
            effects.has_room(requester.client)
                && query::is_smaller(&context.base.storage.store, query, bytes_max)
        };
        match state {
            ReadState::Ready if self.may_answer_more() && effects.answer_bytes_max().is_none_or(fits) => {
                self.answer_ready_read(context, freshness, requester, condition, query, effects)
            }
            // A read that waits for an entry needs a deadline, because the entry may never come.
            ReadState::Waiting
                if requester.deadline.is_none() && matches!(condition, Condition::Applied(_)) =>
            {
                Err(source.why_not(&condition))
            }
            ReadState::Lost => Err(source.why_not(&condition)),
            ReadState::Ready | ReadState::Waiting => {
                self.push(WaitingRead::new(requester, condition, OwnedQuery::new(query)))
            }
        }
    }

    /// Answers a read whose condition is met, unless it has to wait for the removal of due keys.
    #[inline(always)]
    fn answer_ready_read(
        &mut self,
        context: &mut Context<'_>,
        freshness: &Freshness,
        requester: Requester,
        condition: Condition,
        query: &Query<'_>,
        effects: &mut impl Effects,
    ) -> Result<(), Refusal> {
        if !is_on(Mutant::ReadCheckedOnlyOnArrival) {
            query::check_owned(&context.base.storage.store, query)?;
        }
        if let Some(removal) = condition.remove_due(context, query, effects).transpose() {
            self.answered += REMOVAL_BYTES;
            let condition = removal?;
            self.go_on = true; // The replica may have ended its turn already.
            return self.push(WaitingRead::new(requester, condition, OwnedQuery::new(query)));
        }
        let token = Source { context, freshness }.position(&condition)?;
        self.answered += query::answer(context, token, &requester, query, effects)?;
        Ok(())
    }

    /// Answers the reads that are ready or overdue.
    pub(super) fn answer_due(
        &mut self,
        context: &mut Context<'_>,
        freshness: &Freshness,
        effects: &mut impl Effects,
    ) {
        (self.go_on, self.answered) = (false, 0);
        if self.is_empty() {
            debug_assert_eq!(self.bytes, 0, "reads that have gone still count towards the limit");
            return;
        }
        let mut were_told = self.answer_held(context, freshness, effects);
        let source = Source { context, freshness };
        let due: Vec<_> = self.batches.iter_mut().filter_map(|batch| batch.take_due(&source)).collect();
        self.batches.retain(|batch| !batch.reads.is_empty());
        for (reads, state) in due {
            were_told |= self.answer_or_hold(context, freshness, reads, state, effects);
        }
        self.go_on |= were_told && !self.held.is_empty();
        self.answered = 0;
    }

    /// Answers held reads, as far as their clients and this iteration have room. Returns whether it has answered any.
    fn answer_held(
        &mut self,
        context: &mut Context<'_>,
        freshness: &Freshness,
        effects: &mut impl Effects,
    ) -> bool {
        let mut were_told = false;
        for client in self.held_clients() {
            while self.may_answer_more()
                && let Some(read) = self.take_held(client, context, effects)
            {
                let state = Source { context, freshness }.check(&read.condition);
                self.answer_read(context, freshness, &read, state, effects);
                // Large answers that wait for memory keep their turn.
                if effects.answer_bytes_max().is_none() {
                    self.first = client + 1;
                }
                were_told = true;
            }
        }
        were_told
    }

    /// Answers reads whose wait has ended, or holds them back. Returns whether it has answered any.
    fn answer_or_hold(
        &mut self,
        context: &mut Context<'_>,
        freshness: &Freshness,
        reads: Vec<WaitingRead>,
        state: ReadState,
        effects: &mut impl Effects,
    ) -> bool {
        let mut were_told = false;
        let mut reads = reads.into_iter();
        while !reads.as_slice().is_empty() {
            if reads.len() > 1 {
                let keys = reads.as_slice().iter().take(AHEAD).filter_map(|read| read.query.key());
                context.base.storage.store.look_ahead_of_reads(keys);
            }
            for mut read in reads.by_ref().take(AHEAD) {
                if state == ReadState::Ready && !self.may_answer(&mut read, context, effects) {
                    self.held.entry(read.requester.client).or_default().push_back(read);
                } else {
                    self.answer_read(context, freshness, &read, state, effects);
                    were_told = true;
                }
            }
        }
        were_told
    }

    /// Whether a read that has just become ready has its turn, and room for its answer.
    fn may_answer(&self, read: &mut WaitingRead, context: &Context<'_>, effects: &impl Effects) -> bool {
        let client = read.requester.client;
        // A small read does not wait behind one that lacks memory, as many callers may share a connection.
        let is_first = self.held.get(&client).is_none_or(|held| held[0].is_large);
        is_first && self.may_answer_more() && has_room(client, effects) && read.fits(context, effects)
    }

    /// Answers a read that was waiting.
    #[inline(always)]
    fn answer_read(
        &mut self,
        context: &mut Context<'_>,
        freshness: &Freshness,
        read: &WaitingRead,
        state: ReadState,
        effects: &mut impl Effects,
    ) {
        self.bytes -= read.bytes();
        let (WaitingRead { requester, condition, .. }, query) = (read, read.query.borrowed());
        let source = Source { context, freshness };
        let answered = match state {
            ReadState::Ready => check_permissions_again(context, requester.client, &query).and_then(|()| {
                self.answer_ready_read(context, freshness, *requester, *condition, &query, effects)
            }),
            ReadState::Waiting | ReadState::Lost => Err(source.why_not(condition)),
        };
        if let Err(refusal) = answered {
            requester.refuse(refusal, effects);
        }
    }

    /// Refuses reads that were ready, but were held back until their deadline passed.
    pub(crate) fn refuse_overdue(&mut self, now: Time, effects: &mut impl Effects) {
        let WaitingReads { held, bytes, .. } = self;
        held.retain(|_, reads| {
            reads.retain(|read| {
                let is_overdue = read.requester.is_overdue(now);
                if is_overdue {
                    *bytes -= read.bytes();
                    let why = "the read timed out while earlier answers were sent: set a longer timeout";
                    read.requester.refuse(Refusal::Overloaded(why.into()), effects);
                }
                !is_overdue
            });
            !reads.is_empty()
        });
    }
}

/// Consecutive reads with the same condition. An iteration checks each batch once, not each of its reads.
#[derive(Debug)]
struct Batch {
    condition: Condition,
    /// No read is overdue before this time.
    deadline: Time,
    reads: Vec<WaitingRead>,
}

impl Batch {
    /// Removes the reads whose wait has ended, and returns them with their state.
    fn take_due(&mut self, source: &Source<'_>) -> Option<(Vec<WaitingRead>, ReadState)> {
        let now = source.context.now;
        let state = source.check(&self.condition);
        let due = match state {
            ReadState::Ready | ReadState::Lost => std::mem::take(&mut self.reads),
            ReadState::Waiting if now < self.deadline => return None,
            ReadState::Waiting => self.take_if(|read| read.requester.is_overdue(now)),
        };
        Some((due, state))
    }

    fn take_if(&mut self, is_taken: impl FnMut(&mut WaitingRead) -> bool) -> Vec<WaitingRead> {
        let taken = self.reads.extract_if(.., is_taken).collect();
        // The limit of memory counts reads, not the room that they have left behind.
        self.reads.shrink_to(2 * self.reads.len());
        self.deadline =
            self.reads.iter().filter_map(|read| read.requester.deadline).min().unwrap_or(Time::MAX);
        taken
    }
}

/// A waiting read, with its own copy of the key or range.
#[derive(Debug)]
struct WaitingRead {
    requester: Requester,
    condition: Condition,
    query: OwnedQuery,
    /// Whether the answer was too large while memory was short. To measure it in each iteration would take long.
    is_large: bool,
}

impl WaitingRead {
    fn new(requester: Requester, condition: Condition, query: OwnedQuery) -> Self {
        Self { requester, condition, query, is_large: false }
    }

    /// The memory of this read, which may have a batch of its own.
    #[inline]
    fn bytes(&self) -> usize {
        size_of::<(Self, Batch)>() + self.query.bytes()
    }

    /// Whether the buffers of all clients together have memory for the answer now.
    #[inline]
    fn fits(&mut self, context: &Context<'_>, effects: &impl Effects) -> bool {
        let fits =
            |bytes_max| query::is_smaller(&context.base.storage.store, &self.query.borrowed(), bytes_max);
        self.is_large = effects.answer_bytes_max().is_some_and(|bytes_max| self.is_large || !fits(bytes_max));
        !self.is_large
    }
}

/// The user may have lost the right while the read was waiting.
#[inline]
fn check_permissions_again(
    context: &mut Context<'_>,
    client: ClientId,
    query: &Query<'_>,
) -> Result<(), Refusal> {
    if context.base.access.allows_everything() {
        return Ok(());
    }
    context
        .check_permissions(client, &Operation::Read { consistency: Consistency::Local, query: query.clone() })
}

fn has_room(client: ClientId, effects: &impl Effects) -> bool {
    effects.has_room(client) || is_on(Mutant::ReadsWithoutBound)
}

#[cfg(test)]
mod tests {
    use quorate_protocol::request::Token;

    use super::*;
    use crate::node::operation::Request;

    /// A waiting read with a key of this length. The zeros of the key take no real memory, because nothing
    /// reads them.
    fn waiting(client: ClientId, key_bytes: usize) -> WaitingRead {
        let request = Request {
            id: 1,
            deadline_ms: 0,
            is_extension: false,
            may_span_slots: false,
            operation: Operation::Ping,
        };
        let requester = Requester::new(Time::ZERO, client, &request);
        let condition = Condition::Applied(Token { term: 1, index: 1 });
        WaitingRead::new(requester, condition, OwnedQuery::Key(vec![0; key_bytes].into()))
    }

    #[test]
    fn the_waiting_reads_of_all_clients_share_one_bound() {
        let mut reads = WaitingReads::default();
        reads.push(waiting(1, WAITING_BYTES_MAX / 2)).unwrap();
        let refusal = reads.push(waiting(2, WAITING_BYTES_MAX / 2)).unwrap_err();
        assert!(matches!(refusal, Refusal::Overloaded(_)), "{refusal:?}");
        reads.push(waiting(2, WAITING_BYTES_MAX / 4)).unwrap();
        reads.forget(1);
        reads.push(waiting(2, WAITING_BYTES_MAX / 2)).unwrap();
    }
}
