//! Reads the entries of a damaged log in order, up to the first one that is missing.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_protocol::entry::Entry;
use quorate_protocol::extension::Timestamp;
use quorate_protocol::{Index, Term};

use crate::storage::disk::Disk;
use crate::storage::log::inspect::{InspectionSummary, LogBatch, LogBatchKind, LogItem, inspect};
use crate::storage::log::newest;
use crate::storage::log::{Log, LogError, LogSettings};

/// Copied entries are written as one batch once they have this many bytes. The last of them may be large, so
/// this is far below the maximum size of a batch.
const RUN_BYTES: usize = 4 << 20;

/// The part of a log that can be read in order.
#[derive(Debug)]
pub(super) struct Readable {
    /// The last entry before the first one that is missing.
    pub(super) last: Index,
    /// The highest index that the log records as committed, at most `last`.
    pub(super) committed: Index,
    /// The first problem of the log, if there is one. Not every problem makes `last` lower.
    pub(super) damage: Option<LogError>,
}

/// A log from which the new cluster could get its entries.
pub(super) struct Source {
    pub(super) directory: PathBuf,
    pub(super) readable: Readable,
    /// The time of the last write that has one, and the number of later writes.
    pub(super) last_time: Option<(Timestamp, u64)>,
    /// The checkpoint's last entry, and the first entry of each later term.
    terms: Vec<(Index, Term)>,
}

impl Source {
    /// Takes the arguments of [`read`].
    pub(super) fn read(
        disk: &dyn Disk,
        directory: PathBuf,
        base: (Index, Term),
        may_be_absent: bool,
    ) -> Result<Self, LogError> {
        let (mut last_time, mut terms) = (None, vec![base]);
        let readable = read(disk, &directory, base, may_be_absent, |step| {
            match step {
                Step::Append(entry) => {
                    if terms.last().is_none_or(|(_, term)| *term != entry.term) {
                        terms.push((entry.index, entry.term));
                    }
                    last_time = match entry.any_write() {
                        Some((0, ..)) => last_time.map(|(time, later)| (time, later + 1)),
                        Some((time, ..)) => Some((time, 0)),
                        None => last_time,
                    };
                }
                Step::Truncate(after) => {
                    terms.retain(|(first, _)| *first <= after);
                    last_time = None;
                }
            }
            Ok(())
        })?;
        Ok(Self { directory, readable, last_time, terms })
    }

    /// Whether this log has all entries of `other`, and more.
    pub(super) fn extends(&self, other: &Self) -> bool {
        let end = other.readable.last;
        self.readable.last > end && self.terms.iter().filter(|(first, _)| *first <= end).eq(&other.terms)
    }
}

/// A change of the log, in the order of the files.
pub(super) enum Step<'a> {
    /// Appends the next entry.
    Append(Entry<'a>),
    /// Removes every entry after this index.
    Truncate(Index),
}

/// Reads the entries after `base`, the last entry of a checkpoint, and passes them to `on`. `term` is the
/// term of `base`. If `may_be_absent` is true, a missing log is not a problem.
///
/// Entries with a lower term than `term` are skipped, and so are those that follow another entry at `base`. The log
/// has such entries if a checkpoint from the leader has replaced it.
pub(super) fn read(
    disk: &dyn Disk,
    log: &Path,
    (base, term): (Index, Term),
    may_be_absent: bool,
    mut on: impl FnMut(Step<'_>) -> Result<(), LogError>,
) -> Result<Readable, LogError> {
    let mut last = base;
    let mut has_begun = false;
    let mut has_ended = false;
    let (mut damage, mut passed) = (None, Ok(()));
    let mut differs_at_base = false;
    let inspected = inspect(disk, log, base, may_be_absent, |item| match item {
        LogItem::Segment { .. } => has_begun = true,
        LogItem::Problem(error) => {
            // Damage may hide a truncation of the log. Then the entries after the damage do not continue
            // those before it, so they are not taken. Damage up to `base` does no harm, because the
            // checkpoint has those entries.
            has_ended |= has_begun && last > base;
            damage.get_or_insert(error);
        }
        LogItem::Entry(entry) if entry.index == base => differs_at_base = entry.term != term,
        LogItem::Entry(entry) if entry.index > last && entry.term >= term && !differs_at_base => {
            has_ended |= entry.index > last + 1;
            if !has_ended && passed.is_ok() {
                last = entry.index;
                passed = on(Step::Append(entry));
            }
        }
        LogItem::Batch(LogBatch { what: LogBatchKind::Truncate { after }, .. }) if after < last => {
            if !has_ended && passed.is_ok() {
                last = after.max(base);
                passed = on(Step::Truncate(last));
            }
        }
        LogItem::Entry(_) | LogItem::Batch(_) | LogItem::ObsoleteProblem(_) => {}
    });
    let inspected = match inspected {
        Err(LogError::Io { source, .. }) if source.kind() == ErrorKind::NotFound => {
            damage = Some(newest::absent(log));
            InspectionSummary::default()
        }
        inspected => inspected?,
    };
    passed?;
    Ok(Readable { last, committed: inspected.commit.max(base).min(last), damage })
}

/// Copies the entries after a checkpoint to a new log in the directory `to`, up to the first one that cannot
/// be read. `base` has the index and the term of the checkpoint's last entry.
pub(super) fn copy(
    disk: &Arc<dyn Disk>,
    from: &Path,
    to: &Path,
    base: (Index, Term),
) -> Result<(), LogError> {
    let (log, _) = Log::open(disk.clone(), to.to_owned(), LogSettings::default(), base.0)?;
    let mut copy = Copying { log, run: Vec::new(), last: base.0 };
    let Readable { committed, .. } = read(&**disk, from, base, true, |step| copy.take(step))?;
    copy.write()?;
    copy.log.mark(committed)
}

/// A new log, and the entries that are not written to it yet.
struct Copying {
    log: Log,
    run: Vec<u8>,
    /// The index of the last entry in `run`.
    last: Index,
}

impl Copying {
    fn take(&mut self, step: Step<'_>) -> Result<(), LogError> {
        match step {
            Step::Append(entry) => {
                self.run.extend_from_slice(entry.bytes);
                self.last = entry.index;
                if self.run.len() < RUN_BYTES { Ok(()) } else { self.write() }
            }
            Step::Truncate(after) => {
                self.write()?;
                self.log.truncate(after)
            }
        }
    }

    fn write(&mut self) -> Result<(), LogError> {
        if self.run.is_empty() {
            return Ok(());
        }
        let first = self.log.last() + 1;
        self.log.append([&self.run], first, self.last, 0)?;
        self.run.clear();
        Ok(())
    }
}
