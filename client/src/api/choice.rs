//! What the Redis proxy needs to keep its clients in the right cluster, if its addresses lead to several.

use quorate_protocol::ClusterId;
use quorate_protocol::shard::{Location, Map, SHARD_MAX};

use super::client::Core;
use super::internal::router;
use crate::cluster::link::Fitness;
use crate::model::credentials::AccessToken;
use crate::model::settings::Settings;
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

/// If the builder has a token, its client takes a cluster without users only when all its addresses have answered.
pub fn demand_users(builder: Builder) -> Builder {
    builder.demand_users()
}

/// Makes a client with another token, which [demands users](demand_users).
pub fn with_token(client: &Client, token: &str, heritage: Heritage) -> Result<(Client, Driver), Error> {
    let token = AccessToken::new(token);
    token.check()?;
    let Core { shared, routing, .. } = &*client.handle;
    let map = if heritage == Heritage::Addresses { None } else { routing.router.map() };
    // A map has the id of each shard, and the shard at the named addresses may be gone.
    let cluster_id = if heritage == Heritage::Cluster && map.is_none() { shared.cluster().0 } else { None };
    let settings =
        Settings { token: Some(token), cluster_id, demands_users: true, ..Settings::clone(&shared.settings) };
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

/// Whether the cluster showed users when a client that [demands them](demand_users) chose it. None if it had no choice.
pub fn has_chosen_users(client: &Client) -> Option<bool> {
    match client.handle.shared.choice()? {
        Fitness::Refuses | Fitness::NoLeader | Fitness::Serves => Some(true),
        Fitness::AcceptsAny | Fitness::ShardWaits | Fitness::Unready => Some(false),
    }
}

/// Whether one of the client's addresses may lead to another cluster, as far as the client knows. Shards count as one.
pub fn has_outside_addresses(client: &Client) -> bool {
    let map = router(client).map();
    client.handle.shared.outside_servers().iter().any(|(address, cluster)| {
        !map.iter().flat_map(|map| locations(map)).any(|shard| match cluster {
            Some(cluster) => shard.cluster == *cluster,
            None => shard.addresses.iter().any(|of_shard| **of_shard == **address),
        })
    })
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
