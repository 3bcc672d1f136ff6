//! The commands on strings.

use quorate_protocol::extension::Expiry;
use quorate_protocol::limits::VALUE_BYTES_MAX;

use super::expiry::{expiry_of, retime};
use super::{Answer, Command, integer, one_of};
use crate::redis::errors::{self, OVERFLOW, SYNTAX};
use crate::redis::overlay::{Item, Overlay, Value};
use crate::redis::resp::{Bytes, Reply};

/// The options of `SET` and `GETEX`.
#[derive(Default)]
struct Options<'a> {
    /// `nx` or `xx`.
    condition: Option<&'static str>,
    gets: bool,
    /// What becomes of the expiry, and the time that goes with it.
    expiry: Option<(&'static str, Option<&'a Bytes>)>,
}

impl<'a> Options<'a> {
    fn new(words: &'a [Bytes], allowed: &[&'static str]) -> Result<Self, Reply> {
        let (mut options, mut words) = (Self::default(), words.iter());
        while let Some(word) = words.next() {
            let timed = one_of(word, &["ex", "px", "exat", "pxat"]);
            let name = timed.or_else(|| one_of(word, allowed)).ok_or(SYNTAX)?;
            let time = timed.map(|_| words.next().ok_or(SYNTAX)).transpose()?;
            options.gets |= name == "get";
            let earlier = match name {
                "get" => None,
                "nx" | "xx" => options.condition.replace(name),
                _ => options.expiry.replace((name, time)).map(|(earlier, _)| earlier),
            };
            if earlier.is_some_and(|earlier| earlier != name) {
                return Err(SYNTAX);
            }
        }
        Ok(options)
    }

    fn expiry(&self, command: &Command) -> Result<Option<Expiry>, Reply> {
        let expiry = |(name, time): (_, Option<&Bytes>)| match time {
            Some(time) => expiry_of(name, time, command),
            None => Ok(if name == "keepttl" { Expiry::Keep } else { Expiry::Never }),
        };
        self.expiry.map(expiry).transpose()
    }
}

/// The options with which `SET` looks at its key.
const OPTIONS_THAT_READ_KEY: [&str; 4] = ["nx", "xx", "get", "keepttl"];

pub(super) fn looks(option: &[u8]) -> bool {
    one_of(option, &OPTIONS_THAT_READ_KEY).is_some()
}

fn put(overlay: &mut Overlay<'_>, key: &Bytes, value: Bytes, expiry: Expiry) {
    overlay.put(key, Item { value: Value::String(value), expiry });
}

pub(super) fn get(overlay: &mut Overlay<'_>, command: &Command) -> Answer {
    Ok(overlay.string(&command[1])?.into())
}

pub(super) fn get_all(overlay: &mut Overlay<'_>, command: &Command) -> Answer {
    Ok(command.keys().map(|key| Reply::from(overlay.string(key).ok().flatten())).collect())
}

pub(super) fn set(overlay: &mut Overlay<'_>, command: &Command) -> Answer {
    let (key, options) = (&command[1], Options::new(&command[3..], &OPTIONS_THAT_READ_KEY)?);
    let expiry = options.expiry(command)?.unwrap_or_default();
    let old = options.gets.then(|| get(overlay, command)).transpose()?;
    if options.condition.is_some_and(|condition| overlay.get(key).is_some() == (condition == "nx")) {
        return Ok(old.unwrap_or(Reply::Null));
    }
    put(overlay, key, command[2].clone(), expiry);
    Ok(old.unwrap_or(Reply::OK))
}

/// `MSET`, `MSETNX` and `SETNX`.
pub(super) fn set_all(overlay: &mut Overlay<'_>, command: &Command) -> Answer {
    let (pairs, []) = command[1..].as_chunks() else { return Err(errors::arity(command.name())) };
    let only_new = command.name() != "mset";
    if only_new && command.keys().any(|key| overlay.get(key).is_some()) {
        return Ok(false.into());
    }
    pairs.iter().for_each(|[key, value]| put(overlay, key, value.clone(), Expiry::Never));
    Ok(if only_new { true.into() } else { Reply::OK })
}

pub(super) fn set_expiring(overlay: &mut Overlay<'_>, command: &Command) -> Answer {
    put(overlay, &command[1], command[3].clone(), expiry_of(command.name(), &command[2], command)?);
    Ok(Reply::OK)
}

pub(super) fn get_and_set(overlay: &mut Overlay<'_>, command: &Command) -> Answer {
    get(overlay, command).inspect(|_| put(overlay, &command[1], command[2].clone(), Expiry::Never))
}

pub(super) fn get_and_delete(overlay: &mut Overlay<'_>, command: &Command) -> Answer {
    get(overlay, command).inspect(|_| _ = overlay.remove(&command[1]))
}

pub(super) fn get_and_expire(overlay: &mut Overlay<'_>, command: &Command) -> Answer {
    let options = Options::new(&command[2..], &["persist"])?;
    let Some(value) = overlay.string(&command[1])? else { return Ok(Reply::Null) };
    if let Some(expiry) = options.expiry(command)? {
        retime(overlay, &command[1], expiry);
    }
    Ok(Reply::Bulk(value))
}

/// What `INCR`, `DECR`, `INCRBY` or `DECRBY` adds.
pub(in crate::redis) fn amount(command: &Command) -> Result<i64, Reply> {
    let amount = command.get(2).map_or(Ok(1), |word| integer(word))?;
    match command.name().starts_with("decr") {
        true => amount.checked_neg().ok_or(Reply::error("ERR decrement would overflow")),
        false => Ok(amount),
    }
}

pub(super) fn add(overlay: &mut Overlay<'_>, command: &Command) -> Answer {
    let amount = amount(command)?;
    let old = overlay.string(&command[1])?.map_or(Ok(0), |value| integer(&value))?;
    let sum = old.checked_add(amount).ok_or(OVERFLOW)?;
    put(overlay, &command[1], sum.to_string().into(), Expiry::Keep);
    Ok(Reply::Integer(sum))
}

pub(super) fn add_fraction(overlay: &mut Overlay<'_>, command: &Command) -> Answer {
    let old = overlay.string(&command[1])?.map_or(Ok(0.0), |value| fraction(&value))?;
    let sum = decimal_sum(old, fraction(&command[2])?)?;
    put(overlay, &command[1], sum.clone(), Expiry::Keep);
    Ok(Reply::Bulk(sum))
}

pub(super) fn fraction(word: &[u8]) -> Result<f64, Reply> {
    let number = str::from_utf8(word).ok().and_then(|text| text.parse::<f64>().ok());
    number.filter(|number| !number.is_nan()).ok_or(Reply::error("ERR value is not a valid float"))
}

/// Adds two numbers, and keeps as many decimal places as they have, up to the 17 of Redis. So 0.1 + 0.2 is 0.3, as it
/// is with the longer numbers of Redis.
pub(super) fn decimal_sum(one: f64, other: f64) -> Result<Bytes, Reply> {
    let places = |number: f64| number.to_string().split_once('.').map_or(0, |(_, places)| places.len());
    let rounded = format!("{:.*}", places(one).max(places(other)).min(17), one + other);
    match rounded.parse::<f64>() {
        Ok(sum) if sum.is_finite() => Ok((sum + 0.0).to_string().into()), // Adding 0 makes 0 of -0.
        _ => Err(Reply::error("ERR increment would produce NaN or Infinity")),
    }
}

pub(super) fn length(overlay: &mut Overlay<'_>, command: &Command) -> Answer {
    Ok(overlay.string(&command[1])?.unwrap_or_default().len().into())
}

pub(super) fn get_range(overlay: &mut Overlay<'_>, command: &Command) -> Answer {
    let (first, last) = (integer(&command[2])?, integer(&command[3])?);
    let value = overlay.string(&command[1])?.unwrap_or_default();
    let place = |at: i64| if at < 0 { (value.len() as i64 + at).max(0) } else { at } as usize;
    let range = place(first)..(place(last) + 1).min(value.len());
    Ok(Reply::Bulk(if range.is_empty() || last < first && first < 0 {
        Bytes::new()
    } else {
        Bytes::copy_from_slice(&value[range]) // A slice would keep the whole value, which nothing counts.
    }))
}

pub(super) fn append(overlay: &mut Overlay<'_>, command: &Command) -> Answer {
    let value = overlay.string(&command[1])?.unwrap_or_default();
    splice(overlay, &command[1], &value, value.len(), &command[2])
}

pub(super) fn set_range(overlay: &mut Overlay<'_>, command: &Command) -> Answer {
    let at = usize::try_from(integer(&command[2])?).or(Err(Reply::error("ERR offset is out of range")))?;
    let value = overlay.string(&command[1])?.unwrap_or_default();
    if command[3].is_empty() {
        Ok(value.len().into())
    } else {
        splice(overlay, &command[1], &value, at, &command[3])
    }
}

/// Writes `part` into a value, which grows with zeros if it is too short.
fn splice(overlay: &mut Overlay<'_>, key: &Bytes, value: &[u8], at: usize, part: &[u8]) -> Answer {
    let length = value.len().max(at + part.len());
    if length > VALUE_BYTES_MAX {
        return Err(Reply::error("ERR string exceeds maximum allowed size (proto-max-bulk-len)"));
    }
    let mut new = vec![0; length];
    new[..value.len()].copy_from_slice(value);
    new[at..][..part.len()].copy_from_slice(part);
    put(overlay, key, new.into(), Expiry::Keep);
    Ok(length.into())
}
