//! Requests for a leadership transfer.
//!
//! A follower forwards such a request if its client cannot reach the leader. It checks the permissions and writes the
//! audit line. It gets no answer, but sees who leads next.

use quorate_protocol::peer::{HandOverRequest, Postscript};
use quorate_protocol::response::{Outcome, Refusal};
use quorate_protocol::{Leadership, NodeId, Term};

use crate::node::base::Context;
use crate::node::effects::{ClientId, Effects};
use crate::node::requester::Requester;
use crate::replica::{HandOverError, Replica, TRANSFER_TIMEOUTS_MAX, Time};

/// How long this node waits for a new leader after a client has asked for a leadership transfer, in election
/// timeouts. Then it tells the client that no leader is known.
const TRANSFER_TIMEOUTS: u32 = TRANSFER_TIMEOUTS_MAX + 3;

/// The clients that have asked for a leadership transfer.
#[derive(Debug, Default)]
pub(crate) struct LeadershipTransfers(Vec<HandOver>);

#[derive(Debug)]
struct HandOver {
    requester: Requester,
    /// The replica that is to become leader; `None` if any replica may.
    to: Option<NodeId>,
    /// The leader that is to give way, and its term.
    from: NodeId,
    term: Term,
    /// When the client is told that no new leader is known.
    until: Time,
}

impl LeadershipTransfers {
    /// Begins a transfer, and lets its client wait for the next leader.
    pub(crate) fn begin(
        &mut self,
        context: &mut Context<'_>,
        requester: Requester,
        to: Option<NodeId>,
        effects: &mut impl Effects,
    ) -> Result<(), Refusal> {
        begin_transfer(context, to, effects)?;
        self.wait_for_next_leader(context, requester, context.replica.node(), to);
        Ok(())
    }

    /// Asks this follower's leader for a transfer, and lets the client wait for the next leader.
    pub(crate) fn pass_on(
        &mut self,
        context: &Context<'_>,
        requester: Requester,
        to: Option<NodeId>,
        effects: &mut impl Effects,
    ) -> Result<(), Refusal> {
        let (replica, members) = (&context.replica, &context.base.members);
        let (from, term) = (replica.leader().ok_or_else(|| context.not_leader())?, replica.term());
        let error = match to {
            _ if members.identity().leadership != Leadership::Elected => HandOverError::Configured,
            Some(node) if node == from => HandOverError::LeadsAlready(node),
            Some(node) if !replica.nodes().contains(node) => HandOverError::Unknown(node),
            _ => {
                let request = HandOverRequest { term, to, applied: replica.applied() };
                members.tell(from, &Postscript::HandOver(request), effects);
                self.wait_for_next_leader(context, requester, from, to);
                return Ok(());
            }
        };
        Err(Refusal::BadRequest(error.to_string()))
    }

    fn wait_for_next_leader(
        &mut self,
        context: &Context<'_>,
        requester: Requester,
        from: NodeId,
        to: Option<NodeId>,
    ) {
        let until = context.now + TRANSFER_TIMEOUTS * context.replica.answer_timeout();
        self.0.push(HandOver { requester, to, from, term: context.replica.term(), until });
    }

    /// Tells the clients that asked for a leadership transfer how it ended. The transfer is complete only
    /// when this node knows the new leader, because this node may also have stepped down for another reason.
    /// The new leader may be another replica than the client asked for.
    ///
    /// A client whose deadline comes first gets no refusal, as the transfer may still succeed.
    pub(crate) fn answer_due(&mut self, now: Time, replica: &Replica, effects: &mut impl Effects) {
        self.0.retain(|HandOver { requester, to, from, term, until }| {
            let not_ready = |why: &str| Outcome::Refused(Refusal::NotReady(why.into()));
            let outcome = match replica.leader() {
                _ if replica.is_handing_over() && replica.term() == *term => return true,
                Some(leader) if leader == *from && replica.is_leader() => {
                    let lacks = |node| Some((node, replica.commit().saturating_sub(replica.follower(node)?.durable)));
                    match to.and_then(lacks) {
                        Some((node, entries @ 1..)) => not_ready(&format!(
                            "node {node} has not caught up in time (entries behind: {entries}): wait for it, or let \
                             the leader choose another node"
                        )),
                        _ => not_ready("no other node became leader: try again"),
                    }
                }
                Some(_) if replica.term() == *term && now < *until => return true,
                Some(leader) if leader == *from => not_ready(&format!(
                    "it has passed the request on, but node {leader} still leads: see the log of that node"
                )),
                Some(leader) if to.is_some_and(|to| to != leader) => not_ready(&format!(
                    "node {leader} became leader instead of the requested node: try again"
                )),
                Some(_) => Outcome::HandedOver { term: replica.term() },
                None if now < *until => return true,
                None => not_ready("it does not know the new leader yet: see 'quorate status'"),
            };
            requester.tell(outcome, effects);
            false
        });
    }

    pub(crate) fn forget(&mut self, client: ClientId) {
        self.0.retain(|transfer| transfer.requester.client != client);
    }
}

/// Begins the transfer that a follower has passed on, unless its term is over.
pub(crate) fn handle_forwarded_transfer(
    context: &mut Context<'_>,
    follower: NodeId,
    request: HandOverRequest,
    effects: &mut impl Effects,
) {
    let HandOverRequest { term, to, applied } = request;
    if !context.replica.is_leader() || context.replica.term() != term {
        return;
    }
    // The store knows only the changes since it was loaded, which was before this term's first entry.
    let knows_users = context.replica.terms().term(applied) == Some(term)
        && applied >= context.base.storage.store.reserved_written_at();
    let begun = match context.base.access.has_users() && !knows_users {
        true => Err("that node may lack the latest changes of users".into()),
        false => begin_transfer(context, to, effects).map_err(|refusal| refusal.to_string()),
    };
    match begun {
        Ok(()) => tracing::info!("node {follower} has passed on a request for a leadership transfer"),
        Err(why) => tracing::warn!("refused a leadership transfer that node {follower} has passed on: {why}"),
    }
}

fn begin_transfer(
    context: &mut Context<'_>,
    to: Option<NodeId>,
    effects: &mut impl Effects,
) -> Result<(), Refusal> {
    if let Some(node) = successor_with_wrong_clock(context, to) {
        return Err(Refusal::NotReady(format!(
            "the clock of node {node} differs from the cluster's time: set it first, or name another node"
        )));
    }
    context.replica.hand_over(context.now, to).map_err(|error| match error {
        HandOverError::NotLeader => context.not_leader(),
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
        context.base.members.tell(to, &Postscript::Chosen(context.replica.term()), effects);
    }
    Ok(())
}

/// The successor in a leadership transfer, if its clock is wrong while a node with a right clock could lead.
fn successor_with_wrong_clock(
    Context { now, replica, .. }: &mut Context<'_>,
    to: Option<NodeId>,
) -> Option<NodeId> {
    let wrong = replica.survey().wrong_clocks;
    let successor =
        replica.successor(*now, to).filter(|node| replica.uses_elections() && wrong.contains(*node))?;
    [replica.node(), replica.successor(*now, None)?]
        .iter()
        .any(|node| !wrong.contains(*node))
        .then_some(successor)
}
