//! Calls of the client library, with the checks of what it returns.
//!
//! A result must be that of the oracle at some moment of the call. A write that has failed must never take effect,
//! unless its outcome is said to be unknown. No call outlasts its timeout.

use std::time::{Duration, SystemTime};

use quorate_client::{Client, Condition, Consistency, Error, ErrorKind, IncrementError, SessionToken};
use quorate_client::{Value, WriteCall, Written, internal, starting_with};
use quorate_protocol::extension::{self, Action, Expiry, Step, Write, WriteResult};
use quorate_protocol::request::{Range, RangeEnd, WriteOptions};
use quorate_protocol::response::{Refusal, SessionError};
use quorate_protocol::{Index, entry, parse};

use super::counts::Happened;
use super::oracle::{EntryResult, operation_of};
use super::plan::PREFIX;
use super::requests::Query;
use super::{Cluster, cluster};
use crate::sim::world::seed::{MILLISECOND, Moment, count, micros, note, now};
use crate::sim::world::tasks::within;

/// How long after its timeout a call may end. The client checks its deadlines only at intervals.
const LATE_MAX: Moment = 100 * MILLISECOND;

/// The beginning of a call.
#[derive(Clone, Copy)]
struct Began {
    at: Moment,
    /// The last entry that was committed by then, and the last one that the client had seen.
    committed: Index,
    seen: Index,
}

async fn timed<T>(client: &Client, call: impl Future<Output = T>) -> (Began, T) {
    let committed = cluster(|cluster| cluster.oracle.last());
    let began = Began { at: now(), committed, seen: client.session_token().index() };
    let result = within(micros(client.deadline()) + LATE_MAX, call).await;
    (began, result.expect("a call ends at its timeout"))
}

/// Writes any steps but an increment.
pub(super) async fn write(
    client: &Client,
    write: &Write<'_>,
    options: WriteOptions,
    in_session: bool,
) -> Result<(), Error> {
    let call = internal::write_steps(client, write.steps().map(step_of_client).collect()).acks(options.acks);
    let call = if in_session { call } else { internal::without_session(call) };
    let (began, written) =
        timed(client, async { if options.progress { last_progress(call).await } else { call.await } }).await;
    let Written { receipt, result } = written.inspect_err(|error| check_failure(write, error))?;
    // With fewer copies than n, a write has no result yet.
    if let Some(result) = result {
        cluster(|cluster| cluster.check_written(began, write, receipt.index, result.into()));
        assert!(client.session_token().index() >= receipt.index, "a session has not seen its write");
    }
    Ok(())
}

async fn last_progress(call: WriteCall<'_>) -> Result<Written, Error> {
    let mut progress = call.progress();
    let mut last = None;
    while let Some(receipt) = progress.next().await {
        last = Some(receipt?);
    }
    Ok(Written { receipt: last.expect("a write ends with a receipt or an error"), result: progress.result() })
}

fn step_of_client(Step { key, condition, action }: Step<'_>) -> internal::Step<'_> {
    let condition = condition.map(|condition| match condition {
        extension::Condition::Absent => Condition::Absent,
        extension::Condition::Revision(revision) => Condition::Revision(revision),
        extension::Condition::Value(value) => Condition::value(value),
        _ => Condition::Present,
    });
    let action = match action {
        Action::Check => internal::Action::Check,
        Action::Put { value, kind, expiry } => internal::Action::Put { value: value.into(), kind, expiry },
        Action::Delete => internal::Action::Delete,
        Action::Retime(expiry) => internal::Action::Retime(expiry),
        other => panic!("{other:?} has a call of its own"),
    };
    internal::Step { key: key.into(), condition, action }
}

pub(super) async fn increment(client: &Client, key: &[u8], amount: i64, expiry: Expiry) -> Result<(), Error> {
    let call = client.increment(key, amount);
    let (call, expiry) = match expiry {
        Expiry::After(ttl) => (call.ttl(Duration::from_millis(ttl)), expiry),
        Expiry::At(time) => (call.expires_at(SystemTime::UNIX_EPOCH + Duration::from_millis(time)), expiry),
        _ => (call, Expiry::Never),
    };
    let write = &Write::Steps(vec![Step { key, condition: None, action: Action::Add { amount, expiry } }]);
    let (began, sum) = timed(client, call).await;
    let result = match sum {
        Ok(sum) => WriteResult::Counted(sum),
        Err(IncrementError::NotANumber) => WriteResult::NotANumber,
        Err(IncrementError::Overflow) => WriteResult::Overflow,
        Err(IncrementError::WrongKind) => WriteResult::WrongKind,
        Err(error) => return Err(error.into()).inspect_err(|error| check_failure(write, error)),
    };
    cluster(|cluster| {
        let index = operation_of(write).and_then(|operation| cluster.oracle.entry_of(operation));
        cluster.check_written(began, write, index.expect("an increment with a result is committed"), result);
    });
    Ok(())
}

fn check_failure(write: &Write<'_>, error: &Error) {
    note(|| format!("operation {:?} fails: {error:?}", operation_of(write)));
    if error.kind() == ErrorKind::OutcomeUnknown {
        return count(Happened::UnknownOutcomes);
    }
    if let Error::Refused(Refusal::Session(error)) = error {
        assert_eq!(*error, SessionError::Expired, "only an ended session may refuse a call");
    }
    count(Happened::Refusals);
    if let Some(operation) = operation_of(write) {
        cluster(|cluster| cluster.oracle.refused(operation));
    }
}

pub(super) async fn get(
    client: &Client,
    key: &[u8],
    consistency: Consistency,
) -> Result<Option<Value>, Error> {
    let (began, lookup) = timed(client, client.get(key).consistency(consistency)).await;
    let lookup = lookup?;
    let found = lookup.value.iter().map(|found| (key, found.revision, &found.value[..]));
    check_read(
        client,
        began,
        consistency,
        &Query::Keys { keys: vec![key], values: true },
        lookup.token,
        found,
    );
    Ok(lookup.value)
}

pub(super) async fn get_many(
    client: &Client,
    keys: &[&[u8]],
    values: bool,
    consistency: Consistency,
) -> Result<(), Error> {
    let client = &client.with_consistency(consistency);
    let asked: Vec<_> = keys.iter().map(|key| (*key).into()).collect();
    let (began, records) = timed(client, internal::records(client, &asked, values)).await;
    let records = records?;
    let found = keys.iter().zip(&records.found);
    let found =
        found.filter_map(|(key, entry)| entry.as_ref().map(|entry| (*key, entry.revision, &entry.value[..])));
    check_read(
        client,
        began,
        consistency,
        &Query::Keys { keys: keys.to_vec(), values },
        records.token,
        found,
    );
    Ok(())
}

/// Reads the first page of all keys with the [`PREFIX`].
pub(super) async fn scan(
    client: &Client,
    items_max: u32,
    reverse: bool,
    values: bool,
    consistency: Consistency,
) -> Result<(), Error> {
    let scan = client.scan(starting_with(PREFIX)).items_per_page(items_max as usize).consistency(consistency);
    let scan = if reverse { scan.reverse() } else { scan };
    let mut scan = if values { scan } else { scan.keys_only() };
    let (began, page) = timed(client, scan.next_page()).await;
    let page = page.expect("a scan has a first page")?;
    let range = Range { start: PREFIX, end: RangeEnd::Prefix(PREFIX) };
    let found = page.items.iter().map(|item| (&item.key[..], item.revision, &item.value[..]));
    check_read(
        client,
        began,
        consistency,
        &Query::Range { range, items_max, reverse, values },
        page.token,
        found,
    );
    Ok(())
}

fn check_read<'a>(
    client: &Client,
    began: Began,
    consistency: Consistency,
    query: &Query<'_>,
    token: SessionToken,
    found: impl Iterator<Item = (&'a [u8], Index, &'a [u8])>,
) {
    let index = token.index();
    let floor = match consistency {
        Consistency::Linearizable => began.committed,
        Consistency::Session => began.seen,
        Consistency::Local => 0,
    };
    assert!(index >= floor, "a {consistency:?} read returns the entries up to {index}, and not {floor}");
    assert!(client.session_token().index() >= index, "a session has not seen its read");
    let found: Vec<_> = found.collect();
    cluster(|cluster| {
        let (wanted, _) = cluster.oracle.read(query, index);
        let wanted: Vec<_> =
            wanted.iter().map(|item| (item.key, item.record.revision, item.record.value)).collect();
        assert_eq!(found, wanted, "what a read returns after entry {index}");
    });
    count(Happened::Reads);
}

impl Cluster {
    fn check_written(&mut self, began: Began, write: &Write<'_>, index: Index, result: WriteResult) {
        assert!(index > began.committed, "entry {index} was committed before its call began");
        let committed = self.oracle.committed(index).expect("a write with a result is committed");
        let (.., logged) =
            entry::Entry::parse(&committed.bytes).unwrap().any_write().expect("the entry is a write");
        let logged: Write<'_> = parse(logged).unwrap();
        assert!(logged.steps().eq(write.steps()), "entry {index} is {logged:?}, and not {write:?}");
        assert_eq!(EntryResult::Written(result), committed.result, "what a call returns for entry {index}");
        if let Some(operation) = operation_of(write) {
            self.counters
                .told(operation, matches!(result, WriteResult::Applied { .. } | WriteResult::Counted(_)));
        }
        self.service.written(began.at, index);
        count(Happened::Writes);
    }
}
