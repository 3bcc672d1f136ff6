//! Each shard stores the users. A change is made in the lowest shard, and then copied to the others.

use quorate_client::internal::{self, join_all};
use quorate_client::{Client, Error};
use quorate_protocol::shard::ShardId;

use super::super::exit::{Exit, Failure};
use super::super::safety::numbered;

/// How often the users are copied to a shard while other commands change them.
const COPIES_MAX: u32 = 5;

/// Returns a client of the lowest shard; none in a cluster without shards.
pub(super) async fn first(client: &Client) -> Result<Option<Client>, Error> {
    match all(client).await?.first() {
        Some(first) => client.shards().client_of(*first).await.map(Some),
        None => Ok(None),
    }
}

/// Gives all shards the users of the first. The message of a failure begins with `what`, and names the shards.
pub(super) async fn copy(first: &Client, exit: Exit, what: &str) -> Result<(), Failure> {
    let failure = |shards: String, error: &Error| {
        let advice = "run `quorate shards repair` when all shards are up, and keep your token until then";
        Failure::new(exit, format!("{what} {shards}: {error}; {advice}"))
    };
    let shards = all(first).await.map_err(|error| failure("the other shards".into(), &error))?;
    let copied = join_all(shards.iter().map(|shard| copy_to(first, *shard)).collect()).await;
    let missed: Vec<_> =
        shards.iter().zip(copied).filter_map(|(shard, its)| Some((shard, its.err()?))).collect();
    match missed.first() {
        Some((_, error)) => Err(failure(numbered("shard", missed.iter().map(|its| its.0)), error)),
        None => Ok(()),
    }
}

async fn copy_to(first: &Client, shard: ShardId) -> Result<(), Error> {
    let other = first.shards().client_of(shard).await?;
    let copied = async {
        // A copy may overwrite the newer one of another command, so only equal users end this.
        for _ in 0..COPIES_MAX {
            if !internal::copy_users(first, &other).await? {
                return Ok(());
            }
        }
        Err(internal::bad_request("other commands change the users at the same time"))
    };
    let copied = copied.await;
    other.close().await;
    copied
}

async fn all(client: &Client) -> Result<Vec<ShardId>, Error> {
    Ok(client.shards().map().await?.iter().flat_map(|map| map.shards()).map(|(shard, _)| shard).collect())
}
