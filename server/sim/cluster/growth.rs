//! Lets a cluster grow to all its machines before the faults begin. So some members are no founders.

use quorate_protocol::ConfigurationChange;
use quorate_protocol::request::Operation;

use super::changes::TIMEOUT_MS;
use super::directories::Next;
use super::healing::wait;
use super::{Cluster, Machine, cluster};
use crate::sim::world::machine::{founder, replica_address};
use crate::sim::world::network::Host;
use crate::sim::world::seed::{MILLISECOND, below, one_in};
use crate::sim::world::tasks::{sleep, spawn};

const SHORT_LOG_BYTES: u64 = 64 << 10;

pub(super) async fn grow() {
    for host in cluster(|cluster| cluster.founders()..cluster.machines.len()) {
        let _operator = spawn(async move {
            loop {
                cluster(|cluster| cluster.ask_to_add(host));
                sleep(100 * MILLISECOND).await;
            }
        });
        let _pause = spawn(pause_load_if_log_is_short());
        wait("a node is not added", |cluster| {
            let known = &cluster.oracle.configurations;
            known.newest().votes(host) && known.is_settled()
        })
        .await;
        cluster(|cluster| cluster.is_quiet = false);
    }
}

/// If an operator keeps less log than is written during a checkpoint's transfer, a node can catch up only while the writes
/// pause. With the default limit, it must catch up under load.
async fn pause_load_if_log_is_short() {
    if cluster(|cluster| cluster.plan.settings.log_retention_bytes) <= SHORT_LOG_BYTES {
        sleep(cluster(|cluster| cluster.liveness_bound()) / 2).await;
        cluster(|cluster| cluster.is_quiet = true);
    }
}

impl Cluster {
    /// The number of nodes that form the cluster.
    pub(super) fn founders(&self) -> usize {
        self.plan.quorums().replicas().into()
    }

    /// Whether the cluster forms with the present directory of this machine.
    pub(super) fn is_founder(&self, machine: &Machine) -> bool {
        machine.host < self.founders() && machine.incarnation == founder(machine.host)
    }

    /// Random faults seldom empty the disk of the node from which a cluster has grown.
    pub(super) fn endanger_first_founder(&mut self) {
        if self.plan.spare_machines > 0 && one_in(2) {
            self.during_faults(below(500 * MILLISECOND), |cluster| {
                cluster.exchange_directory(0, Next::Empty)
            });
        }
    }

    fn ask_to_add(&mut self, host: Host) {
        let Some(leader) = self.leader() else { return };
        let node = self.machines[host].id;
        let change = match self.oracle.configurations.newest().has_host(host) {
            true => ConfigurationChange::Promote { node },
            false => ConfigurationChange::SetAddress { node, address: replica_address(1, node).to_string() },
        };
        self.ask(leader, TIMEOUT_MS, Operation::Configure(change));
    }
}
