//! Adds up the turns of one case to a run.

use std::collections::BTreeMap;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::bail;
use quorate_client::NodeStatus;
use quorate_client::load::{self, Live};

use super::faults::InjectedFault;
use super::probes::{copies, visible};
use super::progress::LoadState;
use super::sampler::Sampler;
use super::turn::SystemState;
use super::{catch_up, effects};
use crate::model::plan::{Case, Step, System};
use crate::model::report::{
    Calls, CatchUp, Distribution, Event, FaultEffect, Follower, Generator, Node, Run, Second, Turn, Values,
    tenths,
};
use crate::systems::quorate::lag::{Lags, LogWrites};
use crate::systems::quorate::members::leader_of;
use crate::systems::quorate::nodes::Nodes;
use crate::systems::resources::{Resources, Sample};

/// If the generator sends more than this fraction of calls late, its results count as doubtful.
const LATE_PART_MAX: f64 = 0.01;

/// What the turns of one case have shown so far.
pub(super) struct Tally<'a> {
    pub(super) step: Step,
    pub(super) case: &'a Case,
    /// The position of the stage on which the case has its turns.
    pub(super) stage: usize,
    /// False if the case has a single turn.
    pub(super) takes_turns: bool,
    /// The measured time so far.
    pub(super) elapsed: Duration,
    pub(super) turns: Vec<Turn>,
    pub(super) sampler: Sampler,
    pub(super) injected: Vec<InjectedFault>,
    /// The last counters of the nodes that faults have killed.
    pub(super) killed: Vec<(u8, Sample)>,
    /// The numbers of the nodes. None if the system has only processes.
    nodes: Option<Vec<u8>>,
    leader: Option<u8>,
    sums: Sums,
}

#[derive(Default)]
struct Sums {
    began: Option<SystemTime>,
    /// The measured time, plus the time that the last calls of each turn took.
    taken: Duration,
    writes: CallSum,
    reads: CallSum,
    generator: Generator,
    schedule_lag_ns: Values,
    seconds: Vec<Second>,
    /// The latencies in the last of `seconds`.
    second_ns: Values,
    lags: Lags,
    logs: BTreeMap<u8, LogWrites>,
    resources: Resources,
    catch_ups: Vec<CatchUp>,
    effects: Vec<FaultEffect>,
    last_error: Option<String>,
}

#[derive(Default)]
struct CallSum {
    counts: Calls,
    latency_ns: Values,
    service_ns: Values,
}

impl<'a> Tally<'a> {
    pub(super) fn new(
        step: Step,
        case: &'a Case,
        stage: usize,
        nodes: Option<&Nodes>,
        takes_turns: bool,
    ) -> Self {
        Self {
            step,
            case,
            stage,
            takes_turns,
            elapsed: Duration::ZERO,
            turns: Vec::new(),
            sampler: Sampler::new(nodes),
            injected: Vec::new(),
            killed: Vec::new(),
            nodes: nodes.map(|nodes| nodes.members.ids().collect()),
            leader: None,
            sums: Sums::default(),
        }
    }

    /// Takes note that a turn begins.
    pub(super) fn begin(&mut self, begin: &SystemState) {
        self.sums.began.get_or_insert_with(SystemTime::now);
        self.sampler.begin(&begin.statuses);
    }

    /// Adds a turn. `pulse` has the times at which the extra writes of a case with faults were acknowledged.
    pub(super) fn add(
        &mut self,
        load: &load::Report,
        since: Instant,
        begin: SystemState,
        end: SystemState,
        pulse: &[Duration],
    ) -> anyhow::Result<()> {
        self.add_load(load);
        let sums = &mut self.sums;
        self.leader = leader_of(&end.statuses);
        self.sampler.see_leader(since, &end.statuses);
        if let Some(leader) = self.leader {
            // A leader counts the lag since its term began.
            let end = &end.statuses[&leader];
            let is_same_term = |begin: &&NodeStatus| begin.view().term == end.view().term;
            sums.lags.add(begin.statuses.get(&leader).filter(is_same_term), end)?;
        }
        for (node, status) in &end.statuses {
            sums.logs.entry(*node).or_default().add(begin.statuses.get(node), status, end.at - begin.at)?;
        }
        let end = end.resources.with_killed(std::mem::take(&mut self.killed));
        sums.resources.add(Resources::between(&begin.resources, &end));
        if !self.injected.is_empty() {
            let followers: Vec<_> = sums.lags.followers().iter().map(|follower| follower.node).collect();
            let samples = |node| self.sampler.samples.get(&node).map_or(&[][..], Vec::as_slice);
            sums.catch_ups = catch_up::catch_ups(&self.injected, samples, &followers);
            sums.effects =
                effects::effects(&self.injected, load, pulse, &self.sampler.leaders, &sums.catch_ups);
        }
        Ok(())
    }

    fn add_load(&mut self, load: &load::Report) {
        let sums = &mut self.sums;
        if self.takes_turns {
            sums.add_to_second(self.elapsed.as_secs() as usize, load);
            let calls = if self.case.load.reads < 1.0 { &load.writes } else { &load.reads };
            let times = Some(&calls.latency_ns).filter(|times| !times.is_empty());
            let us_at = |quantile| times.map(|times| tenths(times.value_at_quantile(quantile) as f64 / 1e3));
            self.turns.push(Turn {
                per_second: tenths(calls.acknowledged as f64 / load.taken.as_secs_f64()),
                p50_us: us_at(0.5),
                p99_us: us_at(0.99),
            });
        } else {
            let second = |(second, answered): (&load::Second, &u64)| {
                let load::Second { writes, reads, refused, unknown, p50_us, p99_us, max_us } = *second;
                Second { writes, reads, refused, unknown, p50_us, p99_us, max_us, answered: *answered }
            };
            sums.seconds = load.seconds.iter().zip(&load.answered).map(second).collect();
        }
        self.elapsed += load.elapsed;
        sums.taken += load.taken;
        sums.writes.add(&load.writes);
        sums.reads.add(&load.reads);
        sums.schedule_lag_ns.add(&load.generator.schedule_lag_ns);
        sums.generator.scheduled += load.scheduled;
        sums.generator.issued += load.issued;
        sums.generator.waited_for_slot += load.generator.waited_for_slot;
        sums.generator.late += load.generator.late_wakes;
        sums.last_error = load.last_error.clone().or(sums.last_error.take());
    }

    /// Takes what the machine and other programs did from a longer time, which has all turns in it.
    pub(super) fn take_machine(&mut self, whole: &Resources) {
        (self.sums.resources.machine, self.sums.resources.others_share) = (whole.machine, whole.others_share);
    }

    /// What the progress display shows. `live` is empty in turns that are shorter than a second.
    pub(super) fn shown(&self, live: Live) -> LoadState {
        let of_turn = |(turn, second): (&Turn, &Second)| Live {
            per_second: turn.per_second,
            p50_us: second.p50_us,
            p99_us: second.p99_us,
        };
        let events = self.injected.iter().map(|fault| format!("{:.1} s: {}", fault.t_s, fault.action));
        let live = self.turns.last().zip(self.sums.seconds.last()).map_or(live, of_turn);
        let is_first_turn = self.takes_turns && self.turns.is_empty();
        LoadState {
            live,
            is_first_turn,
            lag: self.sampler.lag(),
            events: events.collect(),
            ..LoadState::default()
        }
    }

    /// Fails if no call succeeded. For a style that is cut, that is a result.
    pub(super) fn check_acknowledged(&self) -> anyhow::Result<()> {
        let Sums { writes, reads, last_error, .. } = &self.sums;
        let is_cut = matches!(self.case.system, System::Style(_)) && !self.injected.is_empty();
        if writes.counts.acknowledged + reads.counts.acknowledged == 0 && !is_cut {
            bail!(
                "no call was acknowledged: {}",
                last_error.as_deref().unwrap_or("choose a longer --duration")
            );
        }
        Ok(())
    }

    /// The run, without what its system adds. None if the case had no turn.
    pub(super) fn into_run(mut self, probed: Option<&(visible::Results, copies::Results)>) -> Option<Run> {
        let began = self.sums.began?.duration_since(UNIX_EPOCH).unwrap_or_default();
        let (nodes, followers) = (self.nodes(), self.followers(probed.map(|(visible, _)| visible)));
        let Self { step, case, sums, .. } = self;
        let taken_s = sums.taken.as_secs_f64();
        let event = |fault: &InjectedFault| Event { t_s: fault.t_s, what: fault.action.to_string() };
        Some(Run {
            case_number: step.case,
            repeat: step.repeat,
            case: case.clone(),
            began_unix_ms: began.as_millis() as u64,
            duration_s: (taken_s * 1e3).round() / 1e3,
            interrupted: false,
            writes: sums.writes.calls(taken_s),
            reads: (case.load.reads > 0.0).then(|| sums.reads.calls(taken_s)),
            generator: Generator {
                schedule_lag_us: Distribution::of_ns(&sums.schedule_lag_ns.histogram()),
                fell_behind: sums.generator.late as f64 > sums.generator.issued as f64 * LATE_PART_MAX,
                ..sums.generator
            },
            seconds: sums.seconds,
            followers,
            nodes,
            harness: sums.resources.harness,
            machine: sums.resources.machine,
            others_share: sums.resources.others_share,
            events: self.injected.iter().map(event).collect(),
            catch_ups: sums.catch_ups,
            floor: None,
            peer: None,
            verified: None,
            leaders: self.sampler.leaders,
            receipts: probed.map(|(_, copies)| copies.get(&step.case).cloned().unwrap_or_default()),
            effects: sums.effects,
            turns: self.turns,
            restart: None,
            shards: Vec::new(),
            rebalance: None,
            style: None,
        })
    }

    /// The lag of each node that did not lead at the end, with its samples and probes.
    fn followers(&mut self, visible: Option<&visible::Results>) -> Vec<Follower> {
        let mut followers = self.sums.lags.followers();
        followers.retain(|follower| Some(follower.node) != self.leader);
        for follower in &mut followers {
            follower.samples = self.sampler.samples.remove(&follower.node).unwrap_or_default();
            for sample in &follower.samples {
                follower.entries_behind_max = follower.entries_behind_max.max(sample.entries);
                follower.bytes_behind_max = follower.bytes_behind_max.max(sample.bytes);
            }
            if let Some(seen) = visible.and_then(|visible| visible.get(&(self.step.case, follower.node))) {
                follower.visible_us =
                    (!seen.times_ns.is_empty()).then(|| Distribution::of_ns(&seen.times_ns));
                follower.probes_failed = seen.failed;
            }
        }
        followers
    }

    /// The resources that each node used, and how it wrote its log.
    fn nodes(&self) -> Vec<Node> {
        let Sums { resources, logs, writes, .. } = &self.sums;
        let acknowledged = writes.counts.acknowledged;
        let per_write = |number: f64| (acknowledged > 0).then(|| tenths(number / acknowledged as f64));
        let node = |node| {
            let usage = resources.nodes.get(&node);
            Node {
                node,
                leader: if self.nodes.is_some() { self.leader == Some(node) } else { node == 1 },
                cpu_us_per_write: usage.and_then(|usage| per_write(usage.cpu_s() * 1e6)),
                disk_bytes_per_write: usage.and_then(|usage| per_write(usage.storage_write_bytes? as f64)),
                usage: usage.cloned(),
                log: logs.get(&node).map(LogWrites::usage),
            }
        };
        let ids = self.nodes.clone().unwrap_or_else(|| resources.nodes.keys().copied().collect());
        ids.into_iter().map(node).collect()
    }
}

impl Sums {
    /// Adds a turn to the second of the measured time in which it began.
    fn add_to_second(&mut self, number: usize, load: &load::Report) {
        if number >= self.seconds.len() {
            self.seconds.resize(number + 1, Second::default());
            self.second_ns = Values::default();
        }
        let second = &mut self.seconds[number];
        (second.writes, second.reads) =
            (second.writes + load.writes.acknowledged, second.reads + load.reads.acknowledged);
        for calls in [&load.writes, &load.reads] {
            (second.refused, second.unknown) =
                (second.refused + calls.refused, second.unknown + calls.unknown);
            self.second_ns.add(&calls.latency_ns);
        }
        let times = self.second_ns.histogram();
        [second.p50_us, second.p99_us, second.max_us] =
            [0.5, 0.99, 1.0].map(|at| times.value_at_quantile(at) / 1_000);
        second.answered = second.writes;
    }
}

impl CallSum {
    fn add(&mut self, more: &load::Calls) {
        self.counts.acknowledged += more.acknowledged;
        self.counts.refused += more.refused;
        self.counts.unknown += more.unknown;
        for (reason, calls) in &more.reasons {
            *self.counts.reasons.entry(reason.clone()).or_default() += calls;
        }
        self.latency_ns.add(&more.latency_ns);
        self.service_ns.add(&more.service_ns);
    }

    fn calls(self, taken_s: f64) -> Calls {
        Calls {
            per_second: tenths(self.counts.acknowledged as f64 / taken_s),
            latency_us: Distribution::of_ns(&self.latency_ns.histogram()),
            service_us: Distribution::of_ns(&self.service_ns.histogram()),
            ..self.counts
        }
    }
}
