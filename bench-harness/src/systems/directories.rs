//! Creates the directories for the data and logs of runs. A directory is removed after its run, unless a
//! failure has to be investigated.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::{env, fs, io};

use anyhow::Context;
use quorate_server::support::machine::{Mount, is_in_memory};
use tempfile::TempDir;

use crate::model::grouping::group_by;
use crate::model::units::{counted, listed, show_bytes};

/// The directory for temporary files that outlive a restart, and so are on a disk on nearly every system.
const LASTING_TEMP_DIR: &str = "/var/tmp";

/// The `preferred` directory, or `/var/tmp` if that is in memory. The error says that both are.
pub fn on_disk(preferred: impl AsRef<Path>) -> Result<PathBuf, String> {
    first_on_disk([preferred.as_ref(), Path::new(LASTING_TEMP_DIR)])
}

fn first_on_disk(candidates: [&Path; 2]) -> Result<PathBuf, String> {
    let is_on_disk = |path: &&Path| Mount::at(path).is_none_or(|mount| !is_in_memory(&mount.file_system));
    candidates.into_iter().find(is_on_disk).map(Path::to_owned).ok_or_else(|| {
        let [first, second] = candidates.map(Path::display);
        format!("{first} and {second} are in memory, where a sync costs nothing")
    })
}

/// The directories in which the nodes of a run keep their data: one that all share, or one for each node. Nodes are
/// numbered from 1, through all shards or sites.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DataDirs {
    /// Never empty.
    paths: Vec<PathBuf>,
}

impl DataDirs {
    /// One directory for all nodes.
    pub fn shared(path: impl Into<PathBuf>) -> Self {
        Self { paths: vec![path.into()] }
    }

    /// The values of `--data-dir` for clusters of which the largest has `nodes` nodes. Without a value, all nodes
    /// share a temporary directory [on a disk](on_disk). The error tells the user what to do.
    pub fn new(paths: &[PathBuf], nodes: u64) -> Result<Self, String> {
        let given = paths.len() as u64;
        match (given, nodes) {
            (0, 0) => Ok(Self::shared(env::temp_dir())),
            (0, _) => on_disk(env::temp_dir())
                .map(Self::shared)
                .map_err(|why| format!("{why}: give a --data-dir on the disk to be measured")),
            _ if given == 1 || given == nodes => Ok(Self { paths: paths.to_vec() }),
            (_, 0) => Err("--data-dir has no effect, as the harness starts no node: leave it out".to_owned()),
            _ => Err(format!(
                "--data-dir is given {given} times, but the largest case has {}: give it once for all nodes, or \
                 once for each node",
                counted(nodes, "node")
            )),
        }
    }

    /// All directories, in the order of the nodes.
    pub fn paths(&self) -> &[PathBuf] {
        &self.paths
    }

    /// Whether the nodes do not all share one directory, so that their disks may differ.
    pub(crate) fn are_several(&self) -> bool {
        self.paths.iter().any(|path| path != self.first())
    }

    /// The directory of node 1. It also takes what is no node's data, such as logs and certificates.
    pub fn first(&self) -> &Path {
        &self.paths[0]
    }

    /// The directory of a node. Panics if each node has its own, and there is no such node.
    pub fn of(&self, node: u8) -> &Path {
        match &self.paths[..] {
            [shared] => shared,
            paths => &paths[usize::from(node) - 1],
        }
    }

    /// The subdirectories `name` for a shard or a site. Its `nodes` nodes begin with the node `first` of the run.
    pub(crate) fn part(&self, name: &str, first: u8, nodes: u8) -> Self {
        Self { paths: (0..nodes).map(|offset| self.of(first + offset).join(name)).collect() }
    }

    /// The same directories as absolute paths without links. They must exist.
    pub(crate) fn canonical(&self) -> anyhow::Result<Self> {
        let canonical = |path: &PathBuf| {
            fs::canonicalize(path).with_context(|| format!("the directory {} cannot be used", path.display()))
        };
        Ok(Self { paths: self.paths.iter().map(canonical).collect::<anyhow::Result<_>>()? })
    }

    /// Creates the missing directories. The error tells the user what to do.
    pub fn create(&self) -> Result<CreatedDirectories, String> {
        let mut all = CreatedDirectories { created: Vec::new() };
        for path in &self.paths {
            let mut more = CreatedDirectories::up_to(path).map_err(|error| {
                format!("--data-dir {} cannot be created ({error}): choose another", path.display())
            })?;
            // A later directory may be inside a parent that was created for an earlier one.
            all.created.splice(..0, more.created.drain(..));
        }
        Ok(all)
    }

    /// Checks that each file system has enough free space for its share of `nodes` nodes. The error tells the user
    /// what to do.
    pub fn check_space(&self, nodes: u64) -> Result<(), String> {
        for (directory, nodes) in self.nodes_by_file_system(nodes) {
            let Some(free) = free_bytes(directory) else { continue };
            check_free_bytes(free, nodes).map_err(|needed| {
                format!(
                    "--data-dir {} has {} free, but the data of {} needs {}: free some space, or choose another \
                     --data-dir",
                    directory.display(),
                    show_bytes(free),
                    counted(nodes, "node"),
                    show_bytes(needed)
                )
            })?;
        }
        Ok(())
    }

    /// A directory on each file system, and how many of `nodes` nodes keep their data on that file system.
    fn nodes_by_file_system(&self, nodes: u64) -> Vec<(&Path, u64)> {
        let device = |path: &Path| fs::metadata(path).map(|metadata| metadata.dev()).ok();
        let of_nodes = (1..=u8::MAX).take(nodes as usize).map(|node| self.of(node));
        let groups = group_by(of_nodes, |one, other| device(one) == device(other));
        groups.into_iter().map(|group| (group[0], group.len() as u64)).collect()
    }

    /// A directory whose disk is nearly full, which may be why a node has ended.
    pub fn full(&self) -> Option<&Path> {
        let is_full = |path: &&Path| free_bytes(path).is_some_and(|free| free < FREE_BYTES_PER_NODE / 2);
        self.paths.iter().map(PathBuf::as_path).find(is_full)
    }
}

/// The directories of one run: a new one in each of the user's directories, so that the user's files are never touched.
/// Dropping this value removes them, unless they are [kept](WorkDirs::keep).
#[derive(Debug)]
pub struct WorkDirs {
    directories: Vec<TempDir>,
}

impl WorkDirs {
    /// Creates a new directory in each of `parents` that one of `nodes` nodes needs, and in the first in any case. If
    /// another harness has removed a parent, creates that too.
    pub fn new(parents: &DataDirs, nodes: u64) -> anyhow::Result<Self> {
        let create = |parent: &PathBuf| {
            // If this fails, the next step fails too, and its error gives the reason.
            let _ = fs::create_dir_all(parent);
            tempfile::Builder::new().prefix("quorate-run-").tempdir_in(parent).with_context(|| {
                format!("no directory can be made in {}: choose another --data-dir", parent.display())
            })
        };
        let needed = parents.paths.iter().take(nodes.max(1) as usize);
        Ok(Self { directories: needed.map(create).collect::<anyhow::Result<_>>()? })
    }

    /// The directories.
    pub fn data_dirs(&self) -> DataDirs {
        DataDirs { paths: self.directories.iter().map(|directory| directory.path().to_owned()).collect() }
    }

    /// Keeps the directories, and lists them as in a sentence.
    pub fn keep(self) -> String {
        let kept = self.directories.into_iter().map(|directory| directory.keep().display().to_string());
        listed(&kept.collect::<Vec<_>>())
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
        for directory in &self.created {
            // This fails for a directory that is not empty, which has to stay.
            let _ = fs::remove_dir(directory);
        }
    }
}

/// Free space that the harness requires for each node, in bytes. A node reserves space for its log ahead of
/// time: while it appends to one log file, it fills the next file with zeros.
const FREE_BYTES_PER_NODE: u64 = 192 << 20;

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
        DataDirs::shared("/no/such/directory").check_space(3).unwrap();
    }

    #[test]
    fn the_first_place_on_a_disk_is_taken_and_memory_never() {
        let [memory, missing, disk] = ["/dev/shm", "/dev/shm/missing", LASTING_TEMP_DIR].map(Path::new);
        assert_eq!(first_on_disk([missing, disk]).unwrap(), disk);
        assert_eq!(first_on_disk([&disk.join("own"), disk]).unwrap(), disk.join("own"));
        assert_eq!(
            first_on_disk([memory, missing]).unwrap_err(),
            "/dev/shm and /dev/shm/missing are in memory, where a sync costs nothing"
        );
    }

    fn each_in(parent: &Path, names: &[&str]) -> DataDirs {
        let paths: Vec<_> = names.iter().map(|name| parent.join(name)).collect();
        DataDirs::new(&paths, paths.len() as u64).unwrap()
    }

    #[test]
    fn nodes_on_one_file_system_need_their_space_together() {
        let parent = tempfile::tempdir().unwrap();
        let directories = each_in(parent.path(), &["a", "/dev", "b"]);
        let _created = directories.create().unwrap();
        assert_eq!(directories.nodes_by_file_system(3), [(directories.first(), 2), (Path::new("/dev"), 1)]);
        assert_eq!(DataDirs::shared("/dev").nodes_by_file_system(5), [(Path::new("/dev"), 5)]);
    }

    #[test]
    fn a_shard_gets_the_directories_of_its_nodes() {
        let second = each_in(Path::new("/"), &["a", "b", "c", "d"]).part("shard-2", 3, 2);
        assert_eq!([second.of(1), second.of(2)], ["/c/shard-2", "/d/shard-2"].map(Path::new));
        assert_eq!(DataDirs::shared("/a").part("shard-2", 3, 2).of(2), Path::new("/a/shard-2"));
    }

    #[test]
    fn a_parent_that_was_created_for_several_directories_is_removed_after_all_of_them() {
        let parent = tempfile::tempdir().unwrap();
        drop(each_in(parent.path(), &["disks/1", "disks/2"]).create().unwrap());
        assert_eq!(fs::read_dir(parent.path()).unwrap().count(), 0);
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
        let parents = each_in(parent.path(), &["a", "b", "c"]);
        let removed = WorkDirs::new(&parents, 3).unwrap();
        let gone = removed.data_dirs();
        drop(removed);
        assert!(!gone.paths().iter().any(|path| path.exists()));
        let work_dirs = WorkDirs::new(&parents, 2).unwrap();
        let kept = work_dirs.data_dirs();
        assert_eq!(work_dirs.keep(), format!("{} and {}", kept.of(1).display(), kept.of(2).display()));
        assert!((1..=2).all(|node| kept.of(node).starts_with(parents.of(node)) && kept.of(node).is_dir()));
    }
}
