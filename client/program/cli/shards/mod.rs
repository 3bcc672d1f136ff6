//! `quorate shards`: shows the shards of the cluster, or changes them.
//!
//! The command keeps no state, so it can be killed at any time. Progress and advice go to standard error, and the
//! result to standard output.

pub(super) mod choice;
mod dry_run;
mod progress;

use std::io::Write;
use std::os::unix::ffi::OsStrExt;
use std::sync::Arc;

use quorate_client::{Client, Error, ErrorKind, Repaired, Shards, internal};
use quorate_protocol::shard::{ShardId, Slots, slot_of};
use serde_json::{Value as Json, json};

use self::progress::Progress;
use super::arguments::{Format, ShardsCommand};
use super::exit::{Exit, Failure, exit_of, printed, say};
use super::safety::{count, numbered};
use super::signals::unless_interrupted;

const RUN_AGAIN: &str = "run the same command again, which goes on where it has stopped";

pub(super) async fn run(
    client: &Client,
    command: &ShardsCommand,
    format: Format,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let progress = Arc::new(Progress::new());
    let shown = progress.clone();
    let shards = client.shards().on_progress(move |step| shown.show(step));
    let done = async { carry_out(shards, command, &progress).await.map_err(failure) };
    let done = unless_interrupted(done, RUN_AGAIN).await;
    progress.end();
    let printed = done.and_then(|(text, json)| {
        let line = if format == Format::Json { json.to_string() } else { text };
        printed(writeln!(out, "{line}"), out)
    });
    match command {
        _ if printed.is_err() || dry_run::task(command).is_some() => {}
        ShardsCommand::Add { .. } => {
            say("next, run `quorate shards rebalance`, which moves slots and their keys");
            say("after the first move, clients before 0.1.2 and batches across slots fail");
        }
        ShardsCommand::Remove { .. } => say("stop its nodes once no application has only their addresses"),
        _ => {}
    }
    if !progress.moved().is_empty() {
        say("slots have moved: make new backups of all shards");
    }
    printed
}

/// Returns the result as text and as JSON.
async fn carry_out(
    shards: Shards,
    command: &ShardsCommand,
    progress: &Progress,
) -> Result<(String, Json), Error> {
    if let Some((task, arguments, is_forced)) = dry_run::task(command) {
        let (survey, plan) = internal::dry_run(&shards.force(is_forced), &task, arguments).await?;
        return Ok(dry_run::describe(&task, &survey, &plan));
    }
    let result = match command {
        ShardsCommand::Slot { key } => {
            let slot =
                slot_of(key.as_bytes()).ok_or_else(|| internal::bad_request("a reserved key has no slot"))?;
            let shard = shards.map().await?.map_or(1, |map| map.owner(slot).shard);
            return Ok((format!("slot {slot} in shard {shard}"), json!({ "slot": slot, "shard": shard })));
        }
        ShardsCommand::Add { nodes, force, .. } => {
            let shard = shards.force(*force).add(nodes).await?;
            return Ok((format!("shard {shard} belongs to the cluster"), json!({ "shard": shard })));
        }
        ShardsCommand::Repair { restored, accept_empty, force, .. } => {
            let done = shards.force(*force).repair(restored, *accept_empty).await?;
            if !done.resumed.is_empty() {
                say("unless this is a copy, keep the old nodes stopped: they would serve");
            }
            return Ok(repaired(done));
        }
        ShardsCommand::Rebalance { force, .. } => {
            shards.force(force.force).rebalance().await?;
            "the slots are spread evenly".into()
        }
        ShardsCommand::Move { slots, to, force, .. } => {
            shards.force(force.force).move_slots(slots, *to).await?;
            format!("shard {to} has the slots")
        }
        ShardsCommand::Remove { number, force, .. } => {
            shards.force(force.force).remove(*number).await?;
            format!("shard {number} is removed")
        }
    };
    let moved = progress.moved();
    let slots = count(moved.iter().map(|finished| finished.slots.len() as u64).sum(), "slot");
    let moves = moved.iter().map(|finished| move_json(finished.from, finished.to, &finished.slots));
    Ok((format!("{result}; {slots} moved"), json!({ "moves": Json::from_iter(moves) })))
}

fn repaired(Repaired { resumed, emptied, users_copied_to, stopped, .. }: Repaired) -> (String, Json) {
    let mut text = "the shards agree, and no move is open".to_owned();
    for (what, shards) in [
        ("the users were copied to", &users_copied_to),
        ("serving again:", &resumed),
        ("no longer serving: the replaced", &stopped),
    ] {
        text.extend((!shards.is_empty()).then(|| format!("\n{what} {}", numbered("shard", shards))));
    }
    text.extend((!emptied.is_empty()).then(|| format!("\nthe keys of these slots are lost: {emptied}")));
    text.extend((!resumed.is_empty()).then_some("\nmake new backups of all shards"));
    let mut json =
        json!({ "resumed": resumed, "emptied": emptied.to_string(), "users_copied_to": users_copied_to });
    if !stopped.is_empty() {
        json["stopped"] = stopped.into();
    }
    (text, json)
}

pub(super) fn move_words(from: ShardId, to: ShardId, slots: &Slots) -> String {
    format!("{} from shard {from} to shard {to}", count(slots.len() as u64, "slot"))
}

pub(super) fn move_json(from: ShardId, to: ShardId, slots: &Slots) -> Json {
    json!({ "from": from, "to": to, "slots": slots.len(), "ranges": slots.to_string() })
}

fn failure(error: Error) -> Failure {
    match (exit_of(&error), error.kind()) {
        (Exit::WrongUse, _) | (_, ErrorKind::Refused) => error.into(),
        _ => Failure::of_call(&error, format!("{error}; see `quorate shards`, then {RUN_AGAIN}")),
    }
}
