//! Runs a [`node`](crate::node) on real sockets, threads and clocks. Each module imports only those after it:
//!
//! - `startup`: the steps that start a node as a process, in an application or in a test.
//! - `settings`: the names, defaults and checks of all settings.
//! - [`server`]: starts the threads and tasks of a node, and ends them.
//! - `http`: metrics and health checks.
//! - `event_loop`: the one loop that owns the node.
//! - `net`: sockets, addresses and TLS.

pub(crate) mod event_loop;
pub(crate) mod http;
pub(crate) mod net;
pub mod server;
pub(crate) mod settings;
pub(crate) mod startup;
