//! Rank hysteresis lets a leader stay although another node ranks higher. A leader need not do better than the one that
//! it has replaced, or than it did when an operator chose it (R45). Otherwise the leadership would pass from node to
//! node whenever idle nodes only seem better.

use quorate_protocol::NodeId;
use quorate_protocol::vitals::Rank;

use super::{LEADER_CHANGE_MEMORY, Succession, settling_time};
use crate::mutant::{Mutant, is_on};
use crate::replica::{Replica, Time};

/// A leader whose load falls by this factor has a new problem.
const LOAD_COLLAPSE_FACTOR: u64 = 4;

/// If a leader handles this many times its predecessor's load, the nodes really differ, as their ranks have said.
const LOAD_GAIN_FACTOR: u64 = 2;

/// A higher load counts in full once it has lasted about this long.
const LOAD_LASTS: Time = Time::from_secs(16);

#[derive(Clone, Copy, Debug)]
pub(super) struct RankHysteresis {
    pub(super) rank: Rank,
    /// The highest sustained load. `first_load` is the load of the previous leader.
    pub(super) load: u64,
    first_load: u64,
    /// When the hysteresis ends, unless it is needed before.
    lapses: Time,
    /// For how long the leader has needed the hysteresis to stay.
    used: Time,
    /// When the hysteresis ends in any case. A rank that an operator has accepted has no end.
    ends: Option<Time>,
}

impl Replica {
    /// Notes that an operator has named this node as the next leader.
    pub(crate) fn note_chosen(&mut self, now: Time) {
        self.succession.suspect_until = Time::ZERO;
        let is_overloaded = self.leader.is_some_and(|leader| self.vitals_of(now, leader).is_overloaded);
        let has_own_handicap = self.vitals_of(now, self.settings.node).ceiling == Rank::Handicapped;
        match self.rank(now, self.settings.node) {
            Rank::Late => self.begin_hysteresis(now, Rank::Late, None),
            Rank::Handicapped if has_own_handicap => self.begin_hysteresis(now, Rank::Handicapped, None),
            _ if is_overloaded => self.begin_hysteresis(now, Rank::Late, Some(now + LEADER_CHANGE_MEMORY)),
            _ => {}
        }
    }

    fn begin_hysteresis(&mut self, now: Time, rank: Rank, ends: Option<Time>) {
        let (load, lapses) = (self.succession.survey.load.unwrap_or(0), self.end_of_trial(now));
        self.succession.hysteresis =
            Some(RankHysteresis { rank, load, first_load: load, lapses, used: Time::ZERO, ends });
    }

    /// The time by which a leader that begins now has shown whether it needs its hysteresis.
    fn end_of_trial(&self, now: Time) -> Time {
        now + 3 * settling_time(self.settings.election_timeout)
    }

    pub(super) fn review_hysteresis(&mut self, now: Time, passed: Time) {
        let (leads, end_of_trial) = (self.is_leader(), self.end_of_trial(now));
        let Succession { hysteresis, survey, .. } = &mut self.succession;
        hysteresis
            .take_if(|hysteresis| now >= hysteresis.lapses || hysteresis.ends.is_some_and(|end| now >= end));
        if let Some(hysteresis) = hysteresis {
            let (load, share) = (survey.load.unwrap_or(0), passed.div_duration_f64(LOAD_LASTS).min(0.5));
            hysteresis.load += (load.saturating_sub(hysteresis.load) as f64 * share) as u64;
            if !leads {
                hysteresis.lapses = hysteresis.lapses.min(end_of_trial);
            } else if survey.own.is_overloaded || load < hysteresis.first_load / 2 {
                hysteresis.lapses = hysteresis.lapses.max(end_of_trial); // A pause between two bursts proves nothing.
            }
        }
        let is_chosen = hysteresis.is_some_and(|hysteresis| hysteresis.ends.is_none());
        if !leads
            && !is_chosen
            && self.late_leader(now).is_some()
            && self.rank(now, self.settings.node) > Rank::Late
        {
            self.begin_hysteresis(now, Rank::Late, Some(now + LEADER_CHANGE_MEMORY));
        }
    }

    /// Removes the `better` nodes that lie within this leader's hysteresis. A hysteresis that is needed
    /// for long outlasts calm times.
    pub(super) fn apply_hysteresis(&mut self, now: Time, passed: Time, better: &mut Vec<(Rank, NodeId)>) {
        let (node, settling) = (self.settings.node, settling_time(self.settings.election_timeout));
        let counts = |hysteresis: &RankHysteresis| {
            !better.is_empty() && self.hysteresis_holds(now, node, hysteresis.rank, hysteresis.first_load)
        };
        let Some(mut hysteresis) = self.succession.hysteresis.filter(counts) else { return };
        // At first, a traffic shaper lets through what the idle node has saved up.
        let has_gained = hysteresis.used >= 3 * settling
            && hysteresis.ends.is_some()
            && self.succession.survey.load.unwrap_or(0) / LOAD_GAIN_FACTOR > hysteresis.first_load;
        // The load also rises and falls with the size of values. So that is no reason to try an earlier leader again.
        let has_changed = has_gained || !self.is_within_hysteresis(now, node);
        better.retain(|(rank, _)| has_changed && *rank == Rank::Fit);
        hysteresis.used += passed;
        if hysteresis.used >= settling {
            hysteresis.lapses = now + LEADER_CHANGE_MEMORY;
        }
        self.succession.hysteresis = Some(hysteresis);
    }

    pub(super) fn is_within_hysteresis(&self, now: Time, leader: NodeId) -> bool {
        self.vitals_of(now, leader)
            .excuse
            .is_some_and(|(rank, load)| self.hysteresis_holds(now, leader, rank, load))
    }

    fn hysteresis_holds(&self, now: Time, leader: NodeId, rank: Rank, earlier_load: u64) -> bool {
        let has_collapsed =
            self.succession.survey.load.is_some_and(|load| load < earlier_load / LOAD_COLLAPSE_FACTOR);
        rank == self.rank(now, leader)
            && !(rank == Rank::Late && has_collapsed)
            && !is_on(Mutant::NoHysteresis)
    }
}
