//! What the faults have made of each machine, and whether a node could lead all the same. No measurement or rank of
//! a node enters here.

use super::load::TIMEOUT;
use super::plan::{Direction, Fault, Plan};
use crate::sim::world::nodes::Host;
use crate::sim::world::seed::{MILLISECOND, Moment, SECOND};

/// Writes that begin this long after the last fault must succeed.
pub(super) const RECOVERY_MAX: Moment = 10 * SECOND;

/// The same after several faults. A slow node may then win an election, and has to give way in its turn.
const RECOVERY_OF_SEVERAL_MAX: Moment = 60 * SECOND;

/// A write may wait for two syncs, which must leave it plenty of time.
const QUICK_SYNC: Moment = TIMEOUT / 8;

#[derive(Clone, Default)]
pub(super) struct Condition {
    pub(super) has_fault: bool,
    /// Bytes per second.
    pub(super) outgoing: u64,
    pub(super) incoming: u64,
    pub(super) burst: Moment,
    pub(super) distance: Moment,
    pub(super) loss_percent: u64,
    cut_from: Vec<Host>,
    pub(super) sync: Moment,
    pub(super) is_hung: bool,
    pub(super) is_full: bool,
}

pub(super) struct Conditions<'a> {
    pub(super) plan: &'a Plan,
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
        let its = &mut self.of[host];
        its.has_fault = true;
        match fault {
            Fault::Bandwidth(direction, percent) => {
                if direction != Direction::In {
                    its.outgoing = self.plan.bandwidth(percent);
                }
                if direction != Direction::Out {
                    its.incoming = self.plan.bandwidth(percent);
                }
            }
            Fault::BurstMs(time) => its.burst = time * MILLISECOND,
            Fault::DistanceMs(more) => its.distance += more * MILLISECOND,
            Fault::LossPercent(percent) => its.loss_percent = percent,
            Fault::Cut(further) => its.cut_from.push((host + further) % self.plan.m),
            Fault::SyncMs(time) => its.sync = time * MILLISECOND,
            Fault::HungDisk => its.is_hung = true,
            Fault::FullDisk => its.is_full = true,
        }
    }

    pub(super) fn is_cut(&self, one: Host, other: Host) -> bool {
        self.of[one].cut_from.contains(&other) || self.of[other].cut_from.contains(&one)
    }

    /// The time after which writes must succeed; none if no node could be elected and commit in time.
    pub(super) fn bound(&self, leader: Option<Host>) -> Option<Moment> {
        // A lossy leader gets most of the load through, and a successor must carry 2.5 times that (R44).
        if self.plan.headroom < 3 && self.of.iter().any(|its| its.loss_percent > 0) {
            return None;
        }
        let drains = (0..self.plan.m).filter_map(|node| self.could_lead(node, leader == Some(node)));
        let are_several = self.plan.has_several_faults();
        drains.min().map(|drain| drain + if are_several { RECOVERY_OF_SEVERAL_MAX } else { RECOVERY_MAX })
    }

    /// How long the links that a node needs may take to drain, and the disks to store a vote; none if it could not lead.
    fn could_lead(&self, node: Host, leads: bool) -> Option<Moment> {
        if 2 * self.of[node].incoming < 3 * self.plan.load() {
            return None; // The clients would not get through.
        }
        let votes = |other: Host| {
            let its = &self.of[other];
            let is_out = its.is_hung
                || its.is_full
                || its.loss_percent > 0
                || its.has_fault && self.plan.has_several_faults();
            !is_out && !self.is_cut(node, other)
        };
        let stores =
            |other: Host| votes(other) && self.of[other].sync <= QUICK_SYNC && self.drain(node, other) == 0;
        let wait_for = |count: usize, helps: &dyn Fn(Host) -> bool| {
            let helpers = (0..self.plan.m).filter(|other| helps(node) && helps(*other));
            let mut drains: Vec<_> = helpers
                .map(|its| self.drain(node, its).max(self.drain(its, node)) + 2 * self.of[its].sync)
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
