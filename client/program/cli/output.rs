//! Prints the results of commands.

use std::io::{self, Write};
use std::time::Duration;

use comfy_table::presets::UTF8_FULL_CONDENSED;
use comfy_table::{ContentArrangement, Table};
use quorate_client::{
    Entry, Event, LockGuard, Lookup, NodeId, Receipt, SessionToken, Ttl, WatchPosition, WriteResult, Written,
};
use quorate_command_line::duration;
use quorate_command_line::escapes::{escaped, write_line};
use quorate_protocol::shard::unmark;
use serde_json::{Map, Value as Json, json};

use super::arguments::Format;
use super::lines::{Attributes, insert_bytes};
use super::safety::{count, nodes, safety};
use super::status::COLUMNS;

pub(super) const RAW_OR_JSON: &str = "--raw cannot be used with --format json: leave out one of them";

/// Returns an empty table that fits a terminal.
pub(super) fn table(header: impl Into<comfy_table::Row>) -> Table {
    let mut table = Table::new();
    table.load_style(UTF8_FULL_CONDENSED).set_header(header);
    table.set_content_arrangement(ContentArrangement::Dynamic).set_width(COLUMNS as u16);
    table
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Kind {
    Set,
    Delete,
    /// Changes only the deadline.
    Retime,
}

/// Prints the result of a write. If its condition was not met, text output is empty, because an
/// error message follows.
pub(super) fn written(out: &mut impl Write, format: Format, kind: Kind, written: &Written) -> io::Result<()> {
    match format {
        Format::Text => {
            let absent = match (kind, written.result) {
                (_, Some(WriteResult::ConditionFailed { .. }))
                | (Kind::Retime, Some(WriteResult::Applied { existed: 0 })) => return Ok(()),
                (Kind::Delete, Some(WriteResult::Applied { existed: 0 })) => "the key was absent; ",
                _ => "",
            };
            let receipt = &written.receipt;
            let at = format!(" at index {}{}", receipt.index, in_shard(receipt));
            writeln!(out, "{absent}{}", safety(receipt, &at, &nodes(receipt.holders.iter())))
        }
        Format::Json => writeln!(out, "{}", written_json(written)),
    }
}

/// Prints which nodes have stored a write so far, and the time since the write was sent.
pub(super) fn progress(
    out: &mut impl Write,
    format: Format,
    receipt: &Receipt,
    elapsed: Duration,
) -> io::Result<()> {
    let copies = receipt.holders.len();
    match format {
        Format::Text => {
            let noun = if copies == 1 { "copy" } else { "copies" };
            let ms = elapsed.as_secs_f64() * 1e3;
            let safety = safety(receipt, &in_shard(receipt), &nodes(receipt.holders.iter()));
            writeln!(out, "{copies} {noun} after {ms:.3} ms: {safety}")
        }
        Format::Json => {
            let mut json = receipt_json(receipt);
            json["copies"] = copies.into();
            json["elapsed_us"] = (elapsed.as_micros() as u64).into();
            writeln!(out, "{json}")
        }
    }
}

/// Prints that a node is a voting member again.
pub(super) fn admitted(
    out: &mut impl Write,
    format: Format,
    node: NodeId,
    written: &Written,
) -> io::Result<()> {
    match format {
        Format::Text => {
            let index = written.receipt.index;
            writeln!(out, "node {node} is a voting member again, from index {index} on")
        }
        Format::Json => writeln!(out, "{}", written_json(written)),
    }
}

/// Prints that leadership was transferred, and to which node if that is known.
pub(super) fn handed_over(
    out: &mut impl Write,
    format: Format,
    leader: Option<NodeId>,
    term: u64,
) -> io::Result<()> {
    match format {
        Format::Text => {
            let leader = leader.map_or_else(|| "another node".to_owned(), |node| format!("node {node}"));
            writeln!(out, "leadership transferred: {leader} leads now, in term {term}")
        }
        Format::Json => writeln!(out, "{}", json!({ "leader": leader.map(NodeId::get), "term": term })),
    }
}

fn written_json(written: &Written) -> Json {
    let receipt = &written.receipt;
    let mut json = receipt_json(receipt);
    json["applied"] = written.applied().into();
    json["token"] = written.token().to_string().into();
    match written.result {
        Some(WriteResult::Applied { existed }) => {
            json["revision"] = receipt.index.into();
            json["existed"] = (existed > 0).into();
        }
        Some(WriteResult::ConditionFailed { revision, .. }) => json["revision"] = revision.into(),
        None => json["revision"] = receipt.index.into(),
    }
    json
}

fn in_shard(receipt: &Receipt) -> String {
    unmark(receipt.term).1.map(|shard| format!(" in shard {shard}")).unwrap_or_default()
}

fn receipt_json(receipt: &Receipt) -> Json {
    let (term, shard) = unmark(receipt.term);
    let mut json = json!({
        "term": term,
        "index": receipt.index,
        "holders": receipt.holders.iter().map(NodeId::get).collect::<Vec<_>>(),
        "durability": receipt.durability.to_string(),
        "survives_failover": receipt.survives_failover,
        "survivable_losses": receipt.survivable_losses,
        "survivable_disk_losses": receipt.survivable_disk_losses(),
    });
    shard.into_iter().for_each(|shard| json["shard"] = shard.into());
    json
}

/// Prints the result of `get`. In text output, `end` follows the value.
pub(super) fn lookup(
    out: &mut impl Write,
    format: Format,
    key: &[u8],
    lookup: &Lookup,
    end: &str,
) -> io::Result<()> {
    match (format, &lookup.value) {
        (Format::Text, None) => Ok(()),
        (Format::Text, Some(value)) => {
            out.write_all(&value.value)?;
            out.write_all(end.as_bytes())
        }
        (Format::Json, value) => {
            let mut json = Map::new();
            insert_bytes(&mut json, "key", Some(key));
            insert_bytes(&mut json, "value", value.as_ref().map(|value| value.value.as_slice()));
            json.insert("revision".into(), value.as_ref().map(|value| value.revision).into());
            json.insert("token".into(), lookup.token.to_string().into());
            writeln!(out, "{}", Json::Object(json))
        }
    }
}

/// Prints a key for `scan`. `seen` is the log position at which the key was read.
pub(super) fn scanned(
    out: &mut impl Write,
    format: Format,
    entry: &Entry,
    with_value: bool,
    seen: SessionToken,
) -> io::Result<()> {
    match format {
        Format::Text if with_value => writeln!(out, "{}\t{}", escaped(&entry.key), escaped(&entry.value)),
        Format::Text => writeln!(out, "{}", escaped(&entry.key)),
        Format::Json => {
            let mut json = entry_json(entry, with_value);
            json["revision"] = entry.revision.into();
            json["token"] = seen.to_string().into();
            writeln!(out, "{json}")
        }
    }
}

/// Prints all that `import` needs to write a key again.
pub(super) fn exported(out: &mut impl Write, format: Format, entry: &Entry) -> io::Result<()> {
    match format {
        Format::Text => {
            write_line(out, &entry.key, &entry.value, Attributes::of(entry).expires_at_ms, entry.kind.0)
        }
        Format::Json => writeln!(out, "{}", entry_json(entry, true)),
    }
}

fn entry_json(entry: &Entry, with_value: bool) -> Json {
    let mut json: Map<_, _> =
        Attributes::of(entry).fields().map(|(name, value)| (name.into(), value.into())).collect();
    insert_bytes(&mut json, "key", Some(&entry.key));
    if with_value {
        insert_bytes(&mut json, "value", Some(&entry.value));
    }
    json.into()
}

/// Adds a key to a JSON object.
fn with_key(key: &[u8], mut json: Json) -> Json {
    json.as_object_mut().into_iter().for_each(|json| insert_bytes(json, "key", Some(key)));
    json
}

/// Prints an event for `watch`. JSON output also contains a token, which stands for a log position. Another
/// watch can use this token to continue after this event.
///
/// An expiry is printed as a deletion with a remark, so that a script that knows only deletions misses none.
pub(super) fn event(
    out: &mut impl Write,
    format: Format,
    event: &Event,
    token: Option<WatchPosition>,
) -> io::Result<()> {
    if format == Format::Text {
        return match event {
            Event::Set(Entry { key, revision, value, .. }) => {
                writeln!(out, "set\t{revision}\t{}\t{}", escaped(key), escaped(value))
            }
            Event::Deleted { key, index, .. } => writeln!(out, "delete\t{index}\t{}", escaped(key)),
            Event::Expired { key, index, .. } => writeln!(out, "delete\t{index}\t{}\texpired", escaped(key)),
            Event::Current => writeln!(out, "current"),
            _ => Ok(()),
        };
    }
    let (change, mut json) = match event {
        Event::Set(entry) => {
            let mut json = entry_json(entry, true);
            json["index"] = entry.revision.into();
            ("set", json)
        }
        Event::Deleted { key, index, .. } => {
            ("delete", with_key(key, json!({ "index": index, "value": null })))
        }
        Event::Expired { key, index, .. } => {
            ("delete", with_key(key, json!({ "index": index, "value": null, "expired": true })))
        }
        Event::Current => ("current", json!({})),
        _ => return Ok(()),
    };
    json["change"] = change.into();
    json["token"] = token.map(|token| token.to_string()).into();
    writeln!(out, "{json}")
}

/// Prints how long a key has left. Text is rounded up to whole seconds.
pub(super) fn ttl(
    out: &mut impl Write,
    format: Format,
    key: &[u8],
    ttl: Ttl,
    token: SessionToken,
) -> io::Result<()> {
    let ms = if let Ttl::Left(left) = ttl { Some(left.as_millis() as u64) } else { None };
    match (format, ms) {
        (Format::Text, _) if ttl == Ttl::Absent => Ok(()),
        (Format::Text, None) => writeln!(out, "none"),
        (Format::Text, Some(ms)) => {
            writeln!(out, "{}", duration::text(Duration::from_secs(ms.div_ceil(1000))))
        }
        (Format::Json, _) => {
            let json = json!({ "exists": ttl != Ttl::Absent, "ttl_ms": ms, "token": token.to_string() });
            writeln!(out, "{}", with_key(key, json))
        }
    }
}

/// Prints the result of `increment`.
pub(super) fn sum(
    out: &mut impl Write,
    format: Format,
    key: &[u8],
    sum: i64,
    token: SessionToken,
) -> io::Result<()> {
    match format {
        Format::Text => writeln!(out, "{sum}"),
        Format::Json => {
            writeln!(out, "{}", with_key(key, json!({ "number": sum, "token": token.to_string() })))
        }
    }
}

/// Prints how many keys `delete --prefix` has removed.
pub(super) fn deleted(
    out: &mut impl Write,
    format: Format,
    keys: u64,
    token: SessionToken,
) -> io::Result<()> {
    match format {
        Format::Text => writeln!(out, "{} deleted", count(keys, "key")),
        Format::Json => writeln!(out, "{}", json!({ "deleted": keys, "token": token.to_string() })),
    }
}

/// Prints the result of `delete --prefix --dry-run`.
pub(super) fn would_delete(
    out: &mut impl Write,
    format: Format,
    keys: u64,
    token: SessionToken,
) -> io::Result<()> {
    match format {
        Format::Text => writeln!(out, "would delete {}", count(keys, "key")),
        Format::Json => writeln!(out, "{}", json!({ "would_delete": keys, "token": token.to_string() })),
    }
}

/// Prints that a lock is held. There is no text for this, so that all output is that of the command.
pub(super) fn locked(
    out: &mut impl Write,
    format: Format,
    guard: &LockGuard,
    token: SessionToken,
) -> io::Result<()> {
    let json = json!({ "fencing_token": guard.token(), "token": token.to_string() });
    if format == Format::Json { writeln!(out, "{}", with_key(guard.name(), json)) } else { Ok(()) }
}

/// Prints how many lines an import has written and skipped, and how many of the latter had expired.
pub(super) fn imported(
    out: &mut impl Write,
    format: Format,
    written: u64,
    skipped: u64,
    expired: u64,
    existed: u64,
    token: SessionToken,
) -> io::Result<()> {
    match format {
        Format::Text => {
            let why = match (expired, existed) {
                (0, 0) => String::new(),
                (_, 0) => format!(" ({expired} had expired)"),
                (0, _) => format!(" ({existed} existed)"),
                _ => format!(" ({expired} had expired, {existed} existed)"),
            };
            writeln!(out, "{} written, {skipped} skipped{why}", count(written, "line"))
        }
        Format::Json => writeln!(out, "{}", import_json(written, skipped, expired, token)),
    }
}

pub(super) fn import_json(written: u64, skipped: u64, expired: u64, token: SessionToken) -> Json {
    let mut json = json!({ "written": written, "skipped": skipped, "token": token.to_string() });
    if expired > 0 {
        json["expired"] = expired.into();
    }
    json
}

/// Prints the steps of a dry run.
pub(super) fn planned(out: &mut impl Write, format: Format, steps: &[String]) -> io::Result<()> {
    match format {
        Format::Text => steps.iter().try_for_each(|step| writeln!(out, "would {step}")),
        Format::Json => writeln!(out, "{}", json!({ "steps": steps })),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_keeps_bytes_that_are_no_text() {
        let mut out = Vec::new();
        let record = quorate_protocol::extension::Record::plain(3, b"\xff\x01");
        let value = quorate_client::internal::entry(b"k", record);
        let seen = "q1-2-4".parse().unwrap();
        scanned(&mut out, Format::Json, &value, true, seen).unwrap();
        let json: Json = serde_json::from_slice(&out).unwrap();
        let expected =
            json!({"key": "k", "value": null, "value_hex": "ff01", "revision": 3, "token": "q1-2-4"});
        assert_eq!(json, expected);
    }
}
