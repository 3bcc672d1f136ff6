//! What the archive must have, by the passes and backups that have succeeded. It is not read from the archive's files.

use std::ops::Range;

use super::*;
use crate::tools::offline::Manifest;

pub(super) struct Backup {
    pub(super) name: String,
    /// The place of its cluster among the histories.
    pub(super) cluster: usize,
    pub(super) manifest: Manifest,
    /// It has the committed entries at least up to this one.
    pub(super) last: Index,
    /// Whether it has never lost later entries to a full disk.
    pub(super) is_whole: bool,
    /// Whether a full disk has left the backup itself.
    pub(super) exists: bool,
}

impl Backup {
    pub(super) fn has_state_after(&self, entry: Index) -> bool {
        self.exists && (self.manifest.checkpoint_index()..=self.last).contains(&entry)
    }
}

/// The end of a pass or a backup that has succeeded.
#[derive(Clone, Copy, Debug)]
pub(super) struct Mark {
    pub(super) at: Duration,
    /// The archive has the entries up to this one.
    pub(super) commit: Index,
    /// A place in [`Journal::backups`].
    pub(super) backup: usize,
    /// Whether the entries that it has found may be older than the previous mark.
    pub(super) is_late: bool,
}

#[derive(Default)]
pub(super) struct Journal {
    pub(super) backups: Vec<Backup>,
    /// Within a chain, nothing excuses a refusal of the moments between its marks.
    chains: Vec<Vec<Mark>>,
    /// The moments whose entries no pass has seen, up to the backup that has followed.
    gaps: Vec<Range<Duration>>,
    /// The last moment at which the archive may have grown.
    pub(super) grown_at: Duration,
}

impl Journal {
    pub(super) fn backup_at(&self, path: &Path) -> &Backup {
        self.backups.iter().find(|backup| path.ends_with(&backup.name)).unwrap()
    }

    pub(super) fn add_mark(&mut self, mark: Mark) {
        match self.chains.last_mut() {
            Some(chain) => chain.push(mark),
            None => self.chains.push(vec![mark]),
        }
    }

    pub(super) fn break_chain(&mut self) {
        self.chains.push(Vec::new());
    }

    /// Notes that the archive has nothing from its last growth until this moment.
    pub(super) fn add_gap(&mut self, end: Duration) {
        self.gaps.push(self.grown_at..end);
    }

    /// Whether the archive cannot have any moment within this distance of one.
    pub(super) fn lacks(&self, moment: Duration, margin: Duration) -> bool {
        let is_in = |gap: &Range<Duration>| gap.start + margin < moment && moment + margin < gap.end;
        self.gaps.iter().any(is_in) || is_in(&(self.grown_at..Duration::MAX))
    }

    /// The marks around a moment, if the archive must have all moments within this distance of it.
    pub(super) fn marks_around(&self, moment: Duration, margin: Duration) -> Option<&[Mark]> {
        self.chains.iter().find_map(|chain| {
            let first = chain.iter().rposition(|mark| mark.at + margin <= moment)?;
            let last = chain.iter().position(|mark| mark.at >= moment + margin)?;
            let marks = &chain[first..=last];
            marks.iter().all(|mark| self.backups[mark.backup].is_whole).then_some(marks)
        })
    }

    /// Whether the archive has readings of the usual clock on both sides of a moment. Otherwise, a jump between two
    /// processes looks like a pause.
    pub(super) fn surrounds(&self, moment: Duration) -> bool {
        let kept = || self.chains.iter().flatten().filter(|mark| self.backups[mark.backup].is_whole);
        kept().any(|mark| mark.at <= moment) && kept().any(|mark| mark.at > moment)
    }

    /// How long nothing has succeeded around a moment. A step of the clock could be anywhere in that time.
    pub(super) fn silence_around(&self, moment: Duration, now: Duration) -> Duration {
        let previous = self.chains.iter().flatten().rfind(|mark| mark.at <= moment);
        self.next_mark_at(moment).unwrap_or(now) - previous.map_or(Duration::ZERO, |mark| mark.at)
    }

    pub(super) fn next_mark_at(&self, moment: Duration) -> Option<Duration> {
        self.chains.iter().flatten().map(|mark| mark.at).find(|at| *at > moment)
    }
}
