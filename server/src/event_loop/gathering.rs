//! Decides when a leader passes new entries on to its log and its followers.
//!
//! Clients that wait for their answers fall into two groups by themselves: the first write that comes back begins a
//! sync, and the others wait for the next one. So each write takes two syncs. If the leader waits until all of them
//! are back, each takes one sync and that wait, and the disks sync half as often. This pays as long as the disk rests
//! for less time than a sync takes.
//!
//! So the leader holds entries back while fewer writes are new than were lately unanswered together, and at most until
//! the disk has rested that long. A client that is alone and awaits each write is not kept waiting, nor is a write that
//! finds the disk idle for longer. If the writes do not come in time, the leader stops waiting for a while: they may
//! arrive independently of the answers, or be so many that it is better to sync some while it reads the others.
//!
//! The node does not know of this. To it, the disk and the network are a little slower.

use std::time::Duration;
use std::vec::Drain;

use quorate_protocol::Index;

use crate::log::LogCommand;
use crate::node::Backlog;
use crate::replica::Time;

/// The longest time for which the disk rests, however long its last sync took.
const REST_MAX: Duration = Duration::from_millis(10);

/// More bytes than this are not held back. They are worth a sync of their own, and the followers can work on them
/// while the leader reads the next ones.
const HELD_BYTES_MAX: usize = 32 << 10;

/// After a wait in vain, the leader does not wait again for a time between these two. The time grows fourfold with
/// each wait in vain, and halves with each that has paid.
const PAUSE_MIN: Duration = Duration::from_millis(4);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// The commands for the log that are held back, and what decides for how long.
#[derive(Default)]
pub(super) struct Gathering {
    held: Vec<LogCommand>,
    held_bytes: usize,
    is_holding: bool,
    /// The last entry that was passed on, and when.
    released: (Index, Time),
    /// Until when the disk may rest; `None` while the entries that were passed on are not stored.
    deadline: Option<Time>,
    /// Whether the caller was told to begin a turn at the deadline.
    is_deadline_told: bool,
    /// The number of unanswered writes now, and its maximum since entries were last passed on.
    unanswered: usize,
    expected: usize,
    pause: Duration,
    paused_until: Time,
}

impl Gathering {
    /// The last entry that was passed on.
    pub(super) fn released(&self) -> Index {
        self.released.0
    }

    /// Whether entries are held back, on their way to the log and to the followers.
    pub(super) fn is_holding(&self) -> bool {
        self.is_holding
    }

    /// Decides whether the turn that begins holds its entries back. `backlog` is `None` unless this node leads.
    pub(super) fn begin_turn(&mut self, now: Time, backlog: Option<Backlog>) {
        let was_holding = std::mem::take(&mut self.is_holding);
        let Some(Backlog { stored, unanswered, new }) = backlog else { return };
        let (released, released_at) = self.released;
        if self.deadline.is_none() && stored >= released {
            self.deadline = Some(now + now.saturating_sub(released_at).min(REST_MAX));
        }
        (self.unanswered, self.expected) = (unanswered, self.expected.max(unanswered));
        let is_complete = new == 0 || new >= self.expected;
        // The loop may notice the deadline late. A wait that lasted longer has not paid, whatever came meanwhile.
        let is_late = self.deadline.is_some_and(|deadline| now >= deadline);
        self.is_holding = !is_complete && !is_late && now >= self.paused_until;
        if was_holding && is_late {
            self.give_up(now);
        } else if was_holding && is_complete {
            self.pause /= 2;
        }
    }

    /// Ends a wait that was in vain.
    fn give_up(&mut self, now: Time) {
        self.pause = (4 * self.pause).clamp(PAUSE_MIN, PAUSE_MAX);
        (self.is_holding, self.paused_until) = (false, now + self.pause);
    }

    /// Ends the wait, because something must not wait that follows the entries.
    pub(super) fn interrupt(&mut self) {
        self.is_holding = false;
    }

    /// Queues a command for the log.
    pub(super) fn push(&mut self, command: LogCommand) {
        match &command {
            LogCommand::Append { entries, .. } => self.held_bytes += entries.len(),
            _ => self.interrupt(),
        }
        self.held.push(command);
    }

    /// Takes the queued commands, unless they are held back or there are none.
    pub(super) fn release(&mut self, now: Time) -> Option<Drain<'_, LogCommand>> {
        if self.is_holding && self.held_bytes > HELD_BYTES_MAX {
            self.give_up(now);
        }
        if self.is_holding || self.held.is_empty() {
            return None;
        }
        for command in &self.held {
            if let LogCommand::Append { last, .. } = command {
                (self.released, self.deadline, self.is_deadline_told) = ((*last, now), None, false);
                (self.expected, self.held_bytes) = (self.unanswered, 0);
            }
        }
        Some(self.held.drain(..))
    }

    /// The time at which the caller must begin a turn, to end the wait. Each time is returned once.
    pub(super) fn take_alarm(&mut self) -> Option<Time> {
        let deadline = self.deadline.filter(|_| self.is_holding && !self.is_deadline_told)?;
        self.is_deadline_told = true;
        Some(deadline)
    }
}

#[cfg(test)]
mod tests;
