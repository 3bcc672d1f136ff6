//! The parts of a world that are fixed at the start of a run.

use std::ops::RangeInclusive;

use quorate_protocol::{Leadership, NodeSet, Quorums};

use super::ClusterNumber;
use super::drive::DiskPlan;
use super::network::NetworkPlan;
use super::seed::{MICROSECOND, MILLISECOND, Moment, below, one_in};
use crate::node::NodeSettings;
use crate::serve::net::WATCH_OUTPUT_BYTES_MAX;

#[derive(Clone, Debug)]
pub(crate) struct Plan {
    /// The m and n with which each cluster begins.
    pub(crate) clusters: Vec<Quorums>,
    /// The machines of each cluster besides those of its founders. Their nodes wait until they are added.
    pub(crate) spare_machines: u8,
    pub(crate) leadership: Leadership,
    /// The settings of all nodes, apart from their addresses.
    pub(crate) settings: NodeSettings,
    pub(crate) segment_bytes: u64,
    pub(crate) batch_bytes_max: usize,
    /// With this much unsent output, a connection has no room for reads and watches.
    pub(crate) output_bytes_max: usize,
    pub(crate) tick: Moment,
    /// The longest time between an event and the iteration that handles it.
    pub(crate) iteration_delay: Moment,
    pub(crate) network: NetworkPlan,
    pub(crate) disk: DiskPlan,
    /// The average time between two faults, and their average length.
    pub(crate) fault_pause: Moment,
    pub(crate) fault_length: Moment,
}

impl Plan {
    /// Nodes with default settings, on good links and disks.
    pub(crate) fn new(clusters: Vec<Quorums>) -> Self {
        Self {
            clusters,
            spare_machines: 0,
            leadership: Leadership::Elected,
            settings: NodeSettings::new(NodeSet::default()),
            segment_bytes: 256 << 10,
            batch_bytes_max: usize::MAX,
            output_bytes_max: WATCH_OUTPUT_BYTES_MAX,
            // Production ticks more often, which would make the runs expensive.
            tick: 25 * MILLISECOND,
            iteration_delay: 50 * MICROSECOND,
            network: NetworkPlan::default(),
            disk: DiskPlan::default(),
            fault_pause: 800 * MILLISECOND,
            fault_length: 400 * MILLISECOND,
        }
    }

    /// Draws any n. A majority is the most likely, as such a cluster gets most done during faults.
    pub(crate) fn some_quorums(replicas: u8) -> Quorums {
        let quorum = if one_in(2) { replicas / 2 + 1 } else { 1 + below(replicas.into()) as u8 };
        Quorums::new(replicas, quorum).unwrap()
    }

    pub(crate) fn cluster_numbers(&self) -> RangeInclusive<ClusterNumber> {
        1..=self.clusters.len() as ClusterNumber
    }
}
