//! Checks counters against what their clients were told.
//!
//! Some writes increment a counter, based on the value that their client has read, or with one step. At the end,
//! every counter that lasts must equal the sum of the increments that took effect: those answered as done, and
//! those with an unknown outcome that are committed.

use std::collections::BTreeMap;

use super::Cluster;
use super::oracle::count_of;

/// The increments, by the numbers of their operations.
#[derive(Default)]
pub(super) struct Counters(BTreeMap<u64, Counting>);

struct Counting {
    key: Vec<u8>,
    amount: u64,
    /// Whether the client was told that its increment took effect; `None` without an answer.
    told: Option<bool>,
}

impl Counters {
    pub(super) fn begins(&mut self, operation: u64, key: &[u8], amount: u64) {
        self.0.insert(operation, Counting { key: key.to_vec(), amount, told: None });
    }

    pub(super) fn told(&mut self, operation: u64, has_counted: bool) {
        self.0.entry(operation).and_modify(|counting| counting.told = Some(has_counted));
    }
}

impl Cluster {
    /// Checks that every counter equals the sum of the successful increments.
    pub(super) fn check_counters(&mut self) {
        let last = self.oracle.last();
        let mut sums: BTreeMap<&[u8], u64> = BTreeMap::new();
        for (number, counting) in &self.counters.0 {
            // Without an answer, either outcome is correct.
            let has_counted = counting.told.unwrap_or_else(|| self.oracle.has_changed(*number));
            *sums.entry(&counting.key).or_default() += u64::from(has_counted) * counting.amount;
        }
        for (key, sum) in sums {
            let stands = self.oracle.keys.get(key, last).map_or(0, |record| count_of(record.value));
            assert_eq!(
                stands,
                sum,
                "{:?} does not stand where the answers say",
                String::from_utf8_lossy(key)
            );
        }
    }
}
