//! Where the files of a backup go: to a directory, or into a tar file.

use std::io::{self, Read, Write};
use std::path::Path;

use tar::{Builder, EntryType, Header};

use crate::storage::directory::{
    BACKUP, BACKUP_TEMPORARY, CHECKPOINT, LOG, create_durably, failed, is_own_file,
};
use crate::storage::disk::Disk;
use crate::tools::offline::{Manifest, OfflineError};

/// The maximum number of bytes that are copied at once.
const PIECE_BYTES: u64 = 1 << 20;

pub(in crate::tools::offline) trait Target {
    /// Adds a file, by its path within the backup.
    fn put(&mut self, name: &Path, length: u64, content: &mut dyn Read) -> Result<(), OfflineError>;

    /// Takes back the checkpoint and the log for another attempt. Returns false if it is too late for that.
    fn clear(&mut self) -> Result<bool, OfflineError>;

    /// Completes the backup.
    fn finish(&mut self, manifest: &Manifest) -> Result<(), OfflineError>;
}

pub(in crate::tools::offline) struct Directory<'a> {
    disk: &'a dyn Disk,
    path: &'a Path,
}

impl<'a> Directory<'a> {
    pub(in crate::tools::offline) fn create(
        disk: &'a dyn Disk,
        path: &'a Path,
    ) -> Result<Self, OfflineError> {
        create_durably(disk, path)?;
        for part in [CHECKPOINT, LOG].map(|name| path.join(name)) {
            disk.create_directory(&part).map_err(failed("create", &part))?;
        }
        // This file marks the backup as unfinished. At the end it gets the manifest, and is renamed.
        let sign = path.join(BACKUP_TEMPORARY);
        disk.create(&sign).map_err(failed("create", &sign))?;
        disk.sync_directory(path).map_err(failed("sync", path))?;
        Ok(Self { disk, path })
    }
}

impl Target for Directory<'_> {
    fn put(&mut self, name: &Path, length: u64, content: &mut dyn Read) -> Result<(), OfflineError> {
        let path = self.path.join(name);
        // The disk may be that of the node, which must not be filled in vain.
        if self.disk.free_bytes(self.path).is_ok_and(|free| free < length) {
            return Err(failed("write", &path)(rustix::io::Errno::NOSPC.into()).into());
        }
        let file = self.disk.create(&path).map_err(failed("create", &path))?;
        let mut piece = vec![0; length.min(PIECE_BYTES) as usize];
        for offset in (0..length).step_by(PIECE_BYTES as usize) {
            let piece = &mut piece[..(length - offset).min(PIECE_BYTES) as usize];
            content.read_exact(piece).map_err(failed("read", name))?;
            file.write_all_at(piece, offset).map_err(failed("write", &path))?;
        }
        file.sync_data().map_err(failed("sync", &path))?;
        // Older backups are removed after a check of this one, which must therefore read from the device.
        file.evict_cache();
        Ok(())
    }

    fn clear(&mut self) -> Result<bool, OfflineError> {
        for part in [CHECKPOINT, LOG] {
            let directory = self.path.join(part);
            let names = self.disk.list(&directory).map_err(failed("list", &directory))?;
            for name in names.iter().filter(|name| is_own_file(part, name)) {
                let path = directory.join(name);
                self.disk.remove(&path).map_err(failed("remove", &path))?;
            }
        }
        Ok(true)
    }

    fn finish(&mut self, manifest: &Manifest) -> Result<(), OfflineError> {
        for directory in [&self.path.join(CHECKPOINT), &self.path.join(LOG), self.path] {
            self.disk.sync_directory(directory).map_err(failed("sync", directory))?;
        }
        manifest.verify_checkpoint(self.disk, self.path)?;
        manifest.store(self.disk, self.path)?;
        let path = self.path.join(BACKUP);
        self.disk.open_read(&path).map_err(failed("open", &path))?.evict_cache();
        Ok(())
    }
}

/// A tar file that unpacks to the files of a backup. The manifest comes last, so a part of it is no backup.
pub(in crate::tools::offline) struct Stream<'a> {
    tar: Builder<&'a mut dyn Write>,
    unix_seconds: u64,
    has_data: bool,
}

impl<'a> Stream<'a> {
    pub(in crate::tools::offline) fn begin(
        out: &'a mut dyn Write,
        unix_seconds: u64,
    ) -> Result<Self, OfflineError> {
        let mut stream = Self { tar: Builder::new(out), unix_seconds, has_data: false };
        [CHECKPOINT, LOG].into_iter().try_for_each(|part| stream.put_directory(part))?;
        Ok(stream)
    }

    pub(in crate::tools::offline) fn put_directory(&mut self, name: &str) -> Result<(), OfflineError> {
        self.append(EntryType::Directory, name.as_ref(), 0, &mut io::empty())
    }

    fn append(
        &mut self,
        kind: EntryType,
        name: &Path,
        length: u64,
        content: &mut dyn Read,
    ) -> Result<(), OfflineError> {
        // Unlike ustar, this form has room for a size of 8 GiB or more.
        let mut header = Header::new_gnu();
        header.set_entry_type(kind);
        header.set_mode(if kind.is_dir() { 0o700 } else { 0o600 });
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(self.unix_seconds);
        header.set_size(length);
        self.tar.append_data(&mut header, name, content).map_err(incomplete)
    }
}

impl Target for Stream<'_> {
    fn put(&mut self, name: &Path, length: u64, content: &mut dyn Read) -> Result<(), OfflineError> {
        self.has_data |= name.starts_with(CHECKPOINT) || name.starts_with(LOG);
        self.append(EntryType::Regular, name, length, content)
    }

    fn clear(&mut self) -> Result<bool, OfflineError> {
        Ok(!self.has_data)
    }

    fn finish(&mut self, manifest: &Manifest) -> Result<(), OfflineError> {
        let bytes = manifest.encode();
        self.put(BACKUP.as_ref(), bytes.len() as u64, &mut &bytes[..])?;
        self.tar.finish().and_then(|()| self.tar.get_mut().flush()).map_err(incomplete)
    }
}

/// The error for a tar file that could not be written completely. Here, even a closed pipe is a failure.
fn incomplete(error: io::Error) -> OfflineError {
    OfflineError::Damaged(format!("the tar file is incomplete: {error}"))
}
