//! Whether a node lives, is ready, leads or follows.

use std::time::Duration;

use quorate_protocol::health::{Health, Problem, ProblemKind};
use quorate_protocol::response::{Role, Status};

use super::Response;
use crate::serve::event_loop::metrics::NodeMetrics;

/// The event loop counts as dead if it has not run for this long. Normally it runs every few milliseconds,
/// even if the cluster or the disk fails.
const LIVE_WITHIN: Duration = Duration::from_secs(10);

/// How far a node may be behind its leader and still be ready.
const BEHIND_MAX: Duration = Duration::from_secs(1);

/// Whether the event loop counts as alive if its last iteration was this long ago.
pub(super) fn is_live(last_iteration: Duration) -> bool {
    last_iteration <= LIVE_WITHIN
}

/// Says whether the event loop is alive.
pub(super) fn live(last_iteration: Duration) -> Response {
    match is_live(last_iteration) {
        true => Response::ok("ok\n"),
        false => Response::unavailable(format!(
            "the event loop of this node has been stuck for {} s: restart the node\n",
            last_iteration.as_secs()
        )),
    }
}

/// Why this node is not ready; empty if it is.
pub(super) fn ready(metrics: &NodeMetrics) -> Vec<String> {
    let status = metrics.status();
    out_of_service(metrics).unwrap_or_else(|| {
        let mut reasons = Vec::new();
        if status.formed && !status.voting {
            reasons.push("this node does not vote: it is a learner, or needs 'quorate admit'".into());
        }
        if status.repairing {
            reasons.push("this node repairs its damaged log".into());
        }
        reasons.extend(lag(metrics, &status));
        // Links explain why a node gets no entries. Otherwise most of them do not matter here: one member that
        // is down must not make all others unready.
        let lacks_entries = lag(metrics, &status).is_some();
        // The leader stays ready however slow it is, so that an overload leaves clients a node to connect to.
        let is_slow = status.role != Role::Leader && is_slow(&metrics.health);
        let matters = |problem: &&Problem| match lacks_entries {
            _ if is_slowness(problem) => lacks_entries || is_slow,
            true => problem.kind.is_of_link() || problem.kind == ProblemKind::Obstacle,
            false => problem.kind.is_of_link() && !problem.nodes.common(metrics.needed_links).is_empty(),
        };
        reasons.extend(metrics.health.problems.iter().filter(matters).map(|problem| problem.text.clone()));
        reasons
    })
}

/// Why this node cannot serve its clients; empty if it can. Unlike [`ready`], this accepts a learner and a slow node, but
/// no leader that lacks its quorum.
pub(super) fn serves(metrics: &NodeMetrics) -> Vec<String> {
    let status = metrics.status();
    if out_of_service(metrics).is_some() || lag(metrics, &status).is_some() {
        return ready(metrics);
    }
    if metrics.awaits_admission {
        return vec![format!("this node has a new data directory: run 'quorate admit {}'", status.node)];
    }
    // With full disks, the application must still be able to start, and to read or delete.
    let voters = status.followers.iter().filter(|follower| follower.voting);
    let have = 1 + voters.filter(|follower| follower.reachable || follower.obstacle.is_some()).count();
    let need = usize::from(status.quorums.quorum());
    let lacks_quorum = status.role == Role::Leader && have < need;
    Vec::from_iter(lacks_quorum.then(|| format!("writes need {need} nodes, but only {have} can be reached")))
}

/// Why this node does not lead; empty if it does.
pub(super) fn leads(metrics: &NodeMetrics) -> Vec<String> {
    let status = metrics.status();
    out_of_service(metrics).unwrap_or_else(|| match (status.role, &status.leader) {
        (Role::Leader, _) => Vec::new(),
        (_, Some(leader)) => vec![format!("node {} leads", leader.node)],
        (_, None) => vec!["this node knows no leader".into()],
    })
}

/// Why this node is not a follower with recent data; empty if it is one.
pub(super) fn follows(metrics: &NodeMetrics) -> Vec<String> {
    let status = metrics.status();
    out_of_service(metrics).unwrap_or_else(|| match status.role {
        Role::Leader => vec!["this node leads".into()],
        _ => lag(metrics, &status).map_or_else(Vec::new, |lag| {
            let causes = metrics.health.problems.iter().filter(|problem| is_slowness(problem));
            [lag].into_iter().chain(causes.map(|problem| problem.text.clone())).collect()
        }),
    })
}

fn is_slowness(problem: &Problem) -> bool {
    matches!(problem.kind, ProblemKind::SlowDisk | ProblemKind::SlowLink)
}

/// Whether this node itself is slow. Slow links show that only if it has several, and no other.
fn is_slow(health: &Health) -> bool {
    let links = health.problems.iter().filter(|problem| problem.kind == ProblemKind::SlowLink).count();
    health.problem(ProblemKind::SlowDisk).is_some() || links >= health.reached.len().max(2)
}

/// Why this node serves no clients at all; `None` if it does. Other reasons would only hide this one.
fn out_of_service(metrics: &NodeMetrics) -> Option<Vec<String>> {
    let kinds =
        [ProblemKind::Outvoted, ProblemKind::SecondCluster, ProblemKind::NotMember, ProblemKind::Loading];
    let problem =
        kinds.into_iter().find_map(|kind| metrics.health.problem(kind)).map(|problem| problem.text.as_str());
    metrics.is_stopping.then_some("this node is stopping").or(problem).map(|reason| vec![reason.into()])
}

/// Why this node may show old data; `None` if it does not.
fn lag(metrics: &NodeMetrics, status: &Status<'_>) -> Option<String> {
    let is_refused = metrics.health.problem(ProblemKind::Refused).is_some();
    match metrics.behind {
        _ if !status.formed && is_refused => Some("this node has joined no cluster".into()),
        _ if !status.formed => Some(format!(
            "the cluster has not formed yet: {}",
            metrics.out_of_reach.as_deref().unwrap_or("start all nodes")
        )),
        _ if status.leader.is_none() => Some(match &metrics.out_of_reach {
            Some(why) => format!("this node knows no leader: {why}"),
            None => "this node knows no leader".into(),
        }),
        None => Some("this node has not caught up with its leader since it started".into()),
        Some(behind) if behind > BEHIND_MAX => {
            Some(format!("this node is {:.1} s behind its leader", behind.as_secs_f32()))
        }
        Some(_) => None,
    }
}
