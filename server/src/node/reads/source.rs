//! Decides whether a read can be answered, and from which state.

use quorate_protocol::extension::Timestamp;
use quorate_protocol::request::{Consistency, Token};
use quorate_protocol::response::{Obstacle, Refusal};
use quorate_protocol::{READ_QUESTION_VERSION, shard};

use super::freshness::Freshness;
use super::query;
use crate::node::base::Context;
use crate::node::effects::Effects;
use crate::node::health::ShardWait;
use crate::node::operation::Query;
use crate::node::{expiry, storage};
use crate::replica::{QuestionTicket, ReadError, ReadState, ReadTicket};
use crate::support::mutant::{Mutant, is_on};

/// The condition that must be met before a read can be answered.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Condition {
    Nothing,
    Confirmed(ReadTicket),
    /// A linearizable read at a follower waits for the leader's answer, and for the entry that it names (R46).
    Asked(QuestionTicket),
    Applied(Token),
    /// A confirmed read has met keys that were due at this time, and waits for the entry that removes them.
    Removed(Token, Timestamp),
}

impl Condition {
    /// The condition of a read that arrives now. A linearizable read makes the leader ask for confirmation.
    #[inline]
    pub(super) fn request(
        context: &mut Context<'_>,
        freshness: &Freshness,
        consistency: &Consistency,
        effects: &impl Effects,
    ) -> Result<Self, Refusal> {
        Ok(match consistency {
            Consistency::Local => Self::Nothing,
            Consistency::Session(_) if is_on(Mutant::TokenIgnored) => Self::Nothing,
            Consistency::Session(token) => Self::Applied(*token),
            Consistency::LinearizableAtMember if !context.replica.is_leader() => {
                Self::Asked(ask_leader(context, freshness, effects).ok_or_else(|| context.not_leader())?)
            }
            Consistency::Linearizable | Consistency::LinearizableAtMember => {
                match context.replica.request_read(context.now) {
                    Ok(ticket) => Self::Confirmed(ticket),
                    Err(ReadError::NotLeader) => return Err(context.not_leader()),
                    Err(error @ ReadError::NotReady) => return Err(Refusal::NotReady(error.to_string())),
                }
            }
        })
    }

    /// If a linearizable read that is ready meets due keys, has them removed, and returns its next condition.
    /// Their values would be wrong. And if the read only hid them, a leader with a slower clock could show them
    /// again (R32).
    ///
    /// Only here does a read get the refusal of a write, so clients can name the cause. A refusal with a text of its
    /// own would change how released clients retry.
    #[inline]
    pub(super) fn remove_due(
        self,
        context: &mut Context<'_>,
        query: &Query<'_>,
        effects: &impl Effects,
    ) -> Result<Option<Self>, Refusal> {
        let Context { now, replica, base } = context;
        let store = &base.storage.store;
        let time = match self {
            _ if is_on(Mutant::DueKeyShown) => return Ok(None),
            _ if is_on(Mutant::DueKeyOnlyHidden) && matches!(query, Query::Key(_)) => return Ok(None),
            Self::Confirmed(_) if store.expiring_keys() > 0 => {
                base.members.clocks.time_for_entry(*now, replica, effects)?
            }
            Self::Asked(_) if store.expiring_keys() > 0 => {
                return if may_meet_due_key(context, query, effects) {
                    Err(context.not_leader())
                } else {
                    Ok(None)
                };
            }
            // The time does not advance for a read, or a scan could meet new due keys for ever. It does follow a
            // clock that jumps back, or the read would remove keys that have got their deadline since.
            Self::Removed(_, time) => time.min(base.members.clocks.time(*now, effects)),
            _ => return Ok(None),
        };
        if !store.has_due(time) {
            return Ok(None);
        }
        let index = expiry::remove(*now, replica, base, time, &mut query::due(store, query, time))?;
        Ok(index.map(|index| Self::Removed(Token { term: replica.term(), index }, time)))
    }
}

/// Lets a read at a follower wait for the leader's answer. Returns `None` if the leader would serve it sooner.
fn ask_leader(
    context: &mut Context<'_>,
    freshness: &Freshness,
    effects: &impl Effects,
) -> Option<QuestionTicket> {
    let version = effects.version_of_link(context.replica.leader()?)?;
    if version < READ_QUESTION_VERSION || freshness.is_stale(context) {
        return None;
    }
    context.replica.request_follower_read()
}

/// Whether a read at a follower may meet a key that has expired. Only the leader can remove that (R32).
fn may_meet_due_key(
    Context { now, replica, base }: &Context<'_>,
    query: &Query<'_>,
    effects: &impl Effects,
) -> bool {
    let Some(leader_time) = replica.leader_time() else { return true };
    // The answer has this node's time, by which no key in it may have expired either.
    let Ok(own_time) = base.members.clocks.time_for_entry(*now, replica, effects) else { return true };
    let time = leader_time.max(own_time);
    let store = &base.storage.store;
    store.has_due(time) && query::due(store, query, time).next().is_some()
}

/// The state from which reads are answered.
pub(super) struct Source<'a> {
    pub(super) context: &'a Context<'a>,
    pub(super) freshness: &'a Freshness,
}

impl Source<'_> {
    pub(super) fn check(&self, condition: &Condition) -> ReadState {
        let replica = &*self.context.replica;
        match condition {
            Condition::Confirmed(ticket) => replica.read_state(ticket),
            Condition::Removed(entry, _) if entry.index <= replica.applied() => ReadState::Ready,
            Condition::Removed(entry, _) if replica.is_leader() && replica.term() == entry.term => {
                ReadState::Waiting
            }
            Condition::Removed(..) => ReadState::Lost,
            _ if self.context.base.members.is_left_behind(replica) => ReadState::Lost,
            Condition::Nothing => ReadState::Ready,
            // The entries that have arrived since the read may show that this shard was replaced.
            Condition::Asked(_) if ShardWait::of(self.context.base).is_some() => ReadState::Lost,
            Condition::Asked(ticket) => replica.follower_read_state(*ticket),
            Condition::Applied(token) => {
                // If the entry that the client knows of is lost or in another shard, waiting is useless. The read
                // then counts as ready, and `position` refuses it.
                let is_to_come = |Token { term, index }| {
                    index > replica.applied() && !replica.terms().rule_out(term, index, replica.applied())
                };
                let waits = self.context.base.storage.store.local(*token).is_some_and(is_to_come);
                if waits { ReadState::Waiting } else { ReadState::Ready }
            }
        }
    }

    /// The entry at which a read that is ready sees the store.
    pub(super) fn position(&self, condition: &Condition) -> Result<Token, Refusal> {
        let replica = &*self.context.replica;
        if !self.context.base.storage.has_keys() {
            return Err(storage::loading());
        }
        // For a linearizable read, this node has every committed entry. For any other read, it may lack entries
        // that have changed what users may read.
        if matches!(condition, Condition::Nothing | Condition::Applied(_)) {
            self.freshness.check_complete(self.context)?;
        }
        let term = |index| replica.terms().term(index);
        let store = &self.context.base.storage.store;
        if let Condition::Applied(token) = condition {
            let token = store.local(*token).ok_or_else(shard::moved)?;
            if token.index > replica.applied() || term(token.index) != Some(token.term) {
                return Err(Refusal::TokenLost); // The client has seen an entry that is lost (R23).
            }
        }
        Ok(store.public(Token { term: term(replica.applied()).unwrap_or(0), index: replica.applied() }))
    }

    /// The refusal of a read whose condition is not met in time.
    pub(super) fn why_not(&self, condition: &Condition) -> Refusal {
        let replica = &*self.context.replica;
        let disk = &self.context.base.storage.disk;
        let is_full = disk.obstacle() == Some(Obstacle::DiskFull);
        match condition {
            _ if self.context.base.members.is_left_behind(replica) => Refusal::Stopping,
            Condition::Applied(_) => Refusal::Behind { applied: replica.applied() },
            _ if replica.is_leader() && replica.commit() < replica.last() && is_full => {
                let why = disk.lack_of_process().map_or_else(|| Obstacle::DiskFull.to_string(), Into::into);
                Refusal::NotReady(format!("it must store an entry before this read, but {why}"))
            }
            Condition::Confirmed(_) if replica.is_leader() => Refusal::NotReady(
                "too few nodes have confirmed in time that it still leads: try again".into(),
            ),
            Condition::Removed(..) if replica.is_leader() => Refusal::NotReady(
                "a key has expired, and too few nodes have stored that in time: try again, or make a local read \
                 (--read local), which may show expired keys".into(),
            ),
            _ => self.context.not_leader(),
        }
    }
}
