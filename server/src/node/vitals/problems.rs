//! Tells operators what has been slow for a while.

use quorate_protocol::health::{Problem, ProblemKind};
use quorate_protocol::{NodeId, NodeSet};

use crate::replica::Time;

/// A shorter slowness may be a single stall.
const REPORT_AFTER: Time = Time::from_secs(2);

/// What is slow now, and since when.
#[derive(Debug, Default)]
pub(super) struct Slowness(Vec<Finding>);

#[derive(Debug)]
struct Finding {
    problem: Problem,
    since: Time,
    is_reported: bool,
}

impl Slowness {
    pub(super) fn update(&mut self, now: Time, problems: Vec<Problem>) {
        let earlier = std::mem::take(&mut self.0);
        for problem in problems {
            let same = earlier
                .iter()
                .find(|its| (its.problem.kind, its.problem.nodes) == (problem.kind, problem.nodes));
            let since = same.map_or(now, |its| its.since);
            let is_reported = now >= since + REPORT_AFTER;
            if is_reported && !same.is_some_and(|its| its.is_reported) {
                tracing::warn!("{}", problem.text);
            }
            self.0.push(Finding { problem, since, is_reported });
        }
    }

    pub(super) fn problems(&self) -> impl Iterator<Item = Problem> {
        self.0.iter().filter(|its| its.is_reported).map(|its| its.problem.clone())
    }
}

pub(super) fn slow_disk(sync: Time) -> Problem {
    let text = format!("this node's disk is slow: a sync takes {:.1} s", sync.as_secs_f32());
    Problem::new(ProblemKind::SlowDisk, None, text)
}

pub(super) fn slow_link(node: NodeId, delay: Time, is_silent: bool) -> Problem {
    let seconds = delay.as_secs_f32();
    let text = match is_silent {
        true => format!("this node has waited {seconds:.1} s for an answer of node {node}"),
        false => {
            format!("the link between this node and node {node} is slow: a round trip takes {seconds:.1} s")
        }
    };
    Problem::new(ProblemKind::SlowLink, [node], text)
}

/// Messages queue on the links to the nodes in `queued`.
pub(super) fn slow_writes(commit: Time, queued: NodeSet) -> Problem {
    let cause = if queued.is_empty() { "" } else { ", and queue on this node's links" };
    let text = format!("writes are late or refused: they take up to {:.1} s{cause}", commit.as_secs_f32());
    Problem::new(ProblemKind::SlowWrites, None, text)
}
