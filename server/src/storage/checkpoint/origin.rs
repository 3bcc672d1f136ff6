//! Copies a restored checkpoint to a higher index.

use std::path::Path;
use std::sync::Arc;

use quorate_protocol::Index;

use super::format::Kind;
use super::reader::Reader;
use super::{
    CheckpointError, CheckpointHeader, CheckpointInfo, CheckpointWriter, Damage, Skipped, path, verify,
};
use crate::storage::disk::Disk;

/// Writes the state of the checkpoint at `from` as one at `to`, block by block. Its last term then extends to `to`.
/// The result has the same bytes as a restore that had chosen `to`.
pub(crate) fn copy_to_index(
    disk: &Arc<dyn Disk>,
    directory: &Path,
    from: Index,
    to: Index,
) -> Result<CheckpointInfo, CheckpointError> {
    let original = path(directory, from);
    let damaged =
        |why| CheckpointError::AllDamaged(vec![Skipped { file: original.clone(), index: from, why }]);
    let (header, _) = verify(&**disk, &original, from).map_err(damaged)?;
    let file = disk.open_read(&original).map_err(Damage::from).map_err(damaged)?;
    let mut reader = Reader::open(&*file, from).map_err(damaged)?;
    let mut writer =
        CheckpointWriter::create(disk.clone(), directory, &CheckpointHeader { index: to, ..header })?;
    let mut copy_blocks = || -> Result<(), CheckpointError> {
        while let Some((kind, payload)) = reader.next_block().map_err(damaged)? {
            // The writer has made the other blocks from the header.
            if matches!(kind, Kind::Sessions | Kind::Records) {
                writer.take(kind, payload)?;
            }
        }
        Ok(())
    };
    match copy_blocks() {
        // The copy is about to become the only checkpoint.
        Ok(()) => writer.finish_verified(),
        Err(error) => {
            // If the file cannot be removed, the next start removes it.
            _ = writer.discard();
            Err(error)
        }
    }
}
