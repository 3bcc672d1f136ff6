//! Which cases are compared, and in which slices.
//!
//! Every figure of a case comes from a continuous run, as any pause lets a system work off its backlog unseen. But
//! a machine's speed drifts by more than many differences of latency. So after their continuous runs, cases that
//! have sustained their load are measured in rounds. In each round every case has one short slice, or turn, in
//! shuffled order. The drift cancels in the difference between two slices of a round.
//!
//! Full loads, other stores and other builds get no slices, and run while no other cluster is up.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{Arrivals, Case, PeerKind, Plan, Step, System};
use crate::model::units::duration_text;

/// How often a report may show any difference that is only chance, among the cases with one load.
const ALPHA: f64 = 0.01;

/// All slices of a case together last as long as its continuous run, divided by this number.
const SLICED_PART: u32 = 2;

/// Lowest number of rounds.
const ROUNDS_MIN: u32 = 5;

/// In an open loop, a slice lasts at least as long as this many calls take to arrive.
const CALLS_MIN: f64 = 20.0;

/// In a closed loop, a slice lasts at least this long for each call in flight. The calls begin all at once,
/// and that should be a small part of the slice.
const TIME_PER_CALL: Duration = Duration::from_micros(50);

/// How cases run in slices.
#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Slicing {
    /// The usual length of a slice. Slow links and disks, low rates and many calls in flight get longer ones.
    #[serde(with = "duration_text")]
    pub length: Duration,
    /// Deprecated, and without effect. Rounds that end once an interval is narrow make it miss too often.
    pub precision: Option<f64>,
}

impl Slicing {
    /// The longest time slice.
    pub const LENGTH_MAX: Duration = Duration::from_secs(1);

    /// The usual slices.
    pub const USUAL: Self = Self { length: Duration::from_millis(50), precision: None };

    /// The number of rounds for these cases, and the length of each slice. They must have the same load.
    pub fn rounds(&self, cases: &[&Case]) -> (u32, Duration) {
        let load = &cases[0].load;
        let links = cases.iter().flat_map(|case| &case.links).map(|its| 4 * its.link.delay);
        let disks = cases.iter().flat_map(|case| &case.slow_disks).map(|its| 8 * its.delay);
        let for_calls = match load.arrivals {
            Arrivals::Closed => TIME_PER_CALL * load.clients * load.in_flight,
            Arrivals::Open { per_second, .. } => Duration::from_secs_f64(CALLS_MIN / per_second),
        };
        let length = links.chain(disks).fold(self.length.max(for_calls), Duration::max).min(Self::LENGTH_MAX);
        let whole = load.duration / SLICED_PART;
        let rounds = (whole.as_micros().div_ceil(length.as_micros()) as u32).max(ROUNDS_MIN);
        (rounds, whole / rounds)
    }
}

impl Case {
    /// Whether the two cases are compared with each other: they have the same load, faults and topology.
    pub fn is_compared_with(&self, other: &Self) -> bool {
        (&self.load, &self.faults, &self.place) == (&other.load, &other.faults, &other.place)
    }

    /// Whether the two cases can take their slices on one cluster, whose quorum is changed while it runs.
    pub fn shares_cluster_with(&self, other: &Self) -> bool {
        // A cluster with a configured leader refuses a quorum change. After such a change, the proxy could no longer
        // tell encrypted links apart.
        let keeps_quorum = matches!(self.system, System::Peer(_))
            || self.leadership.leader.is_some()
            || (self.tls && self.needs_proxy());
        let quorum = if keeps_quorum { self.quorum } else { other.quorum };
        Self { quorum, ..self.clone() } == *other
    }
}

impl Plan {
    /// The positions of the cases that are measured side by side. A case with faults is alone in its group.
    pub(super) fn groups(&self) -> Vec<Vec<usize>> {
        let mut groups: Vec<Vec<usize>> = Vec::new();
        for (number, case) in self.cases.iter().enumerate() {
            let is_sliced = self.slicing.is_some() && case.faults.is_empty();
            match groups.iter_mut().find(|group| is_sliced && self.cases[group[0]].is_compared_with(case)) {
                Some(group) => group.push(number),
                None => groups.push(vec![number]),
            }
        }
        groups
    }

    /// Whether the cases of a group get slices after their continuous runs.
    pub(super) fn has_slices(&self, group: impl IntoIterator<Item = usize>) -> bool {
        let is_sliced = |case: &Case| {
            !case.load.saturates() && !matches!(case.system, System::Peer(_) | System::Build(_))
        };
        group.into_iter().all(|number| is_sliced(&self.cases[number]))
    }

    /// The position of the case against which case `number` is measured: the one with the quorum before, or
    /// else the first with the same quorum, or else the first. None for the first of those that are compared.
    /// The proxy stands in for Redis, and so is measured against it.
    pub fn baseline(&self, number: usize) -> Option<usize> {
        let case = self.cases.get(number)?;
        let earlier =
            || self.cases[..number].iter().enumerate().filter(|(_, its)| its.is_compared_with(case));
        let before = earlier().rfind(|(_, its)| Case { quorum: case.quorum, ..(*its).clone() } == *case);
        let alike = earlier().find(|(_, its)| (its.replicas, its.quorum) == (case.replicas, case.quorum));
        let redis = Case { system: System::Peer(PeerKind::Redis), ..case.clone() };
        let redis = earlier().find(|(_, its)| case.system == System::Peer(PeerKind::Proxy) && **its == redis);
        redis.or(before).or(alike).or(earlier().next()).map(|(number, _)| number)
    }

    /// How often an interval of this case may miss the true difference. All comparisons under its load share
    /// 1 % (Bonferroni's correction).
    pub fn alpha(&self, case: &Case) -> f64 {
        let alike: Vec<_> = self.cases.iter().filter(|its| its.load == case.load).collect();
        let has_baseline = |at: &usize| alike[..*at].iter().any(|its| its.is_compared_with(alike[*at]));
        ALPHA / (0..alike.len()).filter(has_baseline).count().max(1) as f64
    }

    /// One case for each cluster that is up during these cases' slices.
    pub fn clusters(&self, cases: impl IntoIterator<Item = usize>) -> Vec<&Case> {
        let mut clusters: Vec<&Case> = Vec::new();
        for case in cases.into_iter().map(|number| &self.cases[number]) {
            if !clusters.iter().any(|known| known.shares_cluster_with(case)) {
                clusters.push(case);
            }
        }
        clusters
    }

    /// The highest sum of `amount` over the clusters that are up at the same time.
    pub fn most_at_once(&self, amount: impl Fn(&Case) -> u64) -> u64 {
        let sum = |steps: Vec<Step>| {
            self.clusters(steps.iter().map(|step| step.case)).into_iter().map(&amount).sum()
        };
        self.steps().into_iter().map(sum).max().unwrap_or(0)
    }

    /// The most nodes that the harness runs at the same time. 0 if it starts none.
    pub fn nodes_max(&self) -> u64 {
        self.most_at_once(|case| match case.system {
            System::Connected(_) => 0,
            _ => u64::from(case.replicas) * u64::from(case.started_shards()),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::case;
    use super::super::{NodeLink, Spacing};
    use super::*;

    fn in_slices(cases: Vec<Case>) -> Plan {
        Plan { slicing: Some(Slicing::USUAL), ..Plan::new(1, cases) }
    }

    #[test]
    fn cases_with_the_same_load_and_place_take_turns_unless_they_have_faults() {
        let mut cases = [1, 2, 1, 2, 1, 2, 1].map(case);
        (cases[2].place, cases[3].place) = ("far".to_owned(), "far".to_owned());
        cases[4..6].iter_mut().for_each(|case| case.faults.push("1s kill leader".parse().unwrap()));
        cases[6].tls = true;
        let plan = in_slices(cases.into());
        assert_eq!(plan.groups(), [vec![0, 1, 6], vec![2, 3], vec![4], vec![5]]);
        assert_eq!((plan.clusters([0, 1, 6]).len(), plan.nodes_max()), (2, 6));
        assert_eq!(plan.alpha(&plan.cases[1]), 0.01 / 4.0);
        let one_by_one = Plan { slicing: None, ..plan };
        assert_eq!((one_by_one.groups().len(), one_by_one.nodes_max()), (7, 3));
    }

    #[test]
    fn a_quorum_is_measured_against_the_one_before_and_another_store_against_quorate() {
        let peer = |kind, quorum| Case { system: System::Peer(kind), ..case(quorum) };
        let peers = [peer(PeerKind::Redis, 2), peer(PeerKind::Etcd, 2), peer(PeerKind::Redis, 3)];
        let plan = in_slices([[1, 2, 3].map(case), peers].concat());
        let baselines: Vec<_> = (0..7).map(|number| plan.baseline(number)).collect();
        assert_eq!(baselines, [None, Some(0), Some(1), Some(1), Some(1), Some(3), None]);
        assert_eq!(plan.clusters(0..6).len(), 4, "only Quorate changes its quorum while it runs");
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
            let plan = Plan { repeats: 3, ..in_slices(cases.into()) };
            let order: Vec<_> = plan.steps().iter().map(|steps| steps[0].case).collect();
            assert_eq!((order, plan.nodes_max()), (vec![0, 1, 1, 0, 0, 1], 3));
        }
    }

    #[test]
    fn slow_links_and_low_rates_get_longer_turns_and_a_short_run_has_five() {
        let rounds = |change: fn(&mut Case)| {
            let mut case = case(2);
            change(&mut case);
            Slicing::USUAL.rounds(&[&case]).0
        };
        assert_eq!(rounds(|_| {}), 100);
        assert_eq!(rounds(|case| case.links.push(NodeLink { node: 2, link: "50ms".parse().unwrap() })), 25);
        assert_eq!(
            rounds(|case| case.load.arrivals = Arrivals::Open { per_second: 1.0, spacing: Spacing::Poisson }),
            5
        );
        assert_eq!(rounds(|case| case.load.duration = Duration::from_millis(10)), 5);
    }
}
