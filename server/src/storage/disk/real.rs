//! The machine's own file system.
//!
//! On some file systems (tmpfs, FUSE, NFS), a signal may interrupt any call, which must then be repeated. The
//! standard library repeats some calls by itself, and this module repeats the others.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use rustix::fs::{FallocateFlags, FlockOperation, fallocate, flock};
use rustix::io::{Errno, pread, pwrite, retry_on_intr};

use super::{Disk, DiskFile, FileId, is_shortage, pool};

/// The maximum time for which the sync of a directory waits for a free file descriptor.
const DESCRIPTOR_PATIENCE: Duration = Duration::from_secs(5);
const DESCRIPTOR_RETRY: Duration = Duration::from_millis(10);

/// The unit of `st_blocks`, on every file system.
const STAT_BLOCK_BYTES: u64 = 512;

/// The machine's own file system. Only the account of this process has access to the files and directories that
/// it creates, because they hold all keys and values.
#[derive(Clone, Copy, Debug, Default)]
pub struct RealDisk;

impl Disk for RealDisk {
    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(private_file().create_new(true).open(path)?))
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(private_file().open(path)?))
    }

    fn open_read(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(File::open(path)?))
    }

    #[cfg(target_os = "linux")]
    fn open_direct(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(direct_file(path)?))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        change_name(|| fs::rename(from, to))
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        change_name(|| fs::remove_file(path))
    }

    fn remove_directory(&self, path: &Path) -> io::Result<()> {
        change_name(|| fs::remove_dir_all(path))?;
        // After a failure, the space only comes later.
        #[cfg(target_os = "linux")]
        let _ = path.parent().map(pool::release_space);
        Ok(())
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<String>> {
        retry_if_interrupted(|| {
            let mut names = fs::read_dir(directory)?
                .filter_map(|entry| entry.map(|entry| entry.file_name().into_string().ok()).transpose())
                .collect::<io::Result<Vec<_>>>()?;
            names.sort_unstable();
            Ok(names)
        })
    }

    fn create_directory(&self, path: &Path) -> io::Result<()> {
        change_name(|| DirBuilder::new().recursive(true).mode(0o700).create(path))
    }

    fn sync_directory(&self, path: &Path) -> io::Result<()> {
        open_directory(path)?.sync_all()
    }

    fn lock(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        let file = private_file().create(true).truncate(false).open(path)?;
        retry_on_intr(|| flock(&file, FlockOperation::NonBlockingLockExclusive))?;
        Ok(Arc::new(Locked(file)))
    }

    fn lock_shared(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        let file = File::open(path)?;
        retry_on_intr(|| flock(&file, FlockOperation::NonBlockingLockShared))?;
        Ok(Arc::new(Locked(file)))
    }

    fn file_id(&self, path: &Path) -> io::Result<Option<FileId>> {
        let file = retry_if_interrupted(|| fs::metadata(path))?;
        Ok(Some(FileId { device: file.dev(), inode: file.ino() }))
    }

    fn free_bytes(&self, directory: &Path) -> io::Result<u64> {
        match retry_on_intr(|| rustix::fs::statvfs(directory))? {
            // ramfs, a tmpfs without a limit, and some FUSE file systems report only zeros.
            statistics if statistics.f_blocks == 0 => Err(io::ErrorKind::Unsupported.into()),
            statistics => Ok(statistics.f_bavail.saturating_mul(statistics.f_frsize)),
        }
    }

    fn shares_space(&self, first: &Path, second: &Path) -> bool {
        pool::is_shared(first, second).unwrap_or(false)
    }
}

/// The options that open a file for reading and writing, and make it private if it is new.
fn private_file() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.read(true).write(true).mode(0o600);
    options
}

/// Opens a file for direct writes, each of which returns as if `fdatasync` had followed it (open(2)).
///
/// Others read the same file through the page cache, which must then not keep what a write has replaced. Only ext4
/// and XFS are trusted with that: btrfs got it wrong until 2025.
#[cfg(target_os = "linux")]
fn direct_file(path: &Path) -> io::Result<File> {
    // These numbers are from statfs(2).
    const EXT4: u32 = 0xEF53;
    const XFS: u32 = 0x5846_5342;
    if ![EXT4, XFS].contains(&(rustix::fs::statfs(path)?.f_type as u32)) || !bypasses_cache(path)? {
        return Err(io::ErrorKind::Unsupported.into());
    }
    private_file().custom_flags(libc::O_DIRECT | libc::O_DSYNC).open(path)
}

/// Whether `O_DIRECT` has an effect on a file. ext4 accepts the flag, but silently uses the page cache for encrypted
/// or journalled data. Linux tells this since 6.1 (statx(2)). Before, only encryption shows. That is enough, as a
/// failed write to the journal stops the whole file system.
#[cfg(target_os = "linux")]
fn bypasses_cache(path: &Path) -> io::Result<bool> {
    use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags, statx};
    let file = statx(CWD, path, AtFlags::empty(), StatxFlags::DIOALIGN)?;
    Ok(if file.stx_mask & StatxFlags::DIOALIGN.bits() == 0 {
        !file.stx_attributes.contains(StatxAttributes::ENCRYPTED)
    } else {
        file.stx_dio_offset_align != 0
    })
}

/// Whether every account has some access to a directory. Access for its group is taken to be intended.
pub(crate) fn is_open_to_all(directory: &Path) -> bool {
    fs::metadata(directory).is_ok_and(|directory| directory.mode() & 0o007 != 0)
}

/// Calls a function that changes nothing, and repeats the call if a signal interrupts it.
fn retry_if_interrupted<T>(mut call: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    loop {
        match call() {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            done => return done,
        }
    }
}

/// Creates, renames or removes a name, and repeats the call if a signal interrupts it. The interrupted call
/// may have succeeded. The repeated call then does not find the old name, and this counts as success.
fn change_name(mut change: impl FnMut() -> io::Result<()>) -> io::Result<()> {
    let mut was_interrupted = false;
    loop {
        match change() {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => was_interrupted = true,
            Err(error) if error.kind() == io::ErrorKind::NotFound && was_interrupted => return Ok(()),
            changed => return changed,
        }
    }
}

/// Opens a directory to sync it. If client connections use all file descriptors, this waits for a free one.
/// Otherwise the sync would fail, and the node would have to stop.
fn open_directory(path: &Path) -> io::Result<File> {
    let deadline = Instant::now() + DESCRIPTOR_PATIENCE;
    loop {
        match File::open(path) {
            Err(error) if is_shortage(&error) && Instant::now() < deadline => {
                thread::sleep(DESCRIPTOR_RETRY);
            }
            other => return other,
        }
    }
}

/// A file with a lock. Closing it is not enough: a child that another thread has just forked would keep the lock
/// until its `exec` (flock(2)).
struct Locked(File);

impl Drop for Locked {
    fn drop(&mut self) {
        // After an error, the lock still ends with the last descriptor.
        let _ = flock(&self.0, FlockOperation::Unlock);
    }
}

impl DiskFile for Locked {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        DiskFile::read_at(&self.0, buffer, offset)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<usize> {
        DiskFile::write_at(&self.0, bytes, offset)
    }

    fn sync_data(&self) -> io::Result<()> {
        DiskFile::sync_data(&self.0)
    }

    fn length(&self) -> io::Result<u64> {
        DiskFile::length(&self.0)
    }

    fn set_length(&self, length: u64) -> io::Result<()> {
        DiskFile::set_length(&self.0, length)
    }

    fn allocate(&self, length: u64) -> io::Result<()> {
        DiskFile::allocate(&self.0, length)
    }

    fn links(&self) -> io::Result<u64> {
        DiskFile::links(&self.0)
    }

    fn evict_cache(&self) {
        self.0.evict_cache();
    }
}

impl DiskFile for File {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        Ok(retry_on_intr(|| pread(self, &mut *buffer, offset))?)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<usize> {
        Ok(retry_on_intr(|| pwrite(self, bytes, offset))?)
    }

    fn sync_data(&self) -> io::Result<()> {
        File::sync_data(self)
    }

    fn length(&self) -> io::Result<u64> {
        Ok(retry_if_interrupted(|| self.metadata())?.len())
    }

    fn links(&self) -> io::Result<u64> {
        Ok(retry_if_interrupted(|| self.metadata())?.nlink())
    }

    /// Linux keeps the pages that are dirty, or that a process has mapped. It also keeps partial pages of a range, so
    /// the range has no end (posix_fadvise(2)). macOS lacks this call.
    #[cfg(target_os = "linux")]
    fn evict_cache(&self) {
        // This fails only if the kernel lacks or forbids the call. A full disk must be able to recover there, too.
        let _ = rustix::fs::fadvise(self, 0, None, rustix::fs::Advice::DontNeed);
    }

    fn set_length(&self, length: u64) -> io::Result<()> {
        self.set_len(length)
    }

    fn allocate(&self, length: u64) -> io::Result<()> {
        // On macOS, the call would reserve the whole length once more (`F_PEOFPOSMODE` in fcntl(2)).
        let file = retry_if_interrupted(|| self.metadata())?;
        if file.len() >= length && file.blocks() * STAT_BLOCK_BYTES >= file.len() {
            return Ok(());
        }
        match retry_on_intr(|| fallocate(self, FallocateFlags::empty(), 0, length)) {
            // This file system cannot reserve space. So a later write may still fail because the disk is
            // full.
            Err(Errno::NOTSUP | Errno::NOSYS) => self.set_len(length),
            other => Ok(other?),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[cfg(target_os = "linux")]
    #[test]
    fn a_direct_file_syncs_the_data_of_each_write_but_not_its_times() {
        let named = tempfile::NamedTempFile::new().unwrap();
        match direct_file(named.path()) {
            Ok(file) => {
                let flags = rustix::fs::fcntl_getfl(file).unwrap().bits().cast_signed();
                assert_eq!(flags & (libc::O_DIRECT | libc::O_SYNC), libc::O_DIRECT | libc::O_DSYNC);
            }
            Err(error) => assert_eq!(error.kind(), io::ErrorKind::Unsupported),
        }
    }

    #[test]
    fn a_file_is_allocated_only_if_it_lacks_blocks() {
        let (file, path) = tempfile::NamedTempFile::new().unwrap().into_parts();
        // Every attempt to allocate fails through this handle.
        let read_only = File::open(&path).unwrap();
        file.set_len(1 << 20).unwrap();
        assert!(read_only.allocate(1 << 20).is_err(), "the file has a hole");
        file.allocate(1 << 20).unwrap();
        read_only.allocate(1 << 20).unwrap();
        assert!(read_only.allocate(2 << 20).is_err());
    }

    #[test]
    fn a_look_at_a_file_that_a_signal_has_interrupted_is_repeated() {
        use io::ErrorKind::{Interrupted, NotFound};
        let mut results = [Err(Interrupted), Err(Interrupted), Ok(7), Err(NotFound)].into_iter();
        let mut look = || retry_if_interrupted(|| Ok(results.next().unwrap()?)).map_err(|error| error.kind());
        assert_eq!([look(), look()], [Ok(7), Err(NotFound)]);
    }

    #[test]
    fn a_change_of_names_that_a_signal_has_interrupted_is_repeated() {
        use io::ErrorKind::{Interrupted, NotFound, PermissionDenied};
        let change = |results: &[Result<(), io::ErrorKind>]| {
            let mut results = results.iter();
            let changed = change_name(|| Ok((*results.next().unwrap())?));
            assert!(results.next().is_none(), "it is done as often as needed");
            changed.map_err(|error| error.kind())
        };
        assert_eq!(change(&[Err(Interrupted), Err(Interrupted), Ok(())]), Ok(()));
        assert_eq!(change(&[Err(Interrupted), Err(NotFound)]), Ok(()), "the first try was successful");
        assert_eq!(change(&[Err(NotFound)]), Err(NotFound));
        assert_eq!(change(&[Err(Interrupted), Err(PermissionDenied)]), Err(PermissionDenied));
    }

    #[test]
    fn a_lock_ends_although_a_copy_of_its_descriptor_is_still_open() {
        let (file, path) = tempfile::NamedTempFile::new().unwrap().into_parts();
        flock(&file, FlockOperation::LockExclusive).unwrap();
        let locked = Locked(file.try_clone().unwrap());
        assert!(RealDisk.lock(&path).is_err());
        drop(locked);
        assert!(RealDisk.lock(&path).is_ok());
    }
}
