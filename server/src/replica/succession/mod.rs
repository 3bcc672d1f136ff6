//! Who leads: a node leads while it commits in time, or while no other would do better (R45).
//!
//! The caller measures, and passes in a [`Survey`]. This module only begins transfers, delays campaigns and drops
//! appends. So nothing but availability depends on it.
//!
//! - `rank`: how well a node would lead.
//! - `hysteresis`: why a leader stays although another ranks higher.

mod hysteresis;
mod rank;

use std::cmp::Reverse;
use std::collections::BTreeMap;

use quorate_protocol::response::Obstacle;
use quorate_protocol::vitals::{Rank, Vitals};
use quorate_protocol::{NodeId, NodeSet, Term};

use super::{Replica, Role, Time};
use crate::support::mutant::{Mutant, is_on};
use hysteresis::RankHysteresis;

/// Better nodes have this many election timeouts to replace a leader. Their own timeouts end within two.
const HEAD_START_TIMEOUTS: u32 = 4;

/// The election timeouts from one transfer to the next, and how often they double. Writes wait during each transfer,
/// which matters less if the leader is late or unable anyway.
const TRANSFER_PAUSE_TIMEOUTS: u32 = 5;
const PAUSE_DOUBLINGS_MAX: u32 = 5;
const URGENT_PAUSE_DOUBLINGS_MAX: u32 = 2;

/// How long a node remembers that it, or the leader before it, committed too slowly.
const LEADER_CHANGE_MEMORY: Time = Time::from_secs(15 * 60);

/// A sync, a round trip or a write that takes longer than this is late.
pub(crate) fn time_limit(election_timeout: Time) -> Time {
    election_timeout.max(Time::from_millis(500))
}

/// Within this time, all nodes have measured a change and reported it.
pub(crate) fn settling_time(election_timeout: Time) -> Time {
    3 * time_limit(election_timeout)
}

/// What the caller has measured and heard. The default says that nothing is wrong.
#[derive(Clone, Debug, Default)]
pub(crate) struct Survey {
    /// This node's vitals. The core adds what only it knows.
    pub(crate) own: Vitals,
    /// The last vitals of each connected node.
    pub(crate) reports: BTreeMap<NodeId, Vitals>,
    /// The connected nodes that do not answer.
    pub(crate) silent: NodeSet,
    /// The silent nodes whose answer has been due for the [`settling_time`].
    pub(crate) congested: NodeSet,
    /// The nodes whose clock is wrong, or not compared yet. They are handicapped, whatever they report.
    pub(crate) wrong_clocks: NodeSet,
    /// The bytes per second that the leader gets through to a follower.
    pub(crate) load: Option<u64>,
    /// Whether the cluster has been overloaded for a while.
    pub(crate) has_sustained_overload: bool,
    /// The nodes that have answered nothing that was sent after this node's vote. They may be storing their own.
    pub(crate) busy: NodeSet,
    /// The nodes whose links are slow even without a load.
    pub(crate) distant: NodeSet,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Succession {
    survey: Survey,
    last_tick_at: Time,
    /// When this node last led.
    last_led_at: Option<Time>,
    /// The time for which a follower has ranked above this leader, less that for which none did.
    outranked_for: Time,
    /// Until when this node ranks as handicapped, because it lost its leadership for being slow. While idle, the node
    /// would otherwise seem fit.
    handicapped_until: Time,
    /// The number of recent leadership transfers. Successful ones count, too, as the leadership may come back.
    recent_transfers: u32,
    /// When the last of these transfers began.
    last_transfer_at: Time,
    /// The number of leadership transfers that this leader has begun since it last ranked as fit.
    successors_tried: usize,
    /// The leader whose appends this node drops.
    ignored_leader: Option<(NodeId, Term)>,
    hysteresis: Option<RankHysteresis>,
}

impl Replica {
    pub(crate) fn survey(&mut self) -> &mut Survey {
        &mut self.succession.survey
    }

    /// Checks at each tick whether a node of a higher rank should replace the leader.
    pub(super) fn compare_ranks(&mut self, now: Time) {
        // A pause of this process says nothing about ranks.
        let last_tick_at = std::mem::replace(&mut self.succession.last_tick_at, now);
        let elapsed = now.saturating_sub(last_tick_at).min(self.settings.election_timeout);
        self.update_hysteresis(now, elapsed);
        if self.is_leader() {
            self.succession.last_led_at = Some(now);
            self.transfer_if_outranked(now, elapsed);
        } else {
            self.succession.outranked_for = Time::ZERO;
            self.succession.successors_tried = 0;
            self.ignore_leader_if_congested(now);
            // Once the slow vote is given, the winner needs time to announce that it leads.
            let Survey { busy, silent, .. } = self.succession.survey;
            if !busy.common(silent).is_empty() && self.awaits_slow_votes(now) {
                self.restart_election_timer(now);
            }
        }
    }

    fn transfer_if_outranked(&mut self, now: Time, elapsed: Time) {
        let node = self.settings.node;
        let timeout = self.settings.election_timeout;
        let rank = self.rank(now, node);
        if rank == Rank::Fit && self.succession.outranked_for.is_zero() {
            self.succession.successors_tried = 0;
        }
        let keeps_leadership = rank == Rank::Fit || rank == Rank::Late && is_on(Mutant::LateLeaderStays);
        let mut better_nodes = if keeps_leadership { Vec::new() } else { self.successors(now) };
        better_nodes.retain(|(successor_rank, _)| *successor_rank > rank);
        // No follower can catch up from a disk that hangs.
        let is_stalled_and_cannot_transfer =
            self.obstacle == Some(Obstacle::DiskStalled) && !self.can_be_done_without(now);
        if is_stalled_and_cannot_transfer && self.best_other_rank(now) > Rank::Unable {
            return self.step_down(now, "this node's disk does not answer");
        }
        self.apply_hysteresis(now, elapsed, &mut better_nodes);
        let Succession { outranked_for, handicapped_until, .. } = &mut self.succession;
        // Once it is idle, a late leader would seem fit, and get the leadership back (R44).
        match rank {
            Rank::Late if !better_nodes.is_empty() => *handicapped_until = now + LEADER_CHANGE_MEMORY,
            Rank::Handicapped | Rank::Fit if outranked_for.is_zero() => *handicapped_until = Time::ZERO,
            _ => {}
        }
        // The timer runs backwards and is not reset, so that a leader that is mostly outranked is still replaced.
        if better_nodes.is_empty() {
            *outranked_for = outranked_for.saturating_sub(elapsed);
            return;
        }
        *outranked_for = settling_time(timeout).min(*outranked_for + elapsed);
        let is_outranked_long_enough = *outranked_for == settling_time(timeout);
        let own_vitals = self.vitals_of(now, node);
        // In an overload, each disk stalls for a moment in its turn.
        let may_be_transient =
            self.obstacle == Some(Obstacle::DiskStalled) && self.succession.survey.has_sustained_overload;
        let has_local_fault =
            own_vitals.ceiling == Rank::Unable || own_vitals.not_storing.contains(node) && !may_be_transient;
        // A difference in rank may come from outdated reports, so it must last. A fault of this node is certain.
        if is_outranked_long_enough || has_local_fault && better_nodes[0].0 > Rank::Late {
            self.attempt_transfer(now, rank, &better_nodes);
        }
    }

    /// Begins a transfer to the next of the `better_nodes`, unless the last one was too recent.
    fn attempt_transfer(&mut self, now: Time, rank: Rank, better_nodes: &[(Rank, NodeId)]) {
        let Succession { recent_transfers, last_transfer_at, .. } = self.succession;
        let has_pause_elapsed = |doublings: u32| {
            now >= last_transfer_at + (TRANSFER_PAUSE_TIMEOUTS << doublings) * self.settings.election_timeout
        };
        // After twice the longest pause, the backoff begins again.
        let attempts = if has_pause_elapsed(PAUSE_DOUBLINGS_MAX + 1) { 0 } else { recent_transfers };
        let doublings_max =
            if rank == Rank::Handicapped { PAUSE_DOUBLINGS_MAX } else { URGENT_PAUSE_DOUBLINGS_MAX };
        // A leader that cannot commit loses nothing by a transfer, so its first attempt does not wait.
        let is_first_attempt = attempts == 0 || rank == Rank::Unable && self.succession.successors_tried == 0;
        if !self.is_handing_over() && (is_first_attempt || has_pause_elapsed(doublings_max.min(attempts - 1)))
        {
            // The best node may be the reason why the last attempt failed, so the attempts rotate.
            let (successor_rank, to) = better_nodes[self.succession.successors_tried % better_nodes.len()];
            self.succession.recent_transfers = attempts + 1;
            self.succession.last_transfer_at = now;
            self.succession.successors_tried += 1;
            self.begin_leadership_transfer(now, Some(to), rank == Rank::Late);
            self.note(format!(
                "transferring leadership to node {to}: its rank is {successor_rank}, and this node's is {rank}"
            ));
        }
    }

    /// The followers that could take over now, by their rank and then by the length of their log.
    pub(super) fn successors(&self, now: Time) -> Vec<(Rank, NodeId)> {
        let eligible_followers = self.followers().filter(|(_, progress)| {
            progress.voting
                && progress.is_reachable(now, self.silence_timeout())
                && progress.obstacle.is_none()
        });
        let mut successors: Vec<_> =
            eligible_followers.map(|(node, _)| (self.rank(now, node), node)).collect();
        successors.sort_by_key(|(rank, node)| {
            Reverse((*rank, self.follower(*node).map(|progress| progress.durable)))
        });
        successors
    }

    /// Whether another replica could be elected and commit, if this leader stepped down. False after a failed attempt.
    pub(crate) fn can_be_done_without(&self, now: Time) -> bool {
        let has_transfer_failed = self.succession.successors_tried > 0 && !self.is_handing_over();
        self.uses_elections()
            && !has_transfer_failed
            && self.successors(now).iter().any(|(rank, _)| *rank > Rank::Unable)
    }

    fn ignore_leader_if_congested(&mut self, now: Time) {
        // A transfer would wait behind the entries on the congested links, so the followers must act (R45).
        let ignored_leader = self.recent_leader().filter(|leader| {
            self.is_congested(*leader)
                && !self.is_within_hysteresis(now, *leader)
                && self.best_other_rank(now).max(self.rank(now, self.settings.node)) > Rank::Late
                && !is_on(Mutant::CongestedLeaderObeyed)
        });
        if let Some(leader) =
            ignored_leader.filter(|leader| !self.is_ignoring_leader(*leader, self.hard_state.term))
        {
            self.note(format!(
                "leaving node {leader}: its messages take too long, and another node ranks higher"
            ));
        }
        self.succession.ignored_leader = ignored_leader.map(|leader| (leader, self.hard_state.term));
    }

    /// Whether the leader's messages take too long to reach an election quorum, which includes this node.
    fn is_congested(&self, leader: NodeId) -> bool {
        let Survey { congested, reports, silent, .. } = &self.succession.survey;
        let congestion_reports = reports.iter().filter(|(_, vitals)| vitals.clogged_leader == Some(leader));
        let congested_nodes =
            NodeSet::from_iter(congestion_reports.map(|(node, _)| *node).chain([self.settings.node]));
        // Any n replicas include one of an election quorum, so this leader cannot commit in time (R1).
        congested.contains(leader) && self.voting.is_election_quorum(congested_nodes.without(*silent))
    }

    pub(super) fn is_ignoring_leader(&self, leader: NodeId, term: Term) -> bool {
        self.succession.ignored_leader == Some((leader, term))
    }

    /// The leader of this node's term, even if this node ignores it.
    pub(crate) fn recent_leader(&self) -> Option<NodeId> {
        let ignored_leader = self.succession.ignored_leader.filter(|(_, term)| *term == self.hard_state.term);
        self.leader.or(ignored_leader.map(|(leader, _)| leader))
    }

    fn best_other_rank(&self, now: Time) -> Rank {
        self.responsive_members(now).map(|member| self.rank(now, member.node)).max().unwrap_or(Rank::Unable)
    }

    /// How long a leader and its followers tolerate each other's silence.
    pub(super) fn silence_timeout(&self) -> Time {
        self.timeout_for_load() + self.round_trip_allowance()
    }

    /// Full links drop packets, and TCP then pauses for longer than an election timeout. No election cures that.
    fn timeout_for_load(&self) -> Time {
        // A congested leader's report of its overload waits behind its entries.
        let is_overloaded = self.succession.survey.has_sustained_overload
            || self.leader.is_some_and(|leader| self.is_congested(leader));
        self.settings.election_timeout * if is_overloaded { HEAD_START_TIMEOUTS } else { 1 }
    }

    /// Whether an election timer that has run out should begin again. It has included the round trip.
    pub(super) fn tolerates_leader_silence(&self, now: Time) -> bool {
        self.leader.is_some_and(|leader| !self.is_ignoring_leader(leader, self.hard_state.term))
            && self.leader_heard_at.is_some_and(|heard_at| now < heard_at + self.timeout_for_load())
    }

    /// Whether this node leaves the election to one of a higher rank.
    pub(super) fn defers_to_higher_rank(&self, now: Time) -> bool {
        // The head start is limited, because this node may be the only one whose log can win.
        let leaderless_since =
            self.leader_heard_at.max(self.succession.last_led_at).or(self.started_at).unwrap_or(now);
        now < leaderless_since + self.silence_timeout() + (HEAD_START_TIMEOUTS - 1) * self.shortest_timeout()
            && self.best_other_rank(now) > self.rank(now, self.settings.node)
    }

    /// Whether this node has voted in an election that needs a busy node. Another term would only keep that node busy.
    pub(super) fn awaits_slow_votes(&self, now: Time) -> bool {
        let is_election_open = match &self.role {
            Role::Candidate(candidate) => !candidate.pre_vote,
            // A damaged log may have lost the entries that show the end of the election. Its repair must not wait.
            _ => self.hard_state.voted_for.is_some() && self.voting_position().0 < self.hard_state.term,
        };
        let non_voting_nodes = self.vitals_of(now, self.settings.node).not_voting;
        let busy = self.succession.survey.busy;
        is_election_open
            && self.voting.can_elect_without(non_voting_nodes.without(busy))
            && !self.voting.can_elect_without(non_voting_nodes.union(busy))
    }
}
