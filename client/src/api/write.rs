//! Writes: their kinds, and the calls that are set up like builders and then awaited.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, SystemTime};

use futures_lite::{Stream, StreamExt, stream};
use quorate_protocol::extension::{Expiry, ValueKind};
use quorate_protocol::request::{Acks, Expected, Mutation, SessionSequence, Token, WriteOptions};
use quorate_protocol::response::{Receipt, WriteResult};

use super::client::of_older_server;
use super::steps::{Action, Step, Steps, WriteTry};
use super::{CallFuture, Data, Stage, expiry};
use crate::cluster::call::{Call, Policy, ProgressCall};
use crate::cluster::in_flight::OpenCall;
use crate::cluster::session::AckLevel;
use crate::cluster::shared::Shared;
use crate::model::error::Appended;
use crate::model::reply::Reply;
use crate::{Client, Error, Refusal, Written};

impl Client {
    /// Sets the value of a key. The key then does not expire, unless you give it a [`ttl`](WriteCall::ttl).
    pub fn set<'a>(&'a self, key: impl Into<Data<'a>>, value: impl Into<Data<'a>>) -> WriteCall<'a> {
        self.write_one(key.into(), Action::set(value.into()))
    }

    /// Removes a key. It is not an error if the key is absent.
    pub fn delete<'a>(&'a self, key: impl Into<Data<'a>>) -> WriteCall<'a> {
        self.write_one(key.into(), Action::Delete)
    }

    /// Sets the value of a key if the key's current state is as expected. Otherwise the call still returns
    /// `Ok`: look at [`Written::applied`], or use [`checked`](WriteCall::checked) to get an error instead.
    /// [`only_if`](WriteCall::only_if) knows more conditions, and cannot be overlooked.
    pub fn compare_and_set<'a>(
        &'a self,
        key: impl Into<Data<'a>>,
        expected: Expected,
        value: impl Into<Data<'a>>,
    ) -> WriteCall<'a> {
        let (condition, action) = (Some(expected.into()), Action::set(value.into()));
        self.write(Steps::One(Step { key: key.into(), condition, action }))
    }

    /// Applies all mutations in order. If a condition does not hold, none of them is applied, and the call
    /// still returns `Ok`, as with [`compare_and_set`](Self::compare_and_set).
    pub fn batch<'a>(&'a self, mutations: Vec<Mutation<'a>>) -> WriteCall<'a> {
        self.write(Steps::Batch(mutations.into_iter().map(Step::from).collect()))
    }

    /// Applies several writes as one [`batch`](Self::batch): in order, or none of them if a condition does
    /// not hold. Each write keeps its [`ttl`](WriteCall::ttl). The call's deadline and the number of copies are
    /// those of the batch. Add conditions to the batch with [`only_if`](WriteCall::only_if).
    ///
    /// ```no_run
    /// # async fn example(client: quorate_client::Client) -> Result<(), quorate_client::Error> {
    /// client.batch_of([client.delete("todo/7"), client.set("done/7", "Ada")]).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Panics
    ///
    /// Panics if one of the writes was polled before.
    pub fn batch_of<'a>(&'a self, writes: impl IntoIterator<Item = WriteCall<'a>>) -> WriteCall<'a> {
        self.write(Steps::join(writes.into_iter().map(|write| write.into_parameters().steps)))
    }

    /// Returns a write that ends with `error`. So does a batch that contains it.
    pub(crate) fn failed_write(&self, error: Error) -> WriteCall<'_> {
        self.write(Steps::Failed(error))
    }

    #[inline]
    pub(super) fn write_one<'a>(&'a self, key: Data<'a>, action: Action<'a>) -> WriteCall<'a> {
        self.write(Steps::One(Step { key, condition: None, action }))
    }

    #[inline]
    fn write<'a>(&'a self, steps: Steps<'a>) -> WriteCall<'a> {
        let (shared, deadline) = (&self.handle.shared, self.deadline);
        WriteCall(Stage::Setup(WriteParameters { shared, steps, acks: Acks::Quorum, deadline }))
    }
}

/// A write that happens when it is awaited.
///
/// If the call is dropped before it is done, the write may still happen, and its outcome is unknown.
///
/// After the call was polled once, keep polling it or drop it. Otherwise it keeps its number in the session,
/// and after 16,384 later writes of the client, new writes wait for it. (Writes with [`acks`](Self::acks) or
/// [`progress`](Self::progress) may take long. They have a session of their own, so they delay only each
/// other.)
///
/// ```no_run
/// # async fn example(client: quorate_client::Client) -> Result<(), quorate_client::Error> {
/// use std::time::Duration;
/// use quorate_client::Acks;
///
/// let written = client.set("key", "value").acks(Acks::All).deadline(Duration::from_secs(1)).await?;
/// println!("on {} replicas, survives {} losses", written.receipt.holders.len(), written.receipt.survivable_losses);
/// # Ok(())
/// # }
/// ```
#[must_use = "a write happens when it is awaited"]
pub struct WriteCall<'a>(Stage<WriteParameters<'a>, CallFuture<'a, Written>>);

pub(super) struct WriteParameters<'a> {
    shared: &'a Arc<Shared>,
    pub(super) steps: Steps<'a>,
    pub(super) acks: Acks,
    pub(super) deadline: Duration,
}

impl<'a> WriteCall<'a> {
    /// Takes the write apart, to make another call of it. Panics if it was polled before.
    pub(super) fn into_parameters(self) -> WriteParameters<'a> {
        self.0.into_setup()
    }

    /// Makes each key that the write sets expire after this time, by the clock of the leader. It has no effect on
    /// a delete. A part of a millisecond counts as a whole one. The write fails with [`Error::Refused`] if the time
    /// is zero, or more than 100 years.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.0.change(|parameters| parameters.steps.expire(expiry::after(ttl)));
        self
    }

    /// Like [`ttl`](Self::ttl), with a time in the years 1970 to 9999. It may have passed.
    pub fn expires_at(mut self, time: SystemTime) -> Self {
        self.0.change(|parameters| parameters.steps.expire(expiry::at(time)));
        self
    }

    /// Lets each key that the write sets expire when it would have expired without the write.
    pub fn keep_ttl(mut self) -> Self {
        self.0.change(|parameters| parameters.steps.expire(Expiry::Keep));
        self
    }

    /// Says how the values that the write sets are to be read. Default: as plain bytes.
    pub fn kind(mut self, kind: ValueKind) -> Self {
        self.0.change(|parameters| parameters.steps.set_kind(kind));
        self
    }

    /// How many replicas must hold the write durably before the call ends. Default: the cluster's quorum n.
    ///
    /// - Fewer than the quorum n: the write is done sooner, but a failover may drop it, as the receipt says
    ///   ([`Receipt::survives_failover`]). Only writes without a condition can use this.
    /// - More than n: the write is done when it is committed *and* has that many copies. If the copies take
    ///   too long, a committed write still succeeds, shortly before the deadline. Its receipt then names
    ///   fewer holders than were asked for.
    pub fn acks(mut self, acks: Acks) -> Self {
        self.0.change(|parameters| parameters.acks = acks);
        self
    }

    /// How long the write may take, retries included. Default: the client's deadline.
    pub fn deadline(mut self, deadline: Duration) -> Self {
        self.0.change(|parameters| parameters.deadline = deadline);
        self
    }

    /// Returns a stream of receipts instead of one result. A receipt comes each time that more replicas hold
    /// the write durably, from the first replica to all of them.
    ///
    /// # Panics
    ///
    /// Panics if the write was polled before.
    pub fn progress(self) -> Progress<'a> {
        Progress::new(self.into_parameters())
    }
}

impl Future for WriteCall<'_> {
    type Output = Result<Written, Error>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        self.0
            .running(|parameters| Box::pin(async move { parameters.run(Reply::into_written).await }))
            .as_mut()
            .poll(cx)
    }
}

impl WriteParameters<'_> {
    /// Carries out the write. `result` takes the reply apart, and returns none if it belongs to another kind of
    /// write.
    ///
    /// Takes `self` by reference to keep the future small: an async function stores an argument twice if it is
    /// passed by value.
    pub(super) async fn run<T>(&self, result: impl FnOnce(Reply) -> Option<T>) -> Result<T, Error> {
        let mut open_call = self.shared.calls.enter(self.deadline)?;
        self.steps.check()?;
        let ack_level = if self.acks == Acks::Quorum { AckLevel::Commit } else { AckLevel::Copies };
        let policy = match Policy::of_write_now(self.shared, &open_call.deadline, ack_level) {
            Some(policy) => policy,
            None => Box::pin(Policy::of_write(self.shared, &mut open_call.deadline, ack_level)).await?,
        };
        let mut call = Call::new(self.shared, open_call.deadline, policy);
        let reply = call.write(&|session| self.operation(false, session)).await.map_err(explained)?;
        result(reply).ok_or_else(|| Error::bad_answer_to_write(None))
    }

    fn operation(&self, progress: bool, session: Option<SessionSequence>) -> WriteTry<'_> {
        WriteTry { options: WriteOptions { acks: self.acks, progress, session }, steps: &self.steps }
    }
}

/// Older nodes refuse steps with words that do not say what to do. A newer leader's own words do, so they stay.
fn explained(error: Error) -> Error {
    match &error {
        Error::Refused(Refusal::Unsupported(why)) if why.starts_with("it does not know this operation") => {
            of_older_server(error)
        }
        _ => error,
    }
}

/// The receipts of a write, one for each further replica that holds it durably: a [`Stream`].
///
/// The stream ends when all replicas hold the write, or shortly before the deadline if it is committed then.
/// Otherwise its last item is an error that says what is known about the write.
///
/// ```no_run
/// # async fn example(client: quorate_client::Client) -> Result<(), quorate_client::Error> {
/// let mut progress = client.set("key", "value").progress();
/// while let Some(receipt) = progress.next().await {
///     let receipt = receipt?;
///     println!("{} copies, survives a failover: {}", receipt.holders.len(), receipt.survives_failover);
/// }
/// # Ok(())
/// # }
/// ```
#[must_use = "a write happens when it is awaited"]
pub struct Progress<'a> {
    receipts: Pin<Box<dyn Stream<Item = ReceiptAndResult> + Send + 'a>>,
    result: Option<WriteResult>,
}

impl<'a> Progress<'a> {
    pub(super) fn new(parameters: WriteParameters<'a>) -> Self {
        // `fuse` is needed because the stream of `unfold` panics if it is polled after its end.
        Self { receipts: Box::pin(receipts(parameters).fuse()), result: None }
    }

    /// Returns the next receipt; none after the last.
    pub async fn next(&mut self) -> Option<Result<Receipt, Error>> {
        StreamExt::next(self).await
    }

    /// Returns what the write did; none before the last receipt has come.
    pub fn result(&self) -> Option<WriteResult> {
        self.result
    }
}

impl Stream for Progress<'_> {
    type Item = Result<Receipt, Error>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let next = std::task::ready!(self.receipts.as_mut().poll_next(cx));
        Poll::Ready(next.map(|item| {
            item.map(|(receipt, result)| {
                self.result = result;
                receipt
            })
        }))
    }
}

/// A write in progress, which reports each further replica that holds it durably.
struct Receipts<'a> {
    parameters: WriteParameters<'a>,
    /// The open call; none before the write has begun.
    begun: Option<(OpenCall<'a>, ProgressCall<'a>)>,
    /// The number of copies in the last receipt.
    told: usize,
    is_over: bool,
}

type ReceiptAndResult = Result<(Receipt, Option<WriteResult>), Error>;

/// Returns all receipts of a write; the last one comes with the result.
fn receipts<'a>(parameters: WriteParameters<'a>) -> impl Stream<Item = ReceiptAndResult> + Send + 'a {
    let receipts = Receipts { parameters, begun: None, told: 0, is_over: false };
    stream::unfold(receipts, |mut receipts| async move {
        let next = receipts.next().await.transpose()?;
        receipts.is_over |= next.is_err();
        if receipts.is_over {
            // The application may keep a finished stream. So drop the call here, which releases its number in
            // the session. Otherwise later writes and `close` would wait for it.
            receipts.begun = None;
        }
        Some((next, receipts))
    })
}

impl Receipts<'_> {
    async fn next(&mut self) -> Result<Option<(Receipt, Option<WriteResult>)>, Error> {
        let (parameters, shared) = (&self.parameters, self.parameters.shared);
        while !self.is_over {
            let (_, progressing) = match &mut self.begun {
                Some(begun) => begun,
                none => {
                    let open_call = shared.calls.enter(parameters.deadline)?;
                    parameters.steps.check()?;
                    let mut deadline = open_call.deadline;
                    let policy = Policy::of_write(shared, &mut deadline, AckLevel::Copies).await?;
                    let call = Call::new(shared, deadline, policy);
                    none.insert((open_call, ProgressCall::new(call)))
                }
            };
            let (receipt, result) =
                match progressing.next(&|session| parameters.operation(true, session)).await? {
                    Reply::Progress(receipt) => {
                        // The write is committed, so session reads have to see it now, even if further copies
                        // take long.
                        if receipt.survives_failover {
                            shared.sessions.saw(Token { term: receipt.term, index: receipt.index });
                        }
                        (receipt, None)
                    }
                    reply => {
                        let written = reply.into_written().ok_or_else(|| progressing.bad_answer())?;
                        self.is_over = true;
                        if written.result.is_some() {
                            shared.sessions.saw(written.token().0);
                        }
                        (written.receipt, written.result)
                    }
                };
            let copies = receipt.holders.len();
            let uncommitted = Appended { index: receipt.index, copies: copies as u8 };
            progressing.is_appended((!receipt.survives_failover).then_some(uncommitted));
            // The last reply has the write's result. Report it even if no more replicas hold the write than
            // before.
            if copies > self.told || result.is_some() {
                self.told = copies;
                return Ok(Some((receipt, result)));
            }
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_is_small() {
        let (client, _driver) = Client::builder().servers(["127.0.0.1:1"]).build().unwrap();
        let write = client.set("key", "value").into_parameters();
        let bytes = size_of_val(&write.run(Reply::into_written));
        assert!(bytes <= 700, "a write takes {bytes} bytes while it is under way");
    }
}
