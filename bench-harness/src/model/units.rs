//! Reads and writes durations and sizes in a readable notation, for the command line, plans and tables.
//!
//! Durations have a resolution of one microsecond, and sizes are whole bytes. Text from [`format_duration`]
//! and [`format_bytes`] can be read back without loss.

use std::borrow::Borrow;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use quorate_client::load::GAP_MIN;
use quorate_command_line::{duration, size};
use serde::Deserializer;
use serde::de::{self, Visitor};

use super::shown::Shown;

/// Units of size with their bytes.
const SIZE_UNITS: [(&str, u64); 6] =
    [("", 1), ("B", 1), ("kB", 1_000), ("KiB", 1 << 10), ("MB", 1_000_000), ("MiB", 1 << 20)];

/// Prefixes of the units of a rate, in lower case, with their factors.
const RATE_PREFIXES: [(&str, u32); 7] = [
    ("", 1),
    ("k", 1_000),
    ("ki", 1 << 10),
    ("m", 1_000_000),
    ("mi", 1 << 20),
    ("g", 1_000_000_000),
    ("gi", 1 << 30),
];

/// Longest accepted duration.
const DURATION_HOURS_MAX: f64 = 1_000.0;

/// Parses a duration such as `10s`, `100ms`, `1.5m` or `1m30s`. A number without a unit is refused, as its unit
/// would be unclear. The error tells the user what to write.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    let advice =
        || format!("{text:?} is not a duration: write a number and a unit, like 10s, 100ms or 1m30s");
    let parts = duration::parts(text.trim()).ok_or_else(advice)?;
    if !parts.is_sorted_by(|one, next| one.unit_us > next.unit_us) {
        return Err(advice());
    }
    let micros: f64 = parts.iter().map(duration::Part::microseconds).sum();
    if micros > DURATION_HOURS_MAX * 3.6e9 {
        return Err(format!("{text:?} is too long: choose at most {DURATION_HOURS_MAX}h"));
    }
    if micros > 0.0 && micros < 0.5 {
        return Err(format!("{text:?} is too short: choose 0s, or at least 1us"));
    }
    Ok(Duration::from_micros(micros.round() as u64))
}

/// Formats a duration in seconds, milliseconds or microseconds: the longest unit that needs no fraction.
/// Fractions of a microsecond are cut off.
pub fn format_duration(duration: Duration) -> String {
    match duration.as_micros() {
        micros if micros.is_multiple_of(1_000_000) => format!("{}s", micros / 1_000_000),
        micros if micros.is_multiple_of(1_000) => format!("{}ms", micros / 1_000),
        micros => format!("{micros}us"),
    }
}

/// Parses a size such as `100`, `100B`, `1KiB`, `1.5KiB` or `1MB`, in bytes. The error tells the user what to
/// write.
pub fn parse_bytes(text: &str) -> Result<u64, String> {
    let advice = || format!("{text:?} is not a size: write a number and a unit, like 100B, 1KiB or 1MB");
    let (number, unit) = split_number_and_unit(text).ok_or_else(advice)?;
    let (_, unit_bytes) =
        SIZE_UNITS.iter().find(|(name, _)| name.eq_ignore_ascii_case(unit)).ok_or_else(advice)?;
    let bytes = number * *unit_bytes as f64;
    if bytes > u32::MAX.into() {
        return Err(format!("{text:?} is too large: choose less than 4096MiB"));
    }
    if bytes.fract() != 0.0 {
        return Err(advice());
    }
    Ok(bytes as u64)
}

/// Parses a number such as `2500`, `2.5k` or `1M`.
pub fn parse_number(text: &str) -> Result<f64, String> {
    let scaled = |(suffix, exponent)| format!("{}{exponent}", text.trim().strip_suffix(suffix)?).parse().ok();
    let number = [("", ""), ("k", "e3"), ("K", "e3"), ("M", "e6")].into_iter().find_map(scaled);
    number.ok_or_else(|| format!("{text:?} is not a number: write for example 2500 or 2.5k"))
}

/// Parses a whole number such as `2500` or `100k`.
pub fn parse_count<T: FromStr>(text: &str) -> Result<T, String> {
    let count = text.parse().ok().or_else(|| parse_number(text).ok()?.to_string().parse().ok());
    count.ok_or_else(|| format!("{text:?} is not a count, or too large: write for example 2500 or 100k"))
}

/// Parses a fraction, written as `50%` or `0.5`.
pub fn parse_percent(text: &str) -> Result<f64, String> {
    let advice = || format!("{text:?} is not a percentage: write for example 50%");
    let part = match text.strip_suffix('%') {
        Some(number) => number.trim().parse::<f64>().map_err(|_| advice())? / 100.0,
        None => text.parse().map_err(|_| advice())?,
    };
    if (0.0..=1.0).contains(&part) { Ok(part) } else { Err(advice()) }
}

/// Whether a text is meant as a rate rather than a duration.
pub fn is_rate(text: &str) -> bool {
    text.contains(['/', 'b', 'B'])
}

/// Parses a rate, in bytes per second. `10MB/s` counts bytes, and `80Mb/s`, `80Mbit/s` and `80Mbps` count bits.
/// People write `10mb/s` for both, so it is refused. The error tells the user what to write.
pub fn parse_rate(text: &str) -> Result<u64, String> {
    let refused = |why| format!("{text:?} {why}: write for example 10MB/s for bytes, or 80Mbit/s for bits");
    let advice = || refused("is not a rate");
    let amount = text.strip_suffix("/s").or_else(|| text.strip_suffix("ps"));
    let (number, unit) = amount.and_then(split_number_and_unit).ok_or_else(advice)?;
    let (prefix, counted) = unit.split_at(unit.find(['b', 'B']).unwrap_or(0));
    let (_, factor) =
        RATE_PREFIXES.iter().find(|(name, _)| name.eq_ignore_ascii_case(prefix)).ok_or_else(advice)?;
    let per_byte = match (prefix, counted) {
        ("" | "k" | "m" | "g", "b") => return Err(refused("may mean bits or bytes")),
        (_, "" | "B") | ("ki" | "mi" | "gi", "b") => 1.0,
        (_, "b" | "bit" | "Bit" | "bits") => 8.0,
        _ => return Err(advice()),
    };
    Ok((number * f64::from(*factor) / per_byte).round() as u64)
}

/// Formats bytes in the largest unit that needs no fraction.
pub fn format_bytes(bytes: u64) -> String {
    let (name, unit_bytes) = SIZE_UNITS
        .iter()
        .rev()
        .find(|(name, unit_bytes)| bytes.is_multiple_of(*unit_bytes) && (bytes > 0 || *name == "B"))
        .expect("every number of bytes is a multiple of one");
    format!("{}{name}", bytes / unit_bytes)
}

/// Splits a text such as `10ms` into its number and its unit. The number has no sign.
fn split_number_and_unit(text: &str) -> Option<(f64, &str)> {
    let text = text.trim();
    let end = text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len());
    let number: f64 = text[..end].parse().ok()?;
    Some((number, text[end..].trim_start()))
}

/// Formats microseconds with a unit and at most three digits: `87 µs`, `1.15 ms`, `2.40 s`.
pub fn show_us(micros: u64) -> String {
    Shown::time(micros).to_string()
}

/// Formats a number with three digits, or with all before its decimal point.
pub fn three_digits(number: f64) -> String {
    Shown::three_digits(number, "").to_string()
}

/// Formats seconds with at most two decimals and without trailing zeros: `2 s`, `1.52 s`.
pub fn show_seconds(seconds: f64) -> String {
    let shown = format!("{seconds:.2}");
    format!("{} s", shown.trim_end_matches('0').trim_end_matches('.'))
}

/// Formats a count with separators for thousands: `53,214`.
pub fn show_count(count: u64) -> String {
    let digits = count.to_string();
    let mut shown = String::with_capacity(digits.len() + digits.len() / 3);
    for (position, digit) in digits.chars().enumerate() {
        if position > 0 && (digits.len() - position).is_multiple_of(3) {
            shown.push(',');
        }
        shown.push(digit);
    }
    shown
}

/// Formats bytes in binary units: `100 B`, `1 KiB`, `7.8 GiB`.
pub fn show_bytes(bytes: u64) -> String {
    shown_bytes(bytes).to_string()
}

pub(crate) fn shown_bytes(bytes: u64) -> Shown {
    let (number, unit) = size::scaled(bytes);
    Shown::rounded(number, u8::from(number.fract() >= 0.05), unit)
}

/// Shown in place of a value that was not measured.
pub const NOT_MEASURED: &str = "–";

/// Removes the error that sums of decimals have in their last digits, as in 1.2665000000000002.
pub fn rounded(number: f64) -> f64 {
    (number * 1e6).round() / 1e6
}

/// Formats microseconds, or returns [`NOT_MEASURED`].
pub fn us(micros: Option<f64>) -> String {
    micros.map_or(NOT_MEASURED.to_owned(), |micros| shown_us(micros).to_string())
}

pub(crate) fn shown_us(micros: f64) -> Shown {
    Shown::time(micros.round() as u64)
}

/// Formats a time without acknowledged writes. Times under [`GAP_MIN`] are not measured, and are 0 in a report.
pub fn without_writes(seconds: f64) -> String {
    shown_without_writes(seconds).to_string()
}

pub(crate) fn shown_without_writes(seconds: f64) -> Shown {
    match seconds > 0.0 {
        true => shown_us(seconds * 1e6),
        false => Shown::time(GAP_MIN.as_micros() as u64).into_upper_bound(),
    }
}

/// Formats a count or a rate. Numbers below 10 have one decimal unless they are whole.
pub fn count(number: Option<f64>) -> String {
    match number {
        None => NOT_MEASURED.to_owned(),
        Some(number) if number < 10.0 && number.fract() != 0.0 => format!("{number:.1}"),
        Some(number) => show_count(number.round() as u64),
    }
}

/// Converts a fraction to percent. Values of 10 % or more are shown without decimals.
pub fn percent(part: f64) -> Percent {
    Percent(part * 100.0)
}

/// Formats a fraction in percent, or returns [`NOT_MEASURED`]. Only none and all are shown as 0 % and 100 %.
pub fn show_share(part: Option<f64>) -> String {
    part.map_or(NOT_MEASURED.to_owned(), |part| shown_share(part).to_string())
}

pub(crate) fn shown_share(part: f64) -> Shown {
    match part {
        _ if part > 0.0 && part < 0.001 => Shown::text("< 0.1", "%"),
        _ if part > 0.99 && part < 1.0 => Shown::text("> 99", "%"),
        _ => Shown::text(percent(part).to_string(), "%"),
    }
}

/// A percentage, shown without the percent sign.
#[derive(Debug)]
pub struct Percent(f64);

impl fmt::Display for Percent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let decimals = usize::from(self.0.abs() < 10.0 && (self.0 - self.0.round()).abs() >= 0.05);
        write!(f, "{:.decimals$}", self.0)
    }
}

/// Reads a string with serde and parses it at once, so that a parse error names the string's line in the
/// file. If the string were parsed later, the error would name a later line.
pub fn deserialize_text<'de, T, D: Deserializer<'de>>(
    deserializer: D,
    parse: fn(&str) -> Result<T, String>,
) -> Result<T, D::Error> {
    struct Parser<T>(fn(&str) -> Result<T, String>);

    impl<T> Visitor<'_> for Parser<T> {
        type Value = T;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("a string")
        }

        fn visit_str<E: de::Error>(self, text: &str) -> Result<T, E> {
            (self.0)(text).map_err(E::custom)
        }
    }

    deserializer.deserialize_str(Parser(parse))
}

/// Lets serde write durations as text, in the format of [`format_duration`].
pub mod duration_text {
    use std::time::Duration;

    use serde::{Deserializer, Serializer};

    /// Writes a duration.
    pub fn serialize<S: Serializer>(duration: &Duration, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&super::format_duration(*duration))
    }

    /// Reads a duration.
    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Duration, D::Error> {
        super::deserialize_text(deserializer, super::parse_duration)
    }
}

/// Lets serde write optional durations as text, in the format of [`format_duration`].
pub mod optional_duration {
    use std::time::Duration;

    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    /// Writes an optional duration.
    pub fn serialize<S: Serializer>(duration: &Option<Duration>, serializer: S) -> Result<S::Ok, S::Error> {
        duration.map(super::format_duration).serialize(serializer)
    }

    /// Reads an optional duration.
    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Duration>, D::Error> {
        #[derive(Deserialize)]
        struct Text(#[serde(with = "super::duration_text")] Duration);

        Ok(Option::<Text>::deserialize(deserializer)?.map(|Text(duration)| duration))
    }
}

/// Lets serde write values as text, with their `Display` and `FromStr`.
pub mod text {
    use std::fmt::Display;
    use std::str::FromStr;

    use serde::{Deserializer, Serializer};

    /// Writes a value.
    pub fn serialize<T: Display, S: Serializer>(value: &T, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(value)
    }

    /// Reads a value.
    pub fn deserialize<'de, T, D>(deserializer: D) -> Result<T, D::Error>
    where
        T: FromStr<Err: Display>,
        D: Deserializer<'de>,
    {
        super::deserialize_text(deserializer, |text| {
            text.parse::<T>().map_err(|error: T::Err| error.to_string())
        })
    }
}

/// A number with a noun whose plural ends with s: `1 client`, `2 clients`.
pub fn counted(number: u64, what: &str) -> String {
    format!("{number} {what}{}", if number == 1 { "" } else { "s" })
}

/// Joins words as in a sentence: `a, b and c`.
pub fn listed<S: Borrow<str>>(words: &[S]) -> String {
    match words {
        [begin @ .., last] if !begin.is_empty() => format!("{} and {}", begin.join(", "), last.borrow()),
        _ => words.concat(),
    }
}

/// Names nodes as in a sentence: `node 2 and node 3`.
pub fn named_nodes(nodes: &[u8]) -> String {
    listed(&nodes.iter().map(|node| format!("node {node}")).collect::<Vec<_>>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_take_a_prefix_and_durations_several_units() {
        assert_eq!(
            ["2k", "1.1K", "1M", "1e3", "0.5"].map(parse_number),
            [2e3, 1_100.0, 1e6, 1e3, 0.5].map(Ok)
        );
        assert!(["", "k", "2k5", "2m", "2kk"].iter().all(|text| parse_number(text).is_err()));
        assert_eq!(["1m30s", "1h 2m"].map(parse_duration), [90, 3_720].map(Duration::from_secs).map(Ok));
        assert!(["1m30", "30s1m", "1s1s", "1m-3s"].iter().all(|text| parse_duration(text).is_err()));
    }

    #[test]
    fn durations_are_read_with_their_unit() {
        assert_eq!(parse_duration("10s"), Ok(Duration::from_secs(10)));
        assert_eq!(parse_duration("100 ms"), Ok(Duration::from_millis(100)));
        assert_eq!(parse_duration("1.5m"), Ok(Duration::from_secs(90)));
        assert_eq!(parse_duration("250us"), Ok(Duration::from_micros(250)));
        assert_eq!(parse_duration("0s"), Ok(Duration::ZERO));
    }

    #[test]
    fn what_is_no_duration_is_refused_with_an_example() {
        for text in ["", "10", "s", "-1s", "1.2.3s", "10 parsecs", "1e3s", "2000h", "nan", "5M", "0.1us"] {
            let refused = parse_duration(text).unwrap_err();
            assert!(refused.contains(&format!("\"{text}\" is")), "{refused}");
        }
    }

    #[test]
    fn a_written_duration_reads_back_as_itself() {
        for (micros, text) in
            [(0, "0s"), (10_000_000, "10s"), (90_000_000, "90s"), (1_500_000, "1500ms"), (250, "250us")]
        {
            let duration = Duration::from_micros(micros);
            assert_eq!(format_duration(duration), text);
            assert_eq!(parse_duration(text), Ok(duration));
        }
    }

    #[test]
    fn sizes_are_read_with_or_without_a_unit() {
        for (text, bytes) in
            [("100", 100), ("100B", 100), ("1KiB", 1024), ("1.5 kib", 1536), ("1kB", 1000), ("1MiB", 1 << 20)]
        {
            assert_eq!(parse_bytes(text), Ok(bytes), "{text}");
        }
        for text in ["", "KiB", "-1", "0.3B", "1 GiBi", "99999999MiB"] {
            assert!(parse_bytes(text).is_err(), "{text}");
        }
    }

    #[test]
    fn sizes_are_read_back_as_they_were_written() {
        let sizes = [0, 1, 1000, 1024, 1536, 10_000_000, 10 << 20];
        assert_eq!(sizes.map(format_bytes), ["0B", "1B", "1kB", "1KiB", "1536B", "10MB", "10MiB"]);
        assert_eq!(sizes.map(|bytes| parse_bytes(&format_bytes(bytes))), sizes.map(Ok));
    }

    #[test]
    fn one_is_singular() {
        assert_eq!([0, 1, 2].map(|n| counted(n, "client")), ["0 clients", "1 client", "2 clients"]);
    }

    #[test]
    fn figures_are_shown_with_three_digits() {
        let shown = [0, 999, 1_000, 1_154, 9_994, 9_996, 12_345, 99_960, 2_400_000].map(show_us);
        assert_eq!(
            shown,
            ["0 µs", "999 µs", "1.00 ms", "1.15 ms", "9.99 ms", "10.0 ms", "12.3 ms", "100 ms", "2.40 s"]
        );
        assert_eq!([0, 999, 1_000, 1_234_567].map(show_count), ["0", "999", "1,000", "1,234,567"]);
        assert_eq!([100, 1024, 8_375_000_000].map(show_bytes), ["100 B", "1 KiB", "7.8 GiB"]);
    }

    #[test]
    fn words_are_listed_as_a_sentence_has_them() {
        assert_eq!(
            [&["a"][..], &["a", "b"], &["a", "b", "c"], &[]].map(listed),
            ["a", "a and b", "a, b and c", ""]
        );
    }

    #[test]
    fn a_rate_counts_bits_or_bytes_as_its_unit_says() {
        for text in
            ["125MB/s", "125MBps", "125000KB/s", "125000000/s", "1000Mb/s", "1000 mbit/s", "1Gb/s", "1Gbps"]
        {
            assert_eq!(parse_rate(text), Ok(125_000_000), "{text}");
        }
        for text in ["1MiB/s", "1mib/s", "8Mib/s"] {
            assert_eq!(parse_rate(text), Ok(1 << 20), "{text}");
        }
        for text in ["100mb/s", "100kb/s", "100mbps", "9600b/s"] {
            assert!(parse_rate(text).unwrap_err().contains("may mean bits or bytes"), "{text}");
        }
        for text in ["100M/s", "100MB", "1TB/s", "/s"] {
            assert!(parse_rate(text).unwrap_err().contains("is not a rate"), "{text}");
        }
    }
}
