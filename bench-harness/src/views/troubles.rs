//! Words for what went wrong with the measured system. A report says this directly before its answer.

use crate::analysis::totals::Totals;
use crate::analysis::troubles::{self, Bottleneck, Finding, Trouble};
use crate::analysis::waits::Wait;
use crate::model::report::{Growth, Report};
use crate::model::units::{count, counted, named_nodes, show_count, show_us, us};

/// The troubles of all runs.
pub fn troubles(report: &Report) -> Vec<String> {
    troubles::all(report).iter().map(sentence).collect()
}

/// The troubles without the failed calls that [`outcome`] already reports.
pub(super) fn unexpected(report: &Report) -> Vec<String> {
    troubles::unexpected(report).iter().map(sentence).collect()
}

fn sentence(Finding { trouble, case, more_cases }: &Finding<'_>) -> String {
    let trouble = describe(trouble);
    match (case, *more_cases) {
        (None, _) => format!("{trouble}."),
        (Some(case), 0) => format!("{trouble} ({case})."),
        (Some(case), more) => format!("{trouble} ({case}; and {}).", counted(more as u64, "more case")),
    }
}

pub(super) fn describe(trouble: &Trouble<'_>) -> String {
    match trouble {
        Trouble::Lost => {
            "ACKNOWLEDGED WRITES WERE LOST, OR REPLICAS DIFFER: do not rely on the other results".to_owned()
        }
        Trouble::StaleReads { stale } => {
            format!(
                "LINEARIZABLE READS WERE STALE, {} in one run: please report this bug",
                show_count(*stale)
            )
        }
        Trouble::NoLeader { silent } if silent.is_empty() => "No node led at the end".to_owned(),
        Trouble::NoLeader { silent } => {
            format!("No node led at the end, and {} did not answer", named_nodes(silent))
        }
        Trouble::CallBacklog { bottleneck, due, done, growth } => {
            let (subject, wait) = match bottleneck {
                Bottleneck::Cluster(wait) => ("the cluster".to_owned(), *wait),
                Bottleneck::CallsInFlight(calls) => {
                    (format!("with {} in flight, the load", counted(*calls, "call")), None)
                }
                Bottleneck::Generator => ("the load generator".to_owned(), None),
            };
            let [due, done] = [*due, *done].map(|rate| count(Some(rate)));
            let cause = wait.map(|wait| format!(". Writes wait for {}", waited(&wait))).unwrap_or_default();
            format!(
                "A backlog grows: {subject} cannot sustain {due} calls/s. It reached {done}, and the median latency {}{cause}",
                rose(growth)
            )
        }
        Trouble::FollowerBacklog { follower, writes_per_second, growth, lacked } => format!(
            "A backlog grows: {} cannot sustain {} writes/s. Its lag {}, and it lacked {} writes at the end",
            waited(follower),
            count(Some(*writes_per_second)),
            rose(growth),
            show_count(*lacked)
        ),
        Trouble::Failed { failed, due, runs, reason } => {
            let why = reason.map(|why| format!(". The main reason: {why}")).unwrap_or_default();
            let runs = if *runs > 1 { format!(" in {runs} runs") } else { String::new() };
            format!(
                "{} of {} due calls{runs} were not acknowledged{why}",
                show_count(*failed),
                show_count(*due)
            )
        }
        Trouble::HeldBack { calls } => format!(
            "{} calls waited in the harness, so the cluster got less than the rate: raise --in-flight",
            show_count(*calls)
        ),
        Trouble::Unchecked { checked, members, down, out_of_reach } => {
            let why = nodes_are(down, "down")
                + &nodes_are(out_of_reach, "far behind, or out of the harness's reach");
            format!("{checked} of {members} replicas were checked{why}")
        }
        Trouble::Stuck { node, lag_us } => {
            format!("Node {node} was down at the end, {} behind the leader", show_us(*lag_us))
        }
        Trouble::Stall { us, is_hidden } => {
            let advice = if *is_hidden { ". Percentiles show that only with --rate" } else { "" };
            format!("The cluster paused: it acknowledged nothing for {}{advice}", show_us(*us))
        }
        Trouble::NewLeader { t_s, node } => {
            format!("An election after {t_s:.1} s made node {node} the leader")
        }
        Trouble::MissedReads { missed, reads } => {
            format!("{} of {} reads found no value", show_count(*missed), show_count(*reads))
        }
    }
}

fn nodes_are(nodes: &[u8], what: &str) -> String {
    match nodes {
        [] => String::new(),
        [_] => format!("; {} is {what}", named_nodes(nodes)),
        _ => format!("; {} are {what}", named_nodes(nodes)),
    }
}

fn rose(growth: &Growth) -> String {
    format!("rose from {} to {}", us(Some(growth.from_us)), us(Some(growth.to_us)))
}

/// Says how many calls were made, how many failed, and whether the replicas have all writes.
pub(super) fn outcome(report: &Report) -> Option<String> {
    let totals = Totals::of(report)?;
    let [calls, failed] = [totals.calls, totals.failed].map(show_count);
    let scope = if totals.omits_faults { " without a fault" } else { "" };
    let calls = match totals.reason {
        Some(reason) => format!("{failed} of {calls} calls{scope} failed (main reason: {reason})."),
        None if totals.failed > 0 => format!("{failed} of {calls} calls{scope} failed."),
        None => format!("All {calls} calls{scope} succeeded."),
    };
    // The runs with destroyed disks may have lost writes, so the sentence then speaks only of the counted calls.
    let verified = match totals.is_verified {
        true if report.runs.iter().any(|run| run.case.destroyed_disks() > 0) => {
            " No replica lost one of them."
        }
        true if totals.has_other_stores => " No replica of Quorate lost a write.",
        true => " No replica lost a write.",
        false => "",
    };
    Some(calls + verified)
}

/// A replica with the stage that takes longest there, as far as they are clear.
pub(super) fn waited(wait: &Wait<'_>) -> String {
    let replica = if wait.is_clear { format!("node {}", wait.node) } else { "a replica".to_owned() };
    match (wait.stage, wait.times) {
        (Some(stage), _) if !wait.is_clear => format!("the {}", stage.name()),
        (Some(stage), _) => format!("{replica} ({})", stage.name()),
        (None, Some(_)) => replica,
        (None, None) if wait.follower.is_some_and(|follower| follower.down) => format!("{replica} (down)"),
        (None, None) => format!("{replica} (silent)"),
    }
}
