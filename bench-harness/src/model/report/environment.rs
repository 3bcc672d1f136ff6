//! The conditions under which a report was made: the code, the machine, the disk, and the cost of a sync, a
//! round trip and a short sleep.

use quorate_server::machine::is_in_memory;
use serde::{Deserialize, Serialize};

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
    /// The directory in which the nodes keep their data.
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
    /// Cost of a round trip between two threads of this machine.
    pub loopback: LoopbackProbe,
    /// How late a sleeping thread wakes up.
    pub timer: TimerProbe,
}

impl Environment {
    /// Whether the nodes' data is in memory, where a sync costs nothing.
    pub fn data_is_in_memory(&self) -> bool {
        is_in_memory(&self.file_system)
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
