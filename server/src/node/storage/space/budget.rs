//! Divides a node's disk space between the checkpoints and the log. All numbers are bytes.

use crate::log::{Allowance, SEGMENT_BYTES};

/// Room for the log never counts as short if it exceeds the next checkpoint by this much.
pub(super) const AMPLE_BYTES: u64 = 256 << 20;

/// The log leaves this much, and a small part of a checkpoint, for small files and for the file system's own needs.
const MARGIN_BYTES: u64 = 2 << 20;

/// With less space than three checkpoints plus this many bytes, a node reports that its disk is too small.
const LOW_BYTES: u64 = 64 << 20;

/// The disk space with which no write is refused, if a checkpoint has this size. This is the manual's formula.
pub(super) fn needed_bytes(checkpoint: u64) -> u64 {
    4 * checkpoint + 2 * AMPLE_BYTES
}

/// The smallest checkpoint for which this space is low.
pub(super) fn low_from(usable: u64) -> u64 {
    usable.checked_sub(LOW_BYTES).map_or(0, |spare| spare / 3 + 1)
}

/// The largest checkpoint of which two fit, with a quarter of one for the log.
pub(crate) fn data_bytes_max(usable: u64) -> u64 {
    usable.saturating_sub(2 * MARGIN_BYTES) / 9 * 4
}

/// The space that a node can use, and its files.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Budget {
    /// The free space and the node's files together.
    pub(super) usable: u64,
    /// The two checkpoints on disk.
    pub(super) older: u64,
    pub(super) newest: u64,
    /// The full size of the checkpoint under way.
    pub(super) taking: Option<u64>,
    /// The size of a checkpoint that would begin now.
    pub(super) data: u64,
    pub(super) spares: u64,
    /// All segments, those that the newest checkpoint covers, and those that only a new one would cover.
    pub(super) log: u64,
    pub(super) covered: u64,
    pub(super) freeable: u64,
}

/// What a disk is too small for, even after all reclaimable space is freed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum Lack {
    #[default]
    Nothing,
    /// Two checkpoints of more data would not fit.
    Growth,
    /// The next checkpoint does not fit.
    Checkpoint,
}

impl Budget {
    /// Whether the log has less room than could be freed. So freeing begins when half of the room is used, and has the
    /// other half to take effect, on a disk of any size.
    pub(super) fn is_short(&self) -> bool {
        self.log_room_bytes() < self.wanted_room_bytes(self.reclaimable())
    }

    /// Whether the log has less than half of the room at which space begins to count as short.
    pub(super) fn is_pressed(&self) -> bool {
        self.log_room_bytes() < self.wanted_room_bytes(self.reclaimable()) / 2
    }

    /// Whether the older checkpoint has to go before another begins.
    pub(crate) fn waits_for_older(&self) -> bool {
        self.older > 0 && self.is_short()
    }

    pub(super) fn wants_checkpoint(&self) -> bool {
        self.log_room_bytes() < self.wanted_room_bytes(self.freeable)
    }

    /// Whether the checkpoint under way and another segment would take the files past the manual's formula, where a
    /// quota may lie that no measurement shows. The log that is kept only for followers has a setting of its own.
    pub(super) fn exceeds_plan(&self, log_for_followers: u64) -> bool {
        let log = self.log.saturating_sub(log_for_followers) + self.spares.max(SEGMENT_BYTES);
        let planned = needed_bytes(self.data.max(self.newest));
        self.taking.is_some_and(|next| self.older + self.newest + next + log > planned)
    }

    pub(super) fn is_low(&self) -> bool {
        self.data >= low_from(self.usable)
    }

    pub(super) fn lack(&self) -> Lack {
        if self.usable < self.newest + self.next_checkpoint_bytes() + self.log.saturating_sub(self.covered) {
            Lack::Checkpoint
        } else if self.data > data_bytes_max(self.usable) {
            Lack::Growth
        } else {
            Lack::Nothing
        }
    }

    pub(super) fn allowance(&self) -> Allowance {
        // The older checkpoint gives way to one that has not begun yet. Data that is added meanwhile needs room in the next.
        let others = self.taking.map_or(self.older.max(self.data), |next| self.older + next.max(self.data));
        Allowance {
            bytes: self.left_beside(others),
            // If waiting frees nothing, only deletes can help, and they need the log.
            is_firm: self.reclaimable() > 0 && self.lack() != Lack::Checkpoint,
            keeps_spares: self.log_room_bytes().saturating_sub(self.spares)
                >= self.wanted_room_bytes(u64::MAX),
        }
    }

    /// What the log can still take beside the next checkpoint, if no space is freed.
    fn log_room_bytes(&self) -> u64 {
        self.left_beside(self.older + self.next_checkpoint_bytes()).saturating_sub(self.log)
    }

    fn left_beside(&self, checkpoints: u64) -> u64 {
        self.usable
            .saturating_sub(self.newest + checkpoints + MARGIN_BYTES + self.next_checkpoint_bytes() / 64)
    }

    fn wanted_room_bytes(&self, reclaimable: u64) -> u64 {
        reclaimable.min(self.next_checkpoint_bytes() + AMPLE_BYTES)
    }

    fn reclaimable(&self) -> u64 {
        self.older + self.covered + self.freeable
    }

    fn next_checkpoint_bytes(&self) -> u64 {
        self.taking.unwrap_or(self.data)
    }
}
