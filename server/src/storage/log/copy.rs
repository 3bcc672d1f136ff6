//! Copies the log of a node that may be running.
//!
//! Copying does not disturb the node. All needed files are opened before the first one is read, so they
//! remain readable if the node removes them. A shared lock keeps the node from [reusing](super::spare) them. The
//! node may write meanwhile, so four cases can look like damage:
//!
//! - **The newest segment ends with a bad batch.** The node may still be writing this batch. The copy reads
//!   the file again from the end of the last valid batch.
//! - **A listed segment is missing, or does not continue the previous one.** The node has removed or
//!   truncated it after the copy had listed the files. The complete copy is tried again.
//! - **The segment that the file `newest` names is missing.** The node has removed it meanwhile, to truncate
//!   its log. The complete copy is tried again.
//! - **A segment has another header after it was read.** The lock came too late, or the file system has none, and
//!   the node has reused the file. The complete copy is tried again.
//!
//! The number of attempts is limited. If the last attempt still finds a problem, the log is damaged. Files
//! that the node keeps for future segments are not copied. The copy contains everything that the node had
//! written before the copy began.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_protocol::{Index, Term};

use super::format::{BatchKind, SegmentHeader};
use super::inspect::{LogItem, check_entries};
use super::newest;
use super::pack::Packer;
use super::scan::{Scan, damage_error, open_shared, read_header};
use super::{LogError, segment_name};
use crate::storage::directory::log_names::segment_first;
use crate::storage::disk::{Disk, DiskFile};

/// How often the end of the newest segment is read at most, in one attempt to copy the log. A running node
/// may be writing there, so the last batch can look damaged at first.
pub(super) const TAIL_READS_MAX: usize = 8;

/// A summary of the log that [`OpenLog::copy`] has copied.
#[derive(Debug)]
pub(crate) struct CopySummary {
    /// The index of the first entry. If the log is empty, this is the index that the next entry will have.
    pub(crate) first: Index,
    pub(crate) last: Index,
    /// The term of the last entry; 0 if there is none.
    pub(crate) last_term: Term,
    /// The highest recorded commit index.
    pub(crate) commit: Index,
    pub(crate) segments: usize,
    /// The size of the copy.
    pub(crate) bytes: u64,
}

/// An open segment.
struct SourceSegment {
    name: String,
    path: PathBuf,
    file: Arc<dyn DiskFile>,
    header: SegmentHeader,
}

/// The segments with the entries after a checkpoint. An error [may mean](may_have_changed) that the node has
/// changed them.
pub(crate) struct OpenLog {
    after: Index,
    source_segments: Vec<SourceSegment>,
}

impl OpenLog {
    /// Fails if the end of the log is missing, or all of it without `may_be_absent`.
    pub(crate) fn after(
        after: Index,
        disk: &dyn Disk,
        directory: &Path,
        may_be_absent: bool,
    ) -> Result<Self, LogError> {
        Ok(Self { after, source_segments: open_segments(disk, directory, after, may_be_absent)? })
    }

    /// Checks the segments that a copy of only the entries after `index` would leave out.
    pub(crate) fn check_covered_segments(&self, index: Index) -> Result<(), LogError> {
        let Some(oldest) = self.source_segments.first() else { return Ok(()) };
        let mut scan = Scan::new(oldest.header.first - 1);
        let mut term_starts = Vec::new();
        for (position, source) in self.source_segments.iter().enumerate() {
            scan.begin_segment(source.file.clone(), source.path.clone(), source.header)?;
            let next = self.source_segments.get(position + 1).map(|next| next.header);
            // The copy itself checks every segment that may have entries after `index`.
            if next.is_none_or(|next| next.first > index + 1) {
                break;
            }
            read_segment(
                &mut scan,
                &source.path,
                next,
                &mut term_starts,
                &mut Packer::new(source.header, 0),
            )?;
            scan.segments.clear();
        }
        Ok(())
    }

    /// Checks every entry, and gives `write_segment` the name and the complete batches of each segment.
    /// `term` is that of the checkpoint.
    pub(crate) fn copy<E: From<LogError>>(
        self,
        term: Term,
        mut write_segment: impl FnMut(&str, &[u8]) -> Result<(), E>,
    ) -> Result<CopySummary, E> {
        let Self { after, source_segments } = self;
        let first = source_segments.first().map_or(after + 1, |source| source.header.first);
        let segments = source_segments.len();
        let mut scan = Scan::new(first - 1);
        let mut term_starts = Vec::new();
        let mut bytes = 0;
        let mut chain = 0;
        let mut source_segments = source_segments.into_iter().peekable();
        while let Some(source) = source_segments.next() {
            scan.begin_segment(source.file.clone(), source.path.clone(), source.header)?;
            let mut packer = Packer::new(source.header, chain);
            let next = source_segments.peek().map(|next| next.header);
            read_segment(&mut scan, &source.path, next, &mut term_starts, &mut packer)?;
            // The header is the first thing that changes in a file that is reused.
            if read_header(&*source.file, &source.path)? != source.header {
                return Err(damage_error(&source.path, 0, "it has become another segment".to_owned()).into());
            }
            // The node may have installed a checkpoint from its leader, but not have replaced its log yet. The
            // entries after the checkpoint are then from an earlier leader, and were never committed.
            if scan.last > after && term_at(&term_starts, after + 1) < term {
                return Ok(CopySummary {
                    first: after + 1,
                    last: after,
                    last_term: 0,
                    commit: after,
                    segments: 0,
                    bytes: 0,
                });
            }
            let (packed_segment, tail) = packer.finish();
            write_segment(&source.name, &packed_segment)?;
            bytes += tail.offset;
            chain = tail.chain;
            // This closes the file, so that the node can free or reuse it.
            scan.segments.clear();
        }
        let last_term = term_at(&term_starts, scan.last);
        let commit = scan.commit.min(scan.last);
        Ok(CopySummary { first, last: scan.last, last_term, commit, segments, bytes })
    }
}

fn term_at(term_starts: &[(Index, Term)], index: Index) -> Term {
    term_starts.iter().rfind(|(first, _)| *first <= index).map_or(0, |(_, term)| *term)
}

/// Copies a whole log to the directory `to`.
#[cfg(test)]
pub(super) fn copy(disk: &dyn Disk, from: &Path, to: &Path) -> Result<CopySummary, LogError> {
    OpenLog::after(0, disk, from, false)?.copy(0, |name, bytes| {
        disk.create(&to.join(name))
            .and_then(|file| file.write_all_at(bytes, 0))
            .map_err(LogError::io("write", to))
    })
}

/// Opens all segments with entries after `after`, before any of them is read. So a segment can usually still
/// be read if the node removes it meanwhile.
fn open_segments(
    disk: &dyn Disk,
    directory: &Path,
    after: Index,
    may_be_absent: bool,
) -> Result<Vec<SourceSegment>, LogError> {
    // The file `newest` is read before the directory is listed. So the listing contains the segment that this
    // file names, unless a truncation removes that segment in between.
    let recorded_newest = newest::load(disk, directory)?;
    let names = disk.list(directory).map_err(LogError::io("list", directory))?;
    let mut names: Vec<(Index, String)> =
        names.into_iter().filter_map(|name| Some((segment_first(&name)?, name))).collect();
    newest::check(directory, recorded_newest, names.last().map(|(first, _)| *first), may_be_absent)?;
    // Of the segments that begin at or before the entry after `after`, only the last can contain that entry.
    let candidate_count = names.partition_point(|(first, _)| *first <= after + 1);
    if candidate_count == 0
        && let Some((first, name)) = names.first()
    {
        let what = format!("entries {} to {} are missing before this segment", after + 1, first - 1);
        return Err(damage_error(&directory.join(name), 0, what));
    }
    names.drain(..candidate_count.saturating_sub(1));
    // No header is read until all files are open, which leaves the node the least time to remove one.
    let open_files: Vec<_> = names
        .into_iter()
        .map(|(_, name)| {
            let path = directory.join(&name);
            let file = open_shared(disk, &path)?;
            Ok((name, path, file))
        })
        .collect::<Result<_, LogError>>()?;
    let source_segments = open_files.into_iter().map(|(name, path, file)| {
        let header = read_header(&*file, &path)?;
        if name != segment_name(header.first) {
            let what = format!("its header belongs to {}", segment_name(header.first));
            return Err(damage_error(&path, 0, what));
        }
        Ok(SourceSegment { name, path, file, header })
    });
    source_segments.collect()
}

/// Reads a segment up to its last complete batch, checks it, and passes it to `packer`.
fn read_segment(
    scan: &mut Scan,
    path: &Path,
    next: Option<SegmentHeader>,
    term_starts: &mut Vec<(Index, Term)>,
    packer: &mut Packer,
) -> Result<(), LogError> {
    let mut read_count = 1;
    loop {
        while let Some(batch) = scan.next_batch()? {
            // The entries that replace truncated ones may have a lower term, which must not count as out of order.
            if batch.header.kind == BatchKind::Truncate {
                term_starts.retain(|(first, _)| *first <= batch.header.index);
            }
            let mut problem = None;
            check_entries(path, &batch, scan.payload(), term_starts, |item| {
                if let LogItem::Problem(error) = item {
                    problem.get_or_insert(error);
                }
            });
            problem.map_or(Ok(()), Err)?;
            packer.push(batch.header, scan.payload());
        }
        match scan.end_segment(next) {
            // A read that overlaps the node's write can see any mix of old and new sectors. Real damage persists.
            Err(LogError::Damaged { .. }) if next.is_none() && read_count < TAIL_READS_MAX => {
                scan.reread_tail()?
            }
            result => return result,
        }
        read_count += 1;
    }
}

/// Whether the copied log in `directory` still has all its segment files. `segments` is their
/// expected number. No file may be shorter than its header says. This reads only the headers.
pub(crate) fn is_complete(disk: &dyn Disk, directory: &Path, segments: u64) -> bool {
    let is_intact = |name: &String| {
        let path = directory.join(name);
        disk.open_read(&path).is_ok_and(|file| {
            let size = read_header(&*file, &path).map(|header| header.size);
            size.is_ok_and(|size| file.length().is_ok_and(|length| length >= size))
        })
    };
    let mut names = disk.list(directory).unwrap_or_default();
    names.retain(|name| segment_first(name).is_some());
    names.len() as u64 == segments && names.iter().all(is_intact)
}

/// Whether the node may have caused this error by changing its log during the copy. The log is then copied
/// once more. If the error remains, the log is damaged.
pub(crate) fn may_have_changed(error: &LogError) -> bool {
    match error {
        LogError::Damaged { .. } | LogError::Missing { .. } => true,
        // The node may also truncate the file of a segment that it removes, so that the file ends too early.
        LogError::Io { source, .. } => {
            matches!(source.kind(), io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof)
        }
        _ => false,
    }
}
