//! The identity of a data directory: created once, and later completed with the cluster's members (R26).
//!
//! The identity is a [small file](super::small_file) with the magic "QRMIDENT". Its payload is the postcard
//! encoding of [`Identity`]:
//!
//! ```text
//! cluster       length varint, bytes       the cluster's name
//! node          u8
//! incarnation   u64 varint                 random, chosen when the directory was created
//! replicas, quorum      u8, u8             m and n
//! leadership    variant varint, u8         0 fixed, then the leader's id; 1 elected, without the u8
//! durability    variant varint             0 fsync, 1 os
//! origin        u8 0; or 1 if restored, then: index u64 varint, 32 bytes BLAKE3 of the checkpoint
//! members       count varint, each: node u8, incarnation u64 varint: the replicas that formed the cluster
//! formed        u8                         1 once the cluster has formed, before that 0
//! ```
//!
//! The file `identity` is replaced as a whole: the new one is written as `identity.tmp`, synced and renamed,
//! and then the directory is synced.
//!
//! The version is 5. Versions 2 to 4 have the same payload, and are [raised](raise_version) when a node
//! starts. Files of version 1 are refused, because they lack the field `origin`.

use std::path::Path;
use std::{fmt, io};

use quorate_protocol::handshake::Origin;
use quorate_protocol::{
    ClusterId, Durability, Incarnation, Leadership, Member, NodeId, Quorums, limits, parse,
};
use serde::{Deserialize, Serialize};

use crate::replica::Membership;
use crate::storage::disk::{Disk, is_shortage};

use super::error::{DirectoryError, failed};
use super::small_file::SmallFile;
use super::vote::Checked;
use super::{IDENTITY, IDENTITY_TEMPORARY, check_votes, load_members, refuse_if_not_ours};

/// The oldest version of the format that is read.
const VERSION_MIN: u32 = 2;

pub(super) const FILE: SmallFile = SmallFile {
    magic: *b"QRMIDENT",
    version: 5,
    // Room for the longest cluster name, all members, and the other fields.
    payload_bytes_max: limits::CLUSTER_NAME_BYTES_MAX + limits::REPLICAS_MAX as usize * 16 + 128,
    name: IDENTITY,
    temporary: IDENTITY_TEMPORARY,
    not_one: "it does not begin with the magic number of an identity file",
};

/// These bytes are hashed before the fields that make up the cluster's id. So no other kind of data can give
/// the same hash.
const CLUSTER_ID_DOMAIN: &[u8] = b"quorate cluster 2\n";

/// The settings with which a data directory is created. They cannot change once the node has met all replicas (R4),
/// except that log entries change the number of replicas and the quorum of a cluster that has formed (R27).
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct DirectorySettings {
    /// The cluster's name, at most [`limits::CLUSTER_NAME_BYTES_MAX`] bytes.
    pub cluster: String,
    /// The node's number.
    pub node: NodeId,
    /// The number of replicas (m), and how many of them must hold a write before it is acknowledged (n).
    pub quorums: Quorums,
    /// Whether the settings name a fixed leader, or the replicas elect one.
    pub leadership: Leadership,
    /// Whether a write counts as durable only after fsync, or as soon as it is in the operating system's
    /// cache.
    pub durability: Durability,
}

impl DirectorySettings {
    /// Settings with an elected leader, and the durability `fsync`.
    pub fn new(cluster: impl Into<String>, node: NodeId, quorums: Quorums) -> Self {
        let cluster = cluster.into();
        Self { cluster, node, quorums, leadership: Leadership::Elected, durability: Durability::Fsync }
    }
}

/// The identity of a data directory.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Identity {
    /// The cluster's name.
    pub cluster: String,
    /// The node's number.
    pub node: NodeId,
    /// A random number that was chosen when the directory was created. A replaced disk gets another one.
    pub incarnation: Incarnation,
    /// The number of replicas (m) when the cluster formed, and how many of them had to hold a write before it
    /// was acknowledged (n). Log entries may have changed both numbers later.
    pub quorums: Quorums,
    /// Whether the settings name a fixed leader, or the replicas elect one.
    pub leadership: Leadership,
    /// Whether a write counts as durable only after fsync, or as soon as it is in the operating system's
    /// cache.
    pub durability: Durability,
    /// The backup from which the directory was restored; `None` if the directory began empty. All replicas of
    /// a cluster must have the same backup here, because they all continue from the restored data.
    pub origin: Option<Origin>,
    /// The m replicas that formed the cluster; empty until all of them have connected to each other. Later
    /// changes of the members are only in the log. So a node that joined the cluster later is not in this
    /// list.
    pub members: Vec<(NodeId, Incarnation)>,
    /// Whether all m replicas have confirmed that they stored the same `members`. Before that, no replica
    /// votes or acknowledges writes.
    pub formed: bool,
}

/// Creates the random number that identifies a new data directory.
pub(crate) fn random_incarnation() -> io::Result<Incarnation> {
    let mut bytes = [0; 8];
    getrandom::fill(&mut bytes).map_err(io::Error::other)?;
    Ok(Incarnation(u64::from_le_bytes(bytes)))
}

/// Loads the identity of a data directory. Fails if the directory was created with settings other than
/// `settings`. Once the cluster has formed, the number of replicas and the quorum may differ, because the log
/// decides. A directory that never joined a cluster and has no entries takes the new settings.
///
/// An empty directory gets a new identity, with the random number `fresh` as its incarnation. The
/// caller must hold the directory's lock.
pub(crate) fn open_or_create(
    disk: &dyn Disk,
    directory: &Path,
    settings: &DirectorySettings,
    fresh: Incarnation,
) -> Result<Identity, DirectoryError> {
    let names = disk.list(directory).map_err(failed("list", directory))?;
    if names.iter().any(|name| name == IDENTITY) {
        let identity = Identity::load(disk, directory)?;
        let is_decided = settings.quorums != identity.quorums && identity.leaves_quorums(disk, directory);
        if let Some(differences) = identity.differences(settings, is_decided) {
            return identity.correct(disk, directory, settings, differences);
        }
        if is_decided {
            tracing::info!(
                "the number of replicas ({}) and the quorum ({}) in the settings only apply to a new cluster. This \
                 node uses those in its data directory: change them with 'quorate members' and 'quorate quorum'",
                settings.quorums.replicas(),
                settings.quorums.quorum()
            );
        }
        return Ok(identity);
    }
    refuse_if_not_ours(disk, directory)?;
    let identity = Identity::new(settings.clone(), fresh, None);
    identity.store(disk, directory)?;
    Ok(identity)
}

/// Gives the identity the present version, so that releases before 0.1.3 refuse the directory. They would
/// take some log entries for damage, and set the whole log aside.
///
/// A crash leaves the old file or the new one. If the disk is full, the old one stays until the next start.
pub(super) fn raise_version(disk: &dyn Disk, directory: &Path) -> Result<(), DirectoryError> {
    let (version, payload) = FILE.load_since(VERSION_MIN, disk, directory)?;
    if version == FILE.version {
        return Ok(());
    }
    match FILE.store(disk, directory, &payload) {
        Err(DirectoryError::Io { source, .. }) if is_shortage(&source) => Ok(()),
        stored => stored,
    }
}

impl Identity {
    /// Creates the identity of a new directory, whose node has not connected to the other replicas yet.
    pub(crate) fn new(settings: DirectorySettings, incarnation: Incarnation, origin: Option<Origin>) -> Self {
        let DirectorySettings { cluster, node, quorums, leadership, durability } = settings;
        Self {
            cluster,
            node,
            incarnation,
            quorums,
            leadership,
            durability,
            origin,
            members: Vec::new(),
            formed: false,
        }
    }

    /// The cluster's id: a hash of its name, its settings, the backup from which it was restored, and the
    /// data directories that formed it (R26). The order of the members does not matter. `None` until the
    /// members are known.
    pub fn cluster_id(&self) -> Option<ClusterId> {
        if self.members.is_empty() {
            return None;
        }
        let mut hasher = blake3::Hasher::new();
        hasher.update(CLUSTER_ID_DOMAIN);
        hasher.update(&(self.cluster.len() as u64).to_le_bytes());
        hasher.update(self.cluster.as_bytes());
        hasher.update(&[self.quorums.replicas(), self.quorums.quorum()]);
        hasher.update(&match self.leadership {
            Leadership::Configured(node) => [1, node.get()],
            Leadership::Elected => [2, 0],
        });
        hasher.update(&match self.durability {
            Durability::Fsync => [1],
            Durability::Os => [2],
        });
        match &self.origin {
            None => hasher.update(&[0]),
            Some(Origin { index, hash }) => hasher.update(&[1]).update(&index.to_le_bytes()).update(hash),
        };
        let mut members = self.members.clone();
        members.sort_unstable();
        for (node, incarnation) in members {
            hasher.update(&[node.get()]);
            hasher.update(&incarnation.0.to_le_bytes());
        }
        let hash = hasher.finalize();
        Some(ClusterId(*hash.as_bytes().first_chunk().expect("a hash of thirty-two bytes")))
    }

    /// The replicas that formed the cluster; empty until all of them have connected to each other.
    pub(crate) fn founders(&self) -> Vec<Member> {
        self.members
            .iter()
            .map(|(node, incarnation)| Member { node: *node, incarnation: *incarnation })
            .collect()
    }

    /// Whether this directory is one of those with which the cluster formed. Otherwise the node has joined
    /// the cluster later, or its disk was replaced.
    pub(crate) fn is_founder(&self) -> bool {
        self.members.contains(&(self.node, self.incarnation))
    }

    /// The voting members at the beginning of the log: the replicas that formed the cluster. Log entries may
    /// change them later.
    pub(crate) fn membership(&self) -> Membership {
        Membership::new(self.founders())
    }

    /// The number of voting members and the quorum in the newest configuration that this node has stored as
    /// committed. `stored` are the members that [`load_members`] has returned.
    ///
    /// The cluster may have changed to a newer quorum by now. But this node has never relied on the newer
    /// quorum alone to commit an entry: before a leader does so, it stores that the change is committed.
    pub(crate) fn current_quorums(&self, stored: Option<&Membership>) -> Quorums {
        let Some(stored) = stored else { return self.quorums };
        let configuration = stored.configuration_at(stored.changes_committed_through(0));
        configuration.map_or(self.quorums, |configuration| configuration.quorums())
    }

    /// Marks a cluster of one replica as formed, because this replica has no others to wait for. Any other
    /// identity is returned unchanged: that of a larger cluster, or of a node that joined a cluster later.
    pub fn into_formed(mut self) -> Self {
        if self.quorums.replicas() == 1 && self.members.is_empty() {
            self.members = vec![(self.node, self.incarnation)];
            self.formed = true;
        }
        self
    }

    /// Loads a directory's identity, without comparing it with any settings.
    pub fn load(disk: &dyn Disk, directory: &Path) -> Result<Self, DirectoryError> {
        let (_, payload) = FILE.load_since(VERSION_MIN, disk, directory)?;
        let damaged = |why| DirectoryError::Damaged { path: directory.join(IDENTITY), why };
        let identity: Self = parse(&payload).map_err(|_| damaged("its content is malformed"))?;
        if !identity.is_consistent() {
            return Err(damaged("its list of members does not match its other fields"));
        }
        Ok(identity)
    }

    /// Durably stores this identity in a directory.
    ///
    /// # Panics
    ///
    /// Panics if the cluster's name is too long, or if `members` is wrong. This list must contain m different
    /// nodes. Before the cluster has formed, they must include this directory's node, and the list may also
    /// be empty.
    pub fn store(&self, disk: &dyn Disk, directory: &Path) -> Result<(), DirectoryError> {
        assert!(self.is_consistent(), "an identity that contradicts itself: {self:?}");
        let payload = postcard::to_vec(self).expect("an identity serialises, and a Vec takes every byte");
        FILE.store(disk, directory, &payload)
    }

    pub(crate) fn is_consistent(&self) -> bool {
        let mut nodes: Vec<NodeId> = self.members.iter().map(|(node, _)| *node).collect();
        nodes.sort_unstable();
        nodes.dedup();
        let all = self.members.len() == usize::from(self.quorums.replicas())
            && nodes.len() == self.members.len()
            && (self.is_founder() || self.formed);
        let none = self.members.is_empty() && !self.formed;
        self.cluster.len() <= limits::CLUSTER_NAME_BYTES_MAX && (all || none)
    }

    /// Whether the number of replicas and the quorum come from the log, and no longer from the settings. This
    /// is the case once the cluster has formed. A cluster of one replica is an exception: its settings count
    /// until a log entry changes the members or the quorum. Otherwise, if one of three replicas was first
    /// started alone by mistake, it would later ignore the right settings, and remain a cluster of one.
    fn leaves_quorums(&self, disk: &dyn Disk, directory: &Path) -> bool {
        let is_configured =
            |stored: Option<Membership>| stored.is_some_and(|members| members.is_configured());
        self.formed || load_members(disk, directory).is_ok_and(is_configured)
    }

    /// Whether this directory has no entries, and its node has never voted.
    pub(crate) fn is_unused(&self, disk: &dyn Disk, directory: &Path) -> bool {
        // A node stores that its cluster has formed before it votes or takes an entry (R26). The exceptions are a
        // cluster of one, and a restored directory.
        let is_waiting = !self.formed && self.quorums.replicas() > 1 && self.origin.is_none();
        // The vote gives the same answer, unless an operator has put back an old copy of the identity.
        let has_seen_no_term = |copies: Option<[Checked; 2]>| {
            copies.is_none_or(|copies| {
                copies.iter().flatten().map(|vote| vote.hard_state.term).max() == Some(0)
            })
        };
        is_waiting && check_votes(disk, directory, self).is_ok_and(has_seen_no_term)
    }

    /// Stores other settings in an [unused](Self::is_unused) directory. Any other directory refuses them (R4).
    fn correct(
        self,
        disk: &dyn Disk,
        directory: &Path,
        settings: &DirectorySettings,
        mut differences: String,
    ) -> Result<Self, DirectoryError> {
        // Other nodes may have formed the cluster with the members that this node has stored. A cluster of one is
        // what a start without any settings asks for, and could not be corrected afterwards.
        if !self.is_unused(disk, directory) || !self.members.is_empty() || settings.quorums.replicas() == 1 {
            let has_more_members = self.quorums.replicas() == 1 && settings.quorums.replicas() > 1;
            if has_more_members && self.origin.is_none() {
                // The old settings would go on with a second cluster.
                differences +=
                    " (if a larger cluster has this node as a member, move the files aside instead)";
            } else if self.origin.is_some() && !self.into_formed().formed {
                differences += ", by a restore that you can repeat with --in-place and the new settings";
            }
            return Err(DirectoryError::OtherSettings { path: directory.to_owned(), differences });
        }
        // The incarnation stays, because the vote files and the other replicas know it.
        let corrected = Self::new(settings.clone(), self.incarnation, None);
        corrected.store(disk, directory)?;
        tracing::warn!(
            "{} was made with {differences}. The directory never joined a cluster, so it takes the new settings",
            directory.display()
        );
        Ok(corrected)
    }

    /// Lists the settings that differ from those with which the directory was created. If `is_decided` is
    /// true, the log decides the number of replicas and the quorum, so these may differ.
    fn differences(&self, wanted: &DirectorySettings, is_decided: bool) -> Option<String> {
        let quorums = if is_decided { self.quorums } else { wanted.quorums };
        let differences: Vec<String> = [
            difference("cluster", &self.cluster, &wanted.cluster),
            difference("node", &self.node, &wanted.node),
            difference("replicas", &self.quorums.replicas(), &quorums.replicas()),
            difference("quorum", &self.quorums.quorum(), &quorums.quorum()),
            difference("leadership", &self.leadership, &wanted.leadership),
            difference("durability", &self.durability, &wanted.durability),
        ]
        .into_iter()
        .flatten()
        .collect();
        (!differences.is_empty()).then(|| differences.join(", "))
    }
}

fn difference<T: PartialEq + fmt::Display>(setting: &str, stored: &T, wanted: &T) -> Option<String> {
    (stored != wanted).then(|| format!("{setting} \"{stored}\", not \"{wanted}\""))
}
