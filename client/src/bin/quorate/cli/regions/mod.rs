//! `quorate regions`: shows the clusters that share keys, changes them, and carries their changes.
//!
//! No command keeps state, so each can be killed at any time.

mod access;
mod conflicts;
pub(super) mod leaderless;
mod overview;

use std::collections::BTreeMap;
use std::io::Write;
use std::os::unix::ffi::OsStrExt;
use std::sync::Mutex;
use std::time::Instant;

use futures_lite::FutureExt;
use quorate_client::internal::lock;
use quorate_client::{Client, Error, ErrorKind, Exchanged, Regions};
use quorate_protocol::user::{ANONYMOUS, key_of};
use serde_json::json;

use self::access::Access;
use super::arguments::{Arguments, Format, RegionsCommand};
use super::exit::{Exit, Failure, exit_of, printed, say, say_for_now, say_progress};
use super::safety::{count, numbered};
use super::signals::{StopSignals, unless_interrupted};

const RUN_AGAIN: &str = "see `quorate regions`, and run the command again";

pub(super) async fn run(
    arguments: &Arguments,
    command: Option<&RegionsCommand>,
    (client, token): (&Client, Option<&str>),
    out: &mut impl Write,
) -> Result<(), Failure> {
    quorate_command_line::parent::end_with_parent();
    let (access, format) = (Access::new(arguments, token)?, arguments.format);
    let (its, shown_at) = (access.clone(), Mutex::new(Instant::now()));
    let regions = client.regions().connect_with(move |name, addresses| its.region(name, addresses).map(Some));
    let regions = regions.on_progress(move |Exchanged { from, to, merged, .. }| {
        let changes = count(merged.unwrap_or_default(), "change");
        say_progress(&format!("copying from {from} to {to}: {changes}"), &mut lock(&shown_at));
    });
    let (text, json, advice) = match command {
        None => return overview::run(&regions, format, out).await,
        Some(RegionsCommand::Exchange) => return exchange(client, regions).await,
        Some(RegionsCommand::Conflicts { key, here, raw }) => {
            check_right(client).await?;
            let (key, others) = (key.as_ref().map(|key| key.as_bytes()), (!here).then_some(&access));
            return conflicts::run(&regions, others, (key, *raw), format, out).await;
        }
        Some(RegionsCommand::Add { regions: named, prefix, keep_tombstones }) => {
            let regions = keep_tombstones.iter().copied().fold(regions, Regions::keep_tombstones);
            change(regions.add(named.clone(), prefix.as_ref().map(|prefix| prefix.as_bytes()))).await?;
            let names: Vec<_> = named.iter().map(|(name, _)| name).collect();
            let advice = "each region needs a running `quorate regions exchange`, which sends its changes";
            (format!("added {}", numbered("region", &names)), json!({ "added": names }), advice.to_owned())
        }
        Some(RegionsCommand::Remove { name, force }) => {
            check_right(client).await?;
            change(regions.remove(name, *force)).await.map_err(|failure| match failure.exit {
                Exit::Later if !force => Failure::new(
                    Exit::Later,
                    format!("{}; if {name} is lost for good, add --force", failure.message),
                ),
                _ => failure,
            })?;
            let advice = match force {
                true => format!("if {name} was away and comes back, run this again with its --servers"),
                false => format!("{name} keeps its keys, as an ordinary cluster: stop its exchange"),
            };
            (format!("removed region {name}"), json!({ "removed": name }), advice)
        }
    };
    printed(writeln!(out, "{}", if format == Format::Json { json.to_string() } else { text }), out)?;
    say(advice);
    Ok(())
}

/// Only administrators may read this key, so any other user is told at once which right it lacks.
async fn check_right(client: &Client) -> Result<(), Error> {
    client.get(key_of(ANONYMOUS)).await.map(drop)
}

async fn change(change: impl Future<Output = Result<(), Error>>) -> Result<(), Failure> {
    let failure = |error: Error| match error.kind() {
        ErrorKind::Refused => error.into(),
        _ => Failure::new(exit_of(&error), format!("{error}; {RUN_AGAIN}")),
    };
    let done = unless_interrupted(async { change.await.map_err(failure) }, RUN_AGAIN).await;
    say_for_now("");
    done
}

/// Runs until a signal. It speaks only when a link begins to work, or to fail in another way.
async fn exchange(client: &Client, regions: Regions) -> Result<(), Failure> {
    let links = Mutex::new(BTreeMap::new());
    let regions = regions.on_progress(move |&Exchanged { from, to, merged, .. }| {
        let state = merged.err().map(Error::kind);
        match (lock(&links).insert(to.to_owned(), state), merged) {
            (before, _) if before == Some(state) => {}
            (_, Err(error)) if to.is_empty() => say(format_args!("waiting for --servers: {error}")),
            (_, Err(error)) => say(format_args!("cannot send from {from} to {to}, trying again: {error}")),
            (None, Ok(_)) => say(format_args!("sending from {from} to {to}")),
            (Some(_), Ok(_)) => say(format_args!("sending from {from} to {to} again")),
        }
    });
    let sends = async {
        // The nodes may start after their exchange.
        check_right(client)
            .await
            .or_else(|its| if exit_of(&its) == Exit::Later { Ok(()) } else { Err(its) })?;
        match regions.exchange().await? {}
    };
    let mut stop = StopSignals::new()?;
    let stopped = async {
        stop.asked().await;
        Ok(())
    };
    stopped.or(sends).await
}
