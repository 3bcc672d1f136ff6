//! What the faults have made of each machine, and whether a node could lead all the same. No measurement or rank of
//! a node enters here.

use super::plan::{Direction, Fault, Plan};
use crate::sim::cluster::cluster;
use crate::sim::cluster::load::application::TIMEOUT;
use crate::sim::world::network::{Host, Network, network};
use crate::sim::world::seed::{MILLISECOND, Moment, SECOND};

/// Writes that begin this long after the last fault must succeed.
pub(super) const RECOVERY_MAX: Moment = 10 * SECOND;

/// The same if no quick change of the leader is promised. After several faults, a slow node may win an election, and
/// has to step down in its turn. A leader that loses packets commits in time now and then, and so may stay.
pub(super) const SLOW_RECOVERY_MAX: Moment = 60 * SECOND;

/// A write may wait for two syncs, which must leave it plenty of time.
const QUICK_SYNC: Moment = TIMEOUT / 8;

#[derive(Clone, Default)]
pub(super) struct Condition {
    pub(super) has_fault: bool,
    /// Bytes per second.
    outgoing: u64,
    incoming: u64,
    burst: Moment,
    distance: Moment,
    loss_percent: u64,
    cut_from: Vec<Host>,
    pub(super) sync: Moment,
    pub(super) is_hung: bool,
    is_full: bool,
}

pub(super) struct Conditions<'a> {
    plan: &'a Plan,
    pub(super) of: Vec<Condition>,
}

impl<'a> Conditions<'a> {
    pub(super) fn healthy(plan: &'a Plan) -> Self {
        let healthy = Condition {
            outgoing: plan.bandwidth(100),
            incoming: plan.bandwidth(100),
            distance: plan.distance_ms * MILLISECOND,
            sync: MILLISECOND,
            ..Condition::default()
        };
        Self { plan, of: vec![healthy; plan.m] }
    }

    pub(super) fn add(&mut self, host: Host, fault: Fault) {
        let condition = &mut self.of[host];
        condition.has_fault = true;
        match fault {
            Fault::Bandwidth(direction, percent) => {
                if direction != Direction::In {
                    condition.outgoing = self.plan.bandwidth(percent);
                }
                if direction != Direction::Out {
                    condition.incoming = self.plan.bandwidth(percent);
                }
            }
            Fault::BurstMs(time) => condition.burst = time * MILLISECOND,
            Fault::DistanceMs(more) => condition.distance += more * MILLISECOND,
            Fault::LossPercent(percent) => condition.loss_percent = percent,
            Fault::Cut(further) => condition.cut_from.push((host + further) % self.plan.m),
            Fault::SyncMs(time) => condition.sync = time * MILLISECOND,
            Fault::HungDisk => condition.is_hung = true,
            Fault::FullDisk => condition.is_full = true,
        }
    }

    /// Gives the links and the disks of the simulator these conditions.
    pub(super) fn impose(&self) {
        for (host, condition) in self.of.iter().enumerate() {
            network(|network| self.impose_on_links(network, host));
            cluster(|cluster| {
                let drive = &mut cluster.machines[host].drive;
                drive.plan.delay = condition.sync * 9 / 10;
                drive.plan.jitter = condition.sync / 5;
                drive.stalled_until = if condition.is_hung { Moment::MAX } else { 0 };
                drive.full_until = if condition.is_full { Moment::MAX } else { 0 };
            });
        }
    }

    /// What clients send has no limit, as a leader does not notice that only its links to clients are slow.
    fn impose_on_links(&self, network: &mut Network, from: Host) {
        let sender = &self.of[from];
        let interface = &mut network.interfaces[from];
        interface.distance = sender.distance;
        interface.loss_percent = sender.loss_percent;
        interface.outgoing.bytes_per_second = self.plan.is_shared.then_some(sender.outgoing);
        interface.outgoing.burst = sender.burst;
        for (to, receiver) in self.of.iter().enumerate() {
            let bandwidth = &mut network.link(from, to).bandwidth;
            bandwidth.bytes_per_second = Some(sender.outgoing.min(receiver.incoming));
            bandwidth.burst = sender.burst;
            if self.is_cut(from, to) {
                network.cut(&[(from, to)]);
            }
        }
    }

    fn is_cut(&self, one: Host, other: Host) -> bool {
        self.of[one].cut_from.contains(&other) || self.of[other].cut_from.contains(&one)
    }

    pub(super) fn is_lossy(&self, node: Host) -> bool {
        self.of[node].loss_percent > 0
    }

    /// The time after which writes must succeed; none if no node could be elected and commit in time.
    pub(super) fn bound(&self, leader: Option<Host>) -> Option<Moment> {
        // A lossy leader gets most of the load through, and a successor must carry 2.5 times that (R44).
        let are_several = self.plan.has_several_faults();
        let mut leaders = (0..self.plan.m).filter(|node| are_several || leader == Some(*node));
        let has_lossy_leader = leaders.any(|node| self.is_lossy(node));
        if self.plan.headroom < 3 && has_lossy_leader {
            return None;
        }
        let drains = (0..self.plan.m).filter_map(|node| self.could_lead(node, leader == Some(node)));
        let recovery = if are_several || has_lossy_leader { SLOW_RECOVERY_MAX } else { RECOVERY_MAX };
        drains.min().map(|drain| drain + recovery)
    }

    /// How long the links that a node needs may take to drain, and the disks to store a vote; none if it could not lead.
    fn could_lead(&self, node: Host, leads: bool) -> Option<Moment> {
        if 2 * self.of[node].incoming < 3 * self.plan.load() {
            return None; // The clients would not get through.
        }
        let votes = |other: Host| {
            let condition = &self.of[other];
            let is_out = condition.is_hung
                || condition.is_full
                || condition.loss_percent > 0
                || condition.has_fault && self.plan.has_several_faults();
            !is_out && !self.is_cut(node, other)
        };
        let stores =
            |other: Host| votes(other) && self.of[other].sync <= QUICK_SYNC && self.drain(node, other) == 0;
        let wait_for = |count: usize, helps: &dyn Fn(Host) -> bool| {
            let helpers = (0..self.plan.m).filter(|other| helps(node) && helps(*other));
            let mut drains: Vec<_> = helpers
                .map(|helper| {
                    self.drain(node, helper).max(self.drain(helper, node)) + 2 * self.of[helper].sync
                })
                .collect();
            drains.sort_unstable();
            drains.get(count - 1).copied()
        };
        let voters = if leads { 1 } else { self.plan.quorums().election_quorum().into() };
        Some(wait_for(self.plan.n, &stores)?.max(wait_for(voters, &votes)?))
    }

    /// How long a link takes for the writes of one timeout; zero if it carries the load with half as much to spare.
    fn drain(&self, from: Host, to: Host) -> Moment {
        let rate = (self.of[from].outgoing / self.plan.sharers()).min(self.of[to].incoming);
        if from == to || 2 * rate >= 3 * self.plan.load() { 0 } else { TIMEOUT * self.plan.load() / rate }
    }
}
