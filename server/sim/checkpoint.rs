//! Writes the checkpoint of a simulated node. It does the work of the checkpoint thread step by step, without
//! a rate limit.

use std::collections::VecDeque;
use std::path::Path;
use std::sync::Arc;

use crate::storage::checkpoint::{
    Block, CheckpointError, CheckpointEvent, CheckpointHeader, CheckpointInfo, CheckpointWriter, KEPT,
    remove_older,
};
use crate::storage::disk::Disk;
use crate::storage::disk::simulated::SimDisk;

/// A checkpoint under way.
pub(super) struct CheckpointJob {
    header: CheckpointHeader,
    writer: Option<CheckpointWriter>,
    blocks: VecDeque<Block>,
    is_complete: bool,
    pub(super) is_abandoned: bool,
    pub(super) verifies: bool,
}

impl CheckpointJob {
    pub(super) fn new(header: CheckpointHeader) -> Self {
        Self {
            header,
            writer: None,
            blocks: VecDeque::new(),
            is_complete: false,
            is_abandoned: false,
            verifies: false,
        }
    }

    /// Adds a block.
    pub(super) fn give(&mut self, block: Block, is_last: bool) {
        self.blocks.extend((!block.is_empty()).then_some(block));
        self.is_complete = is_last;
    }

    /// Does the next step of writing the checkpoint. Returns an event if the node must learn about this step.
    pub(super) fn step(&mut self, disk: &SimDisk, directory: &Path) -> Option<CheckpointEvent> {
        if self.is_abandoned {
            self.discard();
            return Some(CheckpointEvent::GivenUp);
        }
        if self.blocks.is_empty() && !self.is_complete {
            return Some(CheckpointEvent::WantsBlock);
        }
        match self.write(disk, directory) {
            Ok(None) => None,
            Ok(Some(info)) => Some(CheckpointEvent::Written(info)),
            Err(error) => {
                self.discard();
                Some(CheckpointEvent::Failed(error))
            }
        }
    }

    /// Gives the checkpoint up.
    pub(super) fn give_up(mut self) {
        self.discard();
    }

    fn discard(&mut self) {
        if let Some(writer) = self.writer.take() {
            // An error is ignored, because the next start of the node removes the unfinished file.
            let _ = writer.discard();
        }
    }

    fn write(&mut self, disk: &SimDisk, directory: &Path) -> Result<Option<CheckpointInfo>, CheckpointError> {
        let Some(writer) = &mut self.writer else {
            let disk: Arc<dyn Disk> = Arc::new(disk.clone());
            self.writer = Some(CheckpointWriter::create(disk, directory, &self.header)?);
            return Ok(None);
        };
        if let Some(block) = self.blocks.pop_front() {
            writer.block(&block)?;
            writer.sync()?;
            return Ok(None);
        }
        let writer = self.writer.take().expect("it was just there");
        let info = if self.verifies { writer.finish_verified()? } else { writer.finish()? };
        // An error is ignored: checkpoints that could not be removed now are removed after the next
        // checkpoint is written.
        let _ = remove_older(disk, directory, KEPT);
        Ok(Some(info))
    }
}
