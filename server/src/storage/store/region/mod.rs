//! What a region knows about its shared keys besides their values: their stamps, in the order of their changes.
//!
//! | term | meaning |
//! |---|---|
//! | stamp | When and where a key was written, and which writes of each region the writer knew of |
//! | version | A key's value or tombstone, with its stamp. Of two versions, the one with the higher *rank* wins |
//! | change | The latest version of a key in this region. Each new version replaces it, also one from elsewhere |
//! | position | The number of a change. It rises, so another region needs only the changes after the last that it has |
//! | seat | A region's number in the roster, and its index in the arrays here |
//! | page, parcel | Some consecutive changes. A parcel is a page with the facts that let its receiver check it |
//! | floor | The time of the latest tombstone that was removed. A value at or below it may be a deleted one |
//! | upgraded | Whether the region follows the rules for parcels. See "Storage" |
//!
//! Positions say how far two regions have come with each other. Seen from this region:
//!
//! | | all changes | at least the deletes |
//! |---|---|---|
//! | This region has applied the other's, up to | *merged* | *swept* |
//! | The other has applied this region's, up to | *confirmed* | *acknowledged* |
//!
//! The columns differ mainly during and after a lack of memory, which `pages` explains. A tombstone can go once all other
//! regions have confirmed it, and its time of keeping is over. The confirmed limit is the *horizon*,
//! and *tidied* is how far the removal has come.
//!
//! `merge` gives a key its next version, `pages` exchanges changes with other regions, and `steps` applies the log's
//! entries. `digest` finds regions that differ, and `sizes` predicts the memory of all this.
//!
//! # Storage
//!
//! All state follows from the log, and is kept in reserved keys. So checkpoints have it, and reads stay as they are.
//!
//! | after `\0quorate\0region\0` | holds |
//! |---|---|
//! | `standing`, `counts` | [`Standing`] and [`Counts`] |
//! | `links` | [`Links`], once the region is upgraded |
//! | `#`, position | the [`ChangeRecord`] with that number. Each key has one, its latest |
//! | `=`, hash of a key | the position of that change |
//! | `conflict\0`, number | one of the latest conflicts |
//!
//! Until a step *upgrades* the region, each entry must do exactly what it does in release 0.1.2, because old
//! entries are replayed.
//!
//! # Invariants
//!
//! - The rank of a key's version never falls, and a write beats all that its region has seen of the key (R36).
//! - A region that has merged another up to a position has all its changes until then, or later versions (R37).
//! - A tombstone goes only when no older version can arrive, other than from a client below the floor (R38).

mod digest;
mod merge;
mod pages;
mod sizes;
mod steps;

use quorate_protocol::extension::{Record, Timestamp};
use quorate_protocol::region::{
    CONFLICTS_KEPT, Conditions, Content, Micros, Occupant, Peer, Position, REGIONS_MAX, Roster, SKEW_MS_MAX,
    Stage, Stamp, State, Version, View,
};
use quorate_protocol::request::{Range, RangeEnd};
use quorate_protocol::{limits, parse};
use serde::{Deserialize, Serialize};

use super::Store;
use digest::Digest;

const ALL: &[u8] = b"\0quorate\0region\0";
const STANDING_KEY: &[u8] = b"\0quorate\0region\0standing";
const LINKS_KEY: &[u8] = b"\0quorate\0region\0links";
const COUNTS_KEY: &[u8] = b"\0quorate\0region\0counts";

/// No two keys have the same hash of this size. A whole key may be too long for a prefix.
const HASH_BYTES: usize = 20;

const SKEW_MAX: Micros = SKEW_MS_MAX * 1000;

/// The most keys that one step of tidying handles. That takes about a millisecond.
const TIDY_KEYS: usize = if cfg!(test) { 4 } else { 512 };

/// What the log says about a cluster that is a region.
#[derive(Debug)]
pub struct Region {
    standing: Standing,
    counts: Counts,
    links: Links,
    is_upgraded: bool,
}

/// The part of a region's state that only region steps in the log change, and writes do not. [`State`] explains most
/// fields.
#[derive(Debug, Serialize, Deserialize)]
struct Standing {
    roster: Roster,
    own: Occupant,
    stage: Stage,
    peers: [Peer; REGIONS_MAX],
    /// The first region may have had keys before it joined. It stamps them a few at a time, and this is the next one.
    unstamped: Option<Vec<u8>>,
    /// The tombstones up to this position were removed, so the next search begins after it.
    tidied: Position,
    /// Stands in for all removed tombstones, so that later writes still beat them and know of them.
    floor: Stamp,
}

/// The additional state of an upgraded region. Only region steps in the log change it.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Links {
    conditions: Conditions,
    is_earlier_copy: bool,
    seats: [Link; REGIONS_MAX],
}

/// What a region knows of another, besides its [`Peer`]. The module `pages` explains sweeping and dropping.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Link {
    /// This region has applied the other's deletes up to here, but may lack values.
    pub(crate) swept: Position,
    /// The highest last position that the other region has had in any accepted parcel. An older parcel that still
    /// arrives must not count as catching up. The number also goes back to the other, to show if that is an earlier copy.
    heard: Position,
    /// The end of the last page of the other region from which tombstones were dropped. A sender that has not applied
    /// the deletes up to here may still send their values.
    dropped: Position,
    /// The other region has applied this region's deletes up to here.
    acknowledged: Position,
    /// By how much the other region's clock was ahead in its last parcel; none if it last sent a page instead.
    pub(crate) ahead_ms: Option<u64>,
    /// When the other region last made progress with this region's changes, or had them all. If that is long ago, the
    /// replicator from here to there is probably down.
    pub(crate) taken_at: Option<Timestamp>,
}

/// The region's counters, which each write to a shared key updates.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Counts {
    last: Position,
    /// The latest time in any stamp that the region has seen. An upgraded one forgets a time that is far ahead.
    time: Micros,
    changes: u64,
    tombstones: u64,
    conflicts: u64,
    #[serde(skip)]
    digest: Digest,
}

/// The latest change of a key.
#[derive(Debug, Serialize, Deserialize)]
struct ChangeRecord<'a> {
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
    pub(crate) fn shares(&self, key: &[u8]) -> bool {
        self.stage() != Stage::Left && self.roster().shares(key)
    }

    /// The region's last change.
    pub fn last(&self) -> Position {
        self.counts.last
    }

    /// The time that a write at `now` gets, unless its key has a later one.
    pub(crate) fn next_time(&self, now: Timestamp) -> Micros {
        micros(now).max(self.time_seen(now).max(self.floor()) + 1)
    }

    /// The time against which stamps are judged: the clock, unless release 0.1.2 has left a floor far ahead of it. All
    /// writes must beat that floor, so their stamps must not count as wrong.
    fn present(&self, now: Timestamp) -> Micros {
        if self.floor() > micros(now) + SKEW_MAX { self.floor() } else { micros(now) }
    }

    /// The latest time in any stamp; 0 if the region is upgraded and that time is far ahead. Otherwise one stamp from a
    /// wrong clock would make all later stamps count up from it.
    fn time_seen(&self, now: Timestamp) -> Micros {
        let is_far_ahead = self.counts.time > self.present(now) + SKEW_MAX;
        if self.is_upgraded && is_far_ahead { 0 } else { self.counts.time }
    }

    /// Whether a tombstone may be removed. A tombstone from a wrong clock stays until its time, as all writes must beat
    /// the floor. Half the skew keeps the floor close to the next leader's clock, too.
    fn may_forget(&self, stamp: &Stamp, now: Timestamp) -> bool {
        !self.is_upgraded || stamp.time <= self.present(now) + SKEW_MAX / 2
    }

    /// Raises the floor to a removed tombstone that all regions have confirmed. This region then has every write that
    /// competed with the delete, so later writes may count as knowing of all that the delete knew.
    fn raise_floor(&mut self, to: &Stamp) {
        self.standing.floor = self.standing.floor.including(to);
        self.raise_time_of_floor(to);
    }

    /// Raises only the floor's time, for a tombstone that goes early. Competing writes may still arrive, and their
    /// conflicts would be hidden if later writes claimed to know of them.
    fn raise_time_of_floor(&mut self, to: &Stamp) {
        self.standing.floor.time = self.floor().max(to.time);
    }

    /// How many milliseconds the latest stamp is ahead of `now`.
    pub(crate) fn stamps_ahead_ms(&self, now: Timestamp) -> u64 {
        (self.counts.digest.latest.max(self.floor()) / 1000).saturating_sub(now)
    }

    pub(crate) fn is_upgraded(&self) -> bool {
        self.is_upgraded
    }

    pub(crate) fn conditions(&self) -> Conditions {
        self.links.conditions
    }

    /// Whether another region has shown that this one lacks changes that it once had.
    pub(crate) fn is_earlier_copy(&self) -> bool {
        self.links.is_earlier_copy
    }

    pub(crate) fn link(&self, other: Occupant) -> &Link {
        &self.links.seats[usize::from(other.seat)]
    }

    /// A lower bound for the keys that differ from those of another region, without lag as a cause.
    pub(crate) fn differences(&self, other: Occupant) -> usize {
        self.counts.digest.differences(other.seat)
    }

    /// Whether the region may sweep a parcel of `sender`. All third regions must send parcels, too: a page cannot show
    /// that its sender has the dropped deletes, so its old values would be held back for ever.
    pub(crate) fn may_sweep(&self, sender: Occupant) -> bool {
        self.other_seats().all(|seat| seat == usize::from(sender.seat) || self.gets_parcels(seat))
    }

    pub(crate) fn gets_parcels(&self, seat: usize) -> bool {
        self.links.seats.get(seat).is_some_and(|link| link.ahead_ms.is_some())
    }

    /// The latest time of a tombstone that was removed.
    pub fn floor(&self) -> Micros {
        self.standing.floor.time
    }

    /// The last change up to which tombstones are of no use to other regions; none if there is no such tombstone.
    pub(crate) fn horizon(&self) -> Option<Position> {
        self.horizon_by(|seat| self.standing.peers[seat].confirmed)
    }

    /// Like `horizon`, for a region whose memory is full: the other regions need only have applied the deletes.
    pub(crate) fn swept_horizon(&self) -> Option<Position> {
        self.horizon_by(|seat| self.acknowledged(seat)).filter(|_| self.is_upgraded)
    }

    fn horizon_by(&self, of_seat: impl Fn(usize) -> Position) -> Option<Position> {
        let horizon = self.other_seats().map(of_seat).fold(self.last(), Position::min);
        (self.counts.tombstones > 0 && horizon > self.tidied()).then_some(horizon)
    }

    /// The last change up to which tombstones were removed.
    pub(crate) fn tidied(&self) -> Position {
        self.standing.tidied
    }

    /// Whether keys from before the first region still need stamps, or a region that has left still has to remove its own.
    pub(crate) fn has_chores(&self) -> bool {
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

    /// Whether this region exchanges changes with the region `other`.
    pub(crate) fn knows(&self, other: Occupant) -> bool {
        self.stage() != Stage::Left && self.roster().has(other) && other != self.standing.own
    }

    /// The seats of the other regions.
    fn other_seats(&self) -> impl Iterator<Item = usize> {
        let others = self.roster().regions().filter(|(other, _)| *other != self.standing.own);
        others.map(|(other, _)| other.seat.into())
    }

    /// The position up to which this region has applied the deletes of the region in `seat`.
    fn swept(&self, seat: usize) -> Position {
        match seat == usize::from(self.standing.own.seat) {
            true => self.last(),
            false => self.links.seats[seat].swept.max(self.standing.peers[seat].merged),
        }
    }

    /// The position up to which the region in `seat` has applied this region's deletes.
    fn acknowledged(&self, seat: usize) -> Position {
        self.links.seats[seat].acknowledged.max(self.standing.peers[seat].confirmed)
    }
}

impl Store {
    /// What the log says about this cluster as a region; none if it is no region.
    #[inline]
    pub fn region(&self) -> Option<&Region> {
        self.region.as_deref()
    }

    /// The number of reserved keys that the store has because it is a region.
    pub(crate) fn region_keys(&self) -> u64 {
        self.region().map_or(0, |region| {
            // The standing and the counts, the links, two keys for each change, and the conflicts.
            2 + u64::from(region.is_upgraded)
                + 2 * region.counts.changes
                + region.counts.conflicts.min(CONFLICTS_KEPT)
        })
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

    /// Reads the region from its keys, after a checkpoint was loaded.
    pub(super) fn load_region(&mut self) {
        self.region = self.is_extended.then(|| self.stored_region()).flatten();
    }

    fn stored_region(&self) -> Option<Box<Region>> {
        let standing: Standing = self.load(STANDING_KEY)?;
        let mut counts: Counts = self.load(COUNTS_KEY)?;
        for (position, mut change) in self.changes_after(0) {
            // A removed region's seat may have a new occupant, which does need this change.
            change.from.take_if(|from| !standing.roster.has(*from));
            counts.digest.add(position, &change);
        }
        let links = self.load(LINKS_KEY);
        Some(Box::new(Region {
            standing,
            counts,
            is_upgraded: links.is_some(),
            links: links.unwrap_or_default(),
        }))
    }

    fn content(&self, key: &[u8]) -> Option<Content> {
        self.get(key).map(|Record { kind, deadline, value, .. }| Content {
            kind,
            deadline,
            value: value.into(),
        })
    }

    fn change_of(&self, key: &[u8]) -> Option<(Position, ChangeRecord<'_>)> {
        let position = self.load(&position_key(key))?;
        Some((position, self.load(&change_key(position))?))
    }

    fn changes_after(&self, after: Position) -> impl Iterator<Item = (Position, ChangeRecord<'_>)> {
        const CHANGES: &[u8] = b"\0quorate\0region\0#";
        let items = self.map.ascending(&change_key(after.saturating_add(1)));
        items.map_while(|item| {
            let position = Position::from_be_bytes(item.key.strip_prefix(CHANGES)?.try_into().ok()?);
            Some((position, parse(item.record.value).expect("only `record` writes this key")))
        })
    }

    /// Gives a key its next change, after its value has been set or removed.
    fn record(&mut self, counts: &mut Counts, key: &[u8], stamp: Stamp, from: Option<Occupant>) {
        let position_key = position_key(key);
        let is_tombstone = self.get(key).is_none();
        if let Some(position) = self.load(&position_key) {
            self.forget_change(counts, position);
        }
        counts.last += 1;
        counts.time = counts.time.max(stamp.time);
        counts.changes += 1;
        counts.tombstones += u64::from(is_tombstone);
        self.save(&position_key, &counts.last);
        let change = ChangeRecord { stamp, is_tombstone, from, key };
        counts.digest.add(counts.last, &change);
        self.save(&change_key(counts.last), &change);
    }

    fn forget_change(&mut self, counts: &mut Counts, position: Position) {
        let key = change_key(position);
        let change: ChangeRecord<'_> = self.load(&key).expect("each stamped key has its change");
        counts.digest.remove(&change);
        counts.changes -= 1;
        counts.tombstones -= u64::from(change.is_tombstone);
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

fn micros(now: Timestamp) -> Micros {
    now.min(limits::DEADLINE_MAX) * 1000
}

fn change_key(position: Position) -> [u8; ALL.len() + 1 + size_of::<Position>()] {
    key_of(b'#', &position.to_be_bytes())
}

/// The reserved key that holds the position of a key's change.
fn position_key(key: &[u8]) -> [u8; ALL.len() + 1 + HASH_BYTES] {
    key_of(b'=', &blake3::hash(key).as_bytes()[..HASH_BYTES])
}

fn key_of<const BYTES: usize>(kind: u8, rest: &[u8]) -> [u8; BYTES] {
    let mut key = [kind; BYTES];
    key[..ALL.len()].copy_from_slice(ALL);
    key[ALL.len() + 1..].copy_from_slice(rest);
    key
}
