//! The leader's part of the core: it sends entries to followers and counts their acknowledgements.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use quorate_protocol::entry::{self, Entry, Payload};
use quorate_protocol::peer::{Ack, Append, Reject, RejectReason};
use quorate_protocol::{Index, Member, NodeId, NodeSet, Term, limits};

use crate::support::mutant::{Mutant, is_on};

use super::election::Candidate;
use super::hand_over::LeadershipTransfer;
use super::log::longest_prefix;
use super::membership::CHANGES_MAX;
use super::read_questions::PendingQuestion;
use super::reads::Confirmations;
use super::repair::node_list_text;
use super::sending::CheckpointSender;
use super::voting::GroupSet;
use super::{
    AdmitError, Flow, LogRead, Message, Output, Progress, ReadFor, Replica, Role, Standing, Tail, Terms, Time,
};

/// The leader retries a failed read of its log files after this number of heartbeat intervals. With the
/// default interval, this is a second.
const READ_RETRY_HEARTBEATS: u32 = 20;

#[derive(Clone, Debug)]
pub(super) struct Leader {
    /// The index of the empty entry with which this leader began its term (R15).
    pub(super) first_of_term: Index,
    /// Whether this leader must still store on its disk that it leads. After a restart, this record may let
    /// the node lead without an election. So it is written only once the disk has all entries of earlier
    /// terms, which may be committed.
    must_record_leadership: bool,
    /// Whether [`Replica::may_skip_election`] was true at any time in this term.
    may_skip_election: bool,
    pub(super) followers: BTreeMap<NodeId, Progress>,
    /// Whether this leader counts as a voting member. A leader that a new configuration removes goes on
    /// leading until another node can be elected, but its own copies of new writes do not count.
    pub(super) standing: Standing,
    /// The groups of voting members that contain this leader. While a change of the members may be
    /// uncommitted, the members before it and the members after it are two groups.
    pub(super) groups: GroupSet,
    /// The number of the current heartbeat round, from 1.
    pub(super) round: u64,
    /// The last round that the heartbeat interval has begun. Reads and probes begin further rounds.
    periodic_round: u64,
    /// When that round began.
    pub(super) round_began_at: Option<Time>,
    /// The time of the first tick after this node became leader.
    leading_since: Option<Time>,
    pub(super) confirmations: Confirmations,
    /// The questions of followers that wait for a confirmation (R46).
    pub(super) questions: Vec<PendingQuestion>,
    pub(super) leadership_transfer: Option<LeadershipTransfer>,
}

impl Leader {
    /// Begins a round of heartbeats if one is due.
    pub(super) fn begin_round_if_due(&mut self, now: Time, heartbeat: Duration) {
        if self.round_began_at.is_none_or(|began_at| now.saturating_sub(began_at) >= heartbeat) {
            self.begin_round(now);
            self.periodic_round = self.round;
            self.round_began_at = Some(now);
        }
    }

    /// Begins a round of heartbeats immediately.
    pub(super) fn begin_round(&mut self, now: Time) {
        self.round += 1;
        self.confirmations.note_round_start(self.round, now);
    }
}

/// The values that are the same in all appends that the leader sends in one iteration of the event loop.
struct AppendSender {
    term: Term,
    leadership: u64,
    /// The last entry that may be sent.
    last: Index,
    commit: Index,
    /// Entries up to this index are applied and durable on this node. So the log files contain them, unless a
    /// checkpoint has replaced them.
    last_in_files: Index,
    window_bytes_max: usize,
}

impl Replica {
    /// Becomes the leader of this node's term. A node that leads after a restart begins a new term first,
    /// because it may have sent entries in the old term that it never stored (R11).
    pub(super) fn lead(&mut self) {
        self.failed_campaigns = 0;
        self.suspended_leadership = None;
        self.was_last_leader = false;
        let voters: Vec<NodeId> = match &self.role {
            Role::Candidate(Candidate { pre_vote: false, votes, .. }) => votes.nodes().iter().collect(),
            _ => Vec::new(),
        };
        let peers = self.nodes().iter().filter(|node| *node != self.settings.node);
        // This comes before the no-op, so that the first probe names an entry that the followers may have.
        let followers = peers.map(|node| (node, self.new_progress(node))).collect();
        let may_skip_election = self.may_skip_election();
        let is_log_durable = self.log.durable() == self.log.last();
        if may_skip_election && is_log_durable {
            // Every election needs this node's vote. So after a restart it may lead without an election, if
            // its disk says that it led in its last term (docs/internals/replication.md#at-n--1). One write
            // must store the term, the vote and the fact that it leads. After a crash between separate writes,
            // the next election would need all replicas.
            self.outputs.pop_if(|output| *output == Output::HardState(self.hard_state));
            self.outputs.push(Output::Lead(self.hard_state));
        }
        self.leadership_count += 1;
        // A new leader first appends an empty entry. With it, the leader commits all earlier entries (R15).
        let first_of_term = self.append(&Payload::Noop);
        self.leader = Some(self.settings.node);
        self.role = Role::Leader(Leader {
            first_of_term,
            must_record_leadership: may_skip_election && !is_log_durable,
            may_skip_election,
            followers,
            standing: self.standing(),
            groups: GroupSet::default(), // `update_followers` sets it below.
            round: 1,
            periodic_round: 0,
            round_began_at: None,
            leading_since: None,
            confirmations: Confirmations::default(),
            questions: Vec::new(),
            leadership_transfer: None,
        });
        self.update_followers();
        let term = self.hard_state.term;
        let election_text = match voters.is_empty() {
            false => {
                format!("elected leader of term {term} with the votes of nodes {}", node_list_text(&voters))
            }
            true if self.uses_elections() => {
                format!(
                    "leading term {term} without an election, because no other node can have been elected"
                )
            }
            true => format!("leading term {term}, because --leader names this node"),
        };
        self.note(format!("{election_text}; the log continues with entry {first_of_term}"));
    }

    /// Whether this node may lead again after a restart without an election, if its disk says that it led.
    fn may_skip_election(&self) -> bool {
        let has_other_voters = self.voters().any(|voters| voters.quorums.replicas() > 1);
        self.uses_elections() && self.may_need_every_vote() && has_other_voters
    }

    /// What a leader knows of a follower before the follower has answered in this term.
    fn new_progress(&self, node: NodeId) -> Progress {
        let mut progress = Progress::new(self.log.last() + 1);
        let connected_incarnation = self.connected_peers.get(&node).copied();
        progress.incarnation = connected_incarnation.or_else(|| self.members.incarnation(node));
        progress.connected = connected_incarnation.is_some();
        progress
    }

    /// Stores on disk that this node leads, once the disk has all entries of earlier terms.
    pub(super) fn record_leadership_if_due(&mut self) {
        if let Role::Leader(leader) = &mut self.role
            && leader.must_record_leadership
            && self.log.durable() + 1 >= leader.first_of_term
        {
            leader.must_record_leadership = false;
            self.outputs.push(Output::Lead(self.hard_state));
        }
    }

    /// Handles a new connection to a replica. If the replica's disk was replaced since the last connection,
    /// the leader forgets what it knew about the replica's log.
    pub(super) fn note_connection(&mut self, member: Member) {
        let Member { node, incarnation } = member;
        self.connected_peers.insert(node, incarnation);
        // An answer of this iteration was meant for the earlier connection, which may have led to another directory.
        self.outputs.retain(
            |output| !matches!(output, Output::Send { to, message: Message::Ballot { .. } } if *to == node),
        );
        let next = self.log.last() + 1;
        self.with_progress(node, |progress| {
            if progress.incarnation != Some(incarnation) && progress.incarnation.is_some() {
                *progress = Progress::new(next);
            }
            progress.incarnation = Some(incarnation);
            progress.connect();
        });
        self.update_followers();
    }

    /// Updates the leader's list of followers, and which of them count towards quorums.
    pub(super) fn update_followers(&mut self) {
        let Role::Leader(leader) = &self.role else { return };
        let peers = self.nodes().iter().filter(|node| *node != self.settings.node);
        let new_nodes = peers.filter(|node| !leader.followers.contains_key(node));
        let new_followers: Vec<_> = new_nodes.map(|node| (node, self.new_progress(node))).collect();
        let nodes = self.nodes();
        let standing = self.standing();
        let groups = self.groups_of(self.member());
        let may_skip_election = self.may_skip_election();
        let Role::Leader(leader) = &mut self.role else { return };
        leader.followers.retain(|node, _| nodes.contains(*node));
        leader.followers.extend(new_followers);
        leader.standing = standing;
        leader.groups = groups;
        // After a change of the members or the quorum, an election may need every member's vote. A leader
        // that restarts in such a cluster needs no election, but only if its disk records that it led. The
        // record holds for the whole term, so it is written once.
        if may_skip_election && !leader.may_skip_election {
            leader.may_skip_election = true;
            leader.must_record_leadership = true;
        }

        // A follower counts by the data directory that it really has, which need not be the member's (R26).
        let incarnations: Vec<_> =
            leader.followers.iter().map(|(node, progress)| (*node, progress.incarnation)).collect();
        for (node, mut incarnation) in incarnations {
            if is_on(Mutant::LearnerCounted) {
                incarnation = self.members.incarnation(node);
            }
            let member = incarnation.map(|incarnation| Member { node, incarnation });
            let standing =
                member.map_or(Standing::NonMember, |member| self.members.standing(self.log.commit(), member));
            let groups = member.map(|member| self.groups_of(member)).unwrap_or_default();
            self.with_progress(node, |progress| {
                progress.standing = standing;
                progress.groups = groups;
                progress.voting = standing.counts();
            });
        }
    }

    /// Makes a replica with a new disk a voting member, once it has caught up. The replica takes the place of
    /// the earlier member with the same node number (R27).
    pub fn admit(&mut self, now: Time, node: NodeId) -> Result<Index, AdmitError> {
        let Role::Leader(leader) = &self.role else { return Err(AdmitError::NotLeader) };
        if node == self.settings.node {
            return Err(AdmitError::Leads(node));
        }
        if self.members.incarnation(node).is_none() {
            return Err(match self.nodes().contains(node) {
                true => AdmitError::Learner(node),
                false => AdmitError::Unknown(node),
            });
        }
        let timeout = self.settings.election_timeout;
        let progress = leader.followers.get(&node);
        let reachable_progress = progress.filter(|progress| progress.is_reachable(now, timeout));
        let Some(incarnation) = reachable_progress.and_then(|progress| progress.incarnation) else {
            return Err(AdmitError::NotCaughtUp(node));
        };
        let member = Member { node, incarnation };
        // A member that is being replaced may be admitted again. Its replacement may be gone, and at n = m
        // nothing could be committed without it.
        if self.members.standing(self.log.commit(), member).counts() {
            return Err(AdmitError::IsMember(node));
        }
        // Normally, an admission waits until the first entry of the leader's term is committed (R15). But if
        // too few members are reachable to commit any entry, only the new member can complete the quorum.
        // Then the admission must come first.
        let quorums = self.quorums();
        let have = self.reachable(now);
        let awaits_noop = self.log.commit() < leader.first_of_term && have >= quorums.quorum();
        // While one admission is uncommitted, no other may begin. The exception is a node whose disk was
        // replaced again: the pending admission is for a disk that is gone, and might never be committed.
        let pending_admission = self.members.admission_after(self.log.commit());
        // Like every change, an admission waits until the log records that the last configuration is committed.
        let is_configuring = self.members.lacks_settle_entry() || self.pending_change_count() >= CHANGES_MAX;
        // The log must not grow while a successor catches up with it.
        let is_handing_over = leader.leadership_transfer.is_some() && !is_on(Mutant::AdmitsWhileHandingOver);
        if is_handing_over
            || is_configuring
            || awaits_noop
            || pending_admission
                .is_some_and(|(_, pending_member)| pending_member.node != node || pending_member == member)
        {
            return Err(AdmitError::Busy);
        }
        // The replica will vote in the place of its node's earlier disk, so it must refuse candidates whose logs
        // are older than this leader's term or its last change (R27).
        let durable = progress.map_or(0, |progress| progress.durable);
        let mut is_behind = durable < self.members.last_change().max(leader.first_of_term);
        if is_on(Mutant::FormerDiskVotes) {
            is_behind &= self.members.is_configured();
        }
        if is_behind {
            return Err(AdmitError::NotCaughtUp(node));
        }
        // With fewer than `need` reachable replicas, the admission might never be committed. It would then
        // block all later admissions (R27).
        let need = quorums.read_quorum().max(quorums.quorum() - 1);
        if have < need {
            return Err(AdmitError::NoQuorum { have, need });
        }
        let index = self.append(&Payload::Admit(member));
        self.note(format!(
            "node {node} becomes a voting member again, with its new data directory (incarnation {}), once \
             log entry {index} is committed",
            member.incarnation
        ));
        Ok(index)
    }

    /// Steps down if this leader heard from fewer replicas than the read quorum during the last election
    /// timeout (Raft's CheckQuorum, R10). Another leader may have been elected, and clients should look for
    /// it.
    pub(super) fn step_down_if_quorum_lost(&mut self, now: Time) {
        let timeout = self.silence_timeout();
        let uses_elections = self.uses_elections();
        let Role::Leader(leader) = &mut self.role else { return };
        let leading_since = *leader.leading_since.get_or_insert(now);
        // No node can replace a fixed leader. A new leader first gives its followers a whole timeout to answer.
        if !uses_elections || now.saturating_sub(leading_since) < timeout {
            return;
        }
        // Learners do not count (R28).
        let is_heard = |progress: &Progress| progress.may_confirm() && progress.was_heard(now, timeout);
        let heard_followers = leader.followers.iter().filter(|(_, progress)| is_heard(progress));
        let heard_nodes: NodeSet =
            heard_followers.map(|(node, _)| *node).chain([self.settings.node]).collect();
        // While the members change, each group of voters needs its own read quorum (R27).
        let group_counts =
            self.voters().map(|voters| (voters.count_among(heard_nodes), voters.quorums.read_quorum()));
        let shortfall =
            group_counts.into_iter().find(|(heard_count, needed)| *heard_count < usize::from(*needed));
        if let Some((heard_count, needed)) = shortfall {
            let reason = format!(
                "this node reaches {heard_count} of the {needed} nodes that a leader needs, itself included"
            );
            self.step_down(now, &reason);
        }
    }

    /// Whether this node was elected less than an answer timeout ago and has committed nothing since.
    /// Followers that have not answered such a new leader may still be reachable.
    pub(super) fn has_just_become_leader(&self, now: Time) -> bool {
        let Role::Leader(leader) = &self.role else { return false };
        let timeout = self.answer_timeout();
        let is_new_leader =
            leader.leading_since.is_none_or(|leading_since| now.saturating_sub(leading_since) < timeout);
        self.uses_elections() && is_new_leader && self.log.commit() < leader.first_of_term
    }

    pub(super) fn with_progress(&mut self, node: NodeId, change: impl FnOnce(&mut Progress)) {
        if let Role::Leader(leader) = &mut self.role
            && let Some(progress) = leader.followers.get_mut(&node)
        {
            change(progress);
        }
    }

    /// The highest index that any follower has applied, but not more than this leader's own durable index.
    /// Followers apply only committed entries, so this entry is committed, even if too few replicas still
    /// hold it. This matters if every write needs all replicas and one disk was lost. Without this rule, the
    /// leader could commit nothing more, not even the admission of the new disk.
    pub(super) fn highest_follower_applied(&self, leader: &Leader) -> Index {
        let applied = leader.followers.values().map(|progress| progress.applied).max();
        applied.unwrap_or(0).min(self.log.durable())
    }

    pub(super) fn receive_ack(&mut self, now: Time, from: Member, ack: &Ack) {
        let last = self.log.last();
        let first_in_memory = self.log.first_in_memory();
        let Some(progress) = self.progress_of_sender(now, from, ack.term) else { return };
        // Counting this copy could commit an entry that does not exist.
        if ack.durable > last {
            return self.report(format!(
                "ignoring an acknowledgement: node {} says that it has entry {}, but this leader's log ends \
                 with entry {last}. Two nodes may run with copies of one data directory, so stop the copy",
                from.node, ack.durable
            ));
        }
        let answered_round = progress.note_answer(now, ack.round);
        progress.applied = progress.applied.max(ack.applied);
        let is_first_ack = progress.durable == 0;
        progress.note_ack(ack.durable);
        // Only an answer to the probe's round, or a later one, shows that the logs match before `next`.
        if let Flow::Probing { round } = progress.flow
            && round != 0
            && answered_round >= round
        {
            let is_in_memory = progress.next >= first_in_memory;
            progress.obstacle = None;
            progress.flow = if is_in_memory { Flow::Streaming } else { Flow::Reading { pending: false } };
            let durable = progress.durable;
            let matched = progress.next - 1;
            self.count_as_in_flight(from.node, durable, matched, is_first_ack);
        }
    }

    /// Counts the entries that a follower has received, but not stored yet, as in flight. The leader forgets
    /// which entries are in flight each time it asks up to where the follower's log equals its own. Without
    /// this count, it would then send another full window of entries to a follower with a slow disk.
    /// `is_first_ack` says that the follower had acknowledged no entry in this term before.
    fn count_as_in_flight(&mut self, to: NodeId, durable: Index, matched: Index, is_first_ack: bool) {
        if matched <= durable {
            return;
        }
        let window_bytes_max = self.settings.window_bytes_max;
        let bytes = match self.log.tail().first().is_some_and(|first| first <= durable + 1) {
            true => self.log.tail().bytes_above(durable) - self.log.tail().bytes_above(matched),
            // Some of these entries are no longer in memory, so their size is unknown. They count as a full
            // window, so that the follower gets no more entries until it has stored them. The follower's
            // first answer to a new leader is an exception. A new leader has few entries in memory, so this
            // case is common, and a full window would keep the follower from acknowledging new writes.
            false if is_first_ack => return,
            false => window_bytes_max,
        };
        self.with_progress(to, |progress| progress.note_sent(matched, bytes.min(window_bytes_max)));
    }

    pub(super) fn receive_reject(&mut self, now: Time, from: Member, reject: &Reject) {
        let next_round = self.next_round();
        let Some(progress) = self.progress_of_sender(now, from, reject.term) else { return };
        // A follower that refuses this node as its leader confirms no heartbeat round. Its answer may name a
        // round of an earlier term, because every term counts its rounds from 1.
        let answered_round = match reject.reason {
            RejectReason::StaleTerm | RejectReason::NotLeader => 0,
            _ => progress.note_answer(now, reject.round),
        };
        match reject.reason {
            RejectReason::Mismatch { hint } if progress.is_mismatch_current(reject.previous_index) => {
                let answers_probe =
                    matches!(progress.flow, Flow::Probing { round } if answered_round >= round);
                // Whatever the hint says, the next probe goes back by at least one entry, so the search ends.
                progress.next = hint.min(reject.previous_index.saturating_sub(1)) + 1;
                progress.probe();
                let durable_before = progress.durable;
                // Only a current answer proves that acknowledged entries are lost. Any other may be older than the
                // acknowledgement.
                if answers_probe {
                    progress.durable = durable_before.min(hint);
                }
                if hint < durable_before {
                    self.report(format!(
                        "node {node} acknowledged entries up to {durable_before}, but now has them only up to \
                         {hint}: sending it the lost ones again. Check the disk of node {node}",
                        node = from.node
                    ));
                }
            }
            // This answers an append that is older than the leader's last probe, so it does not count.
            RejectReason::Mismatch { .. } => {}
            RejectReason::Blocked(obstacle) => progress.block(obstacle, reject.previous_index, next_round),
            RejectReason::StaleTerm => self.report(format!(
                "node {} rejected this leader's message, which was from an earlier term and arrived late: \
                 this is harmless",
                from.node
            )),
            RejectReason::NotLeader => self.report(format!(
                "node {} rejected this leader's message, because it follows another leader in the same term: \
                 two nodes may run with copies of one data directory, so stop the copy",
                from.node
            )),
        }
    }

    pub(super) fn next_round(&self) -> u64 {
        match &self.role {
            Role::Leader(leader) => leader.round + 1,
            _ => 0,
        }
    }

    /// Returns what this leader knows of the follower that sent a message. Returns `None` if the message is
    /// from an earlier term, because the follower's log may have changed since (R12). If the message is from
    /// a later term, this node stops leading. A leader that is fixed by the settings goes on, and warns that
    /// its data directory may be an old copy, because no other node can have begun a later term.
    pub(super) fn progress_of_sender(
        &mut self,
        now: Time,
        from: Member,
        term: Term,
    ) -> Option<&mut Progress> {
        if term > self.hard_state.term {
            if self.uses_elections() {
                self.enter_term(now, term, None);
                return None;
            }
            let own_term = self.hard_state.term;
            self.report(format!(
                "node {} has seen term {term}, but this node, which --leader names, is only in term {own_term}. \
                 This node's data directory may be an old copy: start the node with the current one",
                from.node
            ));
            return None;
        }
        match &mut self.role {
            Role::Leader(leader) if term == self.hard_state.term || is_on(Mutant::AckWithoutTerm) => {
                // After a disk was replaced, late messages from the replica with the old disk say nothing
                // about the new replica.
                let is_same_incarnation =
                    |progress: &&mut Progress| progress.incarnation == Some(from.incarnation);
                leader.followers.get_mut(&from.node).filter(is_same_incarnation)
            }
            _ => None,
        }
    }

    pub(super) fn on_log_read(&mut self, to: NodeId, read: LogRead) {
        let sender = self.append_sender();
        let Role::Leader(leader) = &mut self.role else { return };
        let Some(progress) = leader.followers.get_mut(&to) else { return };
        if progress.flow != (Flow::Reading { pending: true }) {
            return; // The connection was lost meanwhile, so the leader must first send a probe again.
        }
        let entries = match read {
            LogRead::Entries(entries) if log_contains_all(self.log.terms(), &entries) => Some(entries),
            LogRead::Dropped => return self.send_checkpoint(to),
            LogRead::Entries(_) | LogRead::Unreadable => None,
        };
        let first = entries.as_deref().and_then(|entries| Entry::parse(entries).ok());
        let (Some(first), Some(entries)) = (first.map(|entry| entry.index), &entries) else {
            progress.flow = Flow::Unreadable { round: leader.round };
            return; // The caller has logged why the read failed.
        };
        if first != progress.next {
            return; // This answers an earlier request; the answer to the latest one is still to come.
        }
        progress.flow = Flow::Reading { pending: false };
        let (last, length) = longest_prefix(entries, progress.next, limits::APPEND_BYTES_MAX);
        let message = sender.build_append(self.log.terms(), progress, 0, entries.slice(..length));
        progress.note_sent(last, length);
        self.outputs.push(Output::Send { to, message });
    }

    /// Sends every follower the entries that it has not been sent yet, as far as its window allows.
    pub(super) fn replicate_to_followers(&mut self, now: Time) {
        let append_sender = self.append_sender();
        let bytes_per_second = self.settings.transfer_bytes_per_second;
        let read_retry_delay = READ_RETRY_HEARTBEATS * self.settings.heartbeat;
        let Role::Leader(leader) = &mut self.role else { return };
        // A probe is an append that finds out up to where a follower's log equals the leader's. It begins a
        // new heartbeat round, so that no earlier answer is mistaken for the answer to the probe.
        if leader.followers.values().any(Progress::wants_probe) {
            leader.begin_round(now);
        }
        let term = append_sender.term;
        let leadership = append_sender.leadership;
        let periodic_round = leader.periodic_round;
        for (to, progress) in leader.followers.iter_mut().filter(|(_, progress)| progress.connected) {
            // A follower that is far behind with its answers gets only the periodic rounds (R21).
            let skips_round = progress.round_sent >= periodic_round && progress.skips_read_rounds();
            let round = if skips_round { progress.round_sent } else { leader.round };
            progress.retry_read_if_due(now, read_retry_delay);
            if progress.flow == Flow::Checkpoint {
                let checkpoint_sender =
                    CheckpointSender { now, term, leadership, round, periodic_round, bytes_per_second };
                checkpoint_sender.advance_transfer(*to, progress, &mut self.outputs);
            }
            if progress.wants_probe() {
                progress.flow = Flow::Probing { round };
            }
            // Entries would be sent in vain while it is unknown where the logs match.
            if !matches!(progress.flow, Flow::Probing { .. } | Flow::Checkpoint) {
                append_sender.send_entries(
                    *to,
                    progress,
                    self.log.terms(),
                    self.log.tail(),
                    &mut self.outputs,
                );
            }
            if progress.flow == Flow::Streaming {
                progress.transfer = None; // The follower no longer needs the checkpoint.
            }
            // Reads that wait at a follower need the commit index now, even if its disk is still busy (R46).
            let awaits_commit =
                progress.is_idle() || leader.questions.iter().any(|pending| pending.from == *to);
            append_sender.send_heartbeat(
                *to,
                progress,
                round,
                awaits_commit,
                self.log.terms(),
                &mut self.outputs,
            );
        }
    }

    fn append_sender(&self) -> AppendSender {
        AppendSender {
            term: self.hard_state.term,
            leadership: self.leadership_count,
            last: self.last_sendable_index(),
            commit: self.log.commit(),
            last_in_files: self.log.applied_and_durable(),
            window_bytes_max: self.settings.window_bytes_max,
        }
    }
}

impl AppendSender {
    /// Sends a follower the entries that it lacks, as far as its window allows.
    fn send_entries(
        &self,
        to: NodeId,
        progress: &mut Progress,
        terms: &Terms,
        tail: &Tail,
        outputs: &mut Vec<Output>,
    ) {
        // A late rejection has moved `next` back to an entry that the follower has acknowledged.
        if progress.flow != (Flow::Reading { pending: true }) && progress.next <= progress.durable {
            return progress.probe_after_durable();
        }
        if matches!(progress.flow, Flow::Unreadable { .. }) {
            return;
        }
        // While entries for this follower are being read from the log files, the leader sends no later ones:
        // the follower accepts entries only in order.
        while progress.next <= self.last
            && progress.window_bytes_left(self.window_bytes_max) > 0
            && progress.flow != (Flow::Reading { pending: true })
        {
            let Some((last, entries)) = tail.run(progress.next, limits::APPEND_BYTES_MAX) else {
                progress.flow = Flow::Reading { pending: true };
                let to = ReadFor { node: to, leadership: self.leadership };
                // Later entries may be truncated before the read ends, or may not be in the files yet.
                let mut through = self.last_in_files;
                if is_on(Mutant::UncommittedLogSent) {
                    through = Index::MAX;
                }
                let from = progress.next;
                let bytes_max = limits::APPEND_BYTES_MAX;
                debug_assert!(from <= through, "entries not committed or not durable are in memory");
                return outputs.push(Output::ReadLog { to, from, through, bytes_max });
            };
            progress.flow = Flow::Streaming;
            let bytes = entries.len();
            let message = self.build_append(terms, progress, 0, entries);
            progress.note_sent(last, bytes);
            outputs.push(Output::Send { to, message });
        }
        if progress.next > self.last && progress.flow == (Flow::Reading { pending: false }) {
            progress.flow = Flow::Streaming; // The next entries will be in memory.
        }
    }

    /// Sends a follower an empty append if one is due. A follower gets a message in every new heartbeat
    /// round, and must answer it. Between rounds, it is told a new commit index at once if it awaits that.
    fn send_heartbeat(
        &self,
        to: NodeId,
        progress: &mut Progress,
        round: u64,
        awaits_commit: bool,
        terms: &Terms,
        outputs: &mut Vec<Output>,
    ) {
        let is_new_round = progress.round_sent < round;
        let has_new_commit =
            progress.commit_sent < self.commit && awaits_commit && progress.flow == Flow::Streaming;
        if is_new_round || has_new_commit {
            progress.round_sent = round;
            // Round 0 asks for no answer, as a new commit index needs none.
            let round_to_answer = if is_new_round { round } else { 0 };
            let message = self.build_append(terms, progress, round_to_answer, Bytes::new());
            outputs.push(Output::Send { to, message });
        }
    }

    fn build_append(&self, terms: &Terms, progress: &mut Progress, round: u64, entries: Bytes) -> Message {
        // A follower that receives a checkpoint may lack the entry before `next`. So its heartbeats name
        // index 0 as the previous entry, which matches every log.
        let previous_index = if progress.flow == Flow::Checkpoint { 0 } else { progress.next - 1 };
        let previous_term = terms.term(previous_index).expect("nothing beyond the last entry is sent");
        progress.commit_sent = self.commit;
        let head = Append {
            term: self.term,
            previous_index,
            previous_term,
            commit: self.commit,
            round,
            entries: &[],
        };
        Message::Append { head, entries }
    }
}

/// Whether this node's log contains `entries`, which were read from the log files. The files may still hold
/// an older log: after a checkpoint is installed, a new log begins, but a slow disk may not have replaced the
/// files yet.
fn log_contains_all(terms: &Terms, entries: &[u8]) -> bool {
    let is_in_log = |entry: Entry<'_>| terms.term(entry.index) == Some(entry.term);
    entry::iterate(entries).all(|entry| entry.is_ok_and(is_in_log)) || is_on(Mutant::UncommittedLogSent)
}
