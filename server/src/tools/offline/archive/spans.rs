//! Sums up which times the later entries of backups can restore.

use quorate_protocol::{Index, Term};
use serde::Serialize;

use super::Later;
use super::timeline::{self, BackupTimes};
use crate::tools::offline::Manifest;

/// The times that `--before` can reach without a gap, in seconds since 1970, and the indexes of those states.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
pub(crate) struct Span {
    pub(crate) from_unix_seconds: u64,
    pub(crate) to_unix_seconds: u64,
    pub(crate) first: Index,
    pub(crate) last: Index,
    /// Whether it is of another cluster than the span before.
    pub(crate) begins_cluster: bool,
}

/// An entry, ordered as in an election.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize)]
pub(crate) struct Position {
    pub(crate) term: Term,
    pub(crate) index: Index,
}

/// What a backup or a directory of backups can restore.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Coverage {
    /// From old to new. Between any two lies a gap or a step of the clock.
    pub(crate) spans: Vec<Span>,
    /// The newest backup has all entries that its node had at this time. `None` if it has no later entries.
    pub(crate) complete_unix_seconds: Option<u64>,
    /// The last of the newest backup's later entries that can be restored.
    pub(crate) last_entry: Option<Position>,
    /// How far the newest backup reaches, if its last files are missing.
    pub(crate) missing_end: Option<String>,
    #[serde(skip)]
    backups: Vec<BackupTimes>,
}

impl Coverage {
    /// What the later entries of an intact backup can restore. `first_lost` is the first entry that cannot be read.
    pub(in crate::tools::offline) fn of(
        manifest: &Manifest,
        later: &Later,
        first_lost: Option<Index>,
        last_entry: Option<Position>,
    ) -> Self {
        let backups = vec![BackupTimes::of(manifest, later, first_lost)];
        let complete_unix_seconds = first_lost.is_none().then_some(later.progress.complete_at);
        Self {
            spans: spans(&backups),
            complete_unix_seconds,
            last_entry,
            missing_end: later.describe_missing_end(),
            backups,
        }
    }

    /// Adds an older backup.
    pub(crate) fn extend_back(&mut self, older: Self) {
        self.backups.splice(..0, older.backups);
        self.spans = spans(&self.backups);
    }
}

fn spans(backups: &[BackupTimes]) -> Vec<Span> {
    let mut spans: Vec<Span> = Vec::new();
    let mut previous_backup = None;
    for stretch in timeline::stretches(backups) {
        let backup = &backups[stretch.backup];
        if backup.has_lost(&stretch) {
            continue;
        }
        let is_same_backup = previous_backup == Some(stretch.backup);
        let is_same_cluster = previous_backup.is_some_and(|number| backups[number].cluster == backup.cluster);
        let is_continued = |span: &Span| {
            stretch.from == span.to_unix_seconds + 1
                && (is_same_backup || is_same_cluster && backup.base <= span.last)
        };
        match spans.last_mut() {
            Some(span) if is_continued(span) => {
                span.to_unix_seconds = stretch.end - 1;
                span.last = span.last.max(stretch.last);
            }
            _ => spans.push(Span {
                from_unix_seconds: stretch.from,
                to_unix_seconds: stretch.end - 1,
                first: if is_same_backup { stretch.last } else { backup.base },
                last: stretch.last,
                begins_cluster: previous_backup.is_some() && !is_same_cluster,
            }),
        }
        previous_backup = Some(stretch.backup);
    }
    spans
}
