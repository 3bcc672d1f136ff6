//! Finds the file system of a path, from `/proc/self/mountinfo`.

use std::fs;
use std::path::{Path, absolute};

/// A mounted file system.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Mount {
    /// The type of the file system.
    pub file_system: String,
    /// The device, or the text that a file system without a device reports, such as `tmpfs`.
    pub device: String,
    /// The options of the mount, then the other options of the file system.
    pub options: String,
}

impl Mount {
    /// The mounted file system that contains a path of this machine, or would contain it if it existed.
    /// `None` if the system does not report it.
    pub fn at(path: &Path) -> Option<Self> {
        let path = absolute(path).ok()?;
        let existing = path.ancestors().find_map(|path| path.canonicalize().ok())?;
        Self::of(&fs::read_to_string("/proc/self/mountinfo").ok()?, &existing)
    }

    /// The mount of an absolute path: the one with the longest matching mount point, and the last one if
    /// several have that mount point.
    pub fn of(mountinfo: &str, path: &Path) -> Option<Self> {
        mountinfo
            .lines()
            .filter_map(Self::read)
            .filter(|(point, _)| path.starts_with(point))
            .max_by_key(|(point, _)| point.len())
            .map(|(_, mount)| mount)
    }

    /// Whether the mount has an option.
    pub(crate) fn has_option(&self, option: &str) -> bool {
        self.options.split(',').any(|present| present == option)
    }

    /// Reads a line of mountinfo: `ID PARENT DEVICE ROOT POINT OPTIONS … - TYPE SOURCE OPTIONS`. Returns the
    /// mount point and the mount.
    fn read(line: &str) -> Option<(String, Self)> {
        let (mount, file_system) = line.split_once(" - ")?;
        let mut mount = mount.split(' ').skip(4);
        let mut file_system = file_system.split(' ');
        let (point, own_options) = (mount.next()?, mount.next()?);
        let (kind, device) = (file_system.next()?, file_system.next()?);
        let options = joined_options(own_options, file_system.next().unwrap_or_default());
        let mount = Self { file_system: kind.to_owned(), device: unescaped(device), options };
        Some((unescaped(point), mount))
    }
}

/// Whether a file system of this type keeps its files in memory only.
pub fn is_in_memory(file_system: &str) -> bool {
    matches!(file_system, "devtmpfs" | "ramfs" | "rootfs" | "tmpfs")
}

fn joined_options(own: &str, file_system: &str) -> String {
    let mut options: Vec<_> = own.split(',').collect();
    for option in file_system.split(',').filter(|option| !option.is_empty()) {
        if !options.contains(&option) {
            options.push(option);
        }
    }
    options.join(",")
}

/// Replaces the octal codes that the kernel writes for spaces, tabs, line ends and backslashes.
fn unescaped(text: &str) -> String {
    text.replace("\\040", " ").replace("\\011", "\t").replace("\\012", "\n").replace("\\134", "\\")
}

#[cfg(test)]
mod tests {
    use super::*;

    const MOUNTS: &str = "\
21 1 254:0 / / rw,relatime shared:1 - ext4 /dev/vda rw,discard
30 21 0:5 / /dev rw - devtmpfs udev rw
31 30 0:25 / /dev/shm rw shared:2 master:3 - tmpfs tmpfs rw,size=24684092k
32 21 0:26 / /development rw - xfs /dev/vdb rw
33 21 0:27 / /my\\040disk ro,noatime - ext4 /dev/vdc rw
";

    fn mount(path: &str) -> Mount {
        Mount::of(MOUNTS, Path::new(path)).unwrap()
    }

    #[test]
    fn the_file_system_is_that_of_the_longest_mount() {
        for (path, kind) in
            [("/dev/shm/a", "tmpfs"), ("/dev/x", "devtmpfs"), ("/home", "ext4"), ("/development", "xfs")]
        {
            assert_eq!(mount(path).file_system, kind, "{path}");
        }
    }

    #[test]
    fn a_mount_has_its_device_and_all_its_options_once() {
        let root = mount("/home");
        assert_eq!((root.device.as_str(), root.options.as_str()), ("/dev/vda", "rw,relatime,discard"));
        let shared = mount("/dev/shm");
        assert_eq!((shared.device.as_str(), shared.options.as_str()), ("tmpfs", "rw,size=24684092k"));
        assert!(root.has_option("discard") && !root.has_option("disc"));
    }

    #[test]
    fn a_blank_in_a_mounts_path_is_part_of_it() {
        let mount = mount("/my disk/data");
        assert_eq!((mount.device.as_str(), mount.options.as_str()), ("/dev/vdc", "ro,noatime,rw"));
    }

    #[test]
    fn where_nothing_is_told_nothing_is_known() {
        assert_eq!(Mount::of("", Path::new("/")), None);
        assert_eq!(Mount::of("half a line -\n", Path::new("/")), None);
    }

    #[test]
    fn a_directory_that_is_yet_to_be_made_is_on_what_its_parent_is_on() {
        let directory = tempfile::tempdir().unwrap();
        assert_eq!(Mount::at(&directory.path().join("not/yet")), Mount::at(directory.path()));
        assert_eq!(Mount::at(Path::new("not-yet")), Mount::at(Path::new(".")));
    }
}
