//! Sums up which times the later entries of backups can restore.

use quorate_protocol::Index;
use serde::Serialize;

use super::Later;

/// The times that `--before` can reach without a gap, in seconds since 1970, and the indexes of those states.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
pub(crate) struct Span {
    pub(crate) from_unix_seconds: u64,
    pub(crate) to_unix_seconds: u64,
    pub(crate) first: Index,
    pub(crate) last: Index,
}

impl Span {
    /// What the later entries of one backup can restore. `first_lost` is the first entry that cannot be read.
    pub(in crate::offline) fn of(later: &Later, first_lost: Option<Index>) -> Option<Self> {
        let progress = later.progress;
        let (to_unix_seconds, last) = match first_lost {
            None => (progress.ends_at, progress.last),
            Some(first_lost) => {
                let last_intact = later.files.iter().take_while(|file| file.last < first_lost).last()?;
                // The state at the very end of this file would need to know that the next one is later.
                (last_intact.until.saturating_sub(1), first_lost - 1)
            }
        };
        let span = Self { from_unix_seconds: progress.begins_at, to_unix_seconds, first: later.base, last };
        (span.from_unix_seconds <= span.to_unix_seconds).then_some(span)
    }

    fn is_continued_by(&self, next: &Self) -> bool {
        (self.from_unix_seconds..=self.to_unix_seconds).contains(&next.from_unix_seconds)
            && (self.first..=self.last).contains(&next.first)
    }
}

/// What a backup or a directory of backups can restore.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Coverage {
    /// From old to new. A gap lies between any two.
    pub(crate) spans: Vec<Span>,
    /// The newest backup has all entries that its node had at this time. `None` if it has no later entries.
    pub(crate) complete_unix_seconds: Option<u64>,
}

impl Coverage {
    /// Puts the spans of an older backup before these.
    pub(crate) fn extend_back(&mut self, older: Self) {
        for span in older.spans.into_iter().rev() {
            match self.spans.first_mut() {
                Some(next) if span.is_continued_by(next) => {
                    (next.from_unix_seconds, next.first) = (span.from_unix_seconds, span.first);
                    // The last pass of the older backup ends after the newer one has begun.
                    next.to_unix_seconds = next.to_unix_seconds.max(span.to_unix_seconds);
                    next.last = next.last.max(span.last);
                }
                _ => self.spans.insert(0, span),
            }
        }
    }
}
