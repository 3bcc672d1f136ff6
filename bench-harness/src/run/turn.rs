//! One turn of one case: puts its load on the system, injects its faults, and observes the nodes.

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
use super::tally::Tally;
use crate::model::failure::Failure;
use crate::model::plan::{Action, Case, FaultTarget};
use crate::systems::resources::{Sample, Snapshot};

/// Time between two checks whether a fault is due, or whether the harness was asked to stop.
const LOOK: Duration = Duration::from_millis(20);

/// The state of a system at the beginning or at the end of a turn.
pub(super) struct SystemState {
    pub(super) at: Instant,
    pub(super) statuses: BTreeMap<u8, NodeStatus>,
    pub(super) resources: Snapshot,
}

impl Stage {
    /// Measures a case for `length`, or until the harness is asked to stop. Fails if a node ends by itself.
    pub(super) async fn take_turn(
        &mut self,
        tally: &mut Tally<'_>,
        length: Duration,
        seed: u64,
        context: &RunContext<'_>,
    ) -> Result<(), Failure> {
        let case = tally.case;
        if tally.takes_turns {
            // A change of the quorum is not dropped at an interrupt, as it could then overtake its undoing.
            self.system.settle(case).await?;
        }
        let nodes = self.system.nodes().filter(|_| !case.faults.is_empty());
        let pulse = nodes.map(|nodes| pulse::start(nodes, self.orders.clone())).transpose()?;
        let begin = self.state().await;
        tally.begin(&begin);
        self.orders.give(Order::Measure(tally.step.case));
        let since = self.load_for(case, length, seed, Some(tally), context).await?;
        let (load, end);
        if tally.takes_turns {
            self.orders.give(Order::Wait);
            load = self.finish_load(context).await?;
            // The lag of a turn's last writes is known only when the followers have them.
            self.system.settle(case).await?;
            end = self.state().await;
        } else {
            self.orders.give(Order::Stop);
            self.generator.stop();
            end = self.state().await;
            // Calls that are still unanswered can succeed on slow links and disks, but not while nodes are
            // stopped or cut off.
            self.system.cluster().map_or(Ok(()), |cluster| self.faults.end_standstills(cluster))?;
            load = self.finish_load(context).await?;
        }
        let pulse = pulse.map(|pulse| pulse.finish()).transpose()?.unwrap_or_default();
        let pulse: Vec<_> = pulse.into_iter().filter_map(|at| at.checked_duration_since(since)).collect();
        tally.add(&load, since, begin, end, &pulse)?;
        self.record = Some(load.record);
        Ok(())
    }

    /// Begins a load, and observes it for `length`. Without a `tally` it is a warm-up. Returns when the
    /// measured time of the case would have begun, if it had had no pauses.
    pub(super) async fn load_for(
        &mut self,
        case: &Case,
        length: Duration,
        seed: u64,
        mut tally: Option<&mut Tally<'_>>,
        context: &RunContext<'_>,
    ) -> anyhow::Result<Instant> {
        let control = self.generator.begin(&case.load, length, seed, self.record.take());
        while control.measuring_since().is_none() && !self.generator.is_idle() {
            Timer::after(Duration::from_millis(1)).await;
        }
        let began = control.measuring_since().unwrap_or_else(Instant::now);
        let since = began - tally.as_ref().map_or(Duration::ZERO, |tally| tally.elapsed);
        let (end, mut shown) = (began + length, began);
        while shown < end && !self.generator.is_idle() && !context.interrupt.requested() {
            self.system.check_running()?;
            let mut wake = end.min(Instant::now() + LOOK);
            if let Some(tally) = &mut tally {
                tally.sampler.sample_if_due(since).await;
                self.inject(tally, &control, since).await?;
                wake = self.faults.next_at().map_or(wake, |at| wake.min(since + at)).min(tally.sampler.next);
            }
            Timer::at(wake).await;
            let (now, live) = (Instant::now(), control.live());
            let warming = || LoadState { is_warmup: true, live, ..LoadState::default() };
            context
                .progress
                .advance(now - shown, || tally.as_ref().map_or_else(warming, |its| its.shown(live)));
            shown = now;
        }
        if let Some(tally) = tally.filter(|tally| !tally.takes_turns) {
            tally.sampler.next = Instant::now();
            tally.sampler.sample_if_due(since).await;
        }
        Ok(since)
    }

    /// Carries out the faults that are due.
    async fn inject(&mut self, tally: &mut Tally<'_>, load: &Control, since: Instant) -> anyhow::Result<()> {
        let sampler = &mut tally.sampler;
        while let Some(action) =
            self.faults.next_due(since.elapsed(), sampler.leader(), |node| sampler.bytes_behind(node))
        {
            let leader = sampler.leader();
            // The lag is sampled just before the fault, as the last sample may be a tenth of a second old.
            sampler.next = Instant::now();
            sampler.sample_if_due(since).await;
            let stopped = stopped_node(&action);
            let hit_leader = stopped.is_some() && stopped == sampler.leader().or(leader);
            if let (Action::Kill(FaultTarget::Node(node)), Some(cluster)) = (&action, self.system.cluster()) {
                tally.killed.extend(cluster.process_id(*node).and_then(Sample::of).map(|last| (*node, last)));
            }
            let began = since.elapsed();
            match (self.system.cluster(), &action) {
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

    async fn state(&self) -> SystemState {
        let statuses = match self.system.nodes() {
            Some(nodes) => nodes.statuses().await,
            None => BTreeMap::new(),
        };
        SystemState { at: Instant::now(), statuses, resources: Snapshot::take(self.system.processes()) }
    }
}
