//! Makes backups at a fixed interval, until a signal stops the program.
//!
//! A start makes no backup while the newest one is younger than the interval. Otherwise a program that
//! restarts often would soon replace all old backups by new ones.
//!
//! The data directory must be readable at the start, so that a wrong path is noticed at once. A later failure is
//! logged with the name of the newest good backup, and the next try follows soon. Under a supervisor it ends the
//! program instead, so that the supervisor shows the failure, and tries again.

mod following;

use std::convert::Infallible;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver};
use std::time::{Duration, Instant};
use std::{io, thread};

use tracing::{error, info, warn};

use super::log_output::{LogOutput, run_with_log};
use super::report::{describe_doubt, describe_skipped};
use super::signals::stop_request;
use super::{EXIT_FAILURE, notify};
use crate::directory::{Identity, SharedLock};
use crate::disk::{Cut, Disk};
use crate::offline::archive::PASS_INTERVAL;
use crate::offline::{self, Backup, Backups, Doubt, OfflineError, display_bytes, display_time};
use following::Following;

/// How long the program waits after its start if the newest backup is dated in the future. This gives a time
/// server the chance to correct the machine's clock. After the wait, the program makes a backup anyway.
const CLOCK_PATIENCE: Duration = Duration::from_secs(5 * 60);

/// While no backup is due, the program reads the clocks at this interval. So it notices if the time of day
/// was set, or if the machine has slept.
const CLOCK_INTERVAL: Duration = Duration::from_secs(60);

/// The first and the longest pause after a failure. It doubles each time.
const RETRY_PAUSE_RANGE: (Duration, Duration) = (Duration::from_secs(5), Duration::from_secs(15 * 60));

/// Under a supervisor, the program ends if it cannot copy entries for this long. Until it is started again, nothing is
/// copied, so a short failure must not end it.
const FAILURE_PATIENCE: Duration = Duration::from_secs(60);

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
    let Options { every, keep, once, follow } = options;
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
        let start = Instant::now();
        let clocks = || Clocks { unix_seconds: offline::now(), running: start.elapsed() };
        let mut schedule = Schedule::begin(every, log_newest_backup(&backups, from), clocks());
        if once {
            schedule.patience = Duration::ZERO;
        }
        let incarnation = || Identity::load(&**disk, from).ok().map(|identity| identity.incarnation);
        let mut logged = None;
        let mut pause = RETRY_PAUSE_RANGE.0;
        let mut backed_up = incarnation();
        let mut following = follow.then(|| Following::new(&backups, from));
        let mut retry_at = start;
        // This ends early if the program is told to stop.
        let sleep = |time: Duration| _ = stopped.recv_timeout(time);
        while !stop.is_cut() {
            let wake_at = Instant::now() + if follow { PASS_INTERVAL } else { CLOCK_INTERVAL };
            let has_gap = following.as_mut().is_some_and(|following| following.pass(&stop));
            let now = clocks();
            // After a restore, the backups are those of another cluster.
            let present = incarnation();
            let is_due = schedule.wait(now).is_zero() || present != backed_up;
            if is_due || has_gap {
                if Instant::now() < retry_at {
                    sleep(retry_at.min(wake_at).saturating_duration_since(Instant::now()));
                    continue;
                }
                let make = || match &mut following {
                    Some(following) => following.add_backup(keep, now.unix_seconds, !is_due),
                    None => backups.add(from, keep, now.unix_seconds),
                };
                if add(&**disk, &backups, from, every, now.unix_seconds, &stop, make) || stop.is_cut() {
                    if is_due {
                        schedule.record(now, clocks());
                        logged = None;
                    }
                    pause = RETRY_PAUSE_RANGE.0;
                    backed_up = present;
                } else if once || notify::is_awaited() {
                    return Err(("a backup is due, but no good one could be made".into(), EXIT_FAILURE));
                } else {
                    info!("trying again in {} s", pause.min(every).as_secs_f32());
                    retry_at = Instant::now() + pause.min(every);
                    pause = (pause * 2).min(RETRY_PAUSE_RANGE.1);
                    continue;
                }
            }
            let failing_for = following.as_ref().and_then(Following::failing_for);
            if failing_for.is_some_and(|time| once || notify::is_awaited() && time >= FAILURE_PATIENCE) {
                return Err(("the node's entries cannot be copied".into(), EXIT_FAILURE));
            }
            let now = clocks();
            let wait = schedule.wait(now);
            let due = now.unix_seconds + wait.as_secs_f64().ceil() as u64;
            // If the time of day was changed, the next backup is due at another time. The new time is logged,
            // too.
            if logged.is_none_or(|logged| due.abs_diff(logged) > CLOCK_INTERVAL.as_secs()) {
                info!("the next backup is due at {}", display_time(due));
                logged = Some(due);
            }
            if once {
                break;
            }
            if failing_for.is_none() {
                notify::started();
            }
            sleep(wait.min(wake_at.saturating_duration_since(Instant::now())));
        }
        Ok(())
    })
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

/// What both clocks of the machine show.
#[derive(Clone, Copy)]
struct Clocks {
    /// The time of day, in seconds since 1970. It may be wrong, and may be set at any time.
    unix_seconds: u64,
    /// The time since the start of the program. It cannot be set, but may stand still while the machine
    /// sleeps.
    running: Duration,
}

/// Decides when the next backup is due.
struct Schedule {
    every: Duration,
    /// When the last backup was begun; `None` if there is none.
    last: Option<Clocks>,
    /// The longest wait for the next backup if the last backup is dated in the future.
    patience: Duration,
}

impl Schedule {
    /// Creates the schedule. `newest` is when the newest existing backup was begun, in seconds since 1970.
    fn begin(every: Duration, newest: Option<u64>, now: Clocks) -> Self {
        let last = newest.map(|unix_seconds| Clocks { unix_seconds, ..now });
        Self { every, last, patience: every.min(CLOCK_PATIENCE) }
    }

    /// The time until the next backup is due.
    fn wait(&self, now: Clocks) -> Duration {
        let Some(last) = self.last else { return Duration::ZERO };
        let running = now.running.saturating_sub(last.running);
        match now.unix_seconds.checked_sub(last.unix_seconds) {
            Some(age) => self.every.saturating_sub(running.max(Duration::from_secs(age))),
            None => self.patience.saturating_sub(running),
        }
    }

    /// Records a backup that was begun at the time `begun` and has just ended. If the
    /// backup took longer than the interval, the backups that were due meanwhile are skipped.
    fn record(&mut self, begun: Clocks, now: Clocks) {
        let took = now.running.saturating_sub(begun.running);
        let since_due = Duration::from_nanos((took.as_nanos() % self.every.as_nanos()) as u64);
        let left_out = took - since_due;
        self.last = Some(Clocks {
            unix_seconds: begun.unix_seconds + left_out.as_secs(),
            running: begun.running + left_out,
        });
        // If the clock is set back later, this backup seems to be from the future. The program must then
        // still wait the full interval, which it measures by its own running time.
        self.patience = self.every;
    }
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

/// Makes a backup at the time `now`, in seconds since 1970, and logs the result. Returns whether it is a good one.
fn add(
    disk: &dyn Disk,
    backups: &Backups,
    from: &Path,
    every: Duration,
    now: u64,
    stop: &Cut,
    make: impl FnOnce() -> Result<(String, Backup), OfflineError>,
) -> bool {
    let begun = Instant::now();
    let newest = || match backups.newest(from) {
        Some((name, _)) => format!("The newest good one is {name}"),
        None => "There is no good one".to_owned(),
    };
    if let Some((name, doubt)) = backups.still_doubtful(from, now.saturating_sub(every.as_secs())) {
        warn!("a backup would be no better than {name}: {doubt}. {}", newest());
        return false;
    }
    match make() {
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
                warn!("no node runs on {}, so its backups lack the cluster's later writes", from.display());
            }
            return !backups.doubt(&name).is_some_and(Doubt::is_fault);
        }
        Err(_) if stop.is_cut() => info!("told to stop, so the unfinished backup was removed"),
        Err(error) => error!("backup failed: {error}. {}", newest()),
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = 3600;
    const EVERY: Duration = Duration::from_secs(24 * HOUR);
    /// The time of day at which the program starts.
    const START: u64 = 1_798_082_100;

    /// Both clocks, some seconds after the start.
    fn after(seconds: u64) -> Clocks {
        Clocks { unix_seconds: START + seconds, running: Duration::from_secs(seconds) }
    }

    /// The seconds to wait, if the clocks show `now`, and the newest backup at the start was begun at
    /// `newest`.
    fn wait(newest: Option<u64>, now: Clocks) -> u64 {
        Schedule::begin(EVERY, newest, after(0)).wait(now).as_secs()
    }

    #[test]
    fn a_start_waits_until_the_newest_backup_is_one_interval_old() {
        assert_eq!(wait(None, after(0)), 0);
        assert_eq!(wait(Some(START), after(0)), 24 * HOUR);
        assert_eq!(wait(Some(START - 23 * HOUR), after(0)), HOUR);
        assert_eq!(wait(Some(START - 23 * HOUR), after(HOUR)), 0);
        // The machine was off for longer than the interval.
        assert_eq!(wait(Some(START - 100 * HOUR), after(0)), 0);
    }

    #[test]
    fn a_backup_from_the_future_delays_the_next_one_only_until_the_clock_had_time_to_be_set() {
        let patience = CLOCK_PATIENCE.as_secs();
        let newest = Some(START + 100_000 * HOUR);
        assert_eq!(wait(newest, after(0)), patience);
        assert_eq!(wait(newest, after(patience)), 0);
        // The clock was hours behind at the start, and is set a minute later.
        let set = Clocks { unix_seconds: START + 5 * HOUR, running: Duration::from_secs(60) };
        assert_eq!(wait(Some(START + 4 * HOUR), set), 23 * HOUR);
    }

    #[test]
    fn the_interval_ends_by_the_clock_that_shows_more() {
        let mut schedule = Schedule::begin(EVERY, None, after(0));
        schedule.record(after(0), after(10));
        assert_eq!(schedule.wait(after(10)).as_secs(), 24 * HOUR - 10);
        let shown = |unix_seconds, running| Clocks { unix_seconds, running: Duration::from_secs(running) };
        // The machine slept for 20 hours.
        assert_eq!(schedule.wait(shown(START + 21 * HOUR, HOUR)).as_secs(), 3 * HOUR);
        // The time of day was set back, by hours or by years.
        assert_eq!(schedule.wait(shown(START + HOUR, 21 * HOUR)).as_secs(), 3 * HOUR);
        assert_eq!(schedule.wait(shown(0, 21 * HOUR)).as_secs(), 3 * HOUR);
    }

    #[test]
    fn backups_are_due_at_multiples_of_the_interval_however_long_they_take() {
        let wait = |took| {
            let mut schedule = Schedule::begin(Duration::from_secs(60), None, after(0));
            schedule.record(after(0), after(took));
            schedule.wait(after(took)).as_secs()
        };
        assert_eq!([0, 1, 59, 60, 61, 150].map(wait), [60, 59, 1, 60, 59, 30]);
    }
}
