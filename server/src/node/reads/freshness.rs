//! Measures how far this node is behind its leader, for health checks and watches, and notices whether it has
//! caught up since it started.
//!
//! Each append, heartbeats included, tells a follower what the leader has committed. A follower's data is as
//! old as the last append whose committed entries it has applied. That age counts from when the leader sent the
//! append, which may have waited on a congested link for long.
//!
//! # Permissions
//!
//! The [users](crate::node::access) are a part of the data, so a node that lacks entries may not know which permissions
//! were taken away. So in a cluster with users, a node that has just started refuses local reads, session
//! reads and watches. It answers them once it has everything that its leader had committed when the node
//! first heard it. If the node hears no leader for [`SILENCE_TIMEOUTS`], it goes by the users in its own
//! data, because clients may need the node most when the others are lost.
//!
//! In a cluster without users, a node with data answers as soon as it has started. But the node may have been
//! down while the first user was added, or its disk may be new. Then neither its data nor its log say that
//! there are users, so other nodes tell it when they connect. Such a node knows no user, so it refuses these
//! requests until it has caught up, however long that takes. It must also have applied an entry of its
//! leader's term: before that, a new leader does not know whether the first user is committed (R15).
//!
//! # New disks and damaged logs
//!
//! A node that joins, or whose disk was replaced, starts without data. A node whose log was damaged starts
//! with its checkpoint, or without data if it has none. Even without users, such a node refuses the same
//! requests until it has caught up. Otherwise it could report existing keys as absent. A watch could also
//! begin so far back in the log that no other node still has all changes since then, and its client could not
//! continue at another node. If the node hears no leader for [`SILENCE_TIMEOUTS`], it answers with the data
//! that it has so far, if there are any.

use std::collections::VecDeque;

use quorate_protocol::Index;
use quorate_protocol::response::Refusal;

use crate::node::base::Context;
use crate::replica::{Recovered, Replica, Time};

/// The least time between two messages that this node remembers. So the measured age of its data may be wrong
/// by this much.
const MESSAGE_SPACING_MIN: Time = Time::from_millis(50);

/// The greatest number of messages that are remembered. A node that has applied none of them is behind by
/// seconds, and the exact time does not matter.
const REMEMBERED_MAX: usize = 64;

/// How long a node that has not caught up since it started waits for a message of a leader, in election
/// timeouts. Within this time, the other nodes usually connect to it, and elect a leader if there is none.
pub(crate) const SILENCE_TIMEOUTS: u32 = 6;

/// How far a node may be behind before it is stale, in election timeouts. Most elections take less.
const STALE_TIMEOUTS: u32 = 2;

/// What a follower remembers of its leader's messages.
#[derive(Debug, Default)]
pub(crate) struct Freshness {
    /// Whether this node had any data when it started. Otherwise its disk may be new.
    had_data: bool,
    /// Whether this node's log was damaged, and not repaired yet when this node started. The node may then
    /// lack most keys, even if it had some data.
    was_damaged: bool,
    /// The times of recent messages, each with the leader's commit index, oldest first. A message is
    /// forgotten after this node has applied all entries up to that index.
    heard: VecDeque<(Time, Index)>,
    /// When this node was last up to date: the time of the newest message whose commit index it has
    /// applied, or the time at which it last led. `None` if there is no such time.
    fresh: Option<Time>,
    /// When this node last heard from the leader, even if only a part of a message. If it has heard no leader
    /// yet, this is the time of its first tick. `None` before that tick.
    quiet_since: Option<Time>,
}

impl Freshness {
    /// Starts with what this node has on its disk.
    pub(super) fn new(recovered: &Recovered) -> Self {
        let last = recovered.tail.last().unwrap_or(recovered.applied);
        Self { had_data: last > 0, was_damaged: recovered.held.is_some(), ..Self::default() }
    }

    /// Records a message of the leader. `commit` is the leader's commit index, and `applied` the last entry
    /// that this node has applied.
    fn hear(&mut self, sent: Time, commit: Index, applied: Index) {
        while let Some((at, _)) = self.heard.pop_front_if(|(_, commit)| *commit <= applied) {
            self.fresh = Some(at);
        }
        let is_due = self.heard.back().is_none_or(|(at, _)| sent.saturating_sub(*at) >= MESSAGE_SPACING_MIN);
        if is_due && self.heard.len() < REMEMBERED_MAX {
            self.heard.push_back((sent, commit));
        }
    }

    /// Records that a part of a message has arrived. This shows that there is a leader, because only leaders
    /// send messages that take long to arrive. The sender counts even if this node knows no leader: a long
    /// message holds up the heartbeats, so after some seconds this node forgets who leads.
    pub(crate) fn hear_part(&mut self, now: Time) {
        self.quiet_since = Some(now);
    }

    /// Records that this node leads and has applied all entries of earlier leaders. From then on it counts as
    /// caught up since its start, even if it falls behind later.
    fn note_caught_up_as_leader(&mut self, now: Time) {
        self.heard.clear();
        self.fresh = Some(now);
    }

    /// The last time at which this node is known to have had everything that its leader had committed.
    fn fresh_at(&self, applied: Index) -> Option<Time> {
        let reached = self.heard.iter().take_while(|(_, commit)| *commit <= applied).last();
        reached.map(|(at, _)| *at).or(self.fresh)
    }

    /// Whether this node, at some time since it started, has had everything that its leader had committed.
    pub(crate) fn has_caught_up(&self, applied: Index) -> bool {
        self.fresh.is_some() || self.heard.front().is_some_and(|(_, commit)| *commit <= applied)
    }

    /// Records an append that this node's leader has `sent`.
    pub(crate) fn hear_append(&mut self, context: &Context<'_>, sent: Time, commit: Index) {
        self.quiet_since = Some(context.now);
        let replica = &*context.replica;
        let applied = replica.applied();
        let lacks_users = context.base.access.lacks_users() && !self.has_caught_up(applied);
        // The cluster has users, but this node knows none. A new leader may not know yet that the entry which
        // added the first user is committed, so `commit` may be too low. Until this node has applied an entry
        // of the leader's term, the message therefore shows only that there is a leader.
        if !lacks_users || replica.terms().term(applied) == Some(replica.term()) {
            self.hear(sent, commit, applied);
        }
    }

    /// Records at each tick whether this node leads. The first tick also begins the wait for a leader's
    /// message.
    pub(crate) fn tick(&mut self, now: Time, replica: &Replica) {
        self.quiet_since.get_or_insert(now);
        if replica.has_applied_earlier_terms() {
            self.note_caught_up_as_leader(now);
        }
    }

    /// How long ago this node last had applied everything that its leader had committed. The pause between
    /// two heartbeats does not count. Zero if this node leads; `None` if it has not caught up since it
    /// started.
    pub(crate) fn behind(&self, now: Time, replica: &Replica, heartbeat: Time) -> Option<Time> {
        if replica.is_leader() {
            return Some(Time::ZERO);
        }
        let fresh = self.fresh_at(replica.applied())?;
        Some(now.saturating_sub(fresh + heartbeat))
    }

    /// Whether other nodes may have had changes for a while that this one lacks.
    pub(crate) fn is_stale(&self, context: &Context<'_>) -> bool {
        let settings = &context.base.settings;
        let behind = self.behind(context.now, context.replica, settings.heartbeat);
        behind.is_none_or(|behind| behind > STALE_TIMEOUTS * settings.election_timeout)
    }

    /// Refuses to answer from this node's own data while that data may be incomplete. The node may lack
    /// changes to the permissions of users, its disk may be new, or its log may have been damaged. See the
    /// [module](self).
    pub(super) fn check_complete(&self, context: &Context<'_>) -> Result<(), Refusal> {
        let replica = &*context.replica;
        // This condition comes first, because it holds for almost every read.
        if self.has_caught_up(replica.applied()) || replica.has_applied_earlier_terms() {
            return Ok(());
        }
        let is_left_alone = || {
            let silence = self.quiet_since.map(|since| context.now.saturating_sub(since));
            silence
                .is_some_and(|silence| silence >= SILENCE_TIMEOUTS * context.base.settings.election_timeout)
        };
        let may_answer = match context.base.access.has_users() {
            true => is_left_alone(),
            false if context.base.access.lacks_users() => false,
            false => {
                // A voting member may have started without data because the cluster has just formed. Then it
                // lacks nothing.
                let has_its_data = !self.was_damaged && (self.had_data || replica.is_voting());
                has_its_data || replica.applied() > 0 && is_left_alone()
            }
        };
        match may_answer {
            true => Ok(()),
            false => Err(Refusal::NotReady(
                "it has not caught up since it started: ask another node, or try again".into(),
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(millis: u64) -> Time {
        Time::from_millis(millis)
    }

    #[test]
    fn a_node_is_as_old_as_the_last_message_whose_entries_it_has_applied() {
        let mut freshness = Freshness::default();
        freshness.hear(ms(100), 5, 2);
        freshness.hear(ms(110), 6, 2); // Too soon after the last one to be remembered.
        freshness.hear(ms(200), 7, 2);
        assert_eq!(freshness.fresh_at(4), None, "it has never had everything");
        assert_eq!(
            [5, 6, 7].map(|applied| freshness.fresh_at(applied)),
            [100, 100, 200].map(|at| Some(ms(at)))
        );
        freshness.hear(ms(300), 9, 7);
        assert_eq!(freshness.fresh_at(8), Some(ms(200)));
    }

    #[test]
    fn a_node_that_catches_up_after_a_long_time_is_fresh_again() {
        let mut freshness = Freshness::default();
        for beat in 1..1000 {
            freshness.hear(beat * MESSAGE_SPACING_MIN, 10, 2);
        }
        assert_eq!((freshness.heard.len(), freshness.fresh_at(9)), (REMEMBERED_MAX, None));
        freshness.hear(1000 * MESSAGE_SPACING_MIN, 10, 10);
        assert_eq!(freshness.fresh_at(10), Some(1000 * MESSAGE_SPACING_MIN));
    }

    #[test]
    fn a_node_has_caught_up_once_it_has_applied_the_commit_of_the_first_message() {
        let mut freshness = Freshness::default();
        assert!(!freshness.has_caught_up(9));
        freshness.hear(ms(100), 5, 2);
        freshness.hear(ms(200), 7, 2);
        assert_eq!([4, 5].map(|applied| freshness.has_caught_up(applied)), [false, true]);
        freshness.hear(ms(300), 9, 5);
        assert!(freshness.has_caught_up(5));
    }

    #[test]
    fn a_former_leader_is_as_old_as_the_end_of_its_leadership() {
        let mut freshness = Freshness::default();
        freshness.hear(ms(100), 5, 2);
        freshness.note_caught_up_as_leader(ms(900));
        assert_eq!(freshness.fresh_at(9), Some(ms(900)));
    }
}
