//! Who leads: a node leads while it commits in time, or while no other would do better (R45).
//!
//! The caller measures, and passes in a [`Survey`]. This module only begins transfers, delays campaigns and drops
//! appends. So nothing but availability depends on it.
//!
//! - `rank`: how well a node would lead.
//! - `hysteresis`: why a leader stays although another ranks higher.
//! - `older`: nodes that report no vitals.

mod hysteresis;
mod older;
mod rank;

use std::cmp::Reverse;
use std::collections::BTreeMap;

use quorate_protocol::response::Obstacle;
use quorate_protocol::vitals::{Rank, Vitals};
use quorate_protocol::{NodeId, NodeSet, Term};

use super::{Replica, Role, Time};
use crate::mutant::{Mutant, is_on};
use hysteresis::RankHysteresis;
use older::Poll;

/// Better nodes have this many election timeouts to replace a leader. Their own timeouts end within two.
const HEAD_START_TIMEOUTS: u32 = 4;

/// The election timeouts from one transfer to the next, and how often they double. Writes wait during each transfer,
/// which matters less if the leader is late or unable anyway.
const PAUSE_TIMEOUTS: u32 = 5;
const DOUBLINGS_MAX: u32 = 5;
const URGENT_DOUBLINGS_MAX: u32 = 2;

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
    pub(crate) is_strained: bool,
    /// The nodes that have answered nothing that was sent after this node's vote. They may be storing their own.
    pub(crate) busy: NodeSet,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Succession {
    survey: Survey,
    ticked: Time,
    /// When this node last led.
    led: Option<Time>,
    /// The time for which a follower has ranked above this leader, less that for which none did.
    outranked: Time,
    /// Until when this node ranks as handicapped, because it lost its leadership for being slow. While idle, the node
    /// would otherwise seem fit.
    suspect_until: Time,
    /// The number of recent leadership transfers, and when the last began. Successful transfers count, too, as the
    /// leadership may come back.
    attempts: (u32, Time),
    /// The number of leadership transfers that this leader has begun since it last ranked as fit.
    tried: usize,
    /// The leader whose appends this node drops.
    deserted: Option<(NodeId, Term)>,
    hysteresis: Option<RankHysteresis>,
    poll: Poll,
}

impl Replica {
    pub(crate) fn survey(&mut self) -> &mut Survey {
        &mut self.succession.survey
    }

    /// Checks at each tick whether a node of a higher rank should replace the leader.
    pub(super) fn compare_ranks(&mut self, now: Time) {
        // A pause of this process says nothing about ranks.
        let ticked = std::mem::replace(&mut self.succession.ticked, now);
        let passed = now.saturating_sub(ticked).min(self.settings.election_timeout);
        self.review_hysteresis(now, passed);
        if self.is_leader() {
            self.succession.led = Some(now);
            self.give_way_if_outranked(now, passed);
        } else {
            self.succession.outranked = Time::ZERO;
            self.succession.tried = 0;
            self.succession.poll = Poll::default();
            self.desert_if_congested(now);
            // Once the slow vote is given, the winner needs time to announce that it leads.
            let Survey { busy, silent, .. } = self.succession.survey;
            if !busy.common(silent).is_empty() && self.awaits_slow_votes(now) {
                self.restart_election_timer(now);
            }
        }
    }

    fn give_way_if_outranked(&mut self, now: Time, passed: Time) {
        let (node, timeout) = (self.settings.node, self.settings.election_timeout);
        let rank = self.rank(now, node);
        self.poll_older(now, rank);
        if rank == Rank::Fit && self.succession.outranked.is_zero() {
            self.succession.tried = 0;
        }
        let stays = rank == Rank::Fit || rank == Rank::Late && is_on(Mutant::LateLeaderStays);
        let mut better = if stays { Vec::new() } else { self.successors(now) };
        better.retain(|(successor_rank, _)| *successor_rank > rank);
        // No follower can catch up from a disk that hangs.
        let is_stuck = self.obstacle == Some(Obstacle::DiskStalled) && !self.can_be_done_without(now);
        if is_stuck && self.best_other_rank(now) > Rank::Unable {
            return self.fall_silent(now, "this node's disk does not answer");
        }
        self.apply_hysteresis(now, passed, &mut better);
        let Succession { outranked, suspect_until, .. } = &mut self.succession;
        match rank {
            Rank::Late if !better.is_empty() => *suspect_until = now + LEADER_CHANGE_MEMORY,
            Rank::Handicapped | Rank::Fit if outranked.is_zero() => *suspect_until = Time::ZERO,
            _ => {}
        }
        if better.is_empty() {
            return *outranked = outranked.saturating_sub(passed);
        }
        *outranked = settling_time(timeout).min(*outranked + passed);
        let (has_lasted, own) = (*outranked == settling_time(timeout), self.vitals_of(now, node));
        // In an overload, each disk stalls for a moment in its turn.
        let may_pass = self.obstacle == Some(Obstacle::DiskStalled) && self.succession.survey.is_strained;
        let is_out_of_order = own.ceiling == Rank::Unable || own.not_storing.contains(node) && !may_pass;
        if has_lasted || is_out_of_order && better[0].0 > Rank::Late {
            self.attempt_transfer(now, rank, &better);
        }
    }

    /// Begins a transfer to the next of the `better` nodes, unless the last one was too recent.
    fn attempt_transfer(&mut self, now: Time, rank: Rank, better: &[(Rank, NodeId)]) {
        let (attempts, last) = self.succession.attempts;
        let has_paused =
            |doublings: u32| now >= last + (PAUSE_TIMEOUTS << doublings) * self.settings.election_timeout;
        let attempts = if has_paused(DOUBLINGS_MAX + 1) { 0 } else { attempts };
        let doublings_max = if rank == Rank::Handicapped { DOUBLINGS_MAX } else { URGENT_DOUBLINGS_MAX };
        let is_first = attempts == 0 || rank == Rank::Unable && self.succession.tried == 0;
        if !self.is_handing_over() && (is_first || has_paused(doublings_max.min(attempts - 1))) {
            let (successor_rank, to) = better[self.succession.tried % better.len()];
            (self.succession.attempts, self.succession.tried) =
                ((attempts + 1, now), self.succession.tried + 1);
            self.begin_leadership_transfer(now, Some(to));
            self.note(format!(
                "transferring leadership to node {to}: its rank is {successor_rank}, and this node's is {rank}"
            ));
        }
    }

    /// The followers that could take over now, by their rank and then by the length of their log.
    pub(super) fn successors(&self, now: Time) -> Vec<(Rank, NodeId)> {
        let able = self.followers().filter(|(_, progress)| {
            progress.voting && progress.is_reachable(now, self.silence_max()) && progress.obstacle.is_none()
        });
        let mut ranked: Vec<_> = able.map(|(node, _)| (self.rank(now, node), node)).collect();
        ranked.sort_by_key(|(rank, node)| {
            Reverse((*rank, self.follower(*node).map(|progress| progress.durable)))
        });
        ranked
    }

    /// Whether another replica could be elected and commit, if this leader gave way. False after a failed attempt.
    pub fn can_be_done_without(&self, now: Time) -> bool {
        let is_in_vain = self.succession.tried > 0 && !self.is_handing_over();
        self.is_elected() && !is_in_vain && self.successors(now).iter().any(|(rank, _)| *rank > Rank::Unable)
    }

    fn desert_if_congested(&mut self, now: Time) {
        let deserted = self.recent_leader().filter(|leader| {
            self.is_congested(*leader)
                && !self.is_within_hysteresis(now, *leader)
                && self.best_other_rank(now).max(self.rank(now, self.settings.node)) > Rank::Late
                && !is_on(Mutant::CongestedLeaderObeyed)
        });
        if let Some(leader) = deserted.filter(|leader| !self.has_deserted(*leader, self.hard_state.term)) {
            self.note(format!(
                "leaving node {leader}: its messages take too long, and another node ranks higher"
            ));
        }
        self.succession.deserted = deserted.map(|leader| (leader, self.hard_state.term));
    }

    /// Whether the leader's messages take too long to reach an election quorum, which includes this node.
    fn is_congested(&self, leader: NodeId) -> bool {
        let Survey { congested, reports, silent, .. } = &self.succession.survey;
        let others = reports.iter().filter(|(_, vitals)| vitals.clogged_leader == Some(leader));
        let waiting = NodeSet::from_iter(others.map(|(node, _)| *node).chain([self.settings.node]));
        congested.contains(leader)
            && self.voting.lack_of_votes(self.nodes().without(waiting.without(*silent))).is_none()
    }

    pub(super) fn has_deserted(&self, leader: NodeId, term: Term) -> bool {
        self.succession.deserted == Some((leader, term))
    }

    /// The leader of this node's term, even if this node has deserted it.
    pub(crate) fn recent_leader(&self) -> Option<NodeId> {
        let deserted = self.succession.deserted.filter(|(_, term)| *term == self.hard_state.term);
        self.leader.or(deserted.map(|(leader, _)| leader))
    }

    fn best_other_rank(&self, now: Time) -> Rank {
        self.heard(now).map(|member| self.rank(now, member.node)).max().unwrap_or(Rank::Unable)
    }

    /// How long a leader and its followers bear each other's silence. Full links drop packets, and TCP then pauses for
    /// longer than an election timeout. No election cures that.
    pub(super) fn silence_max(&self) -> Time {
        self.settings.election_timeout
            * if self.succession.survey.is_strained { HEAD_START_TIMEOUTS } else { 1 }
    }

    pub(super) fn bears_with_leader(&self, now: Time) -> bool {
        self.leader.is_some_and(|leader| !self.has_deserted(leader, self.hard_state.term))
            && self.heard_leader.is_some_and(|heard| now < heard + self.silence_max())
    }

    /// Whether this node leaves the election to one of a higher rank.
    pub(super) fn lets_others_go_first(&self, now: Time) -> bool {
        let since = self.heard_leader.max(self.succession.led).or(self.started).unwrap_or(now);
        now < since + self.silence_max() + (HEAD_START_TIMEOUTS - 1) * self.shortest_timeout()
            && self.best_other_rank(now) > self.rank(now, self.settings.node)
    }

    /// Whether this node has voted in an election that needs a busy node. Another term would only keep that node busy.
    pub(super) fn awaits_slow_votes(&self, now: Time) -> bool {
        let is_open = match &self.role {
            Role::Candidate(candidate) => !candidate.pre_vote,
            // A damaged log may have lost the entries that show the end of the election. Its repair must not wait.
            _ => self.hard_state.voted_for.is_some() && self.position().0 < self.hard_state.term,
        };
        let (absent, busy) =
            (self.vitals_of(now, self.settings.node).not_voting, self.succession.survey.busy);
        let suffice = |without| self.voting.lack_of_votes(without).is_none();
        is_open && suffice(absent.without(busy)) && !suffice(absent.union(busy))
    }
}
