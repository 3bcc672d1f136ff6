//! Decides when a leader passes new entries on to its log and its followers.
//!
//! Clients that wait for their answers fall into two groups by themselves: the first write that comes back begins a
//! sync, and the other writes wait for the next sync. So each write takes two syncs. If the leader waits until all
//! clients have written again, each write takes one sync and that wait, and the disks sync half as often. Waiting pays
//! as long as the disk is idle for less time than a sync takes.
//!
//! So the leader holds entries back until the number of new writes reaches the recent peak of unanswered writes, and at
//! most until the disk has been idle for the duration of a sync. A client that is alone and awaits each write is not
//! kept waiting, nor is a write that finds the disk idle for longer. If the writes do not come in time, the leader
//! stops waiting for a while: they may arrive independently of the answers, or be so many that it is better to sync
//! some while it reads the others.
//!
//! Even then, a sync for a few of many unanswered writes (a *crowd*) is a waste, as it costs each replica CPU time and
//! a disk operation. So with a fast disk, the leader always waits briefly for nearly half of a crowd.
//!
//! Only the node's metrics know that entries are held back. To the rest, the disk and the network seem slower.
//!
//! [`Gathering::decide`] decides whether to wait. Commands for the log wait here, and go from
//! [`Gathering::release`] to `log/thread.rs`. Messages to followers wait in the output buffers of their
//! connections, which `effects.rs` does not flush meanwhile.

use std::time::Duration;
use std::vec::Drain;

use quorate_protocol::Index;
use quorate_protocol::peer::{Append, PeerMessage};

use crate::node::Backlog;
use crate::replica::Time;
use crate::storage::log::LogCommand;

/// The longest time for which the leader leaves the disk idle to collect writes, however long the last sync took.
const DISK_IDLE_MAX: Duration = Duration::from_millis(10);

/// More bytes than this are not held back. They are worth a sync of their own, and the followers can work on them
/// while the leader reads the next ones.
const HELD_BYTES_MAX: usize = 32 << 10;

/// The bounds of the pause in which the leader does not wait for all writes, after such a wait has failed. The pause
/// grows fourfold with each failed wait, and halves with each successful one.
const PAUSE_MIN: Duration = Duration::from_millis(4);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// From this number of unanswered writes on (a crowd), a leader with a fast disk avoids small batches.
const CROWD_MIN: usize = 32;

/// The share of the expected writes of a crowd for which the leader always waits, in percent. It is less than half, so
/// that each batch may be smaller than the one before. Otherwise batches of writes that arrive independently could only
/// grow.
const CROWD_PERCENT: usize = 45;

/// The wait for `CROWD_PERCENT` of the writes ends this long after the previous batch. A slower disk fills its batches
/// by itself.
const CROWD_WAIT_MAX: Duration = Duration::from_millis(2);

/// What a leader waits for before it passes entries on.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Wait {
    AllWrites,
    ShareOfCrowd,
}

/// The commands for the log that are held back, and what decides for how long.
#[derive(Default)]
pub(crate) struct Gathering {
    held: Vec<LogCommand>,
    held_bytes: usize,
    wait: Option<Wait>,
    held_since: Option<Time>,
    /// The last entry that was passed on to the log thread.
    released: Index,
    released_at: Time,
    /// When the disk became idle; `None` while the entries that were passed on are not stored.
    stored_at: Option<Time>,
    /// How long it took to store entries the last time.
    sync: Duration,
    /// The last time at which the caller was told to begin an iteration.
    alarm: Option<Time>,
    /// The number of unanswered writes.
    unanswered: usize,
    /// The peak of `unanswered` since entries were last passed on. The leader expects this many new writes.
    expected: usize,
    /// The length and the end of the pause after a failed wait for all writes; see [`PAUSE_MIN`].
    pause: Duration,
    paused_until: Time,
}

impl Gathering {
    /// The last entry that was passed on to the log thread.
    pub(crate) fn released(&self) -> Index {
        self.released
    }

    /// Whether entries are held back, on their way to the log and to the followers.
    pub(crate) fn is_holding(&self) -> bool {
        self.wait.is_some()
    }

    /// Whether this message is held back with the entries. A heartbeat that asks for a reply (`round` is not 0) is
    /// urgent, because reads wait for the replies.
    pub(crate) fn holds(&self, message: &PeerMessage<'_>) -> bool {
        self.is_holding() && matches!(message, PeerMessage::Append(Append { round: 0, .. }))
    }

    /// Decides whether this iteration holds its entries back. It runs after the node has handled the new requests,
    /// so that it can count them, and before their entries are passed on. `backlog` is `None` unless this node
    /// leads.
    pub(crate) fn decide(&mut self, now: Time, backlog: Option<Backlog>) {
        let waited_for_all = self.wait.take() == Some(Wait::AllWrites);
        let Some(Backlog { stored, unanswered, new }) = backlog else { return };

        // The disk counts as idle once the last batch is durable here, or committed by faster followers. The time
        // that this took bounds the wait, because a longer wait would cost more than the sync that it saves.
        if self.stored_at.is_none() && stored >= self.released() {
            self.stored_at = Some(now);
            self.sync = now.saturating_sub(self.released_at);
        }
        self.unanswered = unanswered;
        self.expected = self.expected.max(unanswered);
        // Without new writes, there is nothing to hold back.
        let is_complete = new == 0 || new >= self.expected;

        // The loop may notice the deadline late. A wait past its deadline has failed, even if all writes have arrived.
        if waited_for_all && self.is_past_deadline(Wait::AllWrites, now) {
            self.suspend_waiting(now);
        } else if waited_for_all && is_complete {
            self.pause /= 2;
        }

        self.wait = if is_complete {
            None
        } else if now >= self.paused_until && !self.is_past_deadline(Wait::AllWrites, now) {
            Some(Wait::AllWrites)
        } else if self.is_early_in_crowd(new) && !self.is_past_deadline(Wait::ShareOfCrowd, now) {
            Some(Wait::ShareOfCrowd)
        } else {
            None
        };
    }

    /// Whether a batch of the `new` writes would be too small a part of a crowd.
    ///
    /// ```text
    /// crowd   expected ≥ CROWD_MIN, and sync < CROWD_WAIT_MAX
    /// early   new < CROWD_PERCENT % of expected, or the disk is still busy
    /// ```
    ///
    /// A wait costs nothing while the disk is busy, as the batch could not be synced yet.
    fn is_early_in_crowd(&self, new: usize) -> bool {
        let is_crowd = self.expected >= CROWD_MIN && self.sync < CROWD_WAIT_MAX;
        let is_early = self.stored_at.is_none() || 100 * new < CROWD_PERCENT * self.expected;
        is_crowd && is_early
    }

    /// When a wait must end; `None` if that depends on a sync that is under way.
    fn deadline(&self, wait: Wait) -> Option<Time> {
        match wait {
            Wait::AllWrites => Some(self.stored_at? + self.sync.min(DISK_IDLE_MAX)),
            Wait::ShareOfCrowd => Some(self.released_at + CROWD_WAIT_MAX),
        }
    }

    fn is_past_deadline(&self, wait: Wait, now: Time) -> bool {
        self.deadline(wait).is_some_and(|deadline| now >= deadline)
    }

    /// Stops waiting for all expected writes for a while, because the last such wait has failed.
    fn suspend_waiting(&mut self, now: Time) {
        self.pause = (4 * self.pause).clamp(PAUSE_MIN, PAUSE_MAX);
        // The disk was idle during the wait, and `extend_pause` adds that time.
        self.paused_until = self.stored_at.unwrap_or(now) + self.pause;
    }

    /// Lets the pause pass only while the disk is busy. Under a light load, it would otherwise be over each time that two
    /// writes overlap, and the leader would wait in vain again. After a long idle time, the load may be another one.
    fn extend_pause(&mut self, idle_since: Time, now: Time) {
        let idle_time = now.saturating_sub(idle_since);
        if idle_since < self.paused_until && idle_time < PAUSE_MAX {
            self.paused_until += idle_time;
        }
    }

    /// Stops holding entries back, because an urgent message or log command is queued after them.
    pub(crate) fn interrupt(&mut self) {
        self.wait = None;
    }

    /// Queues a command for the log.
    pub(crate) fn push(&mut self, command: LogCommand) {
        match &command {
            LogCommand::Append { entries, .. } => self.held_bytes += entries.len(),
            _ => self.interrupt(),
        }
        self.held.push(command);
    }

    /// Takes the queued commands, unless they are held back or there are none.
    pub(crate) fn release(&mut self, now: Time) -> Option<Drain<'_, LogCommand>> {
        // A large batch is worth its own sync, so it ends any wait. A wait for all writes has then failed.
        if self.held_bytes > HELD_BYTES_MAX {
            let ended_wait = self.wait.take();
            if ended_wait == Some(Wait::AllWrites) {
                self.suspend_waiting(now);
            }
        }
        if self.is_holding() || self.held.is_empty() {
            return None;
        }

        let last_appended = self.held.iter().rev().find_map(|command| match command {
            LogCommand::Append { last, .. } => Some(*last),
            _ => None,
        });
        if let Some(last) = last_appended {
            if let Some(idle_since) = self.stored_at.take() {
                self.extend_pause(idle_since, now);
            }
            self.released = last;
            self.released_at = now;
            self.expected = self.unanswered;
            self.held_bytes = 0;
        }
        Some(self.held.drain(..))
    }

    /// Notes when a wait begins, and returns that time once the wait has ended.
    pub(super) fn take_ended_wait(&mut self, now: Time) -> Option<Time> {
        if self.is_holding() {
            self.held_since.get_or_insert(now);
            return None;
        }
        self.held_since.take()
    }

    /// The time at which the caller must begin an iteration, to end the wait. Each time is returned once.
    pub(crate) fn take_alarm(&mut self) -> Option<Time> {
        let deadline = self.deadline(self.wait?)?;
        let previous = self.alarm.replace(deadline);
        (previous != Some(deadline)).then_some(deadline)
    }
}

#[cfg(test)]
mod tests;
