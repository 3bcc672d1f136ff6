//! Judges whether intact files are also a copy of their cluster that an operator can rely on. All tools use
//! this one judgement.
//!
//! A backup lacks most of the files that show a doubt. So it gets the file `doubt`, with the name of the
//! [`Doubt`] as a JSON string. Backups of releases before 0.1.2 lack that file.

use std::io::ErrorKind;
use std::path::Path;
use std::time::Duration;

use quorate_protocol::{Durability, Index, Member};
use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::replica::Membership;
use crate::storage::directory::{
    BootId, DirectoryError, Identity, Mark, check_boot, load_held, load_members, time_behind,
};
use crate::storage::disk::Disk;

/// The file in which a backup records the doubt about its source.
pub(super) const DOUBT: &str = "doubt";

const FILE_BYTES_MAX: usize = 64;

/// A node that has not been current for longer is cut off. An election or a restart takes less.
const BEHIND_MAX: Duration = Duration::from_secs(10);

/// Why a data directory or a backup may lack writes that its cluster has acknowledged.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Doubt {
    #[error("the node's log was damaged and is not repaired yet, so it may lack its last entries")]
    Repairing,
    #[error(
        "the machine may have stopped while the node ran with --durability os, so the last entries may be \
         missing"
    )]
    CacheLost,
    #[error("the node has applied other entries than a majority, so its data is not that of the cluster")]
    Diverged,
    #[error(
        "the node began a new, empty cluster beside the existing one, so it has none of that cluster's data"
    )]
    SecondCluster,
    #[error("the node has not formed or joined a cluster, so it has none of the cluster's later writes")]
    NotFormed,
    #[error("the node was removed from the cluster, and gets none of its later writes")]
    Removed,
    #[error("the node is not a member of the cluster: it gets no writes, unless it is just being added")]
    NoMember,
    #[error("a newer data directory has replaced this one, so this one may lack acknowledged writes")]
    Replaced,
    #[error("this data directory is not admitted yet, so it may lack acknowledged writes")]
    NotAdmitted,
    #[error("the node is a learner, so it may lack acknowledged writes")]
    Learner,
    #[error("the files that say whether the node is a member cannot be read")]
    Unreadable,
    #[error(
        "the node has not been up to date with a leader for more than {} s, so it may lack the latest writes",
        BEHIND_MAX.as_secs()
    )]
    CutOff,
}

impl Doubt {
    /// Judges a data directory, whose node may be running. `identity` is after [`Identity::into_formed`].
    pub(super) fn of_directory(disk: &dyn Disk, directory: &Path, identity: &Identity) -> Option<Self> {
        match Self::of_survivor(disk, directory, identity) {
            Some(doubt) if doubt.is_fault() => Some(doubt),
            _ if time_behind(disk, directory) > BEHIND_MAX => Some(Self::CutOff),
            doubt => doubt,
        }
    }

    /// Like [`of_directory`](Self::of_directory), for a node whose cluster is lost. That it is cut off is no news.
    pub(super) fn of_survivor(disk: &dyn Disk, directory: &Path, identity: &Identity) -> Option<Self> {
        if !matches!(load_held(disk, directory), Ok(None)) {
            return Some(Self::Repairing);
        }
        if identity.durability == Durability::Os
            && check_boot(disk, directory, BootId::of_this_machine()).is_err()
        {
            return Some(Self::CacheLost);
        }
        match (Mark::load(disk, directory), current_members(disk, directory, identity)) {
            (Ok(Some(Mark::Diverged)), _) => Some(Self::Diverged),
            (Ok(Some(Mark::SecondCluster)), _) => Some(Self::SecondCluster),
            (Ok(None), Ok(members)) => Self::of_members(identity, &members),
            _ => Some(Self::Unreadable),
        }
    }

    /// Judges a node by the newest members that it knows. An uncommitted change counts, too: a node that it
    /// leaves out may never hear that it is committed.
    pub(super) fn of_members(identity: &Identity, members: &Membership) -> Option<Self> {
        let own_member = Member { node: identity.node, incarnation: identity.incarnation };
        if !identity.formed {
            return Some(Self::NotFormed);
        }
        if members.has(own_member) {
            return None;
        }
        // The members of long ago are forgotten, so `false` proves nothing.
        let has_voted =
            identity.is_founder() || members.has_at(members.configured_at().saturating_sub(1), own_member);
        let is_listed = members
            .configuration_at(Index::MAX)
            .is_some_and(|configuration| configuration.nodes().contains(own_member.node));
        Some(match members.incarnation(own_member.node) {
            Some(_) if has_voted => Self::Replaced,
            Some(_) => Self::NotAdmitted,
            None if is_listed => Self::Learner,
            None if has_voted => Self::Removed,
            None => Self::NoMember,
        })
    }

    /// Whether an operator has to act. A learner may be meant to stay one, for example to make the backups.
    pub(crate) fn is_fault(self) -> bool {
        self != Self::Learner
    }

    /// Reads the recorded reason why a backup may lack acknowledged writes, if there is one.
    pub(crate) fn load(disk: &dyn Disk, backup: &Path) -> Option<Self> {
        match disk.open_read(&backup.join(DOUBT)).and_then(|file| file.read_all(FILE_BYTES_MAX)) {
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            read => read.ok().and_then(|name| serde_json::from_slice(&name).ok()).or(Some(Self::Unreadable)),
        }
    }
}

pub(super) fn current_members(
    disk: &dyn Disk,
    directory: &Path,
    identity: &Identity,
) -> Result<Membership, DirectoryError> {
    // The stored list is empty until the members change for the first time.
    let stored = load_members(disk, directory)?.filter(|members| *members != Membership::default());
    Ok(stored.unwrap_or_else(|| identity.membership()))
}
