//! A disk in memory that simulates crashes and errors, for tests.
//!
//! - `images`: what the disk holds, and what remains of it after a crash.
//! - `contents`: the content of a file, in blocks that copies share.
//! - `faults`: calls that fail, a full disk, sectors that cannot be read, and lost power.
//! - `recording`: records all changes, and repeats them up to any point.
//!
//! # Omissions
//!
//! The simulated disk has no links and no permissions. Locks always succeed, because there is only one
//! process. A removed file can still be read through a handle that was opened before.

mod contents;
mod faults;
mod images;
mod mounted;
mod recording;

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};

use faults::half;
pub(crate) use faults::{Call, Failure, Fault, Room};
use images::parent_of;
pub(crate) use images::{Change, Images, Kept, next_random};
pub(crate) use mounted::Mounted;
pub(crate) use recording::Replay;

use super::{Disk, DiskFile};

/// The size in bytes of a sector, which a disk writes completely or not at all.
const SECTOR_BYTES: usize = 512;

/// The size of a block in bytes. A full disk has no free blocks, but a file can still grow within its last
/// block.
const BLOCK_BYTES: usize = 4096;

/// Identifies a file independently of its name.
type Inode = usize;

#[derive(Debug, Default)]
struct DiskState {
    images: Images,
    inodes: Inode,
    fault: Option<Fault>,
    faults_met: u64,
    calls: BTreeMap<Call, u64>,
    read_bytes: u64,
    recorded: Option<Vec<Change>>,
    /// The number of changes that still succeed before the power is cut; `None` if it is not cut.
    power: Option<u64>,
    room: Room,
    /// The bytes that all files together may take; `None` if the disk is endless, and does not say so.
    size: Option<u64>,
    /// The block that cannot be read, because one of its sectors is lost: its file and its offset in the
    /// file.
    lost: Option<(Inode, usize)>,
    has_direct_writes: bool,
}

impl DiskState {
    fn change(&mut self, change: Change) {
        if let Some(recorded) = &mut self.recorded {
            recorded.push(change.clone());
        }
        self.images.change(change);
    }

    fn inode(&self, path: &Path) -> io::Result<Inode> {
        self.images.live.names.get(path.as_os_str()).copied().ok_or_else(|| io::ErrorKind::NotFound.into())
    }
}

/// A disk in memory.
#[derive(Clone, Debug, Default)]
pub(crate) struct SimDisk(Arc<Mutex<DiskState>>);

struct SimFile {
    disk: SimDisk,
    inode: Inode,
    is_direct: bool,
}

impl SimDisk {
    /// Creates a disk with the given content.
    pub(crate) fn with(images: Images) -> Self {
        let inodes = images.live.inodes().max(images.durable.inodes());
        Self(Arc::new(Mutex::new(DiskState { images, inodes, ..DiskState::default() })))
    }

    /// Lets files be [opened for direct writes](Disk::open_direct).
    pub(crate) fn allow_direct_writes(&self) {
        self.lock_state().has_direct_writes = true;
    }

    fn lock_state(&self) -> MutexGuard<'_, DiskState> {
        self.0.lock().unwrap()
    }

    /// A copy of the disk's content.
    pub(crate) fn images(&self) -> Images {
        self.lock_state().images.clone()
    }

    /// Durably replaces a file's content, as if the disk had damaged it.
    pub(crate) fn replace(&self, path: &Path, contents: Vec<u8>) {
        self.lock_state().images.replace(path, contents);
    }

    /// Flips a bit of a synced byte on the device. Reads show the old byte until the power is cut, or the file is
    /// [evicted](DiskFile::evict_cache).
    pub(crate) fn damage_below_cache(&self, path: &Path, offset: usize) {
        self.lock_state().images.damage_below_cache(path, offset);
    }

    fn file(&self, inode: Inode) -> Arc<dyn DiskFile> {
        Arc::new(SimFile { disk: self.clone(), inode, is_direct: false })
    }

    fn create_file(&self, state: &mut DiskState, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        if state.room == Room::None {
            return Err(Failure::Full.error());
        }
        let inode = state.inodes;
        state.inodes += 1;
        state.change(Change::Name { path: path.to_owned(), inode, from: None });
        Ok(self.file(inode))
    }
}

impl Disk for SimDisk {
    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        let (mut state, _) = self.call(Call::Create)?;
        if state.inode(path).is_ok() {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        self.create_file(&mut state, path)
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        let (state, _) = self.call(Call::Open)?;
        state.inode(path).map(|inode| self.file(inode))
    }

    fn open_direct(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        let state = self.lock_state();
        if !state.has_direct_writes {
            return Err(io::ErrorKind::Unsupported.into());
        }
        Ok(Arc::new(SimFile { disk: self.clone(), inode: state.inode(path)?, is_direct: true }))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let (mut state, _) = self.call(Call::Rename)?;
        let inode = state.inode(from)?;
        state.change(Change::Name { path: to.to_owned(), inode, from: Some(from.to_owned()) });
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let (mut state, _) = self.call(Call::Remove)?;
        state.inode(path)?;
        state.change(Change::Remove { path: path.to_owned() });
        Ok(())
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<String>> {
        let (state, _) = self.call(Call::List)?;
        let (live, directory) = (&state.images.live, directory.as_os_str());
        if !live.directories.contains(directory) {
            return Err(io::ErrorKind::NotFound.into());
        }
        let paths = live.names.keys().chain(&live.directories);
        let inside = paths.filter(|path| parent_of(path) == Some(directory)).map(Path::new);
        let mut names: Vec<String> =
            inside.filter_map(|path| Some(path.file_name()?.to_str()?.to_owned())).collect();
        names.sort_unstable();
        Ok(names)
    }

    fn create_directory(&self, path: &Path) -> io::Result<()> {
        let (mut state, _) = self.call(Call::CreateDirectory)?;
        for path in path.ancestors().filter(|path| !path.as_os_str().is_empty()) {
            if !state.images.live.directories.contains(path.as_os_str()) {
                state.change(Change::Directory { path: path.to_owned() });
            }
        }
        Ok(())
    }

    fn sync_directory(&self, path: &Path) -> io::Result<()> {
        let (mut state, _) = self.call(Call::SyncDirectory)?;
        state.change(Change::SyncDirectory { path: path.to_owned() });
        Ok(())
    }

    fn free_bytes(&self, _: &Path) -> io::Result<u64> {
        self.lock_state().free_bytes().ok_or_else(|| io::ErrorKind::Unsupported.into())
    }

    fn lock(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        let (mut state, _) = self.call(Call::Lock)?;
        match state.inode(path) {
            Ok(inode) => Ok(self.file(inode)),
            Err(_) => self.create_file(&mut state, path),
        }
    }
}

impl DiskFile for SimFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let (mut state, failure) = self.disk.call(Call::Read)?;
        let image = if self.is_direct { &state.images.durable } else { &state.images.live };
        let Some(file) = image.files.get(self.inode) else { return Ok(0) };
        let offset = offset as usize;
        let mut read = file.length().saturating_sub(offset).min(buffer.len());
        if failure.is_some() {
            read = read.div_ceil(2);
        }
        let read = state.readable(self.inode, offset, offset + read)?;
        file.read(offset, &mut buffer[..read]);
        state.read_bytes += read as u64;
        Ok(read)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<usize> {
        let start = offset as usize;
        if self.is_direct
            && [start, bytes.len(), bytes.as_ptr().addr()].iter().any(|number| number % BLOCK_BYTES != 0)
        {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        let (mut state, failure) = self.disk.call(Call::Write)?;
        let written = if failure.is_some() { half(start, bytes.len()) } else { bytes.len() };
        let written = state.writable(self.inode, start, start + written)?;
        state.find_room(self.inode, start + written)?;
        state.change(Change::Write { inode: self.inode, offset, bytes: bytes[..written].into() });
        drop(state);
        if self.is_direct {
            self.sync_data()?;
        }
        Ok(written)
    }

    fn sync_data(&self) -> io::Result<()> {
        let (mut state, failure) = self.disk.call(Call::Sync)?;
        if let Some(failure) = failure {
            let inode = self.inode;
            state.images.pending.retain(|change| match change {
                Change::Write { inode: of, .. } | Change::Length { inode: of, .. } => *of != inode,
                _ => true,
            });
            return Err(failure.error());
        }
        state.change(Change::Sync { inode: self.inode });
        Ok(())
    }

    fn length(&self) -> io::Result<u64> {
        let (state, _) = self.disk.call(Call::Length)?;
        Ok(state.images.live.length(self.inode) as u64)
    }

    fn evict_cache(&self) {
        self.disk.lock_state().images.evict_cache(self.inode);
    }

    fn set_length(&self, length: u64) -> io::Result<()> {
        let (mut state, _) = self.disk.call(Call::SetLength)?;
        state.change(Change::Length { inode: self.inode, length });
        Ok(())
    }

    fn allocate(&self, length: u64) -> io::Result<()> {
        let (mut state, _) = self.disk.call(Call::Allocate)?;
        let length = length.max(state.images.live.length(self.inode) as u64);
        state.find_room(self.inode, length as usize)?;
        state.change(Change::Length { inode: self.inode, length });
        Ok(())
    }
}
