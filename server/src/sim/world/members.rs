//! What operators do to one cluster: they transfer its leadership, change its n, and remove members and add them again.

use quorate_protocol::ConfigurationChange::{self, Promote, Remove, SetAddress, SetQuorum};
use quorate_protocol::NodeId;
use quorate_protocol::request::Operation;
use quorate_protocol::response::Outcome;

use super::calls::{outcome, plain};
use super::network::Kind;
use super::nodes::address;
use super::seed::{MILLISECOND, SECOND, below, count_if, note, one_in};
use super::tasks::{sleep, within};
use super::{Cluster, Notice, Scenario, Trouble, World, with};
use crate::sim::node::node_id;

pub(super) async fn transfer_leadership<S: Scenario>(cluster: Cluster) {
    ask::<S>(cluster, Operation::HandOver { to: None }, Trouble::LeadershipTransfer).await;
}

pub(super) async fn change<S: Scenario>(cluster: Cluster) {
    let replicas = with(|world: &mut World<S>| world.hosts(cluster).len());
    if replicas == 1 || !with(|world: &mut World<S>| world.changing.insert(cluster)) {
        return;
    }
    let number = 1 + below(replicas as u64) as u8;
    let node = node_id(number);
    if one_in(3) {
        count_if(configure::<S>(cluster, SetQuorum(number)).await, "changes of n");
    } else {
        let is_removed = configure::<S>(cluster, Remove { node }).await;
        sleep(below(SECOND)).await;
        add::<S>(cluster, node).await;
        count_if(is_removed, "members that are removed and added again");
    }
    with(|world: &mut World<S>| world.changing.remove(&cluster));
}

/// Makes a node a voting member, whatever it is now.
async fn add<S: Scenario>(cluster: Cluster, node: NodeId) {
    while !configure::<S>(cluster, Promote { node }).await {
        configure::<S>(cluster, SetAddress { node, address: address(node) }).await;
        sleep(50 * MILLISECOND).await;
    }
}

async fn configure<S: Scenario>(cluster: Cluster, change: ConfigurationChange) -> bool {
    ask::<S>(cluster, Operation::Configure(change), Trouble::ChangeOfMembers).await
}

/// Asks the leader once. Returns whether it says that it has done so.
async fn ask<S: Scenario>(cluster: Cluster, operation: Operation<'_>, trouble: Trouble) -> bool {
    let send = |world: &mut World<S>| {
        let leader = world.leader(cluster)?;
        let replica = leader - world.hosts(cluster).start;
        Some((leader, world.request((cluster, cluster), replica, Kind::Read, &plain(operation.clone()))?))
    };
    let Some((leader, answers)) = with(send) else { return false };
    let Some(Ok(answer)) = within(SECOND, answers.recv()).await else { return false };
    note(|| {
        format!("cluster {cluster} answers {operation:?} with {:.200}", format!("{:?}", outcome(&answer)))
    });
    let is_done = matches!(outcome(&answer), Some(Outcome::Members(_) | Outcome::HandedOver { .. }));
    if is_done {
        with(|world| S::notice(world, Notice::Troubled(leader, trouble)));
    }
    is_done
}
