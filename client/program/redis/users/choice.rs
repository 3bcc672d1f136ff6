//! Takes each token to the cluster that knows it, if `--servers` leads to several.
//!
//! A new client [chooses](quorate_client::internal::with_token) well by itself, but that takes time. So it inherits the
//! cluster of an earlier one, its *guide*, if that cluster answers and is beyond doubt: it has
//! [settled](User::settled_token) the guide's token, or it has all the addresses. No client ever changes its cluster.

use std::cmp::Reverse;
use std::rc::Rc;

use quorate_client::internal::{
    Heritage, has_chosen_users, has_outside_addresses, is_replaced, is_same_cluster,
};
use quorate_client::{Error, Refusal};
use quorate_protocol::shard::ShardId;

use super::Users;
use crate::redis::engine::User;
use crate::redis::errors::is_unauthenticated;
use crate::redis::token_state::TokenState;

const ONLY_ANOTHER_ANSWERS: &str =
    "the cluster does not answer, and another address in --servers leads to a different one or to a copy";

impl User {
    /// What a new client may take over from this one.
    pub(super) fn heritage(&self) -> Heritage {
        // A silent cluster may be a foreign one that is gone for good.
        let is_settled = self.settled_token().is_some() && !self.last_check.get().is_silent;
        if !is_settled && has_outside_addresses(&self.client) {
            Heritage::Addresses
        } else if self.is_served() {
            Heritage::Cluster
        } else {
            // A refused client cannot tell a removed shard from the cluster.
            Heritage::Map
        }
    }

    /// The user's token, if the cluster that has accepted it is beyond doubt: it has users, or the client had no choice.
    /// This is no proof for an admission. Any cluster may accept a client without a token.
    pub(super) fn settled_token(&self) -> Option<&str> {
        let state = self.token_state();
        let is_beyond_doubt = state == TokenState::Proven || has_chosen_users(&self.client) != Some(false);
        if is_beyond_doubt && state.was_ever_accepted() { self.token.as_deref() } else { None }
    }

    /// Whether the cluster has accepted the user, and still answers.
    fn is_served(&self) -> bool {
        self.token_state().is_accepted() && !self.last_check.get().is_silent
    }

    /// Whether the right cluster may be at another address. After a restore it is not.
    pub(in crate::redis) fn may_be_astray(&self) -> bool {
        self.settled_token().is_none() && has_outside_addresses(&self.client) && !is_replaced(&self.client)
    }

    /// Whether only a cluster without users has accepted the token, and is now silent, while there may be another.
    pub(super) fn is_stranded(&self) -> bool {
        self.last_check.get().is_silent && self.may_be_astray()
    }
}

impl Users {
    /// The user whose client knows the cluster best. Only one that the cluster accepts keeps its map up to date.
    pub(in crate::redis) fn best_informed(&self) -> Rc<User> {
        let accepted =
            self.all().filter(|user| user.token_state().is_accepted() && !is_replaced(&user.client));
        let best = accepted
            .max_by_key(|user| (user.settled_token().is_some(), user.is_served(), Reverse(user.created)));
        best.unwrap_or_else(|| self.own())
    }

    /// Returns a new user for a token, and the shard that has accepted it.
    pub(super) async fn find_cluster(&self, token: &str) -> Result<(User, ShardId), Error> {
        let guide = self.best_informed();
        let (new, answer) = self.try_token(token, &guide, guide.heritage(), self.timeout()).await?;
        if let Some(settled) = guide.settled_token()
            && answer.is_verdict()
            && !is_same_cluster(&guide.client, &new.client)
            && !is_replaced(&guide.client)
        {
            // During an outage, another cluster may not refuse a token, and a restored copy may not accept one.
            if answer.result.is_err() || !self.refuses(&new, settled).await? {
                return Err(Error::Refused(Refusal::NotReady(ONLY_ANOTHER_ANSWERS.into())));
            }
        }
        answer.result.map(|()| (new, answer.shard))
    }

    /// Whether the cluster of a user refuses another token.
    async fn refuses(&self, user: &User, token: &str) -> Result<bool, Error> {
        let (_, answer) = self.try_token(token, user, Heritage::Cluster, self.timeout()).await?;
        Ok(answer.result.as_ref().is_err_and(is_unauthenticated))
    }
}
