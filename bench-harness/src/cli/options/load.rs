//! The command-line options that say with what load a system is measured.

use std::time::Duration;

use super::words::List;
use crate::model::plan::{Arrivals, Distribution, Load, ReadFrom, Spacing, ValueBytes};
use crate::model::units::{parse_bytes, parse_count, parse_duration, parse_number, parse_percent};

/// Default number of clients.
pub(super) const CLIENTS: u32 = 64;

/// Default number of probes per second and follower. A probe measures how soon an acknowledged write can be
/// read from the follower.
pub(super) const PROBES_PER_SECOND: u32 = 10;

/// The longest warm-up of runs that the harness has shortened.
const SHORT_WARMUP: Duration = Duration::from_millis(500);

/// Unless the user asks for probes, they add at most 2 % to a load.
pub(super) const CALLS_PER_PROBE: u32 = 50;

/// The load on the measured system.
#[derive(clap::Args, Clone, Debug)]
pub struct LoadOptions {
    /// Names of all options on the command line, such as `--rate`.
    #[arg(skip)]
    pub(super) given: Vec<String>,

    /// Clients, each with a connection of its own [default: 64; with versus, 1 and 64]
    #[arg(long, alias = "connections", value_name = "C[,C…]", help_heading = "Load")]
    #[arg(value_parser = |text: &str| List::parse(text, parse_count::<u32>))]
    pub clients: Option<List<u32>>,

    /// How many calls each client may have unanswered at once [default: 1, or 64 with --rate or --slo; with
    /// --rate and an emulated bandwidth or slowness, all that are due within --timeout]
    #[arg(long, alias = "pipeline", value_name = "K", value_parser = parse_count::<u32>, help_heading = "Load")]
    pub in_flight: Option<u32>,

    /// Calls per second of all clients together, such as 2k, sent whether or not earlier ones are answered (open loop);
    /// without it, a client sends its next call when one is answered (closed loop)
    #[arg(long, value_name = "R[,R…]", allow_hyphen_values = true, help_heading = "Load")]
    #[arg(value_parser = |text: &str| List::parse(text, parse_number))]
    pub rate: Option<List<f64>>,

    /// How the calls of --rate are spaced in time
    #[arg(long, value_enum, default_value_t = Spacing::Poisson, help_heading = "Load")]
    pub arrivals: Spacing,

    /// The share of calls that are reads; all keys are then written first
    #[arg(long, value_name = "PERCENT", default_value = "0%", value_parser = parse_percent, help_heading = "Load")]
    pub reads: f64,

    /// Which nodes answer reads; a list compares their rate, latency and staleness
    #[arg(long, value_enum, value_name = "WHERE[,…]", value_delimiter = ',', default_value = "leader")]
    #[arg(action = clap::ArgAction::Set, help_heading = "Load")]
    pub read_from: Vec<ReadFrom>,

    /// Size of each value, such as 100B, or a range 100B-4KiB; at least 12B, as 12 bytes identify the write
    #[arg(long, value_name = "B[,B…]", default_value = "100B", help_heading = "Load")]
    pub value_size: List<ValueBytes>,

    /// Number of different keys
    #[arg(long, value_name = "N", default_value_t = 100_000, value_parser = parse_count::<u64>, help_heading = "Load")]
    pub keys: u64,

    /// Size of each key, up to 256B [default and least: 16B, or 32B with --connect]
    #[arg(long, value_name = "B", value_parser = parse_bytes, help_heading = "Load")]
    pub key_size: Option<u64>,

    /// How keys are drawn: uniform, zipfian, zipfian:EXPONENT or sequential
    #[arg(long, value_name = "HOW", default_value = "uniform", help_heading = "Load")]
    pub key_distribution: Distribution,

    /// How long a call may take before its outcome counts as unknown
    #[arg(long = "timeout", value_name = "T", default_value = "5s", value_parser = parse_duration)]
    #[arg(help_heading = "Load")]
    pub deadline: Duration,

    /// How long each run lasts: 10s, 500ms, 1m30s
    #[arg(long, value_name = "T", default_value = "10s", value_parser = parse_duration, help_heading = "Load")]
    pub duration: Duration,

    /// How long the load runs before it is measured
    #[arg(long, value_name = "T", default_value = "2s", value_parser = parse_duration, help_heading = "Load")]
    pub warmup: Duration,

    /// Seed of the random keys, values, arrivals and order: the same seed sends the same writes
    #[arg(long, value_name = "S", default_value_t = 1, help_heading = "Load")]
    pub seed: u64,

    /// Measurements per second, at each follower, of the delay until an acknowledged write can be read there;
    /// 0: none. Without this option, they add at most 2 % to the load, unless its reads may be stale
    #[arg(long, value_name = "N", default_value_t = PROBES_PER_SECOND, help_heading = "Load")]
    #[arg(value_parser = parse_count::<u32>)]
    pub probes: u32,
}

impl LoadOptions {
    /// Shortens a run and its warm-up, so that the run can be repeated often. A given --duration or --warmup is kept.
    pub(super) fn shorten(&self, load: &mut Load, duration: Duration) {
        load.duration = if self.has("--duration") { load.duration } else { duration };
        load.warmup = if self.has("--warmup") { load.warmup } else { SHORT_WARMUP.min(duration / 5) };
    }

    /// Makes one load for each combination of rate, number of clients, value size and --read-from. `clients` has the
    /// numbers of clients to use without --clients. `searches` is true if the harness will choose a
    /// rate, as for --slo.
    pub(super) fn loads(&self, clients: &[u32], searches: bool) -> Vec<Load> {
        let clients = self.clients.as_ref().map_or(clients, |given| &given.0);
        let arrivals: Vec<_> = match &self.rate {
            None => vec![Arrivals::Closed],
            Some(rates) => {
                let open =
                    |per_second: &f64| Arrivals::Open { per_second: *per_second, spacing: self.arrivals };
                rates.0.iter().map(open).collect()
            }
        };
        let in_flight = self.in_flight.unwrap_or(if searches || self.rate.is_some() { 64 } else { 1 });
        let mut loads = Vec::new();
        for arrivals in &arrivals {
            for clients in clients {
                for value_bytes in &self.value_size.0 {
                    loads.push(Load {
                        clients: *clients,
                        in_flight,
                        arrivals: *arrivals,
                        reads: self.reads,
                        read_from: self.read_from[0],
                        value_bytes: *value_bytes,
                        keys: self.keys,
                        key_bytes: self.key_size,
                        distribution: self.key_distribution,
                        deadline: self.deadline,
                        duration: self.duration,
                        warmup: self.warmup,
                    });
                }
            }
        }
        // Without reads, all values of --read-from would be the same load.
        let places = if self.reads > 0.0 { &self.read_from[..] } else { &self.read_from[..1] };
        let at = |&read_from| loads.iter().map(move |load| Load { read_from, ..load.clone() });
        places.iter().flat_map(at).collect()
    }

    /// Checks the list of --read-from. `has_other_stores` is true if Quorate is compared with other stores.
    pub(super) fn check_read_from(&self, has_other_stores: bool) -> Result<(), String> {
        let places = &self.read_from;
        if (1..places.len()).any(|at| places[..at].contains(&places[at])) {
            return Err("--read-from has a value twice: name each value once".to_owned());
        }
        if has_other_stores && places.len() > 1 {
            return Err("a comparison of stores takes one value of --read-from, for Quorate".to_owned());
        }
        Ok(())
    }
}
