//! Verifies the segments that a start has not read, because the newest checkpoint covers their entries.
//!
//! Such a segment may be damaged, or a crash may have left it over from a log that was replaced. So its entries count
//! only once it is read, and once every segment up to the newest has proved to continue the one before. That happens
//! when a reader first asks for one of them, and otherwise in the background.
//!
//! Any thread may verify. It changes the segments in the table, but only the writer adds or removes any.

use std::sync::Arc;

use quorate_protocol::Index;

use super::LogError;
use super::scan::{ChainBreak, verify_segment};
use super::segment::{Segment, SegmentTable, SharedSegments, Verification};

impl SharedSegments {
    /// Verifies all unread segments that have the entry `index` or later ones.
    pub(super) fn verify_from(&self, index: Index) -> Result<(), LogError> {
        while self.verify_next(index)? {}
        Ok(())
    }

    /// Verifies the newest unread segment, unless all its entries are before `index`. Returns whether it has.
    pub(super) fn verify_next(&self, index: Index) -> Result<bool, LogError> {
        // A segment belongs to the log only if the next one does, so the verification goes from new to old.
        let newest_unread = self.lock().list.iter().rev().find_map(|segment| match segment.verification {
            Verification::Unread { header, next } => {
                Some((Arc::clone(&segment.file), (segment.path.clone(), header), next))
            }
            Verification::Verified | Verification::CutOff => None,
        });
        let Some((file, segment_file, next)) = newest_unread.filter(|(_, _, next)| index < next.first) else {
            return Ok(false);
        };
        // The lock is not held during the scan, because every append needs it.
        let mut scan_result = verify_segment(Arc::clone(&file), &segment_file, next)?;
        if matches!(scan_result, Err(ChainBreak::Damage(_))) {
            // The error may have been temporary.
            scan_result = verify_segment(Arc::clone(&file), &segment_file, next)?;
        }

        let mut segments = self.lock();
        // Positions in the table may have shifted meanwhile, so the segment is identified by its open file.
        let is_still_unread = |segment: &Segment| {
            Arc::ptr_eq(&segment.file, &file) && matches!(segment.verification, Verification::Unread { .. })
        };
        match (segments.list.iter().position(is_still_unread), scan_result) {
            (None, _) => {} // The writer has dropped the segment, or another thread was faster.
            (Some(position), Ok(segment)) => segments.list[position] = segment,
            (Some(_), Err(reason)) => {
                segments.cut_off_before(next.first);
                // Logging may block, and must not delay an append.
                drop(segments);
                report_chain_break(&reason);
            }
        }
        Ok(true)
    }
}

impl SegmentTable {
    /// Lets the log begin with the segment whose first entry is `first`. The earlier files go with the next drop.
    fn cut_off_before(&mut self, first: Index) {
        self.first_index_min = self.first_index_min.max(first);
        for segment in self.list.iter_mut().take_while(|segment| segment.first < first) {
            segment.verification = Verification::CutOff;
        }
    }
}

/// Tells the operator why old segments are no longer part of the log, as another replica may still need them.
fn report_chain_break(reason: &ChainBreak) {
    match reason {
        ChainBreak::Gap(error) => tracing::warn!(
            "the log has a gap between old segments, so this node will remove the segments before the gap. No data \
             is lost: the newest checkpoint contains all their entries. A crash can cause such a gap, which \
             looks like damage: {error}"
        ),
        ChainBreak::Damage(error) => tracing::error!(
            %error,
            "an old log segment is damaged, so check the disk. No data is lost: the newest checkpoint contains \
             its entries, and followers that lack them get a checkpoint"
        ),
    }
}
