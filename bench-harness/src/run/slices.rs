//! Interleaves short slices of several cases, for the differences of their latency.

use quorate_client::load::Live;

use super::RunContext;
use super::progress::LoadState;
use super::stage::Stage;
use crate::model::failure::Failure;
use crate::model::report::{Slice, tenths};

/// Loads the cases in turn, in short time slices. Each round gives every case one slice, in random order.
pub(super) async fn measure(stages: &mut [Stage], context: &RunContext<'_>) -> Result<(), Failure> {
    let plan = context.plan;
    let runs = stages.iter().enumerate().flat_map(|(stage, its)| {
        its.runs.iter().enumerate().map(move |(run, its)| (stage, run, &plan.cases[its.case_number]))
    });
    let mut order: Vec<_> = runs.collect();
    let slicing = plan.slicing.expect("only such a plan measures cases together");
    let (rounds, length) = slicing.rounds(&order.iter().map(|(.., case)| *case).collect::<Vec<_>>());
    let first = &stages[0].runs[0];
    let mut random = fastrand::Rng::with_seed(
        plan.seed ^ (u64::from(first.repeat) << 48) ^ ((first.case_number as u64) << 32),
    );
    for _ in 0..rounds {
        // In an open loop, the slices of a round have the same arrivals.
        let seed = random.u64(..);
        random.shuffle(&mut order);
        for &(stage, run, case) in &order {
            let stage = &mut stages[stage];
            stage.settle(case, context).await?;
            stage.generator.begin(&case.load, length, seed, stage.record.take());
            stage.drain(length + case.load.deadline, context).await?;
            let load = stage.finish_load(context).await?;
            let calls = if case.load.reads < 1.0 { &load.writes } else { &load.reads };
            let times = Some(&calls.latency_ns).filter(|times| !times.is_empty());
            let [p50_us, p99_us] =
                [0.5, 0.99].map(|at| times.map(|times| tenths(times.value_at_quantile(at) as f64 / 1e3)));
            let per_second = tenths(calls.acknowledged as f64 / load.taken.as_secs_f64());
            stage.runs[run].slices.push(Slice { per_second, p50_us, p99_us });
            stage.record = Some(load.record);
            let [p50_us, p99_us] = [p50_us, p99_us].map(|its| its.unwrap_or(0.0) as u64);
            context.progress.advance(length, || LoadState {
                live: Live { per_second, p50_us, p99_us },
                ..LoadState::default()
            });
        }
    }
    Ok(())
}
