//! The load that clients put on a cluster, as plans and reports store it.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::check::IN_FLIGHT_MAX;
use crate::model::units::{counted, duration_text, format_bytes, parse_bytes, show_bytes, text};

/// Limits on the calls in flight, and on the bytes of their values, when the harness raises `in_flight` by itself.
const OPEN_CALLS_MAX: u64 = 1 << 16;
const OPEN_BYTES_MAX: u64 = 1 << 30;

/// Safety factor for the calls in flight, as randomly spaced calls come in bursts.
const BURST_MARGIN: f64 = 1.25;

/// The load on a cluster.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Load {
    /// Number of clients, each with its own TCP connection.
    pub clients: u32,
    /// Highest number of unanswered calls of each client.
    pub in_flight: u32,
    /// When calls are made.
    pub arrivals: Arrivals,
    /// Fraction of all calls that are reads, from 0 to 1.
    pub reads: f64,
    /// The nodes that answer reads.
    pub read_from: ReadFrom,
    /// Bytes of each value.
    #[serde(with = "text")]
    pub value_bytes: ValueBytes,
    /// Number of different keys.
    pub keys: u64,
    /// Bytes of each key. None for the shortest keys.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key_bytes: Option<u64>,
    /// How the key of each call is chosen.
    pub distribution: Distribution,
    /// How long a call may take before its outcome counts as unknown.
    #[serde(with = "duration_text")]
    pub deadline: Duration,
    /// Length of the measured time.
    #[serde(with = "duration_text")]
    pub duration: Duration,
    /// How long the load runs before measuring begins.
    #[serde(with = "duration_text")]
    pub warmup: Duration,
}

impl Load {
    /// Whether the clients send several calls each as fast as they are answered, as for the maximum throughput.
    pub fn saturates(&self) -> bool {
        self.arrivals == Arrivals::Closed && self.in_flight > 1
    }

    /// Whether most calls are reads.
    pub fn is_mostly_reads(&self) -> bool {
        self.reads > 0.5
    }

    /// Whether other nodes than the leader answer reads.
    pub fn reads_at_followers(&self) -> bool {
        self.reads > 0.0 && self.read_from != ReadFrom::Leader
    }

    /// Whether a read is allowed to miss an acknowledged write.
    pub fn allows_stale_reads(&self) -> bool {
        self.reads > 0.0 && !self.read_from.is_linearizable()
    }

    /// Highest number of unanswered calls of all clients together.
    pub fn unanswered_max(&self) -> u64 {
        u64::from(self.clients) * u64::from(self.in_flight)
    }

    /// Allows so many calls in flight that each can wait until its timeout. With fewer, an overloaded open loop
    /// turns into a closed one, and its due calls pile up in the harness.
    pub fn make_room(&mut self) {
        let Arrivals::Open { per_second, .. } = self.arrivals else { return };
        let calls = (per_second * self.deadline.as_secs_f64() * BURST_MARGIN) as u64;
        let calls = calls.min(OPEN_CALLS_MAX).min(OPEN_BYTES_MAX / self.value_bytes.max.max(1));
        self.in_flight =
            self.in_flight.max(calls.div_ceil(self.clients.max(1).into()).min(IN_FLIGHT_MAX) as u32);
    }

    /// The extra load that multiplies this load's rate by `times`. None for a closed loop, or if `times` is at most 1.
    pub fn added_by_surge(&self, times: f64) -> Option<Self> {
        let Arrivals::Open { per_second, spacing } = self.arrivals else { return None };
        let mut added = Self {
            arrivals: Arrivals::Open { per_second: per_second * (times - 1.0), spacing },
            ..self.clone()
        };
        added.make_room();
        (times > 1.0).then_some(added)
    }

    /// Describes the arrivals, any reads, the values and the keys.
    pub(crate) fn description_parts(&self) -> Vec<String> {
        let clients = format!("{} × {} in flight", counted(self.clients.into(), "client"), self.in_flight);
        let arrivals = match &self.arrivals {
            Arrivals::Closed => clients,
            Arrivals::Open { per_second, spacing } => {
                let spacing = match spacing {
                    Spacing::Poisson => "Poisson",
                    Spacing::Constant => "constant",
                };
                format!("{per_second} calls/s ({spacing}) by {clients}")
            }
        };
        let mut parts = vec![arrivals];
        if self.reads > 0.0 {
            parts.push(format!("{} % {}", self.reads * 100.0, self.read_from.in_words()));
        }
        let ValueBytes { min, max } = self.value_bytes;
        parts.push(match min == max {
            true => format!("{} values", show_bytes(min)),
            false => format!("{}–{} values", show_bytes(min), show_bytes(max)),
        });
        let key_size = self.key_bytes.map_or_else(String::new, |bytes| format!(" of {}", show_bytes(bytes)));
        let distribution = match self.distribution {
            Distribution::Uniform => String::new(),
            other => format!(" ({other})"),
        };
        parts.push(format!("{}{key_size}{distribution}", counted(self.keys, "key")));
        parts
    }
}

/// When calls are made.
#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Arrivals {
    /// A closed loop: a client makes its next call as soon as the last one is answered, so a slow server gets
    /// fewer calls. Latency is measured from the call.
    Closed,
    /// An open loop: calls are due at a fixed rate, whether or not earlier ones are answered. Latency is
    /// measured from the time at which a call was due.
    Open {
        /// Calls per second of all clients together.
        per_second: f64,
        /// How the calls are spaced in time.
        spacing: Spacing,
    },
}

/// How the calls of an open loop are spaced in time.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum Spacing {
    /// At random, like the calls of many independent clients
    Poisson,
    /// Evenly
    Constant,
}

/// Which nodes answer reads.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum ReadFrom {
    /// The leader, linearizably: the client's default
    Leader,
    /// All replicas, linearizably: ReadFrom::Spread
    Spread,
    /// The nearest replicas, with session reads: Consistency::Session
    Nearest,
    /// All replicas, with session reads: both of these settings
    Replicas,
    /// One follower for each client, with local reads, which may lack even its own writes
    Followers,
}

impl ReadFrom {
    /// Whether no read may miss an acknowledged write.
    pub fn is_linearizable(self) -> bool {
        matches!(self, Self::Leader | Self::Spread)
    }

    /// The value of `--read-from`.
    pub(crate) fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }

    /// The consistency of the reads, as the client calls it.
    pub(crate) fn consistency(self) -> &'static str {
        match self {
            Self::Leader | Self::Spread => "linearizable",
            Self::Nearest | Self::Replicas => "session",
            Self::Followers => "local",
        }
    }

    /// The reads in a sentence. Those from the leader name no guarantee, as other stores have them, too.
    pub(crate) fn in_words(self) -> &'static str {
        match self {
            Self::Leader => "reads from the leader",
            Self::Spread => "linearizable reads from all replicas",
            Self::Nearest => "session reads from the nearest replicas",
            Self::Replicas => "session reads from all replicas",
            Self::Followers => "local reads from followers",
        }
    }
}

/// How the key of each call is chosen.
#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Distribution {
    /// All keys are equally frequent.
    Uniform,
    /// A few keys are frequent and most are rare: the frequency of the k-th most frequent key is proportional
    /// to 1/k^exponent.
    Zipfian {
        /// The exponent. Most benchmarks use 0.99.
        exponent: f64,
    },
    /// All keys are used in turn.
    Sequential,
}

/// Range of value sizes. The sizes are distributed uniformly.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ValueBytes {
    /// Smallest size.
    pub min: u64,
    /// Largest size.
    pub max: u64,
}

impl ValueBytes {
    /// Gives all values the same size.
    pub fn fixed(bytes: u64) -> Self {
        Self { min: bytes, max: bytes }
    }
}

/// Parses `100B` or `100B-1KiB`.
impl FromStr for ValueBytes {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let Some((min, max)) = text.split_once('-') else { return parse_bytes(text).map(Self::fixed) };
        let (min, max) = (parse_bytes(min)?, parse_bytes(max)?);
        if min > max {
            return Err(format!("{text:?} has its larger size first: write the smaller one first"));
        }
        Ok(Self { min, max })
    }
}

impl fmt::Display for ValueBytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&format_bytes(self.min))?;
        if self.min != self.max {
            write!(f, "-{}", format_bytes(self.max))?;
        }
        Ok(())
    }
}

/// Parses `uniform`, `sequential`, `zipfian` or `zipfian:1.2`.
impl FromStr for Distribution {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let advice = || {
            format!(
                "{text:?} is not a distribution: write uniform, sequential, zipfian or, \
                 with an exponent from 0.01 to 10, zipfian:1.2"
            )
        };
        match text.split_once(':') {
            None if text == "uniform" => Ok(Self::Uniform),
            None if text == "sequential" => Ok(Self::Sequential),
            None if text == "zipfian" => Ok(Self::Zipfian { exponent: 0.99 }),
            Some(("zipfian", exponent)) => {
                let exponent = exponent.parse().ok().filter(|exponent| (0.01..=10.0).contains(exponent));
                exponent.map(|exponent| Self::Zipfian { exponent }).ok_or_else(advice)
            }
            _ => Err(advice()),
        }
    }
}

impl fmt::Display for Distribution {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Uniform => f.write_str("uniform"),
            Self::Sequential => f.write_str("sequential"),
            Self::Zipfian { exponent } => write!(f, "zipfian:{exponent}"),
        }
    }
}

impl fmt::Display for Load {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.description_parts().join(", "))
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// 64 clients in a closed loop for 10 s.
    pub(crate) fn load() -> Load {
        Load {
            clients: 64,
            key_bytes: None,
            in_flight: 1,
            arrivals: Arrivals::Closed,
            reads: 0.0,
            read_from: ReadFrom::Leader,
            value_bytes: ValueBytes::fixed(100),
            keys: 100_000,
            distribution: Distribution::Uniform,
            deadline: Duration::from_secs(5),
            duration: Duration::from_secs(10),
            warmup: Duration::from_secs(2),
        }
    }

    #[test]
    fn sizes_are_one_or_a_range() {
        assert_eq!("100B".parse(), Ok(ValueBytes::fixed(100)));
        assert_eq!("100-1KiB".parse(), Ok(ValueBytes { min: 100, max: 1024 }));
        for text in ["2KiB-1KiB", "x", "1-2-3"] {
            assert!(text.parse::<ValueBytes>().is_err(), "{text}");
        }
        for shown in ["100B", "100B-1KiB", "12B-1MiB"] {
            assert_eq!(shown.parse::<ValueBytes>().unwrap().to_string(), shown);
        }
    }

    #[test]
    fn a_distribution_is_a_name_and_perhaps_an_exponent() {
        for shown in ["uniform", "sequential", "zipfian:0.99", "zipfian:1.2"] {
            assert_eq!(shown.parse::<Distribution>().unwrap().to_string(), shown);
        }
        for text in ["normal", "zipfian:", "zipfian:-1", "uniform:2", "zipfian:nan"] {
            assert!(text.parse::<Distribution>().unwrap_err().contains("write uniform"), "{text}");
        }
    }

    #[test]
    fn a_load_says_what_it_is() {
        let mut load = load();
        assert_eq!(load.to_string(), "64 clients × 1 in flight, 100 B values, 100000 keys");
        load.arrivals = Arrivals::Open { per_second: 2500.0, spacing: Spacing::Poisson };
        (load.reads, load.read_from) = (0.5, ReadFrom::Followers);
        load.value_bytes.max = 2048;
        load.distribution = Distribution::Zipfian { exponent: 0.99 };
        assert_eq!(
            load.to_string(),
            "2500 calls/s (Poisson) by 64 clients × 1 in flight, 50 % local reads from followers, \
             100 B–2 KiB values, 100000 keys (zipfian:0.99)"
        );
    }
}
