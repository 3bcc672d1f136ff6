//! Resource use of a process and its descendants, from `/proc/PID`.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};
use std::{fs, thread};

use quorate_command_line::process::Stat;

use crate::model::report::Usage;

use super::{read, seconds};

/// How long a server gets to reap a child that has ended. Redis does so ten times a second.
const REAP_TIME_MAX: Duration = Duration::from_secs(1);

/// Pause between two checks whether a child was reaped.
const REAP_POLL: Duration = Duration::from_millis(1);

/// The counters of a process at one moment. All of them count from the process's start.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Sample {
    id: u32,
    stat: Stat,
    memory: Memory,
    io: Option<Io>,
    /// Context switches of each running thread. When a thread ends, its count is lost.
    switches: BTreeMap<u32, Switches>,
}

/// Values from `/proc/PID/status`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Memory {
    rss_bytes: u64,
    rss_peak_bytes: u64,
}

/// Values from `/proc/PID/io`, which only the owner of the process may read. They include reaped children.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Io {
    storage_write_bytes: u64,
    write_call_bytes: u64,
}

/// Values from `/proc/PID/task/ID/status`. The file of the process itself covers only its first thread.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
struct Switches {
    voluntary: u64,
    involuntary: u64,
}

impl Sample {
    /// Reads the counters of a process. None if the process has ended, even if its parent has not yet waited
    /// for it.
    pub fn of(id: u32) -> Option<Self> {
        Some(Self {
            id,
            stat: Stat::of(id).filter(|stat| !stat.has_ended)?,
            memory: Memory::parse(&read(&format!("/proc/{id}/status"))?)?,
            io: read(&format!("/proc/{id}/io")).and_then(|text| Io::parse(&text)),
            switches: switches_by_thread(id),
        })
    }

    /// Reads the counters of a server together with those of its descendants, including the ones that have ended.
    /// `descendants` has each parent before its children. None if the server has ended, or if a child has ended
    /// and is not reaped in time.
    pub(super) fn of_tree(server: u32, descendants: &[u32]) -> Option<Self> {
        let deadline = Instant::now() + REAP_TIME_MAX;
        loop {
            // The kernel moves a child's counters to its parent when it is reaped. So it counts exactly once if
            // it was gone before its parent was read, or if it still runs afterwards.
            let exists = |id: &u32| Path::new(&format!("/proc/{id}")).exists();
            let unreaped: Vec<_> = descendants.iter().copied().filter(exists).collect();
            let root = Self::of(server)?;
            if let Some(running) = unreaped.into_iter().map(Self::of).collect::<Option<Vec<_>>>() {
                return Some(root.with_descendants(&running, proportional_bytes));
            }
            if Instant::now() >= deadline {
                return None;
            }
            thread::sleep(REAP_POLL);
        }
    }

    fn with_descendants(&self, descendants: &[Self], proportional_bytes: fn(u32) -> Option<u64>) -> Self {
        let all = || [self].into_iter().chain(descendants);
        let sum = |count: fn(&Stat) -> u64| all().map(|process| count(&process.stat)).sum();
        let stat = Stat {
            user_ticks: sum(|stat| stat.user_ticks + stat.reaped_user_ticks),
            system_ticks: sum(|stat| stat.system_ticks + stat.reaped_system_ticks),
            reaped_user_ticks: 0,
            reaped_system_ticks: 0,
            threads: sum(|stat| stat.threads),
            ..self.stat
        };
        // A sum of resident sizes would count PostgreSQL's buffers once for each connection, and Redis's data
        // twice during a rewrite. A single process is spared the walk through its page tables.
        let together = match descendants {
            [] => 0,
            _ => all().filter_map(|process| proportional_bytes(process.id)).sum(),
        };
        let memory = Memory {
            rss_bytes: all().map(|process| process.memory.rss_bytes).fold(together, u64::max),
            // This is a lower bound, as the kernel keeps no peak for a group of processes.
            rss_peak_bytes: all().map(|process| process.memory.rss_peak_bytes).fold(together, u64::max),
        };
        let io = descendants.iter().fold(self.io, |sum, process| Some(sum?.plus(process.io?)));
        let switches = all().flat_map(|process| process.switches.clone()).collect();
        Self { id: self.id, stat, memory, io, switches }
    }

    pub(super) fn is_same_process(&self, other: &Self) -> bool {
        (self.id, self.stat.start_ticks) == (other.id, other.stat.start_ticks)
    }
}

impl Usage {
    /// What a process used from `begin` to `end`. If a node restarted in between, the samples are from
    /// different processes. The result is then what the later process used since its start. To include the
    /// earlier process, take a sample before it ends, and [join](Self::joined) both results.
    pub fn between(begin: &Sample, end: &Sample) -> Self {
        Self::from(Some(begin).filter(|begin| begin.is_same_process(end)), end)
    }

    /// The resource use of a process since its start.
    pub fn since_start(sample: &Sample) -> Self {
        Self::from(None, sample)
    }

    fn from(begin: Option<&Sample>, end: &Sample) -> Self {
        let ticks = |count: fn(&Stat) -> u64| {
            seconds(count(&end.stat).saturating_sub(begin.map_or(0, |begin| count(&begin.stat))))
        };
        let bytes = |count: fn(&Io) -> u64| {
            let before = begin.map_or(Some(0), |begin| begin.io.as_ref().map(count));
            Some(end.io.as_ref().map(count)?.saturating_sub(before?))
        };
        let switches = |count: fn(&Switches) -> u64| {
            let before = |thread| begin.and_then(|begin| begin.switches.get(thread)).map_or(0, count);
            let by_thread = end.switches.iter();
            by_thread.map(|(thread, after)| count(after).saturating_sub(before(thread))).sum()
        };
        Self {
            cpu_user_s: ticks(|stat| stat.user_ticks),
            cpu_system_s: ticks(|stat| stat.system_ticks),
            rss_bytes: end.memory.rss_bytes,
            rss_peak_bytes: end.memory.rss_peak_bytes,
            storage_write_bytes: bytes(|io| io.storage_write_bytes),
            write_call_bytes: bytes(|io| io.write_call_bytes),
            switches_voluntary: switches(|switches| switches.voluntary),
            switches_involuntary: switches(|switches| switches.involuntary),
            threads: end.stat.threads,
        }
    }

    /// Combines the resource use of processes that ran one after another as one node. Amounts are added, the
    /// highest peak is kept, and all other values are those of the last process. None if `parts` is empty.
    pub fn joined(parts: impl IntoIterator<Item = Self>) -> Option<Self> {
        let sum = |one: Option<u64>, other: Option<u64>| Some(one? + other?);
        parts.into_iter().reduce(|earlier, later| Self {
            cpu_user_s: hundredths(earlier.cpu_user_s + later.cpu_user_s),
            cpu_system_s: hundredths(earlier.cpu_system_s + later.cpu_system_s),
            rss_peak_bytes: earlier.rss_peak_bytes.max(later.rss_peak_bytes),
            storage_write_bytes: sum(earlier.storage_write_bytes, later.storage_write_bytes),
            write_call_bytes: sum(earlier.write_call_bytes, later.write_call_bytes),
            switches_voluntary: earlier.switches_voluntary + later.switches_voluntary,
            switches_involuntary: earlier.switches_involuntary + later.switches_involuntary,
            ..later
        })
    }
}

fn hundredths(number: f64) -> f64 {
    (number * 100.0).round() / 100.0
}

impl Memory {
    fn parse(status: &str) -> Option<Self> {
        let bytes = |name| number(status, name).map(|kibibytes| kibibytes * 1024);
        Some(Self { rss_bytes: bytes("VmRSS")?, rss_peak_bytes: bytes("VmHWM")? })
    }
}

impl Io {
    fn parse(io: &str) -> Option<Self> {
        Some(Self { storage_write_bytes: number(io, "write_bytes")?, write_call_bytes: number(io, "wchar")? })
    }

    fn plus(self, other: Self) -> Self {
        Self {
            storage_write_bytes: self.storage_write_bytes + other.storage_write_bytes,
            write_call_bytes: self.write_call_bytes + other.write_call_bytes,
        }
    }
}

impl Switches {
    fn parse(status: &str) -> Option<Self> {
        Some(Self {
            voluntary: number(status, "voluntary_ctxt_switches")?,
            involuntary: number(status, "nonvoluntary_ctxt_switches")?,
        })
    }
}

/// The resident memory of a process, with each shared page divided among the processes that share it.
fn proportional_bytes(id: u32) -> Option<u64> {
    Some(number(&read(&format!("/proc/{id}/smaps_rollup"))?, "Pss")? * 1024)
}

fn switches_by_thread(id: u32) -> BTreeMap<u32, Switches> {
    let threads = fs::read_dir(format!("/proc/{id}/task")).into_iter().flatten().flatten();
    threads
        .filter_map(|thread| {
            let status = fs::read_to_string(thread.path().join("status")).ok()?;
            Some((thread.file_name().to_str()?.parse().ok()?, Switches::parse(&status)?))
        })
        .collect()
}

/// The number in a `name: number` line, with or without a " kB" after it.
fn number(text: &str, name: &str) -> Option<u64> {
    let value = text.lines().filter_map(|line| line.split_once(':')).find(|(key, _)| *key == name)?.1;
    value.trim().trim_end_matches(" kB").parse().ok()
}

#[cfg(test)]
pub(super) mod tests {
    use std::io::Write;
    use std::process::Command;

    use rustix::process::{Pid, WaitId, WaitIdOptions, waitid};

    use super::*;

    const STAT: &str = "4711 (node (1) R) S 1 4711 4711 0 -1 4194560 5400 0 0 0 250 75 9 8 20 0 3 0 57922 \
                        313344000 9000 18446744073709551615 1 1 0 0 0 0 0 4096 0 0 0 0 17 1 0 0 0 0 0\n";
    const STATUS: &str = "Name:\tnode\nVmPeak:\t  400 kB\nVmHWM:\t   300 kB\nVmRSS:\t   200 kB\nThreads:\t3\n\
                          voluntary_ctxt_switches:\t150\nnonvoluntary_ctxt_switches:\t545\n";
    const IO: &str = "rchar: 3\nwchar: 5000\nsyscr: 1\nsyscw: 1\nread_bytes: 0\nwrite_bytes: 8192\n\
                      cancelled_write_bytes: 0\n";

    fn sample(id: u32, user_ticks: u64) -> Sample {
        Sample {
            id,
            stat: Stat { user_ticks, ..Stat::parse(STAT.as_bytes()).unwrap() },
            memory: Memory::parse(STATUS).unwrap(),
            io: Io::parse(IO),
            switches: BTreeMap::from([(id, Switches::parse(STATUS).unwrap())]),
        }
    }

    /// Keeps the processor busy until the kernel has counted a tick of processor time.
    pub(in crate::systems::resources) fn be_busy_until_counted() {
        let own = std::process::id();
        let begin = Sample::of(own).unwrap();
        let deadline = Instant::now() + Duration::from_secs(60);
        while Usage::between(&begin, &Sample::of(own).unwrap()).cpu_s() == 0.0 {
            assert!(Instant::now() < deadline, "no CPU time is counted");
            let end = Instant::now() + Duration::from_millis(20);
            while Instant::now() < end {}
        }
    }

    #[test]
    fn counters_are_read_from_the_kernels_files() {
        assert_eq!(Memory::parse(STATUS), Some(Memory { rss_bytes: 200 << 10, rss_peak_bytes: 300 << 10 }));
        assert_eq!(Switches::parse(STATUS), Some(Switches { voluntary: 150, involuntary: 545 }));
        assert_eq!(Io::parse(IO), Some(Io { storage_write_bytes: 8_192, write_call_bytes: 5_000 }));
    }

    #[test]
    fn what_is_incomplete_is_no_sample() {
        assert_eq!(Memory::parse("Name:\tkthreadd\n"), None);
        assert_eq!((Io::parse("wchar: 5\n"), Switches::parse("")), (None, None));
        assert!(Sample::of(std::process::id()).is_some() && Sample::of(u32::MAX).is_none());
    }

    #[test]
    fn a_process_that_has_ended_has_no_counters() {
        let mut child = Command::new("true").spawn().unwrap();
        // This waits for its end, and leaves it a zombie.
        waitid(WaitId::Pid(Pid::from_child(&child)), WaitIdOptions::EXITED | WaitIdOptions::NOWAIT).unwrap();
        assert!(Stat::of(child.id()).unwrap().has_ended);
        assert_eq!(Sample::of(child.id()), None);
        child.wait().unwrap();
    }

    #[test]
    fn usage_is_what_was_added() {
        let (begin, mut end) = (sample(7, 100), sample(7, 357));
        end.io = Some(Io { storage_write_bytes: 12_288, write_call_bytes: 5_001 });
        end.memory.rss_bytes = 1_024;
        end.switches.insert(7, Switches { voluntary: 160, involuntary: 545 });
        end.switches.insert(8, Switches { voluntary: 5, involuntary: 1 });
        let expected = Usage {
            cpu_user_s: seconds(257),
            cpu_system_s: 0.0,
            rss_bytes: 1_024,
            rss_peak_bytes: 300 << 10,
            storage_write_bytes: Some(4_096),
            write_call_bytes: Some(1),
            switches_voluntary: 15,
            switches_involuntary: 1,
            threads: 3,
        };
        assert_eq!(Usage::between(&begin, &end), expected);
    }

    #[test]
    fn a_restarted_process_counts_from_its_start() {
        let end = sample(7, 30);
        assert_eq!(Usage::between(&sample(6, 900), &end), Usage::since_start(&end));
        let mut reused = sample(7, 10);
        reused.stat.start_ticks -= 1;
        assert_eq!(Usage::between(&reused, &end), Usage::since_start(&end), "the id is used again");
    }

    #[test]
    fn the_parts_of_a_restarted_node_add_up() {
        let mut first = Usage::since_start(&sample(6, 120));
        let last = Usage { rss_bytes: 7, rss_peak_bytes: 9, ..Usage::since_start(&sample(7, 57)) };
        let both = Usage::joined([first.clone(), last.clone()]).unwrap();
        assert_eq!(both.cpu_user_s, seconds(177));
        assert_eq!((both.rss_bytes, both.rss_peak_bytes), (7, 300 << 10));
        assert_eq!((both.storage_write_bytes, both.switches_involuntary), (Some(16_384), 1_090));
        first.storage_write_bytes = None;
        assert_eq!(Usage::joined([first, last]).unwrap().storage_write_bytes, None, "half is not the whole");
        assert_eq!(Usage::joined([]), None);
    }

    #[test]
    fn bytes_that_were_not_told_at_both_ends_are_unknown() {
        let mut begin = sample(7, 1);
        begin.io = None;
        assert_eq!(Usage::between(&begin, &sample(7, 2)).write_call_bytes, None);
    }

    #[test]
    fn a_child_counts_once_whether_it_still_runs_or_was_reaped() {
        let begin = sample(7, 100).with_descendants(&[sample(8, 40)], |_| None);
        let child = sample(8, 70);
        let mut reaper = sample(7, 100);
        reaper.stat.reaped_user_ticks += child.stat.user_ticks + child.stat.reaped_user_ticks;
        for (server, children) in [(sample(7, 100), vec![child]), (reaper, vec![])] {
            let end = server.with_descendants(&children, |_| None);
            assert_eq!(Usage::between(&begin, &end).cpu_user_s, seconds(30));
        }
    }

    #[test]
    fn memory_that_a_server_shares_with_its_children_counts_once() {
        let memory = |children: &[Sample], each| sample(7, 0).with_descendants(children, each).memory;
        let (alone, children) = (sample(7, 0).memory, [sample(8, 0), sample(9, 0)]);
        let together = Memory { rss_bytes: 330 << 10, rss_peak_bytes: 330 << 10 };
        assert_eq!(memory(&children, |_| Some(110 << 10)), together);
        assert_eq!(memory(&children, |_| None), alone, "the largest process is the lower bound");
        assert_eq!(memory(&[], |_| unreachable!()), alone);
    }

    #[test]
    fn the_bytes_of_a_server_are_unknown_if_those_of_a_child_are() {
        let bytes = |child| {
            Usage::since_start(&sample(7, 0).with_descendants(&[child], |_| None)).storage_write_bytes
        };
        assert_eq!(bytes(sample(8, 0)), Some(16_384));
        assert_eq!(bytes(Sample { io: None, ..sample(8, 0) }), None);
    }

    #[test]
    fn this_process_is_seen_working_and_writing() {
        let own = std::process::id();
        let begin = Sample::of(own).unwrap();
        be_busy_until_counted();
        tempfile::tempfile().unwrap().write_all(&vec![1; 1 << 20]).unwrap();
        let usage = Usage::between(&begin, &Sample::of(own).unwrap());
        assert!(usage.cpu_s() > 0.0 && usage.threads > 0, "{usage:?}");
        assert!(usage.rss_bytes > 0 && usage.rss_peak_bytes >= usage.rss_bytes, "{usage:?}");
        assert!(usage.write_call_bytes.is_none_or(|bytes| bytes >= 1 << 20), "{usage:?}");
    }
}
