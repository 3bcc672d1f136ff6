//! [`Shell`]: runs `quorate`, and has the rules checked after each command.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use super::super::journal::Journal;
use super::super::programs::Process;
use super::rules::{Ledger, Step, in_sight};
use super::site::{Cluster, POLL, Site};
use super::view::Probe;
use crate::support::WAIT_MAX;

/// Long enough for a busy machine. Commands need not wait for a closed port.
const TIMEOUT: Duration = Duration::from_secs(10);

/// A command line of `quorate`.
#[derive(Clone)]
pub(super) struct Line {
    pub(super) servers: Vec<String>,
    pub(super) verb: &'static str,
    pub(super) arguments: Vec<String>,
    pub(super) timeout: Duration,
}

impl Line {
    pub(super) fn new(servers: Vec<String>, verb: &'static str, arguments: &str) -> Self {
        Self { servers, verb, arguments: Vec::new(), timeout: TIMEOUT }.with(arguments)
    }

    pub(super) fn with(mut self, arguments: &str) -> Self {
        self.arguments.extend(arguments.split_whitespace().map(str::to_owned));
        self
    }

    pub(super) fn has(&self, argument: &str) -> bool {
        self.arguments.iter().any(|given| given == argument)
    }

    pub(super) fn names(&self, cluster: &Cluster) -> bool {
        cluster.runs() && (cluster.is_at(&self.servers) || cluster.is_at(&self.arguments))
    }

    fn words(&self) -> String {
        format!("--servers {} {} {}", self.servers.join(","), self.verb, self.arguments.join(" "))
    }
}

/// A command that has ended.
pub(super) struct Ended {
    pub(super) line: Line,
    /// The clusters that it could find when it began.
    pub(super) sight: Vec<usize>,
    /// None if it was killed.
    pub(super) code: Option<i32>,
    pub(super) printed: String,
}

impl Ended {
    pub(super) fn is_done(&self) -> bool {
        self.code == Some(0)
    }

    /// The verdict on the whole comes first. `status` goes on with one for each shard.
    pub(super) fn says_well(&self) -> bool {
        self.printed
            .lines()
            .find(|line| !line.starts_with("quorate:"))
            .is_some_and(|line| line.starts_with("well"))
    }

    /// What it has printed, in one line and without tables.
    pub(super) fn message(&self) -> String {
        let prose = self.printed.lines().filter(|line| line.starts_with(|first: char| first.is_ascii()));
        Vec::from_iter(prose.flat_map(str::split_whitespace)).join(" ")
    }
}

pub(super) struct Shell<'a> {
    pub(super) site: Site<'a>,
    pub(super) journal: &'a Journal,
    pub(super) commands: u64,
    pub(super) violations: u64,
    ledger: Ledger,
}

impl<'a> Shell<'a> {
    pub(super) fn new(site: Site<'a>, journal: &'a Journal) -> Self {
        Self { site, journal, commands: 0, violations: 0, ledger: Ledger::default() }
    }

    pub(super) fn violation(&mut self, text: String) {
        self.violations += 1;
        self.site.note(format!("VIOLATION {text}"));
    }

    pub(super) fn run(&mut self, line: Line) -> Result<Ended> {
        Ok(self.execute(vec![line], || false)?.remove(0))
    }

    pub(super) fn succeed(&mut self, line: Line) -> Result<Ended> {
        let ended = self.run(line)?;
        ensure!(ended.is_done(), "a correct command has failed");
        Ok(ended)
    }

    pub(super) fn run_at_once(&mut self, lines: [Line; 2]) -> Result<()> {
        self.site.note("the next two run at once".into());
        self.execute(lines.into(), || false).map(drop)
    }

    /// Kills a command once the logs have grown by this many entries.
    pub(super) fn interrupt(&mut self, line: Line, entries: u64) -> Result<()> {
        let addresses = self.site.addresses(&in_sight(&self.site, &line));
        let probes = addresses.iter().map(|address| Probe::connect(address, &self.site.token));
        let mut probes = probes.collect::<Result<Vec<_>>>()?;
        let mut written = || probes.iter_mut().map(|probe| Ok(probe.status()?.last)).sum::<Result<u64>>();
        let limit = written()? + entries;
        self.execute(vec![line], || !written().is_ok_and(|written| written < limit)).map(drop)
    }

    /// Runs a command that only reads. The order of its addresses must not matter.
    pub(super) fn run_in_both_orders(&mut self, mut line: Line) -> Result<()> {
        let one = self.run(line.clone())?;
        if line.servers.len() > 1 {
            line.servers.reverse();
            let other = self.run(line)?;
            // Other messages may name whichever address has failed last.
            let plan = |command: &Ended| {
                (command.is_done() && command.line.has("--dry-run")).then(|| command.message())
            };
            if (one.code, one.says_well(), plan(&one)) != (other.code, other.says_well(), plan(&other)) {
                self.violation("order: the same addresses in another order give another answer".into());
            }
        }
        Ok(())
    }

    fn execute(&mut self, lines: Vec<Line>, mut kills: impl FnMut() -> bool) -> Result<Vec<Ended>> {
        let (began, mut commands) = (Instant::now(), Vec::new());
        let processes = lines.iter().map(|line| self.start(line)).collect::<Result<Vec<_>>>()?;
        for (line, mut process) in lines.into_iter().zip(processes) {
            while process.child.try_wait()?.is_none() && !kills() {
                ensure!(
                    began.elapsed() < 2 * WAIT_MAX,
                    "`{}` does not end: {}",
                    line.words(),
                    process.printed()
                );
                thread::sleep(POLL);
            }
            process.child.kill()?;
            let (code, sight) = (process.child.wait()?.code(), in_sight(&self.site, &line));
            let ended = Ended { line, sight, code, printed: process.printed() };
            self.record(&ended, began.elapsed());
            commands.push(ended);
        }
        let before = self.site.observe()?;
        self.ledger.record(&mut self.site, &before, &commands);
        let step = Step { site: &self.site, ledger: &self.ledger, before: &before, commands: &commands };
        step.violations().into_iter().for_each(|text| self.violation(text));
        Ok(commands)
    }

    fn start(&mut self, line: &Line) -> Result<Process> {
        self.commands += 1;
        let arguments = format!("--timeout={}ms {}", line.timeout.as_millis(), line.words());
        self.site.spawn("quorate", &arguments, &format!("command-{}", self.commands))
    }

    fn record(&mut self, ended: &Ended, time: Duration) {
        let outcome = outcome(ended.code);
        self.journal.count("all", "commands");
        self.journal.count(if ended.line.has("--dry-run") { "dry run" } else { ended.line.verb }, outcome);
        let message = if ended.line.has("--format=json") { String::new() } else { ended.message() };
        self.site.note(format!("$ {} => {outcome} after {time:.1?}: {message}", ended.line.words()));
    }
}

pub(super) fn outcome(code: Option<i32>) -> &'static str {
    match code {
        None => "killed",
        Some(0) => "done",
        Some(1 | 2) => "refused",
        Some(4) => "not reached",
        Some(5) => "done in part",
        Some(_) => "crashed",
    }
}
