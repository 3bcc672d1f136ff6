//! The output of `quorate status --verbose`: all counters of each node, to find the cause of a problem.

use quorate_protocol::response::{ElectionStatus, FollowerStatus, MessageCounts, Status};

use super::super::safety::count;
use super::summary::{checkpoint_words, entries_words};
use super::{Answer, QueriedServer, obstacle, releases, wrapped};

/// Returns one block of text for each node that has answered.
pub(super) fn text(asked: &[QueriedServer]) -> String {
    let blocks = asked.iter().filter_map(|asked| Some(block(&asked.server, asked.answer.as_ref().ok()?)));
    blocks.collect()
}

fn block(server: &str, answer: &Answer) -> String {
    let status = &answer.status.view();
    let mut block = format!("\nnode {} of the cluster {:?}, {server}\n", status.node, status.cluster);
    let mut line = |label: &str, text: String| block += &wrapped(&format!("  {label:10} "), &text);
    line("release", releases::of(answer));
    line("directory", format!("incarnation {}", answer.health.incarnation));
    answer.health.problems.iter().for_each(|problem| line("problem", problem.text.clone()));
    line("log", log(status));
    line("store", store(status));
    line("clients", clients(status));
    line("disk", disk(status));
    line("elections", elections(status));
    line("sent", messages(&status.sent));
    line("received", messages(&status.received));
    for follower in &status.followers {
        line(&format!("follower {}", follower.node), self::follower(follower));
    }
    block
}

fn log(status: &Status<'_>) -> String {
    let Status { last, durable, commit, applied, checkpoint, log_first, log_bytes, log_bytes_held, .. } =
        status;
    format!(
        "last entry {last}, durable to {durable}, committed to {commit}, applied to {applied}; checkpoint at {checkpoint}; \
         files start at entry {log_first} and hold {log_bytes} bytes, {log_bytes_held} of them only for followers; durability {}",
        status.durability
    )
}

fn store(status: &Status<'_>) -> String {
    let Status { keys, store_bytes, memory_bytes, memory_bytes_max, .. } = status;
    let limit = if *memory_bytes_max == u64::MAX { String::new() } else { format!(" of {memory_bytes_max}") };
    format!("{} with {store_bytes} bytes; takes {memory_bytes}{limit} bytes of memory", count(*keys, "key"))
}

fn clients(status: &Status<'_>) -> String {
    let Status { sessions, session_results, watches, history_first, history_bytes, .. } = status;
    format!(
        "{sessions} sessions with {session_results} results; {watches} watches; changes after entry {history_first} are kept, \
         {history_bytes} bytes"
    )
}

fn disk(status: &Status<'_>) -> String {
    let disk = &status.disk;
    let mean_ms = disk.busy_us as f64 / disk.syncs.max(1) as f64 / 1e3;
    format!(
        "{} syncs of {} entries with {} bytes, {mean_ms:.3} ms each",
        disk.syncs, disk.entries, disk.bytes
    )
}

/// Describes the node's latest vote, and counts its election events since it started.
fn elections(status: &Status<'_>) -> String {
    let ElectionStatus {
        pre_votes,
        stood,
        won,
        votes_given,
        votes_refused,
        stepped_down,
        followed,
        truncations,
        confirmations,
    } = status.elections;
    let vote = status.voted_for.map_or("no node".into(), |node| format!("node {node}"));
    format!(
        "voted for {vote} in term {}; since it started: pre-votes {pre_votes}, candidacies {stood}, won {won}, votes given \
         {votes_given}, votes refused {votes_refused}, stepped down {stepped_down}, leaders followed {followed}, log truncated \
         {truncations}, leadership confirmed {confirmations}",
        status.term
    )
}

fn messages(counts: &MessageCounts) -> String {
    let MessageCounts { append, ack, reject, request_vote, vote, other } = counts;
    format!(
        "append {append}, ack {ack}, reject {reject}, request vote {request_vote}, vote {vote}, other {other}"
    )
}

fn follower(follower: &FollowerStatus<'_>) -> String {
    let FollowerStatus { durable, applied, entries_behind, bytes_behind, lag_now_us, .. } = follower;
    let reachable = if follower.reachable { "reachable" } else { "not reachable" };
    let voting = if follower.voting { "" } else { ", not voting" };
    let obstacle = follower.obstacle.map_or(String::new(), |found| format!(", {}", obstacle(found)));
    let checkpoint =
        follower.checkpoint.map_or(String::new(), |sent| format!(", {}", checkpoint_words(&sent)));
    format!(
        "{reachable}{voting}{obstacle}{checkpoint}; durable to {durable}, applied to {applied}; {} with {bytes_behind} bytes \
         behind, lag {:.3} ms",
        entries_words(*entries_behind),
        *lag_now_us as f64 / 1e3
    )
}
