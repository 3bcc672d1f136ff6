//! The tries of a read. With [`Policy::ReplicaRead`], each goes to the best replica, and after a failure to the leader.

use std::sync::Arc;
use std::time::Instant;

use quorate_protocol::request::Consistency;

use super::{Call, Policy, Target};
use crate::cluster::link::{Link, Outgoing, TimedRequest};
use crate::cluster::readers::Purpose;
use crate::cluster::route::Confidence;
use crate::model::error::Error;
use crate::model::reply::Reply;
use crate::runtime;

impl Target {
    /// The consistency that a try for these servers names. A try for the leader asks only for the leader's answer, so
    /// that the client learns when another node leads.
    #[inline]
    pub(super) fn consistency(self, consistency: Consistency) -> Consistency {
        match (self, consistency) {
            (Self::Leader, Consistency::LinearizableAtMember) => Consistency::Linearizable,
            _ => consistency,
        }
    }
}

impl Policy<'_> {
    pub(super) fn read_purpose(&self) -> Purpose {
        match self {
            Self::ReplicaRead(consistency) => Purpose::Read(*consistency),
            _ => Purpose::Other,
        }
    }

    pub(super) fn is_linearizable_at_any(&self) -> bool {
        matches!(self, Self::ReplicaRead(crate::Consistency::Linearizable))
    }
}

impl Call<'_> {
    /// Runs a read. `operation` makes it for each try.
    pub(crate) fn read<O: Outgoing>(
        &mut self,
        consistency: Consistency,
        operation: impl Fn(Consistency) -> O,
    ) -> impl Future<Output = Result<Reply, Error>> {
        self.run_tries::<O, O>(move |call| operation(call.target.consistency(consistency)))
    }

    /// Whether the try is a linearizable read at a node that is not known to lead.
    pub(super) fn asks_member(&self) -> bool {
        self.policy.is_linearizable_at_any() && self.target == Target::Any
    }

    /// Chooses the replica for the next try of a read, unless it has one. If that would be a guess, returns until when
    /// the read should wait for a better choice.
    #[inline]
    pub(super) fn prefer_reader(&mut self) -> Option<Instant> {
        let is_open_choice = self.target == Target::Any && self.preferred_link.is_none();
        if !is_open_choice || !matches!(self.policy, Policy::ReplicaRead(_)) {
            return None;
        }
        let reader = self.shared.reader(self.policy.read_purpose(), self.deadline.refreshed_at());
        // After a failure, the read has waited long enough.
        if reader.confidence == Confidence::Guessed && self.pauses.is_none() {
            return Some(self.deadline.connect_deadline(reader.link.attempt_delay()));
        }
        self.preferred_link = Some(reader.link);
        None
    }

    /// Notes the server of a read's next try, and begins to time it. Returns none for other calls.
    #[inline]
    pub(super) fn begin_read_at(&mut self, link: &Arc<Link>) -> Option<(usize, TimedRequest)> {
        let Policy::ReplicaRead(_) = self.policy else { return None };
        if self.policy.is_linearizable_at_any() && self.shared.is_leader(link) {
            self.target = Target::Leader;
        }
        Some((link.server_index, link.time_request(runtime::now())))
    }
}
