//! How much log lies between two checkpoints of a small store. A larger store waits for as much log as it has data.

/// A checkpoint is due at the first of two limits. Each batch fills whole blocks, so single small writes take far more
/// space in the log's files than their entries have.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct CheckpointInterval {
    /// The bytes of entries, which bound the work of a start.
    pub(crate) entry_bytes: u64,
    /// The bytes of whole segments, which bound the disk space, and what a start reads.
    file_bytes: u64,
    /// Whether an operator has chosen the interval. The planned disk space then does not bound the files.
    is_set: bool,
}

impl CheckpointInterval {
    /// The log spans two intervals. With a segment of 64 MiB around each of three checkpoints, it has 448 MiB, which
    /// fit the 512 MiB that the manual plans.
    pub(crate) const DEFAULT: Self = Self { entry_bytes: 256 << 20, file_bytes: 128 << 20, is_set: false };

    /// An operator sets the bytes of entries. The files may take this many times as much, and at least the minimum.
    const FILE_BYTES_FACTOR: u64 = 4;
    const FILE_BYTES_MIN: u64 = 8 << 20;

    /// The interval for [`NodeSettings::checkpoint_interval_bytes`](crate::NodeSettings::checkpoint_interval_bytes).
    pub(crate) fn new(entry_bytes: u64) -> Self {
        if entry_bytes == 0 {
            return Self::DEFAULT;
        }
        let file_bytes = entry_bytes.saturating_mul(Self::FILE_BYTES_FACTOR).max(Self::FILE_BYTES_MIN);
        Self { entry_bytes, file_bytes, is_set: true }
    }

    /// The bytes of whole segments after which a checkpoint is due, for a store and a checkpoint of these sizes.
    pub(super) fn due_file_bytes(self, store_bytes: u64, checkpoint_bytes: u64) -> u64 {
        let for_data = if self.is_set { store_bytes * Self::FILE_BYTES_FACTOR } else { checkpoint_bytes };
        self.file_bytes.max(for_data)
    }
}
