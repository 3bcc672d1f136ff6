//! Draws horizontal bars as SVG. Above the bars of each group is a line of text with their values.
//!
//! A few very long bars would make all others invisible. So they are cut: the axis ends earlier, and a gap
//! near the end of a bar shows that it is longer than drawn.

use std::fmt::Write as _;

use super::super::html::Escaped;
use super::axis::{Axis, Scale};
use super::chart::{BOTTOM, RIGHT, WIDTH, begin, draw_x_axis};

/// Sizes in units of the drawing.
const LEFT: f64 = 4.0;
const TOP: f64 = 2.0;
const LINE_HEIGHT: f64 = 14.0;
const SPACE: f64 = 4.0;

/// Room below a text, so that no stroke of a bar touches it.
const CLEARANCE: f64 = 4.0;

/// Highest number of letters that fit in a line of text. Longer texts go on in the next line. Bold letters are wider.
const LETTERS_MAX: usize = 54;
const HEADING_LETTERS_MAX: usize = 48;

/// If some bars are more than this many times as long as the median bar, the axis may end before them, and
/// they are cut. Otherwise the other bars would be too short to see.
const OUTLIER_RATIO: f64 = 20.0;

/// If some bars are cut, the axis is this many times as long as the longest of the other bars.
const AXIS_HEADROOM: f64 = 1.25;

/// A bar chart.
pub(super) struct BarChart {
    /// Title of the chart, which screen readers also read.
    pub(super) title: String,
    /// The content of the chart in one sentence, for screen readers.
    pub(super) description: String,
    /// Label of the axis: what the length of a bar shows. It may be empty.
    pub(super) label: &'static str,
    /// Formats a length for the axis.
    pub(super) unit: fn(f64) -> String,
    /// Thickness of each bar, in units of the drawing.
    pub(super) thickness: f64,
    /// Whether the title stands in the drawing itself.
    pub(super) has_heading: bool,
    pub(super) groups: Vec<Group>,
}

/// Bars with a common line of text.
pub(super) struct Group {
    pub(super) text: String,
    pub(super) bars: Vec<Bar>,
}

/// A bar.
#[derive(Default)]
pub(super) struct Bar {
    /// Length and CSS class of each part, from the left.
    pub(super) parts: Vec<(f64, &'static str)>,
    /// Beginning and end of the part that is hatched, if there is one.
    pub(super) hatched: Option<(f64, f64)>,
    /// Position of a vertical line across the bar, if there is one.
    pub(super) stroke: Option<f64>,
    /// The interval in which the end of the bar lies, if it has one.
    pub(super) interval: Option<(f64, f64)>,
}

impl Bar {
    fn length(&self) -> f64 {
        self.parts.iter().map(|(length, _)| length).sum()
    }
}

impl BarChart {
    /// Returns the axis, which may be shorter than some of the bars.
    fn axis(&self) -> Axis {
        let bars = self.groups.iter().flat_map(|group| &group.bars);
        let ends =
            bars.map(|bar| bar.interval.map_or(bar.length(), |(_, highest)| highest.max(bar.length())));
        Axis::fitted(self.label, Scale::Linear, self.unit, shown_length(ends.collect()).into_iter())
    }

    /// Whether the axis is too short for one of the bars.
    pub(super) fn is_cut(&self) -> bool {
        let end = self.axis().end();
        self.groups.iter().flat_map(|group| &group.bars).any(|bar| bar.length() > end)
    }

    /// Renders the chart. `id` must be unique on the page.
    pub(super) fn svg(&self, id: &str) -> String {
        let axis = self.axis();
        let top = self.top();
        let bottom = self.height() - self.axis_height();
        let mut svg = begin(self.height(), id, &self.title, &self.description);
        if self.has_heading {
            svg += &draw_text(&self.title, HEADING_LETTERS_MAX, "title", TOP);
        }
        let _ = write!(
            svg,
            "<defs><pattern id=\"{id}-h\" width=\"5\" height=\"5\" patternUnits=\"userSpaceOnUse\" \
             patternTransform=\"rotate(45)\"><path d=\"M0 0V5\" class=\"stripe\"/></pattern></defs>"
        );
        draw_x_axis(&mut svg, &axis, (LEFT, WIDTH - RIGHT), (top, bottom));
        let mut y = top;
        for group in &self.groups {
            svg += &draw_text(&group.text, LETTERS_MAX, "label", y);
            y += text_height(&group.text, LETTERS_MAX);
            for bar in &group.bars {
                self.draw_bar(&mut svg, &axis, bar, y, id);
                y += self.pitch();
            }
            y += SPACE;
        }
        svg.push_str("</svg>");
        svg
    }

    /// Height of the drawing.
    pub(super) fn height(&self) -> f64 {
        let heights = self.groups.iter().map(|group| {
            text_height(&group.text, LETTERS_MAX) + group.bars.len() as f64 * self.pitch() + SPACE
        });
        self.top() + heights.sum::<f64>() + self.axis_height()
    }

    fn top(&self) -> f64 {
        if self.has_heading { TOP + text_height(&self.title, HEADING_LETTERS_MAX) } else { TOP }
    }

    /// Room for the numbers and the label of the axis.
    fn axis_height(&self) -> f64 {
        if self.label.is_empty() { BOTTOM / 2.0 } else { BOTTOM }
    }

    /// Distance between the upper edges of two bars.
    fn pitch(&self) -> f64 {
        self.thickness + 1.0
    }

    fn draw_bar(&self, svg: &mut String, axis: &Axis, bar: &Bar, y: f64, id: &str) {
        let height = self.thickness;
        let position = |us: f64| LEFT + axis.position(us) * (WIDTH - LEFT - RIGHT);
        let mut rectangle = |from: f64, to: f64, fill: &str| {
            let (from, to) = (position(from), position(to));
            let _ = write!(
                svg,
                "<rect {fill} x=\"{from:.1}\" y=\"{y:.1}\" width=\"{:.1}\" height=\"{height}\"/>",
                to - from
            );
        };
        let mut end = 0.0;
        for (length, class) in &bar.parts {
            rectangle(end, end + length, &format!("class=\"{class}\""));
            end += length;
        }
        if let Some((from, to)) = bar.hatched {
            rectangle(from, to, &format!("fill=\"url(#{id}-h)\""));
        }
        let mut line = |class: &str, path: String| {
            let _ = write!(svg, "<path class=\"{class}\" d=\"{path}\"/>");
        };
        if let Some(us) = bar.stroke {
            line("frame", format!("M{:.1} {:.1}v{:.1}", position(us), y - 2.0, height + 4.0));
        }
        if let Some((lowest, highest)) = bar.interval {
            let (lowest, highest, middle) = (position(lowest), position(highest), y + height / 2.0);
            let end = |x: f64| format!("M{x:.1} {:.1}v4", middle - 2.0);
            let path = format!("M{lowest:.1} {middle:.1}H{highest:.1}{}{}", end(lowest), end(highest));
            line("frame", path);
        }
        if bar.length() > axis.end() {
            let x = WIDTH - RIGHT - 12.0;
            line("cut", format!("M{x:.1} {:.1}l5 -{:.1}", y + height + 1.0, height + 2.0));
        }
    }
}

/// Breaks a text into lines: after a comma if possible, which keeps numbers with their units.
fn lines(mut text: &str, letters_max: usize) -> Vec<&str> {
    let mut lines = Vec::new();
    while let Some((limit, _)) = text.char_indices().nth(letters_max) {
        let gap = ["; ", ", ", ": ", " (", " "].iter().find_map(|gap| text[..limit].rfind(gap));
        let (line, rest) = text.split_at(gap.map_or(limit, |gap| gap + 1));
        lines.push(line.trim_end());
        text = rest.trim_start();
    }
    lines.push(text);
    lines
}

fn text_height(text: &str, letters_max: usize) -> f64 {
    lines(text, letters_max).len() as f64 * LINE_HEIGHT + CLEARANCE
}

/// Draws a text whose upper edge is at `top`.
fn draw_text(text: &str, letters_max: usize, class: &str, top: f64) -> String {
    let draw = |(number, line)| {
        let y = top + 11.0 + number as f64 * LINE_HEIGHT;
        format!("<text class=\"{class}\" x=\"{LEFT}\" y=\"{y:.1}\">{}</text>", Escaped(line))
    };
    lines(text, letters_max).into_iter().enumerate().map(draw).collect()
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

/// Renders the legend for the parts of the bars as HTML, from the name and the CSS class of each part.
pub(super) fn legend(parts: &[(&str, &str)]) -> String {
    let mut legend = String::from("<ul class=\"legend\">");
    for (name, class) in parts {
        let _ = write!(
            legend,
            "<li><svg viewBox=\"0 0 26 12\" aria-hidden=\"true\"><rect class=\"{class}\" x=\"2\" y=\"1\" \
             width=\"22\" height=\"10\"/></svg>{name}</li>"
        );
    }
    legend.push_str("</ul>");
    legend
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chart(lengths: &[f64]) -> BarChart {
        let bar = |length: &f64| Bar { parts: vec![(*length, "b1"), (0.0, "b2")], ..Bar::default() };
        let group = |length: &f64| Group { text: format!("<{length}>"), bars: vec![bar(length)] };
        BarChart {
            title: "t".to_owned(),
            description: "d".to_owned(),
            label: "time",
            unit: super::super::short_us,
            thickness: 8.0,
            has_heading: false,
            groups: lengths.iter().map(group).collect(),
        }
    }

    #[test]
    fn each_bar_has_its_text_and_its_parts() {
        let svg = chart(&[700.0, 800.0]).svg("p9");
        assert!(svg.contains("&lt;700&gt;") && svg.contains("&lt;800&gt;"), "{svg}");
        assert_eq!((svg.matches("<rect").count(), svg.matches("class=\"cut\"").count()), (4, 0), "{svg}");
    }

    #[test]
    fn one_long_bar_is_cut_and_the_others_stay_visible() {
        let chart = chart(&[900.0, 1_000.0, 206_000.0, 1_100.0]);
        assert!(chart.is_cut() && chart.axis().end() <= 2_000.0, "{:?}", chart.axis());
        assert_eq!(chart.svg("p9").matches("class=\"cut\"").count(), 1);
    }

    #[test]
    fn bars_of_similar_length_are_whole() {
        for lengths in [&[][..], &[0.0], &[5.0], &[1.0, 19.0], &[1_000.0, 1_200.0, 4_000.0, 15_000.0]] {
            assert!(!chart(lengths).is_cut(), "{lengths:?}");
        }
    }

    #[test]
    fn the_spread_of_repeats_is_a_line_on_the_bar() {
        let mut chart = chart(&[1_000.0]);
        chart.groups[0].bars[0].interval = Some((500.0, 2_000.0));
        let svg = chart.svg("p9");
        assert!(chart.axis().end() >= 2_000.0, "the line fits");
        assert_eq!(svg.matches("class=\"frame\"").count(), 1, "{svg}");
    }

    #[test]
    fn the_parts_follow_each_other_and_add_up() {
        let mut chart = chart(&[1_000.0]);
        chart.groups[0].bars[0].parts = vec![(40.0, "b0"), (160.0, "b1"), (500.0, "b2"), (300.0, "b3")];
        assert_eq!(chart.groups[0].bars[0].length(), 1_000.0);
        let (svg, axis) = (chart.svg("p9"), chart.axis());
        for (class, begin) in [("b0", 0.0), ("b1", 40.0), ("b2", 200.0), ("b3", 700.0)] {
            let x = LEFT + axis.position(begin) * (WIDTH - LEFT - RIGHT);
            assert!(svg.contains(&format!("<rect class=\"{class}\" x=\"{x:.1}\"")), "{class}: {svg}");
        }
    }

    #[test]
    fn a_long_text_goes_on_in_the_next_line() {
        assert_eq!(lines("n = 2, lag 50 µs", 14), ["n = 2,", "lag 50 µs"]);
        assert_eq!(lines("a µµµµµµ", 4), ["a", "µµµµ", "µµ"]);
        let mut long = chart(&[1.0]);
        long.groups[0].text = "x".repeat(LETTERS_MAX + 1);
        assert_eq!(long.height(), chart(&[1.0]).height() + LINE_HEIGHT);
    }
}
