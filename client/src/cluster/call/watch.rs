//! Begins a watch at a replica that accepts one more watch and still has the changes that the watch needs
//! next.

use std::sync::Arc;

use quorate_protocol::request::{Operation, Range, Token};
use quorate_protocol::response::Refusal;
use quorate_protocol::shard::Slots;
use quorate_protocol::{Index, extension};

use super::Call;
use crate::cluster::deadline::within;
use crate::cluster::link::{AnswerMode, Link, Outgoing, Part, Parts};
use crate::model::error::Error;
use crate::model::reply::{Answer, Reply};
use crate::runtime::Timer;

/// How much a watch asks to learn about each change.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Detail {
    Values,
    /// The watch gets values, their expiry and kind, and whether a removed key has expired.
    Entries,
    /// Like `Entries`, for a watch that can read its keys again, and so does not wait for a replica with the history.
    Current,
}

impl Call<'_> {
    /// Begins a watch, and returns when its first answer has arrived. The deadline applies only until then.
    /// If the watch is moving away from a replica that has stopped applying entries, `stuck_replica` is that replica.
    /// A watch at a shard says which slots it must have `owned`.
    pub(crate) async fn watch(
        mut self,
        range: Range<'_>,
        after: Option<Token>,
        owned: Option<&Slots>,
        detail: Detail,
        stuck_replica: Option<usize>,
    ) -> Result<(Parts, Reply), Error> {
        let mut missing_history = MissingHistory { stuck_replica, ..MissingHistory::default() };
        let mut asked_replicas = Vec::new();
        loop {
            let link = self.choose_for_watch(&missing_history, &mut asked_replicas, detail)?;
            self.trace.note_try(&Operation::Watch { range, after }, &link.address);
            let result = match (owned.cloned(), detail) {
                (Some(owned), _) => {
                    self.try_watch(&link, &extension::Operation::WatchShard { range, after, owned }).await
                }
                // The changes of a plain watch are smaller.
                (None, Detail::Values) => self.try_watch(&link, &Operation::Watch { range, after }).await,
                (None, Detail::Entries | Detail::Current) => {
                    self.try_watch(&link, &extension::Operation::Watch { range, after }).await
                }
            };
            let answer = match result {
                // Other watches of this client have meanwhile reached this server's limit.
                // So choose another server.
                Err(Error::TooManyWatches) => continue,
                Err(error) => return Err(error),
                Ok(Err(answer)) => answer,
                Ok(Ok(watch)) => return Ok(watch),
            };
            if let Answer::Refused(refusal) = &answer
                && missing_history.add(link.server_index, refusal)
            {
                continue;
            }
            // After `Proceed`, the request has yet to be sent, so the replica keeps its turn.
            if !matches!(answer, Answer::Proceed(_)) {
                asked_replicas.push(link.server_index);
            }
            self.retry_or_end(&link, answer).await.map_err(|error| missing_history.final_error(error))?;
        }
    }

    /// Asks one replica for a watch, and waits for its first answer.
    async fn try_watch(
        &mut self,
        link: &Arc<Link>,
        operation: &impl Outgoing,
    ) -> Result<Result<(Parts, Reply), Answer>, Error> {
        let deadline = self.deadline;
        let mut parts = match link.open(operation, deadline, AnswerMode::Watch).await? {
            Ok(parts) => parts,
            Err(answer) => return Ok(Err(answer)),
        };
        // The link gives a watch no deadline, so the wait for the first answer needs its own timer.
        let wait_deadline = parts.wait_deadline(deadline);
        let first_part = loop {
            match within(Timer::at(wait_deadline), parts.next()).await {
                Some(Part::Last(Answer::Silent)) if !self.prefers_other_server(link) => {}
                first_part => break first_part,
            }
        };
        self.deadline.refresh();
        Ok(match first_part {
            Some(Part::Reply(reply)) => Ok((parts, reply)),
            Some(Part::Last(answer)) => Err(answer),
            None => Err(parts.timeout_answer()),
        })
    }

    /// Returns the link for the next try of a watch. A replica that could not serve the watch is asked again
    /// only after all others.
    fn choose_for_watch(
        &mut self,
        missing_history: &MissingHistory,
        asked_replicas: &mut Vec<usize>,
        detail: Detail,
    ) -> Result<Arc<Link>, Error> {
        let may_have_history = |link: &Link| !missing_history.replicas.contains(&link.server_index);
        let is_eligible = |link: &Link| link.accepts_watch() && may_have_history(link);
        let is_untried_candidate =
            |link: &Link| is_eligible(link) && !asked_replicas.contains(&link.server_index);
        let link = self.choose_link();
        // A replica that was only slow to connect has not been asked yet.
        let has_connected = self.lacks_connection && link.is_connected();
        if is_untried_candidate(&link) || has_connected && is_eligible(&link) {
            return Ok(link);
        }
        let untried_link = self.shared.find_reader_link(is_untried_candidate);
        match (&untried_link, &missing_history.error) {
            (Some(_), _) => {}
            // A replica that is cut off or gone may never say whether it has the changes.
            (None, Some(lost @ Error::Refused(Refusal::HistoryLost { .. }))) if detail == Detail::Current => {
                return Err(lost.clone());
            }
            // Every eligible replica has had its turn, and their failures may have been temporary.
            (None, _) => asked_replicas.clear(),
        }
        let eligible_link = untried_link.or_else(|| self.shared.find_reader_link(is_eligible));
        // The history is lost only if no replica may have it. Otherwise those that may are at their limit of watches.
        eligible_link.ok_or_else(|| {
            match (&missing_history.error, self.shared.find_reader_link(may_have_history)) {
                (Some(error), None) => error.clone(),
                _ => Error::TooManyWatches,
            }
        })
    }
}

/// The replicas that no longer have the changes that a watch needs next. Other replicas may have them: a
/// restart shortens a replica's history, and some replicas keep none.
#[derive(Default)]
struct MissingHistory {
    replicas: Vec<usize>,
    /// The replica that has stopped applying entries, if the watch is moving away from one. That replica
    /// would accept the watch again, but send no changes. So the watch does not return there when other
    /// replicas lack the next changes. If all others lack them, the application gets an error.
    stuck_replica: Option<usize>,
    /// The refusal of the replica with the longest history.
    error: Option<Error>,
    oldest_index: Index,
}

impl MissingHistory {
    /// Adds a replica if its refusal says that it no longer has the changes that the watch needs. Returns
    /// false for other refusals.
    fn add(&mut self, server_index: usize, refusal: &Refusal) -> bool {
        let oldest = match refusal {
            Refusal::HistoryLost { oldest, .. } => *oldest,
            // A replica that serves no watches ranks as the one with the shortest history.
            Refusal::Unsupported(_) => Index::MAX,
            _ => return false,
        };
        self.replicas.push(server_index);
        if matches!(refusal, Refusal::HistoryLost { .. }) {
            self.replicas.extend(self.stuck_replica.take());
        }
        if self.error.is_none() || oldest < self.oldest_index {
            self.oldest_index = oldest;
            self.error = Some(Error::Refused(refusal.clone()));
        }
        true
    }

    /// Returns the error to report when a watch fails with `error`. If the only replicas that might have the needed
    /// changes are silent, gone or not current, the history counts as lost. A removed node stays so for as long as it
    /// runs.
    fn final_error(&self, error: Error) -> Error {
        match (&self.error, &error) {
            (
                Some(missing_history),
                Error::Unreachable(_)
                | Error::Deadline
                | Error::Refused(Refusal::Stopping | Refusal::NotReady(_) | Refusal::Behind { .. }),
            ) => missing_history.clone(),
            _ => error,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_error_is_that_of_the_replica_with_the_longest_history() {
        let lost = |oldest| Refusal::HistoryLost { after: 1, oldest };
        let mut missing = MissingHistory::default();
        (0..)
            .zip([7, 5, 9])
            .for_each(|(server_index, oldest)| assert!(missing.add(server_index, &lost(oldest))));
        assert_eq!(missing.error, Some(Error::Refused(lost(5))));
    }
}
