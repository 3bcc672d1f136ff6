//! The file `held`: notes where a log ended before it was found damaged (R8).
//!
//! The file `held` is a [small file](super::small_file) with the magic "QRMHELD\n", version 1, and this
//! payload:
//!
//! ```text
//! term          u64 varint
//! index         u64 varint
//! ```
//!
//! Before the node changes a damaged log, it notes in the file `held` where the log ended. The file is
//! removed when the log reaches that position again, or has every entry that may have been committed. Until
//! then, the node votes only for candidates whose logs reach at least that position. The file `held.tmp`
//! reserves disk space for the next version of `held`.
//!
//! A log also counts as damaged if it has disappeared or lost its end. The files of a damaged log are moved
//! to the directory `damaged`, and removed after the repair. They do not show reliably where the log ended.
//! So the node assumes that the log had entries up to the end of the highest term that the node has seen.

use std::path::Path;

use quorate_protocol::{Index, Term, parse};

use crate::storage::disk::Disk;

use super::error::{DirectoryError, SYNC, failed};
use super::log_names::{NEWEST, segment_first};
use super::small_file::SmallFile;
use super::{DAMAGED, HELD, HELD_TEMPORARY, LOG};
use crate::storage::disk::is_shortage;

const FILE: SmallFile = SmallFile {
    magic: *b"QRMHELD\n",
    version: 1,
    payload_bytes_max: 20,
    name: HELD,
    temporary: HELD_TEMPORARY,
    not_one: "it does not begin with the magic number of a 'held' file",
};

/// The maximum size of the file `held` in bytes.
const FILE_BYTES: usize = 40;

/// Loads the position where the log ended before it was damaged; `None` if the log is not damaged.
pub(crate) fn load_held(disk: &dyn Disk, directory: &Path) -> Result<Option<(Term, Index)>, DirectoryError> {
    let names = disk.list(directory).map_err(failed("list", directory))?;
    if !names.iter().any(|name| name == HELD) {
        return Ok(None);
    }
    let payload = FILE.load(disk, directory)?;
    let damaged = |_| DirectoryError::Damaged { path: directory.join(HELD), why: "its content is malformed" };
    parse(&payload).map(Some).map_err(damaged)
}

/// The file `held` stores the position up to which a damaged log may have had entries. This function durably
/// replaces that position by the lower one in the argument. `None` means that the log is repaired: the
/// position and the files of the damaged log are then removed. If the disk is full, the old, higher position
/// remains. That is safe: the node only refuses more votes than necessary, and after a restart it asks the
/// other replicas again where their logs end.
pub(crate) fn store_held(
    disk: &dyn Disk,
    directory: &Path,
    held: Option<(Term, Index)>,
) -> Result<(), DirectoryError> {
    if let Some(held) = held {
        return match write_held_file(disk, directory, held) {
            Err(error) if error.is_shortage() => Ok(()),
            noted => noted,
        };
    }
    forget_held(disk, directory)?;
    remove_damaged(disk, directory)
}

fn write_held_file(disk: &dyn Disk, directory: &Path, held: (Term, Index)) -> Result<(), DirectoryError> {
    let payload = postcard::to_vec(&held).expect("two numbers serialise, and a Vec takes every byte");
    FILE.store(disk, directory, &payload)
}

/// Durably forgets where the damaged log ended, because the log is repaired. The files of the damaged log
/// remain.
pub(crate) fn forget_held(disk: &dyn Disk, directory: &Path) -> Result<(), DirectoryError> {
    let path = directory.join(HELD);
    disk.rename(&path, &directory.join(HELD_TEMPORARY)).map_err(failed("rename", &path))?;
    disk.sync_directory(directory).map_err(failed(SYNC, directory))
}

/// Reserves disk space for the file `held` and the directory `damaged`, so that a damaged log can be moved
/// away even on a full disk. If the disk is full already, the node starts without this reserve.
pub(super) fn keep_room(disk: &dyn Disk, directory: &Path) -> Result<(), DirectoryError> {
    let names = disk.list(directory).map_err(failed("list", directory))?;
    if names.iter().any(|name| name == HELD_TEMPORARY) {
        return Ok(());
    }
    let path = directory.join(HELD_TEMPORARY);
    let made = disk.create(&path).and_then(|file| file.write_all_at(&[0; FILE_BYTES], 0));
    match made.and_then(|()| disk.create_directory(&directory.join(DAMAGED))) {
        Err(error) if is_shortage(&error) => Ok(()),
        made => made.map_err(failed("create", &path)),
    }
}

/// Durably moves the files of a damaged log to the directory `damaged`.
///
/// It is unknown where the log ended. So this first notes in the file `held` that the log may have had
/// entries up to the end of `promised`, the highest term that the node has seen. If `damaged` has a log
/// already, all files of this one get a number after their names, so that the first log stays readable. Temporary files
/// stay, because the new log uses or removes them. The caller must hold the directory's lock.
pub(crate) fn set_log_aside(disk: &dyn Disk, directory: &Path, promised: Term) -> Result<(), DirectoryError> {
    let earlier = load_held(disk, directory)?;
    write_held_file(disk, directory, earlier.unwrap_or_default().max((promised, Index::MAX)))?;
    let (log, aside) = (directory.join(LOG), directory.join(DAMAGED));
    disk.create_directory(&aside).map_err(failed("create", &aside))?;
    let mut taken = disk.list(&aside).map_err(failed("list", &aside))?;
    let mut names = disk.list(&log).map_err(failed("list", &log))?;
    names.retain(|name| is_log_data(name));
    // The file `newest` moves last, so a move that was interrupted goes on with the same number.
    let number = free_number(NEWEST, 1, &taken);
    for name in names {
        let free = numbered(&name, free_number(&name, number, &taken));
        disk.rename(&log.join(&name), &aside.join(&free)).map_err(failed("rename", &log.join(&name)))?;
        taken.push(free);
    }
    for changed in [&aside, &log, directory] {
        disk.sync_directory(changed).map_err(failed(SYNC, changed))?;
    }
    Ok(())
}

/// Whether a file is needed to read a log.
fn is_log_data(name: &str) -> bool {
    segment_first(name).is_some() || name == NEWEST
}

/// Whether [`set_log_aside`] gives this name to a file.
pub(super) fn is_set_aside(name: &str) -> bool {
    match name.rsplit_once('.') {
        Some((original, number)) if number.parse::<u64>().is_ok() => is_log_data(original),
        _ => is_log_data(name),
    }
}

fn numbered(name: &str, number: u64) -> String {
    if number == 1 { name.to_owned() } else { format!("{name}.{number}") }
}

/// The lowest number, from `first` on, with which a name is not taken.
fn free_number(name: &str, first: u64, taken: &[String]) -> u64 {
    (first..)
        .find(|number| !taken.contains(&numbered(name, *number)))
        .expect("there are more numbers than files")
}

/// Removes the files of a damaged log. The log must already be repaired, and [`forget_held`] must have been
/// called. This takes some tens of milliseconds per file.
pub(crate) fn remove_damaged(disk: &dyn Disk, directory: &Path) -> Result<(), DirectoryError> {
    let aside = directory.join(DAMAGED);
    // The directory may not exist.
    for name in disk.list(&aside).unwrap_or_default().into_iter().filter(|name| is_set_aside(name)) {
        disk.remove(&aside.join(&name)).map_err(failed("remove", &aside.join(&name)))?;
    }
    Ok(())
}

/// Removes the files of a damaged log if the log was repaired, but the node ended before it removed them.
pub(super) fn remove_leftovers(disk: &dyn Disk, directory: &Path) -> Result<(), DirectoryError> {
    let names = disk.list(directory).map_err(failed("list", directory))?;
    let is_forgotten = !names.iter().any(|name| name == HELD);
    if is_forgotten && let Err(error) = remove_damaged(disk, directory) {
        tracing::warn!(
            "cannot remove a damaged log that is no longer needed; the next start tries again: {error}"
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::directory::trace_disk::TraceDisk;
    use crate::storage::disk::RealDisk;

    const FIRST: &str = "00000000000000000001.log";

    #[test]
    fn a_repair_moves_and_removes_only_the_files_of_the_log() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path();
        let parts = [LOG, DAMAGED].map(|name| path.join(name));
        for part in &parts {
            RealDisk.create_directory(part).unwrap();
            for name in [FIRST, NEWEST, "quorate.log", "quorate.log.2"] {
                std::fs::write(part.join(name), "").unwrap();
            }
        }
        set_log_aside(&RealDisk, path, 7).unwrap();
        store_held(&RealDisk, path, None).unwrap();
        for part in &parts {
            assert_eq!(RealDisk.list(part).unwrap(), ["quorate.log", "quorate.log.2"]);
        }
    }

    #[test]
    fn a_damaged_log_is_set_aside_also_when_the_disk_is_full() {
        let disk = TraceDisk::default();
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path();
        disk.create_directory(&path.join(LOG)).unwrap();
        keep_room(&disk, path).unwrap();
        disk.fail("create held.tmp", std::io::ErrorKind::StorageFull);
        for _ in 0..2 {
            set_log_aside(&disk, path, 7).unwrap();
            assert_eq!(load_held(&disk, path).unwrap(), Some((7, Index::MAX)));
            store_held(&disk, path, Some((6, 300))).unwrap();
            assert_eq!(
                load_held(&disk, path).unwrap(),
                Some((7, Index::MAX)),
                "the note asks for more, not for less"
            );
            forget_held(&disk, path).unwrap();
            assert_eq!(load_held(&disk, path).unwrap(), None);
        }
    }

    #[test]
    fn files_that_are_set_aside_replace_no_earlier_ones() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path();
        let (log, aside) = (path.join(LOG), path.join(DAMAGED));
        RealDisk.create_directory(&log).unwrap();
        for content in ["first", "second", "third"] {
            std::fs::write(log.join(FIRST), content).unwrap();
            set_log_aside(&RealDisk, path, 7).unwrap();
        }
        let found =
            ["", ".2", ".3"].map(|number| std::fs::read(aside.join(format!("{FIRST}{number}"))).unwrap());
        assert_eq!(found, [&b"first"[..], b"second", b"third"]);
    }

    #[test]
    fn what_is_stored_is_found_until_it_is_removed() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path();
        assert_eq!(load_held(&RealDisk, path).unwrap(), None);
        store_held(&RealDisk, path, Some((u64::MAX, u64::MAX))).unwrap();
        store_held(&RealDisk, path, Some((7, 300))).unwrap();
        assert_eq!(load_held(&RealDisk, path).unwrap(), Some((7, 300)));
        store_held(&RealDisk, path, None).unwrap();
        assert_eq!(load_held(&RealDisk, path).unwrap(), None);
    }
}
