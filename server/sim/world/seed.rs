//! The time, the random numbers and the trace of the run in this thread.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use crate::sim::Random;

/// Microseconds since the beginning of the run.
pub(crate) type Moment = u64;

pub(crate) const MICROSECOND: Moment = 1;
pub(crate) const MILLISECOND: Moment = 1000;
pub(crate) const SECOND: Moment = 1000 * MILLISECOND;

/// What a run has done.
#[derive(Default, PartialEq, Debug)]
pub(crate) struct Trace {
    /// How often each kind of event has happened.
    pub(crate) counts: BTreeMap<&'static str, u64>,
    /// A hash of all packets, and of their times.
    pub(super) hash: u32,
}

thread_local! {
    static NOW: Cell<Moment> = const { Cell::new(0) };
    static PRINTS: Cell<bool> = const { Cell::new(false) };
    static RANDOM: RefCell<Random> = RefCell::new(Random::new(0));
    static TRACE: RefCell<Trace> = RefCell::default();
}

pub(crate) fn begin(seed: u64, prints: bool) {
    NOW.set(0);
    PRINTS.set(prints);
    RANDOM.set(Random::new(seed));
    TRACE.take();
    // The first numbers of neighbouring seeds are similar.
    (0..8).for_each(|_| _ = any());
}

pub(crate) fn end() -> Trace {
    TRACE.take()
}

pub(crate) fn now() -> Moment {
    NOW.get()
}

/// The time, for code that uses only the differences of instants.
pub(crate) fn instant(moment: Moment) -> Instant {
    static EPOCH: LazyLock<Instant> = LazyLock::new(Instant::now);
    *EPOCH + Duration::from_micros(moment)
}

pub(crate) fn micros(time: Duration) -> Moment {
    time.as_micros() as Moment
}

pub(crate) fn seconds(time: Moment) -> f64 {
    time as f64 / SECOND as f64
}

pub(super) fn advance_to(moment: Moment) {
    NOW.set(moment);
}

pub(crate) fn any() -> u64 {
    RANDOM.with_borrow_mut(Random::next)
}

pub(crate) fn below(end: u64) -> u64 {
    any() % end
}

/// An index into a list of this length.
pub(crate) fn among(length: usize) -> usize {
    below(length as u64) as usize
}

pub(crate) fn one_in(cases: u64) -> bool {
    below(cases) == 0
}

pub(crate) fn one_of<T: Copy>(choices: &[T]) -> T {
    choices[among(choices.len())]
}

pub(crate) fn count(what: impl Into<&'static str>) {
    TRACE.with_borrow_mut(|trace| *trace.counts.entry(what.into()).or_default() += 1);
}

pub(crate) fn count_if(has_happened: bool, what: impl Into<&'static str>) {
    if has_happened {
        count(what);
    }
}

pub(crate) fn hash(bytes: &[u8]) {
    TRACE.with_borrow_mut(|trace| trace.hash = crc32c::crc32c_append(trace.hash ^ now() as u32, bytes));
}

/// Prints a line, if this run prints.
pub(crate) fn note(line: impl FnOnce() -> String) {
    if PRINTS.get() {
        eprintln!("{:10.6}  {}", seconds(now()), line());
    }
}
