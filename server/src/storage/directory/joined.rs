//! Creates the data directory of a new node that joins a cluster after it has formed (R26, R27).
//!
//! A member of the cluster has told the new node who the members are. The directory begins without entries.
//! Its node does not vote until a log entry makes it a voting member.
//!
//! The identity is written last. If a crash or a full disk interrupts the creation, the directory may have
//! vote files, but no identity. The next attempt then begins again, with a new incarnation. This is safe,
//! because a node without an identity has never run, and so has never voted.
//!
//! The file `joined` keeps those settings of the cluster that are not in the new node's identity. When the
//! node starts, it uses them unless its own settings have other values. The file is a [small
//! file](super::small_file) with the magic "QRMJOIN\n", version 1, and this payload:
//!
//! ```text
//! lease         u32 varint                 in milliseconds; 0 if the cluster used no leases
//! addresses     varint: how many; then for each: node (u8), address (varint length, bytes)
//! ```
//!
//! The files `members` and `members-b` have no addresses until a log entry first changes the members or the
//! quorum. Until then, a node that joined has the addresses of the others only from the file `joined`.
//!
//! Nodes that formed the cluster have no such file, unless they were recovered. Older releases ignore it.

use std::collections::BTreeMap;
use std::path::Path;

use quorate_protocol::entry::MembershipChange;
use quorate_protocol::shard::ShardId;
use quorate_protocol::{Incarnation, Leadership, Members, NodeId, NodeSet, limits, parse};
use serde::{Deserialize, Serialize};

use crate::replica::Membership;
use crate::storage::disk::{Disk, is_unreadable};

use super::error::{DirectoryError, failed};
use super::small_file::SmallFile;
use super::{
    DirectoryLock, IDENTITY, IDENTITY_TEMPORARY, Identity, JOINED, LOCK, MEMBERS, MEMBERS_COPY,
    MEMBERS_TEMPORARY, SHARD, VOTES, VoteFile, create_durably, is_system_file, refuse_if_not_ours, shard,
    store_members,
};

/// Only these files can remain if the creation of a new node's directory is interrupted. The creation is then
/// repeated. Any other file shows that the directory is used for something else: for instance, a node that
/// has run also has the directory `log`.
const UNFINISHED_FILES: [&str; 9] =
    [LOCK, VOTES[0], VOTES[1], MEMBERS, MEMBERS_COPY, MEMBERS_TEMPORARY, JOINED, SHARD, IDENTITY_TEMPORARY];

const FILE: SmallFile = SmallFile {
    magic: *b"QRMJOIN\n",
    version: 1,
    // Room for the lease, the number of members, and each member's node number and address with its length.
    payload_bytes_max: 5 + 1 + limits::REPLICAS_MAX as usize * (1 + 2 + limits::ADDRESS_BYTES_MAX),
    name: JOINED,
    // The file `identity` uses this temporary name, too, so `UNFINISHED_FILES` needs only one name for both.
    temporary: IDENTITY_TEMPORARY,
    not_one: "it does not begin with the magic number of a 'joined' file",
};

/// The settings of a cluster when a node joined it, except those that the node's identity contains.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct JoinedCluster {
    /// The lease in milliseconds; 0 if the cluster used no leases.
    pub(crate) lease_ms: u32,
    /// The `HOST:PORT` at which the other members connect to each member, as far as it was known.
    pub(crate) addresses: BTreeMap<NodeId, String>,
}

impl JoinedCluster {
    fn of(members: &Members) -> Self {
        let named = members.configuration.members().iter().filter(|member| !member.address.is_empty());
        let addresses = named.map(|member| (member.node, member.address.clone())).collect();
        Self { lease_ms: members.identity.lease_ms, addresses }
    }

    pub(crate) fn store(&self, disk: &dyn Disk, directory: &Path) -> Result<(), DirectoryError> {
        let payload = postcard::to_vec(self).expect("settings serialise, and a Vec takes every byte");
        FILE.store(disk, directory, &payload)
    }
}

/// Loads the settings that the cluster had when this node joined it. `None` if the directory has no file
/// `joined`.
pub(crate) fn load_joined(
    disk: &dyn Disk,
    directory: &Path,
) -> Result<Option<JoinedCluster>, DirectoryError> {
    let names = disk.list(directory).map_err(failed("list", directory))?;
    if !names.iter().any(|name| name == JOINED) {
        return Ok(None);
    }
    let damaged = |why| DirectoryError::Damaged { path: directory.join(JOINED), why };
    let payload = match FILE.load(disk, directory) {
        Err(DirectoryError::Io { source, .. }) if is_unreadable(&source) => {
            return Err(damaged("the disk cannot read it"));
        }
        loaded => loaded?,
    };
    parse(&payload).map(Some).map_err(|_| damaged("its content is malformed"))
}

/// Creates the data directory of the new node `node` of an existing cluster. `cluster` is the cluster's name.
/// `fresh` is a new random number that identifies the directory. `members` is the answer of a member to
/// `Operation::Members`. `awaited_shard` is the shard that the cluster waits to become, if any. If the directory has an
/// identity already, nothing changes.
///
/// The caller must not hold the directory's lock, because this function takes it while it works.
pub(crate) fn create_joined(
    disk: &dyn Disk,
    directory: &Path,
    cluster: &str,
    node: NodeId,
    fresh: Incarnation,
    members: &Members,
    awaited_shard: Option<ShardId>,
) -> Result<(), DirectoryError> {
    create_durably(disk, directory)?;
    if !is_unfinished(&disk.list(directory).map_err(failed("list", directory))?) {
        refuse_if_not_ours(disk, directory)?;
    }
    let _lock = DirectoryLock::take(disk, directory, node)?;
    let names = disk.list(directory).map_err(failed("list", directory))?;
    if names.iter().any(|name| name == IDENTITY) {
        return Ok(());
    }
    let identity = new_identity(cluster, node, fresh, members)
        .map_err(|why| DirectoryError::CannotJoin { path: directory.to_owned(), why })?;
    // An interrupted creation may have left vote files. They contain the random id (incarnation) that the
    // earlier attempt gave the directory. With the new id, `VoteFile::open` would report that this node's
    // vote is lost. The earlier attempt may also have asked another cluster, with another shard.
    for left in names.iter().filter(|name| VOTES.contains(&name.as_str()) || *name == SHARD) {
        let path = directory.join(left);
        disk.remove(&path).map_err(failed("remove", &path))?;
    }
    // `VoteFile::open` creates the vote files only if the identity says that the cluster has not formed.
    // Otherwise it reports that they are lost.
    let new = Identity { members: Vec::new(), formed: false, origin: None, ..identity.clone() };
    VoteFile::open(disk, directory, &new)?;
    store_members(disk, directory, &known_members(&identity, members))?;
    JoinedCluster::of(members).store(disk, directory)?;
    if let Some(awaited) = awaited_shard {
        shard::store(disk, directory, awaited)?;
    }
    identity.store(disk, directory)
}

/// Whether a directory with these files is empty, or its creation was interrupted.
fn is_unfinished(names: &[String]) -> bool {
    names.iter().all(|name| UNFINISHED_FILES.contains(&name.as_str()) || is_system_file(name))
}

/// The identity of the new node. The error says why it cannot join.
fn new_identity(
    cluster: &str,
    node: NodeId,
    fresh: Incarnation,
    members: &Members,
) -> Result<Identity, String> {
    let stored = &members.identity;
    let identity = Identity {
        cluster: cluster.to_owned(),
        node,
        incarnation: fresh,
        quorums: stored.quorums,
        leadership: stored.leadership,
        durability: stored.durability,
        origin: stored.origin,
        members: stored.founders.iter().map(|founder| (founder.node, founder.incarnation)).collect(),
        formed: true,
    };
    if identity.leadership == Leadership::Configured(node) {
        return Err(format!(
            "node {node} is the fixed leader of this cluster, and cannot be replaced: give another --id"
        ));
    }
    if !stored.formed || !identity.is_consistent() || identity.cluster_id() != stored.stored {
        return Err(format!(
            "node {} is not in a formed cluster with the name {cluster:?}: give the address of a node that is",
            stored.node
        ));
    }
    Ok(identity)
}

/// The members that the new node stores. The node uses their addresses until it has received the log.
fn known_members(identity: &Identity, members: &Members) -> Membership {
    let Members { index, settled, configuration, .. } = members;
    let founders: NodeSet = identity.members.iter().map(|(node, _)| *node).collect();
    let is_first =
        *index == 0 && configuration.quorums() == identity.quorums && configuration.nodes() == founders;
    // `index` is the log entry that has set the configuration, or 0 if the member that the new node asked
    // does not know that entry. Entries count from 1, so 0 is stored as 1.
    let index = (*index).max(1);
    let mut known = identity.membership();
    known.set(index, Some(MembershipChange::Configure(configuration.clone())));
    // If the cluster still has the configuration with which it formed, no log entry has set it. This
    // configuration is stored only for its addresses, and never marked as a committed change.
    if *settled && !is_first {
        known.commit(index);
    }
    known
}

#[cfg(test)]
mod tests;
