//! The benchmark harness of Quorate. It starts a real cluster, puts load on it, and shows how its quorum
//! affects latency and throughput.
//!
//! A measurement takes four steps:
//!
//! 1. [`options`] reads the command line, with durations and sizes in the notation of [`units`].
//! 2. [`plan`] holds the cases to measure, each a cluster with a load. They are fixed before anything starts.
//!    Only a search for the highest rate that meets a latency goal adds cases while it runs.
//! 3. [`session`] measures the cases one after another. For each, [`run`] starts a [`cluster`] of real
//!    processes, loads it with the generator of the client crate, computes the replication [`lag`], and lets
//!    [`verify`] check that every acknowledged write is still there.
//! 4. [`report`] saves the results after each run and prints them at the end. They include the
//!    [`environment`], the [`resources`] that each run used, and the [`floor`] of its latency.
//!
//! Afterwards, [`fail_if`] can end the harness with an exit code of its own if a figure is out of bounds.
//!
//! The harness can also measure a cluster that is already running, and it can put the same load on other
//! stores ([`peers`]), if this program was built with support for them. [`compare`] finds the differences
//! between two reports. [`merge`] combines the reports of several load generators into one. [`predict`] says
//! what a cluster would do, without starting one.
//!
//! The nodes that the harness starts are processes of this same program: see [`node`].
//!
//! Only results, plans and help texts go to standard output. Progress, warnings and errors go to standard
//! error, and are dropped if they cannot be written there. If the result of a measurement or a comparison
//! cannot be printed, the harness warns and keeps its exit code. If a report cannot be saved, the harness
//! ends with an error.

#![warn(clippy::print_stdout, clippy::print_stderr)]

pub mod cluster;
pub mod compare;
pub mod copies;
pub mod environment;
pub mod fail_if;
pub mod failure;
pub mod floor;
pub mod interrupt;
pub mod lag;
pub mod members;
pub mod merge;
pub mod node;
pub mod options;
pub mod peers;
pub mod place;
pub mod plan;
pub mod predict;
pub mod probes;
pub mod progress;
pub mod proxy;
pub mod pulse;
pub mod report;
pub mod resources;
pub mod run;
pub mod session;
pub mod slo;
pub mod terminal;
pub mod token;
pub mod units;
pub mod verify;
pub mod visible;
