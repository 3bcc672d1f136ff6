//! The machine's memory, processors and other properties. A replica's default settings and guarantees depend
//! on them.
//!
//! All values come from files that Linux offers. On other systems, and where a file cannot be read, the value
//! is unknown and the caller decides what to do.

mod mount;
mod promises;

use std::fs;
use std::path::Path;

pub use mount::{Mount, is_in_memory};
pub(crate) use promises::{BOOT_ID, caveats};

/// Bytes of memory that this process may use: the machine's memory, or less if a control group (version 1 or
/// 2) limits it. `None` if the system does not report it.
///
/// A control group's soft limit counts, too: above it the kernel reclaims memory and slows the process down.
pub fn memory_bytes() -> Option<u64> {
    memory_bytes_by(&read)
}

/// Whether this process's control group, or one above it, is limited to less than two processors. Busy
/// polling does harm under such a limit: the polling thread takes more than half of the group's processor
/// time, and when that time is used up, the kernel pauses all threads of the process.
pub(crate) fn is_processor_limited() -> bool {
    is_processor_limited_by(&read)
}

/// The largest number of connections that may wait at one socket to be accepted. `None` if the system does
/// not report it.
pub(crate) fn connections_waiting_max() -> Option<u32> {
    read("/proc/sys/net/core/somaxconn")?.trim().parse().ok()
}

fn read(path: &str) -> Option<String> {
    fs::read_to_string(path).ok()
}

fn memory_bytes_by(read: &dyn Fn(&str) -> Option<String>) -> Option<u64> {
    let machine = read("/proc/meminfo").and_then(|text| total_bytes(&text));
    let files = groups(read, "memory").into_iter().flat_map(|group| match group {
        Group::Version2(group) => vec![format!("{group}/memory.max"), format!("{group}/memory.high")],
        Group::Version1(group) => vec![format!("{group}/memory.limit_in_bytes")],
    });
    // Control groups without a limit do not change the result. Version 2 reports `max`, which is not a
    // number, and version 1 reports a number larger than any memory.
    files.filter_map(|file| read(&file)?.trim().parse().ok()).chain(machine).min()
}

fn is_processor_limited_by(read: &dyn Fn(&str) -> Option<String>) -> bool {
    let limits = groups(read, "cpu").into_iter().filter_map(|group| match group {
        Group::Version2(group) => read(&format!("{group}/cpu.max")),
        Group::Version1(group) => {
            let [quota, period] = ["quota", "period"].map(|name| read(&format!("{group}/cpu.cfs_{name}_us")));
            Some(format!("{} {}", quota?, period?))
        }
    });
    limits.filter_map(|limit| processors(&limit)).any(|processors| processors < 2.0)
}

/// Reads how many processors a control group may use. `limit` has two numbers: the microseconds of processor
/// time that the group may use in each period, and the length of a period. Without a limit, the first number
/// is `max` in version 2, and -1 in version 1.
fn processors(limit: &str) -> Option<f64> {
    let mut numbers = limit.split_whitespace().map(str::parse::<u32>);
    let (quota, period) = (numbers.next()?.ok()?, numbers.next()?.ok()?);
    Some(f64::from(quota) / f64::from(period))
}

/// Reads the line `MemTotal:  16384256 kB`.
fn total_bytes(meminfo: &str) -> Option<u64> {
    let total = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    total.trim().strip_suffix("kB")?.trim().parse::<u64>().ok()?.checked_mul(1024)
}

/// A directory that may hold the limits of a control group.
enum Group {
    Version1(String),
    Version2(String),
}

/// The control groups of this process for `controller`, such as `memory`, and all groups above them.
fn groups(read: &dyn Fn(&str) -> Option<String>, controller: &str) -> Vec<Group> {
    let groups = read("/proc/self/cgroup").unwrap_or_default();
    groups.lines().flat_map(|line| groups_of(line, controller)).collect()
}

/// Reads a line `number:controllers:/path` of /proc/self/cgroup. If the line names no controllers, the group
/// belongs to version 2. A container may have only the files of the root group, whatever the path says. So
/// the result also has all groups above the path.
fn groups_of(line: &str, controller: &str) -> Vec<Group> {
    let mut parts = line.splitn(3, ':').skip(1);
    let (Some(controllers), Some(path)) = (parts.next(), parts.next()) else { return Vec::new() };
    let (roots, group): (_, fn(String) -> Group) = if controllers.is_empty() {
        (["/sys/fs/cgroup".to_owned(), "/sys/fs/cgroup/unified".to_owned()], Group::Version2)
    } else if controllers.split(',').any(|present| present == controller) {
        // Controllers that are mounted together share a directory, whose name lists all of them:
        // `cpu,cpuacct`. Usually there is also a link for each controller.
        ([controller, controllers].map(|name| format!("/sys/fs/cgroup/{name}")), Group::Version1)
    } else {
        return Vec::new();
    };
    let paths = Path::new(path).ancestors().map(|path| path.to_str().expect("it was text"));
    let directories =
        paths.flat_map(|path| roots.iter().map(move |root| format!("{root}{}", path.trim_end_matches('/'))));
    directories.map(group).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;
    const MEMINFO: &str = "MemTotal:       16777216 kB\nMemFree:         1024 kB\nMemAvailable:  4096 kB\n";

    fn file(files: &[(&str, &str)], path: &str) -> Option<String> {
        files.iter().find(|(name, _)| *name == path).map(|(_, text)| (*text).to_owned())
    }

    fn found(files: &[(&str, &str)]) -> Option<u64> {
        memory_bytes_by(&|path| file(files, path))
    }

    fn is_limited(files: &[(&str, &str)]) -> bool {
        is_processor_limited_by(&|path| file(files, path))
    }

    #[test]
    fn without_a_control_group_it_is_the_machines() {
        assert_eq!(found(&[("/proc/meminfo", MEMINFO)]), Some(16 * GIB));
    }

    #[test]
    fn the_lowest_limit_of_a_group_and_those_above_it_counts() {
        let group = |text| ("/sys/fs/cgroup/system.slice/quorate.service/memory.max", text);
        let above = |text| ("/sys/fs/cgroup/system.slice/memory.max", text);
        let files = |own, parent| {
            let path = ("/proc/self/cgroup", "0::/system.slice/quorate.service\n");
            found(&[("/proc/meminfo", MEMINFO), path, group(own), above(parent)])
        };
        assert_eq!(files("2147483648\n", "max\n"), Some(2 * GIB));
        assert_eq!(files("max\n", "4294967296\n"), Some(4 * GIB));
        assert_eq!(files("2147483648\n", "1073741824\n"), Some(GIB));
        assert_eq!(files("max\n", "max\n"), Some(16 * GIB));
        assert_eq!(files("68719476736\n", "max\n"), Some(16 * GIB), "more than there is");
    }

    #[test]
    fn a_container_sees_its_group_at_the_root() {
        let path = ("/proc/self/cgroup", "0::/\n");
        let limit = ("/sys/fs/cgroup/memory.max", "1073741824\n");
        assert_eq!(found(&[("/proc/meminfo", MEMINFO), path, limit]), Some(GIB));
        let path = ("/proc/self/cgroup", "5:cpu,memory:/docker/0a1b\n1:name=systemd:/docker/0a1b\n0::/\n");
        let limit = ("/sys/fs/cgroup/memory/memory.limit_in_bytes", "536870912\n");
        assert_eq!(found(&[("/proc/meminfo", MEMINFO), path, limit]), Some(GIB / 2));
    }

    #[test]
    fn version_1_counts_only_the_group_of_the_memory_controller() {
        let path = ("/proc/self/cgroup", "9:cpuset:/other\n4:memory:/user/app\n");
        let own = ("/sys/fs/cgroup/memory/user/app/memory.limit_in_bytes", "9223372036854771712\n");
        let above = ("/sys/fs/cgroup/memory/user/memory.limit_in_bytes", "3221225472\n");
        let other = ("/sys/fs/cgroup/memory/other/memory.limit_in_bytes", "1\n");
        assert_eq!(found(&[("/proc/meminfo", MEMINFO), path, own, above, other]), Some(3 * GIB));
    }

    #[test]
    fn a_soft_limit_counts_as_a_limit() {
        let path = ("/proc/self/cgroup", "0::/system.slice/quorate.service\n");
        let group = "/sys/fs/cgroup/system.slice/quorate.service";
        let (soft, hard) = (format!("{group}/memory.high"), format!("{group}/memory.max"));
        let files = [("/proc/meminfo", MEMINFO), path, (&soft, "1073741824\n"), (&hard, "2147483648\n")];
        assert_eq!(found(&files), Some(GIB));
        assert_eq!(found(&[("/proc/meminfo", MEMINFO), path, (&soft, "max\n")]), Some(16 * GIB));
    }

    #[test]
    fn a_processor_is_limited_by_the_group_or_one_above_it() {
        let path = ("/proc/self/cgroup", "0::/kubepods/pod/container\n");
        let own = |text| ("/sys/fs/cgroup/kubepods/pod/container/cpu.max", text);
        let above = |text| ("/sys/fs/cgroup/kubepods/cpu.max", text);
        assert!(!is_limited(&[path, own("max 100000\n"), above("max 100000\n")]));
        assert!(is_limited(&[path, own("150000 100000\n"), above("max 100000\n")]));
        assert!(
            !is_limited(&[path, own("400000 100000\n"), above("800000 100000\n")]),
            "there is room for a busy thread"
        );
        assert!(is_limited(&[path, own("max 100000\n"), above("25000 50000\n")]));
        let root = [("/proc/self/cgroup", "0::/\n"), ("/sys/fs/cgroup/cpu.max", "50000 100000\n")];
        assert!(is_limited(&root), "a container sees its group at the root");
    }

    #[test]
    fn version_1_has_the_limit_of_a_processor_in_another_file() {
        let path = ("/proc/self/cgroup", "4:cpu,cpuacct:/docker/0a1b\n9:cpuset:/other\n");
        for root in ["/sys/fs/cgroup/cpu", "/sys/fs/cgroup/cpu,cpuacct", "/sys/fs/cgroup/cpu/docker/0a1b"] {
            let [quota, period] = ["quota", "period"].map(|name| format!("{root}/cpu.cfs_{name}_us"));
            let limited_to = |time| is_limited(&[path, (&quota, time), (&period, "100000\n")]);
            assert!(limited_to("50000\n"), "{root}");
            assert!(!limited_to("-1\n") && !limited_to("200000\n"), "{root}");
        }
    }

    #[test]
    fn what_is_not_understood_counts_as_not_there() {
        assert_eq!(found(&[]), None);
        assert_eq!(found(&[("/proc/meminfo", "MemFree: 12 kB\n")]), None);
        let files = [("/proc/meminfo", MEMINFO), ("/proc/self/cgroup", "nonsense\n::\n0::relative/group\n")];
        assert_eq!(found(&files), Some(16 * GIB));
        assert!(!is_limited(&[]));
        for text in ["", "much more"] {
            let limit = ("/sys/fs/cgroup/cpu.max", text);
            assert!(!is_limited(&[("/proc/self/cgroup", "0::/\n"), limit]), "{text:?}");
        }
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn this_machine_says_how_much_it_has() {
        assert!(memory_bytes().is_some_and(|bytes| bytes > 1 << 20));
    }
}
