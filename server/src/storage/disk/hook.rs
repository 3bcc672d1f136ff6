//! Disks that pass all calls on to another disk, and do something of their own around them.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::{Disk, DiskFile, FileId};

/// A call of a [`Disk`] or of a [`DiskFile`].
#[derive(Clone, Copy)]
#[non_exhaustive]
#[allow(missing_docs, reason = "each is named after its method")]
pub enum Call<'a> {
    Create,
    Open,
    /// A renaming, with the new name.
    Rename(&'a Path),
    Remove,
    CreateDirectory,
    SyncDirectory,
    Lock,
    /// Any call that only reads.
    Read,
    /// A write to a file, with the offset at which it ends.
    Write(&'a dyn DiskFile, u64),
    Sync,
    SetLength(&'a dyn DiskFile, u64),
    Allocate(&'a dyn DiskFile, u64),
}

/// Makes a type a [`Disk`] that wraps another one. Each open file keeps a clone of the hook.
pub trait Hook: Clone + fmt::Debug + Send + Sync + 'static {
    /// Whether syncs are passed on. Tests that cut no power need not wait for them.
    const SYNCS: bool = true;

    /// The disk that gets the calls.
    fn inner(&self) -> &dyn Disk;

    /// Handles a call for the file or directory at `path`. `pass` passes it on.
    fn around<T>(&self, call: Call<'_>, path: &Path, pass: impl FnMut() -> io::Result<T>) -> io::Result<T>;
}

struct HookedFile<H> {
    hook: H,
    path: PathBuf,
    file: Arc<dyn DiskFile>,
    /// Whether each write is a sync, too. The hook then sees both calls.
    is_direct: bool,
}

fn open(
    hook: &impl Hook,
    call: Call<'_>,
    path: &Path,
    open: impl Fn(&dyn Disk, &Path) -> io::Result<Arc<dyn DiskFile>>,
) -> io::Result<Arc<dyn DiskFile>> {
    let file = hook.around(call, path, || open(hook.inner(), path))?;
    Ok(Arc::new(HookedFile { hook: hook.clone(), path: path.to_owned(), file, is_direct: false }))
}

impl<H: Hook> Disk for H {
    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        open(self, Call::Create, path, |disk, path| disk.create(path))
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        open(self, Call::Open, path, |disk, path| disk.open(path))
    }

    fn open_read(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        open(self, Call::Read, path, |disk, path| disk.open_read(path))
    }

    fn open_direct(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        if !H::SYNCS {
            return Err(io::ErrorKind::Unsupported.into());
        }
        let file = self.inner().open_direct(path)?;
        Ok(Arc::new(HookedFile { hook: self.clone(), path: path.to_owned(), file, is_direct: true }))
    }

    fn lock(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        open(self, Call::Lock, path, |disk, path| disk.lock(path))
    }

    fn lock_shared(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        open(self, Call::Lock, path, |disk, path| disk.lock_shared(path))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.around(Call::Rename(to), from, || self.inner().rename(from, to))
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.around(Call::Remove, path, || self.inner().remove(path))
    }

    fn remove_directory(&self, path: &Path) -> io::Result<()> {
        self.around(Call::Remove, path, || self.inner().remove_directory(path))
    }

    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        self.around(Call::Read, path, || self.inner().list(path))
    }

    fn create_directory(&self, path: &Path) -> io::Result<()> {
        self.around(Call::CreateDirectory, path, || self.inner().create_directory(path))
    }

    fn file_id(&self, path: &Path) -> io::Result<Option<FileId>> {
        self.around(Call::Read, path, || self.inner().file_id(path))
    }

    fn free_bytes(&self, directory: &Path) -> io::Result<u64> {
        self.inner().free_bytes(directory)
    }

    fn shares_space(&self, first: &Path, second: &Path) -> bool {
        self.inner().shares_space(first, second)
    }

    fn sync_directory(&self, path: &Path) -> io::Result<()> {
        let sync = || if H::SYNCS { self.inner().sync_directory(path) } else { Ok(()) };
        self.around(Call::SyncDirectory, path, sync)
    }
}

impl<H: Hook> DiskFile for HookedFile<H> {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.hook.around(Call::Read, &self.path, || self.file.read_at(buffer, offset))
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<usize> {
        let call = Call::Write(&*self.file, offset + bytes.len() as u64);
        let written = self.hook.around(call, &self.path, || self.file.write_at(bytes, offset))?;
        if self.is_direct {
            self.hook.around(Call::Sync, &self.path, || Ok(()))?;
        }
        Ok(written)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.hook.around(Call::Sync, &self.path, || if H::SYNCS { self.file.sync_data() } else { Ok(()) })
    }

    fn length(&self) -> io::Result<u64> {
        self.hook.around(Call::Read, &self.path, || self.file.length())
    }

    fn links(&self) -> io::Result<u64> {
        self.file.links()
    }

    fn evict_cache(&self) {
        self.file.evict_cache();
    }

    fn set_length(&self, length: u64) -> io::Result<()> {
        self.hook.around(Call::SetLength(&*self.file, length), &self.path, || self.file.set_length(length))
    }

    fn allocate(&self, length: u64) -> io::Result<()> {
        self.hook.around(Call::Allocate(&*self.file, length), &self.path, || self.file.allocate(length))
    }
}
