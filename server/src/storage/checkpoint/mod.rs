//! A checkpoint is a file with the complete state of the store at one log index. It is called
//! `<index, 20 digits>.ckpt`.
//!
//! Numbers such as R23 are the rules in `docs/internals/replication.md`.
//!
//! ```text
//! header                                          the same layout in every version
//!   0   8   magic          "QRMCKPT\n"
//!   8   4   version        u32 LE   6 on a shard, whose revisions may be above the index; else 5 once an entry
//!                                   has had a time; else 4 with a configuration; else 3
//!  12   8   index          u64 LE   of the last entry that the state contains
//!  20   8   term           u64 LE   of the same entry
//!  28  16   cluster id     all zeros if the checkpoint was restored from a backup
//!  44   4   CRC-32C        u32 LE   of bytes 0 to 43
//!
//! blocks, one after the other up to the footer
//!   0   4   length          u32 LE   of the payload
//!   4   4   kind            u32 LE   1 terms · 2 records · 3 sessions · 4 members · 5 configuration
//!   8   4   CRC-32C         u32 LE   of length, kind and payload
//!  12   …   payload
//!
//! payload of a block of terms: up to 4096 terms, ascending. These blocks come first; at least one (R23)
//!   0   8   first index     u64 LE   of the term
//!   8   8   term            u64 LE   the last one is the term in the header
//!
//! payload of the block of members, ascending. It follows the terms; absent in a restored backup (R27)
//!   0   1   node            u8
//!   1   8   incarnation     u64 LE   a random number that identifies the node's data directory
//!
//! payload of the block with the configuration, if a log entry has set one. It follows the members (R27)
//!   0   1   quorum          u8
//!   1   1   members         u8       how many, learners included. Then for each, ascending:
//!           1   node        u8
//!           1   role        u8       0 a voting member, then its incarnation as a u64 varint · 1 a learner
//!           …   address     length as a varint, bytes
//!
//! payload of a block of sessions, with ascending ids. These blocks follow the members or the configuration
//! (R24)
//!   0   8   session id      u64 LE   the index of the entry that opened the session
//!   8   8   last used       u64 LE   the index of the last entry that used it; at most the header's index
//!  16   8   lowest          u64 LE   the lowest sequence number whose result the client still needs
//!  24   4   results         u32 LE   how many follow
//!  28   …   results of writes, 33 bytes each, by ascending sequence number. Each number is at least
//!           `lowest`, and less than `lowest` + `SESSION_WINDOW`
//!           0   8   sequence   u64 LE   the write's sequence number in its session
//!           8   8   index      u64 LE   of the write's log entry; session id < index ≤ last used
//!          16   4   CRC-32C    u32 LE   of the write
//!          20   1   result     u8       0 done · a condition failed: 1 no such key, 2 other revision ·
//!                                       from version 5 on, an increment: 3 done, 4 no number, 5 overflow,
//!                                       6 another kind
//!          21   4   count      u32 LE   if the result is 0: how many of the keys existed; if 1 or 2:
//!                                       the position of the failed step in the write, from 0; otherwise 0
//!          25   8   revision   u64 LE   if the result is 2: the key's actual revision; if 3: the sum, as
//!                                       i64; otherwise 0
//!
//! payload of a block of records, with ascending keys. These blocks come last
//!   0   2   key length      u16 LE
//!   2   4   value length    u32 LE   from version 5 on, bit 31 says that kind and expiry follow the value
//!   6   8   revision        u64 LE   the index of the entry that last wrote the key; at most the header's
//!  14   …   key, value
//!       1   kind            u8       these two are left out if both are 0
//!       8   expiry        u64 LE   milliseconds since 1970; 0 if the key does not expire
//!
//! footer, the last 76 bytes
//!   0   8   index           u64 LE   as in the header
//!   8   8   term            u64 LE   as in the header
//!  16   8   keys            u64 LE   how many the file contains
//!  24   8   blocks          u64 LE   how many the file contains
//!  32  32   BLAKE3          of all bytes of the file before this field
//!  64   4   CRC-32C         u32 LE   of bytes 0 to 63 of the footer
//!  68   8   magic           "QRMCKEND"
//! ```
//!
//! # Invariants
//!
//! - All replicas write the same bytes for the same index, so the hashes of their checkpoints can be
//!   compared. The file contains nothing that is specific to a node. Even the end of each block is fixed: a
//!   block ends with the session or record that reaches [`BLOCK_BYTES`]. Writer and reader refuse any other
//!   block.
//! - A file with the final name is complete and durable. It is written with the suffix `.tmp`, synced and
//!   renamed, and then the directory is synced. If the file is not intact later, the disk has damaged it.
//! - No content of a file is served before the complete file has been checked.
//! - Before a checkpoint becomes the only one, it is read from the device, and not from the page cache.
//! - A node sends a checkpoint to another replica as the file's own bytes (`Outgoing`). The receiver stores
//!   them in a file with the suffix `.part` ([`part`]). This file gets the final name once it is complete and
//!   has been checked.
//!
//! # What is deliberately absent
//!
//! There are no incremental checkpoints: each one contains the complete state. This module does not check
//! whether the log has all entries after a checkpoint. Without them, an older checkpoint is useless, so the
//! caller checks this.

mod beginning;
mod block;
mod format;
mod origin;
mod outgoing;
pub mod part;
mod reader;
mod thread;
mod writer;

use std::io;
use std::path::{Path, PathBuf};

use quorate_protocol::handshake::Origin;
use quorate_protocol::{ClusterId, Configuration, Index, Member, Term};
use thiserror::Error;

use crate::storage::disk::{self, Disk, is_shortage};

pub(crate) use beginning::read_below;
pub(crate) use block::next_block;
pub use block::{Block, Item};
pub use format::{BLOCK_BYTES, BlockProblem, encode_record};
pub(crate) use format::{RECORD_OVERHEAD_BYTES, expected_bytes};
pub(crate) use origin::copy_to_index;
pub(crate) use outgoing::Outgoing;
pub use reader::{Damage, Skipped, verify};
pub(crate) use reader::{Loaded, load_newest, remove_skipped};
pub(crate) use reader::{read_cluster, read_intact, read_terms, verify_file, verify_on_device};
pub(crate) use thread::CancelledCheckpoint;
pub use thread::{BlockPace, CheckpointEvent};
pub(crate) use thread::{CheckpointThread, DEFAULT_BYTES_PER_SECOND};
pub use writer::CheckpointWriter;

/// The cluster id in a checkpoint that was restored from a backup. Such a checkpoint is written before the
/// new cluster has an id.
pub(crate) const NO_CLUSTER: ClusterId = ClusterId([0; 16]);

/// The cluster whose checkpoints a directory may contain.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Owner {
    /// The cluster's id; `None` if it is not known yet.
    pub cluster: Option<ClusterId>,
    /// The restored checkpoint with which the cluster began, if any. Only this checkpoint may contain the id
    /// `NO_CLUSTER`.
    pub origin: Option<Origin>,
}

impl Owner {
    /// Returns an error if the checkpoint belongs to another cluster.
    pub(crate) fn check(
        &self,
        path: &Path,
        header: &CheckpointHeader,
        info: &CheckpointInfo,
    ) -> Result<(), CheckpointError> {
        let found = header.cluster;
        let is_ours = match found {
            NO_CLUSTER => self.origin == Some(info.origin()),
            _ => self.cluster.is_none_or(|cluster| cluster == found),
        };
        if is_ours {
            return Ok(());
        }
        Err(CheckpointError::OtherCluster { path: path.to_owned(), found, wanted: self.cluster })
    }
}

/// The number of checkpoints to keep. The older one is used if the newest turns out to be damaged.
pub(crate) const KEPT: usize = 2;

const SUFFIX: &str = ".ckpt";
const TEMPORARY_SUFFIX: &str = ".tmp";
const PART_SUFFIX: &str = ".part";

/// The size of a checkpoint file's footer in bytes.
pub(crate) const FOOTER_BYTES: u64 = format::FOOTER_BYTES as u64;

/// The number of digits of an index in a file name: enough for every `u64`.
const INDEX_DIGITS: usize = 20;

/// The facts that identify a checkpoint: its cluster and its last entry, the terms up to this entry, and the
/// members when this entry was applied.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CheckpointHeader {
    /// The index of the last entry that the checkpoint contains; at least 1.
    pub index: Index,
    /// The term of the entry at `index`.
    pub term: Term,
    /// The cluster's id.
    pub cluster: ClusterId,
    /// The terms up to `index`, oldest first, each with the index of its first entry. The last term is
    /// `term`. A read may give the term and index of an entry that its client has seen. The replica uses this
    /// list to check that its own entry at that index has the same term (R23).
    pub terms: Vec<(Index, Term)>,
    /// The voting members at `index`, sorted by node number. This list is empty if the checkpoint was
    /// restored from a backup.
    pub members: Vec<Member>,
    /// The configuration at `index`; `None` until a log entry has set one. Its voting members are `members`.
    pub configuration: Option<Configuration>,
    /// Whether the store [is extended](crate::storage::store::Store::is_extended).
    pub is_extended: bool,
    /// Whether the store is that of a [shard](crate::storage::store::Store::shard). It is extended then, too.
    pub is_shard: bool,
}

/// The last entry, size and hash of a checkpoint that is intact and durable.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CheckpointInfo {
    /// The index of the last entry that the checkpoint contains.
    pub index: Index,
    /// The term of the entry at `index`.
    pub term: Term,
    /// The number of sessions.
    pub sessions: u64,
    /// The number of keys.
    pub keys: u64,
    /// The size of the file in bytes.
    pub bytes: u64,
    /// The BLAKE3 hash in the file's footer. All replicas' checkpoints at the same index have the same hash.
    pub hash: [u8; 32],
}

impl CheckpointInfo {
    /// Returns the index and hash of this checkpoint. A cluster that is restored from a backup stores them,
    /// to recognise the checkpoint with which it began.
    pub fn origin(&self) -> Origin {
        Origin { index: self.index, hash: self.hash }
    }
}

/// The reason why a checkpoint was not written or not loaded.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum CheckpointError {
    /// A file operation failed, but no data is lost. If there was no space, another attempt may succeed
    /// later.
    #[error("cannot {doing} {}: {source}", path.display())]
    Io {
        /// The operation as a verb, such as `sync`.
        doing: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The reason.
        source: io::Error,
    },
    /// A sync failed. It is unknown which data reached the disk, so the node must stop.
    #[error("cannot sync {}: {source}", path.display())]
    Sync {
        /// The file or directory.
        path: PathBuf,
        /// The reason.
        source: io::Error,
    },
    /// The blocks to write break the format. This is a bug in the caller.
    #[error("the data for checkpoint {index} is wrong ({problem}): please report this bug")]
    Refused {
        /// The checkpoint's index.
        index: Index,
        /// The broken rule.
        problem: BlockProblem,
    },
    /// Another version of this program wrote the file.
    #[error(
        "{} has version {version} of the checkpoint format, not {oldest} or {supported}: use the program \
         that wrote it",
        path.display(),
        oldest = format::VERSION_WITHOUT_CONFIGURATION
    )]
    OtherVersion {
        /// The file.
        path: PathBuf,
        /// The file's version.
        version: u32,
        /// The newest version that this program reads.
        supported: u32,
    },
    /// The file is intact, but belongs to another cluster.
    #[error(
        "{} belongs to {}, not to {}: remove it, or use the right directory",
        path.display(), describe_cluster(Some(*found)), describe_cluster(*wanted)
    )]
    OtherCluster {
        /// The file.
        path: PathBuf,
        /// The cluster to which the file belongs.
        found: ClusterId,
        /// The expected cluster; `None` if there is no cluster yet.
        wanted: Option<ClusterId>,
    },
    /// There are checkpoints, but all of them are damaged.
    #[error("the data cannot be read, as every checkpoint is damaged: {}", describe_skipped(.0))]
    AllDamaged(Vec<Skipped>),
}

impl CheckpointError {
    /// Whether space, file descriptors or memory ran out. A later attempt may succeed.
    pub(crate) fn is_no_room(&self) -> bool {
        matches!(self, Self::Io { source, .. } if is_shortage(source))
    }

    /// Whether the disk was full. In this case it helps to remove files.
    pub(crate) fn is_disk_full(&self) -> bool {
        matches!(self, Self::Io { source, .. } if disk::is_full(source))
    }
}

fn describe_skipped(skipped: &[Skipped]) -> String {
    skipped.iter().map(Skipped::to_string).collect::<Vec<_>>().join("; ")
}

fn describe_cluster(cluster: Option<ClusterId>) -> String {
    match cluster {
        Some(NO_CLUSTER) => "another restored backup".into(),
        Some(cluster) => format!("cluster {cluster}"),
        None => "the backup that this directory was restored from".into(),
    }
}

/// Turns an I/O error into one that names the operation and the path.
fn failed(doing: &'static str, path: &Path) -> impl FnOnce(io::Error) -> CheckpointError {
    let path = path.to_owned();
    move |source| CheckpointError::Io { doing, path, source }
}

/// Turns a failed sync into an error that stops the node.
fn sync_failed(path: &Path) -> impl FnOnce(io::Error) -> CheckpointError {
    let path = path.to_owned();
    move |source| CheckpointError::Sync { path, source }
}

/// The path of the checkpoint at `index`.
pub fn path(directory: &Path, index: Index) -> PathBuf {
    directory.join(format!("{index:0INDEX_DIGITS$}{SUFFIX}"))
}

/// Whether this is the file name of an unfinished checkpoint.
pub(crate) fn is_temporary(name: &str) -> bool {
    parse_name(name, TEMPORARY_SUFFIX).is_some()
}

/// The index in a checkpoint's file name; `None` if this is not the name of a checkpoint.
pub(crate) fn named_index(name: &str) -> Option<Index> {
    parse_name(name, SUFFIX)
}

fn temporary_path(directory: &Path, index: Index) -> PathBuf {
    directory.join(format!("{index:0INDEX_DIGITS$}{TEMPORARY_SUFFIX}"))
}

fn part_path(directory: &Path, index: Index) -> PathBuf {
    directory.join(format!("{index:0INDEX_DIGITS$}{PART_SUFFIX}"))
}

fn parse_name(name: &str, suffix: &str) -> Option<Index> {
    let digits = name.strip_suffix(suffix)?;
    let named = digits.len() == INDEX_DIGITS && digits.bytes().all(|digit| digit.is_ascii_digit());
    if named { digits.parse().ok() } else { None }
}

/// The indexes of all checkpoints in a directory, oldest first. Damaged checkpoints are included, because
/// only the file names are read.
pub fn list(disk: &dyn Disk, directory: &Path) -> Result<Vec<Index>, CheckpointError> {
    let names = disk.list(directory).map_err(failed("list", directory))?;
    let mut indexes: Vec<Index> = names.iter().filter_map(|name| parse_name(name, SUFFIX)).collect();
    indexes.sort_unstable();
    Ok(indexes)
}

/// The indexes of all partly received checkpoints.
fn parts(disk: &dyn Disk, directory: &Path) -> Result<Vec<Index>, CheckpointError> {
    let names = disk.list(directory).map_err(failed("list", directory))?;
    Ok(names.iter().filter_map(|name| parse_name(name, PART_SUFFIX)).collect())
}

/// Removes all checkpoints except the newest `keep`, and returns the indexes of the removed ones, oldest
/// first. Also removes partly received checkpoints that are not newer than the newest checkpoint.
///
/// # Panics
///
/// Panics if `keep` is 0. One checkpoint must remain, because the log may no longer have the entries that the
/// checkpoint contains.
pub(crate) fn remove_older(
    disk: &dyn Disk,
    directory: &Path,
    keep: usize,
) -> Result<Vec<Index>, CheckpointError> {
    assert!(keep > 0, "the last checkpoint is never removed");
    let mut indexes = list(disk, directory)?;
    if let Some(newest) = indexes.last() {
        remove_parts(disk, directory, |index| index <= *newest)?;
    }
    indexes.truncate(indexes.len().saturating_sub(keep));
    remove(disk, directory, &indexes)?;
    Ok(indexes)
}

/// Durably removes the checkpoints whose last entry is before `index`.
pub(crate) fn remove_before(disk: &dyn Disk, directory: &Path, index: Index) -> Result<(), CheckpointError> {
    let mut indexes = list(disk, directory)?;
    indexes.retain(|older| *older < index);
    remove(disk, directory, &indexes)
}

/// Durably removes the checkpoints at these indexes.
pub(crate) fn remove(disk: &dyn Disk, directory: &Path, indexes: &[Index]) -> Result<(), CheckpointError> {
    for index in indexes {
        remove_if_there(disk, &path(directory, *index))?;
    }
    if !indexes.is_empty() {
        disk.sync_directory(directory).map_err(sync_failed(directory))?;
    }
    Ok(())
}

/// Removes the partly received checkpoints for whose index `is_needless` returns true.
pub(crate) fn remove_parts(
    disk: &dyn Disk,
    directory: &Path,
    is_needless: impl Fn(Index) -> bool,
) -> Result<(), CheckpointError> {
    let mut needless = parts(disk, directory)?.into_iter().filter(|index| is_needless(*index));
    needless.try_for_each(|index| remove_if_there(disk, &part_path(directory, index)))
}

/// Removes a file if it exists. Another thread may have removed the file already: the thread that writes this
/// node's checkpoints removes old files, and so does the thread that receives checkpoints from the leader.
fn remove_if_there(disk: &dyn Disk, path: &Path) -> Result<(), CheckpointError> {
    match disk.remove(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(failed("remove", path)(error)),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests;
