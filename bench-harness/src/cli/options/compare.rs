//! The command `compare`: what has changed between two builds, or between two reports.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::ValueEnum;
use quorate_command_line::help::usual;

use super::load::{CLIENTS, LoadOptions};
use super::versus::ClusterOptions;
use super::{Format, OutputOptions};
use crate::model::failure::Failure;
use crate::model::figures::{COMPARED, Figure};
use crate::model::plan::{Plan, Rotation, System, Volume};
use crate::model::units::{listed, parse_percent};

/// Lowest allowed significance level. At this level, only reports with 12 or more runs of a case can show a
/// difference.
const ALPHA_MIN: f64 = 0.000_001;

/// Highest allowed significance level.
const ALPHA_MAX: f64 = 0.5;

/// How long each build is measured on each of its clusters, unless the user says otherwise.
const DURATION: Duration = Duration::from_secs(3);

/// Two builds or two reports to compare.
#[derive(clap::Args, Clone, Debug)]
#[command(after_long_help = COMPARE_HELP)]
#[command(mut_args = usual(&["tolerance", "metric", "format", "against", "repeats"]))]
pub struct Compare {
    /// The earlier report: a report.json, or its directory
    #[arg(value_name = "A", required_unless_present = "against", conflicts_with = "against")]
    pub before: Option<PathBuf>,
    /// The later report; leave it out to see how much the repeated runs of A differ among themselves
    #[arg(value_name = "B")]
    pub after: Option<PathBuf>,
    /// Also show the values for which no difference could be shown
    #[arg(long)]
    pub all: bool,
    /// Significance level: how often equal runs may be reported as different
    #[arg(long, value_name = "P", default_value = "0.01", value_parser = parse_alpha)]
    pub alpha: f64,
    /// How much worse a measured value may get before the exit code is 1
    #[arg(long, value_name = "PERCENT", default_value = "0%", value_parser = parse_percent)]
    pub tolerance: f64,
    /// Compare only these metrics, such as writes/s,p95,failed [default: rates, latency, lag, failures and
    /// resources]
    #[arg(long = "metric", value_name = "NAME,…", value_delimiter = ',')]
    pub figure: Vec<Figure>,
    /// What is printed
    #[arg(long, value_enum, default_value_t = CompareFormat::Table)]
    pub format: CompareFormat,
    /// The other build, and how the two are measured.
    #[command(flatten)]
    pub builds: Builds,
}

const COMPARE_HELP: &str = "\
With --against, this build and the other one run in alternating order, each on a new cluster. \
This takes about three minutes; more --repeats show smaller changes. Build both in the same way. Against a \
quorate-server, memory counts only if --metric names it, as the nodes of this build run the larger bench-harness.

A verdict on two reports needs repeats: with the default --alpha, at least five of each case in both reports (--repeats 5). Single \
runs get none. Cases are compared if cluster, load and faults are the same, whatever their duration. So are \
two reports that differ in --read-from. The more metrics \
are compared, the larger a change must be to be told from chance. So a check in CI should name only the metrics that \
count: --metric writes/s,p99 --tolerance 5%.

Without B, the runs of A are compared with one another. This needs ten runs of a case. It shows how often equal runs \
differ by chance, and whether the machine's speed drifts.

Exit codes:
  0  nothing got significantly worse by more than the tolerance, or nothing
     could be judged, which a warning says
  1  something got worse
  2  usage error, or reports that have no case in common";

impl Compare {
    /// The figures to compare, such as writes per second.
    pub fn figures(&self) -> Vec<Figure> {
        if self.figure.is_empty() { COMPARED.into() } else { self.figure.clone() }
    }

    /// Takes note of the options that the user typed. Fails if one is for the other kind of comparison.
    pub(super) fn check_given(&mut self, given: Vec<String>) -> Result<(), String> {
        const OF_REPORTS: [&str; 2] = ["--all", "--alpha"];
        let has_builds = self.builds.against.is_some();
        self.builds.load.given = given;
        let is_of_both = |given: &str| ["--tolerance", "--format", "--metric"].contains(&given);
        match &self.builds.load.given(|given| !is_of_both(given) && OF_REPORTS.contains(&given) == has_builds)
            [..]
        {
            [] => Ok(()),
            others if has_builds => {
                Err(format!("--against compares no reports: leave out {}", listed(others)))
            }
            others => Err(format!("without --against nothing is measured: leave out {}", listed(others))),
        }
    }

    /// Where the results of a comparison of two builds go.
    pub fn output_options(&self) -> OutputOptions {
        let format = match self.format {
            CompareFormat::Table => Format::Table,
            CompareFormat::Markdown => Format::Markdown,
            CompareFormat::Json => Format::Json,
        };
        let (output, data_dir) = (self.builds.output.clone(), self.builds.data_dir.clone());
        OutputOptions {
            output,
            data_dir,
            format,
            verbose: false,
            live: false,
            fail_if: Vec::new(),
            for_resume: Vec::new(),
        }
    }
}

/// How a comparison is printed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub enum CompareFormat {
    /// A table for people
    Table,
    /// A table for a pull request or a wiki
    Markdown,
    /// For scripts
    Json,
}

/// Parses --alpha, the significance level. A level below `ALPHA_MIN` would need too many runs. A level above
/// `ALPHA_MAX` would too often report chance as a change.
fn parse_alpha(text: &str) -> Result<f64, String> {
    let alpha = text.parse().ok().filter(|alpha| (ALPHA_MIN..=ALPHA_MAX).contains(alpha));
    alpha.ok_or_else(|| {
        format!(
            "{text:?} is not a significance level: write a number from {ALPHA_MIN} to {ALPHA_MAX}, such as 0.01"
        )
    })
}

/// How this build is measured against another one.
#[derive(clap::Args, Clone, Debug)]
pub struct Builds {
    /// Measure this build against another one: its program bench-harness or quorate-server. All options
    /// below are for this. Each cluster is measured for 3s after 500ms, unless you say otherwise
    #[arg(long, value_name = "PATH", help_heading = "Builds")]
    pub against: Option<PathBuf>,

    /// How many new clusters of each build are measured
    #[arg(long, value_name = "R", default_value_t = 16, help_heading = "Builds")]
    pub repeats: u32,

    /// Directory for the report [default: a new directory in ./results]
    #[arg(long, value_name = "DIR", help_heading = "Builds")]
    pub output: Option<PathBuf>,

    /// Where the nodes keep their data; give it once for all nodes, or once for each node [default: the
    /// temporary directory, or /var/tmp if that is in memory]
    #[arg(long, value_name = "DIR", help_heading = "Builds")]
    pub data_dir: Vec<PathBuf>,

    /// An emulated cloud volume for each node: "cloud" for 3000iops,125MB/s,1ms, or your own limits in that form
    #[arg(long, value_name = "LIMITS", help_heading = "Cluster")]
    pub volume: Option<Volume>,

    /// The clusters.
    #[command(flatten)]
    pub cluster: ClusterOptions,

    /// The load.
    #[command(flatten)]
    pub load: LoadOptions,
}

impl Builds {
    /// Makes a plan in which the build at `path` is the baseline of this one.
    pub fn plan(&self, path: &Path) -> Result<Plan, Failure> {
        self.load.check_read_from(false).map_err(Failure::WrongUse)?;
        let systems = [System::Build(path.display().to_string()), System::Quorate];
        let mut loads = self.load.loads(&[CLIENTS], false);
        loads.iter_mut().for_each(|load| self.load.shorten(load, DURATION));
        let mut plan = Plan::new(self.load.seed, self.cluster.cases(&systems, &loads));
        plan.cases.iter_mut().for_each(|case| case.volume = self.volume);
        let plan = Plan { repeats: self.repeats, shuffle: true, rotation: Some(Rotation::USUAL), ..plan };
        plan.check().map_err(Failure::WrongUse)?;
        Ok(plan)
    }
}
