//! The file `contact` tells a backup for how long its node has not been *current*. A node is current while it leads, or
//! has all that its leader has committed. The backup has no network, and may only be able to read the directory.
//!
//! It is a [small file](super::small_file) with the magic "QRMCONT\n", version 1, and this payload:
//!
//! ```text
//!  0   8   count    u64 LE   rises with each record
//!  8   8   time     u64 LE   of the record, in milliseconds since 1970
//! 16   8   behind   u64 LE   for how many milliseconds the node had not been current then
//! ```
//!
//! The node overwrites the file at least once a second, and never syncs it. A file that is missing or damaged says
//! nothing. The node also holds a `flock` on the file, which tells its records from those of an earlier process.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, UNIX_EPOCH};

use super::small_file::{SmallFile, write_unsynced};
use super::{CONTACT, SharedLock};
use crate::storage::disk::{Disk, DiskFile};

/// A current node writes its records at this interval.
pub(crate) const CONTACT_INTERVAL: Duration = Duration::from_secs(1);

/// A record whose time is this close to the reader's is taken to be new.
const NEW_RECORD_AGE_MAX: Duration = CONTACT_INTERVAL.saturating_mul(2);

/// A reader waits for the next record in this many pauses of this length. After that, the node counts as frozen.
const READ_PAUSES: u32 = 150;
const READ_PAUSE: Duration = Duration::from_millis(20);

const FILE: SmallFile = SmallFile {
    magic: *b"QRMCONT\n",
    version: 1,
    payload_bytes_max: 3 * size_of::<u64>(),
    name: CONTACT,
    temporary: CONTACT,
    not_one: "it does not begin with the magic number of a contact file",
};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Record {
    count: u64,
    time: Duration,
    behind: Duration,
}

impl Record {
    fn load(disk: &dyn Disk, directory: &Path) -> Option<Self> {
        // A read that overlaps a write may see a part of each record.
        let payload = FILE.load(disk, directory).or_else(|_| FILE.load(disk, directory)).ok()?;
        let (&[count, time, behind], []) = payload.as_chunks() else { return None };
        let duration = |millis| Duration::from_millis(u64::from_le_bytes(millis));
        Some(Self { count: u64::from_le_bytes(count), time: duration(time), behind: duration(behind) })
    }

    fn encode(self) -> Vec<u8> {
        let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let numbers = [self.count, millis(self.time), millis(self.behind)];
        FILE.encode(numbers.map(u64::to_le_bytes).as_flattened())
    }
}

/// The node's side of the file. All methods but [`exists`](Self::exists) and
/// [`behind_at_start`](Self::behind_at_start) wait for the disk.
pub(crate) struct ContactFile {
    disk: Arc<dyn Disk>,
    directory: PathBuf,
    locked: Option<Arc<dyn DiskFile>>,
    last: Option<Record>,
}

impl ContactFile {
    /// Takes over the file of the last run, if there is one. So a node that still loads its data counts as frozen, and
    /// not as current. Nothing is changed, as the directory may turn out to belong to another process.
    pub(crate) fn open(disk: Arc<dyn Disk>, directory: &Path) -> Self {
        let last = Record::load(&*disk, directory);
        let locked = last.and_then(|_| disk.lock(&directory.join(CONTACT)).ok());
        Self { disk, directory: directory.to_owned(), locked, last }
    }

    pub(crate) fn exists(&self) -> bool {
        self.last.is_some()
    }

    /// For how long a node that starts now has not been current. Only the wall clock tells how long it was down. If
    /// that has stepped, the error ends when the node catches up.
    pub(crate) fn behind_at_start(&self) -> Duration {
        self.last.map_or(Duration::ZERO, |last| last.behind + wall_clock().saturating_sub(last.time))
    }

    /// Records for how long the node has not been current. Errors are ignored, because the node can do without the
    /// file, and its log reports a full or failing disk.
    pub(crate) fn record(&mut self, behind: Duration) {
        let path = self.directory.join(CONTACT);
        if self.locked.is_none() {
            self.locked = self.disk.lock(&path).ok();
        }
        let Some(file) = &self.locked else { return };
        let count = self.last.map_or(0, |last| last.count.wrapping_add(1));
        let record = Record { count, time: wall_clock(), behind };
        self.last = Some(record);
        let _ = write_unsynced(&**file, &path, &record.encode());
    }

    /// Removes the file of a node that can no longer fall behind.
    pub(crate) fn remove(&mut self) {
        let _ = self.disk.remove(&self.directory.join(CONTACT));
        self.locked = None;
        self.last = None;
    }
}

/// For how long the node of a data directory is known not to have been current. Zero if it is current, or if nothing
/// is known. For a stopped node, its last record counts.
///
/// This returns at once for a current node. If the node is behind, or the two clocks differ, it waits for the next
/// record. If none comes within 3 s, the node is frozen, and the age of its last record counts, too. Only then does the
/// result depend on the wall clock. It is [`Duration::MAX`] if that clock is before the record.
pub(crate) fn time_behind(disk: &dyn Disk, directory: &Path) -> Duration {
    time_behind_with(disk, directory, wall_clock(), thread::sleep)
}

fn time_behind_with(
    disk: &dyn Disk,
    directory: &Path,
    now: Duration,
    mut sleep: impl FnMut(Duration),
) -> Duration {
    let Some(first) = Record::load(disk, directory) else { return Duration::ZERO };
    if first.behind.is_zero() && now.abs_diff(first.time) <= NEW_RECORD_AGE_MAX {
        return Duration::ZERO;
    }
    let is_recording = disk
        .lock_shared(&directory.join(CONTACT))
        .is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock);
    if !is_recording {
        let is_stopped = SharedLock::take(disk, directory).is_ok();
        return if is_stopped { first.behind } else { Duration::ZERO };
    }
    // Even a new record may be out of date, as the node may just have caught up.
    for _ in 0..READ_PAUSES {
        sleep(READ_PAUSE);
        match Record::load(disk, directory) {
            Some(next) if next == first => {}
            next => return next.map_or(Duration::ZERO, |next| next.behind),
        }
    }
    let age = (now + READ_PAUSES * READ_PAUSE).checked_sub(first.time);
    age.map_or(Duration::MAX, |age| first.behind + age)
}

fn wall_clock() -> Duration {
    UNIX_EPOCH.elapsed().unwrap_or_default()
}

#[cfg(test)]
mod tests;
