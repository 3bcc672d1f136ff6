//! Measures cases: starts their systems, gives each case a continuous run, and verifies that they kept all
//! acknowledged writes. Cases that are up together, and have sustained their load, also get short slices.
//!
//! The calling thread starts the nodes and observes the load. The nodes end when it ends.

mod catch_up;
mod continuous;
mod effects;
mod faults;
pub mod interrupt;
mod prepare;
mod probes;
pub mod progress;
mod sampler;
mod slices;
pub mod slo;
mod stage;
mod stops;
mod surge;
mod tally;

use std::path::Path;
use std::time::Duration;

use anyhow::Context;

use crate::model::failure::Failure;
use crate::model::plan::{Plan, Step};
use crate::model::report::{Environment, Run};

use crate::systems::access::Access;

use interrupt::Interrupt;
use progress::Progress;
use stage::Stage;

/// How long the next run waits for the background work of another cluster.
const REST_TIME_MAX: Duration = Duration::from_secs(5);

/// Everything that a measurement needs besides the cases to measure.
pub struct RunContext<'a> {
    /// The plan.
    pub plan: &'a Plan,
    /// The directory for the nodes' data.
    pub directory: &'a Path,
    /// The machine and the software of the measurement, with measured properties such as the time of a sync.
    pub environment: &'a Environment,
    /// Tells whether the harness was asked to stop.
    pub interrupt: &'a Interrupt,
    /// Shows the progress to the user.
    pub progress: &'a Progress,
    /// What the harness needs and may do to reach the systems.
    pub access: &'a Access,
}

/// How long the load of these steps lasts at most, with its warm-up.
pub fn load_time(plan: &Plan, steps: &[Step]) -> Duration {
    let cases: Vec<_> = steps.iter().map(|step| &plan.cases[step.case]).collect();
    let (rounds, slice) =
        plan.slicing.filter(|_| cases.len() > 1).map(|its| its.rounds(&cases)).unwrap_or_default();
    (cases[0].load.warmup + cases[0].load.duration + slice * rounds) * cases.len() as u32
}

/// Measures cases whose clusters are up together. Returns their runs, and how the measurement ended. After a signal
/// or a failure, the runs cover the time until then, and are marked as interrupted.
pub async fn run(steps: &[Step], context: &RunContext<'_>) -> (Vec<Run>, Result<(), Failure>) {
    let (mut stages, mut runs) = (Vec::new(), Vec::new());
    let mut end = measure(steps, &mut stages, context).await;
    for stage in stages {
        match stage.end(&mut runs, context).await {
            Ok(()) => {}
            Err(error) if end.is_ok() && !runs.iter().any(Run::has_lost) => end = Err(error.into()),
            // Lost writes or an earlier failure stay the main error, so a failed clean-up is only a warning.
            Err(error) => context.progress.warn(format!("{error:#}")),
        }
    }
    runs.sort_by_key(|run| run.case_number);
    (runs, end)
}

/// Starts the systems and measures them. The systems and their runs stay in `stages`, even after a failure.
async fn measure(steps: &[Step], stages: &mut Vec<Stage>, context: &RunContext<'_>) -> Result<(), Failure> {
    let plan = context.plan;
    let clusters = plan.clusters(steps.iter().map(|step| step.case));
    context.progress.phase("starting");
    for (number, case) in (1..).zip(&clusters) {
        let mut directory = context.directory.to_owned();
        if clusters.len() > 1 {
            directory.push(format!("cluster-{number}"));
            std::fs::create_dir(&directory)
                .with_context(|| format!("{} cannot be created", directory.display()))?;
        }
        stages.push(context.interrupt.or(Stage::start(case, steps, &directory, context)).await?);
    }
    for (stage, case) in stages.iter_mut().zip(&clusters) {
        context.interrupt.or(stage.prepare(case, context)).await?;
    }
    for step in steps {
        let stage = clusters.iter().position(|its| its.shares_cluster_with(&plan.cases[step.case]));
        let stage = &mut stages[stage.expect("each case has a cluster")];
        stage.run_continuous(*step, context).await?;
        if clusters.len() > 1 {
            context.interrupt.or(stage.rest(REST_TIME_MAX)).await?;
        }
    }
    if steps.len() > 1 && stages.iter().flat_map(|stage| &stage.runs).all(Run::is_sustained) {
        slices::measure(stages, context).await?;
    }
    context.progress.phase("verifying");
    for stage in stages.iter_mut() {
        context.interrupt.or(stage.verify(context)).await?;
    }
    Ok(stages.iter().flat_map(|stage| &stage.runs).try_for_each(tally::check_acknowledged)?)
}
