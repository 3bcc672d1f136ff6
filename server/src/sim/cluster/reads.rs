//! The work of a node's other threads: reading the log for followers, and sending or receiving checkpoints.
//!
//! The order and time of this work are not guaranteed. The disk is accessed at any moment between the request
//! and its answer. Answers come in any order, and some take seconds. By then the log may be truncated, and
//! another node may lead.

use super::Cluster;
use super::faults::Repair;
use super::schedule::{Doing, Happening, Host, MILLISECOND, Moment, SECOND};

/// If a read takes longer than this, the simulation often changes the leader meanwhile.
const CHANGES_AFTER: Moment = 300 * MILLISECOND;

/// The delay until the disk is accessed, and the delay from then until the answer.
struct Reading {
    looks: Moment,
    answers: Moment,
}

impl Cluster {
    /// Schedules the work of another thread of a node. The node requests this work after `delay`.
    pub(super) fn read_later(&mut self, host: Host, delay: Moment, doing: impl FnOnce(Moment) -> Doing) {
        let Reading { looks, answers } = self.reading();
        if looks + answers > CHANGES_AFTER && self.random.below(2) == 0 {
            let after = self.random.below(CHANGES_AFTER);
            self.schedule.after(after, Happening::Repair(Repair::HandOver));
        }
        self.later(host, delay + looks, doing(answers));
    }

    fn reading(&mut self) -> Reading {
        let is_late = self.is_faulty && self.random.below(100) < self.plan.disk.late_reads_in_100;
        let whole = self.random.below(if is_late { 3 * SECOND } else { 2 * MILLISECOND });
        let between = self.random.below(whole + 1);
        let looks = self.random.of(&[0, between, whole]);
        Reading { looks, answers: whole - looks }
    }
}
