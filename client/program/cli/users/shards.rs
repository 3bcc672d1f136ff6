//! Each shard stores the users. A change is made in the lowest shard, and then copied to the others.

use quorate_client::internal::{self, Depth};
use quorate_client::shards::overview::{FlawKind, Survey};
use quorate_client::{Client, Error};
use quorate_protocol::shard::ShardId;
use quorate_protocol::user::key_of;

use super::super::arguments::UsersChange;
use super::super::exit::{Exit, Failure, say};
use super::super::safety::numbered;
use super::changes::{self, Changed};

/// The shards whose users a command is about.
pub(super) struct Shards<'a> {
    client: &'a Client,
    survey: Survey,
}

impl<'a> Shards<'a> {
    /// Returns none in a cluster without shards.
    pub(super) async fn find(client: &'a Client) -> Result<Option<Self>, Error> {
        let survey = internal::survey(client, Depth::Full).await?;
        survey.check(|flaw| flaw.kind <= FlawKind::Apart)?;
        match &survey.seen[..] {
            _ if survey.map.is_some() => Ok(Some(Self { client, survey })),
            [only] => only.doubt().map_or(Ok(None), |error| Err(error.clone())),
            _ => Err(internal::bad_request(
                "some addresses lead to a shard that is not added yet: leave them out, or run 'quorate shards add'",
            )),
        }
    }

    /// Returns a client of the shard with the newest users, and says which shards have others.
    pub(super) fn newest(&self) -> Client {
        self.survey
            .flaws()
            .iter()
            .filter(|flaw| flaw.kind == FlawKind::Users)
            .for_each(|flaw| say(&flaw.text));
        internal::client_at(
            self.client,
            self.survey.newest_users().map_or(&self.survey.seen[0], |(seen, _)| seen),
        )
    }

    /// Returns the lowest shard, if a change may begin there.
    pub(super) fn first(&self) -> Result<(ShardId, Client), Error> {
        let first = self.survey.first();
        self.survey.check(|flaw| match flaw.kind {
            FlawKind::Replaced | FlawKind::Copy | FlawKind::Restored => true,
            FlawKind::NotReached | FlawKind::Users => flaw.shard == first,
            _ => false,
        })?;
        let first = first.and_then(|first| self.survey.member(first)).ok_or(Error::BadAnswer)?;
        Ok((first.shard(), internal::client_at(self.client, first)))
    }

    /// Takes the lowest shard's refusal of a change. If an earlier run has revoked the same thing, but has missed a
    /// shard, returns the result of that run, so that the caller completes it.
    pub(super) async fn resume(&self, change: &UsersChange, refusal: Failure) -> Result<Changed, Failure> {
        let (UsersChange::Remove { name, .. }
        | UsersChange::Deny { name, .. }
        | UsersChange::NewToken { name, drop_old: true, .. }
        | UsersChange::NewToken { name, drop_new: true, .. }) = change
        else {
            return Err(refusal);
        };
        let Some((newest, newest_users)) = self.survey.newest_users() else { return Err(refusal) };
        let dry_run_at =
            async |seen| changes::make(&internal::client_at(self.client, seen), change, None, true).await;
        // If only the write was refused, as for the last administrator, the lowest shard still lacks the change.
        if dry_run_at(newest).await.is_ok() {
            return Err(refusal);
        }
        let key = key_of(name);
        for seen in self.survey.members() {
            if seen
                .users
                .as_ref()
                .is_ok_and(|users| users.records.get(&key) != newest_users.records.get(&key))
                && let Ok(changed) = dry_run_at(seen).await
            {
                return Ok(changed);
            }
        }
        let (_, missed) = self.reached_and_missed();
        if missed.is_empty() {
            return Err(refusal);
        }
        let missed = numbered("shard", missed);
        Err(refusal.reworded(|message|
            format!(
                "{message}; but {missed} could not be asked, and may differ: run this again when all shards are up"
            ),
        ))
    }

    fn reached_and_missed(&self) -> (Vec<ShardId>, Vec<ShardId>) {
        let is_reached = |shard: &ShardId| self.survey.member(*shard).is_some_and(|seen| seen.users.is_ok());
        self.survey.shards().map(|shard| shard.0).partition(is_reached)
    }

    /// Says for a dry run which shards a change would reach.
    pub(super) fn steps(&self) -> impl Iterator<Item = String> {
        let (reached, missed) = self.reached_and_missed();
        let steps =
            [("do so in", reached), ("miss", missed)].into_iter().filter(|(_, shards)| !shards.is_empty());
        steps.map(|(what, shards)| format!("{what} {}", numbered("shard", shards)))
    }

    /// Gives all shards the users of the first. The message of a failure begins with `what`, and names the shards.
    pub(super) async fn copy(&self, first: ShardId, exit: Exit, what: &str) -> Result<(), Failure> {
        let failure = |shards: String, error: &Error| {
            let advice = "run `quorate shards repair` when all shards are up, and keep your token until then";
            Failure::new(exit, format!("{what} {shards}: {error}; {advice}"))
        };
        let missed = internal::spread_users(self.client, first).await;
        let missed = missed.map_err(|error| failure("the other shards".into(), &error))?;
        match missed.first() {
            Some((_, error)) => Err(failure(numbered("shard", missed.iter().map(|shard| shard.0)), error)),
            None => Ok(()),
        }
    }
}
