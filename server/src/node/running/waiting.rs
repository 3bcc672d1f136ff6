//! The requests that wait for their answers. Only this file knows all kinds, so a new kind adds a line to the
//! functions here.
//!
//! | kind | waits for |
//! |---|---|
//! | write, opening or end of a session | its entry to be applied, or to have the copies that its client named |
//! | write, parcel or page in an overload; retry | room in the log; the entry of the earlier try to be applied |
//! | admission | its entry to be applied, first here and then by the admitted replica |
//! | change of the members or n | the member's answer at a new address; the change to settle |
//! | read | the confirmation or the answer of the leader, an entry, the removal of due keys, or room in the client's buffer |
//! | watch | the next changes |
//! | step of a shard | its entry to be applied |
//! | write to a slot that is about to leave | the end of the hold |
//! | page of a move | the entries from before the hold to be applied |
//! | leadership transfer | the next leader |
//! | any request for the leader, at a follower whose leader is gone | the next leader, which its refusal names |

use quorate_protocol::Index;
use quorate_protocol::entry::Entry;

use super::Running;
use crate::node::base::{Base, Context};
use crate::node::effects::{ClientId, Effects};
use crate::replica::Time;
use crate::storage::store::Applied;

/// The writes for whose answers the clients of a leader wait.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Backlog {
    /// The last entry that is durable on this node or committed.
    pub(crate) stored: Index,
    pub(crate) unanswered: usize,
    /// How many of the unanswered writes come after the entry that the caller has named.
    pub(crate) new: usize,
}

impl Running {
    /// The unanswered writes, of which those after the entry `after` are new; `None` unless this node leads.
    pub(crate) fn backlog(&self, after: Index) -> Option<Backlog> {
        let (replica, writes) = (&self.replica, &self.writes.acknowledgements);
        replica.is_leader().then(|| Backlog {
            stored: replica.durable().max(replica.commit()),
            unanswered: writes.waiting_after(0),
            new: writes.waiting_after(after),
        })
    }

    /// Answers the request that waits for this entry, which is now applied.
    #[inline]
    pub(super) fn answer_applied(
        &mut self,
        now: Time,
        entry: &Entry<'_>,
        applied: Applied,
        found: Option<&[u8]>,
        effects: &mut impl Effects,
    ) {
        let Applied::Admitted(member) = applied else {
            return self.writes.applied(now, &self.replica, entry, applied, found, effects);
        };
        let writes = &mut self.writes.acknowledgements;
        let asked = writes.take(entry.index).zip(writes.outcome(&self.replica, entry.index, applied).ok());
        self.administration.admissions.applied(member, entry.index, asked);
    }

    /// Answers the mover that waits for the step at `index`, which is now applied.
    #[cold]
    pub(super) fn answer_shard_step(&mut self, base: &mut Base, index: Index, effects: &mut impl Effects) {
        self.writes.acknowledgements.follow_eras(&base.storage.store);
        if let Some(requester) = self.writes.acknowledgements.take(index) {
            self.moves.applied(base, &self.replica, index, requester, effects);
        }
    }

    /// Answers the requests that are due at the end of an iteration.
    pub(super) fn answer_due(&mut self, base: &mut Base, now: Time, effects: &mut impl Effects) {
        let context = &mut Context { now, replica: &mut self.replica, base };
        self.writes.acknowledgements.answer_tracked(context.replica, context.goes_on_leading(), effects);
        self.administration.admissions.answer_due(context, effects);
        self.administration.changes.answer_due(context, effects);
        self.reads.answer_due(context, effects);
        if context.base.storage.has_keys() {
            self.moves.hold.answer_due(context, effects);
            self.regions.answer_due(context, effects);
        }
        self.administration.transfers.answer_due(now, context.replica, effects);
        self.redirects.answer_due(context, effects);
    }

    /// Answers the requests whose deadline has passed, and which [`answer_due`](Self::answer_due) does not look
    /// at. This runs at each tick. The queues that may be long are searched only in a sweep.
    pub(super) fn answer_overdue(&mut self, now: Time, is_sweep: bool, effects: &mut impl Effects) {
        self.writes.acknowledgements.answer_overdue_tracked(now, &self.replica, effects);
        if is_sweep {
            self.writes.sweep(now, &self.replica, effects);
            self.reads.waiting.refuse_overdue(now, effects);
        }
    }

    /// Ends a request that its client has cancelled, if it is of a kind that may wait for long.
    pub(super) fn cancel(&mut self, client: ClientId, request: u64, effects: &mut impl Effects) {
        self.reads.watches.cancel(client, request);
        self.writes.acknowledgements.cancel_tracked(&self.replica, client, request, effects);
        self.writes.queue.cancel(&self.replica, client, request, effects);
    }

    /// Drops the requests of a client that has disconnected.
    pub(super) fn forget(&mut self, client: ClientId) {
        self.writes.acknowledgements.forget(client);
        self.writes.queue.forget(client);
        self.administration.admissions.forget(client);
        self.administration.changes.forget(client);
        self.reads.waiting.forget(client);
        self.reads.watches.forget(client);
        self.administration.transfers.forget(client);
        self.redirects.forget(client);
        self.moves.hold.forget(client);
        self.regions.forget(client);
    }

    /// Whether requests wait that this node must answer before it stops. Watches count only while it is
    /// stopping, because their clients must then be told to use another node. For a leadership transfer, see
    /// [`is_handing_over`](Self::is_handing_over).
    pub(crate) fn owes_answers(&self, is_stopping: bool) -> bool {
        !self.writes.acknowledgements.is_empty()
            || !self.writes.queue.is_empty()
            || !self.administration.admissions.is_empty()
            || !self.administration.changes.is_empty()
            || !self.reads.waiting.is_empty()
            || !self.redirects.is_empty()
            || !self.moves.hold.is_empty()
            || is_stopping && self.reads.watches.count() > 0
    }
}
