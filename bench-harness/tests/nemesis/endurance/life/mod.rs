//! One cluster lives through the procedures of the manual, while the endurance test's applications use it.
//!
//! Other tests try a procedure on a new cluster. This one looks for faults that need a past. The cluster begins as
//! one node with TLS, users and scheduled backups. A seed orders the [`procedures`], and their effects add up. The
//! operator of the [`site`] follows the manual of the installed release, and at most puts off an update of the settings.
//! So the settings file of each [`machine`] ages as a user's would.
//! No call may fail, and the applications' models judge every answer.
//!
//! ```sh
//! QUORATE_ENDURANCE_SEED=7 cargo test --workspace --test nemesis life:: -- --include-ignored --nocapture
//! ```
//!
//! That is one round, with each procedure once. With `QUORATE_ENDURANCE_SECONDS`, rounds follow each other. The second
//! half of that time is *old age*, in which one node and the proxy are not restarted, so that slow leaks add up. Their
//! resources must then be [`level`]. `QUORATE_ENDURANCE_RELEASE` names the programs that the cluster begins with.
//!
//! # Omissions
//!
//! There are no learners, standbys or regions, and no two things go wrong at once. The CA stays the same, so old
//! certificates would still work. The applications pause during an undo. The embedded node runs in the process of the
//! test, so it is never killed.

mod level;
mod machine;
mod procedures;
mod site;

use std::thread::{self, Scope};
use std::time::Duration;
use std::{fs, mem};

use anyhow::{Context, Result};
use fastrand::Rng;
use quorate_client::{Builder, Client};

use super::applications::{self, Application, Demand, Running, Setup};
use super::checks;
use super::journal::{Journal, Violation};
use super::plan::{LIFE, Plan};
use super::programs::Programs;
use crate::support::{WAIT_MAX, failing, sample_or_all, setting};
use site::Site;

/// A run mostly waits.
const RUNS_AT_ONCE: u64 = 2;

#[test]
#[ignore = "slow: takes a real cluster through many procedures"]
fn a_cluster_lives_through_the_manual() {
    let programs = Programs::find();
    let [seed, seeds, seconds] =
        ["SEED", "SEEDS", "SECONDS"].map(|name| setting(&format!("QUORATE_ENDURANCE_{name}")));
    let is_sample = sample_or_all(true, false) && [seed, seeds, seconds] == [None; 3];
    let (first, time) = (seed.unwrap_or(1), Duration::from_secs(seconds.unwrap_or(0)));
    let failed = failing(first..first + seeds.unwrap_or(1), RUNS_AT_ONCE, |seed| {
        passes(LIFE.lasting(*seed, time), &programs, is_sample)
    });
    assert!(failed.is_empty(), "these seeds have failed: {failed:?}; keep the other variables to repeat one");
}

/// Makes one run, and prints its summary.
fn passes(plan: Plan, programs: &Programs, is_sample: bool) -> bool {
    let (directory, journal, demand) = (tempfile::tempdir().unwrap(), Journal::new(), Demand::default());
    let release = Programs::named_by("QUORATE_ENDURANCE_RELEASE").unwrap_or_else(|| programs.clone());
    let level = thread::scope(|scope| {
        let _witness = checks::stalls::witness(scope, directory.path(), &journal);
        let mut rng = Rng::with_seed(plan.seed);
        let mut life = Life {
            running: None,
            stopped: applications::all(plan, &mut rng),
            site: Site::new(directory.path(), release, plan.time).unwrap(),
            plan,
            programs,
            journal: &journal,
            demand: &demand,
            scope,
            rng,
        };
        if let Err(error) = procedures::live(&mut life, is_sample) {
            journal.violation(Violation::Progress, format!("{error:#}"));
        }
        // Without nodes, the applications would only add failed calls.
        if let Some(Err(error)) = life.running.take().map(Running::stop) {
            journal.violation(Violation::Progress, format!("an application has ended: {error:#}"));
        }
        life.site.level.judge(&journal);
        life.site.level.to_string()
    });
    let violations = journal.violations();
    println!("seed {}: {journal}{level}{violations}", plan.seed);
    if !violations.is_empty() {
        println!("    the data, the logs and the operator's commands stay in {}", directory.keep().display());
    }
    violations.is_empty()
}

/// A run: the site, and the applications that use it.
struct Life<'a, 'env> {
    running: Option<Running<'a>>,
    /// The applications, while they do not run.
    stopped: Vec<Box<dyn Application>>,
    site: Site,
    plan: Plan,
    /// The programs under test, which the upgrade installs. The proxy is always theirs.
    programs: &'a Programs,
    journal: &'a Journal,
    demand: &'a Demand,
    scope: &'a Scope<'a, 'env>,
    rng: Rng,
}

impl Life<'_, '_> {
    /// Starts the applications with today's addresses and token.
    fn start_applications(&mut self) -> Result<()> {
        let Self { plan, journal, demand, .. } = *self;
        let (client, proxy) = (self.client()?, self.site.proxy_address.clone());
        let setup = Setup { plan, journal, demand, client, proxy, is_light: true };
        self.running = Some(Running::start(self.scope, mem::take(&mut self.stopped), &setup, &mut self.rng)?);
        self.site.wait_until("the applications have begun", |_| Ok(demand.is_filled()))
    }

    fn stop_applications(&mut self) -> Result<()> {
        self.stopped = self.running.take().context("the applications do not run")?.stop()?;
        self.audit()
    }

    /// Compares all keys with the models. A difference ends the run, as the models are useless from then on.
    fn audit(&mut self) -> Result<()> {
        let client = self.client()?.connect()?;
        self.stopped.iter().try_for_each(|application| application.audit(&client)).context("in an audit")
    }

    fn client(&self) -> Result<Builder> {
        let directory = &self.site.directory;
        let token = fs::read_to_string(directory.join(site::APPLICATIONS_TOKEN))?;
        let client = Client::builder().servers(self.site.servers(None)).deadline(WAIT_MAX);
        Ok(client.tls(directory.join(site::APPLICATIONS_TLS)).token(token.trim()))
    }
}
