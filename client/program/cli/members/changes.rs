//! The steps of `quorate members add`, `remove` and `replace`.

use quorate_client::{
    Client, Configuration, ConfigurationChange, Error, Members, NodeId, Quorums, Refusal, Role,
};
use quorate_protocol::QuorumError;
use quorate_protocol::response::Status;

use super::super::arguments::MemberAddress;
use super::super::exit::{Exit, Failure, say};
use super::catching_up::{PATIENCE, caught_up};
use super::output::quorum_change;
use super::{failure, voters};

/// The most tries of one step of a change. A step can fail because the cluster changes meanwhile, for example
/// because another node becomes leader.
const TRIES_MAX: u32 = 3;

/// Adds nodes as learners, and waits until all of them have caught up. Then lets them vote, unless `learner`
/// is set.
pub(super) async fn add(
    client: &Client,
    nodes: &[MemberAddress],
    learner: bool,
    quorum: Option<u8>,
) -> Result<Members, Failure> {
    let mut members = client.members().await.map_err(failure)?;
    let status = client.status(false).await.map_err(failure)?;
    nodes.iter().try_for_each(|new| check_new(&members.configuration, &status.view(), new, learner))?;
    let learners: Vec<_> = nodes.iter().filter(|new| !votes(&members.configuration, new.node)).collect();
    let before = members.configuration.quorums();
    if !learner {
        quorums_after(before, usize::from(before.replicas()) + learners.len(), quorum)?;
    }
    let numbers: Vec<_> = learners.iter().map(|new| new.node.to_string()).collect();
    let with_way_back = |failure: Failure| {
        failure.reworded(|message| {
            format!("{message}. To undo the change: `quorate members remove {}`", numbers.join(" "))
        })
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
    for (done, MemberAddress { node, .. }) in (1..).zip(nodes) {
        let waiting = nodes[done..].iter().filter(|new| !votes(&members.configuration, new.node)).count();
        let step = quorum.map(|last| quorum_on_the_way(before.quorum(), last, waiting as u8));
        members = voters::promote(client, *node, step).await.map_err(failure)?;
        say(format_args!("node {node} is a voting member"));
    }
    say_quorum(before, &members, quorum);
    Ok(members)
}

/// The quorum on the way from `first` to `last`, while `waiting` learners have no vote yet. It rises as late as
/// it can, so that no step needs more running members than the last one.
fn quorum_on_the_way(first: u8, last: u8, waiting: u8) -> u8 {
    last.saturating_sub(waiting).max(first.min(last))
}

/// Says what has become of the quorum, unless the operator has named it.
fn say_quorum(before: Quorums, members: &Members, named: Option<u8>) {
    let after = members.configuration.quorums();
    if named.is_none() && after != before {
        say(quorum_change(before, after));
    }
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
pub(super) async fn remove(
    client: &Client,
    nodes: &[NodeId],
    quorum: Option<u8>,
) -> Result<Members, Failure> {
    let mut members = client.members().await.map_err(failure)?;
    let before = members.configuration.quorums();
    let staying = members.configuration.voters().filter(|(node, _)| !nodes.contains(node));
    quorums_after(before, staying.count(), quorum)?;
    let leader = leader(client).await?;
    let status = client.status(false).await.map_err(failure)?;
    let followers = status.view().followers;
    let is_down =
        |node: NodeId| followers.iter().any(|follower| follower.node == node && !follower.reachable);
    // Dead nodes go first, because each step needs a quorum of the members that it leaves.
    let mut nodes = nodes.to_vec();
    nodes.sort_by_key(|node| (Some(*node) == leader, !is_down(*node)));
    for node in nodes {
        let was_member = members.configuration.member(node).is_some();
        // If an earlier removal of this node is not complete, this call also waits for it.
        members = remove_one(client, node, quorum).await?;
        match was_member {
            true => say(format_args!("node {node} is removed, and can be stopped")),
            // An earlier command may have removed the node, but was interrupted before it could say so.
            false => say(format_args!("node {node} is not a member, and can be stopped")),
        }
    }
    say_quorum(before, &members, quorum);
    Ok(members)
}

async fn remove_one(client: &Client, node: NodeId, quorum: Option<u8>) -> Result<Members, Failure> {
    let mut tries = 1;
    loop {
        if leader(client).await? == Some(node) {
            transfer_leadership(client, node).await?;
        }
        let removed = voters::remove(client, node, quorum).await;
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

/// The quorums after a change to this number of voting members. Refuses a change that cannot end in a valid
/// cluster, so that its first step is not made.
pub(super) fn quorums_after(before: Quorums, voters: usize, named: Option<u8>) -> Result<Quorums, Failure> {
    let voters = u8::try_from(voters).unwrap_or(u8::MAX);
    match Quorums::new(voters, named.unwrap_or_else(|| before.quorum_for(voters))) {
        Ok(after) => Ok(after),
        Err(QuorumError::Replicas(0)) => {
            refused("no voting member would be left: a cluster needs at least one".into())
        }
        Err(QuorumError::Quorum { replicas, quorum }) if named.is_none() => refused(format!(
            "writes need {quorum} voting members, and only {replicas} would be left: name a lower quorum, as \
             with `--quorum {replicas}`"
        )),
        Err(error) => refused(error.to_string()),
    }
}

fn refused<T>(message: String) -> Result<T, Failure> {
    Err(Failure::new(Exit::Refused, message))
}
