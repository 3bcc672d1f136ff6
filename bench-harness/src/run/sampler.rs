//! Samples how far the followers are behind, and notices changes of the leader.
//!
//! The leader is asked for its status ten times per second. These requests are small and use connections of
//! their own, so they hardly affect the measurement. A sample is missing if the leader does not answer in
//! time. After a change of leader, samples are missing until the new leader is found: the nodes are asked in
//! turn.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use quorate_client::{Client, NodeStatus, Role};
use quorate_protocol::response::FollowerStatus;
use quorate_protocol::{Index, Term};

use super::faults::stopped_node;
use crate::model::plan::Action;
use crate::model::report::{LagSample, LeaderSeen};
use crate::systems::quorate::members;
use crate::systems::quorate::nodes::Nodes;

/// Time between two samples of the followers' lag.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);

/// The interval right after the end of a fault. It grows by a tenth with each sample, so that the time of a short
/// catch-up is as exact as that of a long one.
const CATCH_UP_INTERVAL: Duration = Duration::from_millis(2);

/// How long the leader may take to answer before a sample is left out.
const SAMPLE_TIME_MAX: Duration = Duration::from_millis(200);

/// The samples of one case. Their times count from `since`, at which its run began.
pub(super) struct Sampler {
    clients: BTreeMap<u8, Client>,
    /// The node that gets the next status request: the leader, if it is known.
    asked: Option<u8>,
    /// Whether the node in `asked` has reported that it leads. False again once it was killed or paused.
    leads: bool,
    term: Term,
    interval: Duration,
    pub(super) next: Instant,
    pub(super) samples: BTreeMap<u8, Vec<LagSample>>,
    pub(super) leaders: Vec<LeaderSeen>,
    /// The leader's last entry at each sample.
    pub(super) log_ends: Vec<(Instant, Index)>,
}

impl Sampler {
    /// The node that leads in `statuses`, at the beginning of the run, does not count as a change of leader.
    pub(super) fn new(nodes: Option<&Nodes>, statuses: &BTreeMap<u8, NodeStatus>) -> Self {
        let is_member = |node: &u8| nodes.is_some_and(|nodes| nodes.clients.contains_key(node));
        let leader = members::leader_of(statuses).filter(is_member);
        let clients = nodes.iter().flat_map(|nodes| &nodes.clients);
        Self {
            clients: clients.map(|(node, client)| (*node, client.with_deadline(SAMPLE_TIME_MAX))).collect(),
            asked: leader.or(nodes.map(|nodes| nodes.leader)),
            leads: leader.is_some(),
            term: leader.map_or(0, |leader| statuses[&leader].view().term),
            interval: SAMPLE_INTERVAL,
            next: Instant::now(),
            samples: BTreeMap::new(),
            leaders: Vec::new(),
            log_ends: Vec::new(),
        }
    }

    /// The current leader. None if it is not known.
    pub(super) fn leader(&self) -> Option<u8> {
        self.asked.filter(|_| self.leads)
    }

    /// Takes note of an action that was carried out. If it killed or paused the leader, the next status
    /// request goes to another node, as the leadership will change.
    pub(super) fn done(&mut self, action: &Action) {
        if action.is_end() {
            self.interval = CATCH_UP_INTERVAL;
            self.next = Instant::now();
        }
        if stopped_node(action).is_some_and(|node| self.asked == Some(node)) {
            self.choose_next_node(None);
        }
    }

    pub(super) async fn sample_if_due(&mut self, since: Instant) {
        let Some((node, client)) = self.asked.and_then(|node| self.clients.get_key_value(&node)) else {
            self.next = Instant::now() + SAMPLE_INTERVAL;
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
                self.note_leader(since, node, view.term);
                self.record_lag(since, &view.followers);
                self.log_ends.push((Instant::now(), view.last));
            }
            Some(view) => self.choose_next_node(view.leader.as_ref().map(|hint| hint.node.get())),
            None => self.choose_next_node(None),
        }
        self.next = (self.next + self.interval).max(asked);
        self.interval = SAMPLE_INTERVAL.min(self.interval * 11 / 10);
    }

    fn record_lag(&mut self, since: Instant, followers: &[FollowerStatus<'_>]) {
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
    fn note_leader(&mut self, since: Instant, node: u8, term: Term) {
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
    fn choose_next_node(&mut self, hint: Option<u8>) {
        self.leads = false;
        let hint = hint.filter(|hint| self.asked != Some(*hint) && self.clients.contains_key(hint));
        let after = self.asked.and_then(|asked| self.clients.range(asked + 1..).next());
        let in_turn = after.or_else(|| self.clients.iter().next()).map(|(node, _)| *node);
        self.asked = hint.or(in_turn);
    }

    /// Records which node led at the end of the measured time.
    pub(super) fn see_leader(&mut self, since: Instant, statuses: &BTreeMap<u8, NodeStatus>) {
        if let Some(leader) = members::leader_of(statuses) {
            self.note_leader(since, leader, statuses[&leader].view().term);
        }
    }

    /// Each follower with its lag in entries and in microseconds, at its last sample.
    pub(super) fn lag(&self) -> Vec<(u8, u64, u64)> {
        let last = |(node, samples): (&u8, &Vec<LagSample>)| {
            samples.last().map(|sample| (*node, sample.entries, sample.lag_us))
        };
        self.samples.iter().filter_map(last).collect()
    }

    pub(super) fn bytes_behind(&self, node: u8) -> u64 {
        self.samples.get(&node).and_then(|samples| samples.last()).map_or(0, |sample| sample.bytes)
    }
}
