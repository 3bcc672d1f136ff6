//! The picture at the top of a page: for each place, the latency and the lag at each quorum.
//!
//! Places differ by a factor of a hundred, so each has a chart with its own axis. The part of a bar that a
//! quorum adds has a colour of its own, and its interval is drawn at the end.

use super::bars::{self, Bar, BarChart, Group as Bars};
use super::chart::WIDTH;
use super::{described, short_us};
use crate::analysis::answer::{Group, Line};
use crate::model::figures::{LAG_P50, READ_P50, WRITE_P50};
use crate::views::summary::added;

/// Highest number of charts, and of cases in each.
const CHARTS_MAX: usize = 8;
const LINES_MAX: usize = 16;

/// The parts of the bars, each with its CSS class.
const PARTS: [(&str, &str); 3] = [
    ("median latency", "b2"),
    ("added, with its interval", "b0"),
    ("median lag of the slowest follower", "b3"),
];

/// Space between two charts, and room for the legend, in units of the drawing.
const GAP: f64 = 24.0;

/// A chart for each group, as SVG.
pub(in crate::views) fn charts(groups: &[Group<'_>]) -> Vec<String> {
    drawings(groups).enumerate().map(|(number, chart)| chart.svg(&format!("cost-{number}"))).collect()
}

pub(in crate::views) fn legend() -> String {
    bars::legend(&PARTS)
}

/// All charts and their legend in one drawing, two in each row.
pub(in crate::views) fn side_by_side(groups: &[Group<'_>]) -> String {
    let height = drawings(groups).map(|chart| chart.height()).fold(0.0, f64::max);
    let charts = charts(groups);
    let (width, bottom) = (2.0 * WIDTH + GAP, charts.len().div_ceil(2) as f64 * height);
    let mut svg = format!(
        "<svg viewBox=\"0 0 {width} {}\" role=\"img\"><title>Write latency and lag for each n</title>\n",
        bottom + GAP
    );
    for (number, chart) in charts.iter().enumerate() {
        let (x, y) = ((number % 2) as f64 * (WIDTH + GAP), (number / 2) as f64 * height);
        let place = format!(
            "<svg x=\"{x}\" y=\"{y}\" width=\"{WIDTH}\" height=\"{height}\" preserveAspectRatio=\"xMinYMin\""
        );
        svg += &(chart.replacen("<svg", &place, 1) + "\n");
    }
    for ((name, class), x) in PARTS.iter().zip([4, 140, 330]) {
        svg +=
            &format!("<rect class=\"{class}\" x=\"{x}\" y=\"{}\" width=\"18\" height=\"8\"/>", bottom + 7.0);
        svg += &format!("<text x=\"{}\" y=\"{}\">{name}</text>\n", x + 24, bottom + 15.0);
    }
    svg + "</svg>"
}

fn drawings(groups: &[Group<'_>]) -> impl Iterator<Item = BarChart> {
    let chart = |group: &Group<'_>| {
        let groups: Vec<_> =
            group.lines.iter().filter_map(|line| bars(line, group)).take(LINES_MAX).collect();
        let (title, description) = (heading(group), described(groups.iter().map(|group| group.text.clone())));
        let has_heading = !title.is_empty();
        let title = if has_heading { title } else { "Latency and lag".to_owned() };
        (!groups.is_empty()).then_some(BarChart {
            title,
            description,
            label: "",
            unit: short_us,
            thickness: 6.0,
            has_heading,
            groups,
        })
    };
    groups.iter().filter_map(chart).take(CHARTS_MAX)
}

/// The picture is also shown without the table, so it says itself that a place is emulated.
fn heading(group: &Group<'_>) -> String {
    let case = group.lines[0].row.case;
    match case.place.is_empty() || (case.links.is_empty() && case.slow_disks.is_empty()) {
        true => group.title.clone(),
        false => format!("{} (emulated)", group.title),
    }
}

/// The bars of a case. None if it has too few calls for a median.
fn bars(Line { name, row, .. }: &Line<'_>, group: &Group<'_>) -> Option<Bars> {
    let [(_, base), (_, more), (_, lag)] = PARTS;
    let median = row.figure(&WRITE_P50).or(row.figure(&READ_P50))?;
    let mut text = format!("{name}: {}", WRITE_P50.show(median));
    let mut latency = Bar { parts: vec![(median, base)], ..Bar::default() };
    if let Some(cost) = row.cost {
        let estimate = cost.p50_us.added;
        let amount = if estimate.is_shown() { estimate.amount.clamp(0.0, median) } else { 0.0 };
        let margin = estimate.high - estimate.amount;
        (latency.parts, latency.interval) =
            (vec![(median - amount, base), (amount, more)], Some((median - margin, median + margin)));
        text += &format!(", adds {}", added(cost.p50_us));
        // A reader takes the bar above for the baseline, so only another one is named.
        let above = group.lines.iter().take_while(|line| line.row.case_number != row.case_number).last();
        if above.is_none_or(|line| line.row.case_number != cost.baseline) {
            let baseline = group.lines.iter().find(|line| line.row.case_number == cost.baseline);
            text += &format!(" to {}", baseline.map_or("its baseline", |line| &line.name));
        }
    }
    let lag = row.figure(&LAG_P50).map(|length| Bar { parts: vec![(length, lag)], ..Bar::default() });
    Some(Bars { text, bars: [latency].into_iter().chain(lag).collect() })
}
