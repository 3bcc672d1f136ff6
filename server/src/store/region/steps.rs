//! Applies the steps of [`Step`]. One that does not fit the region's state changes nothing.

use quorate_protocol::extension::Timestamp;
use quorate_protocol::region::{Outcome, Page, Peer, Position, Roster, Stage, Stamp, Step, Version};
use quorate_protocol::request::{Range, RangeEnd};

use super::{ALL, COUNTS_KEY, Counts, Region, STANDING_KEY, Standing, twin_key};
use crate::mutant::{Mutant, is_on};
use crate::store::stored::ATTRIBUTES_BYTES;
use crate::store::{Growth, History, Key, Store};

/// The most keys that one [`Step::Tidy`] handles. That takes about a millisecond.
const TIDY_KEYS: usize = if cfg!(test) { 4 } else { 512 };

impl Store {
    /// The most that a step can add to the store. The conflicts and the region's other keys are bounded, and do not
    /// count.
    pub(crate) fn growth_by_region(&self, step: &Step) -> Growth {
        if let Step::Tidy(_) = step
            && let Some(Standing { unstamped: Some(from), roster, .. }) =
                self.region().map(|own| &own.standing)
        {
            let keys = self.shared_from(from, &roster.prefix).take(TIDY_KEYS);
            return keys.map(|key| self.growth_of_stamp(key)).fold(Growth::default(), Growth::and);
        }
        let growth = |Version { key, content, .. }: &Version| {
            let value = content.as_ref().map(|its| Growth::of_expiring(key, its.value.len()));
            value.unwrap_or_default().and(self.growth_of_stamp(key))
        };
        step.versions().iter().map(growth).fold(Growth::default(), Growth::and)
    }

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

    /// Applies the step of the entry that was last passed to [`advance`](Store::advance).
    #[cold]
    #[deny(clippy::wildcard_enum_match_arm)]
    pub(in crate::store) fn apply_region_step(&mut self, step: &Step, now: Timestamp) -> Outcome {
        let Some(mut own) = self.region.take().or_else(|| self.join_regions(step)) else {
            return Outcome::Unfit;
        };
        let bytes = |Version { key, content, .. }: &Version| {
            History::record_bytes(key, content.as_ref().map_or(0, |its| its.value.len() + ATTRIBUTES_BYTES))
        };
        self.history.make_room(self.applied, step.versions().iter().map(bytes).sum());
        let outcome = match step {
            Step::Tidy(_) if own.stage() == Stage::Left && !self.remove_stamps() => return Outcome::Done,
            _ if own.stage() == Stage::Left => Outcome::Unfit,
            Step::Join { roster, .. } | Step::Learn(roster) => own.learn(roster),
            Step::Close => {
                own.standing.stage = Stage::Closed;
                Outcome::Done
            }
            Step::Merge(page) => self.merge_page(&mut own, page, now),
            Step::Put(version) if own.stage() == Stage::Serving && own.shares(&version.key) => {
                self.put_version(&mut own, version, now)
            }
            Step::Put(_) => Outcome::Unfit,
            Step::Tidy(_) if own.standing.unstamped.is_some() => self.stamp_old_keys(&mut own),
            Step::Tidy(through) => self.remove_tombstones(&mut own, *through),
            _ => unreachable!("the server is built with the same version of the protocol's crate"),
        };
        if own.stage() == Stage::Copying && own.others().all(|peer| peer.caught_up_at.is_some()) {
            own.standing.stage = Stage::Serving;
        }
        if !matches!(step, Step::Put(_)) {
            self.save(STANDING_KEY, &own.standing);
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
        Some(Box::new(Region { standing, counts: Counts::default() }))
    }

    fn merge_page(&mut self, own: &mut Region, page: &Page, now: Timestamp) -> Outcome {
        let is_ours = page.roster.as_ref().is_none_or(|roster| own.learn(roster) == Outcome::Done);
        let is_shared = page.versions.iter().all(|version| own.shares(&version.key));
        if !(is_ours && is_shared && page.to == own.standing.own && own.knows(page.from)) {
            return Outcome::Unfit;
        }
        let Region { standing: Standing { peers, stage, floor, .. }, counts } = own;
        let peer = &mut peers[usize::from(page.from.seat)];
        // A page that comes late may have a value whose tombstone is gone (R38).
        if (page.after..=page.through).contains(&peer.merged) {
            page.versions.iter().for_each(|version| self.merge(counts, version, Some(page.from), now));
            peer.merged = page.through;
            if let Some(end) = page.end {
                (peer.caught_up_at, peer.confirmed) = (Some(now), peer.confirmed.max(end.merged));
                if *stage == Stage::Copying {
                    *floor = raised(*floor, &end.floor);
                    counts.time = counts.time.max(floor.time);
                }
            }
        } else if is_on(Mutant::LatePageMerged) && page.through < peer.merged {
            page.versions.iter().for_each(|version| self.merge(counts, version, Some(page.from), now));
        } else if is_on(Mutant::TombstoneGoesOnceAllHaveIt) {
            peer.confirmed = peer.confirmed.max(page.end.map_or(0, |end| end.merged));
        }
        Outcome::Merged(peer.merged)
    }

    fn stamp_old_keys(&mut self, Region { standing, counts }: &mut Region) -> Outcome {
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

    fn remove_tombstones(&mut self, own: &mut Region, through: Position) -> Outcome {
        let Some(through) = own.horizon().map(|horizon| horizon.min(through)) else { return Outcome::Done };
        let Region { standing, counts } = own;
        let mut changes =
            self.changes_after(standing.tidied).take_while(|(position, _)| *position <= through);
        let tombstones = changes.by_ref().take(TIDY_KEYS).filter(|(_, change)| change.is_tombstone);
        let gone: Vec<_> = tombstones.map(|(at, change)| (at, twin_key(change.key), change.stamp)).collect();
        standing.tidied = standing.tidied.max(changes.next().map_or(through, |(next, _)| next - 1));
        drop(changes);
        self.walked += gone.len() as u64;
        for (position, twin, stamp) in gone {
            self.forget(counts, position);
            self.discard(&twin);
            standing.floor = raised(standing.floor, &stamp);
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
    fn learn(&mut self, roster: &Roster) -> Outcome {
        let Standing { roster: known, own, stage, peers, .. } = &mut self.standing;
        let before = known.turns();
        known.merge(roster);
        for (seat, peer) in peers.iter_mut().enumerate() {
            if known.turns()[seat] != before[seat] {
                *peer = Peer::default();
            }
        }
        if !known.has(*own) {
            (*stage, self.counts) = (Stage::Left, Counts::default());
        }
        if known.id == roster.id { Outcome::Done } else { Outcome::Unfit }
    }
}

fn raised(floor: Stamp, by: &Stamp) -> Stamp {
    Stamp { time: floor.time.max(by.time), ..floor.including(by) }
}
