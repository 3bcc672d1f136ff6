//! One entry of the replicated log. The leader encodes it once, and the same bytes go to all replicas and
//! disks.
//!
//! ```text
//!  0   4   body length   u32 LE   of everything from byte 8 on
//!  4   4   CRC-32C       u32 LE   of the body
//!  8   8   term          u64 LE
//! 16   8   index         u64 LE
//! 24   …   payload                postcard `Payload`, or 127 and `extension::Payload`
//! ```
//!
//! Entries follow each other without a separator: the next entry begins where the body ends. The checksum
//! that the leader has computed stays with the entry. So it shows damage on any connection or disk.
//!
//! Numbers such as R27 are the rules in `docs/internals/replication.md`.

use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::extension::{self, MARK, Timestamp};
use crate::message::{append, bounded};
use crate::request::{SessionSequence, Write};
use crate::{Configuration, Index, Member, MessageError, SessionId, Term, limits, parse, shard};

/// The size of the header, which precedes the payload.
pub const HEADER_BYTES: usize = 24;

/// The size of the body length and the checksum, with which the header begins. The body is everything after
/// them.
const PREFIX_BYTES: usize = 8;

/// The first payload byte of an entry with [`Payload::Write`]: the number of that variant.
const WRITE: u8 = 1;

/// The first payload byte of an entry with [`Payload::Admit`].
const ADMIT: u8 = 2;

/// The first payload byte of an entry with [`Payload::Configure`].
const CONFIGURE: u8 = 5;

/// The first payload byte of an entry with [`Payload::Settle`].
const SETTLE: u8 = 6;

/// The second payload byte of an entry with [`extension::Payload::Write`].
const TIMED_WRITE: u8 = 0;

/// The second payload byte of an entry with [`extension::Payload::Expire`].
const EXPIRE: u8 = 1;

/// The second payload byte of an entry with [`extension::Payload::Shard`].
const SHARD: u8 = 2;

/// The second payload byte of an entry with [`extension::Payload::Region`].
const REGION: u8 = 3;

/// What an entry does.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Payload<'a> {
    /// An entry that changes nothing. A new leader appends it first (R15).
    Noop,
    /// Changes the store.
    Write {
        /// The write's session, and the write's number in it; none if the write has no session.
        session: Option<SessionSequence>,
        /// The change.
        #[serde(borrow)]
        write: Write<'a>,
    },
    /// Makes a replica with a new data directory a voting member. It takes the place of the same node's
    /// earlier incarnation (R27).
    Admit(Member),
    /// Opens a session. The entry's index is the session's id.
    OpenSession,
    /// Ends sessions (R25).
    EndSessions(
        #[serde(deserialize_with = "bounded::<_, _, { limits::ENDED_SESSIONS_MAX }>")] Vec<EndedSession>,
    ),
    /// Replaces the configuration: all members, and how many of them must hold a write (R27). Such an entry
    /// is sent only to replicas that have said in the handshake that they know its kind.
    Configure(Configuration),
    /// Records that the last [`Configure`](Self::Configure) before this entry is committed. From this entry
    /// on, only the new configuration counts.
    Settle,
}

/// A session that [`Payload::EndSessions`] ends. The session stays open if a write has used it since the
/// leader proposed to end it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct EndedSession {
    /// The session.
    pub session: SessionId,
    /// The index of the last entry that had used the session when the leader proposed to end it. If a later
    /// entry has used the session, the session stays open. If the client has closed the session, this is the
    /// highest possible index, so the session ends in any case.
    pub last_used: Index,
}

/// What an entry changes about the members of the cluster (R27).
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MembershipChange {
    /// A replica with a new data directory becomes a voting member ([`Payload::Admit`]).
    Admit(Member),
    /// All members and the quorum are replaced ([`Payload::Configure`]).
    Configure(Configuration),
    /// The last new configuration is committed, and the earlier one no longer counts ([`Payload::Settle`]).
    Settle,
}

/// One entry whose checksum is correct.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Entry<'a> {
    /// The term of the leader that created the entry.
    pub term: Term,
    /// The entry's position in the log.
    pub index: Index,
    /// The whole entry, header included.
    pub bytes: &'a [u8],
}

/// Why bytes are not a valid entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum EntryError {
    /// The bytes end inside an entry.
    #[error("the log entry is cut short")]
    Incomplete,
    /// No entry can have this length.
    #[error("the log entry has an impossible length of {0} bytes")]
    Length(usize),
    /// The body differs from what was written.
    #[error("the log entry's checksum is wrong")]
    Checksum,
}

impl<'a> Entry<'a> {
    /// The checksum that the leader has computed of term, index and payload.
    #[inline]
    pub fn checksum(&self) -> u32 {
        u32::from_le_bytes(self.bytes[4..PREFIX_BYTES].try_into().expect("a slice of four bytes"))
    }

    /// Decodes what the entry does, unless it [is an extension](Self::extension).
    pub fn payload(&self) -> Result<Payload<'a>, MessageError> {
        parse(&self.bytes[HEADER_BYTES..])
    }

    /// Returns the entry's write, still encoded, and the write's number in its session; none if the entry has
    /// no write. If a client repeats a write, the encoded bytes are the same. So they show whether a number
    /// was used for two different writes.
    #[inline]
    pub fn write(&self) -> Option<(Option<SessionSequence>, &'a [u8])> {
        type Before = (u8, Option<SessionSequence>);
        if self.bytes.get(HEADER_BYTES) != Some(&WRITE) {
            return None;
        }
        let ((_, session), write) = postcard::take_from_bytes::<Before>(&self.bytes[HEADER_BYTES..]).ok()?;
        Some((session, write))
    }

    /// Whether the entry has an [`extension::Payload`].
    #[inline]
    pub fn is_extension(&self) -> bool {
        self.bytes.get(HEADER_BYTES) == Some(&MARK)
    }

    /// Decodes what the entry does if it has an [`extension::Payload`].
    pub fn extension(&self) -> Option<Result<extension::Payload<'a>, MessageError>> {
        self.is_extension().then(|| parse(&self.bytes[HEADER_BYTES + 1..]))
    }

    /// Decodes the entry's step if it has an [`extension::Payload::Shard`]. For other entries, this reads only two
    /// bytes.
    pub fn shard_step(&self) -> Option<shard::Step> {
        let [MARK, SHARD, step @ ..] = self.bytes.get(HEADER_BYTES..)? else { return None };
        parse(step).ok()
    }

    /// Like [`shard_step`](Self::shard_step), for an [`extension::Payload::Region`].
    pub fn region_step(&self) -> Option<crate::region::Step> {
        let [MARK, REGION, rest @ ..] = self.bytes.get(HEADER_BYTES..)? else { return None };
        parse(rest).ok().map(|(_, step): (Timestamp, _)| step)
    }

    /// The leader's time, if the entry has one. This does not decode the rest.
    #[inline]
    pub fn time(&self) -> Option<Timestamp> {
        let [MARK, TIMED_WRITE | EXPIRE | REGION, rest @ ..] = self.bytes.get(HEADER_BYTES..)? else {
            return None;
        };
        postcard::from_bytes(rest).ok()
    }

    /// Like [`write`](Self::write), and also for the writes of [`extension::Payload`]. The bytes are those of an
    /// [`extension::Write`]. The first value is the leader's time; 0 if the entry has none.
    #[inline]
    pub fn any_write(&self) -> Option<(Timestamp, Option<SessionSequence>, &'a [u8])> {
        let Some([MARK, TIMED_WRITE, rest @ ..]) = self.bytes.get(HEADER_BYTES..) else {
            return self.write().map(|(session, write)| (0, session, write));
        };
        let ((now, session), write) = postcard::take_from_bytes(rest).ok()?;
        Some((now, session, write))
    }

    /// Returns the new voting member if the entry is a [`Payload::Admit`]. For other entries, this reads only
    /// one byte.
    #[inline]
    pub fn admission(&self) -> Option<Member> {
        if self.bytes.get(HEADER_BYTES) != Some(&ADMIT) {
            return None;
        }
        match self.payload() {
            Ok(Payload::Admit(member)) => Some(member),
            _ => None,
        }
    }

    /// Returns what the entry changes about the members of the cluster; none if it changes nothing about
    /// them. For most entries, this reads only one byte.
    #[inline]
    pub fn membership_change(&self) -> Option<MembershipChange> {
        if !matches!(self.bytes.get(HEADER_BYTES), Some(&(ADMIT | CONFIGURE | SETTLE))) {
            return None;
        }
        match self.payload() {
            Ok(Payload::Admit(member)) => Some(MembershipChange::Admit(member)),
            Ok(Payload::Configure(configuration)) => Some(MembershipChange::Configure(configuration)),
            Ok(Payload::Settle) => Some(MembershipChange::Settle),
            _ => None,
        }
    }

    /// Reads the entry at the start of `bytes`.
    #[inline]
    pub fn parse(bytes: &'a [u8]) -> Result<Self, EntryError> {
        let Some(header) = bytes.first_chunk::<HEADER_BYTES>() else { return Err(EntryError::Incomplete) };
        let word =
            |at: usize| u32::from_le_bytes([header[at], header[at + 1], header[at + 2], header[at + 3]]);
        let long = |at: usize| u64::from(word(at)) | u64::from(word(at + 4)) << 32;
        let length = word(0) as usize;
        if !(HEADER_BYTES - PREFIX_BYTES..=limits::ENTRY_BYTES_MAX - PREFIX_BYTES).contains(&length) {
            return Err(EntryError::Length(length));
        }
        let Some(bytes) = bytes.get(..PREFIX_BYTES + length) else { return Err(EntryError::Incomplete) };
        if crc32c::crc32c(&bytes[PREFIX_BYTES..]) != word(4) {
            return Err(EntryError::Checksum);
        }
        Ok(Self { term: long(8), index: long(16), bytes })
    }
}

/// Appends an entry to `out`, and returns its size in bytes.
///
/// # Panics
///
/// Panics if the payload cannot be serialised. This never happens with a [`Payload`].
pub fn encode(term: Term, index: Index, payload: &Payload<'_>, out: &mut Vec<u8>) -> usize {
    encode_any(term, index, payload, out)
}

/// Like [`encode`], for an entry with an [`extension::Payload`].
pub fn encode_extension(
    term: Term,
    index: Index,
    payload: &extension::Payload<'_>,
    out: &mut Vec<u8>,
) -> usize {
    encode_any(term, index, &(MARK, payload), out)
}

fn encode_any(term: Term, index: Index, payload: &impl Serialize, out: &mut Vec<u8>) -> usize {
    let start = out.len();
    out.extend_from_slice(&[0; PREFIX_BYTES]);
    out.extend_from_slice(&term.to_le_bytes());
    out.extend_from_slice(&index.to_le_bytes());
    append(payload, out);
    let (prefix, body) = out[start..].split_at_mut(PREFIX_BYTES);
    let length = u32::try_from(body.len()).expect("requests are far below 4 GiB");
    prefix[..4].copy_from_slice(&length.to_le_bytes());
    prefix[4..].copy_from_slice(&crc32c::crc32c(body).to_le_bytes());
    out.len() - start
}

/// Reads and checks consecutive entries. The first error ends the iteration.
#[inline]
pub fn iterate(bytes: &[u8]) -> impl Iterator<Item = Result<Entry<'_>, EntryError>> {
    let mut rest = bytes;
    std::iter::from_fn(move || {
        if rest.is_empty() {
            return None;
        }
        let entry = Entry::parse(rest);
        rest = match entry {
            Ok(entry) => &rest[entry.bytes.len()..],
            Err(_) => &[],
        };
        Some(entry)
    })
}
