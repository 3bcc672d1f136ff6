//! The part of a schedule that `--follow` adds: logs what the passes find, and paces the extra backups.

use std::path::Path;
use std::thread;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use tracing::{error, info, warn};

use super::steps::{ArchiveState, BackupCause};
use crate::storage::disk::Cut;
use crate::tools::offline::archive::{Archiver, Clock, Pass, PassError};
use crate::tools::offline::{Backup, Backups, OfflineError, Room};

/// After an extra backup, the next one waits this many times as long as that has taken. If the node writes faster than
/// its entries can be copied, full backups would otherwise slow it down without a pause.
const EXTRA_BACKUP_PAUSE_FACTOR: u32 = 4;

/// To find that an extra backup does not fit may read all data. So the answer holds for at least this long.
const NO_ROOM_PAUSE: Duration = Duration::from_secs(60);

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
    /// Only a full backup lets the archive go on.
    Gap,
    FailingSince(Instant),
}

pub(super) struct Following<'a> {
    archiver: Archiver<'a>,
    room: Room<'a>,
    from: &'a Path,
    keep: usize,
    state: State,
    next_extra_backup_at: Instant,
    has_no_room_until: Instant,
}

impl<'a> Following<'a> {
    pub(super) fn new(backups: &'a Backups, from: &'a Path, keep: usize) -> Self {
        Self {
            archiver: Archiver::new(backups, from, &SystemClock),
            room: Room::new(backups, from),
            from,
            keep,
            state: State::Starting,
            next_extra_backup_at: Instant::now(),
            has_no_room_until: Instant::now(),
        }
    }

    /// Copies the new entries.
    pub(super) fn pass(&mut self, stop: &Cut) -> ArchiveState {
        let result = self.archiver.pass();
        if stop.is_cut() {
            return ArchiveState::Content;
        }
        self.state = match result {
            Ok(pass) => self.passed(pass),
            Err(PassError::NoBackup) => State::Gap,
            Err(PassError::Gap(why)) if self.has_room_for_extra_backup() => self.gap(&why),
            Err(PassError::Gap(why)) => {
                self.failing(&format!("{why}, and an extra backup does not fit. {}", self.room.advice()))
            }
            Err(PassError::Failed(error)) if !error.is_disk_full() => self.failing(&error.to_string()),
            // The newest writes matter most. After a full backup, the entries before it can go.
            Err(PassError::Failed(error)) if self.has_room_for_extra_backup() => self.gap(&error.to_string()),
            Err(PassError::Failed(error)) => self.failing(&format!("{error}. {}", self.room.advice())),
        };
        match self.state {
            State::Gap if Instant::now() >= self.next_extra_backup_at => ArchiveState::WantsBackup,
            State::FailingSince(since) => ArchiveState::FailingFor(since.elapsed()),
            _ => ArchiveState::Content,
        }
    }

    pub(super) fn add_backup(
        &mut self,
        now: u64,
        cause: BackupCause,
    ) -> Result<(String, Backup), OfflineError> {
        let began = Instant::now();
        let is_extra = cause == BackupCause::Gap;
        let made = self.archiver.add_backup(self.keep, now, is_extra)?;
        if is_extra {
            self.next_extra_backup_at = Instant::now() + EXTRA_BACKUP_PAUSE_FACTOR * began.elapsed();
        }
        self.has_no_room_until = Instant::now();
        if !matches!(self.state, State::Passed(_)) {
            self.state = State::Starting;
        }
        Ok(made)
    }

    fn passed(&self, pass: Pass) -> State {
        match pass {
            _ if self.state == State::Passed(pass) => {}
            Pass::Done => info!("the committed entries are being copied to the newest backup"),
            Pass::NodeIsCutOff => {
                let from = self.from.display();
                warn!("the node on {from} is not up to date with a leader, so the archive falls behind")
            }
            Pass::NodeIsDown => {
                warn!("no node runs on {}, so the archive falls behind the cluster", self.from.display())
            }
        }
        State::Passed(pass)
    }

    fn gap(&self, why: &str) -> State {
        if self.state != State::Gap {
            warn!("the archive has a gap until the next full backup, which follows now: {why}");
        }
        State::Gap
    }

    fn failing(&self, why: &str) -> State {
        if matches!(self.state, State::FailingSince(_)) {
            return self.state;
        }
        error!("the archive falls behind, as the node's entries cannot be copied: {why}");
        State::FailingSince(Instant::now())
    }

    fn has_room_for_extra_backup(&mut self) -> bool {
        let began = Instant::now();
        if began < self.has_no_room_until {
            return false;
        }
        // The backup itself reports why the node's files cannot be read.
        let has_room = self.room.has_room_for_extra_backup(self.keep).unwrap_or(true);
        if !has_room {
            self.has_no_room_until =
                Instant::now() + NO_ROOM_PAUSE + EXTRA_BACKUP_PAUSE_FACTOR * began.elapsed();
        }
        has_room
    }
}
