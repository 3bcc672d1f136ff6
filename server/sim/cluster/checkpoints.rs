//! Checkpoints that rot on the device, while the page cache still has them as they were written.
//!
//! A node cannot start without an intact checkpoint. So only the newest one rots, and only while the older one and the
//! log can take its place. The node must then keep these until it has a newer checkpoint.

use quorate_protocol::Index;

use super::counts::Happened;
use super::{Cluster, Machine};
use crate::sim::process::CHECKPOINTS;
use crate::sim::world::network::Host;
use crate::sim::world::seed::{SECOND, among, below, count, now, one_in};
use crate::storage::checkpoint;
use crate::storage::disk::Disk;
use crate::storage::disk::simulated::SimDisk;

impl Cluster {
    pub(super) fn rot_checkpoint(&mut self, host: Host) {
        let machine = &self.machines[host];
        let Some(life) = machine.life.as_ref().filter(|_| machine.model.harm.is_none()) else { return };
        let [older, newest] = machine.indexes_in("checkpoint", ".ckpt")[..] else { return };
        let log = life.process.log.reader().verified_copy().unwrap();
        let has_entries = log.first() <= older + 1
            && log.last() >= newest
            && machine.model.holdings.get(newest) == self.oracle.mark(newest);
        if !has_entries || machine.is_rotten(older) || machine.is_rotten(newest) {
            return;
        }
        let path = checkpoint::path(CHECKPOINTS.as_ref(), newest);
        let length = machine.disk.images().contents(&path).unwrap().len();
        machine.disk.damage_below_cache(&path, among(length));
        count(Happened::RottenCheckpoints);
        self.node_note(host, || format!("has checkpoint {newest} rot below the cache"));
        // Most other faults fill a disk too briefly for the node to remove a checkpoint.
        if one_in(2) {
            self.machines[host].drive.full_until = now() + SECOND + below(SECOND);
        }
    }

    /// Checks that a node could start after a power cut. One rarely comes before the next checkpoint hides the loss.
    pub(super) fn check_has_intact_checkpoint(&self, host: Host) {
        let machine = &self.machines[host];
        let kept = machine.indexes_in("checkpoint", ".ckpt");
        assert!(
            kept.into_iter().any(|index| !machine.is_rotten(index)),
            "{machine} has removed its only intact checkpoint"
        );
    }
}

impl Machine {
    /// Whether a start may need the older checkpoint, and all of the log after it.
    pub(super) fn needs_older_checkpoint(&self) -> bool {
        self.indexes_in("checkpoint", ".ckpt").pop().is_some_and(|newest| self.is_rotten(newest))
    }

    fn is_rotten(&self, index: Index) -> bool {
        // A copy of the disk leaves the node's cache as it is.
        let disk = SimDisk::with(self.disk.images());
        let file = disk.open(&checkpoint::path(CHECKPOINTS.as_ref(), index)).unwrap();
        file.evict_cache();
        checkpoint::verify_file(&*file, index).is_err()
    }
}
