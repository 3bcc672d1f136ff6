//! Names the nodes whose disks have made a command fail. A refusal has no field for them, so the leader is asked.

use quorate_client::{Builder, NodeSet, Obstacle, Reason};
use quorate_protocol::room::Room;

use super::exit::Failure;
use super::safety;

/// Adds the nodes without room to the message of a failure for a full disk.
pub(super) async fn name_full_disks(builder: Builder, failure: &mut Failure) {
    if failure.reason == Some(Reason::DiskFull)
        && let Some(nodes) = blockers(builder).await.filter(|nodes| !nodes.is_empty())
    {
        let named =
            format!("the disk is full: free some space at {}, or delete keys", safety::nodes(nodes.iter()));
        failure.message = failure.message.replace(&Obstacle::DiskFull.to_string(), &named);
    }
}

async fn blockers(builder: Builder) -> Option<NodeSet> {
    // The command may have closed its own client.
    let client = builder.connect().ok()?;
    let leader = client.status(false).await.ok()?.view().node;
    Some(Room::of(&client.health().await.ok()?).blockers(leader))
}
