//! Why a case has no value for a percentile.

use super::rows::Row;
use crate::model::figures::{Figure, Series};

pub(crate) enum Missing {
    NoFollower,
    /// The harness does not see the followers of shards, or of other stores.
    NotMeasured,
    NoLeader,
    NoAnswer,
    /// The percentile has too few values beyond it.
    TooFew,
}

/// None if the case has no such times at all.
pub(crate) fn why(row: &Row<'_>, figure: &Figure) -> Option<Missing> {
    let case = row.case;
    Some(match figure.series()? {
        Series::Reads if case.load.reads <= 0.0 => return None,
        Series::Writes | Series::Lag if case.load.reads >= 1.0 => return None,
        Series::Lag if case.replicas == 1 => Missing::NoFollower,
        Series::Lag if case.shards.is_some() || !row.runs[0].is_quorate() => Missing::NotMeasured,
        Series::Lag if row.runs.iter().all(|run| run.leader().is_none()) => Missing::NoLeader,
        Series::Lag if figure.of_runs(&row.runs).is_empty() => Missing::NoAnswer,
        _ => Missing::TooFew,
    })
}
