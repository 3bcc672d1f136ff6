//! Which kind of log entry a write becomes, and which releases can read the log.
//!
//! Releases before 0.1.2 cannot read entries that have the leader's time. So the log has none until a client
//! sends steps, and the leader takes the first steps only if all members know them. From then on the cluster is
//! *extended*: older replicas are refused, and each write has the time, because any key may have a deadline. The
//! same rule guards the entries of a shard, of a region, and of an upgraded region.

use quorate_protocol::entry::Payload;
use quorate_protocol::extension::{self, Write};
use quorate_protocol::request::SessionSequence;
use quorate_protocol::response::Refusal;
use quorate_protocol::{Index, PARCELS_VERSION, SHARDS_VERSION, STEPS_VERSION, region};

use crate::mutant::{Mutant, is_on};
use crate::node::base::Context;
use crate::node::effects::Effects;
use crate::store::{Region, Store};

/// The entries of extensions that this node has appended, or has found in its log when it began to lead.
#[derive(Debug, Default)]
pub(crate) struct ExtensionInLog {
    /// The first entry of any extension.
    first: Option<Index>,
    /// The first entry of a shard or a region.
    first_of_shard_or_region: Option<Index>,
    /// The first entry that upgrades a region.
    first_upgrade: Option<Index>,
}

impl ExtensionInLog {
    /// The earliest protocol version whose replicas know all extensions in the log; none if it has none.
    pub(crate) fn version(&self, store: &Store) -> Option<u16> {
        if self.first_upgrade.is_some() || store.region().is_some_and(Region::is_upgraded) {
            return Some(PARCELS_VERSION);
        }
        if self.first_of_shard_or_region.is_some() || store.shard().is_some() || store.region().is_some() {
            return Some(SHARDS_VERSION);
        }
        (self.first.is_some() || store.is_extended()).then_some(STEPS_VERSION)
    }

    /// A checkpoint has replaced the entries up to `through`. If the entry was committed, the new store says so.
    pub(super) fn skipped(&mut self, through: Index) {
        self.first.take_if(|index| *index <= through);
        self.first_of_shard_or_region.take_if(|index| *index <= through);
        self.first_upgrade.take_if(|index| *index <= through);
    }

    pub(super) fn truncated(&mut self, after: Index) {
        self.first.take_if(|index| *index > after);
        self.first_of_shard_or_region.take_if(|index| *index > after);
        self.first_upgrade.take_if(|index| *index > after);
    }

    /// Appends a write to the log of this leader.
    #[inline]
    pub(super) fn propose(
        &mut self,
        context: &mut Context<'_>,
        session: Option<SessionSequence>,
        write: &Write<'_>,
        effects: &impl Effects,
    ) -> Result<Index, Refusal> {
        if self.first.is_none() && !context.base.storage.store.is_extended() {
            match write.released() {
                Some(write) => return context.propose(&Payload::Write { session, write }),
                None if is_on(Mutant::VersionsIgnored) => {}
                None => check_versions(context, STEPS_VERSION, "TTLs, increments and the newer conditions")?,
            }
        }
        let payload =
            extension::Payload::Write { now: context.time(effects)?, session, write: write.clone() };
        self.append(context, &payload)
    }

    /// Refuses the first step of a shard or a region that needs a protocol version, unless all members have it.
    pub(crate) fn check_members_know(
        &self,
        context: &Context<'_>,
        needed: u16,
        what: &str,
    ) -> Result<(), Refusal> {
        let is_first = self.version(&context.base.storage.store) < Some(needed);
        if is_first { check_versions(context, needed, what) } else { Ok(()) }
    }

    #[inline]
    pub(super) fn append(
        &mut self,
        context: &mut Context<'_>,
        payload: &extension::Payload<'_>,
    ) -> Result<Index, Refusal> {
        let proposed = context.replica.propose_extension(context.now, payload);
        let index = proposed.map_err(|error| context.base.refusal(context.replica, error))?;
        self.note(index, payload);
        Ok(index)
    }

    /// Notes that the log has this entry.
    #[inline]
    pub(super) fn note(&mut self, index: Index, payload: &extension::Payload<'_>) {
        self.first.get_or_insert(index);
        if matches!(payload, extension::Payload::Shard(_) | extension::Payload::Region { .. }) {
            self.first_of_shard_or_region.get_or_insert(index);
            if version_of(payload) == PARCELS_VERSION {
                self.first_upgrade.get_or_insert(index);
            }
        }
    }
}

/// The first protocol version that knows an entry of a shard or a region.
pub(super) fn version_of(payload: &extension::Payload<'_>) -> u16 {
    if let extension::Payload::Region { step, .. } = payload { version_of_step(step) } else { SHARDS_VERSION }
}

pub(crate) fn version_of_step(step: &region::Step) -> u16 {
    if step.upgrades() { PARCELS_VERSION } else { SHARDS_VERSION }
}

/// Refuses the first use of `what` unless each member has last connected with a release that knows it.
fn check_versions(context: &Context<'_>, needed: u16, what: &str) -> Result<(), Refusal> {
    let (members, others) = (&context.base.members, context.base.members.others(context.replica.nodes()));
    let versions = &members.links.versions;
    let mut older = others.iter().filter(|node| versions.is_older(*node, needed));
    if let Some(node) = older.next().or_else(|| members.links.older_than(needed).next()) {
        return Err(Refusal::Unsupported(format!(
            "node {node} runs an older release, which does not know {what}: upgrade it first"
        )));
    }
    match others.iter().find(|node| !versions.is_known(*node)) {
        Some(node) => Err(Refusal::NotReady(format!(
            "it has not heard from node {node} since it started, and all members must know {what} before their \
             first use: start that node with this release, or remove it"
        ))),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_extension_is_forgotten_only_if_its_first_entry_is_truncated() {
        for (after, kept) in [(4, None), (5, Some(5))] {
            let first = Some(5);
            let mut log = ExtensionInLog { first, first_of_shard_or_region: first, first_upgrade: first };
            log.truncated(after);
            assert_eq!([log.first, log.first_of_shard_or_region, log.first_upgrade], [kept; 3]);
        }
    }
}
