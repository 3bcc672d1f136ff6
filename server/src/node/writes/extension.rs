//! Which kind of log entry a write becomes.
//!
//! Releases before 0.1.2 cannot read entries that have the leader's time. So the log has none until a client
//! sends steps, and the leader takes the first steps only if all members know them. From then on the cluster is
//! *extended*: older replicas are refused, and each write has the time, because any key may have a deadline.

use quorate_protocol::entry::{self, Payload};
use quorate_protocol::extension::{self, Write};
use quorate_protocol::request::SessionSequence;
use quorate_protocol::response::Refusal;
use quorate_protocol::{Index, STEPS_VERSION};

use crate::mutant::{Mutant, is_on};
use crate::node::base::Turn;
use crate::node::effects::Effects;
use crate::replica::Replica;
use crate::store::Store;

/// The first entry with a time that this node has appended, or has found in its log when it began to lead.
#[derive(Debug, Default)]
pub(crate) struct ExtensionInLog(Option<Index>);

impl ExtensionInLog {
    pub(crate) fn is_extended(&self, store: &Store) -> bool {
        store.is_extended() || self.0.is_some()
    }

    pub(crate) fn begin_to_lead(&mut self, replica: &Replica) {
        let mut batches = replica.unapplied();
        self.0 = batches
            .find_map(|entries| {
                entry::iterate(&entries).flatten().find(|its| its.is_extension()).map(|its| its.index)
            })
            .or(self.0);
    }

    /// A checkpoint has replaced the entries up to `through`. If the entry was committed, the new store says so.
    pub(super) fn skipped(&mut self, through: Index) {
        self.0.take_if(|index| *index <= through);
    }

    pub(super) fn truncated(&mut self, after: Index) {
        self.0.take_if(|index| *index > after);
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
        if !self.is_extended(&turn.base.storage.store) {
            match write.released() {
                Some(write) => return turn.propose(&Payload::Write { session, write }),
                None if is_on(Mutant::VersionsIgnored) => {}
                None => check_versions(turn)?,
            }
        }
        let payload = extension::Payload::Write { now: effects.wall_clock(), session, write: write.clone() };
        let proposed = turn.replica.propose_extension(turn.now, &payload);
        let index = proposed.map_err(|error| turn.base.refusal(turn.replica, error))?;
        self.0.get_or_insert(index);
        Ok(index)
    }
}

/// Refuses the first steps unless each member has last connected with a release that knows them.
fn check_versions(turn: &Turn<'_>) -> Result<(), Refusal> {
    const STEPS: &str = "deadlines, increments and the newer conditions";
    let (members, others) = (&turn.base.members, turn.base.members.others(turn.replica.nodes()));
    let version = |node| members.links.versions.get(&node).copied();
    let mut older = others.iter().filter(|node| version(*node).is_some_and(|its| its < STEPS_VERSION));
    if let Some(node) = older.next().or_else(|| members.links.older_than(STEPS_VERSION).next()) {
        return Err(Refusal::Unsupported(format!(
            "node {node} runs an older release, which does not know {STEPS}: upgrade it first"
        )));
    }
    match others.iter().find(|node| version(*node).is_none()) {
        Some(node) => Err(Refusal::NotReady(format!(
            "it has not heard from node {node} since it started, and all members must know {STEPS} before their \
             first use: start that node with this release, or remove it"
        ))),
        None => Ok(()),
    }
}
