//! Reads the keys of a group.

use std::time::{SystemTime, UNIX_EPOCH};

use indexmap::IndexSet;
use quorate_protocol::extension::{Expiry, Timestamp};
use quorate_protocol::shard::{across_slots, slot_of};

use super::user::User;
use crate::redis::overlay::{Snapshot, Stored};
use crate::redis::resp::Bytes;
use crate::{Client, Data, Entry, Error, ErrorKind, Index};

/// Reads keys at one index. With `pieces_bytes_max` it may instead read them in pieces, at several shards or because
/// they are too much for one read, and returns none if their values have more bytes than that.
pub(super) async fn read(
    user: &User,
    client: &Client,
    keys: &IndexSet<Bytes>,
    pieces_bytes_max: Option<usize>,
) -> Result<Option<Snapshot>, Error> {
    let wanted: Vec<Data<'_>> = keys.iter().map(Data::from).collect();
    let (mut found, mut piece, mut bytes) = (Vec::new(), wanted.len(), 0);
    let now = loop {
        piece = piece.min(wanted.len() - found.len());
        match client.records(&wanted[found.len()..][..piece], true).await {
            Err(error) if error.kind() == ErrorKind::Refused && pieces_bytes_max.is_some() && piece > 1 => {
                piece /= 2
            }
            Err(error) => return Err(error),
            Ok(records) => {
                bytes += records.found.iter().flatten().map(|entry| entry.value.len()).sum::<usize>();
                found.extend(records.found);
                if pieces_bytes_max.is_some_and(|max| bytes > max) {
                    return Ok(None);
                }
                if found.len() == wanted.len() {
                    break records.now;
                }
            }
        }
    };
    // The client may have learned only now that there are shards, and has then asked each of them.
    if pieces_bytes_max.is_none()
        && user.is_sharded()
        && keys.iter().any(|key| slot_of(key) != slot_of(&keys[0]))
    {
        return Err(across_slots().into());
    }
    let stored = |Entry { revision, kind, value, expires_at, .. }| {
        let expiry = expires_at.map_or(Expiry::Never, |time| Expiry::At(timestamp(time)));
        Stored { revision, kind, value: value.into(), expiry }
    };
    let keys = keys.iter().cloned().zip(found.into_iter().map(|entry| entry.map(stored))).collect();
    Ok(Some(Snapshot { now: Some(timestamp(now)), keys }))
}

/// Reads the revision of each key, without its value.
pub(in crate::redis) async fn revisions(
    client: &Client,
    keys: &[Bytes],
) -> Result<Vec<Option<Index>>, Error> {
    let records = client.records(&keys.iter().map(Data::from).collect::<Vec<_>>(), false).await?;
    Ok(records.found.into_iter().map(|entry| Some(entry?.revision)).collect())
}

fn timestamp(time: SystemTime) -> Timestamp {
    time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as Timestamp
}
