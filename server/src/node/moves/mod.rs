//! A leader's part in the moves of slots between shards. The store applies the steps, and a mover outside the
//! cluster says which come next. `docs/internals/architecture.md` has an outline.

mod hold;
mod progress;

use quorate_protocol::extension::{Outcome, Payload};
use quorate_protocol::request::Token;
use quorate_protocol::response::Refusal;
use quorate_protocol::shard::{self, Answer, Report, Request, Step};
use quorate_protocol::{ClusterId, Index, Term};

use super::base::{Base, Context};
use super::effects::Effects;
use super::health::ShardWait;
use super::operation::Operation;
use super::requester::Requester;
use super::writes::{Writes, is_across_slots};
use crate::replica::{Replica, Time};
use crate::storage::store::{Shard, Store};
use crate::support::mutant::{Mutant, is_on};
use hold::Hold;
use progress::Progress;

pub(crate) use progress::ShardMetrics;

/// How many entries of a sweep one tick appends while no client writes. Otherwise it appends one.
const IDLE_SWEEPS: usize = 8;

/// What a leader knows about its shard's moves, beyond what the store says.
#[derive(Debug, Default)]
pub(super) struct Moves {
    pub(super) hold: Hold,
    pub(super) progress: Progress,
    /// The last entry of a sweep that this node has appended.
    swept: (Term, Index),
    pub(super) batches_across_slots: u64,
    /// The id of this cluster, which takes too long to compute for each request.
    cluster: Option<ClusterId>,
}

impl Moves {
    /// Answers a request, or lets it wait.
    #[cold]
    #[deny(clippy::wildcard_enum_match_arm)]
    pub(super) fn request(
        &mut self,
        context: &mut Context<'_>,
        writes: &mut Writes,
        requester: Requester,
        request: &Request,
        effects: &mut impl Effects,
    ) -> Result<(), Refusal> {
        let is_answered_by_any = *request == Request::Report && context.replica.leader().is_none();
        if !context.replica.is_leader() && !is_answered_by_any {
            return Err(context.not_leader());
        }
        let store = &context.base.storage.store;
        let step = match request {
            Request::Report => None,
            Request::Read { id, pages } => return self.hold.read(context, requester, *id, *pages, effects),
            Request::Secret(id) => {
                let secret = store.shard().and_then(|own| own.secret_of(*id));
                requester
                    .tell_result(Outcome::Shard(secret.map_or(Answer::Missing, Answer::Secret)), effects);
                return Ok(());
            }
            // A ticket that is of no use takes no entry, as users without the permission to write can send one.
            Request::Take(ticket) => {
                store.shard().filter(|own| own.accepts(ticket)).map(|_| Step::Take(*ticket))
            }
            Request::Step(Step::Release { id, pages, .. })
                if !self.hold.may_release(context, *id, *pages) && !is_on(Mutant::ReleaseWithoutHold) =>
            {
                None
            }
            Request::Step(step) => Some(step.clone()),
            _ => unreachable!("the server is built with the same version of the protocol's crate"),
        };
        let Some(step) = step else {
            self.report(context.base, context.replica, requester, effects);
            return Ok(());
        };
        let releases = matches!(step, Step::Release { .. });
        let changes_owner =
            releases || matches!(step, Step::Join { .. } | Step::Take(_) | Step::Resume { .. });
        let index = propose(context, writes, step)?;
        if changes_owner {
            context.base.access.audit_change(requester.client, &Operation::Shard(request.clone().into()));
        }
        writes.acknowledgements.wait(index, requester, 0);
        if releases {
            // The writes that have waited come after the release now, and are sent on to the target. No page may
            // follow, as watches go on at the target from its last one.
            context.base.storage.store.end_copy();
            self.hold.end(&mut context.base.storage.store);
        }
        Ok(())
    }

    /// Answers the mover whose step is now applied, as the entry `index`.
    pub(super) fn applied(
        &self,
        base: &mut Base,
        replica: &Replica,
        index: Index,
        requester: Requester,
        effects: &mut impl Effects,
    ) {
        let store = &mut base.storage.store;
        // Only the process that has appended this entry gets here. So a move never has pages of two copies.
        if let Some(own) = store.shard()
            && own.is_source_of(shard::MoveId { from: own.id(), number: store.revision(index) })
        {
            store.begin_copy();
        }
        self.report_at(base, replica, index, requester, effects);
    }

    /// Ends what has waited too long, and goes on with a sweep.
    pub(super) fn tick(
        &mut self,
        context: &mut Context<'_>,
        writes: &mut Writes,
        effects: &mut impl Effects,
    ) {
        self.hold.tick(context, effects);
        let is_sweeping = context.base.storage.store.shard().is_some_and(|own| own.is_sweeping());
        let (term, applied) = (context.replica.term(), context.replica.applied());
        if is_sweeping && context.replica.is_leader() && self.swept <= (term, applied) {
            let is_idle = self.swept == (term, context.replica.last());
            for _ in 0..if is_idle { IDLE_SWEEPS } else { 1 } {
                // After a refusal, a later tick tries again.
                let Ok(index) = propose(context, writes, Step::Sweep) else { break };
                self.swept = (term, index);
            }
        }
    }

    /// Refuses an operation on keys if this node's shard serves none. Counts the batches that a division
    /// would refuse.
    #[inline]
    pub(super) fn check(
        &mut self,
        base: &Base,
        replica: &Replica,
        operation: &Operation<'_>,
        may_span_slots: bool,
    ) -> Result<(), Refusal> {
        let own = base.storage.store.shard();
        if let Operation::Write { write, .. } = operation
            && write.steps().len() > 1
            && !may_span_slots
            && replica.is_leader()
            && !own.is_some_and(Shard::lacks_slots)
        {
            self.batches_across_slots += u64::from(is_across_slots(write));
        }
        if own.is_none() && !base.waits_to_join {
            return Ok(());
        }
        self.cluster = self.cluster.or_else(|| base.members.identity().cluster_id());
        if let Some(wait) = ShardWait::of_cluster(base, || self.cluster).filter(|_| operation.has_slots()) {
            return Err(Refusal::NotReady(wait.why().into()));
        }
        Ok(())
    }

    /// The shard's metrics; none if the cluster is no shard, and is not to become one.
    pub(super) fn metrics(&self, base: &Base, now: Time) -> Option<ShardMetrics> {
        Some(ShardMetrics {
            batches_across_slots: self.batches_across_slots,
            ..self.progress.metrics(base, now)?
        })
    }

    fn report(&self, base: &Base, replica: &Replica, requester: Requester, effects: &mut impl Effects) {
        self.report_at(base, replica, replica.applied(), requester, effects);
    }

    /// `index` is the last entry that the store has applied.
    fn report_at(
        &self,
        base: &Base,
        replica: &Replica,
        index: Index,
        requester: Requester,
        effects: &mut impl Effects,
    ) {
        let (store, mut welcome) = (&base.storage.store, base.members.welcome(0));
        base.members.complete(&mut welcome, replica);
        let report = Report {
            cluster: base.members.identity().cluster_id().expect("the cluster has formed"),
            name: welcome.cluster,
            addresses: welcome.nodes.into_iter().map(|node| node.address).collect(),
            shard: store.shard().map_or(base.shard, |own| own.id()),
            token: store.public(Token { term: replica.terms().term(index).unwrap_or(0), index }),
            keys: store.application_keys(),
            batches_across_slots: self.batches_across_slots,
            state: store.shard().map(|own| own.state()),
        };
        requester.tell_result(Outcome::Shard(Answer::Report(report.into())), effects);
    }
}

fn propose(context: &mut Context<'_>, writes: &mut Writes, step: Step) -> Result<Index, Refusal> {
    if !step.is_valid() {
        return Err(Refusal::BadRequest("a key, a value or a revision in the step is over its limit".into()));
    }
    if context.base.storage.store.region().is_some() {
        return Err(Refusal::BadRequest("the cluster is a region, so it cannot have shards".into()));
    }
    context.base.check_disk(context.now, context.replica)?;
    let (growth, storage) = (Store::growth_by(&step), &mut context.base.storage);
    storage.check_space(growth)?;
    storage.memory.admit(context.now, &storage.store, growth, false)?;
    let index = writes.propose_step(context, &Payload::Shard(step.into()))?;
    context.base.storage.memory.appended(index, growth);
    Ok(index)
}
