//! Keeps the users of all shards the same. Each shard stores its own, with a version.
//!
//! Users change in the lowest shard, and are copied from there. If another shard has newer ones, the lowest gets
//! these first. Each write of a copy holds only if the version is still the one that was read.

use std::time::UNIX_EPOCH;

use quorate_protocol::shard::{ShardId, USERS_VERSION_KEY};
use quorate_protocol::user::{USERS_RANGE, User};

use super::look::{Depth, Look};
use super::overtaken;
use crate::runtime;
use crate::shards::join_all;
use crate::shards::overview::{ClusterReport, FlawKind, Users};
use crate::{Client, Condition, Consistency, Error, WriteCall};

/// How often the users are copied to a shard while other commands change them.
const COPIES_MAX: u32 = 8;

/// How a write of users has ended.
#[derive(PartialEq)]
enum Stored {
    All,
    /// Another command has got there first.
    Overtaken,
}

/// Gives all shards the users of the lowest, in which they have just changed. Returns the shards that were missed.
pub async fn spread_users(client: &Client, first: ShardId) -> Result<Vec<(ShardId, Error)>, Error> {
    let mut look = Look::begin(client, Depth::Full, client.deadline).await?;
    let survey = look.complete().await;
    survey.check(|flaw| flaw.kind <= FlawKind::Apart)?;
    let first = survey.member(first).ok_or_else(overtaken)?;
    let mut missed = spread(&look, first, &Vec::from_iter(survey.members())).await?;
    for (shard, _) in survey.shards().filter(|(shard, _)| survey.member(*shard).is_none()) {
        missed.push((shard, survey.silence(shard).cloned().unwrap_or(Error::Deadline)));
    }
    Ok(missed)
}

/// Gives all these shards, which are in ascending order, the users of `newest`.
pub(super) async fn align(look: &Look, newest: &ClusterReport, all: &[&ClusterReport]) -> Result<(), Error> {
    let wanted = newest.users.clone()?;
    if all.iter().all(|cluster| cluster.users.as_ref().is_ok_and(|users| is_same(users, &wanted))) {
        return Ok(());
    }
    let first = all.iter().copied().find(|cluster| cluster.state().is_some()).unwrap_or(newest);
    if write_across_failover(&look.at(first), &first.users.clone()?, &wanted).await? == Stored::Overtaken {
        return Err(overtaken());
    }
    spread(look, first, all).await?.pop().map_or(Ok(()), |(shard, error)| Err(error.of_shard(shard)))
}

/// Makes the users of `first` the newest, and copies them. Returns the shards that were missed.
async fn spread(
    look: &Look,
    first: &ClusterReport,
    all: &[&ClusterReport],
) -> Result<Vec<(ShardId, Error)>, Error> {
    let highest = all.iter().flat_map(|cluster| &cluster.users).map(|users| users.version).max().unwrap_or(0);
    // With the time in it, a version is also above those that only a backup still has.
    let now_ms = runtime::wall_clock().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64);
    let (source, next) = (&look.at(first), now_ms.max(highest.saturating_add(1)));
    raise_version(source, next).await?;
    let mut copies = Vec::new();
    for cluster in all {
        copies.push(async move {
            cluster.users.as_ref().map_err(Error::clone)?;
            if cluster.report.cluster == first.report.cluster {
                Ok(())
            } else {
                copy(source, &look.at(cluster), next).await
            }
        });
    }
    let copied = join_all(copies).await;
    Ok(all
        .iter()
        .zip(copied)
        .filter_map(|(cluster, copied)| Some((cluster.shard(), copied.err()?)))
        .collect())
}

/// Raises the version to at least `version_min`. Does nothing if another command has just changed it.
async fn raise_version(client: &Client, version_min: u64) -> Result<(), Error> {
    let present = read(client).await?;
    let version = version_min.max(present.version.saturating_add(1));
    write_across_failover(client, &present, &Users { version, ..present.clone() }).await.map(drop)
}

/// Copies until the users are equal. A version above both the source's and `highest` is never overwritten.
pub(super) async fn copy(from: &Client, to: &Client, highest: u64) -> Result<(), Error> {
    for _ in 0..COPIES_MAX {
        // In this order, the source is at least as new as whatever another command has copied from it.
        let (present, wanted) = (read(to).await?, read(from).await?);
        if present.version > wanted.version.max(highest) {
            break;
        }
        if is_same(&present, &wanted) {
            return Ok(());
        }
        match write(to, &present, &wanted).await {
            Ok(_) | Err(Error::OutcomeUnknown(_)) => {}
            Err(error) => return Err(error),
        }
    }
    Err(overtaken())
}

fn is_same(one: &Users, other: &Users) -> bool {
    (one.version, &one.records) == (other.version, &other.records)
}

/// Writes once more after an unknown outcome. These clients have no session, but the conditions make that safe.
async fn write_across_failover(to: &Client, present: &Users, wanted: &Users) -> Result<Stored, Error> {
    match write(to, present, wanted).await {
        Err(unknown @ Error::OutcomeUnknown(_)) => match read(to).await {
            Ok(found) if is_same(&found, wanted) => Ok(Stored::All),
            Ok(_) => write(to, present, wanted).await.or(Err(unknown)),
            Err(_) => Err(unknown),
        },
        stored => stored,
    }
}

/// The version comes last, so it never promises too much.
async fn write(to: &Client, present: &Users, wanted: &Users) -> Result<Stored, Error> {
    let changed = wanted.records.iter().filter(|(key, value)| present.records.get(*key) != Some(value));
    // The administrators come first and together, as this client has to be one after each write.
    let (first, others): (Vec<_>, Vec<_>) =
        changed.partition(|(_, value)| User::from_value(value).is_ok_and(|user| user.administers()));
    let mut first: Vec<_> = first.into_iter().map(|(key, value)| to.set(key, value)).collect();
    first.extend(
        present.records.keys().filter(|key| !wanted.records.contains_key(*key)).map(|key| to.delete(key)),
    );
    let mut writes = Vec::from_iter((!first.is_empty()).then(|| to.batch_of(first)));
    writes.extend(others.into_iter().map(|(key, value)| to.set(key, value)));
    for write in writes {
        if !unless_changed(write, present).await? {
            return Ok(Stored::Overtaken);
        }
    }
    if present.version == wanted.version {
        return Ok(Stored::All);
    }
    let version = to.set(USERS_VERSION_KEY, wanted.version.to_be_bytes().to_vec());
    Ok(if unless_changed(version, present).await? { Stored::All } else { Stored::Overtaken })
}

async fn unless_changed(write: WriteCall<'_>, present: &Users) -> Result<bool, Error> {
    let condition = present.revision.map_or(Condition::Absent, Condition::Revision);
    Ok(write.only_if(USERS_VERSION_KEY, condition).await?.is_ok())
}

/// The version is read first, so the users are at least as new.
pub(super) async fn read(client: &Client) -> Result<Users, Error> {
    let (client, mut users) = (client.with_consistency(Consistency::Linearizable), Users::default());
    if let Some(found) = client.get(USERS_VERSION_KEY).await?.value {
        users.revision = Some(found.revision);
        users.version = found.value[..].try_into().map_or(0, u64::from_be_bytes);
    }
    let mut scan = client.scan(USERS_RANGE);
    while let Some(user) = scan.next().await.transpose()? {
        users.records.insert(user.key, user.value);
    }
    Ok(users)
}
