//! Reads and writes the files for sending and receiving checkpoints, one command at a time.
//!
//! In production, a pool of threads calls [`TransferWorker::carry_out`]. The simulator calls it directly.
//! Between two calls, the only open files are those that are being sent.

mod pace;

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use quorate_protocol::{Index, NodeId};

use crate::replica::Checkpoint;
use crate::replica::disk_work::{PieceCommand, PieceEvent, ReadFor};
use crate::storage::checkpoint::part::{self, Checked, InstallError};
use crate::storage::checkpoint::{
    self, CheckpointError, CheckpointHeader, CheckpointInfo, Damage, Outgoing, Owner,
};
use crate::storage::disk::{Disk, is_shortage, is_unreadable};
use crate::storage::store::Store;
use pace::Pace;

/// A command for the files of checkpoints.
#[derive(Debug)]
pub enum TransferCommand {
    /// Opens the newest checkpoint that ends at `at_least` or later, to send it to a follower. Closes the
    /// checkpoint that was open for this follower before.
    Open {
        /// The follower.
        to: ReadFor,
        /// The checkpoint must contain all entries up to this index, because the log may lack them.
        at_least: Index,
        /// Whether to check the whole file for damage first.
        verify: bool,
    },
    /// Reads or writes a piece of a checkpoint.
    Piece(PieceCommand),
    /// Closes the checkpoint that is open for a follower. No event follows.
    Close(NodeId),
    /// Checks and loads a received checkpoint, and removes all others. Meanwhile this node must not write a
    /// checkpoint of its own.
    InstallPart {
        /// The checkpoint's index.
        index: Index,
        /// The cluster to which the checkpoint must belong.
        owner: Owner,
        /// Whether there is memory to load it beside the present store. Otherwise [`Load`](Self::Load) follows.
        has_room: bool,
    },
    /// Frees the keys of the present store, and then loads an installed checkpoint.
    Load(Box<(Store, Checked)>),
    /// Makes room: removes received checkpoints that this node no longer needs, and then all checkpoints
    /// before the newest. The newest checkpoint is first verified on the device, because it becomes the only
    /// one. If it is damaged, the older ones remain.
    RemoveOlder {
        /// The index of the newest checkpoint. If it is 0, only received checkpoints are removed, and an
        /// event follows only after an error.
        newest: Index,
        /// The last entry that this node has applied. Received checkpoints that end there or earlier are not
        /// needed.
        applied: Index,
    },
}

/// The result of a command.
#[derive(Debug)]
pub enum TransferEvent {
    /// Result of [`TransferCommand::Open`].
    Opened {
        /// The follower.
        to: ReadFor,
        /// The checkpoint that was opened; `None` if no checkpoint can be sent.
        checkpoint: Option<Checkpoint>,
    },
    /// Result of [`TransferCommand::Piece`].
    Piece(PieceEvent),
    /// A command for a received checkpoint has failed, because the disk is full or file descriptors ran out.
    NoRoom {
        /// The checkpoint's index.
        index: Index,
        /// The reason.
        error: CheckpointError,
    },
    /// [`TransferCommand::InstallPart`] has installed the checkpoint, but had no room to load it.
    Checked(Box<Checked>),
    /// [`TransferCommand::Load`] has failed. The node must stop, because it has no keys.
    Unreadable(InstallError),
    /// The checkpoint is installed and loaded.
    Installed(Box<Installed>),
    /// [`TransferCommand::InstallPart`] has found a damaged checkpoint, and removed it.
    Damaged {
        /// The checkpoint's index.
        index: Index,
        /// The damage.
        error: InstallError,
    },
    /// [`TransferCommand::RemoveOlder`] has durably removed all checkpoints before `newest`.
    OlderRemoved {
        /// The index of the newest checkpoint.
        newest: Index,
    },
    /// [`TransferCommand::RemoveOlder`] has failed, for example because file descriptors ran out. Another
    /// attempt may succeed.
    OlderKept,
    /// [`TransferCommand::RemoveOlder`] has found that the newest checkpoint is damaged.
    OlderNeeded,
    /// The disk has failed. The node must stop, because it no longer knows what the disk holds.
    Failed(CheckpointError),
}

/// A received checkpoint that is durable and loaded.
#[derive(Debug)]
pub struct Installed {
    /// The header of the checkpoint.
    pub header: CheckpointHeader,
    /// The size and the hash of the checkpoint.
    pub info: CheckpointInfo,
    /// The data of the checkpoint.
    pub store: Store,
}

/// The directory of checkpoints, and the files that are being sent.
#[derive(Debug)]
pub(crate) struct TransferWorker {
    disk: Arc<dyn Disk>,
    directory: PathBuf,
    outgoing: Mutex<BTreeMap<NodeId, Arc<Outgoing>>>,
    changes: Mutex<Changes>,
    ended: Condvar,
    /// See [`pace_verification`](Self::pace_verification).
    urgent_bytes: AtomicU64,
}

/// The changes to files that are under way.
#[derive(Debug, Default)]
struct Changes {
    under_way: usize,
    /// Whether the worker was stopped. It then begins no further change.
    is_stopped: bool,
}

/// A change to files that is under way. Dropping this value marks the change as ended.
struct ChangeGuard<'a>(&'a TransferWorker);

impl Drop for ChangeGuard<'_> {
    fn drop(&mut self) {
        self.0.changes().under_way -= 1;
        self.0.ended.notify_all();
    }
}

impl TransferWorker {
    /// Creates a worker for the directory that holds the checkpoints.
    pub(crate) fn new(disk: Arc<dyn Disk>, directory: PathBuf) -> Self {
        let outgoing = Mutex::default();
        let changes = Mutex::default();
        let ended = Condvar::new();
        Self { disk, directory, outgoing, changes, ended, urgent_bytes: u64::MAX.into() }
    }

    /// Carries out [`Effects::pace_verification`](super::Effects::pace_verification). Before the first call, the rate
    /// has no limit.
    pub(crate) fn pace_verification(&self, urgent_bytes: u64) {
        self.urgent_bytes.store(urgent_bytes, Ordering::Relaxed);
    }

    /// Allows no further changes to files, and waits up to `patience` for those under way. Returns whether
    /// they have all ended.
    pub(crate) fn stop(&self, patience: Duration) -> bool {
        let mut changes = self.changes();
        changes.is_stopped = true;
        self.pace_verification(u64::MAX); // Its thread must not keep a file open for long after the stop.
        let ended = self.ended.wait_timeout_while(changes, patience, |changes| changes.under_way > 0);
        ended.expect("no thread panics while it holds the lock").0.under_way == 0
    }

    /// Carries out a command, which may take as long as reading or writing a whole checkpoint. Returns no
    /// event if a [stop](Self::stop) has prevented the command.
    pub(crate) fn carry_out(&self, command: TransferCommand) -> Option<TransferEvent> {
        let (disk, directory) = (&*self.disk, &*self.directory);
        Some(match command {
            TransferCommand::Open { to, at_least, verify } => {
                TransferEvent::Opened { to, checkpoint: self.open(to.node, at_least, verify) }
            }
            TransferCommand::Piece(PieceCommand::Read { to, index, offset, bytes_max }) => {
                let bytes = self.read(to.node, index, offset, bytes_max);
                TransferEvent::Piece(PieceEvent::Read { to, index, offset, bytes })
            }
            TransferCommand::Close(to) => {
                // The file is closed after the lock is released. Closing a file that was removed from the
                // disk may take a while.
                let closed = self.outgoing().remove(&to);
                drop(closed);
                return None;
            }
            TransferCommand::Piece(PieceCommand::OpenPart { index, total_bytes }) => {
                let _change = self.change()?;
                stored(index, part::open(disk, directory, index, total_bytes))
            }
            TransferCommand::Piece(PieceCommand::StorePart { index, offset, bytes }) => {
                let _change = self.change()?;
                let end = offset + bytes.len() as u64;
                stored(index, part::store(disk, directory, index, offset, &bytes).map(|()| end))
            }
            TransferCommand::InstallPart { index, owner, has_room } => {
                self.install(index, owner, has_room)?
            }
            TransferCommand::Load(both) => {
                let (old, checked) = *both;
                drop(old);
                load(checked).unwrap_or_else(TransferEvent::Unreadable)
            }
            TransferCommand::RemoveOlder { newest, applied } => self.remove_older(newest, applied)?,
        })
    }

    fn open(&self, to: NodeId, at_least: Index, verify: bool) -> Option<Checkpoint> {
        let found = Outgoing::open_newest(&*self.disk, &self.directory, at_least, verify);
        let found = found.unwrap_or_else(|error| {
            tracing::error!("cannot send a checkpoint to node {to} now, trying again: {error}");
            None
        });
        let checkpoint = found.as_ref().map(|found| Checkpoint { index: found.index, bytes: found.bytes });
        let closed = match found {
            Some(found) => self.outgoing().insert(to, Arc::new(found)),
            None => self.outgoing().remove(&to),
        };
        drop(closed);
        checkpoint
    }

    fn read(&self, to: NodeId, index: Index, offset: u64, bytes_max: usize) -> Option<Bytes> {
        let outgoing = self.outgoing().get(&to).filter(|outgoing| outgoing.index == index).cloned()?;
        match outgoing.read(offset, bytes_max) {
            Ok(bytes) => Some(bytes),
            Err(error) => {
                tracing::error!(
                    "cannot read checkpoint {index} to send it to node {to}, so check this node's disk: \
                     {error}"
                );
                None
            }
        }
    }

    fn install(&self, index: Index, owner: Owner, has_room: bool) -> Option<TransferEvent> {
        let (disk, directory) = (&*self.disk, &*self.directory);
        let loaded = Checked::open(disk, directory, index, owner).and_then(|checked| match has_room {
            true => load(checked),
            false => Ok(TransferEvent::Checked(checked.into())),
        });
        let _change = self.change()?;
        let installed = loaded.and_then(|loaded| {
            part::install(disk, directory, index)?;
            Ok(loaded)
        });
        Some(match installed {
            Ok(event) => event,
            Err(error @ InstallError::Damaged { .. }) => match part::discard(disk, directory, index) {
                Ok(()) => TransferEvent::Damaged { index, error },
                Err(error) => TransferEvent::Failed(error),
            },
            Err(InstallError::Checkpoint(error)) => not_done(index, error),
        })
    }

    fn remove_older(&self, newest: Index, applied: Index) -> Option<TransferEvent> {
        let (disk, directory) = (&*self.disk, &*self.directory);
        let not_removed = |error: CheckpointError| match error.is_no_room() {
            true => TransferEvent::OlderKept,
            false => TransferEvent::Failed(error),
        };
        let change = self.change()?;
        if let Err(error) = checkpoint::remove_parts(disk, directory, |index| index <= applied) {
            return Some(not_removed(error));
        }
        drop(change); // A stop need not wait for the check below, which only reads.
        if newest == 0 {
            return None;
        }
        let path = checkpoint::path(directory, newest);
        let mut verified = self.verify(&path, newest);
        if matches!(&verified, Err(Damage::Unreadable(error)) if is_unreadable(error)) {
            verified = self.verify(&path, newest); // The error may have been temporary.
        }
        match verified {
            Ok(_) => {}
            // If the file does not exist, a checkpoint from the leader may have replaced it.
            Err(Damage::Unreadable(error)) if is_shortage(&error) || error.kind() == ErrorKind::NotFound => {
                return Some(TransferEvent::OlderKept);
            }
            Err(damage) => {
                tracing::error!(
                    "this node does not remove its older checkpoint to free disk space, because \
                     the newest one is damaged: check the disk, and free some space or restart the node, which removes \
                     the damaged file ({}: {damage})",
                    path.display()
                );
                return Some(TransferEvent::OlderNeeded);
            }
        }
        let _change = self.change()?;
        let removed = checkpoint::remove_before(disk, directory, newest);
        Some(removed.map_or_else(not_removed, |()| TransferEvent::OlderRemoved { newest }))
    }

    fn verify(&self, path: &Path, index: Index) -> Result<(CheckpointHeader, CheckpointInfo), Damage> {
        let mut pace = Pace::new(Instant::now());
        checkpoint::verify_on_device(&*self.disk.open_read(path)?, index, |position| {
            thread::sleep(pace.pause(position, self.urgent_bytes.load(Ordering::Relaxed), Instant::now()));
        })
    }

    /// Begins a change to files. Returns `None` if the worker was stopped.
    fn change(&self) -> Option<ChangeGuard<'_>> {
        let mut changes = self.changes();
        if changes.is_stopped {
            return None;
        }
        changes.under_way += 1;
        Some(ChangeGuard(self))
    }

    fn changes(&self) -> MutexGuard<'_, Changes> {
        self.changes.lock().expect("no thread panics while it holds the lock")
    }

    fn outgoing(&self) -> MutexGuard<'_, BTreeMap<NodeId, Arc<Outgoing>>> {
        self.outgoing.lock().expect("no thread panics while it holds the lock")
    }
}

fn load(checked: Checked) -> Result<TransferEvent, InstallError> {
    let mut store = Store::default();
    checked.load(|item| item.restore(&mut store))?;
    store.restored(checked.header.index);
    Ok(TransferEvent::Installed(Box::new(Installed { header: checked.header, info: checked.info, store })))
}

fn stored(index: Index, done: Result<u64, CheckpointError>) -> TransferEvent {
    match done {
        Ok(bytes) => TransferEvent::Piece(PieceEvent::Stored { index, bytes }),
        Err(error) => not_done(index, error),
    }
}

/// The event for a failed command. If only space was missing, the command can be repeated later.
fn not_done(index: Index, error: CheckpointError) -> TransferEvent {
    match error.is_no_room() {
        true => TransferEvent::NoRoom { index, error },
        false => TransferEvent::Failed(error),
    }
}

#[cfg(test)]
mod tests;
