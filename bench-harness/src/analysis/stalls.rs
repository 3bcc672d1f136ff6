//! Finds failures that a quorum should survive, but after which the report shows no further write.

use std::time::Duration;

use crate::model::plan::{Action, Case, FaultTarget};
use crate::model::report::{Report, Run};

/// Nodes allow for a round trip of this length, whatever their election timeout is.
const ROUND_TRIP_ALLOWED: Duration = Duration::from_secs(1);

/// A run whose writes stopped for good, although enough nodes were left.
pub(crate) struct Stall<'a> {
    pub(crate) case: &'a Case,
    /// The nodes that were killed or paused.
    pub(crate) failed: Vec<u8>,
    /// The time without writes until the run ended.
    pub(crate) seconds: f64,
}

impl<'a> Stall<'a> {
    /// The longest stall of a quorum, in any topology.
    pub(crate) fn longest(report: &'a Report, replicas: u8, quorum: u8) -> Option<Self> {
        let runs =
            report.runs.iter().filter(|run| (run.case.replicas, run.case.quorum) == (replicas, quorum));
        runs.filter_map(Self::of).max_by(|one, other| one.seconds.total_cmp(&other.seconds))
    }

    fn of(run: &'a Run) -> Option<Self> {
        let mut failed = Vec::new();
        for effect in run.effects.iter().filter(|effect| !effect.is_end()) {
            match Action::parse(&effect.what)? {
                Action::Kill(FaultTarget::Node(node)) | Action::Pause(FaultTarget::Node(node)) => {
                    failed.push(node)
                }
                // The advice promises no writes under other faults.
                _ => return None,
            }
        }
        failed.sort_unstable();
        failed.dedup();
        let is_tolerated = (1..=run.case.node_losses(run.case.quorum).into()).contains(&failed.len());
        let seconds = run.stop_max_s().unwrap_or(run.duration_s);
        (is_tolerated && run.ends_stopped() && !run.interrupted).then_some(Self {
            case: &run.case,
            failed,
            seconds,
        })
    }

    /// The round trip that even the best placed of the other nodes needs to lead, if it is more than nodes allow for.
    pub(crate) fn round_trip_beyond_timeout(&self) -> Option<Duration> {
        let Self { case, failed, .. } = self;
        let needed = case.replicas - case.node_losses(case.quorum);
        let others = (1..=case.replicas).filter(|node| !failed.contains(node));
        let round_trip = others.filter_map(|leader| case.quorum_round_trip(leader, needed, failed)).min()?;
        let allowed = ROUND_TRIP_ALLOWED.max(case.leadership.election_timeout.unwrap_or_default());
        (round_trip > allowed).then_some(round_trip)
    }
}
