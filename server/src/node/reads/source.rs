//! Decides whether a read can be answered, and finds its result in the store.

use quorate_protocol::request::{Consistency, Operation, Token};
use quorate_protocol::response::{Item, Outcome, Refusal};
use quorate_protocol::{limits, user};

use super::freshness::Freshness;
use crate::mutant::{Mutant, is_on};
use crate::node::base::Turn;
use crate::replica::{ReadError, ReadState, ReadTicket};

/// The condition that must be met before a read can be answered.
#[derive(Clone, Copy, Debug)]
pub(super) enum Condition {
    Nothing,
    Confirmed(ReadTicket),
    Applied(Token),
}

impl Condition {
    /// The condition of a read that arrives now. A linearizable read makes the leader ask for confirmation.
    pub(super) fn request(turn: &mut Turn<'_>, consistency: &Consistency) -> Result<Self, Refusal> {
        Ok(match consistency {
            Consistency::Local => Self::Nothing,
            Consistency::Session(_) if is_on(Mutant::TokenIgnored) => Self::Nothing,
            Consistency::Session(token) => Self::Applied(*token),
            Consistency::Linearizable => match turn.replica.request_read(turn.now) {
                Ok(ticket) => Self::Confirmed(ticket),
                Err(ReadError::NotLeader) => return Err(turn.not_leader()),
                Err(error @ ReadError::NotReady) => return Err(Refusal::NotReady(error.to_string())),
            },
        })
    }
}

/// The state from which reads are answered.
pub(super) struct Source<'a> {
    pub(super) turn: &'a Turn<'a>,
    pub(super) freshness: &'a Freshness,
}

impl<'a> Source<'a> {
    pub(super) fn check(&self, condition: &Condition) -> ReadState {
        let replica = &*self.turn.replica;
        match condition {
            Condition::Confirmed(ticket) => replica.read_state(ticket),
            _ if self.turn.base.members.is_left_behind(replica) => ReadState::Lost,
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
    pub(super) fn result(&self, condition: &Condition, operation: &Operation<'a>) -> Outcome<'a> {
        let (replica, store) = (&*self.turn.replica, &self.turn.base.storage.store);
        // If other replicas have confirmed that this node leads, it has every committed entry. For any other
        // read, this node may lack entries that have changed what users may read.
        if !matches!(condition, Condition::Confirmed(_))
            && let Err(refusal) = self.freshness.check_complete(self.turn)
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
            Operation::Get { key, .. } => Outcome::Value { token, value: store.get(key) },
            Operation::Scan { range, items_max, .. } => {
                let mut found = store.scan(range).filter(|item| !user::is_hidden(range, item.key));
                let items = page(&mut found, (*items_max as usize).clamp(1, limits::SCAN_ITEMS_MAX));
                Outcome::Page { token, items, more: found.next().is_some() }
            }
            _ => Outcome::Refused(Refusal::BadRequest(
                "the node took this request for a read: please report this bug".into(),
            )),
        }
    }

    /// The refusal of a read whose condition is not met in time.
    pub(super) fn why_not(&self, condition: &Condition) -> Refusal {
        let replica = &*self.turn.replica;
        match condition {
            _ if self.turn.base.members.is_left_behind(replica) => Refusal::Stopping,
            Condition::Applied(_) => Refusal::Behind { applied: replica.applied() },
            Condition::Confirmed(_) if replica.is_leader() => Refusal::NotReady(
                "too few replicas have confirmed in time that it still leads: try again".into(),
            ),
            _ => self.turn.not_leader(),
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
