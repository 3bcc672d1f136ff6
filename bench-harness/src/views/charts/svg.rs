//! The parts that all charts are drawn from.
//!
//! A chart is drawn for the width of a phone, where its letters have at least 10 pixels. On a wider screen the page
//! enlarges it. Shapes only have classes, and `style.css` has their colours for light and dark mode.

use std::ops::Range;

use super::axis::Axis;
use crate::views::html::Escaped;

/// Width of a chart on a page, in units of the drawing.
pub(super) const WIDTH: f64 = 360.0;

/// The room that a line of text, and a letter in it, need at most.
pub(super) const LINE_HEIGHT: f64 = 13.0;
pub(super) const LETTER_WIDTH: f64 = 6.8;

/// The space at the edges of a drawing, and between a text and what it names.
pub(super) const GAP: f64 = 4.0;

/// A drawing. Later shapes cover earlier ones.
pub(super) struct Svg {
    pub(super) width: f64,
    shapes: String,
}

impl Svg {
    pub(super) fn new(width: f64) -> Self {
        Self { width, shapes: String::new() }
    }

    pub(super) fn path(&mut self, class: &str, commands: &str) {
        self.shapes += &format!("<path class=\"{class}\" d=\"{commands}\"/>\n");
    }

    pub(super) fn line(&mut self, class: &str, points: &[(f64, f64)]) {
        let points: Vec<_> = points.iter().map(|(x, y)| format!("{x:.1} {y:.1}")).collect();
        self.path(class, &format!("M{}", points.join("L")));
    }

    pub(super) fn circle(&mut self, class: &str, (x, y): (f64, f64), radius: f64) {
        self.shapes += &format!("<circle class=\"{class}\" cx=\"{x:.1}\" cy=\"{y:.1}\" r=\"{radius}\"/>\n");
    }

    /// Writes a line of text whose middle is at the height `y`.
    pub(super) fn text(&mut self, class: &str, (x, y): (f64, f64), text: &str) {
        let (baseline, text) = (y + 3.5, Escaped(text));
        self.shapes += &format!("<text class=\"{class}\" x=\"{x:.1}\" y=\"{baseline:.1}\">{text}</text>\n");
    }

    /// Writes a text in lines of at most `width`, and returns its lower edge.
    pub(super) fn paragraph(&mut self, class: &str, (x, mut y): (f64, f64), width: f64, text: &str) -> f64 {
        for line in wrapped(text, width) {
            self.text(class, (x, y + LINE_HEIGHT / 2.0), line);
            y += LINE_HEIGHT;
        }
        y
    }

    /// Draws the x axis of a plot with these edges behind all other shapes, and returns its lower edge.
    pub(super) fn x_axis(&mut self, axis: &Axis, across: &Range<f64>, down: Range<f64>) -> f64 {
        let front = std::mem::take(&mut self.shapes);
        let mut free_from = f64::MIN;
        for (number, text) in axis.ticks() {
            let (x, half) = (axis.place(*number, across), text_width(text) / 2.0);
            self.line("grid", &[(x, down.start), (x, down.end)]);
            let middle = x.max(half).min(self.width - half);
            if middle - half >= free_from {
                self.text("middle", (middle, down.end + 10.0), text);
                free_from = middle + half;
            }
        }
        self.shapes += &front;
        let below = (across.start.midpoint(across.end), down.end + LINE_HEIGHT + GAP);
        self.paragraph("middle", below, self.width, axis.label) + GAP
    }

    /// Returns the drawing, with a title and a description for screen readers.
    pub(super) fn finish(self, height: f64, title: &str, description: &str) -> String {
        let Self { width, shapes } = self;
        let (title, description) = (Escaped(title), Escaped(description));
        format!(
            "<svg viewBox=\"0 0 {width} {height:.0}\" role=\"img\"><title>{title}</title>\
             <desc>{description}</desc>\n{shapes}</svg>"
        )
    }
}

/// The commands of a path that is a rectangle.
pub(super) fn rectangle(across: Range<f64>, down: Range<f64>) -> String {
    format!("M{0:.1} {1:.1}H{2:.1}V{3:.1}H{0:.1}z", across.start, down.start, across.end, down.end)
}

pub(super) fn text_width(text: &str) -> f64 {
    text.chars().count() as f64 * LETTER_WIDTH
}

/// The width of a column with these texts, if they are wrapped at `width_max`.
pub(super) fn column_width<'a>(texts: impl Iterator<Item = &'a String>, width_max: f64) -> f64 {
    texts.flat_map(|text| wrapped(text, width_max)).map(text_width).fold(0.0, f64::max)
}

/// Breaks a text into lines: after a comma if possible, which keeps numbers with their units.
pub(super) fn wrapped(text: &str, width: f64) -> Vec<&str> {
    let letters = ((width / LETTER_WIDTH) as usize).max(1);
    let mut lines = Vec::new();
    for mut line in quorate_command_line::wrap::lines(text, letters, 0, &["; ", ", ", ": ", " ("]) {
        // A word that is too long would run out of the picture, so it is cut.
        while !line.is_empty() {
            let (first, rest) =
                line.split_at(line.char_indices().nth(letters).map_or(line.len(), |(at, _)| at));
            lines.push(first);
            line = rest;
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_text_goes_on_in_the_next_line() {
        assert_eq!(wrapped("n = 2, lag 50 µs", 14.5 * LETTER_WIDTH), ["n = 2,", "lag 50 µs"]);
        assert_eq!(wrapped("a µµµµµµ", 4.5 * LETTER_WIDTH), ["a", "µµµµ", "µµ"]);
    }

    #[test]
    fn a_drawing_has_words_for_screen_readers() {
        let svg = Svg::new(WIDTH).finish(1.0, "A & B", "<how>");
        assert!(svg.contains("role=\"img\"><title>A &amp; B</title><desc>&lt;how&gt;</desc>"), "{svg}");
    }
}
