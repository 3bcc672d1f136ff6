//! Checks what `docs/limits.md` promises about a node's disk.

use std::path::Path;

use quorate_protocol::Index;

use super::counts::Happened;
use super::{Cluster, Machine};
use crate::sim::process::DATA;
use crate::sim::world::network::Host;
use crate::sim::world::seed::count_if;
use crate::storage::disk::Disk;

/// What the manual adds to each key.
const RECORD_BYTES: usize = 23;

/// A node goes by the highest of three measurements, and the newest may not have reached it yet.
const MEASUREMENTS_TO_KNOW: u32 = 4;

/// How often in a row a process has measured its disk while other programs had the same share of it.
#[derive(Default)]
pub(super) struct Measurements {
    foreign_bytes: u64,
    count: u32,
}

impl Cluster {
    /// Checks the size of a node's files, whenever the node measures its disk.
    pub(super) fn check_space(&mut self, host: Host) {
        let data = self.data_bytes(self.machines[host].model.applied);
        let machine = &mut self.machines[host];
        let used = machine.disk.used_bytes();
        assert!(used <= 4 * data + (512 << 20), "{machine} has {used} bytes of files for {data} of data");
        let measurements = &mut machine.model.measurements;
        if measurements.foreign_bytes != machine.drive.foreign_bytes {
            *measurements = Measurements { foreign_bytes: machine.drive.foreign_bytes, count: 0 };
        }
        measurements.count += 1;
        count_if(machine.is_known_to_lack(data), Happened::CheckpointsThatCannotFit);
    }

    /// A checkpoint that cannot fit would fill the disk, also for other programs.
    pub(super) fn check_room_for_checkpoint(&self, host: Host, index: Index) {
        let (machine, data) = (&self.machines[host], self.data_bytes(index));
        assert!(
            !machine.is_known_to_lack(data),
            "{machine} begins a checkpoint of {data} bytes that cannot fit"
        );
    }

    /// The formula has room for segments of the real size, which only long runs use. But at any size, a follower at rest
    /// has at most two checkpoints, and no segment that both of them cover.
    pub(super) fn keeps_only_needed_files(&self) -> bool {
        let followers =
            self.oracle.configurations.newest().hosts().filter(|host| Some(*host) != self.leader());
        followers.map(|host| &self.machines[host]).all(|machine| {
            match machine.indexes_in("checkpoint", ".ckpt")[..] {
                [] | [_] => true,
                [older, _] => machine.indexes_in("log", ".log").get(1).is_none_or(|second| *second > older),
                _ => false,
            }
        })
    }

    fn data_bytes(&self, index: Index) -> u64 {
        self.oracle
            .keys
            .items(index)
            .map(|item| (item.key.len() + item.record.value.len() + RECORD_BYTES) as u64)
            .sum()
    }
}

impl Machine {
    /// The indexes in the names of the files in a folder of the data directory, in order.
    pub(super) fn indexes_in(&self, folder: &str, extension: &str) -> Vec<Index> {
        let names = self.disk.list(&Path::new(DATA).join(folder)).unwrap_or_default();
        names.iter().filter_map(|name| name.strip_suffix(extension)?.parse().ok()).collect()
    }

    /// Whether the disk clearly has no room for these bytes, and the node has had the time to find out.
    fn is_known_to_lack(&self, bytes: u64) -> bool {
        let Measurements { foreign_bytes, count } = self.model.measurements;
        let is_known = foreign_bytes == self.drive.foreign_bytes && count >= MEASUREMENTS_TO_KNOW;
        is_known && self.disk.free_bytes(DATA.as_ref()).is_ok_and(|free| free < bytes / 2)
    }
}
