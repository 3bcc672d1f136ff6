//! What shards and regions mean for a write that the leader is about to append.
//!
//! The store knows only the applied steps of its shard or region, but a new write comes after all steps in the log.
//! So the leader notes the steps that matter. The store checks the slot again when it applies the write (R33).

use quorate_command_line::database::keys_with;
use quorate_protocol::extension::{Action, Expiry, Payload, Write};
use quorate_protocol::region::{self, Conditions, Stage};
use quorate_protocol::response::Refusal;
use quorate_protocol::{Index, shard, user};

use super::ack_level::AckLevel;
use super::{Writes, check_renewals};
use crate::node::base::Context;
use crate::node::operation::Query;
use crate::node::requester::Requester;
use crate::storage::store::mutation::is_blind;
use crate::storage::store::{Region, Shard, Store};
use crate::support::mutant::{Mutant, is_on};

/// The last steps in this leader's log that change what becomes of later writes; 0 if there is no such step.
#[derive(Debug, Default)]
pub(super) struct Placement {
    /// The last entry that may change the shard's slots, and the offset of its revisions.
    new_era: Index,
    /// The last entry after which a region may refuse more writes.
    new_stage: Index,
}

/// Whether a client may get answers about its write before the commit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Intake {
    AsAsked,
    /// The write may still be redirected to another shard, or get another revision. So its client hears nothing
    /// before the commit.
    SilentUntilCommit,
}

impl Placement {
    /// Refuses a write, or says whether its client may get answers before the commit.
    #[inline]
    pub(super) fn check(
        &self,
        context: &Context<'_>,
        requester: &Requester,
        write: &Write<'_>,
        ack_level: AckLevel,
    ) -> Result<Intake, Refusal> {
        let (store, applied) = (&context.base.storage.store, context.replica.applied());
        if store.shard().is_none() && store.region().is_none() && self.new_era.max(self.new_stage) <= applied
        {
            return Ok(Intake::AsAsked);
        }
        self.check_keys(store, applied, write, requester.may_span_slots, ack_level)
    }

    /// Checks a write in a shard or a region. A separate function keeps the write path of a plain cluster small.
    #[inline(never)]
    fn check_keys(
        &self,
        store: &Store,
        applied: Index,
        write: &Write<'_>,
        may_span_slots: bool,
        ack_level: AckLevel,
    ) -> Result<Intake, Refusal> {
        if self.new_stage > applied {
            return Err(Refusal::NotReady("its cluster is joining or leaving the regions: try again".into()));
        }
        if let Some(own) = store.region() {
            check_shared(store, own, write)?;
        }
        // A shard without slots redirects the write, as another shard may own all slots of the write.
        let has_a_part = |own: &Shard| own.lacks_slots() && !own.owned().is_empty();
        if !may_span_slots && is_across_slots(write) && store.shard().is_some_and(has_a_part) {
            // A write that is also too large gets the same refusal as in a cluster without shards.
            return check_renewals(store, write).and(Err(shard::across_slots()));
        }
        // A write for another shard is appended, too. Its session then remembers that it was sent on, so a late
        // copy is not executed if the slot comes back (R33).
        if is_on(Mutant::WriteCheckedOnlyOnArrival) && !store.owns_all(write) {
            return Err(shard::moved());
        }
        Ok(match ack_level {
            AckLevel::Copies { .. } if self.new_era > applied || !store.owns_all(write) => {
                Intake::SilentUntilCommit
            }
            _ => Intake::AsAsked,
        })
    }

    /// Notes that the log has this entry.
    pub(super) fn note(&mut self, index: Index, payload: &Payload<'_>) {
        match payload {
            Payload::Shard(step) if begins_era(step) => self.new_era = index,
            Payload::Region { step, .. } if may_restrict_writes(step) => self.new_stage = index,
            _ => {}
        }
    }
}

impl Writes {
    /// Appends a step of a shard or a region.
    pub(in crate::node) fn propose_step(
        &mut self,
        context: &mut Context<'_>,
        step: &Payload<'_>,
    ) -> Result<Index, Refusal> {
        self.begin_to_lead(context.replica);
        let index = self.extension.append(context, step)?;
        self.placement.note(index, step);
        Ok(index)
    }
}

/// Refuses a write to shared keys that cannot be merged, or that the region cannot take now.
#[cold]
fn check_shared(store: &Store, own: &Region, write: &Write<'_>) -> Result<(), Refusal> {
    let mut shared = write.steps().filter(|step| own.shares(step.key)).peekable();
    shared.peek().map(|step| serving_region(store, step.key)).transpose()?;
    // A condition on a local key is decided in this region alone.
    for step in shared.filter(|_| own.conditions() == Conditions::Refused) {
        if !is_blind(&step) {
            return Err(Refusal::BadRequest(format!(
                "{} are shared with other regions, which could change them at the same time. So they can only be set \
                 and deleted: use another key for a condition, an increment, a lock or a new TTL, or see --conditions \
                 local of 'quorate regions add'",
                keys_with(&own.roster().prefix)
            )));
        } else if matches!(step.action, Action::Put { expiry: Expiry::Keep, .. })
            && store.get(step.key).is_none()
        {
            let why =
                "the shared key is absent here, so its expiry in another region cannot be kept: give a TTL";
            return Err(Refusal::BadRequest(why.into()));
        }
    }
    Ok(())
}

/// Refuses to read shared keys in a new region, which would report keys as absent that it has not copied yet.
/// A removed region or an earlier copy would show deleted keys. Both still answer range reads, to allow an export.
#[inline]
pub(crate) fn check_copied(store: &Store, query: &Query<'_>) -> Result<(), Refusal> {
    let Some(own) = store.region().filter(|own| matches!(own.stage(), Stage::Copying | Stage::Closed)) else {
        return Ok(());
    };
    let check = |key| if own.shares(key) { serving_region(store, key).map(drop) } else { Ok(()) };
    match query {
        Query::Key(key) => check(key),
        Query::Version(key) => check(key),
        Query::Keys { keys, .. } => keys.iter().try_for_each(|key| check(key)),
        Query::Range(..) if own.stage() == Stage::Closed => Ok(()),
        Query::Range(range, ..) => {
            let first = range.start.max(user::common_prefix(range)).max(&own.roster().prefix);
            if range.end.includes(first) { check(first) } else { Ok(()) }
        }
    }
}

/// The region, if it shares this key and has all that is needed to answer for it.
pub(crate) fn serving_region<'a>(store: &'a Store, key: &[u8]) -> Result<&'a Region, Refusal> {
    let why = match store.region().map(|own| (own, own.stage())) {
        None | Some((_, Stage::Left)) => {
            "the cluster is not a region: add it with 'quorate regions add'".into()
        }
        Some((own, _)) if !own.shares(key) => format!("only {} are shared", keys_with(&own.roster().prefix)),
        Some((own, Stage::Serving)) => return Ok(own),
        Some((_, Stage::Copying)) => {
            let why = "its region is new, and lacks keys of the others: run 'quorate regions add' until it completes";
            return Err(Refusal::NotReady(why.into()));
        }
        Some((own, _)) if own.is_earlier_copy() => {
            "this region's data is an earlier copy: see 'quorate regions'".into()
        }
        Some(_) => "this region is being removed: use shared keys in another".into(),
    };
    Err(Refusal::BadRequest(why))
}

/// Whether the keys of a write are in more than one slot.
#[inline(never)]
pub(crate) fn is_across_slots(write: &Write<'_>) -> bool {
    let mut slots = write.steps().filter_map(|step| shard::slot_of(step.key));
    write.steps().len() > 1 && slots.next().is_some_and(|first| slots.any(|slot| slot != first))
}

fn may_restrict_writes(step: &region::Step) -> bool {
    matches!(step, region::Step::Join { .. } | region::Step::Close | region::Step::Dismiss(_))
}

fn begins_era(step: &shard::Step) -> bool {
    use shard::Step::{Join, Release, Resume, Take};
    matches!(step, Join { .. } | Release { .. } | Take(_) | Resume { .. })
}
