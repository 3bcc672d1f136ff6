//! The conditions under which a report was made: the code, the machine, the disk, and the cost of a sync, a
//! round trip and a short sleep.

use quorate_server::support::machine::is_in_memory;
use serde::{Deserialize, Serialize};

use crate::model::units::{listed, show_us};

/// The conditions under which a report was made.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Environment {
    /// Version of the harness and its servers.
    pub version: String,
    /// Full hash of the commit that the harness was built from. "unknown" if it was not built in a git
    /// checkout.
    pub commit: String,
    /// Whether tracked files had uncommitted changes when the harness was built. Changes to files other than
    /// source files and manifests may be missed. Null if the commit is unknown.
    pub dirty: Option<bool>,
    /// The compiler, as `rustc --version` names it.
    pub rustc: String,
    /// Cargo's profile, such as "dist" or "release". It is "debug" with debug assertions, whose results mean little.
    /// Before release 0.1.4, every other profile was called "release".
    pub profile: String,
    /// The `opt-level` of the harness's own code, which has the clients of other stores. None before release 0.1.4.
    #[serde(default)]
    pub opt_level: Option<String>,
    /// When the harness started, in UTC.
    pub time: String,
    /// The operating system.
    pub os: String,
    /// Release of the kernel.
    pub kernel: String,
    /// Model of the processors.
    pub cpu: String,
    /// Frequency governor of the first processor: "performance", "powersave" and the like. "unknown" if the
    /// system does not control the frequency, as in most virtual machines.
    pub cpu_governor: String,
    /// How many processors the harness and its nodes may use.
    pub cores: usize,
    /// Memory of the machine, in bytes.
    pub memory_bytes: u64,
    /// Whether this is a virtual machine, which may share its processors with others. Null if unknown: only
    /// x86 processors say so.
    pub virtual_machine: Option<bool>,
    /// Maker and name of the machine, as its firmware gives them.
    pub machine: String,
    /// The directory in which the nodes keep their data. If there are `node_disks`, this field and the next four
    /// describe the disk of node 1.
    pub data_dir: String,
    /// Type of the file system that holds the nodes' data.
    pub file_system: String,
    /// The device that holds the nodes' data. File systems without a device, such as tmpfs, give a name of
    /// their own instead.
    pub mount_device: String,
    /// Options of the mount that holds the nodes' data: first those of the mount point, then those of its
    /// file system.
    pub mount_options: String,
    /// Cost of a sync in the directory of the nodes' data.
    pub fsync: FsyncProbe,
    /// The disk of each node, node 1 first. Empty if one directory was given for all nodes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub node_disks: Vec<Disk>,
    /// Cost of a round trip between two threads of this machine.
    pub loopback: LoopbackProbe,
    /// How late a sleeping thread wakes up.
    pub timer: TimerProbe,
}

impl Environment {
    /// The disk of each node, or the one disk that all nodes share.
    pub fn disks(&self) -> Vec<Disk> {
        if !self.node_disks.is_empty() {
            return self.node_disks.clone();
        }
        let Self { data_dir, file_system, mount_device, mount_options, fsync, .. } = self.clone();
        vec![Disk { data_dir, file_system, mount_device, mount_options, fsync }]
    }

    /// A fact about the disks: `ext4` if it is the same for all nodes, or else `ext4, xfs and ext4`, in their order.
    pub fn of_disks(&self, fact: impl Fn(&Disk) -> String) -> String {
        let mut facts: Vec<_> = self.disks().iter().map(fact).collect();
        if facts.iter().all(|fact| *fact == facts[0]) {
            facts.truncate(1);
        }
        listed(&facts)
    }

    /// The median time of a sync in words: `120 µs`, or `120 µs to 2.00 ms` from the fastest to the slowest disk.
    pub fn sync_time(&self) -> String {
        let mut medians_us: Vec<_> = self.disks().iter().map(|disk| disk.fsync.p50_us).collect();
        medians_us.sort_unstable();
        let [fastest, slowest] = [medians_us[0], medians_us[medians_us.len() - 1]].map(show_us);
        if fastest == slowest { fastest } else { format!("{fastest} to {slowest}") }
    }
}

/// A directory for the data of nodes, and the file system that holds it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Disk {
    /// The directory.
    pub data_dir: String,
    /// Type of the file system.
    pub file_system: String,
    /// Its device. File systems without a device, such as tmpfs, give a name of their own instead.
    pub mount_device: String,
    /// Options of the mount: first those of the mount point, then those of its file system.
    pub mount_options: String,
    /// Cost of a sync in the directory.
    pub fsync: FsyncProbe,
}

impl Disk {
    /// Whether the data is in memory, where a sync costs nothing.
    pub fn is_in_memory(&self) -> bool {
        is_in_memory(&self.file_system)
    }

    /// Advice for the user if the data is in memory.
    pub(crate) fn memory_warning(&self) -> Option<String> {
        let Self { data_dir, file_system, .. } = self;
        self.is_in_memory().then(|| {
            format!("{data_dir} is in memory ({file_system}), where a sync costs nothing: choose a --data-dir on a disk")
        })
    }
}

/// Times of writing 4 KiB over existing blocks and syncing them (fdatasync).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FsyncProbe {
    /// Number of syncs that were measured.
    pub syncs: usize,
    /// 10th percentile, in microseconds: about what a sync takes on an idle machine.
    pub p10_us: u64,
    /// Median, in microseconds.
    pub p50_us: u64,
    /// 90th percentile, in microseconds.
    pub p90_us: u64,
    /// 99th percentile, in microseconds.
    pub p99_us: u64,
    /// Longest, in microseconds.
    pub max_us: u64,
    /// Whether the medians of two successive rounds of syncs differed by at most 15 %. If not, the times are
    /// those of the last round, and syncs may be much slower or faster at other times. If the median is far
    /// above the 10th percentile, the disk or the processors were busy during the measurement.
    pub settled: bool,
}

/// Times of round trips between two threads: 130 bytes and back, over a TCP connection on 127.0.0.1 with
/// TCP_NODELAY.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LoopbackProbe {
    /// Number of round trips.
    pub round_trips: usize,
    /// 10th percentile, in microseconds: about what a round trip takes on an idle machine.
    pub p10_us: u64,
    /// Median, in microseconds.
    pub p50_us: u64,
    /// 99th percentile, in microseconds.
    pub p99_us: u64,
}

/// How late a thread woke up after it had asked to sleep for one millisecond.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TimerProbe {
    /// Number of sleeps.
    pub sleeps: usize,
    /// Median, in microseconds.
    pub p50_us: u64,
    /// 99th percentile, in microseconds.
    pub p99_us: u64,
}
