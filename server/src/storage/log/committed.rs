//! Reads the committed entries of a node that may be running, again and again, from another process.
//!
//! Each read goes on where the last one has ended. No file stays open in between, and only one during a read. So a
//! reader that hangs keeps at most one segment's space from the node.

use std::path::Path;

use bytes::{Buf, BytesMut};
use quorate_protocol::Index;

use super::copy::TAIL_READS_MAX;
use super::format::{BATCH_HEADER_BYTES, BatchHeader, BatchKind, SegmentHeader};
use super::scan::{Scan, damage_error, open_shared, read_header};
use super::segment::Tail;
use super::survey::bytes_through;
use super::{LogError, segment_first, segment_name};
use crate::storage::disk::{Disk, DiskFile};

/// Hands out the entries that a log records as committed, each once and in order.
pub(crate) struct CommittedReader {
    /// The last entry that was handed out.
    after: Index,
    /// The bytes of the entry that the reader has begun after, until the log has shown the same. A data directory that
    /// was rolled back may have another entry there.
    expected_entry: Option<Vec<u8>>,
    /// Whether the log has another entry than `expected_entry`, as far as it was read.
    differs: bool,
    position: Option<Position>,
    /// The offset of the last batch that was read from the position's segment.
    last_batch_offset: Option<u64>,
    /// The entries between `after` and the position. A later batch commits or truncates them.
    pending_entries: BytesMut,
}

/// The end of the last batch that was read.
#[derive(Clone, Copy)]
struct Position {
    segment: SegmentHeader,
    tail: Tail,
    /// The last entry of the log at this point.
    last: Index,
}

impl CommittedReader {
    /// Begins after the committed entry `after`, whose bytes are `entry` if they are known.
    pub(crate) fn new(after: Index, entry: Option<Vec<u8>>) -> Self {
        Self {
            after,
            expected_entry: entry,
            differs: false,
            position: None,
            last_batch_offset: None,
            pending_entries: BytesMut::new(),
        }
    }

    /// Passes the newly committed entries to `on_committed`. Returns the last entry of the log, committed or not.
    ///
    /// An error [may mean](super::copy::may_have_changed) that the node has changed its files. Go on with a new reader.
    pub(crate) fn read<E: From<LogError>>(
        &mut self,
        disk: &dyn Disk,
        directory: &Path,
        mut on_committed: impl FnMut(&[u8]) -> Result<(), E>,
    ) -> Result<Index, E> {
        let names = disk.list(directory).map_err(LogError::io("list", directory))?;
        let segments: Vec<Index> = names.iter().filter_map(|name| segment_first(name)).collect();
        let mut needed = segments[self.first_needed(&segments)..].iter().peekable();
        let mut last = None;
        while let Some(first) = needed.next() {
            let path = directory.join(segment_name(*first));
            let (mut scan, segment) = self.open(disk, &path)?;
            self.read_segment(&mut scan, &path, needed.peek().is_none(), &mut on_committed)?;
            self.position = Some(Position { segment, tail: scan.tail(), last: scan.last });
            last = Some(scan.last);
        }
        let what = match last {
            Some(last) if last >= self.after => return Ok(last),
            _ => format!("the node's log ends before entry {}", self.after),
        };
        Err(LogError::Missing { file: directory.to_owned(), what }.into())
    }

    /// The last entry that was handed out.
    pub(crate) fn last_committed(&self) -> Index {
        self.after
    }

    /// Where to begin in the list of the segments' first entries.
    fn first_needed(&self, segments: &[Index]) -> usize {
        match self.position {
            Some(position) => segments.partition_point(|first| *first < position.segment.first),
            None => segments.partition_point(|first| *first <= self.after).saturating_sub(1),
        }
    }

    /// Opens a segment at the first batch that was not read yet.
    fn open(&mut self, disk: &dyn Disk, path: &Path) -> Result<(Scan, SegmentHeader), LogError> {
        let file = open_shared(disk, path)?;
        let header = read_header(&*file, path)?;
        let mut scan = Scan::new(header.first - 1);
        scan.begin_segment(file.clone(), path.to_owned(), header)?;
        match self.position {
            Some(Position { segment, tail, last }) if segment == header => {
                self.check_last_batch(&*file, path, tail)?;
                return scan.resume(tail, last).map(|()| (scan, header));
            }
            Some(Position { tail, last, .. }) if header.chain == tail.chain && header.first == last + 1 => {}
            Some(_) => return Err(damage_error(path, 0, "it does not continue the previous segment".into())),
            None if header.first <= self.after + 1 => {}
            None => {
                let what =
                    format!("the node no longer has entries {} to {}", self.after + 1, header.first - 1);
                return Err(LogError::Missing { file: path.with_file_name(""), what });
            }
        }
        self.last_batch_offset = None;
        Ok((scan, header))
    }

    /// In a segment that was rolled back, the position would look like the end of an idle log.
    fn check_last_batch(&self, file: &dyn DiskFile, path: &Path, tail: Tail) -> Result<(), LogError> {
        let Some(offset) = self.last_batch_offset else { return Ok(()) };
        let mut bytes = [0; BATCH_HEADER_BYTES];
        file.read_exact_at(&mut bytes, offset).map_err(LogError::io("read", path))?;
        match BatchHeader::decode(&bytes) {
            Some((_, checksum)) if checksum == tail.chain => Ok(()),
            _ => Err(damage_error(path, offset, "the batch that was read here is gone".into())),
        }
    }

    fn read_segment<E: From<LogError>>(
        &mut self,
        scan: &mut Scan,
        path: &Path,
        is_newest: bool,
        on_committed: &mut impl FnMut(&[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut tail_reads = 1;
        loop {
            // Only bytes that stay invalid are worth a look at the whole rest of the file.
            let batch =
                if tail_reads < TAIL_READS_MAX { scan.next_valid_batch()? } else { scan.next_batch()? };
            match batch {
                Some(batch) => {
                    tail_reads = 1;
                    self.last_batch_offset = Some(batch.offset);
                    self.take_batch(batch.header.kind, scan)
                        .map_err(|what| damage_error(path, batch.offset, what))?;
                    self.hand_out(scan.commit.min(scan.last), on_committed)?;
                }
                // The header of the next segment shows whether this one was read to its end.
                None if !is_newest || scan.has_blank_tail() => return Ok(()),
                None if tail_reads == TAIL_READS_MAX => return Ok(scan.end_segment(None)?),
                // The node may just be writing there.
                None => {
                    tail_reads += 1;
                    scan.reread_tail()?;
                }
            }
        }
    }

    fn take_batch(&mut self, kind: BatchKind, scan: &Scan) -> Result<(), String> {
        match kind {
            BatchKind::Entries => {
                let (known, new) = scan.payload().split_at(bytes_through(scan.payload(), self.after));
                // Before a truncation, the log may have another entry at that index, too. The last one counts.
                if let Some(expected) = &self.expected_entry
                    && let found = &known[bytes_through(known, self.after.saturating_sub(1))..]
                    && !found.is_empty()
                {
                    self.differs = found != expected;
                }
                self.pending_entries.extend_from_slice(new);
            }
            BatchKind::Truncate => {
                self.pending_entries.truncate(bytes_through(&self.pending_entries, scan.last))
            }
            BatchKind::Mark => {}
        }
        if self.differs && scan.commit >= self.after {
            return Err(format!("entry {} is not the one that the log had before", self.after));
        }
        Ok(())
    }

    fn hand_out<E>(
        &mut self,
        commit: Index,
        on_committed: &mut impl FnMut(&[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        if commit <= self.after {
            return Ok(());
        }
        let committed_bytes = bytes_through(&self.pending_entries, commit);
        on_committed(&self.pending_entries[..committed_bytes])?;
        self.pending_entries.advance(committed_bytes);
        (self.after, self.expected_entry) = (commit, None);
        Ok(())
    }
}
