//! The faults that aim at moves: leaders fail at a step, and old requests arrive when the owner of slots changes.

use quorate_protocol::shard::ShardId;

use super::oracle::OwnerChange;
use super::{World, operator};
use crate::sim::world::nodes::Machine;
use crate::sim::world::seed::{among, below, count_if, one_in};
use crate::sim::world::tasks::spawn;
use crate::sim::world::{Notice, Trouble};
use crate::store::Store;

impl Machine {
    pub(super) fn is_in_move(&self) -> bool {
        self.store().and_then(Store::shard).is_some_and(|shard| shard.moving().is_some())
    }

    fn holds_writes(&self) -> bool {
        self.store().and_then(|store| store.copy_progress()).is_some_and(|copy| copy.is_held)
    }
}

impl World {
    pub(super) fn count_or_strike(&mut self, notice: Notice) {
        let (host, what) = match notice {
            Notice::StepSent(shard) => return self.maybe_strike(shard),
            Notice::Started(host) => (host, "starts during a move"),
            Notice::Installed(host) => (host, "installs during a move"),
            Notice::Checkpointed(host) => (host, "checkpoints during a move"),
            Notice::Troubled(host, Trouble::FullDisk) => (host, "full disks during a move"),
            Notice::Troubled(host, Trouble::StalledDisk) => (host, "stalled disks during a move"),
            Notice::Troubled(host, Trouble::MemoryLimit) => {
                (host, "refusals for lack of memory during a move")
            }
            Notice::Troubled(host, Trouble::LeadershipTransfer) => {
                (host, "leadership transfers during a move")
            }
            Notice::Troubled(host, Trouble::ChangeOfMembers) => (host, "changes of members during a move"),
            Notice::Struck(host) => {
                count_if(self.machines[host].holds_writes(), "faults of a leader during its hold");
                if self.leader(self.machines[host].cluster) != Some(host) {
                    return;
                }
                (host, "faults of a leader during a move")
            }
        };
        count_if(self.machines[host].is_in_move(), what);
    }

    /// Sometimes lets a leader fail around the time at which a shard handles a request of a move.
    fn maybe_strike(&mut self, shard: ShardId) {
        let holder = self.machines.iter().position(Machine::holds_writes);
        if one_in(self.strikes / if holder.is_some() { 2 } else { 1 })
            && let Some(victim) = holder.filter(|_| !one_in(3)).or(self.leader(shard))
        {
            self.after(below(3 * self.plan.delay), move |world| world.strike(victim));
        }
    }

    /// Repeats old requests at the shard that gets slots.
    pub(super) fn owner_changed(&mut self, change: OwnerChange) {
        match change {
            OwnerChange::Released { from, to } if self.is_faulty => {
                count_if(self.n_of_m(from) == Some((1, 3)), "releases at n = 1 of 3");
                count_if(self.n_of_m(from) == Some((3, 3)), "releases at n = 3 of 3");
                let steps = &self.network.steps[&to];
                let recent = &steps[steps.len().saturating_sub(5)..];
                self.repeat(0, to, vec![recent[among(recent.len())].clone()]);
                if one_in(2) {
                    spawn(operator::spread(from, to));
                }
            }
            OwnerChange::Taken { by } if one_in(2) => {
                let writes = self.sent_on.remove(&by).unwrap_or_default();
                self.repeat(0, by, writes);
            }
            _ => {}
        }
    }
}
