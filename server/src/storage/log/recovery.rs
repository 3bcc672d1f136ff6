//! Opens the log when a node starts, and repairs the effects of a crash. The [parent module](super) defines
//! which batches are torn or damaged, and [`scan`](super::scan) finds them.
//!
//! Once a [survey](super::survey) has accepted the files, recovery makes these changes, each one durable
//! before the next:
//!
//! 1. It removes temporary files, and a log that ends before the checkpoint.
//! 2. It overwrites a torn batch with zeros.
//! 3. It writes all entries again that the log does not record as durable, unless the disk shows them (R18).
//! 4. It records in the file `newest` which segment is the newest.
//! 5. It writes a batch that records all entries as durable.
//!
//! If a crash interrupts recovery, the next recovery produces the same log.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_protocol::{Durability, Index};

use super::background::BackgroundThread;
use super::direct::AlignedBuffer;
use super::format::{BATCH_HEADER_BYTES, BatchKind, SEGMENT_HEADER_BYTES};
use super::newest;
use super::rewrite::{REWRITE_BYTES_MAX, rewrite};
use super::roll::{NewFile, NewSegment};
use super::scan::{Scan, TornTail};
use super::segment::{Segment, SegmentTable, SharedSegments};
use super::size::smallest_segment_bytes;
use super::zero_fill::ZeroFill;
use super::{ActiveSegment, Log, LogError, LogSettings, ROLL_FILE_NAME, Survey};
use crate::storage::disk::Disk;
use crate::support::mutant::{Mutant, is_on};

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

/// Opens a surveyed log for writing. If it ends before the checkpoint, an empty log begins after the checkpoint.
pub(crate) fn recover(survey: Survey) -> Result<(Log, Recovery), LogError> {
    let Survey {
        disk,
        directory,
        settings,
        base,
        mut recorded_newest,
        temporary_files,
        mut covered_segments,
        mut scan,
    } = survey;
    let mut recovery = Recovery { mark: scan.mark, torn: scan.torn_tail.clone(), ..Recovery::default() };
    remove_oldest_first(&*disk, &directory, &temporary_files)?;

    // A log that ends before the checkpoint cannot be continued without a gap, and none of its entries is needed.
    if scan.last < base {
        // The unread segments go first. Otherwise a crash could leave a damaged one as the newest segment.
        let paths: Vec<_> =
            covered_segments.drain(..).chain(scan.segments).map(|segment| segment.path).collect();
        remove_all_segments(&*disk, &directory, &paths, &mut recorded_newest)?;
        recovery.segments_removed = paths.len();
        scan = Scan::new(base);
    }
    if scan.segments.is_empty() {
        // The file `newest` is created before the first segment. Otherwise a crash could leave a segment
        // without this file, and the next start would report that as damage.
        if recorded_newest.is_none() {
            newest::store(&*disk, &directory, 0)?;
            recorded_newest = Some(0);
        }
        scan.segments.push_back(create_first_segment(&*disk, &directory, settings, base + 1)?);
    }

    // The next batch may be shorter than the torn one, whose remains could then look like damage.
    scan.erase_torn_tail()?;
    if !is_on(Mutant::TailNotWrittenAgain) {
        recovery.rewritten_bytes = scan.rewrite_unmarked_batches(&*disk)?;
    }
    if settings.durability == Durability::Os {
        // The earlier process may have been killed before it synced a full segment.
        for Segment { file, path, .. } in &covered_segments {
            file.sync_data().map_err(LogError::io("sync", path))?;
        }
    }
    // `newest` is written even if it names this segment already, as an earlier process may have failed to sync it.
    let recorded_newest = record_newest_at_start(&*disk, &directory, recorded_newest, &scan)?;

    let mut log = Log::from_scan(disk, directory, settings, scan, recorded_newest, covered_segments, base);
    log.write_recovery_mark()?;
    // That mark must not call the checkpoint's entries committed, as the log may yet prove to have other ones.
    log.commit = log.commit.max(base);
    log.check_invariants();
    recovery.first = log.shared.lock().first();
    recovery.last = log.last;
    recovery.committed = log.commit;
    Ok((log, recovery))
}

/// Removes all segments of the log, in three steps. First the older segments are removed, which frees space
/// for the second step. Then the file `newest` is rewritten to name no segment. Only then can the newest
/// segment be removed.
fn remove_all_segments(
    disk: &dyn Disk,
    directory: &Path,
    mut paths: &[PathBuf],
    recorded_newest: &mut Option<Index>,
) -> Result<(), LogError> {
    if let Some((_, older_paths)) = paths.split_last().filter(|_| recorded_newest.is_some()) {
        remove_oldest_first(disk, directory, older_paths)?;
        paths = &paths[older_paths.len()..];
        newest::store(disk, directory, 0)?;
        *recorded_newest = Some(0);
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
        recorded_newest: Index,
        covered_segments: Vec<Segment>,
        base: Index,
    ) -> Self {
        let active = ActiveSegment::new(scan.segments.back().expect("an open log has a segment"));
        let last = scan.last;
        let recorded_mark = scan.mark;
        let commit = scan.commit.min(last);
        let segments = covered_segments.into_iter().chain(scan.segments).collect();
        let shared = Arc::new(SharedSegments::new(SegmentTable::new(segments, last)));
        Self {
            disk,
            directory,
            settings,
            shared,
            active,
            last,
            commit,
            durable: last,
            recorded_mark,
            has_unrecorded_commit: false,
            recorded_newest,
            is_stopped: false,
            background: BackgroundThread::default(),
            spares: Vec::new(),
            zero_fill: ZeroFill::default(),
            base,
            background_error: Arc::default(),
            batch_buffer: Vec::new(),
            sector_buffer: AlignedBuffer::default(),
            seek_points: Vec::new(),
        }
    }

    /// Writes a batch that records which entries are durable. It is synced even with [`Durability::Os`]. If
    /// the current segment has no space for this batch, nothing is written, and the log [still needs
    /// it](Log::needs_mark).
    pub(super) fn write_durable_mark(&mut self) -> Result<(), LogError> {
        if !self.needs_mark() || !self.has_space_for_mark() {
            return Ok(());
        }
        self.batch_buffer.clear();
        self.batch_buffer.resize(BATCH_HEADER_BYTES, 0);
        self.write_batch(BatchKind::Mark, self.last, 0, true)
    }
}

/// Records in the file `newest` which segment is the newest. If there is no space, the old version of the
/// file remains until the next batch is written. If there is no old version either, this returns an error.
fn record_newest_at_start(
    disk: &dyn Disk,
    directory: &Path,
    recorded_newest: Option<Index>,
    scan: &Scan,
) -> Result<Index, LogError> {
    let first = scan.segments.back().expect("an open log has a segment").first;
    match (recorded_newest, newest::store(disk, directory, first)) {
        (Some(recorded_newest), Err(error)) if error.is_no_room() => Ok(recorded_newest),
        (_, result) => {
            result?;
            newest::reserve_space(disk, directory)?;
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
fn create_first_segment(
    disk: &dyn Disk,
    directory: &Path,
    settings: LogSettings,
    first: Index,
) -> Result<Segment, LogError> {
    let path = directory.join(ROLL_FILE_NAME);
    let size = smallest_segment_bytes(0, settings.segment_bytes);
    let file = disk.create(&path).map_err(LogError::io("create", &path))?;
    file.write_all_at(&vec![0; size as usize], 0).map_err(LogError::io("write", &path))?;
    let is_stamped = settings.durability == Durability::Fsync;
    let segment =
        NewSegment { file: NewFile { file, path, bytes: size, stamp: None }, first, chain: 0, is_stamped };
    segment.start(disk, directory, settings.salt_seed)
}

impl Scan {
    /// Overwrites the torn batch at the end of the log with zeros, so that no trace of it remains.
    fn erase_torn_tail(&mut self) -> Result<(), LogError> {
        let Some(torn_tail) = self.torn_tail.take() else { return Ok(()) };
        let Segment { file, path, .. } = self.segments.back().expect("a log with a torn batch has a segment");
        // The last byte of the batch's header is cleared first. If a crash interrupts the other writes, the
        // batch then still looks torn, not damaged.
        let header_end = torn_tail.offset + BATCH_HEADER_BYTES as u64;
        file.write_all_at(&[0], header_end - 1).map_err(LogError::io("write", path))?;
        file.sync_data().map_err(LogError::io("sync", path))?;
        // The last written byte of the torn batch is cleared only after the zeros before it are durable. If
        // the sync of these zeros fails, that byte makes the next start write them again. Otherwise the next
        // start could read the zeros from the page cache and believe that they are durable.
        let last_offset = torn_tail.offset + torn_tail.bytes - 1;
        let zeros = vec![0; torn_tail.bytes.min(REWRITE_BYTES_MAX) as usize];
        for offset in (torn_tail.offset..last_offset).step_by(REWRITE_BYTES_MAX as usize) {
            let chunk_bytes = (last_offset - offset).min(REWRITE_BYTES_MAX) as usize;
            file.write_all_at(&zeros[..chunk_bytes], offset).map_err(LogError::io("write", path))?;
        }
        file.sync_data().map_err(LogError::io("sync", path))?;
        file.write_all_at(&[0], last_offset).map_err(LogError::io("write", path))?;
        file.sync_data().map_err(LogError::io("sync", path))?;
        Ok(())
    }

    /// Makes everything durable that the log does not record as durable (R18). Returns the number of bytes.
    fn rewrite_unmarked_batches(&mut self, disk: &dyn Disk) -> Result<u64, LogError> {
        let Some(from) = self.rewrite_start else { return Ok(0) };
        let mut total_bytes = 0;
        for (position, segment) in self.segments.iter().enumerate().skip(from.segment_position) {
            // A segment's header was synced before the file got its name, so only the batches need a rewrite.
            let start =
                if position == from.segment_position { from.offset } else { SEGMENT_HEADER_BYTES as u64 };
            let direct_file = disk.open_direct(&segment.path).ok();
            rewrite(&*segment.file, direct_file.as_deref(), start..segment.tail.offset)
                .map_err(LogError::io("rewrite", &segment.path))?;
            total_bytes += segment.tail.offset - start;
        }
        Ok(total_bytes)
    }
}
