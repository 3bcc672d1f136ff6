//! What `predict` has found.

use super::document::{Block, Document};
use crate::analysis::predict::Prediction;
use crate::analysis::predict::failures::{Failures, LeaderDeath};
use crate::analysis::predict::model::{ClusterPrediction, Latency, QuorumPrediction};
use crate::model::grouping::group_by;
use crate::model::shown::Shown;
use crate::model::units::{NOT_MEASURED, counted, listed};

/// The column of the quickest leaders names at most this many nodes. If there are more, it ends with "…".
const NAMED_MAX: usize = 4;

const EXPLANATION: [(&str, &str); 5] = [
    ("n", "replicas, the leader included, that hold a write durably before it is acknowledged"),
    ("e", "nodes that it takes to elect a leader"),
    (
        "nodes",
        "how many may fail, whichever they are, while writes go on; the number after \"or\" counts if the leader is not \
         among them",
    ),
    ("disks", "how many may be lost, whichever they are, without the loss of an acknowledged write"),
    (
        "median",
        "latency of a write for a client beside the leader; the range is over all nodes that may lead",
    ),
];

/// A table for each number of replicas, with explanations.
pub(crate) fn document(prediction: &Prediction) -> Document {
    let mut document = Document::default();
    for cluster in &prediction.clusters {
        let header = ["n", "e", "nodes may fail", "disks may be lost", "median", "p99", "quickest leader"];
        document.table(&title(cluster), header, cluster.quorums.iter().map(|row| cells(row, cluster)));
        document.text(sentence("If the leader dies,", &cluster.quorums, after_death));
        document.text(sentence("Of single failures,", &cluster.quorums, single_failure));
    }
    document.add(Block::Terms(EXPLANATION.into()));
    prediction.remarks.iter().for_each(|remark| document.note(remark));
    document
}

/// The cells of one quorum. [`Failures`] has the lowest numbers of failures that do harm. The cells show the
/// highest numbers that the cluster survives, as a report does.
fn cells(row: &QuorumPrediction, cluster: &ClusterPrediction) -> [String; 7] {
    let Failures { election_quorum, lost_disks_lose_data, .. } = row.failures;
    let depends_on_leader = cluster.quorums.iter().any(|row| quickest(&row.latencies).is_some());
    let varies =
        cluster.quorums.iter().flat_map(|row| &row.latencies).any(|latency| latency.p99_us != latency.p50_us);
    [
        Some(row.quorum.to_string()),
        election_quorum.map(|votes| votes.to_string()),
        Some(nodes_may_fail(&row.failures, cluster.replicas)),
        Some((lost_disks_lose_data - 1).to_string()),
        Some(range(&row.latencies, |latency| latency.p50_us)),
        varies.then(|| range(&row.latencies, |latency| latency.p99_us)),
        depends_on_leader.then(|| quickest(&row.latencies).unwrap_or("any".to_owned())),
    ]
    .map(|cell| cell.unwrap_or(NOT_MEASURED.to_owned()))
}

fn title(cluster: &ClusterPrediction) -> String {
    let leader = cluster.leader.map_or("leader elected".to_owned(), |leader| format!("node {leader} leads"));
    let links: String = cluster.links.iter().map(|link| format!(", {link}")).collect();
    format!("{}, {leader}{links}:", counted(cluster.replicas.into(), "replica"))
}

fn nodes_may_fail(failures: &Failures, replicas: u8) -> String {
    let nodes = failures.failed_nodes_stop_writes - 1;
    match failures.failed_followers_stop_writes.unwrap_or(replicas) - 1 {
        followers if followers == nodes => nodes.to_string(),
        followers => format!("{nodes}, or {}", counted(followers.into(), "follower")),
    }
}

/// The lowest and the highest latency over all leaders. If both look the same, one is shown.
fn range(latencies: &[Latency], figure: fn(&Latency) -> u64) -> String {
    let [low, high] = [latencies.iter().map(figure).min(), latencies.iter().map(figure).max()]
        .map(Option::unwrap_or_default);
    let [low, high] = [low, high].map(Shown::time);
    if low == high { low.to_string() } else { format!("{low} to {high}") }
}

/// The leaders with the lowest median latency. None if the latency does not depend on the leader.
fn quickest(latencies: &[Latency]) -> Option<String> {
    let shown = |latency: &Latency| Shown::time(latency.p50_us);
    let best = latencies.iter().min_by_key(|latency| latency.p50_us).map(shown)?;
    let nodes = latencies.iter().filter(|latency| shown(latency) == best);
    let mut nodes: Vec<_> = nodes.map(|latency| latency.leader.to_string()).collect();
    if nodes.len() == latencies.len() {
        return None;
    }
    if nodes.len() > NAMED_MAX {
        nodes.truncate(NAMED_MAX);
        nodes.push("…".to_owned());
    }
    Some(nodes.join(" "))
}

fn after_death(row: &QuorumPrediction) -> &'static str {
    match row.failures.after_leader_death {
        LeaderDeath::Replaced => {
            "another node takes over (after the election timeout, if the leader only falls silent)"
        }
        LeaderDeath::ReadsOnly => "another node leads, but writes stop until the dead one is back",
        LeaderDeath::Stopped => "writes stop until it is back",
    }
}

fn single_failure(row: &QuorumPrediction) -> &'static str {
    match (row.failures.failed_nodes_stop_writes, row.failures.failed_followers_stop_writes) {
        (1, Some(1)) => "that of any node stops writes",
        (1, _) => "only that of the leader stops writes",
        _ => "none stops writes",
    }
}

/// Returns a sentence that starts with `begin` and gives the `outcome` for each quorum. Quorums with the same
/// outcome are named together.
fn sentence(
    begin: &str,
    rows: &[QuorumPrediction],
    outcome: fn(&QuorumPrediction) -> &'static str,
) -> String {
    let groups = group_by(rows, |one, other| outcome(one) == outcome(other));
    if groups.len() == 1 {
        return format!("{begin} {}.", outcome(&rows[0]));
    }
    let parts = groups.iter().map(|rows| {
        let quorums: Vec<_> = rows.iter().map(|row| row.quorum.to_string()).collect();
        format!("at n = {} {}", listed(&quorums), outcome(rows[0]))
    });
    format!("{begin} {}.", parts.collect::<Vec<_>>().join("; "))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::options::predict::tests::predict_of;
    use crate::views::terminal::{WIDTH, render};

    fn rendered(line: &str) -> String {
        let text = render(&document(&predict_of(line).unwrap().prediction().unwrap()), WIDTH);
        assert!(text.lines().all(|line| line.chars().count() <= WIDTH), "{text}");
        text
    }

    /// The words of the text, separated by single spaces.
    fn words(line: &str) -> String {
        rendered(line).split_whitespace().collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn the_table_has_a_row_for_each_quorum_and_the_range_over_all_leaders() {
        let text = rendered("--replicas 5 --link 2=5ms --link 3=40ms --sync 1ms");
        assert!(text.starts_with("5 replicas, leader elected, link 2 = 5ms, link 3 = 40ms:\n"), "{text}");
        let lines: Vec<_> =
            text.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ")).collect();
        for line in [
            "1 5 0, or 4 followers 0 1.00 ms any",
            "2 4 1, or 3 followers 1 1.00 ms to 81.0 ms 1 4 5",
            "4 3 1 3 11.0 ms to 81.0 ms 1 2 4 5",
            "5 3 0 4 81.0 ms any",
        ] {
            assert!(lines.iter().any(|shown| shown == line), "{line}: {text}");
        }
    }

    #[test]
    fn sentences_say_what_the_death_of_the_leader_and_single_failures_do() {
        let text = words("--replicas 4 --sync 1ms");
        for sentence in [
            "If the leader dies, at n = 1 writes stop until it is back; at n = 2 and 3 another node takes over",
            "at n = 4 another node leads, but writes stop until the dead one is back.",
            "Of single failures, at n = 1 only that of the leader stops writes; at n = 2 and 3 none stops writes; \
             at n = 4 that of any node stops writes.",
        ] {
            assert!(text.contains(sentence), "{sentence}: {text}");
        }
    }

    #[test]
    fn a_configured_leader_has_no_range_and_no_successor() {
        let text = words("--quorum 2 --leader 1 --link 3=40ms --sync 1ms");
        for part in [
            "3 replicas, node 1 leads, link 3 = 40ms:",
            "2 0, or 1 follower 1 1.00 ms",
            "If the leader dies, writes stop until it is back.",
            "Of single failures, only that of the leader stops writes.",
        ] {
            assert!(text.contains(part), "{part}: {text}");
        }
        assert!(!text.contains("quickest"), "{text}");
    }

    #[test]
    fn no_line_is_too_long_for_a_terminal() {
        rendered("--replicas 1,2,7 --link 2=5ms±1ms --link 7=20s --sync 100s");
    }

    #[test]
    fn the_p99_is_shown_only_if_writes_take_different_times() {
        assert!(!rendered("--sync 1ms --link 3=5ms").contains("p99"));
        assert!(rendered("--sync 1ms --link 3=5ms±1ms").contains("p99"));
    }
}
