//! Reads that wait for a condition. A linearizable read waits until other replicas have confirmed the leader
//! (ReadIndex, R21). A session read waits until this node has applied the last entry that the client knows of
//! (R23).
//!
//! Many reads may become ready at once. To bound the memory for answers, a client with a full output buffer
//! gets no further answers until it has received earlier ones. Its ready reads are held back in a queue of
//! their own. So a turn of the event loop checks each such client once, not each of its reads.
//!
//! Answers also take time: a scan of many keys needs some milliseconds. After [`TURN_BYTES`] of answers, all
//! further reads wait for the next turn, which begins with the next client. Otherwise a hundred scans at once
//! could keep the leader from sending heartbeats for longer than an election timeout.

use std::collections::{BTreeMap, VecDeque};

use quorate_protocol::request::{Consistency, Operation, OwnedRange, Token};
use quorate_protocol::response::{Item, Outcome, Refusal};
use quorate_protocol::{limits, user};

use super::range;
use super::requests::Requester;
use super::{ClientId, Effects, Node};
use crate::mutant::{Mutant, is_on};
use crate::replica::{ReadError, ReadState, ReadTicket, Time};

/// Limit of memory for waiting reads. Further reads that would have to wait are refused as overloaded.
const WAITING_BYTES_MAX: usize = 256 << 20;

/// After this number of bytes of answers, further reads wait for the next turn of the event loop. Reads that
/// are answered as soon as they arrive have the same limit, counted separately.
const TURN_BYTES: usize = 4 << 20;

/// When the bytes of answers in a turn are counted, each item adds this number to the size of its key and
/// value. It stands for the time that is needed to find the key.
const ITEM_BYTES: usize = 256;

/// The waiting reads of all clients.
#[derive(Debug, Default)]
pub(super) struct WaitingReads {
    /// Reads that are not ready yet.
    list: Vec<WaitingRead>,
    /// Reads that are ready but held back, because their client has not received earlier answers, or because
    /// this turn of the event loop has answered enough. A client without such reads has no queue.
    held: BTreeMap<ClientId, VecDeque<WaitingRead>>,
    /// Memory of all waiting reads, in bytes.
    bytes: usize,
    /// Whether the next turn of the event loop can answer more reads, even if no event comes.
    go_on: bool,
    /// The bytes of answers so far in this turn of the event loop, which [`TURN_BYTES`] limits.
    answered: usize,
    /// The client whose reads the next turn of the event loop answers first, if reads were held back. If this
    /// client has none, the turn begins with the client that has the next higher number.
    first: ClientId,
}

impl WaitingReads {
    pub(super) fn is_empty(&self) -> bool {
        self.list.is_empty() && self.held.is_empty()
    }

    /// Whether the next turn of the event loop can answer more reads, even if no event comes.
    pub(super) fn go_on(&self) -> bool {
        self.go_on
    }

    /// Whether this turn may answer another read.
    fn has_time(&self) -> bool {
        self.answered < TURN_BYTES
    }

    /// The clients with reads that are held back, in the order in which they are answered.
    fn held_clients(&self) -> Vec<ClientId> {
        let later = self.held.range(self.first..).chain(self.held.range(..self.first));
        later.map(|(client, _)| *client).collect()
    }

    /// Drops the reads of a client that has disconnected.
    pub(super) fn forget(&mut self, client: ClientId) {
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

    /// Removes and returns the first of a client's reads that are held back.
    fn take_held(&mut self, client: ClientId) -> Option<WaitingRead> {
        let held = self.held.get_mut(&client)?;
        let read = held.pop_front();
        if held.is_empty() {
            self.held.remove(&client);
        }
        read
    }
}

/// A waiting read, with its own copy of the key or range.
#[derive(Debug)]
struct WaitingRead {
    requester: Requester,
    condition: Condition,
    what: ReadOperation,
}

impl WaitingRead {
    fn bytes(&self) -> usize {
        let asked = match &self.what {
            ReadOperation::Key(key) => key.len(),
            ReadOperation::Range { range, .. } => range::bytes(range),
        };
        size_of::<Self>() + asked
    }
}

/// The condition that must be met before a read can be answered.
#[derive(Clone, Copy, Debug)]
enum Condition {
    Nothing,
    Confirmed(ReadTicket),
    Applied(Token),
}

#[derive(Debug)]
enum ReadOperation {
    Key(Vec<u8>),
    Range { range: OwnedRange, items_max: u32 },
}

impl ReadOperation {
    fn of(operation: &Operation<'_>) -> Option<Self> {
        match operation {
            Operation::Get { key, .. } => Some(Self::Key(key.to_vec())),
            Operation::Scan { range, items_max, .. } => {
                Some(Self::Range { range: range::bounded_copy(range), items_max: *items_max })
            }
            _ => None,
        }
    }
}

impl Node {
    /// Answers a read now, or keeps it until it can be answered.
    pub(super) fn read(
        &mut self,
        now: Time,
        requester: Requester,
        operation: &Operation<'_>,
        effects: &mut impl Effects,
    ) {
        let (Operation::Get { consistency, .. } | Operation::Scan { consistency, .. }) = operation else {
            return;
        };
        let outcome = match self.condition(now, consistency) {
            Err(refusal) => Outcome::Refused(refusal),
            Ok(condition) => {
                let state = self.check(&condition);
                let waits = match state {
                    ReadState::Ready => !self.reads.has_time(),
                    // A read that waits for an entry needs a deadline, because the entry may never come.
                    ReadState::Waiting => {
                        requester.deadline.is_some() || matches!(condition, Condition::Confirmed(_))
                    }
                    ReadState::Lost => false,
                };
                if waits {
                    let Some(what) = ReadOperation::of(operation) else { return };
                    match self.reads.push(WaitingRead { requester, condition, what }) {
                        Ok(()) => return,
                        Err(refusal) => Outcome::Refused(refusal),
                    }
                } else if state == ReadState::Ready {
                    self.result(now, &condition, operation)
                } else {
                    Outcome::Refused(self.why_not(&condition))
                }
            }
        };
        let weight = weight(&outcome);
        requester.tell(outcome, effects);
        self.reads.answered += weight;
    }

    fn condition(&mut self, now: Time, consistency: &Consistency) -> Result<Condition, Refusal> {
        let Some(replica) = &mut self.replica else { return Err(self.not_formed()) };
        Ok(match consistency {
            Consistency::Local => Condition::Nothing,
            Consistency::Session(_) if is_on(Mutant::TokenIgnored) => Condition::Nothing,
            Consistency::Session(token) => Condition::Applied(*token),
            Consistency::Linearizable => match replica.request_read(now) {
                Ok(ticket) => Condition::Confirmed(ticket),
                Err(ReadError::NotLeader) => return Err(self.not_leader()),
                Err(error @ ReadError::NotReady) => return Err(Refusal::NotReady(error.to_string())),
            },
        })
    }

    fn check(&self, condition: &Condition) -> ReadState {
        let Some(replica) = &self.replica else { return ReadState::Lost };
        match condition {
            Condition::Confirmed(ticket) => replica.read_state(ticket),
            _ if self.is_left_behind() => ReadState::Lost,
            Condition::Nothing => ReadState::Ready,
            Condition::Applied(token) if token.index > replica.applied() => {
                let is_lost = replica.terms().rule_out(token.term, token.index, replica.applied());
                // If the entry that the client knows of is lost, waiting is useless. The read then counts as
                // ready, and `result` refuses it.
                if is_lost { ReadState::Ready } else { ReadState::Waiting }
            }
            Condition::Applied(_) => ReadState::Ready,
        }
    }

    /// The result of a read that is ready.
    fn result<'a>(&'a self, now: Time, condition: &Condition, operation: &Operation<'a>) -> Outcome<'a> {
        let Some(replica) = &self.replica else { return Outcome::Refused(self.not_formed()) };
        // If other replicas have confirmed that this node leads, it has every committed entry. For any other
        // read, this node may lack entries that have changed what users may read.
        if !matches!(condition, Condition::Confirmed(_))
            && let Err(refusal) = self.check_complete(now)
        {
            return Outcome::Refused(refusal);
        }
        let term = |index| replica.terms().term(index);
        if let Condition::Applied(token) = condition
            && (token.index > replica.applied() || term(token.index) != Some(token.term))
        {
            return Outcome::Refused(Refusal::TokenLost); // The client has seen an entry that is lost (R23).
        }
        let token = Token { term: term(replica.applied()).unwrap_or(0), index: replica.applied() };
        match operation {
            Operation::Get { key, .. } => Outcome::Value { token, value: self.store.get(key) },
            Operation::Scan { range, items_max, .. } => {
                let mut found = self.store.scan(range).filter(|item| !user::is_hidden(range, item.key));
                let items = page(&mut found, (*items_max as usize).clamp(1, limits::SCAN_ITEMS_MAX));
                Outcome::Page { token, items, more: found.next().is_some() }
            }
            _ => Outcome::Refused(Refusal::BadRequest(
                "the node took this request for a read: please report this bug".into(),
            )),
        }
    }

    /// Answers the reads that are ready or overdue.
    pub(super) fn answer_reads(&mut self, now: Time, effects: &mut impl Effects) {
        (self.reads.go_on, self.reads.answered) = (false, 0);
        if self.reads.is_empty() {
            return;
        }
        let mut were_told = false;
        for client in self.reads.held_clients() {
            while self.reads.has_time()
                && has_room(client, effects)
                && let Some(read) = self.reads.take_held(client)
            {
                self.answer_read(now, &read, effects);
                self.reads.first = client + 1;
                were_told = true;
            }
        }
        let mut list = std::mem::take(&mut self.reads.list);
        let is_over = |read: &mut WaitingRead| {
            read.requester.is_overdue(now) || !matches!(self.check(&read.condition), ReadState::Waiting)
        };
        let over: Vec<_> = list.extract_if(.., is_over).collect();
        self.reads.list = list;
        for read in over {
            let client = read.requester.client;
            let is_first = !self.reads.held.contains_key(&client);
            let is_ready = matches!(self.check(&read.condition), ReadState::Ready);
            if is_ready && !(is_first && self.reads.has_time() && has_room(client, effects)) {
                self.reads.held.entry(client).or_default().push_back(read);
            } else {
                self.answer_read(now, &read, effects);
                were_told = true;
            }
        }
        self.reads.go_on = were_told && !self.reads.held.is_empty();
        self.reads.answered = 0;
    }

    /// Answers a read that was waiting.
    fn answer_read(&mut self, now: Time, read: &WaitingRead, effects: &mut impl Effects) {
        self.reads.bytes -= read.bytes();
        let operation = read.what.operation();
        let outcome = match self.check(&read.condition) {
            // The user may have lost the right while the read was waiting.
            ReadState::Ready => match self.check_rights(read.requester.client, &operation) {
                Ok(()) => self.result(now, &read.condition, &operation),
                Err(refusal) => Outcome::Refused(refusal),
            },
            ReadState::Waiting | ReadState::Lost => Outcome::Refused(self.why_not(&read.condition)),
        };
        let weight = weight(&outcome);
        read.requester.tell(outcome, effects);
        self.reads.answered += weight;
    }

    /// Refuses reads that were ready, but were held back until their deadline passed.
    pub(super) fn refuse_held_reads(&mut self, now: Time, effects: &mut impl Effects) {
        let WaitingReads { held, bytes, .. } = &mut self.reads;
        held.retain(|_, reads| {
            reads.retain(|read| {
                let is_overdue = read.requester.is_overdue(now);
                if is_overdue {
                    *bytes -= read.bytes();
                    let why =
                        "the deadline of the read passed while earlier answers were sent: set a later one";
                    read.requester.tell(Outcome::Refused(Refusal::Overloaded(why.into())), effects);
                }
                !is_overdue
            });
            !reads.is_empty()
        });
    }

    /// The refusal of a read whose condition is not met in time.
    fn why_not(&self, condition: &Condition) -> Refusal {
        match condition {
            _ if self.is_left_behind() => Refusal::Stopping,
            Condition::Applied(_) => {
                Refusal::Behind { applied: self.replica.as_ref().map_or(0, |replica| replica.applied()) }
            }
            Condition::Confirmed(_) if self.replica.as_ref().is_some_and(|replica| replica.is_leader()) => {
                Refusal::NotReady(
                    "too few replicas have confirmed in time that it still leads: try again".into(),
                )
            }
            _ => self.not_leader(),
        }
    }
}

/// Takes the items for one page: up to `items_max`, or until the size limit of a page is reached. Takes at
/// least one item if there is any.
fn page<'a>(found: &mut impl Iterator<Item = Item<'a>>, items_max: usize) -> Vec<Item<'a>> {
    let mut bytes = 0;
    let mut items = Vec::new();
    while items.len() < items_max && bytes < limits::SCAN_PAGE_BYTES_MAX {
        let Some(item) = found.next() else { break };
        bytes += item.key.len() + item.versioned.value.len();
        items.push(item);
    }
    items
}

/// How much an answer counts towards [`TURN_BYTES`].
fn weight(outcome: &Outcome<'_>) -> usize {
    match outcome {
        Outcome::Value { value, .. } => ITEM_BYTES + value.as_ref().map_or(0, |found| found.value.len()),
        Outcome::Page { items, .. } => {
            items.iter().map(|item| ITEM_BYTES + item.key.len() + item.versioned.value.len()).sum()
        }
        _ => 0,
    }
}

fn has_room(client: ClientId, effects: &impl Effects) -> bool {
    effects.has_room(client) || is_on(Mutant::ReadsWithoutBound)
}

impl ReadOperation {
    /// The operation that reads this key or range now. The condition for its consistency level is already
    /// met, so the store is read as it is.
    fn operation(&self) -> Operation<'_> {
        let consistency = Consistency::Local;
        match self {
            Self::Key(key) => Operation::Get { consistency, key },
            Self::Range { range, items_max } => {
                Operation::Scan { consistency, range: range.borrowed(), items_max: *items_max }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::slow_calls::Call;

    /// A waiting read with a key of this length. The zeros of the key take no real memory, because nothing
    /// reads them.
    fn waiting(client: ClientId, key_bytes: usize) -> WaitingRead {
        let call = Call::new(&Operation::Ping, Time::ZERO);
        let requester = Requester { client, request: 1, deadline: None, is_repeatable: false, call };
        let condition = Condition::Applied(Token { term: 1, index: 1 });
        WaitingRead { requester, condition, what: ReadOperation::Key(vec![0; key_bytes]) }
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
