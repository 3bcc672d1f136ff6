//! Runs the load generator in a thread of its own. Dropping a [`Generator`] stops the load.

use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::{Context, bail};
use quorate_client::load::{self, Control, KeyPrefix, Record, Target, Workload, WorkloadError};
use smol::Timer;

use crate::plan::{Arrivals, Distribution, Load, Spacing};
use crate::report::{Calls, Distribution as Spread, Generator as Schedule, Second, tenths};

/// If the generator sends more than this fraction of calls late, its results count as doubtful.
const LATE_PART_MAX: f64 = 0.01;

/// After an interrupt such as Ctrl-C, the harness waits at most this long for unanswered calls. It then
/// removes the delays that it has added to links and disks, so that these calls can end.
const INTERRUPTED_MAX: Duration = Duration::from_secs(5);

/// How often to check whether the last calls have ended.
const LOOK: Duration = Duration::from_millis(5);

/// A running load.
#[derive(Debug)]
pub(super) struct Generator {
    control: Control,
    thread: Option<JoinHandle<Result<load::Report, WorkloadError>>>,
}

impl Generator {
    /// Starts a load on `target`. To continue an earlier load on the same store, pass the `record` of its
    /// writes.
    pub(super) fn start(
        workload: Workload,
        target: impl Target + Send + 'static,
        record: Option<Record>,
    ) -> anyhow::Result<Self> {
        let control = Control::default();
        let shared = control.clone();
        let thread = thread::Builder::new()
            .name("load".to_owned())
            .spawn(move || load::run(&workload, &target, &shared, record))
            .context("the harness cannot start the thread that sends the load")?;
        Ok(Self { control, thread: Some(thread) })
    }

    /// The handle for reading the results so far and for stopping the load.
    pub(super) fn control(&self) -> &Control {
        &self.control
    }

    /// Whether all calls have ended.
    pub(super) fn is_finished(&self) -> bool {
        self.thread.as_ref().is_none_or(JoinHandle::is_finished)
    }

    /// Stops the load and waits for its open calls. Once `is_interrupted` returns true, it waits for at most
    /// [`INTERRUPTED_MAX`].
    pub(super) async fn end(&self, is_interrupted: impl Fn() -> bool) {
        self.control.stop();
        let mut waited = Duration::ZERO;
        while !self.is_finished() && waited < INTERRUPTED_MAX {
            Timer::after(LOOK).await;
            waited = if is_interrupted() { waited + LOOK } else { Duration::ZERO };
        }
    }

    /// Stops the load, waits until its open calls have ended, and returns the results. Each call ends at its
    /// deadline at the latest.
    pub(super) fn finish(mut self) -> anyhow::Result<load::Report> {
        self.control.stop();
        let Some(thread) = self.thread.take() else {
            bail!("the results of the load were collected twice: please report this bug")
        };
        match thread.join() {
            Ok(report) => Ok(report?),
            Err(_) => bail!("the load generator panicked: please report this bug"),
        }
    }
}

impl Drop for Generator {
    fn drop(&mut self) {
        self.control.stop();
    }
}

/// Converts the load of a case to the type that the load generator takes.
pub(super) fn workload(load: &Load, seed: u64, key_prefix: KeyPrefix) -> Workload {
    Workload {
        clients: load.clients,
        in_flight: load.in_flight,
        arrivals: match load.arrivals {
            Arrivals::Closed => load::Arrivals::Closed,
            Arrivals::Open { per_second, spacing } => load::Arrivals::Open {
                per_second,
                spacing: match spacing {
                    Spacing::Poisson => load::Spacing::Poisson,
                    Spacing::Constant => load::Spacing::Constant,
                },
            },
        },
        read_share: load.reads,
        keys: load.keys,
        distribution: match load.distribution {
            Distribution::Uniform => load::Distribution::Uniform,
            Distribution::Zipfian { exponent } => load::Distribution::Zipfian { exponent },
            Distribution::Sequential => load::Distribution::Sequential,
        },
        key_prefix,
        value_bytes: load.value_bytes.min as usize..=load.value_bytes.max as usize,
        seed,
        warmup: load.warmup,
        duration: load.duration,
    }
}

/// Converts the generator's results, either for writes or for reads, to the form of the report.
pub(super) fn calls(calls: &load::Calls, taken_s: f64) -> Calls {
    Calls {
        acknowledged: calls.acknowledged,
        refused: calls.refused,
        unknown: calls.unknown,
        reasons: calls.reasons.clone(),
        per_second: tenths(calls.acknowledged as f64 / taken_s),
        latency_us: Spread::of_ns(&calls.latency_ns),
        service_us: Spread::of_ns(&calls.service_ns),
    }
}

/// How well the generator kept its schedule.
pub(super) fn schedule(report: &load::Report) -> Schedule {
    let load::Generator { schedule_lag_ns, waited_for_slot, late_wakes } = &report.generator;
    let late = *late_wakes;
    Schedule {
        scheduled: report.scheduled,
        issued: report.issued,
        schedule_lag_us: Spread::of_ns(schedule_lag_ns),
        waited_for_slot: *waited_for_slot,
        late,
        fell_behind: late as f64 > report.issued as f64 * LATE_PART_MAX,
    }
}

/// Calls and latencies of each second, in the form of the report.
pub(super) fn seconds(report: &load::Report) -> Vec<Second> {
    let second = |(second, answered): (&load::Second, &u64)| {
        let load::Second { writes, reads, refused, unknown, p50_us, p99_us, max_us } = *second;
        Second { writes, reads, refused, unknown, p50_us, p99_us, max_us, answered: *answered }
    };
    report.seconds.iter().zip(&report.answered).map(second).collect()
}
