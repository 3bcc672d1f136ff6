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
        let ends = in_unit(&low, unit).zip(in_unit(&high, unit));
        let range = <[String; 2]>::from(ends.unwrap_or((low, high))).join("–");
        match spread.deviation / spread.median {
            share if self == Self::Full && share.is_finite() => {
                format!("{median} ({range}, σ {} %)", percent(share))
            }
            _ => format!("{median} ({range})"),
        }
    }
}

/// Turns `900 µs` into `0.90` for the unit ` ms`. None if that takes too many digits, or leaves too few.
///
/// It starts from the text, as only a figure's formatter knows its unit and rounding: 1,234 µs is shown as `1.23 ms`,
/// and so becomes `1230`. Some values are shown as words, such as `never`.
fn in_unit(figure: &str, unit: &str) -> Option<String> {
    let converted = [(" µs", " ms", 1e-3), (" ms", " µs", 1e3), (" ms", " s", 1e-3), (" s", " ms", 1e3)]
        .into_iter()
        .find_map(|(from, to, factor)| {
            let number: f64 = figure.strip_suffix(from)?.parse().ok()?;
            (to == unit && (0.1..1e4).contains(&(number * factor))).then(|| three_digits(number * factor))
        });
    converted.or_else(|| figure.strip_suffix(unit).map(str::to_owned))
}

/// A range of ratios.
pub(super) fn range(range: [f64; 2]) -> String {
    range.map(three_digits).join("–")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::units::us;

    #[test]
    fn both_ends_of_a_range_have_the_unit_of_the_median_or_their_own() {
        let cell = |times_us: [f64; 3]| Detail::Brief.main_cell(Spread::of(&times_us), |time| us(Some(time)));
        assert_eq!(cell([990e3, 1e6, 1.01e6]), "1.00 s (0.99–1.01)");
        assert_eq!(cell([692.0, 700.0, 1.21e6]), "700 µs (692 µs–1.21 s)");
    }
}
