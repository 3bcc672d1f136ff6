//! What operators ask a cluster before and after they change its regions.

use serde::{Deserialize, Serialize};

use super::{REGIONS_MAX, Report};
use crate::health::Problem;
use crate::message::bounded;

/// A [`Report`], with the region's settings and its leader's judgement.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Survey {
    /// The state.
    pub report: Report,
    /// Whether the region has applied [`Step::Upgrade`](super::Step::Upgrade).
    pub is_upgraded: bool,
    /// Keeps the later fields in their places.
    unused: [bool; REGIONS_MAX],
    /// How the region handles conditions on shared keys.
    pub conditions: Conditions,
    /// How many milliseconds its latest stamp is ahead of its clock.
    pub stamps_ahead_ms: u64,
    /// What keeps shared keys from being written, read or sent. The leader's health has the same problems.
    #[serde(deserialize_with = "bounded::<_, _, { 4 * REGIONS_MAX }>")]
    pub problems: Vec<Problem>,
}

/// What a region does with conditions, increments and new deadlines on shared keys.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Conditions {
    /// The region refuses conditions on shared keys, as another region could change the key at the same time.
    #[default]
    Refused,
    /// The region checks conditions against its own copy, and shares the result. Locks and counters then hold only
    /// within a region.
    Local,
}

/// Some records in a store's memory.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Size {
    /// The number of records.
    pub records: u64,
    /// The size of the records in bytes, without the indexes.
    pub bytes: u64,
}

impl Survey {
    /// Creates a survey that says no more than a report.
    pub fn new(report: Report) -> Self {
        Self {
            report,
            is_upgraded: false,
            unused: [false; REGIONS_MAX],
            conditions: Conditions::Refused,
            stamps_ahead_ms: 0,
            problems: Vec::new(),
        }
    }
}

impl Size {
    /// Creates a size.
    pub fn new(records: u64, bytes: u64) -> Self {
        Self { records, bytes }
    }

    /// The sum of two sizes.
    pub fn and(self, other: Self) -> Self {
        Self::new(self.records.saturating_add(other.records), self.bytes.saturating_add(other.bytes))
    }
}
