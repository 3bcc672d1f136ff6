//! Draws curves over two axes. Each curve has its name at its end, so a chart needs no legend.

use std::ops::Range;

use super::Figure;
use super::axis::Axis;
use super::svg::{GAP, LINE_HEIGHT, Svg, WIDTH, column_width, rectangle, text_width, wrapped};

/// Height of a plot, unless the labels of its curves need more.
const PLOT_HEIGHT: f64 = 150.0;

/// A longer label goes on in the next line.
const LABEL_WIDTH_MAX: f64 = 104.0;

/// Room between the plot and the labels, for the lines that join each label to its curve.
const POINTER_WIDTH: f64 = 12.0;

/// Number of colours in `style.css`.
pub(super) const STYLES: usize = 7;

/// A chart of numbers over two axes.
pub(super) struct Chart {
    pub(super) x: Axis,
    pub(super) y: Axis,
    pub(super) series: Vec<Series>,
    /// They are shaded, and named above the plot.
    pub(super) faults: Vec<Periods>,
    /// They are bars below the plot.
    pub(super) stops: Vec<Periods>,
}

/// Times with a common name.
#[derive(PartialEq, Debug)]
pub(super) struct Periods {
    pub(super) name: String,
    pub(super) times_s: Vec<Range<f64>>,
}

/// Points that are drawn in a common style.
pub(super) struct Series {
    /// The label. It may be empty.
    pub(super) name: String,
    /// Number of the colour. All series of one case have the same.
    pub(super) style: usize,
    pub(super) kind: Kind,
    /// The points of each line. Between two lines, the chart has a gap. A line of one point is a dot.
    pub(super) lines: Vec<Vec<(f64, f64)>>,
}

impl Series {
    pub(super) fn points(&self) -> impl Iterator<Item = &(f64, f64)> {
        self.lines.iter().flatten()
    }

    fn label_height(&self) -> f64 {
        wrapped(&self.name, LABEL_WIDTH_MAX).len() as f64 * LINE_HEIGHT
    }
}

/// How a series is drawn.
#[derive(Clone, Copy)]
pub(super) enum Kind {
    Solid,
    /// Thin and with hollow dots, for a second series of the same case.
    Dashed,
}

impl Chart {
    pub(super) fn new(x: Axis, y: Axis, series: Vec<Series>) -> Self {
        Self { x, y, series, faults: Vec::new(), stops: Vec::new() }
    }

    /// Draws the chart. None if it has no points.
    pub(super) fn figure(mut self, title: String, description: &str, caption: &str) -> Option<Figure> {
        self.series.retain(|series| series.points().next().is_some());
        (!self.series.is_empty()).then(|| Figure::new(self.svg(&title, description), title, caption))
    }

    fn svg(&self, title: &str, description: &str) -> String {
        let mut svg = Svg::new(WIDTH);
        let ticks_width = column_width(self.y.ticks().iter().map(|(_, text)| text), WIDTH);
        let labels_width = column_width(self.series.iter().map(|series| &series.name), LABEL_WIDTH_MAX);
        let across = ticks_width + 3.0 * GAP..WIDTH - labels_width - POINTER_WIDTH - GAP;
        let fault_lines: usize = self.faults.iter().map(|fault| wrapped(&fault.name, WIDTH).len()).sum();
        let top = 2.0 * GAP + fault_lines as f64 * LINE_HEIGHT;
        let bottom = top + PLOT_HEIGHT.max(self.series.iter().map(Series::label_height).sum());
        for (number, text) in self.y.ticks() {
            let y = self.y.place(*number, &(bottom..top));
            svg.line("grid", &[(across.start, y), (across.end, y)]);
            svg.text("end", (across.start - GAP, y), text);
        }
        let mut y = 0.0;
        for fault in &self.faults {
            y = self.draw_periods(&mut svg, "fault", fault, &across, y..bottom, y);
        }
        y = bottom;
        for stop in &self.stops {
            let bar = y + GAP..y + 2.0 * GAP;
            y = self.draw_periods(&mut svg, "stop", stop, &across, bar.clone(), bar.end);
        }
        let height = svg.x_axis(&self.x, &across, top..y);
        self.draw_series(&mut svg, &across, &(bottom..top));
        svg.finish(height, title, description)
    }

    /// Draws periods as rectangles, with their name where the first begins. Returns the lower edge of the name.
    fn draw_periods(
        &self,
        svg: &mut Svg,
        class: &str,
        Periods { name, times_s }: &Periods,
        across: &Range<f64>,
        down: Range<f64>,
        name_top: f64,
    ) -> f64 {
        let x = |t_s| self.x.place(t_s, across);
        // In a long run, a short period would be invisible without a least width.
        let shape =
            |time: &Range<f64>| rectangle(x(time.start)..x(time.end).max(x(time.start) + 1.0), down.clone());
        svg.path(class, &times_s.iter().map(shape).collect::<String>());
        let left = (x(times_s[0].start) + GAP / 2.0).min(WIDTH - text_width(name)).max(0.0);
        svg.paragraph("strong", (left, name_top), WIDTH, name)
    }

    fn draw_series(&self, svg: &mut Svg, across: &Range<f64>, up: &Range<f64>) {
        let place = |(x, y): &(f64, f64)| (self.x.place(*x, across), self.y.place(*y, up));
        let colour = |series: &Series| format!("s{}", series.style % STYLES);
        for series in &self.series {
            let (curve, dot) = match series.kind {
                Kind::Solid => ("curve", "dot"),
                Kind::Dashed => ("dashed", "ring"),
            };
            for line in &series.lines {
                match line.iter().map(place).collect::<Vec<_>>().as_slice() {
                    [point] => svg.circle(&format!("{dot} {}", colour(series)), *point, 2.2),
                    points => svg.line(&format!("{curve} {}", colour(series)), points),
                }
            }
        }
        let named = self.series.iter().filter(|series| !series.name.is_empty());
        let mut ends: Vec<_> =
            named.filter_map(|series| Some((series, place(series.points().last()?)))).collect();
        ends.sort_by(|(_, one), (_, other)| one.1.total_cmp(&other.1));
        let labels: Vec<_> = ends.iter().map(|(series, (_, y))| (*y, series.label_height())).collect();
        let left = across.end + POINTER_WIDTH;
        for ((series, end), top) in ends.into_iter().zip(stacked(&labels, up.end - GAP..up.start + GAP)) {
            let middle = top + series.label_height() / 2.0;
            svg.line("pointer", &[end, (across.end + 2.0, end.1), (left - 2.0, middle)]);
            svg.paragraph(&format!("name {}", colour(series)), (left, top), LABEL_WIDTH_MAX, &series.name);
        }
    }
}

/// Returns upper edges within `room` at which labels do not overlap. Each label comes with its preferred middle
/// and its height, from the top.
fn stacked(labels: &[(f64, f64)], mut room: Range<f64>) -> Vec<f64> {
    let mut needed: f64 = labels.iter().map(|(_, height)| height).sum();
    let place = |(middle, height): &(f64, f64)| {
        let top = (middle - height / 2.0).min(room.end - needed).max(room.start);
        room.start = top + height;
        needed -= height;
        top
    };
    labels.iter().map(place).collect()
}

#[cfg(test)]
mod tests {
    use super::super::axis::Scale;
    use super::*;

    fn svg(lines: Vec<Vec<(f64, f64)>>) -> Option<String> {
        let axis = || Axis::fitted("", Scale::Linear, |number| number.to_string(), [10.0].into_iter());
        let series = Series { name: "a <line>".to_owned(), style: 0, kind: Kind::Solid, lines };
        Some(Chart::new(axis(), axis(), vec![series]).figure(String::new(), "", "")?.svg)
    }

    #[test]
    fn a_chart_without_points_is_left_out() {
        assert_eq!(svg(vec![Vec::new()]), None);
    }

    #[test]
    fn no_line_crosses_a_gap_and_a_point_between_gaps_is_seen() {
        let svg =
            svg(vec![vec![(0.0, 1.0), (1.0, 1.0)], vec![(5.0, 1.0)], vec![(9.0, 1.0), (10.0, 1.0)]]).unwrap();
        assert_eq!(["curve s0", "dot s0", "a &lt;line&gt;"].map(|part| svg.matches(part).count()), [2, 1, 1]);
    }

    #[test]
    fn labels_move_only_to_avoid_each_other_and_the_edges() {
        let labels = [0.0, 40.0, 41.0, 99.0, 100.0].map(|middle| (middle, 10.0));
        assert_eq!(stacked(&labels, 0.0..100.0), [0.0, 35.0, 45.0, 80.0, 90.0]);
    }
}
