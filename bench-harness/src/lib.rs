//! The benchmark harness of Quorate. It starts real clusters, puts load on them, and shows what each quorum
//! costs.
//!
//! Each module imports only those below it:
//!
//! - [`cli`] reads the command line, makes a plan, has it measured, and saves the report.
//! - [`views`] writes reports for people, as text, Markdown and a page, and for programs, as JSON and CSV.
//! - [`analysis`] says what follows from reports: costs, comparisons, predictions and conditions.
//! - [`run`] measures cases: it puts their load on them, injects faults, and observes the nodes.
//! - [`systems`] starts, loads and verifies what is measured: Quorate and other stores.
//! - [`model`] has plans, the data of reports, their figures, and statistics.
//!
//! Only results, plans and help texts go to standard output. Progress, warnings and errors go to standard
//! error, and are dropped if they cannot be written there. If the result of a measurement or a comparison
//! cannot be printed, the harness warns and keeps its exit code. If a report cannot be saved, the harness
//! ends with an error.

#![warn(clippy::print_stdout, clippy::print_stderr)]

pub mod analysis;
pub mod cli;
pub mod model;
pub mod run;
pub mod systems;
pub mod views;
