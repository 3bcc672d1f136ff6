//! Applies the steps of [`Step`]. One that does not fit the region's state changes nothing.
//!
//! The keys that the first region had before it joined get the time 0, so every later write wins against them.

use quorate_protocol::extension::Timestamp;
use quorate_protocol::region::{Outcome, Peer, Position, Roster, Stage, Stamp, Step, Version};
use quorate_protocol::request::{Range, RangeEnd};

use super::{
    ALL, COUNTS_KEY, Counts, LINKS_KEY, Link, Links, Region, STANDING_KEY, Standing, TIDY_KEYS, position_key,
};
use crate::storage::store::stored::ATTRIBUTES_BYTES;
use crate::storage::store::{History, Key, Store};
use crate::support::mutant::{Mutant, is_on};

impl Store {
    /// Whether the store has keys of applications that begin with a prefix.
    pub(crate) fn has_keys_in(&self, prefix: &[u8]) -> bool {
        self.shared_from(prefix, prefix).next().is_some()
    }

    /// Makes a region an ordinary cluster, because it is restored from a backup. The others may have forgotten
    /// deletes since.
    pub(crate) fn forget_region(&mut self) {
        if self.region.take().is_some() {
            while self.remove_stamps() {}
        }
    }

    /// Applies the step of the entry that was last passed to [`advance_applied`](Store::advance_applied).
    #[cold]
    pub(in crate::storage::store) fn apply_region_step(&mut self, step: &Step, now: Timestamp) -> Outcome {
        // The region is taken out of the store meanwhile, so that both can be changed.
        let Some(mut region) = self.region.take().or_else(|| self.join_regions(step)) else {
            return Outcome::Unfit;
        };
        self.history.make_room(self.applied, step.versions().iter().map(bytes_in_history).sum());
        region.is_upgraded |= step.upgrades();
        if region.stage() == Stage::Left && matches!(step, Step::Tidy(_)) {
            let has_stamps = self.remove_stamps();
            if !has_stamps {
                // The cluster is an ordinary one again, so the region is not put back.
                return Outcome::Done;
            }
        }
        let outcome = self.run_step(&mut region, step, now);
        if region.stage() == Stage::Copying && region.has_caught_up_with_all() {
            region.standing.stage = Stage::Serving;
        }
        // A client's version changes only the counts, like any other write.
        if !matches!(step, Step::Put(_)) {
            self.save(STANDING_KEY, &region.standing);
            if region.is_upgraded {
                self.save(LINKS_KEY, &region.links);
            }
        }
        self.save(COUNTS_KEY, &region.counts);
        self.region = Some(region);
        outcome
    }

    #[deny(clippy::wildcard_enum_match_arm)]
    fn run_step(&mut self, region: &mut Region, step: &Step, now: Timestamp) -> Outcome {
        match step {
            _ if region.stage() == Stage::Left => Outcome::Unfit,
            Step::Join { roster, .. } | Step::Learn(roster) => region.learn(roster),
            Step::Upgrade => Outcome::Done,
            Step::SetConditions(conditions) => {
                region.links.conditions = *conditions;
                Outcome::Done
            }
            Step::Dismiss(occupant) if *occupant != region.standing.own => Outcome::Unfit,
            Step::Close | Step::Dismiss(_) => {
                region.standing.stage = Stage::Closed;
                Outcome::Done
            }
            Step::Merge(page) => self.merge_page(region, page, None, now),
            Step::Deliver(parcel) => self.merge_page(region, &parcel.page, Some(parcel), now),
            Step::Put(version) if region.stage() == Stage::Serving && region.shares(&version.key) => {
                self.put_version(region, version, now)
            }
            Step::Put(_) => Outcome::Unfit,
            Step::Tidy(_) if region.standing.unstamped.is_some() => self.stamp_old_keys(region),
            Step::Tidy(through) => self.remove_tombstones(region.horizon().min(Some(*through)), region, now),
            Step::Purge(through) => {
                self.remove_tombstones(region.swept_horizon().min(Some(*through)), region, now)
            }
            _ => unreachable!("the server is built with the same version of the protocol's crate"),
        }
    }

    fn join_regions(&self, step: &Step) -> Option<Box<Region>> {
        let Step::Join { roster, own, is_first } = step else { return None };
        let has_keys = self.has_keys_in(&roster.prefix);
        // Two regions with unstamped values of one key could not tell which of them wins.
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
        let mut keys: Vec<_> =
            self.shared_from(&from, &standing.roster.prefix).take(TIDY_KEYS + 1).map(Key::from).collect();
        standing.unstamped = keys.split_off(keys.len().min(TIDY_KEYS)).pop().map(Key::into_vec);
        self.walked += keys.len() as u64;
        for key in keys {
            if self.change_of(&key).is_none() {
                self.record(counts, &key, Stamp::default(), None);
            }
        }
        Outcome::Done
    }

    /// Removes the tombstones among the next few changes, as far as `through`.
    fn remove_tombstones(
        &mut self,
        through: Option<Position>,
        region: &mut Region,
        now: Timestamp,
    ) -> Outcome {
        let Some(through) = through else { return Outcome::Done };
        let confirmed = region.horizon();
        let mut changes =
            self.changes_after(region.tidied()).take_while(|(position, _)| *position <= through);
        let tombstones = changes.by_ref().take(TIDY_KEYS).filter(|(_, change)| change.is_tombstone);
        let tombstones: Vec<_> =
            tombstones.map(|(at, change)| (at, Key::from(change.key), change.stamp)).collect();
        let reached = changes.next().map_or(through, |(next, _)| next - 1);
        drop(changes);
        region.standing.tidied = region.tidied().max(reached);
        self.walked += tombstones.len() as u64;
        for (position, key, stamp) in tombstones {
            if !region.may_forget(&stamp, now) {
                // The tombstone gets a new position, so that a later search finds it again.
                self.record(&mut region.counts, &key, stamp, None);
                continue;
            }
            self.forget_change(&mut region.counts, position);
            self.discard(&position_key(&key));
            match Some(position) <= confirmed {
                true => region.raise_floor(&stamp),
                false => region.raise_time_of_floor(&stamp),
            }
        }
        Outcome::Done
    }

    /// Removes some of the region's reserved keys. Returns whether any are left.
    fn remove_stamps(&mut self) -> bool {
        let all = self.scan(&Range { start: ALL, end: RangeEnd::Prefix(ALL) });
        let keys: Vec<_> = all.take(TIDY_KEYS).map(|item| Key::from(item.key)).collect();
        self.walked += keys.len() as u64;
        keys.iter().for_each(|key| self.discard(key));
        self.get(STANDING_KEY).is_some() // It is the last of them.
    }
}

fn bytes_in_history(Version { key, content, .. }: &Version) -> usize {
    History::record_bytes(key, content.as_ref().map_or(0, |content| content.value.len() + ATTRIBUTES_BYTES))
}

impl Region {
    /// Merges another copy of the roster into this region's.
    pub(super) fn learn(&mut self, roster: &Roster) -> Outcome {
        let Standing { roster: known, own, stage, peers, .. } = &mut self.standing;
        let before = known.turns();
        known.merge(roster);
        for (seat, peer) in peers.iter_mut().enumerate() {
            // What was known about the last occupant of a seat says nothing about the next.
            if known.turns()[seat] != before[seat] {
                *peer = Peer::default();
                self.links.seats[seat] = Link::default();
                self.counts.digest.reseat(seat, self.counts.last);
            }
        }
        if !known.has(*own) {
            *stage = Stage::Left;
            self.counts = Counts::default();
        }
        if known.id == roster.id { Outcome::Done } else { Outcome::Unfit }
    }

    fn has_caught_up_with_all(&self) -> bool {
        self.other_seats().all(|seat| self.standing.peers[seat].caught_up_at.is_some())
    }
}
