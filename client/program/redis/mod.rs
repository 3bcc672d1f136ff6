//! The Redis proxy: a server that speaks the protocol of Redis, and keeps its keys in a cluster.
//!
//! ```text
//! listener ─ connection ─ resp      bytes become commands, and replies become bytes
//!                │
//!             pipeline              divides commands among the shards, and puts the replies in order
//!                │
//!              engine               forms groups, reads their keys, and commits them
//!                │
//!         commands, scripts         pure functions
//!                │
//!             overlay               the keys as a group sees them
//! ```
//!
//! All of it runs in one thread, together with the clients of the cluster. `docs/internals/architecture.md` says why commands
//! happen once and in order. [`resp`] and [`hash`] are in the library, as other programs use them, too.

mod commands;
mod connection;
mod counts;
mod cursors;
mod engine;
mod errors;
mod keyspace_stats;
pub(crate) mod listener;
pub(crate) mod metrics;
mod overlay;
pub(crate) mod proxy;
pub(crate) mod readiness;
mod refusals;
mod scripts;
pub(crate) mod tls;
mod token_state;
mod users;

use quorate_client::redis::{hash, resp};

pub(crate) use self::engine::Splitting;

/// Whether the proxy has a command of this name.
pub(crate) fn is_command(name: &str) -> bool {
    commands::find(name.as_bytes()).is_some()
}
