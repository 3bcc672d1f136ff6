//! What a seed decides for an ordinary day. The application's load and timeout follow from the rest, so that it fits.

use quorate_protocol::Quorums;

use crate::sim::cluster::load::application::{OVERHEAD_BYTES, Profile, TIMEOUT};
use crate::sim::cluster::load::bottleneck::Bottleneck;
use crate::sim::cluster::load::healthy_plan;
use crate::sim::world::plan::Plan;
use crate::sim::world::seed::{MILLISECOND, Moment, SECOND, below, one_in, one_of};

/// What lasts all day.
pub(super) const CONDITIONS: [&str; 10] = [
    BULK_WRITER,
    FLOOD,
    FAR_CLIENT,
    VARYING_ROUND_TRIP,
    FAR_NODES,
    SLOW_SYNCS,
    PACKET_LOSS,
    SHARED_DISKS,
    LOCK,
    WATCH,
];
pub(super) const BULK_WRITER: &str = "days with a bulk writer";
pub(super) const FLOOD: &str = "days with another client's flood";
const FAR_CLIENT: &str = "days with a far client";
const VARYING_ROUND_TRIP: &str = "days with a varying round trip";
const FAR_NODES: &str = "days with far nodes";
const SLOW_SYNCS: &str = "days with slow syncs";
pub(super) const PACKET_LOSS: &str = "days with packet loss";
pub(super) const SHARED_DISKS: &str = "days with other programs on the disks";
pub(super) const LOCK: &str = "days with a lock";
pub(super) const WATCH: &str = "days with a watch";

/// What happens to one node at a time.
#[derive(Clone, Copy, Debug)]
pub(super) enum Incident {
    Transfer,
    Restart,
    Kill,
    PowerCut,
    DiskStall,
}

impl Incident {
    const ALL: [Self; 5] = [Self::Transfer, Self::Restart, Self::Kill, Self::PowerCut, Self::DiskStall];
    pub(super) const COUNTED: [&str; 5] =
        ["leadership transfers", "stops", "kills", "power cuts", "stalled disks"];

    /// How long it may take until an election begins.
    fn detection_time(self) -> Moment {
        match self {
            Self::Transfer | Self::Restart | Self::Kill => 0,
            Self::PowerCut => 600 * MILLISECOND,
            Self::DiskStall => 2 * SECOND,
        }
    }
}

#[derive(Debug)]
pub(super) struct Day {
    pub(super) conditions: Vec<&'static str>,
    pub(super) incidents: Vec<Incident>,
    pub(super) bottleneck: Bottleneck,
    pub(super) bytes_per_second: u64,
    pub(super) calls_per_second: u64,
    /// The times of one way: between nodes, from the client, and the most that the queues of others add to that.
    pub(super) node_distance: Moment,
    pub(super) client_distance: Moment,
    pub(super) queue_delay_max: Moment,
    pub(super) sync: Moment,
}

impl Day {
    pub(super) fn draw() -> Self {
        let conditions: Vec<_> = CONDITIONS.into_iter().filter(|_| one_in(4)).collect();
        let time =
            |condition, ms_max| if conditions.contains(&condition) { below(ms_max * MILLISECOND) } else { 0 };
        let has_incidents = one_in(2);
        let incidents = Incident::ALL.into_iter().filter(|_| has_incidents && one_in(3)).collect();
        let bottleneck = one_of(&Bottleneck::ALL);
        // The manual asks for disks that sync 2 MiB within 0.6 s.
        let rates: &[u64] = if bottleneck == Bottleneck::Disks { &[4_000_000] } else { &[250_000, 500_000] };
        Self {
            incidents,
            bottleneck,
            bytes_per_second: one_of(rates),
            calls_per_second: one_of(&[10, 30, 60]),
            node_distance: time(FAR_NODES, 30),
            client_distance: time(FAR_CLIENT, 100),
            queue_delay_max: time(VARYING_ROUND_TRIP, 250),
            sync: MILLISECOND + time(SLOW_SYNCS, 60),
            conditions,
        }
    }

    pub(super) fn has(&self, condition: &str) -> bool {
        self.conditions.contains(&condition)
    }

    pub(super) fn draw_cluster(&self) -> Plan {
        let (m, n) = if one_in(5) { (5, 3) } else { (3, 2) };
        let mut plan = healthy_plan(Quorums::new(m, n).unwrap());
        plan.fault_length = 1500 * MILLISECOND;
        if self.bottleneck == Bottleneck::Disks {
            // These days write so much that they reach the default interval. A short one would follow each batch.
            plan.settings.checkpoint_interval_bytes = 0;
        } else if !self.incidents.is_empty() && one_in(2) {
            // The log is so short that a node needs a checkpoint after some seconds of absence.
            plan.segment_bytes = 64 << 10;
            plan.settings.checkpoint_interval_bytes = 64 << 10;
            plan.settings.tail_bytes_max = 64 << 10;
            plan.settings.log_retention_bytes = 0;
        }
        plan
    }

    /// Draws calls that need at most half of an equal share, and alone at most a quarter of their timeout.
    pub(super) fn draw_profile(&self) -> Profile {
        let others = [self.has(BULK_WRITER), self.has(FLOOD), self.has(WATCH), !self.incidents.is_empty()];
        let share = self.bytes_per_second / (1 + others.into_iter().map(u64::from).sum::<u64>());
        let value_bytes_max = share / 2 / self.calls_per_second - OVERHEAD_BYTES;
        let value_bytes = one_of(&[100, value_bytes_max / 4, value_bytes_max]);
        let timeout = TIMEOUT.max(4 * self.lone_call_time(value_bytes));
        Profile { reads_in_100: one_of(&[0, 0, 50, 80]), timeout, ..Profile::writes(value_bytes) }
    }

    fn lone_call_time(&self, value_bytes: u64) -> Moment {
        let round_trip = 2 * (self.client_distance + self.queue_delay_max).max(self.node_distance);
        let commit = 2 * self.node_distance + self.sync;
        let usual = round_trip + commit + value_bytes * SECOND / self.bytes_per_second;
        // An election takes three rounds, and so do the client's redirection, connection and handshake.
        let failover = |incident: &Incident| incident.detection_time() + 3 * (commit + round_trip);
        usual + self.incidents.iter().map(failover).max().unwrap_or(0)
    }
}
