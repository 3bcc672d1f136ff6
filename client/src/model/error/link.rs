//! Why a server could not be reached.

use std::fmt::{self, Display};
use std::sync::Arc;

use quorate_protocol::NodeId;
use quorate_protocol::handshake::HelloRefusal;
use quorate_protocol::reason::Reason;

use super::Error;

/// The last failure of a call that has reached no server, or not the leader.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{message}")]
pub struct Unreachable {
    pub(super) reason: Reason,
    /// Whether other nodes have answered.
    is_only_leader: bool,
    message: Arc<str>,
}

impl Unreachable {
    #[doc(hidden)]
    pub fn new(reason: Reason, message: &str) -> Self {
        Self { reason, is_only_leader: false, message: message.into() }
    }

    /// How the message of the whole error begins.
    pub(super) fn introduction(&self) -> &'static str {
        if self.is_only_leader { "" } else { "no server could be reached within the timeout: " }
    }
}

/// Why a link has no connection, or has lost a request. The facts on which retries depend are fields.
pub(crate) struct LinkError {
    /// The server's address. None if the cause lies in the client.
    pub(crate) address: Option<Arc<str>>,
    /// The server's refusal of the handshake, if that is the cause.
    pub(crate) refusal: Option<HelloRefusal>,
    /// None if nothing is known but that the server is unavailable.
    reason: Option<Reason>,
    cause: String,
}

impl LinkError {
    pub(crate) fn at(address: &str, cause: impl Display) -> Arc<Self> {
        Arc::new(Self {
            address: Some(address.into()),
            refusal: None,
            reason: None,
            cause: cause.to_string(),
        })
    }

    pub(crate) fn refused(address: &str, refusal: &HelloRefusal) -> Arc<Self> {
        Arc::new(Self {
            address: Some(address.into()),
            refusal: Some(refusal.clone()),
            reason: (*refusal == HelloRefusal::TooManyConnections).then_some(Reason::TooManyConnections),
            cause: refusal.to_string(),
        })
    }

    pub(crate) fn without_tls(address: &str, cause: impl Display) -> Arc<Self> {
        let reason = Some(Reason::Tls);
        Arc::new(Self { address: Some(address.into()), refusal: None, reason, cause: cause.to_string() })
    }

    pub(crate) fn in_client(cause: &str) -> Arc<Self> {
        Arc::new(Self { address: None, refusal: None, reason: None, cause: cause.into() })
    }

    pub(crate) fn text(&self) -> Arc<str> {
        self.to_string().into()
    }

    /// The error of a call that has reached no server.
    pub(crate) fn to_error(&self) -> Error {
        let reason = self.reason.unwrap_or(Reason::Unavailable);
        Error::Unreachable(Unreachable { reason, is_only_leader: false, message: self.text() })
    }

    /// The error of a call that has not reached the leader, although another node has answered.
    pub(crate) fn to_error_of_leader(&self, answered: NodeId, leader: NodeId) -> Error {
        let message = format!(
            "node {answered} has answered, but the leader, node {leader}, advertises an address that cannot be \
             reached from here: {self}; if that node runs, correct its --advertise, or name an address that leads \
             to it; a load balancer must check /leader: see docs/client.md#behind-a-load-balancer"
        );
        let reason = self.reason.unwrap_or(Reason::LeaderOutOfReach);
        Error::Unreachable(Unreachable { reason, is_only_leader: true, message: message.into() })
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
