//! The faults that can hit any cluster, and their end.
//!
//! Each seed switches only some of them on. If every fault occurred all the time, a run would make no progress.

use quorate_protocol::NodeId;
use quorate_protocol::request::Operation;

use super::drive::{DiskPlan, Drive, PLANNED_BYTES};
use super::network::{Host, Interface, network};
use super::seed::{MILLISECOND, Moment, SECOND, among, any, below, count_if, note, now, one_in, one_of};
use super::{Notice, Scenario, World};
use crate::storage::disk::simulated::Kept;

/// The name of a fault, and what it does to its victim.
pub(crate) type Fault<S> = (&'static str, fn(&mut World<S>, Host));

/// Links, each in one direction.
pub(crate) type Links = Vec<(Host, Host)>;

/// Draws what survives a power cut.
pub(crate) fn some_kept() -> Kept {
    match below(6) {
        0 => Kept::Nothing,
        1 => Kept::Everything,
        _ => Kept::Random(any()),
    }
}

impl<S: Scenario> World<S> {
    const FAULTS: [Fault<S>; 27] = [
        ("kills", |world, host| world.crash(host, None)),
        ("power cuts", |world, host| world.crash(host, Some(some_kept()))),
        ("power cuts of a whole cluster", Self::cut_power_of_all),
        ("power cuts at the next vote", Self::tear_next_store),
        // The other nodes then have entries that this node has lost (R11).
        ("power cuts at the next write", |world, host| world.machines[host].drive.crashes_in_write = true),
        ("stops", Self::stop),
        ("pauses", Self::pause),
        ("freezes", Self::freeze),
        ("leadership transfers", Self::transfer_to_any),
        ("deposals", Self::depose),
        ("cuts between nodes", |world, host| world.cut_between(host, world.neighbour(host))),
        ("cuts between a client and a node", |world, host| world.cut_between(host, world.client_machine())),
        ("splits", Self::split),
        ("isolations", Self::isolate),
        ("broken connections", Self::break_connection),
        ("slow links", Self::slow_link),
        ("thin links of nodes", |world, host| world.thin_links(host)),
        ("thin links of clients", |world, _| world.thin_links(world.client_machine())),
        ("absences that end on a thin link", Self::return_over_thin_link),
        ("lossy links", Self::lose_packets),
        ("wrong addresses", Self::mislead),
        ("slow disks", Self::slow_disk),
        ("stalled disks", |world, host| {
            world.machines[host].drive.stalled_until = now() + 2 * world.fault_length()
        }),
        ("stalled logs", |world, host| {
            world.machines[host].drive.log_stalled_until = now() + 2 * world.fault_length()
        }),
        ("disks that fail a sync", |world, host| world.machines[host].drive.fails_sync = true),
        ("full disks", |world, host| world.machines[host].drive.full_until = now() + world.fault_length()),
        ("disks that others fill", Self::crowd_disk),
    ];

    pub(crate) fn all_faults() -> Vec<Fault<S>> {
        [&Self::FAULTS, S::FAULTS].concat()
    }

    /// Draws the faults that a seed switches on.
    pub(crate) fn some_faults() -> Vec<Fault<S>> {
        let mut faults = Self::all_faults();
        let (certain, _) = one_of(&faults);
        let percent = one_of(&[10, 20, 50, 80]);
        faults.retain(|(name, _)| *name == certain || below(100) < percent);
        faults
    }

    /// Lets these faults come and go, until the world is [healed](Self::heal).
    pub(crate) fn begin_faults(&mut self, faults: Vec<Fault<S>>) {
        self.is_faulty = true;
        network(|network| network.is_faulty = true);
        self.during_faults(below(2 * self.plan.fault_pause), |world| {
            let host = among(world.machines.len());
            let leader = world.leader_of(world.machines[host].cluster);
            world.cause(one_of(&faults), leader.filter(|_| one_in(2)).unwrap_or(host));
            world.begin_faults(faults);
        });
    }

    pub(crate) fn cause(&mut self, (name, cause): Fault<S>, victim: Host) {
        // Some faults do nothing without a leader, or without a second node.
        let cluster = self.machines[victim].cluster;
        count_if(self.leader_of(cluster) == Some(victim) && self.hosts(cluster).len() > 1, name);
        self.node_note(victim, || format!("FAULT: {name}"));
        S::notice(self, victim, Notice::Fault);
        cause(self, victim);
    }

    /// Ends all faults, and starts the nodes that do not stay down.
    pub(crate) fn heal(&mut self) {
        note(|| "HEALED".to_owned());
        self.is_faulty = false;
        network(|network| network.heal());
        for machine in &mut self.machines {
            machine.paused_until = 0;
            machine.life.iter_mut().for_each(|life| life.process.effects.torn_after = None);
            machine.drive =
                Drive::new(DiskPlan { bytes: self.plan.disk.bytes.max(PLANNED_BYTES), ..self.plan.disk });
            machine.lead_addresses_to(machine.host);
        }
        self.start_all();
    }

    /// Schedules a step of a fault, or its end. Neither happens after the world was healed.
    pub(crate) fn during_faults(&self, delay: Moment, step: impl FnOnce(&mut Self) + 'static) {
        self.after(delay, |world| {
            if world.is_faulty {
                step(world);
            }
        });
    }

    pub(crate) fn fault_length(&self) -> Moment {
        MILLISECOND + below(2 * self.plan.fault_length)
    }

    /// Another node of the same cluster, if there is one.
    fn neighbour(&self, host: Host) -> Host {
        let hosts = self.hosts(self.machines[host].cluster);
        let others: Vec<Host> = hosts.filter(|other| *other != host).collect();
        if others.is_empty() { host } else { one_of(&others) }
    }

    fn client_machine(&self) -> Host {
        self.machines.len() + among(network(|network| network.interfaces.len()) - self.machines.len())
    }
}

/// Processes.
impl<S: Scenario> World<S> {
    /// [Kills](Self::kill) a node, and starts it again later.
    pub(crate) fn crash(&mut self, host: Host, kept: Option<Kept>) {
        if self.machines[host].life.is_some() {
            self.restart_later(host);
        }
        self.kill(host, kept);
    }

    pub(super) fn restart_later(&self, host: Host) {
        self.after(self.fault_length(), move |world| world.start(host));
    }

    fn cut_power_of_all(&mut self, host: Host) {
        self.hosts(self.machines[host].cluster).for_each(|host| self.crash(host, Some(some_kept())));
    }

    fn tear_next_store(&mut self, host: Host) {
        if let Some(life) = &mut self.machines[host].life {
            life.process.effects.torn_after = Some(below(5));
            life.may_die = true;
        }
    }

    /// Stops a node as a signal does. A leader transfers its leadership first.
    pub(crate) fn stop(&mut self, host: Host) {
        let Some(life) = &mut self.machines[host].life else { return };
        let time = life.time();
        life.process.node.stop(time);
        self.want_iteration(host);
        self.later(host, below(SECOND), |world, host| world.crash(host, None));
    }

    fn pause(&mut self, host: Host) {
        // The pause is often long enough for another node to be elected.
        self.machines[host].paused_until = now() + self.fault_length() + below(2) * below(1500 * MILLISECOND);
    }

    /// Pauses a node for longer than an election takes. When it goes on, it does not hear of a successor at first.
    fn freeze(&mut self, host: Host) {
        let length = 300 * MILLISECOND + below(1200 * MILLISECOND);
        self.machines[host].paused_until = now() + length;
        self.cut_for(self.links_across(&[host]), length + below(200 * MILLISECOND));
    }

    fn transfer_to_any(&mut self, host: Host) {
        let successor = self.machines[self.neighbour(host)].id;
        self.transfer_leadership(host, (!one_in(3)).then_some(successor));
    }

    pub(crate) fn transfer_leadership(&mut self, leader: Host, to: Option<NodeId>) {
        self.ask(leader, 0, Operation::HandOver { to });
    }

    /// Isolates a leader, and stalls its log. The leader hears of its successor before the disk answers. So it has
    /// already truncated its entries when the disk reports them as synced (R12).
    fn depose(&mut self, host: Host) {
        let Some(leader) = self.leader_of(self.machines[host].cluster) else { return };
        let links = self.links_across(&[leader]);
        if !links.is_empty() {
            network(|network| network.cut(&links));
            self.await_successor(leader, links, now() + 2 * SECOND);
        }
    }

    fn await_successor(&mut self, leader: Host, links: Links, until: Moment) {
        let has_successor =
            self.leader_of(self.machines[leader].cluster).is_some_and(|other| other != leader);
        let drive = &mut self.machines[leader].drive;
        drive.log_stalled_until =
            drive.log_stalled_until.max(now() + 11 * MILLISECOND + below(50 * MILLISECOND));
        if has_successor || now() >= until {
            return network(|network| network.mend(&links));
        }
        self.during_faults(10 * MILLISECOND, move |world| world.await_successor(leader, links, until));
    }
}

/// Links.
impl<S: Scenario> World<S> {
    /// The links between some nodes and the others of their cluster, in both directions.
    pub(crate) fn links_across(&self, side: &[Host]) -> Links {
        let others = self.hosts(self.machines[side[0]].cluster).filter(|host| !side.contains(host));
        others.flat_map(|other| side.iter().flat_map(move |&host| [(host, other), (other, host)])).collect()
    }

    pub(crate) fn cut_for(&self, links: Links, length: Moment) {
        note(|| format!("cut for {length} µs between the machines {links:?}"));
        network(|network| network.cut(&links));
        self.during_faults(length, move |_| network(|network| network.mend(&links)));
    }

    /// Cuts the links from a node, those to it, or both.
    fn cut_some_way(&self, host: Host, mut links: Links) {
        let outward = one_of(&[Some(true), Some(false), None, None]);
        links.retain(|(from, _)| outward.is_none_or(|outward| outward == (*from == host)));
        self.cut_for(links, self.fault_length());
    }

    fn cut_between(&self, host: Host, other: Host) {
        self.cut_some_way(host, vec![(host, other), (other, host)]);
    }

    fn isolate(&mut self, host: Host) {
        self.cut_some_way(host, self.links_across(&[host]));
    }

    fn split(&mut self, host: Host) {
        let hosts = self.hosts(self.machines[host].cluster);
        let opposite = self.neighbour(host);
        let side: Vec<Host> =
            hosts.filter(|other| *other == host || *other != opposite && one_in(2)).collect();
        self.cut_for(self.links_across(&side), self.fault_length());
    }

    fn some_link(&self, host: Host) -> (Host, Host) {
        let other = self.neighbour(host);
        if one_in(2) { (host, other) } else { (other, host) }
    }

    fn break_connection(&mut self, host: Host) {
        let (from, to) = self.some_link(host);
        network(|network| network.break_connections(from, to));
    }

    fn slow_link(&mut self, host: Host) {
        let (from, to) = self.some_link(host);
        network(|network| network.link(from, to).slow_until = now() + self.fault_length());
    }

    fn thin_links(&self, host: Host) {
        let rate = Some(one_of(&[10, 50, 300]) << 10);
        let rates = one_of(&[(rate, None), (None, rate), (rate, rate)]);
        self.impair(host, rates, |interface, (outgoing, incoming)| {
            interface.outgoing.bytes_per_second = outgoing;
            interface.incoming.bytes_per_second = incoming;
        });
    }

    /// The node may be away for so long that it needs a checkpoint.
    fn return_over_thin_link(&mut self, host: Host) {
        if self.hosts(self.machines[host].cluster).any(|other| self.machines[other].life.is_none()) {
            return;
        }
        self.kill(host, None);
        self.during_faults(below(2 * SECOND), move |world| {
            world.start(host);
            world.thin_links(host);
        });
    }

    fn lose_packets(&mut self, host: Host) {
        self.impair(host, one_of(&[5, 30]), |interface, percent| interface.loss_percent = percent);
    }

    /// Sets a value of an interface for a while, and then its default.
    fn impair<T: Default + 'static>(&self, host: Host, value: T, set: fn(&mut Interface, T)) {
        let set = move |value| network(|network| set(&mut network.interfaces[host], value));
        set(value);
        self.during_faults(3 * self.fault_length(), move |_| set(T::default()));
    }

    /// Lets the addresses of a node lead to another one for a while. An attempt there must change nothing (R26).
    fn mislead(&mut self, host: Host) {
        let (wanted, reached) = self.some_link(host);
        self.machines[wanted].lead_addresses_to(reached);
        network(|network| (0..self.machines.len()).for_each(|from| network.break_connections(from, wanted)));
        self.during_faults(2 * self.fault_length(), move |world| {
            world.machines[wanted].lead_addresses_to(wanted)
        });
    }
}

/// Disks.
impl<S: Scenario> World<S> {
    fn slow_disk(&mut self, host: Host) {
        self.machines[host].drive.plan.delay = 30 * MILLISECOND;
        self.during_faults(5 * self.fault_length(), move |world| {
            world.machines[host].drive.plan.delay = world.plan.disk.delay;
        });
    }

    /// Lets another program take nearly all free space. A node needs some measurements until it believes that.
    fn crowd_disk(&mut self, host: Host) {
        if self.machines[host].drive.foreign_bytes == 0 {
            let length = if one_in(3) { below(12 * SECOND) } else { self.fault_length() };
            self.leave_free(host, one_of(&[0, 0, 8 << 10, 64 << 10, 2 << 20, 4 << 20]), now() + length);
        }
    }

    fn leave_free(&mut self, host: Host, bytes: u64, until: Moment) {
        let machine = &mut self.machines[host];
        if now() >= until {
            return machine.drive.foreign_bytes = 0;
        }
        let spare = machine.drive.plan.bytes.saturating_sub(machine.disk.used_bytes() + bytes);
        machine.drive.foreign_bytes = machine.drive.foreign_bytes.max(spare);
        self.during_faults(100 * MILLISECOND, move |world| world.leave_free(host, bytes, until));
    }
}
