//! What the subcommands of `quorate-server` do. A running node needs none of it.
//!
//! - [`offline`]: checks, prints, backs up and restores a data directory.
//! - `certificates`, behind the feature `tls`: makes the certificates of nodes and clients.

#[cfg(feature = "tls")]
pub mod certificates;
pub mod offline;
