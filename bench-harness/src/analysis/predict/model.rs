//! The simulation behind predicted latencies: single writes, with a client beside the leader.
//!
//! The leader syncs a write while it sends the write to its followers. A follower's copy counts when the
//! follower has synced it and its acknowledgement has arrived. The module [`floor`](crate::model::floor) computes
//! the lowest possible latency in the same way, with the quickest times instead of random ones.

use fastrand::Rng;
use quorate_protocol::Quorums;
use serde::Serialize;

use super::costs::{Costs, Times};
use super::failures::Failures;
use crate::model::distances::link_between;
use crate::model::floor::nth_smallest;
use crate::model::plan::LinkSettings;
use crate::model::plan::NodeLink;

/// How many writes are simulated for each possible leader. This gives 100 writes above the 99th percentile,
/// enough for a stable value.
const WRITES: usize = 10_000;

/// Fixed seed of the simulation's random numbers, so that equal settings always give the same prediction.
const SEED: u64 = 1;

/// The prediction for one number of replicas.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub(crate) struct ClusterPrediction {
    /// Number of replicas (m).
    pub(crate) replicas: u8,
    /// The configured leader. None if the nodes elect one.
    pub(crate) leader: Option<u8>,
    /// Links with a delay.
    pub(crate) links: Vec<NodeLink>,
    /// One prediction for each acknowledgement quorum.
    pub(crate) quorums: Vec<QuorumPrediction>,
}

/// The prediction for one acknowledgement quorum.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub(crate) struct QuorumPrediction {
    /// Acknowledgement quorum (n).
    pub(crate) quorum: u8,
    #[serde(flatten)]
    pub(crate) failures: Failures,
    /// The latency of writes with each possible leader.
    pub(crate) latencies: Vec<Latency>,
}

/// The latency of writes with one leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
pub(crate) struct Latency {
    pub(crate) leader: u8,
    pub(crate) p50_us: u64,
    pub(crate) p99_us: u64,
}

/// Predicts latencies and failures of a cluster at each of these quorums, which must all have the same number
/// of replicas. An error names the command-line option to change.
pub(crate) fn predict(
    quorums: &[Quorums],
    leader: Option<u8>,
    links: &[NodeLink],
    costs: &Costs,
) -> Result<ClusterPrediction, String> {
    let replicas = quorums.first().map_or(0, |quorums| quorums.replicas());
    let leaders = leader.map_or(1..=replicas, |leader| leader..=leader);
    let by_leader: Vec<_> =
        leaders.filter_map(|node| Some((node, latencies(node, replicas, links, costs)?))).collect();
    if by_leader.is_empty() {
        let leader = leader.map_or_else(String::new, |leader| format!(" with leader {leader}"));
        return Err(format!(
            "--from: the report lacks the lag of a follower, which a prediction for {replicas} replicas{leader} \
             needs: leave out --replicas and --leader, or choose another report"
        ));
    }
    let of_quorum = |quorums: &Quorums| {
        let latency = |(leader, latencies): &(u8, Vec<[u64; 2]>)| {
            let [p50_us, p99_us] = latencies[usize::from(quorums.quorum()) - 1];
            Latency { leader: *leader, p50_us, p99_us }
        };
        QuorumPrediction {
            quorum: quorums.quorum(),
            failures: Failures::of(*quorums, leader.is_some()),
            latencies: by_leader.iter().map(latency).collect(),
        }
    };
    Ok(ClusterPrediction {
        replicas,
        leader,
        links: links.iter().filter(|link| link.node <= replicas).cloned().collect(),
        quorums: quorums.iter().map(of_quorum).collect(),
    })
}

/// Simulates writes with one leader. Returns the median and the 99th percentile of their latency for each
/// quorum, beginning with 1. None if the times of a follower are unknown.
pub(crate) fn latencies(
    leader: u8,
    replicas: u8,
    links: &[NodeLink],
    costs: &Costs,
) -> Option<Vec<[u64; 2]>> {
    let path = |node| Some((link_between(links, leader, node), costs.follower(leader, node)?));
    let paths = (1..=replicas).filter(|node| *node != leader).map(path);
    let mut paths: Vec<(LinkSettings, &[Times])> = paths.collect::<Option<_>>()?;
    // Sorting the followers by delay and jitter makes their node numbers irrelevant. Two leaders with equal
    // links then use the same random numbers for each link, and get the same predicted latency.
    paths.sort_by_key(|(link, _)| (link.delay, link.jitter));
    let mut random = Rng::with_seed(SEED);
    let mut latencies = vec![Vec::new(); usize::from(replicas)];
    for _ in 0..WRITES {
        let client_us = costs.client.draw(&mut random);
        let leader_us = costs.sync(leader).draw(&mut random);
        let shared = costs.are_slow_together.then(|| random.f64());
        let mut followers_us: Vec<u64> =
            paths.iter().map(|(link, parts)| follower_us(link, parts, shared, &mut random)).collect();
        for (quorum, latencies) in (1..).zip(&mut latencies) {
            latencies.push(client_us + held_us(quorum, leader_us, &mut followers_us)?);
        }
    }
    let percentiles = |mut latencies: Vec<u64>| {
        latencies.sort_unstable();
        [50, 99].map(|percent| latencies[WRITES * percent / 100 - 1])
    };
    Some(latencies.into_iter().map(percentiles).collect())
}

/// Simulates the time until the leader knows that a follower holds the write. This is a round trip on `link`,
/// plus one time drawn at random from each distribution in `parts`. If `shared` is given, the times are taken
/// at that quantile instead, so that all followers are slow or fast together.
fn follower_us(link: &LinkSettings, parts: &[Times], shared: Option<f64>, random: &mut Rng) -> u64 {
    let ways_us = way_us(link, random) + way_us(link, random);
    parts.iter().fold(ways_us, |sum, part| sum + part.at(shared.unwrap_or_else(|| random.f64())))
}

/// How long a message takes one way.
fn way_us(link: &LinkSettings, random: &mut Rng) -> u64 {
    let [delay, jitter] = [link.delay, link.jitter].map(|time| time.as_micros() as u64);
    delay - jitter + (2.0 * jitter as f64 * random.f64()).round() as u64
}

/// Time until the leader and `quorum` − 1 followers hold a write. None if the cluster has fewer replicas.
///
/// A real elected leader can commit a write before its own sync ends, if `quorum` followers hold the write.
/// The simulation always waits for the leader's sync. Otherwise its independent random sync times would often
/// let followers finish first, and a larger quorum would wrongly seem faster.
fn held_us(quorum: usize, leader_us: u64, followers_us: &mut [u64]) -> Option<u64> {
    if quorum == 1 {
        return Some(leader_us);
    }
    Some(leader_us.max(nth_smallest(followers_us, quorum - 1)?))
}

#[cfg(test)]
mod tests {
    use quorate_protocol::Durability;

    use super::*;
    use crate::model::floor::{FloorInputs, LatencyFloor};

    fn costs(round_trip_us: u64, sync_us: u64) -> Costs {
        Costs::alike(Times::constant(round_trip_us), Times::constant(sync_us), Vec::new())
    }

    fn links(links: &[&str]) -> Vec<NodeLink> {
        links.iter().map(|link| link.parse().unwrap()).collect()
    }

    /// Median and 99th percentile of the latency at each quorum, if node `leader` leads and a sync takes a
    /// millisecond. `far` has the slow links.
    fn latencies_with(leader: u8, replicas: u8, far: &[&str]) -> Vec<[u64; 2]> {
        latencies(leader, replicas, &links(far), &costs(0, 1_000)).unwrap()
    }

    #[test]
    fn one_copy_takes_the_leaders_sync_and_all_copies_wait_for_the_slowest() {
        let latencies = latencies_with(1, 3, &["2=5ms", "3=40ms"]);
        assert_eq!(latencies, [[1_000; 2], [11_000; 2], [81_000; 2]]);
    }

    #[test]
    fn one_slow_follower_does_not_matter_for_two_of_three() {
        assert_eq!(latencies_with(1, 3, &["3=40ms"])[1], [1_000; 2]);
    }

    #[test]
    fn a_leader_far_away_waits_for_its_own_link() {
        let far = ["2=5ms", "3=40ms"];
        assert_eq!(latencies_with(3, 5, &far)[1..], [[81_000; 2]; 4]);
        assert_eq!(latencies_with(4, 5, &far), latencies_with(1, 5, &far));
    }

    #[test]
    fn jitter_is_drawn_for_each_way() {
        let [p50_us, p99_us] = latencies_with(1, 2, &["2=10ms±5ms"])[1];
        assert!(
            (20_700..21_300).contains(&p50_us) && (29_000..30_200).contains(&p99_us),
            "{p50_us} {p99_us}"
        );
    }

    #[test]
    fn a_larger_quorum_is_never_faster_even_if_the_leaders_disk_is_slow() {
        let held = |leader_us| [1, 2, 3].map(|quorum| held_us(quorum, leader_us, &mut [7, 5]));
        assert_eq!(held(100), [100, 100, 100].map(Some));
        assert_eq!(held(6), [6, 6, 7].map(Some));
        assert_eq!(held_us(4, 100, &mut [7, 5]), None);
    }

    #[test]
    fn with_constant_times_the_prediction_is_the_floor() {
        let far = links(&["2=5ms", "4=1ms", "5=40ms"]);
        let latencies = latencies(1, 5, &far, &costs(50, 120)).unwrap();
        let follower_delay_us = vec![5_000, 0, 1_000, 40_000];
        let inputs = FloorInputs { loopback_rtt_us: 50, sync_us: 120, follower_delay_us };
        for (quorum, latency) in (1..).zip(latencies) {
            let floor = LatencyFloor::of(quorum, Durability::Fsync, &inputs).unwrap();
            assert_eq!(latency, [floor.latency_us; 2], "n = {quorum}");
        }
    }
}
