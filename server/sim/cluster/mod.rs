//! One cluster in the [simulator](super::world), with an oracle that checks every step of its nodes and clients.
//!
//! - `plan`: what a seed decides. `campaign`: the runs with all faults. `counts`, `mutants`: what they must see.
//!   `directed`: what they have found.
//! - `oracle`: the committed entries, and why the checks prove linearizability. `configurations`: the members at each
//!   index. `model`, `holdings`: what each node and its disk must hold. `effects` keeps all these up to date.
//! - The rules for nodes: `checks` for their states and messages, `rounds` for heartbeats, `bounds` for queues, `space`
//!   for disks, `clocks` and `expiry` for time, and `divergence` for their own comparisons.
//! - The rules for their answers: `requests` and `answers`, with `copies` for receipts, `increments` for sums, and
//!   `watches`.
//! - What applications do with the client library: `applications`, `steps`, `watchers` and `locks`. The rules for
//!   its results: `calls`, `counters` and `service`.
//! - The faults that need the oracle: `harm`, `checkpoints` and `directories` for disks that lose data, `returns` for a
//!   leader that comes back, `sleepers` for one that misses an election, `repeats` for copies of requests, `departed`
//!   for clients that leave, and `changes` of the members. `growth` adds members before the faults, and empty nodes get
//!   `outdated` settings.
//! - `healing`: the end of the faults. `absence`, `few`: what must not cost a healed cluster its leader.
//! - `load`: other plans, which check the service under a steady load.

mod absence;
mod answers;
mod applications;
mod bounds;
mod calls;
mod campaign;
mod changes;
mod checkpoints;
mod checks;
mod clocks;
mod configurations;
mod copies;
mod counters;
mod counts;
mod departed;
mod directed;
mod directories;
mod divergence;
mod effects;
mod expiry;
mod few;
mod growth;
mod harm;
mod healing;
mod holdings;
mod increments;
mod load;
mod locks;
mod model;
mod mutants;
mod oracle;
mod outdated;
mod plan;
mod repeats;
mod requests;
mod returns;
mod rounds;
mod service;
mod sleepers;
mod space;
mod steps;
mod watchers;
mod watches;

use std::collections::BTreeMap;

use quorate_protocol::handshake::HelloRefusal;
use quorate_protocol::{Index, NodeId};

use super::world::faults::Fault;
use super::world::network::Host;
use super::world::plan::Plan;
use super::world::seed::{Moment, micros, note};
use super::world::{self, Notice, Scenario, World};
use crate::node::ClientId;
use crate::replica::Replica;
use changes::Changes;
use counters::Counters;
use directories::{Next, Shuffle};
use expiry::Gone;
use model::Model;
use oracle::Oracle;
use plan::Workload;
use requests::Asked;
use returns::Return;
use rounds::Rounds;
use service::Service;

type Cluster = World<Checks>;
type Machine = world::machine::Machine<Model>;

/// All that is known about a cluster and its clients.
#[derive(Default)]
struct Checks {
    workload: Workload,
    oracle: Oracle,
    rounds: Rounds,
    /// When each node was last sent the index for its reads, by node and leader (R46).
    read_indexes: BTreeMap<(Host, Host), Moment>,
    gone: Gone,
    /// The requests that have reached a node and have no last answer, by connection and id.
    asked: BTreeMap<(ClientId, u64), Asked>,
    /// The number of the last operation of any application.
    operations: u64,
    counters: Counters,
    service: Service,
    /// The last entry whose changes each watcher has got.
    watched: Vec<Index>,
    /// The highest fencing token that a holder has got.
    fencing_token: u64,
    returning: Option<Return>,
    shuffle: Option<Shuffle>,
    changes: Changes,
    /// Whether the applications make no new calls.
    is_quiet: bool,
}

impl Scenario for Checks {
    type Model = Model;

    /// A run never does more damage at once than its cluster survives: `harm` has the limits.
    const FAULTS: &'static [Fault<Self>] = &[
        ("leaders that return", |cluster, _| cluster.lose_leadership()),
        ("leaders that oversleep", |cluster, _| cluster.oversleep()),
        ("logs that rot", Cluster::rot_log),
        ("votes that rot", Cluster::rot_vote),
        ("checkpoints that rot", Cluster::rot_checkpoint),
        ("empty disks", |cluster, host| cluster.exchange_directory(host, Next::Empty)),
        ("earlier disks", Cluster::return_directory),
        ("shuffles of disks", |cluster, _| cluster.shuffle_directories()),
    ];

    fn notice(cluster: &mut Cluster, host: Host, notice: Notice<'_>) {
        match notice {
            Notice::Opened(opened) => cluster.check_opened(host, opened),
            Notice::Started => {
                cluster.set_clock_for_start(host);
                cluster.check_store(host, cluster.machines[host].model.applied);
            }
            Notice::Request(client, request) => cluster.request_arrives(host, client, request),
            Notice::Message(from, message) => {
                cluster.hears(from, host, message);
                cluster.hears_shuffled(from, host, message);
            }
            Notice::Worked(event) => cluster.check_work(host, event),
            Notice::LogTakes { held } => cluster.machines[host].model.holdings.taken(held),
            Notice::Refuses(refusal) => cluster.check_hello_refusal(host, refusal),
            Notice::Effects(effects) => cluster.check_effects(host, effects),
            Notice::Iterated => cluster.check_state(host),
            Notice::Fault => {}
        }
    }
}

/// Runs the seed that has begun, until the script ends.
fn run(plan: Plan, workload: Workload, script: impl Future<Output = ()> + 'static) {
    note(|| format!("{workload:?}"));
    let oracle = Oracle::new(micros(plan.settings.session_timeout), plan.quorums());
    World::run(plan, Checks { workload, oracle, ..Checks::default() }, script);
}

/// Lets a task act on the cluster.
fn cluster<T>(act: impl FnOnce(&mut Cluster) -> T) -> T {
    world::with(act)
}

fn host_of(node: NodeId) -> Host {
    usize::from(node.get()) - 1
}

impl Cluster {
    fn replicas(&self) -> impl Iterator<Item = (Host, &Replica)> {
        self.machines.iter().filter_map(|machine| Some((machine.host, machine.replica()?)))
    }

    fn leader(&self) -> Option<Host> {
        self.leader_of(1)
    }

    /// A number that no other operation has. The oracle finds it in the value or the amount of a write.
    fn next_operation(&mut self) -> u64 {
        self.operations += 1;
        self.operations
    }

    /// A node may not have noticed yet that the previous link is gone, may not know the other one as a member, or may
    /// be called before it has joined and got an entry. A member refuses no settings of an empty node.
    fn check_hello_refusal(&self, host: Host, refusal: &HelloRefusal) {
        let machine = &self.machines[host];
        let has_entries = machine.replica().is_some_and(|replica| replica.last() > 0);
        match refusal {
            HelloRefusal::NodeTaken { .. } | HelloRefusal::UnknownNode(_) => {}
            HelloRefusal::OtherSettings(_) if !has_entries && !self.is_founder(machine) => {}
            _ => panic!("{machine} refuses another node: {refusal}"),
        }
    }
}
