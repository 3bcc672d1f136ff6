//! Chooses the server for each call. This is pure logic: its callers report the answers of servers and the
//! failures of connections.
//!
//! The client keeps a list of servers. First come the servers that the caller named, in their order, and then
//! those that other servers have reported. The caller may have named a node by an address that the cluster
//! does not report, for example `localhost` or that of a proxy. The client keeps using such an address. If it
//! stops working, the client also tries the reported one. If the client uses a reported address and the
//! cluster reports a new one, calls go to the new address at once.
//!
//! # Invariants
//!
//! - A server keeps its position in the list. A server that the caller named also keeps its address. When any
//!   other server moves, its new address replaces the old one. When it leaves the cluster, a new node may get
//!   its position.
//! - A server is called *lost* while it does not answer or lags behind. It gets no reads while another one
//!   can answer. It is available again once it has accepted a connection, has answered a read that had
//!   nowhere else to go, or has answered the client's own [probe](Route::next_probe). So no call of the
//!   application has to wait for a hanging server just to find out whether it is available again.
//! - If a node was replaced and its old machine still answers, two servers have the same node number. When
//!   calls for the leader go to the old machine, it says that it does not lead, and the client forgets its
//!   number. So the next call finds the new one.
//! - When a server fails, many calls report it. Only the first report makes calls go to another server. The
//!   later ones change nothing.
//! - A firewall may hide all addresses that the nodes advertise. Once one of them has failed, the search for the leader
//!   waits at none that has never answered. The client dials those [in the background](Route::take_dials).

mod nodes;
mod refusals;

use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_protocol::handshake::{HelloRefusal, NodeAddress, Welcome};
use quorate_protocol::{ClusterId, NodeId};

use crate::model::error::Error;
use crate::model::settings::ReadFrom;
use crate::runtime;

const SERVERS_MAX: usize = 64;

/// How long a measured latency is valid, and how long a lost server is not asked where the leader is.
const MEASUREMENT_AGE_MAX: Duration = Duration::from_secs(5);

/// After this many failed connections in a row, the client also tries the address that the cluster reports
/// for the node. A single failure may be just a broken connection.
const FAILURES_TO_MOVE: u32 = 2;

#[derive(Debug)]
struct Server {
    address: Arc<str>,
    node: Option<NodeId>,
    /// The node that has accepted the last connection. Unlike `node`, no report of another server changes it.
    answered: Option<NodeId>,
    /// The address that the cluster reports for this server. It comes from the server's own handshake, or
    /// before that from another server. None if no server has reported it.
    reported: Option<String>,
    /// Whether the caller has named this server.
    is_named: bool,
    /// Whether the server has ever answered at this address.
    was_reached: bool,
    /// Whether the last connection has broken, or the last attempt to connect has failed or is overdue.
    is_unreachable: bool,
    /// Whether a new connection would lead to the same node: that member advertises this address, and no other does.
    is_dedicated: bool,
    /// Whether the server's last answer to a handshake had no cluster id.
    is_unformed: bool,
    /// The latency of the server's answers, and when it was last measured.
    latency: Option<(Duration, Instant)>,
    /// When the client began to avoid the server, or has last probed it since then. None while the server is
    /// available.
    lost: Option<Instant>,
    /// Whether the client avoids the server only because the server lagged behind: it had not applied an
    /// entry that a read needed.
    was_behind: bool,
    /// Why the client cannot use the server, for example because the server has refused it. None if it may be
    /// used.
    refusal: Option<Error>,
    /// How many connections broke or failed since the server last accepted the client.
    failures: u32,
}

/// The servers, and what is known about them.
#[derive(Debug)]
pub(crate) struct Route {
    servers: Vec<Server>,
    /// The cluster of the first server that was reached. The client refuses servers of other clusters,
    /// because the client's sessions and log positions mean nothing there.
    cluster: Option<ClusterId>,
    is_replaceable: bool,
    /// Whether reads may go to servers that the caller did not name.
    discovers: bool,
    leader: Option<usize>,
    /// The address of the leader, as a server has last reported it.
    leader_address: String,
    /// The server to try while no leader is known.
    cursor: usize,
    /// The next server for [`ReadFrom::Spread`].
    next: usize,
    /// The servers that calls have skipped, and that the client has yet to dial.
    dials: Vec<usize>,
}

impl Server {
    fn new(address: Arc<str>, node: Option<NodeId>) -> Self {
        let reported = node.map(|_| address.to_string());
        Self {
            address,
            node,
            answered: None,
            is_named: reported.is_none(),
            reported,
            was_reached: false,
            is_unreachable: false,
            is_dedicated: false,
            is_unformed: false,
            latency: None,
            lost: None,
            was_behind: false,
            refusal: None,
            failures: 0,
        }
    }

    fn is_lost(&self, now: Instant) -> bool {
        self.lost.is_some_and(|lost| now.saturating_duration_since(lost) < MEASUREMENT_AGE_MAX)
    }

    /// Whether the cluster itself has reported the node at this address. Otherwise the address is one that
    /// only the caller has named, for example that of a proxy.
    fn has_reported_address(&self) -> bool {
        self.reported.as_deref() == Some(&*self.address)
    }

    fn has_introduced_itself_as(&self, node: &NodeAddress) -> bool {
        self.answered == Some(node.node) && self.reported.as_ref() == Some(&node.address)
    }

    /// Whether the client knows this address only from other nodes, and has never had an answer there.
    fn is_unverified(&self) -> bool {
        !self.is_named && !self.was_reached
    }

    /// Whether the server can be asked where the leader is.
    fn is_usable(&self, now: Instant) -> bool {
        self.refusal.is_none() && !self.is_lost(now)
    }
}

impl Route {
    /// Creates the list of servers from the addresses that the caller named. There must be at least one.
    pub(crate) fn new(addresses: &[String], discovers: bool) -> Self {
        let mut route = Self {
            servers: Vec::new(),
            cluster: None,
            is_replaceable: false,
            discovers,
            leader: None,
            leader_address: String::new(),
            cursor: 0,
            next: 0,
            dials: Vec::new(),
        };
        addresses.iter().for_each(|address| route.name(address));
        route
    }

    /// Refuses the servers of any other cluster than this one.
    pub(crate) fn of_cluster(self, cluster: Option<ClusterId>) -> Self {
        Self { cluster, ..self }
    }

    /// Sets whether the client accepts servers whose cluster id differs from the one that it knows.
    pub(crate) fn replaceable(self, is_replaceable: bool) -> Self {
        Self { is_replaceable, ..self }
    }

    /// Adds servers that a map of shards names, as far as there is room.
    pub(crate) fn add(&mut self, addresses: &[String]) {
        let room = SERVERS_MAX.saturating_sub(self.servers.len());
        addresses.iter().take(room).for_each(|address| self.name(address));
    }

    fn name(&mut self, address: &str) {
        if !self.servers.iter().any(|server| *server.address == *address) {
            self.servers.push(Server::new(address.into(), None));
        }
    }

    /// Returns the addresses of all servers, in the order of the list.
    pub(crate) fn addresses(&self) -> impl Iterator<Item = &Arc<str>> {
        self.servers.iter().map(|server| &server.address)
    }

    /// Returns the cluster of the servers; none before a server has reported it.
    pub(crate) fn cluster(&self) -> Option<ClusterId> {
        self.cluster
    }

    /// Returns the known nodes and their addresses.
    pub(crate) fn nodes(&self) -> impl Iterator<Item = (NodeId, Arc<str>)> {
        self.servers.iter().filter_map(|server| Some((server.node?, server.address.clone())))
    }

    /// Returns the position of the leader, if one is known.
    pub(crate) fn leader(&self) -> Option<usize> {
        self.leader
    }

    /// Returns the position of the server for a call that only the leader can answer.
    pub(crate) fn for_leader(&self) -> usize {
        self.leader.unwrap_or(self.cursor)
    }

    /// Returns the position of the server for a read that any replica may answer.
    pub(crate) fn for_read(&mut self, policy: ReadFrom, now: Instant) -> usize {
        match policy {
            ReadFrom::Nearest => self.nearest(now),
            ReadFrom::Spread => self.spread(),
        }
    }

    /// Returns the positions of all servers that may answer reads. Those that the client avoids come last,
    /// beginning with the one that it has avoided for longest.
    pub(crate) fn readers(&self) -> Vec<usize> {
        let mut readers: Vec<_> = (0..self.servers.len()).filter(|at| self.may_answer_reads(*at)).collect();
        readers.sort_by_key(|at| self.servers[*at].lost);
        readers
    }

    /// Returns the positions of the servers that may answer reads, without those that the client avoids.
    pub(crate) fn readable(&self) -> impl Iterator<Item = usize> {
        (0..self.servers.len()).filter(|at| self.is_readable(*at))
    }

    fn is_readable(&self, at: usize) -> bool {
        self.may_answer_reads(at) && self.servers[at].lost.is_none()
    }

    fn may_answer_reads(&self, at: usize) -> bool {
        let server = &self.servers[at];
        self.is_for_reads(server) && server.refusal.is_none() && !self.is_duplicate(at)
    }

    /// Whether an earlier server in the list is the same node, and is available.
    fn is_duplicate(&self, at: usize) -> bool {
        let Some(node) = self.servers[at].node else { return false };
        self.servers[..at].iter().any(|other| other.node == Some(node) && other.lost.is_none())
    }

    /// Returns a server that the client avoids, if its last probe is `pause` ago. The probe finds out whether
    /// the server is [available](Self::mark_available) again.
    pub(crate) fn next_probe(&mut self, now: Instant, pause: Duration) -> Option<usize> {
        let was_lost =
            |server: &Server| server.lost.is_some_and(|lost| now.saturating_duration_since(lost) >= pause);
        let at =
            (0..self.servers.len()).find(|at| was_lost(&self.servers[*at]) && self.may_answer_reads(*at))?;
        self.servers[at].lost = Some(now);
        Some(at)
    }

    /// Whether the client avoids the server because it lagged behind. Reads then return to it only after it
    /// has caught up.
    pub(crate) fn was_behind(&self, at: usize) -> bool {
        self.servers[at].was_behind
    }

    /// Notes that a server is available again, so that the client no longer avoids it.
    pub(crate) fn mark_available(&mut self, at: usize) {
        self.servers[at].lost = None;
        self.servers[at].is_unreachable = false;
    }

    /// Returns the servers to dial in the background. If one of them answers, its welcome brings the calls there.
    pub(crate) fn take_dials(&mut self) -> Vec<usize> {
        std::mem::take(&mut self.dials)
    }

    fn nearest(&mut self, now: Instant) -> usize {
        let is_stale = |server: &Server| {
            server.latency.is_none_or(|(_, at)| now.saturating_duration_since(at) >= MEASUREMENT_AGE_MAX)
        };
        // If a server's latency is unknown or too old, one read goes there to measure it.
        let stale = self.readable().find(|at| is_stale(&self.servers[*at]));
        if let Some(at) = stale {
            let latency = self.servers[at].latency.map_or(Duration::MAX, |(latency, _)| latency);
            self.servers[at].latency = Some((latency, now));
            return at;
        }
        let latency = |at: &usize| self.servers[*at].latency.map(|(latency, _)| latency);
        self.readable().min_by_key(latency).unwrap_or_else(|| self.longest_avoided_server())
    }

    fn spread(&mut self) -> usize {
        for _ in 0..self.servers.len() {
            let at = self.next % self.servers.len();
            self.next = at + 1;
            if self.is_readable(at) {
                return at;
            }
        }
        self.longest_avoided_server()
    }

    fn is_for_reads(&self, server: &Server) -> bool {
        self.discovers || server.is_named
    }

    /// Returns the server for a read when the client avoids all suitable ones: the one that it has avoided
    /// for longest.
    fn longest_avoided_server(&self) -> usize {
        let eligible = (0..self.servers.len())
            .filter(|at| self.is_for_reads(&self.servers[*at]) && !self.is_duplicate(*at));
        eligible.min_by_key(|at| self.servers[*at].lost).unwrap_or_else(|| self.for_leader())
    }

    /// Notes the latency of an answered read.
    pub(crate) fn note_read_latency(&mut self, at: usize, took: Duration, now: Instant) {
        let server = &mut self.servers[at];
        let latency = match server.latency {
            Some((known, _)) if known != Duration::MAX => (known * 7 + took) / 8,
            _ => took,
        };
        server.latency = Some((latency, now));
        server.lost = None;
    }

    /// Notes that a server has accepted the client. Fails if the server belongs to another cluster than the
    /// first server that accepted the client.
    pub(crate) fn welcomed(&mut self, at: usize, welcome: &Welcome) -> Result<(), HelloRefusal> {
        self.check_cluster(welcome)?;
        let own = welcome.nodes.iter().find(|node| node.node == welcome.node);
        // A node that was removed from the cluster does not list itself in `welcome.nodes`. A new node may
        // have the same node number now, so do not identify a removed node by its number.
        let is_member = own.is_some() || welcome.nodes.is_empty();
        let was_skipped = self.servers[at].is_unreachable || self.is_hidden(at);
        let server = &mut self.servers[at];
        server.was_reached = true;
        let is_same_node = server.answered.replace(welcome.node).is_none_or(|node| node == welcome.node);
        server.is_unformed = welcome.cluster_id.is_none();
        server.node = is_member.then_some(welcome.node);
        server.reported = own.map(|own| own.address.clone());
        server.is_dedicated = is_same_node && !server.is_unformed && server.has_reported_address();
        server.refusal = None;
        server.failures = 0;
        self.mark_available(at);
        self.add_reported_nodes(welcome);
        if self.leader == Some(at) && welcome.leader.is_none() {
            // This server is not the leader: a leader names itself in its welcome.
            self.leader = None;
            self.cursor = at;
        }
        if self.leader.is_some() {
            return Ok(());
        }
        self.leader = welcome.leader.as_ref().and_then(|hint| self.follow(at, hint));
        if self.leader.is_none() && was_skipped {
            // Of the servers that are being dialled, the first that answers gets the calls.
            self.cursor = at;
        }
        Ok(())
    }

    /// Whether the client is bound to a cluster. It must then use no server that has not shown that cluster's id.
    pub(crate) fn is_bound(&self) -> bool {
        self.cluster.is_some() && !self.is_replaceable
    }

    /// Whether a server has welcomed the client without the id of its cluster.
    pub(crate) fn is_unformed(&self, at: usize) -> bool {
        self.servers[at].is_unformed
    }

    /// Notes that a server has just shown that it leads.
    pub(crate) fn leads(&mut self, at: usize) {
        self.leader = Some(at);
        self.leader_address = self.servers[at].reported.clone().unwrap_or_default();
    }

    /// Notes which leader another server has named, while the server at `at` is silent.
    pub(crate) fn named_instead_of(&mut self, at: usize, leader: &NodeAddress) {
        if self.servers[at].node != Some(leader.node) {
            self.not_leader(at, Some(leader));
        }
    }

    /// Lets reads go elsewhere until a silent server answers again. Writes go there until another leader is known.
    pub(crate) fn mark_silent(&mut self, at: usize, now: Instant) {
        (self.servers[at].lost, self.servers[at].was_behind) = (Some(now), false);
    }

    fn check_cluster(&mut self, welcome: &Welcome) -> Result<(), HelloRefusal> {
        match welcome.cluster_id {
            Some(id) if *self.cluster.get_or_insert(id) != id && !self.is_replaceable => {
                Err(HelloRefusal::OtherFormation(id))
            }
            _ => Ok(()),
        }
    }

    /// Notes that a server is not the leader. `hint` is the leader that the server has named. That is the server
    /// itself if it was elected while it held its refusal. Returns whether calls now go elsewhere.
    pub(crate) fn not_leader(&mut self, at: usize, hint: Option<&NodeAddress>) -> bool {
        if self.for_leader() != at {
            return true;
        }
        if let Some(hint) = hint.filter(|hint| self.servers[at].has_introduced_itself_as(hint)) {
            self.leader_address.clone_from(&hint.address);
            self.leader = Some(at);
            return false;
        }
        if self.only_has_number_of_leader(at) {
            self.servers[at].node = None;
        }
        self.leader = hint.and_then(|hint| self.follow(at, hint)).filter(|leader| *leader != at);
        if self.leader.is_none() {
            self.advance_leader_search(at);
        }
        self.for_leader() != at
    }

    /// Returns the position of the leader that a server has last named, if the address that the leader advertises
    /// seems [hidden](Self::is_hidden).
    pub(crate) fn leader_out_of_reach(&self) -> Option<usize> {
        let at = self.servers.iter().position(|server| *server.address == *self.leader_address)?;
        let leader = &self.servers[at];
        let is_reached = |server: &Server| server.node == leader.node && server.was_reached;
        (self.is_hidden(at) && !self.servers.iter().any(|other| is_reached(other) && other.lost.is_none()))
            .then_some(at)
    }

    /// Returns the other node to which the address of `leader` has led, as that of a load balancer may.
    pub(crate) fn met_instead_of(&self, leader: &NodeAddress) -> Option<NodeId> {
        let server = self.servers.iter().find(|server| *server.address == *leader.address)?;
        server.answered.filter(|node| *node != leader.node)
    }

    /// Returns the node that has accepted the last connection to a server.
    pub(crate) fn answered(&self, at: usize) -> Option<NodeId> {
        self.servers[at].answered
    }

    /// Returns the node at a position in the list, if it is known.
    pub(crate) fn node(&self, at: usize) -> Option<NodeId> {
        self.servers[at].node
    }

    /// Returns a node that has accepted the client, and is still available.
    pub(crate) fn reached_node(&self) -> Option<NodeId> {
        self.servers
            .iter()
            .filter(|server| server.was_reached && server.lost.is_none())
            .find_map(|server| server.node)
    }

    /// Notes that a server is not ready. A leader is ready after a moment, so calls still go there. Another
    /// replica may have no data for a long time, so calls avoid it. Returns whether calls now go elsewhere.
    fn not_ready(&mut self, at: usize) -> bool {
        (self.leader != Some(at) || self.only_has_number_of_leader(at)) && self.not_leader(at, None)
    }

    /// Whether this server only seems to be the leader. It has the leader's node number, but its own address
    /// differs from the leader's reported address. So it may be an old machine that was replaced.
    fn only_has_number_of_leader(&self, at: usize) -> bool {
        let reported = &self.servers[at].reported;
        self.leader == Some(at) && reported.as_ref().is_some_and(|own| *own != self.leader_address)
    }

    /// Notes that a server has refused the client for having too many connections. So the server's address is right.
    pub(crate) fn turned_away(&mut self, at: usize) {
        self.servers[at].was_reached = true;
    }

    /// Notes that there is no connection to a server. `refusal` is the reason if the next attempt to connect
    /// will fail, too.
    pub(crate) fn lost(&mut self, at: usize, refusal: Option<Error>, now: Instant) {
        self.servers[at].refusal = refusal;
        self.servers[at].failures += 1;
        self.mark_unreachable(at, now);
    }

    /// Notes that a call has got no connection to a server. The attempt to connect may still succeed.
    pub(crate) fn mark_unreachable(&mut self, at: usize, now: Instant) {
        self.servers[at].is_unreachable = true;
        self.avoid(at, now);
    }

    /// Makes the client avoid a server until it is available again.
    pub(crate) fn avoid(&mut self, at: usize, now: Instant) {
        self.mark_silent(at, now);
        if self.for_leader() == at {
            self.leader = None;
            self.advance_leader_search(at);
        }
    }

    /// Makes calls leave a leader that reaches no quorum, because another server may know a newer leader.
    ///
    /// To find the leader, the client asks the server that it asked last time, if that one is available. If
    /// the client asked the next server in the list after each refused write, it would run into a hanging
    /// server again and again.
    pub(crate) fn avoid_without_quorum(&mut self, at: usize, now: Instant) {
        let asked = self.cursor;
        self.avoid(at, now);
        if asked != at && self.servers[asked].is_usable(now) {
            self.cursor = asked;
        }
    }

    /// Notes that a server has not applied an entry that a read needs. Reads go to other servers until it has
    /// applied that entry.
    fn mark_behind(&mut self, at: usize, now: Instant) {
        self.avoid(at, now);
        self.servers[at].was_behind = true;
    }

    /// Notes that a replica answers pings but has not answered a read in time. It may lag behind, so reads go
    /// elsewhere until it has caught up. Writes still go there if it is the leader.
    pub(crate) fn mark_slow(&mut self, at: usize, now: Instant) {
        self.servers[at].lost = Some(now);
        self.servers[at].was_behind = true;
    }

    pub(crate) fn refused_by_all(&self) -> Option<Error> {
        let all = self.servers.iter().all(|server| server.refusal.is_some());
        self.servers.last().filter(|_| all)?.refusal.clone()
    }

    /// Chooses the next server to ask who the leader is, preferably one that the client does not avoid. The
    /// server at `at` could not help, so it comes last.
    ///
    /// The search always continues after the server that was asked last, even if a server has named a leader
    /// meanwhile. So each server gets its turn. This matters if the client cannot reach the leader at the
    /// address that the nodes report, but only at one that the caller has named.
    fn advance_leader_search(&mut self, at: usize) {
        let now = runtime::now();
        let (asked, count) = (self.cursor, self.servers.len());
        let others = (1..=count).map(|step| (asked + step) % count).filter(|other| *other != at);
        // A named address may lead to another node next time.
        let others =
            others.chain([at]).filter(|other| self.servers[*other].is_named || !self.is_duplicate(*other));
        let (mut hidden, others): (Vec<_>, Vec<_>) = others.partition(|other| self.is_hidden(*other));
        let is_usable = |other: &usize| self.servers[*other].is_usable(now);
        let usable = others.iter().copied().find(is_usable);
        // A hidden server is dialled whenever the search could have chosen it.
        hidden.retain(|other| usable.is_none() || is_usable(other));
        self.dials.append(&mut hidden);
        self.cursor = usable.or(others.first().copied()).unwrap_or(at);
    }

    /// Whether a server's address is probably in a network that the client cannot reach.
    fn is_hidden(&self, at: usize) -> bool {
        self.servers[at].is_unverified()
            && self.servers.iter().any(|server| server.is_unverified() && server.is_unreachable)
    }

    /// Returns the position of the leader that the server at `at` has named. Returns none if calls should not wait at
    /// the leader's advertised address, because a new connection to `at` may reach the leader sooner.
    fn follow(&mut self, at: usize, hint: &NodeAddress) -> Option<usize> {
        self.leader_address.clone_from(&hint.address);
        self.leave_old_address(hint);
        let leader = self.find(hint)?;
        if !self.servers[at].is_dedicated && self.is_hidden(leader) {
            self.dials.push(leader);
            return None;
        }
        Some(leader)
    }

    /// Forgets the old address of a node, because the cluster now reports another one. An address that the
    /// caller named and the cluster did not report is kept, because it may still lead to the node.
    fn leave_old_address(&mut self, node: &NodeAddress) {
        let is_listed = self.servers.iter().any(|server| *server.address == *node.address);
        for server in &mut self.servers {
            let is_old = server.node == Some(node.node) && *server.address != *node.address;
            if !is_old || !server.has_reported_address() {
                continue;
            }
            match server.is_named || is_listed {
                true => server.node = None,
                false => *server = Server::new(node.address.as_str().into(), Some(node.node)),
            }
        }
    }

    /// Returns the position of a node in the list. Adds the node if it is new or seems to have moved, and
    /// there is room.
    fn find(&mut self, node: &NodeAddress) -> Option<usize> {
        let is_same_node = |server: &Server| server.node == Some(node.node);
        let is_there = |server: &Server| *server.address == *node.address;
        for server in self.servers.iter_mut().filter(|server| is_there(server)) {
            server.is_dedicated &= server.answered == Some(node.node);
        }
        let known = (0..).zip(&self.servers).filter(|(_, server)| is_same_node(server) || is_there(server));
        // Of several equally good servers, take the first one, because the caller may have named it.
        let best = known.min_by_key(|(_, server)| {
            if is_same_node(server) && server.lost.is_none() { 0 } else { 1 + server.failures }
        });
        if let Some((at, server)) = best
            && (server.failures < FAILURES_TO_MOVE || self.servers.iter().any(is_there))
        {
            let server = &mut self.servers[at];
            server.node = Some(node.node);
            if is_there(server) {
                server.reported.get_or_insert_with(|| node.address.clone());
            }
            return Some(at);
        }
        let moved = Server::new(node.address.as_str().into(), Some(node.node));
        if let Some(at) = self.servers.iter().position(|server| is_same_node(server) && !server.is_named) {
            self.servers[at] = moved;
            return Some(at);
        }
        if self.servers.len() >= SERVERS_MAX {
            return None;
        }
        self.servers.push(moved);
        Some(self.servers.len() - 1)
    }
}

#[cfg(test)]
mod tests;
