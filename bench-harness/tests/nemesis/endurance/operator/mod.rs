//! A careless operator runs the real commands on real shards. `regions` does the same to regions.
//!
//! The operator's [`acts`] use stale, partial and shuffled addresses, while old shards and restored copies run on
//! the same [`site`]. The [`shell`] runs some commands twice at once, and kills others. After each one it takes a
//! [`view`] of every cluster, and checks the [`rules`]. A round has at least one mishap. At its end, the [`advice`]
//! of the messages has to lead back to `well`.
//!
//! ```sh
//! QUORATE_OPERATOR_SEEDS=20 cargo test --workspace --test nemesis careless -- --include-ignored --nocapture
//! ```
//!
//! The seed determines the choices, but not how far a killed command gets, or which of two is first. So a run that
//! fails prints its schedule, and keeps its data and logs.
//!
//! # Omissions
//!
//! Nodes stop only between commands, and a shard has one node unless it is [`unequal`] or is changing its members. `shards/` of the
//! nemesis has failovers and load during moves.

mod acts;
mod advice;
#[cfg(feature = "tls")]
mod regions;
mod rules;
mod shell;
pub(super) mod site;
mod unequal;
mod view;

use anyhow::Result;
use fastrand::Rng;

use super::journal::Journal;
use super::programs::Programs;
use crate::support::{failing, sample_or_all, setting};
use acts::Operator;
use shell::Shell;
use site::Site;
use unequal::Difference;

/// The usual runs of a test: the number of seeds, and of commands for each.
struct Runs {
    sample: (u64, u64),
    all: (u64, u64),
    /// A run often waits. But idle nodes take processor time, too, so many runs at once are slower than a few.
    at_once: u64,
}

#[test]
#[ignore = "slow: runs many real commands"]
fn shards_survive_a_careless_operator() {
    run_seeds(&Runs { sample: (2, 15), all: (20, 100), at_once: 4 }, |seed, commands, programs, journal| {
        passes(seed, programs, journal, |operator| work(operator, commands))
    });
}

#[test]
#[ignore = "slow: starts many nodes, one of them with libfaketime"]
fn no_slot_moves_to_a_shard_that_is_not_fit() {
    try_out(&Difference::UNPRIVILEGED);
}

#[test]
#[ignore = "root: mounts a small disk"]
fn no_slot_moves_to_a_shard_whose_disk_is_too_small() {
    try_out(&[Difference::SmallDisk]);
}

fn try_out(differences: &[Difference]) {
    let seeds = (differences.len() as u64, 0);
    run_seeds(&Runs { sample: seeds, all: seeds, at_once: 4 }, |seed, _, programs, journal| {
        let difference = differences[seed as usize % differences.len()];
        passes(seed, programs, journal, |operator| operator.try_out(difference))
    });
}

fn run_seeds(runs: &Runs, passes: impl Fn(u64, u64, &Programs, &Journal) -> bool + Sync) {
    let programs = Programs::find();
    let [seed, seeds, commands, at_once] =
        ["SEED", "SEEDS", "COMMANDS", "AT_ONCE"].map(|name| setting(&format!("QUORATE_OPERATOR_{name}")));
    let (seeds, usual) = match (seed, seeds) {
        (None, None) => sample_or_all(runs.sample, runs.all),
        _ => (seeds.unwrap_or(1), 100),
    };
    let (first, commands) = (seed.unwrap_or(1), commands.unwrap_or(usual));
    let (journal, at_once) = (Journal::new(), at_once.unwrap_or(runs.at_once));
    let failed = failing(first..first + seeds, at_once, |seed| passes(*seed, commands, &programs, &journal));
    println!("all seeds: {journal}");
    assert!(failed.is_empty(), "repeat the runs that have failed with QUORATE_OPERATOR_SEED: {failed:?}");
}

/// Makes one run, and prints its summary.
fn passes(
    seed: u64,
    programs: &Programs,
    journal: &Journal,
    work: impl FnOnce(&mut Operator<'_>) -> Result<()>,
) -> bool {
    let directory = tempfile::tempdir().unwrap();
    let shell = Shell::new(Site::new(programs, directory.path().to_owned()).unwrap(), journal);
    let mut operator = Operator::new(shell, Rng::with_seed(seed));
    if let Err(error) = operator.set_up().and_then(|()| work(&mut operator)) {
        operator.shell.violation(format!("progress: {error:#}"));
    }
    let Shell { site, commands, violations, .. } = operator.shell;
    let summary = format!("seed {seed}: {commands} commands, {violations} violations");
    if violations == 0 {
        println!("{summary}");
    } else {
        let schedule = site.schedule.join("\n    ");
        println!(
            "{summary}\n    {schedule}\n    the data and the logs stay in {}",
            directory.keep().display()
        );
    }
    violations == 0
}

fn work(operator: &mut Operator<'_>, commands: u64) -> Result<()> {
    while operator.shell.commands < commands && operator.shell.violations == 0 {
        operator.make_mistakes()?;
        advice::follow(&mut operator.shell)?;
        operator.tidy_up()?;
    }
    Ok(())
}
