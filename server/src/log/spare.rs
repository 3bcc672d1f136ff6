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
//! - Whatever an operator has done to a spare, the log goes on, with a new file if need be.
//! - Spares give way to everything else that needs disk space.

use std::mem;
use std::sync::Arc;

use super::roll::NewFile;
use super::scan::read_header;
use super::segment::{Segment, Standing};
use super::{Log, LogError};
use crate::directory::log_names::SPARE_EXTENSION;
use crate::disk::DiskFile;
use crate::mutant::{Mutant, is_on};

impl Log {
    /// Keeps some of the `dropped` segments as spares, and returns the files to remove. Until the next checkpoint,
    /// the log will need about as many segments as it has kept since the last one.
    pub(super) fn keep_spares(&mut self, dropped: Vec<Segment>) -> Vec<Segment> {
        let wanted = match &*self.shared.lock() {
            segments if segments.quota.keeps_spares => segments.list.len() + 1,
            _ => 0,
        };
        let mut needless = self.spares.split_off(wanted.min(self.spares.len()));
        for mut segment in dropped {
            let is_kept = self.spares.len() < wanted && self.set_aside(&mut segment);
            if is_kept { self.spares.push(segment) } else { needless.push(segment) }
        }
        self.count_spares();
        needless
    }

    fn count_spares(&self) {
        self.shared.lock().spare_bytes = self.spares.iter().map(|spare| spare.bytes).sum();
    }

    /// Gives a dropped segment the name of a spare. Returns whether it can be used again.
    fn set_aside(&self, segment: &mut Segment) -> bool {
        let is_fit = self.begins_stamped()
            && segment.next_stamp().is_some()
            && segment.bytes == self.settings.segment_bytes
            && segment.standing == Standing::Verified
            && !segment.is_suspect
            && Arc::get_mut(&mut segment.file).is_some();
        let path = segment.path.with_extension(SPARE_EXTENSION);
        if !is_fit || self.disk.rename(&segment.path, &path).is_err() {
            return false;
        }
        (segment.path, segment.extents) = (path, Vec::new());
        self.disk.lock(&segment.path).is_ok()
    }

    /// Takes a spare for the next segment, if there is one.
    pub(super) fn take_spare(&mut self) -> Result<Option<NewFile>, LogError> {
        while let Some(spare) = self.spares.pop() {
            self.count_spares();
            let Some(file) = self.open_unchanged(&spare) else {
                self.remove_later(vec![spare]);
                continue;
            };
            self.sync_directory()?;
            let stamp = if is_on(Mutant::GenerationKept) { spare.layout.stamp() } else { spare.next_stamp() };
            return Ok(Some(NewFile { file, path: spare.path, bytes: spare.bytes, stamp }));
        }
        Ok(None)
    }

    /// Opens a spare and reserves its space, unless it was removed, cut, replaced, or linked into a snapshot.
    fn open_unchanged(&self, spare: &Segment) -> Option<Arc<dyn DiskFile>> {
        let file = self.disk.open(&spare.path).ok()?;
        let is_same =
            file.length().ok()? == spare.bytes && read_header(&*file, &spare.path).ok()?.salt == spare.salt;
        (is_same && file.links().ok()? == 1 && file.allocate(spare.bytes).is_ok()).then_some(file)
    }

    /// Removes the spares, and keeps no others until the node says that there is space again.
    pub(super) fn give_up_spares(&mut self) {
        self.shared.lock().quota.keeps_spares = false;
        let spares = mem::take(&mut self.spares);
        self.count_spares();
        self.remove_later(spares);
    }
}
