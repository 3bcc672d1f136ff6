//! Recovers a node's state from its data directory: the lock, the identity, the vote, the newest valid
//! checkpoint, and the log after that checkpoint.
//!
//! Entries that are known to be committed are applied at once. Later entries may be uncommitted. They wait
//! until a leader commits them (R17).
//!
//! If no checkpoint is whole, a log that begins with entry 1 and has their entries as committed takes their place.
//! A start reads the newest checkpoint and the later segments once. The log verifies its older segments later.
//! After a crash during a transfer, the log may end before the checkpoint or differ from
//! it, and then begins again after it. The vote, and all of the log that no mark covers, are written again before
//! they count (R18). A vote that is older than the last entry is refused (R5).
//!
//! - `base`: loads the checkpoint from which the node starts.
//! - `expected_log`: what the log must contain.
//! - `log_opener`: opens the log so that it continues the checkpoint.
//! - `origin`: raises the index at which a restored directory begins.
//! - `replay`: reads the log back into memory.
//! - `report` and `error`: what the operator is told.

mod base;
mod error;
mod expected_log;
mod log_opener;
mod origin;
mod replay;
mod report;

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use quorate_protocol::extension::Timestamp;
use quorate_protocol::{ClusterId, Durability, Incarnation, Index, Term};

use super::checkpoints::Checkpoints;
use super::checksum::Checksum;
use crate::node::settings::NodeSettings;
use crate::replica::{Membership, Recovered};
use crate::storage::checkpoint;
use crate::storage::directory::{
    self, BootId, DataDirectory, DirectoryError, DirectoryLock, DirectorySettings, Identity, Mark, VoteFile,
};
use crate::storage::disk::Disk;
use crate::storage::log::{Log, LogReader, LogSettings};
use crate::storage::store::Store;
use base::Base;
use log_opener::LogOpener;
use replay::Replay;

pub use error::RecoveryError;
pub(crate) use expected_log::{Evidence, can_be_repaired, must_have_log, must_reach_checkpoint};
pub(crate) use origin::raise_origin;

/// An open data directory.
pub struct Opened {
    /// The lock on the data directory. It must be held as long as the directory is used.
    pub lock: DirectoryLock,
    /// The file that stores the promised term and the vote.
    pub vote: VoteFile,
    /// The log, for appending.
    pub log: Log,
    /// The state from which the node starts.
    pub state: State,
}

/// The state from which a node starts.
pub struct State {
    /// The directory's identity.
    pub identity: Identity,
    /// Reads entries from the log.
    pub reader: LogReader,
    /// The keys and values, with all entries applied that are known to be committed.
    pub store: Store,
    /// The state from which the replica starts.
    pub recovered: Recovered,
    /// The running checksum of the applied entries.
    pub(super) checksum: Checksum,
    /// The newest two checkpoints, and how many bytes of entries follow them.
    pub(super) checkpoints: Checkpoints,
    /// The clusters that this one has taken over from.
    pub(in crate::node) predecessors: Vec<ClusterId>,
    /// Why the node stays out of service, if it does.
    pub(in crate::node) mark: Option<Mark>,
    /// The last time in the entries after the checkpoint; 0 if they have none.
    pub(in crate::node) last_time: Timestamp,
}

/// Opens a node's data directory, and creates it if it does not exist. A new directory gets the incarnation
/// `fresh`. The durability of the log comes from `settings`. From `node`, only the checkpoint interval and
/// the size of the watch history are used. `boot` identifies the machine's current boot.
///
/// If the log is damaged and other replicas can replace the lost entries, the damaged log is moved aside
/// (R19). The node then continues after its checkpoint, and gets the entries from the others. If the others
/// cannot replace the lost entries, this returns an error. A log that is missing, or whose end is missing,
/// also counts as damaged. Data counts as damaged only if a second attempt to open the directory finds the
/// same damage.
pub fn open(
    disk: &Arc<dyn Disk>,
    path: &Path,
    settings: &DirectorySettings,
    fresh: Incarnation,
    log: LogSettings,
    node: &NodeSettings,
    boot: Option<BootId>,
) -> Result<Opened, RecoveryError> {
    let log = LogSettings { may_be_absent: false, ..log };
    let start = Start { disk, path, settings, fresh, log, node, boot };
    match start.open_confirming_damage() {
        Err(error) if error.is_of_the_data() => start.repair(error),
        opened => opened,
    }
}

/// The arguments of [`open`].
#[derive(Clone, Copy)]
struct Start<'a> {
    disk: &'a Arc<dyn Disk>,
    path: &'a Path,
    settings: &'a DirectorySettings,
    fresh: Incarnation,
    log: LogSettings,
    node: &'a NodeSettings,
    boot: Option<BootId>,
}

impl Start<'_> {
    /// Opens the directory. Reports damaged data only if a second attempt finds the same damage.
    fn open_confirming_damage(&self) -> Result<Opened, RecoveryError> {
        let first = match self.open_all() {
            Err(error) if error.is_of_the_data() => error.damage(),
            opened => return opened,
        };
        // If a disk was detached for a moment, its files look damaged. If it is still detached, the second
        // attempt fails when it writes the vote, before it reads the log.
        tracing::warn!("{first}: reading everything again, because the error may be temporary");
        let opened = self.open_all();
        if let Err(second) = &opened
            && second.is_of_the_data()
            && second.damage() != first
        {
            // Permanent damage looks the same at every attempt. If there is any, the next start will find it
            // twice, and the node will handle it then.
            let what = format!(
                "two attempts found different damage, so the disk may be failing: start the node again \
                 ({first}; {})",
                second.damage()
            );
            let source = io::Error::other(what);
            return Err(DirectoryError::Io { doing: "read", path: self.path.to_owned(), source }.into());
        }
        opened
    }

    /// Continues with an empty log if only the log is damaged, and the other replicas can replace it (R19).
    /// Otherwise returns `error` with advice.
    fn repair(&self, error: RecoveryError) -> Result<Opened, RecoveryError> {
        let (disk, path) = (&**self.disk, self.path);
        let identity = Identity::load(disk, path)?.into_formed();
        let stored = directory::load_members(disk, path)?;
        let quorums = identity.current_quorums(stored.as_ref());
        let is_repaired = identity.formed && can_be_repaired(identity.leadership, quorums);
        if !error.is_of_the_log() || !is_repaired {
            return Err(error.advised(&identity, quorums));
        }
        let directory = self.open_directory()?;
        tracing::error!(
            "{}. This node moves the log to the directory 'damaged', and the other nodes send its entries \
             again: check the disk",
            error.damage()
        );
        directory::set_log_aside(disk, path, directory.vote.hard_state().term)?;
        drop(directory);
        let begun_anew = LogSettings { may_be_absent: true, ..self.log };
        Self { log: begun_anew, ..*self }.open_all()
    }

    /// Makes one attempt to recover everything.
    fn open_all(&self) -> Result<Opened, RecoveryError> {
        let (disk, path) = (&**self.disk, self.path);
        let began = Instant::now();
        let directory = self.open_directory()?;
        report::damaged_vote(&directory);
        origin::finish_rise(self.disk, &directory, self.log)?;

        let (base, mut store) = Base::load(disk, &directory)?;
        store.keep_history(self.node.watch_history_bytes);

        // A cluster that began with one replica has formed at its first start, but its identity file does not
        // say so. `into_formed` adds this replica as the first member. The log may have added others since.
        let identity = directory.identity.clone().into_formed();
        let held = directory::load_held(disk, path)?;
        let mark = Mark::load(disk, path)?;
        let has_withdrawn = mark.is_some();
        let noted = directory::load_members(disk, path)?;
        let members = Membership::of_checkpoint(base.members(&identity), base.index(), noted.as_ref());
        let interval_bytes = self.node.checkpoint_interval_bytes;
        let mut checkpoints = Checkpoints::new(interval_bytes, base.index(), store.bytes());
        checkpoints.members = base.members(&identity);
        let marks = if base.index() > 0 { directory::load_checksum(disk, path) } else { [].into() };
        let checksum = Checksum::resume(base.index(), marks);
        let mut replay = Replay::new(&base, store, members, checksum, checkpoints);

        let opener = LogOpener::new(self.disk, &directory, &identity, &base, held, self.log)?;
        let (log, recovery, older) = opener.open(|entries| replay.apply_committed(entries))?;
        base.remove_skipped(disk, &directory)?;
        let bytes = |index| disk.open_read(&checkpoint::path(&directory.checkpoint(), index))?.length();
        replay.checkpoints.found(older.unwrap_or(0), |index| bytes(index).unwrap_or(0));
        let reader = log.reader();
        replay.read_tail(&reader)?;
        replay.check_vote(directory.vote.hard_state().term)?;

        self.reconcile_members(&mut replay.members, noted.as_ref(), held, recovery.last)?;

        report::recovered(&directory, base.index(), recovery, &replay, began);
        if directory.identity.durability == Durability::Os {
            directory::begin_run(disk, path, self.boot)?;
        }
        let Replay { store, terms, members, tail, applied, checksum, checkpoints, last_time, .. } = replay;
        let DataDirectory { vote, lock, .. } = directory;
        let hard_state = vote.hard_state();
        let led = vote.led();
        let led_since = vote.led_since();
        let recovered =
            Recovered { hard_state, led, led_since, terms, members, held, applied, tail, has_withdrawn };
        let predecessors =
            identity.origin.and_then(|_| directory::load_predecessors(disk, path)).unwrap_or_default();
        let state = State {
            identity,
            reader,
            store,
            recovered,
            checksum,
            checkpoints,
            predecessors,
            mark,
            last_time,
        };
        Ok(Opened { lock, vote, log, state })
    }

    fn open_directory(&self) -> Result<DataDirectory, DirectoryError> {
        DataDirectory::open(&**self.disk, self.path, self.settings, self.fresh, self.boot)
    }

    /// Makes two lists of the members agree: `members` comes from the checkpoint and the log, and `noted`
    /// from the files that list the members. `last` is the last entry of the log.
    fn reconcile_members(
        &self,
        members: &mut Membership,
        noted: Option<&Membership>,
        held: Option<(Term, Index)>,
        last: Index,
    ) -> Result<(), DirectoryError> {
        if let Some((_, index)) = held {
            report::unrepaired_log(last, index);
            members.add_lost(noted.unwrap_or(&Membership::default()), last);
        }
        // The members are also stored in files of their own. If the node was killed while it installed a
        // checkpoint from its leader, these files are older than the checkpoint. They must be correct,
        // because they decide whether other replicas can replace a damaged log.
        let members = if members.is_configured() { Some(&*members) } else { noted };
        note_members_again(&**self.disk, self.path, members)
    }
}

/// Rewrites the file that lists the members, so that its content is durable (R18). If the file is missing, it
/// is created now, so that a later admission needs no room for a new file.
fn note_members_again(
    disk: &dyn Disk,
    directory: &Path,
    members: Option<&Membership>,
) -> Result<(), DirectoryError> {
    match directory::store_members(disk, directory, members.unwrap_or(&Membership::default())) {
        Err(error) if error.is_shortage() => {
            tracing::warn!(
                "cannot store the list of members ({error}). Free some disk space, memory or file \
                 descriptors. Otherwise this node will stop when the members change"
            );
            Ok(())
        }
        noted => noted,
    }
}

#[cfg(test)]
mod tests;
