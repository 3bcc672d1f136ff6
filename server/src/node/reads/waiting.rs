//! Reads that wait for a condition. A linearizable read waits until other replicas have confirmed the leader
//! (ReadIndex, R21). A session read waits until this node has applied the last entry that the client knows of
//! (R23). A linearizable read that meets keys past their deadline also waits until they are removed (R32).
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
use crate::mutant::{Mutant, is_on};
use crate::node::base::Context;
use crate::node::effects::{ClientId, Effects};
use crate::node::operation::{Operation, Query};
use crate::node::requester::Requester;
use crate::replica::{ReadState, Time};
use crate::store::AHEAD;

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
    list: Vec<WaitingRead>,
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
        self.list.is_empty() && self.held.is_empty()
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
        let gone = self.list.extract_if(.., |read| read.requester.client == client);
        let gone = gone.chain(self.held.remove(&client).unwrap_or_default());
        self.bytes -= gone.map(|read| read.bytes()).sum::<usize>();
    }

    fn push(&mut self, read: WaitingRead) -> Result<(), Refusal> {
        if self.bytes + read.bytes() > WAITING_BYTES_MAX {
            return Err(Refusal::Overloaded("too many reads are waiting: try again later".into()));
        }
        self.bytes += read.bytes();
        self.list.push(read);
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
        let joins_others = matches!(condition, Condition::Confirmed(_))
            && self.list.last().is_some_and(|last| last.condition == condition);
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
            return;
        }
        // Most reads have the same condition as the one before them, and answering changes no read's state.
        let mut last = None;
        let mut state_of = |context: &Context<'_>, read: &WaitingRead| match last {
            Some((condition, state)) if condition == read.condition => state,
            _ => last.insert((read.condition, Source { context, freshness }.check(&read.condition))).1,
        };
        let mut were_told = false;
        for client in self.held_clients() {
            while self.may_answer_more()
                && let Some(read) = self.take_held(client, context, effects)
            {
                let state = state_of(context, &read);
                self.answer_read(context, freshness, &read, state, effects);
                // Large answers that wait for memory keep their turn.
                if effects.answer_bytes_max().is_none() {
                    self.first = client + 1;
                }
                were_told = true;
            }
        }
        let is_over = |read: &mut WaitingRead| {
            read.requester.is_overdue(context.now) || state_of(context, read) != ReadState::Waiting
        };
        let mut over = self.list.extract_if(.., is_over).collect::<Vec<_>>().into_iter();
        for at in 0.. {
            if at % AHEAD == 0 && over.len() > 1 {
                let next = over.as_slice().iter().take(AHEAD);
                context.base.storage.store.look_ahead_of_reads(next.filter_map(|read| read.query.key()));
            }
            let Some(mut read) = over.next() else { break };
            let client = read.requester.client;
            // A small read does not wait behind one that lacks memory, as many callers may share a connection.
            let is_first = self.held.get(&client).is_none_or(|held| held[0].is_large);
            let state = state_of(context, &read);
            if state == ReadState::Ready
                && !(is_first
                    && self.may_answer_more()
                    && has_room(client, effects)
                    && read.fits(context, effects))
            {
                self.held.entry(client).or_default().push_back(read);
            } else {
                self.answer_read(context, freshness, &read, state, effects);
                were_told = true;
            }
        }
        self.go_on |= were_told && !self.held.is_empty();
        self.answered = 0;
    }

    /// Answers a read that was waiting.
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
            // The user may have lost the right while the read was waiting.
            ReadState::Ready => context
                .check_permissions(
                    requester.client,
                    &Operation::Read { consistency: Consistency::Local, query: query.clone() },
                )
                .and_then(|()| {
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

    fn bytes(&self) -> usize {
        size_of::<Self>() + self.query.bytes()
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
