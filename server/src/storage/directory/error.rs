//! The reasons for which a data directory is refused, and the action that each one requires.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustix::process::{Uid, geteuid};
use thiserror::Error;

use crate::storage::disk::is_shortage;

/// The `doing` of a failed sync, which never counts as a [shortage](DirectoryError::is_shortage).
pub(super) const SYNC: &str = "sync";

/// The `doing` of a failed write, after which a temporary file with an unreadable block is created again.
pub(super) const WRITE: &str = "write";

/// The reason why a data directory cannot be used.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum DirectoryError {
    /// Another process uses the directory.
    #[error("{} is in use by {holder}: stop that process, or use another directory", path.display())]
    InUse {
        /// The directory.
        path: PathBuf,
        /// How the process that uses the directory describes itself in the lock file.
        holder: String,
    },
    /// The directory was created with settings other than those of this start (R4).
    #[error(
        "{} was made with {differences}: start with the settings that it was made with, or use another directory",
        path.display()
    )]
    OtherSettings {
        /// The directory.
        path: PathBuf,
        /// Each setting that differs, with its stored value and its value at this start.
        differences: String,
    },
    /// The directory contains files of another program, or only the data from before a restore.
    #[error("{} {}", path.display(), describe_not_ours(found))]
    NotOurs {
        /// The directory.
        path: PathBuf,
        /// One of the other program's files.
        found: String,
    },
    /// The directory contains data, but its file `identity` is missing.
    #[error(
        "{} has {found:?}, but its file 'identity' is missing: put that file back. If it is lost, {}",
        path.display(),
        Self::REPLACE
    )]
    IdentityMissing {
        /// The directory.
        path: PathBuf,
        /// One of the files in the directory.
        found: String,
    },
    /// A file is damaged.
    #[error(
        "{} is damaged ({why}): put back an intact copy of this file. If there is none, {}",
        path.display(),
        Self::REPLACE
    )]
    Damaged {
        /// The file.
        path: PathBuf,
        /// The damage.
        why: &'static str,
    },
    /// The machine stopped, or may have stopped, while a node with `durability=os` used the directory (R30).
    /// Writes that the node had acknowledged may be lost.
    #[error(
        "{} may lack acknowledged writes: its node ran with --durability os and was not stopped cleanly, and \
         {why}. So {}",
        path.display(),
        Self::REPLACE
    )]
    CacheLost {
        /// The directory.
        path: PathBuf,
        /// Text for the message: that the machine has restarted, or why a restart cannot be ruled out.
        why: &'static str,
    },
    /// `quorate-server restore` or `recover` has not finished the directory.
    #[error(
        "{} is incomplete, because 'quorate-server restore' or 'recover' was interrupted, has failed, or is still \
         running: if the directory is incomplete after its end, {}run that command again",
        path.display(),
        if path.join(super::RESTORE_TEMPORARY).exists() { "remove this directory, and " } else { "" }
    )]
    RestoreUnfinished {
        /// The directory.
        path: PathBuf,
    },
    /// Both files with the node's term and vote are missing or damaged (R5).
    #[error(
        "both copies of this node's vote are lost ({first}; {second}). Without them it could help to elect two \
         leaders, so {}",
        Self::REPLACE
    )]
    VoteLost {
        /// The path of the first copy of the vote, and what is wrong with it.
        first: String,
        /// The path of the second copy of the vote, and what is wrong with it.
        second: String,
    },
    /// A newer version of this program wrote the file.
    #[error(
        "{} has version {version} of its format, but this program reads only up to version {supported}: use \
         the program that wrote it",
        path.display()
    )]
    NewerVersion {
        /// The file.
        path: PathBuf,
        /// The version of the file's format.
        version: u32,
        /// The newest format version that this program can read.
        supported: u32,
    },
    /// An older version of this program wrote the file, and this version cannot read it.
    #[error(
        "{} has version {version} of its format, but this program reads only version {supported} and later: use \
         the program that wrote it",
        path.display()
    )]
    OlderVersion {
        /// The file.
        path: PathBuf,
        /// The version of the file's format.
        version: u32,
        /// The oldest format version that this program can read.
        supported: u32,
    },
    /// A new node cannot join the cluster, so its directory got no identity.
    #[error("the new node with the directory {} cannot join the cluster: {why}", path.display())]
    CannotJoin {
        /// The directory.
        path: PathBuf,
        /// The reason, and what to do.
        why: String,
    },
    /// The directory is a backup.
    #[error(
        "{path} is a backup, and no node can run on a backup: make a data directory from it with \
         'quorate-server restore {path} --data DIR' and the settings of the node",
        path = path.display()
    )]
    Backup {
        /// The directory.
        path: PathBuf,
    },
    /// A file operation failed.
    #[error("cannot {doing} {}: {source}", path.display())]
    Io {
        /// The operation as a verb, such as `sync`.
        doing: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The reason.
        source: io::Error,
    },
}

/// The kind of an error. It determines the program's exit code.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum DirectoryErrorKind {
    /// The directory is intact, but this node must not use it. It may be in use, be a backup, or have been
    /// made by another program or with other settings.
    NotForUs,
    /// The directory has lost some of its data.
    Damaged,
    /// A file operation failed.
    Failed,
}

impl DirectoryErrorKind {
    /// The exit code with which the program ends after an error of this kind.
    pub(crate) fn exit_code(self) -> u8 {
        match self {
            Self::NotForUs => 3,
            Self::Damaged => 4,
            Self::Failed => 1,
        }
    }
}

impl DirectoryError {
    /// The advice for a directory with which no node can start. An empty directory is harmless only while
    /// another node leads: otherwise the old one may have the only copy of some writes.
    pub(crate) const REPLACE: &str = "keep the directory aside. While another node leads, start this one with an \
                                      empty directory and all members in its settings, and run 'quorate admit'. If \
                                      none can lead, restore a backup of the node with the newest data as a new \
                                      cluster";

    /// Whether a file operation failed only because disk space or another resource ran out. A failed sync
    /// does not count, because it is then unknown what the disk holds.
    pub(crate) fn is_shortage(&self) -> bool {
        matches!(self, Self::Io { doing, source, .. } if *doing != SYNC && is_shortage(source))
    }

    /// The kind of this error, which determines the exit code.
    pub fn kind(&self) -> DirectoryErrorKind {
        match self {
            Self::InUse { .. }
            | Self::OtherSettings { .. }
            | Self::NotOurs { .. }
            | Self::NewerVersion { .. }
            | Self::OlderVersion { .. }
            | Self::CannotJoin { .. }
            | Self::Backup { .. } => DirectoryErrorKind::NotForUs,
            Self::IdentityMissing { .. }
            | Self::Damaged { .. }
            | Self::CacheLost { .. }
            | Self::RestoreUnfinished { .. }
            | Self::VoteLost { .. } => DirectoryErrorKind::Damaged,
            Self::Io { .. } => DirectoryErrorKind::Failed,
        }
    }
}

fn describe_not_ours(found: &str) -> String {
    match super::old_number(found) {
        Some(_) => format!(
            "has only {found:?}, the data from before a restore or takeover: move its files back, restore a backup \
             with --in-place, or move it away to start empty"
        ),
        None => {
            format!("is not empty and not a Quorate data directory: it has {found:?}; use another directory")
        }
    }
}

/// Turns an I/O error into one that names the operation and the path.
pub(crate) fn failed(doing: &'static str, path: &Path) -> impl FnOnce(io::Error) -> DirectoryError {
    let path = path.to_owned();
    move |source| DirectoryError::Io { doing, source: naming_the_owner(&path, source, geteuid), path }
}

/// If access to `path` was denied and it belongs to another than this `user`, makes the error say so. That happens after
/// a tool or a node was run as root.
fn naming_the_owner(path: &Path, error: io::Error, user: impl Fn() -> Uid) -> io::Error {
    if error.kind() != io::ErrorKind::PermissionDenied {
        return error;
    }
    let user = user().as_raw();
    // If the file is absent or out of reach, a directory above it has denied the access.
    let nearest = path.ancestors().find_map(|path| Some((path.display(), path.metadata().ok()?.uid())));
    let Some((path, owner)) = nearest.filter(|(_, owner)| *owner != user) else { return error };
    let root = if owner == 0 { " (root)" } else { "" };
    let text = format!(
        "{error}; {path} belongs to user {owner}{root}, and this program runs as user {user}: if the node runs as \
         that owner, run this as the owner, too. Otherwise give the data directory or backup to this user, with 'chown -R'"
    );
    io::Error::new(error.kind(), text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_denied_access_names_the_owner_if_that_is_another_user() {
        let directory = tempfile::tempdir().unwrap();
        let (path, owner) = (directory.path(), geteuid().as_raw());
        let said = |kind: io::ErrorKind, user| {
            naming_the_owner(&path.join("LOCK"), kind.into(), || Uid::from_raw(user)).to_string()
        };
        let named = format!("{} belongs to user {owner}", path.display());
        assert!(said(io::ErrorKind::PermissionDenied, owner + 1).contains(&named));
        assert!(said(io::ErrorKind::PermissionDenied, owner + 1).contains("run this as the owner"));
        assert!(!said(io::ErrorKind::PermissionDenied, owner).contains("belongs"));
        assert!(!said(io::ErrorKind::NotFound, owner + 1).contains("belongs"));
    }

    #[test]
    fn an_empty_directory_is_advised_only_while_another_node_leads_and_the_old_one_is_kept() {
        for error in [
            DirectoryError::IdentityMissing { path: "data".into(), found: "log".into() },
            DirectoryError::Damaged { path: "data".into(), why: "" },
            DirectoryError::CacheLost { path: "data".into(), why: "" },
            DirectoryError::VoteLost { first: String::new(), second: String::new() },
        ] {
            assert!(
                error.to_string().contains("keep the directory aside. While another node leads"),
                "{error}"
            );
        }
    }
}
