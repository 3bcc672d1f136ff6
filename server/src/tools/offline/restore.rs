//! Creates a data directory from a backup. The directory is for a node of a new cluster.
//!
//! The backup's checkpoint and log are applied to an empty store. The resulting state becomes a single
//! checkpoint, the new cluster's *origin*. Its index is [far above](super::origin) the state's last entry, and the
//! replicas of the new cluster agree on it before they form the cluster.
//! The state also includes entries above the last recorded commit index, because clients may have received
//! acknowledgements for them. If an entry was not acknowledged, the cluster may keep it or lose it (R20). The
//! new log is empty and begins after the origin. The node's term begins above that of the last entry, so terms
//! never decrease.
//!
//! The client sessions of the old cluster end. If a client repeats an old write, it is told that its session
//! has expired, and the write is not executed. The old results are not kept, because they may be incomplete:
//! clients may have received later results that the backup does not contain.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use quorate_protocol::shard::ShardId;
use quorate_protocol::{ClusterId, Incarnation, Index, user};

use super::manifest::Manifest;
use super::origin::{UsedIndexes, next_origin, skipped_term};
use super::{OfflineError, Replayed, checkpoints_of, log_of, refuse_unless_empty, text, wrong_use};
use crate::node::data_bytes_max;
use crate::replica::HardState;
use crate::storage::checkpoint::{self, CheckpointHeader, CheckpointInfo, CheckpointWriter, NO_CLUSTER};
use crate::storage::directory::{
    CHECKPOINT, DirectoryLock, DirectorySettings, Identity, JoinedCluster, LOG, RESTORE_TEMPORARY,
    Replacement, VoteFile, create_durably, failed, store_predecessors,
};
use crate::storage::disk::Disk;
use crate::storage::log::{Log, LogSettings};
use crate::storage::store::{Region, Shard, Store};

/// A data directory created from a backup.
#[derive(Debug)]
pub struct Restored {
    /// The content of the backup.
    pub manifest: Manifest,
    /// The checkpoint with which the new cluster begins. Its index is far above the backup's, and its first start
    /// raises it to the highest among the cluster's nodes.
    pub checkpoint: CheckpointInfo,
    /// The directory's identity.
    pub identity: Identity,
    pub(crate) contents: Contents,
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
            let (_, region) = state.roster.regions().find(|(occupant, _)| *occupant == state.own)?;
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
#[derive(Debug, Default)]
pub(crate) struct Changes {
    pub(crate) without_users: bool,
    /// The first entry that is left out.
    pub(crate) before: Option<Index>,
    pub(crate) takeover: Option<Takeover>,
    /// The data directory that the new one replaces.
    pub(crate) replaced: Option<PathBuf>,
    /// The other backups of the same schedule, which may be of later clusters.
    pub(crate) other_backups: Vec<PathBuf>,
}

/// What a node keeps that takes over from its cluster.
#[derive(Debug)]
pub(crate) struct Takeover {
    pub(super) predecessors: Vec<ClusterId>,
    /// Its own address and the lease, which the settings of a node with `--join` lack.
    pub(super) joined: JoinedCluster,
}

/// Creates the data directory `to` from the backup `from`. `to` must be empty or absent. The node will have
/// these `settings`. `fresh` is a new random number that identifies the directory. `segment_bytes` is the
/// size of log segments.
///
/// The new cluster skips at least 10¹² revisions, so that its fencing tokens are above those of the old one.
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
    refuse_unless_empty(&**disk, from, to)?;
    NewCluster::read(&**disk, from, Changes::default())?.write(disk, to, settings, fresh, segment_bytes)
}

/// Like [`restore`], but leaves out the users, so that every client has all permissions in the new cluster. This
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
    refuse_unless_empty(&**disk, from, to)?;
    NewCluster::read(&**disk, from, changes)?.write(disk, to, settings, fresh, segment_bytes)
}

/// The state with which a new cluster begins. It is all in memory, so a temporary backup can make room for it.
pub(crate) struct NewCluster {
    state: Replayed,
    takeover: Option<Takeover>,
    contents: Contents,
    /// The indexes that the other backups show.
    others: Vec<UsedIndexes>,
    replaced: Option<PathBuf>,
    /// By how much the offset of a shard's revisions has grown since the state.
    offset_growth: Index,
}

impl NewCluster {
    pub(crate) fn read(disk: &dyn Disk, from: &Path, changes: Changes) -> Result<Self, OfflineError> {
        let mut state = Replayed::read(disk, from, changes.before)?;
        if state.last == 0 {
            return wrong_use(format!(
                "the backup {} holds no entry: use an older one, or that of another node",
                from.display()
            ));
        }
        if changes.without_users {
            state.store.remove_users();
        }
        let contents = Contents::of(&state.store);
        state.store.end_sessions(); // The old cluster's clients cannot continue their sessions here.
        state.store.suspend_shard();
        state.store.forget_region();
        // The backup itself may reach further than the state.
        let backups = changes.other_backups.iter().map(PathBuf::as_path).chain([from]);
        let successor =
            state.manifest.of_successor(disk, from).map(|made| UsedIndexes::of(&made.source, made.last));
        let others =
            backups.filter_map(|backup| UsedIndexes::of_backup(disk, backup)).chain(successor).collect();
        Ok(Self {
            state,
            takeover: changes.takeover,
            contents,
            others,
            replaced: changes.replaced,
            offset_growth: 0,
        })
    }

    /// The last entry of the state.
    pub(crate) fn last(&self) -> Index {
        self.state.last
    }

    /// Keeps the new revisions above those of a later state whose shard has this offset.
    pub(crate) fn stay_above_offset(&mut self, offset: Index) {
        let Replayed { store, last, .. } = &self.state;
        self.offset_growth = offset.saturating_sub(store.revision(*last) - last);
    }

    /// Fails if the new node would refuse writes beside the old data. Without old data, nothing could make room, and
    /// the node at least serves reads.
    pub(crate) fn check_room(&self, replacement: &Replacement<'_>) -> Result<(), OfflineError> {
        if replacement.kept_directories().is_empty() {
            return Ok(());
        }
        let free = replacement.free_bytes().unwrap_or(u64::MAX);
        let (data, data_max) = (checkpoint::expected_bytes(&self.state.store), data_bytes_max(free));
        if data <= data_max {
            // A quota may not show in the free space. Without room for a second checkpoint, no log could be freed.
            return Ok(replacement.try_to_reserve(2 * data)?);
        }
        let [free, data, data_max] = [free, data, data_max].map(text::bytes);
        let why = format!(
            "the new node would refuse writes, as it has {data} of data, and the {free} that are free beside the \
             old data are enough for {data_max}"
        );
        Err(failed("replace", replacement.directory())(io::Error::new(io::ErrorKind::StorageFull, why))
            .into())
    }

    /// Creates the data directory of one node. Takes the arguments of [`restore`].
    pub(crate) fn write(
        self,
        disk: &Arc<dyn Disk>,
        to: &Path,
        settings: &DirectorySettings,
        fresh: Incarnation,
        segment_bytes: u64,
    ) -> Result<Restored, OfflineError> {
        let Self { state, takeover, contents, mut others, replaced, offset_growth } = self;
        let manifest = state.manifest.clone();
        others.extend(replaced.map(|data| UsedIndexes::of_directory(&**disk, &data)));
        let others = Vec::from_iter(others.into_iter().map(|other| other.extended(offset_growth)));
        let now = UNIX_EPOCH.elapsed().unwrap_or_default();
        let origin = next_origin(UsedIndexes::of(&manifest.source, state.last), &others, now);
        create_durably(&**disk, to)?;
        let unfinished = to.join(RESTORE_TEMPORARY);
        disk.create(&unfinished).map_err(failed("create", &unfinished))?;
        disk.sync_directory(to).map_err(failed("sync", to))?;
        let lock = DirectoryLock::take(&**disk, to, settings.node)?;
        for part in [CHECKPOINT, LOG].map(|name| to.join(name)) {
            disk.create_directory(&part).map_err(failed("create", &part))?;
        }
        disk.sync_directory(to).map_err(failed("sync", to))?;
        let checkpoint = write_origin(state, origin, disk, &checkpoints_of(to))?;
        let log = LogSettings { segment_bytes, durability: settings.durability, ..LogSettings::default() };
        let (log, _) = Log::open(disk.clone(), log_of(to), log, checkpoint.index)?;
        drop(log);
        let identity = Identity::new(settings.clone(), fresh, Some(checkpoint.origin()));
        // The vote file does not exist yet. With the identity of a restored directory, `VoteFile::open` would
        // report it as lost. So the file is created with the identity of a new, empty directory.
        let new = Identity::new(settings.clone(), fresh, None);
        let (mut vote, _) = VoteFile::open(&**disk, to, &new)?;
        vote.store(HardState { term: checkpoint.term, voted_for: None })?;
        if let Some(Takeover { predecessors, joined, .. }) = &takeover {
            store_predecessors(&**disk, to, predecessors)?;
            joined.store(&**disk, to)?;
        }
        identity.store(&**disk, to)?;
        disk.remove(&unfinished).map_err(failed("remove", &unfinished))?;
        disk.sync_directory(to).map_err(failed("sync", to))?;
        drop(lock);
        Ok(Restored { manifest, checkpoint, identity, contents })
    }
}

/// Writes the state as a checkpoint at `index` that does not belong to a cluster yet.
fn write_origin(
    mut state: Replayed,
    index: Index,
    disk: &Arc<dyn Disk>,
    directory: &Path,
) -> Result<CheckpointInfo, OfflineError> {
    let term = skipped_term(state.terms.last_term());
    let header = CheckpointHeader {
        index,
        term,
        cluster: NO_CLUSTER,
        terms: [state.terms.starts(state.last), &[(state.last + 1, term)]].concat(),
        members: Vec::new(), // The restored cluster has other members, and its own quorum.
        configuration: None,
        is_extended: state.store.is_extended(),
        is_shard: state.store.shard().is_some(),
    };
    let mut writer = CheckpointWriter::create(disk.clone(), directory, &header)?;
    state.store.begin_snapshot();
    let mut is_last = false;
    while !is_last {
        let block;
        (block, is_last) = checkpoint::next_block(&mut state.store);
        if !block.is_empty() {
            writer.block(&block)?;
        }
    }
    // This is the new node's only checkpoint, and the operator may remove the old data next.
    Ok(writer.finish_verified()?)
}
