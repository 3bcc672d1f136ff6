//! Receives a checkpoint from the leader. Its file is called `<index, 20 digits>.part` until it is complete.
//!
//! The node uses nothing of a received file before all of it is [`Checked`]. So it does no harm if a
//! crash leaves wrong content in the file. After a restart, the transfer continues at the end of the file if
//! the leader sends the same checkpoint. The final check finds any damage. There is at most one such file at
//! a time.
//!
//! When a received checkpoint is installed, all older ones are removed. They are useless then,
//! because the node's log lacks the entries between them and the received checkpoint.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fmt, io};

use quorate_protocol::Index;
use thiserror::Error;

use crate::storage::disk::{Disk, DiskFile, is_shortage, is_unreadable};
use crate::support::mutant::{Mutant, is_on};

use super::reader::{Reader, hand_out};
use super::{
    CheckpointError, CheckpointHeader, CheckpointInfo, Damage, Item, Owner, PART_SUFFIX, failed, list,
    parse_name, part_path, parts, path, remove_before, remove_if_there, remove_parts, sync_failed,
    verify_on_device,
};

/// While a checkpoint is received, its file is synced each time it has grown by this many bytes. So the last
/// sync does not take long.
const SYNC_BYTES: u64 = 4 << 20;

/// The reason why a received checkpoint is not used.
#[derive(Debug, Error)]
pub enum InstallError {
    /// The received file is damaged. The caller must remove it with [`discard`].
    #[error("the received checkpoint {} is damaged: {why}", path.display())]
    Damaged {
        /// The file.
        path: PathBuf,
        /// The damage.
        why: Damage,
    },
    /// The received file belongs to another cluster, or a disk operation failed.
    #[error(transparent)]
    Checkpoint(#[from] CheckpointError),
}

/// Whether this is the file name of a partly received checkpoint.
pub(crate) fn is_part(name: &str) -> bool {
    parse_name(name, PART_SUFFIX).is_some()
}

/// Prepares to receive the checkpoint at `index`, whose file has `total_bytes` bytes. Returns the number of
/// bytes that an earlier transfer has already stored. Removes all other partly received checkpoints.
pub fn open(
    disk: &dyn Disk,
    directory: &Path,
    index: Index,
    total_bytes: u64,
) -> Result<u64, CheckpointError> {
    remove_parts(disk, directory, |other| other != index)?;
    let path = part_path(directory, index);
    match disk.open(&path).and_then(|file| end_of(&*file)) {
        Ok(length) if length <= total_bytes => return Ok(length),
        Ok(_) => remove_if_there(disk, &path)?,
        Err(error) if is_unreadable(&error) => remove_if_there(disk, &path)?,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => return Err(failed("open", &path)(error)),
    }
    // A part that fills the disk would keep the node from freeing its log by a checkpoint of its own.
    if disk.free_bytes(directory).is_ok_and(|free| free < total_bytes) {
        return Err(failed("create", &path)(io::ErrorKind::StorageFull.into()));
    }
    disk.create(&path).map_err(failed("create", &path))?;
    Ok(0)
}

/// The length of a partly received file. Returns an error if the disk cannot read the last disk block of the
/// file. To add bytes to this disk block, the system would have to read it first, so the next write would
/// fail.
fn end_of(file: &dyn DiskFile) -> io::Result<u64> {
    let length = file.length()?;
    if let Some(last) = length.checked_sub(1) {
        file.read_exact_at(&mut [0], last)?;
    }
    Ok(length)
}

/// Writes a received piece of the checkpoint at `index` to its file, at `offset`.
pub fn store(
    disk: &dyn Disk,
    directory: &Path,
    index: Index,
    offset: u64,
    bytes: &[u8],
) -> Result<(), CheckpointError> {
    let path = part_path(directory, index);
    let file = match disk.open(&path) {
        // The node has meanwhile written a newer checkpoint itself, and then removed this file, because it no
        // longer needs the older checkpoint.
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        file => file.map_err(failed("open", &path))?,
    };
    file.write_all_at(bytes, offset).map_err(failed("write", &path))?;
    let end = offset + bytes.len() as u64;
    if offset / SYNC_BYTES == end / SYNC_BYTES {
        return Ok(());
    }
    sync(disk, &*file, &path)
}

/// Makes a partly received file durable. If the sync fails, this removes the file, and the node stops.
/// Otherwise the transfer would continue with this file after a restart. Bytes that never reached the disk
/// could then still be in the page cache, so even a complete check would not notice their loss.
fn sync(disk: &dyn Disk, file: &dyn DiskFile, path: &Path) -> Result<(), CheckpointError> {
    file.sync_data().map_err(|error| {
        let _ = disk.remove(path); // The first error is the one to report.
        sync_failed(path)(error)
    })
}

/// A received checkpoint that is durable and intact. Its file stays open, so loading it needs no further descriptor.
pub struct Checked {
    file: Arc<dyn DiskFile>,
    path: PathBuf,
    /// The header of the checkpoint.
    pub header: CheckpointHeader,
    /// The size and the hash of the checkpoint.
    pub info: CheckpointInfo,
}

impl Checked {
    /// Makes the received file durable, and checks all of it.
    pub fn open(disk: &dyn Disk, directory: &Path, index: Index, owner: Owner) -> Result<Self, InstallError> {
        let path = part_path(directory, index);
        let file = disk.open(&path).map_err(failed("open", &path))?;
        let (header, info) = check(disk, &*file, &path, index, owner)?;
        Ok(Self { file, path, header, info })
    }

    /// Passes the sessions and records to `on_item`. After an error, the caller must discard those that it has received.
    pub fn load(&self, mut on_item: impl FnMut(Item<'_>)) -> Result<(), InstallError> {
        let loaded = hand_out(&*self.file, self.header.index, |item| item.map(&mut on_item));
        loaded.map_err(|why| InstallError::Damaged { path: self.path.clone(), why })
    }
}

impl fmt::Debug for Checked {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Checked").field("info", &self.info).finish_non_exhaustive()
    }
}

/// Makes a received file durable and checks all of it.
fn check(
    disk: &dyn Disk,
    file: &dyn DiskFile,
    part: &Path,
    index: Index,
    owner: Owner,
) -> Result<(CheckpointHeader, CheckpointInfo), InstallError> {
    sync(disk, file, part)?;
    // The rate has no limit, as the node takes no entries until it has installed the checkpoint.
    let checked = verify_on_device(file, index, |_| {});
    let (header, info) = checked.map_err(|why| InstallError::Damaged { path: part.to_owned(), why })?;
    owner.check(part, &header, &info)?;
    Ok((header, info))
}

/// Gives the received checkpoint its final name, and removes all older checkpoints. Both changes are durable
/// when this returns. The caller must have checked the complete file before.
pub(crate) fn install(disk: &dyn Disk, directory: &Path, index: Index) -> Result<(), CheckpointError> {
    let (part, path) = (part_path(directory, index), path(directory, index));
    disk.rename(&part, &path).map_err(failed("rename", &part))?;
    if !is_on(Mutant::CheckpointNameNotSynced) {
        disk.sync_directory(directory).map_err(sync_failed(directory))?;
    }
    remove_before(disk, directory, index)
}

/// [Installs](install) a partly received checkpoint if its file is complete and intact, and newer than all
/// checkpoints of this node. Returns its index if it was installed. An incomplete file remains, because its
/// transfer may continue. A file that cannot be opened is removed, because the leader can send it again.
pub(crate) fn install_if_intact(
    disk: &dyn Disk,
    directory: &Path,
    owner: Owner,
) -> Result<Option<Index>, CheckpointError> {
    let newest = list(disk, directory)?.pop().unwrap_or(0);
    let Some(index) = parts(disk, directory)?.into_iter().max().filter(|index| *index > newest) else {
        return Ok(None);
    };
    let part = part_path(directory, index);
    let file = match disk.open(&part) {
        Err(error) if !is_shortage(&error) => {
            tracing::warn!(
                "cannot open the received checkpoint {}, so it is removed, and the leader sends it again: \
                 {error}",
                part.display()
            );
            let _ = disk.remove(&part); // If this fails as well, the next transfer reports it.
            return Ok(None);
        }
        file => file.map_err(failed("open", &part))?,
    };
    match check(disk, &*file, &part, index, owner) {
        Ok(_) => install(disk, directory, index).map(|()| Some(index)),
        Err(InstallError::Damaged { .. }) => Ok(None),
        Err(InstallError::Checkpoint(error)) => Err(error),
    }
}

/// Finds a checkpoint that was received in full, but is not [installed](install) yet. Returns its index.
/// Changes nothing.
pub(crate) fn find_intact(disk: &dyn Disk, directory: &Path) -> Option<Index> {
    let index = parts(disk, directory).ok()?.into_iter().max()?;
    let file = disk.open_read(&part_path(directory, index)).ok()?;
    Reader::open(&*file, index).and_then(Reader::check).is_ok().then_some(index)
}

/// Removes a received file.
pub fn discard(disk: &dyn Disk, directory: &Path, index: Index) -> Result<(), CheckpointError> {
    let part = part_path(directory, index);
    disk.remove(&part).map_err(failed("remove", &part))
}

#[cfg(test)]
mod tests;
