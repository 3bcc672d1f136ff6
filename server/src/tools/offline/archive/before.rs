//! Reads the value of `--before`: the index of a log entry, or a time.
//!
//! A time needs a zone. The command may run on another machine than the person who types it, so the local zone would be a
//! guess.

use jiff::civil::Date;
use jiff::fmt::temporal::Pieces;
use jiff::tz::{AmbiguousOffset, TimeZone};
use jiff::{Span, SpanRelativeTo, Timestamp};
use quorate_protocol::Index;

use crate::tools::offline::text::{self, named_time};

const EXAMPLES: &str = "write the index of a log entry, '2027-01-02 15:04 UTC', '2027-01-02 16:04 +01:00', \
                        'yesterday 16:04 Europe/Berlin' or '2h ago'";

const NO_ZONE: &str = "this time is ambiguous without a zone: add 'UTC', an offset such as '+01:00', or a name such as 'Europe/Berlin'";

const WEEKDAYS: [&str; 7] = ["Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday", "Sunday"];

const MONTHS: [&str; 12] = [
    "January",
    "February",
    "March",
    "April",
    "May",
    "June",
    "July",
    "August",
    "September",
    "October",
    "November",
    "December",
];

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
        // An index may be pasted from a sentence.
        if let Ok(index) = text.trim_end_matches(['.', ',', ';']).parse() {
            return Ok(Self::Entry(index));
        }
        // 812,813 could as well be the indexes of two shards.
        if text.contains([',', '_', '.']) && text.chars().all(|c| c.is_ascii_digit() || ",_.".contains(c)) {
            return Err("an index is one number without separators: write it like 1292".into());
        }
        if let Some(seconds) = named_time(text).or_else(|| text.strip_prefix('@')?.parse().ok()) {
            return Ok(Self::Time(seconds));
        }
        let time = match span(text)? {
            Some(span) => relative_time(text, span, now)?,
            None if words(text).any(|word| position(&MONTHS, word).is_some()) => {
                absolute_time(&SpelledDate::read(text)?.in_numbers()?, now)?
            }
            None => absolute_time(text, now)?,
        };
        Ok(Self::Time(u64::try_from(time.as_second()).map_err(|_| "this time is before 1970")?))
    }
}

fn span(text: &str) -> Result<Option<Span>, String> {
    // The library would take a time of day for hours, minutes and seconds.
    if text.contains(':') {
        return Ok(None);
    }
    // Units come in falling order, so only the first can be months.
    if text.split(|c: char| !c.is_alphabetic()).find(|unit| !unit.is_empty()) == Some("M") {
        return Err(
            "M could mean minutes or months: write 'min' or days, such as '5min ago' or '30d ago'".into()
        );
    }
    let text = text.to_ascii_lowercase();
    let text = match text.split_once(' ') {
        Some(("a" | "an", rest)) => format!("1 {rest}"),
        _ => text,
    };
    Ok(text.parse().ok())
}

/// The words of a time that names its month, as `date`, `journalctl` and RFC 2822 write it. Their order depends on the
/// program and the locale. The library's parser for RFC 2822 would take any unknown abbreviation for UTC.
#[derive(Default)]
struct SpelledDate<'a> {
    weekday: Option<&'a str>,
    day: Option<&'a str>,
    month: Option<&'a str>,
    year: Option<&'a str>,
    time: Option<&'a str>,
    am_or_pm: Option<&'a str>,
    zone: Option<&'a str>,
}

impl<'a> SpelledDate<'a> {
    fn read(text: &'a str) -> Result<Self, String> {
        let mut found = Self::default();
        for word in words(text) {
            let is_number = word.chars().all(|c| c.is_ascii_digit());
            let part = match word {
                // RFC 2822 allows a comment, as in "+0100 (CET)".
                _ if word.starts_with('(') && word.ends_with(')') => continue,
                _ if is_number && word.len() <= 2 && found.day.is_none() => &mut found.day,
                _ if is_number => &mut found.year,
                _ if word.starts_with(|first: char| first.is_ascii_digit()) => &mut found.time,
                _ if position(&WEEKDAYS, word).is_some() => &mut found.weekday,
                _ if position(&MONTHS, word).is_some() => &mut found.month,
                "am" | "pm" | "AM" | "PM" => &mut found.am_or_pm,
                _ => &mut found.zone,
            };
            if part.replace(word).is_some() {
                return Err(invalid());
            }
        }
        Ok(found)
    }

    /// The same time in the form `2027-01-02 15:04:00 UTC`.
    fn in_numbers(&self) -> Result<String, String> {
        let date = self.date()?;
        let time = self.time_of_day()?;
        Ok(format!("{date} {time} {}", self.zone.unwrap_or_default()))
    }

    fn date(&self) -> Result<Date, String> {
        let year = match (self.year, self.zone) {
            (Some(year), _) if year.len() == 4 => year.parse().map_err(|_| invalid())?,
            (Some(_), _) => return Err("write the year with four digits".into()),
            (None, Some(_)) => return Err("this time is ambiguous without a year: add it".into()),
            (None, None) => {
                return Err("this time is ambiguous without a year and a zone: add both, as in \
                            'Jan 02 15:04:00 2027 +01:00', or copy it from 'journalctl -o short-iso'"
                    .into());
            }
        };
        let month = self.month.and_then(|month| position(&MONTHS, month)).ok_or_else(invalid)?;
        let day = self.day.and_then(|day| day.parse().ok()).ok_or_else(invalid)?;
        let date = Date::new(year, month as i8 + 1, day).map_err(|_| invalid())?;
        let weekday = date.weekday().to_monday_zero_offset() as usize;
        if self.weekday.is_some_and(|given| position(&WEEKDAYS, given) != Some(weekday)) {
            return Err(format!(
                "{date} is a {}: correct the date or the day of the week",
                WEEKDAYS[weekday]
            ));
        }
        Ok(date)
    }

    /// The time with an hour from 0 to 23; empty if there is none.
    fn time_of_day(&self) -> Result<String, String> {
        let time = self.time.unwrap_or_default();
        let Some(am_or_pm) = self.am_or_pm else { return Ok(time.into()) };
        let (hour, rest) = time.split_once(':').ok_or_else(invalid)?;
        let Ok(hour @ 1..=12) = hour.parse::<u8>() else {
            return Err(format!("with {am_or_pm}, write the hour from 1 to 12"));
        };
        let noon = if am_or_pm.eq_ignore_ascii_case("pm") { 12 } else { 0 };
        Ok(format!("{:02}:{rest}", noon + hour % 12))
    }
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split_whitespace().map(|word| word.trim_end_matches(','))
}

/// The position of the name that a word spells, in full or with at least three letters.
fn position(names: &[&str], word: &str) -> Option<usize> {
    let is_spelled =
        |name: &&str| name.get(..word.len().max(3)).is_some_and(|start| start.eq_ignore_ascii_case(word));
    names.iter().position(is_spelled)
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
    if words.first().is_some_and(|word| position(&WEEKDAYS, word).is_some()) {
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
    let pieces = Pieces::parse(&date_and_time).map_err(|_| invalid())?;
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
    if ["UTC", "UT", "GMT", "Z"].iter().any(|name| word.eq_ignore_ascii_case(name)) {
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
    match word.len() <= 5 && (word.ends_with(['T', 't']) || word.chars().all(|c| c.is_ascii_uppercase())) {
        true => Err(format!(
            "an abbreviation such as {word} is ambiguous: write an offset such as +01:00, or a name such as Europe/Berlin"
        )),
        false => Err(invalid()),
    }
}

fn invalid() -> String {
    format!("this is no valid index or time: {EXAMPLES}")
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
        for text in ["812", "812.", "812,", "812;"] {
            assert_eq!(parse(text), Ok(Before::Entry(812)), "{text}");
        }
        assert_eq!(parse("1798902240"), Ok(Before::Entry(MOMENT)));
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
            "Sat, 02 Jan 2027 15:04:00 GMT",
            "Sat, 02 Jan 2027 15:04:00 -0000",
            "2 Jan 2027 15:04 UT",
            "Sat, 2 Jan 2027 16:04:00 +0100 (CET)",
            "Sat Jan  2 18:04:00 +03 2027",
            "Sat Jan  2 20:49:00 +0545 2027",
            "Sat Jan  2 03:04:00 PM UTC 2027",
            "Sat Jan  2 12:04:00 PM -03 2027",
            "Sun Jan  3 12:04:00 AM +09 2027",
            "Sat 02 Jan 2027 03:04:00 PM UTC",
            "Sat  2 Jan 15:04:00 GMT 2027",
            "Saturday, January 2, 2027 3:04 pm UTC",
            "Jan 02 15:04:00 2027 UTC",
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
            "24H ago",
            "1440m ago",
            "1440 Min ago",
            "23H60M ago",
            "-PT1440M",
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
            ("2027-01-02 15:04 tonight", "no valid index or time"),
            ("2027-01-02 15:04 foo", "no valid index or time"),
            ("Sat, 2 Jan 2027 16:04:00 +0100 (CET", "no valid index or time"),
            ("15:04 UTC", "without a day"),
            ("15:04", "without a day"),
            ("15:04:33", "without a day"),
            ("today 4:46pm UTC", "from 0 to 23"),
            ("today 16:46 UTC+1", "reverses its sign"),
            ("2027-01-02", "time of day"),
            ("yesterday UTC", "time of day"),
            ("01/02/2027 15:04 UTC", "order of day and month"),
            ("1M ago", "minutes or months"),
            ("1 M ago", "minutes or months"),
            ("-1M", "minutes or months"),
            ("1M 2d ago", "minutes or months"),
            ("Sat Jan  2 16:04:00 CET 2027", "abbreviation such as CET"),
            ("Sat Jan  2 06:04:00 PM MSK 2027", "abbreviation such as MSK"),
            ("Fri  2 Jul 16:04:00 BST 2027", "abbreviation such as BST"),
            ("Sat, 02 Jan 2027 09:04:00 CST", "abbreviation such as CST"),
            ("Sat Jan  2 15:04:00 2027", "without a zone"),
            ("Jan 02 15:04:00", "journalctl -o short-iso"),
            ("Jan 02 15:04:00 UTC", "without a year"),
            ("02 Jan 27 15:04 GMT", "four digits"),
            ("2 Jan 2027", "time of day"),
            ("2 Jan 2027 UTC", "time of day"),
            ("Fri Jan  2 15:04:00 UTC 2027", "is a Saturday"),
            ("Sat Jan  2 15:04:00 PM UTC 2027", "from 1 to 12"),
            ("Sat Jan  2 15:04:00 UTC +01 2027", "no valid index or time"),
            ("30 Feb 2027 15:04 UTC", "no valid index or time"),
            ("1,292", "without separators"),
            ("1_292", "without separators"),
            ("1.292", "without separators"),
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
