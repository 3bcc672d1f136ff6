//! Errors of calls, grouped by what the caller can do next.
//!
//! [`Error`](enum@Error) cannot get new variants or fields, so some reasons, and the name of a shard or region, are
//! text. Only this file reads that text. As in [`reason`], only its beginning counts.

use std::fmt::{self, Display};
use std::sync::Arc;

use quorate_protocol::handshake::HelloRefusal;
use quorate_protocol::reason::{self, Reason, after};
use quorate_protocol::request::InvalidRequest;
use quorate_protocol::response::{Obstacle, Refusal, SessionError};
use quorate_protocol::shard::ShardId;
use quorate_protocol::{Index, NodeId, limits};
use thiserror::Error;

const MIB: u64 = 1 << 20;

/// How [`Error::Unreachable`] begins, unless its text says more.
const NO_SERVER: &str = "no server could be reached within the timeout: ";

/// What [`Error::Unreachable`] says of the leader if other nodes have answered.
const OUT_OF_REACH: &str = "advertises an address that cannot be reached from here";

/// The beginning of every error message about TLS.
pub(crate) const NOT_ENCRYPTED: &str = "no encrypted connection: ";

/// How [`Error::Typed`] begins.
const WRONG_TYPE: &str =
    "a key or value cannot be converted to or from the type that this program gives it: ";

/// How [`Error::HelloRefused`] begins if the client has met another cluster.
const OTHER_CLUSTER: &str = "the node belongs to another cluster";

/// Why a watch is stale although a node serves it.
const STALE_NODE: &str = "its node has no leader, or lags behind it";

pub(super) const NO_TOKEN: &str = "the access token does not have the form NAME.SECRET: give it as 'quorate users add' or 'new-token' has printed it";

/// Why a call has no result. Decide by its [`kind`](Self::kind) and its [`reason`](Self::reason), and show its
/// message to people.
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
    #[error("{}", hello_refused(.server, .refusal))]
    HelloRefused {
        /// The last server that refused.
        server: Arc<str>,
        /// The reason that this server gave.
        refusal: HelloRefusal,
    },
    /// The client could not connect to any server before the deadline, or not to the leader, and no server gave
    /// a more specific reason. Nothing was done. Holds the error of the last attempt.
    #[error("{}{}", if after_leader(.0).or(after_place(.0)).is_some() { "" } else { NO_SERVER }, .0)]
    Unreachable(Arc<str>),
    /// A limit was reached: on [requests in flight](crate::Builder::in_flight_max), on the open writes of a session, or on what the connection
    /// carries in time. If the call was allowed to wait, it has waited as long as it could. Nothing was sent.
    #[error(
        "this client has too many unanswered requests for its link to the cluster, or for its own limit: send fewer at once"
    )]
    InFlight,
    /// Every replica that may serve the watch already has [`limits::WATCHES_MAX`] watches of this client, or
    /// the 64 that releases before 0.1.2 accept.
    #[error(
        "a node serves at most {max} watches of one client (64 before release 0.1.2): drop a watch, or create \
         another client",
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
    #[error("{WRONG_TYPE}{0}")]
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
    /// A change of several clusters was begun, and could not be ended.
    #[error("the change is partly done: {0}")]
    InPart(Arc<str>),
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

/// Why a link has no connection, or has lost a request. The facts on which retries depend are fields.
pub(crate) struct LinkError {
    /// The server's address. None if the cause lies in the client.
    pub(crate) address: Option<Arc<str>>,
    /// The server's refusal of the handshake, if that is the cause.
    pub(crate) refusal: Option<HelloRefusal>,
    cause: String,
}

impl LinkError {
    pub(crate) fn at(address: &str, cause: impl Display) -> Arc<Self> {
        Arc::new(Self { address: Some(address.into()), refusal: None, cause: cause.to_string() })
    }

    pub(crate) fn refused(address: &str, refusal: &HelloRefusal) -> Arc<Self> {
        Arc::new(Self {
            address: Some(address.into()),
            refusal: Some(refusal.clone()),
            cause: refusal.to_string(),
        })
    }

    pub(crate) fn in_client(cause: &str) -> Arc<Self> {
        Arc::new(Self { address: None, refusal: None, cause: cause.into() })
    }

    pub(crate) fn text(&self) -> Arc<str> {
        self.to_string().into()
    }
}

impl Display for LinkError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.address {
            Some(address) => write!(f, "{address}: {}", self.cause),
            None => f.write_str(&self.cause),
        }
    }
}

/// Shows the message instead of the fields, because users read it in the trace of a retry.
impl fmt::Debug for LinkError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.text())
    }
}

fn hello_refused(server: &str, refusal: &HelloRefusal) -> String {
    match refusal {
        HelloRefusal::OtherFormation(id) => format!(
            "{OTHER_CLUSTER}, whose id is {id}: if the cluster was restored or replaced, create a new client, and \
             otherwise check the address {server}"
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

    /// Returns the error for a request that can never succeed, and for which no other variant stands.
    pub(crate) fn bad_request(why: impl Display) -> Self {
        let why = why.to_string();
        // The text may begin with a name or a path, which must not pass for a reason.
        let is_plain = why_refused(&why) == Reason::Other;
        Self::Refused(Refusal::BadRequest(if is_plain { why } else { format!("{why:?}") }))
    }

    /// Returns the error for a leader that cannot be reached, although another node has answered.
    pub(crate) fn out_of_reach(answered: NodeId, leader: NodeId, why: &LinkError) -> Self {
        let text = format!(
            "node {answered} has answered, but the leader, node {leader}, {OUT_OF_REACH}: {why}; if that node runs, \
             correct its --advertise, or name an address that leads to it; a load balancer must check /leader: see \
             docs/client.md#behind-a-load-balancer"
        );
        Self::Unreachable(text.into())
    }

    /// Returns the error for a move that was given up because its target is full.
    pub(crate) fn target_full(to: ShardId) -> Self {
        Self::Refused(Refusal::BadRequest(format!(
            "shard {to} has no memory for more keys: restart its nodes with a larger --memory-mib, or move fewer \
             slots to it"
        )))
    }

    /// Returns the error for a new region that would need `bytes` of memory. [`Self::of_region`] adds its name.
    pub(crate) fn region_full(bytes: u64, bytes_max: u64) -> Self {
        Self::Refused(Refusal::BadRequest(format!(
            "it has no memory for the shared keys and their timestamps: it needs about {} MiB, and its limit is {} \
             MiB. Restart its nodes with a larger --memory-mib",
            bytes.div_ceil(MIB),
            bytes_max / MIB
        )))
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

    /// Says in the message which shard has failed.
    pub(crate) fn of_shard(self, shard: ShardId) -> Self {
        if shard == 0 { self } else { self.of(format_args!("shard {shard}")) }
    }

    /// Says in the message which region has failed.
    pub(crate) fn of_region(self, name: &str) -> Self {
        // The name may not have been checked yet, and a colon would end it early.
        self.of(format_args!("region {}", name.replace(':', "\\x3a")))
    }

    /// Returns the error of a change that has written, and cannot go on. A refusal would say that nothing was done.
    pub(crate) fn in_part(why: &impl Display) -> Self {
        Self::OutcomeUnknown(Unknown { why: Why::InPart(why.to_string().into()), appended: None })
    }

    /// Adds what to do to the message.
    pub(crate) fn advised(self, advice: &str) -> Self {
        self.reworded(|error| format!("{error}; {advice}"))
    }

    fn of(self, part: impl Display) -> Self {
        self.reworded(|error| format!("{part}: {error}"))
    }

    fn reworded(self, words: impl FnOnce(&Self) -> String) -> Self {
        match self.kind() {
            ErrorKind::Retryable => Self::Unreachable(words(&self).into()),
            ErrorKind::Refused => Refusal::BadRequest(words(&self)).into(),
            ErrorKind::OutcomeUnknown => self,
        }
    }

    /// Returns why the call has failed, also if the message names a shard or a region. The
    /// [crate's page](crate#errors) shows how to handle each class.
    pub fn reason(&self) -> Reason {
        use InvalidRequest::{BatchTooLong, KeyTooLong, ValueTooLong};
        match self {
            Self::Refused(Refusal::BadRequest(text)) => why_refused(text),
            Self::Refused(refusal) => refusal.reason(),
            Self::Unreachable(text) => why_unreachable(text),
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
            _ => match self.kind() {
                ErrorKind::Retryable => Reason::Unavailable,
                ErrorKind::Refused => Reason::Other,
                ErrorKind::OutcomeUnknown => Reason::OutcomeUnknown,
            },
        }
    }

    /// Returns what the caller can do about this error.
    pub fn kind(&self) -> ErrorKind {
        match self {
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

/// What the target of a move needs for its new keys.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Space {
    Memory,
    Disk,
}

/// Says that a shard would get `gain` bytes, and has only `free`. A refusal that begins with this text for
/// [`Space::Memory`] has the reason [`Reason::MemoryFull`].
pub(crate) fn lack_of_space(shard: ShardId, space: Space, gain: u64, free: u64) -> String {
    let (what, remedy) = match space {
        Space::Memory => ("memory", "Restart its nodes with a larger --memory-mib"),
        Space::Disk => ("disk space", "Enlarge its disks"),
    };
    let [gain, free] = [gain, free].map(|bytes| bytes as f64 / MIB as f64);
    format!(
        "shard {shard} has no {what} for more keys: it would get about {gain:.1} MiB, and has capacity for \
         {free:.1} MiB. {remedy}, or add a shard"
    )
}

/// The rest of a text that begins with the name of a shard or region.
fn after_place(text: &str) -> Option<&str> {
    after("shard *: ", text).or_else(|| Some(text.strip_prefix("region ")?.split_once(": ")?.1))
}

/// The cause in a text of [`Error::out_of_reach`].
fn after_leader(text: &str) -> Option<&str> {
    after("node * has answered, but the leader, node *, ", text)?
        .strip_prefix(OUT_OF_REACH)?
        .strip_prefix(": ")
}

fn why_refused(text: &str) -> Reason {
    match after_place(text) {
        Some(rest) => why_refused(rest),
        None if after("shard * has no memory ", text).is_some() => Reason::MemoryFull,
        None if text.starts_with("it has no memory ") => Reason::MemoryFull,
        None if text.starts_with(NOT_ENCRYPTED) => Reason::Tls,
        None if text == NO_TOKEN => Reason::Unauthenticated,
        None if text == Error::Closed.to_string() => Reason::Closed,
        None if text.starts_with(WRONG_TYPE) => Reason::WrongType,
        None if text.starts_with(OTHER_CLUSTER) => Reason::ClusterReplaced,
        None => reason::of_message(text).unwrap_or(Reason::Other),
    }
}

/// The reason in the text of [`Error::Unreachable`].
fn why_unreachable(text: &str) -> Reason {
    if let Some(rest) = after_place(text).or(text.strip_prefix(NO_SERVER)) {
        return why_unreachable(rest);
    }
    let of_leader = after_leader(text);
    let (_address, cause) = of_leader.unwrap_or(text).split_once(": ").unwrap_or_default();
    if cause.starts_with(NOT_ENCRYPTED) {
        Reason::Tls
    } else if reason::of_message(cause) == Some(Reason::TooManyConnections) {
        Reason::TooManyConnections
    } else if of_leader.is_some() {
        Reason::LeaderOutOfReach
    } else if text == Error::TooManyWatches.to_string() {
        Reason::TooManyWatches
    } else {
        reason::of_message(text).unwrap_or(Reason::Unavailable)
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
mod tests {
    use super::*;

    #[test]
    fn a_stale_watch_has_the_reason_of_its_cause() {
        let crowded = LinkError::refused("[::1]:7401", &HelloRefusal::TooManyConnections);
        let stale = Error::Stale(Some(Error::Unreachable(crowded.text()).into()));
        assert_eq!((stale.reason(), stale.kind()), (Reason::TooManyConnections, ErrorKind::Retryable));
    }

    #[test]
    fn a_reason_survives_the_names_of_shards_and_regions() {
        let (node, refusal) = (NodeId::try_from(1).unwrap(), HelloRefusal::TooManyConnections);
        let crowded = LinkError::refused("[::1]:7401", &refusal);
        let replaced = HelloRefusal::OtherFormation(quorate_protocol::ClusterId([2; 16]));
        for (error, expected) in [
            (Error::Deadline, Reason::Unavailable),
            (Error::Stale(None), Reason::Unavailable),
            (Error::Unreachable(LinkError::at("moved:1", "it broke").text()), Reason::Unavailable),
            (Refusal::NotReady(reason::no_credentials().to_string()).into(), Reason::Unavailable),
            (Error::bad_answer_to_write(None), Reason::OutcomeUnknown),
            (reason::invalid_token("app").into(), Reason::Unauthenticated),
            (Refusal::BadRequest(NO_TOKEN.into()).into(), Reason::Unauthenticated),
            (reason::not_allowed("app", "read", "--admin").into(), Reason::NotAllowed),
            (InvalidRequest::KeyTooLong(9).into(), Reason::TooLarge),
            (Error::RequestTooLong(9), Reason::TooLarge),
            (Error::Refused(Obstacle::MemoryFull.into()), Reason::MemoryFull),
            (Error::Refused(Obstacle::DiskFull.into()), Reason::DiskFull),
            (Error::out_of_reach(node, node, &crowded), Reason::TooManyConnections),
            (Error::Unreachable(crowded.text()), Reason::TooManyConnections),
            (Error::HelloRefused { server: "a:1".into(), refusal }, Reason::TooManyConnections),
            (Error::TooManyWatches, Reason::TooManyWatches),
            (reason::too_many_watches(64).into(), Reason::TooManyWatches),
            (Refusal::HistoryLost { after: 1, oldest: 2 }.into(), Reason::HistoryLost),
            (reason::across_slots().into(), Reason::AcrossSlots),
            (reason::moved().into(), Reason::Moved),
            (reason::unknown_operation().into(), Reason::Unsupported),
            (Error::Unreachable(LinkError::at("a:1", NOT_ENCRYPTED).text()), Reason::Tls),
            (Error::out_of_reach(node, node, &LinkError::at("a:1", "it broke")), Reason::LeaderOutOfReach),
            (Error::target_full(2), Reason::MemoryFull),
            (Error::region_full(2 * MIB, MIB), Reason::MemoryFull),
            (Refusal::BadRequest(lack_of_space(2, Space::Memory, MIB, 0)).into(), Reason::MemoryFull),
            (Error::Closed, Reason::Closed),
            (Error::Typed("it is no number".into()), Reason::WrongType),
            (Error::HelloRefused { server: "a:1".into(), refusal: replaced }, Reason::ClusterReplaced),
            (Error::BadAnswer, Reason::Other),
        ] {
            assert_eq!(error.reason(), expected, "{error}");
            let named = error.clone().of_shard(2).of_region("eu to us");
            assert_eq!((named.reason(), named.kind()), (expected, error.kind()), "{named}");
        }
    }

    #[test]
    fn a_trace_shows_the_message_of_a_link_error() {
        assert_eq!(format!("{:?}", LinkError::at("a:1", "it broke")), r#""a:1: it broke""#);
    }

    #[test]
    fn a_name_cannot_fake_a_reason() {
        for name in ["moved: ", "eu: the token of user ", "shard 2: moved: ", "a: b: no encrypted connection"]
        {
            assert_eq!(Error::BadAnswer.of_region(name).reason(), Reason::Other);
            assert_eq!(Error::Deadline.of_region(name).reason(), Reason::Unavailable);
            assert_eq!(Error::InvalidServer(name.into()).of_shard(2).reason(), Reason::Other);
            assert_eq!(Error::bad_request(format!("{name} is named twice")).reason(), Reason::Other);
        }
    }
}
