//! Decides which part of the log is kept. A node keeps its newest two checkpoints, and always all entries
//! after the older one. Earlier entries are kept while followers need them, up to a limit in bytes.
//!
//! A follower that needs a dropped entry gets a checkpoint, and then the entries after it. While the
//! checkpoint is being sent, these entries are kept, up to the same limit. Above the limit they are dropped,
//! and the follower gets a newer checkpoint.
//!
//! Unless an operator has set the limit, a follower gets a checkpoint if the entries that it lacks are much larger. So
//! its return costs at most about twice as much as the start of an empty node. That does not apply once it receives a
//! checkpoint: with a slow transfer, it would begin one after the other.
//!
//! If [space](super::space) is short, no entries are kept for a follower that is disconnected or refuses entries, and at
//! last none for any follower. Otherwise one follower could keep all clients from writing.

use quorate_protocol::Index;
use quorate_protocol::response::Obstacle;

use super::Storage;
use crate::node::effects::Effects;
use crate::node::settings::NodeSettings;
use crate::replica::{Progress, Replica, Time};
use crate::storage::log::LogCommand;

/// The log is preferred to a checkpoint until it is this many times as large, as a follower that loads a checkpoint
/// ends its watches, and loses its own history.
const LOG_BYTES_PER_CHECKPOINT_BYTE: u64 = 2;

/// A follower that is catching up by a checkpoint may be silent for this long, for example while its machine restarts.
const INTERRUPTION_MAX: Time = Time::from_secs(5 * 60);

impl Storage {
    /// Forgets the followers that have caught up by a checkpoint, or have been away for long.
    pub(super) fn update_receivers(&mut self, now: Time, replica: &Replica) {
        let is_catching_up = |progress: &Progress| {
            (progress.transfer.is_some() || progress.durable < self.checkpoints.newest())
                && progress.heard.is_some_and(|heard| now < heard + INTERRUPTION_MAX)
        };
        let receivers = self.receivers.iter();
        self.receivers =
            receivers.filter(|node| replica.follower(*node).is_some_and(is_catching_up)).collect();
    }

    /// Drops the entries that all checkpoints contain and every follower holds. Drops further entries if
    /// those that are kept for followers exceed the limit.
    pub(super) fn drop_log(&mut self, replica: &Replica, is_short: bool, effects: &mut impl Effects) {
        let covered = self.checkpoints.covered();
        let within = self.reader.first_within(covered, self.retention_bytes);
        let before = covered.min(self.lowest_needed_by_followers(replica, is_short)).max(within);
        if before > self.dropped_before {
            self.dropped_before = before;
            effects.log(LogCommand::DropBefore(before));
        }
    }

    /// The bytes of log that are kept only for followers. All checkpoints already contain these entries.
    pub(crate) fn log_bytes_held(&self, replica: &Replica) -> u64 {
        let covered = self.checkpoints.covered();
        let kept = covered.min(self.lowest_needed_by_followers(replica, false));
        self.reader.bytes_below(covered).saturating_sub(self.reader.bytes_below(kept))
    }

    /// The first entry that the log holds after all drops that this node has requested.
    pub(super) fn log_first(&self) -> Index {
        self.reader.first().max(self.dropped_before)
    }

    /// The first entry that any follower may still need from the log.
    fn lowest_needed_by_followers(&self, replica: &Replica, is_short: bool) -> Index {
        let first = self.reader.first();
        let catches_up = |progress: &Progress| progress.connected && progress.obstacle.is_none();
        let followers = replica
            .followers()
            .filter(|(_, progress)| !is_short || catches_up(progress) && !self.space.is_pressed);
        // A follower whose disk is too small for the entries may have room for a later checkpoint.
        let followers = followers.filter(|(_, progress)| progress.obstacle != Some(Obstacle::DiskFull));
        let kept_from = |(node, progress)| match self.receivers.contains(node) {
            true => first_needed(progress, first),
            false => first_needed(progress, first).max(self.first_worth_sending()),
        };
        followers.map(kept_from).min().unwrap_or(Index::MAX)
    }

    /// A follower that lacks an earlier entry than this will catch up by the newest checkpoint. It needs the log after
    /// that checkpoint either way, so only the entries before it are compared.
    fn first_worth_sending(&self) -> Index {
        if self.retention_bytes != NodeSettings::LOG_RETENTION_AUTOMATIC {
            return 0;
        }
        let [_, checkpoint_bytes] = self.checkpoints.file_bytes;
        let bytes_max =
            (LOG_BYTES_PER_CHECKPOINT_BYTE * checkpoint_bytes).max(self.checkpoints.interval.entry_bytes);
        self.reader.first_within_entries(self.checkpoints.newest() + 1, bytes_max)
    }
}

/// The first entry that a follower may need from a log that begins at `first`.
fn first_needed(progress: &Progress, first: Index) -> Index {
    let lacks = progress.durable + 1;
    match progress.transfer {
        Some(transfer) if lacks < first => match transfer.checkpoint {
            Some(checkpoint) => checkpoint.index + 1,
            None => first,
        },
        // This follower has just installed a checkpoint, and needs the entries after it. It has not
        // acknowledged the checkpoint's entries yet, so `durable` is too low.
        None if progress.durable > 0 && lacks < first && progress.next >= first => progress.next,
        // The log lacks entries that this follower needs. So the follower will get a checkpoint first, and
        // needs no entry of the log until then. But while `durable` is 0, the leader does not know yet which
        // entries the follower holds, and keeps them all.
        None if progress.durable > 0 && lacks < first => Index::MAX,
        _ => lacks,
    }
}
