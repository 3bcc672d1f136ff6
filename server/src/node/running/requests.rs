//! Hands each request of a client to the part that carries it out.
//!
//! A new request enters at [`Running::request`]. [`Running::dispatch_operation`] checks its permission, and passes
//! a write to [`serve_write`], which has its steps in order.
//!
//! A write that has waited for room in the log, or for a move of its slot, enters again at [`Running::resume`]. It
//! passes the same checks, because leadership or permissions may have changed. A retry that has waited for the
//! entry of an earlier try skips them: see [`Writes::answer_retries`].

use quorate_protocol::extension;
use quorate_protocol::health::Health;
use quorate_protocol::response::{Outcome, Refusal, Status};

use super::Running;
use crate::node::access::is_about_this_node;
use crate::node::base::{Base, Context};
use crate::node::effects::{ClientId, Effects};
use crate::node::moves::Moves;
use crate::node::operation::{Operation, Request};
use crate::node::requester::Requester;
use crate::node::writes::{HeldWrite, Verdict, Writes};
use crate::node::{administration, health, status, storage};
use crate::replica::Time;

impl Running {
    /// Serves a request that has just arrived.
    pub(super) fn request(
        &mut self,
        base: &mut Base,
        now: Time,
        client: ClientId,
        request: &Request<'_>,
        effects: &mut impl Effects,
    ) {
        let requester = Requester::new(now, client, request);
        // Writes that were held for a move go first, so that a new write does not overtake them.
        if !self.moves.hold.is_empty() {
            self.resume_held(base, now, effects);
        }
        self.serve_or_refuse(base, now, requester, &request.operation, None, effects);
    }

    /// Resumes the writes that were held back while their slots were moving to another shard.
    #[cold]
    pub(super) fn resume_held(&mut self, base: &mut Base, now: Time, effects: &mut impl Effects) {
        while let Some(held) = self.moves.hold.next_to_resume(&base.storage.store) {
            self.resume(base, now, &held, Verdict::Proceed, effects);
        }
    }

    /// Resumes the retries whose earlier tries are now applied, and the writes that have waited for room in the
    /// log.
    #[cold]
    pub(super) fn resume_queued(&mut self, base: &mut Base, now: Time, effects: &mut impl Effects) {
        // The writes that were held for a move have arrived before the queued ones.
        self.resume_held(base, now, effects);
        self.writes.answer_retries(&mut Context { now, replica: &mut self.replica, base }, effects);

        // The queue stands still while writes are held for a move. Held writes take no room in the log, so the
        // whole queue would otherwise join them, and later be appended in one burst.
        while self.moves.hold.is_empty()
            && let Some((held, verdict)) =
                self.writes.queue.next(&Context { now, replica: &mut self.replica, base })
        {
            self.resume(base, now, &held, verdict, effects);
        }
    }

    /// Serves a write that has waited.
    pub(super) fn resume(
        &mut self,
        base: &mut Base,
        now: Time,
        held: &HeldWrite,
        verdict: Verdict,
        effects: &mut impl Effects,
    ) {
        self.serve_or_refuse(base, now, held.requester, &held.operation(), Some(verdict), effects);
    }

    /// Serves a request, or arranges its refusal. Only a write that has waited has a `verdict`.
    #[inline(always)]
    fn serve_or_refuse(
        &mut self,
        base: &mut Base,
        now: Time,
        requester: Requester,
        operation: &Operation<'_>,
        verdict: Option<Verdict>,
        effects: &mut impl Effects,
    ) {
        match self.dispatch_operation(base, now, requester, operation, verdict, effects) {
            Ok(()) => {}
            // In a failover, the refusal waits until it can name the new leader, so the client need not poll.
            Err(Refusal::NotLeader { leader: None }) if self.replica.expects_successor(now) => {
                self.redirects.hold(now, requester);
            }
            Err(refusal) => requester.refuse(refusal, effects),
        }
    }

    /// Refuses a request if this node no longer serves clients, or if the client lacks the permission.
    #[inline]
    fn check_may_serve(
        &self,
        base: &mut Base,
        now: Time,
        client: ClientId,
        operation: &Operation<'_>,
    ) -> Result<(), Refusal> {
        base.check_serving()?;
        // A node whose data is not that of the cluster must not serve it (R26, R31). It still answers questions
        // about itself, so that operators can see what is wrong.
        if self.replica.has_withdrawn() && !is_about_this_node(operation) {
            return Err(base.members.split_brain.stop_reason().map_or(Refusal::Stopping, Refusal::NotReady));
        }
        if !base.storage.has_keys() && self.needs_keys(operation) {
            return Err(storage::loading());
        }
        base.access.check_request(now, client, operation, &self.replica, &base.members, &base.storage)
    }

    /// Whether this node would look at its keys to begin an operation. Reads are checked when they are answered.
    fn needs_keys(&self, operation: &Operation<'_>) -> bool {
        match operation {
            Operation::Write { .. } => self.replica.is_leader(),
            other => matches!(other, Operation::Shard(_) | Operation::Region(_)),
        }
    }

    /// Answers a request, or lets it [wait](super::waiting). On an error, the caller must send the refusal.
    #[inline(always)]
    fn dispatch_operation(
        &mut self,
        base: &mut Base,
        now: Time,
        requester: Requester,
        operation: &Operation<'_>,
        verdict: Option<Verdict>,
        effects: &mut impl Effects,
    ) -> Result<(), Refusal> {
        self.check_may_serve(base, now, requester.client, operation)?;
        self.moves.check(base, &self.replica, operation, requester.may_span_slots)?;

        let context = &mut Context { now, replica: &mut self.replica, base };
        match operation {
            Operation::Write { .. } => serve_write(
                &mut self.writes,
                &mut self.moves,
                context,
                requester,
                operation,
                verdict,
                effects,
            )?,
            Operation::OpenSession => self.writes.open_session(context, requester)?,
            Operation::CloseSession { session } => self.writes.close_session(context, requester, *session)?,
            Operation::Read { consistency, query } => {
                self.reads.read(context, requester, consistency, query, effects)?;
            }
            Operation::Watch { range, after, owned } => {
                self.reads.watches.begin(&base.storage.store, requester, range, *after, owned.clone())?;
            }
            Operation::Shard(request) => {
                if self.writes.admit_or_queue(context, &requester, operation, verdict)?.is_continue() {
                    self.moves.request(context, &mut self.writes, requester, request, effects)?;
                    // The request may have ended the hold on the writes to moving slots.
                    self.resume_held(base, now, effects);
                }
            }
            Operation::Region(request) => {
                if self.writes.admit_or_queue(context, &requester, operation, verdict)?.is_continue() {
                    self.regions.request(context, &mut self.writes, requester, request, effects)?;
                }
            }
            Operation::Cancel { request } => {
                self.cancel(requester.client, *request, effects);
                requester.tell(Outcome::Pong, effects);
            }
            Operation::Admit { node } => {
                self.writes.acknowledgements.wait(administration::admit(context, *node)?, requester, 0);
                base.access.audit_change(requester.client, operation);
            }
            Operation::HandOver { to, may_pass_on } => {
                match *may_pass_on && !context.replica.is_leader() {
                    true => self.administration.transfers.pass_on(context, requester, *to, effects)?,
                    false => self.administration.transfers.begin(context, requester, *to, effects)?,
                }
                base.access.audit_change(requester.client, operation);
            }
            Operation::Configure(change) => {
                self.administration.changes.configure(context, requester, change, effects)?
            }
            Operation::Members => {
                requester.tell(Outcome::Members(administration::members(context)?.into()), effects)
            }
            Operation::Status { histograms } => {
                self.status(base, now, *histograms, |status| {
                    requester.tell(Outcome::Status(status.into()), effects)
                });
            }
            Operation::Warnings => {
                let of_links = self.vitals.distance_warning(&self.replica, base.settings.election_timeout);
                base.tell_warnings(requester, of_links, effects);
            }
            Operation::Health => {
                requester.tell_result(extension::Outcome::Health(self.health(base)), effects)
            }
            Operation::Ping => {
                self.vitals.hear_ping(now, requester.timeout());
                requester.tell(Outcome::Pong, effects);
            }
            Operation::Staleness => {
                let is_stale = self.reads.freshness.is_stale(context);
                requester.tell_result(extension::Outcome::Staleness { is_stale }, effects);
            }
            Operation::Release => requester.tell_result(extension::Outcome::Release(crate::RELEASE), effects),
            Operation::Timings => {
                let mut timings = self.vitals.timings(now, &self.replica, base);
                timings.usage = base.storage.usage();
                timings.usage.batches_across_slots = self.moves.batches_across_slots;
                requester.tell_result(extension::Outcome::Timings(timings.into()), effects);
            }
        }
        Ok(())
    }

    pub(crate) fn health(&self, base: &Base) -> Health {
        let of_region = self.regions.problems(base, &self.replica);
        health::of_running(
            base,
            &self.replica,
            self.vitals.problems(self.replica.is_leader()).chain(of_region),
        )
    }

    pub(crate) fn status(&self, base: &Base, now: Time, histograms: bool, report: impl FnOnce(Status<'_>)) {
        status::of_running(now, base, &self.replica, self.reads.watches.count(), histograms, report);
    }
}

/// Takes a client's write to the leader's log. A write that has to wait comes here again later, with a `verdict`.
#[inline(always)]
fn serve_write(
    writes: &mut Writes,
    moves: &mut Moves,
    context: &mut Context<'_>,
    requester: Requester,
    operation: &Operation<'_>,
    verdict: Option<Verdict>,
    effects: &mut impl Effects,
) -> Result<(), Refusal> {
    let Operation::Write { options, write } = operation else {
        unreachable!("the caller has matched a write")
    };

    // An entry cannot be taken back. So in an overload, the write waits in a queue before the log, where it
    // can still be refused.
    if writes.admit_or_queue(context, &requester, operation, verdict)?.is_break() {
        return Ok(());
    }

    // Slots that move to another shard must not change while their last keys are copied (R35).
    if context.base.storage.store.holds_back(write) {
        return moves.hold.keep(requester, *options, write);
    }

    // Most writes get here at once, and are checked and appended. Nothing is sent or stored yet: when this
    // iteration of the event loop ends, `Running::finish_iteration` passes all new entries on together.
    writes.write(context, requester, options, write, effects)
}
