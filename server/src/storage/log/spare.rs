//! Keeps the files of dropped segments, and uses them for new ones. Their blocks were written before, so they
//! sync fast without being filled with zeros.
//!
//! # Invariants
//!
//! - Only a stamped segment becomes a spare, and only if it is verified and no damage was found in it.
//! - A file's old name is durably gone before its header is overwritten. The new header is durable before the file
//!   gets its new name. In between the file is temporary, and a start removes it.
//! - No reader has the file. A [`LogReader`](super::LogReader) holds the file's `Arc` while it reads, and a
//!   [copy](super::copy) holds a shared lock. Such a file is removed instead, which its reader does not notice.
//! - Whatever an operator has done to a spare, the log continues, with a new file if necessary.
//! - Spares are removed as soon as anything else needs their disk space.

use std::mem;
use std::sync::Arc;

use super::roll::NewFile;
use super::scan::read_header;
use super::segment::{Segment, Verification};
use super::{Log, LogError};
use crate::storage::directory::log_names::SPARE_EXTENSION;
use crate::storage::disk::DiskFile;
use crate::support::mutant::{Mutant, is_on};

impl Log {
    /// Keeps some of the dropped segments as spares, and returns the files to remove. Until the next checkpoint,
    /// the log will need about as many segments as it has kept since the last one.
    pub(super) fn keep_spares(&mut self, dropped_segments: Vec<Segment>) -> Vec<Segment> {
        let spares_max = match &*self.shared.lock() {
            segments if segments.quota.may_keep_spares => segments.list.len() + 1,
            _ => 0,
        };
        // The log or its quota may have shrunk since the existing spares were kept.
        let mut surplus_segments = self.spares.split_off(spares_max.min(self.spares.len()));
        for mut segment in dropped_segments {
            let is_kept = self.spares.len() < spares_max && self.try_make_spare(&mut segment);
            if is_kept { self.spares.push(segment) } else { surplus_segments.push(segment) }
        }
        self.update_spare_bytes();
        surplus_segments
    }

    fn update_spare_bytes(&self) {
        self.shared.lock().spare_bytes = self.spares.iter().map(|spare| spare.bytes).sum();
    }

    /// Gives a dropped segment the name of a spare. Returns whether it can be used again.
    fn try_make_spare(&self, segment: &mut Segment) -> bool {
        // A spare keeps its size, so only a file of the configured size qualifies. `Arc::get_mut` succeeds only if no
        // reader in this process holds the file.
        let is_reusable = self.is_next_segment_stamped()
            && segment.next_stamp().is_some()
            && segment.bytes == self.settings.segment_bytes
            && segment.verification == Verification::Verified
            && !segment.may_be_damaged
            && Arc::get_mut(&mut segment.file).is_some();
        let path = segment.path.with_extension(SPARE_EXTENSION);
        if !is_reusable || self.disk.rename(&segment.path, &path).is_err() {
            return false;
        }
        segment.path = path;
        segment.extents = Vec::new();
        // The lock fails if a copy is reading the file. It need not be kept, as no new copy opens the file after the
        // rename.
        self.disk.lock(&segment.path).is_ok()
    }

    /// Takes a spare for the next segment, if there is one.
    pub(super) fn take_spare(&mut self) -> Result<Option<NewFile>, LogError> {
        while let Some(spare) = self.spares.pop() {
            self.update_spare_bytes();
            let Some(file) = self.open_if_unchanged(&spare) else {
                self.remove_in_background(vec![spare]);
                continue;
            };
            // The rename must be durable before the header is overwritten. Otherwise a crash could leave the new
            // header under the old segment's name, which is damage.
            self.sync_directory()?;
            // A higher generation makes all old sectors stale, so the file need not be erased.
            let mut stamp = spare.next_stamp();
            if is_on(Mutant::GenerationKept) {
                stamp = spare.layout.stamp();
            }
            return Ok(Some(NewFile { file, path: spare.path, bytes: spare.bytes, stamp }));
        }
        Ok(None)
    }

    /// Opens a spare and reserves its space, unless it was removed, truncated, replaced, or linked into a snapshot.
    fn open_if_unchanged(&self, spare: &Segment) -> Option<Arc<dyn DiskFile>> {
        // The file is opened by name, because the old handle would not show that it was replaced.
        let file = self.disk.open(&spare.path).ok()?;
        let is_unchanged =
            file.length().ok()? == spare.bytes && read_header(&*file, &spare.path).ok()?.salt == spare.salt;
        // Writing to a file with a second hard link would destroy the segment in an operator's snapshot.
        (is_unchanged && file.links().ok()? == 1 && file.allocate(spare.bytes).is_ok()).then_some(file)
    }

    /// Removes the spares, and keeps no others until the node says that there is space again.
    pub(super) fn remove_spares(&mut self) {
        self.shared.lock().quota.may_keep_spares = false;
        let spares = mem::take(&mut self.spares);
        self.update_spare_bytes();
        self.remove_in_background(spares);
    }
}
