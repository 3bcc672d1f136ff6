//! The plan of a run: everything that a seed determines at its start.
//!
//! Each seed uses only some of the faults, and has its own pace, sizes and timeouts. If every fault occurred
//! all the time, a run would make no progress.

use std::time::Duration;

use quorate_protocol::{Durability, Leadership, NodeId, NodeSet, Quorums, STEPS_VERSION, VERSION};

use super::deeds::PREFIX;
use super::faults::Fault;
use super::schedule::{Host, MICROSECOND, MILLISECOND, Moment, SECOND};
use crate::directory::DirectorySettings;
use crate::log::LogSettings;
use crate::node::NodeSettings;
use crate::sim::Random;
use crate::sim::node::node_id;

/// The pairs of m and n, by seed.
const PAIRS: [(u8, u8); 12] =
    [(1, 1), (2, 1), (2, 2), (3, 1), (3, 2), (3, 3), (4, 2), (4, 3), (5, 2), (5, 3), (5, 4), (5, 5)];

/// The behaviour of the network.
#[derive(Clone, Copy, Debug)]
pub(super) struct NetworkPlan {
    /// Shortest time from one node to another.
    pub(super) delay: Moment,
    /// Longest random addition to the delay.
    pub(super) jitter: Moment,
    /// How many of 1000 messages take much longer.
    pub(super) slow_in_1000: u64,
    /// How many of 1000 messages arrive twice. The copy arrives later, even if the connection has ended by
    /// then.
    pub(super) copied_in_1000: u64,
    /// How many of 1000 messages overtake earlier ones.
    pub(super) overtaking_in_1000: u64,
}

/// The behaviour of the disks.
#[derive(Clone, Copy, Debug)]
pub(super) struct DiskPlan {
    /// Shortest time for a write with its sync.
    pub(super) delay: Moment,
    /// Longest random addition to the delay.
    pub(super) jitter: Moment,
    /// How many of 1000 writes to the log take much longer than usual, and the greatest additional time.
    pub(super) slow_in_1000: u64,
    pub(super) slow_max: Moment,
    /// The node whose disk is always slower than the others; none if no node has this number.
    pub(super) slow_host: Host,
    /// Additional time for each sync of a node's term and vote.
    pub(super) hard_state_sync: Moment,
    /// How many of 100 reads from a disk may take some seconds.
    pub(super) late_reads_in_100: u64,
}

/// The behaviour of the clients.
#[derive(Clone, Copy, Debug)]
pub(super) struct ClientPlan {
    pub(super) clients: usize,
    pub(super) keys: u64,
    /// Average time between an answer and the next operation.
    pub(super) pause: Moment,
    pub(super) value_bytes_max: u64,
    /// How many of 100 operations are writes.
    pub(super) writes_in_100: u64,
    pub(super) deadline: Moment,
}

/// How clients use their sessions.
#[derive(Clone, Copy, Debug)]
pub(super) struct SessionPlan {
    /// Limit of a client's simultaneous calls.
    pub(super) in_flight: u64,
    /// How many of 100 writes are in a session.
    pub(super) writes_in_100: u64,
    /// How many of 100 requests for a write in a session are also sent a second time, as a copy.
    pub(super) copied_in_100: u64,
    /// The longest time until the copy of a request arrives at a node.
    pub(super) copy_delay_max: Moment,
    /// A session ends when it was not used for this time.
    pub(super) timeout: Moment,
    /// Average number of writes after which a client leaves its session.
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
    /// Average time until the next clock jumps.
    pub(super) jump_pause: Moment,
    /// The only machine whose clock jumps; none if all do.
    pub(super) only_jumping: Option<Host>,
}

/// A node that begins with an earlier release.
#[derive(Clone, Copy, Debug)]
pub(super) struct OlderPlan {
    pub(super) host: Host,
    /// The protocol version of that release.
    pub(super) version: u16,
    /// The time of the upgrade.
    pub(super) until: Moment,
}

/// The plan of a run.
#[derive(Clone, Debug)]
pub(super) struct Plan {
    pub(super) seed: u64,
    pub(super) m: u8,
    pub(super) n: u8,
    pub(super) leadership: Leadership,
    pub(super) network: NetworkPlan,
    pub(super) disk: DiskPlan,
    pub(super) clients: ClientPlan,
    pub(super) sessions: SessionPlan,
    pub(super) watchers: usize,
    /// The faults that may occur.
    pub(super) faults: Vec<Fault>,
    /// Whether leaders admit replaced disks by themselves. Otherwise the operator asks for it.
    pub(super) admits_replaced: bool,
    /// Average time between two faults.
    pub(super) fault_pause: Moment,
    /// Average length of a fault.
    pub(super) fault_length: Moment,
    /// The time of the first fault.
    pub(super) first_fault: Moment,
    pub(super) batch_bytes_max: usize,
    /// Longest time between an event and the iteration that handles it.
    pub(super) iteration_delay: Moment,
    pub(super) tick: Moment,
    segment_bytes: u64,
    pub(super) settings: NodeSettings,
    /// Average time between two requests to change the configuration; none if there are no such requests.
    pub(super) changes: Option<Moment>,
    /// The node that runs an earlier release; none once it is upgraded.
    pub(super) older: Option<OlderPlan>,
    /// A node that sends and gets no vitals until its first restart.
    pub(super) without_vitals: Option<Host>,
    pub(super) steps: Option<StepPlan>,
}

impl Plan {
    /// The plan of a seed. Two of three have steps.
    pub(super) fn new(seed: u64) -> Self {
        let (mut plan, random) = (Self::without_steps(seed), &mut random_of(seed ^ 0x57e9));
        if random.below(3) == 0 {
            return plan;
        }
        // A change may leave a single voting member, which believes its clock.
        let host = random_of(seed ^ 0x10c5).below(2 * u64::from(plan.m)) as Host;
        let only_jumping = (host < plan.members() && plan.m > 1 && plan.changes.is_none()).then_some(host);
        plan.steps = Some(StepPlan {
            begins: random.of(&[0, 0, 500, 2000]) * MILLISECOND,
            calls_in_100: random.of(&[30, 60, 80]),
            ttl_ms: random.of(&[10, 60, 400]),
            skew_ms_max: random.of(&[2, 50, 500]),
            jump_pause: random.of(&[100, 500, 3000]) * MILLISECOND,
            only_jumping,
        });
        if plan.m > 1 && random.below(5) == 0 {
            let (host, until) = (random.below(plan.m.into()) as Host, random.below(5 * SECOND));
            plan.older.get_or_insert(OlderPlan { host, version: STEPS_VERSION - 1, until });
        } else if plan.older.is_none() && random.below(6) == 0 {
            plan.without_vitals = Some(random.below(plan.m.into()) as Host);
        }
        plan
    }

    /// The plan of a seed with only the calls that all releases know.
    pub(super) fn without_steps(seed: u64) -> Self {
        let random = &mut random_of(seed);
        let (m, n) = PAIRS[(seed % PAIRS.len() as u64) as usize];
        let leadership = match random.below(8) {
            0 => Leadership::Configured(node_id(1 + random.below(u64::from(m)) as u8)),
            _ => Leadership::Elected,
        };
        let nodes: NodeSet = (1..=m).map(node_id).collect();
        let faults = Fault::some(random);
        let (changes, older) = changes(seed, m);
        let mut plan = Self {
            seed,
            m,
            n,
            leadership,
            network: NetworkPlan::new(random),
            disk: DiskPlan {
                delay: random.of(&[20, 100, 500]) * MICROSECOND,
                jitter: random.of(&[50, 200, 2000]) * MICROSECOND,
                slow_in_1000: random.of(&[0, 5, 50]),
                slow_max: random.of(&[100, 100, 500, 3000]) * MILLISECOND,
                slow_host: random.below(2 * u64::from(m)) as Host,
                hard_state_sync: random.of(&[0, 0, 0, 0, 100, 300]) * MILLISECOND,
                late_reads_in_100: random.of(&[0, 5, 50]),
            },
            clients: ClientPlan {
                clients: 2 + random.below(6) as usize,
                keys: 1 + random.below(8),
                pause: random.of(&[2, 10, 40]) * MILLISECOND,
                value_bytes_max: random.of(&[16, 300, 2000]),
                writes_in_100: random.of(&[20, 50, 80]),
                deadline: random.of(&[200, 1000]) * MILLISECOND,
            },
            watchers: 1 + random.below(3) as usize,
            admits_replaced: random.below(2) == 0,
            faults,
            fault_pause: random.of(&[30, 100, 300, 800]) * MILLISECOND,
            fault_length: random.of(&[20, 100, 400, 1000]) * MILLISECOND,
            first_fault: random.of(&[0, 200, 500]) * MILLISECOND,
            batch_bytes_max: random.of(&[1 << 10, 8 << 10, 64 << 10]) as usize,
            iteration_delay: random.of(&[20, 100, 2000]) * MICROSECOND,
            tick: random.of(&[5, 10]) * MILLISECOND,
            segment_bytes: random.of(&[16, 16, 32]) << 10,
            settings: settings(random, nodes),
            sessions: SessionPlan {
                in_flight: random.of(&[1, 1, 4]),
                writes_in_100: random.of(&[50, 80, 100]),
                copied_in_100: random.of(&[35, 60]),
                copy_delay_max: random.of(&[5, 300, 5000]) * MILLISECOND,
                timeout: random.of(&[900, 3000, 600_000]) * MILLISECOND,
                length: 400,
            },
            changes,
            older,
            without_vitals: None,
            steps: None,
        };
        if seed % 7 == 5 {
            // Checkpoints then run short of memory, both when they are written and when they are loaded.
            plan.settings.memory_bytes_max = 12 << 10;
            // The results of sessions alone can fill so little memory. Then only deletes outside a session go on.
            plan.sessions.writes_in_100 = plan.sessions.writes_in_100.min(80);
        }
        if seed % 25 == 3 {
            plan.fill_memory();
        }
        if seed % 13 == 4 {
            plan.only_shuffle();
        }
        plan
    }

    /// Leaves out the faults and slow disks that would cost the leader its leadership during most shuffles.
    fn only_shuffle(&mut self) {
        self.faults = vec![Fault::Shuffle];
        self.fault_pause = 100 * MILLISECOND;
        (self.disk.hard_state_sync, self.disk.slow_in_1000) = (0, 0);
    }

    /// Lets the clients open so many sessions that the memory is full. Deletes and new sessions must still be
    /// possible. Clients are fast and faults are rare, so that there is time for enough sessions.
    fn fill_memory(&mut self) {
        self.settings.memory_bytes_max = 20 << 10;
        (self.clients.value_bytes_max, self.clients.pause) = (16, 2 * MILLISECOND);
        self.fault_pause = 2 * SECOND;
        self.sessions = SessionPlan { length: 4, timeout: 600 * SECOND, ..self.sessions };
    }

    pub(super) fn members(&self) -> usize {
        usize::from(self.m)
    }

    /// The index of a learner that has no machine. Its address is another name of a member, as after an
    /// operator's mistake.
    pub(super) fn alias(&self) -> Host {
        self.members()
    }

    /// The member to which the address of the [alias](Self::alias) leads.
    pub(super) fn behind_alias(&self) -> Host {
        (self.seed / PAIRS.len() as u64) as usize % self.members()
    }

    pub(super) fn quorums(&self) -> Quorums {
        Quorums::new(self.m, self.n).unwrap()
    }

    /// The configured leader; none if leaders are elected.
    pub(super) fn configured_leader(&self) -> Option<Host> {
        match self.leadership {
            Leadership::Configured(node) => Some(usize::from(node.get()) - 1),
            Leadership::Elected => None,
        }
    }

    pub(super) fn directory(&self, host: Host) -> DirectorySettings {
        DirectorySettings {
            cluster: "sim".into(),
            node: node_id(host as u8 + 1),
            quorums: self.quorums(),
            leadership: self.leadership,
            durability: Durability::Fsync,
        }
    }

    pub(super) fn log(&self, random: &mut Random) -> LogSettings {
        LogSettings {
            segment_bytes: self.segment_bytes,
            salt_seed: Some(random.next()),
            ..LogSettings::default()
        }
    }

    /// The settings with which a node's process starts.
    pub(super) fn node(&self, host: Host, random: &mut Random) -> NodeSettings {
        NodeSettings {
            advertise: format!("{}", host + 1),
            election_seed: random.next(),
            admits_replaced: self.admits_replaced,
            session_timeout: Duration::from_nanos(self.sessions.timeout),
            ..self.settings.clone()
        }
    }
}

impl ClientPlan {
    /// One of the keys that all clients use.
    pub(super) fn key(&self, random: &mut Random) -> Vec<u8> {
        key(random.below(self.keys))
    }

    pub(super) fn deadline_ms(&self) -> u32 {
        (self.deadline / MILLISECOND) as u32
    }
}

impl NetworkPlan {
    fn new(random: &mut Random) -> Self {
        Self {
            delay: random.of(&[20, 100, 1000]) * MICROSECOND,
            jitter: random.of(&[50, 500, 5000]) * MICROSECOND,
            slow_in_1000: random.of(&[0, 5, 30]),
            copied_in_1000: random.of(&[0, 0, 10, 100]),
            overtaking_in_1000: random.of(&[0, 0, 20, 200]),
        }
    }
}

/// The random numbers of a seed. The first ones of neighbouring seeds are similar, so they are skipped.
pub(super) fn random_of(seed: u64) -> Random {
    let mut random = Random::new(seed);
    for _ in 0..8 {
        random.next();
    }
    random
}

pub(super) fn key(number: u64) -> Vec<u8> {
    [PREFIX, number.to_string().as_bytes()].concat()
}

/// The address at which the other nodes connect to a node. The simulated network does not use it.
pub(super) fn address(node: NodeId) -> String {
    format!("node-{node}:7500")
}

/// The pace at which the configuration changes, and the node with the previous release. In most runs there is
/// neither. They have their own random numbers, so that the rest of a plan does not depend on them.
fn changes(seed: u64, m: u8) -> (Option<Moment>, Option<OlderPlan>) {
    let mut random = random_of(seed ^ 0xc4a9);
    let pause = random.of(&[50, 200, 600]) * MILLISECOND;
    let (host, until) = (random.below(u64::from(m)) as Host, random.below(4 * SECOND));
    let older = OlderPlan { host, version: VERSION, until };
    let changes = Some(pause).filter(|_| m > 1 && random.below(4) == 0);
    (changes, changes.and(Some(older)).filter(|_| random.below(3) == 0))
}

fn settings(random: &mut Random, nodes: NodeSet) -> NodeSettings {
    let disk_stall = Duration::from_millis(random.of(&[200, 500, 2000, 2000]));
    NodeSettings {
        uncommitted_bytes_max: random.of(&[4, 64, 1024]) as usize * 1024,
        window_bytes_max: random.of(&[1, 8, 64]) as usize * 1024,
        tail_bytes_max: random.of(&[0, 1, 8, 64]) as usize * 1024,
        checkpoint_interval_bytes: random.of(&[4, 16, 64]) << 10,
        log_retention_bytes: random.of(&[0, 8, 64, 16 << 10]) << 10,
        watch_history_bytes: random.of(&[2, 16, 1024]) as usize * 1024,
        lease: random.of(&[None, None, None, Some(Duration::from_millis(300))]),
        disk_stall,
        disk_timeout: disk_stall * 3,
        replica_addresses: nodes.iter().map(|node| (node, address(node))).collect(),
        ..NodeSettings::new(nodes)
    }
}
