//! Tells operators what has been slow for a while.

use quorate_protocol::health::{Problem, ProblemKind};
use quorate_protocol::{NodeId, NodeSet};

use crate::replica::Time;

/// A shorter slowness may be a single stall.
const REPORT_AFTER: Time = Time::from_secs(2);

/// A slowness is over once it has not been seen for this long. Lost packets and clients that back off leave gaps.
const OVER_AFTER: Time = Time::from_millis(1500);

/// What is slow now, and since when.
#[derive(Debug, Default)]
pub(super) struct Slowness(Vec<Finding>);

#[derive(Debug)]
struct Finding {
    problem: Problem,
    since: Time,
    seen: Time,
}

impl Finding {
    fn has_lasted(&self) -> bool {
        self.seen >= self.since + REPORT_AFTER
    }
}

impl Slowness {
    pub(super) fn update(&mut self, now: Time, problems: impl Iterator<Item = Problem>) {
        self.0.retain(|its| now < its.seen + OVER_AFTER);
        for problem in problems {
            let is_same = |its: &&mut Finding| {
                its.problem.kind == problem.kind
                    && (problem.kind != ProblemKind::SlowLink || its.problem.nodes == problem.nodes)
            };
            let Some(finding) = self.0.iter_mut().find(is_same) else {
                self.0.push(Finding { problem, since: now, seen: now });
                continue;
            };
            let had_lasted = finding.has_lasted();
            (finding.problem, finding.seen) = (problem, now);
            if finding.has_lasted() && !had_lasted {
                tracing::warn!("{}", finding.problem.text);
            }
        }
    }

    pub(super) fn problems(&self) -> impl Iterator<Item = Problem> {
        self.0.iter().filter(|its| its.has_lasted()).map(|its| its.problem.clone())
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
pub(super) fn slow_writes(queued: NodeSet) -> Problem {
    let cause = if queued.is_empty() { "" } else { ", and queue on this node's links" };
    let text = format!("writes are late or refused{cause}");
    Problem::new(ProblemKind::SlowWrites, queued.iter(), text)
}
