//! Observes a run while the load is active: takes samples, injects faults and shows progress.
//!
//! The leader is asked for its status ten times per second. These requests are small and use connections of
//! their own, so they hardly affect the measurement. A sample is missing if the leader does not answer in
//! time. After a change of leader, samples are missing until the new leader is found: the nodes are asked in
//! turn.

use std::collections::BTreeMap;
use std::time::{Duration, Instant, SystemTime};

use quorate_client::{Client, NodeStatus, Role};
use quorate_protocol::Term;
use quorate_protocol::response::FollowerStatus;
use smol::Timer;

use super::SystemUnderTest;
use super::faults::{Faults, InjectedFault, stopped_node};
use super::generator::Generator;
use crate::interrupt::Interrupt;
use crate::lag;
use crate::members;
use crate::plan::{Action, Case, FaultTarget};
use crate::progress::{self, LoadState, Progress};
use crate::report::{Event, Follower, LagSample, LeaderSeen};
use crate::resources::{Sample, Snapshot};
use crate::visible::{ProbeResults, Probes};

/// Time between two samples of the followers' lag.
const SAMPLE: Duration = Duration::from_millis(100);

/// Time between two checks whether a fault is due, or whether the harness was asked to stop.
const LOOK: Duration = Duration::from_millis(20);

/// How long the leader may take to answer before a sample is left out.
const SAMPLE_TIME_MAX: Duration = Duration::from_millis(200);

/// The state of the measured system, at the beginning or at the end of the measured time.
pub(super) struct SystemState {
    pub(super) at: Instant,
    pub(super) statuses: BTreeMap<u8, NodeStatus>,
    pub(super) resources: Snapshot,
}

/// The observations during a load.
pub(super) struct Observations {
    pub(super) begin: SystemState,
    pub(super) end: SystemState,
    pub(super) began: SystemTime,
    pub(super) samples: BTreeMap<u8, Vec<LagSample>>,
    pub(super) visible: BTreeMap<u8, ProbeResults>,
    pub(super) injected: Vec<InjectedFault>,
    pub(super) leaders: Vec<LeaderSeen>,
}

impl Observations {
    /// The lag of every follower, as reported by the node that led at the end. It covers the measured time,
    /// or the part of it since that leader's term began.
    pub(super) fn lag_of_followers(&self) -> anyhow::Result<Vec<Follower>> {
        let Some(leader) = self.leader() else { return Ok(Vec::new()) };
        let end = &self.end.statuses[&leader];
        let is_same_term = |begin: &&NodeStatus| begin.view().term == end.view().term;
        lag::between(self.begin.statuses.get(&leader).filter(is_same_term), end)
    }

    /// The node that led at the end of the measured time. None if no node did.
    pub(super) fn leader(&self) -> Option<u8> {
        members::leader_of(&self.end.statuses)
    }

    /// The faults that happened, in the form of the report.
    pub(super) fn events(&self) -> Vec<Event> {
        self.injected.iter().map(|fault| Event { t_s: fault.t_s, what: fault.action.to_string() }).collect()
    }
}

impl SystemState {
    async fn take(system: &SystemUnderTest) -> anyhow::Result<Self> {
        let statuses = match system.members() {
            Some(members) => members.statuses().await?,
            None => BTreeMap::new(),
        };
        Ok(Self { at: Instant::now(), statuses, resources: Snapshot::take(system.processes()) })
    }
}

/// Observes a load until its measured time is over, or until the harness is asked to stop. None if the load
/// ends, or the harness is asked to stop, during the warm-up. Fails if a node ends by itself.
pub(super) async fn watch(
    case: &Case,
    system: &mut SystemUnderTest,
    generator: &Generator,
    probes: impl FnOnce(u8) -> anyhow::Result<Option<Probes>>,
    faults: &mut Faults,
    progress: &Progress,
    interrupt: &Interrupt,
) -> anyhow::Result<Option<Observations>> {
    let start = Instant::now();
    let mut shown = Duration::ZERO;
    let mut show = |sampler: Option<&Sampler>, injected: &[InjectedFault]| {
        let elapsed = start.elapsed();
        if elapsed >= shown + progress::INTERVAL {
            shown = elapsed;
            progress.load(LoadState {
                elapsed,
                is_warmup: sampler.is_none(),
                live: generator.control().live(),
                lag: sampler.map(Sampler::lag).unwrap_or_default(),
                events: injected
                    .iter()
                    .map(|fault| format!("{:.1} s: {}", fault.t_s, fault.action))
                    .collect(),
            });
        }
    };
    let since = loop {
        if let Some(since) = generator.control().measuring_since() {
            break since;
        }
        if generator.is_finished() || interrupt.requested() {
            return Ok(None);
        }
        system.check_running()?;
        show(None, &[]);
        let warm = (start + case.load.warmup).max(Instant::now() + Duration::from_millis(1));
        Timer::at(warm.min(Instant::now() + LOOK)).await;
    };
    let began = SystemTime::now();
    let begin = SystemState::take(system).await?;
    let leader = members::leader_of(&begin.statuses);
    let probes = leader.map(probes).transpose()?.flatten();
    let mut sampler = Sampler::new(system, &begin)?;
    let (mut injected, mut killed) = (Vec::new(), Vec::new());
    while since.elapsed() < case.load.duration && !generator.is_finished() && !interrupt.requested() {
        system.check_running()?;
        sampler.sample_if_due(since).await;
        while let Some(action) =
            faults.next_due(since.elapsed(), sampler.leader(), |node| sampler.bytes_behind(node))
        {
            let leader = sampler.leader();
            // The lag is sampled just before the fault, as the last sample may be a tenth of a second old.
            sampler.next = Instant::now();
            sampler.sample_if_due(since).await;
            if let Some(cluster) = system.cluster() {
                let stopped = stopped_node(&action);
                let hit_leader = stopped.is_some() && stopped == sampler.leader().or(leader);
                if let Action::Kill(FaultTarget::Node(node)) = action {
                    let last = cluster.process_id(node).and_then(Sample::of);
                    killed.extend(last.map(|last| (node, last)));
                }
                let began = since.elapsed();
                faults.carry_out(&action, cluster)?;
                let t_s = (since.elapsed().as_secs_f64() * 1e3).ceil() / 1e3;
                sampler.done(&action);
                injected.push(InjectedFault { began, t_s, action, hit_leader });
            }
        }
        show(Some(&sampler), &injected);
        let wake =
            [Some(sampler.next), faults.next_at().map(|at| since + at), Some(since + case.load.duration)];
        let wake = wake.into_iter().flatten().min().expect("there are some");
        Timer::at(wake.min(Instant::now() + LOOK)).await;
    }
    sampler.next = Instant::now();
    sampler.sample_if_due(since).await;
    let visible = probes.map(Probes::finish).transpose()?.unwrap_or_default();
    let mut end = SystemState::take(system).await?;
    end.resources = end.resources.with_killed(killed);
    sampler.see_leader(since, &end.statuses);
    let Sampler { samples, leaders, .. } = sampler;
    Ok(Some(Observations { begin, end, began, samples, visible, injected, leaders }))
}

/// Asks the leader how far its followers are behind, and notices changes of the leader.
struct Sampler {
    clients: BTreeMap<u8, Client>,
    /// The node that gets the next status request: the leader, if it is known.
    asked: Option<u8>,
    /// Whether the node in `asked` has reported that it leads. False again once it was killed or paused.
    leads: bool,
    term: Term,
    next: Instant,
    samples: BTreeMap<u8, Vec<LagSample>>,
    leaders: Vec<LeaderSeen>,
}

impl Sampler {
    fn new(system: &SystemUnderTest, begin: &SystemState) -> anyhow::Result<Self> {
        let members = system.members();
        let clients =
            members.iter().flat_map(|members| members.ids().map(|node| (node, members.client(node))));
        let clients = clients
            .map(|(node, client)| Ok((node, client?.with_deadline(SAMPLE_TIME_MAX))))
            .collect::<anyhow::Result<BTreeMap<_, _>>>()?;
        let leader = members::leader_of(&begin.statuses);
        Ok(Self {
            asked: leader.or_else(|| clients.keys().next().copied()),
            clients,
            leads: leader.is_some(),
            term: leader.map_or(0, |leader| begin.statuses[&leader].view().term),
            next: Instant::now(),
            samples: BTreeMap::new(),
            leaders: Vec::new(),
        })
    }

    /// The current leader. None if it is not known.
    fn leader(&self) -> Option<u8> {
        self.asked.filter(|_| self.leads)
    }

    /// Takes note of an action that was carried out. If it killed or paused the leader, the next status
    /// request goes to another node, as the leadership will change.
    fn done(&mut self, action: &Action) {
        if stopped_node(action).is_some_and(|node| self.asked == Some(node)) {
            self.look_elsewhere(None);
        }
    }

    async fn sample_if_due(&mut self, since: Instant) {
        let Some((node, client)) = self.asked.and_then(|node| self.clients.get_key_value(&node)) else {
            self.next = Instant::now() + SAMPLE;
            return;
        };
        if Instant::now() < self.next {
            return;
        }
        let (node, asked) = (*node, Instant::now());
        let status = client.status(false).await.ok();
        let view = status.as_ref().map(NodeStatus::view);
        match &view {
            Some(view) if view.role == Role::Leader && view.term >= self.term => {
                self.lead(since, node, view.term);
                self.sample(since, &view.followers);
            }
            Some(view) => self.look_elsewhere(view.leader.as_ref().map(|hint| hint.node.get())),
            None => self.look_elsewhere(None),
        }
        self.next = (self.next + SAMPLE).max(asked);
    }

    fn sample(&mut self, since: Instant, followers: &[FollowerStatus<'_>]) {
        // Times of samples are rounded down, and times of actions are rounded up. So a sample that was taken
        // before an action never appears after it.
        let t_s = (since.elapsed().as_secs_f64() * 1e3).floor() / 1e3;
        for follower in followers {
            let sample = LagSample {
                t_s,
                entries: follower.entries_behind,
                bytes: follower.bytes_behind,
                lag_us: follower.lag_now_us,
            };
            self.samples.entry(follower.node.get()).or_default().push(sample);
        }
    }

    /// Records that `node` has reported to lead in `term`.
    fn lead(&mut self, since: Instant, node: u8, term: Term) {
        self.leads = true;
        self.asked = Some(node);
        if term > self.term {
            let t_s = (since.elapsed().as_secs_f64() * 1e3).floor() / 1e3;
            self.leaders.push(LeaderSeen { t_s, node, term });
            self.term = term;
        }
    }

    /// Selects the node to ask next. This is `hint`, the leader according to the node that was asked last, or
    /// else the next node in turn.
    fn look_elsewhere(&mut self, hint: Option<u8>) {
        self.leads = false;
        let hint = hint.filter(|hint| self.asked != Some(*hint) && self.clients.contains_key(hint));
        let after = self.asked.and_then(|asked| self.clients.range(asked + 1..).next());
        let in_turn = after.or_else(|| self.clients.iter().next()).map(|(node, _)| *node);
        self.asked = hint.or(in_turn);
    }

    /// Records which node led at the end of the measured time.
    fn see_leader(&mut self, since: Instant, statuses: &BTreeMap<u8, NodeStatus>) {
        if let Some(leader) = members::leader_of(statuses) {
            self.lead(since, leader, statuses[&leader].view().term);
        }
    }

    /// Each follower with its lag in entries and in microseconds, at its last sample.
    fn lag(&self) -> Vec<(u8, u64, u64)> {
        let last = |(node, samples): (&u8, &Vec<LagSample>)| {
            samples.last().map(|sample| (*node, sample.entries, sample.lag_us))
        };
        self.samples.iter().filter_map(last).collect()
    }

    fn bytes_behind(&self, node: u8) -> u64 {
        self.samples.get(&node).and_then(|samples| samples.last()).map_or(0, |sample| sample.bytes)
    }
}
