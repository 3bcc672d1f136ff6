//! The settings of a node that gets an empty directory (R26). They list the members and the n of any time at which the
//! node had a vote, or only machines that are gone. The node keeps them, and must join the cluster all the same.
//!
//! # Omissions
//!
//! - Settings that list only empty nodes. These found a second cluster, and the oracle knows only one history.
//!   `node/tests/second_cluster.rs` covers them.
//! - `--join`, whose directory is made before the node starts.

use quorate_protocol::{NodeId, NodeSet};

use super::counts::Happened;
use super::{Cluster, Machine, host_of};
use crate::node::CALLERS_FOLLOWED_AFTER;
use crate::sim::node::node_id;
use crate::sim::world::faults::some_kept;
use crate::sim::world::machine::{Listed, founder};
use crate::sim::world::network::Host;
use crate::sim::world::seed::{MILLISECOND, Moment, below, count, count_if, micros, one_in, one_of};
use crate::storage::directory::Identity;

/// A node whose address leads nowhere.
const GONE: u8 = 9;

impl Cluster {
    pub(super) fn draw_settings(&mut self, host: Host) {
        if self.workload.changes.is_none() {
            return;
        }
        let own = self.machines[host].id;
        let known = &self.oracle.configurations;
        let has_data = |node: NodeId| node != own && self.machines[host_of(node)].has_formed;
        let mut choices: Vec<Listed> = known.changes().map(|index| known.at(index).listed()).collect();
        choices.retain(|listed| listed.nodes.contains(own) && listed.nodes.iter().any(has_data));
        choices.dedup();
        let listed = match choices.is_empty() || one_in(6) {
            true => Listed::with_majority(NodeSet::from_iter([own, node_id(GONE)])),
            false => one_of(&choices),
        };
        self.machines[host].listed = listed;
        self.node_note(host, || format!("has other settings: {listed:?}"));
    }

    /// Checks the identity that a node has stored. If the node has joined with it, it may be killed at once.
    pub(super) fn check_identity(&mut self, host: Host, identity: &Identity) {
        let machine = &self.machines[host];
        if self.is_founder(machine) {
            return;
        }
        let known = &self.oracle.configurations;
        let founders = known.at(0);
        assert!(
            identity.formed
                && identity.quorums == founders.quorums()
                && founders.voters().eq(identity.founders()),
            "{machine} does not join the cluster, but stores {identity:?}"
        );
        if self.workload.changes.is_none() || machine.incarnation == founder(host) {
            return;
        }
        count(match machine.listed {
            listed if listed.nodes.contains(node_id(GONE)) => Happened::JoinsThroughCallers,
            listed if listed == known.newest().listed() => Happened::JoinsWithTodaysSettings,
            listed if listed == founders.listed() => Happened::JoinsWithFoundingSettings,
            _ => Happened::JoinsWithLaterSettings,
        });
        count_if(host >= self.founders(), Happened::JoinsOfReplacedAddedNodes);
        count_if(host == 0 && self.founders() == 1, Happened::JoinsOfReplacedOnlyFounders);
        if one_in(3) {
            self.during_faults(below(one_of(&[2, 50]) * MILLISECOND), move |cluster| {
                count(Happened::KillsAfterJoins);
                cluster.crash(host, Some(some_kept()));
            });
        }
    }

    /// The time that a member may need to join, because its settings lack nodes that would accept it.
    pub(super) fn wait_for_callers(&self) -> Moment {
        let members = self.oracle.configurations.newest();
        let may_wait = |machine: &Machine| {
            !machine.has_formed
                && members.has_host(machine.host)
                && members.among(machine.listed.nodes) < members.voters().count()
        };
        if self.machines.iter().any(may_wait) { micros(CALLERS_FOLLOWED_AFTER) } else { 0 }
    }
}
