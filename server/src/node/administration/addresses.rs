//! Tries an address before it is recorded for a member (R27).
//!
//! A wrong address in the log would cut a member off, and at n = m the log could then take no correction. So
//! the leader first moves its own link to the requested address. It makes the change only if the member
//! answers there. Otherwise it moves the link back, and tells the client what it has found.
//!
//! A leader cannot try its own address, so it transfers its leadership first. A node that is no member yet
//! gets its address untried, because the members refuse it until the log names it.

use std::time::Duration;

use quorate_protocol::response::Refusal;
use quorate_protocol::{ConfigurationChange, Index, Leadership, NodeId};

use super::configuring::{Changes, ask_the_leader, configuration_at};
use crate::node::base::Context;
use crate::node::effects::Effects;
use crate::node::members::{LinkState, Members};
use crate::node::operation::Operation;
use crate::node::requester::Requester;
use crate::replica::Time;

/// The longest trial. The member may start meanwhile.
const TRIAL_MAX: Duration = Duration::from_secs(30);

/// The longest trial for a member that works at another address, in election timeouts. The member gets no
/// entries while the leader waits at a wrong address.
const DETOUR_TIMEOUTS: u32 = 4;

/// A request for an address at which the leader has to reach the member first.
#[derive(Debug)]
pub(super) struct Trial {
    requester: Requester,
    node: NodeId,
    address: String,
    /// Whether the member has this address already.
    is_recorded: bool,
    /// The address at which the member answered when the trial began, if it did.
    worked_at: Option<String>,
    until: Time,
}

impl Changes {
    /// Begins to try the address that `change` gives to a member. Returns `false` if there is nothing to try.
    pub(super) fn begin_trial(
        &mut self,
        context: &mut Context<'_>,
        requester: Requester,
        change: &ConfigurationChange,
        effects: &mut impl Effects,
    ) -> Result<bool, Refusal> {
        let ConfigurationChange::SetAddress { node, address } = change.clone() else { return Ok(false) };
        let (now, election_timeout) = (context.now, context.base.settings.election_timeout);
        let identity = context.base.members.identity();
        if identity.leadership != Leadership::Elected || !context.replica.is_leader() {
            return Ok(false);
        }
        let current = configuration_at(context, Index::MAX)?;
        let Some(member) = current.member(node) else { return Ok(false) };
        let is_recorded = member.address == address;
        if node == identity.node {
            let is_alone = current.voters().all(|(voter, _)| voter == node);
            return if is_recorded || is_alone {
                Ok(false)
            } else {
                Err(transfer_for_address_trial(context))
            };
        }
        let is_heard =
            context.replica.follower(node).is_some_and(|progress| progress.is_heard(now, election_timeout));
        let mut worked_at = match context.base.members.links.attempts.get(&node) {
            Some(LinkState::Up { address, .. }) if is_heard => Some(address.clone()),
            _ => None,
        };
        // The leader has one link to each member, so the newest request gets it.
        for earlier in self.trials.iter_mut().filter(|trial| trial.node == node) {
            worked_at = worked_at.or_else(|| earlier.worked_at.clone());
            if earlier.address != address {
                earlier.until = now;
            }
        }
        let longest = if worked_at.is_some() { DETOUR_TIMEOUTS * election_timeout } else { TRIAL_MAX };
        self.trials.push(Trial { requester, node, address, is_recorded, worked_at, until: now + longest });
        self.connect(&context.base.members, effects);
        Ok(true)
    }

    /// Ends the trials that have a result.
    pub(super) fn end_trials(&mut self, context: &mut Context<'_>, effects: &mut impl Effects) {
        let count = self.trials.len();
        for mut trial in std::mem::take(&mut self.trials) {
            let Some(result) = self.try_finish_trial(context, &mut trial) else {
                self.trials.push(trial);
                continue;
            };
            // A link that has worked stays as it was, also if the log has an older address.
            let address = if result.is_ok() { Some(trial.address) } else { trial.worked_at };
            if let (Some(known), Some(address)) =
                (context.base.members.addresses.get_mut(&trial.node), address)
            {
                *known = address;
            }
            if let Err(refusal) = result {
                trial.requester.refuse(refusal, effects);
            }
        }
        if self.trials.len() < count {
            self.connect(&context.base.members, effects);
        }
    }

    /// Begins the change if the member has answered at the address. `None` if the trial continues.
    fn try_finish_trial(
        &mut self,
        context: &mut Context<'_>,
        trial: &mut Trial,
    ) -> Option<Result<(), Refusal>> {
        let Trial { requester, node, ref address, is_recorded, ref worked_at, ref mut until } = *trial;
        if context.base.is_stopping {
            return Some(Err(Refusal::Stopping));
        }
        if !context.replica.is_leader() {
            return Some(Err(ask_the_leader(context)));
        }
        let is_over = context.now >= *until || requester.is_overdue(context.now);
        let not_reached = |why: &str| format!("the leader does not reach node {node} at {address} ({why})");
        let unchanged = |why| Refusal::BadRequest(format!("{}, so nothing was changed", not_reached(why)));
        let refusal = match context.base.members.links.attempts.get(&node) {
            Some(LinkState::Up { address: at, .. }) if at == address => {
                let change = ConfigurationChange::SetAddress { node, address: address.clone() };
                // The client may have lost its permissions meanwhile.
                let begun =
                    context.check_permissions(requester.client, &Operation::Configure(change.clone()));
                let begun = begun.and_then(|()| self.begin(context, requester, &change));
                // The change may need this member, which counts only once it has answered on the new link.
                *until = (*until).min(context.now + context.base.settings.election_timeout);
                return Some(begun).filter(|begun| is_over || !matches!(begun, Err(Refusal::NotReady(_))));
            }
            Some(LinkState::Up { address: at, .. }) if is_recorded => {
                unchanged(&format!("it answers at {at}"))
            }
            Some(LinkState::Down { address: at, why, .. }) if at == address => match is_recorded {
                true => Refusal::NotReady(not_reached(why)),
                false if is_over || worked_at.is_some() => unchanged(why),
                false => return None,
            },
            _ if !is_over => return None,
            _ if is_recorded => Refusal::NotReady(not_reached("no answer yet")),
            _ => unchanged("no answer in time"),
        };
        Some(Err(refusal))
    }

    /// Connects this node to the members: at the addresses that it tries, and otherwise at those that it knows.
    pub(crate) fn connect(&self, members: &Members, effects: &mut impl Effects) {
        let mut addresses = members.addresses.clone();
        for Trial { node, address, .. } in &self.trials {
            addresses.entry(*node).and_modify(|known| known.clone_from(address));
        }
        effects.connect_to(&addresses);
    }
}

/// Begins a leadership transfer. The client then asks the next leader, which tries this node's address.
fn transfer_for_address_trial(context: &mut Context<'_>) -> Refusal {
    let transfer = context.replica.hand_over(context.now, None).err();
    let state = transfer.map_or("it is transferring its leadership".into(), |error| error.to_string());
    Refusal::NotReady(format!("another node has to lead, and to reach it at the new address; {state}"))
}
