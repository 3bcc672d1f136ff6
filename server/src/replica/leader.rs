//! The leader's part of the core: it sends entries to followers and counts their acknowledgements.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use quorate_protocol::entry::{self, Entry, Payload};
use quorate_protocol::peer::{Ack, Append, Reject, RejectReason};
use quorate_protocol::{Index, Member, NodeId, NodeSet, Term, limits};

use crate::mutant::{Mutant, is_on};

use super::election::Candidate;
use super::hand_over::LeadershipTransfer;
use super::log::longest_prefix;
use super::membership::CHANGES_MAX;
use super::reads::Confirmations;
use super::repair::list;
use super::sending::Sender;
use super::voting::GroupSet;
use super::{
    AdmitError, Flow, LogRead, Message, Output, Progress, ReadFor, Replica, Role, Standing, Tail, Terms, Time,
};

/// The leader retries a failed read of its log files after this number of heartbeat intervals. With the
/// default interval, this is a second.
const READ_AGAIN_HEARTBEATS: u32 = 20;

#[derive(Clone, Debug)]
pub(super) struct Leader {
    /// The index of the empty entry with which this leader began its term (R15).
    pub(super) first_of_term: Index,
    /// Whether this leader must still store on its disk that it leads. After a restart, this record may let
    /// the node lead without an election. So it is written only once the disk has all entries of earlier
    /// terms, which may be committed.
    is_unnoted: bool,
    /// Whether [`Replica::may_go_on_alone`] was true at any time in this term.
    may_go_on_alone: bool,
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
    pub(super) round_began: Option<Time>,
    /// The time of the first tick after this node became leader.
    since: Option<Time>,
    pub(super) confirmations: Confirmations,
    pub(super) leadership_transfer: Option<LeadershipTransfer>,
}

impl Leader {
    /// Begins a round of heartbeats if one is due.
    pub(super) fn begin_round_if_due(&mut self, now: Time, heartbeat: Duration) {
        if self.round_began.is_none_or(|began| now.saturating_sub(began) >= heartbeat) {
            self.begin_round(now);
            self.periodic_round = self.round;
            self.round_began = Some(now);
        }
    }

    /// Begins a round of heartbeats immediately.
    pub(super) fn begin_round(&mut self, now: Time) {
        self.round += 1;
        self.confirmations.note_round_start(self.round, now);
    }
}

/// The values that are the same in all appends that the leader sends in one iteration of the event loop.
struct Head {
    term: Term,
    leadership: u64,
    /// The last entry that may be sent.
    last: Index,
    commit: Index,
    /// Entries up to this index are applied and durable on this node. So the log files contain them, unless a
    /// checkpoint has replaced them.
    in_files: Index,
    window_bytes_max: usize,
}

impl Replica {
    /// Becomes the leader of this node's term. A node that leads after a restart begins a new term first,
    /// because it may have sent entries in the old term that it never stored (R11).
    pub(super) fn lead(&mut self) {
        self.failed_campaigns = 0;
        self.silenced = None;
        self.led_last = false;
        let voters: Vec<NodeId> = match &self.role {
            Role::Candidate(Candidate { pre_vote: false, votes, .. }) => votes.nodes().iter().collect(),
            _ => Vec::new(),
        };
        let others = self.nodes().iter().filter(|node| *node != self.settings.node);
        let followers = others.map(|node| (node, self.new_progress(node))).collect();
        let goes_on_alone = self.may_go_on_alone();
        let is_intact = self.log.durable() == self.log.last();
        if goes_on_alone && is_intact {
            // Every election needs this node's vote. So after a restart it may lead without an election, if
            // its disk says that it led in its last term (docs/internals/replication.md#at-n--1). One write
            // must store the term, the vote and the fact that it leads. After a crash between separate writes,
            // the next election would need all replicas.
            self.outputs.pop_if(|output| *output == Output::HardState(self.hard_state));
            self.outputs.push(Output::Lead(self.hard_state));
        }
        self.leaderships += 1;
        // A new leader first appends an empty entry. With it, the leader commits all earlier entries (R15).
        let first_of_term = self.append(&Payload::Noop);
        self.leader = Some(self.settings.node);
        self.role = Role::Leader(Leader {
            first_of_term,
            is_unnoted: goes_on_alone && !is_intact,
            may_go_on_alone: goes_on_alone,
            followers,
            standing: self.standing(),
            groups: GroupSet::default(), // `count_members` sets it below.
            round: 1,
            periodic_round: 0,
            round_began: None,
            since: None,
            confirmations: Confirmations::default(),
            leadership_transfer: None,
        });
        self.count_members();
        let term = self.hard_state.term;
        let how = match voters.is_empty() {
            false => format!("elected leader of term {term} with the votes of nodes {}", list(&voters)),
            true if self.is_elected() => {
                format!(
                    "leading term {term} without an election, because no other node can have been elected"
                )
            }
            true => format!("leading term {term}, because --leader names this node"),
        };
        self.note(format!("{how}; the log continues with entry {first_of_term}"));
    }

    /// Whether this node may lead again after a restart without an election, if its disk says that it led.
    fn may_go_on_alone(&self) -> bool {
        let has_others = self.voters().any(|voters| voters.quorums.replicas() > 1);
        self.is_elected() && self.may_need_every_vote() && has_others
    }

    /// What a leader knows of a follower before the follower has answered in this term.
    fn new_progress(&self, node: NodeId) -> Progress {
        let mut progress = Progress::new(self.log.last() + 1);
        let linked = self.connected.get(&node).copied();
        progress.incarnation = linked.or_else(|| self.members.incarnation(node));
        progress.connected = linked.is_some();
        progress
    }

    /// Stores on disk that this node leads, once the disk has all entries of earlier terms.
    pub(super) fn note_leadership(&mut self) {
        if let Role::Leader(leader) = &mut self.role
            && leader.is_unnoted
            && self.log.durable() + 1 >= leader.first_of_term
        {
            leader.is_unnoted = false;
            self.outputs.push(Output::Lead(self.hard_state));
        }
    }

    /// Handles a new connection to a replica. If the replica's disk was replaced since the last connection,
    /// the leader forgets what it knew about the replica's log.
    pub(super) fn connected(&mut self, member: Member) {
        let Member { node, incarnation } = member;
        self.connected.insert(node, incarnation);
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
        self.count_members();
    }

    /// Updates the leader's list of followers, and which of them count towards quorums.
    pub(super) fn count_members(&mut self) {
        let Role::Leader(leader) = &self.role else { return };
        let others = self.nodes().iter().filter(|node| *node != self.settings.node);
        let new = others.filter(|node| !leader.followers.contains_key(node));
        let new: Vec<_> = new.map(|node| (node, self.new_progress(node))).collect();
        let nodes = self.nodes();
        let standing = self.standing();
        let groups = self.groups_of(self.member());
        let may_go_on_alone = self.may_go_on_alone();
        let Role::Leader(leader) = &mut self.role else { return };
        leader.followers.retain(|node, _| nodes.contains(*node));
        leader.followers.extend(new);
        (leader.standing, leader.groups) = (standing, groups);
        // After a change of the members or the quorum, an election may need every member's vote. A leader
        // that restarts in such a cluster needs no election, but only if its disk records that it led. The
        // record holds for the whole term, so it is written once.
        leader.is_unnoted |=
            may_go_on_alone && !std::mem::replace(&mut leader.may_go_on_alone, may_go_on_alone);
        let linked = leader.followers.iter().map(|(node, progress)| (*node, progress.incarnation));
        let linked: Vec<_> = linked.collect();
        for (node, incarnation) in linked {
            let incarnation = match is_on(Mutant::LearnerCounted) {
                true => self.members.incarnation(node),
                false => incarnation,
            };
            let member = incarnation.map(|incarnation| Member { node, incarnation });
            let standing =
                member.map_or(Standing::NonMember, |member| self.members.standing(self.log.commit(), member));
            let groups = member.map(|member| self.groups_of(member)).unwrap_or_default();
            self.with_progress(node, |progress| {
                (progress.standing, progress.groups) = (standing, groups);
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
        let caught_up = progress.filter(|progress| progress.is_reachable(now, timeout));
        let Some(incarnation) = caught_up.and_then(|progress| progress.incarnation) else {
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
        let waits = self.log.commit() < leader.first_of_term && have >= quorums.quorum();
        // While one admission is uncommitted, no other may begin. The exception is a node whose disk was
        // replaced again: the pending admission is for a disk that is gone, and might never be committed.
        let pending = self.members.admission_after(self.log.commit());
        // Like every change, an admission waits until the log records that the last configuration is committed.
        let is_configuring = self.members.lacks_settle_entry() || self.pending_changes() >= CHANGES_MAX;
        let is_leaving = leader.leadership_transfer.is_some() && !is_on(Mutant::AdmitsWhileHandingOver);
        if is_leaving
            || is_configuring
            || waits
            || pending.is_some_and(|(_, pending)| pending.node != node || pending == member)
        {
            return Err(AdmitError::Busy);
        }
        // The replica will vote in the place of its node's earlier disk, so it must refuse candidates whose logs
        // are older than this leader's term or its last change (R27).
        let held = progress.map_or(0, |progress| progress.durable);
        let is_checked = self.members.is_configured() || !is_on(Mutant::FormerDiskVotes);
        if is_checked && held < self.members.last_change().max(leader.first_of_term) {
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
    pub(super) fn step_down_if_alone(&mut self, now: Time) {
        let (timeout, is_elected) = (self.silence_max(), self.is_elected());
        let Role::Leader(leader) = &mut self.role else { return };
        let since = *leader.since.get_or_insert(now);
        if !is_elected || now.saturating_sub(since) < timeout {
            return;
        }
        // Learners do not count (R28).
        let is_heard = |progress: &Progress| progress.may_confirm() && progress.was_heard(now, timeout);
        let others = leader.followers.iter().filter(|(_, progress)| is_heard(progress));
        let heard: NodeSet = others.map(|(node, _)| *node).chain([self.settings.node]).collect();
        let reached = self.voters().map(|voters| (voters.among(heard), voters.quorums.read_quorum()));
        let too_few = reached.into_iter().find(|(heard, needed)| *heard < usize::from(*needed));
        if let Some((heard, needed)) = too_few {
            let reason = format!(
                "this node reaches {heard} of the {needed} nodes that a leader needs, itself included"
            );
            self.fall_silent(now, &reason);
        }
    }

    /// Whether this node was elected less than an election timeout ago and has committed nothing since.
    /// Followers that have not answered such a new leader may still be reachable.
    pub(super) fn has_just_become_leader(&self, now: Time) -> bool {
        let Role::Leader(leader) = &self.role else { return false };
        let timeout = self.settings.election_timeout;
        let is_new = leader.since.is_none_or(|since| now.saturating_sub(since) < timeout);
        self.is_elected() && is_new && self.log.commit() < leader.first_of_term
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
    pub(super) fn applied_by_a_follower(&self, leader: &Leader) -> Index {
        let applied = leader.followers.values().map(|progress| progress.applied).max();
        applied.unwrap_or(0).min(self.log.durable())
    }

    pub(super) fn receive_ack(&mut self, now: Time, from: Member, ack: &Ack) {
        let last = self.log.last();
        let first_in_memory = self.log.first_in_memory();
        let Some(progress) = self.current_follower(now, from, ack.term) else { return };
        if ack.durable > last {
            return self.report(format!(
                "ignoring an acknowledgement: node {} says that it has entry {}, but this leader's log ends \
                 with entry {last}. Two nodes may run with copies of one data directory, so stop the copy",
                from.node, ack.durable
            ));
        }
        let answered = progress.answered(now, ack.round);
        progress.applied = progress.applied.max(ack.applied);
        let is_first = progress.durable == 0;
        progress.acknowledged(ack.durable);
        if let Flow::Probing { round } = progress.flow
            && round != 0
            && answered >= round
        {
            let is_in_memory = progress.next >= first_in_memory;
            progress.obstacle = None;
            progress.flow = if is_in_memory { Flow::Streaming } else { Flow::Reading { pending: false } };
            let (durable, matched) = (progress.durable, progress.next - 1);
            self.count_as_sent(from.node, durable, matched, is_first);
        }
    }

    /// Counts the entries that a follower has received, but not stored yet, as in flight. The leader forgets
    /// which entries are in flight each time it asks up to where the follower's log equals its own. Without
    /// this count, it would then send another full window of entries to a follower with a slow disk.
    /// `is_first` says that the follower had acknowledged no entry in this term before.
    fn count_as_sent(&mut self, to: NodeId, durable: Index, matched: Index, is_first: bool) {
        if matched <= durable {
            return;
        }
        let window = self.settings.window_bytes_max;
        let bytes = match self.log.tail().first().is_some_and(|first| first <= durable + 1) {
            true => self.log.tail().bytes_above(durable) - self.log.tail().bytes_above(matched),
            // Some of these entries are no longer in memory, so their size is unknown. They count as a full
            // window, so that the follower gets no more entries until it has stored them. The follower's
            // first answer to a new leader is an exception. A new leader has few entries in memory, so this
            // case is common, and a full window would keep the follower from acknowledging new writes.
            false if is_first => return,
            false => window,
        };
        self.with_progress(to, |progress| progress.sent(matched, bytes.min(window)));
    }

    pub(super) fn receive_reject(&mut self, now: Time, from: Member, reject: &Reject) {
        let next_round = self.next_round();
        let Some(progress) = self.current_follower(now, from, reject.term) else { return };
        // A follower that refuses this node as its leader confirms no heartbeat round. Its answer may name a
        // round of an earlier term, because every term counts its rounds from 1.
        let answered = match reject.reason {
            RejectReason::StaleTerm | RejectReason::NotLeader => 0,
            _ => progress.answered(now, reject.round),
        };
        match reject.reason {
            RejectReason::Mismatch { hint } if progress.awaits(reject.previous_index) => {
                let is_answer = matches!(progress.flow, Flow::Probing { round } if answered >= round);
                progress.next = hint.min(reject.previous_index.saturating_sub(1)) + 1;
                progress.probe();
                let held = progress.durable;
                if is_answer {
                    progress.durable = held.min(hint); // The follower has lost entries that it held.
                }
                if hint < held {
                    self.report(format!(
                        "node {node} acknowledged entries up to {held}, but now has them only up to {hint}: \
                         sending it the lost ones again. Check the disk of node {node}",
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
    pub(super) fn current_follower(&mut self, now: Time, from: Member, term: Term) -> Option<&mut Progress> {
        if term > self.hard_state.term {
            if self.is_elected() {
                self.enter_term(now, term, None);
                return None;
            }
            let own = self.hard_state.term;
            self.report(format!(
                "node {} has seen term {term}, but this node, which --leader names, is only in term {own}. \
                 This node's data directory may be an old copy: start the node with the current one",
                from.node
            ));
            return None;
        }
        match &mut self.role {
            Role::Leader(leader) if term == self.hard_state.term || is_on(Mutant::AckWithoutTerm) => {
                // After a disk was replaced, late messages from the replica with the old disk say nothing
                // about the new replica.
                let is_linked = |progress: &&mut Progress| progress.incarnation == Some(from.incarnation);
                leader.followers.get_mut(&from.node).filter(is_linked)
            }
            _ => None,
        }
    }

    pub(super) fn log_read(&mut self, to: NodeId, read: LogRead) {
        let head = self.head();
        let Role::Leader(leader) = &mut self.role else { return };
        let Some(progress) = leader.followers.get_mut(&to) else { return };
        if progress.flow != (Flow::Reading { pending: true }) {
            return; // The connection was lost meanwhile, so the leader must first send a probe again.
        }
        let entries = match read {
            LogRead::Entries(entries) if has_all(self.log.terms(), &entries) => Some(entries),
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
        let message = head.append(self.log.terms(), progress, 0, entries.slice(..length));
        progress.sent(last, length);
        self.outputs.push(Output::Send { to, message });
    }

    /// Sends every follower the entries that it has not been sent yet, as far as its window allows.
    pub(super) fn feed_followers(&mut self, now: Time) {
        let head = self.head();
        let bytes_per_second = self.settings.transfer_bytes_per_second;
        let read_again = READ_AGAIN_HEARTBEATS * self.settings.heartbeat;
        let Role::Leader(leader) = &mut self.role else { return };
        // A probe is an append that finds out up to where a follower's log equals the leader's. It begins a
        // new heartbeat round, so that no earlier answer is mistaken for the answer to the probe.
        if leader.followers.values().any(Progress::wants_probe) {
            leader.begin_round(now);
        }
        let term = head.term;
        let leadership = head.leadership;
        let periodic_round = leader.periodic_round;
        for (to, progress) in leader.followers.iter_mut().filter(|(_, progress)| progress.connected) {
            let skips_round = progress.round_sent >= periodic_round && progress.skips_read_rounds();
            let round = if skips_round { progress.round_sent } else { leader.round };
            progress.read_again_if_due(now, read_again);
            if progress.flow == Flow::Checkpoint {
                let sender = Sender { now, term, leadership, round, periodic_round, bytes_per_second };
                sender.feed(*to, progress, &mut self.outputs);
            }
            if progress.wants_probe() {
                progress.flow = Flow::Probing { round };
            }
            if !matches!(progress.flow, Flow::Probing { .. } | Flow::Checkpoint) {
                head.feed(*to, progress, self.log.terms(), self.log.tail(), &mut self.outputs);
            }
            if progress.flow == Flow::Streaming {
                progress.transfer = None; // The follower no longer needs the checkpoint.
            }
            head.send_heartbeat(*to, progress, round, self.log.terms(), &mut self.outputs);
        }
    }

    fn head(&self) -> Head {
        Head {
            term: self.hard_state.term,
            leadership: self.leaderships,
            last: self.last_to_send(),
            commit: self.log.commit(),
            in_files: self.log.applied_and_durable(),
            window_bytes_max: self.settings.window_bytes_max,
        }
    }
}

impl Head {
    /// Sends a follower the entries that it lacks, as far as its window allows.
    fn feed(
        &self,
        to: NodeId,
        progress: &mut Progress,
        terms: &Terms,
        tail: &Tail,
        outputs: &mut Vec<Output>,
    ) {
        if progress.flow != (Flow::Reading { pending: true }) && progress.next <= progress.durable {
            return progress.probe_after_held();
        }
        if matches!(progress.flow, Flow::Unreadable { .. }) {
            return;
        }
        // While entries for this follower are being read from the log files, the leader sends no later ones:
        // the follower accepts entries only in order.
        while progress.next <= self.last
            && progress.room(self.window_bytes_max) > 0
            && progress.flow != (Flow::Reading { pending: true })
        {
            let Some((last, entries)) = tail.run(progress.next, limits::APPEND_BYTES_MAX) else {
                progress.flow = Flow::Reading { pending: true };
                let to = ReadFor { node: to, leadership: self.leadership };
                let through = if is_on(Mutant::UncommittedLogSent) { Index::MAX } else { self.in_files };
                let (from, bytes_max) = (progress.next, limits::APPEND_BYTES_MAX);
                debug_assert!(from <= through, "entries not committed or not durable are in memory");
                return outputs.push(Output::ReadLog { to, from, through, bytes_max });
            };
            progress.flow = Flow::Streaming;
            let bytes = entries.len();
            let message = self.append(terms, progress, 0, entries);
            progress.sent(last, bytes);
            outputs.push(Output::Send { to, message });
        }
        if progress.next > self.last && progress.flow == (Flow::Reading { pending: false }) {
            progress.flow = Flow::Streaming; // The next entries will be in memory.
        }
    }

    /// Sends a follower an empty append if one is due. A follower gets a message in every new heartbeat
    /// round, and must answer it. Between rounds, it is told a new commit index at once if it has
    /// acknowledged all entries.
    fn send_heartbeat(
        &self,
        to: NodeId,
        progress: &mut Progress,
        round: u64,
        terms: &Terms,
        outputs: &mut Vec<Output>,
    ) {
        let new_round = progress.round_sent < round;
        let new_commit =
            progress.commit_sent < self.commit && progress.is_idle() && progress.flow == Flow::Streaming;
        if new_round || new_commit {
            progress.round_sent = round;
            let asked = if new_round { round } else { 0 };
            let message = self.append(terms, progress, asked, Bytes::new());
            outputs.push(Output::Send { to, message });
        }
    }

    fn append(&self, terms: &Terms, progress: &mut Progress, round: u64, entries: Bytes) -> Message {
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
fn has_all(terms: &Terms, entries: &[u8]) -> bool {
    let has = |entry: Entry<'_>| terms.term(entry.index) == Some(entry.term);
    entry::iterate(entries).all(|entry| entry.is_ok_and(has)) || is_on(Mutant::UncommittedLogSent)
}
