//! Stops a rolling restart after which a node refuses clients that the others let in. Those would fail as soon as that
//! node leads.

use std::fs;

use quorate_client::{Certificates, Error};
use quorate_protocol::user::PROBE_TOKEN;
use quorate_tls::AUTHORITY;

use super::super::arguments::{Arguments, Format};
use super::super::builder;
use super::super::exit::{Exit, Failure};
use super::goal::{Goal, later};
use super::{NoAnswer, QueriedServer, ask, releases, survey};

/// The refusal with which a node has called this client a stranger.
fn refusal_of(asked: &QueriedServer) -> Option<&Error> {
    match &asked.answer {
        Err(NoAnswer::Failed(error)) if error.is_stranger() => Some(error),
        _ => None,
    }
}

/// Fails if a node refuses this command itself. That node may still be stopped, to correct its settings.
pub(super) fn check_own(asked: &[QueriedServer], goal: Goal, token: Option<&str>) -> Result<(), Failure> {
    let refused = asked.iter().find_map(|asked| Some((&asked.server, refusal_of(asked)?)));
    let Some((server, error)) = refused else { return Ok(()) };
    let message = format!("the node at {server} refuses this client: {error}");
    match (goal, token) {
        (Goal::MayStop(_), _) => Ok(()),
        // An empty node may only lack the users so far.
        (_, Some(_)) => Err(later(message)),
        (_, None) => Err(Failure::new(Exit::Refused, message)),
    }
}

/// While the releases differ, fails if only some nodes refuse a client without a certificate.
pub(super) async fn check_others(arguments: &Arguments, token: Option<&str>) -> Result<(), Failure> {
    let Some(directory) = &arguments.tls else { return Ok(()) };
    let (asked, _) = survey(arguments, token, &arguments.servers, Format::Text).await;
    if !releases::differ(&asked) {
        return Ok(());
    }
    // Where there are users, this token is refused without a line in the audit log.
    let authority = Certificates::from_pem(fs::read(directory.join(AUTHORITY))?);
    let stranger = builder(arguments, Some(PROBE_TOKEN)).certificates(authority);
    let mut answers = Vec::new();
    for node in asked.into_iter().filter(|node| node.answer.is_ok()) {
        answers.push(ask(node.server, stranger.clone(), arguments.timeout).await.0);
    }
    match answers.iter().find(|node| refusal_of(node).is_some()) {
        Some(QueriedServer { server, .. }) if answers.iter().any(|node| node.answer.is_ok()) => {
            let message = format!(
                "the node at {server} now refuses clients without a certificate, unlike the others: give one to \
                 each client on another machine and add --clients-have-certificates, or start the nodes with \
                 --trust-network"
            );
            Err(Failure::new(Exit::Refused, message))
        }
        _ => Ok(()),
    }
}
