//! `quorate wait`: asks all nodes again and again, until a [`Goal`] is reached.

use std::io::Write;
use std::time::{Duration, Instant};

use quorate_client::ProblemKind;
use quorate_protocol::Index;
use serde_json::json;
use smol::Timer;

use super::super::arguments::{Arguments, Format, WaitArguments};
use super::super::exit::{Exit, Failure, say_for_now, say_progress};
use super::super::{builder, node};
use super::goal::{Goal, later};
use super::summary::{Cluster, answers, different_clusters};
use super::{no_answer, strangers, survey};

const POLL_PAUSE: Duration = Duration::from_millis(250);

/// A goal must hold this long, as a slow node looks well between two writes. By then, the nodes must have applied
/// what was committed at the start.
const GOAL_HOLD_TIME: Duration = Duration::from_secs(1);

pub(in crate::cli) async fn wait(
    arguments: &Arguments,
    token: Option<&str>,
    WaitArguments { may_stop, up, within, clients_have_certificates }: WaitArguments,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let goal = node(may_stop)?.map(Goal::MayStop).or(node(up)?.map(Goal::Up)).unwrap_or(Goal::AllUp);
    let (began, mut shown_at) = (Instant::now(), Instant::now());
    let mut held: Option<(Instant, Index)> = None;
    let verdict = loop {
        let due = held.filter(|(since, _)| since.elapsed() >= GOAL_HOLD_TIME).map(|(_, commit)| commit);
        match check_goal_once(arguments, token, goal, due.unwrap_or(0)).await {
            Ok((verdict, _)) if due.is_some() => break verdict,
            Ok((_, commit)) => held = held.or(Some((Instant::now(), commit))),
            Err(Failure { exit: Exit::Later, message, .. }) if began.elapsed() >= within => {
                return Err(later(format!("gave up waiting: {message}")));
            }
            Err(Failure { exit: Exit::Later, message, .. }) => {
                held = None;
                say_progress(&format!("waiting: {message}"), &mut shown_at);
            }
            Err(failure) => return Err(failure),
        }
        Timer::after(POLL_PAUSE).await;
    };
    say_for_now("");
    if may_stop.is_none() && !clients_have_certificates {
        strangers::check_others(arguments, token).await?;
    }
    match arguments.format {
        Format::Text => Ok(writeln!(out, "{verdict}")?),
        Format::Json => Ok(writeln!(out, "{}", json!({ "node": may_stop.or(up), "verdict": verdict }))?),
    }
}

/// Asks all nodes once. If the goal holds, returns the verdict and the leader's commit index.
async fn check_goal_once(
    arguments: &Arguments,
    token: Option<&str>,
    goal: Goal,
    applied_min: Index,
) -> Result<(String, Index), Failure> {
    let (asked, refusal) = survey(arguments, token, &arguments.servers, Format::Text).await;
    strangers::check_own(&asked, goal, token)?;
    if answers(&asked).next().is_none() {
        return Err(refusal.map_or_else(
            || later(no_answer(&asked)),
            |failure| Failure::new(Exit::Refused, failure.message),
        ));
    }
    if let Some(message) = different_clusters(&asked) {
        return Err(Failure::new(Exit::WrongUse, format!("{message}, or choose a shard with --shard N")));
    }
    let cluster = Cluster::new(&Vec::from_iter(&asked));
    let mut verdict = goal.judge(&cluster, applied_min)?;
    if cluster.rows.iter().any(|row| row.problem(ProblemKind::SplitBrain).is_some()) {
        verdict += "; but there is a split brain: see `quorate status`";
    }
    // During a change, two sets of quorums count, and the status has only one.
    let leader = cluster.rows.iter().filter(|row| row.own == cluster.leader).map(|row| row.server);
    let client = builder(arguments, token).servers(leader).discover(false).connect()?;
    if !client.members().await?.settled {
        return Err(later("a change of the members or the quorum is under way"));
    }
    Ok((verdict, cluster.leader.map_or(0, |leader| leader.commit)))
}
