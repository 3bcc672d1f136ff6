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
//! - A server is *avoided* while it does not answer or lags behind. It gets no reads while another one
//!   can answer. It is available again once it has accepted a connection, has answered a read that had
//!   nowhere else to go, or has answered the client's own [probe](Route::next_probe). So no call of the
//!   application has to wait for a hanging server just to find out whether it is available again.
//! - If a node was replaced and its old machine still answers, two servers have the same node number. When
//!   calls for the leader go to the old machine, it says that it does not lead, and the client forgets its
//!   number. So the next call finds the new one.
//! - When a server fails, many calls report it. Only the first report makes calls go to another server. A
//!   later one counts only if it names the leader while none is known.
//! - A firewall may hide all addresses that the nodes advertise. Once one of them has failed, the search for the leader
//!   waits at none that has never answered. The client dials those [in the background](Route::take_dials).

mod choice;
mod nodes;
mod readers;
mod refusals;

use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_protocol::handshake::{HelloRefusal, NodeAddress, Welcome};
use quorate_protocol::{ClusterId, NodeId};

use crate::cluster::link::Fitness;
use crate::model::error::Error;
use crate::runtime;
use readers::{Candidate, Pinged};
pub(crate) use readers::{Confidence, Load, PING_TIMEOUT};

const SERVERS_MAX: usize = 64;

/// How long an avoided server is not asked where the leader is.
const AVOIDED_FOR: Duration = Duration::from_secs(5);

/// After this many failed connections in a row, the client also tries the address that the cluster reports
/// for the node. A single failure may be just a broken connection.
const FAILURES_BEFORE_FALLBACK: u32 = 2;

#[derive(Debug)]
struct Server {
    address: Arc<str>,
    node: Option<NodeId>,
    /// The node that has accepted the last connection. Unlike `node`, no report of another server changes it.
    last_node: Option<NodeId>,
    /// The address that the cluster reports for this server. It comes from the server's own handshake, or
    /// before that from another server. None if no server has reported it.
    reported_address: Option<String>,
    /// Whether the caller has named this server.
    is_named_by_caller: bool,
    /// Whether the server has ever answered at this address.
    was_reached: bool,
    /// Whether the last connection has broken, or the last attempt to connect has failed or is overdue.
    is_unreachable: bool,
    /// Whether a new connection would lead to the same node: that member advertises this address, and no other does.
    is_dedicated: bool,
    /// Whether the server's last answer to a handshake had no cluster id.
    is_unformed: bool,
    pinged: Option<Pinged>,
    /// When the server's next ping is due; none if at once.
    next_ping_at: Option<Instant>,
    /// When the client began to avoid the server, or has last probed it since then. None while the server is
    /// available.
    avoided_at: Option<Instant>,
    /// Whether the client avoids the server only because the server lagged behind: it had not applied an
    /// entry that a read needed.
    was_behind: bool,
    /// Why the client cannot use the server, for example because the server has refused it. None if it may be
    /// used.
    refusal: Option<Error>,
    /// How many connections broke or failed since the server last accepted the client.
    failure_count: u32,
    /// The fitness with which the client has passed over the server. None if a connection has failed since.
    fitness: Option<Fitness>,
    /// The cluster that has last answered at this address, or has advertised it. None after an answer without an id.
    cluster: Option<ClusterId>,
}

/// The servers, and what is known about them.
#[derive(Debug)]
pub(crate) struct Route {
    servers: Vec<Server>,
    /// The cluster of the first server that was accepted. The client refuses servers of other clusters,
    /// because the client's sessions and log positions mean nothing there.
    cluster: Option<ClusterId>,
    /// See [`Route::choice`].
    choice: Option<Fitness>,
    is_replaceable: bool,
    /// Whether reads may go to servers that the caller did not name.
    is_discovery_enabled: bool,
    leader: Option<usize>,
    /// The address of the leader, as a server has last reported it.
    leader_address: String,
    /// The server to try while no leader is known.
    search_cursor: usize,
    /// The next server for [`ReadFrom::Spread`](crate::ReadFrom::Spread).
    spread_cursor: usize,
    /// Empty between two reads. It saves each of them an allocation.
    candidates: Vec<Candidate>,
    /// The servers that calls have skipped, and that the client has yet to dial.
    pending_dials: Vec<usize>,
}

impl Server {
    fn new(address: Arc<str>, node: Option<NodeId>) -> Self {
        let reported_address = node.map(|_| address.to_string());
        Self {
            address,
            node,
            last_node: None,
            is_named_by_caller: reported_address.is_none(),
            reported_address,
            was_reached: false,
            is_unreachable: false,
            is_dedicated: false,
            is_unformed: false,
            pinged: None,
            next_ping_at: None,
            avoided_at: None,
            was_behind: false,
            refusal: None,
            failure_count: 0,
            fitness: None,
            cluster: None,
        }
    }

    fn is_recently_avoided(&self, now: Instant) -> bool {
        self.avoided_at.is_some_and(|avoided_at| now.saturating_duration_since(avoided_at) < AVOIDED_FOR)
    }

    /// Whether the cluster itself has reported the node at this address. Otherwise the address is one that
    /// only the caller has named, for example that of a proxy.
    fn has_reported_address(&self) -> bool {
        self.reported_address.as_deref() == Some(&*self.address)
    }

    fn has_introduced_itself_as(&self, node: &NodeAddress) -> bool {
        self.last_node == Some(node.node) && self.reported_address.as_ref() == Some(&node.address)
    }

    /// Whether the client knows this address only from other nodes, and has never had an answer there.
    fn is_unverified(&self) -> bool {
        !self.is_named_by_caller && !self.was_reached
    }

    /// Whether the server can be asked where the leader is.
    fn is_usable(&self, now: Instant) -> bool {
        self.refusal.is_none() && !self.is_recently_avoided(now)
    }
}

impl Route {
    /// Creates the list of servers from the addresses that the caller named. There must be at least one.
    pub(crate) fn new(addresses: &[String], is_discovery_enabled: bool) -> Self {
        let mut route = Self {
            servers: Vec::new(),
            cluster: None,
            choice: None,
            is_replaceable: false,
            is_discovery_enabled,
            leader: None,
            leader_address: String::new(),
            search_cursor: 0,
            spread_cursor: 0,
            candidates: Vec::new(),
            pending_dials: Vec::new(),
        };
        addresses.iter().for_each(|address| route.add_named_server(address));
        route
    }

    /// Refuses the servers of any other cluster than this one.
    pub(crate) fn with_cluster(self, cluster: Option<ClusterId>) -> Self {
        Self { cluster, ..self }
    }

    /// Sets whether the client accepts servers whose cluster id differs from the one that it knows.
    pub(crate) fn with_replaceable(self, is_replaceable: bool) -> Self {
        Self { is_replaceable, ..self }
    }

    /// Adds servers that a map of shards names, up to [`SERVERS_MAX`].
    pub(crate) fn add_named_servers(&mut self, addresses: &[String]) {
        let free_positions = SERVERS_MAX.saturating_sub(self.servers.len());
        addresses.iter().take(free_positions).for_each(|address| self.add_named_server(address));
    }

    fn add_named_server(&mut self, address: &str) {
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
    pub(crate) fn server_for_leader(&self) -> usize {
        self.leader.unwrap_or(self.search_cursor)
    }

    /// Returns the positions of all servers that may answer reads. Those that the client avoids come last,
    /// beginning with the one that it has avoided for longest.
    pub(crate) fn readers(&self) -> Vec<usize> {
        let mut readers: Vec<_> =
            (0..self.servers.len()).filter(|index| self.may_answer_reads(*index)).collect();
        readers.sort_by_key(|index| self.servers[*index].avoided_at);
        readers
    }

    /// Returns the positions of the servers that may answer reads, without those that the client avoids.
    pub(crate) fn available_readers(&self) -> impl Iterator<Item = usize> {
        (0..self.servers.len()).filter(|index| self.is_readable(*index))
    }

    fn is_readable(&self, index: usize) -> bool {
        !self.is_avoided(index) && self.may_answer_reads(index)
    }

    pub(crate) fn is_avoided(&self, index: usize) -> bool {
        self.servers[index].avoided_at.is_some()
    }

    fn may_answer_reads(&self, index: usize) -> bool {
        let server = &self.servers[index];
        self.is_read_candidate(server) && server.refusal.is_none() && !self.is_duplicate(index)
    }

    /// Whether an earlier server in the list is the same node, and is available.
    fn is_duplicate(&self, index: usize) -> bool {
        let Some(node) = self.servers[index].node else { return false };
        self.servers[..index].iter().any(|other| other.node == Some(node) && other.avoided_at.is_none())
    }

    /// Returns a server that the client avoids, if its last probe is `pause` ago. The probe finds out whether
    /// the server is [available](Self::mark_available) again.
    pub(crate) fn next_probe(&mut self, now: Instant, pause: Duration) -> Option<usize> {
        let is_probe_due = |server: &Server| {
            server.avoided_at.is_some_and(|avoided_at| now.saturating_duration_since(avoided_at) >= pause)
        };
        let index = (0..self.servers.len())
            .find(|index| is_probe_due(&self.servers[*index]) && self.may_answer_reads(*index))?;
        // The pause restarts now, so that concurrent reads cause only one probe.
        self.servers[index].avoided_at = Some(now);
        Some(index)
    }

    /// Whether the client avoids the server because it lagged behind. Reads then return to it only after it
    /// has caught up.
    pub(crate) fn was_behind(&self, index: usize) -> bool {
        self.servers[index].was_behind
    }

    /// Notes that a server is available again, so that the client no longer avoids it.
    pub(crate) fn mark_available(&mut self, index: usize) {
        self.servers[index].avoided_at = None;
        self.servers[index].is_unreachable = false;
    }

    /// Returns the servers to dial in the background. If one of them answers, its welcome brings the calls there.
    pub(crate) fn take_dials(&mut self) -> Vec<usize> {
        std::mem::take(&mut self.pending_dials)
    }

    fn is_read_candidate(&self, server: &Server) -> bool {
        self.is_discovery_enabled || server.is_named_by_caller
    }

    /// Returns the server for a read when the client avoids all suitable ones: the one that it has avoided
    /// for longest.
    fn longest_avoided_server(&self) -> usize {
        let eligible_indexes = (0..self.servers.len())
            .filter(|index| self.is_read_candidate(&self.servers[*index]) && !self.is_duplicate(*index));
        eligible_indexes
            .min_by_key(|index| self.servers[*index].avoided_at)
            .unwrap_or_else(|| self.server_for_leader())
    }

    /// Notes that a server has accepted the client. Fails if the server belongs to another cluster than the
    /// first server that accepted the client.
    pub(crate) fn note_welcome(&mut self, index: usize, welcome: &Welcome) -> Result<(), HelloRefusal> {
        self.check_cluster(welcome)?;
        let own_entry = welcome.nodes.iter().find(|node| node.node == welcome.node);
        // A node that was removed from the cluster does not list itself in `welcome.nodes`. A new node may
        // have the same node number now, so do not identify a removed node by its number.
        let is_member = own_entry.is_some() || welcome.nodes.is_empty();
        // This must be read before the updates below erase it.
        let was_skipped = self.servers[index].is_unreachable || self.is_hidden(index);
        let server = &mut self.servers[index];
        server.was_reached = true;
        server.outdate_pings();
        let is_same_node = server.last_node.replace(welcome.node).is_none_or(|node| node == welcome.node);
        server.cluster = welcome.cluster_id;
        server.is_unformed = welcome.cluster_id.is_none();
        server.node = is_member.then_some(welcome.node);
        server.reported_address = own_entry.map(|own_entry| own_entry.address.clone());
        // An address that has led to two nodes, or that its node does not advertise, may be that of a load balancer.
        server.is_dedicated = is_same_node && !server.is_unformed && server.has_reported_address();
        server.refusal = None;
        server.failure_count = 0;
        self.mark_available(index);
        self.add_reported_nodes(welcome);
        if self.leader == Some(index) && welcome.leader.is_none() {
            // This server is not the leader: a leader names itself in its welcome.
            self.leader = None;
            self.search_cursor = index;
        }
        // This server's hint may be stale. If the known leader is wrong, its own refusal will show that.
        if self.leader.is_some() {
            return Ok(());
        }
        self.leader = welcome.leader.as_ref().and_then(|hint| self.resolve_leader_hint(index, hint));
        if self.leader.is_none() && was_skipped {
            // Of the servers that are being dialled, the first that answers gets the calls.
            self.search_cursor = index;
        }
        Ok(())
    }

    /// Whether the client is bound to a cluster. It must then use no server that has not shown that cluster's id.
    pub(crate) fn is_bound_to_cluster(&self) -> bool {
        self.cluster.is_some() && !self.is_replaceable
    }

    /// Whether a server has welcomed the client without the id of its cluster.
    pub(crate) fn is_unformed(&self, index: usize) -> bool {
        self.servers[index].is_unformed
    }

    /// Notes that a server has just shown that it leads.
    pub(crate) fn mark_leader(&mut self, index: usize) {
        self.leader = Some(index);
        self.leader_address = self.servers[index].reported_address.clone().unwrap_or_default();
    }

    /// Notes which leader another server has named, while the server at `index` is silent.
    pub(crate) fn note_leader_hint(&mut self, index: usize, leader: &NodeAddress) {
        // While the others still name the silent server, writes have nowhere better to go.
        if self.servers[index].node != Some(leader.node) {
            self.note_not_leader(index, Some(leader));
        }
    }

    /// Lets reads go elsewhere until a silent server answers again. Writes go there until another leader is known.
    pub(crate) fn mark_silent(&mut self, index: usize, now: Instant) {
        self.servers[index].avoided_at = Some(now);
        self.servers[index].was_behind = false;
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
    pub(crate) fn note_not_leader(&mut self, index: usize, hint: Option<&NodeAddress>) -> bool {
        // Many calls report the same refusal, and only the first may advance the search.
        if self.server_for_leader() != index {
            // But a later one may name the leader that the first could not.
            if self.leader.is_none() {
                let leader = hint.and_then(|hint| self.resolve_leader_hint(index, hint));
                self.leader =
                    leader.filter(|&leader| leader != index && self.servers[leader].avoided_at.is_none());
            }
            return true;
        }
        if let Some(hint) = hint.filter(|hint| self.servers[index].has_introduced_itself_as(hint)) {
            self.leader_address.clone_from(&hint.address);
            self.leader = Some(index);
            return false;
        }
        // If a replaced machine kept the leader's number, each hint would lead back to that machine.
        if self.may_be_replaced_leader(index) {
            self.servers[index].node = None;
        }
        // A hint may lead back to the address that has just refused, as behind a load balancer.
        self.leader =
            hint.and_then(|hint| self.resolve_leader_hint(index, hint)).filter(|leader| *leader != index);
        if self.leader.is_none() {
            self.advance_leader_search(index);
        }
        self.server_for_leader() != index
    }

    /// Returns the position of the leader that a server has last named, if the address that the leader advertises
    /// seems [hidden](Self::is_hidden).
    pub(crate) fn unreachable_leader(&self) -> Option<usize> {
        let index = self.servers.iter().position(|server| *server.address == *self.leader_address)?;
        let leader = &self.servers[index];
        // The advertised address does not matter if another address leads to the same node.
        let is_reached =
            |server: &Server| server.node == leader.node && server.was_reached && server.avoided_at.is_none();
        (self.is_hidden(index) && !self.servers.iter().any(is_reached)).then_some(index)
    }

    /// Returns the other node to which the address of `leader` has led, as that of a load balancer may.
    pub(crate) fn other_node_at_address_of(&self, leader: &NodeAddress) -> Option<NodeId> {
        let server = self.servers.iter().find(|server| *server.address == *leader.address)?;
        server.last_node.filter(|node| *node != leader.node)
    }

    /// Returns the node that has accepted the last connection to a server.
    pub(crate) fn last_node(&self, index: usize) -> Option<NodeId> {
        self.servers[index].last_node
    }

    /// Returns the node at a position in the list, if it is known.
    pub(crate) fn node(&self, index: usize) -> Option<NodeId> {
        self.servers[index].node
    }

    /// Returns a node that has accepted the client, and is still available.
    pub(crate) fn reached_node(&self) -> Option<NodeId> {
        self.servers
            .iter()
            .filter(|server| server.was_reached && server.avoided_at.is_none())
            .find_map(|server| server.node)
    }

    /// Notes that a server is not ready. A leader is ready after a moment, so calls still go there. Another
    /// replica may have no data for a long time, so calls avoid it. Returns whether calls now go elsewhere.
    fn note_not_ready(&mut self, index: usize) -> bool {
        (self.leader != Some(index) || self.may_be_replaced_leader(index))
            && self.note_not_leader(index, None)
    }

    /// Whether this server only seems to be the leader. It has the leader's node number, but its own address
    /// differs from the leader's reported address. So it may be an old machine that was replaced.
    fn may_be_replaced_leader(&self, index: usize) -> bool {
        let reported_address = &self.servers[index].reported_address;
        self.leader == Some(index)
            && reported_address.as_ref().is_some_and(|own_address| *own_address != self.leader_address)
    }

    /// Notes that a server has refused the client for having too many connections. So the server's address is right.
    pub(crate) fn note_too_many_connections(&mut self, index: usize) {
        self.servers[index].was_reached = true;
    }

    /// Notes that there is no connection to a server. `refusal` is the reason if the next attempt to connect
    /// will fail, too.
    pub(crate) fn note_connection_loss(&mut self, index: usize, refusal: Option<Error>, now: Instant) {
        self.servers[index].refusal = refusal;
        self.servers[index].failure_count += 1;
        self.servers[index].fitness = None;
        self.mark_unreachable(index, now);
    }

    /// Notes that a call has got no connection to a server. The attempt to connect may still succeed.
    pub(crate) fn mark_unreachable(&mut self, index: usize, now: Instant) {
        self.servers[index].is_unreachable = true;
        self.avoid(index, now);
    }

    /// Makes the client avoid a server until it is available again.
    pub(crate) fn avoid(&mut self, index: usize, now: Instant) {
        self.mark_silent(index, now);
        if self.server_for_leader() == index {
            self.leader = None;
            self.advance_leader_search(index);
        }
    }

    /// Makes calls leave a leader that reaches no quorum, because another server may know a newer leader.
    ///
    /// To find the leader, the client asks the server that it asked last time, if that one is available. If
    /// the client asked the next server in the list after each refused write, it would run into a hanging
    /// server again and again.
    pub(crate) fn avoid_without_quorum(&mut self, index: usize, now: Instant) {
        let previous_cursor = self.search_cursor;
        self.avoid(index, now);
        if previous_cursor != index && self.servers[previous_cursor].is_usable(now) {
            self.search_cursor = previous_cursor;
        }
    }

    /// Notes that a server has not applied an entry that a read needs. Reads go to other servers until it has
    /// applied that entry.
    fn mark_behind(&mut self, index: usize, now: Instant) {
        self.avoid(index, now);
        self.servers[index].was_behind = true;
    }

    /// Notes that a replica answers pings but has not answered a read in time. It may lag behind, so reads go
    /// elsewhere until it has caught up. Writes still go there if it is the leader.
    pub(crate) fn mark_slow(&mut self, index: usize, now: Instant) {
        self.servers[index].avoided_at = Some(now);
        self.servers[index].was_behind = true;
    }

    pub(crate) fn error_if_all_refused(&self) -> Option<Error> {
        let have_all_refused = self.servers.iter().all(|server| server.refusal.is_some());
        self.servers.last().filter(|_| have_all_refused)?.refusal.clone()
    }

    /// Chooses the next server to ask who the leader is, preferably one that the client does not avoid. The
    /// server at `index` could not help, so it comes last.
    ///
    /// The search always continues after the server that was asked last, even if a server has named a leader
    /// meanwhile. So each server gets its turn. This matters if the client cannot reach the leader at the
    /// address that the nodes report, but only at one that the caller has named.
    fn advance_leader_search(&mut self, index: usize) {
        let now = runtime::now();
        let previous_cursor = self.search_cursor;
        let server_count = self.servers.len();
        let candidates = (1..=server_count)
            .map(|step| (previous_cursor + step) % server_count)
            .filter(|other| *other != index);
        // A named address may lead to another node next time.
        let candidates = candidates
            .chain([index])
            .filter(|other| self.servers[*other].is_named_by_caller || !self.is_duplicate(*other));
        let (mut hidden_indexes, candidates): (Vec<_>, Vec<_>) =
            candidates.partition(|other| self.is_hidden(*other));
        let is_usable = |other: &usize| self.servers[*other].is_usable(now);
        let usable_index = candidates.iter().copied().find(is_usable);
        // A hidden server is dialled whenever the search could have chosen it.
        hidden_indexes.retain(|other| usable_index.is_none() || is_usable(other));
        self.pending_dials.append(&mut hidden_indexes);
        // If all servers are avoided, they still take turns, because any of them may be back.
        self.search_cursor = usable_index.or(candidates.first().copied()).unwrap_or(index);
    }

    /// Whether a server's address is probably in a network that the client cannot reach.
    fn is_hidden(&self, index: usize) -> bool {
        self.servers[index].is_unverified()
            && self.servers.iter().any(|server| server.is_unverified() && server.is_unreachable)
    }

    /// Returns the position of the leader that the server at `index` has named. Returns none if calls should not wait
    /// at the leader's advertised address, because a new connection to `index` may reach the leader sooner.
    fn resolve_leader_hint(&mut self, index: usize, hint: &NodeAddress) -> Option<usize> {
        self.leader_address.clone_from(&hint.address);
        self.forget_old_address(hint);
        let leader = self.find_or_add(hint)?;
        if !self.servers[index].is_dedicated && self.is_hidden(leader) {
            self.pending_dials.push(leader);
            return None;
        }
        Some(leader)
    }

    /// Forgets the old address of a node, because the cluster now reports another one. An address that the
    /// caller named and the cluster did not report is kept, because it may still lead to the node.
    fn forget_old_address(&mut self, node: &NodeAddress) {
        let is_listed = self.servers.iter().any(|server| *server.address == *node.address);
        for server in &mut self.servers {
            let is_old = server.node == Some(node.node) && *server.address != *node.address;
            if !is_old || !server.has_reported_address() {
                continue;
            }
            // A named server keeps its address, and no address may be in the list twice.
            match server.is_named_by_caller || is_listed {
                true => server.node = None,
                false => *server = Server::new(node.address.as_str().into(), Some(node.node)),
            }
        }
    }

    /// Returns the position of a node in the list. Adds the node if it is new or seems to have moved, and
    /// the list is not full.
    fn find_or_add(&mut self, node: &NodeAddress) -> Option<usize> {
        let is_same_node = |server: &Server| server.node == Some(node.node);
        let has_address = |server: &Server| *server.address == *node.address;
        // If another node has answered at this node's address, several nodes may share that address.
        for server in self.servers.iter_mut().filter(|server| has_address(server)) {
            server.is_dedicated &= server.last_node == Some(node.node);
        }
        let candidates =
            (0..).zip(&self.servers).filter(|(_, server)| is_same_node(server) || has_address(server));
        // Of several equally good servers, take the first one, because the caller may have named it.
        let best = candidates.min_by_key(|(_, server)| {
            if is_same_node(server) && server.avoided_at.is_none() { 0 } else { 1 + server.failure_count }
        });
        // After repeated failures, the reported address is worth a try, unless it is in the list already.
        if let Some((index, server)) = best
            && (server.failure_count < FAILURES_BEFORE_FALLBACK || self.servers.iter().any(has_address))
        {
            let server = &mut self.servers[index];
            server.node = Some(node.node);
            if has_address(server) {
                server.reported_address.get_or_insert_with(|| node.address.clone());
            }
            return Some(index);
        }
        let new_server = Server::new(node.address.as_str().into(), Some(node.node));
        // Reusing the node's position keeps the list from growing with each move.
        if let Some(index) =
            self.servers.iter().position(|server| is_same_node(server) && !server.is_named_by_caller)
        {
            self.servers[index] = new_server;
            return Some(index);
        }
        if self.servers.len() >= SERVERS_MAX {
            return None;
        }
        self.servers.push(new_server);
        Some(self.servers.len() - 1)
    }
}

#[cfg(test)]
mod tests;
