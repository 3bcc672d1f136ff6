//! The file `newest`, which names the newest segment of the log. Without this file, a log that has lost its
//! newest segments would look like a shorter, intact log.
//!
//! `newest` is a [small file](crate::storage::directory::small_file) with the magic number "QRTLOGNW", the version 3,
//! and this payload:
//!
//! ```text
//! first         u64 varint     a segment exists that begins at this index or later; 0: maybe none
//! ```
//!
//! # Invariants
//!
//! - Before a batch is written to a segment, `newest` names that segment. So recovery notices if a segment
//!   with acknowledged entries is missing.
//! - Before a segment is removed from the end of the log, `newest` is changed to the newest remaining
//!   segment, or to 0 if none remains. A new log begins with 0, too.
//! - So the segment that `newest` names always exists and is durable, even after a crash.
//! - The file `newest.tmp` reserves space for the next version of `newest`. So segments can be removed even
//!   if the disk is full. This space is used for nothing else.

use std::io;
use std::path::{Path, PathBuf};

use quorate_protocol::{Index, parse};

use super::error::bad_sector_message;
use super::{Log, LogError, format, segment_name};
use crate::storage::directory::DirectoryError;
use crate::storage::directory::log_names::{NEWEST, NEWEST_TEMPORARY};
use crate::storage::directory::small_file::SmallFile;
use crate::storage::disk::{Disk, is_shortage, is_unreadable};
use crate::support::mutant::{Mutant, is_on};

const FILE: SmallFile = SmallFile {
    magic: *b"QRTLOGNW",
    version: format::PACKED_VERSION as u32,
    payload_bytes_max: 10,
    name: NEWEST,
    temporary: NEWEST_TEMPORARY,
    not_one: "it does not begin with the magic number of a 'newest' file",
};

/// Returns the first index of the segment that the file `newest` names; `None` if there is no such file.
pub(super) fn load(disk: &dyn Disk, directory: &Path) -> Result<Option<Index>, LogError> {
    let mut result = FILE.load(disk, directory);
    if let Err(DirectoryError::Io { source, .. }) = &result
        && is_unreadable(source)
    {
        result = FILE.load(disk, directory); // The error may have been temporary.
    }
    let payload = match result {
        Err(DirectoryError::Io { source, .. }) if source.kind() == io::ErrorKind::NotFound => {
            return Ok(None);
        }
        Err(DirectoryError::Io { path: file, source, .. }) if is_unreadable(&source) => {
            return Err(LogError::Damaged { file, offset: 0, what: bad_sector_message(&source) });
        }
        result => result.map_err(to_log_error)?,
    };
    let malformed_error = |_| LogError::Damaged {
        file: directory.join(NEWEST),
        offset: 0,
        what: "its content is malformed".to_owned(),
    };
    parse(&payload).map(Some).map_err(malformed_error)
}

/// Durably replaces the file `newest`. It then names the segment that begins at `first`.
pub(crate) fn store(disk: &dyn Disk, directory: &Path, first: Index) -> Result<(), LogError> {
    let payload = postcard::to_vec(&first).expect("a number serialises, and a Vec takes every byte");
    FILE.store(disk, directory, &payload).map_err(to_log_error)
}

/// Reserves disk space for the next version of the file `newest`. If the disk is full, the log continues
/// without this reserve.
pub(super) fn reserve_space(disk: &dyn Disk, directory: &Path) -> Result<(), LogError> {
    let path = directory.join(NEWEST_TEMPORARY);
    // One byte allocates a block, which is enough for the whole file.
    match disk.create(&path).and_then(|file| file.write_all_at(&[0], 0)) {
        Err(error) if is_shortage(&error) => Ok(()),
        result => result.map_err(LogError::io("create", &path)),
    }
}

impl Log {
    /// Durably records in the file `newest` that there is a segment that begins at `first` or later. So the
    /// next start notices if this segment is missing.
    pub(super) fn record_newest(&mut self, first: Index) -> Result<(), LogError> {
        if self.recorded_newest == first {
            return Ok(());
        }
        let result = store(&*self.disk, &self.directory, first);
        self.stop_on_failure(result)?;
        self.recorded_newest = first;
        // `store` has used up the reserve by renaming it.
        let result = reserve_space(&*self.disk, &self.directory);
        self.stop_on_failure(result)
    }

    /// Records in the file `newest` which segment will be the newest after a truncation to `after`. This must
    /// happen before the later segments are removed.
    pub(super) fn lower_recorded_newest(&mut self, after: Index) -> Result<(), LogError> {
        let remaining_newest = {
            let segments = self.shared.lock();
            // The oldest segment is skipped, because a truncation never removes it.
            let removed_count = segments.list.iter().skip(1).filter(|segment| segment.first > after).count();
            segments.list[segments.list.len() - 1 - removed_count].first
        };
        // If `newest` still named a removed segment after a crash, recovery would report that segment as lost.
        let will_remove_newest = remaining_newest < self.recorded_newest;
        if will_remove_newest && !is_on(Mutant::NewestNotLowered) {
            self.record_newest(remaining_newest)
        } else {
            Ok(())
        }
    }
}

/// The error for a log that is missing completely.
pub(crate) fn absent(directory: &Path) -> LogError {
    let what = "the log is missing, though this node has had one".to_owned();
    LogError::Missing { file: directory.to_owned(), what }
}

/// Returns an error if the newest segments of the log are missing. `recorded_newest` is the first index of the
/// segment that should be the newest, and `listed_newest` that of the newest one in the directory. If
/// `may_be_absent` is true, a log that does not exist yet is no error.
pub(super) fn check(
    directory: &Path,
    recorded_newest: Option<Index>,
    listed_newest: Option<Index>,
    may_be_absent: bool,
) -> Result<(), LogError> {
    let missing_error = |file: PathBuf, what: &str| Err(LogError::Missing { file, what: what.to_owned() });
    let result = match (recorded_newest, listed_newest) {
        (None, _) if may_be_absent => Ok(()),
        (None, None) => Err(absent(directory)),
        (None, Some(_)) => {
            missing_error(directory.join(NEWEST), "it is missing, so it is unknown where the log ended")
        }
        (Some(first), _) if listed_newest.unwrap_or(0) < first => missing_error(
            directory.join(segment_name(first)),
            "it is missing, but the log had this segment or a later one",
        ),
        // A later segment than the recorded one is no error: a segment is created before `newest` names it, and is
        // removed after `newest` has stopped naming it.
        _ => Ok(()),
    };
    if recorded_newest.is_none() && !may_be_absent && is_on(Mutant::MissingLogBegunAnew) {
        return Ok(());
    }
    result
}

fn to_log_error(error: DirectoryError) -> LogError {
    let is_retryable = error.is_shortage();
    match error {
        DirectoryError::Io { doing, path: file, source } if is_retryable => {
            LogError::NoRoom { operation: doing, file, source }
        }
        DirectoryError::Io { doing, path: file, source } => LogError::Io { operation: doing, file, source },
        DirectoryError::NewerVersion { path: file, version, .. }
        | DirectoryError::OlderVersion { path: file, version, .. } => {
            LogError::Version { file, version: u16::try_from(version).unwrap_or(u16::MAX) }
        }
        DirectoryError::Damaged { path: file, why } => {
            LogError::Damaged { file, offset: 0, what: why.to_owned() }
        }
        other => unreachable!("a small file gives no such error: {other}"),
    }
}
