//! The commands on all keys of a database. No condition covers a range, so they are not atomic, and never part of a group.

use quorate_client::internal::{self, Deletion, FirstEntry};
use quorate_client::{Client, Entries, Entry, ErrorKind, KeyRange};
use quorate_command_line::database::{Database, NAMESPACE};
use quorate_protocol::limits::SCAN_ITEMS_MAX;
use quorate_protocol::request::{Range, RangeEnd};
use quorate_protocol::user::is_reserved;

use super::session::Failure;
use crate::redis::commands::pattern::{Pattern, ScanOptions, cursor_of};
use crate::redis::commands::{Command, is, one_of};
use crate::redis::engine::User;
use crate::redis::errors::{NO_FLUSH, REPLY_TOO_LARGE, SYNTAX};
use crate::redis::overlay::type_name;
use crate::redis::proxy::Proxy;
use crate::redis::resp::Reply;

/// The first key above those that begin with [`NAMESPACE`].
const AFTER_NAMESPACE: &[u8] = b"\xffredis0";

pub(super) async fn answer(proxy: &Proxy, user: &User, command: &Command) -> Result<Reply, Failure> {
    let client = &user.client;
    match command.name() {
        "scan" => scan(user, command).await,
        "keys" => keys(proxy, client, command.database, &Pattern::new(&command[1])?).await,
        "dbsize" => {
            let mut count = 0;
            for range in ranges(command.database, b"", None) {
                let mut all = entries(client, range, SCAN_ITEMS_MAX);
                while let Some(page) = all.next_page().await {
                    count += page?.entries.len();
                }
            }
            Ok(count.into())
        }
        _ => flush(proxy, client, command).await,
    }
}

/// The keys of a database that begin with `prefix`, and follow the stored key `after`. Database 0 has a gap for the others.
fn ranges(database: Database, prefix: &[u8], after: Option<&[u8]>) -> Vec<KeyRange> {
    let prefix = &database.stored(prefix)[..];
    if Database::of(prefix) != Some(database) {
        return Vec::new();
    }
    let range = |start, end| {
        let range = KeyRange::from(Range { start, end });
        after.filter(|after| *after >= start).map(|after| internal::above(&range, after)).unwrap_or(range)
    };
    if !NAMESPACE.starts_with(prefix) {
        return vec![range(prefix, RangeEnd::Prefix(prefix))];
    }
    let below =
        after.is_none_or(|after| after < NAMESPACE).then(|| range(prefix, RangeEnd::Before(NAMESPACE)));
    below.into_iter().chain([range(AFTER_NAMESPACE, RangeEnd::Prefix(prefix))]).collect()
}

fn entries(client: &Client, range: KeyRange, items_per_page: usize) -> Entries {
    client.scan(range).keys_only().items_per_page(items_per_page).entries()
}

/// The keys of the entries that match.
fn matching(
    database: Database,
    pattern: &Pattern,
    entries: impl IntoIterator<Item = Entry>,
) -> Result<Vec<Reply>, Reply> {
    let mut keys = Vec::new();
    for Entry { key, .. } in entries {
        let name = &key[database.prefix().len()..];
        if !is_reserved(&key) && pattern.matches(name)? {
            keys.push(Reply::bulk(name.to_vec()));
        }
    }
    Ok(keys)
}

async fn scan(user: &User, command: &Command) -> Result<Reply, Failure> {
    let before = cursor_of(&command[1])?;
    let ScanOptions { pattern, count, of_type, .. } = ScanOptions::new(&command[2..], false)?;
    let after = (before != 0).then(|| user.cursors.find(before)).transpose()?;
    let (mut found, mut more) = (Vec::new(), false);
    for range in ranges(command.database, &pattern.prefix(), after.as_deref()) {
        if !more && let Some(page) = entries(&user.client, range, count).next_page().await.transpose()? {
            found.extend(page.entries);
            more = page.more;
        }
    }
    let next = found.last().filter(|_| more).map_or(0, |last| user.cursors.add(before, last.key.clone()));
    let is_wanted = |entry: &Entry| of_type.is_none_or(|name| is(name, type_name(entry.kind)));
    let keys = matching(command.database, &pattern, found.into_iter().filter(is_wanted))?;
    Ok(Reply::Array(vec![Reply::bulk(next.to_string()), Reply::Array(keys)]))
}

async fn keys(
    proxy: &Proxy,
    client: &Client,
    database: Database,
    pattern: &Pattern,
) -> Result<Reply, Failure> {
    let mut keys = Vec::new();
    let mut bytes = 0;
    let mut held = proxy.counts.hold();
    for range in ranges(database, &pattern.prefix(), None) {
        let mut all = entries(client, range, SCAN_ITEMS_MAX);
        while let Some(page) = all.next_page().await {
            keys.extend(
                matching(database, pattern, page?.entries)?.into_iter().inspect(|key| bytes += key.weight()),
            );
            held.set(bytes);
            if bytes > proxy.counts.room() {
                return Err(REPLY_TOO_LARGE.into());
            }
        }
    }
    Ok(Reply::Array(keys))
}

async fn flush(proxy: &Proxy, client: &Client, command: &Command) -> Result<Reply, Failure> {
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
    let deletion = Deletion::new(client);
    for range in if is_all { vec![(..).into()] } else { ranges(command.database, b"", None) } {
        let removed = deletion.delete(range, log).await;
        deletion.unconfirmed().into_iter().for_each(log);
        match removed {
            Err(error) if error.kind() == ErrorKind::Retryable => {
                return Err(Reply::error(format!("UNKNOWN some keys may have been removed: {error}")).into());
            }
            removed => removed?,
        };
    }
    Ok(Reply::OK)
}
