//! The Redis face: a server that speaks the protocol of Redis, and keeps its keys in a cluster.
//!
//! ```text
//! listener ─ connection ─ resp      bytes become commands, and replies become bytes
//!                │
//!              engine               forms groups, reads their keys, and commits them
//!                │
//!         commands, scripts         pure functions
//!                │
//!             overlay               the keys as a group sees them
//! ```
//!
//! All of it runs in one thread, together with the clients of the cluster. `docs/internals/redis.md` says why commands
//! happen once and in order. Only [`resp`] and [`hash`] are also of use without the face.

pub mod hash;
pub mod resp;

#[cfg(feature = "redis")]
mod commands;
#[cfg(feature = "redis")]
mod connection;
#[cfg(feature = "redis")]
mod counts;
#[cfg(feature = "redis")]
mod cursors;
#[cfg(feature = "redis")]
mod engine;
#[cfg(feature = "redis")]
mod errors;
#[cfg(feature = "redis")]
pub(crate) mod face;
#[cfg(feature = "redis")]
pub(crate) mod listener;
#[cfg(feature = "redis")]
pub(crate) mod metrics;
#[cfg(feature = "redis")]
mod overlay;
#[cfg(feature = "redis")]
mod scripts;
#[cfg(feature = "redis")]
pub(crate) mod tls;
#[cfg(feature = "redis")]
mod users;
