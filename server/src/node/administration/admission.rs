//! Admits a replica with a new data directory as a voting member, in place of its earlier incarnation (R27).
//!
//! The request waits like a write until its entry is applied. The answer then still waits, because the replica
//! votes only once it knows that its admission is committed. Until then, the cluster tolerates no more failures
//! than before. An operator who is told "admitted" too early could stop another node and lose the quorum.
//!
//! At n = m, the answer waits until all voting members know it, which each stores before it says so. If the only
//! disk that knows were lost next, the admission could never be committed again, nor anything after it.

use quorate_protocol::extension::WriteResult;
use quorate_protocol::response::{Outcome, Receipt, Refusal};
use quorate_protocol::{Index, Member, NodeId};

use super::check_room_for_change;
use crate::node::base::Context;
use crate::node::effects::{ClientId, Effects};
use crate::node::requester::Requester;
use crate::replica::AdmitError;

/// Appends the entry that admits a replica, and returns its index.
pub(crate) fn admit(context: &mut Context<'_>, node: NodeId) -> Result<Index, Refusal> {
    check_room_for_change(context)?;
    context.replica.admit(context.now, node).map_err(|error| match error {
        AdmitError::NotLeader => context.not_leader(),
        AdmitError::Unknown(_) | AdmitError::Learner(_) | AdmitError::Leads(_) | AdmitError::IsMember(_) => {
            Refusal::BadRequest(error.to_string())
        }
        AdmitError::NotCaughtUp(_) | AdmitError::Busy | AdmitError::NoQuorum { .. } => {
            Refusal::NotReady(error.to_string())
        }
    })
}

/// Admits each replica with a replaced data directory that has caught up, if the settings allow that.
pub(crate) fn admit_caught_up(context: &mut Context<'_>) {
    if !context.base.settings.admits_replaced {
        return;
    }
    let learners = context.replica.followers().filter(|(_, progress)| progress.connected && !progress.voting);
    for node in learners.map(|(node, _)| node).collect::<Vec<_>>() {
        let _ = admit(context, node); // If the replica is not ready yet, a later tick tries again.
    }
}

/// The admissions that are committed, and whose clients still wait.
#[derive(Debug, Default)]
pub(crate) struct Admissions(Vec<Admission>);

#[derive(Debug)]
struct Admission {
    requester: Requester,
    node: NodeId,
    /// The index of the log entry that admits the replica.
    index: Index,
    outcome: (Receipt, WriteResult),
}

impl Admissions {
    /// Called when the entry at `index` has admitted a replica. `asked` is the client that waits, with its answer.
    pub(crate) fn applied(
        &mut self,
        member: Member,
        index: Index,
        asked: Option<(Requester, (Receipt, WriteResult))>,
    ) {
        let Member { node, incarnation } = member;
        tracing::info!(%node, %incarnation, index, "a node is a voting member again, with its new data directory");
        self.0.extend(asked.map(|(requester, outcome)| Admission { requester, node, index, outcome }));
    }

    /// Answers once the admitted node has applied the entry, or at the deadline. At n = m, waits for all voters.
    /// If this node stops or no longer leads, it answers at once, because it then learns nothing more about the others.
    pub(crate) fn answer_due(&mut self, context: &Context<'_>, effects: &mut impl Effects) {
        self.0.retain(|&Admission { requester, node, index, outcome }| {
            let (replica, quorums) = (&*context.replica, context.replica.quorums());
            let needs_all = quorums.quorum() == quorums.replicas();
            let knows = |node| replica.follower(node).is_some_and(|progress| progress.applied >= index);
            let mut voters =
                replica.followers().filter(|(node, _)| replica.members().incarnation(*node).is_some());
            let is_known = knows(node) && (!needs_all || voters.all(|(node, _)| knows(node)));
            if !is_known && context.goes_on_leading() && !requester.is_overdue(context.now) {
                return true;
            }
            match is_known || !needs_all {
                true => requester.tell_written(outcome.0.index, outcome, None, effects),
                false => requester
                    .tell(Outcome::Unknown { index: outcome.0.index, copies: quorums.quorum() }, effects),
            }
            false
        });
    }

    pub(crate) fn forget(&mut self, client: ClientId) {
        self.0.retain(|admission| admission.requester.client != client);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}
