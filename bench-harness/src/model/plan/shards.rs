//! Cases with shards: their limits, and what they cannot be combined with.

use super::{Action, Case, Preparation, ReadFrom, System, Trigger};

/// Highest number of shards in a case. With one more, all their nodes still have a number of one byte.
const SHARDS_MAX: u8 = 16;

impl Case {
    /// Whether a fault adds a shard.
    pub fn adds_shard(&self) -> bool {
        self.faults.iter().any(|fault| fault.action == Action::AddShard)
    }

    /// The number of clusters that are started, with the shard that a fault adds.
    pub fn started_shards(&self) -> u8 {
        self.shards.unwrap_or(1).saturating_add(self.adds_shard().into())
    }

    pub(super) fn check_shards(&self) -> Result<(), String> {
        let Some(shards) = self.shards else {
            let advice = "the fault add-shard needs the field \"shards\" in its case: write for example 1";
            return if self.adds_shard() { Err(advice.to_owned()) } else { Ok(()) };
        };
        if !(1..=SHARDS_MAX).contains(&shards) {
            return Err(format!("--shards {shards} is out of range: choose a number from 1 to {SHARDS_MAX}"));
        }
        let is_timed = self.faults.iter().all(|fault| matches!(fault.trigger, Trigger::At(_)));
        let unfit = [
            (self.system != System::Quorate, "--connect or --target"),
            (self.tls, "--tls"),
            (!self.links.is_empty() || !self.slow_disks.is_empty(), "slow links or disks"),
            (
                self.faults.len() > usize::from(self.adds_shard() && is_timed),
                "faults but one add-shard at a given time",
            ),
            (self.probes_per_second > 0, "--probes"),
            (self.load.read_from == ReadFrom::Followers, "--read-from followers"),
            (self.preparation == Some(Preparation::Restart), "a restart before the load"),
        ];
        match unfit.iter().find(|(is_given, _)| *is_given) {
            Some((_, what)) => {
                Err(format!("--shards and add-shard do not work with {what}: leave out one of them"))
            }
            None => Ok(()),
        }
    }
}
