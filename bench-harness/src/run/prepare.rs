//! What happens to a system before its load: it gets all keys, and may be killed and started again.

use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use quorate_client::load::Record;
use quorate_command_line::process::Stat;
use smol::Timer;

use super::RunContext;
use super::stage::Stage;
use crate::model::plan::{Arrivals, Case, Distribution, Load, Preparation};
use crate::model::report::{Restart, Usage};
use crate::model::units::format_duration;
use crate::systems::resources::{Resources, Snapshot};

/// How long it may take to write all keys.
const FILL_TIME_MAX: Duration = Duration::from_secs(3_600);

/// How often to check whether all keys are written.
const FILL_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// A process rests if in this time it uses less than [`REST_CPU_SHARE`] of a core, and writes less than
/// [`REST_WRITE_BYTES`] to the disk.
const REST_TIME: Duration = Duration::from_millis(500);
const REST_CPU_SHARE: f64 = 0.1;
const REST_WRITE_BYTES: u64 = 1 << 20;

/// How long a system may work in the background after its last write.
const BACKGROUND_TIME_MAX: Duration = Duration::from_secs(120);

impl Stage {
    /// Carries out the preparation of a case, and starts its probes.
    pub(super) async fn prepare(&mut self, case: &Case, context: &RunContext<'_>) -> anyhow::Result<()> {
        if case.preparation == Some(Preparation::Restart) {
            let rss_empty_bytes = self.rss_at_rest().await?;
            // Ascending keys would favour Quorate, which has to sort the keys of its log.
            self.record = Some(Record::shuffled());
            self.write_all_keys(case, context).await?;
            let rss_filled_bytes = self.rss_at_rest().await?;
            context.progress.phase(&format!("restarting {}", case.system));
            let restart_us = self.system.restart().await?.as_micros() as u64;
            self.restart = Some(Restart { rss_empty_bytes, rss_filled_bytes, restart_us });
            // The restart has closed the load generator's connections, so a new generator is needed.
            self.generator = self.system.generator(&case.load)?;
        } else if case.is_filled() {
            self.write_all_keys(case, context).await?;
            self.rest().await?;
        }
        self.start_probes(case, context.plan).await
    }

    /// Writes every key of a load. A single client takes the keys in turn, so none is missing when as
    /// many writes have succeeded as there are keys, and none has failed.
    async fn write_all_keys(&mut self, case: &Case, context: &RunContext<'_>) -> anyhow::Result<()> {
        context.progress.phase("writing all keys");
        let load = &case.load;
        let writes = Load {
            clients: 1,
            in_flight: case.fill_in_flight() as u32,
            arrivals: Arrivals::Closed,
            reads: 0.0,
            distribution: Distribution::Sequential,
            ..load.clone()
        };
        let control = self.generator.begin(&writes, FILL_TIME_MAX, context.plan.seed, self.record.take());
        let (mut written, mut progressed) = (0, Instant::now());
        while written < load.keys && progressed.elapsed() < load.deadline && !self.generator.is_idle() {
            self.system.watch().await?;
            Timer::after(FILL_POLL_INTERVAL).await;
            if control.acknowledged() > written {
                (written, progressed) = (control.acknowledged(), Instant::now());
            }
        }
        let report = self.finish_load(context).await?;
        if report.writes.acknowledged < load.keys || report.writes.refused + report.writes.unknown > 0 {
            let why = report.last_error.as_deref().unwrap_or("it took too long");
            bail!("not all keys could be written ({why}): choose fewer --keys, or a longer --timeout");
        }
        self.record = Some(report.record);
        Ok(())
    }

    async fn rss_at_rest(&mut self) -> anyhow::Result<u64> {
        ensure!(can_see_processes(), "the memory of a restart can be measured only on Linux");
        let busy = || {
            format!("the servers were still busy after {} without load", format_duration(BACKGROUND_TIME_MAX))
        };
        self.rest().await?.with_context(busy)
    }

    /// Waits until the system has ended its background work, such as a checkpoint. Returns the resident memory
    /// of its largest process. None if it stays busy, or cannot be observed.
    async fn rest(&mut self) -> anyhow::Result<Option<u64>> {
        let rests = |usage: &Usage| {
            usage.cpu_s() < REST_CPU_SHARE * REST_TIME.as_secs_f64()
                && usage.storage_write_bytes.is_none_or(|bytes| bytes < REST_WRITE_BYTES)
        };
        let deadline = Instant::now() + BACKGROUND_TIME_MAX;
        while can_see_processes() && Instant::now() < deadline && !self.system.processes().is_empty() {
            let processes = self.system.processes();
            let begin = Snapshot::take(processes.clone());
            Timer::after(REST_TIME).await;
            self.system.check_running()?;
            let used = Resources::between(&begin, &Snapshot::take(processes.clone())).nodes;
            if processes == self.system.processes()
                && used.values().all(rests)
                && let Some(largest) = used.values().map(|usage| usage.rss_bytes).max()
            {
                return Ok(Some(largest));
            }
        }
        Ok(None)
    }
}

/// macOS has no `/proc`.
fn can_see_processes() -> bool {
    Stat::of(std::process::id()).is_some()
}
