//! Which cases are compared, and in which order they run.
//!
//! A machine's speed drifts by more than many differences of latency. So the cases that are compared follow each other
//! in each repeat, and another one begins each time. The drift cancels in the differences within a repeat.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{Arrivals, Case, PeerKind, Plan, Step, System};
use crate::model::grouping::group_by;
use crate::model::report::Percentile;
use crate::model::units::duration_text;

/// How often a report may show any difference that is only chance, among the cases with one load.
const ALPHA: f64 = 0.01;

/// Marks a plan whose compared cases run in rotation. Its fields have no effect: releases up to 0.1.4 need them.
#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Rotation {
    #[serde(with = "duration_text")]
    length: Duration,
    precision: Option<f64>,
}

impl Rotation {
    /// The value that new plans have.
    pub const USUAL: Self = Self { length: Duration::from_millis(50), precision: None };
}

impl Case {
    /// Whether the two cases are compared with each other: they have the same load, faults and topology.
    pub fn is_compared_with(&self, other: &Self) -> bool {
        (&self.load, &self.faults, &self.place) == (&other.load, &other.faults, &other.place)
    }

    /// Whether a second has enough writes for p99, and no emulated limit makes a small backlog worth waiting for.
    pub fn suits_brief_runs(&self) -> bool {
        let Arrivals::Open { per_second, .. } = self.load.arrivals else { return false };
        let has_p99 = per_second * (1.0 - self.load.reads) >= Percentile::P99.values_needed() as f64;
        has_p99 && self.system == System::Quorate && !self.needs_proxy() && !self.has_bandwidth()
    }

    /// Whether the two cases can run on one cluster, whose quorum is changed between them.
    fn shares_cluster_with(&self, other: &Self) -> bool {
        // Each of these has to pay for its own background work.
        let runs_alone = self.load.saturates() || matches!(self.system, System::Peer(_) | System::Build(_));
        // A cluster with a configured leader refuses a quorum change. After such a change, the proxy could no longer
        // tell encrypted links apart.
        let keeps_quorum = self.leadership.leader.is_some() || (self.tls && self.needs_proxy());
        let quorum = if keeps_quorum { self.quorum } else { other.quorum };
        !runs_alone && Self { quorum, ..self.clone() } == *other
    }
}

impl Plan {
    /// Returns all planned runs in their order. The runs of each inner list share a cluster. Every case is
    /// measured once before any is repeated.
    pub fn steps(&self) -> Vec<Vec<Step>> {
        let mut random = fastrand::Rng::with_seed(self.seed);
        let rotate_together = |one: &Step, other: &Step| {
            let (case, other) = (&self.cases[one.case], &self.cases[other.case]);
            self.rotation.is_some() && case.faults.is_empty() && case.is_compared_with(other)
        };
        let share_cluster =
            |one: &Step, other: &Step| self.cases[one.case].shares_cluster_with(&self.cases[other.case]);
        let mut steps = Vec::new();
        for repeat in 1..=self.repeats {
            let cases = (0..self.cases.len()).filter(|case| repeat <= self.repeats_of(*case));
            let mut groups = group_by(cases.map(|case| Step { case, repeat }), rotate_together);
            if self.shuffle {
                random.shuffle(&mut groups);
            }
            for mut group in groups {
                let first = (repeat as usize - 1) % group.len();
                group.rotate_left(first);
                steps.extend(group_by(group, share_cluster));
            }
        }
        steps
    }

    /// The seed of all cases in one repeat. With the same arrivals, repeats would show too small a spread.
    pub fn seed_of_repeat(&self, repeat: u32) -> u64 {
        self.seed ^ (u64::from(repeat - 1) << 32)
    }

    /// The position of the case against which case `number` is measured: the one with the quorum before, or
    /// else the first with the same quorum, or else the first. None for the first of those that are compared.
    /// The proxy stands in for Redis, and so is measured against it.
    pub fn baseline(&self, number: usize) -> Option<usize> {
        let case = self.cases.get(number)?;
        let earlier =
            || self.cases[..number].iter().enumerate().filter(|(_, other)| other.is_compared_with(case));
        let before = earlier().rfind(|(_, other)| Case { quorum: case.quorum, ..(*other).clone() } == *case);
        let alike =
            earlier().find(|(_, other)| (other.replicas, other.quorum) == (case.replicas, case.quorum));
        let redis = Case { system: System::Peer(PeerKind::Redis), ..case.clone() };
        let redis =
            earlier().find(|(_, other)| case.system == System::Peer(PeerKind::Proxy) && **other == redis);
        redis.or(before).or(alike).or(earlier().next()).map(|(number, _)| number)
    }

    /// How often an interval of this case may miss the true difference. All comparisons under its load share
    /// 1 % (Bonferroni's correction).
    pub fn alpha(&self, case: &Case) -> f64 {
        let alike: Vec<_> = self.cases.iter().filter(|other| other.load == case.load).collect();
        let has_baseline = |at: &usize| alike[..*at].iter().any(|other| other.is_compared_with(alike[*at]));
        ALPHA / (0..alike.len()).filter(has_baseline).count().max(1) as f64
    }

    /// The highest `amount` of any case. Only one system is up at a time.
    pub fn most_at_once(&self, amount: impl Fn(&Case) -> u64) -> u64 {
        self.cases.iter().map(amount).max().unwrap_or(0)
    }

    /// The most nodes that the harness runs at the same time. 0 if it starts none.
    pub fn nodes_max(&self) -> u64 {
        self.most_at_once(Case::started_nodes)
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::case;
    use super::*;

    fn in_rotation(cases: Vec<Case>) -> Plan {
        Plan { rotation: Some(Rotation::USUAL), ..Plan::new(1, cases) }
    }

    fn order(plan: &Plan) -> String {
        let cases = |steps: &Vec<Step>| Vec::from_iter(steps.iter().map(|step| step.case));
        format!("{:?}", Vec::from_iter(plan.steps().iter().map(cases)))
    }

    #[test]
    fn cases_with_the_same_load_and_place_take_turns_unless_they_have_faults() {
        let mut cases = [1, 2, 1, 2, 1, 2, 1].map(case);
        (cases[2].place, cases[3].place) = ("far".to_owned(), "far".to_owned());
        cases[4..6].iter_mut().for_each(|case| case.faults.push("1s kill leader".parse().unwrap()));
        cases[6].tls = true;
        let plan = in_rotation(cases.into());
        assert_eq!(order(&plan), "[[0, 1], [6], [2, 3], [4], [5]]");
        assert_eq!(plan.alpha(&plan.cases[1]), 0.01 / 4.0);
        assert_eq!(Plan { rotation: None, ..plan }.steps().len(), 7);
        let repeated = Plan { repeats: 3, ..in_rotation([1, 2, 3].map(case).into()) };
        assert_eq!(order(&repeated), "[[0, 1, 2], [1, 2, 0], [2, 0, 1]]");
    }

    #[test]
    fn a_quorum_is_measured_against_the_one_before_and_another_store_against_quorate() {
        let peer = |kind, quorum| Case { system: System::Peer(kind), ..case(quorum) };
        let peers = [peer(PeerKind::Redis, 2), peer(PeerKind::Etcd, 2), peer(PeerKind::Redis, 3)];
        let plan = in_rotation([[1, 2, 3].map(case), peers].concat());
        let baselines: Vec<_> = (0..7).map(|number| plan.baseline(number)).collect();
        assert_eq!(baselines, [None, Some(0), Some(1), Some(1), Some(1), Some(3), None]);
        assert_eq!(plan.steps().len(), 4, "only Quorate changes its quorum while it runs");
    }

    #[test]
    fn full_loads_and_other_systems_run_alone_and_in_alternating_order() {
        let full = |quorum| {
            let mut case = case(quorum);
            case.load.in_flight = 64;
            case
        };
        let beside = |system| [case(2), Case { system, ..case(2) }];
        for cases in
            [[1, 2].map(full), beside(System::Peer(PeerKind::Redis)), beside(System::Build("old".into()))]
        {
            let plan = Plan { repeats: 3, ..in_rotation(cases.into()) };
            assert_eq!(order(&plan), "[[0], [1], [1], [0], [0], [1]]");
        }
    }
}
