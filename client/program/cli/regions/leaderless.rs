//! `get`, `set` and `delete` with `--leaderless`.

use std::io::Write;
use std::os::unix::ffi::OsStrExt;

use futures_lite::FutureExt;
use futures_lite::future::pending;
use quorate_client::internal::{join_all, no_region};
use quorate_client::leaderless::{Leaderless, Mode};
use quorate_client::{Acks, Client, Error};
use quorate_command_line::text;
use quorate_protocol::region::{REGIONS_MAX, Roster};
use serde_json::{Map, Value as Json, json};

use super::super::arguments::{Acknowledged, Arguments, Command, Format, Freshness, ReadConsistency};
use super::super::exit::{Exit, Failure, absent, printed, say};
use super::super::lines::insert_bytes;
use super::super::output::RAW_OR_JSON;
use super::super::safety::count;
use super::super::signals::unless_interrupted;
use super::super::write;
use super::access::{Access, SERVERS, file};

/// The largest file with the addresses of a region.
const SERVERS_BYTES_MAX: u64 = 4 << 10;

pub(in crate::cli) async fn run(
    arguments: &Arguments,
    token: Option<&str>,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let wrong = |message: &str| Err(Failure::new(Exit::WrongUse, message));
    let Some((w, r)) = arguments.regions.leaderless else { return wrong("--rounds needs --leaderless W,R") };
    let mode = if arguments.regions.rounds == Some(1) { Mode::OneRound } else { Mode::TwoRounds };
    let (access, is_json) = (Access::new(arguments, token)?, arguments.format == Format::Json);
    let connect = async |needed: usize| {
        let needed = if mode == Mode::TwoRounds { w.max(r) } else { needed };
        let members = members(&access, roster(&access, &arguments.servers).await?, needed).await?;
        Ok::<_, Failure>(Leaderless::new(members, w, r, mode)?)
    };
    let (key, value) = match &arguments.command {
        _ if arguments.shard.is_some() => return wrong("regions have no shards: leave out --shard"),
        Command::Get { raw: true, .. } if is_json => return wrong(RAW_OR_JSON),
        Command::Get {
            key,
            raw,
            freshness: Freshness { read: ReadConsistency::Linearizable, token: None },
        } => {
            let value = connect(r).await?.get(key.as_bytes()).await?.value;
            if is_json {
                let mut json = Map::new();
                insert_bytes(&mut json, "key", Some(key.as_bytes()));
                insert_bytes(&mut json, "value", value.as_deref());
                writeln!(out, "{}", Json::Object(json))?;
            } else if let Some(value) = &value {
                out.write_all(value).and_then(|()| out.write_all(if *raw { b"" } else { b"\n" }))?;
            }
            return value.map(drop).ok_or_else(absent);
        }
        Command::Set {
            key,
            value,
            ttl: None,
            keep_ttl: false,
            conditions,
            acknowledged,
            progress: false,
        } if matches!((conditions.get(), acknowledged), (None, Acknowledged { acks: Acks::Quorum })) => {
            (key, Some(value.as_bytes()))
        }
        Command::Delete { key: Some(key), conditions, acknowledged, .. }
            if matches!((conditions.get(), acknowledged), (None, Acknowledged { acks: Acks::Quorum })) =>
        {
            (key, None)
        }
        _ => {
            return wrong(
                "--leaderless works only with `get`, `set` and `delete` of one key, without conditions, TTLs, \
                 --acks, --progress, --read and --position",
            );
        }
    };
    let store = connect(w).await?;
    let stored = async {
        Ok(match value {
            Some(value) => store.set(key.as_bytes(), value).await?,
            None => store.delete(key.as_bytes()).await?,
        })
    };
    let stored = unless_interrupted(stored, write::LOOK).await?;
    if stored.is_superseded {
        say("superseded: a member has a write with a later timestamp, so this one has no effect");
    }
    let line = match is_json {
        true => json!({ "copies": stored.copies, "superseded": stored.is_superseded }).to_string(),
        false => format!("acknowledged by {}", count(stored.copies as u64, "member")),
    };
    printed(writeln!(out, "{line}"), out)
}

/// Returns a client of each member, once `needed` members know no newer roster. The given `roster` may be stale.
async fn members(access: &Access, mut roster: Roster, needed: usize) -> Result<Vec<Client>, Error> {
    loop {
        let members = roster.regions().map(|(_, region)| access.listed(region));
        let members = members.collect::<Result<Vec<_>, _>>()?;
        let (answered, answers) = smol::channel::bounded(REGIONS_MAX);
        let ask = async |member: &Client| {
            _ = answered
                .try_send(member.regions().roster().await.and_then(|roster| roster.ok_or_else(no_region)));
        };
        let asks = async {
            join_all(members.iter().map(ask).collect()).await;
            answered.close();
            pending().await
        };
        let is_newest = async {
            let (mut lacking, mut failure) = (needed, None);
            while lacking > 0 {
                match answers.recv().await {
                    Ok(Ok(received)) if roster.merge(&received) => return Ok(false),
                    Ok(Ok(_)) => lacking -= 1,
                    Ok(Err(error)) => _ = failure.get_or_insert(error),
                    Err(_) => return failure.map_or(Ok(true), Err),
                }
            }
            Ok(true)
        };
        if asks.or(is_newest).await? {
            return Ok(members);
        }
    }
}

/// Asks all addresses at once who the members are. They belong to several clusters, and any of those may be down.
async fn roster(access: &Access, servers: &[String]) -> Result<Roster, Failure> {
    let mut clients: Vec<_> = servers.chunks(1).map(|server| access.client(None, server)).collect();
    for directory in access.directories()? {
        let Some(file) = file(&directory, SERVERS) else { continue };
        let servers = text::read(&file, SERVERS_BYTES_MAX);
        let servers =
            servers.map_err(|why| Failure::new(Exit::WrongUse, format!("{}: {why}", file.display())))?;
        clients.push(Ok(access.client(Some(&directory), &[servers])?));
    }
    let (found, first) = smol::channel::bounded(1);
    let ask = async |client: Result<Client, Error>| {
        _ = found.try_send(client?.regions().roster().await?.ok_or_else(no_region)?);
        pending().await
    };
    let all_fail = async { join_all(clients.into_iter().map(ask).collect()).await.swap_remove(0) };
    Ok(all_fail.or(async { first.recv().await.or(Err(Error::Deadline)) }).await?)
}
