//! Draws horizontal bars as SVG. Above the bars of each group is a line of text with their values.
//!
//! A few very long bars would make all others invisible. So they are cut: the axis ends earlier, and a gap
//! near the end of a bar shows that it is longer than drawn.

use std::ops::Range;

use super::axis::{Axis, Scale};
use super::svg::{GAP, LINE_HEIGHT, Svg, WIDTH, rectangle, text_width};
use super::{Figure, described};

/// The left and the right edge of the plot.
const ACROSS: Range<f64> = GAP..WIDTH - 4.0 * GAP;

/// If some bars are more than this many times as long as the median bar, the axis may end before them, and
/// they are cut. Otherwise the other bars would be too short to see.
const OUTLIER_RATIO: f64 = 20.0;

/// If some bars are cut, the axis is this many times as long as the longest of the other bars.
const AXIS_HEADROOM: f64 = 1.25;

/// A bar chart.
pub(super) struct BarChart {
    /// Label of the axis: what the length of a bar shows. It may be empty.
    pub(super) label: &'static str,
    /// Formats a length for the axis.
    pub(super) unit: fn(f64) -> String,
    /// Thickness of each bar, in units of the drawing.
    pub(super) thickness: f64,
    /// The name and the CSS class of each kind of part.
    pub(super) legend: &'static [(&'static str, &'static str)],
    pub(super) groups: Vec<Group>,
}

/// Bars with a common line of text.
pub(super) struct Group {
    pub(super) text: String,
    pub(super) bars: Vec<Bar>,
}

/// A bar.
pub(super) struct Bar {
    /// Length and CSS class of each part, from the left.
    pub(super) parts: Vec<(f64, &'static str)>,
}

impl Bar {
    fn length(&self) -> f64 {
        self.parts.iter().map(|(length, _)| length).sum()
    }

    fn draw(&self, svg: &mut Svg, axis: &Axis, down: Range<f64>) {
        let mut end = 0.0;
        for (length, class) in &self.parts {
            svg.path(
                class,
                &rectangle(axis.place(end, &ACROSS)..axis.place(end + length, &ACROSS), down.clone()),
            );
            end += length;
        }
        if end > axis.end() {
            svg.line(
                "cut",
                &[(ACROSS.end - 3.0 * GAP, down.end + 1.0), (ACROSS.end - 2.0 * GAP, down.start - 1.0)],
            );
        }
    }
}

impl BarChart {
    /// Returns the axis, which may be shorter than some of the bars.
    fn axis(&self) -> Axis {
        let lengths = self.groups.iter().flat_map(|group| &group.bars).map(Bar::length);
        Axis::fitted(self.label, Scale::Linear, self.unit, shown_length(lengths.collect()).into_iter())
    }

    /// Whether the axis is too short for one of the bars.
    fn is_cut(&self) -> bool {
        let end = self.axis().end();
        self.groups.iter().flat_map(|group| &group.bars).any(|bar| bar.length() > end)
    }

    pub(super) fn figure(&self, title: String, caption: &str) -> Figure {
        let (axis, mut svg) = (self.axis(), Svg::new(WIDTH));
        let top = self.draw_legend(&mut svg);
        let mut y = top;
        for group in &self.groups {
            y = svg.paragraph("strong outlined", (GAP, y), WIDTH, &group.text) + 1.0;
            for bar in &group.bars {
                bar.draw(&mut svg, &axis, y..y + self.thickness);
                y += self.thickness + 1.0;
            }
            y += GAP;
        }
        let height = svg.x_axis(&axis, &ACROSS, top..y);
        let description = described(self.groups.iter().map(|group| group.text.clone()));
        let caption =
            if self.is_cut() { "A bar with a gap near its end is longer than the axis." } else { caption };
        Figure::new(svg.finish(height, &title, &description), title, caption)
    }

    /// Draws the legend at the top, and returns its lower edge.
    fn draw_legend(&self, svg: &mut Svg) -> f64 {
        let (mut x, mut y) = (GAP, 2.0 * GAP);
        for (name, class) in self.legend {
            let width = 4.0 * GAP + text_width(name);
            if x + width > WIDTH {
                (x, y) = (GAP, y + LINE_HEIGHT);
            }
            svg.path(class, &rectangle(x..x + 2.0 * GAP, y - GAP..y + GAP));
            svg.text("", (x + 3.0 * GAP, y), name);
            x += width;
        }
        y + LINE_HEIGHT
    }
}

/// Returns the length for which the axis must have room: that of the longest bar, unless this bar is much
/// longer than the others. None if there are no bars.
fn shown_length(mut lengths: Vec<f64>) -> Option<f64> {
    lengths.retain(|length| *length > 0.0);
    lengths.sort_by(f64::total_cmp);
    let middle = *lengths.get(lengths.len().saturating_sub(1) / 2)?;
    let near =
        lengths.iter().copied().filter(|length| *length <= middle * OUTLIER_RATIO).fold(middle, f64::max);
    let longest = lengths.last().copied()?;
    Some(longest.min(near * AXIS_HEADROOM))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chart(lengths: &[f64]) -> BarChart {
        let bar = |length: &f64| Bar { parts: vec![(*length, "b1"), (0.0, "b2")] };
        let group = |length: &f64| Group { text: format!("<{length}>"), bars: vec![bar(length)] };
        BarChart {
            label: "time",
            unit: super::super::short_us,
            thickness: 8.0,
            legend: &[],
            groups: lengths.iter().map(group).collect(),
        }
    }

    #[test]
    fn each_bar_has_its_text_and_its_parts() {
        let svg = chart(&[700.0, 800.0]).figure(String::new(), "").svg;
        assert!(svg.contains("&lt;700&gt;") && svg.contains("&lt;800&gt;"), "{svg}");
        assert_eq!((svg.matches("class=\"b").count(), svg.matches("class=\"cut\"").count()), (4, 0), "{svg}");
    }

    #[test]
    fn one_long_bar_is_cut_and_the_others_stay_visible() {
        let chart = chart(&[900.0, 1_000.0, 206_000.0, 1_100.0]);
        assert!(chart.is_cut() && chart.axis().end() <= 2_000.0, "{:?}", chart.axis());
        assert_eq!(chart.figure(String::new(), "").svg.matches("class=\"cut\"").count(), 1);
    }

    #[test]
    fn bars_of_similar_length_are_whole() {
        for lengths in [&[][..], &[0.0], &[5.0], &[1.0, 19.0], &[1_000.0, 1_200.0, 4_000.0, 15_000.0]] {
            assert!(!chart(lengths).is_cut(), "{lengths:?}");
        }
    }

    #[test]
    fn the_parts_follow_each_other_and_add_up() {
        let mut chart = chart(&[1_000.0]);
        chart.groups[0].bars[0].parts = vec![(40.0, "b0"), (160.0, "b1"), (500.0, "b2"), (300.0, "b3")];
        assert_eq!(chart.groups[0].bars[0].length(), 1_000.0);
        let (svg, axis) = (chart.figure(String::new(), "").svg, chart.axis());
        for (class, begin) in [("b0", 0.0), ("b1", 40.0), ("b2", 200.0), ("b3", 700.0)] {
            let x = axis.place(begin, &ACROSS);
            assert!(svg.contains(&format!("class=\"{class}\" d=\"M{x:.1} ")), "{class}: {svg}");
        }
    }
}
