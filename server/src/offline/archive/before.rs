//! Reads the value of `--before`: the index of a log entry, or a time.
//!
//! A time needs a zone. The command may run on another machine than the person who types it, so the local zone would be a
//! guess.

use jiff::fmt::temporal::Pieces;
use jiff::tz::{AmbiguousOffset, TimeZone};
use jiff::{Span, SpanRelativeTo, Timestamp};
use quorate_protocol::Index;

use crate::offline::text::{self, named_time};

const EXAMPLES: &str = "write the index of a log entry, '2027-01-02 15:04 UTC', '2027-01-02 16:04 +01:00', \
                        'yesterday 16:04 Europe/Berlin' or '2h ago'";

const NO_ZONE: &str = "this time is ambiguous without a zone: add 'UTC', an offset such as '+01:00', or a name such as 'Europe/Berlin'";

const WEEKDAYS: [&str; 7] = ["mon", "tue", "wed", "thu", "fri", "sat", "sun"];

/// The moment before which a state is wanted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Before {
    Entry(Index),
    /// Seconds since 1970.
    Time(u64),
}

impl Before {
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        Self::parse_at(text, text::timestamp(text::now()))
    }

    fn parse_at(text: &str, now: Timestamp) -> Result<Self, String> {
        let text = text.trim();
        if let Ok(index) = text.parse() {
            return Ok(Self::Entry(index));
        }
        if let Some(seconds) = named_time(text).or_else(|| text.strip_prefix('@')?.parse().ok()) {
            return Ok(Self::Time(seconds));
        }
        let time = match span(text) {
            Some(span) => relative_time(text, span, now)?,
            None => printed_by_date(text).map_or_else(|| absolute_time(text, now), Ok)?,
        };
        Ok(Self::Time(u64::try_from(time.as_second()).map_err(|_| "this time is before 1970")?))
    }
}

fn span(text: &str) -> Option<Span> {
    let text = text.to_ascii_lowercase();
    let text = match text.split_once(' ') {
        Some(("a" | "an", rest)) => format!("1 {rest}"),
        _ => text,
    };
    // The library would take a time of day for hours, minutes and seconds.
    text.parse().ok().filter(|_| !text.contains(':'))
}

/// Reads what `date -u` and `date -R` print.
fn printed_by_date(text: &str) -> Option<Timestamp> {
    let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
    let in_utc = || Timestamp::strptime("%a %b %d %T %z %Y", text.replace(" UTC ", " +0000 "));
    Timestamp::strptime("%a, %d %b %Y %T %z", &text).or_else(|_| in_utc()).ok()
}

fn relative_time(text: &str, span: Span, now: Timestamp) -> Result<Timestamp, String> {
    if span.is_positive() {
        return Err(format!("this is a duration, not a time: write '{text} ago'"));
    }
    let duration = span
        .to_duration(SpanRelativeTo::days_are_24_hours())
        .map_err(|_| "months and years have no fixed length: write days, such as '30d ago'")?;
    now.checked_add(duration).map_err(|_| "this time is before 1970".into())
}

fn absolute_time(text: &str, now: Timestamp) -> Result<Timestamp, String> {
    let is_am_or_pm =
        |word: &str| ["am", "pm"].contains(&word.trim_start_matches(|c: char| !c.is_alphabetic()));
    if text.to_ascii_lowercase().split_whitespace().any(is_am_or_pm) {
        return Err("write the hour from 0 to 23, without am or pm".into());
    }
    let mut words: Vec<&str> = text.split_whitespace().collect();
    // systemd prints the day of the week first.
    if words.first().is_some_and(|word| WEEKDAYS.iter().any(|day| word.eq_ignore_ascii_case(day))) {
        words.remove(0);
    }
    let zone = match words[..] {
        [_, .., last] if !last.starts_with(|first: char| first.is_ascii_digit()) => {
            words.pop();
            Some(zone(last)?)
        }
        _ => None,
    };
    let date_and_time = date_and_time(&words, zone.as_ref(), now)?;
    let pieces =
        Pieces::parse(&date_and_time).map_err(|_| format!("this is no valid index or time: {EXAMPLES}"))?;
    let time =
        pieces.time().ok_or("a day is ambiguous without the time of day: add it, such as '00:00 UTC'")?;
    let zone = match (pieces.to_numeric_offset(), zone) {
        (Some(_), Some(_)) => return Err("this time has two zones: leave out one".into()),
        (Some(offset), None) => TimeZone::fixed(offset),
        (None, zone) => zone.ok_or(NO_ZONE)?,
    };
    let found = zone.to_ambiguous_timestamp(pieces.date().to_datetime(time));
    match found.offset() {
        AmbiguousOffset::Gap { .. } => {
            Err("this time does not exist, as the clocks were set forward then: write it in UTC".into())
        }
        AmbiguousOffset::Fold { before, after } => Err(format!(
            "this time is ambiguous, as the clocks were set back then: write {before} or {after} in place of the zone"
        )),
        AmbiguousOffset::Unambiguous { .. } => found.unambiguous().map_err(|error| error.to_string()),
    }
}

/// Puts the words before the zone into the form of ISO 8601.
fn date_and_time(words: &[&str], zone: Option<&TimeZone>, now: Timestamp) -> Result<String, String> {
    let (date, time) = words.split_first().ok_or(EXAMPLES)?;
    let today = || zone.map(|zone| zone.to_datetime(now).date()).ok_or(NO_ZONE);
    let date = match date.to_ascii_lowercase().as_str() {
        "today" => today()?.to_string(),
        "yesterday" => today()?.yesterday().map_err(|error| error.to_string())?.to_string(),
        date if date.contains(':') && !date.contains('t') => {
            return Err("this time is ambiguous without a day: begin with 'today', 'yesterday' or a date such as 2027-01-02".into());
        }
        date if date.contains('/') && !date.contains(':') => {
            return Err("the order of day and month is ambiguous: write the date like 2027-01-31".into());
        }
        _ => (*date).to_owned(),
    };
    Ok(match time {
        [] => date,
        [time] if time.find(':') == Some(1) => format!("{date}T0{time}"),
        _ => format!("{date}T{}", time.join(" ")),
    })
}

fn zone(word: &str) -> Result<TimeZone, String> {
    if ["UTC", "GMT", "Z"].iter().any(|name| word.eq_ignore_ascii_case(name)) {
        return Ok(TimeZone::UTC);
    }
    if word.to_ascii_uppercase().starts_with("UTC") {
        return Err(format!(
            "{word} is ambiguous, as POSIX reverses its sign: write an offset such as +01:00"
        ));
    }
    if word.starts_with(['+', '-']) {
        let offset = Pieces::parse(&format!("2000-01-01T00:00{word}"))
            .ok()
            .and_then(|pieces| pieces.to_numeric_offset());
        return offset
            .map(TimeZone::fixed)
            .ok_or_else(|| format!("{word} is no offset: write it like +01:00"));
    }
    if word.contains('/') {
        return TimeZone::get(word)
            .map_err(|_| format!("this machine knows no zone {word}: write an offset such as +01:00"));
    }
    // CST is the time of Chicago, China and Cuba. People also write CET in the summer.
    match word.len() <= 5 && word.to_ascii_uppercase().ends_with('T') {
        true => Err(format!(
            "an abbreviation such as {word} is ambiguous: write an offset such as +01:00, or a name such as Europe/Berlin"
        )),
        false => Err(format!("this is no valid index or time: {EXAMPLES}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 2027-01-02 15:04:00 UTC.
    const MOMENT: u64 = 1_798_902_240;

    /// Reads a text exactly one day after [`MOMENT`].
    fn parse(text: &str) -> Result<Before, String> {
        Before::parse_at(text, text::timestamp(MOMENT + 86_400))
    }

    #[test]
    fn a_number_is_an_index() {
        assert_eq!(parse("812"), Ok(Before::Entry(812)));
    }

    #[test]
    fn a_time_is_read_as_people_and_programs_write_it() {
        for text in [
            "2027-01-02 15:04 UTC",
            " 2027-01-02  15:04:00 utc ",
            "2027-01-02 15:04:00.999 UTC",
            "2027-01-02T15:04:00Z",
            "2027-01-02T150400Z",
            "2027-01-02T16:04:00+01:00",
            "2027-01-02 16:04+01",
            "2027-01-02 16:04:00 +0100",
            "2027-01-02 9:34 -05:30",
            "Sat 2027-01-02 15:04:00 UTC",
            "Sat Jan  2 15:04:00 UTC 2027",
            "Sat, 02 Jan 2027 16:04:00 +0100",
            "a day ago",
            "Yesterday 15:04 UTC",
            "today 0:04 -15:00",
            "@1798902240",
            "24h ago",
            "1d ago",
            "1 Day Ago",
            "23h60m ago",
            "1440 minutes ago",
            "-24h",
        ] {
            let expected = if text.starts_with("today") { MOMENT + 86_400 } else { MOMENT };
            assert_eq!(parse(text), Ok(Before::Time(expected)), "{text}");
        }
    }

    #[test]
    fn a_named_zone_counts_unless_its_clocks_were_just_changed() {
        if TimeZone::get("Europe/Berlin").is_err() {
            return assert!(parse("2027-01-02 16:04 Europe/Berlin").unwrap_err().contains("knows no zone"));
        }
        assert_eq!(parse("yesterday 16:04 Europe/Berlin"), Ok(Before::Time(MOMENT)));
        assert!(parse("2026-10-25 02:30 Europe/Berlin").unwrap_err().contains("write +02 or +01"));
        assert!(parse("2026-03-29 02:30 Europe/Berlin").unwrap_err().contains("does not exist"));
    }

    #[test]
    fn an_ambiguous_or_wrong_time_is_refused_with_its_cause() {
        for (text, cause) in [
            ("2027-01-02 15:04", "without a zone"),
            ("yesterday 15:04", "without a zone"),
            ("2027-01-02 15:04 CST", "abbreviation"),
            ("15:04 UTC", "without a day"),
            ("15:04", "without a day"),
            ("15:04:33", "without a day"),
            ("today 4:46pm UTC", "from 0 to 23"),
            ("today 16:46 UTC+1", "reverses its sign"),
            ("2027-01-02", "time of day"),
            ("yesterday UTC", "time of day"),
            ("01/02/2027 15:04 UTC", "order of day and month"),
            ("2h", "'2h ago'"),
            ("1 month ago", "no fixed length"),
            ("2027-01-02T15:04Z +01:00", "two zones"),
            ("2027-01-02 15:04 Europe/Nowhere", "knows no zone"),
            ("2027-02-30 15:04 UTC", "no valid index or time"),
            ("1969-01-02 15:04 UTC", "before 1970"),
            ("", "write the index"),
        ] {
            let error = parse(text).unwrap_err();
            assert!(error.contains(cause), "{text}: {error}");
        }
    }
}
