//! Runs the simulated cluster with many seeds. The tests are here, too.
//!
//! ```text
//! QUORATE_SEED=7 cargo test -p quorate-server --lib sim::cluster::campaign::many -- --nocapture
//! QUORATE_EXHAUSTIVE=1 cargo test --profile exhaustive -p quorate-server --lib sim::cluster::campaign::many -- --nocapture
//! ```
//!
//! The first command prints every line of one run. The second is a whole campaign. It covers more than a
//! million writes in sessions, of which more than half are repeated (`SessionWrites`, `SentAgain`). It also
//! covers more than 500,000 session reads, more than half of them from another node than the previous one
//! (`SessionReads`, `SessionReadsElsewhere`). The modules `clients` and `repeats` check the results.
//!
//! `QUORATE_SIM_SEEDS` sets another number of seeds, `QUORATE_SIM_FIRST` the first of them, and
//! `QUORATE_SIM_SECONDS` the simulated time of each.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Instant;

use super::plan::Plan;
use super::schedule::{Moment, SECOND};
use super::trace::{Counts, Happened};
use super::{Cluster, Ran};
use crate::sim::world::campaign::run_seeds;
use crate::sim::{is_exhaustive, sample, setting};

/// The number of seeds, and the simulated seconds of each. The sample has one seed for each pair of m and n.
const SAMPLE: (u64, u64) = (12, 10);
const EVERYTHING: (u64, u64) = (10_000, 30);

/// From this number of seeds on, a campaign must have seen every kind of event, and enough repeated writes.
const SEEDS_FOR_ALL_EVENTS: u64 = 200;

/// The part of a run's time that is left for the checks after the faults.
const HEALING: Moment = 2 * SECOND;

/// Runs the cluster of a plan. An error contains everything that is needed to find its cause.
pub(super) fn run(plan: Plan, seconds: u64, prints: bool) -> Result<Ran, String> {
    let seed = plan.seed;
    let mut cluster = Cluster::new(plan, prints);
    let faulty = (seconds * SECOND).saturating_sub(HEALING).max(SECOND);
    catch_unwind(AssertUnwindSafe(|| cluster.run(faulty))).map_err(|panic| {
        let text = panic.downcast_ref::<String>().cloned();
        let text = text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()));
        let Plan { m, n, leadership, .. } = &cluster.plan;
        format!(
            "seed {seed} (m={m}, n={n}, {leadership}), after {:.6} s: {}\nagain, with every line: \
             QUORATE_SEED={seed} QUORATE_SIM_SECONDS={seconds} cargo test -p quorate-server --lib \
             sim::cluster::campaign::many -- --nocapture\nthe last lines:\n{}\n{}",
            cluster.schedule.now as f64 / 1e9,
            text.unwrap_or_default(),
            cluster.trace,
            cluster.states(),
        )
    })
}

/// The totals of many runs.
#[derive(Default)]
struct Sum {
    runs: u64,
    counts: Counts,
    simulated: Moment,
    /// The longest time until the cluster was healed, and the seed of that run.
    slowest_to_heal: (Moment, u64),
    failures: Vec<String>,
}

impl Sum {
    fn add(&mut self, seed: u64, ran: Result<Ran, String>) {
        self.runs += 1;
        match ran {
            Ok(ran) => {
                self.counts.merge(&ran.counts);
                self.simulated += ran.simulated;
                self.slowest_to_heal = self.slowest_to_heal.max((ran.healed_after, seed));
            }
            Err(failure) => self.failures.push(failure),
        }
    }
}

/// Runs seeds on all processors until one fails.
fn campaign(first: u64, seeds: u64, seconds: u64) -> Sum {
    let mut sum = Sum::default();
    run_seeds(
        first..first + seeds,
        |seed| run(Plan::new(seed), seconds, false),
        |seed, ran| sum.add(seed, ran),
    );
    sum
}

#[test]
fn many_clusters_keep_the_rules_whatever_goes_wrong() {
    let (seeds, seconds) = if is_exhaustive() { EVERYTHING } else { SAMPLE };
    let seconds = setting("QUORATE_SIM_SECONDS").unwrap_or(seconds);
    if let Some(seed) = setting("QUORATE_SEED") {
        let ran = run(Plan::new(seed), seconds, true).unwrap_or_else(|failure| panic!("{failure}"));
        return println!("trace {:016x}\n{}", ran.hash, ran.counts);
    }
    let began = Instant::now();
    let first = setting("QUORATE_SIM_FIRST").unwrap_or(0);
    let sum = campaign(first, setting("QUORATE_SIM_SEEDS").unwrap_or(seeds), seconds);
    let took = began.elapsed().as_secs_f64();
    let simulated = sum.simulated as f64 / SECOND as f64;
    println!(
        "{} seeds from {first}, {:.2} simulated hours, {took:.1} s, {:.0} simulated seconds a second; healed within {:.3} s (seed {})\n{}",
        sum.runs,
        simulated / 3600.0,
        simulated / took,
        sum.slowest_to_heal.0 as f64 / SECOND as f64,
        sum.slowest_to_heal.1,
        sum.counts
    );
    if let Some(failure) = sum.failures.first() {
        panic!("{failure}");
    }
    if sum.runs < SEEDS_FOR_ALL_EVENTS {
        return;
    }
    let (writes, again) = (sum.counts.of(Happened::SessionWrites), sum.counts.of(Happened::SentAgain));
    assert!(10 * again >= 3 * writes, "only {again} of {writes} writes of sessions are sent again");
    let never: Vec<_> = Happened::ALL.iter().filter(|what| sum.counts.of(**what) == 0).collect();
    assert!(never.is_empty(), "these never happened: {never:?}");
}

#[test]
#[ignore = "slow: simulates a seed twice"]
fn the_same_seed_is_the_same_run() {
    for seed in sample(0..12, 1) {
        let [one, other] =
            [(); 2].map(|()| run(Plan::new(seed), 4, false).unwrap_or_else(|failure| panic!("{failure}")));
        assert_eq!(one.hash, other.hash, "seed {seed}");
        assert!(one.counts.of(Happened::Commits) > 0, "seed {seed}");
    }
}
