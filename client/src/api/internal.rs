//! What the program `quorate` needs beyond the public items. Any release may change it.
//!
//! The calls of the Redis proxy return boxed futures. An `async fn` would be compiled in the program, where the
//! client's own small functions cannot be inlined into it.

use std::path::Path;

use quorate_protocol::extension::{Expiry, Keys, Operation, Record, WriteResult};
use quorate_protocol::limits::BATCH_MUTATIONS_MAX;
use quorate_protocol::reason::too_many_keys;
use quorate_protocol::request::Consistency;
use quorate_protocol::shard::{Report, Request, ShardId, Slots, slot_of};
use quorate_tls::Owner;

pub use super::address::{all_checked as checked_addresses, checked as checked_address};
pub use super::choice::{
    Heritage, demand_users, has_chosen_users, has_outside_addresses, is_replaced, is_same_cluster, with_token,
};
pub use super::deletion::Deletion;
pub use super::first_entries::FirstEntry;
pub use super::page_size::PageSize;
pub use super::regions::{Change as RegionsChange, clusters_at, no_region};
pub use super::shards::{Depth, client_at, dry_run, spread_users, survey};
use super::steps::Steps;
pub use super::steps::{Action, Step};
pub use super::update::write_batches;
use super::{CallFuture, Data};
use crate::cluster::call::{Call, Policy, Target};
pub use crate::cluster::deadline::{Deadline, within};
use crate::cluster::readers::PROBE_KEY;
use crate::model::credentials::AccessToken;
pub use crate::model::lock;
use crate::model::reply::{Records, Reply};
use crate::model::settings::Settings;
pub use crate::shards::join_all;
use crate::shards::{HOME, Router};
use crate::{
    Builder, Client, Condition, Conditional, Entry, Error, KeyRange, NodeStatus, Receipt, Scan, SessionToken,
    Watch, WriteCall, Written,
};

/// Any steps but an increment, as one write. It is `Ok` also if a condition does not hold.
#[inline]
pub fn write_steps<'a>(client: &'a Client, mut steps: Vec<Step<'a>>) -> WriteCall<'a> {
    client.write(if steps.len() == 1 { Steps::One(steps.remove(0)) } else { Steps::Batch(steps) })
}

/// Like [`write_steps`], for any slots of one shard. If that lacks one of them, the write is refused as moved.
pub fn write_in_shard<'a>(
    client: &'a Client,
    steps: Vec<Step<'a>>,
    shard: ShardId,
) -> CallFuture<'a, Written> {
    Box::pin(write_steps(client, steps).into_parameters().run_in_shard(shard))
}

/// An increment that also returns its receipt.
pub fn add<'a>(client: &'a Client, key: &'a [u8], amount: i64) -> CallFuture<'a, (Receipt, WriteResult)> {
    let write = client.write_one(key.into(), Action::Add { amount, expiry: Expiry::Never }).into_parameters();
    let added =
        |reply| if let Reply::Added(receipt, result) = reply { Some((receipt, result)) } else { None };
    Box::pin(async move { write.run(added).await })
}

/// Reads keys at one log position, with the time of the node.
pub fn records<'a>(client: &'a Client, keys: &'a [Data<'a>], values: bool) -> CallFuture<'a, Records> {
    Box::pin(client.records(keys, values))
}

/// Like a linearizable [`records`], at a member of one shard that is chosen as for a session read. The client's other
/// reads stay at the leader. If the shard lacks one of the slots, the read is refused as moved.
pub fn records_at_member<'a>(
    client: &'a Client,
    keys: &'a [Data<'a>],
    values: bool,
    shard: ShardId,
) -> CallFuture<'a, Records> {
    Box::pin(async move {
        let open_call = client.handle.shared.calls.enter(client.deadline)?;
        if keys.len() > BATCH_MUTATIONS_MAX {
            return Err(too_many_keys(keys.len(), BATCH_MUTATIONS_MAX).into());
        }
        let routing = &client.handle.routing;
        let shared = routing.at(shard);
        let read = |consistency| Operation::GetMany {
            consistency,
            keys: Keys(keys.iter().map(|key| &*key.0).collect()),
            values,
        };
        let mut call =
            Call::new(&shared, open_call.deadline, Policy::ReplicaRead(crate::Consistency::Linearizable));
        let records = match call.read(Consistency::LinearizableAtMember, read).await {
            Ok(Reply::Records(records)) if records.found.len() == keys.len() => Ok(*records),
            Ok(_) => Err(Error::BadAnswer),
            Err(error) => Err(error),
        };
        routing.after_plain_call(records.as_ref().map(|records| records.token.0.term));
        records.inspect(|records| shared.sessions.note_seen(records.token.0))
    })
}

/// How many nodes of a shard the client has an address for.
pub fn node_count(client: &Client, shard: ShardId) -> usize {
    client.handle.routing.at(shard).server_count()
}

/// A watch that begins at the leader, which has applied all that a read can have shown.
pub fn watch_at_leader(client: &Client, range: &KeyRange) -> Watch {
    Watch::at_leader(client.clone(), range.borrowed())
}

/// Returns the shard that probably has the key of `write`, and does not send the write.
pub async fn find_owner(write: WriteCall<'_>) -> Result<ShardId, Error> {
    write.into_parameters().find_owner().await
}

pub async fn quorum_of(client: &Client, shard: ShardId) -> Result<u8, Error> {
    let status = client.handle.routing.status(shard, client.deadline).await?;
    Ok(status.view().quorums.quorum())
}

/// The release of the node that answers [`Client::status`].
pub async fn release(client: &Client) -> Result<String, Error> {
    match client.ask_leader(Operation::Release).await? {
        Reply::Release(release) => Ok(release.into()),
        _ => Err(Error::BadAnswer),
    }
}

/// Like [`Builder::tls`], but the client takes only the files of `owner`, also when they change.
pub fn tls_of(builder: Builder, directory: &Path, owner: Owner) -> Builder {
    builder.tls_of(directory.into(), owner)
}

/// Makes the client accept only the nodes of this cluster.
pub fn of_cluster(builder: Builder, cluster: quorate_protocol::ClusterId) -> Builder {
    builder.of_cluster(cluster)
}

/// Asks the leader of a shard whether it knows the client's user.
pub async fn check_user(client: &Client, shard: ShardId) -> Result<(), Error> {
    // This read needs a user, but no permission. Only a leader answers or refuses it.
    let keys = Keys(vec![PROBE_KEY]);
    let read = Operation::GetMany { consistency: Consistency::Linearizable, keys, values: false };
    let shared = client.handle.routing.at(shard);
    let mut call = Call::new(&shared, Deadline::after(client.deadline), Policy::Harmless(Target::Leader));
    call.run(&read).await.map(drop)
}

/// Waits until no session is being opened in any shard.
pub async fn wait_for_openings(client: &Client) {
    for shard in client.handle.routing.clusters.all() {
        shard.sessions.wait_for_openings().await;
    }
}

/// Opens the session that `write` needs, and does not send the write.
pub async fn open_session(write: WriteCall<'_>) -> Result<(), Error> {
    write.into_parameters().open_session().await
}

pub fn without_session(write: WriteCall<'_>) -> WriteCall<'_> {
    write.without_session()
}

pub fn if_all<'a>(write: WriteCall<'a>, condition: Condition<'a>) -> Conditional<'a> {
    write.if_all(condition)
}

/// Asks the cluster whose addresses the application has named what it is.
pub async fn own_report(client: &Client) -> Result<Report, Error> {
    let _open_call = client.handle.shared.calls.enter(client.deadline)?;
    router(client).report(HOME, Request::Report, client.deadline).await
}

/// From now on, the timeouts of this client and its clones count from the last progress of any of their calls.
pub fn begin_bulk_work(client: &Client) {
    client.handle.shared.calls.begin_bulk_work();
}

pub fn router(client: &Client) -> &Router {
    &client.handle.routing.router
}

/// How far the client has come in the log that has this key. A watch of the key can go on from there.
pub fn token_of(client: &Client, key: &[u8]) -> SessionToken {
    SessionToken(client.handle.routing.at(router(client).owner(slot_of(key))).sessions.seen())
}

/// Whether all [`servers`] are nodes of one cluster. This needs no leader. A silent one counts if another names it.
pub async fn is_one_cluster(client: &Client) -> bool {
    let meet = async |address: &String| {
        let node = client.changed(|settings| Settings {
            servers: vec![address.clone()],
            is_discovery_enabled: false,
            ..settings
        });
        _ = node.ping().await;
        node.known_nodes()
    };
    let met = join_all(servers(client).iter().map(meet).collect()).await;
    let cluster = met.iter().find_map(|(cluster, _)| *cluster);
    let is_named =
        |address| met.iter().flat_map(|(_, nodes)| nodes).any(|(_, node_address)| node_address == address);
    cluster.is_some()
        && met.iter().zip(servers(client)).all(|((reported_id, _), address)| {
            *reported_id == cluster || reported_id.is_none() && is_named(address)
        })
}

/// The addresses with which the client was made.
pub fn servers(client: &Client) -> &[String] {
    &client.handle.shared.settings.servers
}

/// Makes no page of the scan larger than this.
pub fn with_items_max(scan: Scan<'_>, items: usize) -> Scan<'_> {
    scan.with_items_max(items)
}

pub fn above(range: &KeyRange, key: &[u8]) -> KeyRange {
    range.above(key)
}

pub fn check_token(text: &str) -> Result<(), Error> {
    AccessToken::new(text).check()
}

pub fn bad_request(why: &str) -> Error {
    Error::bad_request(why)
}

pub fn reworded(error: Error, message: &str) -> Error {
    crate::Explained::quoting(error, message.into()).into()
}

pub fn of_region(error: Error, name: &str) -> Error {
    error.of_region(name)
}

/// The status in the body of a response, for tests of what the program prints.
pub fn node_status(body: &[u8]) -> NodeStatus {
    NodeStatus { body: body.into() }
}

/// An entry, for the same tests.
pub fn entry(key: &[u8], record: Record<'_>) -> Entry {
    Entry::new(key, record)
}

/// The memory that the keys of all shards take, and its limit.
pub async fn memory(client: &Client) -> Result<(u64, u64), Error> {
    let owners = client.shards().map().await?.map(|map| map.split(&Slots::all()).into_keys().collect());
    let calls = owners
        .unwrap_or(vec![HOME])
        .into_iter()
        .map(|shard| client.handle.routing.status(shard, client.deadline));
    join_all(calls.collect()).await.into_iter().try_fold((0, 0_u64), |(used, limit), status| {
        status.map(|status| {
            (used + status.view().memory_bytes, limit.saturating_add(status.view().memory_bytes_max))
        })
    })
}
