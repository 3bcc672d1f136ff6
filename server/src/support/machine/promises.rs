//! Warnings about machines that lack a property on which a replica relies.
//!
//! A replica relies on two properties of its machine: synced data is durable, and the boot id changes only
//! when the machine restarts. If the machine lacks one, nothing shows that until data is lost. So the replica
//! logs a warning when it starts.
//!
//! Only local ext4, XFS and btrfs are known to keep synced data. For a network file system, three things are
//! uncertain: whether its locks keep two machines apart (nfs(5), `local_lock`), whether a name is durable
//! after a sync of its directory, and when a full disk is reported. If there is no room, a write(2) may still
//! succeed, and only a later fsync(2) fails. The replica cannot know which writes are then missing, so it
//! treats this as a failure of the disk and stops.

use std::path::Path;

use quorate_protocol::Durability;

use super::{Mount, is_in_memory};

/// The file with the id of the machine's current boot.
pub(crate) const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";

/// File systems whose files are on another machine, or come from another program.
const NOT_LOCAL: [&str; 14] = [
    "9p", "afs", "beegfs", "ceph", "cifs", "coda", "fuse", "gpfs", "lustre", "ncpfs", "nfs", "nfs4", "smb3",
    "virtiofs",
];

/// The warnings for a data directory. The directory need not exist yet.
pub(crate) fn caveats(data: &Path, durability: Durability) -> Vec<String> {
    let of_disk = Mount::at(data)
        .and_then(|mount| of_disk(data, &mount).or_else(|| of_disk(data, &upper_layer(&mount)?)));
    let of_boot_id = match durability {
        Durability::Os => Mount::at(Path::new(BOOT_ID)).and_then(|mount| of_boot_id(&mount)),
        Durability::Fsync => None,
    };
    of_disk.into_iter().chain(of_boot_id).collect()
}

fn of_disk(data: &Path, mount: &Mount) -> Option<String> {
    let (data, kind) = (data.display(), mount.file_system.as_str());
    // Older kernels report this option as `volatile`, newer ones as `fsync=volatile`.
    let is_volatile = ["volatile", "fsync=volatile"].iter().any(|option| mount.has_option(option));
    if is_in_memory(kind) {
        return Some(format!(
            "{data} is in memory ({kind}): its files are lost when this machine stops, even writes that were \
             acknowledged as durable; use a directory on a disk"
        ));
    }
    if kind == "overlay" && is_volatile {
        return Some(format!(
            "{data} is on an overlay that is mounted as volatile, where nothing is synced: when this machine \
             stops, writes that were acknowledged as durable may be lost; use a directory on a disk, or a \
             volume if this is a container"
        ));
    }
    let is_local = !NOT_LOCAL.contains(&kind) && !kind.starts_with("fuse.");
    (!is_local).then(|| {
        format!(
            "{data} is on {kind}, which is not a local file system: its locks may let a second machine use \
             this directory at the same time, and a full disk may stop this node; use a local ext4 or XFS"
        )
    })
}

/// The file system to which an overlay writes. It may be in memory, for example on a machine that was started
/// from a read-only medium. `None` in a container, which does not see the directory of its upper layer.
fn upper_layer(mount: &Mount) -> Option<Mount> {
    let directory = mount.options.split(',').find_map(|option| option.strip_prefix("upperdir="))?;
    let directory = Path::new(directory);
    if directory.exists() { Mount::at(directory) } else { None }
}

/// Warns if the file [`BOOT_ID`] is not the kernel's own. systemd-nspawn and LXC mount another file in its
/// place, whose id changes with every start of the container.
fn of_boot_id(mount: &Mount) -> Option<String> {
    (mount.file_system != "proc").then(|| {
        "this container has its own boot id, so this node cannot tell a killed container from a power cut. \
         With --durability os, it therefore refuses to start after the container was killed, although no data \
         is lost: use --durability fsync here"
            .to_owned()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn said_of_disk(mountinfo: &str) -> Option<String> {
        let data = Path::new("/srv/data");
        of_disk(data, &Mount::of(mountinfo, data).unwrap())
    }

    #[test]
    fn a_disk_that_forgets_is_told() {
        for (line, word) in [
            ("31 30 0:25 / /srv rw - tmpfs tmpfs rw,size=24684092k", "in memory (tmpfs)"),
            ("31 30 0:25 / /srv rw - ramfs none rw", "in memory (ramfs)"),
            ("31 30 0:5 / /srv rw - devtmpfs udev rw", "in memory (devtmpfs)"),
            ("1 1 0:2 / / rw - rootfs rootfs rw", "in memory (rootfs)"),
            (
                "31 30 0:25 / / rw - overlay overlay rw,lowerdir=/l,upperdir=/u,workdir=/w,volatile",
                "volatile",
            ),
            ("31 30 0:25 / / rw - overlay overlay rw,upperdir=/u,fsync=volatile", "volatile"),
            ("31 30 0:25 / /srv rw - nfs4 nas:/srv rw,vers=4.2", "on nfs4, which is not a local file system"),
            ("31 30 0:25 / /srv rw - fuse.sshfs nas:/srv rw", "on fuse.sshfs"),
        ] {
            let said = said_of_disk(line).unwrap();
            assert!(said.contains(word) && said.contains("/srv/data"), "{said}");
        }
    }

    #[test]
    fn an_overlay_is_on_the_file_system_of_its_upper_layer_if_that_can_be_seen() {
        let directory = tempfile::tempdir().unwrap();
        let upper_layer = |upper: &Path| {
            let options = format!("rw,lowerdir=/l,upperdir={},workdir=/w", upper.display());
            let mountinfo = format!("31 30 0:25 / / rw - overlay overlay {options}");
            upper_layer(&Mount::of(&mountinfo, Path::new("/srv/data")).unwrap())
        };
        assert_eq!(upper_layer(directory.path()), Mount::at(directory.path()));
        assert_eq!(upper_layer(&directory.path().join("outside-of-the-container")), None);
    }

    #[test]
    fn nothing_is_said_of_a_local_disk() {
        for line in [
            "21 1 254:0 / / rw,relatime - ext4 /dev/vda rw",
            "21 1 254:0 / / rw,relatime - btrfs /dev/vda rw",
            "21 1 254:0 / / rw,relatime - fuseblk /dev/sda1 rw",
            "21 1 0:25 / / rw - overlay overlay rw,lowerdir=/volatile,upperdir=/u,workdir=/w",
        ] {
            assert_eq!(said_of_disk(line), None, "{line}");
        }
    }

    #[test]
    fn a_container_with_a_boot_id_of_its_own_is_told() {
        const PROC: &str =
            "22 28 0:21 / /proc rw - proc proc rw\n23 22 0:21 /sys /proc/sys ro - proc proc rw\n";
        let said = |mountinfo: &str| of_boot_id(&Mount::of(mountinfo, Path::new(BOOT_ID)).unwrap());
        assert_eq!(said(PROC), None);
        let covered = format!("{PROC}40 23 0:50 /boot-id {BOOT_ID} ro - tmpfs tmpfs rw\n");
        assert!(said(&covered).is_some_and(|said| said.contains("--durability fsync")));
    }
}
