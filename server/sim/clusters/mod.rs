//! What the scenarios with several clusters share: [`shards`](super::shards) and [`regions`](super::regions).
//!
//! This module draws their plan, and shows them the entries, stores and answers of all nodes. `faults` has the
//! faults that both add to those of the [world](super::world).

pub(super) mod faults;

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use quorate_protocol::entry::{self, Entry};
use quorate_protocol::request::{Operation, Request};
use quorate_protocol::response::{Obstacle, Outcome};
use quorate_protocol::{ConfigurationChange, Index, Quorums, parse, parse_prefix};

use super::effects::Effect;
use super::world::answer::Answer;
use super::world::drive::DiskPlan;
use super::world::machine::Machine;
use super::world::network::{Host, NetworkPlan};
use super::world::plan::Plan;
use super::world::seed::{MILLISECOND, Moment, SECOND, below, count_if, note, now, one_in, one_of};
use super::world::tasks::{sleep, within};
use super::world::{ClusterNumber, Notice, Scenario, World};
use crate::node::{ClientId, Event, NodeSettings, TransferEvent};
use crate::storage::checkpoint::CheckpointEvent;
use crate::storage::log::SEGMENT_BYTES_MIN;
use crate::storage::store::Store;

/// Without faults, each call succeeds within this time.
pub(super) const SOON: Moment = 10 * SECOND;

const STARTS: &str = "starts during a move or an exchange";
const INSTALLS: &str = "installs during a move or an exchange";
const CHECKPOINTS: &str = "checkpoints during a move or an exchange";
const FULL_DISKS: &str = "full disks during a move or an exchange";
const STALLED_DISKS: &str = "stalled disks during a move or an exchange";
const FULL_MEMORY: &str = "refusals for lack of memory during a move or an exchange";
const TRANSFERS: &str = "leadership transfers during a move or an exchange";
const CHANGES: &str = "changes of members during a move or an exchange";
const NEW_QUORUMS: &str = "changes of n";
const REMOVALS: &str = "members that are removed and added again";

pub(super) const COUNTED: &[&str] = &[
    STARTS,
    INSTALLS,
    CHECKPOINTS,
    FULL_DISKS,
    STALLED_DISKS,
    FULL_MEMORY,
    TRANSFERS,
    CHANGES,
    NEW_QUORUMS,
    REMOVALS,
];

/// A scenario that passes its notices to [`World::follow_node`].
pub(super) trait Clusters: Scenario<Model = Requests> {
    /// Takes an entry that a node has applied. Returns whether the node's store is to be checked.
    fn applied(world: &mut World<Self>, host: Host, entry: &Entry<'_>) -> bool;

    /// The last entry of a cluster that was passed to [`applied`](Self::applied).
    fn last(&self, cluster: ClusterNumber) -> Index;

    /// Checks the store of a node. This is also called after each start and each install.
    fn check_store(&self, cluster: ClusterNumber, applied: Index, store: &Store);

    /// Takes the last answer to a request.
    fn answered(_: &mut World<Self>, _: Host, _: ClientId, _request: Rc<[u8]>, _: &Answer<'_>) {}
}

/// The requests that a machine has received.
#[derive(Default)]
pub(super) struct Requests {
    unanswered_by_id: BTreeMap<(ClientId, u64), Rc<[u8]>>,
    /// Those that must do no harm, however late and often they arrive.
    pub(super) steps: Vec<Rc<[u8]>>,
}

pub(super) fn draw_plan(clusters: Vec<Quorums>) -> Plan {
    let plan = Plan::new(clusters);
    let settings = NodeSettings {
        election_timeout: Duration::from_millis(200),
        lease: one_in(4).then_some(Duration::from_millis(150)),
        tail_bytes_max: 1 << 10,
        checkpoint_interval_bytes: one_of(&[2, 4, 16, 64]) << 10,
        log_retention_bytes: 0,
        watch_history_bytes: 64 << 10,
        disk_stall: Duration::from_millis(300),
        ..plan.settings
    };
    Plan {
        settings,
        segment_bytes: SEGMENT_BYTES_MIN,
        network: NetworkPlan::draw(),
        // A move or a new region takes many syncs in a row, and would seldom end within a run on the slowest disks.
        disk: DiskPlan { hard_state_sync: 0, slow_max: 100 * MILLISECOND, ..DiskPlan::draw() },
        fault_pause: one_of(&[200, 500, 1500]) * MILLISECOND,
        fault_length: one_of(&[20, 200, 400]) * MILLISECOND,
        ..plan
    }
}

/// Repeats a call while there are no faults. Fails the run unless it succeeds [soon](SOON).
pub(super) async fn succeed<T>(what: &str, call: impl AsyncFn() -> Result<T, quorate_client::Error>) -> T {
    let mut last_error = None;
    let tries = async {
        loop {
            match call().await {
                Ok(result) => return result,
                Err(error) => last_error = Some(error),
            }
            note(|| format!("{what} fails: {last_error:?}"));
            sleep(50 * MILLISECOND).await;
        }
    };
    let result = within(SOON, tries).await;
    result.unwrap_or_else(|| panic!("{what} does not succeed without faults: {last_error:?}"))
}

impl Machine<Requests> {
    /// None if the node is down, or has freed its keys to load a checkpoint.
    pub(super) fn store(&self) -> Option<&Store> {
        self.node().filter(|node| node.has_keys()).map(|node| node.store())
    }

    pub(super) fn applied(&self) -> Option<Index> {
        Some(self.replica()?.applied())
    }

    pub(super) fn n_of_m(&self) -> Option<(u8, u8)> {
        let quorums = self.replica()?.quorums();
        Some((quorums.quorum(), quorums.replicas()))
    }

    pub(super) fn is_in_move(&self) -> bool {
        self.store().and_then(Store::shard).is_some_and(|shard| shard.moving().is_some())
    }

    /// Counts an event if the node shares keys with another cluster now.
    fn count(&self, what: &'static str) {
        count_if(self.is_in_move() || self.store().and_then(Store::region).is_some(), what);
    }

    fn count_answer(&self, request: &[u8], answer: &Answer<'_>) {
        let Answer::Released(outcome) = answer else { return };
        match outcome {
            Outcome::Refused(refusal) if *refusal == Obstacle::MemoryFull.into() => self.count(FULL_MEMORY),
            Outcome::HandedOver { .. } => self.count(TRANSFERS),
            Outcome::Members(_) => {
                let Ok(Request { operation: Operation::Configure(change), .. }) = parse(request) else {
                    return;
                };
                self.count(CHANGES);
                count_if(matches!(change, ConfigurationChange::SetQuorum(_)), NEW_QUORUMS);
                count_if(matches!(change, ConfigurationChange::Remove { .. }), REMOVALS);
            }
            _ => {}
        }
    }
}

impl<S: Clusters> World<S> {
    /// Starts all nodes, with wall clocks that are ahead by less than `skew_ms`.
    pub(super) fn start_clusters(&mut self, skew_ms: u64) {
        self.machines.iter_mut().for_each(|machine| machine.clock.ahead_ms = below(skew_ms) as i64);
        self.start_all();
        self.restore_members();
    }

    pub(super) fn client_addresses(&self, cluster: ClusterNumber) -> Vec<String> {
        self.hosts(cluster).map(|host| self.machines[host].client_address().to_string()).collect()
    }

    pub(super) fn check_store_of(&self, host: Host) {
        let machine = &self.machines[host];
        if let Some((applied, store)) = machine.applied().zip(machine.store()) {
            self.scenario.check_store(machine.cluster, applied, store);
        }
    }

    pub(super) fn follow_node(&mut self, host: Host, notice: Notice<'_>) {
        let machine = &mut self.machines[host];
        match notice {
            Notice::Started => {
                machine.count(STARTS);
                self.follow_recovery(host);
                self.check_store_of(host);
            }
            Notice::Request(client, request) => {
                machine
                    .model
                    .unanswered_by_id
                    .insert((client, parse_prefix(request).unwrap()), request.clone());
            }
            Notice::Worked(Event::Transfer(TransferEvent::Installed(_))) => machine.count(INSTALLS),
            Notice::Worked(Event::Checkpoint(CheckpointEvent::Written(_))) => machine.count(CHECKPOINTS),
            Notice::LogTakes { .. } if machine.drive.stalled_until > now() => machine.count(STALLED_DISKS),
            Notice::LogTakes { .. }
                if machine.life.as_ref().is_some_and(|life| life.process.log.is_blocked()) =>
            {
                machine.count(FULL_DISKS);
            }
            Notice::Effects(effects) => self.follow_effects(host, effects),
            _ => {}
        }
    }

    /// A single node applies all its durable entries when it starts, including those that it had not applied before.
    fn follow_recovery(&mut self, host: Host) {
        let machine = &self.machines[host];
        let unseen = self.scenario.last(machine.cluster) + 1..=machine.applied().unwrap_or(0);
        if unseen.is_empty() {
            return;
        }
        let log = self.life(host).process.log.reader().verified_copy().unwrap();
        for index in unseen.skip_while(|index| *index < log.first()) {
            let bytes = log.read(index, 1).unwrap();
            S::applied(self, host, &entry::iterate(&bytes).next().unwrap().unwrap());
        }
    }

    fn follow_effects(&mut self, host: Host, effects: &[Effect]) {
        let mut is_check_due = false;
        for effect in effects {
            match effect {
                Effect::Applied { bytes, .. } => {
                    is_check_due |= S::applied(self, host, &Entry::parse(bytes).unwrap())
                }
                Effect::Discard { .. } => is_check_due = true,
                Effect::Respond { client, message } => self.follow_answer(host, *client, message),
                _ => {}
            }
        }
        if is_check_due {
            self.check_store_of(host);
        }
    }

    fn follow_answer(&mut self, host: Host, client: ClientId, message: &[u8]) {
        let (id, answer) = Answer::parse(message);
        let machine = &mut self.machines[host];
        if answer.is_last()
            && let Some(request) = machine.model.unanswered_by_id.remove(&(client, id))
        {
            machine.count_answer(&request, &answer);
            S::answered(self, host, client, request, &answer);
        }
    }
}
