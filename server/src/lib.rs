//! A replica of Quorate, a replicated key-value store: one leader takes the writes, appends them to a
//! log, and sends the log to every replica; a write is acknowledged when n of the m replicas hold it durably.
//!
//! docs/internals/architecture.md explains how the modules work together. Numbers such as R8 are the rules in
//! `docs/internals/replication.md`. The modules, from the inside out:
//!
//! - [`replica`]: every replication decision, as a pure state machine.
//! - [`store`]: the data in memory.
//! - [`log`], [`checkpoint`], [`directory`]: the data on disk, over the traits of [`disk`].
//! - [`node`]: joins the replica, the store and the disk, in synchronous steps.
//! - [`server`]: sockets, threads and one event loop around a node.
//! - `http`: metrics and health checks.
//! - `offline`: checks, prints, backs up and restores a data directory.
//! - [`machine`]: the memory and other properties of the machine, from which default settings follow.
//! - `certificates`, behind the feature `tls`: makes the certificates of nodes and clients.
//! - [`cli`]: the command line.
//! - `testing`, behind the default feature of that name: a cluster inside an application's test.
//!
//! An application needs [`server`] or `testing`, and the settings below. `replica`, `store`, `log`,
//! `checkpoint`, `directory` and `node` are public for benchmarks and tests, so docs.rs does not show them.

// `println!` and `eprintln!` are forbidden, because they panic when their output cannot be written.
#![cfg_attr(not(test), deny(clippy::print_stderr, clippy::print_stdout))]
// The storage modules have readers that only the tools call. The default build still finds unused code.
#![cfg_attr(all(feature = "replica-only", not(feature = "tools")), allow(dead_code, unused_imports))]

#[cfg(feature = "tls")]
pub mod certificates;
#[cfg_attr(docsrs, doc(hidden))]
pub mod checkpoint;
pub mod cli;
mod clock;
#[cfg_attr(docsrs, doc(hidden))]
pub mod directory;
pub mod disk;
mod disk_work;
mod event_loop;
mod http;
#[cfg_attr(docsrs, doc(hidden))]
pub mod log;
pub mod machine;
mod mutant;
mod net;
#[cfg_attr(docsrs, doc(hidden))]
pub mod node;
#[cfg(any(feature = "tools", not(feature = "replica-only")))]
pub mod offline;
#[cfg_attr(docsrs, doc(hidden))]
pub mod replica;
pub mod server;
#[cfg(test)]
mod sim;
#[cfg_attr(docsrs, doc(hidden))]
pub mod store;
#[cfg(feature = "testing")]
pub mod testing;

#[doc(inline)]
pub use self::directory::{BootId, DirectorySettings};
#[doc(inline)]
pub use self::node::NodeSettings;

/// The release of this program.
const RELEASE: &str = env!("CARGO_PKG_VERSION");
