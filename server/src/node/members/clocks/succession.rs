//! A leader whose clock is wrong transfers its leadership. Its time is right meanwhile, so there is no hurry.
//! Writes wait during a transfer, so it begins only one that is likely to succeed.

use quorate_protocol::{Index, NodeId};

use crate::replica::{Replica, Time};

/// The leader looks for a successor at this interval.
const LOOK_EVERY: Time = Time::from_millis(250);

/// The pause after a transfer has begun. It doubles with each one, at most this many times. That includes those
/// that succeed, as a successor that cannot write gives the leadership back.
const PAUSE: Time = Time::from_secs(2);
const DOUBLINGS_MAX: usize = 5;

#[derive(Debug, Default)]
pub(super) struct Succession {
    due: Time,
    /// The commit index at the last look. A follower that still lacks it is too far behind.
    commit: Option<Index>,
    transfers: usize,
}

impl Succession {
    /// Begins a transfer if one is due. The `able` nodes hear enough members to lead.
    pub(super) fn give_way(&mut self, now: Time, able: impl Iterator<Item = NodeId>, replica: &mut Replica) {
        if now < self.due || replica.is_handing_over() {
            return;
        }
        self.due = now + LOOK_EVERY;
        // The first look begins nothing. A former leader that is about to stop says so before the second.
        let Some(commit) = self.commit.replace(replica.commit()) else { return };
        let keeps_up = |node| replica.follower(node).is_some_and(|its| its.durable >= commit);
        let mut fit: Vec<_> = able.filter(|node| !replica.is_last_resort(*node) && keeps_up(*node)).collect();
        let first = self.transfers % fit.len().max(1);
        fit.rotate_left(first);
        if fit.into_iter().any(|node| replica.hand_over(now, Some(node)).is_ok()) {
            let due = now + PAUSE * (1 << self.transfers.min(DOUBLINGS_MAX));
            *self = Self { due, commit: None, transfers: self.transfers + 1 };
        }
    }
}
