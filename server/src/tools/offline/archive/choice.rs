//! Finds the backup and the entry that `--before` stands for, and refuses one that could stand for two states.
//!
//! A time can occur twice, if the clock was set back. So can an index, if a cluster has begun empty, or 0.1.7 has restored
//! it. One backup and an index always name one state.

use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

use quorate_protocol::{ClusterId, Index};

use super::timeline::{self, BackupTimes, Stretch};
use super::{Before, Later};
use crate::storage::directory::BACKUP;
use crate::storage::disk::Disk;
use crate::tools::offline::{
    Manifest, OfflineError, display_time, existing_backup, refuse_unless_backup, scheduled_backups, wrong_use,
};

const GROWS: &str = "While 'backup --follow' runs, it adds the new entries to the newest backup every 5 s";

/// A clock that is set back again and again can give a time any number of states.
const CHOICES_SHOWN_MAX: usize = 10;

/// A backup that may have the wanted state.
struct Candidate {
    path: PathBuf,
    manifest: Manifest,
    later: Option<Later>,
    /// Whether its checkpoint and its log have all their files.
    is_complete: bool,
}

impl Candidate {
    fn load(disk: &dyn Disk, path: &Path) -> Result<Self, OfflineError> {
        let manifest = Manifest::load(disk, path)?;
        let later = Later::list(disk, path, &manifest)?;
        let is_complete = existing_backup(disk, path)?.is_some();
        Ok(Self { path: path.to_owned(), manifest, later, is_complete })
    }

    fn cluster(&self) -> Option<ClusterId> {
        self.manifest.source.cluster_id()
    }

    fn last_committed(&self) -> Index {
        self.later.as_ref().map_or(self.manifest.committed, |later| later.progress.last)
    }

    /// How to name the state before an entry, and what tells it from others.
    fn describe_choice(&self, index: Index) -> String {
        let time = match &self.later {
            Some(later) if index > self.manifest.committed => {
                format!("written by {}", display_time(later.state_time(index - 1).written_by))
            }
            _ => format!("written before {}", display_time(self.manifest.unix_seconds)),
        };
        format!("{} --before {index}    ({}, {time})", self.path.display(), describe_cluster(self.cluster()))
    }
}

fn describe_cluster(id: Option<ClusterId>) -> String {
    id.map_or("a cluster that has not formed".into(), |id| format!("cluster {id}"))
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
    let (candidates, error) = load_candidates(disk, &paths);
    let chosen = match before {
        Before::Time(time) => choose_by_time(&candidates, time),
        Before::Entry(_) if candidates.is_empty() => {
            wrong_use(format!("{} has no complete backup with its file '{BACKUP}'", path.display()))
        }
        Before::Entry(index) => choose_by_index(&histories(&candidates), index),
    };
    match (chosen, error) {
        (Err(OfflineError::WrongUse(refusal)), Some(error)) => Err(OfflineError::Damaged(format!(
            "{refusal}. A backup that cannot be read may have it: {error}"
        ))),
        (chosen, _) => chosen,
    }
}

/// Fails if `path` is a directory of scheduled backups in which several clusters have had this index.
pub(crate) fn refuse_ambiguous_index(disk: &dyn Disk, path: &Path, index: Index) -> Result<(), OfflineError> {
    let (candidates, _) = load_candidates(disk, &scheduled_backups(disk, path)?);
    history_with(&histories(&candidates), index).map(drop)
}

/// The backups that can be read, from old to new, and the error of the newest that cannot.
fn load_candidates(disk: &dyn Disk, paths: &[PathBuf]) -> (Vec<Candidate>, Option<OfflineError>) {
    let mut candidates = Vec::new();
    let mut last_error = None;
    for path in paths {
        match Candidate::load(disk, path) {
            Ok(candidate) => candidates.push(candidate),
            Err(error) => last_error = Some(error),
        }
    }
    (candidates, last_error)
}

fn refuse_choices<T>(moment: &str, cause: &str, choices: &[String]) -> Result<T, OfflineError> {
    let shown = choices[..choices.len().min(CHOICES_SHOWN_MAX)].join("\n    ");
    wrong_use(format!(
        "{moment} could mean {} states, as {cause}. Name the backup and the index of the one that you want. The \
         earliest comes first:\n    {shown}",
        choices.len()
    ))
}

fn choose_by_time(candidates: &[Candidate], time: u64) -> Result<(PathBuf, Index), OfflineError> {
    let archived = Vec::from_iter(
        candidates.iter().filter_map(|candidate| Some((candidate, candidate.later.as_ref()?))),
    );
    let problems = Vec::from_iter(archived.iter().map(|(_, later)| later.first_missing()));
    let times = Vec::from_iter(archived.iter().zip(&problems).map(|((candidate, later), problem)| {
        BackupTimes::of(&candidate.manifest, later, problem.as_ref().map(|problem| problem.first_lost))
    }));
    let stretches = timeline::stretches(&times);
    let mut states: Vec<&Stretch> = Vec::new();
    for stretch in stretches.iter().filter(|stretch| stretch.has(time)) {
        let state = |stretch: &Stretch| (times[stretch.backup].cluster, stretch.last);
        if !states.iter().any(|other| state(other) == state(stretch)) {
            states.push(stretch);
        }
    }
    let candidate = |stretch: &Stretch| archived[stretch.backup].0;
    match states[..] {
        [stretch] => match problems[stretch.backup].clone() {
            Some(problem) if times[stretch.backup].has_lost(stretch) => Err(problem.into()),
            _ => Ok((candidate(stretch).path.clone(), stretch.last + 1)),
        },
        [] => {
            let refusal = describe_missing_time(
                &stretches,
                time,
                &Vec::from_iter(archived.iter().map(|(_, later)| *later)),
            );
            // Without its file `progress`, a backup may reach further than it seems.
            match problems.into_iter().flatten().next_back() {
                Some(problem) => {
                    Err(OfflineError::Damaged(format!("{refusal}. {}", OfflineError::from(problem))))
                }
                None => wrong_use(refusal),
            }
        }
        [first, ..] => {
            let choices = states.iter().map(|stretch| candidate(stretch).describe_choice(stretch.last + 1));
            let is_one_cluster =
                states.iter().all(|stretch| candidate(stretch).cluster() == candidate(first).cluster());
            let cause =
                if is_one_cluster { "the clock was set back" } else { "several clusters were archived then" };
            refuse_choices(&display_time(time), cause, &Vec::from_iter(choices))
        }
    }
}

fn describe_missing_time(stretches: &[Stretch], time: u64, archived: &[&Later]) -> String {
    let wanted = display_time(time);
    let spans = Vec::from_iter(stretches.iter().map(|stretch| stretch.from..=stretch.end - 1));
    match nearest_ends(&spans, time).map(|end| end.map(display_time)) {
        [Some(end), Some(begin)] => {
            let before = archived.iter().rfind(|later| later.progress.ends_at < time);
            let cause =
                before.and_then(|later| later.describe_missing_end()).map(|cause| format!(", as {cause}"));
            let cause = cause.unwrap_or_default();
            format!(
                "{wanted} is in a gap of the archive{cause}: it can restore {end}, and then again {begin}"
            )
        }
        [Some(end), None] => {
            format!(
                "{wanted} is after the end of the archive, which is {end}. {}",
                describe_end(archived.last().copied())
            )
        }
        [None, Some(begin)] => format!("{wanted} is before the start of the archive, which is {begin}"),
        [None, None] => {
            "only backups that are made with --follow can restore a time: give --before the index of \
                         an entry, or name a backup from before that time"
                .into()
        }
    }
}

/// Says where the entries after the end of the newest backup may be.
fn describe_end(newest: Option<&Later>) -> &'static str {
    match newest.and_then(Later::describe_missing_end) {
        Some(_) => "This copy lacks its newest entries: copy the backups again, or use the original",
        None => GROWS,
    }
}

/// The backups of one cluster, from old to new.
struct History<'a> {
    backups: Vec<&'a Candidate>,
    /// Whether the cluster may have gone on since its last backup.
    is_newest: bool,
}

fn histories(candidates: &[Candidate]) -> Vec<History<'_>> {
    let mut histories: Vec<History<'_>> = Vec::new();
    for candidate in candidates {
        match histories.iter_mut().find(|history| history.newest().cluster() == candidate.cluster()) {
            Some(history) => history.backups.push(candidate),
            None => histories.push(History {
                backups: vec![candidate],
                is_newest: candidates.last().is_some_and(|newest| newest.cluster() == candidate.cluster()),
            }),
        }
    }
    histories
}

impl<'a> History<'a> {
    fn newest(&self) -> &'a Candidate {
        self.backups.last().expect("a history has a backup")
    }

    /// Each backup with the values of `--before` that it reaches, the best first.
    fn spans(&self) -> Vec<(&'a Candidate, RangeInclusive<Index>)> {
        let mut backups = Vec::from_iter(self.backups.iter().rev().copied());
        backups.sort_by_key(|backup| !backup.is_complete);
        let span = |(place, backup): (usize, &'a Candidate)| {
            // Nothing newer can contradict the uncommitted entries of the newest backup.
            let uncommitted = if place == 0 { backup.manifest.last } else { 0 };
            (backup, backup.manifest.checkpoint_index() + 1..=backup.last_committed().max(uncommitted) + 1)
        };
        backups.into_iter().enumerate().map(span).collect()
    }

    fn backup_with(&self, index: Index) -> Option<&'a Candidate> {
        self.spans().into_iter().find(|(_, span)| span.contains(&index)).map(|(backup, _)| backup)
    }

    /// Whether the cluster may have had this entry, even if no backup reaches it.
    fn may_have_had(&self, index: Index) -> bool {
        let origin = self.newest().manifest.source.origin.map_or(0, |origin| origin.index);
        index > origin && (self.is_newest || self.spans().iter().any(|(_, span)| index <= *span.end()))
    }

    fn describe_choice(&self, index: Index) -> String {
        self.backup_with(index).map_or_else(
            || format!("in no backup, or not archived yet ({})", describe_cluster(self.newest().cluster())),
            |backup| backup.describe_choice(index),
        )
    }
}

/// The only cluster that may have had an entry.
fn history_with<'a, 'b>(
    histories: &'a [History<'b>],
    index: Index,
) -> Result<Option<&'a History<'b>>, OfflineError> {
    let found = Vec::from_iter(histories.iter().filter(|history| history.may_have_had(index)));
    if found.len() <= 1 {
        return Ok(found.first().copied());
    }
    let choices = Vec::from_iter(found.iter().map(|history| history.describe_choice(index)));
    refuse_choices(&format!("entry {index}"), "several clusters have used this index", &choices)
}

fn choose_by_index(histories: &[History<'_>], index: Index) -> Result<(PathBuf, Index), OfflineError> {
    let history = history_with(histories, index)?;
    if let Some(backup) = history.and_then(|history| history.backup_with(index)) {
        return Ok((backup.path.clone(), index));
    }
    let searched = history.map_or(histories, std::slice::from_ref);
    let spans = Vec::from_iter(searched.iter().flat_map(History::spans).map(|(_, span)| span));
    let for_time = "For a time in seconds since 1970, begin with @";
    wrong_use(match nearest_ends(&spans, index) {
        [Some(end), Some(begin)] if history.is_none() => format!(
            "no backup shows a cluster that has used the index {index}: one ends at --before {end}, and a restore has \
             skipped to --before {begin}. {for_time}"
        ),
        [Some(end), Some(begin)] => format!(
            "entry {index} is in a gap between two backups: the nearest are --before {end} and --before {begin}. \
             {for_time}"
        ),
        [Some(end), None] => {
            let further = describe_end(history.and_then(|history| history.newest().later.as_ref()));
            format!("the backups end at entry {}. {further}. {for_time}", end - 1)
        }
        [None, begin] => format!("these backups reach back only to --before {}", begin.unwrap_or_default()),
    })
}

/// The last end of a span before `wanted`, and the first start after it.
fn nearest_ends(spans: &[RangeInclusive<u64>], wanted: u64) -> [Option<u64>; 2] {
    let end = spans.iter().map(|span| *span.end()).filter(|end| *end < wanted).max();
    let begin = spans.iter().map(|span| *span.start()).filter(|begin| *begin > wanted).min();
    [end, begin]
}
