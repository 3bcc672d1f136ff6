//! A disk that is no faster than a [`Volume`]. All files and threads of a node share one [`Budget`].
//!
//! A direct write pays at once. Other writes pay when their file is synced or closed, or has too many unwritten
//! blocks. The real disk works meanwhile, so a call takes as long as the slower of the two.
//!
//! Reads are free. So is the journal of the file system, except that the sync of a directory writes one block.

use std::path::Path;
use std::sync::{Arc, Condvar, Mutex};
use std::time::{Duration, Instant};
use std::{io, mem};

use quorate_server::disk::{Disk, DiskFile, FileId, RealDisk};

use super::budget::{Blocks, Budget};
use crate::model::plan::Volume;

const UNPOISONED: &str = "nothing panics while it holds this lock";

/// The real disk, slowed to the limits of a volume.
#[derive(Clone, Debug)]
pub(super) struct VolumeDisk {
    usual: Volume,
    start: Instant,
    /// The present limits, and what is spent of them.
    state: Arc<Mutex<(Volume, Budget)>>,
    changed: Arc<Condvar>,
}

impl VolumeDisk {
    pub(super) fn new(usual: Volume) -> Self {
        let state = Arc::new(Mutex::new((usual, Budget::default())));
        Self { usual, start: Instant::now(), state, changed: Arc::default() }
    }

    /// Changes the limits, or restores the usual ones.
    pub(super) fn limit(&self, volume: Option<Volume>) {
        let (volume, mut state) = (volume.unwrap_or(self.usual), self.state.lock().expect(UNPOISONED));
        if state.0 != volume {
            *state = (volume, Budget::default());
            self.changed.notify_all();
        }
    }

    fn volume(&self) -> Volume {
        self.state.lock().expect(UNPOISONED).0
    }

    fn file(&self, file: Arc<dyn DiskFile>, is_direct: bool) -> Arc<dyn DiskFile> {
        Arc::new(VolumeFile { disk: self.clone(), file, is_direct, unwritten: Mutex::default() })
    }

    /// Calls the real disk, and returns when the volume's limits have let the blocks pass and `latency` is over.
    fn pay<T>(&self, blocks: &Blocks, latency: Duration, real: impl FnOnce() -> T) -> T {
        let (now, mut volume) = (self.start.elapsed(), self.volume());
        let mut end = self.state.lock().expect(UNPOISONED).1.spend(blocks, volume, now).max(now + latency);
        let result = real();
        let mut state = self.state.lock().expect(UNPOISONED);
        while let Some(left) = end.checked_sub(self.start.elapsed()) {
            if state.0 == volume {
                state = self.changed.wait_timeout(state, left).expect(UNPOISONED).0;
            } else {
                // The new limits apply at once, or a large write would outlast the fault that has slowed it.
                volume = state.0;
                end = end.min(state.1.spend(blocks, volume, self.start.elapsed()));
            }
        }
        result
    }

    /// Writes buffered blocks to the volume. The writer waits for the rate limits, but not for the latency.
    fn write_back(&self, blocks: &Blocks) {
        if blocks.bytes() > 0 {
            self.pay(blocks, Duration::ZERO, || ());
        }
    }
}

impl Disk for VolumeDisk {
    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        Ok(self.file(RealDisk.create(path)?, false))
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        Ok(self.file(RealDisk.open(path)?, false))
    }

    fn open_read(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        RealDisk.open_read(path)
    }

    fn free_bytes(&self, directory: &Path) -> io::Result<u64> {
        RealDisk.free_bytes(directory)
    }

    fn open_direct(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        Ok(self.file(RealDisk.open_direct(path)?, true))
    }

    fn lock(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        Ok(self.file(RealDisk.lock(path)?, false))
    }

    fn lock_shared(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        Ok(self.file(RealDisk.lock_shared(path)?, false))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        RealDisk.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        RealDisk.remove(path)
    }

    fn remove_directory(&self, path: &Path) -> io::Result<()> {
        RealDisk.remove_directory(path)
    }

    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        RealDisk.list(path)
    }

    fn create_directory(&self, path: &Path) -> io::Result<()> {
        RealDisk.create_directory(path)
    }

    fn file_id(&self, path: &Path) -> io::Result<Option<FileId>> {
        RealDisk.file_id(path)
    }

    fn sync_directory(&self, path: &Path) -> io::Result<()> {
        self.pay(&Blocks::of(0, 1), self.volume().latency, || RealDisk.sync_directory(path))
    }
}

struct VolumeFile {
    disk: VolumeDisk,
    file: Arc<dyn DiskFile>,
    is_direct: bool,
    unwritten: Mutex<Blocks>,
}

impl VolumeFile {
    fn take_unwritten(&self) -> Blocks {
        mem::take(&mut self.unwritten.lock().expect(UNPOISONED))
    }
}

impl DiskFile for VolumeFile {
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<usize> {
        let (volume, write) = (self.disk.volume(), || self.file.write_at(bytes, offset));
        if self.is_direct {
            return self.disk.pay(&Blocks::of(offset, bytes.len()), volume.latency, write);
        }
        let written = write()?;
        let due = self.unwritten.lock().expect(UNPOISONED).buffer(Blocks::of(offset, written), volume);
        self.disk.write_back(&due);
        Ok(written)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.disk.pay(&self.take_unwritten(), self.disk.volume().latency, || self.file.sync_data())
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.file.read_at(buffer, offset)
    }

    fn length(&self) -> io::Result<u64> {
        self.file.length()
    }

    fn evict_cache(&self) {
        self.file.evict_cache();
    }

    fn set_length(&self, length: u64) -> io::Result<()> {
        self.file.set_length(length)
    }

    fn allocate(&self, length: u64) -> io::Result<()> {
        self.file.allocate(length)
    }
}

impl Drop for VolumeFile {
    fn drop(&mut self) {
        self.disk.write_back(&self.take_unwritten());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_that_would_take_hours_ends_with_its_fault() {
        let disk = VolumeDisk::new(Volume::FASTEST);
        disk.limit(Some(Volume { bytes_per_second: 1, ..Volume::CLOUD }));
        disk.pay(&Blocks::of(0, 1 << 20), Duration::ZERO, || disk.limit(None));
        assert_eq!(disk.volume(), Volume::FASTEST);
    }
}
