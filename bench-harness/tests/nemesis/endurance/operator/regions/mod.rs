//! Three regions of three nodes, each with its own CA and users, endure a careless operator.
//!
//! Local keys fill three quarters of each store, and a [`writer`] in each region changes shared keys. Each of the
//! [`acts`] hits one region of the [`site`]. Then the [`shell`] follows the messages' advice until all is `well`.
//!
//! # Rules
//!
//! - No call fails in a region that an act has spared, or of which it has killed only one node.
//! - A refusal and a dry run change no roster. No command forms a second group.
//! - `quorate regions` does not say `well` while a region is away or has lost data.
//! - In the end, each region has exactly the acknowledged writes, and each node has stayed within its resources.
//!
//! # Omissions
//!
//! Each key has one writer, and all clocks are right. `regions/` of the nemesis has conflicts and failing links.

mod acts;
mod shell;
mod site;
mod writer;

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use fastrand::Rng;

use super::super::journal::{Journal, Violation};
use super::super::programs::Programs;
use crate::support::WAIT_MAX;
use shell::Shell;
use site::Site;

#[test]
#[ignore = "slow: runs many real commands"]
fn regions_endure_a_careless_operator() {
    super::run_seeds(&super::Runs { sample: (1, 5), all: (5, 100), at_once: 1 }, passes);
}

fn passes(seed: u64, commands: u64, programs: &Programs, all_seeds: &Journal) -> bool {
    let (directory, journal) = (tempfile::tempdir().unwrap(), Journal::new());
    let site = Site::start(programs, directory.path(), &journal).unwrap();
    let mut shell =
        Shell { site, journal: all_seeds, rng: Rng::with_seed(seed), commands: 0, schedule: Vec::new() };
    if let Err(error) = work(&mut shell, commands) {
        journal.violation(Violation::Progress, format!("{error:#}"));
    }
    let violations = journal.violations();
    println!("seed {seed}: {} commands", shell.commands);
    if !violations.is_empty() {
        let (schedule, kept) = (shell.schedule.join("\n    "), directory.keep());
        println!("    {schedule}\n{violations}    the data and the logs stay in {}", kept.display());
    }
    violations.is_empty()
}

fn work(shell: &mut Shell<'_>, commands: u64) -> Result<()> {
    acts::set_up(shell)?;
    let mut acts = acts::ALL;
    shell.rng.shuffle(&mut acts);
    for (name, act) in acts.into_iter().cycle() {
        let victim = shell.rng.usize(..site::NAMES.len());
        shell.schedule.push(format!("{name}: {}", site::NAMES[victim]));
        shell.journal.begin_event(name);
        shell.site.regions.iter().for_each(|region| region.writer.resume(&region.application));
        acts::make_mistakes(shell)?;
        act(shell, victim).context(name)?;
        shell.follow_advice()?;
        shell.site.compare()?;
        if shell.commands >= commands {
            break;
        }
    }
    Ok(())
}

fn wait_until(what: &str, mut holds: impl FnMut() -> Result<bool>) -> Result<()> {
    let began = Instant::now();
    while !holds()? {
        ensure!(began.elapsed() < 3 * WAIT_MAX, "never true: {what}");
        thread::sleep((began.elapsed() / 4).clamp(Duration::from_millis(5), Duration::from_secs(1)));
    }
    Ok(())
}
