//! Prints the results of commands.

use std::io::{self, Write};
use std::time::Duration;

use serde_json::{Map, Value as Json, json};

use super::arguments::Format;
use super::lines::{escaped, insert_bytes};
use super::safety::{count, nodes, safety};
use crate::{Change, Expected, KeyValue, Lookup, NodeId, Receipt, SessionToken, WriteResult, Written};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Kind {
    Set,
    Delete,
    CompareAndSet(Expected),
}

/// Prints the result of a write. If the condition of a `cas` was not met, text output is empty, because an
/// error message follows.
pub(super) fn written(out: &mut impl Write, format: Format, kind: Kind, written: &Written) -> io::Result<()> {
    match format {
        Format::Text => {
            let absent = match (kind, written.result) {
                (_, Some(WriteResult::ConditionFailed { .. })) => return Ok(()),
                (Kind::Delete, Some(WriteResult::Applied { existed: 0 })) => "the key was absent; ",
                _ => "",
            };
            let receipt = &written.receipt;
            let at = format!(" at index {}", receipt.index);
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
            let safety = safety(receipt, "", &nodes(receipt.holders.iter()));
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

fn receipt_json(receipt: &Receipt) -> Json {
    json!({
        "term": receipt.term,
        "index": receipt.index,
        "holders": receipt.holders.iter().map(NodeId::get).collect::<Vec<_>>(),
        "durability": receipt.durability.to_string(),
        "survives_failover": receipt.survives_failover,
        "survivable_losses": receipt.survivable_losses,
    })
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

/// Prints a key and its value, for `scan` and `export`. `seen` is the log position at which the key was read.
/// If it is given, JSON output also contains this position and the revision of the key.
pub(super) fn item(
    out: &mut impl Write,
    format: Format,
    item: &KeyValue,
    seen: Option<SessionToken>,
) -> io::Result<()> {
    match format {
        Format::Text => writeln!(out, "{}\t{}", escaped(&item.key), escaped(&item.value)),
        Format::Json => {
            let mut json = Map::new();
            insert_bytes(&mut json, "key", Some(&item.key));
            insert_bytes(&mut json, "value", Some(&item.value));
            if let Some(token) = seen {
                json.insert("revision".into(), item.revision.into());
                json.insert("token".into(), token.to_string().into());
            }
            writeln!(out, "{}", Json::Object(json))
        }
    }
}

/// Prints a change for `watch`. JSON output also contains a token, which stands for a log position. Another
/// watch can use this token to continue after this change.
pub(super) fn change(
    out: &mut impl Write,
    format: Format,
    change: &Change,
    token: Option<SessionToken>,
) -> io::Result<()> {
    let Change { index, key, value } = change;
    match (format, value) {
        (Format::Text, Some(value)) => {
            writeln!(out, "set\t{index}\t{}\t{}", escaped(key), escaped(value))
        }
        (Format::Text, None) => writeln!(out, "delete\t{index}\t{}", escaped(key)),
        (Format::Json, value) => {
            let mut json = Map::new();
            json.insert("change".into(), if value.is_some() { "set" } else { "delete" }.into());
            json.insert("index".into(), (*index).into());
            insert_bytes(&mut json, "key", Some(key));
            insert_bytes(&mut json, "value", value.as_deref());
            json.insert("token".into(), token.map(|token| token.to_string()).into());
            writeln!(out, "{}", Json::Object(json))
        }
    }
}

/// Prints how many lines an import has written and skipped.
pub(super) fn imported(
    out: &mut impl Write,
    format: Format,
    written: u64,
    skipped: u64,
    token: SessionToken,
) -> io::Result<()> {
    match format {
        Format::Text => writeln!(out, "{} written, {skipped} skipped", count(written, "line")),
        Format::Json => {
            let json = json!({ "written": written, "skipped": skipped, "token": token.to_string() });
            writeln!(out, "{json}")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_keeps_bytes_that_are_no_text() {
        let mut out = Vec::new();
        let value = KeyValue { key: b"k".into(), revision: 3, value: b"\xff\x01".into() };
        let seen = "q1-2-4".parse().unwrap();
        item(&mut out, Format::Json, &value, Some(seen)).unwrap();
        let json: Json = serde_json::from_slice(&out).unwrap();
        let expected =
            json!({"key": "k", "value": null, "value_hex": "ff01", "revision": 3, "token": "q1-2-4"});
        assert_eq!(json, expected);
    }
}
