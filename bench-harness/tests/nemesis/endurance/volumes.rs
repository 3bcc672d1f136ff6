//! A file system for each node, so that its disk can be small, and can pause. This needs root.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, ensure};

use super::deployment::NODES;
use crate::support::said;

/// The mount points, which are the nodes' data directories.
#[derive(Default)]
pub(crate) struct Volumes(Vec<PathBuf>);

impl Volumes {
    pub(crate) fn mount(directory: &Path, bytes: u64) -> Result<Self> {
        let mut volumes = Self::default();
        for node in NODES {
            let point = directory.join(format!("node-{node}"));
            let image = point.with_extension("image");
            File::create(&image)?.set_len(bytes)?;
            fs::create_dir(&point)?;
            run("mkfs.ext4 -q -b 4096 -m 0 -N 1024 -J size=4", [&image])?;
            run("mount -o loop", [&image, &point])?;
            volumes.0.push(point);
        }
        Ok(volumes)
    }

    /// Lets all writes wait, or go on.
    pub(crate) fn set_paused(&self, is_paused: bool) -> Result<()> {
        self.0
            .iter()
            .try_for_each(|point| run(if is_paused { "fsfreeze -f" } else { "fsfreeze -u" }, [point]))
    }
}

impl Drop for Volumes {
    fn drop(&mut self) {
        for point in &self.0 {
            let _ = ["fsfreeze -u", "umount --lazy"].map(|command| run(command, [point]));
        }
    }
}

fn run(command: &str, paths: impl IntoIterator<Item = impl AsRef<OsStr>>) -> Result<()> {
    let mut words = command.split(' ');
    let output = Command::new(words.next().unwrap()).args(words).args(paths).output()?;
    ensure!(output.status.success(), "{command}: {}", said(&output));
    Ok(())
}
