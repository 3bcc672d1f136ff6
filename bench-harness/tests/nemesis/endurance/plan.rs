//! Which runs are made, and the settings that follow from the size of a run.

use std::fmt;
use std::time::Duration;

use super::MIB;
use super::programs::Programs;
use crate::support::{WAIT_MAX, sample_or_all, setting};

/// Ten times the default, so that a busy machine causes no election. A killed leader is replaced without it.
pub(crate) const ELECTION_TIMEOUT: Duration = Duration::from_secs(3);

pub(crate) const SAMPLE: Plan = Plan { seed: 1, time: Duration::ZERO, memory_mib: 16 };

/// With much less memory, the fixed allowance would hide a store that takes twice its size.
const MINUTE: Plan = Plan { seed: 1, time: Duration::from_secs(60), memory_mib: 192 };

/// The data of a cluster that lives through the manual. Each node has room for many times that.
pub(crate) const LIFE: Plan = Plan { memory_mib: 4, ..SAMPLE };

const LONG: Plan = Plan { seed: 21, time: Duration::from_secs(1800), ..MINUTE };

/// One run.
#[derive(Clone, Copy)]
pub(crate) struct Plan {
    pub(crate) seed: u64,
    /// The time in which events begin. Zero: each kind happens once, however long that takes.
    pub(crate) time: Duration,
    memory_mib: u64,
}

impl Plan {
    /// The runs that the variables ask for.
    pub(crate) fn chosen() -> Vec<Self> {
        let variables = ["SEED", "SEEDS", "SECONDS", "MEMORY_MIB"];
        match variables.map(|name| setting(&format!("QUORATE_ENDURANCE_{name}"))) {
            [None, None, None, None] => sample_or_all(vec![SAMPLE], MINUTE.seeds(20).chain([LONG]).collect()),
            [seed, seeds, seconds, memory_mib] => {
                let first = Self {
                    seed: seed.unwrap_or(MINUTE.seed),
                    time: seconds.map_or(MINUTE.time, Duration::from_secs),
                    memory_mib: memory_mib.unwrap_or(MINUTE.memory_mib),
                };
                assert!(first.memory_mib >= SAMPLE.memory_mib, "give at least {} MiB", SAMPLE.memory_mib);
                first.seeds(seeds.unwrap_or(1)).collect()
            }
        }
    }

    fn seeds(self, count: u64) -> impl Iterator<Item = Self> {
        (self.seed..self.seed + count).map(move |seed| Self { seed, ..self })
    }

    pub(crate) fn lasting(self, seed: u64, time: Duration) -> Self {
        Self { seed, time, ..self }
    }

    /// The command that repeats this run.
    pub(crate) fn command(self, programs: &Programs) -> String {
        format!(
            "QUORATE_ENDURANCE_SEED={} QUORATE_ENDURANCE_SECONDS={} QUORATE_ENDURANCE_MEMORY_MIB={} \
             QUORATE_ENDURANCE_PROGRAMS='{}' cargo test --workspace --test nemesis nearly_full -- --include-ignored --nocapture",
            self.seed,
            self.time.as_secs(),
            self.memory_mib,
            programs.directory.display()
        )
    }

    /// Whether the store is as small as in the sample, which runs with unoptimised programs.
    pub(crate) fn is_sample(self) -> bool {
        self.memory_mib == SAMPLE.memory_mib
    }

    /// The nodes' memory limit.
    pub(crate) fn memory_bytes(self) -> u64 {
        self.memory_mib * MIB
    }

    pub(crate) fn segment_bytes(self) -> u64 {
        (self.memory_mib / 16).min(64) * MIB
    }

    /// The size of each node's own disk, if it has one. A small one has what the manual plans for a full store, with an
    /// eighth of the fixed part.
    pub(crate) fn disk_bytes(self) -> Option<u64> {
        let mib =
            if self.draws_small_disks() { 4 * self.memory_mib + 64 } else { 16 * self.memory_mib + 512 };
        (!self.time.is_zero()).then_some(mib * MIB)
    }

    fn draws_small_disks(self) -> bool {
        !self.seed.is_multiple_of(3)
    }

    /// The longest time between two events.
    pub(crate) fn calm_max(self) -> Duration {
        (self.time / 15).min(Duration::from_secs(20))
    }

    /// How long the test waits for something that may have to move the whole store.
    pub(crate) fn patience(self) -> Duration {
        3 * WAIT_MAX + Duration::from_secs(self.memory_mib / 2)
    }

    /// The options of the nodes. Little log is kept for followers. On small disks, the nodes have to see to that
    /// themselves. Checkpoints keep their default pace.
    pub(crate) fn options(self) -> impl Iterator<Item = String> {
        let for_little_log =
            [("segment-mib", self.segment_bytes() / MIB), ("log-retention-mib", self.segment_bytes() / MIB)];
        let is_ample = self.disk_bytes().is_none() || !self.draws_small_disks();
        let options = [
            ("memory-mib", self.memory_mib),
            ("watch-history-mib", 4),
            ("election-timeout-ms", ELECTION_TIMEOUT.as_millis() as u64),
            // Other tests share the disk and the cores.
            ("disk-stall-ms", 30_000),
            ("disk-timeout-ms", 600_000),
            ("busy-poll-us", 0),
        ];
        let options = options.into_iter().chain(for_little_log.into_iter().filter(move |_| is_ample));
        // Only with the default interval do the files stay within the planned space, but a small store rarely reaches it.
        let is_small = self.memory_mib < MINUTE.memory_mib;
        let options =
            options.chain((is_ample && is_small).then_some(("checkpoint-mib", self.memory_mib / 2)));
        options.map(|(name, value)| format!("--{name}={value}"))
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "seed {}, limit {} MiB", self.seed, self.memory_mib)?;
        self.disk_bytes().map_or(Ok(()), |bytes| write!(f, ", disks of {} MiB", bytes / MIB))
    }
}
