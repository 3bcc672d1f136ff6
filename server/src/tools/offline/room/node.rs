//! What a node needs of a disk that it shares with its backups, as far as its files show that. All numbers are bytes.
//!
//! The rules are the node's own. They depend on the size of its data, which lies between that of the newest checkpoint,
//! and that plus the log after it.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::path::Path;

use quorate_protocol::extension::{Action, Write};
use quorate_protocol::{Index, entry, parse};

use super::file_sizes;
use crate::node::DiskNeeds;
use crate::storage::checkpoint::{self, RECORD_OVERHEAD_BYTES};
use crate::storage::directory::log_names::segment_first;
use crate::storage::disk::Disk;
use crate::storage::log::committed::CommittedReader;
use crate::storage::log::{LogError, SEGMENT_BYTES};
use crate::tools::offline::{checkpoints_of, log_of};

/// What the archive may take on a disk that has no room beside the node's plan. The node's log leaves this much of it.
const SMALL_ARCHIVE_BYTES: i64 = 64 << 20;

/// To bound the memory, any further key in the log counts as new each time that it is written.
const KEYS_MAX: usize = 1 << 20;

/// One measurement of a node's files.
pub(super) struct NodeSpace {
    free: u64,
    /// The free space and the node's files together.
    usable: u64,
    checkpoint_index: Index,
    checkpoint: u64,
    /// What exists of a checkpoint that is being written or received.
    next_checkpoint: u64,
    /// The segments with entries after the newest checkpoint.
    log: u64,
}

impl NodeSpace {
    pub(super) fn measure(disk: &dyn Disk, data: &Path) -> Option<Self> {
        let free = disk.free_bytes(data).ok()?;
        let checkpoints = file_sizes(disk, &checkpoints_of(data));
        let log_files = file_sizes(disk, &log_of(data));
        let finished =
            checkpoints.iter().filter_map(|(name, bytes)| Some((checkpoint::named_index(name)?, *bytes)));
        let (checkpoint_index, checkpoint) = finished.max().unwrap_or_default();
        let unfinished = checkpoints.iter().filter(|(name, _)| checkpoint::named_index(name).is_none());
        let segments =
            Vec::from_iter(log_files.iter().filter_map(|(name, bytes)| Some((segment_first(name)?, *bytes))));
        let covered = segments.partition_point(|(first, _)| *first <= checkpoint_index + 1).saturating_sub(1);
        let own = checkpoints.iter().chain(&log_files).map(|(_, bytes)| bytes).sum();
        Some(Self {
            free,
            usable: free.saturating_add(own),
            checkpoint_index,
            checkpoint,
            next_checkpoint: unfinished.map(|(_, bytes)| *bytes).max().unwrap_or(0),
            log: segments[covered..].iter().map(|(_, bytes)| bytes).sum(),
        })
    }

    /// An upper bound for the size of a full backup, and for that of the data.
    pub(super) fn backup_bytes_max(&self) -> u64 {
        self.checkpoint + self.log
    }

    /// What the archive may still take. If that is negative, it must give so much back. `archive_bytes` is what it has.
    pub(super) fn left_for_archive(&self, archive_bytes: impl FnOnce() -> u64) -> i64 {
        let planned = self.needs(self.checkpoint).planned;
        let mut left = self.above(planned).min(self.above_minimum());
        if left < SMALL_ARCHIVE_BYTES {
            let taken = archive_bytes().cast_signed();
            // With only half of the rest, the archive need not shrink as soon as the node grows.
            left = left.max(SMALL_ARCHIVE_BYTES.min((self.above_minimum() + taken).div_euclid(2)) - taken);
        }
        // The node's optional files count as usable, but it takes seconds to remove them.
        left.min((self.free - SEGMENT_BYTES.min(self.free / 2)).cast_signed())
    }

    /// How far the node is from being low on disk, and from refusing writes if all of its log is new data.
    pub(super) fn above_minimum(&self) -> i64 {
        self.above(self.needs(self.checkpoint).not_low.max(self.needs(self.backup_bytes_max()).writable))
    }

    /// What a full backup may take before the node refuses writes, if its log has added `growth` to the data.
    pub(super) fn left_for_backup(&self, growth: u64) -> i64 {
        self.above(self.needs(self.checkpoint + growth).writable)
    }

    /// An upper bound for what the log has added to the data. It costs nothing.
    pub(super) fn growth_max(&self) -> u64 {
        self.log
    }

    /// A closer bound, which counts each key once. This reads the log.
    pub(super) fn read_growth(&self, disk: &dyn Disk, data: &Path) -> u64 {
        let mut growth = Growth::default();
        let read = CommittedReader::new(self.checkpoint_index, None).read(disk, &log_of(data), |entries| {
            entry::iterate(entries).flatten().for_each(|entry| growth.add(&entry));
            Ok::<(), LogError>(())
        });
        read.map_or(self.growth_max(), |_| growth.bytes)
    }

    fn needs(&self, data: u64) -> DiskNeeds {
        DiskNeeds::of(data.max(self.next_checkpoint), self.checkpoint + self.log)
    }

    fn above(&self, needed: u64) -> i64 {
        self.usable.cast_signed() - needed.cast_signed()
    }
}

/// The most that some entries can have added to a checkpoint.
#[derive(Default)]
struct Growth {
    bytes: u64,
    hasher: RandomState,
    /// The largest record of each key, by the key's hash.
    records: HashMap<u64, usize>,
}

impl Growth {
    fn add(&mut self, entry: &entry::Entry<'_>) {
        let Some(Ok(write)) = entry.any_write().map(|(_, _, bytes)| parse::<Write<'_>>(bytes)) else {
            self.bytes += entry.bytes.len() as u64;
            return;
        };
        for step in write.steps() {
            let value_bytes = match step.action {
                Action::Put { value, .. } => value.len(),
                Action::Add { .. } => i64::MIN.to_string().len(),
                _ => continue,
            };
            let record = RECORD_OVERHEAD_BYTES + step.key.len() + value_bytes;
            let key = self.hasher.hash_one(step.key);
            let counted = self.records.get(&key).copied().unwrap_or(0);
            if record > counted && self.records.len() < KEYS_MAX {
                self.records.insert(key, record);
            }
            self.bytes += record.saturating_sub(counted) as u64;
        }
    }
}
