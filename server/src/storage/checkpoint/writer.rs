//! Writes a checkpoint, block by block.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{io, mem};

use crate::storage::disk::{Disk, DiskFile};
use crate::support::mutant::{Mutant, is_on};

use super::format::{self, BlockProblem, Contents, Footer, Header, Kind};
use super::{
    Block, CheckpointError, CheckpointHeader, CheckpointInfo, failed, path, sync_failed, temporary_path,
    verify_on_device,
};

/// A checkpoint that is being written. The file has a temporary name until [`finish`](Self::finish) succeeds.
/// If the writer is dropped earlier, the temporary file remains, and the next start of the node removes it.
pub struct CheckpointWriter {
    disk: Arc<dyn Disk>,
    directory: PathBuf,
    temporary: PathBuf,
    file: Arc<dyn DiskFile>,
    header: Header,
    contents: Contents,
    hasher: blake3::Hasher,
    bytes: u64,
    frame: Vec<u8>,
    verifies: bool,
}

impl CheckpointWriter {
    /// Begins to write the checkpoint that `header` describes. Any old temporary file for the same index is
    /// replaced.
    pub fn create(
        disk: Arc<dyn Disk>,
        directory: &Path,
        header: &CheckpointHeader,
    ) -> Result<Self, CheckpointError> {
        let temporary = temporary_path(directory, header.index);
        match disk.remove(&temporary) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return Err(failed("remove", &temporary)(error));
            }
            _ => {}
        }
        let file = disk.create(&temporary).map_err(failed("create", &temporary))?;
        let mut writer = Self {
            disk,
            directory: directory.to_owned(),
            temporary,
            file,
            header: Header::of(header),
            contents: Contents::new(&Header::of(header)),
            hasher: blake3::Hasher::new(),
            bytes: 0,
            frame: Vec::new(),
            verifies: false,
        };
        if let Err(error) = writer.begin(header) {
            // Only the first error is returned. If the file could not be removed, the next start of the node
            // removes it.
            let _ = writer.discard();
            return Err(error);
        }
        Ok(writer)
    }

    fn begin(&mut self, header: &CheckpointHeader) -> Result<(), CheckpointError> {
        self.append(&self.header.encode())?;
        for payload in format::encode_terms(&header.terms) {
            self.take(Kind::Terms, &payload)?;
        }
        self.contents.check_terms().map_err(|problem| self.refused(problem))?;
        if let Some(payload) = format::encode_members(&header.members) {
            self.take(Kind::Members, &payload)?;
        }
        match &header.configuration {
            Some(configuration) => {
                self.take(Kind::Configuration, &format::encode_configuration(configuration))
            }
            None => Ok(()),
        }
    }

    /// Writes one block, but does not sync it.
    pub fn block(&mut self, block: &Block) -> Result<(), CheckpointError> {
        match block {
            Block::Sessions(payload) => self.take(Kind::Sessions, payload),
            Block::Records(payload) => self.take(Kind::Records, payload),
        }
    }

    /// Makes everything written so far durable, so that [`finish`](Self::finish) has less to sync.
    pub fn sync(&self) -> Result<(), CheckpointError> {
        self.file.sync_data().map_err(sync_failed(&self.temporary))
    }

    /// Writes the footer, and makes the file durable under its final name. If this fails, the temporary file
    /// is removed.
    pub fn finish(mut self) -> Result<CheckpointInfo, CheckpointError> {
        let sealed = self.seal();
        if sealed.is_err() {
            // Only the first error is returned. If the file could not be removed, the next start of the node
            // removes it.
            let _ = self.discard();
        }
        sealed
    }

    /// Like [`finish`](Self::finish), but the file gets its final name only if it is intact on the device.
    pub(crate) fn finish_verified(self) -> Result<CheckpointInfo, CheckpointError> {
        Self { verifies: true, ..self }.finish()
    }

    /// Cancels the checkpoint, and removes the temporary file at once. If the disk is full, this file may be
    /// the reason.
    pub fn discard(self) -> Result<(), CheckpointError> {
        self.disk.remove(&self.temporary).map_err(failed("remove", &self.temporary))
    }

    fn seal(&mut self) -> Result<CheckpointInfo, CheckpointError> {
        let Header { index, term, .. } = self.header;
        let Contents { sessions, keys, blocks, .. } = self.contents;
        let mut footer = Footer { index, term, keys, blocks, hash: [0; 32] };
        footer.hash = *self.hasher.update(&footer.encode_hashed()).finalize().as_bytes();
        self.append(&footer.encode())?;
        self.sync()?;
        if self.verifies {
            self.verify()?;
        }
        self.disk
            .rename(&self.temporary, &path(&self.directory, index))
            .map_err(failed("rename", &self.temporary))?;
        if !is_on(Mutant::CheckpointNameNotSynced) {
            self.disk.sync_directory(&self.directory).map_err(sync_failed(&self.directory))?;
        }
        Ok(CheckpointInfo { index, term, sessions, keys, bytes: self.bytes, hash: footer.hash })
    }

    fn verify(&self) -> Result<(), CheckpointError> {
        let file = self.disk.open_read(&self.temporary).map_err(failed("open", &self.temporary))?;
        verify_on_device(&*file, self.header.index, |_| {}).map(drop).map_err(|damage| {
            let why = format!("{damage}; check the disk");
            failed("verify", &self.temporary)(io::Error::new(io::ErrorKind::InvalidData, why))
        })
    }

    pub(super) fn take(&mut self, kind: Kind, payload: &[u8]) -> Result<(), CheckpointError> {
        self.contents.take(kind, payload).map_err(|problem| self.refused(problem))?;
        let mut frame = mem::take(&mut self.frame);
        format::encode_block(kind, payload, &mut frame);
        let written = self.append(&frame);
        self.frame = frame;
        written
    }

    fn append(&mut self, bytes: &[u8]) -> Result<(), CheckpointError> {
        self.file.write_all_at(bytes, self.bytes).map_err(failed("write", &self.temporary))?;
        self.hasher.update(bytes);
        self.bytes += bytes.len() as u64;
        Ok(())
    }

    fn refused(&self, problem: BlockProblem) -> CheckpointError {
        CheckpointError::Refused { index: self.header.index, problem }
    }
}
