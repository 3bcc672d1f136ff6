//! [`Map`]: where the shards are, and which of them has each slot.

use std::collections::BTreeMap;
use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::{SHARD_MAX, SLOTS, ShardId, Slot, Slots};
use crate::message::bounded;
use crate::{ClusterId, Index, limits};

/// The most bytes that the locations of all shards may take. With it, a map fits into a value.
const LOCATIONS_BYTES_MAX: usize = 512 << 10;

/// Where the shards are, and which of them has each slot.
///
/// A map is only a hint: a shard's own log says what it owns. Copies of a map [merge](Self::merge) to the same
/// result in any order, so each shard and each client keeps one, and none is the master.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(try_from = "Unchecked")]
pub struct Map {
    origin: ClusterId,
    locations: BTreeMap<ShardId, Location>,
    runs: Vec<Run>,
}

#[derive(Deserialize)]
struct Unchecked {
    origin: ClusterId,
    #[serde(deserialize_with = "bounded::<_, _, { SHARD_MAX as usize }>")]
    locations: Vec<(ShardId, Location)>,
    #[serde(deserialize_with = "bounded::<_, _, { SLOTS as usize }>")]
    runs: Vec<Run>,
}

/// The slots from `first` to the next run have this owner.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct Run {
    first: Slot,
    owner: Owner,
}

/// The shard that has a slot.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Owner {
    /// The [number](super::MoveId::number) of the move that has brought the slot there; 0 if it has never moved.
    pub number: Index,
    /// The shard.
    pub shard: ShardId,
}

/// Where a shard is.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Location {
    /// This rises with each change.
    pub version: u64,
    /// Whether the shard stays.
    pub standing: Standing,
    /// The cluster that is this shard. Clients refuse any other at these addresses.
    pub cluster: ClusterId,
    /// The `HOST:PORT` at which clients reach each of its nodes.
    #[serde(deserialize_with = "bounded::<_, _, { limits::REPLICAS_MAX as usize }>")]
    pub addresses: Vec<String>,
}

/// Whether a shard stays in its cluster.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Standing {
    /// The shard may get slots.
    Member,
    /// The shard is being removed, and gets no slots.
    Leaving,
    /// The shard has no slots left, and may be stopped.
    Removed,
}

impl Location {
    /// Creates the first location of a shard.
    pub fn new(cluster: ClusterId, addresses: Vec<String>) -> Self {
        Self { version: 0, standing: Standing::Member, cluster, addresses }
    }

    /// Of two locations of a shard, the one with the higher rank is kept.
    fn rank(&self) -> impl Ord {
        (self.version, self.standing, self.cluster.0, &self.addresses)
    }
}

impl Map {
    /// Creates a map in which these clusters are the shards 1, 2 and so on, with equal parts of the slots.
    ///
    /// # Panics
    ///
    /// Panics if there is no location, or if there are more than [`SHARD_MAX`].
    pub fn new(locations: Vec<Location>) -> Self {
        let count = locations.len();
        assert!((1..=SHARD_MAX.into()).contains(&count), "a map cannot have {count} shards");
        let run = |at: usize| Run {
            first: (at * usize::from(SLOTS) / count) as Slot,
            owner: Owner { number: 0, shard: at as ShardId + 1 },
        };
        let runs = (0..count).map(run).collect();
        Self { origin: locations[0].cluster, locations: (1..).zip(locations).collect(), runs }
    }

    /// The cluster that was the first shard. Maps of different origins are about different data.
    pub fn origin(&self) -> ClusterId {
        self.origin
    }

    /// The shards that are not removed, in ascending order.
    pub fn shards(&self) -> impl Iterator<Item = (ShardId, &Location)> {
        self.locations
            .iter()
            .map(|(id, location)| (*id, location))
            .filter(|(_, location)| location.standing != Standing::Removed)
    }

    /// Where a shard is, or was before it was removed.
    pub fn location(&self, shard: ShardId) -> Option<&Location> {
        self.locations.get(&shard)
    }

    /// Whether this cluster is the shard, or was until the shard was removed.
    pub fn names(&self, shard: ShardId, cluster: ClusterId) -> bool {
        self.location(shard).is_some_and(|location| location.cluster == cluster)
    }

    /// Makes the map lead nowhere. The text that stands for the addresses sorts before real ones, so these win a merge.
    pub fn hide_addresses(&mut self) {
        self.locations.values_mut().for_each(|location| location.addresses = vec!["(restored)".into()]);
    }

    /// The shard that has a slot.
    #[inline]
    pub fn owner(&self, slot: Slot) -> Owner {
        self.runs[self.runs.partition_point(|run| run.first <= slot) - 1].owner
    }

    /// All ranges of slots in ascending order, each with its owner.
    pub fn owners(&self) -> impl Iterator<Item = (Range<Slot>, Owner)> {
        let ends = self.runs.iter().skip(1).map(|run| run.first).chain([SLOTS]);
        self.runs.iter().zip(ends).map(|(run, end)| (run.first..end, run.owner))
    }

    /// The slots that a shard has.
    pub fn slots_of(&self, shard: ShardId) -> Slots {
        self.split(&Slots::all()).remove(&shard).unwrap_or_default()
    }

    /// Divides slots among the shards that have them.
    pub fn split(&self, slots: &Slots) -> BTreeMap<ShardId, Slots> {
        let mut parts = BTreeMap::<_, Slots>::new();
        self.pieces(slots).for_each(|(range, owner)| parts.entry(owner.shard).or_default().push(range));
        parts
    }

    /// The highest number of a move of these slots.
    pub fn last_move(&self, slots: &Slots) -> Index {
        self.pieces(slots).map(|(_, owner)| owner.number).max().unwrap_or(0)
    }

    /// Records where a shard is, unless the map knows a later location. Returns false if a map cannot hold it.
    pub fn locate(&mut self, shard: ShardId, location: &Location) -> bool {
        let mut locations = self.locations.clone();
        keep_later(&mut locations, shard, location);
        let fit = fit(&locations);
        if fit {
            self.locations = locations;
        }
        fit
    }

    /// Records that slots have moved, unless the map knows later moves of them, or does not know the shard.
    pub fn assign(&mut self, slots: &Slots, owner: Owner) {
        if self.locations.contains_key(&owner.shard) {
            let edges = slots.ranges().flat_map(|range| [range.start, range.end]);
            self.raise(edges, |slot| slots.contains(slot).then_some(owner));
        }
    }

    /// Adds what another copy knows. A map of another origin is ignored, and so is one with too many addresses.
    pub fn merge(&mut self, other: &Self) {
        let mut locations = self.locations.clone();
        other.locations.iter().for_each(|(shard, location)| keep_later(&mut locations, *shard, location));
        if other.origin == self.origin && fit(&locations) {
            self.locations = locations;
            self.raise(other.runs.iter().map(|run| run.first), |slot| Some(other.owner(slot)));
        }
    }

    /// Gives each slot the later of its two owners. `other` changes only at the `edges`.
    fn raise(&mut self, edges: impl Iterator<Item = Slot>, other: impl Fn(Slot) -> Option<Owner>) {
        let mut firsts: Vec<_> = self.runs.iter().map(|run| run.first).chain(edges).collect();
        firsts.sort_unstable();
        let run = |first| Run { first, owner: other(first).into_iter().fold(self.owner(first), Owner::max) };
        let mut runs: Vec<_> = firsts.into_iter().filter(|first| *first < SLOTS).map(run).collect();
        runs.dedup_by_key(|run| run.owner);
        self.runs = runs;
    }

    /// The ranges of these slots in ascending order, cut wherever the owner changes.
    fn pieces(&self, slots: &Slots) -> impl Iterator<Item = (Range<Slot>, Owner)> {
        slots.ranges().flat_map(|range| {
            let at = self.runs.partition_point(|run| run.first <= range.start) - 1;
            let ends = self.runs[at + 1..].iter().map(|run| run.first).chain([SLOTS]);
            let within = self.runs[at..].iter().zip(ends).take_while(move |(run, _)| run.first < range.end);
            within.map(move |(run, end)| (run.first.max(range.start)..end.min(range.end), run.owner))
        })
    }
}

fn keep_later(locations: &mut BTreeMap<ShardId, Location>, shard: ShardId, location: &Location) {
    if locations.get(&shard).is_none_or(|known| known.rank() < location.rank()) {
        locations.insert(shard, location.clone());
    }
}

fn fit(locations: &BTreeMap<ShardId, Location>) -> bool {
    let bytes =
        |location: &Location| 32 + location.addresses.iter().map(|address| 3 + address.len()).sum::<usize>();
    let is_valid = |(shard, location): (&ShardId, &Location)| {
        (1..=SHARD_MAX).contains(shard)
            && (1..=limits::REPLICAS_MAX.into()).contains(&location.addresses.len())
    };
    locations.iter().all(is_valid) && locations.values().map(bytes).sum::<usize>() <= LOCATIONS_BYTES_MAX
}

impl TryFrom<Unchecked> for Map {
    type Error = &'static str;

    fn try_from(Unchecked { origin, locations, runs }: Unchecked) -> Result<Self, Self::Error> {
        let locations = BTreeMap::from_iter(locations);
        let is_valid = fit(&locations)
            && runs.first().is_some_and(|run| run.first == 0)
            && runs.is_sorted_by(|run, next| run.first < next.first)
            && runs.iter().all(|run| run.first < SLOTS && locations.contains_key(&run.owner.shard));
        if is_valid { Ok(Self { origin, locations, runs }) } else { Err("no map of shards") }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    fn map(shards: u8) -> Map {
        Map::new((0..shards).map(|at| Location::new(ClusterId([at; 16]), vec![format!("h{at}:1")])).collect())
    }

    #[test]
    fn a_new_map_divides_the_slots_evenly() {
        let parts = map(3).split(&"0,5460-5461,16383".parse().unwrap());
        assert_eq!(format!("{parts:?}"), "{1: [0,5460], 2: [5461], 3: [16383]}");
    }

    #[test]
    fn a_map_ignores_other_origins_unknown_shards_and_too_many_addresses() {
        let (mut one, mut other) = (map(1), map(2));
        other.origin = ClusterId([9; 16]);
        one.merge(&other);
        one.assign(&Slots::all(), Owner { number: 5, shard: 2 });
        assert!(!one.locate(2, &Location::new(other.origin, vec!["h".repeat(LOCATIONS_BYTES_MAX)])));
        assert!(!one.locate(SHARD_MAX + 1, &Location::new(other.origin, vec!["h:1".into()])));
        assert_eq!(one, map(1));
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), cases: 64, ..Default::default() })]

        #[test]
        fn maps_merge_to_the_latest_moves_in_any_order(
            moves in prop::collection::vec((0..20u16, 0..20u16, 1..6u64, 1..=3u16), 0..8),
        ) {
            let moves: Vec<_> =
                moves.into_iter().map(|(a, b, number, shard)| (Slots::from(a..b), Owner { number, shard })).collect();
            let (mut assigned, mut merged) = (map(3), map(3));
            moves.iter().for_each(|(slots, owner)| assigned.assign(slots, *owner));
            for (slots, owner) in moves.iter().rev() {
                let mut copy = map(3);
                copy.assign(slots, *owner);
                merged.merge(&copy);
            }
            for slot in 0..21 {
                let owners = moves.iter().filter(|(slots, _)| slots.contains(slot)).map(|(_, owner)| *owner);
                prop_assert_eq!(merged.owner(slot), owners.fold(map(3).owner(slot), Owner::max));
            }
            prop_assert_eq!(crate::parse(&postcard::to_vec(&merged).unwrap()), Ok(assigned));
        }
    }
}
