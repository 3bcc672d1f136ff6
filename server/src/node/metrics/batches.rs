//! Measures the batches that this node's log thread has written.

use hdrhistogram::Histogram;

use super::histograms::{self, Serialiser, micros};
use crate::storage::log::Durable;

/// Histograms of the batches written since the node started, with one value per batch.
#[derive(Debug)]
pub(crate) struct Batches {
    sync_us: Histogram<u64>,
    entries: Histogram<u64>,
    bytes: Histogram<u64>,
}

/// The serialised histograms. They stay empty unless a client asks for them.
#[derive(Default)]
pub(crate) struct BatchesSerialised {
    pub(crate) sync_us: Vec<u8>,
    pub(crate) entries: Vec<u8>,
    pub(crate) bytes: Vec<u8>,
}

impl Batches {
    pub(super) fn new() -> Self {
        Self {
            sync_us: histograms::of_micros(),
            entries: histograms::of_counts(),
            bytes: histograms::of_counts(),
        }
    }

    /// Records a batch: how long its write and sync took, and how many entries and bytes it contained.
    pub(crate) fn written(&mut self, batch: &Durable) {
        self.sync_us.saturating_record(micros(batch.sync));
        self.entries.saturating_record(batch.entries);
        self.bytes.saturating_record(batch.bytes);
    }

    pub(super) fn serialised(&self, serialiser: &mut Serialiser) -> BatchesSerialised {
        BatchesSerialised {
            sync_us: serialiser.bytes(&self.sync_us),
            entries: serialiser.bytes(&self.entries),
            bytes: serialiser.bytes(&self.bytes),
        }
    }
}
