//! A replica of Quorate, a replicated key-value store: one leader takes the writes, appends them to a
//! log, and sends the log to every replica; a write is acknowledged when n of the m replicas hold it durably.
//!
//! # A replicated store inside your program
//!
//! Each copy of the program starts a node with its own id, and talks to the cluster through the crate `quorate-client`:
//!
//! ```no_run
//! use quorate_client::{Client, blocking::Wait};
//! use quorate_server::embedded::Node;
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let members = ["1=10.0.0.1:7501", "2=10.0.0.2:7501", "3=10.0.0.3:7501"];
//! let node = Node::builder(1, "data").members(members).trust_network().start()?;
//! node.ready(std::time::Duration::from_secs(60)).wait()?;
//! Client::connect([node.address()])?.set("greeting", "hello").wait()?;
//! # Ok(())
//! # }
//! ```
//!
//! | to | use |
//! |---|---|
//! | run a node in an application | [`embedded`], and the service in `examples/embedded.rs` |
//! | kill and restart nodes in a test | `testing`, behind the default feature of that name |
//! | see the core alone, without sockets and files | `cargo run -p quorate-server --example three_replicas` |
//!
//! # The modules
//!
//! docs/internals/architecture.md explains how the modules work together. Numbers such as R8 are the rules in
//! `docs/internals/replication.md`. From the inside out:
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
//! - `settings`, `startup`: all settings with their defaults and checks, and the steps that start a node from them.
//! - [`cli`], [`embedded`], `testing`: a node as a process, inside an application, and inside a test.
//!
//! `replica`, `store`, `log`, `checkpoint`, `directory` and `node` are public for benchmarks and tests, so docs.rs does not
//! show them.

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
pub mod embedded;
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
mod settings;
#[cfg(test)]
mod sim;
mod startup;
#[cfg_attr(docsrs, doc(hidden))]
pub mod store;
#[cfg(feature = "testing")]
pub mod testing;
mod thread_group;

#[doc(inline)]
pub use self::directory::{BootId, DirectorySettings};
#[doc(inline)]
pub use self::node::NodeSettings;
#[doc(no_inline)]
pub use quorate_protocol::{Durability, Leadership, NodeId, NodeSet, Quorums};

/// The release of this program.
const RELEASE: &str = env!("CARGO_PKG_VERSION");
