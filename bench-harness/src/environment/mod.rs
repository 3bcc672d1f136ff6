//! The conditions under which a report was made: the code, the machine, the system, the disk, and the cost of
//! a sync, a round trip and a short sleep.
//!
//! If the machine does not reveal a fact, the report has "unknown", null or 0 in its place. Gathering the
//! facts takes less than a second, and at most five on a slow or busy machine. It fails only if nodes could
//! not run either: if the data directory cannot be written to, or if local connections fail.
//!
//! The resources that a run used are in [`crate::resources`]. The plan has the details of load and faults.

mod machine;
mod probe;
mod utc;

use std::fs;
use std::path::Path;
use std::time::SystemTime;

use anyhow::Context;
use quorate_server::machine::{Mount, is_in_memory};
use serde::{Deserialize, Serialize};

use crate::failure::Failure;

pub use probe::{FsyncProbe, LoopbackProbe, TimerProbe};
pub use utc::utc;

/// Text that a report has in place of a fact that the machine does not reveal.
const UNKNOWN: &str = "unknown";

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
    /// "release" or "debug". A debug build is slow, so its results mean little.
    pub profile: String,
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
    /// Gathers facts about the machine, and measures how long a sync, a round trip and a short sleep take.
    /// Fails if nothing can be written to `data_dir`, or if loopback connections do not work.
    pub fn gather(data_dir: &Path) -> Result<Self, Failure> {
        let system = rustix::system::uname();
        let data_dir = fs::canonicalize(data_dir).unwrap_or_else(|_| data_dir.to_owned());
        let cpuinfo = read("/proc/cpuinfo");
        let unknown = || UNKNOWN.to_owned();
        let mount = Mount::at(&data_dir).unwrap_or_else(|| Mount {
            file_system: unknown(),
            device: unknown(),
            options: unknown(),
        });
        Ok(Self {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            commit: env!("QUORATE_COMMIT").to_owned(),
            dirty: env!("QUORATE_DIRTY").parse().ok(),
            rustc: env!("QUORATE_RUSTC").to_owned(),
            profile: if cfg!(debug_assertions) { "debug" } else { "release" }.to_owned(),
            time: utc(SystemTime::now()),
            os: system.sysname().to_string_lossy().into_owned(),
            kernel: system.release().to_string_lossy().into_owned(),
            cpu: machine::cpu_model(&cpuinfo),
            cpu_governor: known(&read("/sys/devices/system/cpu/cpu0/cpufreq/scaling_governor")),
            cores: std::thread::available_parallelism().map_or(0, usize::from),
            memory_bytes: machine::memory_bytes(&read("/proc/meminfo")),
            virtual_machine: machine::is_virtual(&cpuinfo),
            machine: known(&format!(
                "{} {}",
                read("/sys/class/dmi/id/sys_vendor").trim(),
                read("/sys/class/dmi/id/product_name").trim()
            )),
            file_system: mount.file_system,
            mount_device: mount.device,
            mount_options: mount.options,
            fsync: FsyncProbe::measure(&data_dir).map_err(|error| {
                Failure::WrongUse(format!("--data-dir {}: {error:#}", data_dir.display()))
            })?,
            loopback: LoopbackProbe::measure().context(
                "no connection can be made over 127.0.0.1, which the nodes use: \
                 bring up the loopback interface of this machine",
            )?,
            timer: TimerProbe::measure(),
            data_dir: data_dir.display().to_string(),
        })
    }

    /// Whether the nodes' data is in memory, where a sync costs nothing.
    pub fn data_is_in_memory(&self) -> bool {
        is_in_memory(&self.file_system)
    }
}

/// Reads a file that the kernel provides. Empty if it cannot be read.
fn read(path: &str) -> String {
    fs::read_to_string(path).unwrap_or_default()
}

/// The trimmed text, or "unknown" if it is empty.
fn known(text: &str) -> String {
    let text = text.trim();
    if text.is_empty() { UNKNOWN } else { text }.to_owned()
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Made-up conditions for tests.
    pub(crate) fn environment() -> Environment {
        Environment {
            version: "0.1.0".to_owned(),
            commit: "0123456789abcdef0123456789abcdef01234567".to_owned(),
            dirty: Some(false),
            rustc: "rustc 1.95.0".to_owned(),
            profile: "release".to_owned(),
            time: "2026-11-22T17:02:57Z".to_owned(),
            os: "Linux".to_owned(),
            kernel: "6.1.0".to_owned(),
            cpu: "Fast CPU".to_owned(),
            cpu_governor: "performance".to_owned(),
            cores: 2,
            memory_bytes: 8 << 30,
            virtual_machine: Some(false),
            machine: "Maker Model 1".to_owned(),
            data_dir: "/data".to_owned(),
            file_system: "ext4".to_owned(),
            mount_device: "/dev/vda".to_owned(),
            mount_options: "rw,relatime".to_owned(),
            fsync: FsyncProbe {
                syncs: 400,
                p10_us: 100,
                p50_us: 120,
                p90_us: 180,
                p99_us: 800,
                max_us: 1_200,
                settled: true,
            },
            loopback: LoopbackProbe { round_trips: 2_000, p10_us: 40, p50_us: 50, p99_us: 90 },
            timer: TimerProbe { sleeps: 200, p50_us: 60, p99_us: 120 },
        }
    }

    #[test]
    fn this_machine_tells_about_itself() {
        let directory = tempfile::tempdir().unwrap();
        let here = Environment::gather(directory.path()).unwrap();
        let is_hash = |text: &str| text.len() >= 40 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        assert!(here.commit == UNKNOWN || is_hash(&here.commit), "{}", here.commit);
        assert_eq!(here.dirty.is_some(), here.commit != UNKNOWN);
        assert!(here.rustc.starts_with("rustc "), "{}", here.rustc);
        assert!(here.cores > 0 && here.memory_bytes > 0 && here.file_system != UNKNOWN, "{here:?}");
        assert!(here.mount_options.starts_with('r'), "rw or ro: {}", here.mount_options);
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0, "the probes leave nothing behind");
    }

    #[test]
    fn a_data_directory_that_takes_nothing_is_wrong_use() {
        let nowhere = Environment::gather(Path::new("/proc/self/no/such"));
        let Err(Failure::WrongUse(advice)) = nowhere else { panic!("{nowhere:?}") };
        assert!(advice.starts_with("--data-dir /proc/self/no/such: nothing can be written"), "{advice}");
    }

    #[test]
    fn what_the_machine_does_not_tell_is_unknown() {
        assert_eq!([" \n", "performance\n", ""].map(known), ["unknown", "performance", "unknown"]);
        assert_eq!(read("/no/such/file"), "");
    }

    #[test]
    fn an_environment_reads_back_from_its_json() {
        let json = serde_json::to_string(&environment()).unwrap();
        assert_eq!(serde_json::from_str::<Environment>(&json).unwrap(), environment());
    }
}
