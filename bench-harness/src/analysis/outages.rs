//! What each quorum buys: how its writes fare in each [`Outage`].

use super::rows::Row;
use crate::model::figures::{STOPPED, WRITE_P50};
use crate::model::plan::{Case, Outage};

/// The runs of one quorum in the outages. A field is None if that outage was not measured.
pub(crate) struct Outages<'r, 'a> {
    pub(crate) follower_down: Option<&'r Row<'a>>,
    pub(crate) leader_down: Option<&'r Row<'a>>,
    pub(crate) leader_disk_lost: Option<&'r Row<'a>>,
}

impl<'r, 'a> Outages<'r, 'a> {
    /// Finds the outages that belong to the quorum and the topology of a case.
    pub(crate) fn of(usual: &Case, rows: &'r [Row<'a>]) -> Self {
        let find = |outage| {
            let key = (Some(outage), usual.quorum, &usual.place);
            // An interrupted run may end before its fault, or before the failover.
            rows.iter().find(|row| {
                (row.case.outage, row.case.quorum, &row.case.place) == key && !row.runs[0].interrupted
            })
        };
        Self {
            follower_down: find(Outage::FollowerDown),
            leader_down: find(Outage::LeaderDown),
            leader_disk_lost: find(Outage::LeaderDiskLost),
        }
    }

    /// The median write without the nearest follower. Infinite if writes stopped in any run.
    pub(crate) fn follower_down_p50_us(&self) -> Option<f64> {
        let row = self.follower_down?;
        // The writes that still wait at the end succeed once the follower is back, so they have a latency, too.
        let has_stopped = row.runs.iter().any(|run| run.ends_stopped());
        if has_stopped { Some(f64::INFINITY) } else { row.median(|run| WRITE_P50.of_at_least(1, run)) }
    }

    /// The longest downtime after the leader was killed. Infinite if writes did not go on in some run.
    pub(crate) fn leader_down_s(&self) -> Option<f64> {
        STOPPED.of_runs(&self.leader_down?.runs).into_iter().reduce(f64::max)
    }
}
