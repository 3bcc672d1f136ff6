//! The file system as the server uses it.
//!
//! A node's files and backups are used only through the traits [`Disk`] and [`DiskFile`]. So the same code runs
//! on the [real](RealDisk) disk, on a [slow](DelayedDisk) one, and in tests on a simulated disk that tears
//! writes, loses data and fails. A change of a file becomes durable only through a later sync:
//!
//! | change | durable after |
//! |---|---|
//! | bytes written to a file | [`DiskFile::sync_data`] |
//! | bytes written to a [direct](Disk::open_direct) file | the write itself |
//! | a file's new length | [`DiskFile::sync_data`] |
//! | a name created, renamed or removed | [`Disk::sync_directory`] of its directory |
//!
//! After a failed sync, the node stops. It must not simply sync the file again: the kernel reports the error
//! only once, so the second sync could succeed although data is lost.
//!
//! If space or another resource [runs out](is_shortage), the operation had no effect, and the caller may try
//! it again. A sync is the exception: if it reports a lack of space, it counts as a failed sync. This happens
//! on NFS and other file systems that allocate space only after the write. Some earlier writes are lost then,
//! and the error does not say which.

#[cfg(test)]
pub(crate) mod bounded;
mod cut;
mod delayed;
mod hook;
mod pool;
mod real;
#[cfg(test)]
pub(crate) mod simulated;

use std::fmt;
use std::io;
use std::path::Path;
use std::sync::Arc;

pub(crate) use cut::{Cut, CutDisk};
pub use delayed::{DelayedDisk, SyncDelay};
#[doc(hidden)] // Only for the tests of this crate.
pub use hook::{Call, Hook};
pub use real::RealDisk;
pub(crate) use real::is_open_to_all;

/// Identifies a file, independently of its name, as long as the file exists.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FileId {
    /// The file system's device.
    pub device: u64,
    /// The file's inode number on `device`.
    pub inode: u64,
}

/// A file system.
pub trait Disk: fmt::Debug + Send + Sync + 'static {
    /// Creates a file and opens it for reading and writing. Returns an error if the file exists.
    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>>;

    /// Opens an existing file for reading and writing.
    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>>;

    /// Opens an existing file for reading only. This is for a directory that another process may be using.
    fn open_read(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        self.open(path)
    }

    /// Opens an existing file for reads and writes that bypass the page cache. Writes are durable when they return.
    /// Their offset, length and address in memory must be multiples of 4096. Returns an error if this disk has no
    /// such writes: the caller then writes and syncs as usual.
    fn open_direct(&self, _path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Renames a file, and replaces any file that has the new name.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Removes a file.
    fn remove(&self, path: &Path) -> io::Result<()>;

    /// Removes a directory with everything in it. Only scheduled backups and restores in place need this, so a
    /// disk need not implement it.
    fn remove_directory(&self, _path: &Path) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// The names in a directory, sorted. Names that are not UTF-8 are left out, because this program creates
    /// no such names.
    fn list(&self, directory: &Path) -> io::Result<Vec<String>>;

    /// Creates a directory and its missing parents. If the directory exists, nothing happens.
    fn create_directory(&self, path: &Path) -> io::Result<()>;

    /// Makes all names durable that were created, renamed or removed in a directory.
    fn sync_directory(&self, path: &Path) -> io::Result<()>;

    /// Takes the exclusive lock on a file, and creates the file if it does not exist. The lock is held until
    /// the returned file is dropped or the process ends. Returns `ErrorKind::WouldBlock` if another process
    /// holds a lock.
    fn lock(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>>;

    /// Takes a shared lock on an existing file, without changing the file. Returns `ErrorKind::WouldBlock` if
    /// another process holds the [exclusive](Self::lock) lock.
    fn lock_shared(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        self.open_read(path)?;
        self.lock(path)
    }

    /// Identifies the file that has this name now. Returns `None` if this disk has no inode numbers.
    fn file_id(&self, _path: &Path) -> io::Result<Option<FileId>> {
        Ok(None)
    }

    /// The bytes that are free for this directory, as `df` shows them. Returns an error if this disk does not know.
    fn free_bytes(&self, _directory: &Path) -> io::Result<u64> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Whether files in one of these directories take space from the other. False if this disk does not know.
    fn shares_space(&self, _first: &Path, _second: &Path) -> bool {
        false
    }
}

/// An open file. All methods may be called from several threads.
pub trait DiskFile: Send + Sync {
    /// Reads up to `buffer.len()` bytes, and returns how many. It returns 0 only at the end of the file.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize>;

    /// Writes some or all of `bytes`, and returns how many bytes it has written.
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<usize>;

    /// Makes the file's length and everything written so far durable.
    fn sync_data(&self) -> io::Result<()>;

    /// The file's length in bytes.
    fn length(&self) -> io::Result<u64>;

    /// Truncates the file to `length`, or extends it with zeros.
    fn set_length(&self, length: u64) -> io::Result<()>;

    /// Extends the file with zeros to `length`. If the file system supports it, this also reserves the space,
    /// so that later writes below `length` cannot run out of space.
    fn allocate(&self, length: u64) -> io::Result<()>;

    /// The number of names that the file has.
    fn links(&self) -> io::Result<u64> {
        Ok(1)
    }

    /// Drops the file's synced bytes from the page cache, so that the next reads show what the device has. A
    /// verification needs this if another copy is removed on its result. Does nothing where the system cannot do it.
    fn evict_cache(&self) {}

    /// Writes all of `bytes`. After an error, some of them may have been written.
    fn write_all_at(&self, mut bytes: &[u8], mut offset: u64) -> io::Result<()> {
        while !bytes.is_empty() {
            match self.write_at(bytes, offset) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(written) => {
                    bytes = &bytes[written..];
                    offset += written as u64;
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Fills `buffer` with the bytes from `offset` on. Returns `ErrorKind::UnexpectedEof` if the file ends
    /// too early.
    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let (_, unreadable) = read_readable_at(self, buffer, offset)?;
        unreadable.map_or(Ok(()), Err)
    }

    /// Reads the complete file. Returns an error if it is longer than `bytes_max`.
    fn read_all(&self, bytes_max: usize) -> io::Result<Vec<u8>> {
        let length = self.length()?;
        if length > bytes_max as u64 {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                format!(
                    "the file is damaged, or not from Quorate, which writes at most {bytes_max} bytes: it has \
                     {length}"
                ),
            ));
        }
        let mut bytes = vec![0; length as usize];
        self.read_exact_at(&mut bytes, 0)?;
        Ok(bytes)
    }
}

/// Fills `buffer` with the bytes from `offset` on, but only up to the first sector that the device
/// [cannot read](is_unreadable). Returns the number of bytes read, and the device's error if there is such a
/// sector.
pub(crate) fn read_readable_at(
    file: &(impl DiskFile + ?Sized),
    buffer: &mut [u8],
    offset: u64,
) -> io::Result<(usize, Option<io::Error>)> {
    let mut done = 0;
    while done < buffer.len() {
        match file.read_at(&mut buffer[done..], offset + done as u64) {
            Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Ok(read) => done += read,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) if is_unreadable(&error) => return Ok((done, Some(error))),
            Err(error) => return Err(error),
        }
    }
    Ok((done, None))
}

/// Whether a read failed because the device cannot read the sector (EIO). Only this error means that the data
/// is damaged.
pub(crate) fn is_unreadable(error: &io::Error) -> bool {
    error.raw_os_error() == Some(rustix::io::Errno::IO.raw_os_error())
}

/// Whether an operation failed because space, file descriptors, memory or threads ran out. The data on the
/// disk is intact, and the operation may succeed later.
pub fn is_shortage(error: &io::Error) -> bool {
    use io::ErrorKind::{OutOfMemory, QuotaExceeded, StorageFull, WouldBlock};
    use rustix::io::Errno;
    let of_descriptors = [Errno::MFILE, Errno::NFILE].map(Errno::raw_os_error);
    matches!(error.kind(), StorageFull | QuotaExceeded | OutOfMemory | WouldBlock)
        || error.raw_os_error().is_some_and(|code| of_descriptors.contains(&code))
}

/// Whether an operation failed because the disk is full, or a disk quota is used up. Only in this case does
/// it help to remove files.
pub(crate) fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;

    /// A file of three bytes, on a disk where a signal interrupts every other call.
    #[derive(Default)]
    struct Interrupted(AtomicBool);

    impl Interrupted {
        fn call(&self) -> io::Result<usize> {
            match self.0.fetch_not(Ordering::Relaxed) {
                false => Err(io::ErrorKind::Interrupted.into()),
                true => Ok(1),
            }
        }
    }

    impl DiskFile for Interrupted {
        fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
            buffer[0] = offset as u8;
            self.call()
        }

        fn write_at(&self, _: &[u8], _: u64) -> io::Result<usize> {
            self.call()
        }

        fn sync_data(&self) -> io::Result<()> {
            Ok(())
        }

        fn length(&self) -> io::Result<u64> {
            Ok(3)
        }

        fn set_length(&self, _: u64) -> io::Result<()> {
            Ok(())
        }

        fn allocate(&self, _: u64) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn what_a_signal_has_interrupted_is_repeated() {
        let file = Interrupted::default();
        assert_eq!(file.read_all(3).unwrap(), [0, 1, 2]);
        file.write_all_at(b"abc", 0).unwrap();
    }
}
