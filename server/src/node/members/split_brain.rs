//! Notices that nodes of another cluster take this node for their member, so that two clusters run where one should.
//!
//! | this cluster | the caller | result |
//! |---|---|---|
//! | has taken over | is of the cluster that it has taken over from | a split brain is reported |
//! | is new, and began empty | has a number that this cluster lacks | this node stops serving for good |
//! | is older, began empty, and is one node | is of a cluster that one node with this number has founded | a split brain is reported |
//!
//! The last two rows are nodes that have lost their directories, and whose settings lack the members that were added
//! since. Only a new cluster stops: a takeover may be a drill, and an older cluster has data that its users rely on.

use std::collections::BTreeMap;

use quorate_protocol::handshake::{HelloRefusal, ReplicaIdentity};
use quorate_protocol::health::{Problem, ProblemKind};
use quorate_protocol::{ClusterId, NodeId, reason};

use crate::directory::{Identity, Mark, SECOND_CLUSTER};
use crate::node::effects::Effects;
use crate::replica::{Replica, Time};

/// A node that is refused reconnects each second. After this long without an attempt, it counts as stopped.
const GONE_AFTER: Time = Time::from_secs(10);

/// How long a cluster is new. After a power cut, the machines that still have their data may take minutes to boot.
const NEW_FOR: Time = Time::from_secs(600);

/// What a call from another cluster can do to this node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Stage {
    /// The node has started without entries, and its cluster formed at this time, or has not yet.
    New(Option<Time>),
    Established,
    /// Another cluster has called while this one was new.
    Stopped,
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

    /// Refuses a caller that shows a split brain, and stops this node if its cluster is new.
    pub(super) fn check(
        &mut self,
        own: &Identity,
        replica: &mut Replica,
        peer: &ReplicaIdentity,
        effects: &mut impl Effects,
    ) -> Result<(), HelloRefusal> {
        let is_foreign = peer.formed && peer.stored.is_some_and(|cluster| Some(cluster) != own.cluster_id());
        let is_as_founded = own.is_founder() && own.origin.is_none() && !replica.members().is_configured();
        let is_unlisted = is_foreign && is_as_founded && !replica.nodes().contains(peer.node);
        let has_same_founder =
            own.members.len() == 1 && peer.founders.iter().map(|founder| founder.node).eq([own.node]);
        let cause = match self.stage {
            _ if peer.stored.is_some_and(|cluster| self.predecessors.contains(&cluster)) => Cause::Takeover,
            Stage::New(_) if is_unlisted => {
                self.stop(replica, peer, effects);
                return Err(refusal_of_stopped(own.node));
            }
            Stage::Stopped if is_foreign => return Err(refusal_of_stopped(own.node)),
            Stage::Established if is_unlisted && has_same_founder => Cause::LostDirectory,
            _ => {
                self.callers.retain(|_, caller| caller.address != peer.advertise);
                return Ok(());
            }
        };
        let is_first = self.callers.is_empty();
        self.callers.insert(peer.node, Caller { cause, address: peer.advertise.clone(), called_at: None });
        if is_first && let Some(problem) = self.problem() {
            tracing::error!("{}", problem.text);
        }
        Err(cause.refusal(own.node))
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
                 all members in its settings, and start it again. If the new cluster is wanted, stop the old nodes \
                 instead, delete the file '{SECOND_CLUSTER}' in the directory, and restart this node"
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
                "this node runs as a cluster of its own, but the cluster at {addresses} has it as a member, and may \
                 take writes, too. If this node has lost its data directory, stop it, move its new files aside, and \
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
                "node {node} runs as a cluster of its own, and takes writes. If it has lost its data directory, stop \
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
