//! Errors of calls, grouped by what the caller can do next.

use std::fmt::Display;
use std::sync::Arc;

use quorate_protocol::handshake::HelloRefusal;
use quorate_protocol::request::InvalidRequest;
use quorate_protocol::response::{Obstacle, Refusal, SessionError};
use quorate_protocol::shard::ShardId;
use quorate_protocol::{Index, limits};
use thiserror::Error;

/// What [`Error::Unreachable`] says of the leader if other nodes have answered.
pub(crate) const OUT_OF_REACH: &str = "advertises an address that cannot be reached from here";

/// How an error begins that names its shard.
const OF_SHARD: &str = "shard ";
const OF_REGION: &str = "region ";

/// Why a call has no result.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum Error {
    /// The client was given no servers.
    #[error("no server is named: give at least one HOST:PORT, for `from_env` in QUORATE_SERVERS")]
    NoServers,
    /// The address can never be that of a server. A host name that merely cannot be resolved is
    /// [`Unreachable`](Self::Unreachable) instead.
    #[error(
        "{0:?} is not a server address: write HOST:PORT, for example 127.0.0.1:7401, db1.example:7401 \
         or [::1]:7401"
    )]
    InvalidServer(Arc<str>),
    /// The request exceeds a limit. It was not sent.
    #[error(transparent)]
    Invalid(#[from] InvalidRequest),
    /// The whole request is larger than [`limits::REQUEST_BYTES_MAX`]. It was not sent.
    #[error("a request of {0} bytes is over the limit of {max}: split it", max = limits::REQUEST_BYTES_MAX)]
    RequestTooLong(usize),
    /// The request was refused, and nothing was done. The client retries temporary refusals until the deadline.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// Every server refused the connection.
    #[error("{server} refused the connection: {refusal}")]
    HelloRefused {
        /// The last server that refused.
        server: Arc<str>,
        /// The reason that this server gave.
        refusal: HelloRefusal,
    },
    /// The client could not connect to any server before the deadline, or not to the leader, and no server gave
    /// a more specific reason. Nothing was done. Holds the error of the last attempt.
    #[error("{}{}", if .0.contains(OUT_OF_REACH) || .0.starts_with(OF_SHARD) || .0.starts_with(OF_REGION) { "" } else { "no server could be reached within the deadline: " }, .0)]
    Unreachable(Arc<str>),
    /// A limit was reached: on requests in flight, on the open writes of a session, or on the bytes that wait
    /// for the socket. If the call was allowed to wait, it has waited until its deadline. Nothing was sent.
    #[error(
        "this client has too many unanswered requests: send fewer at once, or raise the limit with \
         `Builder::in_flight_max`"
    )]
    InFlight,
    /// Every replica that may serve the watch already has [`limits::WATCHES_MAX`] watches of this client, or
    /// the 64 that releases before 0.1.2 accept.
    #[error(
        "a replica serves at most {max} watches of one client (64 before release 0.1.2): drop a watch, or create \
         another client",
        max = limits::WATCHES_MAX
    )]
    TooManyWatches,
    /// The deadline passed, and the call has certainly changed nothing.
    #[error("the call did not succeed within its deadline, and nothing was changed")]
    Deadline,
    /// The write may have happened, may still happen, or may never happen. Read before you write again.
    #[error("the outcome is unknown, so the change may have been made: {0}")]
    OutcomeUnknown(Unknown),
    /// A typed key or value could not be encoded or decoded. Holds the reason.
    #[error("a key or value cannot be converted to or from the type that this program gives it: {0}")]
    Typed(Arc<str>),
    /// The server's answer does not match the request. Writes never end with this error: such a write may
    /// have happened, so it ends as [`OutcomeUnknown`](Self::OutcomeUnknown).
    #[error("the server's answer does not fit the request: use matching versions of client and server")]
    BadAnswer,
    /// [`Client::close`](crate::Client::close) was called, or the [`Driver`](crate::Driver) that runs the
    /// client's connections was dropped.
    #[error("the client is closed: create a new one")]
    Closed,
}

/// What is known about a write whose outcome is unknown.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[error("{why}{}", appended.map_or_else(String::new, |appended| format!("; {appended}")))]
pub struct Unknown {
    /// Why the outcome is unknown.
    pub why: Why,
    /// The write's last known position in a leader's log. None if no leader has reported it, or if a leader
    /// has reported the write as committed, so that only its result is unknown.
    pub appended: Option<Appended>,
}

/// Why the outcome of a write is unknown.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[non_exhaustive]
pub enum Why {
    /// The connection ended after the write was sent. Holds the reason.
    #[error("the connection was lost after the write was sent: {0}")]
    ConnectionLost(Arc<str>),
    /// No answer came before the deadline.
    #[error("no answer came within the deadline")]
    Deadline,
    /// The leader has the write in its log, but could not say whether it will be committed: the deadline
    /// passed, or another node became leader.
    #[error("the leader could not tell in time whether the write is committed")]
    Uncommitted,
    /// No answer came. The write was sent again, and the server refused it because of a problem with the
    /// client's session.
    #[error("no answer came, and the write was refused when it was sent again: {0}")]
    Session(SessionError),
    /// No answer came, and the server refused the change when it was asked again. Holds the refusal.
    #[error("no answer came, and the change was refused when it was asked for again: {0}")]
    Refused(Arc<str>),
    /// The server's answer does not match the request.
    #[error("the server's answer does not fit the request: use matching versions of client and server")]
    BadAnswer,
    /// Fewer than W members have taken a leaderless write. Holds the reason of one of the others.
    #[error("too few members have taken the write: {0}")]
    TooFew(Arc<str>),
}

/// A write that is in a leader's log but not known to be committed. A later leader may keep or drop it (rule
/// R20 in `docs/internals/rules.md`).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
#[error(
    "the leader last reported the write as log entry {index}, durable on {copies} {} and not yet committed",
    replicas(*.copies)
)]
pub struct Appended {
    /// The write's index in the log.
    pub index: Index,
    /// The number of replicas known to hold the write durably.
    pub copies: u8,
}

fn replicas(copies: u8) -> &'static str {
    if copies == 1 { "replica" } else { "replicas" }
}

/// What the caller can do about an [`Error`](enum@Error).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ErrorKind {
    /// Nothing happened. The same call may succeed later.
    Retryable,
    /// Nothing happened. The same call will fail again until you remove the cause, which the error's message
    /// names.
    Refused,
    /// The write may have happened.
    OutcomeUnknown,
}

impl Error {
    /// Returns the error for a write whose answer belongs to another kind of request. `appended` is the
    /// write's last known position in a leader's log.
    pub(crate) fn bad_answer_to_write(appended: Option<Appended>) -> Self {
        Self::OutcomeUnknown(Unknown { why: Why::BadAnswer, appended })
    }

    /// Returns the error for a request that can never succeed, and for which no other variant stands.
    pub(crate) fn bad_request(reason: impl Display) -> Self {
        Self::Refused(Refusal::BadRequest(reason.to_string()))
    }

    /// Whether a shard has refused the call because it does not own its slots.
    #[doc(hidden)]
    pub fn is_moved(&self) -> bool {
        matches!(self, Self::Refused(refusal) if refusal.is_moved())
    }

    /// Whether a sharded cluster has refused a batch because its keys are in more than one slot.
    pub fn is_across_slots(&self) -> bool {
        matches!(self, Self::Refused(refusal) if refusal.is_across_slots())
    }

    /// Says in the message which shard has failed.
    pub(crate) fn of_shard(self, shard: ShardId) -> Self {
        if shard == 0 { self } else { self.of(format_args!("{OF_SHARD}{shard}")) }
    }

    /// Says in the message which region has failed.
    pub(crate) fn of_region(self, name: &str) -> Self {
        self.of(format_args!("{OF_REGION}{name}"))
    }

    fn of(self, part: impl Display) -> Self {
        match self.kind() {
            ErrorKind::Retryable => Self::Unreachable(format!("{part}: {self}").into()),
            ErrorKind::Refused => Self::bad_request(format!("{part}: {self}")),
            ErrorKind::OutcomeUnknown => self,
        }
    }

    /// Returns what the caller can do about this error.
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::Unreachable(_) | Self::InFlight | Self::TooManyWatches | Self::Deadline => {
                ErrorKind::Retryable
            }
            Self::Refused(Refusal::NoQuorum { .. } | Refusal::Blocked(Obstacle::DiskStalled)) => {
                ErrorKind::Retryable
            }
            Self::Refused(refusal) if passes(refusal) => ErrorKind::Retryable,
            Self::OutcomeUnknown(_) => ErrorKind::OutcomeUnknown,
            Self::HelloRefused { refusal, .. } if !is_permanent(refusal) => ErrorKind::Retryable,
            Self::NoServers
            | Self::InvalidServer(_)
            | Self::Invalid(_)
            | Self::RequestTooLong(_)
            | Self::Refused(_)
            | Self::HelloRefused { .. }
            | Self::Typed(_)
            | Self::BadAnswer
            | Self::Closed => ErrorKind::Refused,
        }
    }
}

/// The text of [`Error::Unreachable`] for the server at `address`.
pub(crate) fn failure_at(address: &str, reason: impl Display) -> Arc<str> {
    format!("{address}: {reason}").into()
}

/// Whether [`failure_at`] has made `text` for the server at `address`.
pub(crate) fn is_failure_at(address: &str, text: &str) -> bool {
    text.starts_with(&*failure_at(address, ""))
}

/// Whether a refusal is temporary, so that the client retries without telling the caller.
///
/// [`Refusal::NoQuorum`] does not count as temporary: lost replicas rarely come back within one call, and the
/// caller should know. A call is still retried after its first `NoQuorum`, as another node may lead by now.
pub(crate) fn passes(refusal: &Refusal) -> bool {
    match refusal {
        Refusal::NotLeader { .. }
        | Refusal::NotReady(_)
        | Refusal::Overloaded(_)
        | Refusal::Behind { .. }
        | Refusal::Stopping => true,
        Refusal::NoQuorum { .. }
        | Refusal::BadRequest(_)
        | Refusal::Unsupported(_)
        | Refusal::Blocked(_)
        | Refusal::TokenLost
        | Refusal::Session(_)
        | Refusal::HistoryLost { .. }
        | Refusal::BadFrame(_) => false,
    }
}

/// Whether the server will refuse the client's next connection for the same reason.
pub(crate) fn is_permanent(refusal: &HelloRefusal) -> bool {
    !matches!(refusal, HelloRefusal::TooManyConnections | HelloRefusal::Stopping)
}
