//! Handles the requests of clients.

use std::time::Duration;

use quorate_protocol::entry::{EndedSession, Payload};
use quorate_protocol::peer::POSTSCRIPT_VERSION;
use quorate_protocol::request::{self, Acks, Operation, Request, Write, WriteOptions};
use quorate_protocol::response::{
    DiskStatus, FollowerStatus, Obstacle, Outcome, Refusal, Response, Role, Status,
};
use quorate_protocol::{Index, NodeId};

use super::ack_level::{AckLevel, ack_level};
use super::batches::BatchesSerialised;
use super::histograms::Serialiser;
use super::lag::LagSerialised;
use super::memory::growth;
use super::slow_calls::Call;
use super::user_changes::changes_users;
use super::{ClientId, Effects, Node, TRANSFER_TIMEOUTS, TransferRequest};
use crate::replica::{AdmitError, HandOverError, Progress, ProposeError, Replica, Time};

/// A request that waits for its answer, and the client that sent it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Requester {
    pub(super) client: ClientId,
    pub(super) request: u64,
    pub(super) deadline: Option<Time>,
    /// Whether the client can safely send the request again, to any leader. This is true for a write in a
    /// session, and for a request that opens a session.
    pub(super) is_repeatable: bool,
    pub(super) call: Call,
}

impl Requester {
    /// The client that has sent `request`, which arrives now.
    pub(super) fn new(now: Time, client: ClientId, request: &Request<'_>) -> Self {
        let Request { id, deadline_ms, operation } = request;
        Self {
            client,
            request: *id,
            // 0 stands for no deadline.
            deadline: (*deadline_ms > 0).then(|| now + Duration::from_millis((*deadline_ms).into())),
            is_repeatable: match operation {
                Operation::Write { options, .. } => options.session.is_some(),
                operation => matches!(operation, Operation::OpenSession),
            },
            call: Call::new(operation, now),
        }
    }

    pub(super) fn tell(&self, outcome: Outcome<'_>, effects: &mut impl Effects) {
        if let Some(calls) = effects.calls() {
            calls.answered(&self.call, &outcome);
        }
        effects.respond(self.client, &Response { id: self.request, outcome });
    }

    /// Tells the client that the result is unknown: the write may already be committed, or may be committed
    /// later (R20). `copies` is the number of replicas that are known to hold the write.
    pub(super) fn tell_unknown(&self, index: Index, copies: u8, effects: &mut impl Effects) {
        self.tell(Outcome::Unknown { index, copies }, effects);
    }

    pub(super) fn is_overdue(&self, now: Time) -> bool {
        self.deadline.is_some_and(|deadline| now >= deadline)
    }
}

impl Node {
    pub(super) fn request(
        &mut self,
        now: Time,
        client: ClientId,
        request: &Request<'_>,
        effects: &mut impl Effects,
    ) {
        let requester = Requester::new(now, client, request);
        let mut respond = |outcome: Outcome<'_>| requester.tell(outcome, effects);
        if let Err(refusal) = self.accept_request(now, client, &request.operation) {
            return respond(Outcome::Refused(refusal));
        }
        match &request.operation {
            Operation::Write { options, write } => {
                if let Some(known) = self.known_in_session(options, write) {
                    return respond(known);
                }
                let appended = match changes_users(write) {
                    true => self.write_users(now, client, options, write),
                    false => self.write(now, options, write),
                };
                self.wait_for(now, requester, appended, effects);
            }
            Operation::Get { key, .. } => match request::check_key(key) {
                Ok(()) => self.read(now, requester, &request.operation, effects),
                Err(error) => respond(Outcome::Refused(Refusal::BadRequest(error.to_string()))),
            },
            Operation::Scan { .. } => self.read(now, requester, &request.operation, effects),
            Operation::Admit { node } => {
                let appended = self.admit(now, *node);
                if appended.is_ok() {
                    self.audit_change(client, &request.operation);
                }
                self.wait_for(now, requester, appended.map(|index| (index, AckLevel::COMMIT)), effects);
            }
            Operation::OpenSession => {
                let appended = self.propose_session(now, &Payload::OpenSession);
                if let Ok(session) = appended {
                    self.session_opened(client, session);
                }
                self.wait_for(now, requester, appended.map(|index| (index, AckLevel::COMMIT)), effects);
            }
            Operation::CloseSession { session } => {
                let ended = EndedSession { session: *session, last_used: Index::MAX };
                let appended = self.propose_session(now, &Payload::EndSessions(vec![ended]));
                self.wait_for(now, requester, appended.map(|index| (index, AckLevel::COMMIT)), effects);
            }
            Operation::HandOver { to } => match self.begin_leadership_transfer(now, *to) {
                Ok(()) => {
                    self.audit_change(client, &request.operation);
                    let until = now + TRANSFER_TIMEOUTS * self.settings.election_timeout;
                    self.transfer_requests.push(TransferRequest { requester, to: *to, until });
                }
                Err(refusal) => respond(Outcome::Refused(refusal)),
            },
            Operation::Status { histograms } => {
                self.status(now, *histograms, |status| respond(Outcome::Status(Box::new(status))))
            }
            Operation::Ping => respond(Outcome::Pong),
            Operation::Watch { range, after } => {
                if let Err(refusal) = self.watch(requester, range, *after) {
                    respond(Outcome::Refused(refusal));
                }
            }
            Operation::Members => respond(match self.members() {
                Ok(members) => Outcome::Members(Box::new(members)),
                Err(refusal) => Outcome::Refused(refusal),
            }),
            Operation::Configure(change) => self.configure(now, requester, change, effects),
            Operation::Warnings => {
                let certificates = effects.certificate_problem();
                let all: Vec<&str> = self.settings.warnings.lines().chain(certificates.as_deref()).collect();
                requester.tell(Outcome::Warnings(&all.join("\n")), effects);
            }
            Operation::Cancel { request } => {
                self.watches.cancel(client, *request);
                self.cancel_tracked(client, *request, effects);
                requester.tell(Outcome::Pong, effects);
            }
        }
    }

    /// Refuses a request if this node no longer serves clients, or if the client lacks the right.
    #[inline]
    pub(super) fn accept_request(
        &mut self,
        now: Time,
        client: ClientId,
        operation: &Operation<'_>,
    ) -> Result<(), Refusal> {
        let is_about_this_node = || matches!(operation, Operation::Status { .. } | Operation::Warnings);
        // After a failed turn of the event loop, connections are still served for a moment, but their
        // requests are refused. An outvoted node still says what is wrong with it.
        if self.is_stopping || self.has_failed || self.is_outvoted() && !is_about_this_node() {
            return Err(Refusal::Stopping);
        }
        self.check_request(now, client, operation)
    }

    /// Appends a write to the log. Refuses it if this node does not lead, has no room for it, or cannot
    /// promise the acknowledgement that the client wants.
    pub(super) fn write(
        &mut self,
        now: Time,
        options: &WriteOptions,
        write: &Write<'_>,
    ) -> Result<(Index, AckLevel), Refusal> {
        write.check().map_err(|error| Refusal::BadRequest(error.to_string()))?;
        if let Some(at) = &options.session
            && at.sequence < at.lowest_open
        {
            return Err(Refusal::BadRequest(format!(
                "the write has the sequence number {}, but its field 'lowest_open' says that the client waits for \
                 no answer below {}: use a higher number",
                at.sequence, at.lowest_open
            )));
        }
        let Some(replica) = &self.replica else { return Err(self.not_formed()) };
        // Only the leader surely knows the present members and quorum. So any other node only says who leads,
        // and does not check the options.
        if !replica.is_leader() {
            return Err(self.not_proposed(ProposeError::NotLeader));
        }
        let mut ack_level = match options {
            WriteOptions { acks: Acks::Quorum, progress: false, .. } => AckLevel::COMMIT,
            _ => ack_level(options, write, self.quorums())?,
        };
        self.disk_takes(now)?;
        let is_in_session = options.session.is_some();
        let growth = growth(write, is_in_session);
        if !self.memory.admits(now, &self.store, growth, is_in_session) {
            return Err(Obstacle::MemoryFull.into());
        }
        if let AckLevel::Copies { copies, .. } = ack_level {
            self.acknowledgements.check_room()?;
            if let Some(at) = &options.session {
                self.is_certain_in_session(at)?;
                if copies < self.quorums().quorum() && self.acknowledgements.is_repeated(at) {
                    ack_level = AckLevel::Commit { copies };
                }
            }
        }
        let Some(replica) = &mut self.replica else { return Err(self.not_formed()) };
        let payload = Payload::Write { session: options.session, write: write.clone() };
        let index = replica.propose(now, &payload).map_err(|error| self.not_proposed(error))?;
        self.memory.appended(index, growth);
        if let Some(at) = &options.session
            && ack_level != AckLevel::COMMIT
        {
            self.acknowledgements.appended(at);
        }
        Ok((index, ack_level))
    }

    /// Refuses a request if the disk of this leader cannot take entries. The refusal is temporary if another
    /// replica is about to take over the leadership.
    pub(super) fn disk_takes(&self, now: Time) -> Result<(), Refusal> {
        let Some(obstacle) = self.disk_watch.obstacle() else { return Ok(()) };
        let gives_way = self.replica.as_ref().is_some_and(|replica| replica.can_be_done_without(now));
        Err(match gives_way {
            true => Refusal::NotReady(format!("{obstacle}; another node is about to lead, so try again")),
            false => obstacle.into(),
        })
    }

    pub(super) fn not_proposed(&self, error: ProposeError) -> Refusal {
        match error {
            ProposeError::NotLeader => self.not_leader(),
            ProposeError::NoQuorum { have, need } => Refusal::NoQuorum { have, need },
            ProposeError::Overloaded => Refusal::Overloaded(error.to_string()),
            ProposeError::HandingOver | ProposeError::JustElected => Refusal::NotReady(error.to_string()),
        }
    }

    /// Admits a replica with a new data directory as a voting member, in place of its earlier incarnation
    /// (R27).
    pub(super) fn admit(&mut self, now: Time, node: NodeId) -> Result<Index, Refusal> {
        // The votes of an older release do not say that the admission is committed, so an election could lack one.
        let is_newcomer = self.follower(node).is_some_and(|its| !its.voting);
        if is_newcomer && self.older_than(POSTSCRIPT_VERSION).any(|older| older == node) {
            return Err(Refusal::NotReady(format!("node {node} runs an older release: upgrade it first")));
        }
        let obstacle = self.obstacle_to_admission();
        let Some(replica) = &mut self.replica else { return Err(self.not_formed()) };
        if let Some(obstacle) = obstacle.filter(|_| replica.is_leader()) {
            return Err(obstacle.into());
        }
        replica.admit(now, node).map_err(|error| match error {
            AdmitError::NotLeader => self.not_leader(),
            AdmitError::Unknown(_)
            | AdmitError::Learner(_)
            | AdmitError::Leads(_)
            | AdmitError::IsMember(_) => Refusal::BadRequest(error.to_string()),
            AdmitError::NotCaughtUp(_) | AdmitError::Busy | AdmitError::NoQuorum { .. } => {
                Refusal::NotReady(error.to_string())
            }
        })
    }

    fn begin_leadership_transfer(&mut self, now: Time, to: Option<NodeId>) -> Result<(), Refusal> {
        let Some(replica) = &mut self.replica else { return Err(self.not_formed()) };
        replica.hand_over(now, to).map_err(|error| match error {
            HandOverError::NotLeader => self.not_leader(),
            HandOverError::Unreachable | HandOverError::TooFewVoters { .. } => {
                // The error's own text says that no replica is reachable. But if the client has named one,
                // others may be.
                Refusal::NotReady(match (error, to) {
                    (HandOverError::Unreachable, Some(to)) => format!(
                        "node {to} cannot be reached, does not vote, or takes no writes now: see 'quorate \
                         status', or let the leader choose another node"
                    ),
                    _ => error.to_string(),
                })
            }
            HandOverError::Configured | HandOverError::Unknown(_) | HandOverError::LeadsAlready(_) => {
                Refusal::BadRequest(error.to_string())
            }
        })
    }

    pub(crate) fn status(&self, now: Time, histograms: bool, report: impl FnOnce(Status<'_>)) {
        let identity = self.formation.identity();
        let replica = self.replica.as_ref();
        let index = |of: fn(&Replica) -> Index| replica.map_or(0, of);
        let measured = if histograms { self.measured() } else { StatusHistograms::default() };
        let not_asked_for = LagSerialised::default();
        let followers = self.followers().enumerate().map(|(at, (node, progress))| {
            let lag = measured.lags.get(at).unwrap_or(&not_asked_for);
            let held = self.held_by(progress);
            FollowerStatus {
                node,
                voting: progress.voting,
                reachable: progress.is_reachable(now, self.settings.election_timeout),
                obstacle: progress.obstacle,
                checkpoint: Self::checkpoint_transfer(progress),
                durable: progress.durable,
                applied: progress.applied,
                entries_behind: index(Replica::last).saturating_sub(held),
                bytes_behind: self.bytes_behind(held),
                lag_now_us: self.lag.now_us(node, now),
                lag_us: &lag.total,
                queue_us: &lag.queue,
                network_us: &lag.network,
                disk_us: &lag.disk,
                sync_us: &lag.sync,
                apply_us: &lag.apply,
                lag_entries: &lag.entries,
            }
        });
        report(Status {
            node: identity.node,
            cluster: &identity.cluster,
            formed: self.formation.is_formed(),
            role: replica.map_or(Role::Follower, role),
            term: replica.map_or(0, Replica::term),
            voted_for: replica.and_then(|replica| replica.promised().voted_for),
            leader: self.leader_hint(),
            elections: replica.map(Replica::elections).unwrap_or_default(),
            sent: self.sent,
            received: self.received,
            quorums: self.quorums(),
            leadership: identity.leadership,
            durability: identity.durability,
            last: index(Replica::last),
            durable: index(Replica::durable),
            commit: index(Replica::commit),
            applied: index(Replica::applied),
            checkpoint: self.checkpoints.newest(),
            log_first: self.reader.first(),
            log_bytes: self.reader.bytes(),
            log_bytes_held: self.log_bytes_held(),
            keys: self.store.keys(),
            store_bytes: self.store.bytes(),
            memory_bytes: self.store.memory_bytes(),
            memory_bytes_max: self.memory.bytes_max(),
            obstacle: self.obstacle(),
            voting: replica.is_some_and(Replica::is_voting),
            repairing: replica.is_some_and(|replica| replica.held().is_some()),
            sessions: self.store.sessions(),
            session_results: self.store.session_results(),
            watches: self.watches.count() as u64,
            history_first: self.store.history().oldest(),
            history_bytes: self.store.history().bytes(),
            disk: self.disk_status(&measured.batches),
            followers: followers.collect(),
        });
    }

    fn measured(&self) -> StatusHistograms {
        let mut serialiser = Serialiser::new();
        StatusHistograms {
            batches: self.batches.serialised(&mut serialiser),
            lags: self.followers().map(|(node, _)| self.lag.serialised(node, &mut serialiser)).collect(),
        }
    }

    pub(super) fn follower(&self, node: NodeId) -> Option<&Progress> {
        self.replica.as_ref().and_then(|replica| replica.follower(node))
    }

    pub(super) fn followers(&self) -> impl Iterator<Item = (NodeId, &Progress)> {
        self.replica.iter().flat_map(Replica::followers)
    }

    /// The last entry that a follower holds durably, as far as this leader can tell. A new leader knows this
    /// only when the follower has answered. Until then, it assumes that the follower has all entries of
    /// earlier terms, as most followers do. But if the follower has a new disk or needs a checkpoint, the
    /// leader assumes that all entries are missing.
    fn held_by(&self, progress: &Progress) -> Index {
        let is_unknown = progress.durable == 0 && progress.voting && progress.transfer.is_none();
        if is_unknown { self.lag.last_before_term() } else { progress.durable }
    }

    /// The number of bytes of log that a follower still lacks. It is exact for entries in memory. Older
    /// entries are estimated from the average size of those in memory. If there are none in memory, the
    /// estimate comes from the log's segments.
    fn bytes_behind(&self, durable: Index) -> u64 {
        let Some(replica) = &self.replica else { return 0 };
        let in_memory = replica.bytes_above(durable) as u64;
        let behind = replica.last().saturating_sub(durable);
        match replica.tail_first() {
            _ if behind == 0 => 0,
            Some(first) if durable + 1 >= first => in_memory,
            Some(first) if first <= replica.last() => {
                let entries = u128::from(replica.last() - first + 1);
                (u128::from(in_memory) * u128::from(behind) / entries) as u64
            }
            _ => self.reader.bytes() - self.reader.bytes_below(durable + 1),
        }
    }

    /// The bytes of log that are kept only for followers. All checkpoints already contain these entries.
    fn log_bytes_held(&self) -> u64 {
        let covered = self.checkpoints.covered();
        let kept = covered.min(self.lowest_needed_by_followers());
        self.reader.bytes_below(covered).saturating_sub(self.reader.bytes_below(kept))
    }

    fn disk_status<'a>(&self, batches: &'a BatchesSerialised) -> DiskStatus<'a> {
        DiskStatus {
            syncs: self.counters.syncs(),
            entries: self.counters.entries(),
            bytes: self.counters.bytes(),
            busy_us: self.counters.busy().as_micros() as u64,
            sync_us: &batches.sync_us,
            batch_entries: &batches.entries,
            batch_bytes: &batches.bytes,
        }
    }
}

fn role(replica: &Replica) -> Role {
    match replica {
        replica if replica.is_leader() => Role::Leader,
        replica if replica.is_candidate() => Role::Candidate,
        _ => Role::Follower,
    }
}

/// The histograms of a status. They stay empty unless the client asks for them.
#[derive(Default)]
struct StatusHistograms {
    batches: BatchesSerialised,
    /// The lag of each follower, in the same order as the followers in the status.
    lags: Vec<LagSerialised>,
}
