//! Plans that check what `docs/guarantees.md` promises about overload, slow machines and outages. Nodes and clients have their
//! default timings, and the oracle checks each step as in any other run.
//!
//! - `ordinary`: a load that fits does not fail. `overload`: goodput during an overload, and the recovery from it.
//! - `leaders`: who leads if links and disks are slow. `hour`: the size of the files after many single writes.
//! - `distance`: nodes that are far apart elect a leader, and keep it.
//! - `routing`: clients find the leader through a load balancer, and past silent addresses.
//! - `blackouts`: calls succeed again as soon as the network is back.
//! - `application`: makes the calls, and records how they end. `bottleneck`: what limits the capacity.
//!
//! # Omissions
//!
//! Processors never limit the capacity. Connections take turns on a link, so the queues of others are only a delay.

mod application;
mod blackouts;
mod bottleneck;
mod distance;
mod hour;
mod leaders;
mod ordinary;
mod overload;
mod routing;

use quorate_protocol::Quorums;

use super::plan::Workload;
use super::{Cluster, cluster, healing};
use crate::sim::world::plan::Plan;

/// A cluster on good links and disks, which writes checkpoints even in a short run.
fn healthy_plan(quorums: Quorums) -> Plan {
    let mut plan = Plan::new(vec![quorums]);
    plan.settings.checkpoint_interval_bytes = 512 << 10;
    plan
}

/// Runs a script on a cluster that has a leader. Afterwards, all nodes must reach the state of the oracle.
fn run(plan: Plan, script: impl Future<Output = ()> + 'static) {
    super::run(plan, Workload::default(), async {
        cluster(Cluster::start_all);
        healing::wait("the cluster does not form", |cluster| cluster.oracle.last() > 0).await;
        script.await;
        cluster(Cluster::heal);
        healing::come_to_rest().await;
    });
}
