//! Reads and writes durations such as `500ms`, `2s` or `1d12h`.

use std::time::Duration;

/// The units with their microseconds, longest first.
const UNITS: [(&str, u64); 6] = [
    ("d", 86_400_000_000),
    ("h", 3_600_000_000),
    ("m", 60_000_000),
    ("s", 1_000_000),
    ("ms", 1000),
    ("us", 1),
];

/// Reads one or more numbers, each with a unit. The duration must be more than 0, and at most `hours_max`
/// hours.
///
/// # Errors
///
/// Returns a message that says what to write instead.
pub fn parse(text: &str, hours_max: u32) -> Result<Duration, String> {
    let parts = if text.contains(char::is_whitespace) { None } else { parts(text) };
    let parts = parts.ok_or("expected a number and a unit, for example 500ms, 2s, 1h30m or 7d")?;
    let us: f64 = parts.iter().map(Part::microseconds).sum();
    let max = Duration::from_secs(u64::from(hours_max) * 3600);
    match Duration::try_from_secs_f64(us / 1e6) {
        Ok(Duration::ZERO) => Err("it must be more than 0".into()),
        Ok(duration) if duration <= max => Ok(duration),
        _ => Err(format!("it must be at most {}", self::text(max))),
    }
}

/// A number with its unit, such as `30m` in `1h30m`.
#[derive(Debug)]
pub struct Part {
    number: f64,
    /// The length of the unit in microseconds.
    pub unit_us: u64,
}

impl Part {
    /// The length of this part.
    pub fn microseconds(&self) -> f64 {
        self.number * self.unit_us as f64
    }
}

/// Splits a duration into one or more parts. Spaces around a unit are ignored.
pub fn parts(mut text: &str) -> Option<Vec<Part>> {
    let is_of_number = |c: char| c.is_ascii_digit() || c == '.';
    let mut parts = Vec::new();
    loop {
        let (number, rest) = text.split_at(text.find(|c| !is_of_number(c))?);
        let (unit, rest) = rest.split_at(rest.find(is_of_number).unwrap_or(rest.len()));
        let (_, us) = UNITS.iter().find(|(name, _)| *name == unit.trim())?;
        parts.push(Part { number: number.parse().ok()?, unit_us: *us });
        if rest.is_empty() {
            return Some(parts);
        }
        text = rest;
    }
}

/// Writes a duration as [`parse`] reads it.
pub fn text(duration: Duration) -> String {
    let (mut text, mut left) = (String::new(), duration.as_micros());
    for (unit, us) in UNITS.map(|(unit, us)| (unit, u128::from(us))) {
        if left >= us {
            text += &format!("{}{unit}", left / us);
            left %= us;
        }
    }
    if text.is_empty() { "0s".into() } else { text }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_need_a_unit_and_a_bound() {
        assert_eq!(parse("1.5s", 24), Ok(Duration::from_millis(1500)));
        assert_eq!(parse("20ms", 24), Ok(Duration::from_millis(20)));
        assert_eq!(parse("1d", 24), parse("24h", 24));
        for text in ["2", "s", "0s", "-1s", "2 s", "2days", "25h", "2d"] {
            assert!(parse(text, 24).is_err(), "{text}");
        }
    }

    #[test]
    fn a_duration_may_have_several_units_and_is_written_as_it_is_read() {
        assert_eq!(parse("1h30m", 24), Ok(Duration::from_secs(5400)));
        for written in ["1d2h3m4s5ms6us", "1h30m", "20ms", "36524d23h59m59s"] {
            assert_eq!(text(parse(written, 36_525 * 24).unwrap()), written);
        }
        for text in ["", "1h30", "1hm", "1h 30m", "1.2.3s", "1h-1m", "1é"] {
            assert!(parse(text, 24).unwrap_err().contains("a number and a unit"), "{text}");
        }
        assert_eq!(parse(&format!("{}d", "9".repeat(400)), 48), Err("it must be at most 2d".into()));
    }
}
