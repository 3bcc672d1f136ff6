//! The replicated log on disk.
//!
//! The log is a directory of files, the segments. Each segment is a header followed by batches. A batch is
//! one write and one sync, or one direct write. It holds entries exactly as they are sent between nodes
//! ([`quorate_protocol::entry`]). The log never overwrites entries: a truncation is a batch, too. So a crash
//! at any moment leaves a readable log. Numbers such as R16 are the rules of replication in
//! `docs/internals/replication.md`.
//!
//! - `format`: encodes and decodes the headers. `layout`: spreads batches over sectors and blocks.
//! - `segment`: a table in memory of where the entries are, for the writer and its readers.
//! - `scan`, `bad_sector`: read the files, and decide which batches are valid, torn or damaged.
//! - `survey`: reads the log after the checkpoint when a node starts. `covered`: verifies the earlier segments later.
//! - `recovery`, `rewrite`: open the log when a node starts. They remove a torn batch, and rewrite entries that
//!   may not be durable yet.
//! - `inspect`, `copy`, `pack`, `committed`: read or copy the log of a running node from another process, without
//!   changing it.
//! - [`Log`]: the writer. [`LogReader`]: reads from any thread.
//! - `direct`: writes a batch with one system call, where the file system allows it.
//! - `zero_fill`: writes zeros ahead in a new file, so that a batch is also one write of the device.
//! - `newest`: a file that names the newest segment, so that recovery notices if that segment is missing.
//! - `spare`: keeps the files of old segments for new ones.
//! - `roll`, `size`: begin new segments. `removal`, `background`: remove old ones.
//! - `throttle`: slows writes down while the node frees disk space.
//! - `LogWorker`: executes queued commands, and writes several appends as one batch (group commit).
//!   `LogThread`: runs the worker in its own thread.
//!
//! # On disk
//!
//! A segment's file is called `<first index, 20 digits>.log`. A name that ends in `.tmp` belongs to a file
//! that is not in use yet. The file `newest` names the segment that is being written. Version 2 of the format
//! had no such file, so logs of that version are refused.
//!
//! ```text
//! segment header, filled with zeros to 4096 bytes   batch, without its stamps
//!  0   8   magic          "QRTLOGSG"                 0   4   CRC-32C          of bytes 4 to 63
//!  8   2   version        u16 LE                     4   4   CRC-32C          of the payload
//! 10   6   zeros                                     8   8   salt             of its segment
//! 16   8   segment size   u64 LE                    16   4   chain            CRC of the previous header
//! 24   8   first index    u64 LE                    20   4   payload length   u32 LE
//! 32   8   salt           random number             24   8   first index      kinds 2 and 3: last index
//! 40   4   chain          CRC of the last header    32   4   entries          u32 LE, how many
//!                         in the previous segment   36   4   number           in its segment, from 0
//! 44   4   file           random number             40   8   mark             last durable index
//! 48   2   generation     earlier uses of the file  48   8   commit index     highest known
//! 50  10   zeros                                    56   4   kind             1 entries, 2 mark,
//! 60   4   CRC-32C        of bytes 0 to 59                                    3 truncation
//!                                                   60   4   magic            "BtQ\xA5"
//!                                                   64   …   payload          complete entries
//!                                                    …   …   padding          0xA5, at least one byte
//!
//! each sector of a batch
//!   0 504  the next bytes of the batch
//! 504   4  stamp: check        u32 LE: file ^ (generation * 0x9E3779B1) ^ (offset / 512)
//! 508   2         generation   u16 LE
//! 510   2         0xA5 0xA5
//! ```
//!
//! This is version 4, the **stamped** layout. A batch fills whole blocks of 4096 bytes. A sector is **stale** if it
//! has the stamp of the same file and offset, and of an earlier generation. It is **blank** if it is stale or has
//! only zeros. After the last batch, all sectors are blank.
//!
//! Version 3 is the **packed** layout: a batch fills whole sectors, there are no stamps, and no file is used
//! twice. Backups and logs with [`Durability::Os`] are packed. Any other log that has packed segments goes on
//! with stamped ones.
//!
//! Each batch records the last index that was known to be durable before the batch was written. This index is
//! the batch's **mark**. When the log is idle for a short time, it writes a batch that has no entries, only a
//! newer mark and commit index. If the last entries are committed only later, one more such batch records that.
//!
//! # Invariants
//!
//! - A batch is valid only if it contains the salt of its segment, the next batch number, and the checksum of
//!   the previous batch's header. So recovery never takes other data for a batch, such as a stored value that
//!   contains a copy of a log.
//! - In a stamped segment, each sector of a valid batch has the stamp of the segment. No two batches share a
//!   block, so an interrupted append cannot harm an acknowledged batch, whatever it leaves in its own blocks.
//! - A file's generation rises with each use, and is durable in the header before any sector has it.
//! - The first entry of a segment follows the last entry of the previous segment. The segment's header
//!   contains the checksum of the previous segment's last batch.
//! - Before the first batch is written to a segment, the segment's name and header are durable, and `newest`
//!   names it. Before the newest segment is removed, `newest` is changed to an earlier one.
//! - With [`Durability::Fsync`], a batch is written only after the previous one was synced. So at most one
//!   batch can be torn, and it is the last one.
//! - Every entry up to a batch's mark was durable when the batch was written. A truncation lowers the mark in
//!   the same write.
//! - The commit index never falls, and no entry up to it is truncated (R16).
//! - After a failed write or sync, the log writes nothing more ([`LogError::Stopped`]). A lack of space is
//!   not such a failure ([`LogError::NoRoom`]): the log later writes the same batch again, byte for byte. So
//!   if a crash interrupts any of these attempts, the file contains only the beginning of that batch,
//!   followed by blank sectors.
//!
//! # Torn or damaged
//!
//! A crash can interrupt the write of the last batch. Such a batch is **torn**. Recovery overwrites it with
//! zeros and reports it, and the log continues from there. Any other bad batch is **damaged**, and recovery
//! refuses the log.
//!
//! A bad batch is torn if nothing was written after it, and if one of its sectors is still blank, or its
//! last byte is zero. It is damaged in all other cases:
//!
//! - A later valid batch follows in the segment, or another segment follows. An idle log writes a batch with
//!   a new mark, so that a later batch soon follows.
//! - Other data follows after the end of the batch. The batch's header tells where this end is. If the header
//!   is unreadable, only the header itself is examined, because any data after it may belong to the batch.
//! - All sectors of the batch and its last byte were written.
//!
//! A missing segment is damage, too: the next segment reveals a gap in the middle, and `newest` reveals a gap
//! at the end. A sector that the disk cannot read (EIO) is damage, unless the log has not used it yet. An
//! unused sector lies after the last batch of its segment, and in the newest segment the rest is blank.
//! The log then begins another segment before it reaches the sector.
//!
//! Some damage remains ambiguous:
//!
//! - The last batch may look torn although it was synced. This happens if the disk later replaces one of the
//!   batch's sectors with a blank one. In a packed segment, it also happens if the payload contains a sector of
//!   zeros, and another part of the batch is damaged. Both are possible only until the next batch is written.
//!   An idle log writes one after some milliseconds.
//! - If such a last batch has only one block, and the disk blanks all of it, not even a torn batch is reported. No
//!   mark follows a truncation, so its loss can bring the truncated entries back until the next append.
//! - If the disk loses the last batches together with the mark that covers them, the log looks as if they had
//!   never been written. That takes at least two blocks of a stamped segment, but only one of a packed segment.
//! - Without direct reads, a start after a crash writes the last batch again (R18). If the file
//!   system overwrites in place, the power fails during this write, and the disk blanks the block, the batch is lost.
//!   XFS before Linux 6.6 has that risk for the neighbours of a torn batch, as it writes whole folios.
//! - With [`Durability::Os`], a power cut may lose many batches, in any order. Recovery may take the result
//!   for damage or for a torn batch. Therefore a node with this durability refuses to start if its machine
//!   stopped while the node was running (R30).
//!
//! # Why a reused file is as safe as a new one
//!
//! **No old batch passes.** Its sectors have an earlier generation, and its header has another salt. Either is
//! enough. Stored values cannot forge a stamp, because they never lie in a stamp's place.
//!
//! **No damage is missed.** Recovery replaces stale sectors with zeros in memory, and then applies the rules of a new
//! file. So damage could only be missed if it turned a written sector into a stale one. A changed byte cannot do that,
//! as the check depends on the generation. A sector from another offset or another file fails the check, too, except
//! by a chance of 2⁻³². There remains a disk that forgets a write, and in a new file that leaves zeros all the same.
//! A stale sector whose stamp has rotted counts as other data. It can make recovery refuse a log that is whole.
//!
//! **A crash is no damage.** The stamp ends its sector, so a sector that is written only in part is still stale.
//! This assumes that no write stops within the eight bytes of a stamp: disks write sectors, and kernels copy pages.
//! If one did, recovery would at worst refuse the log.
//!
//! # What is deliberately absent
//!
//! The log does not repair damage, because that needs another replica. It does not remove single old entries,
//! only complete segments, once checkpoints contain their entries. It does not retry a failed sync.

mod background;
mod bad_sector;
pub(crate) mod committed;
pub(crate) mod copy;
mod covered;
mod direct;
mod error;
mod finish;
mod format;
pub(crate) mod inspect;
mod layout;
pub(crate) mod newest;
mod pack;
mod reader;
mod recovery;
mod removal;
mod rewrite;
mod roll;
mod scan;
mod segment;
mod size;
mod spare;
mod survey;
mod thread;
mod throttle;
mod worker;
mod zero_fill;

#[cfg(test)]
mod crash_tests;
#[cfg(test)]
mod segment_tests;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod unreadable_tests;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate_protocol::{Durability, Index};

pub use crate::replica::disk_work::{Durable, LogCommand};
pub(crate) use crate::storage::directory::log_names::segment_first;
use error::BackgroundError;
pub use error::LogError;
pub(crate) use error::Shortage;
pub use reader::{LogReader, ReadError};
pub use recovery::Recovery;
pub(crate) use recovery::recover;
pub use scan::TornTail;
pub(crate) use size::LogQuota;
pub(crate) use survey::Survey;
pub use thread::Stopped;
pub(crate) use thread::{LogThread, LogThreadSettings};
pub(crate) use throttle::Throttle;
#[cfg(test)]
pub(crate) use worker::LogWorker;
pub use worker::{LogCounters, LogEvent};

use crate::storage::directory::log_names::{ROLL_FILE_NAME, segment_name};
use crate::storage::disk::{Disk, DiskFile};
use crate::support::mutant::{Mutant, is_on};
use background::BackgroundThread;
use direct::AlignedBuffer;
use format::{BATCH_HEADER_BYTES, BatchHeader, BatchKind, batch_bytes, checksum_append};
use layout::{Layout, PADDING};
use segment::{SeekPoint, Segment, SharedSegments, Tail, collect_seek_points};
use zero_fill::ZeroFill;

/// The default size of a segment in bytes.
pub const SEGMENT_BYTES: u64 = 64 << 20;

/// The minimum size of a segment in bytes; smaller settings are raised to it.
pub(crate) const SEGMENT_BYTES_MIN: u64 = 16 << 10;

/// The maximum size of a segment in bytes; larger settings are lowered to it. The limit exists because a
/// backup holds each segment in memory as a whole.
pub(crate) const SEGMENT_BYTES_MAX: u64 = 1 << 30;

const _: () = assert!(SEGMENT_BYTES_MAX <= bad_sector::FILE_BYTES_MAX as u64);

/// The maximum size of the entries in one batch, in bytes.
pub(crate) const BATCH_BYTES_MAX: usize = 16 << 20;

/// How long the verification of old segments leaves the disk to a node that has just started.
const VERIFICATION_DELAY: Duration = Duration::from_secs(5);

/// The settings of a log.
#[derive(Clone, Copy, Debug)]
pub struct LogSettings {
    /// The size of a segment in bytes, from `SEGMENT_BYTES_MIN` to `SEGMENT_BYTES_MAX`. The first segments
    /// of a log are smaller.
    pub segment_bytes: u64,
    /// Whether an append waits until the disk has the entries.
    pub durability: Durability,
    /// Whether the log may end before the last entry of the newest checkpoint. This is possible on a
    /// follower: it applies entries that other replicas hold durably, and may include them in a checkpoint
    /// before its own log has them. Set this to false for a node that applies only entries that are durable
    /// in its own log, such as a configured leader (R13). Its log counts as damaged if it ends earlier.
    pub may_lag_base: bool,
    /// Whether to create the log if there is none. If this is false, a missing log is an error. A node
    /// creates its log before it votes or acknowledges anything, so a log that is missing later was lost.
    pub may_be_absent: bool,
    /// The source of the random numbers in segment headers. `None` stands for the system's generator, and a
    /// seed makes simulations reproducible.
    pub salt_seed: Option<u64>,
}

impl Default for LogSettings {
    fn default() -> Self {
        Self {
            segment_bytes: SEGMENT_BYTES,
            durability: Durability::Fsync,
            may_lag_base: true,
            may_be_absent: true,
            salt_seed: None,
        }
    }
}

/// The segment that is being written.
struct ActiveSegment {
    path: PathBuf,
    file: Arc<dyn DiskFile>,
    first: Index,
    salt: u64,
    layout: Layout,
    tail: Tail,
    /// Whether a write that found no space may have left a part of a batch at the tail.
    is_torn: bool,
    /// The file for direct writes. It is opened for the first batch, and is `None` inside if it cannot be used.
    direct_file: Option<Option<Arc<dyn DiskFile>>>,
    /// The offset up to which the file needs no more [zeros](zero_fill), as its blocks were written before.
    written_end: u64,
    /// The space at the end of the file that stays unused, so that other nodes begin their segments at other moments.
    cut_bytes: u64,
}

impl ActiveSegment {
    fn new(segment: &Segment) -> Self {
        let Segment { path, file, first, salt, layout, tail, .. } = segment;
        Self {
            path: path.clone(),
            file: Arc::clone(file),
            first: *first,
            salt: *salt,
            layout: *layout,
            tail: *tail,
            is_torn: false,
            direct_file: None,
            // A reused file was filled by its earlier segment, so its blocks need no zeros.
            written_end: if layout.stamp().is_some_and(|stamp| stamp.generation > 0) {
                tail.size
            } else {
                tail.offset
            },
            cut_bytes: 0,
        }
    }

    /// The offset at which the next segment is due.
    fn end(&self) -> u64 {
        self.tail.size.saturating_sub(self.cut_bytes)
    }
}

/// The writer of the log. The lock on the data directory ensures that each directory has only one writer.
pub struct Log {
    disk: Arc<dyn Disk>,
    directory: PathBuf,
    settings: LogSettings,
    shared: Arc<SharedSegments>,
    active: ActiveSegment,
    last: Index,
    commit: Index,
    /// The highest index that is known to be durable.
    durable: Index,
    /// The durable index that the last batch records.
    recorded_mark: Index,
    /// Whether `commit` was raised for a mark that is not written yet.
    has_unrecorded_commit: bool,
    /// The first index of the segment that the file `newest` names. See the module [`newest`].
    recorded_newest: Index,
    is_stopped: bool,
    background: BackgroundThread,
    /// Dropped segments whose files will be used again.
    spares: Vec<Segment>,
    zero_fill: ZeroFill,
    /// The last entry of the newest checkpoint when the log was opened.
    base: Index,
    /// The first error of a job in the background.
    background_error: Arc<BackgroundError>,
    /// The batch that is being written. This buffer and the next two are kept to reuse their memory.
    batch_buffer: Vec<u8>,
    /// The same batch with its stamps, as it lies in the file.
    sector_buffer: AlignedBuffer,
    /// The positions of some of the batch's entries.
    seek_points: Vec<SeekPoint>,
}

impl Log {
    /// Opens or creates the log in `directory`, and repairs the effects of a crash. `base` is the index of a
    /// checkpoint's last entry, or 0 without a checkpoint. The log must have all entries after `base`. If it
    /// ends before `base`, an empty log begins after `base`. Segments with older entries remain until
    /// [`Log::drop_before`], because other replicas may need them. Unlike the start of a node, this verifies
    /// them at once.
    pub fn open(
        disk: Arc<dyn Disk>,
        directory: PathBuf,
        settings: LogSettings,
        base: Index,
    ) -> Result<(Self, Recovery), LogError> {
        let (log, recovery) =
            recover(Survey::read(disk, directory, settings, base, |_| Ok::<_, LogError>(()))?)?;
        log.shared.verify_from(0)?;
        // The verification may have cut off old segments, so the log may begin later than recovery has reported.
        let first = log.reader().first();
        Ok((log, Recovery { first, ..recovery }))
    }

    /// Starts a thread that syncs, verifies and removes old segments. [`LogThread`] calls this.
    pub fn start_background(&mut self) -> Result<(), LogError> {
        let shared = Arc::clone(&self.shared);
        let verify = move || {
            shared.verify_next(0).unwrap_or_else(|error| {
                tracing::warn!("old log segments stay unverified until a follower needs them: {error}");
                false
            })
        };
        self.background
            .start(VERIFICATION_DELAY, verify)
            .map_err(LogError::io("start a thread for", &self.directory))
    }

    /// The index of the last entry.
    pub fn last(&self) -> Index {
        self.last
    }

    /// The highest index that is known to be durable.
    pub fn durable(&self) -> Index {
        self.durable
    }

    /// Whether more entries are durable than the last batch records. A call of [`mark`](Self::mark) then
    /// writes a batch that records them.
    pub(crate) fn needs_mark(&self) -> bool {
        !self.is_stopped && (self.durable > self.recorded_mark || self.has_unrecorded_commit)
    }

    /// Whether the files do not show the last entries as committed.
    fn awaits_commit(&self) -> bool {
        self.commit < self.last
    }

    /// Lets the next batch record the commit index that the node has [noted](LogReader::note_commit).
    fn adopt_noted_commit(&mut self) {
        // A batch that has found no space must be repeated unchanged.
        if self.active.is_torn {
            return;
        }
        let noted_commit = self.shared.noted_commit.load(Ordering::Acquire).min(self.last);
        self.has_unrecorded_commit |= noted_commit > self.commit;
        self.commit = self.commit.max(noted_commit);
    }

    /// Returns a reader that any thread can use.
    pub fn reader(&self) -> LogReader {
        LogReader { shared: Arc::clone(&self.shared) }
    }

    /// Appends the entries `first` to `last` with one write. With [`Durability::Fsync`], one sync follows,
    /// and the entries are durable when this returns. `runs` contains the encoded entries, one or more in
    /// each item. `commit` is the highest known commit index.
    ///
    /// The entries may have at most [`BATCH_BYTES_MAX`] bytes. A batch that is larger than a segment gets its
    /// own segment. After [`LogError::NoRoom`], the caller must append the same entries again before it does
    /// anything else.
    pub fn append<R: AsRef<[u8]>>(
        &mut self,
        runs: impl IntoIterator<Item = R>,
        first: Index,
        last: Index,
        commit: Index,
    ) -> Result<(), LogError> {
        self.check_usable()?;
        // The header contains the payload's length and checksum, so it is filled in last.
        self.batch_buffer.clear();
        self.batch_buffer.resize(BATCH_HEADER_BYTES, 0);
        for run in runs {
            self.batch_buffer.extend_from_slice(run.as_ref());
        }
        let payload_bytes = self.batch_buffer.len() - BATCH_HEADER_BYTES;
        self.seek_points.clear();
        if let Err(what) = self.check_entries(first, last) {
            return Err(LogError::Entries { first, last, end: self.last, what });
        }

        // The log must not record an entry as committed before it has that entry.
        self.commit = self.commit.max(commit.min(last));
        self.roll_if_full(payload_bytes)?;
        // The batch's offset is known only now, because the log may have begun another segment.
        let start = self.active.tail.offset;
        let count = (last - first + 1) as u32;
        self.write_batch(BatchKind::Entries, first, count, self.settings.durability == Durability::Fsync)?;
        self.last = last;
        // Marks state only real syncs (R30).
        if self.settings.durability == Durability::Fsync {
            self.durable = last;
        }

        // Readers access the file without the lock, so they must not learn of the entries before the write.
        let mut segments = self.shared.lock();
        segments.last = last;
        let segment = segments.list.back_mut().expect("an open log has a segment");
        segment.add_batch(&self.seek_points, last, start, self.active.tail.offset);
        // These change only after a success, because a batch that has found no space must be repeated in its place.
        self.active.cut_bytes = size::cut_bytes(segments.stagger, self.active.tail.size, segments.list.len());
        self.zero_fill.stagger = segments.stagger;
        drop(segments);
        self.check_invariants();
        Ok(())
    }

    /// Writes an empty batch, which records the durable index and `commit`. It shows that the previous batch
    /// was durable. So if the next start finds that batch invalid, it reports damage, and does not remove the
    /// batch as torn. Does nothing if the last batch already records the same durable index.
    pub fn mark(&mut self, commit: Index) -> Result<(), LogError> {
        self.check_usable()?;
        self.commit = self.commit.max(commit.min(self.last));
        if !self.needs_mark() {
            return Ok(());
        }
        match self.roll_if_full(0) {
            // The disk may be too full for a new segment. But the current segment can often grow by one
            // block, which is enough for this batch.
            Err(error) if error.is_no_room() && self.has_space_for_mark() => {}
            result => result?,
        }
        self.batch_buffer.clear();
        self.batch_buffer.resize(BATCH_HEADER_BYTES, 0);
        // This batch is synced before the next one is written. If a crash lost it and kept the next batch,
        // recovery would find damage. Even with `Durability::Os`, a clean stop syncs nothing if all entries are durable.
        let must_sync = self.settings.durability == Durability::Fsync || self.durable == self.last;
        self.write_batch(BatchKind::Mark, self.last, 0, must_sync)
    }

    /// Records in the log that recovery has made all entries durable. A full disk must not prevent a start.
    /// So if there is no space for this record, it is written later, before the next entries
    /// ([`needs_mark`](Self::needs_mark)).
    fn write_recovery_mark(&mut self) -> Result<(), LogError> {
        match self.write_durable_mark() {
            Err(error) if error.is_no_room() => Ok(()),
            result => result,
        }
    }

    /// Durably removes every entry after `after`. Does nothing if there is none.
    pub fn truncate(&mut self, after: Index) -> Result<(), LogError> {
        self.check_usable()?;
        if after >= self.last {
            return Ok(());
        }
        let first = self.shared.lock().first();
        // The entries before the first segment are in a checkpoint, so they are committed, too (R16).
        if after < self.commit || after + 1 < first {
            return Err(LogError::Committed { after, commit: self.commit.max(first - 1) });
        }

        // The batch must record a lower mark. Otherwise recovery would find that the log ends before a durable entry,
        // and report damage.
        self.durable = self.durable.min(after);
        // The oldest segment that the start has read stays, as the log cannot continue in an unread one.
        let kept_index = after.max(self.base + 1);
        self.lower_recorded_newest(kept_index)?;
        self.remove_segments_after(kept_index)?;
        self.batch_buffer.clear();
        self.batch_buffer.resize(BATCH_HEADER_BYTES, 0);
        // This batch is synced even with `Durability::Os`, so that a crash cannot bring the removed entries back.
        self.write_batch(BatchKind::Truncate, after, 0, true)?;
        self.last = after;
        let mut segments = self.shared.lock();
        segments.last = after;
        segments.list.back_mut().expect("an open log has a segment").truncate(after, self.active.tail.offset);
        drop(segments);

        // This batch may have filled the last sector before an unreadable block. Recovery could then tell
        // where this segment ends only from the next segment's header, so the next segment is begun now. If
        // the disk has no space for it, the next append tries again.
        if !self.has_space_for_mark()
            && let Err(error) = self.roll_if_full(0)
            && !error.is_no_room()
        {
            return Err(error);
        }
        self.check_invariants();
        Ok(())
    }

    /// Checks what holds after each successful open, append and truncation.
    fn check_invariants(&self) {
        debug_assert!(self.commit <= self.last, "a committed entry is missing");
        debug_assert!(self.durable <= self.last, "a missing entry counts as durable");
        debug_assert!(self.active.first <= self.last + 1, "the active segment begins after a gap");
        debug_assert_eq!(self.shared.lock().last, self.last, "readers see another end of the log");
        debug_assert!(self.shared.lock().are_contiguous(), "the segments have a gap, or overlap");
    }

    fn check_usable(&mut self) -> Result<(), LogError> {
        if self.is_stopped {
            return Err(LogError::Stopped);
        }
        // A sync that has failed in the background may have lost data, just like one of this thread.
        let error = self.background_error.take();
        self.stop_on_failure(error.map_or(Ok(()), Err))
    }

    /// Stops the log after a failure, because the content of the disk is then unknown. A lack of space does
    /// not stop the log, because the operation had no effect. Instead, the files that wait for future segments
    /// are removed, so that the next attempt can use their space.
    fn stop_on_failure<T>(&mut self, result: Result<T, LogError>) -> Result<T, LogError> {
        match &result {
            Err(error) if error.is_no_room() => self.remove_spares(),
            Err(_) => self.is_stopped = true,
            Ok(_) => {}
        }
        result
    }

    /// Checks that the buffer contains exactly the entries `first` to `last`. Also collects the positions at
    /// which readers of the log can begin, relative to the start of the batch.
    fn check_entries(&mut self, first: Index, last: Index) -> Result<(), &'static str> {
        if first != self.last + 1 || last < first {
            return Err("the indexes do not continue those of the log");
        }
        if self.batch_buffer.len() - BATCH_HEADER_BYTES > BATCH_BYTES_MAX {
            return Err("the entries are too large for one batch");
        }
        collect_seek_points(&self.batch_buffer, BATCH_HEADER_BYTES, first, last, &mut self.seek_points)
            .map_err(|_| "the given bytes do not contain exactly these entries")
    }

    /// Begins the next segment if the current one has no space for a batch with `payload_bytes`, or is packed
    /// without need. This may succeed on a full disk, because the next segment's file may exist already. A segment
    /// without entries remains in use, because the next segment would have the same name.
    fn roll_if_full(&mut self, payload_bytes: usize) -> Result<(), LogError> {
        let ActiveSegment { first, layout, tail, is_torn, .. } = self.active;
        let is_full = tail.offset + batch_bytes(layout, payload_bytes) > self.active.end();
        // A packed segment ends early only if space is ample, because its unused part is wasted. A partly written
        // batch must first be completed in place.
        let is_outdated = layout == Layout::Packed
            && !is_torn
            && self.is_next_segment_stamped()
            && self.shared.lock().quota.may_keep_spares;
        if (is_full || is_outdated) && self.last >= first { self.roll(payload_bytes) } else { Ok(()) }
    }

    /// Whether the current segment has space for a mark, a batch that only records which entries are durable.
    /// Usually there is space even if the segment is full, because its file can grow.
    fn has_space_for_mark(&self) -> bool {
        let Tail { size, is_shortened, offset, .. } = self.active.tail;
        !is_shortened || offset + batch_bytes(self.active.layout, 0) <= size
    }

    /// Writes a batch. Its payload is already in the buffer, after the space for the header.
    fn write_batch(
        &mut self,
        kind: BatchKind,
        index: Index,
        count: u32,
        must_sync: bool,
    ) -> Result<(), LogError> {
        // Only the file `newest` can show that the last segment is lost, so it names a segment before any batch.
        // Mutants are known bugs that tests switch on. `SegmentNameNotSynced` must skip this step, too, because
        // writing the file `newest` would also sync the segment's name.
        if !is_on(Mutant::NewestNotNoted) && !is_on(Mutant::SegmentNameNotSynced) {
            self.record_newest(self.active.first)?;
        }

        let payload = &self.batch_buffer[BATCH_HEADER_BYTES..];
        let header = BatchHeader {
            kind,
            salt: self.active.salt,
            chain: self.active.tail.chain,
            sequence: self.active.tail.sequence,
            index,
            count,
            mark: self.durable,
            commit: self.commit,
            payload_bytes: payload.len() as u32,
            payload_checksum: checksum_append(0, payload),
        };
        let bytes = header.batch_bytes(self.active.layout);
        self.batch_buffer.resize(self.active.layout.content_offset(bytes) as usize, PADDING);
        let chain = header.encode(&mut self.batch_buffer);
        let zero_bytes = self.zero_fill.bytes_after(&self.active, kind, bytes);
        let result = self.write_buffer(zero_bytes, must_sync && !is_on(Mutant::AckBeforeSync));
        self.active.is_torn = result.is_err();
        self.stop_on_failure(result)?;

        // The tail advances only after a success, so that a retry overwrites what a full disk has left of the batch.
        self.active.tail.chain = chain;
        self.active.tail.sequence += 1;
        self.active.tail.offset += bytes;
        self.recorded_mark = self.durable;
        self.has_unrecorded_commit = false;
        Ok(())
    }

    /// Writes the buffer at the end of the log. If that can be done directly, `zero_bytes` zeros follow it.
    fn write_buffer(&mut self, zero_bytes: u64, must_sync: bool) -> Result<(), LogError> {
        let ActiveSegment {
            file,
            path,
            layout,
            tail: Tail { offset, size, .. },
            direct_file,
            written_end,
            ..
        } = &mut self.active;
        let length = layout.file_offset(self.batch_buffer.len() as u64) as usize;
        let bytes = if *layout == Layout::Packed {
            &self.batch_buffer[..]
        } else {
            let sectors = self.sector_buffer.bytes(length + zero_bytes as usize);
            layout.encode(&self.batch_buffer, &mut sectors[..length], *offset);
            // The file must be blank after its last batch, but the reused buffer still contains earlier batches.
            if !is_on(Mutant::OldBytesInZeros) {
                sectors[length..].fill(0);
            }
            sectors
        };
        let end = *offset + bytes.len() as u64;
        *written_end = end.max(*written_end);

        // A direct write makes only its own bytes durable, so all earlier ones must be durable already.
        let is_every_batch_synced = must_sync && self.settings.durability == Durability::Fsync;
        // In some kernels before 6.7, ext4 does not sync the new length of a file that such a write has extended.
        let is_direct = is_every_batch_synced && *layout != Layout::Packed && end <= *size;
        let open_direct = || self.disk.open_direct(path).ok();
        if is_direct && let Some(handle) = direct_file.get_or_insert_with(open_direct) {
            match handle.write_all_at(bytes, *offset) {
                // This error may come from the write, which can be repeated, or from the sync, which cannot. The
                // separate calls below tell them apart.
                Err(error) if direct::may_retry_buffered(&error) => *direct_file = Some(None),
                result => return result.map_err(LogError::io("write and sync", path)),
            }
        }
        file.write_all_at(&bytes[..length], *offset).map_err(LogError::io_or_shortage("write", path))?;
        if must_sync { file.sync_data().map_err(LogError::io("sync", path)) } else { Ok(()) }
    }

    fn sync_directory(&mut self) -> Result<(), LogError> {
        let result = self.disk.sync_directory(&self.directory).map_err(LogError::io("sync", &self.directory));
        self.stop_on_failure(result)
    }
}
