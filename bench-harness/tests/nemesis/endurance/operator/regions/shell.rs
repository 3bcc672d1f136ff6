//! [`Shell`]: runs the operator's commands, checks what each has changed, and follows the messages' advice.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use fastrand::Rng;
use serde::Deserialize;

use super::site::{NAMES, Site, succeed};
use super::wait_until;
use crate::endurance::journal::Journal;
use crate::endurance::programs::Process;

pub(super) struct Shell<'a> {
    pub(super) site: Site<'a>,
    pub(super) journal: &'a Journal,
    pub(super) rng: Rng,
    pub(super) commands: u64,
    pub(super) schedule: Vec<String>,
}

#[derive(Deserialize)]
struct Overview {
    #[serde(default)]
    problems: Vec<String>,
}

impl Shell<'_> {
    /// Runs a command in a region, and returns whether it has succeeded.
    pub(super) fn run(&mut self, at: usize, line: &str) -> Result<bool> {
        let process = self.start(at, line)?;
        Ok(self.finish(process)? == Some(0))
    }

    pub(super) fn succeed(&mut self, at: usize, line: &str) -> Result<()> {
        ensure!(self.run(at, line)?, "a correct command has failed");
        Ok(())
    }

    /// Runs a command that has to end with this exit code, and to change nothing.
    pub(super) fn run_in_vain(&mut self, at: usize, line: &str, code: i32) -> Result<()> {
        let (before, process) = (self.site.rosters()?, self.start(at, line)?);
        ensure!(self.finish(process)? == Some(code), "its exit code should be {code}");
        ensure!(self.site.rosters()? == before, "it has changed a roster");
        Ok(())
    }

    /// Runs a command twice at once, or kills it when a roster changes.
    pub(super) fn run_carelessly(&mut self, at: usize, line: &str) -> Result<()> {
        let (before, mut process) = (self.site.rosters()?, self.start(at, line)?);
        if self.rng.bool() {
            self.run(at, line)?;
        } else {
            // A pause would let the command end.
            while process.child.try_wait()?.is_none() && self.site.rosters()? == before {}
            process.child.kill()?;
        }
        self.finish(process).map(drop)
    }

    pub(super) fn problems(&self, at: usize, options: &str) -> Result<Vec<String>> {
        let printed = succeed(self.site.quorate(at, &format!("regions --format=json {options}")))?;
        Ok(serde_json::from_str::<Overview>(&printed)?.problems)
    }

    /// Returns once all clusters are regions, and say that they are well.
    pub(super) fn follow_advice(&mut self) -> Result<()> {
        wait_until("the advice leads back to `well`", || {
            self.site.start_replicators()?;
            for at in 0..NAMES.len() {
                if let Some(problem) = self.problems(at, "")?.first() {
                    return self.mend(at, problem).map(|()| false);
                }
            }
            let Some(out) = self.site.rosters()?.iter().position(Option::is_none) else {
                return self.says_well();
            };
            self.succeed(out, "delete --prefix s/")?;
            self.run_carelessly(other_than(out), &format!("regions add {}", self.site.named(out)))?;
            Ok(false)
        })
    }

    fn says_well(&self) -> Result<bool> {
        let shown = (0..NAMES.len()).map(|at| self.site.quorate(at, "status").output());
        Ok(shown.collect::<Result<Vec<_>, _>>()?.iter().all(|output| output.stdout.starts_with(b"well")))
    }

    /// Runs the commands that a problem asks for. One that only offers a choice passes by itself.
    fn mend(&mut self, at: usize, problem: &str) -> Result<()> {
        self.schedule.push(format!("{} says: {problem}", NAMES[at]));
        self.schedule.dedup();
        ensure!(!problem.contains("differ in"), "a false alarm");
        let Some((_, commands)) = problem.split_once(": run ").or(problem.split_once(", and run ")) else {
            return Ok(());
        };
        for line in commands.split('`').filter_map(|part| part.strip_prefix("quorate ")) {
            let names = |at: &usize| line.starts_with(&format!("--servers {}", self.site.servers(*at)));
            self.run((0..NAMES.len()).find(names).unwrap_or(at), &line.replace('\'', ""))?;
        }
        Ok(())
    }

    fn start(&mut self, at: usize, line: &str) -> Result<Process> {
        self.commands += 1;
        self.schedule.push(format!("{}$ {line}", NAMES[at]));
        self.site.spawn(self.site.quorate(at, line), &format!("command-{}", self.commands))
    }

    fn finish(&mut self, mut process: Process) -> Result<Option<i32>> {
        wait_until("the command ends", || Ok(process.child.try_wait()?.is_some()))?;
        let code = process.child.wait()?.code();
        self.schedule.push(format!("  => {code:?}: {}", process.printed().replace('\n', " ")));
        self.journal.count("commands", super::super::shell::outcome(code));
        ensure!(code.is_none_or(|code| code <= 5), "it has crashed");
        let groups = BTreeSet::from_iter(self.site.rosters()?.into_iter().flatten().map(|roster| roster.id));
        ensure!(groups.len() == 1, "there are {} groups of regions", groups.len());
        Ok(code)
    }
}

pub(super) fn other_than(at: usize) -> usize {
    (at + 1) % NAMES.len()
}
