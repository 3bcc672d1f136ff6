//! Makes a backup of a node's data, while the node may be running.
//!
//! The backup copies the newest checkpoint and the log entries after it, and checks both copies. The node may
//! remove a file before the backup opens it. The backup then starts again, up to [`ATTEMPTS_MAX`] times. If
//! the node writes entries meanwhile, [`copy`](crate::log::copy) reads the end of the log again.

use std::io;
use std::path::Path;

use quorate_protocol::Index;

use super::manifest::{BackedUpCheckpoint, Manifest};
use super::{
    Doubt, OfflineError, checkpoints_of, list_existing, log_of, promised, refuse_unless_empty, text,
    wrong_use,
};
use crate::checkpoint::{self, CheckpointError, CheckpointInfo, Damage, Owner, Skipped};
use crate::directory::{
    BACKUP, BACKUP_TEMPORARY, CHECKPOINT, IDENTITY, Identity, LOG, create_durably, failed,
};
use crate::disk::{Disk, is_unreadable};
use crate::log::copy::{Copied, copy, may_have_changed};
use crate::log::inspect::has_committed_from_first;
use crate::node::must_have_log;

/// The maximum number of attempts, if the node keeps removing files that the backup needs.
const ATTEMPTS_MAX: usize = 5;

/// The maximum number of bytes that are copied at once.
const PIECE_BYTES: usize = 1 << 20;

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
    backup_at(disk, from, to, text::now())
}

/// Makes a [`backup`], and records `now` as its time, in seconds since 1970, UTC.
pub(super) fn backup_at(disk: &dyn Disk, from: &Path, to: &Path, now: u64) -> Result<Backup, OfflineError> {
    let names = list_existing(disk, from)?;
    if names.iter().any(|name| name == BACKUP || name == BACKUP_TEMPORARY) {
        return wrong_use(format!("{} is a backup itself: copy its files instead", from.display()));
    }
    if !names.iter().any(|name| name == IDENTITY) {
        return wrong_use(format!(
            "{} is not a data directory, as it has no file 'identity': give the data directory of a node",
            from.display()
        ));
    }
    refuse_unless_empty(disk, from, to)?;
    let source = Identity::load(disk, from)?;
    let may_be_absent = !must_have_log(&source, promised(disk, from, &source));
    let source = source.into_formed();
    create_durably(disk, to)?;
    for part in [CHECKPOINT, LOG].map(|name| to.join(name)) {
        disk.create_directory(&part).map_err(failed("create", &part))?;
    }
    // This file marks the backup as unfinished. At the end, the manifest is written to a file with this name,
    // which is then renamed to `backup`.
    let sign = to.join(BACKUP_TEMPORARY);
    disk.create(&sign).map_err(failed("create", &sign))?;
    // This comes before the copy, as a repair that ends meanwhile would not make the copy whole.
    if let Some(doubt) = Doubt::of_directory(disk, from, &source) {
        doubt.store(disk, to)?;
    }
    disk.sync_directory(to).map_err(failed("sync", to))?;

    let (checkpoint, passed_over, log) = copy_data(disk, from, to, &source, may_be_absent)?;
    let manifest = describe(source, checkpoint, &log, now);
    manifest.store(disk, to)?;
    Ok(Backup { manifest, passed_over })
}

type Data = (Option<CheckpointInfo>, Vec<Skipped>, Copied);

fn copy_data(
    disk: &dyn Disk,
    from: &Path,
    to: &Path,
    source: &Identity,
    may_be_absent: bool,
) -> Result<Data, OfflineError> {
    let mut attempt = 1;
    loop {
        let done = copy_data_once(disk, from, to, source, may_be_absent);
        match done {
            Err(OfflineError::Log(error)) if attempt < ATTEMPTS_MAX && may_have_changed(&error) => {}
            Err(OfflineError::Checkpoint(CheckpointError::Io { source, .. }))
                if attempt < ATTEMPTS_MAX && source.kind() == io::ErrorKind::NotFound => {}
            done => return done,
        }
        attempt += 1;
        remove_files(disk, &checkpoints_of(to))?;
        remove_files(disk, &log_of(to))?;
    }
}

fn remove_files(disk: &dyn Disk, directory: &Path) -> Result<(), OfflineError> {
    for name in disk.list(directory).map_err(failed("list", directory))? {
        let path = directory.join(name);
        disk.remove(&path).map_err(failed("remove", &path))?;
    }
    Ok(())
}

fn copy_data_once(
    disk: &dyn Disk,
    from: &Path,
    to: &Path,
    source: &Identity,
    may_be_absent: bool,
) -> Result<Data, OfflineError> {
    let (checkpoint, passed_over) = copy_newest_checkpoint(disk, from, to, source)?;
    // The log need not contain entries before the checkpoint. For example, the log of a restored directory
    // begins after its checkpoint.
    let after = checkpoint.map_or(0, |info| info.index);
    let mut log = copy(disk, &log_of(from), &log_of(to), after, may_be_absent)?;
    // The node may have installed a checkpoint from its leader, but not have replaced its log yet. The
    // entries after the checkpoint are then from an earlier leader, and were never committed.
    if checkpoint.is_some_and(|info| (1..info.term).contains(&log.next_term)) {
        remove_files(disk, &log_of(to))?;
        let (first, last) = (after + 1, after);
        log = Copied { first, last, next_term: 0, last_term: 0, commit: after, segments: 0, bytes: 0 };
    }
    Ok((checkpoint, passed_over, log))
}

/// Copies the newest intact checkpoint, and checks the copy.
fn copy_newest_checkpoint(
    disk: &dyn Disk,
    from: &Path,
    to: &Path,
    source: &Identity,
) -> Result<(Option<CheckpointInfo>, Vec<Skipped>), OfflineError> {
    let (log, from, to) = (log_of(from), checkpoints_of(from), checkpoints_of(to));
    let owner = Owner { cluster: source.cluster_id(), origin: source.origin };
    let mut skipped = Vec::new();
    for index in checkpoint::list(disk, &from)?.into_iter().rev() {
        let (path, copied) = (checkpoint::path(&from, index), checkpoint::path(&to, index));
        match copy_file(disk, &path, &copied)?.and_then(|()| checkpoint::verify(disk, &copied, index)) {
            Ok((header, info)) => {
                owner.check(&path, &header, &info)?;
                disk.sync_directory(&to).map_err(failed("sync", &to))?;
                return Ok((Some(info), skipped));
            }
            Err(why) => {
                disk.remove(&copied).map_err(failed("remove", &copied))?;
                skipped.push(Skipped { file: path, index, why });
            }
        }
    }
    if let Some(Skipped { file, why: Damage::Version(_), .. }) = skipped.first() {
        return Err(OfflineError::Damaged(format!("{}: {}", file.display(), skipped[0].why)));
    }
    match skipped.first().is_none_or(|newest| has_committed_from_first(disk, &log, newest.index)) {
        true => Ok((None, skipped)),
        false => Err(CheckpointError::AllDamaged(skipped).into()),
    }
}

/// Copies a file that no program changes, and syncs the copy. Returns `Ok(Err(_))` if the disk cannot read a
/// sector of the source file.
fn copy_file(disk: &dyn Disk, from: &Path, to: &Path) -> Result<Result<(), Damage>, OfflineError> {
    let io = |doing: &'static str, path: &Path| {
        let path = path.to_owned();
        move |source| CheckpointError::Io { doing, path, source }
    };
    let source = disk.open_read(from).map_err(io("open", from))?;
    let length = source.length().map_err(io("read", from))?;
    let file = disk.create(to).map_err(io("create", to))?;
    let mut piece = vec![0; length.min(PIECE_BYTES as u64) as usize];
    for offset in (0..length).step_by(PIECE_BYTES) {
        let bytes = (length - offset).min(PIECE_BYTES as u64) as usize;
        match source.read_exact_at(&mut piece[..bytes], offset) {
            Err(error) if is_unreadable(&error) => return Ok(Err(error.into())),
            read => read.map_err(io("read", from))?,
        }
        file.write_all_at(&piece[..bytes], offset).map_err(io("write", to))?;
    }
    file.sync_data().map_err(io("sync", to))?;
    Ok(Ok(()))
}

fn describe(source: Identity, checkpoint: Option<CheckpointInfo>, log: &Copied, now: u64) -> Manifest {
    let (index, term): (Index, _) = checkpoint.map_or((0, 0), |info| (info.index, info.term));
    // The newest checkpoint may contain later entries than the log.
    let (last, last_term) = if log.last > index { (log.last, log.last_term) } else { (index, term) };
    Manifest {
        source,
        unix_seconds: now,
        checkpoint: checkpoint.map(BackedUpCheckpoint::from),
        first: log.first,
        last,
        last_term,
        committed: log.commit.max(index),
        segments: log.segments as u64,
        log_bytes: log.bytes,
    }
}
