//! Reads the log after a checkpoint when a node starts, and changes none of its files. [Recovery](super::recovery)
//! follows if they are accepted.
//!
//! Each segment is read once, so the committed entries are handed out on the way. Of the [earlier
//! segments](super::covered), only the headers are read.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::{Buf, BytesMut};
use quorate_protocol::Index;

use super::format::{BatchKind, peek_length_and_index};
use super::scan::{Scan, SegmentFile, SegmentFiles, damage_error};
use super::segment::{Segment, Verification};
use super::{LogError, LogSettings, SEGMENT_BYTES_MAX, SEGMENT_BYTES_MIN, newest};
use crate::storage::disk::Disk;

/// A log whose files are accepted, but may still have the effects of a crash.
pub(crate) struct Survey {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) directory: PathBuf,
    pub(super) settings: LogSettings,
    /// The last entry of the checkpoint; 0 without one.
    pub(super) base: Index,
    /// The first entry of the segment that the file `newest` names; `None` if there is no such file.
    pub(super) recorded_newest: Option<Index>,
    /// Files that were prepared or kept for future segments.
    pub(super) temporary_files: Vec<PathBuf>,
    /// The segments whose entries the checkpoint covers, oldest first.
    pub(super) covered_segments: Vec<Segment>,
    /// All later segments.
    pub(super) scan: Scan,
}

impl Survey {
    /// Reads the log in `directory`, which must have all entries after `base`. `on_committed` gets those of them that
    /// the log records as committed, in order. After an error, the caller must discard them.
    pub(crate) fn read<E: From<LogError>>(
        disk: Arc<dyn Disk>,
        directory: PathBuf,
        mut settings: LogSettings,
        base: Index,
        on_committed: impl FnMut(&[u8]) -> Result<(), E>,
    ) -> Result<Self, E> {
        settings.segment_bytes = settings.segment_bytes.clamp(SEGMENT_BYTES_MIN, SEGMENT_BYTES_MAX);
        create_directory(&*disk, &directory)?;
        let files = list_segments(&*disk, &directory, base)?;
        // The segments alone cannot show that the newest of them is missing.
        let recorded_newest = newest::load(&*disk, &directory)?;
        newest::check(&directory, recorded_newest, files.newest, settings.may_be_absent)?;
        let first_needed_position = files.first_needed_position(base)?;
        let covered_segments = open_covered_segments(&*disk, &files, first_needed_position)?;
        let scan =
            scan_needed_segments(&*disk, &files.segments[first_needed_position..], base, on_committed)?;
        if !settings.may_lag_base {
            check_reaches_base(&directory, &scan, base)?;
        }
        Ok(Self {
            disk,
            directory,
            settings,
            base,
            recorded_newest,
            temporary_files: files.temporary_files,
            covered_segments,
            scan,
        })
    }

    /// The index of the last entry.
    pub(crate) fn last(&self) -> Index {
        self.scan.last
    }

    /// The index of the first entry, if all segments are intact.
    pub(crate) fn first(&self) -> Index {
        self.covered_segments
            .first()
            .or(self.scan.segments.front())
            .map_or(self.base + 1, |segment| segment.first)
    }
}

/// Creates the log's directory if it is missing, and makes its name durable.
fn create_directory(disk: &dyn Disk, directory: &Path) -> Result<(), LogError> {
    disk.create_directory(directory).map_err(LogError::io("create", directory))?;
    // The parent is synced even if the directory existed, because its creator may have been killed before the sync.
    if let Some(parent) = directory.parent().filter(|parent| !parent.as_os_str().is_empty()) {
        disk.sync_directory(parent).map_err(LogError::io("sync", parent))?;
    }
    Ok(())
}

/// Lists the segments. A damaged header is accepted only if the checkpoint contains the segment's entries.
fn list_segments(disk: &dyn Disk, directory: &Path, base: Index) -> Result<SegmentFiles, LogError> {
    // Whether a damaged segment is still needed depends on the later ones, so errors wait until all are listed.
    let mut problems = Vec::new();
    let files = SegmentFiles::list(disk, directory, |error| {
        problems.push(error);
        Ok(())
    })?;
    for error in problems {
        if !files.is_in_obsolete_segment(&error, base) {
            return Err(error);
        }
        tracing::error!(
            %error,
            "an old log segment is damaged, so check the disk. No data is lost: the newest checkpoint \
             contains its entries"
        );
    }
    if let Some(first) = files.foreign_names.first() {
        tracing::info!(
            ?first,
            count = files.foreign_names.len(),
            "the log's directory has files of other programs, which stay as they are"
        );
    }
    Ok(files)
}

/// Opens the segments before the one at `first_needed_position`.
fn open_covered_segments(
    disk: &dyn Disk,
    files: &SegmentFiles,
    first_needed_position: usize,
) -> Result<Vec<Segment>, LogError> {
    // A segment without a header is among them, as `list_segments` has shown. It will fail its verification.
    let mut segment_files: Vec<_> =
        files.segments.iter().take(first_needed_position + 1).chain(&files.headerless_segments).collect();
    segment_files.sort_by_key(|(_, header)| header.first);
    // Each segment is verified against the header of the next. The first needed segment is listed only for that.
    let segments = segment_files.windows(2).map(|pair| {
        let (path, header) = pair[0].clone();
        let (_, next) = *pair[1];
        // On a full disk, a restart of the log truncates the file.
        let file = disk.open(&path).map_err(LogError::io("open", &path))?;
        let bytes = file.length().map_err(LogError::io("read", &path))?;
        let mut segment = Segment::new(path, file, header, bytes);
        segment.verification = Verification::Unread { header, next };
        Ok(segment)
    });
    segments.collect()
}

/// Reads and checks the segments with the entries after `base`.
fn scan_needed_segments<E: From<LogError>>(
    disk: &dyn Disk,
    needed_segments: &[SegmentFile],
    base: Index,
    mut on_committed: impl FnMut(&[u8]) -> Result<(), E>,
) -> Result<Scan, E> {
    let mut scan = Scan::new(needed_segments.first().map_or(base, |(_, header)| header.first - 1));
    // An entry waits here until a batch records it as committed. From then on no batch truncates it (R16).
    let mut pending_entries = BytesMut::new();
    for (position, (path, header)) in needed_segments.iter().enumerate() {
        let file = disk.open(path).map_err(LogError::io("open", path))?;
        scan.begin_segment(file, path.clone(), *header)?;
        while let Some(batch) = scan.next_batch()? {
            let entries = scan.payload();
            match batch.header.kind {
                // The first segment may begin with entries that the checkpoint already contains.
                BatchKind::Entries => {
                    pending_entries.extend_from_slice(&entries[bytes_through(entries, base)..])
                }
                BatchKind::Truncate => pending_entries.truncate(bytes_through(&pending_entries, scan.last)),
                BatchKind::Mark => {}
            }
            let committed_bytes = bytes_through(&pending_entries, scan.commit);
            on_committed(&pending_entries[..committed_bytes])?;
            pending_entries.advance(committed_bytes);
        }
        scan.end_segment(needed_segments.get(position + 1).map(|(_, next)| *next))?;
    }
    Ok(scan)
}

/// The size of those of the complete, ascending `entries` whose index is at most `last`.
pub(super) fn bytes_through(entries: &[u8], last: Index) -> usize {
    let mut bytes = 0;
    while let Some((length, index)) = peek_length_and_index(&entries[bytes..])
        && index <= last
    {
        bytes += length as usize;
    }
    bytes
}

/// Refuses a log that ends before the checkpoint, or that has a checkpoint but no segment.
fn check_reaches_base(directory: &Path, scan: &Scan, base: Index) -> Result<(), LogError> {
    if scan.last >= base && (base == 0 || !scan.segments.is_empty()) {
        return Ok(());
    }
    let Some(newest) = scan.segments.back() else {
        return Err(damage_error(directory, 0, format!("the log is empty, but it once had entry {base}")));
    };
    let what = format!(
        "the log ends at entry {}, but it once had entry {base}, the last one in the newest checkpoint",
        scan.last
    );
    Err(damage_error(&newest.path, 0, what))
}
