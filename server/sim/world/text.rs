//! Formats messages for people. Keys and values appear as text, shortened to what is needed to tell them
//! apart.

use std::fmt::{self, Debug, Write as _};

use quorate_protocol::entry::{self, Entry, Payload};
use quorate_protocol::extension::{self, Change, Event, Item, Record, Write};
use quorate_protocol::parse;
use quorate_protocol::peer::{Append, CheckpointChunk, PeerMessage};
use quorate_protocol::request::{Operation, Range, RangeEnd, Request, SessionSequence};
use quorate_protocol::response::{self, Outcome, Versioned};

use super::answer::Answer;
use crate::storage::store::mutation::describe;

/// Bytes of a key or a value that are shown.
const BYTES_MAX: usize = 24;

/// Characters of a message that are shown.
const CHARACTERS_MAX: usize = 300;

/// A key or a value as text.
#[derive(PartialEq, Eq)]
pub(crate) struct Text<'a>(pub(crate) &'a [u8]);

impl Debug for Text<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0.get(..BYTES_MAX) {
            Some(beginning) if self.0.len() > BYTES_MAX => {
                write!(f, "\"{}\"… of {} bytes", beginning.escape_ascii(), self.0.len())
            }
            _ => write!(f, "\"{}\"", self.0.escape_ascii()),
        }
    }
}

pub(crate) fn shown_request(message: &[u8]) -> String {
    let Ok(Request { id, deadline_ms, operation }) = parse(message) else { return shown_extension(message) };
    let operation = match &operation {
        Operation::Get { consistency, key } => format!("get {:?}, {consistency:?}", Text(key)),
        Operation::Scan { consistency, range, items_max } => {
            format!("scan {}, at most {items_max}, {consistency:?}", shown_range(range))
        }
        Operation::Write { options, write } => shown_in_session(options.session, &write.clone().into()),
        other => format!("{other:?}"),
    };
    shortened(&format!("request {id}, {deadline_ms} ms: {operation}"))
}

fn shown_extension(message: &[u8]) -> String {
    use extension::Operation::{GetMany, Scan, Write};
    let Ok(extension::Request { id, deadline_ms, operation, .. }) = parse(message) else {
        return "not a request".into();
    };
    let operation = match &operation {
        GetMany { consistency, keys, .. } => format!("get {}, {consistency:?}", shown_keys(&keys.0)),
        Scan { consistency, range, items_max, reverse, .. } => {
            format!("scan {}, at most {items_max}, reverse: {reverse}, {consistency:?}", shown_range(range))
        }
        Write { options, write } => shown_in_session(options.session, write),
        other => format!("{other:?}"),
    };
    shortened(&format!("extension {id}, {deadline_ms} ms: {operation}"))
}

pub(crate) fn shown_response(message: &[u8]) -> String {
    use extension::Outcome::{Changes, Page, Records};
    let (id, answer) = Answer::parse(message);
    let versioned =
        |versioned: &Versioned<'_>| shown_record(&Record::plain(versioned.revision, versioned.value));
    let outcome = match &answer {
        Answer::Released(Outcome::Value { token, value }) => {
            format!("{}, {token:?}", value.as_ref().map_or("absent".into(), versioned))
        }
        Answer::Released(Outcome::Page { token, items, .. }) => {
            let shown =
                |item: &response::Item<'_>| format!("{:?}: {}", Text(item.key), versioned(&item.versioned));
            format!("page, {token:?}: {}", listed(items, shown))
        }
        Answer::Extension(Records { token, now, records }) => {
            let records = listed(records, |record| record.as_ref().map_or("absent".into(), shown_record));
            format!("at {now}, {token:?}: {records}")
        }
        Answer::Extension(Page { token, now, items, .. }) => {
            format!("page at {now}, {token:?}: {}", shown_items(items))
        }
        Answer::Extension(Changes { through, changes }) => format!("{through:?}: {}", shown_changes(changes)),
        Answer::Released(other) => format!("{other:?}"),
        Answer::Extension(other) => format!("{other:?}"),
    };
    shortened(&format!("response {id}: {outcome}"))
}

pub(crate) fn shown_items(items: &[Item<'_>]) -> String {
    listed(items, |item| format!("{:?}: {}", Text(item.key), shown_record(&item.record)))
}

pub(crate) fn shown_changes(changes: &[Change<'_>]) -> String {
    listed(changes, |&Change { index, key, event }| match event {
        Event::Set { kind, deadline, value } => {
            shown_items(&[Item { key, record: Record { revision: index, kind, deadline, value } }])
        }
        other => format!("{:?}: {other:?} by {index}", Text(key)),
    })
}

fn shown_record(record: &Record<'_>) -> String {
    let Record { revision, kind, deadline, value } = *record;
    match record.is_plain() {
        true => format!("{:?} of {revision}", Text(value)),
        false => format!("{:?} of {revision} (kind {}, until {deadline:?})", Text(value), kind.0),
    }
}

fn shown_keys(keys: &[&[u8]]) -> String {
    listed(keys, |key| format!("{:?}", Text(key)))
}

fn listed<T>(elements: impl IntoIterator<Item = T>, shown: impl Fn(T) -> String) -> String {
    elements.into_iter().map(shown).collect::<Vec<_>>().join(", ")
}

pub(crate) fn shown_payload(entry: &Entry<'_>) -> String {
    match (entry.extension(), entry.payload()) {
        (Some(Ok(extension::Payload::Write { now, session, write })), _) => {
            format!("at {now}, {}", shown_in_session(session, &write))
        }
        (Some(Ok(extension::Payload::Expire { now, keys })), _) => {
            format!("at {now}, expire {}", shown_keys(&keys.0))
        }
        (_, Ok(Payload::Write { session, write })) => shown_in_session(session, &write.into()),
        (_, other) => format!("{other:?}"),
    }
}

pub(crate) fn shown_peer_message(bytes: &[u8]) -> String {
    match PeerMessage::parse(bytes).map(|(message, _)| message) {
        Ok(PeerMessage::Append(append)) => {
            let entries: Vec<_> = entry::iterate(append.entries).flatten().collect();
            let mut text = format!("{:?}", Append { entries: &[], ..append });
            if let (Some(first), Some(last)) = (entries.first(), entries.last()) {
                let _ = write!(
                    text,
                    " with {} to {} of terms {} to {}",
                    first.index, last.index, first.term, last.term
                );
            }
            text
        }
        Ok(PeerMessage::CheckpointChunk(chunk)) => {
            let bytes = chunk.bytes.len();
            format!("{:?} with {bytes} bytes", CheckpointChunk { bytes: &[], ..chunk })
        }
        Ok(message) => shortened(&format!("{message:?}")),
        Err(error) => format!("{error}"),
    }
}

fn shown_range(range: &Range<'_>) -> String {
    let start = Text(range.start);
    match range.end {
        RangeEnd::Open => format!("from {start:?}"),
        RangeEnd::Before(end) => format!("from {start:?} to {:?}", Text(end)),
        RangeEnd::Prefix(prefix) => format!("{:?}", Text(prefix)),
    }
}

fn shown_in_session(session: Option<SessionSequence>, write: &Write<'_>) -> String {
    let write = shown_write(write);
    match session {
        None => write,
        Some(SessionSequence { session, sequence, lowest_open }) => {
            format!("session {session} no. {sequence} (from {lowest_open}): {write}")
        }
    }
}

fn shown_write(write: &Write<'_>) -> String {
    listed(write.steps(), |step| {
        describe(&step, |bytes| format!("{:?}", Text(bytes)), |time| time.to_string())
    })
}

fn shortened(text: &str) -> String {
    match text.char_indices().nth(CHARACTERS_MAX) {
        Some((at, _)) => format!("{}…", &text[..at]),
        None => text.to_owned(),
    }
}
