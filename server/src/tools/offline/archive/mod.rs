//! Point-in-time recovery: copies a node's committed entries to its newest backup, and finds the state at a moment.
//!
//! | term | meaning |
//! |---|---|
//! | later entries | the entries that were added to a backup after it was made, in its directory `later` |
//! | archive | the later entries of all backups in a directory |
//! | pass | one reading of the node's log, which adds what has been committed since the last one |
//! | gap | a time whose entries the node dropped before a pass had read them |
//! | extra backup | a full backup that ends a gap, and is not one of the schedule |
//!
//! - `later`: the files. `copier`: makes the passes for one backup.
//! - `archiver`: moves on to each new backup, and makes room on a full disk.
//! - `before`: an index or a time, as people type it. `choice`: the backup and the entry for it.
//! - `step`: a step of the clock. `timeline`: the state for each time. `spans`: what an archive can restore.
//!
//! # Invariants
//!
//! - Only entries that the node's log records as committed are archived. So no file is ever changed.
//! - Each backup is complete in itself: its later entries continue the manifest's `committed`.
//! - The state for a time has no write that the node got after that time. It may lack the writes of the seconds
//!   before, as only the passes have times.
//! - An index or a time that stands for two states is refused.

mod archiver;
mod before;
mod choice;
mod copier;
mod later;
mod spans;
mod step;
mod timeline;

pub(crate) use archiver::{Archiver, PASS_INTERVAL};
pub(crate) use before::Before;
pub(crate) use choice::{choose_backup, refuse_ambiguous_index};
pub(crate) use copier::{Clock, Pass, PassError};
pub(super) use later::{LATER, Problem, is_later_file};
pub(crate) use later::{Later, StateTime, has_later_entries};
pub(crate) use spans::{Coverage, Position, Span};

#[cfg(test)]
pub(crate) mod tests;
