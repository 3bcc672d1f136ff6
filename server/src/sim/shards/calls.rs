//! A client's calls to one shard, with their retries, its session there and its token.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use quorate_client::retry::{RetryPolicy, Sequences};
use quorate_client::shards::{self, Boxed, HOME};
use quorate_client::{Consistency, Error};
use quorate_protocol::extension::{self, Write, WriteResult};
use quorate_protocol::request::{self, Operation, Token, WriteOptions};
use quorate_protocol::response::{Outcome, Receipt};
use quorate_protocol::shard::{Answer, Location, Request, ShardId, Step};

use super::oracle::Call;
use super::{Shards, world};
use crate::mutant::{Mutant, is_on};
use crate::sim::world::calls::{Sending, call, extended, extended_outcome, outcome, plain};
use crate::sim::world::network::{Answers, Kind};
use crate::sim::world::seed::{MILLISECOND, Moment, SECOND, below, count, count_if, instant, now, one_in};
use crate::sim::world::tasks::sleep;

/// Calls the shards for one client.
#[derive(Clone)]
pub(super) struct Caller {
    home: ShardId,
    /// Whether the process sometimes stands still before a step of a move.
    stalls: bool,
    shards: Arc<Mutex<BTreeMap<ShardId, Known>>>,
}

/// What a client knows of one shard.
#[derive(Default)]
struct Known {
    /// The replica that probably leads.
    leader: Arc<AtomicUsize>,
    seen: Token,
    sequences: Sequences,
}

impl Caller {
    pub(super) fn new(home: ShardId, stalls: bool) -> Self {
        Self { home, stalls, shards: Arc::default() }
    }

    fn resolve(&self, shard: ShardId) -> ShardId {
        if shard == HOME { self.home } else { shard }
    }

    fn known<T>(&self, shard: ShardId, act: impl FnOnce(&mut Known) -> T) -> T {
        act(self.shards.lock().unwrap().entry(self.resolve(shard)).or_default())
    }

    pub(super) fn saw(&self, shard: ShardId, token: Token) {
        self.known(shard, |Known { seen, .. }| {
            if (token.term, token.index) > (seen.term, seen.index) {
                *seen = token;
            }
        });
    }

    /// Sends a read, and returns the answer.
    pub(super) async fn read(
        &self,
        shard: ShardId,
        consistency: Consistency,
        until: Moment,
        request: impl FnOnce(request::Consistency) -> Vec<u8>,
    ) -> Result<Vec<u8>, Error> {
        let request = request(match consistency {
            Consistency::Linearizable => request::Consistency::Linearizable,
            Consistency::Session => request::Consistency::Session(self.known(shard, |known| known.seen)),
            Consistency::Local => request::Consistency::Local,
        });
        let is_for_leader = consistency == Consistency::Linearizable;
        Ok(self.harmless(&Sending { cluster: shard, is_for_leader, request, until }).await?.0)
    }

    pub(super) async fn harmless(&self, sending: &Sending) -> Result<(Vec<u8>, Answers), Error> {
        self.run(sending, Kind::Read, RetryPolicy::Harmless, |_| {}).await
    }

    /// Sends a write in the session with a shard. It has no result if it is answered before its commit.
    pub(super) async fn write(
        &self,
        shard: ShardId,
        until: Moment,
        call: Call,
        options: WriteOptions,
        write: &Write<'_>,
    ) -> Result<(Receipt, Option<WriteResult>), Error> {
        let shard = self.resolve(shard);
        let to_leader = |request| Sending { cluster: shard, is_for_leader: true, request, until };
        if self.known(shard, |known| known.sequences.session()).is_none() {
            let (answer, _) = self.harmless(&to_leader(plain(Operation::OpenSession))).await?;
            let Some(Outcome::Written { receipt, .. }) = outcome(&answer) else {
                panic!("no session is opened")
            };
            // Another call may have opened one meanwhile.
            if self.known(shard, |known| known.sequences.session()).is_none() {
                self.known(shard, |known| known.sequences.opened(receipt.index));
            }
        }
        let id = self.known(shard, |known| known.sequences.begin()).unwrap();
        world(|world| world.oracle.numbered(shard, id, call));
        let options =
            WriteOptions { session: Some(self.known(shard, |known| known.sequences.stamp(id))), ..options };
        let sending = to_leader(match write.released() {
            Some(write) => plain(Operation::Write { options, write }),
            None => extended(extension::Operation::Write { options, write: write.clone() }),
        });
        let progress = |receipt| {
            count("receipts of progress");
            world(|world| world.oracle.received(shard, call, receipt, false));
        };
        let answered = self.run(&sending, Kind::Write, RetryPolicy::InSession(id), progress).await;
        // A number that stays open stands for a slow call beside this one. The session then keeps later results, too.
        let (caller, lingers) = (self.clone(), if one_in(4) { below(3 * SECOND) } else { 0 });
        world(|world| {
            world.after(lingers, move |_| _ = caller.known(shard, |known| known.sequences.end(id)))
        });
        if answered.as_ref().is_err_and(Error::is_moved) {
            count("writes that are sent on");
            world(|world| world.sent_on.entry(shard).or_default().push(sending.request[..].into()));
        }
        let (answer, _) = answered?;
        let (receipt, result) = match outcome(&answer) {
            Some(Outcome::Written { receipt, result }) => (receipt, Some(result.into())),
            Some(Outcome::Stored { receipt }) => (receipt, None),
            _ => match extended_outcome(&answer) {
                extension::Outcome::Written { receipt, result, .. } => (receipt, Some(result)),
                other => panic!("a write is answered with {other:?}"),
            },
        };
        if result.is_none() {
            world(|world| world.oracle.received(shard, call, receipt, true));
        }
        if result.is_some() || receipt.survives_failover {
            self.saw(shard, Token { term: receipt.term, index: receipt.index });
        }
        Ok((receipt, result))
    }

    pub(super) async fn ask_shard(
        &self,
        shard: ShardId,
        request: Request,
        time: Moment,
    ) -> Result<Answer, Error> {
        let kind = if request == Request::Report { Kind::Read } else { Kind::Step };
        let request = extended(extension::Operation::Shard(request));
        let sending = Sending { cluster: shard, is_for_leader: true, request, until: now() + time };
        let (answer, _) = self.run(&sending, kind, RetryPolicy::Harmless, |_| {}).await?;
        match extended_outcome(&answer) {
            extension::Outcome::Shard(answer) => Ok(answer),
            other => panic!("a request about the shard is answered with {other:?}"),
        }
    }

    async fn run(
        &self,
        sending: &Sending,
        kind: Kind,
        policy: RetryPolicy,
        progress: impl Fn(Receipt),
    ) -> Result<(Vec<u8>, Answers), Error> {
        let shard = self.resolve(sending.cluster);
        let leader = self.known(shard, |known| known.leader.clone());
        call::<Shards>((shard, shard), &leader, sending, kind, policy, progress).await
    }
}

impl shards::Network for Caller {
    fn ask<'a>(
        &'a self,
        to: Option<(ShardId, &'a Location)>,
        request: Request,
        within: Duration,
    ) -> Boxed<'a, Result<Answer, Error>> {
        let (shard, time) = (to.map_or(self.home, |(shard, _)| shard), within.as_micros() as Moment);
        Box::pin(async move {
            let is_near_hold = matches!(request, Request::Step(Step::Release { .. } | Step::Take(_)));
            if self.stalls && one_in(if is_near_hold { 5 } else { 60 }) {
                count("stalls of a mover");
                sleep(below(800 * MILLISECOND)).await;
            }
            if let Request::Step(Step::Abort(id)) = request
                && is_on(Mutant::TargetAbortsFirst)
            {
                for other in world(|world| world.plan.clusters()).filter(|other| *other != shard) {
                    self.ask_shard(other, Request::Step(Step::Cancel(id)), time).await?;
                }
            }
            count_if(matches!(request, Request::Take(_)), "tickets that clients send");
            self.ask_shard(shard, request, time).await
        })
    }

    fn pause(&self, time: Duration) -> Boxed<'_, ()> {
        Box::pin(sleep(time.as_micros() as Moment))
    }

    fn now(&self) -> Instant {
        instant(now())
    }
}
