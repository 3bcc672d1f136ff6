//! The file `versions` has the protocol version with which each other member has last connected. So a leader
//! knows after a restart whether a member that is down can read a new kind of entry.
//!
//! It is a [small file](super::small_file) with the magic "QRMVERS\n", version 1, and this payload:
//!
//! ```text
//! count         varint
//! for each:     node u8, protocol version u16 varint
//! ```

use std::collections::BTreeMap;
use std::path::Path;

use quorate_protocol::{NodeId, parse};

use super::error::DirectoryError;
use super::small_file::SmallFile;
use super::{VERSIONS, VERSIONS_TEMPORARY};
use crate::disk::Disk;

const FILE: SmallFile = SmallFile {
    magic: *b"QRMVERS\n",
    version: 1,
    payload_bytes_max: 2 + 4 * u8::MAX as usize,
    name: VERSIONS,
    temporary: VERSIONS_TEMPORARY,
    not_one: "it does not begin with the magic number of a versions file",
};

/// Loads the versions. A file that is missing or damaged has none, as each member tells its version again.
pub(crate) fn load_versions(disk: &dyn Disk, directory: &Path) -> BTreeMap<NodeId, u16> {
    FILE.load(disk, directory).ok().and_then(|payload| parse(&payload).ok()).unwrap_or_default()
}

/// Durably replaces the versions.
pub(crate) fn store_versions(
    disk: &dyn Disk,
    directory: &Path,
    versions: &BTreeMap<NodeId, u16>,
) -> Result<(), DirectoryError> {
    let payload = postcard::to_stdvec(versions).expect("numbers serialise, and a Vec takes every byte");
    FILE.store(disk, directory, &payload)
}
