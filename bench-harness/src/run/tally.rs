//! Builds the result of a run from the measurements of the load generator, the lag sampler and the nodes.

use std::collections::BTreeSet;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::bail;
use quorate_client::NodeStatus;
use quorate_client::load::{self, Live};
use quorate_protocol::Durability;

use super::continuous::SystemState;
use super::faults::InjectedFault;
use super::progress::LoadState;
use super::sampler::Sampler;
use super::surge::Surge;
use super::{catch_up, effects, stops};
use crate::model::plan::{Action, Arrivals, Case, Step, System};
use crate::model::report::{Calls, Distribution, Event, Follower, Generator, Node, Run, Second, tenths};
use crate::systems::generator::{Journal, Notes};
use crate::systems::quorate::lag;
use crate::systems::quorate::members::leader_of;
use crate::systems::quorate::nodes::Nodes;
use crate::systems::resources::{Resources, Sample};

/// If the generator sends more than this fraction of calls late, its results count as doubtful.
const LATE_PART_MAX: f64 = 0.01;

/// What a run has shown so far.
pub(super) struct Tally<'a> {
    step: Step,
    pub(super) case: &'a Case,
    began: SystemTime,
    begin: SystemState,
    /// The numbers of the nodes. None unless the system is one cluster of Quorate.
    nodes: Option<BTreeSet<u8>>,
    pub(super) sampler: Sampler,
    /// The shared journal of all calls. None if the case has no faults.
    pub(super) notes: Option<Notes>,
    pub(super) surges: Vec<Surge>,
    pub(super) injected: Vec<InjectedFault>,
    /// The last counters of the nodes that faults have killed.
    pub(super) killed: Vec<(u8, Sample)>,
}

impl<'a> Tally<'a> {
    pub(super) fn new(
        step: Step,
        case: &'a Case,
        nodes: Option<&Nodes>,
        begin: SystemState,
        notes: Option<Notes>,
    ) -> Self {
        let sampler = Sampler::new(nodes, &begin.statuses);
        let nodes = nodes.map(|nodes| nodes.members.ids().collect());
        Self {
            step,
            case,
            began: SystemTime::now(),
            begin,
            nodes,
            sampler,
            notes,
            surges: Vec::new(),
            injected: Vec::new(),
            killed: Vec::new(),
        }
    }

    /// What the progress display shows.
    pub(super) fn shown(&self, live: Live) -> LoadState {
        let events = self.injected.iter().map(|fault| format!("{:.1} s: {}", fault.t_s, fault.action));
        LoadState { live, lag: self.sampler.lag(), events: events.collect(), ..LoadState::default() }
    }

    /// The run, without what its system and its probes add. `pulse` has the times at which the extra writes of a
    /// case with faults were acknowledged.
    pub(super) fn into_run(
        mut self,
        load: &load::Report,
        since: Instant,
        mut end: SystemState,
        pulse: &[Duration],
    ) -> anyhow::Result<Run> {
        end.resources = end.resources.with_killed(std::mem::take(&mut self.killed));
        let resources = Resources::between(&self.begin.resources, &end.resources);
        let followers = self.followers(since, &end)?;
        let samples = |node| self.sampler.samples.get(&node).map_or(&[][..], Vec::as_slice);
        let ids: Vec<_> = followers.iter().map(|follower| follower.node).collect();
        let catch_ups = catch_up::catch_ups(&self.injected, samples, &ids);
        let event = |fault: &InjectedFault| Event { t_s: fault.t_s, what: fault.action.to_string() };
        let journal = self.notes.as_ref().map(Notes::journal);
        let stops = journal
            .as_ref()
            .map_or_else(|| stops::of_writes(load), |journal| journal.stops(since, load.elapsed));
        let effects = journal.as_ref().map(|journal| {
            effects::effects(&self.injected, load, journal, &stops, pulse, &self.sampler.leaders, &catch_ups)
        });
        let has_writes = self.case.load.reads < 1.0;
        let stall = stops.iter().map(|stop| stops::length(stop, load.elapsed)).max().filter(|_| has_writes);
        let has_surge = self.injected.iter().any(|fault| matches!(fault.action, Action::Surge(_)));
        let rate_time = rate_time(self.case.load.arrivals, load);
        Ok(Run {
            case_number: self.step.case,
            repeat: self.step.repeat,
            case: self.case.clone(),
            began_unix_ms: self.began.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64,
            duration_s: (load.taken.as_secs_f64() * 1e3).round() / 1e3,
            interrupted: true,
            writes: summarize_calls(&load.writes, rate_time),
            reads: (self.case.load.reads > 0.0).then(|| summarize_calls(&load.reads, rate_time)),
            generator: summarize_generator(load),
            seconds: summarize_seconds(load, journal.as_deref().filter(|_| has_surge)),
            followers,
            nodes: self.nodes(load.writes.acknowledged, &resources, &end)?,
            harness: resources.harness,
            machine: resources.machine,
            others_share: resources.others_share,
            events: self.injected.iter().map(event).collect(),
            effects: effects.unwrap_or_default(),
            catch_ups,
            floor: None,
            peer: None,
            verified: None,
            sampled_lag_max_us: self.sampler.samples.values().flatten().map(|sample| sample.lag_us).max(),
            leaders: self.sampler.leaders,
            receipts: None,
            slices: Vec::new(),
            restart: None,
            shards: Vec::new(),
            rebalance: None,
            style: None,
            ids: vec![format!("{:016x}", fastrand::u64(..))],
            reads_missed: None,
            reads_stale: None,
            stall_max_us: Some(stall.unwrap_or_default().as_micros() as u64),
            stops: (has_writes || journal.is_some()).then(|| stops::longest(stops, load.elapsed)),
        })
    }

    /// The lag of each node that did not lead at the end, with its samples.
    fn followers(&mut self, since: Instant, end: &SystemState) -> anyhow::Result<Vec<Follower>> {
        let Some(leader) = self.nodes.as_ref().and(leader_of(&end.statuses)) else { return Ok(Vec::new()) };
        self.sampler.see_leader(since, &end.statuses);
        // A leader counts the lag since its term began.
        let status = &end.statuses[&leader];
        let is_same_term = |begin: &&NodeStatus| begin.view().term == status.view().term;
        let mut followers = lag::between(self.begin.statuses.get(&leader).filter(is_same_term), status)?;
        for (follower, now) in followers.iter_mut().zip(status.view().followers) {
            follower.down &= !end.statuses.contains_key(&follower.node);
            // No lag is reported for a node that was down for the whole of a run without injected faults.
            if follower.lag_us.is_some() || !follower.down || !self.injected.is_empty() {
                let held = status.view().last.saturating_sub(now.entries_behind);
                lag::add_lacked(follower, held, &self.sampler.log_ends, end.at)?;
            }
            follower.samples = self.sampler.samples.get(&follower.node).cloned().unwrap_or_default();
            for sample in &follower.samples {
                follower.entries_behind_max = follower.entries_behind_max.max(sample.entries);
                follower.bytes_behind_max = follower.bytes_behind_max.max(sample.bytes);
            }
        }
        Ok(followers)
    }

    /// The resources that each node used for these `writes`, and how it wrote its log.
    fn nodes(&self, writes: u64, resources: &Resources, end: &SystemState) -> anyhow::Result<Vec<Node>> {
        let leader = if self.nodes.is_some() { leader_of(&end.statuses) } else { Some(1) };
        let per_write = |number: f64| (writes > 0).then(|| tenths(number / writes as f64));
        let node = |node| {
            let (usage, begin) = (resources.nodes.get(&node), self.begin.statuses.get(&node));
            let log = end
                .statuses
                .get(&node)
                .map(|status| lag::log_usage(begin, status, end.at - self.begin.at))
                .transpose()?;
            let syncs = self.case.durability == Durability::Fsync;
            let written = log.as_ref().filter(|log| syncs && writes > 0 && log.entries > 0);
            Ok(Node {
                node,
                leader: leader == Some(node),
                cpu_us_per_write: usage.and_then(|usage| per_write(usage.cpu_s() * 1e6)),
                disk_bytes_per_write: usage.and_then(|usage| per_write(usage.storage_write_bytes? as f64)),
                syncs_per_write: written
                    .map(|log| (log.syncs as f64 / log.entries as f64 * 1e5).round() / 1e5),
                checkpointed: begin
                    .zip(end.statuses.get(&node))
                    .map(|(begin, end)| end.view().checkpoint > begin.view().checkpoint),
                usage: usage.cloned(),
                log,
            })
        };
        let ids = self.nodes.clone().unwrap_or_else(|| resources.nodes.keys().copied().collect());
        ids.into_iter().map(node).collect()
    }
}

/// Fails if no call succeeded, unless that is a result: in an outage, or while a site of a replication model is cut off.
pub(super) fn check_acknowledged(run: &Run) -> anyhow::Result<()> {
    let is_cut = matches!(run.case.system, System::ReplicationModel(_)) && !run.events.is_empty();
    if run.all_calls().all(|calls| calls.acknowledged == 0) && !is_cut && run.case.outage.is_none() {
        bail!("no call was acknowledged: {}", run.main_failure().unwrap_or("choose a longer --duration"));
    }
    Ok(())
}

/// The time by which the acknowledged calls are divided to give their rate.
fn rate_time(arrivals: Arrivals, load: &load::Report) -> Duration {
    // A client that sends a call only when another has ended spends the whole latency on each, the last one included.
    if arrivals == Arrivals::Closed || load.generator.waited_for_slot > load.issued / 2 {
        return load.taken;
    }
    let answered = [&load.writes, &load.reads].into_iter().filter(|calls| calls.acknowledged > 0);
    let delay_ns = answered.map(|calls| calls.latency_ns.min()).max().unwrap_or(0);
    let calls = load.writes.acknowledged + load.reads.acknowledged;
    without_delay(load.elapsed, load.taken, Duration::from_nanos(delay_ns), calls)
}

/// The time that a system needed for `calls` calls that came on a schedule for `elapsed`, and of which the last was
/// answered at `taken`. Even the fastest answer took `delay`. That shifts all answers, and lowers no rate. Only the
/// rest of the time after the end was needed for a backlog.
fn without_delay(elapsed: Duration, taken: Duration, delay: Duration, calls: u64) -> Duration {
    if taken <= elapsed + delay {
        return elapsed;
    }
    // The delay includes the work for one call, which counts. Otherwise a system would seem to exceed its capacity.
    let one_call = taken.div_f64(calls.max(1) as f64);
    taken - delay.saturating_sub(one_call)
}

fn summarize_calls(calls: &load::Calls, rate_time: Duration) -> Calls {
    Calls {
        acknowledged: calls.acknowledged,
        refused: calls.refused,
        unknown: calls.unknown,
        reasons: calls.reasons.clone(),
        per_second: tenths(calls.acknowledged as f64 / rate_time.as_secs_f64()),
        latency_us: Distribution::of_ns(&calls.latency_ns),
        service_us: Distribution::of_ns(&calls.service_ns),
    }
}

fn summarize_generator(load: &load::Report) -> Generator {
    Generator {
        scheduled: load.scheduled,
        issued: load.issued,
        schedule_lag_us: Distribution::of_ns(&load.generator.schedule_lag_ns),
        waited_for_slot: load.generator.waited_for_slot,
        late: load.generator.late_wakes,
        fell_behind: load.generator.late_wakes as f64 > load.issued as f64 * LATE_PART_MAX,
    }
}

/// `journal` is that of a run with several loads.
fn summarize_seconds(load: &load::Report, journal: Option<&Journal>) -> Vec<Second> {
    let answered = journal.map_or(&load.answered, |journal| &journal.answered);
    let second = |(number, second): (u64, &load::Second)| {
        let load::Second { writes, reads, refused, unknown, mut p50_us, mut p99_us, max_us } = *second;
        if let Some(latencies_us) = journal.and_then(|journal| journal.latencies_us_by_second.get(&number)) {
            p50_us = latencies_us.value_at_quantile(0.5).min(max_us);
            p99_us = latencies_us.value_at_quantile(0.99).min(max_us);
        }
        let answered = answered.get(number as usize).copied().unwrap_or(0);
        Second { writes, reads, refused, unknown, p50_us, p99_us, max_us, answered }
    };
    (0..).zip(&load.seconds).map(second).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The rate of `calls` calls that were due within 2 s.
    fn rate(calls: u64, last_answer_ms: u64, delay_ms: u64) -> f64 {
        let [elapsed, taken, delay] = [2_000, last_answer_ms, delay_ms].map(Duration::from_millis);
        tenths(calls as f64 / without_delay(elapsed, taken, delay, calls).as_secs_f64())
    }

    #[test]
    fn a_delay_that_all_answers_have_lowers_no_rate() {
        assert_eq!(
            [rate(400, 2_000, 1), rate(400, 2_198, 201), rate(400, 2_203, 201)],
            [200.0, 200.0, 199.3]
        );
    }

    #[test]
    fn a_system_with_a_backlog_has_no_higher_rate_than_its_capacity() {
        // Each call takes 25 ms of work, without and with a round trip of 200 ms.
        assert_eq!([rate(160, 4_000, 25), rate(160, 4_200, 225)], [40.0, 40.0]);
    }
}
