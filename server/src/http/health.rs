//! Whether a node lives, is ready, leads or follows.

use std::time::Duration;

use quorate_protocol::response::{Role, Status};

use super::response::Response;
use crate::event_loop::figures::Figures;

/// The event loop counts as dead if it has not run for this long. Normally it runs every few milliseconds,
/// even if the cluster or the disk fails.
const LIVE_WITHIN: Duration = Duration::from_secs(10);

/// How far a node may be behind its leader and still be ready.
const BEHIND_MAX: Duration = Duration::from_secs(1);

/// Whether the event loop counts as alive if its last turn was this long ago.
pub(super) fn is_live(last_turn: Duration) -> bool {
    last_turn <= LIVE_WITHIN
}

/// Says whether the event loop is alive.
pub(super) fn live(last_turn: Duration) -> Response {
    match is_live(last_turn) {
        true => Response::ok("ok\n"),
        false => Response::unavailable(format!(
            "the event loop of this node has been stuck for {} s: restart the node\n",
            last_turn.as_secs()
        )),
    }
}

/// Why this node is not ready; empty if it is.
pub(super) fn ready(figures: &Figures) -> Vec<String> {
    let status = figures.status();
    let mut reasons = stopping(figures);
    if status.formed && !status.voting {
        reasons.push("this node does not vote: it is no voting member yet, or was removed".into());
    }
    reasons.extend(lag(figures, &status));
    reasons
}

/// Why this node does not lead; empty if it does.
pub(super) fn leads(figures: &Figures) -> Vec<String> {
    let status = figures.status();
    let mut reasons = stopping(figures);
    if status.role != Role::Leader {
        reasons.push(match &status.leader {
            Some(leader) => format!("node {} leads", leader.node),
            None => "this node knows no leader".into(),
        });
    }
    reasons
}

/// Why this node is not a follower with recent data; empty if it is one.
pub(super) fn follows(figures: &Figures) -> Vec<String> {
    let status = figures.status();
    let mut reasons = stopping(figures);
    if status.role == Role::Leader {
        reasons.push("this node leads".into());
    }
    reasons.extend(lag(figures, &status));
    reasons
}

fn stopping(figures: &Figures) -> Vec<String> {
    figures.is_stopping.then(|| "this node is stopping".into()).into_iter().collect()
}

/// Why this node may show old data; `None` if it does not.
fn lag(figures: &Figures, status: &Status<'_>) -> Option<String> {
    match figures.behind {
        _ if !status.formed => Some("the cluster has not formed yet: start all nodes".into()),
        _ if status.leader.is_none() => Some("this node knows no leader".into()),
        None => Some("this node has not caught up with its leader since it started".into()),
        Some(behind) if behind > BEHIND_MAX => {
            Some(format!("this node is {:.1} s behind its leader", behind.as_secs_f32()))
        }
        Some(_) => None,
    }
}
