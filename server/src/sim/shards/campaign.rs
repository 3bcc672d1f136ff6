//! Runs the shards with many seeds, and with known bugs.
//!
//! ```text
//! QUORATE_SEED=7 cargo test -p quorate-server --lib sim::shards::campaign::many -- --nocapture
//! QUORATE_EXHAUSTIVE=1 cargo test --profile exhaustive -p quorate-server --lib sim::shards -- --nocapture
//! ```
//!
//! The first command prints the lines of one run. The second is a whole campaign, and prints the first seed that finds
//! each known bug. The variables are those of the simulation of one cluster.

use std::collections::BTreeMap;
use std::panic::catch_unwind;
use std::sync::Mutex;
use std::thread;
use std::time::Instant;

use super::seed::{self, SECOND, Trace};
use crate::mutant::{Mutant, with};
use crate::sim::{is_exhaustive, setting};

/// The number of seeds.
const SAMPLE: u64 = 8;
const EVERYTHING: u64 = 10_000;

/// The simulated seconds of faults in each run.
const SECONDS: u64 = 4;

/// From this number of seeds on, a campaign must have seen all [`EVENTS`].
const SEEDS_FOR_ALL_EVENTS: u64 = 200;

/// What even the sample must see.
const COMMON_EVENTS: &[&str] = &[
    "moves",
    "moves back",
    "aborted moves",
    "dropped movers",
    "faults of a leader during a move",
    "late copies of requests",
    "writes that are sent on",
    "reads that are sent on",
    "merged pages",
    "departures that watches follow",
];

const EVENTS: &[&str] = &[
    "moves to a third shard",
    "tickets that clients send",
    "moves that are open after the faults",
    "revisions that leap",
    "movers that succeed",
    "movers that fail",
    "stalls of a mover",
    "faults of a leader during its hold",
    "kills",
    "power cuts",
    "power cuts of a whole shard",
    "pauses",
    "isolations",
    "stale followers",
    "starts during a move",
    "checkpoints during a move",
    "installs during a move",
    "lost requests",
    "lost answers",
    "late answers",
    "failed conditions",
    "increments",
    "other writes",
    "refused writes",
    "unknown outcomes",
    "writes that get their result after a lost try",
    "writes that are answered before their commit",
    "receipts of progress",
    "expiries in slots that have moved",
    "linearizable reads",
    "session reads",
    "local reads",
    "reads at a former owner",
    "tokens of other clients",
    "merged pages in reverse",
    "refusals of a released client",
    "changes that watches report",
    "watches that see the division",
    "watches that continue after a position",
];

/// The known bugs, each with a seed that finds it. Any change of a node or of the client may change what a seed does.
/// The search then goes on with the next seeds, and prints which one to write here.
const MUTANTS: [(Mutant, u64); 15] = [
    (Mutant::ReleaseWithoutHold, 13),
    (Mutant::WriteCheckedOnlyOnArrival, 0),
    (Mutant::ReadCheckedOnlyOnArrival, 20),
    (Mutant::MovedNotRemembered, 0),
    (Mutant::OwnershipBeforeSession, 0),
    (Mutant::OffsetNotRaised, 0),
    (Mutant::PageLoadedOutOfOrder, 0),
    (Mutant::OldMoveExpected, 19),
    (Mutant::TargetAbortsFirst, 75),
    (Mutant::MoveBeforeSweep, 0),
    (Mutant::MapGrantsSlots, 8),
    (Mutant::ExpiryDuringHold, 96),
    (Mutant::NoProbe, 35),
    (Mutant::HiddenKeysShown, 0),
    (Mutant::WatchResumesAtNow, 0),
];

/// The number of seeds within which a known bug must be found.
const MUTANT_SEEDS: u64 = 300;

fn run(seed: u64, prints: bool) -> Result<Trace, String> {
    let seconds = setting("QUORATE_SIM_SECONDS").unwrap_or(SECONDS);
    seed::begin(seed, prints);
    catch_unwind(|| super::run(seconds * SECOND)).map(|()| seed::end()).map_err(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str).or(panic.downcast_ref::<&str>().copied());
        format!(
            "seed {seed}, after {:.6} s: {}\nagain, with every line: QUORATE_SEED={seed} QUORATE_SIM_SECONDS={seconds} \
             cargo test -p quorate-server --lib sim::shards::campaign::many -- --nocapture",
            seed::now() as f64 / SECOND as f64,
            text.unwrap_or_default(),
        )
    })
}

#[test]
fn many_sharded_clusters_lose_nothing_whatever_goes_wrong() {
    if let Some(seed) = setting("QUORATE_SEED") {
        return println!("{:#?}", run(seed, true).unwrap_or_else(|failure| panic!("{failure}")));
    }
    let (began, first) = (Instant::now(), setting("QUORATE_SIM_FIRST").unwrap_or(0));
    let seeds = setting("QUORATE_SIM_SEEDS").unwrap_or(if is_exhaustive() { EVERYTHING } else { SAMPLE });
    let (left, counts, failures) =
        (Mutex::new(first..first + seeds), Mutex::new(BTreeMap::<_, u64>::new()), Mutex::new(Vec::new()));
    let next = || left.lock().unwrap().next().filter(|_| failures.lock().unwrap().is_empty());
    thread::scope(|scope| {
        for _ in 0..thread::available_parallelism().map_or(1, |count| count.get()) {
            scope.spawn(|| {
                while let Some(seed) = next() {
                    match run(seed, false) {
                        Ok(trace) => {
                            let mut counts = counts.lock().unwrap();
                            trace
                                .counts
                                .into_iter()
                                .for_each(|(what, count)| *counts.entry(what).or_default() += count);
                        }
                        Err(failure) => failures.lock().unwrap().push(failure),
                    }
                }
            });
        }
    });
    let counts = counts.into_inner().unwrap();
    println!("{seeds} seeds from {first}, {:.1} s", began.elapsed().as_secs_f64());
    counts.iter().for_each(|(what, count)| println!("{count:>10} {what}"));
    if let Some(failure) = failures.into_inner().unwrap().first() {
        panic!("{failure}");
    }
    let wanted = [(SAMPLE, COMMON_EVENTS), (SEEDS_FOR_ALL_EVENTS, EVENTS)];
    let wanted = wanted.into_iter().filter(|(from, _)| seeds >= *from).flat_map(|(_, events)| events);
    let never: Vec<_> = wanted.filter(|what| !counts.contains_key(*what)).collect();
    assert!(never.is_empty(), "these never happened: {never:?}");
}

#[test]
fn the_same_seed_is_the_same_run() {
    let [one, other] = [(); 2].map(|()| run(SAMPLE, false).unwrap_or_else(|failure| panic!("{failure}")));
    assert_eq!(one, other);
}

#[test]
fn known_bugs_are_found() {
    let names = std::env::var("QUORATE_SIM_MUTANTS").ok();
    let is_named =
        |mutant| names.as_ref().is_none_or(|names| names.split(',').any(|its| its == format!("{mutant:?}")));
    let mut missed = Vec::new();
    for (mutant, seed) in MUTANTS.into_iter().filter(|(mutant, _)| is_named(*mutant)) {
        let first = setting("QUORATE_SIM_FIRST").unwrap_or(if is_exhaustive() { 0 } else { seed });
        match with(mutant, || (first..first + MUTANT_SEEDS).find_map(|seed| run(seed, false).err())) {
            Some(failure) => println!("{:<28} {}", format!("{mutant:?}"), failure.lines().next().unwrap()),
            None => missed.push(mutant),
        }
    }
    assert!(missed.is_empty(), "not found: {missed:?}");
}
