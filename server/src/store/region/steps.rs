//! Applies the steps of [`Step`]. One that does not fit the region's state changes nothing.
//!
//! The keys that the first region had before it joined get the time 0, so every later write wins against them.

use quorate_protocol::extension::Timestamp;
use quorate_protocol::region::{Outcome, Peer, Position, Roster, Stage, Stamp, Step, Version};
use quorate_protocol::request::{Range, RangeEnd};

use super::{
    ALL, COUNTS_KEY, Counts, LINKS_KEY, Link, Links, Region, STANDING_KEY, Standing, TIDY_KEYS, twin_key,
};
use crate::mutant::{Mutant, is_on};
use crate::store::stored::ATTRIBUTES_BYTES;
use crate::store::{History, Key, Store};

impl Store {
    /// Whether the store has keys of applications that begin with a prefix.
    pub fn has_keys_in(&self, prefix: &[u8]) -> bool {
        self.shared_from(prefix, prefix).next().is_some()
    }

    /// Makes a region an ordinary cluster, because it is restored from a backup. The others may have forgotten
    /// deletes since.
    pub fn forget_region(&mut self) {
        if self.region.take().is_some() {
            while self.remove_stamps() {}
        }
    }

    /// Applies the step of the entry that was last passed to [`advance_applied`](Store::advance_applied).
    #[cold]
    #[deny(clippy::wildcard_enum_match_arm)]
    pub(in crate::store) fn apply_region_step(&mut self, step: &Step, now: Timestamp) -> Outcome {
        let Some(mut own) = self.region.take().or_else(|| self.join_regions(step)) else {
            return Outcome::Unfit;
        };
        let bytes = |Version { key, content, .. }: &Version| {
            History::record_bytes(
                key,
                content.as_ref().map_or(0, |content| content.value.len() + ATTRIBUTES_BYTES),
            )
        };
        self.history.make_room(self.applied, step.versions().iter().map(bytes).sum());
        own.is_upgraded |= step.upgrades();
        let outcome = match step {
            Step::Tidy(_) if own.stage() == Stage::Left && !self.remove_stamps() => return Outcome::Done,
            _ if own.stage() == Stage::Left => Outcome::Unfit,
            Step::Join { roster, .. } | Step::Learn(roster) => own.learn(roster),
            Step::Upgrade => Outcome::Done,
            Step::SetConditions(conditions) => {
                own.links.conditions = *conditions;
                Outcome::Done
            }
            Step::Dismiss(region) if *region != own.standing.own => Outcome::Unfit,
            Step::Close | Step::Dismiss(_) => {
                own.standing.stage = Stage::Closed;
                Outcome::Done
            }
            Step::Merge(page) => self.merge_page(&mut own, page, None, now),
            Step::Deliver(parcel) => self.merge_page(&mut own, &parcel.page, Some(parcel), now),
            Step::Put(version) if own.stage() == Stage::Serving && own.shares(&version.key) => {
                self.put_version(&mut own, version, now)
            }
            Step::Put(_) => Outcome::Unfit,
            Step::Tidy(_) if own.standing.unstamped.is_some() => self.stamp_old_keys(&mut own),
            Step::Tidy(through) => self.remove_tombstones(own.horizon().min(Some(*through)), &mut own, now),
            Step::Purge(through) => {
                self.remove_tombstones(own.swept_horizon().min(Some(*through)), &mut own, now)
            }
            _ => unreachable!("the server is built with the same version of the protocol's crate"),
        };
        if own.stage() == Stage::Copying
            && own.other_seats().all(|seat| own.standing.peers[seat].caught_up_at.is_some())
        {
            own.standing.stage = Stage::Serving;
        }
        if !matches!(step, Step::Put(_)) {
            self.save(STANDING_KEY, &own.standing);
            if own.is_upgraded {
                self.save(LINKS_KEY, &own.links);
            }
        }
        self.save(COUNTS_KEY, &own.counts);
        self.region = Some(own);
        outcome
    }

    fn join_regions(&self, step: &Step) -> Option<Box<Region>> {
        let Step::Join { roster, own, is_first } = step else { return None };
        let has_keys = self.has_keys_in(&roster.prefix);
        if self.shard().is_some() || has_keys && !is_first {
            return None;
        }
        let standing = Standing {
            roster: roster.clone(),
            own: roster.occupant(*own)?,
            stage: if *is_first || is_on(Mutant::EmptyMemberCounts) {
                Stage::Serving
            } else {
                Stage::Copying
            },
            peers: Default::default(),
            unstamped: has_keys.then(Vec::new),
            tidied: 0,
            floor: Stamp::default(),
        };
        Some(Box::new(Region {
            standing,
            counts: Counts::default(),
            links: Links::default(),
            is_upgraded: false,
        }))
    }

    fn stamp_old_keys(&mut self, Region { standing, counts, .. }: &mut Region) -> Outcome {
        let from = standing.unstamped.take().unwrap_or_default();
        let mut keys: Vec<_> = self
            .shared_from(&from, &standing.roster.prefix)
            .take(TIDY_KEYS + 1)
            .map(Key::from_slice)
            .collect();
        standing.unstamped = keys.split_off(keys.len().min(TIDY_KEYS)).pop().map(Key::into_vec);
        self.walked += keys.len() as u64;
        for key in keys {
            if self.change_of(&key).is_none() {
                self.record(counts, &key, Stamp::default(), None);
            }
        }
        Outcome::Done
    }

    fn remove_tombstones(&mut self, through: Option<Position>, own: &mut Region, now: Timestamp) -> Outcome {
        let Some(through) = through else { return Outcome::Done };
        let (confirmed, standing) = (own.horizon(), &mut own.standing);
        let mut changes =
            self.changes_after(standing.tidied).take_while(|(position, _)| *position <= through);
        let tombstones = changes.by_ref().take(TIDY_KEYS).filter(|(_, change)| change.is_tombstone);
        let gone: Vec<_> =
            tombstones.map(|(at, change)| (at, Key::from_slice(change.key), change.stamp)).collect();
        standing.tidied = standing.tidied.max(changes.next().map_or(through, |(next, _)| next - 1));
        drop(changes);
        self.walked += gone.len() as u64;
        for (position, key, stamp) in gone {
            if own.may_forget(&stamp, now) {
                self.forget_change(&mut own.counts, position);
                self.discard(&twin_key(&key));
                own.raise_floor(&stamp, Some(position) <= confirmed);
            } else {
                self.record(&mut own.counts, &key, stamp, None);
            }
        }
        Outcome::Done
    }

    /// Removes some of the region's reserved keys. Returns whether any are left.
    fn remove_stamps(&mut self) -> bool {
        let all = self.scan(&Range { start: ALL, end: RangeEnd::Prefix(ALL) });
        let keys: Vec<_> = all.take(TIDY_KEYS).map(|item| Key::from_slice(item.key)).collect();
        self.walked += keys.len() as u64;
        keys.iter().for_each(|key| self.discard(key));
        self.get(STANDING_KEY).is_some() // It is the last of them.
    }
}

impl Region {
    pub(super) fn learn(&mut self, roster: &Roster) -> Outcome {
        let Standing { roster: known, own, stage, peers, .. } = &mut self.standing;
        let before = known.turns();
        known.merge(roster);
        for (seat, peer) in peers.iter_mut().enumerate() {
            if known.turns()[seat] != before[seat] {
                (*peer, self.links.seats[seat]) = (Peer::default(), Link::default());
                self.counts.digest.reseat(seat, self.counts.last);
            }
        }
        if !known.has(*own) {
            (*stage, self.counts) = (Stage::Left, Counts::default());
        }
        if known.id == roster.id { Outcome::Done } else { Outcome::Unfit }
    }
}
