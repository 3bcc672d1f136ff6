//! Gives one learner a vote, or removes one member, together with the change of the quorum that goes with it.
//!
//! The leader makes both in one step. During a rolling upgrade it may run 0.1.7, which refuses that request, and
//! keeps n when the members change. It takes two steps then, in an order that lets an interrupted command end
//! with the same quorum when it is run again:
//!
//! | change | from | by way of | to |
//! |---|---|---|---|
//! | promote | 2 of 3 | 2 of 4 | 3 of 4 |
//! | remove | 3 of 4 | 2 of 4 | 2 of 3 |

use quorate_client::{Client, ConfigurationChange, Error, Members, NodeId, Quorums, Refusal};

use super::super::exit::say;

pub(super) async fn promote(client: &Client, node: NodeId, quorum: Option<u8>) -> Result<Members, Error> {
    match client.configure(ConfigurationChange::PromoteWithQuorum { node, quorum }).await {
        Err(Error::Refused(Refusal::Unsupported(_))) => promote_in_two_steps(client, node, quorum).await,
        answer => answer,
    }
}

pub(super) async fn remove(client: &Client, node: NodeId, quorum: Option<u8>) -> Result<Members, Error> {
    match client.configure(ConfigurationChange::RemoveWithQuorum { node, quorum }).await {
        Err(Error::Refused(Refusal::Unsupported(_))) => remove_in_two_steps(client, node, quorum).await,
        answer => answer,
    }
}

async fn promote_in_two_steps(client: &Client, node: NodeId, named: Option<u8>) -> Result<Members, Error> {
    let members = client.configure(ConfigurationChange::Promote { node }).await?;
    let now = members.configuration.quorums();
    // An interrupted command may have promoted the node already, so the earlier size is taken from the answer.
    let followed = match Quorums::new(now.replicas() - 1, now.quorum()) {
        Ok(before) => before.quorum_for(now.replicas()),
        Err(_) => now.quorum(),
    };
    with_quorum(client, members, named.unwrap_or(followed)).await
}

async fn remove_in_two_steps(client: &Client, node: NodeId, named: Option<u8>) -> Result<Members, Error> {
    let before = client.members().await?.configuration;
    let staying = before.voters().filter(|(voter, _)| *voter != node).count();
    let quorum = named.unwrap_or_else(|| before.quorums().quorum_for(staying as u8));
    if quorum < before.quorums().quorum() {
        say(format_args!("lowering the quorum to {quorum} first"));
        client.configure(ConfigurationChange::SetQuorum(quorum)).await?;
    }
    let members = client.configure(ConfigurationChange::Remove { node }).await?;
    match named {
        Some(quorum) => with_quorum(client, members, quorum).await,
        None => Ok(members),
    }
}

/// Sets the quorum, unless `members` have it.
async fn with_quorum(client: &Client, members: Members, quorum: u8) -> Result<Members, Error> {
    if members.configuration.quorums().quorum() == quorum {
        return Ok(members);
    }
    client.configure(ConfigurationChange::SetQuorum(quorum)).await
}
