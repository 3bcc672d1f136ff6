//! Each replica catches up, and holds just what the applications' models say.

use anyhow::Result;
use quorate_client::Consistency;
use quorate_client::blocking::Wait;

use crate::endurance::applications::Application;
use crate::endurance::deployment::{Deployment, NODES};
use crate::endurance::journal::Violation;
use crate::support::WAIT_MAX;

/// Waits until each node has applied all writes that are acknowledged by now.
pub(crate) fn catch_up(deployment: &mut Deployment<'_>) -> Result<()> {
    let commit = deployment.client.get("any").wait()?.token.index();
    deployment.wait_until("all nodes have caught up", |deployment| {
        NODES.into_iter().all(|node| deployment.status(node).is_some_and(|status| status.applied >= commit))
    })
}

/// The applications must have stopped.
pub(crate) fn compare(deployment: &mut Deployment<'_>, applications: &[Box<dyn Application>]) -> Result<()> {
    catch_up(deployment)?;
    for node in NODES {
        let replica = deployment.cluster.client(node)?.with_consistency(Consistency::Local);
        for application in applications {
            if let Err(error) = application.audit(&replica.with_deadline(WAIT_MAX)) {
                deployment.journal.violation(Violation::Model, format!("node {node}: {error:#}"));
            }
        }
    }
    deployment.look()
}
