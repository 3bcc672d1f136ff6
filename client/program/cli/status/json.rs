//! The output of `quorate status --format json`: the complete status of each node.

use quorate_client::{LinkTimings, Problem, Timings};
use quorate_protocol::Leadership;
use quorate_protocol::response::{FollowerStatus, Status};
use serde_json::{Value as Json, json};

use super::{QueriedServer, role};

/// Returns the status of a server, or the error if the server was not reached.
pub(super) fn node(QueriedServer { server, answer, .. }: &QueriedServer) -> Json {
    match answer {
        Ok(answer) => {
            let mut status = status_json(server, &answer.status.view());
            status["release"] = json!(answer.release);
            status["warnings"] = json!(answer.warnings);
            status["incarnation"] = json!(answer.health.incarnation.to_string());
            status["problems"] = answer.health.problems.iter().map(problem_json).collect();
            status["timings"] = timings_json(&answer.timings);
            status["disk_space"] = json!(answer.timings.space);
            status
        }
        Err(error) => json!({ "server": server, "reached": false, "error": error.to_string() }),
    }
}

fn status_json(server: &str, status: &Status<'_>) -> Json {
    json!({
        "server": server,
        "reached": true,
        "node": status.node.get(),
        "cluster": status.cluster,
        "formed": status.formed,
        "role": role(status.role),
        "term": status.term,
        "voted_for": status.voted_for.map(|node| node.get()),
        "leader": status.leader.as_ref().map(|leader| leader.node.get()),
        "leader_address": status.leader.as_ref().map(|leader| leader.address.as_str()),
        "replicas": status.quorums.replicas(),
        "quorum": status.quorums.quorum(),
        "election_quorum": status.quorums.election_quorum(),
        "leadership": leadership(&status.leadership),
        "durability": status.durability.to_string(),
        "elections": status.elections,
        "sent": status.sent,
        "received": status.received,
        "last": status.last,
        "durable": status.durable,
        "commit": status.commit,
        "applied": status.applied,
        "checkpoint": status.checkpoint,
        "log_first": status.log_first,
        "log_bytes": status.log_bytes,
        "log_bytes_held": status.log_bytes_held,
        "keys": status.keys,
        "store_bytes": status.store_bytes,
        "memory_bytes": status.memory_bytes,
        "memory_bytes_max": status.memory_bytes_max,
        "obstacle": status.obstacle,
        "voting": status.voting,
        "repairing": status.repairing,
        "clients": clients_json(status),
        "disk": {
            "syncs": status.disk.syncs,
            "entries": status.disk.entries,
            "bytes": status.disk.bytes,
            "busy_us": status.disk.busy_us,
        },
        "followers": status.followers.iter().map(follower_json).collect::<Vec<_>>(),
    })
}

fn problem_json(problem: &Problem) -> Json {
    let nodes: Vec<_> = problem.nodes.iter().map(|node| node.get()).collect();
    json!({ "kind": problem.kind, "nodes": nodes, "text": problem.text })
}

fn timings_json(timings: &Timings) -> Json {
    let link = |link: &LinkTimings| {
        json!({
            "node": link.node.get(),
            "round_trip_us": link.round_trip.as_micros() as u64,
            "answer_age_us": link.answer_age.as_micros() as u64,
        })
    };
    json!({
        "rank": timings.rank,
        "sync_us": timings.sync.as_micros() as u64,
        "commit_us": timings.commit.as_micros() as u64,
        "links": Json::from_iter(timings.links.iter().map(link)),
    })
}

fn clients_json(status: &Status<'_>) -> Json {
    json!({
        "sessions": status.sessions,
        "session_results": status.session_results,
        "watches": status.watches,
        "history_first": status.history_first,
        "history_bytes": status.history_bytes,
    })
}

/// Returns whether the leader is configured or elected. The JSON field `leader` says which node it is.
fn leadership(leadership: &Leadership) -> &'static str {
    match leadership {
        Leadership::Configured(_) => "configured",
        Leadership::Elected => "elected",
    }
}

fn follower_json(follower: &FollowerStatus<'_>) -> Json {
    json!({
        "node": follower.node.get(),
        "voting": follower.voting,
        "reachable": follower.reachable,
        "obstacle": follower.obstacle,
        "checkpoint": follower.checkpoint,
        "durable": follower.durable,
        "applied": follower.applied,
        "entries_behind": follower.entries_behind,
        "bytes_behind": follower.bytes_behind,
        "lag_us": follower.lag_now_us,
    })
}
