//! Records the writes of load tests, to check afterwards whether the store still has them.
//!
//! For each key, the record contains the acknowledged write with the highest revision. It also contains all
//! writes whose outcome is unknown. Their values are not stored, because they can be computed again from the
//! client and the sequence number.
//!
//! A record can cover several load tests on the same store. The sequence numbers continue from one test to
//! the next. The tests may have different workloads, but all their keys must have the same prefix.

use std::collections::HashSet;

use quorate_protocol::{Index, limits};
use thiserror::Error;

use super::content::{CallId, Content, ContentRules, Kind};
use super::keys::{KeyPrefix, key_number};
use super::workload::{Workload, WorkloadError};
use crate::api::condition::FoundRevision;
use crate::{Client, Error, prefix};

/// For one key, the acknowledged write with the highest revision. Revision 0 means that no write was
/// acknowledged.
#[derive(Clone, Copy, Debug, Default)]
struct Acknowledged {
    revision: Index,
    client: u32,
    /// The lower 32 bits of the sequence number. They suffice to distinguish the writes of one key.
    sequence_low: u32,
}

/// Records the writes of all load tests on a store, including their warm-ups. With it,
/// [`verify`](Self::verify) can check the store afterwards.
#[derive(Debug)]
pub struct Record {
    prefix: KeyPrefix,
    /// For each load test, the rules for the contents of its calls. The oldest load test comes first.
    rules: Vec<ContentRules>,
    /// The sequence number with which the next load test begins. No client has used this number or a higher
    /// one.
    next: u64,
    acknowledged: Vec<Acknowledged>,
    unknown: HashSet<CallId>,
    is_kept: bool,
    is_shuffled: bool,
}

/// What is wrong with a key in the store.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum Violation {
    /// An acknowledged write is missing.
    #[error("key {key}: the write acknowledged at revision {acknowledged} is lost: {}", FoundRevision(*.stored))]
    Lost {
        /// The number of the key.
        key: u64,
        /// The highest acknowledged revision.
        acknowledged: Index,
        /// The revision of the key in the store; `None` if the key is absent.
        stored: Option<Index>,
    },
    /// The store has the acknowledged revision, but another value.
    #[error("key {key}: the value at revision {revision} is not the one that was acknowledged")]
    OtherValue {
        /// The number of the key.
        key: u64,
        /// The revision of the key in the store.
        revision: Index,
    },
    /// No write of the load tests explains the stored value. It belongs to another key, was acknowledged at
    /// another revision, was refused, or was never written.
    #[error("key {key}: the value at revision {revision} does not come from any write of the load tests")]
    Unexplained {
        /// The number of the key.
        key: u64,
        /// The revision of the key in the store.
        revision: Index,
    },
}

impl Record {
    /// Creates a record for a store that contains no keys of a load test yet.
    pub(super) fn new(prefix: KeyPrefix) -> Self {
        Self {
            prefix,
            rules: Vec::new(),
            next: 0,
            acknowledged: Vec::new(),
            unknown: HashSet::new(),
            is_kept: true,
            is_shuffled: false,
        }
    }

    /// Creates a record for a store that contains no keys of a load test yet. Load tests with this record take
    /// [sequential](super::Distribution::Sequential) keys in a fixed random order, and still each once per round. The
    /// first test sets the prefix.
    pub fn shuffled() -> Self {
        Self { is_shuffled: true, ..Self::new(KeyPrefix::DEFAULT) }
    }

    /// Adds a load test with this workload to the record. Returns the rules that say which key and value each
    /// of its calls uses. `origin` is that of an earlier load test whose sequential keys it continues.
    pub(super) fn begin(
        &mut self,
        workload: &Workload,
        origin: Option<u64>,
    ) -> Result<ContentRules, WorkloadError> {
        if self.is_shuffled && self.rules.is_empty() {
            self.prefix = workload.key_prefix;
        }
        if self.prefix != workload.key_prefix {
            return Err(WorkloadError::OtherKeys { record: self.prefix, workload: workload.key_prefix });
        }
        let mut rules = ContentRules::new(workload, self.next);
        rules.origin = origin.unwrap_or(self.next).min(self.next);
        rules.chooser.is_shuffled = self.is_shuffled;
        let keys = self.acknowledged.len().max(workload.keys as usize);
        self.acknowledged.resize(keys, Acknowledged::default());
        self.rules.push(rules.clone());
        Ok(rules)
    }

    /// Must be called after each load test. `next` is higher than all sequence numbers that clients have
    /// used.
    pub(super) fn end(&mut self, next: u64) {
        self.next = self.next.max(next);
    }

    /// Whether the store can be checked with this record. This is not possible if the store returns no
    /// revisions.
    pub fn is_kept(&self) -> bool {
        self.is_kept
    }

    /// The prefix of all keys.
    pub fn prefix(&self) -> &KeyPrefix {
        &self.prefix
    }

    /// An upper limit for the number of keys in the store. All key numbers are below it.
    pub fn keys(&self) -> u64 {
        self.acknowledged.len() as u64
    }

    /// Checks a key of the store. `stored` is its revision and value in the store, or `None` if the key is
    /// absent.
    ///
    /// The stored revision must be at least the highest acknowledged revision of the key. If both are equal,
    /// the value must be that of the acknowledged write. If the stored revision is higher, the value must be
    /// that of a write whose outcome is unknown.
    pub fn check(&self, key: u64, stored: Option<(Index, &[u8])>) -> Result<(), Violation> {
        let Some(acknowledged) = self.acknowledged.get(key as usize) else {
            return match stored {
                Some((revision, _)) => Err(Violation::Unexplained { key, revision }),
                None => Ok(()),
            };
        };
        let (revision, value) = match stored {
            None if acknowledged.revision == 0 => return Ok(()),
            Some((revision, value)) if revision >= acknowledged.revision => (revision, value),
            _ => {
                let stored = stored.map(|(revision, _)| revision);
                return Err(Violation::Lost { key, acknowledged: acknowledged.revision, stored });
            }
        };
        let write = self.writer(key, value);
        if revision == acknowledged.revision {
            return match write {
                Some(write) if acknowledged.is(write) => Ok(()),
                _ => Err(Violation::OtherValue { key, revision }),
            };
        }
        match write {
            Some(write) if self.unknown.contains(&write) => Ok(()),
            _ => Err(Violation::Unexplained { key, revision }),
        }
    }

    /// Checks all keys of the store after a load test, with one linearizable scan.
    pub async fn verify(&self, client: &Client) -> Result<Vec<Violation>, Error> {
        let mut violations = Vec::new();
        let mut expected = 0;
        let range = prefix(self.prefix.as_bytes());
        let mut scan = client.scan(range).items_per_page(limits::SCAN_ITEMS_MAX);
        while let Some(page) = scan.next_page().await {
            for item in page?.items {
                let Some(key) = key_number(&self.prefix, &item.key) else { continue };
                violations.extend((expected..key).filter_map(|absent| self.check(absent, None).err()));
                violations.extend(self.check(key, Some((item.revision, &item.value))).err());
                expected = key + 1;
            }
        }
        violations.extend((expected..self.keys()).filter_map(|absent| self.check(absent, None).err()));
        Ok(violations)
    }

    /// Returns the write that would store this value under this key number, according to the rules of the
    /// load tests; `None` if there is none. The rules do not tell whether the write was ever sent.
    fn writer(&self, key: u64, value: &[u8]) -> Option<CallId> {
        let (client, rest) = value.split_first_chunk::<4>()?;
        let sequence = rest.first_chunk::<8>()?;
        let write = CallId { client: u32::from_le_bytes(*client), sequence: u64::from_le_bytes(*sequence) };
        let rules = self.rules[..self.rules.partition_point(|rules| rules.first <= write.sequence)].last()?;
        let mut expected = vec![0; rules.value_bytes_max()];
        let Content { number, kind } = rules.content(write, &mut expected);
        let Kind::Write(length) = kind else { return None };
        (number == key && expected[..length] == *value).then_some(write)
    }

    /// The highest acknowledged revision of the key with number `key`; 0 if it has none.
    pub(super) fn revision(&self, key: u64) -> Index {
        self.acknowledged[key as usize].revision
    }

    /// Records an acknowledged write to the key with number `key`. If the store has returned no revision, the
    /// store can no longer be checked.
    pub(super) fn acknowledge(&mut self, key: u64, revision: Option<Index>, write: CallId) {
        let Some(revision) = revision else {
            self.is_kept = false;
            return;
        };
        let highest = &mut self.acknowledged[key as usize];
        if revision > highest.revision {
            let sequence_low = write.sequence as u32;
            *highest = Acknowledged { revision, client: write.client, sequence_low };
        }
    }

    pub(super) fn leave_unknown(&mut self, write: CallId) {
        if self.is_kept {
            self.unknown.insert(write);
        }
    }
}

impl Acknowledged {
    fn is(self, write: CallId) -> bool {
        self.client == write.client && self.sequence_low == write.sequence as u32
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn workload() -> Workload {
        Workload { keys: 1, value_bytes: 40..=40, seed: 7, ..Workload::default() }
    }

    fn record() -> Record {
        let mut record = Record::new(KeyPrefix::default());
        record.begin(&workload(), None).unwrap();
        record
    }

    fn value(client: u32, sequence: u64) -> Vec<u8> {
        let mut value = vec![0; 40];
        ContentRules::new(&workload(), 0).content(CallId { client, sequence }, &mut value);
        value
    }

    #[test]
    fn a_lost_acknowledged_write_is_found() {
        let mut record = record();
        record.acknowledge(0, Some(9), CallId { client: 1, sequence: 2 });
        assert_eq!(record.check(0, Some((9, &value(1, 2)))), Ok(()));
        let lost = |stored| Err(Violation::Lost { key: 0, acknowledged: 9, stored });
        assert_eq!(record.check(0, None), lost(None));
        assert_eq!(record.check(0, Some((8, &value(1, 1)))), lost(Some(8)));
    }

    #[test]
    fn another_value_at_the_acknowledged_revision_is_found() {
        let mut record = record();
        record.acknowledge(0, Some(9), CallId { client: 1, sequence: 2 });
        let other = Err(Violation::OtherValue { key: 0, revision: 9 });
        assert_eq!(record.check(0, Some((9, &value(1, 3)))), other);
        let mut damaged = value(1, 2);
        damaged[39] ^= 1;
        assert_eq!(record.check(0, Some((9, &damaged))), other);
    }

    #[test]
    fn a_later_revision_is_explained_only_by_an_unknown_write() {
        let mut record = record();
        record.acknowledge(0, Some(9), CallId { client: 1, sequence: 2 });
        let unexplained = Err(Violation::Unexplained { key: 0, revision: 12 });
        assert_eq!(record.check(0, Some((12, &value(1, 3)))), unexplained);
        assert_eq!(record.check(0, Some((12, &value(1, 2)))), unexplained, "applied twice");
        record.leave_unknown(CallId { client: 1, sequence: 3 });
        assert_eq!(record.check(0, Some((12, &value(1, 3)))), Ok(()));
    }

    #[test]
    fn a_later_run_may_have_another_workload_and_does_not_take_the_values_of_the_first_for_its_own() {
        let mut record = record();
        record.acknowledge(0, Some(9), CallId { client: 1, sequence: 99 });
        record.end(100);
        let later = Workload { keys: 2, value_bytes: 20..=30, seed: 8, ..workload() };
        let rules = record.begin(&later, None).unwrap();
        assert_eq!((rules.first, record.keys()), (100, 2));
        let second = CallId { client: 1, sequence: 100 };
        let mut other = vec![0; 30];
        let Content { number, kind: Kind::Write(length) } = rules.content(second, &mut other) else {
            panic!("no reads were asked for")
        };
        record.acknowledge(number, Some(12), second);
        assert_eq!(record.check(number, Some((12, &other[..length]))), Ok(()));
        assert_eq!(number, 1, "another seed would have written the other key");
        assert_eq!(record.check(0, Some((9, &value(1, 99)))), Ok(()));
        // The first run did not reach this sequence number.
        let violation = record.check(1, Some((12, &value(1, 100))));
        assert_eq!(violation, Err(Violation::OtherValue { key: 1, revision: 12 }));
    }

    #[test]
    fn keys_with_another_prefix_cannot_be_continued() {
        let other = Workload { key_prefix: KeyPrefix::new("other").unwrap(), ..workload() };
        let error = record().begin(&other, None).unwrap_err().to_string();
        assert_eq!(
            error,
            "the record of the earlier load test is for keys that begin with \"key\", but the keys of this \
             workload begin with \"other\": use one prefix for both"
        );
    }

    #[test]
    fn a_store_that_does_not_number_its_writes_leaves_no_record() {
        let mut record = record();
        record.acknowledge(0, None, CallId { client: 1, sequence: 2 });
        record.leave_unknown(CallId { client: 1, sequence: 3 });
        assert!(!record.is_kept() && record.unknown.is_empty());
    }
}
