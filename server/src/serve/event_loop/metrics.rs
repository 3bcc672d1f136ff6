//! The status and the request metrics of a node, for threads other than its event loop.

use std::time::Duration;

use quorate_protocol::extension::Timestamp;
use quorate_protocol::health::Health;
use quorate_protocol::response::Status;
use quorate_protocol::vitals::Timings;
use quorate_protocol::{NodeSet, frame, parse, region};

use super::EventLoop;
use crate::node::{CallMetrics, ShardMetrics};

/// The status and the request metrics of a node at one moment.
pub(crate) struct NodeMetrics {
    /// The status in its encoded form. The `Status` itself would borrow from the node.
    status: Vec<u8>,
    pub(crate) health: Health,
    pub(crate) timings: Timings,
    /// The members whose links work only one way, if the node needs them to take over from its leader.
    pub(crate) needed_links: NodeSet,
    pub(crate) calls: CallMetrics,
    pub(crate) clients: ClientMetrics,
    /// The number of keys that have a deadline, and of those that have expired.
    pub(crate) expiry: (u64, u64),
    pub(crate) shard: Option<ShardMetrics>,
    /// The state of the node's region, the node's time, and the milliseconds by which the latest stamp is ahead.
    pub(crate) region: Option<(region::State, Timestamp, u64)>,
    /// How far the node is behind its leader; `None` if it has not caught up since it started.
    pub(crate) behind: Option<Duration>,
    /// Whether the node refuses requests because it is about to stop.
    pub(crate) is_stopping: bool,
    /// Whether the node should vote, but has a new data directory.
    pub(crate) awaits_admission: bool,
    /// Why the other nodes cannot connect to this one, if its own address shows that.
    pub(crate) out_of_reach: Option<String>,
}

/// The connections of clients at one moment.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ClientMetrics {
    pub(crate) connections: usize,
    /// The limit for `connections`. When it is reached, further clients are refused.
    pub(crate) connections_max: usize,
    /// The earliest time at which the certificate of a connected client expires, in seconds since 1970;
    /// `None` if no client has a certificate.
    pub(crate) certificate_expiry: Option<u64>,
}

impl NodeMetrics {
    /// Creates metrics with the given status and empty request metrics.
    #[cfg(test)]
    pub(crate) fn of(status: &Status<'_>, behind: Option<Duration>) -> Self {
        let mut encoded = Vec::new();
        frame::encode(status, &mut encoded);
        let calls = crate::node::Calls::new(Duration::ZERO).metrics();
        let health = Health::new(quorate_protocol::Incarnation(1), Vec::new(), Vec::new());
        Self {
            status: encoded,
            health,
            timings: Timings::default(),
            needed_links: NodeSet::default(),
            calls,
            clients: ClientMetrics::default(),
            expiry: (0, 0),
            shard: None,
            region: None,
            behind,
            is_stopping: false,
            awaits_admission: false,
            out_of_reach: None,
        }
    }

    pub(crate) fn status(&self) -> Status<'_> {
        parse(&self.status[frame::HEADER_BYTES..]).expect("this program has encoded the status")
    }
}

impl EventLoop {
    /// Reads the node's status and request metrics. The histograms in the status are empty unless
    /// `histograms` is true.
    pub(crate) fn metrics(&self, histograms: bool) -> NodeMetrics {
        let now = self.now();
        let node = self.node.borrow();
        let effects = self.effects.borrow();
        let mut status = Vec::new();
        node.status(now, histograms, |view| frame::encode(&view, &mut status));
        let (connections, connections_max) = self.guard.clients();
        let certificates = effects.clients.values().filter_map(|link| link.certificate.as_ref());
        let certificate_expiry = certificates.map(|(_, expiry)| *expiry).min();
        NodeMetrics {
            status,
            health: node.health(),
            needed_links: node.needed_links(now),
            timings: node.timings(now),
            calls: effects.calls.metrics(),
            clients: ClientMetrics { connections, connections_max, certificate_expiry },
            expiry: node.expiry_metrics(),
            shard: node.shard_metrics(now),
            region: node
                .region(now, &*effects)
                .map(|(own, time)| (own.state(), time, own.stamps_ahead_ms(time))),
            behind: node.behind(now),
            is_stopping: node.is_stopping(),
            awaits_admission: node.awaits_admission(),
            out_of_reach: self.out_of_reach.borrow().clone(),
        }
    }
}
