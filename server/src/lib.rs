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
//! [`server`] and [`disk`] have the settings and the file system that a test can change. [`replica`] is the core: every
//! replication decision, as a pure state machine. Numbers such as R8 are the rules in `docs/internals/replication.md`.
//!
//! The other modules are hidden, and may change in any release. `docs/internals/architecture.md` explains them.

// `println!` and `eprintln!` are forbidden, because they panic when their output cannot be written.
#![cfg_attr(not(test), deny(clippy::print_stderr, clippy::print_stdout))]
// The storage modules have readers that only the tools call. The default build still finds unused code.
#![cfg_attr(all(feature = "replica-only", not(feature = "tools")), allow(dead_code, unused_imports))]

// The hidden modules are public for the program, the harness, benchmarks and tests.
#[doc(hidden)]
pub mod cli;
pub mod embedded;
#[doc(hidden)]
pub mod node;
pub mod replica;
mod serve;
#[cfg(test)]
#[path = "../sim/mod.rs"]
mod sim;
#[doc(hidden)]
pub mod storage;
#[doc(hidden)]
pub mod support;
#[cfg(feature = "testing")]
pub mod testing;
#[cfg(any(feature = "tools", not(feature = "replica-only")))]
#[doc(hidden)]
pub mod tools;

#[doc(inline)]
pub use self::node::NodeSettings;
#[doc(inline)]
pub use self::serve::server;
#[doc(inline)]
pub use self::storage::directory::{BootId, DirectorySettings};
#[doc(inline)]
pub use self::storage::disk;
#[doc(no_inline)]
pub use quorate_protocol::{Durability, Leadership, NodeId, NodeSet, Quorums};

/// The release of this program.
const RELEASE: &str = env!("CARGO_PKG_VERSION");
