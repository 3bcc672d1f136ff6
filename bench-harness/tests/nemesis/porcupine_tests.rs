//! Tests of the second judge, with handmade histories, and with faults that are planted into recorded ones.

use std::time::Duration;

use quorate_protocol::Quorums;

use super::checker::written;
use super::checker_tests::{applied, compare_and_set, delete, failed, open, read, right_history, set};
use super::clients::{CALL, Load};
use super::history::{Action, Call, Outcome, Value};
use super::porcupine::{Failure, check, check_within};
use super::scene::{Scene, Setup};
use super::seed;
use super::support::{sample_or_all, wait_for};

#[track_caller]
fn accept(calls: &[Call]) {
    check(calls).unwrap();
}

#[track_caller]
fn reject(calls: &[Call]) {
    let verdict = check(calls);
    assert!(matches!(verdict, Err(Failure::NotLinearizable(..))), "{verdict:?}");
}

#[test]
fn only_times_order_the_calls() {
    accept(&[set(0..1, 10, 9), set(2..3, 11, 2), read(4..5, 1, Some((2, 11)))]);
    accept(&[set(0..3, 10, 2), set(1..2, 11, 3), read(4..5, 3, Some((2, 10)))]);
    reject(&[set(0..1, 10, 9), set(2..3, 11, 2), read(4..5, 9, Some((9, 10)))]);
    reject(&[set(0..9, 10, 2), read(1..2, 2, Some((2, 10))), read(3..4, 2, None)]);
    reject(&[delete(0..1, 2), read(2..3, 3, Some((3, 10)))]);
}

#[test]
fn a_compare_and_set_must_find_what_it_reports() {
    let (first, second) = (set(0..1, 10, 2), compare_and_set(2..5, Some(2), 11, applied(3)));
    accept(&[first, second, compare_and_set(3..4, Some(2), 12, failed(4, Some(3)))]);
    reject(&[first, second, compare_and_set(3..4, Some(2), 12, applied(4))]);
    reject(&[first, second, compare_and_set(6..7, None, 12, failed(4, Some(2)))]);
    reject(&[first, compare_and_set(2..3, Some(2), 11, failed(3, Some(2)))]);
}

#[test]
fn a_write_with_an_unknown_outcome_happens_once_after_its_call_or_never() {
    let (unknown, other) = (open(0, Action::Set(10)), set(4..5, 11, 3));
    accept(&[unknown, read(2..3, 2, None)]);
    accept(&[unknown, other, read(6..7, 3, Some((3, 11))), read(8..9, 4, Some((4, 10)))]);
    reject(&[unknown, read(2..3, 2, Some((2, 10))), other, read(6..7, 4, Some((2, 10)))]);
    reject(&[read(0..1, 2, Some((2, 10))), open(2, Action::Set(10))]);
    let conditional = open(0, Action::CompareAndSet { expected: None, value: 10 });
    reject(&[conditional, other, read(6..7, 3, Some((3, 11))), read(8..9, 4, Some((4, 10)))]);

    // Only a failed condition shows this write.
    let meets = |ticks, revision| compare_and_set(ticks, None, 12, failed(9, Some(revision)));
    accept(&[unknown, meets(2..3, 2)]);
    reject(&[meets(2..3, 2), open(4, Action::Set(10))]);
    reject(&[unknown, meets(2..3, 2), other, meets(6..7, 4)]);

    let gone = [set(0..1, 10, 2), open(2, Action::Delete), read(4..5, 4, None), set(6..7, 11, 5)];
    accept(&gone);
    reject(&[&gone[..], &[read(8..9, 6, None), open(10, Action::Delete)]].concat());
}

#[test]
fn a_search_that_reaches_its_bound_does_not_pass() {
    let history = [set(0..1, 10, 2), read(2..3, 2, Some((2, 10)))];
    assert_eq!(check_within(&history, 2), Ok(2));
    assert_eq!(check_within(&history, 1), Err(Failure::Undecided(0, 0..3)));
}

#[test]
fn a_stale_read_is_found_whatever_windows_lie_between_it_and_the_write() {
    let mut history = vec![set(0..1, 10, 2), set(2..3, 11, 3)];
    history.extend((2..3000).map(|at| read(2 * at..2 * at + 1, 3, Some((3, 11)))));
    accept(&history);
    history.push(read(6000..6001, 3, Some((2, 10))));
    reject(&history);
}

#[test]
fn a_long_history_that_is_right_passes() {
    accept(&right_history(sample_or_all(20_000, 200_000), 1));
}

#[test]
fn a_stale_read_and_a_lost_write_are_found_in_the_history_of_a_real_failover() {
    let load = Load {
        connections: 3,
        callers: 3,
        keys: 4,
        counters: 0,
        pause: Duration::ZERO,
        deadline: CALL,
        patient: false,
        spreads: false,
        seed: seed(),
    };
    let mut scene = Scene::start(Setup { quorums: Quorums::new(3, 2).unwrap(), load, checkpoint_mib: 1 });
    let wait_for_calls = |scene: &Scene| {
        let wanted = scene.recorder.acknowledged() + 500;
        wait_for("more answers", || (scene.recorder.acknowledged() >= wanted).then_some(()));
    };
    wait_for_calls(&scene);
    let leader = wait_for("a leader", || scene.leader());
    scene.kill(leader);
    wait_for_calls(&scene);
    let (_, history) = scene.finish_with_history();

    let mut random = fastrand::Rng::with_seed(seed());
    for _ in 0..sample_or_all(3, 100) {
        for plant in [with_stale_read, with_lost_write] {
            let mut reads: Vec<_> = (0..history.len()).collect();
            random.shuffle(&mut reads);
            reject(&reads.into_iter().find_map(|at| plant(&history, at)).expect("no read is suitable"));
        }
    }
}

/// The last acknowledged write of a value that had returned before this call to its key was made.
fn write_before<'a>(history: &'a [Call], call: &Call) -> Option<&'a Call> {
    let is_write =
        |other: &&Call| matches!(other.outcome, Outcome::Applied(_)) && other.action != Action::Delete;
    let before = history.iter().filter(|other| other.key == call.key && other.returned < call.called);
    before.filter(is_write).max_by_key(|other| other.returned)
}

/// Makes this read return a value that had just been overwritten. None if it is no such read.
fn with_stale_read(history: &[Call], read: usize) -> Option<Vec<Call>> {
    let Outcome::Read { at, .. } = history[read].outcome else { return None };
    let old = write_before(history, write_before(history, &history[read])?)?;
    let Outcome::Applied(position) = old.outcome else { return None };
    let mut history = history.to_vec();
    history[read].outcome = Outcome::Read { at, found: Some((position.index, written(&old.action)?)) };
    Some(history)
}

/// Adds an acknowledged write just before this read, which still returns the value from before. None if it is no such
/// read.
fn with_lost_write(history: &[Call], read: usize) -> Option<Vec<Call>> {
    let read = &history[read];
    let Outcome::Read { found: Some((_, value)), .. } = read.outcome else { return None };
    write_before(history, read).filter(|write| written(&write.action) == Some(value))?;
    // This makes room between the ticks.
    let spread = |call: &Call| Call { called: 3 * call.called, returned: 3 * call.returned, ..*call };
    let lost = Call { key: read.key, ..set(3 * read.called - 2..3 * read.called - 1, Value::MAX - 1, 0) };
    Some(history.iter().map(spread).chain([lost]).collect())
}
