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
use crate::mutant::{Mutant, is_on};
use crate::store::Store;

/// A page ends with the version that brings it to this size.
const PAGE_BYTES: usize = if cfg!(test) { 64 } else { 128 << 10 };

const _: () = assert!(
    limits::REQUEST_BYTES_MAX > PAGE_BYTES + limits::VALUE_BYTES_MAX + PAGE_VERSIONS_MAX * 128 + (64 << 10)
);

impl Store {
    /// The changes after a position, for a region that this one [knows](Region::knows).
    pub fn page(&self, own: &Region, to: Occupant, after: Position) -> Page {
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
        let Standing { ref roster, own: from, ref peers, ref unstamped, floor, .. } = own.standing;
        let is_last = self.changes_after(through).next().is_none();
        let end = End { merged: peers[usize::from(to.seat)].merged, floor };
        Page {
            roster: Some(roster.clone()),
            from,
            to,
            after,
            through: if is_last { own.last() } else { through },
            versions,
            end: (is_last && unstamped.is_none()).then_some(end),
        }
    }

    /// Like [`page`](Self::page), for an upgraded region. If it `compares`, a last page comes with the digest.
    pub fn parcel(
        &self,
        own: &Region,
        to: Occupant,
        after: Position,
        now: Timestamp,
        compares: bool,
    ) -> Parcel {
        let mut parcel = Parcel::new(self.page(own, to, after), now);
        parcel.swept = std::array::from_fn(|seat| own.swept(seat));
        parcel.acknowledged = own.acknowledged(to.seat.into());
        parcel.heard = own.links.seats[usize::from(to.seat)].read_at;
        if compares && parcel.page.end.is_some() {
            parcel.digest = own.counts.digest.to_bytes();
        }
        parcel
    }

    /// Merges a page, which is that of the parcel if there is one.
    pub(super) fn merge_page(
        &mut self,
        own: &mut Region,
        page: &Page,
        parcel: Option<&Parcel>,
        now: Timestamp,
    ) -> Outcome {
        if let Err(refusal) = own.check_page(page, parcel, now) {
            return refusal;
        }
        let seat = usize::from(page.from.seat);
        let (merged, swept) = (own.standing.peers[seat].merged, own.swept(seat));
        let covers = |position| (page.after..=page.through).contains(&position);
        // A page that comes late may have a value whose tombstone is gone (R38).
        if covers(merged) || parcel.is_some() && covers(swept) {
            if let Some(parcel) = parcel {
                let link = &mut own.links.seats[seat];
                link.read_at = link.read_at.max(parcel.swept[seat]);
            }
            if self.merge_versions(own, page, parcel, now) && covers(merged) {
                own.note_merged(page, parcel, now);
            } else if parcel.is_some() {
                own.links.seats[seat].swept = swept.max(page.through);
            }
        } else if is_on(Mutant::LatePageMerged) && page.through < merged {
            page.versions.iter().for_each(|version| self.merge(own, version, Some(page.from), now));
        } else if is_on(Mutant::TombstoneGoesOnceAllHaveIt) {
            let peer = &mut own.standing.peers[seat];
            peer.confirmed = peer.confirmed.max(page.end.map_or(0, |end| end.merged));
        }
        let (merged, through) = (own.standing.peers[seat].merged, own.swept(seat));
        match parcel.filter(|_| merged < page.through && page.through <= through) {
            Some(parcel) => Outcome::Swept { through, is_full: parcel.is_partial },
            None => Outcome::Merged(merged),
        }
    }

    /// Returns whether the region now has all that the sender had put on the page.
    fn merge_versions(
        &mut self,
        own: &mut Region,
        page: &Page,
        parcel: Option<&Parcel>,
        now: Timestamp,
    ) -> bool {
        let is_partial = parcel.is_some_and(|parcel| parcel.is_partial);
        let is_stale = own.is_stale(page, parcel) && !is_on(Mutant::StaleValueMerged);
        let mut is_whole = !is_partial;
        for version in &page.versions {
            if is_stale && (self.may_be_deleted(own, version) || self.may_be_replaced(own, version)) {
                is_whole = false;
            } else if is_partial && self.may_drop(own, version, now) {
                let link = &mut own.links.seats[usize::from(page.from.seat)];
                link.dropped = link.dropped.max(page.through);
                own.raise_floor(&version.stamp, false);
            } else if parcel.is_none() || !self.undo_early_expiry(own, version, now) {
                self.merge(own, version, Some(page.from), now);
            }
        }
        is_whole
    }

    /// Whether a version is a tombstone that the region can do without.
    pub(super) fn may_drop(&self, own: &Region, version: &Version, now: Timestamp) -> bool {
        let Version { key, stamp, content } = version;
        content.is_none()
            && self.get(key).is_none()
            && self.change_of(key).is_none()
            && own.may_forget(stamp, now)
    }
}

impl Region {
    /// Learns what a page says about its sender, and refuses it if no change may be taken from there.
    fn check_page(&mut self, page: &Page, parcel: Option<&Parcel>, now: Timestamp) -> Result<(), Outcome> {
        let is_ours = page.roster.as_ref().is_none_or(|roster| self.learn(roster) == Outcome::Done);
        let is_shared = page.versions.iter().all(|version| self.shares(&version.key));
        if !(is_ours && is_shared && page.to == self.standing.own && self.knows(page.from)) {
            return Err(Outcome::Unfit);
        }
        let seat = usize::from(page.from.seat);
        let Some(parcel) = parcel else {
            self.links.seats[seat].ahead_ms = None;
            return Ok(());
        };
        let acknowledged = parcel.swept[usize::from(page.to.seat)];
        // The sender has these numbers from committed states of this region, and a log only raises them (R42).
        if self.is_earlier_copy()
            || acknowledged.max(parcel.heard) > self.last()
            || parcel.acknowledged > self.swept(seat)
        {
            (self.links.is_earlier_copy, self.standing.stage) = (true, Stage::Closed);
            return Err(Outcome::EarlierCopy);
        }
        let (link, ahead_ms) = (&mut self.links.seats[seat], parcel.now.saturating_sub(now));
        (link.acknowledged, link.ahead_ms) = (link.acknowledged.max(acknowledged), Some(ahead_ms));
        if ahead_ms > SKEW_MS_MAX { Err(Outcome::ClockAhead) } else { Ok(()) }
    }

    /// Whether this region has forgotten deletes that the sender had not applied when it read the page.
    fn is_stale(&self, page: &Page, parcel: Option<&Parcel>) -> bool {
        let (own, sender) = (usize::from(page.to.seat), usize::from(page.from.seat));
        let applied = |seat: usize| match parcel {
            Some(parcel) if parcel.turns[seat] == self.roster().turns()[seat] => parcel.swept[seat],
            None if seat == own => self.standing.peers[sender].confirmed,
            _ => 0,
        };
        // A region that has joined since has never had the values of earlier tombstones.
        applied(own) < self.tidied().min(self.acknowledged(sender))
            || (0..REGIONS_MAX).any(|seat| applied(seat) < self.links.seats[seat].dropped)
    }

    fn note_merged(&mut self, page: &Page, parcel: Option<&Parcel>, now: Timestamp) {
        let seat = usize::from(page.from.seat);
        let (peer, link) = (&mut self.standing.peers[seat], &mut self.links.seats[seat]);
        peer.merged = page.through;
        // A page that was read after this one has left out the keys that changed in between, so they may be missing.
        // A page without a parcel does not say when it was read, so this goes unnoticed until its sender is upgraded.
        let Some(end) = page.end.filter(|_| parcel.is_none() || page.through >= link.read_at) else { return };
        let goes_on = end.merged > peer.confirmed || end.merged == self.counts.last;
        if self.is_upgraded && (goes_on || link.taken_at.is_none()) {
            link.taken_at = Some(now);
        }
        (peer.caught_up_at, peer.confirmed) = (Some(now), peer.confirmed.max(end.merged));
        if self.stage() == Stage::Copying {
            self.raise_floor(&end.floor, true);
            self.counts.time = self.counts.time.max(self.floor());
        }
        // A digest that was loaded does not know of tombstones that are gone.
        if let Some(parcel) = parcel.filter(|_| self.tidied() <= end.merged) {
            self.counts.digest.compare(page.from.seat, end.merged, &parcel.digest);
        }
    }
}
