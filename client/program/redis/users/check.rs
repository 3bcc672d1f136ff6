//! Asks the cluster whether it knows a user.
//!
//! A change of the users reaches the lowest shard first, so only that shard's verdict is *final*. The others may have
//! missed a change. They answer while the lowest one is slow or down, but they log no connection out.

use std::collections::BTreeSet;
use std::task::Poll;
use std::time::Duration;

use async_io::Timer;
use futures_lite::future;
use quorate_client::internal::{Heritage, check_user, router};
use quorate_client::shards::HOME;
use quorate_client::{Error, ProblemKind, Refusal};
use quorate_protocol::shard::{Request, ShardId};

use crate::redis::engine::User;
use crate::redis::errors::is_unauthenticated;
use crate::redis::token_state::{LastCheck, TokenState};

/// How long a check waits for the lowest shard before it also asks the others.
const LOWEST_SHARD_WAIT: Duration = Duration::from_millis(50);

/// The result of asking a shard's leader whether it knows a user.
pub(in crate::redis) struct Answer {
    pub(super) shard: ShardId,
    pub(super) is_final: bool,
    pub(in crate::redis) result: Result<(), Error>,
}

impl Answer {
    /// Whether the leader has accepted or refused the user.
    pub(super) fn is_verdict(&self) -> bool {
        self.result.as_ref().err().is_none_or(is_unauthenticated)
    }
}

impl User {
    pub(in crate::redis) fn token_state(&self) -> TokenState {
        self.last_check.get().token
    }

    pub(super) fn update_token_state(&self, change: impl FnOnce(TokenState) -> TokenState) {
        self.last_check.update(|last_check| LastCheck { token: change(last_check.token), ..last_check });
    }

    /// A refusal that has come during the proof goes first.
    pub(super) fn note_proof(&self) {
        self.update_token_state(|state| if state.is_accepted() { TokenState::Proven } else { state });
    }

    /// Asks a leader whether it knows the user.
    pub(in crate::redis) async fn check(&self, timeout: Duration) -> Answer {
        self.check_with(Heritage::Addresses, timeout).await
    }

    /// Like [`check`](Self::check). A client that has inherited its cluster need not learn the shards.
    pub(super) async fn check_with(&self, heritage: Heritage, timeout: Duration) -> Answer {
        let mut answer = self.ask_shards(timeout).await;
        if answer.result.is_err() || self.token_state().was_ever_accepted() {
            return answer;
        }
        if heritage != Heritage::Cluster {
            answer = self.ask_owners(answer, timeout).await;
        }
        if answer.result.is_ok() && self.token_state() == TokenState::Unchecked {
            self.update_token_state(|_| TokenState::Accepted);
        }
        answer
    }

    /// Learns the shards from the one that has given this acceptance, and asks them again.
    async fn ask_owners(&self, answer: Answer, timeout: Duration) -> Answer {
        if let Err(error) = self.learn_cluster(answer.shard, timeout).await {
            return Answer { result: Err(error), ..answer };
        }
        // The named addresses may be those of a removed shard, whose users are out of date.
        if self.client.is_sharded() { self.ask_shards(timeout).await } else { answer }
    }

    /// Finds out whether the user is still valid. Unlike a login, this waits for the final verdict.
    pub(super) async fn refresh(&self) -> Result<(), Error> {
        let timeout = self.client.deadline();
        let mut answer = self.ask_lowest(timeout).await;
        if !answer.is_verdict() && self.client.is_sharded() {
            answer = self.ask_shards(timeout).await;
        }
        self.last_check.update(|last_check| LastCheck { is_silent: !answer.is_verdict(), ..last_check });
        answer.result?;
        // Without a new map, the checks of an idle user could go to a shard that was removed.
        _ = router(&self.client).report(answer.shard, Request::Report, timeout).await;
        Ok(())
    }

    /// Learns the map from a shard that has accepted the user. Fails if there is no map, and the shard waits to be added
    /// or repaired: it may then accept any token.
    async fn learn_cluster(&self, shard: ShardId, timeout: Duration) -> Result<(), Error> {
        let router = router(&self.client);
        router.report(shard, Request::Report, timeout).await?;
        if router.map().is_some() {
            return Ok(());
        }
        match self.client.with_deadline(timeout).health().await?.problem(ProblemKind::ShardWaits) {
            Some(problem) => Err(Error::Refused(Refusal::NotReady(problem.text.clone()))),
            None => Ok(()),
        }
    }

    /// The shards that own slots, or else the cluster at the named addresses.
    fn shards(&self) -> BTreeSet<ShardId> {
        match router(&self.client).map() {
            Some(map) => map.owners().map(|(_, owner)| owner.shard).collect(),
            None => [HOME].into(),
        }
    }

    /// Asks the lowest shard, and soon the others, too. Returns the first verdict, or else the lowest shard's error.
    async fn ask_shards(&self, timeout: Duration) -> Answer {
        let others: Vec<_> = self.shards().into_iter().skip(1).collect();
        let patience = Timer::after(if others.is_empty() { Duration::ZERO } else { timeout });
        let ask_lowest = async {
            let answer = self.ask_lowest(timeout).await;
            // A shard that was just restored fails at once, while the others still serve the user.
            if !answer.is_verdict() {
                patience.await;
            }
            answer
        };
        let ask_others = async {
            Timer::after(LOWEST_SHARD_WAIT).await;
            let mut open: Vec<_> = others.iter().map(|shard| Box::pin(self.ask(*shard, timeout))).collect();
            let first_verdict = future::poll_fn(|cx| {
                let mut verdict = Poll::Pending;
                open.retain_mut(|question| {
                    let Poll::Ready(answer) = question.as_mut().poll(cx) else { return true };
                    if answer.is_verdict() {
                        verdict = Poll::Ready(answer);
                    }
                    false
                });
                verdict
            });
            first_verdict.await
        };
        future::or(ask_lowest, ask_others).await
    }

    pub(super) async fn ask_lowest(&self, timeout: Duration) -> Answer {
        let answer = self.ask(self.shards().pop_first().unwrap_or(HOME), timeout).await;
        if answer.is_verdict() {
            let state = self.token_state();
            let token = if answer.result.is_ok() { state.after_acceptance() } else { state.after_refusal() };
            self.last_check.set(LastCheck { token, is_silent: false });
        }
        Answer { is_final: true, ..answer }
    }

    async fn ask(&self, shard: ShardId, timeout: Duration) -> Answer {
        Answer {
            shard,
            is_final: false,
            result: check_user(&self.client.with_deadline(timeout), shard).await,
        }
    }
}
