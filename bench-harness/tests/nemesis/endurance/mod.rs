//! The endurance test: everyday use of a cluster whose store is 70 to 90 % full.
//!
//! Other tests try one feature on a fresh node with much room. This one looks for faults that need two things to
//! meet. [`applications`] work in a thread each, and compare all answers with their models. Meanwhile
//! [`events`] happen to the [`deployment`], one at a time, and [`checks`] look at it from outside.
//!
//! The live data always fits, and a quorum always runs. So **no call may fail**. A violation goes into the
//! [`journal`], and the run goes on if it can. A run lasts for the time of its [`plan`], and until each kind of
//! work has happened. The sample has each event once. Its store is too small to show wasted memory.
//!
//! ```sh
//! QUORATE_ENDURANCE_SEED=7 cargo test --workspace --profile exhaustive nearly_full -- --include-ignored --nocapture
//! ```
//!
//! The seed determines the choices, but not the timing. If a run fails, the logs of its processes are kept.
//!
//! In `life`, the same applications use a cluster that goes through the procedures of the manual. [`operator`] has tests
//! of its own, about the mistakes of those who run shards and regions.
//!
//! # Omissions
//!
//! Links and disks do not fail, and each key has one writer. The other tests of the nemesis cover that. The sample has no
//! small or paused disks, for which longer runs need root.

pub(crate) mod applications;
mod checks;
mod deployment;
mod events;
mod journal;
#[cfg(feature = "tls")]
mod life;
mod operator;
mod plan;
pub(crate) mod programs;
mod volumes;

use std::thread;

use anyhow::{Context, Result};
use fastrand::Rng;

use applications::{Demand, Running};
use deployment::Deployment;
use journal::{Journal, Violation};
use plan::Plan;
use programs::Programs;

const MIB: u64 = 1 << 20;

#[test]
#[ignore = "slow: fills a real cluster"]
fn a_nearly_full_cluster_serves_every_call_within_its_resources() {
    let programs = Programs::find();
    let failed = Plan::chosen().into_iter().filter(|plan| !passes(*plan, &programs));
    let commands: Vec<_> = failed.map(|plan| plan.command(&programs)).collect();
    assert!(commands.is_empty(), "repeat the runs that have failed with:\n{}", commands.join("\n"));
}

/// Makes one run, and prints its summary.
fn passes(plan: Plan, programs: &Programs) -> bool {
    let (logs, data) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (journal, demand) = (Journal::new(), Demand::default());
    let mut deployment = Deployment::start(plan, programs, data.path(), &journal, &demand).unwrap();
    thread::scope(|scope| {
        let _witness = checks::stalls::witness(scope, data.path(), &journal);
        if let Err(error) = endure(&mut deployment) {
            journal.violation(Violation::Progress, format!("{error:#}"));
        }
    });
    let violations = journal.violations();
    println!("{plan}: {journal}{}{violations}", deployment.resources);
    if !violations.is_empty() {
        deployment.copy_logs(logs.path()).unwrap();
        println!("    the logs stay in {}", logs.keep().display());
    }
    violations.is_empty()
}

fn endure(deployment: &mut Deployment<'_>) -> Result<()> {
    let Deployment { plan, journal, demand, .. } = *deployment;
    let mut rng = Rng::with_seed(plan.seed);
    deployment.wait_ready()?;
    let applications = thread::scope(|scope| {
        let running =
            Running::start(scope, applications::all(plan, &mut rng), &deployment.setup()?, &mut rng)?;
        deployment.wait_until("the store is filled", |_| demand.is_filled())?;
        for event in events::schedule(plan, journal, rng.fork()).take_while(|_| !running.has_failed()) {
            event.happen(deployment, &mut rng).context(event.name)?;
            deployment.pass(plan.calm_max().mul_f64(rng.f64()))?;
        }
        deployment
            .wait_until("all kinds of work are done", |_| running.has_failed() || journal.is_complete())?;
        running.stop()
    })?;
    checks::status::expect_well(deployment)?;
    checks::replicas::compare(deployment, &applications)
}
