//! The files with the later entries of a backup.
//!
//! ```text
//! later/progress                                  how far the entries reach; replaced after each pass
//! later/<first>-<last>-<since>-<until>.entries    the entries that the node committed between two times
//! later/<n>-<last>-<complete>-<from>-<to>.step    empty: after the entry `last`, the clock was set, or may have been
//! ```
//!
//! `progress` is a [small file](crate::storage::directory::small_file) with the magic number "QRMPROGR" and version 1. Its
//! payload is [`Progress`], encoded with postcard. It is written before the first file of entries, and again after
//! each, so it reveals a missing last file. That is no damage: a program that copies the directory lists the files first,
//! and reads `progress` when it may count further ones.
//!
//! A file of entries begins like a small file, with "QRMLATER" and version 1. That payload is the [`EntryFile`], and the
//! incarnation of the backup's source. The entries follow as they are in the log, each with its own checksum.

use std::io::ErrorKind;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

use quorate_protocol::entry::{self, Entry};
use quorate_protocol::{Incarnation, Index, parse};
use serde::{Deserialize, Serialize};

use super::step::ClockStep;
use super::timeline::BackupTimes;
use crate::storage::directory::small_file::{SmallFile, replace_file};
use crate::storage::directory::{DirectoryError, failed};
use crate::storage::disk::Disk;
use crate::storage::log::BATCH_BYTES_MAX;
use crate::tools::offline::text::{self, named_time, time_name};
use crate::tools::offline::{Manifest, OfflineError};

pub(in crate::tools::offline) const LATER: &str = "later";

/// A file is finished once it has this many bytes of entries.
pub(super) const FILE_BYTES: usize = 8 << 20;

/// The last entry may take a file beyond [`FILE_BYTES`].
const FILE_BYTES_MAX: usize = FILE_BYTES + BATCH_BYTES_MAX;

/// A log records a commit in its next batch, or after an idle second. So the entries that a backup has beyond the
/// recorded commit may have been committed this long before the backup.
const COMMIT_RECORDED_WITHIN_SECONDS: u64 = 2;

/// The last pass before a node has stopped may have taken this long.
const CUT_OFF_SECONDS_MIN: u64 = 10;

const PROGRESS: SmallFile = SmallFile {
    magic: *b"QRMPROGR",
    version: 1,
    payload_bytes_max: 64,
    name: "progress",
    temporary: "progress.tmp",
    not_one: "it does not begin with the magic number of the file 'progress'",
};

/// Only the header of a file of entries has this format. The name is the extension.
const ENTRIES: SmallFile = SmallFile {
    magic: *b"QRMLATER",
    version: 1,
    payload_bytes_max: 80,
    name: ".entries",
    temporary: "entries.tmp",
    not_one: "its header is damaged, or belongs to another file",
};

/// How far the later entries reach. Times are seconds since 1970, by the clock of the node's machine.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Progress {
    /// The earliest time that can be restored. The backup itself has no later write.
    pub(crate) begins_at: u64,
    /// The end of the last pass, which is the latest time that can be restored.
    pub(crate) ends_at: u64,
    /// The files have all entries that the node had at this time, and the node was not known to be behind its leader then.
    pub(crate) complete_at: u64,
    /// The last entry in the files, or the manifest's `committed` if there is no file.
    pub(crate) last: Index,
    /// `complete_at` from before the node was cut off or may have been down, until it commits again. The entries that it catches up
    /// with are older than the pass that finds them.
    pub(crate) away_since: Option<u64>,
}

impl Progress {
    /// The time from which on the next entries may have been written.
    pub(super) fn next_since(&self) -> u64 {
        self.away_since.unwrap_or(self.complete_at)
    }

    fn payload(&self) -> Vec<u8> {
        postcard::to_vec(self).expect("numbers serialise")
    }
}

/// What the name of a file of entries says.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
pub(crate) struct EntryFile {
    pub(crate) first: Index,
    pub(crate) last: Index,
    /// The node had none of the entries before this time.
    pub(crate) since: u64,
    /// The node had all of them by this time.
    pub(crate) until: u64,
}

impl EntryFile {
    fn name(&self) -> String {
        let Self { first, last, since, until } = *self;
        format!("{first:020}-{last:020}-{}-{}{}", time_name(since), time_name(until), ENTRIES.name)
    }

    fn from_name(name: &str) -> Option<Self> {
        let (first, last) = (name.get(..20)?.parse().ok()?, name.get(21..41)?.parse().ok()?);
        let (since, until) = (named_time(name.get(42..60)?)?, named_time(name.get(61..79)?)?);
        Some(Self { first, last, since, until })
            .filter(|file| 0 < first && first <= last && last < Index::MAX && file.name() == name)
    }

    fn header(&self, source: Incarnation) -> Vec<u8> {
        ENTRIES.encode(&postcard::to_vec(&(self, source)).expect("numbers serialise"))
    }
}

/// Whether this name in the directory `later` is one of Quorate's.
pub(in crate::tools::offline) fn is_later_file(name: &str) -> bool {
    [PROGRESS.name, PROGRESS.temporary, ENTRIES.temporary].contains(&name)
        || EntryFile::from_name(name).is_some()
        || ClockStep::from_name(name).is_some()
}

/// Whether a backup has later entries, even if its other files are damaged.
pub(crate) fn has_later_entries(disk: &dyn Disk, backup: &Path) -> bool {
    disk.list(&backup.join(LATER)).is_ok_and(|names| names.iter().any(|name| is_later_file(name)))
}

/// A file that is damaged or missing.
#[derive(Clone, Debug)]
pub(crate) struct Problem {
    pub(crate) path: PathBuf,
    pub(crate) what: String,
    /// The first entry that cannot be restored because of it.
    pub(crate) first_lost: Index,
}

impl Problem {
    pub(crate) fn advice(&self) -> String {
        let first_lost = self.first_lost;
        format!(
            "use another copy or the backups of another node, or go no further than --before {first_lost}"
        )
    }
}

impl From<Problem> for OfflineError {
    fn from(problem: Problem) -> Self {
        Self::Damaged(format!("{}: {}; {}", problem.path.display(), problem.what, problem.advice()))
    }
}

/// When the data was as it is after a certain entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct StateTime {
    /// The state has every write that the node had at this time. `None` if that is unknown.
    pub(crate) complete_at: Option<u64>,
    /// The state has no write that the node got after this time.
    pub(crate) written_by: u64,
}

/// The later entries of one backup, as far as the names of the files and `progress` show them.
#[derive(Debug)]
pub(crate) struct Later {
    pub(super) directory: PathBuf,
    source: Incarnation,
    /// The entry that the first file continues.
    pub(super) base: Index,
    pub(crate) progress: Progress,
    /// Why the file `progress` cannot be read. `progress` is then guessed from the names.
    progress_problem: Option<String>,
    /// What that file says, if it counts more files than there are. `progress` then ends with the last one.
    counted: Option<Progress>,
    pub(super) files: Vec<EntryFile>,
    pub(super) steps: Vec<ClockStep>,
}

impl Later {
    /// Later entries that have no file yet. The backup has no write after the time `now`.
    pub(super) fn new(backup: &Path, manifest: &Manifest, now: u64) -> Self {
        let unrecorded = if manifest.last > manifest.committed { COMMIT_RECORDED_WITHIN_SECONDS } else { 0 };
        let progress = Progress {
            begins_at: now,
            ends_at: now,
            complete_at: manifest.unix_seconds.saturating_sub(unrecorded),
            last: manifest.committed,
            away_since: None,
        };
        Self {
            directory: backup.join(LATER),
            source: manifest.source.incarnation,
            base: manifest.committed,
            progress,
            progress_problem: None,
            counted: None,
            files: Vec::new(),
            steps: Vec::new(),
        }
    }

    /// Lists the later entries of a backup, if it has any. They may be growing meanwhile.
    pub(crate) fn list(
        disk: &dyn Disk,
        backup: &Path,
        manifest: &Manifest,
    ) -> Result<Option<Self>, OfflineError> {
        let mut later = Self::new(backup, manifest, 0);
        // This comes first, so that the listing has all the files that it counts.
        let progress = load_progress(disk, &later.directory);
        let names = match disk.list(&later.directory) {
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
                return Ok(None);
            }
            names => names.map_err(failed("list", &later.directory))?,
        };
        later.files = names.iter().filter_map(|name| EntryFile::from_name(name)).collect();
        later.steps = names.iter().filter_map(|name| ClockStep::from_name(name)).collect();
        match progress {
            Ok(progress) => later.progress = progress,
            Err(error) if is_missing(&error) && later.files.is_empty() => return Ok(None),
            Err(error @ DirectoryError::NewerVersion { .. }) => return Err(error.into()),
            Err(error) => {
                later.progress.begins_at = later.files.first().map_or(0, |file| file.until);
                later.progress_problem = Some(describe_unreadable(error));
            }
        }
        later.end_with_last_file(manifest);
        Ok(Some(later))
    }

    /// Makes `progress` agree with the files. A kill may have come before it counted the last one, and a copy may lack that.
    fn end_with_last_file(&mut self, manifest: &Manifest) {
        let newest = self.files.last().copied();
        let last = newest.map_or(self.base, |file| file.last);
        if last < self.progress.last {
            self.counted = Some(self.progress);
            let without_files = Self::new(&self.directory, manifest, self.progress.begins_at).progress;
            self.progress.complete_at = newest.map_or(without_files.complete_at, |file| file.since);
            self.progress.away_since = None;
            self.steps.retain(|step| step.last < last);
        }
        if last != self.progress.last {
            self.progress.last = last;
            self.progress.ends_at = newest.map_or(self.progress.begins_at, |file| file.until);
        }
    }

    /// Whether the last passes have found the node running, but long without its cluster. A node that is down leaves the
    /// same `away_since`, but then only a file of entries moves `ends_at`.
    pub(crate) fn is_cut_off(&self) -> bool {
        let Progress { complete_at, ends_at, away_since, .. } = self.progress;
        away_since == Some(complete_at)
            && ends_at > complete_at + CUT_OFF_SECONDS_MIN
            && self.files.last().is_none_or(|file| file.until < ends_at)
    }

    /// Says how far the files reach, if the newest ones are missing.
    pub(crate) fn describe_missing_end(&self) -> Option<String> {
        let Progress { last, ends_at, .. } = self.progress;
        Some(format!(
            "this copy reaches to entry {last} and {}, and lacks the newest entries, {} to {}",
            text::time(ends_at),
            last + 1,
            self.counted?.last
        ))
    }

    /// The files in the order of their entries, and between them those that are missing.
    fn parts(&self) -> Vec<Result<EntryFile, Problem>> {
        let missing = |first_lost, last_lost| {
            let path = self.directory.join(format!("{first_lost:020}-*{}", ENTRIES.name));
            Err(Problem {
                path,
                what: format!("entries {first_lost} to {last_lost} are missing"),
                first_lost,
            })
        };
        let (mut parts, mut next) = (Vec::new(), self.base + 1);
        for file in &self.files {
            if file.first > next {
                parts.push(missing(next, file.first - 1));
            }
            parts.push(Ok(*file));
            next = next.max(file.last + 1);
        }
        if let Some(what) = self.progress_problem.clone() {
            parts.push(Err(Problem { path: self.directory.join(PROGRESS.name), what, first_lost: next }));
        }
        parts
    }

    /// The first problem that shows without reading any entry.
    pub(crate) fn first_missing(&self) -> Option<Problem> {
        self.parts().into_iter().find_map(Result::err)
    }

    /// Passes on the entries in a range, and a problem in the place of those that cannot be read.
    pub(crate) fn read<E>(
        &self,
        disk: &dyn Disk,
        range: RangeInclusive<Index>,
        mut on_item: impl FnMut(Result<(&EntryFile, Entry<'_>), Problem>) -> Result<(), E>,
    ) -> Result<(), E> {
        let (mut next, end) = ((self.base + 1).max(*range.start()), *range.end());
        for part in self.parts() {
            match part {
                Err(problem) if problem.first_lost <= end => on_item(Err(problem))?,
                Ok(file) if file.first.max(next) <= file.last.min(end) => {
                    self.read_file(disk, &file, next..=file.last.min(end), &mut on_item)?;
                    next = file.last + 1;
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn read_file<E>(
        &self,
        disk: &dyn Disk,
        file: &EntryFile,
        range: RangeInclusive<Index>,
        on_item: &mut impl FnMut(Result<(&EntryFile, Entry<'_>), Problem>) -> Result<(), E>,
    ) -> Result<(), E> {
        let problem = |index: Index, what: String| {
            Err(Problem { path: self.path(file), what, first_lost: index.max(*range.start()) })
        };
        let bytes = match self.entry_bytes(disk, file) {
            Ok(bytes) => bytes,
            Err(what) => return on_item(problem(file.first, what)),
        };
        let mut entries = entry::iterate(&bytes);
        for index in file.first..=*range.end() {
            match entries.next() {
                Some(Ok(entry)) if entry.index != index => {
                    return on_item(problem(
                        index,
                        format!("entry {} is where {index} should be", entry.index),
                    ));
                }
                Some(Ok(entry)) if range.contains(&index) => on_item(Ok((file, entry)))?,
                Some(Ok(_)) => {}
                Some(Err(error)) => {
                    return on_item(problem(index, format!("entry {index} is damaged ({error})")));
                }
                None => return on_item(problem(index, format!("it ends before entry {index}"))),
            }
        }
        Ok(())
    }

    /// The content of a file after its header. Only the header is checked.
    pub(super) fn entry_bytes(&self, disk: &dyn Disk, file: &EntryFile) -> Result<Vec<u8>, String> {
        let bytes = disk.open_read(&self.path(file)).and_then(|opened| opened.read_all(FILE_BYTES_MAX));
        let mut bytes = bytes.map_err(|error| format!("cannot read it: {error}"))?;
        let header = file.header(self.source);
        if !bytes.starts_with(&header) {
            return Err(ENTRIES.not_one.into());
        }
        bytes.drain(..header.len());
        Ok(bytes)
    }

    pub(super) fn path(&self, file: &EntryFile) -> PathBuf {
        self.directory.join(file.name())
    }

    /// The paths of all files but `progress`, relative to the backup.
    pub(in crate::tools::offline) fn relative_paths(&self) -> impl Iterator<Item = PathBuf> {
        let names = self.files.iter().map(EntryFile::name).chain(self.steps.iter().map(ClockStep::name));
        names.map(|name| Path::new(LATER).join(name))
    }

    /// The relative path and the bytes of `progress` as it was when the files were listed, unless it was unreadable.
    pub(in crate::tools::offline) fn listed_progress(&self) -> Option<(PathBuf, Vec<u8>)> {
        let bytes = PROGRESS.encode(&self.counted.unwrap_or(self.progress).payload());
        self.progress_problem.is_none().then(|| (Path::new(LATER).join(PROGRESS.name), bytes))
    }

    /// When the data was as it is after the entry `last`.
    pub(crate) fn state_time(&self, last: Index) -> StateTime {
        let file_with =
            |index: Index| self.files.iter().find(|file| (file.first..=file.last).contains(&index));
        let before_step = self.steps.iter().find(|step| step.last == last).map(|step| step.complete_at);
        let at_end = (last >= self.progress.last).then_some(self.progress.next_since());
        StateTime {
            complete_at: before_step.or(file_with(last + 1).map(|next| next.since)).or(at_end),
            written_by: file_with(last).map_or(self.progress.begins_at, |file| file.until),
        }
    }

    /// The state after the entry `last` stands for `time`. Returns up to which time it has all that the node had. This
    /// differs from [`state_time`](Self::state_time) if the clock was set while that state lasted.
    pub(crate) fn complete_at(&self, manifest: &Manifest, last: Index, time: u64) -> Option<u64> {
        let times = BackupTimes::of(manifest, self, None);
        let with_time = times.stretches.iter().filter(|own| own.last == last && own.has(time));
        with_time.map(|stretch| stretch.complete_at).max()
    }

    /// Durably adds a file. [`store_progress`](Self::store_progress) must have been called before.
    pub(super) fn add_file(
        &mut self,
        disk: &dyn Disk,
        file: EntryFile,
        entries: &[u8],
    ) -> Result<(), OfflineError> {
        let bytes = [&file.header(self.source), entries].concat();
        replace_file(disk, &self.directory, [ENTRIES.temporary, &file.name()], &bytes).inspect_err(|_| {
            // On a full disk, something else may need the space more.
            let _ = disk.remove(&self.directory.join(ENTRIES.temporary));
        })?;
        self.files.push(file);
        self.progress.last = file.last;
        Ok(())
    }

    /// Notes that the times up to `now` can be restored. A correction of the clock takes none of them away.
    pub(super) fn extend_to(&mut self, now: u64) {
        self.progress.ends_at = self.progress.ends_at.max(now);
    }

    /// Durably notes that the clock shows `to` instead of `from`.
    pub(super) fn add_step(&mut self, disk: &dyn Disk, from: u64, to: u64) -> Result<(), OfflineError> {
        let number = self.steps.last().map_or(0, |step| step.number + 1);
        let Progress { last, complete_at, away_since, .. } = self.progress;
        let step = ClockStep { number, last, complete_at: self.progress.next_since(), from, to };
        self.progress.ends_at = to;
        self.progress.complete_at = complete_at.min(to);
        self.progress.away_since = away_since.map(|since| since.min(to));
        // In the other order, a kill would leave the old end after the step, as if passes had seen all times up to it.
        self.store_progress(disk)?;
        let path = self.directory.join(step.name());
        disk.create(&path).map_err(failed("create", &path))?;
        disk.sync_directory(&self.directory).map_err(failed("sync", &self.directory))?;
        self.steps.push(step);
        Ok(())
    }

    pub(super) fn store_progress(&self, disk: &dyn Disk) -> Result<(), OfflineError> {
        Ok(PROGRESS.store(disk, &self.directory, &self.progress.payload())?)
    }
}

/// Reads the file `progress` in a directory `later`.
fn load_progress(disk: &dyn Disk, directory: &Path) -> Result<Progress, DirectoryError> {
    let malformed =
        |_| DirectoryError::Damaged { path: directory.join(PROGRESS.name), why: "its content is malformed" };
    parse(&PROGRESS.load(disk, directory)?).map_err(malformed)
}

fn is_missing(error: &DirectoryError) -> bool {
    matches!(error, DirectoryError::Io { source, .. } if source.kind() == ErrorKind::NotFound)
}

fn describe_unreadable(error: DirectoryError) -> String {
    let why = match error {
        _ if is_missing(&error) => "it is missing".into(),
        DirectoryError::Damaged { why, .. } => why.into(),
        other => other.to_string(),
    };
    format!("{why}, so it is unknown whether the last files are missing")
}
