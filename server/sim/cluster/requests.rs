//! The requests that have reached a node, whoever has sent them, in one form for both forms of the protocol.

use std::rc::Rc;

use quorate_protocol::extension::{self, Write};
use quorate_protocol::request::{self, Consistency, Range, Token, WriteOptions};
use quorate_protocol::{Index, SessionId, parse, parse_prefix};

use super::Cluster;
use super::watches::Watched;
use crate::node::ClientId;
use crate::sim::world::network::Host;
use crate::sim::world::seed::{MILLISECOND, Moment, now};

/// A request that waits for its last answer.
pub(super) struct Asked {
    pub(super) message: Rc<[u8]>,
    pub(super) is_extension: bool,
    /// When it has arrived, and the last entry that was committed by then.
    pub(super) arrived: Moment,
    pub(super) floor: Index,
    pub(super) timeout: Moment,
    pub(super) watched: Watched,
}

/// What a request asks for.
pub(super) enum Question<'a> {
    Write(WriteOptions, Write<'a>),
    OpenSession,
    CloseSession(SessionId),
    Read(Consistency, Query<'a>),
    Watch(Range<'a>, Option<Token>),
    Configure,
    Cancel(u64),
    /// Anything whose answer is not checked.
    Other,
}

pub(super) enum Query<'a> {
    Keys { keys: Vec<&'a [u8]>, values: bool },
    Range { range: Range<'a>, items_max: u32, reverse: bool, values: bool },
}

pub(super) fn is_in(range: &Range<'_>, key: &[u8]) -> bool {
    range.start <= key && range.end.includes(key)
}

impl<'a> Question<'a> {
    pub(super) fn parse(message: &'a [u8]) -> Self {
        use request::Operation;
        let Ok(request::Request { operation, .. }) = parse(message) else {
            return Self::parse_extension(message);
        };
        match operation {
            Operation::Write { options, write } => Self::Write(options, write.into()),
            Operation::OpenSession => Self::OpenSession,
            Operation::CloseSession { session } => Self::CloseSession(session),
            Operation::Get { consistency, key } => {
                Self::Read(consistency, Query::Keys { keys: vec![key], values: true })
            }
            Operation::Scan { consistency, range, items_max } => {
                Self::Read(consistency, Query::Range { range, items_max, reverse: false, values: true })
            }
            Operation::Watch { range, after } => Self::Watch(range, after),
            Operation::Cancel { request } => Self::Cancel(request),
            Operation::Configure(_) => Self::Configure,
            _ => Self::Other,
        }
    }

    fn parse_extension(message: &'a [u8]) -> Self {
        use extension::Operation;
        match parse::<extension::Request<'a>>(message).expect("a client has sent it").operation {
            Operation::Write { options, write } => Self::Write(options, write),
            Operation::GetMany { consistency, keys, values } => {
                Self::Read(consistency, Query::Keys { keys: keys.0, values })
            }
            Operation::Scan { consistency, range, items_max, reverse, values } => {
                Self::Read(consistency, Query::Range { range, items_max, reverse, values })
            }
            Operation::Watch { range, after } => Self::Watch(range, after),
            _ => Self::Other,
        }
    }
}

impl Cluster {
    pub(super) fn request_arrives(&mut self, host: Host, client: ClientId, message: &Rc<[u8]>) {
        let (id, timeout_ms): (u64, u32) = parse_prefix(message).expect("every request begins so");
        let asked = Asked {
            message: message.clone(),
            is_extension: parse::<request::Request<'_>>(message).is_err(),
            arrived: now(),
            floor: self.oracle.last(),
            timeout: Moment::from(timeout_ms) * MILLISECOND,
            watched: Watched::default(),
        };
        assert!(
            self.asked.insert((client, id), asked).is_none(),
            "c{client} has two open requests with the id {id}"
        );
        if let Question::Cancel(id) = Question::parse(message) {
            self.asked.entry((client, id)).and_modify(|cancelled| cancelled.timeout = 0);
        }
        if self.is_faulty && self.machine_of_client(host, client).is_some() {
            self.maybe_copy(host, message);
        }
    }
}
