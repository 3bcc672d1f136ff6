//! A stage: one running system with its clients and probes, from its start to its end.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use quorate_client::load::{self, Record};
use smol::Timer;

use super::faults::Faults;
use super::probes::{Budget, Order, Orders, ProbeThread, copies, visible};
use super::{RunContext, disk_loss};
use crate::model::failure::Failure;
use crate::model::plan::{Case, Plan, Step};
use crate::model::report::{Distribution, Restart, Run};
use crate::systems::generator::Generator;
use crate::systems::{self, RunningSystem};

/// After an interrupt such as Ctrl-C, the harness waits at most this long for unanswered calls. It then
/// removes the delays that it has added to links and disks, so that these calls can end.
const INTERRUPTED_MAX: Duration = Duration::from_secs(5);

/// How often to check whether the last calls have ended.
const POLL_INTERVAL: Duration = Duration::from_millis(4);

/// With the changes of the quorum between them, several runs take up to this many times as long as their load.
const ROTATION_SLOWDOWN: u32 = 10;

pub(super) struct Stage {
    pub(super) system: Box<dyn RunningSystem>,
    pub(super) generator: Generator,
    /// The clients of the surges that have not begun yet.
    pub(super) surge_clients: VecDeque<Generator>,
    pub(super) faults: Faults,
    /// The record of all writes so far. None during a load, when the load generator owns the record.
    pub(super) record: Option<Record>,
    /// The restart time and memory use, if the servers were restarted before the load.
    pub(super) restart: Option<Restart>,
    pub(super) orders: Orders,
    /// The runs so far. They count as interrupted until they are verified.
    pub(super) runs: Vec<Run>,
    probes: Option<(ProbeThread<visible::Results>, ProbeThread<copies::Results>)>,
}

impl Stage {
    pub(super) async fn start(
        case: &Case,
        steps: &[Step],
        context: &RunContext<'_>,
    ) -> Result<Self, Failure> {
        let plan = context.plan;
        let lifetime = super::load_time(plan, steps) * if steps.len() > 1 { ROTATION_SLOWDOWN } else { 1 };
        let system = systems::start(case, context.data_dirs, context.seed, lifetime, context.access).await?;
        Ok(Self {
            generator: system.generator(&case.load)?,
            surge_clients: VecDeque::new(),
            system,
            faults: Faults::of(case),
            record: None,
            restart: None,
            orders: Orders::default(),
            runs: Vec::new(),
            probes: None,
        })
    }

    pub(super) async fn start_probes(&mut self, case: &Case, plan: &Plan) -> anyhow::Result<()> {
        if let (Some(nodes), per_second @ 1..) = (self.system.nodes(), case.probes_per_second) {
            // Each follower has a writer, and one more measures the copies.
            let writers = nodes.clients.len() as f64;
            let write_share = if case.load.reads < 1.0 { 1.0 - case.load.reads } else { 1.0 };
            let calls_per_probe = f64::from(plan.calls_per_probe.unwrap_or(0)) * writers / write_share;
            let budget = Budget::new(self.orders.clone(), calls_per_probe as u64);
            let visible = visible::start(nodes, per_second, budget.clone()).await?;
            self.probes = Some((visible, copies::start(nodes, per_second, budget).await?));
        }
        Ok(())
    }

    /// Makes the system ready for a load of `case`.
    pub(super) async fn settle(&mut self, case: &Case, context: &RunContext<'_>) -> Result<(), Failure> {
        context.interrupt.or(self.system.catch_up()).await?;
        // Ctrl-C must not cancel a quorum change, which could then take effect after the quorum is restored.
        self.system.settle(case).await?;
        // The first writes would otherwise queue after the quorum change at a slow follower.
        context.interrupt.or(self.system.catch_up()).await
    }

    /// Waits until the load has made all calls that are due, but at most for `time`.
    pub(super) async fn drain(&mut self, time: Duration, context: &RunContext<'_>) -> anyhow::Result<()> {
        let deadline = Instant::now() + time;
        while !self.generator.is_idle() && Instant::now() < deadline && !context.interrupt.requested() {
            self.system.watch().await?;
            Timer::after(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Stops the load, and waits for its open calls.
    pub(super) async fn finish_load(&mut self, context: &RunContext<'_>) -> anyhow::Result<load::Report> {
        self.generator.stop();
        let mut interrupted = Duration::ZERO;
        while !self.generator.is_idle() && interrupted < INTERRUPTED_MAX {
            Timer::after(POLL_INTERVAL).await;
            interrupted += if context.interrupt.requested() { POLL_INTERVAL } else { Duration::ZERO };
        }
        if !self.generator.is_idle() {
            self.undo_faults()?;
        }
        self.generator.finish().await
    }

    /// Looks for acknowledged writes that are lost.
    pub(super) async fn verify(&mut self, context: &RunContext<'_>) -> anyhow::Result<()> {
        self.stop_writing().await?;
        for fault in self.faults.left() {
            let why = "as its condition was not met during the run";
            context.progress.warn(format!("the fault \"{fault}\" did not happen, {why}"));
        }
        let Some(record) = &self.record else { return Ok(()) };
        let verified = match self.system.cluster().filter(|cluster| !cluster.nodes_without_disk().is_empty())
        {
            Some(cluster) => {
                context.progress.phase("repairing the cluster");
                Some(disk_loss::repair_and_verify(cluster, record, self.generator.take_acknowledged()).await?)
            }
            None => self.system.verify(record).await?,
        };
        self.runs.iter_mut().for_each(|run| (run.verified, run.interrupted) = (verified.clone(), false));
        Ok(())
    }

    /// Ends the system, and moves its runs to `runs`.
    pub(super) async fn end(mut self, runs: &mut Vec<Run>, context: &RunContext<'_>) -> anyhow::Result<()> {
        // The load and the probes still run here only after a failure. That failure is reported, not this error.
        let _ = self.stop_writing().await;
        for mut run in self.runs {
            run.restart = self.restart;
            self.system.describe(&mut run, context.environment);
            runs.push(run);
        }
        self.system.end().await
    }

    /// Ends the load with its connections, the faults and the probes. Adds what the probes have seen to the runs.
    async fn stop_writing(&mut self) -> anyhow::Result<()> {
        self.orders.give(Order::Stop);
        let undone = self.undo_faults();
        self.generator.close().await;
        let Some((visible, copies)) = self.probes.take() else { return undone };
        let (visible, mut copies) = (visible.finish()?, copies.finish()?);
        for run in &mut self.runs {
            run.receipts.get_or_insert(copies.remove(&run.case_number).unwrap_or_default());
            for follower in &mut run.followers {
                let Some(seen) = visible.get(&(run.case_number, follower.node)) else { continue };
                follower.visible_us =
                    (!seen.times_ns.is_empty()).then(|| Distribution::of_ns(&seen.times_ns));
                follower.probes_failed = seen.failed;
            }
        }
        undone
    }

    pub(super) fn undo_faults(&mut self) -> anyhow::Result<()> {
        self.system.limit(None)?;
        self.system.cluster().map_or(Ok(()), |cluster| self.faults.undo(cluster))
    }
}
