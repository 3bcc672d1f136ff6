//! Creates a data directory from a backup. The directory is for a node of a new cluster.
//!
//! The backup's checkpoint and log are applied to an empty store. The resulting state becomes a single
//! checkpoint, the new cluster's *origin*. All replicas of the new cluster must begin with the same origin.
//! The state also includes entries above the last recorded commit index, because clients may have received
//! acknowledgements for them. If an entry was not acknowledged, the cluster may keep it or lose it (R20). The
//! new log is empty and begins after the origin. The node's term begins with that of the last entry, so terms
//! never decrease.
//!
//! The client sessions of the old cluster end. If a client repeats an old write, it is told that its session
//! has expired, and the write is not executed. The old results are not kept, because they may be incomplete:
//! clients may have received later results that the backup does not contain.

use std::path::Path;
use std::sync::Arc;

use quorate_protocol::entry;
use quorate_protocol::shard::ShardId;
use quorate_protocol::{Incarnation, Index, limits, user};

use super::manifest::Manifest;
use super::{OfflineError, checkpoints_of, list_existing, log_of, refuse_unless_empty, wrong_use};
use crate::checkpoint::{self, CheckpointHeader, CheckpointInfo, CheckpointWriter, NO_CLUSTER};
use crate::directory::{
    BACKUP, BACKUP_TEMPORARY, CHECKPOINT, DirectoryLock, DirectorySettings, IDENTITY, Identity, LOG,
    RESTORE_TEMPORARY, VoteFile, create_durably, failed,
};
use crate::disk::Disk;
use crate::log::inspect::{check_order, open_read_only};
use crate::log::{Log, LogSettings};
use crate::replica::{Promise, Terms};
use crate::store::{Region, Shard, Store};

/// The maximum number of bytes that are read from the log at once.
const READ_BYTES: usize = 4 << 20;

const _: () = assert!(READ_BYTES >= limits::ENTRY_BYTES_MAX);

/// A data directory created from a backup.
#[derive(Debug)]
pub struct Restored {
    /// The content of the backup.
    pub manifest: Manifest,
    /// The checkpoint with which the new cluster begins.
    pub checkpoint: CheckpointInfo,
    /// The directory's identity.
    pub identity: Identity,
}

/// What the operator has to know about restored data.
#[derive(PartialEq, Eq, Debug)]
pub(crate) struct Contents {
    pub(crate) has_users: bool,
    pub(crate) shard: Option<ShardId>,
    /// The name of the region that the old cluster was, and the prefix that it shared.
    pub(crate) region: Option<(String, Vec<u8>)>,
}

impl Contents {
    fn of(store: &Store) -> Self {
        let region = store.region().map(Region::state).and_then(|state| {
            let (_, region) = state.roster.regions().find(|(its, _)| *its == state.own)?;
            Some((region.name.clone(), state.roster.prefix.clone()))
        });
        Self {
            has_users: store.scan(&user::USERS_RANGE).next().is_some(),
            shard: store.shard().map(Shard::id),
            region,
        }
    }
}

/// How the new cluster differs from the backup.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Changes {
    pub(crate) without_users: bool,
    /// The number of indexes after the backup's last entry that the new log leaves out.
    pub(crate) skipped: Index,
}

/// Creates the data directory `to` from the backup `from`. `to` must be empty or absent. The node will have
/// these `settings`. `fresh` is a new random number that identifies the directory. `segment_bytes` is the
/// size of log segments.
///
/// A marker file exists until the directory is complete. No node starts on a directory that contains this
/// file.
pub fn restore(
    disk: &Arc<dyn Disk>,
    from: &Path,
    to: &Path,
    settings: &DirectorySettings,
    fresh: Incarnation,
    segment_bytes: u64,
) -> Result<Restored, OfflineError> {
    Ok(restore_with(disk, from, to, settings, fresh, segment_bytes, Changes::default())?.0)
}

/// Like [`restore`], but leaves out the users, so that every client has all rights in the new cluster. This
/// helps if the tokens of all administrators are lost.
pub fn restore_without_users(
    disk: &Arc<dyn Disk>,
    from: &Path,
    to: &Path,
    settings: &DirectorySettings,
    fresh: Incarnation,
    segment_bytes: u64,
) -> Result<Restored, OfflineError> {
    let changes = Changes { without_users: true, ..Changes::default() };
    Ok(restore_with(disk, from, to, settings, fresh, segment_bytes, changes)?.0)
}

/// Like [`restore`], with changes.
pub(crate) fn restore_with(
    disk: &Arc<dyn Disk>,
    from: &Path,
    to: &Path,
    settings: &DirectorySettings,
    fresh: Incarnation,
    segment_bytes: u64,
    changes: Changes,
) -> Result<(Restored, Contents), OfflineError> {
    refuse_unless_backup(&**disk, from)?;
    refuse_unless_empty(&**disk, from, to)?;
    let manifest = Manifest::load(&**disk, from)?;
    if manifest.last == 0 {
        return wrong_use(format!(
            "the backup {} holds no entry: use an older one, or that of another node",
            from.display()
        ));
    }
    let mut state = Replayed::read(&**disk, from, &manifest)?;
    if changes.without_users {
        state.store.remove_users();
    }
    state.last += changes.skipped;
    let contents = Contents::of(&state.store);

    create_durably(&**disk, to)?;
    let unfinished = to.join(RESTORE_TEMPORARY);
    disk.create(&unfinished).map_err(failed("create", &unfinished))?;
    disk.sync_directory(to).map_err(failed("sync", to))?;
    let lock = DirectoryLock::take(&**disk, to, settings.node)?;
    for part in [CHECKPOINT, LOG].map(|name| to.join(name)) {
        disk.create_directory(&part).map_err(failed("create", &part))?;
    }
    disk.sync_directory(to).map_err(failed("sync", to))?;
    let checkpoint = state.write(disk, &checkpoints_of(to))?;
    let log = LogSettings { segment_bytes, durability: settings.durability, ..LogSettings::default() };
    let (log, _) = Log::open(disk.clone(), log_of(to), log, checkpoint.index)?;
    drop(log);
    let identity = Identity::new(settings.clone(), fresh, Some(checkpoint.origin()));
    // The vote file does not exist yet. With the identity of a restored directory, `VoteFile::open` would
    // report it as lost. So the file is created with the identity of a new, empty directory.
    let new = Identity::new(settings.clone(), fresh, None);
    let (mut vote, _) = VoteFile::open(&**disk, to, &new)?;
    vote.store(Promise { term: checkpoint.term, voted_for: None })?;
    identity.store(&**disk, to)?;
    disk.remove(&unfinished).map_err(failed("remove", &unfinished))?;
    disk.sync_directory(to).map_err(failed("sync", to))?;
    drop(lock);
    Ok((Restored { manifest, checkpoint, identity }, contents))
}

fn refuse_unless_backup(disk: &dyn Disk, from: &Path) -> Result<(), OfflineError> {
    let names = list_existing(disk, from)?;
    let has = |wanted: &str| names.iter().any(|name| name == wanted);
    let path = from.display();
    if has(BACKUP) {
        Ok(())
    } else if has(BACKUP_TEMPORARY) {
        wrong_use(format!("{path} is a backup that was not finished: make it again, into another directory"))
    } else if has(IDENTITY) {
        wrong_use(format!(
            "{path} is a data directory, not a backup: make one with 'quorate-server backup {path} TO'"
        ))
    } else {
        wrong_use(format!("{path} is not a backup: 'quorate-server backup DIR TO' makes one"))
    }
}

/// The state of the store after the last entry of a backup.
struct Replayed {
    store: Store,
    terms: Terms,
    last: Index,
}

impl Replayed {
    fn read(disk: &dyn Disk, from: &Path, manifest: &Manifest) -> Result<Self, OfflineError> {
        let mut store = Store::default();
        let (base, terms) = load_checkpoint(disk, from, manifest, &mut store)?;
        let log = open_read_only(disk, &log_of(from), base)?;
        store.restored(base);
        let mut replayed = Self { store, terms, last: base };
        while replayed.last < log.last {
            let entries = log.reader.read(replayed.last + 1, READ_BYTES)?;
            replayed.apply(from, &entries)?;
        }
        let found = (replayed.last, replayed.terms.last_term());
        if found == (manifest.last, manifest.last_term) {
            return Ok(replayed);
        }
        Err(OfflineError::Damaged(format!(
            "the backup {} ends at entry {} of term {}, but was made with entries up to {} of term {}: files \
             are missing or damaged; use another copy of the backup",
            from.display(),
            found.0,
            found.1,
            manifest.last,
            manifest.last_term
        )))
    }

    fn apply(&mut self, from: &Path, entries: &[u8]) -> Result<(), OfflineError> {
        for found in entry::iterate(entries) {
            let index = self.last + 1;
            let wrong = |reason: String| {
                OfflineError::Damaged(format!(
                    "entry {index} in {} cannot be read: {reason}; use another backup",
                    from.display()
                ))
            };
            let found = found.map_err(|error| wrong(error.to_string()))?;
            check_order(&found, index, self.terms.last_term()).map_err(wrong)?;
            self.store.apply_entry(&found).map_err(|error| wrong(error.to_string()))?;
            self.terms.push(found.index, found.term);
            self.last = found.index;
        }
        Ok(())
    }

    /// Writes the state as a checkpoint that does not belong to a cluster yet.
    fn write(mut self, disk: &Arc<dyn Disk>, directory: &Path) -> Result<CheckpointInfo, OfflineError> {
        let header = CheckpointHeader {
            index: self.last,
            term: self.terms.last_term(),
            cluster: NO_CLUSTER,
            terms: self.terms.starts(self.last).to_vec(),
            members: Vec::new(), // The restored cluster has other members, and its own quorum.
            configuration: None,
            is_extended: self.store.is_extended(),
            is_shard: self.store.shard().is_some(),
        };
        let mut writer = CheckpointWriter::create(disk.clone(), directory, &header)?;
        self.store.end_sessions(); // The old cluster's clients cannot continue their sessions here.
        self.store.suspend_shard();
        self.store.forget_region();
        self.store.begin_snapshot();
        let mut is_last = false;
        while !is_last {
            let block;
            (block, is_last) = checkpoint::next_block(&mut self.store);
            if !block.is_empty() {
                writer.block(&block)?;
            }
        }
        Ok(writer.finish()?)
    }
}

/// Loads the backup's checkpoint into `store`. Returns the checkpoint's index and its list of terms.
fn load_checkpoint(
    disk: &dyn Disk,
    from: &Path,
    manifest: &Manifest,
    store: &mut Store,
) -> Result<(Index, Terms), OfflineError> {
    let Some(made) = manifest.checkpoint else { return Ok((0, Terms::default())) };
    let path = checkpoint::path(&checkpoints_of(from), made.index);
    let damaged = |why: String| {
        OfflineError::Damaged(format!("{}: {why}; use another copy of the backup", path.display()))
    };
    let (header, info) =
        checkpoint::verify(disk, &path, made.index).map_err(|damage| damaged(damage.to_string()))?;
    if info.hash != made.hash {
        return Err(damaged("it is not the checkpoint that the backup was made with".into()));
    }
    let mut damage = None;
    checkpoint::read_intact(disk, &path, made.index, |item| match item {
        Ok(item) => item.restore(store),
        Err(found) => damage = Some(found),
    });
    match damage {
        Some(damage) => Err(damaged(format!("it changed while it was read: {damage}"))),
        None => Ok((header.index, Terms::from_starts(header.terms, header.index))),
    }
}
