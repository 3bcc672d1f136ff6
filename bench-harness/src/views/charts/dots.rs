//! Dot plots: a row for each case of several topologies, with a dot at the median and a line to p99.
//!
//! The topologies differ by a factor of a hundred, so their common axis is logarithmic. A row's only number is its median.
//! What a quorum adds is the difference of two rows.

use super::axis::{Axis, Scale};
use super::chart::STYLES;
use super::panel::{Calls, Panel, lag_us, latency_title};
use super::svg::{GAP, LINE_HEIGHT, Svg, WIDTH, column_width, text_width};
use super::{Figure, described, short_us};
use crate::model::report::Percentile::{self, P50, P99};
use crate::model::units::us;

/// Sizes in units of the drawing.
const FILE_WIDTH: f64 = 640.0;
const NAME_WIDTH_MAX: f64 = 124.0;
const NUMBER_WIDTH: f64 = 58.0;
const DOT_RADIUS: f64 = 3.0;
const RING_RADIUS: f64 = 5.0;

/// A time of some calls at a percentile, in microseconds.
type Time = fn(&Calls<'_>, Percentile) -> Option<f64>;

const LATENCY: Time = |calls, percentile| calls.latency_us(percentile);
const LAG: Time = |calls, percentile| lag_us(calls.row, percentile);

/// Latency and lag in a plot each, for the page.
pub(super) fn latency_and_lag(panels: &[Panel<'_>]) -> [Option<Figure>; 2] {
    let figure = |title: &str, time: Time, caption| {
        panels.iter().flat_map(Panel::calls).find_map(|calls| time(&calls, P50))?;
        let mut svg = Svg::new(WIDTH);
        let height = draw_rows(&mut svg, panels, 0.0, time, None);
        Some(Figure::new(svg.finish(height, title, &description(panels, time)), title.to_owned(), caption))
    };
    [
        figure(latency_title(panels), LATENCY, "The median, with a line to p99."),
        figure("Replication lag", LAG, "From the leader's append until all followers hold it."),
    ]
}

/// Latency and lag in one plot with its legend, for a file of its own.
pub(super) fn combined(panels: &[Panel<'_>], caption: &str) -> String {
    let mut svg = Svg::new(FILE_WIDTH);
    let y = LINE_HEIGHT;
    let median = format!("median {}", latency_title(panels).to_lowercase());
    svg.circle("dot", (10.0, y), DOT_RADIUS);
    svg.text("strong", (20.0, y), &median);
    let x = 30.0 + text_width(&median);
    svg.line("curve", &[(x, y), (x + 20.0, y)]);
    svg.text("strong", (x + 26.0, y), "up to p99");
    svg.circle("ring", (x + 110.0, y), RING_RADIUS);
    svg.text("strong", (x + 122.0, y), "median lag of the slowest follower");
    let bottom = draw_rows(&mut svg, panels, 2.0 * LINE_HEIGHT, LATENCY, Some(LAG));
    let bottom = svg.paragraph("", (GAP, bottom), FILE_WIDTH, caption);
    svg.finish(bottom + GAP, "Latency and replication lag", &description(panels, LATENCY))
}

/// Draws the rows and their axis from `top` on, and returns the lower edge.
fn draw_rows(svg: &mut Svg, panels: &[Panel<'_>], top: f64, time: Time, ring: Option<Time>) -> f64 {
    let all: Vec<_> = panels.iter().flat_map(Panel::calls).collect();
    let times = all.iter().flat_map(|calls| [P50, P99].map(|at| [LATENCY(calls, at), LAG(calls, at)]));
    let axis = Axis::fitted("", Scale::Log, short_us, times.flatten().flatten()).thinned();
    let numbers_end = GAP + column_width(all.iter().map(|calls| &calls.name), NAME_WIDTH_MAX) + NUMBER_WIDTH;
    let across = numbers_end + 3.0 * GAP..svg.width - 6.0 * GAP;
    let mut y = top;
    for panel in panels {
        y = svg.paragraph("strong outlined", (GAP, y + 1.5 * GAP), svg.width, &panel.title) + 1.0;
        for (style, calls) in panel.calls().iter().enumerate() {
            let (middle, colour) = (y + LINE_HEIGHT / 2.0, format!("s{}", style % STYLES));
            let point = |time: Time, at| Some((axis.place(time(calls, at)?, &across), middle));
            y = svg.paragraph(&format!("name {colour}"), (GAP, y), NAME_WIDTH_MAX, &calls.name);
            svg.text(&format!("name end {colour}"), (numbers_end, middle), &us(time(calls, P50)));
            if let Some(median) = point(time, P50) {
                svg.line(&format!("curve {colour}"), &[median, point(time, P99).unwrap_or(median)]);
                svg.circle(&format!("dot {colour}"), median, DOT_RADIUS);
            }
            if let Some(median) = ring.and_then(|time| point(time, P50)) {
                svg.circle("ring", median, RING_RADIUS);
            }
        }
    }
    svg.x_axis(&axis, &across, top + GAP..y + GAP)
}

fn description(panels: &[Panel<'_>], time: Time) -> String {
    described(panels.iter().flat_map(|panel| {
        let in_words = move |calls: Calls<'_>| {
            format!("{}: median {}", panel.titled(&calls.name), us(time(&calls, P50)))
        };
        panel.calls().into_iter().map(in_words)
    }))
}
