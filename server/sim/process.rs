//! The process of a simulated node: production code over a simulated disk, without threads and sockets.
//!
//! The node's tests, the tests of storage and the cluster simulation all use it. They differ only in when they
//! let it work, and in what they do with its [effects](super::effects).

use std::path::Path;
use std::sync::Arc;

use quorate_protocol::handshake::{HelloRefusal, ReplicaIdentity};
use quorate_protocol::{Incarnation, Term, entry};

use crate::node::{
    self, Event, Node, NodeError, NodeSettings, Opened, RecoveryError, TransferCommand, TransferEvent,
    TransferWorker,
};
use crate::replica::{LogRead, Time};
use crate::storage::checkpoint::CheckpointEvent;
use crate::storage::directory::{DirectoryLock, DirectorySettings};
use crate::storage::disk::Disk;
use crate::storage::disk::simulated::SimDisk;
use crate::storage::log::{LogReader, LogSettings, LogWorker, ReadError};

use super::effects::{LogRequest, Recorder};
use super::history::checksum_of;

/// The node's data directory, and the directory of its checkpoints.
pub(crate) const DATA: &str = "/data";
pub(crate) const CHECKPOINTS: &str = "/data/checkpoint";

/// A node, and the workers of its other threads.
pub(crate) struct Process {
    pub(crate) node: Node,
    pub(crate) effects: Recorder,
    pub(crate) log: LogWorker,
    transfer_worker: TransferWorker,
    _lock: DirectoryLock,
}

/// Opens the data directory on a disk. A new directory gets the incarnation `fresh`.
pub(crate) fn open(
    disk: &SimDisk,
    directory: &DirectorySettings,
    fresh: Incarnation,
    log: LogSettings,
    settings: &NodeSettings,
) -> Result<Opened, RecoveryError> {
    let disk: Arc<dyn Disk> = Arc::new(disk.clone());
    node::open(&disk, Path::new(DATA), directory, fresh, log, settings, None)
}

impl Process {
    /// Starts a node on the directory that was [opened](open) on `disk`.
    pub(crate) fn new(
        disk: &SimDisk,
        opened: Opened,
        settings: NodeSettings,
        batch_bytes_max: usize,
    ) -> Self {
        let Opened { lock, vote, log, state } = opened;
        let log = LogWorker::new(log, batch_bytes_max);
        Self {
            node: Node::new(settings, state, log.counters().clone()),
            effects: Recorder::new(disk.clone(), vote),
            log,
            transfer_worker: TransferWorker::new(Arc::new(disk.clone()), CHECKPOINTS.into()),
            _lock: lock,
        }
    }

    pub(crate) fn handle(&mut self, now: Time, event: Event<'_>) {
        self.node.handle(now, event, &mut self.effects);
    }

    pub(crate) fn finish_iteration(&mut self, now: Time) -> Result<(), NodeError> {
        self.node.finish_iteration(now, &mut self.effects)
    }

    /// Introduces a replica that this node has called.
    pub(crate) fn meet(&mut self, peer: &ReplicaIdentity) -> Result<(), HelloRefusal> {
        self.node.meet(peer, &mut self.effects)
    }

    /// Introduces a replica that has called this node.
    pub(crate) fn meet_caller(&mut self, peer: &ReplicaIdentity, address: &str) -> Result<(), HelloRefusal> {
        self.node.meet_caller(peer, address, &mut self.effects)
    }

    /// Reads entries of the log for a follower.
    pub(crate) fn read_log(&self, LogRequest { from, through, bytes_max, .. }: LogRequest) -> LogRead {
        match self.log.reader().read_through(from, through, bytes_max) {
            Ok(entries) => LogRead::Entries(entries),
            Err(ReadError::Gone { .. }) => LogRead::Dropped,
            Err(_) => LogRead::Unreadable,
        }
    }

    /// Carries out a command that was taken from [`Recorder::transfers`].
    pub(crate) fn transfer(&mut self, command: TransferCommand) -> Option<TransferEvent> {
        if matches!(command, TransferCommand::InstallPart { .. })
            && let Some(checkpoint) = self.effects.checkpoint.take()
        {
            checkpoint.give_up(); // `Effects::transfer` has to do the same.
        }
        self.transfer_worker.carry_out(command)
    }

    /// Whether a checkpoint is under way.
    pub(super) fn takes_checkpoint(&self) -> bool {
        self.effects.checkpoint.is_some()
    }

    /// Does the next step of the checkpoint under way. Returns an event if the node must learn about it.
    pub(crate) fn work_checkpoint(&mut self) -> Option<CheckpointEvent> {
        let event = self.effects.checkpoint.as_mut()?.step(&self.effects.disk, Path::new(CHECKPOINTS))?;
        if !matches!(event, CheckpointEvent::WantsBlock) {
            self.effects.checkpoint = None;
        }
        Some(event)
    }
}

/// The term and the checksum of each entry of a log.
pub(super) fn marks_of(reader: &LogReader) -> Result<Vec<(Term, u32)>, ReadError> {
    let mut marks = Vec::new();
    let mut next = reader.first();
    while next <= reader.last() {
        for entry in entry::iterate(&reader.read(next, 1 << 20)?) {
            let entry = entry.expect("the reader has checked it");
            assert_eq!(entry.index, next, "the reader gives the entries in order");
            marks.push((entry.term, checksum_of(entry.bytes)));
            next += 1;
        }
    }
    Ok(marks)
}
