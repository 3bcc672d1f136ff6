//! `quorate-server export`: prints keys of a backup as lines for `quorate import`.

mod moves;

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;

use clap::Args;
use quorate_command_line::database::Database;
use quorate_command_line::export::{Output, mark_as_failed};
use quorate_command_line::{escapes, message};
use quorate_protocol::extension::Item;
use quorate_protocol::request::{Range, RangeEnd};
use quorate_protocol::shard::{Move, Slots};
use quorate_protocol::user;

use super::input::{Input, usual_scratch};
use super::reached::Reached;
use super::warn_of;
use crate::cli::PROGRAM;
use crate::storage::disk::Disk;
use crate::storage::store::Shard;
use crate::tools::offline::archive::Before;
use crate::tools::offline::{Doubt, OfflineError, Replayed};

#[derive(Args, Debug)]
pub(in crate::cli) struct Export {
    /// The backup: a directory, a tar file, or - for standard input. Or the directory of scheduled backups.
    backup: PathBuf,
    /// Print only the keys that begin with this.
    #[arg(default_value = "", hide_default_value = true)]
    prefix: OsString,
    /// Print the keys as they were before this log entry, which 'quorate delete --prefix' or 'dump' shows. With
    /// backups by --follow, also before a time: '2027-01-02 15:04 UTC', 'yesterday 16:04 +01:00' or '2h ago'.
    #[arg(long, value_name = "INDEX|TIME", value_parser = Before::parse)]
    before: Option<Before>,
    /// Print only this database of the Redis proxy. An import puts the keys back into it.
    #[arg(long, value_name = "N")]
    database: Option<Database>,
    /// Print only the keys of these slots, such as 0-99,512. This includes slots that a shard had handed over in an
    /// unfinished move.
    #[arg(long)]
    slots: Option<Slots>,
    /// The prefix has escapes such as \xff, as 'dump' prints them.
    #[arg(long)]
    escaped: bool,
}

pub(super) fn run(export: &Export, disk: &Arc<dyn Disk>) -> Result<ExitCode, OfflineError> {
    print_keys(export, disk).inspect_err(|_| mark_as_failed())
}

fn print_keys(export: &Export, disk: &Arc<dyn Disk>) -> Result<ExitCode, OfflineError> {
    let prefix = match export.escaped {
        true => escapes::decoded(export.prefix.as_bytes()).map_err(OfflineError::WrongUse)?,
        false => export.prefix.as_bytes().to_vec(),
    };
    let prefix = export.database.unwrap_or_default().stored(&prefix);
    let given = Input::open_as_given(disk, &export.backup, &usual_scratch())?;
    let backups = given.path.clone();
    let (input, before) = given.choose(export.before)?;
    let state = Replayed::read(&*input.disk, &input.path, before)?;
    if let (Some(Before::Time(time)), None) = (export.before, &export.slots) {
        moves::refuse_time_near_move(&*input.disk, &backups, &state, time)?;
    }
    let Replayed { store, last, manifest, .. } = state;
    let reached = Reached::find(&input, Some(last + 1), export.before)?;
    let shard = store.shard();
    let printed = printed_slots(shard, export.slots.as_ref());
    if let (Some(shard), Some(asked), Some(printed)) = (shard, &export.slots, &printed)
        && !printed.covers(asked)
    {
        let lack = describe_lack(shard, &asked.without(printed));
        if printed.is_empty() {
            return Err(OfflineError::WrongUse(lack));
        }
        message::say(PROGRAM, lack);
    }
    let is_wanted = |Item { key, .. }: &Item<'_>| {
        !user::is_reserved(key) && export.database.is_none_or(|database| Database::of(key) == Some(database))
    };
    let is_printed = |item: &Item<'_>| printed.as_ref().is_none_or(|slots| slots.has_key(item.key));
    let mut out = Output::stdout()?;
    let mut count = 0u64;
    let range = Range { start: &prefix, end: RangeEnd::Prefix(&prefix) };
    for Item { key, record } in store.scan(&range).filter(is_wanted).filter(is_printed) {
        out.add_line(|line| escapes::write_line(line, key, record.value, record.deadline, record.kind.0))?;
        count += 1;
    }
    out.finish()?;
    warn_of(Doubt::load(&*input.disk, &input.path));
    if let Some(shard) = shard
        && let Some((moving, remark)) = remark_on_move(shard, export.slots.as_ref())
        && store.scan(&range).filter(is_wanted).any(|item| moving.has_key(item.key))
    {
        message::say(PROGRAM, remark);
    }
    if !export.prefix.is_empty() && store.application_keys() > 0 && store.scan(&range).next().is_none() {
        message::say(
            PROGRAM,
            format_args!(
                "no key begins with '{}', but there are others: check the prefix, which takes no wildcards, and the moment",
                export.prefix.display()
            ),
        );
    }
    let keys = if count == 1 { "key" } else { "keys" };
    let of_shard = shard.map_or_else(String::new, |shard| format!(" of shard {}", shard.id()));
    let first = manifest.checkpoint_index() + 1;
    message::say(
        PROGRAM,
        format_args!(
            "{count} {keys}{of_shard} as of entry {last}; this backup reaches back to --before {first}"
        ),
    );
    message::say(PROGRAM, format_args!("that is {}", reached.time));
    Ok(ExitCode::SUCCESS)
}

/// The slots whose keys are printed; `None` stands for all. The target of a move may have changed the keys of released
/// slots since, so their copy at the source is printed only on request.
fn printed_slots(shard: Option<&Shard>, asked: Option<&Slots>) -> Option<Slots> {
    let Some(shard) = shard else { return asked.cloned() };
    let Some(asked) = asked else { return Some(shard.owned().clone()) };
    let complete = match shard.moving() {
        Some(Move { slots, ticket: Some(_), .. }) => shard.owned().with(slots),
        _ => shard.owned().clone(),
    };
    Some(asked.common(&complete))
}

/// Says where the keys are of slots that were asked for, and that the shard did not have.
fn describe_lack(shard: &Shard, lacking: &Slots) -> String {
    let own = shard.id();
    let mut text =
        format!("shard {own} did not have the slots {lacking}: try the backups of the other shards");
    // Slots may be in no other export, and a hint without a moment would only lead back here.
    let mut losses = shard.eras().changes().rev().map(|(index, slots)| (index, slots.common(lacking)));
    if let Some((index, lost)) = losses.find(|(_, lost)| !lost.is_empty()) {
        text += &format!(
            ". If none had them at your moment, get the keys as they were when they left this shard, with --slots {lost} \
             --before {index}"
        );
    }
    text
}

/// The slots of an unfinished move that this shard did not own, and what to say if it has keys of them. Between the
/// release and the take, no shard owns them, so the exports of both would silently lack them.
fn remark_on_move(shard: &Shard, asked: Option<&Slots>) -> Option<(Slots, String)> {
    let Move { id, to, slots, ticket, .. } = shard.moving()?;
    let own = shard.id();
    let slots = asked.map_or_else(|| slots.clone(), |asked| asked.common(slots));
    let remark = match (ticket, asked) {
        (Some(_), None) => format!(
            "shard {own} had handed the slots {slots} over to shard {to}, so their keys are left out. If the export of \
             shard {to} says that it had not taken them yet, export them here with --slots {slots}"
        ),
        (Some(_), Some(_)) => format!(
            "shard {own} had handed the slots {slots} over to shard {to}, which may have newer values of their keys"
        ),
        (None, None) if *to == own => format!(
            "shard {own} had not taken the slots {slots} from shard {from} yet, so their keys are left out. If the \
             export of shard {from} lacks them too, repeat that one with --slots {slots}",
            from = id.from
        ),
        (None, _) => return None,
    };
    Some((slots, remark))
}
