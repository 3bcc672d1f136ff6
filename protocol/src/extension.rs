//! The operations that were added after release 0.1.1, and their outcomes.
//!
//! Programs may match on all variants of [`request::Operation`](crate::request::Operation) and
//! [`response::Outcome`](crate::response::Outcome), so these enums cannot grow. On the wire, the enums of this
//! module are their variant 127. So a receiver that gets [`MessageError::Unknown`](crate::MessageError::Unknown)
//! for a request or a response parses it again as one of this module.
//!
//! A node refuses these requests like all others, with a [`response::Response`](crate::response::Response). If
//! it does not know the operation, the refusal is [`Unsupported`](crate::response::Refusal::Unsupported).

use serde::{Deserialize, Serialize};

use crate::health::Health;

/// One request.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Request {
    /// The id of the request, which its responses repeat.
    pub id: u64,
    /// How long the client waits, in milliseconds; 0 if there is no deadline.
    pub deadline_ms: u32,
    mark: Mark,
    /// What the server should do.
    pub operation: Operation,
}

/// The operation that a request asks for.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Operation {
    /// Asks what keeps the node from being well. It needs the same right as the status.
    Health,
}

/// One answer to a request.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Response {
    /// The id of the request.
    pub id: u64,
    mark: Mark,
    /// The answer.
    pub outcome: Outcome,
}

/// The answer to a request that was not refused.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Outcome {
    /// The health of the node.
    Health(Health),
}

impl Request {
    /// Creates a request with the id 0, and without a deadline.
    pub fn new(operation: Operation) -> Self {
        Self { id: 0, deadline_ms: 0, mark: Mark, operation }
    }
}

impl Response {
    /// Creates the answer to the request with this id.
    pub fn new(id: u64, outcome: Outcome) -> Self {
        Self { id, mark: Mark, outcome }
    }
}

/// Stands where other requests and responses have the number of their variant.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(try_from = "u8", into = "u8")]
struct Mark;

impl From<Mark> for u8 {
    fn from(_: Mark) -> u8 {
        127 // The highest variant number that postcard writes as one byte.
    }
}

impl TryFrom<u8> for Mark {
    type Error = &'static str;

    fn try_from(byte: u8) -> Result<Self, Self::Error> {
        if byte == u8::from(Self) { Ok(Self) } else { Err("no extension") }
    }
}
