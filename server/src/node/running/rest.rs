//! Says for how long a node needs no tick, so that an idle one can sleep.
//!
//! Heartbeats, elections, deadlines of requests and expiry are as punctual as with every tick. Only chores with
//! long intervals, such as comparing clocks, may be late by up to [`REST_MAX`].

use quorate_protocol::extension::Timestamp;

use super::Running;
use crate::node::base::Base;
use crate::node::effects::Effects;
use crate::replica::Time;

/// The longest time without a tick. It is more than the default heartbeat interval, so only messages wake an idle
/// follower.
const REST_MAX: Time = Time::from_millis(100);

impl Running {
    pub(crate) fn rest(&self, base: &Base, now: Time, effects: &impl Effects) -> Option<Time> {
        // Work that appends entries tick by tick is over only when a tick has found all entries applied, and added
        // none.
        if self.applied_at_tick != self.replica.last() || base.is_stopping || self.owes_answers(false) {
            return None;
        }
        // A sleep before the replica's next input would wrongly count as time spent on storing the hard state.
        if self.promised.is_some() {
            return None;
        }
        let rest = self.replica.rests_until()?.checked_sub(now)?.min(REST_MAX);
        let (members, store) = (&base.members, &base.storage.store);
        // A lost link may be the first sign of a failover.
        let is_linked = members
            .others(self.replica.nodes())
            .iter()
            .all(|node| members.links.connected.contains_key(&node));
        let key_expires = self.replica.is_leader()
            && store.expiring_keys() > 0
            && store.has_due(members.clocks.time(now, effects) + rest.as_millis() as Timestamp);
        (is_linked && !key_expires && !self.reads.watches.is_due(now + rest, self.replica.applied()))
            .then_some(rest)
    }
}
