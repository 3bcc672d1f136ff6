//! A node connects the replication core with the store, the log and the checkpoints. It works in turns of the
//! event loop.
//!
//! In each turn, the event loop passes all events that have arrived to [`Node::handle`].
//! [`Node::finish_turn`] then does everything that has become due: it writes one batch to the log, sends one
//! append to each follower, and answers clients. A node acts on the outside only through [`Effects`], so the
//! simulator runs the same code as production.
//!
//! # Invariants
//!
//! - This node's identity, its term and its vote are on disk before it sends anything that depends on them.
//! - Each write gets exactly one final answer. Clients that wait only for the commit get their results in log
//!   order.
//! - After [`Node::finish_turn`] has returned an error there are no more turns, and every request is refused.

#[path = "writes/ack_level.rs"]
mod ack_level;
#[path = "writes/acknowledge.rs"]
mod acknowledge;
#[path = "administration/addresses.rs"]
mod addresses;
#[path = "access/audit.rs"]
mod audit;
#[path = "metrics/batches.rs"]
mod batches;
#[path = "metrics/calls.rs"]
mod calls;
#[path = "storage/checkpoints.rs"]
mod checkpoints;
#[path = "administration/configuring.rs"]
mod configuring;
#[path = "storage/disk_watch.rs"]
mod disk_watch;
#[path = "members/divergence.rs"]
mod divergence;
#[path = "writes/durable_positions.rs"]
mod durable_positions;
mod effects;
mod events;
#[path = "members/formation.rs"]
mod formation;
#[path = "reads/freshness.rs"]
mod freshness;
mod health;
#[path = "metrics/histograms.rs"]
mod histograms;
#[path = "members/introductions.rs"]
mod introductions;
#[path = "administration/admission.rs"]
mod joining;
#[path = "metrics/lag/mod.rs"]
mod lag;
#[path = "members/links.rs"]
mod links;
#[path = "storage/memory.rs"]
mod memory;
#[path = "metrics/notes.rs"]
mod notes;
#[path = "reads/range.rs"]
mod range;
mod reads;
#[path = "storage/recovery/mod.rs"]
mod recovery;
#[path = "members/removal.rs"]
mod removal;
#[path = "running/requests.rs"]
mod requests;
#[path = "storage/retention.rs"]
mod retention;
#[path = "access/rights.rs"]
mod rights;
#[path = "access/session_owners.rs"]
mod session_owners;
#[path = "writes/sessions.rs"]
mod sessions;
mod settings;
#[path = "metrics/slow_calls.rs"]
mod slow_calls;
#[cfg(test)]
mod tests;
#[path = "metrics/times.rs"]
mod times;
mod transfer_worker;
#[path = "storage/transfers.rs"]
mod transfers;
#[path = "access/user_changes.rs"]
mod user_changes;
#[path = "access/mod.rs"]
mod users;
#[path = "reads/watches.rs"]
mod watches;

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;

use quorate_protocol::entry;
use quorate_protocol::peer::{Ack, PeerMessage, Postscript};
use quorate_protocol::response::{MessageCounts, Obstacle, Outcome, Refusal};
use quorate_protocol::{Incarnation, Index, Member, NodeId, NodeSet, Term};

use crate::log::{LogCommand, LogCounters, LogEvent, LogReader};
use crate::mutant::{Mutant, is_on};
use crate::replica::{Input, LogRead, Output, PieceCommand, Recovered, Replica, Time};
use crate::store::{AHEAD, Store};

use acknowledge::Acknowledgements;
use batches::Batches;
use checkpoints::Checkpoints;
use configuring::Configuring;
use disk_watch::DiskWatch;
use divergence::Comparisons;
use formation::Formation;
use freshness::Freshness;
use health::Health;
use joining::Joining;
use lag::Lag;
use memory::MemoryLimit;
use notes::Notes;
use reads::WaitingReads;
use removal::Removal;
use requests::Requester;
use sessions::{EndingSessions, Expiry};
use users::Users;
use watches::Watches;

pub use calls::Calls;
pub(crate) use calls::{CallFigures, CallGroup};
pub(crate) use checkpoints::members_at;
/// The earlier name of [`Effects`], for programs that still use it.
pub use effects::Effects as Outside;
pub use effects::{ClientId, Effects};
pub use events::{Event, NodeError};
pub(crate) use links::{LinkFault, LinkState};
pub(crate) use recovery::{Evidence, can_be_repaired, must_have_log, must_reach_checkpoint};
pub use recovery::{Opened, RecoveryError, State, open};
pub use settings::NodeSettings;
pub use transfer_worker::{Installed, TransferCommand, TransferEvent, TransferWorker};
pub(crate) use users::Credentials;

/// How long this node waits for a new leader after a client has asked for a leadership transfer, in election
/// timeouts. Then it tells the client that no leader is known. The transfer itself takes at most half of this
/// time.
const TRANSFER_TIMEOUTS: u32 = 6;

/// A client that has asked for a leadership transfer.
#[derive(Debug)]
struct TransferRequest {
    requester: Requester,
    /// The replica that is to become leader; `None` if any replica may.
    to: Option<NodeId>,
    /// When the client is told that no new leader is known.
    until: Time,
}

/// A node: the replication core together with the data, the log, the checkpoints and the waiting clients.
pub struct Node {
    settings: NodeSettings,
    formation: Formation,
    /// The state from which the replica starts when the cluster has formed; `None` once it has started.
    recovered: Option<Recovered>,
    replica: Option<Replica>,
    store: Store,
    comparisons: Comparisons,
    memory: MemoryLimit,
    reader: LogReader,
    counters: Arc<LogCounters>,
    checkpoints: Checkpoints,
    disk_watch: DiskWatch,
    batches: Batches,
    lag: Lag,
    freshness: Freshness,
    acknowledgements: Acknowledgements,
    joining: Vec<Joining>,
    configuring: Vec<Configuring>,
    /// The `HOST:PORT` of each member, this node included, at which other members connect to it.
    member_addresses: BTreeMap<NodeId, String>,
    removal: Removal,
    health: Health,
    /// How this node's last attempt to connect to each member has ended.
    links: BTreeMap<NodeId, LinkState>,
    /// The protocol version with which each replica has last connected.
    versions: BTreeMap<NodeId, u16>,
    reads: WaitingReads,
    watches: Watches,
    users: Users,
    transfer_requests: Vec<TransferRequest>,
    expiry: Expiry,
    /// The sessions that may end when entries of the log are applied.
    ending: EndingSessions,
    /// The term in which this node led at the end of the last turn of the event loop; `None` if it did not
    /// lead.
    led: Option<Term>,
    notes: Notes,
    sent: MessageCounts,
    received: MessageCounts,
    /// The replicas to which this node has a connection for sending.
    connected: BTreeMap<NodeId, Incarnation>,
    /// The replicas that have a connection for sending to this node.
    accepted: BTreeMap<NodeId, Incarnation>,
    /// This node has asked the log to drop all entries below this index.
    dropped_before: Index,
    /// The followers for which a checkpoint file is open, because it is being sent to them.
    sending: NodeSet,
    /// For each follower, the index at which this node last began to read the log's files for it. If the read
    /// fails, the follower may get a checkpoint that contains this entry.
    read_from: BTreeMap<NodeId, Index>,
    /// A checkpoint from the leader that was loaded in this turn of the event loop, until it replaces the
    /// store.
    installed: Option<Installed>,
    swept: Time,
    /// When this node last began to store its term or vote. It hears no leader while it writes them, so the
    /// election timeout is extended by the duration of the write. `None` once the timeout has been extended.
    promised: Option<Time>,
    is_stopping: bool,
    /// This node was the leader when it was told to stop, and it has begun a leadership transfer.
    is_transferring_leadership: bool,
    outputs: Vec<Output>,
    error: Option<NodeError>,
    /// A turn of the event loop has failed. Requests are refused, because the state in memory may be wrong.
    has_failed: bool,
}

impl Node {
    /// Creates a node from what [`open`] found. The replica starts at once if the cluster has formed before,
    /// or has only one member. Otherwise it starts when the cluster forms.
    pub fn new(mut settings: NodeSettings, state: State, counters: Arc<LogCounters>) -> Self {
        settings.lease = settings.lease.filter(|lease| !lease.is_zero());
        let State { identity, recovered, store, checksum, checkpoints, reader } = state;
        let mut node = Self {
            formation: Formation::new(
                identity,
                settings.nodes,
                settings.advertise.clone(),
                settings.lease.map_or(0, |lease| lease.as_millis() as u32),
            ),
            replica: None,
            store,
            comparisons: Comparisons::new(checksum),
            memory: MemoryLimit::new(settings.memory_bytes_max),
            reader,
            counters,
            checkpoints,
            disk_watch: DiskWatch::default(),
            batches: Batches::new(),
            lag: Lag::new(std::iter::empty(), 0),
            freshness: Freshness::new(&recovered),
            acknowledgements: Acknowledgements::default(),
            joining: Vec::new(),
            configuring: Vec::new(),
            member_addresses: settings.replica_addresses.clone(),
            removal: Removal::default(),
            health: Health::default(),
            links: BTreeMap::new(),
            versions: BTreeMap::new(),
            reads: WaitingReads::default(),
            watches: Watches::default(),
            users: Users::default(),
            transfer_requests: Vec::new(),
            expiry: Expiry::default(),
            ending: EndingSessions::default(),
            led: None,
            notes: Notes::default(),
            sent: MessageCounts::default(),
            received: MessageCounts::default(),
            connected: BTreeMap::new(),
            accepted: BTreeMap::new(),
            dropped_before: 0,
            sending: NodeSet::default(),
            read_from: BTreeMap::new(),
            installed: None,
            swept: Time::ZERO,
            promised: None,
            is_stopping: false,
            is_transferring_leadership: false,
            outputs: Vec::new(),
            error: None,
            has_failed: false,
            recovered: Some(recovered),
            settings,
        };
        node.users.read(&node.store);
        node.start_replica_if_formed();
        node.log_divergence();
        node
    }

    /// Handles an event. Refusals and answers to reads are sent at once. All other effects follow in
    /// [`finish_turn`](Self::finish_turn).
    pub fn handle(&mut self, now: Time, event: Event<'_>, effects: &mut impl Effects) {
        if let Some(calls) = effects.calls() {
            calls.begin_event(now);
        }
        match event {
            Event::Tick => self.tick(now, effects),
            Event::Request { client, request } => self.request(now, client, &request, effects),
            Event::Connected(member) => self.connected(now, member, effects),
            Event::Disconnected(node) => {
                self.connected.remove(&node);
                self.step(now, Input::Disconnected(node));
            }
            Event::Accepted(Member { node, incarnation }) => {
                self.accepted.insert(node, incarnation);
            }
            Event::Closed(node) => {
                self.accepted.remove(&node);
            }
            Event::ClientClosed(client) => {
                self.acknowledgements.forget(client);
                self.joining.retain(|joining| joining.requester.client != client);
                self.configuring.retain(|configuring| !configuring.is_of(client));
                self.reads.forget(client);
                self.watches.forget(client);
                self.users.forget(client);
                self.transfer_requests.retain(|waiting| waiting.requester.client != client);
            }
            Event::Message { from, message: PeerMessage::Stored(cluster), postscript } => {
                if self.formation.stored_by(from.node, cluster) {
                    self.identity_changed(effects);
                }
                if let Some(Postscript::Checksums { samples, differs_from }) = postscript {
                    self.compare(from, samples, differs_from, effects);
                }
            }
            Event::Message { from, message, postscript } => {
                if self.replica.is_none() && self.formation.is_shown_by(from.node) {
                    self.identity_changed(effects);
                }
                self.received.count(&message);
                if let PeerMessage::CheckpointAck(ack) = &message {
                    self.note_checkpoint_ack(from.node, ack);
                }
                self.step(now, Input::message(from, &message, postscript.as_ref()));
                match &message {
                    PeerMessage::Ack(ack) => self.measure(now, from.node, ack),
                    PeerMessage::Append(append) => self.heard_append(now, from.node, append.commit),
                    _ => {}
                }
            }
            Event::Receiving { from, began } => {
                if self.replica.is_some() {
                    self.freshness.hear_part(now);
                }
                self.step(now, Input::Receiving { from, began });
            }
            Event::Log(event) => self.log_event(now, event),
            Event::LogRead { to, read } => {
                let read = self.or_checkpoint(to.node, read, effects);
                self.step(now, Input::LogRead { to, read });
            }
            Event::Transfer(event) => self.transfer_event(now, event, effects),
            Event::Checkpoint(event) => self.checkpoint_event(event, effects),
        }
    }

    /// Ends a turn of the event loop. After an error the node must stop, and it sends nothing more.
    pub fn finish_turn(&mut self, now: Time, effects: &mut impl Effects) -> Result<(), NodeError> {
        if let Some(error) = self.error.take() {
            self.has_failed = true;
            return Err(error);
        }
        let Some(replica) = &mut self.replica else { return Ok(()) };
        let mut outputs = std::mem::take(&mut self.outputs);
        replica.finish_turn(now, &mut outputs);
        if let Some(calls) = effects.calls() {
            calls.begin_answers(now, replica.durable(), replica.commit());
        }
        self.begin_to_measure_lag();
        let done = outputs.drain(..).try_for_each(|output| self.carry_out(now, output, effects));
        self.outputs = outputs;
        if done.is_err() {
            // Nothing more is sent: `replica` may count entries as applied that are missing in the store.
            self.has_failed = true;
            return done;
        }
        if let Some(needless) = self.installed.take() {
            effects.discard(needless.store);
        }
        let led = self.led;
        self.notice_leadership();
        self.update_users_in_log();
        self.refuse_unknown(effects);
        if led.is_some() && led != self.led {
            self.answer_repeatable(effects);
        }
        self.answer_tracked(effects);
        self.answer_joining(now, effects);
        self.answer_configuring(now, effects);
        self.answer_reads(now, effects);
        self.tell_watches(now, effects);
        self.answer_transfer_requests(now, effects);
        let obstacle = self.obstacle();
        if let Some(replica) = &mut self.replica {
            replica.set_obstacle(obstacle);
        }
        Ok(())
    }

    /// Refuses every request from now on, because the node is about to stop. A leader begins a leadership
    /// transfer if it can.
    pub fn stop(&mut self, now: Time) {
        self.is_stopping = true;
        if let Some(replica) = &mut self.replica {
            // A leader that cannot transfer its leadership just stops.
            self.is_transferring_leadership = replica.hand_over(now, None).is_ok();
        }
    }

    /// Called after the last turn of the event loop. Passes the store to [`Effects::discard`], which frees
    /// its memory. Later requests are refused.
    pub fn discard_store(&mut self, effects: &mut impl Effects) {
        self.is_stopping = true;
        effects.discard(std::mem::take(&mut self.store));
    }

    /// Whether requests are refused because the node is about to stop.
    pub fn is_stopping(&self) -> bool {
        self.is_stopping
    }

    /// Whether this node has work to finish before it stops: unanswered requests, or a leadership transfer. A
    /// transfer lasts until a new leader is elected, because the election may need the vote of this node.
    /// Open watches count only while this node is stopping, because their clients must be told to use another
    /// node.
    pub fn is_busy(&self) -> bool {
        let is_handing_over = |replica: &Replica| {
            replica.is_handing_over() || self.is_transferring_leadership && replica.leader().is_none()
        };
        !self.acknowledgements.is_empty()
            || !self.joining.is_empty()
            || !self.configuring.is_empty()
            || !self.reads.is_empty()
            || self.is_stopping && self.watches.count() > 0
            || self.replica.as_ref().is_some_and(is_handing_over)
    }

    /// Whether another turn of the event loop should follow even if no event comes: committed entries are not
    /// applied yet, or reads are not answered yet.
    pub fn has_more_to_do(&self) -> bool {
        self.reads.go_on()
            || self.replica.as_ref().is_some_and(|replica| replica.applied() < replica.commit())
    }

    /// The replica; none until the cluster has formed.
    #[cfg(test)]
    pub(crate) fn replica(&self) -> Option<&Replica> {
        self.replica.as_ref()
    }

    /// The data in memory.
    #[cfg(test)]
    pub(crate) fn store(&self) -> &Store {
        &self.store
    }

    /// Whether an error has occurred, so that the node is about to stop.
    pub(super) fn is_failing(&self) -> bool {
        self.error.is_some() || self.has_failed
    }

    /// Starts the lag measurements again when this node begins or stops leading. This must be called before
    /// the replica's outputs of this turn are handled, because they may already contain new entries whose lag
    /// must be measured.
    fn begin_to_measure_lag(&mut self) {
        let Some(replica) = &self.replica else { return };
        if replica.is_leader().then(|| replica.term()) != self.led {
            let followers = replica.followers().map(|(node, _)| node);
            self.lag = Lag::new(followers, replica.first_of_leadership());
        }
    }

    /// Notices that this node begins or stops leading. A new leader counts the memory that its unapplied
    /// entries will need.
    fn notice_leadership(&mut self) {
        let Some(replica) = &self.replica else { return };
        let leads = replica.is_leader().then(|| replica.term());
        if leads != self.led {
            self.led = leads;
            if leads.is_some() {
                self.count_unapplied();
                self.acknowledgements.begin_to_lead();
                self.users.begin_to_lead();
            }
        }
    }

    /// Tells the clients that asked for a leadership transfer how it ended. The transfer is complete only
    /// when this node knows the new leader, because this node may also have stepped down for another reason.
    /// The new leader may be another replica than the client asked for.
    fn answer_transfer_requests(&mut self, now: Time, effects: &mut impl Effects) {
        let Some(replica) = self.replica.as_ref().filter(|replica| !replica.is_handing_over()) else {
            return;
        };
        self.transfer_requests.retain(|TransferRequest { requester, to, until }| {
            let not_ready = |why: &str| Outcome::Refused(Refusal::NotReady(why.into()));
            let outcome = match replica.leader() {
                _ if replica.is_leader() => not_ready("no other replica became leader: try again"),
                Some(leader) if to.is_some_and(|to| to != leader) => not_ready(&format!(
                    "node {leader} became leader instead of the requested node: try again"
                )),
                Some(_) => Outcome::HandedOver { term: replica.term() },
                None if now < *until && !requester.is_overdue(now) => return true,
                None => not_ready("it no longer leads, and does not know the new leader yet: try again"),
            };
            requester.tell(outcome, effects);
            false
        });
    }

    fn step(&mut self, now: Time, input: Input<'_>) {
        if let Some(replica) = &mut self.replica {
            if let Some(at) = self.promised.take() {
                replica.was_held_up(now.saturating_sub(at));
            }
            let leader = replica.leader();
            replica.step(now, input);
            if replica.leader() != leader {
                // Requests may follow in the same turn. If this node leads now, it must also check their
                // rights against the changes of users that are in its log but not applied yet.
                self.find_users_in_log();
            }
        }
    }

    /// Measures how far a follower lags behind, from its acknowledgement `ack`. This node may have refused
    /// the indexes in `ack`, so the measurement uses the last ones that this node has accepted.
    fn measure(&mut self, now: Time, from: NodeId, ack: &Ack) {
        if let Some(progress) = self.follower(from) {
            let ack = Ack { durable: progress.durable, applied: progress.applied, ..*ack };
            self.lag.acknowledged(from, &ack, now);
        }
    }

    fn tick(&mut self, now: Time, effects: &mut impl Effects) {
        self.watch_disk(now);
        self.step(now, Input::Tick);
        self.note_freshness(now);
        self.answer_overdue_tracked(now, effects);
        if now.saturating_sub(self.swept) >= self.settings.heartbeat {
            self.swept = now;
            self.answer_overdue(now, effects);
            self.refuse_held_reads(now, effects);
            if self.replica.is_some() {
                self.drop_log(effects);
            }
            self.admit_caught_up_replica(now);
            self.end_unused_sessions(now);
            self.sweep_transfers(now, effects);
            self.users.tick(now);
            self.watch_health(now);
            self.send_checksums(now, effects);
        }
    }

    /// Makes each replica with a replaced data directory a voting member again once it has caught up, if the
    /// settings allow that.
    fn admit_caught_up_replica(&mut self, now: Time) {
        if !self.settings.admits_replaced {
            return;
        }
        let learners = self.followers().filter(|(_, progress)| progress.connected && !progress.voting);
        for node in learners.map(|(node, _)| node).collect::<Vec<_>>() {
            let _ = self.admit(now, node); // If the replica is not ready yet, a later tick tries again.
        }
    }

    /// Why a leader cannot make a replica a voting member now; `None` if it can. A full disk may have no room
    /// for the log entry that does this, or for the file that lists the members.
    fn obstacle_to_admission(&self) -> Option<Obstacle> {
        self.disk_watch.obstacle().filter(|_| !is_on(Mutant::AdmitsWithFullDisk))
    }

    /// Detects a disk that hangs. Such a disk reports no error: its answers come late or never.
    fn watch_disk(&mut self, now: Time) {
        // Each tick adds at most half of the time after which the disk counts as stalled. So a single late
        // tick does not look like a stalled disk.
        let silent = self.disk_watch.tick(now, self.settings.disk_stall / 2, self.counters.is_working());
        if silent >= self.settings.disk_timeout {
            self.error.get_or_insert(NodeError::DiskTimeout(silent));
        } else if self.disk_watch.set_stalled(silent >= self.settings.disk_stall) {
            match silent >= self.settings.disk_stall {
                true => tracing::error!(
                    seconds = silent.as_secs_f32(),
                    "the disk does not answer: writes are refused until it does, and the node stops after \
                     {:.1} s without an answer",
                    self.settings.disk_timeout.as_secs_f32()
                ),
                false => tracing::info!("the disk answers again"),
            }
        }
    }

    /// Why this node takes no entries now; `None` if it takes them.
    fn obstacle(&self) -> Option<Obstacle> {
        self.disk_watch.obstacle().or_else(|| self.memory_obstacle())
    }

    fn log_event(&mut self, now: Time, event: LogEvent) {
        self.disk_watch.answered(&event);
        match event {
            LogEvent::Durable(durable) => {
                self.batches.written(&durable);
                self.step(now, Input::Durable(durable));
            }
            LogEvent::Truncated { .. } | LogEvent::Dropped { .. } => {}
            LogEvent::Blocked(error) => {
                tracing::error!("no room for the log, so writes are refused: free some disk space ({error})");
            }
            LogEvent::Resumed => {
                tracing::info!("the log has room for writes again");
            }
            LogEvent::Failed(error) => {
                self.error.get_or_insert(error.into());
            }
        }
    }

    fn carry_out(&mut self, now: Time, output: Output, effects: &mut impl Effects) -> Result<(), NodeError> {
        match output {
            Output::Promise(promise) => {
                self.promised = Some(now);
                effects.store_promise(promise)?;
            }
            Output::Lead(promise) => effects.store_led(promise)?,
            Output::Held(held) => effects.store_held(held)?,
            Output::Members(members) => {
                effects.store_members(&members)?;
                self.members_changed(effects);
                self.announce_removal();
                self.lag.follow(self.replica.iter().flat_map(Replica::followers).map(|(node, _)| node));
            }
            Output::Log(command) => self.write_log(now, command, effects),
            Output::Send { to, message } => {
                if let Some(first) = message.first_entry() {
                    self.lag.sent(to, first, now);
                }
                let (message, postscript) = (message.to_wire(), message.postscript());
                self.sent.count(&message);
                effects.send(to, &message, postscript.as_ref());
            }
            Output::ReadLog { to, from, .. } if from < self.reader.first() => {
                self.step(now, Input::LogRead { to, read: LogRead::Dropped });
            }
            Output::ReadLog { to, from, through, bytes_max } => {
                self.read_from.insert(to.node, from);
                effects.read_log(to, from, through, bytes_max);
            }
            Output::OpenCheckpoint { to, verify } => self.open_checkpoint(to, verify, effects),
            Output::Piece(command) => {
                if let PieceCommand::OpenPart { index, total_bytes } = command {
                    tracing::info!(
                        index,
                        total_bytes,
                        "receiving a checkpoint: the leader's log no longer has the entries that this node lacks"
                    );
                }
                effects.transfer(TransferCommand::Piece(command));
            }
            Output::InstallPart { index } => self.install_part(index, effects),
            Output::Restore { index, generation } => self.restore(index, generation, effects),
            Output::Apply(entries) => self.apply(now, &entries, effects)?,
            Output::Report(report) => tracing::warn!("{report}"),
            Output::Note(note) => {
                let (node, term) =
                    (self.formation.identity().node, self.replica.as_ref().map_or(0, Replica::term));
                self.notes.say(now, node, term, note);
            }
            Output::Stop(reason) => return Err(NodeError::Rule(reason)),
        }
        Ok(())
    }

    /// Passes a command of the replica on to the log.
    fn write_log(&mut self, now: Time, command: LogCommand, effects: &mut impl Effects) {
        match command {
            LogCommand::Append { first, last, .. } => self.lag.appended(first, last, now),
            LogCommand::Truncate { after, .. } => {
                tracing::info!(
                    after,
                    "removing uncommitted entries that the new leader does not have: this is normal after a \
                     change of leader"
                );
                self.memory.truncated(after);
                self.answer_truncated(after, effects);
                self.find_users_in_log();
            }
            LogCommand::DropBefore(_) | LogCommand::Restart { .. } => {
                unreachable!("only the node asks for this")
            }
        }
        self.disk_watch.asked(&command);
        effects.log(command);
    }

    fn apply(&mut self, now: Time, entries: &[u8], effects: &mut impl Effects) -> Result<(), NodeError> {
        let mut entries = entry::iterate(entries);
        // The batch is on the heap and is reused. On the stack it would be moved, which would cost more than
        // the rest of this loop.
        let mut batch = Vec::with_capacity(AHEAD);
        loop {
            batch.clear();
            for entry in entries.by_ref().take(AHEAD) {
                let entry = entry.map_err(damaged)?;
                batch.push((entry, self.store.decode(&entry).map_err(damaged)?));
            }
            if batch.is_empty() {
                return Ok(());
            }
            self.store.look_ahead(batch.iter().map(|(_, decoded)| decoded));
            for (entry, decoded) in &batch {
                let applied = self.store.apply_decoded(decoded);
                if self.store.reserved_written_at() == entry.index {
                    self.users_changed(entry.index, effects);
                }
                self.answer(now, entry, applied, effects);
                self.comparisons.checksum.add(entry);
                self.memory.applied(entry.index);
                self.ending.applied(entry.index);
                effects.applied(entry);
                if self.checkpoints.applied(entry.index, entry.bytes.len(), self.store.bytes()) {
                    self.begin_checkpoint(entry.index, effects);
                }
            }
        }
    }
}

fn damaged(error: impl Display) -> NodeError {
    NodeError::Rule(format!(
        "a committed entry is damaged: {error}; check the disk, then start the node again"
    ))
}
