//! Runs a simulation with many seeds, and with known bugs. `docs/internals/contributing.md` has the commands.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::panic::{catch_unwind, resume_unwind};
use std::sync::Mutex;
use std::thread::{self, Scope, ScopedJoinHandle};
use std::time::Instant;

use super::seed::{self, Moment, SECOND, Trace, seconds};
use super::{Scenario, World, clients, event_loop, machine, peers, stream};
use crate::sim::{is_exhaustive, setting};
use crate::support::mutant::{Mutant, with};

/// The number of seeds if the tests try everything.
const EVERYTHING: u64 = 10_000;

/// From this number of seeds on, a campaign must have seen all its [events](Campaign::events).
const SEEDS_FOR_ALL_EVENTS: u64 = 200;

/// The number of seeds within which a known bug must be found.
const MUTANT_SEEDS: u64 = 1000;

/// A campaign ends after this number of failures.
const FAILURES_MAX: usize = 20;

/// A campaign may [`miss`] this many of its seeds in [`EVERYTHING`]. So a sample may miss none.
const MISSES_MAX: u64 = 3;

/// The start of the message of a [`miss`].
const MISS: &str = "a miss: ";

/// Without optimisation, the futures of regions overflow the default stack of 2 MiB.
const STACK_BYTES: usize = 16 << 20;

/// Ends a run that has failed a check of time or load. Such checks are statistical: a few plans are so unlucky that no
/// control could meet them. Any other panic is a broken rule, and fails the campaign.
#[track_caller]
pub(crate) fn miss(what: impl Display) -> ! {
    panic!("{MISS}{what}")
}

/// Like `assert!`, for a check of time or load: see [`miss`].
#[track_caller]
pub(crate) fn expect(holds: bool, otherwise: impl Display) {
    if !holds {
        miss(otherwise);
    }
}

pub(crate) struct Campaign {
    /// The test that runs [many](Self::run_many) seeds, as a filter.
    pub(crate) test: &'static str,
    /// Runs the seed that has [begun](seed::begin), with faults for this time.
    pub(crate) run: fn(Moment),
    /// The number of seeds, unless the tests try everything.
    pub(crate) sample: u64,
    /// The simulated seconds of faults in each run.
    pub(crate) seconds: u64,
    /// What even the sample must see.
    pub(crate) common_events: &'static [&'static str],
    pub(crate) events: fn() -> Vec<&'static str>,
    /// The known bugs that it must find.
    pub(crate) mutants: &'static [Mutant],
}

impl<S: Scenario> World<S> {
    /// What a campaign with all faults must see: each of them, each variant of `Event`, and the effects of faults.
    pub(crate) fn all_events() -> Vec<&'static str> {
        let faults: Vec<_> = Self::all_faults().into_iter().map(|(name, _)| name).collect();
        [
            &faults,
            event_loop::COUNTED,
            &machine::COUNTED,
            &stream::COUNTED,
            &peers::COUNTED,
            &clients::COUNTED,
        ]
        .concat()
    }
}

impl Campaign {
    fn run(&self, seed: u64, prints: bool) -> Result<Trace, String> {
        let length = setting("QUORATE_SIM_SECONDS").unwrap_or(self.seconds);
        seed::begin(seed, prints);
        catch_unwind(|| (self.run)(length * SECOND)).map(|()| seed::end()).map_err(|panic| {
            let text =
                panic.downcast_ref::<String>().map(String::as_str).or(panic.downcast_ref::<&str>().copied());
            format!("seed {seed}, after {:.6} s: {}", seconds(seed::now()), text.unwrap_or_default())
        })
    }

    pub(crate) fn run_many(&self) {
        self.run_seeds(if is_exhaustive() { EVERYTHING } else { self.sample });
    }

    /// For runs that are so long that even an exhaustive test tries only the sample.
    pub(crate) fn run_sample(&self) {
        self.run_seeds(self.sample);
    }

    /// For the quick tier.
    pub(crate) fn run_one(&self, seed: u64) {
        on_large_stack(|| self.run(seed, false)).unwrap_or_else(|failure| panic!("{failure}"));
    }

    fn run_seeds(&self, seeds: u64) {
        if let Some(seed) = setting("QUORATE_SEED") {
            return on_large_stack(|| self.print_trace(seed));
        }
        let began = Instant::now();
        let first = setting("QUORATE_SIM_FIRST").unwrap_or(0);
        let seeds = setting("QUORATE_SIM_SEEDS").unwrap_or(seeds);
        println!("{}: {seeds} seeds from {first}", self.test);
        let Totals { counts, simulated, hash, failures } = self.run_on_all_processors(first..first + seeds);
        counts.iter().for_each(|(what, count)| println!("{count:>10} {what}"));
        println!(
            "{seeds} seeds from {first}: {:.0} simulated seconds in {:.1?}, trace hash {hash:08x}",
            seconds(simulated),
            began.elapsed()
        );
        let failures = Vec::from_iter(failures.into_values());
        let list = format!(
            "{}\none again, with every line: \
             QUORATE_SEED=… cargo test -p quorate-server --lib {} -- --include-ignored --nocapture",
            failures.join("\n"),
            self.test,
        );
        assert!(are_allowed(&failures, seeds), "{list}");
        if !failures.is_empty() {
            println!("these misses are allowed:\n{list}");
        }
        let wanted = [(self.sample, self.common_events.to_vec()), (SEEDS_FOR_ALL_EVENTS, (self.events)())];
        let wanted = wanted.into_iter().filter(|(from, _)| seeds >= *from).flat_map(|(_, events)| events);
        let never: Vec<_> = wanted.filter(|what| !counts.contains_key(what)).collect();
        assert!(never.is_empty(), "these never happened: {never:?}");
    }

    fn print_trace(&self, seed: u64) {
        let logs = tracing_subscriber::fmt().without_time().with_target(false).with_ansi(false);
        let _logs = tracing::subscriber::set_default(logs.with_writer(std::io::stderr).finish());
        println!("{:#?}", self.run(seed, true).unwrap_or_else(|failure| panic!("{failure}")));
    }

    fn run_on_all_processors(&self, seeds: std::ops::Range<u64>) -> Totals {
        let seeds = Mutex::new(seeds);
        let totals = Mutex::new(Totals::default());
        let next =
            || seeds.lock().unwrap().next().filter(|_| totals.lock().unwrap().failures.len() < FAILURES_MAX);
        thread::scope(|scope| {
            for _ in 0..thread::available_parallelism().map_or(1, |count| count.get()) {
                spawn_with_large_stack(scope, || {
                    while let Some(seed) = next() {
                        let ran = self.run(seed, false);
                        totals.lock().unwrap().add(seed, ran);
                    }
                });
            }
        });
        totals.into_inner().unwrap()
    }

    /// Checks that a seed gives the same trace twice, whatever has run before.
    pub(crate) fn run_twice(&self) {
        let seeds = self.sample..self.sample + if is_exhaustive() { 50 } else { 1 };
        let run = |seed| self.run(seed, false).unwrap_or_else(|failure| panic!("{failure}"));
        on_large_stack(|| {
            let traces: Vec<_> = seeds.clone().map(run).collect();
            for (seed, trace) in seeds.zip(traces) {
                assert_eq!(run(seed), trace, "seed {seed}");
            }
        });
    }

    /// Checks that each mutant fails a seed, and prints how.
    pub(crate) fn find_known_bugs(&self) {
        let names = std::env::var("QUORATE_SIM_MUTANTS").ok();
        let mut missed = Vec::new();
        let first = setting("QUORATE_SIM_FIRST").unwrap_or(0);
        for &mutant in self.mutants {
            let name = format!("{mutant:?}");
            if names.as_ref().is_some_and(|names| !names.split(',').any(|wanted| wanted == name)) {
                continue;
            }
            let search = || (first..first + MUTANT_SEEDS).find_map(|seed| self.run(seed, false).err());
            match on_large_stack(|| with(mutant, search)) {
                Some(failure) => println!("{name:<28} {}", failure.lines().next().unwrap()),
                None => missed.push(mutant),
            }
        }
        assert!(missed.is_empty(), "not found: {missed:?}");
    }
}

fn are_allowed(failures: &[String], seeds: u64) -> bool {
    let is_miss = |failure: &String| failure.split_once(": ").is_some_and(|(_, what)| what.starts_with(MISS));
    failures.iter().all(is_miss) && failures.len() as u64 <= MISSES_MAX * seeds / EVERYTHING
}

fn spawn_with_large_stack<'scope, T: Send + 'scope>(
    scope: &'scope Scope<'scope, '_>,
    work: impl FnOnce() -> T + Send + 'scope,
) -> ScopedJoinHandle<'scope, T> {
    thread::Builder::new().stack_size(STACK_BYTES).spawn_scoped(scope, work).unwrap()
}

fn on_large_stack<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    thread::scope(|scope| {
        spawn_with_large_stack(scope, work).join().unwrap_or_else(|panic| resume_unwind(panic))
    })
}

#[derive(Default)]
struct Totals {
    counts: BTreeMap<&'static str, u64>,
    simulated: Moment,
    /// The sum of the traces' hashes, which does not depend on the order in which the seeds end.
    hash: u32,
    failures: BTreeMap<u64, String>,
}

impl Totals {
    fn add(&mut self, seed: u64, ran: Result<Trace, String>) {
        self.simulated += seed::now();
        match ran {
            Ok(trace) => {
                self.hash = self.hash.wrapping_add(trace.hash);
                trace
                    .counts
                    .into_iter()
                    .for_each(|(what, count)| *self.counts.entry(what).or_default() += count);
            }
            Err(failure) => _ = self.failures.insert(seed, failure),
        }
    }
}

#[test]
fn a_long_campaign_may_miss_three_seeds_but_break_no_rule() {
    let failure = |run| {
        Campaign { test: "", run, sample: 0, seconds: 0, common_events: &[], events: Vec::new, mutants: &[] }
            .run(0, false)
            .unwrap_err()
    };
    let missed = failure(|_| expect(false, "too slow"));
    let broken = failure(|_| panic!("two leaders"));
    assert!(are_allowed(&vec![missed.clone(); 3], EVERYTHING));
    assert!(!are_allowed(&vec![missed.clone(); 4], EVERYTHING));
    assert!(!are_allowed(&[missed], 3000));
    assert!(!are_allowed(&[broken], EVERYTHING));
}
