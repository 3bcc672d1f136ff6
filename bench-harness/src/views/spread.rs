//! Shows a figure together with the spread of its repeats.

use crate::model::shown::Shown;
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
    pub(super) fn cell(self, spread: Option<Spread>, show: impl Fn(f64) -> Shown) -> String {
        match spread {
            Some(spread) if self == Self::Brief => show(spread.median).to_string(),
            _ => self.main_cell(spread, show),
        }
    }

    /// Like [`cell`](Self::cell), but with a range even in a brief table.
    pub(super) fn main_cell(self, spread: Option<Spread>, show: impl Fn(f64) -> Shown) -> String {
        let Some(spread) = spread else { return NOT_MEASURED.to_owned() };
        let median = show(spread.median);
        let [low, high] = spread.range.map(show);
        if low == high {
            return median.to_string();
        }
        // To keep the column narrow, the range does not repeat the median's unit.
        let range = match low.number_in(median.unit).zip(high.number_in(median.unit)) {
            Some((low, high)) => format!("{low}–{high}"),
            None => format!("{low}–{high}"),
        };
        match spread.deviation / spread.median {
            share if self == Self::Full && share.is_finite() => {
                format!("{median} ({range}, σ {} %)", percent(share))
            }
            _ => format!("{median} ({range})"),
        }
    }
}

/// A range of ratios.
pub(super) fn range(range: [f64; 2]) -> String {
    range.map(ratio).join("–")
}

/// A ratio with three digits. A small one gets as many decimals as it needs for two.
pub(super) fn ratio(ratio: f64) -> String {
    if ratio <= 0.0 || ratio >= 0.1 {
        return three_digits(ratio);
    }
    let decimals = 1 + (-ratio.log10()).ceil() as usize;
    format!("{ratio:.decimals$}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::units::shown_us;

    #[test]
    fn a_small_ratio_keeps_two_digits() {
        assert_eq!(
            [69.71, 1.5, 0.1, 0.099, 0.000_312, 0.0].map(ratio),
            ["69.7", "1.50", "0.10", "0.099", "0.00031", "0.00"]
        );
    }

    #[test]
    fn both_ends_of_a_range_have_the_unit_of_the_median_or_their_own() {
        let cell = |times_us: [f64; 3]| Detail::Brief.main_cell(Spread::of(&times_us), shown_us);
        assert_eq!(cell([990e3, 1e6, 1.01e6]), "1.00 s (0.99–1.01)");
        assert_eq!(cell([692.0, 700.0, 1.21e6]), "700 µs (692 µs–1.21 s)");
    }
}
