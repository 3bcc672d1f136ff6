//! Decides when the node takes a checkpoint, and what the log may drop afterwards.

mod interval;

use quorate_protocol::Index;
use quorate_protocol::entry::Entry;

use super::retries::Retries;
use super::{Pressure, Storage};
use crate::node::effects::Effects;
use crate::node::events::NodeError;
use crate::replica::{Membership, Replica, Time};
use crate::storage::checkpoint::{self, BlockPace, CheckpointEvent, CheckpointHeader};
use crate::storage::directory::Identity;
use crate::storage::log::LogCommand;
use crate::storage::stagger::Stagger;
use crate::support::mutant::{Mutant, is_on};

pub(crate) use interval::CheckpointInterval;

/// A checkpoint that keeps up with the log grows by this many bytes for each byte of entries. So it is
/// usually finished long before the next one is due. PostgreSQL paces its checkpoints by its log, too.
const BYTES_PER_LOG_BYTE: u64 = 2;

/// A checkpoint makes up at most this many bytes in one iteration, so that requests do not wait long. If it falls
/// further behind, it ends later.
const BEHIND_BYTES_MAX: u64 = 4 << 20;

/// A checkpoint that has to hurry grows by at least this many bytes in an iteration.
const HURRIED_BYTES: u64 = 1 << 20;

/// The entry of a delete has at most this many bytes for each byte of keys and values that it removes, unless its keys
/// are very short or very few.
const DELETE_BYTES_FACTOR: u64 = 2;

/// The padding of a batch and the mark after it take up to this many bytes in the log's files.
const PADDING_BYTES_MAX: u64 = 8 << 10;

/// The padding of a delete is exempt up to this many times the size of its entry. That covers a shard's share of a
/// batch of keys. Deletes of single keys must count, or emptying a queue would fill the disk.
const PADDING_FACTOR_MAX: u64 = 16;

/// The stamps of the log's sectors add a byte to this many.
const BYTES_PER_STAMP_BYTE: u64 = 63;

/// Decides when a checkpoint is due.
#[derive(Debug)]
pub(crate) struct Checkpoints {
    pub(super) interval: CheckpointInterval,
    pub(super) stagger: Stagger,
    /// Whether the log reaches back before the newest checkpoint. The next one removes that history.
    pub(super) has_history: bool,
    /// Bytes of entries applied since the last checkpoint was due. Their extra work counts, too, as a start repeats it.
    bytes_since: u64,
    /// The size of the store in bytes when the last checkpoint was due.
    store_bytes_then: u64,
    /// The lowest size of the store since then.
    store_bytes_min: u64,
    /// The part of `bytes_since` that has taken the store down to `store_bytes_min`. It brings no checkpoint nearer.
    deleting_bytes: u64,
    /// About what those entries take in the log's files.
    deleting_file_bytes: u64,
    /// The bytes that the checkpoint under way must get to keep up with the log.
    behind_bytes: u64,
    taking: Option<Index>,
    /// The size that the checkpoint under way will have.
    pub(super) planned_bytes: u64,
    /// The bytes of the checkpoint under way: those that are written, and those that may still wait for the disk.
    given_bytes: [u64; 2],
    pub(super) retries: Retries,
    /// Whether this node is loading a checkpoint from another replica. It takes none of its own meanwhile.
    is_held: bool,
    /// The indexes of the newest two checkpoints on disk; 0 for none. Both are equal after the older
    /// checkpoint was removed to make room.
    newest: Index,
    previous: Index,
    /// The sizes of the two checkpoint files, the older one first.
    pub(super) file_bytes: [u64; 2],
    /// Whether a verification or a transfer has found damage in the newest checkpoint.
    is_newest_damaged: bool,
    /// Whether the older checkpoint is being removed.
    is_making_room: bool,
    /// Whether the disk has no room for a third checkpoint.
    pub(super) skips_regular: bool,
    /// The index of the newest checkpoint when this node last asked for the removal of all older ones. The
    /// node asks again only when there is a newer checkpoint, or if the removal has failed.
    made_room_at: Index,
    /// The last applied entry when this node last asked for the removal of partly received checkpoints. It
    /// asks again only when it has applied more, or after a failure.
    parts_removed_at: Index,
    /// The members after the applied entries. The replica's own list would not do: it forgets the index of old
    /// changes, and may be many changes ahead of the store.
    pub(crate) members: Membership,
}

impl Checkpoints {
    /// `newest` is the index of the newest checkpoint, which holds `store_bytes` of keys and values. `interval_bytes`
    /// is the setting for the [`CheckpointInterval`].
    pub(crate) fn new(interval_bytes: u64, newest: Index, store_bytes: u64) -> Self {
        Self {
            interval: CheckpointInterval::new(interval_bytes),
            stagger: Stagger::NONE,
            has_history: true,
            bytes_since: 0,
            store_bytes_then: store_bytes,
            store_bytes_min: store_bytes,
            deleting_bytes: 0,
            deleting_file_bytes: 0,
            planned_bytes: 0,
            given_bytes: [0; 2],
            retries: Retries::default(),
            file_bytes: [0; 2],
            is_newest_damaged: false,
            is_making_room: false,
            skips_regular: false,
            behind_bytes: 0,
            taking: None,
            is_held: false,
            newest,
            previous: 0,
            made_room_at: 0,
            parts_removed_at: 0,
            members: Membership::default(),
        }
    }

    /// Records the older checkpoint that a start has kept, or 0, and the sizes of both files.
    pub(super) fn found(&mut self, previous: Index, file_bytes: impl Fn(Index) -> u64) {
        self.previous = previous;
        self.file_bytes = [previous, self.newest].map(file_bytes);
    }

    /// Follows the members, if an applied entry changes them.
    #[inline]
    pub(super) fn follow_members(&mut self, entry: &Entry<'_>) {
        if let Some(change) = entry.membership_change() {
            self.members.set(entry.index, Some(change));
            self.members.commit(entry.index);
        }
    }

    /// Counts an applied entry. Returns whether the node must now begin a checkpoint, which ends with this
    /// entry.
    ///
    /// A checkpoint is due when the entries since the last one are as large as the store was then (Ongaro's
    /// thesis, section 5.1.2). A store that has grown since would stay ahead of its log, and get no checkpoint. But if it
    /// has shrunk, its present size counts: until the next checkpoint, a start needs the memory of the deleted data.
    ///
    /// Two checkpoints within one delete would remove the history that its undo needs. So entries that take the store to
    /// a new low do not count. A delete can still cause one checkpoint, which earlier writes have earned.
    pub(crate) fn applied(
        &mut self,
        index: Index,
        entry_bytes: usize,
        extra_work: usize,
        store_bytes: u64,
    ) -> bool {
        let work = (entry_bytes + extra_work) as u64;
        self.bytes_since += work;
        self.behind_bytes = BEHIND_BYTES_MAX.min(self.behind_bytes + BYTES_PER_LOG_BYTE * work);
        if store_bytes < self.store_bytes_min {
            self.exempt_delete(entry_bytes as u64, work, self.store_bytes_min - store_bytes);
            self.store_bytes_min = store_bytes;
        }
        if !self.is_due(store_bytes) {
            return false;
        }
        // The count restarts even while an earlier checkpoint is being written, so that the node keeps its turn.
        self.count_from(store_bytes);
        // The newest checkpoint may come from the leader, and contain entries that are not applied here yet.
        // A checkpoint with a lower index would be useless, because the log may lack the entries after it.
        let is_covered = index <= self.newest && !is_on(Mutant::CheckpointBelowNewest);
        if !self.is_idle() || self.skips_regular || is_covered {
            return false;
        }
        self.begin(index);
        true
    }

    fn is_due(&self, store_bytes: u64) -> bool {
        let bytes = self.bytes_since - self.deleting_bytes;
        let interval = self.interval.entry_bytes.max(self.store_bytes_then.min(store_bytes));
        let cut = if self.has_history { Stagger::narrow_cut } else { Stagger::wide_cut };
        // The first test spares most entries the division.
        bytes >= interval / 2 && bytes >= interval - cut(self.stagger, interval)
    }

    fn exempt_delete(&mut self, entry_bytes: u64, work: u64, removed_bytes: u64) {
        // A large value that is rewritten a byte shorter is no delete.
        let exempt_max = DELETE_BYTES_FACTOR * removed_bytes;
        self.deleting_bytes += work.min(exempt_max);
        let bytes = entry_bytes.min(exempt_max);
        self.deleting_file_bytes +=
            bytes + bytes / BYTES_PER_STAMP_BYTE + (PADDING_FACTOR_MAX * bytes).min(PADDING_BYTES_MAX);
    }

    /// Lowers the estimate for the deletes to what the files since the newest checkpoint really have. Entries that share
    /// their batches have less padding.
    fn limit_exemption(&mut self, file_bytes: u64) {
        self.deleting_file_bytes = self.deleting_file_bytes.min(file_bytes);
    }

    /// Whether the whole segments since the newest checkpoint call for the next one, which would have about
    /// `next_checkpoint_bytes`. As in [`applied`](Self::applied), a delete alone does not.
    fn is_log_long(&self, segment_bytes: u64, store_bytes: u64, next_checkpoint_bytes: u64) -> bool {
        let checkpoint_bytes = self.file_bytes[1].min(next_checkpoint_bytes);
        let due_bytes =
            self.interval.due_file_bytes(self.store_bytes_then.min(store_bytes), checkpoint_bytes);
        // Deletes count for up to half of the interval. Otherwise a single one could postpone the checkpoint by a whole
        // segment, for which the planned space does not suffice.
        let exempt_bytes = self.deleting_file_bytes.saturating_sub(due_bytes / 2);
        segment_bytes.saturating_sub(exempt_bytes) >= due_bytes
    }

    /// Begins a checkpoint early if it `is_wanted`, or if the last one has failed. Returns whether it has begun.
    fn begin_if_due(&mut self, now: Time, applied: Index, is_wanted: bool) -> bool {
        (is_wanted || self.retries.why().is_some())
            && applied > self.newest
            && self.retries.may_try(now)
            && !self.is_making_room
            && self.begin_early(applied)
    }

    fn begin(&mut self, index: Index) {
        self.given_bytes = [0; 2];
        self.taking = Some(index);
        self.behind_bytes = 0;
    }

    /// Counts a block of the checkpoint under way. Returns whether the checkpoint is still behind the log.
    fn is_behind_after(&mut self, block_bytes: usize) -> bool {
        self.behind_bytes = self.behind_bytes.saturating_sub(block_bytes as u64);
        self.given_bytes[1] += block_bytes as u64;
        self.behind_bytes > 0
    }

    /// Begins a checkpoint before one is due, unless another is under way. Returns whether it has begun. The
    /// count of bytes continues, so that the node keeps its turn for the regular checkpoints.
    fn begin_early(&mut self, index: Index) -> bool {
        // The newest checkpoint may come from another replica and contain later entries. A checkpoint with
        // fewer entries would be useless. It could not even be finished if the received checkpoint replaces
        // the store in this iteration of the event loop.
        let begins = self.is_idle() && index >= self.newest;
        if begins {
            self.begin(index);
        }
        begins
    }

    /// Counts an entry that is applied again after a restart. A checkpoint that is due at this entry is
    /// skipped, because it would delay the start. The size of the log's files makes up for it.
    pub(super) fn replayed(&mut self, index: Index, entry_bytes: usize, extra_work: usize, store_bytes: u64) {
        if self.applied(index, entry_bytes, extra_work, store_bytes) {
            self.taking = None;
        }
    }

    /// Records that the checkpoint under way is on disk.
    pub(super) fn written(&mut self, index: Index, bytes: u64) {
        self.retries.succeeded();
        self.is_newest_damaged = false;
        self.taking = None;
        // The new checkpoint may replace a damaged one with the same index. In that case, the second newest
        // checkpoint stays the same.
        if index != self.newest {
            (self.previous, self.file_bytes[0]) = (self.newest, self.file_bytes[1]);
        }
        (self.newest, self.file_bytes[1]) = (index, bytes);
    }

    /// Records that the checkpoint under way has failed.
    pub(super) fn failed(&mut self) {
        self.taking = None;
    }

    /// Gives up the checkpoint under way. This node begins no other until it has loaded the checkpoint from
    /// another replica.
    pub(super) fn give_up(&mut self) {
        self.taking = None;
        self.is_held = true;
    }

    /// Allows checkpoints again, because loading the one from another replica has failed.
    pub(super) fn resume(&mut self) {
        self.is_held = false;
    }

    /// Records that the checkpoint from another replica is on disk. It replaces all others.
    pub(super) fn installed(&mut self, index: Index, bytes: u64) {
        self.retries.succeeded();
        self.is_newest_damaged = false;
        self.file_bytes = [0, bytes];
        self.is_held = false;
        self.newest = index;
        self.previous = 0;
    }

    /// Decides what to remove from a disk that is short of space. Returns the index of the newest checkpoint if all
    /// older ones should be removed, and 0 if only partly received checkpoints should be, as the disk `is_full`. `None`
    /// if the removal was already requested, and while this node loads a checkpoint, which replaces all others.
    pub(super) fn begin_to_make_room(&mut self, applied: Index, is_full: bool) -> Option<Index> {
        let may_have_older = self.newest != self.previous && self.newest != self.made_room_at;
        let may_have_parts = is_full && applied != self.parts_removed_at;
        if self.is_held || self.is_making_room || !may_have_older && !may_have_parts {
            return None;
        }
        self.parts_removed_at = applied;
        if !may_have_older {
            return Some(0);
        }
        (self.made_room_at, self.is_making_room) = (self.newest, true);
        Some(self.newest)
    }

    /// Records that all checkpoints before `newest` were removed. Returns whether `newest` is still the
    /// newest checkpoint.
    pub(super) fn made_room(&mut self, newest: Index) -> bool {
        self.is_making_room = false;
        let is_newest = self.newest == newest;
        if is_newest {
            (self.previous, self.file_bytes[0]) = (newest, 0);
        }
        is_newest
    }

    /// Records that the older checkpoints were not removed.
    pub(super) fn made_no_room(&mut self, tries_again: bool) {
        self.is_making_room = false;
        if tries_again {
            (self.made_room_at, self.parts_removed_at) = (0, 0);
        }
    }

    /// The size of the older checkpoint, if another thread may have removed it by now.
    pub(super) fn removing_bytes(&self) -> u64 {
        if self.is_making_room { self.file_bytes[0] } else { 0 }
    }

    /// Whether the older checkpoint cannot go, because the newest is damaged.
    pub(super) fn needs_older(&self) -> bool {
        self.made_room_at == self.newest && self.previous != self.newest && !self.is_making_room
    }

    /// The size of all files of checkpoints that this node has taken or installed.
    pub(super) fn bytes(&self) -> u64 {
        self.file_bytes[0] + self.file_bytes[1] + if self.is_taking() { self.given_bytes[0] } else { 0 }
    }

    /// Restarts the count of applied bytes that decides when the next checkpoint is due. `store_bytes` is the
    /// size of the store at a checkpoint that is due now, or that was just loaded.
    pub(super) fn count_from(&mut self, store_bytes: u64) {
        self.bytes_since = 0;
        self.store_bytes_then = store_bytes;
        self.store_bytes_min = store_bytes;
        self.deleting_bytes = 0;
        self.deleting_file_bytes = 0;
    }

    /// Whether this node is neither taking a checkpoint nor loading one from another replica.
    fn is_idle(&self) -> bool {
        self.taking.is_none() && !self.is_held
    }

    /// Whether this node is taking a checkpoint.
    pub(crate) fn is_taking(&self) -> bool {
        self.taking.is_some()
    }

    /// The index of the newest checkpoint; 0 for none.
    pub(crate) fn newest(&self) -> Index {
        self.newest
    }

    /// Every checkpoint on disk contains all entries below the returned index.
    pub(super) fn covered(&self) -> Index {
        self.previous + 1
    }
}

/// The members at the index of a checkpoint. A checkpoint that was restored from a backup names no members.
/// Its members are the replicas that formed the cluster.
pub(crate) fn members_at(header: &CheckpointHeader, identity: &Identity) -> Membership {
    match &header.configuration {
        Some(configuration) => Membership::configured(configuration.clone()),
        None if header.members.is_empty() => identity.membership(),
        None => Membership::new(header.members.iter().copied()),
    }
}

impl Storage {
    /// Begins a checkpoint if the disk `needs_room`, if the log's files call for one, or if the last one has failed.
    pub(super) fn begin_due_checkpoint(
        &mut self,
        now: Time,
        needs_room: bool,
        replica: &Replica,
        identity: &Identity,
        effects: &mut impl Effects,
    ) {
        let applied = replica.applied();
        let segment_bytes = self.reader.bytes_between(self.checkpoints.newest, applied);
        let unfinished_bytes = self.reader.bytes().saturating_sub(self.reader.bytes_below(applied + 1));
        self.checkpoints.limit_exemption(segment_bytes + unfinished_bytes);
        let is_log_long = self.checkpoints.is_log_long(
            segment_bytes,
            self.store.bytes(),
            checkpoint::expected_bytes(&self.store),
        );
        // If damage has cut the older checkpoint off from the log, a new one gives the node two useful ones again.
        let is_older_useless =
            self.checkpoints.previous > 0 && self.reader.first() > self.checkpoints.covered();
        if !self.checkpoints.begin_if_due(now, applied, needs_room || is_log_long || is_older_useless) {
            return;
        }
        if is_log_long {
            // Otherwise a regular checkpoint could follow at once, and leave no log to undo a mistake with.
            self.checkpoints.count_from(self.store.bytes());
        }
        self.begin_checkpoint(applied, replica, identity, effects);
    }

    /// Whether the log has filled more in whole segments than the checkpoint under way has written. Lone writes do
    /// that on a fast disk, although their entries are small.
    fn is_checkpoint_overtaken(&self) -> bool {
        let Checkpoints { taking, given_bytes: [written, _], .. } = self.checkpoints;
        taking.is_some_and(|index| self.reader.bytes_between(index, self.reader.last()) > written)
    }

    /// If this node leads, begins a checkpoint of the current state, unless one is already being taken or
    /// loaded, or it cannot fit.
    pub(super) fn begin_early_checkpoint(
        &mut self,
        replica: &Replica,
        identity: &Identity,
        effects: &mut impl Effects,
    ) {
        let may_fit = self.budget(replica).may_fit_checkpoint();
        if replica.is_leader() && may_fit && self.checkpoints.begin_early(replica.applied()) {
            self.begin_checkpoint(replica.applied(), replica, identity, effects);
        }
    }

    /// Begins the checkpoint that is due at `index`, unless the log has taken its room since the last sweep.
    #[cold]
    pub(super) fn begin_regular_checkpoint(
        &mut self,
        index: Index,
        replica: &Replica,
        identity: &Identity,
        effects: &mut impl Effects,
    ) {
        match self.budget(replica).may_fit_checkpoint() {
            true => self.begin_checkpoint(index, replica, identity, effects),
            false => self.checkpoints.taking = None,
        }
    }

    /// Begins a checkpoint of the current state. `index` is the last applied entry.
    pub(super) fn begin_checkpoint(
        &mut self,
        index: Index,
        replica: &Replica,
        identity: &Identity,
        effects: &mut impl Effects,
    ) {
        let cluster = identity.cluster_id().expect("only a formed cluster has entries");
        let term = replica.terms().term(index).expect("an applied entry has a term");
        let terms = replica.terms().starts(index).to_vec();
        tracing::info!(index, keys = self.store.keys(), "writing a checkpoint");
        self.checkpoints.planned_bytes = checkpoint::expected_bytes(&self.store);
        self.store.begin_snapshot();
        effects.store_checksum(self.checksum.mark());
        if is_on(Mutant::LogDroppedEarly) {
            effects.log(LogCommand::DropBefore(index + 1));
        }
        let applied = &self.checkpoints.members;
        let (members, configuration) = (applied.at(index), applied.configuration_at(index));
        assert!(!members.is_empty(), "a checkpoint without members would count as a restored backup");
        let is_extended = self.store.is_extended();
        effects.begin_checkpoint(CheckpointHeader {
            index,
            term,
            cluster,
            terms,
            members,
            configuration,
            is_extended,
            is_shard: self.store.shard().is_some(),
        });
        if self.checkpoints.is_newest_damaged {
            effects.verify_checkpoint();
        }
    }

    /// Notes that the newest checkpoint is damaged. The next one replaces the only intact one, so it is verified first.
    pub(super) fn protect_older_checkpoint(&mut self, effects: &mut impl Effects) {
        self.checkpoints.is_newest_damaged = true;
        effects.verify_checkpoint();
    }

    /// Adds a block to the checkpoint under way, and more blocks while the checkpoint is behind the log.
    fn continue_checkpoint(&mut self, effects: &mut impl Effects) {
        let (mut pace, mut keeps_up) = (BlockPace::Limited, self.checkpoint_keeps_up);
        self.checkpoints.given_bytes = [self.checkpoints.given_bytes.iter().sum(), 0];
        if self.pressure != Pressure::None || self.space.is_pressed {
            (pace, keeps_up) = (BlockPace::Extra, true);
        }
        if pace == BlockPace::Extra || self.is_checkpoint_overtaken() {
            self.checkpoints.behind_bytes = self.checkpoints.behind_bytes.max(HURRIED_BYTES);
        }
        loop {
            let (block, is_last) = checkpoint::next_block(&mut self.store);
            if is_last {
                effects.discard_snapshot(self.store.end_snapshot());
            }
            let is_behind = self.checkpoints.is_behind_after(block.bytes());
            // For an empty block the store has skipped as many keys as one iteration has time for.
            let adds_more = is_behind && keeps_up && !is_last && !block.is_empty();
            effects.checkpoint_block(block, pace, is_last);
            if !adds_more {
                return;
            }
            pace = BlockPace::Extra;
        }
    }

    pub(crate) fn checkpoint_event(
        &mut self,
        now: Time,
        event: CheckpointEvent,
        replica: &Replica,
        effects: &mut impl Effects,
    ) -> Result<(), NodeError> {
        match event {
            CheckpointEvent::WantsBlock => {
                if self.store.snapshot_progress().is_some() {
                    self.continue_checkpoint(effects);
                }
            }
            CheckpointEvent::Written(info) => {
                tracing::info!(
                    index = info.index,
                    keys = info.keys,
                    bytes = info.bytes,
                    "checkpoint written"
                );
                self.checkpoints.written(info.index, info.bytes);
                self.checkpoints.skips_regular = self.budget(replica).skips_regular();
                self.pressure = Pressure::None;
                self.drop_log(replica, false, effects);
            }
            CheckpointEvent::GivenUp => self.checkpoints.failed(),
            CheckpointEvent::Failed(error) => {
                self.checkpoints.failed();
                effects.discard_snapshot(self.store.end_snapshot());
                let advice = match () {
                    () if error.is_disk_full() => "free some disk space",
                    () if error.is_no_room() => {
                        "raise this process's limits of open files, threads or memory"
                    }
                    // The node must stop, because it no longer knows what the disk holds.
                    () => return Err(error.into()),
                };
                let why = format!(
                    "a checkpoint has failed, so the log grows until one succeeds: {advice} ({error})"
                );
                tracing::error!("{why}");
                self.checkpoints.retries.failed(now, why);
                self.space.was_full |= error.is_disk_full();
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
