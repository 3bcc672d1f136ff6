//! Which cluster a client chooses, if its addresses may lead to several. The first welcome that it accepts binds it.

use std::sync::Arc;

use quorate_protocol::ClusterId;
use quorate_protocol::handshake::Welcome;

use super::nodes::foreign_cluster;
use super::{Route, Server};
use crate::cluster::link::Fitness;
use crate::model::error::Error;

impl Server {
    /// The cluster that this address is known to lead to.
    pub(super) fn known_cluster(&self) -> Option<ClusterId> {
        foreign_cluster(self).or(self.cluster)
    }

    /// Whether the node refuses this client whatever cluster it chooses, for example at the port for replicas.
    fn is_ruled_out(&self) -> bool {
        matches!(self.refusal, Some(Error::HelloRefused { .. })) && foreign_cluster(self).is_none()
    }

    /// Whether the cluster at this address is or may be better than another one with this fitness.
    fn may_be_better(&self, than: Fitness, demands_users: bool) -> bool {
        use Fitness::{AcceptsAny, Refuses, Serves, ShardWaits, Unready};
        match (than, self.fitness) {
            // The connection to a node that has not formed would stay, whatever cluster it forms.
            (Unready, _) | (ShardWaits | AcceptsAny, None) if demands_users => true,
            (AcceptsAny, own) if !demands_users => own == Some(Refuses),
            // The order is strict, so that no two clusters send the client back and forth.
            (_, Some(own)) => own > than,
            (_, None) => than != Serves && self.failure_count == 0 && !self.is_unformed,
        }
    }
}

impl Route {
    /// Whether the client should pass over the server at `index`, whose cluster has this fitness. For that it must be
    /// bound to no cluster, and have an address outside this one that is or may be better.
    pub(crate) fn may_find_better_cluster(
        &self,
        index: usize,
        welcome: &Welcome,
        fitness: Fitness,
        demands_users: bool,
    ) -> bool {
        let may_be_better = |(other_index, server): (usize, &Server)| {
            let is_same_cluster = other_index == index
                || welcome.cluster_id.is_some() && server.known_cluster() == welcome.cluster_id
                || welcome.nodes.iter().any(|node| *node.address == *server.address);
            !is_same_cluster && !server.is_ruled_out() && server.may_be_better(fitness, demands_users)
        };
        self.cluster.is_none()
            && (!welcome.nodes.is_empty() || demands_users)
            && self.servers.iter().enumerate().any(may_be_better)
    }

    /// Notes that the last connection to a server has failed only because the client hoped for a better cluster.
    pub(crate) fn note_unfitness(&mut self, index: usize, cluster: Option<ClusterId>, fitness: Fitness) {
        self.servers[index].cluster = cluster;
        self.servers[index].fitness = Some(fitness);
    }

    pub(crate) fn note_choice(&mut self, fitness: Fitness) {
        self.choice.get_or_insert(fitness);
    }

    /// Returns the fitness that the client's cluster had when the client chose it; none if it had no choice.
    pub(crate) fn choice(&self) -> Option<Fitness> {
        self.choice
    }

    /// Returns the named addresses that may lead to another cluster than the client's, each with that cluster if known.
    pub(crate) fn outside_servers(&self) -> Vec<(Arc<str>, Option<ClusterId>)> {
        let is_outside = |server: &&Server| {
            let is_inside = self.cluster.is_some() && server.known_cluster() == self.cluster;
            server.is_named_by_caller && !is_inside && !server.is_ruled_out()
        };
        let outside = self.servers.iter().filter(is_outside);
        outside.map(|server| (server.address.clone(), server.known_cluster())).collect()
    }
}
