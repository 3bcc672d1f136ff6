//! How many calls a report has, how many failed, and whether the replicas have all writes.

use super::rows::{Row, rows};
use super::troubles::is_overloaded;
use crate::model::report::{Report, Run};

pub(crate) struct Totals<'a> {
    pub(crate) calls: u64,
    pub(crate) failed: u64,
    /// The main reason for the failures. None in an overload, which is a trouble with its own reason.
    pub(crate) reason: Option<&'a str>,
    /// Whether cases are left out that only measure a fault.
    pub(crate) omits_faults: bool,
    /// Whether each replica of Quorate was found to have each write of these calls.
    pub(crate) is_verified: bool,
    pub(crate) has_other_stores: bool,
}

impl<'a> Totals<'a> {
    /// None if no case counts.
    pub(crate) fn of(report: &'a Report) -> Option<Self> {
        let (left_out, rows): (Vec<_>, Vec<_>) =
            rows(report).into_iter().partition(|row| row.case.is_only_for_its_fault());
        let runs = || rows.iter().flat_map(|row| row.runs.iter().copied());
        let worst = runs().max_by_key(|run| run.failed())?;
        let ours = || runs().filter(|run| run.is_quorate());
        Some(Self {
            calls: rows.iter().map(Row::calls).sum(),
            failed: rows.iter().map(Row::failed).sum(),
            reason: if is_overloaded(report) { None } else { worst.main_failure() },
            omits_faults: !left_out.is_empty(),
            is_verified: ours().next().is_some() && ours().all(is_whole),
            has_other_stores: runs().any(|run| !run.is_quorate()),
        })
    }
}

/// Whether all replicas were checked, and had all writes. A run with faults does not count, as the table has its lost
/// writes. Nor does one of another replication model, which may discard writes.
fn is_whole(run: &Run) -> bool {
    let is_checked = run.verified.as_ref().is_some_and(|verified| verified.unchecked.is_empty());
    is_checked && !run.has_lost() && run.case.faults.is_empty() && run.style.is_none()
}
