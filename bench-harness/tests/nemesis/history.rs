//! The history: all calls of the clients with their answers, ordered by one clock.
//!
//! The clock only counts events. If a call returned before another was made, its number is smaller, and
//! linearizability needs no more than that. Values are unique, so a value that is read identifies the call
//! that wrote it. Refused calls have no effect and are not recorded. If the value of such a call is ever
//! read, the checker finds no writer for it.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use quorate_protocol::{Index, Term};

use super::increments::Increment;

/// The time of an event, as its number among all events.
pub(crate) type Tick = u64;

/// Number of a written value. It determines the bytes of the value.
pub(crate) type Value = u64;

/// Number of a key.
pub(crate) type Key = u16;

/// A position in the log. In a divided cluster the index is a revision, and the term has the mark of its shard.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct LogPosition {
    pub(crate) index: Index,
    pub(crate) term: Term,
}

/// What a client requested.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Action {
    Set(Value),
    Delete,
    CompareAndSet {
        /// The revision that the key must have. None if the key must be absent.
        expected: Option<Index>,
        value: Value,
    },
    Get,
}

/// What a client was told.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Outcome {
    /// The write was committed at this place and took effect.
    Applied(LogPosition),
    /// The compare-and-set was committed at this place without effect, as the key had this revision.
    Failed { at: LogPosition, found: Option<Index> },
    /// The read saw the log up to this place, and found this revision and value.
    Read { at: LogPosition, found: Option<(Index, Value)> },
    /// The outcome of the write is unknown. It may still take effect later.
    Open,
}

/// One call with its answer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Call {
    pub(crate) key: Key,
    pub(crate) action: Action,
    pub(crate) called: Tick,
    /// When the call returned. This has no meaning if the outcome is open.
    pub(crate) returned: Tick,
    pub(crate) outcome: Outcome,
}

/// Records the calls of all clients.
#[derive(Debug, Default)]
pub(crate) struct Recorder {
    clock: AtomicU64,
    values: AtomicU64,
    acknowledged: AtomicU64,
    writes: Mutex<Writes>,
    calls: Mutex<Vec<Call>>,
    pub(crate) increments: Mutex<Vec<Increment>>,
}

/// Measures the longest time without an acknowledged write.
#[derive(Debug, Default)]
struct Writes {
    last: Option<Instant>,
    longest_pause: Duration,
}

impl Writes {
    /// Notes that a write has just been acknowledged.
    fn note(&mut self) {
        let now = Instant::now();
        let pause = self.last.replace(now).map_or(Duration::ZERO, |last| now - last);
        self.longest_pause = self.longest_pause.max(pause);
    }
}

impl Recorder {
    /// Returns a number greater than all earlier ones.
    pub(crate) fn tick(&self) -> Tick {
        self.clock.fetch_add(1, Ordering::SeqCst)
    }

    /// Returns a value that has not been used yet.
    pub(crate) fn new_value(&self) -> Value {
        self.values.fetch_add(1, Ordering::Relaxed)
    }

    /// Records a call that has just ended.
    pub(crate) fn record(&self, key: Key, action: Action, called: Tick, outcome: Outcome) {
        let returned = self.tick();
        if outcome != Outcome::Open {
            self.acknowledged.fetch_add(1, Ordering::Relaxed);
            if action != Action::Get {
                self.writes.lock().unwrap().note();
            }
        }
        self.calls.lock().unwrap().push(Call { key, action, called, returned, outcome });
    }

    /// Number of answered calls so far.
    pub(crate) fn acknowledged(&self) -> u64 {
        self.acknowledged.load(Ordering::Relaxed)
    }

    /// Begins to measure how long no write is acknowledged.
    pub(crate) fn watch_writes(&self) {
        *self.writes.lock().unwrap() = Writes { last: Some(Instant::now()), longest_pause: Duration::ZERO };
    }

    /// The longest time without an acknowledged write since [`watch_writes`](Self::watch_writes), up to the
    /// last such write.
    pub(crate) fn longest_pause(&self) -> Duration {
        self.writes.lock().unwrap().longest_pause
    }

    /// Returns all recorded calls and clears the record. The clients must have stopped.
    pub(crate) fn take(&self) -> Vec<Call> {
        std::mem::take(&mut self.calls.lock().unwrap())
    }
}

/// First word of every value's bytes.
const VALUE_HEAD: &str = "value";

/// The filler of a value has fewer bytes than this.
const VALUE_BYTES: u64 = 600;

/// The bytes of a value: its number, followed by filler that the number determines.
pub(crate) fn value_bytes(value: Value) -> Vec<u8> {
    let mut bytes = format!("{VALUE_HEAD} {value} ").into_bytes();
    let filler = value.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 32;
    bytes.extend((0..filler % VALUE_BYTES).map(|at| b'a' + ((filler ^ at) % 26) as u8));
    bytes
}

/// The value with these bytes. None if no value has them.
pub(crate) fn value_of(bytes: &[u8]) -> Option<Value> {
    let mut words = bytes.splitn(3, |byte| *byte == b' ');
    if words.next()? != VALUE_HEAD.as_bytes() {
        return None;
    }
    let value = str::from_utf8(words.next()?).ok()?.parse().ok()?;
    (value_bytes(value) == bytes).then_some(value)
}

#[test]
fn a_value_is_known_by_its_bytes_and_only_whole() {
    for value in [0, 1, 7, 1_000_000] {
        let mut bytes = value_bytes(value);
        assert_eq!(value_of(&bytes), Some(value));
        bytes.push(b'a');
        assert_eq!(value_of(&bytes), None);
    }
}
