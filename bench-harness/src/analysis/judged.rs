//! The value that a limit of `--fail-if` or `--slo` judges: the figure that the table shows for a case.

use super::models::Column;
use super::receipts;
use super::rows::Row;
use crate::model::figures::{CATCH_UP, Figure, Limit, READ_P50, STOPPED, WRITE_P50};
use crate::model::plan::System;

/// None if no run has measured the figure. If the table has too few values for a percentile, the worst run counts.
pub(super) fn value(row: &Row<'_>, limit: &Limit) -> Option<f64> {
    // The table's percentiles leave out calls that were refused, and followers that are down. Those must not pass.
    if limit.is_endless_in(&row.runs) {
        return Some(f64::INFINITY);
    }
    in_table(row, &limit.figure)
        .or_else(|| row.values(|run| limit.measured(run)).into_iter().reduce(f64::max))
}

/// Whether the runs together have so few calls that the percentile depends on chance.
pub(super) fn lacks_calls(row: &Row<'_>, limit: &Limit) -> bool {
    row.figure(&limit.figure).is_none() && row.runs.iter().any(|run| limit.lacks_calls(run))
}

fn in_table(row: &Row<'_>, figure: &Figure) -> Option<f64> {
    let sites = |replication| Column { replication, row: row.clone(), cut: None };
    match (&row.case.system, figure.write_percentile()) {
        _ if *figure == STOPPED => row.downtime_s(),
        _ if *figure == CATCH_UP => row.catch_up_s(),
        (_, Some(percentile)) if row.case.receipts => receipts::known_us(row, row.case.quorum, percentile),
        (System::ReplicationModel(model), _) if *figure == WRITE_P50 => sites(*model).slowest_us(),
        (System::ReplicationModel(model), _) if *figure == READ_P50 => sites(*model).slowest_read_us(),
        _ => row.figure(figure),
    }
}
