//! Memory, disk space and file descriptors stay within their bounds, whatever a process has been through.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::{fmt, fs};

use bench_harness::systems::quorate::cluster::Cluster;
use quorate_client::{Index, Role, Status};

use crate::endurance::MIB;
use crate::endurance::journal::{Journal, Violation};
use crate::endurance::plan::Plan;

/// The resident memory that a node may take beyond 1.15 times its limit:
///
/// | MiB | for |
/// |---|---|
/// | 64 | entries that are not committed yet |
/// | 16 | entries that are kept for followers |
/// | 16 | entries on their way, 8 MiB for each follower |
/// | 4 | the history for watches, as the plan sets it |
/// | 12 | checkpoints that are written, sent or received |
/// | 8 | requests, answers and sessions of a few clients |
/// | 8 | code and stacks |
const ALLOWANCE_MIB: u64 = 128;

/// The proxy keeps no data, and has at most a few MiB of commands under way.
const PROXY_MEMORY_MIB_MAX: u64 = 96;

/// For the connections of a dozen clients, the links, and files other than the segments of the log.
const DESCRIPTORS_MAX: u64 = 96;

/// Disk space that does not depend on the size of the store: padding, and the log while a checkpoint is late.
const DISK_ALLOWANCE_MIB: u64 = 128;

const CHECKPOINT: &str = "checkpoint of the leader";
const NEARLY_FULL: &str = "store at 70 to 90 %";

pub(crate) struct Resources<'a> {
    journal: &'a Journal,
    memory: Gauge,
    proxy_memory: Gauge,
    disk: Gauge,
    descriptors: Gauge,
    lives: BTreeMap<u8, Life>,
    checkpoint: Index,
}

/// What is known about the present process of a node. It tells the causes of too much memory apart.
#[derive(Default)]
struct Life {
    is_restarted: bool,
    estimate_mib_max: u64,
}

struct Gauge {
    kind: Violation,
    unit: &'static str,
    bound: u64,
    peak: u64,
    peak_holder: String,
    /// The processes that have exceeded the bound. Each is reported once.
    reported: BTreeSet<u32>,
}

impl<'a> Resources<'a> {
    pub(crate) fn new(plan: Plan, journal: &'a Journal) -> Self {
        journal.require("seen", &[CHECKPOINT, NEARLY_FULL]);
        let (limit_mib, segment_mib) = (plan.memory_bytes() / MIB, plan.segment_bytes() / MIB);
        // The manual's plan, for data as large as the limit. Its fixed part would hide any waste of a small store. There,
        // a segment each is kept for followers, partly dropped, partly filled, and prepared.
        let disk_mib = (4 * limit_mib + 512).min(6 * limit_mib + 4 * segment_mib + DISK_ALLOWANCE_MIB);
        // Unoptimised programs have much more code, and their queues are longer.
        let allowance_mib = if plan.is_sample() { 2 * ALLOWANCE_MIB } else { ALLOWANCE_MIB };
        Self {
            journal,
            memory: Gauge::new(Violation::Memory, "MiB resident", limit_mib * 115 / 100 + allowance_mib),
            proxy_memory: Gauge::new(Violation::Memory, "MiB resident", PROXY_MEMORY_MIB_MAX),
            disk: Gauge::new(Violation::Disk, "MiB on disk", disk_mib),
            descriptors: Gauge::new(Violation::Descriptors, "descriptors", DESCRIPTORS_MAX),
            lives: BTreeMap::new(),
            checkpoint: 0,
        }
    }

    pub(crate) fn restarted(&mut self, node: u8) {
        self.lives.insert(node, Life { is_restarted: true, ..Life::default() });
    }

    /// Notes what a node says about itself.
    pub(crate) fn note(&mut self, status: &Status<'_>) {
        let life = self.lives.entry(status.node.get()).or_default();
        life.estimate_mib_max = life.estimate_mib_max.max(status.memory_bytes / MIB);
        if status.role != Role::Leader {
            return;
        }
        if (70..90).contains(&(100 * status.memory_bytes / status.memory_bytes_max)) {
            self.journal.count("seen", NEARLY_FULL);
        }
        if status.checkpoint > self.checkpoint {
            self.checkpoint = status.checkpoint;
            self.journal.count("seen", CHECKPOINT);
        }
    }

    pub(crate) fn check_node(&mut self, cluster: &Cluster, node: u8) {
        let Some(id) = cluster.process_id(node) else { return };
        let Life { is_restarted, estimate_mib_max } = *self.lives.entry(node).or_default();
        let name = format!("node {node}, {}", if is_restarted { "restarted" } else { "never restarted" });
        let name = format!("{name}, whose estimate was at most {estimate_mib_max} MiB");
        self.check_process(id, &name, &cluster.data_directory(node));
    }

    pub(crate) fn check_process(&mut self, id: u32, name: &str, data: &Path) {
        self.memory.check(self.journal, id, name, resident_mib_peak(id));
        self.disk.check(self.journal, id, name, disk_bytes(data) / MIB);
        self.descriptors.check(self.journal, id, name, descriptors(id));
    }

    pub(crate) fn check_proxy(&mut self, id: u32) {
        self.proxy_memory.check(self.journal, id, "the proxy", resident_mib_peak(id));
        self.descriptors.check(self.journal, id, "the proxy", descriptors(id));
    }
}

impl fmt::Display for Resources<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for gauge in [&self.memory, &self.proxy_memory, &self.disk, &self.descriptors] {
            writeln!(f, "    peak: {}", gauge.words(gauge.peak, &gauge.peak_holder))?;
        }
        Ok(())
    }
}

impl Gauge {
    fn new(kind: Violation, unit: &'static str, bound: u64) -> Self {
        Self { kind, unit, bound, peak: 0, peak_holder: String::new(), reported: BTreeSet::new() }
    }

    fn check(&mut self, journal: &Journal, process: u32, holder: &str, amount: u64) {
        if amount > self.peak {
            (self.peak, self.peak_holder) = (amount, holder.to_owned());
        }
        if amount > self.bound && self.reported.insert(process) {
            journal.violation(self.kind, self.words(amount, holder));
        }
    }

    fn words(&self, amount: u64, holder: &str) -> String {
        format!("{amount} of {} {} at {holder}", self.bound, self.unit)
    }
}

/// The kernel keeps the peak, so none is missed between two looks. A process that has just ended has none.
fn resident_mib_peak(process: u32) -> u64 {
    status_figure(process, "VmHWM:").div_ceil(1024)
}

/// A number from the kernel's status of a process. Memory is in KiB.
pub(crate) fn status_figure(process: u32, label: &str) -> u64 {
    let status = fs::read_to_string(format!("/proc/{process}/status")).unwrap();
    let figure = status.lines().find_map(|line| line.strip_prefix(label)?.split_whitespace().next());
    figure.map_or(0, |figure| figure.parse().unwrap())
}

/// Leaves out one descriptor for each segment or spare, as the bound on the disk covers those. The kernel adds
/// "(deleted)" to the name of a removed segment, so that one counts.
pub(crate) fn descriptors(process: u32) -> u64 {
    let open = fs::read_dir(format!("/proc/{process}/fd")).into_iter().flatten().flatten();
    let names: Vec<_> =
        open.flat_map(|link| fs::read_link(link.path())).map(|name| name.into_os_string()).collect();
    let is_segment = |path: &Path| {
        path.parent().is_some_and(|parent| parent.ends_with("log"))
            && path.extension().is_some_and(|extension| extension == "log" || extension == "tmp")
    };
    let segments: BTreeSet<_> = names.iter().filter(|name| is_segment(Path::new(name))).collect();
    (names.len() - segments.len()) as u64
}

/// Files may vanish while they are counted.
pub(crate) fn disk_bytes(directory: &Path) -> u64 {
    let bytes = |file: fs::DirEntry| match file.metadata() {
        Ok(metadata) if metadata.is_dir() => disk_bytes(&file.path()),
        metadata => metadata.map_or(0, |metadata| metadata.blocks() * 512),
    };
    fs::read_dir(directory).into_iter().flatten().flatten().map(bytes).sum()
}
