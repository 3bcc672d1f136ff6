//! Shows a figure together with the spread of its repeats.

use crate::analysis::rows::Row;
use crate::model::figures::{Figure, Unit};
use crate::model::report::Report;
use crate::model::statistics::{Spread, median};
use crate::model::units::{percent, three_digits};

/// The cell for a figure of a row.
pub(super) fn of_figure(row: &Row<'_>, figure: &Figure) -> String {
    match figure.unit {
        Unit::FailedCalls => row.shown(figure),
        _ => below(row.shown(figure), &row.values(|run| figure.known(run)), |value| figure.show(value)),
    }
}

/// The cell for the median of some values.
pub(super) fn of_values(values: &[f64], show: impl Fn(Option<f64>) -> String) -> String {
    below(show(median(values)), values, show)
}

/// Adds a line with the standard deviation to a figure, and one with the range, unless all values look the same.
pub(super) fn below(figure: String, values: &[f64], show: impl Fn(Option<f64>) -> String) -> String {
    let Some(spread) = Spread::of(values).filter(|_| values.iter().any(|its| show(Some(*its)) != figure))
    else {
        return figure;
    };
    // To keep the column narrow, the range does not repeat the figure's unit, and counts in thousands.
    let [low, high] = spread.range.map(|value| match show(Some(value)) {
        text if value >= 1e4 && text.ends_with(char::is_numeric) => format!("{}k", three_digits(value / 1e3)),
        text => text,
    });
    let unit = figure.rfind(' ').map_or("", |at| &figure[at..]);
    let (low, high) = low.strip_suffix(unit).zip(high.strip_suffix(unit)).unwrap_or((&low, &high));
    let deviation = deviation(spread).map(|text| text + "\n").unwrap_or_default();
    format!("{figure}\n{deviation}{low}–{high}")
}

/// The median with its standard deviation, in one line.
pub(super) fn beside(figure: &Figure, spread: Spread) -> String {
    let deviation = deviation(spread).map(|text| format!(" {text}")).unwrap_or_default();
    figure.show(spread.median) + &deviation
}

fn deviation(spread: Spread) -> Option<String> {
    let share = spread.deviation / spread.median;
    (spread.count > 1 && share.is_finite()).then(|| format!("± {} %", percent(share)))
}

/// A range of ratios.
pub(super) fn range(range: [f64; 2]) -> String {
    range.map(three_digits).join("–")
}

/// Explains the cells, or says how to get a spread.
pub(super) fn legend(report: &Report) -> String {
    match report.runs.iter().map(|run| run.repeat).max() {
        Some(runs @ 2..) => format!(
            "Figures are medians of {runs} runs, with their standard deviation and range below. But max is the highest, \
             and failed calls are added up."
        ),
        _ => "Each figure is of one run. For its spread, use --repeats 5.".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::units::{count, us};

    #[test]
    fn a_cell_has_the_median_the_deviation_and_the_range() {
        assert_eq!(of_values(&[2_200.0, 1_800.0, 2_000.0], us), "2.00 ms\n± 10 %\n1.80–2.20");
        assert_eq!(of_values(&[900.0, 1_000.0, 1_100.0], us), "1.00 ms\n± 10 %\n900 µs–1.10 ms");
        assert_eq!(of_values(&[99e3, 100e3, 101e3], count), "100,000\n± 1 %\n99.0k–101k");
        assert_eq!([&[][..], &[5.0], &[5.0, 5.0]].map(|values| of_values(values, us)), ["–", "5 µs", "5 µs"]);
    }
}
