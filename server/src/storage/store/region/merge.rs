//! How a shared key gets its next version: by a write, by its expiry, or by a merge.
//!
//! A write gets its stamp when it is applied: the time in its entry, or just above the latest that the store has
//! seen. The higher time wins, then the higher writer, then a tombstone. A merge is a *conflict* if the winner's
//! stamp does not include the loser. An upgraded region also requires different values.

use quorate_protocol::extension::{Action, Expiry, Timestamp};
use quorate_protocol::region::{
    CONFLICTS, CONFLICTS_KEPT, Conflict, Content, LOST_BYTES_MAX, Micros, Occupant, Outcome, SKEW_MS_MAX,
    Stamp, Version,
};

use super::{COUNTS_KEY, ChangeRecord, Counts, Region, micros};
use crate::storage::store::Store;
use crate::storage::store::mutation::Target;
use crate::support::mutant::{Mutant, is_on};

/// What merging a version would do to a key.
struct Merged {
    /// The key's stamp afterwards.
    stamp: Stamp,
    /// Whether the version replaces that of the key.
    wins: bool,
    /// None if the key has had no version.
    rivals: Option<Rivals>,
    /// Whether the key or its stamp changes. Even a version that loses can add to what the stamp knows of.
    has_effect: bool,
}

/// The stamps of two versions of one key.
#[derive(Clone, Copy)]
struct Rivals {
    winner: Stamp,
    loser: Stamp,
}

impl Store {
    /// Stamps a key after a step of a write in this region. A delete leaves a tombstone even if the key was absent, as
    /// another region may have it.
    #[cold]
    pub(in crate::storage::store) fn stamp_step(
        &mut self,
        key: &[u8],
        action: Action<'_>,
        existed: bool,
        now: Timestamp,
    ) {
        match action {
            Action::Check => {}
            Action::Retime(_) if !existed => {}
            Action::Retime(_) if self.get(key).is_some() => self.restamp(key, |region, old| {
                Some(old.unwrap_or_default().renewed(region.standing.own.seat, micros(now)))
            }),
            _ => self.stamp_write(key, now),
        }
    }

    /// The time that a write to a key gets at `now`.
    pub(crate) fn next_time_of(&self, region: &Region, key: &[u8], now: Timestamp) -> Micros {
        time_after(region, self.change_of(key).map(|(_, change)| change.stamp), now)
    }

    #[cold]
    pub(in crate::storage::store) fn stamp_write(&mut self, key: &[u8], now: Timestamp) {
        self.restamp(key, |region, old| {
            region.counts.time = region.time_seen(now);
            let time =
                if is_on(Mutant::StampFromWallClock) { now * 1000 } else { time_after(region, old, now) };
            let seat = region.standing.own.seat;
            let mut stamp = Stamp { time, writer: seat.into(), ..old.unwrap_or_default() };
            stamp.seen[usize::from(seat)] = time;
            Some(stamp.including(&region.standing.floor))
        });
    }

    /// Makes the version of a key that has just expired a tombstone.
    #[cold]
    pub(in crate::storage::store) fn stamp_expiry(&mut self, key: &[u8]) {
        self.restamp(key, |_, old| old);
    }

    fn restamp(&mut self, key: &[u8], new: impl FnOnce(&mut Region, Option<Stamp>) -> Option<Stamp>) {
        let Some(mut region) = self.region.take_if(|region| region.shares(key)) else { return };
        if let Some(stamp) = new(&mut region, self.change_of(key).map(|(_, change)| change.stamp)) {
            self.record(&mut region.counts, key, stamp, None);
            self.save(COUNTS_KEY, &region.counts);
        }
        self.region = Some(region);
    }

    /// Whether merging a version would change anything. If not, it never will.
    pub(crate) fn is_news(&self, version: &Version) -> bool {
        self.compare(version).has_effect
    }

    /// Merges the version of a leaderless client.
    pub(super) fn put_version(&mut self, region: &mut Region, version: &Version, now: Timestamp) -> Outcome {
        if self.may_be_deleted(region, version) && !is_on(Mutant::NoFloor) {
            return Outcome::BelowFloor;
        }
        let Merged { stamp, .. } = self.compare(version);
        self.merge(region, version, None, now);
        if stamp.rank(false) > version.stamp.rank(false) { Outcome::Superseded } else { Outcome::Done }
    }

    /// Whether a version might bring back a deleted value, because the tombstone that would beat it was removed.
    ///
    /// If the key has a value, the ranks decide as usual. A remaining tombstone gives no such assurance: it may be an
    /// older one, which arrived after the newer was removed.
    pub(super) fn may_be_deleted(&self, region: &Region, version: &Version) -> bool {
        is_below_floor(region, version) && self.get(&version.key).is_none() && self.compare(version).wins
    }

    /// Whether merging a version might record a conflict that is none. Its value may have been deleted, and the key
    /// written again after the tombstone was removed. The stamp of that write does not show that it came after the value.
    pub(super) fn may_be_replaced(&self, region: &Region, version: &Version) -> bool {
        let Merged { wins: false, has_effect: true, rivals: Some(rivals), .. } = self.compare(version) else {
            return false;
        };
        is_below_floor(region, version) && self.is_conflict(region, rivals, version)
    }

    /// Renews a value instead of merging its expiry, if it still has long to live here. The sender's clock was wrong, and
    /// the renewal brings the value back there, too. Returns whether it has done so.
    pub(super) fn undo_early_expiry(
        &mut self,
        region: &mut Region,
        version: &Version,
        now: Timestamp,
    ) -> bool {
        let Version { key, stamp, content: None } = version else { return false };
        if self.get(key).and_then(|record| record.deadline) <= Some(now.saturating_add(SKEW_MS_MAX)) {
            return false;
        }
        let old = self.change_of(key).map(|(_, change)| change.stamp);
        let Some(old) = old.filter(|old| old.rank(true) == version.rank()) else { return false };
        self.record(&mut region.counts, key, old.including(stamp).renewed(region.standing.own.seat, 0), None);
        true
    }

    /// Merges a version. The history must have room for it.
    pub(super) fn merge(
        &mut self,
        region: &mut Region,
        version: &Version,
        from: Option<Occupant>,
        now: Timestamp,
    ) {
        let Merged { stamp, wins, rivals, has_effect: true } = self.compare(version) else { return };
        if rivals.is_some_and(|rivals| self.is_conflict(region, rivals, version))
            && let Some(lost) = if wins { self.version(&version.key) } else { Some(version.clone()) }
        {
            self.keep_conflict(&mut region.counts, now, stamp, lost);
        }
        let key = &version.key[..];
        let target = Target { index: self.applied, now, hash: self.map.hash(key), key };
        // An expiry keeps the stamp of its value. Watchers are told whether a key has expired or was deleted.
        let is_expiry = rivals.is_some_and(|Rivals { winner, loser }| winner.rank(true) == loser.rank(true));
        match &version.content {
            Some(Content { kind, deadline, value }) if wins => {
                self.set(target, value, *kind, deadline.map_or(Expiry::Never, Expiry::At));
            }
            None if wins && is_expiry => _ = self.expire(target.index, target.hash, key),
            None if wins => _ = self.delete(target),
            _ => {}
        }
        let is_unchanged = stamp == version.stamp && self.get(key).is_some() == version.content.is_some();
        // The sender needs the key back only if the merge has added something to its version.
        self.record(&mut region.counts, key, stamp, if is_unchanged { from } else { None });
    }

    fn is_conflict(&self, region: &Region, Rivals { winner, loser }: Rivals, version: &Version) -> bool {
        if !region.is_upgraded {
            return !winner.includes(&loser);
        }
        let new = version.content.as_ref().map(|content| (content.kind, &content.value[..]));
        loser.author().is_some_and(|seat| winner.seen[usize::from(seat)] < loser.time)
            && new != self.get(&version.key).map(|old| (old.kind, old.value))
    }

    fn compare(&self, version: &Version) -> Merged {
        let Some((_, ChangeRecord { stamp: old, is_tombstone, .. })) = self.change_of(&version.key) else {
            return Merged { stamp: version.stamp, wins: true, rivals: None, has_effect: true };
        };
        let is_tie = is_on(Mutant::NoWriterInOrder)
            && version.stamp.time == old.time
            && version.stamp.writer != old.writer;
        let wins = version.rank() > old.rank(is_tombstone) && !is_tie;
        let (winner, loser) = if wins { (version.stamp, old) } else { (old, version.stamp) };
        let stamp = winner.including(&loser);
        Merged { stamp, wins, rivals: Some(Rivals { winner, loser }), has_effect: wins || stamp != old }
    }

    #[cold]
    fn keep_conflict(&mut self, counts: &mut Counts, found_at: Timestamp, winner: Stamp, mut lost: Version) {
        let key = |number: u64| [CONFLICTS, &number.to_be_bytes()].concat();
        let lost_bytes = lost.content.as_ref().map_or(0, |content| content.value.len() as u32);
        lost.content.iter_mut().for_each(|content| content.value.truncate(LOST_BYTES_MAX));
        self.save(&key(counts.conflicts), &Conflict { found_at, winner, lost, lost_bytes });
        if let Some(oldest) = counts.conflicts.checked_sub(CONFLICTS_KEPT) {
            self.discard(&key(oldest));
        }
        counts.conflicts += 1;
    }
}

fn is_below_floor(region: &Region, version: &Version) -> bool {
    version.content.is_some() && version.stamp.time <= region.floor()
}

fn time_after(region: &Region, old: Option<Stamp>, now: Timestamp) -> Micros {
    region.next_time(now).max(old.map_or(0, |old| old.time + 1))
}
