//! The reads of single keys, and how fresh reads are.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use quorate_protocol::request::{self, Operation, Token, check_key};
use quorate_protocol::shard::{Slots, slot_of};
use quorate_protocol::{extension, limits};

use super::client::Core;
use super::usual::{Begun, Parameters, UsualCall};
use super::{CallFuture, Data};
use crate::cluster::call::{Call, FirstTry, Policy, Target};
use crate::cluster::deadline::Deadline;
use crate::cluster::in_flight::OpenCall;
use crate::cluster::link::Outgoing;
use crate::cluster::shared::Shared;
use crate::cluster::trace;
use crate::model::reply::{Answer, Records, Reply};
use crate::{Client, Consistency, Entry, Error, Lookup, Lookups, ReadFrom};

impl Client {
    /// Reads the value of a key.
    pub fn get<'a>(&'a self, key: impl Into<Data<'a>>) -> GetCall<'a> {
        let core = &*self.handle;
        let consistency = self.consistency;
        let deadline = self.deadline;
        GetCall(UsualCall::new(GetParameters { core, key: key.into(), consistency, deadline }))
    }

    /// Reads several keys at one log position, so that it sees all of a batch or nothing of it. It takes up to
    /// [`limits::BATCH_MUTATIONS_MAX`] keys, whose values may have [`limits::READ_BYTES_MAX`] together. In a
    /// sharded cluster that holds for the keys of each slot.
    ///
    /// ```no_run
    /// # async fn example(client: quorate_client::Client) -> Result<(), quorate_client::Error> {
    /// for entry in client.get_many(["host", "port"]).await?.entries.into_iter().flatten() {
    ///     println!("{} bytes, until {:?}", entry.value.len(), entry.expires_at);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn get_many<'a>(
        &self,
        keys: impl IntoIterator<Item = impl Into<Data<'a>>>,
    ) -> Result<Lookups, Error> {
        let keys: Vec<Data<'a>> = keys.into_iter().map(Into::into).collect();
        let Records { token, found, .. } = self.records(&keys, true).await?;
        let with_key = |(entry, key): (Option<Entry>, Data<'_>)| Some(Entry { key: key.0.into(), ..entry? });
        Ok(Lookups { token, entries: found.into_iter().zip(keys).map(with_key).collect() })
    }

    pub(crate) async fn records(&self, keys: &[Data<'_>], values: bool) -> Result<Records, Error> {
        let open_call = self.handle.shared.calls.enter(self.deadline)?;
        let (count, max) = (keys.len(), limits::BATCH_MUTATIONS_MAX);
        if count > max {
            return Err(quorate_protocol::reason::too_many_keys(count, max).into());
        }
        keys.iter().try_for_each(|key| check_key(&key.0))?;
        let (routing, deadline) = (&self.handle.routing, open_call.deadline);
        // A reserved key goes with any slot, as each shard has the same users.
        let slots: Vec<_> = keys.iter().map(|key| slot_of(&key.0)).collect();
        let any = slots.iter().flatten().next().copied();
        let is_in = |part: &Slots, at: usize| slots[at].or(any).is_none_or(|slot| part.contains(slot));
        let is_in = &is_in;
        let attempt = |shared: Arc<Shared>, part: Slots, consistency, deadline| async move {
            let keys = || (0..count).filter(|at| is_in(&part, *at)).map(|at| &*keys[at].0);
            let operation = |consistency| extension::Operation::GetMany {
                consistency,
                keys: extension::Keys(keys().collect()),
                values,
            };
            match read_at(&shared, consistency, deadline, operation).await? {
                Reply::Records(records) if records.found.len() == keys().count() => Ok(*records),
                _ => Err(Error::BadAnswer),
            }
        };
        let all = slots.iter().flatten().copied().collect();
        let parts = routing.read(&all, self.consistency, deadline, attempt, |answer| answer.token.0).await?;
        let mut whole = Records { found: vec![None; count], ..parts[0].1 };
        for (part, Records { found, .. }) in parts {
            (0..count)
                .filter(|at| is_in(&part, *at))
                .zip(found)
                .for_each(|(at, found)| whole.found[at] = found);
        }
        Ok(whole)
    }
}

/// Runs a read in one cluster, and raises the session's token there.
#[inline]
pub(super) async fn read_at<O: Outgoing>(
    shared: &Arc<Shared>,
    consistency: Consistency,
    deadline: Deadline,
    operation: impl Fn(request::Consistency) -> O,
) -> Result<Reply, Error> {
    let (consistency, policy) = consistency.of(shared);
    let to = policy.target();
    let reply = Call::new(shared, deadline, policy).read(consistency, operation).await;
    trace::call_ended(shared, to, reply.as_ref().err());
    let reply = reply?;
    reply.token().into_iter().for_each(|token| shared.sessions.note_seen(token.0));
    Ok(reply)
}

impl Consistency {
    /// Returns the consistency in the form that requests use, and how the read is tried.
    #[inline]
    fn of(self, shared: &Shared) -> (request::Consistency, Policy<'static>) {
        let at_replica = Policy::ReplicaRead(self);
        match (self, shared.settings.read_from) {
            (Self::Linearizable, ReadFrom::Nearest) => {
                (request::Consistency::Linearizable, Policy::Harmless(Target::Leader))
            }
            (Self::Linearizable, ReadFrom::Spread) => {
                (request::Consistency::LinearizableAtMember, at_replica)
            }
            (Self::Session, _) => (request::Consistency::Session(shared.sessions.seen()), at_replica),
            (Self::Local, _) => (request::Consistency::Local, at_replica),
        }
    }
}

/// A read of one key that happens when it is awaited.
///
/// ```no_run
/// # async fn example(client: quorate_client::Client) -> Result<(), quorate_client::Error> {
/// use quorate_client::Consistency;
///
/// if let Some(found) = client.get("key").consistency(Consistency::Session).await?.value {
///     println!("{} bytes, revision {}", found.value.len(), found.revision);
/// }
/// # Ok(())
/// # }
/// ```
#[must_use = "a read happens when it is awaited"]
pub struct GetCall<'a>(UsualCall<'a, GetParameters<'a>, Lookup>);

struct GetParameters<'a> {
    core: &'a Core,
    key: Data<'a>,
    consistency: Consistency,
    deadline: Duration,
}

impl<'a> GetCall<'a> {
    /// How fresh the read is. Default: the client's consistency.
    pub fn consistency(mut self, consistency: Consistency) -> Self {
        self.0.change(|parameters| parameters.consistency = consistency);
        self
    }

    /// How long the read may take, retries included. Default: the client's timeout.
    #[doc(alias = "timeout")]
    pub fn deadline(mut self, deadline: Duration) -> Self {
        self.0.change(|parameters| parameters.deadline = deadline);
        self
    }
}

impl Future for GetCall<'_> {
    type Output = Result<Lookup, Error>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        self.0.poll(cx)
    }
}

impl<'a> Parameters<'a, Lookup> for GetParameters<'a> {
    fn core(&self) -> &'a Core {
        self.core
    }

    #[inline]
    fn open(&self) -> Result<OpenCall<'a>, Error> {
        let open_call = self.core.shared.calls.enter(self.deadline)?;
        check_key(&self.key.0)?;
        Ok(open_call)
    }

    #[inline]
    fn first_try(&self, deadline: Deadline, waker: &Waker) -> Result<FirstTry<'a>, Begun<'a>> {
        let shared = &self.core.shared;
        let (consistency, policy) = self.consistency.of(shared);
        let get = |consistency| Operation::Get { consistency, key: &self.key.0 };
        let first = match policy.target() {
            Target::Leader => FirstTry::begin(shared, deadline, policy, |_| get(consistency), waker),
            Target::Any => FirstTry::begin_at_replica(shared, deadline, policy, consistency, get, waker),
        };
        first.map_err(Some)
    }

    #[inline]
    fn result(answer: Answer) -> Result<(Lookup, Token), Answer> {
        match answer {
            Answer::Reply(Reply::Lookup(lookup @ Lookup { token, .. })) => Ok((lookup, token.0)),
            other => Err(other),
        }
    }

    fn general_path(self, open_call: OpenCall<'a>, begun: Begun<'a>) -> CallFuture<'a, Lookup> {
        Box::pin(async move { self.run_general_path(&open_call, begun).await })
    }
}

impl GetParameters<'_> {
    async fn run_general_path(&self, open_call: &OpenCall<'_>, begun: Begun<'_>) -> Result<Lookup, Error> {
        if begun.is_some() || self.core.routing.router.is_plain() {
            match self.run_at(&self.core.shared, self.consistency, open_call.deadline, begun).await {
                Err(error) if error.is_moved() => {}
                done => {
                    self.core.routing.after_plain_call(done.as_ref().map(|answer| answer.token.0.term));
                    return done;
                }
            }
        }
        // Boxed, so that the future stays small in a cluster without shards.
        Box::pin(self.route(open_call.deadline)).await
    }

    async fn route(&self, deadline: Deadline) -> Result<Lookup, Error> {
        let attempt = |shared, _, consistency, deadline| async move {
            self.run_at(&shared, consistency, deadline, None).await
        };
        let slot = slot_of(&self.key.0).into_iter().collect();
        let read =
            self.core.routing.read(&slot, self.consistency, deadline, attempt, |answer| answer.token.0);
        Ok(read.await?.remove(0).1)
    }

    #[inline]
    async fn run_at(
        &self,
        shared: &Arc<Shared>,
        consistency: Consistency,
        deadline: Deadline,
        begun: Begun<'_>,
    ) -> Result<Lookup, Error> {
        let (consistency, policy) = consistency.of(shared);
        let to = policy.target();
        let mut call = begun.map_or_else(|| Call::new(shared, deadline, policy), |call| *call);
        let reply =
            call.read(consistency, |consistency| Operation::Get { consistency, key: &self.key.0 }).await;
        trace::call_ended(shared, to, reply.as_ref().err());
        match reply? {
            Reply::Lookup(lookup) => {
                shared.sessions.note_seen(lookup.token.0);
                Ok(lookup)
            }
            _ => Err(Error::BadAnswer),
        }
    }
}
