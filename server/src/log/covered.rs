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
use super::scan::{BreakReason, scan_continued};
use super::segment::{Segment, Segments, Shared, Standing};

impl Shared {
    /// Verifies all unread segments that have the entry `index` or later ones.
    pub(super) fn verify_from(&self, index: Index) -> Result<(), LogError> {
        while self.verify_next(index)? {}
        Ok(())
    }

    /// Verifies the newest unread segment, unless all its entries are before `index`. Returns whether it has.
    pub(super) fn verify_next(&self, index: Index) -> Result<bool, LogError> {
        let newest_unread = self.lock().list.iter().rev().find_map(|segment| match segment.standing {
            Standing::Unread { header, next } => {
                Some((Arc::clone(&segment.file), (segment.path.clone(), header), next))
            }
            Standing::Verified | Standing::CutOff => None,
        });
        let Some((file, listed, next)) = newest_unread.filter(|(_, _, next)| index < next.first) else {
            return Ok(false);
        };
        let mut scanned = scan_continued(Arc::clone(&file), &listed, next)?;
        if matches!(scanned, Err(BreakReason::Damage(_))) {
            scanned = scan_continued(Arc::clone(&file), &listed, next)?; // The error may have been temporary.
        }

        let mut segments = self.lock();
        let is_still_unread = |segment: &Segment| {
            Arc::ptr_eq(&segment.file, &file) && matches!(segment.standing, Standing::Unread { .. })
        };
        match (segments.list.iter().position(is_still_unread), scanned) {
            (None, _) => {} // The writer has dropped the segment, or another thread was faster.
            (Some(place), Ok(verified)) => segments.list[place] = verified,
            (Some(_), Err(reason)) => {
                segments.cut_off_before(next.first);
                drop(segments);
                report(&reason);
            }
        }
        Ok(true)
    }
}

impl Segments {
    /// Lets the log begin with the segment whose first entry is `first`. The earlier files go with the next drop.
    fn cut_off_before(&mut self, first: Index) {
        self.begins = self.begins.max(first);
        for segment in self.list.iter_mut().take_while(|segment| segment.first < first) {
            segment.standing = Standing::CutOff;
        }
    }
}

/// Tells the operator why old segments are no longer part of the log, as another replica may still need them.
fn report(reason: &BreakReason) {
    match reason {
        BreakReason::Gap(error) => tracing::warn!(
            "the log has a gap between old segments, so this node will remove the segments before the gap. No data \
             is lost: the newest checkpoint contains all their entries. A crash can cause such a gap, which \
             looks like damage: {error}"
        ),
        BreakReason::Damage(error) => tracing::error!(
            %error,
            "an old log segment is damaged, so check the disk. No data is lost: the newest checkpoint contains \
             its entries, and followers that lack them get a checkpoint"
        ),
    }
}
