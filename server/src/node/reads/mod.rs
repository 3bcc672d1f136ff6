//! Reads and watches: when this node may answer from its data, and in which order it does.

mod freshness;
mod query;
mod range;
mod source;
mod waiting;
mod watches;

use quorate_protocol::request::{self, Consistency};
use quorate_protocol::response::Refusal;

use super::base::Context;
use super::effects::Effects;
use super::operation::Query;
use super::requester::Requester;
use crate::replica::Recovered;
use crate::support::mutant::{Mutant, is_on};
use freshness::Freshness;
use source::Condition;
use waiting::WaitingReads;
use watches::Watches;

#[cfg(test)]
pub(super) use {freshness::SILENCE_TIMEOUTS, watches::WORK};

/// The reads that wait, the watches, and how old this node's data is.
#[derive(Debug)]
pub(super) struct Reads {
    pub(super) waiting: WaitingReads,
    pub(super) watches: Watches,
    pub(super) freshness: Freshness,
}

impl Reads {
    pub(super) fn new(recovered: &Recovered) -> Self {
        Self {
            waiting: WaitingReads::default(),
            watches: Watches::default(),
            freshness: Freshness::new(recovered),
        }
    }

    /// Answers a read now, or keeps it until it can be answered.
    pub(super) fn read(
        &mut self,
        context: &mut Context<'_>,
        requester: Requester,
        consistency: &Consistency,
        query: &Query<'_>,
        effects: &mut impl Effects,
    ) -> Result<(), Refusal> {
        check(query)?;
        if is_on(Mutant::ReadCheckedOnlyOnArrival) {
            query::check_owned(&context.base.storage.store, query)?;
        }
        let condition = Condition::request(context, &self.freshness, consistency, effects)?;
        self.waiting.read(context, &self.freshness, requester, condition, query, effects)
    }

    /// Answers the reads that are ready or overdue, and sends every watch the changes that it has not received.
    pub(super) fn answer_due(&mut self, context: &mut Context<'_>, effects: &mut impl Effects) {
        self.waiting.answer_due(context, &self.freshness, effects);
        self.watches.tell(context, &self.freshness, effects);
    }
}

/// Refuses a read that no node would answer.
pub(super) fn check(query: &Query<'_>) -> Result<(), Refusal> {
    let checked = match query {
        Query::Key(key) => request::check_key(key),
        Query::Version(key) => request::check_key(key),
        Query::Keys { keys, .. } => keys.iter().try_for_each(|key| request::check_key(key)),
        Query::Range(..) => Ok(()),
    };
    checked.map_err(|error| Refusal::BadRequest(error.to_string()))
}
