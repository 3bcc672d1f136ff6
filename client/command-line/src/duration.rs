//! Reads durations such as `500ms`, `2s` or `1d`.

use std::time::Duration;

/// Reads a number with a unit. The duration must be more than 0, and at most `hours_max` hours.
///
/// # Errors
///
/// Returns a message that says what to write instead.
pub fn parse(text: &str, hours_max: u32) -> Result<Duration, String> {
    let wrong = || "expected a number and a unit, for example 500ms, 2s or 1h".to_owned();
    let digits = text.find(|c: char| !c.is_ascii_digit() && c != '.').ok_or_else(wrong)?;
    let (number, unit) = text.split_at(digits);
    let seconds = match unit {
        "us" => 1e-6,
        "ms" => 1e-3,
        "s" => 1.0,
        "m" => 60.0,
        "h" => 3600.0,
        "d" => 86_400.0,
        _ => return Err(wrong()),
    };
    let number: f64 = number.parse().map_err(|_| wrong())?;
    let duration = Duration::try_from_secs_f64(number * seconds).map_err(|_| wrong())?;
    match duration {
        Duration::ZERO => Err("it must be more than 0".into()),
        duration if duration > Duration::from_secs(u64::from(hours_max) * 3600) => {
            Err(format!("it must be at most {hours_max}h"))
        }
        duration => Ok(duration),
    }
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
}
