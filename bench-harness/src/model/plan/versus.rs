//! The plan of `versus --results`: Quorate and Redis under the loads for which the project publishes figures.

use std::time::Duration;

use quorate_protocol::Durability;

use super::check::TIME_MAX;
use super::{Arrivals, Case, Load, PeerKind, Plan, Preparation, Rotation, Spacing, System, ValueBytes};

/// Highest number of keys for the rates and latencies.
const LOAD_KEYS_MAX: u64 = 100_000;

/// The size of large values.
const LARGE_VALUE_BYTES: u64 = 4 << 10;

/// Highest number of keys with large values, so that they need little memory.
const LARGE_KEYS_MAX: u64 = 10_000;

/// The rate at which both stores get the same writes. At full load, each has the tail of another rate.
const EQUAL_RATE: f64 = 4_000.0;

/// Redis rewrites its log from this size on. The headline's loads give Quorate the same, less than its default, and
/// last long enough to reach it.
const CHECKPOINT_MIB: u32 = 64;

/// How long a restarted store is read. These reads only show that it serves again.
const AFTER_RESTART: Duration = Duration::from_millis(500);

impl Plan {
    /// Makes the plan. `load` has the sizes and times, and the number of keys for memory and restart.
    pub fn figures(seed: u64, repeats: u32, load: &Load) -> Self {
        let cluster = |clients, in_flight, reads| {
            let load = Load { clients, in_flight, reads, keys: load.keys.min(LOAD_KEYS_MAX), ..load.clone() };
            Case::new(3, 2, Durability::Fsync, load)
        };
        let alone = |case: Case| Case { replicas: 1, quorum: 1, ..case };
        let mut restarted = Case { preparation: Some(Preparation::Restart), ..alone(cluster(1, 1, 1.0)) };
        restarted.load =
            Load { keys: load.keys, duration: AFTER_RESTART, warmup: Duration::ZERO, ..restarted.load };
        let mut large = cluster(64, 1, 0.0);
        large.load.value_bytes = ValueBytes::fixed(LARGE_VALUE_BYTES);
        large.load.keys = load.keys.min(LARGE_KEYS_MAX);
        let headline = |mut case: Case, times_as_long: u32| {
            case.load.duration = (load.duration * times_as_long).min(TIME_MAX);
            Case { checkpoint_mib: Some(CHECKPOINT_MIB), ..case }
        };
        let mut equal = cluster(64, 64, 0.0);
        equal.load.arrivals = Arrivals::Open { per_second: EQUAL_RATE, spacing: Spacing::Poisson };
        let writes = [
            headline(cluster(64, 1, 0.0), 8),
            headline(cluster(16, 64, 0.0), 2),
            equal,
            cluster(1, 1, 0.0),
            cluster(1_000, 1, 0.0),
            large,
        ];
        let with_redis = |case: Case| {
            let redis = Case { system: System::Peer(PeerKind::Redis), checkpoint_mib: None, ..case.clone() };
            // Replicas add nothing to a read of Redis, so it is spared their cost.
            [case, if redis.load.reads > 0.0 { alone(redis) } else { redis }]
        };
        let cases = writes.into_iter().chain([cluster(64, 1, 1.0), cluster(16, 64, 1.0), restarted]);
        let rotation = Some(Rotation::USUAL);
        Self { repeats, shuffle: true, rotation, ..Self::new(seed, cases.flat_map(with_redis).collect()) }
    }
}
