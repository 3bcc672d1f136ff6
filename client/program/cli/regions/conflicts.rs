//! Prints the writes that have lost a conflict between regions.

use std::collections::BTreeSet;
use std::io::Write;
use std::time::{Duration, SystemTime};

use quorate_client::internal::{self, join_all, no_region};
use quorate_client::{Error, Regions};
use quorate_command_line::database;
use quorate_command_line::duration;
use quorate_command_line::escapes::escaped;
use quorate_command_line::size;
use quorate_protocol::region::{Conflict, Region, Roster, Stamp};
use serde_json::{Map, Value as Json};

use super::super::arguments::Format;
use super::super::exit::{Exit, Failure, say};
use super::super::lines::insert_bytes;
use super::super::output::{RAW_OR_JSON, table};
use super::access::Access;

/// How much of a value the table shows.
const SHOWN_BYTES: usize = 40;

/// Prints the conflicts of all regions that answer, or without `all` only those of the region in `--servers`.
pub(super) async fn run(
    regions: &Regions,
    all: Option<&Access>,
    (key, is_raw): (Option<&[u8]>, bool),
    format: Format,
    out: &mut impl Write,
) -> Result<(), Failure> {
    if is_raw && format == Format::Json {
        return Err(Failure::new(Exit::WrongUse, RAW_OR_JSON));
    }
    let roster = regions.roster().await?.ok_or_else(no_region)?;
    let ask = async |access: &Access, region: &Region| {
        let asked = async { access.listed(region)?.regions().conflicts().await };
        asked.await.map_err(|error| internal::of_region(error, &region.name))
    };
    let answers = match all {
        Some(access) => join_all(roster.regions().map(|(_, region)| ask(access, region)).collect()).await,
        None => vec![regions.conflicts().await],
    };
    let (mut found, mut seen): (Vec<_>, _) = (answers.iter().flatten().flatten().collect(), BTreeSet::new());
    found.sort_by_key(|conflict| conflict.found_at);
    // Several regions may have recorded the same conflict.
    found.retain(|conflict| {
        key.is_none_or(|key| key == conflict.lost.key)
            && seen.insert((&conflict.lost.key, conflict.lost.rank()))
    });
    let complete = answers.iter().find_map(|answer| answer.as_ref().err()).map_or(Ok(()), |error: &Error| {
        Err(Failure { message: format!("{error}; its conflicts are missing"), ..error.clone().into() })
    });
    match format {
        Format::Json => found.iter().try_for_each(|conflict| writeln!(out, "{}", json(conflict, &roster)))?,
        Format::Text if is_raw => {
            let Some((value, bytes)) =
                found.iter().rev().find_map(|conflict| Some((value(conflict)?, conflict.lost_bytes)))
            else {
                return complete.and(Err(Failure::new(Exit::Absent, "no lost value of this key is kept")));
            };
            out.write_all(value)?;
            if value.len() < bytes as usize {
                say(format_args!("only the first {} of its {bytes} bytes are kept", value.len()));
            }
        }
        Format::Text if found.is_empty() => writeln!(out, "no conflict is kept")?,
        Format::Text => {
            let mut table = table(["found", "key", "won", "lost", "lost value"]);
            writeln!(out, "{}", table.add_rows(found.iter().map(|conflict| row(conflict, &roster))))?;
        }
    }
    complete
}

fn row(conflict: &Conflict, roster: &Roster) -> [String; 5] {
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
    let ago = duration::text(Duration::from_secs(now.saturating_sub(conflict.found_at / 1000)));
    let lost = value(conflict).map_or("(a delete)".into(), |value| match value.len() > SHOWN_BYTES {
        true => format!("{}… ({})", escaped(&value[..SHOWN_BYTES]), size::text(conflict.lost_bytes.into())),
        false => escaped(value),
    });
    let name = |stamp: &Stamp| match writer(stamp, roster) {
        None if stamp.seat().is_none() => "(a client)".into(),
        name => name.unwrap_or("(removed)").into(),
    };
    [
        ago + " ago",
        database::shown(&conflict.lost.key),
        name(&conflict.winner),
        name(&conflict.lost.stamp),
        lost,
    ]
}

fn json(conflict: &Conflict, roster: &Roster) -> Json {
    let mut json = Map::from_iter([
        ("found_at_ms".into(), conflict.found_at.into()),
        ("won".into(), writer(&conflict.winner, roster).into()),
        ("lost".into(), writer(&conflict.lost.stamp, roster).into()),
        ("value_bytes".into(), conflict.lost_bytes.into()),
    ]);
    insert_bytes(&mut json, "key", Some(&conflict.lost.key));
    insert_bytes(&mut json, "value", value(conflict));
    json.into()
}

fn value(conflict: &Conflict) -> Option<&[u8]> {
    conflict.lost.content.as_ref().map(|content| &content.value[..])
}

fn writer<'a>(stamp: &Stamp, roster: &'a Roster) -> Option<&'a str> {
    roster
        .regions()
        .find(|(occupant, _)| Some(occupant.seat) == stamp.seat())
        .map(|(_, region)| &*region.name)
}
