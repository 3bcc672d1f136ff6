//! Writes: their kinds, and the calls that are set up like builders and then awaited.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_lite::{Stream, StreamExt, stream};
use quorate_protocol::limits;
use quorate_protocol::request::{
    Acks, Expected, Mutation, Operation, SessionSequence, Token, Write, WriteOptions,
};
use quorate_protocol::response::{Receipt, WriteResult};

use super::{CallFuture, Data, Stage};
use crate::cluster::call::{Call, Policy, ProgressCall};
use crate::cluster::in_flight::OpenCall;
use crate::cluster::session::AckLevel;
use crate::cluster::shared::Shared;
use crate::model::error::Appended;
use crate::model::reply::Reply;
use crate::{Client, Error, Written};

impl Client {
    /// Sets the value of a key.
    pub fn set<'a>(&'a self, key: impl Into<Data<'a>>, value: impl Into<Data<'a>>) -> WriteCall<'a> {
        self.write(WriteKind::Set { key: key.into(), value: value.into() })
    }

    /// Removes a key. It is not an error if the key is absent.
    pub fn delete<'a>(&'a self, key: impl Into<Data<'a>>) -> WriteCall<'a> {
        self.write(WriteKind::Delete { key: key.into() })
    }

    /// Sets the value of a key if the key's current state is as expected. Otherwise the call still returns
    /// `Ok`: look at [`Written::applied`], or use [`checked`](WriteCall::checked) to get an error instead.
    pub fn compare_and_set<'a>(
        &'a self,
        key: impl Into<Data<'a>>,
        expected: Expected,
        value: impl Into<Data<'a>>,
    ) -> WriteCall<'a> {
        self.write(WriteKind::CompareAndSet { key: key.into(), expected, value: value.into() })
    }

    /// Applies all mutations in order. If a condition does not hold, none of them is applied, and the call
    /// still returns `Ok`, as with [`compare_and_set`](Self::compare_and_set).
    pub fn batch<'a>(&'a self, mutations: Vec<Mutation<'a>>) -> WriteCall<'a> {
        self.write(WriteKind::Batch(mutations))
    }

    /// Applies several writes as one [`batch`](Self::batch): in order, or none of them if a condition does
    /// not hold. The writes may have [typed](Self::typed) keys and values. Deadline and number of copies are
    /// those of the batch; the settings of the single writes are ignored.
    ///
    /// ```no_run
    /// # async fn example(client: quorate_client::Client) -> Result<(), quorate_client::Error> {
    /// let (names, ages) = (client.typed::<u64, String>("name/"), client.typed::<u64, u8>("age/"));
    /// client.batch_of([names.set(&7, &"Ada".into())?, ages.set(&7, &36)?]).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Panics
    ///
    /// Panics if one of the writes was polled before.
    pub fn batch_of<'a>(&'a self, writes: impl IntoIterator<Item = WriteCall<'a>>) -> WriteCall<'a> {
        self.write(WriteKind::BatchOf(writes.into_iter().map(WriteCall::into_kind).collect()))
    }

    fn write<'a>(&'a self, kind: WriteKind<'a>) -> WriteCall<'a> {
        let (shared, deadline) = (&self.handle.shared, self.deadline);
        WriteCall(Stage::Setup(WriteParameters { shared, kind, acks: Acks::Quorum, deadline }))
    }
}

#[derive(Clone, Debug)]
enum WriteKind<'a> {
    Set { key: Data<'a>, value: Data<'a> },
    Delete { key: Data<'a> },
    CompareAndSet { key: Data<'a>, expected: Expected, value: Data<'a> },
    Batch(Vec<Mutation<'a>>),
    BatchOf(Vec<WriteKind<'a>>),
}

impl WriteKind<'_> {
    #[inline]
    fn write(&self) -> Write<'_> {
        match self {
            Self::Set { key, value } => Write::One(Mutation::Set { key: &key.0, value: &value.0 }),
            Self::Delete { key } => Write::One(Mutation::Delete { key: &key.0 }),
            Self::CompareAndSet { key, expected, value } => {
                Write::One(Mutation::CompareAndSet { key: &key.0, expected: *expected, value: &value.0 })
            }
            Self::Batch(mutations) => Write::Batch(mutations.clone()),
            Self::BatchOf(all) => {
                Write::Batch(all.iter().flat_map(|kind| kind.write().mutations().to_vec()).collect())
            }
        }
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

struct WriteParameters<'a> {
    shared: &'a Arc<Shared>,
    kind: WriteKind<'a>,
    acks: Acks,
    deadline: Duration,
}

impl<'a> WriteCall<'a> {
    /// Returns the operation of the write, to put it into a batch.
    ///
    /// # Panics
    ///
    /// Panics if the write was polled before.
    fn into_kind(self) -> WriteKind<'a> {
        match self.0 {
            Stage::Setup(parameters) => parameters.kind,
            _ => panic!("this write has already begun: add it to the batch before awaiting it"),
        }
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
        match self.0 {
            Stage::Setup(parameters) => Progress::new(parameters),
            _ => panic!("this write has already begun: call `progress` before awaiting it"),
        }
    }
}

impl Future for WriteCall<'_> {
    type Output = Result<Written, Error>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        self.0.running(|parameters| Box::pin(async move { parameters.run().await })).as_mut().poll(cx)
    }
}

impl WriteParameters<'_> {
    /// Carries out the write. Takes `self` by reference to keep the future small: an async function stores an
    /// argument twice if it is passed by value.
    async fn run(&self) -> Result<Written, Error> {
        let mut open_call = self.shared.calls.enter(self.deadline)?;
        self.check()?;
        let ack_level = if self.acks == Acks::Quorum { AckLevel::Commit } else { AckLevel::Copies };
        let policy = match Policy::of_write_now(self.shared, &open_call.deadline, ack_level) {
            Some(policy) => policy,
            None => Box::pin(Policy::of_write(self.shared, &mut open_call.deadline, ack_level)).await?,
        };
        let mut call = Call::new(self.shared, open_call.deadline, policy);
        call.write(&|session| self.operation(false, session)).await
    }

    #[inline]
    fn check(&self) -> Result<(), Error> {
        let write = self.kind.write();
        write.check()?;
        // The encoding of a batch may take gigabytes, because the batch may refer to the same large value
        // thousands of times. So check its size first.
        match write {
            Write::Batch(_) if write.data_bytes() > limits::REQUEST_BYTES_MAX => {
                Err(Error::RequestTooLong(write.data_bytes()))
            }
            _ => Ok(()),
        }
    }

    fn operation(&self, progress: bool, session: Option<SessionSequence>) -> Operation<'_> {
        Operation::Write {
            options: WriteOptions { acks: self.acks, progress, session },
            write: self.kind.write(),
        }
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
    fn new(parameters: WriteParameters<'a>) -> Self {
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
                    parameters.check()?;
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
                    Reply::Written(written) => {
                        self.is_over = true;
                        if written.result.is_some() {
                            shared.sessions.saw(written.token().0);
                        }
                        (written.receipt, written.result)
                    }
                    _ => return Err(progressing.bad_answer()),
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
        let kind = WriteKind::Set { key: "key".into(), value: "value".into() };
        let (shared, deadline) = (&client.handle.shared, Duration::ZERO);
        let write = WriteParameters { shared, kind, acks: Acks::Quorum, deadline };
        let bytes = size_of_val(&write.run());
        assert!(bytes <= 700, "a write takes {bytes} bytes while it is under way");
    }
}
