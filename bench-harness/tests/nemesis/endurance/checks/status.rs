//! `quorate status` says `well` after each event, and only if the cluster would survive the loss of any node.

use std::time::Duration;

use anyhow::{Context, Result};
use quorate_client::blocking::Wait;

use super::replicas;
use crate::endurance::deployment::{Deployment, NODES, quorate};
use crate::endurance::journal::Violation;
use crate::support::{WAIT_MAX, said};

/// How long the command waits for a node. If that is too short, it errs towards "not well", which is no violation.
const TIMEOUT: Duration = Duration::from_millis(500);

pub(crate) fn expect_unwell(deployment: &Deployment<'_>, node: u8, trouble: &str) {
    let verdict = ask(deployment);
    if is_well(&verdict) {
        deployment.journal.violation(Violation::Status, format!("node {node} {trouble}, but: {verdict}"));
    }
}

/// Waits for the first `well`, and checks that it is true. Then waits until no node lags.
pub(crate) fn expect_well(deployment: &mut Deployment<'_>) -> Result<()> {
    let mut verdict = String::new();
    let dropped = deployment.ask_leader(|leader| leader.log_first.saturating_sub(1))?;
    let waited = deployment.wait_until("the cluster is well", |deployment| {
        verdict = ask(deployment);
        is_well(&verdict)
    });
    waited.with_context(|| verdict.clone())?;
    for node in NODES {
        let status = deployment.cluster.client(node)?.with_deadline(WAIT_MAX).status(false).wait()?;
        let trouble = match status.view() {
            status if !status.voting => "has no vote",
            status if status.last < dropped => "needs a checkpoint",
            _ => continue,
        };
        deployment.journal.violation(Violation::Status, format!("node {node} {trouble}, but: {verdict}"));
    }
    replicas::catch_up(deployment)
}

fn ask(deployment: &Deployment<'_>) -> String {
    let output = quorate(deployment.programs, &deployment.cluster, "status", TIMEOUT).output().unwrap();
    said(&output).replace(['─', '═'], "")
}

fn is_well(verdict: &str) -> bool {
    verdict.starts_with("well")
}
