//! The last resort: makes a new cluster of one node from the only data directory that is left of a cluster.
//! This module calls that directory the *copy*.
//!
//! This is for a cluster whose other members are lost for good. The copy is backed up, and the backup is
//! restored as a cluster of one. So the new cluster has every entry of the copy, also those that are not
//! known to be committed: they may have been acknowledged (R20). The new cluster has another id, so no member
//! of the old cluster can join it. Unless this happens in place, the backup remains for more nodes.
//!
//! A backup refuses a damaged log. In this case, the entries before the first damage are copied instead
//! (`readable`). That also goes for a log that an unfinished repair has set aside, if it extends the new one.
//!
//! The files of the copy are only read. Its directory is locked meanwhile, so that no node starts on it.

mod readable;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_protocol::extension::Timestamp;
use quorate_protocol::{Incarnation, Index, Leadership, Member, Quorums};

use super::backup::target::{Directory, Target};
use super::backup::{copy_file, put_doubt};
use super::doubt::{Doubt, current_members};
use super::restore::Takeover;
use super::{
    BackedUpCheckpoint, Changes, Manifest, NewCluster, OfflineError, Original, Restored, checkpoints_of,
    list_existing, log_of, promised, refuse_unless_empty, text, wrong_use,
};
use crate::node::must_have_log;
use crate::replica::{Membership, Standing};
use crate::storage::checkpoint::{self, CheckpointError, CheckpointInfo, part};
use crate::storage::directory::{
    CHECKPOINT, DAMAGED, DirectorySettings, IDENTITY, Identity, JoinedCluster, Replacement, SharedLock,
    failed, is_being_replaced, load_joined, load_predecessors,
};
use crate::storage::disk::Disk;
use crate::storage::log::inspect::inspect;
use crate::storage::log::{LogError, SEGMENT_BYTES};
use readable::Source;

const NO_CHECKPOINT: &str = "every checkpoint is damaged";

/// The only copy that is left of a cluster's data. As long as this value exists, no node can start on the
/// directory of the copy.
pub(crate) struct Survivor {
    /// The surviving data directory.
    pub directory: PathBuf,
    /// The data directory for the node of the new cluster. It is empty or absent.
    pub to: PathBuf,
    /// Where the backup of the surviving data directory will be written. It is empty or absent.
    pub backup: PathBuf,
    /// The identity that the surviving data directory had in the old cluster.
    pub identity: Identity,
    /// The highest index that the surviving data directory records as committed.
    pub committed: Index,
    /// The last entry that the new cluster will have. Entries after `committed` may or may not have been
    /// acknowledged.
    pub last: Index,
    /// The acknowledged writes that may be missing in the surviving data directory.
    pub lacking: Lacking,
    /// What is damaged, if anything. If the log is damaged, the entries after `last` are lost.
    pub damage: Option<String>,
    /// Why the directory may be no good copy of its cluster, unless `damage` says it.
    pub(crate) doubt: Option<Doubt>,
    /// The newest intact checkpoint.
    checkpoint: Option<CheckpointInfo>,
    /// The directory of the log with the entries after the checkpoint.
    log: PathBuf,
    /// The time of the last write that has one, and the number of later writes.
    pub(crate) last_time: Option<(Timestamp, u64)>,
    _lock: Option<SharedLock>,
}

/// The acknowledged writes that may be missing in the only copy that is left of a cluster's data.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Lacking {
    /// No write is missing. With the members and the quorum that the surviving node has recorded, no write
    /// could be acknowledged before that node held it.
    Nothing,
    /// Writes may be missing, because the other members could form a quorum without the surviving node.
    HeldByOthers(Quorums),
    /// It is unknown whether writes are missing, because the surviving data directory is damaged or differs from
    /// the others, or its node was not a voting member.
    Unknown,
}

impl Survivor {
    /// Reads the surviving data directory `directory`, and changes nothing. The new cluster's directory will
    /// be `to`, or one beside `directory`.
    ///
    /// # Errors
    ///
    /// Returns an error if a node runs on the directory, if no entry can be read, or if a directory that must
    /// be empty is not.
    pub(crate) fn find(disk: &dyn Disk, directory: &Path, to: Option<&Path>) -> Result<Self, OfflineError> {
        Self::refuse_other(disk, directory)?;
        let lock = SharedLock::take(disk, directory)?;
        let to = to.map_or_else(|| sibling_path(directory, "-recovered"), |to| Ok(to.to_owned()))?;
        let backup = sibling_path(&to, "-backup")?;
        refuse_unless_empty(disk, directory, &to)?;
        refuse_unless_empty(disk, directory, &backup)?;
        Ok(Self { _lock: Some(lock), ..Self::read(disk, directory, to, backup)? })
    }

    /// Like [`find`](Self::find), for a directory that the new cluster is to use itself.
    pub(crate) fn in_place(
        disk: &dyn Disk,
        directory: &Path,
        replacement: &Replacement<'_>,
    ) -> Result<Self, OfflineError> {
        Self::read(disk, directory, replacement.new_data_path(), replacement.scratch().join("backup"))
    }

    /// Refuses all but a data directory.
    pub(crate) fn refuse_other(disk: &dyn Disk, directory: &Path) -> Result<(), OfflineError> {
        if disk.list(directory).is_ok_and(|names| is_being_replaced(&names)) {
            return Ok(());
        }
        if !list_existing(disk, directory)?.iter().any(|name| name == IDENTITY) {
            return wrong_use(format!(
                "{} is not a data directory: it has no file 'identity'; if it is a backup, use \
                 'quorate-server restore'",
                directory.display()
            ));
        }
        Ok(())
    }

    fn read(disk: &dyn Disk, directory: &Path, to: PathBuf, backup: PathBuf) -> Result<Self, OfflineError> {
        list_existing(disk, directory)?;
        let identity = Identity::load(disk, directory)?;
        let may_be_absent = !must_have_log(&identity, promised(disk, directory, &identity));
        let identity = identity.into_formed();
        let checkpoints = checkpoint::list(disk, &checkpoints_of(directory))?;
        let checkpoint = checkpoints.iter().rev().find_map(|index| {
            let path = checkpoint::path(&checkpoints_of(directory), *index);
            checkpoint::verify(disk, &path, *index).ok().map(|(_, info)| info)
        });
        let base = checkpoint.map_or((0, 0), |info| (info.index, info.term));
        let mut doubt = Doubt::of_survivor(disk, directory, &identity);
        let mut source = Source::read(disk, log_of(directory), base, may_be_absent)?;
        if doubt == Some(Doubt::Repairing) {
            let aside = Source::read(disk, directory.join(DAMAGED), base, true)?;
            // Where the two differ, the new log is right, as it is from a later leader.
            if aside.extends(&source) {
                source = aside;
            }
        }
        let log = source.readable;
        let received = not_installed(disk, directory, log.committed);
        if log.last == 0 {
            return match received {
                Some(received) => Err(OfflineError::Damaged(received)),
                None => wrong_use(format!(
                    "{path} has no log entry and no checkpoint that can be read, so nothing can be recovered: use \
                     the data directory of another node, or restore a backup",
                    path = directory.display()
                )),
            };
        }
        let damage = received.or(log.damage.as_ref().map(describe_damage)).or_else(|| {
            if checkpoint.is_none() && !checkpoints.is_empty() {
                return Some(NO_CHECKPOINT.to_owned());
            }
            let has_lost_entries = |doubt: &mut Doubt| matches!(doubt, Doubt::Repairing | Doubt::CacheLost);
            doubt.take_if(has_lost_entries).map(|doubt| doubt.to_string())
        });
        let members = current_members(disk, directory, &identity).ok();
        let lacking = match possibly_missing_writes(&identity, members.as_ref(), log.committed) {
            Lacking::Nothing if damage.is_some() || doubt.is_some() => Lacking::Unknown,
            lacking => lacking,
        };
        Ok(Self {
            directory: directory.to_owned(),
            to,
            backup,
            identity,
            committed: log.committed,
            last: log.last,
            lacking,
            damage,
            doubt,
            checkpoint,
            log: source.directory,
            last_time: source.last_time,
            _lock: None,
        })
    }

    /// Creates the data directory of the new cluster's node. The node keeps its number, the cluster's name
    /// and the durability. `fresh` is a new random number that identifies the directory.
    ///
    /// The new cluster skips at least 10¹² revisions, so that its fencing tokens are above those of the old one.
    pub(crate) fn recover(
        &self,
        disk: &Arc<dyn Disk>,
        fresh: Incarnation,
        replacement: Option<&Replacement<'_>>,
    ) -> Result<Restored, OfflineError> {
        self.back_up(disk)?;
        let settings = DirectorySettings {
            cluster: self.identity.cluster.clone(),
            node: self.identity.node,
            quorums: Quorums::new(1, 1).expect("one of one is a quorum"),
            leadership: Leadership::Elected,
            durability: self.identity.durability,
        };
        let changes = Changes { takeover: Some(self.takeover(&**disk)), ..Changes::default() };
        refuse_unless_empty(&**disk, &self.backup, &self.to)?;
        let cluster = NewCluster::read(&**disk, &self.backup, changes)?;
        if let Some(replacement) = replacement {
            // The backup has been read, and must not count against the room of the new node.
            disk.remove_directory(&self.backup).map_err(failed("remove", &self.backup))?;
            cluster.check_room(replacement)?;
        }
        cluster.write(disk, &self.to, &settings, fresh, SEGMENT_BYTES)
    }

    /// Whether this intact node has taken over, and has been alone since. A second takeover would only raise its fencing
    /// tokens above those of a later one at another standby.
    pub(crate) fn has_taken_over(&self, disk: &dyn Disk) -> bool {
        let Self { directory, identity, .. } = self;
        load_predecessors(disk, directory).is_some()
            && self.lacking == Lacking::Nothing
            && promised(disk, directory, identity) > 0
            && current_members(disk, directory, identity).is_ok_and(|members| !members.is_configured())
    }

    fn takeover(&self, disk: &dyn Disk) -> Takeover {
        let Self { directory, identity, .. } = self;
        let earlier = load_predecessors(disk, directory).unwrap_or_default();
        let joined = load_joined(disk, directory).ok().flatten();
        let (lease_ms, mut addresses) =
            joined.map(|joined| (joined.lease_ms, joined.addresses)).unwrap_or_default();
        let members =
            current_members(disk, directory, identity).unwrap_or_default().configuration_at(Index::MAX);
        addresses.extend(members.and_then(|configuration| {
            Some((identity.node, configuration.member(identity.node)?.address.clone()))
        }));
        addresses.retain(|node, address| *node == identity.node && !address.is_empty());
        Takeover {
            predecessors: identity.cluster_id().into_iter().chain(earlier).collect(),
            joined: JoinedCluster { lease_ms, addresses },
        }
    }

    fn back_up(&self, disk: &Arc<dyn Disk>) -> Result<(), OfflineError> {
        use CheckpointError::AllDamaged;
        let mut target = Directory::create(&**disk, &self.backup)?;
        if self.log.ends_with(DAMAGED) {
            put_doubt(&mut target, Some(Doubt::Repairing))?;
            return self.back_up_readable(disk, &mut target);
        }
        match Original::find(&**disk, &self.directory)?.copy(&mut target) {
            Err(OfflineError::Log(_) | OfflineError::Checkpoint(AllDamaged(_))) if self.damage.is_some() => {
                self.back_up_readable(disk, &mut target)
            }
            made => made.map(drop),
        }
    }

    /// Backs up a damaged directory: the newest intact checkpoint, and the entries that can be read.
    fn back_up_readable(&self, disk: &Arc<dyn Disk>, target: &mut Directory<'_>) -> Result<(), OfflineError> {
        target.clear()?;
        if let Some(info) = self.checkpoint {
            copy_file(&**disk, &self.directory, &checkpoint::path(CHECKPOINT.as_ref(), info.index), target)?;
        }
        let to = log_of(&self.backup);
        let (base, term) = self.checkpoint.map_or((0, 0), |info| (info.index, info.term));
        readable::copy(disk, &self.log, &to, (base, term))?;
        let log = inspect(&**disk, &to, base, true, |_| {})?;
        let manifest = Manifest {
            source: self.identity.clone(),
            unix_seconds: text::now(),
            checkpoint: self.checkpoint.map(BackedUpCheckpoint::from),
            first: log.first,
            last: log.last,
            last_term: if log.last > base { log.last_term } else { term },
            committed: self.committed,
            segments: log.segments as u64,
            log_bytes: log.bytes,
        };
        target.finish(&manifest)
    }
}

/// Returns `path` with `ending` added to its last name. So the result is a path in the same directory.
fn sibling_path(path: &Path, ending: &str) -> Result<PathBuf, OfflineError> {
    let Some(name) = path.file_name() else {
        return wrong_use(format!(
            "{} does not end with the name of a directory: write the whole path",
            path.display()
        ));
    };
    let mut name = name.to_owned();
    name.push(ending);
    Ok(path.with_file_name(name))
}

/// Says what to do if the leader has sent a checkpoint with later entries than `committed`, and the node has
/// not installed it yet. The next start of the node installs it, even without the other members.
fn not_installed(disk: &dyn Disk, directory: &Path, committed: Index) -> Option<String> {
    let received = part::find_intact(disk, &checkpoints_of(directory)).filter(|index| *index > committed)?;
    Some(format!(
        "the leader had sent a checkpoint up to entry {received}, which this copy does not use yet: start the node \
         once with its old settings, stop it, and try again"
    ))
}

/// Describes the damage of a log without advice, because `recover` gives its own.
fn describe_damage(damage: &LogError) -> String {
    match damage {
        LogError::Missing { file, what } => format!("{}: {what}", file.display()),
        other => other.to_string(),
    }
}

/// The acknowledged writes that an intact data directory may lack. `members` is `None` if the list of members
/// cannot be read.
fn possibly_missing_writes(identity: &Identity, members: Option<&Membership>, committed: Index) -> Lacking {
    let own_member = Member { node: identity.node, incarnation: identity.incarnation };
    let counts = |members: &&Membership| members.standing(committed, own_member) == Standing::Member;
    let Some(members) = members.filter(counts) else { return Lacking::Unknown };
    // A fixed leader is always one of the n replicas that hold an acknowledged write (R13).
    if identity.leadership == Leadership::Configured(identity.node) {
        return Lacking::Nothing;
    }
    let quorums_at = |index| {
        members.configuration_at(index).map_or(identity.quorums, |configuration| configuration.quorums())
    };
    let others_suffice = |quorums: &Quorums| quorums.quorum() < quorums.replicas();
    // A change of the members may be undone until a log entry records that it is committed. Until then, the
    // old quorum is checked, too: it may have been enough to acknowledge a write.
    let before = members.configured_at().saturating_sub(1);
    let indexes = if members.is_settled(Index::MAX) { [Index::MAX; 2] } else { [Index::MAX, before] };
    indexes.map(quorums_at).into_iter().find(others_suffice).map_or(Lacking::Nothing, Lacking::HeldByOthers)
}

#[cfg(test)]
mod tests;
