//! One call of a client to one cluster, with the client's own retries.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use quorate_client::retry::{Attempts, RetryDecision, RetryPolicy, TryFailure};
use quorate_client::{Appended, Error};
use quorate_protocol::request::{self, Operation};
use quorate_protocol::response::{Outcome, Receipt, Refusal, Response};
use quorate_protocol::{extension, parse};

use super::network::{Answers, Kind};
use super::seed::{MILLISECOND, Moment, SECOND, among, below, count_if, note, now};
use super::tasks::{sleep, within};
use super::{Cluster, Scenario, World, with};
use crate::sim::effects::encoded;

/// How long a node may take for one try. The client waits a little longer.
const TRY_MS: u32 = 250;

/// One call to one cluster.
pub(crate) struct Sending {
    pub(crate) cluster: Cluster,
    pub(crate) is_for_leader: bool,
    pub(crate) request: Vec<u8>,
    pub(crate) until: Moment,
}

pub(crate) fn plain(operation: Operation<'_>) -> Vec<u8> {
    encoded(&request::Request { id: 1, deadline_ms: TRY_MS, operation })
}

pub(crate) fn extended(operation: extension::Operation<'_>) -> Vec<u8> {
    let mut request = extension::Request::new(operation);
    (request.id, request.deadline_ms) = (1, TRY_MS);
    encoded(&request)
}

pub(crate) fn outcome(answer: &[u8]) -> Option<Outcome<'_>> {
    parse::<Response<'_>>(answer).ok().map(|response| response.outcome)
}

pub(crate) fn extended_outcome(answer: &[u8]) -> extension::Outcome<'_> {
    parse::<extension::Response<'_>>(answer).unwrap().outcome
}

/// Tries a call until it has an answer, and returns that and those that follow. The client runs at the `site`
/// of a cluster. `leader` is the replica that probably leads.
pub(crate) async fn call<S: Scenario>(
    (site, cluster): (Cluster, Cluster),
    leader: &AtomicUsize,
    Sending { is_for_leader, request, until, .. }: &Sending,
    kind: Kind,
    policy: RetryPolicy,
    progress: impl Fn(Receipt),
) -> Result<(Vec<u8>, Answers), Error> {
    let (mut attempts, mut pause) = (Attempts::new(policy), MILLISECOND);
    while now() < *until {
        let replica = if *is_for_leader { leader.load(Relaxed) } else { among(6) };
        let failure =
            match with(|world: &mut World<S>| world.request((site, cluster), replica, kind, request)) {
                None => TryFailure::Unsent("the node is down".into()),
                Some(answers) => match answer(&answers, kind, *until, &progress).await {
                    Ok(answer) => {
                        count_if(attempts.is_unknown(), "writes that get their result after a lost try");
                        return Ok((answer, answers));
                    }
                    Err(failure) => failure,
                },
            };
        note(|| {
            format!("a try at replica {replica} of cluster {cluster} fails: {:.60}", format!("{failure:?}"))
        });
        let next = match &failure {
            TryFailure::Refused(Refusal::NotLeader { leader: Some(its) }) => usize::from(its.node.get()) - 1,
            TryFailure::Refused(refusal) if refusal.is_moved() => replica,
            TryFailure::Refused(refusal @ (Refusal::BadRequest(_) | Refusal::TokenLost)) => {
                assert!(!S::HAS_SHARDS, "cluster {cluster} refuses a good request: {refusal}");
                replica
            }
            TryFailure::Lost(_) => replica,
            _ => replica + 1,
        };
        if *is_for_leader {
            leader.store(next, Relaxed);
        }
        match attempts.failed(failure) {
            RetryDecision::Fail(error) => return Err(error),
            RetryDecision::Retry => sleep(below(pause)).await,
            RetryDecision::RetryInNewSession => panic!("a session with cluster {cluster} has ended"),
        }
        pause = (3 * pause).min(150 * MILLISECOND);
    }
    Err(attempts.out_of_time())
}

/// Waits for the answer to one try.
async fn answer(
    answers: &Answers,
    kind: Kind,
    until: Moment,
    progress: &impl Fn(Receipt),
) -> Result<Vec<u8>, TryFailure> {
    let wait = if kind == Kind::WaitingRead { SECOND } else { 0 };
    let until = until.min(now() + wait + Moment::from(TRY_MS + 50) * MILLISECOND);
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
