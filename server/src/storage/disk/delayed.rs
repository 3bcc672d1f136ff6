//! A disk with artificially slow syncs, to measure the effect of a slow disk.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use super::{Call, Disk, Hook};

/// The time that is added to each sync. All clones share it, and it can be changed at any time.
#[derive(Clone, Debug, Default)]
pub struct SyncDelay {
    micros: Arc<AtomicU64>,
}

impl SyncDelay {
    /// Creates a delay, rounded down to whole microseconds.
    pub fn new(delay: Duration) -> Self {
        let new = Self::default();
        new.set(delay);
        new
    }

    /// Changes the delay of all syncs that begin from now on.
    pub fn set(&self, delay: Duration) {
        let micros = delay.as_micros().try_into().unwrap_or(u64::MAX);
        self.micros.store(micros, Ordering::Relaxed);
    }

    /// The current delay.
    pub fn get(&self) -> Duration {
        Duration::from_micros(self.micros.load(Ordering::Relaxed))
    }

    fn wait(&self) {
        let delay = self.get();
        if !delay.is_zero() {
            thread::sleep(delay);
        }
    }
}

/// A wrapper around another disk that adds a [`SyncDelay`] to each sync of a file. Syncs of directories and
/// all other operations are unchanged.
#[derive(Clone, Debug)]
pub struct DelayedDisk {
    disk: Arc<dyn Disk>,
    delay: SyncDelay,
}

impl DelayedDisk {
    /// Wraps a disk.
    pub fn new(disk: Arc<dyn Disk>, delay: SyncDelay) -> Self {
        Self { disk, delay }
    }
}

impl Hook for DelayedDisk {
    fn inner(&self) -> &dyn Disk {
        &*self.disk
    }

    fn around<T>(&self, call: Call<'_>, _: &Path, mut pass: impl FnMut() -> io::Result<T>) -> io::Result<T> {
        if matches!(call, Call::Sync) {
            self.delay.wait();
        }
        pass()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;
    use crate::storage::disk::RealDisk;

    #[test]
    fn a_sync_takes_as_long_as_was_set_last() {
        let directory = tempfile::tempdir().unwrap();
        let delay = SyncDelay::default();
        let disk = DelayedDisk::new(Arc::new(RealDisk), delay.clone());
        let created = disk.create(&directory.path().join("file")).unwrap();
        created.write_all_at(b"bytes", 0).unwrap();
        let opened = disk.open(&directory.path().join("file")).unwrap();
        let locked = disk.lock(&directory.path().join("lock")).unwrap();
        for wait in [1, 20].map(Duration::from_millis) {
            delay.set(wait);
            assert_eq!(delay.get(), wait);
            for file in [&created, &opened, &locked] {
                let start = Instant::now();
                file.sync_data().unwrap();
                assert!(start.elapsed() >= wait);
            }
        }
        assert_eq!(opened.read_all(10).unwrap(), b"bytes");
    }
}
