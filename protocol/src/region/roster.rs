//! [`Roster`]: which clusters share which keys.

use serde::{Deserialize, Serialize};

use crate::message::bounded;
use crate::{ClusterId, limits, user};

/// The most regions that share keys.
pub const REGIONS_MAX: usize = 8;

/// The longest name of a region in bytes.
pub const NAME_BYTES_MAX: usize = user::NAME_LETTERS_MAX;

/// A region's place in the roster and in stamps, below [`REGIONS_MAX`]. A later region may get it again.
#[doc(alias = "member slot")]
pub type Seat = u8;

/// For each seat, how often a region has taken it or left it. The number is odd while the seat is taken.
#[doc(alias = "epochs")]
pub type Turns = [u32; REGIONS_MAX];

/// Identifies a region among all that were ever in a roster.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Occupant {
    /// The region's member slot.
    pub seat: Seat,
    /// The turn with which it has taken the seat.
    pub turn: u32,
}

/// Where a region is.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Region {
    /// How often its addresses have changed.
    pub version: u32,
    /// The region's name, of the same form as that of a user.
    pub name: String,
    /// Addresses of its nodes for clients.
    #[serde(deserialize_with = "bounded::<_, _, { limits::REPLICAS_MAX as usize }>")]
    pub addresses: Vec<String>,
    /// The bytes of its [`ClusterId`].
    pub cluster: [u8; 16],
}

/// The regions that share keys. Each has a copy, and copies [merge](Self::merge) in any order.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[doc(alias = "membership")]
pub struct Roster {
    /// A random number that tells these regions from all others.
    pub id: u64,
    /// The keys that begin with this are shared.
    #[serde(with = "serde_bytes")]
    pub prefix: Vec<u8>,
    /// How long a tombstone stays after all regions have it, in milliseconds.
    pub keep_ms: u64,
    turns: Turns,
    regions: Box<[Option<Region>; REGIONS_MAX]>,
}

impl Roster {
    /// Creates a roster without regions.
    pub fn new(id: u64, prefix: Vec<u8>, keep_ms: u64) -> Self {
        Self { id, prefix, keep_ms, turns: Turns::default(), regions: Box::default() }
    }

    /// Whether a key is shared.
    #[inline]
    pub fn shares(&self, key: &[u8]) -> bool {
        key.starts_with(&self.prefix) && !user::is_reserved(key)
    }

    /// The turn of each seat.
    pub fn turns(&self) -> Turns {
        self.turns
    }

    /// The region in a seat.
    pub fn occupant(&self, seat: Seat) -> Option<Occupant> {
        let turn = *self.turns.get(usize::from(seat))?;
        (turn % 2 == 1).then_some(Occupant { seat, turn })
    }

    /// Whether a region still has its seat.
    pub fn has(&self, region: Occupant) -> bool {
        self.occupant(region.seat) == Some(region)
    }

    /// All regions, in the order of their seats.
    pub fn regions(&self) -> impl Iterator<Item = (Occupant, &Region)> {
        (0..).zip(&*self.regions).filter_map(|(seat, region)| self.occupant(seat).zip(region.as_ref()))
    }

    /// The region that is this cluster.
    pub fn find(&self, cluster: ClusterId) -> Option<(Occupant, &Region)> {
        self.regions().find(|(_, region)| region.cluster == cluster.0)
    }

    /// Gives a cluster a seat, or new addresses if it has one. Returns none if no seat is free.
    pub fn add(&mut self, cluster: ClusterId, name: &str, addresses: &[String]) -> Option<Occupant> {
        let new = Region { version: 0, name: name.into(), addresses: addresses.into(), cluster: cluster.0 };
        if let Some((own, old)) = self.find(cluster) {
            let version = old.version + u32::from(old.addresses != new.addresses);
            self.regions[usize::from(own.seat)] = Some(Region { version, name: old.name.clone(), ..new });
            return Some(own);
        }
        // A seat that was used least keeps the writers of old stamps apart for longest.
        let free = (0..REGIONS_MAX).filter(|seat| self.regions[*seat].is_none());
        let seat = free.min_by_key(|seat| self.turns[*seat])?;
        (self.turns[seat], self.regions[seat]) = (self.turns[seat] + 1, Some(new));
        self.occupant(seat as Seat)
    }

    /// Frees the seat of a region.
    pub fn remove(&mut self, region: Occupant) {
        if self.has(region) {
            let seat = usize::from(region.seat);
            (self.turns[seat], self.regions[seat]) = (region.turn + 1, None);
        }
    }

    /// Takes what is newer in another copy. Returns whether anything was. If two clusters were given the same seat
    /// at once, neither keeps it.
    pub fn merge(&mut self, other: &Self) -> bool {
        let mut has_changed = false;
        for seat in (0..REGIONS_MAX).filter(|_| self.id == other.id) {
            let own = (self.turns[seat], &self.regions[seat]);
            let (turn, region) = match (own, (other.turns[seat], &other.regions[seat])) {
                ((turn, Some(own)), (other_turn, Some(other)))
                    if turn == other_turn && own.cluster != other.cluster =>
                {
                    (turn + 1, None)
                }
                (own, other) if other > own => (other.0, other.1.clone()),
                _ => continue,
            };
            self.turns[seat] = turn;
            self.regions[seat] = region;
            has_changed = true;
        }
        has_changed
    }

    /// Whether the roster is within its limits.
    pub fn is_valid(&self) -> bool {
        let is_valid = |region: &Region| {
            user::is_name(&region.name)
                && region.version < u32::MAX
                && (1..=limits::REPLICAS_MAX.into()).contains(&region.addresses.len())
                && region.addresses.iter().all(|address| address.len() <= limits::ADDRESS_BYTES_MAX)
        };
        let is_in_order = |(turn, region): (&u32, &Option<Region>)| {
            *turn < u32::MAX - 1 && region.is_some() == (turn % 2 == 1) && region.iter().all(is_valid)
        };
        self.prefix.len() <= user::PREFIX_BYTES_MAX
            && !user::is_reserved(&self.prefix)
            && self.keep_ms <= limits::TTL_MS_MAX
            && self.turns.iter().zip(&*self.regions).all(is_in_order)
    }
}
