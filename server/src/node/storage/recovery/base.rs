//! Loads the checkpoint from which a node starts. This checkpoint is called the base. The log continues after
//! it.

use std::path::Path;

use quorate_protocol::Index;

use crate::node::storage::checkpoints::members_at;
use crate::replica::{Membership, Terms};
use crate::storage::checkpoint::{self, CheckpointError, CheckpointHeader, Loaded, Owner, Skipped, part};
use crate::storage::directory::{DataDirectory, Identity};
use crate::storage::disk::Disk;
use crate::storage::log::inspect::has_committed_prefix;
use crate::storage::store::Store;

/// The checkpoint from which a node starts.
pub(super) struct Base {
    /// The header of the newest intact checkpoint; `None` if the node starts from its log alone.
    pub(super) header: Option<CheckpointHeader>,
    /// The damaged checkpoints that are newer than the one that was loaded.
    skipped: Vec<Skipped>,
}

impl Base {
    /// Loads the newest intact checkpoint into a new store.
    pub(super) fn load(disk: &dyn Disk, directory: &DataDirectory) -> Result<(Self, Store), CheckpointError> {
        let owner = Owner { cluster: directory.identity.cluster_id(), origin: directory.identity.origin };
        install_received(disk, &directory.checkpoint(), owner)?;
        let loaded =
            checkpoint::load_newest(disk, &directory.checkpoint(), owner, |item, store| item.restore(store));
        let (base, mut store) = match loaded {
            Ok(Some(Loaded { state, header, skipped, .. })) => {
                (Self { header: Some(header), skipped }, state)
            }
            Ok(None) => (Self { header: None, skipped: Vec::new() }, Store::default()),
            // The log keeps all entries until the second checkpoint is written, so it may be enough.
            Err(CheckpointError::AllDamaged(skipped))
                if has_committed_prefix(disk, &directory.log(), skipped[0].index) =>
            {
                (Self { header: None, skipped }, Store::default())
            }
            Err(error) => return Err(error),
        };
        store.restored(base.index());
        Ok((base, store))
    }

    /// The checkpoint's last entry; 0 without a checkpoint.
    pub(super) fn index(&self) -> Index {
        self.header.as_ref().map_or(0, |header| header.index)
    }

    /// The terms up to the checkpoint's last entry.
    pub(super) fn terms(&self) -> Terms {
        match &self.header {
            Some(header) => Terms::from_starts(header.terms.clone(), header.index),
            None => Terms::default(),
        }
    }

    /// The members at the checkpoint's last entry.
    pub(super) fn members(&self, identity: &Identity) -> Membership {
        match &self.header {
            Some(header) => members_at(header, identity),
            None => identity.membership(),
        }
    }

    /// The last entry of the checkpoint before this one; `None` if there is no usable one.
    pub(super) fn older(
        &self,
        disk: &dyn Disk,
        directory: &DataDirectory,
    ) -> Result<Option<Index>, CheckpointError> {
        if !self.skipped.is_empty() {
            return Ok(None);
        }
        let all = checkpoint::list(disk, &directory.checkpoint())?;
        Ok(all.into_iter().filter(|index| *index < self.index()).max())
    }

    /// Reports and removes the damaged checkpoints. The caller must have checked that the log has all entries
    /// after the checkpoint that was loaded.
    pub(super) fn remove_skipped(
        &self,
        disk: &dyn Disk,
        directory: &DataDirectory,
    ) -> Result<(), CheckpointError> {
        let reassurance = if self.header.is_some() {
            "No data is lost: an older checkpoint and the log contain everything"
        } else {
            "No data is lost: the log contains everything"
        };
        for skipped in &self.skipped {
            tracing::error!("a checkpoint is damaged, so check the disk: {skipped}. {reassurance}");
        }
        if self.header.is_some() || !self.skipped.is_empty() {
            checkpoint::remove_skipped(disk, &directory.checkpoint(), &self.skipped)?;
        }
        Ok(())
    }
}

/// Installs a checkpoint that the leader had sent completely before this node stopped. This happens before
/// the node loads its own checkpoint. Otherwise two stores would be in memory at once, and the node could run
/// out of memory at every start.
fn install_received(disk: &dyn Disk, directory: &Path, owner: Owner) -> Result<(), CheckpointError> {
    match part::install_if_intact(disk, directory, owner) {
        Ok(None) => {}
        Ok(Some(index)) => tracing::info!(index, "installed the checkpoint that the leader had sent"),
        Err(error) if error.is_no_room() => {
            tracing::warn!(
                "cannot install the checkpoint that the leader had sent ({error}). Free some disk space, \
                 memory or file descriptors"
            );
        }
        Err(error) => return Err(error),
    }
    Ok(())
}
