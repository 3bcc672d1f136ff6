//! The data directory of a settings file that names none. A node and the tools share this rule.
//!
//! The default is `quorate-data` in the working directory. But the tools seldom run in the node's working directory, and
//! the systemd unit runs in a directory that usually is the data directory itself.

use std::path::{Path, PathBuf};

use crate::serve::settings::DATA;
use crate::storage::directory::{IDENTITY, is_being_replaced};
use crate::storage::disk::{Disk, RealDisk};

pub(super) fn of_file(settings: &Path) -> PathBuf {
    // If both directories hold data, nodes have always used the inner one.
    if Path::new(DATA).is_dir() {
        return DATA.into();
    }
    match working_directory_of_unit(settings).filter(|directory| directory.is_dir()) {
        Some(unit) if has_data(&unit) && !unit.join(DATA).is_dir() => unit,
        Some(unit) => unit.join(DATA),
        None if has_data(Path::new(".")) => ".".into(),
        None => DATA.into(),
    }
}

/// Warns if the data directory lies within another one. A release that did not look at the outer one may have begun it.
pub(super) fn warning(data: &Path) -> Option<String> {
    let inner = std::path::absolute(data).ok()?;
    let outer = inner.parent().filter(|_| inner.ends_with(DATA))?;
    has_data(outer).then(|| {
        format!(
            "warning: {} has the data of a node, but {} is used: set `data` to the directory that you mean",
            outer.display(),
            inner.display()
        )
    })
}

fn has_data(directory: &Path) -> bool {
    RealDisk
        .list(directory)
        .is_ok_and(|names| names.iter().any(|name| name == IDENTITY) || is_being_replaced(&names))
}

/// The unit that reads `/etc/quorate/NAME.toml` runs in `/var/lib/quorate/NAME`.
fn working_directory_of_unit(settings: &Path) -> Option<PathBuf> {
    let settings = std::path::absolute(settings).ok()?;
    let directory = settings.parent().filter(|directory| directory.ends_with("etc/quorate"))?;
    Some(directory.ancestors().nth(2)?.join("var/lib/quorate").join(settings.file_stem()?))
}
