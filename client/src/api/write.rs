//! Writes: their kinds, and the calls that are set up like builders and then awaited.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, SystemTime};

use futures_lite::{Stream, StreamExt, future, stream};
use quorate_protocol::Term;
use quorate_protocol::extension::{Expiry, ValueKind};
use quorate_protocol::request::{Acks, SessionSequence, Token, WriteOptions};
use quorate_protocol::response::{Receipt, WriteResult};
use quorate_protocol::shard::{ShardId, Slot, slot_of};
use smol::channel::Sender;

use super::client::Core;
use super::steps::{Action, Step, Steps, WriteTry};
use super::usual::{Begun, Parameters, UsualCall};
use super::{CallFuture, Data, expiry};
use crate::cluster::call::{Call, FirstTry, Policy, ProgressCall, Target};
use crate::cluster::deadline::Deadline;
use crate::cluster::in_flight::OpenCall;
use crate::cluster::link::{Outgoing, Traffic};
use crate::cluster::session::AckLevel;
use crate::cluster::shared::Shared;
use crate::cluster::trace;
use crate::model::error::Appended;
use crate::model::reply::{Answer, Reply};
use crate::shards::HOME;
use crate::{Client, Error, ErrorKind, Written};

impl Client {
    /// Sets the value of a key. The key then does not expire, unless you give it a [`ttl`](WriteCall::ttl).
    pub fn set<'a>(&'a self, key: impl Into<Data<'a>>, value: impl Into<Data<'a>>) -> WriteCall<'a> {
        self.write_one(key.into(), Action::set(value.into()))
    }

    /// Removes a key. It is not an error if the key is absent.
    pub fn delete<'a>(&'a self, key: impl Into<Data<'a>>) -> WriteCall<'a> {
        self.write_one(key.into(), Action::Delete)
    }

    /// Applies several writes as one batch: in order, or none of them if a condition does
    /// not hold. Each write keeps its [`ttl`](WriteCall::ttl). The call's timeout and the number of copies are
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
    pub(super) fn write<'a>(&'a self, steps: Steps<'a>) -> WriteCall<'a> {
        let (core, deadline) = (&*self.handle, self.deadline);
        WriteCall(UsualCall::new(WriteParameters {
            core,
            steps,
            acks: Acks::Quorum,
            deadline,
            skips_session: false,
        }))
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
/// println!("survives {} lost disks", written.receipt.survivable_disk_losses());
/// # Ok(())
/// # }
/// ```
#[must_use = "a write happens when it is awaited"]
pub struct WriteCall<'a>(UsualCall<'a, WriteParameters<'a>, Written>);

pub(super) struct WriteParameters<'a> {
    core: &'a Core,
    pub(super) steps: Steps<'a>,
    pub(super) acks: Acks,
    pub(super) deadline: Duration,
    skips_session: bool,
}

impl<'a> WriteCall<'a> {
    /// Takes the write apart, to make another call of it. Panics if it was polled before.
    pub(super) fn into_parameters(self) -> WriteParameters<'a> {
        self.0.into_setup()
    }

    /// Sends the write as a client without [`exactly_once`](crate::Builder::exactly_once) does.
    pub(super) fn without_session(mut self) -> Self {
        self.0.change(|parameters| parameters.skips_session = true);
        self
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

    /// How long the write may take, retries included. Default: the client's timeout.
    #[doc(alias = "timeout")]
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
        self.0.poll(cx)
    }
}

impl<'a> Parameters<'a, Written> for WriteParameters<'a> {
    fn core(&self) -> &'a Core {
        self.core
    }

    #[inline]
    fn open(&self) -> Result<OpenCall<'a>, Error> {
        let open_call = self.core.shared.calls.enter(self.deadline)?;
        self.steps.check()?;
        Ok(open_call)
    }

    #[inline]
    fn first_try(&self, deadline: Deadline, waker: &Waker) -> Result<FirstTry<'a>, Begun<'a>> {
        let shared = &self.core.shared;
        let policy = self.policy_now(shared, &deadline).ok_or(None)?;
        FirstTry::begin(shared, deadline, policy, |session| self.operation(false, session), waker)
            .map_err(Some)
    }

    #[inline]
    fn result(answer: Answer) -> Result<(Written, Token), Answer> {
        match answer {
            Answer::Reply(Reply::Written(written)) if written.result.is_some() => {
                Ok((written, written.token().0))
            }
            other => Err(other),
        }
    }

    fn general_path(self, open_call: OpenCall<'a>, begun: Begun<'a>) -> CallFuture<'a, Written> {
        Box::pin(async move { self.go_on(&open_call, begun, Reply::into_written).await })
    }
}

impl WriteParameters<'_> {
    /// Carries out the write. `result` takes the reply apart, and returns none if it belongs to another kind of
    /// write.
    ///
    /// Takes `self` by reference to keep the future small: an async function stores an argument twice if it is
    /// passed by value.
    pub(super) async fn run<T>(&self, result: impl FnOnce(Reply) -> Option<T>) -> Result<T, Error> {
        self.go_on(&self.open()?, None, result).await
    }

    async fn go_on<T>(
        &self,
        open_call: &OpenCall<'_>,
        begun: Begun<'_>,
        result: impl FnOnce(Reply) -> Option<T>,
    ) -> Result<T, Error> {
        let mut refused = false;
        if begun.is_some() || self.core.routing.router.is_plain() {
            match self.run_at(&self.core.shared, open_call.deadline, begun).await {
                Err(error) if error.is_moved() => refused = true,
                reply => {
                    self.core.routing.after_plain_call(reply.as_ref().map(term));
                    return result(reply?).ok_or_else(|| Error::bad_answer_to_write(None));
                }
            }
        }
        // Boxed, so that the future stays small in a cluster without shards.
        let reply = Box::pin(self.route(open_call.deadline, refused)).await?;
        result(reply).ok_or_else(|| Error::bad_answer_to_write(None))
    }

    /// Carries out the write at the owner of its slot. The client's own cluster may have `refused` it already.
    async fn route(&self, deadline: Deadline, refused: bool) -> Result<Reply, Error> {
        let routing = &self.core.routing;
        let deadline = deadline.for_next_step();
        if refused {
            routing.router.find_owners(HOME, &self.slot().into_iter().collect(), 0, deadline.at).await?;
        }
        let attempt =
            |shard| async move { self.run_at(&routing.at(shard), deadline.for_next_step(), None).await };
        routing.router.write(self.slot(), deadline, attempt).await.inspect_err(|error| routing.note(error))
    }

    /// Carries out a batch at a shard that probably has all its slots. It is not sent on.
    pub(super) async fn run_in_shard(mut self, shard: ShardId) -> Result<Written, Error> {
        let (routing, open_call) = (&self.core.routing, self.open()?);
        if let Steps::Batch(steps) = self.steps {
            self.steps = Steps::OfShard(steps);
        }
        let reply = self.run_at(&routing.at(shard), open_call.deadline, None).await;
        // Slots may have left the shard and come back meanwhile.
        routing.after_plain_call(reply.as_ref().map(term));
        reply?.into_written().ok_or_else(|| Error::bad_answer_to_write(None))
    }

    /// Carries out the write in one cluster.
    #[inline]
    async fn run_at(
        &self,
        shared: &Arc<Shared>,
        mut deadline: Deadline,
        begun: Begun<'_>,
    ) -> Result<Reply, Error> {
        let mut call = match begun {
            Some(call) => *call,
            None => {
                let policy = match self.policy_now(shared, &deadline) {
                    Some(policy) => policy,
                    // A renewal must not wait behind other writes for a number, and does no harm if it happens twice.
                    None if self.operation(false, None).traffic() == Traffic::Urgent
                        && shared.sessions.is_open(self.ack_level()) =>
                    {
                        Policy::Idempotent
                    }
                    None => Box::pin(Policy::of_write(shared, &mut deadline, self.ack_level()))
                        .await
                        .inspect_err(|error| trace::call_ended(shared, Target::Leader, Some(error)))?,
                };
                Call::new(shared, deadline, policy)
            }
        };
        let reply = call.write(&|session| self.operation(false, session)).await;
        trace::call_ended(shared, Target::Leader, reply.as_ref().err());
        reply
    }

    /// Asks for the shard map, and returns the shard that probably has the write's key.
    pub(super) async fn find_owner(&self) -> Result<ShardId, Error> {
        let _open_call = self.open()?;
        let router = &self.core.routing.router;
        match router.learn_from_home(self.deadline).await {
            Err(error) if error.kind() != ErrorKind::Refused => Err(error),
            // A node that refuses will refuse the write, too.
            _ => Ok(router.owner(self.slot())),
        }
    }

    /// Only opens the session that the write needs, at the shard that probably has its key.
    pub(super) async fn open_session(&self) -> Result<(), Error> {
        let open_call = self.open()?;
        let routing = &self.core.routing;
        let shared = routing.at(routing.router.owner(self.slot()));
        let mut deadline = open_call.deadline;
        Policy::of_write(&shared, &mut deadline, self.ack_level()).await.map(drop)
    }

    #[inline]
    fn policy_now<'s>(&self, shared: &'s Arc<Shared>, deadline: &Deadline) -> Option<Policy<'s>> {
        match self.skips_session {
            true => Some(Policy::AtMostOnce),
            false => Policy::of_write_now(shared, deadline, self.ack_level()),
        }
    }

    fn ack_level(&self) -> AckLevel {
        if self.acks == Acks::Quorum { AckLevel::Commit } else { AckLevel::Copies }
    }

    /// The slot of the first key that has one. A shard refuses a write whose other keys have another.
    fn slot(&self) -> Option<Slot> {
        self.steps.all().iter().find_map(|step| slot_of(&step.key.0))
    }

    fn operation(&self, progress: bool, session: Option<SessionSequence>) -> WriteTry<'_> {
        WriteTry { options: WriteOptions { acks: self.acks, progress, session }, steps: &self.steps }
    }
}

#[inline]
fn term(reply: &Reply) -> Term {
    reply.receipt().map_or(0, |(receipt, _)| receipt.term)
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
        Self { receipts: Box::pin(receipts(parameters)), result: None }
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

type ReceiptAndResult = Result<(Receipt, Option<WriteResult>), Error>;

/// Returns all receipts of a write; the last one comes with the result.
fn receipts<'a>(parameters: WriteParameters<'a>) -> impl Stream<Item = ReceiptAndResult> + Send + 'a {
    let (sender, receipts) = smol::channel::bounded(1);
    // The call ends with its last receipt, even if the application keeps the stream. Otherwise later writes and
    // `close` would wait for its number in the session.
    let call = async move {
        let (routing, report) = (&parameters.core.routing, &sender);
        let open_call = parameters.open()?;
        let (parameters, deadline) = (&parameters, open_call.deadline);
        let attempt = |shard| async move {
            parameters.report_at(&routing.at(shard), deadline.refreshed(), report).await
        };
        routing.router.write(parameters.slot(), deadline.at, attempt).await
    };
    let mut running = Some((Box::pin(call), Box::pin(receipts)));
    stream::poll_fn(move |cx| {
        let Some((call, receipts)) = &mut running else { return Poll::Ready(None) };
        let Poll::Ready(last) = call.as_mut().poll(cx) else {
            return receipts.as_mut().poll_next(cx).map(|receipt| receipt.map(|receipt| Ok((receipt, None))));
        };
        running = None;
        Poll::Ready(Some(last))
    })
}

impl WriteParameters<'_> {
    /// Carries out the write in one cluster, and reports each further copy. Returns the last receipt.
    async fn report_at(
        &self,
        shared: &Arc<Shared>,
        mut deadline: Deadline,
        report: &Sender<Receipt>,
    ) -> ReceiptAndResult {
        let policy = match self.skips_session {
            true => Policy::AtMostOnce,
            false => Policy::of_write(shared, &mut deadline, AckLevel::Copies).await?,
        };
        let (mut call, mut told) = (ProgressCall::new(Call::new(shared, deadline, policy)), 0);
        loop {
            let receipt = match call.next(&|session| self.operation(true, session)).await? {
                Reply::Progress(receipt) => receipt,
                reply => {
                    let written = reply.into_written().ok_or_else(|| call.bad_answer())?;
                    if written.result.is_some() {
                        shared.sessions.note_seen(written.token().0);
                    }
                    return Ok((written.receipt, written.result));
                }
            };
            // If the write is committed, session reads have to see it now, even if further copies take long.
            if receipt.survives_failover {
                shared.sessions.note_seen(Token { term: receipt.term, index: receipt.index });
            }
            let copies = receipt.holders.len();
            let uncommitted = Appended { index: receipt.index, copies: copies as u8 };
            call.note_appended((!receipt.survives_failover).then_some(uncommitted));
            if copies > told {
                told = copies;
                _ = report.try_send(receipt);
                // The stream takes the receipt before the call goes on.
                future::yield_now().await;
            }
        }
    }
}
