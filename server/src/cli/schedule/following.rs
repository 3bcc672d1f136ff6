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

#[cfg(test)]
mod tests {
    use super::ArchiveState::{Content, FailingFor, WantsBackup};
    use super::*;
    use crate::storage::disk::RealDisk;
    use crate::support::logged::logged;
    use crate::tools::offline::archive::tests::Site;
    use crate::tools::offline::scheduled_backups;

    /// A node whose entries are all committed, so that no pass waits.
    fn idle_site() -> Site {
        let mut site = Site::new();
        site.log.mark(5).unwrap();
        site
    }

    fn back_up(following: &mut Following<'_>, cause: BackupCause) {
        following.add_backup(SystemClock.now().as_secs(), cause).unwrap();
    }

    fn pass(following: &mut Following<'_>) -> ArchiveState {
        following.pass(&Cut::default())
    }

    /// If the uptime stood still, each pass would take the time since the last one for a step of the clock.
    #[test]
    fn the_uptime_of_the_system_clock_includes_its_sleeps() {
        let (before, pause) = (SystemClock.uptime(), Duration::from_millis(1));
        SystemClock.sleep(pause);
        assert!(SystemClock.uptime() >= before + pause);
    }

    #[test]
    fn a_gap_asks_for_a_backup_but_not_in_the_pause_after_an_extra_one() {
        let site = idle_site();
        let backups = site.backups();
        let mut following = Following::new(&backups, &site.data, 1);
        let never_paused = following.next_extra_backup_at;
        assert_eq!(pass(&mut following), WantsBackup);
        back_up(&mut following, BackupCause::Schedule);
        assert!(following.state == State::Starting && following.next_extra_backup_at == never_paused);
        assert_eq!(pass(&mut following), Content);
        assert!(following.state == State::Passed(Pass::Done));

        site.replace_history(20);
        assert_eq!(pass(&mut following), WantsBackup);
        following.next_extra_backup_at += Duration::from_secs(3600);
        assert_eq!(pass(&mut following), Content);
        let began = Instant::now();
        back_up(&mut following, BackupCause::Gap);
        assert!(following.next_extra_backup_at > began && following.state == State::Starting);
        let kept = scheduled_backups(&RealDisk, site.path());
        assert_eq!(kept.unwrap().len(), 2, "an extra backup does not count towards --keep");
    }

    #[test]
    fn a_failure_counts_from_its_first_pass_and_asks_for_no_backup() {
        let site = idle_site();
        let backups = site.backups();
        let mut following = Following::new(&backups, &site.data, 1);
        back_up(&mut following, BackupCause::Schedule);
        let (identity, hidden) = (site.data.join("identity"), site.data.join("hidden"));
        std::fs::rename(&identity, &hidden).unwrap();
        assert!(matches!(pass(&mut following), FailingFor(_)));
        let first = following.state;
        assert!(matches!(pass(&mut following), FailingFor(_)) && following.state == first);

        let stop = Cut::default();
        stop.cut();
        assert_eq!(following.pass(&stop), Content, "a stop makes passes fail, which is no fault");
        std::fs::rename(&hidden, &identity).unwrap();
        assert_eq!(pass(&mut following), Content);
    }

    #[test]
    fn without_room_for_an_extra_backup_the_archive_fails_and_does_not_look_for_room_at_each_pass() {
        let mut site = idle_site();
        let (backups, data) = (site.backups(), site.data.clone());
        let mut following = Following::new(&backups, &data, 1);
        back_up(&mut following, BackupCause::Schedule);
        site.write(1, 3, &"v".repeat(20_000));
        site.log.mark(8).unwrap();
        site.leave_free(0);
        assert!(matches!(pass(&mut following), FailingFor(_)));
        site.leave_free(1 << 30);
        assert!(!following.has_room_for_extra_backup());
        site.replace_history(20);
        assert!(matches!(pass(&mut following), FailingFor(_)));
        back_up(&mut following, BackupCause::Schedule);
        assert!(following.has_room_for_extra_backup());
    }

    #[test]
    fn each_change_of_the_state_is_logged_once() {
        let site = Site::new();
        let backups = site.backups();
        let mut following = Following::new(&backups, &site.data, 1);
        let log = logged(|| {
            for pass in [Pass::Done, Pass::Done, Pass::NodeIsDown, Pass::NodeIsCutOff, Pass::NodeIsCutOff] {
                following.state = following.passed(pass);
            }
            ["first", "second"].iter().for_each(|cause| following.state = following.gap(cause));
            ["first", "second"].iter().for_each(|cause| following.state = following.failing(cause));
        });
        let expected =
            ["being copied", "no node runs", "not up to date", "follows now: first", "copied: first"];
        assert_eq!(log.lines().count(), expected.len(), "{log}");
        assert!(log.lines().zip(expected).all(|(line, words)| line.contains(words)), "{log}");
    }
}
