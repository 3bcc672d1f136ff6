//! Hands each request of a client to the part that carries it out.

use quorate_protocol::extension;
use quorate_protocol::health::Health;
use quorate_protocol::response::{Outcome, Refusal, Status};

use super::Running;
use crate::node::access::is_about_this_node;
use crate::node::base::{Base, Context};
use crate::node::effects::{ClientId, Effects};
use crate::node::operation::{Operation, Request};
use crate::node::requester::Requester;
use crate::node::writes::{HeldWrite, Verdict};
use crate::node::{administration, health, status, storage};
use crate::replica::Time;

impl Running {
    pub(super) fn request(
        &mut self,
        base: &mut Base,
        now: Time,
        client: ClientId,
        request: &Request<'_>,
        effects: &mut impl Effects,
    ) {
        let requester = Requester::new(now, client, request);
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

    /// Takes up the writes that have waited for their entries, or for room in the log.
    #[cold]
    pub(super) fn resume_queued(&mut self, base: &mut Base, now: Time, effects: &mut impl Effects) {
        self.resume_held(base, now, effects); // These have arrived earlier.
        self.writes.answer_retries(&mut Context { now, replica: &mut self.replica, base }, effects);
        // Writes held for a move take no room in the log. The whole queue would join them, and later be appended in
        // one burst.
        while self.moves.hold.is_empty()
            && let Some((held, verdict)) =
                self.writes.queue.next(&Context { now, replica: &mut self.replica, base })
        {
            self.resume(base, now, &held, verdict, effects);
        }
    }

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
        // A node that has applied other entries than a majority still says what is wrong with it.
        if self.replica.has_withdrawn() && !is_about_this_node(operation) {
            return Err(Refusal::Stopping);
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
            _ if verdict.is_none() && self.writes.must_wait(context, &requester, operation) => {
                self.writes.queue.keep(context, HeldWrite::of_operation(requester, operation))?
            }
            // Another try of the write may have got into the log meanwhile.
            _ if verdict == Some(Verdict::TooLate) && self.writes.needs_room(context, operation) => {
                return Err(self.writes.queue.refuse(context, &requester));
            }
            Operation::Write { options, write } if context.base.storage.store.holds_back(write) => {
                self.moves.hold.keep(requester, *options, write)?
            }
            Operation::Write { options, write } => {
                self.writes.write(context, requester, options, write, effects)?
            }
            Operation::OpenSession => self.writes.open_session(context, requester)?,
            Operation::CloseSession { session } => self.writes.close_session(context, requester, *session)?,
            Operation::Read { consistency, query } => {
                self.reads.read(context, requester, consistency, query, effects)?;
            }
            Operation::Watch { range, after, owned } => {
                self.reads.watches.begin(&base.storage.store, requester, range, *after, owned.clone())?;
            }
            Operation::Shard(request) => {
                self.moves.request(context, &mut self.writes, requester, request, effects)?;
                self.resume_held(base, now, effects);
            }
            Operation::Region(request) => {
                self.regions.request(context, &mut self.writes, requester, request, effects)?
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
            Operation::Warnings => base.tell_warnings(requester, effects),
            Operation::Health => {
                requester.tell_result(extension::Outcome::Health(self.health(base)), effects)
            }
            Operation::Ping => {
                self.vitals.hear_ping(now, requester.timeout());
                requester.tell(Outcome::Pong, effects);
            }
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
