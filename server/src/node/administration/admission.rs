//! Answers requests to admit a replica as a voting member. When the admission is committed, the answer still
//! waits until the replica knows that it was admitted.
//!
//! A new replica votes once it knows that its admission is committed (R27). Until then, the cluster tolerates
//! no more failures than before. An operator who is told "admitted" too early could stop another node and
//! lose the quorum.

use quorate_protocol::response::Outcome;
use quorate_protocol::{Index, NodeId};

use super::requests::Requester;
use super::{Effects, Node};
use crate::replica::Time;

/// The admission of a replica as a voting member. It is committed, but the client that asked for it still
/// waits for the answer.
#[derive(Debug)]
pub(super) struct Joining {
    pub(super) requester: Requester,
    pub(super) node: NodeId,
    /// The index of the log entry that admits the replica.
    pub(super) index: Index,
    /// The answer to the client. This node sends the answer when the new replica has applied the entry that
    /// admits it, or at the deadline. If this node stops or no longer leads, it sends the answer at once,
    /// because it then learns nothing more about the replica.
    pub(super) outcome: Outcome<'static>,
}

impl Node {
    pub(super) fn answer_joining(&mut self, now: Time, effects: &mut impl Effects) {
        let learns = self.led.is_some() && !self.is_stopping;
        let mut joining = std::mem::take(&mut self.joining);
        joining.retain(|its| {
            let knows = self.follower(its.node).is_some_and(|progress| progress.applied >= its.index);
            let waits = learns && !knows && !its.requester.is_overdue(now);
            if !waits {
                its.requester.tell(its.outcome.clone(), effects);
            }
            waits
        });
        self.joining = joining;
    }
}
