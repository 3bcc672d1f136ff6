//! A stage: one running system with its clients and probes, from its start to its end.

use std::path::Path;
use std::time::Duration;

use quorate_client::load::{self, Record};
use smol::Timer;

use super::RunContext;
use super::faults::Faults;
use super::probes::{Order, Orders, ProbeThread, copies, visible};
use super::tally::Tally;
use crate::model::failure::Failure;
use crate::model::plan::Case;
use crate::model::report::{Restart, Run};
use crate::systems::generator::Generator;
use crate::systems::{self, RunningSystem};

/// After an interrupt such as Ctrl-C, the harness waits at most this long for unanswered calls. It then
/// removes the delays that it has added to links and disks, so that these calls can end.
const INTERRUPTED_MAX: Duration = Duration::from_secs(5);

/// How often to check whether the last calls have ended.
const LOOK: Duration = Duration::from_millis(1);

pub(super) struct Stage {
    pub(super) system: Box<dyn RunningSystem>,
    pub(super) generator: Generator,
    pub(super) faults: Faults,
    /// All writes so far. The generator has them during a turn.
    pub(super) record: Option<Record>,
    /// What the preparation has measured.
    pub(super) restart: Option<Restart>,
    pub(super) orders: Orders,
    probes: Option<(ProbeThread<visible::Results>, ProbeThread<copies::Results>)>,
}

impl Stage {
    pub(super) async fn start(
        case: &Case,
        directory: &Path,
        context: &RunContext<'_>,
    ) -> Result<Self, Failure> {
        let mut system = systems::start(case, directory, context.plan.seed, context.access).await?;
        let (generator, mut faults) = (system.generator(&case.load)?, Faults::of(case));
        if let Some(cluster) = system.cluster() {
            faults.set_up(case, cluster)?;
        }
        Ok(Self {
            system,
            generator,
            faults,
            record: None,
            restart: None,
            orders: Orders::default(),
            probes: None,
        })
    }

    /// Starts the probes, limits the nodes to their capacity, and runs the load without measuring it.
    pub(super) async fn warm_up(&mut self, case: &Case, context: &RunContext<'_>) -> Result<(), Failure> {
        if let (Some(nodes), per_second @ 1..) = (self.system.nodes(), case.probes_per_second) {
            let visible = visible::start(nodes, per_second, self.orders.clone())?;
            self.probes = Some((visible, copies::start(nodes, per_second, self.orders.clone())?));
        }
        self.system.limit(case.capacity)?;
        if context.access.may_change_quorum {
            self.system.settle(case).await?;
        }
        if !case.load.warmup.is_zero() {
            self.load_for(case, case.load.warmup, context.plan.seed, None, context).await?;
            self.record = Some(self.finish_load(context).await?.record);
        }
        if context.interrupt.requested() { Err(Failure::Interrupted) } else { Ok(()) }
    }

    /// Stops the load, and waits for its open calls.
    pub(super) async fn finish_load(&mut self, context: &RunContext<'_>) -> anyhow::Result<load::Report> {
        self.generator.stop();
        let mut interrupted = Duration::ZERO;
        while !self.generator.is_idle() && interrupted < INTERRUPTED_MAX {
            Timer::after(LOOK).await;
            interrupted += if context.interrupt.requested() { LOOK } else { Duration::ZERO };
        }
        if !self.generator.is_idle() {
            self.undo_faults()?;
        }
        self.generator.finish().await
    }

    /// Verifies the system's data, and returns a run for each of its cases that had a turn.
    pub(super) async fn runs(
        &mut self,
        tallies: impl Iterator<Item = Tally<'_>>,
        context: &RunContext<'_>,
    ) -> Result<Vec<Run>, Failure> {
        let is_interrupted = context.interrupt.requested();
        self.orders.give(Order::Stop);
        self.undo_faults()?;
        let probed = self.finish_probes()?;
        let (mut runs, mut acknowledged) = (Vec::new(), Ok(()));
        for tally in tallies {
            match tally.check_acknowledged() {
                Err(error) if !is_interrupted => acknowledged = Err(error),
                _ => runs.extend(tally.into_run(probed.as_ref())),
            }
        }
        if runs.is_empty() {
            return Ok(acknowledged.map(|()| runs)?);
        }
        for fault in self.faults.left() {
            let why = "as its condition was not met during the run";
            context.progress.warn(format!("the fault \"{fault}\" did not happen, {why}"));
        }
        let Some(record) = &self.record else { return Ok(runs) };
        let (verified, interrupted) = match context.interrupt.or(self.system.verify(record)).await {
            Err(Failure::Interrupted) => (None, true),
            verified => (verified?, false),
        };
        for run in &mut runs {
            (run.verified, run.interrupted, run.restart) = (verified.clone(), interrupted, self.restart);
            self.system.describe(run, context.environment);
        }
        if !runs.iter().any(Run::has_lost) {
            acknowledged?;
        }
        Ok(runs)
    }

    /// Ends the system, when nothing writes to it any more.
    pub(super) async fn end(mut self) -> anyhow::Result<()> {
        self.orders.give(Order::Stop);
        // The load and the probes still run only after a failure, so their results do not matter.
        let _ = (self.generator.finish().await, self.finish_probes());
        drop(self.generator);
        self.system.end().await
    }

    fn undo_faults(&mut self) -> anyhow::Result<()> {
        self.system.limit(None)?;
        self.system.cluster().map_or(Ok(()), |cluster| self.faults.undo(cluster))
    }

    fn finish_probes(&mut self) -> anyhow::Result<Option<(visible::Results, copies::Results)>> {
        self.probes.take().map(|(visible, copies)| Ok((visible.finish()?, copies.finish()?))).transpose()
    }
}
