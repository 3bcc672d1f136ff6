//! The follower's part of the core: it takes entries from its leader, and from no other node.
//!
//! 1. [`Replica::receive_append`] adds the leader's entries to this iteration's batch, which then goes to the log.
//! 2. [`Replica::synced`] learns that the entries are durable.
//! 3. [`Replica::acknowledge`] tells the leader, which notes the copy in [`Replica::receive_ack`], and
//!    [counts](super::counting) the copies at the end of its iteration.
//!
//! The follower applies the entries once an append says that they are committed.

use std::time::Duration;

use quorate_protocol::entry::{self, Entry};
use quorate_protocol::peer::{Ack, Append, CheckpointChunk, PeerMessage, RejectReason};
use quorate_protocol::response::Obstacle;
use quorate_protocol::{Index, NodeId, Term};

use super::election::RequestedPreVote;
use super::repair::LogEndQuestion;
use super::{Durable, Output, Replica, Role, Time};
use crate::support::mutant::{Mutant, is_on};

/// While a long message from the leader arrives, each part of it counts as a heartbeat, but only for this
/// long. After that, this node may campaign, because another leader may have faster connections. This node
/// does not close the slow connection yet, because the same leader would only connect again.
const PARTS_AS_HEARTBEATS_MAX: Duration = Duration::from_secs(3);

#[derive(Clone, Debug, Default)]
pub(super) struct Follower {
    /// The last index up to which this node's log is known to equal the leader's log; 0 until the leader's
    /// first append in this term.
    pub(super) matched: Index,
    /// The leader's commit index, but not more than `matched` (R16).
    pub(super) commit: Index,
    /// The heartbeat round that the next acknowledgement answers; `None` if this node owes no acknowledgement.
    /// It is 0 if one is due for another reason, such as a sync.
    ack_round: Option<u64>,
    /// The reason why this node took no entries, if the next acknowledgement must report one.
    obstacle_to_report: Option<Obstacle>,
    /// Whether the log has synced since the last acknowledgement.
    has_synced: bool,
    pub(super) requested_pre_vote: Option<RequestedPreVote>,
    /// This node's request for the leader's last index, and the leader's answer. Only a node with a damaged
    /// log sends this request.
    pub(super) log_end_question: Option<LogEndQuestion>,
    /// How long entries took to become durable, and how long the last sync took. Acknowledgements report both.
    disk_time: Duration,
    sync_time: Duration,
}

impl Follower {
    /// Records that this node's log equals the leader's up to `index`, and that the entries up to there are
    /// committed.
    pub(super) fn note_committed_match(&mut self, index: Index) {
        self.matched = self.matched.max(index);
        self.commit = self.commit.max(index);
    }

    /// Makes an acknowledgement due at the end of this iteration. It still answers any round that is owed.
    #[inline]
    fn schedule_ack(&mut self) {
        self.ack_round = self.ack_round.max(Some(0));
    }
}

impl Replica {
    /// Handles an append, which is Raft's AppendEntries. It may have no entries, as in a heartbeat.
    pub(super) fn receive_append(&mut self, now: Time, from: NodeId, append: &Append<'_>) {
        if !self.accept_as_leader(now, from, append.term, (append.previous_index, append.round)) {
            return;
        }

        // Two logs with the same term at an index are equal up to there (Raft's Log Matching Property). Without
        // such a match, the leader must try again from an earlier entry, which the hint helps it to find.
        if !self.log.contains(append.previous_index, append.previous_term) {
            let hint = self.last_possible_match(append.previous_index);
            let reason = RejectReason::Mismatch { hint };
            return self.reject(from, append.previous_index, append.round, reason);
        }

        let Some(matched) = self.append_missing_entries(from, append) else { return };
        let Role::Follower(follower) = &mut self.role else { return };
        follower.matched = follower.matched.max(matched);
        // Entries after `matched` may be another leader's, so this leader's commit does not cover them (R16).
        follower.commit = follower.commit.max(append.commit.min(follower.matched));

        // New entries are acknowledged only after their sync. A heartbeat round is answered in this iteration,
        // because reads may wait for it (R21).
        if append.round > 0 {
            follower.ack_round = follower.ack_round.max(Some(append.round));
            follower.obstacle_to_report = follower.obstacle_to_report.or(self.obstacle);
        }
    }

    pub(super) fn receive_chunk(&mut self, now: Time, from: NodeId, chunk: &CheckpointChunk<'_>) {
        if self.accept_as_leader(now, from, chunk.term, (0, chunk.round)) {
            self.handle_leader_chunk(from, chunk);
        }
    }

    /// Whether a message comes from the leader of this node's term or of a later term. If the term is later,
    /// this node enters it. Any other sender gets a rejection with the index and round of its message.
    fn accept_as_leader(
        &mut self,
        now: Time,
        from: NodeId,
        term: Term,
        (index, round): (Index, u64),
    ) -> bool {
        // This node ignores a leader whose links are too slow, so that its election timer runs out (R45).
        if self.is_ignoring_leader(from, term) {
            return false;
        }
        if let Err(reason) = self.check_sender(from, term) {
            // A stale term is normal after an election. The other cases may need an operator.
            if reason == RejectReason::NotLeader || !self.uses_elections() {
                let why = match reason {
                    RejectReason::StaleTerm => {
                        "a later term has begun. This is normal for a late message; if it repeats, that node \
                         may run with an old copy of its data directory"
                    }
                    _ => {
                        "another node is the leader. Two nodes may run with copies of one data directory, so \
                         stop the copy"
                    }
                };
                self.report(format!("refused node {from} as leader of term {term}: {why}"));
            }
            self.reject(from, index, round, reason);
            return false;
        }
        self.hear_leader(now, from, term);
        true
    }

    /// Checks that the sender of an append can be the leader of this node's term or of a later term. Appends
    /// of other nodes are refused (R7).
    fn check_sender(&self, from: NodeId, term: Term) -> Result<(), RejectReason> {
        let has_other_leader = self.leader.is_some_and(|leader| leader != from);
        // A fixed leader is the only leader in every term.
        if !self.uses_elections() && (has_other_leader || self.is_leader()) {
            return Err(RejectReason::NotLeader);
        }
        if term < self.hard_state.term {
            return Err(RejectReason::StaleTerm);
        }
        // A term has at most one leader.
        if term == self.hard_state.term && (has_other_leader || self.is_leader()) {
            return Err(RejectReason::NotLeader);
        }
        Ok(())
    }

    /// Follows the leader of `term`, from which a message has arrived, and restarts the election timer.
    fn hear_leader(&mut self, now: Time, from: NodeId, term: Term) {
        if term > self.hard_state.term {
            self.enter_term(now, term, None);
        }
        // `follow` forgets how far the logs match, so it runs only if the leader or the role changes.
        if self.leader != Some(from) || !matches!(self.role, Role::Follower(_)) {
            self.follow(Some(from));
            self.elections.followed += 1;
            self.note(format!("following node {from}, the leader of term {term}"));
        }
        self.leader_heard_at = Some(now);
        self.gone_leader = None;
        if self.uses_elections() {
            self.restart_election_timer(now);
        }
    }

    /// Handles a part of a long message that is still arriving. If the sender is the leader, its heartbeats
    /// wait behind this message on the same connection. So the part counts as a heartbeat, and this node
    /// acknowledges it, but at most once per heartbeat interval.
    pub(super) fn hear_partial_message(&mut self, now: Time, from: NodeId, began_at: Time) {
        let is_recent = |heard_at| now.saturating_sub(heard_at) < self.settings.heartbeat;
        let is_too_slow = now.saturating_sub(began_at) >= PARTS_AS_HEARTBEATS_MAX
            || self.is_ignoring_leader(from, self.hard_state.term);
        if self.leader != Some(from) || self.leader_heard_at.is_some_and(is_recent) || is_too_slow {
            return;
        }
        if let Role::Follower(follower) = &mut self.role
            && !is_on(Mutant::PartsUnheard)
        {
            follower.schedule_ack();
            self.hear_leader(now, from, self.hard_state.term);
        }
    }

    /// The last index at which this node's log may equal the leader's log, if the two logs differ at
    /// `previous_index`. To find this index quickly, all entries of the same term as the one at `previous_index` are
    /// skipped at once.
    fn last_possible_match(&self, previous_index: Index) -> Index {
        if previous_index > self.log.last() {
            return self.log.last();
        }
        // The entries up to `matched` are known to equal the leader's, and this node may have acknowledged
        // them. A lower answer would look as if this node had lost them.
        let matched = match &self.role {
            Role::Follower(follower) => follower.matched.max(self.log.commit()),
            _ => self.log.commit(),
        };
        let previous_term_end = self.log.terms().first_of_same_term(previous_index).saturating_sub(1);
        previous_term_end.max(matched.min(previous_index.saturating_sub(1)))
    }

    /// Appends the entries of a leader's message that this log lacks. Returns the last index up to which this
    /// log now contains the message's entries. Returns `None` if an entry is malformed or contradicts a
    /// committed one. That entry and all later ones are not appended.
    fn append_missing_entries(&mut self, from: NodeId, append: &Append<'_>) -> Option<Index> {
        let mut index = append.previous_index;
        let mut term = append.previous_term;
        for entry in entry::iterate(append.entries) {
            // In a valid log, indexes have no gaps, and terms neither fall nor exceed the leader's.
            let entry = match entry {
                Ok(entry) if entry.index == index + 1 && entry.term >= term && entry.term <= append.term => {
                    entry
                }
                other => {
                    let what = match other {
                        Ok(next) => format!(
                            "entry {} of term {} cannot follow entry {index} of term {term}",
                            next.index, next.term
                        ),
                        Err(error) => format!("{error} (after entry {index})"),
                    };
                    self.report(format!(
                        "refused damaged log entries from the leader, node {from}: {what}. The leader sends \
                         them again; if this repeats, check the memory of its machine"
                    ));
                    return None;
                }
            };

            // An append may be late or repeated, so an entry that the log already has changes nothing. Truncating
            // there could remove later entries that this node has acknowledged.
            let own_term = self.log.terms().term(entry.index);
            if own_term != Some(entry.term) {
                // The entries before this one still match, so they may be acknowledged and committed.
                if self.obstacle.is_some() {
                    self.schedule_obstacle_report();
                    break;
                }
                if let Some(conflicting_term) = own_term
                    && !self.remove_conflict(&entry, conflicting_term)
                {
                    return None;
                }

                self.log.append_encoded(&entry);
                self.note_membership_change(entry.index, entry.membership_change());
            }
            index = entry.index;
            term = entry.term;
        }
        Some(index)
    }

    /// Tells the leader at the end of this iteration why this node takes no entries.
    fn schedule_obstacle_report(&mut self) {
        if let Role::Follower(follower) = &mut self.role {
            follower.obstacle_to_report = self.obstacle;
            follower.schedule_ack();
        }
    }

    /// Truncates the log before an entry of the leader, because the log has an entry of another term at the
    /// same index. Returns false if this log's conflicting entry is committed. The log then stays as it is,
    /// and the node stops.
    fn remove_conflict(&mut self, entry: &Entry<'_>, term: Term) -> bool {
        let Entry { index, term: leader_term, .. } = entry;
        if *index <= self.log.commit() {
            self.outputs.push(Output::Stop(format!(
                "entry {index} is committed with term {term}, but the leader has sent it with term {leader_term}, \
                 so this node or the leader has lost acknowledged writes. This node stops, and has changed \
                 nothing. Keep the data directories of both nodes, compare them with 'quorate-server dump', \
                 and continue with the one that has the acknowledged writes, or restore a backup"
            )));
            return false; // Committed entries are never removed (R16).
        }
        self.truncate(index - 1);
        true
    }

    /// Removes the entries after the index `after`, which were never committed (R16). Syncs that are still
    /// running no longer count, because they may cover removed entries.
    fn truncate(&mut self, after: Index) {
        // This iteration's entries go to the tail and the log first, so that the truncation applies to them, too.
        self.outputs.extend(self.log.flush_batch());

        let truncation = self.log.truncate(after);
        // A change of the members took effect when it was appended, so it ends with its entry (R27).
        if self.members.truncate(after) {
            self.apply_membership();
        }
        if let Role::Follower(follower) = &mut self.role {
            follower.matched = follower.matched.min(after);
        }
        self.elections.truncations += 1;
        self.outputs.push(truncation);
    }

    /// Records that the log has made the entries up to `index` durable. This runs in every role: a leader may then
    /// count its own copy (R13), and a follower owes its leader an acknowledgement.
    pub(super) fn synced(&mut self, Durable { generation, index, disk, sync, .. }: Durable) {
        if !self.log.note_synced(generation, index) {
            return;
        }
        if let Role::Follower(follower) = &mut self.role {
            follower.schedule_ack();
            // One acknowledgement may cover several syncs. It reports the entry that took longest to become
            // durable.
            follower.disk_time = if follower.has_synced { follower.disk_time.max(disk) } else { disk };
            follower.sync_time = sync;
            follower.has_synced = true;
        }
    }

    /// Tells the leader which entries are durable on this node, at most once per iteration of the event loop. If
    /// this node could not take the leader's entries, it also sends a rejection with the reason. The
    /// acknowledgement then names no heartbeat round, because the leader would take the answer to a round as
    /// a sign to send more entries.
    pub(super) fn acknowledge(&mut self, now: Time) {
        let term = self.hard_state.term;
        let applied = self.log.applied();
        let applied_ago = now.saturating_sub(self.applied_at);
        let Some(leader) = self.leader else { return };
        let Role::Follower(follower) = &mut self.role else { return };
        let Some(round) = follower.ack_round.take() else { return };

        follower.has_synced = false;
        let obstacle_to_report = follower.obstacle_to_report.take();
        let matched = follower.matched;
        // Entries after `matched` may differ from the leader's (R12).
        let mut durable = self.log.durable().min(matched);
        if is_on(Mutant::OldTailAcknowledged) {
            durable = self.log.durable();
        }
        let ack = Ack {
            term,
            durable,
            applied,
            applied_ago_us: micros(applied_ago),
            round: if obstacle_to_report.is_some() { 0 } else { round },
            disk_us: micros(follower.disk_time),
            sync_us: micros(follower.sync_time),
        };
        self.send_small(leader, PeerMessage::Ack(ack));
        if let Some(obstacle) = obstacle_to_report {
            self.reject(leader, matched, round, RejectReason::Blocked(obstacle));
        }
    }
}

fn micros(duration: Duration) -> u32 {
    duration.as_micros().try_into().unwrap_or(u32::MAX)
}
