//! Copies a node's committed entries to one backup, pass by pass.

use std::path::Path;
use std::time::Duration;

use quorate_protocol::{Index, entry};

use super::later::{EntryFile, FILE_BYTES, Later};
use super::step::{CORRECTION_MAX, Reading};
use crate::storage::directory::{SharedLock, create_durably, time_behind};
use crate::storage::disk::Disk;
use crate::storage::log::LogError;
use crate::storage::log::committed::CommittedReader;
use crate::storage::log::copy::may_have_changed;
use crate::storage::log::inspect::open_read_only;
use crate::tools::offline::{Doubt, Manifest, OfflineError, Original, log_of};

/// The node may be changing its files, or may record the commit of its last entries only a second later. So a pass
/// reads the log up to this many times, with this pause.
const READS_MAX: usize = 15;
const READ_PAUSE: Duration = Duration::from_millis(100);

/// An error that remains after this many reads is not due to a change of the files.
const FAILED_READS_MAX: usize = 4;

/// After this long without a pass, the whole machine may have been down.
const INTERRUPTION_MIN: Duration = Duration::from_secs(120);

/// The time of the node's machine.
pub(crate) trait Clock {
    /// The time since 1970.
    fn now(&self) -> Duration;

    /// A time that runs at the same rate, but that nobody can set.
    fn uptime(&self) -> Duration;

    fn sleep(&self, time: Duration);
}

/// The time in seconds, rounded up, so that nothing has happened after it.
pub(super) fn not_before_now(clock: &dyn Clock) -> u64 {
    rounded_up(clock.now())
}

fn rounded_up(time: Duration) -> u64 {
    time.as_secs() + u64::from(time.subsec_nanos() > 0)
}

/// What a pass has found.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Pass {
    Done,
    /// No node runs on the directory, so the cluster may have further entries.
    NodeIsDown,
    /// The node runs, but is not up to date with a leader.
    NodeIsCutOff,
}

#[derive(Debug)]
pub(crate) enum PassError {
    NoBackup,
    /// Only a full backup lets the archive go on. The text says why.
    Gap(String),
    /// The next pass may succeed.
    Failed(OfflineError),
}

impl From<OfflineError> for PassError {
    fn from(error: OfflineError) -> Self {
        Self::Failed(error)
    }
}

/// Adds the later entries of one backup.
pub(super) struct Copier {
    pub(super) later: Later,
    manifest: Manifest,
    /// Whether the file `progress` exists. A backup that the log does not continue never gets one.
    has_progress: bool,
    /// The bytes of the last entry in the backup or its files, if a checkpoint has not replaced that entry.
    last_entry: Option<Vec<u8>>,
    reader: CommittedReader,
    /// The last reading of the clock that this process has recorded.
    reading: Option<Reading>,
}

impl Copier {
    /// Goes on where the later entries of a backup end. The error says why that is impossible.
    pub(super) fn open(disk: &dyn Disk, backup: &Path, clock: &dyn Clock) -> Result<Self, OfflineError> {
        let manifest = Manifest::load(disk, backup)?;
        let listed = Later::list(disk, backup, &manifest)?;
        let has_progress = listed.is_some();
        let later = listed.unwrap_or_else(|| Later::new(backup, &manifest, not_before_now(clock)));
        let last = later.progress.last;
        let mut last_entry = None;
        later.read(disk, last..=Index::MAX, |item| {
            item.map(|(_, entry)| last_entry = Some(entry.bytes.to_vec()))
        })?;
        if last_entry.is_none() && last > 0 {
            let log = open_read_only(disk, &log_of(backup), manifest.checkpoint_index())?;
            last_entry = log.reader.read_through(last, last, 0).ok().map(Vec::from);
        }
        let reader = CommittedReader::new(last, last_entry.clone());
        Ok(Self { later, manifest, has_progress, last_entry, reader, reading: None })
    }

    /// Copies what the node in the data directory `from` has committed since the last pass.
    pub(super) fn pass(
        &mut self,
        disk: &dyn Disk,
        from: &Path,
        clock: &dyn Clock,
    ) -> Result<Pass, PassError> {
        let original = Original::find(disk, from)?;
        // What a node has committed is right even if it is cut off.
        let is_cut_off = original.doubt == Some(Doubt::CutOff);
        if !is_cut_off && let Some(doubt) = original.doubt.filter(|doubt| doubt.is_fault()) {
            return Err(OfflineError::Damaged(doubt.to_string()).into());
        }
        if original.identity.incarnation != self.manifest.source.incarnation {
            return Err(PassError::Gap("the backup is of another data directory".into()));
        }
        let began = Reading::of(clock);
        let is_node_down = SharedLock::take(disk, from).is_ok();
        let behind = time_behind(disk, from);
        let progress = &mut self.later.progress;
        let pause = match self.reading {
            Some(reading) => began.uptime.saturating_sub(reading.uptime),
            None => began.time.saturating_sub(Duration::from_secs(progress.ends_at)),
        };
        if is_node_down || pause > INTERRUPTION_MIN {
            progress.away_since.get_or_insert(progress.complete_at);
        }
        let last_before = progress.last;
        let is_complete = self.copy_with_retries(disk, &log_of(from), clock)?;
        if is_node_down {
            self.store_progress(disk)?;
            return Ok(Pass::NodeIsDown);
        }
        let ended = self.read_clock(disk, clock)?;
        self.later.extend_to(rounded_up(ended.time));
        let progress = &mut self.later.progress;
        let began_at = ended.time_at(began.uptime);
        if is_complete && behind.is_zero() {
            progress.complete_at = began_at.as_secs();
            progress.away_since.take_if(|_| progress.last > last_before);
        } else if is_complete {
            progress.complete_at = progress.complete_at.max(began_at.saturating_sub(behind).as_secs());
        }
        if is_cut_off {
            progress.away_since = Some(progress.complete_at);
        }
        self.store_progress(disk)?;
        Ok(if is_cut_off { Pass::NodeIsCutOff } else { Pass::Done })
    }

    /// Reads the clock for a time that goes into a file, and records it if the clock was set since the last one.
    fn read_clock(&mut self, disk: &dyn Disk, clock: &dyn Clock) -> Result<Reading, OfflineError> {
        if !self.has_progress {
            self.store_progress(disk)?;
        }
        let reading = Reading::of(clock);
        let ended = Duration::from_secs(self.later.progress.ends_at);
        let expected = match self.reading {
            Some(previous) => previous.time_at(reading.uptime),
            // Any time may have passed since the last process, so only a step back shows.
            None => reading.time.max(ended),
        };
        let now = rounded_up(reading.time);
        if reading.time.abs_diff(expected) > CORRECTION_MAX {
            self.later.add_step(disk, rounded_up(expected), now)?;
        } else if self.reading.is_none() && reading.time > ended + INTERRUPTION_MIN {
            // The pause may turn out to be a jump. A step of no size keeps the times from now on apart from it.
            self.later.add_step(disk, now - 1, now)?;
        }
        self.reading = Some(reading);
        Ok(reading)
    }

    /// Returns whether the files now have all entries that the log had at the call.
    fn copy_with_retries(
        &mut self,
        disk: &dyn Disk,
        log: &Path,
        clock: &dyn Clock,
    ) -> Result<bool, PassError> {
        let mut failed_reads = 0;
        loop {
            let error = match self.copy(disk, log, clock) {
                Ok(is_complete) => return Ok(is_complete),
                Err(error) => error,
            };
            self.reader = CommittedReader::new(self.later.progress.last, self.last_entry.clone());
            failed_reads += 1;
            match error {
                OfflineError::Log(error) if may_have_changed(&error) && failed_reads < FAILED_READS_MAX => {
                    clock.sleep(READ_PAUSE)
                }
                OfflineError::Log(LogError::Missing { what, .. }) => return Err(PassError::Gap(what)),
                OfflineError::Log(error) if may_have_changed(&error) => {
                    return Err(PassError::Gap(error.to_string()));
                }
                error => return Err(error.into()),
            }
        }
    }

    fn copy(&mut self, disk: &dyn Disk, log: &Path, clock: &dyn Clock) -> Result<bool, OfflineError> {
        let mut entries = Vec::new();
        let mut target = Index::MAX;
        let mut is_complete = false;
        for read_count in 1..=READS_MAX {
            // The reader is lent out, as it passes its entries to `self`.
            let mut reader = std::mem::replace(&mut self.reader, CommittedReader::new(0, None));
            let log_last =
                reader.read(disk, log, |committed| self.collect(disk, committed, &mut entries, clock))?;
            target = target.min(log_last);
            is_complete = reader.last_committed() >= target;
            self.reader = reader;
            if is_complete || read_count == READS_MAX {
                break;
            }
            clock.sleep(READ_PAUSE);
        }
        self.write_file(disk, &mut entries, clock)?;
        Ok(is_complete)
    }

    /// Adds newly committed entries to the `entries` of the next file, and writes each file that is full.
    fn collect(
        &mut self,
        disk: &dyn Disk,
        committed: &[u8],
        entries: &mut Vec<u8>,
        clock: &dyn Clock,
    ) -> Result<(), OfflineError> {
        for entry in entry::iterate(committed) {
            let entry = entry
                .map_err(|error| OfflineError::Damaged(format!("the node's log has a bad entry: {error}")))?;
            entries.extend_from_slice(entry.bytes);
            if entries.len() >= FILE_BYTES {
                self.write_file(disk, entries, clock)?;
            }
        }
        Ok(())
    }

    fn write_file(
        &mut self,
        disk: &dyn Disk,
        entries: &mut Vec<u8>,
        clock: &dyn Clock,
    ) -> Result<(), OfflineError> {
        let Some(last) = entry::iterate(entries).flatten().last() else { return Ok(()) };
        let until = rounded_up(self.read_clock(disk, clock)?.time);
        let progress = self.later.progress;

        let file =
            EntryFile { first: progress.last + 1, last: last.index, since: progress.next_since(), until };
        self.later.add_file(disk, file, entries)?;
        self.later.extend_to(until);
        self.last_entry = Some(last.bytes.to_vec());
        entries.clear();
        Ok(())
    }

    fn store_progress(&mut self, disk: &dyn Disk) -> Result<(), OfflineError> {
        if !self.has_progress {
            create_durably(disk, &self.later.directory)?;
        }
        self.later.store_progress(disk)?;
        self.has_progress = true;
        Ok(())
    }
}
