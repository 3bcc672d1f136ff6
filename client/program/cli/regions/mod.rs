//! `quorate regions`: shows the clusters that share keys, changes them, and carries their changes.
//!
//! No command keeps state, so each can be killed at any time.

mod access;
mod change;
mod conflicts;
mod findings;
pub(super) mod leaderless;
mod overview;

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::os::unix::ffi::OsStrExt;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use futures_lite::FutureExt;
use quorate_client::internal::{RegionsChange, clusters_at, join_all, lock};
use quorate_client::{Client, Error, Exchanged, Regions};
use quorate_protocol::user::{ANONYMOUS, key_of};

use self::access::Access;
use self::change::Task;
use super::arguments::{Arguments, Command, RegionsCommand};
use super::exit::{Exit, Failure, say, say_progress};
use super::safety::count;
use super::signals::StopSignals;

/// How long `add` waits for a node on this machine that no argument has named.
const DEFAULT_SERVER_WAIT: Duration = Duration::from_secs(1);

pub(super) async fn run(
    arguments: &Arguments,
    command: Option<&RegionsCommand>,
    (client, token): (&Client, Option<&str>),
    out: &mut impl Write,
) -> Result<(), Failure> {
    quorate_command_line::parent::end_with_parent();
    let (access, format) = (Access::new(arguments, token)?, arguments.format);
    let (shared_access, shown_at) = (access.clone(), Mutex::new(Instant::now()));
    let client = &starting_client(arguments, client, &access).await?;
    let regions =
        client.regions().connect_with(move |name, addresses| shared_access.region(name, addresses).map(Some));
    let regions = regions.on_progress(move |Exchanged { from, to, merged, .. }| {
        let changes = count(merged.unwrap_or_default(), "change");
        say_progress(&format!("copying from {from} to {to}: {changes}"), &mut lock(&shown_at));
    });
    match command {
        None => {
            check_one_group(client).await?;
            overview::run(&regions, format, out).await
        }
        Some(RegionsCommand::Replicate) => replicate(client, regions).await,
        Some(RegionsCommand::Conflicts { key, here, raw }) => {
            check_permission(client).await?;
            if *here {
                check_one_cluster(client).await?
            } else {
                check_one_group(client).await?
            }
            let (key, others) = (key.as_ref().map(|key| key.as_bytes()), (!here).then_some(&access));
            conflicts::run(&regions, others, (key, *raw), format, out).await
        }
        Some(RegionsCommand::Add { regions: named, prefix, keep_tombstones, conditions, dry }) => {
            let regions = keep_tombstones.iter().copied().fold(regions, Regions::keep_tombstones);
            let regions = conditions.iter().copied().fold(regions, Regions::conditions);
            let prefix = prefix.as_ref().map(|prefix| prefix.as_bytes());
            let change = RegionsChange::to_add(&regions, named.clone(), prefix).await?;
            change::run((Task::Add(named), change), dry.dry_run, format, out).await
        }
        Some(RegionsCommand::Remove { name, force, dry }) => {
            check_permission(client).await?;
            let change = RegionsChange::to_remove(&regions, name, *force).await?;
            change::run((Task::Remove(name), change), dry.dry_run, format, out).await
        }
    }
}

/// Returns the client to start from. A first `add` without `--servers` uses the first region that it names,
/// unless a region answers at the default address.
async fn starting_client(arguments: &Arguments, client: &Client, access: &Access) -> Result<Client, Error> {
    if let Command::Regions { command: Some(RegionsCommand::Add { regions, prefix: Some(_), .. }) } =
        &arguments.command
        && let ([(name, addresses), _, ..], false) = (&regions[..], arguments.has_servers)
        && !matches!(client.with_deadline(DEFAULT_SERVER_WAIT).regions().roster().await, Ok(Some(_)))
    {
        return access.region(name, addresses);
    }
    Ok(client.clone())
}

/// Refuses addresses of several clusters, as the command would be about whichever answers first.
async fn check_one_cluster(client: &Client) -> Result<(), Failure> {
    let why = "the addresses lead to different clusters: name only the nodes of one region in --servers";
    (clusters_at(client).await?.len() == 1).then_some(()).ok_or_else(|| Failure::new(Exit::WrongUse, why))
}

/// Like [`check_one_cluster`], but lets regions pass that share keys with each other.
async fn check_one_group(client: &Client) -> Result<(), Failure> {
    let clusters = clusters_at(client).await?;
    let id =
        async |client: &Client| client.regions().roster().await.map(|roster| roster.map(|roster| roster.id));
    if clusters.len() > 1
        && BTreeSet::from_iter(join_all(clusters.iter().map(id).collect()).await.into_iter().flatten()).len()
            > 1
    {
        let why = "the addresses lead to clusters that share no keys: name only the nodes of one region in --servers";
        return Err(Failure::new(Exit::WrongUse, why));
    }
    Ok(())
}

/// Reads a key that only administrators may read, so that any other user learns at once which permission it lacks.
async fn check_permission(client: &Client) -> Result<(), Error> {
    client.get(key_of(ANONYMOUS)).await.map(drop)
}

/// Runs the replicator until a signal. Prints a line only when a link begins to work, or fails in a new way.
async fn replicate(client: &Client, regions: Regions) -> Result<(), Failure> {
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
        // The nodes may start after their replicator.
        let checked = async {
            check_permission(client).await?;
            check_one_cluster(client).await
        };
        checked.await.or_else(|failure| if failure.exit == Exit::Later { Ok(()) } else { Err(failure) })?;
        match regions.exchange().await? {}
    };
    let mut stop = StopSignals::new()?;
    let stopped = async {
        stop.asked().await;
        Ok(())
    };
    stopped.or(sends).await
}
