//! The results of calls: the protocol's answers as owned data, and what else can end the wait of a call.

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use quorate_protocol::extension::{Record, Timestamp, ValueKind};
use quorate_protocol::health::Health;
use quorate_protocol::request::Token;
use quorate_protocol::response::{
    self, Item, Outcome, Receipt, Refusal, Response, Status, Versioned, WriteResult,
};
use quorate_protocol::vitals::Timings;
use quorate_protocol::{Index, Members, Term, extension, limits, shard};

use crate::model::error::{Appended, LinkError};
use crate::model::event::Report;
use crate::model::token::SessionToken;

/// The result of a write.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Written {
    /// Where the write is in the log, and how safe it is: which replicas hold it durably, whether it survives
    /// a failover, and how many lost replicas it survives.
    pub receipt: Receipt,
    /// What the write did. If a condition did not hold, the write is committed but changed nothing. None if
    /// the write is not committed yet, because it [waited](crate::WriteCall::acks) for fewer copies than the
    /// cluster's quorum.
    pub result: Option<WriteResult>,
}

impl Written {
    /// The revision of the keys that the write changed.
    pub fn revision(&self) -> Index {
        self.receipt.index
    }

    /// Returns a token for the write's log position. Give it to another client whose session reads must see
    /// this write. If the write is not committed yet and a failover drops it, reads with the token end as
    /// [`TokenLost`](crate::Refusal::TokenLost). The client itself keeps only tokens of committed writes.
    pub fn token(&self) -> SessionToken {
        SessionToken(Token { term: self.receipt.term, index: self.receipt.index })
    }

    /// Whether the write's conditions held. Also true for a write that is not committed yet: such a write has
    /// no conditions.
    #[must_use]
    pub fn applied(&self) -> bool {
        !matches!(self.result, Some(WriteResult::ConditionFailed { .. }))
    }

    /// How many of the keys that the write has set, removed or renewed existed before. None if a condition did
    /// not hold, or if the write is not committed yet.
    pub fn existed(&self) -> Option<u32> {
        match self.result? {
            WriteResult::Applied { existed } => Some(existed),
            WriteResult::ConditionFailed { .. } => None,
        }
    }
}

/// A value and its revision.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Value {
    /// Index of the log entry that last wrote the key. A compare-and-set takes it as the expected revision.
    pub revision: Index,
    /// The bytes of the value.
    pub value: Vec<u8>,
}

/// The result of reading one key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Lookup {
    /// The last log entry that the read has seen. Give this token to another client whose session reads must
    /// see at least as much.
    pub token: SessionToken,
    /// None if the key is absent.
    pub value: Option<Value>,
}

/// A key, its value and its revision.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct KeyValue {
    /// The key.
    pub key: Vec<u8>,
    /// Index of the entry that last wrote the key.
    pub revision: Index,
    /// The value.
    pub value: Vec<u8>,
}

/// One page of a scan.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Page {
    /// The last log entry that the read has seen.
    pub token: SessionToken,
    /// The items in the order of the scan.
    pub items: Vec<KeyValue>,
    /// Whether the range has more keys after the last item.
    pub more: bool,
}

/// A key, and all that the store holds for it.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Entry {
    /// The key.
    pub key: Vec<u8>,
    /// Index of the log entry that last wrote the key.
    pub revision: Index,
    /// The value.
    pub value: Vec<u8>,
    /// How the value is to be read.
    pub kind: ValueKind,
    /// When the key expires, by the clock of the leader; none if it does not.
    pub expires_at: Option<SystemTime>,
}

impl Entry {
    pub(crate) fn new(key: &[u8], Record { revision, kind, deadline, value }: Record<'_>) -> Self {
        Self { key: key.to_vec(), revision, value: value.to_vec(), kind, expires_at: deadline.map(time_of) }
    }
}

fn time_of(timestamp: Timestamp) -> SystemTime {
    UNIX_EPOCH + Duration::from_millis(timestamp.min(limits::DEADLINE_MAX))
}

/// The result of reading several keys.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Lookups {
    /// The last log entry that the read has seen.
    pub token: SessionToken,
    /// One for each key, in the order in which they were asked for; none if the key is absent.
    pub entries: Vec<Option<Entry>>,
}

/// One page of [`Entries`](crate::Entries).
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct EntryPage {
    /// The last log entry that the read has seen.
    pub token: SessionToken,
    /// The entries in the order of the scan.
    pub entries: Vec<Entry>,
    /// Whether the range has more keys after the last entry.
    pub more: bool,
}

/// A change of one key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Change {
    /// Index of the log entry that made the change. It is the key's new revision, unless the key was removed.
    /// All changes of one batch have the same index.
    pub index: Index,
    /// The key.
    pub key: Vec<u8>,
    /// The new value; none if the key was removed.
    pub value: Option<Vec<u8>>,
}

/// The status of a node, as the node reported it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NodeStatus {
    /// The response as it was received. It was already parsed once, so parsing it again cannot fail.
    pub(crate) body: Box<[u8]>,
}

impl NodeStatus {
    /// Returns the status.
    pub fn view(&self) -> Status<'_> {
        match quorate_protocol::parse(&self.body) {
            Ok(Response { outcome: Outcome::Status(status), .. }) => *status,
            _ => unreachable!("made from a body that parsed as a status"),
        }
    }
}

/// A server's result as owned data. The connection's task passes it to the call.
#[derive(Debug)]
pub(crate) enum Reply {
    Written(Written),
    /// A write whose condition has failed, and the value on which it has failed.
    Found(Box<(Written, Vec<u8>)>),
    /// An increment, and what it did.
    Added(Receipt, extension::WriteResult),
    Lookup(Lookup),
    Records(Box<Records>),
    Page(EntryPage),
    Status(NodeStatus),
    Pong,
    HandedOver(Term),
    Progress(Receipt),
    Changes {
        through: Token,
        changes: Vec<Report>,
    },
    Members(Box<Members>),
    Warnings(String),
    Health(Box<Health>),
    Timings(Box<Timings>),
    Release(Box<str>),
    Staleness {
        is_stale: bool,
    },
    Shard(Box<shard::Answer>),
    Region(Box<quorate_protocol::region::Answer>),
    /// A page of some slots, and the last key that it covers if more follow.
    SlotsPage(Box<(EntryPage, Option<Vec<u8>>)>),
}

/// The answer to a read of several keys. It does not repeat them, so the entries have empty keys.
#[derive(Debug)]
pub struct Records {
    pub token: SessionToken,
    /// The time of the node that has answered.
    pub now: SystemTime,
    pub found: Vec<Option<Entry>>,
}

impl Reply {
    /// Converts an answer of the server into owned data; none if this client never asks for such an answer.
    pub(crate) fn of_extension(outcome: extension::Outcome<'_>) -> Option<Self> {
        Some(match outcome {
            extension::Outcome::Health(health) => Self::Health(health.into()),
            extension::Outcome::Timings(timings) => Self::Timings(timings),
            extension::Outcome::Release(release) => Self::Release(release.into()),
            extension::Outcome::Staleness { is_stale } => Self::Staleness { is_stale },
            extension::Outcome::Written { receipt, result, found } => match (result.released(), found) {
                (None, _) => Self::Added(receipt, result),
                (result, None) => Self::Written(Written { receipt, result }),
                (result, Some(value)) => Self::Found((Written { receipt, result }, value.to_vec()).into()),
            },
            extension::Outcome::Records { token, now, records } => {
                let found = records.into_iter().map(|record| Some(Entry::new(&[], record?))).collect();
                Self::Records(Records { token: SessionToken(token), now: time_of(now), found }.into())
            }
            extension::Outcome::Page { token, items, more, .. } => {
                let entries = items.into_iter().map(|item| Entry::new(item.key, item.record)).collect();
                Self::Page(EntryPage { token: SessionToken(token), entries, more })
            }
            extension::Outcome::SlotsPage { token, items, last } => {
                let entries = items.into_iter().map(|item| Entry::new(item.key, item.record)).collect();
                let page = EntryPage { token: SessionToken(token), entries, more: last.is_some() };
                Self::SlotsPage((page, last.map(<[u8]>::to_vec)).into())
            }
            extension::Outcome::Shard(answer) => Self::Shard(answer.into()),
            extension::Outcome::Region(answer) => Self::Region(answer),
            extension::Outcome::Changes { through, changes } => Self::Changes {
                through,
                changes: changes.into_iter().map(Report::of).collect::<Option<_>>()?,
            },
            _ => return None,
        })
    }

    /// The last log entry that a read of several keys has seen. None for other replies.
    #[inline]
    pub(crate) fn token(&self) -> Option<SessionToken> {
        match self {
            Self::Page(page) => Some(page.token),
            Self::Records(records) => Some(records.token),
            Self::SlotsPage(page) => Some(page.0.token),
            _ => None,
        }
    }

    /// The receipt of a write that has ended, and whether the write is committed. None for other replies.
    #[inline]
    pub(crate) fn receipt(&self) -> Option<(&Receipt, bool)> {
        match self {
            Self::Written(written) => Some((&written.receipt, written.result.is_some())),
            Self::Found(found) => Some((&found.0.receipt, true)),
            Self::Added(receipt, _) => Some((receipt, true)),
            _ => None,
        }
    }

    /// The result of any write but an increment. None for other replies.
    #[inline]
    pub(crate) fn into_written(self) -> Option<Written> {
        match self {
            Self::Written(written) => Some(written),
            Self::Found(found) => Some(found.0),
            _ => None,
        }
    }
}

/// What a call that has a slot needs before it can be sent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Awaited {
    Connection,
    /// Space in the link's output.
    BufferSpace,
}

/// What ends the wait of a call: the server's answer, or another reason.
#[derive(Debug)]
pub(crate) enum Answer {
    /// The server's answer, which is a result.
    Reply(Reply),
    /// The server has refused the call, and done nothing.
    Refused(Refusal),
    /// A leader has the write in its log, but could not tell in time whether it is committed.
    Uncommitted(Appended),
    /// The call has got what it was waiting for, and can be sent now.
    Proceed(Awaited),
    /// The call was not sent: until its deadline there was no free slot, or no buffer space.
    Full,
    /// The connection ended before the socket took any byte of the call. Holds the reason.
    Unsent(Arc<LinkError>),
    /// The connection ended after the call was sent, at least in part. Holds the reason.
    Lost(Arc<LinkError>),
    /// There was no connection in time, or there will be none for a while. Holds the reason.
    Unconnected(Arc<LinkError>),
    /// The deadline passed before the call was queued, because its task was not polled in time.
    LateUnsent,
    /// The deadline passed after the call was queued. `silent` says whether the server sent nothing at all
    /// meanwhile.
    LateSent { silent: bool },
    /// The server is silent, while another one answers. The request stays open, so a further answer follows.
    Silent,
    /// The request was not sent, as it has waited too long behind others to be answered in time.
    Shed,
    /// The task that runs the connection is gone. Nothing was sent.
    Closed,
}

impl Answer {
    /// Converts an answer of the server into owned data. `body` is the frame body from which the answer was
    /// parsed.
    pub(crate) fn new(outcome: Outcome<'_>, body: &[u8]) -> Self {
        Self::Reply(match outcome {
            Outcome::Written { receipt, result } => Reply::Written(Written { receipt, result: Some(result) }),
            Outcome::Stored { receipt } => Reply::Written(Written { receipt, result: None }),
            Outcome::Progress { receipt } => Reply::Progress(receipt),
            Outcome::Value { token, value } => {
                Reply::Lookup(Lookup { token: SessionToken(token), value: value.map(Value::from) })
            }
            Outcome::Page { token, items, more } => {
                let plain = |Item { key, versioned }| {
                    Entry::new(key, Record::plain(versioned.revision, versioned.value))
                };
                let entries = items.into_iter().map(plain).collect();
                Reply::Page(EntryPage { token: SessionToken(token), entries, more })
            }
            Outcome::Changes { through, changes } => {
                Reply::Changes { through, changes: changes.into_iter().map(Report::from).collect() }
            }
            Outcome::Status(_) => Reply::Status(NodeStatus { body: body.into() }),
            Outcome::Pong => Reply::Pong,
            Outcome::HandedOver { term } => Reply::HandedOver(term),
            Outcome::Members(members) => Reply::Members(members),
            Outcome::Warnings(warnings) => Reply::Warnings(warnings.to_owned()),
            // The node's own words do not say what to do.
            Outcome::Refused(refusal) if refusal.is_unknown_operation() => {
                let why = "it runs an older release, which does not know this request: upgrade it first";
                return Self::Refused(Refusal::Unsupported(why.into()));
            }
            Outcome::Refused(refusal) => return Self::Refused(refusal),
            Outcome::Unknown { index, copies } => return Self::Uncommitted(Appended { index, copies }),
        })
    }
}

impl From<Versioned<'_>> for Value {
    fn from(versioned: Versioned<'_>) -> Self {
        Self { revision: versioned.revision, value: versioned.value.to_vec() }
    }
}

impl From<response::Change<'_>> for Change {
    fn from(change: response::Change<'_>) -> Self {
        let value = change.value.map(|value| value.0.to_vec());
        Self { index: change.index, key: change.key.to_vec(), value }
    }
}

impl From<Entry> for KeyValue {
    fn from(Entry { key, revision, value, .. }: Entry) -> Self {
        Self { key, revision, value }
    }
}

impl From<Item<'_>> for KeyValue {
    fn from(item: Item<'_>) -> Self {
        Self {
            key: item.key.to_vec(),
            revision: item.versioned.revision,
            value: item.versioned.value.to_vec(),
        }
    }
}
