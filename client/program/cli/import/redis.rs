//! `quorate import --from-redis`: copies the strings and hashes of a Redis, with their expiries.
//!
//! Each page of `SCAN` takes a few pipelines: for the types, the sizes, and the values. The sizes come first, so that
//! Redis never has to put much more than [`FETCH_BYTES`] into its replies. All commands only read.
//!
//! An expiry is the time to live, counted from before the request was sent. So a delay can only shorten it.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::time::{Instant, SystemTime};

use quorate_client::internal::PageSize;
use quorate_client::redis::hash;
use quorate_client::redis::resp::{Answers, Bytes, Reply};
use quorate_client::{Client, ValueKind};
use quorate_command_line::database::{Database, shown};
use quorate_command_line::escapes::escaped;
use quorate_command_line::size;
use quorate_protocol::limits::{DEADLINE_MAX, KEY_BYTES_MAX, VALUE_BYTES_MAX};
use quorate_protocol::user::is_reserved;
use serde_json::{Value as Json, json};

use super::missing_features::MissingFeatures;
use super::source::{Source, is_error};
use super::{Import, may_concern_one_line};
use crate::cli::arguments::{Format, RedisSource};
use crate::cli::exit::{Exit, Failure, printed, say, say_for_now, say_progress};
use crate::cli::lines::{Attributes, Pair};
use crate::cli::safety::count;
use crate::cli::{output, without_proxy};

/// About how many keys a page of `SCAN` has at first, and at most. The longest names must still fit into one reply.
const PAGE_KEYS_FIRST: usize = 500;
const PAGE_KEYS_MAX: usize = 5000;

/// A pipeline asks for no further values once they have this size.
const FETCH_BYTES: usize = 4 << 20;

/// The most fields of a copied hash. With more, the field names alone would not fit into a value.
const FIELDS_MAX: usize = VALUE_BYTES_MAX / 2;

/// A hash that takes more memory in Redis does not fit a value, however small its fields are.
const HASH_MEMORY_MAX: usize = 64 << 20;

/// How many skipped keys the report names for each reason, and how many bytes of each name it shows.
const EXAMPLE_KEYS_MAX: usize = 3;
const NAME_BYTES_MAX: usize = 60;

/// Modules of Redis bring their own types. With this many reasons, further types are counted together.
const REASONS_MAX: usize = 64;

#[cfg(feature = "redis")]
const IS_COMMAND: Option<fn(&str) -> bool> = Some(crate::redis::is_command);
#[cfg(not(feature = "redis"))]
const IS_COMMAND: Option<fn(&str) -> bool> = None;

const TOO_LARGE: &str = "value over 1 MiB";
const GONE: &str = "expired or deleted";

pub(in crate::cli) async fn run(
    client: &Client,
    url: &str,
    options: &RedisSource,
    skip_bad: bool,
    database: Option<Database>,
    format: Format,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let source = Source::open(url, options, skip_bad, database, client.deadline()).await?;
    let mut copier = Copier { source, skip_bad, skipped: BTreeMap::new(), has_field_expiries: true };
    if options.dry_run {
        return copier.report_compatibility(format, out).await;
    }
    let mut import = Import::new(client);
    let copy = async |import: &mut Import<'_>| {
        let write = async |pair| {
            import.add(0, pair).await;
            import.failed.is_none()
        };
        copier.all(write).await
    };
    let ended = import.run(copy).await?;
    say_for_now("");
    let printed = printed(copier.report(&import, format, out), out);
    let failure = match (import.failed, ended) {
        (Some((_, key, error)), _) if may_concern_one_line(&error) => Failure::of_call(
            &error,
            format!("the cluster refuses the key {}: {error}", shown(&key[..key.len().min(NAME_BYTES_MAX)])),
        ),
        (Some((.., error)), _) => Failure::of_call(&error, super::reason(&error)),
        (None, None) => Failure::new(Exit::Stopped, "stopped by a signal"),
        (None, Some(Err(failure))) => failure,
        (None, Some(Ok(()))) => return copier.check_complete().and(printed),
    };
    Err(failure.reworded(|message| format!("{message}; not all keys are copied: run the import again")))
}

struct Copier {
    source: Source,
    /// Whether the user accepts that keys stay behind.
    skip_bad: bool,
    /// For each reason: how many keys were skipped, and the names of the first.
    skipped: BTreeMap<String, (u64, Vec<String>)>,
    /// False once the source has shown that it does not know expiries of fields, as before Redis 7.4.
    has_field_expiries: bool,
}

/// What an import would write.
struct Size {
    keys: u64,
    bytes: u64,
}

struct Key {
    name: Bytes,
    is_hash: bool,
    /// The approximate size of the key's value.
    bytes: usize,
}

impl Copier {
    /// Says whether applications can switch from the source to the proxy. This needs no cluster.
    async fn report_compatibility(mut self, format: Format, out: &mut impl Write) -> Result<(), Failure> {
        let is_known = IS_COMMAND.ok_or_else(without_proxy)?;
        let missing = MissingFeatures::ask(&mut self.source, is_known).await?;
        let mut keys = 0;
        let mut bytes = 0;
        let tally = async |pair: Pair| {
            (keys, bytes) = (keys + 1, bytes + (pair.key.len() + pair.value.len()) as u64);
            true
        };
        self.all(tally).await?;
        say_for_now("");
        if missing.has_sentinel {
            say("PUBLISH and SUBSCRIBE are ignored: only Sentinel's channel is in use");
        }
        self.skipped.remove(GONE);
        let fits = missing.text().is_empty() && self.check_complete().is_ok();
        let printed = self.print_compatibility(&missing, fits, Size { keys, bytes }, format, out);
        match fits {
            true => Ok(printed?),
            false => Err(Failure::new(Exit::Refused, "applications cannot switch yet: the report says why")),
        }
    }

    fn print_compatibility(
        &self,
        missing: &MissingFeatures,
        fits: bool,
        Size { keys, bytes }: Size,
        format: Format,
        out: &mut impl Write,
    ) -> io::Result<()> {
        let obstacles = missing.text();
        let skipped = self.skipped();
        if format == Format::Json {
            let json = json!({ "fits": fits, "commands": missing.commands, "eviction": missing.eviction, "keys": keys,
                "bytes": bytes, "skipped": skipped, "reasons": self.reasons() });
            return writeln!(out, "{json}");
        }
        let verdict = match fits {
            true => {
                "you can switch: the proxy has every command that this Redis has counted\n\
                     not checked: options, scripts, and flushes of database 0 (see --allow-flush)"
            }
            false => "do not switch yet",
        };
        writeln!(
            out,
            "{verdict}\n{obstacles}would write {} with {}, and skip {skipped}",
            count(keys, "key"),
            size::text(bytes)
        )?;
        self.list_skipped(out)
    }

    /// Fails if keys that Redis still has were not copied, unless the user accepts that.
    fn check_complete(&self) -> Result<(), Failure> {
        let left_behind = self.skipped() - self.gone();
        if left_behind == 0 || self.skip_bad {
            return Ok(());
        }
        let keys = count(left_behind, "key");
        let message =
            format!("{keys} cannot be copied, and all others are written: accept that with --skip-bad");
        Err(Failure::new(Exit::WrongUse, message))
    }

    /// Reads all keys, until `take` returns false.
    async fn all(&mut self, mut take: impl AsyncFnMut(Pair) -> bool) -> Result<(), Failure> {
        let mut cursor = Bytes::from("0");
        let mut read = 0;
        let mut shown_at = Instant::now();
        let mut page_size = PageSize::new(PAGE_KEYS_FIRST, PAGE_KEYS_MAX);
        loop {
            let began = Instant::now();
            let names = self.scan(&mut cursor, page_size.items()).await?;
            let page_keys = names.len();
            let keys = self.keep_strings_and_hashes(names).await?;
            let keys = self.keep_keys_that_fit(keys).await?;
            let mut bytes = 0;
            let is_last = |key: &Key| {
                bytes = bytes % FETCH_BYTES + key.bytes;
                bytes >= FETCH_BYTES
            };
            for part in keys.split_inclusive(is_last) {
                for pair in self.fetch_values(part).await? {
                    read += 1;
                    if !take(Pair { key: self.source.target.stored(&pair.key), ..pair }).await {
                        return Ok(());
                    }
                }
            }
            if cursor == "0" {
                return Ok(());
            }
            page_size.note_page(page_keys, began.elapsed(), self.source.time_max);
            say_progress(&format!("{} read, {} skipped", count(read, "key"), self.skipped()), &mut shown_at);
        }
    }

    /// Returns the keys of the next page that the cluster can hold.
    async fn scan(&mut self, cursor: &mut Bytes, keys: usize) -> Result<Vec<Bytes>, Failure> {
        self.source.ask(&[b"SCAN", cursor, b"COUNT", keys.to_string().as_bytes()]);
        let reply = self.source.answer(KEY_BYTES_MAX).await?;
        let mut names = if let Reply::Array(page) = &reply
            && let [Reply::Bulk(next), names] = &page[..]
            && let Some(names) = bulk_strings(names)
        {
            *cursor = next.clone();
            names
        } else {
            return Err(self.source.refusal("SCAN", &reply));
        };
        let target = self.source.target;
        names.retain(|name| match target.stored(name) {
            key if key.is_empty() => self.skip("empty key", name),
            key if key.len() > KEY_BYTES_MAX => self.skip("key over 4 KiB", name),
            key => {
                !is_reserved(&key) && Database::of(&key) == Some(target) || self.skip("reserved key", name)
            }
        });
        Ok(names)
    }

    /// Returns the strings and the hashes.
    async fn keep_strings_and_hashes(&mut self, names: Vec<Bytes>) -> Result<Vec<Key>, Failure> {
        names.iter().for_each(|name| self.source.ask(&[b"TYPE", name]));
        let mut keys = Vec::new();
        for name in names {
            match self.source.answer(0).await? {
                Reply::Status(kind) if kind == "string" || kind == "hash" => {
                    keys.push(Key { name, is_hash: kind == "hash", bytes: 0 });
                }
                Reply::Status(kind) if kind == "none" => _ = self.skip(GONE, &name),
                Reply::Status(_) if self.skipped.len() >= REASONS_MAX => _ = self.skip("other type", &name),
                Reply::Status(kind) => _ = self.skip(&format!("type {}", escaped(kind.as_bytes())), &name),
                other => self.skip_or_fail("TYPE", &name, &other)?,
            }
        }
        Ok(keys)
    }

    /// Returns the keys whose values may fit, with their sizes.
    async fn keep_keys_that_fit(&mut self, keys: Vec<Key>) -> Result<Vec<Key>, Failure> {
        let command = |key: &Key| if key.is_hash { "HLEN" } else { "STRLEN" };
        keys.iter().for_each(|key| self.source.ask(&[command(key).as_bytes(), &key.name]));
        let mut fitting = Vec::new();
        for key in keys {
            let length_max = if key.is_hash { FIELDS_MAX } else { VALUE_BYTES_MAX };
            match self.source.answer(0).await? {
                Reply::Integer(length) if length as usize <= length_max => {
                    fitting.push(Key { bytes: length as usize, ..key });
                }
                Reply::Integer(_) => _ = self.skip(TOO_LARGE, &key.name),
                other => self.skip_or_fail(command(&key), &key.name, &other)?,
            }
        }
        // MEMORY USAGE visits each field, so it is sent only for hashes that HLEN has shown to be small enough.
        for key in fitting.iter().filter(|key| key.is_hash) {
            self.source.ask(&[b"MEMORY", b"USAGE", &key.name, b"SAMPLES", b"0"]);
        }
        for key in fitting.iter_mut().filter(|key| key.is_hash) {
            key.bytes = match self.source.answer(0).await? {
                Reply::Integer(bytes) => bytes as usize,
                // Not every server offers the command.
                _ => VALUE_BYTES_MAX,
            };
        }
        fitting.retain(|key| key.bytes <= HASH_MEMORY_MAX || self.skip(TOO_LARGE, &key.name));
        Ok(fitting)
    }

    async fn fetch_values(&mut self, keys: &[Key]) -> Result<Vec<Pair>, Failure> {
        let now_ms = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64;
        let command = |key: &Key| if key.is_hash { "HGETALL" } else { "GET" };
        for key in keys {
            // The key may be written in between, so the earlier of two expiries counts.
            ["PTTL", command(key), "PTTL"]
                .iter()
                .for_each(|verb| self.source.ask(&[verb.as_bytes(), &key.name]));
        }
        let (mut pairs, mut hashes) = (Vec::new(), Vec::new());
        for key in keys {
            let before = self.ttl_ms().await?;
            let reply = self.source.answer(VALUE_BYTES_MAX).await?;
            let ttls_ms = [before, self.ttl_ms().await?];
            let words = bulk_strings(&reply).unwrap_or_default();
            let fields = || words.as_chunks().0.iter().map(|[name, value]| (&name[..], &value[..]));
            let (value, kind) = match &reply {
                Reply::Bulk(value) => (value.to_vec(), ValueKind::STRING),
                _ if !words.is_empty() => (hash::encode(fields()), ValueKind::HASH),
                other => {
                    self.skip_or_fail(command(key), &key.name, other)?;
                    continue;
                }
            };
            // PTTL says -1 of a key without an expiry, and -2 of one that is absent.
            let ttl_ms = ttls_ms.iter().filter_map(|ms| u64::try_from(*ms).ok()).min();
            let expires_at_ms = ttl_ms.map(|ms| (now_ms + ms).min(DEADLINE_MAX));
            let pair = Pair { key: key.name.to_vec(), value, attributes: Attributes { expires_at_ms, kind } };
            if ttls_ms.contains(&-2) {
                self.skip(GONE, &key.name);
            } else if pair.value.len() > VALUE_BYTES_MAX {
                self.skip(TOO_LARGE, &key.name);
            } else if matches!(pair.value[..], [b'H', b'Y', b'L', b'L', 0 | 1, 0, 0, 0, ..]) {
                self.skip("type hyperloglog", &key.name);
            } else if key.is_hash && self.has_field_expiries {
                let number = fields().len().to_string();
                let start = [b"HPTTL", &key.name[..], b"FIELDS", number.as_bytes()];
                self.source.ask(&start.into_iter().chain(fields().map(|field| field.0)).collect::<Vec<_>>());
                hashes.push(pair);
            } else {
                pairs.push(pair);
            }
        }
        for pair in hashes {
            match self.source.answer(0).await? {
                Reply::Array(ttls) if ttls.iter().all(|ttl| *ttl == Reply::Integer(-1)) => pairs.push(pair),
                // A field that is absent by now may just have expired.
                Reply::Array(_) => _ = self.skip("fields with TTLs", &pair.key),
                reply if is_error(&reply, "ERR unknown command") => {
                    self.has_field_expiries = false;
                    pairs.push(pair);
                }
                other => self.skip_or_fail("HPTTL", &pair.key, &other)?,
            }
        }
        Ok(pairs)
    }

    async fn ttl_ms(&mut self) -> Result<i64, Failure> {
        match self.source.answer(0).await? {
            Reply::Integer(ms @ -2..) => Ok(ms),
            other => Err(self.source.refusal("PTTL", &other)),
        }
    }

    /// Skips a key if the reply shows that the key is gone, has another type, or is too large. Fails otherwise.
    fn skip_or_fail(&mut self, command: &str, key: &[u8], reply: &Reply) -> Result<(), Failure> {
        match reply {
            Reply::Null => self.skip(GONE, key),
            Reply::Array(items) if items.is_empty() => self.skip(GONE, key),
            _ if is_error(reply, "WRONGTYPE") => self.skip("changed type", key),
            _ if *reply == Answers::TOO_LARGE => self.skip(TOO_LARGE, key),
            _ => return Err(self.source.refusal(&format!("{command} {}", shortened_key(key)), reply)),
        };
        Ok(())
    }

    /// Counts a key that is not copied. Returns false, as `retain` expects for it.
    fn skip(&mut self, reason: &str, key: &[u8]) -> bool {
        let (keys, names) = self.skipped.entry(reason.into()).or_default();
        *keys += 1;
        names.extend((names.len() < EXAMPLE_KEYS_MAX).then(|| shortened_key(key)));
        false
    }

    fn skipped(&self) -> u64 {
        self.skipped.values().map(|(keys, _)| keys).sum()
    }

    fn gone(&self) -> u64 {
        self.skipped.get(GONE).map_or(0, |(keys, _)| *keys)
    }

    fn reasons(&self) -> Json {
        self.skipped
            .iter()
            .map(|(reason, (keys, names))| json!({ "reason": reason, "count": keys, "keys": names }))
            .collect()
    }

    fn report(&self, import: &Import<'_>, format: Format, out: &mut impl Write) -> io::Result<()> {
        if format == Format::Json {
            let mut json = output::import_json(
                import.written,
                self.skipped(),
                self.gone(),
                import.client.session_token(),
            );
            json["reasons"] = self.reasons();
            return writeln!(out, "{json}");
        }
        writeln!(out, "{} written, {} skipped", count(import.written, "key"), self.skipped())?;
        self.list_skipped(out)
    }

    fn list_skipped(&self, out: &mut impl Write) -> io::Result<()> {
        self.skipped.iter().try_for_each(|(reason, (keys, names))| {
            let more = if *keys > names.len() as u64 { ", …" } else { "" };
            writeln!(out, "  {reason}: {} (\"{}\"{more})", count(*keys, "key"), names.join("\", \""))
        })
    }
}

/// Returns the items of a list, if all are strings.
fn bulk_strings(reply: &Reply) -> Option<Vec<Bytes>> {
    let Reply::Array(items) = reply else { return None };
    items.iter().map(|item| if let Reply::Bulk(bytes) = item { Some(bytes.clone()) } else { None }).collect()
}

fn shortened_key(key: &[u8]) -> String {
    let (start, rest) = key.split_at(key.len().min(NAME_BYTES_MAX));
    escaped(start) + if rest.is_empty() { "" } else { "…" }
}
