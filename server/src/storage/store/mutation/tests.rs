use quorate_protocol::entry::{self, Entry};
use quorate_protocol::extension::{Keys, Payload};
use quorate_protocol::request::{Mutation, Range, RangeEnd};

use super::*;
use crate::storage::store::Applied;
use crate::support::mutant::{Mutant, finds};

const NEW: WriteResult = WriteResult::Applied { existed: 0 };
const OLD: WriteResult = WriteResult::Applied { existed: 1 };

/// Applies entries to a store, one after the other.
struct Log {
    store: Store,
    index: Index,
}

impl Log {
    fn new() -> Self {
        let mut store = Store::default();
        store.keep_history(16 << 20);
        Self { store, index: 0 }
    }

    fn apply(&mut self, payload: &Payload<'_>) -> Applied {
        self.index += 1;
        let mut bytes = Vec::new();
        entry::encode_extension(1, self.index, payload, &mut bytes);
        self.store.apply_entry(&Entry::parse(&bytes).unwrap()).unwrap()
    }

    fn write(&mut self, now: Timestamp, write: Write<'_>) -> WriteResult {
        write.check().unwrap();
        let applied = self.apply(&Payload::Write { now, session: None, write });
        let Applied::Written(result) = applied else { panic!("{applied:?}") };
        result
    }

    fn step(&mut self, now: Timestamp, action: Action<'_>) -> WriteResult {
        self.write(now, Write::Steps(vec![step(b"k", action)]))
    }

    fn expire(&mut self, now: Timestamp) {
        self.apply(&Payload::Expire { now, keys: Keys(vec![b"k", b"k", b"other"]) });
    }

    fn deadline(&self) -> Option<Timestamp> {
        self.store.get(b"k").unwrap().deadline
    }

    /// What the last entry has changed.
    fn events(&self) -> Vec<Event<'_>> {
        let history = self.store.history();
        let first = history.read(history.seek(self.index - 1).unwrap());
        std::iter::successors(first, |(_, cursor)| history.read(*cursor))
            .map(|(change, _)| change.event)
            .collect()
    }
}

fn step<'a>(key: &'a [u8], action: Action<'a>) -> Step<'a> {
    Step { key, condition: None, action }
}

fn check<'a>(key: &'a [u8], condition: Condition<'a>) -> Step<'a> {
    Step { key, condition: Some(condition), action: Action::Check }
}

fn put(value: &[u8], expiry: Expiry) -> Action<'_> {
    Action::Put { value, kind: ValueKind::STRING, expiry }
}

fn add(amount: i64) -> Action<'static> {
    Action::Add { amount, expiry: Expiry::After(100) }
}

fn set(value: &[u8], deadline: Option<Timestamp>) -> Event<'_> {
    Event::Set { kind: ValueKind::STRING, deadline, value }
}

#[test]
fn a_key_exists_up_to_its_expiry_and_not_after_it() {
    let mut log = Log::new();
    log.step(1000, put(b"v", Expiry::After(100)));
    log.expire(1100);
    assert_eq!((log.deadline(), log.events()), (Some(1100), vec![]));
    log.expire(1101);
    assert_eq!((log.store.get(b"k"), log.events()), (None, vec![Event::Expired]));
    assert_eq!((log.store.expiring_keys(), log.store.expired_keys()), (0, 1));
}

#[test]
fn an_expiry_is_kept_renewed_and_removed_and_each_change_is_a_new_revision() {
    let mut log = Log::new();
    assert_eq!((log.step(1000, Action::Retime(Expiry::After(5))), log.store.keys()), (NEW, 0));
    log.step(1000, Action::Put { value: b"v", kind: ValueKind::HASH, expiry: Expiry::At(2000) });
    assert_eq!(log.step(1500, Action::Retime(Expiry::After(1000))), OLD);
    let renewed = Record { revision: 3, kind: ValueKind::HASH, deadline: Some(2500), value: b"v" };
    assert_eq!(log.store.get(b"k"), Some(renewed));
    log.expire(2001); // The leader has named the key before it was renewed.
    log.step(2001, put(b"w", Expiry::Keep));
    assert_eq!(log.events(), [set(b"w", Some(2500))]);
    log.step(2001, Action::Retime(Expiry::Never));
    assert_eq!((log.deadline(), log.store.expiring_keys()), (None, 0));
    log.step(2001, put(b"w", Expiry::After(1)));
    log.write(2001, Write::One(Mutation::Set { key: b"k", value: b"x" }));
    assert_eq!((log.deadline(), log.store.expiring_keys()), (None, 0));
}

#[test]
fn a_write_finds_its_due_keys_gone_even_if_its_condition_then_fails() {
    let mut log = Log::new();
    log.step(1000, put(b"v", Expiry::After(100)));
    let result = log.write(1101, Write::Steps(vec![check(b"k", Condition::Present)]));
    assert_eq!(result, WriteResult::ConditionFailed { step: 0, revision: None });
    assert_eq!((log.store.get(b"k"), log.events()), (None, vec![Event::Expired]));

    log.step(1000, put(b"v", Expiry::After(100)));
    let expected = quorate_protocol::request::Expected::Absent;
    assert_eq!(
        log.write(1101, Write::One(Mutation::CompareAndSet { key: b"k", expected, value: b"w" })),
        NEW
    );
    assert_eq!(log.events(), [Event::Expired, set(b"w", None)]);
}

#[test]
fn an_expiry_that_has_passed_removes_the_key_at_once() {
    let mut log = Log::new();
    assert_eq!((log.step(1000, put(b"v", Expiry::At(999))), log.events()), (NEW, vec![]));
    log.step(1000, put(b"v", Expiry::Never));
    assert_eq!((log.step(1000, Action::Retime(Expiry::At(999))), log.events()), (OLD, vec![Event::Expired]));
    assert_eq!(log.store.keys(), 0);
}

#[test]
fn keys_expire_after_the_clock_has_jumped_forward_and_back() {
    let mut log = Log::new();
    log.expire(3_600_000);
    log.step(1000, put(b"v", Expiry::After(100)));
    assert_eq!(log.deadline(), Some(1100));
    log.expire(1101);
    assert_eq!(log.store.keys(), 0);
}

#[test]
fn a_counter_keeps_its_expiry_and_begins_again_after_it() {
    let mut log = Log::new();
    let sums = [1000, 1050, 1100, 1101, 1102].map(|now| log.step(now, add(2)));
    assert_eq!(sums, [2, 4, 6, 2, 4].map(WriteResult::Counted));
    assert_eq!(log.events(), [set(b"4", Some(1201))]);
}

#[test]
fn a_counter_that_never_expires_is_found() {
    finds(Mutant::BusyKeyNeverExpires, a_counter_keeps_its_expiry_and_begins_again_after_it);
}

#[test]
fn an_increment_that_cannot_be_done_says_why_and_changes_nothing() {
    let no_numbers = ["", " 1", "1 ", "+1", "01", "-0", "-", "1.0", "1e3", "1\n", "٣", "9223372036854775808"];
    let cases = no_numbers.map(|text| (text, 1, WriteResult::NotANumber)).into_iter().chain([
        ("9223372036854775807", 1, WriteResult::Overflow),
        ("-9223372036854775808", -1, WriteResult::Overflow),
    ]);
    let mut log = Log::new();
    for (text, amount, result) in cases {
        log.step(1, put(text.as_bytes(), Expiry::Never));
        assert_eq!(log.step(1, add(amount)), result, "{text:?}");
        assert_eq!(log.store.get(b"k"), Some(Record::plain(log.index - 1, text.as_bytes())));
    }
    assert_eq!(log.step(1, add(i64::MAX)), WriteResult::Counted(-1));
    log.step(1, Action::Put { value: b"1", kind: ValueKind::HASH, expiry: Expiry::Never });
    assert_eq!(log.step(1, add(1)), WriteResult::WrongKind);
}

#[test]
fn a_condition_on_a_key_that_is_not_written_decides_the_batch_and_keeps_its_revision() {
    let mut log = Log::new();
    log.step(1, put(b"v", Expiry::Never));
    let holding = [Condition::Present, Condition::Revision(1), Condition::Value(b"v")];
    let failing = [Condition::Absent, Condition::Revision(2), Condition::Value(b"")];
    for (holds, fails) in holding.into_iter().zip(failing) {
        let batch =
            |condition| Write::Steps(vec![step(b"new", put(b"", Expiry::Never)), check(b"k", condition)]);
        let result = log.write(1, batch(fails));
        assert_eq!(
            (result, log.events()),
            (WriteResult::ConditionFailed { step: 1, revision: Some(1) }, vec![])
        );
        assert_eq!(log.store.found(&batch(fails), result), Some(&b"v"[..]));
        log.write(1, batch(holds));
        assert_eq!(log.events(), [set(b"", None)]);
    }
    assert_eq!(log.store.get(b"k").unwrap().revision, 1);
}

#[test]
fn changes_that_do_not_fit_into_one_message_end_the_history() {
    let mut log = Log::new();
    let (keys, value) = ([b"a", b"b", b"c", b"d"], vec![0; limits::VALUE_BYTES_MAX]);
    for key in keys {
        log.write(1, Write::Steps(vec![step(key, put(&value, Expiry::Never))]));
    }
    let renew = |keys: &[&'static [u8; 1]]| {
        Write::Steps(keys.iter().map(|key| step(*key, Action::Retime(Expiry::After(9)))).collect())
    };
    log.write(1, renew(&keys[..2]));
    assert_eq!((log.events().len(), log.store.history().oldest()), (2, 0));
    log.write(1, renew(&keys));
    assert_eq!(log.store.history().oldest(), log.index);
}

#[test]
fn a_renewal_takes_the_room_of_its_own_value_in_the_history() {
    let (mut log, large) = (Log::new(), vec![0; limits::VALUE_BYTES_MAX]);
    log.step(1, put(b"v", Expiry::Never));
    let renew = |key| step(key, Action::Retime(Expiry::After(9)));
    let steps = [step(b"large", put(&large, Expiry::Never)), renew(b"large")];
    log.write(1, Write::Steps(steps.into_iter().chain([renew(b"k"); 3]).collect()));
    assert_eq!(log.store.history().oldest(), 0);
    assert_eq!(log.events().len(), 5);
}

/// A session knows a write by a checksum, which another write can have, too.
#[test]
fn a_remembered_failure_tells_no_value_to_a_step_that_needs_no_right_to_read() {
    let mut log = Log::new();
    log.step(1, put(b"v", Expiry::Never));
    let result = WriteResult::ConditionFailed { step: 0, revision: Some(1) };
    assert_eq!(log.store.found(&Write::Steps(vec![step(b"k", Action::Delete)]), result), None);
}

#[test]
fn only_keys_with_an_expiry_pay_for_it_and_never_more_than_the_leader_has_expected() {
    let mut log = Log::new();
    let key = [7; 40];
    let value = [0; 104];
    let mut after = |action| {
        let expected = log.store.memory_bytes_with(growth(&step(&key, action), &log.store));
        log.write(1, Write::Steps(vec![step(&key, action)]));
        assert!(log.store.memory_bytes() <= expected, "{action:?}");
        log.store.memory_bytes()
    };
    let plain = after(put(&value, Expiry::Never));
    let expiring = after(Action::Retime(Expiry::After(5)));
    assert!(expiring > plain);
    assert_eq!(after(Action::Retime(Expiry::After(6))), expiring);
    assert_eq!(after(Action::Retime(Expiry::Never)), plain);
    after(Action::Delete);
    assert_eq!(after(put(&value, Expiry::After(5))), expiring);
}

#[test]
fn a_first_expiry_takes_no_more_than_the_leader_has_expected_whatever_the_size_of_the_record() {
    let (mut log, bytes) = (Log::new(), [7; 1100]);
    for (key, size) in [1, 17, 500].into_iter().flat_map(|key| (0..bytes.len()).map(move |size| (key, size)))
    {
        log.write(1, Write::Steps(vec![step(&bytes[..key], put(&bytes[..size], Expiry::Never))]));
        let retime = step(&bytes[..key], Action::Retime(Expiry::After(5)));
        let expected = log.store.memory_bytes_with(growth(&retime, &log.store));
        log.write(1, Write::Steps(vec![retime]));
        assert!(log.store.memory_bytes() <= expected, "a key of {key} bytes, and a value of {size}");
    }
}

#[test]
fn a_reverse_scan_has_the_keys_of_the_scan_for_every_range() {
    let bounds: [&[u8]; 9] = [b"", b"\0", b"a", b"a\xff", b"a\xff\xff", b"ab", b"b", b"\xff", b"\xff\xff"];
    let mut log = Log::new();
    log.write(1, Write::Steps(bounds[1..].iter().map(|key| step(key, put(b"", Expiry::Never))).collect()));
    let ends = bounds.iter().flat_map(|end| [RangeEnd::Open, RangeEnd::Before(end), RangeEnd::Prefix(end)]);
    for range in ends.flat_map(|end| bounds.map(|start| Range { start, end })) {
        let mut forward: Vec<_> = log.store.scan(&range).collect();
        forward.reverse();
        assert_eq!(log.store.scan_reverse(&range).collect::<Vec<_>>(), forward, "{range:?}");
    }
}
