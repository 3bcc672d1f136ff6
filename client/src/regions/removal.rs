//! Decides from the surveys of all regions how one of them is removed, or refuses. All of it is pure.
//!
//! The question is what becomes of the [last writes](LastWrites) of the leaving region. After that, a removal only
//! tells each region the roster without it.

use std::time::Duration;

use quorate_protocol::health::ProblemKind;
use quorate_protocol::reason::Reason;
use quorate_protocol::region::{Occupant, Position, Report, Roster, Stage, State, Step, Survey};

use super::ClusterIndex;
use super::addresses::explained;
use super::decision::{Drain, Loss, Named, Plan, merged, refuse, seat_of, state};
use crate::model::error::{Error, ErrorKind};

/// What becomes of the writes that the leaving region has not sent yet.
enum LastWrites {
    /// It sends them before it leaves.
    Drained(Drain),
    /// They are given up: the region does not answer at its addresses, has lost its data, or runs on an earlier copy.
    /// The first and the last case need `--force`.
    Lost(Loss),
    /// There are none, as the cluster has never joined.
    NeverJoined,
}

/// A request to remove a region, and what the clusters have said.
pub(super) struct Removal<'a> {
    clusters: &'a [Named],
    leaving: ClusterIndex,
    is_forced: bool,
    /// The report of each cluster. It has a state only if the cluster is the region that its name says.
    reports: Vec<Result<Report, Error>>,
    earlier_copies: Vec<ClusterIndex>,
}

impl<'a> Removal<'a> {
    pub(super) fn new(
        clusters: &'a [Named],
        surveys: Vec<Result<Survey, Error>>,
        leaving: ClusterIndex,
        is_forced: bool,
    ) -> Self {
        let earlier_copies =
            (0..surveys.len()).filter(|at| surveys[*at].as_ref().is_ok_and(is_earlier_copy)).collect();
        let mut reports: Vec<_> = surveys.into_iter().map(|survey| Ok(survey?.report)).collect();
        forget_foreign_states(clusters, &mut reports);
        Self { clusters, leaving, is_forced, reports, earlier_copies }
    }

    /// See [`remove`](super::remove).
    pub(super) fn plan(&self) -> Result<Plan, Error> {
        let mut plan = Plan { clusters: self.clusters.into(), ..Plan::default() };
        let Some(mut roster) = merged(self.reports.iter().flatten())? else {
            // No region is left to tell, unless it is a cluster that has not answered.
            return match self.reports.iter().find_map(|report| report.as_ref().err()) {
                Some(error) => Err(error.clone()),
                None => Ok(plan),
            };
        };
        if let Some(occupant) = self.leaving_occupant(&roster) {
            match self.last_writes(&roster, occupant)? {
                LastWrites::Drained(drain) => plan.drain = Some(drain),
                LastWrites::Lost(loss) => {
                    plan.loss = Some(loss);
                    plan.unanswered =
                        self.reports[self.leaving].is_err().then(|| self.positions_of(occupant));
                }
                LastWrites::NeverJoined => {}
            }
            roster.remove(occupant);
        }
        // The leaving region is told last, so that the others have freed its seat before it can be added again.
        let leaving = self.state_at(self.leaving).map(|_| self.leaving);
        let told = self.remaining().into_iter().chain(leaving);
        plan.steps = told.map(|at| (at, Step::Learn(roster.clone()))).collect();
        Ok(plan)
    }

    /// The occupant to take out of the roster; none if an earlier run has done that, and only some regions lack the news.
    fn leaving_occupant(&self, roster: &Roster) -> Option<Occupant> {
        let named = seat_of(roster, self.name(self.leaving))?;
        // If the leaving region has missed its removal, a successor may have its name by now. That one must stay.
        let is_successor = self.state_at(self.leaving).is_some_and(|state| state.own != named);
        (!is_successor).then_some(named)
    }

    fn last_writes(&self, roster: &Roster, occupant: Occupant) -> Result<LastWrites, Error> {
        // Without another region, nobody would learn of the removal.
        if self.remaining().is_empty() && roster.regions().count() > 1 {
            return refuse(
                "no other region can be reached: remove those that are gone for good first, or replace outdated \
                 addresses with 'quorate regions add NAME=HOST:PORT,…'",
            );
        }
        let loss = Loss::of(occupant, &self.reports);
        let report = match &self.reports[self.leaving] {
            Ok(report) => report,
            // A region that refuses this client still runs, and would go on taking writes that reach nobody.
            // The caller also refuses if any node of it answers, though none leads, or if it still sends changes.
            Err(error) if self.is_forced && is_absent(error) => {
                return Ok(LastWrites::Lost(loss));
            }
            Err(error) => return Err(not_removed(self.name(self.leaving), error.clone())),
        };
        match state(report) {
            Some(_) if self.is_forced && self.earlier_copies.contains(&self.leaving) => {
                Ok(LastWrites::Lost(loss))
            }
            Some(state) => self.drain(occupant, state).map(LastWrites::Drained),
            None => {
                // The cluster is no region. Either an addition was interrupted before its step, or it has lost its data.
                let is_listed_cluster =
                    roster.find(report.cluster).is_some_and(|(listed, _)| listed == occupant);
                let has_never_sent = loss.within.is_none();
                Ok(if is_listed_cluster && has_never_sent {
                    LastWrites::NeverJoined
                } else {
                    LastWrites::Lost(loss)
                })
            }
        }
    }

    /// Plans the transfer of the last writes, unless the remaining regions would not have all keys afterwards.
    fn drain(&self, occupant: Occupant, state: &State) -> Result<Drain, Error> {
        let to = self.remaining();
        // The leaving region may be the only one with a complete copy.
        if !self.is_copying(self.leaving) && !to.is_empty() && to.iter().all(|at| self.is_copying(*at)) {
            let new = self.name(to[0]);
            return refuse(format!("{new} is still being added: complete that, or remove {new} first"));
        }
        // An earlier copy neither sends nor takes changes.
        if let Some(at) = [self.leaving].iter().chain(&to).find(|at| self.earlier_copies.contains(at)) {
            let name = self.name(*at);
            return refuse(format!("the data of {name} is an earlier copy: remove {name} with --force"));
        }
        Ok(Drain { from: self.leaving, to, occupant, last: state.last })
    }

    /// The other regions that have answered.
    fn remaining(&self) -> Vec<ClusterIndex> {
        (0..self.clusters.len()).filter(|at| *at != self.leaving && self.state_at(*at).is_some()).collect()
    }

    /// The last change of a region that each remaining one has merged.
    fn positions_of(&self, region: Occupant) -> Vec<(ClusterIndex, Position)> {
        let merged =
            |at| self.state_at(at).and_then(|state| state.peer(region)).map_or(0, |peer| peer.merged);
        self.remaining().into_iter().map(|at| (at, merged(at))).collect()
    }

    fn is_copying(&self, at: ClusterIndex) -> bool {
        self.state_at(at).is_some_and(|state| state.stage == Stage::Copying)
    }

    fn state_at(&self, at: ClusterIndex) -> Option<&State> {
        state(self.reports[at].as_ref().ok()?)
    }

    fn name(&self, at: ClusterIndex) -> &str {
        &self.clusters[at].0
    }
}

/// Whether an error says that the region is not at its addresses: no cluster answers there, or only another one.
fn is_absent(error: &Error) -> bool {
    error.kind() != ErrorKind::Refused || error.reason() == Reason::ClusterReplaced
}

fn is_earlier_copy(survey: &Survey) -> bool {
    survey.problems.iter().any(|problem| problem.kind == ProblemKind::RegionEarlierCopy)
}

/// Treats a cluster as no region if it is not the one that its name says. Old addresses may lead to another of these
/// regions, or to a cluster that shares keys with other regions by now.
fn forget_foreign_states(clusters: &[Named], reports: &mut [Result<Report, Error>]) {
    // The cluster that the operator has named comes first, so it says which roster is meant.
    let roster_id = reports.iter().flatten().find_map(state).map(|state| state.roster.id);
    for ((name, _), report) in clusters.iter().zip(reports) {
        let Ok(report) = report else { continue };
        report.state.take_if(|state| {
            Some(state.roster.id) != roster_id || seat_of(&state.roster, name) != Some(state.own)
        });
    }
}

impl Loss {
    /// The remaining regions pass on what they have. So only what the least lagging one lacks is lost.
    fn of(region: Occupant, reports: &[Result<Report, Error>]) -> Self {
        let lag = |report: &Report| {
            let since = state(report)?.peer(region)?.caught_up_at?;
            Some((Duration::from_millis(report.now.checked_sub(since)?), since))
        };
        let (within, since) = reports.iter().flatten().filter_map(lag).min().unzip();
        Self { since, within }
    }
}

/// The refusal to remove a region that has failed with this error.
pub(crate) fn not_removed(name: &str, error: Error) -> Error {
    let advice = match error.reason() {
        Reason::ClusterReplaced => return explained(name, error),
        Reason::Tls | Reason::Unauthenticated => {
            format!("give its CA and access token with --credentials; or {}", how_to_give_up(name))
        }
        _ => how_to_give_up(name),
    };
    explained(name, error).advised(&advice)
}

pub(super) fn how_to_give_up(name: &str) -> String {
    format!("to give up the writes that {name} has not sent, use --force while its nodes are down")
}
