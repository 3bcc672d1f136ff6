//! Holds the refusal "not the leader" during a failover, until it can name the new leader.
//!
//! Otherwise clients would poll with growing pauses, and sleep when the election ends. Only the refusal waits
//! here, not the request. Their number is bounded by the requests that a connection may have in flight.

use quorate_protocol::response::Refusal;

use super::base::Context;
use super::effects::{ClientId, Effects};
use super::requester::Requester;
use crate::replica::Time;

/// The longest time for which a refusal is held. This node may be cut off, while another one knows the leader.
pub(super) const HOLD_MAX: Time = Time::from_millis(200);

/// The requests whose refusal is held, each with the time at which it is sent at the latest.
#[derive(Debug, Default)]
pub(super) struct Redirects(Vec<(Requester, Time)>);

impl Redirects {
    /// Holds a refusal for at most half of its request's time. If it came late, a client without a session could
    /// not tell that its write has not happened.
    pub(super) fn hold(&mut self, now: Time, requester: Requester) {
        let half = requester.deadline.map_or(HOLD_MAX, |deadline| deadline.saturating_sub(now) / 2);
        self.0.push((requester, now + half.min(HOLD_MAX)));
    }

    /// Sends the refusals that have waited long enough, or all once a leader has committed an entry of its term.
    /// Before that, it might refuse the clients as not ready. The leader that they name may be this node.
    pub(super) fn answer_due(&mut self, context: &Context<'_>, effects: &mut impl Effects) {
        if self.0.is_empty() {
            return;
        }
        let Context { now, replica, base } = context;
        let is_ready =
            replica.leader().is_some() && replica.terms().term(replica.commit()) == Some(replica.term());
        let is_due = |(_, until): &mut (Requester, Time)| is_ready || base.is_stopping || *now >= *until;
        for (requester, _) in self.0.extract_if(.., is_due) {
            requester.refuse(Refusal::NotLeader { leader: base.members.leader_hint(replica) }, effects);
        }
    }

    pub(super) fn forget(&mut self, client: ClientId) {
        self.0.retain(|(requester, _)| requester.client != client);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}
