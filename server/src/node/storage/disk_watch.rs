//! Detects a disk that is full or does not answer. Such a disk keeps the node from taking writes.
//!
//! A hanging disk reports no error, so the node measures how long the log takes to answer a command. If no
//! answer comes for a while, the disk counts as stalled. After a longer limit the node stops, because it
//! cannot know which entries such a disk will hold.
//!
//! A log that has reached the node's own quota waits only until the node has freed space. That counts as a slow disk.
//!
//! If the process was paused, the pause must not count as waiting for the disk. So each tick adds at most a
//! fixed time to the measured wait.

use quorate_protocol::Index;
use quorate_protocol::response::Obstacle;

use crate::replica::Time;
use crate::storage::log::{Durable, LogCommand, LogEvent, Shortage};

/// How long the disk may stay full before the node removes older checkpoints. By then, the log has tried
/// several times to write, and its old segments were removed.
const FULL_DISK_GRACE_PERIOD: Time = Time::from_secs(1);

/// How long the log may wait for its quota before the disk counts as full. Writes have slowed down long before.
const QUOTA_WAIT_MAX: Time = Time::from_secs(30);

/// An idle disk gets no chance to show that it has recovered. So a sync counts only for this long.
const SYNC_TIME_VALID_FOR: Time = Time::from_secs(10);

/// Identifies a command to the log by two numbers, which the log repeats in its answer: the generation, which
/// the replica raises with each truncation, and the index of an entry.
type AwaitedCommand = (u64, Index);

/// What the node knows about its disk from the answers of the log.
#[derive(Debug, Default)]
pub(crate) struct DiskWatch {
    /// What the log waits for, if anything.
    shortage: Option<Shortage>,
    /// Whether the node can raise the log's quota by itself.
    pub(super) will_free_space: bool,
    /// How long the log has waited for that; `None` unless it does.
    quota_wait: Option<Time>,
    is_stalled: bool,
    awaited: Option<AwaitedCommand>,
    /// How long the node has waited for an answer of the log. The wait begins with the log's last answer, or
    /// with the first command after the log was idle.
    silent: Time,
    /// How long the disk has been full since the log last removed segments.
    full: Time,
    /// The time of the last tick.
    ticked: Time,
    /// How long the last two syncs took, and when the last one ended.
    syncs: [Time; 2],
    synced: Time,
}

impl DiskWatch {
    /// Records that the log was given this command.
    pub(super) fn asked(&mut self, command: &LogCommand) {
        let asked = match command {
            LogCommand::Append { generation, last, .. } => (*generation, *last),
            LogCommand::Truncate { generation, after } | LogCommand::Restart { generation, after } => {
                (*generation, *after)
            }
            LogCommand::DropBefore(_) => return,
        };
        if self.awaited.is_none() {
            self.silent = Time::ZERO;
        }
        self.awaited = Some(asked);
    }

    /// Whether the log has answered all commands.
    pub(super) fn is_idle(&self) -> bool {
        self.awaited.is_none()
    }

    /// Records an answer of the log.
    pub(super) fn answered(&mut self, event: &LogEvent) {
        self.silent = Time::ZERO;
        let done = match event {
            LogEvent::Durable(Durable { generation, index, sync, .. }) => {
                (self.syncs, self.synced) = ([self.syncs[1], *sync], self.ticked);
                (*generation, *index)
            }
            LogEvent::Truncated { generation, after } => (*generation, *after),
            LogEvent::Blocked(error) => {
                self.shortage = error.shortage();
                self.quota_wait = (self.shortage == Some(Shortage::Quota)).then_some(Time::ZERO);
                return;
            }
            LogEvent::Resumed => {
                (self.shortage, self.quota_wait) = (None, None);
                return;
            }
            LogEvent::Dropped { .. } => return self.full = Time::ZERO,
            LogEvent::Failed(_) => return,
        };
        if self.awaited == Some(done) {
            self.awaited = None;
        }
    }

    /// Returns how long the node has waited for an answer of the log. Each call adds the time since the last
    /// tick, but at most `tick_max`. On a full disk, the log tries to write several times a second, and only
    /// the wait for the current attempt counts. `is_at_work` says whether such an attempt is under way.
    pub(super) fn tick(&mut self, now: Time, tick_max: Time, is_at_work: bool) -> Time {
        let passed = now.saturating_sub(std::mem::replace(&mut self.ticked, now)).min(tick_max);
        self.silent = match self.awaited {
            Some(_) if self.shortage.is_none() || is_at_work => self.silent + passed,
            _ => Time::ZERO,
        };
        self.full = if self.is_full() { self.full + passed } else { Time::ZERO };
        self.quota_wait = self.quota_wait.map(|wait| wait + passed);
        self.silent
    }

    pub(super) fn waits_for_quota(&self) -> bool {
        self.quota_wait.is_some()
    }

    /// Ends the wait for the quota if it has lasted too long, or if the node cannot free space. The disk then counts as
    /// full. Returns whether the wait has just ended in this way.
    pub(super) fn give_up_quota_wait(&mut self) -> bool {
        self.quota_wait.take_if(|wait| *wait >= QUOTA_WAIT_MAX || !self.will_free_space).is_some()
    }

    /// How long a sync takes now. A single slow one counts only while it lasts.
    pub(crate) fn sync_time(&self, now: Time) -> Time {
        let recent = self.last_sync_time(now).min(self.syncs[0]);
        recent.max(self.silent).max(self.quota_wait.unwrap_or_default())
    }

    /// How long the last sync took; zero if that was long ago.
    pub(crate) fn last_sync_time(&self, now: Time) -> Time {
        if now < self.synced + SYNC_TIME_VALID_FOR { self.syncs[1] } else { Time::ZERO }
    }

    /// Sets whether the disk counts as stalled. Returns whether that has changed.
    pub(super) fn set_stalled(&mut self, is_stalled: bool) -> bool {
        std::mem::replace(&mut self.is_stalled, is_stalled) != is_stalled
    }

    /// Whether the disk has no room for the log.
    pub(super) fn is_full(&self) -> bool {
        matches!(self.shortage, Some(Shortage::Quota | Shortage::DiskSpace))
    }

    /// The problem that keeps this node from taking writes, if it is not the disk's. Other nodes see a full disk,
    /// because the protocol has only one other obstacle, and a node with that one does not vote.
    pub(crate) fn lack_of_process(&self) -> Option<&'static str> {
        let why = "the node's process has run out of open files or memory: raise its limits ('ulimit -n')";
        (self.shortage == Some(Shortage::Other) && !self.is_stalled).then_some(why)
    }

    /// Whether the disk has been full for so long that the log cannot make enough room by itself.
    pub(super) fn stays_full(&self) -> bool {
        self.full >= FULL_DISK_GRACE_PERIOD
    }

    /// The problem with the disk that keeps this node from taking writes; `None` if there is none.
    pub(crate) fn obstacle(&self) -> Option<Obstacle> {
        match self {
            Self { is_stalled: true, .. } => Some(Obstacle::DiskStalled),
            Self { shortage: Some(_), quota_wait: None, .. } => Some(Obstacle::DiskFull),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::storage::log::LogError;

    const TICK_MAX: Time = Time::from_millis(50);

    fn millis(time: u64) -> Time {
        Time::from_millis(time)
    }

    /// A disk watch at time zero, after one append was given to the log.
    fn asked() -> DiskWatch {
        let mut watch = DiskWatch::default();
        watch.asked(&LogCommand::Append {
            generation: 1,
            first: 1,
            last: 1,
            commit: 0,
            entries: Bytes::new(),
        });
        watch
    }

    #[test]
    fn silence_adds_up_from_tick_to_tick_until_there_is_an_answer() {
        let mut watch = asked();
        assert_eq!([5, 10, 15].map(|now| watch.tick(millis(now), TICK_MAX, true)), [5, 10, 15].map(millis));
        watch.answered(&LogEvent::Truncated { generation: 0, after: 0 });
        assert_eq!(watch.tick(millis(20), TICK_MAX, true), millis(5), "to something else");
        watch.answered(&LogEvent::Truncated { generation: 1, after: 1 });
        assert_eq!(watch.tick(millis(25), TICK_MAX, false), Time::ZERO);
    }

    #[test]
    fn a_full_disk_that_hangs_is_silent_as_well() {
        let mut watch = asked();
        let source = std::io::ErrorKind::StorageFull.into();
        let full = LogError::NoRoom { operation: "write", file: "log".into(), source };
        watch.answered(&LogEvent::Blocked(full));
        let mut silent = |now, is_at_work| watch.tick(millis(now), TICK_MAX, is_at_work);
        assert_eq!([silent(5, false), silent(10, true), silent(15, false)], [0, 5, 0].map(millis));
        assert_eq!([silent(20, true), silent(25, true), silent(30, true)], [5, 10, 15].map(millis));
    }

    #[test]
    fn a_process_that_was_stopped_has_not_been_waiting_for_its_disk() {
        let mut watch = asked();
        watch.tick(millis(5), TICK_MAX, true);
        assert_eq!(watch.tick(millis(3_600_000), TICK_MAX, true), millis(5) + TICK_MAX);
    }
}
