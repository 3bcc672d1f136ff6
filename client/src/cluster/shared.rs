//! The state that all clones of a client share: links to the servers, sessions, and open calls.

use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use futures_lite::future;
use quorate_protocol::handshake::Welcome;
use quorate_protocol::response::{Refusal, Role};
use quorate_protocol::{ClusterId, NodeId};

use crate::cluster::changes::Changes;
use crate::cluster::driver::{Driver, Tasks};
use crate::cluster::in_flight::InFlight;
use crate::cluster::link::{self, ConnectError, Connected, Fitness, Link};
use crate::cluster::position::LeaderPosition;
use crate::cluster::route::Route;
use crate::cluster::session::Sessions;
use crate::cluster::{redial, silence, trace};
use crate::model::error::{Error, LinkError};
use crate::model::lock;
use crate::model::reply::NodeStatus;
use crate::model::settings::Settings;
use crate::runtime::{self, Timer};

pub(crate) struct Shared {
    pub(crate) settings: Arc<Settings>,
    servers: Mutex<Servers>,
    pub(crate) sessions: Sessions,
    pub(crate) calls: InFlight,
    pub(crate) leader_log_position: LeaderPosition,
    pub(crate) outage: trace::Outage,
    /// Tells the reads that wait for the first ping to choose their replica again.
    pub(super) ping_ended: Changes,
    /// Passes new tasks to the [`Driver`], which runs all background tasks of the client. The
    /// reference is weak, so that it shows when the driver was dropped.
    tasks: Weak<Tasks>,
}

struct Servers {
    route: Route,
    /// The link to each server, in the order of the list of servers.
    links: Vec<Arc<Link>>,
    /// The brief links, and those that were replaced and may still wait for answers.
    unlisted_links: Vec<Weak<Link>>,
    /// Whether the [`Driver`] that runs the client's connections was dropped. A new link could
    /// then never connect.
    is_abandoned: bool,
    /// The position of the last leader that was traced.
    traced_leader: Option<usize>,
}

impl Servers {
    fn add_unlisted(&mut self, link: &Arc<Link>) {
        self.unlisted_links.retain(|link| link.strong_count() > 0);
        self.unlisted_links.push(Arc::downgrade(link));
    }
}

/// All clones of a client share this handle. It is dropped with the last clone. Dropping it closes the
/// client, which ends the client's background tasks.
pub(crate) struct Handle {
    pub(crate) shared: Arc<Shared>,
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.shared.calls.close();
    }
}

/// The task that shuts a client down. If the [`Driver`] is dropped before the client is closed, it drops this
/// task, which then ends all open calls with an error. Nothing else would end them.
struct ShutdownTask(Arc<Shared>);

impl ShutdownTask {
    /// Waits until the client is closed and no call is open, and then ends all connections.
    async fn run(self) {
        future::or(self.0.calls.wait_for_open_calls(0), self.0.poll_membership()).await;
        self.0.abandon();
        self.0.links().iter().for_each(|link| link.close());
    }
}

impl Drop for ShutdownTask {
    fn drop(&mut self) {
        self.0.abandon();
    }
}

impl Shared {
    /// Creates the client's state for one cluster, and the driver that runs its connections.
    pub(crate) fn start(settings: Settings) -> (Handle, Driver) {
        let route = Route::new(&settings.servers, settings.is_discovery_enabled);
        Self::start_with(settings, route)
    }

    /// Like [`start`](Self::start), for a client that begins with what `self` knows about the servers.
    pub(crate) fn start_informed(&self, settings: Settings) -> (Handle, Driver) {
        let route = lock(&self.servers).route.for_new_client();
        Self::start_with(settings, route)
    }

    fn start_with(settings: Settings, route: Route) -> (Handle, Driver) {
        let route = route.with_cluster(settings.cluster_id).with_replaceable(settings.is_replaceable);
        let tasks = Arc::default();
        let shared = Arc::new(Self {
            settings: Arc::new(settings),
            servers: Mutex::new(Servers {
                route,
                links: Vec::new(),
                unlisted_links: Vec::new(),
                is_abandoned: false,
                traced_leader: None,
            }),
            sessions: Sessions::default(),
            calls: InFlight::new(),
            leader_log_position: LeaderPosition::default(),
            outage: trace::Outage::default(),
            ping_ended: Changes::default(),
            tasks: Arc::downgrade(&tasks),
        });
        let driver = Driver::new(tasks, ShutdownTask(shared.clone()).run());
        (Handle { shared }, driver)
    }

    /// Creates the client's state for another cluster, with changed settings. The driver of `self` runs its
    /// connections.
    pub(crate) fn start_for_cluster(&self, change: impl FnOnce(Settings) -> Settings) -> Handle {
        let (handle, driver) = Self::start(change(Settings::clone(&self.settings)));
        self.spawn(driver);
        handle
    }

    /// Tries further addresses of the cluster from now on.
    pub(crate) fn add_servers(self: &Arc<Self>, addresses: &[String]) {
        if self.settings.is_discovery_enabled {
            self.with_route(|route| route.add_named_servers(addresses));
        }
    }

    /// Reads or changes what is known about the servers.
    fn with_route<T>(self: &Arc<Self>, update: impl FnOnce(&mut Route) -> T) -> T {
        self.with_route_if(|_| true, update).expect("the condition is always true")
    }

    /// Updates what is known about a link's server. Does nothing if the link was replaced, because its
    /// successor may lead to another node.
    pub(super) fn update_server<T>(
        self: &Arc<Self>,
        link: &Arc<Link>,
        update: impl FnOnce(&mut Route, usize) -> T,
    ) -> Option<T> {
        let is_current = |links: &[Arc<Link>]| Arc::ptr_eq(&links[link.server_index], link);
        self.with_route_if(is_current, |route| update(route, link.server_index))
    }

    /// Calls `update` to read or change what is known about the servers, unless `condition` returns false for the
    /// current links. Then creates links for new servers, and replaces the links of servers that have moved.
    fn with_route_if<T>(
        self: &Arc<Self>,
        condition: impl FnOnce(&[Arc<Link>]) -> bool,
        update: impl FnOnce(&mut Route) -> T,
    ) -> Option<T> {
        // Starting or closing a link calls wakers, so both have to wait until the lock is released.
        let mut old_links = Vec::new();
        let mut new_links = Vec::new();
        let mut servers = lock(&self.servers);
        if !condition(&servers.links) {
            return None;
        }
        let was_bound = servers.route.is_bound_to_cluster();
        let old_leader = servers.route.leader();
        let result = update(&mut servers.route);
        let Servers { route, links, traced_leader, .. } = &mut *servers;
        for (index, address) in route.addresses().enumerate() {
            // The route allocates a new address whenever it replaces a server, so comparing pointers is enough.
            if links.get(index).is_some_and(|link| Arc::ptr_eq(&link.address, address)) {
                continue;
            }
            let link = Arc::new(Link::new(address.clone(), index, self.settings.clone()));
            new_links.push(link.clone());
            match links.get_mut(index) {
                Some(link_slot) => old_links.push(std::mem::replace(link_slot, link)),
                None => links.push(link),
            }
        }
        // The client has just learned its cluster's id. Servers that have welcomed it without an id may belong to
        // another cluster, so they must repeat the handshake.
        let unformed_links: Vec<_> = match route.is_bound_to_cluster() && !was_bound {
            true => links.iter().filter(|link| route.is_unformed(link.server_index)).cloned().collect(),
            false => Vec::new(),
        };
        let dial_indexes = route.take_dials();
        let is_new_leader =
            |index: &usize| cfg!(feature = "tracing") && traced_leader.replace(*index) != Some(*index);
        let new_leader = route.leader().filter(is_new_leader).map(|index| links[index].address.clone());
        let named_leader =
            route.leader().filter(|index| Some(*index) != old_leader).map(|index| links[index].clone());
        drop(servers);
        named_leader.inspect(|link| link.note_leader());
        new_leader.inspect(|leader| trace::leader_changed(leader));
        unformed_links.iter().for_each(|link| self.replace_link(link, None));
        old_links.iter().chain(&unformed_links).for_each(|link| link.close());
        new_links.iter().for_each(|link| self.spawn_link(link, link, None));
        dial_indexes.into_iter().for_each(|index| self.probe(self.link_at(index), false));
        Some(result)
    }

    /// Gives a server a new link, which may be `connected` already. The caller has to end the old link.
    pub(super) fn replace_link(self: &Arc<Self>, old_link: &Arc<Link>, connected: Option<Connected>) {
        let new_link = Arc::new(old_link.duplicate());
        let mut servers = lock(&self.servers);
        // Another task may have replaced the link first.
        if !Arc::ptr_eq(&servers.links[old_link.server_index], old_link) {
            return;
        }
        servers.links[old_link.server_index] = new_link.clone();
        // The old link may still have calls, which must end if the driver is dropped.
        servers.add_unlisted(old_link);
        drop(servers);
        self.spawn_link(&new_link, &new_link, connected);
    }

    /// Returns a further link to a server. The caller has to close it.
    pub(super) fn brief_link(self: &Arc<Self>, listed_link: &Arc<Link>) -> Arc<Link> {
        let link = Arc::new(listed_link.duplicate());
        lock(&self.servers).add_unlisted(&link);
        self.spawn_link(&link, listed_link, None);
        link
    }

    /// Starts the task that runs a new link's connection to the server of `listed_link`. This calls a waker,
    /// so the caller must hold no lock.
    fn spawn_link(self: &Arc<Self>, link: &Arc<Link>, listed_link: &Arc<Link>, connected: Option<Connected>) {
        let is_abandoned = lock(&self.servers).is_abandoned;
        match self.tasks.upgrade().filter(|_| !is_abandoned) {
            Some(tasks) => {
                let listener = RouteListener { shared: self.clone(), link: listed_link.clone() };
                tasks.spawn(link::drive(link.clone(), listener, connected));
            }
            // Without a task, nothing would enforce the deadlines of this link's calls.
            None => link.abandon(),
        }
    }

    /// Runs a task in the background, on the client's [`Driver`]. If the driver is gone, the
    /// task is dropped.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        if let Some(tasks) = self.tasks.upgrade() {
            tasks.spawn(task);
        }
    }

    /// Returns all links that may have calls.
    pub(super) fn links(&self) -> Vec<Arc<Link>> {
        let servers = lock(&self.servers);
        servers.links.iter().cloned().chain(servers.unlisted_links.iter().filter_map(Weak::upgrade)).collect()
    }

    pub(super) fn link_at(&self, index: usize) -> Arc<Link> {
        lock(&self.servers).links[index].clone()
    }

    /// Calls `choose` with the route and its links. Unlike with [`with_route`](Self::with_route), it must not change
    /// the list of servers or the leader.
    #[inline]
    pub(super) fn with_links<T>(self: &Arc<Self>, choose: impl FnOnce(&mut Route, &[Arc<Link>]) -> T) -> T {
        let mut servers = lock(&self.servers);
        // A new client has no links until its route is first used.
        if servers.links.is_empty() {
            drop(servers);
            self.with_route(|_| ());
            servers = lock(&self.servers);
        }
        let Servers { route, links, .. } = &mut *servers;
        choose(route, links)
    }

    /// Asks again and again which nodes the cluster has. An idle client asks, too: otherwise all nodes that it
    /// knows could be replaced before its next call.
    async fn poll_membership(self: &Arc<Self>) {
        loop {
            // The pause is random, so that clients which started together do not ask together.
            Timer::after(self.settings.nodes_pause.mul_f64(1.0 + runtime::random_fraction())).await;
            self.ask_for_nodes().await;
        }
    }

    /// Asks the leader which nodes the cluster has. If the leader does not answer, for example because it has
    /// too many connections, asks all other servers.
    async fn ask_for_nodes(self: &Arc<Self>) {
        // An answer would bind the client to a cluster whose users it has not checked.
        if self.settings.demands_users && self.cluster().0.is_none() {
            return;
        }
        let addresses = lock(&self.servers).route.servers_to_ask_for_nodes();
        for server in &addresses {
            // No call waits for this, so the servers share the time of a pause.
            let timeout = self.settings.nodes_pause / addresses.len() as u32;
            // Only the leader's answer ends the search, because a follower's list may be out of date.
            if let Ok(welcome) = link::ask_for_welcome(server, &self.settings, timeout).await
                && self.with_route(|route| route.note_reported_nodes(&welcome)) == Ok(true)
            {
                return;
            }
        }
    }

    /// Returns the link to the leader. While no leader is known, returns the link to a server that may know
    /// it.
    #[inline]
    pub(crate) fn leader_link(self: &Arc<Self>) -> Arc<Link> {
        self.with_links(|route, links| links[route.server_for_leader()].clone())
    }

    /// Whether the server of this link is known to lead.
    pub(super) fn is_leader(self: &Arc<Self>, link: &Link) -> bool {
        self.with_links(|route, _| route.leader() == Some(link.server_index))
    }

    /// Returns the error for a call that has run out of time without an answer from any server.
    pub(crate) fn unanswered_error(self: &Arc<Self>) -> Error {
        let error = self.leader_link().connection_error();
        self.refine_error(error.map_or(Error::Deadline, |error| error.to_error()))
    }

    /// Returns the error of a call that has run out of time. If a node has answered and only the leader is out
    /// of reach, the error says that, and not what the last try has happened to meet.
    pub(crate) fn refine_error(&self, error: Error) -> Error {
        if let Error::Refused(Refusal::NotLeader { leader: Some(leader) }) = &error
            && let Some(other_node) = lock(&self.servers).route.other_node_at_address_of(leader)
        {
            let why = format!("it leads to node {other_node}, but each node needs an address of its own");
            return LinkError::at(&leader.address, why).to_error_of_leader(other_node, leader.node);
        }
        let leader_error = || {
            let servers = lock(&self.servers);
            let index = servers.route.unreachable_leader()?;
            let reached_node = servers.route.reached_node()?;
            let leader = servers.route.node(index)?;
            let link = servers.links.get(index)?.clone();
            drop(servers);
            link.connection_error().map(|cause| cause.to_error_of_leader(reached_node, leader))
        };
        match error {
            Error::Unreachable(_) | Error::Refused(Refusal::NotLeader { leader: Some(_) }) => {
                leader_error().unwrap_or(error)
            }
            error => error,
        }
    }

    /// Returns the link to a server that may answer reads, if `is_wanted` accepts the link. Servers that the
    /// client avoids come last. They are not left out, because a client that only watches sends no probes,
    /// and would never learn that they are available again.
    pub(crate) fn find_reader_link(&self, is_wanted: impl Fn(&Link) -> bool) -> Option<Arc<Link>> {
        let servers = lock(&self.servers);
        let readers = servers.route.readers();
        let mut links = readers.into_iter().filter_map(|index| servers.links.get(index));
        links.find(|link| is_wanted(link)).cloned()
    }

    /// Returns the link to an available server that can take a read without a handshake.
    pub(super) fn connected_reader(&self) -> Option<Arc<Link>> {
        let servers = lock(&self.servers);
        let mut links = servers.route.available_readers().filter_map(|index| servers.links.get(index));
        links.find(|link| link.is_connected()).cloned()
    }

    /// Returns the id of the client's cluster, if it has formed, and the addresses of its nodes.
    pub(crate) fn cluster(&self) -> (Option<ClusterId>, Vec<(NodeId, Arc<str>)>) {
        let servers = lock(&self.servers);
        (servers.route.cluster(), servers.route.nodes().collect())
    }

    /// See [`Route::foreign_servers`].
    pub(crate) fn foreign_servers(&self) -> Vec<String> {
        lock(&self.servers).route.foreign_servers()
    }

    /// See [`Route::outside_servers`].
    pub(crate) fn outside_servers(&self) -> Vec<(Arc<str>, Option<ClusterId>)> {
        lock(&self.servers).route.outside_servers()
    }

    /// See [`Route::choice`].
    pub(crate) fn choice(&self) -> Option<Fitness> {
        lock(&self.servers).route.choice()
    }

    /// See [`Route::is_replaced`].
    pub(crate) fn is_replaced(&self) -> bool {
        lock(&self.servers).route.is_replaced()
    }

    pub(crate) fn server_count(&self) -> usize {
        lock(&self.servers).route.addresses().count()
    }

    /// Notes that a server has refused a call. Returns whether calls now go to another server.
    pub(crate) fn note_refusal(self: &Arc<Self>, link: &Arc<Link>, refusal: &Refusal) -> bool {
        // If the link was replaced, the next try uses another connection anyway.
        let Some(decision) =
            self.update_server(link, |route, index| route.note_refusal(index, refusal, runtime::now()))
        else {
            return true;
        };
        let Some(decision) = decision else { return false };
        // The refusal may have come on a brief connection, and then the next try dials anyway.
        if decision.should_redial && link.is_connected() {
            redial::request(self, link, redial::Requirement::after(refusal));
        } else {
            link.redial.cancel();
        }
        decision.changes_server
    }

    /// Notes the welcome on a new connection to a link's address. Fails if the client must not use that connection.
    pub(super) fn note_welcome(
        self: &Arc<Self>,
        link: &Arc<Link>,
        welcome: &Welcome,
    ) -> Result<(), ConnectError> {
        // If the link is connected, this is a brief connection beside it. A load balancer may have led that to another
        // node, so it does not show which node gets the calls.
        let is_connected = link.is_connected();
        let accept = |route: &mut Route, index: Option<usize>| match (welcome.cluster_id, index) {
            (None, _) if route.is_bound_to_cluster() => Err(ConnectError::Unformed),
            (_, Some(index)) if !is_connected => {
                route.note_welcome(index, welcome).map_err(ConnectError::Refused)
            }
            _ => route.note_reported_nodes(welcome).map(drop).map_err(ConnectError::Refused),
        };
        let result = self.update_server(link, |route, index| accept(route, Some(index)));
        // A replaced link no longer has a position in the list, but its cluster must still be checked.
        result.unwrap_or_else(|| self.with_route(|route| accept(route, None)))
    }

    /// Notes that a node has reported its status. If it does not lead, calls for the leader now go to the
    /// node that it names, or to another server that may know the leader.
    pub(crate) fn note_status(self: &Arc<Self>, link: &Arc<Link>, status: &NodeStatus) {
        let status = status.view();
        if status.role != Role::Leader {
            self.note_refusal(link, &Refusal::NotLeader { leader: status.leader });
        }
    }

    /// Records the state of a link's server by calling `mark`, a method such as [`Route::avoid`], with the current
    /// time.
    pub(super) fn mark(self: &Arc<Self>, link: &Arc<Link>, mark: fn(&mut Route, usize, Instant)) {
        self.update_server(link, |route, index| mark(route, index, runtime::now()));
    }

    /// Notes that a server is available again, so that reads go there.
    pub(crate) fn mark_available(self: &Arc<Self>, link: &Arc<Link>) {
        self.update_server(link, Route::mark_available);
    }

    /// Like [`mark_available`](Self::mark_available), but cheap if the client does not avoid the server.
    pub(super) fn note_answered_read(self: &Arc<Self>, link: &Arc<Link>) {
        if self.with_links(|route, _| route.is_avoided(link.server_index)) {
            self.mark_available(link);
        }
    }

    pub(crate) fn error_if_all_refused(&self) -> Option<Error> {
        lock(&self.servers).route.error_if_all_refused()
    }

    /// Ends all calls with an error. This is needed when the [`Driver`] was dropped, because
    /// the tasks that would end the calls no longer run.
    fn abandon(&self) {
        lock(&self.servers).is_abandoned = true;
        self.links().iter().for_each(|link| link.abandon());
        self.sessions.session_changed.notify_all();
    }
}

/// Updates the client's list of servers when a connection to one server is made or lost.
struct RouteListener {
    shared: Arc<Shared>,
    /// The link to the server in that list.
    link: Arc<Link>,
}

impl link::Listener for RouteListener {
    fn may_find_better_cluster(&self, welcome: &Welcome, fitness: Fitness) -> bool {
        let demands_users = self.shared.settings.demands_users;
        let ask =
            |route: &mut Route, index| route.may_find_better_cluster(index, welcome, fitness, demands_users);
        self.shared.update_server(&self.link, ask) == Some(true)
    }

    fn on_unfitness(&self, cluster: Option<ClusterId>, fitness: Fitness) {
        self.shared.update_server(&self.link, |route, index| route.note_unfitness(index, cluster, fitness));
    }

    fn on_choice(&self, fitness: Fitness) {
        self.shared.with_route(|route| route.note_choice(fitness));
    }

    fn on_welcome(&self, welcome: &Welcome) -> Result<(), ConnectError> {
        self.shared.note_welcome(&self.link, welcome)
    }

    fn on_open(&self, round_trip: Duration) {
        // Calls may have gone on to other addresses before this handshake has ended.
        for link in self.shared.links() {
            link.set_round_trip_estimate(round_trip);
            link.release_unconnected_calls();
        }
    }

    fn on_silence(&self, link: &Arc<Link>, receive_count: u64) {
        // A brief connection has no call that could go elsewhere.
        if Arc::ptr_eq(link, &self.link) {
            silence::spawn_silence_probes(&self.shared, link, receive_count);
        }
    }

    fn on_too_many_connections(&self) {
        self.shared.update_server(&self.link, Route::note_too_many_connections);
    }

    fn on_loss(&self, refusal: Option<Error>) {
        self.shared.update_server(&self.link, |route, index| {
            route.note_connection_loss(index, refusal, runtime::now())
        });
    }
}
