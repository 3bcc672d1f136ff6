//! [`Reply`]: what a server answers, and its bytes in each version of the protocol.

use std::borrow::Cow;
use std::io::Write;

use bytes::Bytes;

/// The version of the protocol. A connection begins with 2, and changes it with `HELLO`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Version {
    /// Has only strings, errors, integers and arrays.
    #[default]
    Two = 2,
    /// Has all types of [`Reply`].
    Three = 3,
}

/// An answer, with the types of version 3. Version 2 gets the nearest type that it has.
#[derive(Clone, PartialEq, Debug)]
pub enum Reply {
    /// One line, such as `OK`.
    Status(Cow<'static, str>),
    /// One line, whose first word is the kind of the error.
    Error(Cow<'static, str>),
    /// A whole number.
    Integer(i64),
    /// Any bytes.
    Bulk(Bytes),
    /// Text for people.
    Text(String),
    /// No value.
    Null,
    /// No array. Version 3 does not tell it from [`Null`](Self::Null).
    NullArray,
    /// A list.
    Array(Vec<Reply>),
    /// A list without an order.
    Set(Vec<Reply>),
    /// Names with their values.
    Map(Vec<(Reply, Reply)>),
    /// A number with a fraction.
    Double(f64),
    /// True or false.
    Boolean(bool),
}

impl Reply {
    /// The answer of a command that has nothing else to say.
    pub const OK: Self = Self::Status(Cow::Borrowed("OK"));

    /// Returns an error. `text` begins with its kind, such as `ERR`.
    pub fn error(text: impl Into<Cow<'static, str>>) -> Self {
        Self::Error(text.into())
    }

    /// Returns a string of any bytes.
    pub fn bulk(bytes: impl Into<Bytes>) -> Self {
        Self::Bulk(bytes.into())
    }

    /// The most bytes that the reply takes, in memory or on the wire.
    #[inline]
    pub fn weight(&self) -> usize {
        size_of::<Self>()
            + match self {
                Self::Status(text) | Self::Error(text) => text.len(),
                Self::Bulk(bytes) => bytes.len(),
                Self::Text(text) => text.len(),
                Self::Array(items) | Self::Set(items) => items.iter().map(Self::weight).sum(),
                Self::Map(pairs) => pairs.iter().map(|(name, value)| name.weight() + value.weight()).sum(),
                Self::Integer(_) | Self::Null | Self::NullArray | Self::Double(_) | Self::Boolean(_) => 0,
            }
    }

    /// Prints a number as Redis does: with the fewest digits that are exact, and an exponent in place of many zeros.
    pub fn decimal(number: f64) -> String {
        if number.fract() == 0.0 && number.abs() <= (i64::MAX / 2) as f64 {
            return (number as i64).to_string();
        }
        let scientific = format!("{number:e}");
        let Some((mantissa, Ok(exponent))) =
            scientific.split_once('e').map(|(left, right)| (left, right.parse::<i32>()))
        else {
            return scientific.to_lowercase();
        };
        let last_place = exponent + 1 - mantissa.bytes().filter(u8::is_ascii_digit).count() as i32;
        if (-6..8).contains(&last_place) || exponent.abs() < 4 {
            number.to_string()
        } else {
            format!("{mantissa}e{exponent:+}")
        }
    }

    /// Appends the reply's bytes. A command is sent in the same form: as an array of bulk strings.
    pub fn encode(&self, version: Version, out: &mut Vec<u8>) {
        let is_new = version == Version::Three;
        match self {
            Self::Status(text) => line(b'+', text, out),
            Self::Error(text) => line(b'-', text, out),
            Self::Integer(number) => header(':', number, out),
            Self::Bulk(bytes) => sized('$', bytes, out),
            Self::Text(text) if is_new => sized('=', format!("txt:{text}").as_bytes(), out),
            Self::Text(text) => sized('$', text.as_bytes(), out),
            Self::Null | Self::NullArray if is_new => header('_', "", out),
            Self::Null => header('$', -1, out),
            Self::NullArray => header('*', -1, out),
            Self::Array(items) | Self::Set(items) => {
                header(if is_new && matches!(self, Self::Set(_)) { '~' } else { '*' }, items.len(), out);
                items.iter().for_each(|item| item.encode(version, out));
            }
            Self::Map(pairs) => {
                if is_new {
                    header('%', pairs.len(), out)
                } else {
                    header('*', 2 * pairs.len(), out)
                }
                pairs
                    .iter()
                    .flat_map(|(name, value)| [name, value])
                    .for_each(|item| item.encode(version, out));
            }
            Self::Double(number) => {
                let text = Self::decimal(*number);
                if is_new { header(',', text, out) } else { sized('$', text.as_bytes(), out) }
            }
            Self::Boolean(is) if is_new => header('#', if *is { 't' } else { 'f' }, out),
            Self::Boolean(is) => header(':', u8::from(*is), out),
        }
    }
}

fn header(mark: char, content: impl std::fmt::Display, out: &mut Vec<u8>) {
    _ = write!(out, "{mark}{content}\r\n"); // Writing to a vector cannot fail.
}

/// A line may quote what a client has sent. A line end in it would begin another reply.
fn line(mark: u8, text: &str, out: &mut Vec<u8>) {
    out.push(mark);
    out.extend(text.bytes().map(|byte| if matches!(byte, b'\r' | b'\n') { b' ' } else { byte }));
    out.extend_from_slice(b"\r\n");
}

fn sized(mark: char, bytes: &[u8], out: &mut Vec<u8>) {
    header(mark, bytes.len(), out);
    out.extend_from_slice(bytes);
    out.extend_from_slice(b"\r\n");
}

impl From<Option<Bytes>> for Reply {
    #[inline]
    fn from(value: Option<Bytes>) -> Self {
        value.map_or(Self::Null, Self::Bulk)
    }
}

impl From<usize> for Reply {
    #[inline]
    fn from(count: usize) -> Self {
        Self::Integer(count as i64)
    }
}

/// Commands say yes and no with 1 and 0, in both versions.
impl From<bool> for Reply {
    #[inline]
    fn from(is: bool) -> Self {
        Self::Integer(is.into())
    }
}

impl FromIterator<Self> for Reply {
    fn from_iter<I: IntoIterator<Item = Self>>(items: I) -> Self {
        Self::Array(items.into_iter().collect())
    }
}
