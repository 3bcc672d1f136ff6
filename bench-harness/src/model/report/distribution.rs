//! The distribution of measured values, as a report stores it: percentiles, and the complete histogram.

use std::io::Cursor;

use anyhow::anyhow;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use hdrhistogram::Histogram;
use hdrhistogram::serialization::{Deserializer, Serializer, V2DeflateSerializer};
use serde::{Deserialize, Serialize};

use super::Percentile;

/// The distribution of measured values. If there are no values, all statistics are 0.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct Distribution {
    /// Number of values.
    pub count: u64,
    /// Mean.
    pub mean: f64,
    /// Lowest value.
    pub min: f64,
    /// Median.
    pub p50: f64,
    /// 90th percentile.
    pub p90: f64,
    /// 99th percentile.
    pub p99: f64,
    /// 99.9th percentile.
    pub p99_9: f64,
    /// 99.99th percentile.
    pub p99_99: f64,
    /// Highest value.
    pub max: f64,
    /// The complete histogram in the compressed V2 format of HdrHistogram, as base64. Its values are
    /// `hdr_scale` times those of the fields above.
    pub hdr: String,
    /// Factor between the values of the histogram and those of the fields above. It is 1,000 if the histogram
    /// has nanoseconds and the fields have microseconds, else 1.
    pub hdr_scale: u64,
}

impl Distribution {
    /// The value at a percentile. 0 if there are no values.
    pub fn at(&self, percentile: Percentile) -> f64 {
        match percentile {
            Percentile::P50 => self.p50,
            Percentile::P90 => self.p90,
            Percentile::P99 => self.p99,
            Percentile::P99_9 => self.p99_9,
            Percentile::Max => self.max,
            Percentile::Other(_) => self.at_rank(percentile.rank(self.count)).unwrap_or(self.max),
        }
    }

    /// The value at a percentile. None if there are too few values for it.
    pub fn known(&self, percentile: Percentile) -> Option<f64> {
        (self.count >= percentile.values_needed()).then(|| self.at(percentile))
    }

    /// The percentile of `due` calls, of which only `succeeded` have ended well. The others are infinitely slow.
    pub fn of_due(&self, percentile: Percentile, succeeded: u64, due: u64) -> f64 {
        let rank = percentile.rank(due);
        if rank > succeeded {
            return f64::INFINITY;
        }
        (due > succeeded).then(|| self.at_rank(rank)).flatten().unwrap_or_else(|| self.at(percentile))
    }

    /// The value at this position in ascending order. None if the histogram is damaged.
    fn at_rank(&self, rank: u64) -> Option<f64> {
        let value = self.histogram().ok()?.value_at_quantile(rank as f64 / self.count as f64);
        Some(tenths(value as f64 / self.hdr_scale as f64))
    }

    /// Converts a histogram of nanoseconds to a distribution in microseconds.
    pub fn of_ns(histogram: &Histogram<u64>) -> Self {
        Self::scaled(histogram, 1_000)
    }

    /// Converts a histogram and keeps its unit.
    pub fn of(histogram: &Histogram<u64>) -> Self {
        Self::scaled(histogram, 1)
    }

    fn scaled(histogram: &Histogram<u64>, scale: u64) -> Self {
        let shown = |number: f64| tenths(number / scale as f64);
        let at = |quantile| shown(histogram.value_at_quantile(quantile) as f64);
        if histogram.is_empty() {
            return Self { hdr: serialised(histogram), hdr_scale: scale, ..Self::default() };
        }
        Self {
            count: histogram.len(),
            mean: shown(histogram.mean()),
            min: shown(histogram.min() as f64),
            p50: at(0.5),
            p90: at(0.9),
            p99: at(0.99),
            p99_9: at(0.999),
            p99_99: at(0.9999),
            max: shown(histogram.max() as f64),
            hdr: serialised(histogram),
            hdr_scale: scale,
        }
    }

    /// Decodes the complete histogram. Its values are `hdr_scale` times those of this distribution.
    pub fn histogram(&self) -> anyhow::Result<Histogram<u64>> {
        let bytes = BASE64_STANDARD.decode(&self.hdr).map_err(|_| damaged())?;
        Deserializer::new().deserialize(&mut Cursor::new(bytes)).map_err(|_| damaged())
    }

    /// Returns the distribution of all values of `self` and `other` together.
    pub fn merged(&self, other: &Self) -> anyhow::Result<Self> {
        Self::of_all([self, other])
    }

    /// Returns the distribution of the values of all parts.
    pub fn of_all<'a>(parts: impl IntoIterator<Item = &'a Self>) -> anyhow::Result<Self> {
        let (filled, empty): (Vec<_>, Vec<_>) = parts.into_iter().partition(|part| part.count > 0);
        let (first, others) = match &filled[..] {
            [] => return Ok(empty.last().copied().cloned().unwrap_or_default()),
            [only] => return Ok((*only).clone()),
            [first, others @ ..] => (first, others),
        };
        let mut histogram = first.histogram()?;
        histogram.auto(true); // It grows if another histogram holds greater numbers.
        for other in others {
            if other.hdr_scale != first.hdr_scale {
                return Err(damaged());
            }
            histogram.add(other.histogram()?).map_err(|_| damaged())?;
        }
        Ok(Self::scaled(&histogram, first.hdr_scale))
    }
}

/// The error for a stored distribution that is damaged: the harness cannot have written such data.
fn damaged() -> anyhow::Error {
    anyhow!("the latencies in a report are damaged: copy the report again, or measure again")
}

fn serialised(histogram: &Histogram<u64>) -> String {
    let mut bytes = Vec::new();
    V2DeflateSerializer::new().serialize(histogram, &mut bytes).expect("a Vec takes every byte");
    BASE64_STANDARD.encode(bytes)
}

/// Rounds to one decimal. NaN and infinity become 0.
pub fn tenths(number: f64) -> f64 {
    if number.is_finite() { (number * 10.0).round() / 10.0 } else { 0.0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn histogram(micros: impl IntoIterator<Item = u64>) -> Histogram<u64> {
        let mut histogram = Histogram::<u64>::new(3).unwrap();
        micros.into_iter().for_each(|us| histogram.record(us * 1_000).unwrap());
        histogram
    }

    #[test]
    fn calls_that_failed_push_the_percentiles_up() {
        let mut times = Histogram::new(3).unwrap();
        (1..=100).for_each(|time| times.record(time).unwrap());
        let median = |due| Distribution::of(&times).of_due(Percentile::P50, 100, due);
        assert_eq!([100, 150, 200, 201].map(median), [50.0, 75.0, 100.0, f64::INFINITY]);
    }

    #[test]
    fn a_percentile_needs_ten_values_beyond_it() {
        let known = |count, percentile| Distribution { count, ..Distribution::default() }.known(percentile);
        for (percentile, needed) in [(Percentile::P50, 20), (Percentile::P99, 1_000), (Percentile::Max, 1)] {
            assert_eq!((known(needed - 1, percentile), known(needed, percentile)), (None, Some(0.0)));
        }
    }

    #[test]
    fn percentiles_are_of_all_recorded_numbers() {
        let shown = Distribution::of_ns(&histogram(1..=1000));
        for (shown, expected) in [
            (shown.min, 1.0),
            (shown.p50, 500.0),
            (shown.p90, 900.0),
            (shown.at("p95".parse().unwrap()), 950.0),
            (shown.p99, 990.0),
            (shown.p99_9, 999.0),
            (shown.max, 1000.0),
            (shown.mean, 500.5),
        ] {
            assert!((shown - expected).abs() <= 1.0, "{shown} is not {expected}");
        }
        assert_eq!(shown.count, 1000);
    }

    #[test]
    fn nothing_has_numbers_all_the_same() {
        let nothing = Distribution::of_ns(&histogram([]));
        assert_eq!((nothing.count, nothing.mean, nothing.min, nothing.max), (0, 0.0, 0.0, 0.0));
        assert_eq!([f64::NAN, f64::INFINITY, 1.26].map(tenths), [0.0, 0.0, 1.3]);
    }

    #[test]
    fn the_whole_histogram_comes_back() {
        let distribution = Distribution::of_ns(&histogram(1..=1000));
        let json = serde_json::to_string(&distribution).unwrap();
        let read: Distribution = serde_json::from_str(&json).unwrap();
        assert_eq!(read, distribution);
        assert_eq!(read.histogram().unwrap(), histogram(1..=1000));
    }

    #[test]
    fn merged_is_as_counted_together() {
        let (low, high) =
            (Distribution::of_ns(&histogram(1..=500)), Distribution::of_ns(&histogram(501..=1000)));
        let (merged, together) = (low.merged(&high).unwrap(), Distribution::of_ns(&histogram(1..=1000)));
        // Histograms with equal content can differ in their bytes if they have grown to different sizes.
        assert_eq!(merged.histogram().unwrap(), together.histogram().unwrap());
        assert_eq!(Distribution { hdr: together.hdr.clone(), ..merged }, together);
        let nothing = Distribution::of_ns(&histogram([]));
        assert_eq!(nothing.merged(&low).unwrap(), low);
        assert_eq!(low.merged(&nothing).unwrap(), low);
    }
}
