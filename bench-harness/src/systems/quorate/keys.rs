//! The keys that the harness writes to a cluster.

use std::fmt::Display;
use std::time::{Duration, Instant};

use quorate_client::load::KeyPrefix;
use quorate_client::{Client, Data, WriteCall};

/// Follows the prefix in the key of a probe, where the keys of the load have digits.
pub(super) const PROBE: &str = "-probe-";

/// The shortest TTL. In a running cluster, the keys last this much longer than their load is planned to.
pub(super) const TTL_MIN: Duration = Duration::from_secs(60);

/// The prefix and the lifetime of all keys.
#[derive(Clone, Copy, Debug, Default)]
pub struct Keys {
    pub(super) prefix: KeyPrefix,
    /// When the keys expire, so that a harness that is killed leaves none. None if they end with their cluster.
    pub(super) expiry: Option<Instant>,
}

impl Keys {
    /// The key that the probe with this name writes.
    pub fn of_probe(&self, name: impl Display) -> Vec<u8> {
        [self.prefix.as_bytes(), PROBE.as_bytes(), name.to_string().as_bytes()].concat()
    }

    /// A write of one of these keys.
    pub fn set<'a>(
        &self,
        client: &'a Client,
        key: impl Into<Data<'a>>,
        value: impl Into<Data<'a>>,
    ) -> WriteCall<'a> {
        let write = client.set(key, value);
        match self.expiry {
            Some(expiry) => write.ttl(expiry.saturating_duration_since(Instant::now()).max(TTL_MIN)),
            None => write,
        }
    }
}
