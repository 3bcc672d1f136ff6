//! A node whose cluster has not formed. It has no replica, so it only reports its state, and refuses other requests.

use quorate_protocol::extension;
use quorate_protocol::response::{Outcome, Refusal};
use quorate_protocol::vitals::{Rank, Timings};

use super::base::Base;
use super::effects::{ClientId, Effects};
use super::events::Event;
use super::operation::{Operation, Request};
use super::requester::Requester;
use super::{health, reads, status, writes};
use crate::replica::Time;

/// Handles an event that [`Base::observe`] has seen.
pub(super) fn handle(base: &mut Base, now: Time, event: Event<'_>, effects: &mut impl Effects) {
    match event {
        Event::Tick if base.is_sweep_due(now) => base.sweep(now, base.members.formation.nodes(), false),
        Event::Request { client, request } => handle_request(base, now, client, &request, effects),
        Event::Log(event) => _ = base.log_event(event),
        _ => {}
    }
}

fn handle_request(
    base: &mut Base,
    now: Time,
    client: ClientId,
    request: &Request<'_>,
    effects: &mut impl Effects,
) {
    let requester = Requester::new(now, client, request);
    if let Err(refusal) = answer_request(base, requester, &request.operation, effects) {
        requester.refuse(refusal, effects);
    }
}

fn answer_request(
    base: &mut Base,
    requester: Requester,
    operation: &Operation<'_>,
    effects: &mut impl Effects,
) -> Result<(), Refusal> {
    base.check_serving()?;
    base.access.check_while_forming(requester.client, operation)?;
    match operation {
        Operation::Status { histograms } => {
            status::of_forming(base, *histograms, |status| {
                requester.tell(Outcome::Status(status.into()), effects)
            });
        }
        Operation::Warnings => base.tell_warnings(requester, None, effects),
        Operation::Health => {
            requester.tell_result(extension::Outcome::Health(health::of_forming(base)), effects)
        }
        Operation::Release => requester.tell_result(extension::Outcome::Release(crate::RELEASE), effects),
        Operation::Timings => {
            let mut timings = Timings::default();
            timings.rank = Rank::Unable;
            requester.tell_result(extension::Outcome::Timings(timings.into()), effects)
        }
        Operation::Ping | Operation::Cancel { .. } => requester.tell(Outcome::Pong, effects),
        Operation::Write { options, write } => {
            return writes::check(options, write).and(Err(base.members.not_formed()));
        }
        Operation::Read { query, .. } => return reads::check(query).and(Err(base.members.not_formed())),
        _ => return Err(base.members.not_formed()),
    }
    Ok(())
}
