//! What each quorum buys: how its writes fare in each [`Outage`].

use std::time::Duration;

use super::rows::Row;
use crate::model::distances::HOME;
use crate::model::figures::{STOPPED, WRITE_P50};
use crate::model::plan::{Case, Outage};
use crate::model::report::Run;
use crate::model::statistics::median;

/// The runs of one quorum in the outages. A field is None if that outage was not measured.
pub(crate) struct Outages<'r, 'a> {
    pub(crate) follower_down: Option<&'r Row<'a>>,
    pub(crate) leader_down: Option<&'r Row<'a>>,
    pub(crate) leader_disk_lost: Option<&'r Row<'a>>,
    pub(crate) two_disks_lost: Option<&'r Row<'a>>,
}

impl<'r, 'a> Outages<'r, 'a> {
    /// Finds the outages that belong to the quorum and the topology of a case.
    pub(crate) fn of(usual: &Case, rows: &'r [Row<'a>]) -> Self {
        let find = |outage, disks| {
            rows.iter().find(|Row { case, runs, .. }| {
                let is_this_outage = case.outage == Some(outage) && case.destroyed_disks() == disks;
                // An interrupted run may end before its fault, or before the failover.
                is_this_outage
                    && case.quorum == usual.quorum
                    && case.place == usual.place
                    && !runs[0].interrupted
            })
        };
        Self {
            follower_down: find(Outage::FollowerDown, 0),
            leader_down: find(Outage::LeaderDown, 0),
            leader_disk_lost: find(Outage::LeaderDiskLost, 1),
            two_disks_lost: find(Outage::LeaderDiskLost, 2),
        }
    }

    /// The median write without the nearest follower. Infinite if writes stopped in any run.
    pub(crate) fn follower_down_p50_us(&self) -> Option<f64> {
        let row = self.follower_down?;
        // The writes that still wait at the end succeed once the follower is back, so they have a latency, too.
        if row.ends_stopped() { Some(f64::INFINITY) } else { row.median(|run| WRITE_P50.of_at_least(1, run)) }
    }

    /// The longest downtime after the leader was killed. Infinite if writes did not go on in some run.
    pub(crate) fn leader_down_s(&self) -> Option<f64> {
        STOPPED.of_runs(&self.leader_down?.runs).into_iter().reduce(f64::max)
    }

    /// The median write under the worst node that can be elected, in the worst run. None unless each run shows it.
    pub(crate) fn leader_down_p50_us(&self) -> Option<f64> {
        let of_run =
            |run: &&Run| Some(p50_after_failover_us(run)? + way_saved_by_election(run)?.as_micros() as f64);
        self.leader_down?.runs.iter().map(of_run).try_fold(0.0, |worst, us| Some(us?.max(worst)))
    }
}

/// How much farther a write would have travelled if the worst node had been elected.
fn way_saved_by_election(run: &Run) -> Option<Duration> {
    let (case, elected) = (&run.case, run.leaders.last()?.node);
    let travelled =
        case.client_round_trip(elected) + case.quorum_round_trip(elected, case.quorum, &[HOME])?;
    Some(case.longest_way_after_failover()?.saturating_sub(travelled))
}

/// The median write in the later half of the seconds after the longest stop. None if there is no such second.
fn p50_after_failover_us(run: &Run) -> Option<f64> {
    if run.ends_stopped() {
        return None;
    }
    let longest = run.stops.iter().flatten().max_by(|one, other| one.duration_s.total_cmp(&other.duration_s));
    let resumed_s = longest.map_or(run.effects.first()?.t_s, |stop| stop.t_s + stop.duration_s);
    if run.case.load.reads > 0.0 {
        // A second has one median for reads and writes. That of all writes is close if few of them met the stop.
        return if resumed_s < run.duration_s / 3.0 { WRITE_P50.of_at_least(1, run) } else { None };
    }
    let later = run.seconds.iter().skip(resumed_s.ceil() as usize).filter(|second| second.writes > 0);
    let medians = Vec::from_iter(later.map(|second| second.p50_us as f64));
    // Over long links, the backlog of the failover takes seconds to drain.
    median(&medians[medians.len() / 2..])
}
