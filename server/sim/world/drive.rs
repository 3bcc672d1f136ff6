//! The drive of a machine: its size, its speed, its other users and its faults. A [`SimDisk`] has its files.

use super::seed::{MICROSECOND, MILLISECOND, Moment, SECOND, below, now, one_of};
use crate::storage::disk::simulated::{Call, Failure, Fault, Room, SimDisk};

/// What the manual asks for, with the little data of a run. A smaller disk is a fault.
pub(super) const PLANNED_BYTES: u64 = 600 << 20;

#[derive(Clone, Copy, Debug)]
pub(crate) struct DiskPlan {
    pub(crate) bytes: u64,
    pub(crate) bytes_per_second: u64,
    /// The shortest time of a sync, and the longest random addition.
    pub(crate) delay: Moment,
    pub(crate) jitter: Moment,
    /// What each sync of a small file takes in addition, such as that of a vote.
    pub(crate) hard_state_sync: Moment,
    /// How many of 1000 syncs of the log take much longer, and by how much at most.
    pub(crate) slow_in_1000: u64,
    pub(crate) slow_max: Moment,
    /// While there are faults: how many of 100 jobs in the background may take some seconds.
    pub(crate) late_jobs_in_100: u64,
}

impl Default for DiskPlan {
    fn default() -> Self {
        Self {
            bytes: 100 << 30,
            bytes_per_second: 500 << 20,
            delay: MILLISECOND,
            jitter: 200 * MICROSECOND,
            hard_state_sync: 0,
            slow_in_1000: 0,
            slow_max: 0,
            late_jobs_in_100: 0,
        }
    }
}

impl DiskPlan {
    pub(crate) fn draw() -> Self {
        Self {
            bytes: one_of(&[5 << 20, PLANNED_BYTES, 100 << 30]),
            bytes_per_second: one_of(&[5 << 20, 500 << 20]),
            delay: one_of(&[20, 100, 500]) * MICROSECOND,
            jitter: one_of(&[50, 200, 2000]) * MICROSECOND,
            hard_state_sync: one_of(&[0, 0, 0, 0, 100, 300]) * MILLISECOND,
            slow_in_1000: one_of(&[0, 5, 50]),
            slow_max: one_of(&[100, 100, 500, 3000]) * MILLISECOND,
            late_jobs_in_100: one_of(&[0, 5, 50]),
        }
    }
}

#[derive(Default)]
pub(crate) struct Drive {
    pub(crate) plan: DiskPlan,
    /// The space that other programs have taken.
    pub(crate) foreign_bytes: u64,
    /// Until then, it does not answer.
    pub(crate) stalled_until: Moment,
    /// Until then, the sync of the log hangs, while small files get through.
    pub(crate) log_stalled_until: Moment,
    /// Until then, it takes no data although it shows free space, as under a quota.
    pub(crate) full_until: Moment,
    /// Whether the next sync of the log fails.
    pub(super) fails_sync: bool,
    /// Whether it becomes slow at the log's next write, and then the power fails.
    pub(super) crashes_in_write: bool,
}

impl Drive {
    pub(super) fn new(plan: DiskPlan) -> Self {
        Self { plan, ..Self::default() }
    }

    /// Whether a file may find no room.
    pub(crate) fn is_short(&self) -> bool {
        self.full_until > now() || self.foreign_bytes > 0
    }

    /// Draws the time of a write with its sync.
    pub(super) fn write_time(&self, bytes: usize) -> Moment {
        self.plan.delay + below(self.plan.jitter + 1) + bytes as u64 * SECOND / self.plan.bytes_per_second
    }

    /// Gives the files the room that they have now.
    pub(super) fn limit(&self, disk: &SimDisk) {
        disk.resize(self.plan.bytes.saturating_sub(self.foreign_bytes));
        disk.fill(match self.full_until > now() {
            false => Room::Any,
            true if self.full_until.is_multiple_of(2) => Room::Names,
            true => Room::None,
        });
    }

    /// What the log meets besides. It has its blocks in advance, but some file systems need new ones for each write.
    pub(super) fn fault_of_log(&self) -> Option<Fault> {
        let (call, failure) = match self.full_until % 3 {
            _ if self.fails_sync => (Call::Sync, Failure::Broken),
            _ if self.full_until <= now() => return None,
            0 => (Call::Write, Failure::Full),
            1 => (Call::Write, Failure::ShortThenFull),
            _ => return None,
        };
        Some(Fault { call, number: 1, failure, for_ever: failure == Failure::Full })
    }
}
