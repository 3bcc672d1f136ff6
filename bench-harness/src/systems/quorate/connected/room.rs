//! Checks that a running cluster has the memory and the connections for a load, with some left for its other clients.

use std::time::{Duration, Instant};

use anyhow::{bail, ensure};
use smol::LocalExecutor;

use super::{ClusterInfo, PATIENCE};
use crate::model::plan::Case;
use crate::model::units::{counted, show_bytes};

/// Connections besides those of the load: up to six with which the harness observes a node, and two for others.
const CONNECTIONS_SPARE: u32 = 8;

/// How many connections are opened at once.
const CONNECTIONS_AT_ONCE: u32 = 32;

/// The base timeout of a test connection. A multiple of the first connection's time is added. The timeout is short, as
/// the node has no room for other new clients while a refused connection retries.
const REFUSED_TIME: Duration = Duration::from_millis(300);

pub(super) async fn check(found: &ClusterInfo, case: &Case) -> anyhow::Result<()> {
    let needed = case.store_bytes();
    for (node, status) in &found.statuses {
        let free = status.view().memory_bytes_max.saturating_sub(status.view().memory_bytes);
        ensure!(
            needed <= free / 2,
            "the keys of this load need up to {}, and node {node} has {} of free memory, of which the harness takes \
             at most half: choose fewer --keys, or a smaller --value-size",
            show_bytes(needed),
            show_bytes(free)
        );
    }
    let reads_elsewhere = case.load.reads_at_followers();
    for node in found.members.ids().filter(|node| *node == found.leader || reads_elsewhere) {
        let executor = LocalExecutor::new();
        executor.run(try_connections(found, node, case.load.clients + CONNECTIONS_SPARE, &executor)).await?;
    }
    Ok(())
}

/// Opens `needed` connections as a test, since a node does not report its limit. They close with the `executor`.
async fn try_connections(
    found: &ClusterInfo,
    node: u8,
    needed: u32,
    executor: &LocalExecutor<'_>,
) -> anyhow::Result<()> {
    let mut clients = Vec::new();
    let mut open = |deadline| {
        let (client, driver) =
            found.members.builder([found.members.address(node)]).deadline(deadline).build()?;
        executor.spawn(driver).detach();
        clients.push(client.clone());
        anyhow::Ok(executor.spawn(async move { client.ping().await }))
    };
    let began = Instant::now();
    open(PATIENCE)?.await?;
    let deadline = REFUSED_TIME + 4 * began.elapsed();
    for opened in (1..needed).step_by(CONNECTIONS_AT_ONCE as usize) {
        let wave: anyhow::Result<Vec<_>> =
            (opened..needed.min(opened + CONNECTIONS_AT_ONCE)).map(|_| open(deadline)).collect();
        for ping in wave? {
            if ping.await.is_err_and(|error| is_for_connections(&error)) {
                bail!(
                    "node {node} cannot accept {}: choose fewer --clients, or restart it with a larger --connections",
                    counted(needed.into(), "more connection")
                );
            }
        }
    }
    Ok(())
}

/// Whether a call has failed because a node has too many connections.
pub(super) fn is_for_connections(error: &quorate_client::Error) -> bool {
    error.reason() == quorate_client::Reason::TooManyConnections
}
