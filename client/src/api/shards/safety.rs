//! Asks the nodes what [`fitness`] needs to know: before a move, and before its source drops the keys.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_lite::future::try_zip;
use quorate_protocol::response::{FollowerStatus, Role};
use quorate_protocol::shard::ShardId;

use super::look::{GRACE_MAX, unless_closed};
use crate::model::settings::Settings;
use crate::runtime::{self, Timer};
use crate::shards::join_all;
use crate::shards::overview::fitness::{self, Inspected};
use crate::shards::overview::{ClusterReport, Survey};
use crate::shards::plan::PlannedMove;
use crate::{Client, Error, ErrorKind, NodeStatus};

const POLL: Duration = Duration::from_millis(100);

/// Refuses moves whose targets are not fit. A shard that has just started or joined gets a moment to become well.
pub(super) async fn check_targets(
    client: &Client,
    survey: &Survey,
    moves: &[PlannedMove],
) -> Result<(), Error> {
    let (shards, began) =
        (BTreeSet::from_iter(moves.iter().flat_map(|planned| [planned.from, planned.to])), runtime::now());
    loop {
        let concerned = survey.members().filter(|cluster| shards.contains(&cluster.shard()));
        let calls: Vec<_> = concerned.map(|cluster| inspect_all(client, cluster)).collect();
        match fitness::check(survey, &join_all(calls).await.into_iter().collect(), moves) {
            Err(error) if error.kind() == ErrorKind::Retryable && runtime::elapsed(began) < GRACE_MAX => {
                Timer::after(POLL).await
            }
            checked => return checked,
        }
    }
}

async fn inspect_all(client: &Client, shard: &ClusterReport) -> (ShardId, Vec<Result<Inspected, Error>>) {
    let mut calls = Vec::new();
    for address in shard.report.addresses.chunks(1) {
        let (servers, cluster_id) = (address.to_vec(), Some(shard.report.cluster));
        let node = client.changed(|settings| Settings {
            servers,
            cluster_id,
            is_discovery_enabled: false,
            ..settings
        });
        calls.push(unless_closed(address, inspect(node.with_deadline(GRACE_MAX))));
    }
    (shard.shard(), join_all(calls).await)
}

async fn inspect(node: Client) -> Result<Inspected, Error> {
    let (status, health) = try_zip(node.status(false), node.health()).await?;
    let usage = node.timings().await?.usage;
    Ok(Inspected { status, problems: health.problems, usage })
}

/// Waits until all that a target has committed is as safe as it was at the source. Fails if the nodes that lack it get no
/// further within the client's timeout, unless `is_forced`.
pub(super) async fn await_copies(
    client: &Client,
    from: ShardId,
    to: ShardId,
    is_forced: bool,
) -> Result<(), Error> {
    let (source, mut target) = try_zip(leader_of(client, from), leader_of(client, to)).await?;
    let last = target.view().last;
    let mut known = Vec::new();
    let mut since = runtime::now();
    loop {
        let lacks = |follower: &&FollowerStatus<'_>| follower.durable < last;
        let awaited = fitness::awaited(&source.view(), &target.view(), is_forced);
        let lacking: Vec<_> = awaited
            .iter()
            .filter(lacks)
            .map(|follower| (follower.node, follower.durable, follower.checkpoint))
            .collect();
        let Some(&(node, ..)) = lacking.first() else { return Ok(()) };
        if lacking != known {
            (known, since) = (lacking, runtime::now());
        } else if runtime::elapsed(since) > client.deadline && is_forced {
            return Ok(());
        } else if runtime::elapsed(since) > client.deadline {
            return Err(Error::bad_request(format!(
                "shard {from} keeps its copy of the moved keys, as node {node} of shard {to} lacks them: start that \
                 node, or use --force"
)).in_part());
        }
        Timer::after(POLL).await;
        target = leader_of(client, to).await?;
    }
}

async fn leader_of(client: &Client, shard: ShardId) -> Result<NodeStatus, Error> {
    let began = runtime::now();
    while let Some(left) = client.deadline.checked_sub(runtime::elapsed(began)) {
        let status =
            client.handle.routing.status(shard, left).await.map_err(|error| error.of_shard(shard))?;
        if status.view().role == Role::Leader {
            return Ok(status);
        }
        Timer::after(POLL).await;
    }
    Err(Error::Deadline.of_shard(shard))
}
