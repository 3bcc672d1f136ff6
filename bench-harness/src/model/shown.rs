//! [`Shown`]: a figure as people see it, rounded and with a unit.

use std::fmt;

/// Neighbouring units of time, with the factor from the first to the second.
const CONVERSIONS: [(&str, &str, f64); 4] =
    [("µs", "ms", 1e-3), ("ms", "µs", 1e3), ("ms", "s", 1e-3), ("s", "ms", 1e3)];

/// A figure whose number and unit are still apart, so that a view can arrange them.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Shown {
    number: String,
    /// The value of `number`. None if that is only text, such as `never` or `< 0.1`.
    value: Option<f64>,
    pub(crate) unit: &'static str,
}

impl Shown {
    pub(crate) fn text(number: impl Into<String>, unit: &'static str) -> Self {
        Self { number: number.into(), value: None, unit }
    }

    pub(crate) fn rounded(number: f64, decimals: u8, unit: &'static str) -> Self {
        Self { number: format!("{number:.*}", decimals.into()), value: Some(round(number, decimals)), unit }
    }

    /// A number with three digits, or with all before its decimal point.
    pub(crate) fn three_digits(number: f64, unit: &'static str) -> Self {
        let decimals = match number {
            ..9.995 => 2,
            ..99.95 => 1,
            _ => 0,
        };
        Self::rounded(number, decimals, unit)
    }

    /// A time with at most three digits: `87 µs`, `1.15 ms`, `2.40 s`.
    pub(crate) fn time(micros: u64) -> Self {
        match micros {
            0..1_000 => Self::rounded(micros as f64, 0, "µs"),
            1_000..1_000_000 => Self::three_digits(micros as f64 / 1e3, "ms"),
            _ => Self::three_digits(micros as f64 / 1e6, "s"),
        }
    }

    /// Turns `20 ms` into `under 20 ms`.
    pub(crate) fn into_upper_bound(self) -> Self {
        Self::text(format!("under {}", self.number), self.unit)
    }

    /// The microseconds that a reader sees: 1,230 for `1.23 ms`. None if this is no time.
    pub(crate) fn micros(&self) -> Option<f64> {
        let (_, factor) =
            [("µs", 1.0), ("ms", 1e3), ("s", 1e6)].iter().find(|(unit, _)| *unit == self.unit)?;
        Some(self.value? * factor)
    }

    /// The number in another unit: `0.90` for `900 µs` in `ms`. None if that takes too many digits, or leaves too few.
    pub(crate) fn number_in(&self, unit: &str) -> Option<String> {
        if unit == self.unit {
            return Some(self.number.clone());
        }
        let (.., factor) = CONVERSIONS.iter().find(|(from, to, _)| (*from, *to) == (self.unit, unit))?;
        let converted = self.value? * factor;
        (0.1..1e4).contains(&converted).then(|| Self::three_digits(converted, "").number)
    }
}

impl From<String> for Shown {
    fn from(text: String) -> Self {
        Self::text(text, "")
    }
}

impl fmt::Display for Shown {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.unit {
            "" => f.write_str(&self.number),
            unit => write!(f, "{} {unit}", self.number),
        }
    }
}

/// Rounds as `format!` does: from the exact binary value, and a tie to the even digit.
fn round(number: f64, decimals: u8) -> f64 {
    let scale = 10_f64.powi(decimals.into());
    let scaled = number * scale;
    // The product is rounded, too, which can make a tie of what was none.
    let error = number.mul_add(scale, -scaled);
    let is_false_tie = scaled.fract().abs() == 0.5 && error != 0.0;
    let whole = if is_false_tie { scaled + 0.5 * error.signum() } else { scaled.round_ties_even() };
    whole / scale
}

#[test]
fn the_value_is_the_number_that_is_shown() {
    for shown in (0..20_000).chain((20_000..3_000_000).step_by(50)).map(Shown::time) {
        assert_eq!(shown.value, shown.number.parse().ok(), "{shown}");
    }
}
