//! [`Layout`]: which keys one request can reach, as far as a client knows.

use std::sync::Arc;

use quorate_client::shards::HOME;
use quorate_protocol::shard::{Map, ShardId, Slot, slot_of};

use crate::redis::resp::Bytes;

/// All keys of a group are at one destination.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::redis) enum Destination {
    /// A cluster without shards is [`HOME`].
    Shard(ShardId),
    /// For a unit that names no key, in a sharded cluster. It runs alone.
    Anywhere,
}

impl Destination {
    pub(in crate::redis) fn shard(self) -> Option<ShardId> {
        match self {
            Self::Shard(shard) => Some(shard),
            Self::Anywhere => None,
        }
    }
}

#[derive(Clone, PartialEq, Eq)]
pub(in crate::redis) struct Layout {
    /// Whether what is atomic has to stay within one slot.
    pub(in crate::redis) is_sharded: bool,
    pub(super) map: Option<Arc<Map>>,
}

impl Layout {
    fn owner(&self, slot: Slot) -> ShardId {
        self.map.as_ref().map_or(HOME, |map| map.owner(slot).shard)
    }

    pub(in crate::redis) fn destination(&self, key: &[u8]) -> Destination {
        let slot = if self.is_sharded { slot_of(key) } else { None };
        Destination::Shard(self.owner(slot.unwrap_or(0)))
    }

    /// The destination of all these keys; none if they have several.
    pub(in crate::redis) fn common_destination<'a>(
        &self,
        keys: impl Iterator<Item = &'a Bytes>,
    ) -> Option<Destination> {
        if !self.is_sharded {
            return Some(Destination::Shard(self.owner(0)));
        }
        let mut destinations = keys.map(|key| self.destination(key));
        let first = destinations.next().unwrap_or(Destination::Anywhere);
        destinations.all(|destination| destination == first).then_some(first)
    }
}

pub(super) fn are_in_one_slot<'a>(mut keys: impl Iterator<Item = &'a Bytes>) -> bool {
    keys.next().is_none_or(|first| keys.all(|key| key == first || slot_of(key) == slot_of(first)))
}
