//! The machine of a node, and the start and the end of its process.

use std::collections::{BTreeMap, VecDeque};
use std::fmt::{self, Display, Write as _};
use std::net::SocketAddr;
use std::rc::Rc;

use quorate_protocol::{Durability, Incarnation, Member, NodeId, NodeSet, Quorums};

use super::clock::WallClock;
use super::drive::Drive;
use super::event_loop::Arrived;
use super::network::{Host, network};
use super::peers::{self, Peers};
use super::plan::Plan;
use super::seed::{MILLISECOND, Moment, any, below, count, instant, now, one_in};
use super::stream::Stream;
use super::tasks::{self, Task};
use super::threads::{self, Threads};
use super::{ClusterNumber, Notice, Scenario, World, clients, with};
use crate::node::{ClientId, Node, NodeError, NodeSettings, RecoveryError};
use crate::replica::{Replica, Time};
use crate::serve::event_loop::gathering::Gathering;
use crate::serve::server::members::take_stored_members;
use crate::sim::effects::Effect;
use crate::sim::node::node_id;
use crate::sim::process::{self, Process};
use crate::storage::directory::{DirectoryError, DirectorySettings};
use crate::storage::disk::simulated::{Kept, SimDisk};
use crate::storage::log::{LogError, LogSettings};

pub(super) const CLIENT_PORT: u16 = 7400;
const REPLICA_PORT: u16 = 7500;

pub(super) const COUNTED: [&str; 3] = [TORN_STEPS, TORN_STORES, FAILED_SYNCS];
const TORN_STEPS: &str = "crashes inside a step of the log";
const TORN_STORES: &str = "crashes while a small file is stored";
const FAILED_SYNCS: &str = "failed syncs";
pub(crate) const DISK_TIMEOUTS: &str = "nodes that stop as their disk does not answer";

/// The address at which the other nodes connect to a node.
pub(crate) fn replica_address(cluster: ClusterNumber, node: NodeId) -> SocketAddr {
    ([127, 1, cluster as u8, node.get()], REPLICA_PORT).into()
}

/// The incarnation of the directory with which a machine begins.
pub(crate) fn founder(host: Host) -> Incarnation {
    Incarnation(host as u64 + 1)
}

/// The members and the n in the settings of a node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Listed {
    pub(crate) nodes: NodeSet,
    pub(crate) quorums: Quorums,
}

impl Listed {
    pub(crate) fn with_majority(nodes: NodeSet) -> Self {
        let replicas = nodes.len() as u8;
        Self { nodes, quorums: Quorums::new(replicas, replicas / 2 + 1).unwrap() }
    }
}

pub(crate) struct Machine<Model> {
    pub(crate) host: Host,
    pub(crate) cluster: ClusterNumber,
    pub(crate) id: NodeId,
    pub(crate) drive: Drive,
    pub(crate) clock: WallClock,
    /// The data directory, its incarnation, and whether it says that the cluster has formed.
    pub(crate) disk: SimDisk,
    pub(crate) incarnation: Incarnation,
    pub(crate) has_formed: bool,
    /// What the next process gets: its members and its memory limit.
    pub(crate) listed: Listed,
    pub(crate) memory_bytes_max: u64,
    pub(crate) life: Option<Life>,
    /// The number of processes that have started.
    pub(crate) lives: u32,
    pub(crate) paused_until: Moment,
    /// Whether nothing starts its node.
    pub(crate) stays_down: bool,
    pub(crate) model: Model,
}

/// One run of a node's process.
pub(crate) struct Life {
    pub(crate) process: Process,
    /// Whether a fault of the disk may end the process.
    pub(crate) may_die: bool,
    /// Whether the replica has had a tick, so that the node would notice a jump of its wall clock.
    pub(crate) has_read_clock: bool,
    pub(crate) inbox: Vec<Arrived>,
    /// While the event loop waits for its disk: what it stores, and what it sends afterwards.
    pub(crate) outbox: VecDeque<Effect>,
    pub(crate) threads: Threads,
    pub(super) gathering: Gathering,
    /// What waits until the leader has gathered its writes.
    pub(super) held_messages: Vec<Effect>,
    pub(super) held_commands: usize,
    pub(super) is_iteration_due: bool,
    /// Until this time of its own clock, no tick wakes the node.
    pub(super) rests_until: Time,
    pub(super) peers: Peers,
    pub(super) clients: BTreeMap<ClientId, Rc<Stream>>,
    began: Moment,
    /// The speed of the process's clock, in millionths of the true one.
    clock_speed: u64,
    tasks: Vec<Task>,
}

impl Life {
    fn new(process: Process) -> Self {
        Self {
            process,
            may_die: false,
            has_read_clock: false,
            inbox: Vec::new(),
            outbox: VecDeque::new(),
            threads: Threads::default(),
            gathering: Gathering::default(),
            held_messages: Vec::new(),
            held_commands: 0,
            is_iteration_due: false,
            rests_until: Time::ZERO,
            peers: Peers::default(),
            clients: BTreeMap::new(),
            began: now(),
            clock_speed: 990_000 + below(20_001),
            tasks: Vec::new(),
        }
    }

    /// The time on the node's own clock, which starts with the node.
    pub(crate) fn time(&self) -> Time {
        Time::from_micros((now() - self.began) * self.clock_speed / 1_000_000)
    }

    /// Spawns a task that ends with the process.
    pub(super) fn spawn(&mut self, task: impl Future<Output = ()> + 'static) {
        self.tasks.retain(|task| !task.has_ended());
        self.tasks.push(tasks::spawn(task));
    }
}

impl<Model: Default> Machine<Model> {
    pub(super) fn all(plan: &Plan) -> Vec<Self> {
        let clusters = plan.cluster_numbers().zip(&plan.clusters);
        let nodes = clusters.flat_map(|(cluster, quorums)| {
            (1..=quorums.replicas() + plan.spare_machines).map(move |id| (cluster, id))
        });
        nodes.map(|(cluster, id)| Self::new(plan, cluster, node_id(id))).collect()
    }

    fn new(plan: &Plan, cluster: ClusterNumber, id: NodeId) -> Self {
        let host = network(|network| network.add_host(cluster));
        let quorums = plan.clusters[usize::from(cluster) - 1];
        let listed = match id.get() <= quorums.replicas() {
            true => Listed { nodes: (1..=quorums.replicas()).map(node_id).collect(), quorums },
            false => Listed::with_majority((1..=id.get()).map(node_id).collect()),
        };
        let machine = Self {
            host,
            cluster,
            id,
            drive: Drive::new(plan.disk),
            clock: WallClock::default(),
            disk: SimDisk::default(),
            incarnation: founder(host),
            has_formed: false,
            listed,
            memory_bytes_max: plan.settings.memory_bytes_max,
            life: None,
            lives: 0,
            paused_until: 0,
            stays_down: false,
            model: Model::default(),
        };
        machine.lead_addresses_to(host);
        machine
    }

    pub(crate) fn client_address(&self) -> SocketAddr {
        SocketAddr::new(replica_address(self.cluster, self.id).ip(), CLIENT_PORT)
    }

    pub(super) fn lead_addresses_to(&self, host: Host) {
        let addresses = [self.client_address(), replica_address(self.cluster, self.id)];
        network(|network| network.addresses.extend(addresses.map(|address| (address, host))));
    }

    /// The node's identity with its present disk.
    pub(crate) fn member(&self) -> Member {
        Member { node: self.id, incarnation: self.incarnation }
    }

    pub(crate) fn node(&self) -> Option<&Node> {
        Some(&self.life.as_ref()?.process.node)
    }

    /// None unless the node runs, and its cluster has formed.
    pub(crate) fn replica(&self) -> Option<&Replica> {
        self.node()?.replica()
    }

    /// The state of the node, for a trace.
    pub(super) fn describe(&self) -> String {
        let Some((node, replica)) = self.node().zip(self.replica()) else {
            return format!("\n{self} is down, or has not formed");
        };
        let mut text = format!(
            "\n{self} follows {:?} in term {}: last {}, durable {}, commit {}, applied {}, {:?}",
            replica.leader(),
            replica.term(),
            replica.last(),
            replica.durable(),
            replica.commit(),
            replica.applied(),
            node.health().problems,
        );
        replica.followers().for_each(|(node, progress)| _ = write!(text, "\n    {node}: {progress:?}"));
        text
    }
}

impl<Model> Display for Machine<Model> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "node {}.{}", self.cluster, self.id)
    }
}

impl<S: Scenario> World<S> {
    pub(crate) fn life(&mut self, host: Host) -> &mut Life {
        self.machines[host].life.as_mut().expect("the node runs")
    }

    /// Schedules work for the present process of a node.
    pub(super) fn later(&self, host: Host, delay: Moment, work: impl FnOnce(&mut Self, Host) + 'static) {
        let lives = self.machines[host].lives;
        self.after(delay, move |world| {
            if world.machines[host].lives == lives && world.machines[host].life.is_some() {
                work(world, host);
            }
        });
    }

    pub(crate) fn start_all(&mut self) {
        (0..self.machines.len()).for_each(|host| self.start(host));
    }

    /// Starts a node, unless it runs or stays down.
    pub(crate) fn start(&mut self, host: Host) {
        if self.machines[host].life.is_some() || self.machines[host].stays_down {
            return;
        }
        network(|network| network.switch_on(host));
        let opened = self.open(host);
        let machine = &mut self.machines[host];
        let process = match opened {
            Ok(process) => process,
            // A node needs room for new files only to form its cluster, or to begin a new log.
            Err(error) if machine.drive.is_short() && (!machine.has_formed || is_of_new_log(&error)) => {
                return self.restart_later(host);
            }
            Err(error) => panic!("{machine} does not start: {error}"),
        };
        let members = process.node.member_addresses().keys().copied().collect();
        machine.lives += 1;
        machine.life.insert(Life::new(process)).spawn(threads::write_log::<S>(host));
        Self::listen(host, CLIENT_PORT, clients::serve::<S>);
        Self::listen(host, REPLICA_PORT, peers::serve::<S>);
        self.connect_to(host, members);
        self.want_iteration(host);
        self.later(host, MILLISECOND, Self::tick);
        self.node_note(host, || "starts".to_owned());
        S::notice(self, host, Notice::Started);
    }

    fn open(&mut self, host: Host) -> Result<Process, RecoveryError> {
        let machine = &self.machines[host];
        let Machine { cluster, id, incarnation, memory_bytes_max, .. } = *machine;
        let Listed { nodes, quorums } = machine.listed;
        let disk = machine.disk.clone();
        machine.drive.limit(&disk);
        if host.is_multiple_of(2) {
            disk.allow_direct_writes();
        }
        let directory = DirectorySettings {
            cluster: "sim".into(),
            node: id,
            quorums,
            leadership: self.plan.leadership,
            durability: Durability::Fsync,
        };
        let mut settings = NodeSettings {
            nodes,
            replica_addresses: nodes
                .iter()
                .map(|node| (node, replica_address(cluster, node).to_string()))
                .collect(),
            advertise: machine.client_address().to_string(),
            election_seed: any(),
            memory_bytes_max,
            ..self.plan.settings.clone()
        };
        let log = LogSettings {
            segment_bytes: self.plan.segment_bytes,
            salt_seed: Some(any()),
            ..LogSettings::default()
        };
        let opened = process::open(&disk, &directory, incarnation, log, &settings)?;
        take_stored_members(&mut settings, &opened.state);
        S::notice(self, host, Notice::Opened(&opened));
        let mut process = Process::new(&disk, opened, settings, self.plan.batch_bytes_max);
        if S::HAS_SHARDS {
            process.node = process.node.of_shard(cluster);
        }
        Ok(process)
    }

    fn listen<F: Future<Output = ()> + 'static>(host: Host, port: u16, serve: fn(Host, Rc<Stream>) -> F) {
        let accept =
            move |stream| with(|world: &mut Self| world.life(host).spawn(serve(host, Rc::new(stream))));
        network(|network| network.connections.listeners.insert((host, port), Rc::new(accept)));
    }

    /// Ends a node's process, if it has one. If `kept` is given, its machine loses power, too, and `kept` selects the
    /// unsynced changes that survive.
    pub(crate) fn kill(&mut self, host: Host, kept: Option<Kept>) {
        self.node_note(host, || format!("ends ({kept:?})"));
        network(|network| {
            network.connections.listeners.retain(|(listening, _), _| *listening != host);
            if kept.is_some() {
                network.switch_off(host);
            }
        });
        let machine = &mut self.machines[host];
        if let Some(mut life) = machine.life.take()
            && life.threads.log_step_began.is_some()
            && one_in(2)
        {
            count(TORN_STEPS);
            machine.disk.cut_power_after(below(6));
            _ = life.process.log.step(|| instant(now()));
        }
        let images = machine.disk.images();
        machine.disk = SimDisk::with(match kept {
            Some(kept) => images.crashed(kept),
            None => images,
        });
        machine.drive.fails_sync = false;
    }

    /// Handles a node that has stopped by itself. Only a fault may be the reason, never a broken rule.
    pub(super) fn stopped(&mut self, host: Host, error: &NodeError) {
        let may_die = self.life(host).may_die;
        let machine = &self.machines[host];
        match error {
            NodeError::DiskTimeout(_) => count(DISK_TIMEOUTS),
            // A node that has not formed the cluster yet may wait for room and start again.
            NodeError::Directory(error) if error.is_shortage() && !machine.has_formed => {}
            NodeError::Log(LogError::Io { .. } | LogError::Stopped) if may_die => count(FAILED_SYNCS),
            NodeError::Checkpoint(_) | NodeError::Directory(_) if may_die => count(TORN_STORES),
            _ => panic!("{machine} stops by itself: {error}"),
        }
        self.node_note(host, || format!("stops: {error}"));
        let has_lost_power = self.life(host).process.effects.torn_after.is_some();
        self.crash(host, has_lost_power.then(|| Kept::Random(any())));
    }
}

/// Whether a start failed because there was no room to begin a new log: for its first segment, the file
/// `newest`, or the record of a damaged log.
fn is_of_new_log(error: &RecoveryError) -> bool {
    let file = match error {
        RecoveryError::Log(LogError::NoRoom { file, .. } | LogError::Io { file, .. }) => file,
        RecoveryError::Directory(DirectoryError::Io { path, .. }) => path,
        _ => return false,
    };
    ["newest.tmp", "roll.tmp", "held.tmp"].iter().any(|name| file.ends_with(name))
}
