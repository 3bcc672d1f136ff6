//! The times that writes take to each number of copies.

use std::collections::BTreeMap;
use std::time::Duration;

use hdrhistogram::Histogram;

use crate::model::report::{Copies, Distribution};

/// For each number of copies, a histogram of nanoseconds.
#[derive(Debug, Default)]
pub struct Times(BTreeMap<u8, Histogram<u64>>);

impl Times {
    /// Records that a write had this number of copies after `time`.
    pub fn record(&mut self, copies: u8, time: Duration) {
        let empty = || Histogram::new(3).expect("a histogram can have 3 significant digits");
        self.0
            .entry(copies)
            .or_insert_with(empty)
            .record(time.as_nanos() as u64)
            .expect("it grows as needed");
    }

    /// The times in the form of the report.
    pub fn into_copies(self) -> Vec<Copies> {
        let times = self.0.into_iter();
        times.map(|(copies, times)| Copies { copies, latency_us: Distribution::of_ns(&times) }).collect()
    }
}
