//! Checkpoints sent from a leader to a follower. This module connects the replica's decisions with the disk,
//! the store and the log.
//!
//! A leader keeps a checkpoint file open until the follower has received all of it. It closes the file
//! earlier if the log has dropped entries that follow the checkpoint.
//!
//! Before a follower loads a received checkpoint, it gives up any checkpoint that it is writing itself. It
//! begins no other until the load has ended. So no older checkpoint can appear after the received one.
//!
//! A follower with a small store serves it while it loads. Two large stores would not fit into the memory limit. So it
//! frees its keys as soon as the checkpoint is installed, and until that is loaded it neither reads nor applies. It
//! still votes and takes entries, as these need only its log, but it lets others campaign first.

use quorate_protocol::peer::{CheckpointAck, CheckpointState};
use quorate_protocol::response::{Obstacle, Refusal};
use quorate_protocol::{Index, NodeId, NodeSet};

use super::checkpoints::members_at;
use super::{Checksum, Storage};
use crate::node::effects::Effects;
use crate::node::events::NodeError;
use crate::node::transfer_worker::{Installed, TransferCommand, TransferEvent};
use crate::replica::{Checkpoint, Input, LogRead, Progress, ReadFor, Replica, Terms};
use crate::storage::checkpoint::{CheckpointHeader, Owner};
use crate::storage::directory::Identity;
use crate::storage::log::LogCommand;
use crate::support::mutant::{Mutant, is_on};

impl Storage {
    /// Reads entries from the log's files for a follower. Returns the result at once if they are dropped.
    pub(crate) fn read_log(
        &mut self,
        to: ReadFor,
        from: Index,
        through: Index,
        bytes_max: usize,
        effects: &mut impl Effects,
    ) -> Option<LogRead> {
        if from < self.reader.first() {
            return Some(LogRead::Dropped);
        }
        self.read_from.insert(to.node, from);
        effects.read_log(to, from, through, bytes_max);
        None
    }

    /// Handles the result of a read of the log for a follower. If an entry cannot be read, but the newest
    /// checkpoint contains it, the entry counts as dropped, so the follower gets this checkpoint. If the
    /// checkpoint does not contain it, this node begins a new one, which the follower's next attempt will
    /// find. All other results are returned unchanged.
    pub(crate) fn fall_back_to_checkpoint(
        &mut self,
        to: NodeId,
        read: LogRead,
        replica: &Replica,
        identity: &Identity,
        effects: &mut impl Effects,
    ) -> LogRead {
        let (LogRead::Unreadable, Some(&entry)) = (&read, self.read_from.get(&to)) else { return read };
        let checkpoint = self.checkpoints.newest();
        if entry <= checkpoint {
            tracing::warn!(
                %to, entry, checkpoint,
                "this node cannot read a log entry that another node needs, so it sends the newest checkpoint \
                 instead; check this node's disk"
            );
            return LogRead::Dropped;
        }
        if entry <= replica.applied() {
            self.begin_early_checkpoint(replica, identity, effects);
        }
        read
    }

    /// Opens a checkpoint to send to a follower. The checkpoint must contain all entries that the log no
    /// longer has.
    pub(crate) fn open_checkpoint(&mut self, to: ReadFor, verify: bool, effects: &mut impl Effects) {
        self.sending.insert(to.node);
        let at_least = self.log_first() - 1;
        effects.transfer(TransferCommand::Open { to, at_least, verify });
    }

    /// Checks and loads a checkpoint that this node has received in full.
    pub(crate) fn install_part(&mut self, index: Index, identity: &Identity, effects: &mut impl Effects) {
        self.checkpoints.give_up();
        effects.discard_snapshot(self.store.end_snapshot());
        if is_on(Mutant::LogDroppedEarly) {
            effects.log(LogCommand::Restart { generation: 0, after: index });
        }
        let owner = Owner { cluster: identity.cluster_id(), origin: identity.origin };
        tracing::info!(index, "a checkpoint was received in full: checking and loading it");
        let has_room = self.store.memory_bytes() <= self.memory.margin();
        effects.transfer(TransferCommand::InstallPart { index, owner, has_room });
    }

    /// Takes the result of a [`TransferCommand`]. Returns what the replica has to learn from it.
    pub(crate) fn transfer_event(
        &mut self,
        event: TransferEvent,
        replica: &Replica,
        identity: &Identity,
        effects: &mut impl Effects,
    ) -> Result<Option<Input<'static>>, NodeError> {
        Ok(match event {
            TransferEvent::Opened { to, checkpoint } => {
                if let Some(Checkpoint { index, bytes }) = checkpoint {
                    tracing::info!(
                        to = %to.node,
                        index,
                        bytes,
                        "another node needs entries that this node's log no longer has: sending it a checkpoint"
                    );
                    // The transfer may have ended while the file was being opened. `close_sent_checkpoints` then
                    // closes the file.
                    self.sending.insert(to.node);
                }
                if checkpoint.is_none_or(|found| found.index < self.checkpoints.newest()) {
                    // The newest checkpoint is damaged. An older one helps only if the log after it is
                    // intact, so this node also begins a new checkpoint.
                    self.protect_older_checkpoint(effects);
                    self.begin_early_checkpoint(replica, identity, effects);
                }
                Some(Input::CheckpointOpened { to, checkpoint })
            }
            TransferEvent::Piece(event) => Some(Input::Piece(event)),
            TransferEvent::NoRoom { index, error } => {
                self.checkpoints.resume();
                tracing::error!(
                    index,
                    "no free space for the checkpoint that the leader sends: free some disk space ({error})"
                );
                self.space.was_full |= error.is_disk_full();
                Some(Input::PartBlocked { index, obstacle: Obstacle::DiskFull })
            }
            TransferEvent::Checked(checked) if checked.header.index <= replica.commit() => {
                Some(self.count_installed(&checked.header, checked.info.bytes, identity))
            }
            TransferEvent::Checked(checked) => {
                self.has_keys = false;
                effects.transfer(TransferCommand::Load(Box::new((self.store.take_keys(), *checked))));
                None
            }
            TransferEvent::Unreadable(error) => {
                return Err(NodeError::Rule(format!("{error}; check the disk, then start the node again")));
            }
            TransferEvent::Installed(installed) => {
                let input = self.count_installed(&installed.header, installed.info.bytes, identity);
                self.installed = Some(*installed);
                Some(input)
            }
            TransferEvent::Damaged { index, error } => {
                self.checkpoints.resume();
                tracing::error!(
                    index,
                    "{error}, so this node asks the leader for the checkpoint again. If this repeats, check \
                     this node's disk"
                );
                Some(Input::PartDamaged(index))
            }
            TransferEvent::OlderRemoved { newest } => {
                if self.checkpoints.made_room(newest) {
                    tracing::info!(
                        newest,
                        "to free disk space for the next one, this node keeps only its newest checkpoint"
                    );
                    self.drop_log(replica, false, effects);
                }
                None
            }
            TransferEvent::OlderKept | TransferEvent::OlderNeeded => {
                self.checkpoints.made_no_room(matches!(event, TransferEvent::OlderKept));
                if self.checkpoints.needs_older() {
                    self.protect_older_checkpoint(effects);
                }
                None
            }
            TransferEvent::Failed(error) => return Err(error.into()),
        })
    }

    /// Counts a received checkpoint. It is durable, so it counts even if this node no longer needs it.
    fn count_installed(
        &mut self,
        header: &CheckpointHeader,
        bytes: u64,
        identity: &Identity,
    ) -> Input<'static> {
        self.checkpoints.installed(header.index, bytes);
        let terms = Terms::from_starts(header.terms.clone(), header.index);
        Input::PartInstalled { terms, members: members_at(header, identity) }
    }

    /// Replaces the store by the one that was loaded from the received checkpoint.
    pub(crate) fn restore(
        &mut self,
        index: Index,
        new_log: bool,
        history_bytes: usize,
        identity: &Identity,
        effects: &mut impl Effects,
    ) {
        let Installed { header, info, mut store, .. } =
            self.installed.take().expect("what is restored was installed in this turn");
        debug_assert_eq!(info.index, index);
        tracing::info!(
            index,
            keys = info.keys,
            bytes = info.bytes,
            new_log,
            "this node has caught up by loading a checkpoint"
        );
        store.keep_history(history_bytes);
        self.has_keys = true;
        effects.discard(std::mem::replace(&mut self.store, store));
        self.checksum = Checksum::after(index);
        self.memory.applied(index);
        self.checkpoints.members = members_at(&header, identity);
        self.checkpoints.count_from(self.store.bytes());
    }

    /// Frees a checkpoint that was loaded in this iteration of the event loop, if it has not replaced the store.
    pub(crate) fn discard_unused_checkpoint(&mut self, effects: &mut impl Effects) -> Result<(), NodeError> {
        let Some(needless) = self.installed.take() else { return Ok(()) };
        effects.discard(needless.store);
        if self.has_keys {
            return Ok(());
        }
        Err(NodeError::Rule(format!(
            "this node's log contradicts checkpoint {} of its former leader, so one of the two has lost acknowledged \
             writes. Keep both data directories, and compare them with 'quorate-server dump'",
            needless.header.index
        )))
    }

    /// Notes that a follower receives a checkpoint, and logs when it has installed that.
    pub(crate) fn note_checkpoint_ack(&mut self, replica: &Replica, from: NodeId, ack: &CheckpointAck) {
        let sent = replica.follower(from).and_then(|progress| progress.transfer?.checkpoint);
        if sent.is_some() {
            self.receivers.insert(from);
        }
        if ack.state == CheckpointState::Installed && sent.is_some_and(|sent| sent.index == ack.index) {
            tracing::info!(
                node = %from,
                index = ack.index,
                "another node has caught up by loading a checkpoint"
            );
        }
    }

    /// The followers that need a newer checkpoint than the one that they are receiving, because the log has
    /// dropped entries that follow it.
    pub(crate) fn superseded(&self, replica: &Replica) -> Vec<NodeId> {
        let first = self.log_first();
        let mut superseded = Vec::new();
        for (node, Progress { transfer, .. }) in replica.followers() {
            if let Some(sent) =
                transfer.and_then(|transfer| transfer.checkpoint).filter(|sent| sent.index + 1 < first)
            {
                tracing::info!(
                    %node, index = sent.index, first,
                    "another node was receiving a checkpoint, but the log no longer has the entries after that \
                     checkpoint: sending a newer one instead"
                );
                superseded.push(node);
            }
        }
        superseded
    }

    /// Closes the files of checkpoints that are no longer being sent.
    pub(crate) fn close_sent_checkpoints(&mut self, replica: &Replica, effects: &mut impl Effects) {
        let sent = replica.followers().filter(|(_, progress)| progress.transfer.is_some());
        let sent: NodeSet = sent.map(|(node, _)| node).collect();
        let done: Vec<_> = self.sending.iter().filter(|node| !sent.contains(*node)).collect();
        for node in done {
            self.sending.remove(node);
            effects.transfer(TransferCommand::Close(node));
        }
    }
}

/// The refusal of a node that has freed its keys to load a checkpoint.
pub(crate) fn loading() -> Refusal {
    Refusal::NotReady("it is loading a checkpoint: ask another node, or try again".into())
}
