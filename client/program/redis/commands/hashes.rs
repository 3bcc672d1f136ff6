//! The commands on hashes.

use indexmap::IndexMap;

use super::pattern::{ScanOptions, cursor_of};
use super::strings::{decimal_sum, fraction};
use super::{Answer, Command, integer};
use crate::redis::errors::{self, OVERFLOW};
use crate::redis::overlay::Overlay;
use crate::redis::resp::{Bytes, Reply};

/// The value of the field that the command names first.
fn named_field_value(overlay: &mut Overlay<'_>, command: &Command) -> Result<Option<Bytes>, Reply> {
    overlay.field(&command[1], &command[2])
}

fn put_named_field(overlay: &mut Overlay<'_>, command: &Command, value: Bytes) -> Result<usize, Reply> {
    overlay.put_fields(&command[1], [(command[2].clone(), value)].into())
}

pub(super) fn set(overlay: &mut Overlay<'_>, command: &Command) -> Answer {
    let (pairs, []) = command[2..].as_chunks() else { return Err(errors::arity(command.name())) };
    let added = overlay.put_fields(&command[1], pairs.iter().cloned().map(<(_, _)>::from).collect())?;
    Ok(if command.name() == "hmset" { Reply::OK } else { added.into() })
}

pub(super) fn set_if_absent(overlay: &mut Overlay<'_>, command: &Command) -> Answer {
    named_field_value(overlay, command)?
        .map_or_else(|| put_named_field(overlay, command, command[3].clone()), |_| Ok(0))
        .map(Reply::from)
}

pub(super) fn delete(overlay: &mut Overlay<'_>, command: &Command) -> Answer {
    overlay.remove_fields(&command[1], &command[2..]).map(Reply::from)
}

pub(super) fn field(overlay: &mut Overlay<'_>, command: &Command) -> Answer {
    let value = named_field_value(overlay, command)?;
    Ok(match command.name() {
        "hexists" => value.is_some().into(),
        "hstrlen" => value.unwrap_or_default().len().into(),
        _ => value.into(),
    })
}

pub(super) fn fields(overlay: &mut Overlay<'_>, command: &Command) -> Answer {
    command[2..].iter().map(|name| overlay.field(&command[1], name).map(Reply::from)).collect()
}

pub(super) fn read_all_fields(overlay: &mut Overlay<'_>, command: &Command) -> Answer {
    let none = IndexMap::new();
    let fields = overlay.hash(&command[1])?.unwrap_or(&none);
    let bulk = |bytes: &Bytes| Reply::Bulk(bytes.clone());
    Ok(match command.name() {
        "hlen" => fields.len().into(),
        "hkeys" => fields.keys().map(bulk).collect(),
        "hvals" => fields.values().map(bulk).collect(),
        _ => Reply::Map(fields.iter().map(|(name, value)| (bulk(name), bulk(value))).collect()),
    })
}

pub(super) fn add(overlay: &mut Overlay<'_>, command: &Command) -> Answer {
    let amount = integer(&command[3])?;
    let old = named_field_value(overlay, command)?.map_or(Ok(0), |value| integer(&value));
    let sum =
        old.or(Err(Reply::error("ERR hash value is not an integer")))?.checked_add(amount).ok_or(OVERFLOW)?;
    put_named_field(overlay, command, sum.to_string().into()).map(|_| Reply::Integer(sum))
}

pub(super) fn add_fraction(overlay: &mut Overlay<'_>, command: &Command) -> Answer {
    let amount = fraction(&command[3])?;
    if amount.is_infinite() {
        return Err(Reply::error("ERR value is NaN or Infinity"));
    }
    let old = named_field_value(overlay, command)?.map_or(Ok(0.0), |value| fraction(&value));
    let sum = decimal_sum(old.or(Err(Reply::error("ERR hash value is not a float")))?, amount)?;
    put_named_field(overlay, command, sum.clone()).map(|_| Reply::Bulk(sum))
}

/// All fields are on the first page, as those of a small hash are in Redis.
pub(super) fn scan(overlay: &mut Overlay<'_>, command: &Command) -> Answer {
    cursor_of(&command[2])?;
    let mut page = Vec::new();
    if let Some(fields) = overlay.hash(&command[1])? {
        let options = ScanOptions::new(&command[3..], true)?;
        for (name, value) in fields {
            if options.pattern.matches(name)? {
                page.push(Reply::Bulk(name.clone()));
                page.extend(options.has_values.then(|| Reply::Bulk(value.clone())));
            }
        }
    }
    Ok(Reply::Array(vec![Reply::bulk("0"), Reply::Array(page)]))
}
