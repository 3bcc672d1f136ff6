//! Requests for a leadership transfer.

use quorate_protocol::NodeId;
use quorate_protocol::peer::Postscript;
use quorate_protocol::response::{Outcome, Refusal};

use crate::node::base::Turn;
use crate::node::effects::{ClientId, Effects};
use crate::node::requester::Requester;
use crate::replica::{HandOverError, Replica, TRANSFER_TIMEOUTS_MAX, Time};

/// How long this node waits for a new leader after a client has asked for a leadership transfer, in election
/// timeouts. Then it tells the client that no leader is known.
const TRANSFER_TIMEOUTS: u32 = TRANSFER_TIMEOUTS_MAX + 3;

/// The clients that have asked for a leadership transfer.
#[derive(Debug, Default)]
pub(crate) struct HandOvers(Vec<HandOver>);

#[derive(Debug)]
struct HandOver {
    requester: Requester,
    /// The replica that is to become leader; `None` if any replica may.
    to: Option<NodeId>,
    /// When the client is told that no new leader is known.
    until: Time,
}

impl HandOvers {
    /// Begins a transfer, and lets its client wait for the next leader.
    pub(crate) fn begin(
        &mut self,
        turn: &mut Turn<'_>,
        requester: Requester,
        to: Option<NodeId>,
        effects: &mut impl Effects,
    ) -> Result<(), Refusal> {
        if let Some(node) = with_worse_clock(turn, to) {
            return Err(Refusal::NotReady(format!(
                "the clock of node {node} differs from the cluster's time: set it first, or name another node"
            )));
        }
        turn.replica.hand_over(turn.now, to).map_err(|error| match error {
            HandOverError::NotLeader => turn.not_leader(),
            HandOverError::Unreachable | HandOverError::TooFewVoters { .. } => {
                // The error's own text says that no replica is reachable. But if the client has named one,
                // others may be.
                Refusal::NotReady(match (error, to) {
                    (HandOverError::Unreachable, Some(to)) => format!(
                        "node {to} cannot be reached, does not vote, or takes no writes now: see 'quorate \
                         status', or let the leader choose another node"
                    ),
                    _ => error.to_string(),
                })
            }
            HandOverError::Configured | HandOverError::Unknown(_) | HandOverError::LeadsAlready(_) => {
                Refusal::BadRequest(error.to_string())
            }
        })?;
        if let Some(to) = to {
            turn.base.members.tell(to, &Postscript::Chosen(turn.replica.term()), effects);
        }
        let until = turn.now + TRANSFER_TIMEOUTS * turn.base.settings.election_timeout;
        self.0.push(HandOver { requester, to, until });
        Ok(())
    }

    /// Tells the clients that asked for a leadership transfer how it ended. The transfer is complete only
    /// when this node knows the new leader, because this node may also have stepped down for another reason.
    /// The new leader may be another replica than the client asked for.
    pub(crate) fn answer_due(&mut self, now: Time, replica: &Replica, effects: &mut impl Effects) {
        if replica.is_handing_over() {
            return;
        }
        self.0.retain(|HandOver { requester, to, until }| {
            let not_ready = |why: &str| Outcome::Refused(Refusal::NotReady(why.into()));
            let outcome = match replica.leader() {
                _ if replica.is_leader() => not_ready("no other replica became leader: try again"),
                Some(leader) if to.is_some_and(|to| to != leader) => not_ready(&format!(
                    "node {leader} became leader instead of the requested node: try again"
                )),
                Some(_) => Outcome::HandedOver { term: replica.term() },
                None if now < *until && !requester.is_overdue(now) => return true,
                None => not_ready("it no longer leads, and does not know the new leader yet: try again"),
            };
            requester.tell(outcome, effects);
            false
        });
    }

    pub(crate) fn forget(&mut self, client: ClientId) {
        self.0.retain(|its| its.requester.client != client);
    }
}

/// The node that would lead after a transfer `to` it or to any, if its clock is wrong and a better one can lead.
fn with_worse_clock(Turn { now, replica, .. }: &mut Turn<'_>, to: Option<NodeId>) -> Option<NodeId> {
    let wrong = replica.survey().wrong_clocks;
    let successor =
        replica.successor(*now, to).filter(|node| replica.is_elected() && wrong.contains(*node))?;
    [replica.node(), replica.successor(*now, None)?]
        .iter()
        .any(|node| !wrong.contains(*node))
        .then_some(successor)
}
