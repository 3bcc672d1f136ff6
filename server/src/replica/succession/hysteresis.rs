//! Rank hysteresis lets a leader stay although another node ranks higher. A leader need not do better than the one that
//! it has replaced, or than it did when an operator chose it (R45). Otherwise the leadership would pass from node to
//! node whenever idle nodes only seem better.

use quorate_protocol::NodeId;
use quorate_protocol::vitals::Rank;

use super::{LEADER_CHANGE_MEMORY, Succession, settling_time};
use crate::replica::{Replica, Time};
use crate::support::mutant::{Mutant, is_on};

/// A leader whose load falls by this factor has a new problem.
const LOAD_COLLAPSE_FACTOR: u64 = 4;

/// If a leader handles this many times its predecessor's load, the nodes really differ, as their ranks have said.
const LOAD_GAIN_FACTOR: u64 = 2;

/// A higher load counts in full once it has lasted about this long.
const LOAD_SMOOTHING_TIME: Time = Time::from_secs(16);

#[derive(Clone, Copy, Debug)]
pub(super) struct RankHysteresis {
    pub(super) rank: Rank,
    /// The highest sustained load, in bytes per second.
    pub(super) load: u64,
    predecessor_load: u64,
    /// When the hysteresis ends, unless it is needed before.
    expires_at: Time,
    /// For how long the leader has needed the hysteresis to stay.
    time_in_use: Time,
    /// When the hysteresis ends in any case. A rank that an operator has accepted has no end.
    deadline: Option<Time>,
}

impl Replica {
    /// Notes that an operator has named this node as the next leader.
    pub(crate) fn note_chosen_as_leader(&mut self, now: Time) {
        self.succession.handicapped_until = Time::ZERO;
        let is_overloaded = self.leader.is_some_and(|leader| self.vitals_of(now, leader).is_overloaded);
        let has_own_handicap = self.vitals_of(now, self.settings.node).ceiling == Rank::Handicapped;
        // The operator has accepted this node's present rank, so that rank gets no deadline (R45).
        match self.rank(now, self.settings.node) {
            Rank::Late => self.begin_hysteresis(now, Rank::Late, None),
            Rank::Handicapped if has_own_handicap => self.begin_hysteresis(now, Rank::Handicapped, None),
            // This node may only seem better because it is idle, and become late under the same load.
            _ if is_overloaded => self.begin_hysteresis(now, Rank::Late, Some(now + LEADER_CHANGE_MEMORY)),
            _ => {}
        }
    }

    fn begin_hysteresis(&mut self, now: Time, rank: Rank, deadline: Option<Time>) {
        let load = self.succession.survey.load.unwrap_or(0);
        let expires_at = self.trial_ends_at(now);
        self.succession.hysteresis = Some(RankHysteresis {
            rank,
            load,
            predecessor_load: load,
            expires_at,
            time_in_use: Time::ZERO,
            deadline,
        });
    }

    /// The time by which a leader that begins now has shown whether it needs its hysteresis.
    fn trial_ends_at(&self, now: Time) -> Time {
        now + 3 * settling_time(self.settings.election_timeout)
    }

    pub(super) fn update_hysteresis(&mut self, now: Time, elapsed: Time) {
        let is_leader = self.is_leader();
        let trial_ends_at = self.trial_ends_at(now);
        let Succession { hysteresis, survey, .. } = &mut self.succession;
        hysteresis.take_if(|hysteresis| {
            now >= hysteresis.expires_at || hysteresis.deadline.is_some_and(|end| now >= end)
        });
        if let Some(hysteresis) = hysteresis {
            // This moving average only rises, so that a later collapse of the load stands out against it.
            let load = survey.load.unwrap_or(0);
            let weight = elapsed.div_duration_f64(LOAD_SMOOTHING_TIME).min(0.5);
            hysteresis.load += (load.saturating_sub(hysteresis.load) as f64 * weight) as u64;
            if !is_leader {
                hysteresis.expires_at = hysteresis.expires_at.min(trial_ends_at);
            } else if survey.own.is_overloaded || load < hysteresis.predecessor_load / 2 {
                // The trial ends only if the leader carries the load in time. A pause between two bursts proves
                // nothing.
                hysteresis.expires_at = hysteresis.expires_at.max(trial_ends_at);
            }
        }
        // A possible successor of a late leader notes that leader's load now, to compare its own with it later.
        let is_operator_choice = hysteresis.is_some_and(|hysteresis| hysteresis.deadline.is_none());
        if !is_leader
            && !is_operator_choice
            && self.late_leader(now).is_some()
            && self.rank(now, self.settings.node) > Rank::Late
        {
            self.begin_hysteresis(now, Rank::Late, Some(now + LEADER_CHANGE_MEMORY));
        }
    }

    /// Removes the `better_nodes` that lie within this leader's hysteresis. A hysteresis that is needed
    /// for long outlasts periods of low load.
    pub(super) fn apply_hysteresis(
        &mut self,
        now: Time,
        elapsed: Time,
        better_nodes: &mut Vec<(Rank, NodeId)>,
    ) {
        let node = self.settings.node;
        let settling_period = settling_time(self.settings.election_timeout);
        let is_applicable = |hysteresis: &RankHysteresis| {
            !better_nodes.is_empty()
                && self.hysteresis_holds(now, node, hysteresis.rank, hysteresis.predecessor_load)
        };
        let Some(mut hysteresis) = self.succession.hysteresis.filter(is_applicable) else { return };
        // At first, a traffic shaper lets through what the idle node has saved up.
        let has_load_grown = hysteresis.time_in_use >= 3 * settling_period
            && hysteresis.deadline.is_some()
            && self.succession.survey.load.unwrap_or(0) / LOAD_GAIN_FACTOR > hysteresis.predecessor_load;
        // The load also rises and falls with the size of values. So that is no reason to try an earlier leader again.
        let has_load_changed = has_load_grown || !self.is_within_hysteresis(now, node);
        better_nodes.retain(|(rank, _)| has_load_changed && *rank == Rank::Fit);
        hysteresis.time_in_use += elapsed;
        if hysteresis.time_in_use >= settling_period {
            hysteresis.expires_at = now + LEADER_CHANGE_MEMORY;
        }
        self.succession.hysteresis = Some(hysteresis);
    }

    pub(super) fn is_within_hysteresis(&self, now: Time, leader: NodeId) -> bool {
        self.vitals_of(now, leader)
            .excuse
            .is_some_and(|(rank, load)| self.hysteresis_holds(now, leader, rank, load))
    }

    fn hysteresis_holds(&self, now: Time, leader: NodeId, rank: Rank, earlier_load: u64) -> bool {
        // A much lower throughput shows a new problem, which another leader may not have.
        let has_load_collapsed =
            self.succession.survey.load.is_some_and(|load| load < earlier_load / LOAD_COLLAPSE_FACTOR);
        // A congested leader's report is outdated. It may still name nodes that were silent when the leader took over.
        let present_rank = if self.is_congested(leader) { Rank::Late } else { self.rank(now, leader) };
        rank == present_rank && !(rank == Rank::Late && has_load_collapsed) && !is_on(Mutant::NoHysteresis)
    }
}
