//! The commands on expiries.
//!
//! A time to live stays relative until the leader takes the write, so that no lock is shorter than was asked.

use std::time::{SystemTime, UNIX_EPOCH};

use quorate_protocol::extension::Expiry;
use quorate_protocol::limits::{DEADLINE_MAX, TTL_MS_MAX};

use super::{Answer, Command, integer, one_of};
use crate::redis::errors::quoted;
use crate::redis::overlay::Overlay;
use crate::redis::resp::{Bytes, Reply};

fn invalid_expiry_error(command: &Command) -> Reply {
    Reply::error(format!("ERR invalid expire time in '{}' command", command.name()))
}

/// Reads a time. `unit` is the name of its option or command: with `p` at the front it counts milliseconds, and with
/// `at` at the end it counts from 1970. A time that has passed becomes the earliest that the store takes, and one that
/// is too far away the latest.
fn any_expiry(unit: &str, time: i64, command: &Command) -> Result<Expiry, Reply> {
    let ms = time
        .checked_mul(if unit.starts_with('p') { 1 } else { 1000 })
        .ok_or_else(|| invalid_expiry_error(command))?;
    // Redis refuses an expiry that it cannot count. For that, any clock will do.
    let overflows = || {
        SystemTime::now().duration_since(UNIX_EPOCH).is_ok_and(|now| ms > i64::MAX - now.as_millis() as i64)
    };
    match u64::try_from(ms) {
        Ok(0) | Err(_) => Ok(Expiry::At(1)),
        Ok(ms) if unit.ends_with("at") => Ok(Expiry::At(ms.min(DEADLINE_MAX))),
        Ok(ms) if ms > TTL_MS_MAX && overflows() => Err(invalid_expiry_error(command)),
        Ok(ms) => Ok(Expiry::After(ms.min(TTL_MS_MAX))),
    }
}

/// Reads the time of a command on a string, which must be above zero.
pub(super) fn expiry_of(unit: &str, time: &[u8], command: &Command) -> Result<Expiry, Reply> {
    match integer(time)? {
        ..=0 => Err(invalid_expiry_error(command)),
        time => any_expiry(unit, time, command),
    }
}

/// Returns the expiry that `EXPIRE` or a related command asks for, ignoring its options.
pub(in crate::redis) fn plain_expiry(command: &Command) -> Result<Expiry, Reply> {
    any_expiry(command.name(), integer(&command[2])?, command)
}

/// Gives a key an expiry, or removes the key if that time has already come.
pub(super) fn retime(overlay: &mut Overlay<'_>, key: &Bytes, expiry: Expiry) {
    match expiry {
        Expiry::At(deadline) if deadline <= overlay.now() => _ = overlay.remove(key),
        _ => overlay.retime(key, expiry),
    }
}

pub(super) fn expire(overlay: &mut Overlay<'_>, command: &Command) -> Answer {
    let unsupported = |word| Reply::error(format!("ERR Unsupported option {}", quoted(word)));
    let options = command[3..]
        .iter()
        .map(|word| one_of(word, &["nx", "xx", "gt", "lt"]).ok_or_else(|| unsupported(word)));
    let options = options.collect::<Result<Vec<_>, _>>()?;
    if options.contains(&"nx") && options.iter().any(|option| *option != "nx") {
        return Err(Reply::error("ERR NX and XX, GT or LT options at the same time are not compatible"));
    }
    if options.contains(&"gt") && options.contains(&"lt") {
        return Err(Reply::error("ERR GT and LT options at the same time are not compatible"));
    }
    let (key, expiry) = (&command[1], plain_expiry(command)?);
    let Some(old) = overlay.get(key).map(|item| item.expiry) else { return Ok(false.into()) };
    let now = overlay.now();
    let [old, new] = [old, expiry].map(|expiry| expiry.deadline(now, None).unwrap_or(u64::MAX));
    let holds = options.iter().all(|option| match *option {
        "nx" => old == u64::MAX,
        "xx" => old != u64::MAX,
        "gt" => new > old,
        _ => new < old,
    });
    if holds {
        retime(overlay, key, expiry);
    }
    Ok(holds.into())
}

pub(super) fn time_left(overlay: &mut Overlay<'_>, command: &Command) -> Answer {
    let Some(expiry) = overlay.get(&command[1]).map(|item| item.expiry) else {
        return Ok(Reply::Integer(-2));
    };
    let now = overlay.now();
    let Some(deadline) = expiry.deadline(now, None) else { return Ok(Reply::Integer(-1)) };
    let ms = if command.name().ends_with("ttl") { deadline.saturating_sub(now) } else { deadline } as i64;
    Ok(Reply::Integer(if command.name().starts_with('p') { ms } else { (ms + 500) / 1000 }))
}

pub(super) fn persist(overlay: &mut Overlay<'_>, command: &Command) -> Answer {
    let expires = overlay.get(&command[1]).is_some_and(|item| item.expiry != Expiry::Never);
    overlay.retime(&command[1], Expiry::Never);
    Ok(expires.into())
}
