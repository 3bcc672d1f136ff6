//! Begins the next segment of the log.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_protocol::{Durability, Index};

use super::format::{SEGMENT_HEADER_BYTES, SegmentHeader, batch_bytes};
use super::layout::{Layout, SectorStamp};
use super::segment::Segment;
use super::size::{next_segment_bytes, smallest_segment_bytes};
use super::{ActiveSegment, Log, LogError, ROLL_FILE_NAME, segment_name};
use crate::storage::disk::{Disk, DiskFile};
use crate::support::mutant::{Mutant, is_on};

impl Log {
    /// Whether the next segment will be stamped. Without a sync for each batch, whole blocks would protect nothing,
    /// and multiply the bytes that the disk gets.
    pub(super) fn is_next_segment_stamped(&self) -> bool {
        self.settings.durability == Durability::Fsync
    }

    /// Begins the next segment, with space for a batch with `payload_bytes`.
    pub(super) fn roll(&mut self, payload_bytes: usize) -> Result<(), LogError> {
        let segment = self.begin_segment(self.last + 1, self.active.tail.chain, payload_bytes)?;
        let previous_segment = std::mem::replace(&mut self.active, ActiveSegment::new(&segment));
        // Otherwise half a minute of writes might be left to sync when the log is closed, which has a deadline.
        if self.settings.durability == Durability::Os && self.background.is_started() {
            let background_error = Arc::clone(&self.background_error);
            self.background.run(move || {
                previous_segment.file.sync_data().unwrap_or_else(|error| {
                    background_error.set(LogError::io("sync", &previous_segment.path)(error))
                });
            });
        }
        let mut segments = self.shared.lock();
        // Only the writer has the current tail. The table needs it in case a truncation makes that segment active
        // again.
        segments.list.back_mut().expect("an open log has a segment").tail = previous_segment.tail;
        segments.list.push_back(segment);
        Ok(())
    }

    /// Creates a segment whose header and name are durable. It has space for a batch with `payload_bytes`, unless
    /// this exceeds the configured size of segments.
    pub(super) fn begin_segment(
        &mut self,
        first: Index,
        chain: u32,
        payload_bytes: usize,
    ) -> Result<Segment, LogError> {
        let result = self.next_file(payload_bytes).and_then(|file| {
            let path = file.path.clone();
            let segment = NewSegment { file, first, chain, is_stamped: self.is_next_segment_stamped() };
            let result = segment.start(&*self.disk, &self.directory, self.settings.salt_seed);
            if result.as_ref().is_err_and(LogError::is_no_room) {
                // Other programs may need the space. The next attempt takes another file anyway.
                let _ = self.disk.remove(&path);
            }
            result
        });
        self.stop_on_failure(result)
    }

    /// The file for the next segment: a spare, or else a new one. If the disk is too full for the planned size, the
    /// file has the smallest possible size.
    fn next_file(&mut self, payload_bytes: usize) -> Result<NewFile, LogError> {
        if let Some(spare) = self.take_spare()? {
            return Ok(spare);
        }
        let needed_bytes = SEGMENT_HEADER_BYTES as u64 + batch_bytes(self.active.layout, payload_bytes);
        let bytes_max = self.settings.segment_bytes;
        let quota = self.shared.lock().quota;
        let bytes_min = smallest_segment_bytes(needed_bytes, bytes_max);
        let remaining_bytes = quota.bytes.saturating_sub(self.reader().bytes());
        // If the log took the space of the next checkpoint, it could never be compacted. A batch may be larger than any
        // segment, and then extends its file.
        if quota.is_hard_limit && remaining_bytes < bytes_min.max(needed_bytes) {
            return Err(LogError::AtQuota { bytes: quota.bytes });
        }
        let planned_bytes = next_segment_bytes(self.active.end(), needed_bytes, remaining_bytes, bytes_max);
        match self.allocate_file(planned_bytes) {
            Err(error) if error.is_no_room() => self.allocate_file(bytes_min),
            result => result,
        }
    }

    /// Creates a file and reserves all its space, so that no batch runs out of space half-way.
    fn allocate_file(&self, bytes: u64) -> Result<NewFile, LogError> {
        let path = self.directory.join(ROLL_FILE_NAME);
        let file = self.disk.create(&path).map_err(LogError::io_or_shortage("create", &path))?;
        let result = file.allocate(bytes).map_err(LogError::io_or_shortage("allocate", &path));
        if result.as_ref().is_err_and(LogError::is_no_room) {
            // Other programs may need the space. The next attempt creates a new file anyway.
            let _ = self.disk.remove(&path);
        }
        result.map(|()| NewFile { file, path, bytes, stamp: None })
    }
}

/// A file with a temporary name that becomes a segment.
pub(super) struct NewFile {
    pub(super) file: Arc<dyn DiskFile>,
    pub(super) path: PathBuf,
    pub(super) bytes: u64,
    /// The stamp that the segment must have, if the file has held another one. Otherwise the file has only zeros.
    pub(super) stamp: Option<SectorStamp>,
}

/// A segment that is about to begin.
pub(super) struct NewSegment {
    pub(super) file: NewFile,
    pub(super) first: Index,
    pub(super) chain: u32,
    pub(super) is_stamped: bool,
}

impl NewSegment {
    pub(super) fn start(
        self,
        disk: &dyn Disk,
        directory: &Path,
        salt_seed: Option<u64>,
    ) -> Result<Segment, LogError> {
        let Self {
            file: NewFile { file, path: temporary_path, bytes: size, stamp },
            first,
            chain,
            is_stamped,
        } = self;
        let path = directory.join(segment_name(first));
        // Outside simulations the salt is unpredictable, so that no client can store a value that passes for a batch.
        let salt = match salt_seed {
            Some(seed) => derive_salt(seed, first, chain),
            None => getrandom::u64().map_err(|error| {
                LogError::io("generate a random number for", &path)(io::Error::other(error))
            })?,
        };
        let stamp = stamp.or(is_stamped.then_some(SectorStamp { file: salt as u32, generation: 0 }));
        let layout = stamp.map_or(Layout::Packed, Layout::Stamped);
        let header = SegmentHeader { size, first, salt, chain, layout };

        // The header is durable before the file gets its name, so no crash leaves a segment without a valid header.
        file.write_all_at(&header.encode(), 0).map_err(LogError::io_or_shortage("write", &temporary_path))?;
        file.sync_data().map_err(LogError::io("sync", &temporary_path))?;
        // An operator may remove or truncate a temporary file at any time. `WouldBlock` counts as a shortage, so the
        // log retries with another file, and does not stop.
        if file.links().is_ok_and(|links| links == 0) || file.length().is_ok_and(|length| length < size) {
            let error =
                io::Error::new(io::ErrorKind::WouldBlock, "another program has just removed or cut it");
            return Err(LogError::io_or_shortage("use", &temporary_path)(error));
        }
        disk.rename(&temporary_path, &path).map_err(LogError::io_or_shortage("rename", &temporary_path))?;
        // The name must be durable before the first batch, or a crash could lose the file with acknowledged entries.
        if !is_on(Mutant::SegmentNameNotSynced) {
            disk.sync_directory(directory).map_err(LogError::io("sync", directory))?;
        }
        Ok(Segment::new(path, file, header, size))
    }
}

/// Derives the random number in a segment's header from a seed. `first` and `chain` ensure that each segment
/// gets a different number.
fn derive_salt(seed: u64, first: Index, chain: u32) -> u64 {
    let hash = (seed ^ first.rotate_left(32) ^ u64::from(chain)).wrapping_mul(0x9E37_79B9_7F4A_7C15);
    (hash ^ (hash >> 29)).wrapping_mul(0xBF58_476D_1CE4_E5B9)
}
