//! Measures cases: starts their systems, lets them take turns, and verifies that they kept all acknowledged
//! writes. A case that is compared with no other has a single turn, which lasts for its whole duration.
//!
//! The calling thread starts the nodes and observes the turns. The nodes end when it ends.

mod catch_up;
mod effects;
mod faults;
pub mod interrupt;
mod prepare;
mod probes;
pub mod progress;
mod sampler;
pub mod slo;
mod stage;
mod tally;
mod turn;

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Context;

use crate::model::failure::Failure;
use crate::model::plan::{Plan, Step};
use crate::model::report::{Environment, Run};
use crate::model::statistics::{Estimate, median};
use crate::systems::access::Access;
use crate::systems::resources::{Resources, Snapshot};
use interrupt::Interrupt;
use progress::Progress;
use stage::Stage;
use tally::Tally;

/// Lowest number of rounds after which the turns may end early. Fewer can agree by chance.
const ROUNDS_MIN: u32 = 10;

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
    let load = &plan.cases[steps[0].case].load;
    load.warmup * plan.clusters(steps.iter().map(|step| step.case)).len() as u32
        + load.duration * steps.len() as u32
}

/// Measures cases that take turns, and returns a run for each. An interrupt during the measured time ends it
/// early, and the runs cover the time until then. An earlier interrupt is returned as an error.
pub async fn run(steps: &[Step], context: &RunContext<'_>) -> Result<Vec<Run>, Failure> {
    let mut stages = Vec::new();
    let mut runs = measure(steps, &mut stages, context).await;
    for stage in stages {
        match (stage.end().await, &runs) {
            (Ok(()), _) => {}
            (Err(error), Ok(all)) if !all.iter().any(Run::has_lost) => runs = Err(error.into()),
            // A loss, or what ended the measurement, is the error. What is left in a cluster is told, too.
            (Err(error), _) => context.progress.warn(format!("{error:#}")),
        }
    }
    runs
}

/// Starts the systems, which it leaves in `stages`, and measures them.
async fn measure(
    steps: &[Step],
    stages: &mut Vec<Stage>,
    context: &RunContext<'_>,
) -> Result<Vec<Run>, Failure> {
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
        stages.push(context.interrupt.or(Stage::start(case, &directory, context)).await?);
    }
    for (stage, case) in stages.iter_mut().zip(&clusters) {
        context.interrupt.or(stage.prepare(case, context)).await?;
    }
    for (stage, case) in stages.iter_mut().zip(&clusters) {
        stage.warm_up(case, context).await?;
    }
    let tally = |step: &Step| {
        let case = &plan.cases[step.case];
        let stage = clusters.iter().position(|its| its.shares_cluster_with(case)).expect("each case has one");
        Tally::new(*step, case, stage, stages[stage].system.nodes(), steps.len() > 1)
    };
    let mut tallies: Vec<_> = steps.iter().map(tally).collect();
    match &mut tallies[..] {
        [only] => stages[0].take_turn(only, only.case.load.duration, plan.seed, context).await?,
        several => take_turns(several, stages, context).await?,
    }
    context.progress.phase("verifying");
    let mut runs = Vec::new();
    for (number, stage) in stages.iter_mut().enumerate() {
        runs.extend(stage.runs(tallies.extract_if(.., |tally| tally.stage == number), context).await?);
        // No failure of another cluster may hide a loss.
        if runs.iter().any(Run::has_lost) {
            break;
        }
    }
    runs.sort_by_key(|run| run.case_number);
    if runs.is_empty() { Err(Failure::Interrupted) } else { Ok(runs) }
}

/// Gives each case a turn in every round, until their time is used or their differences are known.
async fn take_turns(
    tallies: &mut [Tally<'_>],
    stages: &mut [Stage],
    context: &RunContext<'_>,
) -> Result<(), Failure> {
    let plan = context.plan;
    let turns = plan.turns.expect("only such a plan measures cases together");
    let rounds = turns.rounds(&tallies.iter().map(|tally| tally.case).collect::<Vec<_>>());
    let length = tallies[0].case.load.duration / rounds;
    let Step { case, repeat } = tallies[0].step;
    let mut random = fastrand::Rng::with_seed(plan.seed ^ (u64::from(repeat) << 48) ^ ((case as u64) << 32));
    let mut order: Vec<_> = (0..tallies.len()).collect();
    let snapshot = |stages: &[Stage]| {
        let processes = stages.iter().flat_map(|stage| stage.system.processes());
        Snapshot::take((1..=u8::MAX).zip(processes.map(|(_, id)| id)))
    };
    let (begin, time_max) = (snapshot(stages), length * rounds * tallies.len() as u32);
    let began = Instant::now();
    for round in 1..=rounds {
        // In an open loop, the turns of a round have the same arrivals.
        let seed = random.u64(..);
        random.shuffle(&mut order);
        for tally in order.iter().take_while(|_| !context.interrupt.requested()) {
            let tally = &mut tallies[*tally];
            stages[tally.stage].take_turn(tally, length, seed, context).await?;
        }
        // The repeats are judged together, so each needs less precision.
        let precision = turns.precision.map(|precision| precision * f64::from(plan.repeats).sqrt());
        let is_done = |precision| {
            began.elapsed() >= time_max
                || tallies.iter().all(|tally| is_narrow(tally, tallies, precision, plan))
        };
        if context.interrupt.requested() || (round >= ROUNDS_MIN && precision.is_some_and(is_done)) {
            break;
        }
    }
    // The kernel counts the machine's time too coarsely for single turns.
    let whole = Resources::between(&begin, &snapshot(stages));
    tallies.iter_mut().for_each(|tally| tally.take_machine(&whole));
    Ok(())
}

/// Whether the interval of what a case adds to its baseline is within `precision` of its latency.
fn is_narrow(tally: &Tally<'_>, all: &[Tally<'_>], precision: f64, plan: &Plan) -> bool {
    let baseline = plan.baseline(tally.step.case);
    let Some(baseline) = all.iter().find(|its| Some(its.step.case) == baseline) else { return true };
    let pairs =
        tally.turns.iter().zip(&baseline.turns).filter_map(|(its, other)| its.p50_us.zip(other.p50_us));
    let (latencies, differences): (Vec<_>, Vec<_>) = pairs.map(|(its, other)| (its, its - other)).unzip();
    let found = Estimate::of(differences, plan.alpha(tally.case)).zip(median(&latencies));
    found.is_some_and(|(added, latency)| added.high - added.amount <= precision * latency)
}
