//! The part of the client that talks to one cluster.
//!
//! [`call`] runs a call. [`retry`] decides whether it may be sent again, [`route`] decides where to, [`session`]
//! numbers the writes, and a [`link`] owns a connection. [`shared`] holds them together, and the [`driver`] runs
//! their tasks.

pub(crate) mod backoff;
pub(crate) mod call;
pub(crate) mod changes;
pub(crate) mod deadline;
pub(crate) mod driver;
pub(crate) mod in_flight;
pub(crate) mod link;
pub(crate) mod position;
pub(crate) mod readers;
pub(crate) mod redial;
pub(crate) mod retry;
mod route;
pub(crate) mod session;
pub(crate) mod shared;
mod silence;
pub(crate) mod trace;
