//! Encodes and decodes the parts of a checkpoint file, and checks their content. The parent module shows the
//! layout.
//!
//! This module does not access files. The writer and the reader of a checkpoint check every block with the
//! same type, [`Contents`]. So the writer never writes a block that the reader would refuse.

mod contents;

use quorate_protocol::extension::{Item, WriteResult};
use quorate_protocol::{ClusterId, Configuration, Index, Member, SessionId, Term, limits};
use thiserror::Error;

use super::CheckpointHeader;
use crate::storage::store::stored::{ATTRIBUTES_BYTES, attributes, stored_bytes, unpack};
use crate::storage::store::{Done, Session, Store};

pub(super) use contents::Contents;

/// The minimum size of a block's payload in bytes. A block ends with the session or record that reaches this
/// size. Only the last block of sessions and the last block of records may be smaller.
pub const BLOCK_BYTES: usize = 64 << 10;

/// The format version of a shard's checkpoint, whose revisions may be above its index. Each checkpoint has the
/// lowest version that can hold it, because release 0.1.7 refuses any other.
pub(super) const VERSION: u32 = 6;

/// The format version of any other checkpoint that may have expiries, kinds and the results of increments.
const VERSION_EXTENDED: u32 = 5;

/// The format version of any other checkpoint that contains a configuration: all members, their addresses and
/// the quorum.
const VERSION_WITH_CONFIGURATION: u32 = 4;

/// The format version of all other checkpoints.
pub(super) const VERSION_WITHOUT_CONFIGURATION: u32 = 3;

pub(super) const HEADER_BYTES: usize = 48;
pub(super) const BLOCK_HEADER_BYTES: usize = 12;
pub(super) const FOOTER_BYTES: usize = 76;
/// The file's BLAKE3 hash covers this many bytes at the start of the footer.
pub(super) const FOOTER_HASHED_BYTES: usize = 32;

/// The maximum size of a block's payload in bytes. A payload reaches this size if it was one byte short of
/// [`BLOCK_BYTES`], and the largest possible record was then added.
pub(super) const PAYLOAD_BYTES_MAX: usize = BLOCK_BYTES - 1
    + RECORD_HEADER_BYTES
    + limits::KEY_BYTES_MAX
    + limits::VALUE_BYTES_MAX
    + ATTRIBUTES_BYTES;

const MAGIC: [u8; 8] = *b"QRMCKPT\n";
const END_MAGIC: [u8; 8] = *b"QRMCKEND";
pub(super) const RECORD_HEADER_BYTES: usize = 14;
/// The bit beside the length of a record's value that says that attributes follow the value.
const HAS_ATTRIBUTES: u32 = 1 << 31;
const SESSION_HEADER_BYTES: usize = 28;
const RESULT_BYTES: usize = 33;
const TERM_BYTES: usize = 16;
const MEMBER_BYTES: usize = 9;
const TERMS_PER_BLOCK: usize = 4096;

/// The most that a record has beside its key and value.
pub(crate) const RECORD_OVERHEAD_BYTES: usize = RECORD_HEADER_BYTES + ATTRIBUTES_BYTES;

/// About the size that a checkpoint of the store would have, if all its keys had a TTL.
pub(crate) fn expected_bytes(store: &Store) -> u64 {
    let records = store.keys() * RECORD_OVERHEAD_BYTES as u64;
    let sessions =
        store.sessions() * SESSION_HEADER_BYTES as u64 + store.session_results() * RESULT_BYTES as u64;
    store.bytes() + records + sessions
}

const _: () = assert!(limits::KEY_BYTES_MAX <= u16::MAX as usize);
const _: () = assert!(PAYLOAD_BYTES_MAX <= u32::MAX as usize);
const _: () = assert!(
    BLOCK_BYTES - 1 + SESSION_HEADER_BYTES + limits::SESSION_WINDOW as usize * RESULT_BYTES
        <= PAYLOAD_BYTES_MAX
);
const _: () = assert!(TERMS_PER_BLOCK * TERM_BYTES <= PAYLOAD_BYTES_MAX);

/// The content of a block.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Kind {
    Terms = 1,
    Records = 2,
    Sessions = 3,
    Members = 4,
    Configuration = 5,
}

/// The rule of the checkpoint format that a block breaks.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum BlockProblem {
    /// The block is empty, larger than any block can be, or longer than the rest of the file.
    #[error("a block has the impossible length of {0} bytes")]
    Length(usize),
    /// This version of the program does not know this kind of block.
    #[error("a block has the unknown kind {0}")]
    Kind(u32),
    /// The block is damaged.
    #[error("a block's checksum is wrong")]
    Checksum,
    /// A record has an impossible length, revision or expiry.
    #[error("a record is malformed")]
    Record,
    /// A key is not greater than the previous key.
    #[error("keys are out of order")]
    Order,
    /// A block of sessions or records must end with the item that brings it to [`BLOCK_BYTES`]. This block
    /// has further items, or the previous block of the same kind ended too early.
    #[error("a block is too short or too long")]
    Boundary,
    /// A client session cannot be decoded, or it stores a result that no write could have had.
    #[error("a session is malformed")]
    Session,
    /// The ids of the sessions do not ascend, there are too many sessions, or sessions come after records.
    #[error("the sessions are out of order")]
    Sessions,
    /// The list of terms does not ascend, does not end with the term in the header, or comes after other
    /// blocks.
    #[error("the list of terms is wrong")]
    Terms,
    /// The members are not sorted by node number, or their block does not follow the list of terms.
    #[error("the list of members is out of order")]
    Members,
    /// The configuration is malformed, its voting members are not those in the block of members, or its block
    /// is in the wrong place. This is also the error if the file has a configuration although its version
    /// allows none, or has none although its version requires one.
    #[error("the list of members and their addresses is missing or wrong")]
    Configuration,
}

/// The fields of a checkpoint file's header. The list of terms is not in the header, but in blocks of its
/// own.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Header {
    pub(super) version: u32,
    pub(super) index: Index,
    pub(super) term: Term,
    pub(super) cluster: ClusterId,
}

/// The fields of the footer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Footer {
    pub(super) index: Index,
    pub(super) term: Term,
    pub(super) keys: u64,
    pub(super) blocks: u64,
    pub(super) hash: [u8; 32],
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("a slice of four bytes"))
}

fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("a slice of eight bytes"))
}

/// The format version of a checkpoint.
fn version(is_shard: bool, is_extended: bool, has_configuration: bool) -> u32 {
    match (is_extended, has_configuration) {
        _ if is_shard => VERSION,
        (true, _) => VERSION_EXTENDED,
        (false, true) => VERSION_WITH_CONFIGURATION,
        (false, false) => VERSION_WITHOUT_CONFIGURATION,
    }
}

impl Header {
    pub(super) fn of(header: &CheckpointHeader) -> Self {
        let version = version(header.is_shard, header.is_extended, header.configuration.is_some());
        Self { version, index: header.index, term: header.term, cluster: header.cluster }
    }

    pub(super) fn is_extended(&self) -> bool {
        self.version >= VERSION_EXTENDED
    }

    pub(super) fn is_shard(&self) -> bool {
        self.version == VERSION
    }

    pub(super) fn encode(&self) -> [u8; HEADER_BYTES] {
        let mut bytes = [0; HEADER_BYTES];
        bytes[..8].copy_from_slice(&MAGIC);
        bytes[8..12].copy_from_slice(&self.version.to_le_bytes());
        bytes[12..20].copy_from_slice(&self.index.to_le_bytes());
        bytes[20..28].copy_from_slice(&self.term.to_le_bytes());
        bytes[28..44].copy_from_slice(&self.cluster.0);
        let checksum = crc32c::crc32c(&bytes[..44]);
        bytes[44..].copy_from_slice(&checksum.to_le_bytes());
        bytes
    }

    /// Reads a header; `None` if the bytes are damaged or not a header.
    pub(super) fn parse(bytes: &[u8; HEADER_BYTES]) -> Option<Self> {
        let whole = bytes[..8] == MAGIC && crc32c::crc32c(&bytes[..44]) == u32_at(bytes, 44);
        whole.then(|| Self {
            version: u32_at(bytes, 8),
            index: u64_at(bytes, 12),
            term: u64_at(bytes, 20),
            cluster: ClusterId(bytes[28..44].try_into().expect("a slice of sixteen bytes")),
        })
    }
}

impl Footer {
    /// Encodes those fields of the footer that the file's BLAKE3 hash covers.
    pub(super) fn encode_hashed(&self) -> [u8; FOOTER_HASHED_BYTES] {
        let mut bytes = [0; FOOTER_HASHED_BYTES];
        let fields = [self.index, self.term, self.keys, self.blocks];
        for (place, field) in bytes.as_chunks_mut().0.iter_mut().zip(fields) {
            *place = field.to_le_bytes();
        }
        bytes
    }

    pub(super) fn encode(&self) -> [u8; FOOTER_BYTES] {
        let mut bytes = [0; FOOTER_BYTES];
        bytes[..32].copy_from_slice(&self.encode_hashed());
        bytes[32..64].copy_from_slice(&self.hash);
        let checksum = crc32c::crc32c(&bytes[..64]);
        bytes[64..68].copy_from_slice(&checksum.to_le_bytes());
        bytes[68..].copy_from_slice(&END_MAGIC);
        bytes
    }

    /// Reads a footer; `None` if the bytes are damaged or not a footer.
    pub(super) fn parse(bytes: &[u8; FOOTER_BYTES]) -> Option<Self> {
        let whole = bytes[68..] == END_MAGIC && crc32c::crc32c(&bytes[..64]) == u32_at(bytes, 64);
        whole.then(|| Self {
            index: u64_at(bytes, 0),
            term: u64_at(bytes, 8),
            keys: u64_at(bytes, 16),
            blocks: u64_at(bytes, 24),
            hash: bytes[32..64].try_into().expect("a slice of thirty-two bytes"),
        })
    }
}

/// Encodes a block, with header and payload, into `frame`. This replaces the old content of `frame`.
pub(super) fn encode_block(kind: Kind, payload: &[u8], frame: &mut Vec<u8>) {
    let length = u32::try_from(payload.len()).expect("the writer has checked it against PAYLOAD_BYTES_MAX");
    frame.clear();
    frame.extend_from_slice(&length.to_le_bytes());
    frame.extend_from_slice(&(kind as u32).to_le_bytes());
    let checksum = crc32c::crc32c_append(crc32c::crc32c(frame), payload);
    frame.extend_from_slice(&checksum.to_le_bytes());
    frame.extend_from_slice(payload);
}

/// Reads the payload's length from a block's header. The header may be damaged, so the caller must check
/// whether a block can have this length.
pub(super) fn payload_bytes(header: &[u8]) -> usize {
    u32_at(header, 0) as usize
}

/// Checks a block's checksum, and returns its kind and payload.
pub(super) fn parse_block(frame: &[u8]) -> Result<(Kind, &[u8]), BlockProblem> {
    let payload = &frame[BLOCK_HEADER_BYTES..];
    if crc32c::crc32c_append(crc32c::crc32c(&frame[..8]), payload) != u32_at(frame, 8) {
        return Err(BlockProblem::Checksum);
    }
    match u32_at(frame, 4) {
        1 => Ok((Kind::Terms, payload)),
        2 => Ok((Kind::Records, payload)),
        3 => Ok((Kind::Sessions, payload)),
        4 => Ok((Kind::Members, payload)),
        5 => Ok((Kind::Configuration, payload)),
        other => Err(BlockProblem::Kind(other)),
    }
}

/// Encodes the list of terms as the payloads of one or more blocks.
pub(super) fn encode_terms(terms: &[(Index, Term)]) -> impl Iterator<Item = Vec<u8>> {
    terms.chunks(TERMS_PER_BLOCK).map(|chunk| {
        chunk.iter().flat_map(|(first, term)| [first.to_le_bytes(), term.to_le_bytes()]).flatten().collect()
    })
}

/// Encodes the members as the payload of a block; `None` if there are no members.
pub(super) fn encode_members(members: &[Member]) -> Option<Vec<u8>> {
    let bytes = members
        .iter()
        .flat_map(|member| std::iter::once(member.node.get()).chain(member.incarnation.0.to_le_bytes()));
    (!members.is_empty()).then(|| bytes.collect())
}

/// Encodes the configuration as the payload of a block.
pub(super) fn encode_configuration(configuration: &Configuration) -> Vec<u8> {
    postcard::to_vec(configuration).expect("a configuration serialises, and a Vec takes every byte")
}

/// Appends one record to `block`. Once the block has [`BLOCK_BYTES`] or more, the caller must begin another
/// block.
///
/// # Panics
///
/// Panics if the key or the value exceeds the protocol's limits. The store never contains such a record.
pub fn encode_record(Item { key, record }: Item<'_>, block: &mut Vec<u8>) {
    assert!(
        (1..=limits::KEY_BYTES_MAX).contains(&key.len()) && record.value.len() <= limits::VALUE_BYTES_MAX
    );
    let attributes = attributes(&record);
    let flag = if attributes.is_some() { HAS_ATTRIBUTES } else { 0 };
    block.extend_from_slice(&(key.len() as u16).to_le_bytes());
    block.extend_from_slice(&(record.value.len() as u32 | flag).to_le_bytes());
    block.extend_from_slice(&record.revision.to_le_bytes());
    block.extend_from_slice(key);
    block.extend_from_slice(record.value);
    attributes.iter().for_each(|attributes| block.extend_from_slice(attributes));
}

/// The size of an encoded record in bytes.
fn record_bytes(Item { key, record }: &Item<'_>) -> usize {
    RECORD_HEADER_BYTES + key.len() + stored_bytes(record)
}

/// Decodes the record at the start of `bytes`. Returns the record and the remaining bytes.
fn parse_record(bytes: &[u8]) -> Option<(Item<'_>, &[u8])> {
    let (header, rest) = bytes.split_first_chunk::<RECORD_HEADER_BYTES>()?;
    let key_bytes = usize::from(u16::from_le_bytes([header[0], header[1]]));
    let value_bytes = (u32_at(header, 2) & !HAS_ATTRIBUTES) as usize;
    let has_attributes = u32_at(header, 2) & HAS_ATTRIBUTES != 0;
    if !(1..=limits::KEY_BYTES_MAX).contains(&key_bytes) || value_bytes > limits::VALUE_BYTES_MAX {
        return None;
    }
    let (key, rest) = rest.split_at_checked(key_bytes)?;
    let (value, rest) =
        rest.split_at_checked(value_bytes + if has_attributes { ATTRIBUTES_BYTES } else { 0 })?;
    let record = unpack(u64_at(header, 6), value, has_attributes);
    let is_possible = record.is_plain() != has_attributes && record.deadline <= Some(limits::DEADLINE_MAX);
    is_possible.then_some((Item { key, record }, rest))
}

/// Decodes the records of a block. Iteration ends at the first malformed record.
pub(super) fn records(mut payload: &[u8]) -> impl Iterator<Item = Result<Item<'_>, BlockProblem>> {
    std::iter::from_fn(move || {
        if payload.is_empty() {
            return None;
        }
        let Some((record, rest)) = parse_record(payload) else {
            payload = &[];
            return Some(Err(BlockProblem::Record));
        };
        payload = rest;
        Some(Ok(record))
    })
}

/// Appends one session to `block`. Once the block has [`BLOCK_BYTES`] or more, the caller must begin another
/// block.
#[deny(clippy::wildcard_enum_match_arm)]
pub(crate) fn encode_session(id: SessionId, session: &Session, block: &mut Vec<u8>) {
    block.extend_from_slice(&id.to_le_bytes());
    block.extend_from_slice(&session.last_used.to_le_bytes());
    block.extend_from_slice(&session.lowest.to_le_bytes());
    block.extend_from_slice(&(session.results().len() as u32).to_le_bytes());
    for Done { sequence, index, checksum, result } in session.results() {
        let (what, number, revision) = match *result {
            WriteResult::Applied { existed } => (0, existed, 0),
            WriteResult::ConditionFailed { step, revision } => {
                revision.map_or((1, step, 0), |revision| (2, step, revision))
            }
            WriteResult::Counted(sum) => (3, 0, sum.cast_unsigned()),
            WriteResult::NotANumber => (4, 0, 0),
            WriteResult::Overflow => (5, 0, 0),
            WriteResult::WrongKind => (6, 0, 0),
            WriteResult::Moved => (7, 0, 0),
            _ => unreachable!("the store has no other results"),
        };
        block.extend_from_slice(&sequence.to_le_bytes());
        block.extend_from_slice(&index.to_le_bytes());
        block.extend_from_slice(&checksum.to_le_bytes());
        block.push(what);
        block.extend_from_slice(&u32::to_le_bytes(number));
        block.extend_from_slice(&Index::to_le_bytes(revision));
    }
}

/// Decodes the session at the start of `bytes`, and checks every rule that concerns a single session. Returns
/// the session and the remaining bytes.
fn parse_session(bytes: &[u8]) -> Option<((SessionId, Session), &[u8])> {
    let (header, rest) = bytes.split_first_chunk::<SESSION_HEADER_BYTES>()?;
    let id = u64_at(header, 0);
    let last_used = u64_at(header, 8);
    let lowest = u64_at(header, 16);
    let count = u32_at(header, 24) as usize;
    if id == 0 || last_used < id || count as u64 > limits::SESSION_WINDOW {
        return None;
    }
    let (results, rest) = rest.split_at_checked(count * RESULT_BYTES)?;
    let mut done: Vec<Done> = Vec::with_capacity(count);
    for bytes in results.as_chunks::<RESULT_BYTES>().0 {
        let result = parse_result(bytes)?;
        let rises = done.last().is_none_or(|before| before.sequence < result.sequence);
        let place = result.sequence.checked_sub(lowest)?;
        if !rises || place >= limits::SESSION_WINDOW || !(id + 1..=last_used).contains(&result.index) {
            return None;
        }
        done.push(result);
    }
    Some(((id, Session::new(last_used, lowest, done)), rest))
}

fn parse_result(bytes: &[u8]) -> Option<Done> {
    let index = u64_at(bytes, 8);
    let number = u32_at(bytes, 21);
    let revision = u64_at(bytes, 25);
    let is_count = number as usize <= limits::BATCH_MUTATIONS_MAX;
    let is_place = (number as usize) < limits::BATCH_MUTATIONS_MAX;
    let result = match bytes[20] {
        0 if is_count && revision == 0 => WriteResult::Applied { existed: number },
        1 if is_place && revision == 0 => WriteResult::ConditionFailed { step: number, revision: None },
        2 if is_place && revision > 0 => {
            WriteResult::ConditionFailed { step: number, revision: Some(revision) }
        }
        3 if number == 0 => WriteResult::Counted(revision.cast_signed()),
        4 if number == 0 && revision == 0 => WriteResult::NotANumber,
        5 if number == 0 && revision == 0 => WriteResult::Overflow,
        6 if number == 0 && revision == 0 => WriteResult::WrongKind,
        7 if number == 0 && revision == 0 => WriteResult::Moved,
        _ => return None,
    };
    Some(Done { sequence: u64_at(bytes, 0), index, checksum: u32_at(bytes, 16), result })
}

/// Decodes the sessions of a block. Iteration ends at the first malformed session.
pub(super) fn sessions(
    mut payload: &[u8],
) -> impl Iterator<Item = Result<(SessionId, Session), BlockProblem>> {
    std::iter::from_fn(move || {
        if payload.is_empty() {
            return None;
        }
        let Some((session, rest)) = parse_session(payload) else {
            payload = &[];
            return Some(Err(BlockProblem::Session));
        };
        payload = rest;
        Some(Ok(session))
    })
}
