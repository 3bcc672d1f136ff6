//! [`Table`]: holds the watches, and finds those that have something to do without looking at the others.
//!
//! All its maps are ordered, so the order of the answers never depends on a hash.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeBounds;

use quorate_protocol::request::{OwnedRange, Token};
use quorate_protocol::response::Refusal;
use quorate_protocol::shard::{self, Slots};
use quorate_protocol::{Index, user};

use super::prefixes::Prefixes;
use crate::node::effects::{ClientId, Effects};
use crate::node::reads::range;
use crate::node::requester::Requester;
use crate::replica::Time;
use crate::storage::store::Store;

/// A client, and its request that has begun the watch.
pub(super) type WatchId = (ClientId, u64);

/// A range of keys that a client watches.
#[derive(Debug)]
pub(super) struct Watch {
    pub(super) requester: Requester,
    pub(super) range: OwnedRange,
    /// The entry after which the client wants to begin. `None` stands for the last entry that is applied when
    /// the iteration of the request ends.
    pub(super) after: Option<Token>,
    /// The slots that the shard must have owned at that entry. `None` if the client knows nothing of shards.
    pub(super) owned: Option<Slots>,
    /// The last position that the client was told, and when.
    pub(super) told: (Index, Time),
    /// Whether the last page has warned that this node is stale, and the node still is.
    pub(super) is_warned: bool,
    /// The last applied entry when the watch began. The client is told as soon as the watch has reached it.
    pub(super) present: Index,
    cursor: Cursor,
    /// When the watch is visited next, even if nothing changes in its range.
    alarm: Time,
}

/// The stage of a watch, with an entry whose meaning depends on the stage.
pub(super) type Cursor = (Stage, Index);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Stage {
    /// The watch has not begun. It tries again once the entry is applied.
    Waiting,
    /// The client has been sent all changes up to the entry. No reader reads for the watch.
    Parked,
    /// The client has been sent all changes up to the entry, and up to the position of the second reader.
    CatchingUp,
    /// The client has been sent all changes up to the entry, and up to the position of the live reader.
    Live,
}

#[derive(Debug, Default)]
pub(super) struct Table {
    watches: BTreeMap<WatchId, Watch>,
    counts: BTreeMap<ClientId, usize>,
    /// The sum of [`Watch::bytes`].
    bytes: usize,
    /// The watches of each reader, so that a reader does not visit the others.
    live: Prefixes,
    catching_up: Prefixes,
    cursors: BTreeSet<(Stage, ClientId, Index, u64)>,
    /// The earliest position at which each client has a parked watch.
    earliest_parked: BTreeSet<(Index, ClientId)>,
    alarms: BTreeSet<(Time, WatchId)>,
}

#[derive(Clone, Copy)]
enum Update {
    Insert,
    Remove,
}

impl Watch {
    pub(super) fn new(
        requester: Requester,
        range: OwnedRange,
        after: Option<Token>,
        owned: Option<Slots>,
    ) -> Self {
        Self {
            requester,
            range,
            after,
            owned,
            told: (0, Time::ZERO),
            is_warned: false,
            present: 0,
            cursor: (Stage::Waiting, 0),
            alarm: Time::MAX,
        }
    }

    pub(super) fn id(&self) -> WatchId {
        (self.requester.client, self.requester.request)
    }

    pub(super) fn cursor(&self) -> Cursor {
        self.cursor
    }

    /// Whether the watch began in the past, and its client does not know yet that it has caught up.
    pub(super) fn is_in_past(&self) -> bool {
        self.told.0 < self.present
    }

    /// The memory that the range and the copy of its prefix take.
    pub(super) fn bytes(&self) -> usize {
        range::bytes(&self.range) + self.prefix().len() + range::slots_bytes(self.owned.as_ref())
    }

    /// Refuses a watch whose client would mistake the changes of one shard for those of all shards.
    pub(super) fn check_complete(&self, store: &Store) -> Result<(), Refusal> {
        if self.owned.is_some() || store.has_all_of(&self.range.borrowed()) {
            Ok(())
        } else {
            Err(shard::moved())
        }
    }

    fn prefix(&self) -> &[u8] {
        user::common_prefix(&self.range.borrowed())
    }

    fn cursor_key(&self) -> (Stage, ClientId, Index, u64) {
        (self.cursor.0, self.requester.client, self.cursor.1, self.requester.request)
    }
}

impl Table {
    pub(super) fn len(&self) -> usize {
        self.watches.len()
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn count_of(&self, client: ClientId) -> usize {
        self.counts.get(&client).copied().unwrap_or(0)
    }

    pub(super) fn contains(&self, id: WatchId) -> bool {
        self.watches.contains_key(&id)
    }

    pub(super) fn ids(&self, ids: impl RangeBounds<WatchId>) -> Vec<WatchId> {
        self.watches.range(ids).map(|(id, _)| *id).inspect(|_| count_work()).collect()
    }

    pub(super) fn get(&mut self, id: WatchId) -> &mut Watch {
        count_work();
        self.watches.get_mut(&id).expect("a watch that ends is taken out of every map")
    }

    pub(super) fn insert(&mut self, watch: Watch) {
        let id = watch.id();
        *self.counts.entry(id.0).or_default() += 1;
        self.bytes += watch.bytes();
        self.watches.insert(id, watch);
        self.update_maps(id, Update::Insert);
    }

    pub(super) fn remove(&mut self, id: WatchId) -> Option<Watch> {
        self.update_maps(id, Update::Remove);
        let watch = self.watches.remove(&id)?;
        match self.count_of(id.0) {
            1 => self.counts.remove(&id.0),
            count => self.counts.insert(id.0, count - 1),
        };
        self.bytes -= watch.bytes();
        self.alarms.remove(&(watch.alarm, id));
        Some(watch)
    }

    /// Removes a watch, and sends its last answer.
    pub(super) fn end(&mut self, id: WatchId, refusal: Refusal, effects: &mut impl Effects) {
        if let Some(watch) = self.remove(id) {
            watch.requester.refuse(refusal, effects);
        }
    }

    pub(super) fn put(&mut self, id: WatchId, cursor: Cursor) {
        self.update_maps(id, Update::Remove);
        self.get(id).cursor = cursor;
        self.update_maps(id, Update::Insert);
    }

    /// Updates the maps in which the place of a watch depends on its cursor.
    fn update_maps(&mut self, id: WatchId, update: Update) {
        let Some(watch) = self.watches.get(&id) else { return };
        let (stage, client) = (watch.cursor.0, id.0);
        let earliest = |table: &Self| match stage {
            Stage::Parked => table.first_parked_of(client).map(|(index, _)| (index, client)),
            _ => None,
        };
        if let Some(before) = earliest(self) {
            self.earliest_parked.remove(&before);
        }
        let prefixes = match stage {
            Stage::Waiting | Stage::Parked => None,
            Stage::CatchingUp => Some(&mut self.catching_up),
            Stage::Live => Some(&mut self.live),
        };
        match update {
            Update::Insert => {
                self.cursors.insert(watch.cursor_key());
                prefixes.into_iter().for_each(|prefixes| prefixes.insert(watch.prefix(), id));
            }
            Update::Remove => {
                self.cursors.remove(&watch.cursor_key());
                prefixes.into_iter().for_each(|prefixes| prefixes.remove(watch.prefix(), id));
            }
        }
        self.earliest_parked.extend(earliest(self));
    }

    pub(super) fn set_alarm(&mut self, id: WatchId, at: Time) {
        let before = std::mem::replace(&mut self.get(id).alarm, at);
        self.alarms.remove(&(before, id));
        self.alarms.insert((at, id));
    }

    /// The watch whose alarm has been due for the longest time. It stays due until its alarm is set again.
    pub(super) fn next_alarm(&self, now: Time) -> Option<WatchId> {
        self.alarms.first().filter(|(at, _)| *at <= now).map(|(_, id)| *id)
    }

    /// The watches of the reader of `stage` whose ranges may include one of the keys.
    pub(super) fn concerned<'a>(&self, stage: Stage, keys: impl Iterator<Item = &'a [u8]>) -> Vec<WatchId> {
        if stage == Stage::Live { self.live.find(keys) } else { self.catching_up.find(keys) }
    }

    /// The earliest parked watch of each client, with its position, in the order of positions and then of clients.
    pub(super) fn first_parked(&self, from: (Index, ClientId)) -> impl Iterator<Item = (Index, WatchId)> {
        self.earliest_parked.range(from..).filter_map(|(_, client)| self.first_parked_of(*client))
    }

    fn first_parked_of(&self, client: ClientId) -> Option<(Index, WatchId)> {
        let parked = (Stage::Parked, client, 0, 0)..=(Stage::Parked, client, Index::MAX, u64::MAX);
        self.cursors.range(parked).next().map(|(_, _, index, request)| (*index, (client, *request)))
    }

    /// The clients that have watches in a stage.
    pub(super) fn clients(&self, stage: Stage) -> impl Iterator<Item = ClientId> {
        let first_from = move |client| {
            let (found, client, ..) = self.cursors.range((stage, client, 0, 0)..).next()?;
            (*found == stage).then_some(*client)
        };
        std::iter::successors(first_from(0), move |client| first_from(client.checked_add(1)?))
    }

    /// The watches that are in a stage, with their entries, if these are at most `through`.
    pub(super) fn all_in_stage(&self, stage: Stage, through: Index) -> Vec<(Index, WatchId)> {
        let of = |client| self.cursors.range((stage, client, 0, 0)..=(stage, client, through, u64::MAX));
        let found = self.clients(stage).inspect(|_| count_work()).flat_map(of).inspect(|_| count_work());
        found.map(|(_, client, index, request)| (*index, (*client, *request))).collect()
    }
}

#[cfg(test)]
thread_local! {
    /// The number of watches, prefixes and changes that this thread has looked at.
    pub(crate) static WORK: std::cell::Cell<usize> = const { std::cell::Cell::new(0) };
}

/// Lets tests measure work without a clock.
pub(super) fn count_work() {
    #[cfg(test)]
    WORK.set(WORK.get() + 1);
}
