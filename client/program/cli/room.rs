//! Names the nodes whose disks have made a command fail. A refusal has no field for them, so the leader is asked.

use quorate_client::{Builder, NodeSet, Obstacle, Reason};
use quorate_protocol::room::Room;

use super::exit::Failure;
use super::safety;

/// Adds the nodes without room to the message of a failure for a full disk.
pub(super) async fn name_full_disks(builder: Builder, failure: &mut Failure) {
    if failure.reason == Some(Reason::DiskFull)
        && let Some(advice) = advice(builder).await
    {
        let named = format!("the disk is full: {advice}");
        failure.message = failure.message.replace(&Obstacle::DiskFull.to_string(), &named);
    }
}

async fn advice(builder: Builder) -> Option<String> {
    // The command may have closed its own client.
    let client = builder.connect().ok()?;
    let status = client.status(false).await.ok()?;
    let status = status.view();
    let voters = || status.followers.iter().filter(|follower| follower.voting);
    let full = voters().filter(|follower| follower.obstacle == Some(Obstacle::DiskFull));
    let full: NodeSet = full.map(|follower| follower.node).collect();
    // A delete needs a quorum, too.
    if 1 + voters().count() - full.len() < usize::from(status.quorums.quorum()) {
        return Some(format!("free some space at {}", safety::nodes(full.iter())));
    }
    let lacking = Room::of(&client.health().await.ok()?).blockers(status.node);
    (!lacking.is_empty())
        .then(|| format!("free some space at {}, or delete keys", safety::nodes(lacking.iter())))
}
