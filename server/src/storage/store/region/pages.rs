//! Makes pages and parcels for other regions, and merges theirs.
//!
//! # Without memory
//!
//! Full regions must not wait for each other. So a region that has no room for a parcel *sweeps* it: it merges what
//! needs no memory, which includes each delete of a key that it has. It *drops* the other tombstones, and only raises
//! its floor. The replicator goes on to the last page, and later sends the values again.
//!
//! Each parcel says how far its sender had swept each region. It is *stale* if the receiver has dropped or removed
//! tombstones beyond that. Its values may then be deleted ones, so they are held back like those of a client below
//! the floor. That is why a full region may remove a tombstone as soon as all others have swept it (R38, R41).

use quorate_protocol::extension::Timestamp;
use quorate_protocol::limits;
use quorate_protocol::region::{
    End, Occupant, Outcome, PAGE_VERSIONS_MAX, Page, Parcel, Position, REGIONS_MAX, SKEW_MS_MAX, Stage,
    Version,
};

use super::{Region, Standing};
use crate::storage::store::Store;
use crate::support::mutant::{Mutant, is_on};

/// A page ends with the version that brings it to this size.
const PAGE_BYTES: usize = if cfg!(test) { 64 } else { 128 << 10 };

const _: () = assert!(
    limits::REQUEST_BYTES_MAX > PAGE_BYTES + limits::VALUE_BYTES_MAX + PAGE_VERSIONS_MAX * 128 + (64 << 10)
);

impl Store {
    /// The changes after a position, for a region that this one [knows](Region::knows).
    pub fn page(&self, region: &Region, to: Occupant, after: Position) -> Page {
        let mut versions = Vec::new();
        let mut bytes = 0;
        let mut through = after;
        for (position, change) in self.changes_after(after).take(PAGE_VERSIONS_MAX) {
            if bytes >= PAGE_BYTES {
                break;
            }
            through = position;
            if change.from != Some(to) {
                let content = self.content(change.key);
                bytes += change.key.len() + content.as_ref().map_or(0, |content| content.value.len());
                versions.push(Version { key: change.key.into(), stamp: change.stamp, content });
            }
        }
        let Standing { ref roster, own: from, ref peers, ref unstamped, floor, .. } = region.standing;
        let is_last = self.changes_after(through).next().is_none();
        let end = End { merged: peers[usize::from(to.seat)].merged, floor };
        Page {
            roster: Some(roster.clone()),
            from,
            to,
            after,
            through: if is_last { region.last() } else { through },
            versions,
            end: (is_last && unstamped.is_none()).then_some(end),
        }
    }

    /// Like [`page`](Self::page), for an upgraded region. If it `compares`, a last page comes with the digest.
    pub(crate) fn parcel(
        &self,
        region: &Region,
        to: Occupant,
        after: Position,
        now: Timestamp,
        compares: bool,
    ) -> Parcel {
        let mut parcel = Parcel::new(self.page(region, to, after), now);
        parcel.swept = std::array::from_fn(|seat| region.swept(seat));
        parcel.acknowledged = region.acknowledged(to.seat.into());
        parcel.heard = region.links.seats[usize::from(to.seat)].heard;
        if compares && parcel.page.end.is_some() {
            parcel.digest = region.counts.digest.to_bytes();
        }
        parcel
    }

    /// Merges a page, which is that of the parcel if there is one.
    pub(super) fn merge_page(
        &mut self,
        region: &mut Region,
        page: &Page,
        parcel: Option<&Parcel>,
        now: Timestamp,
    ) -> Outcome {
        if let Err(refusal) = region.check_page(page, parcel, now) {
            return refusal;
        }
        let seat = usize::from(page.from.seat);
        let merged = region.standing.peers[seat].merged;
        let swept = region.swept(seat);
        // A page must go on from where this region is. A later one would leave a gap (R37), and one that comes late may
        // have a value whose tombstone is gone (R38).
        let covers = |position| (page.after..=page.through).contains(&position);
        if covers(merged) || parcel.is_some() && covers(swept) {
            if let Some(parcel) = parcel {
                // A sender has applied all its own deletes, so this is its last position.
                let link = &mut region.links.seats[seat];
                link.heard = link.heard.max(parcel.swept[seat]);
            }
            let has_all = self.merge_versions(region, page, parcel, now);
            if has_all && covers(merged) {
                region.note_merged(page, parcel, now);
            } else if parcel.is_some() {
                region.links.seats[seat].swept = swept.max(page.through);
            }
        } else if is_on(Mutant::LatePageMerged) && page.through < merged {
            page.versions.iter().for_each(|version| self.merge(region, version, Some(page.from), now));
        } else if is_on(Mutant::TombstoneGoesOnceAllHaveIt) {
            let peer = &mut region.standing.peers[seat];
            peer.confirmed = peer.confirmed.max(page.end.map_or(0, |end| end.merged));
        }
        region.outcome_of(page, parcel)
    }

    /// Returns whether the region now has all that the sender had put on the page.
    fn merge_versions(
        &mut self,
        region: &mut Region,
        page: &Page,
        parcel: Option<&Parcel>,
        now: Timestamp,
    ) -> bool {
        let is_partial = parcel.is_some_and(|parcel| parcel.is_partial);
        let is_stale = region.is_stale(page, parcel) && !is_on(Mutant::StaleValueMerged);
        let mut is_whole = !is_partial;
        for version in &page.versions {
            if is_stale && (self.may_be_deleted(region, version) || self.may_be_replaced(region, version)) {
                is_whole = false;
            } else if is_partial && self.may_drop(region, version, now) {
                let link = &mut region.links.seats[usize::from(page.from.seat)];
                link.dropped = link.dropped.max(page.through);
                region.raise_time_of_floor(&version.stamp);
            } else if parcel.is_none() || !self.undo_early_expiry(region, version, now) {
                self.merge(region, version, Some(page.from), now);
            }
        }
        is_whole
    }

    /// Whether a version is a tombstone that a full region need not store, as it knows nothing of the key.
    pub(super) fn may_drop(&self, region: &Region, version: &Version, now: Timestamp) -> bool {
        let Version { key, stamp, content } = version;
        content.is_none()
            && self.get(key).is_none()
            && self.change_of(key).is_none()
            && region.may_forget(stamp, now)
    }
}

impl Region {
    /// Learns what a page says about its sender, and refuses it if no change may be taken from there.
    fn check_page(&mut self, page: &Page, parcel: Option<&Parcel>, now: Timestamp) -> Result<(), Outcome> {
        if let Some(roster) = &page.roster
            && self.learn(roster) != Outcome::Done
        {
            return Err(Outcome::Unfit);
        }
        let is_shared = page.versions.iter().all(|version| self.shares(&version.key));
        if !is_shared || page.to != self.standing.own || !self.knows(page.from) {
            return Err(Outcome::Unfit);
        }
        let seat = usize::from(page.from.seat);
        let Some(parcel) = parcel else {
            self.links.seats[seat].ahead_ms = None;
            return Ok(());
        };
        let acknowledged = parcel.swept[usize::from(page.to.seat)];
        // The sender has these numbers from committed states of this region, and a log only raises them. So if they are
        // higher than they are here, this region has gone back in time (R42).
        let has_lost_own_changes = acknowledged.max(parcel.heard) > self.last();
        let has_lost_changes_of_sender = parcel.acknowledged > self.swept(seat);
        if self.is_earlier_copy() || has_lost_own_changes || has_lost_changes_of_sender {
            self.links.is_earlier_copy = true;
            self.standing.stage = Stage::Closed;
            return Err(Outcome::EarlierCopy);
        }
        let ahead_ms = parcel.now.saturating_sub(now);
        let link = &mut self.links.seats[seat];
        link.acknowledged = link.acknowledged.max(acknowledged);
        link.ahead_ms = Some(ahead_ms);
        if ahead_ms > SKEW_MS_MAX { Err(Outcome::ClockAhead) } else { Ok(()) }
    }

    /// Whether this region has forgotten deletes that the sender had not applied when it read the page.
    fn is_stale(&self, page: &Page, parcel: Option<&Parcel>) -> bool {
        let own = usize::from(page.to.seat);
        let sender = usize::from(page.from.seat);
        // How far the sender had applied the deletes of each region. Positions count only for the same occupant.
        let applied = |seat: usize| match parcel {
            Some(parcel) if parcel.turns[seat] == self.roster().turns()[seat] => parcel.swept[seat],
            None if seat == own => self.standing.peers[sender].confirmed,
            _ => 0,
        };
        // A sender that has joined later has acknowledged less, but has never had the values of the earlier tombstones.
        let lacks_removed = applied(own) < self.tidied().min(self.acknowledged(sender));
        let lacks_dropped = (0..REGIONS_MAX).any(|seat| applied(seat) < self.links.seats[seat].dropped);
        lacks_removed || lacks_dropped
    }

    /// Tells the replicator from where to go on.
    fn outcome_of(&self, page: &Page, parcel: Option<&Parcel>) -> Outcome {
        let seat = usize::from(page.from.seat);
        let merged = self.standing.peers[seat].merged;
        let swept = self.swept(seat);
        match parcel {
            Some(parcel) if merged < page.through && page.through <= swept => {
                Outcome::Swept { through: swept, is_full: parcel.is_partial }
            }
            _ => Outcome::Merged(merged),
        }
    }

    /// Notes that a whole page was merged. If it is the sender's last, this region has caught up with the sender.
    fn note_merged(&mut self, page: &Page, parcel: Option<&Parcel>, now: Timestamp) {
        let seat = usize::from(page.from.seat);
        let peer = &mut self.standing.peers[seat];
        let link = &mut self.links.seats[seat];
        peer.merged = page.through;
        let Some(end) = page.end else { return };
        // This parcel is outdated, as a newer one has arrived. Keys that were written since have moved past its end, so this
        // region has not caught up. A page without a parcel does not show that.
        if parcel.is_some() && page.through < link.heard {
            return;
        }
        let makes_progress = end.merged > peer.confirmed || end.merged == self.counts.last;
        if self.is_upgraded && (makes_progress || link.taken_at.is_none()) {
            link.taken_at = Some(now);
        }
        peer.caught_up_at = Some(now);
        peer.confirmed = peer.confirmed.max(end.merged);
        // A new region never sees the tombstones that the others have removed, but its writes must beat them, too.
        if self.stage() == Stage::Copying {
            self.raise_floor(&end.floor);
            self.counts.time = self.counts.time.max(self.floor());
        }
        // A digest that was rebuilt from a checkpoint does not know that the sender still lacks a removed tombstone.
        if let Some(parcel) = parcel
            && self.tidied() <= end.merged
        {
            self.counts.digest.compare(page.from.seat, end.merged, &parcel.digest);
        }
    }
}
