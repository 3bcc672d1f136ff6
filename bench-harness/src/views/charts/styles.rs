//! The chart of `styles`: how long the calls of each style take, under a line that says what they get wrong.

use super::bars::{self, Bar, BarChart, Group};
use super::described;
use crate::analysis::styles::{ALL, Column};
use crate::model::plan::Style;
use crate::model::units::{show_share, us};

/// The kinds of bars, each with its CSS class.
const PARTS: [(&str, &str); 3] =
    [("write in place 1, 2, 3", "b2"), ("read in place 1, 2, 3", "b1"), ("until visible everywhere", "b0")];

pub(in crate::views) fn svg(columns: &[Column<'_>]) -> String {
    let [(_, write), (_, read), (_, visible)] = PARTS;
    let group = |its: &Column<'_>| {
        let times = ALL.map(|at| (its.write_us(at), write)).chain(ALL.map(|at| (its.read_us(at), read)));
        let bar =
            |(us, class): (Option<f64>, _)| Bar { parts: vec![(us.unwrap_or(0.0), class)], ..Bar::default() };
        let [stale, lost, conflicts] =
            [its.stale_share(), its.lost_share(), its.conflict_share()].map(show_share);
        Group {
            text: format!("{}: {stale} stale, {lost} lost, {conflicts} conflicts", its.replication.name),
            bars: times.chain([(its.visible_us(), visible)]).map(bar).collect(),
        }
    };
    let groups: Vec<_> =
        columns.iter().filter(|its| its.replication.name != Style::Unshared).map(group).collect();
    let chart = BarChart {
        title: "Three places, with emulated links".to_owned(),
        description: described(groups.iter().map(|group| group.text.clone())),
        label: "median",
        unit: |micros| us(Some(micros)),
        thickness: 4.0,
        has_heading: true,
        groups,
    };
    chart.svg("styles")
}

pub(in crate::views) fn legend() -> String {
    bars::legend(&PARTS)
}
