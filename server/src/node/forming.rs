//! A node whose cluster has not formed. It has no replica, so it only says how it is, and refuses the rest.

use quorate_protocol::request::Operation;
use quorate_protocol::response::{Outcome, Refusal};

use super::base::Base;
use super::effects::{ClientId, Effects};
use super::events::Event;
use super::requester::Requester;
use super::{reads, status, writes};
use crate::replica::Time;

/// Handles an event that [`Base::observe`] has seen.
pub(super) fn handle(base: &mut Base, now: Time, event: Event<'_>, effects: &mut impl Effects) {
    match event {
        Event::Tick if base.is_sweep_due(now) => base.sweep(now, base.members.formation.nodes(), false),
        Event::Request { client, request } => {
            let requester = Requester::new(now, client, &request);
            if let Err(refusal) = answer(base, requester, &request.operation, effects) {
                requester.refuse(refusal, effects);
            }
        }
        Event::Log(event) => _ = base.log_event(event),
        _ => {}
    }
}

/// Refuses a request if this node no longer serves clients, or if the client lacks the right.
pub(super) fn accept(base: &mut Base, client: ClientId, operation: &Operation<'_>) -> Result<(), Refusal> {
    base.check_serving()?;
    base.access.check_while_forming(client, operation)
}

fn answer(
    base: &mut Base,
    requester: Requester,
    operation: &Operation<'_>,
    effects: &mut impl Effects,
) -> Result<(), Refusal> {
    accept(base, requester.client, operation)?;
    match operation {
        Operation::Status { histograms } => {
            status::of_forming(base, *histograms, |status| {
                requester.tell(Outcome::Status(status.into()), effects)
            });
        }
        Operation::Warnings => base.tell_warnings(requester, effects),
        Operation::Ping | Operation::Cancel { .. } => requester.tell(Outcome::Pong, effects),
        Operation::Write { options, write } => {
            return writes::check(options, write).and(Err(base.members.not_formed()));
        }
        _ => return reads::check(operation).and(Err(base.members.not_formed())),
    }
    Ok(())
}
