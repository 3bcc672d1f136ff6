//! Lets a supervisor restart a node after any failure of its disk. A node that has run does not start again without its
//! data, which a mount that is gone for a while would otherwise cause.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use quorate_protocol::Durability;

use super::EXIT_DISK;
use super::log_output::Failure;
use crate::storage::directory::{DirectoryErrorKind, IDENTITY, Identity};
use crate::storage::disk::RealDisk;

/// The file that says that the node has run, and the one that shows its data.
static FILES: OnceLock<(PathBuf, PathBuf)> = OnceLock::new();

/// Returns whether the node has run before. Fails if its `data` may be lost since.
pub(super) fn check(started: PathBuf, data: &Path) -> Result<bool, Failure> {
    let (started, identity) = FILES.get_or_init(|| (started, data.join(IDENTITY)));
    let Ok(failure) = fs::read_to_string(started) else {
        record();
        return Ok(false);
    };
    let advice = format!("To start anyway, remove {}", started.display());
    if !identity.try_exists().unwrap_or(true) {
        let data = data.display();
        return Err((
            format!(
                "this node has run before, but its data is gone from {data}: mount the disk again. {advice}"
            ),
            EXIT_DISK,
        ));
    }
    if !failure.is_empty()
        && Identity::load(&RealDisk, data).is_ok_and(|identity| identity.durability == Durability::Os)
    {
        let why = format!(
            "the disk has failed, so with --durability os acknowledged writes may be lost ({failure}). {advice}"
        );
        return Err((why, DirectoryErrorKind::Damaged.exit_code()));
    }
    Ok(true)
}

/// Records that the node runs. One that waits to join a cluster has no data yet.
pub(super) fn record() {
    if FILES.get().is_some_and(|(_, identity)| identity.exists()) {
        record_failure("");
    }
}

/// Records why the disk may have lost what was not synced.
pub(super) fn record_failure(failure: &str) {
    if let Some((started, _)) = FILES.get()
        && let Err(error) = fs::write(started, failure)
    {
        tracing::warn!(
            "cannot write {}, so this node would start again without its data: {error}",
            started.display()
        );
    }
}
