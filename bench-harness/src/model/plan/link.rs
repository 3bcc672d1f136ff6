//! The settings of a link, and their text form: `5ms±1ms,10MB/s`. The capacity of a node is a link, too.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::model::units::{format_bytes, format_duration, is_rate, parse_duration, parse_rate, text};

/// Longest accepted delay.
const DELAY_MAX: Duration = Duration::from_secs(60);

/// Accepted rates, in bytes per second. A lower rate could not carry the heartbeats between nodes.
pub(super) const RATES: std::ops::RangeInclusive<u64> = 1_000..=4_000_000_000;

/// The delay and the rate of bytes from one node to another. By default there is no delay and no limit.
///
/// The text form is a delay, a delay with jitter, a rate, or a delay and a rate with a comma: `5ms`,
/// `5ms±1ms` (or `5ms+-1ms`), `10MB/s` and `5ms±1ms,10MB/s`. `0s` is the default.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct LinkSettings {
    /// Time from sending to arrival, one way. At most 60 s.
    pub delay: Duration,
    /// Each delay is longer or shorter than `delay` by a random time of up to `jitter`, uniformly
    /// distributed. `jitter` is at most `delay`.
    pub jitter: Duration,
    /// Rate in bytes per second, from 1 kB to 4 GB. None for no limit.
    pub bytes_per_second: Option<u64>,
}

/// The emulated capacity of a node: the rate of its link to all clients together, each way. So it limits the
/// writes of a leader and the reads of any replica. The text form is `2MB/s`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct Capacity(LinkSettings);

impl Capacity {
    /// The settings of the link.
    pub fn link(self) -> LinkSettings {
        self.0
    }
}

impl TryFrom<String> for Capacity {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl FromStr for Capacity {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let link = LinkSettings { bytes_per_second: Some(parse_rate(text)?), ..LinkSettings::default() };
        link.check().map(|()| Self(link))
    }
}

impl fmt::Display for Capacity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl LinkSettings {
    /// Settings with a fixed delay, without jitter or rate limit.
    pub fn delay(delay: Duration) -> Self {
        Self { delay, ..Self::default() }
    }

    /// The longer delay of two links with its jitter, and the lower rate.
    pub(crate) fn slower(self, other: Self) -> Self {
        let (delay, jitter) = (self.delay, self.jitter).max((other.delay, other.jitter));
        let bytes_per_second = self.bytes_per_second.into_iter().chain(other.bytes_per_second).min();
        Self { delay, jitter, bytes_per_second }
    }

    /// Checks that the settings are within their limits. The error tells the user what is wrong.
    pub fn check(&self) -> Result<(), String> {
        let Self { delay, jitter, bytes_per_second } = *self;
        if delay > DELAY_MAX {
            let max = format_duration(DELAY_MAX);
            return Err(format!("the delay {} is too long: choose at most {max}", format_duration(delay)));
        }
        if jitter > delay {
            let (jitter, delay) = (format_duration(jitter), format_duration(delay));
            return Err(format!(
                "the jitter {jitter} is longer than the delay {delay}: choose a jitter of at most the delay"
            ));
        }
        match bytes_per_second {
            Some(rate) if !RATES.contains(&rate) => {
                let (min, max) = (format_bytes(*RATES.start()), format_bytes(*RATES.end()));
                Err(format!(
                    "the rate {}/s is out of range: choose from {min}/s to {max}/s",
                    format_bytes(rate)
                ))
            }
            _ => Ok(()),
        }
    }
}

impl FromStr for LinkSettings {
    type Err = String;

    /// Parses the text form. The error tells the user what to write.
    fn from_str(text: &str) -> Result<Self, String> {
        let advice = |reason| {
            format!(
                "{text:?} is not a link ({reason}): write a delay, a rate or both, like 5ms, \
                 5ms±1ms, 10MB/s or 5ms±1ms,10MB/s"
            )
        };
        let (mut delay, mut bytes_per_second) = (None, None);
        for part in text.split(',').map(str::trim) {
            let is_new = match is_rate(part) {
                true => bytes_per_second.replace(parse_rate(part)?).is_none(),
                false => delay.replace(parse_delay(part).map_err(advice)?).is_none(),
            };
            if !is_new {
                return Err(format!("{text:?} gives a delay or a rate twice: write it once"));
            }
        }
        let (delay, jitter) = delay.unwrap_or_default();
        let settings = Self { delay, jitter, bytes_per_second };
        settings.check()?;
        Ok(settings)
    }
}

/// Parses a delay with optional jitter.
fn parse_delay(text: &str) -> Result<(Duration, Duration), String> {
    match text.split_once('±').or_else(|| text.split_once("+-")) {
        Some((delay, jitter)) => Ok((parse_duration(delay)?, parse_duration(jitter)?)),
        None => Ok((parse_duration(text)?, Duration::ZERO)),
    }
}

impl fmt::Display for LinkSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { delay, jitter, bytes_per_second } = *self;
        let mut text = format_duration(delay);
        if !jitter.is_zero() {
            text = format!("{text}±{}", format_duration(jitter));
        }
        match bytes_per_second.map(format_bytes) {
            Some(rate) if delay.is_zero() => write!(f, "{rate}/s"),
            Some(rate) => write!(f, "{text},{rate}/s"),
            None => f.write_str(&text),
        }
    }
}

impl Serialize for LinkSettings {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for LinkSettings {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        text::deserialize(deserializer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn link(delay_us: u64, jitter_us: u64, bytes_per_second: Option<u64>) -> LinkSettings {
        let [delay, jitter] = [delay_us, jitter_us].map(Duration::from_micros);
        LinkSettings { delay, jitter, bytes_per_second }
    }

    #[test]
    fn what_is_written_is_read_back() {
        for (settings, text) in [
            (link(0, 0, None), "0s"),
            (link(5_000, 0, None), "5ms"),
            (link(5_000, 1_000, None), "5ms±1ms"),
            (link(1_500, 250, None), "1500us±250us"),
            (link(0, 0, Some(10_000_000)), "10MB/s"),
            (link(5_000, 1_000, Some(64 << 10)), "5ms±1ms,64KiB/s"),
        ] {
            assert_eq!(settings.to_string(), text);
            assert_eq!(text.parse(), Ok(settings), "{text}");
            let json = serde_json::to_string(&settings).unwrap();
            assert_eq!(json, format!("{text:?}"));
            assert_eq!(serde_json::from_str::<LinkSettings>(&json).unwrap(), settings);
        }
    }

    #[test]
    fn a_link_may_be_typed_on_any_keyboard_and_in_any_order() {
        let settings = Ok(link(5_000, 1_000, Some(10_000_000)));
        for text in ["5ms±1ms,10MB/s", "5ms+-1ms,80Mb/s", "10MB/s, 5ms +- 1ms", "0.005s±1000us,10000kB/s"] {
            assert_eq!(text.parse(), settings, "{text}");
        }
    }

    #[test]
    fn what_is_no_link_is_refused_with_the_reason() {
        for (text, reason) in [
            ("", "write a delay, a rate or both, like 5ms"),
            ("5", "\"5\" is not a duration"),
            ("5ms,", "\"\" is not a duration"),
            ("5ms±", "\"\" is not a duration"),
            ("10MB", "\"10MB\" is not a rate"),
            ("fast/s", "\"fast/s\" is not a rate"),
            ("5ms,6ms", "twice"),
            ("1MB/s,2MB/s", "twice"),
            ("5ms±6ms", "the jitter 6ms is longer than the delay 5ms"),
            ("2m", "the delay 120s is too long: choose at most 60s"),
            ("0B/s", "the rate 0B/s is out of range: choose from 1kB/s to 4000MB/s"),
        ] {
            let refused = text.parse::<LinkSettings>().unwrap_err();
            assert!(refused.contains(reason), "{text}: {refused}");
        }
    }
}
