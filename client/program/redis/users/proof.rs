//! Finds out whether a cluster has users, because one without them accepts any token.
//!
//! The *probe* is a token that no user has. A token is *proven* if one shard accepts it both before and after it has
//! refused the probe.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use quorate_client::Error;
use quorate_client::internal::{Heritage, check_user};
use quorate_protocol::shard::ShardId;
use quorate_protocol::user::PROBE_TOKEN;

use super::admission::ClusterState;
use super::check::Answer;
use super::{CHECK_PAUSE, Users};
use crate::redis::engine::User;

/// How long the lowest shard may take to confirm that the cluster has lost or gained its users.
const CONFIRMATION_WAIT: Duration = Duration::from_secs(2);

/// What the probes have found.
#[derive(Clone, Copy, Default)]
pub(super) struct Finding {
    pub(super) cluster: ClusterState,
    /// When the newest probe that has got a verdict began.
    began: Option<Instant>,
}

impl Users {
    /// Seeks the proof for a user whom the shard `first` has accepted. Returns false if the cluster has no users.
    pub(super) async fn prove(&self, user: &User, first: ShardId) -> Result<bool, Error> {
        let mut accepted_by = BTreeSet::from([first]);
        // Another shard may answer the probe. Each round then adds a shard, so this ends.
        while let Some(shard) = self.probe(user, Heritage::Cluster, self.timeout()).await? {
            // The token may have been accepted before the first user came, or by a shard that has missed that user.
            check_user(&user.client, shard).await?;
            if !accepted_by.insert(shard) {
                user.note_proof();
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Whether the cluster had users within the last second.
    pub(in crate::redis) async fn exist(&self, timeout: Duration) -> Result<bool, Error> {
        if self.finding.get().began.is_none_or(|time| time.elapsed() > CHECK_PAUSE) {
            let guide = self.best_informed();
            self.probe(&guide, guide.heritage(), timeout).await?;
        }
        Ok(self.finding.get().cluster != ClusterState::HasNoUsers)
    }

    /// Tries the probe, and updates the finding. Returns a shard that has refused it; none if the cluster has no users.
    async fn probe(
        &self,
        guide: &User,
        heritage: Heritage,
        timeout: Duration,
    ) -> Result<Option<ShardId>, Error> {
        let finding = &self.finding;
        let has_no_users = || finding.get().cluster == ClusterState::HasNoUsers;
        let began = Some(Instant::now());
        let (probe, mut answer) = self.try_token(PROBE_TOKEN, guide, heritage, timeout).await?;
        // A distant lowest shard never answers first, but it has to confirm a change.
        if !answer.is_final && answer.result.is_ok() != has_no_users() {
            answer =
                Some(probe.ask_lowest(CONFIRMATION_WAIT).await).filter(Answer::is_verdict).unwrap_or(answer);
        }
        if !answer.is_verdict() {
            return answer.result.and(Ok(None));
        }
        // Probes can overtake each other.
        if began > finding.get().began {
            let cluster = match (&answer.result, finding.get().cluster) {
                (Ok(()), _) if answer.is_final => ClusterState::HasNoUsers,
                (Err(_), known) if answer.is_final || known == ClusterState::Unknown => {
                    ClusterState::HasUsers
                }
                (_, known) => known,
            };
            finding.set(Finding { cluster, began });
        }
        Ok((answer.result.is_err() && !has_no_users()).then_some(answer.shard))
    }
}
