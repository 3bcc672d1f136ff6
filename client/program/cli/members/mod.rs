//! `quorate members` and `quorate quorum`: show the members of the cluster and its quorum, or change them.
//!
//! Each change can be repeated without harm, and a step that is already made ends at once. So a command that
//! was interrupted continues when it is run again.
//!
//! The steps are printed on standard error as they happen. The result says what the cluster survives now, and
//! goes to standard output.

mod catching_up;
mod changes;
mod dry_run;
mod output;
mod voters;

use std::io::Write;

use quorate_client::internal::Deadline;
use quorate_client::{Client, ConfigurationChange, ConfigurationError, Error, Members, NodeId, NodeStatus};

use super::arguments::{Format, MemberAddress, MembersArguments, MembersChange};
use super::exit::{Exit, Failure, exit_of, printed};
use super::output::planned;
use super::signals::unless_interrupted;

/// Advice for the user if a change was interrupted, or if its outcome is unknown.
const RUN_AGAIN: &str = "run the same command again, which continues the change";

/// Prints the members, or changes them.
pub(super) async fn run(
    client: &Client,
    arguments: &MembersArguments,
    format: Format,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let Some(change) = &arguments.change else { return show(client, format, out).await };
    check_each_is_given_once(change)?;
    if arguments.dry_run {
        return Ok(planned(out, format, &dry_run::of_members(client, change).await?)?);
    }
    let changing = async {
        match change {
            MembersChange::Add { nodes, learner, quorum } => {
                changes::add(client, nodes, *learner, *quorum).await
            }
            MembersChange::Remove { nodes, quorum } => changes::remove(client, nodes, *quorum).await,
            MembersChange::Replace { node } => changes::replace(client, node).await,
        }
    };
    finish(changing, format, out).await
}

/// Prints how many voting members must store a write.
pub(super) async fn show_quorum(
    client: &Client,
    format: Format,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let members = client.members().await?;
    match format {
        Format::Text => Ok(writeln!(out, "{}", members.configuration.quorums().quorum())?),
        Format::Json => Ok(output::result(out, format, &members)?),
    }
}

/// Changes how many voting members must store a write.
pub(super) async fn set_quorum(
    client: &Client,
    quorum: u8,
    is_dry: bool,
    format: Format,
    out: &mut impl Write,
) -> Result<(), Failure> {
    if is_dry {
        return Ok(planned(out, format, &dry_run::of_quorum(client, quorum).await?)?);
    }
    let change = ConfigurationChange::SetQuorum(quorum);
    let failure = |error: Error| match exit_of(&error) {
        Exit::Unknown => {
            let advice = "If a node is down, `quorate quorum` with the earlier n undoes the change";
            Failure::new(Exit::Unknown, format!("{error}; {RUN_AGAIN}. {advice}"))
        }
        _ => error.into(),
    };
    finish(async { client.configure(change).await.map_err(failure) }, format, out).await
}

async fn show(client: &Client, format: Format, out: &mut impl Write) -> Result<(), Failure> {
    // Both requests together keep to the time limit of the command.
    let mut deadline = Deadline::after(client.deadline());
    let members = client.members().await?;
    // If there is no leader or no access token, the status request may not tell the members' states. The
    // members are printed anyway.
    let status = client.with_deadline(deadline.refresh()).status(false).await;
    let status = status.as_ref().map(NodeStatus::view);
    Ok(output::members(out, format, &members, status.as_ref().map_err(|error| *error))?)
}

/// Waits for a change, and prints which failures the cluster survives after it.
async fn finish(
    change: impl Future<Output = Result<Members, Failure>>,
    format: Format,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let members = unless_interrupted(change, RUN_AGAIN).await?;
    printed(output::result(out, format, &members), out)
}

fn check_each_is_given_once(change: &MembersChange) -> Result<(), Failure> {
    let mut nodes: Vec<NodeId> = match change {
        MembersChange::Add { nodes, .. } => {
            check_addresses_differ(nodes)?;
            nodes.iter().map(|member| member.node).collect()
        }
        MembersChange::Remove { nodes, .. } => nodes.clone(),
        MembersChange::Replace { .. } => return Ok(()),
    };
    nodes.sort();
    match nodes.windows(2).find(|pair| pair[0] == pair[1]) {
        Some(pair) => Err(Failure::new(Exit::WrongUse, ConfigurationError::Twice(pair[0]).to_string())),
        None => Ok(()),
    }
}

fn check_addresses_differ(nodes: &[MemberAddress]) -> Result<(), Failure> {
    let mut addresses: Vec<_> = nodes.iter().map(|member| &member.address).collect();
    addresses.sort();
    match addresses.windows(2).find(|pair| pair[0] == pair[1]) {
        Some(pair) => {
            let message = format!("the address {} is given for two nodes: each node needs its own", pair[0]);
            Err(Failure::new(Exit::WrongUse, message))
        }
        None => Ok(()),
    }
}

/// Converts an error of a change to the members. If the outcome of the change is unknown, the message says
/// how to find it out.
fn failure(error: Error) -> Failure {
    match exit_of(&error) {
        Exit::Unknown => Failure::new(Exit::Unknown, format!("{error}; {RUN_AGAIN}")),
        _ => error.into(),
    }
}
