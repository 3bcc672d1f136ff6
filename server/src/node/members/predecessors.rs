//! Notices a split brain: nodes still run in a cluster that this one has taken over from.
//!
//! The old nodes keep connecting to this node, which was one of their members. Neither side stops serving, as the
//! takeover may have been a drill or a mistake.

use std::collections::BTreeMap;

use quorate_protocol::handshake::{HelloRefusal, ReplicaIdentity};
use quorate_protocol::health::{Problem, ProblemKind};
use quorate_protocol::{ClusterId, NodeId, reason};

use crate::replica::Time;

/// A node that is refused reconnects each second. After this long without an attempt, it counts as stopped.
const GONE_AFTER: Time = Time::from_secs(10);

#[derive(Debug, Default)]
pub(crate) struct Predecessors {
    clusters: Vec<ClusterId>,
    /// The client address of each node that has called, and when it did.
    callers: BTreeMap<NodeId, (String, Option<Time>)>,
}

impl Predecessors {
    pub(crate) fn new(clusters: Vec<ClusterId>) -> Self {
        Self { clusters, callers: BTreeMap::new() }
    }

    /// Refuses a node of a predecessor, and remembers it.
    pub(super) fn check(&mut self, own: NodeId, peer: &ReplicaIdentity) -> Result<(), HelloRefusal> {
        if !peer.stored.is_some_and(|cluster| self.clusters.contains(&cluster)) {
            self.callers.retain(|_, (address, _)| *address != peer.advertise);
            return Ok(());
        }
        self.callers.insert(peer.node, (peer.advertise.clone(), None));
        Err(reason::split_brain(own))
    }

    /// Called at each heartbeat interval.
    pub(crate) fn watch(&mut self, now: Time) {
        self.callers.retain(|_, (_, called)| now < *called.get_or_insert(now) + GONE_AFTER);
    }

    pub(crate) fn problem(&self) -> Option<Problem> {
        let addresses = self.callers.values().map(|(address, _)| address.clone());
        let addresses = addresses.reduce(|all, next| format!("{all}, {next}"))?;
        let text = format!(
            "the cluster that this node has taken over from still runs at {addresses}, and may take writes there: \
             stop those nodes"
        );
        Some(Problem::new(ProblemKind::SplitBrain, None, text))
    }
}
