//! What the Redis proxy needs to keep its clients in the right cluster, if its addresses lead to several.

use std::sync::Arc;

use quorate_protocol::ClusterId;
use quorate_protocol::request::Operation;
use quorate_protocol::shard::{Location, Map, SHARD_MAX};

use super::client::Core;
use super::internal::router;
use crate::cluster::deadline::Deadline;
use crate::cluster::link::Link;
use crate::model::credentials::AccessToken;
use crate::model::settings::{Settings, UsersDemand};
use crate::shards::join_all;
use crate::{Builder, Client, Driver, Error};

/// What a new client takes over from another one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Heritage {
    /// The nodes and the leader, which it tries first. It chooses its cluster itself.
    Addresses,
    /// Also the map of the shards, if there is one. That binds it to those shards.
    Map,
    /// Also the id of the cluster, so that it accepts no other.
    Cluster,
}

/// Lets a client take a cluster without users only when it has tried all its addresses. If the builder has a token, they
/// must also have answered.
pub fn demand_users(builder: Builder) -> Builder {
    builder.demand_users()
}

/// Makes a client with another token, or with none. If it has to choose a cluster, it takes one without users only when
/// all its addresses have answered.
pub fn with_token(
    client: &Client,
    token: Option<&str>,
    heritage: Heritage,
) -> Result<(Client, Driver), Error> {
    let token = token.map(AccessToken::new);
    token.as_ref().map_or(Ok(()), AccessToken::check)?;
    let Core { shared, routing, .. } = &*client.handle;
    let map = if heritage == Heritage::Addresses { None } else { routing.router.map() };
    // A map has the id of each shard, and the shard at the named addresses may be gone.
    let cluster_id = if heritage == Heritage::Cluster && map.is_none() { shared.cluster().0 } else { None };
    let users_demand = UsersDemand::Required;
    let settings = Settings { token, cluster_id, users_demand, ..Settings::clone(&shared.settings) };
    let (handle, driver) = shared.start_informed(settings);
    let new = Client { handle: Core::new(handle), ..*client };
    if let Some(map) = map {
        router(&new).learn(&map);
        new.handle.routing.clusters.learn_from(&routing.clusters);
    }
    Ok((new, driver))
}

/// Whether most nodes of the cluster at the named addresses now belong to another one, as after a restore.
pub fn is_replaced(client: &Client) -> bool {
    client.handle.shared.is_replaced()
}

/// Whether two clients use the same cluster, or shards of the same one.
pub fn is_same_cluster(one: &Client, other: &Client) -> bool {
    let of_other = cluster_ids(other);
    cluster_ids(one).iter().any(|id| of_other.contains(id))
}

/// Whether one of the client's addresses may lead to another cluster, as far as the client knows.
pub fn has_outside_addresses(client: &Client) -> bool {
    !outside_servers(client).is_empty()
}

/// Dials the addresses that may lead to another cluster, and returns whether one does.
pub async fn reaches_other_cluster(client: &Client) -> bool {
    let deadline = Deadline::after(client.deadline);
    let outside = outside_servers(client);
    join_all(outside.iter().map(|(link, _)| link.exchange(&Operation::Ping, deadline)).collect()).await;
    outside_servers(client).iter().any(|(_, cluster)| cluster.is_some())
}

/// The named servers that are known neither as nodes of the client's cluster nor as those of another of its shards.
fn outside_servers(client: &Client) -> Vec<(Arc<Link>, Option<ClusterId>)> {
    let mut outside = client.handle.shared.outside_servers();
    if let Some(map) = router(client).map() {
        outside.retain(|(link, cluster)| {
            !locations(&map).any(|shard| match cluster {
                Some(cluster) => shard.cluster == *cluster,
                None => shard.addresses.iter().any(|address| **address == *link.address),
            })
        });
    }
    outside
}

fn cluster_ids(client: &Client) -> Vec<ClusterId> {
    match router(client).map() {
        Some(map) => locations(&map).map(|shard| shard.cluster).collect(),
        None => client.handle.shared.cluster().0.into_iter().collect(),
    }
}

/// All shards of a map, including the removed ones.
fn locations(map: &Map) -> impl Iterator<Item = &Location> {
    (1..=SHARD_MAX).filter_map(|shard| map.location(shard))
}
