//! How much the repeats of a measurement differ.

use super::median;

/// The spread of some values.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Spread {
    /// The number of values.
    pub count: usize,
    /// The median.
    pub median: f64,
    /// The standard deviation of the sample. 0 for a single value.
    pub deviation: f64,
    /// The lowest and the highest value.
    pub range: [f64; 2],
}

impl Spread {
    /// None if there are no values.
    pub fn of(values: &[f64]) -> Option<Self> {
        let (count, all) = (values.len(), || values.iter().copied());
        let range = [all().reduce(f64::min)?, all().reduce(f64::max)?];
        let mean = all().sum::<f64>() / count as f64;
        let variance = all().map(|value| (value - mean).powi(2)).sum::<f64>() / (count - 1).max(1) as f64;
        Some(Self { count, median: median(values)?, deviation: variance.sqrt(), range })
    }

    /// The spread of `values` with `centre` in place of their median, such as the tail of all their calls. There may be
    /// no values, if only the runs together have enough calls.
    pub fn around(centre: f64, values: &[f64]) -> Self {
        let alone = Self { count: 0, median: centre, deviation: 0.0, range: [centre; 2] };
        Self { median: centre, ..Self::of(values).unwrap_or(alone) }
    }
}
