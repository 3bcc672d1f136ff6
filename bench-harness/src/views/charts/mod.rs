//! The charts of a report. A chart without data is left out.
//!
//! This module writes the SVG itself, because letters need a fixed size in pixels on a phone, and colours must follow
//! those of the page.

mod axis;
mod bars;
mod chart;
mod dots;
mod faults;
mod models;
mod over_time;
mod panel;
mod percentiles;
mod reads;
mod scale;
mod stages;
mod svg;

use std::collections::BTreeMap;

use crate::analysis::answer;
use crate::analysis::models::columns;
use crate::analysis::question::{Question, shows_reads};
use crate::analysis::rows::{Row, rows};
use crate::analysis::scale::lines;
use crate::model::figures::{self, READ_P50, READ_P99, READS_PER_S, WRITE_P50, WRITE_P99, WRITES_PER_S};
use crate::model::report::Report;
use crate::model::units::{show_count, show_us};
use axis::{Axis, Scale};
use chart::{Chart, Kind, STYLES, Series};
use panel::Panel;

pub(super) use faults::{as_it_ran, fault_in_words};
pub(super) use over_time::STOP_MIN_S;

/// A chart with the texts around it.
#[derive(PartialEq)]
pub(super) struct Figure {
    pub(super) title: String,
    pub(super) svg: String,
    /// How to read the chart, in one line.
    pub(super) caption: String,
}

impl Figure {
    fn new(svg: String, title: String, caption: &str) -> Self {
        Self { title, svg, caption: caption.to_owned() }
    }
}

/// The charts with which the page opens.
pub(super) fn opening(report: &Report) -> Vec<Figure> {
    let panels = summary_panels(report);
    let has_faults = panels.iter().flat_map(|panel| &panel.rows).all(|row| !row.typical().events.is_empty());
    let over_time = |panel| [over_time::throughput(&panel), over_time::latency(&panel)];
    let figures = match (Question::of(report), panels.as_slice()) {
        (Question::Models, _) => vec![Some(models::figure(&columns(report)))],
        (Question::Scale, _) => vec![Some(scale::figure(&lines(report)))],
        _ if shows_reads(report) => reads::opening(&panels),
        _ if has_faults => panels.iter().flat_map(Panel::divided).flat_map(over_time).collect(),
        (_, [panel]) if panel.calls().len() <= STYLES => percentiles::latency_and_lag(panel).into(),
        // A dozen curves would hide each other, and those of one topology would be only a part of the answer.
        _ => dots::latency_and_lag(&panels).into(),
    };
    figures.into_iter().flatten().collect()
}

/// The charts of all cases, by topic.
pub(super) fn by_topic(report: &Report) -> [(&'static str, Vec<Figure>); 4] {
    let (rows, mut panels) = (rows(report), summary_panels(report));
    let in_summary: Vec<_> = panels.iter().flat_map(|panel| &panel.rows).map(|row| row.case_number).collect();
    let others: Vec<_> = rows.iter().filter(|row| !in_summary.contains(&row.case_number)).cloned().collect();
    panels.extend(Panel::of_sections(&others, main_calls(report)));
    let panels: Vec<_> = panels.iter().flat_map(Panel::divided).collect();
    let of_each = |charts: &[fn(&Panel<'_>) -> Option<Figure>]| -> Vec<_> {
        panels.iter().flat_map(|panel| charts.iter().filter_map(move |chart| chart(panel))).collect()
    };
    let mut by_percentile: Vec<_> = panels.iter().flat_map(percentiles::latency_and_lag).flatten().collect();
    for other in panels.iter().filter_map(Panel::of_other_calls) {
        let [latency, _] = percentiles::latency_and_lag(&other);
        by_percentile.extend(latency);
    }
    by_percentile.extend(of_each(&[percentiles::service_time, percentiles::visibility]));
    [
        ("Charts by percentile", by_percentile),
        ("Charts over time", of_each(&[over_time::throughput, over_time::latency, over_time::lag])),
        ("Where the lag comes from", of_each(&[stages::figure])),
        (
            "Latency against throughput",
            latency_against_throughput(&rows, shows_reads(report)).into_iter().collect(),
        ),
    ]
}

/// The chart that stands for the report outside of its page.
pub(super) fn headline_chart(report: &Report, caption: &str) -> String {
    match Question::of(report) {
        Question::Models => models::figure(&columns(report)).svg,
        Question::Scale => scale::figure(&lines(report)).svg,
        _ => dots::combined(&summary_panels(report), caption),
    }
}

fn summary_panels(report: &Report) -> Vec<Panel<'_>> {
    let series = main_calls(report);
    answer::groups(report).iter().map(|group| Panel::of_group(group, series)).collect()
}

fn main_calls(report: &Report) -> figures::Series {
    if shows_reads(report) { figures::Series::Reads } else { figures::Series::Writes }
}

fn latency_against_throughput(rows: &[Row<'_>], shows_reads: bool) -> Option<Figure> {
    if rows.len() < 2 {
        return None;
    }
    let (title, label, [rate, p50, p99]) = match shows_reads {
        true => ("Read latency", "reads per second", [READS_PER_S, READ_P50, READ_P99]),
        false => ("Write latency", "writes per second", [WRITES_PER_S, WRITE_P50, WRITE_P99]),
    };
    let mut curves: BTreeMap<&str, Vec<&Row<'_>>> = BTreeMap::new();
    for row in rows {
        curves.entry(&row.curve).or_default().push(row);
    }
    let mut series = Vec::new();
    for (style, (name, mut rows)) in curves.into_iter().enumerate() {
        rows.sort_by_key(|row| row.figure(&rate).map(|rate| rate as u64));
        let line = |latency| {
            vec![rows.iter().filter_map(|row| row.figure(&rate).zip(row.figure(latency))).collect()]
        };
        let runs = rows.iter().flat_map(|row| &row.runs);
        let dots = runs.filter_map(|run| Some(vec![(rate.known(run)?, p50.known(run)?)])).collect();
        let of = |name, kind, lines| Series { name, style, kind, lines };
        series.push(of(name.to_owned(), Kind::Solid, line(&p50)));
        series.push(of(String::new(), Kind::Dashed, line(&p99)));
        series.push(of(String::new(), Kind::Solid, dots));
    }
    let points = || series.iter().flat_map(Series::points);
    let x = Axis::fitted(label, Scale::Linear, short_count, points().map(|(x, _)| *x));
    let y = Axis::fitted("", Scale::Log, short_us, points().map(|(_, y)| *y));
    let description = described(
        rows.iter()
            .map(|row| format!("{}: {}/s at a median of {}", row.name, row.shown(&rate), row.shown(&p50))),
    );
    let caption = "Dots are medians. Rings and dashes are p99.";
    Chart::new(x, y, series).figure(title.to_owned(), &description, caption)
}

fn described(parts: impl Iterator<Item = String>) -> String {
    parts.collect::<Vec<_>>().join("; ")
}

/// Formats microseconds for an axis: `500 µs`, `1 ms`, `2 s`.
fn short_us(us: f64) -> String {
    match us {
        ..1.0 => "0".to_owned(),
        ..1_000.0 => show_us(us.round() as u64),
        ..1_000_000.0 => format!("{} ms", significant(us / 1e3)),
        _ => format!("{} s", significant(us / 1e6)),
    }
}

/// Formats a count for an axis: `0.5`, `500`, `40,000`.
fn short_count(count: f64) -> String {
    if count < 10.0 { significant(count) } else { show_count(count.round() as u64) }
}

/// Formats a number with at most two decimals and without trailing zeros.
fn significant(number: f64) -> String {
    let decimals = if number < 10.0 {
        2
    } else if number < 100.0 {
        1
    } else {
        0
    };
    let shown = format!("{number:.decimals$}");
    match shown.contains('.') {
        true => shown.trim_end_matches('0').trim_end_matches('.').to_owned(),
        false => shown,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_beside_an_axis_have_one_notation() {
        assert_eq!([0.0, 0.5, 5_000.0, 10_000.0].map(short_count), ["0", "0.5", "5,000", "10,000"]);
        assert_eq!([0.0, 500.0, 1_000.0, 2e6].map(short_us), ["0", "500 µs", "1 ms", "2 s"]);
    }
}
