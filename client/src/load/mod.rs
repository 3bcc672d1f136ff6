//! Load tests: [`run`] makes the calls of a [`Workload`] to a [`Target`], and returns a [`Report`].
//!
//! Each client has its own connection. All clients run on the calling thread, so no data has to pass between
//! threads. The key and value of each call are computed from the seed, the client and the call's sequence
//! number. So [`Record::check`] can tell whether a stored value was ever written, without a list of all
//! writes.
//!
//! - **A closed loop** ([`Arrivals::Closed`]) makes the next call when the previous one has ended. It makes
//!   fewer calls while the store is slow. So users who send requests at a fixed rate would wait longer than
//!   the measured latencies show.
//! - **An open loop** ([`Arrivals::Open`]) starts calls on a schedule, however slow the store is. The latency
//!   counts from the intended start of a call. It includes the time that a call waits because all tasks are
//!   busy, or because the load generator is late. No scheduled call is left out. [`Generator`] shows how late
//!   the load generator itself was.
//!
//! The latencies include calls that have timed out.
//!
//! The [`Target`] is a [`QuorateTarget`], or any other key-value store.
//!
//! ```no_run
//! use std::time::Duration;
//!
//! use quorate_client::load::{Arrivals, Control, QuorateTarget, Reads, Spacing, Workload, run};
//!
//! fn main() -> Result<(), quorate_client::load::WorkloadError> {
//!     let target = QuorateTarget {
//!         servers: vec!["127.0.0.1:7401".into()],
//!         deadline: Duration::from_secs(2),
//!         cluster: None,
//!         reads: Reads::Leader,
//!         exactly_once: true,
//!     };
//!     let arrivals = Arrivals::Open { per_second: 2000.0, spacing: Spacing::Poisson };
//!     let workload = Workload { clients: 16, in_flight: 4, arrivals, ..Workload::default() };
//!     let report = run(&workload, &target, &Control::default(), None)?;
//!     println!("p99 {} ns", report.writes.latency_ns.value_at_quantile(0.99));
//!     Ok(())
//! }
//! ```

mod answers;
mod arrivals;
mod chooser;
mod content;
mod control;
mod generator;
mod keys;
mod quorate;
mod record;
mod report;
mod series;
mod tally;
mod workload;

pub use control::{Control, Live};
pub use generator::{Clients, Connection, Found, Target, run};
pub use keys::{InvalidPrefix, KEY_BYTES_MAX, KEY_PREFIX_BYTES_MAX, Key, KeyPrefix, key, key_number};
pub use quorate::{QuorateConnection, QuorateTarget, Reads, TlsTarget};
pub use record::{Record, Violation};
pub use report::{
    CallError, Calls, Failed, FailedWrites, GAP_MIN, GAPS_MAX, Gap, Generator, OTHER_REASONS, REASONS_MAX,
    Report, Second,
};
pub use workload::{
    Arrivals, CLIENTS_MAX, DURATION_MAX, Distribution, EXPONENT_MAX, KEYS_MAX, OPEN_CALLS_MAX,
    PER_SECOND_MAX, PER_SECOND_MIN, Spacing, VALUE_BYTES_MIN, Workload, WorkloadError,
};
