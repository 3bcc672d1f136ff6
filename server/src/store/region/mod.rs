//! What a region knows about its shared keys besides their values: their stamps, in the order of their changes.
//!
//! All of it follows from the log, and is kept in reserved keys. So checkpoints have it, and reads stay as they are.
//!
//! | after `\0quorate\0region\0` | holds |
//! |---|---|
//! | `standing`, `counts` | [`Standing`] and [`Counts`] |
//! | `#`, position | the [`Change`] with that number. Each key has one, its latest |
//! | `=`, hash of a key | the position of that change |
//! | `conflict\0`, number | one of the latest conflicts |
//!
//! # Invariants
//!
//! - The rank of a key's version never falls, and a write beats all that its region has seen (R36).
//! - A region that has merged another up to a position has all its changes until then, or later versions (R37).
//! - A tombstone goes only when no older version can arrive, other than from a client below the floor (R38).

mod merge;
mod steps;

use quorate_protocol::extension::{Record, Timestamp};
use quorate_protocol::region::{
    CONFLICTS_KEPT, Content, End, Micros, Occupant, PAGE_VERSIONS_MAX, Page, Peer, Position, REGIONS_MAX,
    Roster, Stage, Stamp, State, Version, View,
};
use quorate_protocol::request::{Range, RangeEnd};
use quorate_protocol::{limits, parse};
use serde::{Deserialize, Serialize};

use super::{Growth, Store};

const ALL: &[u8] = b"\0quorate\0region\0";
const STANDING_KEY: &[u8] = b"\0quorate\0region\0standing";
const COUNTS_KEY: &[u8] = b"\0quorate\0region\0counts";

/// No two keys have the same hash of this size. A whole key may be too long for a prefix.
const HASH_BYTES: usize = 20;

/// The most bytes of a [`Change`] besides its key.
const CHANGE_BYTES_MAX: usize = 10 * (REGIONS_MAX + 4);

/// A page ends with the version that brings it to this size.
const PAGE_BYTES: usize = if cfg!(test) { 64 } else { 128 << 10 };

const _: () = assert!(
    limits::REQUEST_BYTES_MAX > PAGE_BYTES + limits::VALUE_BYTES_MAX + PAGE_VERSIONS_MAX * 128 + (64 << 10)
);

/// What the log says about a cluster that is a region.
#[derive(Debug)]
pub struct Region {
    standing: Standing,
    counts: Counts,
}

/// What only steps change. [`State`] explains most fields.
#[derive(Debug, Serialize, Deserialize)]
struct Standing {
    roster: Roster,
    own: Occupant,
    stage: Stage,
    peers: [Peer; REGIONS_MAX],
    /// The key from which the first region goes on to stamp the keys that it had; none once all have a stamp.
    unstamped: Option<Vec<u8>>,
    /// No change up to this one is a tombstone.
    tidied: Position,
    /// Includes each tombstone that was removed, and has the latest of their times.
    floor: Stamp,
}

/// What each write changes.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Counts {
    last: Position,
    /// The latest time in any stamp that the region has seen.
    time: Micros,
    changes: u64,
    tombstones: u64,
    conflicts: u64,
}

/// The latest change of a key.
#[derive(Debug, Serialize, Deserialize)]
struct Change<'a> {
    stamp: Stamp,
    is_tombstone: bool,
    /// The region that has sent exactly this version, and so need not get it back.
    from: Option<Occupant>,
    key: &'a [u8],
}

impl Region {
    /// All regions.
    pub fn roster(&self) -> &Roster {
        &self.standing.roster
    }

    /// Whether the region takes writes.
    pub fn stage(&self) -> Stage {
        self.standing.stage
    }

    /// Whether writes to a key get stamps.
    #[inline]
    pub fn shares(&self, key: &[u8]) -> bool {
        self.stage() != Stage::Left && self.roster().shares(key)
    }

    /// The region's last change.
    pub fn last(&self) -> Position {
        self.counts.last
    }

    /// The time that a write at `now` gets.
    pub fn next_time(&self, now: Timestamp) -> Micros {
        (now.min(limits::DEADLINE_MAX) * 1000).max(self.counts.time + 1)
    }

    /// The latest time of a tombstone that was removed.
    pub fn floor(&self) -> Micros {
        self.standing.floor.time
    }

    /// The last change up to which tombstones are of no use to other regions; none if there is no such tombstone.
    pub fn horizon(&self) -> Option<Position> {
        let horizon = self.others().map(|peer| peer.confirmed).fold(self.last(), Position::min);
        (self.counts.tombstones > 0 && horizon > self.tidied()).then_some(horizon)
    }

    /// The last change up to which tombstones were removed.
    pub fn tidied(&self) -> Position {
        self.standing.tidied
    }

    /// Whether there are stamps to be given to old keys, or to be removed.
    pub fn has_chores(&self) -> bool {
        self.standing.unstamped.is_some() || self.stage() == Stage::Left
    }

    /// What leaderless clients are told.
    pub fn view(&self) -> View {
        View { id: self.roster().id, own: self.standing.own.seat, turns: self.roster().turns() }
    }

    /// What clients may know of the region.
    pub fn state(&self) -> State {
        let Standing { ref roster, own, stage, peers, .. } = self.standing;
        let Counts { last, tombstones, conflicts, .. } = self.counts;
        State { roster: roster.clone(), own, stage, last, tombstones, conflicts, peers }
    }

    /// Whether changes go to and come from this region.
    pub fn knows(&self, other: Occupant) -> bool {
        self.stage() != Stage::Left && self.roster().has(other) && other != self.standing.own
    }

    fn others(&self) -> impl Iterator<Item = &Peer> {
        let others = self.roster().regions().filter(|(other, _)| *other != self.standing.own);
        others.map(|(other, _)| &self.standing.peers[usize::from(other.seat)])
    }
}

impl Store {
    /// What the log says about this cluster as a region; none if it is no region.
    #[inline]
    pub fn region(&self) -> Option<&Region> {
        self.region.as_deref()
    }

    /// The number of reserved keys that the store has because it is a region.
    pub fn region_keys(&self) -> u64 {
        self.region().map_or(0, |own| 2 + 2 * own.counts.changes + own.counts.conflicts.min(CONFLICTS_KEPT))
    }

    /// The version of a shared key; none if there is neither a value nor a tombstone.
    pub fn version(&self, key: &[u8]) -> Option<Version> {
        let stamp = self.change_of(key).map(|(_, change)| change.stamp);
        let content = self.content(key);
        (stamp.is_some() || content.is_some()).then(|| Version {
            key: key.into(),
            stamp: stamp.unwrap_or_default(),
            content,
        })
    }

    /// The changes after a position, for a region that this one [knows](Region::knows).
    pub fn page(&self, own: &Region, to: Occupant, after: Position) -> Page {
        let (mut versions, mut bytes, mut through) = (Vec::new(), 0, after);
        for (position, change) in self.changes_after(after).take(PAGE_VERSIONS_MAX) {
            if bytes >= PAGE_BYTES {
                break;
            }
            through = position;
            if change.from != Some(to) {
                let content = self.content(change.key);
                bytes += change.key.len() + content.as_ref().map_or(0, |its| its.value.len());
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

    /// The most that a write to a key adds to the store besides its value. That is nothing if it has a stamp, so a
    /// full region can still delete.
    #[cold]
    pub(crate) fn growth_of_stamp(&self, key: &[u8]) -> Growth {
        if !self.region().is_some_and(|own| own.shares(key)) || self.change_of(key).is_some() {
            return Growth::default();
        }
        let change = Growth::of_expiring(&change_key(0), key.len() + CHANGE_BYTES_MAX);
        change.and(Growth::of(&twin_key(key), &[0; size_of::<Position>()]))
    }

    /// Reads the region from its keys, after a checkpoint was loaded.
    pub(super) fn load_region(&mut self) {
        let region =
            || Some(Box::new(Region { standing: self.load(STANDING_KEY)?, counts: self.load(COUNTS_KEY)? }));
        self.region = self.is_extended.then(region).flatten();
    }

    fn content(&self, key: &[u8]) -> Option<Content> {
        self.get(key).map(|Record { kind, deadline, value, .. }| Content {
            kind,
            deadline,
            value: value.into(),
        })
    }

    fn change_of(&self, key: &[u8]) -> Option<(Position, Change<'_>)> {
        let position = self.load(&twin_key(key))?;
        Some((position, self.load(&change_key(position))?))
    }

    fn changes_after(&self, after: Position) -> impl Iterator<Item = (Position, Change<'_>)> {
        const CHANGES: &[u8] = b"\0quorate\0region\0#";
        let items = self.map.ascending(&change_key(after.saturating_add(1)));
        items.map_while(|item| {
            let position = Position::from_be_bytes(item.key.strip_prefix(CHANGES)?.try_into().ok()?);
            Some((position, parse(item.record.value).expect("only `record` writes this key")))
        })
    }

    /// Gives a key its next change, after its value has been set or removed.
    fn record(&mut self, counts: &mut Counts, key: &[u8], stamp: Stamp, from: Option<Occupant>) {
        let (twin, is_tombstone) = (twin_key(key), self.get(key).is_none());
        if let Some(position) = self.load(&twin) {
            self.forget(counts, position);
        }
        (counts.last, counts.time) = (counts.last + 1, counts.time.max(stamp.time));
        (counts.changes, counts.tombstones) =
            (counts.changes + 1, counts.tombstones + u64::from(is_tombstone));
        self.save(&twin, &counts.last);
        self.save(&change_key(counts.last), &Change { stamp, is_tombstone, from, key });
    }

    fn forget(&mut self, counts: &mut Counts, position: Position) {
        let key = change_key(position);
        let was_tombstone = self.load(&key).is_some_and(|change: Change<'_>| change.is_tombstone);
        (counts.changes, counts.tombstones) =
            (counts.changes - 1, counts.tombstones - u64::from(was_tombstone));
        self.discard(&key);
    }

    fn discard(&mut self, key: &[u8]) {
        self.remove(self.map.hash(key), key);
    }

    /// The keys of applications that begin with a prefix, from `start` on.
    fn shared_from<'a>(&'a self, start: &'a [u8], prefix: &'a [u8]) -> impl Iterator<Item = &'a [u8]> {
        self.scan_shown(&Range { start, end: RangeEnd::Prefix(prefix) }, false).map(|item| item.key)
    }
}

fn change_key(position: Position) -> [u8; ALL.len() + 1 + size_of::<Position>()] {
    key_of(b'#', &position.to_be_bytes())
}

fn twin_key(key: &[u8]) -> [u8; ALL.len() + 1 + HASH_BYTES] {
    key_of(b'=', &blake3::hash(key).as_bytes()[..HASH_BYTES])
}

fn key_of<const BYTES: usize>(kind: u8, rest: &[u8]) -> [u8; BYTES] {
    let mut key = [kind; BYTES];
    key[..ALL.len()].copy_from_slice(ALL);
    key[ALL.len() + 1..].copy_from_slice(rest);
    key
}
