//! Kills, pauses and isolates nodes, fills and stalls their disks, and limits their memory.

use super::nodes::{Host, Machine};
use super::seed::{MILLISECOND, SECOND, among, any, below, count, note, now, one_in, one_of};
use super::tasks::spawn;
use super::{Cluster, Notice, Scenario, World, members};
use crate::disk::simulated::Kept;

impl Machine {
    fn is_well(&self) -> bool {
        let faults = [self.paused_until, self.isolated_until, self.full_until, self.stalled_until];
        self.life.is_some() && faults.iter().all(|until| *until <= now())
    }
}

impl<S: Scenario> World<S> {
    pub(crate) fn begin_faults(&mut self) {
        self.is_faulty = true;
        self.after(below(self.plan.fault_pause), Self::fault);
        self.repeat_old_steps();
    }

    pub(crate) fn heal(&mut self) {
        self.is_faulty = false;
        self.network.cuts.clear();
        for host in 0..self.machines.len() {
            let machine = &mut self.machines[host];
            (machine.paused_until, machine.full_until, machine.stalled_until) = (0, 0, 0);
            self.limit_memory(host, None);
            self.end_isolation(host);
            self.start(host);
        }
    }

    fn fault(&mut self) {
        if !self.is_faulty {
            return;
        }
        self.after(below(self.plan.fault_pause), Self::fault);
        let host = among(self.machines.len());
        let cluster = self.machines[host].cluster;
        match below(10) {
            0 => {
                count("power cuts of a whole cluster");
                self.hosts(cluster).for_each(|host| self.crash(host, Some(Kept::Random(any()))));
            }
            // A follower that stays behind for long, while its cluster goes on.
            1..4 if self.hosts(cluster).len() == 3 && self.leader(cluster) != Some(host) => {
                count("stale followers");
                self.isolate(host, below(3 * SECOND));
            }
            4 => self.fill_memory(cluster),
            _ => self.strike(host),
        }
    }

    pub(crate) fn strike(&mut self, host: Host) {
        let (machine, cluster) = (&self.machines[host], self.machines[host].cluster);
        let is_cluster_well = self.hosts(cluster).all(|its| self.machines[its].is_well());
        if !self.is_faulty || !machine.is_well() || !(is_cluster_well || one_in(4)) {
            return;
        }
        S::notice(self, Notice::Struck(host));
        let time = below(800 * MILLISECOND);
        match below(9) {
            0 => self.crash(host, None),
            1 => self.crash(host, Some(one_of(&[Kept::Nothing, Kept::Random(any())]))),
            2 => self.isolate(host, time),
            3 => {
                note(|| format!("node {host} of cluster {cluster} has a full disk for {time} µs"));
                // A node needs room to form its cluster, and stops without it.
                if self.machines[host].applied().is_some() {
                    self.machines[host].full_until = now() + time;
                }
            }
            4 => {
                note(|| format!("the disk of node {host} of cluster {cluster} stalls for {time} µs"));
                self.machines[host].stalled_until = now() + time;
            }
            5 => _ = spawn(members::transfer_leadership::<S>(cluster)),
            6 | 7 => _ = spawn(members::change::<S>(cluster)),
            _ => {
                note(|| format!("node {host} of cluster {cluster} pauses for {time} µs"));
                count("pauses");
                self.machines[host].paused_until = now() + time;
            }
        }
    }

    /// Gives the nodes of a cluster a limit near the memory that they use, for a while.
    fn fill_memory(&mut self, cluster: Cluster) {
        let Some(store) = self.leader(cluster).and_then(|leader| self.machines[leader].store()) else {
            return;
        };
        let bytes_max = store.memory_bytes() + below(one_of(&[256, 4096]));
        note(|| format!("cluster {cluster} gets a memory limit of {bytes_max} bytes"));
        self.hosts(cluster).for_each(|host| self.limit_memory(host, Some(bytes_max)));
        self.after(SECOND + below(2 * SECOND), move |world| {
            world.hosts(cluster).for_each(|host| world.limit_memory(host, None));
        });
    }

    /// Another limit takes a restart.
    fn limit_memory(&mut self, host: Host, bytes_max: Option<u64>) {
        if std::mem::replace(&mut self.machines[host].memory_bytes_max, bytes_max) != bytes_max {
            self.kill(host, None);
            self.start(host);
        }
    }

    fn crash(&mut self, host: Host, kept: Option<Kept>) {
        note(|| format!("node {host} of cluster {} dies ({kept:?})", self.machines[host].cluster));
        count(if kept.is_some() { "power cuts" } else { "kills" });
        self.kill(host, kept);
        self.after(below(one_of(&[20, 500]) * MILLISECOND), move |world| world.start(host));
    }

    fn isolate(&mut self, host: Host, time: u64) {
        note(|| format!("node {host} of cluster {} is isolated for {time} µs", self.machines[host].cluster));
        count("isolations");
        self.machines[host].isolated_until = now() + time;
        self.after(time, move |world| {
            if world.machines[host].isolated_until <= now() {
                world.end_isolation(host);
            }
        });
    }

    /// Messages were lost, so the node needs new connections.
    fn end_isolation(&mut self, host: Host) {
        if std::mem::take(&mut self.machines[host].isolated_until) > 0 {
            self.disconnect(host);
        }
    }
}
