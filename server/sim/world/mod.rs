//! The simulator: clusters of real nodes and the real client library, in one thread and from one seed.
//!
//! Only time, machines, disks, links and applications are simulated. A [`Plan`] says what these are like. A
//! [`Scenario`] brings the applications, and checks what happens.
//!
//! - `seed`: the time, the random numbers and the trace of a run. `tasks`: runs futures in simulated time.
//! - `network`: links with latency, jitter and bandwidth. `stream`: the connections on them.
//! - `entrance`: a load balancer, a firewall and silent addresses in front of a cluster.
//! - `machine`: a node's machine, and the start and end of its process. `clock`: its wall clock. `drive`: its disk.
//! - `event_loop`, `threads`, `peers`, `clients`: stand in for the reactor and the threads around a node.
//! - `runtime`: gives the client library its clock, its random numbers and its sockets.
//! - `faults`: what can happen to any cluster.
//! - `answer`, `text`: messages for checks, and for people. `campaign`: many seeds, and the known bugs.
//!
//! # Omissions
//!
//! - Damaged messages. Frames have checksums, and a wrong checksum ends the connection.
//! - The node's reactor with its limits on connections, TLS, DNS, and the time that computing takes.

pub(super) mod answer;
pub(super) mod campaign;
mod clients;
pub(super) mod clock;
pub(super) mod drive;
pub(super) mod entrance;
pub(super) mod event_loop;
pub(super) mod faults;
pub(super) mod machine;
pub(super) mod network;
pub(crate) mod peers;
pub(super) mod plan;
pub(super) mod runtime;
pub(super) mod seed;
mod stream;
pub(super) mod tasks;
pub(super) mod text;
mod threads;

use std::any::Any;
use std::cell::RefCell;
use std::ops::{Deref, DerefMut, Range};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::rc::Rc;

use quorate_protocol::Member;
use quorate_protocol::handshake::HelloRefusal;
use quorate_protocol::response::Refusal;

use crate::node::{ClientId, Event, Opened};
use crate::sim::effects::Effect;
use faults::Fault;
use machine::Machine;
use network::Host;
use plan::Plan;
use seed::{MILLISECOND, Moment, SECOND, note, now};

/// The number of a cluster, from 1.
pub(crate) type ClusterNumber = quorate_protocol::shard::ShardId;

/// What the clusters are to each other, and what is checked.
pub(crate) trait Scenario: Sized + 'static {
    /// What the checks remember about each machine.
    type Model: Default;

    /// Whether each cluster is to become the shard with its number.
    const HAS_SHARDS: bool = false;

    /// The faults that need this scenario's knowledge, besides those of any cluster.
    const FAULTS: &'static [Fault<Self>] = &[];

    /// Learns what happens at a node. To end the node's process in return, use [`World::after`].
    fn notice(world: &mut World<Self>, host: Host, notice: Notice<'_>);

    /// May change a request on its way from a client's machine to a node, or refuse it in the node's place.
    fn intercept(
        _: &mut World<Self>,
        _from: Host,
        _to: Host,
        _request: &mut Rc<[u8]>,
    ) -> Result<(), Refusal> {
        Ok(())
    }
}

/// What happens at a node.
pub(crate) enum Notice<'a> {
    /// Its directory was opened, and its process is about to start.
    Opened(&'a Opened),
    Started,
    /// A fault is about to hit it.
    Fault,
    /// A request has arrived, and waits for the next iteration.
    Request(ClientId, &'a Rc<[u8]>),
    /// The same for a message of another node, which the scenario may replace.
    Message(Member, &'a mut Rc<[u8]>),
    /// Another thread has done some work. The event may reach the node much later.
    Worked(&'a Event<'static>),
    /// The log has taken all commands so far, except for the last appends that the leader holds back.
    LogTakes {
        held: usize,
    },
    /// It has refused the hello of another node, or the answer to its own.
    Refuses(&'a HelloRefusal),
    /// The effects of an iteration or of a handshake, before they are carried out.
    Effects(&'a [Effect]),
    Iterated,
}

/// The machines of all nodes. It also has the fields of its scenario.
pub(crate) struct World<S: Scenario> {
    pub(crate) plan: Plan,
    pub(crate) machines: Vec<Machine<S::Model>>,
    pub(crate) is_faulty: bool,
    pub(crate) scenario: S,
    /// The highest number that a connection of a client has had, at any node.
    last_client: ClientId,
}

thread_local! {
    static WORLD: RefCell<Option<Box<dyn Any>>> = const { RefCell::new(None) };
}

/// Lets a task act on the world.
pub(crate) fn with<S: Scenario, T>(act: impl FnOnce(&mut World<S>) -> T) -> T {
    WORLD.with_borrow_mut(|world| {
        act(world.as_mut().and_then(|world| world.downcast_mut()).expect("a run has begun"))
    })
}

/// Waits until something is `done`. Fails the run with `otherwise` if that takes longer than `bound`.
pub(crate) async fn wait<S: Scenario>(bound: Moment, otherwise: &str, done: impl Fn(&World<S>) -> bool) {
    let until = now() + bound;
    while !with(|world| done(world)) {
        assert!(now() < until, "{otherwise} within {} s", bound / SECOND);
        tasks::sleep(10 * MILLISECOND).await;
    }
}

impl<S: Scenario> World<S> {
    /// Runs the seed that has [begun](seed::begin), until the script ends. All nodes are down until the script
    /// [starts](Self::start_all) them.
    pub(crate) fn run(plan: Plan, scenario: S, script: impl Future<Output = ()> + 'static) {
        note(|| format!("{plan:?}"));
        network::begin(plan.network);
        runtime::begin();
        let machines = Machine::all(&plan);
        WORLD.set(Some(Box::new(Self { plan, machines, is_faulty: false, scenario, last_client: 0 })));
        let ran = catch_unwind(AssertUnwindSafe(|| tasks::run(script)));
        note(|| with(|world: &mut Self| world.machines.iter().map(Machine::describe).collect()));
        // Clients and connections use the runtime and the network when they are dropped.
        drop(WORLD.take());
        tasks::end();
        runtime::end();
        ran.unwrap_or_else(|panic| resume_unwind(panic));
    }

    pub(crate) fn after(&self, delay: Moment, happening: impl FnOnce(&mut Self) + 'static) {
        tasks::schedule(delay, || with(happening));
    }

    pub(crate) fn hosts(&self, cluster: ClusterNumber) -> Range<Host> {
        let first = self.machines.partition_point(|machine| machine.cluster < cluster);
        first..self.machines.partition_point(|machine| machine.cluster <= cluster)
    }

    /// The leader of the highest term.
    pub(crate) fn leader_of(&self, cluster: ClusterNumber) -> Option<Host> {
        let term = |host: Host| {
            let replica = self.machines[host].replica()?;
            replica.is_leader().then(|| (replica.term(), host))
        };
        self.hosts(cluster).filter_map(term).max().map(|(_, host)| host)
    }

    pub(crate) fn node_note(&self, host: Host, text: impl FnOnce() -> String) {
        note(|| format!("{} {}", self.machines[host], text()));
    }
}

impl<S: Scenario> Deref for World<S> {
    type Target = S;

    fn deref(&self) -> &S {
        &self.scenario
    }
}

impl<S: Scenario> DerefMut for World<S> {
    fn deref_mut(&mut self) -> &mut S {
        &mut self.scenario
    }
}
