//! Formats values for people.

use std::fmt::Write;
use std::time::{SystemTime, UNIX_EPOCH};

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::Offset;
use quorate_command_line::escapes::with_invisible_escaped;

const NAME_FORMAT: &str = "%Y-%m-%dT%H%M%SZ";

/// The maximum number of bytes that are printed of a key or value, unless the full text is requested.
const SHOWN_BYTES: usize = 64;

/// Formats a number of bytes with a suitable unit.
pub(crate) fn bytes(count: u64) -> String {
    quorate_command_line::size::text(count)
}

/// Bytes as hexadecimal digits.
pub fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::with_capacity(bytes.len() * 2), |mut text, byte| {
        let _ = write!(text, "{byte:02x}"); // Writing to a String cannot fail.
        text
    })
}

/// Formats a key or value as quoted text. Bytes that are not valid UTF-8 appear as `\xNN`. Unless `full` is
/// true, a long text is shortened.
pub(super) fn quoted(value: &[u8], full: bool) -> String {
    let shown = if full { value } else { &value[..value.len().min(SHOWN_BYTES)] };
    let mut text = String::from("\"");
    for chunk in shown.utf8_chunks() {
        text += &with_invisible_escaped(chunk.valid());
        chunk.invalid().iter().for_each(|byte| {
            let _ = write!(text, "\\x{byte:02x}"); // Writing to a String cannot fail.
        });
    }
    text.push('"');
    if shown.len() < value.len() {
        let _ = write!(text, "… ({} bytes)", value.len());
    }
    text
}

/// The time now, in seconds since 1970, UTC. If the machine's clock is set to a time before 1970, this is 0,
/// so that a backup does not fail.
pub(crate) fn now() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs())
}

/// The time of so many seconds since 1970. A damaged file may have one beyond the calendar's last year.
pub(super) fn timestamp(unix_seconds: u64) -> Timestamp {
    i64::try_from(unix_seconds)
        .ok()
        .and_then(|seconds| Timestamp::from_second(seconds).ok())
        .unwrap_or(Timestamp::MAX)
}

/// Formats a time as `YYYY-MM-DD hh:mm:ss UTC`.
pub fn time(unix_seconds: u64) -> String {
    timestamp(unix_seconds).strftime("%F %T UTC").to_string()
}

/// Formats a time as `YYYY-MM-DD hh:mm:ss.mmm UTC`.
pub(super) fn precise_time(unix_ms: u64) -> String {
    format!("{}.{:03} UTC", timestamp(unix_ms / 1000).strftime("%F %T"), unix_ms % 1000)
}

/// Formats a time as a name, `YYYY-MM-DDThhmmssZ`. Such names sort by time.
pub(super) fn time_name(unix_seconds: u64) -> String {
    timestamp(unix_seconds).strftime(NAME_FORMAT).to_string()
}

/// Returns the time of a name that [`time_name`] has made. `None` for all other names.
pub(super) fn named_time(name: &str) -> Option<u64> {
    let time = Offset::UTC.to_timestamp(DateTime::strptime(NAME_FORMAT, name).ok()?).ok()?;
    // The parser also takes other forms, such as numbers without their leading zeros.
    u64::try_from(time.as_second()).ok().filter(|time| time_name(*time) == name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_those_of_the_calendar() {
        assert_eq!(time(0), "1970-01-01 00:00:00 UTC");
        assert_eq!(time(951_827_696), "2000-02-29 12:34:56 UTC");
        assert_eq!(time(1_735_689_599), "2024-12-31 23:59:59 UTC");
    }

    #[test]
    fn a_name_has_its_time_and_sorts_by_it() {
        assert_eq!(time_name(1_798_082_100), "2026-12-24T031500Z");
        // Every 11 days and some hours, from 1970 to 2272.
        let times: Vec<u64> = (0..10_000).map(|step| step * 953_137).collect();
        let names: Vec<String> = times.iter().map(|time| time_name(*time)).collect();
        assert!(names.is_sorted());
        assert!(times.iter().zip(&names).all(|(time, name)| named_time(name) == Some(*time)));
        for other in [
            "",
            "backup",
            "2026-12-24",
            "2026-12-24T031500",
            "2026-12-24T031500Z.tmp",
            "2026-12-24 031500Z",
            "2026-02-29T031500Z",
            "2026-00-24T031500Z",
            "2026-12-24T241500Z",
            "+026-12-24T031500Z",
            "0000-01-01T000000Z",
            "1969-12-31T235959Z",
            "2026-12-2é4031500Z",
        ] {
            assert_eq!(named_time(other), None, "{other}");
        }
    }

    #[test]
    fn what_is_no_text_is_escaped_and_what_is_long_is_cut() {
        assert_eq!(quoted("a\"é\n".as_bytes(), false), r#""a\"é\n""#);
        assert_eq!(quoted(b"\xff\x00a", false), r#""\xff\0a""#);
        assert_eq!(quoted("हिन्दी\u{200b}".as_bytes(), false), r#""हिन्दी\u{200b}""#);
        let long = [b'x'; 70];
        assert!(quoted(&long, false).ends_with("x\"… (70 bytes)"));
        assert_eq!(quoted(&long, true).len(), 72);
    }

    #[test]
    fn sizes_have_a_unit() {
        assert_eq!([0, 1023, 1536, 5 << 20].map(bytes), ["0 B", "1023 B", "1.5 KiB", "5.0 MiB"]);
    }
}
