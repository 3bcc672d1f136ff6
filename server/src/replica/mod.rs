//! The replication core: every decision about terms, votes, appends, acknowledgements, commit and reads.
//!
//! [`Replica`] is a state machine. Inputs come in through [`Replica::step`] and [`Replica::propose`].
//! `take_outputs` returns the actions to take as [`Output`]s, which the caller carries out in order. Tests call it
//! through [`Replica::finish_iteration`]. Time is an argument. The core uses no socket, file, clock, randomness or
//! thread. So tests, models and simulators run exactly the code that production runs.
//!
//! Numbers such as R16 are the rules in `docs/internals/replication.md`.
//!
//! # A write
//!
//! 1. [`Replica::propose`] adds an entry to the leader's batch, in memory. Once the cluster has used a newer
//!    feature such as a TTL, every write needs the leader's time, and takes `Replica::propose_extension` instead.
//! 2. When the iteration ends, `take_outputs` asks the caller (`node/running/outputs.rs`) to send the batch to the
//!    followers (`replicate_to_followers` in `leader.rs`), and to write it to the log.
//! 3. Each follower stores the entry, and acknowledges it (`follower.rs`). At the leader, [`Replica::step`] passes
//!    the acknowledgements to `receive_ack` in `leader.rs`, and the report of its own sync to `synced` in
//!    `follower.rs`.
//! 4. Once n replicas hold the entry (`counting.rs`), `advance_commit` commits it, and the caller gets
//!    [`Output::Apply`]. The number n is the write quorum, which is a setting and need not be a majority (R1).
//!
//! # Invariants
//!
//! - Only `ReplicaLog` changes the log and its indexes. `log/mod.rs` lists the invariants that it asserts.
//! - A follower's log is known to equal the leader's log up to the index `matched`. The follower acknowledges
//!   `min(durable, matched)` and nothing else (R12).
//! - A leader counts its own copy of an entry only once that copy is durable. If a write needs only one copy
//!   (n = 1), or the settings name a fixed leader, no entry is committed without the leader's own copy (R13).
//! - If a follower needs entries that the leader's log no longer has, the leader sends it a checkpoint
//!   ([`Transfer`]). The follower uses the checkpoint only when all of it is durable and checked. If the
//!   follower's log contains the checkpoint's last entry, the later entries of that log are kept.
//! - A follower may be unable to take entries, for instance because its disk is full ([`Obstacle`]). It then
//!   refuses everything that would change its log, and tells the leader. The leader does not count it for
//!   writes, and asks it again in each heartbeat round.
//!
//! # Omissions
//!
//! If the settings name a fixed leader, there are no elections: no node asks for votes or gives them. The
//! module `node` decides how much of the log is kept for followers.

mod ballots;
mod configure;
mod counting;
pub(crate) mod disk_work;
mod distances;
mod election;
mod failover;
mod follower;
mod hand_over;
mod leader;
mod log;
mod membership;
mod messages;
mod progress;
mod read_questions;
mod reads;
mod receiving;
mod repair;
mod rest;
mod roster;
mod sending;
mod settings;
mod state;
mod succession;
mod voting;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use quorate_protocol::entry;
use quorate_protocol::entry::{MembershipChange, Payload};
use quorate_protocol::extension;
use quorate_protocol::peer::{PeerMessage, Reject, RejectReason};
use quorate_protocol::response::{ElectionStatus, Obstacle};
use quorate_protocol::{Incarnation, Index, Leadership, Member, NodeId, Term};

use crate::support::mutant::{Mutant, is_on};

pub use crate::replica::disk_work::{Durable, LogCommand, PieceCommand, PieceEvent, ReadFor};
pub(crate) use configure::UNCOMMITTED_CHANGES_MAX;
pub use counting::nth_highest;
pub use hand_over::HandOverError;
pub(crate) use hand_over::TRANSFER_TIMEOUTS_MAX;
pub use log::{Tail, Terms};
pub use membership::{Membership, Standing};
pub use messages::{AdmitError, ConfigureError, Input, LogRead, Message, Output, ProposeError};
pub use progress::{Flow, Progress};
pub(crate) use read_questions::QuestionTicket;
pub use reads::ReadError;
pub(crate) use reads::{ReadState, ReadTicket};
pub(crate) use roster::Roster;
pub use sending::{Checkpoint, Transfer};
pub(crate) use settings::led_since;
pub use settings::{HardState, Recovered, Settings};
pub(crate) use succession::{Survey, settling_time, time_limit};

use ballots::Ballot;
use distances::Distances;
use election::{Candidate, SuspendedLeadership, Xorshift};
use follower::Follower;
use leader::Leader;
use log::ReplicaLog;
use read_questions::Questions;
use receiving::CheckpointReceiver;
use repair::Inquiry;
use succession::Succession;
use voting::{CommittedChange, Voting};

/// Monotonic time since an origin that the caller chooses.
pub type Time = Duration;

/// Once an iteration of the event loop has applied this number of bytes, it applies no more entries. While a node
/// applies entries it does nothing else, and its heartbeats must still go out in time. Small writes of this
/// total size take about 10 ms to apply.
pub(crate) const APPLIED_BYTES_MAX: usize = 256 << 10;

/// The state of one replica.
#[derive(Clone, Debug)]
pub struct Replica {
    settings: Settings,
    hard_state: HardState,
    role: Role,
    /// The leader of this node's term, if known.
    leader: Option<NodeId>,
    /// When this node last heard a leader.
    leader_heard_at: Option<Time>,
    /// The leader that this node has last heard, if its process has ended since.
    gone_leader: Option<NodeId>,
    /// The time at which this node campaigns, unless it hears a leader before.
    election_due: Option<Time>,
    random: Xorshift,
    /// The time of the first tick after this node started.
    started_at: Option<Time>,
    /// The replicas to which this node has an outgoing connection.
    connected_peers: BTreeMap<NodeId, Incarnation>,
    elections: ElectionStatus,
    members: Membership,
    /// The members among which quorums are counted now.
    voting: Voting,
    committed_change: CommittedChange,
    /// How far this node's log may have reached before it was damaged; `None` if the log needs no repair (R8).
    repair_target: Option<(Term, Index)>,
    /// How many times this node has asked the others in vain where their logs end, to repair its own damaged
    /// log. The number is 0 again once the node follows a leader.
    failed_inquiries: u32,
    /// The number of elections that this node has lost since it last followed a leader.
    failed_campaigns: u32,
    /// The last term in which this node stopped leading because it heard too few replicas. The node may lead
    /// in that term again.
    suspended_leadership: Option<SuspendedLeadership>,
    /// Whether this node led before it restarted, and has not voted for another node or followed one since.
    /// If so, and an election needs the vote of every member, no other node can have been elected.
    was_last_leader: bool,
    /// See [`withdraw`](Self::withdraw).
    has_withdrawn: bool,
    succession: Succession,
    log: ReplicaLog,
    /// When the log's applied index last rose.
    applied_at: Time,
    /// The number of times that this replica has become leader. Each read of the log or of a checkpoint for a
    /// follower carries this number. If it has changed when the result arrives, the result is dropped.
    leadership_count: u64,
    /// The checkpoint that this node receives as a follower. The leader sends one if its log no longer has
    /// the entries that this node lacks.
    receiver: CheckpointReceiver,
    /// What this node has asked its leaders, for linearizable reads.
    questions: Questions,
    distances: Distances,
    /// The reason why this node takes no entries; `None` if it takes them.
    obstacle: Option<Obstacle>,
    outputs: Vec<Output>,
}

#[derive(Clone, Debug)]
enum Role {
    Leader(Leader),
    Follower(Follower),
    Candidate(Candidate),
    Inquirer(Inquiry),
}

impl Replica {
    /// Starts a replica with the state that was found on its disk. Some nodes lead at once, in a new term
    /// (R11): a leader that is fixed by the settings, and a node that needs no election, for instance because
    /// it is the only one. The first call of [`finish_iteration`](Self::finish_iteration) returns what they have to
    /// store and send.
    pub fn new(settings: Settings, recovered: Recovered) -> Self {
        let voting = Voting::of(&recovered.members, recovered.applied, &settings);
        let committed_change = CommittedChange::of(&recovered.members, recovered.hard_state.term);
        let terms_led = recovered.terms_led();
        let mut replica = Self {
            hard_state: recovered.hard_state,
            role: Role::Follower(Follower::default()),
            leader: None,
            leader_heard_at: None,
            gone_leader: None,
            election_due: None,
            random: Xorshift::new(settings.election_seed, settings.node),
            started_at: None,
            connected_peers: BTreeMap::new(),
            members: recovered.members,
            voting,
            committed_change,
            repair_target: recovered.held,
            failed_inquiries: 0,
            failed_campaigns: 0,
            suspended_leadership: None,
            was_last_leader: false,
            has_withdrawn: recovered.has_withdrawn,
            succession: Succession::default(),
            elections: ElectionStatus::default(),
            log: ReplicaLog::new(recovered.terms, recovered.tail, recovered.applied),
            applied_at: Time::ZERO,
            leadership_count: 0,
            receiver: CheckpointReceiver::default(),
            questions: Questions::default(),
            distances: Distances::default(),
            obstacle: None,
            outputs: Vec::new(),
            settings,
        };

        let should_lead = match replica.settings.leadership {
            _ if replica.has_withdrawn => false,
            Leadership::Configured(node) => {
                replica.leader = Some(node);
                node == replica.settings.node
            }
            Leadership::Elected => replica.may_lead_without_election(&terms_led),
        };
        if should_lead {
            // This node may have sent entries of its old term that it never stored, so that term is over (R11).
            let term = replica.hard_state.term + 1;
            replica.store_hard_state(HardState { term, voted_for: Some(replica.settings.node) });
            replica.lead();
        } else {
            replica.was_last_leader =
                replica.has_led_current_term(&terms_led) && replica.may_need_every_vote();
        }
        replica
    }

    /// Handles an input.
    pub fn step(&mut self, now: Time, input: Input<'_>) {
        match input {
            // This node has stopped leading since it asked for this read, so the result is dropped.
            Input::LogRead { to, .. }
            | Input::CheckpointOpened { to, .. }
            | Input::Piece(PieceEvent::Read { to, .. })
                if to.leadership != self.leadership_count && !is_on(Mutant::UncommittedLogSent) => {}
            Input::Tick | Input::Message { .. } | Input::Ballot { .. } if self.has_withdrawn => {}
            Input::Tick => self.tick(now),
            Input::Connected(member) => {
                self.cancel_failover(now, member.node);
                self.note_connection(member);
            }
            Input::Disconnected(node) => {
                // The follower's progress is kept, as its acknowledged copies still count.
                self.connected_peers.remove(&node);
                self.with_progress(node, |progress| progress.disconnect());
                self.drop_read_questions_with(node);
            }
            Input::Message { from, message } => self.receive(now, from, message, 0),
            Input::Ballot { from, message, committed } => {
                self.receive(now, from, message, self.uncontradicted_index(committed));
            }
            Input::Receiving { from, began } => self.hear_partial_message(now, from, began),
            Input::Durable(durable) => self.synced(durable),
            Input::LogRead { to, read } => self.on_log_read(to.node, read),
            Input::CheckpointOpened { to, checkpoint } => self.on_checkpoint_opened(to.node, checkpoint),
            Input::Piece(PieceEvent::Read { to, index, offset, bytes }) => {
                self.on_checkpoint_read(to.node, index, offset, bytes);
            }
            Input::Piece(PieceEvent::Stored { index, bytes }) => self.on_part_stored(index, bytes),
            Input::CheckpointSuperseded(to) => self.on_checkpoint_superseded(to),
            Input::PartBlocked { index, obstacle } => self.on_part_blocked(index, obstacle),
            Input::PartInstalled { terms, members } => self.on_part_installed(terms, members),
            Input::PartDamaged(index) => self.on_part_damaged(index),
        }
        self.check_invariants();
    }

    /// Sets the reason why this node takes no entries, or clears it. While there is such a reason, a follower
    /// still acknowledges durable entries and applies committed ones. If this node leads, the caller decides
    /// which writes it still proposes.
    pub(crate) fn set_obstacle(&mut self, obstacle: Option<Obstacle>) {
        self.obstacle = obstacle;
    }

    /// Stops leading, following and voting for good. To the others, this replica is like one that is down.
    pub(crate) fn withdraw(&mut self) {
        self.elections.stepped_down += u64::from(self.is_leader());
        self.has_withdrawn = true;
        self.follow(None);
    }

    /// Whether [`withdraw`](Self::withdraw) was called, now or before a restart.
    pub(crate) fn has_withdrawn(&self) -> bool {
        self.has_withdrawn
    }

    /// Whether this node leads and can reach enough replicas to commit writes.
    pub(crate) fn leads_quorum(&self, now: Time) -> bool {
        self.is_leader() && self.reachable(now) >= self.quorums().quorum()
    }

    /// Appends a write to the leader's log. When this iteration of the event loop ends, the write is sent to the
    /// followers and written to the disk.
    pub fn propose(&mut self, now: Time, payload: &Payload<'_>) -> Result<Index, ProposeError> {
        self.check_proposal(now)?;
        Ok(self.append(payload))
    }

    /// Like [`propose`](Self::propose), for a payload that was added to the log's format later, such as a write
    /// with the leader's time. Such a payload never changes the members.
    pub(crate) fn propose_extension(
        &mut self,
        now: Time,
        payload: &extension::Payload<'_>,
    ) -> Result<Index, ProposeError> {
        self.check_proposal(now)?;
        let term = self.hard_state.term;
        Ok(self.log.append(term, |index, batch| {
            entry::encode_extension(term, index, payload, batch);
        }))
    }

    /// Refuses a new entry unless this node leads, and can expect to commit it.
    #[inline]
    fn check_proposal(&self, now: Time) -> Result<(), ProposeError> {
        if !self.is_leader() {
            return Err(ProposeError::NotLeader);
        }
        // In a leadership transfer, the successor must catch up with the whole log, so the log must not grow.
        if self.is_handing_over() {
            return Err(ProposeError::HandingOver);
        }

        // Without n reachable replicas, the write would time out with an unknown outcome. A refusal tells the
        // client that it has not happened (R29). A new leader may just not have heard its followers yet.
        let have = self.reachable(now);
        let need = self.quorums().quorum();
        if have < need && self.has_just_become_leader(now) {
            return Err(ProposeError::JustElected);
        }
        if have < need {
            return Err(ProposeError::NoQuorum { have, need });
        }

        // Entries stay in memory until they are durable and applied, so their size needs a limit.
        if self.pending_bytes() >= self.settings.uncommitted_bytes_max {
            return Err(ProposeError::Overloaded);
        }
        Ok(())
    }

    /// Ends an iteration of the event loop, and moves all actions that the caller must take into `outputs`, in the
    /// order in which they must be taken. `outputs` must be empty before.
    pub fn finish_iteration(&mut self, now: Time, outputs: &mut Vec<Output>) {
        self.take_outputs(now, true, outputs);
        self.applied_through(self.log.applied());
    }

    /// Raises the commit index, and moves this iteration's actions into the empty `outputs`, in the order in which
    /// they must be taken.
    ///
    /// Unlike with [`finish_iteration`](Self::finish_iteration), the caller may apply fewer entries than it gets,
    /// because only the caller knows what they cost. It gets no entries unless `can_apply` is true. Afterwards it
    /// must call [`applied_through`](Self::applied_through).
    pub(crate) fn take_outputs(&mut self, now: Time, can_apply: bool, outputs: &mut Vec<Output>) {
        debug_assert!(outputs.is_empty());
        if !self.receiver.is_idle() {
            // A checkpoint may replace the log, so it takes effect before the batch is written or applied.
            self.activate_loaded_checkpoint(now, can_apply);
        }
        // This may append an entry, which must still get into the batch.
        self.settle_configuration();
        let log_writes = self.log.flush_batch();
        self.record_leadership_if_due();

        // The commit index rises first, so that the messages below can carry the new one.
        let committed_entries = self.advance_commit(now, can_apply);
        match self.role {
            Role::Leader(ref leader) => {
                let has_questions = !leader.questions.is_empty();
                if self.is_handing_over() {
                    self.advance_leadership_transfer(now);
                }
                if self.wants_confirmation() {
                    // A round that begins here goes out with the messages below.
                    self.advance_reads(now);
                }
                self.replicate_to_followers(now);
                if has_questions {
                    // The answers come after the commit index, so that a follower can serve its reads at once.
                    self.answer_read_questions();
                }
            }
            Role::Follower(_) => {
                self.acknowledge(now);
                self.ask_for_read_index(now);
            }
            Role::Candidate(_) | Role::Inquirer(_) => {}
        }

        // The messages to followers come before the writes to this node's own log. So the followers write
        // their copies while this node writes its own (Ongaro's thesis, §10.2.1).
        self.outputs.extend(log_writes);
        // Applying entries takes time, so it comes after the messages to other nodes and the writes to the
        // log.
        self.outputs.extend(committed_entries.into_iter().map(Output::Apply));

        if self.repair_target.is_some() {
            self.finish_repair_if_complete();
            self.ask_leader_for_log_end(now);
        }
        if !self.receiver.is_idle() {
            self.advance_incoming_checkpoint();
        }
        // Both vectors keep their capacity, so the next iteration allocates no new one.
        std::mem::swap(&mut self.outputs, outputs);
    }

    /// Ends an iteration in which the caller has applied the entries up to `index`. The caller gets the later
    /// entries again. A follower may already have reported them as applied. That is harmless, because its leader
    /// concludes only that they are committed.
    pub(crate) fn applied_through(&mut self, index: Index) {
        // A leader keeps some applied entries, so that it can serve a follower that is behind without reading the disk.
        let keep_bytes = if self.is_leader() { self.settings.tail_bytes_max } else { 0 };
        self.log.applied_through(index, keep_bytes);
        self.check_invariants();
    }

    /// Checks what holds between any two steps. A falling term is caught in `store_hard_state` and [`Terms::push`].
    fn check_invariants(&self) {
        let term = self.hard_state.term;
        let last_term = self.log.terms().last_term();
        debug_assert!(last_term <= term, "the log has an entry of a future term");
        debug_assert!(
            !self.is_leader() || self.leader == Some(self.settings.node),
            "a leader follows another"
        );
    }

    fn tick(&mut self, now: Time) {
        self.started_at.get_or_insert(now);
        self.give_up_overdue_reads(now);
        match &mut self.role {
            Role::Leader(leader) => {
                leader.begin_round_if_due(now, self.settings.heartbeat);
                self.step_down_if_quorum_lost(now);
            }
            Role::Follower(_) | Role::Candidate(_) | Role::Inquirer(_) => self.campaign_if_due(now),
        }
        if self.uses_elections() {
            self.compare_ranks(now);
        }
    }

    fn receive(&mut self, now: Time, from: Member, message: &PeerMessage<'_>, admitted_by: Index) {
        if self.obstacle == Some(Obstacle::DiskStalled) && required_term(message) > self.hard_state.term {
            // The disk could not store the new term (R5). Stepping down needs no disk, and sends the clients on.
            if self.is_leader() && self.uses_elections() {
                self.step_down(now, "another node has a later term");
            }
            return;
        }

        let ballot = Ballot { member: from, admitted_by };
        match message {
            PeerMessage::Append(append) => self.receive_append(now, from.node, append),
            PeerMessage::Ack(ack) => self.receive_ack(now, from, ack),
            PeerMessage::Reject(reject) => self.receive_reject(now, from, reject),
            // This node's connection leads to a replica with the sender's number, but another data directory.
            // That replica would take the answer for its own, so none is sent.
            PeerMessage::RequestVote(_) | PeerMessage::Inquire(_)
                if self.is_linked_to_other_incarnation(from) => {}
            PeerMessage::RequestVote(request) => self.receive_request_vote(now, from.node, request),
            PeerMessage::Vote(vote) if self.ballot_counts_in_any_group(ballot) => {
                self.receive_vote(now, ballot, vote);
            }
            PeerMessage::TimeoutNow(message) => self.receive_timeout_now(now, from.node, message),
            PeerMessage::Inquire(inquire) => self.receive_inquire(now, from.node, inquire),
            // The leader's answer counts even if a configuration has removed the leader, because it leads
            // until another node is elected.
            PeerMessage::Position(position)
                if self.ballot_counts_in_any_group(ballot) || self.leader == Some(from.node) =>
            {
                self.receive_position(now, ballot, position);
            }
            // The sender's data directory counts in no quorum (R26, R28).
            PeerMessage::Vote(_) | PeerMessage::Position(_) => {}
            PeerMessage::CheckpointChunk(chunk) => self.receive_chunk(now, from.node, chunk),
            PeerMessage::CheckpointAck(ack) => self.receive_checkpoint_ack(now, from, ack),
            PeerMessage::ReadQuestion(question) => self.receive_read_question(now, from, *question),
            PeerMessage::ReadIndex(answer) => self.receive_read_index(answer),
            // This message is about the forming of a cluster, which the module `node` handles.
            PeerMessage::Stored(_) => {}
        }
    }

    /// Appends an entry to the log. When an iteration of the event loop ends, all its entries are written together.
    fn append(&mut self, payload: &Payload<'_>) -> Index {
        let term = self.hard_state.term;
        let index = self.log.append(term, |index, batch| {
            entry::encode(term, index, payload, batch);
        });

        let change = match payload {
            Payload::Admit(member) => Some(MembershipChange::Admit(*member)),
            Payload::Configure(configuration) => Some(MembershipChange::Configure(configuration.clone())),
            Payload::Settle => Some(MembershipChange::Settle),
            Payload::Noop | Payload::Write { .. } | Payload::OpenSession | Payload::EndSessions(_) => None,
        };
        // A change of members affects the quorums as soon as it is in the log, before it is committed (R27).
        if change.is_some() {
            self.note_membership_change(index, change);
        }
        index
    }

    /// Records the `change` of the members that the entry at `index` makes; `change` is `None` if the entry
    /// makes none.
    fn note_membership_change(&mut self, index: Index, change: Option<MembershipChange>) {
        if self.members.set(index, change) {
            self.apply_membership();
        }
    }

    /// Raises the commit index. Returns committed entries that the caller must apply in this iteration.
    fn advance_commit(&mut self, now: Time, can_apply: bool) -> Vec<Bytes> {
        let mut commit = match &self.role {
            Role::Leader(leader) => {
                self.quorum_commit_index(leader).max(self.highest_follower_applied(leader))
            }
            Role::Follower(follower) => follower.commit.min(self.log.last()),
            Role::Candidate(_) | Role::Inquirer(_) => 0,
        };
        if is_on(Mutant::FollowerAppliesAboveCommit) && matches!(self.role, Role::Follower(_)) {
            commit = self.log.last();
        }
        self.log.commit_to(commit);
        // Once a change is committed, the members before it need no quorum any more (R27).
        if self.members.commit(self.log.commit()) {
            self.apply_membership();
        }
        self.apply_membership_if_settled();

        if self.log.applied() >= self.log.commit() || !can_apply {
            return Vec::new();
        }
        self.applied_at = now;
        self.log.take_committed(APPLIED_BYTES_MAX)
    }

    /// Promises a higher term, or gives this node's vote in the current term. A hard state counts only once it
    /// is durable. So [`Output::HardState`] comes before all outputs that depend on the hard state.
    fn store_hard_state(&mut self, hard_state: HardState) {
        assert!(hard_state.may_follow(&self.hard_state) || is_on(Mutant::VoteClearedOnLeaderChange));
        self.hard_state = hard_state;
        // A vote for another node may elect that node, even if an election needs every vote.
        self.was_last_leader &= hard_state.voted_for.is_none_or(|node| node == self.settings.node);
        self.outputs.push(Output::HardState(hard_state));
    }

    /// Labels a read of the log or of a checkpoint that this leader begins for a follower. If this node stops
    /// leading before the read ends, the result is dropped.
    fn read_for(&self, node: NodeId) -> ReadFor {
        ReadFor { node, leadership: self.leadership_count }
    }

    fn send_to_others(&mut self, message: &PeerMessage<'static>) {
        let nodes = self.nodes();
        for to in nodes.iter().filter(|node| *node != self.settings.node) {
            self.outputs.push(Output::Send { to, message: Message::Small(message.clone()) });
        }
    }

    fn send_small(&mut self, to: NodeId, message: PeerMessage<'static>) {
        self.outputs.push(Output::Send { to, message: Message::Small(message) });
    }

    fn reject(&mut self, to: NodeId, previous_index: Index, round: u64, reason: RejectReason) {
        let reject = Reject { term: self.hard_state.term, previous_index, round, reason };
        self.send_small(to, PeerMessage::Reject(reject));
    }

    fn report(&mut self, report: String) {
        self.outputs.push(Output::Report(report));
    }

    fn note(&mut self, note: String) {
        self.outputs.push(Output::Note(note));
    }
}

/// The term that a node must enter before it may act on a message; 0 if the message does not require this.
fn required_term(message: &PeerMessage<'_>) -> Term {
    match message {
        PeerMessage::Append(append) => append.term,
        PeerMessage::Ack(ack) => ack.term,
        PeerMessage::Reject(reject) => reject.term,
        // A pre-vote names a term that has not begun (R9).
        PeerMessage::RequestVote(request) if request.pre_vote => 0,
        PeerMessage::RequestVote(request) => request.term,
        PeerMessage::Vote(vote) => vote.term,
        PeerMessage::TimeoutNow(message) => message.term,
        PeerMessage::Inquire(inquire) if inquire.pre_vote => 0,
        PeerMessage::Inquire(inquire) => inquire.term,
        PeerMessage::Position(position) => position.term,
        PeerMessage::CheckpointChunk(chunk) => chunk.term,
        PeerMessage::CheckpointAck(ack) => ack.term,
        PeerMessage::ReadQuestion(question) => question.term,
        PeerMessage::Stored(_) | PeerMessage::ReadIndex(_) => 0,
    }
}
