//! Counters, to which the cluster adds in one round trip.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::{Duration, SystemTime};

use quorate_protocol::extension::{Expiry, WriteResult};
use thiserror::Error;

use super::steps::Action;
use super::write::WriteParameters;
use super::{CallFuture, Data, Stage, expiry};
use crate::model::reply::Reply;
use crate::{Acks, Client, Error, ErrorKind, Reason};

impl Client {
    /// Adds to the number that a key holds as decimal text, and returns the sum. An absent key counts as 0, and
    /// `amount` may be negative. Like any write, it happens only once, however often it has to be sent. It cannot be
    /// part of a batch.
    ///
    /// ```no_run
    /// # async fn example(client: quorate_client::Client) -> Result<(), quorate_client::Error> {
    /// let this_minute = client.increment("requests/ada", 1).ttl(std::time::Duration::from_secs(60)).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn increment<'a>(&'a self, key: impl Into<Data<'a>>, amount: i64) -> Increment<'a> {
        let write = self.write_one(key.into(), Action::Add { amount, expiry: Expiry::Never });
        Increment(Stage::Setup(write.into_parameters()))
    }
}

/// Why an increment has no result.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[non_exhaustive]
pub enum IncrementError {
    /// The value is no decimal number that fits into an `i64`. Nothing was changed.
    #[error(
        "the value is not a whole number of 64 bits in decimal digits, without a leading zero, a space or a line end, so nothing was changed"
    )]
    NotANumber,
    /// The sum does not fit into an `i64`. Nothing was changed.
    #[error("the sum would not fit into 64 bits, so nothing was changed")]
    Overflow,
    /// The value is not of the kind [`STRING`](crate::ValueKind::STRING). Nothing was changed.
    #[error("the value is of another kind than a string, so nothing was changed")]
    WrongKind,
    /// The call has failed, as any write can.
    #[error(transparent)]
    Call(#[from] Error),
}

impl IncrementError {
    /// See [`Error::kind`](crate::Error::kind).
    pub fn kind(&self) -> ErrorKind {
        Error::from(self.clone()).kind()
    }

    /// See [`Error::reason`](crate::Error::reason).
    pub fn reason(&self) -> Reason {
        Error::from(self.clone()).reason()
    }
}

impl From<IncrementError> for Error {
    fn from(error: IncrementError) -> Self {
        match error {
            IncrementError::Call(error) => error,
            error => Self::bad_request(error),
        }
    }
}

/// An increment, which happens when it is awaited.
#[must_use = "a write happens when it is awaited"]
pub struct Increment<'a>(Stage<WriteParameters<'a>, CallFuture<'a, Result<i64, IncrementError>>>);

impl Increment<'_> {
    /// Gives the key this [time to live](crate::WriteCall::ttl) if the increment creates it. A key that exists
    /// expires when it would have expired anyway.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.0.change(|parameters| parameters.steps.expire(expiry::after(ttl)));
        self
    }

    /// Like [`ttl`](Self::ttl), with a time in the years 1970 to 9999.
    pub fn expires_at(mut self, time: SystemTime) -> Self {
        self.0.change(|parameters| parameters.steps.expire(expiry::at(time)));
        self
    }

    /// See [`WriteCall::acks`](crate::WriteCall::acks). An increment needs at least the quorum.
    pub fn acks(mut self, acks: Acks) -> Self {
        self.0.change(|parameters| parameters.acks = acks);
        self
    }

    /// See [`WriteCall::deadline`](crate::WriteCall::deadline).
    #[doc(alias = "timeout")]
    pub fn deadline(mut self, deadline: Duration) -> Self {
        self.0.change(|parameters| parameters.deadline = deadline);
        self
    }
}

impl Future for Increment<'_> {
    type Output = Result<i64, IncrementError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let running = self.0.running(|write| Box::pin(async move { write.run(sum).await }));
        running.as_mut().poll(cx).map(|ended| ended?)
    }
}

fn sum(reply: Reply) -> Option<Result<i64, IncrementError>> {
    Some(match reply {
        Reply::Added(_, WriteResult::Counted(sum)) => Ok(sum),
        Reply::Added(_, WriteResult::NotANumber) => Err(IncrementError::NotANumber),
        Reply::Added(_, WriteResult::Overflow) => Err(IncrementError::Overflow),
        Reply::Added(_, WriteResult::WrongKind) => Err(IncrementError::WrongKind),
        _ => return None,
    })
}
