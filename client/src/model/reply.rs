//! The results of calls: the protocol's answers as owned data, and what else can end the wait of a call.

use std::sync::Arc;

use quorate_protocol::request::Token;
use quorate_protocol::response::{
    self, Item, Outcome, Receipt, Refusal, Response, Status, Versioned, WriteResult,
};
use quorate_protocol::{Index, Members, Term, extension};

use crate::model::error::Appended;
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
    /// The items in the order of their keys.
    pub items: Vec<KeyValue>,
    /// Whether the range has more keys after the last item.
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
    body: Box<[u8]>,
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
    Lookup(Lookup),
    Page(Page),
    Status(NodeStatus),
    Pong,
    HandedOver(Term),
    Progress(Receipt),
    Changes { through: Token, changes: Vec<Change> },
    Members(Box<Members>),
    Warnings(String),
    Extension(Box<extension::Outcome>),
}

/// What a call that has a slot needs before it can be sent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Awaited {
    Connection,
    /// Room in the link's output.
    Room,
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
    /// The call was not sent: until its deadline there was no free slot, or no room in the output.
    Full,
    /// The connection ended before the socket took any byte of the call. Holds the reason.
    Unsent(Arc<str>),
    /// The connection ended after the call was sent, at least in part. Holds the reason.
    Lost(Arc<str>),
    /// There was no connection in time, or there will be none for a while. Holds the reason.
    Unconnected(Arc<str>),
    /// The deadline passed before the call was queued, because its task was not polled in time.
    LateUnsent,
    /// The deadline passed after the call was queued. `silent` says whether the server sent nothing at all
    /// meanwhile.
    LateSent { silent: bool },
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
                let items = items.into_iter().map(KeyValue::from).collect();
                Reply::Page(Page { token: SessionToken(token), items, more })
            }
            Outcome::Changes { through, changes } => {
                Reply::Changes { through, changes: changes.into_iter().map(Change::from).collect() }
            }
            Outcome::Status(_) => Reply::Status(NodeStatus { body: body.into() }),
            Outcome::Pong => Reply::Pong,
            Outcome::HandedOver { term } => Reply::HandedOver(term),
            Outcome::Members(members) => Reply::Members(members),
            Outcome::Warnings(warnings) => Reply::Warnings(warnings.to_owned()),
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

impl From<Item<'_>> for KeyValue {
    fn from(item: Item<'_>) -> Self {
        Self {
            key: item.key.to_vec(),
            revision: item.versioned.revision,
            value: item.versioned.value.to_vec(),
        }
    }
}
