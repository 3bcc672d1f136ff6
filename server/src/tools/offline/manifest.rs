//! The manifest of a backup: a file that describes the content of the backup.
//!
//! The manifest is a [small file](crate::storage::directory::small_file) with the magic number "QRMBACKU" and version
//! 1. Its payload is the type [`Manifest`], encoded with postcard:
//!
//! ```text
//! source        like an identity's payload        the identity of the directory that was copied
//! time          u64 varint                        when the backup was begun: seconds since 1970, UTC
//! checkpoint    u8 0 if there is none, or 1 and: index, term, keys, bytes u64 varint each, 32 bytes BLAKE3
//! first         u64 varint                        the log's first index; above last if the log is empty
//! last          u64 varint                        the last index in the log or the checkpoint
//! last term     u64 varint                        the term of the last entry
//! committed     u64 varint                        the highest commit index that the files record
//! segments      u64 varint                        how many there are
//! log bytes     u64 varint                        how many were copied from the segments
//! ```

use std::path::{Path, PathBuf};

use quorate_protocol::{Index, Term, limits, parse};
use serde::{Deserialize, Serialize};

use super::comparison::newer_backups;
use super::{OfflineError, checkpoints_of};
use crate::storage::checkpoint::{self, CheckpointHeader, CheckpointInfo};
use crate::storage::directory::small_file::SmallFile;
use crate::storage::directory::{BACKUP, BACKUP_TEMPORARY, DirectoryError, Identity};
use crate::storage::disk::Disk;

const FILE: SmallFile = SmallFile {
    magic: *b"QRMBACKU",
    version: 1,
    // The maximum size of an identity, plus enough for the other fields.
    payload_bytes_max: limits::CLUSTER_NAME_BYTES_MAX + limits::REPLICAS_MAX as usize * 16 + 384,
    name: BACKUP,
    temporary: BACKUP_TEMPORARY,
    not_one: "it does not begin with the magic number of a backup's manifest",
};

/// In a tar file of a scheduled backup: a copy of the manifest of its [successor](Manifest::of_successor).
pub(super) const SUCCESSOR: &str = "successor";

/// The content of a backup. Without a manifest, a backup is incomplete.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Manifest {
    /// The identity of the directory that was copied.
    pub source: Identity,
    /// The time at which the backup was begun, in seconds since 1970, UTC.
    pub unix_seconds: u64,
    /// The checkpoint; `None` if the node had not written one yet.
    pub checkpoint: Option<BackedUpCheckpoint>,
    /// The index of the log's first entry; greater than `last` if the log is empty.
    pub first: Index,
    /// The index of the last entry in the backup, which is in the log or in the checkpoint.
    pub last: Index,
    /// The term of the entry `last`.
    pub last_term: Term,
    /// The highest commit index that the files record. Later entries may have been acknowledged to clients,
    /// too.
    pub committed: Index,
    /// The number of log segments.
    pub segments: u64,
    /// The number of bytes that were copied from the log segments.
    pub log_bytes: u64,
}

/// The checkpoint of a backup.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct BackedUpCheckpoint {
    /// The index of the last entry in the checkpoint.
    pub index: Index,
    /// The term of the entry `index`.
    pub term: Term,
    /// The number of keys.
    pub keys: u64,
    /// The size of the file in bytes.
    pub bytes: u64,
    /// The BLAKE3 hash in the checkpoint's footer.
    pub hash: [u8; 32],
}

impl From<CheckpointInfo> for BackedUpCheckpoint {
    fn from(CheckpointInfo { index, term, keys, bytes, hash, .. }: CheckpointInfo) -> Self {
        Self { index, term, keys, bytes, hash }
    }
}

impl Manifest {
    /// Reads a backup's manifest.
    pub fn load(disk: &dyn Disk, directory: &Path) -> Result<Self, DirectoryError> {
        Self::load_as(&FILE, disk, directory)
    }

    /// The manifest of the restored cluster with the highest indexes among the newer backups of the same schedule.
    pub(super) fn of_successor(&self, disk: &dyn Disk, backup: &Path) -> Option<Self> {
        let packed = Self::load_as(&SmallFile { name: SUCCESSOR, ..FILE }, disk, backup).ok();
        let newer = newer_backups(disk, backup).into_iter().filter_map(|path| Self::load(disk, &path).ok());
        let is_successor =
            |other: &Self| other.source.origin.is_some() && other.source.origin != self.source.origin;
        newer.chain(packed).filter(is_successor).max_by_key(|other| other.last)
    }

    fn load_as(file: &SmallFile, disk: &dyn Disk, directory: &Path) -> Result<Self, DirectoryError> {
        let payload = file.load(disk, directory)?;
        parse(&payload).map_err(|_| DirectoryError::Damaged {
            path: directory.join(file.name),
            why: "its content is malformed",
        })
    }

    /// Durably writes the manifest. This completes the backup.
    pub(super) fn store(&self, disk: &dyn Disk, directory: &Path) -> Result<(), DirectoryError> {
        FILE.store(disk, directory, &self.payload())
    }

    /// The bytes of the manifest's file.
    pub(super) fn encode(&self) -> Vec<u8> {
        FILE.encode(&self.payload())
    }

    fn payload(&self) -> Vec<u8> {
        postcard::to_vec(self).expect("a manifest serialises, and a Vec takes every byte")
    }

    /// Checks that a backup has the checkpoint that it was made with, and returns its path and header.
    pub(super) fn verify_checkpoint(
        &self,
        disk: &dyn Disk,
        backup: &Path,
    ) -> Result<Option<(PathBuf, CheckpointHeader)>, OfflineError> {
        let Some(made) = self.checkpoint else { return Ok(None) };
        let path = checkpoint::path(&checkpoints_of(backup), made.index);
        let why = match checkpoint::verify(disk, &path, made.index) {
            Ok((header, info)) if info.hash == made.hash => return Ok(Some((path, header))),
            Ok(_) => "it is not the checkpoint that the backup was made with".into(),
            Err(damage) => damage.to_string(),
        };
        Err(OfflineError::Damaged(format!("{}: {why}; use another copy of the backup", path.display())))
    }

    /// The number of log entries that the checkpoint does not contain.
    pub fn entries_behind(&self) -> u64 {
        self.last - self.checkpoint_index()
    }

    /// The index of the last entry in the checkpoint; 0 without a checkpoint.
    pub(crate) fn checkpoint_index(&self) -> Index {
        self.checkpoint.map_or(0, |checkpoint| checkpoint.index)
    }
}
