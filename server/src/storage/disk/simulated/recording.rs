//! Records all changes to a disk, and [replays](Replay) them up to any point, so that a test can try every
//! possible crash.

use super::{Change, Images, SECTOR_BYTES, SimDisk};

impl SimDisk {
    /// Starts to record all changes to the disk.
    pub(crate) fn record(&self) {
        self.lock_state().recorded = Some(Vec::new());
    }

    /// The number of changes recorded so far.
    pub(crate) fn recorded(&self) -> usize {
        self.lock_state().recorded.as_ref().map_or(0, Vec::len)
    }

    /// Returns the recorded changes, and ends the recording.
    pub(crate) fn take_recorded(&self) -> Vec<Change> {
        self.lock_state().recorded.take().unwrap_or_default()
    }
}

/// Repeats recorded changes, to compute the disk's content at any point of the recording.
pub(crate) struct Replay<'a> {
    images: Images,
    changes: &'a [Change],
    next: usize,
}

impl<'a> Replay<'a> {
    /// Begins with `images`, the disk's content when the recording began.
    pub(crate) fn new(images: Images, changes: &'a [Change]) -> Self {
        Self { images, changes, next: 0 }
    }

    /// The disk's content after the first `changes` recorded changes. `changes` must not be lower than in the
    /// previous call.
    pub(crate) fn after(&mut self, changes: usize) -> &Images {
        for change in &self.changes[self.next..changes] {
            self.images.change(change.clone());
        }
        self.next = changes;
        &self.images
    }

    /// The disk's content if a crash interrupts the next change after `bytes` bytes. The last eight bytes of a
    /// sector are written together, as the log assumes. Returns `None` if the next change is not a write.
    pub(crate) fn torn(&self, bytes: usize) -> Option<Images> {
        let Change::Write { inode, offset, bytes: all } = self.changes.get(self.next)? else { return None };
        let in_last_word = ((*offset as usize + bytes) % SECTOR_BYTES).saturating_sub(SECTOR_BYTES - 8);
        let bytes = bytes.saturating_sub(in_last_word);
        let mut images = self.images.clone();
        images.change(Change::Write { inode: *inode, offset: *offset, bytes: all[..bytes].into() });
        Some(images)
    }

    /// The number of bytes that the next change writes; `None` if it is not a write.
    pub(crate) fn next_write_bytes(&self) -> Option<usize> {
        match self.changes.get(self.next)? {
            Change::Write { bytes, .. } => Some(bytes.len()),
            _ => None,
        }
    }
}
