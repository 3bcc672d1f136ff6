//! Converts keys and values to lines of text or JSON, and back, without changing a byte.
//!
//! ```text
//! text   KEY<tab>VALUE<tab>expires_at_ms=1800000000000<tab>kind=1
//! JSON   {"key":"KEY","value":"VALUE","expires_at_ms":1800000000000,"kind":1}
//! ```
//!
//! The last two are the [`Attributes`]. A string that does not expire has neither, so every release reads its
//! line.
//!
//! In text, keys and values are [`escaped`]. In JSON, a key or value that is not UTF-8 is null, and `key_hex`
//! or `value_hex` contains its bytes.

use std::ops::Range;
use std::time::{Duration, SystemTime};

use quorate_client::{Entry, Mutation, ValueKind};
use quorate_command_line::escapes::{MARK, byte_from_hex, escape, escaped, unescaped};
use quorate_command_line::text;
use quorate_protocol::extension::Timestamp;
use quorate_protocol::limits::DEADLINE_MAX;
use serde::Deserialize;
use serde_json::{Map, Value as Json};

use super::arguments::Format;

#[derive(PartialEq, Eq, Debug)]
pub(super) struct Pair {
    pub(super) key: Vec<u8>,
    pub(super) value: Vec<u8>,
    pub(super) attributes: Attributes,
}

/// What a key has beside its value.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Attributes {
    pub(super) expires_at_ms: Option<Timestamp>,
    pub(super) kind: ValueKind,
}

/// Expiries in this range are probably in seconds (from 2001 on). As milliseconds, they would be before 1974.
const SECONDS_OF_TODAY: Range<u64> = 1_000_000_000..100_000_000_000;

impl Attributes {
    pub(super) fn of(entry: &Entry) -> Self {
        let since_1970 = entry.expires_at.map(|time| time.duration_since(SystemTime::UNIX_EPOCH));
        let expires_at_ms = since_1970.map(|since| since.unwrap_or_default().as_millis() as u64);
        Self { expires_at_ms, kind: entry.kind }
    }

    fn checked(expires_at_ms: Option<u64>, kind: Option<u64>) -> Result<Self, String> {
        if expires_at_ms.is_some_and(|ms| ms > DEADLINE_MAX) {
            return Err("expires_at_ms is after the year 9999: write milliseconds since 1970".into());
        }
        if expires_at_ms.is_some_and(|ms| SECONDS_OF_TODAY.contains(&ms)) {
            return Err("expires_at_ms seems to be in seconds: write milliseconds since 1970".into());
        }
        let kind = u8::try_from(kind.unwrap_or_default()).map_err(|_| "the kind must be from 0 to 255")?;
        Ok(Self { expires_at_ms, kind: ValueKind(kind) })
    }

    pub(super) fn expires_at(self) -> Option<SystemTime> {
        self.expires_at_ms.map(|ms| SystemTime::UNIX_EPOCH + Duration::from_millis(ms))
    }

    /// Returns the name and the number of each attribute that a line must have.
    pub(super) fn fields(self) -> impl Iterator<Item = (&'static str, u64)> {
        let kind = (self.kind != ValueKind::STRING).then_some(("kind", self.kind.0.into()));
        self.expires_at_ms.map(|ms| ("expires_at_ms", ms)).into_iter().chain(kind)
    }
}

impl Pair {
    pub(super) fn set(&self) -> Mutation<'_> {
        Mutation::Set { key: &self.key, value: &self.value }
    }
}

/// Parses a line, given without its line end. The error says what is wrong with the line.
pub(super) fn parse(format: Format, line: &[u8]) -> Result<Pair, String> {
    // Both formats escape a zero byte, so its likely cause is the encoding.
    if line.contains(&0) {
        return Err(r"there is a zero byte, as in UTF-32 or in UTF-16 without a byte-order mark: save the text as UTF-8, or write it as \x00 (in JSON, \u0000)".into());
    }
    let line = text::utf8(line).map_err(|error| error.to_string())?;
    if line.starts_with(MARK) {
        return Err(r"it begins with a byte-order mark, probably left over from joining files: remove it, or write it as \xef\xbb\xbf".into());
    }
    match format {
        Format::Text => parse_text(line),
        Format::Json => parse_json(line).map_err(|reason| match text::stray(line) {
            Some(stray) => format!("{reason}; {stray}"),
            None => reason,
        }),
    }
}

fn parse_text(line: &str) -> Result<Pair, String> {
    if let Some(control) = line.chars().find(|c| c.is_control() && *c != '\t') {
        let escape = escaped(control.encode_utf8(&mut [0; 4]).as_bytes());
        return Err(format!("there is a control character: remove it, or write it as {escape}"));
    }
    let (key, value) = line
        .split_once('\t')
        .ok_or("there is no tab between key and value (save a table with tabs between its columns; if the lines are JSON, use --format json)")?;
    let (value, attributes) = split_attributes(value)?;
    if let Some(reason) = stray_tab(key, value) {
        return Err(reason.into());
    }
    if is_watch_output(key, value) {
        return Err(FROM_WATCH.into());
    }
    if value.contains('\t') {
        return Err(r"there is a third column that is neither expires_at_ms=N nor kind=N: write a tab that belongs to the value as \t".into());
    }
    Ok(Pair {
        key: unescaped(key.as_bytes(), escape)?,
        value: unescaped(value.as_bytes(), escape)?,
        attributes,
    })
}

/// Splits the columns after a key into the value and its attributes. These may have any order, and a spreadsheet
/// may have put empty columns beside them. Returns all columns as the value if any other follows it.
fn split_attributes(columns: &str) -> Result<(&str, Attributes), String> {
    let (value, others) = columns.split_once('\t').unwrap_or((columns, ""));
    let (mut expires_at_ms, mut kind) = (None, None);
    for column in others.split('\t').filter(|column| !column.is_empty()) {
        let (name, field, number) = match column.split_once('=') {
            Some((name @ "expires_at_ms", number)) => (name, &mut expires_at_ms, number),
            Some((name @ "kind", number)) => (name, &mut kind, number),
            _ => return Ok((columns, Attributes::default())),
        };
        let number = number.parse().map_err(|_| format!("{name}= is not followed by a whole number"))?;
        if field.replace(number).is_some() {
            return Err(format!("it has {name}= twice: remove one of them"));
        }
    }
    Ok((
        if expires_at_ms.or(kind).is_some() { value } else { columns },
        Attributes::checked(expires_at_ms, kind)?,
    ))
}

/// Says where a line with only two columns has a tab too many. An editor does not show such a tab. `first` and
/// `others` are the texts before and after the first tab.
fn stray_tab(first: &str, others: &str) -> Option<&'static str> {
    if !others.contains('\t') {
        None
    } else if first.is_empty() {
        Some("it begins with a tab: remove the tab")
    } else if others.trim_matches('\t').contains('\t') {
        None
    } else if others.ends_with('\t') {
        Some(r"it ends with a tab: remove the tab, or write it as \t if it belongs to the value")
    } else {
        Some(r"there are several tabs after the key: keep one, and write those of the value as \t")
    }
}

const FROM_WATCH: &str = "it comes from `quorate watch`: import the output of `quorate export` instead";

/// Whether a line looks like the output of `quorate watch`, whose columns are the kind of change, the log
/// index, the key and the value.
fn is_watch_output(first: &str, others: &str) -> bool {
    let index = others.split_once('\t').map(|(index, _)| index.parse::<u64>());
    matches!(first, "set" | "delete") && matches!(index, Some(Ok(_)))
}

/// The fields that a JSON line may have. Lines from `quorate scan` also have a revision and a token, which an
/// import ignores.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct JsonLine {
    key: Option<String>,
    key_hex: Option<String>,
    value: Option<String>,
    value_hex: Option<String>,
    expires_at_ms: Option<u64>,
    kind: Option<u64>,
    #[serde(rename = "revision")]
    _revision: Option<u64>,
    #[serde(rename = "token")]
    _token: Option<String>,
}

fn parse_json(line: &str) -> Result<Pair, String> {
    if !line.trim_start().starts_with('{') {
        return Err(
            "it is not an object such as {\"key\":\"a\",\"value\":\"b\"}: write one object on each line, without a list around them"
                .into(),
        );
    }
    let line: JsonLine = serde_json::from_str(line).map_err(|error| {
        if error.is_eof() {
            return "the object does not end on this line: write each object on one line".to_owned();
        }
        let reason = error.to_string();
        // Remove the line number that `serde_json` adds to its error. The parser gets only this one line, so
        // the number is always 1.
        let reason = reason.rsplit_once(" at line ").map_or(reason.as_str(), |(reason, _)| reason);
        match reason.starts_with("unknown field `change`") {
            true => FROM_WATCH.into(),
            false => format!("the JSON is wrong at column {}: {reason}", error.column()),
        }
    })?;
    Ok(Pair {
        key: bytes_from_text_or_hex("key", line.key, line.key_hex)?,
        value: bytes_from_text_or_hex("value", line.value, line.value_hex)?,
        attributes: Attributes::checked(line.expires_at_ms, line.kind)?,
    })
}

fn bytes_from_text_or_hex(name: &str, text: Option<String>, hex: Option<String>) -> Result<Vec<u8>, String> {
    match (text, hex) {
        (Some(text), None) => Ok(text.into_bytes()),
        (None, Some(hex)) => from_hex(hex.as_bytes())
            .ok_or_else(|| format!("\"{name}_hex\" is not hex: write two digits for each byte")),
        (Some(_), Some(_)) => Err(format!("it has both \"{name}\" and \"{name}_hex\": remove one of them")),
        (None, None) => Err(format!("\"{name}\" is missing or null: give a string, or \"{name}_hex\"")),
    }
}

fn from_hex(hex: &[u8]) -> Option<Vec<u8>> {
    let (pairs, []) = hex.as_chunks::<2>() else { return None };
    pairs.iter().map(|pair| byte_from_hex(pair)).collect()
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Adds the bytes to a JSON object as the field `name`. If they are not UTF-8, this field is null, and a
/// second field `{name}_hex` contains them.
pub(super) fn insert_bytes(json: &mut Map<String, Json>, name: &str, bytes: Option<&[u8]>) {
    let text = bytes.map(str::from_utf8);
    json.insert(name.into(), text.and_then(Result::ok).into());
    if let (Some(Err(_)), Some(bytes)) = (text, bytes) {
        json.insert(format!("{name}_hex"), hex(bytes).into());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_shows_what_a_terminal_would_not() {
        assert_eq!(escaped("grün".as_bytes()), "grün");
        assert_eq!(escaped(b"a\tb\n\\\xff\x00"), r"a\tb\n\\\xff\x00");
    }

    #[test]
    fn every_byte_comes_back_from_text_and_from_json() {
        let every: Vec<u8> = (0..=255).collect();
        for value in [&every[..], b"", "\u{feff}gr\u{85}ün \\x41 \u{1f600}".as_bytes(), b"\xc3", b"\\\\t\r"]
        {
            let pair =
                Pair { key: [value, b"k"].concat(), value: value.into(), attributes: Attributes::default() };
            let text = format!("{}\t{}", escaped(&pair.key), escaped(&pair.value));
            assert!(!text.contains('\n'), "{text}");
            assert_eq!(parse(Format::Text, text.as_bytes()).as_ref(), Ok(&pair));
            let mut json = Map::new();
            insert_bytes(&mut json, "key", Some(&pair.key));
            insert_bytes(&mut json, "value", Some(&pair.value));
            let json = Json::Object(json).to_string();
            assert_eq!(parse(Format::Json, json.as_bytes()), Ok(pair));
        }
    }

    #[test]
    fn only_columns_after_the_value_are_attributes() {
        let parsed = |line: &str| {
            let Pair { value, attributes, .. } = parse(Format::Text, line.as_bytes()).unwrap();
            (String::from_utf8(value).unwrap(), attributes.expires_at_ms, attributes.kind.0)
        };
        assert_eq!(parsed("k\tkind=1"), ("kind=1".into(), None, 0));
        assert_eq!(parsed("k\t\tkind=1"), (String::new(), None, 1));
        assert_eq!(parsed("k\texpires_at_ms=7\tkind=255"), ("expires_at_ms=7".into(), None, 255));
        assert_eq!(parsed("set\t11\texpires_at_ms=7\tkind=1"), ("11".into(), Some(7), 1));
    }

    #[test]
    fn attributes_may_have_any_order_and_empty_columns_beside_them() {
        let pair = |line: &str| parse(Format::Text, line.as_bytes()).unwrap();
        assert_eq!(pair("k\tv\tkind=1\texpires_at_ms=5"), pair("k\tv\texpires_at_ms=5\tkind=1"));
        assert_eq!(pair("k\tv\t\tkind=1"), pair("k\tv\tkind=1"));
        assert_eq!(pair("k\t\texpires_at_ms=5\t"), pair("k\t\texpires_at_ms=5"));
    }

    #[test]
    fn what_is_no_pair_is_refused_with_the_reason() {
        let wrong = |format, line: &str, reason: &str| {
            let error = parse(format, line.as_bytes()).unwrap_err();
            assert!(error.contains(reason), "{line}: {error}");
        };
        wrong(Format::Text, "", "no tab");
        wrong(Format::Text, "key value", "no tab");
        wrong(Format::Text, "{\"key\":\"a\"}", "--format json");
        for escape in ["\\", "\\q", "\\x", "\\xf", "\\xg0", "\\x+1"] {
            wrong(Format::Text, &format!("k\t{escape}"), "backslash");
        }
        for (line, reason) in [
            ("x\t1\t2", "a third column"),
            ("x\t1\t2\t", "a third column"),
            ("x\t1\tcolour=1", "a third column"),
            ("x\t1\tkind=256", "from 0 to 255"),
            ("x\t1\texpires_at_ms=soon", "a whole number"),
            ("x\t1\texpires_at_ms=1800000000000000", "after the year 9999"),
            ("x\t1\texpires_at_ms=1800000000", "in seconds"),
            ("x\t1\tkind=1\tkind=2", "twice"),
            ("x\t1\t2\tkind=1", "a third column"),
            ("x\t1\t", "it ends with a tab"),
            ("x\t\t", "it ends with a tab"),
            ("set\t11\t", "it ends with a tab"),
            ("\tx\t1", "it begins with a tab"),
            ("x\t\t1", "several tabs after the key"),
            ("x\ta\rb", r"write it as \r"),
            ("x\u{85}\t1", r"write it as \xc2\x85"),
            ("x\t\u{1b}[1m", r"write it as \x1b"),
            ("\0\0", r"write it as \x00"),
            ("\u{1a}", r"write it as \x1a"),
            ("\u{feff}x\t1", "byte-order mark"),
            ("set\t11\ta\t1", "`quorate watch`"),
            ("delete\t12\ta", "`quorate watch`"),
        ] {
            wrong(Format::Text, line, reason);
        }
        assert!(parse(Format::Text, b"a\tZ\xfcrich").unwrap_err().contains("byte 4 is 0xFC"));
        assert!(parse(Format::Text, b"set\t11").is_ok(), "a key like any other");
        wrong(Format::Json, "k\tv", "not an object");
        wrong(Format::Json, r#"["a",null,"b",null,null,null]"#, "not an object");
        wrong(
            Format::Json,
            r#"{"key":"a","value":1}"#,
            "the JSON is wrong at column 20: invalid type: integer `1`",
        );
        wrong(Format::Json, r#"{"key":"a"}"#, "\"value\" is missing or null");
        wrong(Format::Json, r#"{"key":"a","value":null}"#, "\"value\" is missing or null");
        wrong(Format::Json, r#"{"key":"a","key_hex":"61","value":"b"}"#, "remove one");
        wrong(Format::Json, r#"{"key":"a","value_hex":"fff"}"#, "not hex");
        wrong(Format::Json, r#"{"key":"a","value":"b","change":"set"}"#, "`quorate watch`");
        wrong(Format::Json, r#"{"key":"a","value":"b","x":1}"#, "unknown field");
        wrong(Format::Json, r#"{"key":"a","value":"b"} {}"#, "the JSON is wrong");
        wrong(Format::Json, "{", "write each object on one line");
        wrong(Format::Json, "{”key”:”a”,”value”:”b”}", "character 2 is '”'");
        wrong(Format::Json, "\u{200b}{\"key\":\"a\",\"value\":\"b\"}", r"character 1 is '\u{200b}'");
    }

    #[test]
    fn utf16_without_a_byte_order_mark_is_named_as_the_likely_cause() {
        let json = (Format::Json, r#"{"key":"a","value":"b"}"#);
        let texts = ["key\t1", "名前\t値", "鍵\t値", "ключ\t1"].map(|line| (Format::Text, line));
        for (format, line) in texts.into_iter().chain([json]) {
            for order in [u16::to_le_bytes, u16::to_be_bytes] {
                let bytes: Vec<u8> = line.encode_utf16().flat_map(order).collect();
                let error = parse(format, &bytes).unwrap_err();
                assert!(error.contains("UTF-16 without a byte-order mark"), "{line}: {error}");
            }
        }
    }
}
