//! What the faults of a case did, in its worst run.

use super::rows::Row;
use crate::model::figures::LAG_MAX;

pub(crate) enum CatchUp {
    Took { seconds: f64 },
    Unfinished,
    NotNeeded,
    FaultOngoing,
}

impl CatchUp {
    /// None if the harness sees no followers.
    pub(crate) fn of(row: &Row<'_>) -> Option<Self> {
        row.figure(&LAG_MAX)?;
        let has_ended = row.runs.iter().all(|run| run.effects.last().is_none_or(|effect| effect.is_end()));
        Some(match row.catch_up_s() {
            Some(f64::INFINITY) => Self::Unfinished,
            Some(seconds) => Self::Took { seconds },
            None if has_ended => Self::NotNeeded,
            None => Self::FaultOngoing,
        })
    }
}

pub(crate) enum Loss {
    /// The acknowledged writes that were only on destroyed disks, if any. The quorum allows for that.
    WithDisks {
        writes: u64,
    },
    /// Writes are missing that the quorum should have kept.
    Unexplained,
    ReplicasDiffer,
    NotChecked,
}

impl Loss {
    pub(crate) fn of(row: &Row<'_>) -> Self {
        if row.runs.iter().flat_map(|run| &run.verified).any(|verified| verified.lost > 0) {
            Self::Unexplained
        } else if row.runs.iter().any(|run| run.has_lost()) {
            Self::ReplicasDiffer
        } else if row.runs.iter().any(|run| run.verified.is_none()) {
            Self::NotChecked
        } else {
            Self::WithDisks { writes: row.lost_writes().unwrap_or(0) }
        }
    }
}

/// Whether a fault made over a hundredth of the calls fail. The answered ones then have a flattering tail.
pub(crate) fn tail_has_failed(row: &Row<'_>) -> bool {
    !row.case.faults.is_empty() && row.failed() * 100 > row.calls()
}
