//! Runs slow clusters with many seeds, and with known bugs.
//!
//! ```text
//! QUORATE_SEED=7 cargo test -p quorate-server --lib sim::slow::campaign::many -- --ignored --nocapture
//! QUORATE_EXHAUSTIVE=1 cargo test --profile exhaustive -p quorate-server --lib sim::slow -- --include-ignored --nocapture
//! ```
//!
//! The first command prints the nodes' logs. Twice a second, it adds each node's term, rank, committed and last entry,
//! and problems. The second command is a whole campaign, and lists all seeds that fail.

use std::collections::BTreeMap;
use std::panic::catch_unwind;

use super::plan::{Kind, Plan};
use super::seconds;
use crate::mutant::Mutant;
use crate::sim::world::campaign::{find_mutants, run_seeds};
use crate::sim::world::seed::{self, Moment, SECOND};
use crate::sim::{is_exhaustive, setting};

/// The kind of a seed's plan, and its seconds.
type Shape = fn(u64) -> (Kind, u64);

fn short(seed: u64) -> (Kind, u64) {
    match seed % 8 {
        0 => (Kind::Healthy, 14),
        1 => (Kind::EqualOverload, 30),
        _ => (Kind::SlowNodes, 0),
    }
}

fn run(shape: Shape, seed: u64, prints: bool) -> Result<Option<Moment>, String> {
    seed::begin(seed, prints);
    let (kind, length) = shape(seed);
    let plan = Plan::draw(kind);
    seed::note(|| format!("{plan:?}"));
    let ran = catch_unwind(|| super::run(&plan, setting("QUORATE_SIM_SECONDS").unwrap_or(length) * SECOND));
    ran.unwrap_or_else(|_| Err("a panic".into()))
        .map_err(|failure| format!("seed {seed}: {failure}: {plan:?}"))
}

fn run_many(shape: Shape, seeds: u64) {
    if let Some(seed) = setting("QUORATE_SEED") {
        let logs = tracing_subscriber::fmt().without_time().with_target(false).with_ansi(false);
        let _logs = tracing::subscriber::set_default(logs.with_writer(std::io::stderr).finish());
        return println!("seconds to recover: {:?}", run(shape, seed, true).unwrap().map(seconds));
    }
    let (first, seeds) =
        (setting("QUORATE_SIM_FIRST").unwrap_or(0), setting("QUORATE_SIM_SEEDS").unwrap_or(seeds));
    let (mut recoveries, mut failures) = (Vec::new(), BTreeMap::new());
    // An outer error would end the search.
    run_seeds(
        first..first + seeds,
        |seed| Ok(run(shape, seed, false)),
        |seed, ran| match ran.unwrap() {
            Ok(recovery) => recoveries.extend(recovery.map(|time| (time, seed))),
            Err(failure) => _ = failures.insert(seed, failure),
        },
    );
    failures.values().for_each(|failure| println!("{failure}"));
    recoveries.sort_unstable();
    let (unharmed, harmed) = recoveries.split_at(recoveries.partition_point(|(time, _)| *time == 0));
    if let Some((worst, seed)) = harmed.last() {
        println!(
            "{} runs with slow nodes fail no write, and {} recover: median {:.1} s, worst {:.1} s (seed {seed})",
            unharmed.len(),
            harmed.len(),
            seconds(harmed[harmed.len() / 2].0),
            seconds(*worst)
        );
    }
    assert!(failures.is_empty(), "{} of {seeds} seeds fail: repeat one with QUORATE_SEED", failures.len());
}

#[test]
#[ignore = "slow: simulates several clusters"]
fn many_slow_clusters_get_and_keep_a_leader_that_commits_in_time() {
    run_many(short, if is_exhaustive() { 10_000 } else { 8 });
}

#[test]
#[ignore = "night: simulates seven hours"]
fn ten_minutes_of_equal_overload_or_of_health_do_not_pass_the_leadership_round() {
    run_many(|seed| (if seed.is_multiple_of(4) { Kind::Healthy } else { Kind::EqualOverload }, 600), 40);
}

/// The links here drain too soon for `CloggedLeaderObeyed`, which `replica/tests/successors.rs` finds.
#[test]
#[ignore = "slow: searches for known bugs"]
fn known_bugs_are_found() {
    let first_seeds = [(Mutant::LateLeaderStays, 6), (Mutant::IdleLinksTrusted, 583), (Mutant::NoExcuse, 1)];
    // A seed counts only if it passes without the mutant, which is off in another thread.
    let passes = |seed| std::thread::spawn(move || run(short, seed, false).is_ok()).join().unwrap();
    find_mutants(first_seeds, 1000, |_, seed| run(short, seed, false).err().filter(|_| passes(seed)));
}
