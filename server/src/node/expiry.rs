//! The leader's part in expiry: it appends the entries that remove keys past their expiry (R32).
//!
//! Such an entry has the leader's time and some keys. Applying it removes those whose expiry is before that
//! time. So it does no harm if a key is renewed meanwhile or named twice, and a key that is written all the time
//! still expires.
//!
//! A time to live stays relative in a write, so that a repeated write has the same bytes. Each replica adds it to
//! the time in the entry.

use quorate_protocol::extension::{Keys, Payload, Timestamp};
use quorate_protocol::response::Refusal;
use quorate_protocol::{Index, Term};

use super::base::{Base, Context};
use super::effects::Effects;
use crate::replica::{Replica, Time};
use crate::storage::store::ExpiryKey;

/// The most keys in one entry.
const ENTRY_KEYS_MAX: usize = 1024;

/// An entry ends with the key that brings its keys to this size in bytes.
const ENTRY_BYTES: usize = 64 << 10;

/// An entry also ends once its keys' values have this many bytes, as freeing them blocks the event loop.
const FREED_BYTES: usize = 8 << 20;

/// The most entries that one tick appends.
const ENTRIES_PER_TICK_MAX: usize = 16;

/// Removes the due keys that no client asks for: one entry of them for each tick.
#[derive(Debug, Default)]
pub(super) struct Expiry {
    /// The last entry that was appended. Until it is applied, the store would name the same keys again.
    last: (Term, Index),
    /// The ticks since the last search for due keys. The next search may append one entry for each tick.
    ticks: usize,
    /// Where a shard resumes its search for due keys. Moving keys stay due for long, and must not hide later keys.
    from: Option<ExpiryKey>,
}

impl Expiry {
    pub(super) fn tick(&mut self, Context { now, replica, base }: &mut Context<'_>, effects: &impl Effects) {
        if !replica.is_leader() || base.storage.store.expiring_keys() == 0 {
            return;
        }
        self.ticks = ENTRIES_PER_TICK_MAX.min(self.ticks + 1);
        if self.last > (replica.term(), replica.applied()) {
            return;
        }
        let Ok(time) = base.members.clocks.time_for_entry(*now, replica, effects) else { return };
        let (store, mut last) = (&base.storage.store, None);
        let mut examined = store
            .due(self.from, time)
            .take(ENTRIES_PER_TICK_MAX * ENTRY_KEYS_MAX)
            .inspect(|(at, _)| last = Some(*at));
        let mut due = examined.by_ref().map(|(_, key)| key).filter(|key| store.may_expire(key));
        for _ in 0..std::mem::take(&mut self.ticks) {
            // After a refusal, a later tick tries again.
            let Ok(Some(index)) = remove(*now, replica, base, time, &mut due) else { break };
            self.last = (replica.term(), index);
        }
        drop(examined);
        self.from =
            last.filter(|last| store.shard().is_some() && store.due(Some(*last), time).nth(1).is_some());
    }
}

/// Appends an entry that removes the next of the keys that are `due` at `time`. Returns its index; none if there
/// is no such key.
pub(super) fn remove<'a>(
    now: Time,
    replica: &mut Replica,
    base: &Base,
    time: Timestamp,
    due: &mut impl Iterator<Item = &'a [u8]>,
) -> Result<Option<Index>, Refusal> {
    let mut keys = Vec::new();
    let mut bytes = 0;
    let mut freed = 0;
    while keys.len() < ENTRY_KEYS_MAX
        && bytes < ENTRY_BYTES
        && freed < FREED_BYTES
        && let Some(key) = due.next()
    {
        bytes += key.len();
        freed += base.storage.store.get(key).map_or(0, |record| record.value.len());
        keys.push(key);
    }
    if keys.is_empty() {
        return Ok(None);
    }
    if !keys.iter().all(|key| base.storage.store.may_expire(key)) {
        return Err(Refusal::NotReady(
            "a key has expired while its slot moves to another shard: try again".into(),
        ));
    }
    base.check_disk(now, replica)?;
    let proposed = replica.propose_extension(now, &Payload::Expire { now: time, keys: Keys(keys) });
    proposed.map(Some).map_err(|error| base.refusal(replica, error))
}
