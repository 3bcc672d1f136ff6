//! Compares the state that a restore would reach with what its cluster became afterwards.
//!
//! A *later state* is found at the end of the chosen backup, in the newer backups of its schedule, in the data directory
//! that is replaced, or in the `old-N` there. It is of the same cluster and has later entries, or is of a *successor*: a
//! cluster that was restored later, and has run. A cluster that began empty is no successor.
//!
//! Only the newest state of each cluster counts, because an administrator may have given a permission back. But a
//! successor does not overrule its predecessor, as a restore may have revived what it allows. And a
//! successor of an earlier state has not taken away what it never had.
//!
//! - `outline`: reads the users and the shard of a state. `access`: compares two lists of users.
//! - `successor`: finds the access that a successor has had.

mod access;
mod outline;
mod successor;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use quorate_protocol::shard::ShardId;
use quorate_protocol::user::User;
use quorate_protocol::{ClusterId, Index};

use super::archive::Later;
use super::text::named_time;
use super::{Manifest, OfflineError, log_of, scheduled_backups};
use crate::storage::directory::{Identity, old_number};
use crate::storage::disk::Disk;
use crate::storage::store::Shard;
use outline::{Outline, Position};
use successor::{Past, Place};

pub(crate) use access::{Evidence, Regained};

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
    regained: Vec<(Regained, Evidence)>,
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
        comparison.excuse_successors(disk, backup, replaced);
        Ok(comparison)
    }

    pub(crate) fn has_users(&self) -> bool {
        !self.users.is_empty()
    }

    /// The access that the restore would give back, each with a place that lacks it. What was surely revoked is first.
    pub(crate) fn regained(&self) -> Vec<(&Regained, Evidence, &Path)> {
        let mut all = Vec::new();
        for state in &self.later {
            all.extend(state.regained.iter().map(|(access, evidence)| (access, *evidence, &*state.path)));
        }
        all.sort_by_key(|(_, evidence, _)| *evidence);
        let mut found: Vec<(&Regained, Evidence, &Path)> = Vec::new();
        for (access, evidence, path) in all {
            if found.iter().all(|(known, ..)| *known != access) {
                found.push((access, evidence, path));
            }
        }
        found
    }

    /// The administrators whose newest token the restored cluster would refuse.
    pub(crate) fn locked_out(&self) -> BTreeSet<&String> {
        self.later.iter().flat_map(|state| access::locked_out(&self.users, &state.users)).collect()
    }

    /// Whether this user is an administrator with a token in the restored state.
    pub(crate) fn has_administrator(&self, name: &str) -> bool {
        self.users.get(name).is_some_and(|user| user.administers() && !user.tokens.is_empty())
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
            self.add(data, &identity, &outline);
        }
    }

    /// The directory itself no longer shows a revocation after a restore that has accepted it, or left out the users.
    fn read_old_directories(&mut self, disk: &dyn Disk, data: &Path) {
        for path in old_directories(disk, data) {
            if let Ok(identity) = Identity::load(disk, &path).map(Identity::into_formed)
                && self.may_be_later(&identity, origin_of(&self.source) + 1)
            {
                self.add(&path, &identity, &Outline::of_directory(disk, &path));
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
            self.add(path, &manifest.source, &Outline::of_backup(disk, path, &manifest, Index::MAX));
        }
    }

    /// Whether this is the backup's cluster, or one that was restored and began at `origin_min` or later.
    fn may_be_later(&self, identity: &Identity, origin_min: Index) -> bool {
        identity.cluster_id() == self.source.cluster_id()
            || identity.origin.is_some_and(|origin| origin.index >= origin_min)
    }

    fn add(&mut self, path: &Path, identity: &Identity, outline: &Outline) {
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
        let regained = Regained::find(&self.users, &users)
            .into_iter()
            .map(|access| (access, Evidence::Revoked))
            .collect();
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

    /// Drops the access that a successor lacks only because it never had it.
    fn excuse_successors(&mut self, disk: &dyn Disk, backup: &Path, replaced: Option<(&dyn Disk, &Path)>) {
        let source = self.source.cluster_id();
        for state in
            self.later.iter_mut().filter(|state| state.cluster != source && !state.regained.is_empty())
        {
            let past =
                Past::of(state.cluster, source, self.position.index, &all_places(disk, backup, replaced));
            state.regained =
                state.regained.drain(..).filter_map(|(access, _)| access.taken_by(&past)).collect();
        }
    }
}

/// The index after which a cluster's log began.
fn origin_of(identity: &Identity) -> Index {
    identity.origin.map_or(0, |origin| origin.index)
}

fn old_directories(disk: &dyn Disk, data: &Path) -> Vec<PathBuf> {
    let names = disk.list(data).unwrap_or_default();
    names.iter().filter(|name| old_number(name).is_some()).map(|name| data.join(name)).collect()
}

/// The chosen backup, the older and newer ones of its schedule, the replaced directory and its `old-N`.
fn all_places<'a>(
    disk: &'a dyn Disk,
    backup: &Path,
    replaced: Option<(&'a dyn Disk, &Path)>,
) -> Vec<Place<'a>> {
    // If the backup is named by a link, a newer one shows where the schedule is.
    let member = newer_backups(disk, backup).pop().unwrap_or_else(|| backup.to_owned());
    let schedule = member.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let others = scheduled_backups(disk, schedule).unwrap_or_default();
    let backups =
        [backup].into_iter().chain(others.iter().map(PathBuf::as_path).filter(|path| *path != backup));
    let mut places = Vec::from_iter(backups.filter_map(|path| Place::of_backup(disk, path)));
    if let Some((disk, data)) = replaced {
        places.extend(Place::of_directory(disk, data));
        places.extend(old_directories(disk, data).iter().filter_map(|path| Place::of_directory(disk, path)));
    }
    places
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
