//! Several clusters of real nodes in one thread, from one seed. The simulations of shards and of regions run in it.
//!
//! - `seed`: the time, the random numbers and the counts of a run. `tasks`: runs futures in simulated time.
//! - `nodes`: the processes of all clusters. `faults`: what happens to them. `members`: what operators
//!   do to a cluster.
//! - `network`: the connections of clients, with requests that are lost, late or sent twice. `calls`: their retries.
//! - `campaign`: many seeds, and the known bugs.

pub(super) mod calls;
pub(super) mod campaign;
mod faults;
mod members;
pub(super) mod network;
pub(super) mod nodes;
pub(super) mod seed;
pub(super) mod tasks;

use std::any::Any;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Deref, DerefMut, RangeInclusive};

use quorate_protocol::entry::Entry;
use quorate_protocol::{Index, Quorums};

use crate::store::Store;
use network::Network;
use nodes::{Host, Link, Machine};
use seed::{Moment, SECOND, below, now, one_in};
use tasks::Tasks;

/// How long a run may take besides its faults.
const HEALING_MAX: Moment = 30 * SECOND;

/// The number of a cluster, from 1.
pub(crate) type Cluster = quorate_protocol::shard::ShardId;

/// What the clusters are to each other, and what is checked.
pub(crate) trait Scenario: Sized + 'static {
    /// Whether each cluster is to become the shard with its number. A shard has no reason to refuse a request as bad.
    const HAS_SHARDS: bool;

    /// Takes an entry that a node has applied. Returns whether the node's store is to be checked.
    fn applied(world: &mut World<Self>, cluster: Cluster, entry: &Entry<'_>) -> bool;

    /// Checks the store of a node. This is also called after each start and each install.
    fn check_store(&self, cluster: Cluster, applied: Index, store: &Store);

    fn notice(world: &mut World<Self>, notice: Notice);

    /// The memory limit that all nodes have without faults.
    fn memory_bytes_max(&self) -> u64 {
        u64::MAX
    }
}

/// What a scenario may count, or answer with a fault.
#[derive(Clone, Copy)]
pub(crate) enum Notice {
    Started(Host),
    Installed(Host),
    Checkpointed(Host),
    /// The node is about to fail.
    Struck(Host),
    /// This has had an effect on the node.
    Troubled(Host, Trouble),
    StepSent(Cluster),
}

/// A fault that leaves the nodes running.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Trouble {
    FullDisk,
    StalledDisk,
    MemoryLimit,
    LeadershipTransfer,
    ChangeOfMembers,
}

/// The parts of a run that are fixed at its start.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    /// The m and n with which each cluster begins.
    pub(crate) quorums: Vec<Quorums>,
    pub(crate) has_lease: bool,
    pub(crate) checkpoint_bytes: u64,
    /// The longest usual time of a message, and of a write to a log.
    pub(crate) delay: Moment,
    /// What a message takes in addition, from the site of one cluster to that of another.
    pub(crate) distance: Moment,
    /// The most by which a wall clock is ahead.
    pub(crate) skew_ms: u64,
    /// One in so many requests is lost or late, and as many answers.
    pub(crate) losses: u64,
    /// The longest time between two faults of nodes.
    pub(crate) fault_pause: Moment,
    /// How long the faults last.
    pub(crate) faulty: Moment,
}

impl Plan {
    /// Draws any n. A majority is the most likely, as such a cluster gets most done during faults.
    pub(crate) fn some_quorums(replicas: u8) -> Quorums {
        let quorum = if one_in(2) { replicas / 2 + 1 } else { 1 + below(replicas.into()) as u8 };
        Quorums::new(replicas, quorum).unwrap()
    }

    pub(crate) fn clusters(&self) -> RangeInclusive<Cluster> {
        1..=self.quorums.len() as Cluster
    }
}

/// Everything outside the clients. It also has the fields of its scenario.
pub(crate) struct World<S> {
    pub(crate) plan: Plan,
    pub(crate) machines: Vec<Machine>,
    /// The connections between nodes, by sender and receiver.
    links: BTreeMap<(Host, Host), Link>,
    pub(crate) network: Network,
    /// The clusters whose members an operator is changing.
    changing: BTreeSet<Cluster>,
    pub(crate) is_faulty: bool,
    /// What the operator waits for, for the error of a run that does not end.
    pub(crate) awaited: &'static str,
    scenario: S,
}

thread_local! {
    /// The futures of the client's crate must be `Send`, so they cannot hold a reference to the world.
    static WORLD: RefCell<Option<Box<dyn Any>>> = const { RefCell::new(None) };
}

/// Lets a task act on the world.
pub(crate) fn with<S: Scenario, T>(act: impl FnOnce(&mut World<S>) -> T) -> T {
    WORLD.with_borrow_mut(|world| {
        act(world.as_mut().and_then(|its| its.downcast_mut()).expect("a run has begun"))
    })
}

impl<S: Scenario> World<S> {
    /// Runs the seed that has [begun](seed::begin), until its operator ends.
    pub(crate) fn run(plan: Plan, scenario: S, operator: impl Future<Output = ()> + 'static) {
        seed::note(|| format!("{plan:?}"));
        let (end, machines) = (plan.faulty + HEALING_MAX, Machine::all(&plan));
        let (links, network, awaited) = (BTreeMap::new(), Network::default(), "the clusters are added");
        WORLD.set(Some(Box::new(Self {
            plan,
            machines,
            links,
            network,
            changing: BTreeSet::new(),
            is_faulty: false,
            awaited,
            scenario,
        })));
        let mut tasks = Tasks::new();
        with(|world: &mut Self| (0..world.machines.len()).for_each(|host| world.start(host)));
        let operator = tasks::spawn(operator);
        loop {
            tasks.run_ready();
            if operator.has_ended() {
                return;
            }
            assert!(now() < end, "this does not happen: {}", with(|world: &mut Self| world.awaited));
            tasks::advance();
        }
    }

    pub(crate) fn after(&mut self, delay: Moment, happening: impl FnOnce(&mut Self) + 'static) {
        tasks::schedule(delay, || with(happening));
    }
}

impl<S> Deref for World<S> {
    type Target = S;

    fn deref(&self) -> &S {
        &self.scenario
    }
}

impl<S> DerefMut for World<S> {
    fn deref_mut(&mut self) -> &mut S {
        &mut self.scenario
    }
}
