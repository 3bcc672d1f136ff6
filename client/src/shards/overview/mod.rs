//! The shards as a whole, as administrative commands see them. All of it is pure.
//!
//! A command gathers a [`Survey`] of all clusters that it was pointed at, and of those that they name. The survey's
//! [`Flaw`]s say what is wrong. [`decide`] then refuses the command, or makes a [`Plan`]. Only that is written.
//!
//! | term | meaning |
//! |---|---|
//! | member | A cluster that the merged map lists as a shard |
//! | restored | A shard that was made from a backup. It serves nothing until a repair |
//! | copy | A restored shard whose original still runs, or a second cluster that serves a shard's keys |
//! | replaced | A shard whose number a repair has given to another cluster. That is a flaw while it still serves |
//! | retired | A replaced shard that serves nothing |
//! | repair | Puts restored or empty clusters in place of lost shards, stops replaced ones, and aligns users and addresses |
//!
//! # Invariants
//!
//! - No result depends on the order of addresses or of answers.
//! - A backup says nothing about where running shards are. So a copy never leads to its original.
//! - A cluster counts as replaced only on the word of a shard that it names itself. So a copy never stops its
//!   original.

mod decision;
pub(crate) mod fitness;
mod flaws;
mod repair;
mod survey;
#[cfg(test)]
mod tests;

pub use decision::{Plan, Task, decide};
pub(crate) use decision::{drain, taken};
pub use flaws::{Flaw, FlawKind};
pub use survey::{ClusterReport, Silent, Survey, Users};
