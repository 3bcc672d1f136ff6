//! Counters that all clients increment by 1. Each acknowledged increment must count once, and each other one at
//! most once.

use quorate_client::{Client, Error, ErrorKind, IncrementError};

use super::history::{Key, Recorder, Tick};

/// One increment with its answer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Increment {
    counter: Key,
    called: Tick,
    returned: Tick,
    /// None if the outcome is unknown.
    sum: Option<u64>,
}

pub(crate) fn counter_name(counter: Key) -> String {
    format!("counter/{counter}")
}

/// Makes one increment and records it. Returns whether its outcome is known. If it was certainly not carried out,
/// returns the error and records nothing.
pub(crate) async fn call(client: &Client, recorder: &Recorder, counter: Key) -> Result<bool, Error> {
    let called = recorder.tick();
    let sum = match client.increment(counter_name(counter), 1).await {
        Ok(sum) => Some(sum.cast_unsigned()),
        Err(IncrementError::Call(error)) if error.kind() == ErrorKind::OutcomeUnknown => None,
        Err(IncrementError::Call(error)) => return Err(error),
        Err(error) => panic!("counter {counter}: {error}"),
    };
    recorder.increments.lock().unwrap().push(Increment { counter, called, returned: recorder.tick(), sum });
    Ok(sum.is_some())
}

/// Checks the increments of a counter that was read as `end` after all of them. Returns how many were acknowledged.
pub(crate) fn check(all: &[Increment], counter: Key, end: u64) -> Result<u64, String> {
    let (mut known, open): (Vec<&Increment>, Vec<_>) = all
        .iter()
        .filter(|increment| increment.counter == counter)
        .partition(|increment| increment.sum.is_some());
    known.sort_unstable_by_key(|increment| increment.sum);
    let (mut sum_before, mut last_called) = (0, 0);
    for (before, increment) in (0..).zip(&known) {
        let sum = increment.sum.unwrap();
        let open_before = || open.iter().filter(|other| other.called < increment.returned).count() as u64;
        if sum <= sum_before || increment.returned < last_called {
            return Err(format!(
                "{increment:?} is lost, or had returned before one with a lower sum was called"
            ));
        }
        if sum > sum_before + 1 && sum > before + 1 + open_before() {
            return Err(format!("{increment:?} has counted more than was sent"));
        }
        (sum_before, last_called) = (sum, last_called.max(increment.called));
    }
    let (known, open) = (known.len() as u64, open.len() as u64);
    if !(sum_before..=known + open).contains(&end) {
        return Err(format!("counter {counter} is {end} after {known} increments, and {open} that are open"));
    }
    Ok(known)
}

#[test]
fn an_increment_that_is_lost_or_counts_twice_is_found() {
    let checked = |sums: &[Option<u64>], end| {
        let increment =
            |(at, sum): (Tick, _)| Increment { counter: 0, called: 2 * at, returned: 2 * at + 1, sum };
        check(&(0..).zip(sums.iter().copied()).map(increment).collect::<Vec<_>>(), 0, end).ok()
    };
    assert_eq!(checked(&[Some(1), None, Some(3), None], 3), Some(2));
    assert_eq!(checked(&[Some(1), Some(1)], 2), None);
    assert_eq!(checked(&[Some(2), Some(1)], 2), None);
    assert_eq!(checked(&[Some(1), Some(3), None], 3), None);
    assert_eq!([1, 2, 3].map(|end| checked(&[Some(1), Some(2)], end)), [None, Some(2), None]);
}
