//! Memory, open files, threads and disk use are level in old age. A leak raises both the lowest and the highest amount
//! from the third quarter of a run to the last. Either alone also rises by chance, with the members and their roles.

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
    /// How much an amount may differ with the number of members, and with what happens at the same time.
    noise: u64,
}

const MEMORY: Resource = Resource { unit: "MiB resident", noise: 4 };
const FILES: Resource = Resource { unit: "open files", noise: 8 };
const THREADS: Resource = Resource { unit: "threads", noise: 4 };
const DATA: Resource = Resource { unit: "MiB of data", noise: 16 };
const BACKUPS: Resource = Resource { unit: "MiB of backups", noise: 16 };

/// The lowest and the highest amount in each quarter.
type Quarters = [Option<(u64, u64)>; 4];

pub(super) struct Level {
    began: Instant,
    time: Duration,
    measured_at: Instant,
    ranges: BTreeMap<(&'static str, Resource), Quarters>,
}

impl Level {
    pub(super) fn new(time: Duration) -> Self {
        Self { began: Instant::now(), time, measured_at: Instant::now(), ranges: BTreeMap::new() }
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
        let range = &mut self.ranges.entry((holder, resource)).or_default()[quarter as usize];
        *range = Some(
            range.map_or((amount, amount), |(lowest, highest)| (lowest.min(amount), highest.max(amount))),
        );
    }

    pub(super) fn judge(&self, journal: &Journal) {
        for ((holder, resource), [.., before, last]) in &self.ranges {
            let rises =
                |before: u64, last: u64| last > before + before * GROWTH_PERCENT_MAX / 100 + resource.noise;
            if let (Some(before), Some(last)) = (before, last)
                && self.time >= TIME_MIN
                && rises(before.0, last.0)
                && rises(before.1, last.1)
            {
                let text = format!("{holder}: from {} to {} {}", before.1, last.1, resource.unit);
                journal.violation(Violation::Growth, text);
            }
        }
    }
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.ranges.iter().try_for_each(|((holder, resource), ranges)| {
            let ranges = ranges.iter().flatten().map(|(lowest, highest)| format!("{lowest} to {highest}"));
            writeln!(f, "    {holder}: {} {}", Vec::from_iter(ranges).join(", "), resource.unit)
        })
    }
}

#[test]
fn only_growth_in_the_last_quarter_of_a_long_run_is_a_violation() {
    let violations = |time, last| {
        let (mut level, journal) = (Level::new(time), Journal::new());
        level.ranges.insert(("a node", MEMORY), [(1, 2), (10, 20), (30, 40), last].map(Some));
        level.judge(&journal);
        journal.violations()
    };
    assert!(violations(TIME_MIN, (38, 49)).contains("a node: from 40 to 49 MiB resident"));
    for (time, last) in [(TIME_MIN, (37, 49)), (TIME_MIN, (38, 48)), (TIME_MIN / 2, (38, 49))] {
        assert_eq!(violations(time, last), "");
    }
}
