//! `--dry-run`: makes the checks of a change, and puts its steps into words.

use quorate_client::{Client, Quorums};

use super::super::arguments::MembersChange;
use super::super::exit::{Exit, Failure};
use super::changes::{check_known, check_new, check_rest, votes};
use super::output::survival;

pub(super) async fn of_members(client: &Client, change: &MembersChange) -> Result<Vec<String>, Failure> {
    let present = client.members().await?.configuration;
    let (mut steps, mut voters) = (Vec::new(), present.quorums().replicas());
    match change {
        MembersChange::Add { nodes, learner } => {
            let status = client.status(false).await?;
            nodes.iter().try_for_each(|new| check_new(&present, &status.view(), new, *learner))?;
            let role = if *learner { "learner" } else { "voting member" };
            for new in nodes.iter().filter(|new| !votes(&present, new.node)) {
                steps.push(format!("add node {} at {} as a {role}", new.node, new.address));
                voters += u8::from(!learner);
            }
        }
        MembersChange::Remove { nodes } => {
            check_rest(&present, nodes)?;
            for member in nodes.iter().filter_map(|node| present.member(*node)) {
                steps.push(format!("remove node {} at {}", member.node, member.address));
                voters -= u8::from(member.is_voter());
            }
        }
        MembersChange::Replace { node: new } => {
            check_known(&present, new)?;
            steps.push(format!("use the node at {} as node {}", new.address, new.node));
        }
    }
    steps.push(describe_resulting_quorum(voters, present.quorums().quorum())?);
    Ok(steps)
}

pub(super) async fn of_quorum(client: &Client, quorum: u8) -> Result<Vec<String>, Failure> {
    Ok(vec![describe_resulting_quorum(client.members().await?.configuration.quorums().replicas(), quorum)?])
}

fn describe_resulting_quorum(voters: u8, quorum: u8) -> Result<String, Failure> {
    let quorums =
        Quorums::new(voters, quorum).map_err(|error| Failure::new(Exit::Refused, error.to_string()))?;
    Ok(format!("change the cluster so that {}", survival(quorums)))
}
