//! The figures of `models`: one column for each replication model, from its runs and from its cut.

use std::ops::Range;

use super::rows::{Row, rows};
use crate::model::plan::{Replication, ReplicationModel, SITES, System};
use crate::model::report::{Distribution, ModelMetrics, Report, SiteCalls};

/// The positions of all sites, and of those that stay connected in the cut.
pub(crate) const ALL: Range<usize> = 0..SITES as usize;
pub(crate) const CONNECTED: Range<usize> = 1..SITES as usize;

/// Writes go on during a cut if at least this share of them is acknowledged.
const AVAILABLE_SHARE_MIN: f64 = 0.99;

/// What an application may want from a replication model.
#[derive(Clone, Copy)]
pub(crate) enum Need {
    FastestWrite,
    SecondCopy,
    NoAnomaly,
    WritesWhenCutOff,
    WritesWithoutOtherSite,
}

/// Each need that was measured, with the models that have met it. Those with the fastest writes come first.
pub(crate) fn suitable<'c, 'a>(columns: &'c [Column<'a>]) -> Vec<(Need, Vec<&'c Column<'a>>)> {
    use Need::*;
    let mut models: Vec<_> =
        columns.iter().filter(|column| column.replication.name != ReplicationModel::Unshared).collect();
    let slowest = |column: &Column<'_>| column.slowest_us().unwrap_or(f64::INFINITY);
    models.sort_by(|one, other| slowest(one).total_cmp(&slowest(other)));
    let of_need = |need: Need| {
        let meets = |model: &Column<'_>| model.meets(need, slowest(models[0]));
        let is_measured = models.iter().any(|model| meets(model).is_some());
        is_measured
            .then(|| (need, models.iter().copied().filter(|model| meets(model) == Some(true)).collect()))
    };
    [FastestWrite, SecondCopy, NoAnomaly, WritesWhenCutOff, WritesWithoutOtherSite]
        .into_iter()
        .filter_map(of_need)
        .collect()
}

/// A replication model. Its figures are medians of the repeats.
pub(crate) struct Column<'a> {
    pub(crate) replication: Replication,
    pub(crate) row: Row<'a>,
    pub(crate) cut: Option<Row<'a>>,
}

/// Returns a column for each replication model. Empty unless the report is only of replication models.
pub(crate) fn columns(report: &Report) -> Vec<Column<'_>> {
    let (whole, cuts): (Vec<_>, Vec<_>) =
        rows(report).into_iter().partition(|row| row.case.faults.is_empty());
    let columns = whole.into_iter().map(|row| {
        let System::ReplicationModel(replication) = row.case.system else { return None };
        let cut = cuts.iter().find(|cut| cut.case.system == row.case.system).cloned();
        Some(Column { replication, row, cut })
    });
    columns.collect::<Option<_>>().unwrap_or_default()
}

impl<'a> Column<'a> {
    /// None if that was not measured. `fastest_us` is the best model's median write in its slowest site.
    fn meets(&self, need: Need, fastest_us: f64) -> Option<bool> {
        // Other models may avoid anomalies in a short run, but only by chance.
        let is_linearizable =
            matches!(self.replication.name, ReplicationModel::Leader | ReplicationModel::Abd);
        Some(match need {
            Need::FastestWrite => self.slowest_us()? <= fastest_us,
            Need::SecondCopy => self.figure(|metrics| metrics.copies)? >= 2.0,
            Need::NoAnomaly => {
                is_linearizable && self.stale_share()? + self.lost_share()? + self.conflict_share()? == 0.0
            }
            Need::WritesWhenCutOff => self.went_on(0..1)? >= AVAILABLE_SHARE_MIN,
            Need::WritesWithoutOtherSite => self.went_on(CONNECTED)? >= AVAILABLE_SHARE_MIN,
        })
    }

    /// The model with only one of its repeats, for each of them.
    pub(crate) fn repeats(&self) -> impl Iterator<Item = Self> {
        let only = |row: &Row<'a>, at: usize| Some(Row::of(vec![row.runs.get(at)?]));
        (0..).map_while(move |at| {
            let cut = self.cut.as_ref().and_then(|cut| only(cut, at));
            Some(Self { replication: self.replication, row: only(&self.row, at)?, cut })
        })
    }

    pub(crate) fn figure(&self, of: impl Fn(&ModelMetrics) -> Option<f64>) -> Option<f64> {
        self.row.median(|run| of(run.style.as_ref()?))
    }

    pub(crate) fn write_us(&self, site: usize) -> Option<f64> {
        self.figure(|metrics| median(&metrics.places.get(site)?.write_us))
    }

    pub(crate) fn read_us(&self, site: usize) -> Option<f64> {
        self.figure(|metrics| median(&metrics.places.get(site)?.read_us))
    }

    pub(crate) fn visible_us(&self) -> Option<f64> {
        self.figure(|metrics| median(&metrics.visible_us))
    }

    /// The median write in the slowest site.
    pub(crate) fn slowest_us(&self) -> Option<f64> {
        ALL.map(|site| self.write_us(site)).try_fold(0.0, |slowest, us| Some(us?.max(slowest)))
    }

    /// The median read in the slowest site.
    pub(crate) fn slowest_read_us(&self) -> Option<f64> {
        ALL.filter_map(|site| self.read_us(site)).reduce(f64::max)
    }

    pub(crate) fn stale_share(&self) -> Option<f64> {
        self.fault_share(|metrics| {
            share(metrics.stale_reads, metrics.places.iter().map(|site| site.read_us.count).sum())
        })
    }

    pub(crate) fn lost_share(&self) -> Option<f64> {
        self.fault_share(|metrics| share(metrics.lost_writes, writes(&metrics.places)))
    }

    /// The share of writes that lost a conflict. None for one-round leaderless writes, whose conflicts no node sees.
    pub(crate) fn conflict_share(&self) -> Option<f64> {
        let share = self.fault_share(|metrics| share(metrics.conflicts, writes(&metrics.places)));
        share.filter(|_| self.replication.name != ReplicationModel::Leaderless)
    }

    /// The share of calls with an anomaly. None for nodes that share nothing, as they are not meant to agree.
    fn fault_share(&self, of: impl Fn(&ModelMetrics) -> Option<f64>) -> Option<f64> {
        self.figure(of).filter(|_| self.replication.name != ReplicationModel::Unshared)
    }

    /// The share of the writes of some sites that were acknowledged during the cut.
    pub(crate) fn went_on(&self, places: Range<usize>) -> Option<f64> {
        self.cut.as_ref()?.median(|run| {
            let places = run.style.as_ref()?.places.get(places.clone())?;
            share(writes(places), writes(places) + places.iter().map(|site| site.failed_writes).sum::<u64>())
        })
    }

    /// The longest time during the cut in which no site had a write acknowledged.
    pub(crate) fn pause_s(&self) -> Option<f64> {
        self.cut.as_ref()?.median(|run| run.without_writes_max_s())
    }
}

fn median(times: &Distribution) -> Option<f64> {
    (times.count > 0).then_some(times.p50)
}

fn writes(places: &[SiteCalls]) -> u64 {
    places.iter().map(|site| site.write_us.count).sum()
}

fn share(part: u64, all: u64) -> Option<f64> {
    (all > 0).then(|| part as f64 / all as f64)
}
