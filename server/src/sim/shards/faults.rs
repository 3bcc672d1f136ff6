//! Kills, pauses and isolates nodes, most often leaders in the middle of a move.

use quorate_protocol::shard::ShardId;

use super::World;
use super::nodes::{Machine, Place};
use super::seed::{MILLISECOND, SECOND, among, any, below, count, count_if, note, now, one_in, one_of};
use crate::disk::simulated::Kept;

impl Machine {
    fn is_well(&self) -> bool {
        self.life.is_some() && self.paused_until.max(self.isolated_until) <= now()
    }

    fn holds_writes(&self) -> bool {
        self.store().and_then(|store| store.copy_progress()).is_some_and(|copy| copy.is_held)
    }
}

impl World {
    pub(super) fn begin_faults(&mut self) {
        self.is_faulty = true;
        self.after(below(self.plan.fault_pause), Self::fault);
        self.repeat_old_steps();
    }

    pub(super) fn heal(&mut self) {
        self.is_faulty = false;
        for place in 0..self.machines.len() {
            self.machines[place].paused_until = 0;
            self.end_isolation(place);
            self.start(place);
        }
    }

    /// Sometimes lets a leader fail around the time at which a shard handles a request of a move.
    pub(super) fn maybe_strike(&mut self, shard: ShardId) {
        let holder = self.machines.iter().position(Machine::holds_writes);
        if one_in(self.plan.strikes / if holder.is_some() { 2 } else { 1 })
            && let Some(victim) = holder.filter(|_| !one_in(3)).or(self.leader(shard))
        {
            self.after(below(3 * self.plan.delay), move |world| world.strike(victim));
        }
    }

    fn fault(&mut self) {
        if !self.is_faulty {
            return;
        }
        self.after(below(self.plan.fault_pause), Self::fault);
        let place = among(self.machines.len());
        let shard = self.machines[place].shard;
        match below(8) {
            0 => {
                count("power cuts of a whole shard");
                self.places(shard).for_each(|place| self.crash(place, Some(Kept::Random(any()))));
            }
            // A follower that stays behind for several moves, while its shard goes on.
            1..4 if self.places(shard).len() == 3 && self.leader(shard) != Some(place) => {
                count("stale followers");
                self.isolate(place, below(3 * SECOND));
            }
            _ => self.strike(place),
        }
    }

    fn strike(&mut self, place: Place) {
        let machine = &self.machines[place];
        let is_shard_well = self.places(machine.shard).all(|its| self.machines[its].is_well());
        if !self.is_faulty || !machine.is_well() || !(is_shard_well || one_in(4)) {
            return;
        }
        let leads = self.leader(machine.shard) == Some(place);
        count_if(leads && machine.is_in_move(), "faults of a leader during a move");
        count_if(machine.holds_writes(), "faults of a leader during its hold");
        let time = below(800 * MILLISECOND);
        match below(4) {
            0 => self.crash(place, None),
            1 => self.crash(place, Some(one_of(&[Kept::Nothing, Kept::Random(any())]))),
            2 => self.isolate(place, time),
            _ => {
                note(|| format!("node {place} of shard {} pauses for {time} µs", machine.shard));
                count("pauses");
                self.machines[place].paused_until = now() + time;
            }
        }
    }

    fn crash(&mut self, place: Place, kept: Option<Kept>) {
        note(|| format!("node {place} of shard {} dies ({kept:?})", self.machines[place].shard));
        count(if kept.is_some() { "power cuts" } else { "kills" });
        self.kill(place, kept);
        self.after(below(one_of(&[20, 500]) * MILLISECOND), move |world| world.start(place));
    }

    fn isolate(&mut self, place: Place, time: u64) {
        note(|| format!("node {place} of shard {} is isolated for {time} µs", self.machines[place].shard));
        count("isolations");
        self.machines[place].isolated_until = now() + time;
        self.after(time, move |world| {
            if world.machines[place].isolated_until <= now() {
                world.end_isolation(place);
            }
        });
    }

    /// Messages were lost, so the node needs new connections.
    fn end_isolation(&mut self, place: Place) {
        if std::mem::take(&mut self.machines[place].isolated_until) > 0 {
            self.disconnect(place);
            self.connect(place);
        }
    }
}
