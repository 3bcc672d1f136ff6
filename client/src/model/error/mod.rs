//! Errors of calls, grouped by what the caller can do next.
//!
//! All that code decides by is a variant or a field. Messages are only for people.

mod explained;
mod link;

use std::sync::Arc;

use quorate_protocol::handshake::HelloRefusal;
use quorate_protocol::reason::Reason;
use quorate_protocol::request::InvalidRequest;
use quorate_protocol::response::{Obstacle, Refusal, SessionError};
use quorate_protocol::shard::ShardId;
use quorate_protocol::{Index, limits};
use thiserror::Error;

pub use explained::Explained;
pub(crate) use link::LinkError;
pub use link::Unreachable;

/// The beginning of every error message about TLS.
pub(crate) const NOT_ENCRYPTED: &str = "no encrypted connection: ";

/// Why a watch is stale although a node serves it.
const STALE_NODE: &str = "its node has no leader, or lags behind it";

/// Why a call has no result. Decide by its [`kind`](Self::kind) and its [`reason`](Self::reason), and show its
/// message to people.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[non_exhaustive]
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
    #[error("{}", hello_refused(.server, .refusal))]
    HelloRefused {
        /// The last server that refused.
        server: Arc<str>,
        /// The reason that this server gave.
        refusal: HelloRefusal,
    },
    /// The client could not connect to any server before the deadline, or not to the leader, and no server gave
    /// a more specific reason. Nothing was done. Holds the error of the last attempt.
    #[error("{}{}", .0.introduction(), .0)]
    Unreachable(Unreachable),
    /// A limit was reached: on [requests in flight](crate::Builder::in_flight_max), on the open writes of a session, or on what the connection
    /// carries in time. If the call was allowed to wait, it has waited as long as it could. Nothing was sent.
    #[error(
        "this client has too many unanswered requests for its link to the cluster, or for its own limit: send fewer at once"
    )]
    InFlight,
    /// Every replica that may serve the watch already has [`limits::WATCHES_MAX`] watches of this client.
    #[error(
        "a node serves at most {max} watches of one client: drop a watch, or create another client",
        max = limits::WATCHES_MAX
    )]
    TooManyWatches,
    /// A watch has found no current node in time, so it may lack changes. Holds the error with which it has failed to
    /// reach any; none if a node serves it that has no leader, or lags behind it.
    #[error("the watch is stale: {}", .0.as_ref().map_or_else(|| STALE_NODE.to_owned(), ToString::to_string))]
    Stale(Option<Box<Error>>),
    /// The deadline passed, and the call has certainly changed nothing.
    #[error("the call did not succeed within its timeout, and nothing was changed")]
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
    /// The client has found an obstacle itself, or adds to another error where it has happened or what to do. Nothing
    /// was done.
    #[error(transparent)]
    Explained(Box<Explained>),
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
    #[error("no answer came within the timeout")]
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
    /// A change of several clusters was begun, and could not be ended. Holds the error that has stopped it.
    #[error("the change is partly done: {0}")]
    InPart(Box<Error>),
}

/// A write that is in a leader's log but not known to be committed. A later leader may keep or drop it (rule
/// R20 in `docs/internals/replication.md`).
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

fn hello_refused(server: &str, refusal: &HelloRefusal) -> String {
    match refusal {
        HelloRefusal::OtherFormation(id) => format!(
            "the node belongs to another cluster, whose id is {id}: if the cluster was restored or replaced, create \
             a new client, and otherwise check the address {server}"
        ),
        _ => format!("{server} refused the connection: {refusal}"),
    }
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

    /// Returns the error of a change that has written, and cannot go on. A refusal would say that nothing was done.
    pub(crate) fn in_part(self) -> Self {
        Self::OutcomeUnknown(Unknown { why: Why::InPart(self.into()), appended: None })
    }

    /// Whether a watch reports that it has found no current node, and so [may lack changes](crate::Watch#staleness).
    /// The error is [retryable](ErrorKind::Retryable).
    pub fn is_stale(&self) -> bool {
        matches!(self, Self::Stale(_))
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

    /// Whether a cluster without users has refused this client, which no token would change.
    #[doc(hidden)]
    pub fn is_stranger(&self) -> bool {
        matches!(self.origin(), Self::Refused(refusal) if refusal.is_stranger())
    }

    /// The error that has led to this one, without what the client has added.
    #[doc(hidden)]
    pub fn origin(&self) -> &Self {
        match self {
            Self::Explained(explained) => explained.cause.as_ref().map_or(self, Self::origin),
            Self::OutcomeUnknown(Unknown { why: Why::InPart(cause), .. }) => cause.origin(),
            _ => self,
        }
    }

    /// The shard that has failed, if a change or a survey of [shards](crate::Shards) names one.
    pub fn shard(&self) -> Option<ShardId> {
        self.explained()?.shard
    }

    /// The region that has failed, if a call that spans [regions](crate::Regions) names one. If changes could not be
    /// sent from one region to another, it is their sender.
    pub fn region(&self) -> Option<&str> {
        self.explained()?.region.as_deref()
    }

    fn explained(&self) -> Option<&Explained> {
        match self {
            Self::Explained(explained) => Some(explained),
            Self::OutcomeUnknown(Unknown { why: Why::InPart(cause), .. }) => cause.explained(),
            _ => None,
        }
    }

    /// Returns why the call has failed. The [crate's page](crate#errors) shows how to handle each class.
    pub fn reason(&self) -> Reason {
        use InvalidRequest::{BatchTooLong, KeyTooLong, ValueTooLong};
        match self {
            Self::Refused(refusal) => refusal.reason(),
            Self::Unreachable(unreachable) => unreachable.reason,
            Self::Explained(explained) => explained.reason,
            Self::Invalid(KeyTooLong(_) | ValueTooLong(_) | BatchTooLong(_)) | Self::RequestTooLong(_) => {
                Reason::TooLarge
            }
            Self::HelloRefused { refusal: HelloRefusal::TooManyConnections, .. } => {
                Reason::TooManyConnections
            }
            Self::HelloRefused { refusal: HelloRefusal::OtherFormation(_), .. } => Reason::ClusterReplaced,
            Self::Stale(Some(cause)) => cause.reason(),
            Self::TooManyWatches => Reason::TooManyWatches,
            Self::Typed(_) => Reason::WrongType,
            Self::Closed => Reason::Closed,
            Self::InFlight | Self::Stale(None) | Self::Deadline => Reason::Unavailable,
            Self::HelloRefused { refusal, .. } if !is_permanent(refusal) => Reason::Unavailable,
            Self::OutcomeUnknown(_) => Reason::OutcomeUnknown,
            Self::NoServers
            | Self::InvalidServer(_)
            | Self::Invalid(_)
            | Self::HelloRefused { .. }
            | Self::BadAnswer => Reason::Other,
        }
    }

    /// Returns what the caller can do about this error.
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::Explained(explained) => explained.kind,
            Self::Unreachable(_)
            | Self::InFlight
            | Self::TooManyWatches
            | Self::Stale(_)
            | Self::Deadline => ErrorKind::Retryable,
            Self::Refused(Refusal::NoQuorum { .. } | Refusal::Blocked(Obstacle::DiskStalled)) => {
                ErrorKind::Retryable
            }
            Self::Refused(refusal) if is_temporary(refusal) => ErrorKind::Retryable,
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

/// Whether a refusal is temporary, so that the client retries without telling the caller.
///
/// [`Refusal::NoQuorum`] does not count as temporary: lost replicas rarely come back within one call, and the
/// caller should know. A call is still retried for a moment, as a packet may be late, or another node may lead by now.
pub(crate) fn is_temporary(refusal: &Refusal) -> bool {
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

#[cfg(test)]
mod tests;
