//! Makes a backup of a node's data, while the node may be running.
//!
//! The backup checks and copies a checkpoint and the log entries after it. It opens all files before it copies the
//! first. If the node has removed one by then, the backup starts again, up to [`ATTEMPTS_MAX`] times.

pub(super) mod target;

use std::cell::Cell;
use std::io::{self, Read, Write};
use std::path::Path;
use std::sync::Arc;

use quorate_protocol::Index;

use super::archive::{LATER, Later};
use super::doubt::DOUBT;
use super::manifest::{BackedUpCheckpoint, Manifest, SUCCESSOR};
use super::{
    Doubt, OfflineError, check_up_to, checkpoints_of, list_existing, log_of, promised, refuse_unless_empty,
    text, wrong_use,
};
use crate::node::must_have_log;
use crate::storage::checkpoint::{self, CheckpointError, CheckpointInfo, Damage, Owner, Skipped};
use crate::storage::directory::log_names::segment_first;
use crate::storage::directory::{CHECKPOINT, IDENTITY, Identity, LOG, failed, is_backup, is_own_file};
use crate::storage::disk::{Disk, DiskFile};
use crate::storage::log::copy::{CopySummary, OpenLog, may_have_changed};
use crate::storage::log::inspect::has_committed_prefix;
use target::{Directory, Stream, Target};

/// The maximum number of attempts, if the node keeps removing files that the backup needs.
const ATTEMPTS_MAX: usize = 5;

/// A completed backup.
#[derive(Debug)]
pub struct Backup {
    /// The content of the backup.
    pub manifest: Manifest,
    /// Damaged checkpoints that are newer than the copied one. The backup does not need them, because the log
    /// has all entries after the copied checkpoint.
    pub passed_over: Vec<Skipped>,
}

/// Copies the data directory `from` to `to`, which must be empty or absent. This does not disturb a running
/// node. The backup contains everything that the node had written before the call.
pub fn backup(disk: &dyn Disk, from: &Path, to: &Path) -> Result<Backup, OfflineError> {
    Original::find(disk, from)?.copy_to(to)
}

/// Verifies the existing backup `from`, and writes it as a tar file. Damage in its later entries is reported only
/// after that, as the tar file can still restore what comes before the damage.
pub(crate) fn pack(disk: &dyn Disk, from: &Path, out: &mut dyn Write) -> Result<Manifest, OfflineError> {
    if let Some(wrong) = check_up_to(disk, from, 0)?.first_wrong() {
        return Err(OfflineError::Damaged(format!(
            "{}: {}; {}",
            from.join(&wrong.file).display(),
            wrong.what,
            wrong.act
        )));
    }
    let manifest = Manifest::load(disk, from)?;
    let mut stream = Stream::begin(out, manifest.unix_seconds)?;
    put_doubt(&mut stream, Doubt::load(disk, from))?;
    // A restore must stay above that cluster's indexes, and may have nothing but this tar file.
    if let Some(bytes) = manifest.of_successor(disk, from).map(|successor| successor.encode()) {
        stream.put(SUCCESSOR.as_ref(), bytes.len() as u64, &mut &bytes[..])?;
    }
    if let Some(made) = manifest.checkpoint {
        copy_file(disk, from, &checkpoint::path(CHECKPOINT.as_ref(), made.index), &mut stream)?;
    }
    for name in list_existing(disk, &log_of(from))?.iter().filter(|name| is_own_file(LOG, name)) {
        copy_file(disk, from, &Path::new(LOG).join(name), &mut stream)?;
    }
    let Some(later) = Later::list(disk, from, &manifest)? else {
        return stream.finish(&manifest).map(|()| manifest);
    };
    stream.put_directory(LATER)?;
    later.relative_paths().try_for_each(|name| copy_file(disk, from, &name, &mut stream))?;
    if let Some((name, bytes)) = later.listed_progress() {
        stream.put(&name, bytes.len() as u64, &mut &bytes[..])?;
    }
    stream.finish(&manifest)?;
    later.read(disk, 0..=Index::MAX, |item| item.map(drop)).map_err(|problem| {
        OfflineError::Damaged(format!(
            "the tar file is written, but has the same damage as {}",
            OfflineError::from(problem)
        ))
    })?;
    Ok(manifest)
}

/// A data directory that is to be backed up.
pub(crate) struct Original<'a> {
    disk: &'a dyn Disk,
    path: &'a Path,
    pub(super) identity: Identity,
    may_lack_log: bool,
    /// It is judged before the copy, as a repair that ends meanwhile would not make the copy whole.
    pub(crate) doubt: Option<Doubt>,
    /// Whether to begin as far back as the log reaches, and not at the newest checkpoint.
    pub(crate) with_history: bool,
    /// After a copy with history: the problem of an old file that has made the backup begin later.
    pub(crate) history_problem: Cell<Option<String>>,
    /// The time of the backup.
    pub(super) unix_seconds: u64,
}

/// An intact checkpoint. It stays readable if the node removes it.
struct OpenCheckpoint {
    file: Arc<dyn DiskFile>,
    info: CheckpointInfo,
}

impl<'a> Original<'a> {
    pub(crate) fn find(disk: &'a dyn Disk, path: &'a Path) -> Result<Self, OfflineError> {
        let names = list_existing(disk, path)?;
        if is_backup(&names) {
            return wrong_use(format!("{} is a backup itself: copy its files instead", path.display()));
        }
        if !names.iter().any(|name| name == IDENTITY) {
            return wrong_use(format!(
                "{} is not a data directory, as it has no file 'identity': give the data directory of a node",
                path.display()
            ));
        }
        let identity = Identity::load(disk, path)?;
        let may_lack_log = !must_have_log(&identity, promised(disk, path, &identity));
        let identity = identity.into_formed();
        let doubt = Doubt::of_directory(disk, path, &identity);
        Ok(Self {
            disk,
            path,
            identity,
            may_lack_log,
            doubt,
            with_history: false,
            history_problem: Cell::default(),
            unix_seconds: text::now(),
        })
    }

    /// Makes the backup in a directory, which must be empty or absent.
    pub(crate) fn copy_to(&self, to: &Path) -> Result<Backup, OfflineError> {
        refuse_unless_empty(self.disk, self.path, to)?;
        self.copy(&mut Directory::create(self.disk, to)?)
    }

    /// Writes the backup as a tar file. This needs no disk space, and the memory of two segments.
    pub(crate) fn stream(&self, out: &mut dyn Write) -> Result<Backup, OfflineError> {
        self.copy(&mut Stream::begin(out, self.unix_seconds)?)
    }

    pub(super) fn copy(&self, target: &mut dyn Target) -> Result<Backup, OfflineError> {
        put_doubt(target, self.doubt)?;
        let mut attempt = 1;
        let backup = loop {
            match self.copy_data(target) {
                Err(error) if attempt < ATTEMPTS_MAX && may_pass(&error) => {
                    if !target.clear()? {
                        let why = "the tar file is incomplete, as the log has changed or is damaged";
                        return Err(OfflineError::Damaged(format!("{why}: try again ({error})")));
                    }
                }
                done => break done?,
            }
            attempt += 1;
        };
        target.finish(&backup.manifest).map(|()| backup)
    }

    fn copy_data(&self, target: &mut dyn Target) -> Result<Backup, OfflineError> {
        let (newest, passed_over) = self.newest_checkpoint()?;
        let (newest_index, newest_term) =
            newest.as_ref().map_or((0, 0), |checkpoint| (checkpoint.info.index, checkpoint.info.term));
        let (checkpoint, log) = match self.with_history.then(|| self.oldest_start(newest_index)).flatten() {
            Some(start) => start,
            None => (newest, self.open_log(newest_index)?),
        };
        let info = checkpoint.as_ref().map(|checkpoint| checkpoint.info);
        if let Some(OpenCheckpoint { file, info }) = checkpoint {
            put_file(target, &checkpoint::path(CHECKPOINT.as_ref(), info.index), &*file)?;
        }
        let put = |name: &str, mut bytes: &[u8]| {
            target.put(&Path::new(LOG).join(name), bytes.len() as u64, &mut bytes)
        };
        let manifest = self.build_manifest(info, &log.copy(info.map_or(0, |info| info.term), put)?);
        if manifest.last < newest_index || manifest.last_term < newest_term {
            let why = "the log ends before the newest checkpoint, as the node is catching up";
            return Err(OfflineError::Damaged(format!(
                "{why}: back up another node, or leave out --history"
            )));
        }
        Ok(Backup { manifest, passed_over })
    }

    /// The earliest state before the `newest` checkpoint that the log continues: an empty store, or a checkpoint.
    fn oldest_start(&self, newest: Index) -> Option<(Option<OpenCheckpoint>, OpenLog)> {
        self.history_problem.set(None);
        let indexes = checkpoint::list(self.disk, &checkpoints_of(self.path)).ok()?;
        let first = self.disk.list(&log_of(self.path)).ok()?.iter().find_map(|name| segment_first(name))?;
        let mut starts = [0].into_iter().chain(indexes).filter(|index| first <= index + 1 && *index < newest);
        starts.find_map(|index| {
            self.open_start(index, newest)
                .map_err(|error| self.history_problem.set(Some(error.to_string())))
                .ok()
        })
    }

    /// Opens the files for a backup that begins at `index`. Those that only its history needs are checked before any is
    /// copied, as a tar file cannot take a file back.
    fn open_start(
        &self,
        index: Index,
        newest: Index,
    ) -> Result<(Option<OpenCheckpoint>, OpenLog), OfflineError> {
        let log = self.open_log(index)?;
        let checkpoint = match index {
            0 => None,
            _ => Some(
                self.open_checkpoint(index)?.map_err(|skipped| OfflineError::Damaged(skipped.to_string()))?,
            ),
        };
        log.check_covered_segments(newest)?;
        Ok((checkpoint, log))
    }

    /// The newest intact checkpoint, and the damaged ones after it.
    fn newest_checkpoint(&self) -> Result<(Option<OpenCheckpoint>, Vec<Skipped>), OfflineError> {
        let mut skipped = Vec::new();
        for index in checkpoint::list(self.disk, &checkpoints_of(self.path))?.into_iter().rev() {
            match self.open_checkpoint(index)? {
                Ok(intact) => return Ok((Some(intact), skipped)),
                Err(damaged) => skipped.push(damaged),
            }
        }
        match skipped.first() {
            Some(newest @ Skipped { why: Damage::Version(_), .. }) => {
                Err(OfflineError::Damaged(newest.to_string()))
            }
            Some(newest) if !has_committed_prefix(self.disk, &log_of(self.path), newest.index) => {
                Err(CheckpointError::AllDamaged(skipped).into())
            }
            _ => Ok((None, skipped)),
        }
    }

    fn open_checkpoint(&self, index: Index) -> Result<Result<OpenCheckpoint, Skipped>, CheckpointError> {
        let path = checkpoint::path(&checkpoints_of(self.path), index);
        let not_opened = |source| CheckpointError::Io { doing: "open", path: path.clone(), source };
        let file = self.disk.open_read(&path).map_err(not_opened)?;
        let owner = Owner { cluster: self.identity.cluster_id(), origin: self.identity.origin };
        match checkpoint::verify_file(&*file, index) {
            Ok((header, info)) => {
                owner.check(&path, &header, &info).map(|()| Ok(OpenCheckpoint { file, info }))
            }
            Err(why) => Ok(Err(Skipped { file: path, index, why })),
        }
    }

    fn open_log(&self, after: Index) -> Result<OpenLog, OfflineError> {
        Ok(OpenLog::after(after, self.disk, &log_of(self.path), self.may_lack_log)?)
    }

    fn build_manifest(&self, checkpoint: Option<CheckpointInfo>, log: &CopySummary) -> Manifest {
        let (index, term) = checkpoint.map_or((0, 0), |info| (info.index, info.term));
        // The newest checkpoint may contain later entries than the log.
        let (last, last_term) = if log.last > index { (log.last, log.last_term) } else { (index, term) };
        Manifest {
            source: self.identity.clone(),
            unix_seconds: self.unix_seconds,
            checkpoint: checkpoint.map(BackedUpCheckpoint::from),
            first: log.first,
            last,
            last_term,
            committed: log.commit.max(index),
            segments: log.segments as u64,
            log_bytes: log.bytes,
        }
    }
}

/// Whether the node may have caused this error by changing its files.
fn may_pass(error: &OfflineError) -> bool {
    match error {
        OfflineError::Log(error) => may_have_changed(error),
        OfflineError::Checkpoint(CheckpointError::Io { source, .. }) => {
            source.kind() == io::ErrorKind::NotFound
        }
        _ => false,
    }
}

pub(super) fn put_doubt(target: &mut dyn Target, doubt: Option<Doubt>) -> Result<(), OfflineError> {
    let Some(doubt) = doubt else { return Ok(()) };
    let name = serde_json::to_vec(&doubt).expect("a name serialises");
    target.put(DOUBT.as_ref(), name.len() as u64, &mut &name[..])
}

/// Copies the file `name` below `from`, which no program changes.
pub(super) fn copy_file(
    disk: &dyn Disk,
    from: &Path,
    name: &Path,
    target: &mut dyn Target,
) -> Result<(), OfflineError> {
    let path = from.join(name);
    put_file(target, name, &*disk.open_read(&path).map_err(failed("open", &path))?)
}

fn put_file(target: &mut dyn Target, name: &Path, file: &dyn DiskFile) -> Result<(), OfflineError> {
    let length = file.length().map_err(failed("read", name))?;
    target.put(name, length, &mut Sequential { file, offset: 0 }.take(length))
}

/// Reads a file from its start, and fails at its end.
struct Sequential<'a> {
    file: &'a dyn DiskFile,
    offset: u64,
}

impl Read for Sequential<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.file.read_exact_at(buffer, self.offset)?;
        self.offset += buffer.len() as u64;
        Ok(buffer.len())
    }
}
