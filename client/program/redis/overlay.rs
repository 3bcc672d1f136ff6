//! [`Overlay`]: the keys as the commands of one group see and change them, and the write that commits this.
//!
//! A key that the [`Snapshot`] lacks seems absent, and is noted as missed. The run is then thrown away, and repeated
//! after a read with that key. So no command has to wait, or to know in advance what it will look at.

use indexmap::IndexMap;
use quorate_client::internal::{Action, Step};
use quorate_client::{Condition, Index, ValueKind};
use quorate_protocol::extension::{Expiry, Timestamp};
use quorate_protocol::limits::VALUE_BYTES_MAX;

use super::errors::{HASH_TOO_LARGE, WRONG_TYPE};
use super::hash;
use super::resp::{Bytes, Reply};

/// Up to this size, the fields of a hash stay in order when one is removed. Redis keeps the order of small ones, too.
const ORDERED_FIELDS_MAX: usize = 512;

/// After this many searches in a hash, it is cheaper to decode it.
const SEARCHES_MAX: u8 = 16;

/// How much of a key a read has to fetch.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(super) enum Need {
    /// Its revision, kind and expiry, or that it is absent.
    #[default]
    Metadata,
    Value,
}

/// The keys to read.
pub(super) type Wanted = IndexMap<Bytes, Need>;

/// What a run needed but the snapshot lacked. After the first miss the run used wrong data, so later ones are guesses.
pub(super) enum Missed {
    Time,
    Keys { first: (Bytes, Need), guesses: Vec<(Bytes, Need)> },
}

/// What one read has found.
#[derive(Default)]
pub(super) struct Snapshot {
    /// The leader's time; none if nothing was read.
    pub(super) now: Option<Timestamp>,
    /// The time of an earlier read, if `TIME` shall show that.
    pub(super) time_shown: Option<Timestamp>,
    pub(super) keys: IndexMap<Bytes, Option<Stored>>,
}

pub(super) struct Stored {
    pub(super) revision: Index,
    pub(super) kind: ValueKind,
    /// The value; none if the read did not ask for it.
    pub(super) value: Option<Bytes>,
    pub(super) expiry: Expiry,
}

pub(super) struct Item {
    pub(super) value: Value,
    pub(super) expiry: Expiry,
}

pub(super) type Fields = IndexMap<Bytes, Bytes>;

pub(super) enum Value {
    String(Bytes),
    /// Never without fields. `bytes` is its size in the store.
    Hash {
        fields: Fields,
        bytes: usize,
    },
    /// A hash that is not decoded yet, or what a native client has written with a kind of its own.
    Encoded(ValueKind, Bytes),
}

impl Value {
    fn new(kind: ValueKind, stored: Bytes) -> Self {
        if kind == ValueKind::STRING { Self::String(stored) } else { Self::Encoded(kind, stored) }
    }

    fn decode(&mut self) {
        if let Self::Encoded(ValueKind::HASH, stored) = self
            && let Some(fields) = hash::decode(stored)
        {
            let fields =
                fields.into_iter().map(|(name, value)| (stored.slice_ref(name), stored.slice_ref(value)));
            *self = Self::Hash { fields: fields.collect(), bytes: stored.len() };
        }
    }

    pub(super) fn kind(&self) -> ValueKind {
        match self {
            Self::String(_) => ValueKind::STRING,
            Self::Hash { .. } => ValueKind::HASH,
            Self::Encoded(kind, _) => *kind,
        }
    }
}

/// What `TYPE` calls a kind.
pub(super) fn type_name(kind: ValueKind) -> &'static str {
    match kind {
        ValueKind::STRING => "string",
        ValueKind::HASH => "hash",
        _ => "unknown",
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
enum KeyChange {
    #[default]
    None,
    /// An absent key was deleted. That is written all the same, as another region may have the key.
    Tombstone,
    Expiry,
    Value,
}

/// A key that a command has looked at or changed. Each becomes a step of the write.
#[derive(Default)]
struct Entry {
    /// What must still hold at the commit; none if the key was overwritten before any command looked at it.
    condition: Option<Condition<'static>>,
    item: Option<Item>,
    change: KeyChange,
    searches: u8,
    /// What the entry adds to [`Overlay::bytes_written`].
    bytes: usize,
}

pub(super) struct Overlay<'a> {
    snapshot: &'a Snapshot,
    entries: IndexMap<Bytes, Entry>,
    /// What the run needed but the snapshot lacked. If this is set, the run must be repeated.
    pub(super) missed: Option<Missed>,
    /// The size of the keys and values that have changed.
    pub(super) bytes_written: usize,
}

impl<'a> Overlay<'a> {
    pub(super) fn new(snapshot: &'a Snapshot) -> Self {
        Self { snapshot, entries: IndexMap::new(), missed: None, bytes_written: 0 }
    }

    /// The leader's time, which stands still during a run. The clock of the proxy never decides anything.
    pub(super) fn now(&mut self) -> Timestamp {
        self.snapshot.now.unwrap_or_else(|| {
            self.missed.get_or_insert(Missed::Time);
            0
        })
    }

    pub(super) fn time_shown(&mut self) -> Timestamp {
        self.snapshot.time_shown.unwrap_or_else(|| self.now())
    }

    fn note_missed_key(&mut self, key: &Bytes, need: Need) {
        match &mut self.missed {
            None => self.missed = Some(Missed::Keys { first: (key.clone(), need), guesses: Vec::new() }),
            Some(Missed::Keys { guesses, .. }) => guesses.push((key.clone(), need)),
            Some(Missed::Time) => {}
        }
    }

    /// Notes that a command will use a value that the read may have left out.
    pub(super) fn need_value(&mut self, key: &Bytes) {
        let is_read = self
            .snapshot
            .keys
            .get(key)
            .is_some_and(|stored| stored.iter().all(|found| found.value.is_some()));
        if !is_read && self.entries.get(key).is_none_or(|entry| entry.change != KeyChange::Value) {
            self.note_missed_key(key, Need::Value);
        }
    }

    fn load_entry(&mut self, key: &Bytes) -> &mut Entry {
        let at = self.entries.get_index_of(key).unwrap_or_else(|| {
            let stored = self.snapshot.keys.get(key).unwrap_or_else(|| {
                self.note_missed_key(key, Need::Metadata);
                &None
            });
            let item = stored.as_ref().map(|stored| Item {
                value: Value::new(stored.kind, stored.value.clone().unwrap_or_default()),
                expiry: stored.expiry,
            });
            let condition = Some(condition(stored.as_ref().map(|stored| stored.revision)));
            self.entries.insert_full(key.clone(), Entry { condition, item, ..Entry::default() }).0
        });
        // A read finds no key that is due, but a command may have written one.
        if let Entry {
            item: Some(Item { expiry: Expiry::At(deadline), .. }), change: KeyChange::Value, ..
        } = self.entries[at]
            && deadline < self.now()
        {
            self.entries[at].item = None;
        }
        &mut self.entries[at]
    }

    /// Changes a key that was looked at, or is being overwritten.
    fn change<T>(&mut self, key: &Bytes, change: KeyChange, act: impl FnOnce(&mut Option<Item>) -> T) -> T {
        let entry = self.entries.entry(key.clone()).or_default();
        let result = act(&mut entry.item);
        entry.change = entry.change.max(change);
        self.bytes_written -= entry.bytes;
        entry.bytes = key.len()
            + match entry.item.as_ref().filter(|_| entry.change == KeyChange::Value).map(|item| &item.value) {
                Some(Value::String(value) | Value::Encoded(_, value)) => value.len(),
                Some(Value::Hash { bytes, .. }) => *bytes,
                None => 0,
            };
        self.bytes_written += entry.bytes;
        result
    }

    pub(super) fn get(&mut self, key: &Bytes) -> Option<&Item> {
        self.load_entry(key).item.as_ref()
    }

    /// Whether a key is still as `WATCH` has found it.
    pub(super) fn is_unchanged(&mut self, key: &Bytes, revision: Option<Index>) -> bool {
        let entry = self.load_entry(key);
        entry.change <= KeyChange::Tombstone && entry.condition == Some(condition(revision))
    }

    pub(super) fn put(&mut self, key: &Bytes, mut new: Item) {
        if new.expiry == Expiry::Keep {
            new.expiry = self.get(key).map_or(Expiry::Never, |old| old.expiry);
        }
        self.change(key, KeyChange::Value, |item| *item = Some(new));
    }

    pub(super) fn remove(&mut self, key: &Bytes) -> Option<Item> {
        let change = if self.get(key).is_some() { KeyChange::Value } else { KeyChange::Tombstone };
        self.change(key, change, Option::take)
    }

    /// Removes a key, and tells only whether it existed. So a rival that overwrites it meanwhile is no conflict.
    pub(super) fn discard(&mut self, key: &Bytes) -> bool {
        let is_first_look = !self.entries.contains_key(key);
        let existed = self.remove(key).is_some();
        if is_first_look && existed {
            self.entries[key].condition = Some(Condition::Present);
        }
        existed
    }

    pub(super) fn retime(&mut self, key: &Bytes, expiry: Expiry) {
        if self.get(key).is_some_and(|item| (item.expiry, expiry) != (Expiry::Never, Expiry::Never)) {
            self.change(key, KeyChange::Expiry, |item| item.iter_mut().for_each(|item| item.expiry = expiry));
        }
    }

    pub(super) fn string(&mut self, key: &Bytes) -> Result<Option<Bytes>, Reply> {
        let string = |item: &Item| {
            if let Value::String(value) = &item.value { Ok(value.clone()) } else { Err(WRONG_TYPE) }
        };
        self.get(key).map(string).transpose()
    }

    fn decoded(&mut self, key: &Bytes) -> Option<&Item> {
        let item = self.load_entry(key).item.as_mut()?;
        item.value.decode();
        Some(item)
    }

    /// The value of one field of a hash.
    pub(super) fn field(&mut self, key: &Bytes, name: &Bytes) -> Result<Option<Bytes>, Reply> {
        let entry = self.load_entry(key);
        if let Some(Item { value: Value::Encoded(ValueKind::HASH, stored), .. }) = &entry.item
            && entry.searches < SEARCHES_MAX
        {
            entry.searches += 1;
            let mut found = None;
            hash::visit(stored, |field, value| found = (field == name).then_some(value).or(found))
                .ok_or(WRONG_TYPE)?;
            // The field is copied, as a slice would keep the whole hash in memory outside any budget.
            return Ok(found.map(Bytes::copy_from_slice));
        }
        Ok(self.hash(key)?.and_then(|fields| fields.get(name).cloned()))
    }

    pub(super) fn hash(&mut self, key: &Bytes) -> Result<Option<&Fields>, Reply> {
        match self.decoded(key) {
            Some(Item { value: Value::Hash { fields, .. }, .. }) => Ok(Some(fields)),
            Some(_) => Err(WRONG_TYPE),
            None => Ok(None),
        }
    }

    /// Sets fields of a hash: all, or none if it would become too large. Returns how many are new.
    pub(super) fn put_fields(&mut self, key: &Bytes, new: Fields) -> Result<usize, Reply> {
        let bytes_of = |(name, value): (&Bytes, &Bytes)| hash::field_bytes(name, value);
        let (old, before) = match self.decoded(key) {
            Some(Item { value: Value::Hash { fields, bytes }, .. }) => (Some(fields), *bytes),
            Some(_) => return Err(WRONG_TYPE),
            None => (None, hash::encode([].into_iter()).len()),
        };
        let replaced: Vec<_> = new.keys().filter_map(|name| old?.get_key_value(name)).map(bytes_of).collect();
        let added = new.len() - replaced.len();
        let after = before + new.iter().map(bytes_of).sum::<usize>() - replaced.iter().sum::<usize>();
        if after > VALUE_BYTES_MAX {
            return Err(HASH_TOO_LARGE);
        }
        self.change(key, KeyChange::Value, |item| match item {
            Some(Item { value: Value::Hash { fields, bytes }, .. }) => {
                fields.extend(new);
                *bytes = after;
            }
            _ => {
                *item = Some(Item { value: Value::Hash { fields: new, bytes: after }, expiry: Expiry::Never })
            }
        });
        Ok(added)
    }

    /// Removes fields of a hash, and the key with the last of them. Returns how many there were.
    pub(super) fn remove_fields(&mut self, key: &Bytes, names: &[Bytes]) -> Result<usize, Reply> {
        if !self.hash(key)?.is_some_and(|fields| names.iter().any(|name| fields.contains_key(name))) {
            return Ok(0);
        }
        Ok(self.change(key, KeyChange::Value, |item| {
            let Some(Item { value: Value::Hash { fields, bytes }, .. }) = item else { return 0 };
            let before = fields.len();
            for name in names {
                let removed = if before <= ORDERED_FIELDS_MAX {
                    fields.shift_remove(name)
                } else {
                    fields.swap_remove(name)
                };
                *bytes -= removed.map_or(0, |value| hash::field_bytes(name, &value));
            }
            let left = fields.len();
            item.take_if(|_| left == 0);
            before - left
        }))
    }

    /// The write that commits the changes if all that was looked at is still the same; none if nothing has changed.
    pub(super) fn steps(&self) -> Option<Vec<Step<'_>>> {
        let steps = self.entries.iter().map(|(key, entry)| {
            let action = match (entry.change, &entry.item) {
                (KeyChange::None, _) => Action::Check,
                (KeyChange::Tombstone, _) | (_, None) => Action::Delete,
                (KeyChange::Expiry, Some(item)) => Action::Retime(item.expiry),
                (KeyChange::Value, Some(Item { value, expiry })) => {
                    let stored = match value {
                        Value::String(bytes) | Value::Encoded(_, bytes) => bytes.into(),
                        Value::Hash { fields, .. } => {
                            hash::encode(fields.iter().map(|(name, value)| (&name[..], &value[..]))).into()
                        }
                    };
                    Action::Put { value: stored, kind: value.kind(), expiry: *expiry }
                }
            };
            Step { key: key.into(), condition: entry.condition.clone(), action }
        });
        (self.bytes_written > 0).then(|| steps.collect())
    }

    pub(super) fn key_of_step(&self, step: usize) -> Option<&Bytes> {
        self.entries.get_index(step).map(|(key, _)| key)
    }

    /// The first key that has changed.
    pub(super) fn key_written(&self) -> Option<&Bytes> {
        self.entries.iter().find(|(_, entry)| entry.change != KeyChange::None).map(|(key, _)| key)
    }
}

fn condition(revision: Option<Index>) -> Condition<'static> {
    revision.map_or(Condition::Absent, Condition::Revision)
}
