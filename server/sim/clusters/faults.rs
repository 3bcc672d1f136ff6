//! Changes members, limits memory, leaves followers behind, and lets copies of old requests arrive.

use std::rc::Rc;

use quorate_protocol::ConfigurationChange::{Promote, Remove, SetAddress, SetQuorum};
use quorate_protocol::request::Operation;

use super::Clusters;
use crate::sim::world::faults::Fault;
use crate::sim::world::machine::replica_address;
use crate::sim::world::network::{Host, network};
use crate::sim::world::seed::{MILLISECOND, Moment, SECOND, among, below, count, one_in, one_of};
use crate::sim::world::{ClusterNumber, World};

pub(crate) const LATE_COPIES: &str = "late copies of requests";

const CHANGE_DEADLINE_MS: u32 = 250;

impl<S: Clusters> World<S> {
    pub(crate) const MEMBER_CHANGES: Fault<S> = ("changes of members", Self::change_some_member);
    pub(crate) const MEMORY_LIMITS: Fault<S> = ("memory limits", Self::lower_memory_limit);
    pub(crate) const STALE_FOLLOWERS: Fault<S> = ("stale followers", Self::leave_follower_behind);

    /// Ends all faults, including those of this module.
    pub(crate) fn heal_clusters(&mut self) {
        self.heal();
        for cluster in self.plan.cluster_numbers() {
            self.restart_with_memory(cluster, self.plan.settings.memory_bytes_max);
        }
        // Followers often get their checkpoints only now, so the links between nodes may stay thin.
        let rate = one_of(&[None, Some(300 << 10)]);
        for (from, to) in (0..self.machines.len()).flat_map(|host| self.links_across(&[host])) {
            network(|network| network.link(from, to).bandwidth.bytes_per_second = rate);
        }
    }

    fn change_some_member(&mut self, host: Host) {
        let Some(leader) = self.leader_of(self.machines[host].cluster) else { return };
        let node = self.machines[host].id;
        let change = if one_in(3) { SetQuorum(node.get()) } else { Remove { node } };
        self.ask(leader, CHANGE_DEADLINE_MS, Operation::Configure(change));
    }

    /// Now and then makes all nodes voting members again. This never ends, as a removal may take effect late.
    pub(super) fn restore_members(&mut self) {
        self.after(below(400 * MILLISECOND), Self::restore_members);
        for host in 0..self.machines.len() {
            let cluster = self.machines[host].cluster;
            let node = self.machines[host].id;
            if let Some(leader) = self.leader_of(cluster)
                && self.machines[leader]
                    .n_of_m()
                    .is_some_and(|(_, m)| usize::from(m) < self.hosts(cluster).len())
            {
                let change = match self.life(leader).process.node.member_addresses().contains_key(&node) {
                    true => Promote { node },
                    false => SetAddress { node, address: replica_address(cluster, node).to_string() },
                };
                self.ask(leader, CHANGE_DEADLINE_MS, Operation::Configure(change));
            }
        }
    }

    /// Gives the nodes of a cluster a limit near the memory that they use, for a while.
    fn lower_memory_limit(&mut self, host: Host) {
        let Some(store) = self.machines[host].store() else { return };
        let cluster = self.machines[host].cluster;
        let usual = self.plan.settings.memory_bytes_max;
        self.restart_with_memory(cluster, usual.min(store.memory_bytes() + below(one_of(&[256, 4096]))));
        self.during_faults(SECOND + below(2 * SECOND), move |world| {
            world.restart_with_memory(cluster, usual)
        });
    }

    fn restart_with_memory(&mut self, cluster: ClusterNumber, bytes_max: u64) {
        for host in self.hosts(cluster) {
            if std::mem::replace(&mut self.machines[host].memory_bytes_max, bytes_max) != bytes_max {
                self.kill(host, None);
                self.start(host);
            }
        }
    }

    /// Isolates a follower for long, while its cluster goes on. Clients still reach it.
    fn leave_follower_behind(&mut self, host: Host) {
        let cluster = self.machines[host].cluster;
        if let Some(follower) = self.hosts(cluster).find(|host| self.leader_of(cluster) != Some(*host)) {
            let links = self.links_across(&[follower]);
            // A connection would keep all that the follower misses.
            network(|network| links.iter().for_each(|&(from, to)| network.break_connections(from, to)));
            self.cut_for(links, SECOND + below(3 * SECOND));
        }
    }

    /// Keeps a request that must do no harm, however late and often it arrives. Sometimes it arrives again, alone or
    /// with those that have followed it.
    pub(crate) fn keep_step(&mut self, host: Host, request: Rc<[u8]>) {
        let steps = &mut self.machines[host].model.steps;
        steps.push(request);
        if one_in(30) {
            let first = one_of(&[steps.len() - 1, among(steps.len())]);
            let copies = steps[first..].iter().take(12).cloned().collect();
            self.replay(below(one_of(&[20, 3000]) * MILLISECOND), self.machines[host].cluster, copies);
        }
    }

    /// Lets requests arrive at the leader of a cluster, as on connections that their clients have given up.
    pub(crate) fn replay(&self, delay: Moment, cluster: ClusterNumber, requests: Vec<Rc<[u8]>>) {
        self.during_faults(delay, move |world| {
            let Some(leader) = world.leader_of(cluster) else { return };
            for request in requests {
                count(LATE_COPIES);
                world.inject(leader, request);
            }
        });
    }
}
