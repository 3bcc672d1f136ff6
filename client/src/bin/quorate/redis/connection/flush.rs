//! `FLUSHDB` and `FLUSHALL`: one write that deletes all keys, or many if the flush may be split.

use quorate_client::internal::{self, Action, Deletion, FirstEntry, Step};
use quorate_client::{Client, Condition, Entry, Error, ErrorKind, Index, KeyRange, Written};
use quorate_protocol::limits::BATCH_MUTATIONS_MAX;
use quorate_protocol::user::is_reserved;

use super::key_space::{entries, ranges};
use super::session::Failure;
use crate::redis::Splitting;
use crate::redis::commands::{Command, one_of};
use crate::redis::engine::User;
use crate::redis::errors::{CROSS_SLOT, FLUSH_TOO_LARGE, NO_FLUSH, SYNTAX};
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
        Splitting::Forbidden => at_once(user, &deletion, &ranges, log).await,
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

async fn at_once(
    user: &User,
    deletion: &Deletion<'_>,
    ranges: &[KeyRange],
    log: impl Fn(FirstEntry),
) -> Result<(), Failure> {
    let found = written_before(&user.client, ranges, Index::MAX).await?;
    // The read has brought the layout up to date.
    if user.layout().is_sharded {
        return Err(CROSS_SLOT.into());
    }
    if found.len() > BATCH_MUTATIONS_MAX {
        return Err(FLUSH_TOO_LARGE.into());
    }
    if found.is_empty() {
        return Ok(());
    }
    let keys: Vec<_> = found.iter().map(|entry| &entry.key[..]).collect();
    let written = deletion.delete_keys(&keys, log).await?;
    let flushed_at = written.iter().map(Written::revision).min().unwrap_or_default();
    delete_missed(&user.client, ranges, flushed_at).await.map_err(|error| partly_done(&error))
}

/// Deletes the keys that were created between the flush's read and its write. Otherwise half of an `MSET` could stay.
///
/// This ends, as each round either deletes keys, or finds that one was written again, and then belongs after the flush.
async fn delete_missed(client: &Client, ranges: &[KeyRange], flushed_at: Index) -> Result<(), Error> {
    loop {
        let mut missed = written_before(client, ranges, flushed_at).await?;
        if missed.is_empty() {
            return Ok(());
        }
        missed.truncate(BATCH_MUTATIONS_MAX);
        let delete = |entry: &Entry| {
            let condition = Some(Condition::Revision(entry.revision));
            internal::write_steps(
                client,
                vec![Step { key: entry.key.clone().into(), condition, action: Action::Delete }],
            )
        };
        internal::write_batches(client, &missed, |entry| &entry.key, delete).await?;
    }
}

/// The keys whose last write was before a log entry. The search ends once they are too many for one write.
async fn written_before(client: &Client, ranges: &[KeyRange], index: Index) -> Result<Vec<Entry>, Error> {
    let mut found = Vec::new();
    for range in ranges {
        let mut all = entries(client, range.clone(), BATCH_MUTATIONS_MAX + 1);
        while found.len() <= BATCH_MUTATIONS_MAX
            && let Some(page) = all.next_page().await.transpose()?
        {
            found.extend(
                page.entries.into_iter().filter(|entry| entry.revision < index && !is_reserved(&entry.key)),
            );
        }
    }
    Ok(found)
}

fn partly_done(error: &Error) -> Failure {
    Reply::error(format!("UNKNOWN some keys may have been removed: {error}")).into()
}
