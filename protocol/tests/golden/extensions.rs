//! The messages and entries that have steps, records or the leader's time.

use quorate_protocol::entry::{self, Entry};
use quorate_protocol::extension::{
    Action, Change, Condition, Event, Expiry, Item, Keys, Operation, Outcome, Payload, Record, Request,
    Response, Step, ValueKind, Write, WriteResult,
};
use quorate_protocol::request::{self, Consistency, Range, RangeEnd, WriteOptions};
use quorate_protocol::{MessageError, parse};

use super::{Golden, SEQUENCE, SET, TOKEN, all, golden, receipt};

const NOW: u64 = 1_000_000_000_000;
pub(crate) const RECORD: Record<'static> =
    Record { revision: 300, kind: ValueKind::HASH, deadline: Some(NOW), value: b"value" };

fn steps() -> Write<'static> {
    Write::Steps(vec![Step { key: b"key", condition: Some(Condition::Present), action: Action::Delete }])
}

pub(crate) fn goldens() -> Vec<Golden> {
    let (consistency, range) = (Consistency::Linearizable, Range { start: b"a", end: RangeEnd::Open });
    let keys = Keys(vec![b"a", b"key"]);
    let token = TOKEN;
    let now = NOW;
    let operations = [
        ("Write", Operation::Write { options: WriteOptions::default(), write: steps() }),
        ("GetMany", Operation::GetMany { consistency, keys: keys.clone(), values: true }),
        ("Scan", Operation::Scan { consistency, range, items_max: 300, reverse: true, values: false }),
        ("Watch", Operation::Watch { range, after: Some(token) }),
    ];
    let change = Change { index: 300, key: b"key", event: Event::Expired };
    let outcomes = [
        (
            "Written",
            Outcome::Written { receipt: receipt(), result: WriteResult::Overflow, found: Some(b"value") },
        ),
        ("Records", Outcome::Records { token, now, records: vec![None, Some(RECORD)] }),
        ("Page", Outcome::Page { token, now, items: vec![Item { key: b"key", record: RECORD }], more: true }),
        ("Changes", Outcome::Changes { through: token, changes: vec![change] }),
    ];
    let conditions = vec![
        ("Absent", Condition::Absent),
        ("Present", Condition::Present),
        ("Revision", Condition::Revision(300)),
        ("Value", Condition::Value(b"value")),
    ];
    let actions = vec![
        ("Check", Action::Check),
        ("Put", Action::Put { value: b"value", kind: ValueKind::HASH, expiry: Expiry::Never }),
        ("Delete", Action::Delete),
        ("Retime", Action::Retime(Expiry::Keep)),
        ("Add", Action::Add { amount: -300, expiry: Expiry::Never }),
    ];
    let expiries = vec![
        ("Never", Expiry::Never),
        ("Keep", Expiry::Keep),
        ("After", Expiry::After(300)),
        ("At", Expiry::At(NOW)),
    ];
    let results = vec![
        ("Applied", WriteResult::Applied { existed: 2 }),
        ("ConditionFailed", WriteResult::ConditionFailed { step: 2, revision: Some(300) }),
        ("Counted", WriteResult::Counted(-300)),
        ("NotANumber", WriteResult::NotANumber),
        ("Overflow", WriteResult::Overflow),
        ("WrongKind", WriteResult::WrongKind),
        ("Moved", WriteResult::Moved),
    ];
    let events = vec![
        ("Set", Event::Set { kind: ValueKind::HASH, deadline: Some(NOW), value: b"value" }),
        ("Deleted", Event::Deleted),
        ("Expired", Event::Expired),
    ];
    let mut goldens = Vec::new();
    goldens.extend(all(
        "extension::Request",
        operations.map(|(name, operation)| (name, Request::new(operation))).into(),
    ));
    goldens.extend(all(
        "extension::Response",
        outcomes.map(|(name, outcome)| (name, Response::new(300, outcome))).into(),
    ));
    goldens.extend(all("extension::Condition", conditions));
    goldens.extend(all("extension::Action", actions));
    goldens.extend(all("extension::Expiry", expiries));
    goldens.extend(all("extension::WriteResult", results));
    goldens.extend(all("extension::Event", events));
    goldens.push(golden_entry("Write", Payload::Write { now, session: Some(SEQUENCE), write: steps() }));
    goldens.push(golden_entry("Expire", Payload::Expire { now, keys }));
    goldens
}

pub(crate) fn golden_entry(name: &str, payload: Payload<'static>) -> Golden {
    let mut bytes = Vec::new();
    entry::encode_extension(7, 300, &payload, &mut bytes);
    let decodes = Box::new(move |bytes| {
        let entry = Entry::parse(bytes).unwrap();
        assert_eq!(
            (entry.extension(), entry.payload()),
            (Some(Ok(payload.clone())), Err(MessageError::Unknown))
        );
    });
    Golden { name: format!("extension::Entry::{name}"), bytes, decodes }
}

#[test]
fn a_write_has_the_same_bytes_in_an_entry_with_a_time_and_in_one_without() {
    for write in [request::Write::One(SET), request::Write::Batch(vec![SET, SET])] {
        let (session, bytes) = (Some(SEQUENCE), golden(String::new(), write.clone()).bytes);
        let (mut plain, mut timed) = (Vec::new(), Vec::new());
        entry::encode(7, 300, &entry::Payload::Write { session, write: write.clone() }, &mut plain);
        entry::encode_extension(
            7,
            300,
            &Payload::Write { now: NOW, session, write: write.clone().into() },
            &mut timed,
        );
        assert_eq!(Entry::parse(&plain).unwrap().any_write(), Some((0, session, &bytes[..])));
        assert_eq!(Entry::parse(&timed).unwrap().any_write(), Some((NOW, session, &bytes[..])));
        assert_eq!(parse::<Write<'_>>(&bytes).unwrap().released(), Some(write));
    }
}
