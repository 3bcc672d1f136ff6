//! Compares the state that a restore would reach with what its cluster became afterwards.
//!
//! A *later state* is found at the end of the chosen backup, in the newer backups of its schedule, in the data directory
//! that is replaced, or in the `old-N` there. It is of the same cluster and has later entries, or is of a *successor*: a
//! cluster that was restored later, and has run. A cluster that began empty is no successor.
//!
//! Only the newest state of each cluster counts, because an administrator may have given a permission back. But a
//! successor does not overrule its predecessor, as a restore may have revived what it allows. And a
//! successor of an earlier state has not taken away what it never had. That is known while it keeps its first checkpoint.
//!
//! - `outline`: reads the users and the shard of a state. `access`: compares two lists of users.

mod access;
mod outline;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use quorate_protocol::shard::ShardId;
use quorate_protocol::user::User;
use quorate_protocol::{ClusterId, Index};

use super::archive::Later;
use super::origin::restored_entry;
use super::text::named_time;
use super::{Manifest, OfflineError, checkpoints_of, log_of};
use crate::checkpoint;
use crate::directory::{Identity, old_number};
use crate::disk::Disk;
use crate::store::Shard;
use outline::{Outline, Position};

pub(crate) use access::Regained;

type Users = BTreeMap<String, User>;

/// Which shard a state is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct ShardName {
    pub(crate) id: ShardId,
    /// The cluster that was the first shard.
    pub(crate) origin: ClusterId,
}

impl ShardName {
    fn of(shard: &Shard) -> Self {
        Self { id: shard.id(), origin: shard.origin() }
    }
}

/// A state that is newer than the restored one.
struct LaterState {
    path: PathBuf,
    cluster: Option<ClusterId>,
    /// See the fields of [`Outline`].
    exact: Position,
    last: Position,
    users: Users,
    regained: Vec<Regained>,
    has_other_shards: bool,
}

/// The state that a restore would reach, and the later ones.
pub(crate) struct Comparison {
    source: Identity,
    position: Position,
    users: Users,
    later: Vec<LaterState>,
    /// The restored shard.
    pub(crate) shard: Option<ShardName>,
    /// The shard in the replaced directory, unless that still waits for its repair and so may be there by mistake.
    pub(crate) replaced_shard: Option<ShardName>,
    /// The highest offset of a shard's revisions in any state that was read.
    pub(crate) offset_max: Index,
    /// The backups and directories in which a later state may have been overlooked.
    pub(crate) partly_read: Vec<PathBuf>,
    /// The replaced directory, if it is one of several shards. It need not have a later state.
    replaced_sharded: Option<PathBuf>,
}

impl Comparison {
    /// Reads the state after the entry `last` of an intact backup, and the later states. `replaced` is a data directory
    /// with its disk. Its node may run.
    pub(crate) fn read(
        disk: &dyn Disk,
        backup: &Path,
        last: Index,
        replaced: Option<(&dyn Disk, &Path)>,
    ) -> Result<Self, OfflineError> {
        let manifest = Manifest::load(disk, backup)?;
        let restored = Outline::of_backup(disk, backup, &manifest, last);
        let mut comparison = Self {
            source: manifest.source,
            position: restored.last,
            users: restored.users(),
            later: Vec::new(),
            shard: restored.shard().map(ShardName::of),
            replaced_shard: None,
            offset_max: 0,
            partly_read: Vec::new(),
            replaced_sharded: None,
        };
        // The newest come first, as they save reading the others.
        if let Some((disk, data)) = replaced {
            comparison.read_replaced(disk, data);
        }
        for path in newer_backups(disk, backup).iter().rev() {
            comparison.read_backup(disk, path);
        }
        comparison.read_backup(disk, backup);
        if let Some((disk, data)) = replaced {
            comparison.read_old_directories(disk, data);
        }
        Ok(comparison)
    }

    pub(crate) fn has_users(&self) -> bool {
        !self.users.is_empty()
    }

    /// The access that the restore would give back, each with a place that shows it as taken away.
    pub(crate) fn regained(&self) -> Vec<(&Regained, &Path)> {
        let mut found: Vec<(&Regained, &Path)> = Vec::new();
        for state in &self.later {
            for regained in &state.regained {
                if found.iter().all(|(known, _)| *known != regained) {
                    found.push((regained, &state.path));
                }
            }
        }
        found
    }

    /// The users with a token that the restored cluster would refuse.
    pub(crate) fn with_newer_tokens(&self) -> BTreeSet<&String> {
        self.later.iter().flat_map(|state| access::with_newer_tokens(&self.users, &state.users)).collect()
    }

    /// A place that shows that the cluster has got further shards.
    pub(crate) fn sharded_in(&self) -> Option<&Path> {
        let later = self.later.iter().find(|state| state.has_other_shards).map(|state| &*state.path);
        later.or(self.replaced_sharded.as_deref())
    }

    fn read_replaced(&mut self, disk: &dyn Disk, data: &Path) {
        let Ok(identity) = Identity::load(disk, data) else {
            if disk.list(&log_of(data)).is_ok_and(|names| !names.is_empty()) {
                self.partly_read.push(data.to_owned());
            }
            return;
        };
        let identity = identity.into_formed();
        let outline = Outline::of_directory(disk, data);
        self.offset_max = self.offset_max.max(outline.offset());
        self.replaced_shard = outline.shard().filter(|shard| !shard.is_restored()).map(ShardName::of);
        self.replaced_sharded = outline.shard().is_some_and(has_other_shards).then(|| data.to_owned());
        // A node that a restore has left out still has a predecessor, which began at a lower index.
        if self.may_be_later(&identity, origin_of(&self.source)) {
            self.add(disk, data, &identity, &outline);
        }
    }

    /// The directory itself no longer shows a revocation after a restore that has accepted it, or left out the users.
    fn read_old_directories(&mut self, disk: &dyn Disk, data: &Path) {
        for name in disk.list(data).unwrap_or_default().iter().filter(|name| old_number(name).is_some()) {
            let path = data.join(name);
            if let Ok(identity) = Identity::load(disk, &path).map(Identity::into_formed)
                && self.may_be_later(&identity, origin_of(&self.source) + 1)
            {
                self.add(disk, &path, &identity, &Outline::of_directory(disk, &path));
            }
        }
    }

    /// Reads the chosen backup or a newer one to its end, unless a state with all its entries is known.
    fn read_backup(&mut self, disk: &dyn Disk, path: &Path) {
        let Ok(manifest) = Manifest::load(disk, path) else { return self.partly_read.push(path.to_owned()) };
        let later = Later::list(disk, path, &manifest).ok().flatten();
        let end = later.map_or(0, |later| later.progress.last).max(manifest.last);
        let cluster = manifest.source.cluster_id();
        let is_known = cluster == self.source.cluster_id() && self.position.index >= end
            || self.later.iter().any(|state| state.cluster == cluster && state.exact.index >= end);
        if !is_known && self.may_be_later(&manifest.source, 0) {
            self.add(disk, path, &manifest.source, &Outline::of_backup(disk, path, &manifest, Index::MAX));
        }
    }

    /// Whether this is the backup's cluster, or one that was restored and began at `origin_min` or later.
    fn may_be_later(&self, identity: &Identity, origin_min: Index) -> bool {
        identity.cluster_id() == self.source.cluster_id()
            || identity.origin.is_some_and(|origin| origin.index >= origin_min)
    }

    fn add(&mut self, disk: &dyn Disk, path: &Path, identity: &Identity, outline: &Outline) {
        let cluster = identity.cluster_id();
        let &Outline { exact, last, is_partial, .. } = outline;
        self.offset_max = self.offset_max.max(outline.offset());
        if is_partial {
            self.partly_read.push(path.to_owned());
        }
        let (since, is_later) = match cluster == self.source.cluster_id() {
            true => (self.position, last > self.position),
            // Before it has run, a restored directory is only a copy of some backup, which may be an older one.
            false => (Position { term: 0, index: 1 }, last.index > origin_of(identity)),
        };
        if !is_later || self.later.iter().any(|state| state.cluster == cluster && state.exact >= last) {
            return;
        }
        self.later.retain(|state| state.cluster != cluster || state.last > exact);
        let users = outline.users_since(since, &self.users);
        let mut regained = Regained::find(&self.users, &users);
        if !regained.is_empty()
            && cluster != self.source.cluster_id()
            && let Some(initial) = initial_users(disk, path, origin_of(identity), self.position.index)
        {
            regained = regained.into_iter().filter_map(|access| access.among(&initial)).collect();
        }
        self.later.push(LaterState {
            path: path.to_owned(),
            cluster,
            exact,
            last,
            users,
            regained,
            has_other_shards: outline.shard().is_some_and(has_other_shards),
        });
    }
}

/// The index after which a cluster's log began.
fn origin_of(identity: &Identity) -> Index {
    identity.origin.map_or(0, |origin| origin.index)
}

/// The users with which a successor began after the index `origin`, if it was restored from a state before the entry
/// `last`. From a later state, it may have inherited a revocation.
fn initial_users(disk: &dyn Disk, directory: &Path, origin: Index, last: Index) -> Option<Users> {
    let checkpoints = checkpoints_of(directory);
    let (header, _) = checkpoint::verify(disk, &checkpoint::path(&checkpoints, origin), origin).ok()?;
    if restored_entry(&header.terms, origin) >= last {
        return None;
    }
    Some(Outline::of_checkpoint(disk, &checkpoints, origin)?.users())
}

/// Whether there is a shard besides the first.
fn has_other_shards(shard: &Shard) -> bool {
    shard.state().map.shards().any(|(id, _)| id != 1)
}

/// The backups that a schedule has made after this one, oldest first. The doubtful ones count, too: they may lack a
/// revocation, but make up none.
pub(super) fn newer_backups(disk: &dyn Disk, backup: &Path) -> Vec<PathBuf> {
    let time_of = |name: &str| named_time(name.split_inclusive('Z').next()?);
    // The operator may have named the backup by a link, or as ".".
    let backup = match backup.file_name().and_then(|name| time_of(name.to_str()?)) {
        Some(_) => backup.to_owned(),
        None => backup.canonicalize().unwrap_or_default(),
    };
    let Some(made) = backup.file_name().and_then(|name| time_of(name.to_str()?)) else { return Vec::new() };
    let schedule = backup.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let names = disk.list(schedule).unwrap_or_default();
    names.iter().filter(|name| time_of(name) > Some(made)).map(|name| schedule.join(name)).collect()
}
