//! The way of a write at the leader: checked, appended to the log, and answered when enough replicas hold it.
//!
//! 1. [`Writes::admit_or_queue`] lets the write wait in the [`queue`] if the log is overloaded.
//! 2. [`Writes::write`] recognises a retry, which must not be executed again.
//! 3. [`Writes::append`] checks the write, and passes it to [`Replica::propose`] or
//!    [`Replica::propose_extension`]. A write that is refused there is in no log.
//! 4. The request waits in [`acknowledge`] while the entry is replicated.
//! 5. [`Writes::applied`] answers it once the entry is committed and applied.

mod ack_level;
mod acknowledge;
mod durable_positions;
mod extension;
mod held;
mod placement;
mod queue;
mod sessions;
mod turns;
mod unapplied;

use std::ops::ControlFlow;

use quorate_protocol::entry::{self, Entry};
use quorate_protocol::extension::Write;
use quorate_protocol::request::{Acks, WriteOptions};
use quorate_protocol::response::Refusal;
use quorate_protocol::{Index, Term, reason};

use super::access::changes_users;
use super::base::Context;
use super::effects::Effects;
use super::operation::Operation;
use super::requester::Requester;

use crate::replica::{Replica, Time};
use crate::storage::directory::Identity;
use crate::storage::store::{Applied, History, Store};
use crate::support::mutant::{Mutant, is_on};
use ack_level::{AckLevel, ack_level};
use acknowledge::Acknowledgements;
use extension::ExtensionInLog;
use placement::{Intake, Placement};
use queue::WriteQueue;
use sessions::{EndingSessions, IdleSessions};
use unapplied::Unapplied;

pub(super) use held::HeldWrite;
pub(super) use placement::{check_copied, is_across_slots, serving_region};
pub(super) use queue::{Delays, Verdict};

/// The writes that are in the log and not answered, and what the leader knows about the ends of sessions.
#[derive(Debug)]
pub(super) struct Writes {
    pub(super) acknowledgements: Acknowledgements,
    extension: ExtensionInLog,
    pub(super) queue: WriteQueue,
    unapplied: Unapplied,
    placement: Placement,
    /// The last term in which this node has searched its log for `extension`, `unapplied` and `placement`.
    searched_in: Term,
    ending: EndingSessions,
    idle: IdleSessions,
}

impl Writes {
    pub(super) fn new(identity: &Identity) -> Self {
        Self {
            acknowledgements: Acknowledgements::new(identity.node, identity.durability),
            extension: ExtensionInLog::default(),
            placement: Placement::default(),
            queue: WriteQueue::default(),
            unapplied: Unapplied::default(),
            searched_in: 0,
            ending: EndingSessions::default(),
            idle: IdleSessions::default(),
        }
    }

    /// Notes the entries that earlier leaders have left unapplied, once in each term.
    #[inline]
    pub(super) fn begin_to_lead(&mut self, replica: &Replica) {
        if self.searched_in != replica.term() {
            self.search_log(replica);
        }
    }

    /// Reads the unapplied entries. New writes come after them, but the store does not show their effects yet.
    #[cold]
    fn search_log(&mut self, replica: &Replica) {
        self.searched_in = replica.term();
        self.placement = Placement::default();
        self.unapplied = Unapplied::default();
        for entries in replica.unapplied() {
            for entry in entry::iterate(&entries).flatten() {
                if let Some((_, Some(at), _)) = entry.any_write() {
                    self.unapplied.insert(&at, entry.index);
                }
                // An entry that cannot be read stops the node when it is applied.
                if let Some(Ok(payload)) = entry.extension() {
                    self.extension.note(entry.index);
                    self.placement.note(entry.index, &payload);
                }
            }
        }
    }

    /// Lets an operation continue to the log, or puts it into the [`queue`] and returns `Break`. Only an
    /// operation that has already waited has a `verdict`.
    #[inline(always)]
    pub(super) fn admit_or_queue(
        &mut self,
        context: &Context<'_>,
        requester: &Requester,
        operation: &Operation<'_>,
        verdict: Option<Verdict>,
    ) -> Result<ControlFlow<()>, Refusal> {
        match verdict {
            None if self.must_wait(context, requester, operation) => {
                self.queue.keep(context, HeldWrite::of_operation(*requester, operation))?;
                Ok(ControlFlow::Break(()))
            }
            // A refusal says that the write does not happen. Another try may have got into the log during the
            // wait, so the write is refused only if it still needs an entry of its own (R24).
            Some(Verdict::TooLate) if self.needs_room(context, operation) => {
                Err(self.queue.refuse(context, requester))
            }
            _ => Ok(ControlFlow::Continue(())),
        }
    }

    /// Whether a new request has to wait in the [`queue`].
    #[inline(always)]
    fn must_wait(&mut self, context: &Context<'_>, requester: &Requester, operation: &Operation<'_>) -> bool {
        operation.carries_keys()
            && !self.queue.admit_at_once(context, requester)
            && self.needs_room(context, operation)
    }

    /// Whether an operation that carries keys would become a new entry, and has no priority. Renewals of locks and
    /// changes of users have priority: they are small, and much depends on them.
    #[cold]
    fn needs_room(&mut self, context: &Context<'_>, operation: &Operation<'_>) -> bool {
        let Operation::Write { options, write } = operation else { return queue::takes_writes(context) };
        let has_priority = matches!(write, Write::Steps(steps) if steps.len() == 1 && steps[0].renews_lock())
            || changes_users(write);
        let is_retry = self.entry_of_earlier_try(context.replica, options).is_some()
            || options.session.is_some_and(|at| context.base.storage.store.known(&at, write).is_some());

        // A write that will be refused anyway does not wait for that.
        !has_priority && !is_retry && queue::takes_writes(context) && check(options, write).is_ok()
    }

    /// The unapplied entry of an earlier try of a write, if this node leads.
    #[inline(always)]
    fn entry_of_earlier_try(&mut self, replica: &Replica, options: &WriteOptions) -> Option<Index> {
        let at = options.session.as_ref().filter(|_| replica.is_leader())?;
        self.begin_to_lead(replica);
        self.unapplied.find(at, replica.applied())
    }

    /// Answers the retries whose entries are applied.
    pub(super) fn answer_retries(&mut self, context: &mut Context<'_>, effects: &mut impl Effects) {
        while let Some((index, retries)) = self.queue.next_retries(context.replica.applied()) {
            for held in retries {
                let Operation::Write { options, write } = held.operation() else {
                    unreachable!("only writes have sessions")
                };
                // The entry is applied, so the session now usually has the result.
                match self.write(context, held.requester, &options, &write, effects) {
                    Ok(()) => {}
                    // Only the session knows what became of the earlier try. Any other refusal would claim that
                    // the write has not happened, although it may have.
                    Err(refusal) if matches!(refusal, Refusal::Session(_)) || refusal.is_moved() => {
                        held.requester.refuse(refusal, effects)
                    }
                    Err(_) => queue::tell_unknown(&held, index, context.replica, effects),
                }
            }
        }
    }

    /// Answers the writes in the log whose deadlines have passed.
    pub(super) fn sweep(&mut self, now: Time, replica: &Replica, effects: &mut impl Effects) {
        self.acknowledgements.answer_overdue(now, replica, effects);
        self.queue.end_retries(replica, |requester| requester.is_overdue(now), effects);
        self.unapplied.sweep(replica.applied());
    }

    /// Lets clients ask the next leader, because this node has stopped leading.
    pub(super) fn deposed(&mut self, replica: &Replica, effects: &mut impl Effects) {
        self.acknowledgements.answer_repeatable(replica, effects);
        self.queue.end_retries(replica, |_| true, effects);
        self.queue.reset_window();
    }

    /// Answers a write at once if its session knows the result. Otherwise its client waits for an entry: that of an
    /// earlier try, or a new one.
    #[inline]
    pub(super) fn write(
        &mut self,
        context: &mut Context<'_>,
        requester: Requester,
        options: &WriteOptions,
        write: &Write<'_>,
        effects: &mut impl Effects,
    ) -> Result<(), Refusal> {
        // A mutant is a deliberate bug that a test switches on (`mutant.rs`). Outside of tests, `is_on` is false.
        if is_on(Mutant::OwnershipBeforeSession) && !context.base.storage.store.owns_all(write) {
            return Err(quorate_protocol::shard::moved());
        }

        // A client that got no answer sends its write again, and the write must happen only once (R24). If an
        // earlier try is applied, the session has its result.
        if let Some(known) = self.known_in_session(context, options, write) {
            let (receipt, result) = known?;
            let found = context.base.storage.store.found(write, result);
            let public_receipt = self.acknowledgements.public(receipt);
            requester.tell_written(receipt.index, (public_receipt, result), found, effects);
            return Ok(());
        }

        // If an earlier try is in the log but not applied, the retry waits for it. A second entry would add load
        // just when the log is slow.
        if let Some(index) = self.entry_of_earlier_try(context.replica, options) {
            self.queue.keep_retry(context, index, HeldWrite::new(requester, *options, write), effects);
            return Ok(());
        }

        // A change of users must leave them valid. A node that leads no quorum may have outdated users, so it
        // leaves the refusal to `append`.
        let changes_users = changes_users(write);
        if changes_users && context.replica.leads_quorum(context.now) {
            context.base.access.check_change(
                requester.client,
                write,
                context.replica,
                &context.base.members,
            )?;
        }

        let (index, ack_level) = self.append(context, &requester, options, write, effects)?;
        if changes_users {
            context.base.access.change_appended(requester.client, context.replica.term(), index);
        }

        // The client gets no answer yet, because no replica has stored the entry.
        match ack_level {
            AckLevel::Commit { copies } => self.acknowledgements.wait(index, requester, copies),
            AckLevel::Copies { copies, progress } => {
                self.acknowledgements.track(context.now, context.replica, index, requester, copies, progress);
            }
        }
        Ok(())
    }

    /// Appends a write to the log, at first only in memory. Refuses it if this node does not lead, has no room for
    /// it, or cannot promise the acknowledgement that the client wants.
    fn append(
        &mut self,
        context: &mut Context<'_>,
        requester: &Requester,
        options: &WriteOptions,
        write: &Write<'_>,
        effects: &impl Effects,
    ) -> Result<(Index, AckLevel), Refusal> {
        check(options, write)?;

        // Only the leader surely knows the present members and quorum. So any other node only says who leads,
        // and does not check the options.
        if !context.replica.is_leader() {
            return Err(context.not_leader());
        }
        let mut ack_level = match options {
            WriteOptions { acks: Acks::Quorum, progress: false, .. } => AckLevel::COMMIT,
            _ => ack_level(options, write, context.replica.quorums())?,
        };

        // Every replica must apply a committed entry, whatever it costs. So the limits of disk and memory are
        // checked now, while the write can still be refused.
        context.base.check_disk(context.now, context.replica)?;
        let is_in_session = options.session.is_some();
        self.begin_to_lead(context.replica); // The node may have been elected in this iteration.
        // A write to another shard's slot passes this check. It is refused only when it is applied, so that its
        // session remembers the refusal (R33).
        let intake = self.placement.check(context, requester, write, ack_level)?;
        let storage = &mut context.base.storage;
        check_renewals(&storage.store, write)?;
        storage.check_space_for_write(write)?;
        let growth = storage.memory.admit_write(context.now, &storage.store, write, is_in_session)?;

        // A client that waits for copies may be answered before its write is applied. That answer must not turn
        // out wrong because the session has ended, or because the key has moved to another shard.
        if let AckLevel::Copies { copies, .. } = ack_level {
            self.acknowledgements.check_room()?;
            if let Some(at) = &options.session {
                self.check_certain(context, at)?;
            }
            if intake == Intake::SilentUntilCommit {
                ack_level = match copies < context.replica.quorums().quorum() {
                    true => AckLevel::Commit { copies },
                    false => AckLevel::Copies { copies, progress: false },
                };
            }
        }

        // `extension` chooses a format that all members can read, and proposes the entry to the replica.
        let index = self.extension.propose(context, options.session, write, effects)?;

        // The store learns of the write only when it is applied. Until then, later writes must count its memory,
        // and retries must find its entry.
        context.base.storage.memory.appended(index, growth);
        if let Some(at) = &options.session {
            self.unapplied.insert(at, index);
        }
        Ok((index, ack_level))
    }

    /// Answers the client that waits for this entry, because the entry is now applied.
    #[inline]
    pub(super) fn applied(
        &mut self,
        now: Time,
        replica: &Replica,
        entry: &Entry<'_>,
        applied: Applied,
        found: Option<&[u8]>,
        effects: &mut impl Effects,
    ) {
        self.acknowledgements.answer(now, replica, entry, applied, found, effects);
        self.ending.applied(entry.index);
    }

    /// Gives up the entries up to `through`, because a checkpoint has replaced them.
    pub(super) fn skipped(&mut self, through: Index, effects: &mut impl Effects) {
        self.acknowledgements.answer_skipped(through, effects);
        self.extension.skipped(through);
        self.ending.applied(through);
    }

    /// Gives up the entries after the index `after`, because they are truncated.
    pub(super) fn truncated(&mut self, after: Index, effects: &mut impl Effects) {
        if !is_on(Mutant::EndOfSessionsKept) {
            self.ending.truncated(after); // A truncated entry ends no sessions.
        }
        self.extension.truncated(after);
        self.acknowledgements.answer_truncated(after, effects);
    }
}

/// Refuses a write whose new deadlines would not fit into the history for watches.
#[inline]
fn check_renewals(store: &Store, write: &Write<'_>) -> Result<(), Refusal> {
    if store.renews_too_much(write) {
        return Err(reason::renewal_too_large(History::ENTRY_BYTES_MAX >> 20));
    }
    Ok(())
}

/// Refuses a write that no node would take.
#[inline(always)]
pub(super) fn check(options: &WriteOptions, write: &Write<'_>) -> Result<(), Refusal> {
    write.check().map_err(|error| Refusal::BadRequest(error.to_string()))?;
    match &options.session {
        Some(at) if at.sequence < at.lowest_open => Err(Refusal::BadRequest(format!(
            "the write has the sequence number {}, but its field 'lowest_open' says that the client waits for no \
             answer below {}: use a higher number",
            at.sequence, at.lowest_open
        ))),
        _ => Ok(()),
    }
}
