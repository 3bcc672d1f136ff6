//! Checks the sums that clients are told against the increments in the log, without the model of the keys.
//!
//! Two counters are only ever incremented, each time by the number of the call. [`SUM`] lasts, so each sum must
//! be that of all increments so far. [`HOT`] has a time to live, and is written all the time. Each sum must be
//! that of the latest increments, and the first of these must not be older than the time to live.

use std::collections::BTreeMap;

use quorate_protocol::Index;
use quorate_protocol::extension::{Action, Timestamp, Write, WriteResult};

use super::Cluster;
use super::counts::Happened;
use crate::sim::world::seed::count;
use crate::sim::world::text::Text;

pub(super) const SUM: &[u8] = b"sum";
pub(super) const HOT: &[u8] = b"hot";

/// The executed increments of both counters, in order.
#[derive(Default)]
pub(super) struct Increments(BTreeMap<&'static [u8], Vec<Increment>>);

struct Increment {
    index: Index,
    time: Timestamp,
    /// The total of all increments before this one, and with it.
    before: i64,
    after: i64,
}

impl Increments {
    pub(super) fn executed(&mut self, index: Index, time: Timestamp, write: &Write<'_>) {
        for step in write.steps() {
            if let Action::Add { amount, .. } = step.action
                && let Some(key) = [SUM, HOT].into_iter().find(|key| *key == step.key)
            {
                let all = self.0.entry(key).or_default();
                let before = all.last().map_or(0, |last| last.after);
                all.push(Increment { index, time, before, after: before + amount });
            }
        }
    }
}

impl Cluster {
    /// Checks a client's result of the write in entry `index`, if it is an increment.
    pub(super) fn check_increment(&self, write: &Write<'_>, index: Index, result: WriteResult) {
        match result {
            WriteResult::Counted(sum) => {
                count(Happened::Increments);
                self.check_sum(write.steps().next().unwrap().key, index, sum);
            }
            WriteResult::NotANumber => count(Happened::IncrementsOfNoNumber),
            WriteResult::Overflow => count(Happened::IncrementsThatOverflow),
            WriteResult::WrongKind => count(Happened::IncrementsOfWrongKind),
            _ => {}
        }
    }

    fn check_sum(&self, key: &[u8], index: Index, sum: i64) {
        let (Some(all), Some(plan)) = (self.oracle.increments.0.get(key), self.workload.steps) else {
            return;
        };
        let name = Text(key);
        let Ok(own) = all.binary_search_by_key(&index, |increment| increment.index) else {
            panic!("entry {index} increments {name:?} to {sum}, but its session does not allow that");
        };
        let first =
            all[..=own].binary_search_by_key(&(all[own].after - sum), |increment| increment.before).ok();
        let Some(first) = first.filter(|first| key == HOT || *first == 0) else {
            panic!("entry {index} makes {name:?} {sum}: an increment is lost or doubled");
        };
        assert!(
            key == SUM || all[own].time <= all[first].time + plan.ttl_ms,
            "entry {index} makes {name:?} {sum}, although it has expired since entry {}",
            all[first].index
        );
        if first == own && own > 0 {
            count(Happened::CountersBegunAgain);
        }
    }
}
