//! Finds out whether two directories of this machine take their space from the same pool.
//!
//! | case | how it shows |
//! |---|---|
//! | one file system, also through bind mounts | the same device number |
//! | subvolumes of btrfs | other device numbers, but the same one in the table of mounts |
//! | datasets of ZFS | the same first part of their names |
//! | a container's overlay and a volume of its host | the same total size, as an overlay hides its device |
//!
//! A pool below the file systems, such as that of thin volumes, does not show.

use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// What a line of `/proc/self/mountinfo` says (proc_pid_mountinfo(5)).
struct Mount {
    kind: String,
    pool: String,
}

impl Mount {
    fn of(directory: &File) -> Option<Self> {
        let descriptor = fs::read_to_string(format!("/proc/self/fdinfo/{}", directory.as_raw_fd())).ok()?;
        let id = descriptor.lines().find_map(|line| line.strip_prefix("mnt_id:"))?;
        Self::find(&String::from_utf8_lossy(&fs::read("/proc/self/mountinfo").ok()?), id.trim())
    }

    fn find(table: &str, id: &str) -> Option<Self> {
        let line = table.lines().find(|line| line.split(' ').next() == Some(id))?;
        let (mount, file_system) = line.split_once(" - ")?;
        let (kind, source) = file_system.split_once(' ')?;
        let pool = if kind == "zfs" { source.split(['/', ' ']).next()? } else { mount.split(' ').nth(2)? };
        Some(Self { kind: kind.to_owned(), pool: pool.to_owned() })
    }
}

pub(super) fn is_shared(first: &Path, second: &Path) -> io::Result<bool> {
    let directories = [File::open(first)?, File::open(second)?];
    let [first, second] = &directories;
    if first.metadata()?.dev() == second.metadata()?.dev() {
        return Ok(true);
    }
    let size = |directory: &File| rustix::fs::fstatvfs(directory).map(|space| space.f_blocks);
    Ok(match directories.each_ref().map(Mount::of) {
        [Some(one), Some(other)] if one.kind != "overlay" && other.kind != "overlay" => {
            one.pool == other.pool
        }
        _ => size(first)? == size(second)?,
    })
}

/// Makes the space of the files that were removed from `directory` free now. btrfs would wait for its next commit, up to
/// 30 s, and the disk would seem to be still full.
#[cfg(target_os = "linux")]
pub(super) fn release_space(directory: &Path) -> io::Result<()> {
    let directory = File::open(directory)?;
    if Mount::of(&directory).is_some_and(|mount| mount.kind == "btrfs") {
        rustix::fs::syncfs(&directory)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subvolumes_and_datasets_of_one_pool_are_told_from_other_disks() {
        let table = "\
            7 1 0:44 / /a rw,relatime - btrfs /dev/loop0 rw,subvolid=5,subvol=/\n\
            74 1 0:44 /b /b rw,relatime shared:5 - btrfs /dev/loop0 rw,subvolid=257,subvol=/b\n\
            75 1 0:45 / /c rw - btrfs /dev/loop1 rw\n\
            76 1 0:46 / /d rw - zfs tank rw,xattr\n\
            77 1 0:47 / /e rw - zfs tank/var/backups rw,xattr\n\
            78 1 0:48 / /f rw - zfs spare/backups rw,xattr\n";
        let pools = ["7", "74", "75", "76", "77", "78"].map(|id| Mount::find(table, id).unwrap().pool);
        assert_eq!(pools, ["0:44", "0:44", "0:45", "tank", "tank", "spare"]);
    }

    #[test]
    fn a_directory_shares_its_pool_with_its_parent_but_not_with_the_devices() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path();
        assert!(is_shared(path, path.parent().unwrap()).unwrap());
        assert!(!is_shared(path, Path::new("/dev")).unwrap());
    }
}
