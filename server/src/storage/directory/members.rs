//! The files `members` and `members-b` store the cluster's members and quorum. So the node still knows both
//! if its log is damaged (R26).
//!
//! The files `members` and `members-b` have the same content. Each is a [small file](super::small_file) with
//! the magic "QRMMEMB\n". Until a log entry sets a configuration, it has version 1 and this payload:
//!
//! ```text
//! members       varint: how many; then for each: node (u8), incarnation (u64 varint)
//! admissions    varint: how many; then for each: index (u64 varint), node, incarnation
//! committed     u64 varint: admissions up to this index are known to be committed
//! ```
//!
//! From then on, it has version 2 and this payload, so that releases that know no configurations refuse it:
//!
//! ```text
//! members       u8 0 and members as above; or 1 and a configuration
//! last change   u64 varint: the last entry that has changed `members`; 0 for none, or if it is not known
//! changes       varint: how many; then for each: index (u64 varint), and what the entry does:
//!               u8 0, node, incarnation: admits a replica; or 1 and a configuration
//! committed     u64 varint: changes up to this index are known to be committed
//! settle        u64 varint: the first entry that records that the last configuration is committed, or 0
//!
//! configuration: quorum (u8); varint: how many members; then for each: node; u8 0 and the incarnation of a
//!               voting member, or 1 for a learner; address (varint length, bytes)
//! ```
//!
//! An admission is a log entry that makes a replica with a new disk a voting member. The node writes both
//! files before it appends an admission or a configuration to its log. It writes them again when the change
//! is known to be committed, or is truncated. If the log is intact, a starting node takes only committed
//! changes from these files, and the others from the log. If the log was damaged, the node takes all changes
//! from these files.
//!
//! # A full disk
//!
//! The files `members` and `members-b` are created when a node starts, and are overwritten in place later.
//! Each then has one disk block. If the new content fits into this block, a change needs no new disk space.
//! Version 1 always fits. Version 2 leaves out changes that a later configuration has replaced, until it
//! fits. With many members and long addresses, it may still need more blocks: up to one for each
//! configuration that is left.
//!
//! The leader changes no members while its disk is full, and a follower takes no entries while its own disk
//! is full. If the disk fills up during the write itself, the node stops with an error, and has not appended
//! the change. One of the two files still has the last members, and the next start continues with them.
//!
//! # Invariants
//!
//! - `members` is written and synced first, and then `members-b`. A change takes effect only after both. So
//!   if `members` is intact, it is at least as new as `members-b`. If a crash has torn `members`, then
//!   `members-b` has the last members that took effect.
//! - If only one of the two files is intact, the other one is written first.

use std::path::Path;

use quorate_protocol::{limits, parse};
use serde::Serialize;

use crate::replica::{Membership, UNCOMMITTED_CHANGES_MAX};
use crate::storage::disk::{Disk, is_unreadable};
use crate::support::mutant::{Mutant, is_on};

use super::error::{DirectoryError, DirectoryErrorKind, failed};
use super::small_file::{HEADER_BYTES, SmallFile};
use super::{MEMBERS, MEMBERS_COPY, MEMBERS_TEMPORARY};

/// The format version of the files `members` and `members-b` after a log entry has set a configuration.
const VERSION: u32 = 2;

/// The format version of the files `members` and `members-b` until a log entry sets a configuration.
const VERSION_WITHOUT_CONFIGURATION: u32 = 1;

/// The maximum size of a payload that fits into one disk block.
const ONE_BLOCK_BYTES: usize = 4096 - HEADER_BYTES;

/// The maximum size of a configuration in bytes: a quorum, a count, and for each member a node, a role with
/// an incarnation, and an address with its length.
const CONFIGURATION_BYTES_MAX: usize =
    2 + limits::REPLICAS_MAX as usize * (1 + 11 + 2 + limits::ADDRESS_BYTES_MAX);

/// The maximum number of cluster configurations in the file `members`. The file has the configuration before
/// all listed changes, and the last committed one. Uncommitted ones count twice: the current log may have
/// some, and so may an earlier log that was found damaged.
const CONFIGURATIONS_MAX: usize = 2 + 2 * UNCOMMITTED_CHANGES_MAX;

/// The maximum size of the payload in bytes: the configurations, and at most one disk block for the replicas
/// that were admitted with new disks.
const PAYLOAD_BYTES_MAX: usize = CONFIGURATIONS_MAX * CONFIGURATION_BYTES_MAX + ONE_BLOCK_BYTES;

const COPIES: [SmallFile; 2] = [copy(MEMBERS, VERSION), copy(MEMBERS_COPY, VERSION)];

const fn copy(name: &'static str, version: u32) -> SmallFile {
    SmallFile {
        magic: *b"QRMMEMB\n",
        version,
        payload_bytes_max: PAYLOAD_BYTES_MAX,
        name,
        temporary: MEMBERS_TEMPORARY,
        not_one: "it does not begin with the magic number of a members file",
    }
}

/// Loads the stored members from the files `members` and `members-b`. `None` if both files are missing. That
/// is possible because older releases create `members` only when a replica is admitted.
pub(crate) fn load_members(disk: &dyn Disk, directory: &Path) -> Result<Option<Membership>, DirectoryError> {
    let [first, second] = load_copies(disk, directory)?;
    match (first, second) {
        (Some(Ok(members)), _) | (None, Some(Ok(members))) => Ok(Some(members)),
        (Some(Err(error)), Some(Ok(members))) if error.kind() != DirectoryErrorKind::NotForUs => {
            Ok(Some(members))
        }
        (Some(Err(error)), _) | (None, Some(Err(error))) => Err(error),
        (None, None) => Ok(None),
    }
}

/// Durably stores the members in the files `members` and `members-b`. If both files exist already, this needs
/// no new disk space, or little if the members have long addresses.
pub(crate) fn store_members(
    disk: &dyn Disk,
    directory: &Path,
    members: &Membership,
) -> Result<(), DirectoryError> {
    let (version, payload) = encode(members);
    let copies = [copy(MEMBERS, version), copy(MEMBERS_COPY, version)];
    if is_on(Mutant::AdmitsWithFullDisk) {
        return copies[0].store(disk, directory, &payload);
    }
    let found = load_copies(disk, directory)?;
    let is_intact = found.each_ref().map(|copy| matches!(copy, Some(Ok(_))));
    let order = if is_intact == [true, false] { [1, 0] } else { [0, 1] };
    for at in order {
        match &found[at] {
            // The disk cannot read this file. The file cannot be overwritten either, because the system would
            // first have to read the rest of its last block.
            Some(Err(DirectoryError::Io { source, .. })) if is_unreadable(source) => {
                copies[at].store(disk, directory, &payload)?;
            }
            Some(_) => copies[at].overwrite(disk, directory, &payload)?,
            None => copies[at].store(disk, directory, &payload)?,
        }
    }
    Ok(())
}

/// Encodes the members, and returns the format version and the payload.
fn encode(members: &Membership) -> (u32, Vec<u8>) {
    if let Some(parts) = members.admissions() {
        return (VERSION_WITHOUT_CONFIGURATION, to_bytes(&parts));
    }
    let mut payload = to_bytes(members);
    let mut shorter = members.without_oldest_change();
    while payload.len() > ONE_BLOCK_BYTES
        && let Some(members) = shorter
    {
        payload = to_bytes(&members);
        shorter = members.without_oldest_change();
    }
    (VERSION, payload)
}

fn to_bytes(value: &impl Serialize) -> Vec<u8> {
    postcard::to_vec(value).expect("members serialise, and a Vec takes every byte")
}

/// The members in `members` or in `members-b`, or the reason why they cannot be read. `None` if the file does
/// not exist.
type Copy = Option<Result<Membership, DirectoryError>>;

fn load_copies(disk: &dyn Disk, directory: &Path) -> Result<[Copy; 2], DirectoryError> {
    let names = disk.list(directory).map_err(failed("list", directory))?;
    let is_there = |copy: &SmallFile| names.iter().any(|name| name == copy.name);
    Ok(COPIES.each_ref().map(|copy| is_there(copy).then(|| load(copy, disk, directory))))
}

fn load(copy: &SmallFile, disk: &dyn Disk, directory: &Path) -> Result<Membership, DirectoryError> {
    let (version, payload) = copy.load_since(VERSION_WITHOUT_CONFIGURATION, disk, directory)?;
    let members = match version {
        VERSION_WITHOUT_CONFIGURATION => parse(&payload)
            .map(|(base, admissions, committed)| Membership::from_admissions(base, admissions, committed)),
        _ => parse(&payload),
    };
    members.map_err(|_| DirectoryError::Damaged {
        path: directory.join(copy.name),
        why: "its content is malformed",
    })
}

#[cfg(test)]
mod tests;
