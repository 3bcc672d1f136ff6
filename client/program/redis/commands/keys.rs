//! The commands on keys of any type.

use super::{Answer, Command};
use crate::redis::overlay::{Overlay, type_name};
use crate::redis::resp::Reply;

pub(super) fn delete(overlay: &mut Overlay<'_>, command: &Command) -> Answer {
    Ok(command.keys().filter(|key| overlay.discard(key)).count().into())
}

pub(super) fn exists(overlay: &mut Overlay<'_>, command: &Command) -> Answer {
    Ok(command.keys().filter(|key| overlay.get(key).is_some()).count().into())
}

pub(super) fn type_of(overlay: &mut Overlay<'_>, command: &Command) -> Answer {
    Ok(Reply::Status(overlay.get(&command[1]).map_or("none", |item| type_name(item.value.kind())).into()))
}

pub(super) fn rename(overlay: &mut Overlay<'_>, command: &Command) -> Answer {
    let old = &command[1];
    let new = &command[2];
    let only_new = command.name() == "renamenx";
    overlay.get(old).ok_or(Reply::error("ERR no such key"))?;
    let moves = old != new && !(only_new && overlay.get(new).is_some());
    if moves && let Some(item) = overlay.remove(old) {
        overlay.put(new, item);
    }
    Ok(if only_new { moves.into() } else { Reply::OK })
}
