//! Chooses the shard that a command talks to.

use std::os::unix::ffi::OsStrExt;

use quorate_client::{Client, internal};
use quorate_protocol::shard::{ShardId, Slot, slot_of};

use super::super::arguments::{Command, MembersArguments, UsersArguments};
use super::super::exit::{Exit, Failure, say};

/// Returns the client for a command: that of the shard which `--shard` names, or else `client` itself.
pub(in crate::cli) async fn choose(
    client: &Client,
    shard: Option<ShardId>,
    command: &Command,
) -> Result<Client, Failure> {
    let is_about_one = matches!(
        command,
        Command::Members(_) | Command::Quorum { .. } | Command::HandOver { .. } | Command::Admit { .. }
    );
    match shard {
        Some(shard) if is_about_one || matches!(command, Command::Users(UsersArguments { change: None })) => {
            return Ok(client.shards().client_of(shard).await?);
        }
        Some(_) => {
            let message =
                "--shard has no effect on this command, which finds its shards itself: leave it out";
            return Err(Failure::new(Exit::WrongUse, message));
        }
        // The command is needed most when nodes fail, so it goes on without an answer.
        None if is_about_one => {
            let own = internal::own_report(&client.with_deadline(client.deadline() / 4)).await;
            if let Some(own) = own.ok().filter(|own| own.state.is_some()) {
                say(format_args!("this is about shard {}; --shard N chooses another", own.shard));
            }
        }
        None => {}
    }
    Ok(client.clone())
}

/// Tells all shards the addresses of the new members, if the command has changed those of a shard.
pub(in crate::cli) async fn spread_members(chosen: &Client, command: &Command) {
    let shards = chosen.shards();
    if matches!(command, Command::Members(MembersArguments { change: Some(_) }))
        && matches!(shards.map().await, Ok(Some(_)))
        && let Err(error) = shards.spread().await
    {
        say(format_args!("not all shards know the new members: {error}; run `quorate shards repair` later"));
    }
}

/// Runs a command, and once more if it has failed only because it began at a shard that does not have its key. Such
/// a shard usually sends the client on, but cannot without a quorum.
pub(in crate::cli) async fn at_owner<T>(
    client: &Client,
    command: &Command,
    mut run: impl AsyncFnMut() -> Result<T, Failure>,
) -> Result<T, Failure> {
    let done = run().await;
    let is_later = matches!(done, Err(Failure { exit: Exit::Later, .. }));
    // Without the id of its cluster, the client has met no node that could tell a map.
    let Some(slot) = slot(command).filter(|_| is_later && client.known_nodes().0.is_some()) else {
        return done;
    };
    let (router, brief) = (internal::router(client), client.with_deadline(client.deadline() / 4));
    let own = if router.map().is_none() { internal::own_report(&brief).await.ok() } else { None };
    let Some(shard) = router.map().map(|map| map.owner(slot).shard) else { return done };
    let done = if own.is_some_and(|own| own.shard != shard) { run().await } else { done };
    done.map_err(|failure| match failure.exit {
        Exit::Later => Failure::new(Exit::Later, format!("shard {shard}: {}", failure.message)),
        _ => failure,
    })
}

/// The slot of a command's only key. A watch needs no quorum to be sent on.
fn slot(command: &Command) -> Option<Slot> {
    match command {
        Command::Set { key, .. }
        | Command::Get { key, .. }
        | Command::Delete { key: Some(key), .. }
        | Command::Ttl { key, .. }
        | Command::Increment { key, .. }
        | Command::Cas { key, .. } => slot_of(key.as_bytes()),
        Command::Lock(lock) => slot_of(lock.name.as_bytes()),
        _ => None,
    }
}
