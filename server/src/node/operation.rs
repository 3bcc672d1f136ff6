//! The requests of clients in one form, whichever of the protocol's two forms they came in.

use quorate_protocol::extension::{self, Keys, Write};
use quorate_protocol::request::{self, Consistency, Range, Token, WriteOptions};
use quorate_protocol::shard::{self, Slots};
use quorate_protocol::{ConfigurationChange, MessageError, NodeId, SessionId, parse, region, user};

/// What a client asks for. [`request::Operation`] and [`extension::Operation`] explain the variants.
#[derive(Clone, Debug)]
pub(crate) enum Operation<'a> {
    Read {
        consistency: Consistency,
        query: Query<'a>,
    },
    Write {
        options: WriteOptions,
        write: Write<'a>,
    },
    /// Only a watch that knows shards says which slots must be `owned`.
    Watch {
        range: Range<'a>,
        after: Option<Token>,
        owned: Option<Slots>,
    },
    Cancel {
        request: u64,
    },
    OpenSession,
    CloseSession {
        session: SessionId,
    },
    Ping,
    Status {
        histograms: bool,
    },
    Warnings,
    Health,
    Timings,
    Release,
    Staleness,
    Members,
    Admit {
        node: NodeId,
    },
    HandOver {
        to: Option<NodeId>,
        /// Whether a follower passes the request on, instead of naming its leader.
        may_pass_on: bool,
    },
    Configure(ConfigurationChange),
    Shard(Box<shard::Request>),
    Region(Box<region::Request>),
}

impl Operation<'_> {
    /// Whether the operation brings keys into the log, and so takes its turn there. All other entries are small.
    #[inline(always)]
    pub(super) fn carries_keys(&self) -> bool {
        use region::Step::{Deliver, Merge, Put};
        match self {
            Self::Write { .. } => true,
            Self::Shard(request) => matches!(**request, shard::Request::Step(shard::Step::Load(_))),
            Self::Region(request) => matches!(
                **request,
                region::Request::Deliver { .. } | region::Request::Step(Deliver(_) | Merge(_) | Put(_))
            ),
            _ => false,
        }
    }

    /// Whether the operation is about keys that are not reserved.
    pub(super) fn has_slots(&self) -> bool {
        let has_slot = |key: &[u8]| !user::is_reserved(key);
        match self {
            Self::Write { write, .. } => write.steps().any(|step| has_slot(step.key)),
            Self::Read { query: Query::Key(key), .. } => has_slot(key),
            Self::Read { query: Query::Keys { keys, .. }, .. } => keys.iter().any(|key| has_slot(key)),
            Self::Read { query: Query::Range(range, ..), .. } | Self::Watch { range, .. } => {
                has_slot(user::common_prefix(range))
            }
            _ => false,
        }
    }
}

/// What a read asks for.
#[derive(Clone, Debug)]
pub(crate) enum Query<'a> {
    Key(&'a [u8]),
    /// A shared key with its stamp.
    Version(Box<[u8]>),
    Keys {
        keys: Vec<&'a [u8]>,
        values: bool,
    },
    /// Only a scan that knows shards names slots.
    Range(Range<'a>, Paging, Option<Slots>),
}

/// Which keys of a range are on a page, and whether it has their values.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Paging {
    pub(super) items_max: u32,
    pub(super) reverse: bool,
    pub(super) values: bool,
}

/// A request of a client.
#[derive(Debug)]
pub struct Request<'a> {
    pub(crate) id: u64,
    /// 0 stands for no deadline.
    pub(super) deadline_ms: u32,
    /// Whether the request came as an [`extension`], so that its result has to be one, too.
    pub(super) is_extension: bool,
    /// Whether a shard takes this write although its keys are in several slots.
    pub(super) may_span_slots: bool,
    pub(crate) operation: Operation<'a>,
}

impl<'a> Request<'a> {
    /// Reads the body of a frame. After [`MessageError::Unknown`] the connection can go on, as a client of a later
    /// release may have sent the request.
    #[inline]
    pub fn parse(body: &'a [u8]) -> Result<Self, MessageError> {
        match parse::<request::Request<'_>>(body) {
            Ok(request) => Ok(request.into()),
            Err(MessageError::Unknown) => {
                parse::<extension::Request<'_>>(body).map(Self::from).map_err(|_| MessageError::Unknown)
            }
            Err(error) => Err(error),
        }
    }
}

impl<'a> From<request::Request<'a>> for Request<'a> {
    #[inline]
    fn from(request::Request { id, deadline_ms, operation }: request::Request<'a>) -> Self {
        use request::Operation as Sent;
        let operation = match operation {
            Sent::Get { consistency, key } => Operation::Read { consistency, query: Query::Key(key) },
            Sent::Scan { consistency, range, items_max } => {
                let query = Query::Range(range, Paging { items_max, reverse: false, values: true }, None);
                Operation::Read { consistency, query }
            }
            Sent::Write { options, write } => Operation::Write { options, write: write.into() },
            Sent::Watch { range, after } => Operation::Watch { range, after, owned: None },
            Sent::Cancel { request } => Operation::Cancel { request },
            Sent::OpenSession => Operation::OpenSession,
            Sent::CloseSession { session } => Operation::CloseSession { session },
            Sent::Ping => Operation::Ping,
            Sent::Status { histograms } => Operation::Status { histograms },
            Sent::Warnings => Operation::Warnings,
            Sent::Members => Operation::Members,
            Sent::Admit { node } => Operation::Admit { node },
            Sent::HandOver { to } => Operation::HandOver { to, may_pass_on: false },
            Sent::Configure(change) => Operation::Configure(change),
        };
        Self { id, deadline_ms, is_extension: false, may_span_slots: false, operation }
    }
}

impl<'a> From<extension::Request<'a>> for Request<'a> {
    #[deny(clippy::wildcard_enum_match_arm)]
    fn from(extension::Request { id, deadline_ms, operation, .. }: extension::Request<'a>) -> Self {
        use extension::Operation as Sent;
        let may_span_slots = matches!(operation, Sent::WriteSlots { .. });
        let of = |operation| Self { id, deadline_ms, is_extension: true, may_span_slots, operation };
        let operation = match operation {
            Sent::Health => Operation::Health,
            Sent::Timings => Operation::Timings,
            Sent::Release => Operation::Release,
            Sent::Staleness => Operation::Staleness,
            Sent::Write { options, write } | Sent::WriteSlots { options, write } => {
                Operation::Write { options, write }
            }
            Sent::GetMany { consistency, keys: Keys(keys), values } => {
                Operation::Read { consistency, query: Query::Keys { keys, values } }
            }
            Sent::Scan { consistency, range, items_max, reverse, values } => Operation::Read {
                consistency,
                query: Query::Range(range, Paging { items_max, reverse, values }, None),
            },
            Sent::ScanSlots { consistency, range, items_max, reverse, values, slots } => Operation::Read {
                consistency,
                query: Query::Range(range, Paging { items_max, reverse, values }, Some(slots)),
            },
            Sent::Watch { range, after } => Operation::Watch { range, after, owned: None },
            Sent::WatchShard { range, after, owned } => Operation::Watch { range, after, owned: Some(owned) },
            Sent::HandOver { to } => Operation::HandOver { to, may_pass_on: true },
            Sent::Shard(request) => Operation::Shard(request.into()),
            Sent::Region(request) => {
                let region::Request::Get(key) = *request else { return of(Operation::Region(request)) };
                Operation::Read { consistency: Consistency::Linearizable, query: Query::Version(key.into()) }
            }
            _ => unreachable!("the server is built with the same version of the protocol's crate"),
        };
        of(operation)
    }
}
