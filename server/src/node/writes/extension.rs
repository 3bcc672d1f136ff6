//! Which kind of log entry a write becomes, and which releases can read the log.
//!
//! Releases before 0.1.2 cannot read entries that have the leader's time. So the log has none until a client
//! sends steps, and the leader takes the first steps only if all members know them. From then on the cluster is
//! *extended*: older replicas are refused, and each write has the time, because any key may have a deadline. The
//! same rule guards the entries of a shard and of a region.

use quorate_protocol::entry::{self, Payload};
use quorate_protocol::extension::{self, Timestamp, Write};
use quorate_protocol::request::SessionSequence;
use quorate_protocol::response::Refusal;
use quorate_protocol::shard::Step;
use quorate_protocol::{Index, SHARDS_VERSION, STEPS_VERSION, Term, region};

use crate::mutant::{Mutant, is_on};
use crate::node::base::Turn;
use crate::node::effects::Effects;
use crate::replica::Replica;
use crate::store::Store;

/// The entries of extensions that this node has appended, or has found in its log when it began to lead.
#[derive(Debug, Default)]
pub(crate) struct ExtensionInLog {
    /// The first entry of an extension, and the first of a shard or a region.
    first: [Option<Index>; 2],
    /// The last entry that may change the shard's slots, as this node knows it as the leader of this term.
    new_era: (Term, Index),
    /// Likewise the last entry after which a region may refuse more writes.
    new_stage: Index,
}

impl ExtensionInLog {
    /// The earliest protocol version whose replicas know all extensions in the log; none if it has none.
    pub(crate) fn version(&self, store: &Store) -> Option<u16> {
        match self.first {
            [_, shard] if shard.is_some() || store.shard().is_some() || store.region().is_some() => {
                Some(SHARDS_VERSION)
            }
            [any, _] => (any.is_some() || store.is_extended()).then_some(STEPS_VERSION),
        }
    }

    /// Whether a write that is appended now finds the slots and the offset that the store has now.
    pub(super) fn is_in_last_era(&mut self, replica: &Replica) -> bool {
        self.begin_to_lead(replica); // The node may have been elected in this turn.
        self.new_era.1 <= replica.applied()
    }

    /// Whether a write that is appended now may find a region that would refuse it, although the store is none yet.
    #[inline]
    pub(super) fn may_refuse_more(&mut self, replica: &Replica) -> bool {
        self.begin_to_lead(replica);
        self.new_stage > replica.applied()
    }

    #[inline]
    pub(crate) fn begin_to_lead(&mut self, replica: &Replica) {
        if self.new_era.0 != replica.term() {
            self.find_in_log(replica);
        }
    }

    #[cold]
    fn find_in_log(&mut self, replica: &Replica) {
        (self.new_era, self.new_stage) = ((replica.term(), 0), 0);
        for entries in replica.unapplied() {
            for entry in entry::iterate(&entries).flatten().filter(|its| its.is_extension()) {
                self.note(entry.index, entry.shard_step().map(|step| begins_era(&step)));
                entry.region_step().inspect(|step| self.note_region(entry.index, refuses_more(step)));
            }
        }
    }

    /// A checkpoint has replaced the entries up to `through`. If the entry was committed, the new store says so.
    pub(super) fn skipped(&mut self, through: Index) {
        self.first = self.first.map(|first| first.filter(|index| *index > through));
    }

    pub(super) fn truncated(&mut self, after: Index) {
        self.first = self.first.map(|first| first.filter(|index| *index <= after));
    }

    /// Appends a write to the log of this leader.
    #[inline]
    pub(super) fn propose(
        &mut self,
        turn: &mut Turn<'_>,
        session: Option<SessionSequence>,
        write: &Write<'_>,
        effects: &impl Effects,
    ) -> Result<Index, Refusal> {
        if self.first[0].is_none() && !turn.base.storage.store.is_extended() {
            match write.released() {
                Some(write) => return turn.propose(&Payload::Write { session, write }),
                None if is_on(Mutant::VersionsIgnored) => {}
                None => {
                    check_versions(turn, STEPS_VERSION, "deadlines, increments and the newer conditions")?
                }
            }
        }
        let payload = extension::Payload::Write { now: effects.wall_clock(), session, write: write.clone() };
        self.append(turn, &payload, None)
    }

    /// Refuses the first step of a shard or a region unless all members know these.
    pub(crate) fn check_members_know(&self, turn: &Turn<'_>, what: &str) -> Result<(), Refusal> {
        let is_first = self.version(&turn.base.storage.store) < Some(SHARDS_VERSION);
        if is_first { check_versions(turn, SHARDS_VERSION, what) } else { Ok(()) }
    }

    /// Appends a step of a shard to the log of this leader.
    pub(crate) fn propose_step(&mut self, turn: &mut Turn<'_>, step: Step) -> Result<Index, Refusal> {
        self.check_members_know(turn, "shards")?;
        self.begin_to_lead(turn.replica);
        let begins_era = begins_era(&step);
        self.append(turn, &extension::Payload::Shard(step.into()), Some(begins_era))
    }

    /// Appends a step of a region to the log of this leader.
    pub(crate) fn propose_region_step(
        &mut self,
        turn: &mut Turn<'_>,
        step: region::Step,
        now: Timestamp,
    ) -> Result<Index, Refusal> {
        self.check_members_know(turn, "regions")?;
        self.begin_to_lead(turn.replica);
        let refuses_more = refuses_more(&step);
        let index = self.append(turn, &extension::Payload::Region { now, step: step.into() }, None)?;
        self.note_region(index, refuses_more);
        Ok(index)
    }

    fn note_region(&mut self, index: Index, refuses_more: bool) {
        self.first[1].get_or_insert(index);
        if refuses_more {
            self.new_stage = index;
        }
    }

    #[inline]
    fn append(
        &mut self,
        turn: &mut Turn<'_>,
        payload: &extension::Payload<'_>,
        begins_era: Option<bool>,
    ) -> Result<Index, Refusal> {
        let proposed = turn.replica.propose_extension(turn.now, payload);
        let index = proposed.map_err(|error| turn.base.refusal(turn.replica, error))?;
        self.note(index, begins_era);
        Ok(index)
    }

    /// `begins_era` is none if the entry is no step of a shard.
    #[inline]
    fn note(&mut self, index: Index, begins_era: Option<bool>) {
        self.first[0].get_or_insert(index);
        self.first[1] = self.first[1].or(begins_era.map(|_| index));
        if begins_era == Some(true) {
            self.new_era.1 = index;
        }
    }
}

fn refuses_more(step: &region::Step) -> bool {
    matches!(step, region::Step::Join { .. } | region::Step::Close)
}

fn begins_era(step: &Step) -> bool {
    matches!(step, Step::Join { .. } | Step::Release { .. } | Step::Take(_) | Step::Resume { .. })
}

/// Refuses the first use of `what` unless each member has last connected with a release that knows it.
fn check_versions(turn: &Turn<'_>, needed: u16, what: &str) -> Result<(), Refusal> {
    let (members, others) = (&turn.base.members, turn.base.members.others(turn.replica.nodes()));
    let version = |node| members.links.versions.get(&node).copied();
    let mut older = others.iter().filter(|node| version(*node).is_some_and(|its| its < needed));
    if let Some(node) = older.next().or_else(|| members.links.older_than(needed).next()) {
        return Err(Refusal::Unsupported(format!(
            "node {node} runs an older release, which does not know {what}: upgrade it first"
        )));
    }
    match others.iter().find(|node| version(*node).is_none()) {
        Some(node) => Err(Refusal::NotReady(format!(
            "it has not heard from node {node} since it started, and all members must know {what} before their \
             first use: start that node with this release, or remove it"
        ))),
        None => Ok(()),
    }
}
