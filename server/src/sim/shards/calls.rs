//! A client's calls to one shard, with their retries, its session there and its token.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use quorate_client::retry::{Attempts, RetryDecision, RetryPolicy, Sequences, TryFailure};
use quorate_client::shards::{self, Boxed, HOME};
use quorate_client::{Appended, Consistency, Error};
use quorate_protocol::extension::{self, Write, WriteResult};
use quorate_protocol::parse;
use quorate_protocol::request::{self, Operation, Token, WriteOptions};
use quorate_protocol::response::{Outcome, Receipt, Refusal, Response};
use quorate_protocol::shard::{Answer, Location, Request, ShardId, Step};

use super::network::{Answers, Kind};
use super::oracle::Call;
use super::seed::{MILLISECOND, Moment, SECOND, among, below, count, count_if, instant, note, now, one_in};
use super::tasks::{sleep, within};
use super::world;
use crate::mutant::{Mutant, is_on};
use crate::sim::effects::encoded;

/// How long a node may take for one try. The client waits a little longer.
const TRY_MS: u32 = 250;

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
    leader: usize,
    seen: Token,
    sequences: Sequences,
}

/// One call to one shard.
pub(super) struct Sending {
    pub(super) shard: ShardId,
    pub(super) is_for_leader: bool,
    pub(super) request: Vec<u8>,
    pub(super) until: Moment,
}

pub(super) fn plain(operation: Operation<'_>) -> Vec<u8> {
    encoded(&request::Request { id: 1, deadline_ms: TRY_MS, operation })
}

pub(super) fn extended(operation: extension::Operation<'_>) -> Vec<u8> {
    let mut request = extension::Request::new(operation);
    (request.id, request.deadline_ms) = (1, TRY_MS);
    encoded(&request)
}

pub(super) fn outcome(answer: &[u8]) -> Option<Outcome<'_>> {
    parse::<Response<'_>>(answer).ok().map(|response| response.outcome)
}

pub(super) fn extended_outcome(answer: &[u8]) -> extension::Outcome<'_> {
    parse::<extension::Response<'_>>(answer).unwrap().outcome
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
        Ok(self.harmless(&Sending { shard, is_for_leader, request, until }).await?.0)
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
        let to_leader = |request| Sending { shard, is_for_leader: true, request, until };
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
            world(|world| world.network.note_sent_on(shard, &sending.request));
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
        let kind = if request == Request::Report { Kind::Read } else { Kind::OfMove };
        let request = extended(extension::Operation::Shard(request));
        let sending = Sending { shard, is_for_leader: true, request, until: now() + time };
        let (answer, _) = self.run(&sending, kind, RetryPolicy::Harmless, |_| {}).await?;
        match extended_outcome(&answer) {
            extension::Outcome::Shard(answer) => Ok(answer),
            other => panic!("a request about the shard is answered with {other:?}"),
        }
    }

    /// Tries a call until it has an answer, and returns that and those that follow.
    async fn run(
        &self,
        Sending { shard, is_for_leader, request, until }: &Sending,
        kind: Kind,
        policy: RetryPolicy,
        progress: impl Fn(Receipt),
    ) -> Result<(Vec<u8>, Answers), Error> {
        let (shard, mut attempts, mut pause) = (self.resolve(*shard), Attempts::new(policy), MILLISECOND);
        while now() < *until {
            let replica = if *is_for_leader { self.known(shard, |known| known.leader) } else { among(6) };
            let failure = match world(|world| world.request(shard, replica, kind, request)) {
                None => TryFailure::Unsent("the node is down".into()),
                Some(answers) => match answer(&answers, *until, &progress).await {
                    Ok(answer) => {
                        count_if(attempts.is_unknown(), "writes that get their result after a lost try");
                        return Ok((answer, answers));
                    }
                    Err(failure) => failure,
                },
            };
            note(|| {
                format!("a try at replica {replica} of shard {shard} fails: {:.60}", format!("{failure:?}"))
            });
            let next = match &failure {
                TryFailure::Refused(Refusal::NotLeader { leader: Some(its) }) => {
                    usize::from(its.node.get()) - 1
                }
                TryFailure::Refused(refusal) if refusal.is_moved() => replica,
                TryFailure::Refused(refusal @ (Refusal::BadRequest(_) | Refusal::TokenLost)) => {
                    panic!("shard {shard} refuses a good request: {refusal}")
                }
                TryFailure::Lost(_) => replica,
                _ => replica + 1,
            };
            if *is_for_leader {
                self.known(shard, |known| known.leader = next);
            }
            match attempts.failed(failure) {
                RetryDecision::Fail(error) => return Err(error),
                RetryDecision::Retry => sleep(below(pause)).await,
                RetryDecision::RetryInNewSession => panic!("a session with shard {shard} has ended"),
            }
            pause = (3 * pause).min(150 * MILLISECOND);
        }
        Err(attempts.out_of_time())
    }
}

/// Waits for the answer to one try.
async fn answer(
    answers: &Answers,
    until: Moment,
    progress: &impl Fn(Receipt),
) -> Result<Vec<u8>, TryFailure> {
    let until = until.min(now() + Moment::from(TRY_MS + 50) * MILLISECOND);
    loop {
        let answer = within(until.saturating_sub(now()), answers.recv()).await.ok_or(TryFailure::Late)?;
        let answer = answer.map_err(|_| TryFailure::Lost("the connection has ended".into()))?;
        match outcome(&answer) {
            Some(Outcome::Refused(refusal)) => return Err(TryFailure::Refused(refusal)),
            Some(Outcome::Unknown { index, copies }) => {
                return Err(TryFailure::Uncommitted(Appended { index, copies }));
            }
            Some(Outcome::Progress { receipt }) => {
                progress(receipt);
                continue;
            }
            _ => {}
        }
        return Ok(answer);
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
                for other in world(|world| world.plan.shards()).filter(|other| *other != shard) {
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
