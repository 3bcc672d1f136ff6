//! What a client's call asks for, and its request.

use quorate_client::retry::WriteId;
use quorate_protocol::extension::{self, Keys, Write};
use quorate_protocol::request::{
    Consistency, Expected, Mutation, Operation, Range, RangeEnd, Request, SessionSequence, WriteOptions,
};
use quorate_protocol::{SessionId, parse};

use super::increments::HOT;
use super::oracle::operation_of;
use crate::sim::effects::encoded;

/// The prefix of all keys except the counters.
pub(super) const PREFIX: &[u8] = b"key ";

/// The content of a call.
#[derive(Clone)]
pub(super) struct Deed {
    /// The number of the call, which is unique.
    pub(super) number: u64,
    pub(super) what: OperationKind,
    /// Whether the request has the form of an [`extension`].
    pub(super) is_extension: bool,
    /// The acknowledgement that a write asks for.
    pub(super) options: WriteOptions,
    pub(super) key: Vec<u8>,
    pub(super) other: Vec<u8>,
    /// The value. For steps, it is the whole encoded write.
    pub(super) value: Vec<u8>,
    /// The call's position in the client's session.
    pub(super) slot: Option<WriteId>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum OperationKind {
    Set,
    Delete,
    CompareAndSet(Expected),
    /// Sets one key and deletes another.
    Batch,
    /// Increments a counter, based on the value that the client has read.
    Count(Expected),
    Steps,
    /// The step that adds the number of the call to the counter that lasts.
    AddToSum,
    Get(Consistency),
    /// Reads both keys and the hot counter, with their values or without.
    GetMany(Consistency, bool),
    Scan(Consistency, Paging),
    OpenSession,
    CloseSession(SessionId),
}

/// What a scan asks for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Paging {
    pub(super) items_max: u32,
    pub(super) reverse: bool,
    pub(super) values: bool,
}

impl Paging {
    /// All keys with their values.
    pub(super) const ALL: Self = Self { items_max: 100, reverse: false, values: true };
}

impl Deed {
    /// Creates a call that has no keys yet.
    pub(super) fn new(number: u64, what: OperationKind) -> Self {
        let (key, other, value, options) = Default::default();
        Self { number, what, is_extension: false, options, key, other, value, slot: None }
    }

    /// The same call with another value. Steps become a plain set.
    pub(super) fn with_value(&self, value: Vec<u8>) -> Self {
        let is_steps = matches!(self.what, OperationKind::Steps | OperationKind::AddToSum);
        Self { value, what: if is_steps { OperationKind::Set } else { self.what }, ..self.clone() }
    }

    pub(super) fn write(&self) -> Option<Write<'_>> {
        let Self { key, other, value, .. } = self;
        let set = Mutation::Set { key, value };
        Some(match self.what {
            OperationKind::Set => Write::One(set),
            OperationKind::Delete => Write::One(Mutation::Delete { key }),
            OperationKind::CompareAndSet(expected) | OperationKind::Count(expected) => {
                Write::One(Mutation::CompareAndSet { key, expected, value })
            }
            OperationKind::Batch => Write::Batch(vec![set, Mutation::Delete { key: other }]),
            OperationKind::Steps | OperationKind::AddToSum => parse(value).unwrap(),
            OperationKind::Get(_)
            | OperationKind::GetMany(..)
            | OperationKind::Scan(..)
            | OperationKind::OpenSession
            | OperationKind::CloseSession(_) => return None,
        })
    }

    /// The keys that a read names.
    pub(super) fn keys(&self) -> Vec<&[u8]> {
        match self.what {
            OperationKind::Get(_) => vec![&self.key],
            OperationKind::GetMany(..) => vec![&self.key, HOT, &self.other],
            _ => Vec::new(),
        }
    }

    /// The request as the client sends it now. `session` is the present session and sequence number of the
    /// call, if it is a write in a session.
    pub(super) fn request(&self, id: u64, deadline_ms: u32, session: Option<SessionSequence>) -> Vec<u8> {
        let range = Range { start: PREFIX, end: RangeEnd::Prefix(PREFIX) };
        let options = WriteOptions { session, ..self.options };
        let released = |operation| encoded(&Request { id, deadline_ms, operation });
        let extension = |operation| extension_request(id, deadline_ms, operation);
        match self.what {
            OperationKind::Get(consistency) => released(Operation::Get { consistency, key: &self.key }),
            OperationKind::GetMany(consistency, values) => {
                extension(extension::Operation::GetMany { consistency, keys: Keys(self.keys()), values })
            }
            OperationKind::Scan(consistency, Paging { items_max, reverse, values }) if self.is_extension => {
                extension(extension::Operation::Scan { consistency, range, items_max, reverse, values })
            }
            OperationKind::Scan(consistency, Paging { items_max, .. }) => {
                released(Operation::Scan { consistency, range, items_max })
            }
            OperationKind::OpenSession => released(Operation::OpenSession),
            OperationKind::CloseSession(session) => released(Operation::CloseSession { session }),
            _ => {
                let write = self.write().expect("the rest are writes");
                match write.released().filter(|_| !self.is_extension) {
                    Some(write) => released(Operation::Write { options, write }),
                    None => extension(extension::Operation::Write { options, write }),
                }
            }
        }
    }

    /// Whether the call writes a unique value, or adds a unique amount.
    pub(super) fn is_marked(&self) -> bool {
        self.write().is_some_and(|write| operation_of(&write).is_some())
    }

    /// The amount that the call adds to a counter that lasts.
    pub(super) fn counts(&self) -> Option<u64> {
        match self.what {
            OperationKind::Count(_) => Some(1),
            OperationKind::AddToSum => Some(self.number),
            _ => None,
        }
    }

    /// The consistency of a read; `None` for any other call.
    pub(super) fn consistency(&self) -> Option<Consistency> {
        match self.what {
            OperationKind::Get(its) | OperationKind::GetMany(its, _) | OperationKind::Scan(its, _) => {
                Some(its)
            }
            _ => None,
        }
    }

    /// Whether only a leader answers the call.
    pub(super) fn is_for_leader(&self) -> bool {
        self.consistency().is_none_or(|its| its == Consistency::Linearizable)
    }
}

pub(super) fn extension_request(id: u64, deadline_ms: u32, operation: extension::Operation<'_>) -> Vec<u8> {
    let mut request = extension::Request::new(operation);
    (request.id, request.deadline_ms) = (id, deadline_ms);
    encoded(&request)
}
