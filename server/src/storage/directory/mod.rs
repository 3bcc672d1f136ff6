//! The data directory of a node: its files, and which node and cluster it belongs to.
//!
//! ```text
//! DIR/LOCK               locked while a node runs; names its process          lock.rs
//! DIR/identity           the node and cluster of this directory (R26)         identity.rs, small_file.rs
//! DIR/vote-a, vote-b     the node's term and vote, in two copies (R5)         vote.rs
//! DIR/damaged/           the files of a damaged log, until it is repaired     held.rs
//! DIR/held               where a damaged log ended, until it is repaired (R8) held.rs
//! DIR/members, members-b the members and the quorum, in two copies            members.rs
//! DIR/joined             what a node was told when it joined its cluster      joined.rs
//! DIR/shard              the shard that this cluster then waited to become    shard.rs
//! DIR/boot               exists while a node with durability=os runs (R30)    boot.rs
//! DIR/diverged           exists if the node differs from a majority (R31)     marks.rs
//! DIR/second-cluster     exists if the node began a second cluster (R26)      marks.rs
//! DIR/checksum           the checksum of the entries in the checkpoints (R31) checksum.rs
//! DIR/contact            for how long the node has not been current           contact.rs
//! DIR/recovered          the clusters that this one has taken over from       recovered.rs
//! DIR/old-N/, next.*/    the data before and during a restore in place        replacement.rs
//! DIR/log/               the log's segments, and a file that names the newest
//! DIR/checkpoint/        checkpoints: the data at one index of the log
//! ```
//!
//! Numbers such as R26 are the rules in `docs/internals/replication.md`.
//!
//! # Invariants
//!
//! - A node makes the file `identity` durable before it writes a vote, a log or a checkpoint. So if a
//!   directory has one of these, but no `identity`, that file was lost, and the directory is refused. With a
//!   new identity, the node could help to elect a leader that lacks acknowledged writes (R26).
//! - Two operations write `identity` last: a restore from a backup, and the creation of a directory for a new
//!   node that joins a cluster. If the creation was interrupted, it is repeated, even if the directory has
//!   vote files already. If the restore was interrupted, a marker file remains, and the directory is refused.
//! - A directory that has joined a cluster or has entries keeps its settings (R4). The number of replicas and the
//!   quorum are an exception: once the cluster has formed, the log decides them.
//! - No node begins in a directory with files of another program. Those that appear later are left alone.
//! - A damaged file is never replaced by a new, empty one.
//!
//! # What is deliberately absent
//!
//! This module cannot change members or their quorum, because that needs a log entry (R27). If a node may
//! have lost acknowledged entries, its directory is refused, and not turned into that of a new replica (R30).

mod boot;
mod checksum;
mod contact;
mod error;
mod held;
mod identity;
mod joined;
mod lock;
pub(crate) mod log_names;
mod marks;
mod members;
mod recovered;
mod replacement;
mod shard;
pub(crate) mod small_file;
#[cfg(test)]
pub(crate) mod trace_disk;
mod vote;

use std::io;
use std::path::{Path, PathBuf};

use quorate_protocol::{Durability, Incarnation};

use crate::storage::checkpoint;
use crate::storage::disk::Disk;

pub(crate) use boot::end_run;
pub use boot::{BootId, begin_run};
pub use error::{DirectoryError, DirectoryErrorKind};
pub use identity::{DirectorySettings, Identity};
pub(crate) use identity::{open_or_create, random_incarnation};
pub(crate) use joined::create_joined;
pub(crate) use joined::{JoinedCluster, load_joined};
pub use lock::DirectoryLock;
pub use marks::Mark;
pub(crate) use shard::load_awaited_shard;
pub use vote::{DamagedCopy, VoteFile};

pub(crate) use boot::check as check_boot;
pub(crate) use checksum::{MARKS_MAX, load_checksum, store_checksum};
pub(crate) use contact::{CONTACT_INTERVAL, ContactFile, time_behind};
pub(crate) use error::failed;
pub(crate) use held::{forget_held, load_held, remove_damaged, set_log_aside, store_held};
pub(crate) use lock::{LockLocation, SharedLock};
pub(crate) use members::{load_members, store_members};
pub(crate) use recovered::{load_predecessors, store_predecessors};
pub(crate) use replacement::{Replacement, finish_replacement, old_number};
pub(crate) use vote::{Stored as StoredVote, check_copies as check_votes};

pub(crate) const LOCK: &str = "LOCK";
pub(crate) const IDENTITY: &str = "identity";
pub(crate) const IDENTITY_TEMPORARY: &str = "identity.tmp";
pub(crate) const VOTES: [&str; 2] = ["vote-a", "vote-b"];
pub(crate) const VOTE_TEMPORARY: &str = "vote.tmp";
pub(crate) const DAMAGED: &str = "damaged";
pub(crate) const HELD: &str = "held";
pub(crate) const HELD_TEMPORARY: &str = "held.tmp";
pub(crate) const MEMBERS: &str = "members";
pub(crate) const MEMBERS_COPY: &str = "members-b";
pub(crate) const MEMBERS_TEMPORARY: &str = "members.tmp";
pub(crate) const JOINED: &str = "joined";
pub(crate) const SHARD: &str = "shard";
pub(crate) const BOOT: &str = "boot";
pub(crate) const BOOT_TEMPORARY: &str = "boot.tmp";
pub(crate) const CHECKSUM: &str = "checksum";
pub(crate) const CHECKSUM_TEMPORARY: &str = "checksum.tmp";
pub(crate) const DIVERGED: &str = "diverged";
pub(crate) const SECOND_CLUSTER: &str = "second-cluster";
/// Releases up to 0.1.7 write this file, and can do without it. This one neither reads nor writes it.
const VERSIONS: &str = "versions";
const VERSIONS_TEMPORARY: &str = "versions.tmp";
const CONTACT: &str = "contact";
pub(crate) const RECOVERED: &str = "recovered";
pub(crate) const LOG: &str = "log";
pub(crate) const CHECKPOINT: &str = "checkpoint";

/// The manifest of a backup. It is named `backup.tmp` until the backup is complete.
pub(crate) const BACKUP: &str = "backup";
pub(crate) const BACKUP_TEMPORARY: &str = "backup.tmp";

/// This file exists while a backup is being restored.
pub(crate) const RESTORE_TEMPORARY: &str = "restore.tmp";

/// The directories with the new data during a [`Replacement`].
const NEXT_TEMPORARY: &str = "next.tmp";
const NEXT_READY: &str = "next.ready";
const NEXT_MOVING: &str = "next.moving";

/// All that belongs to the data of a node.
pub(crate) const DATA_NAMES: &[&str] = &[
    IDENTITY,
    IDENTITY_TEMPORARY,
    VOTES[0],
    VOTES[1],
    VOTE_TEMPORARY,
    DAMAGED,
    HELD,
    HELD_TEMPORARY,
    MEMBERS,
    MEMBERS_COPY,
    MEMBERS_TEMPORARY,
    JOINED,
    SHARD,
    BOOT,
    BOOT_TEMPORARY,
    CHECKSUM,
    CHECKSUM_TEMPORARY,
    DIVERGED,
    SECOND_CLUSTER,
    VERSIONS,
    VERSIONS_TEMPORARY,
    CONTACT,
    RECOVERED,
    LOG,
    CHECKPOINT,
    RESTORE_TEMPORARY,
];

/// Directories that file systems create themselves. They do not count as files of another program.
pub(crate) const FILE_SYSTEM_DIRECTORIES: [&str; 2] = ["lost+found", ".snapshot"];

/// Whether a directory with only this file counts as empty. macOS keeps the attributes of a file in `._NAME`.
pub(crate) fn is_system_file(name: &str) -> bool {
    FILE_SYSTEM_DIRECTORIES.contains(&name) || name.starts_with("._") || name == ".DS_Store"
}

/// Whether Quorate makes a file of this name in that subdirectory of a data directory or a backup.
pub(crate) fn is_own_file(subdirectory: &str, name: &str) -> bool {
    match subdirectory {
        LOG => log_names::is_own_file(name),
        DAMAGED => held::is_set_aside(name),
        CHECKPOINT => {
            checkpoint::named_index(name).is_some()
                || checkpoint::is_temporary(name)
                || checkpoint::part::is_part(name)
        }
        _ => false,
    }
}

/// Whether a directory with these names is a backup, which may be unfinished.
pub(crate) fn is_backup(names: &[String]) -> bool {
    let has = |wanted: &str| names.iter().any(|name| name == wanted);
    (has(BACKUP) || has(BACKUP_TEMPORARY)) && !has(IDENTITY)
}

/// A data directory that is locked and belongs to this node.
#[derive(Debug)]
pub struct DataDirectory {
    /// The path of the directory.
    pub path: PathBuf,
    /// The identity of the node.
    pub identity: Identity,
    /// The highest term that the node has seen, and its vote in that term.
    pub vote: VoteFile,
    /// The damaged copy of the vote, if there was one. It was replaced by the intact copy. The operator
    /// should be told.
    pub damaged_vote: Option<DamagedCopy>,
    /// The lock, held for as long as the directory is used.
    pub lock: DirectoryLock,
}

impl DataDirectory {
    /// Opens the data directory at `path`, or creates it, for a node with `settings`. A new directory gets
    /// the random number `fresh` as its incarnation. Also creates the directories `log` and `checkpoint`, and
    /// makes all new names durable. `boot` is the machine's current boot: with `durability=os`, a directory
    /// is refused if it was in use when the machine restarted (R30).
    pub fn open(
        disk: &dyn Disk,
        path: &Path,
        settings: &DirectorySettings,
        fresh: Incarnation,
        boot: Option<BootId>,
    ) -> Result<Self, DirectoryError> {
        create_durably(disk, path)?;
        // This check comes before the lock, because taking the lock creates a file, and the directory may
        // belong to another program.
        refuse_if_not_ours(disk, path)?;
        let lock = DirectoryLock::take(disk, path, settings.node)?;
        let identity = open_or_create(disk, path, settings, fresh)?;
        if identity.durability == Durability::Os {
            boot::check(disk, path, boot)?;
        }
        held::remove_leftovers(disk, path)?;
        held::keep_room(disk, path)?;
        identity::raise_version(disk, path)?;
        for part in [LOG, CHECKPOINT].map(|name| path.join(name)) {
            disk.create_directory(&part).map_err(failed("create", &part))?;
        }
        // This call also syncs the directory. So the names of all files and directories that were created
        // above are durable.
        let (vote, damaged_vote) = VoteFile::open(disk, path, &identity)?;
        Ok(Self { path: path.to_owned(), identity, vote, damaged_vote, lock })
    }

    /// The directory of the log's segments.
    pub fn log(&self) -> PathBuf {
        self.path.join(LOG)
    }

    /// The directory of the checkpoints.
    pub fn checkpoint(&self) -> PathBuf {
        self.path.join(CHECKPOINT)
    }
}

/// Creates a directory and its missing parents, and makes their names durable. If the directory exists, its
/// name is made durable again: the process that created it may have been killed before the sync. A parent
/// directory is not synced if this process may not read it, or if it needs no sync (see
/// [`is_left_to_its_owner`]).
pub(crate) fn create_durably(disk: &dyn Disk, path: &Path) -> Result<(), DirectoryError> {
    let mut missing = path;
    // The parent directories to sync. The flag tells whether the child directory already existed in its
    // parent.
    let mut parents: Vec<(&Path, bool)> = Vec::new();
    while let Some(parent) = missing.parent() {
        let existed = disk.list(missing).is_ok();
        missing = if parent == Path::new("") { Path::new(".") } else { parent };
        parents.push((missing, existed));
        if existed {
            break;
        }
    }
    let created = disk.create_directory(path).map_err(|error| naming_the_file(disk, path, error));
    created.map_err(failed("create", path))?;
    for (parent, had_name) in parents {
        match disk.sync_directory(parent) {
            Err(error) if !is_left_to_its_owner(&error, had_name) => {
                return Err(failed(error::SYNC, parent)(error));
            }
            _ => {}
        }
    }
    Ok(())
}

/// If the directory `path` cannot be used because it is a file or lies below one, makes the error say so. The
/// system says only "File exists" or "Not a directory".
pub(crate) fn naming_the_file(disk: &dyn Disk, path: &Path, error: io::Error) -> io::Error {
    use io::ErrorKind::{AlreadyExists, NotADirectory};
    if !matches!(error.kind(), AlreadyExists | NotADirectory) {
        return error;
    }
    let is_blocked = |path: &&Path| disk.list(path).is_err_and(|error| error.kind() == NotADirectory);
    let Some(file) = path.ancestors().take_while(is_blocked).last() else { return error };
    io::Error::new(NotADirectory, format!("{} is a file, but a directory is needed", file.display()))
}

/// Whether a failed sync of a parent directory can be ignored. `had_name` tells whether the child directory
/// already existed. The failure is ignored if this process may not read the parent. It is also ignored if the
/// child existed and the parent's file system cannot sync directories, as with squashfs, EROFS and autofs.
/// The child is then a mount point, so its name needs no sync.
fn is_left_to_its_owner(error: &io::Error, had_name: bool) -> bool {
    use io::ErrorKind::{InvalidInput, PermissionDenied, ReadOnlyFilesystem};
    match error.kind() {
        PermissionDenied => true,
        InvalidInput | ReadOnlyFilesystem => had_name,
        _ => false,
    }
}

/// Whether a [`Replacement`] of a directory with these names has begun, and not ended.
pub(crate) fn is_being_replaced(names: &[String]) -> bool {
    names.iter().any(|name| [NEXT_TEMPORARY, NEXT_READY, NEXT_MOVING].contains(&name.as_str()))
}

/// Refuses a directory that has files but no `identity`, and one into which a backup was not restored
/// completely.
fn refuse_if_not_ours(disk: &dyn Disk, path: &Path) -> Result<(), DirectoryError> {
    let names = disk.list(path).map_err(failed("list", path))?;
    if names.iter().any(|name| name == RESTORE_TEMPORARY) {
        return Err(DirectoryError::RestoreUnfinished { path: path.to_owned() });
    }
    if names.iter().any(|name| name == IDENTITY) {
        return Ok(());
    }
    if is_being_replaced(&names) {
        return Err(DirectoryError::RestoreUnfinished { path: path.to_owned() });
    }
    if is_backup(&names) {
        return Err(DirectoryError::Backup { path: path.to_owned() });
    }
    let (mut foreign, mut old) = (None, None);
    for name in names {
        match name.as_str() {
            LOCK | IDENTITY_TEMPORARY => {}
            LOG | CHECKPOINT => {
                let inside = disk.list(&path.join(&name)).map_err(failed("list", &path.join(&name)))?;
                if let Some(file) = inside.iter().find(|file| is_own_file(&name, file)) {
                    return Err(identity_missing(path, format!("{name}/{file}")));
                }
                let other = inside.iter().find(|file| !is_system_file(file));
                foreign = foreign.or_else(|| other.map(|file| format!("{name}/{file}")));
            }
            BOOT | BOOT_TEMPORARY => return Err(identity_missing(path, name)),
            vote if VOTES.contains(&vote) => return Err(identity_missing(path, name)),
            known if is_system_file(known) => {}
            kept if old_number(kept).is_some() => old = Some(name),
            _ => foreign = foreign.or(Some(name)),
        }
    }
    match foreign.or(old) {
        Some(found) => Err(DirectoryError::NotOurs { path: path.to_owned(), found }),
        None => Ok(()),
    }
}

fn identity_missing(path: &Path, found: String) -> DirectoryError {
    DirectoryError::IdentityMissing { path: path.to_owned(), found }
}

#[cfg(test)]
mod tests;
