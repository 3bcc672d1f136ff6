//! A watch of all keys, which must report the changes of each key in order, without a gap or a repetition.
//!
//! The watch may lose its history, for example if a removed shard is stopped before the watch has read all of it.
//! That is counted, and a new watch begins.

use std::collections::{BTreeMap, HashSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate_client::{Client, Error, ErrorKind, Index, KeyValue, Refusal};
use smol::{Task, Timer};

use crate::checker::written;
use crate::history::{Call, Key, Outcome, Recorder, Tick, Value, value_of};
use crate::support::wait_for;

/// A revision, and the value or the sum that the key has got. None if it was deleted.
type Change = (Index, Option<Value>);

/// What one watch has reported.
struct Run {
    /// It must have all writes that were called after this time.
    began: Tick,
    changes: BTreeMap<Vec<u8>, Vec<Change>>,
}

#[derive(Default)]
struct Seen {
    runs: Vec<Run>,
    /// The error that no fault explains.
    trouble: Option<String>,
}

pub(super) struct Watcher {
    seen: Arc<Mutex<Seen>>,
    /// Dropping it ends the watch.
    _task: Task<()>,
}

impl Watcher {
    /// Returns when the watch has begun.
    pub(super) fn start(client: Client, recorder: Arc<Recorder>) -> Self {
        let seen = Arc::new(Mutex::new(Seen::default()));
        let task = smol::spawn({
            let seen = Arc::clone(&seen);
            async move {
                let mut end = follow(&client, &recorder, &seen).await;
                while matches!(end, Error::Refused(Refusal::HistoryLost { .. })) {
                    end = follow(&client, &recorder, &seen).await;
                }
                seen.lock().unwrap().trouble = Some(format!("the watch has ended: {end:?}"));
            }
        });
        wait_for("a watch that has begun", || seen.lock().unwrap().runs.first().map(drop));
        Self { seen, _task: task }
    }

    pub(super) fn trouble(&self) -> Option<String> {
        self.seen.lock().unwrap().trouble.clone()
    }

    /// Waits until the watch has reported these keys, which were all written after the time `since`.
    pub(super) fn wait_for(&self, keys: &[KeyValue], since: Tick) {
        wait_for("the watch reports the last write of each key", || {
            let seen = self.seen.lock().unwrap();
            assert_eq!(seen.trouble, None);
            let Run { began, changes } = seen.runs.last()?;
            let last = |key| {
                changes.get(key).and_then(|history| history.last()).map_or(0, |(revision, _)| *revision)
            };
            (*began > since || keys.iter().all(|entry| last(&entry.key) >= entry.revision)).then_some(())
        });
    }

    /// Compares the changes with the history. Returns their number, and how often the watch had to begin again.
    pub(super) fn check(
        &self,
        calls: &[Call],
        names: &BTreeMap<Vec<u8>, Key>,
    ) -> Result<(usize, usize), String> {
        let mut by_key: BTreeMap<Key, Vec<&Call>> = BTreeMap::new();
        calls.iter().for_each(|call| by_key.entry(call.key).or_default().push(call));
        let (seen, mut count) = (self.seen.lock().unwrap(), 0);
        for (number, run) in seen.runs.iter().enumerate() {
            for (name, changes) in &run.changes {
                let checked = check_order(changes).and_then(|()| match names.get(name) {
                    Some(key) => check_key(changes, &by_key[key], run.began),
                    None if name.starts_with(b"counter/") => check_counter(changes, number == 0),
                    None => Err("nobody has written this key".to_owned()),
                });
                checked.map_err(|why| format!("{}: {why}", name.escape_ascii()))?;
                count += changes.len();
            }
        }
        Ok((count, seen.runs.len() - 1))
    }
}

/// Runs one watch, and returns the error with which it ends.
async fn follow(client: &Client, recorder: &Recorder, seen: &Mutex<Seen>) -> Error {
    let (mut watch, mut has_begun) = (client.watch(..), false);
    loop {
        let next = match has_begun {
            true => watch.next().await.expect("a watch ends with an error").map(Some),
            false => watch.begin().await.map(|()| None),
        };
        match next {
            Ok(None) => {
                has_begun = true;
                seen.lock().unwrap().runs.push(Run { began: recorder.tick(), changes: BTreeMap::new() });
            }
            Ok(Some(change)) => {
                // Bytes that are neither count as a value that was never written.
                let sum = |bytes: &[u8]| str::from_utf8(bytes).ok()?.parse().ok();
                let value =
                    change.value.map(|bytes| value_of(&bytes).or_else(|| sum(&bytes)).unwrap_or(Value::MAX));
                let runs = &mut seen.lock().unwrap().runs;
                runs.last_mut().unwrap().changes.entry(change.key).or_default().push((change.index, value));
            }
            Err(error) if error.kind() == ErrorKind::Retryable => {
                _ = Timer::after(Duration::from_millis(10)).await
            }
            Err(error) => return error,
        }
    }
}

fn check_order(changes: &[Change]) -> Result<(), String> {
    let wrong = changes.windows(2).find(|pair| pair[0].0 >= pair[1].0);
    wrong.map_or(Ok(()), |pair| Err(format!("a change is repeated or late: {pair:?}")))
}

fn check_counter(changes: &[Change], is_from_start: bool) -> Result<(), String> {
    let first = if is_from_start { 1 } else { changes[0].1.unwrap_or(0) };
    let wrong = changes.iter().zip(first..).find(|((_, sum), expected)| *sum != Some(*expected));
    wrong.map_or(Ok(()), |(change, expected)| Err(format!("{change:?} came in place of the sum {expected}")))
}

/// Checks that each change is that of a write, and that each answer up to the last change agrees with them.
fn check_key(changes: &[Change], calls: &[&Call], began: Tick) -> Result<(), String> {
    let (mut applied, mut open) = (HashSet::new(), HashSet::new());
    let end = changes.last().map_or(0, |(revision, _)| *revision);
    for call in calls {
        // What the key had after the entry `at`.
        let (at, state) = match call.outcome {
            Outcome::Applied(at) => {
                applied.insert((at.index, written(&call.action)));
                (at.index, written(&call.action).map(|_| at.index))
            }
            Outcome::Failed { at, found } => (at.index, found),
            Outcome::Read { at, found } => (at.index, found.map(|(revision, _)| revision)),
            Outcome::Open => {
                open.insert(written(&call.action));
                continue;
            }
        };
        let agrees = match changes[..changes.partition_point(|(revision, _)| *revision <= at)].last() {
            Some((revision, value)) => at > end || value.map(|_| *revision) == state,
            None => call.called < began || !matches!(call.outcome, Outcome::Applied(_)) || state.is_none(),
        };
        if !agrees {
            return Err(format!("a change is missing at or before {call:?}"));
        }
    }
    let wrong = changes.iter().find(|change| !applied.contains(change) && !open.contains(&change.1));
    wrong.map_or(Ok(()), |change| Err(format!("no write explains {change:?}")))
}

#[test]
fn a_gap_a_repetition_and_a_change_from_nowhere_are_found() {
    use crate::history::{Action, LogPosition};
    let write = |index, action| Call {
        key: 0,
        action,
        called: index,
        returned: index,
        outcome: Outcome::Applied(LogPosition { index, term: 1 }),
    };
    let calls = [
        write(1, Action::Set(7)),
        write(2, Action::Delete),
        write(3, Action::Delete),
        write(5, Action::Set(8)),
    ];
    let is_right =
        |changes: &[Change]| check_order(changes).and(check_key(changes, &calls.each_ref(), 0)).is_ok();
    let [set, delete, last] = [(1, Some(7)), (2, None), (5, Some(8))];
    assert!(is_right(&[set, delete, last]) && is_right(&[set]));
    assert!(!is_right(&[delete, last]) && !is_right(&[set, last]));
    assert!(!is_right(&[set, delete, delete, last]) && !is_right(&[set, delete, (4, Some(9)), last]));
    assert!(check_counter(&[(4, Some(2)), (6, Some(3))], false).is_ok());
    assert!(
        check_counter(&[(4, Some(2))], true).is_err()
            && check_counter(&[(4, Some(1)), (6, Some(3))], true).is_err()
    );
}
