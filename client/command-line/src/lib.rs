//! The parts of the command line that all Quorate programs share.
//!
//! - [`text`] reads text files in UTF-8 or UTF-16.
//! - [`arguments`] parses the command line and environment variables.
//! - [`database`] says where the keys of each Redis database are.
//! - [`escapes`] writes keys and values as text, and reads them.
//! - [`export`] writes an export so that an import can tell whether it is complete.
//! - [`duration`] reads and writes durations with their units.
//! - [`hangup`] tells whether a program should continue without its terminal.
//! - [`help`] keeps the help of `-h` short.
//! - [`http`] answers requests for metrics and health checks.
//! - [`message`] writes to standard error, and ignores failures to write.
//! - [`parent`] ends the processes of `quorate-server local` together with it.
//! - [`platform`] has the calls that only Linux has.
//! - [`process`] reads the parent and the counters of a process.
//! - [`reference`](mod@reference) prints completions for shells and pages for `man`.
//! - [`size`] writes numbers of bytes with their units.
//! - [`wrap`] breaks text into lines.

pub mod arguments;
pub mod database;
pub mod duration;
pub mod escapes;
#[cfg(unix)]
pub mod export;
#[cfg(unix)]
pub mod hangup;
pub mod help;
pub mod http;
pub mod message;
#[cfg(unix)]
pub mod parent;
#[cfg(unix)]
pub mod platform;
pub mod process;
pub mod reference;
pub mod size;
pub mod text;
pub mod wrap;
