//! Writes that happen only if conditions hold.

use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::{Duration, SystemTime};

use quorate_protocol::extension::{Expiry, ValueKind};
use thiserror::Error;

use super::write::WriteParameters;
use super::{CallFuture, Data, Stage, expiry};
use crate::model::reply::Reply;
use crate::{Acks, Entry, Error, Expected, Index, Progress, Value, WriteCall, WriteResult, Written};

/// What must hold for a key before a write. A key that has expired is absent.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Condition<'a> {
    /// The key does not exist.
    Absent,
    /// The key exists.
    Present,
    /// The key exists, and has this revision.
    Revision(Index),
    /// The key exists, and has this value.
    Value(Data<'a>),
}

impl<'a> Condition<'a> {
    /// The key exists, and has this value.
    pub fn value(value: impl Into<Data<'a>>) -> Self {
        Self::Value(value.into())
    }

    /// The key is still as a read has found it: absent, or with the same revision.
    pub fn of<'f, T>(found: &'f Option<T>) -> Self
    where
        &'f T: Into<Self>,
    {
        found.as_ref().map_or(Self::Absent, Into::into)
    }
}

impl From<Expected> for Condition<'_> {
    fn from(expected: Expected) -> Self {
        match expected {
            Expected::Absent => Self::Absent,
            Expected::Revision(revision) => Self::Revision(revision),
        }
    }
}

impl From<&Value> for Condition<'_> {
    fn from(found: &Value) -> Self {
        Self::Revision(found.revision)
    }
}

impl From<&Entry> for Condition<'_> {
    fn from(found: &Entry) -> Self {
        Self::Revision(found.revision)
    }
}

/// A condition did not hold, so nothing was written.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[error(
    "the condition on {:?} did not hold, so nothing was written: {}",
    String::from_utf8_lossy(.key),
    FoundRevision(*.revision)
)]
#[non_exhaustive]
pub struct Unmet {
    /// The key of a condition that did not hold.
    pub key: Vec<u8>,
    /// The revision that the key had; none if it was absent.
    pub revision: Option<Index>,
    /// The value that the key had, if the server has told it. It tells none above
    /// [`FOUND_BYTES_MAX`](crate::limits::FOUND_BYTES_MAX), none if the only conditions are `Absent` or `Revision`
    /// on keys that are set without an expiry, and not always for others. So none does not mean that the key was absent.
    pub value: Option<Vec<u8>>,
    /// The write is in the log, although it has changed nothing. This has its receipt and its token.
    pub written: Written,
}

/// Describes the current revision of a key in an error message. Contains none if the key is absent.
pub(crate) struct FoundRevision(pub(crate) Option<Index>);

impl fmt::Display for FoundRevision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Some(revision) => write!(f, "the key has revision {revision}"),
            None => write!(f, "the key is absent"),
        }
    }
}

/// A write with conditions, which happens when it is awaited. If one of them does not hold, nothing is written,
/// and the inner result is [`Unmet`]. The compiler warns if you ignore that result.
///
/// ```no_run
/// # async fn example(client: quorate_client::Client) -> Result<(), Box<dyn std::error::Error>> {
/// use quorate_client::Condition;
///
/// match client.set("name/ada", "7").if_absent().await? {
///     Ok(written) => println!("it is mine since revision {}", written.revision()),
///     Err(unmet) => println!("{unmet}"),
/// }
/// // Or as an error like any other:
/// client.delete("name/ada").if_value("7").only_if("frozen", Condition::Absent).await??;
/// # Ok(())
/// # }
/// ```
#[must_use = "a write happens when it is awaited"]
pub struct Conditional<'a>(Stage<WriteParameters<'a>, CallFuture<'a, Result<Written, Unmet>>>);

/// Defines the methods that add a condition. A write has them before its first condition, and after it.
macro_rules! conditions {
    ($call:ident) => {
        /// Conditions. Each of these methods panics if the write was polled before.
        impl<'a> $call<'a> {
            /// Writes only if no key that the write names exists.
            pub fn if_absent(self) -> Conditional<'a> {
                self.if_all(Condition::Absent)
            }

            /// Writes only if each key that the write names exists.
            pub fn if_present(self) -> Conditional<'a> {
                self.if_all(Condition::Present)
            }

            /// Writes only if each key that the write names has this revision.
            pub fn if_revision(self, revision: Index) -> Conditional<'a> {
                self.if_all(Condition::Revision(revision))
            }

            /// Writes only if each key that the write names has this value.
            pub fn if_value(self, value: impl Into<Data<'a>>) -> Conditional<'a> {
                self.if_all(Condition::value(value))
            }

            /// Writes only if the condition holds for this key, which need not be one that is written.
            pub fn only_if(self, key: impl Into<Data<'a>>, condition: Condition<'a>) -> Conditional<'a> {
                let mut parameters = self.into_parameters();
                parameters.steps.demand(key.into(), condition);
                Conditional(Stage::Setup(parameters))
            }

            pub(crate) fn if_all(self, condition: Condition<'a>) -> Conditional<'a> {
                let mut parameters = self.into_parameters();
                parameters.steps.demand_of_all(condition);
                Conditional(Stage::Setup(parameters))
            }
        }
    };
}

conditions!(WriteCall);
conditions!(Conditional);

impl<'a> Conditional<'a> {
    fn into_parameters(self) -> WriteParameters<'a> {
        self.0.into_setup()
    }

    /// See [`WriteCall::ttl`].
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.0.change(|parameters| parameters.steps.expire(expiry::after(ttl)));
        self
    }

    /// See [`WriteCall::expires_at`].
    pub fn expires_at(mut self, time: SystemTime) -> Self {
        self.0.change(|parameters| parameters.steps.expire(expiry::at(time)));
        self
    }

    /// See [`WriteCall::keep_ttl`].
    pub fn keep_ttl(mut self) -> Self {
        self.0.change(|parameters| parameters.steps.expire(Expiry::Keep));
        self
    }

    /// See [`WriteCall::kind`].
    pub fn kind(mut self, kind: ValueKind) -> Self {
        self.0.change(|parameters| parameters.steps.set_kind(kind));
        self
    }

    /// See [`WriteCall::acks`]. A write with conditions needs at least the quorum.
    pub fn acks(mut self, acks: Acks) -> Self {
        self.0.change(|parameters| parameters.acks = acks);
        self
    }

    /// See [`WriteCall::deadline`].
    #[doc(alias = "timeout")]
    pub fn deadline(mut self, deadline: Duration) -> Self {
        self.0.change(|parameters| parameters.deadline = deadline);
        self
    }

    /// See [`WriteCall::progress`]. Only [`Progress::result`] then says whether the conditions held.
    pub fn progress(self) -> Progress<'a> {
        Progress::new(self.into_parameters())
    }
}

impl Future for Conditional<'_> {
    type Output = Result<Result<Written, Unmet>, Error>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        self.0
            .running(|write| {
                Box::pin(async move { write.run(|reply| condition_result(&write, reply)).await })
            })
            .as_mut()
            .poll(cx)
    }
}

/// Says whether the conditions of a write held; none if the reply does not fit the write.
fn condition_result(write: &WriteParameters<'_>, reply: Reply) -> Option<Result<Written, Unmet>> {
    let (written, value) = match reply {
        Reply::Found(found) => (found.0, Some(found.1)),
        reply => (reply.into_written()?, None),
    };
    Some(match written.result? {
        WriteResult::Applied { .. } => Ok(written),
        WriteResult::ConditionFailed { mutation, revision } => Err(Unmet {
            key: write.steps.all().get(mutation as usize)?.key.0.to_vec(),
            revision,
            value,
            written,
        }),
    })
}
