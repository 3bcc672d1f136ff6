//! The limits of an emulated cloud volume, and their text form: `3000iops,125MB/s,1ms`.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::model::units::{format_bytes, format_duration, is_rate, parse_duration, parse_rate, text};

/// The limits of the volume on which a node keeps its files.
///
/// The text form is `cloud`, or limits in any order with commas. Those left out are the ones of [`Self::CLOUD`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Volume {
    /// Operations per second, from 10 to a million.
    pub operations_per_second: u64,
    /// Bytes per second, from 100 kB to 4 GB.
    pub bytes_per_second: u64,
    /// The least time that a sync takes. At most a second.
    pub latency: Duration,
}

impl Volume {
    /// A general-purpose volume, as clouds rent it without extra charge.
    pub const CLOUD: Self = Self {
        operations_per_second: 3_000,
        bytes_per_second: 125_000_000,
        latency: Duration::from_millis(1),
    };

    /// The highest limits, for a disk that a fault slows later.
    pub const FASTEST: Self =
        Self { operations_per_second: 1_000_000, bytes_per_second: 4_000_000_000, latency: Duration::ZERO };

    fn from_limits(text: &str) -> Result<Self, String> {
        let mut operations = None;
        let mut bytes = None;
        let mut latency = None;
        for part in text.split(',').map(str::trim) {
            let is_new = if let Some(number) = part.to_ascii_lowercase().strip_suffix("iops") {
                let number = number.trim().parse().map_err(|_| format!("{part:?} has no whole number"))?;
                operations.replace(number).is_none()
            } else if is_rate(part) {
                bytes.replace(parse_rate(part)?).is_none()
            } else {
                let unknown = |_| format!("{part:?} is no number with a unit such as iops, MB/s or ms");
                latency.replace(parse_duration(part).map_err(unknown)?).is_none()
            };
            if !is_new {
                return Err(format!("{part:?} gives a limit for the second time"));
            }
        }
        Ok(Self {
            operations_per_second: operations.unwrap_or(Self::CLOUD.operations_per_second),
            bytes_per_second: bytes.unwrap_or(Self::CLOUD.bytes_per_second),
            latency: latency.unwrap_or(Self::CLOUD.latency),
        })
    }
}

impl FromStr for Volume {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text == "cloud" {
            return Ok(Self::CLOUD);
        }
        let volume = Self::from_limits(text).map_err(|reason| {
            format!("{text:?} is not a volume ({reason}): write cloud, or limits like {}", Self::CLOUD)
        })?;
        let range = if !(10..=Self::FASTEST.operations_per_second).contains(&volume.operations_per_second) {
            "from 10iops to 1000000iops"
        } else if !(100_000..=Self::FASTEST.bytes_per_second).contains(&volume.bytes_per_second) {
            "from 100kB/s to 4GB/s"
        } else if volume.latency > Duration::from_secs(1) {
            "a latency of at most 1s"
        } else {
            return Ok(volume);
        };
        Err(format!("the volume {text:?} is out of range: choose {range}"))
    }
}

impl fmt::Display for Volume {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (bytes, latency) = (format_bytes(self.bytes_per_second), format_duration(self.latency));
        write!(f, "{}iops,{bytes}/s,{latency}", self.operations_per_second)
    }
}

impl Serialize for Volume {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        text::serialize(self, serializer)
    }
}

impl<'de> Deserialize<'de> for Volume {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        text::deserialize(deserializer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_that_are_left_out_are_those_of_the_preset() {
        for (text, long) in [
            ("cloud", "3000iops,125MB/s,1ms"),
            ("500 IOPS", "500iops,125MB/s,1ms"),
            ("0s, 80Mbps", "3000iops,10MB/s,0s"),
        ] {
            let volume: Volume = text.parse().unwrap();
            assert_eq!(serde_json::to_value(volume).unwrap(), long);
            assert_eq!(serde_json::from_value::<Volume>(long.into()).unwrap(), volume);
        }
    }

    #[test]
    fn what_is_no_volume_is_refused_with_the_reason() {
        for (text, reason) in [
            ("", "write cloud, or limits like 3000iops,125MB/s,1ms"),
            ("3,000iops", "\"3\" is no number with a unit"),
            ("3.000iops", "no whole number"),
            ("1ms,2ms", "second time"),
            ("0iops", "from 10iops"),
            ("0MB/s", "from 100kB/s"),
            ("1m", "at most 1s"),
        ] {
            let refused = text.parse::<Volume>().unwrap_err();
            assert!(refused.contains(reason), "{text}: {refused}");
        }
    }
}
