//! A simple model of the keys. It follows the protocol's documentation, and shares no code with the store. It
//! keeps every change for ever, so it knows the keys after any entry.

use std::collections::BTreeMap;

use quorate_protocol::Index;
use quorate_protocol::extension::{
    Action, Change, Condition, Event, Expiry, Item, Record, Step, Timestamp, ValueKind, Write, WriteResult,
};

/// All changes of all keys.
#[derive(Default)]
pub(super) struct Keys {
    /// The changes in order.
    changes: Vec<Kept>,
    /// For each key, the places of its changes in that list.
    places: BTreeMap<Vec<u8>, Vec<usize>>,
}

/// A [`Change`] that owns its key and its value.
struct Kept {
    index: Index,
    key: Vec<u8>,
    fate: Fate,
}

enum Fate {
    Set { kind: ValueKind, deadline: Option<Timestamp>, value: Vec<u8> },
    Deleted,
    Expired,
}

impl Keys {
    /// What a key holds after an entry.
    pub(super) fn get(&self, key: &[u8], index: Index) -> Option<Record<'_>> {
        let places = self.places.get(key)?;
        let known = places.partition_point(|place| self.changes[*place].index <= index);
        let Kept { index, fate, .. } = &self.changes[*places[..known].last()?];
        let Fate::Set { kind, deadline, value } = fate else { return None };
        Some(Record { revision: *index, kind: *kind, deadline: *deadline, value })
    }

    /// All keys after an entry, in order.
    pub(super) fn items(&self, index: Index) -> impl Iterator<Item = Item<'_>> {
        self.places.keys().filter_map(move |key| Some(Item { key, record: self.get(key, index)? }))
    }

    /// The changes by the entries after `after`, up to `through`.
    pub(super) fn changes(&self, after: Index, through: Index) -> impl Iterator<Item = Change<'_>> {
        let [first, end] =
            [after, through].map(|at| self.changes.partition_point(|change| change.index <= at));
        self.changes[first..end].iter().map(|Kept { index, key, fate }| {
            let event = match fate {
                Fate::Set { kind, deadline, value } => Event::Set { kind: *kind, deadline: *deadline, value },
                Fate::Deleted => Event::Deleted,
                Fate::Expired => Event::Expired,
            };
            Change { index: *index, key, event }
        })
    }

    /// Removes a key if its deadline is before `now`.
    pub(super) fn expire(&mut self, index: Index, now: Timestamp, key: &[u8]) {
        if self.get(key, index).is_some_and(|record| has_passed(record.deadline, now)) {
            self.change(index, key, Fate::Expired);
        }
    }

    /// Executes the write of an entry that has the time `now`.
    pub(super) fn write(&mut self, index: Index, now: Timestamp, write: &Write<'_>) -> WriteResult {
        write.steps().for_each(|step| self.expire(index, now, step.key));
        for (step, Step { key, condition, .. }) in (0..).zip(write.steps()) {
            let found = self.get(key, index);
            if condition.is_some_and(|condition| !holds(condition, found)) {
                return WriteResult::ConditionFailed { step, revision: found.map(|found| found.revision) };
            }
        }
        let mut existed = 0;
        for Step { key, action, .. } in write.steps() {
            let old = self.get(key, index);
            existed += u32::from(old.is_some() && action != Action::Check);
            let (value, kind, expiry) = match (action, old) {
                (Action::Check, _) | (Action::Retime(_), None) => continue,
                (Action::Delete, _) => {
                    self.change(index, key, Fate::Deleted);
                    continue;
                }
                (Action::Put { value, kind, expiry }, _) => (value, kind, expiry),
                (Action::Retime(expiry), Some(old)) => (old.value, old.kind, expiry),
                (Action::Add { amount, expiry }, _) => return self.add(index, now, key, amount, expiry),
                _ => panic!("the model does not know {action:?}"),
            };
            self.change(index, key, fate(now, old, value, kind, expiry));
        }
        WriteResult::Applied { existed }
    }

    fn add(&mut self, index: Index, now: Timestamp, key: &[u8], amount: i64, if_new: Expiry) -> WriteResult {
        let old = self.get(key, index);
        if old.is_some_and(|old| old.kind != ValueKind::STRING) {
            return WriteResult::WrongKind;
        }
        let text = String::from_utf8_lossy(old.map_or(b"0", |old| old.value));
        let Some(number) = text.parse::<i64>().ok().filter(|number| number.to_string() == text) else {
            return WriteResult::NotANumber;
        };
        let Some(sum) = number.checked_add(amount) else { return WriteResult::Overflow };
        let expiry = if old.is_some() { Expiry::Keep } else { if_new };
        self.change(index, key, fate(now, old, sum.to_string().as_bytes(), ValueKind::STRING, expiry));
        WriteResult::Counted(sum)
    }

    /// Records a change. To remove a key that is absent is none.
    fn change(&mut self, index: Index, key: &[u8], fate: Fate) {
        if matches!(fate, Fate::Set { .. }) || self.get(key, index).is_some() {
            self.places.entry(key.to_vec()).or_default().push(self.changes.len());
            self.changes.push(Kept { index, key: key.to_vec(), fate });
        }
    }
}

/// Whether there is a deadline, and it is before `now`.
pub(super) fn has_passed(deadline: Option<Timestamp>, now: Timestamp) -> bool {
    deadline.is_some_and(|deadline| deadline < now)
}

/// What becomes of a key that is set at the time `now`.
fn fate(now: Timestamp, old: Option<Record<'_>>, value: &[u8], kind: ValueKind, expiry: Expiry) -> Fate {
    let deadline = match expiry {
        Expiry::Never => None,
        Expiry::Keep => old.and_then(|old| old.deadline),
        Expiry::After(ttl) => Some(now + ttl),
        Expiry::At(deadline) => Some(deadline),
        _ => panic!("the model does not know {expiry:?}"),
    };
    if has_passed(deadline, now) {
        Fate::Expired
    } else {
        Fate::Set { kind, deadline, value: value.to_vec() }
    }
}

fn holds(condition: Condition<'_>, found: Option<Record<'_>>) -> bool {
    match (condition, found) {
        (_, None) => condition == Condition::Absent,
        (Condition::Revision(revision), Some(found)) => revision == found.revision,
        (Condition::Value(value), Some(found)) => value == found.value,
        (_, Some(_)) => condition == Condition::Present,
    }
}
