//! The time, the random numbers and the trace of the run in this thread.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use crate::sim::Random;

/// Microseconds since the beginning of the run.
pub(super) type Moment = u64;

pub(super) const MILLISECOND: Moment = 1000;
pub(super) const SECOND: Moment = 1000 * MILLISECOND;

/// What a run has done.
#[derive(Default, PartialEq, Debug)]
pub(super) struct Trace {
    /// How often each kind of event has happened.
    pub(super) counts: BTreeMap<&'static str, u64>,
    /// A hash of all answers to clients, and of their times.
    hash: u32,
}

thread_local! {
    static NOW: Cell<Moment> = const { Cell::new(0) };
    static PRINTS: Cell<bool> = const { Cell::new(false) };
    static RANDOM: RefCell<Random> = RefCell::new(Random::new(0));
    static TRACE: RefCell<Trace> = RefCell::default();
}

pub(super) fn begin(seed: u64, prints: bool) {
    NOW.set(0);
    PRINTS.set(prints);
    RANDOM.set(Random::new(seed));
    TRACE.take();
    // The first numbers of neighbouring seeds are similar.
    (0..8).for_each(|_| _ = any());
}

pub(super) fn end() -> Trace {
    TRACE.take()
}

pub(super) fn now() -> Moment {
    NOW.get()
}

/// The time, for code that uses only the differences of instants.
pub(super) fn instant(moment: Moment) -> Instant {
    static EPOCH: LazyLock<Instant> = LazyLock::new(Instant::now);
    *EPOCH + Duration::from_micros(moment)
}

pub(super) fn advance_to(moment: Moment) {
    NOW.set(moment);
}

pub(super) fn any() -> u64 {
    RANDOM.with_borrow_mut(Random::next)
}

pub(super) fn below(end: u64) -> u64 {
    any() % end
}

/// A place in a list of this length.
pub(super) fn among(length: usize) -> usize {
    below(length as u64) as usize
}

pub(super) fn one_in(cases: u64) -> bool {
    below(cases) == 0
}

pub(super) fn one_of<T: Copy>(these: &[T]) -> T {
    these[among(these.len())]
}

pub(super) fn count(what: &'static str) {
    TRACE.with_borrow_mut(|trace| *trace.counts.entry(what).or_default() += 1);
}

pub(super) fn count_if(has_happened: bool, what: &'static str) {
    if has_happened {
        count(what);
    }
}

pub(super) fn hash(bytes: &[u8]) {
    TRACE.with_borrow_mut(|trace| trace.hash = crc32c::crc32c_append(trace.hash ^ now() as u32, bytes));
}

/// Prints a line, if this run prints.
pub(super) fn note(line: impl FnOnce() -> String) {
    if PRINTS.get() {
        eprintln!("{:10.6}  {}", now() as f64 / SECOND as f64, line());
    }
}
