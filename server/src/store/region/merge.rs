//! How a shared key gets its next version: by a write, by its expiry, or by a merge.
//!
//! A write gets its stamp when it is applied: the time in its entry, or just above the latest that the store has
//! seen. The higher time wins, then the higher writer, then a tombstone. A merge is a *conflict* if the winner's
//! stamp does not include the loser.

use quorate_protocol::extension::{Expiry, Timestamp};
use quorate_protocol::region::{
    CONFLICTS, CONFLICTS_KEPT, Conflict, Content, LOST_BYTES_MAX, Occupant, Outcome, Stamp, Version,
};

use super::{COUNTS_KEY, Change, Counts, Region};
use crate::mutant::{Mutant, is_on};
use crate::store::Store;
use crate::store::mutation::Target;

/// What merging a version would do to a key.
struct Merged {
    /// The key's stamp afterwards.
    stamp: Stamp,
    /// Whether the version replaces that of the key.
    wins: bool,
    /// Whether the version that loses was unknown to the one that wins.
    is_conflict: bool,
    has_effect: bool,
}

impl Store {
    /// Stamps a key that a write of this region has just set or deleted. A delete leaves a tombstone even if the key
    /// was absent, as another region may have it.
    #[cold]
    pub(in crate::store) fn stamp_write(&mut self, key: &[u8], now: Timestamp) {
        self.restamp(key, |own, old| {
            let time = if is_on(Mutant::StampFromWallClock) { now * 1000 } else { own.next_time(now) };
            let seat = own.standing.own.seat;
            let mut stamp = Stamp { time, writer: seat.into(), ..old.unwrap_or_default() };
            stamp.seen[usize::from(seat)] = time;
            Some(stamp.including(&own.standing.floor))
        });
    }

    /// Makes the version of a key that has just expired a tombstone.
    #[cold]
    pub(in crate::store) fn stamp_expiry(&mut self, key: &[u8]) {
        self.restamp(key, |_, old| old);
    }

    fn restamp(&mut self, key: &[u8], new: impl FnOnce(&Region, Option<Stamp>) -> Option<Stamp>) {
        let Some(mut own) = self.region.take_if(|own| own.shares(key)) else { return };
        if let Some(stamp) = new(&own, self.change_of(key).map(|(_, change)| change.stamp)) {
            self.record(&mut own.counts, key, stamp, None);
            self.save(COUNTS_KEY, &own.counts);
        }
        self.region = Some(own);
    }

    /// Whether merging a version would change anything. If not, it never will.
    pub fn is_news(&self, version: &Version) -> bool {
        self.compare(version).has_effect
    }

    /// Merges the version of a leaderless client.
    pub(super) fn put_version(&mut self, own: &mut Region, version: &Version, now: Timestamp) -> Outcome {
        // A tombstone that is left may be older than one that was removed, so only a value proves that none was.
        let may_be_deleted = self.get(&version.key).is_none() && version.stamp.time <= own.floor();
        let Merged { stamp, wins, .. } = self.compare(version);
        if wins && version.content.is_some() && may_be_deleted && !is_on(Mutant::NoFloor) {
            return Outcome::BelowFloor;
        }
        self.merge(&mut own.counts, version, None, now);
        if stamp.rank(false) > version.stamp.rank(false) { Outcome::Superseded } else { Outcome::Done }
    }

    /// Merges a version. The history must have room for it.
    pub(super) fn merge(
        &mut self,
        counts: &mut Counts,
        version: &Version,
        from: Option<Occupant>,
        now: Timestamp,
    ) {
        let Merged { stamp, wins, is_conflict, has_effect: true } = self.compare(version) else { return };
        if is_conflict
            && let Some(lost) = if wins { self.version(&version.key) } else { Some(version.clone()) }
        {
            self.keep_conflict(counts, now, stamp, lost);
        }
        let key = &version.key[..];
        let target = Target { index: self.applied, now, hash: self.map.hash(key), key };
        match &version.content {
            Some(Content { kind, deadline, value }) if wins => {
                self.set(target, value, *kind, deadline.map_or(Expiry::Never, Expiry::At));
            }
            None if wins => _ = self.delete(target),
            _ => {}
        }
        let is_unchanged = stamp == version.stamp && self.get(key).is_some() == version.content.is_some();
        self.record(counts, key, stamp, from.filter(|_| is_unchanged));
    }

    fn compare(&self, version: &Version) -> Merged {
        let Some((_, Change { stamp: old, is_tombstone, .. })) = self.change_of(&version.key) else {
            return Merged { stamp: version.stamp, wins: true, is_conflict: false, has_effect: true };
        };
        let is_tie = is_on(Mutant::NoWriterInOrder)
            && version.stamp.time == old.time
            && version.stamp.writer != old.writer;
        let wins = version.rank() > old.rank(is_tombstone) && !is_tie;
        let (winner, loser) = if wins { (version.stamp, old) } else { (old, version.stamp) };
        let stamp = winner.including(&loser);
        Merged { stamp, wins, is_conflict: !winner.includes(&loser), has_effect: wins || stamp != old }
    }

    #[cold]
    fn keep_conflict(&mut self, counts: &mut Counts, found_at: Timestamp, winner: Stamp, mut lost: Version) {
        let key = |number: u64| [CONFLICTS, &number.to_be_bytes()].concat();
        let lost_bytes = lost.content.as_ref().map_or(0, |its| its.value.len() as u32);
        lost.content.iter_mut().for_each(|its| its.value.truncate(LOST_BYTES_MAX));
        self.save(&key(counts.conflicts), &Conflict { found_at, winner, lost, lost_bytes });
        if let Some(oldest) = counts.conflicts.checked_sub(CONFLICTS_KEPT) {
            self.discard(&key(oldest));
        }
        counts.conflicts += 1;
    }
}
