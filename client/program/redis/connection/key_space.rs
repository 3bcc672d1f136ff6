//! The commands that read the names of a database's keys. No condition covers a range, so they are never part of a group.

use std::collections::HashSet;
use std::hash::{BuildHasher, RandomState};
use std::time::Instant;

use quorate_client::internal;
use quorate_client::{Client, Entries, Entry, KeyRange, starting_with};
use quorate_command_line::database::{Database, NAMESPACE};
use quorate_protocol::limits::SCAN_ITEMS_MAX;
use quorate_protocol::request::{Range, RangeEnd};
use quorate_protocol::user::is_reserved;

use super::flush;
use super::session::Failure;
use crate::redis::Splitting;
use crate::redis::commands::pattern::{Pattern, ScanOptions, cursor_of};
use crate::redis::commands::{Command, is};
use crate::redis::engine::User;
use crate::redis::engine::changes::{self, Changes, Span};
use crate::redis::errors::{REPLY_TOO_LARGE, TOO_BUSY};
use crate::redis::overlay::type_name;
use crate::redis::proxy::Proxy;
use crate::redis::resp::Reply;

/// The first key above those that begin with [`NAMESPACE`].
const AFTER_NAMESPACE: &[u8] = b"\xffredis0";

pub(super) async fn answer(proxy: &Proxy, user: &User, command: &Command) -> Result<Reply, Failure> {
    match command.name() {
        "scan" => scan(user, command).await,
        "keys" => {
            let pattern = Pattern::new(&command[1])?;
            until_at_one_moment(user, async || keys(proxy, user, command.database, &pattern).await).await
        }
        "dbsize" => until_at_one_moment(user, async || count(proxy, user, command.database).await).await,
        _ => flush::run(proxy, user, command).await,
    }
}

/// The keys of a database that begin with `prefix`, and follow the stored key `after`. Database 0 has a gap for the others.
pub(super) fn ranges(database: Database, prefix: &[u8], after: Option<&[u8]>) -> Vec<KeyRange> {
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

/// The names of the entries that match.
fn matching(
    database: Database,
    pattern: &Pattern,
    entries: impl IntoIterator<Item = Entry>,
) -> Result<Vec<Vec<u8>>, Reply> {
    let mut keys = Vec::new();
    for Entry { key, .. } in entries {
        let name = &key[database.prefix().len()..];
        if !is_reserved(&key) && pattern.matches(name)? {
            keys.push(name.to_vec());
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
    Ok(Reply::Array(vec![Reply::bulk(next.to_string()), keys.into_iter().map(Reply::bulk).collect()]))
}

async fn keys(proxy: &Proxy, user: &User, database: Database, pattern: &Pattern) -> Result<Reply, Failure> {
    let mut names = Vec::new();
    let mut bytes = 0;
    let take = |page| {
        let found = matching(database, pattern, page)?;
        bytes += found.iter().map(|name| size_of::<Reply>() + name.len()).sum::<usize>();
        names.extend(found);
        Ok(bytes)
    };
    let changed = read_all(proxy, user, Some(database), &database.stored(&pattern.prefix()), take).await?;
    if !changed.is_empty() {
        names.retain(|name| !changed.contains_key(&database.stored(name)[..]));
        names.extend(matching(database, pattern, changed.into_values().flatten())?);
        names.sort();
    }
    Ok(names.into_iter().map(Reply::bulk).collect())
}

async fn count(proxy: &Proxy, user: &User, database: Database) -> Result<Reply, Failure> {
    // A change does not say whether its key was counted already. A hash of each key is enough to find that out.
    let hasher = RandomState::new();
    let mut counted = (proxy.settings.splitting == Splitting::Forbidden).then(Vec::new);
    let mut count = 0;
    let take = |page: Vec<Entry>| {
        count += page.len();
        // Without the hashes, the count is still right if no key changes.
        if count * size_of::<u64>() > proxy.counts.room() {
            counted = None;
        }
        let Some(counted) = &mut counted else { return Ok(0) };
        counted.extend(page.iter().map(|entry| hasher.hash_one(&entry.key)));
        Ok(size_of_val(&counted[..]))
    };
    let changed = read_all(proxy, user, Some(database), database.prefix(), take).await?;
    if !changed.is_empty() {
        let hashes: HashSet<_> = changed.keys().map(|key| hasher.hash_one(key)).collect();
        count -= counted.ok_or(TOO_BUSY)?.iter().filter(|hash| hashes.contains(hash)).count();
        count += changed.values().flatten().count();
    }
    Ok(count.into())
}

/// Repeats a read while the nodes lack the changes between its requests. The next time there may be none.
async fn until_at_one_moment(
    user: &User,
    read: impl AsyncFn() -> Result<Reply, Failure>,
) -> Result<Reply, Failure> {
    let deadline = Instant::now() + user.client.deadline();
    while Instant::now() < deadline {
        match read().await {
            Err(Failure::Call(error)) if changes::is_history_lost(&error) => {}
            reply => return reply,
        }
    }
    Err(TOO_BUSY.into())
}

/// Reads the stored keys that begin with `start`, of one database or of all. `take` gets each page, and returns how many
/// bytes it holds by then.
///
/// Returns the changes that bring all pages to one moment; none if the read may be split, or spans shards.
pub(super) async fn read_all(
    proxy: &Proxy,
    user: &User,
    database: Option<Database>,
    start: &[u8],
    mut take: impl FnMut(Vec<Entry>) -> Result<usize, Reply>,
) -> Result<Changes, Failure> {
    let is_atomic = proxy.settings.splitting == Splitting::Forbidden;
    let is_in_database =
        |key: &[u8]| Database::of(key).is_some_and(|own| database.is_none_or(|wanted| wanted == own));
    let is_wanted = |key: &[u8]| key.starts_with(start) && is_in_database(key) && !is_reserved(key);
    let mut span = Span::default();
    let mut held = proxy.counts.hold();
    let all = starting_with(start);
    // A page may run through the gap of database 0, so that a small cluster takes only one request.
    let mut rest = is_in_database(start).then(|| all.clone());
    while let Some(range) = rest
        && let Some(mut page) = entries(&user.client, range, SCAN_ITEMS_MAX).next_page().await.transpose()?
    {
        rest = match page.entries.last() {
            _ if !page.more => None,
            Some(last) if database == Some(Database::default()) && last.key.starts_with(NAMESPACE) => {
                Some(Range { start: AFTER_NAMESPACE, end: RangeEnd::Prefix(start) }.into())
            }
            last => last.map(|last| internal::above(&all, &last.key)),
        };
        span.extend_to(page.token);
        page.entries.retain(|entry| is_wanted(&entry.key));
        let bytes = take(page.entries)?;
        held.set(bytes);
        if bytes > proxy.counts.room() {
            return Err(REPLY_TOO_LARGE.into());
        }
    }
    // The read has brought the layout up to date.
    if !is_atomic || !span.has_entries() || changes::spans_shards(&user.layout(), start) {
        return Ok(Changes::new());
    }
    let mut changed = changes::of_prefix(&user.client, &user.layout(), start, span).await?;
    changed.retain(|key, _| is_wanted(key));
    Ok(changed)
}
