//! [`HeldWrite`]: a write that has to wait, and so outlives the buffer in which it was received.

use quorate_protocol::extension::Write;
use quorate_protocol::parse;
use quorate_protocol::request::WriteOptions;
use serde::Serialize;

use crate::node::operation::Operation;
use crate::node::requester::Requester;

const ENCODED_HERE: &str = "this node has encoded it";

/// A client's write, or a step that [carries keys](Operation::carries_keys).
#[derive(Debug)]
pub(crate) struct HeldWrite {
    pub(crate) requester: Requester,
    kind: Kind,
    pub(super) bytes: Box<[u8]>,
}

/// The variant of [`Operation`] whose content is encoded.
#[derive(Debug)]
enum Kind {
    Write(WriteOptions),
    Shard,
    Region,
}

impl HeldWrite {
    pub(crate) fn new(requester: Requester, options: WriteOptions, write: &Write<'_>) -> Self {
        Self::encode(requester, Kind::Write(options), write)
    }

    pub(crate) fn of_operation(requester: Requester, operation: &Operation<'_>) -> Self {
        match operation {
            Operation::Write { options, write } => Self::new(requester, *options, write),
            Operation::Shard(request) => Self::encode(requester, Kind::Shard, request),
            Operation::Region(request) => Self::encode(requester, Kind::Region, request),
            _ => unreachable!("no other operation carries keys"),
        }
    }

    /// Whether both writes belong to one session, and this one has the lower number.
    pub(super) fn precedes(&self, other: &Self) -> bool {
        let (Kind::Write(own), Kind::Write(other)) = (&self.kind, &other.kind) else { return false };
        let both = own.session.zip(other.session);
        both.is_some_and(|(own, other)| own.session == other.session && own.sequence < other.sequence)
    }

    fn encode(requester: Requester, kind: Kind, content: &impl Serialize) -> Self {
        Self { requester, kind, bytes: postcard::to_vec(content).expect("requests serialise").into() }
    }

    pub(crate) fn operation(&self) -> Operation<'_> {
        match self.kind {
            Kind::Write(options) => {
                Operation::Write { options, write: parse(&self.bytes).expect(ENCODED_HERE) }
            }
            Kind::Shard => Operation::Shard(parse(&self.bytes).expect(ENCODED_HERE)),
            Kind::Region => Operation::Region(parse(&self.bytes).expect(ENCODED_HERE)),
        }
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        size_of::<Self>() + self.bytes.len()
    }
}
