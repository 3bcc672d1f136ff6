//! Reads the keys of a group.

use std::time::{Instant, SystemTime, UNIX_EPOCH};

use futures_lite::future::try_zip;
use quorate_client::{Client, Data, Entry, Error, Index, Reason, internal};
use quorate_protocol::extension::{Expiry, Timestamp};
use quorate_protocol::shard::ShardId;

use super::changes::{self, Span};
use super::user::User;
use crate::redis::overlay::{Need, Snapshot, Stored, Wanted};
use crate::redis::resp::Bytes;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Reading {
    OneRequest,
    /// The keys are read in pieces if they are too much for one request, and [brought](changes) to one moment.
    InPieces,
}

/// Who answers a read. It is linearizable either way.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Source {
    Leader,
    /// Any member of this shard. The snapshot has no time, as a member's clock may differ from the leader's.
    Member(ShardId),
}

/// Reads the keys of a group at one moment. Returns none if they were read in pieces, and do not fit into the room of a connection.
///
/// A request has all values or none, so this may make two at once. The one without values says what the keys are, and the
/// other only adds the values of those revisions. If a write comes between them, a third takes everything.
pub(super) async fn read(
    user: &User,
    client: &Client,
    wanted: &Wanted,
    reading: Reading,
    source: Source,
) -> Result<Option<Snapshot>, Error> {
    let keys: Vec<_> = wanted.keys().collect();
    let valued: Vec<_> =
        wanted.iter().filter_map(|(key, need)| (*need == Need::Value).then_some(key)).collect();
    let read = |keys, need| read_alike(user, client, keys, need, reading, source);
    if valued.is_empty() || valued.len() == keys.len() {
        return read(&keys, if valued.is_empty() { Need::Metadata } else { Need::Value }).await;
    }
    let revision = |stored: &Option<Stored>| stored.as_ref().map(|stored| stored.revision);
    let until = Instant::now() + client.deadline();
    while Instant::now() < until {
        if let (Some(mut all), Some(some)) =
            try_zip(read(&keys, Need::Metadata), read(&valued, Need::Value)).await?
            && some.keys.iter().all(|(key, stored)| revision(stored) == revision(&all.keys[key]))
        {
            all.keys.extend(some.keys);
            return Ok(Some(all));
        }
        match read(&keys, Need::Value).await {
            // Values that nothing needs must not make a command fail.
            Err(error) if error.reason() == Reason::TooLarge => {}
            read => return read,
        }
    }
    Err(Error::Deadline)
}

/// Reads keys that all have the same need.
async fn read_alike(
    user: &User,
    client: &Client,
    keys: &[&Bytes],
    need: Need,
    reading: Reading,
    mut source: Source,
) -> Result<Option<Snapshot>, Error> {
    let values = need == Need::Value;
    let may_split = reading == Reading::InPieces;
    let wanted: Vec<Data<'_>> = keys.iter().copied().map(Data::from).collect();
    let mut found = Vec::new();
    let mut piece = wanted.len();
    let mut bytes = 0;
    let mut held = user.common.counts.hold();
    let mut span = Span::default();
    let now = loop {
        piece = piece.min(wanted.len() - found.len());
        let next = &wanted[found.len()..][..piece];
        let answer = match source {
            Source::Leader => internal::records(client, next, values),
            Source::Member(shard) => internal::records_at_member(client, next, values, shard),
        };
        match answer.await {
            Err(error) if error.reason() == Reason::TooLarge && may_split && piece > 1 => {
                piece /= 2;
                // Bringing the pieces to one moment takes the leader's time.
                source = Source::Leader;
            }
            Err(error) => return Err(error),
            Ok(records) => {
                bytes += records.found.iter().flatten().map(|entry| entry.value.len()).sum::<usize>();
                found.extend(records.found);
                span.extend_to(records.token);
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
    if span.has_entries() {
        let mut changed = Box::pin(changes::of_keys(client, &user.layout(), keys, span)).await?;
        for (key, entry) in keys.iter().zip(&mut found) {
            if let Some(new) = changed.remove(&key[..]) {
                *entry = new;
            }
        }
    }
    if piece < wanted.len() {
        // The last read has made the leader remove only its own keys that were due.
        found
            .iter_mut()
            .for_each(|entry| _ = entry.take_if(|entry| entry.expires_at.is_some_and(|time| time < now)));
    }
    let stored = |Entry { revision, kind, value, expires_at, .. }| {
        let expiry = expires_at.map_or(Expiry::Never, |time| Expiry::At(timestamp(time)));
        Stored { revision, kind, value: values.then(|| value.into()), expiry }
    };
    let keys = keys.iter().copied().cloned().zip(found.into_iter().map(|entry| entry.map(stored))).collect();
    Ok(Some(Snapshot { now: (source == Source::Leader).then(|| timestamp(now)), time_shown: None, keys }))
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
