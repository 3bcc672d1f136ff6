//! Notices that nodes of another cluster take this node for their member, so that two clusters run where one should.
//!
//! After a takeover, these are the old nodes. Both sides report it and go on, as the takeover may be a drill.
//!
//! Otherwise this cluster may have been formed by nodes that have lost their directories, and whose settings lack the
//! members that were added since. That is possible if it began empty, its members have never changed, and it does not
//! list the caller. But the caller may just have a wrong address, so this node counts the signs:
//!
//! - this cluster is new;
//! - it is unused;
//! - it lists all founders of the caller's cluster.
//!
//! With two of them, the node stops serving for good. With one, both sides report a split brain.

use std::collections::BTreeMap;

use quorate_protocol::handshake::{HelloRefusal, ReplicaIdentity};
use quorate_protocol::health::{Problem, ProblemKind};
use quorate_protocol::{ClusterId, NodeId, reason};

use crate::node::effects::Effects;
use crate::replica::{Replica, Time};
use crate::storage::directory::{Identity, Mark, SECOND_CLUSTER};

/// A node that is refused reconnects each second. After this long without an attempt, it counts as stopped.
const GONE_AFTER: Time = Time::from_secs(10);

/// How long a cluster is new. After a power cut, the machines that still have their data may take minutes to boot.
const NEW_FOR: Time = Time::from_secs(600);

/// The age of this node's cluster, unless the node has stopped.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Stage {
    /// The node has started without entries, and its cluster formed at this time, or has not yet.
    New(Option<Time>),
    Established,
    /// The node has begun a second cluster, and serves nothing.
    Stopped,
}

/// What this node would take from its clients if it stopped.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Contents {
    /// It has no keys, and hardly any entries.
    Unused,
    Used,
    /// Any program can pose as a node, and none may lock the users out.
    UsersWithoutTls,
}

/// Why a caller shows a split brain.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Cause {
    Takeover,
    LostDirectory,
}

#[derive(Debug)]
pub(crate) struct SplitBrain {
    /// The clusters that this one has taken over from.
    predecessors: Vec<ClusterId>,
    stage: Stage,
    callers: BTreeMap<NodeId, Caller>,
}

#[derive(Debug)]
struct Caller {
    cause: Cause,
    /// Its address for clients.
    address: String,
    called_at: Option<Time>,
}

impl SplitBrain {
    pub(crate) fn new(predecessors: Vec<ClusterId>, stage: Stage) -> Self {
        let split_brain = Self { predecessors, stage, callers: BTreeMap::new() };
        split_brain.stop_reason().inspect(|reason| tracing::error!("{reason}"));
        split_brain
    }

    /// Refuses a caller that shows a split brain, and stops this node if it has begun a second cluster.
    pub(crate) fn check(
        &mut self,
        own: &Identity,
        replica: &mut Replica,
        contents: Contents,
        peer: &ReplicaIdentity,
        effects: &mut impl Effects,
    ) -> Result<(), HelloRefusal> {
        // An empty node must not join a second cluster, either.
        if self.is_stopped() {
            return Err(refusal_of_stopped(own.node));
        }
        let cause = match self.count_signs(own, replica, contents, peer) {
            _ if peer.stored.is_some_and(|cluster| self.predecessors.contains(&cluster)) => Cause::Takeover,
            0 => {
                self.callers.retain(|_, caller| caller.address != peer.advertise);
                return Ok(());
            }
            2.. if contents != Contents::UsersWithoutTls => {
                self.stop(replica, peer, effects);
                return Err(refusal_of_stopped(own.node));
            }
            _ => Cause::LostDirectory,
        };
        let is_first = self.callers.is_empty();
        self.callers.insert(peer.node, Caller { cause, address: peer.advertise.clone(), called_at: None });
        if is_first && let Some(problem) = self.problem() {
            tracing::error!("{}", problem.text);
        }
        Err(cause.refusal(own.node))
    }

    /// The number of signs that this node has begun a second cluster beside that of `peer`.
    fn count_signs(
        &self,
        own: &Identity,
        replica: &Replica,
        contents: Contents,
        peer: &ReplicaIdentity,
    ) -> usize {
        let is_foreign = peer.formed && peer.stored.is_some_and(|cluster| Some(cluster) != own.cluster_id());
        let is_as_founded = own.is_founder() && own.origin.is_none() && !replica.members().is_configured();
        if !is_foreign || !is_as_founded || replica.nodes().contains(peer.node) {
            return 0;
        }
        let is_new = matches!(self.stage, Stage::New(_));
        let lists_founders = peer.founders.iter().all(|founder| replica.nodes().contains(founder.node));
        [is_new, contents == Contents::Unused, lists_founders].into_iter().filter(|sign| *sign).count()
    }

    fn stop(&mut self, replica: &mut Replica, peer: &ReplicaIdentity, effects: &mut impl Effects) {
        self.stage = Stage::Stopped;
        replica.withdraw();
        let reason = self.stop_reason().expect("the node has stopped");
        tracing::error!(caller = %peer.node, address = peer.advertise, "{reason}");
        if let Err(error) = effects.store_mark(Mark::SecondCluster) {
            tracing::error!(
                "cannot record that this node has stopped, so do not restart it as it is: {error}"
            );
        }
    }

    /// Called at each heartbeat interval.
    pub(crate) fn watch(&mut self, now: Time, is_formed: bool) {
        self.callers.retain(|_, caller| now < *caller.called_at.get_or_insert(now) + GONE_AFTER);
        if is_formed
            && let Stage::New(formed_at) = &mut self.stage
            && now >= *formed_at.get_or_insert(now) + NEW_FOR
        {
            self.stage = Stage::Established;
        }
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.stage == Stage::Stopped
    }

    /// Why this node serves no clients; `None` if it has not stopped.
    pub(crate) fn stop_reason(&self) -> Option<String> {
        self.is_stopped().then(|| {
            format!(
                "this node began a new, empty cluster, but an existing cluster has it as a member, so it serves \
                 nothing. It has probably lost its data directory: stop it, move the directory's files aside, list \
                 all members in its settings, and start it again. Keep the files, which have any writes that it \
                 has acknowledged. If the new cluster is wanted, stop the old nodes instead, delete the file \
                 '{SECOND_CLUSTER}' in the directory, and restart this node"
            )
        })
    }

    pub(crate) fn problem(&self) -> Option<Problem> {
        if let Some(reason) = self.stop_reason() {
            return Some(Problem::new(ProblemKind::SecondCluster, None, reason));
        }
        let addresses =
            Vec::from_iter(self.callers.values().map(|caller| caller.address.as_str())).join(", ");
        let text = match self.callers.values().next()?.cause {
            Cause::Takeover => format!(
                "the cluster that this node has taken over from still runs at {addresses}, and may take writes \
                 there: stop those nodes"
            ),
            Cause::LostDirectory => format!(
                "this node belongs to one cluster, but another at {addresses} has it as a member, too, and may \
                 take writes. If this node has lost its data directory, stop it, move its new files aside, and \
                 list all members in its settings. Otherwise stop those nodes"
            ),
        };
        Some(Problem::new(ProblemKind::SplitBrain, None, text))
    }
}

impl Cause {
    fn refusal(self, node: NodeId) -> HelloRefusal {
        reason::split_brain(&match self {
            Self::Takeover => format!(
                "node {node} has taken over as a new cluster, which gets no writes of the old one. Stop the old \
                 nodes, or node {node} if that was a drill"
            ),
            Self::LostDirectory => format!(
                "node {node} belongs to another cluster, which takes writes. If it has lost its data directory, stop \
                 it, move its new files aside, and list all members in its settings"
            ),
        })
    }
}

fn refusal_of_stopped(node: NodeId) -> HelloRefusal {
    HelloRefusal::OtherSettings(format!(
        "node {node} began a new, empty cluster, and has stopped serving: stop it, move the files of its data \
         directory aside, list all members in its settings, and start it again"
    ))
}
