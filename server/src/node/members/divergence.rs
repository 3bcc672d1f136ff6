//! The last line of defence: finds replicas that have applied different entries, or with different effects (R31).
//!
//! No fault that the rules allow for leads there. A bug does, or a data directory that was edited or set back.
//!
//! Each replica sends its [`Checksum`] to every other one, and judges only by its own comparisons. It does not
//! ask the leader, which may be the one that differs. A replica withdraws if it differs from a majority of the
//! voting members that agree among themselves, and its data directory records that. It goes on sending its
//! checksum, so that the others can name it.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use quorate_protocol::peer::{PeerMessage, Postscript};
use quorate_protocol::{Incarnation, Index, Member, NodeId, NodeSet};

use super::Members;
use crate::node::effects::Effects;
use crate::node::storage::Checksum;
use crate::replica::{Replica, Time};
use crate::storage::directory::Mark;

/// A replica sends its checksum at this interval.
const COMPARE_EVERY: Duration = Duration::from_millis(500);

/// Other replicas have applied other entries than this one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Divergence {
    /// The entries differ at this index or before it; 0 if that is not known any more.
    pub(crate) index: Index,
    /// The replicas whose entries differ from those of this node. May be empty after a restart.
    pub(crate) nodes: NodeSet,
    /// Whether this node differs from a majority. It then neither serves nor votes.
    pub(crate) is_outvoted: bool,
}

impl fmt::Display for Divergence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let nodes = self.nodes.iter().map(|node| format!("node {node}")).collect::<Vec<_>>().join(" and ");
        match self.index {
            0 => write!(f, "the applied entries of this node differ from those of a majority")?,
            index => {
                write!(f, "the applied entries of this node and {nodes} differ, at or before entry {index}")?
            }
        }
        f.write_str(match self.is_outvoted {
            true => {
                ", so this node neither serves nor votes: stop it, and move its data directory aside, which may \
                 hold writes that the others lack. If another node leads, start this one with an empty \
                 directory and all members in its settings, and run 'quorate admit'. If no other can lead, restore \
                 another node's data as a new cluster"
            }
            false => {
                ": start all members. A node that differs from a majority then usually stops serving, and says \
                 how to repair it. If none stops, compare their data with 'quorate-server dump'"
            }
        })
    }
}

/// How this node's checksum compares with those of the other replicas.
#[derive(Debug, Default)]
pub(super) struct Comparisons {
    others: BTreeMap<NodeId, Comparison>,
    sent: Time,
}

/// How the data directory that has last sent a checksum for its node compares with this one.
#[derive(Debug)]
struct Comparison {
    incarnation: Incarnation,
    samples: Vec<(Index, u64)>,
    /// The index up to which a difference was first found. Later samples may not reach back as far.
    differs_at: Option<Index>,
    /// The last index at which the checksums were compared.
    compared: Index,
    /// The nodes from which that directory has last said that it differs, or may differ.
    differs_from: NodeSet,
}

impl Comparisons {
    /// The replicas that differ from this one, each with an index up to which it does.
    fn differing(&self) -> impl Iterator<Item = (Member, Index)> {
        let member = |node: &NodeId, comparison: &Comparison| Member {
            node: *node,
            incarnation: comparison.incarnation,
        };
        self.others
            .iter()
            .filter_map(move |(node, comparison)| Some((member(node, comparison), comparison.differs_at?)))
    }
}

impl Members {
    /// How this node's applied entries differ from those of other replicas; `None` if no difference is known.
    pub(crate) fn divergence(&self, replica: &Replica) -> Option<Divergence> {
        let is_outvoted = replica.has_withdrawn() && !self.split_brain.is_stopped();
        let index = self.comparisons.differing().map(|(_, index)| index).max();
        let nodes = self.comparisons.differing().map(|(member, _)| member.node).collect();
        (is_outvoted || index.is_some()).then(|| Divergence { index: index.unwrap_or(0), nodes, is_outvoted })
    }

    /// Sends this node's checksum to the other replicas, if that is due.
    pub(crate) fn send_checksums(
        &mut self,
        now: Time,
        checksum: &Checksum,
        replica: &Replica,
        effects: &mut impl Effects,
    ) {
        let Some(cluster) = self.identity().cluster_id() else { return };
        if now.saturating_sub(self.comparisons.sent) < COMPARE_EVERY {
            return;
        }
        let own = self.identity().node;
        let Comparisons { others, sent } = &mut self.comparisons;
        *sent = now;
        others.retain(|node, _| replica.nodes().contains(*node));
        for to in self.links.connected.keys() {
            let samples = checksum.samples(others.get(to).map_or(&[], |comparison| &comparison.samples));
            // Another replica takes this node's side only if the two were found equal as far as the difference.
            // If a checkpoint has replaced this node's data since, later comparisons say nothing about it.
            let disputed = others.get(to).and_then(|comparison| comparison.differs_at);
            let disputed = disputed.filter(|index| *index > checksum.first()).unwrap_or(Index::MAX);
            let is_equal =
                |comparison: &Comparison| comparison.differs_at.is_none() && comparison.compared >= disputed;
            let may_differ = |node: &NodeId| *node != own && !others.get(node).is_some_and(is_equal);
            let differs_from = replica.nodes().iter().filter(may_differ).collect();
            let postscript = Postscript::Checksums { samples, differs_from };
            effects.send(*to, &PeerMessage::Stored(cluster), Some(&postscript));
        }
    }

    /// Compares a replica's checksum with that of this node. That replica `differs_from` these nodes, or may.
    pub(crate) fn compare(
        &mut self,
        from: Member,
        samples: Vec<(Index, u64)>,
        differs_from: NodeSet,
        checksum: &Checksum,
        replica: &mut Replica,
        effects: &mut impl Effects,
    ) {
        if !replica.nodes().contains(from.node) {
            return;
        }
        let others = &mut self.comparisons.others;
        let known = others.get(&from.node).filter(|comparison| comparison.incarnation == from.incarnation);
        let known = known.and_then(|comparison| comparison.differs_at);
        let differs_at = known.or_else(|| checksum.first_difference(&samples));
        let compared = checksum.last_in_common(&samples);
        others.insert(
            from.node,
            Comparison { incarnation: from.incarnation, samples, differs_at, compared, differs_from },
        );
        if differs_at.is_none() {
            return;
        }
        // Replicas that differ from each other outvote no node: it may be the only sound one. Nor do replicas
        // that have not compared with each other, so both must have said that they agree.
        let others = &self.comparisons.others;
        let agrees = |node| !differs_from.contains(node) && !others[&node].differs_from.contains(from.node);
        let is_against = |member: &Member| replica.members().has(*member) && agrees(member.node);
        let against = self.comparisons.differing().filter(|(member, _)| is_against(member)).count();
        let is_outvoted =
            known.is_some() && is_against(&from) && against > usize::from(replica.quorums().replicas() / 2);
        let withdraws = is_outvoted && !replica.has_withdrawn();
        if withdraws {
            replica.withdraw();
            if let Err(error) = effects.store_mark(Mark::Diverged) {
                tracing::error!(
                    "cannot record that this node differs, so do not restart it as it is: {error}"
                );
            }
        }
        if withdraws || known.is_none() {
            self.log_divergence(replica);
        }
    }

    pub(crate) fn log_divergence(&self, replica: &Replica) {
        if let Some(divergence) = self.divergence(replica) {
            tracing::error!("{divergence}");
        }
    }
}
