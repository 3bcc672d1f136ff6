//! The commands on all keys. No condition covers a range, so they are not atomic, and never part of a group.

use quorate_client::{Client, Entries, Entry, ErrorKind, KeyRange, internal, starting_with};
use quorate_protocol::limits::SCAN_ITEMS_MAX;
use quorate_protocol::user::is_reserved;

use super::session::Failure;
use crate::redis::commands::pattern::{Pattern, ScanOptions, cursor_of};
use crate::redis::commands::{Command, is, one_of};
use crate::redis::engine::User;
use crate::redis::errors::{REPLY_TOO_LARGE, SYNTAX};
use crate::redis::face::Face;
use crate::redis::overlay::type_name;
use crate::redis::resp::Reply;

pub(super) async fn answer(face: &Face, user: &User, command: &Command) -> Result<Reply, Failure> {
    let client = &user.client;
    match command.name() {
        "scan" => scan(user, command).await,
        "keys" => keys(face, client, &Pattern::new(&command[1])?).await,
        "dbsize" => {
            let (mut all, mut count) = (entries(client, (..).into(), SCAN_ITEMS_MAX), 0);
            while let Some(page) = all.next_page().await {
                count += page?.entries.len();
            }
            Ok(count.into())
        }
        _ => flush(face, client, command).await,
    }
}

fn entries(client: &Client, range: KeyRange, items_per_page: usize) -> Entries {
    client.scan(range).keys_only().items_per_page(items_per_page).entries()
}

/// The keys of the entries that match.
fn matching(pattern: &Pattern, entries: impl IntoIterator<Item = Entry>) -> Result<Vec<Reply>, Reply> {
    let mut keys = Vec::new();
    for Entry { key, .. } in entries {
        if !is_reserved(&key) && pattern.matches(&key)? {
            keys.push(Reply::bulk(key));
        }
    }
    Ok(keys)
}

async fn scan(user: &User, command: &Command) -> Result<Reply, Failure> {
    let before = cursor_of(&command[1])?;
    let ScanOptions { pattern, count, of_type, .. } = ScanOptions::new(&command[2..], false)?;
    let mut range = starting_with(pattern.prefix());
    if before != 0 {
        range = internal::above(&range, &user.cursors.find(before)?);
    }
    let page = entries(&user.client, range, count).next_page().await.transpose()?;
    let (found, more) = page.map_or((Vec::new(), false), |page| (page.entries, page.more));
    let next = found.last().filter(|_| more).map_or(0, |last| user.cursors.add(before, last.key.clone()));
    let is_wanted = |entry: &Entry| of_type.is_none_or(|name| is(name, type_name(entry.kind)));
    let keys = matching(&pattern, found.into_iter().filter(is_wanted))?;
    Ok(Reply::Array(vec![Reply::bulk(next.to_string()), Reply::Array(keys)]))
}

async fn keys(face: &Face, client: &Client, pattern: &Pattern) -> Result<Reply, Failure> {
    let (mut all, mut keys, mut bytes) =
        (entries(client, starting_with(pattern.prefix()), SCAN_ITEMS_MAX), Vec::new(), 0);
    let mut held = face.counts.hold();
    while let Some(page) = all.next_page().await {
        keys.extend(matching(pattern, page?.entries)?.into_iter().inspect(|key| bytes += key.weight()));
        held.set(bytes);
        if bytes > face.counts.room() {
            return Err(REPLY_TOO_LARGE.into());
        }
    }
    Ok(Reply::Array(keys))
}

async fn flush(face: &Face, client: &Client, command: &Command) -> Result<Reply, Failure> {
    if command.len() > 2 || command.get(1).is_some_and(|mode| one_of(mode, &["sync", "async"]).is_none()) {
        return Err(SYNTAX.into());
    }
    if !face.settings.allows_flush {
        let why = "ERR this would delete all keys of the cluster, also locks and the keys of other applications: to allow \
                   it, start `quorate redis` with --allow-flush";
        return Err(Reply::error(why).into());
    }
    match client.delete_range(..).await {
        Err(error) if error.kind() == ErrorKind::Retryable => {
            Err(Reply::error(format!("UNKNOWN some keys may have been removed: {error}")).into())
        }
        removed => Ok(removed.map(|_| Reply::OK)?),
    }
}
