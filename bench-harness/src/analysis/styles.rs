//! The figures of `styles`: one column for each style of replication, from its turns and from its cut.

use std::ops::Range;

use super::rows::{Row, rows};
use crate::model::plan::{PLACES, Replication, Style, System};
use crate::model::report::{Distribution, PlaceCalls, Report, StyleFigures};

/// The positions of all places, and of those that stay connected in the cut.
pub(crate) const ALL: Range<usize> = 0..PLACES as usize;
pub(crate) const CONNECTED: Range<usize> = 1..PLACES as usize;

/// A style. Its figures are medians of the repeats.
pub(crate) struct Column<'a> {
    pub(crate) replication: Replication,
    pub(crate) row: Row<'a>,
    pub(crate) cut: Option<Row<'a>>,
}

/// Empty unless the report is only of styles.
pub(crate) fn columns(report: &Report) -> Vec<Column<'_>> {
    let (whole, cuts): (Vec<_>, Vec<_>) =
        rows(report).into_iter().partition(|row| row.case.faults.is_empty());
    let columns = whole.into_iter().map(|row| {
        let System::Style(replication) = row.case.system else { return None };
        let cut = cuts.iter().find(|cut| cut.case.system == row.case.system).cloned();
        Some(Column { replication, row, cut })
    });
    columns.collect::<Option<_>>().unwrap_or_default()
}

impl Column<'_> {
    pub(crate) fn figure(&self, of: impl Fn(&StyleFigures) -> Option<f64>) -> Option<f64> {
        self.row.median(|run| of(run.style.as_ref()?))
    }

    pub(crate) fn write_us(&self, place: usize) -> Option<f64> {
        self.figure(|its| median(&its.places.get(place)?.write_us))
    }

    pub(crate) fn read_us(&self, place: usize) -> Option<f64> {
        self.figure(|its| median(&its.places.get(place)?.read_us))
    }

    pub(crate) fn visible_us(&self) -> Option<f64> {
        self.figure(|its| median(&its.visible_us))
    }

    /// The median write in the slowest place.
    pub(crate) fn slowest_us(&self) -> Option<f64> {
        ALL.map(|place| self.write_us(place)).try_fold(0.0, |slowest, us| Some(us?.max(slowest)))
    }

    pub(crate) fn stale_share(&self) -> Option<f64> {
        self.fault_share(|its| share(its.stale_reads, its.places.iter().map(|its| its.read_us.count).sum()))
    }

    pub(crate) fn lost_share(&self) -> Option<f64> {
        self.fault_share(|its| share(its.lost_writes, writes(&its.places)))
    }

    /// None for leaderless writes in one round, whose conflicts no node can see.
    pub(crate) fn conflict_share(&self) -> Option<f64> {
        let share = self.fault_share(|its| share(its.conflicts, writes(&its.places)));
        share.filter(|_| self.replication.name != Style::Leaderless)
    }

    /// None for nodes that share nothing, as they are not meant to agree.
    fn fault_share(&self, of: impl Fn(&StyleFigures) -> Option<f64>) -> Option<f64> {
        self.figure(of).filter(|_| self.replication.name != Style::Unshared)
    }

    /// The share of the writes of some places that were acknowledged during the cut.
    pub(crate) fn went_on(&self, places: Range<usize>) -> Option<f64> {
        self.cut.as_ref()?.median(|run| {
            let places = run.style.as_ref()?.places.get(places.clone())?;
            share(writes(places), writes(places) + places.iter().map(|its| its.failed_writes).sum::<u64>())
        })
    }

    /// The longest time during the cut in which no place had a write acknowledged.
    pub(crate) fn pause_s(&self) -> Option<f64> {
        self.cut.as_ref()?.median(|run| run.without_writes_max_s())
    }
}

fn median(times: &Distribution) -> Option<f64> {
    (times.count > 0).then_some(times.p50)
}

fn writes(places: &[PlaceCalls]) -> u64 {
    places.iter().map(|place| place.write_us.count).sum()
}

fn share(part: u64, all: u64) -> Option<f64> {
    (all > 0).then(|| part as f64 / all as f64)
}
