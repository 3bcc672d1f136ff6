//! The continuous run of a case: puts its load on the system, injects its faults, and observes the nodes.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use quorate_client::NodeStatus;
use quorate_client::load::Control;
use smol::Timer;

use super::RunContext;
use super::faults::{InjectedFault, stopped_node};
use super::probes::{Order, pulse};
use super::progress::LoadState;
use super::stage::Stage;
use super::surge::Surge;
use super::tally::Tally;
use crate::model::failure::Failure;
use crate::model::plan::{Action, Case, FaultTarget, Step};
use crate::systems::generator::{Journal, Notes};
use crate::systems::resources::{Sample, Snapshot};

/// Time between two checks whether a fault is due, or whether the harness was asked to stop.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A load has reported the rate and latency of its first second by this time after its start.
const FIRST_FIGURES_DELAY: Duration = Duration::from_millis(1_500);

/// The state of a system at the beginning or at the end of a run.
pub(super) struct SystemState {
    pub(super) at: Instant,
    pub(super) statuses: BTreeMap<u8, NodeStatus>,
    pub(super) resources: Snapshot,
}

impl Stage {
    /// Warms a case up, and measures it. A run that ends early is kept, too.
    pub(super) async fn run_continuous(
        &mut self,
        step: Step,
        context: &RunContext<'_>,
    ) -> Result<(), Failure> {
        let case = &context.plan.cases[step.case];
        // The backlog of an earlier load drains faster without the emulated limits.
        self.undo_faults()?;
        self.settle(case, context).await?;
        self.system.limit(Some(case))?;
        self.system.cluster().map_or(Ok(()), |cluster| self.faults.set_up(case, cluster))?;
        let journal = || Journal::new(case, Instant::now());
        let mut notes = Notes::new(journal());
        if case.destroyed_disks() > 0 {
            notes = notes.with_acknowledged(self.generator.key_prefix(&case.load));
        }
        let notes = (!case.faults.is_empty()).then(|| self.generator.note(notes));
        self.connect_clients(case, notes.as_ref(), context).await?;
        if !case.load.warmup.is_zero() {
            let (control, since) = self.begin_load(case, case.load.warmup, context.seed).await;
            self.observe(&control, since, case.load.warmup, None, context).await?;
            self.record = Some(self.finish_load(context).await?.record);
        }
        context.interrupt.check()?;

        // The extra writes that time a failover would only burden a run that has none.
        let nodes = self.system.nodes().filter(|_| case.can_fail_over());
        let pulse = nodes.map(|nodes| pulse::start(nodes, self.orders.clone())).transpose()?;
        self.system.take_receipts();
        let mut tally = Tally::new(step, case, self.system.nodes(), self.system_state().await, notes.clone());
        // A new journal replaces the one that has recorded the calls of the warm-up.
        notes.iter().for_each(|notes| *notes.journal() = journal());
        let (control, since) = self.begin_load(case, case.load.duration, context.seed).await;
        self.orders.give(Order::Measure(step.case, control.clone()));
        let mut observed = self.observe(&control, since, case.load.duration, Some(&mut tally), context).await;
        tally.surges.iter().for_each(|surge| surge.generator.stop());
        self.orders.give(if case.faults.is_empty() { Order::Wait } else { Order::Stop });
        if observed.is_err() || context.interrupt.requested() {
            self.generator.stop();
        }

        // Calls that are still unanswered can succeed on slow links and disks, but not while nodes are stopped or
        // cut off. What the nodes do after such a fault has ended is no part of the run.
        let early = if case.faults.is_empty() { None } else { Some(self.system_state().await) };
        self.system.cluster().map_or(Ok(()), |cluster| self.faults.end_standstills(cluster))?;
        if observed.is_ok() {
            observed = self.drain(case.load.deadline, context).await;
        }
        let mut load = self.finish_load(context).await?;
        for surge in std::mem::take(&mut tally.surges) {
            surge.add_to(&mut load).await?;
        }
        let end = if let Some(early) = early { early } else { self.system_state().await };

        let pulse = pulse.map(|pulse| pulse.finish()).transpose()?.unwrap_or_default();
        let pulse: Vec<_> = pulse.into_iter().filter_map(|at| at.checked_duration_since(since)).collect();
        let mut run = tally.into_run(&load, since, end, &pulse)?;
        run.reads_missed = (run.reads.is_some() && case.is_filled()).then(|| control.missed());
        run.reads_stale = case.counts_stale_reads().then(|| control.stale());
        run.receipts = self.system.take_receipts();
        self.runs.push(run);
        self.record = Some(load.record);
        observed?;
        context.interrupt.check()
    }

    /// Connects the clients of the load and of each surge, so that no measured call waits for a session.
    async fn connect_clients(
        &mut self,
        case: &Case,
        notes: Option<&Notes>,
        context: &RunContext<'_>,
    ) -> Result<(), Failure> {
        let mut preparations = vec![self.generator.prepare(&case.load)];
        for fault in &case.faults {
            if let (Action::Surge(times), Some(notes)) = (&fault.action, notes)
                && let Some(load) = case.load.added_by_surge(*times)
            {
                let keys = self.system.nodes().map(|nodes| nodes.keys).unwrap_or_default();
                let clients = self.system.generator(&load)?;
                clients.note(notes.beside(keys.of_probe("")));
                preparations.push(clients.prepare(&load));
                self.surge_clients.push_back(clients);
            }
        }
        while preparations.iter().any(|preparation| !preparation.is_closed()) {
            context.interrupt.check()?;
            self.system.watch().await?;
            Timer::after(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Begins a load. Returns its handle, and when it began.
    async fn begin_load(&mut self, case: &Case, length: Duration, seed: u64) -> (Control, Instant) {
        let control = self.generator.begin(&case.load, length, seed, self.record.take());
        while control.measuring_since().is_none() && !self.generator.is_idle() {
            Timer::after(Duration::from_millis(1)).await;
        }
        let since = control.measuring_since().unwrap_or_else(Instant::now);
        (control, since)
    }

    /// Observes a load for `length`, or until the harness is asked to stop. Without a `tally` it is a warm-up.
    async fn observe(
        &mut self,
        control: &Control,
        since: Instant,
        length: Duration,
        mut tally: Option<&mut Tally<'_>>,
        context: &RunContext<'_>,
    ) -> anyhow::Result<()> {
        let (end, mut shown) = (since + length, since);
        while shown < end && !self.generator.is_idle() && !context.interrupt.requested() {
            self.system.watch().await?;
            let mut wake = end.min(Instant::now() + POLL_INTERVAL);
            if let Some(tally) = &mut tally {
                tally.sampler.sample_if_due(since).await;
                self.inject_due_faults(tally, control, since, context.seed).await?;
                wake = self.faults.next_at().map_or(wake, |at| wake.min(since + at)).min(tally.sampler.next);
            }
            Timer::at(wake).await;
            let (now, live) = (Instant::now(), control.live());
            let warming = || LoadState { is_warmup: true, live, ..LoadState::default() };
            let has_just_begun = now < since + FIRST_FIGURES_DELAY;
            let state = || LoadState {
                has_just_begun,
                ..tally.as_ref().map_or_else(warming, |tally| tally.shown(live))
            };
            context.progress.advance(now - shown, state);
            shown = now;
        }
        if let Some(tally) = tally {
            // On a busy machine, this thread may sleep past both a fault and the end.
            if !context.interrupt.requested() {
                tally.sampler.sample_if_due(since).await;
                self.inject_due_faults(tally, control, since, context.seed).await?;
            }
            tally.notes.iter().for_each(|notes| notes.journal().end_phase(Instant::now()));
            tally.sampler.next = Instant::now();
            tally.sampler.sample_if_due(since).await;
        }
        Ok(())
    }

    /// Carries out the faults that are due.
    async fn inject_due_faults(
        &mut self,
        tally: &mut Tally<'_>,
        load: &Control,
        since: Instant,
        seed: u64,
    ) -> anyhow::Result<()> {
        let (sampler, Some(notes)) = (&mut tally.sampler, &tally.notes) else { return Ok(()) };
        while let Some(action) =
            self.faults.next_due(since.elapsed(), sampler.leader(), |node| sampler.bytes_behind(node))
        {
            let leader = sampler.leader();
            // The lag is sampled just before the fault, as the last sample may be a tenth of a second old.
            sampler.next = Instant::now();
            sampler.sample_if_due(since).await;
            let stopped = stopped_node(&action);
            let hit_leader = stopped.is_some() && stopped == sampler.leader().or(leader);
            if let Action::Kill(FaultTarget::Node(node)) | Action::DestroyDisk(FaultTarget::Node(node)) =
                &action
                && let Some(cluster) = self.system.cluster()
            {
                tally.killed.extend(cluster.process_id(*node).and_then(Sample::of).map(|last| (*node, last)));
            }
            let began = since.elapsed();
            notes.journal().begin_phase(since + began);
            match (self.system.cluster(), &action) {
                (_, Action::Surge(times)) => {
                    tally.surges.iter().for_each(|surge| surge.generator.stop());
                    if let Some(more) = tally.case.load.added_by_surge(*times) {
                        let seed = seed.wrapping_add(1 + tally.surges.len() as u64);
                        let clients = self.surge_clients.pop_front().expect("each surge was prepared");
                        tally.surges.push(Surge::begin(clients, &more, began, seed));
                    }
                }
                (Some(cluster), _) => self.faults.carry_out(&action, cluster)?,
                (None, Action::Isolate(FaultTarget::Node(place))) => self.system.isolate(*place)?,
                // A plan has no other fault for a system that is not one cluster.
                (None, _) => self.system.add_shard(load.clone(), since)?,
            }
            let t_s = (since.elapsed().as_secs_f64() * 1e3).ceil() / 1e3;
            sampler.done(&action);
            tally.injected.push(InjectedFault { began, t_s, action, hit_leader });
        }
        Ok(())
    }

    async fn system_state(&self) -> SystemState {
        // Nodes that answer do so at once, but the wait for a silent one is long.
        let (at, statuses) = (Instant::now(), self.system.statuses().await);
        SystemState { at, statuses, resources: Snapshot::take(self.system.processes()) }
    }
}
