//! Divides a node's disk space between the checkpoints and the log. All numbers are bytes.

use std::time::Duration;

use quorate_protocol::room::Lack;

use crate::storage::log::{LogQuota, SEGMENT_BYTES, Throttle};

/// Room for the log never counts as short if it exceeds the next checkpoint by this much.
pub(super) const AMPLE_BYTES: u64 = 256 << 20;

/// The log leaves this much, and a small part of a checkpoint, for small files and for the file system's own needs.
const MARGIN_BYTES: u64 = 2 << 20;

/// Beyond its size, a checkpoint takes a block for the file of checksums, and the rest of its own last block.
const CHECKPOINT_OVERHEAD_BYTES: u64 = 8 << 10;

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

/// The usable space with which a node stays within each of these limits, for programs that share its disk.
pub(crate) struct DiskNeeds {
    pub(crate) planned: u64,
    pub(crate) not_low: u64,
    pub(crate) writable: u64,
}

impl DiskNeeds {
    /// `kept` is the newest checkpoint and the log after it, which only another checkpoint can free.
    pub(crate) fn of(data: u64, kept: u64) -> Self {
        let for_growth = data.div_ceil(4) * 9 + 2 * MARGIN_BYTES;
        let for_checkpoint = kept + data + CHECKPOINT_OVERHEAD_BYTES + MARGIN_BYTES;
        Self {
            planned: needed_bytes(data),
            not_low: 3 * data + LOW_BYTES,
            writable: for_growth.max(for_checkpoint),
        }
    }
}

/// What a disk lacks if it has room for `limit` bytes of data. Refusals and all reports follow from this.
pub(super) fn lack(data: u64, limit: Option<u64>) -> Lack {
    match limit {
        Some(0) => Lack::Checkpoint,
        Some(limit) if data > limit => Lack::Growth,
        _ => Lack::Nothing,
    }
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
    /// A lower bound of that size.
    pub(super) data_min: u64,
    pub(super) spares: u64,
    /// All segments, those that the newest checkpoint covers, and those that only a new one would cover.
    pub(super) log: u64,
    pub(super) covered: u64,
    pub(super) freeable: u64,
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

    /// Whether a regular checkpoint has to wait, until the older one has gone or the disk has more room.
    pub(crate) fn skips_regular(&self) -> bool {
        self.older > 0 && self.is_short() || !self.may_fit_checkpoint()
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

    /// Whether a checkpoint that begins now could fit. One that cannot would fill the disk, also for other programs.
    pub(crate) fn may_fit_checkpoint(&self) -> bool {
        self.usable >= self.older + self.newest + self.log + self.data_min + CHECKPOINT_OVERHEAD_BYTES
    }

    /// The data for which the disk has room; 0 if the next checkpoint does not fit.
    pub(super) fn data_bytes_max(&self) -> u64 {
        if self.can_make_room() { data_bytes_max(self.usable) } else { 0 }
    }

    /// `sync_max` bounds how slow a throttle may make the disk seem.
    pub(super) fn quota(&self, sync_max: Duration) -> LogQuota {
        // The older checkpoint gives way to one that has not begun yet. Data that is added meanwhile needs room in the next.
        let others = self.taking.map_or(self.older.max(self.data), |next| self.older + next.max(self.data));
        let bytes = self.left_beside(others);
        // If waiting frees nothing, only deletes can help, and they need the log.
        let is_hard_limit = self.reclaimable() > 0 && self.can_make_room();
        LogQuota {
            bytes,
            is_hard_limit,
            throttle: self.throttle(bytes, sync_max).filter(|_| is_hard_limit),
            may_keep_spares: self.log_room_bytes().saturating_sub(self.spares)
                >= self.wanted_room_bytes(u64::MAX),
        }
    }

    /// Slows the log down in the last quarter of the room at which space began to count as short.
    fn throttle(&self, quota_bytes: u64, sync_max: Duration) -> Option<Throttle> {
        let below_bytes = self.wanted_room_bytes(self.reclaimable()) / 4;
        (quota_bytes.saturating_sub(self.log) < below_bytes).then_some(Throttle { below_bytes, sync_max })
    }

    /// Whether the next checkpoint fits once all reclaimable space is freed.
    fn can_make_room(&self) -> bool {
        let needed_log = self.log.saturating_sub(self.covered);
        self.usable >= self.newest + self.next_checkpoint_bytes() + needed_log + CHECKPOINT_OVERHEAD_BYTES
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seven_times_the_data_plus_512_mib_keep_two_checkpoints_until_the_next_is_due() {
        for data in [16 << 20, 128 << 20, 400 << 20, 64 << 30] {
            let between = u64::max(data, 128 << 20);
            let files = Budget { older: data, newest: data, data, data_min: data, ..Budget::default() };
            let usable = 7 * data + (512 << 20);
            let due = Budget { usable, log: 2 * between, covered: between, freeable: between, ..files };
            assert!(!due.is_short() && !due.skips_regular(), "{due:?}");
        }
    }

    #[test]
    fn the_needs_that_other_programs_respect_are_the_limits_of_the_budget() {
        for (data, log) in [(1, 0), (5 << 20, 40 << 20), (64 << 30, 1 << 30)] {
            let needs = DiskNeeds::of(data, data + log);
            let with = |usable| Budget { usable, newest: data, data, log, ..Budget::default() };
            assert!(!with(needs.not_low).is_low() && with(needs.not_low - 1).is_low());
            assert_eq!(lack(data, Some(with(needs.writable).data_bytes_max())), Lack::Nothing);
            assert_ne!(
                lack(data, Some(with(needs.writable - MARGIN_BYTES - 1).data_bytes_max())),
                Lack::Nothing
            );
        }
    }

    #[test]
    fn a_checkpoint_that_lacks_a_block_for_the_checksums_neither_begins_nor_is_waited_for() {
        let files =
            Budget { data: 710, data_min: 683, log: 160 << 10, freeable: 144 << 10, ..Budget::default() };
        for (free, fits) in [(4 << 10, false), (12 << 10, true)] {
            let budget = Budget { usable: files.log + free, ..files };
            assert_eq!(
                (budget.may_fit_checkpoint(), budget.quota(Duration::MAX).is_hard_limit),
                (fits, fits)
            );
        }
    }

    #[test]
    fn the_log_slows_down_only_near_its_quota_and_only_if_space_can_be_freed() {
        let is_throttled = |log_mib: u64, freeable_mib: u64| {
            let files =
                Budget { usable: 4096 << 20, newest: 860 << 20, data: 860 << 20, ..Budget::default() };
            let budget = Budget { log: log_mib << 20, freeable: freeable_mib << 20, ..files };
            budget.quota(Duration::MAX).throttle.is_some()
        };
        assert!(!is_throttled(2000, 2000));
        assert!(is_throttled(2200, 2200));
        assert!(!is_throttled(2200, 0));
    }

    #[test]
    fn the_older_checkpoint_exceeds_the_plan_only_beside_the_next_one_of_a_large_store() {
        let for_followers = 4 << 30;
        for (data_mib, log_mib, exceeds) in [(0, 448, false), (128, 512, false), (400, 1024, true)] {
            let data = data_mib << 20;
            let log = (log_mib << 20) + for_followers;
            let due = Budget { older: data, newest: data, data, log, ..Budget::default() };
            assert!(!due.exceeds_plan(for_followers));
            assert_eq!(Budget { taking: Some(data), ..due }.exceeds_plan(for_followers), exceeds);
        }
    }
}
