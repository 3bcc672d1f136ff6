//! What a seed decides for a run with all faults: its cluster, pace, sizes and timeouts.

use std::time::Duration;

use quorate_protocol::{Leadership, NodeSet, Quorums};

use super::{Checks, Cluster, host_of};
use crate::node::NodeSettings;
use crate::sim::node::node_id;
use crate::sim::world::drive::DiskPlan;
use crate::sim::world::faults::Fault;
use crate::sim::world::network::{Host, NetworkPlan};
use crate::sim::world::plan::Plan;
use crate::sim::world::seed::{MICROSECOND, MILLISECOND, Moment, SECOND, among, below, one_in, one_of};

/// The pairs of m and n.
const PAIRS: [(u8, u8); 12] =
    [(1, 1), (2, 1), (2, 2), (3, 1), (3, 2), (3, 3), (4, 2), (4, 3), (5, 2), (5, 3), (5, 4), (5, 5)];

/// The m and n of the founding, and the number of machines to which the cluster grows.
const GROWTHS: [(u8, u8, u8); 6] = [(1, 1, 3), (1, 1, 3), (1, 1, 4), (2, 2, 4), (3, 2, 5), (3, 3, 4)];

/// The prefix of all keys except the counters and the lock.
pub(super) const PREFIX: &[u8] = b"key ";

/// What applications and operators do.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Workload {
    pub(super) clients: ClientPlan,
    pub(super) sessions: SessionPlan,
    pub(super) watchers: usize,
    pub(super) lockers: usize,
    /// Average time between two requests to change the configuration; none if there are no such requests.
    pub(super) changes: Option<Moment>,
    /// None if there are only the calls that all releases know.
    pub(super) steps: Option<StepPlan>,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ClientPlan {
    pub(super) clients: usize,
    pub(super) keys: u64,
    /// Average time between two calls, and the usual limit of those that are open.
    pub(super) pause: Moment,
    pub(super) in_flight: usize,
    pub(super) value_bytes_max: u64,
    /// How many of 100 operations are writes.
    pub(super) writes_in_100: u64,
    /// The shortest timeout of a call.
    pub(super) deadline: Moment,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct SessionPlan {
    /// How many of 100 writes are in a session.
    pub(super) writes_in_100: u64,
    /// How many of 100 requests for such a write arrive once more, and the longest time until then.
    pub(super) copied_in_100: u64,
    pub(super) copy_delay_max: Moment,
    /// Average number of calls after which an application restarts, and so leaves its session.
    pub(super) length: u64,
}

/// How clients use the calls that came with steps, and how wrong the wall clocks are.
#[derive(Clone, Copy, Debug)]
pub(super) struct StepPlan {
    /// The time of the first such call, and how many of 100 calls are such calls from then on.
    pub(super) begins: Moment,
    pub(super) calls_in_100: u64,
    /// The usual time to live.
    pub(super) ttl_ms: u64,
    /// The greatest error of a clock, apart from whole hours.
    pub(super) skew_ms_max: u64,
    /// Average time until the next clock jumps; none if no clock does.
    pub(super) jump_pause: Option<Moment>,
    /// The only machine whose clock jumps; none if all do.
    pub(super) only_jumping: Option<Host>,
}

/// The faults of which rare schedules consist, the pairs of m and n that allow them, and what else they need.
type Focus = (&'static [&'static str], &'static [(u8, u8)], fn(&mut Plan, &mut Workload));

const FOCUSES: [Focus; 13] = [
    (&["disks that others fill"], &[(1, 1), (3, 2)], as_drawn),
    (&["shuffles of disks"], &[(3, 2), (3, 2), (3, 3), (4, 3), (5, 3)], as_drawn),
    (&["shuffles of disks"], &[(3, 2)], with_tolerated_stalls),
    (&["leaders that return"], &[(5, 3), (5, 4)], as_drawn),
    (&["leaders that oversleep"], &[(3, 2), (5, 3), (5, 3)], as_drawn),
    (&["freezes", "splits"], &[(3, 2), (4, 3), (5, 3)], as_drawn),
    (&["deposals", "stalled logs"], &[(3, 2)], as_drawn),
    (&["stalled logs", "slow disks"], &[(3, 2), (5, 3)], with_short_queue),
    (&["logs that rot", "isolations"], &[(4, 3), (5, 3), (5, 4)], as_drawn),
    (&["logs that rot"], &[(2, 2), (3, 3)], with_slow_votes),
    (&["absences that end on a thin link", "leadership transfers"], &[(3, 2), (5, 3)], as_drawn),
    (&["checkpoints that rot", "kills", "power cuts"], &[(1, 1), (3, 2)], as_drawn),
    (&["checkpoints that rot", "kills", "power cuts"], &[(1, 1), (3, 2)], with_frequent_checkpoints),
];

fn as_drawn(_: &mut Plan, _: &mut Workload) {}

/// A shuffle stalls disks for up to a second. Their nodes must neither report that, nor stop for it.
fn with_tolerated_stalls(plan: &mut Plan, _: &mut Workload) {
    plan.fault_pause = 500 * MILLISECOND;
    plan.settings.disk_stall = Duration::from_secs(2);
    plan.settings.disk_timeout = 3 * plan.settings.disk_stall;
}

/// A node has two checkpoints, and the next one is due before the next crash.
fn with_frequent_checkpoints(plan: &mut Plan, workload: &mut Workload) {
    plan.fault_pause = 500 * MILLISECOND;
    plan.settings.checkpoint_interval_bytes = 2 << 10;
    workload.clients.value_bytes_max = one_of(&[300, 2000]);
}

/// A few writes reach the limit of pending entries, so followers outrun a leader's disk before that leader gives way.
fn with_short_queue(plan: &mut Plan, workload: &mut Workload) {
    plan.settings.uncommitted_bytes_max = 4 << 10;
    workload.clients.value_bytes_max = 2000;
}

/// Storing a term takes twice the longest election timeout. A node with a damaged log raises the term with each of its
/// questions, so it must wait longer for the answers.
fn with_slow_votes(plan: &mut Plan, _: &mut Workload) {
    plan.disk.hard_state_sync = 600 * MILLISECOND;
}

pub(super) fn draw() -> (Plan, Workload, Vec<Fault<Checks>>) {
    if one_in(3) {
        return draw_focused(one_of(&FOCUSES));
    }
    let (m, n) = one_of(&PAIRS);
    let mut plan = draw_world(Quorums::new(m, n).unwrap());
    let mut workload = Workload::draw(m.into());
    if (m == 1 || workload.changes.is_some()) && one_in(2) {
        return draw_grown();
    }
    if one_in(7) {
        // Checkpoints then run short of memory, both when they are written and when they are loaded.
        plan.settings.memory_bytes_max = 12 << 10;
    } else if one_in(20) {
        // Sessions fill the memory. Clients are fast and faults are rare, so that there is time for enough of them.
        plan.settings.memory_bytes_max = 20 << 10;
        plan.settings.session_timeout = Duration::from_secs(600);
        plan.fault_pause = 2 * SECOND;
        workload.clients = ClientPlan { value_bytes_max: 16, pause: 5 * MILLISECOND, ..workload.clients };
        workload.sessions.length = 8;
    }
    if plan.settings.memory_bytes_max < u64::MAX {
        // The results of sessions alone can fill so little memory. Then only deletes outside a session go on.
        workload.sessions.writes_in_100 = 50;
    }
    (plan, workload, Cluster::some_faults())
}

/// Leaves out what would end most of these schedules early.
fn draw_focused((names, pairs, adjust): Focus) -> (Plan, Workload, Vec<Fault<Checks>>) {
    let (m, n) = one_of(pairs);
    let mut plan = draw_world(Quorums::new(m, n).unwrap());
    plan.leadership = Leadership::Elected;
    plan.fault_pause = one_of(&[100, 500]) * MILLISECOND;
    plan.disk = DiskPlan { hard_state_sync: 0, slow_in_1000: 0, ..plan.disk };
    let mut workload = Workload { changes: None, ..Workload::draw(m.into()) };
    workload.clients = ClientPlan { pause: 20 * MILLISECOND, writes_in_100: 70, ..workload.clients };
    adjust(&mut plan, &mut workload);
    (plan, workload, faults_named(names))
}

/// A cluster that [grows](super::growth) before the faults begin, and then often loses disks.
fn draw_grown() -> (Plan, Workload, Vec<Fault<Checks>>) {
    let (m, n, machines) = one_of(&GROWTHS);
    let mut plan = draw_world(Quorums::new(m, n).unwrap());
    plan.spare_machines = machines - m;
    plan.leadership = Leadership::Elected;
    let mut workload = Workload::draw(machines.into());
    workload.changes = Some(one_of(&[200, 600, 3000]) * MILLISECOND);
    workload.steps = workload.steps.map(|steps| StepPlan { only_jumping: None, ..steps });
    let of_disks = faults_named(&["empty disks", "empty disks", "earlier disks"]);
    (plan, workload, [of_disks, Cluster::some_faults()].concat())
}

fn faults_named(names: &[&str]) -> Vec<Fault<Checks>> {
    let all = Cluster::all_faults();
    names.iter().map(|wanted| *all.iter().find(|(name, _)| name == wanted).unwrap()).collect()
}

fn draw_world(quorums: Quorums) -> Plan {
    let some_node = node_id(1 + below(quorums.replicas().into()) as u8);
    Plan {
        clusters: vec![quorums],
        spare_machines: 0,
        leadership: if one_in(8) { Leadership::Configured(some_node) } else { Leadership::Elected },
        settings: draw_settings(),
        segment_bytes: one_of(&[16, 16, 32]) << 10,
        batch_bytes_max: one_of(&[1, 8, 64]) << 10,
        output_bytes_max: one_of(&[1, 1 << 10, 256 << 10]),
        tick: one_of(&[5, 10, 20]) * MILLISECOND,
        iteration_delay: one_of(&[20, 100, 2000]) * MICROSECOND,
        network: NetworkPlan::draw(),
        disk: DiskPlan::draw(),
        fault_pause: one_of(&[30, 100, 300, 300, 800]) * MILLISECOND,
        fault_length: one_of(&[20, 100, 400, 1000]) * MILLISECOND,
    }
}

fn draw_settings() -> NodeSettings {
    let disk_stall = Duration::from_millis(one_of(&[200, 500, 2000, 2000]));
    NodeSettings {
        uncommitted_bytes_max: one_of(&[4, 64, 1024]) << 10,
        window_bytes_max: one_of(&[1, 8, 64]) << 10,
        tail_bytes_max: one_of(&[0, 1, 8, 64]) << 10,
        checkpoint_interval_bytes: one_of(&[2, 4, 16, 64]) << 10,
        log_retention_bytes: one_of(&[0, 8 << 10, 64 << 10, 16 << 20, NodeSettings::LOG_RETENTION_AUTOMATIC]),
        watch_history_bytes: one_of(&[2, 16, 1024]) << 10,
        lease: one_in(4).then_some(Duration::from_millis(300)),
        admits_replaced: one_in(2),
        session_timeout: Duration::from_millis(one_of(&[900, 3000, 600_000])),
        disk_stall,
        disk_timeout: disk_stall * 3,
        ..NodeSettings::new(NodeSet::default())
    }
}

impl Workload {
    fn draw(m: usize) -> Self {
        let changes = (m > 1 && one_in(4)).then(|| one_of(&[50, 200, 600]) * MILLISECOND);
        let has_right_clocks = one_in(4);
        let steps = (!one_in(3)).then(|| StepPlan {
            begins: one_of(&[0, 0, 500, 2000]) * MILLISECOND,
            calls_in_100: one_of(&[30, 60, 80]),
            ttl_ms: one_of(&[10, 60, 400]),
            skew_ms_max: if has_right_clocks { 2 } else { one_of(&[2, 50, 500]) },
            jump_pause: (!has_right_clocks).then(|| one_of(&[100, 500, 3000]) * MILLISECOND),
            // A change may leave a single voting member, which believes its clock.
            only_jumping: (m > 1 && changes.is_none() && one_in(2)).then(|| among(m)),
        });
        Self {
            clients: ClientPlan {
                clients: 2 + among(4),
                keys: 1 + below(8),
                pause: one_of(&[5, 20, 40, 80]) * MILLISECOND,
                in_flight: one_of(&[1, 1, 4]),
                value_bytes_max: one_of(&[16, 300, 2000]),
                writes_in_100: one_of(&[20, 50, 80]),
                deadline: one_of(&[200, 1000]) * MILLISECOND,
            },
            sessions: SessionPlan {
                writes_in_100: one_of(&[50, 80, 100]),
                copied_in_100: one_of(&[35, 60]),
                copy_delay_max: one_of(&[5, 300, 5000]) * MILLISECOND,
                length: 400,
            },
            watchers: 1 + among(2),
            lockers: if steps.is_some() { one_of(&[0, 2, 3]) } else { 0 },
            changes,
            steps,
        }
    }
}

impl Plan {
    /// The m and n with which the cluster begins.
    pub(super) fn quorums(&self) -> Quorums {
        self.clusters[0]
    }

    /// The configured leader; none if leaders are elected.
    pub(super) fn configured_leader(&self) -> Option<Host> {
        match self.leadership {
            Leadership::Configured(node) => Some(host_of(node)),
            Leadership::Elected => None,
        }
    }
}

impl ClientPlan {
    /// One of the keys that all clients use.
    pub(super) fn key(&self) -> Vec<u8> {
        key(below(self.keys))
    }
}

pub(super) fn key(number: u64) -> Vec<u8> {
    [PREFIX, number.to_string().as_bytes()].concat()
}
