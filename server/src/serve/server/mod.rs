//! The settings of a node, which a test can change, and why a node fails.

// This module starts a node from its settings, runs it, and stops it.
//
// `run` has the steps in their order. The other modules, in about the order in which it needs them:
//
// - `settings`, `error`: what a replica starts with, and why it fails.
// - `listeners`: the sockets for clients and for the other replicas.
// - `network`: where a replica may listen.
// - `joining`: a new replica takes its settings from the cluster that it joins.
// - `callers`: finds a member for a new replica whose `--join` address no longer works.
// - `recovery`: recovers the node, and starts its event loop.
// - `members`: who the members are when a replica starts.
// - `spawner`, `tasks`: the tasks beside the event loop.
// - `accept`: accepts connections.
// - `ending`: waits for the end, and shuts down.
//
// Two modules talk to nodes as a client does:
//
// - `probe`: a small client, for the questions that the server has to other nodes.
// - `shards`: makes clusters on this machine the shards of one.

mod accept;
mod callers;
mod ending;
mod error;
mod joining;
mod listeners;
pub(crate) mod members;
mod network;
pub(crate) mod probe;
mod recovery;
mod run;
mod settings;
pub(crate) mod shards;
mod spawner;
mod tasks;

pub use crate::serve::net::address::Resolver;
pub use crate::serve::net::tls::TlsSettings;
pub use error::ServerError;
#[doc(hidden)]
pub use listeners::Listeners;
pub(crate) use listeners::check_is_local;
pub use quorate_tls::TlsError;
#[doc(hidden)]
pub use run::run;
pub(crate) use run::run_until_killed;
pub use settings::{BUSY_POLL_MAX, ServerSettings};
