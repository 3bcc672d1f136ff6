//! Which cluster a client chooses, if its addresses may lead to several. The first welcome that it accepts binds it.

use quorate_protocol::ClusterId;
use quorate_protocol::handshake::Welcome;

use super::nodes::foreign_cluster;
use super::{Route, Server};
use crate::cluster::link::{Fitness, Service};
use crate::model::settings::UsersDemand;

impl Route {
    /// Whether the client should pass over the server at `index`, whose cluster has this fitness. For that it must be
    /// bound to no cluster, and have an address outside this one that is or may be better.
    pub(crate) fn may_find_better_cluster(
        &self,
        index: usize,
        welcome: &Welcome,
        fitness: Fitness,
        demand: UsersDemand,
    ) -> bool {
        let serves = fitness.service == Service::Serves;
        let is_good_enough = serves && (fitness.has_users || demand == UsersDemand::None);
        let waits_for_all = demand == UsersDemand::Required && !fitness.has_users;
        let is_inherited_cluster = welcome.cluster_id == self.inherited_cluster;
        let may_be_better = |(other_index, server): (usize, &Server)| {
            let is_same_cluster = other_index == index
                || is_inherited_cluster && server.is_inherited && self.servers[index].is_inherited
                || welcome.nodes.iter().any(|node| *node.address == *server.address);
            let is_untried = server.failure_count == 0 && !server.is_unformed;
            // The order is strict, so that no two clusters send the client back and forth.
            let is_better = match server.fitness {
                Some(other) => other > fitness || other == fitness && serves && other_index < index,
                None => waits_for_all || is_untried && !is_good_enough,
            };
            !is_same_cluster && is_better
        };
        // A node that has not formed binds no client, but its connection stays when it forms.
        self.cluster.is_none()
            && (!welcome.nodes.is_empty() || demand == UsersDemand::Required)
            && self.servers.iter().enumerate().any(may_be_better)
    }

    pub(crate) fn note_fitness(&mut self, index: usize, fitness: Fitness) {
        self.servers[index].fitness = Some(fitness);
    }

    /// Returns the positions of the named servers that are not known to be in the client's cluster, each with the other
    /// cluster that has last answered there.
    pub(crate) fn outside_servers(&self) -> Vec<(usize, Option<ClusterId>)> {
        let is_inherited_cluster = self.cluster.is_none_or(|cluster| Some(cluster) == self.inherited_cluster);
        let is_outside = |server: &Server| {
            let is_inside = server.node.is_some()
                || server.last_node.is_some()
                || server.is_inherited && is_inherited_cluster;
            server.is_named_by_caller && (!is_inside || foreign_cluster(server).is_some())
        };
        let outside = self.servers.iter().enumerate().filter(|(_, server)| is_outside(server));
        outside.map(|(index, server)| (index, foreign_cluster(server))).collect()
    }
}
