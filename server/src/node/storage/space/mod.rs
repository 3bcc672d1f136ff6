//! The one owner of a node's disk space. It keeps room for the next checkpoint, as only a checkpoint frees log.
//!
//! As room gets [short](budget), these give way in order:
//!
//! 1. spare segments;
//! 2. the log for absent followers, and at last that for slow ones;
//! 3. the older checkpoint, and the log that only it needs;
//! 4. the log after the newest checkpoint, to a new one;
//! 5. writes that add data, and then all that write a value. Deletes go on, as they make the next checkpoint smaller.
//!
//! If the log fills its room before steps 1 to 4 have taken effect, writes slow down, and at last wait. They are not refused.
//!
//! No checkpoint begins that cannot fit into the measured room.
//!
//! A disk that reports itself full counts as having no room, whatever was measured. A quota may not show otherwise.
//! So that a quota of the planned size is not reached, the older checkpoint also goes early if three would exceed it.

mod admission;
mod budget;
mod problems;

use quorate_protocol::NodeId;
use quorate_protocol::room::Lack;
use quorate_protocol::vitals::{DiskSpace, Usage};

use super::{CheckpointInterval, Storage};
use crate::node::effects::Effects;
use crate::node::transfer_worker::TransferCommand;
use crate::replica::{Replica, Time};
use crate::storage::checkpoint;
use crate::storage::directory::Identity;
use crate::storage::log::{LogCommand, LogQuota};
use crate::storage::store::Growth;
use crate::storage::store::stored::ATTRIBUTES_BYTES;
use budget::{AMPLE_BYTES, Budget, low_from, needed_bytes};

pub(crate) use budget::{DiskNeeds, data_bytes_max};

const MEASURE_EVERY: Time = Time::from_secs(1);

/// The highest of this many measurements counts, as the space of a removed file comes back late.
const SAMPLES: usize = 3;

/// The verification that lets the older checkpoint go must end before the files have grown by this much. That is a
/// quarter of what the plan leaves beside two checkpoints and their log.
const VERIFICATION_GROWTH_BYTES: u64 = AMPLE_BYTES / 2;

/// What a node knows about the space on its disk.
#[derive(Debug, Default)]
pub(crate) struct Space {
    /// The free bytes at the last measurement; `None` if the disk does not say.
    free: Option<u64>,
    /// The free bytes plus those of this node's files. Only other programs change this sum, so it may be seconds old.
    usable: [u64; SAMPLES],
    /// The size of this node's files when the measurement under way began.
    measuring: Option<u64>,
    measure_at: Time,
    is_measured: bool,
    /// Whether a checkpoint has found the disk full since the last sweep.
    pub(super) was_full: bool,
    pub(super) is_pressed: bool,
    /// Whether the log slows down, to give the node the time to free space.
    is_throttled: bool,
    /// The size of the log and the finished checkpoints when the last verification began.
    bytes_at_verification: u64,
    is_low: bool,
    lack: Lack,
    /// The data for which this node has room, if that is known; 0 if its next checkpoint does not fit.
    data_bytes_max: Option<u64>,
    /// The same for the other voters that take entries.
    others: Vec<(NodeId, Option<u64>)>,
    /// The data for which n of the voters that take entries have room, if that is known.
    quorum_bytes_max: Option<u64>,
    /// The bytes of data for which both a write quorum and this node have room; `None` while writes need no check.
    limit: Option<u64>,
}

impl Space {
    /// Whether this node would refuse writes as the leader.
    pub(crate) fn is_lacking(&self) -> bool {
        self.lack != Lack::Nothing
    }

    pub(crate) fn data_bytes_max(&self) -> Option<u64> {
        self.data_bytes_max
    }

    /// Takes the limits that the other voters report, of those that take entries.
    pub(crate) fn hear_voters(&mut self, others: Vec<(NodeId, Option<u64>)>, is_voter: bool, quorum: u8) {
        let all = others.iter().map(|(_, limit)| *limit).chain(is_voter.then_some(self.data_bytes_max));
        let mut limits = Vec::from_iter(all.map(|limit| limit.unwrap_or(u64::MAX)));
        limits.sort_unstable();
        self.quorum_bytes_max = limits.into_iter().nth_back(usize::from(quorum) - 1);
        self.others = others;
    }

    fn usable(&self) -> Option<u64> {
        self.free.and(self.usable.into_iter().max())
    }
}

impl Storage {
    /// Takes the result of [`Effects::measure_disk`].
    pub(crate) fn measured(&mut self, free: Option<u64>) {
        let own = self.own_bytes().min(self.space.measuring.take().unwrap_or(u64::MAX));
        let usable_max = own.saturating_add(free.unwrap_or(0));
        // A checkpoint that is being removed may count as free space already. The log would then take that space twice.
        let usable_min = usable_max.saturating_sub(self.checkpoints.removing_bytes());
        let usable = self.space.usable().map_or(usable_max, |last| last.clamp(usable_min, usable_max));
        (self.space.free, self.space.is_measured) = (free, true);
        self.space.usable.rotate_right(1);
        self.space.usable[0] = usable;
    }

    /// Called at each heartbeat interval. Frees disk space if it is short, and begins a checkpoint if one is due.
    pub(crate) fn keep_room(
        &mut self,
        now: Time,
        replica: &Replica,
        identity: &Identity,
        effects: &mut impl Effects,
    ) {
        // The first measurement gets one heartbeat interval, so that a start begins no checkpoint blindly.
        let is_first_sweep = self.space.measure_at.is_zero();
        if now >= self.space.measure_at && self.space.measuring.is_none() {
            (self.space.measuring, self.space.measure_at) = (Some(self.own_bytes()), now + MEASURE_EVERY);
            effects.measure_disk();
        }
        let (budget, applied) = (self.budget(replica), replica.applied());
        let is_full = std::mem::take(&mut self.space.was_full) || self.disk.stays_full();
        let is_short = is_full || budget.is_short();
        self.space.is_pressed = is_full || budget.is_pressed();
        self.update_shortage(&budget, replica.is_leader());
        self.checkpoints.skips_regular = budget.skips_regular();

        let quota = budget.quota(self.disk_stall / 2);
        let may_keep_spares = quota.may_keep_spares && !is_full && !self.disk.is_full();
        // Deletes do not need this follower. It keeps the room to receive a smaller checkpoint later.
        let drops_out = self.space.is_lacking()
            && !replica.is_leader()
            && self.space.quorum_bytes_max > self.space.data_bytes_max.max(Some(budget.data));
        // This also holds once the limit is lifted, as the log needs a moment to notice that.
        self.disk.will_free_space = !drops_out && self.checkpoints.retries.why().is_none();
        let throttle = quota.throttle.filter(|_| self.disk.will_free_space);
        self.space.is_throttled = throttle.is_some();
        self.reader.set_quota(LogQuota {
            may_keep_spares,
            is_hard_limit: quota.is_hard_limit || drops_out,
            throttle,
            ..quota
        });
        // A segment that was still in use, or not written yet, has outlasted the last drop. Those that damage has cut off
        // count as below any index. On a roomy disk they stay until the next drop, so that an operator can examine them.
        let spared = if is_short { 0 } else { self.reader.bytes_below(0) };
        let has_leftover = self.reader.bytes_below(self.dropped_before) > spared;
        if has_leftover || !may_keep_spares && budget.spares > 0 {
            effects.log(LogCommand::DropBefore(self.dropped_before));
        }
        self.update_receivers(now, replica);
        self.drop_log(replica, is_short || self.disk.is_full(), effects);
        // Each step waits for the space that the one before frees.
        let is_dropping = self.reader.bytes_below(self.dropped_before) > 0;
        let may_fit = budget.may_fit_checkpoint();
        let exceeds_plan = self.checkpoints.interval == CheckpointInterval::DEFAULT
            && budget.exceeds_plan(self.reader.bytes_below(self.checkpoints.covered()));
        if (is_full || exceeds_plan || is_short && !is_dropping)
            && let Some(newest) = self.checkpoints.begin_to_make_room(applied, is_full || !may_fit)
        {
            self.space.bytes_at_verification = budget.older + budget.newest + budget.log;
            effects.pace_verification(self.urgent_verification_bytes());
            return effects.transfer(TransferCommand::RemoveOlder { newest, applied });
        }
        effects.pace_verification(self.urgent_verification_bytes());
        let needs_room = !is_dropping && (budget.wants_checkpoint() || is_full && budget.freeable > 0);
        if may_fit && !is_first_sweep {
            self.begin_due_checkpoint(now, needs_room, replica, identity, effects);
        }
    }

    pub(super) fn budget(&self, replica: &Replica) -> Budget {
        let (older, newest, needed_from) = match self.checkpoints.file_bytes {
            [older, newest] if self.checkpoints.needs_older() => {
                (0, older + newest, self.checkpoints.covered())
            }
            [older, newest] => (older, newest, self.checkpoints.newest() + 1),
        };
        let covered = self.reader.bytes_below(needed_from);
        let data = checkpoint::expected_bytes(&self.store);
        let keys_without_ttl = self.store.keys().saturating_sub(self.store.expiring_keys());
        Budget {
            usable: self.space.usable().unwrap_or(u64::MAX),
            older,
            newest,
            taking: self.checkpoints.is_taking().then_some(self.checkpoints.planned_bytes),
            data,
            data_min: data - keys_without_ttl * ATTRIBUTES_BYTES as u64,
            spares: self.reader.spare_bytes(),
            freeable: self.reader.bytes_below(replica.applied() + 1).saturating_sub(covered),
            covered,
            log: self.reader.bytes(),
        }
    }

    /// How much of the newest checkpoint should be verified by now. A fixed rate would not do: with much data or heavy
    /// writes, the disk would be full before the older checkpoint goes.
    fn urgent_verification_bytes(&self) -> u64 {
        if self.space.is_pressed || self.disk.is_full() {
            return u64::MAX;
        }
        let grown =
            (self.checkpoints.bytes() + self.reader.bytes()).saturating_sub(self.space.bytes_at_verification);
        grown.saturating_mul(self.checkpoints.file_bytes[1].div_ceil(VERIFICATION_GROWTH_BYTES))
    }

    fn own_bytes(&self) -> u64 {
        self.checkpoints.bytes() + self.reader.bytes() + self.reader.spare_bytes()
    }

    /// Notes what the disk is too small for, and logs any change.
    fn update_shortage(&mut self, budget: &Budget, leads: bool) {
        self.space.data_bytes_max = self.space.usable().map(|_| budget.data_bytes_max());
        // Only applied data counts here, so that the rank of a leader is not below that of its equals.
        let lack = budget::lack(budget.data, self.space.data_bytes_max);
        if (self.space.is_low, self.space.lack) != (budget.is_low(), lack) {
            (self.space.is_low, self.space.lack) = (budget.is_low(), lack);
            match self.shortage_message(leads) {
                Some(text) => tracing::warn!("{text}"),
                None => tracing::info!("the disk has enough space again"),
            }
        }
        let limit = self.space.data_bytes_max.into_iter().chain(self.space.quorum_bytes_max).min();
        self.space.limit = limit.filter(|limit| *limit < budget.data + AMPLE_BYTES);
    }

    pub(crate) fn disk_space(&self) -> DiskSpace {
        let mut space = DiskSpace::default();
        (space.free_bytes, space.usable_bytes) = (self.space.free, self.space.usable());
        space.needed_bytes = needed_bytes(checkpoint::expected_bytes(&self.store));
        space.failed_checkpoints = self.checkpoints.retries.failures;
        space
    }

    pub(crate) fn usage(&self) -> Usage {
        let mut usage = Usage::default();
        usage.memory_bytes = self.store.data_memory_bytes_with(Growth::default());
        usage.disk_bytes = checkpoint::expected_bytes(&self.store);
        usage.disk_bytes_max = self.space.usable().map(low_from);
        usage.is_disk_unmeasured = !self.space.is_measured;
        usage
    }
}
