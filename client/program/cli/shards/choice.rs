//! Chooses the shard that a command talks to.

use std::os::unix::ffi::OsStrExt;

use quorate_client::internal::{self, Depth};
use quorate_client::{Client, ErrorKind};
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
    let is_change = !matches!(
        command,
        Command::Members(MembersArguments { change: None, .. }) | Command::Quorum { quorum: None, .. }
    );
    match shard {
        Some(shard)
            if is_about_one || matches!(command, Command::Users(UsersArguments { change: None, .. })) =>
        {
            return Ok(client.shards().client_of(shard).await?);
        }
        Some(_) => {
            let message =
                "--shard has no effect on this command, which finds its shards itself: leave it out";
            return Err(Failure::new(Exit::WrongUse, message));
        }
        None if is_about_one && is_change && internal::servers(client).len() > 1 => {
            let chosen = only_one(client).await;
            // A survey needs the leader, but a follower can pass this command on.
            let goes_on = matches!(
                (command, &chosen),
                (Command::HandOver { .. }, Err(Failure { exit: Exit::Later, .. }))
            ) && internal::is_one_cluster(&client.with_deadline(client.deadline() / 4)).await;
            if !goes_on {
                return chosen;
            }
        }
        // The command is needed most when nodes fail, so it goes on without an answer.
        None if is_about_one => {
            let own = internal::own_report(&client.with_deadline(client.deadline() / 4)).await;
            if let Some(own) = own.ok().filter(|own| own.state.is_some()) {
                say_which(own.shard);
            }
        }
        None => {}
    }
    Ok(client.clone())
}

/// Returns a client of the one cluster that all addresses lead to. A change must not go to whichever answers first.
async fn only_one(client: &Client) -> Result<Client, Failure> {
    let survey = match internal::survey(client, Depth::Named).await {
        // The nodes will refuse the command in the same words.
        Err(error) if error.kind() == ErrorKind::Refused => return Ok(client.clone()),
        survey => survey?,
    };
    let why = match (&survey.seen[..], survey.unexplained().next()) {
        ([only], _) if only.state().is_none() && only.shard() == 1 => {
            return Ok(internal::client_at(client, only));
        }
        ([only], None) => {
            say_which(only.shard());
            return Ok(internal::client_at(client, only));
        }
        ([only], Some(silent)) => {
            format!(
                "{} does not answer, and is not a known node of shard {}",
                silent.addresses[0],
                only.shard()
            )
        }
        _ => "the addresses lead to different clusters".into(),
    };
    let advice = "choose a shard with --shard N, or name only the nodes of one cluster in --servers";
    Err(Failure::new(Exit::WrongUse, format!("{why}: {advice}")))
}

fn say_which(shard: ShardId) {
    say(format_args!("this is about shard {shard}; --shard N chooses another"));
}

/// Tells all shards the addresses of the new members, if the command has changed those of a shard.
pub(in crate::cli) async fn spread_members(chosen: &Client, command: &Command) {
    let shards = chosen.shards();
    if matches!(command, Command::Members(MembersArguments { change: Some(_), dry_run: false }))
        && matches!(shards.map().await, Ok(Some(_)))
        && let Err(error) = shards.spread().await
    {
        say(format_args!("not all shards know the new members: {error}"));
        say("when all shards are up, run `quorate shards repair HOST:PORT` with an address of this shard");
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
