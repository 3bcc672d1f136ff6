//! Memory, open files, threads and disk use are level in old age. Their peak in the last quarter of a run may be only
//! a little above that in the quarter before, in which the oldest processes have warmed up.

use std::collections::BTreeMap;
use std::fmt;
use std::time::{Duration, Instant};

use super::machine::Machine;
use crate::endurance::MIB;
use crate::endurance::checks::resources::{descriptors, disk_bytes, status_figure};
use crate::endurance::journal::{Journal, Violation};
use crate::endurance::programs::Process;

const INTERVAL: Duration = Duration::from_secs(5);

/// In a shorter run, a quarter does not see each procedure, and backups still pile up.
const TIME_MIN: Duration = Duration::from_secs(3600);

const GROWTH_PERCENT_MAX: u64 = 10;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Resource {
    unit: &'static str,
    /// How much the peak may differ with the number of members, and with what happens at the same time.
    noise: u64,
}

const MEMORY: Resource = Resource { unit: "MiB resident", noise: 4 };
const FILES: Resource = Resource { unit: "open files", noise: 8 };
const THREADS: Resource = Resource { unit: "threads", noise: 4 };
const DATA: Resource = Resource { unit: "MiB of data", noise: 16 };
const BACKUPS: Resource = Resource { unit: "MiB of backups", noise: 16 };

pub(super) struct Level {
    began: Instant,
    time: Duration,
    measured_at: Instant,
    /// The peak in each quarter.
    peaks: BTreeMap<(&'static str, Resource), [u64; 4]>,
}

impl Level {
    pub(super) fn new(time: Duration) -> Self {
        Self { began: Instant::now(), time, measured_at: Instant::now(), peaks: BTreeMap::new() }
    }

    pub(super) fn maybe_measure<'a>(
        &mut self,
        machines: impl Iterator<Item = &'a Machine>,
        veteran: Option<&Machine>,
        proxy: Option<&Process>,
    ) {
        if self.measured_at.elapsed() < INTERVAL {
            return;
        }
        self.measured_at = Instant::now();
        let id = |process: Option<&Process>| Some(process?.child.id());
        for machine in machines {
            self.measure_process("any node", id(machine.server()));
            self.measure_process("any schedule", id(machine.schedule()));
            self.note("any machine", DATA, disk_bytes(&machine.directory.join("data")) / MIB);
            self.note("any machine", BACKUPS, disk_bytes(&machine.directory.join("backups")) / MIB);
        }
        self.measure_process("the oldest node", id(veteran.and_then(Machine::server)));
        self.measure_process("the proxy", id(proxy));
        self.measure_process("the applications and the embedded node", Some(std::process::id()));
    }

    fn measure_process(&mut self, holder: &'static str, process: Option<u32>) {
        let Some(process) = process else { return };
        self.note(holder, MEMORY, status_figure(process, "VmRSS:") / 1024);
        self.note(holder, FILES, descriptors(process));
        self.note(holder, THREADS, status_figure(process, "Threads:"));
    }

    fn note(&mut self, holder: &'static str, resource: Resource, amount: u64) {
        let quarter =
            (4 * self.began.elapsed().as_secs()).checked_div(self.time.as_secs()).unwrap_or(3).min(3);
        let peak = &mut self.peaks.entry((holder, resource)).or_default()[quarter as usize];
        *peak = amount.max(*peak);
    }

    pub(super) fn judge(&self, journal: &Journal) {
        for ((holder, resource), [.., before, last]) in &self.peaks {
            if self.time >= TIME_MIN && *last > before + before * GROWTH_PERCENT_MAX / 100 + resource.noise {
                let text = format!("{holder}: from {before} to {last} {}", resource.unit);
                journal.violation(Violation::Growth, text);
            }
        }
    }
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.peaks.iter().try_for_each(|((holder, resource), peaks)| {
            let peaks = if self.time.is_zero() { &peaks[3..] } else { peaks };
            writeln!(f, "    peaks of {holder}: {peaks:?} {}", resource.unit)
        })
    }
}

#[test]
fn only_growth_in_the_last_quarter_of_a_long_run_is_a_violation() {
    let violations = |time, peaks| {
        let (mut level, journal) = (Level::new(time), Journal::new());
        level.peaks.insert(("a node", MEMORY), peaks);
        level.judge(&journal);
        journal.violations()
    };
    assert_eq!(violations(TIME_MIN, [10, 20, 40, 48]), "");
    assert_eq!(violations(TIME_MIN / 2, [40, 40, 40, 49]), "");
    assert!(violations(TIME_MIN, [40, 40, 40, 49]).contains("a node: from 40 to 49 MiB resident"));
}
