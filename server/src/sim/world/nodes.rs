//! The nodes of all clusters: their processes, the work of their threads, and the links between them.

use std::rc::Rc;
use std::time::Duration;

use quorate_protocol::entry::Entry;
use quorate_protocol::{
    Durability, Incarnation, Index, Leadership, Member, NodeId, NodeSet, REPLICA_VERSION,
};

use super::seed::{MILLISECOND, Moment, any, below, instant, now, wall_clock};
use super::{Cluster, Notice, Plan, Scenario, Trouble, World};
use crate::checkpoint::CheckpointEvent;
use crate::directory::DirectorySettings;
use crate::disk::simulated::{Call, Failure, Fault, Kept, Room, SimDisk};
use crate::log::{LogCommand, LogSettings, SEGMENT_BYTES_MIN};
use crate::node::{ClientId, Event, LinkFault, LinkState, NodeSettings, Request, TransferEvent};
use crate::sim::effects::Effect;
use crate::sim::node::node_id;
use crate::sim::process::{self, Process};
use crate::store::Store;

const TICK: Moment = 25 * MILLISECOND;

/// A node's index among those of all clusters.
pub(crate) type Host = usize;

pub(crate) struct Machine {
    pub(crate) cluster: Cluster,
    pub(super) member: Member,
    disk: SimDisk,
    /// The number of processes that have ended.
    lives: u32,
    pub(crate) life: Option<Life>,
    pub(crate) paused_until: Moment,
    /// Until then, its messages to other nodes and theirs to it are lost. Clients still reach it.
    pub(crate) isolated_until: Moment,
    pub(super) full_until: Moment,
    /// Until then, its log gets nothing done.
    pub(super) stalled_until: Moment,
    /// The memory limit with which it starts.
    pub(super) memory_bytes_max: Option<u64>,
    pub(crate) skew_ms: u64,
}

/// One run of a node's process.
pub(crate) struct Life {
    pub(crate) process: Process,
    began: Moment,
    pub(crate) inbox: Vec<Arrived>,
    /// The commands that the log has not carried out yet.
    asked: Vec<LogCommand>,
    is_checkpoint_due: bool,
    /// The nodes to which it connects: the members, and those that have connected to it.
    peers: NodeSet,
}

/// What waits for a node's next iteration.
pub(crate) enum Arrived {
    Event(Event<'static>),
    Message(Member, Vec<u8>),
    Request(ClientId, Rc<[u8]>),
}

/// A connection from one node to another.
pub(crate) struct Link {
    number: u64,
    /// When its last message arrives.
    busy_until: Moment,
}

impl Machine {
    pub(crate) fn all(plan: &Plan) -> Vec<Self> {
        let machine = |cluster: Cluster, id: u8| Self {
            cluster,
            member: Member {
                node: node_id(id),
                incarnation: Incarnation(u64::from(cluster * 10) + u64::from(id)),
            },
            disk: SimDisk::default(),
            lives: 0,
            life: None,
            paused_until: 0,
            isolated_until: 0,
            full_until: 0,
            stalled_until: 0,
            memory_bytes_max: None,
            skew_ms: below(plan.skew_ms),
        };
        let clusters = plan.clusters().zip(&plan.quorums);
        clusters.flat_map(|(cluster, its)| (1..=its.replicas()).map(move |id| machine(cluster, id))).collect()
    }

    /// None if the node is down, or has freed its keys to load a checkpoint.
    pub(crate) fn store(&self) -> Option<&Store> {
        let node = &self.life.as_ref()?.process.node;
        node.has_keys().then(|| node.store())
    }

    fn find_room(&self) {
        self.disk.fill(if self.full_until > now() { Room::None } else { Room::Any });
    }

    /// The last entry that the node has applied; none unless it runs, and its cluster has formed.
    pub(crate) fn applied(&self) -> Option<Index> {
        Some(self.life.as_ref()?.process.node.replica()?.applied())
    }
}

/// The address at which the other nodes connect to a node.
pub(super) fn address(node: NodeId) -> String {
    format!("replicas:{node}")
}

impl<S: Scenario> World<S> {
    pub(crate) fn hosts(&self, cluster: Cluster) -> std::ops::Range<Host> {
        let first = self.machines.partition_point(|machine| machine.cluster < cluster);
        first..first + usize::from(self.plan.quorums[usize::from(cluster) - 1].replicas())
    }

    /// The leader of the highest term.
    pub(crate) fn leader(&self, cluster: Cluster) -> Option<Host> {
        let term = |host: Host| {
            let replica = self.machines[host].life.as_ref()?.process.node.replica()?;
            replica.is_leader().then(|| (replica.term(), host))
        };
        self.hosts(cluster).filter_map(term).max().map(|(_, host)| host)
    }

    /// The n and m with which a cluster is led now.
    pub(crate) fn n_of_m(&self, cluster: Cluster) -> Option<(u8, u8)> {
        let quorums = self.machines[self.leader(cluster)?].life.as_ref()?.process.node.replica()?.quorums();
        Some((quorums.quorum(), quorums.replicas()))
    }

    pub(crate) fn start(&mut self, host: Host) {
        let Machine { cluster, member, ref disk, memory_bytes_max, life: None, .. } = self.machines[host]
        else {
            return;
        };
        let replicas = self.hosts(cluster).len() as u8;
        let directory = DirectorySettings {
            cluster: "sim".into(),
            node: member.node,
            quorums: self.plan.quorums[usize::from(cluster) - 1],
            leadership: Leadership::Elected,
            durability: Durability::Fsync,
        };
        let settings = NodeSettings {
            advertise: format!("nodes-{cluster}:{}", member.node),
            election_timeout: Duration::from_millis(200),
            election_seed: any(),
            lease: self.plan.has_lease.then_some(Duration::from_millis(150)),
            tail_bytes_max: 1 << 10,
            checkpoint_interval_bytes: self.plan.checkpoint_bytes,
            log_retention_bytes: 0,
            watch_history_bytes: 64 << 10,
            memory_bytes_max: memory_bytes_max.unwrap_or(u64::MAX).min(self.scenario.memory_bytes_max()),
            disk_stall: Duration::from_millis(300),
            replica_addresses: (1..=replicas).map(node_id).map(|node| (node, address(node))).collect(),
            ..NodeSettings::new((1..=replicas).map(node_id).collect())
        };
        let log = LogSettings {
            segment_bytes: SEGMENT_BYTES_MIN,
            salt_seed: Some(any()),
            ..LogSettings::default()
        };
        let opened = process::open(disk, &directory, member.incarnation, log, &settings).unwrap();
        let mut process = Process::new(disk, opened, settings, usize::MAX);
        if S::HAS_SHARDS {
            process.node = process.node.of_shard(cluster);
        }
        let peers = process.node.member_addresses().keys().copied().collect();
        let life = Life {
            process,
            began: now(),
            inbox: Vec::new(),
            asked: Vec::new(),
            is_checkpoint_due: false,
            peers,
        };
        self.machines[host].life = Some(life);
        S::notice(self, Notice::Started(host));
        self.check_store(host);
        self.tick(host);
        self.hosts(cluster).for_each(|its| self.connect(its));
    }

    /// Ends a node's process. If `kept` is given, its machine loses power, too.
    pub(crate) fn kill(&mut self, host: Host, kept: Option<Kept>) {
        let machine = &mut self.machines[host];
        (machine.life, machine.paused_until, machine.lives) = (None, 0, machine.lives + 1);
        let images = machine.disk.images();
        machine.disk = SimDisk::with(match kept {
            Some(kept) => images.crashed(kept),
            None => images,
        });
        self.network.close_all(host);
        self.disconnect(host);
    }

    /// Replaces the disks of all nodes of a cluster by empty ones. They form a new cluster.
    pub(crate) fn wipe(&mut self, cluster: Cluster) {
        for host in self.hosts(cluster) {
            self.kill(host, None);
            (self.machines[host].disk, self.machines[host].full_until) = (SimDisk::default(), 0);
            self.machines[host].member.incarnation = Incarnation(any());
        }
        self.hosts(cluster).for_each(|host| self.start(host));
    }

    /// Copies the disks of a cluster while it runs.
    pub(crate) fn copy_disks(&self, cluster: Cluster) -> Vec<SimDisk> {
        self.hosts(cluster).map(|host| SimDisk::with(self.machines[host].disk.images())).collect()
    }

    /// Stops a cluster, and starts it with these disks after a `pause`.
    pub(crate) fn put_back(&mut self, cluster: Cluster, disks: Vec<SimDisk>, pause: Moment) {
        for (host, disk) in self.hosts(cluster).zip(disks) {
            self.kill(host, None);
            self.machines[host].disk = disk;
            self.after(pause, move |world| world.start(host));
        }
    }

    pub(crate) fn disconnect(&mut self, host: Host) {
        for other in self.hosts(self.machines[host].cluster) {
            self.hang_up(host, other);
            self.hang_up(other, host);
        }
    }

    fn hang_up(&mut self, from: Host, to: Host) {
        let node = self.machines[to].member.node;
        if self.links.remove(&(from, to)).is_some()
            && let Some(life) = &mut self.machines[from].life
        {
            let down =
                LinkState::Down { address: address(node), fault: LinkFault::NotReached, why: String::new() };
            life.process.node.note_link(node, Some(down));
            life.inbox.push(Arrived::Event(Event::Disconnected(node)));
            self.later(from, 0, Self::iterate);
        }
    }

    /// Connects a node to those of its peers that accept it.
    fn connect(&mut self, from: Host) {
        for to in self.hosts(self.machines[from].cluster) {
            let (Some(caller), Some(called)) = (&self.machines[from].life, &self.machines[to].life) else {
                continue;
            };
            let Member { node, incarnation } = self.machines[to].member;
            if from == to || !caller.peers.contains(node) || self.links.contains_key(&(from, to)) {
                continue;
            }
            let [hello, welcome] = [caller, called].map(|its| its.process.node.introduction());
            if self.life(to).process.meet_caller(&hello).is_err()
                || self.life(from).process.meet(&welcome).is_err()
            {
                continue;
            }
            self.life(to).peers.insert(hello.node);
            let caller = &mut self.life(from).process.node;
            caller.note_version(node, REPLICA_VERSION);
            caller.note_link(node, Some(LinkState::Up { address: address(node), incarnation }));
            self.links.insert((from, to), Link { number: any(), busy_until: 0 });
            self.tell(from, Event::Connected(self.machines[to].member));
        }
    }

    /// Ends the connections with the nodes that are no members any more.
    fn set_peers(&mut self, host: Host, members: NodeSet) {
        let before = std::mem::replace(&mut self.life(host).peers, members);
        for other in self.hosts(self.machines[host].cluster) {
            let node = self.machines[other].member.node;
            if before.contains(node) && !members.contains(node) {
                self.hang_up(host, other);
                self.hang_up(other, host);
            }
        }
    }

    pub(crate) fn tell(&mut self, host: Host, event: Event<'static>) {
        self.arrives(host, Arrived::Event(event));
    }

    pub(crate) fn arrives(&mut self, host: Host, arrived: Arrived) {
        if let Some(life) = &mut self.machines[host].life {
            life.inbox.push(arrived);
            self.iterate(host);
        }
    }

    pub(crate) fn check_store(&self, host: Host) {
        let machine = &self.machines[host];
        if let Some((applied, store)) = machine.applied().zip(machine.store()) {
            self.scenario.check_store(machine.cluster, applied, store);
        }
    }

    fn life(&mut self, host: Host) -> &mut Life {
        self.machines[host].life.as_mut().expect("it runs")
    }

    /// Schedules work for the present process of a node.
    fn later(&mut self, host: Host, delay: Moment, work: impl FnOnce(&mut Self, Host) + 'static) {
        let lives = self.machines[host].lives;
        self.after(delay, move |world| {
            if world.machines[host].lives == lives {
                work(world, host);
            }
        });
    }

    fn tick(&mut self, host: Host) {
        self.later(host, TICK - below(MILLISECOND), Self::tick);
        if self.machines[host].paused_until <= now() {
            self.connect(host);
            if self.life(host).process.log.is_blocked() {
                self.work_log(host);
            }
            self.tell(host, Event::Tick);
        }
    }

    fn iterate(&mut self, host: Host) {
        let machine = &mut self.machines[host];
        machine.find_room();
        let Some(life) = machine.life.as_mut().filter(|_| machine.paused_until <= now()) else { return };
        let (process, time) = (&mut life.process, Duration::from_micros(now() - life.began));
        process.effects.wall_clock = wall_clock(machine.skew_ms);
        for arrived in std::mem::take(&mut life.inbox) {
            match arrived {
                Arrived::Event(event) => process.handle(time, event),
                Arrived::Message(from, bytes) => process.handle(time, Event::message(from, &bytes).unwrap()),
                Arrived::Request(client, bytes) => {
                    process.handle(time, Event::Request { client, request: Request::parse(&bytes).unwrap() })
                }
            }
        }
        process.finish_iteration(time).unwrap();
        let (effects, has_more_to_do) = (process.effects.take(), process.node.has_more_to_do());
        let mut is_check_due = false;
        for effect in effects {
            is_check_due |= self.carry_out(host, effect);
        }
        if is_check_due {
            self.check_store(host);
        }
        if has_more_to_do {
            self.later(host, 50, Self::iterate);
        }
    }

    /// Returns whether the node's store is to be checked.
    fn carry_out(&mut self, host: Host, effect: Effect) -> bool {
        let cluster = self.machines[host].cluster;
        match effect {
            Effect::Send { to, message } => {
                self.send(host, self.hosts(cluster).start + usize::from(to.get()) - 1, message);
            }
            Effect::Respond { client, message } => self.respond(host, client, message),
            Effect::Log(command) => {
                if self.life(host).asked.is_empty() {
                    self.later(host, self.delay(), Self::work_log);
                }
                self.life(host).asked.push(command);
            }
            Effect::ReadLog(request) => self.later(host, self.delay(), move |world, host| {
                let read = world.life(host).process.read_log(request);
                world.tell(host, Event::LogRead { to: request.to, read });
            }),
            Effect::Transfer => self.later(host, self.delay(), Self::work_transfer),
            Effect::CheckpointBegins(_) | Effect::CheckpointBlock { .. } => {
                if !std::mem::replace(&mut self.life(host).is_checkpoint_due, true) {
                    self.later(host, 4 * self.delay(), Self::work_checkpoint);
                }
            }
            Effect::Applied { bytes, .. } => {
                return S::applied(self, cluster, &Entry::parse(&bytes).unwrap());
            }
            Effect::Discard { .. } => return true,
            Effect::ConnectTo(members) => self.set_peers(host, members),
            Effect::Store { .. } | Effect::Checksums(_) => {}
        }
        false
    }

    /// The time of a message, or of a write to a disk.
    pub(crate) fn delay(&self) -> Moment {
        20 + below(self.plan.delay)
    }

    fn send(&mut self, from: Host, to: Host, message: Vec<u8>) {
        let (delay, sender) = (self.delay(), self.machines[from].member);
        let is_cut = [from, to].iter().any(|host| self.machines[*host].isolated_until > now());
        let Some(link) = self.links.get_mut(&(from, to)).filter(|_| !is_cut) else { return };
        link.busy_until = link.busy_until.max(now() + delay);
        let (number, delay) = (link.number, link.busy_until - now());
        self.after(delay, move |world| {
            if world.links.get(&(from, to)).is_some_and(|link| link.number == number) {
                world.arrives(to, Arrived::Message(sender, message));
            }
        });
    }

    fn work_log(&mut self, host: Host) {
        let Machine { ref disk, full_until, stalled_until, .. } = self.machines[host];
        if stalled_until > now() {
            S::notice(self, Notice::Troubled(host, Trouble::StalledDisk));
            return self.later(host, stalled_until - now(), Self::work_log);
        }
        // The log has its blocks in advance. But some file systems need new ones for each write.
        let full = Fault { call: Call::Write, number: 1, failure: Failure::Full, for_ever: true };
        disk.fill(Room::Any);
        disk.fail((full_until > now()).then_some(full));
        let Life { process, asked, inbox, .. } = self.life(host);
        asked.drain(..).for_each(|command| process.log.push(instant(now()), command));
        while let Some(event) = process.log.step(|| instant(now())).unwrap() {
            inbox.push(Arrived::Event(Event::Log(event)));
        }
        if process.log.is_blocked() {
            S::notice(self, Notice::Troubled(host, Trouble::FullDisk));
        }
        self.machines[host].disk.fail(None);
        self.machines[host].find_room();
        self.iterate(host);
    }

    fn work_transfer(&mut self, host: Host) {
        let process = &mut self.life(host).process;
        let Some(event) = process.effects.transfers.pop_front().and_then(|command| process.transfer(command))
        else {
            return;
        };
        let installs = matches!(event, TransferEvent::Installed(_));
        self.tell(host, Event::Transfer(event));
        if installs {
            S::notice(self, Notice::Installed(host));
        }
    }

    fn work_checkpoint(&mut self, host: Host) {
        self.life(host).is_checkpoint_due = false;
        while self.life(host).process.takes_checkpoint() {
            if let Some(event) = self.life(host).process.work_checkpoint() {
                if matches!(event, CheckpointEvent::Written(_)) {
                    S::notice(self, Notice::Checkpointed(host));
                }
                return self.tell(host, Event::Checkpoint(event));
            }
        }
    }
}
