//! The floor of a write's latency: how long a write takes on an idle machine if the server itself needs no
//! time.
//!
//! A report gives the measured latency as a multiple of the floor: "measured p50 is 3.1 × the floor". This
//! shows how much of the latency comes from the machine, and how much Quorate and the load add.
//!
//! The floor is a sum of the times of round trips and syncs, which were measured before the run. It uses the
//! 10th percentile of each. Medians would be too high for two reasons: they rise when the machine is busy,
//! and a write waits only for the quickest followers. If the machine was busy while these times were
//! measured, the latency in a run can be slightly below the floor.
//!
//! The floor leaves out the processor time of client and server, and waiting for other writes. It includes
//! only those wake-ups of threads that are part of a round trip. It also ignores that nodes may share a
//! disk, or have one that is slower than the others.

use std::time::Duration;

use quorate_protocol::Durability;
use serde::{Deserialize, Serialize};

use crate::model::report::Environment;

/// The times from which the lowest possible latency of a write is computed, in microseconds. Round trips and
/// syncs are measured before the runs. The delays come from the plan.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FloorInputs {
    /// 10th percentile of round trips between two threads of this machine.
    pub loopback_rtt_us: u64,
    /// 10th percentile of syncs on the fastest disk of the nodes.
    pub sync_us: u64,
    /// For each follower, the one-way delay that the plan adds between the follower and the leader. The order
    /// does not matter.
    pub follower_delay_us: Vec<u64>,
}

/// The lowest latency that a write can have with the settings of one case.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LatencyFloor {
    /// Time from a client's call to its answer, in microseconds. This is the sum of the parts.
    pub latency_us: u64,
    /// The parts, in the order in which they happen. Parts that take no time are left out.
    pub parts: Vec<FloorPart>,
}

/// One part of the lowest possible latency, such as a sync.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FloorPart {
    /// What takes this time, in words.
    pub name: String,
    /// Duration in microseconds.
    pub us: u64,
}

impl FloorInputs {
    /// Takes the times of a round trip and a sync from `environment`. `follower_delay_us` has the planned
    /// delay between the leader and each follower.
    pub fn new(environment: &Environment, follower_delay_us: Vec<u64>) -> Self {
        let sync_us = environment.disks().iter().map(|disk| disk.fsync.p10_us).min().unwrap_or_default();
        Self { loopback_rtt_us: environment.loopback.p10_us, sync_us, follower_delay_us }
    }
}

impl LatencyFloor {
    /// The lowest possible latency of writes that are acknowledged once `quorum` replicas have them, the
    /// leader included. None if `quorum` is 0 or exceeds the number of replicas.
    pub fn of(quorum: u8, durability: Durability, inputs: &FloorInputs) -> Option<Self> {
        let sync_us = match durability {
            Durability::Fsync => inputs.sync_us,
            Durability::Os => 0,
        };
        let mut parts = vec![("client and leader, there and back", inputs.loopback_rtt_us)];
        // The leader begins its own sync when it sends the entry to its followers. A follower can begin its
        // sync only after it has received the entry. So the leader's sync ends earlier and adds nothing to
        // the latency.
        match usize::from(quorum).checked_sub(1)? {
            0 => parts.push(("the leader's sync", sync_us)),
            followers => {
                let delay_us = nth_smallest(&mut inputs.follower_delay_us.clone(), followers)?;
                parts.push(("leader and the deciding follower, there and back", inputs.loopback_rtt_us));
                parts.push(("added delay of that follower's link, both ways", delay_us.saturating_mul(2)));
                parts.push(("that follower's sync, while the leader syncs too", sync_us));
            }
        }
        Some(Self::sum(parts))
    }

    /// Adds the emulated round trip between the clients and the leader.
    pub(crate) fn with_client_round_trip(self, time: Duration) -> Self {
        let added = ("added delay of the client's link, both ways", time.as_micros() as u64);
        let others = self.parts.iter().map(|part| (part.name.as_str(), part.us));
        Self::sum([added].into_iter().chain(others).collect())
    }

    fn sum(parts: Vec<(&str, u64)>) -> Self {
        let latency_us = parts.iter().fold(0, |sum: u64, (_, us)| sum.saturating_add(*us));
        let parts = parts.into_iter().filter(|(_, us)| *us > 0);
        Self { latency_us, parts: parts.map(|(name, us)| FloorPart { name: name.to_owned(), us }).collect() }
    }

    /// `measured_us` divided by the lowest possible latency, rounded to a tenth. None if the lowest possible
    /// latency is 0.
    pub fn multiple(&self, measured_us: u64) -> Option<f64> {
        (self.latency_us > 0).then(|| (measured_us as f64 * 10.0 / self.latency_us as f64).round() / 10.0)
    }
}

/// The n-th smallest number, counted from 1. None if there are fewer than n numbers. This changes the order
/// of `numbers`.
pub(crate) fn nth_smallest(numbers: &mut [u64], n: usize) -> Option<u64> {
    let index = n.checked_sub(1).filter(|index| *index < numbers.len())?;
    Some(*numbers.select_nth_unstable(index).1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::report::sample::environment;

    /// The lowest possible latency of a write if a round trip takes 50 µs and a sync 120 µs.
    fn floor(quorum: u8, durability: Durability, follower_delay_us: &[u64]) -> Option<LatencyFloor> {
        let follower_delay_us = follower_delay_us.to_vec();
        let inputs = FloorInputs { loopback_rtt_us: 50, sync_us: 120, follower_delay_us };
        LatencyFloor::of(quorum, durability, &inputs)
    }

    fn parts_us(floor: &LatencyFloor) -> Vec<u64> {
        floor.parts.iter().map(|part| part.us).collect()
    }

    #[test]
    fn one_of_three_waits_for_the_client_and_the_leaders_disk() {
        let floor = floor(1, Durability::Fsync, &[0, 5_000]).unwrap();
        assert_eq!((floor.latency_us, parts_us(&floor)), (170, vec![50, 120]));
        assert_eq!(floor.parts[1].name, "the leader's sync");
    }

    #[test]
    fn two_of_three_wait_for_the_nearest_follower() {
        let floor = floor(2, Durability::Fsync, &[10_000, 0]).unwrap();
        assert_eq!((floor.latency_us, parts_us(&floor)), (220, vec![50, 50, 120]));
    }

    #[test]
    fn three_of_three_wait_for_the_farthest_follower_and_its_delay_both_ways() {
        let floor = floor(3, Durability::Fsync, &[10_000, 0]).unwrap();
        assert_eq!((floor.latency_us, parts_us(&floor)), (20_220, vec![50, 50, 20_000, 120]));
    }

    #[test]
    fn three_of_five_wait_for_the_second_nearest_follower() {
        let floor = floor(3, Durability::Fsync, &[40_000, 1_000, 30_000, 2_000]).unwrap();
        assert_eq!(floor.latency_us, 50 + 50 + 4_000 + 120);
    }

    #[test]
    fn without_syncs_the_round_trips_are_left() {
        assert_eq!(floor(1, Durability::Os, &[0, 0]).unwrap().latency_us, 50);
        assert_eq!(parts_us(&floor(2, Durability::Os, &[0, 0]).unwrap()), [50, 50]);
    }

    #[test]
    fn a_quorum_that_cannot_be_has_no_floor() {
        assert_eq!(floor(0, Durability::Fsync, &[0, 0]), None);
        assert_eq!(floor(4, Durability::Fsync, &[0, 0]), None);
        assert!(floor(1, Durability::Fsync, &[]).is_some());
    }

    #[test]
    fn a_distant_client_adds_its_round_trip() {
        let near = floor(1, Durability::Fsync, &[0, 0]).unwrap();
        let far = near.clone().with_client_round_trip(Duration::from_millis(10));
        assert_eq!((far.latency_us, parts_us(&far)), (10_170, vec![10_000, 50, 120]));
        assert_eq!(near.clone().with_client_round_trip(Duration::ZERO), near);
    }

    #[test]
    fn the_probes_undisturbed_times_are_what_counts() {
        let inputs = FloorInputs::new(&environment(), vec![0, 500]);
        assert_eq!(
            inputs,
            FloorInputs { loopback_rtt_us: 40, sync_us: 100, follower_delay_us: vec![0, 500] }
        );
    }

    #[test]
    fn a_measured_latency_is_so_many_times_the_floor() {
        let floor = floor(2, Durability::Fsync, &[0, 0]).unwrap();
        assert_eq!([682, 220, 100, 0].map(|us| floor.multiple(us)), [3.1, 1.0, 0.5, 0.0].map(Some));
        let nothing = LatencyFloor { latency_us: 0, parts: Vec::new() };
        assert_eq!(nothing.multiple(682), None);
    }

    #[test]
    fn a_floor_adds_up_and_reads_back_from_its_json() {
        let floor = floor(3, Durability::Fsync, &[7, 11]).unwrap();
        assert_eq!(floor.latency_us, parts_us(&floor).iter().sum::<u64>());
        let json = serde_json::to_string(&floor).unwrap();
        assert_eq!(serde_json::from_str::<LatencyFloor>(&json).unwrap(), floor);
    }
}
