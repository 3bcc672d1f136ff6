//! Runs a simulation with many seeds, and with known bugs.

use std::collections::BTreeMap;
use std::ops::Range;
use std::panic::catch_unwind;
use std::sync::Mutex;
use std::thread;
use std::time::Instant;

use super::seed::{self, Moment, SECOND, Trace};
use crate::mutant::{Mutant, with};
use crate::sim::{is_exhaustive, setting};

/// The number of seeds if the tests try everything.
const EVERYTHING: u64 = 10_000;

/// From this number of seeds on, a campaign must have seen all its [events](Campaign::events).
const SEEDS_FOR_ALL_EVENTS: u64 = 200;

/// The number of seeds within which a known bug must be found.
const MUTANT_SEEDS: u64 = 1000;

pub(crate) struct Campaign {
    /// The module of the simulation.
    pub(crate) name: &'static str,
    /// Runs the seed that has [begun](seed::begin), with faults for this time.
    pub(crate) run: fn(Moment),
    /// The number of seeds, unless the tests try everything.
    pub(crate) sample: u64,
    /// The simulated seconds of faults in each run.
    pub(crate) seconds: u64,
    /// What even the sample must see.
    pub(crate) common_events: &'static [&'static str],
    pub(crate) events: &'static [&'static str],
    /// The known bugs, each with a seed that finds it. Any change of a node or of the client may change what a seed
    /// does. The search then goes on with the next seeds, and prints which one to write here.
    pub(crate) mutants: &'static [(Mutant, u64)],
}

impl Campaign {
    fn run(&self, seed: u64, prints: bool) -> Result<Trace, String> {
        let seconds = setting("QUORATE_SIM_SECONDS").unwrap_or(self.seconds);
        seed::begin(seed, prints);
        catch_unwind(|| (self.run)(seconds * SECOND)).map(|()| seed::end()).map_err(|panic| {
            let text =
                panic.downcast_ref::<String>().map(String::as_str).or(panic.downcast_ref::<&str>().copied());
            format!(
                "seed {seed}, after {:.6} s: {}\nagain, with every line: \
                 QUORATE_SEED={seed} QUORATE_SIM_SECONDS={seconds} \
                 cargo test -p quorate-server --lib sim::{}::campaign::many -- --ignored --nocapture",
                seed::now() as f64 / SECOND as f64,
                text.unwrap_or_default(),
                self.name,
            )
        })
    }

    pub(crate) fn run_many(&self) {
        if let Some(seed) = setting("QUORATE_SEED") {
            return println!("{:#?}", self.run(seed, true).unwrap_or_else(|failure| panic!("{failure}")));
        }
        let (began, first) = (Instant::now(), setting("QUORATE_SIM_FIRST").unwrap_or(0));
        let seeds =
            setting("QUORATE_SIM_SEEDS").unwrap_or(if is_exhaustive() { EVERYTHING } else { self.sample });
        let (mut counts, mut failures) = (BTreeMap::<_, u64>::new(), Vec::new());
        run_seeds(
            first..first + seeds,
            |seed| self.run(seed, false),
            |_, ran| match ran {
                Ok(trace) => trace
                    .counts
                    .into_iter()
                    .for_each(|(what, count)| *counts.entry(what).or_default() += count),
                Err(failure) => failures.push(failure),
            },
        );
        println!("{seeds} seeds from {first}, {:.1} s", began.elapsed().as_secs_f64());
        counts.iter().for_each(|(what, count)| println!("{count:>10} {what}"));
        if let Some(failure) = failures.first() {
            panic!("{failure}");
        }
        let wanted = [(self.sample, self.common_events), (SEEDS_FOR_ALL_EVENTS, self.events)];
        let wanted = wanted.into_iter().filter(|(from, _)| seeds >= *from).flat_map(|(_, events)| events);
        let never: Vec<_> = wanted.filter(|what| !counts.contains_key(*what)).collect();
        assert!(never.is_empty(), "these never happened: {never:?}");
    }

    pub(crate) fn run_twice(&self) {
        let [one, other] =
            [(); 2].map(|()| self.run(self.sample, false).unwrap_or_else(|failure| panic!("{failure}")));
        assert_eq!(one, other);
    }

    pub(crate) fn find_known_bugs(&self) {
        let names = std::env::var("QUORATE_SIM_MUTANTS").ok();
        let is_named = |mutant| {
            names.as_ref().is_none_or(|names| names.split(',').any(|its| its == format!("{mutant:?}")))
        };
        let first = |seed| setting("QUORATE_SIM_FIRST").unwrap_or(if is_exhaustive() { 0 } else { seed });
        let named = self.mutants.iter().filter(|(mutant, _)| is_named(*mutant));
        let wanted = named.map(|(mutant, seed)| (*mutant, first(*seed)));
        find_mutants(wanted, MUTANT_SEEDS, |_, seed| self.run(seed, false).err());
    }
}

/// Runs seeds on all processors until one fails, and gives each result to `add`.
pub(crate) fn run_seeds<T>(
    seeds: Range<u64>,
    run: impl Fn(u64) -> Result<T, String> + Sync,
    add: impl FnMut(u64, Result<T, String>) + Send,
) {
    let (left, add) = (Mutex::new(seeds), Mutex::new(add));
    let next = || left.lock().unwrap().next();
    thread::scope(|scope| {
        for _ in 0..thread::available_parallelism().map_or(1, |count| count.get()) {
            scope.spawn(|| {
                while let Some(seed) = next() {
                    let ran = run(seed);
                    if ran.is_err() {
                        *left.lock().unwrap() = Range::default();
                    }
                    add.lock().unwrap()(seed, ran);
                }
            });
        }
    });
}

/// Checks that each mutant fails within this number of seeds from its first one, and prints how.
pub(crate) fn find_mutants(
    wanted: impl IntoIterator<Item = (Mutant, u64)>,
    seeds: u64,
    failure: impl Fn(Mutant, u64) -> Option<String>,
) {
    let mut missed = Vec::new();
    for (mutant, first) in wanted {
        match with(mutant, || (first..first + seeds).find_map(|seed| failure(mutant, seed))) {
            Some(failure) => println!("{:<28} {}", format!("{mutant:?}"), failure.lines().next().unwrap()),
            None => missed.push(mutant),
        }
    }
    assert!(missed.is_empty(), "not found: {missed:?}");
}
