//! An application, which begins calls at even intervals, whatever becomes of the earlier ones.

use std::fmt::{self, Display};
use std::sync::Mutex;
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bench_harness::model::report::{self, Report, Run};
use fastrand::Rng;
use rustix::process::Signal;

use super::{Site, beside};
use crate::endurance::applications::redis::Redis;
use crate::endurance::programs::Process;
use crate::overload::commands::programs;
use crate::support::{signal, wait_for};

const KEYS: u32 = 16;

/// The application runs this long before the work beside it. The harness takes as long to print its progress.
const HEAD_START: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug)]
pub(crate) enum Route {
    Library,
    Proxy,
}

pub(crate) struct Application {
    pub(crate) route: Route,
    pub(crate) calls_per_second: u64,
    pub(crate) value_bytes: u64,
    pub(crate) read_percent: u8,
    pub(crate) timeout: Duration,
}

impl Display for Application {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { route, calls_per_second, value_bytes, read_percent, timeout } = self;
        let route = format!("{route:?}").to_lowercase();
        write!(f, "through={route} rate={calls_per_second}/s ")?;
        write!(f, "value={value_bytes}B reads={read_percent}% timeout={timeout:?}")
    }
}

impl Application {
    /// Makes calls until `work` has ended.
    pub(super) fn during<T>(&self, site: &Site, work: impl FnOnce() -> T) -> Result<(Calls, T)> {
        match self.route {
            Route::Library => through_library(site, "application", &self.options(), work),
            Route::Proxy => Ok(self.through_proxy(&site.proxy(self.timeout), work)),
        }
    }

    fn options(&self) -> String {
        let Self { calls_per_second, value_bytes, read_percent, timeout, .. } = self;
        format!(
            "--rate={calls_per_second} --arrivals=constant --in-flight=4096 --value-size={value_bytes}B \
             --reads={read_percent}% --timeout={}ms",
            timeout.as_millis()
        )
    }

    /// Each call has a thread, and a connection from a pool.
    fn through_proxy<T>(&self, address: &str, work: impl FnOnce() -> T) -> (Calls, T) {
        let (pool, (record, records)) = (Mutex::default(), channel());
        let call = &|number, due: Instant| {
            record.send(self.call_proxy(address, &pool, number).map(|()| due.elapsed())).unwrap();
        };
        let mut lateness = Duration::ZERO;
        let offer = |ended: Receiver<()>| {
            let began = Instant::now();
            thread::scope(|scope| {
                for number in 0.. {
                    let due = began + Duration::from_secs(number) / self.calls_per_second as u32;
                    if ended.recv_timeout(due - Instant::now()) != Err(RecvTimeoutError::Timeout) {
                        break;
                    }
                    lateness = lateness.max(due.elapsed());
                    scope.spawn(move || call(number, due));
                }
            });
        };
        let result = beside(offer, || {
            thread::sleep(HEAD_START);
            work()
        });
        (Calls::of_results(&Vec::from_iter(records.try_iter()), lateness), result)
    }

    fn call_proxy(&self, address: &str, pool: &Mutex<Vec<Redis>>, number: u64) -> Result<()> {
        let idle = pool.lock().unwrap().pop();
        let mut redis = idle.map_or_else(|| Redis::connect(address), Ok)?;
        let mut random = Rng::with_seed(number);
        let key = format!("application/{}", random.u32(..KEYS));
        if random.u8(..100) < self.read_percent {
            redis.push("GET", &key, &[]);
        } else {
            redis.push("SET", &key, &[&vec![b'x'; self.value_bytes as usize]]);
        }
        redis.send()?;
        pool.lock().unwrap().push(redis);
        Ok(())
    }
}

/// Lets one client of the harness under test make calls until `work` has ended.
pub(super) fn through_library<T>(
    site: &Site,
    name: &str,
    options: &str,
    work: impl FnOnce() -> T,
) -> Result<(Calls, T)> {
    let output = site.scene.cluster.directory().join(name);
    let mut command = programs().command("bench-harness");
    command.args(["--connect", &site.commands.servers, "--keys", &KEYS.to_string()]);
    command.args(["--clients=1", "--probes=0", "--warmup=0s", "--duration=10m"]).args(options.split(' '));
    command.arg("--output").arg(&output).env("TMPDIR", site.scene.cluster.directory());
    let mut harness = Process::start(&mut command, output.with_extension("log"))?;
    let is_running = |harness: &mut Process| harness.child.try_wait().unwrap().is_none();
    wait_for("the load", || {
        (harness.printed().contains(": measuring") || !is_running(&mut harness)).then_some(())
    });

    let result = work();
    ensure!(is_running(&mut harness), "the {name} has ended early: {}", harness.printed());
    // An interrupted harness waits for its open calls, and saves its report.
    signal(&harness.child, Signal::INT);
    wait_for("the end of the load", || (!is_running(&mut harness)).then_some(()));
    let report: Report = serde_json::from_slice(&std::fs::read(output.join(report::FILE))?)?;
    Ok((Calls::of_run(report.runs.first().with_context(|| harness.printed())?), result))
}

/// What has become of the calls of a load.
pub(super) struct Calls {
    succeeded: u64,
    failed: u64,
    error: Option<String>,
    /// Refused calls do not count. The harness has one for reads and one for writes, and this is the higher.
    p99: Duration,
    /// The longest delay before a call began. It shows whether the machine was too busy.
    lateness: Duration,
}

impl Calls {
    fn of_run(run: &Run) -> Self {
        let reasons = run.all_calls().flat_map(|calls| &calls.reasons);
        let p99_us = run.all_calls().map(|calls| calls.latency_us.p99 as u64).max();
        Self {
            succeeded: run.all_calls().map(|calls| calls.acknowledged).sum(),
            failed: run.all_calls().map(|calls| calls.refused + calls.unknown).sum(),
            error: reasons.max_by_key(|(_, count)| **count).map(|(reason, _)| reason.clone()),
            p99: Duration::from_micros(p99_us.unwrap_or(0)),
            lateness: Duration::from_micros(run.generator.schedule_lag_us.max as u64),
        }
    }

    fn of_results(results: &[Result<Duration>], lateness: Duration) -> Self {
        let mut times: Vec<_> = results.iter().flatten().copied().collect();
        times.sort();
        Self {
            succeeded: times.len() as u64,
            failed: (results.len() - times.len()) as u64,
            error: results.iter().find_map(|result| Some(result.as_ref().err()?.to_string())),
            p99: times.get(times.len() * 99 / 100).copied().unwrap_or_default(),
            lateness,
        }
    }

    pub(super) fn have_succeeded(&self) -> bool {
        self.failed == 0 && self.succeeded > 0
    }
}

impl Display for Calls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { succeeded, failed, error, p99, lateness } = self;
        write!(f, "p99 {} ms, {failed} of {} calls failed", p99.as_millis(), succeeded + failed)?;
        error.iter().try_for_each(|error| write!(f, " ({error})"))?;
        write!(f, ", begun up to {} ms late", lateness.as_millis())
    }
}
