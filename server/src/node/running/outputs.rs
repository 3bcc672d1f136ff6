//! Carries out the replica's outputs, in their order.
//!
//! A write passes through [`Running::carry_out`] twice. In the iteration that appends it, [`Output::Send`] takes
//! its entry to the followers (`replica/follower.rs`), and [`Output::Log`] to this node's disk (`log/thread.rs`).
//! The event loop may delay both to fill the batch (`event_loop/gathering.rs`).
//!
//! Once the entry is committed, it comes back in [`Output::Apply`]. In [`Running::apply_entries`], the store then
//! executes the write (`store/mutation.rs`), and the client gets its answer (`node/writes/acknowledge.rs`).
//!
//! The node acts through [`Effects`], so that simulations can run it. A real server's implementation is in
//! `event_loop/effects.rs`.

use std::fmt::Display;

use quorate_protocol::peer::PeerMessage;
use quorate_protocol::{Index, entry};

use super::Running;
use crate::node::base::{Base, Context};
use crate::node::effects::Effects;
use crate::node::events::NodeError;
use crate::node::health::ShardWait;
use crate::node::regions::Regions;
use crate::node::transfer_worker::TransferCommand;
use crate::replica::{APPLIED_BYTES_MAX, Input, Output, PieceCommand, Time};
use crate::storage::log::LogCommand;
use crate::storage::store::{AHEAD, Applied};
use crate::support::mutant::{Mutant, is_on};

/// The extra work of applying this iteration's entries, beyond what their size accounts for.
#[derive(Default)]
pub(super) struct Work {
    /// The work so far, as the number of bytes of entries that would take as long to apply.
    extra: usize,
    /// The entry with which the cost has reached its bound. Later ones wait for the next iteration.
    pub(super) stopped_at: Option<Index>,
}

impl Running {
    /// Carries out one output. After an error, the caller must drop the later ones, which may depend on it.
    pub(super) fn carry_out(
        &mut self,
        base: &mut Base,
        now: Time,
        output: Output,
        effects: &mut impl Effects,
    ) -> Result<(), NodeError> {
        match output {
            Output::HardState(hard_state) => {
                // Term and vote must be durable before any later output (R5). The node hears no leader while it
                // stores them, so it notes the time, and later extends its election timeout.
                self.promised = Some(now);
                effects.store_hard_state(hard_state)?;
            }
            Output::Lead(hard_state) => effects.store_led(hard_state)?,
            Output::Held(held) => effects.store_held(held)?,
            Output::Members(members) => {
                effects.store_members(&members)?;
                self.connect_to_members(base, effects);
                if base.members.notice_removal(&self.replica) {
                    tracing::info!(
                        "this node is no member at this point of its log. Unless it is only catching up, it was \
                         removed from the cluster: stop it once the command that removed it has succeeded"
                    );
                }
                base.metrics.lag.follow(self.replica.followers().map(|(node, _)| node));
            }
            Output::Log(command) => self.write_log(base, now, command, effects),
            Output::Send { to, message } => {
                if let Some(first) = message.first_entry() {
                    base.metrics.lag.sent(to, first, now);
                }
                let postscript = message.postscript();
                let mut message = message.to_wire();
                if let PeerMessage::ReadIndex(answer) = &mut message {
                    answer.time = base.members.clocks.time_for_entry(now, &self.replica, effects).ok();
                }
                base.metrics.sent.count(&message);
                effects.send(to, &message, postscript.as_ref());
            }
            Output::ReadLog { to, from, through, bytes_max } => {
                if let Some(read) = base.storage.read_log(to, from, through, bytes_max, effects) {
                    self.step(base, now, Input::LogRead { to, read });
                }
            }
            Output::OpenCheckpoint { to, verify } => base.storage.open_checkpoint(to, verify, effects),
            Output::Piece(command) => {
                if let PieceCommand::OpenPart { index, total_bytes } = command {
                    tracing::info!(
                        index,
                        total_bytes,
                        "receiving a checkpoint: the leader's log no longer has the entries that this node lacks"
                    );
                }
                effects.transfer(TransferCommand::Piece(command));
            }
            Output::InstallPart { index } => {
                base.storage.install_part(index, base.members.identity(), effects)
            }
            Output::Restore { index, generation } => {
                self.restore_checkpoint(base, now, index, generation, effects)
            }
            // This iteration has applied enough. The replica hands these entries out again in the next one.
            Output::Apply(_) if self.work.stopped_at.is_some() => {}
            Output::Apply(entries) => self.apply_entries(base, now, &entries, effects)?,
            Output::Report(report) => tracing::warn!("{report}"),
            Output::Note(note) => {
                base.metrics.notes.say(now, base.members.identity().node, self.replica.term(), note)
            }
            Output::Stop(reason) => return Err(NodeError::Rule(reason)),
        }
        Ok(())
    }

    /// Passes a command of the replica on to the log.
    fn write_log(&mut self, base: &mut Base, now: Time, command: LogCommand, effects: &mut impl Effects) {
        match command {
            LogCommand::Append { first, last, .. } => base.metrics.lag.appended(first, last, now),
            LogCommand::Truncate { after, .. } => {
                tracing::info!(
                    after,
                    "removing uncommitted entries that the new leader does not have: this is normal after a \
                     change of leader"
                );
                self.forget_truncated_entries(base, after, effects);
                base.access.find_users_in_log(&self.replica);
            }
            LogCommand::DropBefore(_) | LogCommand::Restart { .. } => {
                unreachable!("only the node asks for this")
            }
        }
        base.storage.write_log(command, effects);
    }

    fn forget_truncated_entries(&mut self, base: &mut Base, after: Index, effects: &mut impl Effects) {
        base.storage.memory.truncated(after);
        self.writes.truncated(after, effects);
    }

    /// Applies committed entries to the store, and answers the clients that wait for them.
    fn apply_entries(
        &mut self,
        base: &mut Base,
        now: Time,
        entries: &[u8],
        effects: &mut impl Effects,
    ) -> Result<(), NodeError> {
        let mut entries = entry::iterate(entries);
        // The batch is on the heap and is reused. On the stack it would be moved, which would cost more than
        // the rest of this loop.
        let mut batch = Vec::with_capacity(AHEAD);
        loop {
            batch.clear();
            for entry in entries.by_ref().take(AHEAD) {
                let entry = entry.map_err(damaged_entry_error)?;
                let mut decoded = base.storage.store.decode(&entry).map_err(damaged_entry_error)?;
                if is_on(Mutant::AppliedWithOwnClock) {
                    decoded.set_time(effects.wall_clock());
                }
                batch.push((entry, decoded));
            }
            let Some((last, _)) = batch.last() else { return Ok(()) };

            // Fetching the memory for a whole batch into the CPU's caches takes little longer than for one entry.
            base.storage.store.look_ahead(batch.iter().map(|(_, decoded)| decoded));
            for (entry, decoded) in &batch {
                let applied = base.storage.store.apply_decoded(decoded);

                // Users are stored under reserved keys, so this entry may have taken a watcher's permission away.
                if base.storage.store.reserved_written_at() == entry.index {
                    base.access.users_changed(entry, &base.storage.store);
                    self.end_forbidden_watches(base, now, effects);
                }
                if let Applied::Stepped { divides } = applied {
                    self.moves.progress.notice(base, now, false);
                    self.answer_shard_step(base, entry.index, effects);
                    // Some watches cannot follow keys to other shards, and a replaced shard sees no more changes.
                    if divides || ShardWait::of(base) == Some(ShardWait::Replaced) {
                        self.end_forbidden_watches(base, now, effects);
                    }
                }
                if let Applied::Region(outcome) = applied
                    && let Some(requester) = self.writes.acknowledgements.take(entry.index)
                {
                    Regions::applied(&base.storage.store, requester, outcome, effects);
                }

                // If a condition has failed, the answer has the value that it found. So the client is answered
                // before the next entry can change that value.
                let found = base.storage.store.found_by(decoded, applied);
                self.answer_applied(now, entry, applied, found, effects);

                // A short entry can cause much work. The work is bounded, so that heartbeats still leave in time.
                self.work.extra +=
                    base.storage.applied(entry, &applied, &self.replica, base.members.identity(), effects);
                if self.work.extra >= APPLIED_BYTES_MAX {
                    self.work.stopped_at = Some(entry.index);
                    base.storage.memory.applied(entry.index);
                    return Ok(());
                }
            }
            base.storage.memory.applied(last.index);
        }
    }

    /// Ends the watches that the present users, or the state of the shard, no longer allow.
    fn end_forbidden_watches(&mut self, base: &mut Base, now: Time, effects: &mut impl Effects) {
        self.reads.watches.end_forbidden(&mut Context { now, replica: &mut self.replica, base }, effects);
    }

    /// Replaces the store by the one that was loaded from the received checkpoint. If `generation` is given,
    /// the log is also replaced, by an empty one that begins after the checkpoint. The log includes this
    /// number in its later reports, so they can be told from reports about the old log.
    fn restore_checkpoint(
        &mut self,
        base: &mut Base,
        now: Time,
        index: Index,
        generation: Option<u64>,
        effects: &mut impl Effects,
    ) {
        base.storage.restore(
            index,
            generation.is_some(),
            base.settings.watch_history_bytes,
            base.members.identity(),
            effects,
        );
        base.access.store_replaced(&base.storage.store, &self.replica);
        self.reads.watches.store_replaced();
        self.end_forbidden_watches(base, now, effects);
        self.writes.acknowledgements.follow_eras(&base.storage.store);
        self.writes.skipped(index, effects);
        if let Some(generation) = generation {
            // The log also drops the entries after the checkpoint.
            self.forget_truncated_entries(base, index, effects);
            base.storage.write_log(LogCommand::Restart { generation, after: index }, effects);
        }
    }
}

fn damaged_entry_error(error: impl Display) -> NodeError {
    NodeError::Rule(format!(
        "a committed entry is damaged: {error}; check the disk, then start the node again"
    ))
}
