//! Checkpoints sent from a leader to a follower. This module connects the replica's decisions with the disk,
//! the store and the log.
//!
//! A leader keeps a checkpoint file open until the follower has received all of it. It closes the file
//! earlier if the log has dropped entries that follow the checkpoint.
//!
//! Before a follower loads a received checkpoint, it gives up any checkpoint that it is writing itself. It
//! begins no other until the load has ended. So no older checkpoint can appear after the received one. While
//! it loads, the follower serves its old store, so two stores are in memory for a while.

use quorate_protocol::peer::{CheckpointAck, CheckpointState};
use quorate_protocol::response::{CheckpointTransfer, Obstacle};
use quorate_protocol::{Index, NodeId, NodeSet};

use super::checkpoints::members_at;
use super::divergence::Checksum;
use super::transfer_worker::{Installed, TransferCommand, TransferEvent};
use super::{Effects, Node, NodeError};
use crate::checkpoint::Owner;
use crate::log::LogCommand;
use crate::mutant::{Mutant, is_on};
use crate::replica::{Checkpoint, Input, LogRead, Progress, ReadFor, Terms, Time};

impl Node {
    /// Handles the result of a read of the log for a follower. If an entry cannot be read, but the newest
    /// checkpoint contains it, the entry counts as dropped, so the follower gets this checkpoint. If the
    /// checkpoint does not contain it, this node begins a new one, which the follower's next attempt will
    /// find. All other results are returned unchanged.
    pub(super) fn or_checkpoint(&mut self, to: NodeId, read: LogRead, effects: &mut impl Effects) -> LogRead {
        let (LogRead::Unreadable, Some(&entry)) = (&read, self.read_from.get(&to)) else { return read };
        let checkpoint = self.checkpoints.newest();
        if entry <= checkpoint {
            tracing::warn!(
                %to, entry, checkpoint,
                "this node cannot read a log entry that a replica needs, so it sends the newest checkpoint \
                 instead; check this node's disk"
            );
            return LogRead::Dropped;
        }
        if self.replica.as_ref().is_some_and(|replica| entry <= replica.applied()) {
            self.begin_early_checkpoint(effects);
        }
        read
    }

    /// Opens a checkpoint to send to a follower. The checkpoint must contain all entries that the log no
    /// longer has.
    pub(super) fn open_checkpoint(&mut self, to: ReadFor, verify: bool, effects: &mut impl Effects) {
        self.sending.insert(to.node);
        let at_least = self.log_first() - 1;
        effects.transfer(TransferCommand::Open { to, at_least, verify });
    }

    /// Checks and loads a checkpoint that this node has received in full.
    pub(super) fn install_part(&mut self, index: Index, effects: &mut impl Effects) {
        self.checkpoints.give_up();
        effects.discard_snapshot(self.store.end_snapshot());
        if is_on(Mutant::LogDroppedEarly) {
            effects.log(LogCommand::Restart { generation: 0, after: index });
        }
        let identity = self.formation.identity();
        let owner = Owner { cluster: identity.cluster_id(), origin: identity.origin };
        tracing::info!(index, "a checkpoint was received in full: checking and loading it");
        effects.transfer(TransferCommand::InstallPart { index, owner });
    }

    pub(super) fn transfer_event(&mut self, now: Time, event: TransferEvent, effects: &mut impl Effects) {
        match event {
            TransferEvent::Opened { to, checkpoint } => {
                if let Some(Checkpoint { index, bytes }) = checkpoint {
                    tracing::info!(
                        to = %to.node,
                        index,
                        bytes,
                        "a replica needs entries that this node's log no longer has: sending it a checkpoint"
                    );
                    // The transfer may have ended while the file was being opened. `sweep_transfers` then
                    // closes the file.
                    self.sending.insert(to.node);
                }
                if checkpoint.is_none_or(|found| found.index < self.checkpoints.newest()) {
                    // The newest checkpoint is damaged. An older one helps only if the log after it is
                    // intact, so this node also begins a new checkpoint.
                    self.begin_early_checkpoint(effects);
                }
                self.step(now, Input::CheckpointOpened { to, checkpoint });
            }
            TransferEvent::Piece(event) => self.step(now, Input::Piece(event)),
            TransferEvent::NoRoom { index, error } => {
                self.checkpoints.resume();
                tracing::error!(
                    index,
                    "no room for the checkpoint that the leader sends: free some disk space ({error})"
                );
                if error.is_disk_full() {
                    self.make_room(effects);
                }
                self.step(now, Input::PartBlocked { index, obstacle: Obstacle::DiskFull });
            }
            TransferEvent::Installed(installed) => self.part_installed(now, *installed),
            TransferEvent::Damaged { index, error } => {
                self.checkpoints.resume();
                tracing::error!(
                    index,
                    "{error}, so this node asks the leader for the checkpoint again. If this repeats, check \
                     this node's disk"
                );
                self.step(now, Input::PartDamaged(index));
            }
            TransferEvent::OlderRemoved { newest } => {
                if self.checkpoints.made_room(newest) {
                    tracing::warn!(
                        newest,
                        "the disk is full, so this node keeps only its newest checkpoint and the log entries \
                         after it: free some disk space"
                    );
                    self.drop_log(effects);
                }
            }
            TransferEvent::OlderKept => self.checkpoints.made_no_room(),
            TransferEvent::Failed(error) => {
                self.error.get_or_insert(NodeError::Checkpoint(error));
            }
        }
    }

    /// Records a received checkpoint that is durable and loaded, even if this node no longer needs the
    /// checkpoint.
    fn part_installed(&mut self, now: Time, installed: Installed) {
        self.checkpoints.installed(installed.header.index);
        let terms = Terms::from_starts(installed.header.terms.clone(), installed.header.index);
        let members = members_at(&installed.header, self.formation.identity());
        self.installed = Some(installed);
        self.step(now, Input::PartInstalled { terms, members });
    }

    /// Replaces the store by the one that was loaded from the received checkpoint. If `generation` is given,
    /// the log is also replaced, by an empty one that begins after the checkpoint. The log includes this
    /// number in its later reports, so they can be told from reports about the old log.
    pub(super) fn restore(&mut self, index: Index, generation: Option<u64>, effects: &mut impl Effects) {
        let Installed { info, mut store, .. } =
            self.installed.take().expect("what is restored was installed in this turn");
        debug_assert_eq!(info.index, index);
        tracing::info!(
            index,
            keys = info.keys,
            bytes = info.bytes,
            new_log = generation.is_some(),
            "this node has caught up by loading a checkpoint"
        );
        store.keep_history(self.settings.watch_history_bytes);
        effects.discard(std::mem::replace(&mut self.store, store));
        self.comparisons.checksum = Checksum::after(index);
        self.watches.store_replaced();
        self.users_replaced(effects);
        self.answer_skipped(index, effects);
        self.memory.applied(index);
        self.ending.applied(index);
        self.checkpoints.count_from(self.store.bytes());
        if let Some(generation) = generation {
            // The log also drops the entries after the checkpoint.
            self.memory.truncated(index);
            self.answer_truncated(index, effects);
            let command = LogCommand::Restart { generation, after: index };
            self.disk_watch.asked(&command);
            effects.log(command);
        }
    }

    /// Logs when a follower has installed the checkpoint that it was sent.
    pub(super) fn note_checkpoint_ack(&self, from: NodeId, ack: &CheckpointAck) {
        let sent = self.follower(from).and_then(|progress| progress.transfer?.checkpoint);
        if ack.state == CheckpointState::Installed && sent.is_some_and(|sent| sent.index == ack.index) {
            tracing::info!(
                node = %from,
                index = ack.index,
                "a replica has caught up by loading a checkpoint"
            );
        }
    }

    /// Closes the files of checkpoints that are no longer being sent. If the log has dropped entries that
    /// follow a checkpoint, the follower that is receiving this checkpoint gets a newer one.
    pub(super) fn sweep_transfers(&mut self, now: Time, effects: &mut impl Effects) {
        let first = self.log_first();
        let superseded = |progress: &Progress| {
            progress.transfer.and_then(|transfer| transfer.checkpoint).filter(|sent| sent.index + 1 < first)
        };
        let gone: Vec<_> =
            self.followers().filter_map(|(node, progress)| Some((node, superseded(progress)?))).collect();
        for (node, checkpoint) in gone {
            tracing::info!(
                %node, index = checkpoint.index, first,
                "a replica was receiving a checkpoint, but the log no longer has the entries after that \
                 checkpoint: sending a newer one instead"
            );
            self.step(now, Input::CheckpointSuperseded(node));
        }
        let sent = self.followers().filter(|(_, progress)| progress.transfer.is_some());
        let sent: NodeSet = sent.map(|(node, _)| node).collect();
        let done: Vec<_> = self.sending.iter().filter(|node| !sent.contains(*node)).collect();
        for node in done {
            self.sending.remove(node);
            effects.transfer(TransferCommand::Close(node));
        }
    }

    /// How much of a checkpoint a follower has received, for the status of this node.
    pub(super) fn checkpoint_transfer(progress: &Progress) -> Option<CheckpointTransfer> {
        let transfer = progress.transfer?;
        let Checkpoint { index, bytes } = transfer.checkpoint?;
        Some(CheckpointTransfer { index, bytes_received: transfer.acknowledged, bytes_total: bytes })
    }

    /// The first entry that the log holds after all drops that this node has requested.
    pub(super) fn log_first(&self) -> Index {
        self.reader.first().max(self.dropped_before)
    }
}
