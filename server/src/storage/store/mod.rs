//! The store in memory: every key with its value, revision and expiry, in order.
//!
//! Entries take effect in `Store::apply_decoded`, in a running node as well as in recovery and in a restore.
//! Applying is deterministic: the same entries give the same store and the same results on every replica. The
//! module `mutation` says what each kind of write does.
//!
//! The module `map` holds each key once, in a compact record, and finds it by its hash, its order or its expiry.
//!
//! A checkpoint is written while more entries are applied (`Store::begin_snapshot`). A cursor walks through
//! the keys in order, block by block. Before a write changes a key that the cursor has not reached, the store
//! saves the key's old state. So the snapshot is the state at one index, costs nothing to begin, and needs
//! memory only for keys that change meanwhile.
//!
//! The store also keeps the latest changes for clients that watch keys (`History`).
//!
//! # Invariants
//!
//! - No entry is applied twice.
//! - A key's revision is the index of the entry that last wrote it. A [`Shard`] adds its offset.
//! - A batch changes everything or nothing. Its conditions refer to the state before the batch, without the keys
//!   that are due.
//! - An entry that executes a write of a session also records the result in that session. A checkpoint
//!   contains both or neither (R24).

mod allocation;
mod expiries;
mod history;
mod map;
mod memory;
pub(crate) mod mutation;
mod outline;
mod region;
mod restoring;
mod sessions;
mod shard;
mod snapshot;
pub(crate) mod stored;

use std::mem;

use quorate_protocol::entry::{EndedSession, Entry, Payload};
use quorate_protocol::extension::{self, Item, Keys, Record, Timestamp, Write, WriteResult};
use quorate_protocol::region::{Outcome, Step as RegionStep};
use quorate_protocol::request::{self, Range, RangeEnd, SessionSequence};
use quorate_protocol::response::SessionError;
use quorate_protocol::shard::Step;
use quorate_protocol::{Index, Member, MessageError, SessionId, parse, user};
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

use crate::support::mutant::{Mutant, is_on};
use map::{Map, MapChange};
use sessions::Sessions;
use shard::SlotCopy;
use snapshot::{Saved, Snapshot};

pub use history::Cursor;
pub(crate) use history::History;
pub(crate) use map::AHEAD;
pub use map::ExpiryKey;
pub(crate) use memory::Growth;
pub use region::Region;
pub use sessions::{Done, Session};
pub use shard::Shard;
pub use snapshot::EndedSnapshot;

/// Keys of up to this many bytes need no allocation of their own.
const KEY_BYTES_INLINE: usize = 16;

/// The [work](Store::take_extra_work) of copying or freeing a KiB of a value, and that of going through a key.
const KIB_WORK: u64 = 32;
const KEY_WORK: u64 = 16;

/// The lowest key above all reserved ones.
const AFTER_RESERVED: &[u8] = b"\0quorate\x01";

type Key = SmallVec<u8, KEY_BYTES_INLINE>;

/// The hash of each key in a write. Most writes have only one key.
type Hashes = SmallVec<u64, 2>;

/// The effect of an entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Applied {
    /// The entry has no result.
    Nothing,
    /// The entry admitted this voting member.
    Admitted(Member),
    /// The result of a write, or of an entry that opens or ends sessions. For an entry that ends sessions,
    /// the result says how many have ended.
    Written(WriteResult),
    /// No effect: the session has executed the same write before.
    Repeated(Done),
    /// No effect: the session does not allow the write.
    Refused(SessionError),
    /// The entry was a step of a shard.
    Stepped {
        /// Whether the shard lacks slots for the first time.
        divides: bool,
    },
    /// The entry was a step of a region.
    Region(Outcome),
}

/// An entry that was decoded completely.
#[derive(Clone, Debug)]
pub struct Decoded<'a> {
    index: Index,
    is_extension: bool,
    effect: Effect<'a>,
}

impl Decoded<'_> {
    /// Replaces the leader's time. Only a mutant, a bug that tests switch on, calls this.
    pub(crate) fn set_time(&mut self, time: Timestamp) {
        if let Effect::Write { now, .. } | Effect::Expire(now, _) | Effect::Region(now, _) = &mut self.effect
        {
            *now = time;
        }
    }
}

#[derive(Clone, Debug)]
enum Effect<'a> {
    Nothing,
    Write {
        /// The write's session and sequence number, and the CRC-32C of the write's bytes. By that checksum
        /// the session recognises a repeated write.
        session: Option<(SessionSequence, u32)>,
        /// The leader's time; 0 if the entry has none, so that no key is due.
        now: Timestamp,
        write: Write<'a>,
        hashes: Hashes,
    },
    Expire(Timestamp, Keys<'a>),
    Admit(Member),
    OpenSession,
    EndSessions(Vec<EndedSession>),
    Step(Box<Step>),
    Region(Timestamp, Box<RegionStep>),
}

/// Every key with its value and revision, and every session.
#[derive(Debug, Default)]
pub struct Store {
    map: Map,
    sessions: Sessions,
    /// The number of keys that have expired since the store was created or loaded.
    expired: u64,
    /// The number of keys that steps of shards and regions have gone through, without naming them in their entries.
    walked: u64,
    /// The last applied entry.
    applied: Index,
    /// The last entry that wrote a reserved key, in which Quorate stores its own data, such as users and
    /// their permissions. 0 if there was no such entry since the store was created or loaded.
    reserved: Index,
    is_extended: bool,
    snapshot: Option<Box<Snapshot>>,
    history: History,
    shard: Option<Box<Shard>>,
    /// What is added to the index of the next entry to make its revision.
    offset: Index,
    copy: Option<Box<SlotCopy>>,
    region: Option<Box<Region>>,
}

impl Store {
    /// Applies an entry. An error means that the entry is damaged; the store has not changed then.
    ///
    /// # Panics
    ///
    /// Panics if the entry was applied before, because a compare-and-set could then give another result.
    pub fn apply_entry(&mut self, entry: &Entry<'_>) -> Result<Applied, MessageError> {
        Ok(self.apply_decoded(&self.decode(entry)?))
    }

    /// Decodes an entry to apply it. An error means that the entry is damaged.
    pub fn decode<'a>(&self, entry: &Entry<'a>) -> Result<Decoded<'a>, MessageError> {
        // Writes are handled separately, because a session needs their encoded bytes.
        let effect = match (entry.any_write(), entry.is_extension()) {
            (Some((now, session, bytes)), _) => {
                let session = session.map(|at| (at, crc32c::crc32c(bytes)));
                let write = parse(bytes)?;
                let hashes = self.key_hashes(&write);
                Effect::Write { session, now, write, hashes }
            }
            (None, true) => match entry.extension().transpose()? {
                Some(extension::Payload::Expire { now, keys }) => Effect::Expire(now, keys),
                Some(extension::Payload::Shard(step)) => Effect::Step(step),
                Some(extension::Payload::Region { now, step }) => Effect::Region(now, step),
                _ => return Err(MessageError::Unknown),
            },
            (None, false) => match entry.payload()? {
                Payload::Noop | Payload::Configure(_) | Payload::Settle => Effect::Nothing,
                Payload::Admit(member) => Effect::Admit(member),
                Payload::Write { .. } => unreachable!("writes are handled above"),
                Payload::OpenSession => Effect::OpenSession,
                Payload::EndSessions(ended) => Effect::EndSessions(ended),
            },
        };
        Ok(Decoded { index: entry.index, is_extension: entry.is_extension(), effect })
    }

    #[inline]
    fn key_hashes(&self, write: &Write<'_>) -> Hashes {
        match mutation::plain_set(write) {
            Some((key, _)) => Hashes::from([self.map.hash(key)]),
            None => write.steps().map(|step| self.map.hash(step.key)).collect(),
        }
    }

    /// Prefetches into the processor's caches the memory that these entries will change. Fetching it for a
    /// batch of up to [`AHEAD`] entries takes little longer than for one entry. Without prefetching, the
    /// processor would wait for memory at every entry.
    pub(crate) fn look_ahead<'a>(&self, entries: impl Iterator<Item = &'a Decoded<'a>> + Clone) {
        let (mut changes, mut history_bytes) = (SmallVec::<_, AHEAD>::new(), 0);
        for entry in entries {
            let Effect::Write { write, hashes, .. } = &entry.effect else { continue };
            history_bytes += self.history_bytes(write);
            let change = mutation::change(write);
            hashes.iter().take(AHEAD - changes.len()).for_each(|hash| changes.push((*hash, change)));
        }
        self.history.look_ahead(history_bytes);
        self.map.look_ahead(changes.iter().copied());
    }

    /// Prefetches the records of up to [`AHEAD`] keys that are about to be read.
    pub(crate) fn look_ahead_of_reads<'a>(&self, keys: impl Iterator<Item = &'a [u8]>) {
        let hashes: SmallVec<_, AHEAD> = keys.take(AHEAD).map(|key| self.map.hash(key)).collect();
        self.map.look_ahead(hashes.iter().map(|hash| (*hash, MapChange::Other)));
    }

    /// Prefetches for the key `at` of an entry with many keys, and for those after it. [`Self::look_ahead`] reaches
    /// only the first ones.
    #[inline]
    fn look_ahead_within(&self, hashes: &[u64], at: usize, change: MapChange) {
        if hashes.len() > 1 && at.is_multiple_of(AHEAD) {
            self.map.look_ahead(hashes[at..].iter().map(|hash| (*hash, change)));
        }
    }

    /// Applies a decoded entry.
    ///
    /// # Panics
    ///
    /// Panics if the entry was applied before, because a compare-and-set could then give another result.
    pub(crate) fn apply_decoded(&mut self, entry: &Decoded<'_>) -> Applied {
        let index = entry.index;
        self.is_extended |= entry.is_extension;
        match &entry.effect {
            Effect::Write { session: None, now, write, hashes } => {
                self.advance_applied(index);
                Applied::Written(self.execute(index, *now, write, hashes))
            }
            Effect::Write { session: Some((at, checksum)), now, write, hashes } => {
                self.advance_applied(index);
                match self.sessions.begin(index, at, *checksum) {
                    Some(Ok(done)) => Applied::Repeated(done),
                    Some(Err(error)) => Applied::Refused(error),
                    None => {
                        let result = self.execute(index, *now, write, hashes);
                        let done = Done { sequence: at.sequence, index, checksum: *checksum, result };
                        let forgets = is_on(Mutant::IncrementNotRemembered)
                            && matches!(result, WriteResult::Counted(_))
                            || is_on(Mutant::MovedNotRemembered) && result == WriteResult::Moved;
                        self.sessions.update_results(at.session, (!forgets).then_some(done));
                        Applied::Written(result)
                    }
                }
            }
            Effect::Expire(now, Keys(keys)) => {
                self.advance_applied(index);
                let hashes: Hashes = keys.iter().map(|key| self.map.hash(key)).collect();
                self.remove_due(index, *now, keys.iter().copied(), &hashes, 0);
                Applied::Nothing
            }
            Effect::Step(step) => {
                self.advance_applied(index);
                let is_divided = |store: &Self| store.shard().is_some_and(Shard::is_divided);
                let was_divided = is_divided(self);
                self.apply_step(step);
                Applied::Stepped { divides: is_divided(self) && !was_divided }
            }
            Effect::Region(now, step) => {
                self.advance_applied(index);
                Applied::Region(self.apply_region_step(step, *now))
            }
            Effect::Nothing => Applied::Nothing,
            Effect::Admit(member) => Applied::Admitted(*member),
            Effect::OpenSession => {
                self.advance_applied(index);
                self.sessions.open(index);
                Applied::Written(WriteResult::Applied { existed: 0 })
            }
            Effect::EndSessions(ended) => {
                self.advance_applied(index);
                let ended = ended.iter().map(|ended| u32::from(self.sessions.end(*ended)));
                Applied::Written(WriteResult::Applied { existed: ended.sum() })
            }
        }
    }

    /// The value on which a condition of an applied entry has failed, if the client is to be told it.
    #[inline]
    pub(crate) fn found_by(&self, entry: &Decoded<'_>, applied: Applied) -> Option<&[u8]> {
        match (applied, &entry.effect) {
            (Applied::Written(result @ WriteResult::ConditionFailed { .. }), Effect::Write { write, .. }) => {
                self.found(write, result)
            }
            _ => None,
        }
    }

    /// Whether an entry with the leader's time was ever applied. Releases before 0.1.2 can then read neither the
    /// log nor the checkpoints.
    pub fn is_extended(&self) -> bool {
        self.is_extended
    }

    /// Applies the write of entry `index`, which has no time.
    ///
    /// # Panics
    ///
    /// Panics if the entry was applied before, because a compare-and-set could then give another result.
    pub fn apply(&mut self, index: Index, write: &request::Write<'_>) -> WriteResult {
        self.advance_applied(index);
        let write = write.clone().into();
        self.execute(index, 0, &write, &self.key_hashes(&write))
    }

    fn advance_applied(&mut self, index: Index) {
        assert!(index > self.applied, "entry {index} is applied after entry {}", self.applied);
        self.applied = index;
    }

    /// Keeps a history of later changes, for clients that watch keys, in up to `bytes_max` bytes; 0 disables
    /// it. [`memory_bytes`](Self::memory_bytes) does not include the history, which has its own limit.
    pub(crate) fn keep_history(&mut self, bytes_max: usize) {
        self.history = History::new(self.applied, bytes_max);
    }

    /// The latest changes, for clients that watch keys.
    pub(crate) fn history(&self) -> &History {
        &self.history
    }

    /// The final answer to a write in a session, if it is known already: its result, or the reason why it
    /// will not be executed. `None` if the answer depends on entries that are not applied yet.
    pub fn known(&self, at: &SessionSequence, write: &Write<'_>) -> Option<Result<Done, SessionError>> {
        // The session keeps a checksum of the bytes that the write has in its log entry. Encoding the write
        // again gives the same bytes, and so the same checksum.
        let checksum = || crc32c::crc32c(&postcard::to_vec(write).expect("writes serialise"));
        self.sessions.known(at, self.applied, checksum)
    }

    /// The open sessions that no entry after `since` has used: at most `count_max`, those with the lowest
    /// ids. An entry with the returned list ends these sessions.
    pub(crate) fn unused_sessions(&self, since: Index, count_max: usize) -> Vec<EndedSession> {
        self.sessions.unused(since, count_max)
    }

    /// Whether a session is open.
    pub(crate) fn has_session(&self, id: SessionId) -> bool {
        self.sessions.has(id)
    }

    /// The number of open sessions.
    pub fn sessions(&self) -> u64 {
        self.sessions.count()
    }

    /// The number of write results that are kept for sessions.
    pub fn session_results(&self) -> u64 {
        self.sessions.results()
    }

    /// Ends all sessions, because the store becomes part of another cluster.
    pub(crate) fn end_sessions(&mut self) {
        self.sessions.clear();
    }

    /// Removes all [users](user), because the store becomes part of another cluster, whose operators choose
    /// new ones.
    pub(crate) fn remove_users(&mut self) {
        let keys: Vec<Key> = self.scan(&user::USERS_RANGE).map(|item| Key::from(item.key)).collect();
        for key in keys.into_iter().chain([Key::from(quorate_protocol::shard::USERS_VERSION_KEY)]) {
            let hash = self.map.hash(&key);
            self.remove(hash, &key);
        }
    }

    #[cfg(test)]
    pub(crate) fn all_sessions(&self) -> std::collections::BTreeMap<SessionId, &Session> {
        self.sessions.all()
    }

    /// What the store holds for a key, even if it is due.
    pub fn get(&self, key: &[u8]) -> Option<Record<'_>> {
        self.map.get(self.map.hash(key), key)
    }

    /// The keys of a range in order, with their values.
    pub fn scan<'a>(&'a self, range: &Range<'a>) -> impl Iterator<Item = Item<'a>> + use<'a> {
        let RangeEnd::Prefix(prefix) = range.end else { return self.scan_from(range.start, range.end) };
        // The keys with one prefix are adjacent, and none of them sorts before the prefix itself.
        self.scan_from(range.start.max(prefix), range.end)
    }

    /// Like [`scan`](Self::scan), from the last key to the first.
    pub(crate) fn scan_reverse<'a>(&'a self, range: &Range<'a>) -> impl Iterator<Item = Item<'a>> + use<'a> {
        let (start, end) = match range.end {
            RangeEnd::Open => (range.start, None),
            RangeEnd::Before(end) => (range.start, Some(Key::from(end))),
            RangeEnd::Prefix(prefix) => (range.start.max(prefix), after_prefix(prefix)),
        };
        self.map.descending(end.as_deref()).take_while(move |item| item.key >= start)
    }

    /// The keys of a range without those that are [hidden](user::is_hidden). It seeks past these, as a region has
    /// two for each shared key.
    pub(crate) fn scan_shown<'a>(
        &'a self,
        range: &Range<'a>,
        reverse: bool,
    ) -> impl Iterator<Item = Item<'a>> + use<'a> {
        let scan = move |range: &Range<'a>| {
            let (up, down) =
                ((!reverse).then(|| self.scan(range)), reverse.then(|| self.scan_reverse(range)));
            up.into_iter().flatten().chain(down.into_iter().flatten())
        };
        let (range, mut items) = (*range, scan(range));
        std::iter::from_fn(move || match items.next()? {
            item if user::is_hidden(&range, item.key) => {
                let start = range.start.max(user::common_prefix(&range));
                items = scan(&match reverse {
                    true => Range { start, end: RangeEnd::Before(user::RESERVED) },
                    false => Range { start: AFTER_RESERVED, ..range },
                });
                items.next()
            }
            item => Some(item),
        })
    }

    /// The last entry with a write to a [reserved](user::RESERVED) key; 0 if there was none since the store
    /// was created or loaded. These keys hold the users and their permissions, so the entry may have changed them.
    pub(crate) fn reserved_written_at(&self) -> Index {
        self.reserved
    }

    /// The number of keys.
    pub fn keys(&self) -> u64 {
        self.map.len() as u64
    }

    /// The size of all keys and values in bytes.
    pub fn bytes(&self) -> u64 {
        self.map.bytes()
    }

    /// The work that entries have caused beyond their size since the last call, as the bytes of small writes that take
    /// as long. It is the same on every replica.
    #[inline]
    pub(crate) fn take_extra_work(&mut self) -> usize {
        (mem::take(&mut self.map.touched_kib) * KIB_WORK + mem::take(&mut self.walked) * KEY_WORK) as usize
    }

    /// Takes all keys out, because this store is about to be replaced and its successor needs their memory.
    pub(crate) fn take_keys(&mut self) -> Self {
        Self { map: mem::take(&mut self.map), ..Self::default() }
    }

    fn scan_from<'a>(&'a self, start: &[u8], end: RangeEnd<'a>) -> impl Iterator<Item = Item<'a>> + use<'a> {
        self.map.ascending(start).take_while(move |item| end.includes(item.key))
    }

    /// Reads a reserved key that [`save`](Self::save) has written.
    fn load<'a, T: Deserialize<'a>>(&'a self, key: &[u8]) -> Option<T> {
        Some(
            parse(self.get(key)?.value).expect("only `save` writes this key, and checkpoints have checksums"),
        )
    }

    fn save(&mut self, key: &[u8], part: &impl Serialize) {
        let value = postcard::to_vec(part).expect("the store's own data serialises");
        self.put(self.map.hash(key), key, Record::plain(self.applied + self.offset, &value));
    }

    /// Sets a key. Returns whether it existed before.
    #[inline(always)]
    fn put(&mut self, hash: u64, key: &[u8], record: Record<'_>) -> bool {
        if let Some(snapshot) = &mut self.snapshot {
            snapshot.set_aside(key, self.map.get(hash, key).map_or(Saved::Absent, Saved::Whole));
        }
        self.note_for_copy(key);
        self.map.put(hash, &Item { key, record })
    }

    fn remove(&mut self, hash: u64, key: &[u8]) -> bool {
        if let Some(snapshot) = &mut self.snapshot
            && let Some(old) = self.map.get(hash, key)
        {
            snapshot.set_aside(key, Saved::Whole(old));
        }
        self.note_for_copy(key);
        self.map.remove(hash, key)
    }
}

/// The lowest key above all that begin with `prefix`; none if there is no such key.
fn after_prefix(prefix: &[u8]) -> Option<Key> {
    let last = prefix.iter().rposition(|byte| *byte < u8::MAX)?;
    let mut key = Key::from(&prefix[..=last]);
    key[last] += 1;
    Some(key)
}

#[cfg(test)]
mod tests {
    use quorate_protocol::request::{Expected, Mutation, Write};

    use super::*;

    fn set<'a>(key: &'a str, value: &'a str) -> Mutation<'a> {
        Mutation::Set { key: key.as_bytes(), value: value.as_bytes() }
    }

    fn cas<'a>(key: &'a str, expected: Expected) -> Mutation<'a> {
        Mutation::CompareAndSet { key: key.as_bytes(), expected, value: b"new" }
    }

    fn value(store: &Store, key: &str) -> Option<(Index, String)> {
        store.get(key.as_bytes()).map(|v| (v.revision, String::from_utf8_lossy(v.value).into_owned()))
    }

    #[test]
    fn a_set_replaces_the_value_and_takes_the_entrys_index_as_revision() {
        let mut store = Store::default();
        assert_eq!(store.apply(5, &Write::One(set("a", "1"))), WriteResult::Applied { existed: 0 });
        assert_eq!(store.apply(6, &Write::One(set("a", "22"))), WriteResult::Applied { existed: 1 });
        assert_eq!(value(&store, "a"), Some((6, "22".into())));
        assert_eq!((store.keys(), store.bytes()), (1, 3));
    }

    #[test]
    fn a_deleted_key_is_absent_and_its_bytes_are_freed() {
        let mut store = Store::default();
        store.apply(1, &Write::One(set("a", "1")));
        let delete = Write::One(Mutation::Delete { key: b"a" });
        assert_eq!(store.apply(2, &delete), WriteResult::Applied { existed: 1 });
        assert_eq!(store.apply(3, &delete), WriteResult::Applied { existed: 0 });
        assert_eq!((value(&store, "a"), store.keys(), store.bytes()), (None, 0, 0));
    }

    #[test]
    fn a_compare_and_set_tells_the_revision_that_stood_in_its_way() {
        let mut store = Store::default();
        store.apply(1, &Write::One(set("a", "1")));
        let failed = |revision| WriteResult::ConditionFailed { step: 0, revision };
        assert_eq!(store.apply(2, &Write::One(cas("a", Expected::Absent))), failed(Some(1)));
        assert_eq!(store.apply(3, &Write::One(cas("a", Expected::Revision(2)))), failed(Some(1)));
        assert_eq!(store.apply(4, &Write::One(cas("b", Expected::Revision(1)))), failed(None));
        let done = WriteResult::Applied { existed: 1 };
        assert_eq!(store.apply(5, &Write::One(cas("a", Expected::Revision(1)))), done);
        assert_eq!(value(&store, "a"), Some((5, "new".into())));
    }

    #[test]
    fn a_batch_with_a_failed_condition_changes_nothing() {
        let mut store = Store::default();
        store.apply(1, &Write::One(set("a", "1")));
        let batch = Write::Batch(vec![set("a", "2"), set("b", "2"), cas("c", Expected::Revision(9))]);
        let failed = WriteResult::ConditionFailed { step: 2, revision: None };
        assert_eq!(store.apply(2, &batch), failed);
        assert_eq!((value(&store, "a"), value(&store, "b")), (Some((1, "1".into())), None));
    }

    #[test]
    fn a_scan_gives_exactly_the_keys_of_its_range_in_order() {
        let mut store = Store::default();
        for (index, key) in (1..).zip(["b", "a", "ab", "ac", "c", "ad"]) {
            store.apply(index, &Write::One(set(key, "")));
        }
        let scan = |start: &str, end| {
            let range = Range { start: start.as_bytes(), end };
            let keys = store.scan(&range).map(|item| String::from_utf8_lossy(item.key).into_owned());
            keys.collect::<Vec<_>>().join(" ")
        };
        assert_eq!(scan("", RangeEnd::Open), "a ab ac ad b c");
        assert_eq!(scan("ab", RangeEnd::Before(b"b")), "ab ac ad");
        assert_eq!(scan("", RangeEnd::Prefix(b"a")), "a ab ac ad");
        assert_eq!(scan("", RangeEnd::Prefix(b"ab")), "ab");
        assert_eq!(scan("ac", RangeEnd::Prefix(b"a")), "ac ad");
        assert_eq!(scan("d", RangeEnd::Open), "");
    }
}
