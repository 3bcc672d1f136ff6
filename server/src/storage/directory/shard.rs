//! The file `shard` is in the directory of a node that has [joined](super::create_joined) a cluster while that waited to
//! become a shard. The log has no shard number until then, and the other nodes have it only in their settings.
//! Older releases ignore the file.
//!
//! It is a [small file](super::small_file) with the magic "QRMSHARD", version 1, and this payload:
//!
//! ```text
//! shard         varint                     1 only for a stand-in
//! ```

use std::path::Path;

use quorate_protocol::parse;
use quorate_protocol::shard::ShardId;

use super::error::{DirectoryError, failed};
use super::small_file::SmallFile;
use super::{IDENTITY_TEMPORARY, SHARD};
use crate::storage::disk::Disk;

const FILE: SmallFile = SmallFile {
    magic: *b"QRMSHARD",
    version: 1,
    payload_bytes_max: size_of::<ShardId>() + 1,
    name: SHARD,
    temporary: IDENTITY_TEMPORARY,
    not_one: "it does not begin with the magic number of a 'shard' file",
};

/// Loads the shard that the cluster waited to become when this node joined it; none if it did not wait.
pub(crate) fn load_awaited_shard(
    disk: &dyn Disk,
    directory: &Path,
) -> Result<Option<ShardId>, DirectoryError> {
    let names = disk.list(directory).map_err(failed("list", directory))?;
    if !names.iter().any(|name| name == SHARD) {
        return Ok(None);
    }
    let malformed =
        |_| DirectoryError::Damaged { path: directory.join(SHARD), why: "its content is malformed" };
    parse(&FILE.load(disk, directory)?).map(Some).map_err(malformed)
}

pub(super) fn store(disk: &dyn Disk, directory: &Path, shard: ShardId) -> Result<(), DirectoryError> {
    FILE.store(disk, directory, &postcard::to_vec(&shard).expect("a Vec takes every byte"))
}
