//! Tools that check, print, back up and restore a data directory. They do not need a running node.
//!
//! - [`check()`]: reports what a directory or backup holds, and what is wrong with it.
//! - `dump`: prints entries, batches, and the records of checkpoints.
//! - [`backup()`]: copies the newest checkpoint and the log after it, while the node may be running.
//! - `Backups`: makes one backup after another in a directory, and removes old ones.
//! - `Room`: divides a disk between a node, its backups, and their later entries.
//! - [`restore()`]: creates a data directory from a backup, for a node of a new cluster.
//! - `Survivor`: makes a new cluster of one node from the only copy that is left of a cluster.
//! - `TarFile`: reads a backup in a tar file. `Replayed`: the keys of a backup at one of its entries.
//! - `archive`: adds a node's later entries to its backups, and finds the state at an index or a time.
//! - `Comparison`: the users and the shard that a restore would reach, beside those of later states.
//! - `Doubt`: why intact files may still be no good copy of their cluster.
//!
//! # A backup
//!
//! ```text
//! TO/backup                      the manifest, written last                              manifest.rs
//! TO/backup.tmp                  exists until the backup is finished
//! TO/doubt                       only if the node was no good copy of its cluster        doubt.rs
//! TO/extra                       only in a scheduled backup that has ended a gap         backups.rs
//! TO/successor                   only in a tar file: a later cluster's manifest          manifest.rs
//! TO/checkpoint/<index>.ckpt     the newest checkpoint, unless the node had none yet
//! TO/log/<first index>.log       the segments with entries after the checkpoint
//! TO/later/                      only with `backup --follow`: the entries since then     archive/later.rs
//! ```
//!
//! The segments have the node's entries in few large batches. A tar file of a backup has the same files.
//!
//! # Invariants
//!
//! - Only the directory that is being created is changed. All other files are opened for reading only.
//!   Backups by schedule are the exception: they also remove the oldest backups, and add later entries.
//! - The tools decide what is intact, torn or damaged with the same code as a node at its start.
//! - A new directory becomes valid with its last file, which is written when all other files are durable.
//!   This file is the manifest of a backup, or the identity of a restored directory.
//! - Restoring the same backup gives the same checkpoint for every node and at any time, except for its index.
//!
//! # What is deliberately absent
//!
//! There are no compressed or encrypted backups. A backup is made on the node's machine. The tools report
//! damage, but do not repair it.

pub(crate) mod archive;
mod backup;
mod backups;
mod check;
mod comparison;
mod describe;
mod doubt;
mod dump;
mod manifest;
mod origin;
mod recover;
mod replay;
mod restore;
mod room;
mod tar_file;
mod text;

use std::error::Error as _;
use std::iter;
use std::path::{Path, PathBuf};

use quorate_protocol::Term;
use thiserror::Error;

use crate::storage::checkpoint::CheckpointError;
use crate::storage::directory::{
    DirectoryError, DirectoryErrorKind, IDENTITY, Identity, RESTORE_TEMPORARY, StoredVote, check_votes,
    failed, is_being_replaced, is_system_file, naming_the_file, old_number,
};
use crate::storage::disk::{Disk, is_full};
use crate::storage::log::{LogError, ReadError};

pub use backup::{Backup, backup};
pub(crate) use backup::{Original, pack};
pub(crate) use backups::{Backups, existing_backup, scheduled_backups};
pub(crate) use check::check_up_to;
pub use check::{
    BackupSummary, Checked, CheckpointSummary, CurrentMember, Finding, IdentitySummary, LogSummary,
    MemberSummary, MembershipSummary, OriginSummary, Severity, VoteSummary, WholeCheckpoint, check,
};
pub(crate) use comparison::{Comparison, Evidence, Regained};
pub(crate) use doubt::Doubt;
pub(crate) use dump::{DumpSettings, dump};
pub use manifest::{BackedUpCheckpoint, Manifest};
pub(crate) use origin::was_restored_from;
pub(crate) use recover::{Lacking, Survivor};
pub(crate) use replay::{Replayed, last_before, refuse_unless_backup};
pub(crate) use restore::{Changes, Contents, NewCluster};
pub use restore::{Restored, restore, restore_without_users};
pub(crate) use room::Room;
pub(crate) use tar_file::TarFile;
pub(crate) use text::bytes as display_bytes;
pub(crate) use text::now;
pub use text::{hex, time as display_time};

/// The reason why a tool has failed.
#[derive(Debug, Error)]
pub enum OfflineError {
    /// The tool cannot be used with these directories. The operator must choose others.
    #[error("{0}")]
    WrongUse(String),
    /// A node is running with this directory.
    #[error(
        "{} is in use by {holder}: files that a running node writes may look damaged; stop the node, or make \
         a backup and check the backup",
        path.display()
    )]
    InUse {
        /// The directory.
        path: PathBuf,
        /// The text that the node has written into the lock file.
        holder: String,
    },
    /// The identity, the vote, the lock or the manifest cannot be read or written.
    #[error("{}", directory_error(.0))]
    Directory(#[from] DirectoryError),
    /// A checkpoint cannot be read or written.
    #[error("{0}{advice}", advice = checkpoint_advice(.0))]
    Checkpoint(#[from] CheckpointError),
    /// The log is damaged, or cannot be read or written.
    #[error("{0}{advice}", advice = log_advice(.0))]
    Log(#[from] LogError),
    /// An entry cannot be read from the log.
    #[error("{0}{advice}", advice = read_advice(.0))]
    Read(#[from] ReadError),
    /// The files are damaged, or contradict each other. The text tells who must act.
    #[error("{0}")]
    Damaged(String),
    /// The output cannot be printed, for example because the program that reads it has ended.
    #[error("cannot print: {0}")]
    Output(#[from] std::io::Error),
}

impl OfflineError {
    /// The exit code with which the program ends after this error.
    pub(crate) fn exit_code(&self) -> u8 {
        match self {
            Self::WrongUse(_) => 2,
            Self::InUse { .. } => 3,
            Self::Directory(error) if error.kind() == DirectoryErrorKind::NotForUs => 3,
            _ => 1,
        }
    }

    /// Whether the disk is full, or a quota is used up.
    pub(crate) fn is_disk_full(&self) -> bool {
        let mut causes = iter::successors(self.source(), |&cause| cause.source());
        causes.find_map(|cause| cause.downcast_ref()).is_some_and(is_full)
    }
}

/// What to do if a tool finds damage. When a node finds damage at its start, it gives other advice.
const DAMAGE_ADVICE: &str = "; 'quorate-server check' says what to do";

/// The text of an error, with the advice for tools. A node's advice to start with an empty directory would be
/// wrong for a backup.
fn directory_error(error: &DirectoryError) -> String {
    match error {
        DirectoryError::Damaged { path, why } => {
            format!("{} is damaged ({why}){DAMAGE_ADVICE}", path.display())
        }
        other => other.to_string(),
    }
}

fn checkpoint_advice(error: &CheckpointError) -> &'static str {
    if matches!(error, CheckpointError::AllDamaged(_)) { DAMAGE_ADVICE } else { "" }
}

fn log_advice(error: &LogError) -> &'static str {
    if matches!(error, LogError::Damaged { .. }) { DAMAGE_ADVICE } else { "" }
}

fn read_advice(error: &ReadError) -> &'static str {
    if matches!(error, ReadError::Damaged { .. }) { DAMAGE_ADVICE } else { "" }
}

fn wrong_use<T>(message: impl Into<String>) -> Result<T, OfflineError> {
    Err(OfflineError::WrongUse(message.into()))
}

pub(crate) fn list_existing(disk: &dyn Disk, directory: &Path) -> Result<Vec<String>, OfflineError> {
    let names = disk.list(directory).map_err(|error| unreadable(disk, directory, error))?;
    if is_being_replaced(&names) && !names.iter().any(|name| name == IDENTITY) {
        return Err(DirectoryError::RestoreUnfinished { path: directory.to_owned() }.into());
    }
    Ok(names)
}

fn unreadable(disk: &dyn Disk, directory: &Path, error: std::io::Error) -> OfflineError {
    OfflineError::WrongUse(failed("read", directory)(naming_the_file(disk, directory, error)).to_string())
}

/// Returns an error if the target directory `directory` is inside the source directory `from`.
fn refuse_inside(from: &Path, directory: &Path) -> Result<(), OfflineError> {
    match directory.starts_with(from) {
        true => wrong_use(format!(
            "{} is inside of {}: give a directory elsewhere",
            directory.display(),
            from.display()
        )),
        false => Ok(()),
    }
}

/// Returns an error if the target directory `directory` is not empty, or is inside the source directory
/// `from`.
pub(crate) fn refuse_unless_empty(
    disk: &dyn Disk,
    from: &Path,
    directory: &Path,
) -> Result<(), OfflineError> {
    refuse_inside(from, directory)?;
    match disk.list(directory) {
        Ok(names) if names.iter().any(|name| name == RESTORE_TEMPORARY) => wrong_use(format!(
            "{} is incomplete, because 'quorate-server restore' or 'recover' was interrupted: unless that is still \
             running, remove this directory, and run it again",
            directory.display()
        )),
        Ok(names)
            if is_being_replaced(&names)
                || names.iter().any(|name| name == IDENTITY || old_number(name).is_some()) =>
        {
            wrong_use(format!(
                "{} is not empty, it has the data of a node: give an empty directory. 'restore' and 'recover' replace data \
             only with --in-place",
                directory.display()
            ))
        }
        Ok(names) => match names.iter().find(|name| !is_system_file(name)) {
            None => Ok(()),
            Some(found) => wrong_use(format!(
                "{} is not empty, it has {found:?}: give an empty directory, or one that does not exist",
                directory.display()
            )),
        },
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(unreadable(disk, directory, error)),
    }
}

/// The path relative to `directory`, for messages.
fn relative(directory: &Path, path: &Path) -> String {
    path.strip_prefix(directory).unwrap_or(path).display().to_string()
}

/// A node's vote; `None` if neither of its two vote files is intact.
fn newest_vote(disk: &dyn Disk, directory: &Path, identity: &Identity) -> Option<StoredVote> {
    let copies = check_votes(disk, directory, identity).ok().flatten();
    copies.into_iter().flatten().flatten().max_by_key(|vote| vote.sequence)
}

/// The highest term that a node has seen, according to its vote files; 0 if they cannot be read.
fn promised(disk: &dyn Disk, directory: &Path, identity: &Identity) -> Term {
    newest_vote(disk, directory, identity).map_or(0, |vote| vote.hard_state.term)
}

fn log_of(directory: &Path) -> PathBuf {
    directory.join(crate::storage::directory::LOG)
}

fn checkpoints_of(directory: &Path) -> PathBuf {
    directory.join(crate::storage::directory::CHECKPOINT)
}

#[cfg(test)]
mod tests;
