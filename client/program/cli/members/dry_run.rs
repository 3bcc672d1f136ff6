//! `--dry-run`: makes the checks of a change, and puts its steps into words.

use quorate_client::{Client, Members, Quorums};
use quorate_protocol::Leadership;

use super::super::arguments::MembersChange;
use super::super::exit::{Exit, Failure};
use super::changes::{check_known, check_new, quorums_after, votes};
use super::output::survival;

pub(super) async fn of_members(client: &Client, change: &MembersChange) -> Result<Vec<String>, Failure> {
    let members = client.members().await?;
    let present = &members.configuration;
    let before = present.quorums();
    let mut steps = Vec::new();
    let mut voters = usize::from(before.replicas());
    let named = match change {
        MembersChange::Add { nodes, learner, quorum } => {
            let status = client.status(false).await?;
            nodes.iter().try_for_each(|new| check_new(present, &status.view(), new, *learner))?;
            let role = if *learner { "learner" } else { "voting member" };
            for new in nodes.iter().filter(|new| !votes(present, new.node)) {
                steps.push(format!("add node {} at {} as a {role}", new.node, new.address));
                voters += usize::from(!learner);
            }
            *quorum
        }
        MembersChange::Remove { nodes, quorum } => {
            for member in nodes.iter().filter_map(|node| present.member(*node)) {
                steps.push(format!("remove node {} at {}", member.node, member.address));
                voters -= usize::from(member.is_voter());
            }
            *quorum
        }
        MembersChange::Replace { node: new } => {
            check_known(present, new)?;
            steps.push(format!("use the node at {} as node {}", new.address, new.node));
            None
        }
    };
    let after = quorums_after(before, voters, named)?;
    if named.is_none() && after.quorum() != before.quorum() {
        let (old, new) = (before.quorum(), after.quorum());
        steps.push(format!("change the quorum from {old} to {new}, the majority of {voters}"));
    }
    steps.push(last_step(&members, after)?);
    Ok(steps)
}

pub(super) async fn of_quorum(client: &Client, quorum: u8) -> Result<Vec<String>, Failure> {
    let members = client.members().await?;
    let before = members.configuration.quorums();
    let after = quorums_after(before, before.replicas().into(), Some(quorum))?;
    Ok(vec![last_step(&members, after)?])
}

fn last_step(members: &Members, after: Quorums) -> Result<String, Failure> {
    if members.identity.leadership != Leadership::Elected && after != members.configuration.quorums() {
        let message = "the leader is fixed by --leader, so the members and the quorum cannot be changed";
        return Err(Failure::new(Exit::Refused, message));
    }
    Ok(format!("change the cluster so that {}", survival(after)))
}
