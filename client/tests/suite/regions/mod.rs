//! Clusters that share keys, and the leaderless client.

mod addresses;
mod command_line;
mod leaderless;
mod library;
mod recovery;
mod room;
mod secured;
mod slow_link;

use std::time::Duration;

use quorate_client::blocking::Wait;
use quorate_client::region::State;
use quorate_client::{Client, Error, NodeId};
use quorate_server::testing::TestCluster;
use smol::{Task, block_on};

use crate::programs::{text_of, wait_for};
use crate::shards::{builder, connect};

/// The only node of a cluster.
fn node() -> NodeId {
    1.try_into().unwrap()
}

const NAMES: [&str; 3] = ["eu", "us", "asia"];

/// Clusters of one node, each with a client.
fn clusters<const N: usize>() -> ([TestCluster; N], [Client; N]) {
    let clusters = [(); N].map(|()| builder(1).start().unwrap());
    let clients = clusters.each_ref().map(connect);
    (clusters, clients)
}

/// Makes the clusters regions that share `shared/`, and remove their tombstones as soon as they may.
fn add(clusters: &[&TestCluster]) -> Result<(), Error> {
    let named = NAMES.iter().zip(clusters).map(|(name, cluster)| (name.to_string(), cluster.addresses()));
    let regions = connect(clusters[0]).regions().keep_tombstones(Duration::ZERO);
    block_on(regions.add(named.collect(), Some(b"shared/")))
}

/// Regions whose replicators do not run yet.
fn regions<const N: usize>() -> ([TestCluster; N], [Client; N]) {
    let (clusters, clients) = clusters();
    add(&clusters.each_ref()).unwrap();
    (clusters, clients)
}

/// Sends the changes of a region to all others, until it is dropped.
fn replicate(client: &Client) -> Task<Error> {
    let regions = client.regions();
    smol::spawn(async move { regions.exchange().await.unwrap_err() })
}

fn set(client: &Client, key: &str, value: &str) {
    client.set(key, value).wait().unwrap();
}

fn arrives(client: &Client, key: &str, value: Option<&str>) {
    wait_for(&format!("{key} is {value:?}"), || (text_of(client, key).as_deref() == value).then_some(()));
}

/// The states of all regions, in the order of their seats.
fn states(client: &Client) -> Vec<State> {
    let reports = block_on(client.regions().reports()).unwrap();
    reports.into_iter().map(|region| region.report.unwrap().state.unwrap()).collect()
}

fn tombstones_go(client: &Client) {
    wait_for("no tombstone is left", || {
        states(client).iter().all(|state| state.tombstones == 0).then_some(())
    });
}

#[track_caller]
fn is_refused<T: std::fmt::Debug>(result: Result<T, Error>, why: &str) {
    let error = result.unwrap_err();
    assert!(error.kind() == quorate_client::ErrorKind::Refused && error.to_string().contains(why), "{error}");
}
