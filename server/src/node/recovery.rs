//! Recovers a node's state from its data directory: the lock, the identity, the vote, the newest valid
//! checkpoint, and the log after that checkpoint.
//!
//! Entries that are known to be committed are applied at once. Later entries may be uncommitted. They wait
//! until a leader commits them (R17).

mod expected_log;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use quorate_protocol::entry::{self, Entry};
use quorate_protocol::{Durability, Incarnation, Index, Leadership, Quorums, Term, limits};
use thiserror::Error;

use super::NodeSettings;
use super::checkpoints::{Checkpoints, members_at};
use crate::checkpoint::{self, CheckpointError, CheckpointHeader, Loaded, Owner, Skipped, part};
use crate::directory::{
    self, BootId, DataDirectory, DirectoryError, DirectoryErrorKind, DirectoryLock, DirectorySettings,
    Identity, VoteFile,
};
use crate::disk::Disk;
use crate::log::inspect::has_committed_from_first;
use crate::log::{Log, LogError, LogReader, LogSettings, ReadError, Recovery, TornTail};
use crate::mutant::{Mutant, is_on};
use crate::replica::{Membership, Recovered, Tail, Terms};
use crate::store::{AHEAD, Decoded, Store};

pub(crate) use expected_log::{Evidence, can_be_repaired, must_have_log, must_reach_checkpoint};

/// Bytes of log read at a time during replay.
const READ_BYTES: usize = 4 << 20;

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
    /// The newest two checkpoints, and how many bytes of entries follow them.
    pub(super) checkpoints: Checkpoints,
}

/// Why a data directory cannot be used.
#[derive(Debug, Error)]
pub enum RecoveryError {
    /// The lock, the identity or the vote cannot be used.
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    /// The checkpoints cannot be used.
    #[error(transparent)]
    Checkpoint(#[from] CheckpointError),
    /// The log cannot be opened.
    #[error(transparent)]
    Log(#[from] LogError),
    /// The log cannot be read back.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// Entries between the checkpoint and the log are missing.
    #[error(
        "entries {} to {} are missing: they are neither in an intact checkpoint nor in the log {directory}",
        checkpoint + 1,
        first - 1
    )]
    Gap {
        /// The log's directory.
        directory: PathBuf,
        /// The first entry in the log.
        first: Index,
        /// The last entry in the checkpoint.
        checkpoint: Index,
    },
    /// The vote is from a lower term than the last entry of the log or the checkpoint (R5).
    #[error(
        "the vote files are out of date: they end with term {promised}, but this node has entries of term \
         {last}. Put back the current vote files. If they are lost, start this node with an empty directory"
    )]
    OldVote {
        /// The promised term.
        promised: Term,
        /// The term of the last entry in the log or the checkpoint.
        last: Term,
    },
    /// Data of this node is damaged. Other replicas may still have it.
    #[error("{error}; {advice}")]
    Lost {
        /// The damage.
        error: Box<RecoveryError>,
        /// What the operator can do.
        advice: String,
    },
    /// An entry in the log cannot be decoded.
    #[error("entry {index} in the log cannot be read: {reason}")]
    Entry {
        /// The index that the entry should have.
        index: Index,
        /// What is wrong with the entry.
        reason: String,
    },
}

impl RecoveryError {
    /// Whether data is damaged, so that the operator has to restore it.
    pub fn is_damage(&self) -> bool {
        self.kind() == DirectoryErrorKind::Damaged
    }

    /// Whether only the log is damaged.
    fn is_of_the_log(&self) -> bool {
        matches!(
            self,
            Self::Log(LogError::Damaged { .. } | LogError::Missing { .. })
                | Self::Read(ReadError::Damaged { .. })
                | Self::Gap { .. }
                | Self::Entry { .. }
        )
    }

    /// Whether the log or all checkpoints are damaged.
    fn is_of_the_data(&self) -> bool {
        use CheckpointError::{AllDamaged, Changed};
        self.is_of_the_log() || matches!(self, Self::Checkpoint(AllDamaged(_) | Changed { .. }))
    }

    /// Describes the damage without advice. An error about a missing file tells the operator to put it back,
    /// which is wrong advice if the node repairs its log.
    fn damage(&self) -> String {
        match self {
            Self::Log(LogError::Missing { file, what }) => format!("{}: {what}", file.display()),
            other => other.to_string(),
        }
    }

    /// Adds advice for the operator to an error about damaged data. `quorums` are the
    /// [current](Identity::current_quorums) ones.
    fn advised(self, identity: &Identity, quorums: Quorums) -> Self {
        let node = identity.node;
        let advice = match quorums.replicas() == 1 || identity.leadership == Leadership::Configured(node) {
            true => {
                "if this cannot be repaired, restore a backup as a new cluster ('quorate-server restore'), \
                 because no other node is sure to have this data"
                    .into()
            }
            false => format!(
                "if this cannot be repaired, but another node leads, start this one with an empty directory, \
                 and run 'quorate admit {node}' once it has caught up; if no node leads, restore a backup as a \
                 new cluster ('quorate-server restore')"
            ),
        };
        Self::Lost { error: Box::new(self), advice }
    }

    /// The kind of the error, from which the program's exit code follows.
    pub fn kind(&self) -> DirectoryErrorKind {
        use DirectoryErrorKind::{Damaged, Failed, NotForUs};
        match self {
            Self::Directory(error) => error.kind(),
            Self::Lost { error, .. } => error.kind(),
            Self::Checkpoint(CheckpointError::AllDamaged(_) | CheckpointError::Changed { .. })
            | Self::Log(LogError::Damaged { .. } | LogError::Missing { .. })
            | Self::Read(ReadError::Damaged { .. })
            | Self::Gap { .. }
            | Self::OldVote { .. }
            | Self::Entry { .. } => Damaged,
            Self::Checkpoint(CheckpointError::OtherVersion { .. } | CheckpointError::OtherCluster { .. })
            | Self::Log(LogError::Version { .. }) => NotForUs,
            Self::Checkpoint(_) | Self::Log(_) | Self::Read(_) => Failed,
        }
    }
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
    let whole = LogSettings { may_be_absent: false, ..log };
    let mut opened = open_whole(disk, path, settings, fresh, whole, node, boot);
    if let Err(error) = &opened
        && error.is_of_the_data()
    {
        // If a disk was detached for a moment, its files look damaged. If it is still detached, the second
        // attempt fails when it writes the vote, before it reads the log.
        let first = error.damage();
        tracing::warn!("{first}: reading everything again, because the error may be temporary");
        opened = open_whole(disk, path, settings, fresh, whole, node, boot);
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
            return Err(DirectoryError::Io { doing: "read", path: path.to_owned(), source }.into());
        }
    }
    let error = match opened {
        Err(error) if error.is_of_the_data() => error,
        opened => return opened,
    };
    let identity = Identity::load(&**disk, path)?.into_formed();
    let stored = directory::load_members(&**disk, path)?;
    let quorums = identity.current_quorums(stored.as_ref());
    let is_repaired = identity.formed && can_be_repaired(identity.leadership, quorums);
    if !error.is_of_the_log() || !is_repaired {
        return Err(error.advised(&identity, quorums));
    }
    let directory = DataDirectory::open(&**disk, path, settings, fresh, boot)?;
    tracing::error!(
        "{}. This node moves the log to 'damaged', and the other replicas send its entries again: check the \
         disk",
        error.damage()
    );
    directory::set_log_aside(&**disk, path, directory.vote.promise().term)?;
    drop(directory);
    let begun_anew = LogSettings { may_be_absent: true, ..log };
    open_whole(disk, path, settings, fresh, begun_anew, node, boot)
}

fn open_whole(
    disk: &Arc<dyn Disk>,
    path: &Path,
    settings: &DirectorySettings,
    fresh: Incarnation,
    log: LogSettings,
    node: &NodeSettings,
    boot: Option<BootId>,
) -> Result<Opened, RecoveryError> {
    let began = Instant::now();
    let directory = DataDirectory::open(&**disk, path, settings, fresh, boot)?;
    if let Some(damaged) = &directory.damaged_vote {
        tracing::warn!(
            "one of the two copies of this node's term and vote was damaged, and was replaced by the other: \
             {damaged}. This is normal after a power cut; otherwise check the disk"
        );
    }
    let mut store = Store::default();
    let owner = Owner { cluster: directory.identity.cluster_id(), origin: directory.identity.origin };
    install_received(&**disk, &directory.checkpoint(), owner)?;
    let (loaded, skipped) = load_checkpoint(&**disk, &directory, owner, &mut store)?;
    let (base, terms) = match &loaded {
        Some(Loaded { header, .. }) => (header.index, Terms::from_starts(header.terms.clone(), header.index)),
        None => (0, Terms::default()),
    };
    store.restored(base);
    store.keep_history(node.watch_history_bytes);
    // A cluster that began with one replica has formed at its first start, but its identity file does not say
    // so. `into_formed` adds this replica as the first member. The log may have added others since.
    let identity = directory.identity.clone().into_formed();
    let held = directory::load_held(&**disk, path)?;
    // The log must contain all entries after the older of the two checkpoints. The node can then start from
    // the older one if the newest is damaged. If there is no usable older checkpoint, the log needs only the
    // entries after the newest one.
    let mut older = match skipped.is_empty() {
        true => older_checkpoint(&**disk, &directory.checkpoint(), base)?,
        false => None,
    };
    let evidence = Evidence {
        newest: loaded.as_ref().map(|loaded| &loaded.header),
        has_older: older.is_some(),
        vote: Some(directory.vote.stored()),
        held,
    };
    let settings = LogSettings {
        durability: identity.durability,
        may_lag_base: !must_reach_checkpoint(&identity, &evidence),
        may_be_absent: log.may_be_absent
            || !must_have_log(&directory.identity, directory.vote.promise().term),
        ..log
    };
    // Only the newest two checkpoints are useful. A crash or a failed removal may have left older ones, but
    // the log may lack the entries after them.
    let reach = older.unwrap_or(base);
    checkpoint::remove_before(&**disk, &directory.checkpoint(), reach)?;
    let open_log = |reach| Log::open_reaching(disk.clone(), directory.log(), settings, reach, base);
    let mut opened = open_log(reach);
    if older.is_some() && matches!(opened, Err(LogError::Damaged { .. })) {
        opened = open_log(reach); // The error may be temporary.
    }
    let (mut log, mut recovery) = match opened {
        Err(LogError::Damaged { .. }) if older.is_some() => {
            // The newest checkpoint may contain all damaged entries. Only the older checkpoint needs them in
            // the log, so the node gives up the older one.
            let opened = open_log(base)?;
            checkpoint::remove_before(&**disk, &directory.checkpoint(), base)?;
            older = None;
            opened
        }
        opened => opened?,
    };
    if recovery.last < base {
        tracing::warn!(
            last = recovery.last,
            checkpoint = base,
            "the log ends before the newest checkpoint, so this node continues from the checkpoint with a \
             new log. This is normal after a crash. Only if the quorum is 1 and this node was the last leader, \
             it may have lost acknowledged writes"
        );
        drop(log);
        // The older checkpoint is useless now, because the log lacks the entries after it. It must be removed
        // before the new log begins. Otherwise the next start would report these entries as lost.
        checkpoint::remove_before(&**disk, &directory.checkpoint(), base)?;
        older = None;
        let before = recovery;
        (log, recovery) = open_log(base)?;
        recovery.torn = before.torn;
        recovery.segments_removed += before.segments_removed;
    }
    if let Some(Loaded { header, .. }) = &loaded
        && differs_at(&log.reader(), header)?
    {
        if !settings.may_lag_base || recovery.committed > base {
            let what = format!("entry {base} differs from the last entry of the checkpoint");
            return Err(LogError::Damaged { file: directory.log(), offset: 0, what }.into());
        }
        tracing::warn!(
            last = recovery.last,
            checkpoint = base,
            "the log has uncommitted entries that the newest checkpoint replaces, so this node continues \
             from the checkpoint with a new log. This is normal after a crash while the node was catching up"
        );
        checkpoint::remove_before(&**disk, &directory.checkpoint(), base)?;
        older = None;
        begin_anew(&mut log, base)?;
        (recovery.first, recovery.last, recovery.committed) = (base + 1, base, base);
    }
    if recovery.first > base + 1 {
        let (directory, first) = (directory.log(), recovery.first);
        return Err(RecoveryError::Gap { directory, first, checkpoint: base });
    }
    let reassurance = if loaded.is_some() {
        "No data is lost: an older checkpoint and the log contain everything"
    } else {
        "No data is lost: the log contains everything"
    };
    for skipped in &skipped {
        tracing::error!("a checkpoint is damaged, so check the disk: {skipped}. {reassurance}");
    }
    if loaded.is_some() || !skipped.is_empty() {
        checkpoint::remove_skipped(&**disk, &directory.checkpoint(), &skipped)?;
    }
    let reader = log.reader();
    let noted = directory::load_members(&**disk, path)?;
    let members = match &loaded {
        Some(Loaded { header, .. }) => members_at(header, &identity),
        None => identity.membership(),
    };
    let mut replay = Replay {
        store,
        terms,
        members: Membership::of_checkpoint(members, base, noted.as_ref()),
        tail: Tail::default(),
        applied: base,
        committed: recovery.committed,
        checkpoints: Checkpoints::new(node.checkpoint_interval_bytes, base, older.unwrap_or(0)),
    };
    let from = if is_on(Mutant::ReplayFromCheckpoint) { base.saturating_sub(1) } else { base };
    replay.read(&reader, from, recovery.last)?;

    let (promised, last) = (directory.vote.promise().term, replay.terms.last_term());
    if promised < last {
        return Err(RecoveryError::OldVote { promised, last });
    }
    if let Some((_, index)) = held {
        let until = match index {
            Index::MAX => String::new(), // It is unknown where the log ended.
            index => format!(" up to entry {index}"),
        };
        tracing::warn!(
            last = recovery.last,
            "this node's log was damaged, and is not repaired yet: the other replicas send the missing \
             entries{until}"
        );
        replay.members.add_lost(noted.as_ref().unwrap_or(&Membership::default()), recovery.last);
    }
    // The members are also stored in files of their own. If the node was killed while it installed a
    // checkpoint from its leader, these files are older than the checkpoint. They must be correct, because
    // they decide whether other replicas can replace a damaged log.
    let members = if replay.members.is_configured() { Some(&replay.members) } else { noted.as_ref() };
    note_members_again(&**disk, path, members)?;
    if let Some(TornTail { file, offset, bytes }) = &recovery.torn {
        tracing::warn!(
            file = %file.display(), offset, bytes,
            "removed an incomplete write from the end of the log: this is normal after a crash, and this \
             node had not acknowledged the write"
        );
    }
    let Recovery { first, last, committed, mark, rewritten_bytes, segments_removed, .. } = recovery;
    // This line mentions no damage, because anything damaged or incomplete was logged earlier.
    tracing::info!(
        node = %directory.identity.node, term = directory.vote.promise().term, checkpoint = base,
        log_first = first, log_last = last, rewritten_bytes,
        milliseconds = began.elapsed().as_millis() as u64,
        "this node has recovered its data from the disk, as at every start: {} keys, with all changes up to \
         log entry {}. It has written the last 'rewritten_bytes' of its log again, to make them durable",
        replay.store.keys(),
        replay.applied
    );
    tracing::debug!(
        mark,
        committed,
        segments_removed,
        "before this start, the log recorded its entries up to 'mark' as durable, and up to 'committed' as \
         committed"
    );
    if directory.identity.durability == Durability::Os {
        directory::begin_run(&**disk, path, boot)?;
    }
    let Replay { store, terms, members, tail, applied, checkpoints, .. } = replay;
    let DataDirectory { vote, lock, .. } = directory;
    let (promise, led, led_since) = (vote.promise(), vote.led(), vote.led_since());
    let recovered = Recovered { promise, led, led_since, terms, members, held, applied, tail };
    let state = State { identity, reader, store, recovered, checkpoints };
    Ok(Opened { lock, vote, log, state })
}

/// Loads the newest intact checkpoint into `store`. Also returns the damaged ones that are newer. If all
/// checkpoints are damaged, the node can still start from its log alone, provided that the log has all their
/// entries. The log keeps these entries until the second checkpoint is written.
fn load_checkpoint(
    disk: &dyn Disk,
    directory: &DataDirectory,
    owner: Owner,
    store: &mut Store,
) -> Result<(Option<Loaded>, Vec<Skipped>), CheckpointError> {
    match checkpoint::load_newest(disk, &directory.checkpoint(), owner, |item| item.restore(store)) {
        Ok(mut loaded) => {
            let skipped = loaded.as_mut().map(|loaded| std::mem::take(&mut loaded.skipped));
            Ok((loaded, skipped.unwrap_or_default()))
        }
        Err(CheckpointError::AllDamaged(skipped))
            if has_committed_from_first(disk, &directory.log(), skipped[0].index) =>
        {
            Ok((None, skipped))
        }
        Err(error) => Err(error),
    }
}

/// Installs a checkpoint that the leader had sent completely before this node stopped. This happens before
/// the node loads its own checkpoint. Otherwise two stores would be in memory at once, and the node could run
/// out of memory at every start.
fn install_received(disk: &dyn Disk, directory: &Path, owner: Owner) -> Result<(), CheckpointError> {
    match part::install_if_whole(disk, directory, owner) {
        Ok(None) => {}
        Ok(Some(index)) => tracing::info!(index, "installed the checkpoint that the leader had sent"),
        Err(error) if error.is_no_room() => {
            tracing::warn!(
                "no room to install the checkpoint that the leader had sent: free some disk space ({error})"
            );
        }
        Err(error) => return Err(error),
    }
    Ok(())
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
                "no room to store the list of members: free some disk space, or this node stops when the \
                 members change ({error})"
            );
            Ok(())
        }
        noted => noted,
    }
}

/// The state while the log is read back into memory.
struct Replay {
    store: Store,
    terms: Terms,
    members: Membership,
    tail: Tail,
    applied: Index,
    committed: Index,
    checkpoints: Checkpoints,
}

impl Replay {
    fn read(&mut self, reader: &LogReader, base: Index, last: Index) -> Result<(), RecoveryError> {
        let mut next = base + 1;
        while next <= last {
            let entries = reader.read(next, READ_BYTES)?;
            let first_maybe = self.take(&entries, &mut next)?;
            let maybe = entries.slice(first_maybe..);
            if !maybe.is_empty() {
                self.tail.push(self.tail.last().unwrap_or(self.applied) + 1, next - 1, maybe);
            }
        }
        Ok(())
    }

    /// Applies the entries that are known to be committed. Returns the offset in `entries` at which the
    /// remaining entries begin.
    fn take(&mut self, entries: &[u8], next: &mut Index) -> Result<usize, RecoveryError> {
        let mut applied_bytes = 0;
        let mut batch = Vec::with_capacity(AHEAD);
        for found in entry::iterate(entries) {
            let wrong = |reason: String| RecoveryError::Entry { index: *next, reason };
            let found = found.map_err(|error| wrong(error.to_string()))?;
            if found.index != *next || found.term < self.terms.last_term() {
                return Err(wrong(format!("its header names entry {} of term {}", found.index, found.term)));
            }
            self.terms.push(found.index, found.term);
            self.members.set(found.index, found.membership_change());
            if found.index <= self.committed {
                batch.push((found, self.store.decode(&found).map_err(|error| wrong(error.to_string()))?));
                applied_bytes += found.bytes.len();
            }
            if batch.len() == AHEAD {
                self.apply(&mut batch);
            }
            *next += 1;
        }
        self.apply(&mut batch);
        Ok(applied_bytes)
    }

    fn apply(&mut self, batch: &mut Vec<(Entry<'_>, Decoded<'_>)>) {
        self.store.look_ahead(batch.iter().map(|(_, decoded)| decoded));
        for (entry, decoded) in batch.drain(..) {
            self.store.apply_decoded(&decoded);
            self.checkpoints.replayed(entry.index, entry.bytes.len(), self.store.bytes());
            self.applied = entry.index;
        }
    }
}

/// Whether the checkpoint's last entry differs from the log's entry at the same index. The log's entry was
/// then never committed: it comes from an earlier leader, and a later leader has replaced it.
fn differs_at(reader: &LogReader, header: &CheckpointHeader) -> Result<bool, RecoveryError> {
    let index = header.index;
    if !(reader.first()..=reader.last()).contains(&index) {
        return Ok(false);
    }
    let entries = reader.read(index, 1)?;
    let entry =
        Entry::parse(&entries).map_err(|error| RecoveryError::Entry { index, reason: error.to_string() })?;
    Ok(entry.term != header.term)
}

fn older_checkpoint(
    disk: &dyn Disk,
    directory: &Path,
    newest: Index,
) -> Result<Option<Index>, CheckpointError> {
    Ok(checkpoint::list(disk, directory)?.into_iter().filter(|index| *index < newest).max())
}

const _: () = assert!(READ_BYTES >= limits::ENTRY_BYTES_MAX);

/// Removes all entries from the log, so that it continues after `base`. On a full disk, an attempt may fail
/// but still remove a file. The next attempt then has more room.
fn begin_anew(log: &mut Log, base: Index) -> Result<(), LogError> {
    loop {
        let bytes = log.reader().bytes();
        match log.restart(base) {
            Err(error) if error.is_no_room() && log.reader().bytes() < bytes => {}
            done => return done,
        }
    }
}

#[cfg(test)]
mod tests;
