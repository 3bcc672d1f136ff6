//! The steps of `quorate members add`, `remove` and `replace`.

use quorate_client::{
    Client, Configuration, ConfigurationChange, ConfigurationError, Error, Members, NodeId, Refusal, Role,
};
use quorate_protocol::QuorumError;
use quorate_protocol::response::Status;

use super::super::arguments::MemberAddress;
use super::super::exit::{Exit, Failure, say};
use super::catching_up::{PATIENCE, caught_up};
use super::failure;

/// The most tries of one step of a change. A step can fail because the cluster changes meanwhile, for example
/// because another node becomes leader.
const TRIES_MAX: u32 = 3;

/// Adds nodes as learners, and waits until all of them have caught up. Then lets them vote, unless `learner`
/// is set.
pub(super) async fn add(client: &Client, nodes: &[MemberAddress], learner: bool) -> Result<Members, Failure> {
    let mut members = client.members().await.map_err(failure)?;
    let status = client.status(false).await.map_err(failure)?;
    nodes.iter().try_for_each(|new| check_new(&members.configuration, &status.view(), new, learner))?;
    let learners: Vec<_> = nodes.iter().filter(|new| !votes(&members.configuration, new.node)).collect();
    let numbers: Vec<_> = learners.iter().map(|new| new.node.to_string()).collect();
    let with_way_back = |Failure { exit, message }| {
        Failure::new(
            exit,
            format!("{message}. To undo the change: `quorate members remove {}`", numbers.join(" ")),
        )
    };
    for new in &learners {
        let was_member = members.configuration.member(new.node).is_some();
        let set = set_address(client, new).await;
        members = set.map_err(|failure| if was_member { with_way_back(failure) } else { failure })?;
        say(format_args!("node {} is a learner: it gets all writes, and does not vote", new.node));
    }
    for new in &learners {
        if let Err(stopped) = caught_up(client, new).await {
            // If the leader does not reach the node, it refuses the address now, and says what it finds there.
            return Err(with_way_back(match client.configure(address_of(new)).await {
                Err(Error::Refused(Refusal::NotReady(found))) => Failure::new(
                    Exit::Later,
                    format!("{found}: start the node or correct the address, and run the command again"),
                ),
                _ => stopped,
            }));
        }
        say(format_args!("node {} has caught up", new.node));
    }
    if learner {
        return Ok(members);
    }
    for MemberAddress { node, .. } in nodes {
        members = client.configure(ConfigurationChange::Promote { node: *node }).await.map_err(failure)?;
        say(format_args!("node {node} is a voting member"));
    }
    Ok(members)
}

fn address_of(new: &MemberAddress) -> ConfigurationChange {
    ConfigurationChange::SetAddress { node: new.node, address: new.address.clone() }
}

/// Records an address. The leader tries it first if the node is a member, and the node may still be starting.
async fn set_address(client: &Client, new: &MemberAddress) -> Result<Members, Failure> {
    client.with_deadline(client.deadline() * PATIENCE).configure(address_of(new)).await.map_err(failure)
}

/// Transfers the leadership away from `node`, which leads.
async fn transfer_leadership(client: &Client, node: NodeId) -> Result<(), Failure> {
    say(format_args!("node {node} leads: transferring the leadership first"));
    match client.with_deadline(client.deadline() * PATIENCE).hand_over(None).await {
        // If the outcome of the leadership transfer is unknown, the next steps find out which node leads.
        Ok(_) | Err(Error::OutcomeUnknown(_)) => Ok(()),
        Err(error) => Err(failure(error)),
    }
}

/// Removes nodes. The leader is removed last, so that it transfers its leadership to a node that stays.
pub(super) async fn remove(client: &Client, nodes: &[NodeId]) -> Result<Members, Failure> {
    let mut members = client.members().await.map_err(failure)?;
    check_rest(&members.configuration, nodes)?;
    let leader = leader(client).await?;
    let mut nodes = nodes.to_vec();
    nodes.sort_by_key(|node| Some(*node) == leader);
    for node in nodes {
        let was_member = members.configuration.member(node).is_some();
        // If an earlier removal of this node is not complete, this call also waits for it.
        members = remove_one(client, node).await?;
        match was_member {
            true => say(format_args!("node {node} is removed, and can be stopped")),
            // An earlier command may have removed the node, but was interrupted before it could say so.
            false => say(format_args!("node {node} is not a member, and can be stopped")),
        }
    }
    Ok(members)
}

async fn remove_one(client: &Client, node: NodeId) -> Result<Members, Failure> {
    let mut tries = 1;
    loop {
        if leader(client).await? == Some(node) {
            transfer_leadership(client, node).await?;
        }
        let removed = client.configure(ConfigurationChange::Remove { node }).await;
        // A leader refuses to remove itself. After such a refusal, perhaps this node leads again, because the
        // node that took over from it has failed.
        let may_lead =
            matches!(removed, Err(Error::Refused(Refusal::BadRequest(_)) | Error::OutcomeUnknown(_)));
        // If no node can say which one leads, return the outcome of the removal instead of the error of
        // `leader`. The node may have been removed already.
        let leads_again = may_lead
            && tries < TRIES_MAX
            && matches!(leader(client).await, Ok(Some(leading)) if leading == node);
        if !leads_again {
            return removed.map_err(failure);
        }
        tries += 1;
    }
}

/// Gives a node another address, and lets it vote again if its data directory is new.
pub(super) async fn replace(client: &Client, new: &MemberAddress) -> Result<Members, Failure> {
    let MemberAddress { node, address } = new;
    let members = client.members().await.map_err(failure)?;
    check_known(&members.configuration, new)?;
    let is_voter = votes(&members.configuration, *node);
    // Only another leader can tell whether the node is reached at the address.
    if members.configuration.quorums().replicas() > 1 && leader(client).await? == Some(*node) {
        transfer_leadership(client, *node).await?;
    }
    let members = set_address(client, new).await?;
    say(format_args!("node {node} has the address {address}"));
    if members.identity.node == *node {
        say(format_args!("node {node} leads, so no other member has tried this address"));
    }
    let mut is_new = false;
    for _ in 0..TRIES_MAX {
        let has_vote = caught_up(client, new).await?;
        if !is_voter {
            say(format_args!("node {node} has caught up"));
            return Ok(members);
        }
        if has_vote {
            match is_new {
                true => say(format_args!("node {node} is a voting member")),
                false => say(format_args!("node {node} still has its data, and is a voting member")),
            }
            return client.members().await.map_err(failure);
        }
        if !is_new {
            say(format_args!("node {node} has a new data directory, and has caught up"));
        }
        is_new = true;
        match client.admit(*node).await {
            // The next iteration finds out whether the node votes. The leader refuses the request if the node
            // votes already: with `--admit-replaced`, a leader admits nodes without being asked.
            Ok(_) | Err(Error::OutcomeUnknown(_) | Error::Refused(Refusal::BadRequest(_))) => {}
            Err(error) => return Err(failure(error)),
        }
    }
    let message = format!("node {node} does not vote yet; {}", super::RUN_AGAIN);
    Err(Failure::new(Exit::Later, message))
}

async fn leader(client: &Client) -> Result<Option<NodeId>, Failure> {
    let status = client.status(false).await.map_err(failure)?;
    let status = status.view();
    Ok(match status.role {
        Role::Leader => Some(status.node),
        _ => status.leader.map(|leader| leader.node),
    })
}

pub(super) fn votes(configuration: &Configuration, node: NodeId) -> bool {
    configuration.member(node).is_some_and(|member| member.is_voter())
}

/// Checks that a node can be added with the given address, as a learner or as a voting member.
pub(super) fn check_new(
    configuration: &Configuration,
    status: &Status<'_>,
    new: &MemberAddress,
    learner: bool,
) -> Result<(), Failure> {
    let MemberAddress { node, address } = new;
    let follower = |node: NodeId| status.followers.iter().find(|follower| follower.node == node);
    // The address of a member that does not answer may belong to the new node by now.
    let is_up = |node: NodeId| follower(node).is_none_or(|follower| follower.reachable);
    let mut others = configuration.members().iter().filter(|member| member.node != *node);
    if let Some(other) = others.find(|member| member.address == *address && is_up(member.node)) {
        return refused(format!(
            "{address} is the address of node {}: give node {node} another address",
            other.node
        ));
    }
    match configuration.member(*node).filter(|member| member.is_voter()) {
        Some(_) if learner => {
            refused(format!("node {node} is a voting member: remove it before you add it as a learner"))
        }
        Some(member) if member.address != *address => refused(format!(
            "node {node} is a member with the address {}: to change it, use `quorate members replace \
             {node}={address}`",
            member.address
        )),
        Some(_) if follower(*node).is_some_and(|follower| !follower.voting) => refused(format!(
            "node {node} is a member, but its data directory is new: to let it vote, use `quorate members \
             replace {node}={address}`"
        )),
        _ => Ok(()),
    }
}

/// Checks that a node can be replaced.
pub(super) fn check_known(
    configuration: &Configuration,
    MemberAddress { node, address }: &MemberAddress,
) -> Result<(), Failure> {
    match configuration.member(*node) {
        Some(_) => Ok(()),
        None => refused(format!("node {node} is not a member: use `quorate members add {node}={address}`")),
    }
}

/// Checks, before the first node is removed, that the remaining members are a valid cluster.
pub(super) fn check_rest(configuration: &Configuration, leaving: &[NodeId]) -> Result<(), Failure> {
    let staying = configuration.members().iter().filter(|member| !leaving.contains(&member.node));
    match configuration.clone_with(staying.cloned().collect()) {
        Ok(_) => Ok(()),
        Err(ConfigurationError::Quorum(QuorumError::Replicas(_))) => {
            refused("no voting member would be left: a cluster needs at least one".into())
        }
        Err(ConfigurationError::Quorum(QuorumError::Quorum { replicas, quorum })) => refused(format!(
            "writes need {quorum} voting members, and only {replicas} would be left: run `quorate quorum \
             {replicas}` first"
        )),
        Err(error) => refused(error.to_string()),
    }
}

fn refused<T>(message: String) -> Result<T, Failure> {
    Err(Failure::new(Exit::Refused, message))
}
