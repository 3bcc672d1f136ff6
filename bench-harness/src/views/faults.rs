//! What faults did: the columns of a case with faults, and the table of what each quorum costs and buys.

use super::document::Document;
use super::overview::{Column, cell};
use crate::analysis::answer;
use crate::analysis::effects::{CatchUp, Loss, tail_has_failed};
use crate::analysis::outages::Outages;
use crate::analysis::rows::{Row, rows};
use crate::model::figures::{
    CATCH_UP, FAILED_SHARE, Figure, LAG_MAX, LOST_WRITES, READ_P99, WRITE_P50, WRITE_P99,
};
use crate::model::plan::{CUT_BEFORE_DISK_LOSS, Case, Outage};
use crate::model::report::Report;
use crate::model::units::{NOT_MEASURED, show_count, show_seconds, show_share, us, without_writes};

const WRITES_STOP: &str = "writes stop";

enum Cell {
    /// A formatted number with its unit.
    Number(String),
    /// Words in place of a number.
    Remark(String),
}

impl Cell {
    fn into_text(self) -> String {
        match self {
            Self::Number(text) | Self::Remark(text) => text,
        }
    }
}

/// The effect of the faults in the worst run. Failed calls and latency are those of all runs.
pub(super) fn columns(row: &Row<'_>, with_latency: bool) -> Vec<Column> {
    let p99 = tail(row, &WRITE_P99).or_else(|| tail(row, &READ_P99));
    let columns = effects(row).map(|(title, cell)| (title.to_owned(), cell.map(Cell::into_text)));
    columns.into_iter().chain([("p99".to_owned(), p99.filter(|_| with_latency))]).collect()
}

/// The effects that have a number, as part of a sentence: `downtime 1.20 s, failed 12 %`.
pub(super) fn measured_effects(row: &Row<'_>) -> String {
    let phrases = effects(row).into_iter().filter_map(|(title, cell)| match cell? {
        Cell::Number(number) => Some(format!("{title} {number}")),
        Cell::Remark(_) => None,
    });
    phrases.collect::<Vec<_>>().join(", ")
}

fn effects(row: &Row<'_>) -> [(&'static str, Option<Cell>); 5] {
    let lag = match row.figure(&LAG_MAX) {
        Some(lag_us) => Some(Cell::Number(LAG_MAX.show(lag_us))),
        None => cell(row, &LAG_MAX).map(Cell::Remark),
    };
    [
        ("downtime", downtime(row).map(Cell::Number)),
        ("failed", Some(Cell::Number(show_share(row.figure(&FAILED_SHARE))))),
        ("max lag", lag),
        ("catch-up", catch_up(row)),
        ("lost writes", Some(lost_writes(row))),
    ]
}

/// A tail of the latency.
pub(super) fn tail(row: &Row<'_>, figure: &Figure) -> Option<String> {
    if tail_has_failed(row) { Some("calls fail".to_owned()) } else { cell(row, figure) }
}

fn downtime(row: &Row<'_>) -> Option<String> {
    let longest = without_writes(row.downtime_s()?);
    Some(if row.ends_stopped() { format!("over {longest}") } else { longest })
}

fn catch_up(row: &Row<'_>) -> Option<Cell> {
    Some(match CatchUp::of(row)? {
        CatchUp::Took { seconds } => Cell::Number(CATCH_UP.show(seconds)),
        CatchUp::Unfinished => Cell::Remark("unfinished".to_owned()),
        CatchUp::NotNeeded => Cell::Remark("not needed".to_owned()),
        CatchUp::FaultOngoing => Cell::Remark("fault ongoing".to_owned()),
    })
}

fn lost_writes(row: &Row<'_>) -> Cell {
    match Loss::of(row) {
        Loss::WithDisks { writes } => Cell::Number(show_count(writes)),
        Loss::Unexplained => Cell::Number(format!("{} LOST", row.shown(&LOST_WRITES))),
        Loss::ReplicasDiffer => Cell::Remark(row.verified()),
        Loss::NotChecked => Cell::Remark("not checked".to_owned()),
    }
}

/// Adds the table with the usual write of each quorum beside its outages, if the report has any.
pub(super) fn cost_beside_benefit(document: &mut Document, report: &Report) {
    let rows = rows(report);
    let Some(place) = rows.iter().find(|row| row.case.outage.is_some()).map(|row| &row.case.place) else {
        return;
    };
    let groups = answer::groups(report);
    let usual = groups.iter().flat_map(|group| &group.lines).filter(|line| line.row.case.place == *place);
    let has_two_disks =
        report.plan.cases.iter().any(|case| case.outage.is_some() && case.destroyed_disks() == 2);
    let lines = usual.map(|line| {
        let outages = Outages::of(line.row.case, &rows);
        let follower_down = outages.follower_down_p50_us().map(|median| match median {
            f64::INFINITY => WRITES_STOP.to_owned(),
            _ => us(Some(median)),
        });
        let lost = |row| lost_writes(row).into_text();
        [
            Some(line.name.clone()),
            cell(&line.row, &WRITE_P50),
            follower_down,
            leader_down(line.row.case, &outages),
            outages.leader_disk_lost.map(lost),
            // This mark makes the table leave out a column that the plan lacks.
            if has_two_disks { outages.two_disks_lost.map(lost) } else { Some(NOT_MEASURED.to_owned()) },
        ]
        .map(|cell| cell.unwrap_or("not measured".to_owned()))
    });
    let cut = show_seconds(CUT_BEFORE_DISK_LOSS.as_secs_f64());
    let caption = format!("Failures with {place} (nodes are cut off {cut} before their disks are lost)");
    let [follower, leader] = [Outage::FollowerDown, Outage::LeaderDown].map(|outage| outage.to_string());
    let header =
        ["", "usual write", &follower, &leader, "lost writes: leader's disk", "lost writes: two disks"];
    document.table(&caption, header, lines);
}

/// The pause after the leader's death, and the median write from then on: `800 ms, then 72.2 ms`.
fn leader_down(usual: &Case, outages: &Outages<'_, '_>) -> Option<String> {
    let row = outages.leader_down?;
    if row.ends_stopped() && usual.node_losses(usual.quorum) == 0 {
        return Some(WRITES_STOP.to_owned());
    }
    let pause = downtime(row)?;
    Some(match outages.leader_down_p50_us() {
        Some(median) => format!("{pause}, then {}", us(Some(median))),
        None => format!("pause of {pause}"),
    })
}
