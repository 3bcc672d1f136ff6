//! Shows a figure together with the spread of its repeats.

use crate::model::statistics::Spread;
use crate::model::units::{NOT_MEASURED, percent, three_digits};

/// How much a table shows.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Detail {
    /// The main figures, of which one has its range.
    Brief,
    /// All figures, each with its range and its standard deviation.
    Full,
}

impl Detail {
    /// The cell for the median of some repeats.
    pub(super) fn cell(self, spread: Option<Spread>, show: impl Fn(f64) -> String) -> String {
        match spread {
            Some(spread) if self == Self::Brief => show(spread.median),
            _ => self.main_cell(spread, show),
        }
    }

    /// Like [`cell`](Self::cell), but with a range even in a brief table.
    pub(super) fn main_cell(self, spread: Option<Spread>, show: impl Fn(f64) -> String) -> String {
        let Some(spread) = spread else { return NOT_MEASURED.to_owned() };
        let median = show(spread.median);
        let [low, high] = spread.range.map(show);
        if low == high {
            return median;
        }
        // To keep the column narrow, the range does not repeat the median's unit.
        let unit = median.rfind(' ').map_or("", |at| &median[at..]);
        let range = [low, high].map(|end| in_unit(&end, unit)).join("–");
        match spread.deviation / spread.median {
            share if self == Self::Full && share.is_finite() => {
                format!("{median} ({range}, σ {} %)", percent(share))
            }
            _ => format!("{median} ({range})"),
        }
    }
}

/// Turns `900 µs` into `0.90` for the unit ` ms`. A figure that cannot be converted keeps its own unit.
fn in_unit(figure: &str, unit: &str) -> String {
    let converted = [(" µs", " ms", 1e-3), (" ms", " µs", 1e3)].into_iter().find_map(|(from, to, factor)| {
        let number: f64 = figure.strip_suffix(from)?.parse().ok()?;
        (to == unit).then(|| three_digits(number * factor))
    });
    converted.unwrap_or_else(|| figure.trim_end_matches(unit).to_owned())
}

/// A range of ratios.
pub(super) fn range(range: [f64; 2]) -> String {
    range.map(three_digits).join("–")
}
