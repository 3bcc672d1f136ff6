//! Writes that return a failed condition as an error, so that the caller cannot overlook it.

use std::pin::Pin;
use std::task::{Context, Poll};

use quorate_protocol::Index;
use quorate_protocol::response::WriteResult;
use thiserror::Error;

use crate::api::condition::FoundRevision;
use crate::{Error, WriteCall, Written};

/// The condition of a write did not hold, so nothing was written. A write that is
/// [`checked`](WriteCall::checked) returns this error.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
#[error("the condition did not hold, so nothing was written: {}", FoundRevision(*.revision))]
#[non_exhaustive]
#[deprecated(since = "0.1.3", note = "use `Unmet`")]
pub struct Conflict {
    /// The mutation whose condition did not hold: its number in the batch, counted from 0.
    pub mutation: u32,
    /// The current revision of the key; none if the key is absent.
    pub revision: Option<Index>,
}

/// A write that returns a failed condition as a [`Conflict`]. The write happens when this value is awaited.
#[must_use = "a write happens when it is awaited"]
#[deprecated(since = "0.1.3", note = "use `Conditional`")]
pub struct CheckedWrite<'a>(WriteCall<'a>);

impl<'a> WriteCall<'a> {
    /// Makes the write end with [`Conflict`] if one of its conditions does not hold.
    ///
    /// Without this method, a [`compare_and_set`](crate::Client::compare_and_set) returns `Ok` even if its
    /// condition did not hold and nothing was written. Only [`Written::applied`] shows it. With this method,
    /// the compiler warns if you ignore the result.
    #[deprecated(since = "0.1.3", note = "use `if_absent`, `if_revision` or `only_if`")]
    pub fn checked(self) -> CheckedWrite<'a> {
        CheckedWrite(self)
    }
}

impl Future for CheckedWrite<'_> {
    type Output = Result<Result<Written, Conflict>, Error>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.0).poll(cx).map_ok(|written| match written.result {
            Some(WriteResult::ConditionFailed { mutation, revision }) => Err(Conflict { mutation, revision }),
            _ => Ok(written),
        })
    }
}
