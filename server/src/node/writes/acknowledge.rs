//! Writes that are in the log and wait for their acknowledgement.
//!
//! Most writes wait only until their entry is applied. The node keeps them in a queue in log order, and then
//! answers the client. A write is **tracked** if its client asked for more or fewer copies than the quorum,
//! or for progress messages. At the end of every iteration of the event loop, the node checks which tracked writes
//! have reached more replicas.
//!
//! - If the client asked for fewer copies than the quorum, the answer is `Stored` once that many replicas
//!   hold the write. The receipt says that a failover may lose the write. The quorum at the time of the
//!   request counts, even if it changes before the answer. The leader still appends the write only if it can
//!   reach a quorum. The write takes effect when it is applied, unless its session has ended before that. If
//!   the client sends the write again before it is applied, the second request waits for the commit.
//! - If the client asked for more copies than the quorum, the answer comes once the write is committed and
//!   has these copies. A write at exactly the quorum becomes such a write if the quorum is lowered before it
//!   is committed.
//! - If the client asked for progress, it gets a message whenever more replicas hold the write. The final
//!   answer comes when all replicas hold it.
//!
//! The usual write enters by [`Acknowledgements::wait`], and leaves by [`Acknowledgements::answer`]. A tracked
//! write enters by [`Acknowledgements::track`], and leaves by [`Acknowledgements::answer_tracked`]. The
//! [`Requester`] then puts the receipt into the connection's output buffer. `IoEffects::flush` in
//! `event_loop/effects.rs` sends it at the end of the iteration, so that the answers to one connection share a
//! send.
//!
//! # Invariants
//!
//! - A client is told that a replica holds its write only if that replica has acknowledged the entry in this
//!   leader's term. This node itself counts once it has synced the entry.
//! - A client is told that its write is committed only when the entry is applied.
//! - Every write gets exactly one final answer: when it has its copies, when its deadline passes, or when its entry
//!   is truncated. A tracked write also ends when its client cancels it. At a deadline, and after a cancellation,
//!   the answer contains what is known by then.
//! - A committed write gets its final answer at the latest [`TRACKED_FOR`] after the request. It comes
//!   earlier if all voting members hold the write, or if this node stops leading or shuts down, because it
//!   then learns of no further copies.
//! - When this node stops leading, no node knows yet which uncommitted writes will be committed. If the client
//!   can safely repeat such a write, the answer is "unknown" at once, and the client repeats it at the next
//!   leader. Other writes wait until their entry is applied or truncated, or until their deadline.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use quorate_protocol::entry::Entry;
use quorate_protocol::extension::WriteResult;
use quorate_protocol::request::Token;
use quorate_protocol::response::{Outcome, Receipt, Refusal, SessionError};
use quorate_protocol::shard::{self, Eras};
use quorate_protocol::{Durability, Index, NodeId, NodeSet, Term};

use super::durable_positions::DurablePositions;
use crate::node::effects::{ClientId, Effects};
use crate::node::requester::Requester;
use crate::replica::{Replica, Time};
use crate::storage::store::{Applied, Store};

/// The greatest number of writes whose clients wait for a number of copies other than the quorum, or for
/// progress messages. The node refuses further such writes as overloaded.
const TRACKED_MAX: usize = 16 << 10;

/// How long after its request a committed write may still wait for further copies. An earlier deadline of the
/// client takes precedence.
const TRACKED_FOR: Duration = Duration::from_secs(60);

/// A write whose client is answered as soon as this node has applied the write.
#[derive(Debug)]
struct Waiting {
    index: Index,
    requester: Requester,
    /// The number of copies that the client asked for; 0 if it named none.
    copies: u8,
}

/// A write whose client asked for a certain number of copies, or for progress messages.
#[derive(Debug)]
struct Tracked {
    requester: Requester,
    /// Term and index of the entry that executed the write. For a repeated write, this is the entry of the
    /// first attempt.
    place: (Term, Index),
    /// When this node began to track the write.
    asked: Time,
    /// The number of copies that the client waits for.
    copies: u8,
    progress: bool,
    /// Whether the client gets its answer before the write is committed, because it asked for fewer copies
    /// than the quorum. All other clients wait for the result of the write, even if the quorum is raised
    /// meanwhile.
    precedes_commit: bool,
    /// The replicas that are known to hold the write durably.
    holders: NodeSet,
    /// The number of copies in the last message to the client.
    told: u8,
    /// The result of the write; `None` until the write is committed and applied.
    result: Option<WriteResult>,
}

/// The next message to a client that waits for copies of its write.
enum AckUpdate {
    Nothing,
    Progress,
    Stored,
    Written(WriteResult),
}

impl Tracked {
    /// Returns the message that is due now. `is_last` says that this node will learn of no further copies.
    fn next_update(&mut self, is_last: bool) -> AckUpdate {
        let copies = self.holders.len() as u8;
        let has_copies = copies >= self.copies;
        match self.result {
            Some(result) if is_last || has_copies => AckUpdate::Written(result),
            None if has_copies && self.precedes_commit => AckUpdate::Stored,
            _ if self.progress && copies > self.told => {
                self.told = copies;
                AckUpdate::Progress
            }
            _ => AckUpdate::Nothing,
        }
    }
}

/// All writes that wait for their acknowledgement.
#[derive(Debug)]
pub(crate) struct Acknowledgements {
    node: NodeId,
    durability: Durability,
    /// The writes that are answered as soon as they are applied, in log order. The log holds all their
    /// entries.
    waiting: VecDeque<Waiting>,
    /// The writes whose clients wait for copies, by the index of the write's entry. The log holds this entry
    /// at least until the write has a result.
    tracked: BTreeMap<Index, Tracked>,
    /// How far the replicas had stored their logs when this node last checked the writes in `tracked`.
    positions: DurablePositions,
    /// Translates log positions into the positions that clients see, if the cluster is a shard.
    eras: Option<Eras>,
}

impl Acknowledgements {
    pub(super) fn new(node: NodeId, durability: Durability) -> Self {
        Self {
            node,
            durability,
            waiting: VecDeque::new(),
            tracked: BTreeMap::new(),
            positions: DurablePositions::default(),
            eras: None,
        }
    }

    /// Copies the shard's eras, which translate log positions for clients. Must be called whenever the eras change.
    pub(crate) fn follow_eras(&mut self, store: &Store) {
        self.eras = store.shard().map(|shard| shard.eras().clone());
    }

    /// Translates the log position in a receipt into the position that clients see.
    #[inline]
    pub(super) fn public(&self, receipt: Receipt) -> Receipt {
        let Some(eras) = &self.eras else { return receipt };
        let Token { term, index } = eras.public(Token { term: receipt.term, index: receipt.index });
        Receipt { term, index, ..receipt }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.tracked.is_empty()
    }

    /// The number of writes after the entry `after` that are answered as soon as they are applied.
    pub(crate) fn waiting_after(&self, after: Index) -> usize {
        self.waiting.len() - self.waiting.partition_point(|waiting| waiting.index <= after)
    }

    /// Refuses a write that has to wait for copies if too many such writes already wait.
    pub(super) fn check_room(&self) -> Result<(), Refusal> {
        match self.tracked.len() < TRACKED_MAX {
            true => Ok(()),
            false => Err(Refusal::Overloaded(format!(
                "{TRACKED_MAX} writes already wait for the number of copies that their clients chose, which is \
                 the limit: try again"
            ))),
        }
    }

    /// Stops waiting for copies of a client's writes, because the client has disconnected.
    pub(crate) fn forget(&mut self, client: ClientId) {
        self.tracked.retain(|_, tracked| tracked.requester.client != client);
    }

    /// Keeps a request until its entry is applied. `copies` is the number that its client has named, or 0.
    pub(crate) fn wait(&mut self, index: Index, requester: Requester, copies: u8) {
        self.waiting.push_back(Waiting { index, requester, copies });
    }

    /// Removes and returns the request that waits for the entry at `index`, which is now applied.
    pub(crate) fn take(&mut self, index: Index) -> Option<Requester> {
        self.waiting.pop_front_if(|waiting| waiting.index == index).map(|waiting| waiting.requester)
    }

    /// Begins to track the copies of a write, because its client waits for them.
    pub(super) fn track(
        &mut self,
        now: Time,
        replica: &Replica,
        index: Index,
        requester: Requester,
        copies: u8,
        progress: bool,
    ) {
        let precedes_commit = copies < replica.quorums().quorum();
        if self.tracked.is_empty() {
            // `positions` is out of date, because it is updated only while some client waits for copies.
            self.positions = DurablePositions::default();
        }
        let tracked = Tracked {
            requester,
            place: (replica.term(), index),
            asked: now,
            copies,
            progress,
            precedes_commit,
            holders: NodeSet::default(),
            told: 0,
            result: None,
        };
        self.tracked.insert(index, tracked);
    }

    /// Answers the client that waits for this entry, because the entry is now applied.
    pub(super) fn answer(
        &mut self,
        now: Time,
        replica: &Replica,
        entry: &Entry<'_>,
        applied: Applied,
        found: Option<&[u8]>,
        effects: &mut impl Effects,
    ) {
        // Entries are applied in log order, so only the first request can be waiting for this one.
        if let Some(Waiting { index, requester, copies }) =
            self.waiting.pop_front_if(|waiting| waiting.index == entry.index)
        {
            match self.outcome(replica, entry.index, applied) {
                // The quorum was lowered since the request, so the write now waits for more copies than the
                // quorum.
                Ok((receipt, _)) if receipt.holders.len() < usize::from(copies) => {
                    self.track(now, replica, index, requester, copies, false);
                    self.record_tracked_result(replica, entry, applied, effects);
                }
                // A shard translates the index of a write into its revision. Other receipts keep their index:
                // that of a new session is the session's id.
                Ok((receipt, result)) if self.eras.is_some() && entry.any_write().is_some() => {
                    requester.tell_written(receipt.index, (self.public(receipt), result), found, effects)
                }
                Ok((receipt, result)) => {
                    requester.tell_written(receipt.index, (receipt, result), found, effects)
                }
                Err(refusal) => requester.refuse(refusal, effects),
            }
        } else if !self.tracked.is_empty() && self.tracked.contains_key(&entry.index) {
            self.record_tracked_result(replica, entry, applied, effects);
        }
    }

    /// Records the result of a write whose client waits for copies. The client gets the result when enough
    /// replicas hold the write.
    fn record_tracked_result(
        &mut self,
        replica: &Replica,
        entry: &Entry<'_>,
        applied: Applied,
        effects: &mut impl Effects,
    ) {
        let outcome = self.outcome(replica, entry.index, applied);
        let tracked = &mut self.tracked;
        match outcome {
            Ok((Receipt { term, index, .. }, result)) => {
                if let Some(write) = tracked.get_mut(&entry.index) {
                    // If the client has repeated the write, an earlier entry may have executed it. The
                    // replicas that hold this entry also hold the earlier one, so `holders` stays right.
                    write.place = (term, index);
                    write.result = Some(result);
                }
            }
            Err(refusal) => {
                if let Some(write) = tracked.remove(&entry.index) {
                    write.requester.refuse(refusal, effects);
                }
            }
        }
    }

    /// The answer to a write whose entry, at `index`, is applied. For a repeated write, this is the result of
    /// the first execution.
    #[inline]
    pub(crate) fn outcome(
        &self,
        replica: &Replica,
        index: Index,
        applied: Applied,
    ) -> Result<(Receipt, WriteResult), Refusal> {
        let (index, result) = match applied {
            Applied::Written(result) => (index, result),
            Applied::Nothing | Applied::Admitted(_) | Applied::Stepped { .. } | Applied::Region(_) => {
                (index, WriteResult::Applied { existed: 0 })
            }
            Applied::Repeated(done) => (done.index, done.result),
            Applied::Refused(error) => return Err(error.into()),
        };

        if let Some(eras) = &self.eras {
            if result == WriteResult::Moved {
                return Err(shard::moved());
            } else if index < eras.oldest() {
                // The first execution is so old that the shard can no longer translate its index into a revision.
                return Err(SessionError::SequencePassed.into());
            }
        }

        // The answer has the term of the entry, which may be older than the node's term. The client sends
        // this term and index with its session reads, so that these reads see the write (R23).
        let term = replica.terms().term(index).expect("what was done is in the log");
        Ok((self.receipt(replica, (term, index), replica.holders(index), true), result))
    }

    #[inline(always)]
    fn receipt(
        &self,
        replica: &Replica,
        (term, index): (Term, Index),
        holders: NodeSet,
        is_committed: bool,
    ) -> Receipt {
        let survivable_losses = if is_committed { replica.survivable_losses(holders.len() as u8) } else { 0 };
        Receipt {
            term,
            index,
            holders,
            durability: self.durability,
            // A committed write survives, because every election quorum includes a replica that holds it
            // (R1).
            survives_failover: is_committed,
            survivable_losses,
        }
    }

    /// Sends the messages that are due to clients that wait for copies of their writes. `tracks_copies` says
    /// whether this node will learn of further copies.
    pub(crate) fn answer_tracked(
        &mut self,
        replica: &Replica,
        tracks_copies: bool,
        effects: &mut impl Effects,
    ) {
        if self.tracked.is_empty() {
            return;
        }

        // Thousands of writes may be tracked, so the loop skips the first ones, for which nothing has changed.
        let positions = DurablePositions::of(replica, self.node, tracks_copies);
        let Some(after) = positions.changed_after(&self.positions) else { return };
        self.positions = positions;

        let mut tracked = std::mem::take(&mut self.tracked);
        let mut answered = Vec::new();
        for (index, write) in tracked.range_mut(after + 1..) {
            if tracks_copies {
                write.holders = replica.holders(*index);
            } else if write.result.is_none() {
                continue; // The next leader decides about this entry.
            } else if replica.durable() >= *index {
                // This node learns of no further copies on the others, but it still knows its own disk.
                write.holders.insert(self.node);
            }

            // If a member was removed since the request, the client may wait for more copies than there can
            // be now. So the answer is also due when all members hold the write.
            let is_on_all = write.holders.len() >= usize::from(replica.quorums().replicas());
            let update = write.next_update(!tracks_copies || is_on_all);
            let is_committed = write.result.is_some();
            let receipt = self.public(self.receipt(replica, write.place, write.holders, is_committed));
            let requester = &write.requester;
            let (_, entry) = write.place;
            match update {
                AckUpdate::Nothing => {}
                AckUpdate::Progress => requester.tell(Outcome::Progress { receipt }, effects),
                AckUpdate::Stored => requester.tell_about(Some(entry), Outcome::Stored { receipt }, effects),
                AckUpdate::Written(result) => requester.tell_written(entry, (receipt, result), None, effects),
            }
            if matches!(update, AckUpdate::Stored | AckUpdate::Written(_)) {
                answered.push(*index);
            }
        }

        for index in answered {
            tracked.remove(&index);
        }
        self.tracked = tracked;
    }

    /// Answers the clients whose entries come after the index `after`, because these entries are truncated.
    /// The result is unknown: another replica may hold such an entry, become leader and commit it (R20).
    pub(super) fn answer_truncated(&mut self, after: Index, effects: &mut impl Effects) {
        while let Some(waiting) = self.waiting.pop_back_if(|waiting| waiting.index > after) {
            waiting.requester.tell_unknown(waiting.index, 0, effects);
        }
        for (index, tracked) in self.tracked.split_off(&(after + 1)) {
            tracked.requester.tell_unknown(index, 0, effects);
        }
    }

    /// Called when this node stops leading. Answers uncommitted writes as unknown if the client can safely
    /// send them again. The client then asks the next leader, which may know the result much earlier than
    /// this node (R24).
    pub(crate) fn answer_repeatable(&mut self, replica: &Replica, effects: &mut impl Effects) {
        let is_over = |requester: &Requester, index| requester.is_repeatable && index > replica.commit();
        self.waiting.retain(|Waiting { index, requester, .. }| {
            let is_over = is_over(requester, *index);
            if is_over {
                requester.tell_unknown(*index, replica.holders(*index).len() as u8, effects);
            }
            !is_over
        });
        for (index, tracked) in self.tracked.extract_if(.., |index, write| is_over(&write.requester, *index))
        {
            tracked.requester.tell_unknown(index, tracked.holders.len() as u8, effects);
        }
    }

    /// Answers clients whose entries this node did not apply, because it loaded a checkpoint up to `through`
    /// instead. This node does not know the results of their writes.
    pub(super) fn answer_skipped(&mut self, through: Index, effects: &mut impl Effects) {
        while let Some(waiting) = self.waiting.pop_front_if(|waiting| waiting.index <= through) {
            waiting.requester.tell_unknown(waiting.index, 0, effects);
        }
        // A write that has a result was applied before the checkpoint was loaded. Its client is answered at
        // the end of this iteration of the event loop.
        let skipped = self.tracked.extract_if(..=through, |_, tracked| tracked.result.is_none());
        for (index, tracked) in skipped {
            tracked.requester.tell_unknown(index, 0, effects);
        }
    }

    /// Answers each client whose deadline has passed, with what is known about its write so far. A write that
    /// is not committed yet may still be committed later (R20).
    pub(crate) fn answer_overdue(&mut self, now: Time, replica: &Replica, effects: &mut impl Effects) {
        self.waiting.retain(|Waiting { index, requester, .. }| {
            let is_overdue = requester.is_overdue(now);
            if is_overdue {
                requester.tell_unknown(*index, replica.holders(*index).len() as u8, effects);
            }
            !is_overdue
        });
    }

    /// Answers each client that waits for copies of its write and whose deadline has passed, or whose write
    /// is committed and has waited for [`TRACKED_FOR`]. This runs at every tick, so that the answer reaches
    /// the client in time.
    pub(crate) fn answer_overdue_tracked(
        &mut self,
        now: Time,
        replica: &Replica,
        effects: &mut impl Effects,
    ) {
        let mut tracked = std::mem::take(&mut self.tracked);
        tracked.retain(|index, write| {
            let has_waited = write.result.is_some() && now.saturating_sub(write.asked) >= TRACKED_FOR;
            let is_over = has_waited || write.requester.is_overdue(now);
            if is_over {
                self.tell_known(replica, *index, write, effects);
            }
            !is_over
        });
        self.tracked = tracked;
    }

    /// Gives a client its last answer, because the client has cancelled a write that waits for copies.
    /// `request` is the request with the write. Without this, the write would count towards the limits until
    /// its deadline.
    pub(crate) fn cancel_tracked(
        &mut self,
        replica: &Replica,
        client: ClientId,
        request: u64,
        effects: &mut impl Effects,
    ) {
        let is_cancelled = |requester: &Requester| requester.client == client && requester.request == request;
        let tracked = &mut self.tracked;
        let found =
            tracked.iter().rev().find(|(_, write)| is_cancelled(&write.requester)).map(|(index, _)| *index);
        if let Some((index, write)) = found.and_then(|index| tracked.remove_entry(&index)) {
            self.tell_known(replica, index, &write, effects);
        }
    }

    /// Gives a client that waits for copies its last answer, with what is known about its write so far.
    fn tell_known(&self, replica: &Replica, index: Index, write: &Tracked, effects: &mut impl Effects) {
        let Tracked { requester, place, holders, result, .. } = *write;
        match result {
            Some(result) => {
                let receipt = self.public(self.receipt(replica, place, holders, true));
                requester.tell_written(place.1, (receipt, result), None, effects);
            }
            None => requester.tell_unknown(index, holders.len() as u8, effects),
        }
    }
}
