//! Reads the command line of the harness: its options, their defaults, and advice if an option is wrong.
//!
//! All options are checked here, before any server is started or any file is written. Every
//! [`Plan`](crate::model::plan::Plan) that is made here can be run.

mod compare;
mod given;
mod load;
mod measure;
mod models;
mod overload;
mod plan_file;
pub(crate) mod predict;
mod quorums;
mod scale;
mod versus;
mod words;

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

use clap::error::{ContextKind, ErrorKind};
use clap::parser::ValueSource;
use clap::{ArgMatches, CommandFactory, FromArgMatches, Parser, Subcommand, ValueEnum};
use quorate_command_line::arguments;
use quorate_command_line::reference::Reference;
use quorate_protocol::user::has_token;

use super::pages::Pages;
use crate::model::failure::Failure;

pub use compare::{Compare, CompareFormat};
pub(super) use given::with_value;
pub use measure::{Measure, OutputOptions};
pub use models::Models;
pub use predict::{Predict, PredictFormat};
pub use quorums::QuorumSweep;
pub use scale::Scale;
pub use versus::Versus;
pub use words::{List, Quorum};

const ABOUT: &str = "Starts a real Quorate cluster, loads it, and shows what the quorum costs.";

const SHORT_HELP: &str = "\
Measures write latency and replication lag when n of m replicas must confirm.

  bench-harness --replicas 3 --quorum 2           one quorum, at full load
  bench-harness --quorum all --rate 1k            what each quorum costs
  bench-harness quorums --connect 10.0.0.1:7401   the same on your cluster

  --replicas M     Nodes, with the leader [3]
  --quorum N|all   Copies before a write is acknowledged [2, even of 5 replicas]
  --rate R         Calls per second [as many as 64 clients can make]
  --duration T     Length of a run [10s; shorter with several cases]
  --repeats R      Runs of each case [1; more with several cases]
  --fail-if COND   Exit with 3 if it is true, such as 'p99>5ms'
  --output DIR     Where the report goes [results/<time>]

Commands: quorums, compare, versus, predict, scale, models, report
More: bench-harness --help, or bench-harness COMMAND -h";

const LONG_ABOUT: &str = "\
Starts a real cluster of Quorate server processes on this machine, loads it through the real protocol, and shows for \
each quorum the latency of writes and how far the followers lag behind the leader.

A write is acknowledged when N of the M replicas hold it durably, the leader included. N=1 waits for the leader's disk \
alone; N=M waits for every replica. After each run the harness checks that every key has its last acknowledged write, \
or a later one, on every replica.";

const EXAMPLES: &str = "\
Examples:
  bench-harness quorums
      what each quorum costs on one machine, across zones and across regions
  bench-harness quorums --connect 10.0.0.1:7401 --slo p99=20ms
      which n meets this goal on your own cluster, which can stay in use
  bench-harness scale
      writes and memory over 1, 2 and 4 shards, reads over 1, 3 and 5 replicas
  bench-harness models
      one leader, multi-leader and leaderless, with clients in three sites
  bench-harness --replicas 3 --quorum 2
      write latency and replication lag, with 64 clients for 10 s
  bench-harness --quorum all
      what n = 2 and 3 add under this load
  bench-harness --replicas 3,5 --quorum all --duration 10s --repeats 5
      every quorum of both, five longer runs each
  bench-harness --rate 2000 --clients 16
      open loop: 2,000 calls a second, whatever the delay
  bench-harness --leader 1 --quorum all --link 3=5ms±1ms
      one follower is far away
  bench-harness --reads 95% --read-from leader,spread,nearest --keys 100
      where to read: how fast reads are there, and how stale
  bench-harness --fault '3s pause follower' --fault '6s resume follower'
      one follower is paused for three seconds
  bench-harness --scenario catch-up --backlog 64MiB
      how long a follower takes to drain a backlog
  bench-harness --quorum all --scenario leader-kill
      the downtime when the leader is killed
  bench-harness --quorum all --scenario leader-disk-loss --rate 1k
      how many acknowledged writes each quorum loses with the leader's disk
  bench-harness --scenario overload --fail-if 'recovery>5s'
      the goodput at five times the load, and the time to recover from it
  bench-harness --fault '3s add-shard'
      how long writes pause while half of the keys move to a new shard
  bench-harness --slo p99=5ms
      the maximum throughput at which p99 stays below 5 ms
  bench-harness --rate 2000 --fail-if 'p99>5ms'
      exit code 3 if p99 is above 5 ms
  bench-harness --scenario leader-disk-loss --fail-if 'lost-writes>0'
      exit code 3 if a lost disk takes acknowledged writes with it
  bench-harness --connect 10.0.0.1:7401
      the full load on a cluster that runs already
  bench-harness --volume cloud
      each node has an emulated cloud volume
  bench-harness versus
      against every other system that is installed
  bench-harness versus --results
      writes, reads, memory and restart beside those of Redis
  bench-harness compare --against ../old/target/release/bench-harness
      whether this build is slower than that one
  bench-harness compare results/A results/B
      what got slower, and whether it may be chance
  bench-harness --quorum all --dry-run > plan.json
      save the plan without running it; --plan plan.json runs it

Faults are 'WHEN ACTION':
  WHEN    a time since measuring began (3s), or 'behind NODE BYTES': as soon
          as the node lacks this much of the leader's log
  ACTION  pause N, resume N, kill N, restart N, slow-sync N TIME, link N LINK,
          cut A>B, isolate N, heal (all links), volume N LIMITS (as for
          --volume), volume N restore, surge 5x (the --rate; 1x ends it),
          add-shard, destroy-disk N (the node stays down; after the load, the
          harness repairs the cluster and counts the lost writes)
  N       a node's number, leader, or follower (the one with the highest
          number)
  LINK    a delay each way, jitter, bytes per second: 5ms, 5ms±1ms (or
          5ms+-1ms), 10MB/s, 5ms±1ms,10MB/s

Exit codes:
  0    done
  1    a run failed, or writes were lost that the quorum had to keep
  2    usage error
  3    a condition of --fail-if is true
  101  a bug in the harness
  130  interrupted, by Ctrl-C, SIGTERM or SIGHUP

Results are saved after each run, in the directory of --output: report.json,
.csv, .md and .html, and the plan. Nodes end when the harness does, however it
ends.";

/// The parsed command line.
#[derive(Parser, Clone, Debug)]
#[command(name = "bench-harness", version, about = ABOUT, long_about = LONG_ABOUT,
    after_long_help = EXAMPLES, args_conflicts_with_subcommands = true)]
pub struct Options {
    /// The subcommand. Without one, the harness measures a cluster.
    #[command(subcommand)]
    pub command: Option<Command>,
    /// What to measure.
    #[command(flatten)]
    pub measure: Measure,
}

/// The subcommands.
#[derive(Subcommand, Clone, Debug)]
pub enum Command {
    /// Say which quorum to take
    ///
    /// This takes 20 s on your own cluster, or about two minutes in emulated topologies.
    Quorums(QuorumSweep),
    /// Measure how Quorate scales with shards and replicas
    ///
    /// Measures writes and memory over shards, and reads over replicas, in two minutes.
    Scale(Scale),
    /// Measure one leader, multi-leader and leaderless replication
    ///
    /// This takes 100 s, with three emulated sites.
    Models(Models),
    /// Predict what a cluster survives, and how long its writes take
    Predict(Predict),
    /// Show what changed between two builds or two reports
    ///
    /// Also says whether a change may be chance.
    Compare(Compare),
    /// Measure Quorate and other installed systems with the same load
    Versus(Versus),
    /// Write a report again, or merge those of several load generators
    Report(Merge),
    /// Print the completions for a shell, or the manual page
    #[command(flatten)]
    Reference(Reference),
}

/// The reports to write again or to merge.
#[derive(clap::Args, Clone, Debug)]
pub struct Merge {
    /// Reports of generators that loaded one cluster at the same time, or a single one: files or directories
    #[arg(value_name = "REPORT", required = true)]
    pub reports: Vec<PathBuf>,
    /// Directory for the result [default: the report's own directory, or a new one in ./results if there are
    /// several reports]
    #[arg(long, value_name = "DIR")]
    pub output: Option<PathBuf>,
    /// What is printed
    #[arg(long, value_enum, default_value_t = Format::Table)]
    pub format: Format,
    /// Also print all results, single runs, events and what the words mean
    #[arg(long)]
    pub verbose: bool,
    /// The pages that get the results.
    #[command(flatten)]
    pub pages: Pages,
}

impl Merge {
    /// The directory for the result. None for a new one.
    pub fn directory(&self) -> Option<&Path> {
        match (&self.output, &self.reports[..]) {
            (Some(directory), _) => Some(directory),
            (None, [only]) if only.is_dir() => Some(only),
            (None, [file]) => file.parent().filter(|path| !path.is_empty()).or(Some(Path::new("."))),
            (None, _) => None,
        }
    }
}

/// What goes to standard output.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub enum Format {
    /// A table for people
    Table,
    /// The report as it is saved
    Json,
    /// A table for a pull request or a wiki
    Markdown,
    /// One line for each run
    Csv,
}

/// The result of parsing a valid command line.
#[derive(Clone, Debug)]
pub enum ParsedCommandLine {
    /// A command to carry out.
    Work(Box<Options>),
    /// Text to print: the help or the version.
    Help(String),
}

impl Options {
    /// Parses a command line. Its first element is the name of the program.
    pub fn read(arguments: impl IntoIterator<Item = OsString>) -> Result<ParsedCommandLine, Failure> {
        let arguments: Vec<_> = arguments.into_iter().collect();
        // Errors and reports quote arguments, so they would reveal an access token in an argument.
        if arguments.iter().any(|argument| has_token(&argument.to_string_lossy())) {
            let why = "an argument has the access token of a user, and others may see it there: put it into a file, and \
                       add --token-file FILE";
            return Err(Failure::WrongUse(why.to_owned()));
        }
        let mut program = arguments::command::<Self>();
        if arguments.iter().any(|argument| argument == "-h") {
            program = with_short_help(program);
        }
        let command = arguments.get(1).and_then(|name| program.find_subcommand(name)).unwrap_or(&program);
        match arguments::parse_as::<GivenOptions>(program.clone(), arguments) {
            Ok(GivenOptions { mut options, given }) => {
                match &mut options.command {
                    None => options.measure.load.given = given,
                    Some(Command::Versus(versus)) => versus.load.given = given,
                    Some(Command::Compare(compare)) => {
                        compare.check_given(given).map_err(Failure::WrongUse)?
                    }
                    Some(_) => {}
                }
                options.measure.check_given().map_err(Failure::WrongUse)?;
                Ok(ParsedCommandLine::Work(Box::new(options)))
            }
            Err(help) if matches!(help.kind(), ErrorKind::DisplayHelp | ErrorKind::DisplayVersion) => {
                Ok(ParsedCommandLine::Help(help.to_string()))
            }
            Err(error) => Err(Failure::WrongUse(one_line(&error, command))),
        }
    }

    /// None if the command makes no report that can be resumed.
    fn output_options(&mut self) -> Option<&mut OutputOptions> {
        match &mut self.command {
            None => Some(&mut self.measure.output_options),
            Some(Command::Quorums(quorums)) => Some(&mut quorums.output_options),
            Some(Command::Scale(scale)) => Some(&mut scale.output_options),
            Some(Command::Models(models)) => Some(&mut models.output_options),
            Some(Command::Versus(versus)) => Some(&mut versus.output_options),
            Some(Command::Predict(_) | Command::Compare(_) | Command::Report(_) | Command::Reference(_)) => {
                None
            }
        }
    }
}

/// The parsed options, and the names of those that the user typed. [`Options`] alone does not show whether a
/// value is the default or was typed.
struct GivenOptions {
    options: Options,
    given: Vec<String>,
}

impl FromArgMatches for GivenOptions {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let program = Options::command();
        let asked = matches.subcommand().and_then(|(name, own)| Some((program.find_subcommand(name)?, own)));
        let (command, own) = asked.unwrap_or((&program, matches));
        let long = |argument: &clap::Arg| {
            let is_given = own.value_source(argument.get_id().as_str()) == Some(ValueSource::CommandLine);
            argument.get_long().filter(|_| is_given).map(|name| format!("--{name}"))
        };
        let given = command.get_arguments().filter_map(long).collect();
        let mut options = Options::from_arg_matches(matches)?;
        if let Some(output_options) = options.output_options() {
            output_options.for_resume = given::arguments_for_resume(command, own);
        }
        Ok(Self { options, given })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

impl CommandFactory for GivenOptions {
    fn command() -> clap::Command {
        Options::command()
    }

    fn command_for_update() -> clap::Command {
        Options::command_for_update()
    }
}

impl Parser for GivenOptions {}

/// Makes each help fit one screen. Clap would apply these settings to `--help`, too.
fn with_short_help(program: clap::Command) -> clap::Command {
    let without_headings = |command: clap::Command| command.mut_args(|option| option.help_heading(None));
    program.override_help(SHORT_HELP).mut_subcommands(without_headings)
}

/// Shortens an error message of clap to one line. The lines on usage are dropped, as `--help` says more.
fn one_line(error: &clap::Error, command: &clap::Command) -> String {
    let text = error.to_string();
    let lines: Vec<_> = text
        .lines()
        .take_while(|line| !line.starts_with("Usage:") && !line.starts_with("For more"))
        .map(|line| line.trim().trim_start_matches("error: "))
        .filter(|line| !line.is_empty())
        .collect();
    let mut clauses: Vec<_> = lines.join(" ").split(" tip: ").map(str::to_owned).collect();
    if let Some(option) = meant_option(error, command) {
        clauses.truncate(1);
        clauses.push(format!("you may mean '{option}'"));
    }
    format!("{}; bench-harness --help explains the options", clauses.join("; "))
}

/// The format or scenario that has the words of the wrong argument, such as `--json` or `kill-leader`. Clap compares
/// only letters, and would suggest `--slo` and `slow-leader`.
fn meant_option(error: &clap::Error, command: &clap::Command) -> Option<String> {
    let kinds = [ContextKind::InvalidValue, ContextKind::InvalidSubcommand, ContextKind::InvalidArg];
    let typed = kinds.into_iter().find_map(|kind| error.get(kind))?.to_string();
    let words: BTreeSet<_> = typed.trim_start_matches('-').split('-').collect();
    ["format", "scenario"].into_iter().find_map(|name| {
        let values = command.get_arguments().find(|option| option.get_id() == name)?.get_possible_values();
        let value = values.iter().find(|value| words == value.get_name().split('-').collect())?;
        Some(format!("--{name} {}", value.get_name()))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::plan::Plan;

    pub(super) fn options_of(line: &str) -> Result<Options, String> {
        let arguments = std::iter::once("bench-harness").chain(line.split_whitespace()).map(OsString::from);
        match Options::read(arguments).map_err(|failure| failure.to_string())? {
            ParsedCommandLine::Work(options) => Ok(*options),
            ParsedCommandLine::Help(help) => panic!("no help was asked for: {help}"),
        }
    }

    pub(super) fn plan_of(line: &str) -> Result<Plan, String> {
        options_of(line)?.measure.plan(0).map_err(|failure| failure.to_string())
    }

    #[test]
    fn a_single_report_is_written_where_it_is() {
        for (reports, directory) in
            [("src", Some("src")), ("a/report.json", Some("a")), ("report.json", Some(".")), ("a b", None)]
        {
            let Some(Command::Report(merge)) = options_of(&format!("report {reports}")).unwrap().command
            else {
                panic!()
            };
            assert_eq!(merge.directory(), directory.map(Path::new));
        }
    }

    #[test]
    fn options_of_the_other_kind_of_comparison_or_cluster_are_refused() {
        for (line, advice) in [
            ("compare a b --clients 4", "without --against nothing is measured: leave out --clients"),
            ("compare --against x --alpha 0.1", "--against compares no reports: leave out --alpha"),
            ("compare a --against x", "cannot be used with"),
            ("--connect h:1 --quorum all", "allow that with --change-quorum"),
            ("--connect h:1 --tls on", "takes the directory with the certificates"),
            ("--tls yes", "--tls takes on, off"),
            ("--plan p --tls on", "leave out --tls"),
        ] {
            let refused = options_of(line).unwrap_err();
            assert!(refused.contains(advice), "{line}: {refused}");
        }
    }
}
