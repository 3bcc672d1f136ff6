//! Checks whether the cluster kept all writes that it acknowledged. This reads all data of every node, and
//! compares it with what the load generator wrote and with the data of the other nodes.
//!
//! Each node is read after it has applied the leader's log. It returns its own data, not the leader's. A write whose
//! outcome is unknown can still arrive between the reads of two nodes. So replicas differ only if they have caught up
//! once more, and none has changed.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

use anyhow::{Context, bail};
use quorate_client::load::{KeyPrefix, Record, key, key_number};
use quorate_client::{Client, KeyValue, Range, RangeEnd, prefix};
use quorate_protocol::shard::Slots;
use quorate_protocol::{Index, limits};

use crate::model::report::Verified;
use crate::model::units::counted;
use crate::systems::quorate::keys::PROBE;
use crate::systems::quorate::members::Members;

/// How long a follower may apply nothing new while it still lacks entries. After that, the check fails.
const CATCH_UP_PATIENCE: Duration = Duration::from_secs(60);

/// How long one page of a scan may take.
const PAGE_TIME_MAX: Duration = Duration::from_secs(10);

/// How often the nodes are read while their data changes. After that, the check fails.
const READINGS_MAX: usize = 10;

/// What all nodes held, each at the time at which it was read.
#[derive(PartialEq)]
pub(super) struct Reading {
    pub(super) verified: Verified,
    sums: Vec<(u8, Sum)>,
    /// Whether any key was wrong. The nodes are then not read again, as a late write could hide the wrong value.
    has_wrong_value: bool,
}

/// Repeats `read`, which lets the nodes catch up first, until late writes cannot explain its result.
pub(super) async fn at_one_index(
    mut read: impl AsyncFnMut() -> anyhow::Result<Reading>,
) -> anyhow::Result<Verified> {
    let mut before = None;
    for _ in 0..READINGS_MAX {
        let reading = read().await?;
        if reading.verified.is_clean() || reading.has_wrong_value || before.as_ref() == Some(&reading) {
            return Ok(reading.verified);
        }
        before = Some(reading);
    }
    bail!("the replicas cannot be compared, as writes still arrive after the load: choose a lower load")
}

/// Whether this key was written by a probe. Such a key begins with `prefix`, the load generator's key prefix,
/// followed by `-probe-`.
fn is_probe(prefix: &KeyPrefix, key: &[u8]) -> bool {
    key.strip_prefix(prefix.as_bytes()).is_some_and(|rest| rest.starts_with(PROBE.as_bytes()))
}

/// Waits until all followers have caught up, then checks every node. During the wait, `check_running` is
/// called to notice nodes that have ended. Its error ends the check.
///
/// If `everything` is true, any key that the harness did not write is an error. If it is false, such keys are
/// ignored, as they belong to other applications.
pub async fn verify(
    members: &Members,
    record: &Record,
    everything: bool,
    check_running: &mut dyn FnMut() -> anyhow::Result<()>,
) -> anyhow::Result<Verified> {
    verify_against(members, record, &as_recorded(record), everything, check_running).await
}

/// Like [`verify`], but `expected` judges each key of the record.
pub(crate) async fn verify_against(
    members: &Members,
    record: &Record,
    expected: &Expected<'_>,
    everything: bool,
    check_running: &mut dyn FnMut() -> anyhow::Result<()>,
) -> anyhow::Result<Verified> {
    at_one_index(async || {
        let leader = members.wait_caught_up(CATCH_UP_PATIENCE, check_running).await?;
        check_all(members, leader, record, expected, everything).await
    })
    .await
}

/// Expects every acknowledged write of the record.
pub(super) fn as_recorded(record: &Record) -> Box<Expected<'_>> {
    Box::new(|number, stored| record.check(number, stored).map_err(|violation| violation.to_string()))
}

/// Reads nodes that are known to have caught up.
pub(super) async fn check_all(
    members: &Members,
    leader: u8,
    record: &Record,
    expected: &Expected<'_>,
    everything: bool,
) -> anyhow::Result<Reading> {
    let mut check = Check::new(record.prefix(), record.keys(), expected);
    let range = match everything {
        true => Range { start: b"", end: RangeEnd::Open },
        false => prefix(record.prefix().as_bytes()),
    };
    let mut sums = Vec::new();
    for node in std::iter::once(leader).chain(members.others(leader)) {
        sums.push((node, check_node(members, node, range, &mut check).await?));
    }
    Ok(check.reading(sums))
}

/// Like [`verify`], for a shard that owns these slots. A scan would go on to the other shards, so each node is
/// asked for the keys of the slots, whose values have at most `value_bytes_max`. Its number of keys then shows
/// whether it has any others, besides the `reserved` ones.
pub async fn verify_shard(
    members: &Members,
    record: &Record,
    owned: &Slots,
    reserved: u64,
    value_bytes_max: u64,
    check_running: &mut dyn FnMut() -> anyhow::Result<()>,
) -> anyhow::Result<Verified> {
    let key_of = |number| key(record.prefix(), number);
    let numbers: Vec<_> = (0..record.keys()).filter(|number| owned.has_key(&key_of(*number))).collect();
    let expected = |number: u64, stored: Option<(Index, &[u8])>| match owned.has_key(&key_of(number)) {
        true => record.check(number, stored).map_err(|violation| violation.to_string()),
        false => Ok(()),
    };
    let keys_per_read =
        (limits::SCAN_PAGE_BYTES_MAX / value_bytes_max as usize).clamp(1, limits::BATCH_MUTATIONS_MAX);
    at_one_index(async || {
        let leader = members.wait_caught_up(CATCH_UP_PATIENCE, check_running).await?;
        let mut check = Check::new(record.prefix(), record.keys(), &expected);
        let mut sums = Vec::new();
        for node in std::iter::once(leader).chain(members.others(leader)) {
            let failed = || format!("cannot check whether node {node} has lost writes");
            let client = members.client(node)?.with_deadline(PAGE_TIME_MAX);
            let (mut copy, mut known) = (Replica::new(node), reserved);
            for numbers in numbers.chunks(keys_per_read) {
                let found = client.get_many(numbers.iter().map(|number| key_of(*number).to_vec())).await;
                for entry in found.with_context(failed)?.entries.into_iter().flatten() {
                    check.item(&mut copy, &entry.into());
                    known += 1;
                }
            }
            let others = client.status(false).await.with_context(failed)?.view().keys.saturating_sub(known);
            check.others(node, others);
            sums.push((node, check.end(copy)));
        }
        Ok(check.reading(sums))
    })
    .await
}

/// Reads all data of one node and checks it.
async fn check_node(
    members: &Members,
    node: u8,
    range: Range<'_>,
    check: &mut Check<'_>,
) -> anyhow::Result<Sum> {
    let client: Client = members.client(node)?.with_deadline(PAGE_TIME_MAX);
    let mut scan = client.scan(range).items_per_page(limits::SCAN_ITEMS_MAX);
    let mut copy = Replica::new(node);
    while let Some(page) = scan.next_page().await {
        let page = page.with_context(|| format!("cannot check whether node {node} has lost writes"))?;
        page.items.iter().for_each(|item| check.item(&mut copy, item));
    }
    Ok(check.end(copy))
}

/// A function that checks what a node has stored for one key. It takes the key's number, and the stored
/// revision and value, or None if the key is absent. Its error says what is wrong.
pub(crate) type Expected<'a> = dyn Fn(u64, Option<(Index, &[u8])>) -> Result<(), String> + 'a;

/// The check of all nodes, with the keys that were found to be wrong so far.
struct Check<'a> {
    prefix: &'a KeyPrefix,
    /// Number of keys that the load generator may write. They are numbered from 0.
    keys: u64,
    expected: &'a Expected<'a>,
    wrong: BTreeSet<Vec<u8>>,
    /// The most keys that a node has beyond those that were read.
    others: u64,
    first: Option<String>,
}

/// How far the data of one node has been read.
struct Replica {
    node: u8,
    hasher: DefaultHasher,
    /// The lowest key number that has not been checked.
    next: u64,
    /// Number of keys that were read so far, plus those that this node should have but lacks.
    keys: u64,
}

/// Summary of the data of one node. Nodes with the same data have the same summary.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Sum {
    /// Hash of all keys, revisions and values.
    hash: u64,
    /// Number of keys that were read, plus those that this node should have but lacks.
    keys: u64,
}

impl Replica {
    fn new(node: u8) -> Self {
        Self { node, hasher: DefaultHasher::new(), next: 0, keys: 0 }
    }
}

impl<'a> Check<'a> {
    fn new(prefix: &'a KeyPrefix, keys: u64, expected: &'a Expected<'a>) -> Self {
        Self { prefix, keys, expected, wrong: BTreeSet::new(), others: 0, first: None }
    }

    /// Checks the next key of a node. Keys must come in ascending order.
    fn item(&mut self, copy: &mut Replica, item: &KeyValue) {
        (&item.key, item.revision, &item.value).hash(&mut copy.hasher);
        if is_probe(self.prefix, &item.key) {
            return; // Probe keys only have to be equal on all nodes.
        }
        copy.keys += 1;
        match key_number(self.prefix, &item.key) {
            Some(number) => {
                self.check_absent_keys(copy, number);
                copy.next = number + 1;
                let stored = Some((item.revision, item.value.as_slice()));
                let verdict = (self.expected)(number, stored);
                self.record_verdict(copy.node, &item.key, verdict);
            }
            None => {
                let stray = format!("key {}: the load did not write it", item.key.escape_ascii());
                self.record_verdict(copy.node, &item.key, Err(stray));
            }
        }
    }

    /// Ends the check of a node's data and returns its summary.
    fn end(&mut self, mut copy: Replica) -> Sum {
        self.check_absent_keys(&mut copy, self.keys);
        Sum { hash: copy.hasher.finish(), keys: copy.keys }
    }

    /// The node lacks the keys with numbers in `copy.next..end`. Records as wrong each of these keys that the
    /// node should have.
    fn check_absent_keys(&mut self, copy: &mut Replica, end: u64) {
        for number in copy.next..end {
            if let Err(violation) = (self.expected)(number, None) {
                copy.keys += 1;
                self.record_verdict(copy.node, &key(self.prefix, number), Err(violation));
            }
        }
        copy.next = end;
    }

    /// Records that a node has this number of keys which its shard should not have.
    fn others(&mut self, node: u8, keys: u64) {
        self.others = self.others.max(keys);
        if keys > 0 {
            self.first.get_or_insert_with(|| {
                format!("node {node} keeps {} that its shard should not have", counted(keys, "key"))
            });
        }
    }

    fn record_verdict(&mut self, node: u8, key: &[u8], verdict: Result<(), String>) {
        if let Err(violation) = verdict {
            self.wrong.insert(key.to_vec());
            self.first.get_or_insert_with(|| format!("node {node}, {violation}"));
        }
    }

    /// Compares the summaries of all nodes, and returns the result. The leader's summary must be first in `sums`.
    fn reading(self, sums: Vec<(u8, Sum)>) -> Reading {
        let differing = sums.iter().filter(|(_, sum)| *sum != sums[0].1).map(|(node, _)| *node).collect();
        Reading {
            has_wrong_value: !self.wrong.is_empty(),
            verified: self.result(sums[0].1.keys, differing),
            sums,
        }
    }

    fn result(self, keys: u64, differing: Vec<u8>) -> Verified {
        Verified {
            keys,
            lost: self.wrong.len() as u64 + self.others,
            differing,
            first: self.first,
            ..Verified::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Expects that the load wrote keys 1 and 2, both last at revision 10.
    fn expected(number: u64, stored: Option<(Index, &[u8])>) -> Result<(), String> {
        match (number, stored) {
            (1 | 2, Some((10, b"v"))) | (0 | 3, None) => Ok(()),
            _ => Err(format!("key {number} is wrong")),
        }
    }

    fn item(number: u64, revision: Index, value: &str) -> KeyValue {
        KeyValue {
            key: key(&KeyPrefix::DEFAULT, number).to_vec(),
            revision,
            value: value.as_bytes().to_vec(),
        }
    }

    fn read(check: &mut Check<'_>, node: u8, items: &[KeyValue]) -> Sum {
        let mut copy = Replica::new(node);
        items.iter().for_each(|item| check.item(&mut copy, item));
        check.end(copy)
    }

    fn whole() -> [KeyValue; 2] {
        [item(1, 10, "v"), item(2, 10, "v")]
    }

    #[test]
    fn equal_whole_copies_are_clean() {
        let mut check = Check::new(&KeyPrefix::DEFAULT, 4, &expected);
        let leader = read(&mut check, 1, &whole());
        assert!(read(&mut check, 2, &whole()) == leader);
        let verified = check.result(leader.keys, Vec::new());
        assert_eq!(verified, Verified { keys: 2, ..Verified::default() });
        assert!(verified.is_clean());
    }

    #[test]
    fn a_key_that_one_replica_lacks_is_lost_wherever_it_stands() {
        for (missing, rest) in [(1, item(2, 10, "v")), (2, item(1, 10, "v"))] {
            let mut check = Check::new(&KeyPrefix::DEFAULT, 4, &expected);
            let leader = read(&mut check, 1, &whole());
            assert!(read(&mut check, 3, &[rest]) != leader);
            let verified = check.result(leader.keys, vec![3]);
            assert_eq!((verified.keys, verified.lost), (2, 1));
            assert_eq!(verified.first, Some(format!("node 3, key {missing} is wrong")));
            assert!(!verified.is_clean());
        }
    }

    #[test]
    fn a_key_that_all_replicas_lack_is_lost_once() {
        let mut check = Check::new(&KeyPrefix::DEFAULT, 4, &expected);
        let copy = [item(2, 10, "v")];
        let leader = read(&mut check, 1, &copy);
        assert!(read(&mut check, 2, &copy) == leader, "they agree, and are wrong");
        let verified = check.result(leader.keys, Vec::new());
        assert_eq!((verified.keys, verified.lost, verified.is_clean()), (2, 1, false));
    }

    #[test]
    fn another_revision_value_or_key_is_found() {
        let stray = KeyValue { key: b"stray".to_vec(), revision: 1, value: Vec::new() };
        for wrong in [item(2, 9, "v"), item(2, 10, "w"), stray] {
            let mut check = Check::new(&KeyPrefix::DEFAULT, 4, &expected);
            let leader = read(&mut check, 1, &whole());
            assert!(read(&mut check, 2, &[item(1, 10, "v"), wrong]) != leader);
            assert!(check.result(leader.keys, vec![2]).lost > 0);
        }
    }

    #[test]
    fn replicas_differ_only_if_no_late_write_explains_it() {
        // The revisions of one key on two nodes, in each reading. Revision 10 was acknowledged.
        let verdict = |readings: &[[Index; 2]]| {
            let is_kept = |_, stored: Option<(Index, &[u8])>| {
                stored.filter(|progress| progress.0 >= 10).map(drop).ok_or_else(String::new)
            };
            let mut readings = readings.iter().cycle();
            let verified = smol::block_on(at_one_index(async || {
                let mut check = Check::new(&KeyPrefix::DEFAULT, 1, &is_kept);
                let nodes = (1..).zip(readings.next().unwrap());
                let sums = nodes
                    .map(|(node, revision)| (node, read(&mut check, node, &[item(0, *revision, "v")])))
                    .collect();
                Ok(check.reading(sums))
            }));
            verified.ok().map(|verified| (verified.lost, verified.differing))
        };
        assert_eq!(verdict(&[[10, 11], [11, 12], [12, 12]]), Some((0, vec![])));
        assert_eq!(verdict(&[[10, 11], [10, 11], [12, 12]]), Some((0, vec![2])));
        assert_eq!(verdict(&[[10, 9], [11, 11]]), Some((1, vec![2])));
        assert_eq!(verdict(&[[10, 11], [11, 12]]), None);
    }
}
