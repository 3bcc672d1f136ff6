//! Reads a log to report its content and its problems. This changes nothing, and continues after damage. The
//! node's start uses the same code to decide which batches are torn or damaged ([`scan`](super::scan)).

use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_protocol::entry::{Entry, EntryError};
use quorate_protocol::{Index, Term};

use super::format::{BatchKind, SegmentHeader, peek_length_and_index};
use super::newest;
use super::scan::{
    Batch, Scan, SegmentFile, SegmentFiles, SegmentSplit, TornTail, damage_error, open_shared,
};
use super::segment::{SegmentTable, SharedSegments};
use super::{LogError, LogReader};
use crate::storage::disk::Disk;

/// An item that is found in a log. Items are reported in the order in which they are in the files.
pub(crate) enum LogItem<'a> {
    /// The beginning of a segment.
    Segment { file: &'a Path, first: Index, bytes: u64 },
    /// A valid batch. If it has entries, they are the next items.
    Batch(LogBatch<'a>),
    /// An entry of the batch that was reported last. Its content can be decoded.
    Entry(Entry<'a>),
    /// Damage, or another problem. The next item is the next intact part of the log.
    Problem(LogError),
    /// Damage in an old segment that the node no longer needs, because checkpoints contain all its entries.
    ObsoleteProblem(LogError),
}

/// A valid batch.
pub(crate) struct LogBatch<'a> {
    pub(crate) file: &'a Path,
    pub(crate) offset: u64,
    pub(crate) bytes: u64,
    pub(crate) what: LogBatchKind,
    pub(crate) mark: Index,
    pub(crate) commit: Index,
}

/// The purpose of a batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum LogBatchKind {
    /// The batch appends `count` entries.
    Entries { first: Index, count: u32 },
    /// The batch has no entries. It only records which entries are durable.
    Mark,
    /// The batch truncates the log: it removes every entry after `after`.
    Truncate { after: Index },
}

/// A summary of a log.
#[derive(Debug, Default)]
pub(crate) struct InspectionSummary {
    /// The index of the first entry, or `last` + 1 if there is none.
    pub(crate) first: Index,
    pub(crate) last: Index,
    /// The term of the last entry that was found; 0 if there is none.
    pub(crate) last_term: Term,
    /// The last entry that the log itself records as durable.
    pub(crate) mark: Index,
    /// The highest recorded commit index.
    pub(crate) commit: Index,
    /// The torn batch at the end of the log, if any. The next start of the node removes it.
    pub(crate) torn: Option<TornTail>,
    pub(crate) segments: usize,
    /// The total size of all segment files in bytes.
    pub(crate) bytes: u64,
    /// Files that were prepared or kept for future segments. The next start of the node removes them.
    pub(crate) temporary_files: Vec<PathBuf>,
    /// Intact segments that are older than a damaged one. The log begins after the damage, and checkpoints
    /// contain all earlier entries. A node removes these segments by its next checkpoint.
    pub(crate) cut_off_segments: Vec<PathBuf>,
    /// Intact old segments that the node had removed, but that reappeared after a crash. The node
    /// removes them again.
    pub(crate) obsolete_segments: Vec<PathBuf>,
}

/// Whether the log is intact from entry 1 on, and records `index` as committed. It is not enough that the log
/// has an entry at `index`: that entry may be uncommitted, and a checkpoint from the leader may have replaced
/// it.
pub(crate) fn has_committed_prefix(disk: &dyn Disk, directory: &Path, index: Index) -> bool {
    let mut is_intact = true;
    let result = inspect(disk, directory, 0, false, |item| is_intact &= !matches!(item, LogItem::Problem(_)));
    is_intact && result.is_ok_and(|summary| summary.first == 1 && summary.commit.min(summary.last) >= index)
}

/// Reads the log in `directory`, and passes everything that it finds to `on_item`. The log must have all entries
/// after `base`, the last entry of the older of the two checkpoints that a node keeps. If `may_be_absent` is
/// true, a missing log is not a problem. Returns an error only if the directory cannot be read.
pub(crate) fn inspect(
    disk: &dyn Disk,
    directory: &Path,
    base: Index,
    may_be_absent: bool,
    mut on_item: impl FnMut(LogItem<'_>),
) -> Result<InspectionSummary, LogError> {
    // Whether a damaged segment is still needed depends on the later ones, so errors wait until all are listed.
    let mut problems = Vec::new();
    let files = SegmentFiles::list(disk, directory, |error| {
        problems.push(error);
        Ok(())
    })?;
    for error in problems {
        on_item(match files.is_in_obsolete_segment(&error, base) {
            true => LogItem::ObsoleteProblem(error),
            false => LogItem::Problem(error),
        });
    }
    let end_check = newest::load(disk, directory)
        .and_then(|recorded_newest| newest::check(directory, recorded_newest, files.newest, may_be_absent));
    if let Err(error) = end_check {
        on_item(LogItem::Problem(error));
    }
    let mut summary =
        InspectionSummary { temporary_files: files.temporary_files.clone(), ..InspectionSummary::default() };
    let log_segments = match files.split_at_base(disk, base) {
        Ok(SegmentSplit { log_segments, obsolete_segments, cut_off_segments }) => {
            for segment_file in cut_off_segments {
                let problems = problems_in_obsolete_segment(disk, &segment_file);
                if problems.is_empty() {
                    summary.cut_off_segments.push(segment_file.0);
                }
                problems.into_iter().for_each(|error| on_item(LogItem::ObsoleteProblem(error)));
            }
            for segment_file in obsolete_segments {
                let problems = problems_in_obsolete_segment(disk, &segment_file);
                if problems.is_empty() {
                    summary.obsolete_segments.push(segment_file.0);
                }
                problems.into_iter().for_each(|error| on_item(LogItem::ObsoleteProblem(error)));
            }
            log_segments
        }
        Err(error) => {
            on_item(LogItem::Problem(error));
            // It is unknown which segments form the log, so the report covers all of them.
            files.segments
        }
    };
    let mut inspector = Inspector::new(disk, base, on_item);
    summary.first = log_segments.first().map_or(base + 1, |(_, header)| header.first);
    for (position, segment_file) in log_segments.iter().enumerate() {
        let next = log_segments.get(position + 1).map(|(_, next)| *next);
        summary.segments += 1;
        summary.bytes += inspector.inspect_segment(segment_file, next);
    }
    inspector.deferred_problems.into_iter().map(LogItem::Problem).for_each(inspector.on_item);
    summary.last = inspector.scan.last;
    summary.last_term = inspector.term_starts.last().map_or(0, |(_, term)| *term);
    summary.mark = inspector.mark;
    summary.commit = inspector.commit.min(summary.last);
    summary.torn = inspector.scan.torn_tail;
    Ok(summary)
}

/// The problems within an old segment. This does not check whether the next segment continues it.
fn problems_in_obsolete_segment(disk: &dyn Disk, segment_file: &SegmentFile) -> Vec<LogError> {
    let mut problems = Vec::new();
    let on_item = |item: LogItem<'_>| {
        if let LogItem::Problem(error) = item {
            problems.push(error);
        }
    };
    let mut inspector = Inspector::new(disk, 0, on_item);
    inspector.inspect_segment(segment_file, None);
    // Without a next header, the scan has treated the segment as the newest. In an old segment, a torn batch is
    // damage.
    let torn_tail = inspector.scan.torn_tail;
    problems.extend(
        torn_tail.map(|tail| damage_error(&tail.file, tail.offset, "a batch is incomplete".to_owned())),
    );
    problems
}

struct Inspector<'a, F> {
    disk: &'a dyn Disk,
    scan: Scan,
    term_starts: Vec<(Index, Term)>,
    mark: Index,
    commit: Index,
    /// Damage that has cost no batch. It is reported last, so that it ends no reader's log.
    deferred_problems: Vec<LogError>,
    on_item: F,
}

impl<'a, F: FnMut(LogItem<'_>)> Inspector<'a, F> {
    fn new(disk: &'a dyn Disk, base: Index, on_item: F) -> Self {
        Self {
            disk,
            scan: Scan::new(base),
            term_starts: Vec::new(),
            mark: 0,
            commit: 0,
            deferred_problems: Vec::new(),
            on_item,
        }
    }

    /// Reads one segment, and returns the length of its file. Problems in this segment do not affect the next
    /// one.
    fn inspect_segment(&mut self, (path, header): &SegmentFile, next: Option<SegmentHeader>) -> u64 {
        // This drops the scan of the previous segment, and so closes its file. The caller needs only the scan
        // of the newest segment.
        self.scan = Scan::new(header.first - 1);
        let result = open_shared(self.disk, path)
            .and_then(|file| self.scan.begin_segment(file, path.clone(), *header));
        let Some(bytes) = self.scan.segments.back().map(|segment| segment.bytes) else {
            self.report_if_error(result);
            return 0;
        };
        (self.on_item)(LogItem::Segment { file: path, first: header.first, bytes });
        let mut reread_offset = None;
        loop {
            match self.scan.next_batch() {
                Ok(Some(batch)) => self.report_batch(path, &batch),
                // A running node may have written more since this part of the file was read. Each offset is read again
                // only once, so that real damage does not cause an endless loop.
                Ok(None) if !self.scan.has_blank_tail() && reread_offset != Some(self.scan.tail().offset) => {
                    reread_offset = Some(self.scan.tail().offset);
                    let result = self.scan.reread_tail();
                    self.report_if_error(result);
                }
                Ok(None) => {
                    let bad_offset = self.scan.tail().offset;
                    // Without a later batch, `Scan::end_segment` decides whether the rest is blank, torn or damaged.
                    let Some(later_offset) = self.scan.skip_damage() else { break };
                    let what = format!("an invalid batch, followed by a valid one at offset {later_offset}");
                    (self.on_item)(LogItem::Problem(damage_error(path, bad_offset, what)));
                }
                Err(error) => {
                    (self.on_item)(LogItem::Problem(error));
                    if self.scan.skip_damage().is_none() {
                        return bytes;
                    }
                }
            }
        }
        match self.scan.end_segment(next) {
            // The next header proves that no batch is missing, so the file has lost only its unused end.
            Err(error) if next.is_some_and(|next| self.scan.is_continued_by(next)) => {
                self.deferred_problems.push(error)
            }
            result => self.report_if_error(result),
        }
        bytes
    }

    fn report_if_error(&mut self, result: Result<(), LogError>) {
        if let Err(error) = result {
            (self.on_item)(LogItem::Problem(error));
        }
    }

    fn report_batch(&mut self, file: &Path, batch: &Batch) {
        let Batch { header, offset, layout } = batch;
        let what = match header.kind {
            BatchKind::Entries => LogBatchKind::Entries { first: header.index, count: header.count },
            BatchKind::Mark => LogBatchKind::Mark,
            BatchKind::Truncate => LogBatchKind::Truncate { after: header.index },
        };
        let bytes = header.batch_bytes(*layout);
        self.mark = header.mark;
        self.commit = self.commit.max(header.commit);
        (self.on_item)(LogItem::Batch(LogBatch {
            file,
            offset: *offset,
            bytes,
            what,
            mark: header.mark,
            commit: header.commit,
        }));
        match what {
            LogBatchKind::Entries { .. } => {
                check_entries(file, batch, self.scan.payload(), &mut self.term_starts, &mut self.on_item);
            }
            // The entries that replace truncated ones may have a lower term, which must not count as out of order.
            LogBatchKind::Truncate { after } => self.term_starts.retain(|(first, _)| *first <= after),
            LogBatchKind::Mark => {}
        }
    }
}

/// Checks the checksum, term and content of each entry of a batch. `term_starts` contains the terms so far, each
/// with its first index. The batch's own checksum was correct, so a bad entry was already bad when it was
/// written.
pub(super) fn check_entries(
    file: &Path,
    batch: &Batch,
    payload: &[u8],
    term_starts: &mut Vec<(Index, Term)>,
    mut on_item: impl FnMut(LogItem<'_>),
) {
    let mut offset = 0;
    while let Some((length, index)) = peek_length_and_index(&payload[offset..]) {
        match check_entry(&payload[offset..], term_starts) {
            Ok(entry) => on_item(LogItem::Entry(entry)),
            Err(why) => {
                let what = format!("entry {index}: {why}");
                on_item(LogItem::Problem(damage_error(file, batch.file_offset(offset), what)));
            }
        }
        offset = offset.saturating_add(length as usize).min(payload.len());
    }
}

/// Checks that an entry can stand at `index`, after an entry of `last_term`. The error says why it cannot.
pub(crate) fn check_order(entry: &Entry<'_>, index: Index, last_term: Term) -> Result<(), String> {
    if entry.index != index {
        return Err(format!("its header has the index {} instead", entry.index));
    }
    if entry.term < last_term {
        return Err(format!("its term is {}, but an earlier entry has term {last_term}", entry.term));
    }
    Ok(())
}

fn check_entry<'a>(bytes: &'a [u8], term_starts: &mut Vec<(Index, Term)>) -> Result<Entry<'a>, String> {
    let entry = Entry::parse(bytes).map_err(|error: EntryError| error.to_string())?;
    let last_term = term_starts.last().map_or(0, |(_, term)| *term);
    // The scan has already checked the indexes, so only the term can be out of order.
    check_order(&entry, entry.index, last_term)?;
    if entry.term > last_term {
        term_starts.push((entry.index, entry.term));
    }
    // A correct checksum does not show that a node could apply the entry.
    let result = entry.extension().map_or_else(|| entry.payload().map(drop), |payload| payload.map(drop));
    result.map_err(|error| format!("its content cannot be decoded: {error}"))?;
    Ok(entry)
}

/// A log that is opened for reading only.
pub(crate) struct ReadOnlyLog {
    pub(crate) reader: LogReader,
    /// The index of the last entry. If the log is empty, this is the `base` given to [`open_read_only`].
    pub(crate) last: Index,
}

/// Opens a log for reading only, and changes nothing. The log must be intact, and have all entries after
/// `base`.
pub(crate) fn open_read_only(
    disk: &dyn Disk,
    directory: &Path,
    base: Index,
) -> Result<ReadOnlyLog, LogError> {
    let SegmentSplit { log_segments, .. } =
        SegmentFiles::list(disk, directory, Err)?.split_at_base(disk, base)?;
    let mut scan = Scan::new(log_segments.first().map_or(base, |(_, header)| header.first - 1));
    for (position, (path, header)) in log_segments.iter().enumerate() {
        let file = disk.open_read(path).map_err(LogError::io("open", path))?;
        let next = log_segments.get(position + 1).map(|(_, next)| *next);
        scan.read_segment(file, path.clone(), *header, next)?;
    }
    let last = scan.last;
    let shared = Arc::new(SharedSegments::new(SegmentTable::new(scan.segments, last)));
    Ok(ReadOnlyLog { reader: LogReader { shared }, last })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_out_of_order_is_refused_with_its_index_or_its_term_as_the_reason() {
        let mut bytes = Vec::new();
        quorate_protocol::entry::encode(3, 7, &quorate_protocol::entry::Payload::Noop, &mut bytes);
        let entry = Entry::parse(&bytes).unwrap();
        assert_eq!(check_order(&entry, 7, 3), Ok(()));
        assert_eq!(check_order(&entry, 8, 3).unwrap_err(), "its header has the index 7 instead");
        assert_eq!(check_order(&entry, 7, 4).unwrap_err(), "its term is 3, but an earlier entry has term 4");
    }
}
