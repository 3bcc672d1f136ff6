//! Prints the readable content of a data directory or a backup.
//!
//! The log is read twice. The first pass finds the truncations, because a truncation may follow much later
//! than the entries that it removes. The second pass prints the entries. Damage is reported where it occurs,
//! and printing continues with the next intact part.

use std::io::{self, Write};
use std::ops::RangeInclusive;
use std::path::Path;

use quorate_protocol::entry::Entry;
use quorate_protocol::{Index, SessionId};

use super::archive::Later;
use super::{
    Manifest, OfflineError, checkpoints_of, describe, display_time, hex, list_existing, log_of, relative,
    wrong_use,
};
use crate::storage::checkpoint::{self, Item};
use crate::storage::directory::{BACKUP, BACKUP_TEMPORARY, CHECKPOINT, IDENTITY, LOG};
use crate::storage::disk::Disk;
use crate::storage::log::inspect::{LogBatch, LogBatchKind, LogItem, inspect};
use crate::storage::log::segment_first;
use crate::storage::store::{Done, Session};

/// Selects what is printed.
#[derive(Clone, Debug)]
pub(crate) struct DumpSettings {
    /// The range of log entries to print.
    pub entries: RangeInclusive<Index>,
    /// Whether to print segments, batches and truncated entries, too.
    pub batches: bool,
    /// Whether to print long keys and values completely, and also the results that client sessions keep.
    pub full: bool,
    /// `None` prints the log. `Some(None)` prints the newest checkpoint, and `Some(Some(index))` the one at
    /// this index.
    pub checkpoint: Option<Option<Index>>,
}

/// Prints the log or a checkpoint to `out`, and returns the number of damaged parts.
pub(crate) fn dump(
    disk: &dyn Disk,
    directory: &Path,
    settings: &DumpSettings,
    out: &mut dyn Write,
) -> Result<u64, OfflineError> {
    let names = list_existing(disk, directory)?;
    if !names
        .iter()
        .any(|name| [IDENTITY, BACKUP, BACKUP_TEMPORARY, LOG, CHECKPOINT].contains(&name.as_str()))
    {
        return wrong_use(format!(
            "{} is neither a data directory nor a backup: give one of them; 'backup --every' puts each \
             backup into a subdirectory",
            directory.display()
        ));
    }
    match settings.checkpoint {
        Some(index) => dump_checkpoint(disk, directory, index, settings.full, out),
        None => dump_log(disk, directory, settings, out),
    }
}

fn dump_log(
    disk: &dyn Disk,
    directory: &Path,
    settings: &DumpSettings,
    out: &mut dyn Write,
) -> Result<u64, OfflineError> {
    let log = log_of(directory);
    // `inspect` reads the entries after `base`. This value makes it read the complete log, including entries
    // that the checkpoints contain.
    let base = first_entry(disk, &log).saturating_sub(1);
    let mut taken_back = TruncatedBatches::default();
    inspect(disk, &log, base, true, |seen| taken_back.note(&seen))?;
    // A data directory has no manifest.
    let manifest = Manifest::load(disk, directory).ok();
    let later =
        manifest.as_ref().map(|manifest| Later::list(disk, directory, manifest)).transpose()?.flatten();
    let repeated =
        manifest.zip(later.as_ref()).map(|(manifest, later)| manifest.committed + 1..=later.progress.last);
    let mut printer = Printer { directory, settings, taken_back, repeated, batch: 0, damaged: 0, out };
    let mut printed = Ok(());
    let inspected = inspect(disk, &log, base, true, |seen| {
        if printed.is_ok() {
            printed = printer.print_log_item(seen);
        }
    })?;
    printed?;
    if let Some(torn) = &inspected.torn {
        let file = relative(directory, &torn.file);
        writeln!(
            printer.out,
            "-- {file} at offset {}: a write of {} bytes that a crash has torn; the next start removes it",
            torn.offset, torn.bytes
        )?;
    }
    if let Some(later) = later {
        printer.print_later_entries(disk, &later)?;
        if let Some(missing) = later.describe_missing_end() {
            writeln!(printer.out, "-- {missing}")?;
        }
    }
    Ok(printer.damaged)
}

/// The index of the log's first entry, according to the names of the segments.
fn first_entry(disk: &dyn Disk, log: &Path) -> Index {
    let names = disk.list(log).unwrap_or_default();
    names.iter().find_map(|name| segment_first(name)).unwrap_or(1)
}

/// Records all truncations of a log, to find out which entries were truncated later.
#[derive(Default)]
struct TruncatedBatches {
    batches: u64,
    /// One pair per truncation: its number among all batches, and the last index that it kept.
    truncations: Vec<(u64, Index)>,
}

impl TruncatedBatches {
    fn note(&mut self, seen: &LogItem<'_>) {
        let LogItem::Batch(batch) = seen else { return };
        self.batches += 1;
        if let LogBatchKind::Truncate { after } = batch.what {
            self.truncations.push((self.batches, after));
        }
    }

    fn has(&self, batch: u64, index: Index) -> bool {
        let later = self.truncations.partition_point(|(number, _)| *number <= batch);
        self.truncations[later..].iter().any(|(_, after)| *after < index)
    }
}

struct Printer<'a> {
    directory: &'a Path,
    settings: &'a DumpSettings,
    taken_back: TruncatedBatches,
    /// The indexes for which the later entries of a backup take the place of those in its log.
    repeated: Option<RangeInclusive<Index>>,
    /// The number of batches that were read so far.
    batch: u64,
    damaged: u64,
    out: &'a mut dyn Write,
}

impl Printer<'_> {
    fn print_log_item(&mut self, seen: LogItem<'_>) -> std::io::Result<()> {
        match seen {
            LogItem::Segment { file, first, bytes } if self.settings.batches => {
                let file = relative(self.directory, file);
                writeln!(self.out, "-- {file}: segment from entry {first}, {bytes} bytes")
            }
            LogItem::Segment { .. } => Ok(()),
            LogItem::Batch(batch) => self.print_batch(&batch),
            LogItem::Entry(entry) => self.print_entry(&entry),
            LogItem::Problem(error) | LogItem::ObsoleteProblem(error) => {
                self.damaged += 1;
                writeln!(self.out, "!! {error}")
            }
        }
    }

    fn print_batch(&mut self, batch: &LogBatch<'_>) -> std::io::Result<()> {
        self.batch += 1;
        let is_shown = match batch.what {
            LogBatchKind::Entries { first, count } => {
                let last = first + u64::from(count) - 1;
                first <= *self.settings.entries.end() && last >= *self.settings.entries.start()
            }
            LogBatchKind::Mark | LogBatchKind::Truncate { .. } => true,
        };
        if !self.settings.batches || !is_shown {
            return Ok(());
        }
        let what = match batch.what {
            LogBatchKind::Entries { first, count } => {
                format!("entries {first} to {}", first + u64::from(count) - 1)
            }
            LogBatchKind::Mark => "no entries".into(),
            LogBatchKind::Truncate { after } => format!("truncates the log after entry {after}"),
        };
        writeln!(
            self.out,
            "-- {} at offset {}: batch of {} bytes, {what}; durable up to {} and committed up to {} when it \
             was written",
            relative(self.directory, batch.file),
            batch.offset,
            batch.bytes,
            batch.mark,
            batch.commit
        )
    }

    fn print_entry(&mut self, entry: &Entry<'_>) -> std::io::Result<()> {
        if !self.settings.entries.contains(&entry.index) {
            return Ok(());
        }
        let taken_back = self.taken_back.has(self.batch, entry.index);
        let is_repeated = self.repeated.as_ref().is_some_and(|repeated| repeated.contains(&entry.index));
        if (taken_back || is_repeated) && !self.settings.batches {
            return Ok(());
        }
        let note = if taken_back { "  (removed by a later truncation)" } else { "" };
        self.write_entry(entry, note)
    }

    fn write_entry(&mut self, entry: &Entry<'_>, note: &str) -> std::io::Result<()> {
        let what = describe::entry(entry, self.settings.full);
        writeln!(self.out, "{:>10}  term {}  {what}{note}", entry.index, entry.term)
    }

    fn print_later_entries(&mut self, disk: &dyn Disk, later: &Later) -> std::io::Result<()> {
        let mut times = None;
        later.read(disk, self.settings.entries.clone(), |item| match item {
            Ok((file, entry)) => {
                if times.replace((file.since, file.until)) != Some((file.since, file.until)) {
                    writeln!(
                        self.out,
                        "-- written between {} and {}",
                        display_time(file.since),
                        display_time(file.until)
                    )?;
                }
                self.write_entry(&entry, "")
            }
            Err(problem) => {
                self.damaged += 1;
                writeln!(self.out, "!! {}: {}", problem.path.display(), problem.what)
            }
        })
    }
}

fn dump_checkpoint(
    disk: &dyn Disk,
    directory: &Path,
    index: Option<Index>,
    full: bool,
    out: &mut dyn Write,
) -> Result<u64, OfflineError> {
    let checkpoints = checkpoints_of(directory);
    let there = checkpoint::list(disk, &checkpoints)?;
    let Some(newest) = there.last() else {
        return wrong_use(format!(
            "there is no checkpoint in {}: leave out --checkpoint to print log entries",
            directory.display()
        ));
    };
    let index = index.unwrap_or(*newest);
    if !there.contains(&index) {
        let there: Vec<_> = there.iter().map(Index::to_string).collect();
        return wrong_use(format!(
            "there is no checkpoint of entry {index} in {}, only of {}: give --checkpoint such a number, or none \
             for the newest",
            directory.display(),
            there.join(", ")
        ));
    }
    let path = checkpoint::path(&checkpoints, index);
    let file = relative(directory, &path);
    let verified = checkpoint::verify(disk, &path, index);
    match &verified {
        Ok((header, info)) => writeln!(
            out,
            "-- {file}: entry {index}, term {}, cluster {}, {} sessions, {} keys, {} bytes, BLAKE3 {}",
            info.term,
            header.cluster,
            info.sessions,
            info.keys,
            info.bytes,
            hex(&info.hash)
        )?,
        Err(damage) => writeln!(out, "!! {file} is damaged: {damage}; its intact blocks follow")?,
    }
    let mut damaged = 0;
    let mut printed = Ok(());
    checkpoint::read_intact(disk, &path, index, |item| {
        if printed.is_err() {
            return;
        }
        printed = match item {
            Ok(Item::Extended | Item::Keys(_)) => Ok(()),
            Ok(Item::Session(id, session)) => write_session(out, id, &session, full),
            Ok(Item::Record(item)) => {
                writeln!(out, "{:>10}  {}", item.record.revision, describe::item(&item, full))
            }
            Err(damage) => {
                damaged += 1;
                writeln!(out, "!! {file}: {damage}")
            }
        };
    });
    printed?;
    Ok(if verified.is_err() { damaged.max(1) } else { damaged })
}

/// Prints a client session. If `full` is true, also prints the results that the session keeps.
fn write_session(out: &mut dyn Write, id: SessionId, session: &Session, full: bool) -> io::Result<()> {
    writeln!(
        out,
        "   session {id}: last used by entry {}, lowest unanswered write {}, {} results",
        session.last_used,
        session.lowest,
        session.results().len()
    )?;
    for Done { sequence, index, result, .. } in session.results().filter(|_| full) {
        writeln!(out, "       write {sequence}, entry {index}: {}", describe::result(*result))?;
    }
    Ok(())
}
