//! What applications see: the [`Client`](client::Client), its calls and their streams. `lib.rs` exports them.

pub(crate) mod address;
pub mod blocking;
pub(crate) mod builder;
pub(crate) mod checked;
pub(crate) mod client;
mod debug;
pub(crate) mod operations;
mod readable;
pub(crate) mod scan;
pub(crate) mod typed;
pub(crate) mod watch;
