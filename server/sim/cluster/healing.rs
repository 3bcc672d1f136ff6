//! The end of a run: the faults end, and the cluster must work again.
//!
//! First max(n, e) nodes are healed, while the others are down or isolated. The cluster must accept a write, and all
//! healed nodes must apply it, within a limit. A learner is among them only where n = m, and is then admitted.
//!
//! Next, all nodes are healed, and the calls of all clients must succeed. A follower is absent for a while, and the
//! leader must stay. Then only n or a few more nodes are left, too few for an election. The leader is disturbed for a
//! short time, and the nodes must write again. At the end, all nodes must reach the same state, and vote.
//!
//! In some runs, the members and n change. All this then holds for the present members. The healed cluster must be able
//! to make another change. Nodes that were removed must be quiet.

use quorate_protocol::{Index, Leadership};

use super::configurations::MemberSet;
use super::{Cluster, Machine, absence, changes, clocks, cluster, expiry, few};
use crate::sim::world;
use crate::sim::world::network::{Host, network};
use crate::sim::world::seed::{Moment, SECOND, any, one_in};

/// Limit of simulated time until a healed cluster works again.
const LIVENESS_BOUND: Moment = 10 * SECOND;

pub(super) async fn heal() {
    let first = cluster(|cluster| {
        cluster.stop_changes();
        (0..cluster.machines.len()).for_each(|host| cluster.ask_and_depart(host));
        // A cluster that has not formed needs all its nodes.
        let knows = |machine: &Machine| machine.has_formed || !cluster.is_founder(machine);
        cluster.machines.iter().all(knows).then(|| cluster.some_to_heal())
    });
    if let Some(first) = first {
        heal_these(&first).await;
    }
    heal_all().await;
    changes::remove_alias().await;
    wait("a change of the members does not settle", |cluster| cluster.oracle.configurations.is_settled())
        .await;
    wait("the calls of all clients do not succeed", |cluster| cluster.service.serves_all()).await;
    let has_steps = cluster(|cluster| cluster.workload.steps.is_some());
    if has_steps {
        clocks::check_clocks().await;
    }
    changes::change_when_healed().await;
    absence::miss_one().await;
    few::leave_few().await;
    heal_all().await;
    cluster(|cluster| cluster.is_quiet = true);
    if has_steps {
        expiry::check_sweeps().await;
    }
    come_to_rest().await;
}

pub(super) async fn heal_all() {
    heal_these(&cluster(|cluster| Vec::from_iter(0..cluster.machines.len()))).await;
}

/// Heals these nodes, isolates the others, and waits until all healed nodes have applied a new write.
pub(super) async fn heal_these(healed: &[Host]) {
    cluster(|cluster| {
        cluster.machines.iter_mut().for_each(|machine| machine.stays_down = !healed.contains(&machine.host));
        cluster.heal();
        cluster.service.restart();
        for host in (0..cluster.machines.len()).filter(|host| !healed.contains(host)) {
            cluster.node_note(host, || "stays away".to_owned());
            network(|network| network.cut(&cluster.links_across(&[host])));
            if one_in(2) {
                cluster.kill(host, None);
            }
        }
    });
    let have_applied = |cluster: &Cluster| {
        let members = cluster.oracle.configurations.newest();
        let mut healed = healed.iter().filter(|host| members.has_host(**host));
        cluster.service.first_write.is_some_and(|index| healed.all(|host| cluster.applied(*host) >= index))
    };
    wait("the healed nodes do not apply a new write", have_applied).await;
}

/// Stops the applications, and checks that all members reach the same state. Nodes that were removed must not lead.
pub(super) async fn come_to_rest() {
    cluster(|cluster| cluster.is_quiet = true);
    wait("the nodes do not come to rest, or one does not vote", Cluster::is_at_rest).await;
    cluster(|cluster| {
        (0..cluster.machines.len()).for_each(|host| cluster.check_store(host, cluster.applied(host)));
        cluster.check_counters();
    });
    wait("a node has requests of clients that have gone", Cluster::nobody_is_busy).await;
    wait("a follower keeps files that it does not need", Cluster::keeps_only_needed_files).await;
    wait("a watcher is not told everything", Cluster::watchers_know_everything).await;
}

pub(super) async fn wait(otherwise: &str, done: impl Fn(&Cluster) -> bool) {
    world::wait(cluster(|cluster| cluster.liveness_bound()), otherwise, done).await;
}

impl Cluster {
    /// Selects max(n, e) voting members, with the configured leader among them. Nodes that have lost no data
    /// come first: a node that has lost data may need the help of a node outside of this group, and a
    /// replaced disk that is not admitted does not count. While a change of the members has not settled, the
    /// group has enough of the old and of the new ones.
    fn some_to_heal(&mut self) -> Vec<Host> {
        let mut ranked: Vec<(u8, u64, Host)> = (0..self.machines.len())
            .map(|host| {
                let rank = match &self.machines[host].model.harm {
                    _ if self.plan.configured_leader() == Some(host) => 0,
                    None => 1,
                    Some(_) => 2 + u8::from(self.is_mute(host)),
                };
                (rank, any(), host)
            })
            .collect();
        ranked.sort_unstable();
        let counting = self.oracle.counting();
        let mut hosts: Vec<Host> = Vec::new();
        for (.., host) in ranked {
            let lacks = |members: &&MemberSet| {
                let (quorums, voters) =
                    (members.quorums(), hosts.iter().filter(|member| members.votes(**member)));
                let needed = match self.plan.leadership {
                    Leadership::Configured(_) => quorums.quorum(),
                    Leadership::Elected => quorums.quorum().max(quorums.election_quorum()),
                };
                members.votes(host) && voters.count() < usize::from(needed)
            };
            if counting.iter().any(lacks) {
                hosts.push(host);
            }
        }
        hosts.sort_unstable();
        hosts
    }

    fn is_at_rest(&self) -> bool {
        let last = self.oracle.last();
        let members = self.oracle.configurations.newest();
        self.replicas().all(|(host, replica)| {
            let is_complete = replica.applied() == last && replica.durable() == last;
            match members.has_host(host) {
                true => is_complete && (replica.is_voting() || !members.votes(host)),
                false => !replica.is_leader(),
            }
        })
    }

    fn applied(&self, host: Host) -> Index {
        self.machines[host].replica().map_or(0, |replica| replica.applied())
    }

    /// The longest time that healing may take. It is longer if nodes need longer to store their votes, or if an empty
    /// node has to wait for callers.
    pub(super) fn liveness_bound(&self) -> Moment {
        LIVENESS_BOUND + 100 * self.plan.disk.hard_state_sync + self.wait_for_callers()
    }
}
