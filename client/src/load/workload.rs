//! The settings of a load test. They are checked once, before any call is made.

use std::ops::RangeInclusive;
use std::time::Duration;

use quorate_protocol::limits;
use thiserror::Error;

use super::keys::KeyPrefix;
use super::report::CallError;

/// The most connections of a load test.
pub const CLIENTS_MAX: u32 = 10_000;

/// The most calls that a load test may have in flight, over all its connections.
pub const OPEN_CALLS_MAX: u32 = 1 << 20;

/// The most keys of a load test. A [`Record`](super::Record) takes 16 bytes for each key.
pub const KEYS_MAX: u64 = 1 << 30;

/// The highest rate of an open loop, in calls per second.
pub const PER_SECOND_MAX: f64 = 10e6;

/// The lowest rate of an open loop, in calls per second. This is one call in 1000 seconds.
pub const PER_SECOND_MIN: f64 = 1e-3;

/// The highest exponent of a Zipf distribution. Even an exponent of 2 sends more than half of all calls to
/// one key.
pub const EXPONENT_MAX: f64 = 10.0;

/// The length of the shortest value in bytes. Every value begins with the number of its client (u32 LE) and
/// the sequence number of its call (u64 LE).
pub const VALUE_BYTES_MIN: usize = 12;

/// The longest warm-up, and the longest measurement.
pub const DURATION_MAX: Duration = Duration::from_secs(30 * 24 * 3600);

/// The settings of a load test.
#[derive(Clone, PartialEq, Debug)]
pub struct Workload {
    /// The number of connections, from 1 to [`CLIENTS_MAX`].
    pub clients: u32,
    /// The number of calls that each connection may have in flight, at least 1. All connections together may
    /// have at most [`OPEN_CALLS_MAX`].
    pub in_flight: u32,
    /// When calls are made.
    pub arrivals: Arrivals,
    /// The share of reads among all calls, from 0 to 1. All other calls are writes.
    pub read_share: f64,
    /// The number of different keys, from 1 to [`KEYS_MAX`].
    pub keys: u64,
    /// How often each key is used.
    pub distribution: Distribution,
    /// The prefix of all keys.
    pub key_prefix: KeyPrefix,
    /// The shortest and longest length of values in bytes. All lengths between them are equally likely. No
    /// value can be shorter than [`VALUE_BYTES_MIN`], or longer than the protocol allows.
    pub value_bytes: RangeInclusive<usize>,
    /// The seed of everything random: keys, values, the order of reads and writes, and the times of Poisson
    /// arrivals.
    pub seed: u64,
    /// How long to run before measuring, at most [`DURATION_MAX`].
    pub warmup: Duration,
    /// How long to measure, at most [`DURATION_MAX`].
    pub duration: Duration,
}

/// When calls are made.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Arrivals {
    /// A closed loop: each task makes its next call as soon as its previous call has ended. So fewer calls
    /// are made while the store is slow.
    Closed,
    /// An open loop: calls start on a schedule, however long the answers take.
    Open {
        /// The number of calls per second for all clients together, from [`PER_SECOND_MIN`] to
        /// [`PER_SECOND_MAX`].
        per_second: f64,
        /// The time between calls.
        spacing: Spacing,
    },
}

/// The time between the calls of an open loop.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Spacing {
    /// The time between calls is always the same. The first call starts at once.
    Constant,
    /// The time between calls is random, as if many independent callers made them. It is exponentially
    /// distributed.
    Poisson,
}

/// How often each key is used.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Distribution {
    /// Every key is equally likely.
    Uniform,
    /// Some keys are used much more often than others. The frequency of the `r`-th most frequent key is
    /// proportional to `r ^ -exponent`. The most frequent keys are spread over the whole range of keys, and
    /// are the same for every seed.
    Zipfian {
        /// The exponent, from 0 to [`EXPONENT_MAX`]. With 0, all keys are equally likely. Many benchmarks use
        /// 0.99, as YCSB does.
        exponent: f64,
    },
    /// Calls use the keys in order, and then begin again with the first key. Each client uses every
    /// `clients`-th key at its own speed. So every key is used equally often only if all clients make the
    /// same number of calls.
    Sequential,
}

impl Default for Workload {
    /// One client, which writes values of 128 bytes to 100,000 keys in a closed loop. The measurement takes
    /// 10 s, after 1 s of warm-up.
    fn default() -> Self {
        Self {
            clients: 1,
            in_flight: 1,
            arrivals: Arrivals::Closed,
            read_share: 0.0,
            keys: 100_000,
            distribution: Distribution::Uniform,
            key_prefix: KeyPrefix::default(),
            value_bytes: 128..=128,
            seed: 1,
            warmup: Duration::from_secs(1),
            duration: Duration::from_secs(10),
        }
    }
}

/// Why a load test cannot run.
#[derive(Clone, PartialEq, Debug, Error)]
pub enum WorkloadError {
    /// A setting is outside its allowed range.
    #[error("this workload is impossible: {name} is {value}, but must be from {min} to {max}")]
    Range {
        /// The name of the setting.
        name: &'static str,
        /// The value that was given.
        value: f64,
        /// The lowest allowed value.
        min: f64,
        /// The highest allowed value.
        max: f64,
    },
    /// The record of an earlier load test cannot be continued, because its keys have another prefix.
    #[error(
        "the record of the earlier load test is for keys that begin with {record:?}, but the keys of this \
         workload begin with {workload:?}: use one prefix for both"
    )]
    OtherKeys {
        /// The prefix of all keys in the record.
        record: KeyPrefix,
        /// The prefix of all keys in the workload.
        workload: KeyPrefix,
    },
    /// A connection could not be opened.
    #[error("connection {client} cannot be opened: {error}")]
    Connect {
        /// The number of the connection.
        client: u32,
        /// Why the connection could not be opened.
        error: CallError,
    },
}

impl Workload {
    /// Checks that a load test can run with these settings.
    pub fn check(&self) -> Result<(), WorkloadError> {
        range("clients", self.clients.into(), 1.0, CLIENTS_MAX.into())?;
        range("in flight", self.in_flight.into(), 1.0, OPEN_CALLS_MAX.into())?;
        let open_calls = f64::from(self.clients) * f64::from(self.in_flight);
        range("clients times in flight", open_calls, 1.0, OPEN_CALLS_MAX.into())?;
        if let Arrivals::Open { per_second, .. } = self.arrivals {
            range("arrivals per second", per_second, PER_SECOND_MIN, PER_SECOND_MAX)?;
        }
        range("read share", self.read_share, 0.0, 1.0)?;
        range("keys", self.keys as f64, 1.0, KEYS_MAX as f64)?;
        if let Distribution::Zipfian { exponent } = self.distribution {
            range("exponent", exponent, 0.0, EXPONENT_MAX)?;
        }
        let (least, most) = (*self.value_bytes.start() as f64, *self.value_bytes.end() as f64);
        range("value bytes", most, VALUE_BYTES_MIN as f64, limits::VALUE_BYTES_MAX as f64)?;
        range("least value bytes", least, VALUE_BYTES_MIN as f64, most)?;
        range("warm-up in seconds", self.warmup.as_secs_f64(), 0.0, DURATION_MAX.as_secs_f64())?;
        range("duration in seconds", self.duration.as_secs_f64(), 0.0, DURATION_MAX.as_secs_f64())
    }
}

/// Checks that a number is in a range. NaN is in no range.
fn range(name: &'static str, value: f64, min: f64, max: f64) -> Result<(), WorkloadError> {
    match (min..=max).contains(&value) {
        true => Ok(()),
        false => Err(WorkloadError::Range { name, value, min, max }),
    }
}
