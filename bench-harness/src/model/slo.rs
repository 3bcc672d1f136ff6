//! A goal for the latency.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::report::Percentile;
use super::units::{format_duration, parse_duration, text};

/// A goal for the latency: an upper limit for one percentile, such as `p99=5ms`.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct LatencyGoal {
    /// The percentile that is limited.
    pub percentile: Percentile,
    /// The limit.
    pub at_most: Duration,
}

/// The name of each percentile on the command line.
const PERCENTILE_NAMES: [(&str, Percentile); 5] = [
    ("p50", Percentile::P50),
    ("p90", Percentile::P90),
    ("p99", Percentile::P99),
    ("p99.9", Percentile::P99_9),
    ("max", Percentile::Max),
];

impl LatencyGoal {
    /// Whether a latency at the goal's percentile meets it.
    pub fn is_met(&self, latency_us: f64) -> bool {
        latency_us <= self.at_most.as_secs_f64() * 1e6
    }

    /// The name of the percentile.
    pub fn name(&self) -> &'static str {
        PERCENTILE_NAMES
            .into_iter()
            .find(|(_, percentile)| *percentile == self.percentile)
            .expect("all are listed")
            .0
    }
}

impl Serialize for LatencyGoal {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for LatencyGoal {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        text::deserialize(deserializer)
    }
}

impl FromStr for LatencyGoal {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let advice =
            || format!("{text:?} is not a goal: write for example p99=5ms, with p50, p90, p99, p99.9 or max");
        let (name, at_most) = text.split_once('=').ok_or_else(advice)?;
        let (_, percentile) =
            PERCENTILE_NAMES.into_iter().find(|(known, _)| *known == name.trim()).ok_or_else(advice)?;
        let at_most = parse_duration(at_most.trim())?;
        if at_most.is_zero() {
            return Err(advice());
        }
        Ok(Self { percentile, at_most })
    }
}

impl fmt::Display for LatencyGoal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}", self.name(), format_duration(self.at_most))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_goal_is_a_percentile_and_a_time() {
        for text in ["p99=5ms", "p99.9=20ms", "max=1s"] {
            assert_eq!(text.parse::<LatencyGoal>().unwrap().to_string(), text);
        }
        for text in ["p99", "p98=5ms", "p99=5", "p99=0s"] {
            assert!(text.parse::<LatencyGoal>().is_err(), "{text}");
        }
        let goal: LatencyGoal = "p99=5ms".parse().unwrap();
        assert!(goal.is_met(5000.0));
        assert!(!goal.is_met(5000.1));
    }
}
