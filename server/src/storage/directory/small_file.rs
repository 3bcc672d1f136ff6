//! The format of small files that are read and replaced as a whole.
//!
//! ```text
//!  0   8   magic                            the layout up to byte 20 is the same in every version
//!  8   4   version        u32 LE
//! 12   4   length         u32 LE   of the payload
//! 16   4   CRC-32C        u32 LE   of bytes 0 to 15 and the payload
//! 20   …   payload        the file ends with it
//! ```
//!
//! A small file is written under a temporary name, synced and renamed, and then the directory is synced. So a
//! file with its final name is complete, and only the disk can have damaged it later. If a file with the
//! temporary name exists, it is overwritten, because that needs no new disk space. If the disk cannot read
//! that file, it is removed and created again: the system would have to read a block before it could
//! overwrite only a part of it.
//!
//! If there are two copies of a small file, each may also be overwritten in place. That needs no new disk
//! space, but a crash may damage the copy that is being written.

use std::io;
use std::path::Path;

use crate::storage::disk::{Disk, DiskFile, is_unreadable};

use super::error::{DirectoryError, SYNC, WRITE, failed};

/// The size of everything before the payload in bytes.
pub(super) const HEADER_BYTES: usize = 20;

/// The size of a disk block in bytes, on nearly all file systems.
const BLOCK_BYTES: usize = 4096;

/// The properties of one kind of small file.
pub(crate) struct SmallFile {
    /// The first bytes of the file, which identify its kind.
    pub(crate) magic: [u8; 8],
    /// The format version that is written, and the newest one that is read.
    pub(crate) version: u32,
    /// The maximum size of the payload in bytes.
    pub(crate) payload_bytes_max: usize,
    /// The name of the file.
    pub(crate) name: &'static str,
    /// The temporary name of the file, which it has until it is complete.
    pub(crate) temporary: &'static str,
    /// The error text for a file that does not begin with `magic`.
    pub(crate) not_one: &'static str,
}

impl SmallFile {
    /// Reads the small file in a directory, and returns its payload. Only `version` is accepted.
    pub(crate) fn load(&self, disk: &dyn Disk, directory: &Path) -> Result<Vec<u8>, DirectoryError> {
        self.load_since(self.version, disk, directory).map(|(_, payload)| payload)
    }

    /// Reads the small file in a directory, and returns its format version and its payload. Accepts the
    /// versions from `oldest` to `version`.
    pub(crate) fn load_since(
        &self,
        oldest: u32,
        disk: &dyn Disk,
        directory: &Path,
    ) -> Result<(u32, Vec<u8>), DirectoryError> {
        let path = directory.join(self.name);
        let damaged = |why| DirectoryError::Damaged { path: path.clone(), why };
        let file = disk.open_read(&path).map_err(failed("open", &path))?;
        let length = file.length().map_err(failed("read", &path))?;
        let bytes_max = HEADER_BYTES + self.payload_bytes_max;
        if !(HEADER_BYTES as u64..=bytes_max as u64).contains(&length) {
            return Err(damaged("its length is impossible"));
        }
        let mut bytes = file.read_all(bytes_max).map_err(failed("read", &path))?;
        let version = self.check(&bytes).map_err(damaged)?;
        let supported = self.version;
        if version > supported {
            return Err(DirectoryError::NewerVersion { path, version, supported });
        }
        if version < oldest {
            return Err(DirectoryError::OlderVersion { path, version, supported: oldest });
        }
        bytes.drain(..HEADER_BYTES);
        Ok((version, bytes))
    }

    /// Durably replaces the small file in a directory by a new one with this payload.
    pub(crate) fn store(
        &self,
        disk: &dyn Disk,
        directory: &Path,
        payload: &[u8],
    ) -> Result<(), DirectoryError> {
        replace_file(disk, directory, [self.temporary, self.name], &self.encode(payload))
    }

    /// Durably overwrites the small file in a directory in place, with this payload.
    pub(crate) fn overwrite(
        &self,
        disk: &dyn Disk,
        directory: &Path,
        payload: &[u8],
    ) -> Result<(), DirectoryError> {
        let path = directory.join(self.name);
        let file = disk.open(&path).map_err(failed("open", &path))?;
        write(&*file, &path, &self.encode(payload))
    }

    pub(crate) fn encode(&self, payload: &[u8]) -> Vec<u8> {
        debug_assert!(payload.len() <= self.payload_bytes_max);
        let mut bytes = Vec::with_capacity(HEADER_BYTES + payload.len());
        bytes.extend_from_slice(&self.magic);
        bytes.extend_from_slice(&self.version.to_le_bytes());
        bytes.extend_from_slice(&(payload.len() as u32).to_le_bytes());
        let checksum = crc32c::crc32c_append(crc32c::crc32c(&bytes), payload);
        bytes.extend_from_slice(&checksum.to_le_bytes());
        bytes.extend_from_slice(payload);
        bytes
    }

    /// Checks the bytes of a small file, and returns its format version.
    fn check(&self, bytes: &[u8]) -> Result<u32, &'static str> {
        let Some((header, payload)) = bytes.split_first_chunk::<HEADER_BYTES>() else {
            return Err("its length is impossible");
        };
        let word =
            |at: usize| u32::from_le_bytes([header[at], header[at + 1], header[at + 2], header[at + 3]]);
        if header[..8] != self.magic {
            return Err(self.not_one);
        }
        if word(12) as usize != payload.len() {
            return Err("its length differs from the length in its header");
        }
        if crc32c::crc32c_append(crc32c::crc32c(&header[..16]), payload) != word(16) {
            return Err("its checksum is wrong");
        }
        Ok(word(8))
    }
}

/// Durably overwrites the first block of a file with these bytes, followed by zeros. This needs no new disk
/// space. It also works if the disk cannot read the block, because the system need not read a block that is
/// overwritten completely. The caller must set the file's length afterwards.
pub(super) fn overwrite_block(disk: &dyn Disk, path: &Path, bytes: &[u8]) -> Result<(), DirectoryError> {
    let mut block = [0; BLOCK_BYTES];
    block[..bytes.len()].copy_from_slice(bytes);
    write(&*disk.open(path).map_err(failed("open", path))?, path, &block)
}

/// Durably replaces a file in a directory by a new one with these bytes. `names` are the temporary and the
/// final name of the new file. The old file remains until the new one is durable.
pub(crate) fn replace_file(
    disk: &dyn Disk,
    directory: &Path,
    names: [&str; 2],
    bytes: &[u8],
) -> Result<(), DirectoryError> {
    let [temporary, path] = names.map(|name| directory.join(name));
    write_temporary(disk, &temporary, bytes)?;
    disk.rename(&temporary, &path).map_err(failed("rename", &temporary))?;
    disk.sync_directory(directory).map_err(failed(SYNC, directory))
}

fn write_temporary(disk: &dyn Disk, path: &Path, bytes: &[u8]) -> Result<(), DirectoryError> {
    let file = disk.create(path).or_else(|not_created| match disk.open(path) {
        // `create` has failed only because the file exists. The error of `open` tells the real cause, for
        // example a lack of file descriptors.
        Err(not_opened) if not_created.kind() == io::ErrorKind::AlreadyExists => Err(not_opened),
        opened => opened.map_err(|_| not_created),
    });
    let file = file.map_err(failed("create", path))?;
    match write(&*file, path, bytes) {
        Err(DirectoryError::Io { doing: WRITE, source, .. }) if is_unreadable(&source) => {
            drop(file); // The disk frees the space of the old file only after the file is closed.
            disk.remove(path).map_err(failed("remove", path))?;
            let file = disk.create(path).map_err(failed("create", path))?;
            write(&*file, path, bytes)
        }
        written => written,
    }
}

/// Durably writes these bytes to a file, and removes any bytes after them.
pub(super) fn write(file: &dyn DiskFile, path: &Path, bytes: &[u8]) -> Result<(), DirectoryError> {
    write_unsynced(file, path, bytes)?;
    file.sync_data().map_err(failed(SYNC, path))
}

/// Like [`write()`], but a crash may lose or damage the bytes.
pub(super) fn write_unsynced(file: &dyn DiskFile, path: &Path, bytes: &[u8]) -> Result<(), DirectoryError> {
    file.write_all_at(bytes, 0).map_err(failed(WRITE, path))?;
    if file.length().map_err(failed("read", path))? > bytes.len() as u64 {
        file.set_length(bytes.len() as u64).map_err(failed("truncate", path))?;
    }
    Ok(())
}
