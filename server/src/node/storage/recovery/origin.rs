//! Raises the origin of a restored directory to the index that the nodes have agreed on (R26).
//!
//! Such a directory has one checkpoint, and an empty log after it. The rise has four steps:
//!
//! 1. The checkpoint is copied to the higher index.
//! 2. The identity gets the copy as its origin. From here on, the rise counts.
//! 3. The log begins again after the copy.
//! 4. The first checkpoint is removed.
//!
//! Each start does steps 3 and 4 for the origin that the identity names. So it completes a rise that counts, and
//! undoes any other.

use std::io;
use std::path::Path;
use std::sync::Arc;

use quorate_protocol::handshake::Origin;
use quorate_protocol::{Incarnation, Index};

use super::error::RecoveryError;
use crate::storage::checkpoint::{self, CheckpointError, NO_CLUSTER};
use crate::storage::directory::{BootId, DataDirectory, DirectorySettings, Identity};
use crate::storage::disk::{Disk, is_full};
use crate::storage::log::{Log, LogSettings};

/// Does steps 1 and 2, if the directory's origin can still rise to `index`. The arguments before `index` are those of
/// [`open`](super::open), which must follow.
pub(crate) fn raise_origin(
    disk: &Arc<dyn Disk>,
    path: &Path,
    settings: &DirectorySettings,
    fresh: Incarnation,
    boot: Option<BootId>,
    index: Index,
) -> Result<(), RecoveryError> {
    let directory = DataDirectory::open(&**disk, path, settings, fresh, boot)?;
    let Some(origin) = proposed_origin(&directory.identity).filter(|origin| origin.index < index) else {
        return Ok(());
    };
    let checkpoints = directory.checkpoint();
    let copy = checkpoint::copy_to_index(disk, &checkpoints, origin.index, index)
        .map_err(|error| advised(error, &**disk, &checkpoint::path(&checkpoints, origin.index)))?;
    let identity = Identity { origin: Some(copy.origin()), ..directory.identity.clone() };
    Ok(identity.store(&**disk, path)?)
}

/// Does steps 3 and 4, if a rise has left a second checkpoint.
pub(super) fn finish_rise(
    disk: &Arc<dyn Disk>,
    directory: &DataDirectory,
    log: LogSettings,
) -> Result<(), RecoveryError> {
    let Some(origin) = proposed_origin(&directory.identity) else { return Ok(()) };
    let checkpoints = directory.checkpoint();
    let other = match checkpoint::list(&**disk, &checkpoints)?[..] {
        [kept, other] | [other, kept] if kept == origin.index => other,
        _ => return Ok(()),
    };
    // If an old identity was put back, the other checkpoint has the cluster's writes.
    if !checkpoint::read_cluster(&**disk, &checkpoints, other).is_ok_and(|cluster| cluster == NO_CLUSTER) {
        return Ok(());
    }
    let durability = directory.identity.durability;
    let log = LogSettings { durability, may_lag_base: true, ..log };
    drop(Log::open(disk.clone(), directory.log(), log, origin.index)?);
    Ok(checkpoint::remove(&**disk, &checkpoints, &[other])?)
}

/// The origin of a restored directory that has stored no members, and so has taken no entry.
fn proposed_origin(identity: &Identity) -> Option<Origin> {
    if identity.clone().into_formed().members.is_empty() { identity.origin } else { None }
}

/// Says what to do if the copy of the checkpoint `original` did not fit on the disk.
fn advised(error: CheckpointError, disk: &dyn Disk, original: &Path) -> CheckpointError {
    match error {
        CheckpointError::Io { doing, path, source } if is_full(&source) => {
            let bytes = disk.open_read(original).and_then(|file| file.length()).unwrap_or(0);
            let why = format!(
                "{source}. A restored node writes its data once more before its cluster forms: free at least {} MiB, \
                 and start the node again",
                bytes.div_ceil(1 << 20)
            );
            CheckpointError::Io { doing, path, source: io::Error::new(source.kind(), why) }
        }
        other => other,
    }
}
