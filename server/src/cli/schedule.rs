//! Makes backups at a fixed interval, until a signal stops the program.
//!
//! A start makes no backup while the newest one is younger than the interval. Otherwise a program that
//! restarts often would soon replace all old backups by new ones.
//!
//! The data directory must be readable at the start, so that a wrong path is noticed at once. A later failure is
//! logged with the name of the newest good backup, and the next try follows soon. Under a supervisor it ends the
//! program instead, so that the supervisor shows the failure, and tries again.

mod following;
mod steps;
mod timetable;

use std::convert::Infallible;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver};
use std::time::{Duration, Instant};
use std::{io, thread};

use quorate_protocol::Incarnation;
use tracing::{error, info, warn};

use super::log_output::{LogOutput, run_with_log};
use super::report::{describe_doubt, describe_skipped};
use super::signals::stop_request;
use super::{EXIT_FAILURE, notify};
use crate::storage::directory::{Identity, SharedLock};
use crate::storage::disk::{Cut, Disk};
use crate::tools::offline::archive::PASS_INTERVAL;
use crate::tools::offline::{self, Backup, Backups, Doubt, Room, display_bytes, display_time};
use following::Following;
use steps::{ArchiveState, BackupCause, Mode, Schedule, Step};
use timetable::{Clocks, Timetable};

/// While no backup is due, the program reads the clocks at this interval. So it notices if the time of day
/// was set, or if the machine has slept.
const CLOCK_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Clone, Copy)]
pub(super) struct Options {
    /// A backup is due when the newest one is this old.
    pub(super) every: Duration,
    /// The number of backups that remain.
    pub(super) keep: usize,
    /// Whether to end as soon as no backup is due.
    pub(super) once: bool,
    /// Whether to copy the committed entries between the backups.
    pub(super) follow: bool,
}

/// Backs up the data directory `from` again and again, each time to a new directory in `to`.
pub(super) fn run(disk: &Arc<dyn Disk>, from: &Path, to: &Path, options: Options) -> ExitCode {
    let Options { keep, follow, .. } = options;
    run_with_log(|log| {
        // The exit code reports a failure and not a usage error, so that systemd starts the program again.
        // The disk may be mounted by then.
        offline::list_existing(&**disk, from).map_err(|error| (error.to_string(), EXIT_FAILURE))?;
        let stop = Cut::default();
        let stopped = stop_at_signal(log, stop.clone())
            .map_err(|error| (format!("cannot wait for signals: {error}"), EXIT_FAILURE))?;
        let backups = Backups::open(disk, from, to, stop.clone())
            .map_err(|error| (error.to_string(), error.exit_code()))?;
        info!(
            "this program backs up {} to {}, and keeps the newest {keep} backups",
            from.display(),
            to.display()
        );
        let following = follow.then(|| Following::new(&backups, from, keep));
        let job = Job { disk: &**disk, backups: &backups, from, options, stop, following };
        // A sleep ends early if the program is told to stop.
        job.repeat(|time| _ = stopped.recv_timeout(time)).map_err(|why| (why.to_owned(), EXIT_FAILURE))
    })
}

/// Carries out the steps of a [`Schedule`].
struct Job<'a> {
    disk: &'a dyn Disk,
    backups: &'a Backups,
    from: &'a Path,
    options: Options,
    stop: Cut,
    following: Option<Following<'a>>,
}

impl Job<'_> {
    fn repeat(mut self, sleep: impl Fn(Duration)) -> Result<(), &'static str> {
        let Options { every, once, follow, .. } = self.options;
        let mode = match (once, notify::is_awaited()) {
            (true, _) => Mode::Once,
            (false, true) => Mode::Supervised,
            (false, false) => Mode::Alone,
        };
        let start = Instant::now();
        let clocks = || Clocks { unix_seconds: offline::now(), running: start.elapsed() };
        let timetable = Timetable::begin(every, log_newest_backup(self.backups, self.from), clocks());
        let mut schedule = Schedule::new(timetable, mode, self.incarnation());
        let mut notices = Notices::default();
        while !self.stop.is_cut() {
            let wake_at = Instant::now() + if follow { PASS_INTERVAL } else { CLOCK_INTERVAL };
            let pause = |time: Duration| sleep(time.min(wake_at.saturating_duration_since(Instant::now())));
            let archive = self.tend_archive();
            let node = self.incarnation();
            let now = clocks();
            match schedule.next(now, node, archive) {
                _ if self.stop.is_cut() => {}
                Step::BackUp(cause) => {
                    if self.back_up(cause, now.unix_seconds) {
                        schedule.record_success(cause, node, now, clocks());
                        notices.due = None;
                    } else if !self.stop.is_cut()
                        && let Some(time) = schedule.record_failure(clocks())
                    {
                        info!("trying again in {} s", time.as_secs_f32());
                    }
                }
                Step::Pause(time) => pause(time),
                Step::Idle(time) => {
                    notices.log_former(self.room(), node);
                    notices.log_due(now.unix_seconds + time.as_secs_f64().ceil() as u64);
                    if once {
                        break;
                    }
                    if !matches!(archive, ArchiveState::FailingFor(_)) {
                        notify::started();
                    }
                    pause(time);
                }
                Step::Fail(why) => return Err(why),
            }
        }
        Ok(())
    }

    fn tend_archive(&mut self) -> ArchiveState {
        if let Some(following) = &mut self.following {
            return following.pass(&self.stop);
        }
        // There may be entries from an earlier run with `--follow`.
        if let Err(error) = self.room().give_back() {
            warn!("the archive cannot give the node its space back: {error}");
        }
        ArchiveState::Content
    }

    /// Makes a backup at the time `now`, in seconds since 1970, and logs the result. Returns whether it is a good one.
    fn back_up(&mut self, cause: BackupCause, now: u64) -> bool {
        let Self { disk, backups, from, options: Options { every, keep, .. }, .. } = *self;
        let begun = Instant::now();
        let newest = || backups.describe_newest(from);
        if let Some((name, doubt)) = backups.still_doubtful(from, now.saturating_sub(every.as_secs())) {
            warn!("a backup would be no better than {name}: {doubt}. {}", newest());
            return false;
        }
        let made = match &mut self.following {
            Some(following) => following.add_backup(now, cause),
            None => backups.add(from, keep, now),
        };
        match made {
            Ok((name, Backup { manifest, passed_over })) => {
                passed_over.iter().for_each(|skipped| warn!("{}", describe_skipped(skipped)));
                let bytes = manifest.log_bytes + manifest.checkpoint.map_or(0, |checkpoint| checkpoint.bytes);
                let bytes = display_bytes(bytes);
                let last = manifest.last;
                let took = begun.elapsed().as_secs_f64();
                let holds = format!("{bytes} with log entries up to {last}, written in {took:.1} s");
                match backups.doubt(&name) {
                    None => info!("backup {name} is complete: {holds}"),
                    Some(doubt) => {
                        warn!("backup {name} has {holds}, but {}. {}", describe_doubt(doubt), newest())
                    }
                }
                if SharedLock::take(disk, from).is_ok() {
                    warn!(
                        "no node runs on {}, so its backups lack the cluster's later writes",
                        from.display()
                    );
                }
                return !backups.doubt(&name).is_some_and(Doubt::is_fault);
            }
            Err(_) if self.stop.is_cut() => info!("told to stop, so the unfinished backup was removed"),
            Err(error) if error.is_disk_full() => {
                error!("backup failed: {error}. {}. {}", newest(), self.room().advice())
            }
            Err(error) => error!("backup failed: {error}. {}", newest()),
        }
        false
    }

    fn room(&self) -> Room<'_> {
        Room::new(self.backups, self.from)
    }

    fn incarnation(&self) -> Option<Incarnation> {
        Identity::load(self.disk, self.from).ok().map(|identity| identity.incarnation)
    }
}

/// What has been logged, so that it is not repeated.
#[derive(Default)]
struct Notices {
    /// When the next backup is due, in seconds since 1970.
    due: Option<u64>,
    /// The data directory for which the backups of former clusters were looked for.
    node: Option<Incarnation>,
}

impl Notices {
    /// If the time of day was changed, the next backup is due at another time. The new time is logged, too.
    fn log_due(&mut self, due: u64) {
        if self.due.is_none_or(|logged| due.abs_diff(logged) > CLOCK_INTERVAL.as_secs()) {
            info!("the next backup is due at {}", display_time(due));
            self.due = Some(due);
        }
    }

    fn log_former(&mut self, room: Room<'_>, node: Option<Incarnation>) {
        if std::mem::replace(&mut self.node, node) != node
            && let Some(former) = room.describe_former()
        {
            warn!("{former}");
        }
    }
}

/// Logs which backup is the newest, and returns when it was begun, in seconds since 1970.
fn log_newest_backup(backups: &Backups, from: &Path) -> Option<u64> {
    let (name, begun) = backups.newest(from)?;
    if begun > offline::now() {
        warn!(
            "the newest backup, {name}, is dated in the future: the clock was wrong then, or is wrong now, \
             so check this machine's clock"
        );
    } else {
        info!("the newest backup by schedule is {name}");
    }
    Some(begun)
}

/// Starts a thread that waits for a signal to stop. The thread then cancels the running backup, and
/// disconnects the returned channel.
fn stop_at_signal(log: &LogOutput, stop: Cut) -> io::Result<Receiver<Infallible>> {
    let request = stop_request(log, "the next start removes an unfinished backup")?;
    let (connected, stopped) = mpsc::channel();
    let wait = move || {
        smol::block_on(request);
        stop.cut();
        drop(connected);
    };
    thread::Builder::new().name("stop".to_owned()).spawn(wait)?;
    Ok(stopped)
}
