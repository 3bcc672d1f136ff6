//! What each kind of write reads, writes, costs and changes.
//!
//! The server sees every write as [`Step`]s, each with an [`Action`] and perhaps a [`Condition`]. These enums can
//! grow, so each `match` needs a wildcard. The lint below forbids that it covers a variant. So a new kind of write
//! has to be handled in every `match` of this module. The code for regions also tells actions apart, outside the
//! lint's reach: see `store/region/merge.rs` and `node/writes/placement.rs`.
//!
//! The free functions are for a leader before it appends a write, when it does not know yet which state the
//! write will find. The methods of [`Store`] run when the write is applied. They must give the same result on
//! every replica, so they depend only on the entry and the store.
//!
//! A committed write comes to [`Store::execute`] from [`Store::apply_decoded`], which first asks its session, so
//! that no retry is executed twice (R24). The result goes to the client in `node/writes/acknowledge.rs`.

#![deny(clippy::wildcard_enum_match_arm)]

use std::collections::BTreeMap;

use quorate_protocol::extension::{
    Action, Condition, Event, Expiry, Record, Step, Timestamp, ValueKind, Write, WriteResult,
};
use quorate_protocol::request::Mutation;
use quorate_protocol::user::{self, User};
use quorate_protocol::{Index, limits};

use super::stored::ATTRIBUTES_BYTES;
use super::{Growth, History, MapChange, Saved, Store};
use crate::support::mutant::{Mutant, is_on};

/// The longest number that [`Action::Add`] writes.
const LONGEST_NUMBER: &[u8] = b"-9223372036854775808";

/// A key's first expiry makes its record longer, and may move it into a larger size class. That costs less memory
/// than a new record whose value has `RETIMED_VALUE_BYTES + present length / RETIMED_VALUE_PART` bytes.
const RETIMED_VALUE_BYTES: usize = 128;
const RETIMED_VALUE_PART: usize = 32;

/// The key and value of a write that only sets one key. Most writes do, and going through their steps would be a
/// large part of their cost.
#[inline]
pub(super) fn plain_set<'a>(write: &Write<'a>) -> Option<(&'a [u8], &'a [u8])> {
    if let Write::One(Mutation::Set { key, value }) = *write { Some((key, value)) } else { None }
}

/// What a write will probably do to its keys, judged by its first step.
#[inline]
pub(super) fn change(write: &Write<'_>) -> MapChange {
    if let Some((key, value)) = plain_set(write) {
        return MapChange::Set { content_bytes: key.len() + value.len() };
    }
    let Some(Step { key, action, .. }) = write.steps().next() else { return MapChange::Other };
    match action {
        Action::Put { value, kind, expiry } => {
            MapChange::Set { content_bytes: key.len() + put_bytes(value, kind, expiry) }
        }
        Action::Delete => MapChange::Remove,
        Action::Check | Action::Retime(_) | Action::Add { .. } => MapChange::Other,
        _ => unknown(),
    }
}

/// The most bytes of value and attributes that a put leaves.
#[inline]
fn put_bytes(value: &[u8], kind: ValueKind, expiry: Expiry) -> usize {
    let is_plain = kind == ValueKind::STRING && expiry == Expiry::Never;
    value.len() + if is_plain { 0 } else { ATTRIBUTES_BYTES }
}

/// The step's key, if the result reveals more than whether the key existed. The client must be allowed to read it.
pub(crate) fn read_key<'a>(step: &Step<'a>) -> Option<&'a [u8]> {
    let reads = match step.action {
        Action::Check | Action::Add { .. } => true,
        // If the condition does not hold, the result tells what was found.
        Action::Put { .. } | Action::Delete | Action::Retime(_) => step.condition.is_some(),
        _ => unknown(),
    };
    reads.then_some(step.key)
}

/// The key that the step may change. The client must be allowed to write it.
#[inline]
pub(crate) fn written_key<'a>(step: &Step<'a>) -> Option<&'a [u8]> {
    (!matches!(step.action, Action::Check)).then_some(step.key)
}

/// Whether the step's effect does not depend on the key's value. Only such steps of two regions can be merged.
pub(crate) fn is_blind(step: &Step<'_>) -> bool {
    match step.action {
        Action::Put { .. } | Action::Delete => step.condition.is_none(),
        Action::Check | Action::Retime(_) | Action::Add { .. } => false,
        _ => unknown(),
    }
}

/// The most that the step can add to the store. If it adds no key, a leader accepts it at the memory limit.
#[inline]
pub(crate) fn growth(step: &Step<'_>, store: &Store) -> Growth {
    match step.action {
        Action::Put { value, kind: ValueKind::STRING, expiry: Expiry::Never } => Growth::of(step.key, value),
        Action::Put { value, .. } => Growth::of_expiring(step.key, value.len()),
        Action::Add { .. } => Growth::of_expiring(step.key, LONGEST_NUMBER.len()),
        Action::Check | Action::Delete | Action::Retime(Expiry::Never | Expiry::Keep) => Growth::default(),
        // Renewing an expiry takes no memory, so a lock is not lost at the limit.
        Action::Retime(_) => match store.get(step.key) {
            Some(Record { deadline: Some(_), .. }) => Growth::default(),
            old => {
                let part = old.map_or(0, |old| old.value.len() / RETIMED_VALUE_PART);
                Growth::of_expiring(step.key, RETIMED_VALUE_BYTES + part)
            }
        },
        _ => unknown(),
    }
}

/// Like [`growth`], but a step adds no key if the record that it finds now is at least as large as the one that it
/// leaves. This costs a look-up.
pub(crate) fn growth_in_place(step: &Step<'_>, store: &Store) -> Growth {
    let replacing = || {
        let old = store.get(step.key)?;
        let new = match step.action {
            // A put that removes an expiry is counted as if it kept it. A renewal that the leader has accepted
            // as free of cost may be applied after the put, and add the expiry again.
            Action::Put { value, kind, expiry } => {
                Record { kind, deadline: old.deadline.or(expiry.deadline(0, None)), value, ..old }
            }
            Action::Add { amount, .. } => {
                let sum = parse_integer(old.value).and_then(|old| old.checked_add(amount));
                // Only the length of the value matters here.
                let sum_bytes = sum.map_or(0, |sum| sum.to_string().len());
                Record { value: &LONGEST_NUMBER[..sum_bytes], ..old }
            }
            Action::Check | Action::Delete | Action::Retime(_) => return None,
            _ => unknown(),
        };
        Growth::of_replacing(step.key, &old, &new)
    };
    replacing().unwrap_or_else(|| growth(step, store))
}

/// Whether a step should work in a shortage although it may add a few bytes. Such a step changes the users,
/// or increments an existing counter.
pub(crate) fn is_essential(step: &Step<'_>, store: &Store) -> bool {
    user::is_reserved(step.key) || matches!(step.action, Action::Add { .. }) && store.get(step.key).is_some()
}

/// The user that the step leaves if it writes a user's key; `None` if it removes the user. The error tells the
/// client why the leader refuses the step.
pub(crate) fn user_after(step: &Step<'_>) -> Result<Option<User>, String> {
    match step.action {
        Action::Put { value, kind: ValueKind::STRING, expiry: Expiry::Never | Expiry::Keep } => {
            User::from_value(value).map(Some).map_err(|error| error.to_string())
        }
        Action::Delete => Ok(None),
        Action::Put { .. } | Action::Retime(_) | Action::Add { .. } | Action::Check => {
            Err("a user can only be set or deleted, and cannot expire".into())
        }
        _ => unknown(),
    }
}

/// The step in words. `quoted` formats a key or value, and `time` an expiry.
#[cfg(any(test, feature = "tools", not(feature = "replica-only")))]
pub(crate) fn describe(
    step: &Step<'_>,
    quoted: impl Fn(&[u8]) -> String,
    time: impl Fn(Timestamp) -> String,
) -> String {
    let lifetime = |expiry| match expiry {
        Expiry::Never => "without an expiry".into(),
        Expiry::Keep => "with the expiry that it has".into(),
        Expiry::After(ms) => format!("for {ms} ms"),
        Expiry::At(deadline) => format!("until {}", time(deadline)),
        _ => unknown(),
    };
    let if_any =
        |expiry| if expiry == Expiry::Never { String::new() } else { format!(" {}", lifetime(expiry)) };
    let key = quoted(step.key);
    let action = match step.action {
        Action::Check => format!("check {key}"),
        Action::Put { value, kind: ValueKind::STRING, expiry } => {
            format!("set {key} = {}{}", quoted(value), if_any(expiry))
        }
        Action::Put { value, kind: ValueKind(kind), expiry } => {
            format!("set {key} = {} of kind {kind}{}", quoted(value), if_any(expiry))
        }
        Action::Delete => format!("delete {key}"),
        Action::Retime(expiry) => format!("keep {key} {}", lifetime(expiry)),
        Action::Add { amount, expiry: Expiry::Never } => format!("add {amount} to {key}"),
        Action::Add { amount, expiry } => format!("add {amount} to {key} (if new, {})", lifetime(expiry)),
        _ => unknown(),
    };
    let Some(condition) = step.condition else { return action };
    match condition {
        Condition::Absent => format!("{action} if absent"),
        Condition::Present => format!("{action} if present"),
        Condition::Revision(revision) => format!("{action} if at revision {revision}"),
        Condition::Value(value) => format!("{action} if it is {}", quoted(value)),
        _ => unknown(),
    }
}

#[cold]
fn unknown() -> ! {
    unreachable!(
        "the server is built with the same version of the protocol's crate, and knows all its variants"
    )
}

impl Store {
    /// Executes the write of entry `index`. `now` is the entry's time, and `hashes` are those of its keys.
    #[inline]
    pub(super) fn execute(
        &mut self,
        index: Index,
        now: Timestamp,
        write: &Write<'_>,
        hashes: &[u64],
    ) -> WriteResult {
        // An entry before this one may have given the slot to another shard since the write arrived (R33).
        if !self.owns_all(write) && !is_on(Mutant::WriteCheckedOnlyOnArrival) {
            return WriteResult::Moved;
        }

        // The write's expired keys are removed first, by the entry's time, so that all replicas agree (R32). They
        // are removed even if a condition then fails, because that result tells the client that they are gone.
        if self.has_due(now) && !is_on(Mutant::BusyKeyNeverExpires) {
            let keys = write.steps().map(|step| step.key);
            self.remove_due(index, now, keys, hashes, self.history_bytes(write));
        }

        // The rest is the fast path for a plain `set`. A region cannot take it, as it must also record a version.
        let Some((key, value)) = plain_set(write).filter(|_| self.region.is_none()) else {
            return self.execute_steps(index, now, write, hashes);
        };
        self.make_room_in_history(index, write);
        // Users are stored under reserved keys, so the node must learn when such a key changes.
        if user::is_reserved(key) {
            self.reserved = index;
        }
        // Watches read the change from the history.
        self.history.record(index, key, Event::Set { kind: ValueKind::STRING, deadline: None, value });

        // The offset lets a key's revisions go on rising after its slot has come from another shard (R34).
        let revision = index + self.offset;
        let existed = self.put(hashes[0], key, Record::plain(revision, value));
        WriteResult::Applied { existed: existed.into() }
    }

    /// Executes all steps of a write, or none if a condition fails.
    fn execute_steps(
        &mut self,
        index: Index,
        now: Timestamp,
        write: &Write<'_>,
        hashes: &[u64],
    ) -> WriteResult {
        // All conditions are checked before the first change, so that nothing has to be undone.
        for (at, (step, hash)) in write.steps().zip(hashes).enumerate() {
            self.look_ahead_within(hashes, at, change(write));
            if let Some(condition) = step.condition {
                let found = self.map.get(*hash, step.key);
                if !condition_holds(condition, found) {
                    let revision = found.map(|found| found.revision);
                    return WriteResult::ConditionFailed { step: at as u32, revision };
                }
            }
        }

        self.make_room_in_history(index, write);
        let mut existed = 0;
        for (Step { key, action, .. }, &hash) in write.steps().zip(hashes) {
            if user::is_reserved(key) && action != Action::Check {
                self.reserved = index;
            }
            let target = Target { index, now, hash, key };
            let has_existed = match action {
                Action::Check => false,
                Action::Put { value, kind, expiry } => self.set(target, value, kind, expiry),
                Action::Delete => self.delete(target),
                Action::Retime(expiry) => self.retime(target, expiry),
                // An increment is always the only step of its write, so its result is that of the write.
                Action::Add { amount, expiry } => return self.add(target, amount, expiry),
                _ => unknown(),
            };
            existed += u32::from(has_existed);
            if self.region.is_some() {
                self.stamp_step(key, action, has_existed, now);
            }
        }
        WriteResult::Applied { existed }
    }

    /// The value on which a condition of the write has failed, if it is small and the key still has it.
    pub(crate) fn found(&self, write: &Write<'_>, result: WriteResult) -> Option<&[u8]> {
        let WriteResult::ConditionFailed { step, revision } = result else { return None };
        // The step may not exist, or not read its key: a session's remembered result may be that of another write
        // with the same checksum.
        let failed_step = write.steps().nth(step as usize)?;
        let found = self.get(read_key(&failed_step)?)?;
        let is_unchanged = Some(found.revision) == revision;
        (is_unchanged && found.value.len() <= limits::FOUND_BYTES_MAX).then_some(found.value)
    }

    /// Whether a write renews more bytes than watches can be told at once. The history copies each value, so a
    /// short request could otherwise hold up every replica for seconds.
    #[inline]
    pub(crate) fn renews_too_much(&self, write: &Write<'_>) -> bool {
        renews_expiry(write) && self.history_bytes(write) > History::ENTRY_BYTES_MAX
    }

    #[inline]
    fn make_room_in_history(&mut self, index: Index, write: &Write<'_>) {
        if self.history.is_kept() {
            self.history.make_room(index, self.history_bytes(write));
        }
    }

    /// The most bytes that a write takes in the history.
    #[inline]
    pub(super) fn history_bytes(&self, write: &Write<'_>) -> usize {
        match plain_set(write) {
            Some((key, value)) => History::record_bytes(key, value.len()),
            None => self.history_bytes_of_steps(write),
        }
    }

    fn history_bytes_of_steps(&self, write: &Write<'_>) -> usize {
        // Only a renewal needs the values that earlier steps have put, so other writes do not collect them.
        let mut put = renews_expiry(write).then(BTreeMap::new);
        let bytes = write.steps().map(|Step { key, action, .. }| {
            let value_bytes = match action {
                Action::Check => return 0,
                Action::Delete => 0,
                Action::Put { value, kind, expiry } => {
                    if let Some(put) = &mut put {
                        put.insert(key, value);
                    }
                    put_bytes(value, kind, expiry)
                }
                // Watches are told the value again, which an earlier step may have set.
                Action::Retime(_) => {
                    let earlier = put.as_ref().and_then(|put| put.get(key).copied());
                    let value = earlier.or_else(|| Some(self.get(key)?.value));
                    value.map_or(0, <[u8]>::len) + ATTRIBUTES_BYTES
                }
                Action::Add { .. } => LONGEST_NUMBER.len() + ATTRIBUTES_BYTES,
                _ => unknown(),
            };
            History::record_bytes(key, value_bytes)
        });
        bytes.sum()
    }

    /// Sets a key. Returns whether the key existed, as `delete` and `retime` do.
    #[inline]
    pub(super) fn set(&mut self, target: Target<'_>, value: &[u8], kind: ValueKind, expiry: Expiry) -> bool {
        let Target { index, now, hash, key } = target;
        let old =
            if expiry == Expiry::Keep { self.map.get(hash, key).and_then(|old| old.deadline) } else { None };
        let deadline = expiry.deadline(now, old);
        let record = Record { revision: index + self.offset, kind, deadline, value };

        // A write never leaves a key that has already expired. A linearizable read waits for the removal of such
        // a key (R32), so writers could otherwise keep it waiting for ever.
        if record.is_due(now) && !is_on(Mutant::BusyKeyNeverExpires) {
            return self.expire(index, hash, key);
        }
        self.history.record(index, key, Event::Set { kind, deadline, value });
        self.put(hash, key, record)
    }

    pub(super) fn delete(&mut self, Target { index, hash, key, .. }: Target<'_>) -> bool {
        let existed = self.remove(hash, key);
        if existed {
            self.history.record(index, key, Event::Deleted);
        }
        existed
    }

    fn retime(&mut self, Target { index, now, hash, key }: Target<'_>, expiry: Expiry) -> bool {
        let Some(old) = self.map.get(hash, key) else { return false };
        let deadline = expiry.deadline(now, old.deadline);
        if (Record { deadline, ..old }).is_due(now) && !is_on(Mutant::BusyKeyNeverExpires) {
            return self.expire(index, hash, key);
        }

        self.history.record(index, key, Event::Set { kind: old.kind, deadline, value: old.value });
        // The record changes in place, but a snapshot that is under way needs its old revision and expiry.
        if let Some(snapshot) = &mut self.snapshot {
            snapshot.set_aside(key, Saved::WithoutValue(old));
        }
        self.note_for_copy(key);
        self.map.retime(hash, key, index + self.offset, deadline);
        true
    }

    fn add(&mut self, target: Target<'_>, amount: i64, expiry_if_new: Expiry) -> WriteResult {
        let (old, expiry) = match self.map.get(target.hash, target.key) {
            None => (Some(0), expiry_if_new),
            Some(Record { kind: ValueKind::STRING, value, .. }) => (parse_integer(value), Expiry::Keep),
            Some(_) => return WriteResult::WrongKind,
        };
        let Some(old) = old else { return WriteResult::NotANumber };
        let Some(sum) = old.checked_add(amount) else { return WriteResult::Overflow };
        self.set(target, sum.to_string().as_bytes(), ValueKind::STRING, expiry);
        if self.region.is_some() {
            self.stamp_write(target.key, target.now);
        }
        WriteResult::Counted(sum)
    }
}

/// The key that a step changes, and the entry that has the step.
#[derive(Clone, Copy)]
pub(super) struct Target<'a> {
    pub(super) index: Index,
    pub(super) now: Timestamp,
    pub(super) hash: u64,
    pub(super) key: &'a [u8],
}

#[inline]
fn renews_expiry(write: &Write<'_>) -> bool {
    matches!(write, Write::Steps(steps) if steps.iter().any(|step| matches!(step.action, Action::Retime(_))))
}

fn condition_holds(condition: Condition<'_>, found: Option<Record<'_>>) -> bool {
    match condition {
        Condition::Absent => found.is_none(),
        Condition::Present => found.is_some(),
        Condition::Revision(revision) => found.is_some_and(|found| found.revision == revision),
        Condition::Value(value) => found.is_some_and(|found| found.value == value),
        _ => unknown(),
    }
}

/// Reads a number as Redis does: without a plus sign, leading zeros or spaces.
fn parse_integer(text: &[u8]) -> Option<i64> {
    let is_canonical = matches!(text, b"0" | [b'1'..=b'9', ..] | [b'-', b'1'..=b'9', ..]);
    if !is_canonical || text.len() > LONGEST_NUMBER.len() {
        return None;
    }
    str::from_utf8(text).ok()?.parse().ok()
}

#[cfg(test)]
mod tests;
