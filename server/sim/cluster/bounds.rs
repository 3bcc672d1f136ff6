//! Checks after every iteration that the queues and the memory of a node stay within its settings.
//!
//! Two limits are out of reach of a run and not checked here: the 65,536 sessions, and the buffers of
//! sockets.

use quorate_protocol::limits::APPEND_BYTES_MAX;

use super::Cluster;
use crate::replica::Replica;
use crate::sim::world::network::Host;

/// Bytes by which a queue may exceed its limit: the last accepted entry, and the entries that leaders append
/// by themselves.
const OVER_BYTES_MAX: usize = 3 << 10;

impl Cluster {
    pub(super) fn check_bounds(&self, host: Host) {
        let Some(replica) = self.machines[host].replica() else {
            return;
        };
        match replica.is_leader() {
            true => self.check_leader(host, replica),
            false => self.check_follower(host, replica),
        }
    }

    fn check_leader(&self, host: Host, replica: &Replica) {
        let (id, settings) = (host + 1, &self.plan.settings);
        let inherited = self.machines[host].model.inherited_bytes;
        let bytes_max = settings.uncommitted_bytes_max + inherited + OVER_BYTES_MAX;
        let uncommitted = replica.bytes_above(replica.commit());
        assert!(
            uncommitted <= bytes_max,
            "node {id} has appended {uncommitted} bytes that are not committed"
        );
        let pending = replica.bytes_above(replica.commit().min(replica.durable()));
        assert!(pending <= bytes_max, "node {id} has {pending} bytes that wait for its own disk");
        for (node, _) in replica.followers() {
            let in_flight = replica.in_flight_bytes(node);
            assert!(
                in_flight <= settings.window_bytes_max + APPEND_BYTES_MAX,
                "node {id} has sent node {node} {in_flight} bytes that it has not acknowledged"
            );
        }
    }

    /// Checks the number of bytes that a follower has received, but not applied. A leader limits both the
    /// uncommitted entries and the entries that it sends without an acknowledgement.
    fn check_follower(&self, host: Host, replica: &Replica) {
        let settings = &self.plan.settings;
        let bytes_max = settings.uncommitted_bytes_max + settings.window_bytes_max + APPEND_BYTES_MAX;
        let waiting = replica.bytes_above(replica.applied());
        assert!(
            waiting <= bytes_max,
            "node {} has received {waiting} bytes that it has not applied",
            host + 1
        );
    }
}
