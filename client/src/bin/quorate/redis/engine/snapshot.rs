//! Reads the keys of a group.

use std::time::{SystemTime, UNIX_EPOCH};

use futures_lite::future::try_zip;
use indexmap::IndexSet;
use quorate_client::{Client, Data, Entry, Error, ErrorKind, Index, internal};
use quorate_protocol::extension::{Expiry, Timestamp};
use quorate_protocol::shard::{across_slots, slot_of};

use super::user::User;
use crate::redis::overlay::{Snapshot, Stored};
use crate::redis::resp::Bytes;

/// Reads keys at one index. With `may_split` it may instead read them in pieces, at several shards or because
/// they are too much for one read, and returns none if their values do not fit into the room of a connection.
pub(super) async fn read(
    user: &User,
    client: &Client,
    keys: &IndexSet<Bytes>,
    values: bool,
    may_split: bool,
) -> Result<Option<Snapshot>, Error> {
    let wanted: Vec<Data<'_>> = keys.iter().map(Data::from).collect();
    let (mut found, mut piece, mut bytes) = (Vec::new(), wanted.len(), 0);
    let mut held = user.common.counts.hold();
    let now = loop {
        piece = piece.min(wanted.len() - found.len());
        match internal::records(client, &wanted[found.len()..][..piece], values).await {
            Err(error) if error.kind() == ErrorKind::Refused && may_split && piece > 1 => piece /= 2,
            Err(error) => return Err(error),
            Ok(records) => {
                bytes += records.found.iter().flatten().map(|entry| entry.value.len()).sum::<usize>();
                found.extend(records.found);
                held.set(bytes);
                if may_split && bytes > user.common.counts.room() {
                    return Ok(None);
                }
                if found.len() == wanted.len() {
                    break records.now;
                }
            }
        }
    };
    // The client may have learned only now that there are shards, and has then asked each of them.
    if !may_split && user.is_sharded() && keys.iter().any(|key| slot_of(key) != slot_of(&keys[0])) {
        return Err(across_slots().into());
    }
    let stored = |Entry { revision, kind, value, expires_at, .. }| {
        let expiry = expires_at.map_or(Expiry::Never, |time| Expiry::At(timestamp(time)));
        Stored { revision, kind, value: value.into(), expiry }
    };
    let keys = keys.iter().cloned().zip(found.into_iter().map(|entry| entry.map(stored))).collect();
    Ok(Some(Snapshot { now: Some(timestamp(now)), keys }))
}

/// Like [`read`], but only the keys in `valued` need their values, as the others may be large.
///
/// A read has all values or none, so this makes two at once. The one without values says what the keys are, and the
/// other only adds the values of those revisions. If a write comes between them, a third read takes everything.
pub(super) async fn read_sparingly(
    user: &User,
    client: &Client,
    keys: &IndexSet<Bytes>,
    valued: &IndexSet<Bytes>,
    may_split: bool,
) -> Result<Option<Snapshot>, Error> {
    let bare = read(user, client, keys, false, may_split);
    if valued.is_empty() {
        return bare.await;
    }
    let revision = |stored: &Option<Stored>| stored.as_ref().map(|its| its.revision);
    if let (Some(mut all), Some(some)) = try_zip(bare, read(user, client, valued, true, may_split)).await?
        && some.keys.iter().all(|(key, stored)| revision(stored) == revision(&all.keys[key]))
    {
        all.keys.extend(some.keys);
        return Ok(Some(all));
    }
    read(user, client, keys, true, may_split).await
}

/// Reads the revision of each key, without its value.
pub(in crate::redis) async fn revisions(
    client: &Client,
    keys: &[Bytes],
) -> Result<Vec<Option<Index>>, Error> {
    let records = internal::records(client, &keys.iter().map(Data::from).collect::<Vec<_>>(), false).await?;
    Ok(records.found.into_iter().map(|entry| Some(entry?.revision)).collect())
}

fn timestamp(time: SystemTime) -> Timestamp {
    time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as Timestamp
}
