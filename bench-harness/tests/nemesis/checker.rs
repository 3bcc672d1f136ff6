//! Checks whether a history is linearizable. The answers contain positions in the log, so the check is exact
//! and needs no search.
//!
//! The answer to a committed write contains its index, and the answer to a read contains the index up to
//! which it has seen the log. So each answered call has a **position**: 2·index for a write and 2·index + 1
//! for a read. A history is linearizable if its calls, sorted by position, meet three conditions:
//!
//! 1. If a call was made after another had returned, it does not come before that one. This holds across all
//!    keys.
//! 2. No two writes have the same index, and terms never decrease with the index.
//! 3. Every call found the state that the calls before it left in its key.
//!
//! A write with an unknown outcome has no position until its value is read. Values are unique, so the read
//! gives the write its position, which must not be before its call. Two observations come without a value:
//! that a key is gone, and the revision that a failed compare-and-set found. An open write that fits the
//! position can explain them. Each open write explains one observation. Whether there are enough of them is
//! Hall's condition on their earliest positions.
//!
//! These conditions are stricter than linearizability of each key: a token with a wrong position is a
//! violation too. One thing is not checked: whether an open compare-and-set that explains an observation
//! without a value found the revision that it expected.
//!
//! Each shard has a log of its own. So with shards, conditions 1 and 2 hold among the calls that one shard has
//! answered. Conditions 1 and 3 hold among the calls for one key, as its revisions rise wherever it moves.

use std::collections::{BTreeMap, HashMap};

use super::history::{Action, Call, Key, LogPosition, Outcome, Value};
use quorate_protocol::Index;
use quorate_protocol::shard::{ShardId, unmark};

/// Twice the index, plus one for a read.
type Position = u64;

/// Numbers of a history that passed the check.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct Summary {
    /// Answered calls.
    pub(crate) answered: u64,
    /// Answered reads.
    pub(crate) reads: u64,
    /// Answered compare-and-sets that found another revision than expected.
    pub(crate) failed: u64,
    /// Writes with an unknown outcome.
    pub(crate) open: u64,
    /// Writes with an unknown outcome that were later seen to have been applied.
    pub(crate) open_seen: u64,
    /// Number of terms in the answers. This is one more than the number of leader changes that clients saw.
    pub(crate) terms: u64,
}

impl std::ops::AddAssign for Summary {
    fn add_assign(&mut self, other: Self) {
        self.answered += other.answered;
        self.reads += other.reads;
        self.failed += other.failed;
        self.open += other.open;
        self.open_seen += other.open_seen;
        self.terms += other.terms;
    }
}

/// Checks a history. An error says what is wrong and which calls show it.
pub(crate) fn check(calls: &[Call]) -> Result<Summary, String> {
    let floors = check_times(calls)?;
    let terms = check_places(calls)?;
    check_keys(calls, &floors, terms)
}

/// Like [`check`], for a cluster whose keys move between shards. No two shards may have had the same number.
pub(crate) fn check_sharded(calls: &[Call]) -> Result<Summary, String> {
    let mut shards: BTreeMap<ShardId, Vec<Call>> = BTreeMap::new();
    for mut call in calls.iter().copied() {
        if let Outcome::Applied(at) | Outcome::Failed { at, .. } | Outcome::Read { at, .. } =
            &mut call.outcome
        {
            let (term, shard) = unmark(at.term);
            at.term = term;
            shards.entry(shard.unwrap_or(1)).or_default().push(call);
        }
    }
    let mut terms = 0;
    for (shard, calls) in shards {
        let checked = check_times(&calls).and_then(|_| check_places(&calls));
        terms += checked.map_err(|violation| format!("shard {shard}: {violation}"))?;
    }
    let (mut calls, mut floors) = (calls.to_vec(), Vec::new());
    calls.sort_by_key(|call| call.key);
    for calls in calls.chunk_by(|one, other| one.key == other.key) {
        floors.extend(check_times(calls)?);
    }
    check_keys(&calls, &floors, terms)
}

fn check_keys(calls: &[Call], floors: &[Position], terms: u64) -> Result<Summary, String> {
    let mut open_seen = 0;
    for (key, calls) in by_key(calls, floors) {
        let seen = KeyCheck::new(calls).check();
        open_seen += seen.map_err(|violation| format!("key {key}: {violation}"))?;
    }
    let count =
        |wanted: fn(&Outcome) -> bool| calls.iter().filter(|call| wanted(&call.outcome)).count() as u64;
    let open = count(|outcome| matches!(outcome, Outcome::Open));
    Ok(Summary {
        answered: calls.len() as u64 - open,
        reads: count(|outcome| matches!(outcome, Outcome::Read { .. })),
        failed: count(|outcome| matches!(outcome, Outcome::Failed { .. })),
        open,
        open_seen,
        terms,
    })
}

fn log_position(call: &Call) -> Option<LogPosition> {
    match call.outcome {
        Outcome::Applied(at) | Outcome::Failed { at, .. } | Outcome::Read { at, .. } => Some(at),
        Outcome::Open => None,
    }
}

fn position(call: &Call) -> Option<Position> {
    let is_read = matches!(call.outcome, Outcome::Read { .. });
    log_position(call).map(|at| 2 * at.index + u64::from(is_read))
}

/// Checks that the order of the calls in the log agrees with time: a call must not come before one that had
/// returned before the call was made. Returns for each call the highest log position of the calls that had
/// returned before this call was made.
fn check_times(calls: &[Call]) -> Result<Vec<Position>, String> {
    let begins = calls.iter().enumerate().map(|(at, call)| (call.called, at, None));
    let ends =
        calls.iter().enumerate().filter_map(|(at, call)| Some((call.returned, at, Some(position(call)?))));
    let mut events: Vec<_> = begins.chain(ends).collect();
    events.sort_unstable_by_key(|(tick, ..)| *tick);
    let mut floors = vec![0; calls.len()];
    let mut highest = (0, None);
    for (_, at, ended) in events {
        match ended {
            None => floors[at] = highest.0,
            Some(position) => {
                // Only reads may share a position.
                if position < floors[at] || (position == floors[at] && position % 2 == 0) {
                    let before = last_before(calls, &calls[at]);
                    return Err(format!("{:?} stands before {before:?}, which had returned", calls[at]));
                }
                if position > highest.0 {
                    highest = (position, Some(at));
                }
            }
        }
    }
    Ok(floors)
}

/// Among the calls that had returned before `call` was made, the one with the highest position in the log.
fn last_before<'a>(calls: &'a [Call], call: &Call) -> Option<&'a Call> {
    let before = calls.iter().filter(|other| position(other).is_some() && other.returned < call.called);
    before.max_by_key(|other| position(other))
}

/// Checks that no two writes have the same index, and that terms never decrease. Returns the number of terms.
fn check_places(calls: &[Call]) -> Result<u64, String> {
    let mut places: Vec<_> = calls
        .iter()
        .enumerate()
        .filter_map(|(at, call)| {
            Some((log_position(call)?, !matches!(call.outcome, Outcome::Read { .. }), at))
        })
        .collect();
    places.sort_unstable();
    let mut terms = u64::from(!places.is_empty());
    // A write is sorted after the reads of its index.
    for pair in places.windows(2) {
        let ((one, one_writes, one_at), (other, other_writes, other_at)) = (pair[0], pair[1]);
        let shown = || format!("{:?} and {:?}", calls[one_at], calls[other_at]);
        if one.index == other.index && one.term != other.term {
            return Err(format!("one index in two terms: {}", shown()));
        }
        if one.index == other.index && one_writes && other_writes {
            return Err(format!("one index for two writes: {}", shown()));
        }
        if other.term < one.term {
            return Err(format!("a term falls: {}", shown()));
        }
        terms += u64::from(other.term > one.term);
    }
    Ok(terms)
}

type KeyCalls<'a> = Vec<(&'a Call, Position)>;

/// Groups the calls by key. With each call is a lower bound for its position in the log.
fn by_key<'a>(calls: &'a [Call], floors: &[Position]) -> BTreeMap<Key, KeyCalls<'a>> {
    let mut keys: BTreeMap<Key, KeyCalls<'a>> = BTreeMap::new();
    for (call, floor) in calls.iter().zip(floors) {
        keys.entry(call.key).or_default().push((call, *floor));
    }
    keys
}

pub(crate) fn written(action: &Action) -> Option<Value> {
    match action {
        Action::Set(value) | Action::CompareAndSet { value, .. } => Some(*value),
        Action::Delete | Action::Get => None,
    }
}

/// What is known about a revision.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Version {
    Value(Value),
    Deleted,
    /// A compare-and-set found this revision, but neither a read nor an acknowledged write shows its value.
    Unseen,
}

/// Checks for one key that every call found the state that the calls before it in the log had left.
struct KeyCheck<'a> {
    calls: KeyCalls<'a>,
    /// The call that writes each value.
    writers: HashMap<Value, usize>,
    versions: BTreeMap<Index, Version>,
    /// The log index of each write with an unknown outcome that was later seen to have been applied.
    seen: HashMap<usize, Index>,
    /// What calls found: the revision that the key had just before a position in the log, or None if the key
    /// was absent.
    found: Vec<(Position, Option<Index>)>,
}

impl<'a> KeyCheck<'a> {
    fn new(calls: KeyCalls<'a>) -> Self {
        let writers =
            calls.iter().enumerate().filter_map(|(at, (call, _))| Some((written(&call.action)?, at)));
        let writers = writers.collect();
        Self { calls, writers, versions: BTreeMap::new(), seen: HashMap::new(), found: Vec::new() }
    }

    /// Runs the check. Returns the number of writes with an unknown outcome that were later seen to have been
    /// applied.
    fn check(mut self) -> Result<u64, String> {
        self.take_acknowledged();
        self.take_reads()?;
        self.take_expected()?;
        self.take_unseen();
        self.found.sort_unstable();
        let deletes = self.walk()?;
        let sets = self.versions.iter().filter(|(_, version)| **version == Version::Unseen);
        let sets: Vec<_> = sets.map(|(revision, _)| 2 * revision).collect();
        self.explain("a key that is gone", &deletes, |action| matches!(action, Action::Delete))?;
        self.explain("a revision", &sets, |action| written(action).is_some())?;
        Ok((self.seen.len() + deletes.len() + sets.len()) as u64)
    }

    /// Adds the versions of acknowledged writes.
    fn take_acknowledged(&mut self) {
        for (call, _) in &self.calls {
            if let Outcome::Applied(at) = call.outcome {
                let version = written(&call.action).map_or(Version::Deleted, Version::Value);
                self.versions.insert(at.index, version);
            }
        }
    }

    /// Adds what reads found. If a read found the value of a write with an unknown outcome, the revision is
    /// the index of this write.
    fn take_reads(&mut self) -> Result<(), String> {
        for (call, _) in self.calls.clone() {
            let Outcome::Read { at, found } = call.outcome else { continue };
            self.found.push((2 * at.index + 1, found.map(|(revision, _)| revision)));
            if let Some((revision, value)) = found {
                self.take_value(revision, value).map_err(|what| format!("{what}: {call:?}"))?;
            }
        }
        Ok(())
    }

    fn take_value(&mut self, revision: Index, value: Value) -> Result<(), String> {
        let Some(writer) = self.writers.get(&value).copied() else {
            return Err("a value from nowhere".to_owned());
        };
        let (call, floor) = self.calls[writer];
        let stands_at = match call.outcome {
            Outcome::Applied(at) => at.index,
            Outcome::Open if 2 * revision <= floor => {
                return Err(format!("a value before {call:?}, which wrote it"));
            }
            Outcome::Open => *self.seen.entry(writer).or_insert(revision),
            Outcome::Failed { .. } | Outcome::Read { .. } => {
                return Err(format!("a value that {call:?} did not write"));
            }
        };
        if stands_at != revision {
            return Err(format!("the value of revision {stands_at} at revision {revision}"));
        }
        match self.versions.insert(revision, Version::Value(value)) {
            Some(other) if other != Version::Value(value) => {
                Err(format!("revision {revision} was {other:?}"))
            }
            _ => Ok(()),
        }
    }

    /// Adds what compare-and-sets found: the revision that they expected, or another one.
    fn take_expected(&mut self) -> Result<(), String> {
        for (at, (call, _)) in self.calls.iter().enumerate() {
            let Action::CompareAndSet { expected, .. } = call.action else { continue };
            match call.outcome {
                Outcome::Applied(at) => self.found.push((2 * at.index, expected)),
                Outcome::Failed { found, .. } if found == expected => {
                    return Err(format!("a condition that held and failed: {call:?}"));
                }
                Outcome::Failed { at, found } => self.found.push((2 * at.index, found)),
                Outcome::Open | Outcome::Read { .. } => {
                    self.found.extend(self.seen.get(&at).map(|revision| (2 * revision, expected)));
                }
            }
        }
        Ok(())
    }

    /// Adds the revisions that calls found, but that no known write has.
    fn take_unseen(&mut self) {
        for revision in self.found.iter().filter_map(|(_, found)| *found) {
            self.versions.entry(revision).or_insert(Version::Unseen);
        }
    }

    /// Goes through the log and checks that each call found the newest revision of the key. If a call
    /// unexpectedly found no value, a delete with an unknown outcome must have been applied before. Returns
    /// the log positions of these calls.
    fn walk(&self) -> Result<Vec<Position>, String> {
        let mut deletes = Vec::new();
        let mut versions = self.versions.iter().peekable();
        // The key's revision at the current position; none if the key is absent there.
        let mut present = None;
        // The latest position in the log at which the key is known to have had the revision `present`.
        let mut last_seen = 0;
        for (position, found) in &self.found {
            while let Some((revision, version)) = versions.next_if(|(revision, _)| 2 * **revision < *position)
            {
                present = (*version != Version::Deleted).then_some(*revision);
                last_seen = 2 * revision;
            }
            match (present, *found) {
                (present, found) if present == found => last_seen = *position,
                // The key may have been deleted at an index between `last_seen` and this position.
                (Some(_), None) if (last_seen / 2 + 1) * 2 < *position => {
                    deletes.push(*position);
                    present = None;
                }
                (present, found) => {
                    let (half, index) = (position % 2, position / 2);
                    let when = if half == 1 { "after" } else { "before" };
                    return Err(format!(
                        "revision {found:?} was found {when} index {index}, where it was {present:?}: {:?}",
                        self.calls_at(*position)
                    ));
                }
            }
        }
        Ok(deletes)
    }

    fn calls_at(&self, wanted: Position) -> Vec<&Call> {
        self.calls.iter().map(|(call, _)| *call).filter(|call| position(call) == Some(wanted)).collect()
    }

    /// `wanted` has the positions of changes in the log that no acknowledged write explains. Checks that
    /// there is a different write with an unknown outcome for each of them. The write must have been called
    /// early enough, and must not have been seen at another position.
    fn explain(&self, what: &str, wanted: &[Position], does: fn(&Action) -> bool) -> Result<(), String> {
        let unseen = self.calls.iter().enumerate().filter(|(at, (call, _))| {
            call.outcome == Outcome::Open && does(&call.action) && !self.seen.contains_key(at)
        });
        let mut floors: Vec<_> = unseen.map(|(_, (_, floor))| *floor).collect();
        floors.sort_unstable();
        // Both lists are sorted. A write that can explain one position can also explain all later ones. So it
        // is enough to count: each position needs one write for itself, and one for each position before it.
        for (number, position) in wanted.iter().enumerate() {
            if floors.partition_point(|floor| floor < position) <= number {
                return Err(format!("{what} before position {position}, and no open write explains it"));
            }
        }
        Ok(())
    }
}
