//! Finds the backup and the entry that `--before` stands for.

use std::path::{Path, PathBuf};

use quorate_protocol::Index;

use super::{Before, Later};
use crate::directory::BACKUP;
use crate::disk::Disk;
use crate::offline::{
    Manifest, OfflineError, display_time, existing_backup, refuse_unless_backup, scheduled_backups, wrong_use,
};

const GROWS: &str = "While 'backup --follow' runs, it adds the new entries every 5 s";

/// A backup that may have the wanted state.
struct Candidate {
    path: PathBuf,
    manifest: Manifest,
    later: Option<Later>,
}

impl Candidate {
    fn load(disk: &dyn Disk, path: &Path) -> Result<Self, OfflineError> {
        let manifest = Manifest::load(disk, path)?;
        Ok(Self { later: Later::list(disk, path, &manifest)?, manifest, path: path.to_owned() })
    }

    /// The lowest and the highest `--before INDEX` whose state the cluster is known to have had.
    fn indexes(&self) -> (Index, Index) {
        let last = self.later.as_ref().map_or(self.manifest.committed, |later| later.progress.last);
        (self.manifest.checkpoint_index() + 1, last + 1)
    }

    /// The earliest and the latest `--before TIME`.
    fn times(&self) -> Option<(u64, u64)> {
        self.later.as_ref().map(|later| (later.progress.begins_at, later.progress.ends_at))
    }
}

/// Returns the backup that has the state before a moment, and the first entry that is not a part of that state. `path`
/// is a backup, or a directory of scheduled ones.
pub(crate) fn choose_backup(
    disk: &dyn Disk,
    path: &Path,
    before: Before,
) -> Result<(PathBuf, Index), OfflineError> {
    let mut paths = scheduled_backups(disk, path)?;
    if paths.is_empty() {
        if let Before::Entry(index) = before {
            return Ok((path.to_owned(), index));
        }
        refuse_unless_backup(disk, path)?;
        paths.push(path.to_owned());
    }
    let (mut candidates, mut first_error) = (Vec::new(), None);
    for path in paths.iter().rev() {
        match Candidate::load(disk, path) {
            Ok(candidate) => candidates.push(candidate),
            Err(error) => _ = first_error.get_or_insert(error),
        }
    }
    let chosen = match before {
        Before::Time(time) => choose_by_time(&candidates, time),
        Before::Entry(index) => match existing_backup(disk, path)? {
            Some(newest) => choose_by_index(candidates, &newest, index),
            None => wrong_use(format!("{} has no complete backup with its file '{BACKUP}'", path.display())),
        },
    };
    match (chosen, first_error) {
        (Err(OfflineError::WrongUse(refusal)), Some(error)) => Err(OfflineError::Damaged(format!(
            "{refusal}. A backup that cannot be read may have it: {error}"
        ))),
        (chosen, _) => chosen,
    }
}

/// `candidates` are ordered from new to old. If the clock was set back, several have the time. The oldest is then the one
/// without later writes.
fn choose_by_time(candidates: &[Candidate], time: u64) -> Result<(PathBuf, Index), OfflineError> {
    for Candidate { path, later, .. } in candidates.iter().rev() {
        let Some(later) = later else { continue };
        if (later.progress.begins_at..=later.progress.ends_at).contains(&time) {
            return Ok((path.clone(), later.first_entry_after(time)?));
        }
    }
    let spans: Vec<_> = candidates.iter().filter_map(Candidate::times).collect();
    let wanted = display_time(time);
    let refusal = match nearest_ends(&spans, time).map(|end| end.map(display_time)) {
        [Some(end), Some(begin)] => {
            format!("{wanted} is in a gap of the archive: it can restore {end}, and then again {begin}")
        }
        [Some(end), None] => format!("{wanted} is after the end of the archive, which is {end}. {GROWS}"),
        [None, Some(begin)] => format!("{wanted} is before the start of the archive, which is {begin}"),
        [None, None] => {
            "only backups that are made with --follow can restore a time: give --before the index of an \
                         entry, or name a backup from before that time"
                .into()
        }
    };
    // Without its file `progress`, a backup may reach further than it seems.
    match candidates.iter().filter_map(|candidate| candidate.later.as_ref()?.first_missing()).next() {
        Some(problem) => Err(OfflineError::Damaged(format!("{refusal}. {}", OfflineError::from(problem)))),
        None => wrong_use(refusal),
    }
}

/// After a restore, the same index stands for other entries. So only the cluster of the `newest` backup counts.
fn choose_by_index(
    mut candidates: Vec<Candidate>,
    newest: &Path,
    index: Index,
) -> Result<(PathBuf, Index), OfflineError> {
    // Those after the newest complete backup lack files, so they come last.
    candidates.sort_by_key(|candidate| candidate.path.as_path() > newest);
    let newest =
        candidates.iter().find(|candidate| candidate.path == newest).map(|newest| newest.manifest.clone());
    let newest = newest.ok_or_else(|| {
        OfflineError::Damaged("the newest backup cannot be read: run 'quorate-server check'".into())
    })?;
    let all_count = candidates.len();
    candidates.retain(|candidate| candidate.manifest.source.cluster_id() == newest.source.cluster_id());
    let span = |candidate: &Candidate| {
        let (first, last) = candidate.indexes();
        // Nothing newer can contradict the uncommitted entries of the newest backup.
        (first, if candidate.manifest == newest { last.max(newest.last + 1) } else { last })
    };
    let spans: Vec<_> = candidates.iter().map(span).collect();
    if let Some(position) = spans.iter().position(|(first, last)| (*first..=*last).contains(&index)) {
        return Ok((candidates.swap_remove(position).path, index));
    }
    let refusal = match nearest_ends(&spans, index) {
        [Some(end), Some(begin)] => {
            format!(
                "entry {index} is in a gap between two backups: the nearest are --before {end} and --before {begin}"
            )
        }
        [Some(end), None] => {
            format!(
                "the backups end at entry {}. {GROWS}. For a time in seconds since 1970, begin with @",
                end - 1
            )
        }
        [None, begin] => format!("these backups reach back only to --before {}", begin.unwrap_or_default()),
    };
    let others = if candidates.len() < all_count {
        ". To use the backup of another cluster, name that backup"
    } else {
        ""
    };
    wrong_use(refusal + others)
}

/// The last end of a span before `wanted`, and the first start after it.
fn nearest_ends(spans: &[(u64, u64)], wanted: u64) -> [Option<u64>; 2] {
    let end = spans.iter().map(|(_, end)| *end).filter(|end| *end < wanted).max();
    let begin = spans.iter().map(|(begin, _)| *begin).filter(|begin| *begin > wanted).min();
    [end, begin]
}
