//! Measures cases: starts their system, gives each case a continuous run, and verifies that the system kept all
//! acknowledged writes.
//!
//! The calling thread starts the nodes and observes the load. The nodes end when it ends.

mod catch_up;
mod continuous;
mod disk_loss;
mod effects;
mod faults;
pub mod interrupt;
mod prepare;
mod probes;
pub mod progress;
mod sampler;
pub mod slo;
mod stage;
mod stops;
mod surge;
mod tally;

use std::time::Duration;

use crate::model::failure::Failure;
use crate::model::plan::{Plan, Step};
use crate::model::report::{Environment, Run};

use crate::systems::access::Access;
use crate::systems::directories::DataDirs;

use interrupt::Interrupt;
use progress::Progress;
use stage::Stage;

/// Everything that a measurement needs besides the cases to measure.
pub struct RunContext<'a> {
    /// The plan.
    pub plan: &'a Plan,
    /// The seed of this repeat.
    pub seed: u64,
    /// The directories for the nodes' data.
    pub data_dirs: &'a DataDirs,
    /// The machine and the software of the measurement, with measured properties such as the time of a sync.
    pub environment: &'a Environment,
    /// Tells whether the harness was asked to stop.
    pub interrupt: &'a Interrupt,
    /// The name of each case of the plan, for the progress.
    pub case_names: &'a [String],
    /// Shows the progress to the user.
    pub progress: &'a Progress,
    /// What the harness needs and may do to reach the systems.
    pub access: &'a Access,
}

/// How long the load of these steps lasts at most, with its warm-up.
pub fn load_time(plan: &Plan, steps: &[Step]) -> Duration {
    steps.iter().map(|step| &plan.cases[step.case].load).map(|load| load.warmup + load.duration).sum()
}

/// Measures cases that share a cluster. Returns their runs, and how the measurement ended. After a signal
/// or a failure, the runs cover the time until then, and are marked as interrupted.
pub async fn run(steps: &[Step], context: &RunContext<'_>) -> (Vec<Run>, Result<(), Failure>) {
    let mut runs = Vec::new();
    context.progress.phase("starting");
    let case = &context.plan.cases[steps[0].case];
    let mut stage = match context.interrupt.or(Stage::start(case, steps, context)).await {
        Ok(stage) => stage,
        Err(failure) => return (runs, Err(failure)),
    };
    let mut end = measure(steps, &mut stage, context).await;
    match stage.end(&mut runs, context).await {
        Ok(()) => {}
        Err(error) if end.is_ok() && !runs.iter().any(Run::has_lost) => end = Err(error.into()),
        // Lost writes or an earlier failure stay the main error, so a failed clean-up is only a warning.
        Err(error) => context.progress.warn(format!("{error:#}")),
    }
    runs.sort_by_key(|run| run.case_number);
    (runs, end)
}

/// The runs stay in `stage`, even after a failure.
async fn measure(steps: &[Step], stage: &mut Stage, context: &RunContext<'_>) -> Result<(), Failure> {
    context.interrupt.or(stage.prepare(&context.plan.cases[steps[0].case], context)).await?;
    for step in steps {
        context.progress.case(context.case_names[step.case].clone());
        stage.run_continuous(*step, context).await?;
    }
    context.progress.phase("verifying");
    context.interrupt.or(stage.verify(context)).await?;
    Ok(stage.runs.iter().try_for_each(tally::check_acknowledged)?)
}
