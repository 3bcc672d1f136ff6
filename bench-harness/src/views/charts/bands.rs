//! Draws bands over time as SVG: one lane for each case, all with the same axes.
//!
//! A band reaches from the lowest to the highest sample of each second. Where there were no samples, nothing
//! is drawn.

use std::fmt::Write as _;

use super::super::html::Escaped;
use super::axis::Axis;
use super::chart::{
    BOTTOM, MARK_ROW, MODELS, RIGHT, WIDTH, begin, draw_letter, draw_x_axis, fault_list, left,
};
use super::faults::Mark;

/// Heights in SVG units: of the margin above the chart, of the line with a case's name, and of the strip
/// (lane) below that name, in which the case's samples are drawn.
const TOP: f64 = 16.0;
const NAME_HEIGHT: f64 = 15.0;
const LANE_HEIGHT: f64 = 48.0;

/// Least distance between two numbers beside a lane. Numbers that would be closer are left out.
const TICKS_APART: f64 = 11.5;

/// Least height of a band, so that it is visible if all samples were equal.
const BAND_MIN: f64 = 1.5;

/// A chart over time with one horizontal strip (lane) for each case.
pub(super) struct BandChart {
    /// Title of the chart, which screen readers also read.
    pub(super) title: String,
    /// The content of the chart in one sentence, for screen readers.
    pub(super) description: String,
    pub(super) x: Axis,
    pub(super) y: Axis,
    pub(super) lanes: Vec<Lane>,
    /// Faults that are marked on the x axis, in the lanes of their cases.
    pub(super) marks: Vec<Mark>,
}

/// The horizontal strip of the chart that shows the samples of one case.
pub(super) struct Lane {
    pub(super) name: String,
    /// Position of the case among those of the chart. It also decides the colour.
    pub(super) case: usize,
    pub(super) band: Vec<Span>,
}

/// The lowest and the highest sample between two points in time.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) struct Span {
    pub(super) from: f64,
    pub(super) to: f64,
    pub(super) lowest: f64,
    pub(super) highest: f64,
}

impl BandChart {
    /// Renders the chart. `id` must be unique on the page.
    pub(super) fn svg(&self, id: &str) -> String {
        let above = if self.marks.is_empty() { TOP } else { TOP + MARK_ROW };
        let bottom = above + (NAME_HEIGHT + LANE_HEIGHT) * self.lanes.len() as f64;
        let edges = (left(&self.y), WIDTH - RIGHT);
        let mut svg = begin(bottom + BOTTOM, id, &self.title, &self.description);
        let _ = write!(svg, "<text x=\"2\" y=\"12\" class=\"axis\">{}</text>", Escaped(self.y.label));
        draw_x_axis(&mut svg, &self.x, edges, (above, bottom));
        for mark in &self.marks {
            draw_letter(&mut svg, mark, self.place_x(mark.lines[0].1), above);
        }
        for (number, lane) in self.lanes.iter().enumerate() {
            self.draw_lane(&mut svg, lane, above + (NAME_HEIGHT + LANE_HEIGHT) * number as f64 + NAME_HEIGHT);
        }
        svg.push_str("</svg>");
        svg
    }

    /// Renders the list of faults as HTML.
    pub(super) fn legend(&self) -> String {
        fault_list(&self.marks)
    }

    fn place_x(&self, number: f64) -> f64 {
        let left = left(&self.y);
        left + self.x.position(number) * (WIDTH - left - RIGHT)
    }

    fn draw_lane(&self, svg: &mut String, lane: &Lane, top: f64) {
        let (left, end, bottom) = (left(&self.y), WIDTH - RIGHT, top + LANE_HEIGHT);
        let place_y = |number: f64| bottom - self.y.position(number) * LANE_HEIGHT;
        let mut last = f64::INFINITY;
        for (number, text) in self.y.ticks() {
            let y = place_y(*number);
            if last - y < TICKS_APART {
                continue;
            }
            last = y;
            let _ = write!(
                svg,
                "<path class=\"grid\" d=\"M{left} {y:.1}H{end}\"/>\
                 <text x=\"{:.1}\" y=\"{:.1}\" class=\"end\">{}</text>",
                left - 4.0,
                y + 4.0,
                Escaped(text)
            );
        }
        let mut band = String::new();
        for span in &lane.band {
            let (from, to) = (self.place_x(span.from), self.place_x(span.to));
            let (low, high) = (place_y(span.lowest), place_y(span.highest));
            let _ = write!(band, "M{from:.1} {low:.1}H{to:.1}V{:.1}H{from:.1}z", high.min(low - BAND_MIN));
        }
        if !band.is_empty() {
            let _ = write!(svg, "<path class=\"d{}\" d=\"{band}\"/>", lane.case % MODELS);
        }
        let faults = self.marks.iter().flat_map(|mark| &mark.lines).filter(|(case, _)| *case == lane.case);
        for (_, t_s) in faults {
            let _ = write!(svg, "<path class=\"mark\" d=\"M{:.1} {top}V{bottom}\"/>", self.place_x(*t_s));
        }
        let _ = write!(
            svg,
            "<path class=\"frame\" d=\"M{left} {top}V{bottom}H{end}\"/>\
             <text x=\"{:.1}\" y=\"{:.1}\" class=\"event\">{}</text>",
            left + 2.0,
            top - 3.0,
            Escaped(&lane.name)
        );
    }
}

#[cfg(test)]
mod tests {
    use super::super::axis::Scale;
    use super::*;

    fn chart(lanes: Vec<Lane>, marks: Vec<Mark>) -> BandChart {
        let axis =
            |label, scale| Axis::fitted(label, scale, |number| number.to_string(), [1.0, 10.0].into_iter());
        let (title, description) = ("t".to_owned(), "d".to_owned());
        BandChart {
            title,
            description,
            x: axis("time", Scale::Time),
            y: axis("lag", Scale::Log),
            lanes,
            marks,
        }
    }

    fn lane(case: usize, seconds: &[u32]) -> Lane {
        let span = |second: &u32| {
            let from = f64::from(*second);
            Span { from, to: from + 1.0, lowest: 2.0, highest: 2.0 }
        };
        Lane { name: format!("<{case}>"), case, band: seconds.iter().map(span).collect() }
    }

    #[test]
    fn a_band_has_gaps_where_there_were_no_samples() {
        let svg = chart(vec![lane(0, &[0, 1, 5])], Vec::new()).svg("p1");
        let band = svg.split("class=\"d0\" d=\"").nth(1).and_then(|rest| rest.split('"').next()).unwrap();
        assert_eq!(band.matches('M').count(), 3, "{band}");
        assert!(svg.contains("&lt;0&gt;") && !svg.contains("NaN"), "{svg}");
    }

    #[test]
    fn a_fault_is_marked_in_the_lane_of_its_case() {
        let mark = Mark { letter: 'A', lines: vec![(1, 3.0)], text: "node 3 killed".to_owned() };
        let marked = chart(vec![lane(0, &[0]), lane(1, &[0])], vec![mark.clone()]).svg("p1");
        let other = chart(vec![lane(0, &[0])], vec![mark]).svg("p1");
        assert_eq!(
            (marked.matches("class=\"mark\"").count(), other.matches("class=\"mark\"").count()),
            (1, 0)
        );
    }
}
