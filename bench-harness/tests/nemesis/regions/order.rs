//! Checks that a history of leaderless calls is linearizable for each key, with stamps in the place of a log.
//!
//! The stamps of a key get the even indexes, in their order. That places each acknowledged write, and each read of
//! a value. A read of an absent key may have no stamp, as tombstones go. It must come after all calls that had
//! returned, and before all that were made after it. It is put at the first delete in that span. If there is none,
//! it is put at the odd index where the span ends, and a delete with an unknown outcome has to explain it.
//!
//! This module only proposes the order. The [checker](crate::checker) judges it, so a fault here can reject a right
//! history, but cannot accept a wrong one.

use std::collections::{BTreeMap, BTreeSet};

use quorate_client::region::Stamp;
use quorate_protocol::Index;

use crate::checker::{self, Summary};
use crate::history::{Action, Call, LogPosition, Outcome, Tick};

/// What is recorded for a read that has found no stamp.
pub(super) const NO_STAMP: LogPosition = LogPosition { index: 0, term: 0 };

/// How a stamp is recorded. Places sort as their stamps do.
pub(super) fn position(stamp: &Stamp) -> LogPosition {
    LogPosition { index: stamp.time, term: stamp.writer }
}

/// Checks a history whose places are stamps.
pub(super) fn check(mut calls: Vec<Call>) -> Result<Summary, String> {
    let mut summary = Summary::default();
    calls.sort_unstable_by_key(|call| (call.key, call.returned));
    for calls in calls.chunk_by_mut(|one, other| one.key == other.key) {
        number_stamps(calls);
        place_absent_reads(calls);
        summary += checker::check(calls)?;
    }
    Ok(summary)
}

fn at(index: Index) -> LogPosition {
    LogPosition { index, term: 1 }
}

/// The place of an acknowledged write, or of a read of a value.
fn known_position(call: &Call) -> Option<LogPosition> {
    match call.outcome {
        Outcome::Applied(at) | Outcome::Read { at, found: Some(_) } => Some(at),
        _ => None,
    }
}

fn number_stamps(calls: &mut [Call]) {
    let stamps: BTreeSet<_> = calls.iter().filter_map(known_position).collect();
    let indexes: BTreeMap<_, Index> = stamps.into_iter().zip((2..).step_by(2)).collect();
    for call in calls {
        match &mut call.outcome {
            Outcome::Applied(position) => *position = at(indexes[position]),
            Outcome::Read { at: position, found: Some((revision, _)) } => {
                *revision = indexes[position];
                *position = at(*revision);
            }
            _ => {}
        }
    }
}

/// The calls must be in the order in which they have returned.
fn place_absent_reads(calls: &mut [Call]) {
    let index = |call: &Call| known_position(call).map(|position| position.index);
    let read = |call: &Call| if let Outcome::Read { found, .. } = call.outcome { found } else { None };
    let read: BTreeMap<_, _> = calls.iter().filter_map(read).map(|(index, value)| (value, index)).collect();
    // A write with an unknown outcome has a place, too, if its value was read.
    let seen = |call: &Call| read.get(&checker::written(&call.action)?).copied();
    let mut lowest_from: BTreeMap<Tick, _> =
        calls.iter().filter_map(|call| Some((call.called, index(call).or(seen(call))?))).collect();
    let mut highest_until: BTreeMap<Tick, _> =
        calls.iter().filter_map(|call| Some((call.returned, index(call)?))).collect();
    let end = highest_until.values_mut().fold(0, |before, highest| keep(highest, before, Index::max)) + 2;
    lowest_from.values_mut().rev().fold(end, |after, lowest| keep(lowest, after, Index::min));

    let deletes = calls.iter().filter(|call| call.action == Action::Delete);
    let mut absent: BTreeSet<_> = deletes.filter_map(index).chain([0]).collect();
    for call in calls {
        let Outcome::Read { at: position, found: None } = &mut call.outcome else { continue };
        let first = highest_until.range(..call.called).next_back().map_or(0, |(_, index)| *index);
        let last = lowest_from.range(call.returned..).next().map_or(end, |(_, index)| *index) - 1;
        *position = at(absent.range(first..).next().map_or(last, |delete| last.min(*delete)));
        absent.insert(position.index);
    }
}

/// Replaces an index by the one of two that `choose` prefers, and returns that.
fn keep(index: &mut Index, other: Index, choose: fn(Index, Index) -> Index) -> Index {
    *index = choose(*index, other);
    *index
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;
    use crate::history::Value;

    fn call(ticks: Range<Tick>, action: Action, outcome: Outcome) -> Call {
        Call { key: 0, action, called: ticks.start, returned: ticks.end, outcome }
    }

    /// Each value is also the time of its stamp.
    fn set(ticks: Range<Tick>, value: Value) -> Call {
        call(ticks, Action::Set(value), Outcome::Applied(at(value)))
    }

    fn delete(ticks: Range<Tick>, time: Index) -> Call {
        call(ticks, Action::Delete, Outcome::Applied(at(time)))
    }

    fn open(called: Tick, action: Action) -> Call {
        call(called..called + 1, action, Outcome::Open)
    }

    fn get(ticks: Range<Tick>, value: Option<Value>) -> Call {
        let found = value.map(|value| (value, value));
        call(ticks, Action::Get, Outcome::Read { at: value.map_or(NO_STAMP, at), found })
    }

    #[test]
    fn a_read_without_a_stamp_is_explained_by_the_start_or_by_a_delete_that_may_have_come_before() {
        let (first, unknown) = (set(0..1, 10), open(2, Action::Delete));
        for history in [
            vec![get(0..3, None), set(1..2, 10), get(4..5, Some(10))],
            vec![first, delete(2..9, 20), get(3..4, Some(10)), get(5..6, None), get(7..8, None)],
            vec![first, unknown, get(4..5, None), set(6..7, 30), delete(8..9, 40)],
            // One delete explains both reads, if it is after the second write.
            vec![first, unknown, get(4..9, None), set(5..6, 30), get(7..8, None)],
            vec![first, unknown, get(4..5, None), open(6, Action::Set(30)), get(8..9, Some(30))],
        ] {
            assert_eq!(check(history.clone()).map(drop), Ok(()), "{history:#?}");
        }
    }

    #[test]
    fn a_lost_write_a_value_that_returns_and_a_read_that_goes_back_are_found() {
        let (first, unknown) = (set(0..1, 10), open(2, Action::Delete));
        for history in [
            vec![first, get(2..3, None)],
            vec![first, get(2..3, None), delete(4..5, 20)],
            vec![first, get(2..3, None), open(4, Action::Delete)],
            vec![first, delete(2..3, 20), get(4..5, Some(10))],
            vec![first, unknown, get(4..5, None), get(6..7, Some(10))],
            vec![first, unknown, get(4..5, None), set(6..7, 30), get(8..9, None)],
            vec![first, open(2, Action::Set(20)), get(4..5, Some(20)), get(6..7, Some(10))],
            vec![first, get(2..3, Some(20))],
        ] {
            assert!(check(history.clone()).is_err(), "{history:#?}");
        }
    }
}
