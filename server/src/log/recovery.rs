//! Opens the log when a node starts, and repairs the effects of a crash. The [parent module](super) defines
//! which batches are torn or damaged, and [`scan`](super::scan) finds them.
//!
//! Recovery changes nothing until it has accepted all files. Then it makes these changes, each one durable
//! before the next:
//!
//! 1. It removes the segments that are no longer needed, oldest first.
//! 2. It overwrites a torn batch with zeros.
//! 3. It writes all entries again that the log does not record as durable, unless the disk shows them (R18).
//! 4. It records in the file `newest` which segment is the newest.
//! 5. It writes a batch that records all entries as durable.
//!
//! If a crash interrupts recovery, the next recovery produces the same log.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_protocol::{Durability, Index};

use super::background::Background;
use super::direct::Aligned;
use super::format::{BATCH_HEADER_BYTES, BatchKind, SEGMENT_HEADER_BYTES, SegmentHeader};
use super::layout::Layout;
use super::newest;
use super::rewrite::{REWRITE_BYTES, rewrite};
use super::roll::{NewFile, NewSegment};
use super::scan::{BreakReason, Run, Scan, SegmentFile, SegmentFiles, TornTail, damaged};
use super::segment::{Segment, Segments, Shared};
use super::size::least_bytes;
use super::{Active, Log, LogError, LogSettings, ROLL_FILE_NAME};
use crate::disk::Disk;
use crate::mutant::{Mutant, is_on};

/// What a recovery has found and changed.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Recovery {
    /// The index of the first entry. If the log is empty, this is the index that the next entry will have.
    pub first: Index,
    /// The index of the last entry, or `first` − 1 if there is none.
    pub last: Index,
    /// The highest index that the log or a checkpoint records as committed, at most `last`. Later entries may
    /// be committed, too (R17).
    pub committed: Index,
    /// The last entry that the log recorded as durable, before recovery wrote anything.
    pub mark: Index,
    /// The torn batch that was removed from the end of the log, if any.
    pub torn: Option<TornTail>,
    /// The number of bytes that the log did not record as durable. They were written again, or found on the disk
    /// itself (R18).
    pub rewritten_bytes: u64,
    /// The number of segments that were removed because a checkpoint contains their entries.
    pub segments_removed: usize,
}

pub(super) fn recover(
    disk: Arc<dyn Disk>,
    directory: PathBuf,
    settings: LogSettings,
    base: Index,
    newest_checkpoint: Index,
) -> Result<(Log, Recovery), LogError> {
    create_directory(&*disk, &directory)?;
    let found = list_segments(&*disk, &directory, base)?;
    let mut noted = newest::load(&*disk, &directory)?;
    newest::check(&directory, noted, found.newest, settings.may_be_absent)?;
    let Run { kept, obsolete, cut_off, broken_off } = found.split_at_base(&*disk, base)?;
    report_break(broken_off);
    let mut cut_off = open_cut_off(&*disk, cut_off, found.headless)?;
    let mut scan = scan_kept(&*disk, &kept, base)?;
    if !settings.may_lag_base {
        check_reaches_checkpoint(&directory, &kept, scan.last, newest_checkpoint)?;
    }

    let mut recovery = Recovery { mark: scan.mark, ..Recovery::default() };
    remove_oldest_first(&*disk, &directory, &found.temporary)?;
    let mut obsolete: Vec<PathBuf> = obsolete.into_iter().map(|(path, _)| path).collect();
    if scan.last < base {
        // The damaged segments are removed first. Otherwise a crash could leave one of them as the newest
        // segment.
        obsolete.extend(cut_off.drain(..).map(|segment| segment.path));
        obsolete.extend(kept.iter().map(|(path, _)| path.clone()));
        scan = Scan::new(base);
        remove_all(&*disk, &directory, &obsolete, &mut noted)?;
    } else {
        remove_oldest_first(&*disk, &directory, &obsolete)?;
    }
    recovery.segments_removed = obsolete.len();
    if scan.segments.is_empty() {
        // A log whose segments are all gone may have been packed, so it waits until the node allows stamps.
        let was_packed = kept.last().map_or(noted.is_some(), |(_, header)| header.layout == Layout::Packed);
        // The file `newest` is created before the first segment. Otherwise a crash could leave a segment
        // without this file, and the next start would report that as damage.
        if noted.is_none() {
            newest::store(&*disk, &directory, 0)?;
            noted = Some(0);
        }
        let is_stamped = settings.durability == Durability::Fsync && !was_packed;
        scan.segments.push_back(first_segment(&*disk, &directory, settings, base + 1, is_stamped)?);
    }
    recovery.torn = scan.cut_torn()?;
    recovery.rewritten_bytes = scan.write_again(&*disk)?;
    let noted = note_newest(&*disk, &directory, noted, &scan)?;

    let mut log = Log::from_scan(disk, directory, settings, scan, noted, cut_off, base);
    recovery.first = log.shared.lock().first();
    recovery.last = log.last;
    recovery.committed = log.commit;
    log.mark_recovered()?;
    Ok((log, recovery))
}

/// Creates the log's directory if it is missing, and makes its name durable.
fn create_directory(disk: &dyn Disk, directory: &Path) -> Result<(), LogError> {
    disk.create_directory(directory).map_err(LogError::io("create", directory))?;
    if let Some(parent) = directory.parent().filter(|parent| !parent.as_os_str().is_empty()) {
        disk.sync_directory(parent).map_err(LogError::io("sync", parent))?;
    }
    Ok(())
}

/// Lists the segments. A damaged header is accepted only if checkpoints contain the segment's entries.
fn list_segments(disk: &dyn Disk, directory: &Path, base: Index) -> Result<SegmentFiles, LogError> {
    let mut problems = Vec::new();
    let found = SegmentFiles::list(disk, directory, |error| {
        problems.push(error);
        Ok(())
    })?;
    for error in problems {
        if !found.is_of_obsolete(&error, base) {
            return Err(error);
        }
        tracing::error!(
            %error,
            "an old log segment is damaged, so check the disk. No data is lost: the checkpoints contain its \
             entries"
        );
    }
    Ok(found)
}

/// Reports why old segments are not part of the log, if there are any.
fn report_break(broken_off: Option<BreakReason>) {
    match broken_off {
        // The operator is told, because another replica may still need the removed entries.
        Some(BreakReason::Gap(error)) => {
            tracing::warn!(
                "the log has a gap between old segments, so this node removes the segments before the gap. \
                 No data is lost: the checkpoints contain all their entries. A crash can cause such a gap, \
                 which looks like damage: {error}"
            );
        }
        Some(BreakReason::Damage(error)) => tracing::error!(
            %error,
            "an old log segment is damaged, so check the disk. No data is lost: the checkpoints contain its \
             entries, and followers that lack them get a checkpoint"
        ),
        None => {}
    }
}

/// Opens the old segments that damage has cut off from the log.
fn open_cut_off(
    disk: &dyn Disk,
    cut_off: Vec<SegmentFile>,
    headless: Vec<PathBuf>,
) -> Result<Vec<Segment>, LogError> {
    // Segments without a usable header are treated like other damaged ones: `list_segments` has shown that
    // checkpoints contain their entries.
    let headless = headless.into_iter().map(|path| (path, SegmentHeader::default()));
    let cut_off = cut_off.into_iter().chain(headless).map(|(path, header)| {
        let file = disk.open_read(&path).map_err(LogError::io("open", &path))?;
        Ok(Segment::new(path, file, header, 0))
    });
    cut_off.collect()
}

/// Reads and checks the segments that form the log.
fn scan_kept(disk: &dyn Disk, kept: &[SegmentFile], base: Index) -> Result<Scan, LogError> {
    let mut scan = Scan::new(kept.first().map_or(base, |(_, header)| header.first - 1));
    for (place, (path, header)) in kept.iter().enumerate() {
        let file = disk.open(path).map_err(LogError::io("open", path))?;
        scan.segment(file, path.clone(), *header, kept.get(place + 1).map(|(_, next)| *next))?;
    }
    Ok(scan)
}

/// Refuses a log whose `last` entry is before the newest checkpoint, or that has a checkpoint but no segment.
fn check_reaches_checkpoint(
    directory: &Path,
    kept: &[SegmentFile],
    last: Index,
    newest_checkpoint: Index,
) -> Result<(), LogError> {
    if last < newest_checkpoint || newest_checkpoint > 0 && kept.is_empty() {
        let what = format!(
            "the log ends at entry {last}, but it once had entry {newest_checkpoint}, the last one in the \
             newest checkpoint"
        );
        let newest = kept.last().map_or(directory, |(path, _)| path.as_path());
        return Err(damaged(newest, 0, what));
    }
    Ok(())
}

/// Removes all segments of the log, in three steps. First the older segments are removed, which frees space
/// for the second step. Then the file `newest` is rewritten to name no segment. Only then can the newest
/// segment be removed.
fn remove_all(
    disk: &dyn Disk,
    directory: &Path,
    mut paths: &[PathBuf],
    noted: &mut Option<Index>,
) -> Result<(), LogError> {
    if let Some((_, older)) = paths.split_last().filter(|_| noted.is_some()) {
        remove_oldest_first(disk, directory, older)?;
        paths = &paths[older.len()..];
        newest::store(disk, directory, 0)?;
        *noted = Some(0);
    }
    remove_oldest_first(disk, directory, paths)
}

impl Log {
    /// The log that continues the scanned segments. All their entries must be durable.
    fn from_scan(
        disk: Arc<dyn Disk>,
        directory: PathBuf,
        settings: LogSettings,
        scan: Scan,
        noted: Index,
        cut_off: Vec<Segment>,
        base: Index,
    ) -> Self {
        let active = Active::new(scan.segments.back().expect("an open log has a segment"));
        let (last, mark_written) = (scan.last, scan.mark);
        let commit = scan.commit.max(base).min(last);
        let shared = Arc::new(Shared::new(Segments::new(scan.segments, last)));
        Self {
            disk,
            directory,
            settings,
            shared,
            active,
            last,
            commit,
            mark: last,
            mark_written,
            noted,
            stopped: false,
            background: Background::default(),
            spares: Vec::new(),
            cut_off,
            base,
            failure: Arc::default(),
            buffer: Vec::new(),
            sectors: Aligned::default(),
            points: Vec::new(),
        }
    }

    /// Writes a batch that records which entries are durable. It is synced even with [`Durability::Os`]. If
    /// the current segment has no room for this batch, nothing is written, and the log [still needs
    /// it](Log::needs_mark).
    pub(super) fn write_durable_mark(&mut self) -> Result<(), LogError> {
        if self.mark_written == self.mark || !self.has_room_for_mark() {
            return Ok(());
        }
        self.buffer.clear();
        self.buffer.resize(BATCH_HEADER_BYTES, 0);
        self.write_batch(BatchKind::Mark, self.last, 0, true)
    }
}

/// Records in the file `newest` which segment is the newest. If there is no space, the old version of the
/// file remains until the next batch is written. If there is no old version either, this returns an error.
fn note_newest(
    disk: &dyn Disk,
    directory: &Path,
    noted: Option<Index>,
    scan: &Scan,
) -> Result<Index, LogError> {
    let first = scan.segments.back().expect("an open log has a segment").first;
    match (noted, newest::store(disk, directory, first)) {
        (Some(noted), Err(error)) if error.is_no_room() => Ok(noted),
        (_, stored) => {
            stored?;
            newest::keep_room(disk, directory)?;
            Ok(first)
        }
    }
}

/// Removes files in the given order, and syncs the directory. The sync is needed even without files to
/// remove: an earlier process may have been killed after it renamed a file, but before it synced the
/// directory.
fn remove_oldest_first(disk: &dyn Disk, directory: &Path, paths: &[PathBuf]) -> Result<(), LogError> {
    for path in paths {
        disk.remove(path).map_err(LogError::io("remove", path))?;
    }
    disk.sync_directory(directory).map_err(LogError::io("sync", directory))
}

/// Creates the first segment of an empty log. It is small, so that filling it with zeros takes little time.
fn first_segment(
    disk: &dyn Disk,
    directory: &Path,
    settings: LogSettings,
    first: Index,
    is_stamped: bool,
) -> Result<Segment, LogError> {
    let path = directory.join(ROLL_FILE_NAME);
    let size = least_bytes(0, settings.segment_bytes);
    let file = disk.create(&path).map_err(LogError::io("create", &path))?;
    file.write_all_at(&vec![0; size as usize], 0).map_err(LogError::io("write", &path))?;
    let segment =
        NewSegment { file: NewFile { file, path, bytes: size, stamp: None }, first, chain: 0, is_stamped };
    segment.start(disk, directory, settings.salt_seed)
}

impl Scan {
    /// Overwrites the torn batch at the end of the log with zeros, so that no trace of it remains. Returns
    /// what it has removed.
    fn cut_torn(&mut self) -> Result<Option<TornTail>, LogError> {
        let Some(torn) = self.torn.take() else { return Ok(None) };
        let Segment { file, path, .. } = self.segments.back().expect("a log with a torn batch has a segment");
        // The last byte of the batch's header is cleared first. If a crash interrupts the other writes, the
        // batch then still looks torn, not damaged.
        let header_end = torn.offset + BATCH_HEADER_BYTES as u64;
        file.write_all_at(&[0], header_end - 1).map_err(LogError::io("write", path))?;
        file.sync_data().map_err(LogError::io("sync", path))?;
        // The last written byte of the torn batch is cleared only after the zeros before it are durable. If
        // the sync of these zeros fails, that byte makes the next start write them again. Otherwise the next
        // start could read the zeros from the page cache and believe that they are durable.
        let last = torn.offset + torn.bytes - 1;
        let zeros = vec![0; torn.bytes.min(REWRITE_BYTES) as usize];
        for offset in (torn.offset..last).step_by(REWRITE_BYTES as usize) {
            let piece = (last - offset).min(REWRITE_BYTES) as usize;
            file.write_all_at(&zeros[..piece], offset).map_err(LogError::io("write", path))?;
        }
        file.sync_data().map_err(LogError::io("sync", path))?;
        file.write_all_at(&[0], last).map_err(LogError::io("write", path))?;
        file.sync_data().map_err(LogError::io("sync", path))?;
        Ok(Some(torn))
    }

    /// Makes everything durable that the log does not record as durable (R18). Returns the number of bytes.
    fn write_again(&mut self, disk: &dyn Disk) -> Result<u64, LogError> {
        let Some(from) = self.unproven.filter(|_| !is_on(Mutant::TailNotWrittenAgain)) else { return Ok(0) };
        let mut total = 0;
        for (place, segment) in self.segments.iter().enumerate().skip(from.segment) {
            let start = if place == from.segment { from.offset } else { SEGMENT_HEADER_BYTES as u64 };
            let direct = disk.open_direct(&segment.path).ok();
            rewrite(&*segment.file, direct.as_deref(), start..segment.tail.offset)
                .map_err(LogError::io("rewrite", &segment.path))?;
            total += segment.tail.offset - start;
        }
        Ok(total)
    }
}
