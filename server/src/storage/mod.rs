//! Where the data is kept. Nothing here decides what is committed.
//!
//! - [`log`]: the write-ahead log. A replica holds a write once it is synced there.
//! - [`store`]: the keys in memory, to which committed entries are applied.
//! - [`checkpoint`]: snapshots of the store, which let the log drop old entries.
//! - [`directory`]: the identity, the vote and the other small files of a data directory.
//! - [`disk`]: the file system, behind traits that tests replace.
//! - `stagger`: gives each node's segments and checkpoints other lengths, so that the nodes do not stall together.

pub mod checkpoint;
pub mod directory;
pub mod disk;
pub mod log;
pub(crate) mod stagger;
pub mod store;
