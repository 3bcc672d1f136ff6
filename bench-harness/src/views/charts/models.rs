//! The chart of `models`: how long the calls of each replication model take, under a line that says what they get wrong.

use super::bars::{Bar, BarChart, Group};
use super::{Figure, short_us};
use crate::analysis::models::{ALL, Column};
use crate::model::plan::ReplicationModel;
use crate::model::units::show_share;

/// The kinds of bars, each with its CSS class.
const PARTS: [(&str, &str); 3] =
    [("write in site 1, 2, 3", "b2"), ("read in site 1, 2, 3", "b1"), ("until visible everywhere", "b0")];

pub(super) fn figure(columns: &[Column<'_>]) -> Figure {
    let [(_, write), (_, read), (_, visible)] = PARTS;
    let group = |column: &Column<'_>| {
        let times =
            ALL.map(|at| (column.write_us(at), write)).chain(ALL.map(|at| (column.read_us(at), read)));
        let bar = |(us, class): (Option<f64>, _)| Bar { parts: vec![(us.unwrap_or(0.0), class)] };
        let shares = [
            (column.stale_share(), "stale"),
            (column.lost_share(), "lost"),
            (column.conflict_share(), "conflicts"),
        ];
        let known = shares.iter().filter(|(share, _)| share.is_some());
        let shares: Vec<_> = known.map(|(share, what)| format!("{} {what}", show_share(*share))).collect();
        Group {
            text: format!("{}: {}", column.replication.name, shares.join(", ")),
            bars: times.chain([(column.visible_us(), visible)]).map(bar).collect(),
        }
    };
    let groups: Vec<_> = columns
        .iter()
        .filter(|column| column.replication.name != ReplicationModel::Unshared)
        .map(group)
        .collect();
    let chart = BarChart {
        label: "median, with emulated links",
        unit: short_us,
        thickness: 4.0,
        legend: &PARTS,
        groups,
    };
    chart.figure(
        "Time to write, to read, and until visible".to_owned(),
        "Above its bars is what a model gets wrong.",
    )
}
