//! Begins the next segment of the log.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_protocol::{Durability, Index};

use super::format::{SEGMENT_HEADER_BYTES, SegmentHeader, batch_bytes};
use super::layout::{Layout, Stamp};
use super::segment::Segment;
use super::size::{least_bytes, next_bytes};
use super::{Active, Log, LogError, ROLL_FILE_NAME, segment_name};
use crate::disk::{Disk, DiskFile};
use crate::mutant::{Mutant, is_on};

impl Log {
    /// Whether the next segment will be stamped. Without a sync for each batch, whole blocks would protect nothing,
    /// and multiply the bytes that the disk gets.
    pub(super) fn begins_stamped(&self) -> bool {
        self.settings.durability == Durability::Fsync && !self.shared.lock().stays_packed
    }

    /// Begins the next segment, with room for a batch with `payload_bytes`.
    pub(super) fn roll(&mut self, payload_bytes: usize) -> Result<(), LogError> {
        let segment = self.begin_segment(self.last + 1, self.active.tail.chain, payload_bytes)?;
        let full = std::mem::replace(&mut self.active, Active::new(&segment));
        if full.layout == Layout::Packed && segment.layout != Layout::Packed {
            tracing::info!("the log goes on in format 4, which releases before 0.1.3 cannot read");
        }
        // Otherwise half a minute of writes might be left to sync when the log is closed, which has a deadline.
        if self.settings.durability == Durability::Os && self.background.is_started() {
            let failure = Arc::clone(&self.failure);
            self.background.run(move || {
                full.file
                    .sync_data()
                    .unwrap_or_else(|error| failure.set(LogError::io("sync", &full.path)(error)));
            });
        }
        let mut segments = self.shared.lock();
        segments.list.back_mut().expect("an open log has a segment").tail = full.tail;
        segments.list.push_back(segment);
        Ok(())
    }

    /// Creates a segment whose header and name are durable. It has room for a batch with `payload_bytes`, unless
    /// this exceeds the configured size of segments.
    pub(super) fn begin_segment(
        &mut self,
        first: Index,
        chain: u32,
        payload_bytes: usize,
    ) -> Result<Segment, LogError> {
        let begun = self.next_file(payload_bytes).and_then(|file| {
            let path = file.path.clone();
            let segment = NewSegment { file, first, chain, is_stamped: self.begins_stamped() };
            let begun = segment.start(&*self.disk, &self.directory, self.settings.salt_seed);
            if begun.as_ref().is_err_and(LogError::is_no_room) {
                // Other programs may need the space. The next attempt takes another file anyway.
                let _ = self.disk.remove(&path);
            }
            begun
        });
        self.or_stop(begun)
    }

    /// The file for the next segment: a spare, or else a new one. If the disk is too full for the planned size, it has the
    /// smallest possible.
    fn next_file(&mut self, payload_bytes: usize) -> Result<NewFile, LogError> {
        if let Some(spare) = self.take_spare()? {
            return Ok(spare);
        }
        let needed = SEGMENT_HEADER_BYTES as u64 + batch_bytes(self.active.layout, payload_bytes);
        let (bytes_max, quota) = (self.settings.segment_bytes, self.shared.lock().quota);
        let (least, left) =
            (least_bytes(needed, bytes_max), quota.bytes.saturating_sub(self.reader().bytes()));
        if quota.is_hard_limit && left < least.max(needed) {
            let kept =
                io::Error::new(io::ErrorKind::StorageFull, "the next checkpoint needs the rest of the disk");
            return Err(LogError::room("extend", &self.directory)(kept));
        }
        match self.allocated_file(next_bytes(self.active.tail.size, needed, left, bytes_max)) {
            Err(error) if error.is_no_room() => self.allocated_file(least),
            allocated => allocated,
        }
    }

    /// Creates a file and reserves all its space, so that no batch runs out of room half-way.
    fn allocated_file(&self, bytes: u64) -> Result<NewFile, LogError> {
        let path = self.directory.join(ROLL_FILE_NAME);
        let file = self.disk.create(&path).map_err(LogError::room("create", &path))?;
        let allocated = file.allocate(bytes).map_err(LogError::room("allocate", &path));
        if allocated.as_ref().is_err_and(LogError::is_no_room) {
            // Other programs may need the space. The next attempt creates a new file anyway.
            let _ = self.disk.remove(&path);
        }
        allocated.map(|()| NewFile { file, path, bytes, stamp: None })
    }
}

/// A file with a temporary name that becomes a segment.
pub(super) struct NewFile {
    pub(super) file: Arc<dyn DiskFile>,
    pub(super) path: PathBuf,
    pub(super) bytes: u64,
    /// The stamp that the segment must have, if the file has held another one. Otherwise the file has only zeros.
    pub(super) stamp: Option<Stamp>,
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
        let Self { file: NewFile { file, path: from, bytes: size, stamp }, first, chain, is_stamped } = self;
        let path = directory.join(segment_name(first));
        let salt = match salt_seed {
            Some(seed) => salt_from(seed, first, chain),
            None => getrandom::u64().map_err(|error| {
                LogError::io("generate a random number for", &path)(io::Error::other(error))
            })?,
        };
        let stamp = stamp.or(is_stamped.then_some(Stamp { file: salt as u32, generation: 0 }));
        let layout = stamp.map_or(Layout::Packed, Layout::Stamped);
        let header = SegmentHeader { size, first, salt, chain, layout };
        file.write_all_at(&header.encode(), 0).map_err(LogError::room("write", &from))?;
        file.sync_data().map_err(LogError::io("sync", &from))?;
        if file.links().is_ok_and(|links| links == 0) || file.length().is_ok_and(|length| length < size) {
            let tidied =
                io::Error::new(io::ErrorKind::WouldBlock, "another program has just removed or cut it");
            return Err(LogError::room("use", &from)(tidied));
        }
        disk.rename(&from, &path).map_err(LogError::room("rename", &from))?;
        if !is_on(Mutant::SegmentNameNotSynced) {
            disk.sync_directory(directory).map_err(LogError::io("sync", directory))?;
        }
        Ok(Segment::new(path, file, header, size))
    }
}

/// Derives the random number in a segment's header from a seed. `first` and `chain` ensure that each segment
/// gets a different number.
fn salt_from(seed: u64, first: Index, chain: u32) -> u64 {
    let mixed = (seed ^ first.rotate_left(32) ^ u64::from(chain)).wrapping_mul(0x9E37_79B9_7F4A_7C15);
    (mixed ^ (mixed >> 29)).wrapping_mul(0xBF58_476D_1CE4_E5B9)
}
