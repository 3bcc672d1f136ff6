//! Finds out the conditions under which a report is made.
//!
//! If the machine does not reveal a fact, the report has "unknown", null or 0 in its place. Gathering the
//! facts takes less than a second, and at most five on a slow or busy machine. Each further data directory
//! adds up to two. It fails only if nodes could not run either: if a data directory cannot be written to, or if local connections fail.
//!
//! The resources that a run used are in [`crate::systems::resources`]. The plan has the details of load and faults.

mod machine;
mod probe;

use std::fs;
use std::path::Path;
use std::time::SystemTime;

use anyhow::Context;
use quorate_server::support::machine::Mount;

use super::directories::DataDirs;
use crate::model::failure::Failure;
use crate::model::report::{Disk, Environment, FsyncProbe, LoopbackProbe, TimerProbe};

/// Text that a report has in place of a fact that the machine does not reveal.
const UNKNOWN: &str = "unknown";

impl Environment {
    /// Gathers facts about the machine, and measures how long a sync, a round trip and a short sleep take.
    /// Fails if nothing can be written to one of `data_dirs`, or if loopback connections do not work.
    pub fn gather(data_dirs: &DataDirs) -> Result<Self, Failure> {
        let system = rustix::system::uname();
        let cpuinfo = read("/proc/cpuinfo");
        let disks = inspect_disks(data_dirs)?;
        let Disk { data_dir, file_system, mount_device, mount_options, fsync } = disks[0].clone();
        Ok(Self {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            commit: env!("QUORATE_COMMIT").to_owned(),
            dirty: env!("QUORATE_DIRTY").parse().ok(),
            rustc: env!("QUORATE_RUSTC").to_owned(),
            profile: if cfg!(debug_assertions) { "debug" } else { env!("HARNESS_PROFILE") }.to_owned(),
            opt_level: Some(env!("HARNESS_OPT_LEVEL").to_owned()),
            time: utc(SystemTime::now()),
            os: system.sysname().to_string_lossy().into_owned(),
            kernel: system.release().to_string_lossy().into_owned(),
            cpu: machine::cpu_model(&cpuinfo),
            cpu_governor: text_or_unknown(&read("/sys/devices/system/cpu/cpu0/cpufreq/scaling_governor")),
            cores: std::thread::available_parallelism().map_or(0, usize::from),
            memory_bytes: machine::memory_bytes(&read("/proc/meminfo")),
            virtual_machine: machine::is_virtual(&cpuinfo),
            machine: text_or_unknown(&format!(
                "{} {}",
                read("/sys/class/dmi/id/sys_vendor").trim(),
                read("/sys/class/dmi/id/product_name").trim()
            )),
            data_dir,
            file_system,
            mount_device,
            mount_options,
            fsync,
            node_disks: if disks.len() > 1 { disks } else { Vec::new() },
            loopback: LoopbackProbe::measure().context(
                "no connection can be made over 127.0.0.1, which the nodes use: \
                 bring up the loopback interface of this machine",
            )?,
            timer: TimerProbe::measure(),
        })
    }
}

/// Inspects the disks one after the other, as they may share a device. A directory that several nodes have is
/// inspected once.
fn inspect_disks(data_dirs: &DataDirs) -> Result<Vec<Disk>, Failure> {
    let mut disks: Vec<Disk> = Vec::new();
    for path in data_dirs.paths() {
        let path = fs::canonicalize(path).unwrap_or_else(|_| path.clone());
        let known = disks.iter().find(|disk| Path::new(&disk.data_dir) == path).cloned();
        disks.push(known.map_or_else(|| inspect_disk(&path), Ok)?);
    }
    Ok(disks)
}

fn inspect_disk(data_dir: &Path) -> Result<Disk, Failure> {
    let unknown = || UNKNOWN.to_owned();
    let mount = Mount::at(data_dir).unwrap_or_else(|| Mount {
        file_system: unknown(),
        device: unknown(),
        options: unknown(),
    });
    let fsync = FsyncProbe::measure(data_dir)
        .map_err(|error| Failure::WrongUse(format!("--data-dir {}: {error:#}", data_dir.display())))?;
    Ok(Disk {
        data_dir: data_dir.display().to_string(),
        file_system: mount.file_system,
        mount_device: mount.device,
        mount_options: mount.options,
        fsync,
    })
}

/// Reads a file that the kernel provides. Empty if it cannot be read.
fn read(path: &str) -> String {
    fs::read_to_string(path).unwrap_or_default()
}

/// The trimmed text, or "unknown" if it is empty.
fn text_or_unknown(text: &str) -> String {
    let text = text.trim();
    if text.is_empty() { UNKNOWN } else { text }.to_owned()
}

/// Formats a point in time by RFC 3339 in UTC: `2026-11-22T17:02:57Z`.
pub fn utc(time: SystemTime) -> String {
    jiff::Timestamp::try_from(time).unwrap_or_default().strftime("%FT%TZ").to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::report::sample::environment;

    #[test]
    fn this_machine_tells_about_itself() {
        let directory = tempfile::tempdir().unwrap();
        let here = Environment::gather(&DataDirs::shared(directory.path())).unwrap();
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
        let nowhere = Environment::gather(&DataDirs::shared("/proc/self/no/such"));
        let Err(Failure::WrongUse(advice)) = nowhere else { panic!("{nowhere:?}") };
        assert!(advice.starts_with("--data-dir /proc/self/no/such: nothing can be written"), "{advice}");
    }

    #[test]
    fn what_the_machine_does_not_tell_is_unknown() {
        assert_eq!([" \n", "performance\n", ""].map(text_or_unknown), ["unknown", "performance", "unknown"]);
        assert_eq!(read("/no/such/file"), "");
    }

    #[test]
    fn an_environment_reads_back_from_its_json() {
        let json = serde_json::to_string(&environment()).unwrap();
        assert_eq!(serde_json::from_str::<Environment>(&json).unwrap(), environment());
    }

    #[test]
    fn times_are_written_in_utc() {
        let time = SystemTime::UNIX_EPOCH + std::time::Duration::from_millis(1_795_366_977_900);
        assert_eq!(utc(time), "2026-11-22T17:02:57Z");
    }
}
