//! The file with which a node remembers how its entries compare with those of other replicas (R31).
//!
//! The file `checksum` is a [small file](super::small_file) with the magic "QRMCSUM\n", version 2, and this
//! payload. Without it, a restart would leave the entries in a checkpoint out of all later comparisons.
//!
//! ```text
//! count         varint
//! for each:     index u64 varint, running checksum of the applied entries at that index u64 varint
//! ```

use std::collections::BTreeMap;
use std::path::Path;

use quorate_protocol::{Index, parse};

use super::error::DirectoryError;
use super::small_file::SmallFile;
use super::{CHECKSUM, CHECKSUM_TEMPORARY};
use crate::storage::disk::Disk;

/// The largest number of indexes in the file `checksum`.
pub(crate) const MARKS_MAX: usize = 1 << 14;

const FILE: SmallFile = SmallFile {
    magic: *b"QRMCSUM\n",
    version: 2,
    payload_bytes_max: 3 + 20 * MARKS_MAX,
    name: CHECKSUM,
    temporary: CHECKSUM_TEMPORARY,
    not_one: "it does not begin with the magic number of a checksum file",
};

/// Loads the running checksum at some indexes. A file that is missing, damaged or of another version has none,
/// as a node can do without them.
pub(crate) fn load_checksum(disk: &dyn Disk, directory: &Path) -> BTreeMap<Index, u64> {
    FILE.load(disk, directory).ok().and_then(|payload| parse(&payload).ok()).unwrap_or_default()
}

/// Durably replaces the running checksum at some indexes.
pub(crate) fn store_checksum(
    disk: &dyn Disk,
    directory: &Path,
    marks: &BTreeMap<Index, u64>,
) -> Result<(), DirectoryError> {
    FILE.store(
        disk,
        directory,
        &postcard::to_vec(marks).expect("numbers serialise, and a Vec takes every byte"),
    )
}
