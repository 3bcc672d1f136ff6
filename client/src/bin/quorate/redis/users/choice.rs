//! Keeps each user in the cluster that knows it, if `--servers` leads to several.
//!
//! A new client [chooses](quorate_client::internal::with_token) well by itself, but only among the clusters that answer.
//! So it is bound to the cluster of an earlier one, its *guide*, only if that cluster is beyond doubt: it has proven the
//! guide's token, or it has all the addresses. The proxy's own user may have chosen too early, and can then move.

use std::cell::Cell;
use std::cmp::Reverse;
use std::rc::Rc;

use quorate_client::internal::{
    Heritage, has_outside_addresses, is_replaced, is_same_cluster, reaches_other_cluster,
};

use super::Users;
use super::admission::TokenState;
use crate::redis::engine::User;

impl User {
    /// What a new client may take over from this one.
    pub(super) fn heritage(&self) -> Heritage {
        let has_all_addresses = !has_outside_addresses(&self.client);
        let last_check = self.last_check.get();
        match last_check.token {
            // A silent cluster may be gone for good.
            _ if last_check.is_silent && !has_all_addresses => Heritage::Addresses,
            _ if last_check.is_silent => Heritage::Map,
            TokenState::Accepted | TokenState::Proven if has_all_addresses => Heritage::Cluster,
            TokenState::Proven if self.has_token => Heritage::Cluster,
            TokenState::Accepted => Heritage::Addresses,
            // A refused client cannot tell a removed shard from the cluster, and any cluster may have `anonymous`.
            _ => Heritage::Map,
        }
    }

    fn has_proven_token(&self) -> bool {
        self.has_token && self.token_state() == TokenState::Proven
    }

    /// Whether the cluster has accepted the user, and still answers.
    fn is_served(&self) -> bool {
        self.token_state().is_accepted() && !self.last_check.get().is_silent
    }
}

impl Users {
    /// The user whose client knows the cluster best. Only one that the cluster accepts keeps its map up to date.
    pub(in crate::redis) fn best_informed(&self) -> Rc<User> {
        let accepted =
            self.all().filter(|user| user.token_state().is_accepted() && !is_replaced(&user.client));
        let best =
            accepted.max_by_key(|user| (user.is_served(), user.has_proven_token(), Reverse(user.created)));
        best.unwrap_or_else(|| self.own())
    }

    /// Whether logins may still go to another cluster than that of the proxy's own user, and one answers.
    pub(in crate::redis) async fn may_be_elsewhere(&self) -> bool {
        let own = self.own();
        self.all().all(|user| user.token_state() != TokenState::Proven)
            && reaches_other_cluster(&own.client).await
            && !is_replaced(&own.client)
    }

    /// Settles which cluster is the right one. This asks nothing if all addresses are known to lead to the same.
    pub(super) async fn review_choice(&self) {
        let newest = self.all().filter(|user| user.is_served()).max_by_key(|user| user.created);
        if let Some(newest) = newest
            && newest.token_state() == TokenState::Accepted
            && !self.best_informed().has_proven_token()
            && has_outside_addresses(&newest.client)
        {
            self.try_to_prove(&newest).await;
        }
        if self.may_own_be_astray().await {
            self.move_own().await;
        }
    }

    async fn try_to_prove(&self, user: &User) {
        let answer = user.check(self.timeout()).await;
        if answer.result.is_ok() {
            // This may be another cluster than that of the logins, so the finding must log nobody out.
            _ = self.prove(user, answer.shard, &Cell::default()).await;
        }
    }

    async fn may_own_be_astray(&self) -> bool {
        let (own, guide) = (self.own(), self.best_informed());
        let is_wanted = self.is_own_wanted.take();
        let is_astray = match own.token_state() {
            TokenState::Unchecked => false,
            TokenState::Proven | TokenState::Revoked if own.has_token => false,
            _ if guide.has_proven_token() => {
                guide.is_served() && !is_same_cluster(&own.client, &guide.client)
            }
            TokenState::Proven | TokenState::Revoked => false,
            // Each refusal is a line in the log of a node, so the proxy tries only a user that is needed.
            TokenState::Refused if !own.has_token && !is_wanted => false,
            TokenState::Refused | TokenState::Accepted => reaches_other_cluster(&own.client).await,
        };
        // After a restore, the user stays, so that its commands name the cause.
        is_astray && !is_replaced(&own.client)
    }

    /// Moves the proxy's own user to a cluster that knows it. If none does, it goes to that of the logins.
    async fn move_own(&self) {
        let (own, guide) = (self.own(), self.best_informed());
        let token = self.own_token.borrow().clone();
        let heritage = if guide.has_proven_token() { guide.heritage() } else { Heritage::Addresses };
        let Ok((new, answer)) = self.try_token(token.as_deref(), &guide, heritage, self.timeout()).await
        else {
            return;
        };
        let is_better = match answer.result {
            Ok(()) => self.prove(&new, answer.shard, &Cell::default()).await == Ok(true),
            Err(_) => {
                answer.is_verdict() && guide.has_proven_token() && own.token_state() != TokenState::Proven
            }
        };
        // The token's file may have changed meanwhile.
        if is_better && Rc::ptr_eq(&own, &self.own()) {
            self.set_own(new);
        }
    }
}
