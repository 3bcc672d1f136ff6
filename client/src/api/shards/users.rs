//! Keeps the users of all shards the same. Each shard stores its own.

use std::collections::BTreeMap;

use quorate_protocol::shard::ShardId;
use quorate_protocol::user::{USERS_RANGE, User};

use super::Shards;
use crate::{Client, Consistency, Error};

/// Gives a shard the users of another. Returns whether they differed.
pub async fn copy(from: &Client, to: &Client) -> Result<bool, Error> {
    let (wanted, present) = (read(from).await?, read(to).await?);
    let changed = wanted.iter().filter(|(key, value)| present.get(*key) != Some(value));
    // The administrators come first and together, as this client has to be one after each write.
    let (first, others): (Vec<_>, Vec<_>) =
        changed.partition(|(_, value)| User::from_value(value).is_ok_and(|user| user.administers()));
    let mut first: Vec<_> = first.into_iter().map(|(key, value)| to.set(key, value)).collect();
    first.extend(present.keys().filter(|key| !wanted.contains_key(*key)).map(|key| to.delete(key)));
    if !first.is_empty() {
        to.batch_of(first).await?;
    }
    for (key, value) in others {
        to.set(key, value).await?;
    }
    Ok(wanted != present)
}

/// Fails if the shards have different users. A key must not move to where other rights guard it.
pub(super) async fn compare(shards: &Shards, all: Vec<ShardId>) -> Result<(), Error> {
    let mut first = None;
    for shard in all {
        let users = read(&shards.client_of(shard).await?).await.map_err(|error| error.of_shard(shard))?;
        let (first, its) = first.get_or_insert_with(|| (shard, users.clone()));
        if *its != users {
            return Err(Error::bad_request(format!(
                "shard {shard} has other users than shard {first}: run 'quorate shards repair' first"
            )));
        }
    }
    Ok(())
}

async fn read(client: &Client) -> Result<BTreeMap<Vec<u8>, Vec<u8>>, Error> {
    let (mut scan, mut users) =
        (client.scan(USERS_RANGE).consistency(Consistency::Linearizable), BTreeMap::new());
    while let Some(user) = scan.next().await.transpose()? {
        users.insert(user.key, user.value);
    }
    Ok(users)
}
