//! Compares the results that clients get with the committed entries and the model.

use quorate_client::retry::WriteId;
use quorate_protocol::entry::{Entry, Payload};
use quorate_protocol::extension::{self, Item, Record, WriteResult};
use quorate_protocol::parse;
use quorate_protocol::request::{SessionSequence, Token};
use quorate_protocol::response::{self, Outcome, Receipt, Versioned};

use super::Cluster;
use super::deeds::{Deed, OperationKind, PREFIX};
use super::machine::host_of;
use super::oracle::Came;
use super::text::{Text, shown_items};
use super::trace::Happened;

/// An answer in either form of the protocol.
#[derive(Debug)]
pub(super) enum Answer<'a> {
    Released(Outcome<'a>),
    Extension(extension::Outcome<'a>),
}

/// The result of a committed write.
#[derive(Clone, Copy)]
pub(super) struct Written<'a> {
    pub(super) receipt: Receipt,
    pub(super) result: WriteResult,
    found: Option<&'a [u8]>,
}

/// The result of a read.
pub(super) struct Read<'a> {
    pub(super) token: Token,
    /// The keys that are there.
    pub(super) items: Vec<Item<'a>>,
    pub(super) more: bool,
}

impl<'a> Answer<'a> {
    /// The id of the request, and the answer.
    pub(super) fn parse(message: &'a [u8]) -> (u64, Self) {
        if let Ok(response::Response { id, outcome }) = parse(message) {
            return (id, Self::Released(outcome));
        }
        let extension::Response { id, outcome, .. } =
            parse(message).expect("what a node answers can be read");
        (id, Self::Extension(outcome))
    }

    pub(super) fn written(&self) -> Option<Written<'a>> {
        match *self {
            Self::Released(Outcome::Written { receipt, result }) => {
                Some(Written { receipt, result: result.into(), found: None })
            }
            Self::Extension(extension::Outcome::Written { receipt, result, found }) => {
                Some(Written { receipt, result, found })
            }
            _ => None,
        }
    }

    /// The result of the read `deed`.
    pub(super) fn read(&self, deed: &'a Deed) -> Option<Read<'a>> {
        let plain = |key, Versioned { revision, value }| Item::plain(key, revision, value);
        let (token, items, more) = match self {
            Self::Released(Outcome::Value { token, value }) => {
                (token, value.iter().map(|value| plain(&deed.key, *value)).collect(), false)
            }
            Self::Released(Outcome::Page { token, items, more }) => {
                (token, items.iter().map(|item| plain(item.key, item.versioned)).collect(), *more)
            }
            Self::Extension(extension::Outcome::Records { token, records, .. }) => {
                assert_eq!(records.len(), deed.keys().len(), "the number of records");
                let items = deed.keys().into_iter().zip(records);
                (
                    token,
                    items.filter_map(|(key, record)| Some(Item { key, record: (*record)? })).collect(),
                    false,
                )
            }
            Self::Extension(extension::Outcome::Page { token, items, more, .. }) => {
                (token, items.clone(), *more)
            }
            _ => return None,
        };
        Some(Read { token: *token, items, more })
    }
}

impl Cluster {
    /// Checks an acknowledged write: it must be committed at the index in its receipt, with the effect in its
    /// result.
    pub(super) fn check_written(&mut self, deed: &Deed, Written { receipt, result, found }: Written<'_>) {
        let index = receipt.index;
        self.check_increment(deed, index, result);
        let entry = self.oracle.committed(index);
        let entry = entry.unwrap_or_else(|| panic!("entry {index} is acknowledged, but not committed"));
        let parsed = Entry::parse(&entry.bytes).unwrap();
        if let Some((_, session, write)) = parsed.any_write() {
            let slot = session.map(|SessionSequence { session, sequence, .. }| WriteId { session, sequence });
            assert_eq!((slot, Some(parse(write).unwrap())), (deed.slot, deed.write()), "entry {index}");
        } else {
            match (parsed.payload(), deed.what) {
                (Ok(Payload::OpenSession), OperationKind::OpenSession) => {}
                (Ok(Payload::EndSessions(ended)), OperationKind::CloseSession(session)) => {
                    assert_eq!(ended.iter().map(|ended| ended.session).collect::<Vec<_>>(), [session]);
                }
                other => panic!("entry {index} is acknowledged: {other:?}"),
            }
        }
        assert_eq!(receipt.term, entry.term, "the term of the receipt of entry {index}");
        assert_eq!(Came::To(result), entry.came, "what entry {index} did");
        let mark = self.oracle.mark(index);
        for holder in receipt.holders.iter() {
            let held = self.members[host_of(holder)].has_ever_held(index, mark);
            assert!(held, "node {holder} is said to hold entry {index}");
        }
        if let Some(found) = found {
            let WriteResult::ConditionFailed { step, .. } = result else { panic!("{result:?} has a value") };
            let step = deed.write().and_then(|write| write.steps().nth(step as usize));
            let wanted = step.and_then(|step| self.oracle.keys.get(step.key, index));
            assert_eq!(Some(Text(found)), wanted.map(|its| Text(its.value)), "what entry {index} found");
            self.counts.add(Happened::ValuesFoundByConditions);
        }
    }

    /// Checks the result of a read: it must be what the keys held after the entry that its token names.
    pub(super) fn check_read(&mut self, deed: &Deed, read: &Read<'_>) {
        let (keys, index) = (&self.oracle.keys, read.token.index);
        let (mut wanted, mut more, mut values): (Vec<_>, _, _) = (Vec::new(), false, true);
        if let OperationKind::Scan(_, paging) = deed.what {
            wanted.extend(keys.items(index).filter(|item| item.key.starts_with(PREFIX)));
            if paging.reverse {
                wanted.reverse();
                self.counts.add(Happened::ReverseScans);
            }
            (more, values) = (wanted.len() > paging.items_max as usize, paging.values);
            wanted.truncate(paging.items_max as usize);
        }
        if let OperationKind::GetMany(_, with_values) = deed.what {
            values = with_values;
            self.counts.add(Happened::ReadsOfMany);
        }
        wanted.extend(
            deed.keys().into_iter().filter_map(|key| Some(Item { key, record: keys.get(key, index)? })),
        );
        for Item { record, .. } in &mut wanted {
            if !deed.is_extension {
                *record = Record::plain(record.revision, record.value);
            }
            if !values {
                record.value = &[];
            }
        }
        if !values {
            self.counts.add(Happened::ReadsWithoutValues);
        }
        assert!(
            (&read.items, read.more) == (&wanted, more),
            "a read that saw the entries up to {index} has [{}] and more: {}, not [{}] and {more}",
            shown_items(&read.items),
            read.more,
            shown_items(&wanted)
        );
    }
}
