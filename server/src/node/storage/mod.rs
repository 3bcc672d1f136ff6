//! The data of a node: the store in memory, the log and the checkpoints on disk, and the limits of both.

mod checkpoints;
mod checksum;
mod disk_watch;
mod memory;
mod pressure;
mod recovery;
mod retention;
mod retries;
mod space;
mod transfers;

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_protocol::entry::Entry;
use quorate_protocol::response::Obstacle;
use quorate_protocol::{Index, NodeId, NodeSet};

use super::effects::Effects;
use super::events::NodeError;
use super::settings::NodeSettings;
use super::transfer_worker::Installed;
use crate::replica::{Recovered, Replica, Time};
use crate::storage::directory::Identity;
use crate::storage::log::{Durable, LogCommand, LogCounters, LogEvent, LogReader, Shortage};
use crate::storage::stagger::Stagger;
use crate::storage::store::{Applied, Store};
use disk_watch::DiskWatch;
use memory::MemoryLimit;
use pressure::Pressure;
use space::Space;

pub(super) use checkpoints::Checkpoints;
pub(crate) use checkpoints::{CheckpointInterval, members_at};
pub(super) use checksum::Checksum;
pub(crate) use recovery::{Evidence, can_be_repaired, must_have_log, must_reach_checkpoint, raise_origin};
pub use recovery::{Opened, RecoveryError, State, open};
pub(crate) use space::{DiskNeeds, data_bytes_max};
pub(super) use transfers::loading;

/// The store, and what the node knows about its files.
pub(super) struct Storage {
    pub(super) store: Store,
    pub(super) checksum: Checksum,
    pub(super) memory: MemoryLimit,
    pub(super) disk: DiskWatch,
    pub(super) space: Space,
    pub(super) reader: LogReader,
    pub(super) counters: Arc<LogCounters>,
    pub(super) checkpoints: Checkpoints,
    /// See [`NodeSettings::log_retention_bytes`].
    pub(super) retention_bytes: u64,
    /// See [`NodeSettings::checkpoint_keeps_up`].
    checkpoint_keeps_up: bool,
    /// See [`NodeSettings::disk_stall`].
    disk_stall: Time,
    /// This node has asked the log to drop all entries below this index.
    dropped_before: Index,
    /// The followers for which a checkpoint file is open, because it is being sent to them.
    sending: NodeSet,
    /// The followers that are receiving a checkpoint, or the entries that were written meanwhile.
    receivers: NodeSet,
    /// For each follower, the index at which this node last began to read the log's files for it. If the read
    /// fails, the follower may get a checkpoint that contains this entry.
    read_from: BTreeMap<NodeId, Index>,
    /// A checkpoint from the leader that was loaded in this iteration of the event loop, until it replaces the
    /// store.
    installed: Option<Installed>,
    /// False while the store's keys are freed to make room for a checkpoint from the leader.
    has_keys: bool,
    pressure: Pressure,
}

impl Storage {
    /// Takes the data from what [`open`] found, and returns the rest.
    pub(super) fn new(
        settings: &NodeSettings,
        state: State,
        counters: Arc<LogCounters>,
    ) -> (Self, Identity, Recovered) {
        let State { identity, recovered, store, checksum, checkpoints, reader, .. } = state;
        let storage = Self {
            store,
            checksum,
            memory: MemoryLimit::new(settings.memory_bytes_max),
            disk: DiskWatch::default(),
            space: Space::default(),
            reader,
            counters,
            checkpoints,
            retention_bytes: settings.log_retention_bytes,
            checkpoint_keeps_up: settings.checkpoint_keeps_up,
            disk_stall: settings.disk_stall,
            dropped_before: 0,
            sending: NodeSet::default(),
            receivers: NodeSet::default(),
            read_from: BTreeMap::new(),
            installed: None,
            has_keys: true,
            pressure: Pressure::None,
        };
        (storage, identity, recovered)
    }

    /// Why this node takes no writes if it `leads`, and no entries otherwise; `None` if it takes them.
    pub(super) fn obstacle(&self, leads: bool) -> Option<Obstacle> {
        self.disk.obstacle().or_else(|| self.memory.obstacle(&self.store, leads))
    }

    /// Whether the store has its keys. Otherwise nothing may read it.
    #[inline]
    pub(super) fn has_keys(&self) -> bool {
        self.has_keys
    }

    /// Whether the store can take committed entries now.
    #[inline]
    pub(super) fn can_apply(&self) -> bool {
        self.has_keys && !self.waits_for_checkpoint()
    }

    /// Lets this node begin segments and checkpoints at other moments than the other voters.
    pub(super) fn stagger(&mut self, replica: &Replica) {
        let stagger = Stagger::new(replica.node(), replica.voting_nodes(), replica.quorums().quorum());
        self.reader.set_stagger(stagger);
        self.checkpoints.stagger = stagger;
        self.checkpoints.has_history = self.reader.first() <= self.checkpoints.newest();
    }

    /// Gives the log a command, and expects its answer.
    pub(super) fn write_log(&mut self, command: LogCommand, effects: &mut impl Effects) {
        self.disk.asked(&command);
        effects.log(command);
    }

    /// Tells the log the commit index, if its entries are those of the replica.
    #[inline]
    pub(super) fn note_commit(&self, replica: &Replica) {
        if self.disk.is_idle() {
            self.reader.note_commit(replica.commit());
        }
    }

    /// Handles an event of the log. Returns the batch that the event reports as durable, if any.
    pub(super) fn log_event(&mut self, event: LogEvent) -> Result<Option<Durable>, NodeError> {
        self.disk.answered(&event);
        match event {
            LogEvent::Durable(durable) => return Ok(Some(durable)),
            LogEvent::Truncated { .. } | LogEvent::Dropped { .. } => {}
            LogEvent::Blocked(error) => match error.shortage() {
                Some(Shortage::Quota) if self.disk.will_free_space => {
                    tracing::warn!("writes wait while this node frees disk space: {error}");
                }
                Some(Shortage::Quota) => self.bound_quota_wait(),
                Some(Shortage::DiskSpace) => tracing::error!(
                    "no free space for the log, so writes are refused: free some disk space ({error})"
                ),
                _ => tracing::error!(
                    "the log cannot write, so writes are refused: raise this process's limits of open files or \
                     memory ({error})"
                ),
            },
            LogEvent::Resumed => tracing::info!("the log has free space for writes again"),
            LogEvent::Failed(error) => return Err(error.into()),
        }
        Ok(None)
    }

    fn bound_quota_wait(&mut self) {
        if self.disk.give_up_quota_wait() {
            tracing::error!(
                "no free space for the log beside the next checkpoint, so this node stores no writes: {}",
                self.space_advice()
            );
        }
    }

    /// Detects a disk that hangs. Such a disk reports no error: its answers come late or never.
    pub(super) fn watch_disk(&mut self, now: Time, settings: &NodeSettings) -> Result<(), NodeError> {
        // Each tick adds at most half of the time after which the disk counts as stalled. So a single late
        // tick does not look like a stalled disk.
        let silent = self.disk.tick(now, settings.disk_stall / 2, self.counters.is_working());
        if silent >= settings.disk_timeout {
            return Err(NodeError::DiskTimeout(silent));
        }
        self.bound_quota_wait();
        if self.disk.set_stalled(silent >= settings.disk_stall) {
            match silent >= settings.disk_stall {
                true => tracing::error!(
                    seconds = silent.as_secs_f32(),
                    "the disk does not answer: writes are refused until it does, and the node stops after \
                     {:.1} s without an answer",
                    settings.disk_timeout.as_secs_f32()
                ),
                false => tracing::info!("the disk answers again"),
            }
        }
        Ok(())
    }

    /// Counts an entry that the store has applied, and begins a checkpoint if one is due at it. Returns its
    /// [extra work](Store::take_extra_work).
    #[inline]
    pub(super) fn applied(
        &mut self,
        entry: &Entry<'_>,
        applied: &Applied,
        replica: &Replica,
        identity: &Identity,
        effects: &mut impl Effects,
    ) -> usize {
        self.checksum.add(entry, applied, &self.store);
        self.checkpoints.follow_members(entry);
        effects.applied(entry);
        let extra_work = self.store.take_extra_work();
        if self.checkpoints.applied(entry.index, entry.bytes.len(), extra_work, self.store.bytes()) {
            self.begin_regular_checkpoint(entry.index, replica, identity, effects);
        }
        extra_work
    }
}
