//! Bounds the memory of the old values that the store keeps while a checkpoint is written.
//!
//! They never make a store count as full. They may take the memory that the store leaves free, and 1/16 of the limit
//! more. As they grow, the checkpoint gives way in steps:
//!
//! 1. It is written as fast as the disk allows, whatever its rate.
//! 2. It is given up. The log stays until the next one.
//! 3. That one must succeed, or the log would fill the disk. It hurries from its start. If that is not enough, entries
//!    are applied only as it advances, so writes get slower but do not stop.

use super::Storage;
use crate::node::effects::Effects;

/// A checkpoint hurries once the old values take this part of their room.
const HURRY_PART: u64 = 8;

/// How short of memory checkpoints have been since the last one that succeeded.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Pressure {
    None,
    Hurried,
    GivenUp,
}

impl Storage {
    /// Hurries the checkpoint under way or gives it up, if its old values take too much memory.
    #[inline]
    pub(crate) fn bound_snapshot(&mut self, effects: &mut impl Effects) {
        self.memory.is_throttled = self.waits_for_checkpoint();
        if self.store.snapshot_progress().is_none() || self.pressure == Pressure::GivenUp {
            return;
        }
        let (saved, room) = (self.store.saved_bytes(), self.room_for_saved(1.0));
        if saved > room {
            tracing::warn!(
                "a checkpoint is cancelled, because the keys that have changed meanwhile take too much memory. The \
                 next one may slow writes down. If this repeats, raise --memory-mib"
            );
            self.pressure = Pressure::GivenUp;
            effects.discard_snapshot(self.store.end_snapshot());
            effects.give_up_checkpoint();
        } else if saved > room / HURRY_PART {
            self.pressure = Pressure::Hurried;
        }
    }

    /// Whether the checkpoint under way must advance before further entries are applied.
    #[inline]
    pub(super) fn waits_for_checkpoint(&self) -> bool {
        let is_behind = |progress| self.store.saved_bytes() > self.room_for_saved(progress);
        self.pressure == Pressure::GivenUp && self.store.snapshot_progress().is_some_and(is_behind)
    }

    /// The memory that old values may take, with this part of what is allowed above the limit.
    fn room_for_saved(&self, part: f64) -> u64 {
        let free = self.memory.bytes_max().saturating_sub(self.store.memory_bytes());
        free.saturating_add((self.memory.margin() as f64 * part) as u64)
    }
}
