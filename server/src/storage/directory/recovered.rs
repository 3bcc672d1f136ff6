//! The file `recovered` marks a directory that `quorate-server recover` has made, and names the clusters that it has
//! taken over from. Releases before 0.1.4 ignore it.
//!
//! It is a [small file](super::small_file) with the magic "QRMRECOV", version 1, and this payload:
//!
//! ```text
//! count         varint
//! for each:     the id of a cluster, the latest first
//! ```

use std::path::Path;

use quorate_protocol::{ClusterId, parse};

use super::error::DirectoryError;
use super::small_file::SmallFile;
use super::{IDENTITY_TEMPORARY, RECOVERED};
use crate::storage::disk::Disk;

const PREDECESSORS_MAX: usize = 16;

const FILE: SmallFile = SmallFile {
    magic: *b"QRMRECOV",
    version: 1,
    payload_bytes_max: 1 + PREDECESSORS_MAX * size_of::<ClusterId>(),
    name: RECOVERED,
    temporary: IDENTITY_TEMPORARY,
    not_one: "it does not begin with the magic number of a 'recovered' file",
};

/// Loads the ids. A damaged file counts as missing, as no data depends on it.
pub(crate) fn load_predecessors(disk: &dyn Disk, directory: &Path) -> Option<Vec<ClusterId>> {
    parse(&FILE.load(disk, directory).ok()?).ok()
}

pub(crate) fn store_predecessors(
    disk: &dyn Disk,
    directory: &Path,
    ids: &[ClusterId],
) -> Result<(), DirectoryError> {
    let latest = &ids[..ids.len().min(PREDECESSORS_MAX)];
    FILE.store(disk, directory, &postcard::to_vec(latest).expect("a Vec takes every byte"))
}
