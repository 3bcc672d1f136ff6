//! A node connects the replication core with the store, the log and the checkpoints. It works in turns of the
//! event loop.
//!
//! In each iteration, the event loop passes all events that have arrived to [`Node::handle`].
//! [`Node::finish_iteration`] then does everything that has become due: it writes one batch to the log, sends one
//! append to each follower, and answers clients. A node acts on the outside only through [`Effects`], so the
//! simulator runs the same code as production.
//!
//! A node is *forming* until all replicas have met, and *running* from then on. Only a running node has a
//! replica. Each part owns its state, and imports only the parts after it:
//!
//! - `running`, `forming`: the order of work. `running/waiting.rs` alone knows all kinds of requests that wait.
//! - `reads`, `redirects`, `moves`, `regions`, `vitals`, `writes`, `expiry`, `administration`: the work that is under way.
//! - `base`: what a forming node has, too. That is `access`, `members`, `storage` and `metrics`.
//!
//! # Invariants
//!
//! - This node's identity, its term and its vote are on disk before it sends anything that depends on them.
//! - Each write gets exactly one final answer. Clients that wait only for the commit get their results in log
//!   order.
//! - After [`Node::finish_iteration`] has returned an error there are no more iterations, and every request is refused.

mod access;
mod administration;
mod base;
mod connections;
mod effects;
mod events;
mod expiry;
mod forming;
mod health;
mod members;
mod metrics;
mod moves;
mod operation;
mod reads;
mod redirects;
pub(crate) mod regions;
mod requester;
mod running;
mod settings;
mod status;
mod storage;
#[cfg(test)]
mod tests;
mod transfer_worker;
mod vitals;
mod writes;

use std::sync::Arc;

use quorate_protocol::Index;
use quorate_protocol::health::Health;
use quorate_protocol::response::Status;
use quorate_protocol::shard::ShardId;
use quorate_protocol::vitals::{Rank, Timings};

use crate::replica::{Recovered, Replica, Time};
use crate::storage::directory::Mark;
use crate::storage::log::LogCounters;
use base::Base;
use members::{Members, SplitBrain, Stage};
use running::Running;
use storage::Storage;

pub(crate) use access::{Caller, Credentials, Protection};
pub use effects::{ClientId, Effects};
pub use events::{Event, NodeError};
pub(crate) use health::ShardWait;
pub(crate) use members::{CALLERS_FOLLOWED_AFTER, LinkFault, LinkState};
pub use metrics::Calls;
pub(crate) use metrics::{CallGroup, CallMetrics};
pub(crate) use moves::ShardMetrics;
pub(crate) use operation::Operation;
pub use operation::Request;
pub(crate) use running::Backlog;
pub use settings::NodeSettings;
pub(crate) use storage::{
    CheckpointInterval, DiskNeeds, Evidence, can_be_repaired, data_bytes_max, members_at, must_have_log,
    must_reach_checkpoint, raise_origin,
};
pub use storage::{Opened, RecoveryError, State, open};
pub(crate) use transfer_worker::TransferWorker;
pub use transfer_worker::{Installed, TransferCommand, TransferEvent};

/// A node: the replication core together with the data, the log, the checkpoints and the waiting clients.
pub struct Node {
    base: Base,
    phase: Phase,
}

enum Phase {
    /// The cluster has not formed. This is the state from which the replica will start.
    Forming(Box<Recovered>),
    Running(Box<Running>),
}

impl Phase {
    fn running(&self) -> Option<&Running> {
        match self {
            Self::Forming(_) => None,
            Self::Running(running) => Some(running),
        }
    }
}

impl Node {
    /// Creates a node from what [`open`] found. The replica starts at once if the cluster has formed before,
    /// or has only one member. Otherwise it starts when the cluster forms.
    pub fn new(mut settings: NodeSettings, mut state: State, counters: Arc<LogCounters>) -> Self {
        settings.lease = settings.lease.filter(|lease| !lease.is_zero());
        let last_time = state.last_time;
        let stage = match state.mark {
            Some(Mark::SecondCluster) => Stage::Stopped,
            _ if state.recovered.hard_state.term == 0 => Stage::New(None),
            _ => Stage::Established,
        };
        let split_brain = SplitBrain::new(std::mem::take(&mut state.predecessors), stage);
        let (storage, identity, recovered) = Storage::new(&settings, state, counters);
        let members = Members::new(identity, split_brain, last_time, &settings);
        let mut node =
            Self { base: Base::new(settings, members, storage), phase: Phase::Forming(recovered.into()) };
        node.run_if_formed();
        node
    }

    /// Says [which shard](crate::serve::server::ServerSettings::shard) this node's cluster is to become.
    pub(crate) fn of_shard(mut self, shard: ShardId) -> Self {
        self.base.shard = shard;
        self.waiting_if(shard != 1)
    }

    /// Makes the node serve no key until its cluster is a shard.
    pub(crate) fn waiting_if(mut self, waits: bool) -> Self {
        self.base.waits_to_join |= waits;
        self
    }

    /// Says what keeps other programs from posing as nodes.
    pub(crate) fn protected_by(mut self, protection: Protection) -> Self {
        self.base.access.protection = protection;
        self
    }

    /// Handles an event. An answer that need not wait, such as most refusals, goes to `effects` at once. New
    /// entries are passed on only in [`finish_iteration`](Self::finish_iteration), so that they form one batch.
    pub fn handle(&mut self, now: Time, event: Event<'_>, effects: &mut impl Effects) {
        if let Some(calls) = effects.calls() {
            calls.begin_event(now);
        }
        if self.base.observe(now, &event, effects) {
            self.identity_changed(effects);
        }
        match &mut self.phase {
            Phase::Forming(_) => forming::handle(&mut self.base, now, event, effects),
            Phase::Running(running) => running.handle(&mut self.base, now, event, effects),
        }
    }

    /// Ends an iteration of the event loop. After an error the node must stop, and it sends nothing more.
    pub fn finish_iteration(&mut self, now: Time, effects: &mut impl Effects) -> Result<(), NodeError> {
        let done = match (self.base.error.take(), &mut self.phase) {
            (Some(error), _) => Err(error),
            (None, Phase::Forming(_)) => Ok(()),
            (None, Phase::Running(running)) => running.finish_iteration(&mut self.base, now, effects),
        };
        self.base.has_failed |= done.is_err();
        done
    }

    /// Refuses every request from now on, because the node is about to stop. A leader begins a leadership
    /// transfer if it can.
    pub fn stop(&mut self, now: Time) {
        self.base.is_stopping = true;
        if let Phase::Running(running) = &mut self.phase {
            running.stop(now);
        }
    }

    /// Called after the last iteration of the event loop. Passes the store to [`Effects::discard`], which frees
    /// its memory. Later requests are refused.
    pub(crate) fn discard_store(&mut self, effects: &mut impl Effects) {
        self.base.is_stopping = true;
        effects.discard(std::mem::take(&mut self.base.storage.store));
    }

    /// Whether requests are refused because the node is about to stop.
    pub(crate) fn is_stopping(&self) -> bool {
        self.base.is_stopping
    }

    /// Whether this node has work to finish before it stops: unanswered requests, or a leadership transfer.
    pub(crate) fn is_busy(&self) -> bool {
        self.phase
            .running()
            .is_some_and(|running| running.owes_answers(self.base.is_stopping) || running.is_handing_over())
    }

    /// The unanswered writes, of which those after the entry `after` are new; `None` unless this node leads.
    pub(crate) fn backlog(&self, after: Index) -> Option<Backlog> {
        self.phase.running()?.backlog(after)
    }

    /// The memory that the unsent answers of all clients may take: as much as waiting writes, and what the store does
    /// not use.
    pub(crate) fn unsent_bytes_max(&self) -> usize {
        let unused = self.base.storage.memory.unused_bytes(&self.base.storage.store);
        usize::try_from(unused).unwrap_or(usize::MAX).saturating_add(self.base.settings.uncommitted_bytes_max)
    }

    /// Tells the metrics that the event loop has held back all entries from `since` until now.
    pub(crate) fn note_held_back(&mut self, since: Time, now: Time) {
        self.base.metrics.lag.held_back(since, now);
    }

    /// Whether another iteration of the event loop should follow even if no event comes: committed entries are not
    /// applied yet, or reads are not answered yet.
    pub fn has_more_to_do(&self) -> bool {
        self.phase.running().is_some_and(|running| running.has_more_to_do(&self.base))
    }

    /// For how long after this iteration the node needs no tick, unless an event comes. `None` if it is not idle.
    pub(crate) fn rest(&self, now: Time, effects: &impl Effects) -> Option<Time> {
        self.phase.running()?.rest(&self.base, now, effects)
    }

    pub(crate) fn status(&self, now: Time, histograms: bool, report: impl FnOnce(Status<'_>)) {
        match &self.phase {
            Phase::Forming(_) => status::of_forming(&self.base, histograms, report),
            Phase::Running(running) => running.status(&self.base, now, histograms, report),
        }
    }

    /// The health problems that this node sees.
    pub(crate) fn health(&self) -> Health {
        match &self.phase {
            Phase::Forming(_) => health::of_forming(&self.base),
            Phase::Running(running) => running.health(&self.base),
        }
    }

    /// This node's rank, and its recent sync, commit and link times. A node is unable to lead until its cluster has
    /// formed.
    pub(crate) fn timings(&self, now: Time) -> Timings {
        let mut forming = Timings::default();
        forming.rank = Rank::Unable;
        self.phase
            .running()
            .map_or(forming, |running| running.vitals.timings(now, &running.replica, &self.base))
    }

    /// How long ago this node last had applied everything that its leader had committed; `None` if it has not
    /// caught up since it started.
    pub(crate) fn behind(&self, now: Time) -> Option<Time> {
        let running = self.phase.running()?;
        running.reads.freshness.behind(now, &running.replica, self.base.settings.heartbeat)
    }

    /// Whether this node's number is that of a voting member, but its directory may not vote.
    pub(crate) fn awaits_admission(&self) -> bool {
        self.phase
            .running()
            .map(|running| &running.replica)
            .is_some_and(|replica| !replica.is_voting() && replica.voting_nodes().contains(replica.node()))
    }

    /// Why this node serves nothing, if it began a new cluster beside the one whose member it is.
    pub(crate) fn second_cluster(&self) -> Option<String> {
        self.base.members.split_brain.stop_reason()
    }

    /// The number of keys that have a deadline, and of those that have expired since the store was loaded.
    pub(crate) fn expiry_metrics(&self) -> (u64, u64) {
        (self.base.storage.store.expiring_keys(), self.base.storage.store.expired_keys())
    }

    /// The metrics of this node's shard; none if its cluster is no shard, and is not to become one.
    pub(crate) fn shard_metrics(&self, now: Time) -> Option<ShardMetrics> {
        self.phase.running()?.moves.metrics(&self.base, now)
    }

    /// What the log says about this node's region, and the node's time; none if its cluster is no region.
    pub(crate) fn region(
        &self,
        now: Time,
        effects: &impl Effects,
    ) -> Option<(&crate::storage::store::Region, u64)> {
        Some((self.base.storage.store.region()?, self.base.members.clocks.time(now, effects)))
    }

    /// Requests that take at least this time are logged as slow; zero if none are logged.
    pub(crate) fn slow_call(&self) -> Time {
        self.base.settings.slow_call
    }

    /// The replica; none until the cluster has formed.
    pub(crate) fn replica(&self) -> Option<&Replica> {
        self.phase.running().map(|running| &running.replica)
    }

    fn identity_changed(&mut self, effects: &mut impl Effects) {
        if self.base.store_identity(effects) && self.base.members.formation.is_formed() {
            self.run_if_formed();
            // While it was forming, this node may have tried the addresses of callers.
            effects.connect_to(&self.base.members.addresses);
        }
    }

    fn run_if_formed(&mut self) {
        if let Phase::Forming(recovered) = &mut self.phase
            && self.base.members.formation.is_formed()
        {
            self.phase = Phase::Running(Running::start(&mut self.base, std::mem::take(recovered)).into());
        }
    }
}

/// Accessors for tests.
#[cfg(test)]
impl Node {
    pub(crate) fn store(&self) -> &crate::storage::store::Store {
        &self.base.storage.store
    }

    /// Whether the store has its keys, and has not freed them to load a checkpoint.
    pub(crate) fn has_keys(&self) -> bool {
        self.base.storage.has_keys()
    }

    pub(crate) fn time(&self, now: Time, effects: &impl Effects) -> quorate_protocol::extension::Timestamp {
        self.base.members.clocks.time(now, effects)
    }

    pub(crate) fn clock_problem(&self) -> Option<quorate_protocol::health::Problem> {
        self.base.members.clocks.problem()
    }

    pub(crate) fn divergence(&self) -> Option<members::Divergence> {
        self.base.members.divergence(self.replica()?)
    }
}
