//! Errors whose message the client has written.

use std::fmt::Display;

use quorate_protocol::reason::Reason;
use quorate_protocol::shard::ShardId;

use super::{Error, ErrorKind};

/// An error in the client's own words. [`Error`](enum@Error) has a method for each of its facts.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{message}")]
pub struct Explained {
    pub(crate) kind: ErrorKind,
    pub(crate) reason: Reason,
    pub(crate) shard: Option<ShardId>,
    pub(crate) region: Option<String>,
    pub(crate) message: String,
    /// The error that the message quotes.
    pub(crate) cause: Option<Error>,
}

impl Explained {
    pub(crate) fn new(kind: ErrorKind, reason: Reason, message: impl Display) -> Self {
        Self { kind, reason, shard: None, region: None, message: message.to_string(), cause: None }
    }

    /// Gives the facts of `cause` a new message.
    pub(crate) fn quoting(cause: Error, message: String) -> Self {
        Self {
            kind: cause.kind(),
            reason: cause.reason(),
            shard: cause.shard(),
            region: cause.region().map(str::to_owned),
            message,
            cause: Some(cause),
        }
    }
}

impl From<Explained> for Error {
    fn from(explained: Explained) -> Self {
        match explained.cause {
            // Programs may know a write that may have happened by its variant.
            Some(unknown @ Self::OutcomeUnknown(_)) => unknown,
            _ => Self::Explained(explained.into()),
        }
    }
}

impl Error {
    /// Returns the error for a request that fails until someone removes the cause.
    pub(crate) fn refused(reason: Reason, why: impl Display) -> Self {
        Explained::new(ErrorKind::Refused, reason, why).into()
    }

    /// The same, if no [`Reason`] stands for the cause.
    pub(crate) fn bad_request(why: impl Display) -> Self {
        Self::refused(Reason::Other, why)
    }

    /// Adds which shard has failed. A cluster without shards has the number 0.
    pub(crate) fn of_shard(self, shard: ShardId) -> Self {
        if shard == 0 {
            return self;
        }
        let message = format!("shard {shard}: {self}");
        Explained { shard: Some(shard), ..Explained::quoting(self, message) }.into()
    }

    /// Adds which region has failed.
    pub(crate) fn of_region(self, name: &str) -> Self {
        let message = format!("region {name}: {self}");
        Explained { region: Some(name.to_owned()), ..Explained::quoting(self, message) }.into()
    }

    /// Adds between which regions changes could not be sent.
    pub(crate) fn between_regions(self, from: &str, to: &str) -> Self {
        let message = format!("region {from} to {to}: {self}");
        Explained { region: Some(from.to_owned()), ..Explained::quoting(self, message) }.into()
    }

    /// Adds what to do.
    pub(crate) fn advised(self, advice: &str) -> Self {
        let message = format!("{self}; {advice}");
        Explained::quoting(self, message).into()
    }
}
