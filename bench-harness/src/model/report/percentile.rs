//! A percentile, and its name.

use std::fmt;
use std::str::FromStr;

const MILLION: u32 = 1_000_000;

/// A percentile of a distribution.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Percentile {
    /// Median.
    P50,
    /// 90th percentile.
    P90,
    /// 99th percentile.
    P99,
    /// 99.9th percentile.
    P99_9,
    /// The highest value.
    Max,
    /// Any other, in millionths. A report has it only in its histograms.
    Other(u32),
}

impl Percentile {
    /// Lowest number of values that must lie beyond a percentile. With fewer, it depends on chance.
    pub const BEYOND_MIN: u64 = 10;

    /// The percentile at this many millionths of the values: 990,000 is p99.
    pub(crate) fn from_millionths(millionths: u32) -> Self {
        let stored = [Self::P50, Self::P90, Self::P99, Self::P99_9, Self::Max];
        stored
            .into_iter()
            .find(|percentile| percentile.millionths() == millionths)
            .unwrap_or(Self::Other(millionths))
    }

    fn millionths(self) -> u32 {
        match self {
            Self::P50 => 500_000,
            Self::P90 => 900_000,
            Self::P99 => 990_000,
            Self::P99_9 => 999_000,
            Self::Max => MILLION,
            Self::Other(millionths) => millionths,
        }
    }

    /// Whether the percentile lies beyond the median.
    pub fn is_tail(self) -> bool {
        self.millionths() > Self::P50.millionths()
    }

    /// The position of this percentile among `count` values in ascending order, from 1.
    pub(crate) fn rank(self, count: u64) -> u64 {
        count.saturating_mul(self.millionths().into()).div_ceil(MILLION.into())
    }

    /// How many values a distribution needs for this percentile.
    pub fn values_needed(self) -> u64 {
        match self.millionths().min(MILLION - self.millionths()) {
            0 => 1,
            beyond => (Self::BEYOND_MIN * u64::from(MILLION)).div_ceil(beyond.into()),
        }
    }
}

/// Parses `median`, `max`, or a name such as `p95` or `p99.99`, with up to four decimals.
impl FromStr for Percentile {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let number = match text {
            "median" => "50",
            "max" => "100",
            _ => text.strip_prefix('p').ok_or(())?,
        };
        let (whole, decimals) = number.split_once('.').unwrap_or((number, ""));
        let millionths = format!("{whole}{decimals:0<4}").parse().map_err(drop)?;
        if decimals.len() > 4 || !(1..=MILLION).contains(&millionths) {
            return Err(());
        }
        Ok(Self::from_millionths(millionths))
    }
}

impl fmt::Display for Percentile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Max => f.write_str("max"),
            _ => write!(f, "p{}", f64::from(self.millionths()) / 1e4),
        }
    }
}
