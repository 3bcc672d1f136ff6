//! `FLUSHDB` and `FLUSHALL`: one write that deletes all keys, or many if the flush may be split.

use std::time::Instant;

use quorate_client::internal::{Deletion, FirstEntry};
use quorate_client::{Condition, Entry, Error, ErrorKind, KeyRange, Reason};
use quorate_command_line::database::Database;
use quorate_protocol::limits::BATCH_MUTATIONS_MAX;

use super::key_space::{ranges, read_all};
use super::session::Failure;
use crate::redis::Splitting;
use crate::redis::commands::{Command, one_of};
use crate::redis::engine::changes::is_history_lost;
use crate::redis::engine::{Hold, User};
use crate::redis::errors::{CROSS_SLOT, FLUSH_TOO_BUSY, FLUSH_TOO_LARGE, NO_FLUSH, SYNTAX};
use crate::redis::proxy::Proxy;
use crate::redis::resp::Reply;

pub(super) async fn run(proxy: &Proxy, user: &User, command: &Command) -> Result<Reply, Failure> {
    if command.len() > 2 || command.get(1).is_some_and(|mode| one_of(mode, &["sync", "async"]).is_none()) {
        return Err(SYNTAX.into());
    }
    let is_all = command.name() == "flushall";
    if (is_all || command.database.number() == 0) && !proxy.settings.allows_flush {
        return Err(NO_FLUSH.into());
    }
    let name =
        if is_all { "FLUSHALL".into() } else { format!("FLUSHDB of database {}", command.database.number()) };
    let log = |entry: FirstEntry| proxy.log(format!("{name}: {entry}"));
    let ranges = if is_all { vec![(..).into()] } else { ranges(command.database, b"", None) };
    let deletion = Deletion::new(&user.client);
    let done = match proxy.settings.splitting {
        Splitting::Allowed => in_parts(&deletion, ranges, log).await,
        Splitting::Forbidden => {
            at_once(proxy, user, &deletion, (!is_all).then_some(command.database), log).await
        }
    };
    deletion.unconfirmed().into_iter().for_each(log);
    done.map(|()| Reply::OK)
}

async fn in_parts(
    deletion: &Deletion<'_>,
    ranges: Vec<KeyRange>,
    log: impl Fn(FirstEntry),
) -> Result<(), Failure> {
    for range in ranges {
        match deletion.delete(range, &log).await {
            Err(error) if error.kind() == ErrorKind::Retryable => return Err(partly_done(&error)),
            removed => removed?,
        };
    }
    Ok(())
}

/// Deletes the keys of one moment, if none has changed since. So a write that adds a key either goes as a whole, or has
/// touched no deleted key, and stays as a whole.
async fn at_once(
    proxy: &Proxy,
    user: &User,
    deletion: &Deletion<'_>,
    database: Option<Database>,
    log: impl Fn(FirstEntry),
) -> Result<(), Failure> {
    let deadline = Instant::now() + user.client.deadline();
    let mut hold = None;
    while Instant::now() < deadline {
        let found = match find(proxy, user, database).await {
            Err(Failure::Call(error)) if is_history_lost(&error) => continue,
            found => found?,
        };
        if delete_unchanged(deletion, &found, &log).await? {
            return Ok(());
        }
        // A writer that never pauses would win each time.
        if hold.as_ref().is_none_or(Hold::is_spent) {
            drop(hold.take());
            hold = Hold::begin(user, &Vec::from_iter(found.iter().map(|entry| &entry.key[..]))).await;
        }
    }
    Err(FLUSH_TOO_BUSY.into())
}

/// The keys of one database or of all, at one moment. Fails if one write cannot take them.
async fn find(proxy: &Proxy, user: &User, database: Option<Database>) -> Result<Vec<Entry>, Failure> {
    let check = |count| match count {
        // The read has brought the layout up to date.
        _ if user.layout().is_sharded => Err(CROSS_SLOT),
        ..=BATCH_MUTATIONS_MAX => Ok(()),
        _ => Err(FLUSH_TOO_LARGE),
    };
    let mut found = Vec::new();
    let take = |page: Vec<Entry>| {
        found.extend(page);
        check(found.len()).map(|()| 0)
    };
    let changed = read_all(proxy, user, database, database.unwrap_or_default().prefix(), take).await?;
    found.retain(|entry| !changed.contains_key(&entry.key));
    found.extend(changed.into_values().flatten());
    check(found.len())?;
    Ok(found)
}

/// Returns false, and deletes nothing, if one of the keys has changed.
async fn delete_unchanged(
    deletion: &Deletion<'_>,
    found: &[Entry],
    log: impl Fn(FirstEntry),
) -> Result<bool, Failure> {
    let mut keys =
        Vec::from_iter(found.iter().map(|entry| (&entry.key[..], Some(Condition::Revision(entry.revision)))));
    let deleted = match deletion.delete_keys(&keys, &log).await {
        // Keys that regions share may take no condition.
        Err(error) if error.reason() == Reason::Other => {
            keys.iter_mut().for_each(|(_, condition)| *condition = None);
            deletion.delete_keys(&keys, &log).await
        }
        deleted => deleted,
    };
    match deleted {
        Err(error) if error.reason() == Reason::TooLarge => Err(FLUSH_TOO_LARGE.into()),
        deleted => Ok(deleted?),
    }
}

fn partly_done(error: &Error) -> Failure {
    Reply::error(format!("UNKNOWN some keys may have been removed: {error}")).into()
}
