//! The charts of a report, with explanations of how to read them:
//!
//! - what each case costs or how it scales, at the top of the page;
//! - latency percentiles, with one curve per case;
//! - throughput, latency and lag over time, with the times of faults;
//! - the parts of each follower's lag;
//! - latency against throughput;
//! - the time until an acknowledged write can be read from a follower.
//!
//! If a case was measured several times, charts of latency and over time show the run with the median
//! throughput. A chart without data is left out. This module writes the SVG itself, because letters need a
//! fixed size in pixels on a phone, and colours must follow those of the page.

mod axis;
mod bands;
mod bars;
mod chart;
pub(super) mod costs;
mod faults;
pub(super) mod models;
mod over_time;
pub(super) mod scale;

use std::collections::BTreeMap;

use crate::analysis::rows::{Row, sections};
use crate::model::figures::{WRITE_P50, WRITE_P99, WRITES_PER_S};
use crate::model::report::{Distribution, Follower, Percentile};
use crate::model::units::{show_count, show_us, us};
use axis::{Axis, Scale};
use bars::{Bar, BarChart, Group};
use chart::{Chart, Kind, MODELS, Series};

pub(super) use faults::fault_in_words;

/// Highest number of followers in a chart that shows the parts of their lag.
const BARS_MAX: usize = 24;

/// A curve of percentiles has `POINTS_PER_NINE` points from 0 % to 90 %, as many from 90 % to 99 %, and so
/// on, in `NINES` such ranges.
const POINTS_PER_NINE: u32 = 12;
const NINES: u32 = 4;

/// The parts of a follower's lag in their order, each with its CSS class.
const STAGES: [(&str, &str); 4] =
    [("queue", "b0"), ("network", "b1"), ("disk (hatched: the sync itself)", "b2"), ("apply", "b3")];

/// This sentence is added to the explanation of a chart in which some bars are longer than the axis.
const CUT_BAR_NOTE: &str = " A bar with a gap near its end is longer than the axis.";

/// A chart with the texts around it.
pub(super) struct Figure {
    /// The title.
    pub(super) title: String,
    /// The chart as SVG.
    pub(super) svg: String,
    /// The legend as HTML.
    pub(super) legend: String,
    /// How to read the chart.
    pub(super) explanation: String,
}

/// Returns all charts for these rows of the report except the one at the top of the page, in the order of the
/// page.
pub(super) fn figures(rows: &[Row<'_>]) -> Vec<Figure> {
    // The charts at the top of the page are added first and dropped later, so that all chart ids are unique.
    let mut figures = Figures(timeline(rows));
    let (at_top, groups) = (figures.0.len(), groups(rows));
    for group in &groups {
        figures.percentiles(group);
    }
    for group in &groups {
        if at_top == 0 { figures.over_time(group) } else { figures.lag(group) }
    }
    for section in sections(rows) {
        figures.stages(section);
    }
    figures.throughput_against_latency(rows);
    for group in &groups {
        figures.visible(group);
    }
    figures.0.split_off(at_top)
}

/// Whether the page opens with charts over time, as all cases had faults.
pub(super) fn opens_with_time(rows: &[Row<'_>]) -> bool {
    !rows.is_empty()
        && rows.iter().all(|row| !row.typical().events.is_empty() && !row.case.is_only_for_its_fault())
}

/// The charts over time with which a page opens, if it does.
pub(super) fn timeline(rows: &[Row<'_>]) -> Vec<Figure> {
    let mut figures = Figures::default();
    for group in groups(rows).into_iter().filter(|_| opens_with_time(rows)) {
        figures.throughput(group);
        figures.latency(group);
    }
    figures.0
}

/// Groups the rows that share a chart. If there are enough line styles, all rows share one chart. Otherwise
/// there is one chart for each section, which is a group of rows that differ only in their quorum. If a
/// section has more rows than there are line styles, its last rows are not drawn.
fn groups<'r, 'a>(rows: &'r [Row<'a>]) -> Vec<&'r [Row<'a>]> {
    match rows.len() <= MODELS {
        true => vec![rows],
        false => sections(rows).map(|section| &section[..section.len().min(MODELS)]).collect(),
    }
}

/// Returns the names of the rows of a chart.
fn names(rows: &[Row<'_>]) -> Vec<String> {
    let is_section = sections(rows).count() == 1;
    rows.iter().map(|row| name(row, is_section)).collect()
}

/// Returns the name of a row in a chart, such as `n = 2`. `is_section` is true if the rows of the chart
/// differ only in their quorum. Their shared settings are then in the chart's title, and not in the name.
fn name(row: &Row<'_>, is_section: bool) -> String {
    let name = row.name.replacen("quorum ", "n = ", 1);
    match is_section && !row.section.is_empty() {
        true => name.replacen(&format!(", {}", row.section), "", 1),
        false => name,
    }
}

/// Adds the settings that all rows share to a chart's title. If the rows differ in more than their quorum,
/// the title stays as it is.
fn titled(title: &str, rows: &[Row<'_>]) -> String {
    match sections(rows).count() {
        1 => with_section(title, &rows[0].section),
        _ => title.to_owned(),
    }
}

fn with_section(title: &str, section: &str) -> String {
    if section.is_empty() { title.to_owned() } else { format!("{title}, {section}") }
}

fn described(parts: impl Iterator<Item = String>) -> String {
    parts.collect::<Vec<_>>().join("; ")
}

#[derive(Default)]
struct Figures(Vec<Figure>);

impl Figures {
    /// Adds a chart, unless it has no data.
    fn add(&mut self, chart: Chart, explanation: impl Into<String>) {
        if chart.series.iter().any(|series| series.points().next().is_some()) {
            self.push(&chart.title, |id| chart.svg(id), chart.legend(), explanation.into());
        }
    }

    /// Adds a chart. `svg` draws it with an identifier that is unique on the page.
    fn push(&mut self, title: &str, svg: impl Fn(&str) -> String, legend: String, explanation: String) {
        let svg = svg(&format!("figure-{}", self.0.len() + 1));
        self.0.push(Figure { title: title.to_owned(), svg, legend, explanation });
    }

    fn percentiles(&mut self, rows: &[Row<'_>]) {
        let mut series = Vec::new();
        for (style, (row, name)) in rows.iter().zip(names(rows)).enumerate() {
            let writes = &row.typical().writes;
            let of = |name, kind, latency| Series { name, style, kind, lines: vec![quantiles(latency)] };
            series.push(of(Some(name), Kind::Line, &writes.latency_us));
            if !row.is_closed() {
                series.push(of(None, Kind::Dashed, &writes.service_us));
            }
        }
        let title = titled("Write latency by percentile", rows);
        let median_and_p99 = |row: &Row<'_>| {
            format!("{}: median {}, p99 {}", row.name, row.shown(&WRITE_P50), row.shown(&WRITE_P99))
        };
        let description = described(rows.iter().map(median_and_p99));
        self.add(
            quantile_chart(title, description, "write latency", "percentile of writes", series),
            "Read across: at 99 %, ninety-nine of a hundred writes took at most the latency where the curve is, and \
             one took longer. Each step to the right is ten times rarer. The lower curve is the better one; a curve \
             that rises steeply at the right has rare but long delays. The latency axis is logarithmic. With a given \
             rate, a thin dotted line is the time from when a call was sent: what lies between is its wait before that.",
        );
    }

    fn stages(&mut self, rows: &[Row<'_>]) {
        let followers = rows.iter().zip(names(rows)).flat_map(|(row, name)| {
            row.typical().followers.iter().filter_map(move |follower| stages_of(follower, &name))
        });
        let groups: Vec<_> = followers.take(BARS_MAX).collect();
        if groups.is_empty() {
            return;
        }
        let chart = BarChart {
            title: titled("Where the lag of each follower comes from", rows),
            description: described(groups.iter().map(|group| group.text.clone())),
            label: "mean time per write",
            unit: short_us,
            thickness: 13.0,
            has_heading: false,
            groups,
        };
        let explanation = format!(
            "Means. Up to the upright stroke is the lag: a write waits at the leader until it is sent (queue), travels \
             there and its acknowledgement back (network), and becomes durable at the follower (disk; the hatched part \
             is the write and sync itself, the rest waiting for the sync before). What follows the stroke is the time \
             until the follower had also applied it, so that reads there see it. The longest part is where to look \
             first.{}",
            if chart.is_cut() { CUT_BAR_NOTE } else { "" }
        );
        self.push(&chart.title, |id| chart.svg(id), bars::legend(&STAGES), explanation);
    }

    fn throughput_against_latency(&mut self, rows: &[Row<'_>]) {
        if rows.len() < 2 {
            return;
        }
        let mut curves: BTreeMap<&str, Vec<&Row<'_>>> = BTreeMap::new();
        for row in rows {
            curves.entry(&row.curve).or_default().push(row);
        }
        let mut series = Vec::new();
        for (style, (name, mut rows)) in curves.into_iter().take(MODELS).enumerate() {
            rows.sort_by_key(|row| row.figure(&WRITES_PER_S).map(|rate| rate as u64));
            let medians = |latency| {
                rows.iter().filter_map(|row| row.figure(&WRITES_PER_S).zip(row.figure(latency))).collect()
            };
            let repeats = rows.iter().filter(|row| row.runs.len() > 1).flat_map(|row| &row.runs);
            let repeats = repeats.map(|run| (run.writes.per_second, run.writes.latency_us.p50)).collect();
            let of = |name, kind, points| Series { name, style, kind, lines: vec![points] };
            let name = name.replacen("quorum ", "n = ", 1);
            series.push(of(Some(name), Kind::Points, medians(&WRITE_P50)));
            series.push(of(None, Kind::HollowPoints, medians(&WRITE_P99)));
            series.push(of(None, Kind::Dots, repeats));
        }
        let points = || series.iter().flat_map(Series::points);
        let x = Axis::fitted("writes per second", Scale::Linear, short_count, points().map(|(x, _)| *x));
        let y = Axis::fitted("write latency", Scale::Log, short_us, points().map(|(_, y)| *y));
        let title = "Latency against throughput".to_owned();
        let description = described(rows.iter().map(|row| {
            format!("{}: {}/s at a median of {}", row.name, row.shown(&WRITES_PER_S), row.shown(&WRITE_P50))
        }));
        self.add(
            Chart { title, description, x, y, series, marks: Vec::new(), stops: Vec::new() },
            "Each case is a filled point at its median latency and a hollow one at its 99th percentile; small points \
             are single repeats. Right and low is better. Where several rates or numbers of clients were measured, \
             a curve that turns upwards shows the rate beyond which writes queue.",
        );
    }

    fn visible(&mut self, rows: &[Row<'_>]) {
        let series = rows.iter().zip(names(rows)).enumerate().filter_map(|(style, (row, name))| {
            let visible = merged_visibility_times(row.runs.iter().flat_map(|run| &run.followers))?;
            Some(Series { name: Some(name), style, kind: Kind::Line, lines: vec![quantiles(&visible)] })
        });
        let title = titled("When an acknowledged write can be read from a follower", rows);
        let description = "From the acknowledgement to the first read that found it".to_owned();
        self.add(
            quantile_chart(title, description, "until it was read", "percentile of probes", series.collect()),
            "From a write's acknowledgement to when a read of a follower found it, by probes of all followers in all \
             repeats: what a client that reads its own writes from followers has to wait. It contains at least one \
             round trip.",
        );
    }
}

/// The bar of a follower's lag. None if the follower acknowledged nothing.
fn stages_of(follower: &Follower, case: &str) -> Option<Group> {
    let stages = follower.stages.as_ref()?;
    let [queue, network, disk, sync, apply] =
        [&stages.queue_us, &stages.network_us, &stages.disk_us, &stages.sync_us, &stages.apply_us]
            .map(|stage| stage.mean);
    let lag = queue + network + disk;
    Some(Group {
        text: format!(
            "{case}, node {}: lag {}, then apply {}",
            follower.node,
            us(Some(lag)),
            us(Some(apply))
        ),
        bars: vec![Bar {
            parts: [queue, network, disk, apply].into_iter().zip(STAGES.map(|(_, class)| class)).collect(),
            hatched: Some((lag - sync.min(disk), lag)),
            stroke: Some(lag),
            ..Bar::default()
        }],
    })
}

fn quantile_chart(
    title: String,
    description: String,
    label: &'static str,
    of: &'static str,
    series: Vec<Series>,
) -> Chart {
    let points = || series.iter().flat_map(Series::points);
    let y = Axis::fitted(label, Scale::Log, short_us, points().map(|(_, y)| *y));
    let x = Axis::fitted(of, Scale::Quantile, short_percent, points().map(|(x, _)| *x));
    Chart { title, description, x, y, series, marks: Vec::new(), stops: Vec::new() }
}

/// Returns the latency at each quantile for which there are enough values. Empty if the histogram cannot be
/// read.
fn quantiles(distribution: &Distribution) -> Vec<(f64, f64)> {
    let Ok(histogram) = distribution.histogram() else { return Vec::new() };
    if histogram.is_empty() || distribution.hdr_scale == 0 {
        return Vec::new();
    }
    (0..=NINES * POINTS_PER_NINE)
        .map(|point| f64::from(point) / f64::from(POINTS_PER_NINE))
        .take_while(|nines| 10f64.powf(*nines) * Percentile::BEYOND_MIN as f64 <= histogram.len() as f64)
        .map(|nines| 1.0 - 10f64.powf(-nines))
        .map(|quantile| {
            (quantile, histogram.value_at_quantile(quantile) as f64 / distribution.hdr_scale as f64)
        })
        .collect()
}

/// Merges the times from a write's acknowledgement to the first read that found the write, over all
/// followers. None if there are no such times.
fn merged_visibility_times<'f>(followers: impl Iterator<Item = &'f Follower>) -> Option<Distribution> {
    let seen = followers.filter_map(|follower| follower.visible_us.clone());
    seen.reduce(|one, other| one.merged(&other).unwrap_or(one)).filter(|seen| seen.count > 0)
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

fn short_percent(quantile: f64) -> String {
    let shown = format!("{:.2}", quantile * 100.0);
    format!("{} %", shown.trim_end_matches('0').trim_end_matches('.'))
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
    use crate::analysis::rows::rows;
    use crate::model::report::sample::{large, run, whole};

    #[test]
    fn names_leave_out_what_the_title_has() {
        let (report, small) = (large(), whole());
        let (of_large, of_small) = (rows(&report), rows(&small));
        let section = sections(&of_large).next().unwrap();
        assert_eq!(names(section), ["n = 1", "n = 2", "n = 3", "n = 4", "n = 5"]);
        assert_eq!(titled("Lag", section), "Lag, quorate");
        assert_eq!(names(&of_large)[0], "n = 1, quorate");
        assert_eq!((names(&of_small)[0].as_str(), titled("Lag", &of_small).as_str()), ("n = 1", "Lag"));
    }

    #[test]
    fn numbers_beside_an_axis_have_one_notation() {
        assert_eq!([0.0, 0.5, 5_000.0, 10_000.0].map(short_count), ["0", "0.5", "5,000", "10,000"]);
        assert_eq!([0.0, 500.0, 1_000.0, 2e6].map(short_us), ["0", "500 µs", "1 ms", "2 s"]);
    }

    #[test]
    fn the_bar_of_a_lag_has_the_stages_in_order_and_a_stroke_at_their_sum() {
        let mut follower = run(2).followers.remove(0);
        let stages = follower.stages.as_mut().unwrap();
        (stages.queue_us.mean, stages.network_us.mean, stages.disk_us.mean) = (40.0, 160.0, 500.0);
        (stages.sync_us.mean, stages.apply_us.mean) = (220.0, 300.0);
        let bar = stages_of(&follower, "n = 2").unwrap().bars.remove(0);
        assert_eq!(bar.parts, [(40.0, "b0"), (160.0, "b1"), (500.0, "b2"), (300.0, "b3")]);
        assert_eq!((bar.hatched, bar.stroke), (Some((480.0, 700.0)), Some(700.0)));
    }
}
