//! Blocks and items of a checkpoint. A store is written to a checkpoint in blocks, and read back as items.

use quorate_protocol::{SessionId, extension, limits};

use super::format::{BLOCK_BYTES, encode_record, encode_session};
use crate::storage::store::{Session, Store};
use crate::support::mutant::{Mutant, is_on};

/// A block of a checkpoint, with many encoded sessions or records. All blocks of sessions come before the
/// records.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Block {
    /// Sessions, encoded by `encode_session`.
    Sessions(Vec<u8>),
    /// Records, encoded by [`encode_record`].
    Records(Vec<u8>),
}

impl Block {
    /// The size of the block's payload in bytes.
    pub fn bytes(&self) -> usize {
        match self {
            Self::Sessions(payload) | Self::Records(payload) => payload.len(),
        }
    }

    /// Whether the block's payload is empty. Empty blocks are not written.
    pub fn is_empty(&self) -> bool {
        self.bytes() == 0
    }
}

/// An item of a checkpoint. The number of keys comes first, then all client sessions, then all keys.
#[derive(Debug)]
pub enum Item<'a> {
    /// The store [is extended](Store::is_extended). If so, this comes before all other items.
    Extended,
    /// The number of keys in the checkpoint.
    Keys(u64),
    /// A client session.
    Session(SessionId, Session),
    /// A key with all that the store holds for it.
    Record(extension::Item<'a>),
}

impl Item<'_> {
    /// Adds this item of a checkpoint to a store.
    pub(crate) fn restore(self, store: &mut Store) {
        match self {
            Self::Extended => store.restore_extended(),
            Self::Keys(count) => store.make_room(count),
            Self::Session(id, session) => store.restore_session(id, session),
            Self::Record(item) => store.restore(item),
        }
    }
}

/// Returns the next block of the store's snapshot, and whether it is the last block. Keys that were created
/// after the snapshot began are skipped. A call that skips many keys may return an empty block, although more
/// blocks follow.
///
/// # Panics
///
/// Panics if the store has no snapshot.
pub(crate) fn next_block(store: &mut Store) -> (Block, bool) {
    let mut sessions = Vec::new();
    store.read_snapshot_sessions(|id, session| {
        if !is_on(Mutant::SessionsNotInCheckpoint) {
            encode_session(id, session, &mut sessions);
        }
        sessions.len() < BLOCK_BYTES
    });
    if !sessions.is_empty() {
        return (Block::Sessions(sessions), false);
    }
    let mut records = std::mem::take(store.unfinished());
    records.reserve(BLOCK_BYTES + limits::KEY_BYTES_MAX - records.len());
    let more = store.read_snapshot(|mut item| {
        item.record.deadline.take_if(|_| is_on(Mutant::ExpiriesNotInCheckpoint));
        encode_record(item, &mut records);
        records.len() < BLOCK_BYTES
    });
    if more && records.len() < BLOCK_BYTES {
        *store.unfinished() = records;
        return (Block::Records(Vec::new()), false);
    }
    (Block::Records(records), !more)
}

#[cfg(test)]
mod tests;
