//! Tells operators what has been slow for a while.

use quorate_protocol::health::{Problem, ProblemKind};
use quorate_protocol::{NodeId, NodeSet};

use crate::replica::Time;

/// Slowness is reported once it has lasted this long. A shorter one may be a single stall.
pub(super) const REPORT_AFTER: Time = Time::from_secs(2);

/// A slowness is over once it has not been seen for this long. Lost packets and clients that back off leave gaps.
const OVER_AFTER: Time = Time::from_millis(1500);

/// A slowness that returns within this time, as after an election, is reported again at once.
const RELAPSE_WITHIN: Time = Time::from_secs(10);

/// What is slow now, and since when.
#[derive(Debug, Default)]
pub(super) struct Slowness(Vec<Finding>);

#[derive(Debug)]
struct Finding {
    problem: Problem,
    since: Time,
    seen: Time,
    is_reported: bool,
    is_over: bool,
}

impl Slowness {
    /// Notes a problem, which is reported once it has lasted for `patience`.
    pub(super) fn note(&mut self, now: Time, problem: Problem, patience: Time) {
        let is_same = |known: &Problem| {
            known.kind == problem.kind
                && (known.kind != ProblemKind::SlowLink || known.nodes == problem.nodes)
        };
        let earlier = self.0.iter().position(|finding| is_same(&finding.problem)).map(|at| self.0.remove(at));
        let (since, was_reported) =
            earlier.map_or((now, false), |finding| (finding.since, finding.is_reported));
        let is_reported = was_reported || now >= since + patience;
        if is_reported && !was_reported {
            tracing::warn!("{}", problem.text);
        }
        self.0.push(Finding { problem, since, seen: now, is_reported, is_over: false });
    }

    pub(super) fn forget_old(&mut self, now: Time) {
        self.0.retain_mut(|finding| {
            finding.is_over = now >= finding.seen + OVER_AFTER;
            !finding.is_over || finding.is_reported && now < finding.seen + RELAPSE_WITHIN
        });
    }

    pub(super) fn forget_link(&mut self, node: NodeId) {
        self.0.retain(|finding| {
            finding.problem.kind != ProblemKind::SlowLink || !finding.problem.nodes.contains(node)
        });
    }

    pub(super) fn problems(&self) -> impl Iterator<Item = Problem> {
        self.0
            .iter()
            .filter(|finding| finding.is_reported && !finding.is_over)
            .map(|finding| finding.problem.clone())
    }
}

pub(super) fn slow_disk(sync: Time) -> Problem {
    let text = format!("this node's disk is slow: a sync takes {:.1} s", sync.as_secs_f32());
    Problem::new(ProblemKind::SlowDisk, None, text)
}

pub(super) fn slow_link(node: NodeId, delay: Time, is_silent: bool) -> Problem {
    let seconds = delay.as_secs_f32();
    let text = match is_silent {
        true => format!("this node has waited {seconds:.1} s for an answer from node {node}"),
        false => {
            format!("the link between this node and node {node} is slow: a round trip takes {seconds:.1} s")
        }
    };
    Problem::new(ProblemKind::SlowLink, [node], text)
}

/// Messages queue on the links to the nodes in `queued`.
pub(super) fn slow_writes(queued: NodeSet) -> Problem {
    let cause = if queued.is_empty() { "" } else { ", and messages queue on this node's links" };
    let text = format!("writes are late or refused{cause}");
    Problem::new(ProblemKind::SlowWrites, queued.iter(), text)
}

pub(super) fn short_timeout(node: NodeId, round_trip: Time, timeout: Time) -> String {
    let round_trip_ms = round_trip.as_millis();
    format!(
        "the election timeout of {} ms is too short for the link to node {node}, where a round trip takes {round_trip_ms} ms. \
         Elections allow for up to 1 s, but far nodes can count as slow or stale: start all nodes with --election-timeout-ms {}",
        timeout.as_millis(),
        (2 * round_trip_ms).next_multiple_of(100),
    )
}
