//! [`Client`]: the handle to a cluster, and the calls about the cluster itself.

use std::sync::Arc;
use std::time::Duration;

use futures_lite::future::zip;
use quorate_protocol::health::Health;
use quorate_protocol::request::{self, Operation, Token};
use quorate_protocol::response::Role;
use quorate_protocol::shard::{mark, shard_of};
use quorate_protocol::vitals::Timings;
use quorate_protocol::{ClusterId, ConfigurationChange, Members, NodeId, Term, extension};

use crate::api::key_queues::KeyQueues;
use crate::api::shards::routing::Routing;
use crate::api::watch::Watch;
use crate::cluster::call::{Call, Policy, Target};
use crate::cluster::deadline::Deadline;
use crate::cluster::link::{Link, Outgoing};
use crate::cluster::readers::PROBE_KEY;
use crate::cluster::redial;
use crate::cluster::shared::{Handle, Shared};
use crate::model::reply::Reply;
use crate::model::settings::Settings;
use crate::shards::join_all;
use crate::{Consistency, Error, ErrorKind, KeyRange, NodeStatus, Reason, SessionToken, Value, Written};

/// The longest time for ending the session when a client is closed. A session that cannot be ended expires
/// later.
const END_SESSION_MAX: Duration = Duration::from_secs(5);

/// A handle to a cluster. It is cheap to clone: all clones share one session, and one pipelined connection to
/// each replica.
///
/// Any number of tasks and threads can make calls at once. Queued calls are sent together, so one client for
/// many tasks is far cheaper than one client for each task. In a test, three replicas with fsync and the load
/// generator shared two cores. 64 tasks of one client wrote 2.5 times as much per second as 64 clients with
/// one task each, and 256 tasks of one client wrote 5 times as much
/// (`bench-harness --clients 1 --in-flight 256`).
///
/// Each call ends within its deadline with a result or an [`Error`], whose [`kind`](Error::kind) says what
/// you can do next. Dropping a call does not take it back: a write may still happen.
#[derive(Clone)]
pub struct Client {
    pub(crate) handle: Arc<Core>,
    pub(crate) deadline: Duration,
    pub(crate) consistency: Consistency,
}

/// What all clones of a client share.
pub(crate) struct Core {
    /// The cluster whose addresses the application has named.
    pub(crate) shared: Arc<Shared>,
    pub(crate) routing: Arc<Routing>,
    pub(super) updates: KeyQueues<Option<Value>>,
    pub(super) lock_waiters: KeyQueues<()>,
    /// Dropping it closes the client.
    _handle: Handle,
}

impl Core {
    pub(super) fn new(handle: Handle) -> Arc<Self> {
        Arc::new(Self {
            shared: handle.shared.clone(),
            routing: Routing::new(handle.shared.clone()),
            updates: KeyQueues::default(),
            lock_waiters: KeyQueues::default(),
            _handle: handle,
        })
    }
}

impl Client {
    /// Returns a client of another cluster, with the same settings. It works only as long as this one does.
    pub(crate) fn beside(&self, servers: Vec<String>, cluster_id: Option<ClusterId>) -> Self {
        self.changed(|settings| Settings { servers, cluster_id, ..settings })
    }

    /// Like [`beside`](Self::beside), with any change of the settings.
    pub(crate) fn changed(&self, change: impl FnOnce(Settings) -> Settings) -> Self {
        Self { handle: Core::new(self.handle.shared.start_for_cluster(change)), ..*self }
    }

    /// Returns how long each call of this client may take, unless the call sets its own timeout.
    #[inline]
    #[doc(alias = "timeout")]
    pub fn deadline(&self) -> Duration {
        self.deadline
    }

    /// Whether this client has learned that its cluster has shards. It learns that soon after its first read
    /// or write. To ask the cluster, use [`Shards::map`](crate::Shards::map).
    #[inline]
    pub fn is_sharded(&self) -> bool {
        !self.handle.routing.router.is_plain()
    }

    /// Returns the same client with another deadline for its calls.
    #[inline]
    #[doc(alias = "with_timeout")]
    pub fn with_deadline(&self, deadline: Duration) -> Self {
        Self { deadline, ..self.clone() }
    }

    /// Returns the same client with another consistency for its reads. The default is linearizable.
    pub fn with_consistency(&self, consistency: Consistency) -> Self {
        Self { consistency, ..self.clone() }
    }

    /// Returns a token for the log position that this client has reached with its reads and committed writes.
    /// Another client can [start](crate::Builder::session_token) with the token, even in another process.
    /// That client's [`Consistency::Session`] reads then see the log at least up to this position.
    pub fn session_token(&self) -> SessionToken {
        let seen = self.handle.shared.sessions.seen();
        // One token cannot name an entry of each shard. The mark makes its receiver ask their leaders.
        let term =
            if self.handle.routing.router.is_plain() { seen.term } else { mark(seen.term, shard_of(seen)) };
        SessionToken(Token { term, ..seen })
    }

    /// From now on, session reads of this client see the log at least up to the position in `token`.
    ///
    /// In a sharded cluster they also see all that was committed before this call. For that, the next one at each shard
    /// goes to its leader.
    pub fn see(&self, token: SessionToken) {
        match self.handle.routing.router.is_plain() && token.shard().is_none() {
            true => self.handle.shared.sessions.note_seen(token.0),
            false => self.handle.routing.see(token.0),
        }
    }

    /// Follows the committed changes of a [range](KeyRange).
    pub fn watch(&self, range: impl Into<KeyRange>) -> Watch {
        Watch::new(self.clone(), range.into().borrowed())
    }

    /// Follows the committed changes of one key. For text, use `watch(exactly("key"))`.
    pub fn watch_key(&self, key: &[u8]) -> Watch {
        Watch::of_key(self.clone(), key)
    }

    /// Returns the status of the leader, or of another node while no leader is known. `histograms` adds the
    /// latencies of the node's disk and, if the node leads, the lag of its followers. To ask a certain node,
    /// create a client for that node alone, without [discovery](crate::Builder::discover).
    pub async fn status(&self, histograms: bool) -> Result<NodeStatus, Error> {
        let open_call = self.handle.shared.calls.enter(self.deadline)?;
        self.leader_status(open_call.deadline, histograms).await
    }

    /// Returns the id of the cluster and the client addresses of its nodes, as far as servers have told this client.
    /// It knows neither before its first call.
    pub fn known_nodes(&self) -> (Option<quorate_protocol::ClusterId>, Vec<(NodeId, String)>) {
        let (cluster, nodes) = self.handle.shared.cluster();
        (cluster, nodes.into_iter().map(|(node, address)| (node, address.to_string())).collect())
    }

    /// Makes a replica a voting member again after its data directory was replaced. Waits until the replica
    /// has caught up, but no longer than the deadline.
    pub async fn admit(&self, node: NodeId) -> Result<Written, Error> {
        let open_call = self.handle.shared.calls.enter(self.deadline)?;
        match self.call(open_call.deadline, Policy::AtMostOnce, Operation::Admit { node }).await? {
            Reply::Written(written) => Ok(written),
            _ => Err(Error::bad_answer_to_write(None)),
        }
    }

    /// Transfers leadership to the given replica, or to the one with the longest log, and returns the new
    /// term. The client does not retry a failed transfer, because the leader refuses writes during each
    /// transfer.
    ///
    /// In an overload this can take 4 s at the default election timeout, so allow [that long](Self::with_deadline). If
    /// the leader does not answer within a quarter of the deadline, a follower passes the request on.
    #[doc(alias = "transfer_leader")]
    pub async fn hand_over(&self, to: Option<NodeId>) -> Result<Term, Error> {
        let open_call = self.handle.shared.calls.enter(self.deadline)?;
        // Find the leader first. The leader answers "not ready" if the transfer has failed, and that answer
        // ends the call. A node without data also answers "not ready", so the request must not go to such a
        // node.
        if self.handle.shared.settings.is_discovery_enabled
            && let Some(follower) = self.go_between(open_call.deadline).await?
        {
            return follower.transfer(open_call.deadline, extension::Operation::HandOver { to }).await;
        }
        self.transfer(open_call.deadline, Operation::HandOver { to }).await
    }

    /// Looks for the leader. If only a follower of it answers, returns a client of that node.
    async fn go_between(&self, deadline: Deadline) -> Result<Option<Self>, Error> {
        let status = match self.leader_status(Deadline::after(deadline.timeout / 4), false).await {
            Err(error) if error.kind() != ErrorKind::Refused => {
                self.leader_status(deadline.refreshed(), false).await
            }
            status => status,
        }?;
        let (status, (cluster_id, nodes)) = (status.view(), self.known_nodes());
        let follows = status.role != Role::Leader && status.leader.is_some();
        Ok(nodes.into_iter().find(|(node, _)| follows && *node == status.node).map(|(_, address)| {
            self.changed(|settings| Settings {
                servers: vec![address],
                cluster_id,
                is_discovery_enabled: false,
                ..settings
            })
        }))
    }

    async fn transfer(&self, deadline: Deadline, request: impl Outgoing) -> Result<Term, Error> {
        let deadline = deadline.refreshed();
        if deadline.is_over() {
            return Err(Error::Deadline);
        }
        match self.call(deadline, Policy::AtMostOnceIfReady, request).await? {
            Reply::HandedOver(term) => Ok(term),
            _ => Err(Error::bad_answer_to_write(None)),
        }
    }

    /// Returns the members of the cluster and its quorum, as the leader knows them, or another node while no
    /// leader is known.
    pub async fn members(&self) -> Result<Members, Error> {
        match self.ask_leader(Operation::Members).await? {
            Reply::Members(members) => Ok(*members),
            _ => Err(Error::BadAnswer),
        }
    }

    /// Returns a node's warnings about its machine or its certificates. For example, a certificate may expire
    /// soon. Or the data directory may be in memory, so that a power cut deletes writes that were
    /// acknowledged as durable. The leader answers, or another node while no leader is known. To ask a
    /// certain node, see [`status`](Self::status).
    pub async fn warnings(&self) -> Result<Vec<String>, Error> {
        match self.ask_leader(Operation::Warnings).await? {
            Reply::Warnings(warnings) => Ok(warnings.lines().map(str::to_owned).collect()),
            _ => Err(Error::BadAnswer),
        }
    }

    /// Returns what keeps a node from being well: which members it cannot reach or is refused by, and what it
    /// refuses itself. The same node answers as for [`warnings`](Self::warnings).
    pub async fn health(&self) -> Result<Health, Error> {
        match self.ask_leader(extension::Operation::Health).await? {
            Reply::Health(health) => Ok(*health),
            _ => Err(Error::BadAnswer),
        }
    }

    /// Returns a node's rank, and the recent times of its disk, links and writes. The same node answers as for
    /// [`warnings`](Self::warnings).
    pub async fn timings(&self) -> Result<Timings, Error> {
        match self.ask_leader(extension::Operation::Timings).await? {
            Reply::Timings(timings) => Ok(*timings),
            _ => Err(Error::BadAnswer),
        }
    }

    /// Changes the members or the quorum of the cluster while it runs. Waits until only the new configuration
    /// counts, and returns it. A node that this call removes can then be stopped. A member gets an
    /// [address](ConfigurationChange::SetAddress) only if the leader reaches it there.
    ///
    /// It does no harm to ask for the same change again. The client itself asks again if it loses the leader.
    /// It also keeps asking until the deadline if the change is refused for a temporary reason: another
    /// change is under way, too few members can be reached, or the new voting member has not caught up.
    ///
    /// To add a voting member, give the cluster its [address](ConfigurationChange::SetAddress), which makes
    /// it a learner, and then [promote](ConfigurationChange::Promote) it. A quorum that was a majority
    /// stays one when a member is promoted or removed, unless the change [names
    /// another](ConfigurationChange::PromoteWithQuorum). The leader cannot be removed: [hand
    /// over](Self::hand_over) first. A leader of release 0.1.7 refuses a change that names a quorum as
    /// [`Unsupported`](crate::Refusal::Unsupported).
    ///
    /// ```no_run
    /// # async fn example(client: quorate_client::Client) -> Result<(), quorate_client::Error> {
    /// use quorate_client::ConfigurationChange;
    ///
    /// let members = client.configure(ConfigurationChange::SetQuorum(2)).await?;
    /// println!("{} voting members", members.configuration.quorums().replicas());
    /// # Ok(())
    /// # }
    /// ```
    pub async fn configure(&self, change: ConfigurationChange) -> Result<Members, Error> {
        let open_call = self.handle.shared.calls.enter(self.deadline)?;
        match self.call(open_call.deadline, Policy::Idempotent, Operation::Configure(change)).await? {
            Reply::Members(members) => Ok(*members),
            _ => Err(Error::bad_answer_to_write(None)),
        }
    }

    /// Checks that the connection to a server is alive.
    pub async fn ping(&self) -> Result<(), Error> {
        let open_call = self.handle.shared.calls.enter(self.deadline)?;
        match self.ask(open_call.deadline, Operation::Ping).await? {
            Reply::Pong => Ok(()),
            _ => Err(Error::BadAnswer),
        }
    }

    /// Closes the client and all its clones. New calls fail. `close` waits for the calls in flight, and then
    /// ends the session in the cluster. Ending the session takes at most 5 s, and no longer than the client's
    /// deadline. If it fails, the session expires later.
    ///
    /// A call of several requests, such as [`update`](Self::update), [`delete_range`](Self::delete_range) or a
    /// change of the shards, runs to its end. So does the release of a lock whose guard is dropped meanwhile. Scans,
    /// watches and waits for a lock end with [`Error::Closed`].
    ///
    /// A call ends only while its future is polled. If the application no longer polls a call, `close` waits
    /// for it at most until the latest deadline of all the client's calls. If the call is polled again later,
    /// it ends with [`Error::Closed`], [`Error::Deadline`] or an unknown outcome.
    pub async fn close(&self) {
        let shared = &self.handle.shared;
        let for_sessions = self.deadline.min(END_SESSION_MAX);
        if let Ok(_entered) = shared.calls.enter(Duration::ZERO)
            && shared.calls.close()
        {
            shared.calls.drain(1, Duration::ZERO).await;
            // A guard that is dropped meanwhile opens another session for its release.
            while self.end_sessions(Deadline::after(for_sessions)).await {
                shared.calls.drain(1, Duration::ZERO).await;
            }
        } else {
            // Another clone is ending the sessions. If its `close` was dropped, it never finishes.
            shared.calls.drain(0, for_sessions).await;
        }
        shared.calls.give_up();
    }

    /// Ends the sessions in all shards, and returns whether there were any.
    async fn end_sessions(&self, deadline: Deadline) -> bool {
        let mut ends = Vec::new();
        for shard in self.handle.routing.clusters.all() {
            for session in shard.sessions.leave() {
                let shard = shard.clone();
                ends.push(async move {
                    // If this fails, the session expires later.
                    let mut call = Call::new(&shard, deadline, Policy::Harmless(Target::Leader));
                    _ = call.run(&Operation::CloseSession { session }).await;
                });
            }
        }
        !join_all(ends).await.is_empty()
    }

    /// Runs work of several calls, which [`close`](Self::close) lets finish.
    pub(crate) async fn operation<T, E: From<Error>>(
        &self,
        work: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        let calls = &self.handle.shared.calls;
        let _open_call = calls.enter(self.deadline)?;
        calls.finish(self.deadline, Box::pin(work)).await
    }

    async fn call(
        &self,
        deadline: Deadline,
        policy: Policy<'_>,
        operation: impl Outgoing,
    ) -> Result<Reply, Error> {
        Call::new(&self.handle.shared, deadline, policy).run(&operation).await
    }

    /// Sends a request that any single node can answer, such as `ping`. The request goes to the leader,
    /// unless the client may use only the servers that the caller named.
    async fn ask(&self, deadline: Deadline, operation: impl Outgoing) -> Result<Reply, Error> {
        let target =
            if self.handle.shared.settings.is_discovery_enabled { Target::Leader } else { Target::Any };
        self.call(deadline, Policy::Harmless(target), operation).await
    }

    /// Like [`ask`](Self::ask), but prefers the leader's answer: a node that was removed or cut off would answer,
    /// too, and may know only old facts.
    pub(super) async fn ask_leader(&self, operation: impl Outgoing + Clone) -> Result<Reply, Error> {
        let open_call = self.handle.shared.calls.enter(self.deadline)?;
        let ask = |deadline| self.ask(deadline, operation.clone());
        match self.handle.shared.settings.is_discovery_enabled {
            true => self.until_leader(open_call.deadline, false, ask).await.1,
            false => ask(open_call.deadline).await,
        }
    }

    async fn leader_status(&self, deadline: Deadline, histograms: bool) -> Result<NodeStatus, Error> {
        self.until_leader(deadline, histograms, |_| async {}).await.0
    }

    /// Asks one server after the other for its status, until the leader answers. If none does, returns the last
    /// answer. The request of `beside` goes with each question, so that both take one round trip.
    async fn until_leader<F: Future>(
        &self,
        mut deadline: Deadline,
        histograms: bool,
        beside: impl Fn(Deadline) -> F,
    ) -> (Result<NodeStatus, Error>, F::Output) {
        let shared = &self.handle.shared;
        let (mut asked, mut other) = (0, None);
        loop {
            let link = shared.leader_link();
            let (status, more) =
                match zip(self.ask(deadline, Operation::Status { histograms }), beside(deadline)).await {
                    (Ok(Reply::Status(status)), more) => (status, more),
                    (Ok(_), more) => return (Err(Error::BadAnswer), more),
                    // A node that was removed or cut off does not know the latest users.
                    (Err(error), _)
                        if error.reason() == Reason::Unauthenticated
                            && self.finds_leader_besides(&link, deadline).await =>
                    {
                        deadline.refresh();
                        continue;
                    }
                    (Err(error), more) => return other.unwrap_or((Err(error), more)),
                };
            asked += 1;
            let is_last = !shared.settings.is_discovery_enabled || asked > shared.server_count();
            if is_last || status.view().role == Role::Leader {
                return (Ok(status), more);
            }
            other = Some((Ok(status), more));
            redial::next_dial(&shared.leader_link(), deadline).await;
            deadline.refresh();
        }
    }

    /// Searches for the leader with a read that needs no user. Returns whether another server than that of `link` leads.
    async fn finds_leader_besides(&self, link: &Arc<Link>, deadline: Deadline) -> bool {
        let shared = &self.handle.shared;
        let read = Operation::Get { consistency: request::Consistency::Linearizable, key: PROBE_KEY };
        shared.settings.is_discovery_enabled
            && self.ask(deadline.refreshed(), read).await.is_ok()
            && !Arc::ptr_eq(link, &shared.leader_link())
    }
}
