//! Draws charts with lines and points as SVG.
//!
//! A chart is drawn for the width of a phone. It is 360 units wide and has letters of 11 units, so that
//! letters have at least 10 pixels there. On a wider screen the page enlarges the chart. Each series has a
//! CSS class from `s0` to `s6`, for which the style sheet (`style.css`) sets colours and dashes. So light and
//! dark mode need no different charts.

use std::fmt::Write as _;
use std::ops::Range;

use super::super::html::Escaped;
use super::axis::Axis;
use super::faults::Mark;

/// Width and height of a chart, in units.
pub(super) const WIDTH: f64 = 360.0;
const HEIGHT: f64 = 236.0;

/// Margins around the plot. The left one is wider if the numbers beside the axis need it.
const LEFT: f64 = 50.0;
pub(super) const RIGHT: f64 = 14.0;
const TOP: f64 = 20.0;
pub(super) const BOTTOM: f64 = 38.0;

/// Height of the row above a plot in which letters mark the faults.
pub(super) const MARK_ROW: f64 = 13.0;

/// Height of a row below the plot, and of the bars in this row. The bars show when the writes of one case
/// stopped.
const STOP_ROW: f64 = 20.0;
const STOP_BAR: f64 = 5.0;

/// Highest width of a letter, used to keep texts inside the chart.
const LETTER_WIDTH_MAX: f64 = 7.4;

/// Number of markers on each line. Their shapes tell lines apart for readers who cannot see the colours.
const MARKERS: usize = 6;

/// Number of different line styles.
pub(super) const MODELS: usize = 7;

/// A chart of numbers over two axes.
pub(super) struct Chart {
    /// Title of the chart, which screen readers also read.
    pub(super) title: String,
    /// The content of the chart in one sentence, for screen readers.
    pub(super) description: String,
    pub(super) x: Axis,
    pub(super) y: Axis,
    pub(super) series: Vec<Series>,
    /// Faults that are marked on the x axis.
    pub(super) marks: Vec<Mark>,
    /// The rows of bars between the plot and the numbers of the x axis.
    pub(super) stops: Vec<Stops>,
}

/// The times in which no write of one case was acknowledged.
pub(super) struct Stops {
    /// The text above the bars.
    pub(super) text: String,
    /// Number of the case's style.
    pub(super) style: usize,
    pub(super) times_s: Vec<Range<f64>>,
}

/// Points that are drawn in a common style.
pub(super) struct Series {
    /// Name in the legend. None if another series of the same case is already in the legend.
    pub(super) name: Option<String>,
    /// Number of the style. All series of one case have the same style.
    pub(super) style: usize,
    pub(super) kind: Kind,
    /// The points of each line. Between two lines, the chart has a gap.
    pub(super) lines: Vec<Vec<(f64, f64)>>,
}

impl Series {
    pub(super) fn points(&self) -> impl Iterator<Item = &(f64, f64)> {
        self.lines.iter().flatten()
    }
}

/// How a series is drawn.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Kind {
    /// A line with a few markers.
    Line,
    /// A thin dashed line, for a second series in the same style.
    Dashed,
    /// A line with a marker at each point.
    Points,
    /// A thin line with a hollow marker at each point.
    HollowPoints,
    /// Small points without a line.
    Dots,
}

impl Chart {
    /// Renders the chart as SVG. `id` must be unique on the page.
    pub(super) fn svg(&self, id: &str) -> String {
        let mut svg = begin(HEIGHT + self.stops_height(), id, &self.title, &self.description);
        self.draw_axes(&mut svg);
        self.draw_marks(&mut svg);
        self.draw_stops(&mut svg);
        self.series.iter().for_each(|series| self.draw_series(&mut svg, series));
        svg.push_str("</svg>");
        svg
    }

    /// Renders the legend as HTML: a list with a sample of each line, and a list of the faults.
    pub(super) fn legend(&self) -> String {
        let mut legend = String::new();
        for series in &self.series {
            let Some(name) = &series.name else { continue };
            let style = series.style % MODELS;
            let line = match series.kind {
                Kind::Dashed => format!("<path class=\"s{style} thin\" d=\"M0 6H26\"/>"),
                Kind::Dots => String::new(),
                _ => format!("<path class=\"s{style}\" d=\"M0 6H26\"/>"),
            };
            let marker = match series.kind {
                Kind::Dashed => String::new(),
                kind => marker(13.0, 6.0, series.style, kind),
            };
            let _ = write!(
                legend,
                "<li><svg viewBox=\"0 0 26 12\" aria-hidden=\"true\">{line}{marker}</svg>{}</li>",
                Escaped(name)
            );
        }
        if !legend.is_empty() {
            legend = format!("<ul class=\"legend\">{legend}</ul>");
        }
        legend + &fault_list(&self.marks)
    }

    /// Upper edge of the plot. Above it is room for the letters that mark the faults.
    fn top(&self) -> f64 {
        if self.marks.is_empty() { TOP } else { TOP + MARK_ROW }
    }

    fn stops_height(&self) -> f64 {
        STOP_ROW * self.stops.len() as f64
    }

    fn place_x(&self, number: f64) -> f64 {
        let left = left(&self.y);
        left + self.x.position(number) * (WIDTH - left - RIGHT)
    }

    fn place_y(&self, number: f64) -> f64 {
        let bottom = HEIGHT - BOTTOM;
        bottom - self.y.position(number) * (bottom - self.top())
    }

    fn draw_axes(&self, svg: &mut String) {
        let (top, bottom, left, end) = (self.top(), HEIGHT - BOTTOM, left(&self.y), WIDTH - RIGHT);
        let _ = write!(svg, "<text x=\"2\" y=\"12\" class=\"axis\">{}</text>", Escaped(self.y.label));
        for (number, text) in self.y.ticks() {
            let y = self.place_y(*number);
            let _ = write!(
                svg,
                "<path class=\"grid\" d=\"M{left} {y:.1}H{end}\"/>\
                 <text x=\"{:.1}\" y=\"{:.1}\" class=\"end\">{}</text>",
                left - 4.0,
                y + 4.0,
                Escaped(text)
            );
        }
        draw_x_axis(svg, &self.x, (left, end), (top, bottom + self.stops_height()));
        let _ = write!(svg, "<path class=\"frame\" d=\"M{left} {top}V{bottom}H{end}\"/>");
    }

    /// Draws a vertical line for each fault. Faults that happened together have a common letter.
    fn draw_marks(&self, svg: &mut String) {
        let (top, bottom) = (self.top(), HEIGHT - BOTTOM);
        for mark in &self.marks {
            for (_, t_s) in &mark.lines {
                let _ = write!(svg, "<path class=\"mark\" d=\"M{:.1} {top}V{bottom}\"/>", self.place_x(*t_s));
            }
            draw_letter(svg, mark, self.place_x(mark.lines[0].1), top - 4.0);
        }
    }

    fn draw_stops(&self, svg: &mut String) {
        let (left, mut y) = (left(&self.y), HEIGHT - BOTTOM - STOP_BAR);
        for stops in &self.stops {
            y += STOP_ROW;
            let _ = write!(svg, "<text x=\"{left}\" y=\"{:.1}\">{}</text>", y - 3.0, Escaped(&stops.text));
            for time in &stops.times_s {
                let (style, from) = (stops.style % MODELS, self.place_x(time.start));
                // The bar is at least one unit wide. In a long run, a short stop of the writes would
                // otherwise be invisible.
                let width = (self.place_x(time.end) - from).max(1.0);
                let _ = write!(
                    svg,
                    "<rect class=\"d{style}\" x=\"{from:.1}\" y=\"{y}\" width=\"{width:.1}\" height=\"{STOP_BAR}\"/>"
                );
            }
        }
    }

    fn draw_series(&self, svg: &mut String, series: &Series) {
        let style = series.style % MODELS;
        let lines: Vec<Vec<_>> = series
            .lines
            .iter()
            .map(|line| line.iter().map(|(x, y)| (self.place_x(*x), self.place_y(*y))).collect())
            .collect();
        if series.kind != Kind::Dots && lines.iter().any(|line| line.len() > 1) {
            let thin = if matches!(series.kind, Kind::Dashed | Kind::HollowPoints) { " thin" } else { "" };
            let mut path = String::new();
            for line in &lines {
                for (number, (x, y)) in line.iter().enumerate() {
                    let _ = write!(path, "{}{x:.1} {y:.1}", if number == 0 { 'M' } else { 'L' });
                }
            }
            let _ = write!(svg, "<path class=\"s{style}{thin}\" d=\"{path}\"/>");
        }
        let every = match series.kind {
            Kind::Line | Kind::Dashed => lines.iter().map(Vec::len).sum::<usize>().div_ceil(MARKERS).max(1),
            _ => 1,
        };
        // The position of the first marker depends on the style. So lines that cover each other can still be
        // told apart.
        let first = series.style % every;
        // A point between two gaps has no line, so it always needs a marker.
        let points = lines.iter().flat_map(|line| line.iter().map(move |point| (point, line.len() == 1)));
        for (number, ((x, y), is_alone)) in points.enumerate() {
            match series.kind {
                Kind::Dashed if is_alone => svg.push_str(&marker(*x, *y, series.style, Kind::Dots)),
                Kind::Dashed => {}
                kind if is_alone || number % every == first => {
                    svg.push_str(&marker(*x, *y, series.style, kind));
                }
                _ => {}
            }
        }
    }
}

/// Begins a chart with its texts for screen readers. `id` must be unique on the page.
pub(super) fn begin(height: f64, id: &str, title: &str, description: &str) -> String {
    format!(
        "<svg viewBox=\"0 0 {WIDTH} {height}\" role=\"img\" aria-labelledby=\"{id}-t {id}-d\">\
         <title id=\"{id}-t\">{}</title><desc id=\"{id}-d\">{}</desc>",
        Escaped(title),
        Escaped(description)
    )
}

/// Left edge of a plot with this y axis. Long numbers beside the axis need more room.
pub(super) fn left(y: &Axis) -> f64 {
    let longest = y.ticks().iter().map(|(_, text)| text.chars().count()).max().unwrap_or(0);
    LEFT.max(longest as f64 * LETTER_WIDTH_MAX + 6.0)
}

/// Draws the ticks and the label of an x axis below a plot with these edges.
pub(super) fn draw_x_axis(svg: &mut String, axis: &Axis, (left, end): (f64, f64), (top, bottom): (f64, f64)) {
    for (number, text) in axis.ticks() {
        let x = left + axis.position(*number) * (end - left);
        let half = text.chars().count() as f64 * LETTER_WIDTH_MAX / 2.0;
        let _ = write!(
            svg,
            "<path class=\"grid\" d=\"M{x:.1} {top}V{bottom}\"/>\
             <text x=\"{:.1}\" y=\"{:.1}\" class=\"middle\">{}</text>",
            x.max(half).min(WIDTH - half),
            bottom + 14.0,
            Escaped(text)
        );
    }
    let _ = write!(
        svg,
        "<text x=\"{:.1}\" y=\"{:.1}\" class=\"axis middle\">{}</text>",
        (left + end) / 2.0,
        bottom + BOTTOM - 6.0,
        Escaped(axis.label)
    );
}

/// Draws the letter that marks a fault. The list below the chart explains it.
pub(super) fn draw_letter(svg: &mut String, mark: &Mark, x: f64, y: f64) {
    let _ = write!(svg, "<text x=\"{x:.1}\" y=\"{y:.1}\" class=\"event middle\">{}</text>", mark.letter);
}

/// Renders the list of the faults that are marked in a chart, as HTML. Empty if there are none.
pub(super) fn fault_list(marks: &[Mark]) -> String {
    let faults: String =
        marks.iter().map(|mark| format!("<li><b>{}</b> {}</li>", mark.letter, Escaped(&mark.text))).collect();
    if faults.is_empty() { faults } else { format!("<ul class=\"faults\">{faults}</ul>") }
}

/// Draws a marker. Each style has its own shape, so that lines can be told apart without colours.
fn marker(x: f64, y: f64, style: usize, kind: Kind) -> String {
    let r = if kind == Kind::Dots { 1.8 } else { 3.4 };
    let class = if matches!(kind, Kind::HollowPoints) { "o" } else { "d" };
    let style = style % MODELS;
    let class = format!("class=\"{class}{style}\"");
    match style {
        0 => format!("<circle {class} cx=\"{x:.1}\" cy=\"{y:.1}\" r=\"{r}\"/>"),
        1 => format!("<path {class} d=\"M{:.1} {:.1}h{s:.1}v{s:.1}h-{s:.1}z\"/>", x - r, y - r, s = r * 2.0),
        2 => format!(
            "<path {class} d=\"M{x:.1} {:.1}l{r:.1} {h:.1}h-{w:.1}z\"/>",
            y - r,
            h = r * 1.8,
            w = r * 2.0
        ),
        3 => format!(
            "<path {class} d=\"M{x:.1} {:.1}l{r:.1} {r:.1}l-{r:.1} {r:.1}l-{r:.1} -{r:.1}z\"/>",
            y - r
        ),
        4 => format!(
            "<path {class} d=\"M{x:.1} {:.1}l{r:.1} -{h:.1}h-{w:.1}z\"/>",
            y + r,
            h = r * 1.8,
            w = r * 2.0
        ),
        5 => format!(
            "<path {class} d=\"M{:.1} {:.1}h{s:.1}v{h:.1}h-{s:.1}z\"/>",
            x - r,
            y - r / 2.0,
            s = r * 2.0,
            h = r
        ),
        _ => format!(
            "<path {class} d=\"M{:.1} {:.1}h{h:.1}v{s:.1}h-{h:.1}z\"/>",
            x - r / 2.0,
            y - r,
            s = r * 2.0,
            h = r
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::super::axis::Scale;
    use super::*;

    fn chart(lines: Vec<Vec<(f64, f64)>>, marks: Vec<Mark>) -> Chart {
        let axis =
            |label| Axis::fitted(label, Scale::Linear, |number| number.to_string(), [0.0, 10.0].into_iter());
        let series = Series { name: Some("a <line>".to_owned()), style: 0, kind: Kind::Line, lines };
        let (title, description) = ("A & B".to_owned(), "how".to_owned());
        Chart {
            title,
            description,
            x: axis("time"),
            y: axis("lag"),
            series: vec![series],
            marks,
            stops: Vec::new(),
        }
    }

    #[test]
    fn a_chart_tells_what_it_is_to_who_cannot_see_it() {
        let svg = chart(vec![vec![(0.0, 1.0), (10.0, 9.0)]], Vec::new()).svg("p1");
        assert!(svg.contains("aria-labelledby=\"p1-t p1-d\""), "{svg}");
        assert!(svg.contains("<title id=\"p1-t\">A &amp; B</title><desc id=\"p1-d\">how</desc>"), "{svg}");
    }

    #[test]
    fn without_points_there_are_axes_alone() {
        let svg = chart(Vec::new(), Vec::new()).svg("p1");
        assert!(
            !svg.contains("class=\"s0\"") && svg.contains("class=\"frame\"") && !svg.contains("NaN"),
            "{svg}"
        );
    }

    #[test]
    fn no_line_crosses_a_gap_and_a_point_between_gaps_is_seen() {
        let lines = vec![vec![(0.0, 1.0), (1.0, 1.0)], vec![(5.0, 1.0)], vec![(9.0, 1.0), (10.0, 1.0)]];
        let svg = chart(lines, Vec::new()).svg("p1");
        let line = svg.split("class=\"s0\" d=\"").nth(1).and_then(|rest| rest.split('"').next()).unwrap();
        assert_eq!((line.matches('M').count(), line.matches('L').count()), (3, 2), "{line}");
        assert_eq!(svg.matches("<circle").count(), 5, "few points have a marker each: {svg}");
    }

    #[test]
    fn a_fault_has_its_letter_in_the_chart_and_its_words_below() {
        let mark = Mark { letter: 'A', lines: vec![(0, 2.0), (1, 2.1)], text: "node <3> killed".to_owned() };
        let chart = chart(vec![vec![(1.0, 1.0)]], vec![mark]);
        let svg = chart.svg("p1");
        assert_eq!(svg.matches("class=\"mark\"").count(), 2, "each has its line: {svg}");
        assert_eq!(svg.matches("class=\"event middle\">A</text>").count(), 1, "{svg}");
        assert!(chart.legend().contains("<li><b>A</b> node &lt;3&gt; killed</li>"), "{}", chart.legend());
    }

    #[test]
    fn names_in_the_legend_are_text() {
        assert!(chart(Vec::new(), Vec::new()).legend().contains("a &lt;line&gt;"));
    }
}
