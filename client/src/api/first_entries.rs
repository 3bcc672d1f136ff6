//! [`FirstEntries`]: finds the log entries at which the deletes of a command begin, as an undo needs their indexes.
//!
//! A receipt has a revision. In a cluster without shards, that is the index. A shard adds an offset, so the client reads
//! its [`Eras`] after each batch. If that fails, the shard's status from before the batch gives a lower bound.
//!
//! An export has only the slots that its shard owned at that entry. So a shard that gains slots during the deletes gets a
//! further entry, and each deleted key is in the export for one of them.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Mutex;

use quorate_protocol::request::{Consistency, Operation, Token};
use quorate_protocol::shard::{Eras, ShardId, Slots, shard_of, slot_of};
use quorate_protocol::{Index, parse};

use super::shards::REVISION_JUMP;
use crate::cluster::call::{Call, Policy, Target};
use crate::cluster::deadline::Deadline;
use crate::cluster::session::AckLevel;
use crate::cluster::shared::Shared;
use crate::model::lock;
use crate::model::reply::Reply;
use crate::shards::{HOME, join_all};
use crate::{Client, Error, SessionToken, Written};

/// Where deletes begin in the log of one shard.
#[derive(Clone, Copy, Debug)]
pub struct FirstEntry {
    shard: Option<ShardId>,
    /// Whether the shard has gained slots since an earlier entry of the same command.
    is_after_move: bool,
    place: Place,
}

/// What is known of the index that `quorate-server export --before` takes.
#[derive(Clone, Copy, Debug)]
enum Place {
    Exact(Index),
    AtLeast(Index),
    Unknown,
}

impl fmt::Display for FirstEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let deletes = match self.shard {
            None => "deletes".to_owned(),
            Some(shard) if self.is_after_move => format!("deletes of keys that have moved to shard {shard}"),
            Some(shard) => format!("deletes in shard {shard}"),
        };
        match self.place {
            Place::Exact(index) => write!(f, "the {deletes} begin at log entry {index}"),
            Place::AtLeast(index) => write!(f, "any {deletes} begin at log entry {index} or later"),
            Place::Unknown => {
                write!(f, "the first log entry of the {deletes} is not known: undo them by time")
            }
        }
    }
}

/// An entry of a shard, and the slots that the client's map gave the shard then.
#[derive(Debug)]
struct Noted {
    shard: Option<ShardId>,
    index: Index,
    slots: Slots,
}

#[derive(Debug, Default)]
struct Notes {
    /// The last entry of each shard that the user was told.
    told: BTreeMap<ShardId, Noted>,
    /// The lower bounds for batches that no told entry covers.
    bounds: BTreeMap<ShardId, Noted>,
}

impl Notes {
    fn entry(&self, shard: Option<ShardId>, place: Place) -> FirstEntry {
        FirstEntry { shard, is_after_move: self.told.contains_key(&number(shard)), place }
    }

    fn covers(&self, shard: Option<ShardId>, slots: &Slots) -> bool {
        self.told.get(&number(shard)).is_some_and(|told| told.slots.covers(slots))
    }

    /// Notes a batch at a known entry. Returns that entry unless an earlier one covers it.
    fn add_exact(&mut self, batch: Noted, eras: Option<&Eras>) -> Option<FirstEntry> {
        if let Some(told) = self.told.get_mut(&number(batch.shard))
            && !eras.is_some_and(|eras| eras.has_gained_slots(told.index..batch.index))
        {
            told.slots = batch.slots;
            return None;
        }
        let entry = self.entry(batch.shard, Place::Exact(batch.index));
        self.told.insert(number(batch.shard), batch);
        Some(entry)
    }

    /// Notes batches at unknown entries of a shard that has these slots now. Returns what is new about them.
    fn add_inexact(&mut self, shard: Option<ShardId>, slots: &Slots) -> Vec<FirstEntry> {
        let mut new = Vec::new();
        if let Some(bound) = self.bounds.remove(&number(shard)) {
            new.push(self.entry(shard, Place::AtLeast(bound.index)));
            self.told.insert(number(shard), bound);
        }
        if !self.covers(shard, slots) {
            new.push(self.entry(shard, Place::Unknown));
        }
        new
    }
}

/// The first entries of the deletes of one command.
#[derive(Debug)]
pub(super) struct FirstEntries<'a> {
    client: &'a Client,
    notes: Mutex<Notes>,
}

impl<'a> FirstEntries<'a> {
    pub(super) fn new(client: &'a Client) -> Self {
        Self { client, notes: Mutex::default() }
    }

    /// The bounds for the batches whose outcome is not known.
    pub(super) fn unconfirmed(&self) -> Vec<FirstEntry> {
        let notes = lock(&self.notes);
        notes.bounds.values().map(|bound| notes.entry(bound.shard, Place::AtLeast(bound.index))).collect()
    }

    /// Must be called before these keys are deleted, as their shards may not answer afterwards.
    pub(super) async fn note_bounds(&self, keys: &[&[u8]]) -> Result<(), Error> {
        let router = &self.client.handle.routing.router;
        let owners: BTreeMap<_, _> = keys.iter().map(|key| (router.owner(slot_of(key)), *key)).collect();
        let searches = owners.into_iter().map(|(owner, key)| self.find_bound(owner, key)).collect();
        let bounds: Vec<_> = join_all(searches).await.into_iter().collect::<Result<_, _>>()?;
        let mut notes = lock(&self.notes);
        for bound in bounds.into_iter().flatten() {
            notes.bounds.entry(number(bound.shard)).or_insert(bound);
        }
        Ok(())
    }

    /// Notes that the last batches have deleted nothing.
    pub(super) fn forget_bounds(&self) {
        lock(&self.notes).bounds.clear();
    }

    /// Notes the outcome of the last batches, and returns the entries that the user must be told.
    pub(super) async fn confirm(&self, written: &[Written]) -> Vec<FirstEntry> {
        let mut tokens: Vec<_> =
            written.iter().filter(|written| written.applied()).map(|written| written.token().0).collect();
        tokens.sort_by_key(|token| (shard_of(*token), token.index));
        let shards: Vec<_> = tokens.chunk_by(|one, other| shard_of(*one) == shard_of(*other)).collect();
        let reads = shards.iter().map(|tokens| self.read_eras(tokens[tokens.len() - 1])).collect();
        let all_eras = join_all(reads).await;

        let mut notes = lock(&self.notes);
        let mut new = Vec::new();
        for (tokens, eras) in shards.into_iter().zip(all_eras) {
            let shard = SessionToken(tokens[0]).shard();
            let slots = self.slots_of(shard);
            let Ok(eras) = eras else {
                new.extend(notes.add_inexact(shard, &slots));
                continue;
            };
            for token in tokens {
                match eras.as_ref().map_or(Some(token.index), |eras| eras.index(token.index)) {
                    Some(index) => {
                        let batch = Noted { shard, index, slots: slots.clone() };
                        new.extend(notes.add_exact(batch, eras.as_ref()));
                    }
                    None => new.extend(notes.add_inexact(shard, &slots)),
                }
            }
        }
        notes.bounds.clear();
        new
    }

    /// The earliest entry at which `owner` can delete this key. None if a told entry covers all its slots.
    async fn find_bound(&self, owner: ShardId, key: &[u8]) -> Result<Option<Noted>, Error> {
        let routing = &self.client.handle.routing;
        let shared = routing.at(owner);
        // The scan has found the key at this position.
        let seen = shared.sessions.seen();
        let shard = if owner == HOME { SessionToken(seen).shard() } else { Some(owner) };
        let slots = self.slots_of(shard);
        if lock(&self.notes).covers(shard, &slots) {
            return Ok(None);
        }
        if shard.is_none() && may_have_offset(&shared, seen) {
            // The batch needs the session anyway, and its id spares a restored cluster the request for the status.
            self.client.delete(key).into_parameters().open_session().await?;
        }
        let applied = match shard.is_some() || may_have_offset(&shared, seen) {
            true => routing.status(owner, self.client.deadline).await?.view().applied,
            false => seen.index,
        };
        Ok(Some(Noted { shard, index: applied + 1, slots }))
    }

    /// The eras of the shard that has made a write, up to that write at least. None if its revisions are indexes.
    async fn read_eras(&self, write: Token) -> Result<Option<Eras>, Error> {
        let shared = self.client.handle.routing.at(shard_of(write));
        if !may_have_offset(&shared, write) {
            return Ok(None);
        }
        let deadline = Deadline::after(self.client.deadline);
        let read = Operation::Get { consistency: Consistency::Session(write), key: Eras::KEY };
        let reply = Call::new(&shared, deadline, Policy::Harmless(Target::Leader)).run(&read).await?;
        let Reply::Lookup(lookup) = reply else { return Err(Error::BadAnswer) };
        lookup.value.map(|found| parse(&found.value).map_err(|_| Error::BadAnswer)).transpose()
    }

    fn slots_of(&self, shard: Option<ShardId>) -> Slots {
        self.client.handle.routing.router.map().map_or_else(Slots::all, |map| map.slots_of(number(shard)))
    }
}

/// A cluster that was never divided counts as shard 1.
fn number(shard: Option<ShardId>) -> ShardId {
    shard.unwrap_or(1)
}

/// Whether the revision in a token may differ from its index.
///
/// A shard that has always had all slots does not mark its tokens, and only a repair gives it an offset. Its revisions are
/// then far above the id of any of its sessions, which is an index.
fn may_have_offset(shared: &Shared, token: Token) -> bool {
    let session = shared.sessions.id(AckLevel::Commit).unwrap_or(0);
    SessionToken(token).shard().is_some() || token.index.saturating_sub(session) > REVISION_JUMP / 2
}
