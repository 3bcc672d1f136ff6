//! Charts of times by percentile, with a curve for each case.
//!
//! Each point is computed as the table computes its percentiles, so the tails are those of the calls of all repeats.

use std::slice;

use super::axis::{Axis, Scale};
use super::chart::{Chart, Kind, Series};
use super::panel::{Panel, lag_us, latency_title};
use super::{Figure, described, short_us};
use crate::analysis::rows::Row;
use crate::model::report::{Distribution, Percentile};
use crate::model::units::us;

/// The points of a curve. They are few, as each one that a report does not store takes decoding a histogram.
const PERCENTS: [f64; 8] = [50.0, 75.0, 90.0, 97.0, 99.0, 99.7, 99.9, 99.99];

/// A name, and the time in microseconds at each quantile for which there are enough values.
type Curve = (String, Vec<(f64, f64)>);

/// Latency and lag. They have the same axes, as they stand side by side.
pub(super) fn latency_and_lag(panel: &Panel<'_>) -> [Option<Figure>; 2] {
    let latency: Vec<_> =
        panel.calls().iter().map(|calls| curve(&calls.name, |at| calls.latency_us(at))).collect();
    let lag_curve = |row: &Row<'_>| {
        // All quorums of a run with receipts have the same lag.
        let name = if row.case.receipts { panel.label(row, "lag") } else { row.name.clone() };
        curve(&name, |at| lag_us(row, at))
    };
    let lag: Vec<_> = panel.rows.iter().map(lag_curve).collect();
    let both = [latency.as_slice(), &lag].concat();
    let title = panel.titled(latency_title(slice::from_ref(panel)));
    [
        figure(title, &latency, &both, "At p99, one call in 100 took longer."),
        figure(
            panel.titled("Replication lag"),
            &lag,
            &both,
            "From the leader's append until all followers hold it.",
        ),
    ]
}

/// The latency without the wait for a free client. Only an open loop has such a wait.
pub(super) fn service_time(panel: &Panel<'_>) -> Option<Figure> {
    let of_row = |row: &Row<'_>| {
        let calls = row
            .runs
            .iter()
            .filter_map(|run| if panel.shows_reads() { run.reads.as_ref() } else { Some(&run.writes) });
        merged_curve(row, calls.map(|calls| &calls.service_us))
    };
    let curves: Vec<_> = panel.rows.iter().filter(|row| !row.is_closed()).map(of_row).collect();
    let call = if panel.shows_reads() { "read" } else { "write" };
    figure(
        panel.titled("Service time"),
        &curves,
        &curves,
        &format!("From when a {call} was sent rather than due."),
    )
}

/// The time until a follower returns a write. Probes are few, so those of all followers and repeats are pooled.
pub(super) fn visibility(panel: &Panel<'_>) -> Option<Figure> {
    let of_row = |row: &Row<'_>| {
        let followers = row.runs.iter().flat_map(|run| &run.followers);
        merged_curve(row, followers.filter_map(|follower| follower.visible_us.as_ref()))
    };
    let curves: Vec<_> = panel.rows.iter().map(of_row).collect();
    let caption = "From the acknowledgement until a follower returns it.";
    figure(panel.titled("Time until visible"), &curves, &curves, caption)
}

fn merged_curve<'a>(row: &Row<'_>, times: impl Iterator<Item = &'a Distribution>) -> Curve {
    let merged = Distribution::of_all(times).unwrap_or_default();
    curve(&row.name, |at| merged.known(at))
}

fn curve(name: &str, time_us: impl Fn(Percentile) -> Option<f64>) -> Curve {
    let point = |percent: f64| {
        let percentile = Percentile::from_millionths((percent * 1e4).round() as u32);
        Some((percent / 100.0, time_us(percentile)?))
    };
    let mut points: Vec<_> = PERCENTS.into_iter().filter_map(point).collect();
    // The median is that of the repeats, so it can exceed a tail if the quick repeats had most of the calls.
    points.dedup_by(|(_, time), (_, before)| time < before);
    (name.to_owned(), points)
}

/// Draws `curves` on axes that have room for all of `fitted`.
fn figure(title: String, curves: &[Curve], fitted: &[Curve], caption: &str) -> Option<Figure> {
    let points = || fitted.iter().flat_map(|(_, points)| points);
    let x = Axis::fitted("", Scale::Quantile, quantile_name, points().map(|(x, _)| *x));
    let y = Axis::fitted("", Scale::Log, short_us, points().map(|(_, y)| *y));
    let series = curves.iter().cloned().enumerate();
    let series =
        series.map(|(style, (name, points))| Series { name, style, kind: Kind::Solid, lines: vec![points] });
    let description = described(curves.iter().map(|(name, points)| {
        let at = |quantile| us(points.iter().find(|(x, _)| *x == quantile).map(|(_, y)| *y));
        format!("{name}: median {}, p99 {}", at(0.5), at(0.99))
    }));
    Chart::new(x, y, series.collect()).figure(title, &description, caption)
}

fn quantile_name(quantile: f64) -> String {
    if quantile == 0.5 { "median".to_owned() } else { format!("p{}", (quantile * 1e4).round() / 100.0) }
}
