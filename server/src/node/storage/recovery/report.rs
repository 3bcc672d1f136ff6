//! Tells the operator what a start has found.

use std::time::Instant;

use quorate_protocol::Index;

use super::replay::Replay;
use crate::storage::directory::DataDirectory;
use crate::storage::log::{Recovery, TornTail};

/// Warns if a copy of the vote was damaged.
pub(super) fn damaged_vote(directory: &DataDirectory) {
    if let Some(damaged) = &directory.damaged_vote {
        tracing::warn!(
            "one of the two copies of this node's term and vote was damaged, and was replaced by the other: \
             {damaged}. This is normal after a power cut; otherwise check the disk"
        );
    }
}

/// Warns that the log ends at `last`, although it reached `index` before it was damaged.
pub(super) fn unrepaired_log(last: Index, index: Index) {
    let until = match index {
        Index::MAX => String::new(), // It is unknown where the log ended.
        index => format!(" up to entry {index}"),
    };
    tracing::warn!(
        last,
        "this node's log was damaged, and is not repaired yet: the other nodes send the missing \
         entries{until}"
    );
}

/// Sums up a recovery that started from the checkpoint at `base`.
pub(super) fn recovered(
    directory: &DataDirectory,
    base: Index,
    recovery: Recovery,
    replay: &Replay,
    began: Instant,
) {
    if let Some(TornTail { file, offset, bytes }) = &recovery.torn {
        tracing::warn!(
            file = %file.display(), offset, bytes,
            "removed an incomplete write from the end of the log: this is normal after a crash, and this \
             node had not acknowledged the write"
        );
    }
    let Recovery { first, last, committed, mark, rewritten_bytes, segments_removed, .. } = recovery;
    // This line mentions no damage, because anything damaged or incomplete was logged earlier.
    tracing::info!(
        node = %directory.identity.node, term = directory.vote.hard_state().term, checkpoint = base,
        log_first = first, log_last = last, rewritten_bytes,
        milliseconds = began.elapsed().as_millis() as u64,
        "this node has recovered its data from the disk, as at every start: {} keys, with all changes up to \
         log entry {}",
        replay.store.keys(),
        replay.applied
    );
    tracing::debug!(
        mark,
        committed,
        segments_removed,
        "before this start, the log recorded its entries up to 'mark' as durable, and up to 'committed' as \
         committed"
    );
}
