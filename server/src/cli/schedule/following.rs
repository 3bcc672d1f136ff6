//! The part of a schedule that `--follow` adds: logs what the passes find, and paces the backups that end gaps.

use std::path::Path;
use std::thread;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use tracing::{error, info, warn};

use crate::disk::Cut;
use crate::offline::archive::{Archiver, Clock, Pass, PassError};
use crate::offline::{Backup, Backups, OfflineError};

/// After an extra backup, the next one waits this many times as long as that has taken. If the node writes faster than
/// its entries can be copied, full backups would otherwise slow it down without a pause.
const EXTRA_BACKUP_PAUSE_FACTOR: u32 = 4;

struct SystemClock;

impl Clock for SystemClock {
    fn now(&self) -> Duration {
        SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
    }

    fn uptime(&self) -> Duration {
        quorate_command_line::platform::uptime()
    }

    fn sleep(&self, time: Duration) {
        thread::sleep(time);
    }
}

/// What the last pass has found. Only a change is logged.
#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Starting,
    Passed(Pass),
    Gap,
    FailingSince(Instant),
}

pub(super) struct Following<'a> {
    archiver: Archiver<'a>,
    from: &'a Path,
    state: State,
    next_extra_backup_at: Instant,
}

impl<'a> Following<'a> {
    pub(super) fn new(backups: &'a Backups, from: &'a Path) -> Self {
        let archiver = Archiver::new(backups, from, &SystemClock);
        Self { archiver, from, state: State::Starting, next_extra_backup_at: Instant::now() }
    }

    /// Copies the new entries. Returns whether a full backup should be made now, to end a gap.
    pub(super) fn pass(&mut self, stop: &Cut) -> bool {
        let result = self.archiver.pass();
        if stop.is_cut() {
            return false;
        }
        self.state = match (result, self.state) {
            (Ok(pass), State::Passed(previous)) if pass == previous => self.state,
            (Ok(pass), _) => {
                let from = self.from.display();
                match pass {
                    Pass::Done => info!("the committed entries are being copied to the newest backup"),
                    Pass::NodeIsCutOff => {
                        warn!(
                            "the node on {from} is not up to date with a leader, so the archive falls behind"
                        )
                    }
                    Pass::NodeIsDown => {
                        warn!("no node runs on {from}, so the archive falls behind the cluster")
                    }
                }
                State::Passed(pass)
            }
            (Err(PassError::NoBackup), _) | (Err(PassError::Gap(_)), State::Gap) => State::Gap,
            (Err(PassError::Gap(why)), _) => {
                warn!("the archive has a gap until the next full backup, which follows now: {why}");
                State::Gap
            }
            (Err(PassError::Failed(_)), State::FailingSince(_)) => self.state,
            (Err(PassError::Failed(error)), _) => {
                let advice = if error.is_disk_full() { ". Enlarge the disk of the backups" } else { "" };
                error!("the archive falls behind, as the node's entries cannot be copied: {error}{advice}");
                State::FailingSince(Instant::now())
            }
        };
        self.state == State::Gap && Instant::now() >= self.next_extra_backup_at
    }

    pub(super) fn add_backup(
        &mut self,
        keep: usize,
        now: u64,
        is_extra: bool,
    ) -> Result<(String, Backup), OfflineError> {
        let began = Instant::now();
        let made = self.archiver.add_backup(keep, now, is_extra)?;
        if is_extra {
            self.next_extra_backup_at = Instant::now() + EXTRA_BACKUP_PAUSE_FACTOR * began.elapsed();
        }
        if !matches!(self.state, State::Passed(_)) {
            self.state = State::Starting;
        }
        Ok(made)
    }

    /// For how long the passes have been failing.
    pub(super) fn failing_for(&self) -> Option<Duration> {
        match self.state {
            State::FailingSince(since) => Some(since.elapsed()),
            _ => None,
        }
    }
}
