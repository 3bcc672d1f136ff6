//! Creates the directories for the data and logs of runs. A directory is removed after its run, unless a
//! failure has to be investigated.

use std::path::{Path, PathBuf};
use std::{fs, io};

use anyhow::Context;
use tempfile::TempDir;

use crate::model::units::{counted, show_bytes};

/// The directory of one run. Dropping this value removes the directory, unless it is [kept](WorkDir::keep).
#[derive(Debug)]
pub struct WorkDir {
    directory: TempDir,
}

impl WorkDir {
    /// Creates a new directory in `parent`. If another harness has removed `parent`, creates that too.
    pub fn new(parent: &Path) -> anyhow::Result<Self> {
        // If this fails, the next step fails too, and its error gives the reason.
        let _ = fs::create_dir_all(parent);
        let directory =
            tempfile::Builder::new().prefix("quorate-run-").tempdir_in(parent).with_context(|| {
                format!("no directory can be made in {}: choose another --data-dir", parent.display())
            })?;
        Ok(Self { directory })
    }

    /// The directory.
    pub fn path(&self) -> &Path {
        self.directory.path()
    }

    /// Keeps the directory and returns its path.
    pub fn keep(self) -> PathBuf {
        self.directory.keep()
    }
}

/// Directories that were created for a run. Dropping this value removes those that are empty, unless they are
/// [kept](CreatedDirectories::keep).
#[derive(Debug)]
pub struct CreatedDirectories {
    /// The paths, innermost first.
    created: Vec<PathBuf>,
}

impl CreatedDirectories {
    /// Creates a directory and its missing parents.
    pub fn up_to(directory: &Path) -> io::Result<Self> {
        let is_missing = |directory: &&Path| !directory.as_os_str().is_empty() && !directory.exists();
        let created = directory.ancestors().take_while(is_missing).map(Path::to_owned).collect();
        let created = Self { created };
        fs::create_dir_all(directory)?;
        Ok(created)
    }

    /// Adds a directory that was just created inside the innermost of these directories.
    pub(crate) fn and(mut self, directory: PathBuf) -> Self {
        self.created.insert(0, directory);
        self
    }

    /// Keeps all directories.
    pub fn keep(mut self) {
        self.created.clear();
    }
}

impl Drop for CreatedDirectories {
    fn drop(&mut self) {
        // Only empty directories can be removed, so this stops at the first one that is not empty.
        let _ = self.created.iter().try_for_each(fs::remove_dir);
    }
}

/// Free space that the harness requires for each node, in bytes. A node reserves space for its log ahead of
/// time: while it appends to one log file, it fills the next file with zeros.
const FREE_BYTES_PER_NODE: u64 = 192 << 20;

/// Checks that `directory` has enough free space for this number of nodes. The error tells the user
/// what to do.
pub fn check_space(directory: &Path, nodes: u64) -> Result<(), String> {
    let Some(free) = free_bytes(directory) else { return Ok(()) };
    check_free_bytes(free, nodes).map_err(|needed| {
        format!(
            "--data-dir {} has {} free, but the data of {} needs {}: free some space, or choose another \
             --data-dir",
            directory.display(),
            show_bytes(free),
            counted(nodes, "node"),
            show_bytes(needed)
        )
    })
}

/// Whether the disk is nearly full, which may be why a node has ended.
pub fn is_full(directory: &Path) -> bool {
    free_bytes(directory).is_some_and(|free| free < FREE_BYTES_PER_NODE / 2)
}

/// Free space in bytes. None if the system does not say.
fn free_bytes(directory: &Path) -> Option<u64> {
    let space = rustix::fs::statvfs(directory).ok()?;
    space.f_bavail.checked_mul(space.f_frsize)
}

fn check_free_bytes(free: u64, nodes: u64) -> Result<(), u64> {
    let needed = FREE_BYTES_PER_NODE * nodes;
    if free < needed { Err(needed) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn little_space_is_refused_before_anything_is_started() {
        assert_eq!(check_free_bytes(3 * FREE_BYTES_PER_NODE, 3), Ok(()));
        assert_eq!(check_free_bytes(3 * FREE_BYTES_PER_NODE - 1, 3), Err(3 * FREE_BYTES_PER_NODE));
        // The free space of a missing directory is unknown.
        check_space(Path::new("/no/such/directory"), 3).unwrap();
    }

    #[test]
    fn directories_that_were_made_go_again_unless_they_hold_something_or_are_kept() {
        let parent = tempfile::tempdir().unwrap();
        let (outer, inner) = (parent.path().join("a"), parent.path().join("a/b"));
        drop(CreatedDirectories::up_to(&inner).unwrap());
        assert!(!outer.exists() && parent.path().exists());
        let created = CreatedDirectories::up_to(&inner).unwrap();
        fs::write(outer.join("file"), "x").unwrap();
        drop(created);
        assert!(!inner.exists() && outer.join("file").exists());
        CreatedDirectories::up_to(&inner).unwrap().keep();
        drop(CreatedDirectories::up_to(&inner).unwrap());
        assert!(inner.is_dir(), "it was there before");
    }

    #[test]
    fn a_place_is_removed_unless_it_is_kept() {
        let parent = tempfile::tempdir().unwrap();
        let removed = WorkDir::new(parent.path()).unwrap();
        let gone = removed.path().to_owned();
        drop(removed);
        assert!(!gone.exists());
        let kept = WorkDir::new(parent.path()).unwrap().keep();
        assert!(kept.starts_with(parent.path()) && kept.is_dir());
    }
}
