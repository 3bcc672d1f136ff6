//! The operations and log entries that were added after release 0.1.1, and their outcomes.
//!
//! Programs may match on all variants of [`request::Operation`](crate::request::Operation),
//! [`response::Outcome`](crate::response::Outcome) and [`entry::Payload`](crate::entry::Payload), so these enums
//! cannot grow. On the wire, the enums of this module are their variant 127. So a receiver that gets
//! [`MessageError::Unknown`](crate::MessageError::Unknown) for a request or a response parses it again as one of
//! this module.
//!
//! A node refuses these requests like all others, with a [`response::Response`](crate::response::Response). If
//! it does not know the operation, the refusal is [`Unsupported`](crate::response::Refusal::Unsupported). A write
//! also gets `Unknown`, `Stored` and `Progress` in that form.

mod record;
mod write;

use serde::{Deserialize, Serialize};

use crate::health::Health;
use crate::message::bounded;
use crate::request::{Consistency, Range, SessionSequence, Token, WriteOptions};
use crate::response::Receipt;
use crate::shard::{self, Slots};
use crate::vitals::Timings;
use crate::{NodeId, limits, region};

pub use record::{Change, Event, Item, Record, Timestamp, ValueKind};
pub use write::{Action, Condition, Expiry, InvalidWrite, Step, Write, WriteResult};

/// One request.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Request<'a> {
    /// The id of the request, which its responses repeat.
    pub id: u64,
    /// How long the client waits, in milliseconds; 0 if there is no deadline.
    pub deadline_ms: u32,
    mark: Mark,
    /// What the server should do.
    #[serde(borrow)]
    pub operation: Operation<'a>,
}

/// The operation that a request asks for.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Operation<'a> {
    /// Asks what keeps the node from being well. It needs the same right as the status.
    Health,
    /// Changes the store. The leader takes steps only once all members know them.
    Write {
        /// How the write is acknowledged.
        options: WriteOptions,
        /// The change.
        #[serde(borrow)]
        write: Write<'a>,
    },
    /// Reads several keys at one index.
    GetMany {
        /// How fresh the read must be.
        consistency: Consistency,
        /// The keys. If their values have more than [`limits::READ_BYTES_MAX`] together, the read is refused.
        #[serde(borrow)]
        keys: Keys<'a>,
        /// Whether the answer has the values.
        values: bool,
    },
    /// Reads one page of the keys of a range.
    Scan {
        /// How fresh the read must be.
        consistency: Consistency,
        /// The range to read.
        #[serde(borrow)]
        range: Range<'a>,
        /// The most items on the page, at most [`limits::SCAN_ITEMS_MAX`].
        items_max: u32,
        /// Whether the page begins with the last key of the range, and descends.
        reverse: bool,
        /// Whether the answer has the values.
        values: bool,
    },
    /// Like [`request::Operation::Watch`](crate::request::Operation::Watch), with changes that say more.
    Watch {
        /// The range to watch.
        #[serde(borrow)]
        range: Range<'a>,
        /// Report the changes after this entry; if none is given, after the last entry that the node has
        /// applied.
        after: Option<Token>,
    },
    /// Asks about the shard, or takes part in a move.
    Shard(shard::Request),
    /// Like [`Scan`](Self::Scan), for the keys in some slots. The shard must own them all.
    ScanSlots {
        /// How fresh the read must be.
        consistency: Consistency,
        /// The range to read.
        #[serde(borrow)]
        range: Range<'a>,
        /// The most items on the page, at most [`limits::SCAN_ITEMS_MAX`].
        items_max: u32,
        /// Whether the page begins with the last key of the range, and descends.
        reverse: bool,
        /// Whether the answer has the values.
        values: bool,
        /// The slots.
        slots: Slots,
    },
    /// Like [`Watch`](Self::Watch), at a shard. It reports the changes of all slots that the shard owns, and a
    /// [`Departure`](shard::Departure) whenever some of them leave.
    WatchShard {
        /// The range to watch.
        #[serde(borrow)]
        range: Range<'a>,
        /// Report the changes after this entry; if none is given, after the last entry that the node has
        /// applied.
        after: Option<Token>,
        /// The slots that the shard must have owned at that entry.
        owned: Slots,
    },
    /// Asks about the region, or reads or merges versions of its shared keys.
    Region(Box<region::Request>),
    /// Like [`Write`](Self::Write), with keys in any slots of one shard. If the shard lacks one of them, it refuses the
    /// whole write as [moved](shard::moved). So this is only for keys that the client could also write one by one.
    WriteSlots {
        /// How the write is acknowledged.
        options: WriteOptions,
        /// The change.
        #[serde(borrow)]
        write: Write<'a>,
    },
    /// Like [`request::Operation::HandOver`](crate::request::Operation::HandOver), and with the same answers. But a
    /// follower passes it on to its leader.
    HandOver {
        /// The new leader; none if any replica may lead.
        to: Option<NodeId>,
    },
    /// Asks for the node's rank and recent times. It needs the same right as the status.
    Timings,
    /// Asks which release the node runs. It needs the same right as the status.
    Release,
    /// Asks whether the node's data is stale, by the rule of watches. Like a ping, it needs no right.
    Staleness,
}

/// Up to [`limits::BATCH_MUTATIONS_MAX`] keys.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Keys<'a>(
    #[serde(
        borrow,
        serialize_with = "serialize_keys",
        deserialize_with = "bounded::<_, _, { limits::BATCH_MUTATIONS_MAX }>"
    )]
    pub Vec<&'a [u8]>,
);

/// Serde would write each byte of a key by itself.
fn serialize_keys<S: serde::Serializer>(keys: &[&[u8]], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(keys.iter().map(|key| serde_bytes::Bytes::new(key)))
}

/// One answer to a request.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Response<'a> {
    /// The id of the request.
    pub id: u64,
    mark: Mark,
    /// The answer.
    #[serde(borrow)]
    pub outcome: Outcome<'a>,
}

/// The answer to a request that was not refused.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Outcome<'a> {
    /// The health of the node.
    Health(Health),
    /// The write is committed.
    Written {
        /// Where the write is in the log, and how safe it is.
        receipt: Receipt,
        /// What the write did.
        result: WriteResult,
        /// The value on which a condition has failed. Sessions do not remember it, so it is left out if the key
        /// has changed since. It is also left out above [`limits::FOUND_BYTES_MAX`], and if the write has waited
        /// for further copies.
        #[serde(borrow, with = "serde_bytes")]
        found: Option<&'a [u8]>,
    },
    /// The answer to [`Operation::GetMany`].
    Records {
        /// The last log entry that the read has seen.
        token: Token,
        /// The time of the node that answers.
        now: Timestamp,
        /// One for each key of the request, in its order; none if the key is absent.
        #[serde(borrow, deserialize_with = "bounded::<_, _, { limits::BATCH_MUTATIONS_MAX }>")]
        records: Vec<Option<Record<'a>>>,
    },
    /// One page of a scan.
    Page {
        /// The last log entry that the read has seen.
        token: Token,
        /// The time of the node that answers.
        now: Timestamp,
        /// The items in the order that was asked for.
        #[serde(borrow, deserialize_with = "bounded::<_, _, { limits::SCAN_ITEMS_MAX }>")]
        items: Vec<Item<'a>>,
        /// Whether the range has more keys after the last item.
        more: bool,
    },
    /// Changes for a watch. More responses follow under the same id.
    Changes {
        /// All changes up to this entry have been reported.
        through: Token,
        /// The changes in order. All were made in the term of `through`.
        #[serde(borrow, deserialize_with = "bounded::<_, _, { limits::SCAN_ITEMS_MAX }>")]
        changes: Vec<Change<'a>>,
    },
    /// The answer to [`Operation::Shard`].
    Shard(shard::Answer),
    /// The answer to [`Operation::ScanSlots`]. It may have no items although more follow, because a page passes
    /// over a limited number of keys of other slots.
    SlotsPage {
        /// The last log entry that the read has seen.
        token: Token,
        /// The items in the order that was asked for.
        #[serde(borrow, deserialize_with = "bounded::<_, _, { limits::SCAN_ITEMS_MAX }>")]
        items: Vec<Item<'a>>,
        /// The last key that the page covers; none if it covers the rest of the range.
        #[serde(borrow, with = "serde_bytes")]
        last: Option<&'a [u8]>,
    },
    /// The answer to [`Operation::Region`].
    Region(Box<region::Answer>),
    /// The answer to [`Operation::Timings`].
    Timings(Box<Timings>),
    /// The answer to [`Operation::Release`], such as `0.1.6`.
    Release(&'a str),
    /// The answer to [`Operation::Staleness`].
    Staleness {
        /// Whether other nodes may have had changes for a while that this one lacks.
        is_stale: bool,
    },
}

/// What a log entry does. Replicas never read a clock of their own to apply it: it has the time of its leader.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Payload<'a> {
    /// Removes those keys of the write whose deadline is before `now`, and then changes the store.
    Write {
        /// The time at which the leader took the write. It is not part of the write, so a write that is sent again
        /// has the same bytes.
        now: Timestamp,
        /// The write's session, and the write's number in it; none if the write has no session.
        session: Option<SessionSequence>,
        /// The change.
        #[serde(borrow)]
        write: Write<'a>,
    },
    /// Removes those of the keys whose deadline is before `now`.
    Expire {
        /// The time of the leader.
        now: Timestamp,
        /// The keys that the leader has found past their deadline. A write may have renewed them since.
        #[serde(borrow)]
        keys: Keys<'a>,
    },
    /// Changes what the shard owns or knows.
    Shard(Box<shard::Step>),
    /// Changes what the region shares or knows.
    Region {
        /// The time of the leader.
        now: Timestamp,
        /// The change.
        step: Box<region::Step>,
    },
}

impl Outcome<'_> {
    /// Whether this is the last response under the request's id.
    #[inline]
    pub fn is_last(&self) -> bool {
        !matches!(self, Self::Changes { .. })
    }
}

impl<'a> Request<'a> {
    /// Creates a request with the id 0, and without a deadline.
    pub fn new(operation: Operation<'a>) -> Self {
        Self { id: 0, deadline_ms: 0, mark: Mark, operation }
    }
}

impl<'a> Response<'a> {
    /// Creates the answer to the request with this id.
    pub fn new(id: u64, outcome: Outcome<'a>) -> Self {
        Self { id, mark: Mark, outcome }
    }
}

/// The number of the variant under which extensions appear: the highest that postcard writes as one byte.
pub(crate) const MARK: u8 = 127;

/// Stands where other requests and responses have the number of their variant.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(try_from = "u8", into = "u8")]
struct Mark;

impl From<Mark> for u8 {
    fn from(_: Mark) -> u8 {
        MARK
    }
}

impl TryFrom<u8> for Mark {
    type Error = &'static str;

    fn try_from(byte: u8) -> Result<Self, Self::Error> {
        if byte == MARK { Ok(Self) } else { Err("no extension") }
    }
}
